//! The time that a session waits for its client. [`Schedule`] decides it.

use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use tokio::time::Instant;
use tracing::debug;

use super::Session;
use crate::session::handle::EndReason;
use crate::session::sleepers;
use crate::session::state::sleep::{Schedule, Step};

/// Delay before the store is asked again whether the device can be woken.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How long a session that has moved here while disconnected tries to load its data.
const LOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The times and the timer of a session that waits to be resumed.
#[derive(Default)]
pub(super) struct Sleep {
    /// The longest wait that the client has asked for, in seconds.
    pub(super) client_max_s: Option<u64>,
    /// When the wait began on this node, and how long it has lasted on others.
    since: Option<(Instant, Duration)>,
    /// The number of the current timer. An older one has no effect.
    timer: u64,
    alarm: Option<SpawnHandle>,
    /// Whether the device was woken before its time.
    is_woken: bool,
    /// Whether a timer is running that offers pending chats to the other sessions.
    pub(super) is_share_due: bool,
}

impl Sleep {
    /// Begins the wait, unless it has begun. It has lasted for `elsewhere` on other nodes.
    pub(super) fn begin(&mut self, elsewhere: Duration) {
        self.since.get_or_insert_with(|| (Instant::now(), elsewhere));
    }

    /// Ends the wait, because the client is back.
    pub(super) fn end(&mut self, ctx: &mut Context<Session>) {
        (self.since, self.is_woken) = (None, false);
        self.cancel_timer(ctx);
    }

    /// Without this, each resumption would leave timers in the actor.
    fn cancel_timer(&mut self, ctx: &mut Context<Session>) {
        self.timer += 1;
        if let Some(alarm) = self.alarm.take() {
            ctx.cancel_future(alarm);
        }
    }

    /// How long the session has been without a connection. `None` if it has one.
    pub(super) fn waited(&self) -> Option<Duration> {
        self.since.map(|(since, elsewhere)| elsewhere + since.elapsed())
    }
}

impl Session {
    pub(super) fn schedule(&self) -> Schedule {
        let resume_s = self.resumption.ticket.map_or(0, |ticket| ticket.seconds);
        Schedule::new(&self.node.config(), resume_s, self.sleep.client_max_s)
    }

    /// Keeps the session without a connection for as long as its schedule says.
    pub(super) fn wait_for_client(&mut self, ctx: &mut Context<Self>) {
        let delay = self.schedule().first_step(self.sleep.waited().unwrap_or_default());
        self.set_timer(delay, ctx, Self::take_step);
        self.check_held_bytes();
        self.overtake_messages(None, ctx);
    }

    /// Whether a failed start is retried. A disconnected session would have survived the outage on its previous node.
    pub(super) fn may_wait_for_store(&self) -> bool {
        self.sleep.since.is_some_and(|(arrival, _)| arrival.elapsed() < LOAD_TIMEOUT)
            && !self.outbox.pressure().is_ending()
            && !*self.node.stopping.borrow()
    }

    /// Ends the session after `delay`, whatever its schedule says.
    pub(super) fn expire_after(&mut self, delay: Duration, ctx: &mut Context<Self>) {
        self.set_timer(delay, ctx, |session, _| session.expire());
    }

    fn set_timer(
        &mut self,
        delay: Duration,
        ctx: &mut Context<Self>,
        then: fn(&mut Self, &mut Context<Self>),
    ) {
        self.sleep.cancel_timer(ctx);
        let timer = self.sleep.timer;
        self.sleep.alarm = Some(ctx.run_later(delay, move |session, ctx| {
            if session.is_current(timer) {
                session.sleep.alarm = None;
                then(session, ctx);
            }
        }));
    }

    fn is_current(&self, timer: u64) -> bool {
        self.sleep.timer == timer && self.shutdown.is_none()
    }

    fn take_step(&mut self, ctx: &mut Context<Self>) {
        let (schedule, timer) = (self.schedule(), self.sleep.timer);
        let waited = self.sleep.waited().unwrap_or_default();
        if schedule.step(waited, true) == Step::End {
            return self.expire();
        }
        let (node, jid) = (Arc::clone(&self.node), self.state.jid().clone());
        let can_wake = async move { sleepers::can_wake(&node, &jid).await };
        ctx.spawn(can_wake.into_actor(self).map(move |can_wake, session, ctx| {
            if !session.is_current(timer) {
                return;
            }
            match can_wake.map(|can_wake| schedule.step(waited, can_wake)) {
                Ok(Step::End) => return session.expire(),
                Ok(Step::Wake) => session.wake(),
                Ok(Step::Wait) => {}
                Err(error) => {
                    debug!(jid = %session.state.jid(), %error, "it is unknown whether the device can be woken");
                    return session.set_timer(STORE_RETRY_DELAY, ctx, Self::take_step);
                }
            }
            let answer_time = session.sleep.waited().unwrap_or_default().saturating_sub(waited);
            session.set_timer(schedule.next_step(waited).saturating_sub(answer_time), ctx, Self::take_step);
        }));
    }

    fn expire(&self) {
        debug!(jid = %self.state.jid(), "session was not resumed in time");
        if let Some(own) = self.node.sessions.get(self.state.index()) {
            // Through the handle, which closes the mailbox behind this message.
            actix_rt::spawn(async move { own.end(EndReason::ClientGone).await });
        }
    }

    fn wake(&self) {
        actix_rt::spawn(sleepers::wake(Arc::clone(&self.node), self.state.jid().clone()));
    }

    /// Wakes the device of a session without a connection, unless that was done already.
    pub(super) fn wake_early(&mut self) {
        let is_due = self.resumption.is_detached() && !self.resumption.handing && !self.sleep.is_woken;
        if is_due && self.schedule().may_sleep() {
            self.sleep.is_woken = true;
            self.wake();
        }
    }

    /// Publishes the memory that a session without a connection holds, for the budget of the node.
    pub(super) fn check_held_bytes(&mut self) {
        if !self.resumption.is_detached() {
            return;
        }
        let sleepers = self.node.sleepers();
        sleepers.set_held(self.outbox.pressure(), self.outbox.held_bytes(), self.outbox.backlog_bytes());
        self.outbox.freeze_backlog(sleepers.is_short_of_memory());
        if self.outbox.is_crowded() {
            self.wake_early();
        }
    }
}
