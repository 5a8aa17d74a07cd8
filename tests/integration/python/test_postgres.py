"""A server on PostgreSQL, as its operator sees it. The Rust tests have the engine, the wire scripts and the nemesis."""

import asyncio
import contextlib
import itertools
import json
import os
import pathlib
import shutil
import signal
import ssl
import subprocess
import urllib.parse
import urllib.request

import pytest

from harness import pgbouncer
from harness.certificates import Authority
from harness.client import session
from harness.endpoint import Account
from harness.health import until_condition
from harness.node import Cluster, Node, free_address
from harness.pep import BUNDLE, PUBSUB, add_contacts, log_in_with_pep
from harness.postgres import LAUNCHER, PORT, SUPERUSER, Postgres, is_installed, layout
from harness.round_trips import CountingProxy
from harness.slix import SlixClient
from harness.sources import available, begin_plain
from harness.wait import TIMEOUT_S, until
from harness.xmpp import b64, bind2, outcome, scram_keys

pytestmark = pytest.mark.skipif(not is_installed(), reason="PostgreSQL is not installed: apt install postgresql")
PASSWORD = "nobody may read this"


def fast_directory():
    """A folder in memory if there is room, since a server flushes each new database; otherwise `None`."""
    memory = pathlib.Path("/dev/shm")
    return memory if memory.is_dir() and shutil.disk_usage(memory).free > 1 << 30 else None


def verifier(password):
    """The SCRAM keys of a password (RFC 5803), with one round: a debug build is slow at PostgreSQL's 4,096."""
    salt = b"salt of the test"
    keys = scram_keys("sha256", password, salt, 1)
    return f"SCRAM-SHA-256$1:{b64(salt)}${b64(keys.stored)}:{b64(keys.server)}"


class Server(Postgres):
    """A server with TLS and a Unix socket. The user `chat` needs a password, and owns the databases."""

    def __init__(self, ca):
        super().__init__(free_address(), "ssl = on", parent=fast_directory())
        self.authority, self._numbers = ca.path, itertools.count()
        ca.issue(["db.test"])
        self.write("server.crt", (ca.directory / "server.pem").read_text())
        self.write("server.key", (ca.directory / "server.key").read_text())
        self.write("postgresql.auto.conf", "unix_socket_directories = '..'\n")
        rules = (self.directory / "data/pg_hba.conf").read_text()
        self.write("pg_hba.conf", f"local peers all peer\nhost all chat samenet scram-sha-256\n{rules}")

    def create(self, options="OWNER chat"):
        """Creates a database and returns its name."""
        name = f"chat{next(self._numbers)}"
        self.sql(f"CREATE DATABASE {name} {options}")
        if options == "OWNER chat" and (statements := layout()):
            self.sql(f"SET ROLE chat; {statements}", name)
        return name

    def chat_url(self, name):
        return self.url(name, "chat")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Server(Authority(tmp_path_factory.mktemp("postgres"))) as started:
        started.sql(f"CREATE ROLE chat LOGIN PASSWORD '{verifier(PASSWORD)}'")
        yield started


@pytest.fixture
def postgres(server):
    """The server, which runs again if an earlier test has stopped it."""
    if not server.is_running:
        server.start()
    return server


@pytest.fixture
def nodes(tmp_path):
    """Makes nodes, each in a folder of its own, and ends them. With a URL, a node uses that database."""
    made = []

    def make(url=None, node=None):
        made.append(node or Node(tmp_path / f"node-{len(made)}"))
        return use(made[-1], url)

    yield make
    for node in made:
        node.end()
        print(node.log[-3000:])
        assert PASSWORD not in node.log


def use(node, url, more='password_file = "password"'):
    """Sets the store of a node: the database at `url`, or the embedded one."""
    node.configure(f'upload.url = "https://{node.address}:{node.web_tls}"')
    with open(node.config_file, "a") as file:
        file.write(f'[storage]\nbackend = "postgres"\nurl = "{url}"\n{more}\n' if url else "")
    (node.directory / "password").write_text(PASSWORD + "\n")
    return node


def run(node, *words, code=0, stdin=""):
    """Returns both outputs of a command."""
    done = node.execute(*words, code=code, stdin=stdin)
    output = done.stdout + done.stderr
    assert "read this" not in output, output
    return output


def waits_for(node, text):
    """Waits until the status of a running node has this text."""
    until(lambda: node.process.poll() is not None or text in run(node, "cluster", "status", code=None))
    assert node.process.poll() is None and not node.is_ready()


def ends_with(node, text):
    assert node.process.wait(TIMEOUT_S) == 1
    node.until_logged(text)
    node.end()


async def upload(client, content):
    """Uploads a file, and returns the path of its URL."""
    request = client.make_iq_get(ito="upload.localhost")
    namespace = "{urn:xmpp:http:upload:0}"
    request.append(request.xml.makeelement(f"{namespace}request", {"filename": "a.bin", "size": str(len(content))}))
    slot = (await request.send(timeout=TIMEOUT_S)).xml[0]
    put = slot.find(f"{namespace}put")
    headers = {header.get("name"): header.text for header in put} | {"Content-Type": "application/octet-stream"}
    await asyncio.to_thread(fetch, urllib.request.Request(put.get("url"), content, headers, method="PUT"))
    return urllib.parse.urlsplit(slot.find(f"{namespace}get").get("url")).path


def fetch(request):
    # The certificate of a test node does not name its address.
    with urllib.request.urlopen(request, context=ssl._create_unverified_context(), timeout=TIMEOUT_S) as answer:
        return answer.read()


async def leave_message(node, receiver, body):
    """A new user writes to `receiver` and uploads the same text. Returns the path of the file."""
    sender = await SlixClient(node, Account.unique("sender"), register=True).log_in()
    sender.send_message(mto=receiver.jid, mbody=body, mtype="chat")
    path = await upload(sender, body.encode())
    await sender.log_out()
    return path


async def finds_message(node, receiver, body, path=None):
    client = await SlixClient(node, receiver).log_in()
    assert (await client.message())["body"] == body
    await client.log_out()
    assert path is None or fetch(f"https://{node.address}:{node.web_tls}{path}") == body.encode()


def test_mistakes_in_the_settings_are_named_without_the_password(postgres, nodes):
    node, name, secret = nodes(), postgres.create(), urllib.parse.quote(PASSWORD)
    url = postgres.chat_url(name)
    for wrong in (f"postgresql://chat:{secret}@host:port/db", f"host=a password='{PASSWORD}' colour=red", PASSWORD):
        assert "storage.url" in run(use(node, wrong), "check-config", code=1)
    assert "missing" in run(use(node, url, 'password_file = "missing"'), "check-config", code=1)
    file = use(node, url).config_file
    file.write_text(file.read_text().replace('backend = "postgres"', ""))
    assert 'storage.backend is not "postgres"' in run(node, "check-config", code=1)
    assert "is not TOML" in run(use(node, url, f"url = password={PASSWORD}"), "cluster", "status", code=1)

    def failed(url, more='password_file = "password"'):
        report = json.loads(run(use(node, url, more), "check", "database", "--json", code=None).splitlines()[0])
        return [check["step"] for check in report["checks"] if check["verdict"] == "failed" and check["cure"]]

    named = f"host=db.test hostaddr={postgres.address} user=chat dbname={name} password='{PASSWORD}'"
    assert failed(named, f'ca = "{postgres.authority}"') == []
    assert failed(named, f'ca = "{node.authority}"') == ["TLS"]
    assert failed(named.replace("db.test", "other.test"), f'ca = "{postgres.authority}"') == ["TLS"]
    assert failed(f"host={postgres.directory} user=chat dbname={name}", "") == []
    assert failed(url.replace("chat@", "chat:wrong@"), "") == ["login"]
    assert failed(postgres.chat_url("nothing")) == ["database"]
    assert failed(url.replace(postgres.address, node.address)) == ["connection"]
    assert failed(postgres.chat_url(postgres.create(f"OWNER {SUPERUSER}"))) == ["tables"]


def test_sessions_outlast_the_database_and_a_node_starts_without_it(postgres, nodes, run_async):
    url = postgres.chat_url(postgres.create("OWNER chat TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'"))
    node = nodes(url)
    postgres.stop()
    (node.directory / "password").write_text("an old one")
    node.spawn()
    waits_for(node, "Connection refused")
    node.until_metric("althing_database_up", lambda n: n == 0)
    assert "FAILED   connection" in run(node, "check", code=1)
    postgres.start()
    waits_for(node, "refused the login")
    use(node, url)
    node.until_ready()

    async def conversation():
        alice = SlixClient(node, Account.unique("alice"), register=True)
        alice.register_plugin("xep_0198")
        await alice.log_in()
        bob = await SlixClient(node, Account.unique("bob"), register=True).log_in()
        await asyncio.to_thread(postgres.stop, "immediate")
        texts = [f"\N{SNOWMAN}'; -- {number}" for number in range(20)]
        for text in texts:
            alice.send_message(mto=bob.boundjid, mbody=text, mtype="chat")
        await asyncio.to_thread(waits_for, node, "is not available")
        await bob.plugin["xep_0199"].ping(timeout=TIMEOUT_S)
        await asyncio.to_thread(postgres.start)
        assert [(await bob.message())["body"] for _ in texts] == texts
        await alice.log_out()
        await bob.log_out()

    run_async(conversation())
    node.until_ready()
    node.until_metric("althing_database_up", lambda n: n == 1)
    node.until_metric("althing_database_changes_total", lambda n: n > 20)
    assert "ok: this server" in run(node, "check", "database")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_checks_peer_authentication_as_the_owner_of_the_data_directory(postgres, nodes, monkeypatch):
    owner = postgres.directory.owner()
    if owner != SUPERUSER:
        postgres.sql(f"CREATE ROLE {owner} LOGIN")
    postgres.sql(f"CREATE DATABASE peers OWNER {owner}")
    node = use(nodes(), f"host={postgres.directory} user={owner} dbname=peers", "")
    assert list(findings(node, "failed")) == ["login"]
    monkeypatch.setenv("ALTHING__NODE__DATA_DIR", str(postgres.directory))
    assert findings(node, "failed") == {}


@pytest.mark.quick
def test_data_moves_to_postgresql_and_back(postgres, nodes, run_async, tmp_path):
    url = postgres.chat_url(postgres.create())
    first, second, third = nodes(), nodes(url), nodes()
    receiver = first.add_user("receiver")
    first.start()
    path = run_async(leave_message(first, receiver, "it has moved twice"))
    for source, target in ((first, second), (second, third)):
        target.start()
        run(source, "backup", "--replace", tmp_path / "backup")
        run(target, "restore", tmp_path / "backup")
        source.end(signal.SIGTERM)
    run_async(finds_message(third, receiver, "it has moved twice", path))
    # Another store behind the same data directory would look like a server without accounts.
    for node, store in ((first, url), (second, None)):
        use(node, store).spawn()
        ends_with(node, "make a backup")
    use(second, postgres.chat_url(postgres.create())).spawn()
    waits_for(second, "the database has no data from this server")


def test_a_database_has_one_owner(postgres, nodes, run_async):
    url = postgres.chat_url(postgres.create())
    old, copy, new = nodes(url), nodes(url), nodes(url)
    receiver = old.add_user("receiver")
    shutil.copytree(old.directory / "data", copy.directory / "data")
    old.start()
    run_async(leave_message(old, receiver, "before the loss"))
    copy.start()
    ends_with(old, "a copy of this node.data_dir")
    new.spawn()
    waits_for(new, "`althing database take-over`")
    assert "--force" in run(new, "database", "take-over", code=1)
    assert "was taken over" in run(new, "database", "take-over", "--force")
    new.until_ready()
    ends_with(copy, "was taken over")
    run_async(finds_message(new, receiver, "before the loss"))
    assert "already" in run(new, "database", "take-over")


@pytest.mark.slow
def test_a_single_server_becomes_a_cluster_whose_nodes_agree_on_the_store(postgres, nodes, run_async, tmp_path):
    name = postgres.create()
    url = postgres.chat_url(name)
    single = nodes(url)
    receiver = single.add_user("receiver")
    single.start()
    path = run_async(leave_message(single, receiver, "from the single server"))
    single.end(signal.SIGTERM)
    first, second, third = (nodes(url, node) for node in Cluster(tmp_path).nodes)
    # It is not the founder.
    shutil.move(single.directory / "data", second.directory / "data")
    use(third, None)
    for node in (first, second, third):
        node.spawn()
    ends_with(third, 'set storage.backend = "postgres"')
    first.until_ready()
    second.until_ready()
    use(third, postgres.chat_url(postgres.create())).spawn()
    waits_for(third, "the database has no data from this server")
    assert "another database" in run(third, "database", "take-over", code=1)
    third.end(signal.SIGTERM)
    use(third, url).start()
    run_async(finds_message(third, receiver, "from the single server", path))

    # A file is on a majority of the nodes, and a lost node is fenced.
    path = run_async(leave_message(second, receiver, "from the lost node"))
    second.end()
    run_async(finds_message(first, receiver, "from the lost node", path))
    run(third, "backup", tmp_path / "backup")
    until(lambda: postgres.sql("SELECT count(*) FROM althing_writers WHERE fenced >= incarnation", name) == "1")


def test_a_failover_that_loses_commits_is_noticed(postgres, nodes, run_async):
    name = postgres.create()
    with Postgres(free_address(), primary=postgres, parent=fast_directory()) as standby:
        node = nodes(f"postgresql://chat@{standby.address}:{PORT},{postgres.address}:{PORT}/{name}")
        node.start()
        until(lambda: node.metric("althing_database_durable") == 0)
        node.until_logged("synchronous")
        assert "synchronous_standby_names" in until_condition(node, "database", "warning")["fix"]
        report = run(node, "check", "database")
        assert "standby     ok" in report and "warning  durability" in report
        try:
            postgres.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'; SELECT pg_reload_conf()")
            until(lambda: postgres.sql("SELECT sync_state FROM pg_stat_replication") == "quorum")
            assert "warning  durability" in run(node, "check", "database"), "* also matches WAL archivers"
        finally:
            postgres.sql("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")
        receiver = node.add_user("receiver")
        position = postgres.sql("SELECT pg_current_wal_lsn()")
        until(lambda: standby.sql(f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == "t")

        async def conversation():
            bob = await SlixClient(node, receiver).log_in()
            alice = await SlixClient(node, Account.unique("alice"), register=True).log_in()
            await asyncio.to_thread(standby.stop)
            alice.send_message(mto=bob.boundjid, mbody="this commit is lost", mtype="chat")
            await bob.message()
            gone = bob.disconnected
            await asyncio.to_thread(postgres.stop, "immediate")
            await asyncio.to_thread(standby.start)
            assert "no host accepts writes" in await asyncio.to_thread(run, node, "check", "database", code=1)
            await asyncio.to_thread(standby.sql, "SELECT pg_promote()")
            await asyncio.wait_for(gone, TIMEOUT_S)
            await leave_message(node, receiver, "after the failover")
            await finds_message(node, receiver, "after the failover")

        run_async(conversation())
        node.until_metric("althing_database_lost_commits_total", lambda n: n == 1)
        subjects = lambda: [found["subject"] for found in node.operate("get_health")["conditions"]]
        until(lambda: "rollback" in subjects(), "the rollback is listed")


def findings(node, verdict):
    """The texts of `althing check database` with this verdict, by their steps."""
    report = json.loads(node.execute("check", "database", "--json", code=None).stdout.splitlines()[0])
    return {check["step"]: check["text"] for check in report["checks"] if check["verdict"] == verdict}


@contextlib.contextmanager
def replication_client(postgres, name, mode):
    """A session with this `application_name`. The mode `database` is logical replication, and `true` is physical."""
    url = f"{postgres.url('postgres')}?replication={mode}&application_name={name}"
    count = f"SELECT count(*) FROM pg_stat_replication WHERE application_name = '{name}'"
    with subprocess.Popen([LAUNCHER, "run", postgres.directory, "psql", "-X", url], stdin=subprocess.PIPE):
        until(lambda: postgres.sql(count) == "1")
        yield
    until(lambda: postgres.sql(count) == "0")


@pytest.mark.slow
def test_only_a_physical_standby_can_make_a_failover_risky(postgres, nodes):
    url = postgres.chat_url(postgres.create())
    node = nodes(url)
    with replication_client(postgres, "feed", "database"), replication_client(postgres, "pg_receivewal", "true"):
        assert "durability" in findings(node, "ok")
    with replication_client(postgres, "replica", "true"):
        assert "durability" in findings(node, "warning")
        use(node, url, 'password_file = "password"\nreplicated_disk = true')
        assert "durability" in findings(node, "ok")
        node.start()
        assert "durability" in findings(node, "ok")
        until(lambda: node.metric("althing_database_durable") == 1)


def test_logins_share_few_connections_and_a_node_without_one_is_not_ready(postgres, nodes):
    name = postgres.create("OWNER chat CONNECTION LIMIT 1")
    node = nodes(postgres.chat_url(name))
    assert "connections" in findings(node, "failed")
    node.spawn()
    waits_for(node, "is not accepting more connections")
    postgres.sql(f"ALTER DATABASE {name} CONNECTION LIMIT 2")
    node.until_ready()
    account = node.add_user()
    logins = [begin_plain(node, account.jid, account.password) for _ in range(8)]
    assert [login.result() for login in logins] == ["success"] * 8


def test_the_check_tries_to_commit(postgres, nodes):
    name = postgres.create()
    node = nodes(postgres.chat_url(name))
    node.start()
    assert "commit" in findings(node, "ok")
    postgres.sql("REVOKE INSERT ON althing_cold FROM chat", name)
    assert "althing_cold" in findings(node, "failed")["commit"]
    postgres.sql("GRANT INSERT ON althing_cold TO chat", name)
    try:
        postgres.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'; SELECT pg_reload_conf()")
        stuck = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND now() - query_start > '2 s'"
        until(lambda: postgres.sql(stuck) != "0")
        assert "synchronous standby" in findings(node, "failed")["commit"]
    finally:
        postgres.sql("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")


@pytest.mark.parametrize("is_cluster", [False, True])
@pytest.mark.slow
def test_clients_are_not_misled_after_a_restore_of_the_database(postgres, nodes, tmp_path, is_cluster):
    def change(word):
        """Adds a contact, and a message to both archives. Returns the client, and the ids of the messages."""
        client, ids = available(members[-1], account.jid, account.password), {}
        client.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{word}@localhost'/></query>")
        client.send(f"<presence to='{room}/nick'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for("{*}subject")
        for kind, to in [("groupchat", room), ("chat", account.jid)]:
            client.send(f"<message type='{kind}' to='{to}'><body>{word}</body></message>")
            ids[to] = client.wait_for("{*}stanza-id").find("{*}stanza-id").get("id")
        return client, ids

    name, room = postgres.create(), "room@conference.localhost"
    server = Cluster(tmp_path) if is_cluster else Node(tmp_path)
    members = [nodes(postgres.chat_url(name), node) for node in getattr(server, "nodes", [server])]
    server.start()
    account = members[0].add_user()
    server.end()
    until(lambda: postgres.sql(f"SELECT count(*) FROM pg_stat_activity WHERE datname = '{name}'") == "0")
    copy = postgres.create(f"OWNER chat TEMPLATE {name}")
    server.start()
    client, lost = change("lost")
    known = client.ask("get", "<query xmlns='jabber:iq:roster' ver=''/>")[0].get("ver")
    server.end()
    for node in members:
        use(node, postgres.chat_url(copy))
    server.start()
    members[-1].until_metric("althing_database_lost_commits_total", lambda n: n == 1)
    client, _ = change("new")
    answer = client.ask("get", f"<query xmlns='jabber:iq:roster' ver='{known}'/>")
    assert [item.get("jid") for item in answer[0]] == ["new@localhost"]
    for archive, position in lost.items():
        after = f"<set xmlns='http://jabber.org/protocol/rsm'><after>{position}</after></set>"
        assert outcome(client.ask("set", f"<query xmlns='urn:xmpp:mam:2'>{after}</query>", archive)) == "item-not-found"


@pytest.mark.slow
def test_logins_and_bundles_need_few_round_trips(postgres, nodes):
    def cost(work):
        """The fewest round trips and statements of several runs: some prepare statements, or meet periodic queries."""
        costs = []
        for _ in range(8):
            proxy.round_trips = proxy.statements = 0
            work()
            costs.append((proxy.round_trips, proxy.statements))
        return min(costs)

    proxy = CountingProxy(postgres)
    node = nodes(f"postgresql://chat@{proxy.address}:{PORT}/{postgres.create()}?sslmode=disable")
    node.start()
    account = node.add_user()
    contacts = add_contacts(node, account, 20)
    round_trips, statements = cost(lambda: log_in_with_pep(node, account, contacts).close())
    assert 0 < round_trips <= 11 and statements <= 18
    client, request = session(node, account, bind2()), f"<pubsub xmlns='{PUBSUB}'><items node='{BUNDLE}'/></pubsub>"
    assert client.ask("get", request, contacts[0]).find(".//{x}x") is not None
    assert cost(lambda: client.ask("get", request, contacts[0])) == (3, 3)


def test_publications_of_different_users_share_no_lock(postgres, nodes):
    database = postgres.create()
    node = nodes(f"{postgres.chat_url(database)}?sslmode=disable")
    node.start()
    publish = f"<pubsub xmlns='{PUBSUB}'><publish node='n'><item><x xmlns='x'/></item></publish></pubsub>"
    # A row's xmax names the last transaction that locked it.
    lockers = lambda: set(postgres.sql("SELECT slot || ':' || xmax FROM althing_slots", database).split())

    def slots_of_publication():
        client = session(node, node.add_user(), bind2())
        # The first change in a bucket reads the counter of earlier releases.
        assert outcome(client.ask("set", publish)) == "result"
        before = lockers()
        assert outcome(client.ask("set", publish)) == "result"
        return {locker.partition(":")[0] for locker in lockers() - before}

    # Two users can share a bucket by chance.
    slots = [slots_of_publication() for _ in range(3)]
    assert all(slots) and not set.intersection(*slots)


needs_pooler = pytest.mark.skipif(
    not pgbouncer.PROGRAM.exists(), reason="PgBouncer is not installed: apt install pgbouncer"
)


@needs_pooler
def test_the_check_names_a_pooler_that_cannot_work(postgres, nodes):
    with pgbouncer.pooler(postgres, "chat", PASSWORD, "pool_mode = statement") as address:
        node = nodes(f"postgresql://chat@{address}:{PORT}/{postgres.create()}")
        assert "statement pooling" in findings(node, "failed")["commit"]


@needs_pooler
@pytest.mark.slow
def test_a_cluster_works_through_a_pooler_in_transaction_mode(postgres, nodes, tmp_path):
    name = postgres.create()
    settings = ("pool_mode = transaction", "default_pool_size = 3", "server_round_robin = 1")
    with pgbouncer.pooler(postgres, "chat", PASSWORD, *settings) as address:
        url, cluster = f"postgresql://chat@{address}:{PORT}/{name}", Cluster(tmp_path)
        first, second, third = (nodes(url, node) for node in cluster.nodes)
        cluster.start()
        assert findings(first, "ok")["connections"] == "through a pooler" and not findings(first, "failed")
        accounts, texts = [first.add_user(), second.add_user()], [str(number) for number in range(100)]
        clients = [available(node, it.jid, it.password) for node, it in zip((second, third), accounts)]
        for client, other in zip(clients, reversed(accounts)):
            client.chat(other.jid, *texts)
        for client in clients:
            assert [client.body() for _ in texts] == texts
        run(first, "backup", tmp_path / "backup")
        # Other clients of the pooler get the same sessions.
        left = "SELECT current_setting('lock_timeout'), count(*) FROM pg_prepared_statements;"
        other = f"{url}?password={urllib.parse.quote(PASSWORD)}"
        assert set(postgres.sql(f"\\connect {other}\n{left * 6}").split()) == {"0|0"}
