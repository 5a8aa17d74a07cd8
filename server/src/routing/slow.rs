//! Accounts whose clients do not keep up with the stanzas sent to them.
//!
//! Their senders are slowed down, wherever the sessions are. They get an error if too many messages are pending in the store.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_proto::jid::BareJid;

use crate::core::pressure::MAX_SENDER_DELAY;
use crate::storage::{InboxQuota, InboxSummary};

/// The maximum number of accounts that are remembered. If there are more, all are forgotten, and their next messages add them
/// again.
const MAX_ACCOUNTS: usize = 4_096;

/// The first pause of a sender. It doubles with each message that the receiver takes slowly, up to [`MAX_SENDER_DELAY`].
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// An account no longer counts as slow after this time without a message.
const FORGET_AFTER: Duration = Duration::from_secs(2);

/// The interval between two checks of how much is pending for a slow account. If it was too much, senders get errors until the
/// next one.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The quota of a connected client, as a multiple of the quota of an absent one.
const CONNECTED_FACTOR: u32 = 10;

/// How a sender to a slow account is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// The server reads the next stanza of the sender's client after this time.
    Pause(Duration),
    /// The sender gets an error.
    Refuse,
}

#[derive(Debug, Clone, Copy)]
struct Slow {
    pause: Duration,
    last_message: Instant,
    /// When the pending messages were counted last. `is_full` tells whether there were too many.
    last_look: Option<Instant>,
    is_full: bool,
}

/// The slow accounts that this node has sent messages to.
#[derive(Debug, Default)]
pub struct SlowReceivers {
    accounts: Mutex<HashMap<BareJid, Slow>>,
    /// The number of accounts, so that the common case takes no lock.
    count: AtomicUsize,
}

impl SlowReceivers {
    fn change<T>(&self, change: impl FnOnce(&mut HashMap<BareJid, Slow>) -> T) -> T {
        let mut accounts = self.accounts.lock();
        let result = change(&mut accounts);
        self.count.store(accounts.len(), Ordering::Release);
        result
    }

    fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// How senders to this account are treated now. `None` if its client keeps up.
    #[must_use]
    pub fn pace(&self, account: &BareJid, now: Instant) -> Option<Pace> {
        if self.is_empty() {
            return None;
        }
        self.change(|accounts| {
            let slow = *accounts.get(account)?;
            if slow.is_full && slow.last_look.is_some_and(|look| now - look < LOOK_EVERY) {
                return Some(Pace::Refuse);
            }
            if now - slow.last_message < FORGET_AFTER {
                return Some(Pace::Pause(slow.pause));
            }
            accounts.remove(account);
            None
        })
    }

    /// Records that the account's client has taken a message without delay.
    pub fn remove(&self, account: &BareJid) {
        if !self.is_empty() {
            self.change(|accounts| accounts.remove(account));
        }
    }

    /// Records that the account's client has taken a message slowly. Returns whether its pending messages should be counted now.
    #[must_use]
    pub fn add(&self, account: &BareJid, now: Instant) -> bool {
        self.change(|accounts| {
            if accounts.len() >= MAX_ACCOUNTS {
                accounts.clear();
            }
            let new = Slow { pause: FIRST_PAUSE, last_message: now, last_look: None, is_full: false };
            let slow = accounts.entry(account.clone()).and_modify(|slow| slow.pause *= 2).or_insert(new);
            slow.pause = slow.pause.min(MAX_SENDER_DELAY);
            slow.last_message = now;
            slow.last_look.is_none_or(|look| now - look >= LOOK_EVERY)
        })
    }

    /// Records how much is pending for a slow account. `quota` is the limit for an absent account.
    pub fn set_waiting(&self, account: &BareJid, (waiting, quota): (InboxSummary, InboxQuota), now: Instant) {
        let most = InboxQuota {
            messages: quota.messages.saturating_mul(CONNECTED_FACTOR),
            bytes: quota.bytes.saturating_mul(u64::from(CONNECTED_FACTOR)),
        };
        if let Some(slow) = self.accounts.lock().get_mut(account) {
            (slow.last_look, slow.is_full) = (Some(now), waiting.is_beyond(most));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_to_a_slow_account_pause_and_are_refused_when_too_much_waits() {
        let slow = SlowReceivers::default();
        let account = BareJid::new("a@localhost").unwrap();
        let quota = InboxQuota { messages: 10, bytes: 1_000 };
        let waits =
            |messages, now| slow.set_waiting(&account, (InboxSummary { messages, bytes: 0 }, quota), now);
        let pause = |pause| Some(Pace::Pause(pause));
        let mut now = Instant::now();
        assert_eq!(slow.pace(&account, now), None);
        assert!(slow.add(&account, now));
        waits(100, now);
        assert_eq!(slow.pace(&account, now), pause(FIRST_PAUSE));
        assert!((0..9).all(|_| !slow.add(&account, now)), "it was looked a moment ago");
        assert_eq!(slow.pace(&account, now), pause(MAX_SENDER_DELAY));
        now += LOOK_EVERY;
        assert!(slow.add(&account, now));
        waits(101, now);
        assert_eq!(slow.pace(&account, now), Some(Pace::Refuse));
        now += LOOK_EVERY;
        assert_eq!(
            slow.pace(&account, now),
            pause(MAX_SENDER_DELAY),
            "the next message shows whether there is room"
        );
        slow.remove(&account);
        assert_eq!(slow.pace(&account, now), None);
        assert!(slow.add(&account, now));
        assert_eq!((slow.pace(&account, now + FORGET_AFTER), slow.is_empty()), (None, true));
    }
}
