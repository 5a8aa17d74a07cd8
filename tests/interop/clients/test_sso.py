"""Single sign-on with real providers, Chromium (sso.mjs) and slixmpp, from the first login until the person leaves.

`tests/interop/clients/run sso sso-others` installs and runs it.
"""

import asyncio
import contextlib
import json
import pathlib
import secrets
import subprocess
from collections.abc import Iterator

import pytest

from harness import lab, push_server, xmpp
from harness.api import API
from harness.api import PORT as API_PORT
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.health import until_condition
from harness.machine import nginx_arguments, recipe
from harness.node import WEB_PORT, Cluster, Node, Table, binary
from harness.push_services import PushServices
from harness.slix import SlixClient
from harness.sources import attempt
from harness.wait import TIMEOUT_S, until
from providers import GROUP, HERE, JID, USER, Canaille, Glewlwyd, OidcProvider, RealProvider

COMMON = f"""
    web.chat = true
    invitations.enabled = true
    console.roles = [{{ role = "help_desk", groups = ["{GROUP}"] }}]
"""
DIRECT = {"web": f"https://{DOMAIN}:{Node.web_tls}", "console": f"http://{DOMAIN}:{API_PORT}"}
PROXIED = {"web": f"https://{DOMAIN}", "console": f"https://admin.{DOMAIN}"}
NGINX_PORT = 8443
FAST_MECHANISM = "HT-SHA-256-NONE"


def redirect_uris(origins: dict[str, str]) -> list[str]:
    return [f"{origins['web']}/sso/callback", f"{origins['console']}/console/sso/callback"]


def cluster_with_one_certificate(directory: pathlib.Path, config: str) -> Cluster:
    cluster = Cluster(directory, config)
    for node in cluster.nodes:
        node.settings["tls"], node.authority = cluster.nodes[0].settings["tls"], cluster.nodes[0].authority
        node.configure()
    return cluster


@contextlib.contextmanager
def browser(provider: RealProvider, nodes: list[Node], proxy: Table | None = None) -> Iterator[Account]:
    """Logs in to all pages, and yields a device password. The block must end the person's access."""
    first = nodes[0]
    direct = [{"address": node.address, "web": node.web_tls, "console": API_PORT} for node in nodes]
    setup: Table = {"origins": PROXIED if proxy else DIRECT, "backends": [proxy] if proxy else direct}
    setup["node"] = {"address": first.address, "webTls": first.web_tls, "certificate": first.certificate}
    setup["node"]["config"] = str(first.config_file)
    command = ["node", str(HERE / "sso.mjs"), binary(), json.dumps(setup | {"site": provider.site})]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as script:
        try:
            assert script.stdout
            line = script.stdout.readline()
            assert line.startswith("chat-"), line + script.stdout.read()
            yield Account(JID, line.strip())
            output, _ = script.communicate("ended\n", 2 * TIMEOUT_S)
            assert script.returncode == 0, output
        finally:
            script.kill()


async def chat_by_scram(node: Node, account: Account) -> None:
    client = await SlixClient(node, account).log_in()
    assert client.plugin["feature_mechanisms"].mech.name.startswith("SCRAM-")
    client.send_message(client.boundjid, "A note", mtype="chat")
    while (await client.message())["body"] != "A note":
        pass
    await client.log_out()


@pytest.mark.parametrize("kind", [pytest.param(OidcProvider, marks=pytest.mark.gate), Canaille, Glewlwyd])
def test_a_person_logs_in_everywhere_until_a_refresh_fails(tmp_path: pathlib.Path, kind: type[RealProvider]) -> None:
    with contextlib.closing(kind(tmp_path, redirect_uris(DIRECT))) as provider:
        provider.start()
        cluster = cluster_with_one_certificate(tmp_path, API + COMMON + provider.config(refresh_interval_s=2))
        with cluster, browser(provider, cluster.nodes) as account:
            asyncio.run(chat_by_scram(cluster.nodes[1], account))
            phone = session(cluster.nodes[2], account, xmpp.bind2())
            provider.disable()
            if isinstance(provider, Glewlwyd):
                # It keeps confirming a disabled person, as the manual warns.
                before = provider.refreshes()
                until(lambda: provider.refreshes() >= before + 2, "two refreshes")
                # A deleted person gets the response for a wrong secret, and nobody else's refresh rules that out.
                provider.delete()
                until_condition(cluster.nodes[0], "sso", "warning")
                phone.sync()
                cluster.nodes[0].run("user", "disable", JID)
            phone.stream_error()
            assert attempt(cluster.nodes[0], *account) != "success"


def test_behind_nginx_with_the_configuration_of_the_manual(tmp_path: pathlib.Path) -> None:
    lab.install({"nginx": "usr/sbin/nginx"})
    with contextlib.ExitStack() as stack:
        provider = stack.enter_context(contextlib.closing(OidcProvider(tmp_path, redirect_uris(PROXIED))))
        provider.start()
        node = Node(tmp_path, COMMON + provider.config())

        def localized(first_line: str) -> str:
            text = recipe("reverse-proxy.md", first_line).replace("/etc/ssl/example.org", f"{tmp_path}/certs/server")
            text = text.replace("listen [::]:443 ssl;", "").replace("listen 443", f"listen 127.0.0.1:{NGINX_PORT}")
            return text.replace("example.org", DOMAIN).replace("127.0.0.1:", f"{node.address}:")

        node.configure("[listen]\n" + localized("web_tls = []"))
        command = ["nginx", *nginx_arguments(tmp_path, localized("map $host $althing {"))]
        stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        until(lambda: lab.is_listening(node.address, NGINX_PORT), "nginx listens")
        with node, browser(provider, [node], {"address": node.address, "web": NGINX_PORT, "console": NGINX_PORT}):
            node.run("user", "disable", JID)


def test_canaille_provisions_a_person_by_scim_and_ends_all_access(tmp_path: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        services = stack.enter_context(PushServices(tmp_path / "push"))
        provider = stack.enter_context(contextlib.closing(Canaille(tmp_path, redirect_uris(DIRECT))))
        config = f'{COMMON}{push_server.config(services)}{provider.config()}listen.web = ["{{address}}:{WEB_PORT}"]'
        cluster = cluster_with_one_certificate(tmp_path, config)
        nodes = [push_server.trusting(node, services) for node in cluster.nodes]
        stack.enter_context(cluster)
        server, secret = push_server.Server(nodes[1], services), secrets.token_hex(24)
        (tmp_path / "token").write_text(secret)
        nodes[0].run("plugin", "add", "scim", "--domain", DOMAIN, "--secret-file", f"token={tmp_path}/token")
        provider.site |= {"scim": f"http://{nodes[0].address}:{WEB_PORT}/plugins/scim", "scim_token": secret}
        provider.start()
        assert server.api.request("GET", f"/v1/users/{JID}").status == 200, "the account precedes the first login"

        with browser(provider, nodes) as account:
            asyncio.run(chat_by_scram(nodes[2], account))
            colleague = server.user()
            device, colleagues_device = server.closed_browser(account), server.closed_browser(colleague)
            server.send(colleague, JID, "Before")
            device.next()
            inline = (xmpp.request_token(FAST_MECHANISM), xmpp.bind2())
            phones = {node: session(node, account, xmpp.agent(node.address), *inline) for node in nodes}

            def log_in_by_token(node: Node) -> str:
                [token] = phones[node].sasl_result.findall("{*}token")
                proof = xmpp.token_message(USER, token.attrib["token"])
                children = (xmpp.agent(node.address), f"<fast xmlns='{xmpp.FAST}'/>")
                return Client(node).open().begin(FAST_MECHANISM, proof, *children, profile=xmpp.SASL2).result()

            assert log_in_by_token(nodes[2]) == "success"
            provider.disable()
            for node, phone in phones.items():
                phone.stream_error()
                assert "success" not in (log_in_by_token(node), attempt(node, *account))
            device.received.clear()
            sender = session(nodes[1], server.user(), xmpp.bind2())
            for recipient in (JID, colleague.jid):
                sender.chat(recipient, "After")
            colleagues_device.next()
            assert not device.received
