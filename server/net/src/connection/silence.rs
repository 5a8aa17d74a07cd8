//! Detects a client that has sent nothing for a long time, and sends it a ping (XEP-0199).

use std::pin::Pin;
use std::time::Duration;

use minidom::Element;
use tokio::time::{Sleep, sleep};

use althing_base::config::Limits;
use althing_base::metrics::Direction;
use althing_base::rules::queues::client_queue::Entry;
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::Reason;
use althing_engine::session::handle::{EndReason, SessionHandle};
use althing_engine::session::outbox::Outbox;
use althing_proto::jid::{FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};

/// The next step for a silent client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SilenceAction {
    /// Send a ping.
    Silent,
    /// End the stream: the client has not answered the ping.
    Gone,
}

/// Interval for reading the configuration again if pings are disabled.
const DISABLED_PING_INTERVAL: Duration = Duration::from_mins(10);

/// PURE: measures how long a client has been silent, and decides what to do.
struct Watch {
    last_activity: tokio::time::Instant,
    asked: Option<tokio::time::Instant>,
}

impl Watch {
    fn note_activity(&mut self, now: tokio::time::Instant) {
        self.last_activity = now;
        self.asked = None;
    }

    /// Returns when to check again, and what to do now. A ping is due after `ping_interval` without data, or never if that is `None`.
    /// The client has the time `ping_timeout` to react.
    fn check(
        &mut self,
        now: tokio::time::Instant,
        ping_interval: Option<Duration>,
        ping_timeout: Duration,
    ) -> (tokio::time::Instant, Option<SilenceAction>) {
        let Some(ping_interval) = ping_interval else {
            self.asked = None;
            return (now + DISABLED_PING_INTERVAL, None);
        };
        let due = self.asked.map_or(self.last_activity + ping_interval, |asked| asked + ping_timeout);
        if now < due {
            (due, None)
        } else if self.asked.is_some() {
            (due, Some(SilenceAction::Gone))
        } else {
            self.asked = Some(now);
            (now + ping_timeout, Some(SilenceAction::Silent))
        }
    }
}

/// Watches one client for silence.
pub(super) struct Silence {
    watch: Watch,
    timer: Pin<Box<Sleep>>,
}

impl Silence {
    /// Starts now, with `limits.client_ping_s` and `limits.client_ping_timeout_s`.
    pub(super) fn new(limits: &Limits) -> Self {
        let watch = Watch { last_activity: tokio::time::Instant::now(), asked: None };
        Silence { watch, timer: Box::pin(sleep(limits.client_ping().unwrap_or(DISABLED_PING_INTERVAL))) }
    }

    /// Called when the client has sent anything. Even an error as the answer to a ping shows that it is there.
    pub(super) fn note_activity(&mut self) {
        self.watch.note_activity(tokio::time::Instant::now());
    }

    /// Returns when there is something to do. Reads the configuration when the timer fires, so a reload applies from the next
    /// check on. Cancel safe.
    pub(super) async fn noticed(&mut self, node: &NodeContext) -> SilenceAction {
        loop {
            self.timer.as_mut().await;
            let (ping_interval, ping_timeout) = {
                let config = node.config();
                (config.limits.client_ping(), Duration::from_secs(config.limits.client_ping_timeout_s))
            };
            let (again, noticed) = self.watch.check(tokio::time::Instant::now(), ping_interval, ping_timeout);
            self.timer.as_mut().reset(again);
            if let Some(noticed) = noticed {
                return noticed;
            }
        }
    }
}

/// A ping for the client (XEP-0199). Nothing waits for its answer, because any data of the client counts as one.
fn ping(to: &FullJid) -> Stanza {
    let from = Jid::from_parts(None, to.domain(), None);
    let ping = Element::bare("ping", ns::PING);
    Stanza::iq(IqType::Get, "are-you-there", Some(from), Some(to.clone().into()), ping)
}

/// Sends a ping to a silent client, or ends its stream if it has not answered. Returns `false` if the stream ends.
pub(super) async fn ask(
    node: &NodeContext,
    session: &SessionHandle,
    outbox: &Outbox,
    noticed: SilenceAction,
) -> bool {
    match noticed {
        SilenceAction::Silent => {
            let ping = ping(&session.jid);
            if outbox.push(Entry::Stanza(None), ping.to_bytes()).is_ok() {
                node.metrics.stanza(ping.kind(), Direction::Out);
            }
            true
        }
        SilenceAction::Gone => {
            let error = StreamError::new(
                StreamCondition::ConnectionTimeout,
                "no data within limits.client_ping_s, and no ping response within \
                 limits.client_ping_timeout_s",
            );
            outbox.note_disconnect(Reason::PingTimeout);
            if outbox.is_managed() {
                // The client may resume the stream.
                node.metrics.stream_error(error.condition);
                outbox.detach(outbox.closing_bytes(Some(&error)));
            } else {
                session.end(EndReason::Error(error)).await;
            }
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_asked_about_and_then_the_end() {
        let begun = tokio::time::Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let ping_interval = Some(Duration::from_secs(180));
        let ping_timeout = Duration::from_secs(60);
        let mut watch = Watch { last_activity: begun, asked: None };
        assert_eq!(watch.check(at(179), ping_interval, ping_timeout), (at(180), None));
        assert_eq!(watch.check(at(181), ping_interval, ping_timeout), (at(241), Some(SilenceAction::Silent)));
        assert_eq!(watch.check(at(240), ping_interval, ping_timeout), (at(241), None));
        watch.note_activity(at(240));
        assert_eq!(
            watch.check(at(241), ping_interval, ping_timeout),
            (at(420), None),
            "a word begins the wait anew"
        );
        assert_eq!(watch.check(at(420), ping_interval, ping_timeout), (at(480), Some(SilenceAction::Silent)));
        assert_eq!(watch.check(at(480), ping_interval, ping_timeout).1, Some(SilenceAction::Gone));
    }

    /// Changed times apply to open streams: longer ones, disabled pings, and pings that are enabled again.
    #[actix_rt::test]
    async fn the_times_are_those_of_now() {
        let node = crate::testing::context();
        node.configure(|config| config.limits.client_ping_s = 1);
        let mut silence = Silence::new(&node.config().limits);
        let began = tokio::time::Instant::now();
        node.configure(|config| config.limits.client_ping_s = 2);
        assert_eq!(silence.noticed(&node).await, SilenceAction::Silent);
        assert!(began.elapsed() >= Duration::from_secs(2), "by the old time");
        let at = |seconds| began + Duration::from_secs(seconds);
        let ping_timeout = Duration::from_secs(9);
        assert_eq!(
            silence.watch.check(at(100), None, ping_timeout),
            (at(700), None),
            "nobody is asked any more"
        );
        assert_eq!(
            silence.watch.check(at(700), Some(ping_timeout), ping_timeout).1,
            Some(SilenceAction::Silent)
        );
    }
}
