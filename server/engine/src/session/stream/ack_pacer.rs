//! PURE: delays acknowledgements that would only repeat the previous count (XEP-0198 §4).
//!
//! Some clients, such as Monal, send a new `<r/>` after each `<a/>` that leaves a stanza unacknowledged. Immediate responses would
//! turn that into a busy loop. The response cannot be omitted, because clients also use `<r/>` to check their connection.
//!
//! Most clients send `<r/>` right behind each message. That response waits for the message's commit, so that one write replaces two.

use std::iter::{RepeatN, repeat_n};
use std::time::Duration;

use tokio::time::Instant;

use althing_cluster::store_log::UNHURRIED_WAIT;
use althing_proto::stream::management::Count;

/// While stanzas are unhandled, a response with the same count waits this long after the previous one.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a [patient](RequestKind::Patient) request waits for progress. This covers a write that shares a later commit, and that
/// commit itself.
pub(crate) const COMMIT_WAIT: Duration = UNHURRIED_WAIT.saturating_add(Duration::from_millis(250));

/// Each waiting request gets a response of its own, up to this number.
const MAX_WAITING_REQUESTS: usize = 256;

/// How a request is answered while stanzas are unhandled.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// Immediately, unless the response would repeat a recent one.
    #[default]
    Prompt,
    /// As `Prompt`. The request has overtaken stanzas that the session has not counted yet.
    Early,
    /// With the next progress, or after [`COMMIT_WAIT`].
    Patient,
}

/// The acknowledgements of one connection.
#[derive(Debug, Default)]
pub(crate) struct AckPacer {
    last_count: Count,
    /// When `last_count` may be repeated. `None` before the first acknowledgement.
    repeat_at: Option<Instant>,
    waiting_requests: usize,
    /// Requests whose wait has ended, and that have no response yet.
    due_requests: usize,
    latest_request: RequestKind,
}

impl AckPacer {
    /// Records the kind of a new request.
    pub(crate) fn note_request(&mut self, kind: RequestKind) {
        self.latest_request = kind;
    }

    /// Returns whether to respond to a request with `count` now. `received` is the number of the last counted stanza.
    pub(crate) fn admit(&mut self, count: Count, received: Count, now: Instant) -> bool {
        let is_incomplete = self.latest_request == RequestKind::Early || count != received;
        let is_repetition = count == self.last_count && self.repeat_at.is_some_and(|at| now < at);
        if is_incomplete && is_repetition {
            self.waiting_requests = (self.waiting_requests + 1).min(MAX_WAITING_REQUESTS);
            return false;
        }

        if is_incomplete && self.latest_request == RequestKind::Patient && self.waiting_requests == 0 {
            self.last_count = count;
            self.repeat_at = Some(now + COMMIT_WAIT);
            self.waiting_requests = 1;
            return false;
        }

        self.record_sent(count, now);
        true
    }

    /// Returns the counts to send without a new request: the responses that are due, and at least one if there is `progress`.
    pub(crate) fn take_due(&mut self, progress: Option<Count>, now: Instant) -> RepeatN<Count> {
        if progress.is_some() || self.deadline().is_some_and(|at| at <= now) {
            self.record_sent(progress.unwrap_or(self.last_count), now);
        }
        repeat_n(self.last_count, std::mem::take(&mut self.due_requests).max(progress.is_some().into()))
    }

    /// Ends the wait of all requests, because the stream ends. Returns their responses.
    pub(crate) fn take_waiting(&mut self) -> RepeatN<Count> {
        repeat_n(self.last_count, std::mem::take(&mut self.waiting_requests))
    }

    /// When a waiting request gets its response at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.waiting_requests > 0 { self.repeat_at } else { None }
    }

    fn record_sent(&mut self, count: Count, now: Instant) {
        self.last_count = count;
        self.repeat_at = Some(now + REPEAT_INTERVAL);
        self.due_requests += std::mem::take(&mut self.waiting_requests);
    }
}
