"""`passwords_until` ends the sessions that began with a source's password, and no others."""

import json
import time

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.client import session
from harness.endpoint import DOMAIN, Account
from harness.ldap import MockDirectory
from harness.node import Cluster, Node, inline
from harness.oidc import Browser, Key, Provider
from harness.released import ReleasedNode, needs_release
from harness.sources import get_token, stream_to
from harness.xmpp import bind2, outcome

pytestmark = pytest.mark.slow

ISSUER, PASSWORD = "https://id.example", "in the directory"
STREAM_ERROR = "{urn:ietf:params:xml:ns:xmpp-streams}*"


def token_session(node, account, device):
    """A session with the device token that a login as `account` has obtained."""
    message = xmpp.token_message(account.user, get_token(node, account, device))
    requests = (xmpp.agent(device), f"<fast xmlns='{xmpp.FAST}'/>", bind2(tag=device))
    client = stream_to(node, DOMAIN).begin("HT-SHA-256-NONE", message, *requests, profile=xmpp.SASL2)
    client.success()
    return client


def test_only_sessions_with_a_password_end(tmp_path):
    key, key_file = Key(), tmp_path / "key.json"
    key_file.write_text(json.dumps(key.jwk()))
    issuer = {"domain": DOMAIN, "issuer": ISSUER, "audience": "chat", "keys_file": str(key_file)}
    with (
        Provider() as provider,
        MockDirectory() as directory,
        Node(tmp_path, f"{API}\nweb.chat = true\n{provider.config()}") as node,
    ):

        def reload(passwords_until):
            ldap = inline(directory.source | {"domain": DOMAIN})
            sources = f"sources.ldap = [{ldap}]\nsources.jwt = [{inline(issuer)}]\n"
            node.configure(sources + provider.config(passwords_until=passwords_until))
            node.run("reload")

        # This account keeps its keys from before the directory.
        old, browser = node.add_user(), Browser(node, provider)
        browser.submit(browser.log_in(provider.add(old.user), "account").form(password=""), password=old.password)
        ending = {"old keys": session(node, old, bind2())}
        directory.add_user(old.user, PASSWORD)
        directory.change(directory.user_dn(old.user), pwdLastSet=["1"])
        # This one has no keys and, as at a web service, no password version.
        directory.add_user("ben", PASSWORD)
        reload("2999-01-01")

        ending["password"] = session(node, Account(old.jid, PASSWORD), bind2())
        ending["password without keys"] = session(node, Account(f"ben@{DOMAIN}", PASSWORD), bind2())
        ending["token for a password"] = token_session(node, Account(old.jid, PASSWORD), "phone")
        secrets = {
            "device password": browser.device_password("Laptop"),
            "JWT": key.sign({"iss": ISSUER, "aud": "chat", "sub": old.user, "exp": time.time() + 600}),
            "login token": Api(node).post(f"/v1/users/{old.jid}/tokens", {})["token"],
        }
        browser.log_in(browser.person)
        secrets["ticket"] = browser.ticket()
        staying = {name: session(node, Account(old.jid, secret), bind2()) for name, secret in secrets.items()}
        browser.log_in(browser.person)
        staying["token for a ticket"] = token_session(node, Account(old.jid, browser.ticket()), "chat")

        reload("2020-01-01")
        # One pass a minute checks all sessions together.
        for client in ending.values():
            client.timeout_s += 90
            client.wait_for(STREAM_ERROR)
        for name, client in staying.items():
            assert outcome(client.ask("get", xmpp.PING, DOMAIN)) == "result", name


@needs_release
def test_a_login_during_a_rolling_upgrade_ends_too(tmp_path):
    key, key_file = Key(), tmp_path / "key.json"
    key_file.write_text(json.dumps(key.jwk()))
    issuer = {"domain": DOMAIN, "issuer": ISSUER, "audience": "chat", "keys_file": str(key_file)}
    with (
        Provider() as provider,
        MockDirectory() as directory,
        Cluster(tmp_path, "web.chat = true", kind=ReleasedNode) as cluster,
    ):
        new, *older = cluster.nodes
        ldap = inline(directory.source | {"domain": DOMAIN})
        sources = f"sources.ldap = [{ldap}]\nsources.jwt = [{inline(issuer)}]\n"

        def reload(passwords_until):
            for node in cluster.nodes:
                node.configure(sources + provider.config(passwords_until=passwords_until))
                node.run("reload")

        # Ann keeps her keys from before the directory, and Ben has none.
        ann, ben = new.add_user(), Account(f"ben@{DOMAIN}", PASSWORD)
        for account in (ann, ben):
            directory.add_user(account.user, PASSWORD)
        reload("2999-01-01")
        new.change_release(is_upgraded=True)
        cluster.start()
        ending = session(new, ben, bind2())
        token = key.sign({"iss": ISSUER, "aud": "chat", "sub": ann.user, "exp": time.time() + 600})
        staying = session(new, Account(ann.jid, token), bind2())

        # The older nodes accept the cookie of a login with the directory's password.
        browser = Browser(new, provider)
        browser.submit(browser.get("/account").form(password=""), user=ben.jid, password=PASSWORD)
        assert ben.jid in browser.get("/account", older[0]).text

        for node in older:
            node.change_release(is_upgraded=True)
            cluster.start()
        new.until_switched()
        assert outcome(ending.ask("get", xmpp.PING, DOMAIN)) == "result"
        reload("2020-01-01")
        ending.timeout_s += 90
        ending.wait_for(STREAM_ERROR)
        assert outcome(staying.ask("get", xmpp.PING, DOMAIN)) == "result"
