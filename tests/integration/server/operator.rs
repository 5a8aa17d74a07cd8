//! The commands of an operator, for sessions, users and rooms on all nodes.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

mod remote;

use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use althing_tests::client::{Client, Event, condition_of};
use althing_tests::cluster::TestCluster;
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::setup::binary;
use serde_json::{Value, json};

/// The command `althing` with these arguments, for the node with the configuration `config`.
fn command(config: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.args(words).env("ALTHING_CONFIG", config).stdin(Stdio::null());
    command
}

fn run(node: &TestNode, words: &[&str]) -> Output {
    command(&node.setup().file(), words).output().unwrap()
}

/// The output of a command, which must succeed without warnings.
fn stdout_of(node: &TestNode, words: &[&str]) -> String {
    let output = run(node, words);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && errors.is_empty(), "{words:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// The JSON objects in the output of a command, one per line.
fn objects(node: &TestNode, words: &[&str]) -> Vec<Value> {
    let text = stdout_of(node, &[words, &["--json"]].concat());
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The error messages of a command, which must fail.
fn refused(node: &TestNode, words: &[&str]) -> String {
    let output = run(node, words);
    assert_eq!(output.status.code(), Some(1), "{words:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// The condition and the text of the stream error that ends the client's stream.
async fn stream_error(client: &mut Client) -> (String, String) {
    loop {
        if let Event::Element(element) = client.event().await.unwrap()
            && element.name() == "error"
        {
            let text = element.children().find(|child| child.name() == "text");
            return (condition_of(&element), text.map(|text| text.text()).unwrap_or_default());
        }
    }
}

async fn body(client: &mut Client) -> String {
    let message = client.recv_until(|stanza| stanza.name() == "message").await.unwrap();
    message.children().find(|child| child.name() == "body").unwrap().text()
}

#[tokio::test]
async fn sessions_of_all_nodes_are_listed_told_and_ended() {
    let cluster = TestCluster::start(2, "").await.unwrap();
    let account = Account::fresh("alice");
    register_at(&cluster.endpoint(0), &account).await.unwrap();
    let mut phone = connect(&cluster.endpoint(0), &account, "phone").await.unwrap();
    let mut desk = connect(&cluster.endpoint(1), &account, "desk").await.unwrap();
    let mut bob = newcomer(&cluster.endpoint(1), "bob").await.unwrap();
    phone.come_online().await.unwrap();
    let alice = account.bare(phone.domain());
    let asked = cluster.node(1);

    let sessions = objects(asked, &["session", "list", &alice]);
    let field = |name: &str| sessions.iter().map(|session| session[name].clone()).collect::<Vec<_>>();
    assert_eq!(field("jid"), [desk.jid(), phone.jid()]);
    let names = [1, 0].map(|index| cluster.node(index).setup().name.clone());
    assert_eq!(field("node"), names);
    assert_eq!(field("priority"), [Value::Null, 0.into()]);
    for (name, value) in [("transport", Value::from("tcp")), ("tls", true.into()), ("detached", false.into())]
    {
        assert_eq!(field(name), [value.clone(), value], "{name}");
    }
    assert!(field("address").iter().all(|address| address.as_str().unwrap().parse::<IpAddr>().is_ok()));
    let table = stdout_of(asked, &["session", "list"]);
    let columns: Vec<_> = table.lines().map(|line| line.find("node-").or(line.find("NODE"))).collect();
    assert!(columns.len() == 4 && columns.iter().all(|column| *column == columns[0]), "{table}");

    let report = &objects(asked, &["stats"])[0];
    assert_eq!(report["users"], 2);
    let counts: Vec<_> =
        report["nodes"].as_array().unwrap().iter().map(|node| &node["figures"]["sessions"]).collect();
    assert_eq!(counts, [1, 2]);
    assert!(
        stdout_of(asked, &["stats"])
            .lines()
            .any(|line| line.split_whitespace().eq(["sessions", "3", "1", "2"]))
    );

    assert_eq!(stdout_of(asked, &["announce", "To all"]), "sent to 3 sessions\n");
    assert_eq!(stdout_of(asked, &["announce", "--user", &alice, "To her"]), "sent to 2 sessions\n");
    assert_eq!(stdout_of(asked, &["announce", "--domain", bob.domain(), "Last"]), "sent to 3 sessions\n");
    for client in [&mut phone, &mut desk] {
        assert_eq!(
            [body(client).await, body(client).await, body(client).await],
            ["To all", "To her", "Last"]
        );
    }
    assert_eq!([body(&mut bob).await, body(&mut bob).await], ["To all", "Last"]);

    let kicked = stdout_of(asked, &["session", "kick", phone.jid(), "--reason", "the phone was stolen"]);
    assert_eq!(kicked, format!("{}: 1 session ended\n", phone.jid()));
    let expected = ("policy-violation".to_owned(), "the phone was stolen".to_owned());
    assert_eq!(stream_error(&mut phone).await, expected);
    assert_eq!(stdout_of(asked, &["session", "kick", &alice]), format!("{alice}: 1 session ended\n"));
    assert_eq!(stream_error(&mut desk).await.0, "policy-violation");
    assert!(refused(asked, &["session", "kick", &alice]).contains("no such session"));
    bob.ping().await.unwrap();
}

/// A node that is down has no users who could miss the announcement, and the command must not wait for it.
#[tokio::test]
async fn a_node_that_is_down_is_left_out() {
    let mut cluster = TestCluster::start(3, "").await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    cluster.node_mut(2).kill().unwrap();
    cluster.until_settled().await.unwrap();
    assert_eq!(stdout_of(cluster.node(0), &["announce", "To all"]), "sent to 1 session\n");
    assert_eq!(body(&mut alice).await, "To all");
    let table = stdout_of(cluster.node(1), &["stats"]);
    let rows: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["ALL", "NODES", "NODE-0", "NODE-1"]);
    assert!(rows.contains(&vec!["sessions", "1", "1", "0"]), "{table}");
}

#[tokio::test]
async fn one_node_answers_and_refuses_in_words() {
    let node = TestNode::start("").await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    assert_eq!(objects(&node, &["session", "list"])[0]["jid"], alice.jid());
    let mut announce = command(&node.setup().file(), &["announce"]);
    let mut announce = announce.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    announce.stdin.take().unwrap().write_all("The server rests\nin a minute.\n".as_bytes()).unwrap();
    assert_eq!(announce.wait_with_output().unwrap().stdout, b"sent to 1 session\n");
    assert_eq!(body(&mut alice).await, "The server rests\nin a minute.");
    let mut latin = command(&node.setup().file(), &["announce"]);
    let mut latin = latin.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    latin.stdin.take().unwrap().write_all(b"one\nM\xfcnchen\n").unwrap();
    let latin_errors = String::from_utf8(latin.wait_with_output().unwrap().stderr).unwrap();
    assert!(latin_errors.contains("line 2 is not UTF-8"), "{latin_errors}");
    for (words, why) in [
        (&["session", "list", "alice@elsewhere"][..], "elsewhere is not a domain of this server"),
        (&["session", "list", "--domain", "elsewhere"], "elsewhere is not a domain of this server"),
        (&["session", "kick", "localhost"], "names no user"),
        (&["announce", " "], "the announcement is empty"),
        (&["log-level", "verbose"], "\"verbose\" is neither a level"),
    ] {
        let errors = refused(&node, words);
        assert!(errors.contains(why), "{words:?}: {errors}");
    }
    let before = stdout_of(&node, &["log-level"]);
    stdout_of(&node, &["log-level", "debug"]);
    assert_eq!(stdout_of(&node, &["log-level"]), "debug\n");
    alice.ping().await.unwrap();
    node.until_logged(&["DEBUG"]).await.unwrap();
    stdout_of(&node, &["reload"]);
    assert_eq!(stdout_of(&node, &["log-level"]), before);
}

#[tokio::test]
async fn a_reader_that_has_read_enough_is_no_error() {
    let node = TestNode::start("").await.unwrap();
    let alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    for words in [
        &["user", "list"][..],
        &["user", "list", "--json"],
        &["session", "list"],
        &["room", "list"],
        &["route", alice.jid()],
        &["cluster", "status"],
        &["stats"],
        &["log-level"],
        &["reload"],
        &["check-config"],
        &["reference", "config"],
        &["completion", "bash"],
        &["--help"],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = command(&node.setup().file(), words).stdout(writer).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && errors.is_empty(), "{words:?}: {errors}");
    }
}

/// A server that lacks an operation answers like this.
#[test]
fn an_older_server_is_named_as_such() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("admin.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        let reason = "no request that this release knows: list_sessions";
        writeln!(stream, "{{\"answer\":\"failed.1\",\"reason\":\"{reason}\"}}").unwrap();
    });
    let output = command(directory.path(), &["session", "list", "--socket"]).arg(&socket).output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("the running server is an older release"), "{errors}");
}

#[test]
fn a_missing_configuration_is_named_with_what_to_do() {
    for words in [&["run"][..], &["user", "list"], &["session", "list"], &["check-config"]] {
        let output = command(Path::new("/nowhere/althing.toml"), words).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        let named = ["/nowhere/althing.toml", "does not exist", "--config", "ALTHING_CONFIG"];
        assert!(
            output.status.code() == Some(1) && named.iter().all(|word| errors.contains(word)),
            "{errors}"
        );
    }
}

#[test]
fn bash_completes_commands_and_options() {
    let complete = |line: &str| {
        let script = format!(
            "source <({} completion bash); COMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
             _althing althing \"${{COMP_WORDS[-1]}}\" \"${{COMP_WORDS[-2]}}\"; echo \"${{COMPREPLY[@]}}\"",
            binary().unwrap().display()
        );
        let output = Command::new("bash").args(["-c", &script]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(complete("althing sess"), "session\n");
    assert_eq!(complete("althing session ki"), "kick\n");
    assert_eq!(complete("althing session list --dom"), "--domain\n");
}

#[test]
fn problems_of_a_configuration_are_data_too() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("althing.toml");
    std::fs::write(&file, "[limits]\nstanza_bytes = 1\n").unwrap();
    let output = command(&file, &["check-config", "--json"]).output().unwrap();
    assert_eq!((output.status.code(), output.stderr), (Some(1), Vec::new()));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&report["usable"], &report["problems"][0]["key"]),
        (&false.into(), &"limits.stanza_bytes".into())
    );
}

const ROOM: &str = "hall@conference.localhost";

/// Waits for a stanza whose XML contains all these parts. Attributes are in single quotes.
async fn expect_stanza(client: &mut Client, parts: &[&str]) {
    let has_parts = |xml: String| parts.iter().all(|part| xml.replace('"', "'").contains(part));
    let received = client.recv_until(|stanza| has_parts(String::from(stanza))).await;
    assert!(received.is_ok(), "{} has not received {parts:?}: {received:?}", client.jid());
}

/// Asks to enter the room.
async fn join(client: &mut Client, nick: &str, password: &str) {
    let request = format!("<x xmlns='http://jabber.org/protocol/muc'><password>{password}</password></x>");
    client.send(&format!("<presence to='{ROOM}/{nick}'>{request}</presence>")).await.unwrap();
}

async fn send_to_room(client: &mut Client, payload: &str) {
    let id = format!("id='{}'", client.fresh_id());
    client.send(&format!("<message to='{ROOM}' type='groupchat' {id}>{payload}</message>")).await.unwrap();
    expect_stanza(client, &[&id, "type='groupchat'"]).await;
}

#[tokio::test]
async fn occupants_see_the_changes_of_an_operator_on_any_node() {
    let cluster = TestCluster::start(2, "").await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    let mut bob = newcomer(&cluster.endpoint(1), "bob").await.unwrap();
    let (one, other) = (cluster.node(0), cluster.node(1));
    let created = stdout_of(one, &["room", "create", ROOM, "--owner", alice.bare(), "publicroom=false"]);
    assert_eq!(created, format!("{ROOM}: created\n"));
    join(&mut alice, "Alice", "").await;
    expect_stanza(&mut alice, &["code='110'", "affiliation='owner'"]).await;
    join(&mut bob, "Bob", "").await;
    expect_stanza(&mut bob, &["code='110'", "affiliation='none'"]).await;

    stdout_of(other, &["room", "set", ROOM, "roomname=Great hall", "whois=anyone"]);
    expect_stanza(&mut bob, &["code='104'", "code='172'"]).await;
    stdout_of(one, &["room", "affiliate", ROOM, bob.bare(), "member"]);
    expect_stanza(&mut alice, &["/Bob'", "affiliation='member'"]).await;
    stdout_of(other, &["room", "hats", ROOM, bob.bare(), "urn:example:speaker=Speaker"]);
    expect_stanza(&mut alice, &["/Bob'", "uri='urn:example:speaker'", "title='Speaker'"]).await;

    let rooms = objects(one, &["room", "list"]);
    assert_eq!(rooms, objects(other, &["room", "list"]));
    let listed = ["room", "name", "occupants", "public"].map(|field| &rooms[0][field]);
    assert_eq!(json!(listed), json!([ROOM, "Great hall", 2, false]));
    let shown = stdout_of(other, &["room", "show", ROOM]);
    let rows: Vec<Vec<_>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
    assert!(rows.contains(&vec!["publicroom", "false"]), "{shown}");
    assert!(rows.contains(&vec![bob.bare(), "member", "-", "Speaker", "-"]), "{shown}");
    assert!(rows.contains(&vec!["Bob", "participant", bob.jid()]), "{shown}");

    stdout_of(one, &["room", "hats", ROOM, bob.bare(), "--none"]);
    let presence = alice.recv_until(|stanza| stanza.name() == "presence").await.unwrap();
    assert!(!String::from(&presence).contains("Speaker"));
    stdout_of(one, &["room", "kick", ROOM, "Bob", "--reason", "Too loud"]);
    expect_stanza(&mut bob, &["type='unavailable'", "code='307'", "Too loud"]).await;
    stdout_of(other, &["room", "affiliate", ROOM, bob.bare(), "outcast"]);
    join(&mut bob, "Bob", "").await;
    expect_stanza(&mut bob, &["<forbidden"]).await;
    let destroy =
        ["room", "destroy", ROOM, "--alternative", "yard@conference.localhost", "--reason", "Moved"];
    let output = run(one, &destroy);
    let report = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && report.contains("occupants: 1"), "{report}");
    expect_stanza(&mut alice, &["<destroy", "jid='yard@conference.localhost'", "Moved"]).await;
    assert_eq!(stdout_of(other, &["room", "list", "--json"]), "");
}

#[tokio::test]
async fn room_commands_explain_mistakes_and_print_no_password_or_control_character() {
    let node = TestNode::start("").await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    let words = ["room", "create", ROOM, "--owner", alice.bare(), "roomname=\u{9b}2J", "--password-stdin"];
    let mut create = command(&node.setup().file(), &words);
    let mut create = create.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    create.stdin.take().unwrap().write_all(b"sesame\n").unwrap();
    assert!(create.wait().unwrap().success());
    join(&mut alice, "Alice", "wrong").await;
    expect_stanza(&mut alice, &["<not-authorized"]).await;
    join(&mut alice, "Alice", "sesame").await;
    expect_stanza(&mut alice, &["code='110'"]).await;
    send_to_room(&mut alice, "<subject>\u{9b}2J\u{202e}\nforged</subject>").await;
    for words in [&["list"][..], &["list", "--json"], &["show", ROOM], &["show", ROOM, "--json"]] {
        let output = stdout_of(&node, &[&["room"], words].concat());
        let escaped = if words.contains(&"--json") { "\\u009b2J" } else { "\\u{9b}2J" };
        assert!(output.is_ascii() && output.contains(escaped), "{output:?}");
        assert!(!output.contains("sesame") && !output.contains("\nforged"), "{output:?}");
    }
    let before = objects(&node, &["room", "show", ROOM]);
    assert_eq!(before[0]["subject"], "\u{9b}2J\u{202e}\nforged");

    for (words, why) in [
        (&["show", "hall"][..], "NAME@conference.localhost"),
        (&["show", "yard@conference.localhost"], "does not exist"),
        (&["create", ROOM, "--owner", alice.bare()], "already exists"),
        (&["create", "yard@conference.localhost", "--owner", "nobody@localhost"], "has no account"),
        (&["set", ROOM], "OPTION=VALUE"),
        (&["set", ROOM, "colour=red"], "use roomname, "),
        (&["set", ROOM, "membersonly=yes"], "use true or false"),
        (&["set", ROOM, "whois=all"], "use one of moderators, anyone"),
        (&["set", ROOM, "roomsecret=sesame"], "--password-stdin"),
        (&["set", ROOM, "--password-stdin"], "the password is empty"),
        (&["set", ROOM, "roomname=\u{1b}"], "U+001B"),
        (&["affiliate", ROOM, "bob", "member"], "user@domain"),
        (&["affiliate", ROOM, alice.bare(), "none"], "owner"),
        (&["hats", ROOM, "bob@localhost", "urn:a=A"], "only members"),
        (&["hats", ROOM, alice.bare(), "urn:a=\u{ffff}"], "U+FFFF"),
        (&["kick", ROOM, "Alice", "--reason", "\u{7}"], "U+0007"),
    ] {
        let errors = refused(&node, &[&["room"], words].concat());
        assert!(errors.contains(why) && !errors.contains("sesame"), "{words:?}: {errors}");
    }
    assert_eq!(objects(&node, &["room", "show", ROOM]), before);
    assert!(!node.log().contains("sesame"));
}

#[tokio::test]
async fn a_persistent_room_survives_a_restart_and_a_restore() {
    let mut node = TestNode::start("").await.unwrap();
    let account = Account::fresh("alice");
    register_at(&node.endpoint(), &account).await.unwrap();
    let mut alice = connect(&node.endpoint(), &account, "phone").await.unwrap();
    stdout_of(&node, &["room", "create", ROOM, "--owner", alice.bare(), "roomname=Great hall"]);
    stdout_of(&node, &["room", "hats", ROOM, alice.bare(), "urn:example:speaker=Speaker"]);
    join(&mut alice, "Before", "").await;
    expect_stanza(&mut alice, &["code='110'"]).await;
    send_to_room(&mut alice, "<subject>The law</subject>").await;
    send_to_room(&mut alice, "<body>We meet at dawn</body>").await;
    // One of the largest rows of a backup.
    let photo = "AAAA".repeat(60_000);
    let vcard = format!("<vCard xmlns='vcard-temp'><PHOTO><BINVAL>{photo}</BINVAL></PHOTO></vCard>");
    alice.send(&format!("<iq type='set' id='v' to='{ROOM}'>{vcard}</iq>")).await.unwrap();
    expect_stanza(&mut alice, &["id='v'", "type='result'"]).await;

    let file = node.setup().file().with_file_name("backup");
    assert!(run(&node, &["backup", file.to_str().unwrap()]).status.success());
    let restored = TestNode::start("").await.unwrap();
    assert!(run(&restored, &["restore", file.to_str().unwrap()]).status.success());
    node.kill().unwrap();
    node.restart().await.unwrap();

    for node in [&node, &restored] {
        let mut alice = connect(&node.endpoint(), &account, "desk").await.unwrap();
        join(&mut alice, "After", "").await;
        expect_stanza(&mut alice, &["code='110'", "affiliation='owner'", "title='Speaker'"]).await;
        expect_stanza(&mut alice, &["We meet at dawn", "<delay"]).await;
        expect_stanza(&mut alice, &["<subject>The law"]).await;
        let query = format!("<iq type='set' id='q' to='{ROOM}'><query xmlns='urn:xmpp:mam:2'/></iq>");
        alice.send(&query).await.unwrap();
        expect_stanza(&mut alice, &["<forwarded", "We meet at dawn"]).await;
        let room = &objects(node, &["room", "list"])[0];
        assert_eq!(room["name"], "Great hall");
        // The occupant from before has no session any more.
        if room["occupants"] != 1 {
            expect_stanza(&mut alice, &["/Before'", "type='unavailable'"]).await;
        }
        alice
            .send(&format!("<iq type='get' id='v' to='{ROOM}'><vCard xmlns='vcard-temp'/></iq>"))
            .await
            .unwrap();
        expect_stanza(&mut alice, &["id='v'", &photo]).await;
    }
}
