//! The state machine of a BOSH session: order and repetition of requests, their times, and the end (XEP-0124 §7 to §14).
//!
//! The server holds at most one request, and only the newest request is answered with data. So the client has no open request
//! after it has received data, and sends the next one at once. That request confirms the data.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::answer::{Answer, Condition, Refusal};
use super::request::{self, Head};
use crate::ns;
use crate::stream::Framing;
use crate::time::Timestamp;
use crate::xml::limits::Limits;
use crate::xml::writer::write_attribute;

/// The longest time that a request is held. Many proxies give up after 60 s.
pub const MAX_WAIT: Duration = Duration::from_secs(45);

/// The version of XEP-0124.
const VERSION: (u64, u64) = (1, 11);

/// How many requests may be on their way (§14.2). One more may pause or end the session (§11).
const WINDOW: u64 = 2;

/// How many answers are kept for repeated requests (§14.3).
const KEPT_ANSWERS: usize = 3;

/// The shortest interval between empty requests of a polling session (§12).
const POLLING: Duration = Duration::from_secs(2);

/// How long a session repeats the error with which it has ended.
const LINGER: Duration = Duration::from_secs(5);

/// If the stream has not read this many bytes yet, further requests wait.
const MAX_UNREAD_BYTES: usize = 64 * 1024;

/// An answer takes no further element once it has this many bytes.
const FULL_ANSWER_BYTES: usize = 128 * 1024;

/// A request that is not answered yet.
struct Request<T> {
    rid: u64,
    /// `None` if its HTTP connection is lost.
    requester: Option<T>,
    /// The hash of its payload.
    digest: u64,
    /// When it has to be answered.
    deadline: Timestamp,
}

/// A request whose turn has not come.
struct Queued<T> {
    request: Request<T>,
    head: Head,
    payload: Vec<u8>,
}

/// An answer that the client may ask for again.
struct Kept {
    rid: u64,
    digest: u64,
    answer: Answer,
}

/// An answer with data, of which it is not known whether it has arrived.
#[derive(Clone, Copy)]
struct Unconfirmed {
    rid: u64,
    sent: Timestamp,
}

enum Phase {
    Open,
    /// The stream has ended. The client gets the rest of the output, and then this answer. They are separate, because
    /// Strophe.js ignores the stanzas in a terminal answer.
    Ending(Answer),
    /// All new requests get this answer, until the session is forgotten.
    Ended {
        answer: Answer,
        until: Timestamp,
    },
}

/// A BOSH session without HTTP and without its stream. `T` identifies who waits for the answer to a request.
///
/// After each change, the caller calls [`advance`](Self::advance) and sends the answers that it returns.
pub struct Session<T> {
    /// The request that has created the session.
    creation: Head,
    /// The attributes of the first answer, until it is sent.
    greeting: Option<Vec<u8>>,
    /// How long a request is held; zero in a polling session.
    wait: Duration,
    inactivity: Duration,
    is_bound: bool,
    phase: Phase,
    /// The `rid` whose payload the stream gets next.
    next: u64,
    queued: BTreeMap<u64, Queued<T>>,
    held: Option<Request<T>>,
    kept: VecDeque<Kept>,
    unconfirmed: Option<Unconfirmed>,
    /// When the client last had an open request.
    last_seen: Timestamp,
    /// When the last request of a polling session arrived, if it and its answer were empty.
    last_poll: Option<Timestamp>,
    /// Bytes for the stream.
    input: BytesMut,
    /// Elements for the client.
    output: Vec<u8>,
    answers: Vec<(T, Answer)>,
    refusal: Option<Refusal>,
}

impl<T: PartialEq> Session<T> {
    /// Creates a session for a request without a `sid` (§7), whose `head` is read. `sid` must be unpredictable. A client may
    /// be without a request for the time `inactivity`.
    ///
    /// # Errors
    /// The answer to an invalid request.
    pub fn new(
        sid: &str,
        inactivity: Duration,
        (requester, head, body): (T, Head, &[u8]),
        limits: Limits,
        now: Timestamp,
    ) -> Result<Self, Answer> {
        let payload = request::payload(body, limits, false)
            .map_err(|refusal| refusal.answer(head.version.is_none()))?;

        let seconds = head.wait.unwrap_or(u64::MAX).min(MAX_WAIT.as_secs());
        let wait = Duration::from_secs(if head.hold == Some(0) { 0 } else { seconds });
        // The first answer waits for the features, also in a polling session.
        let deadline = now.after(MAX_WAIT);
        let request =
            Request { rid: head.rid, requester: Some(requester), digest: digest(&payload), deadline };

        let mut session = Session {
            greeting: Some(greeting(sid, &head, wait, inactivity)),
            wait,
            inactivity,
            is_bound: false,
            phase: Phase::Open,
            next: head.rid + 1,
            queued: BTreeMap::new(),
            held: Some(request),
            kept: VecDeque::new(),
            unconfirmed: None,
            last_seen: now,
            last_poll: None,
            input: BytesMut::new(),
            output: Vec::new(),
            answers: Vec::new(),
            refusal: None,
            creation: head.clone(),
        };

        session.open_stream(&head);
        session.input.extend_from_slice(&payload);
        Ok(session)
    }

    /// Takes a further request. `limits` are those of the stream.
    pub fn receive(&mut self, requester: T, body: &[u8], limits: Limits, now: Timestamp) {
        self.last_seen = now;
        let read =
            Head::read(body).and_then(|head| Ok((head, request::payload(body, limits, self.is_bound)?)));
        let (head, payload) = match read {
            Ok(read) => read,
            Err(refusal) => return self.refuse(requester, refusal, now),
        };
        let rid = head.rid;
        let digest = digest(&payload);

        if !payload.is_empty() && rid == self.next - 1 && matches!(self.phase, Phase::Open) {
            // A page that is loaded again continues with the first rid whose answer it has not seen. §14.3 covers only exact
            // copies. But no later request is processed yet, so these stanzas keep their order, and none is processed twice.
            let kept = self.kept.iter_mut().find(|kept| kept.rid == rid).map(|kept| &mut kept.digest);
            let known = kept.or(self.held.as_mut().map(|held| &mut held.digest));
            if let Some(known) = known.filter(|known| **known != digest) {
                if self.input.len() >= MAX_UNREAD_BYTES {
                    return self.answers.push((requester, Answer::busy()));
                }
                *known = digest;
                self.feed_stream(&head, &payload);
            }
        }

        let kept = self.kept.iter().find(|kept| kept.rid == rid);
        let open = self.queued.get_mut(&rid).map(|queued| &mut queued.request);
        let open = open.or(self.held.as_mut().filter(|held| held.rid == rid));
        let known = kept.map(|kept| kept.digest).or(open.as_ref().map(|open| open.digest));
        if !payload.is_empty() && known.is_some_and(|known| known != digest) {
            // If the request were treated as a retransmission, its stanzas would be lost silently.
            let refusal = Refusal::new(Condition::ItemNotFound, "this rid was used for other content");
            return self.refuse(requester, refusal, now);
        }
        if let Some(kept) = kept {
            return self.answers.push((requester, kept.answer.clone()));
        }
        if let Some(open) = open {
            // §14.3
            let earlier = open.requester.replace(requester);
            return self.answers.extend(earlier.map(|earlier| (earlier, Answer::recoverable())));
        }

        let window = self.next..self.next + WINDOW + u64::from(head.terminates || head.pauses);
        if self.is_ended() || !window.contains(&rid) {
            return self.refuse(
                requester,
                Refusal::new(Condition::ItemNotFound, "rid is outside the window"),
                now,
            );
        }
        let request = Request { rid, requester: Some(requester), digest, deadline: now.after(MAX_WAIT) };
        self.queued.insert(rid, Queued { request, head, payload });
    }

    /// Notes that nobody waits for an answer any more. The request gets no data unless it is repeated: a web page that is
    /// loaded again continues with the next `rid`.
    pub fn abandon(&mut self, requester: &T, now: Timestamp) {
        let queued = self.queued.values_mut().map(|queued| &mut queued.request);
        for request in self.held.iter_mut().chain(queued) {
            if request.requester.take_if(|waiting| *waiting == *requester).is_some() {
                self.last_seen = now;
            }
        }
    }

    /// Does what is due, and returns the answers to send.
    pub fn advance(&mut self, now: Timestamp) -> Vec<(T, Answer)> {
        while self.input.len() < MAX_UNREAD_BYTES
            && let Some(queued) = self.queued.remove(&self.next)
        {
            self.process(queued, now);
        }
        self.answer_held(now);
        self.expire_queued(now);
        if self.inactivity_deadline().is_some_and(|deadline| deadline <= now) {
            // §10: the client is not told.
            let refusal = Refusal::new(Condition::ItemNotFound, "no request arrived in time");
            self.end(refusal.answer(self.is_legacy()), now);
            self.refusal = Some(refusal);
        }
        std::mem::take(&mut self.answers)
    }

    /// When [`advance`](Self::advance) has to be called at the latest.
    pub fn deadline(&self) -> Option<Timestamp> {
        if let Phase::Ended { until, .. } = self.phase {
            return Some(until);
        }
        let held = self.held.iter().filter(|held| held.requester.is_some());
        let requests = held.chain(self.queued.values().map(|queued| &queued.request));
        requests.map(|request| request.deadline).chain(self.inactivity_deadline()).min()
    }

    /// Takes up to `most` bytes for the stream.
    pub fn read(&mut self, most: usize) -> Bytes {
        if self.input.len() <= most {
            // An idle session keeps no buffer.
            return std::mem::take(&mut self.input).freeze();
        }
        self.input.split_to(most).freeze()
    }

    /// Takes whole elements from the start of what the stream has written, and returns the number of their bytes. That is zero
    /// if the next answer is full.
    pub fn write(&mut self, bytes: &[u8]) -> usize {
        if !matches!(self.phase, Phase::Open) {
            return bytes.len();
        }
        let mut taken = 0;
        for part in bytes.split_inclusive(|byte| *byte == Framing::SEPARATOR) {
            if self.output.len() >= FULL_ANSWER_BYTES {
                break;
            }
            let element = part.strip_suffix(&[Framing::SEPARATOR]).unwrap_or(part);
            if element.is_empty() {
                self.phase = Phase::Ending(Answer::terminal(None, b""));
                return bytes.len();
            }
            if element.starts_with(b"<stream:error") {
                self.phase = Phase::Ending(Answer::stream_error(element));
                return bytes.len();
            }
            self.output.extend_from_slice(element);
            taken += part.len();
        }
        taken
    }

    /// Notes that the stream has a resource. Until then, its own time limit applies instead of the one for inactivity: Strophe.js
    /// sends no requests while its user fills in the form for a registration.
    pub fn set_bound(&mut self) {
        self.is_bound = true;
    }

    /// Notes that the stream is gone. Unless it has ended in order, what the client has not fetched is dropped.
    pub fn lose_stream(&mut self) {
        self.input = BytesMut::new();
        if matches!(self.phase, Phase::Open) {
            self.output = Vec::new();
            self.phase = Phase::Ending(Answer::terminal(Some(Condition::RemoteConnectionFailed), b""));
        }
    }

    /// Returns why this side has ended the session, once.
    pub fn take_refusal(&mut self) -> Option<Refusal> {
        self.refusal.take()
    }

    /// Whether the stream has a resource.
    pub fn is_bound(&self) -> bool {
        self.is_bound
    }

    /// Whether the client has confirmed all that was written.
    pub fn is_delivered(&self) -> bool {
        self.output.is_empty() && self.unconfirmed.is_none()
    }

    /// Whether the stream has read all that it will ever get.
    pub fn is_exhausted(&self) -> bool {
        self.input.is_empty() && !matches!(self.phase, Phase::Open)
    }

    /// Whether the client fetches nothing more.
    pub fn is_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    /// Whether the session needs no further requests or calls of [`advance`](Self::advance).
    pub fn is_over(&self, now: Timestamp) -> bool {
        matches!(self.phase, Phase::Ended { until, .. } if until <= now)
    }

    /// §17.1.
    fn is_legacy(&self) -> bool {
        self.creation.version.is_none()
    }

    /// §9.
    fn has_acks(&self) -> bool {
        self.creation.ack == Some(1)
    }

    /// Passes the next request to the stream, and holds it in place of the one before.
    fn process(&mut self, Queued { request, head, payload }: Queued<T>, now: Timestamp) {
        self.next += 1;
        // §9.2. A client that continues beyond the window no longer expects the missing response.
        let missing = self.unconfirmed.filter(|data| {
            self.has_acks() && head.ack.is_some_and(|ack| ack < data.rid) && head.rid < data.rid + WINDOW
        });
        self.unconfirmed = missing;
        if matches!(self.phase, Phase::Open) {
            self.feed_stream(&head, &payload);
        }

        if head.terminates {
            // §13: the oldest connection gets the terminal answer.
            let mut requesters =
                self.held.take().and_then(|held| held.requester).into_iter().chain(request.requester);
            self.answers.extend(requesters.next().map(|oldest| (oldest, Answer::terminal(None, b""))));
            self.answers.extend(requesters.map(|other| (other, Answer::new(b"", b""))));
            return self.end(Answer::terminal(None, b""), now);
        }

        if let Some(earlier) = self.held.take() {
            self.answer(earlier, Vec::new(), b"", now);
        }
        let is_poll = self.wait.is_zero() && payload.is_empty() && !head.restarts && !head.pauses;
        let last_poll = std::mem::replace(&mut self.last_poll, is_poll.then_some(now));
        // Half the interval, because the network may have delayed the earlier request.
        if is_poll && last_poll.is_some_and(|last| now.since(last) < POLLING / 2) {
            self.held = Some(request);
            return self
                .fail(Refusal::new(Condition::PolicyViolation, "empty requests are too frequent"), now);
        }

        if let Some(missing) = missing {
            let mut report = Vec::new();
            write_attribute("report", &missing.rid.to_string(), &mut report);
            write_attribute("time", &now.since(missing.sent).as_millis().to_string(), &mut report);
            self.answer(request, report, b"", now);
        } else if head.pauses {
            self.answer(request, Vec::new(), b"", now);
        } else {
            self.held = Some(Request { deadline: request.deadline.min(now.after(self.wait)), ..request });
        }
    }

    fn feed_stream(&mut self, head: &Head, payload: &[u8]) {
        if head.restarts {
            self.open_stream(head);
        }
        // An empty request shows that the client is there, as whitespace does on TCP.
        self.input.extend_from_slice(if payload.is_empty() { &b" "[..] } else { payload });
        if head.terminates {
            self.input.extend_from_slice(format!("<close xmlns='{}'/>", ns::FRAMING).as_bytes());
        }
    }

    /// Writes a stream header. What a request for a restart leaves out stays as it was at the creation.
    fn open_stream(&mut self, head: &Head) {
        let mut open = b"<open".to_vec();
        write_attribute("xmlns", ns::FRAMING, &mut open);
        write_attribute("version", "1.0", &mut open);
        let first = &self.creation;
        for (name, value, before) in [
            ("to", &head.to, &first.to),
            ("from", &head.from, &first.from),
            ("xml:lang", &head.lang, &first.lang),
        ] {
            if let Some(value) = value.as_ref().or(before.as_ref()) {
                write_attribute(name, value, &mut open);
            }
        }
        open.extend_from_slice(b"/>");
        self.input.extend_from_slice(&open);
    }

    fn answer_held(&mut self, now: Timestamp) {
        let Some(held) = self.held.take_if(|held| held.requester.is_some()) else { return };
        if !self.output.is_empty() {
            let payload = std::mem::take(&mut self.output);
            self.unconfirmed = Some(Unconfirmed { rid: held.rid, sent: now });
            self.last_poll = None;
            self.answer(held, Vec::new(), &payload, now);
        } else if let Phase::Ending(last) = &self.phase {
            let last = last.clone();
            self.held = Some(held);
            self.end(last, now.after(LINGER));
        } else if held.deadline <= now {
            self.answer(held, Vec::new(), b"", now);
        } else {
            self.held = Some(held);
        }
    }

    fn expire_queued(&mut self, now: Timestamp) {
        if self.queued.values().all(|queued| now < queued.request.deadline) {
            return;
        }
        if !self.queued.contains_key(&self.next) {
            return self
                .fail(Refusal::new(Condition::ItemNotFound, "an earlier request has not arrived"), now);
        }
        // The stream is slow to read. The requests keep their places.
        for queued in self.queued.values_mut() {
            self.answers.extend(queued.request.requester.take().map(|requester| (requester, Answer::busy())));
            queued.request.deadline = now.after(MAX_WAIT);
        }
        self.last_seen = now;
    }

    fn inactivity_deadline(&self) -> Option<Timestamp> {
        let mut requests = self.held.iter().chain(self.queued.values().map(|queued| &queued.request));
        let timeout = match (&self.phase, self.is_bound) {
            (Phase::Ended { .. }, _) | (Phase::Open, false) => return None,
            (Phase::Ending(_), false) => LINGER,
            (_, true) => self.inactivity,
        };
        requests.all(|request| request.requester.is_none()).then(|| self.last_seen.after(timeout))
    }

    fn answer(&mut self, request: Request<T>, mut attributes: Vec<u8>, payload: &[u8], now: Timestamp) {
        attributes.extend(self.greeting.take().unwrap_or_default());
        // §9.1
        let received = self.next - 1;
        if self.has_acks() && (received != request.rid || request.rid == self.creation.rid) {
            write_attribute("ack", &received.to_string(), &mut attributes);
        }
        let answer = Answer::new(&attributes, payload);
        if self.kept.len() == KEPT_ANSWERS {
            self.kept.pop_front();
        }
        self.kept.push_back(Kept { rid: request.rid, digest: request.digest, answer: answer.clone() });
        self.answers.extend(request.requester.map(|requester| (requester, answer)));
        self.last_seen = now;
    }

    /// Ends the session because of a request, unless it has ended before.
    fn refuse(&mut self, requester: T, refusal: Refusal, now: Timestamp) {
        self.fail(refusal, now);
        if let Phase::Ended { answer, .. } = &self.phase {
            self.answers.push((requester, answer.clone()));
        }
    }

    fn fail(&mut self, refusal: Refusal, now: Timestamp) {
        if !self.is_ended() {
            self.end(refusal.answer(self.is_legacy()), now.after(LINGER));
            self.refusal = Some(refusal);
        }
    }

    /// Gives `answer` to all open requests, and to new ones `until` that time.
    fn end(&mut self, answer: Answer, until: Timestamp) {
        let queued = std::mem::take(&mut self.queued).into_values().map(|queued| queued.request);
        let requesters = self.held.take().into_iter().chain(queued).filter_map(|request| request.requester);
        self.answers.extend(requesters.map(|requester| (requester, answer.clone())));
        self.phase = Phase::Ended { answer, until };
    }
}

impl<T> std::fmt::Debug for Session<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("next", &self.next).finish_non_exhaustive()
    }
}

fn digest(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}

/// The attributes of the answer that creates a session (§7.2; XEP-0206 §4).
fn greeting(sid: &str, creation: &Head, wait: Duration, inactivity: Duration) -> Vec<u8> {
    let mut out = Vec::new();
    write_attribute("sid", sid, &mut out);
    let (major, minor) = creation.version.map_or(VERSION, |version| version.min(VERSION));
    write_attribute("ver", &format!("{major}.{minor}"), &mut out);
    let hold = u64::from(!wait.is_zero());
    let mut number = |name: &str, value: u64| write_attribute(name, &value.to_string(), &mut out);
    number("wait", wait.as_secs());
    number("hold", hold);
    number("requests", hold + 1);
    number("inactivity", inactivity.as_secs());
    number("maxpause", inactivity.as_secs());
    if wait.is_zero() {
        number("polling", POLLING.as_secs());
    }
    if let Some(domain) = &creation.to {
        write_attribute("from", domain, &mut out);
    }
    write_attribute("xmlns:xmpp", ns::XMPP_OVER_BOSH, &mut out);
    write_attribute("xmpp:version", "1.0", &mut out);
    write_attribute("xmpp:restartlogic", "true", &mut out);
    out
}
