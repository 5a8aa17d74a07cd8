"""Webhooks and filters with Express behind nginx, directly and through Tinyproxy: `make test-http`."""

import contextlib
import json
import pathlib
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.api import API, Api
from harness.certificates import Authority
from harness.node import Node, free_address
from harness.wait import until

ANN, BEN = "ann@localhost", "ben@localhost"
NGINX = """
daemon off; user root; pid nginx.pid; events {}
http {
    access_log off; client_body_temp_path body; proxy_temp_path proxy;
    server {
        listen HOST:8443 ssl; ssl_certificate server.pem; ssl_certificate_key server.key;
        location / { proxy_pass http://HOST:3000; }
        location /small { client_max_body_size 8k; proxy_pass http://HOST:3000/hook; }
    }
}
"""


class Site(contextlib.ExitStack):
    """The three programs on one address, and a node with two accounts."""

    def start(self, directory, route, monkeypatch):
        self.directory, self.host = directory, free_address()
        self.url = f"https://{self.host}:8443" if "nginx" in route else f"http://{self.host}:3000"
        self.ca = Authority(directory)
        self.ca.issue([self.host])
        (directory / "nginx.conf").write_text(NGINX.replace("HOST", self.host))
        (directory / "proxy.conf").write_text(f"Listen {self.host}\nPort 3128\nBasicAuth user word\nConnectPort 8443\n")
        self.spawn(3000, "node", pathlib.Path(__file__).with_name("app.mjs"), self.host)
        self.nginx = self.spawn(8443, "nginx", "-p", directory, "-c", directory / "nginx.conf", "-e", "stderr")
        self.spawn(3128, "tinyproxy", "-d", "-c", directory / "proxy.conf")
        with monkeypatch.context() as patch:
            for name in ("http_proxy", "https_proxy"):
                patch.setenv(name, f"http://user:word@{self.host}:3128")
            patch.setenv("no_proxy", "localhost" if "proxy" in route else "*")
            self.node = Node(directory / "althing", API)
            self.node.settings["events"] = {"webhook_ca": str(self.ca.path)}
            self.node.configure()
            self.node.spawn()
        self.callback(self.node.end)
        self.node.until_ready()
        self.api = Api(self.node)
        for user in (ANN, BEN):
            self.api.put(f"/v1/users/{user}", {})

    def spawn(self, port, *command):
        with open(self.directory / f"{command[0]}.out", "w") as output:
            process = self.enter_context(subprocess.Popen(command, stdout=output))
        self.callback(process.terminate)

        def is_listening():
            with socket.socket() as probe:
                return probe.connect_ex((self.host, port)) == 0

        until(is_listening, f"{command[0]} listens")
        return process

    def send(self, text):
        return self.api.request("POST", "/v1/messages", {"from": ANN, "to": BEN, "body": text}).error

    def batches(self):
        return [json.loads(line) for line in (self.directory / "node.out").read_text().split("\n")[:-1]]

    def add_webhook(self, path):
        self.node.run("webhook", "add", self.url + path, "--events", "message.stored")

    def until_bodies(self, count):
        events = lambda: {event["id"]: event["data"].get("body") for batch in self.batches() for event in batch}
        until(lambda: len(events()) == count, "all events arrive")
        return list(events().values())

    def deliver(self, path, texts):
        """The bodies that a webhook at `path` gets."""
        self.add_webhook(path)
        assert not any(map(self.send, texts))
        return self.until_bodies(len(texts))

    def use_filter(self):
        rule = f"name = 'a'\naction = 'ask'\nurl = '{self.url}/filter'\nca = '{self.ca.path}'\noutage = 'pass'"
        self.node.configure(f"[[filters.rules]]\n{rule}\ntimeout_ms = 10000")
        self.node.run("reload")


@pytest.fixture
def site(tmp_path, route, monkeypatch):
    with Site() as site:
        site.start(tmp_path, route, monkeypatch)
        yield site
    assert (" HTTP/1.1" in (tmp_path / "tinyproxy.out").read_text()) == ("proxy" in route)


@pytest.mark.parametrize("route", ["express", "nginx", "proxy to express", "proxy to nginx"])
def test_a_long_message_neither_blocks_a_webhook_nor_passes_a_filter(site):
    texts = ["before", "x" * 55_000, "\\" * 26_000, "y" * 30_000, "z" * 30_000, "after"]
    assert site.deliver("/hook", texts) == ["before", "[omitted]", "[omitted]", *texts[3:]]
    site.use_filter()
    assert [site.send(text) for text in ("hello", "casino", "casino" + "\n" * 18_000)] == [None, "conflict", "conflict"]


@pytest.mark.parametrize("route", ["nginx"])
def test_nginx_rejects_a_body_before_it_has_read_it(site):
    assert site.deliver("/small", ["x" * 60_000] * 10 + ["after"]) == ["[omitted]"] * 10 + ["after"]


@pytest.mark.parametrize("route", ["express"])
def test_a_rate_limit_gets_fewer_and_larger_requests(site):
    texts, failures = [], lambda: site.node.metric("althing_webhook_failures_total")

    def send_text():
        texts.append(f"text {len(texts)}")
        return not site.send(texts[-1])

    site.add_webhook("/limited")
    # A fast node could deliver a fixed number of messages within the limit.
    until(lambda: send_text() and failures(), "the endpoint responds with 429")
    assert all(send_text() for _ in range(150))
    assert site.until_bodies(len(texts)) == texts
    assert failures() <= len(site.batches()) < 40


@pytest.mark.parametrize("route", ["nginx", "proxy to nginx"])
def test_no_message_passes_a_filter_while_nginx_reloads(site):
    def send(_):
        api = Api(site.node, site.api.key)
        return api.request("POST", "/v1/messages", {"from": ANN, "to": BEN, "body": "casino"}).error

    site.use_filter()
    with ThreadPoolExecutor(4) as pool:
        for number, error in enumerate(pool.map(send, range(1_000))):
            assert error == "conflict"
            if number % 50 == 0:
                site.nginx.send_signal(signal.SIGHUP)
