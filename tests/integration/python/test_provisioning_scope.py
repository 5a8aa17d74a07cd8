"""The scope `users:provision`, for keys and plug-ins that are newer and older than it."""

import http.client
import json

import pytest

from harness.api import Api, create_key
from harness.endpoint import DOMAIN
from harness.health import until_condition
from harness.node import WEB_PORT, Node
from harness.oidc import Provider
from harness.released import Node07, needs_0_7
from harness.scim import CONFIG, Scim
from harness.wait import TIMEOUT_S, eventually

OTHER = "tenant.test"
SETTINGS = f'{CONFIG}xmpp.domains = ["{DOMAIN}", "{OTHER}"]\n'
PEOPLE = f"/v1/domains/{DOMAIN}/people"
WRITE, PROVISION = ["users:write"], ["users:write", "users:provision"]


@pytest.fixture(scope="module")
def provider():
    with Provider() as started:
        yield started


@pytest.fixture(scope="module")
def config(provider):
    return SETTINGS + provider.config(roster_groups={"Staff": "staff"})


@pytest.fixture(scope="module")
def node(tmp_path_factory, config):
    with Node(tmp_path_factory.mktemp("scope"), config) as started:
        yield started


def add_person(node, provider):
    return Api(node).post(PEOPLE, {"user_name": provider.add().jid})["id"]


def set_groups(node, key, person):
    return Api(node, key).request("PUT", f"{PEOPLE}/{person}", {"groups": ["Staff"]})


def source(scopes, route_options="{}"):
    """A plug-in whose route sets the groups of a person, and responds with the result."""
    return f"""export const manifest = {{ api: 1, scopes: {json.dumps(scopes)} }};
        export default (plugin) => plugin.route("GET", "/:id", {route_options}, async (request) => {{
          const change = {{ domain: "{DOMAIN}", id: request.params.id, groups: ["Staff"] }};
          return {{ text: await plugin.api.changePerson(change).then(() => "done", (error) => error.message) }};
        }});"""


def call_plugin(node, name, person, key=None):
    connection = http.client.HTTPConnection(node.address, WEB_PORT, timeout=TIMEOUT_S)
    connection.request("GET", f"/plugins/{name}/{person}", headers={"Authorization": f"Bearer {key}"} if key else {})
    text = connection.getresponse().read().decode()
    connection.close()
    return text


def notices(node):
    conditions = node.operate("get_health")["conditions"]
    return {found["subject"]: found for found in conditions if found["name"] == "api_key"}


@pytest.mark.gate
def test_a_key_sets_groups_only_with_the_scope_and_in_its_domains(node, provider):
    person = add_person(node, provider)
    refused = set_groups(node, create_key(node, "--scope", "users:write"), person)
    assert refused.status == 403 and "users:provision" in refused.json["detail"]
    for domain, status in ((DOMAIN, 200), (OTHER, 403)):
        key = create_key(node, "--scope", ",".join(PROVISION), "--domain", domain)
        assert set_groups(node, key, person).status == status
    assert "users:write" in node.run("api-key", "create", "alone", "--scope", "users:provision", fails=True)
    listed = Api(node).get("/v1/keys")["items"]
    assert {tuple(key["scopes"]) for key in listed} == {("all",), tuple(WRITE), tuple(PROVISION)}
    assert not any("implied_scopes" in key for key in listed)
    assert "users:write,users:provision" in node.run("api-key", "list")


@pytest.mark.gate
def test_a_plugin_and_its_routes_are_judged_by_the_scopes_that_they_name(node, provider):
    api, person = Api(node), add_person(node, provider)
    alone = api.request("PUT", "/v1/plugins/new", {"source": source(["users:provision"])})
    assert alone.error == "invalid" and "users:write" in alone.json["detail"]
    api.put("/v1/plugins/new", {"source": source(WRITE)})
    api.put("/v1/plugins/new", {"settings": {"colour": "red"}})
    assert "users:provision: add it" in call_plugin(node, "new", person)
    api.put("/v1/plugins/new", {"source": source(PROVISION, '{ scope: "users:provision" }')})
    writer, provisioner = (create_key(node, "--scope", ",".join(scopes)) for scopes in (WRITE, PROVISION))
    assert "a key with the scope users:provision" in call_plugin(node, "new", person, writer)
    assert call_plugin(node, "new", person, provisioner) == "done"


@pytest.mark.slow
@needs_0_7
def test_older_keys_and_plugins_keep_their_reach_and_are_listed_until_they_are_replaced(tmp_path, provider, config):
    with Node07(tmp_path / "old", config) as node:
        api, person = Api(node), add_person(node, provider)
        Scim(node)
        key = node.run("api-key", "create", "staff-list", "--scope", "users:write").strip()
        node.run("api-key", "create", "elsewhere", "--scope", "users:write", "--domain", OTHER)
        api.put("/v1/plugins/own", {"source": source(WRITE), "secrets": {"token": "first"}})
        node.change_release(is_upgraded=True)
        node.until_switched()

        assert set_groups(node, key, person).status == 200
        assert "users:provision (implied)" in node.run("api-key", "list")
        for commands in ([], ["disable own", "enable own"], ["set own --secret token=second"], ["rollback own"]):
            for command in commands:
                node.run("plugin", *command.split())
            assert call_plugin(node, "own", person) == "done", commands
        node.run("backup", tmp_path / "backup")

        found = eventually(lambda: notices(node), lambda found: found.keys() == {None, "own", "scim"}, "the notices")
        assert found[None]["summary"].endswith(": staff-list.")
        assert "`althing plugin add scim`" in found["scim"]["fix"]
        api.put("/v1/plugins/own", {"source": source(WRITE) + "\n// Updated."})
        assert "users:provision" in call_plugin(node, "own", person)
        node.run("plugin", "rollback", "own")
        assert call_plugin(node, "own", person) == "done"
        for command in ("plugin rollback own", "plugin add scim", "api-key revoke staff-list --keep-sessions"):
            node.run(*command.split())
        until_condition(node, "api_key", None)

    with Node(tmp_path / "restored", config) as node:
        node.run("restore", tmp_path / "backup")
        node.run("plugin", "set", "own", "--secret", "token=third")
        assert call_plugin(node, "own", person) == "done"
        assert set_groups(node, key, person).status == 200
