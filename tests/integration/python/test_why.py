"""`althing why`, its operation and its card in the console (promise 31)."""

import json
import secrets
import urllib.parse

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.console import Console, Visitor
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.wait import eventually, until
from harness.xmpp import outcome

OTHER = "tenant.test"
PASSWORD = "a long password"
STAFF = ("boss", "warden", "desk", "trusted", "auditor")
CONFIG = f"""{API}
    xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    xmpp.hosts = [{{ domain = "{DOMAIN}", admins = ["boss@{DOMAIN}"] }}]
    registration.enabled = true
    offline.messages = 10
    offline.sender_percent = 100
    offline.strangers_percent = 100
    filters.rules = [{{ name = "shortlinks", text = "short[.]example", action = "drop" }}]
    console.roles = [
        {{ role = "administrator", accounts = ["warden@{DOMAIN}"] }},
        {{ role = "help_desk", accounts = ["desk@{DOMAIN}"] }},
        {{ role = "help_desk", accounts = ["trusted@{DOMAIN}"], why = true }},
        {{ role = "auditor", accounts = ["auditor@{DOMAIN}"], domains = ["*"] }},
    ]
"""
SCOPES = "users:read,rooms:read,diagnostics:read"
MUC = "http://jabber.org/protocol/muc"
OPEN_ROOM = {"members_only": False}
# A client that is garbage-collected loses its connection, which leaves a record.
CLIENTS = []


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("why"), CONFIG) as started:
        for name in STAFF:
            started.add_user(Account(f"{name}@{DOMAIN}", PASSWORD))
        yield started
    CLIENTS.clear()


def add_user(node, prefix, domain=DOMAIN):
    return node.add_user(Account(f"{prefix}-{secrets.token_hex(4)}@{domain}", PASSWORD))


def connect(node, account, resource="phone", priority=0):
    client = Client(node, domain=account.domain).open().log_in(account, resource=resource)
    client.send(f"<presence><priority>{priority}</priority></presence>")
    settle(client)
    CLIENTS.append(client)
    return client


def settle(client):
    """Waits until the server has handled the client's stanzas, whatever it has responded."""
    client.ask("get", "<ping xmlns='urn:xmpp:ping'/>", client.domain)


def chat(client, to, text="hello"):
    client.send(f"<message to='{to}' type='chat' id='{secrets.token_hex(4)}'><body>{text}</body></message>")
    settle(client)


def block(client, jid):
    assert outcome(client.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{jid}'/></block>")) == "result"


def join(client, occupant, inside=""):
    client.send(f"<presence to='{occupant}'><x xmlns='{MUC}'>{inside}</x></presence>")
    while (answer := client.receive()).get("from") != occupant:
        pass
    return answer


def fail_login(node, account):
    assert Client(node, domain=account.domain).open().send_password(account).result() == "not-authorized"


def why(node, *words):
    return json.loads(node.run("why", *words, "--json"))


def reasons(explanation):
    return [record["reason"] for record in explanation["records"]]


def findings(explanation):
    return {finding["finding"]: finding["text"] for finding in explanation["findings"]}


def until_reason(node, subject, reason):
    explanation = eventually(lambda: why(node, subject), lambda found: reason in reasons(found), reason)
    return next(record for record in explanation["records"] if record["reason"] == reason)


def key_for(node, scopes, *options):
    return Api(node, create_key(node, "--scope", scopes, *options))


def status(api, **query):
    return api.request("GET", f"/v1/why?{urllib.parse.urlencode(query)}").status


def log_in(node, name):
    visitor = Visitor(node)
    assert visitor.post("/console/login", user=f"{name}@{DOMAIN}", password=PASSWORD).status == 303
    return visitor


def test_a_help_desk_reads_what_happened_and_what_to_do(node):
    ann, ben, cy = (add_user(node, name) for name in ("ann", "ben", "cy"))
    sender = connect(node, ann)
    for _ in range(2):
        chat(sender, ben.jid, "see short.example")

    record = until_reason(node, ben.jid, "filter_dropped")
    assert [record[name] for name in ("from", "to", "detail", "count")] == [sender.jid, ben.jid, "shortlinks", 2]
    text = node.run("why", ben.jid)
    assert f"chat from {sender.jid} was not delivered, 2 times since" in text
    assert 'The filter rule "shortlinks" dropped it' in text and "change the rule" in text
    assert text.index("No client is connected") < text.index("shortlinks") < text.index("remembers everything")

    assert reasons(why(node, ben.jid, "--with", ann.jid, "--since", "1h")) == ["filter_dropped"]
    assert reasons(why(node, ben.jid, "--with", cy.jid)) == []
    until(lambda: not reasons(why(node, ben.jid, "--since", "0s")), "the record is too old")


def test_an_error_is_shown_once_with_its_specific_reason(node):
    ann = add_user(node, "ann")
    chat(connect(node, ann), f"nobody-{ann.jid}")

    until_reason(node, ann.jid, "no_account")
    assert "refused" not in reasons(why(node, ann.jid))
    assert "no_account" in findings(why(node, f"nobody-{ann.jid}"))


def test_a_string_in_a_record_cannot_control_the_terminal(node):
    ann = add_user(node, "ann")
    connect(node, ann)
    Api(node).delete(f"/v1/users/{ann.jid}/sessions", reason="bye\n12:00:00  forged\u202e\x9b")
    until_reason(node, ann.jid, "session_ended")
    text = node.run("why", ann.jid)
    assert "forged" in text and "\x9b" not in text and "\u202e" not in text and "\n12:00:00" not in text

    output = node.run("why", ann.jid, "--json")
    assert "forged" in output and output.isascii()


def test_the_present_state_explains_a_complaint(node):
    ann, ben = add_user(node, "ann"), add_user(node, "ben")
    assert findings(why(node, ben.jid)).keys() == {"never_logged_in", "no_sessions", "no_push"}

    sender = connect(node, ann)
    for _ in range(10):
        chat(sender, ben.jid)
    found = eventually(lambda: findings(why(node, ben.jid, "--with", ann.jid)), lambda it: "quota" in it, "the quota")
    assert f"Pending from {ann.jid}: 10 messages" in found["pending"]
    assert "pending" not in findings(why(node, ben.jid, "--with", f"boss@{DOMAIN}"))

    laptop = connect(node, ben, "laptop", priority=-1)
    rule = "<item action='deny' order='1'><message/></item>"
    for request in (f"<list name='quiet'>{rule}</list>", "<default name='quiet'/>"):
        assert outcome(laptop.ask("set", f"<query xmlns='jabber:iq:privacy'>{request}</query>")) == "result"
    found = findings(why(node, ben.jid, "--with", ann.jid))
    assert found["negative_priority"].startswith("laptop: ") and {"privacy_list", "blocks_peer"} <= found.keys()

    node.run("user", "disable", ben.jid)
    assert {"disabled", "hold"} <= findings(why(node, ben.jid)).keys()


def test_a_chat_at_another_device_is_explained(node):
    ann, ben = add_user(node, "ann"), add_user(node, "ben")
    connect(node, ben, "laptop")
    phone = connect(node, ben, "phone", priority=5)
    phone.send("<enable xmlns='urn:xmpp:sm:3' resume='true'/>")
    phone.next("enabled", skip=("presence", "r"))
    chat(connect(node, ann), ben.jid)
    assert phone.body() == "hello"

    found = findings(why(node, ben.jid, "--with", ann.jid))
    assert found["lower_priority"].startswith("laptop: ")
    assert found["unacknowledged"].startswith("phone: It has not yet acknowledged 1 message")

    phone.send("<a xmlns='urn:xmpp:sm:3' h='1'/>")
    until(lambda: "pending" not in findings(why(node, ben.jid, "--with", ann.jid)), "the chat is acknowledged")


# Promise 31.
def test_any_node_shows_the_records_of_all_and_names_the_one_that_is_down(tmp_path):
    with Cluster(tmp_path, CONFIG) as cluster:
        first, second, third = cluster.nodes
        ann, ben = add_user(first, "ann"), add_user(first, "ben")
        for member in cluster.nodes:
            chat(connect(member, ann, member.address), ben.jid, "short.example")
            chat(connect(member, ben, member.address), f"nobody@{DOMAIN}")
        dropped = lambda: [it for it in why(first, ann.jid)["records"] if it["reason"] == "filter_dropped"]
        until(lambda: [(it["count"], it["node"]) for it in dropped()] == [(3, "node-2")], "one merged record")

        third.end()
        explanation = why(second, ann.jid)
        assert [member["state"] for member in explanation["nodes"]] == ["answered", "answered", "unreachable"]
        assert explanation["nodes"][0]["retention_s"] == 86400
        assert [record["count"] for record in dropped()] == [2]
        assert "node-2 did not answer" in second.run("why", ann.jid)

        # The records of both nodes name the account.
        until(lambda: first.execute("user", "delete", ann.jid, "--yes", code=None).returncode == 0, "a quorum")
        assert [reason for reason in reasons(why(second, ben.jid)) if reason != "logged_in"] == ["no_account"]

        # No member list names a node that was removed.
        first.run("cluster", "remove", "node-2")
        is_removed = lambda: len(Api(second).get("/v1/cluster")["members"]) == 2
        until(is_removed, "the node is no member")
        assert [bool(member["left"]) for member in why(second, ben.jid)["nodes"]] == [False, False, True]
        assert "node-2 left the cluster at" in second.run("why", ben.jid)


# Promise 31.
def test_a_notice_to_many_users_does_not_erase_its_first_refusal(node):
    shop, ben = add_user(node, "shop"), add_user(node, "ben")
    sender = connect(node, shop)
    block(connect(node, ben), shop.jid)
    chat(sender, ben.jid)
    until_reason(node, ben.jid, "sender_blocked")

    for number in range(300):
        sender.chat(f"{number}-{shop.jid}", "notice")
    until_reason(node, f"299-{shop.jid}", "no_account")
    explanation = why(node, ben.jid)
    assert "sender_blocked" in reasons(explanation) and explanation["nodes"][0]["incomplete_until"] is None


def test_without_a_subject_it_lists_failed_logins(node):
    ann = add_user(node, "ann")
    fail_login(node, ann._replace(password="wrong"))
    address = until_reason(node, ann.jid, "wrong_password")["address"]

    for words in ((), (address,)):
        assert ("wrong_password", ann.jid) in [(it["reason"], it["from"]) for it in why(node, *words)["records"]]
    assert {record["topic"] for record in why(node)["records"]} <= {"login", "connection"}
    assert reasons(why(node, "192.0.2.1")) == []


def test_a_key_needs_the_new_scope_and_all_for_ip_addresses(node):
    ann = add_user(node, "ann")
    fail_login(node, ann._replace(password="wrong"))
    address = until_reason(node, ann.jid, "wrong_password")["address"]

    # Keys of earlier releases are stored in the same way.
    old = key_for(node, "users:read,users:write,messages:read,rooms:read,events:read,server:read,server:write")
    assert status(old, subject=ann.jid) == 403
    assert "diagnostics" not in node.run("api-key", "list")
    assert "users:read" in node.run("api-key", "create", "alone", "--scope", "diagnostics:read", fails=True)

    scoped = key_for(node, "users:read,diagnostics:read")
    for api in (scoped, key_for(node, "all", "--domain", DOMAIN)):
        explanation = api.get("/v1/why", subject=ann.jid)
        assert reasons(explanation) == ["wrong_password"] and address not in json.dumps(explanation)
        assert [status(api), status(api, subject=address)] == [403, 403]
    assert status(scoped, subject=f"team@conference.{DOMAIN}") == 403
    assert Api(node).get("/v1/why", subject=ann.jid)["records"][0]["address"] == address


def test_only_administrators_and_granted_roles_see_records_in_the_console(node):
    ann, stranger = add_user(node, "ann"), add_user(node, "cy", OTHER)
    room = f"{ann.user}@conference.{DOMAIN}"
    Api(node).put(f"/v1/rooms/{room}", {})
    chat(connect(node, ann), room, "short.example")
    fail_login(node, ann._replace(password="wrong"))
    until_reason(node, ann.jid, "wrong_password")
    until_reason(node, room, "filter_dropped")

    visitors = {name: log_in(node, name) for name in STAFF}
    visitors |= {"operator": Console(node), "read-only": Console(node, read_only=True)}
    for name, visitor in visitors.items():
        may_see = name in ("operator", "boss", "warden", "trusted")
        page = visitor.get("/console/user", user=ann.jid).text
        assert "No messages are waiting" in page, name
        assert ("The password was wrong" in page) == may_see, name
        assert ('<div class="muted">from 127.' in page) == (name == "operator"), name
        assert ("shortlinks" in visitor.get("/console/room", room=room).text) == may_see, name
    assert visitors["trusted"].get("/console/user", user=stranger.jid).status == 403


def test_each_use_is_logged_and_audited(node):
    ann = add_user(node, "ann")
    Api(node, create_key(node, "--scope", SCOPES, name="curious")).get("/v1/why", subject=ann.jid)
    node.until_logged("records read by an API key", "curious", ann.jid)
    log_in(node, "trusted").get("/console/user", user=ann.jid)
    node.until_logged("records read by an administrator", f"trusted@{DOMAIN}", ann.jid)

    node.run("events", "enable", "audit")
    why(node, ann.jid)
    audited = lambda: [event["data"] for event in node.rows("events", "--kind", "audit")]
    until(lambda: any(it["operation"] == "explain" and ann.jid in it["targets"] for it in audited()), "the record")

    # A read is no change.
    console = Console(node)
    console.get("/console/user", user=ann.jid)
    assert ann.jid not in console.get("/console/audit").text
    assert ann.jid in console.get("/console/audit", reads="on").text


# Promise 31.
def test_a_domain_cannot_probe_for_the_blocks_of_another(node):
    ann, ben, cy = add_user(node, "ann"), add_user(node, "ben", OTHER), add_user(node, "cy", OTHER)
    sender, blocker = connect(node, ann), connect(node, ben)
    block(blocker, ann.jid)
    chat(sender, ben.jid)
    chat(blocker, ann.jid)
    chat(sender, cy.jid)
    for reason in ("sender_blocked", "recipient_blocked"):
        until_reason(node, ann.jid, reason)
    assert "blocked_by_peer" in findings(why(node, ann.jid, "--with", ben.jid))

    # The peer who blocks looks like the one who does not.
    for scopes in (SCOPES, "all"):
        own = key_for(node, scopes, "--domain", DOMAIN)
        blocking, other = (own.get("/v1/why", subject=ann.jid, peer=peer.jid) for peer in (ben, cy))
        assert reasons(blocking) == reasons(other) == []
        assert findings(blocking).keys() == findings(other).keys()
        assert [status(own, subject=subject) for subject in (ben.jid, OTHER, "remote.test")] == [403] * 3
    assert ben.jid not in log_in(node, "boss").get("/console/user", user=ann.jid).text

    theirs = key_for(node, SCOPES, "--domain", OTHER).get("/v1/why", subject=ben.jid)
    assert {"sender_blocked", "recipient_blocked"} <= set(reasons(theirs))

    # Neither does the arrival of a message tell them apart.
    connect(node, cy)
    until(lambda: reasons(why(node, ann.jid, "--with", cy.jid)) == ["written"], "the chat arrives")
    assert reasons(own.get("/v1/why", subject=ann.jid, peer=cy.jid)) == []


def test_a_domain_sees_occupants_of_other_domains_by_nickname(node):
    guest = add_user(node, "guest", OTHER)
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    Api(node).put(f"/v1/rooms/{room}", {"options": OPEN_ROOM})
    assert join(connect(node, guest), f"{room}/Puck").get("type") is None
    node.run("room", "kick", room, "Puck")
    assert until_reason(node, room, "occupant_kicked")["to"].startswith(guest.jid)

    own = key_for(node, SCOPES, "--domain", DOMAIN)
    explanation = own.get("/v1/why", subject=room)
    assert f"{room}/Puck was kicked" in [record["summary"] for record in explanation["records"]]
    assert guest.user not in json.dumps(explanation)
    assert reasons(own.get("/v1/why", subject=room, peer=guest.jid)) == []


def test_the_text_of_a_refusal_does_not_name_a_hidden_user(node):
    owner, guest = add_user(node, "owner"), add_user(node, "guest", OTHER)
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    api = Api(node)
    api.put(f"/v1/rooms/{room}", {"options": OPEN_ROOM})
    api.put(f"/v1/rooms/{room}/members/{owner.jid}", {"affiliation": "owner"})
    api.put(f"/v1/rooms/{room}/members/{guest.jid}", {"affiliation": "outcast"})
    field = "<field var='allow_subscription'><value>1</value></field>"
    form = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>"
    assert outcome(connect(node, owner).ask("set", form, room)) == "result"

    subscribe = "<subscribe xmlns='urn:xmpp:mucsub:0' nick='Puck'/>"
    assert outcome(connect(node, guest).ask("set", subscribe, room)) == "forbidden"
    until_reason(node, room, "room_refused")
    assert guest.user not in json.dumps(key_for(node, SCOPES, "--domain", DOMAIN).get("/v1/why", subject=room))


# Promise 31.
@pytest.mark.parametrize("verb", ["delete", "erase"])
def test_the_next_owner_of_a_name_sees_nothing(node, verb):
    ann, ben = add_user(node, "ann"), add_user(node, "ben")
    chat(connect(node, ann), ben.jid, "short.example")
    until_reason(node, ben.jid, "filter_dropped")

    node.run("user", verb, ann.jid, "--yes")
    assert reasons(why(node, ben.jid)) == []
    until(lambda: reasons(why(node, ann.jid)) == [], "the end of its session is forgotten too")

    # This was meant for the earlier owner.
    chat(connect(node, ben), ann.jid)
    until_reason(node, ann.jid, "no_account")
    node.add_user(ann)
    assert reasons(why(node, ann.jid)) == []


def test_an_account_that_deletes_itself_leaves_no_record(node):
    ann = add_user(node, "ann")
    client = connect(node, ann)
    chat(client, f"nobody@{DOMAIN}")
    until_reason(node, ann.jid, "no_account")

    assert outcome(client.ask("set", "<query xmlns='jabber:iq:register'><remove/></query>")) == "result"
    client.stream_error()
    until(lambda: reasons(why(node, ann.jid)) == [], "the end of its session is forgotten too")


# Promise 31.
def test_no_secret_is_in_any_output(node):
    secret = f"s3cret{secrets.token_hex(4)}"
    ann, ben, cy = (add_user(node, name) for name in ("ann", "ben", "cy"))
    room = f"{ann.user}@conference.{DOMAIN}"
    Api(node).put(f"/v1/rooms/{room}", {"options": OPEN_ROOM | {"password": f"right-{secret}"}})
    sender = connect(node, ann)
    block(connect(node, ben), ann.jid)

    for to in (ben.jid, cy.jid, f"nobody@{DOMAIN}", "someone@remote.test", room):
        chat(sender, to, f"{secret} https://{DOMAIN}/upload/{secret}/photo.jpg")
    chat(sender, cy.jid, f"short.example/{secret}")
    assert join(sender, f"{room}/Ann", f"<password>{secret}</password>").get("type") == "error"
    slot = f"<request xmlns='urn:xmpp:http:upload:0' filename='{secret}.jpg' size='{1 << 40}'/>"
    assert outcome(sender.ask("get", slot, f"upload.{DOMAIN}")) != "result"

    fail_login(node, ann._replace(password=secret))
    fail_login(node, Account(f"{secret}@{DOMAIN}", secret))
    for mechanism in ("HT-SHA-256-NONE", "OAUTHBEARER"):
        Client(node).open().begin(mechanism, f"{ann.user}\0{secret}".encode()).result()
    sender.send(f"<message to='{cy.jid}'><body>{secret} &{secret} </body></message>")

    for reason in ("sender_blocked", "filter_dropped", "room_refused", "wrong_password", "malformed_xml"):
        address = until_reason(node, ann.jid, reason)["address"]
    assert "unknown_account" in reasons(why(node))

    console = Console(node)
    outputs = [console.get("/console/room", room=room).text]
    outputs += [console.get("/console/user", user=user.jid).text for user in (ann, ben, cy)]
    for words in ((), (address,), (room,), (DOMAIN,), (ann.jid,), (ben.jid,), (cy.jid, "--with", ann.jid)):
        outputs += [node.run("why", *words), node.run("why", *words, "--json")]
    for output in outputs:
        assert secret not in output and PASSWORD not in output
