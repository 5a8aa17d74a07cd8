//! PURE: whether a connected device receives what alerts its user.
//!
//! A phone that is locked, suspended or switching networks leaves its connection open, which the stream notices only after
//! `limits.ack_timeout_s`. So a device that shows no sign of life soon after an alert counts as *silent*, and is notified like a
//! disconnected one until its next sign of life. This needs acknowledgements (XEP-0198).

use std::time::Duration;

use tokio::time::Instant;

use althing_cluster::task::{DeviceState, Reception};

/// A device is silent if it shows no sign of life for this long after an alert.
pub const SILENCE: Duration = Duration::from_secs(5);
/// A call is pushed unless the device acknowledges it within this time, whatever else it sends.
const CALL_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// A device cannot respond before it has read what the kernel or a proxy has buffered. It gets the time that this takes on a slow line.
const SLOW_BYTES_PER_SECOND: u64 = 16 << 10;
const MAX_READING_TIME: Duration = Duration::from_secs(15);
/// A stored message normally reaches the outboxes of its sessions within this time.
const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// A device is in use for this long after its user has read or written something.
const USE_TIME: Duration = Duration::from_mins(1);

/// The state of a session's outbox.
#[derive(Debug, Clone, Copy, Default)]
pub struct Line {
    /// When the oldest message or IQ that the client has not acknowledged was queued.
    pub oldest: Option<Instant>,
    /// The size of all stanzas that it has not acknowledged.
    pub held_bytes: u64,
    /// The total of the bytes that the socket has taken.
    pub drained_bytes: u64,
    /// Whether more bytes are waiting for the socket.
    pub is_blocked: bool,
}

/// The times at which some unacknowledged stanzas were queued. Acknowledgements are cumulative, so the ends are enough.
#[derive(Debug, Clone, Copy)]
struct Span {
    first: Instant,
    last: Instant,
}

impl Span {
    fn extend(span: &mut Option<Span>, now: Instant) {
        *span = Some(Span { first: span.map_or(now, |span| span.first), last: now });
    }

    /// The part that remains if `oldest` is the oldest unacknowledged stanza.
    fn since(self, oldest: Option<Instant>) -> Option<Span> {
        let oldest = oldest.filter(|oldest| *oldest <= self.last)?;
        Some(Span { first: self.first.max(oldest), ..self })
    }
}

/// The unacknowledged stanzas that have had no notification yet.
#[derive(Debug, Clone, Copy)]
pub struct Unannounced {
    after: Option<Instant>,
}

impl Unannounced {
    /// Whether a stanza that was queued at this time is one of them. An unknown time is earlier than all others.
    pub fn contains(self, queued: Option<Instant>) -> bool {
        self.after.is_none() || queued > self.after
    }

    /// Whether they are all the unacknowledged stanzas.
    pub fn is_all(self) -> bool {
        self.after.is_none()
    }
}

/// Watches the device of one session.
#[derive(Debug, Default)]
pub struct Watch {
    alerts: Option<Span>,
    calls: Option<Span>,
    /// When the wait for a sign of life ends, unless there was one meanwhile.
    deadline: Option<Instant>,
    /// [`Line::drained_bytes`] at the beginning of that wait.
    drained_bytes: u64,
    is_silent: bool,
    /// The stanzas that were queued up to this time have had their notification.
    announced_until: Option<Instant>,
    last_sign: Option<Instant>,
    last_use: Option<Instant>,
}

impl Watch {
    /// Something that alerts the user has been queued for the device.
    pub fn on_alert(&mut self, is_call: bool, line: Line, now: Instant) {
        Span::extend(&mut self.alerts, now);
        if !self.is_silent {
            if is_call {
                Span::extend(&mut self.calls, now);
            }
            if self.deadline.is_none() {
                self.wait_from(now, line);
            }
        }
    }

    /// The device has sent something, such as an acknowledgement. `line` is only called if that can change anything.
    pub fn on_sign_of_life(&mut self, line: impl FnOnce() -> Line, now: Instant) {
        self.last_sign = Some(now);
        if std::mem::take(&mut self.is_silent) {
            self.announced_until = Some(now);
        }
        if self.alerts.is_some() {
            let line = line();
            self.forget_acknowledged(line);
            if self.alerts.is_some() && self.deadline.is_none() {
                self.wait_from(now, line);
            }
        }
    }

    /// The user has read or written something on this device.
    pub fn on_use(&mut self, now: Instant) {
        self.last_use = Some(now);
    }

    /// The stream continues on a new connection, which gets the unacknowledged stanzas again.
    pub fn on_resumed(&mut self, line: Line, now: Instant) {
        *self = Watch { last_sign: Some(now), last_use: self.last_use, ..Watch::default() };
        if line.oldest.is_some() {
            self.on_alert(false, line, now);
        }
    }

    /// When [`on_timeout`](Self::on_timeout) is due, while the device is connected.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.into_iter().chain(self.calls.map(|calls| calls.first + CALL_ACK_TIMEOUT)).min()
    }

    /// Returns the stanzas that the device has to be notified of now.
    pub fn on_timeout(&mut self, line: Line, now: Instant) -> Option<Unannounced> {
        self.forget_acknowledged(line);
        if self.deadline.take_if(|deadline| *deadline <= now).is_some() {
            let is_reading = line.is_blocked && line.drained_bytes > self.drained_bytes;
            let sign = if is_reading { Some(now) } else { self.last_sign };
            match sign.filter(|sign| *sign + patience(line) > now) {
                Some(sign) => self.wait_from(sign, line),
                None => return self.on_lost(now),
            }
        }
        self.calls.take_if(|calls| calls.first + CALL_ACK_TIMEOUT <= now).map(|_| self.announce(now))
    }

    /// The device will acknowledge nothing more. Returns the same as [`on_timeout`](Self::on_timeout).
    pub fn on_lost(&mut self, now: Instant) -> Option<Unannounced> {
        (self.deadline, self.calls) = (None, None);
        (!std::mem::replace(&mut self.is_silent, true)).then(|| self.announce(now))
    }

    /// Whether each new stanza is announced immediately.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// Whether the device has acknowledged all alerts.
    pub fn is_confirmed(&self) -> bool {
        self.alerts.is_none()
    }

    /// The watch as other nodes see it. `state` need not consider silence.
    pub fn report(&self, state: DeviceState, now: Instant) -> Reception {
        let age = |time: Instant| now.saturating_duration_since(time);
        Reception {
            state: if self.is_silent && state == DeviceState::Connected {
                DeviceState::Silent
            } else {
                state
            },
            unconfirmed: self.alerts.map(|alerts| age(alerts.first)),
            quiet: self.last_sign.map(age),
            idle: self.last_use.map(age),
        }
    }

    fn announce(&mut self, now: Instant) -> Unannounced {
        Unannounced { after: self.announced_until.replace(now) }
    }

    fn wait_from(&mut self, time: Instant, line: Line) {
        (self.deadline, self.drained_bytes) = (Some(time + patience(line)), line.drained_bytes);
    }

    fn forget_acknowledged(&mut self, line: Line) {
        self.alerts = self.alerts.and_then(|alerts| alerts.since(line.oldest));
        self.calls = self.calls.and_then(|calls| calls.since(line.oldest));
        if self.alerts.is_none() {
            self.deadline = None;
        }
    }
}

/// How long the device may take for its next sign of life.
fn patience(line: Line) -> Duration {
    SILENCE + Duration::from_secs(line.held_bytes / SLOW_BYTES_PER_SECOND).min(MAX_READING_TIME)
}

/// Whether a device has received a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// It has acknowledged the message, or was not sent it.
    Received,
    /// It is alive, and has not acknowledged the message yet.
    Pending,
    /// It has to be notified.
    Missing,
}

/// Judges a message that was stored `age` ago, when the session was connected.
pub fn receipt(reception: &Reception, age: Duration) -> Receipt {
    // In a lively conversation, some alert is always on its way.
    let is_later = |unconfirmed: Duration| {
        unconfirmed.saturating_add(DELIVERY_TIME) < age && reception.quiet.is_some_and(|quiet| quiet < age)
    };
    match reception.state {
        _ if reception.unconfirmed.is_none_or(is_later) => Receipt::Received,
        DeviceState::Connected => Receipt::Pending,
        DeviceState::Silent | DeviceState::Detached | DeviceState::Leaving => Receipt::Missing,
    }
}

/// Whether the user is at this device, and will probably read a new message there.
pub fn is_in_use(reception: &Reception) -> bool {
    reception.state == DeviceState::Connected && reception.idle.is_some_and(|idle| idle < USE_TIME)
}
