"""Scripts about the life of a room (XEP-0045)."""

from harness import xmpp
from player import DISCO, Device, Play, Side
from stanzas import (
    CARBONS,
    COMPOSING,
    ENCRYPTED,
    INFO,
    ITEMS,
    PHOTO,
    STORE,
    VCARD,
    form,
    history,
    message,
    presence,
    text,
)

MUC = "http://jabber.org/protocol/muc"
# The configurations that Conversations submits.
PRIVATE_GROUP = {"persistentroom": 1, "membersonly": 1, "publicroom": 0, "whois": "anyone", "changesubject": 0}
CHANNEL = {"persistentroom": 1, "membersonly": 0, "publicroom": 1, "whois": "moderators", "changesubject": 0}


def join(nick: str, content: str = "<history maxchars='0'/>", room: str = "$room") -> str:
    return f"<presence to='{room}/{nick}' id='my-join'><x xmlns='{MUC}'>{content}</x></presence>"


def leave(nick: str, content: str = "") -> str:
    return presence(f"$room/{nick}", "unavailable", content)


def say(word: str, more: str = "") -> str:
    return text("$room", word, more, "groupchat")


def owner(content: str = "") -> str:
    return f"<query xmlns='{MUC}#owner'>{content}</query>"


def configure(**options: object) -> str:
    return owner(form(f"{MUC}#roomconfig", "muc#roomconfig_", **options))


def admin(attributes: str, reason: str = "") -> str:
    content = f"<reason>{reason}</reason>" if reason else ""
    return f"<query xmlns='{MUC}#admin'><item {attributes}>{content}</item></query>"


def affiliate(user: str, affiliation: str, reason: str = "") -> str:
    return admin(f"jid='{user}' affiliation='{affiliation}'", reason)


def invite(user: str) -> str:
    return message("$room", f"<x xmlns='{MUC}#user'><invite to='{user}'><reason>Come</reason></invite></x>", "normal")


def subject(words: str) -> str:
    return message("$room", f"<subject>{words}</subject>", "groupchat", "subject")


def create(creator: Device, **options: object) -> None:
    creator.send("", join(creator.account[1:]))
    creator.set("", configure(**options), "$room")


def group(play: Play) -> None:
    alice, bob, carol, dave = map(play.online, ("alice/phone", "bob/desk", "carol/phone", "dave/phone"))
    alice.get("service", INFO, "conference.$domain")
    alice.get("features before the creation", INFO, "$room")
    alice.send("create", join("alice"))
    alice.get("configuration form", owner(), "$room")
    alice.set("first configuration", configure(roomname="Family", **PRIVATE_GROUP), "$room")
    alice.get("features", INFO, "$room")
    alice.set("same configuration", configure(roomname="Family", **PRIVATE_GROUP), "$room")
    bob.get("features for a stranger", INFO, "$room")
    bob.send("join as a stranger", join("bob"))
    bob.set("archive for a stranger", history(), "$room")
    bob.get("members for a stranger", admin("affiliation='member'"), "$room")
    alice.send("invite", invite("$bob"))
    bob.send("join", join("bob"))
    alice.set("add a member", affiliate("$carol", "member"), "$room")
    for affiliation in ("owner", "admin", "member", "outcast"):
        bob.get(f"{affiliation} list for a member", admin(f"affiliation='{affiliation}'"), "$room")
    bob.send("invite as a member", invite("$dave"))
    alice.send("", invite("$dave"))
    refusal = f"<x xmlns='{MUC}#user'><decline to='$alice'><reason>No</reason></decline></x>"
    dave.send("decline", message("$room", refusal, "normal"))
    alice.send("text", say("hello", "<origin-id xmlns='urn:xmpp:sid:0' id='my-hello'/>"))
    play.remember("hello", "{*}stanza-id", "id")
    bob.send("encrypted message", message("$room", ENCRYPTED + STORE, "groupchat", "encrypted"))
    bob.send("chat state", message("$room", COMPOSING, "groupchat"))
    marker = "<displayed xmlns='urn:xmpp:chat-markers:0' id='$hello'/>"
    bob.send("marker", message("$room", marker + STORE, "groupchat", "marker"))
    carol.set("archive for an absent member", history(), "$room")
    carol.send("text of an absent member", say("outside"))
    carol.send("join with history", join("carol", ""))
    carol.set("archive after a message", history("<after>$hello</after>"), "$room")
    alice.send("subject", subject("Holidays"))
    bob.send("subject of a member", subject("Mine"))
    alice.set("rename", configure(roomname="Clan"), "$room")
    bob.set("configure as a member", configure(roomname="Mine"), "$room")
    alice.set("promote to admin", affiliate("$bob", "admin"), "$room")
    alice.set("promote to owner", affiliate("$bob", "owner"), "$room")
    alice.set("demote", affiliate("$bob", "member"), "$room")
    alice.set("demote the last owner", affiliate("$alice", "member"), "$room")
    alice.set("remove an occupant", affiliate("$carol", "none"), "$room")
    alice.set("remove an absent member", affiliate("$dave", "none"), "$room")
    bob.send("leave", leave("bob", "<status>Bye</status>"))
    alice.send("leave last", leave("alice"))
    bob.send("join an empty room", join("bob"))
    alice.send("", join("alice"))
    bob.set("destroy as a member", owner("<destroy/>"), "$room")
    alice.set("destroy", owner("<destroy jid='new@conference.$domain'><reason>Moved</reason></destroy>"), "$room")
    bob.get("features after the destruction", INFO, "$room")
    bob.send("join after the destruction", join("bob"))


def channel(play: Play) -> None:
    alice, bob, carol = map(play.online, ("alice/phone", "bob/desk", "carol/phone"))
    alice.send("", join("alice"))
    alice.set("first configuration", configure(roomname="Garden", roomdesc="Roses", **CHANNEL), "$room")
    bob.get("features", INFO, "$room")
    bob.get("list", ITEMS, "conference.$domain")
    bob.get("occupants", ITEMS, "$room")
    bob.get("reserved nickname", f"<query xmlns='{DISCO}#info' node='x-roomuser-item'/>", "$room")
    bob.send("join with a taken nickname", join("alice"))
    bob.send("join without a nickname", f"<presence to='$room'><x xmlns='{MUC}'/></presence>")
    bob.send("join", join("bob"))
    carol.send("join third", join("carol"))
    bob.send("status", "<presence to='$room/bob'><show>away</show><status>Lunch</status></presence>")
    bob.send("text", say("hello"))
    play.remember("hello", "{*}stanza-id", "id")
    bob.send("correction", say("hullo", "<replace xmlns='urn:xmpp:message-correct:0' id='my-hello'/>"))
    reaction = "<reactions xmlns='urn:xmpp:reactions:0' id='$hello'><reaction>+</reaction></reactions>"
    carol.send("reaction", message("$room", reaction + STORE, "groupchat", "reaction"))
    carol.set("archive", history(), "$room")
    alice.set("archive for the owner", history("<max>1</max>"), "$room")
    carol.set("last page of the archive", history("<max>1</max><before/>"), "$room")
    bob.send("chat to the room", text("$room", "wrong"))
    bob.send("private message", text("$room/carol", "psst", f"<x xmlns='{MUC}#user'/>"))
    bob.send("private message without a mark", text("$room/carol", "plain"))
    bob.send("private message to nobody", text("$room/nobody", "psst"))
    carol.set("private messages in the own archive", history())
    play.register("dave")
    alice.send("invite", invite("$dave"))
    play.online("dave/phone", "stored invitation").close()
    carol.set("", f"<vCard xmlns='vcard-temp'>{PHOTO}</vCard>")
    bob.get("vCard of an occupant", VCARD, "$room/carol")
    carol.send("avatar of an occupant", "<presence to='$room/carol'><show>chat</show></presence>")
    bob.get("members for a guest", admin("affiliation='member'"), "$room")
    bob.send("change to a taken nickname", "<presence to='$room/carol'/>")
    bob.send("change the nickname", "<presence to='$room/robert'/>")
    bob.send("change the nickname by joining", join("bob"))
    alice.send("", subject("Tulips"))
    carol.send("", leave("carol"))
    carol.send("join with limited history", join("carol", "<history maxstanzas='1'/>"))
    carol.send("", leave("carol"))
    carol.send("join with recent history", join("carol", "<history since='2099-01-01T00:00:00Z'/>"))
    alice.send("remove the subject", subject(""))
    bob.get("missing avatar", VCARD, "$room")
    alice.set("avatar", f"<vCard xmlns='vcard-temp'>{PHOTO}</vCard>", "$room")
    bob.get("fetch the avatar", VCARD, "$room")
    bob.set("avatar of a guest", VCARD, "$room")
    bob.send("", leave("bob"))
    bob.send("join a room with an avatar", join("bob"))
    alice.set("remove the avatar", VCARD, "$room")
    bob.send("", leave("bob"))
    bob.send("join after the avatar was removed", join("bob"))
    alice.set("show addresses", configure(whois="anyone"), "$room")
    alice.set("hide addresses", configure(whois="moderators"), "$room")
    bob.close("logout")
    carol.drop("lost connection")


def settings(play: Play) -> None:
    alice, bob, carol = map(play.online, ("alice/phone", "bob/desk", "carol/phone"))
    create(alice, **PRIVATE_GROUP)
    alice.get("", owner(), "$room")
    forms = {side: side.find(".//{jabber:x:data}x") for side in play.sides}

    def return_form(side: Side) -> None:
        values = lambda field: "".join(f"<value>{it.text or ''}</value>" for it in field.iterfind("{*}value"))
        fields = "".join(f"<field var='{it.get('var')}'>{values(it)}</field>" for it in forms[side] if it.get("var"))
        query = owner(f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>")
        side.send(alice.address, xmpp.iq("set", query, "$room", "my-form"))

    play.step("whole form without changes", return_form, alice.address)
    for member in ("$bob", "$carol"):
        alice.set("", affiliate(member, "member"), "$room")
    alice.get("member list", admin("affiliation='member'"), "$room")
    bob.send("", join("bob"))
    alice.get("moderator list", admin("role='moderator'"), "$room")
    alice.set("affiliation by nickname", admin("nick='bob' affiliation='admin'"), "$room")
    alice.set("affiliation of a device", affiliate("$bob/desk", "member"), "$room")
    alice.set("same affiliation", affiliate("$bob", "member"), "$room")
    alice.set("affiliation of a missing account", affiliate("$nobody", "member"), "$room")
    alice.set("let members set the subject", configure(changesubject=1), "$room")
    bob.send("subject of a member", subject("Ours"))
    bob.send("text with a subject", say("both", "<subject>No change</subject>"))
    bob.send("text with a time", say("late", "<delay xmlns='urn:xmpp:delay' stamp='2020-01-01T00:00:00Z'/>"))
    bob.send("text without an id", "<message to='$room' type='groupchat'><body>old</body></message>")
    bob.send("text that is not to be stored", say("volatile", "<no-store xmlns='urn:xmpp:hints'/>"))
    bob.send("file", say("link", "<x xmlns='jabber:x:oob'><url>https://example.org/a.png</url></x>"))
    bob.send("receipt", message("$room", "<received xmlns='urn:xmpp:receipts' id='my-link'/>", "groupchat"))
    bob.send("retraction", say("retracted", "<retract xmlns='urn:xmpp:message-retract:1' id='my-unknown'/>"))
    alice.set("archive", history(), "$room")
    carol.send("join with history", join("carol", "<history seconds='3600'/>"))
    carol.send("nickname with spaces and accents", "<presence to='$room/Carol Müller'/>")
    carol.send("nickname that differs in case", "<presence to='$room/Bob'/>")
    carol.send("unavailable to all", "<presence type='unavailable'/>")
    bob.set("leave the group as a member", affiliate("$bob", "none"), "$room")
    bob.set("delete the account", "<query xmlns='jabber:iq:register'><remove/></query>")
    alice.set("open to all", configure(membersonly=0), "$room")
    alice.set("make temporary", configure(persistentroom=0), "$room")
    alice.set("destroy without a reason", owner("<destroy/>"), "$room")


def moderation(play: Play) -> None:
    alice, bob, carol = map(play.online, ("alice/phone", "bob/desk", "carol/phone"))
    create(alice, **CHANNEL)
    bob.send("", join("bob"))
    alice.set("moderate", configure(moderatedroom=1), "$room")
    carol.send("join as a visitor", join("carol"))
    carol.send("text of a visitor", say("hello"))
    carol.send("request voice", message("$room", form(f"{MUC}#request", "muc#", role="participant"), "normal"))
    alice.set("grant voice", admin("nick='carol' role='participant'"), "$room")
    alice.get("voice list", admin("role='participant'"), "$room")
    alice.set("revoke voice", admin("nick='carol' role='visitor'", "Quiet"), "$room")
    alice.set("make a member", affiliate("$carol", "member"), "$room")
    alice.set("make a moderator", admin("nick='bob' role='moderator'"), "$room")
    bob.set("kick the owner", admin("nick='alice' role='none'"), "$room")
    carol.set("kick as a member", admin("nick='bob' role='none'"), "$room")
    alice.set("kick nobody", admin("nick='nobody' role='none'"), "$room")
    alice.set("demote the moderator", admin("nick='bob' role='participant'"), "$room")
    alice.set("kick", admin("nick='bob' role='none'", "Spam"), "$room")
    bob.send("join after a kick", join("bob"))
    # ejabberd lets a user whose role was changed return after a ban.
    dave = play.online("dave/phone")
    dave.send("", join("dave"))
    alice.set("ban", affiliate("$dave", "outcast", "Spam"), "$room")
    dave.send("join after a ban", join("dave"))
    dave.set("archive after a ban", history(), "$room")
    alice.get("ban list", admin("affiliation='outcast'"), "$room")
    alice.set("ban oneself", affiliate("$alice", "outcast"), "$room")
    alice.set("lift the ban", affiliate("$dave", "none"), "$room")
    alice.set("add an absent member", affiliate("$dave", "member"), "$room")
    alice.set("password", configure(passwordprotectedroom=1, roomsecret="sesame"), "$room")
    dave.send("join without the password", join("dave"))
    dave.send("join with the password", join("dave", "<password>sesame</password>"))
    alice.send("invite with the password", invite("$bob"))
    carol.get("registration form", "<query xmlns='jabber:iq:register'/>", "$room")
    alice.set("make members-only", configure(membersonly=1), "$room")


def devices(play: Play) -> None:
    alice, bob, phone = map(play.online, ("alice/phone", "bob/desk", "bob/phone"))
    for device in (bob, phone):
        device.set("", CARBONS)
    alice.send("", join("alice"))
    alice.set("instant room", owner("<x xmlns='jabber:x:data' type='submit'/>"), "$room")
    bob.get("ping from outside", xmpp.PING, "$room/bob")
    bob.send("", join("bob"))
    bob.get("ping oneself", xmpp.PING, "$room/bob")
    bob.send("join again", join("bob"))
    alice.send("private message to one of two devices", text("$room/bob", "one", f"<x xmlns='{MUC}#user'/>"))
    phone.send("join with a second device", join("bob"))
    phone.send("text", say("hello"))
    alice.send("private message to both devices", text("$room/bob", "both", f"<x xmlns='{MUC}#user'/>"))
    phone.send("private message from one device", text("$room/alice", "reply", f"<x xmlns='{MUC}#user'/>"))
    alice.send("request to an occupant", xmpp.iq("get", INFO, "$room/nobody", "my-request"))
    phone.send("leave with one device", leave("bob"))
    phone.send("leave again", leave("bob"))
    phone.send("status from outside", "<presence to='$room/bob'><show>away</show></presence>")
    phone.send("", leave("bob"))
    phone.send("join with another nickname", join("mobile"))
    alice.set("ban both devices", affiliate("$bob", "outcast"), "$room")
    alice.send("leave a temporary room", leave("alice"))
    alice.get("features of the ended room", INFO, "$room")
    alice.get("ping in the ended room", xmpp.PING, "$room/alice")
    alice.send("text to the ended room", say("late"))
    bob.send("create it again", join("bob"))
    bob.set("cancel the configuration", owner("<x xmlns='jabber:x:data' type='cancel'/>"), "$room")


SCRIPTS = [group, channel, settings, moderation, devices]
