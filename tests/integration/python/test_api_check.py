"""The operation `check_server`: the checklist of `althing check`, inside the node."""

import http.client
import socket

import pytest

from harness.api import API, PORT, Api, create_key
from harness.node import WEB_PORT, Node
from harness.wait import TIMEOUT_S, until

CHECK = "/v1/check"


@pytest.fixture
def node(tmp_path):
    """A node that is not started. All its URLs lead to its own address."""
    web = f'listen.web = ["{{address}}:{WEB_PORT}"]\nupload.url = "http://{{address}}:{WEB_PORT}"'
    node = Node(tmp_path, API + web)
    del node.settings["listen"]["web_tls"]
    node.configure()
    yield node
    node.end()


def check(api, **body):
    """Repeats the request until the check has ended."""

    def report():
        response = api.request("POST", CHECK, body)
        assert response.status in (200, 202), response.json
        return response.status == 200 and response.json

    return until(report, "the end of the check", 2 * TIMEOUT_S)


def has_temporary_account(api):
    return any(item["user"].startswith("althing-check-") for item in api.items("/v1/users"))


def test_a_new_server_passes_and_keeps_no_account(node):
    node.start()
    api = Api(node)
    report = check(api)
    assert report["works"] and report["summary"].endswith(" 0 failed"), report
    found = {(one["domain"], one["part"], one["verdict"]) for one in report["findings"]}
    assert {("localhost", "login", "ok"), ("localhost", "upload", "ok"), ("localhost", "calls", "off")} <= found
    assert any("but not trusted" in one["text"] and one["fix"] for one in report["findings"])
    assert not has_temporary_account(api)

    report = check(api, part="calls")
    assert not report["works"] and "nothing was tested" in report["summary"]


def test_the_caller_needs_the_scope_all_and_chooses_no_target(node):
    node.start()
    for options in (["--scope", "server:write,users:write"], ["--scope", "all", "--domain", "localhost"]):
        assert Api(node, create_key(node, *options)).request("POST", CHECK, {}).error == "forbidden"
    api = Api(node)
    for body in ({"connect": f"{node.address}:5222"}, {"part": "chat"}):
        assert api.request("POST", CHECK, body).error == "malformed"
    assert api.request("POST", CHECK, {"part": "health"}).error == "invalid"


@pytest.mark.gate
def test_an_abandoned_check_excludes_others_and_deletes_its_account(node):
    with socket.create_server((node.address, 0)) as proxy:
        proxy.settimeout(TIMEOUT_S)
        node.configure(f'upload.url = "http://{node.address}:{proxy.getsockname()[1]}"')
        node.start()
        api = Api(node)
        caller = http.client.HTTPConnection(node.address, PORT, timeout=TIMEOUT_S)
        headers = {"Authorization": f"Bearer {api.key}", "Content-Type": "application/json"}
        caller.request("POST", CHECK, b'{"part": "upload"}', headers)
        # The check waits for as long as its upload gets no response.
        with proxy.accept()[0]:
            caller.close()
            assert has_temporary_account(api)
            assert api.request("POST", CHECK, {"part": "login"}).error == "conflict"
    until(lambda: not has_temporary_account(api), "the deletion of the account")
    report = check(api, part="upload")
    assert not report["works"]
    assert [(one["step"], one["verdict"]) for one in report["findings"]] == [("slot", "ok"), ("upload", "failed")]
    assert check(api, part="login")["works"]
