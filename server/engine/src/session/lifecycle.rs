//! PURE: the life cycle of a session: whether its client is connected, who may take its stream (XEP-0198 §5), and when it expires.
//!
//! Events and the time go in, and actions come out. `docs/contributors/architecture.md` has a picture of the phases.

use std::time::Duration;

use tokio::time::Instant;

use althing_base::config::Config;

use super::state::sleep::{Schedule, Step};
use super::transfer::handover::{Claim, Ticket, TransferError};

/// A claimed session waits at least this long for the resumption to complete.
const MIN_CLAIM_TIME: Duration = Duration::from_secs(10);

/// A disconnected session waits this long before it offers its chats to the account's other sessions. Its client may resume
/// immediately, and one read of the inbox covers a whole burst.
const SHARE_DELAY: Duration = Duration::from_millis(500);

/// Delay before the store is asked again whether the device can be woken, and before a deferred expiry is retried.
const WAKE_CHECK_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How long a session that has moved here while disconnected tries to load its data.
const LOAD_TIMEOUT: Duration = Duration::from_mins(5);

/// A connection is not closed for balance if its client has fewer seconds than this to resume the stream.
const MIN_RESUME_SECONDS: u64 = 30;

/// Where a session is in its life.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It loads the account's data. The mailbox waits.
    #[default]
    Starting,
    /// It serves a connection.
    Connected,
    /// It has no connection, and waits for its client.
    Detached,
    /// A new connection attaches as soon as the old one has finished.
    Claimed,
    /// It finishes the client's stanzas, and then moves.
    Transferring,
    /// Another actor continues the stream. This one only forwards.
    Moved,
    /// The stream is closed.
    Ended,
}

/// The client's state, as the rest of the node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    Present,
    Away,
    /// It is resuming the stream, so the session no longer gives way to others.
    Returning,
}

/// An input of the life cycle.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    /// The session continues that of another actor, with a connection that was `opened` for this, or after it has `waited` for one.
    Arrived { opened: Option<Instant>, waited: Option<Duration> },
    /// The account's data is loaded.
    Loaded,
    /// The connection has ended without closing the stream.
    ConnectionLost,
    /// The node wants the client to resume elsewhere.
    ClosedForBalance,
    /// A connection has passed [`Lifecycle::check_claim`]. It attaches, or it `moves` the session.
    Claimed { moves: bool },
    /// The claim is valid, but stanzas that its client lacks are no longer buffered.
    ClaimFailed,
    /// The claiming connection, which was `opened` at this time, serves the stream.
    Attached { opened: Option<Instant> },
    /// It cannot attach after all. Its next attempt moves the session.
    AttachFailed,
    /// The node gives the session to another one.
    Offered,
    /// The route and the state were given away.
    HandedOver,
    /// A chat is pending for this session, and another session could have it.
    ChatPending,
    /// Stanzas would be lost if the client stayed away much longer.
    Crowded,
    /// Whether the device can be woken; `None` if the store has failed.
    WakeChecked(Option<bool>),
    /// The [deadline](Lifecycle::deadline) may have passed.
    Timeout,
    /// The session outlives [`Action::Expire`], because its client cannot log in during a database failover.
    ExpiryDeferred,
    /// The session ends.
    Ended,
}

/// An output of the life cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Drop the connection without a stream error or a closing tag: after these, many clients do not try to resume.
    Disconnect,
    /// Close the connection with `conflict`, if it is still open (§5).
    Displace,
    /// Tell the push service and the other sessions of messages that the lost connection may not have delivered.
    AnnounceUnreceived,
    /// Prepare the queues for a long wait.
    Rest,
    /// Ask the account's other sessions to read the inbox.
    ShareChats,
    /// Find out whether the device can be woken, and report [`Event::WakeChecked`].
    CheckWake,
    /// Wake the device.
    Wake,
    /// End the session.
    Expire,
}

/// The time without a connection.
#[derive(Debug)]
struct Absence {
    /// When it began on this node, and how long it had lasted on others.
    since: Instant,
    elsewhere: Duration,
    wait: Wait,
    share_at: Option<Instant>,
    is_announced: bool,
    /// Whether the device was woken ahead of its schedule.
    is_woken: bool,
}

/// The event that a session without a connection is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    Nothing,
    /// The next step of the [`Schedule`].
    Step(Instant),
    /// The result of [`Action::CheckWake`], for the step at this time.
    WakeCheck(Instant),
    /// The end of a resumption, until this time.
    Resumption(Instant),
}

impl Absence {
    fn new(since: Instant, elsewhere: Duration, is_announced: bool) -> Self {
        Absence { since, elsewhere, wait: Wait::Nothing, share_at: None, is_announced, is_woken: false }
    }

    fn waited(&self, now: Instant) -> Duration {
        self.elsewhere + now.saturating_duration_since(self.since)
    }
}

/// The life cycle of one session.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    phase: Phase,
    /// `None` if the stream cannot be resumed.
    pub(crate) ticket: Option<Ticket>,
    /// The longest wait that the client has asked for, in seconds.
    pub(crate) client_max_s: Option<u64>,
    absence: Option<Box<Absence>>,
    /// When the latest connection was opened, if it has resumed the stream.
    opened: Option<Instant>,
    was_sent_away: bool,
}

impl Lifecycle {
    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether this actor no longer serves the stream.
    pub(crate) fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Moved | Phase::Ended)
    }

    /// Whether the stream is about to continue on another connection, so that the current one's stanzas are no longer counted.
    pub(crate) fn is_interrupted(&self) -> bool {
        matches!(self.phase, Phase::Claimed | Phase::Transferring)
    }

    /// Whether the session has no connection. After its end: whether it had none.
    pub(crate) fn is_detached(&self) -> bool {
        self.absence.is_some()
    }

    pub(crate) fn whereabouts(&self) -> Whereabouts {
        match self.absence.as_ref().map(|absence| absence.wait) {
            None => Whereabouts::Present,
            Some(Wait::Resumption(_)) => Whereabouts::Returning,
            Some(_) => Whereabouts::Away,
        }
    }

    /// How long the session has been without a connection.
    pub(crate) fn waited(&self, now: Instant) -> Option<Duration> {
        self.absence.as_ref().map(|absence| absence.waited(now))
    }

    pub(crate) fn schedule(&self, config: &Config) -> Schedule {
        Schedule::new(config, self.ticket.map_or(0, |ticket| ticket.seconds), self.client_max_s)
    }

    /// Whether a failed start is retried. A disconnected session would have survived the outage on its previous node.
    pub(crate) fn may_retry_start(&self, now: Instant) -> bool {
        self.absence.as_ref().is_some_and(|absence| now < absence.since + LOAD_TIMEOUT)
    }

    pub(crate) fn may_close_for_balance(&self) -> bool {
        self.phase == Phase::Connected && self.ticket.is_some_and(|it| it.seconds >= MIN_RESUME_SECONDS)
    }

    /// Whether the server has closed the connection to move the client, for balance or in a drain.
    pub(crate) fn was_sent_away(&self) -> bool {
        self.was_sent_away
    }

    /// Whether the stream can be taken, by a client's `claim` or else by the node.
    pub(crate) fn check_claim(&self, claim: Option<Claim>) -> Result<(), TransferError> {
        let is_known = self.ticket.is_some_and(|ticket| claim.is_none_or(|claim| claim.hash == ticket.hash));
        match self.phase {
            Phase::Starting | Phase::Connected | Phase::Detached if is_known => Ok(()),
            Phase::Claimed | Phase::Transferring | Phase::Moved if is_known => Err(TransferError::Moving),
            _ => Err(TransferError::Unknown),
        }
    }

    /// Whether a claim comes from an attempt that the client has given up, because it has since resumed on a connection that is
    /// still in use. That one was opened after the claiming one, or has acknowledged more than the claim does.
    pub(crate) fn is_superseded(&self, opened: Option<Instant>, is_count_outdated: bool) -> bool {
        let Some(current) = self.opened else { return false };
        self.phase == Phase::Connected && (is_count_outdated || opened.is_some_and(|opened| opened < current))
    }

    /// When [`Event::Timeout`] is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.is_over() {
            return None;
        }
        let absence = self.absence.as_ref()?;

        let share_at = if self.phase == Phase::Detached { absence.share_at } else { None };
        match absence.wait {
            Wait::Step(at) | Wait::Resumption(at) => Some(share_at.map_or(at, |share_at| share_at.min(at))),
            Wait::Nothing | Wait::WakeCheck(_) => share_at,
        }
    }

    /// Applies an event. One that does not fit the phase has no effect.
    pub(crate) fn handle(&mut self, event: Event, config: &Config, now: Instant) -> Vec<Action> {
        use Phase::{Claimed, Connected, Detached, Ended, Moved, Starting, Transferring};

        let schedule = self.schedule(config);
        match (self.phase, event) {
            (Moved | Ended, _) => {}
            (_, Event::Ended) => self.phase = Ended,
            (Starting, Event::Arrived { opened, waited }) => {
                self.absence = waited.map(|waited| Box::new(Absence::new(now, waited, true)));
                self.opened = opened;
                self.was_sent_away = opened.is_none() && waited.is_none();
            }
            (Starting, Event::Loaded) if self.is_detached() => return self.detach(schedule, now),
            (Starting, Event::Loaded) => self.phase = Connected,
            (Connected, Event::ConnectionLost) if self.ticket.is_some() => return self.detach(schedule, now),
            (Connected, Event::ClosedForBalance) => {
                self.was_sent_away = true;
                return self.detach(schedule, now);
            }
            (Connected | Detached, Event::Claimed { moves }) => {
                let time = Duration::from_secs(self.ticket.map_or(0, |ticket| ticket.seconds));
                return self.claim(if moves { Transferring } else { Claimed }, now, time.max(MIN_CLAIM_TIME));
            }
            // The client will bind again, and its new session needs the pending messages of this one.
            (Connected | Detached, Event::ClaimFailed) => {
                return self.claim(Transferring, now, Duration::ZERO);
            }
            (Claimed, Event::Attached { opened }) => {
                self.phase = Connected;
                self.absence = None;
                self.opened = opened.or(Some(now));
                self.was_sent_away = false;
            }
            (Claimed, Event::AttachFailed) => return self.detach(schedule, now),
            (Connected | Detached, Event::Offered) => self.phase = Transferring,
            (Transferring, Event::HandedOver) => self.phase = Moved,
            _ => return self.handle_absence(event, schedule, now),
        }
        Vec::new()
    }

    fn begin_absence(&mut self, now: Instant) -> &mut Absence {
        self.absence.get_or_insert_with(|| Box::new(Absence::new(now, Duration::ZERO, false)))
    }

    fn detach(&mut self, schedule: Schedule, now: Instant) -> Vec<Action> {
        self.phase = Phase::Detached;
        let absence = self.begin_absence(now);
        absence.wait = Wait::Step(now + schedule.first_step(absence.waited(now)));
        match std::mem::replace(&mut absence.is_announced, true) {
            true => vec![Action::Disconnect, Action::Rest],
            false => vec![Action::Disconnect, Action::AnnounceUnreceived, Action::Rest],
        }
    }

    /// The client is back, so nothing is announced unless its resumption fails.
    fn claim(&mut self, phase: Phase, now: Instant, time_limit: Duration) -> Vec<Action> {
        self.phase = phase;
        self.begin_absence(now).wait = Wait::Resumption(now + time_limit);
        vec![Action::Displace]
    }

    /// Applies the events that leave the phase as it is.
    fn handle_absence(&mut self, event: Event, schedule: Schedule, now: Instant) -> Vec<Action> {
        let is_detached = self.phase == Phase::Detached;
        let mut actions = Vec::new();
        let Some(absence) = &mut self.absence else { return actions };
        if is_detached && absence.share_at.take_if(|at| *at <= now).is_some() {
            actions.push(Action::ShareChats);
        }

        let (wait, action) = match (event, absence.wait) {
            (Event::ChatPending, wait) => {
                absence.share_at.get_or_insert(now + SHARE_DELAY);
                (wait, None)
            }
            (Event::Crowded, wait) if is_detached && schedule.may_sleep() => {
                (wait, (!std::mem::replace(&mut absence.is_woken, true)).then_some(Action::Wake))
            }
            (Event::Timeout, Wait::Resumption(at)) if at <= now => (Wait::Nothing, Some(Action::Expire)),
            (Event::Timeout, Wait::Step(at)) if at <= now => match schedule.step(absence.waited(now), true) {
                Step::End => (Wait::Nothing, Some(Action::Expire)),
                Step::Wait | Step::Wake => (Wait::WakeCheck(now), Some(Action::CheckWake)),
            },
            (Event::WakeChecked(None), Wait::WakeCheck(_)) | (Event::ExpiryDeferred, Wait::Nothing) => {
                (Wait::Step(now + WAKE_CHECK_RETRY_DELAY), None)
            }
            (Event::WakeChecked(Some(can_wake)), Wait::WakeCheck(at)) => {
                let next = Wait::Step(at + schedule.next_step(absence.waited(at)));
                match schedule.step(absence.waited(at), can_wake) {
                    Step::End => (Wait::Nothing, Some(Action::Expire)),
                    Step::Wake => (next, Some(Action::Wake)),
                    Step::Wait => (next, None),
                }
            }
            (_, wait) => (wait, None),
        };

        absence.wait = wait;
        actions.extend(action);
        actions
    }
}

#[cfg(test)]
mod tests;
