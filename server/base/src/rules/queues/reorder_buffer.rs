//! PURE: sorts the messages of an account by their numbers, finds gaps, and keeps other stanzas in their place between them.

use std::collections::{BTreeMap, VecDeque};

use althing_cluster::delays;

/// Messages held until earlier ones arrive. Beyond this only their numbers are remembered, and they are read from the store.
const MAX_BUFFERED: usize = 64;

/// The next item for the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Item<M, U> {
    /// A message with a number in the store.
    Message(M),
    /// A stanza that the store does not number.
    Unnumbered(U),
}

/// `M`: numbered messages; `U`: unnumbered stanzas.
#[derive(Debug)]
pub struct ReorderBuffer<M, U> {
    /// The last number passed on. `None` until the session knows where it starts.
    position: Option<u64>,
    /// Later messages.
    buffered: BTreeMap<u64, M>,
    /// Up to this number the store has nothing that is not in `buffered`.
    complete_to: u64,
    /// The highest number known to exist.
    highest: u64,
    /// The highest number of a message that the store has [assigned](Self::replace) to this session.
    assigned_to: u64,
    /// The highest of these numbers that had no space. Up to there, only the store knows which messages are for this session:
    /// notifications may be older than the assignment.
    read_to: u64,
    /// Nothing later is passed on.
    limit: u64,
    /// Each with the value of `highest` when it arrived.
    unnumbered: VecDeque<(u64, U)>,
}

impl<M, U> Default for ReorderBuffer<M, U> {
    fn default() -> Self {
        ReorderBuffer {
            position: None,
            buffered: BTreeMap::new(),
            complete_to: 0,
            highest: 0,
            assigned_to: 0,
            read_to: 0,
            limit: u64::MAX,
            unnumbered: VecDeque::new(),
        }
    }
}

impl<M, U> ReorderBuffer<M, U> {
    /// Starts after the message with that number.
    pub fn start_after(&mut self, number: u64) {
        self.position = Some(number);
        self.highest = self.highest.max(number);
        self.buffered = self.buffered.split_off(&(number + 1));
    }

    /// The last number passed on.
    pub fn position(&self) -> Option<u64> {
        self.position
    }

    /// The highest number known to exist.
    pub fn highest(&self) -> u64 {
        self.highest
    }

    /// Notes that messages up to this number exist. Those that do not arrive become a [gap](Self::gap).
    pub fn expect_up_to(&mut self, number: u64) {
        self.highest = self.highest.max(number);
    }

    /// Passes on nothing after the message with that number.
    pub fn set_limit(&mut self, number: u64) {
        self.limit = number;
    }

    /// The number of the last message that may be passed on.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Adds a message. Returns it if later ones were passed on already.
    pub fn insert(&mut self, number: u64, message: M) -> Option<M> {
        let position = *self.position.get_or_insert(number.saturating_sub(1));
        if number <= position {
            return Some(message);
        }
        self.expect_up_to(number);
        if number <= self.read_to {
            return None;
        }
        self.buffered.entry(number).or_insert(message);
        self.drop_latest();
        None
    }

    /// As [`insert`](Self::insert), but replaces a buffered copy: the store has assigned the message to this session in the
    /// meantime.
    pub fn replace(&mut self, number: u64, message: M) -> Option<M> {
        if self.position.is_none_or(|position| number <= position) {
            return Some(message);
        }
        self.expect_up_to(number);
        self.assigned_to = self.assigned_to.max(number);
        self.buffered.insert(number, message);
        self.drop_latest();
        None
    }

    /// Drops the latest message if there are too many: the store has it.
    fn drop_latest(&mut self) {
        let latest = self.buffered.last_key_value().map(|(number, _)| *number);
        if let Some(latest) = latest
            && self.buffered.len() > delays::size(MAX_BUFFERED)
            && latest > self.complete_to
        {
            self.buffered.remove(&latest);
            if latest <= self.assigned_to {
                self.read_to = self.read_to.max(latest);
            }
        }
    }

    /// Adds the messages read for a gap: all that exist up to `through`.
    pub fn fill_gap(&mut self, messages: impl IntoIterator<Item = (u64, M)>, through: u64) {
        for (number, message) in messages {
            if self.position.is_some_and(|position| number > position) {
                self.buffered.entry(number).or_insert(message);
            }
        }
        self.complete_to = self.complete_to.max(through);
        self.expect_up_to(through);
    }

    /// Adds a stanza without a number.
    pub fn insert_unnumbered(&mut self, stanza: U) {
        self.unnumbered.push_back((self.highest, stanza));
    }

    /// The stanzas without a number, in order.
    pub fn unnumbered(&self) -> impl Iterator<Item = &U> {
        self.unnumbered.iter().map(|(_, stanza)| stanza)
    }

    /// How many stanzas without a number are held.
    pub fn unnumbered_len(&self) -> usize {
        self.unnumbered.len()
    }

    /// Removes the stanzas without a number for which `is_meant` returns `true`, in order.
    pub fn extract_unnumbered(&mut self, is_meant: impl Fn(&U) -> bool) -> Vec<U> {
        let (meant, others): (VecDeque<_>, _) =
            std::mem::take(&mut self.unnumbered).into_iter().partition(|(_, stanza)| is_meant(stanza));
        self.unnumbered = others;
        meant.into_iter().map(|(_, stanza)| stanza).collect()
    }

    /// Whether a stanza that arrives now has to queue.
    pub fn has_pending(&self) -> bool {
        !self.unnumbered.is_empty() || self.position.is_some_and(|position| position < self.highest)
    }

    /// Removes the next item, if it is there. A message that `is_held` stays where it is.
    pub fn pop(&mut self, is_held: impl FnOnce(&M) -> bool) -> Option<Item<M, U>> {
        loop {
            let position = self.position.unwrap_or(u64::MAX);
            if let Some((_, stanza)) =
                self.unnumbered.pop_front_if(|(after, _)| *after <= position.min(self.limit))
            {
                return Some(Item::Unnumbered(stanza));
            }
            let first = self.buffered.first_key_value().map(|(number, _)| *number);
            let complete_to = self.complete_to.min(self.limit);
            match first.filter(|number| *number <= self.limit) {
                Some(number) if number - 1 <= position.max(complete_to) => {
                    let next = self.buffered.first_entry().filter(|next| !is_held(next.get()))?;
                    self.position = Some(number);
                    return Some(Item::Message(next.remove()));
                }
                _ if complete_to > position => self.position = Some(complete_to),
                _ => return None,
            }
        }
    }

    /// The first range of numbers to read from the store, both ends included.
    pub fn gap(&self) -> Option<(u64, u64)> {
        let first = self.position?.max(self.complete_to) + 1;
        let last = match self.buffered.range(first..).next() {
            Some((number, _)) => number - 1,
            None => self.highest,
        };
        let last = last.min(self.limit);
        (first <= last).then_some((first, last))
    }
}

#[cfg(test)]
mod reorder_tests {
    use super::*;

    type Numbers = ReorderBuffer<u64, &'static str>;

    fn pop_messages(buffer: &mut Numbers) -> Vec<u64> {
        std::iter::from_fn(|| buffer.pop(|_| false))
            .filter_map(|item| match item {
                Item::Message(number) => Some(number),
                Item::Unnumbered(_) => None,
            })
            .collect()
    }

    fn starting_after(number: u64) -> Numbers {
        let mut buffer = Numbers::default();
        buffer.start_after(number);
        buffer
    }

    #[test]
    fn early_messages_wait_and_late_ones_are_returned() {
        let mut buffer = starting_after(4);
        assert_eq!((buffer.insert(6, 6), buffer.pop(|_| false), buffer.gap()), (None, None, Some((5, 5))));
        assert_eq!((buffer.insert(5, 5), pop_messages(&mut buffer)), (None, vec![5, 6]));
        assert_eq!((buffer.insert(5, 5), buffer.gap(), buffer.has_pending()), (Some(5), None, false));
    }

    #[test]
    fn stanzas_without_a_number_keep_their_place() {
        let mut buffer = starting_after(0);
        buffer.insert(2, 2);
        buffer.insert_unnumbered("between");
        buffer.insert(3, 3);
        assert_eq!(buffer.pop(|_| false), None);
        buffer.insert(1, 1);
        let order: Vec<_> = std::iter::from_fn(|| buffer.pop(|_| false)).collect();
        let message = Item::Message::<u64, &str>;
        assert_eq!(order, [message(1), message(2), Item::Unnumbered("between"), message(3)]);
    }

    #[test]
    fn a_message_that_is_assigned_anew_keeps_its_place() {
        let mut buffer = starting_after(1);
        buffer.insert(3, 3);
        assert_eq!(
            (buffer.replace(1, 10), buffer.replace(3, 30), buffer.replace(4, 40)),
            (Some(10), None, None)
        );
        buffer.insert(4, 4);
        assert!(buffer.pop(|_| false).is_none() && buffer.gap() == Some((2, 2)));
        buffer.insert(2, 2);
        assert_eq!(pop_messages(&mut buffer), [2, 30, 40]);
        // Messages for which the buffer has no space are read from the store, even if an older notification arrives.
        for number in 6..=200 {
            assert_eq!(buffer.replace(number, number), None);
        }
        assert_eq!((buffer.insert(5, 0), buffer.insert(150, 0), buffer.gap()), (None, None, Some((5, 5))));
        buffer.fill_gap([(5, 5)], 5);
        let sent = pop_messages(&mut buffer);
        assert_eq!((sent[0], buffer.gap()), (5, sent.last().map(|last| (last + 1, 200))));
    }

    #[test]
    fn without_a_known_start_the_first_message_sets_it() {
        let mut buffer = Numbers::default();
        buffer.insert_unnumbered("at once");
        assert_eq!(buffer.pop(|_| false), Some(Item::Unnumbered("at once")));
        assert_eq!((buffer.insert(7, 7), pop_messages(&mut buffer)), (None, vec![7]));
    }

    /// Messages get lost, arrive twice or out of order, in bursts: each is passed on once, in order, from a bounded buffer.
    #[test]
    fn every_message_is_passed_on_once_in_order() {
        for seed in 1..400_u64 {
            let mut state = seed;
            let mut random = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % below
            };
            // Some messages no longer exist.
            let stored: Vec<u64> = (1..=300).filter(|_| random(8) > 0).collect();
            let last = *stored.last().unwrap();
            let mut buffer = starting_after(0);
            let mut received = Vec::new();
            let mut in_flight = stored.clone();
            while received.len() < stored.len() {
                if !in_flight.is_empty() && random(4) > 0 {
                    let near = random(in_flight.len().min(90) as u64) as usize;
                    let number = if random(6) == 0 { in_flight[near] } else { in_flight.remove(near) };
                    if random(10) > 0 {
                        buffer.insert(number, number);
                    }
                } else if in_flight.is_empty() {
                    buffer.expect_up_to(last);
                }
                if let Some((first, last)) = buffer.gap().filter(|_| random(5) == 0) {
                    let through = last.min(first + random(40));
                    let found = stored.iter().filter(|number| (first..=through).contains(*number));
                    buffer.fill_gap(found.map(|number| (*number, *number)), through);
                }
                assert!(buffer.buffered.len() <= 3 * MAX_BUFFERED, "{}", buffer.buffered.len());
                received.extend(pop_messages(&mut buffer));
            }
            assert_eq!(received, stored, "seed {seed}");
        }
    }
}
