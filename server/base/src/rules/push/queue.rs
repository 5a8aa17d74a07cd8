//! PURE: the pending notifications for one device on one node, and the order in which they are sent.
//!
//! The queue has one alert per conversation, and one notification in flight. It is only in memory: the store records that a notification
//! is pending, which is enough for one alert after a crash. The caller [polls](DeviceQueue::poll) the queue, gathers the [`Facts`]
//! about a candidate, lets it [decide](DeviceQueue::decide), and reports the service's response.

use std::time::Duration;

use tokio::time::Instant;

use althing_cluster::task::{DeviceState, Reception};
use althing_proto::jid::BareJid;
use althing_storage::PushPosition;

use super::failures::{Failure, MAX_RETRY_DELAY, MIN_RETRY_DELAY};
use super::watch::{Receipt, receipt};
use crate::runtime::rate_limit::{Bucket, Rate};

/// While the user is at another device, an alert waits this long for its message to be read there.
pub const HOLD: Duration = Duration::from_secs(15);
/// Google accepts 240 notifications a minute and 5,000 an hour for one device.
const PACE: Rate = Rate::per_hour(3_600, 20);
/// The message of an alert that has waited this long may have been read or retracted.
const FRESH_TIME: Duration = Duration::from_secs(1);
/// A call older than this no longer rings, and is shown as an ordinary message.
const RING_TIME: Duration = Duration::from_secs(30);
/// After this time, a failing notification leaves memory. It is then retried from the store, without naming its conversation.
const MAX_WAITING_TIME: Duration = Duration::from_hours(1);

/// The type of a device's push service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// The service of an XMPP app (XEP-0357). The app fetches all messages, and stays quiet about those that were read.
    Xmpp,
    /// FCM, APNs or another service of a plug-in. The system shows each alert.
    App,
    /// Web Push. A browser has to show every push, or it loses its subscription.
    Browser,
}

/// A notification's effect on the device. The higher value is sent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Wakes the app without alerting the user.
    Silent,
    /// Alerts the user.
    Alert,
    /// Rings for an incoming call.
    Call,
    /// Stops the ringing, without an alert.
    CallEnd,
}

/// The reason for a notification. `M` describes a message.
#[derive(Debug, Clone)]
pub struct Notice<M> {
    /// The notification's effect on the device.
    pub urgency: Urgency,
    /// The contact or room.
    pub conversation: Option<BareJid>,
    /// The message, if it is known.
    pub message: Option<M>,
    /// Whether the message retracts an earlier one in the conversation.
    pub is_retraction: bool,
    /// Whether the notice was created late, so that its message may already have been read or retracted.
    pub is_overdue: bool,
    /// The position in the store's ledger that this notice covers. Most silent notifications have none.
    pub position: Option<PushPosition>,
}

impl<M> Notice<M> {
    /// A notice without a conversation or message.
    pub const fn generic(urgency: Urgency) -> Self {
        Notice {
            urgency,
            conversation: None,
            message: None,
            is_retraction: false,
            is_overdue: false,
            position: None,
        }
    }

    /// Whether it alerts the user.
    pub fn is_alert(&self) -> bool {
        matches!(self.urgency, Urgency::Alert | Urgency::Call)
    }

    /// Whether this is the end of `call`. An end without a conversation applies to every call.
    fn ends(&self, call: &Self) -> bool {
        self.urgency == Urgency::CallEnd
            && call.urgency == Urgency::Call
            && (self.conversation.is_none() || self.conversation == call.conversation)
    }
}

/// The result of [`DeviceQueue::poll`].
#[derive(Debug)]
pub enum Next<M> {
    /// The queue is empty.
    Idle,
    /// Nothing is due before this time, unless a notice is added.
    Wait(Instant),
    /// Pass the facts about this notice to [`DeviceQueue::decide`].
    Examine(Candidate<M>),
}

/// A notice that is due.
#[derive(Debug)]
pub struct Candidate<M> {
    /// The notice.
    pub notice: Notice<M>,
    /// Whether the decision depends on [`Facts::reading`].
    pub needs_reading: bool,
}

/// The current state of a notice's device and message.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The device's session, if it has one.
    pub reception: Option<Reception>,
    /// Whether the store has no pending notification for the device, for example because the device has registered again.
    pub is_settled: bool,
    /// The state of the message.
    pub reading: Reading,
}

/// The state of a message in its conversation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Reading {
    /// The message is not in a local archive, or was not looked up.
    #[default]
    Unknown,
    /// The conversation has been read up to and including this message.
    Read,
    /// This message or an earlier one is unread.
    Unread {
        /// The age of the oldest unread message.
        waited: Duration,
        /// Whether this message has been retracted.
        is_retracted: bool,
    },
}

/// The result of [`DeviceQueue::decide`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Send the notification, and report the response.
    Send {
        /// Whether it may show the message's text, or ring for a call.
        has_text: bool,
        /// Whether success clears the pending state in the store. False while other alerts are held, since they must survive a crash.
        settles: bool,
    },
    /// The device needs no notification up to this position.
    Unneeded(PushPosition),
    /// The user has read the messages of this node's held alerts, up to this position. Other nodes may still hold earlier alerts.
    Read(PushPosition),
    /// Alerts are still held, and stay pending in the store.
    Held,
}

#[derive(Debug)]
struct Entry<M> {
    notice: Notice<M>,
    /// When the latest message was added.
    added: Instant,
    due: Instant,
    /// Whether the user was at another device when that message was added.
    is_held: bool,
    /// Whether the notification was held or has failed, so that its cached text may be outdated.
    is_delayed: bool,
    /// Whether the notification is waiting for a retry.
    is_backing_off: bool,
    /// Whether the store has recorded a failure for this entry, or for one that it replaced.
    has_failed: bool,
    has_text: bool,
}

/// The notifications for one device.
#[derive(Debug)]
pub struct DeviceQueue<M> {
    channel: Channel,
    waiting: Vec<Entry<M>>,
    /// The entry that is being examined or sent.
    current: Option<Entry<M>>,
    /// The latest position of alerts that are done, but cannot be cleared in the store while others are queued.
    read_through: Option<PushPosition>,
    created: Instant,
    pace: Bucket,
    /// The end of the service's rate limit.
    paused_until: Instant,
}

impl<M: Clone> DeviceQueue<M> {
    /// An empty queue.
    pub fn new(channel: Channel, now: Instant) -> Self {
        DeviceQueue {
            channel,
            waiting: Vec::new(),
            current: None,
            read_through: None,
            created: now,
            pace: Bucket::default(),
            paused_until: now,
        }
    }

    /// Adds a notice. Once `most` are queued, additional conversations share one generic alert.
    pub fn add(&mut self, mut notice: Notice<M>, is_user_elsewhere: bool, most: usize, now: Instant) {
        if notice.is_retraction {
            let is_affected = |entry: &&mut Entry<M>| entry.notice.conversation == notice.conversation;
            for entry in self.waiting.iter_mut().chain(&mut self.current).filter(is_affected) {
                entry.has_text = false;
            }
        }

        // A queued call that has ended must not ring, and a queued end must not silence the next call.
        for entry in self.waiting.iter_mut().chain(&mut self.current) {
            entry.has_text &= !notice.ends(&entry.notice);
        }
        self.waiting.retain(|entry| !entry.notice.ends(&notice));

        if self.channel == Channel::Browser && !notice.is_alert() {
            return;
        }
        if self.waiting.len() >= most && self.slot_of(&notice).is_none() {
            notice = Notice { position: notice.position, ..Notice::generic(notice.urgency) };
        }

        let is_held = is_user_elsewhere && notice.urgency == Urgency::Alert && self.channel != Channel::Xmpp;
        let due = if is_held { now + HOLD } else { now };
        let entry = Entry {
            notice,
            added: now,
            due,
            is_held,
            is_delayed: is_held,
            is_backing_off: false,
            has_failed: false,
            has_text: true,
        };
        match self.slot_of(&entry.notice).map(|slot| self.waiting.remove(slot)) {
            Some(earlier) => self.waiting.push(merge(earlier, entry)),
            None => self.waiting.push(entry),
        }
    }

    /// Takes the next notice that is due: calls and their ends first, and retries after everything that has not been tried.
    pub fn poll(&mut self, now: Instant) -> Next<M> {
        let Some(earliest) = self.waiting.iter().map(|entry| entry.due).min() else { return Next::Idle };
        let allowed = self.paused_until.max(now + self.pace.delay(PACE, 1, now - self.created));
        let due = self.waiting.iter().enumerate().filter(|(_, entry)| entry.due <= now && allowed <= now);
        let first =
            due.min_by_key(|(_, it)| (it.is_backing_off, std::cmp::Reverse(it.notice.urgency), it.due));
        let Some((slot, _)) = first else { return Next::Wait(earliest.max(allowed)) };
        let entry = self.current.insert(self.waiting.remove(slot));
        let is_late = entry.is_delayed || entry.notice.is_overdue || now >= entry.added + FRESH_TIME;
        let needs_reading = is_late && entry.notice.is_alert() && self.channel != Channel::Xmpp;
        Next::Examine(Candidate { notice: entry.notice.clone(), needs_reading })
    }

    /// Decides whether to send the candidate from the last [`poll`](Self::poll).
    pub fn decide(&mut self, facts: Facts, now: Instant) -> Verdict {
        let Some(mut entry) = self.current.take() else { return Verdict::Held };
        let position = entry.notice.position;
        let age = now - entry.added;

        let is_back =
            |it: Reception| it.state == DeviceState::Connected && receipt(&it, age) == Receipt::Received;
        // A success on another node also settles the ledger, but may name another conversation, so it replaces only a generic alert.
        let is_generic = self.channel == Channel::Xmpp || entry.notice.message.is_none();
        if facts.reception.is_some_and(is_back) || entry.is_backing_off && facts.is_settled && is_generic {
            return Verdict::Unneeded(later(position, self.read_through.take()).unwrap_or_default());
        }

        let has_text = match facts.reading {
            Reading::Read => {
                self.read_through = later(self.read_through, position);
                if self.waiting.iter().any(|other| other.notice.is_alert()) {
                    return Verdict::Held;
                }
                let through = self.read_through.take().unwrap_or_default();
                return if entry.has_failed { Verdict::Unneeded(through) } else { Verdict::Read(through) };
            }
            // The user is following the conversation, so each unread message gets the full hold time.
            Reading::Unread { waited, .. } if entry.is_held && waited.max(age) < HOLD => {
                entry.due = now + (HOLD - waited.max(age));
                self.put_back(entry);
                return Verdict::Held;
            }
            Reading::Unread { is_retracted, .. } => entry.has_text && !is_retracted,
            Reading::Unknown => entry.has_text && !entry.is_delayed && !entry.notice.is_overdue && age < HOLD,
        };

        // The caller has given up, so the phone must not ring.
        let is_missed_call =
            entry.notice.urgency == Urgency::Call && (entry.notice.is_overdue || age > RING_TIME);
        let settles = !self.waiting.iter().any(|other| other.is_held);
        if entry.notice.is_alert() {
            // An alert wakes the app too.
            self.waiting.retain(|other| other.notice.urgency != Urgency::Silent);
            self.read_through = if settles { None } else { later(self.read_through, position) };
        }

        self.pace.take(PACE, 1, now - self.created);
        self.current = Some(entry);
        Verdict::Send { has_text: has_text && !is_missed_call, settles }
    }

    /// The service has accepted the notification, so the others need not wait for their retries.
    pub fn on_accepted(&mut self, now: Instant) {
        self.current = None;
        for entry in self.waiting.iter_mut().filter(|entry| entry.is_backing_off) {
            (entry.due, entry.is_backing_off) = (now, false);
        }
    }

    /// The service has not accepted the notification. Without a `retry_delay`, retries are left to the store.
    pub fn on_failed(&mut self, failure: Failure, retry_delay: Option<Duration>, now: Instant) {
        if let Failure::RateLimit(pause) = failure {
            self.paused_until = now + pause.min(MAX_RETRY_DELAY);
        }
        if let Some(entry) = self.current.take() {
            self.put_back(Entry {
                is_held: false,
                is_delayed: true,
                is_backing_off: true,
                has_failed: true,
                ..entry
            });
        }
        // Failed entries share one backoff, so that a single retry probes the service.
        self.waiting.retain_mut(|entry| {
            if entry.is_backing_off {
                entry.due = now + retry_delay.unwrap_or_default();
            }
            !entry.is_backing_off || retry_delay.is_some() && entry.due < entry.added + MAX_WAITING_TIME
        });
    }

    /// Requeues the candidate because its [`Facts`] could not be read.
    pub fn postpone(&mut self, now: Instant) {
        if let Some(entry) = self.current.take().filter(|entry| now < entry.added + MAX_WAITING_TIME) {
            self.put_back(Entry { due: now + MIN_RETRY_DELAY, ..entry });
        }
    }

    /// Drops all notices, because the registration has ended or is suspended.
    pub fn clear(&mut self) {
        (self.waiting, self.current, self.read_through) = (Vec::new(), None, None);
    }

    /// The number of notices in memory.
    pub fn count(&self) -> usize {
        self.waiting.len() + usize::from(self.current.is_some())
    }

    /// Whether a notification is in flight, queued or rate limited, so that a retry from the store would duplicate it.
    pub fn is_busy(&self, now: Instant) -> bool {
        self.current.is_some()
            || self.waiting.iter().any(|entry| !entry.is_backing_off || now < self.paused_until)
    }

    /// Whether the queue can be dropped without losing a notice or resetting a rate limit.
    pub fn is_disposable(&self, now: Instant) -> bool {
        self.count() == 0 && self.paused_until <= now && self.pace.is_full(now - self.created)
    }

    /// The index of the queued entry that this notice would be merged with.
    fn slot_of(&self, notice: &Notice<M>) -> Option<usize> {
        let is_one_for_all = self.channel == Channel::Xmpp || notice.urgency == Urgency::Silent;
        self.waiting.iter().position(|entry| {
            entry.notice.urgency == notice.urgency
                && (is_one_for_all || entry.notice.conversation == notice.conversation)
        })
    }

    /// Requeues an entry, merging it with any newer one for the same slot.
    fn put_back(&mut self, entry: Entry<M>) {
        // The end of a call is outdated if another one has begun to ring while it was in flight.
        let is_next_call = |other: &Entry<M>| entry.notice.ends(&other.notice) && other.has_text;
        if self.waiting.iter().any(is_next_call) {
            return;
        }

        match self.slot_of(&entry.notice).map(|slot| self.waiting.remove(slot)) {
            Some(newer) => self.waiting.push(merge(entry, newer)),
            None => self.waiting.push(entry),
        }
    }
}

/// Merges two entries into one with the newer message and the earlier due time.
fn merge<M>(older: Entry<M>, mut newer: Entry<M>) -> Entry<M> {
    newer.notice.position = later(older.notice.position, newer.notice.position);
    // A new message does not inherit the older one's backoff.
    newer.due = if older.is_backing_off { newer.due } else { newer.due.min(older.due) };
    newer.has_failed |= older.has_failed;
    newer
}

fn later(one: Option<PushPosition>, other: Option<PushPosition>) -> Option<PushPosition> {
    let positions = one.into_iter().chain(other);
    positions.reduce(|a, b| PushPosition {
        message: a.message.max(b.message),
        room_text: a.room_text.max(b.room_text),
    })
}
