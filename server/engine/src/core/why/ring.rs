//! The bounded memory for a node's records.
//!
//! Each record is kept once, in the share of whoever caused it, and a query searches them all. Local senders, remote servers and
//! unauthenticated peers have separate pools, because the last two can appear under many names. So do everyday events, which
//! every phone causes.
//!
//! Nothing is discarded while there is space, so one sender can use all of it. When space runs out, the pool that is furthest
//! over its quota loses the oldest record of its largest share. So a flood displaces only the records of the flood, and those
//! that had borrowed its pool's space.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use althing_proto::time::Timestamp;

use super::record::{Event, Record};
use super::shares::{Claim, Shares};

/// A repeated event after this time starts a new record. A timeline thus shows when something happened, and each record expires.
pub(super) const MERGE_WINDOW: Duration = Duration::from_hours(1);

/// A search releases the lock after this many records, because sessions wait for it.
const RECORDS_PER_STEP: usize = 256;

/// Who has caused an event.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) enum Cause<'a> {
    /// An account, a room or a component's user, by its bare JID.
    Local(&'a str),
    /// An account, for an [everyday](super::Reason::is_everyday) event.
    Everyday(&'a str),
    /// A remote domain.
    RemoteServer(&'a str),
    /// A network, if it is known.
    Unauthenticated(Option<IpAddr>),
}

impl Cause<'_> {
    /// The index in [`POOLS`].
    fn pool(self) -> usize {
        match self {
            Cause::Local(_) => 0,
            Cause::Everyday(_) => 1,
            Cause::RemoteServer(_) => 2,
            Cause::Unauthenticated(_) => 3,
        }
    }
}

/// The records of one type of cause.
struct Pool {
    /// The pool can keep this many records, whatever the others need.
    quota: usize,
    /// See [`Gap::what`].
    content: &'static str,
}

const POOLS: [Pool; 4] = [
    Pool { quota: 14_336, content: "refusals and failures of local users" },
    Pool { quota: 10_240, content: "logins, lost connections, calls and push notifications" },
    Pool { quota: 4_096, content: "records of remote senders" },
    Pool { quota: 4_096, content: "failed logins and connections" },
];

/// The answer to a query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recalled {
    /// The selected records, ordered by their last occurrence.
    pub records: Vec<Record>,
    /// The records that were discarded for lack of space, whether or not the query would select them.
    pub gaps: Vec<Gap>,
}

/// Records that were discarded for lack of space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// Their type, for display.
    pub what: &'static str,
    /// Later ones are complete.
    pub until: Timestamp,
}

/// The records of a node.
#[derive(Default)]
pub struct Ring {
    /// Random, so that nobody can choose a name that shares a record or a share with another.
    keys: RandomState,
    memory: Mutex<Memory>,
}

impl Ring {
    /// The most records that a node remembers.
    pub const CAPACITY: usize = POOLS[0].quota + POOLS[1].quota + POOLS[2].quota + POOLS[3].quota;

    pub(super) fn add(&self, cause: Cause<'_>, event: &Event<'_>, now: Timestamp) {
        let mut identity = self.keys.build_hasher();
        event.hash_identity(&mut identity);
        let key = Key { pool: cause.pool(), cause: self.keys.hash_one(cause), identity: identity.finish() };

        let mut memory = self.memory.lock();
        if !memory.merge(key, event, now) {
            memory.insert(key, Record::new(event, now));
        }
        if memory.entries.len() > Self::CAPACITY {
            memory.discard_one();
        }
    }

    pub(super) fn recall(&self, mut is_wanted: impl FnMut(&Record) -> bool) -> Recalled {
        let mut records = Vec::new();
        self.retain(&mut |record| {
            if is_wanted(record) {
                records.push(record.clone());
            }
            true
        });
        records.sort_by_key(|record| record.last);

        let discarded_until = self.memory.lock().discarded_until;
        let gaps = POOLS.iter().zip(discarded_until);
        let gaps = gaps.filter_map(|(pool, until)| Some(Gap { what: pool.content, until: until? }));
        Recalled { records, gaps: gaps.collect() }
    }

    /// Removes the records that `is_unwanted` selects. This is no gap.
    pub fn forget(&self, mut is_unwanted: impl FnMut(&Record) -> bool) {
        self.retain(&mut |record| !is_unwanted(record));
    }

    /// Shows `is_kept` each record that exists now, and removes those that it rejects.
    fn retain(&self, is_kept: &mut dyn FnMut(&Record) -> bool) {
        let mut memory = self.memory.lock();
        let end = memory.next_number;
        let mut start = 0;
        let mut rejected = Vec::new();
        while start < end {
            let step = memory.entries.range(start..end).take(RECORDS_PER_STEP);
            start = end;
            for (number, entry) in step {
                start = number + 1;
                if !is_kept(&entry.record) {
                    rejected.push(*number);
                }
            }

            for number in rejected.drain(..) {
                memory.remove(number);
            }
            MutexGuard::bump(&mut memory);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    pool: usize,
    cause: u64,
    identity: u64,
}

struct Entry {
    key: Key,
    record: Box<Record>,
}

impl Entry {
    fn claim(&self, number: u64) -> Claim {
        Claim { cause: self.key.cause, second: self.record.last.as_millis() / 1000, number }
    }
}

#[derive(Default)]
struct Memory {
    /// The records are numbered in the order of their creation.
    entries: BTreeMap<u64, Entry>,
    next_number: u64,
    /// The number of the newest record with each key.
    newest: HashMap<Key, u64>,
    shares: [Shares; POOLS.len()],
    discarded_until: [Option<Timestamp>; POOLS.len()],
}

impl Memory {
    /// Adds the event to an equal record. Returns `false` if there is no recent one.
    fn merge(&mut self, key: Key, event: &Event<'_>, now: Timestamp) -> bool {
        let Some(&number) = self.newest.get(&key) else { return false };
        let Some(entry) = self.entries.get_mut(&number) else { return false };
        if now.since(entry.record.first) >= MERGE_WINDOW {
            return false;
        }

        let before = entry.claim(number);
        entry.record.merge(event, now);
        let after = entry.claim(number);
        if after != before {
            self.shares[key.pool].remove(before);
            self.shares[key.pool].insert(after);
        }
        true
    }

    fn insert(&mut self, key: Key, record: Record) {
        let number = self.next_number;
        self.next_number += 1;

        let entry = Entry { key, record: Box::new(record) };
        self.shares[key.pool].insert(entry.claim(number));
        self.newest.insert(key, number);
        self.entries.insert(number, entry);
    }

    fn remove(&mut self, number: u64) -> Option<Entry> {
        let entry = self.entries.remove(&number)?;
        self.shares[entry.key.pool].remove(entry.claim(number));
        if self.newest.get(&entry.key) == Some(&number) {
            self.newest.remove(&entry.key);
        }
        Some(entry)
    }

    fn discard_one(&mut self) {
        let pools = self.shares.iter().zip(&POOLS);
        let fullest = pools.max_by_key(|(shares, pool)| shares.len().saturating_sub(pool.quota));
        if let Some(number) = fullest.and_then(|(shares, _)| shares.next_to_discard())
            && let Some(Entry { key, record }) = self.remove(number)
        {
            let until = &mut self.discarded_until[key.pool];
            *until = (*until).max(Some(record.last));
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::Jid;

    use super::super::reasons::Reason;
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    fn block(ring: &Ring, cause: Cause<'_>, from: &str, to: &str, now: Timestamp) {
        let from = Jid::new(from).unwrap();
        let to = Jid::new(to).unwrap();
        ring.add(cause, &Event::of(Reason::SenderBlocked, &from).to(&to), now);
    }

    #[test]
    fn repeated_events_are_one_record_for_an_hour() {
        let ring = Ring::default();
        for (device, seconds) in [("phone", 10), ("laptop", 20), ("phone", 3700)] {
            block(&ring, Cause::Local("ann@a"), &format!("ann@a/{device}"), "ben@a", at(seconds));
        }

        let Recalled { records, gaps } = ring.recall(|record| record.involves("ben@a"));
        let times: Vec<_> = records.iter().map(|record| (record.first, record.last, record.count)).collect();
        assert_eq!(times, [(at(10), at(20), 2), (at(3700), at(3700), 1)]);
        assert_eq!(records[0].from.as_ref().unwrap().resource, "laptop");
        assert_eq!(gaps, []);
    }

    /// Promise 31.
    #[test]
    fn floods_displace_only_their_own_records_and_the_gap_is_reported() {
        let ring = Ring::default();
        block(&ring, Cause::Local("ann@a"), "ann@a", "ben@a", at(1));

        for number in 0..Ring::CAPACITY {
            let spammer = format!("spammer{}@a", number % 500);
            block(&ring, Cause::Local(&spammer), &spammer, &format!("user{number}@a"), at(2));

            let phone = format!("phone{number}@a");
            block(&ring, Cause::Everyday(&phone), &phone, "push.test", at(2));

            let domain = format!("spam{number}.test");
            block(&ring, Cause::RemoteServer(&domain), &domain, "ben@a", at(3));
        }

        let all = ring.recall(|_| true);
        assert_eq!(all.records.len(), Ring::CAPACITY);
        assert!(all.records[0].involves("ann@a"));
        assert_eq!(Vec::from_iter(all.gaps.iter().map(|gap| gap.until)), [at(2), at(2), at(3)]);
    }

    #[test]
    fn one_sender_can_use_the_whole_memory_until_others_need_it() {
        let ring = Ring::default();
        for number in 0..Ring::CAPACITY {
            block(&ring, Cause::Local("shop@a"), "shop@a", &format!("user{number}@a"), at(1));
        }
        assert_eq!(ring.recall(|_| false).gaps, []);

        // The repeated record becomes the newest.
        block(&ring, Cause::Local("shop@a"), "shop@a", "user0@a", at(2));
        block(&ring, Cause::Local("ann@a"), "ann@a", "ben@a", at(2));
        block(&ring, Cause::RemoteServer("b"), "cy@b", "ben@a", at(2));

        let count = |user: &str| ring.recall(|record| record.involves(user)).records.len();
        assert_eq!(["ben@a", "user0@a", "user1@a", "user2@a", "user3@a"].map(count), [2, 1, 0, 0, 1]);
        assert_eq!(ring.recall(|_| false).gaps, [Gap { what: POOLS[0].content, until: at(1) }]);
    }

    #[test]
    fn forgotten_records_leave_nothing() {
        let ring = Ring::default();
        for number in 0..1000 {
            let sender = format!("user{}@a", number % 7);
            block(&ring, Cause::Local(&sender), &sender, &format!("to{}@a", number % 100), at(10 * number));
        }
        ring.forget(|_| true);

        let memory = ring.memory.lock();
        assert!(memory.entries.is_empty() && memory.newest.is_empty());
        assert_eq!((memory.shares[0].len(), memory.shares[0].next_to_discard()), (0, None));
    }

    #[test]
    fn long_names_are_cut_and_still_found() {
        let ring = Ring::default();
        let name = format!("{}@a", "ä".repeat(400));
        block(&ring, Cause::Local("ann@a"), "ann@a", &format!("{name}/{}", "ö".repeat(400)), at(1));

        let found = ring.recall(|record| record.involves(&name)).records;
        let recipient = found[0].to.as_ref().unwrap();
        assert_eq!(recipient.bare.len() + recipient.resource.len(), 160 + 64);
    }
}
