//! The bounded memory for a node's records.
//!
//! Each record is kept once, in the share of whoever caused it, and a query searches them all. When space runs out, the largest
//! share loses its oldest record. So a flood displaces only the records of the flood. Local senders, remote servers and
//! unauthenticated peers have separate pools, because the last two can appear under many names. So do everyday events, which
//! every phone causes.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;

use althing_proto::time::Timestamp;

use super::record::{Event, Record};

/// A shard has its own lock, and is searched linearly.
const RECORDS_PER_SHARD: usize = 128;

const LOCAL_SHARDS: usize = 112;
const EVERYDAY_SHARDS: usize = 80;
const REMOTE_SHARDS: usize = 32;
const UNAUTHENTICATED_SHARDS: usize = 32;

/// A repeated event after this time starts a new record. A timeline thus shows when something happened, and each record expires.
const MERGE_WINDOW: Duration = Duration::from_hours(1);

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

/// The answer to a query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recalled {
    /// The selected records, ordered by their last occurrence.
    pub records: Vec<Record>,
    /// Some records up to this time were discarded for lack of space.
    pub incomplete_until: Option<Timestamp>,
}

/// The records of a node.
pub struct Ring {
    /// Random, so that nobody can choose a name that shares a shard or a record with another.
    keys: RandomState,
    local: Pool,
    everyday: Pool,
    remote: Pool,
    unauthenticated: Pool,
}

type Pool = Box<[Mutex<Shard>]>;

impl Default for Ring {
    fn default() -> Self {
        let pool = |shards| (0..shards).map(|_| Mutex::default()).collect();
        Ring {
            keys: RandomState::new(),
            local: pool(LOCAL_SHARDS),
            everyday: pool(EVERYDAY_SHARDS),
            remote: pool(REMOTE_SHARDS),
            unauthenticated: pool(UNAUTHENTICATED_SHARDS),
        }
    }
}

impl Ring {
    /// The most records that a node remembers.
    pub const CAPACITY: usize =
        (LOCAL_SHARDS + EVERYDAY_SHARDS + REMOTE_SHARDS + UNAUTHENTICATED_SHARDS) * RECORDS_PER_SHARD;

    pub(super) fn add(&self, cause: Cause<'_>, event: &Event<'_>, now: Timestamp) {
        let pool = match cause {
            Cause::Local(_) => &self.local,
            Cause::Everyday(_) => &self.everyday,
            Cause::RemoteServer(_) => &self.remote,
            Cause::Unauthenticated(_) => &self.unauthenticated,
        };
        let cause = self.keys.hash_one(cause);
        let mut identity = self.keys.build_hasher();
        event.hash_identity(&mut identity);

        let key = Key { cause, identity: identity.finish() };
        pool[cause as usize % pool.len()].lock().add(key, event, now);
    }

    pub(super) fn recall(&self, mut is_wanted: impl FnMut(&Record) -> bool) -> Recalled {
        let mut recalled = Recalled::default();
        for shard in self.shards() {
            let shard = shard.lock();
            let records = shard.entries.iter().map(|entry| &*entry.record);
            recalled.records.extend(records.filter(|record| is_wanted(record)).cloned());
            recalled.incomplete_until = recalled.incomplete_until.max(shard.discarded_until);
        }

        recalled.records.sort_by_key(|record| record.last);
        recalled
    }

    /// Removes the records that `is_unwanted` selects. This is no gap.
    pub fn forget(&self, mut is_unwanted: impl FnMut(&Record) -> bool) {
        for shard in self.shards() {
            shard.lock().entries.retain(|entry| !is_unwanted(&entry.record));
        }
    }

    fn shards(&self) -> impl Iterator<Item = &Mutex<Shard>> {
        self.local.iter().chain(&self.everyday).chain(&self.remote).chain(&self.unauthenticated)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Key {
    cause: u64,
    identity: u64,
}

struct Entry {
    key: Key,
    record: Box<Record>,
}

#[derive(Default)]
struct Shard {
    /// The most recently used entry is last.
    entries: Vec<Entry>,
    discarded_until: Option<Timestamp>,
}

impl Shard {
    fn add(&mut self, key: Key, event: &Event<'_>, now: Timestamp) {
        if let Some(index) = self.entries.iter().rposition(|entry| entry.key == key)
            && now.since(self.entries[index].record.first) < MERGE_WINDOW
        {
            self.entries[index].record.merge(event, now);
            self.entries[index..].rotate_left(1);
            return;
        }

        if self.entries.len() == RECORDS_PER_SHARD {
            self.discard_one();
        }
        self.entries.push(Entry { key, record: Box::new(Record::new(event, now)) });
    }

    fn discard_one(&mut self) {
        if let Some(index) = self.oldest_of_largest_share() {
            let discarded = self.entries.remove(index);
            self.discarded_until = self.discarded_until.max(Some(discarded.record.last));
        }
    }

    /// The oldest record of the cause that has the most. Of equal shares, that with the oldest record loses it.
    fn oldest_of_largest_share(&self) -> Option<usize> {
        // In a flood, the newest record's cause has the majority, which needs no sorting.
        let newest = self.entries.last()?.key.cause;
        let is_of_newest = |entry: &Entry| entry.key.cause == newest;
        if self.entries.iter().filter(|entry| is_of_newest(entry)).count() > RECORDS_PER_SHARD / 2 {
            return self.entries.iter().position(is_of_newest);
        }

        let mut places = [(0, 0); RECORDS_PER_SHARD];
        for (index, (place, entry)) in places.iter_mut().zip(&self.entries).enumerate() {
            *place = (entry.key.cause, index);
        }
        places.sort_unstable();

        let shares = places.chunk_by(|one, other| one.0 == other.0);
        let oldest_of_each = shares.map(|share| (std::cmp::Reverse(share.len()), share[0].1));
        oldest_of_each.min().map(|(_, index)| index)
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

        let Recalled { records, incomplete_until } = ring.recall(|record| record.involves("ben@a"));
        let times: Vec<_> = records.iter().map(|record| (record.first, record.last, record.count)).collect();
        assert_eq!(times, [(at(10), at(20), 2), (at(3700), at(3700), 1)]);
        assert_eq!(records[0].from.as_ref().unwrap().resource, "laptop");
        assert_eq!(incomplete_until, None);
    }

    /// Promise 31.
    #[test]
    fn floods_displace_only_their_own_records_and_the_gap_is_reported() {
        let ring = Ring::default();
        block(&ring, Cause::Local("ann@a"), "ann@a", "ben@a", at(1));

        for number in 0..2 * Ring::CAPACITY {
            let spammer = format!("spammer{}@a", number % 500);
            block(&ring, Cause::Local(&spammer), &spammer, &format!("user{number}@a"), at(2));

            let phone = format!("phone{number}@a");
            block(&ring, Cause::Everyday(&phone), &phone, "push.test", at(2));

            let domain = format!("spam{number}.test");
            block(&ring, Cause::RemoteServer(&domain), &domain, "ben@a", at(3));
        }

        let all = ring.recall(|_| true);
        assert!(all.records.len() <= Ring::CAPACITY);
        assert!(all.records[0].involves("ann@a"));
        assert_eq!(all.incomplete_until, Some(at(3)));
    }

    #[test]
    fn a_single_flooder_keeps_its_newest_records_and_spares_its_shard() {
        let mut shard = Shard::default();
        let event = Event::new(Reason::SenderBlocked);
        shard.add(Key { cause: 1, identity: 0 }, &event, at(0));
        for identity in 1..=1000 {
            shard.add(Key { cause: 2, identity }, &event, at(identity));
        }

        let kept: Vec<u64> = shard.entries.iter().map(|entry| entry.key.identity).collect();
        assert_eq!(kept, [0].into_iter().chain(874..=1000).collect::<Vec<_>>());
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
