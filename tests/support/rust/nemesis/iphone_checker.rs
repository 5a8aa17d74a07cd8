//! PURE: checks what the users of the [iPhones](super::iphones) see.
//!
//! - Each acknowledged chat is shown, unless its sender got an error.
//! - An archived chat is shown once, however often its sender has resent it. Other chats have no id by which to discard a repetition.
//! - The server does not take part in a fast, endless exchange of `<r/>` and `<a/>`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::log::Number;

/// One in this many chats is not archived (XEP-0334), so only the inbox has it.
const UNARCHIVED_INTERVAL: u64 = 5;
/// This many consecutive responses without progress are a loop, if they arrive within [`LOOP_MS`].
const LOOP_RESPONSES: usize = 12;
const LOOP_MS: u64 = 2_000;

/// Whether a chat may be archived.
pub fn is_archived(chat: Number) -> bool {
    !chat.count.is_multiple_of(UNARCHIVED_INTERVAL)
}

/// An action or an observation of a phone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The phone has authenticated at the node with this number.
    Connected(usize),
    /// A new stream begins, with a purge.
    Bound,
    /// The stream continues.
    Resumed,
    /// The archive has no more pages.
    CaughtUp,
    /// The phone sends a chat for the first time on this stream.
    Sent(Number),
    /// The server has handled more stanzas, among them these chats.
    Acknowledged(Vec<Number>),
    /// The server has repeated its count, although stanzas are unacknowledged.
    NoProgress,
    /// A chat has returned with an error.
    Refused(Number),
    /// The user sees a chat.
    Shown(Number),
    /// The app is suspended, with its connection open.
    Frozen,
    /// The connection has ended, with this error if the phone did not close it.
    Disconnected(Option<String>),
}

/// A violation of a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    /// The chat was acknowledged, but is not shown.
    Unseen(Number),
    /// The chat is shown more than once.
    ShownTwice(Number),
    /// The server has kept repeating its count without a pause.
    RequestLoop {
        /// The phone that has asked.
        phone: usize,
        /// When its first loop began.
        at_ms: u64,
    },
}

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Number of streams, and so of purges.
    pub streams: usize,
    /// Number of different chats that are shown.
    pub shown: usize,
    /// The violations.
    pub violations: Vec<Violation>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "streams {} shown {} breaches {}", self.streams, self.shown, self.violations.len())
    }
}

/// Checks the events of all phones, which have their times in milliseconds.
pub fn check(logs: &[Vec<(u64, Event)>]) -> Report {
    let mut report = Report::default();
    let mut acknowledged = BTreeSet::<Number>::new();
    let mut refused = BTreeSet::new();
    let mut shown = BTreeMap::<Number, usize>::new();
    for (phone, log) in logs.iter().enumerate() {
        for (_, event) in log {
            match event {
                Event::Bound => report.streams += 1,
                Event::Acknowledged(chats) => acknowledged.extend(chats),
                Event::Refused(chat) => refused.extend([*chat]),
                Event::Shown(chat) if chat.to == phone => *shown.entry(*chat).or_default() += 1,
                _ => {}
            }
        }
        report.violations.extend(find_loop(log).map(|at_ms| Violation::RequestLoop { phone, at_ms }));
    }
    let unseen = acknowledged.difference(&refused).filter(|chat| !shown.contains_key(*chat));
    report.violations.extend(unseen.copied().map(Violation::Unseen));
    let repeated = shown.iter().filter(|(chat, times)| **times > 1 && is_archived(**chat));
    report.violations.extend(repeated.map(|(chat, _)| Violation::ShownTwice(*chat)));
    report.shown = shown.len();
    report
}

fn find_loop(log: &[(u64, Event)]) -> Option<u64> {
    log.split(|(_, event)| matches!(event, Event::Acknowledged(_) | Event::Connected(_))).find_map(|stall| {
        let times: Vec<u64> =
            stall.iter().filter(|(_, event)| *event == Event::NoProgress).map(|(at, _)| *at).collect();
        times.windows(LOOP_RESPONSES).find(|run| run[LOOP_RESPONSES - 1] - run[0] < LOOP_MS).map(|run| run[0])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_chats_are_shown_and_archived_ones_only_once() {
        let chats = [1, 2, 3, 4, UNARCHIVED_INTERVAL].map(|count| Number { from: 0, to: 1, count });
        let [seen, unseen, refused, twice, unarchived] = chats;
        let sender = vec![(0, Event::Acknowledged(chats.to_vec())), (0, Event::Refused(refused))];
        let recipient = [seen, twice, twice, unarchived, unarchived].map(|chat| (0, Event::Shown(chat)));
        assert_eq!(
            check(&[sender, recipient.to_vec()]).violations,
            [Violation::Unseen(unseen), Violation::ShownTwice(twice)]
        );
    }

    #[test]
    fn only_fast_repetitions_are_a_loop() {
        let every = |ms: u64| (0..50).map(|index| (index * ms, Event::NoProgress)).collect();
        assert_eq!(
            check(&[every(1_000), every(25)]).violations,
            [Violation::RequestLoop { phone: 1, at_ms: 0 }]
        );
    }
}
