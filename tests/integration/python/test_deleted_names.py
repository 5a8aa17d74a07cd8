"""The name of a deleted account: who can get it, and what the next account does not inherit (promise 15)."""

import base64
import hmac
import json
import re
import secrets
import time

import pytest

from harness import postgres
from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.oidc import Browser, Provider
from harness.released import ReleasedNode, needs_release
from harness.sources import attempt, domains, failing_step
from harness.wait import until
from harness.xmpp import PING, outcome

pytestmark = pytest.mark.gate

APP, MIXED = f"app.{DOMAIN}", f"mixed.{DOMAIN}"
SECRET = "the-secret-that-the-back-end-signs-with"
CREATE_ACCOUNT = (
    "<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:invite#create-account' {}</command>"
)
CONFIG = f"""{API}
{domains(APP, MIXED)}
invitations = {{ enabled = true, by_users = true }}
sources.tokens_without_issuer = ["{APP}", "{MIXED}"]
sources.tokens_beside_passwords = ["{MIXED}"]
sources.jwt = [
    {{ domain = "{APP}", keys_file = "secret", user_claim = "jid" }},
    {{ domain = "{MIXED}", keys_file = "secret", user_claim = "jid" }},
]
"""


@pytest.fixture(scope="module", params=postgres.both_stores())
def node(request, tmp_path_factory):
    with postgres.store_config(request.param) as storage:
        node = Node(tmp_path_factory.mktemp("deleted_names"), CONFIG + storage)
        (node.directory / "secret").write_text(SECRET)
        with node:
            yield node


def delete(node: Node, account: Account) -> Account:
    node.run("user", "delete", account.jid, "--yes")
    return account


def invite(node: Node, *words: str) -> str:
    return re.search(r";preauth=(\w+)", node.rows("invite", *words)[0]["uri"])[1]


def register(node: Node, account: Account, invitation: str | None = None) -> str:
    guest = Client(node, domain=account.domain).open()
    if invitation:
        assert outcome(guest.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{invitation}'/>")) == "result"
    return guest.register(account)


def online(node: Node, account: Account) -> Client:
    client = Client(node).open().log_in(account)
    client.send("<presence/>")
    client.ask("get", PING)
    return client


def subscription(client: Client, contact: Account) -> str:
    item = client.ask("get", "<query xmlns='jabber:iq:roster'/>").find(f".//{{*}}item[@jid='{contact.jid}']")
    return "none" if item is None else item.get("subscription", "none")


def presences(sender: Client, sender_account: Account, receiver: Client, receiver_account: Account) -> list[str]:
    """The types of presence that the receiver has got from the sender's account, up to a broadcast that is sent now."""
    sender.send("<presence><status>at the doctor's</status></presence>")
    sender.chat(receiver_account.jid, "fence")
    types = []
    while (stanza := receiver.receive()).findtext("{*}body") != "fence":
        if stanza.tag.endswith("presence") and stanza.get("from").startswith(sender_account.jid):
            types.append(stanza.get("type", "available"))
    return types


def token(jid: str, lead_s: int | None = 0) -> str:
    """A token of an issuer whose clock is `lead_s` ahead. With None, it has no time of issue."""
    encode = lambda data: base64.urlsafe_b64encode(data).decode().rstrip("=")
    now = time.time()
    claims = {"jid": jid, "exp": now + 600} | ({} if lead_s is None else {"iat": now + lead_s})
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return f"{text}.{encode(hmac.digest(SECRET.encode(), text.encode(), 'sha256'))}"


# Promise 15.
def test_nobody_chooses_the_name_of_a_deleted_account(node):
    deleted, erased, left = delete(node, node.add_user()), node.add_user(), node.add_user()
    node.run("user", "erase", erased.jid, "--yes")
    assert outcome(online(node, left).ask("set", "<query xmlns='jabber:iq:register'><remove/></query>")) == "result"

    invitation = invite(node)
    for account in (deleted, erased, left, Account(deleted.jid.upper().replace(DOMAIN.upper(), DOMAIN), "other")):
        assert register(node, account) == register(node, account, invitation) == "conflict"
    assert register(node, Account.unique("new"), invitation) == "result"


def test_only_an_operators_later_invitation_assigns_the_name(node):
    ben = Account.unique("ben")
    earlier = invite(node, "--user", ben.jid)
    delete(node, node.add_user(ben))
    assert register(node, ben, earlier) == "conflict"

    cem = delete(node, node.add_user("cem"))
    inviter = online(node, node.add_user())
    session = inviter.ask("set", CREATE_ACCOUNT.format(">"), DOMAIN)[0].get("sessionid")
    form = f"<x xmlns='jabber:x:data' type='submit'><field var='username'><value>{cem.user}</value></field></x>"
    assert outcome(inviter.ask("set", CREATE_ACCOUNT.format(f"sessionid='{session}'>{form}"), DOMAIN)) == "conflict"

    assert register(node, cem, invite(node, "--user", cem.jid)) == "result"


def test_a_released_name_is_free(node):
    ben = delete(node, node.add_user())
    node.run("user", "release", ben.jid)
    assert "no deletion is recorded" in node.run("user", "release", ben.jid, fails=True)
    assert register(node, ben) == "result"


def test_a_purged_domain_frees_its_names(node):
    domain, other = f"{secrets.token_hex(4)}.test", delete(node, node.add_user())
    node.run("domain", "add", domain)
    accounts = [delete(node, node.add_user(Account(f"ann@{domain}", "secret")))]
    accounts.append(node.add_user(Account(f"ben@{domain}", "secret")))
    node.run("domain", "remove", domain, "--purge", "--yes")

    node.run("domain", "add", domain)
    released = [Api(node).delete(f"/v1/users/{account.jid}/deletion")["changed"] for account in (*accounts, other)]
    assert released == [False, False, True]


def test_temporary_accounts_leave_no_record(node):
    jid = re.search(r"(\S+) deleted", node.run("check", "chat"))[1]
    assert "no deletion is recorded" in node.run("user", "release", jid, fails=True)


def test_a_test_server_can_reuse_names(tmp_path):
    with Node(tmp_path, "registration.reuse_names = true") as node:
        assert register(node, delete(node, node.add_user())) == "result"


@pytest.mark.parametrize(("domain", "lead_s"), [(APP, None), (APP, 0), (APP, 30), (MIXED, 0)])
def test_an_old_token_does_not_open_the_next_account(node, domain, lead_s):
    jid = f"{secrets.token_hex(4)}@{domain}"
    old = token(jid, lead_s)
    assert attempt(node, jid, old) == "success"
    node.run("user", "delete", jid, "--yes")
    Api(node).put(f"/v1/users/{jid}", {})

    new = token(jid, lead_s)
    assert [attempt(node, jid, it) for it in (old, new, new, old)] == [
        "account-disabled",
        *["success"] * 2,
        "account-disabled",
    ]
    assert failing_step(node, jid, old) == "account"


def test_a_restored_user_keeps_their_tokens_but_not_those_of_a_predecessor(node, tmp_path):
    jid = f"{secrets.token_hex(4)}@{APP}"
    tokens = []
    for number in range(2):
        tokens.append(token(jid))
        assert attempt(node, jid, tokens[-1]) == "success"
        node.run("backup", tmp_path / f"{number}.backup")
        node.run("user", "delete", jid, "--yes")

    node.run("restore", "--user", jid, tmp_path / "1.backup")
    assert [attempt(node, jid, it) for it in tokens] == ["account-disabled", "success"]

    node.run("user", "delete", jid, "--yes")
    node.run("restore", "--user", jid, tmp_path / "0.backup")
    assert "no deletion is recorded" in node.run("user", "release", jid, fails=True)


@pytest.mark.parametrize("is_released", [False, True])
def test_the_next_account_gets_no_presence_of_a_one_sided_contact(node, is_released):
    ann, ben = node.add_user("ann"), node.add_user("ben")
    Api(node).put(f"/v1/users/{ann.jid}/contacts/{ben.jid}", {"subscription": "from", "one_sided": True})
    ann_client = online(node, ann)
    assert "available" in presences(ann_client, ann, online(node, ben), ben)

    delete(node, ben)
    if is_released:
        node.run("user", "release", ben.jid)
    node.add_user(ben)
    assert presences(ann_client, ann, online(node, ben), ben) == []
    assert subscription(ann_client, ben) == "none"


def test_the_next_account_gets_no_presence_from_a_server_that_missed_the_deletion(tmp_path):
    addresses = {"here.test": free_address(), "far.test": free_address()}
    config = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        allow = {json.dumps(list(addresses))}
        hosts = {json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])}
        ca = "{tmp_path / "partners.pem"}"
        """
    here, far = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    (tmp_path / "partners.pem").write_text(here.ca.path.read_text() + far.ca.path.read_text())
    with here, far:
        ann = far.add_user(Account("ann@far.test", "secret"))
        ben, cem = (Account(f"{name}@here.test", "secret") for name in ("ben", "cem"))
        for account in (ben, cem):
            here.add_user(delete(here, here.add_user(account)))

        # Only Ann's server has these subscriptions, as if the cancellations had been lost.
        items = "".join(f"<item jid='{account.jid}' subscription='from'/>" for account in (ben, cem))
        user = f"<user name='ann'><query xmlns='jabber:iq:roster'>{items}</query></user>"
        export = f"<server-data xmlns='urn:xmpp:pie:0'><host jid='far.test'>{user}</host></server-data>"
        (tmp_path / "ann.xml").write_text(export)
        far.run("import", tmp_path / "ann.xml", "--merge")
        ann_client = online(far, ann)
        assert subscription(ann_client, ben) == subscription(ann_client, cem) == "from"

        # Cem's request needs her approval.
        cem_client = Client(here).open().log_in(cem)
        cem_client.send(f"<presence type='subscribe' to='{ann.jid}'/>")
        ann_client.wait_for(f".[@type='subscribe'][@from='{cem.jid}']")
        assert subscription(ann_client, cem) == "none"

        # Ben gets nothing, whether he probes or she broadcasts, and her server learns of it.
        ben_client = online(here, ben)
        ben_client.send(f"<presence type='probe' to='{ann.jid}'/>")
        ben_client.chat(ann.jid, "probed")
        ann_client.wait_for("{*}body")
        assert presences(ann_client, ann, ben_client, ben) == []
        until(lambda: subscription(ann_client, ben) == "none", "the cancellation")
        assert presences(ann_client, ann, ben_client, ben) == []

        cem_client.send("<presence/>")
        cem_client.ask("get", PING)
        ann_client.send(f"<presence type='subscribed' to='{cem.jid}'/>")
        cem_client.wait_for("{*}status")


def test_a_name_that_a_person_chooses_at_the_provider_goes_only_to_its_former_holder(tmp_path):
    with Provider() as provider, Node(tmp_path, provider.config()) as node:
        ann, namesake = (provider.add("ann", email=None) for _ in range(2))
        log_in = lambda person: Browser(node, provider).log_in(person, "account").text
        for _ in range(2):
            assert "Connect an app" in log_in(ann)
            node.run("user", "delete", f"ann@{DOMAIN}", "--yes")
            assert "name of a deleted account" in log_in(namesake)

        node.run("user", "release", f"ann@{DOMAIN}")
        assert "Connect an app" in log_in(namesake)


@pytest.mark.slow
@needs_release
def test_a_name_is_remembered_during_a_rolling_upgrade(tmp_path):
    with Cluster(tmp_path, kind=ReleasedNode) as cluster:
        first, *others = cluster.nodes
        first.change_release(is_upgraded=True)
        first.until_ready()
        ben = delete(first, first.add_user())
        assert register(first, ben) == "conflict"
        online(first, first.add_user(ben))
        delete(first, ben)

        for node in others:
            node.change_release(is_upgraded=True)
            node.until_ready()
        first.until_switched()
        assert register(others[0], ben) == "conflict"
        until(lambda: first.execute("user", "release", ben.jid, code=None).returncode == 0, "the release")
        assert register(others[0], ben) == "result"
