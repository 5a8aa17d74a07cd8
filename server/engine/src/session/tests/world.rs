//! The random steps of the session model. After them all faults end, and everything that is owed has to arrive.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use althing_base::config::Config;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::Stanza;
use althing_proto::stream::management::Count;

use super::account::{Account, Address, Message, Route};
use super::device::{Notice, Profile, Request, Session, Stream};
use super::ledger::Checked;
use crate::core::message_entry::Entry;
use crate::session::delivery::recent_ids::RecentIds;
use crate::session::delivery::{ReadResult, Response};
use crate::session::lifecycle::{Action, Event, Phase};
use crate::session::transfer::handover::{Claim, Ticket};

const DEVICES: usize = 3;
const STEPS: usize = 160;
/// More messages than the reorder buffer holds.
const BURST_MESSAGES: usize = 70;
const MAILBOX_INPUTS: usize = 80;
pub(super) const TICKET: Ticket = Ticket { hash: [7; 32], seconds: 60 };
const CLAIM: Claim = Claim { hash: TICKET.hash, handled: Count(0) };

/// The data that all runs share, because it is slow to create.
pub(super) struct Fixtures {
    config: Config,
    account: BareJid,
    jids: Vec<FullJid>,
    chats: Vec<(Address, Stanza)>,
}

impl Fixtures {
    pub(super) fn new() -> Self {
        let chat = |from: &str, to: &str| {
            Stanza::from_own(
                format!("<message type='chat' from='{from}' to='{to}'><body/></message>").as_bytes(),
            )
            .unwrap()
        };
        let jids = Vec::from_iter((0..DEVICES).map(|device| FullJid::new(&format!("a@b/{device}")).unwrap()));
        let mut chats = vec![(Address::Account, chat("c@b/x", "a@b")); DEVICES];
        for (device, jid) in jids.iter().enumerate() {
            chats.push((Address::Device(device), chat("c@b/x", jid.as_str())));
            chats.push((Address::SentBy(device), chat(jid.as_str(), "c@b")));
        }
        Fixtures { config: Config::default(), account: BareJid::new("a@b").unwrap(), jids, chats }
    }
}

/// A message that the router has seen, and the store has not.
struct Routed {
    chat: usize,
    recipients: Vec<Route>,
    /// The logins of the devices at that time.
    logins: [u32; DEVICES],
}

pub(super) struct World<'a> {
    fixtures: &'a Fixtures,
    random: u64,
    now: Instant,
    account: Account,
    profiles: Vec<Profile>,
    sessions: [Option<Session>; DEVICES],
    logins: [u32; DEVICES],
    routed: Vec<Routed>,
    /// Notifications between the nodes, each for a device.
    network: Vec<(usize, Arc<Entry>)>,
    trace: Option<Vec<String>>,
}

/// A random number by SplitMix64, whose sequences are unrelated even for consecutive seeds.
pub(super) fn below(state: &mut u64, end: usize) -> usize {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    usize::try_from((mixed ^ (mixed >> 31)) % end as u64).unwrap()
}

macro_rules! note {
    ($world:ident, $($text:tt)*) => {
        if let Some(trace) = &mut $world.trace {
            trace.push(format!($($text)*));
        }
    };
}

impl<'a> World<'a> {
    pub(super) fn new(seed: u64, fixtures: &'a Fixtures, is_traced: bool) -> Self {
        let mut world = World {
            fixtures,
            random: seed,
            now: Instant::now(),
            account: Account::new(fixtures.account.clone()),
            profiles: Vec::new(),
            sessions: Default::default(),
            logins: [0; DEVICES],
            routed: Vec::new(),
            network: Vec::new(),
            trace: is_traced.then(Vec::new),
        };
        for (device, jid) in fixtures.jids.iter().cloned().enumerate() {
            // One device always takes offline messages.
            let priority = if device == 0 { 0 } else { [0, 0, 1, -1][world.below(4)] };
            let (wants_carbons, fetches) = (world.below(4) > 0, device > 0 && world.below(6) == 0);
            note!(world, "{device}: priority {priority}, carbons {wants_carbons}, fetches {fetches}");
            world.profiles.push(Profile { device, jid, priority, wants_carbons, fetches });
        }
        world
    }

    pub(super) fn trace(&self) -> String {
        self.trace.as_deref().unwrap_or_default().join("\n")
    }

    fn below(&mut self, end: usize) -> usize {
        below(&mut self.random, end)
    }

    pub(super) fn run(&mut self) -> Checked {
        for _ in 0..STEPS {
            let device = self.below(DEVICES);
            self.step(device)?;
            self.settle(device)?;
        }
        self.calm_down()?;
        // Messages may stay in the inbox until the clients that fetch them have left (XEP-0013 §2.2).
        for device in 0..DEVICES {
            if self.profiles[device].fetches {
                self.end(device);
            }
        }
        self.calm_down()?;
        let left = (1..=self.account.last()).find(|number| self.account.is_free(*number, None));
        left.map_or(Ok(()), |number| Err(format!("no session takes message {number} from the inbox")))
    }

    fn step(&mut self, device: usize) -> Checked {
        match self.below(400) {
            0..60 => self.route(),
            60..110 if !self.routed.is_empty() => {
                let next = self.below(self.routed.len());
                self.commit(next);
            }
            110..150 => {
                for _ in 0..=self.below(4) {
                    let next = self.below(self.network.len().max(1));
                    self.carry_notification(next);
                }
            }
            150..170 => {
                let millis = [1, 10, 30, 30, 600, 2_500, 6_000, 25_000][self.below(8)];
                self.pass_time(Duration::from_millis(millis))?;
            }
            170 if self.below(3) == 0 => {
                for _ in 0..BURST_MESSAGES {
                    self.route();
                    self.commit(0);
                }
                while !self.network.is_empty() {
                    self.carry_notification(0);
                }
            }
            171..174 => self.crash(device),
            kind if self.sessions[device].is_none() => {
                if kind % 3 == 0 {
                    self.log_in(device);
                }
            }
            kind => self.step_session(device, kind)?,
        }
        Ok(())
    }

    fn step_session(&mut self, device: usize, kind: usize) -> Checked {
        let (count, is_failure) = (1 + self.below(5), self.below(8) == 0);
        let session = self.session(device);
        let is_connected = session.stream.connection.is_some();
        match kind {
            174..225 => (0..count * count).try_for_each(|_| self.process(device))?,
            225..275 => self.advance_read(device, is_failure),
            275..300 => session.read(count)?,
            300..325 if is_connected => {
                session.read(count)?;
                session.acknowledge();
            }
            325..340 => self.store_acknowledgements(device),
            340..362 if is_connected => self.advance_presence(device)?,
            362..369 => {
                session.stream.connection = None;
                note!(self, "{device}: is cut off");
                if count > 2 {
                    self.transition(device, Event::ConnectionLost);
                }
            }
            369..374 if is_connected => {
                session.acknowledge();
                self.end(device);
            }
            374..377 => self.give_away(device)?,
            377..380 if is_connected => self.resume_abandoned(device)?,
            _ if !is_connected => self.advance_resumption(device, is_failure)?,
            _ => {}
        }
        Ok(())
    }

    fn session(&mut self, device: usize) -> &mut Session {
        self.sessions[device].as_mut().unwrap()
    }

    fn transition(&mut self, device: usize, event: Event) {
        note!(self, "{device}: {event:?}");
        let (config, now) = (&self.fixtures.config, self.now);
        self.session(device).transition(event, config, now);
    }

    fn settle(&mut self, device: usize) -> Checked {
        let Some(session) = &mut self.sessions[device] else { return Ok(()) };
        session
            .settle(&self.profiles[device], &self.account, self.now)
            .map_err(|why| format!("device {device}: {why}"))?;
        match session.actions.pop() {
            None => return Ok(()),
            Some(Action::Expire) => self.end(device),
            Some(Action::CheckWake) => {
                let can_wake = [None, Some(false), Some(true)][self.below(3)];
                self.transition(device, Event::WakeChecked(can_wake));
            }
            Some(_) => {}
        }
        self.settle(device)
    }

    fn pass_time(&mut self, time: Duration) -> Checked {
        let end = self.now + time;
        loop {
            let timers = self
                .sessions
                .iter()
                .enumerate()
                .filter_map(|(device, it)| Some((it.as_ref()?.deadline()?, device)));
            let Some((time, device)) = timers.min().filter(|(time, _)| *time <= end) else { break };
            self.now = self.now.max(time);
            self.transition(device, Event::Timeout);
            self.settle(device)?;
        }
        self.now = end;
        Ok(())
    }

    fn route(&mut self) {
        let chat = self.below(self.fixtures.chats.len());
        let recipients = self.account.choose(self.fixtures.chats[chat].0);
        self.routed.push(Routed { chat, recipients, logins: self.logins });
    }

    fn commit(&mut self, position: usize) {
        let Routed { chat, recipients, logins } = self.routed.remove(position);
        let (address, stanza) = self.fixtures.chats[chat].clone();
        let sessions = recipients.iter().map(|route| (route.index, 0)).collect();
        let sessions = (!matches!(address, Address::SentBy(_))).then_some(sessions);
        self.account.messages.push(Message { address, stanza, sessions });
        let (number, top) = (self.account.last(), self.profiles.iter().map(|it| it.priority).max());
        note!(self, "message {number}: {address:?}, for {recipients:?}");
        let entry = Arc::new(self.account.entry(number));
        for (device, login) in logins.into_iter().enumerate() {
            let (is_stale, profile) = (self.below(4) == 0, &self.profiles[device]);
            let Some(session) = &mut self.sessions[device] else { continue };
            let is_chosen = login == self.logins[device] && recipients.iter().any(|it| it.device == device);
            let is_owed = match address {
                Address::SentBy(sender) => profile.wants_carbons && sender != device,
                Address::Device(recipient) => profile.wants_carbons || recipient == device,
                // The store forgets the router's choice. Without carbons, a device can rely on it only if no other outranks it.
                Address::Account => profile.wants_carbons || is_chosen && Some(profile.priority) == top,
            };
            if is_owed {
                session.stream.ledger.owed.push_back(number);
            }
            let is_unknown =
                is_stale && !entry.is_recipient(session.index) && session.is_new_until > Some(self.now);
            if !is_unknown {
                self.network.push((device, Arc::clone(&entry)));
            }
        }
        if self.account.is_free(number, None) {
            self.prompt_sessions();
        }
    }

    fn carry_notification(&mut self, position: usize) {
        if position >= self.network.len() {
            return;
        }
        let (device, entry) = self.network.remove(position);
        let number = entry.number.unwrap();
        // The sender's node learns that the recipients are gone.
        if entry.is_pending && !entry.owed.iter().any(|index| self.account.is_live(*index)) {
            self.prompt_sessions();
        }
        match &mut self.sessions[device] {
            Some(session) if session.mailbox.len() < MAILBOX_INPUTS => {
                session.mailbox.push_back(Notice::Message(entry))
            }
            Some(session) => session.unread = session.unread.max(number),
            None => {}
        }
    }

    /// Asks the sessions to read the inbox.
    fn prompt_sessions(&mut self) {
        for session in self.sessions.iter_mut().flatten() {
            if !matches!(session.mailbox.back(), Some(Notice::Drain)) {
                session.mailbox.push_back(Notice::Drain);
            }
        }
    }

    fn process(&mut self, device: usize) -> Checked {
        let Some(session) = self.sessions[device].as_mut().filter(|it| !it.mailbox.is_empty()) else {
            return Ok(());
        };
        match &session.mailbox[0] {
            Notice::Message(entry) => note!(self, "{device}: is notified of {:?}", entry.number),
            other => note!(self, "{device}: {other:?}"),
        }
        session.process(&self.profiles[device], &self.account, self.now);
        self.settle(device)
    }

    /// A read takes two steps, and can fail before or after it has claimed messages.
    fn advance_read(&mut self, device: usize, is_failure: bool) {
        let session = self.sessions[device].as_mut().unwrap();
        let result = match session.request.take() {
            None => return,
            Some(_) if is_failure => ReadResult::Failed,
            Some(Request::Answered(result)) => result,
            Some(Request::Sent(read)) => {
                note!(self, "{device}: the store answers {read:?}");
                session.request = Some(Request::Answered(self.account.read(session.index, read)));
                return;
            }
        };
        note!(self, "{device}: a read {}", if is_failure { "fails" } else { "returns" });
        let (delivery, around) = session.split(&self.profiles[device], &self.account);
        delivery.on_read(result, &around, self.now);
    }

    fn store_acknowledgements(&mut self, device: usize) {
        for number in std::mem::take(&mut self.session(device).acknowledgements) {
            note!(self, "{device}: the acknowledgement of {number} is stored");
            self.account.acknowledge(number);
        }
    }

    fn start_actor(&mut self, device: usize, stream: Stream, priority: Option<i8>) {
        let mut session = Session::new(self.account.bind(device, priority), stream, self.account.last());
        session.lifecycle.ticket = Some(TICKET);
        let is_known_at = self.now + self.fixtures.config.cluster.close();
        session.delivery.recheck_at(is_known_at);
        session.is_new_until = Some(is_known_at);
        note!(self, "{device}: starts as {:?} after message {}", session.index, self.account.last());
        self.sessions[device] = Some(session);
    }

    fn log_in(&mut self, device: usize) {
        self.logins[device] += 1;
        let mut stream = Stream::default();
        stream.connection = Some(self.now);
        self.start_actor(device, stream, None);
        let (delivery, around) =
            self.sessions[device].as_mut().unwrap().split(&self.profiles[device], &self.account);
        delivery.start(self.account.last(), &around);
        self.transition(device, Event::Loaded);
    }

    /// Presence takes two steps: the session becomes available, and the route table gets its priority. Then the client pings.
    fn advance_presence(&mut self, device: usize) -> Checked {
        let (session, profile) = (self.sessions[device].as_mut().unwrap(), &self.profiles[device]);
        if !std::mem::replace(&mut session.stream.is_available, true) {
            note!(self, "{device}: sends presence");
            session.forget_question();
            if profile.priority >= 0 {
                session.delivery.on_available()
            } else {
                session.delivery.on_unavailable()
            }
            return Ok(());
        }
        let route = self.account.routes.iter_mut().find(|route| route.device == device).unwrap();
        if route.priority.replace(profile.priority).is_some() || profile.priority < 0 {
            return Ok(());
        }
        note!(self, "{device}: has its priority, and pings");
        session.delivery.on_reachable();
        let is_offline =
            |number: &u64| self.account.message(*number).sessions.as_ref().is_some_and(Vec::is_empty);
        let backlog =
            (1..=self.account.last()).filter(|it| profile.takes_pending() && is_offline(it)).collect();
        session.ask(Response::Ping(Vec::new()), backlog, &self.account, self.now)
    }

    /// A session finishes the client's current stanza before its stream continues elsewhere.
    fn finish_stanza(&mut self, device: usize) -> Checked {
        if self.session(device).stream.is_available {
            self.advance_presence(device)?;
        }
        self.session(device).forget_question();
        Ok(())
    }

    /// A resumption takes two steps: the claim, and the attachment or the move.
    fn advance_resumption(&mut self, device: usize, is_failure: bool) -> Checked {
        self.pass_time(Duration::from_millis(1))?;
        let (moves, now) = (self.below(3) == 0, self.now);
        let Some(session) = &mut self.sessions[device] else { return Ok(()) };
        let has_pending = session.delivery.has_pending();
        let was_sent_away = session.lifecycle.was_sent_away();
        let (delivery, around) = session.split(&self.profiles[device], &self.account);
        let needs_store = has_pending && delivery.is_blocked(&around) || was_sent_away;
        match session.lifecycle.phase() {
            Phase::Claimed if is_failure || needs_store => self.transition(device, Event::AttachFailed),
            Phase::Claimed => {
                (session.is_open, session.stream.connection) = (true, Some(now));
                session.delivery.on_resumed(false);
                self.transition(device, Event::Attached { opened: Some(now) });
                self.ask_for_acknowledgement(device)?;
            }
            Phase::Transferring => {
                self.hand_over(device, Some(now))?;
                self.ask_for_acknowledgement(device)?;
            }
            _ if session.lifecycle.check_claim(Some(CLAIM)).is_err()
                || session.lifecycle.is_superseded(Some(now), false) =>
            {
                return Err(format!("device {device}: a resumption is refused"));
            }
            _ => {
                session.acknowledge();
                self.finish_stanza(device)?;
                self.transition(device, Event::Claimed { moves: moves || needs_store });
            }
        }
        Ok(())
    }

    fn ask_for_acknowledgement(&mut self, device: usize) -> Checked {
        let session = self.sessions[device].as_mut().unwrap();
        session.has_resumed = true;
        let backlog = session.stream.ledger.owed.iter().copied().filter(|it| *it <= session.known).collect();
        session.ask(Response::Acknowledgement, backlog, &self.account, self.now)
    }

    /// The claim of a connection arrives that the client has given up before it resumed on its current one.
    fn resume_abandoned(&mut self, device: usize) -> Checked {
        let session = self.session(device);
        let opened = session.stream.connection.map(|opened| opened - Duration::from_millis(1));
        if session.has_resumed && !session.lifecycle.is_superseded(opened, false) {
            return Err(format!("device {device}: an abandoned resumption displaces the live connection"));
        }
        Ok(())
    }

    /// A draining node moves the session without its client.
    fn give_away(&mut self, device: usize) -> Checked {
        if self.session(device).lifecycle.check_claim(None).is_ok() {
            self.finish_stanza(device)?;
            self.transition(device, Event::Offered);
            self.hand_over(device, None)?;
            self.transition(device, Event::ConnectionLost);
        }
        Ok(())
    }

    /// Moves the session to a new actor, for a connection that was `opened` then.
    fn hand_over(&mut self, device: usize, opened: Option<Instant>) -> Checked {
        while self.sessions[device].as_ref().is_some_and(|session| !session.mailbox.is_empty()) {
            self.process(device)?;
        }
        self.store_acknowledgements(device);
        self.transition(device, Event::HandedOver);
        let old = self.sessions[device].take().unwrap();
        assert_eq!(old.lifecycle.phase(), Phase::Moved);
        let priority = old.stream.is_available.then_some(self.profiles[device].priority);
        let mut stream = old.stream;
        stream.connection = opened;
        self.start_actor(device, stream, priority);
        let waited = old.lifecycle.waited(self.now).filter(|_| opened.is_none());
        self.transition(device, Event::Arrived { opened, waited });
        let (last, recent) =
            (self.account.last(), RecentIds::new(old.delivery.recent().ids().collect(), self.now));
        self.session(device).delivery.start_moved(old.delivery.position(), last, recent);
        self.transition(device, Event::Loaded);
        Ok(())
    }

    fn end(&mut self, device: usize) {
        self.transition(device, Event::Ended);
        self.store_acknowledgements(device);
        let mut session = self.sessions[device].take().unwrap();
        let has_missed = session
            .mailbox
            .iter()
            .any(|it| matches!(it, Notice::Message(entry) if entry.is_recipient(session.index)));
        session.delivery.expect_up_to(session.unread);
        let leaves_messages = session.leaves_messages(&self.profiles[device], &self.account);
        self.account.unbind(device);
        if leaves_messages || has_missed {
            self.prompt_sessions();
        }
    }

    /// A node fails with the notifications that it has not sent, and perhaps with a session.
    fn crash(&mut self, device: usize) {
        let has_session = self.below(2) == 0;
        note!(self, "a node crashes; with device {device}: {has_session}");
        self.network.clear();
        if has_session {
            self.sessions[device] = None;
            self.account.unbind(device);
        }
        self.sessions.iter_mut().flatten().for_each(|session| session.mailbox.push_back(Notice::Crash));
    }

    /// All devices come online and keep reading, and nothing fails any more.
    fn calm_down(&mut self) -> Checked {
        note!(self, "the faults end");
        while !self.routed.is_empty() {
            self.commit(0);
        }
        for _ in 0..10_000 {
            while !self.network.is_empty() {
                self.carry_notification(0);
            }
            let mut is_quiet = true;
            for device in 0..DEVICES {
                is_quiet &= self.serve(device)?;
            }
            if !is_quiet || self.sessions.iter().flatten().any(|session| !session.is_quiet()) {
                continue;
            }
            match self.sessions.iter().flatten().filter_map(Session::deadline).min() {
                Some(deadline) => self.pass_time(deadline - self.now)?,
                None => return self.check_complete(),
            }
        }
        Err("the sessions never come to rest".into())
    }

    /// Lets a device and its session do all that they can. Returns whether there was nothing.
    fn serve(&mut self, device: usize) -> Result<bool, String> {
        let has_priority = self.account.routes.iter().any(|it| it.device == device && it.priority.is_some());
        match &mut self.sessions[device] {
            None => self.log_in(device),
            Some(session) if session.stream.connection.is_none() => self.advance_resumption(device, false)?,
            Some(_) if !has_priority => self.advance_presence(device)?,
            Some(session) if session.is_quiet() => return Ok(true),
            Some(session) => {
                session.read(usize::from(u8::MAX)).map_err(|why| format!("device {device}: {why}"))?;
                session.acknowledge();
                self.store_acknowledgements(device);
                self.advance_read(device, false);
                (0..MAILBOX_INPUTS).try_for_each(|_| self.process(device))?;
            }
        }
        self.settle(device).map(|()| false)
    }

    fn check_complete(&self) -> Checked {
        for (device, session) in self.sessions.iter().flatten().enumerate() {
            session.stream.ledger.check_complete().map_err(|why| format!("device {device}: {why}"))?;
            if session.delivery.has_pending() {
                return Err(format!("promise 14: device {device} is frozen"));
            }
        }
        Ok(())
    }
}
