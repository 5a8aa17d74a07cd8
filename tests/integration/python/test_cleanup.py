"""An operator finds and deletes files, blocks servers, and removes spam."""

import http.server
import ssl
import threading
import urllib.error
import urllib.request

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.console import Console
from harness.endpoint import DOMAIN
from harness.node import SECRET, Cluster, Node, free_address
from harness.postgres import both_stores, store_config
from harness.wait import TIMEOUT_S, until
from harness.xmpp import PING, name, outcome

pytestmark = pytest.mark.gate

GATEWAY, MUC = f"gateway.{DOMAIN}", "http://jabber.org/protocol/muc"
CONFIG = API + 'upload.url = "https://{address}:5281"\nfederation.block = ["configured.test"]\n'


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cleanup"), CONFIG) as cluster:
        yield cluster.nodes


def fetch(url, content=None, **headers):
    """The status of a download, or of an upload of `content`."""
    request = urllib.request.Request(url, content, headers, method="PUT" if content else "GET")
    try:
        # The certificate of a test node does not name its address.
        with urllib.request.urlopen(request, context=ssl._create_unverified_context(), timeout=TIMEOUT_S) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def upload(api, user, file_name, size):
    kind = "application/octet-stream"
    slot = api.post(f"/v1/users/{user.jid}/files", {"name": file_name, "size": size, "content_type": kind})
    headers = {"Authorization": slot["authorization"], "Content-Type": kind}
    assert fetch(slot["upload_url"], b"x" * size, **headers) == 201
    return slot


def copies(nodes, slot):
    return [path for node in nodes for path in (node.directory / "data/uploads").rglob(slot["id"])]


def ids(node, *options):
    return [file["id"] for file in node.rows("file", "list", *options)]


def test_files_are_found_by_owner_size_and_url_and_deleted_from_all_nodes(nodes):
    first, second, third = nodes
    api, ann, ben = Api(first), first.add_user("ann"), first.add_user("ben")
    small, large = upload(api, ann, "a.txt", 10), upload(api, ann, "Köln #1?.jpg", 5000)
    other = upload(api, ben, "a.txt", 20)
    assert ids(second, "--owner", ann.jid) == [large["id"], small["id"]]
    assert ids(second, "--min-size", 5000) == [large["id"]]
    assert {file["id"] for file in api.items("/v1/files", limit=1)} >= {small["id"], large["id"], other["id"]}
    encrypted = large["url"].replace("https:", "aesgcm:") + "#00ff"
    assert [file["owner"] for file in second.rows("file", "list", "--url", encrypted)] == [ann.jid]

    until(lambda: len(copies(nodes, large)) == 3, "each node has a copy")
    third.run("file", "delete", encrypted)
    assert copies(nodes, large) == [] and fetch(large["url"]) == 404
    assert "no file has this URL" in third.run("file", "delete", large["url"], fails=True)

    console = Console(second)
    assert console.submit(console.get("/console/files", search=small["url"]).form(id=small["id"])).status == 303
    assert (fetch(small["url"]), fetch(other["url"])) == (404, 200)


class Bucket(http.server.BaseHTTPRequestHandler):
    """Keeps objects in `server.objects`. It does not check signatures."""

    def do_PUT(self):
        self.server.objects[self.key()] = self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200)

    def do_GET(self):
        content = self.server.objects.get(self.key())
        self.respond(200 if content else 404, content or b"<Error><Code>NoSuchKey</Code></Error>")

    def do_DELETE(self):
        if self.server.is_read_only:
            return self.respond(403, b"<Error><Code>AccessDenied</Code></Error>")
        self.server.objects.pop(self.key(), None)
        self.respond(204)

    def key(self):
        return self.path.partition("?")[0].removeprefix("/files/")

    def respond(self, status, body=b""):
        self.wfile.write(b"HTTP/1.0 %d Status\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))


@pytest.fixture
def bucket():
    with http.server.ThreadingHTTPServer((free_address(), 8080), Bucket) as server:
        server.objects, server.is_read_only = {}, False
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.quick
@pytest.mark.parametrize("store", both_stores())
@pytest.mark.slow_with("postgres")
def test_files_are_deleted_from_the_disk_and_from_a_bucket(tmp_path, bucket, store):
    (tmp_path / "secret").write_text("secret")
    in_bucket = f"""
        upload.bucket_url = "http://{bucket.server_address[0]}:8080/files"
        upload.bucket_key_id = "key"
        upload.bucket_secret_file = "{tmp_path / "secret"}"
    """
    with store_config(store) as keys, Node(tmp_path / "node", CONFIG + keys) as node:
        api, ann = Api(node), node.add_user("ann")
        on_disk = upload(api, ann, "a.txt", 30)
        node.configure(in_bucket)
        node.run("reload")
        unwanted, wanted = (api.post(f"/v1/users/{ann.jid}/files", {"name": "a", "size": size}) for size in (20, 10))
        assert (fetch(unwanted["upload_url"], b"x" * 20), fetch(wanted["upload_url"], b"x" * 10)) == (200, 200)

        # A file that the bucket keeps stays listed, so the operator can try again.
        bucket.is_read_only = True
        assert "DeleteObject" in node.run("file", "delete", unwanted["url"], fails=True)
        assert ids(node) == [on_disk["id"], unwanted["id"], wanted["id"]] and copies([node], on_disk)

        bucket.is_read_only = False
        node.run("file", "delete", on_disk["url"], unwanted["url"])
        assert ids(node) == ids(node, "--owner", ann.jid) == list(bucket.objects) == [wanted["id"]]
        assert copies([node], on_disk) == []
        assert [fetch(slot["url"]) for slot in (on_disk, unwanted, wanted)] == [404, 404, 200]


def test_a_lowered_expiry_applies_to_an_existing_file_until_it_is_raised_again(tmp_path):
    def expires(days):
        node.configure(f"upload.expiry_days = {days}")
        node.run("reload")
        return node.rows("file", "list")[0]["expires"]

    with Node(tmp_path, CONFIG) as node:
        node.until_metric('althing_job_last_success_timestamp_seconds{task="upload_expiry_setting"}')
        upload(Api(node), node.add_user(), "a.txt", 10)
        usual = expires(365)
        assert expires(1) < usual == expires(730)


def blocked(node):
    return {server["domain"]: server["configured"] for server in node.rows("spam", "blocked")}


def test_a_block_reaches_all_nodes_and_outlasts_a_reload(nodes):
    first, second, third = nodes
    first.run("spam", "block", "SPAM.test")
    assert "federation.block" not in second.run("reload")
    assert [blocked(node) for node in nodes] == [{"configured.test": True, "spam.test": False}] * 3
    second.run("spam", "block", "rooms.spam.test")
    assert "still applies" in third.run("spam", "unblock", "rooms.spam.test")

    console = Console(third)
    assert console.submit(console.get("/console/spam").form(task="unblock", domain="spam.test")).status == 303
    assert blocked(first) == {"configured.test": True}


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (f"block {DOMAIN}", "belongs to this server"),
        ("block *.spam.test", "is not a domain"),
        ("block eve@spam.test", "is not a domain"),
        ("unblock configured.test", "is in federation.block"),
        ("unblock unknown.test", "there is no block"),
        (f"purge {DOMAIN}", "all its users"),
        (f"purge lobby@conference.{DOMAIN}", "is a room"),
        ("purge eve@spam.test/phone", "has a resource"),
    ],
)
def test_a_mistake_is_explained(nodes, command, reason):
    assert reason in nodes[0].run("spam", *command.split(), fails=True)


def senders_at_login(node, account):
    """The senders of the messages and subscription requests that a login brings."""
    client = Client(node).open().log_in(account)
    client.ask("get", "<query xmlns='jabber:iq:roster'/>")
    client.send("<presence/>")
    client.chat(client.jid, "end")
    stanzas = []
    while (stanza := client.receive()).findtext("{*}body") != "end":
        stanzas.append(stanza)
    client.ask("get", PING, DOMAIN)
    stanzas += client.skipped
    client.close()
    return {it.get("from").partition("/")[0] for it in stanzas if name(it) == "message" or outcome(it) == "subscribe"}


def test_purge_sent_removes_requests_of_the_sender_only(nodes):
    first, second, third = nodes
    ann, bot, friend = (first.add_user(prefix) for prefix in ("ann", "bot", "friend"))
    for account in (bot, friend):
        client = Client(first).open().log_in(account)
        client.send(f"<presence type='subscribe' to='{ann.jid}'/>")
        client.sync()
    # This session has loaded both requests.
    waiting = Client(second).open().log_in(ann)
    waiting.ask("get", "<query xmlns='jabber:iq:roster'/>")
    third.run("user", "purge-sent", bot.jid)
    waiting.send("<presence/>")
    waiting.ask("get", PING, DOMAIN)
    assert bot.jid not in {stanza.get("from") for stanza in waiting.skipped}
    assert senders_at_login(third, ann) == {friend.jid}


def test_the_purge_of_a_domain_leaves_what_others_have_sent(nodes):
    first, second, third = nodes
    api, ann, friend = Api(first), first.add_user("ann"), first.add_user("friend")
    room = f"lobby@conference.{DOMAIN}"
    first.run("room", "create", room, "--owner", friend.jid)
    gateway = Client(first, "component", GATEWAY).handshake(SECRET)
    for bot in ("one", "two"):
        sender = f"from='{bot}@{GATEWAY}/r'"
        gateway.send(
            f"<presence from='{bot}@{GATEWAY}' to='{ann.jid}' type='subscribe'/>",
            f"<message {sender} to='{ann.jid}' type='chat'><body>pills</body></message>",
            f"<presence {sender} to='{room}/{bot}'><x xmlns='{MUC}'/></presence>",
            f"<message {sender} to='{room}' type='groupchat'><body>pills</body></message>",
        )
    Client(second).open().log_in(friend).chat(ann.jid, "lunch")

    def texts():
        paths = (f"/v1/users/{ann.jid}/messages", f"/v1/rooms/{room}/messages")
        bodies = [message["body"] for path in paths for message in api.items(path)]
        return sorted(body for body in bodies if body in ("pills", "lunch"))

    until(lambda: texts() == ["lunch"] + ["pills"] * 4, "all messages are stored")
    for options in (["--dry-run"], []):
        (removed,) = third.rows("spam", "purge", GATEWAY, *options)
        assert (removed["messages"], removed["room_messages"], removed["requests"]) == (2, 2, 2)
    assert texts() == ["lunch"]
    assert senders_at_login(second, ann) <= {friend.jid}
