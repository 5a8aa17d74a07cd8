"""What a client has received, as facts that can be compared between servers. Nothing here reads or writes.

A fact is a path to an element, an attribute or a value, such as

    alice/phone > message groupchat from $room > x muc#user > status 104

Order, generated ids, times and texts for people are left out.
"""

import collections
import functools
import operator
from collections.abc import Iterable, Iterator
from xml.etree.ElementTree import Element

from harness.xmpp import name

Fact = tuple[str, ...]
Facts = collections.Counter[Fact]

# The ids that scripts choose begin with this. All others are generated.
OWN_ID = "my-"
STANZAS = ("message", "presence", "iq")
# The attributes that tell an element from its siblings.
KEYS = {
    "feature": ("var",),
    "field": ("var",),
    "header": ("name",),
    "identity": ("category", "type"),
    "item": ("jid", "node"),
    "items": ("node",),
    "service": ("type", "transport"),
    "stanza-id": ("by",),
    "status": ("code",),
}
# Of these attributes and elements, only the presence counts, unless a script has given the value a name.
GENERATED = set("expires first get id last password previd put seconds sessionid stamp subid url ver".split())
IGNORED_ATTRIBUTES = {"label", "{http://www.w3.org/XML/1998/namespace}lang"}
IGNORED_ELEMENTS = {"desc", "instructions", "option", "text", "title"}
# Clients skip the members of these lists that they do not know, so additional ones are no difference.
OPEN_LISTS = ("feature ", "field ", "identity ")
BOOLEANS = {"1": "true", "0": "false"}


def _namespace(element: Element) -> str:
    namespace = element.tag[1:].partition("}")[0] if element.tag.startswith("{") else ""
    return namespace.removeprefix("http://jabber.org/protocol/").removeprefix("urn:ietf:params:xml:ns:")


def _value(key: str, value: str) -> str:
    return "= *" if key in GENERATED and not value.startswith((OWN_ID, "$")) else f"= {value}"


def _content(element: Element, path: Fact, skipped: Iterable[str]) -> Iterator[Fact]:
    """The facts of an element with this path."""
    yield path
    for key, value in element.attrib.items():
        if key not in IGNORED_ATTRIBUTES and key not in skipped:
            yield (*path, f"@{key}")
            yield (*path, f"@{key}", _value(key, value))
    if text := (element.text or "").strip():
        yield (*path, _value(name(element), BOOLEANS.get(text, text) if name(element) == "value" else text))
    for child in element:
        if _namespace(child) == "xmpp-stanzas" and name(child) != "text":
            yield (*path, f"= {name(child)}")
        elif name(child) not in IGNORED_ELEMENTS:
            keys = KEYS.get(name(child), ())
            words = [name(child), _namespace(child) if _namespace(child) != _namespace(element) else ""]
            title = " ".join(filter(None, [*words, *map(child.get, keys)]))
            # XEP-0004 §3.3: the type of a field is optional in results.
            yield from _content(child, (*path, title), (*keys, "type") if name(child) == "field" else keys)


def facts_of(client: str, account: str, element: Element) -> Iterator[Fact]:
    """The facts of a top-level element that a client of this account has received."""
    if name(element) not in STANZAS:
        return _content(element, (client, f"{name(element)} {_namespace(element)}".strip()), ())
    # RFC 6120 §8.1.2.1 and RFC 6121 §5.2.2 define what missing attributes mean.
    kind = element.get("type", "normal" if name(element) == "message" else "available")
    title = f"{name(element)} {kind} from {element.get('from', account)}"
    generated = () if element.get("id", "").startswith(OWN_ID) else ("id",)
    return _content(element, (client, title), ("from", "to", "type", *generated))


def differences(ours: Facts, *peers: Facts) -> list[str]:
    """The facts that all peers have and we lack, and those that only we have.

    Missing facts are named in full, so that accepting an empty element does not accept the loss of its content too.
    Of additional ones, only the topmost is named.
    """
    shared = functools.reduce(operator.and_, peers)
    missing = shared - ours
    extra = ours - functools.reduce(operator.or_, peers)
    parents = {fact[:-1] for fact in missing}
    lines = [f"missing: {' > '.join(fact)}" for fact in sorted(missing) if fact not in parents]
    for fact in sorted(extra):
        is_topmost = len(fact) == 2 or fact[:-1] in shared and fact[:-1] not in extra
        # For another value, the peers' value is missing, or they disagree.
        if is_topmost and not fact[-1].startswith(("= ", *OPEN_LISTS)):
            lines.append(f"extra: {' > '.join(fact)}")
    return lines
