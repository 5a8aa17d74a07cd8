"""The server grants what it advertises: apps show a button for each feature and command that they discover."""

from typing import NamedTuple

import pytest

from harness import xmpp
from harness.client import session
from harness.endpoint import DOMAIN, Account
from harness.node import Node

PROTOCOL = "http://jabber.org/protocol"
PUBSUB, MUC, COMMANDS, DISCO = (f"{PROTOCOL}/{name}" for name in ("pubsub", "muc", "commands", "disco"))
MAM, UPLOAD = "urn:xmpp:mam:2", "urn:xmpp:http:upload"
ADMIN = Account(f"root@{DOMAIN}", "the password of root")
EVERYTHING = f"""
    xmpp.admins = ["{ADMIN.jid}"]
    invitations.enabled = true
    offline.batches = true
    receipts.enabled = true
    search.enabled = true
    proxy65 = {{ enabled = true, listen = ["{{address}}:7777"] }}
    services.external = [{{ type = "stun", host = "stun.example.org" }}]
    """


class Request(NamedTuple):
    """A use of a feature. In the payload, `$user` is the sender's account."""

    kind: str
    payload: str
    # Whether a server or service advertises the feature for its accounts or rooms.
    is_inherited: bool = False
    outcome: str = "result"


def get(element, namespace, content="", **options):
    return Request("get", f"<{element} xmlns='{namespace}'>{content}</{element.split()[0]}>", **options)


def put(*arguments, **options):
    return get(*arguments, **options)._replace(kind="set")


def form(kind, fields):
    values = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
    return f"<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{kind}</value></field>{values}</x>"


def node_options(**options):
    return form(f"{PUBSUB}#node_config", {f"pubsub#{var}": value for var, value in options.items()})


def create(node, **options):
    return put("pubsub", PUBSUB, f"<create node='{node}'/><configure>{node_options(**options)}</configure>")


def publish(node, id="", more=""):
    item = f"<item id='{id}'>" if id else "<item>"
    return put("pubsub", PUBSUB, f"<publish node='{node}'>{item}<a xmlns='urn:example'/></item></publish>{more}")


def affiliate(affiliation):
    change = f"<affiliation jid='other@{DOMAIN}' affiliation='{affiliation}'/>"
    return put("pubsub", f"{PUBSUB}#owner", f"<affiliations node='news'>{change}</affiliations>")


def slot(purpose=""):
    attributes = "filename='a.txt' size='1'"
    expiry = " expire-before='2999-01-01T00:00:00Z'" if purpose == "ephemeral" else ""
    return get(f"request {attributes}", f"{UPLOAD}:0", purpose and f"<{purpose} xmlns='{UPLOAD}:purpose:0'{expiry}/>")


PAGE = f"<set xmlns='{PROTOCOL}/rsm'><max>1</max></set>"
PUBLISH_OPTIONS = f"<publish-options>{form(f'{PUBSUB}#publish-options', {'pubsub#max_items': 1})}</publish-options>"
MODERATION_0 = "<moderate xmlns='urn:xmpp:message-moderate:0'><retract xmlns='urn:xmpp:message-retract:0'/></moderate>"
REPORT = "<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'/>"
# They are sent in this order.
PUBSUB_REQUESTS = {
    "create-nodes": put("pubsub", PUBSUB, "<create node='news'/>"),
    "instant-nodes": put("pubsub", PUBSUB, "<create/>"),
    "create-and-configure": create("titled", title="News"),
    "config-node-max": create("unlimited", max_items="max"),
    "persistent-items": create("stored", persist_items=1),
    "last-published": create("latest", send_last_published_item="on_sub"),
    **{f"access-{it}": create(it, access_model=it) for it in ("authorize", "open", "presence", "roster", "whitelist")},
    "config-node": get("pubsub", f"{PUBSUB}#owner", "<configure node='news'/>"),
    "multi-items": put("pubsub", f"{PUBSUB}#owner", f"<configure node='news'>{node_options(max_items=9)}</configure>"),
    "retrieve-default": get("pubsub", f"{PUBSUB}#owner", "<default/>"),
    "meta-data": get("query node='news'", f"{DISCO}#info"),
    "publish": publish("news", "first"),
    "item-ids": publish("news", "second"),
    "auto-create": publish("unknown"),
    "publish-options": publish("single", more=PUBLISH_OPTIONS),
    "retrieve-items": get("pubsub", PUBSUB, "<items node='news'/>"),
    "rsm": get("pubsub", PUBSUB, f"<items node='news'/>{PAGE}"),
    "subscribe": put("pubsub", PUBSUB, "<subscribe node='news' jid='$user'/>"),
    "retrieve-subscriptions": get("pubsub", PUBSUB, "<subscriptions/>"),
    "manage-subscriptions": get("pubsub", f"{PUBSUB}#owner", "<subscriptions node='news'/>"),
    "retrieve-affiliations": get("pubsub", PUBSUB, "<affiliations/>"),
    **{f"{it}-affiliation": affiliate(it) for it in ("member", "outcast", "publish-only", "publisher")},
    "modify-affiliations": affiliate("none"),
    "retract-items": put("pubsub", PUBSUB, "<retract node='news'><item id='first'/></retract>"),
    "delete-items": put("pubsub", PUBSUB, "<retract node='news'><item id='second'/></retract>"),
    "purge-nodes": put("pubsub", f"{PUBSUB}#owner", "<purge node='news'/>"),
    "delete-nodes": put("pubsub", f"{PUBSUB}#owner", "<delete node='news'/>"),
}
REQUESTS = {
    **{f"{PUBSUB}#{name}": request for name, request in PUBSUB_REQUESTS.items()},
    **{f"{UPLOAD}:purpose:0#{it}": slot(it) for it in ("ephemeral", "message", "permanent", "profile")},
    **{it: get("query", it) for it in (f"{DISCO}#info", f"{DISCO}#items", f"{PROTOCOL}/bytestreams")},
    **{f"jabber:iq:{it}": get("query", f"jabber:iq:{it}") for it in ("last", "register", "search", "version")},
    COMMANDS: get(f"query node='{COMMANDS}'", f"{DISCO}#items"),
    f"{PROTOCOL}/offline": get("offline", f"{PROTOCOL}/offline", "<fetch/>", is_inherited=True),
    f"{PROTOCOL}/offmsg": get("query", f"{PROTOCOL}/offmsg#bif", is_inherited=True),
    f"{PROTOCOL}/rsm": get("query", f"{DISCO}#items", PAGE),
    f"{PROTOCOL}/stats": get("query", f"{PROTOCOL}/stats"),
    MUC: get("query", f"{MUC}#owner", is_inherited=True),
    MAM: put("query", MAM, is_inherited=True),
    f"{MAM}#extended": get("metadata", MAM),
    f"{MAM}#groupchat-field": put("query", MAM, form(MAM, {"include-groupchat": "false"})),
    "urn:xmpp:mam:1": put("query", "urn:xmpp:mam:1", is_inherited=True),
    "urn:xmpp:mucsub:0": get("subscriptions", "urn:xmpp:mucsub:0"),
    f"{UPLOAD}:0": slot(),
    UPLOAD: get("request", UPLOAD, "<filename>a.txt</filename><size>1</size>"),
    "https://xmlns.zombofant.net/muclumbus/search/1.0": get(
        "search", "https://xmlns.zombofant.net/muclumbus/search/1.0"
    ),
    "jabber:iq:privacy": get("query", "jabber:iq:privacy", is_inherited=True),
    "jabber:iq:private": get("query", "jabber:iq:private", "<notes xmlns='urn:example'/>", is_inherited=True),
    "urn:althing:receipts:0": put("enable", "urn:althing:receipts:0", is_inherited=True),
    "urn:althing:web-push:0": get("key", "urn:althing:web-push:0"),
    "urn:ietf:params:xml:ns:vcard-4.0": publish("urn:xmpp:vcard4")._replace(is_inherited=True),
    "urn:xmpp:blocking": get("blocklist", "urn:xmpp:blocking", is_inherited=True),
    "urn:xmpp:cam:0": get("list", "urn:xmpp:cam:0"),
    "urn:xmpp:carbons:2": put("enable", "urn:xmpp:carbons:2", is_inherited=True),
    "urn:xmpp:channel-search:0:search": get("search", "urn:xmpp:channel-search:0:search"),
    "urn:xmpp:extdisco:2": get("services", "urn:xmpp:extdisco:2"),
    "urn:xmpp:fulltext:0": put("query", MAM, form(MAM, {"{urn:xmpp:fulltext:0}fulltext": "word"})),
    # Not offered. If it is, apps send this.
    "urn:xmpp:hats:0": put("command node='urn:xmpp:hats:commands:create'", COMMANDS),
    "urn:xmpp:inbox:1": get("inbox", "urn:xmpp:inbox:1"),
    "urn:xmpp:invisible:1": put("visible", "urn:xmpp:invisible:1", is_inherited=True),
    "urn:xmpp:message-moderate:0": put("apply-to id='0'", "urn:xmpp:fasten:0", MODERATION_0, outcome="item-not-found"),
    "urn:xmpp:message-moderate:1": put(
        "moderate id='0'",
        "urn:xmpp:message-moderate:1",
        "<retract xmlns='urn:xmpp:message-retract:1'/>",
        outcome="item-not-found",
    ),
    "urn:xmpp:ping": get("ping", "urn:xmpp:ping"),
    "urn:xmpp:push:0": put(f"disable jid='gateway.{DOMAIN}'", "urn:xmpp:push:0"),
    "urn:xmpp:reporting:1": put("block", "urn:xmpp:blocking", f"<item jid='a@b'>{REPORT}</item>", is_inherited=True),
    "urn:xmpp:sic:1": get("address", "urn:xmpp:sic:1"),
    "urn:xmpp:time": get("time", "urn:xmpp:time"),
    "vcard-temp": get("vCard", "vcard-temp", is_inherited=True),
}
# These describe how messages, presence or other requests are handled. The wire scripts test them.
WITHOUT_REQUEST = {
    *(f"{PROTOCOL}/{it}" for it in ("address", "caps", "pubsub")),
    *(f"{MUC}#{it}" for it in ("request", "self-ping-optimization", "stable_id")),
    *(f"{PUBSUB}#{it}-notifications" for it in ("filtered", "presence", "subscription")),
    *(f"{PUBSUB}#{it}-subscribe" for it in ("auto", "presence")),
    *(f"muc_{it}" for it in ("open", "public", "semianonymous", "persistent", "unmoderated", "unsecured")),
    *(f"urn:xmpp:bookmarks{it}" for it in ("-conversion:0", ":1#compat", ":1#compat-pep")),
    *(f"urn:xmpp:message-retract:1{it}" for it in ("", "#tombstone")),
    *(f"urn:xmpp:{it}" for it in ("caps", "carbons:rules:0", "occupant-id:0", "pep-vcard-conversion:0", "sid:0")),
    *("jabber:x:data", "jid\\20escaping", "msgoffline"),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("advertised"), EVERYTHING) as started:
        started.add_user(ADMIN)
        started.add_user(Account(f"other@{DOMAIN}", "the password of other"))
        started.until_metric("althing_components")
        yield started


def discover(client, kind, entity, attributes=""):
    response = client.ask("get", f"<query xmlns='{DISCO}#{kind}' {attributes}/>", entity)
    return response.findall("{*}query/{*}feature" if kind == "info" else "{*}query/{*}item")


def explore(node, account):
    """Logs in and creates a room. Returns the client, and each entity with the one that inherits its features."""
    client, room = session(node, account, xmpp.bind2()), f"{Account.unique('room').user}@conference.{DOMAIN}"
    client.send(f"<presence to='{room}/owner'><x xmlns='{MUC}'/></presence>")
    client.wait_for("{*}subject")
    services = {item.get("jid") for item in discover(client, "items", DOMAIN)} - {f"gateway.{DOMAIN}", f"irc.{DOMAIN}"}
    assert services == {f"{label}.{DOMAIN}" for label in ("conference", "proxy", "pubsub", "search", "upload")}
    entities = {it: it for it in (*services, account.jid, room)}
    return client, entities | {DOMAIN: account.jid, f"conference.{DOMAIN}": room}


def test_each_feature_can_be_used(node):
    # Only administrators can read statistics, although all users see the same features of the server (XEP-0115).
    client, entities = explore(node, ADMIN)
    refused = []
    for entity, heir in entities.items():
        features = {feature.get("var") for feature in discover(client, "info", entity)}
        assert features, entity
        assert not features - set(REQUESTS) - WITHOUT_REQUEST, f"add these features of {entity} to this test"
        for feature, request in REQUESTS.items():
            if feature in features:
                payload, to = request.payload.replace("$user", ADMIN.jid), heir if request.is_inherited else entity
                if (outcome := xmpp.outcome(client.ask(request.kind, payload, to))) != request.outcome:
                    refused.append((entity, feature, outcome))
    assert refused == []


@pytest.mark.parametrize("is_admin", [False, True])
def test_each_listed_command_starts(node, is_admin):
    client, entities = explore(node, ADMIN if is_admin else node.add_user())
    commands = [item for entity in entities for item in discover(client, "items", entity, f"node='{COMMANDS}'")]
    assert commands
    for command in commands:
        start = f"<command xmlns='{COMMANDS}' node='{command.get('node')}'"
        response = client.ask("set", f"{start}/>", command.get("jid"))
        assert xmpp.outcome(response) == "result", command.attrib
        if (running := response.find("{*}command[@status='executing']")) is not None:
            client.ask("set", f"{start} sessionid='{running.get('sessionid')}' action='cancel'/>", command.get("jid"))
