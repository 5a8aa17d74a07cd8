"""Shared groups, invitations, bans and the cluster in the HTTP API."""

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster
from harness.wait import until
from harness.xmpp import name, outcome

OTHER, ADMIN = "other.test", f"root@{DOMAIN}"
CONFIG = API + f'xmpp.domains = ["{DOMAIN}", "{OTHER}"]\nxmpp.admins = ["{ADMIN}"]\ninvitations.enabled = true\n'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("server"), CONFIG) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster.nodes[0])


def test_members_of_a_group_are_contacts_until_it_is_deleted(cluster, api):
    ann, ben, path = api.node.add_user("ann"), api.node.add_user("ben"), "/v1/groups/R%26D%2F1"
    client = Client(cluster.nodes[1]).open().log_in(ann)
    client.ask("get", "<query xmlns='jabber:iq:roster'/>")
    assert [api.put(path)["changed"] for _ in range(2)] == [True, False]
    for account in (ann, ben):
        assert api.put(f"{path}/members/{account.jid}") == {"changed": True, "skipped": 0}
    assert client.wait_for(f".//{{*}}item[@jid='{ben.jid}']").findtext(".//{*}group") == "R&D/1"
    assert [member["user"] for member in api.get(path)["members"]] == [ann.jid, ben.jid]
    assert {"group": "R&D/1", "members": 2} in api.items("/v1/groups", limit=1)
    assert api.request("PUT", f"{path}/members/nobody@{DOMAIN}").error == "not-found"
    assert api.request("PUT", "/v1/groups/a%00").error == "invalid"
    until(lambda: api.request("DELETE", path).status == 200, "the group is deleted")
    client.wait_for(".//{*}item[@subscription='remove']")
    assert api.request("GET", path).error == "not-found"


def test_an_invitation_creates_an_account_unless_it_is_revoked(cluster, api):
    account = Account.unique("invitee")
    used, revoked = api.post("/v1/invitations", {"user": account.jid}), api.post("/v1/invitations", {"valid_s": 60})
    assert api.request("POST", "/v1/invitations", {"user": account.jid}).error == "conflict"
    assert api.delete(f"/v1/invitations/{revoked['id']}")["id"] == revoked["id"]
    guest = Client(cluster.nodes[2]).open()
    for invitation, result in ((revoked, "item-not-found"), (used, "result")):
        token = invitation["uri"].partition("preauth=")[2]
        assert outcome(guest.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>")) == result
    assert guest.register(account) == "result"
    assert {item["id"]: item["used_by"] for item in api.items("/v1/invitations")}[used["id"]] == account.jid
    assert api.request("DELETE", f"/v1/invitations/{used['id']}").error == "conflict"


def test_a_limited_key_reaches_no_other_domain_and_no_administrator(api):
    node = api.node
    limited = Api(node, create_key(node, "--scope", "all", "--domain", OTHER))
    foreign, own = api.post("/v1/invitations"), [limited.post("/v1/invitations")["id"] for _ in range(4)]
    assert [item["id"] for item in limited.items("/v1/invitations", limit=1)] == sorted(own)
    assert limited.request("DELETE", f"/v1/invitations/{foreign['id']}").error == "not-found"
    api.put("/v1/groups/Staff")
    assert limited.request("POST", "/v1/invitations", {"groups": ["Staff"]}).error == "forbidden"

    writer = Api(node, create_key(node, "--scope", "users:write"))
    assert writer.request("POST", "/v1/invitations", {"user": "ROOT"}).error == "forbidden"
    api.put(f"/v1/groups/Staff/members/{node.add_user(Account(ADMIN, 'secret-password')).jid}")
    assert writer.request("PUT", f"/v1/groups/Staff/members/{node.add_user().jid}").error == "forbidden"
    assert writer.request("DELETE", "/v1/groups/Staff").error == "forbidden"


def test_a_ban_ends_the_sessions_of_its_network(cluster, api):
    client = Client(cluster.nodes[1], source="127.200.9.7").open().log_in(api.node.add_user())
    assert api.post("/v1/bans", {"network": "127.200.9.1/24", "reason": "spam"})["sessions"] == 1
    assert name(client.stream_error()[0]) == "policy-violation"
    api.post("/v1/bans", {"network": "192.0.2.1", "duration_s": 2**64 - 1})
    assert [ban["network"] for ban in api.items("/v1/bans", limit=1)] == ["127.200.9.0/24", "192.0.2.1"]
    api.delete("/v1/bans", network="127.200.9.0/24")
    assert api.request("DELETE", "/v1/bans?network=127.200.9.0/24").error == "not-found"
    assert api.request("POST", "/v1/bans", {"network": "example.com"}).error == "invalid"


@pytest.mark.gate
def test_the_cluster_is_shown_and_a_node_is_drained(cluster, api):
    names = ["node-0", "node-1", "node-2"]
    assert sorted(member["name"] for member in api.get("/v1/cluster")["members"]) == names
    assert [node["node"] for node in api.get("/v1/statistics")["nodes"] if node["figures"]] == names
    assert api.get("/v1/node/top-accounts")["node"] == "node-0"
    assert "federation is off" in api.request("GET", "/v1/servers").json["detail"]
    assert api.request("PUT", "/v1/cluster/replicas", {"replicas": 4}).error == "conflict"
    assert api.request("DELETE", "/v1/cluster/members/node-2").error == "invalid"
    last = Api(cluster.nodes[2], api.key)

    def has_closed_its_port():
        try:
            assert last.request("POST", "/v1/node/drain").status in (200, 202)
        except ConnectionError:
            return True
        return False

    until(has_closed_its_port, "the drain begins")
    assert not last.node.is_ready()
    until(lambda: "drain started by an API key" in last.node.log, "the drain is logged")
