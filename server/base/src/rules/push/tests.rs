//! The rules of the push policy as tables: what happens in which second, and the notifications that follow.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use althing_cluster::task::{DeviceState, Reception};
use althing_proto::jid::BareJid;

use super::*;
use Channel::{App, Browser, Xmpp};
use Event::*;

/// Each conversation is named by a letter.
#[derive(Debug, Clone, Copy)]
enum Event {
    Chat(char),
    Call(char),
    /// The call is answered, declined or given up.
    CallEnd(char),
    /// A message that only wakes the app.
    Marker(char),
    Retraction(char),
    /// The user reads the conversation at the desk.
    Reads(char),
    AtDesk(bool),
    /// The service fails the next notification.
    Fails(Failure),
    /// The device connects, and is sent its messages from now on.
    Connects,
    Acknowledges,
    /// It sends something other than an acknowledgement.
    Sends,
    /// Its socket takes some bytes, and more are waiting.
    ReadsSlowly,
    Disconnects,
}

struct Message {
    conversation: char,
    time: Instant,
    is_read: bool,
    is_retracted: bool,
}

/// One device, with its session and its queue.
struct Scene {
    queue: DeviceQueue<usize>,
    /// `None` while the device is not connected.
    watch: Option<Watch>,
    unacknowledged: Vec<(Instant, Notice<usize>)>,
    line: Line,
    messages: Vec<Message>,
    is_at_desk: bool,
    failures: VecDeque<Failure>,
}

impl Scene {
    fn line(&self) -> Line {
        Line { oldest: self.unacknowledged.first().map(|(time, _)| *time), ..self.line }
    }

    fn apply(&mut self, event: Event, now: Instant) {
        let line = self.line();
        match (event, &mut self.watch) {
            (Chat(name), _) => self.receive(name, Urgency::Alert, false, now),
            (Call(name), _) => self.receive(name, Urgency::Call, false, now),
            (CallEnd(name), _) => self.receive(name, Urgency::CallEnd, false, now),
            (Marker(name), _) => self.receive(name, Urgency::Silent, false, now),
            (Retraction(name), _) => {
                self.messages.iter_mut().rfind(|it| it.conversation == name).unwrap().is_retracted = true;
                self.receive(name, Urgency::Silent, true, now);
            }
            (Reads(name), _) => {
                self.messages.iter_mut().filter(|it| it.conversation == name).for_each(|it| it.is_read = true)
            }
            (AtDesk(is_at_desk), _) => self.is_at_desk = is_at_desk,
            (Fails(failure), _) => self.failures.push_back(failure),
            (Connects, _) => self.watch = Some(Watch::default()),
            (Acknowledges, Some(watch)) => {
                self.unacknowledged.clear();
                watch.on_sign_of_life(Line::default, now);
            }
            (Sends, Some(watch)) => watch.on_sign_of_life(|| line, now),
            (ReadsSlowly, _) => {
                (self.line.is_blocked, self.line.drained_bytes) = (true, line.drained_bytes + 1)
            }
            (Disconnects, Some(watch)) => {
                let unannounced = watch.on_lost(now);
                self.announce(unannounced, now);
                self.watch = None;
            }
            (_, None) => panic!("{event:?} needs a connection"),
        }
    }

    fn receive(&mut self, conversation: char, urgency: Urgency, is_retraction: bool, now: Instant) {
        let notice = Notice {
            conversation: Some(BareJid::new(&format!("{conversation}@d")).unwrap()),
            message: Some(self.messages.len()),
            is_retraction,
            ..Notice::generic(urgency)
        };
        if notice.is_alert() {
            self.messages.push(Message { conversation, time: now, is_read: false, is_retracted: false });
        }
        if self.watch.as_ref().is_none_or(Watch::is_silent) {
            self.queue.add(notice.clone(), self.is_at_desk, 3, now);
        }
        if let Some(watch) = self.watch.as_mut().filter(|_| notice.is_alert()) {
            self.unacknowledged.push((now, notice));
            let line = Line { oldest: Some(self.unacknowledged[0].0), ..self.line };
            watch.on_alert(urgency == Urgency::Call, line, now);
        }
    }

    fn announce(&mut self, unannounced: Option<Unannounced>, now: Instant) {
        for (time, notice) in &self.unacknowledged {
            if unannounced.is_some_and(|it| it.contains(Some(*time))) {
                self.queue.add(notice.clone(), self.is_at_desk, 3, now);
            }
        }
    }

    fn reading(&self, number: usize, now: Instant) -> Reading {
        let Message { conversation, is_retracted, .. } = self.messages[number];
        let is_unread = |it: &&Message| it.conversation == conversation && !it.is_read && !it.is_retracted;
        let oldest = self.messages[..=number].iter().find(is_unread);
        oldest.map_or(Reading::Read, |oldest| Reading::Unread { waited: now - oldest.time, is_retracted })
    }

    /// Returns the attempts of this moment: the conversation, `?` for none, `~` if silent, `-` without a text, `!` if it fails.
    fn advance(&mut self, now: Instant) -> Vec<String> {
        let line = self.line();
        let is_due = |watch: &&mut Watch| watch.deadline().is_some_and(|deadline| deadline <= now);
        let unannounced = self.watch.as_mut().filter(is_due).and_then(|watch| watch.on_timeout(line, now));
        self.announce(unannounced, now);
        let mut attempts = Vec::new();
        while let Next::Examine(Candidate { notice, needs_reading }) = self.queue.poll(now) {
            let reading = notice.message.filter(|_| needs_reading).map(|number| self.reading(number, now));
            let reception = self.watch.as_ref().map(|watch| watch.report(DeviceState::Connected, now));
            let facts = Facts { reception, is_settled: false, reading: reading.unwrap_or_default() };
            let Verdict::Send { has_text, .. } = self.queue.decide(facts, now) else { continue };
            let name = notice.conversation.as_ref().map_or("?", |name| &name.as_str()[..1]);
            let form = if notice.is_alert() { ["-", ""][usize::from(has_text)] } else { "~" };
            let failure = self.failures.pop_front();
            attempts.push(format!("{name}{form}{}", if failure.is_some() { "!" } else { "" }));
            match failure {
                Some(failure) => self.queue.on_failed(failure, Some(Duration::from_secs(10)), now),
                None => self.queue.on_accepted(now),
            }
        }
        attempts
    }
}

/// Plays events for two minutes, and lists the attempts as `SECOND:ATTEMPT`.
fn play(channel: Channel, events: &[(u64, Event)]) -> String {
    let start = Instant::now();
    let mut scene = Scene {
        queue: DeviceQueue::new(channel, start),
        watch: None,
        unacknowledged: Vec::new(),
        line: Line::default(),
        messages: Vec::new(),
        is_at_desk: false,
        failures: VecDeque::new(),
    };
    let mut attempts = Vec::new();
    for second in 0..120 {
        let now = start + Duration::from_secs(second);
        events.iter().filter(|(time, _)| *time == second).for_each(|(_, event)| scene.apply(*event, now));
        attempts.extend(scene.advance(now).into_iter().map(|attempt| format!("{second}:{attempt}")));
    }
    assert!(scene.queue.is_disposable(start + Duration::from_secs(140)));
    attempts.join(" ")
}

const ERROR: Failure = Failure::Suspect { backoff: Duration::ZERO };
const LIMIT: Failure = Failure::RateLimit(Duration::from_secs(30));
const DESK: (u64, Event) = (0, AtDesk(true));
const ONLINE: (u64, Event) = (0, Connects);

/// The situation, the type of service, the events, and the attempts.
type Row = (&'static str, Channel, &'static [(u64, Event)], &'static str);

#[rustfmt::skip]
const RULES: &[Row] = &[
    ("an absent device is alerted immediately", Xmpp, &[(1, Chat('a'))], "1:a"),
    ("a marker wakes an app", App, &[(1, Marker('a'))], "1:a~"),
    ("a browser gets only alerts", Browser, &[(1, Marker('a')), (2, Chat('a'))], "2:a"),

    ("a device that acknowledges is left alone", Xmpp, &[ONLINE, (1, Chat('a')), (2, Acknowledges)], ""),
    ("a locked phone is alerted", Browser, &[ONLINE, (1, Chat('a')), (2, Chat('b'))], "6:a 6:b"),
    ("and then immediately", Browser, &[ONLINE, (1, Chat('a')), (9, Chat('a'))], "6:a 9:a"),
    ("but not again when its connection ends", Xmpp, &[ONLINE, (1, Chat('a')), (61, Disconnects)], "6:a"),
    ("until it wakes up", Xmpp, &[ONLINE, (1, Chat('a')), (8, Acknowledges), (9, Chat('b')), (10, Acknowledges)], "6:a"),
    ("a lost connection does not wait", Xmpp, &[ONLINE, (1, Chat('a')), (2, Disconnects)], "2:a"),
    ("any stanza is a sign of life", Xmpp, &[ONLINE, (1, Chat('a')), (4, Sends), (8, Sends), (12, Acknowledges)], ""),
    ("as long as they keep coming", Xmpp, &[ONLINE, (1, Chat('a')), (4, Sends)], "9:a"),
    ("a slow line is alive", Xmpp, &[ONLINE, (1, Chat('a')), (5, ReadsSlowly), (10, ReadsSlowly), (15, Acknowledges)], ""),
    ("until it stalls", Xmpp, &[ONLINE, (1, Chat('a')), (5, ReadsSlowly)], "11:a"),
    ("a call needs its acknowledgement", Xmpp, &[ONLINE, (1, Call('a')), (2, Sends)], "3:a"),

    ("read at the desk", Browser, &[DESK, (1, Chat('a')), (2, Reads('a'))], ""),
    ("not read at the desk", App, &[DESK, (1, Chat('a'))], "16:a"),
    ("another conversation is read", App, &[DESK, (1, Chat('a')), (2, Chat('b')), (3, Reads('b'))], "16:a"),
    ("each message has its time", App, &[DESK, (1, Chat('a')), (2, Reads('a')), (15, Chat('a')), (20, Reads('a'))], ""),
    ("and no more", App, &[DESK, (1, Chat('a')), (2, Reads('a')), (15, Chat('a')), (25, Chat('a'))], "30:a"),
    ("the user has left the desk", App, &[DESK, (1, Chat('a')), (2, AtDesk(false)), (3, Chat('a'))], "3:a"),
    ("the device has connected meanwhile", App, &[DESK, (1, Chat('a')), (5, Connects)], ""),
    ("a held message is retracted", Browser, &[DESK, (1, Chat('a')), (2, Retraction('a'))], ""),
    ("a call is never held", App, &[DESK, (1, Call('a'))], "1:a"),
    ("nor is an XMPP app's alert", Xmpp, &[DESK, (1, Chat('a')), (1, Reads('a'))], "1:a"),

    ("one alert for each conversation", App, &[(1, Chat('a')), (1, Chat('b')), (1, Chat('a')), (1, Marker('c'))], "1:b 1:a"),
    ("one for all in an XMPP app", Xmpp, &[(1, Chat('a')), (1, Chat('b'))], "1:b"),
    ("calls go first", App, &[(1, Chat('a')), (1, Call('b'))], "1:b 1:a"),
    ("too many conversations", App, &[(1, Chat('a')), (1, Chat('b')), (1, Chat('c')), (1, Chat('d')), (1, Chat('e'))], "1:a 1:b 1:c 1:?"),

    ("a retry keeps its conversation", App, &[(0, Fails(ERROR)), (1, Chat('a'))], "1:a! 11:a"),
    ("a new message does not wait for it", App, &[(0, Fails(ERROR)), (1, Chat('a')), (3, Chat('b'))], "1:a! 3:b 3:a"),
    ("except after a rate limit", App, &[(0, Fails(LIMIT)), (1, Chat('a')), (3, Chat('b'))], "1:a! 31:b 31:a"),
    ("a retry is dropped once it is read", App, &[(0, Fails(ERROR)), (1, Chat('a')), (3, Reads('a'))], "1:a!"),
    ("it shows no retracted text", Browser, &[(0, Fails(ERROR)), (1, Chat('a')), (1, Chat('a')), (3, Retraction('a'))], "1:a! 11:a-"),
    ("nor any that it cannot check", Xmpp, &[(0, Fails(ERROR)), (1, Chat('a'))], "1:a! 11:a-"),
    ("a call that is retried late does not ring", App, &[(0, Fails(LIMIT)), (1, Call('a')), (2, Fails(LIMIT))], "1:a! 31:a! 61:a-"),
    ("the end of a call wakes the app", App, &[DESK, (1, Call('a')), (3, CallEnd('a'))], "1:a 3:a~"),
    ("but not a browser", Browser, &[(1, Call('a')), (3, CallEnd('a'))], "1:a"),
    ("neither an alert nor a marker replaces it", App, &[(1, CallEnd('a')), (1, Marker('b')), (1, Chat('c'))], "1:a~ 1:c"),
    ("a call that ends in the queue does not ring", App, &[(1, Call('a')), (1, Call('b')), (1, CallEnd('a'))], "1:a~ 1:a- 1:b"),
    ("a retried end does not silence the next call", App, &[(0, Fails(ERROR)), (1, CallEnd('a')), (3, Call('a'))], "1:a~! 3:a"),
    ("one retry at a time", App, &[(0, Fails(ERROR)), (0, Fails(ERROR)), (0, Fails(ERROR)), (1, Chat('a')), (1, Chat('b'))], "1:a! 1:b! 11:a! 21:b 21:a"),
];

#[test]
fn each_situation_has_its_notifications() {
    let wrong = RULES.iter().filter_map(|(situation, channel, events, expected)| {
        let attempts = play(*channel, events);
        (attempts != *expected).then(|| format!("{situation}: {attempts:?} instead of {expected:?}"))
    });
    assert_eq!(Vec::from_iter(wrong), Vec::<String>::new());
}

#[test]
fn another_alert_leaves_a_held_one_owed() {
    let now = Instant::now();
    let mut queue = DeviceQueue::<()>::new(App, now);
    for urgency in [Urgency::Alert, Urgency::Call] {
        queue.add(Notice::generic(urgency), true, 3, now);
    }
    for (time, settles) in [(now, false), (now + HOLD, true)] {
        assert!(matches!(queue.poll(time), Next::Examine(_)));
        assert_eq!(queue.decide(Facts::default(), time), Verdict::Send { has_text: !settles, settles });
        queue.on_accepted(time);
    }
}

#[test]
fn a_flood_is_paced_and_loses_no_conversation() {
    let chats = (0..60).flat_map(|second| ['a', 'b'].map(|name| (second, Chat(name))));
    let attempts = play(Browser, &Vec::from_iter(chats.chain([(50, Chat('c'))])));
    let attempts = Vec::from_iter(attempts.split(' ').map(|it| it.split_once(':').unwrap()));
    assert!((70..=85).contains(&attempts.len()), "{attempts:?}");
    for (name, from, to) in [("c", 50, 53), ("a", 59, 62), ("b", 59, 62)] {
        let is_in_time = |(second, it): &(&str, &str)| {
            *it == name && (from..=to).contains(&second.parse::<u64>().unwrap())
        };
        assert!(attempts.iter().any(is_in_time), "{name}: {attempts:?}");
    }
}

#[test]
fn a_message_is_received_only_if_no_alert_from_its_time_is_open() {
    use DeviceState::{Connected, Detached, Leaving, Silent};
    for (state, unconfirmed, quiet, expected) in [
        (Connected, None, 60, Receipt::Received),
        (Leaving, None, 60, Receipt::Received),
        (Connected, Some(1), 1, Receipt::Received),
        (Detached, Some(1), 2, Receipt::Received),
        // The message itself has reached the outbox late.
        (Connected, Some(1), 60, Receipt::Pending),
        (Connected, Some(6), 1, Receipt::Pending),
        (Silent, Some(6), 60, Receipt::Missing),
        (Detached, Some(6), 60, Receipt::Missing),
    ] {
        let (unconfirmed, quiet) = (unconfirmed.map(Duration::from_secs), Some(Duration::from_secs(quiet)));
        let reception = Reception { state, unconfirmed, quiet, idle: None };
        assert_eq!(receipt(&reception, Duration::from_secs(6)), expected, "{reception:?}");
    }
}
