//! Tests of BOSH sessions. Many inputs are cases that users of other servers have reported.

use std::collections::BTreeMap;
use std::time::Duration;

use minidom::Element;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Answer, Condition, Head, MAX_WAIT, Session};
use crate::ns;
use crate::stream::Framing;
use crate::stream::error::{StreamCondition, StreamError};
use crate::time::Timestamp;
use crate::xml::limits::Limits;
use crate::xml::own;

const INACTIVITY: Duration = Duration::from_mins(1);
const USUAL: &str = "ver='1.6' wait='30' hold='1'";

/// A bound session whose first request, with the `rid` 10, is answered.
struct Test {
    session: Session<u64>,
    now: Timestamp,
    created: Element,
}

fn body(rid: u64, attributes: &str, payload: &str) -> String {
    format!("<body xmlns='{}' rid='{rid}' {attributes}>{payload}</body>", ns::BOSH)
}

fn parse(answer: &Answer) -> Element {
    own::read(&answer.body).unwrap()
}

/// The requester, and the status, attributes and children of its answer.
fn summary((requester, answer): &(u64, Answer)) -> String {
    let element = parse(answer);
    let mut words = vec![requester.to_string()];
    words.extend((answer.status != 200).then(|| answer.status.to_string()));
    words.extend(["type", "condition"].into_iter().filter_map(|name| element.attr(name).map(str::to_owned)));
    for name in ["ack", "report"] {
        words.extend(element.attr(name).map(|value| format!("{name}={value}")));
    }
    words.extend(element.children().map(Element::name).filter(|name| *name != "text").map(str::to_owned));
    words.join(" ")
}

impl Test {
    fn new(attributes: &str) -> Test {
        let request = format!("<?xml version='1.0' encoding='UTF-8'?>{}\n", body(10, attributes, ""));
        let (head, now) = (Head::read(request.as_bytes()).unwrap(), Timestamp::from_millis(0));
        let request = (10, head, request.as_bytes());
        let mut session = Session::new("s", INACTIVITY, request, Limits::BEFORE_LOGIN, now).unwrap();
        assert!(session.advance(now).is_empty(), "the first answer waits for the features");
        assert!(session.read(usize::MAX).starts_with(b"<open "));
        session.write(b"<stream:features/>\0");
        let created = parse(&session.advance(now)[0].1);
        session.set_bound();
        Test { session, now, created }
    }

    fn answers(&mut self) -> String {
        self.session.advance(self.now).iter().map(summary).collect::<Vec<_>>().join(", ")
    }

    fn post_as(&mut self, requester: u64, request: &str) -> String {
        self.session.receive(requester, request.as_bytes(), Limits::AFTER_LOGIN, self.now);
        self.answers()
    }

    fn post(&mut self, rid: u64, attributes: &str, payload: &str) -> String {
        self.post_as(rid, &body(rid, attributes, payload))
    }

    fn write(&mut self, element: &str) -> String {
        let mut bytes = Vec::new();
        Framing::Bosh.write(element.as_bytes(), &mut bytes);
        assert_eq!(bytes.len(), Framing::Bosh.length(element.as_bytes()));
        assert_eq!(self.session.write(&bytes), bytes.len());
        self.answers()
    }

    fn wait(&mut self, seconds: u64) -> String {
        self.now = self.now.after(Duration::from_secs(seconds));
        self.answers()
    }

    fn read(&mut self) -> String {
        String::from_utf8(self.session.read(usize::MAX).to_vec()).unwrap().trim().to_owned()
    }
}

#[test]
fn the_server_lowers_what_a_client_asks_for() {
    for (asked, expected) in [
        ("hold='2' ack='0' wait='3600' ver='1.6' route='xmpp:a:1' secure='false'", "45 1 2 1.6 - -"),
        ("hold='1' ack='1' wait='20' ver='1.100'", "20 1 2 1.11 10 -"),
        ("hold='0' wait='20' ver='1.9'", "0 0 1 1.9 - 2"),
        ("", "45 1 2 1.11 - -"),
    ] {
        let created = Test::new(asked).created;
        let values = ["wait", "hold", "requests", "ver", "ack", "polling"];
        assert_eq!(values.map(|name| created.attr(name).unwrap_or("-")).join(" "), expected, "{asked}");
        assert!(created.attr("sid") == Some("s") && created.has_child("features", ns::STREAM));
    }
}

#[test]
fn stanzas_have_their_namespace_in_both_directions() {
    let mut test = Test::new(USUAL);
    let payload = "<message><body>a</body><p:x/></message> <iq xmlns='jabber:client'/>";
    test.post(11, "xmlns:p='urn:p'", payload);
    assert_eq!(test.read(), "<message><body>a</body><x xmlns='urn:p'/></message><iq/>");
    let mut bytes = Vec::new();
    Framing::Bosh.write(b"<iq id='1'/>", &mut bytes);
    test.session.write(&bytes);
    let answer = test.session.advance(test.now).remove(0).1;
    assert!(parse(&answer).has_child("iq", ns::CLIENT));
}

#[test]
fn a_restart_keeps_the_domain_and_its_payload() {
    let mut test = Test::new("ver='1.6' to='a.example'");
    test.post(11, "xmlns:x='urn:xmpp:xbosh' x:restart='1'", "<iq/>");
    assert_eq!(test.read(), format!("<open xmlns='{}' version='1.0' to='a.example'/><iq/>", ns::FRAMING));
}

#[test]
fn a_request_waits_for_the_one_before_but_not_for_ever() {
    let mut test = Test::new(USUAL);
    assert_eq!(test.post(12, "", "<b/>"), "");
    assert_eq!(test.read(), "");
    assert_eq!(test.post(11, "", "<a/>"), "11");
    assert_eq!(test.read(), "<a/><b/>");
    assert_eq!(test.post(14, "", ""), "");
    assert_eq!(test.wait(30), "12");
    assert_eq!(test.wait(15), "14 terminate item-not-found");
    assert!(test.session.is_exhausted());
}

#[test]
fn a_rid_outside_the_window_ends_the_session() {
    for (creation, rid, expected) in [
        (USUAL, 13, "13 terminate item-not-found"),
        (USUAL, 9, "9 terminate item-not-found"),
        ("wait='30'", 13, "13 404 terminate item-not-found"),
    ] {
        assert_eq!(Test::new(creation).post(rid, "", ""), expected);
    }
    assert_eq!(Test::new(USUAL).post(13, "type='terminate'", ""), "");
}

#[test]
fn a_repeated_request_gets_the_same_answer_unless_it_has_other_stanzas() {
    let mut test = Test::new(USUAL);
    let request = body(11, "", "<a/>");
    assert_eq!(test.post_as(1, &request), "");
    assert_eq!(test.post_as(2, &request), "1 error");
    assert_eq!(test.write("<message/>"), "2 message");
    assert_eq!(test.post_as(3, &request), "3 message");
    assert_eq!(test.read(), "<a/>");
    assert!(!test.session.is_delivered());
    assert_eq!(test.post(12, "", ""), "");
    assert!(test.session.is_delivered());
    assert_eq!(test.post(11, "", "<b/>"), "12 terminate item-not-found, 11 terminate item-not-found");
}

#[test]
fn a_page_that_is_loaded_again_can_use_its_last_rid_for_new_stanzas() {
    let mut test = Test::new(USUAL);
    test.post_as(1, &body(11, "", ""));
    test.session.abandon(&1, test.now);
    assert_eq!(test.post_as(2, &body(11, "", "<a/>")), "");
    // Behind a proxy, the server may not notice that the page is gone.
    assert_eq!(test.post_as(3, &body(11, "", "<b/>")), "2 error");
    assert_eq!(test.write("<message/>"), "3 message");
    assert_eq!(test.post_as(4, &body(11, "", "<c/>")), "4 message");
    assert_eq!(test.post_as(5, &body(11, "", "<c/>")), "5 message");
    assert_eq!(test.read(), "<a/><b/><c/>");
}

#[test]
fn a_lost_connection_gets_no_data_and_does_not_keep_the_session() {
    let mut test = Test::new(USUAL);
    test.post(11, "", "");
    test.session.abandon(&11, test.now);
    assert_eq!(test.write("<message/>"), "");
    assert_eq!(test.post(12, "", ""), "12 message");
    test.post(13, "", "");
    test.session.abandon(&13, test.now);
    assert_eq!(test.session.deadline(), Some(test.now.after(INACTIVITY)));
    test.wait(59);
    assert!(!test.session.is_ended());
    test.wait(1);
    assert!(test.session.is_over(test.now));
}

#[test]
fn a_pause_is_answered_on_its_own_connection_without_data() {
    let mut test = Test::new(USUAL);
    test.post(11, "", "");
    test.session.write(b"<message/>\0");
    assert_eq!(test.post(12, "pause='60'", ""), "11, 12");
    test.wait(59);
    assert_eq!(test.post(13, "", ""), "13 message");
}

#[test]
fn acknowledgements_report_a_missing_answer() {
    let mut test = Test::new("ver='1.11' ack='1'");
    test.post(11, "", "");
    assert_eq!(test.post(12, "ack='10'", "<a/>"), "11 ack=12");
    assert_eq!(test.write("<message/>"), "12 message");
    assert_eq!(test.post(13, "ack='11'", "<a/>"), "13 report=12");
    assert!(!test.session.is_delivered());
    test.post(14, "", "");
    assert!(test.session.is_delivered());
}

#[test]
fn polling_may_be_frequent_only_while_there_is_data() {
    let mut test = Test::new("ver='1.6' hold='0'");
    assert_eq!(test.post(11, "", ""), "11");
    test.wait(2);
    test.write("<message/>");
    assert_eq!(test.post(12, "", ""), "12 message");
    assert_eq!(test.post(13, "", ""), "13");
    assert_eq!(test.post(14, "", ""), "14 terminate policy-violation");
}

#[test]
fn the_client_ends_after_its_payload_and_the_server_after_its_stanzas() {
    let mut test = Test::new(USUAL);
    test.post(11, "", "");
    assert_eq!(test.post(12, "type='terminate'", "<presence/>"), "11 terminate, 12");
    assert!(!test.session.is_exhausted());
    assert_eq!(test.read(), format!("<presence/><close xmlns='{}'/>", ns::FRAMING));
    for (error, expected) in [
        (None, "terminate"),
        (Some(StreamCondition::Conflict), "terminate remote-stream-error error"),
        (Some(StreamCondition::SystemShutdown), "terminate system-shutdown error"),
    ] {
        let mut test = Test::new(USUAL);
        test.write("<message/>");
        test.session.write(&Framing::Bosh.closing_bytes(error.map(StreamError::from).as_ref()));
        test.session.lose_stream();
        assert_eq!(test.post(11, "", ""), "11 message");
        assert_eq!(test.post(12, "", ""), format!("12 {expected}"));
        assert_eq!(test.post(12, "", ""), format!("12 {expected}"));
    }
}

#[test]
fn requests_wait_for_a_stream_that_does_not_read() {
    let mut test = Test::new(USUAL);
    test.post(11, "", &format!("<a>{}</a>", "x".repeat(70_000)));
    assert_eq!(test.post(12, "", "<b/>"), "");
    assert_eq!(test.wait(MAX_WAIT.as_secs()), "11, 12 503 error");
    assert!(test.read().ends_with("</a>"));
    assert_eq!(test.post(12, "", "<b/>"), "");
    assert_eq!(test.read(), "<b/>");
}

#[test]
fn no_part_of_an_invalid_request_counts() {
    let prefix = format!("xmlns:p='{}'", "n".repeat(250));
    for (request, condition) in [
        (body(11, "", "<a/><b>"), "bad-request"),
        (body(11, "", "<a/>text"), "bad-request"),
        (body(11, "", "<a/><!-- -->"), "bad-request"),
        (body(11, "", "<a/>") + "<b/>", "bad-request"),
        (body(11, "wait='-1'", "<a/>"), "bad-request"),
        (body(11, "", &["<a>".repeat(65), "</a>".repeat(65)].concat()), "policy-violation"),
        (body(11, "", &" ".repeat(600_000)), "policy-violation"),
        (body(11, &prefix, &"<p:a/>".repeat(3_000)), "policy-violation"),
        (
            body(11, &prefix, &format!("<message>{}</message>", "<p:a/>".repeat(3_000)).repeat(3)),
            "policy-violation",
        ),
    ] {
        let mut test = Test::new(USUAL);
        assert_eq!(test.post_as(11, &request), format!("11 terminate {condition}"));
        assert_eq!(test.read(), "");
    }
    assert_eq!(Head::read(body(1 << 53, "", "").as_bytes()).unwrap_err().condition, Condition::BadRequest);
}

#[test]
fn the_stream_reads_as_many_bytes_as_a_skipped_stanza_had() {
    for text in ["x".repeat(300_000), format!("<![CDATA[{}]]>", "&".repeat(200_000))] {
        let payload = format!("<message>{text}</message><a/>");
        let mut test = Test::new(USUAL);
        test.post(11, "", &payload);
        let read = test.session.read(usize::MAX);
        assert!(read.starts_with(b"<message><skipped ") && read.ends_with(b" <a/>"));
        assert_eq!(read.len(), payload.len());
    }
}

/// A client that follows the rules, on a network that delays, repeats and loses requests and answers.
struct Network {
    test: Test,
    /// The `rid` of each copy of a request. Its position is its requester.
    copies: Vec<u64>,
    /// Copies that have not arrived.
    on_their_way: Vec<u64>,
    /// The ids of the stanzas in the answer that the client has got for each `rid`.
    answered: BTreeMap<u64, Vec<String>>,
    last_rid: u64,
    read: String,
}

impl Network {
    fn open(&self) -> Vec<u64> {
        (11..=self.last_rid).filter(|rid| !self.answered.contains_key(rid)).collect()
    }

    fn send(&mut self, rid: u64) {
        self.on_their_way.push(self.copies.len() as u64);
        self.copies.push(rid);
    }

    fn send_new(&mut self) {
        if self.open().first().is_none_or(|oldest| *oldest == self.last_rid) {
            self.last_rid += 1;
            self.send(self.last_rid);
        }
    }

    fn arrive(&mut self, choice: usize) {
        if self.on_their_way.is_empty() {
            return;
        }
        let requester = self.on_their_way.remove(choice % self.on_their_way.len());
        let rid = self.copies[requester as usize];
        // A client closes the other connections of a request that is answered.
        if !self.answered.contains_key(&rid) {
            let request = body(rid, "", &format!("<m id='{rid}'/>"));
            self.test.session.receive(requester, request.as_bytes(), Limits::AFTER_LOGIN, self.test.now);
        }
    }

    fn advance(&mut self, loses_answers: bool) {
        for (requester, answer) in self.test.session.advance(self.test.now) {
            let answer = parse(&answer);
            assert_ne!(answer.attr("type"), Some("terminate"));
            if !loses_answers && answer.attr("type").is_none() {
                let ids: Vec<String> =
                    answer.children().map(|child| child.attr("id").unwrap().to_owned()).collect();
                let first =
                    self.answered.entry(self.copies[requester as usize]).or_insert_with(|| ids.clone());
                assert_eq!(*first, ids);
            }
        }
        let read = self.test.read();
        self.read.push_str(&read);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(124),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn stanzas_arrive_once_and_in_order_on_any_network(
        steps in prop::collection::vec((0..6_u8, 0..64_usize, prop::bool::weighted(0.3)), 0..80),
    ) {
        let mut network = Network {
            test: Test::new(USUAL),
            copies: Vec::new(),
            on_their_way: Vec::new(),
            answered: BTreeMap::new(),
            last_rid: 10,
            read: String::new(),
        };
        let mut written = Vec::new();
        for (step, choice, loses_answers) in steps {
            let open = network.open();
            match step {
                0 => network.send_new(),
                1 if !open.is_empty() => network.send(open[choice % open.len()]),
                2 => network.test.session.abandon(&(choice as u64 % 16), network.test.now),
                3 => {
                    network.test.session.write(format!("<m id='{}'/>\0", written.len()).as_bytes());
                    written.push(written.len().to_string());
                }
                _ => network.arrive(choice),
            }
            network.advance(loses_answers);
        }
        // The network recovers.
        for _ in 0..3 {
            network.send_new();
            for rid in network.open() {
                network.send(rid);
            }
            while !network.on_their_way.is_empty() {
                network.arrive(0);
                network.advance(false);
            }
        }
        let sent: String = (11..=network.last_rid).map(|rid| format!("<m id='{rid}'/>")).collect::<Vec<_>>().concat();
        prop_assert_eq!(network.read, sent);
        prop_assert_eq!(network.answered.into_values().flatten().collect::<Vec<_>>(), written);
    }

    #[test]
    fn a_damaged_request_is_held_or_ends_the_session(at in 0..200_usize, byte in any::<u8>(), is_cut in any::<bool>()) {
        let mut request = body(11, "sid='s' ack='10'", "<message><body>a &amp; b</body></message>").into_bytes();
        let at = at % request.len();
        request[at] = byte;
        request.truncate(if is_cut { at } else { usize::MAX });
        let mut test = Test::new(USUAL);
        test.session.receive(11, &request, Limits::AFTER_LOGIN, test.now);
        test.answers();
        let read = test.read();
        prop_assert!(test.session.is_ended() || !is_cut);
        prop_assert!(read.is_empty() || own::read(read.as_bytes()).is_ok());
    }
}
