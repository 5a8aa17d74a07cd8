"""Messages wait for a database that is unavailable (promise 25)."""

import collections
import contextlib
import json
import pathlib
import signal
import time

import pytest

from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.health import until_condition
from harness.node import SECRET, Cluster, Node, free_address
from harness.postgres import Postgres, is_installed
from harness.wait import until
from harness.xmpp import ENABLE, PING, SM, bind2, chat, iq, name, names, resume

pytestmark = pytest.mark.skipif(not is_installed(), reason="PostgreSQL is not installed: apt install postgresql")
ROOM, BOT, FAR = f"team@conference.{DOMAIN}", f"bot@gateway.{DOMAIN}", "far.test"
ASK = f"<r xmlns='{SM}'/>"


@pytest.fixture(scope="module")
def database():
    with Postgres(free_address(), "fsync = off") as started:
        yield started


@pytest.fixture(scope="module")
def node(database, tmp_path_factory):
    with Node(tmp_path_factory.mktemp("outage"), store(database, "single") + "offline.messages = 20") as started:
        yield started


def store(database, name):
    database.sql(f"CREATE DATABASE {name}")
    return f'storage = {{ backend = "postgres", url = "{database.url(name)}" }}\n'


@contextlib.contextmanager
def outage(database, node):
    """The node holds messages during the block."""
    # A query can notice the outage first, but only the writer begins the hold.
    holding = "the database is unavailable: requests are waiting"
    earlier = node.log.count(holding)
    database.stop("immediate")
    try:
        node.until_logged(holding, times=earlier + 1)
        node.until_metric("althing_database_up", lambda is_up: not is_up)
        yield
    finally:
        database.start()


def numbered_chat(to, text):
    return f"<message to='{to}' type='chat' id='{text}'><body>{text}</body></message>"


def assert_refused(client, ids):
    # Responses to the previous session's requests reach the session that now has its address.
    errors = [client.next("message", skip=("r", "a", "presence", "iq")) for _ in ids]
    assert sorted(it.get("id") for it in errors if it.get("type") == "error") == sorted(ids)


class Party:
    """A client or component that acknowledges stanzas, collects bodies by sender, and tolerates no error."""

    def __init__(self, client, jid=None):
        self.client, self.jid = client, jid or client.jid
        self.bodies, self.handled = collections.defaultdict(list), 0

    @classmethod
    def log_in(cls, node, account="user", managed=True):
        return cls(session(node, node.add_user(account), bind2(ENABLE * managed), then=("<presence/>",)))

    @classmethod
    def attach(cls, node):
        return cls(Client(node, "component", BOT.partition("@")[2]).handshake(SECRET), BOT)

    def read_until(self, is_last):
        while True:
            element = self.client.receive()
            assert "error" not in (name(element), element.get("type")), [name(it) for it in element.iter()]
            self.handled += name(element) in ("message", "presence", "iq")
            if name(element) == "r":
                self.client.send(f"<a xmlns='{SM}' h='{self.handled}'/>")
            if body := element.findtext("{*}body"):
                self.bodies[element.get("from")].append(body)
            if is_last(element):
                return element

    def ask(self, kind="get", payload=PING, to=None):
        self.client.send(iq(kind, payload, to or (DOMAIN if self.jid == BOT else None)))
        self.read_until(lambda element: element.get("id") == "request")

    def join(self, nick, room=ROOM):
        self.client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        self.read_until(lambda element: "subject" in names(element))

    def create_room(self, nick, room=ROOM):
        self.join(nick, room)
        form = "<x xmlns='jabber:x:data' type='submit'/>"
        self.ask("set", f"<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>", room)

    def write(self, to, text):
        kind = "groupchat" if to == ROOM else "chat"
        self.client.send(f"<message from='{self.jid}' to='{to}' type='{kind}'><body>{text}</body></message>")

    def expect(self, sender, texts):
        if texts[-1] not in self.bodies[sender]:
            self.read_until(lambda _: texts[-1] in self.bodies[sender])
        assert self.bodies[sender] == texts, sender


# Promise 25.
def test_held_messages_keep_their_order_and_their_sender_stays_connected(database, node):
    ann, ben, bot = Party.log_in(node), Party.log_in(node), Party.attach(node)
    leaver = Party.log_in(node, managed=False)
    ann.create_room("ann")
    ben.join("ben")
    before = 3
    database.stop("immediate")
    texts = ["one", "two", "three"]
    for text in texts:
        for sender, to in [(ann, ben.jid), (ann, ROOM), (bot, ben.jid), (leaver, ben.jid)]:
            sender.write(to, text)
            sender.ask()
    leaver.client.drop()
    ann.client.send(ASK)
    assert int(ann.read_until(lambda element: name(element) == "a").get("h")) <= before
    assert node.get("/livez") and node.get("/startupz")
    database.start()
    for sender in (ann.jid, f"{ROOM}/ann", BOT, leaver.jid):
        ben.expect(sender, texts)
    ann.read_until(lambda element: element.get("h") == str(before + 4 * len(texts)))


def test_a_client_that_keeps_asking_gets_one_acknowledgement_per_second(database, node):
    ann = Party.log_in(node)
    ann.ask()
    with outage(database, node):
        ann.write(ann.jid.partition("/")[0], "held")
        began = time.monotonic()
        for _ in range(5):
            ann.client.send(ASK)
            ann.read_until(lambda element: name(element) == "a")
        assert time.monotonic() - began >= 2
    ann.read_until(lambda element: element.get("h") == "3")


# Promise 25.
def test_held_chats_survive_a_new_login_in_order_or_are_refused(database, node):
    account, ben = node.add_user(), Party.log_in(node)
    old, new = Client(node).open().log_in(account, resource="r"), Client(node).open().authenticate(account)
    texts = [str(number) for number in range(100)]
    with outage(database, node):
        # Each request waits for the commit of the chat before it, so the bind overtakes the backlog.
        request = iq("get", "<query xmlns='http://jabber.org/protocol/disco#items'/>", DOMAIN, "items")
        old.send(*(numbered_chat(ben.jid, text) + request for text in texts))
        old.sync()
        new.send(iq("set", "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>r</resource></bind>"))
    assert new.next("iq").get("type") == "result"
    new.chat(ben.jid, "last")
    ben.read_until(lambda element: element.findtext("{*}body") == "last")
    delivered = ben.bodies[old.jid][:-1]
    assert delivered == texts[: len(delivered)]
    assert_refused(new, texts[len(delivered) :])


def test_the_held_chats_of_a_kicked_session_are_refused_at_the_next_login(database, node):
    account, ben = node.add_user(), node.add_user()
    old, texts = Client(node).open().log_in(account), [str(number) for number in range(1_500)]
    with outage(database, node):
        old.send(*(numbered_chat(ben.jid, text) for text in texts))
        old.sync()
        node.run("session", "kick", old.jid)
        old.stream_error()
    assert_refused(Client(node).open().log_in(account), texts)


# Promise 25.
def test_a_node_that_alone_has_lost_the_database_withdraws_and_returns(database, tmp_path):
    cluster = Cluster(tmp_path, store(database, "withdrawing"))
    lone, healthy, _ = cluster.nodes
    database.sql("CREATE ROLE lone SUPERUSER LOGIN")
    lone.configure(f'storage.url = "{database.url("withdrawing", "lone")}"')
    with cluster:
        ben, phone, bot = Party.log_in(healthy), Party.log_in(lone), Party.attach(lone)
        rooms = []
        while not lone.metric("althing_rooms"):
            rooms.append(f"room{len(rooms)}@conference.{DOMAIN}")
            ben.create_room("ben", rooms[-1])
        accounts = {it: healthy.add_user(it) for it in ("stays", "same", "other", "late", "committing", "silent")}
        clients = {it: Client(lone).open().log_in(account, resource="r") for it, account in accounts.items()}
        # The node's next commit takes until its connection is cut.
        stall = """CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql
            AS $$BEGIN IF current_user = 'lone' THEN PERFORM pg_sleep(60); END IF; RETURN NULL; END$$;
            CREATE TRIGGER stall AFTER INSERT ON althing_cold EXECUTE FUNCTION stall()"""
        database.sql(stall, "withdrawing")
        clients["committing"].send(numbered_chat(ben.jid, "0"))
        until(lambda: database.sql("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), "a stalled commit")
        cut = """ALTER ROLE lone NOLOGIN; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'lone';
            DROP TRIGGER stall ON althing_cold"""
        began = time.monotonic()
        database.sql(cut, "withdrawing")
        lone.until_metric("althing_database_up", lambda is_up: not is_up)

        for client in clients.values():
            client.send(numbered_chat(ben.jid, "1"))
            client.sync()
        phone.write(ben.jid, "unacknowledged")
        bot.client.send(numbered_chat(ben.jid, "1"))
        ben.client.send(*(f"<message to='{room}' type='groupchat'><body>moved</body></message>" for room in rooms))
        for it in ("same", "other", "late", "committing"):
            clients[it].drop()
        # To the node, a half-open connection looks like this one.
        successor = Client(healthy).open().log_in(accounts["silent"], resource="new")
        for it, resource, texts in [("other", "new", ["1"]), ("committing", "new", ["0", "1"]), ("same", "r", ["1"])]:
            assert_refused(Client(healthy).open().log_in(accounts[it], resource=resource), texts)
        for client in (successor, clients["silent"]):
            assert_refused(client, ["1"])

        for client in (clients["stays"], bot.client):
            assert_refused(client, ["1"])
        assert time.monotonic() - began >= 15
        for client in (clients["stays"], bot.client, phone.client):
            assert "system-shutdown" in names(client.stream_error())
        for room in rooms:
            ben.expect(f"{room}/ben", ["moved"])
        lone.until_logged("cannot reach the database, but others can")
        assert not lone.is_ready() and lone.get("/livez")
        assert "waiting for the database" in until_condition(healthy, "node", "warning")["summary"]

        database.sql("ALTER ROLE lone LOGIN")
        lone.until_ready()
        # This sender has left, and would never have seen an error.
        ben.expect(clients["late"].jid, ["1"])
        late = Client(lone).open().log_in(accounts["late"])
        late.chat(ben.jid, "2")
        ben.expect(late.jid, ["2"])
        assert len(ben.bodies) == len(rooms) + 2, "no refused chat is delivered"
        until_condition(healthy, "node", None)


def test_a_resend_on_a_new_stream_is_stored_and_delivered_once(node):
    ann, ben = node.add_user(), node.add_user()
    origin = "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>"
    delay = "<delay xmlns='urn:xmpp:delay' stamp='2020-01-01T00:00:00Z'/>"
    for more, news in [("", ["first", "second"]), (delay, ["third"])]:
        recipient = session(node, ben, bind2(), then=("<presence/>",))
        recipient.sync()
        session(node, ann, bind2(ENABLE)).send(chat(ben.jid, "first", origin + more), chat(ben.jid, news[-1], origin))
        assert [recipient.body() for _ in news] == news
        recipient.ask("set", "<query xmlns='urn:xmpp:mam:2'/>")
        recipient.close()
    assert sum(name(element) == "message" for element in recipient.skipped) == 3


@pytest.mark.parametrize("obstacle", ["no account", "blocked", "full inbox"])
def test_an_unchanged_retry_of_a_rejected_message_is_delivered(node, obstacle):
    ann, ben = session(node, node.add_user(), bind2(ENABLE)), Account.unique("ben")
    message = chat(ben.jid, "retried", "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>")
    if obstacle == "blocked":
        recipient = Party.log_in(node, ben)
        recipient.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{ann.jid}'/></block>")
    elif obstacle == "full inbox":
        ann.chat(node.add_user(ben).jid, *["filler"] * 20)
    ann.send(message)
    ann.ask("get", PING)
    if obstacle == "no account":
        node.add_user(ben)
    if obstacle != "blocked":
        recipient = Party(session(node, ben, bind2(), then=("<presence/>",)))
    recipient.ask("set", "<unblock xmlns='urn:xmpp:blocking'/>")
    recipient.ask()
    assert "retried" not in recipient.bodies.pop(ann.jid, [])
    ann.send(message)
    recipient.read_until(lambda element: element.findtext("{*}body") == "retried")


def test_deduplicated_messages_stay_pending_beyond_the_quota_of_a_disconnected_session(node):
    ann, ben = Party.log_in(node), node.add_user()
    phone = session(node, ben, bind2(ENABLE), then=("<presence/>",))
    phone.sync()
    detached = node.metric("althing_sessions_detached")
    phone.drop()
    node.until_metric("althing_sessions_detached", lambda count: count > detached)
    # The long ones fill the session's buffer, so that it leaves the others in the store.
    texts = [str(number) + "x" * 90_000 * (number < 6) for number in range(50)]
    for text in [*texts, texts[-1]]:
        ann.client.send(chat(ben.jid, text, "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>"))
    ann.ask()
    Party(session(node, ben, bind2(), then=("<presence/>",))).expect(ann.jid, texts)
    ann.ask()


def test_a_stopping_node_bounces_messages_that_would_not_be_resent(database, tmp_path):
    with Node(tmp_path, store(database, "stopping")) as node, contextlib.ExitStack() as cleanup:
        ann, bot, ben = Party.log_in(node, managed=False), Party.attach(node), node.add_user()
        ann.create_room("ann")
        database.stop("immediate")
        cleanup.callback(database.start)
        # The first message usually reaches the store's queue before the node notices the outage.
        messages = [(ann, ben.jid), (ann, ben.jid), (ann, ROOM), (bot, ben.jid)]
        for sender, to in messages:
            sender.write(to, "held")
            sender.ask()
        backlog = [(ann, ben.jid)] * 1000
        ann.client.send(*(chat(to, "held") for _, to in backlog))
        node.process.send_signal(signal.SIGTERM)
        for sender, _ in messages + backlog:
            condition, *_ = names(sender.client.message().find("{*}error"))
            assert condition in ("resource-constraint", "internal-server-error")


@pytest.mark.slow
def test_pings_get_a_response_while_the_backlog_drains(database, tmp_path):
    with Node(tmp_path, store(database, "draining")) as node:
        ann, ben = Party.log_in(node), node.add_user()
        slow_writes = """CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep(0.2); RETURN NULL; END';
            CREATE TRIGGER pause AFTER INSERT ON althing_cold EXECUTE FUNCTION pause()"""
        database.sql(slow_writes, "draining")
        database.stop("immediate")
        for number in range(40):
            # Each request waits for the commit of the message before it.
            request = iq("get", "<query xmlns='http://jabber.org/protocol/disco#items'/>", DOMAIN, str(number))
            ann.client.send(chat(ben.jid, "held"), request)
        ann.ask()
        database.start()
        ann.read_until(lambda element: element.get("id") == "1")
        ann.client.send(iq("get", PING))
        assert ann.read_until(lambda element: element.get("id") in ("request", "39")).get("id") == "request"


def resident_mib(node):
    status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) / 1024


# Promise 25.
@pytest.mark.slow
def test_all_conversations_outlast_150_seconds_beside_a_flood(database, tmp_path):
    federation = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        ca = "{tmp_path / "partners.pem"}"
        """
    cluster = Cluster(tmp_path, store(database, "clustered") + "limits.resume_s = 30\n" + federation)
    (first, second, third), far = cluster.nodes, Node(tmp_path / FAR, federation, FAR)
    far.settings["components"]["external"] = []
    # A message that is committed just as the remote server gives up its stream arrives twice.
    # With the default timeout, the fourth stream would end at the same moment as the outage.
    far.settings["federation"]["request_timeout_s"] = 50
    hosts = [f"{DOMAIN}={third.address}:5269", f"{FAR}={far.address}:5269"]
    for node in (*cluster.nodes, far):
        node.configure(f"federation.hosts = {json.dumps(hosts)}")
    (tmp_path / "partners.pem").write_text("".join(node.ca.path.read_text() for node in (*cluster.nodes, far)))
    with cluster, far:
        ann, ben, cat = Party.log_in(first), Party.log_in(second), Party.log_in(third, managed=False)
        bot, fay = Party.attach(second), Party.log_in(far, Account(f"fay@{FAR}", "a password"))
        ann.create_room("ann")
        ben.join("ben")
        fay.join("fay")
        flooder, sleeper = session(first, first.add_user(), bind2(ENABLE)), first.add_user()
        phone = session(first, sleeper, bind2(ENABLE))
        local = [(ann, ben), (ann, fay), (ann, bot), (bot, ann), (cat, ben)]
        texts = []

        def converse(seconds, is_remote_writing=True):
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                texts.append(str(len(texts)))
                ben.write(ROOM, texts[-1])
                for sender, recipient in local:
                    sender.write(recipient.jid, texts[-1])
                if is_remote_writing:
                    fay.write(ann.jid, texts[-1])
                    fay.write(ROOM, texts[-1])
                for party in (ann, ben, cat, bot, fay):
                    party.ask()
                assert all(node.get("/livez") for node in cluster.nodes)
                time.sleep(2)

        # Commits now succeed without a response, so their outcome is unknown.
        database.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'; SELECT pg_reload_conf()")
        phone.drop()
        # The remote server's resend of an interrupted commit could only be recognized by an origin-id.
        converse(20, is_remote_writing=False)
        skipped = len(texts)
        database.stop("immediate")
        before, flooder.timeout_s = resident_mib(first), 3
        with contextlib.closing(flooder.socket):
            with pytest.raises(TimeoutError):
                for _ in range(2_000):
                    flooder.chat(flooder.jid.partition("/")[0], *["x" * 1_000] * 100)
            converse(130)
            assert resident_mib(first) < before + 30
        database.write("postgresql.auto.conf", "")
        database.start()
        converse(6)
        stream = phone.sasl_result.find(".//{*}enabled").get("id")
        assert "resumed" in names(session(first, sleeper, resume(stream)).sasl_result)
        for sender, recipient in local:
            recipient.expect(sender.jid, texts)
        ann.expect(fay.jid, texts[skipped:])
        for occupant in (ann, ben, fay):
            occupant.expect(f"{ROOM}/ben", texts)
            occupant.expect(f"{ROOM}/fay", texts[skipped:])
        assert not [line for node in cluster.nodes for line in node.log.splitlines() if "task timed out" in line]
