//! PURE: checks the logs of all clients against the delivery guarantees.
//!
//! The guarantees apply to messages that the server has acknowledged, by `<a/>`, `<resumed/>` or `<failed/>`:
//!
//! - **Delivery**: the receiver gets the message, at the latest after it has logged in again at the end of the test.
//! - **No duplicates**: a second copy needs a reason, and can be distinguished from a new message:
//!   - It has the same stanza-id. Then the receiver's stream ended without being resumed, and the server had no time to
//!     store the receiver's acknowledgement ([`Rules`]).
//!   - It has another stanza-id, but the same origin-id. Then the sender gave up a stream without asking how many stanzas were
//!     handled, and sent the rest again. A sender that asks and considers the answer never causes a second stanza-id.
//! - **Order**: the first copies of messages from one client to another arrive in the order in which the messages were first
//!   sent, also if the streams of the two change. Further copies arrive in this order too, but after the first copies.
//! - **Archive**: the receiver's archive has exactly the messages that it received, in the order in which it received
//!   them. So a device that asks for everything after its last message gets all of it.
//! - **Number of handled stanzas**: on one stream, the number that the server reports never decreases, on whichever
//!   node, is never higher than the number of sent stanzas, and is never forgotten after it was reported.
//!
//! Promise 4.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::log::{CountSource, Entry, Log, Number};

/// The settings of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules<'a> {
    /// Maximum time in milliseconds from the arrival of a receiver's acknowledgement until the server has stored it.
    /// Only time without faults counts.
    pub settle_ms: u64,
    /// Beginning and end of each fault. A node without a connection to the store receives acknowledgements until it is
    /// suspended, and its streams end later. How much later depends on the machine.
    pub faults: &'a [(u64, u64)],
}

impl Rules<'_> {
    /// The time between `from` and `to` without faults.
    pub(super) fn whole(&self, from: u64, to: u64) -> u64 {
        let broken = |(begin, end): &(u64, u64)| (*end).min(to).saturating_sub((*begin).max(from));
        to.saturating_sub(from).saturating_sub(self.faults.iter().map(broken).sum())
    }
}

/// A violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// The message was acknowledged, but never delivered.
    Lost(Number),
    /// The message was delivered to a wrong client, or was never sent.
    Stray(Number),
    /// The message was delivered again on the same stream, or although the server knew that it had arrived.
    Again(Number),
    /// The message has more stanza-ids than its sender can have caused.
    Doubled(Number),
    /// The message was received, but the archive does not have it with this id.
    NotArchived(Number),
    /// The archive has the message, but it was never received with this id.
    Missed(Number),
    /// The archive has the message before one that was received earlier.
    OtherOrder(Number),
    /// The message arrived for the first time after a later one between the same clients.
    OutOfOrder {
        /// The message that arrived too late.
        late: Number,
        /// The later message that arrived before it.
        before: Number,
    },
    /// The server has reported a wrong number of handled stanzas: lower than before, or too high.
    WrongCount {
        /// The client to which it was reported.
        of: usize,
        /// The reported number.
        reported: u32,
        /// The lowest valid number.
        least: u32,
        /// The highest valid number.
        most: u32,
    },
    /// The server has acknowledged stanzas of a stream, but later did not know the stream.
    Forgotten {
        /// The client to which the stream belonged.
        of: usize,
        /// The number of acknowledged stanzas.
        reported: u32,
    },
}

impl Violation {
    /// A short name for the kind of violation.
    pub fn label(&self) -> &'static str {
        match self {
            Violation::Lost(_) => "lost",
            Violation::Stray(_) => "stray",
            Violation::Again(_) => "again",
            Violation::Doubled(_) => "doubled",
            Violation::NotArchived(_) => "not archived",
            Violation::Missed(_) => "missed",
            Violation::OtherOrder(_) => "other order",
            Violation::OutOfOrder { .. } => "out of order",
            Violation::WrongCount { .. } => "wrong count",
            Violation::Forgotten { .. } => "forgotten",
        }
    }
}

/// The statistics of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// Number of messages that the server has acknowledged.
    pub acknowledged: usize,
    /// Number of messages that have arrived.
    pub delivered: usize,
    /// Number of copies, not counting the first ones.
    pub repeated: usize,
    /// Number of messages with several stanza-ids, because their sender sent them again without asking whether they had
    /// been handled.
    pub twice: usize,
    /// Number of messages that were returned with an error.
    pub refused: usize,
    /// Number of streams that were resumed.
    pub resumed: usize,
    /// Number of streams that were not resumed, but whose number of handled stanzas was reported.
    pub failed: usize,
    /// Number of streams that were not resumed, without a number of handled stanzas.
    pub forgotten: usize,
    /// Number of acknowledged messages that have not arrived.
    pub lost: usize,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures { acknowledged, delivered, repeated, twice, refused, resumed, failed, forgotten, lost } =
            self;
        write!(
            f,
            "resumed {resumed} failed {failed} forgotten {forgotten} refused {refused} \
             acknowledged {acknowledged} delivered {delivered} repeated {repeated} twice {twice} lost {lost}"
        )
    }
}

/// A copy of a message at its receiver.
struct Copy {
    id: Option<String>,
    /// The number of the receiver's stream on which it arrived.
    stream: usize,
    /// The time at which the server certainly knew that it had arrived.
    confirmed: Option<u64>,
    /// The time at which its connection ended.
    broke: Option<u64>,
}

/// The information from all logs.
#[derive(Default)]
struct Findings {
    figures: Figures,
    violations: Vec<Violation>,
    /// Number of streams on which each message was sent.
    written: BTreeMap<Number, usize>,
    /// Number of streams that the sender of each message has given up without knowing whether the message was handled.
    unknown: BTreeMap<Number, usize>,
    acknowledged: BTreeSet<Number>,
    refused: BTreeSet<Number>,
    copies: BTreeMap<Number, Vec<Copy>>,
}

/// Checks the logs. The index of a log is the number of its client.
pub fn check(logs: &[Log], rules: Rules<'_>) -> (Figures, Vec<Violation>) {
    let mut findings = Findings::default();
    for (client, log) in logs.iter().enumerate() {
        findings.read_sent(client, log);
    }
    for (client, log) in logs.iter().enumerate() {
        findings.read_received(client, log);
        findings.read_archive(log);
    }
    findings.judge(rules)
}

impl Findings {
    /// Reads the messages that the client has sent, and the acknowledgements from the server.
    fn read_sent(&mut self, client: usize, log: &Log) {
        let (mut stream, mut reported): (Vec<Option<Number>>, u32) = (Vec::new(), 0);
        let mut has_answer = false;
        for (_, entry) in &log.0 {
            match entry {
                Entry::Enabled => {
                    let rest = stream.iter().skip(reported as usize).flatten().filter(|_| !has_answer);
                    rest.for_each(|message| *self.unknown.entry(*message).or_default() += 1);
                    (stream, reported, has_answer) = (Vec::new(), 0, false);
                }
                Entry::Sent(message) => {
                    stream.push(*message);
                    if let Some(message) = message {
                        *self.written.entry(*message).or_default() += 1;
                    }
                }
                Entry::Handled(source, handled) => {
                    let most = u32::try_from(stream.len()).unwrap_or(u32::MAX);
                    if !(reported..=most).contains(handled) {
                        let wrong =
                            Violation::WrongCount { of: client, reported: *handled, least: reported, most };
                        self.violations.push(wrong);
                    }
                    reported = reported.max(*handled);
                    self.acknowledged.extend(stream.iter().take(reported as usize).flatten());
                    has_answer = *source == CountSource::Failed;
                    match source {
                        CountSource::Answer => {}
                        CountSource::Resumed => self.figures.resumed += 1,
                        CountSource::Failed => self.figures.failed += 1,
                    }
                }
                Entry::Forgotten => {
                    self.figures.forgotten += 1;
                    if reported > 0 {
                        self.violations.push(Violation::Forgotten { of: client, reported });
                    }
                }
                Entry::Refused(number) => {
                    self.refused.insert(*number);
                }
                Entry::Connected(_)
                | Entry::Received(..)
                | Entry::Acknowledged
                | Entry::Confirmed
                | Entry::Archived(..)
                | Entry::Broke => {}
            }
        }
    }

    /// Reads the messages that the client has received, and the times at which the server knew it.
    fn read_received(&mut self, client: usize, log: &Log) {
        let mut stream = 0;
        // `open` has the messages on this stream whose acknowledgement is not confirmed yet. The first `acknowledged`
        // of them were acknowledged.
        let (mut open, mut acknowledged): (Vec<(Number, usize)>, usize) = (Vec::new(), 0);
        // The messages on this connection.
        let mut connection: Vec<(Number, usize)> = Vec::new();
        let mut last: BTreeMap<usize, Number> = BTreeMap::new();
        for (at, entry) in &log.0 {
            match entry {
                Entry::Enabled => {
                    stream += 1;
                    (open, acknowledged) = (Vec::new(), 0);
                }
                Entry::Received(number, id) => {
                    if number.to != client || !self.written.contains_key(number) {
                        self.violations.push(Violation::Stray(*number));
                        continue;
                    }
                    let copies = self.copies.entry(*number).or_default();
                    if copies.is_empty() {
                        let before = last.entry(number.from).or_insert(*number);
                        if before.count > number.count {
                            self.violations.push(Violation::OutOfOrder { late: *number, before: *before });
                        } else {
                            *before = *number;
                        }
                    }
                    open.push((*number, copies.len()));
                    connection.push((*number, copies.len()));
                    copies.push(Copy { id: id.clone(), stream, confirmed: None, broke: None });
                }
                Entry::Acknowledged => acknowledged = open.len(),
                Entry::Confirmed => {
                    self.confirm(open.drain(..acknowledged), *at);
                    acknowledged = 0;
                }
                // `<resume/>` contains the number of received stanzas, so the server now knows it.
                Entry::Handled(CountSource::Resumed, _) => {
                    self.confirm(open.drain(..), *at);
                    acknowledged = 0;
                }
                Entry::Broke => {
                    acknowledged = 0;
                    for (number, copy) in connection.drain(..) {
                        if let Some(copy) = self.copies.get_mut(&number).and_then(|all| all.get_mut(copy)) {
                            copy.broke = Some(*at);
                        }
                    }
                }
                Entry::Connected(_)
                | Entry::Sent(_)
                | Entry::Handled(..)
                | Entry::Forgotten
                | Entry::Archived(..)
                | Entry::Refused(_) => {}
            }
        }
    }

    /// Compares the archive with the messages that the client has received.
    fn read_archive(&mut self, log: &Log) {
        let archived = log.0.iter().filter_map(|(_, entry)| match entry {
            Entry::Archived(number, id) => Some((id, *number)),
            _ => None,
        });
        let places: BTreeMap<&String, (usize, Number)> =
            archived.enumerate().map(|(place, (id, number))| (id, (place, number))).collect();
        if places.is_empty() {
            return;
        }
        let (mut received, mut last) = (BTreeSet::new(), 0);
        for (_, entry) in &log.0 {
            let Entry::Received(number, Some(id)) = entry else { continue };
            if !received.insert(id) {
                continue;
            }
            match places.get(id) {
                None => self.violations.push(Violation::NotArchived(*number)),
                Some((place, _)) if *place < last => self.violations.push(Violation::OtherOrder(*number)),
                Some((place, _)) => last = *place,
            }
        }
        let missed = places.iter().filter(|(id, _)| !received.contains(*id));
        self.violations.extend(missed.map(|(_, (_, number))| Violation::Missed(*number)));
    }

    fn confirm(&mut self, copies: impl Iterator<Item = (Number, usize)>, at: u64) {
        for (number, copy) in copies {
            if let Some(copy) = self.copies.get_mut(&number).and_then(|all| all.get_mut(copy)) {
                copy.confirmed = Some(at);
            }
        }
    }

    fn judge(mut self, rules: Rules<'_>) -> (Figures, Vec<Violation>) {
        for (number, copies) in &self.copies {
            self.figures.repeated += copies.len() - 1;
            let written = self.written.get(number).copied().unwrap_or_default();
            let ids: BTreeSet<&str> = copies.iter().filter_map(|copy| copy.id.as_deref()).collect();
            self.figures.twice += usize::from(ids.len() > 1);
            if ids.len() > 1 + self.unknown.get(number).copied().unwrap_or_default() {
                self.violations.push(Violation::Doubled(*number));
            }
            let again = copies.iter().enumerate().skip(1).any(|(index, copy)| {
                let earlier = &copies[..index];
                let repeats =
                    earlier.iter().any(|before| before.id == copy.id && !before.may_repeat(copy, rules));
                // Copies without an id can also come from several streams of the sender.
                repeats && (copy.id.is_some() || index >= written)
            });
            if again {
                self.violations.push(Violation::Again(*number));
            }
        }
        for number in &self.acknowledged {
            if !self.copies.contains_key(number) && !self.refused.contains(number) {
                self.figures.lost += 1;
                self.violations.push(Violation::Lost(*number));
            }
        }
        self.figures.acknowledged = self.acknowledged.len();
        self.figures.delivered = self.copies.len();
        self.figures.refused = self.refused.len();
        self.violations.sort();
        (self.figures, self.violations)
    }
}

impl Copy {
    /// Whether `later`, a copy with the same id, is permitted after this one.
    fn may_repeat(&self, later: &Copy, rules: Rules<'_>) -> bool {
        let known_for = match (self.confirmed, self.broke) {
            (Some(confirmed), Some(broke)) => rules.whole(confirmed, broke),
            _ => 0,
        };
        self.stream != later.stream && known_for <= rules.settle_ms
    }
}

#[cfg(test)]
mod tests;
