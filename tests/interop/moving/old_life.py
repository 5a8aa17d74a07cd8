"""What four users do on their old server, and what they have to find after the move."""

from xml.etree.ElementTree import Element, tostring

from harness.endpoint import Account, Endpoint
from harness.slix import Inbox, SlixClient, matches

PASSWORDS = {"alice": "wonder & <land>", "bob": "grüße aus Köln", "carol": "carol's secret", "zoë.o-k": "zoë's"}
PUBSUB = "http://jabber.org/protocol/pubsub"
MUC = "http://jabber.org/protocol/muc"
OMEMO = "eu.siacs.conversations.axolotl"
# A PNG file of one pixel.
PHOTO = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
# What a source can have, beside accounts, rosters, vCards and private XML.
EVERYTHING = frozenset({"blocking", "waiting", "pep", "archive", "preferences", "rooms", "request text"})
PROSODY_XEP0227 = frozenset({"pep", "archive"})
EJABBERD_XEP0227 = frozenset({"blocking", "waiting", "request text"})
# Text that each format has to escape in its own way.
TEXTS = ["plain", 'Köln "quoted" \\ back', "日本語 🎉", "two\nlines <&> ]]> });"]


def escape(text: str) -> str:
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def form(kind: str, **fields: str) -> str:
    """A submitted form. `__` in a name stands for `#`."""
    values = {"FORM_TYPE": kind, **{name.replace("__", "#"): value for name, value in fields.items()}}
    inside = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in values.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{inside}</x>"


class User(Inbox):
    """A client of one of the users."""

    def __init__(self, endpoint: Endpoint, domain: str, name: str, register: bool, password: str) -> None:
        self.bare = f"{name}@{domain}"
        self.client = SlixClient(endpoint, Account(self.bare, password), register=register, resource="phone")
        super().__init__(self.client, lambda: self.bare)

    async def publish(self, node: str, item: str, payload: str, **options: str) -> None:
        more = f"<publish-options>{form(f'{PUBSUB}#publish-options', **options)}</publish-options>" if options else ""
        publish = f"<publish node='{node}'><item id='{item}'>{payload}</item></publish>"
        await self.ask("set", None, f"<pubsub xmlns='{PUBSUB}'>{publish}{more}</pubsub>")

    async def items(self, owner: str, node: str, path: str) -> None:
        await self.ask("get", owner, f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>", path)

    async def join(self, occupant: str, password: str = "") -> None:
        inside = f"<password>{password}</password>" if password else ""
        self.send(f"<presence to='{occupant}'><x xmlns='{MUC}'>{inside}</x></presence>")
        await self.expect(f"/presence[@from='{occupant}'][x/status/@code='110']")

    async def sync(self) -> None:
        """Waits until the server has handled all that was sent."""
        await self.ask("get", self.bare.partition("@")[2], "<ping xmlns='urn:xmpp:ping'/>")

    async def archive(self, owner: str | None) -> list[Element]:
        """The results of a query for the whole archive."""
        await self.ask("set", owner, "<query xmlns='urn:xmpp:mam:2' queryid='all'/>")
        found = [stanza for stanza in self.stanzas if stanza.find("result[@queryid='all']") is not None]
        self.stanzas = [stanza for stanza in self.stanzas if stanza not in found]
        return [result for stanza in found for result in stanza.findall("result")]


async def log_in(endpoint: Endpoint, domain: str, name: str, register: bool = False, password: str = "") -> User:
    user = User(endpoint, domain, name, register, password or PASSWORDS[name])
    await user.client.log_in()
    return user


async def populate(endpoint: Endpoint, domain: str) -> list[str]:
    """Fills the old server. Returns the ids in Alice's archive."""
    alice, bob, carol, zoe = [await log_in(endpoint, domain, name, register=True) for name in PASSWORDS]
    await _make_contacts(alice, bob, carol, zoe)
    await _fill_account(alice, f"team@conference.{domain}")
    for number, text in enumerate(TEXTS):
        sender, receiver = (bob, alice) if number % 2 else (alice, bob)
        sender.send(f"<message to='{receiver.bare}' type='chat' id='m{number}'><body>{escape(text)}</body></message>")
        await receiver.expect(f"/message[@id='m{number}']")
    await _fill_room(alice, bob, carol, zoe, f"team@conference.{domain}")
    await zoe.client.log_out()
    for number in range(2):
        body = f"<body xml:lang='de'>waiting {number}</body><markable xmlns='urn:xmpp:chat-markers:0'/>"
        bob.send(f"<message to='{zoe.bare}' type='chat' id='w{number}'>{body}</message>")
    await bob.sync()
    ids = [result.attrib["id"] for result in await alice.archive(None)]
    for user in (alice, bob, carol):
        await user.client.log_out()
    return ids


async def _make_contacts(alice: User, bob: User, carol: User, zoe: User) -> None:
    item = f"<item jid='{bob.bare}' name='Bób \"B\"'><group>Friends</group><group>Büro</group></item>"
    await alice.ask("set", None, f"<query xmlns='jabber:iq:roster'>{item}</query>")
    for one, other in ((alice, bob), (bob, alice)):
        one.send(f"<presence to='{other.bare}' type='subscribe'/>")
        await other.expect(f"/presence[@from='{one.bare}'][@type='subscribe']")
        other.send(f"<presence to='{one.bare}' type='subscribed'/>")
        await one.expect(f"/presence[@from='{other.bare}/phone']")
    carol.send(f"<presence to='{zoe.bare}' type='subscribe'><status>it is me</status></presence>")
    await zoe.expect(f"/presence[@from='{carol.bare}'][@type='subscribe']")


async def _fill_account(alice: User, room: str) -> None:
    photo = f"<PHOTO><TYPE>image/png</TYPE><BINVAL>{PHOTO}</BINVAL></PHOTO>"
    names = "<FN>Alice Liddell</FN><N><FAMILY>Liddell</FAMILY><GIVEN>Alice</GIVEN></N><NICKNAME>Alíce</NICKNAME>"
    more = "<EMAIL><HOME/><USERID>alice@example.org</USERID></EMAIL><TEL><CELL/><NUMBER>+49 221 0</NUMBER></TEL>"
    await alice.ask("set", None, f"<vCard xmlns='vcard-temp'>{names}{more}{photo}</vCard>")
    blocked = "<item jid='spam@example.org'/><item jid='example.net'/>"
    await alice.ask("set", None, f"<block xmlns='urn:xmpp:blocking'>{blocked}</block>")
    bookmark = f"<conference jid='{room}' name='Team' autojoin='true'><nick>Alice</nick></conference>"
    for private in (
        "<notes xmlns='urn:example:notes' xmlns:e='urn:example:e' e:kind='list'><note>Milk &amp; tea</note></notes>",
        f"<storage xmlns='storage:bookmarks'>{bookmark}</storage>",
    ):
        await alice.ask("set", None, f"<query xmlns='jabber:iq:private'>{private}</query>")
    devices = f"<list xmlns='{OMEMO}'><device id='4711'/></list>"
    await alice.publish(f"{OMEMO}.devicelist", "current", devices, pubsub__access_model="open")
    bundle = f"<bundle xmlns='{OMEMO}'><identityKey>BWtleQ==</identityKey></bundle>"
    await alice.publish(f"{OMEMO}.bundles:4711", "current", bundle, pubsub__access_model="open")
    await alice.publish("urn:example:mood", "current", "<mood xmlns='urn:example:mood'>glad</mood>")
    config = form(f"{PUBSUB}#node_config", pubsub__access_model="whitelist", pubsub__max_items="10")
    create = f"<create node='urn:example:diary'/><configure>{config}</configure>"
    await alice.ask("set", None, f"<pubsub xmlns='{PUBSUB}'>{create}</pubsub>")
    for day in ("monday", "tuesday", "friday"):
        await alice.publish("urn:example:diary", day, f"<entry xmlns='urn:example:diary'>{day}</entry>")
    never = "<always/><never><jid>boss@example.org</jid></never>"
    await alice.ask("set", None, f"<prefs xmlns='urn:xmpp:mam:2' default='always'>{never}</prefs>")


async def _fill_room(alice: User, bob: User, carol: User, zoe: User, room: str) -> None:
    await alice.join(f"{room}/Alice")
    config = form(
        f"{MUC}#roomconfig",
        muc__roomconfig_roomname="The Téam",
        muc__roomconfig_roomdesc="Where we plan",
        muc__roomconfig_persistentroom="1",
        muc__roomconfig_publicroom="0",
        muc__roomconfig_membersonly="1",
        muc__roomconfig_whois="anyone",
        muc__roomconfig_roomsecret="sesame",
        **({"muc__roomconfig_passwordprotectedroom": "1"} if "ejabberd" in room else {}),
    )
    await alice.ask("set", room, f"<query xmlns='{MUC}#owner'>{config}</query>")
    for user, affiliation in ((bob, "admin"), (zoe, "member"), (carol, "outcast")):
        item = f"<item jid='{user.bare}' affiliation='{affiliation}'/>"
        await alice.ask("set", room, f"<query xmlns='{MUC}#admin'>{item}</query>")
    await bob.join(f"{room}/Bob", "sesame")
    alice.send(f"<message to='{room}' type='groupchat'><subject>Plans für 2030</subject></message>")
    await bob.expect("/message[subject='Plans für 2030']")
    for number, sender in enumerate((alice, bob, alice)):
        sender.send(f"<message to='{room}' type='groupchat' id='r{number}'><body>room {number}</body></message>")
        for receiver in (alice, bob):
            await receiver.expect(f"/message[body='room {number}']")


async def verify(endpoint: Endpoint, domain: str, parts: frozenset[str], ids: list[str] | None = None) -> None:
    """Logs in to the new server with the old passwords, and looks for all that `populate` has done."""
    alice, bob, carol, zoe = [await log_in(endpoint, domain, name) for name in PASSWORDS]
    await _verify_contacts(alice, bob, carol, zoe, "[status='it is me']" if "request text" in parts else "")
    card = f"/iq/vCard[FN='Alice Liddell'][NICKNAME='Alíce'][N/GIVEN='Alice'][PHOTO/BINVAL='{PHOTO}']"
    more = "[EMAIL[HOME]/USERID='alice@example.org'][TEL/NUMBER='+49 221 0']"
    await carol.ask("get", alice.bare, "<vCard xmlns='vcard-temp'/>", card + more)
    for private, path in (
        ("<notes xmlns='urn:example:notes'/>", "notes[@*='list'][note='Milk & tea']"),
        ("<storage xmlns='storage:bookmarks'/>", "storage/conference[@name='Team'][nick='Alice']"),
    ):
        await alice.ask("get", None, f"<query xmlns='jabber:iq:private'>{private}</query>", f"/iq/query/{path}")
    await alice.items(alice.bare, "urn:xmpp:bookmarks:1", f"//item[@id='team@conference.{domain}']")
    if "blocking" in parts:
        blocked = "/iq/blocklist[count(item)=2][item/@jid='spam@example.org'][item/@jid='example.net']"
        await alice.ask("get", None, "<blocklist xmlns='urn:xmpp:blocking'/>", blocked)
    if "waiting" in parts:
        for number in range(2):
            message = await zoe.expect(f"/message[@from='{bob.bare}/phone'][markable][count(delay)=1]")
            assert message.findtext("body") == f"waiting {number}"
    await zoe.sync()
    assert not zoe.has("/message[body]"), "a message has come twice, or from the archive"
    if "pep" in parts:
        await _verify_pep(alice, bob, carol)
    if "archive" in parts:
        results = await alice.archive(None)
        assert [result.findtext(".//body") for result in results] == TEXTS
        assert ids is None or [result.get("id") for result in results] == ids
        assert [result.findtext(".//body") for result in await zoe.archive(None)] == ["waiting 0", "waiting 1"]
    if "preferences" in parts:
        await alice.ask("get", None, "<prefs xmlns='urn:xmpp:mam:2'/>", "/iq/prefs[never/jid='boss@example.org']")
    if "rooms" in parts:
        await _verify_room(alice, bob, carol, zoe, f"team@conference.{domain}")
    for user in (alice, bob, carol, zoe):
        await user.client.log_out()


async def _verify_contacts(alice: User, bob: User, carol: User, zoe: User, request: str) -> None:
    roster = "<query xmlns='jabber:iq:roster'/>"
    item = f"item[@jid='{bob.bare}'][@subscription='both'][@name='Bób \"B\"'][group='Friends'][group='Büro']"
    await alice.ask("get", None, roster, f"/iq/query[count(item)=1]/{item}")
    await alice.expect(f"/presence[@from='{bob.bare}/phone']")
    await bob.expect(f"/presence[@from='{alice.bare}/phone']")
    await carol.ask("get", None, roster, f"/iq/query/item[@jid='{zoe.bare}'][@ask='subscribe']")
    await zoe.ask("get", None, roster, "/iq/query[not(item)]")
    await zoe.expect(f"/presence[@from='{carol.bare}'][@type='subscribe']{request}")
    zoe.send(f"<presence to='{carol.bare}' type='subscribed'/>")
    await carol.expect(f"/presence[@from='{zoe.bare}/phone']")


async def _verify_pep(alice: User, contact: User, stranger: User) -> None:
    refused = "/iq[@type='error']"
    await stranger.items(alice.bare, f"{OMEMO}.devicelist", "//item/list/device[@id='4711']")
    await stranger.items(alice.bare, f"{OMEMO}.bundles:4711", "//item/bundle[not(@*)][identityKey='BWtleQ==']")
    await contact.items(alice.bare, "urn:example:mood", "//item[mood='glad']")
    await stranger.items(alice.bare, "urn:example:mood", refused)
    await alice.items(alice.bare, "urn:example:diary", "//items[count(item)=3]")
    newest = f"<pubsub xmlns='{PUBSUB}'><items node='urn:example:diary' max_items='1'/></pubsub>"
    await alice.ask("get", None, newest, "//item[@id='friday']")
    await contact.items(alice.bare, "urn:example:diary", refused)
    await contact.items(alice.bare, "urn:xmpp:bookmarks:1", refused)
    # A client publishes its devices again, with the options that it has used before.
    devices = f"<list xmlns='{OMEMO}'><device id='4711'/><device id='2'/></list>"
    await alice.publish(f"{OMEMO}.devicelist", "current", devices, pubsub__access_model="open")


async def _verify_room(alice: User, bob: User, carol: User, zoe: User, room: str) -> None:
    features = ("persistent", "hidden", "membersonly", "nonanonymous", "passwordprotected", "unmoderated")
    info = "/iq/query[identity/@name='The Téam']" + "".join(f"[feature/@var='muc_{name}']" for name in features)
    await alice.ask("get", room, "<query xmlns='http://jabber.org/protocol/disco#info'/>", info)
    await zoe.join(f"{room}/Zoë", "sesame")
    for number, nick in enumerate(("Alice", "Bob", "Alice")):
        message = await zoe.expect("/message[@type='groupchat'][body][delay]")
        assert matches(message, f"/message[@from='{room}/{nick}'][body='room {number}']"), tostring(message)
    await zoe.expect("/message[subject='Plans für 2030']")
    for user, affiliation in ((alice, "owner"), (bob, "admin"), (zoe, "member"), (carol, "outcast")):
        query = f"<query xmlns='{MUC}#admin'><item affiliation='{affiliation}'/></query>"
        await alice.ask("get", room, query, f"/iq/query[count(item)=1]/item[@jid='{user.bare}']")
    archived = [result for result in await alice.archive(room) if result.find(".//body") is not None]
    authors = [item.attrib["jid"].partition("/")[0] for result in archived for item in result.iterfind(".//x/item")]
    assert authors == [alice.bare, bob.bare, alice.bare]
