"""The HTTP API itself: keys, limits, errors and its description."""

import concurrent.futures
import http.client
import json
import os
import shutil
import subprocess
import time

import pytest

from harness.api import API, PORT, Api, create_key
from harness.client import Client
from harness.endpoint import Account
from harness.node import ROOT, Cluster, Node
from harness.wait import TIMEOUT_S, until

TLS_PORT = 5286
CONFIG = API + f'listen.api_tls = ["{{address}}:{TLS_PORT}"]\n'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("api"), CONFIG) as started:
        yield started


@pytest.fixture
def own_node(tmp_path):
    with Node(tmp_path, API + "api.requests_per_second = 2") as started:
        yield started


def test_a_key_works_on_all_nodes_until_it_is_revoked(cluster):
    first, second, _ = cluster.nodes
    key = create_key(first, "--scope", "users:read", name="shop")
    listed = lambda: next(row for row in second.rows("api-key", "list") if row["name"] == "shop")  # noqa: E731
    assert (listed()["scopes"], listed()["last_used"]) == (["users:read"], None)
    apis = [Api(node, key) for node in cluster.nodes]
    assert [api.request("GET", "/v1/users").status for api in apis] == [200] * 3
    cluster.until_written()
    assert listed()["last_used"]
    refused = apis[0].request("GET", "/v1/keys")
    assert refused.error == "forbidden" and "scope all" in refused.json["detail"]
    assert "revoke it" in first.run("api-key", "create", "shop", "--scope", "all", fails=True)
    second.run("api-key", "revoke", "shop")
    assert [api.request("GET", "/v1/users").error for api in apis] == ["unauthorized"] * 3
    assert not any(key in node.log for node in cluster.nodes)


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed: apt install curl")
def test_the_first_lines_of_the_manual_deliver_a_message(tmp_path):
    lines = (ROOT / "docs/developers/api.md").read_text().split("```sh\n")[1].split("```")[0]
    with Node(tmp_path, API + "components.external = []", domain="example.org") as node:
        api = Api(node)
        variables = {"PATH": os.environ["PATH"], "API": api.url, "KEY": api.key}
        done = subprocess.run(["sh", "-ec", lines], env=variables, capture_output=True, text=True, check=True)
        assert '"unread":1' in done.stdout
        ben = Client(node).open().log_in(Account("ben@example.org", "a secret of Ben"))
        ben.send("<presence/>")
        assert ben.body() == "Hello, Ben"


@pytest.mark.gate
def test_a_key_expires(cluster):
    api = Api(cluster.nodes[0], create_key(cluster.nodes[0], "--scope", "all", "--for", "3s"))
    until(lambda: "expired" in api.request("GET", "/v1/keys").json.get("detail", ""), "the key expires")


def test_the_log_names_the_key_of_a_change(cluster):
    node = cluster.nodes[1]
    Api(node, create_key(node, name="deploy")).post("/v1/keys", {"name": "made", "scopes": ["rooms:read"]})
    node.until_logged("by=deploy", "created by an API key")


def test_errors_are_problems_that_say_what_is_wrong(cluster):
    api = Api(cluster.nodes[0])
    for method, path, body, kind, word in [
        ("POST", "/v1/keys", {"name": "a", "scopes": ["all"], "colour": 1}, "malformed", "colour"),
        ("POST", "/v1/keys", {"name": "a", "scopes": "all"}, "malformed", "scopes"),
        ("POST", "/v1/keys", b"{", "malformed", "JSON"),
        ("POST", "/v1/keys", {"name": "a", "scopes": ["all"], "domains": ["elsewhere"]}, "invalid", "elsewhere"),
        ("GET", "/v1/keys?limit=0", None, "malformed", "limit"),
        ("PATCH", "/v1/keys", None, "wrong-method", "GET"),
        ("GET", "/metrics", None, "not-found", "openapi.json"),
    ]:
        response = api.request(method, path, body)
        assert response.headers["Content-Type"] == "application/problem+json"
        assert (response.error, response.json["status"]) == (kind, response.status)
        assert word in response.json["detail"]
    assert api.request("POST", "/v1/keys", headers={"Content-Length": str(2 << 20)}).error == "too-large"
    api.node.until_metric('althing_operations_total{operation="create_key",outcome="malformed"}', lambda n: n == 3)


def test_only_the_ports_of_the_api_serve_it(cluster):
    node = cluster.nodes[0]
    statuses = []
    for port in (TLS_PORT, node.web_tls):
        connection = http.client.HTTPConnection(node.domain, timeout=TIMEOUT_S)
        connection.sock = node.secure(node.connect(port))
        connection.request("GET", "/v1/keys", headers={"Authorization": f"Bearer {create_key(node)}"})
        statuses.append(connection.getresponse().status)
        connection.close()
    assert statuses == [200, 404]


def test_plain_text_on_a_public_address_needs_permission(tmp_path):
    node = Node(tmp_path, f'listen.api = ["[::]:{PORT}"]')
    done = node.execute("check-config", code=None)
    assert done.returncode != 0 and "api.allow_plaintext" in done.stdout + done.stderr
    node.configure("api.allow_plaintext = true")
    node.execute("check-config")


def test_the_description_is_that_of_the_repository(cluster):
    served = Api(cluster.nodes[0], "none").get("/v1/openapi.json")
    assert served == json.loads((ROOT / "docs/reference/openapi.json").read_text()), "run `make fix`"


@pytest.mark.gate
def test_wrong_keys_are_slowed_down(own_node):
    right, wrong = Api(own_node), Api(own_node, "althing_" + "A" * 54)
    right.get("/v1/keys")

    def is_slow():
        start = time.monotonic()
        response = wrong.request("GET", "/v1/keys")
        assert (response.error, response.headers["WWW-Authenticate"]) == ("unauthorized", "Bearer")
        return time.monotonic() - start >= 0.5

    until(is_slow, "a wrong key waits")
    right.get("/v1/keys")


@pytest.mark.gate
def test_a_key_above_its_rate_is_refused_alone(own_node):
    busy, quiet, account = Api(own_node), Api(own_node), own_node.add_user()
    with concurrent.futures.ThreadPoolExecutor(30) as pool:
        flood = [pool.submit(busy.request, "GET", "/v1/keys") for _ in range(30)]
        quiet.get("/v1/keys")
        Client(own_node).open().log_in(account).sync()
    responses = [request.result() for request in flood]
    assert {response.status for response in responses} == {200, 429}
    assert all(response.headers["Retry-After"] for response in responses if response.status == 429)
