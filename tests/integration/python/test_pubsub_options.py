"""Each registered option of a pubsub node or subscription is either applied or refused (XEP-0060 §16.4)."""

from xml.etree import ElementTree

import pytest

from harness import postgres
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import ROOT, Cluster, Node
from harness.xmpp import outcome

PUBSUB = "http://jabber.org/protocol/pubsub"
SERVICE = f"pubsub.{DOMAIN}"


@pytest.fixture(scope="module", name="node")
def own_node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("pubsub-options")) as started:
        yield started


def form(**options):
    fields = "".join(
        f"<field var='pubsub#{name}'>" + "".join(f"<value>{it}</value>" for it in str(values).split()) + "</field>"
        for name, values in options.items()
    )
    return f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"


def ask(client, request, to=SERVICE, kind="set", suffix=""):
    return client.ask(kind, f"<pubsub xmlns='{PUBSUB}{suffix}'>{request}</pubsub>", to)


def create(client, name, to=SERVICE, **options):
    return outcome(ask(client, f"<create node='{name}'/><configure>{form(**options)}</configure>", to))


def configure(client, name, to=SERVICE, **options):
    return outcome(ask(client, f"<configure node='{name}'>{form(**options)}</configure>", to, suffix="#owner"))


def configuration(client, name, to=SERVICE):
    response = ask(client, f"<configure node='{name}'/>", to, "get", "#owner")
    return {it.get("var").removeprefix("pubsub#"): it.findtext("{*}value") for it in response.iterfind(".//{*}field")}


def publish(client, name, text, to=SERVICE, **options):
    item = f"<publish node='{name}'><item><job xmlns='urn:example:job'>{text}</job></item></publish>"
    return outcome(ask(client, f"{item}<publish-options>{form(**options)}</publish-options>", to))


def subscribe(client, name, jid, to=SERVICE, **options):
    return outcome(ask(client, f"<subscribe node='{name}' jid='{jid}'/><options>{form(**options)}</options>", to))


def online(node, account):
    client = Client(node, "tls").open().log_in(account)
    client.send("<presence/>")
    return client


def jobs_before_a_chat(node, publisher, account):
    """Logs in, and returns the events that were waiting."""
    publisher.chat(account.jid, "end")
    # The publisher must get no error for a subscriber who is away.
    publisher.sync()
    client, jobs = online(node, account), []
    while (message := client.message()).findtext("{*}body") != "end":
        jobs.append(message.findtext(".//{*}job"))
    return jobs


@pytest.mark.parametrize("is_pep", [False, True], ids=["service", "account"])
@pytest.mark.parametrize(
    ("options", "kept"),
    [
        ({"notification_type": "normal"}, ["one", "two"]),
        ({"notification_type": "normal", "presence_based_delivery": 1}, []),
        pytest.param({"notification_type": "headline"}, [], marks=pytest.mark.slow),
    ],
)
def test_normal_notifications_wait_for_offline_subscribers(node, is_pep, options, kept):
    publisher, present, by_account, by_resource = (node.add_user() for _ in range(4))
    owner, name = online(node, publisher), publisher.user
    to = publisher.jid if is_pep else SERVICE
    assert create(owner, name, to, access_model="open", max_items=1, **options) == "result"
    listener = online(node, present)
    assert subscribe(listener, name, listener.jid, to) == "result"
    # Two logins leave two subscribed resources behind, which must not double the events.
    for account in (by_account, by_resource, by_resource):
        client = online(node, account)
        assert subscribe(client, name, account.jid if account == by_account else client.jid, to) == "result"
        client.close()

    for job in ("one", "two"):
        assert publish(owner, name, job, to) == "result"
        event = listener.message()
        assert (event.get("type", "normal"), event.findtext(".//{*}job")) == (options["notification_type"], job)
    assert jobs_before_a_chat(node, owner, by_account) == kept
    assert jobs_before_a_chat(node, owner, by_resource) == kept


def test_options_are_stored_until_their_node_is_deleted(node):
    account = node.add_user()
    owner, name = online(node, account), account.user
    options = {"notification_type": "normal", "max_payload_size": "60", "language": "de", "contact": account.jid}
    assert publish(owner, name, "first", **options) == "result"
    assert configure(owner, name, subscribe=0) == "result"
    assert configuration(owner, name).items() >= (options | {"subscribe": "0"}).items()
    info = owner.ask("get", f"<query xmlns='http://jabber.org/protocol/disco#info' node='{name}'/>", SERVICE)
    assert info.findtext(".//{*}field[@var='pubsub#language']/{*}value") == "de"
    assert publish(owner, name, "x" * 60) == "not-acceptable"
    assert publish(owner, name, "second", notification_type="headline") == "conflict"
    assert publish(owner, name, "second", notification_type="normal") == "result"
    assert subscribe(owner, name, account.jid) == "feature-not-implemented"

    assert outcome(ask(owner, f"<delete node='{name}'/>", suffix="#owner")) == "result"
    assert publish(owner, name, "x" * 60) == "result"
    assert configuration(owner, name)["notification_type"] == "headline"


def test_the_unchanged_form_can_be_submitted(node):
    """Conversations, Monal and Smack return all fields of the form."""
    account = node.add_user()
    owner = online(node, account)
    for to in (SERVICE, account.jid):
        assert create(owner, account.user, to) == "result"
        before = configuration(owner, account.user, to)
        fields = {name: value or "" for name, value in before.items() if name != "FORM_TYPE"}
        assert configure(owner, account.user, to, **fields) == "result"
        assert publish(owner, account.user, "job", to, **fields) == "result"
        assert configuration(owner, account.user, to) == before


def test_a_value_without_effect_is_refused(node):
    account = node.add_user()
    owner, name = online(node, account), account.user
    harmless = {"collection": "", "children_max": 5, "node_type": "leaf", "purge_offline": "false", "tempsub": 0}
    assert create(owner, name, vendor_option=1, **harmless) == "result"
    assert publish(owner, name, "job", **harmless) == "result"
    refused = {
        "body_xslt": "https://example.org/body.xslt",
        "children": "child",
        "collection": "parent",
        "dataform_xslt": "https://example.org/form.xslt",
        "node_type": "collection",
        "publish_node_full": "reject",
        "purge_offline": 1,
        "tempsub": "true",
    }
    for option, value in refused.items():
        assert create(owner, "refused", **{option: value}) == "not-acceptable", option
        assert configure(owner, name, **{option: value}) == "not-acceptable", option
        assert publish(owner, name, "job", **{option: value}) == "conflict", option
    for option, value in {"notification_type": "chat", "max_payload_size": 0, "subscribe": "maybe"}.items():
        assert configure(owner, name, **{option: value}) == "not-acceptable", option

    refused = {"deliver": 0, "digest": 1, "expire": "presence", "include_body": 1, "show-values": "chat online"}
    for option, value in refused.items():
        assert subscribe(owner, name, account.jid, **{option: value}) == "bad-request", option
    assert ask(owner, "<subscriptions/>", kind="get").find(".//{*}subscription") is None
    harmless = {"deliver": 1, "digest": 0, "show-values": "away chat dnd online xa", "subscription_depth": "all"}
    assert subscribe(owner, name, account.jid, **harmless) == "result"
    change = f"<options node='{name}' jid='{account.jid}'>{form(deliver=0)}</options>"
    assert outcome(ask(owner, change)) == "feature-not-implemented"


@pytest.mark.slow
def test_options_move_to_another_server(node, tmp_path):
    account = node.add_user()
    owner = online(node, account)
    for to in (SERVICE, account.jid):
        assert create(owner, account.user, to, notification_type="normal", subscribe=0) == "result"
    node.run("export", "--domain", DOMAIN, tmp_path / "domain")
    with Node(tmp_path / "new") as new:
        new.run("import", tmp_path / "domain")
        owner = online(new, account)
        for to in (SERVICE, account.jid):
            assert configuration(owner, account.user, to).items() >= {
                ("notification_type", "normal"),
                ("subscribe", "0"),
            }
        assert configure(owner, account.user, account.jid, notification_type="headline", subscribe=1) == "result"
        new.run("import", tmp_path / "domain")
        assert configuration(owner, account.user, account.jid)["notification_type"] == "headline"


@pytest.mark.slow
def test_the_notification_type_is_imported_from_ejabberd(tmp_path):
    dump = (ROOT / "tests/interop/moving/data/ejabberd.dump").read_text()
    (tmp_path / "ejabberd.dump").write_text(dump.replace("{notification_type,headline}", "{notification_type,normal}"))
    with Node(tmp_path / "new", domain="ejabberd.test") as new:
        new.execute("import", tmp_path / "ejabberd.dump", code=None)
        new.run("export", tmp_path / "all.xml")
    fields = ElementTree.parse(tmp_path / "all.xml").iterfind(".//{*}field[@var='pubsub#notification_type']")
    assert {field.findtext("{*}value") for field in fields} == {"normal"}


@pytest.mark.slow
@pytest.mark.parametrize("store", postgres.both_stores())
def test_notifications_wait_in_a_cluster(store, tmp_path):
    with postgres.store_config(store) as config, Cluster(tmp_path, config) as cluster:
        first, second, third = cluster.nodes
        publisher, subscriber = first.add_user(), first.add_user()
        assert create(online(first, publisher), "jobs", notification_type="normal") == "result"
        client = online(third, subscriber)
        assert subscribe(client, "jobs", client.jid) == "result"
        owner = online(second, publisher)
        assert publish(owner, "jobs", "live") == "result"
        assert client.message().findtext(".//{*}job") == "live"
        client.close()
        assert publish(owner, "jobs", "kept") == "result"
        assert jobs_before_a_chat(first, owner, subscriber) == ["kept"]
