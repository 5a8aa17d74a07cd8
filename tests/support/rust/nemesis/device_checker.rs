//! PURE: checks that a device whose stream is intact gets each chat of its account, or its carbon copy (XEP-0280), exactly once and
//! in the order of the archive.
//!
//! A *stream* lasts from a bind across all successful resumptions. It is *owed* the account's chats from the first one that was sent
//! after any device has seen its presence, except those that the device has sent itself. The debt ends with the newest chat that the stream
//! has received. For a stream that is still connected, it ends with the archive.
//!
//! Only two exceptions of `docs/developers/delivery.md` concern a single stream:
//!
//! - An original can arrive after newer chats if another device has disconnected without acknowledging it.
//! - An original can follow its copy if the session no longer remembers that copy.
//!
//! An original needs a `<delay/>` if it was routed to another device (XEP-0198 §4), or is older than the stream (XEP-0160 §3).
//!
//! Promise 19.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::checker::Rules;
use super::log::Number;

/// Devices are numbered account by account.
pub const DEVICES_PER_ACCOUNT: usize = 3;
/// The number of carbon copies that a session remembers.
const REMEMBERED_COPIES: usize = 1_024;
/// After this time from its initial presence, the route tables of all nodes have a session.
const ROUTE_REPLICATION_MS: u64 = 500;
/// The explanation of a violation includes the events this long before and after it.
const CONTEXT_MS: u64 = 3_000;

/// The account of a device.
pub fn account_of(device: usize) -> usize {
    device / DEVICES_PER_ACCOUNT
}

/// The form in which a chat arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// The message itself.
    Original,
    /// The message itself, with a `<delay/>` (XEP-0203).
    DelayedOriginal,
    /// A carbon copy in `<received/>`.
    ReceivedCopy,
    /// A carbon copy in `<sent/>`.
    SentCopy,
}

impl Form {
    fn is_original(self) -> bool {
        matches!(self, Form::Original | Form::DelayedOriginal)
    }
}

/// The JID to which a chat is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address {
    /// The account of the device.
    Bare,
    /// The device.
    Full,
}

/// Why a connection ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The device drops it, and will resume its stream.
    Cut,
    /// The device drops it, and will bind its resource again.
    Abandoned,
    /// The device closes its stream.
    Logout,
    /// The server has closed it, or does not respond.
    Failure(String),
}

/// An action or an observation of a device. In a [`Number`], `from` and `to` are devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The device has authenticated at the node with this number.
    Connected(usize),
    /// A new stream begins.
    Bound,
    /// The stream has this id.
    Enabled(String),
    /// The initial presence of another stream has arrived. A congested stream gets its own much later.
    SawPresence(String),
    /// The server has enabled carbon copies, and returned the initial presence with this priority.
    Available(u64),
    /// The stream continues on this connection.
    Resumed,
    /// The server has refused to resume the stream.
    NotResumed,
    /// The device stops reading.
    Lagging {
        /// For how long.
        duration_ms: u64,
        /// Whether it has filled its send buffer in the server first.
        is_congested: bool,
    },
    /// The device sends a chat for the first time.
    Sent(Number, Address),
    /// A chat has arrived.
    Received(Number, Form),
    /// The connection has ended.
    Disconnected(Cause),
}

/// Everything that the check needs.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The events of each device, with their times in milliseconds since the start of the run.
    pub logs: Vec<Vec<(u64, Event)>>,
    /// The chats in the archive of each account, in order. They were read after the last event.
    pub archives: Vec<Vec<Number>>,
}

/// The type of a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    /// The stream has received newer chats, but not this one.
    Skipped,
    /// The stream is connected, but has received neither this chat nor a newer one.
    Outstanding,
    /// The chat has arrived twice on the stream.
    Duplicate,
    /// The chat has arrived after a newer one.
    OutOfOrder,
    /// The chat is not in the account's archive, has the wrong form, or has returned to its sender.
    Stray,
    /// The chat was redirected or stored offline, but has no `<delay/>`.
    Undated,
}

/// A violation on one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// The description of the problem.
    pub kind: ViolationKind,
    /// The device that has the stream.
    pub device: usize,
    /// The chat.
    pub chat: Number,
    /// When the chat was sent.
    pub sent_ms: u64,
    /// When the violation became visible: the arrival of this chat or the next newer one, or the stream's last arrival.
    pub seen_ms: u64,
}

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Number of streams that became available.
    pub streams: usize,
    /// Number of successful resumptions.
    pub resumed: usize,
    /// Number of times that a device stopped reading.
    pub lags: usize,
    /// Number of chats that were owed, summed over all streams.
    pub owed: usize,
    /// Number of carbon copies that have arrived.
    pub copies: usize,
    /// Number of originals that needed a `<delay/>`.
    pub late: usize,
    /// Number of arrivals that one of the exceptions explains.
    pub excused: usize,
    /// The violations, stream by stream.
    pub violations: Vec<Violation>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { streams, resumed, lags, owed, copies, late, excused, violations } = self;
        write!(
            f,
            "streams {streams} resumed {resumed} lags {lags} owed {owed} copies {copies} late {late} excused {excused} breaches {}",
            violations.len()
        )
    }
}

struct Arrival {
    at: u64,
    chat: Number,
    form: Form,
    /// Whether the device was available by then.
    is_available: bool,
}

/// A time in which a stream had no connection.
struct Outage {
    /// The server may know of a failure long before the device does.
    earliest: u64,
    noticed: u64,
    /// When the stream was resumed, or its successor became available.
    until: Option<u64>,
}

#[derive(Default)]
struct Stream {
    device: usize,
    /// When its first connection was authenticated.
    began: u64,
    id: String,
    available: Option<u64>,
    arrivals: Vec<Arrival>,
    outages: Vec<Outage>,
    is_connected: bool,
}

impl Stream {
    /// Whether the stream may have lost its connection between `sent` and `now` without an acknowledgement of `chat` in the store.
    fn may_have_left(&self, chat: Number, sent: u64, now: u64, rules: Rules<'_>) -> bool {
        let arrival = self.arrivals.iter().find(|arrival| arrival.chat == chat);
        self.outages.iter().any(|outage| {
            let is_settled = arrival.is_some_and(|it| rules.whole(it.at, outage.noticed) > rules.settle_ms);
            outage.earliest <= now && outage.until.is_none_or(|until| until >= sent) && !is_settled
        })
    }
}

/// Splits the log of a device into its streams.
fn streams_of(device: usize, log: &[(u64, Event)]) -> Vec<Stream> {
    let (mut streams, mut connected) = (Vec::<Stream>::new(), 0);
    for (at, event) in log {
        match event {
            Event::Connected(_) => connected = *at,
            Event::Bound => {
                streams.push(Stream { device, began: connected, is_connected: true, ..Stream::default() })
            }
            Event::Available(_) => {
                for outage in streams.iter_mut().flat_map(|stream| &mut stream.outages) {
                    outage.until.get_or_insert(*at);
                }
            }
            _ => {}
        }
        let Some(stream) = streams.last_mut() else { continue };
        match event {
            Event::Enabled(id) => stream.id.clone_from(id),
            Event::Available(_) => stream.available = Some(*at),
            Event::Resumed => {
                stream.is_connected = true;
                if let Some(outage) = stream.outages.last_mut() {
                    outage.until = Some(*at);
                }
            }
            Event::Received(chat, form) => {
                let is_available = stream.available.is_some();
                stream.arrivals.push(Arrival { at: *at, chat: *chat, form: *form, is_available });
            }
            Event::Disconnected(cause) if stream.is_connected => {
                stream.is_connected = false;
                let earliest = if matches!(cause, Cause::Failure(_)) { connected } else { *at };
                stream.outages.push(Outage { earliest, noticed: *at, until: None });
            }
            _ => {}
        }
    }
    streams
}

/// The known facts about one account.
struct Account<'a> {
    archive: &'a [Number],
    /// The position of each chat in the archive.
    positions: BTreeMap<Number, usize>,
    streams: Vec<Stream>,
    /// When each chat was first sent.
    sent: &'a BTreeMap<Number, u64>,
    /// When another device first saw the presence of each stream.
    announced: &'a BTreeMap<&'a str, u64>,
    /// The chats to full JIDs.
    directed: &'a BTreeSet<Number>,
    rules: Rules<'a>,
}

impl Account<'_> {
    fn sent_at(&self, chat: Number) -> u64 {
        self.sent.get(&chat).copied().unwrap_or_default()
    }

    fn violation(&self, kind: ViolationKind, stream: &Stream, chat: Number, seen_ms: u64) -> Violation {
        Violation { kind, device: stream.device, chat, sent_ms: self.sent_at(chat), seen_ms }
    }

    /// Checks that everything on the stream belongs there, and arrives once and in order.
    fn check_arrivals(&self, stream: &Stream, report: &mut Report) {
        // For each chat that has arrived only as a copy: the number of copies up to that one.
        let mut copied = BTreeMap::new();
        let (mut seen, mut copies, mut newest) = (BTreeSet::new(), 0, 0);
        for &Arrival { at, chat, form, is_available } in &stream.arrivals {
            let is_original = form.is_original();
            let party = if form == Form::SentCopy { chat.from } else { chat.to };
            let belongs = account_of(party) == account_of(stream.device) && chat.from != stream.device;
            let Some(&position) = self.positions.get(&chat).filter(|_| belongs) else {
                report.violations.push(self.violation(ViolationKind::Stray, stream, chat, at));
                continue;
            };
            copies += usize::from(!is_original);
            let is_first = seen.insert(chat);
            let is_forgotten = copied.remove(&chat).is_some_and(|copy| copies - copy >= REMEMBERED_COPIES);
            if is_first && !is_original {
                copied.insert(chat, copies);
            }
            if is_first && position >= newest {
                // Before the initial presence, older messages are not due yet.
                newest = if is_available { position } else { newest };
            } else if is_original && (is_first || is_forgotten) && self.is_left_by_other(stream, chat, at) {
                report.excused += 1;
            } else {
                let kind = if is_first { ViolationKind::OutOfOrder } else { ViolationKind::Duplicate };
                report.violations.push(self.violation(kind, stream, chat, at));
            }
        }
        report.copies += copies;
    }

    /// Whether another device may have disconnected without acknowledging the chat.
    fn is_left_by_other(&self, stream: &Stream, chat: Number, now: u64) -> bool {
        let mut others = self.streams.iter().filter(|other| other.device != stream.device);
        others.any(|other| other.may_have_left(chat, self.sent_at(chat), now, self.rules))
    }

    /// Checks that the client can tell late originals from live ones.
    fn check_timestamps(&self, stream: &Stream, report: &mut Report) {
        let before = self.streams.iter().flat_map(|other| &other.arrivals);
        let before =
            before.filter(|arrival| self.rules.whole(arrival.at, stream.began) > self.rules.settle_ms);
        let last_offline = before.filter_map(|arrival| self.positions.get(&arrival.chat)).max();
        for &Arrival { at, chat, form, .. } in stream.arrivals.iter().filter(|it| it.form.is_original()) {
            let is_offline = self.positions.get(&chat).is_some_and(|position| Some(position) <= last_offline);
            if is_offline || chat.to != stream.device && self.is_routed_to_addressee(chat) {
                report.late += 1;
                if form == Form::Original {
                    report.violations.push(self.violation(ViolationKind::Undated, stream, chat, at));
                }
            }
        }
    }

    /// Whether the session that the chat names has existed from before it was sent until it has arrived there.
    fn is_routed_to_addressee(&self, chat: Number) -> bool {
        let sent = self.sent_at(chat);
        let has_received = |stream: &Stream| {
            stream.device == chat.to
                && stream.available.is_some_and(|available| available + ROUTE_REPLICATION_MS < sent)
                && stream.arrivals.iter().any(|arrival| arrival.chat == chat && arrival.form.is_original())
        };
        self.directed.contains(&chat) && self.streams.iter().any(has_received)
    }

    /// Checks that the stream has received every chat that it is owed.
    fn check_completeness(&self, stream: &Stream, report: &mut Report) {
        let announced = self.announced.get(stream.id.as_str()).copied();
        let Some(available) = stream.available.into_iter().chain(announced).min() else { return };
        report.streams += 1;
        let Some(first) = self.archive.iter().position(|chat| self.sent_at(*chat) > available) else {
            return;
        };
        let position_of = |arrival: &Arrival| Some((*self.positions.get(&arrival.chat)?, arrival.at));
        let arrived: BTreeMap<usize, u64> = stream.arrivals.iter().filter_map(position_of).collect();
        for (position, &chat) in self.archive.iter().enumerate().skip(first) {
            let next = arrived.range(position..).next();
            if chat.from == stream.device || (next.is_none() && !stream.is_connected) {
                continue;
            }
            report.owed += 1;
            match next {
                Some((next, _)) if *next == position => {}
                Some((_, at)) => {
                    report.violations.push(self.violation(ViolationKind::Skipped, stream, chat, *at))
                }
                None => {
                    let last = stream.arrivals.last().map_or(available, |arrival| arrival.at);
                    report.violations.push(self.violation(ViolationKind::Outstanding, stream, chat, last));
                }
            }
        }
    }
}

impl History {
    /// Checks all streams.
    pub fn check(&self, rules: Rules<'_>) -> Report {
        let (mut report, mut sent) = (Report::default(), BTreeMap::new());
        let mut announced = BTreeMap::new();
        let mut directed = BTreeSet::new();
        for (at, event) in self.logs.iter().flatten() {
            match event {
                Event::Sent(chat, address) => {
                    directed.extend((*address == Address::Full).then_some(*chat));
                    sent.insert(*chat, *at);
                }
                Event::SawPresence(id) => {
                    let first = announced.entry(id.as_str()).or_insert(*at);
                    *first = (*first).min(*at);
                }
                Event::Resumed => report.resumed += 1,
                Event::Lagging { .. } => report.lags += 1,
                _ => {}
            }
        }
        for (number, archive) in self.archives.iter().enumerate() {
            let logs = self.logs.iter().enumerate().filter(|(device, _)| account_of(*device) == number);
            let streams = logs.flat_map(|(device, log)| streams_of(device, log)).collect();
            let positions = archive.iter().copied().zip(0..).collect();
            let account = Account {
                archive,
                positions,
                streams,
                sent: &sent,
                announced: &announced,
                directed: &directed,
                rules,
            };
            for stream in &account.streams {
                account.check_arrivals(stream, &mut report);
                account.check_timestamps(stream, &mut report);
                account.check_completeness(stream, &mut report);
            }
        }
        report
    }

    /// Describes a violation in several lines: what happened to the chat and its neighbours in the archive, and what the account's
    /// devices and the cluster went through at that time.
    pub fn explain(&self, violation: &Violation, rules: Rules<'_>) -> String {
        let Violation { kind, device, chat, sent_ms, seen_ms } = *violation;
        let (account, archive) = (account_of(device), &self.archives[account_of(device)]);
        let neighbours = match archive.iter().position(|archived| *archived == chat) {
            Some(position) => &archive[position.saturating_sub(1)..archive.len().min(position + 2)],
            None => &[],
        };
        let period = sent_ms.min(seen_ms).saturating_sub(CONTEXT_MS)..=sent_ms.max(seen_ms) + CONTEXT_MS;
        let mut lines = Vec::new();
        for (other, log) in self.logs.iter().enumerate() {
            let mut node = 0;
            for (at, event) in log {
                if let Event::Connected(connected) = event {
                    node = *connected;
                }
                let is_of_account = account_of(other) == account;
                let text = match event {
                    Event::Sent(it, address) if *it == chat => format!("sends {it} to the {address:?} JID"),
                    Event::Received(it, form)
                        if (*it == chat && is_of_account) || (other == device && neighbours.contains(it)) =>
                    {
                        format!("receives {it} as {form:?}")
                    }
                    Event::Sent(..) | Event::Received(..) | Event::Connected(_) => continue,
                    Event::Enabled(_) | Event::SawPresence(_) => continue,
                    _ if is_of_account && period.contains(at) => format!("{event:?}"),
                    _ => continue,
                };
                lines.push((*at, format!("device {other} at node-{node}: {text}")));
            }
        }
        for (begin, end) in rules.faults.iter().filter(|it| it.0 <= *period.end() && it.1 >= *period.start())
        {
            lines.push((*begin, format!("a fault begins, and lasts until {end} ms")));
        }
        lines.sort_by_key(|(at, _)| *at);
        let neighbours: Vec<_> = neighbours.iter().map(Number::to_string).collect();
        let mut text = format!("{kind:?}: chat {chat} at device {device}; the archive has {neighbours:?}");
        for (at, line) in lines {
            text += &format!("\n    {at:>7} ms  {line}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::ViolationKind::{Duplicate, OutOfOrder, Outstanding, Skipped, Stray, Undated};
    use super::*;

    const RULES: Rules<'_> = Rules { settle_ms: 1_000, faults: &[] };
    const DESK: usize = 0;
    const PHONE: usize = 1;
    const FRIEND: usize = DEVICES_PER_ACCOUNT;

    /// Builds a history in which each event takes a millisecond.
    struct Story {
        history: History,
        now: u64,
    }

    impl Story {
        /// The desk is available. The phone is too, but its stream is not checked.
        fn new() -> Story {
            let history = History { logs: vec![Vec::new(); FRIEND + 1], archives: vec![Vec::new()] };
            let mut story = Story { history, now: 0 };
            story.log_in(DESK).log_in(PHONE);
            story
        }

        fn add(&mut self, device: usize, event: Event) -> &mut Story {
            self.now += 1;
            self.history.logs[device].push((self.now, event));
            self
        }

        fn log_in(&mut self, device: usize) -> &mut Story {
            self.add(device, Event::Connected(0)).add(device, Event::Bound).add(device, Event::Available(0))
        }

        fn send(&mut self, from: usize, to: usize) -> Number {
            let chat = Number { from, to, count: self.now };
            self.add(from, Event::Sent(chat, Address::Full)).history.archives[0].push(chat);
            chat
        }

        fn chats<const N: usize>(&mut self) -> [Number; N] {
            std::array::from_fn(|_| self.send(FRIEND, PHONE))
        }

        fn copy(&mut self, chat: Number) -> &mut Story {
            self.add(DESK, Event::Received(chat, Form::ReceivedCopy))
        }

        fn original(&mut self, chat: Number) -> &mut Story {
            self.add(DESK, Event::Received(chat, Form::Original))
        }

        fn cut(&mut self, device: usize) -> &mut Story {
            self.add(device, Event::Disconnected(Cause::Cut))
        }

        fn violations(&self) -> Vec<(ViolationKind, Number)> {
            let all = self.history.check(RULES).violations;
            all.iter().filter(|it| it.device == DESK).map(|it| (it.kind, it.chat)).collect()
        }
    }

    #[test]
    fn each_form_counts_and_own_chats_are_not_owed() {
        let mut story = Story::new();
        let [first, second] = story.chats();
        story.send(DESK, FRIEND);
        let sent = story.send(PHONE, FRIEND);
        story.original(first).copy(second).add(DESK, Event::Received(sent, Form::SentCopy));
        assert_eq!(story.violations(), []);
    }

    #[test]
    fn a_gap_is_found_across_a_resumption_and_explained() {
        let mut story = Story::new();
        let [first, second, third] = story.chats();
        story.copy(first).cut(DESK).add(DESK, Event::Connected(2)).add(DESK, Event::Resumed).copy(third);
        assert_eq!(story.violations(), [(Skipped, second)]);
        let text = story.history.explain(&story.history.check(RULES).violations[0], RULES);
        assert!(text.contains(&format!("sends {second}")) && text.contains("node-2: Resumed"), "{text}");
    }

    #[test]
    fn the_first_chat_after_the_presence_is_owed_but_no_earlier_one() {
        let mut story = Story::new();
        story.cut(DESK).chats::<1>();
        let [first, second] = story.log_in(DESK).chats();
        assert_eq!(story.copy(second).violations(), [(Skipped, first)]);
    }

    #[test]
    fn only_a_connected_stream_is_owed_the_end_of_the_archive() {
        let mut story = Story::new();
        let [first, second] = story.chats();
        assert_eq!(story.copy(first).violations(), [(Outstanding, second)]);
        assert_eq!(story.cut(DESK).violations(), []);
    }

    #[test]
    fn a_chat_may_repeat_only_on_another_stream() {
        let mut story = Story::new();
        let [chat] = story.chats();
        assert_eq!(story.copy(chat).cut(PHONE).cut(DESK).log_in(DESK).original(chat).violations(), []);
        assert_eq!(story.copy(chat).violations(), [(Duplicate, chat)]);
    }

    #[test]
    fn an_original_may_follow_only_a_forgotten_copy() {
        for (newer, is_allowed) in [(REMEMBERED_COPIES - 1, false), (REMEMBERED_COPIES, true)] {
            let mut story = Story::new();
            let [chat] = story.chats();
            story.copy(chat).cut(PHONE);
            for _ in 0..newer {
                let [other] = story.chats();
                story.copy(other);
            }
            assert_eq!(story.original(chat).violations().is_empty(), is_allowed);
        }
    }

    #[test]
    fn only_an_original_that_another_device_has_left_may_be_late() {
        let late = |form, is_cut, acknowledged_for_ms| {
            let mut story = Story::new();
            let [first, second] = story.chats();
            story.copy(second).add(PHONE, Event::Received(first, Form::Original)).now += acknowledged_for_ms;
            if is_cut {
                story.cut(PHONE);
            }
            story.add(DESK, Event::Received(first, form)).violations().first().map(|(kind, _)| *kind)
        };
        assert_eq!(late(Form::Original, true, 0), None);
        assert_eq!(late(Form::Original, false, 0), Some(OutOfOrder));
        assert_eq!(late(Form::Original, true, 2 * RULES.settle_ms), Some(OutOfOrder));
        assert_eq!(late(Form::ReceivedCopy, true, 0), Some(OutOfOrder));
    }

    #[test]
    fn a_redirected_original_needs_a_timestamp() {
        let mut story = Story::new();
        story.now += ROUTE_REPLICATION_MS;
        let [dated, undated] = story.chats();
        for chat in [dated, undated] {
            story.add(PHONE, Event::Received(chat, Form::Original));
        }
        let [live] = story.cut(PHONE).chats();
        story.add(DESK, Event::Received(dated, Form::DelayedOriginal)).original(undated).original(live);
        assert_eq!(story.violations(), [(Undated, undated)]);
    }

    #[test]
    fn an_original_that_is_older_than_the_stream_needs_a_timestamp() {
        let mut story = Story::new();
        let chat = story.send(FRIEND, DESK);
        story.original(chat).cut(DESK).now += 2 * RULES.settle_ms;
        assert_eq!(story.log_in(DESK).original(chat).violations(), [(Undated, chat)]);
    }

    #[test]
    fn an_echo_a_wrong_direction_and_an_unarchived_chat_are_stray() {
        let mut story = Story::new();
        let (own, sent) = (story.send(DESK, FRIEND), story.send(PHONE, FRIEND));
        let unknown = Number { from: FRIEND, to: DESK, count: 0 };
        story.add(DESK, Event::Received(own, Form::SentCopy)).copy(sent).original(unknown);
        assert_eq!(story.violations(), [(Stray, own), (Stray, sent), (Stray, unknown)]);
    }
}
