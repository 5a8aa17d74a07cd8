"""What phones send, as text. Keys, pictures and encrypted texts are random bytes, so no store can compress them."""

import hashlib
import random

from day.plan import ROOM_MEMBERS
from harness.xmpp import b64

# ejabberd serves it too, so that all servers get the same bytes.
DOMAIN = "althing.test"
PUSH_SERVICE = f"push.{DOMAIN}"
RESOURCE = "phone"
TEXT_BYTES = 700
AVATAR_BYTES = 6000
PREKEYS = 100

PUBSUB, MUC = "http://jabber.org/protocol/pubsub", "http://jabber.org/protocol/muc"
DISCO, CAPS = "http://jabber.org/protocol/disco#info", "http://jabber.org/protocol/caps"
OMEMO, MAM = "eu.siacs.conversations.axolotl", "urn:xmpp:mam:2"
DEVICES, BUNDLE = f"{OMEMO}.devicelist", f"{OMEMO}.bundles:1"
AVATAR, AVATAR_DATA = "urn:xmpp:avatar:metadata", "urn:xmpp:avatar:data"
ACTIVE, INACTIVE = "<active xmlns='urn:xmpp:csi:0'/>", "<inactive xmlns='urn:xmpp:csi:0'/>"
COMPOSING = "<composing xmlns='http://jabber.org/protocol/chatstates'/><no-store xmlns='urn:xmpp:hints'/>"
STORE = "<store xmlns='urn:xmpp:hints'/>"
NODE_OPTIONS = {"pubsub#access_model": "open"}

_random = random.Random(0)


def noise(size: int) -> str:
    return b64(_random.randbytes(size))


def jid(user: int) -> str:
    return f"user{user}@{DOMAIN}"


def room(user: int) -> str:
    return f"room{user // ROOM_MEMBERS}@conference.{DOMAIN}"


def form(kind: str, values: dict[str, str]) -> str:
    fields = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in values.items())
    hidden = f"<field var='FORM_TYPE' type='hidden'><value>{kind}</value></field>"
    return f"<x xmlns='jabber:x:data' type='submit'>{hidden}{fields}</x>"


def text(id: str) -> str:
    """The children of a message with OMEMO (XEP-0384), `TEXT_BYTES` in all."""
    start = (
        f"<body>Encrypted</body><origin-id xmlns='urn:xmpp:sid:0' id='{id}'/><request xmlns='urn:xmpp:receipts'/>"
        f"<markable xmlns='urn:xmpp:chat-markers:0'/>{STORE}<encrypted xmlns='{OMEMO}'>"
        f"<header sid='1'><key rid='1'>{noise(99)}</key><iv>{noise(12)}</iv></header><payload>"
    )
    end = "</payload></encrypted>"
    return start + noise((TEXT_BYTES - len(start) - len(end)) // 4 * 3) + end


def receipt(id: str) -> str:
    return f"<received xmlns='urn:xmpp:receipts' id='{id}'/>{STORE}"


def marker(id: str) -> str:
    return f"<displayed xmlns='urn:xmpp:chat-markers:0' id='{id}'/>{STORE}"


class Profile:
    """New items for the PEP nodes of an account."""

    def __init__(self) -> None:
        picture = b"\x89PNG\r\n\x1a\n" + _random.randbytes(AVATAR_BYTES)
        digest = hashlib.sha1(picture).hexdigest()
        keys = "".join(f"<preKeyPublic preKeyId='{number}'>{noise(33)}</preKeyPublic>" for number in range(PREKEYS))
        info = f"<info id='{digest}' bytes='{len(picture)}' type='image/png'/>"
        self.ids = {DEVICES: "current", BUNDLE: "current", AVATAR_DATA: digest, AVATAR: digest}
        self.payloads = {
            DEVICES: f"<list xmlns='{OMEMO}'><device id='1'/><device id='{_random.getrandbits(31)}'/></list>",
            BUNDLE: f"<bundle xmlns='{OMEMO}'><identityKey>{noise(33)}</identityKey><prekeys>{keys}</prekeys></bundle>",
            AVATAR_DATA: f"<data xmlns='{AVATAR_DATA}'>{b64(picture)}</data>",
            AVATAR: f"<metadata xmlns='{AVATAR}'>{info}</metadata>",
        }

    def item(self, node: str) -> str:
        return f"<item id='{self.ids[node]}'>{self.payloads[node]}</item>"

    def publication(self, node: str) -> str:
        options = f"<publish-options>{form(f'{PUBSUB}#publish-options', NODE_OPTIONS)}</publish-options>"
        return f"<pubsub xmlns='{PUBSUB}'><publish node='{node}'>{self.item(node)}</publish>{options}</pubsub>"


class Capabilities:
    """XEP-0115, for a client that wants the notifications of these nodes."""

    def __init__(self, *nodes: str) -> None:
        features = sorted([CAPS, DISCO, MUC, *(f"{node}+notify" for node in nodes)])
        version = b64(hashlib.sha1("<".join(["client/phone//", *features, ""]).encode()).digest())
        self.element = f"<c xmlns='{CAPS}' hash='sha-1' node='urn:example:phone' ver='{version}'/>"
        self.answer = (
            f"<query xmlns='{DISCO}' node='urn:example:phone#{version}'><identity category='client' type='phone'/>"
            + "".join(f"<feature var='{feature}'/>" for feature in features)
            + "</query>"
        )


WITH_NOTIFICATIONS, WITHOUT_NOTIFICATIONS = Capabilities(DEVICES, AVATAR), Capabilities()


def archive_query(page: str, **filters: str) -> str:
    return f"<query xmlns='{MAM}'>{form(MAM, filters)}<set xmlns='http://jabber.org/protocol/rsm'>{page}</set></query>"
