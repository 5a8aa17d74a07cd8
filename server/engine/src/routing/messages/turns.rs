//! Senders take turns at the store, so that one who sends without a pause slows down only itself.
//!
//! A sender is an account with all its sessions, a component, another server, or an API key. It is *quiet* if it has no message
//! that waits here or is being stored; its next message then goes to the store at once. The further messages of all *busy* senders share a
//! window (`turns/window.rs`). When that is full they wait, and each sender gets the same share, measured in cost (start-time fair
//! queueing). A stream, or a lane of one, reads no further stanza meanwhile, so each has one waiting message at most.
//!
//! A large message is as much work as a burst, so it needs the window even if its sender is quiet.

mod window;

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use althing_proto::jid::Jid;

use window::{Commit, Window};

/// A message costs one unit for its rows, and one more for each this many bytes.
const BYTES_PER_UNIT: usize = 2_048;

/// A larger message needs the window in any case.
const MAX_QUIET_BYTES: usize = 64 << 10;

/// After a sender has stayed quiet, more such senders are expected for this long.
const QUIET_SENDER_MEMORY: Duration = Duration::from_secs(2);

/// Whose turn a message needs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sender<'a> {
    /// The account of this address.
    Account(&'a Jid),
    /// The domain of this address. A component or another server can make up any number of accounts.
    Domain(&'a Jid),
    /// The application with this number, which can write in the name of any account.
    Application(u64),
}

/// The turns of one node.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    state: Mutex<State>,
    hashes: RandomState,
}

#[derive(Debug, Default)]
struct State {
    /// The senders with a message that waits or has its turn, by their hash.
    senders: HashMap<u64, BusySender>,
    /// The waiting messages, by their start in virtual time and then by arrival.
    queue: BTreeMap<(u64, u64), Waiter>,
    arrivals: u64,
    /// The start of the last message that has left the queue. Virtual time is measured in cost.
    virtual_now: u64,
    window: Window,
    /// The number of senders that use the window.
    window_senders: usize,
    /// The cost of the messages in the window.
    busy_cost: u32,
    /// The number of messages of quiet senders that are being stored.
    quiet_messages: u32,
    /// When a sender last had a message stored without using the window.
    last_quiet_sender: Option<Instant>,
}

#[derive(Debug, Default)]
struct BusySender {
    messages: usize,
    /// Whether it has had several messages at a time, or a large one, since it was last quiet.
    uses_window: bool,
    /// The virtual time at which its last waiting message ends.
    virtual_end: u64,
}

#[derive(Debug)]
struct Waiter {
    sender: u64,
    cost: u32,
    grant: oneshot::Sender<Turn>,
}

/// Lets one message be stored. When it is dropped, the next sender has its turn.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Arc<Turns>,
    sender: u64,
    /// The part of the window that it takes; `None` for a quiet sender.
    cost: Option<u32>,
    since: Instant,
    commit: Option<Commit>,
}

impl Turns {
    /// Takes the turn for a message of this size. `Err` yields it later; dropping that leaves the queue.
    pub(crate) fn take(
        self: &Arc<Self>,
        sender: Sender<'_>,
        bytes: usize,
    ) -> Result<Turn, oneshot::Receiver<Turn>> {
        let sender = match sender {
            Sender::Account(jid) => self.hashes.hash_one((jid.node(), jid.domain())),
            Sender::Domain(jid) => self.hashes.hash_one(jid.domain()),
            Sender::Application(number) => self.hashes.hash_one(number),
        };
        let cost = 1 + u32::from(u16::try_from(bytes / BYTES_PER_UNIT).unwrap_or(u16::MAX));

        let state = &mut *self.state.lock();
        let busy = state.senders.entry(sender).or_default();
        busy.messages += 1;
        let is_only_message = busy.messages == 1;
        if is_only_message && bytes <= MAX_QUIET_BYTES {
            state.quiet_messages += 1;
            return Ok(self.turn(sender, None));
        }

        state.window_senders += usize::from(!std::mem::replace(&mut busy.uses_window, true));
        if state.queue.is_empty() && state.has_space() {
            state.busy_cost += cost;
            return Ok(self.turn(sender, Some(cost)));
        }

        let busy = state.senders.entry(sender).or_default();
        // A sender is forgotten between single messages, so such a message is charged in advance.
        let advance = if is_only_message { u64::from(cost) } else { 0 };
        let start = busy.virtual_end.max(state.virtual_now) + advance;
        busy.virtual_end = start + u64::from(cost) - advance;
        state.arrivals += 1;
        state.window.mark_full();
        let (grant, granted) = oneshot::channel();
        state.queue.insert((start, state.arrivals), Waiter { sender, cost, grant });
        Err(granted)
    }

    fn turn(self: &Arc<Self>, sender: u64, cost: Option<u32>) -> Turn {
        Turn { turns: Arc::clone(self), sender, cost, since: Instant::now(), commit: None }
    }
}

impl State {
    /// If quiet senders alone make commits slow, the busy ones still get as much as they do.
    fn has_space(&self) -> bool {
        self.busy_cost
            < self.window.size(self.window_senders, self.has_quiet_senders()).max(self.quiet_messages)
    }

    fn has_quiet_senders(&self) -> bool {
        self.last_quiet_sender.is_some_and(|at| at.elapsed() < QUIET_SENDER_MEMORY)
    }

    fn remove_message(&mut self, sender: u64) {
        if let Some(busy) = self.senders.get_mut(&sender) {
            busy.messages -= 1;
            if busy.messages == 0 {
                match busy.uses_window {
                    true => self.window_senders -= 1,
                    false => self.last_quiet_sender = Some(Instant::now()),
                }
                self.senders.remove(&sender);
            }
        }
    }

    /// Moves waiting messages into the window while it has space, and returns them.
    fn admit(&mut self) -> Vec<Waiter> {
        let mut admitted = Vec::new();
        while self.has_space()
            && let Some(((start, _), waiter)) = self.queue.pop_first()
        {
            self.virtual_now = start;
            if waiter.grant.is_closed() {
                self.remove_message(waiter.sender);
            } else {
                self.busy_cost += waiter.cost;
                admitted.push(waiter);
            }
        }
        admitted
    }
}

impl Turn {
    /// Ends the turn of a message that is committed. Returns how long that took if its sender was quiet.
    pub(crate) fn finish(mut self) -> Option<Duration> {
        let duration = self.since.elapsed();
        self.commit = Some(Commit { submitted: self.since, duration });
        self.cost.is_none().then_some(duration)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let admitted = {
            let mut state = self.turns.state.lock();
            match self.cost {
                Some(cost) => state.busy_cost -= cost,
                None => state.quiet_messages -= 1,
            }
            state.remove_message(self.sender);
            if let Some(commit) = self.commit {
                // A lone busy sender, such as a bridge, keeps its throughput.
                let is_contended = state.window_senders > 1 && state.has_quiet_senders();
                state.window.set_contended(is_contended);
                state.window.record(commit);
            }
            state.admit()
        };
        for waiter in admitted {
            // Without the lock: if the waiter has just left, its turn is dropped here.
            drop(waiter.grant.send(self.turns.turn(waiter.sender, Some(waiter.cost))));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::window::INITIAL_WINDOW;
    use super::*;

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    /// Takes all turns that the sender gets without waiting.
    fn fill(turns: &Arc<Turns>, sender: Sender<'_>) -> VecDeque<Turn> {
        std::iter::from_fn(|| turns.take(sender, 100).ok()).take(10_000).collect()
    }

    /// Promise 7.
    #[test]
    fn a_quiet_sender_does_not_wait_for_busy_ones() {
        let turns = Arc::<Turns>::default();
        let held = fill(&turns, Sender::Account(&jid("a@localhost/phone")));
        assert_eq!(held.len(), 1 + INITIAL_WINDOW as usize);
        assert!(
            turns.take(Sender::Account(&jid("a@localhost/desk")), 100).is_err(),
            "it is the same account"
        );
        for _ in 0..3 {
            assert!(turns.take(Sender::Account(&jid("b@localhost/x")), 60_000).is_ok());
        }
    }

    #[test]
    fn only_busy_senders_enlarge_the_window() {
        let turns = Arc::<Turns>::default();
        for (messages_each, window) in [(2, 128), (1, INITIAL_WINDOW)] {
            let others = (0..20 * messages_each).map(|number| Sender::Application(number % 20));
            let _others: Vec<_> = others.map(|sender| turns.take(sender, 100).unwrap()).collect();
            let _flood = fill(&turns, Sender::Account(&jid("a@localhost/x")));
            assert_eq!(turns.state.lock().busy_cost, window);
        }
    }

    #[test]
    fn another_server_gains_nothing_by_many_accounts() {
        let turns = Arc::<Turns>::default();
        let _held = fill(&turns, Sender::Domain(&jid("a@far.example")));
        assert!(turns.take(Sender::Domain(&jid("b@far.example")), 100).is_err());
        assert!(turns.take(Sender::Domain(&jid("b@near.example")), 100).is_ok());
    }

    /// Each stream has an address and a size of its messages, and sends without a pause. Returns how many each has stored.
    fn compete(streams: &[(&str, usize)]) -> Vec<usize> {
        let turns = Arc::<Turns>::default();
        // The window depends on the number of busy senders, so all send two messages before it is filled.
        let begin = |(address, _): &(&str, usize)| turns.take(Sender::Account(&jid(address)), 100).unwrap();
        let mut stored: VecDeque<Turn> = streams.iter().chain(streams).map(begin).collect();
        for (address, _) in streams {
            stored.extend(fill(&turns, Sender::Account(&jid(address))));
        }
        let ask = |(address, bytes): &(&str, usize)| {
            turns.take(Sender::Account(&jid(address)), *bytes).unwrap_err()
        };
        let mut waiting: Vec<_> = streams.iter().map(ask).collect();
        let mut counts = vec![0; streams.len()];
        for _ in 0..2_000 {
            stored.pop_front();
            for (number, stream) in streams.iter().enumerate() {
                if let Ok(turn) = waiting[number].try_recv() {
                    stored.push_back(turn);
                    counts[number] += 1;
                    waiting[number] = ask(stream);
                }
            }
        }
        counts
    }

    #[test]
    fn an_account_gains_nothing_by_many_sessions() {
        let counts = compete(&[
            ("a@localhost/1", 9),
            ("b@localhost/1", 9),
            ("b@localhost/2", 9),
            ("b@localhost/3", 9),
        ]);
        assert!(counts[0].abs_diff(counts[1..].iter().sum()) <= 3, "{counts:?}");
    }

    #[test]
    fn large_messages_get_fewer_turns() {
        let others: Vec<_> = (0..20).map(|number| format!("u{number}@localhost/1")).collect();
        let mut streams = vec![("large@localhost/1", 3 * BYTES_PER_UNIT)];
        streams.extend(others.iter().map(|address| (address.as_str(), 700)));
        let counts = compete(&streams);
        assert!(counts[1].abs_diff(4 * counts[0]) <= 8, "{counts:?}");
    }

    #[test]
    fn a_single_large_message_waits_until_busy_senders_have_stored_as_much() {
        let turns = Arc::<Turns>::default();
        let busy = jid("busy@localhost/x");
        let mut stored = fill(&turns, Sender::Account(&busy));
        let mut large =
            turns.take(Sender::Account(&jid("large@localhost/x")), 100 * BYTES_PER_UNIT).unwrap_err();
        let mut overtaking = 0;
        while large.try_recv().is_err() {
            let mut next = turns.take(Sender::Account(&busy), 100).unwrap_err();
            stored.pop_front().unwrap();
            stored.extend(next.try_recv().inspect(|_| overtaking += 1));
        }
        assert!((98..=102).contains(&overtaking), "{overtaking}");
    }

    #[test]
    fn senders_that_give_up_leave_nothing_behind() {
        let turns = Arc::<Turns>::default();
        let address = jid("a@localhost/x");
        let held = fill(&turns, Sender::Account(&address));
        let ask = || turns.take(Sender::Account(&address), 100).unwrap_err();
        (0..100_000).for_each(|_| drop(ask()));
        let unread = ask();
        let mut last = ask();
        drop(held);
        assert!(last.try_recv().is_ok());
        drop(unread);
        let state = turns.state.lock();
        assert_eq!(
            (state.senders.len(), state.queue.len(), state.busy_cost, state.quiet_messages),
            (0, 0, 0, 0)
        );
    }
}
