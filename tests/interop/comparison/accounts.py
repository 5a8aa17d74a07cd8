"""Scripts about an account: logins, contacts, profiles, personal eventing and blocking."""

from harness import xmpp
from harness.endpoint import Account
from harness.xmpp import SM, name
from player import DISCO, Device, Play, Side
from stanzas import (
    CARBONS,
    INFO,
    ITEMS,
    PHOTO,
    PICTURE,
    PICTURE_HASH,
    PUBSUB,
    VCARD,
    befriend,
    form,
    history,
    items,
    presence,
    publish,
    pubsub,
    text,
)

ROSTER = "<query xmlns='jabber:iq:roster'/>"
AVATAR, NICK = "urn:xmpp:avatar", "http://jabber.org/protocol/nick"
OMEMO = "eu.siacs.conversations.axolotl"
BOOKMARKS, DISPLAYED = "urn:xmpp:bookmarks:1", "urn:xmpp:mds:displayed:0"


def _interests(*nodes: str) -> list[str]:
    return [f"{DISCO}#info", *(f"{node}+notify" for node in nodes)]


def _roster_item(attributes: str, content: str = "") -> str:
    return f"<query xmlns='jabber:iq:roster'><item {attributes}>{content}</item></query>"


def login(play: Play) -> None:
    play.register("alice")
    new = Device(play, "alice/new")
    play.step("features before the login", lambda side: side.record(new.address, new.open(side).features))
    new.get("registration form", "<query xmlns='jabber:iq:register'/>")

    def register_again(side: Side) -> None:
        side.record(new.address, new.open(side).ask("set", xmpp.registration(side.account("alice"))))

    play.step("registration of a taken name", register_again)
    for title, account in (("wrong password", "alice"), ("unknown account", "nobody")):

        def fail(side: Side, account: str = account) -> None:
            new.open(side).send_password(Account(side.values[account], "wrong"))
            side.read_until(new.address, lambda it: name(it) == "failure")

        play.step(title, fail)
    play.step("features after the login", lambda side: side.record(new.address, new.authenticate(side).features))
    new.set("bind", "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>new</resource></bind>")
    new.set("session", "<session xmlns='urn:ietf:params:xml:ns:xmpp-session'/>")
    new.close()

    alice = play.connect("alice/phone", "first roster")
    alice.get("server features", INFO, "$domain")
    alice.get("services", ITEMS, "$domain")
    alice.get("account features", INFO, "$alice")
    alice.get("unknown discovery node", f"<query xmlns='{DISCO}#info' node='urn:unknown'/>", "$domain")
    alice.get("commands", f"<query xmlns='{DISCO}#items' node='http://jabber.org/protocol/commands'/>", "$domain")
    alice.set("carbons", CARBONS)
    alice.send("initial presence", "<presence><show>away</show><status>Out</status><priority>1</priority></presence>")
    for to in ("$domain", "$alice", "$alice/gone", "$nobody", None):
        alice.get(f"ping to {to or 'no address'}", xmpp.PING, to)
        alice.get(f"unknown request to {to or 'no address'}", "<query xmlns='urn:unknown'/>", to)
    alice.get("version", "<query xmlns='jabber:iq:version'/>", "$domain")
    alice.get("own registration", "<query xmlns='jabber:iq:register'/>", "$domain")
    tablet = play.online("alice/tablet", "second device")
    tablet.close("logout")

    def take_resource(side: Side) -> None:
        new.authenticate(side).bind("phone")
        side.read_until(alice.address, lambda it: name(it) == "error")

    play.step("login with the same resource", take_resource)

    def change_password(side: Side) -> None:
        request = xmpp.registration(Account(side.values["alice"], "another password"))
        side.record(new.address, side.connections[new.address].client.ask("set", request, side.endpoint.domain))

    play.step("new password", change_password)


def resumption(play: Play) -> None:
    alice, bob = play.online("alice/phone"), play.online("bob/desk")
    befriend(alice, bob)
    play.enable_resumption(alice, "enable")
    alice.send("inactive", "<inactive xmlns='urn:xmpp:csi:0'/>")
    bob.send("message to an inactive app", text("$alice", "urgent"))
    alice.send("active", "<active xmlns='urn:xmpp:csi:0'/>")
    alice.drop("lost connection")
    bob.send("message to a lost connection", text("$alice/phone", "meanwhile"))
    bob.send("presence to a lost connection", "<presence><show>dnd</show></presence>")
    play.resume(alice, "resume")
    alice.close("logout")
    play.step("", alice.authenticate)
    alice.exchange("resume an unknown stream", f"<resume xmlns='{SM}' previd='dW5rbm93bg==' h='0'/>", "failed")
    alice.set("bind after that", "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>phone</resource></bind>")


def contacts(play: Play) -> None:
    alice, tablet, bob = map(play.online, ("alice/phone", "alice/tablet", "bob/desk"))
    play.register("carol")
    alice.set("add", _roster_item("jid='$bob' name='Bob'", "<group>Friends</group>"))
    alice.send("request", presence("$bob", "subscribe", f"<nick xmlns='{NICK}'>Alice</nick><status>Hi</status>"))
    alice.send("repeated request", presence("$bob", "subscribe"))
    bob.get("roster with a pending request", ROSTER)
    bob.send("approve", presence("$alice", "subscribed"))
    bob.send("request in return", presence("$alice", "subscribe"))
    alice.send("approve in return", presence("$bob", "subscribed"))
    alice.send("request to a contact", presence("$bob", "subscribe"))
    alice.set("rename", _roster_item("jid='$bob' name='Robert'"))
    alice.get("roster", ROSTER)
    alice.get("roster with a version", "<query xmlns='jabber:iq:roster' ver=''/>")
    play.remember("version", "{*}query", "ver")
    alice.get("unchanged roster", "<query xmlns='jabber:iq:roster' ver='$version'/>")
    bob.send("status", "<presence><show>dnd</show><status>Busy</status></presence>")
    alice.get("features of a contact", INFO, "$bob")
    alice.get("devices of a contact", ITEMS, "$bob")
    alice.get("features of a stranger", INFO, "$carol")
    alice.get("features of a missing account", INFO, "$nobody")
    tablet.close("logout")
    bob.send("unavailable", "<presence type='unavailable'><status>Home</status></presence>")
    bob.close()
    alice.get("last activity of a contact", "<query xmlns='jabber:iq:last'/>", "$bob")
    alice.get("last activity of a stranger", "<query xmlns='jabber:iq:last'/>", "$carol")
    tablet = play.online("alice/tablet", "login while the contact is offline")
    tablet.close()
    bob = play.online("bob/desk", "login while the contact is online")
    bob.drop("lost connection")
    bob = play.online("bob/desk")

    alice.send("request to an offline user", presence("$carol", "subscribe", f"<nick xmlns='{NICK}'>Alice</nick>"))
    carol = play.online("carol/phone", "login with a pending request")
    carol.send("decline", presence("$alice", "unsubscribed"))
    alice.send("request to a missing account", presence("$nobody", "subscribe"))
    alice.send("request before a withdrawal", presence("$carol", "subscribe"))
    alice.send("withdraw", presence("$carol", "unsubscribe"))
    carol.send("directed presence", "<presence to='$alice'/>")
    carol.close("logout after directed presence")
    alice.send("unsubscribe", presence("$bob", "unsubscribe"))
    alice.send("revoke", presence("$bob", "unsubscribed"))
    befriend(alice, bob)
    alice.set("remove", _roster_item("jid='$bob' subscription='remove'"))
    alice.set("remove again", _roster_item("jid='$bob' subscription='remove'"))
    befriend(alice, bob)
    bob.set("delete the account", "<query xmlns='jabber:iq:register'><remove/></query>")
    alice.get("roster after the deletion", ROSTER)


def profiles(play: Play) -> None:
    interests = _interests(f"{AVATAR}:metadata", NICK)
    alice, bob = (play.online(address, features=interests) for address in ("alice/phone", "bob/desk"))
    carol = play.online("carol/phone")
    befriend(alice, bob)
    alice.get("own empty vCard", VCARD)
    bob.get("empty vCard of a contact", VCARD, "$alice")
    bob.get("vCard of a missing account", VCARD, "$nobody")
    bob.get("missing avatar", items(f"{AVATAR}:metadata"), "$alice")
    data = f"<data xmlns='{AVATAR}:data'>{PICTURE}</data>"
    alice.set("avatar data", publish(f"{AVATAR}:data", data, PICTURE_HASH, access_model="open"))
    info = f"<info id='{PICTURE_HASH}' bytes='67' type='image/png' width='1' height='1'/>"
    metadata = f"<metadata xmlns='{AVATAR}:metadata'>{info}</metadata>"
    alice.set("avatar", publish(f"{AVATAR}:metadata", metadata, PICTURE_HASH, access_model="open"))
    bob.get("fetch the avatar", pubsub(f"<items node='{AVATAR}:data'><item id='{PICTURE_HASH}'/></items>"), "$alice")
    carol.get("avatar in the vCard", VCARD, "$alice")
    alice.send("avatar in presence", f"<presence><show>away</show>{alice.capabilities()}</presence>")
    alice.set("nickname", publish(NICK, f"<nick xmlns='{NICK}'>Ali</nick>"))
    bob.get("fetch the nickname", items(NICK), "$alice")
    alice.set("remove the avatar", publish(f"{AVATAR}:metadata", f"<metadata xmlns='{AVATAR}:metadata'/>"))

    fields = "<FN>Bob Miller</FN><NICKNAME>Bobby</NICKNAME><URL>https://example.org/</URL>"
    bob.set("vCard", f"<vCard xmlns='vcard-temp'>{fields}{PHOTO}</vCard>")
    bob.get("own vCard", VCARD)
    alice.get("vCard of a contact", VCARD, "$bob")
    carol.get("vCard of a stranger", VCARD, "$bob")
    alice.get("avatar from the vCard", items(f"{AVATAR}:metadata"), "$bob")
    alice.set("change the vCard of another user", VCARD, "$bob")
    bob.set("vCard without the photo", f"<vCard xmlns='vcard-temp'>{fields}</vCard>")
    bob.send("presence after the photo was removed", f"<presence><show>away</show>{bob.capabilities()}</presence>")

    # Apps that send no options publish for their contacts only.
    befriend(carol, alice)
    carol.set("", publish(f"{AVATAR}:data", data, PICTURE_HASH))
    carol.set("avatar for contacts", publish(f"{AVATAR}:metadata", metadata, PICTURE_HASH))
    carol.send("presence with an avatar for contacts", "<presence><show>away</show></presence>")
    alice.get("vCard with an avatar for contacts", VCARD, "$carol")
    card = "<vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'><fn><text>Carol</text></fn></vcard>"
    carol.set("vCard4", publish("urn:xmpp:vcard4", card, "current", access_model="open"))
    bob.get("fetch the vCard4", items("urn:xmpp:vcard4"), "$carol")


def eventing(play: Play) -> None:
    devices, bundle = f"{OMEMO}.devicelist", f"{OMEMO}.bundles:1"
    interests = _interests(devices, "urn:example:mood")
    alice, tablet, bob = (play.online(it, features=interests) for it in ("alice/phone", "alice/tablet", "bob/desk"))
    carol = play.online("carol/phone")
    befriend(alice, bob)
    listing = lambda *ids: f"<list xmlns='{OMEMO}'>" + "".join(f"<device id='{id}'/>" for id in ids) + "</list>"
    alice.get("own missing device list", items(devices), "$alice")
    bob.get("missing device list of a contact", items(devices), "$alice")
    carol.get("missing device list of a stranger", items(devices), "$alice")
    carol.get("device list of a missing account", items(devices), "$nobody")
    alice.set("device list for contacts", publish(devices, listing(1), "current"))
    carol.get("closed device list of a stranger", items(devices), "$alice")
    alice.set("conflicting options", publish(devices, listing(1), "current", access_model="open"))
    alice.get("node configuration", pubsub(f"<configure node='{devices}'/>", "#owner"))
    opened = form(f"{PUBSUB}#node_config", "pubsub#", access_model="open")
    alice.set("open the node", pubsub(f"<configure node='{devices}'>{opened}</configure>", "#owner"))
    alice.set("device list", publish(devices, listing(1, 2), "current", access_model="open"))
    alice.set("bundle", publish(bundle, f"<bundle xmlns='{OMEMO}'/>", "current", access_model="open"))
    carol.get("device list of a stranger", items(devices), "$alice")
    carol.get("bundle of a stranger", items(bundle, "max_items='1'"), "$alice")
    carol.get("missing item", pubsub(f"<items node='{bundle}'><item id='other'/></items>"), "$alice")
    bob.get("nodes of a contact", ITEMS, "$alice")
    bob.set("publish for another user", publish(devices, listing(3), "current"), "$alice")
    bob.close()
    bob = play.online("bob/desk", "last items of contacts", interests)
    tablet.close()
    tablet = play.online("alice/tablet", "own last items", interests)
    dave = play.online("dave/phone", features=interests)
    dave.send("", presence("$alice", "subscribe"))
    alice.send("last items for a new contact", presence("$dave", "subscribed"))
    dave.close()
    carol.set("subscribe", pubsub(f"<subscribe node='{devices}' jid='$carol'/>"), "$alice")
    alice.set("notify a subscriber", publish(devices, listing(2), "current", access_model="open"))
    carol.set("unsubscribe", pubsub(f"<unsubscribe node='{devices}' jid='$carol'/>"), "$alice")
    mood = "<mood xmlns='urn:example:mood'/>"
    alice.set("item without an id", pubsub(f"<publish node='urn:example:mood'><item>{mood}</item></publish>"))
    alice.set("second item", publish("urn:example:mood", mood))
    bob.get("only the last item stays", items("urn:example:mood"), "$alice")
    retraction = pubsub("<retract node='urn:example:mood' notify='true'><item id='my-item'/></retract>")
    alice.set("retract", retraction)
    alice.set("retract again", retraction)
    alice.set("delete a node", pubsub("<delete node='urn:example:mood'/>", "#owner"))
    alice.set("delete a missing node", pubsub("<delete node='urn:example:mood'/>", "#owner"))


def bookmarks(play: Play) -> None:
    interests = _interests(BOOKMARKS, DISPLAYED)
    alice, tablet, bob = (play.online(it, features=interests) for it in ("alice/phone", "alice/tablet", "bob/desk"))
    befriend(alice, bob)
    private = lambda content: f"<query xmlns='jabber:iq:private'>{content}</query>"
    # This ejabberd refuses other options here, so apps configure the node afterwards.
    save = lambda node, payload, id: publish(node, payload, id, access_model="whitelist", persist_items="true")
    alice.get("no bookmarks", items(BOOKMARKS))
    alice.get("no legacy bookmarks", private("<storage xmlns='storage:bookmarks'/>"))
    conference = f"<conference xmlns='{BOOKMARKS}' name='Team' autojoin='true'><nick>Ali</nick></conference>"
    alice.set("add", save(BOOKMARKS, conference, "$room"))
    options = form(f"{PUBSUB}#node_config", "pubsub#", max_items="max", notify_retract=1)
    alice.set("configure", pubsub(f"<configure node='{BOOKMARKS}'>{options}</configure>", "#owner"))
    alice.set("add another", save(BOOKMARKS, conference, "other@conference.$domain"))
    tablet.get("fetch", items(BOOKMARKS))
    bob.get("bookmarks of a contact", items(BOOKMARKS), "$alice")
    alice.set("remove", pubsub(f"<retract node='{BOOKMARKS}' notify='true'><item id='$room'/></retract>"))
    read = f"<displayed xmlns='{DISPLAYED}'><stanza-id xmlns='urn:xmpp:sid:0' by='$alice' id='my-id'/></displayed>"
    alice.set("read position", save(DISPLAYED, read, "$bob"))
    legacy = "<storage xmlns='storage:bookmarks'><conference jid='$room' name='Team' autojoin='true'/></storage>"
    bob.set("legacy bookmarks", private(legacy))
    bob.get("fetch legacy bookmarks", private("<storage xmlns='storage:bookmarks'/>"))
    bob.get("legacy bookmarks by PEP", items("storage:bookmarks"))
    alice.set("private notes", private("<storage xmlns='storage:rosternotes'><note jid='$bob'>Tea</note></storage>"))
    tablet.get("fetch private notes", private("<storage xmlns='storage:rosternotes'/>"))
    bob.get("private notes of a contact", private("<storage xmlns='storage:rosternotes'/>"), "$alice")


def blocking(play: Play) -> None:
    alice, tablet, bob, carol = map(play.online, ("alice/phone", "alice/tablet", "bob/desk", "carol/phone"))
    befriend(alice, bob)
    command = lambda verb, content="": f"<{verb} xmlns='urn:xmpp:blocking'>{content}</{verb}>"
    alice.get("empty list", command("blocklist"))
    tablet.get("", command("blocklist"))
    alice.set("block a contact", command("block", "<item jid='$bob'/>"))
    report = "<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'/>"
    alice.set("block and report a stranger", command("block", f"<item jid='$carol'>{report}</item>"))
    alice.set("block nobody", command("block"))
    alice.get("list", command("blocklist"))
    bob.send("message from a blocked contact", text("$alice", "hello"))
    carol.send("message from a blocked stranger", text("$alice/phone", "offer"))
    carol.send("contact request from a blocked stranger", presence("$alice", "subscribe"))
    bob.get("request from a blocked contact", xmpp.PING, "$alice/phone")
    bob.send("presence of a blocked contact", "<presence><show>away</show></presence>")
    alice.send("own presence", "<presence><show>dnd</show></presence>")
    alice.send("message to a blocked contact", text("$bob", "sorry"))
    alice.get("request to a blocked contact", xmpp.PING, "$bob/desk")
    alice.set("archive", history())
    alice.set("unblock", command("unblock", "<item jid='$bob'/>"))
    bob.send("message after that", text("$alice", "again"))
    alice.set("unblock all", command("unblock"))


SCRIPTS = [login, resumption, contacts, profiles, eventing, bookmarks, blocking]
