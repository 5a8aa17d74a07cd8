"""Files that users upload to their old server, and what they change there between two imports."""

import http.client
import urllib.parse

from harness.endpoint import Endpoint
from old_life import MUC, OMEMO, TEXTS, log_in

FILE_NAME = "Köln 1.png"
# Larger than one piece of an import.
CONTENT = bytes(range(256)) * 5_000
NEW_PASSWORD = "a later password"


async def upload(endpoint: Endpoint, domain: str, content: bytes = CONTENT) -> str:
    """Uploads a file as Alice, and returns the path of its URL."""
    alice = await log_in(endpoint, domain, "alice")
    file = f"filename='{FILE_NAME}' size='{len(content)}' content-type='image/png'"
    slot = await alice.ask("get", f"upload.{domain}", f"<request xmlns='urn:xmpp:http:upload:0' {file}/>")
    await alice.client.log_out()
    put, get = slot.findall("slot/put")[0], slot.findall("slot/get")[0]
    headers = {header.attrib["name"]: header.text or "" for header in put} | {"Content-Type": "image/png"}
    url = urllib.parse.urlsplit(put.attrib["url"])
    connection = http.client.HTTPConnection(url.netloc)
    connection.request("PUT", url.path, content, headers)
    assert connection.getresponse().status == 201
    return urllib.parse.urlsplit(get.attrib["url"]).path


def download(endpoint: Endpoint, path: str) -> tuple[int, str | None, bytes]:
    """The status, the media type and the content at a path of the new server."""
    context = endpoint.tls_context()
    context.check_hostname = False
    connection = http.client.HTTPSConnection(endpoint.address, endpoint.web_tls, context=context)
    connection.request("GET", path)
    response = connection.getresponse()
    return response.status, response.getheader("Content-Type"), response.read()


async def change(endpoint: Endpoint, domain: str) -> None:
    """Changes what `old_life.populate` has made. Carol deletes her account."""
    alice, bob, carol = [await log_in(endpoint, domain, name) for name in ("alice", "bob", "carol")]
    room = f"team@conference.{domain}"
    await alice.ask("set", None, f"<query xmlns='jabber:iq:roster'><item jid='{bob.bare}' name='Robert'/></query>")
    await alice.ask("set", None, "<query xmlns='jabber:iq:roster'><item jid='new@example.org'/></query>")
    await alice.ask("set", None, "<unblock xmlns='urn:xmpp:blocking'><item jid='example.net'/></unblock>")
    await alice.ask("set", None, "<vCard xmlns='vcard-temp'><FN>Alice Hargreaves</FN></vCard>")
    devices = f"<list xmlns='{OMEMO}'><device id='4711'/><device id='99'/></list>"
    await alice.publish(f"{OMEMO}.devicelist", "current", devices, pubsub__access_model="open")
    retract = "<retract node='urn:example:diary'><item id='monday'/></retract>"
    await alice.ask("set", None, f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{retract}</pubsub>")
    bob.send(f"<message to='{alice.bare}' type='chat' id='later'><body>later</body></message>")
    await alice.expect("/message[@id='later']")
    await alice.join(f"{room}/Alice", "sesame")
    for jid, affiliation in ((f"zoë.o-k@{domain}", "none"), ("new@example.org", "member")):
        await alice.ask(
            "set", room, f"<query xmlns='{MUC}#admin'><item jid='{jid}' affiliation='{affiliation}'/></query>"
        )
    alice.send(f"<message to='{room}' type='groupchat'><subject>Later plans</subject></message>")
    alice.send(f"<message to='{room}' type='groupchat' id='r3'><body>room 3</body></message>")
    await alice.expect("/message[body='room 3']")
    password = f"<username>alice</username><password>{NEW_PASSWORD}</password>"
    await alice.ask("set", domain, f"<query xmlns='jabber:iq:register'>{password}</query>")
    await carol.ask("set", domain, "<query xmlns='jabber:iq:register'><remove/></query>")
    await bob.client.log_out()


async def verify_changes(endpoint: Endpoint, domain: str) -> None:
    """Looks for all that `change` has done, but for Carol's account."""
    alice, room = await log_in(endpoint, domain, "alice", password=NEW_PASSWORD), f"team@conference.{domain}"
    contacts = "/iq/query[count(item)=2][item/@jid='new@example.org']/item[@name='Robert'][@subscription='both']"
    await alice.ask("get", None, "<query xmlns='jabber:iq:roster'/>", contacts)
    blocked = "/iq/blocklist[count(item)=1]/item[@jid='spam@example.org']"
    await alice.ask("get", None, "<blocklist xmlns='urn:xmpp:blocking'/>", blocked)
    await alice.ask("get", None, "<vCard xmlns='vcard-temp'/>", "/iq/vCard[FN='Alice Hargreaves']")
    await alice.items(alice.bare, f"{OMEMO}.devicelist", "//items[count(item)=1]//device[@id='99']")
    await alice.items(alice.bare, "urn:example:diary", "//items[count(item)=2][not(item/@id='monday')]")
    assert [result.findtext(".//body") for result in await alice.archive(None)] == [*TEXTS, "later"]
    members = "/iq/query[count(item)=1]/item[@jid='new@example.org']"
    await alice.ask("get", room, f"<query xmlns='{MUC}#admin'><item affiliation='member'/></query>", members)
    await alice.join(f"{room}/Alice", "sesame")
    await alice.expect("/message[subject='Later plans']")
    texts = [result for result in await alice.archive(room) if result.find(".//body") is not None]
    assert [result.findtext(".//body") for result in texts] == [f"room {number}" for number in range(4)]
    authors = [result.findall(".//occupant-id")[0].get("id") for result in texts]
    assert authors[0] == authors[3] != authors[1]
    await alice.client.log_out()
