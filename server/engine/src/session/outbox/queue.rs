//! PURE: the queue of one client: stanzas in order, and broadcast presence, which can be deferred.
//!
//! A short queue keeps all stanzas in order. In a long one, broadcast presence is deferred, so that messages and answers are sent
//! first. A newer presence of a sender then replaces the older one. Another stanza of this sender moves the deferred presence in
//! front of it, so the order between sender and client never changes.
//!
//! If the client is inactive (XEP-0352), presence and chat states (XEP-0085) are always deferred, until something more important
//! arrives. They are sent before it, in order.

use std::collections::{BTreeMap, HashMap, VecDeque};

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
}

impl<'a> Entry<'a> {
    fn sender(self) -> Option<&'a str> {
        match self {
            Entry::Stanza(from) => from,
            Entry::Presence(from) | Entry::Directed(from) | Entry::State(from) => Some(from),
        }
    }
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
}

/// The queue. Each item has a length in bytes.
#[derive(Debug)]
pub(super) struct Queue<T> {
    ready: VecDeque<T>,
    /// Deferred items, the oldest first.
    late: BTreeMap<u64, Deferred<T>>,
    /// The key in `late` of each sender's presence.
    senders: HashMap<Box<str>, u64>,
    /// The key in `late` of each sender's chat state.
    states: HashMap<Box<str>, u64>,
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
            senders: HashMap::new(),
            states: HashMap::new(),
            bytes: 0,
            next: 0,
            inactive: None,
        }
    }
}

impl<T> Queue<T> {
    /// Whether the queue is empty.
    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.late.is_empty()
    }

    /// Whether something has to be sent now.
    #[must_use]
    pub(super) fn is_due(&self) -> bool {
        !self.ready.is_empty() || (self.inactive.is_none() && !self.late.is_empty())
    }

    /// The number of deferred items.
    #[must_use]
    pub(super) fn late(&self) -> usize {
        self.late.len()
    }

    /// Makes the client inactive, with a limit for deferred bytes, or active again, which sends everything deferred.
    pub(super) fn set_inactive(&mut self, inactive: Option<usize>) {
        self.inactive = inactive;
        if inactive.is_none() {
            self.release();
        }
    }

    /// Whether the client is inactive.
    #[must_use]
    pub(super) fn is_inactive(&self) -> bool {
        self.inactive.is_some()
    }

    /// The client is no longer inactive. Deferred items stay deferred, as in a long queue.
    pub(super) fn forget_inactive(&mut self) {
        self.inactive = None;
    }

    /// Moves the deferred items behind the others, in order, so that they are sent before everything that arrives later.
    fn release(&mut self) {
        self.senders.clear();
        self.states.clear();
        self.bytes = 0;
        self.ready.extend(std::mem::take(&mut self.late).into_values().map(|deferred| deferred.piece));
    }

    /// Adds an item of `length` bytes. `pressed` says whether the queue is long. Returns the bytes of an older item that was
    /// replaced.
    pub(super) fn push(&mut self, entry: Entry<'_>, piece: T, length: usize, pressed: bool) -> Option<usize> {
        if let Some(most) = self.inactive {
            return self.push_inactive(entry, piece, length, most);
        }
        // Usually nothing is deferred, and no search is needed.
        let older = match entry.sender() {
            Some(from) if !self.late.is_empty() => self.remove(Presence, from),
            _ => None,
        };
        match (entry, older) {
            (Entry::Presence(from), Some((_, older))) => {
                self.push_late(Presence, from, piece, length);
                return Some(older);
            }
            (Entry::Presence(from), None) if pressed => self.push_late(Presence, from, piece, length),
            (_, older) => {
                self.ready.extend(older.map(|(piece, _)| piece));
                self.ready.push_back(piece);
            }
        }
        None
    }

    /// As [`push`](Self::push), while the client is inactive.
    fn push_inactive(&mut self, entry: Entry<'_>, piece: T, length: usize, most: usize) -> Option<usize> {
        let (sort, from) = match entry {
            Entry::Stanza(_) => {
                self.release();
                self.ready.push_back(piece);
                return None;
            }
            Entry::Presence(from) => (Presence, from),
            Entry::State(from) => (State, from),
            Entry::Directed(from) => (Other, from),
        };
        let older = self.remove(sort, from);
        self.push_late(sort, from, piece, length);
        if self.bytes > most {
            self.release();
        }
        older.map(|(_, length)| length)
    }

    /// How many bytes an item would replace.
    #[must_use]
    pub(super) fn replaced_by(&self, entry: Entry<'_>) -> usize {
        let key = match entry {
            Entry::Presence(from) => self.senders.get(from),
            Entry::State(from) if self.inactive.is_some() => self.states.get(from),
            _ => None,
        };
        key.and_then(|key| self.late.get(key)).map_or(0, |deferred| deferred.length)
    }

    /// The index for kinds of which only the latest item is needed.
    fn keys(&mut self, sort: DeferredKind) -> Option<&mut HashMap<Box<str>, u64>> {
        match sort {
            Presence => Some(&mut self.senders),
            State => Some(&mut self.states),
            Other => None,
        }
    }

    fn push_late(&mut self, sort: DeferredKind, from: &str, piece: T, length: usize) {
        self.next += 1;
        let key = self.next;
        if let Some(keys) = self.keys(sort) {
            keys.insert(from.into(), key);
        }
        self.bytes += length;
        self.late.insert(key, Deferred { sort, from: from.into(), piece, length });
    }

    fn remove(&mut self, sort: DeferredKind, from: &str) -> Option<(T, usize)> {
        let key = self.keys(sort)?.remove(from)?;
        let Deferred { piece, length, .. } = self.late.remove(&key)?;
        self.bytes -= length;
        Some((piece, length))
    }

    /// Adds an item behind everything else.
    pub(super) fn push_last(&mut self, piece: T) {
        self.release();
        self.ready.push_back(piece);
    }

    /// Passes the next items to `out` until it returns `false`: first those that are not deferred, then a limited part of the
    /// others.
    pub(super) fn take(&mut self, mut out: impl FnMut(T) -> bool) {
        while let Some(piece) = self.ready.pop_front() {
            if !out(piece) {
                return;
            }
        }
        // Most clients are idle most of the time, and then need no memory here.
        self.ready.shrink_to_fit();
        let mut taken = 0;
        while taken < LATE_BYTES && self.inactive.is_none() {
            let Some((_, Deferred { sort, from, piece, length })) = self.late.pop_first() else { break };
            if let Some(keys) = self.keys(sort) {
                keys.remove(&from);
            }
            self.bytes -= length;
            taken += length;
            if !out(piece) {
                return;
            }
        }
    }

    /// The items that are not deferred, in order.
    pub(super) fn ready(&self) -> impl Iterator<Item = &T> {
        self.ready.iter()
    }

    /// Removes the items for which `is_meant` returns `true`, in order. Ignores deferred ones.
    pub(super) fn extract(&mut self, is_meant: impl Fn(&T) -> bool) -> Vec<T> {
        let (out, ready): (Vec<T>, Vec<T>) = std::mem::take(&mut self.ready).into_iter().partition(is_meant);
        self.ready = ready.into();
        out
    }

    /// Removes everything.
    pub(super) fn clear(&mut self) {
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
        queue.push(entry, text.to_owned(), text.len(), pressed)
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
        assert_eq!(queue.replaced_by(Entry::State("a")), 2);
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
