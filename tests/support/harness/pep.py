"""Contacts with PEP items (XEP-0163), and a login that requests them."""

import hashlib
import itertools

from harness.client import Client, register, session
from harness.endpoint import Account, Endpoint
from harness.xmpp import b64, bind2, iq, outcome

PUBSUB = "http://jabber.org/protocol/pubsub"
NOTIFIED = ["eu.siacs.conversations.axolotl.devicelist", "urn:xmpp:avatar:metadata"]
BUNDLE = "eu.siacs.conversations.axolotl.bundles:1"


def add_contacts(node: Endpoint, account: Account, count: int) -> list[str]:
    """Gives an account contacts who have published an item in each node, and returns their addresses."""
    own, contacts = session(node, account, bind2()), []
    for _ in range(count):
        contact = register(stream := Client(node).open())
        client = stream.log_in(contact)
        own.send(f"<presence type='subscribe' to='{contact.jid}'/>")
        own.sync()
        client.send(f"<presence type='subscribed' to='{account.jid}'/>")
        for name in [*NOTIFIED, BUNDLE]:
            publish = f"<pubsub xmlns='{PUBSUB}'><publish node='{name}'><item><x xmlns='x'/></item></publish></pubsub>"
            assert outcome(client.ask("set", publish)) == "result"
        client.close()
        contacts.append(contact.jid)
    own.close()
    return contacts


def log_in_with_pep(node: Endpoint, account: Account, contacts: list[str]) -> Client:
    """Logs in, fetches the roster, and waits for the last items of the contacts."""
    client = session(node, account, bind2())
    client.ask("get", "<query xmlns='jabber:iq:roster'/>")
    digest = hashlib.sha1(("client/phone//<" + "".join(f"{name}+notify<" for name in NOTIFIED)).encode()).digest()
    caps = f"<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='test' ver='{b64(digest)}'/>"
    client.send(f"<presence>{caps}</presence>")
    info = "<identity category='client' type='phone'/>" + "".join(f"<feature var='{it}+notify'/>" for it in NOTIFIED)
    missing = set(itertools.product(contacts, NOTIFIED))
    while missing:
        stanza = client.next("message", "iq", skip=("presence",))
        if (items := stanza.find("{*}event/{*}items")) is not None:
            missing.remove((stanza.attrib["from"], items.attrib["node"]))
        else:
            query = f"<query xmlns='http://jabber.org/protocol/disco#info'>{info}</query>"
            client.send(iq("result", query, stanza.get("from"), stanza.attrib["id"]))
    return client
