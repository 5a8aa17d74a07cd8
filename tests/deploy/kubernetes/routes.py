"""Follows the chart's pages and links through Traefik, which runs on this machine as Ingress or Gateway controller."""

import copy
import html
import http.client
import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import urljoin, urlsplit

from harness.bosh import BoshClient
from harness.client import Client
from harness.endpoint import Account
from harness.xmpp import bind
from release import NAME, Release, require, wait_until
from service import DOMAIN, Server, upload

TRAEFIK = os.environ.get("TRAEFIK", "traefik")
PORT = 18443
WEB_HOST, CONSOLE_HOST = f"chat.{DOMAIN}", f"admin.{DOMAIN}"
INGRESS_VALUES = f"webChat=true,config.invitations.enabled=true,ingress.enabled=true,ingress.host={WEB_HOST}"
INGRESS_VALUES += f",console.host={CONSOLE_HOST},networkPolicy.enabled=false"
GATEWAY_VALUES = "httpRoute.enabled=true,httpRoute.parentRefs[0].name=public"


@contextmanager
def gateway(release: Release) -> Iterator[None]:
    """A Gateway that terminates TLS with the chart's certificate."""
    tls = {"certificateRefs": [{"name": f"{NAME}-tls"}]}
    listeners = [{"name": "https", "protocol": "HTTPS", "port": PORT, "tls": tls}]
    objects = [
        ("GatewayClass", release.namespace, {"controllerName": "traefik.io/gateway-controller"}),
        ("Gateway", "public", {"gatewayClassName": release.namespace, "listeners": listeners}),
    ]
    text = "\n".join(
        json.dumps(
            {"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        )
        for kind, name, spec in objects
    )
    release.kubectl("create", "--filename=-", stdin=text)
    try:
        yield
    finally:
        release.kubectl("delete", "--filename=-", stdin=text)


class Browser:
    """Requests public URLs from the proxy, and keeps one cookie."""

    def __init__(self, server: Server) -> None:
        self.proxy, self.cookie = copy.copy(server), ""
        self.proxy.address, self.proxy.web_tls, self.proxy.domain = "127.0.0.1", PORT, WEB_HOST

    def request(self, url: str, form: str | None = None, status: int = 200) -> str:
        parts = urlsplit(url)
        require(parts.scheme == "https" and parts.netloc in (WEB_HOST, CONSOLE_HOST), f"{url} bypasses the proxy")
        headers = {"Cookie": self.cookie, "Content-Type": "application/x-www-form-urlencoded"}
        headers["Origin"] = f"https://{parts.netloc}"
        with closing(http.client.HTTPConnection(parts.netloc)) as connection:
            connection.sock = self.proxy.secure(self.proxy.connect(PORT), parts.netloc)
            connection.request("POST" if form else "GET", f"{parts.path}?{parts.query}".rstrip("?"), form, headers)
            response = connection.getresponse()
            require(response.status == status, f"{url}: status {response.status}")
            self.cookie = response.headers.get("Set-Cookie", self.cookie).split(";")[0]
            return response.read().decode(errors="replace")

    def crawl(self, start: str) -> str:
        """Loads a page and all that it leads to on its host, each path once. Returns their text."""
        pending, pages = [start], {}
        while pending:
            url = pending.pop()
            if (path := urlsplit(url).path) not in pages:
                page = pages[path] = self.request(url)
                is_html = page.lower().startswith("<!doctype")
                for link in re.findall(r'(?:href|src)="([^"]+)"', page) if is_html else []:
                    target = urljoin(url, html.unescape(link))
                    if (urlsplit(target).hostname or "").endswith(DOMAIN):
                        pending.append(target)
        return "".join(pages.values())


def check_links(release: Release, server: Server, user: str) -> None:
    def link(*command: str) -> str:
        return re.findall(r"https?://\S+", release.althing(f"{NAME}-0", *command))[0]

    browser, base = Browser(server), f"https://{WEB_HOST}"
    wait_until("the proxy has its routes", lambda: browser.request(f"{base}/.well-known/host-meta"), 60)
    require(f"wss://{WEB_HOST}/" in browser.request(f"{base}/.well-known/host-meta.json"), "host-meta has other URLs")
    for url in (
        f"{base}/chat/",
        f"{base}/plugins/hello/greeting",
        link("invite"),
        link("user", "reset-link", f"{user}@{DOMAIN}"),
    ):
        browser.crawl(url)
    require(browser.request(upload(server, user, b"a file", browser.proxy)) == "a file", "the file has changed")
    websocket, bosh = (
        Client(browser.proxy, "websocket"),
        BoshClient([browser.proxy], f"to='{DOMAIN}' wait='60' hold='1' ver='1.6'"),
    )
    for stream in (websocket, bosh):
        stream.domain = DOMAIN
        stream.open().authenticate(Account(user, server.password))
    for stanza in (bind(None), f"<message to='{bosh.bind().jid}'><body>through the proxy</body></message>"):
        websocket.send(stanza.replace(" ", " xmlns='jabber:client' ", 1))
    require(bosh.body() == "through the proxy", "the message has changed")
    websocket.drop()

    login, _, form = link("console").partition("?")
    browser.request(login, form, 303)
    require(f"cronjob/{NAME}-backup" in browser.crawl(urljoin(login, "/console")), "the console lacks the backup job")
    browser.request(urljoin(login, "/v1/users"), status=404)


@contextmanager
def traefik(release: Release, provider: str, logs: Path) -> Iterator[None]:
    """Runs it with only this provider. It finds the cluster by KUBECONFIG."""
    command = [TRAEFIK, f"--entrypoints.https.address=127.0.0.1:{PORT}", "--entrypoints.https.http.tls=true"]
    command += [f"--providers.{provider}.namespaces={release.namespace}", "--global.checknewversion=false"]
    environment = {"KUBECONFIG": str(Path.home() / ".kube/config")} | os.environ
    with (
        (logs / f"traefik-{provider}.log").open("w") as log,
        subprocess.Popen(command, stdout=log, stderr=log, env=environment) as process,
    ):
        try:
            yield
        finally:
            process.kill()
