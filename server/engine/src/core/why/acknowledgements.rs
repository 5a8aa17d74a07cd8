//! Which device has acknowledged whose messages.
//!
//! Every message passes here, so these are no [`Event`](super::Event)s: a tally allocates nothing, and cannot displace the record
//! of a failure. Accounts are only hashes, so a query has to name both parties to learn that they have talked.

use std::hash::BuildHasher;
use std::sync::Arc;

use parking_lot::Mutex;

use althing_proto::jid::{FullJid, Jid};
use althing_proto::stanza::{Kind, MessageType};
use althing_proto::time::Timestamp;

use super::reasons::Reason;
use super::record::{Event, Party, Record, bare, resource};
use super::ring::{Gap, MERGE_WINDOW, Recalled};
use crate::core::context::NodeContext;

/// When a generation has this many tallies, the one before it is discarded.
const GENERATION_TALLIES: usize = 14_000;

/// The device that receives messages.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Recipient {
    account: u64,
    resource: Arc<str>,
}

impl Recipient {
    pub(crate) fn new(node: &NodeContext, session: &FullJid) -> Self {
        Recipient { account: node.seen_keys.hash_one(bare(session)), resource: resource(session).into() }
    }
}

/// A message's sender, as hashes, and its form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Origin {
    sender: u64,
    domain: u64,
    is_carbon_copy: bool,
}

impl Origin {
    pub(crate) fn new(node: &NodeContext, sender: &str, is_carbon_copy: bool) -> Self {
        let sender = sender.split_once('/').map_or(sender, |(bare, _)| bare);
        let domain = sender.split_once('@').map_or(sender, |(_, domain)| domain);
        let keys = &node.seen_keys;
        Origin { sender: keys.hash_one(sender), domain: keys.hash_one(domain), is_carbon_copy }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    recipient: Recipient,
    origin: Origin,
    reason: Reason,
    /// The number of the [`MERGE_WINDOW`] since 1970.
    window: u64,
}

#[derive(Debug, Clone, Copy)]
struct Tally {
    first: Timestamp,
    last: Timestamp,
    count: u32,
}

impl Tally {
    fn add(&mut self, other: Tally) {
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.count = self.count.saturating_add(other.count);
    }
}

/// The tallies of a node.
#[derive(Default)]
pub(crate) struct Acknowledgements(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    current: foldhash::HashMap<Key, Tally>,
    previous: foldhash::HashMap<Key, Tally>,
    /// When `previous` became full.
    previous_until: Option<Timestamp>,
    discarded_until: Option<Timestamp>,
}

impl Acknowledgements {
    fn add(&self, key: Key, now: Timestamp) {
        let one = Tally { first: now, last: now, count: 1 };
        let mut generations = self.0.lock();
        generations.current.entry(key).and_modify(|tally| tally.add(one)).or_insert(one);
        if generations.current.len() < GENERATION_TALLIES {
            return;
        }

        let full = std::mem::take(&mut generations.current);
        let discarded = std::mem::replace(&mut generations.previous, full);
        let until = generations.previous_until.replace(now);
        if !discarded.is_empty() {
            generations.discarded_until = until;
        }

        // Sessions need not wait while it is freed.
        drop(generations);
        drop(discarded);
    }

    fn retain(&self, mut is_kept: impl FnMut(&Key, &Tally) -> bool) {
        let generations = &mut *self.0.lock();
        for tallies in [&mut generations.current, &mut generations.previous] {
            tallies.retain(|key, tally| is_kept(key, tally));
        }
    }

    /// Removes the tallies whose last message `is_expired` selects.
    pub(super) fn expire(&self, is_expired: impl Fn(Timestamp) -> bool) {
        self.retain(|_, tally| !is_expired(tally.last));
    }
}

impl NodeContext {
    /// Notes that a message has reached a device. `reason` says how the server knows.
    pub(crate) fn record_arrival(&self, recipient: &Recipient, origin: Origin, reason: Reason) {
        if self.config().why.retention().is_zero() {
            return;
        }
        let now = self.now();
        let window = now.as_millis() / 1000 / MERGE_WINDOW.as_secs();
        self.state::<Acknowledgements>()
            .add(Key { recipient: recipient.clone(), origin, reason, window }, now);
    }

    /// Removes the tallies of the messages to and from an account.
    pub(crate) fn forget_arrivals(&self, account: &str) {
        let account = self.seen_keys.hash_one(account);
        let acknowledgements = self.state::<Acknowledgements>();
        acknowledgements.retain(|key, _| key.recipient.account != account && key.origin.sender != account);
    }

    /// The messages that have reached the devices of `account` on this node, in tallies whose first and last time `is_wanted`
    /// selects. With a `sender`, which may be a domain, each device has a record for each hour, and otherwise one in total.
    pub fn recall_arrivals(
        &self,
        account: &Jid,
        sender: Option<&Jid>,
        is_wanted: &dyn Fn(Timestamp, Timestamp) -> bool,
    ) -> Recalled {
        let account_hash = self.seen_keys.hash_one(bare(account));
        let sender_hash = sender.map(|sender| self.seen_keys.hash_one(bare(sender)));
        let is_selected = |key: &Key| {
            key.recipient.account == account_hash
                && sender_hash.is_none_or(|hash| hash == key.origin.sender || hash == key.origin.domain)
        };

        let mut sums = foldhash::HashMap::<Key, Tally>::default();
        let generations = self.state::<Acknowledgements>().0.lock();
        for (key, tally) in generations.previous.iter().chain(&generations.current) {
            if is_selected(key) && is_wanted(tally.first, tally.last) {
                let group = Key {
                    recipient: key.recipient.clone(),
                    origin: Origin { sender: 0, domain: 0, ..key.origin },
                    reason: key.reason,
                    window: if sender.is_some() { key.window } else { 0 },
                };
                sums.entry(group).and_modify(|sum| sum.add(*tally)).or_insert(*tally);
            }
        }
        let gap =
            generations.discarded_until.map(|until| Gap { what: "acknowledgements of messages", until });
        drop(generations);

        let mut records = Vec::from_iter(sums.iter().map(|(key, sum)| describe(account, sender, key, *sum)));
        records.sort_by_key(|record| record.last);
        Recalled { records, gaps: Vec::from_iter(gap) }
    }
}

fn describe(account: &Jid, sender: Option<&Jid>, key: &Key, tally: Tally) -> Record {
    let form = if key.origin.is_carbon_copy { "a carbon copy" } else { "the message" };
    Record {
        from: sender.map(Party::new),
        to: Some(Party { resource: key.recipient.resource.to_string(), ..Party::new(account) }),
        kind: Some(Kind::Message(MessageType::Normal)),
        last: tally.last,
        count: tally.count,
        ..Record::new(&Event::new(key.reason).detail(form), tally.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_tallies_make_room_and_the_gap_is_reported() {
        let node = crate::testing::context();
        let ben = Jid::new("ben@localhost").unwrap();
        let phone = Recipient::new(&node, &FullJid::new("ben@localhost/phone").unwrap());
        let arrive = |number: usize| {
            let origin = Origin::new(&node, &format!("user{number}@example.net/pc"), false);
            node.record_arrival(&phone, origin, Reason::Acknowledged);
        };
        let recall =
            |sender: &str| node.recall_arrivals(&ben, Some(&Jid::new(sender).unwrap()), &|_, _| true);

        (0..2 * GENERATION_TALLIES - 1).for_each(arrive);
        assert_eq!((recall("user0@example.net").records.len(), recall("example.net").gaps.len()), (1, 0));

        arrive(2 * GENERATION_TALLIES);
        assert_eq!((recall("user0@example.net").records.len(), recall("example.net").gaps.len()), (0, 1));
        let kept: u32 = recall("example.net").records.iter().map(|record| record.count).sum();
        assert_eq!(kept as usize, GENERATION_TALLIES);
    }
}
