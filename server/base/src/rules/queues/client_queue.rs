//! PURE: the queue of one client: stanzas in order, and presence, which can be deferred.
//!
//! A short queue keeps all stanzas in order. In a long one, the presence of contacts and of occupants is deferred, so that messages
//! and answers are sent first. A newer presence of a sender then replaces the older one. Another stanza of this sender moves the
//! deferred presence in front of it, so the order between sender and client never changes.
//!
//! If the client is inactive (XEP-0352), presence and chat states (XEP-0085) are always deferred, until something more important
//! arrives. They are sent before it, in order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Included, Unbounded};

use DeferredKind::{Other, Presence, State};

/// Maximum number of bytes of deferred presence in one write. After it, newer messages are sent first again.
const LATE_BYTES: usize = 16 * 1024;

/// How a stanza is queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry<'a> {
    /// A stanza that does not wait behind presence, and its sender. `None` is the server.
    Stanza(Option<&'a str>),
    /// Available or unavailable presence that this sender has broadcast.
    Presence(&'a str),
    /// Presence of this sender for this client only. Each one is needed.
    Directed(&'a str),
    /// A chat state (XEP-0085) of this sender, without other content.
    State(&'a str),
    /// Presence of this occupant of a room that only describes its state.
    Occupant(&'a str, OccupantChange),
    /// Presence of an occupant that was removed or has changed its nickname. Each one is needed.
    OccupantEvent {
        /// The occupant.
        from: &'a str,
        /// The new nickname.
        nickname: Option<&'a str>,
    },
    /// The client's own presence in a room, from this address. It follows the presence of all other occupants (XEP-0045 §7.2.2).
    OwnOccupant(&'a str),
    /// A message from the history of a room, and its sender.
    History(&'a str),
}

/// The effect of a presence on the client's list of occupants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OccupantChange {
    /// The client does not see the occupant yet.
    Arrival,
    /// The presence is needed, whatever the client has seen.
    Update,
    /// The occupant leaves. Together with a deferred arrival, that is no change.
    Departure,
}

impl<'a> Entry<'a> {
    fn sender(self) -> Option<&'a str> {
        match self {
            Entry::Stanza(from) => from,
            Entry::Presence(from)
            | Entry::Directed(from)
            | Entry::State(from)
            | Entry::Occupant(from, _)
            | Entry::OccupantEvent { from, .. }
            | Entry::OwnOccupant(from)
            | Entry::History(from) => Some(from),
        }
    }

    /// The kind and the sender, if a newer item replaces this one.
    fn replaceable(self) -> Option<(DeferredKind, &'a str)> {
        match self {
            Entry::Presence(from) | Entry::Occupant(from, _) => Some((Presence, from)),
            Entry::State(from) => Some((State, from)),
            _ => None,
        }
    }
}

/// The common beginning of the addresses of all occupants in the room of `occupant`.
fn room_prefix(occupant: &str) -> &str {
    occupant.split_inclusive('/').next().unwrap_or(occupant)
}

/// The kinds of deferred stanzas. Of the first two, only the latest of each sender is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeferredKind {
    Presence,
    State,
    Other,
}

/// A deferred item.
#[derive(Debug)]
struct Deferred<T> {
    sort: DeferredKind,
    from: Box<str>,
    piece: T,
    /// In bytes.
    length: usize,
    /// Whether it is the presence of an occupant that the client does not see yet.
    is_arrival: bool,
}

/// The queue. Each item has a length in bytes.
#[derive(Debug)]
pub struct Queue<T> {
    ready: VecDeque<T>,
    /// Deferred items, the oldest first.
    late: BTreeMap<u64, Deferred<T>>,
    /// The key in `late` of each sender's presence.
    senders: BTreeMap<Box<str>, u64>,
    /// The key in `late` of each sender's chat state.
    states: BTreeMap<Box<str>, u64>,
    /// Bytes in `late`.
    bytes: usize,
    next: u64,
    /// Set while the client is inactive: how many bytes can be deferred.
    inactive: Option<usize>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Queue {
            ready: VecDeque::new(),
            late: BTreeMap::new(),
            senders: BTreeMap::new(),
            states: BTreeMap::new(),
            bytes: 0,
            next: 0,
            inactive: None,
        }
    }
}

impl<T> Queue<T> {
    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.late.is_empty()
    }

    /// Whether something has to be sent now.
    pub fn is_due(&self) -> bool {
        !self.ready.is_empty() || (self.inactive.is_none() && !self.late.is_empty())
    }

    /// The number of deferred items.
    pub fn late(&self) -> usize {
        self.late.len()
    }

    /// Makes the client inactive, with a limit for deferred bytes, or active again, which sends everything deferred.
    pub fn set_inactive(&mut self, inactive: Option<usize>) {
        self.inactive = inactive;
        if inactive.is_none() {
            self.release();
        }
    }

    /// Whether the client is inactive.
    pub fn is_inactive(&self) -> bool {
        self.inactive.is_some()
    }

    /// The client is no longer inactive. Replaceable items stay deferred, as in a long queue.
    pub fn forget_inactive(&mut self) {
        if self.inactive.take().is_some() {
            let needed = self.late.iter().filter(|(_, deferred)| deferred.sort == Other);
            self.release_some(needed.map(|(key, _)| *key).collect());
        }
    }

    /// Moves the deferred items behind the others, in order, so that they are sent before everything that arrives later.
    fn release(&mut self) {
        self.senders.clear();
        self.states.clear();
        self.bytes = 0;
        self.ready.extend(std::mem::take(&mut self.late).into_values().map(|deferred| deferred.piece));
    }

    /// As [`release`](Self::release), for the items with these keys.
    fn release_some(&mut self, keys: Vec<u64>) {
        for key in keys {
            let deferred = self.remove_key(key);
            self.ready.extend(deferred.map(|deferred| deferred.piece));
        }
    }

    /// Adds an item of `length` bytes. `pressed` says whether the queue is long. Returns an older item that was replaced, with its
    /// length.
    pub fn push(&mut self, entry: Entry<'_>, piece: T, length: usize, pressed: bool) -> Option<(T, usize)> {
        let mut older = None;
        match (entry.replaceable(), entry) {
            (Some((sort, from)), _)
                if pressed || self.is_inactive() || !self.predecessors(entry).is_empty() =>
            {
                older = self.key_of(sort, from).and_then(|key| self.remove_key(key));
                let is_arrival = match &older {
                    Some(older) => older.is_arrival,
                    None => matches!(entry, Entry::Occupant(_, OccupantChange::Arrival)),
                };
                self.push_late(Deferred { sort, from: from.into(), piece, length, is_arrival });
            }
            (_, Entry::Directed(from) | Entry::OccupantEvent { from, .. }) if self.is_inactive() => {
                self.predecessors(entry).into_iter().for_each(|key| self.keep(key));
                self.push_late(Deferred { sort: Other, from: from.into(), piece, length, is_arrival: false });
            }
            _ if self.is_inactive() => self.push_last(piece),
            _ => {
                self.release_some(self.predecessors(entry));
                self.ready.push_back(piece);
            }
        }

        if self.inactive.is_some_and(|most| self.bytes > most) {
            self.release();
        }
        older.map(|older| (older.piece, older.length))
    }

    /// The keys of the replaceable items that an item must not overtake, in order.
    fn predecessors(&self, entry: Entry<'_>) -> Vec<u64> {
        // Usually nothing is deferred, and no search is needed.
        if self.late.is_empty() {
            return Vec::new();
        }
        let Some(from) = entry.sender() else { return Vec::new() };

        let mut keys = Vec::new();
        for index in [&self.senders, &self.states] {
            if let Entry::OwnOccupant(_) = entry {
                let room = room_prefix(from);
                let later = index.range::<str, _>((Included(room), Unbounded));
                keys.extend(later.take_while(|(sender, _)| sender.starts_with(room)).map(|(_, key)| *key));
                continue;
            }
            keys.extend(index.get(from));
            if let Entry::OccupantEvent { nickname: Some(nickname), .. } = entry {
                // The previous holder of the nickname leaves first.
                keys.extend(index.get([room_prefix(from), nickname].concat().as_str()));
            }
        }
        keys.sort_unstable();
        keys
    }

    /// The item that a new one would replace, with its length.
    pub fn replaced_by(&self, entry: Entry<'_>) -> Option<(&T, usize)> {
        let (sort, from) = entry.replaceable()?;
        let older = self.late.get(&self.key_of(sort, from)?)?;
        Some((&older.piece, older.length))
    }

    /// Removes the deferred presence of an occupant that the client does not see yet. Returns it with its length.
    pub fn cancel_arrival(&mut self, from: &str) -> Option<(T, usize)> {
        let key =
            self.key_of(Presence, from).filter(|key| self.late.get(key).is_some_and(|it| it.is_arrival))?;
        self.remove_key(key).map(|arrival| (arrival.piece, arrival.length))
    }

    fn key_of(&self, sort: DeferredKind, from: &str) -> Option<u64> {
        match sort {
            Presence => self.senders.get(from).copied(),
            State => self.states.get(from).copied(),
            Other => None,
        }
    }

    /// The index for kinds of which only the latest item is needed.
    fn keys(&mut self, sort: DeferredKind) -> Option<&mut BTreeMap<Box<str>, u64>> {
        match sort {
            Presence => Some(&mut self.senders),
            State => Some(&mut self.states),
            Other => None,
        }
    }

    fn push_late(&mut self, deferred: Deferred<T>) {
        self.next += 1;
        let key = self.next;
        if let Some(keys) = self.keys(deferred.sort) {
            keys.insert(deferred.from.clone(), key);
        }
        self.bytes += deferred.length;
        self.late.insert(key, deferred);
    }

    /// Protects a deferred item from being replaced.
    fn keep(&mut self, key: u64) {
        if let Some(deferred) = self.remove_key(key) {
            self.bytes += deferred.length;
            self.late.insert(key, Deferred { sort: Other, ..deferred });
        }
    }

    fn remove_key(&mut self, key: u64) -> Option<Deferred<T>> {
        let deferred = self.late.remove(&key)?;
        if let Some(keys) = self.keys(deferred.sort) {
            keys.remove(&deferred.from);
        }
        self.bytes -= deferred.length;
        Some(deferred)
    }

    /// Adds an item behind everything else.
    pub fn push_last(&mut self, piece: T) {
        self.release();
        self.ready.push_back(piece);
    }

    /// Passes the next items to `out` until it returns `false`: first those that are not deferred, then a limited part of the
    /// others.
    pub fn take(&mut self, mut out: impl FnMut(T) -> bool) {
        while let Some(piece) = self.ready.pop_front() {
            if !out(piece) {
                return;
            }
        }
        // Most clients are idle most of the time, and then need no memory here.
        self.ready.shrink_to_fit();
        let mut taken = 0;
        while taken < LATE_BYTES && self.inactive.is_none() {
            let first = self.late.keys().next().copied();
            let Some(Deferred { piece, length, .. }) = first.and_then(|key| self.remove_key(key)) else {
                break;
            };
            taken += length;
            if !out(piece) {
                return;
            }
        }
    }

    /// The items that are not deferred, in order.
    pub fn ready(&self) -> impl Iterator<Item = &T> {
        self.ready.iter()
    }

    /// Removes the items for which `is_meant` returns `true`, in order. Ignores deferred ones.
    pub fn extract(&mut self, is_meant: impl Fn(&T) -> bool) -> Vec<T> {
        let (out, ready): (Vec<T>, Vec<T>) = std::mem::take(&mut self.ready).into_iter().partition(is_meant);
        self.ready = ready.into();
        out
    }

    /// Removes everything.
    pub fn clear(&mut self) {
        *self = Queue::default();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Texts = Queue<String>;

    fn push(queue: &mut Texts, entry: Entry<'_>, text: &str, pressed: bool) -> Option<usize> {
        queue.push(entry, text.to_owned(), text.len(), pressed).map(|(_, length)| length)
    }

    fn taken(queue: &mut Texts) -> String {
        let mut out = String::new();
        queue.take(|text| {
            out.push_str(&text);
            true
        });
        out
    }

    #[test]
    fn without_pressure_all_goes_in_order() {
        let mut queue = Texts::default();
        push(&mut queue, Entry::Presence("a"), "1", false);
        push(&mut queue, Entry::Stanza(None), "2", false);
        push(&mut queue, Entry::Presence("a"), "3", false);
        assert_eq!(taken(&mut queue), "123");
        assert!(queue.is_empty());
    }

    /// P14: only the latest presence of a resource is needed.
    #[test]
    fn p14_a_later_presence_takes_the_place_of_an_earlier_one_that_waits() {
        let mut queue = Texts::default();
        assert_eq!(push(&mut queue, Entry::Presence("a"), "a1", true), None);
        assert_eq!(push(&mut queue, Entry::Presence("b"), "b1", true), None);
        assert_eq!(push(&mut queue, Entry::Presence("a"), "a2!", true), Some(2));
        assert_eq!(queue.late(), 2);
        assert_eq!(taken(&mut queue), "b1a2!");
        assert!(queue.is_empty());
    }

    #[test]
    fn a_message_goes_before_presence_of_others_and_behind_that_of_its_sender() {
        let mut queue = Texts::default();
        push(&mut queue, Entry::Presence("a"), "a1", true);
        push(&mut queue, Entry::Presence("b"), "b1", true);
        push(&mut queue, Entry::Stanza(Some("b")), "b2", true);
        push(&mut queue, Entry::Stanza(Some("c")), "c1", true);
        // `b1` is no longer deferred, so this presence does not take its place in front of the message.
        push(&mut queue, Entry::Presence("b"), "b3", true);
        assert_eq!(taken(&mut queue), "b1b2c1a1b3");
    }

    #[test]
    fn late_presence_goes_in_pieces_and_the_last_words_are_last() {
        let mut queue = Texts::default();
        let long = "x".repeat(LATE_BYTES);
        for from in ["a", "b", "c"] {
            push(&mut queue, Entry::Presence(from), &long, true);
        }
        assert_eq!(taken(&mut queue).len(), LATE_BYTES);
        push(&mut queue, Entry::Stanza(None), "!", true);
        assert!(taken(&mut queue).starts_with('!'));
        queue.push_last("end".to_owned());
        assert_eq!(taken(&mut queue), format!("{long}end"));
    }

    /// XEP-0352: the latest presence of each sender and the latest chat state of each conversation wait for something important.
    #[test]
    fn while_nobody_looks_only_what_matters_goes_out_and_takes_the_rest_along() {
        let mut queue = Texts::default();
        queue.set_inactive(Some(100));
        assert_eq!(push(&mut queue, Entry::Presence("a"), "a1", false), None);
        push(&mut queue, Entry::State("a"), "s1", false);
        push(&mut queue, Entry::Directed("b"), "b1", false);
        push(&mut queue, Entry::Directed("b"), "b2", false);
        assert_eq!(queue.replaced_by(Entry::State("a")), Some((&"s1".to_owned(), 2)));
        assert_eq!(
            push(&mut queue, Entry::State("a"), "s2!", false),
            Some(2),
            "no presence goes for a state"
        );
        assert_eq!(push(&mut queue, Entry::Presence("a"), "a2!", false), Some(2));
        assert!(!queue.is_due() && !queue.is_empty());
        assert_eq!(taken(&mut queue), "");
        push(&mut queue, Entry::Stanza(Some("c")), "c", false);
        assert!(queue.is_due());
        push(&mut queue, Entry::Presence("a"), "a3", false);
        assert_eq!(taken(&mut queue), "b1b2s2!a2!c");
        assert_eq!(queue.late(), 1);
        queue.set_inactive(None);
        assert_eq!(taken(&mut queue), "a3");
    }

    #[test]
    fn what_waits_while_nobody_looks_is_bounded() {
        let mut queue = Texts::default();
        queue.set_inactive(Some(6));
        for (from, text) in [("a", "a1a"), ("b", "b1b"), ("a", "a2a")] {
            push(&mut queue, Entry::Presence(from), text, true);
            assert_eq!(taken(&mut queue), "");
        }
        push(&mut queue, Entry::State("c"), "c", false);
        assert_eq!(taken(&mut queue), "b1ba2ac");
        push(&mut queue, Entry::Presence("a"), "a3", false);
        queue.forget_inactive();
        push(&mut queue, Entry::Stanza(Some("a")), "!", true);
        assert_eq!(taken(&mut queue), "a3!", "its connection is gone: as under pressure");
        assert_eq!(queue.bytes, 0);
    }

    #[test]
    fn an_occupant_who_came_and_went_is_nothing_unless_the_client_has_seen_it() {
        let mut queue = Texts::default();
        push(&mut queue, Entry::Occupant("r/new", OccupantChange::Arrival), "1", true);
        push(&mut queue, Entry::Occupant("r/new", OccupantChange::Update), "2", true);
        assert_eq!(queue.cancel_arrival("r/new"), Some(("2".to_owned(), 1)));
        push(&mut queue, Entry::Occupant("r/old", OccupantChange::Departure), "3", true);
        push(&mut queue, Entry::Occupant("r/old", OccupantChange::Arrival), "4", true);
        assert_eq!(queue.cancel_arrival("r/old"), None);
        assert_eq!(taken(&mut queue), "4");
    }

    /// XEP-0045 §7.2.2, §7.6.
    #[test]
    fn events_of_occupants_stay_and_the_own_presence_is_last() {
        for inactive in [None, Some(100)] {
            let mut queue = Texts::default();
            queue.set_inactive(inactive);
            push(&mut queue, Entry::Occupant("r/b", OccupantChange::Departure), "1", true);
            push(&mut queue, Entry::Occupant("r/a", OccupantChange::Arrival), "2", true);
            push(&mut queue, Entry::OccupantEvent { from: "r/a", nickname: Some("b") }, "3", true);
            push(&mut queue, Entry::Occupant("r/b", OccupantChange::Arrival), "4", true);
            push(&mut queue, Entry::Occupant("r/a", OccupantChange::Arrival), "5", true);
            push(&mut queue, Entry::Occupant("rr/a", OccupantChange::Arrival), "7", true);
            queue.forget_inactive();
            push(&mut queue, Entry::OwnOccupant("r/me"), "6", true);
            assert_eq!(taken(&mut queue), "1234567");
        }
    }

    #[test]
    fn it_gives_no_more_than_is_wanted() {
        let mut queue = Texts::default();
        for (entry, text) in
            [(Entry::Stanza(None), "1"), (Entry::Stanza(None), "2"), (Entry::Presence("a"), "3")]
        {
            push(&mut queue, entry, text, true);
        }
        let mut out = String::new();
        queue.take(|text| {
            out.push_str(&text);
            false
        });
        assert_eq!((out.as_str(), queue.is_empty()), ("1", false));
        assert_eq!(queue.extract(|text| text == "2"), ["2"]);
        assert_eq!(taken(&mut queue), "3");
    }

    proptest! {
        /// Everything from a sender arrives in order, except for presence that was replaced. Its latest presence always arrives.
        #[test]
        fn the_order_of_a_pair_never_changes(
            pushes in proptest::collection::vec((0..4_usize, any::<bool>(), any::<bool>(), any::<bool>()), 0..200)
        ) {
            let names = ["a", "b", "c", "d"];
            let mut queue = Texts::default();
            let mut out = String::new();
            let mut sent: BTreeMap<usize, Vec<(usize, bool)>> = BTreeMap::new();
            for (number, (sender, is_presence, pressed, take)) in pushes.into_iter().enumerate() {
                let entry = match is_presence {
                    true => Entry::Presence(names[sender]),
                    false => Entry::Stanza(Some(names[sender])),
                };
                push(&mut queue, entry, &format!("{sender}:{number} "), pressed);
                sent.entry(sender).or_default().push((number, is_presence));
                if take {
                    out.push_str(&taken(&mut queue));
                }
            }
            while !queue.is_empty() {
                out.push_str(&taken(&mut queue));
            }
            for (sender, sent) in sent {
                let prefix = format!("{sender}:");
                let arrived: Vec<usize> =
                    out.split(' ').filter_map(|word| word.strip_prefix(&prefix)?.parse().ok()).collect();
                prop_assert!(arrived.is_sorted());
                for (at, (number, is_presence)) in sent.iter().enumerate() {
                    let superseded = *is_presence && sent.get(at + 1).is_some_and(|(_, next)| *next);
                    prop_assert!(superseded || arrived.contains(number));
                }
            }
        }
    }
}
