"""What the scripts send."""

import base64
import hashlib

from facts import OWN_ID
from player import DISCO, Device

PUBSUB = "http://jabber.org/protocol/pubsub"
MAM = "urn:xmpp:mam:2"
INFO, ITEMS = f"<query xmlns='{DISCO}#info'/>", f"<query xmlns='{DISCO}#items'/>"
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"
VCARD = "<vCard xmlns='vcard-temp'/>"
COMPOSING = "<composing xmlns='http://jabber.org/protocol/chatstates'/>"
STORE = "<store xmlns='urn:xmpp:hints'/>"
ENCRYPTED = (
    "<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='1'><key rid='2'>a2V5</key><iv>aXY=</iv></header>"
    "<payload>dGV4dA==</payload></encrypted>"
)
# A PNG file of one pixel, and its SHA-1 hash.
PICTURE = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAAAAAA6fptVAAAACklEQVR4nGNgAAAAAgABSK+kcQAAAABJRU5ErkJggg=="
PICTURE_HASH = hashlib.sha1(base64.b64decode(PICTURE)).hexdigest()
PHOTO = f"<PHOTO><TYPE>image/png</TYPE><BINVAL>{PICTURE}</BINVAL></PHOTO>"


def form(kind: str, prefix: str = "", /, **values: object) -> str:
    """A submitted form with this FORM_TYPE (XEP-0004). The names of its fields begin with `prefix`."""
    fields = "".join(f"<field var='{prefix}{var}'><value>{value}</value></field>" for var, value in values.items())
    typed = f"<field var='FORM_TYPE' type='hidden'><value>{kind}</value></field>"
    return f"<x xmlns='jabber:x:data' type='submit'>{typed}{fields}</x>"


def message(to: str, content: str, kind: str = "chat", id: str = "message") -> str:
    return f"<message to='{to}' type='{kind}' id='{OWN_ID}{id}'>{content}</message>"


def text(to: str, word: str, more: str = "", kind: str = "chat") -> str:
    """A message whose body and id are this word."""
    return message(to, f"<body>{word}</body>{more}", kind, word)


def presence(to: str, kind: str, content: str = "") -> str:
    return f"<presence to='{to}' type='{kind}'>{content}</presence>"


def pubsub(content: str, suffix: str = "") -> str:
    return f"<pubsub xmlns='{PUBSUB}{suffix}'>{content}</pubsub>"


def publish(node: str, payload: str, id: str = f"{OWN_ID}item", **options: object) -> str:
    """XEP-0060 §7.1."""
    wanted = f"<publish-options>{form(f'{PUBSUB}#publish-options', 'pubsub#', **options)}</publish-options>"
    return pubsub(f"<publish node='{node}'><item id='{id}'>{payload}</item></publish>{wanted if options else ''}")


def items(node: str, attributes: str = "") -> str:
    return pubsub(f"<items node='{node}' {attributes}/>")


def history(page: str = "", **filters: str) -> str:
    """A query of an archive (XEP-0313)."""
    paging = f"<set xmlns='http://jabber.org/protocol/rsm'>{page}</set>" if page else ""
    return f"<query xmlns='{MAM}' queryid='query'>{form(MAM, **filters)}{paging}</query>"


def befriend(first: Device, second: Device) -> None:
    """Subscribes two accounts to each other."""
    for asking, asked in ((first, second), (second, first)):
        asking.send("", presence(asked.account, "subscribe"))
        asked.send("", presence(asking.account, "subscribed"))
