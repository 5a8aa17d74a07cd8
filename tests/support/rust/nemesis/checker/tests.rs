//! Tests of the checker with hand-written logs: valid ones, and one for each kind of violation.

use super::*;

const RULES: Rules<'_> = Rules { settle_ms: 1_000, faults: &[] };
const ALICE: usize = 0;
const BOB: usize = 1;

/// The message number `count` from alice to bob.
fn to_bob(count: u64) -> Number {
    Number { from: ALICE, to: BOB, count }
}

fn sent(count: u64) -> Entry {
    Entry::Sent(Some(to_bob(count)))
}

fn got(count: u64, id: &str) -> Entry {
    Entry::Received(to_bob(count), (!id.is_empty()).then(|| id.to_owned()))
}

fn reported(handled: u32) -> Entry {
    Entry::Handled(CountSource::Answer, handled)
}

/// A log whose entries have the given times in milliseconds.
fn log(entries: impl IntoIterator<Item = (u64, Entry)>) -> Log {
    Log(entries.into_iter().collect())
}

/// A log whose entries all have the same time.
fn at_once(entries: impl IntoIterator<Item = Entry>) -> Log {
    log(entries.into_iter().map(|entry| (0, entry)))
}

fn violations(alice: Log, bob: Log) -> Vec<Violation> {
    check(&[alice, bob], RULES).1
}

/// Alice has sent two messages, and both were acknowledged.
fn alice() -> Log {
    at_once([Entry::Enabled, Entry::Sent(None), sent(1), sent(2), reported(3)])
}

#[test]
fn what_is_acknowledged_and_arrives_is_fine() {
    let bob = at_once([Entry::Enabled, got(1, "a"), got(2, "b"), Entry::Acknowledged, Entry::Confirmed]);
    let (figures, violations) = check(&[alice(), bob], RULES);
    assert_eq!(violations, []);
    let expected = Figures { acknowledged: 2, delivered: 2, ..Figures::default() };
    assert_eq!(figures, expected);
    assert!(figures.to_string().ends_with("acknowledged 2 delivered 2 repeated 0 twice 0 lost 0"));
}

/// The server acknowledges before the commit, and the node fails in between.
#[test]
fn what_is_acknowledged_and_never_arrives_is_lost() {
    let bob = || at_once([Entry::Enabled, got(1, "a")]);
    let (figures, found) = check(&[alice(), bob()], RULES);
    assert_eq!((found, figures.lost), (vec![Violation::Lost(to_bob(2))], 1));
    // The same if the number comes with `<failed/>`.
    let failed =
        at_once([Entry::Enabled, sent(1), sent(2), Entry::Broke, Entry::Handled(CountSource::Failed, 2)]);
    assert_eq!(violations(failed, bob()), [Violation::Lost(to_bob(2))]);
    // Messages that were not acknowledged, or returned with an error, do not have to arrive.
    let unserved = at_once([Entry::Enabled, sent(1), sent(2), reported(1)]);
    assert_eq!(violations(unserved, bob()), []);
    let refused = at_once([Entry::Enabled, sent(1), sent(2), reported(2), Entry::Refused(to_bob(2))]);
    assert_eq!(violations(refused, bob()), []);
    // The number of handled stanzas refers to the stanzas of the current stream, in their order.
    let again = at_once([
        Entry::Enabled,
        sent(1),
        sent(2),
        reported(1),
        Entry::Broke,
        Entry::Handled(CountSource::Failed, 1),
        Entry::Enabled,
        Entry::Sent(None),
        sent(2),
        reported(1),
    ]);
    assert_eq!(violations(again, bob()), []);
}

/// If the server deletes pending messages too early, unacknowledged ones are lost. If it never deletes them, they are
/// delivered again and again.
#[test]
fn a_repetition_needs_a_reason() {
    let twice = |between: Vec<(u64, Entry)>| {
        let first = [(0, Entry::Enabled), (0, got(1, "a")), (0, got(2, "b"))];
        let last = [(9_000, got(1, "a")), (9_000, got(2, "b"))];
        violations(alice(), log(first.into_iter().chain(between).chain(last)))
    };
    let both = [Violation::Again(to_bob(1)), Violation::Again(to_bob(2))];
    // A repetition is not permitted on the same stream, also if it was resumed.
    assert_eq!(twice(vec![]), both);
    assert_eq!(twice(vec![(0, Entry::Broke), (0, Entry::Handled(CountSource::Resumed, 0))]), both);
    // On another stream it is permitted, because the server did not know that the messages had arrived.
    let anew = || [(5_000, Entry::Broke), (5_000, Entry::Enabled)];
    assert_eq!(twice(anew().into()), []);
    let acknowledged = |at| vec![(at, Entry::Acknowledged), (at, Entry::Confirmed)];
    // The server knew it, but may not have stored it yet.
    assert_eq!(twice([acknowledged(4_500), anew().into()].concat()), []);
    // The server has known it for a long time.
    assert_eq!(twice([acknowledged(2_000), anew().into()].concat()), both);
    // The server knew it, but could not store it because of a fault.
    let faulty = |faults: &[(u64, u64)]| {
        let first = vec![(0, Entry::Enabled), (0, got(1, "a")), (0, got(2, "b"))];
        let last = vec![(9_000, got(1, "a")), (9_000, got(2, "b"))];
        let bob = log([first, acknowledged(2_000), anew().into(), last].concat());
        check(&[alice(), bob], Rules { faults, ..RULES }).1
    };
    assert_eq!(faulty(&[(0, 500), (2_500, 6_000)]), []);
    assert_eq!(faulty(&[(3_500, 6_000)]), both);
    assert_eq!(faulty(&[(0, 3_500)]), both);
    // An unconfirmed acknowledgement may have been lost with the connection.
    assert_eq!(twice([vec![(2_000, Entry::Acknowledged)], anew().into()].concat()), []);
    // A resumption also contains the number of received stanzas.
    let resumed = vec![(1_000, Entry::Broke), (2_000, Entry::Handled(CountSource::Resumed, 0))];
    let (figures, found) = {
        let first = vec![(0, Entry::Enabled), (0, got(1, "a")), (0, got(2, "b"))];
        let later = vec![(9_000, Entry::Broke), (9_000, Entry::Enabled), (9_000, got(1, "a"))];
        check(&[alice(), log([first, resumed, later].concat())], RULES)
    };
    assert_eq!((figures.repeated, figures.resumed), (1, 1));
    // The connection on which the messages arrived ended before the server knew it, so there is no time to compare.
    assert_eq!(found, []);
}

/// The number of handled stanzas is not stored in the commit of the message: the sender sends it again, or the reported
/// number decreases.
#[test]
fn a_second_id_needs_a_sender_that_did_not_ask() {
    let bob = || at_once([Entry::Enabled, got(1, "a"), got(2, "b"), got(2, "c")]);
    assert_eq!(violations(alice(), bob()), [Violation::Doubled(to_bob(2))]);
    let again = |source: Option<Entry>| {
        let stream = [Entry::Enabled, sent(1), sent(2), reported(1), Entry::Broke];
        at_once(stream.into_iter().chain(source).chain([Entry::Enabled, sent(2), reported(1)]))
    };
    assert_eq!(violations(again(None), bob()), []);
    let failed = |handled| again(Some(Entry::Handled(CountSource::Failed, handled)));
    assert_eq!(
        violations(failed(1), bob()),
        [Violation::Doubled(to_bob(2))],
        "the server had said that it had none"
    );
    let less = Violation::WrongCount { of: ALICE, reported: 0, least: 1, most: 2 };
    assert_eq!(violations(failed(0), bob()), [Violation::Doubled(to_bob(2)), less]);
    let forgotten = Violation::Forgotten { of: ALICE, reported: 1 };
    assert_eq!(violations(again(Some(Entry::Forgotten)), bob()), [forgotten]);
    // Without ids, the copies cannot be distinguished.
    let bare = || at_once([Entry::Enabled, got(1, ""), got(2, ""), got(2, "")]);
    assert_eq!(violations(failed(1), bare()), []);
    assert_eq!(violations(alice(), bare()), [Violation::Again(to_bob(2))]);
}

#[test]
fn the_archive_has_what_was_received_in_the_same_order() {
    let archive = |ids: &[(u64, &str)]| {
        let archived = ids.iter().map(|(count, id)| Entry::Archived(to_bob(*count), (*id).to_owned()));
        at_once([Entry::Enabled, got(1, "a"), got(2, "b"), got(1, "a")].into_iter().chain(archived))
    };
    let found = |ids: &[(u64, &str)]| {
        let mut found = violations(alice(), archive(ids));
        // The repetition on the same stream is not the subject of this test.
        found.retain(|violation| *violation != Violation::Again(to_bob(1)));
        found
    };
    assert_eq!(found(&[(1, "a"), (2, "b")]), []);
    assert_eq!(found(&[(2, "b"), (1, "a")]), [Violation::OtherOrder(to_bob(2))]);
    assert_eq!(found(&[(1, "a")]), [Violation::NotArchived(to_bob(2))]);
    assert_eq!(found(&[(1, "a"), (2, "b"), (2, "c")]), [Violation::Missed(to_bob(2))]);
}

#[test]
fn the_server_counts_what_was_sent() {
    let bob = || at_once([Entry::Enabled, got(1, "a")]);
    let alice = |words: Vec<Entry>| at_once([Entry::Enabled, sent(1)].into_iter().chain(words));
    let wrong = |reported, least, most| vec![Violation::WrongCount { of: ALICE, reported, least, most }];
    assert_eq!(violations(alice(vec![reported(2)]), bob()), wrong(2, 0, 1));
    assert_eq!(violations(alice(vec![reported(1), reported(0)]), bob()), wrong(0, 1, 1));
    let resumed = vec![reported(1), Entry::Broke, Entry::Handled(CountSource::Resumed, 0)];
    assert_eq!(violations(alice(resumed), bob()), wrong(0, 1, 1));
    // Stanzas other than messages are counted too, also if their node fails.
    let ping = |handled| {
        let words =
            [Entry::Sent(None), reported(2), Entry::Broke, Entry::Handled(CountSource::Failed, handled)];
        alice(words.into())
    };
    assert_eq!(violations(ping(2), bob()), []);
    assert_eq!(violations(ping(1), bob()), wrong(1, 2, 2));
    // The server can forget a stream of which it has not acknowledged anything.
    assert_eq!(violations(alice(vec![Entry::Broke, Entry::Forgotten]), bob()), []);
}

#[test]
fn each_pair_keeps_its_order_across_all_streams() {
    let late = || vec![Violation::OutOfOrder { late: to_bob(1), before: to_bob(2) }];
    assert_eq!(violations(alice(), at_once([Entry::Enabled, got(2, "b"), got(1, "a")])), late());
    let moved = [Entry::Enabled, got(2, "b"), Entry::Broke, Entry::Enabled, got(1, "a"), got(2, "b")];
    assert_eq!(violations(alice(), at_once(moved)), late());
    let repeated = [Entry::Enabled, got(1, "a"), got(2, "b"), Entry::Broke, Entry::Enabled, got(1, "a")];
    assert_eq!(violations(alice(), at_once(repeated)), []);
}

#[test]
fn what_is_for_others_or_was_never_written_is_found() {
    let bob = at_once([Entry::Enabled, got(1, "a"), got(2, "b"), got(7, "x")]);
    assert_eq!(violations(alice(), bob), [Violation::Stray(to_bob(7))]);
    let own = at_once([Entry::Enabled, sent(1), got(1, "a")]);
    assert_eq!(violations(own, at_once([])), [Violation::Stray(to_bob(1))]);
}
