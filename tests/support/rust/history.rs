//! Records the messages of many clients while nodes fail and restart, and checks the delivery guarantees.
//!
//! Each message has a unique number. Numbers increase with the time of sending, so no clocks are needed to compare two messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;

use anyhow::{Result, bail, ensure};

/// A bind of a full JID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bound {
    /// The full JID.
    pub jid: String,
    /// Counts the binds of this JID in the order of the answers.
    pub generation: usize,
    /// The node that has answered the bind.
    pub node: usize,
}

#[derive(Debug, Default)]
struct Records {
    next: u64,
    /// The number that the next message had when a bind was answered.
    answered: BTreeMap<(String, usize), u64>,
    generations: BTreeMap<String, usize>,
    /// The node of the latest bind of each JID.
    nodes: BTreeMap<String, usize>,
    sent: BTreeMap<u64, (Bound, String)>,
    /// The received messages in the order of their arrival.
    received: BTreeMap<Bound, Vec<u64>>,
    /// Messages that were returned with an error.
    bounced: BTreeSet<u64>,
}

impl Records {
    /// The messages in the range `numbers` whose sender and receiver have not been bound again since `before`. Messages
    /// that a client has written to an older stream, which had already ended, are not included.
    fn between_untouched(
        &self,
        numbers: Range<u64>,
        before: &BTreeMap<String, usize>,
    ) -> impl Iterator<Item = u64> {
        let same = |jid: &String| before.get(jid) == self.generations.get(jid);
        let current = |from: &Bound| before.get(&from.jid) == Some(&from.generation);
        let sent = self.sent.range(numbers);
        sent.filter(move |(_, (from, to))| current(from) && same(&from.jid) && same(to))
            .map(|(number, _)| *number)
    }
}

/// The records of a test. All clients share them.
#[derive(Debug, Default)]
pub struct History(Mutex<Records>);

/// Statistics of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// Number of messages that were sent.
    pub sent: usize,
    /// Number of messages that were received.
    pub received: usize,
    /// Number of received messages that an earlier bind had already received.
    pub again: usize,
    /// Number of messages that were returned with an error.
    pub bounced: usize,
    /// Number of binds that were answered.
    pub binds: usize,
}

impl History {
    /// Records that a node has answered a bind of `jid`.
    pub fn bound(&self, jid: &str, node: usize) -> Bound {
        let mut records = self.records();
        let next = records.next;
        let generation = records.generations.entry(jid.to_owned()).or_default();
        *generation += 1;
        let bound = Bound { jid: jid.to_owned(), generation: *generation, node };
        records.nodes.insert(jid.to_owned(), node);
        records.answered.insert((bound.jid.clone(), bound.generation), next);
        bound
    }

    /// Records that a message will be sent, and returns its number.
    pub fn sending(&self, from: &Bound, to: &str) -> u64 {
        let mut records = self.records();
        let number = records.next;
        records.next += 1;
        records.sent.insert(number, (from.clone(), to.to_owned()));
        number
    }

    /// Records that a message was received.
    pub fn received(&self, by: &Bound, number: u64) {
        self.records().received.entry(by.clone()).or_default().push(number);
    }

    /// Records that a message was returned with an error.
    pub fn bounced(&self, number: u64) {
        self.records().bounced.insert(number);
    }

    /// The number of the next message.
    pub fn now(&self) -> u64 {
        self.records().next
    }

    /// The current generation of each JID.
    pub fn generations(&self) -> BTreeMap<String, usize> {
        self.records().generations.clone()
    }

    /// The pairs of sender and receiver between which no message with a number of at least `since` has arrived.
    pub fn silent_pairs(&self, since: u64) -> Vec<(String, String)> {
        let records = self.records();
        let arrived = records.received.values().flatten().filter(|number| **number >= since);
        let heard: BTreeSet<(&str, &str)> = arrived
            .filter_map(|number| records.sent.get(number))
            .map(|(from, to)| (from.jid.as_str(), to.as_str()))
            .collect();
        let jids = || records.generations.keys();
        let pairs = jids().flat_map(|from| jids().map(move |to| (from, to)));
        let silent = pairs.filter(|(from, to)| from != to && !heard.contains(&(from.as_str(), to.as_str())));
        silent.map(|(from, to)| (from.clone(), to.clone())).collect()
    }

    /// Describes these pairs: the current nodes, and the results of their messages.
    pub fn silent(&self, since: u64) -> String {
        let pairs = self.silent_pairs(since);
        let records = self.records();
        let place = |jid: &String| {
            let generation = records.generations.get(jid).copied().unwrap_or_default();
            let node = records.nodes.get(jid).copied().unwrap_or_default();
            format!("{jid} (bind {generation}, node-{node})")
        };
        let tell = |(from, to): (String, String)| {
            let sent = records.sent.range(since..).filter(|(_, (by, at))| by.jid == from && *at == to);
            let sent: Vec<(u64, usize)> = sent.map(|(number, (by, _))| (*number, by.generation)).collect();
            let back = sent.iter().filter(|(number, _)| records.bounced.contains(number)).count();
            let last = sent.last();
            format!(
                "{} to {}: {} sent, {back} came back, the last is {last:?}",
                place(&from),
                place(&to),
                sent.len()
            )
        };
        pairs.into_iter().map(tell).collect::<Vec<_>>().join("; ")
    }

    /// The messages in the range `numbers` that were neither received nor returned, although sender and receiver have
    /// not been bound again since `before`.
    pub fn lost(&self, numbers: Range<u64>, before: &BTreeMap<String, usize>) -> Vec<u64> {
        let records = self.records();
        let arrived: BTreeSet<u64> = records.received.values().flatten().copied().collect();
        let lost = records.between_untouched(numbers, before);
        lost.filter(|number| !arrived.contains(number) && !records.bounced.contains(number)).collect()
    }

    /// The messages in the range `numbers` that were returned with an error, although sender and receiver have not been
    /// bound again since `before`.
    pub fn refused(&self, numbers: Range<u64>, before: &BTreeMap<String, usize>) -> Vec<u64> {
        let records = self.records();
        let sent = records.between_untouched(numbers, before);
        sent.filter(|number| records.bounced.contains(number)).collect()
    }

    /// Checks the rules that always apply. A bind receives each message once, and only messages for its JID. Messages between two
    /// binds arrive in order. No message is delivered to a bind if it was sent after a later bind of the JID was answered.
    ///
    /// After the failure of a node, a later bind can receive messages that an earlier bind has already received,
    /// because the server cannot know whether they arrived. [`Summary`] has their number.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<()> {
        let records = self.records();
        for (by, numbers) in &records.received {
            let mut seen = BTreeSet::new();
            let successor = (by.jid.clone(), by.generation + 1);
            let end = records.answered.get(&successor).copied().unwrap_or(u64::MAX);
            let mut last: BTreeMap<&Bound, u64> = BTreeMap::new();
            for number in numbers {
                let (from, to) = match records.sent.get(number) {
                    Some(sent) => sent,
                    None => bail!("{by:?} got {number}, which nobody sent"),
                };
                ensure!(*to == by.jid, "{by:?} got {number}, which is for {to}");
                ensure!(
                    seen.insert(number),
                    "{by:?} got {number} of {from:?}, which had been received before"
                );
                if let Some(before) = last.insert(from, *number) {
                    let of_pair =
                        |number: &&u64| records.sent.get(number).is_some_and(|sent| sent.0 == *from);
                    let all = || numbers.iter().filter(of_pair).collect::<Vec<_>>();
                    ensure!(
                        before < *number,
                        "{by:?} got {number} of {from:?} after {before}; in all {:?}",
                        all()
                    );
                }
                ensure!(
                    *number < end,
                    "{by:?} got {number} of {from:?}, sent after the next bind was answered at {end}"
                );
            }
        }
        Ok(())
    }

    /// The statistics of this history.
    pub fn summary(&self) -> Summary {
        let records = self.records();
        let received = records.received.values().map(Vec::len).sum();
        let different: BTreeSet<&u64> = records.received.values().flatten().collect();
        Summary {
            sent: records.sent.len(),
            received,
            again: received - different.len(),
            bounced: records.bounced.len(),
            binds: records.answered.len(),
        }
    }

    fn records(&self) -> std::sync::MutexGuard<'_, Records> {
        // If a client has panicked, the test has already failed.
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn breaches_are_found() {
        let sent = || {
            let history = History::default();
            let (a, b) = (history.bound("a", 0), history.bound("b", 1));
            let numbers = [history.sending(&a, "b"), history.sending(&a, "b")];
            (history, a, b, numbers)
        };
        let (history, _, b, [one, two]) = sent();
        history.received(&b, one);
        assert_eq!(history.lost(0..2, &history.generations()), [two]);
        history.received(&b, two);
        history.check().unwrap();
        assert_eq!(history.silent_pairs(0), [("b".to_owned(), "a".to_owned())]);
        history.received(&b, one);
        assert!(history.check().unwrap_err().to_string().contains("received before"));

        let (history, _, b, [one, two]) = sent();
        history.received(&b, two);
        history.received(&b, one);
        assert!(history.check().unwrap_err().to_string().contains("after 1"));

        let (history, a, _, _) = sent();
        history.received(&a, 0);
        assert!(history.check().unwrap_err().to_string().contains("is for b"));

        let (history, a, b, [one, _]) = sent();
        history.received(&b, one);
        history.bound("b", 1);
        let late = history.sending(&a, "b");
        history.check().unwrap();
        history.received(&b, late);
        assert!(history.check().unwrap_err().to_string().contains("next bind"));
    }
}
