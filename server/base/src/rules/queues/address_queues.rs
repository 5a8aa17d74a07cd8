//! PURE: keeps stanzas for one address in order while the address changes its owner.
//!
//! An address belongs to a session, or is a lane of a component. Stanzas for the same owner are sent without waiting for earlier
//! answers. After a failure or a change of the owner, the address is *blocked*: its stanzas are retried one by one, and new ones
//! wait behind them. The links limit the number of unanswered stanzas.

use std::collections::{HashMap, VecDeque};

use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;

/// The maximum number of unsent stanzas for one address.
const MAX_UNSENT_PER_ADDRESS: usize = 256;

/// The maximum number of unsent stanzas for all addresses, and their maximum size.
const MAX_UNSENT: usize = 16_384;
const MAX_UNSENT_BYTES: usize = 16 << 20;

/// Too many stanzas wait for a receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Congested;

#[derive(Debug)]
enum Status<F> {
    Unanswered,
    Delivered,
    /// The stanza needs an attempt. Contains the failure of the previous one, if there was one.
    Due(Option<F>),
    Retrying,
}

#[derive(Debug)]
struct Item<S, F> {
    number: u64,
    stanza: S,
    status: Status<F>,
    /// The size of a stanza that counts against the limits.
    unsent_bytes: Option<usize>,
}

#[derive(Debug)]
struct Queue<S, F> {
    /// The owner that all stanzas were sent to. `None` if the address is blocked.
    owner: Option<BindIndex>,
    items: VecDeque<Item<S, F>>,
    unsent: usize,
}

/// The stanzas that are not known to be delivered, by address. `S` is a stanza, `F` the reason of a failure.
#[derive(Debug)]
pub struct AddressQueues<S, F> {
    queues: HashMap<FullJid, Queue<S, F>>,
    last_number: u64,
    unsent: usize,
    unsent_bytes: usize,
}

impl<S, F> Default for AddressQueues<S, F> {
    fn default() -> Self {
        AddressQueues { queues: HashMap::new(), last_number: 0, unsent: 0, unsent_bytes: 0 }
    }
}

impl<S: Clone, F: Copy> AddressQueues<S, F> {
    /// Whether there are no stanzas.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The number of stanzas for an address.
    pub fn count(&self, to: &FullJid) -> usize {
        self.queues.get(to).map_or(0, |queue| queue.items.len())
    }

    /// All stanzas, including those that are being retried.
    pub fn stanzas(&self) -> impl Iterator<Item = &S> {
        self.queues.values().flat_map(|queue| &queue.items).map(|item| &item.stanza)
    }

    /// Whether the stanzas for an address are retried one by one.
    pub fn is_blocked(&self, to: &FullJid) -> bool {
        self.queues.get(to).is_some_and(|queue| queue.owner.is_none())
    }

    /// Whether a new stanza could overtake others if it were sent to `owner` now, or handled as one for an absent address.
    pub fn must_wait(&self, to: &FullJid, owner: Option<BindIndex>) -> bool {
        self.queues.get(to).is_some_and(|queue| owner.is_none() || queue.owner != owner)
    }

    /// Adds a stanza that is about to be sent to `owner`, and returns its number.
    ///
    /// # Errors
    /// Returns the stanza if it [must wait](Self::must_wait).
    pub fn push_sent(&mut self, to: &FullJid, owner: BindIndex, stanza: S) -> Result<u64, S> {
        if self.must_wait(to, Some(owner)) {
            return Err(stanza);
        }
        self.push(to, stanza, Status::Unanswered, None).owner = Some(owner);
        Ok(self.last_number)
    }

    /// Adds a stanza that is delivered after all earlier ones, and blocks the address.
    ///
    /// # Errors
    /// [`Congested`] if a limit is reached.
    pub fn push_unsent(
        &mut self,
        to: &FullJid,
        stanza: S,
        bytes: usize,
        failure: Option<F>,
    ) -> Result<(), Congested> {
        if self.queues.get(to).is_some_and(|queue| queue.unsent >= MAX_UNSENT_PER_ADDRESS)
            || self.unsent >= MAX_UNSENT
            || self.unsent_bytes.saturating_add(bytes) > MAX_UNSENT_BYTES
        {
            return Err(Congested);
        }
        self.unsent += 1;
        self.unsent_bytes += bytes;
        let queue = self.push(to, stanza, Status::Due(failure), Some(bytes));
        queue.unsent += 1;
        queue.owner = None;
        Ok(())
    }

    fn push(
        &mut self,
        to: &FullJid,
        stanza: S,
        status: Status<F>,
        unsent_bytes: Option<usize>,
    ) -> &mut Queue<S, F> {
        self.last_number += 1;
        let queue =
            self.queues.entry(to.clone()).or_insert(Queue { owner: None, items: VecDeque::new(), unsent: 0 });
        queue.items.push_back(Item { number: self.last_number, stanza, status, unsent_bytes });
        queue
    }

    /// Records the result of a stanza that was sent. If there are two results, the first one counts.
    pub fn record_answer(&mut self, to: &FullJid, number: u64, result: Result<(), F>) {
        if let Some(queue) = self.queues.get_mut(to)
            && let Ok(index) = queue.items.binary_search_by_key(&number, |item| item.number)
            && let Some(Item { status: status @ Status::Unanswered, .. }) = queue.items.get_mut(index)
        {
            *status = result.map_or_else(|failure| Status::Due(Some(failure)), |()| Status::Delivered);
            queue.owner.take_if(|_| result.is_err());
        }
    }

    /// Removes delivered stanzas. Returns the first remaining one if it has to be retried now, with its last failure. No other is
    /// returned before [`end_retry`](Self::end_retry).
    pub fn advance(&mut self, to: &FullJid) -> Option<(S, Option<F>)> {
        let queue = self.queues.get_mut(to)?;
        while let Some(first) = queue.items.front_mut() {
            if let Some(bytes) = first.unsent_bytes.take() {
                queue.unsent -= 1;
                self.unsent -= 1;
                self.unsent_bytes -= bytes;
            }
            match first.status {
                Status::Unanswered | Status::Retrying => return None,
                Status::Due(failure) => {
                    first.status = Status::Retrying;
                    return Some((first.stanza.clone(), failure));
                }
                Status::Delivered => drop(queue.items.pop_front()),
            }
        }
        self.queues.remove(to);
        None
    }

    /// Removes the stanza that [`advance`](Self::advance) has returned.
    pub fn end_retry(&mut self, to: &FullJid) {
        if let Some(queue) = self.queues.get_mut(to) {
            queue.items.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Queues = AddressQueues<u32, &'static str>;

    const OLD: BindIndex = BindIndex(1);
    const NEW: BindIndex = BindIndex(2);

    fn empty() -> (Queues, FullJid) {
        (Queues::default(), FullJid::new("a@b/c").unwrap())
    }

    fn retry_all(queues: &mut Queues, to: &FullJid) -> Vec<(u32, Option<&'static str>)> {
        std::iter::from_fn(|| queues.advance(to).inspect(|_| queues.end_retry(to))).collect()
    }

    #[test]
    fn delivered_stanzas_leave_nothing_behind() {
        let (mut queues, to) = empty();
        for number in [1, 2].map(|stanza| queues.push_sent(&to, OLD, stanza).unwrap()) {
            queues.record_answer(&to, number, Ok(()));
            assert_eq!(queues.advance(&to), None);
        }
        assert!(queues.is_empty());
    }

    #[test]
    fn failed_stanzas_are_retried_in_order_and_before_new_ones() {
        let (mut queues, to) = empty();
        let [first, second, third] = [1, 2, 3].map(|stanza| queues.push_sent(&to, OLD, stanza).unwrap());
        queues.record_answer(&to, second, Err("gone"));
        assert_eq!(queues.advance(&to), None, "the first one may still fail");
        assert_eq!(queues.push_sent(&to, OLD, 4), Err(4));
        queues.push_unsent(&to, 4, 10, None).unwrap();
        queues.record_answer(&to, third, Ok(()));
        queues.record_answer(&to, first, Err("gone"));
        assert_eq!(retry_all(&mut queues, &to), [(1, Some("gone")), (2, Some("gone")), (4, None)]);
        assert_eq!((queues.is_empty(), queues.unsent, queues.unsent_bytes), (true, 0, 0));
    }

    #[test]
    fn a_new_owner_waits_for_the_answers_of_the_old_one() {
        let (mut queues, to) = empty();
        let number = queues.push_sent(&to, OLD, 1).unwrap();
        assert_eq!(
            [Some(OLD), Some(NEW), None].map(|owner| queues.must_wait(&to, owner)),
            [false, true, true]
        );
        queues.push_unsent(&to, 2, 10, None).unwrap();
        assert_eq!(queues.advance(&to), None);
        queues.record_answer(&to, number, Ok(()));
        assert_eq!(retry_all(&mut queues, &to), [(2, None)]);
    }

    #[test]
    fn a_stanza_blocks_its_address_until_its_retry_has_ended() {
        let (mut queues, to) = empty();
        let number = queues.push_sent(&to, OLD, 1).unwrap();
        queues.record_answer(&to, number, Err("down"));
        assert_eq!(queues.advance(&to), Some((1, Some("down"))));
        queues.record_answer(&to, number, Ok(()));
        assert_eq!(queues.advance(&to), None);
        assert!(queues.is_blocked(&to) && queues.stanzas().eq(&[1]), "a second answer changes nothing");
        queues.end_retry(&to);
        assert_eq!((queues.advance(&to), queues.is_blocked(&to)), (None, false));
    }

    #[test]
    fn a_full_queue_refuses_stanzas() {
        let (mut queues, to) = empty();
        for _ in 0..MAX_UNSENT_PER_ADDRESS {
            queues.push_unsent(&to, 1, 1, None).unwrap();
        }
        assert_eq!(queues.push_unsent(&to, 2, 1, None), Err(Congested));
        let other = FullJid::new("d@e/f").unwrap();
        assert_eq!(queues.push_unsent(&other, 3, MAX_UNSENT_BYTES, None), Err(Congested));
        assert_eq!(queues.push_unsent(&other, 3, 1, None), Ok(()));
    }
}
