"""`althing watch` shows the outline of each element of a user or an address, on all nodes, and no secret."""

import json
import re
import subprocess
import time

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.backups import UPLOADS
from harness.bosh import BoshClient
from harness.client import Client, session
from harness.endpoint import Account
from harness.node import Node
from harness.wait import TIMEOUT_S, eventually


class WebSocketClient(Client):
    """Adds the namespace that an IQ needs on a WebSocket (RFC 7395 §3.3.3)."""

    def send(self, *elements):
        super().send(*(re.sub("^<iq", "<iq xmlns='jabber:client'", element) for element in elements))


TRANSPORTS = {
    "tcp": lambda node: Client(node, "starttls"),
    "websocket": lambda node: WebSocketClient(node, "websocket"),
    "bosh": lambda node: BoshClient([node]),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), API + UPLOADS) as started:
        yield started


class Watch:
    """The command with `--json`. It has started on all nodes when the `with` block begins."""

    def __init__(self, node, target, directory):
        self.output = directory / f"watch-{target}.json"
        with self.output.open("w") as output:
            command = node.command("watch", target, "--json")
            self.process = subprocess.Popen(command, stdout=output, stderr=subprocess.PIPE, text=True)

    def __enter__(self):
        assert self.process.stderr.readline().startswith("watching ")
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate(timeout=TIMEOUT_S)

    def rows(self):
        # The last line may be incomplete.
        return [json.loads(line) for line in self.output.read_text().split("\n")[:-1]]

    def lines(self):
        return [f"{row['direction']} {row['outline']}" for row in self.rows() if "gap" not in row]

    def until_shown(self, *patterns):
        """Waits for lines that begin with these regular expressions, in this order."""

        def has_all(lines):
            rest = iter(lines)
            return all(any(re.match(pattern, line) for line in rest) for pattern in patterns)

        return eventually(self.lines, has_all, f"lines that match {patterns}")

    def until_gap(self, name, kind):
        gaps = lambda: [(row["gap"]["node"], row["gap"]["kind"]) for row in self.rows() if "gap" in row]
        eventually(gaps, lambda found: (name, kind) in found, f"a gap on {name}")


def start_watch(api, target):
    """Starts a watch by the API, and returns its path."""
    return "/v1/watches/" + api.post("/v1/watches", {"target": target, "seconds": 600})["watch"]


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_login_and_a_chat_are_shown_and_other_users_are_not(node, transport, tmp_path):
    ann, bob = node.add_user("ann"), node.add_user("bob")
    with Watch(node, ann.jid, tmp_path) as watch:
        other = Client(node).open().log_in(bob)
        client = TRANSPORTS[transport](node).open().log_in(ann, "SCRAM-SHA-256", "phone")
        # On a WebSocket, this needs the longest form of a frame header.
        other.chat(client.jid, "x" * 70_000)
        assert client.body() == "x" * 70_000
        client.ask("get", xmpp.PING, "localhost")

        watch.until_shown(
            "note connection opened",
            "in <stream:stream to='localhost' version='1.0'>",
            "out <stream:features>.*<mechanism>SCRAM-SHA-256</mechanism>",
            r"in <auth \S+ mechanism='SCRAM-SHA-256'>\.\.\.</auth>",
            "out <challenge ",
            "in <response ",
            "out <success ",
            "in <iq type='set' id='#[0-9a-f]{8}'><bind ",
            f"out <iq type='result'.*<jid>{ann.jid}/phone</jid>",
            rf"out <message type='chat' from='{other.jid}'.*<body>\(70000 characters\)</body>",
            "in <iq type='get' to='localhost'.*<ping xmlns='urn:xmpp:ping'/>",
        )
        assert {(row["connection"], row["transport"]) for row in watch.rows()} == {
            (watch.rows()[0]["connection"], transport)
        }


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_malformed_xml_of_an_existing_connection_shows_its_kind_and_offset(node, transport, tmp_path):
    ann = node.add_user("ann")
    client = TRANSPORTS[transport](node).open().log_in(ann)
    sent = "<message xmlns='jabber:client'><body>a secret</bdoy></message>"
    with Watch(node, ann.jid, tmp_path) as watch:
        if transport == "bosh":
            sent = client.wrap(sent)
            assert client.post(sent).condition() == "bad-request"
        else:
            client.send(sent)
            client.stream_error()
            client.drop()

        lines = watch.until_shown("in malformed XML: not-well-formed at byte ", "note connection closed")
        assert sent.index("</bdoy") < int(lines[0].split()[-1]) <= sent.index("</message>")
        assert "secret" not in str(lines) and "bdoy" not in str(lines)


def test_a_resumed_stream_stays_watched(node, tmp_path):
    ann = node.add_user("ann")
    first = Client(node).open().log_in(ann)
    first.send(xmpp.ENABLE)
    stream_id = first.next("enabled").attrib["id"]
    first.drop()
    with Watch(node, ann.jid, tmp_path) as watch:
        second = Client(node).open().authenticate(ann)
        second.send(xmpp.resume(stream_id))
        second.next("resumed")
        second.sync()

        lines = watch.until_shown(r"in <resume \S+ h='0' previd='#", "out <resumed ", "in <iq.*<ping ", "out <iq")
        assert stream_id not in str(lines)


@pytest.mark.gate
def test_another_node_is_watched_and_its_outage_is_reported(cluster, tmp_path):
    first, second, third = cluster.nodes
    ann, bob = first.add_user("ann"), first.add_user("bob")
    with Watch(first, ann.jid, tmp_path) as watch:
        phone, laptop = Client(second).open().log_in(ann), Client(third).open().log_in(ann)
        phone.send(f"<message to='{laptop.jid}' type='chat' id='one'><body>hello</body></message>")
        assert laptop.body() == "hello"

        watch.until_shown("in <auth ", "out <success ", "in <message ", "out <message ")
        chats = [row for row in watch.rows() if row["outline"].startswith("<message")]
        assert [row["node"] for row in chats] == ["node-1", "node-2"]
        assert len({re.search("id='(#.*?)'", row["outline"])[1] for row in chats}) == 1

        third.end()
        watch.until_gap("node-2", "unanswered")
        third.start()
        watch.until_gap("node-2", "late")
        Client(third).open().log_in(ann).chat(bob.jid, "back again")
        watch.until_shown(r"in <message .*\(10 characters\)")


def test_no_secret_appears(node, tmp_path):
    ann = node.add_user(Account(Account.unique("ann").jid, "planted-password"))
    stranger = Account("planted-name@localhost", "planted-wrong-password")
    room, mechanism = "vault@conference.localhost", "HT-SHA-256-NONE"
    with Watch(node, "127.0.0.1", tmp_path) as watch:
        connect = lambda: Client(node, source="127.0.0.1")
        failing = connect().open(sender=stranger.jid)
        failing.send(f"<iq type='get' id='1' from='{stranger.jid}'><query xmlns='jabber:iq:register'/></iq>")
        failing.next("iq")
        assert failing.send_password(stranger).result() == "not-authorized"
        assert failing.send_password(stranger, "SCRAM-SHA-1").result() == "not-authorized"

        device = xmpp.agent("d4565fa7-4d72-4749-b3d3-740edbf87770", "planted-device")
        client = connect().open(xmpp.plain(ann, device, xmpp.request_token(mechanism), xmpp.bind2()))
        token = client.success().find(".//{*}token").attrib["token"]
        request = "<request xmlns='urn:xmpp:http:upload:0' filename='planted.png' size='5'/>"
        url = client.ask("get", request, "upload.localhost").find(".//{*}put").attrib["url"]
        client.send(
            f"<presence to='{room}/ann'><x xmlns='http://jabber.org/protocol/muc'>"
            "<password>planted-room-password</password></x><status>planted status</status></presence>",
            f"<message to='{client.jid}' type='planted' id='planted-id' planted='1' xml:lang='planted'/>",
            xmpp.chat(
                client.jid,
                "planted text",
                f"<x xmlns='jabber:x:oob'><url>{url}</url></x><planted/><a xmlns='urn:planted'>planted</a>"
                f"<x xmlns='jabber:x:conference' jid='{room}' password='planted' reason='planted'/>",
            ),
            xmpp.iq("set", xmpp.registration(Account(ann.jid, "planted-new-password"))),
        )

        lines = watch.until_shown(
            "out <failure .*<not-authorized/>",
            r"out <success .*<token xmlns='urn:xmpp:fast:0'/>",
            "out <iq .*<slot xmlns='urn:xmpp:http:upload:0'><put",
            r"in <presence .*<password>\.\.\.</password>",
            r"in <message .*<url>\.\.\.</url></x><\?/><\?/>",
            r"in <iq .*<username>\.\.\.</username><password>\.\.\.</password>",
        )
        watch.until_shown(r"out <message .*<url>\.\.\.</url>")

    shown = watch.output.read_text()
    encoded = [xmpp.b64(xmpp.plain_message(account)) for account in (ann, stranger)]
    for secret in ["planted", "https:", token, url.split("/")[-2], *encoded]:
        assert secret not in shown
    assert not [line for line in lines if "characters" in line and not re.match(r"\w+ <(message|presence)", line)]


def test_a_watch_needs_the_scope_all_and_is_always_audited(node):
    ann = node.add_user("ann")
    path = start_watch(Api(node, create_key(node, "--scope", "all", name="auditor")), ann.jid)
    for options in (["users:read,messages:read,server:read,server:write"], ["all", "--domain", "localhost"]):
        api = Api(node, create_key(node, "--scope", *options))
        assert api.request("POST", "/v1/watches", {"target": ann.jid, "seconds": 5}).status == 403
        assert api.request("GET", path).status == 403

    node.until_logged("watch started", ann.jid, "auditor")
    assert not any(kind["enabled"] for kind in node.rows("events", "kinds") if kind["name"] == "audit")
    records = lambda: [event["data"] for event in node.rows("events", "--kind", "audit")]
    expected = {"operation": "start_watch", "caller": "auditor", "targets": [ann.jid]}
    eventually(records, lambda found: any(expected.items() <= one.items() for one in found), "the audit record")


def test_wrong_targets_and_durations_are_explained(node):
    assert "neither an account" in node.run("watch", "ann", fails=True)
    assert "nobody@localhost" in node.run("watch", "nobody@localhost", fails=True)
    assert "one hour" in node.run("watch", "192.0.2.1", "--for", "61m", fails=True)


def test_a_watch_prints_text_and_ends_after_its_time(node):
    ann = node.add_user("ann")
    client = Client(node).open().log_in(ann, resource="phone")
    with subprocess.Popen(node.command("watch", ann.jid, "--for", "3s"), stdout=subprocess.PIPE, text=True) as watch:
        assert watch.stdout.readline().startswith(f"watching {ann.jid}")
        client.sync()
        output = watch.stdout.read()
        assert watch.wait(TIMEOUT_S) == 0

    heading = rf"node-0 #\d+, TCP from [\d.]+: {ann.jid}/phone\n"
    assert re.fullmatch(heading + r"  [\d:.]{12} in  <iq .*\n  [\d:.]{12} out <iq .*\nthe watch has ended\n", output)


def test_lines_that_are_not_read_in_time_are_counted(node):
    ann, api = node.add_user("ann"), Api(node)
    client = session(node, ann, xmpp.bind2())
    # A watch that starts before the connection is established would also get the lines of the login.
    client.sync()
    path = start_watch(api, ann.jid)
    # Each line has about 2 KB, and an IQ result gets no response.
    sent = 1_200
    for _ in range(sent // 100):
        api.get(path)
        client.send(*[xmpp.iq("result", f"<c xmlns='urn:xmpp:caps'>{'<c/>' * 500}</c>", "localhost")] * 100)
    client.sync()

    report = api.get(path)
    assert api.get(path) == report, "a read can be repeated"
    [gap] = report["gaps"]
    lines = report["items"]
    while report["has_more"]:
        report = api.get(path, after=report["next"])
        assert report["gaps"] == []
        lines += report["items"]
    assert gap["kind"] == "lost" and int(gap["detail"].split()[0]) + len(lines) == sent + 2


@pytest.mark.gate
def test_watches_end_soon_after_their_readers_are_gone(tmp_path):
    with Node(tmp_path, API) as node:
        api = Api(node)
        with Watch(node, "192.0.2.1", tmp_path) as watch:
            unread = [start_watch(api, "192.0.2.2") for _ in range(15)]
            assert "16 watches are running" in node.run("watch", "192.0.2.3", fails=True)
            began = time.monotonic()

            # Reading a watch would keep it running, so its end shows as a free place.
            start = lambda: api.request("POST", "/v1/watches", {"target": "192.0.2.3", "seconds": 5}).status
            eventually(start, lambda status: status == 200, "a watch has ended")
            assert time.monotonic() - began < 30
            assert api.request("GET", unread[0]).status == 404

            assert watch.process.poll() is None, "a watch that is read continues"
            watch.process.terminate()
            watch.process.wait(TIMEOUT_S)
