//! Receivers that do not keep up: accounts for stored messages, and addresses on other nodes for other stanzas.
//!
//! Their senders are slowed down, wherever the sessions are. They get an error if too many messages are pending in the store.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_cluster::backoff::Backoff;
use althing_proto::jid::Jid;
use althing_storage::{InboxQuota, InboxSummary};

use crate::session::pressure::MAX_SENDER_DELAY;

/// The maximum number of receivers that are remembered. If there are more, all are forgotten, and their next messages add them
/// again.
const MAX_RECEIVERS: usize = 4_096;

/// The first pause of a sender. It doubles with each message that the receiver takes slowly, up to [`MAX_SENDER_DELAY`].
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// A receiver no longer counts as slow after this time without a message.
const FORGET_AFTER: Duration = Duration::from_secs(2);

/// The interval between two checks of how much is pending for a slow receiver. If it was too much, senders get errors until the
/// next one.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The quota of a connected client, as a multiple of the quota of an absent one.
const CONNECTED_FACTOR: u32 = 10;

/// The limit for an account with a session, if `quota` is the limit for an absent one.
pub(crate) fn extended_quota(quota: InboxQuota) -> InboxQuota {
    InboxQuota {
        messages: quota.messages.saturating_mul(CONNECTED_FACTOR),
        bytes: quota.bytes.saturating_mul(u64::from(CONNECTED_FACTOR)),
    }
}

/// How a sender to a slow receiver is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// The server reads the next stanza of the sender's client after this time.
    Pause(Duration),
    /// The sender gets an error.
    Refuse,
}

#[derive(Debug, Clone, Copy)]
struct Slow {
    messages: u32,
    last_message: Instant,
    /// When the pending messages were counted last. `is_full` tells whether there were too many.
    last_count: Option<Instant>,
    is_full: bool,
}

/// The slow receivers that this node has sent messages to.
#[derive(Debug, Default)]
pub struct SlowReceivers {
    receivers: Mutex<HashMap<Jid, Slow>>,
    /// The number of receivers, so that the common case takes no lock.
    count: AtomicUsize,
}

impl SlowReceivers {
    fn change<T>(&self, change: impl FnOnce(&mut HashMap<Jid, Slow>) -> T) -> T {
        let mut receivers = self.receivers.lock();
        let result = change(&mut receivers);
        self.count.store(receivers.len(), Ordering::Release);
        result
    }

    fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// How senders to this receiver are treated now. `None` if its client keeps up.
    pub fn pace(&self, receiver: &Jid, now: Instant) -> Option<Pace> {
        if self.is_empty() {
            return None;
        }
        self.change(|receivers| {
            let slow = *receivers.get(receiver)?;
            if slow.is_full && slow.last_count.is_some_and(|counted| now - counted < COUNT_INTERVAL) {
                return Some(Pace::Refuse);
            }
            if now - slow.last_message < FORGET_AFTER {
                return Some(Pace::Pause(
                    Backoff::new(FIRST_PAUSE, MAX_SENDER_DELAY).delay_after(slow.messages),
                ));
            }
            receivers.remove(receiver);
            None
        })
    }

    /// Records that the receiver has taken a message without delay.
    pub fn remove(&self, receiver: &Jid) {
        if !self.is_empty() {
            self.change(|receivers| receivers.remove(receiver));
        }
    }

    /// Records that the receiver has taken a message slowly. Returns whether its pending messages should be counted now.
    pub fn add(&self, receiver: &Jid, now: Instant) -> bool {
        self.change(|receivers| {
            if receivers.len() >= MAX_RECEIVERS {
                receivers.clear();
            }
            let new = Slow { messages: 0, last_message: now, last_count: None, is_full: false };
            let slow = receivers.entry(receiver.clone()).or_insert(new);
            slow.messages = slow.messages.saturating_add(1);
            slow.last_message = now;
            slow.last_count.is_none_or(|counted| now - counted >= COUNT_INTERVAL)
        })
    }

    /// Records how much is pending for a slow receiver. `quota` is the limit for an absent account.
    pub(crate) fn set_waiting(
        &self,
        receiver: &Jid,
        (waiting, quota): (InboxSummary, InboxQuota),
        now: Instant,
    ) {
        if let Some(slow) = self.receivers.lock().get_mut(receiver) {
            slow.last_count = Some(now);
            slow.is_full = waiting.is_beyond(extended_quota(quota));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_to_a_slow_receiver_pause_and_are_refused_when_too_much_waits() {
        let slow = SlowReceivers::default();
        let receiver = Jid::new("a@localhost").unwrap();
        let quota = InboxQuota { messages: 10, bytes: 1_000 };
        let waits =
            |messages, now| slow.set_waiting(&receiver, (InboxSummary { messages, bytes: 0 }, quota), now);
        let pause = |pause| Some(Pace::Pause(pause));
        let mut now = Instant::now();
        assert_eq!(slow.pace(&receiver, now), None);
        assert!(slow.add(&receiver, now));
        waits(100, now);
        assert_eq!(slow.pace(&receiver, now), pause(FIRST_PAUSE));
        assert!((0..9).all(|_| !slow.add(&receiver, now)), "it was looked a moment ago");
        assert_eq!(slow.pace(&receiver, now), pause(MAX_SENDER_DELAY));
        now += COUNT_INTERVAL;
        assert!(slow.add(&receiver, now));
        waits(101, now);
        assert_eq!(slow.pace(&receiver, now), Some(Pace::Refuse));
        now += COUNT_INTERVAL;
        assert_eq!(
            slow.pace(&receiver, now),
            pause(MAX_SENDER_DELAY),
            "the next message shows whether there is space"
        );
        slow.remove(&receiver);
        assert_eq!(slow.pace(&receiver, now), None);
        assert!(slow.add(&receiver, now));
        assert_eq!((slow.pace(&receiver, now + FORGET_AFTER), slow.is_empty()), (None, true));
    }
}
