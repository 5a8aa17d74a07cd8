"""A server on PostgreSQL, as its operator sees it. The Rust tests have the engine, the wire scripts and the nemesis."""

import asyncio
import json
import shutil
import signal
import ssl
import subprocess
import time
import urllib.parse
import urllib.request

import pytest

from harness.node import START_S, Cluster, Node, binary
from harness.postgres import PASSWORD, PORT, Postgres, programs
from harness.slix import STEP_S, Person, fresh

pytestmark = pytest.mark.skipif(not programs(), reason="PostgreSQL is not installed: apt install postgresql")


@pytest.fixture(scope="module")
def postgres():
    started = Postgres()
    yield started
    started.remove()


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
    file = node.directory / "althing.toml"
    text = file.read_text().split("\n[upload]")[0] + f'\n[upload]\nurl = "https://{node.address}:{node.web_tls}"\n'
    file.write_text(text + (f'[storage]\nbackend = "postgres"\nurl = "{url}"\n{more}\n' if url else ""))
    (node.directory / "password").write_text(PASSWORD + "\n")
    return node


def run(node, *words, code=0, stdin=""):
    """Returns both outputs of a command."""
    command = [binary(), *map(str, words), "--config", str(node.directory / "althing.toml")]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=START_S, check=False)
    output = done.stdout + done.stderr
    assert code in (None, done.returncode) and "read this" not in output, output
    return output


def until(condition):
    deadline = time.monotonic() + START_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def waits_for(node, text):
    """Waits until the status of a running node has this text."""
    until(lambda: node.process.poll() is not None or text in run(node, "cluster", "status", code=None))
    assert node.process.poll() is None and not node._ready()


def ends_with(node, text):
    assert node.process.wait(START_S) == 1 and text in node.log
    node.end()


def metric(node, name):
    with urllib.request.urlopen(f"http://{node.address}:{node.http}/metrics", timeout=STEP_S) as answer:
        return next(float(line.split()[1]) for line in answer.read().decode().splitlines() if line.startswith(name))


async def upload(person, content):
    """Uploads a file, and returns the path of its URL."""
    request = person.make_iq_get(ito="upload.localhost")
    namespace = "{urn:xmpp:http:upload:0}"
    request.append(request.xml.makeelement(f"{namespace}request", {"filename": "a.bin", "size": str(len(content))}))
    slot = (await request.send(timeout=STEP_S)).xml[0]
    put = slot.find(f"{namespace}put")
    headers = {header.get("name"): header.text for header in put} | {"Content-Type": "application/octet-stream"}
    await asyncio.to_thread(fetch, urllib.request.Request(put.get("url"), content, headers, method="PUT"))
    return urllib.parse.urlsplit(slot.find(f"{namespace}get").get("url")).path


def fetch(request):
    # The certificate of a test node does not name its address.
    with urllib.request.urlopen(request, context=ssl._create_unverified_context(), timeout=STEP_S) as answer:
        return answer.read()


async def leave_message(node, receiver, body):
    """A new user writes to `receiver` and uploads the same text. Returns the path of the file."""
    sender = await Person(node, fresh("sender"), register=True).arrive()
    sender.send_message(mto=receiver[0], mbody=body, mtype="chat")
    path = await upload(sender, body.encode())
    await sender.leave()
    return path


async def finds_message(node, receiver, body, path=None):
    person = await Person(node, receiver).arrive()
    assert (await person.message())["body"] == body
    await person.leave()
    assert path is None or fetch(f"https://{node.address}:{node.web_tls}{path}") == body.encode()


def add(node):
    account = fresh("receiver")
    run(node, "user", "add", account[0], "--password-stdin", stdin=account[1])
    return account


def test_mistakes_in_the_settings_are_named_without_the_password(postgres, nodes):
    node, name, secret = nodes(), postgres.create(), urllib.parse.quote(PASSWORD)
    url = postgres.url(name)
    for wrong in (f"postgresql://chat:{secret}@host:port/db", f"host=a password='{PASSWORD}' colour=red", PASSWORD):
        assert "storage.url" in run(use(node, wrong), "check-config", code=1)
    assert "missing" in run(use(node, url, 'password_file = "missing"'), "check-config", code=1)
    file = use(node, url).directory / "althing.toml"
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
    assert failed(postgres.url("nothing")) == ["database"]
    assert failed(url.replace(postgres.address, node.address)) == ["connection"]
    assert failed(postgres.url(postgres.create("OWNER admin"))) == ["tables"]


def test_sessions_outlast_the_database_and_a_node_starts_without_it(postgres, nodes, play):
    url = postgres.url(postgres.create("OWNER chat TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'"))
    node = nodes(url)
    postgres.stop()
    (node.directory / "password").write_text("an old one")
    node.spawn()
    waits_for(node, "Connection refused")
    assert metric(node, "althing_database_up") == 0 and "FAILED   connection" in run(node, "check", code=1)
    postgres.start()
    waits_for(node, "refuses the login")
    use(node, url)
    node.until_ready()

    async def conversation():
        alice = Person(node, fresh("alice"), register=True)
        alice.register_plugin("xep_0198")
        await alice.arrive()
        bob = await Person(node, fresh("bob"), register=True).arrive()
        await asyncio.to_thread(postgres.stop, signal.SIGQUIT)
        texts = [f"\N{SNOWMAN}'; -- {number}" for number in range(20)]
        for text in texts:
            alice.send_message(mto=bob.boundjid, mbody=text, mtype="chat")
        await asyncio.to_thread(waits_for, node, "is not available")
        await bob.plugin["xep_0199"].ping(timeout=STEP_S)
        await asyncio.to_thread(postgres.start)
        assert [(await bob.message())["body"] for _ in texts] == texts
        await alice.leave()
        await bob.leave()

    play(conversation())
    node.until_ready()
    assert metric(node, "althing_database_up") == 1 and metric(node, "althing_database_changes_total") > 20
    assert "ok: this server" in run(node, "check", "database")


def test_data_moves_to_postgresql_and_back(postgres, nodes, play, tmp_path):
    url = postgres.url(postgres.create())
    first, second, third = nodes(), nodes(url), nodes()
    receiver = add(first)
    first.start()
    path = play(leave_message(first, receiver, "it has moved twice"))
    for source, target in ((first, second), (second, third)):
        target.start()
        run(source, "backup", "--replace", tmp_path / "backup")
        run(target, "restore", tmp_path / "backup")
        source.end(signal.SIGTERM)
    play(finds_message(third, receiver, "it has moved twice", path))
    # Another store behind the same data directory would look like a server without accounts.
    for node, store in ((first, url), (second, None)):
        use(node, store).spawn()
        ends_with(node, "make a backup")
    use(second, postgres.url(postgres.create())).spawn()
    waits_for(second, "the database has no data of this server")


def test_a_database_has_one_owner(postgres, nodes, play):
    url = postgres.url(postgres.create())
    old, copy, new = nodes(url), nodes(url), nodes(url)
    receiver = add(old)
    shutil.copytree(old.directory / "data", copy.directory / "data")
    old.start()
    play(leave_message(old, receiver, "before the loss"))
    copy.start()
    ends_with(old, "a copy of this node.data_dir")
    new.spawn()
    waits_for(new, "`althing database take-over`")
    assert "--force" in run(new, "database", "take-over", code=1)
    assert "is taken over" in run(new, "database", "take-over", "--force")
    new.until_ready()
    ends_with(copy, "was taken over")
    play(finds_message(new, receiver, "before the loss"))
    assert "already" in run(new, "database", "take-over")


def test_a_single_server_becomes_a_cluster_whose_nodes_agree_on_the_store(postgres, nodes, play, tmp_path):
    name = postgres.create()
    url = postgres.url(name)
    single = nodes(url)
    receiver = add(single)
    single.start()
    path = play(leave_message(single, receiver, "from the single server"))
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
    use(third, postgres.url(postgres.create())).spawn()
    waits_for(third, "the database has no data of this server")
    assert "another database" in run(third, "database", "take-over", code=1)
    third.end(signal.SIGTERM)
    use(third, url).start()
    play(finds_message(third, receiver, "from the single server", path))

    # A file is on a majority of the nodes, and a lost node is fenced.
    path = play(leave_message(second, receiver, "from the lost node"))
    second.end()
    play(finds_message(first, receiver, "from the lost node", path))
    run(third, "backup", tmp_path / "backup")
    until(lambda: postgres.sql("SELECT count(*) FROM althing_writers WHERE fenced >= incarnation", name) == "1")


def test_a_failover_that_loses_commits_is_noticed(postgres, nodes, play):
    name, standby = postgres.create(), Postgres(postgres)
    try:
        node = nodes(f"postgresql://chat@{standby.address}:{PORT},{postgres.address}:{PORT}/{name}")
        node.start()
        until(lambda: metric(node, "althing_database_durable") == 0)
        assert "synchronous" in node.log
        report = run(node, "check", "database")
        assert "standby     ok" in report and "warning  durability" in report
        receiver = add(node)
        position = postgres.sql("SELECT pg_current_wal_lsn()")
        until(lambda: standby.sql(f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == "t")

        async def conversation():
            bob = await Person(node, receiver).arrive()
            alice = await Person(node, fresh("alice"), register=True).arrive()
            await asyncio.to_thread(standby.stop)
            alice.send_message(mto=bob.boundjid, mbody="this commit is lost", mtype="chat")
            await bob.message()
            gone = bob.disconnected
            await asyncio.to_thread(postgres.stop, signal.SIGQUIT)
            await asyncio.to_thread(standby.start)
            assert "no host accepts changes" in await asyncio.to_thread(run, node, "check", "database", code=1)
            await asyncio.to_thread(standby.sql, "SELECT pg_promote()")
            await asyncio.wait_for(gone, STEP_S)
            await leave_message(node, receiver, "after the failover")
            await finds_message(node, receiver, "after the failover")

        play(conversation())
        assert metric(node, "althing_database_lost_commits_total") == 1
    finally:
        standby.remove()
        if not postgres.process:
            postgres.start()
