//! The stanzas that the client of a stream with XEP-0198 has not acknowledged yet.
//!
//! They stay in the *resend buffer*, and the newest of them form the *window*: while it is full, nothing more is written. Normally
//! the two are the same. But the acknowledgements of a client that miscounts never catch up, so the window also moves past what
//! such a client has evidently read. Stanzas behind the window are dropped when the buffer is full.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use althing_cluster::backoff::Backoff;
use althing_proto::stream::management::{Count, TooHigh};

/// A client that reads this many bytes within a timeout is slow, not gone. With the default of 60 s, that is 35 kbit/s.
pub const MIN_BYTES_PER_TIMEOUT: u64 = 256 << 10;

/// The server asks for an acknowledgement after this number of stanzas.
pub(crate) const STANZAS_PER_REQUEST: usize = 16;

/// The server asks for an acknowledgement at this time after a stanza, if it has not done so earlier.
pub(crate) const REQUEST_DELAY: Duration = Duration::from_secs(1);

/// Requests to an idle client that miscounts are repeated with exponential backoff, up to this delay.
pub(crate) const MAX_REPEAT_DELAY: Duration = Duration::from_mins(2);

/// An `<r/>` that the client has not responded to.
#[derive(Debug, Clone, Copy)]
struct OpenRequest {
    /// When the client's time to respond began.
    since: Instant,
    /// The position of the last stanza before the request.
    position: u64,
    /// Whether the socket has taken the request.
    is_written: bool,
    /// The size of the window before the request.
    bytes_ahead: u64,
}

impl OpenRequest {
    /// The client has to read the window first, all of which may still be in the buffers of the kernel or a proxy.
    fn deadline(self, ack_timeout: Duration) -> Instant {
        let extensions = u8::try_from(self.bytes_ahead / MIN_BYTES_PER_TIMEOUT).unwrap_or(u8::MAX);
        self.since + ack_timeout * (1 + u32::from(extensions))
    }
}

/// The state of the client's count, judged by its responses to `<r/>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientCount {
    /// It advances. It may be short of a request, because clients also acknowledge without being asked (§4).
    Advancing,
    /// It has been too low and unchanged since this time.
    Stuck(Instant),
    /// It was still unchanged in the response to a request [`REQUEST_DELAY`] later, and has not caught up with a request since.
    Wrong,
}

/// The server's stanzas, kept until the client has acknowledged them. `T` is a stanza. A *position* is the number of a stanza on
/// this connection; unlike `h`, it does not wrap.
#[derive(Debug)]
pub(crate) struct SentStanzas<T> {
    /// The client's last valid `h`, and its position.
    pub(crate) handled: Count,
    pub(crate) acknowledged_to: u64,
    /// The window may move past this position.
    read_to: u64,
    /// The position of the last stanza.
    position: u64,
    /// The resend buffer, which ends with the last stanza.
    unacknowledged: VecDeque<(T, usize)>,
    bytes: usize,
    /// The stanzas at the end of the buffer that form the window, and their size.
    pub(crate) window_count: usize,
    pub(crate) window_bytes: usize,
    client_count: ClientCount,
    requested: Option<OpenRequest>,
    /// When the first stanza after the last request was sent, and how many there are.
    since_request: Option<(Instant, usize)>,
    /// When to ask again, because the last response has left stanzas unacknowledged.
    repeat_at: Option<Instant>,
    /// The number of the next attempt, for the backoff.
    attempt: u32,
}

impl<T> SentStanzas<T> {
    /// Starts with a client that has acknowledged all stanzas up to `handled`.
    pub(crate) fn after(handled: Count) -> Self {
        SentStanzas {
            handled,
            acknowledged_to: 0,
            read_to: 0,
            position: 0,
            unacknowledged: VecDeque::new(),
            bytes: 0,
            window_count: 0,
            window_bytes: 0,
            client_count: ClientCount::Advancing,
            requested: None,
            since_request: None,
            repeat_at: None,
            attempt: 1,
        }
    }

    /// Records that a stanza is sent.
    pub(crate) fn push(&mut self, stanza: T, bytes: usize, now: Instant) {
        self.position += 1;
        self.bytes += bytes;
        self.window_count += 1;
        self.window_bytes += bytes;
        self.unacknowledged.push_back((stanza, bytes));
        self.since_request.get_or_insert((now, 0)).1 += 1;
    }

    /// Removes the oldest stanza from the buffer.
    fn pop(&mut self) -> Option<T> {
        let (stanza, bytes) = self.unacknowledged.pop_front()?;
        self.bytes -= bytes;
        self.window_count = self.window_count.min(self.count());
        self.window_bytes = self.window_bytes.min(self.bytes);
        Some(stanza)
    }

    /// Moves the window past `read_to`. Passes the stanzas that leave it to `on_passed`, with their positions.
    pub(crate) fn advance_window(&mut self, mut on_passed: impl FnMut(u64, &T)) {
        let first = self.position - self.window_count as u64 + 1;
        let window = self.unacknowledged.range(self.count() - self.window_count..);
        for (position, (stanza, bytes)) in (first..=self.read_to).zip(window) {
            self.window_count -= 1;
            self.window_bytes -= bytes;
            on_passed(position, stanza);
        }
    }

    /// Lets the window move past everything that was sent.
    pub(crate) fn assume_read(&mut self) {
        self.read_to = self.position;
    }

    /// Drops the oldest stanzas behind the window until the buffer, with its own entries, fits into `most_bytes`.
    pub(crate) fn trim(&mut self, most_bytes: usize) {
        while self.count() > self.window_count && self.bytes + self.count() * size_of::<T>() > most_bytes {
            self.pop();
        }
    }

    /// The stanzas in the buffer, without those that a miscounting client has read.
    pub(crate) fn unread(&self) -> impl Iterator<Item = &T> {
        let read = if self.is_miscounting() { self.count() - self.window_count } else { 0 };
        self.unacknowledged.range(read..).map(|(stanza, _)| stanza)
    }

    /// The number of unacknowledged stanzas that are no longer in the buffer.
    pub(crate) fn dropped(&self) -> u64 {
        self.position - self.acknowledged_to - self.count() as u64
    }

    /// Whether the client has acknowledged everything.
    pub(crate) fn is_settled(&self) -> bool {
        self.acknowledged_to == self.position
    }

    pub(crate) fn is_miscounting(&self) -> bool {
        self.client_count == ClientCount::Wrong
    }

    /// The number of stanzas in the buffer.
    pub(crate) fn count(&self) -> usize {
        self.unacknowledged.len()
    }

    /// The size of the stanzas in the buffer.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The client has handled all stanzas up to `handled`. Passes them to `on_acknowledged`, in order. An acknowledgement that is
    /// older than the last one acknowledges nothing.
    ///
    /// # Errors
    /// [`TooHigh`] if fewer stanzas were sent (§6).
    pub(crate) fn acknowledged(
        &mut self,
        handled: Count,
        now: Instant,
        mut on_acknowledged: impl FnMut(T),
    ) -> Result<(), TooHigh> {
        let newly_acknowledged = u64::from(handled.since(self.handled).unwrap_or(0));
        if self.acknowledged_to + newly_acknowledged > self.position {
            return Err(TooHigh { handled, sent: self.last() });
        }

        for _ in self.dropped()..newly_acknowledged {
            if let Some(stanza) = self.pop() {
                on_acknowledged(stanza);
            }
        }
        // An idle session keeps no memory of its last burst.
        self.unacknowledged.shrink_to(self.unacknowledged.len() * 4);

        let request = self.requested.take();
        if newly_acknowledged > 0 {
            self.handled = handled;
            self.acknowledged_to += newly_acknowledged;
        }
        self.judge_count(request, newly_acknowledged > 0, now);

        // Acknowledgements that say nothing new must not put off the next request.
        let planned = if newly_acknowledged == 0 { self.repeat_at } else { None };
        let delay = Backoff::new(REQUEST_DELAY, MAX_REPEAT_DELAY).delay_after(self.attempt);
        self.repeat_at = (!self.is_settled()).then(|| planned.unwrap_or(now + delay));
        Ok(())
    }

    /// Updates [`ClientCount`] after an acknowledgement. `request` is the one that it seems to respond to.
    fn judge_count(&mut self, request: Option<OpenRequest>, has_advanced: bool, now: Instant) {
        let has_caught_up = self.acknowledged_to >= request.map_or(self.position, |it| it.position);
        if has_caught_up || (has_advanced && !self.is_miscounting()) {
            self.client_count = ClientCount::Advancing;
            self.attempt = 1;
            return;
        }
        let Some(request) = request else { return };
        match self.client_count {
            ClientCount::Advancing => self.client_count = ClientCount::Stuck(now),
            ClientCount::Stuck(since) if request.since < since + REQUEST_DELAY => {}
            ClientCount::Stuck(_) | ClientCount::Wrong => {
                self.client_count = ClientCount::Wrong;
                // To see the request, the client has read everything before it.
                self.read_to = self.read_to.max(request.position);
            }
        }
    }

    /// Returns whether the server has to ask for an acknowledgement now, and records the request. There is only one at a time.
    pub(crate) fn request_if_due(&mut self, now: Instant, is_window_full: bool) -> bool {
        let has_new = self.since_request.is_some_and(|(since, many)| {
            is_window_full || many >= STANZAS_PER_REQUEST || now >= since + REQUEST_DELAY
        });
        if self.requested.is_some() || !(has_new || self.repeat_at.is_some_and(|at| now >= at)) {
            return false;
        }
        self.since_request = None;
        self.repeat_at = None;
        if !has_new && self.is_miscounting() {
            self.attempt = self.attempt.saturating_add(1);
        }
        // A client that has acknowledged everything by itself need not be asked.
        if !self.is_settled() {
            self.requested = Some(OpenRequest {
                since: now,
                position: self.position,
                is_written: false,
                bytes_ahead: self.window_bytes as u64,
            });
        }
        self.requested.is_some()
    }

    /// Records that the socket has taken everything. The time that a request has waited for a slow line does not count.
    pub(crate) fn mark_written(&mut self, now: Instant) {
        if let Some(request) = self.requested.as_mut().filter(|request| !request.is_written) {
            request.since = now;
            request.is_written = true;
        }
    }

    /// When to check again whether to ask, or whether the client has not answered within `ack_timeout`.
    pub(crate) fn next_check(&self, ack_timeout: Duration) -> Option<Instant> {
        let for_new = self.since_request.map(|(since, _)| since + REQUEST_DELAY);
        let timeout = self.requested.map(|request| request.deadline(ack_timeout));
        timeout.or_else(|| for_new.into_iter().chain(self.repeat_at).min())
    }

    /// Whether the client has not answered within `ack_timeout`.
    pub(crate) fn is_overdue(&self, now: Instant, ack_timeout: Duration) -> bool {
        self.requested.is_some_and(|request| now >= request.deadline(ack_timeout))
    }

    /// Restarts the client's time to answer.
    pub(crate) fn restart_timeout(&mut self, now: Instant) {
        if let Some(request) = &mut self.requested {
            request.since = now;
        }
    }

    /// Removes all unacknowledged stanzas, in order.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        let empty = Self::after(self.last());
        std::mem::replace(self, empty).unacknowledged.into_iter().map(|(stanza, _)| stanza)
    }

    /// Removes all unacknowledged stanzas, because they are sent again. The count returns to the last acknowledged one.
    pub(crate) fn take_for_resending(&mut self) -> Vec<T> {
        self.position = self.acknowledged_to;
        self.take_all().collect()
    }

    /// The number of the last stanza that was sent.
    pub(crate) fn last(&self) -> Count {
        let open = (self.position - self.acknowledged_to) & u64::from(u32::MAX);
        Count(self.handled.0.wrapping_add(u32::try_from(open).unwrap_or(u32::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(sent: &mut SentStanzas<u32>, handled: u32) -> Result<Vec<u32>, TooHigh> {
        let mut stanzas = Vec::new();
        sent.acknowledged(Count(handled), Instant::now(), |stanza| stanzas.push(stanza)).map(|()| stanzas)
    }

    #[test]
    fn r2_an_acknowledgement_covers_each_stanza_once() {
        let now = Instant::now();
        let mut sent = SentStanzas::after(Count(u32::MAX));
        (0..3).for_each(|stanza| sent.push(stanza, 10, now));
        assert_eq!(acknowledged(&mut sent, 1), Ok(vec![0, 1]));
        assert_eq!(acknowledged(&mut sent, 1), Ok(vec![]));
        assert_eq!(acknowledged(&mut sent, 0), Ok(vec![]), "an older acknowledgement");
        assert_eq!((sent.count(), sent.bytes()), (1, 10));
        let too_high = TooHigh { handled: Count(3), sent: Count(2) };
        assert_eq!(acknowledged(&mut sent, 3), Err(too_high));
        assert_eq!(sent.take_for_resending(), [2]);
        assert_eq!((sent.last(), sent.count(), sent.bytes()), (Count(1), 0, 0));
    }

    #[test]
    fn r3_the_client_is_asked_by_number_or_by_time_and_once() {
        let now = Instant::now();
        let ack_timeout = Duration::from_secs(60);
        let mut sent = SentStanzas::after(Count(0));
        assert_eq!(sent.next_check(ack_timeout), None);
        sent.push(1, 1, now);
        assert!(!sent.request_if_due(now, false));
        assert_eq!(sent.next_check(ack_timeout), Some(now + REQUEST_DELAY));
        assert!(sent.request_if_due(now + REQUEST_DELAY, false));
        (0..STANZAS_PER_REQUEST as u32).for_each(|stanza| sent.push(stanza, 1, now));
        assert!(!sent.request_if_due(now + ack_timeout / 2, false), "one question at a time");
        assert!(!sent.is_overdue(now + ack_timeout, ack_timeout));
        assert!(sent.is_overdue(now + REQUEST_DELAY + ack_timeout, ack_timeout), "R4");
        assert_eq!(acknowledged(&mut sent, 1), Ok(vec![1]));
        assert!(sent.request_if_due(now, false));
        acknowledged(&mut sent, 1 + STANZAS_PER_REQUEST as u32).unwrap();
        sent.push(1, 1, now);
        acknowledged(&mut sent, 2 + STANZAS_PER_REQUEST as u32).unwrap();
        assert!(!sent.request_if_due(now + REQUEST_DELAY, false), "it has acknowledged everything by itself");
        assert_eq!(sent.next_check(ack_timeout), None);
    }
}
