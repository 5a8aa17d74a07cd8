//! The model of a session and its client. The two state machines are the real ones; the rest stands in for the actor and the outbox.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::time::Instant;

use althing_base::config::Config;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;

use super::account::{Account, Address, number_of};
use super::ledger::{Checked, Ledger, Numbers};
use crate::core::message_entry::Entry;
use crate::session::delivery::{
    Action, CATCH_UP_TIMEOUT, Delivery, Read, ReadResult, Response, Surroundings,
};
use crate::session::lifecycle::{self, Event, Lifecycle, Phase};

/// The outbox takes no more messages while this many are unacknowledged.
const OUTBOX_MESSAGES: usize = 6;

/// The properties that all sessions of a device share.
pub(super) struct Profile {
    pub(super) device: usize,
    pub(super) jid: FullJid,
    pub(super) priority: i8,
    pub(super) wants_carbons: bool,
    /// Whether the client fetches offline messages itself (XEP-0013).
    pub(super) fetches: bool,
}

/// An input that waits in the mailbox.
#[derive(Debug, Clone)]
pub(super) enum Notice {
    Message(Arc<Entry>),
    Drain,
    Crash,
}

/// A read, before and after the store has answered it.
pub(super) enum Request {
    Sent(Read),
    Answered(ReadResult),
}

/// A response that has to follow these messages, unless another session takes them or the wait lasts too long.
struct Barrier {
    backlog: Vec<u64>,
    /// Whether the messages have to precede it even if another session takes them.
    is_owed: bool,
    asked: Instant,
}

/// The parts of a session that survive its moves.
#[derive(Default)]
pub(super) struct Stream {
    pub(super) ledger: Ledger,
    /// The unacknowledged messages, of which the client has read the first `read`.
    outbox: VecDeque<u64>,
    read: usize,
    /// Messages that were put into the outbox, those of them that are copies, and those whose acknowledgement the store awaits.
    queued: Numbers,
    copies: Numbers,
    unreceived: Numbers,
    /// Whether the client has sent presence.
    pub(super) is_available: bool,
    /// When the client opened the connection that it uses. `None` while it has none.
    pub(super) connection: Option<Instant>,
    barrier: Option<Barrier>,
}

/// One actor of a session.
pub(super) struct Session {
    pub(super) index: BindIndex,
    pub(super) lifecycle: Lifecycle,
    pub(super) delivery: Delivery,
    pub(super) stream: Stream,
    pub(super) mailbox: VecDeque<Notice>,
    /// The highest number that did not fit into the mailbox, and the highest that the session has heard of.
    pub(super) unread: u64,
    pub(super) known: u64,
    pub(super) request: Option<Request>,
    /// Whether the session believes in its connection.
    pub(super) is_open: bool,
    /// Whether that connection has resumed the stream.
    pub(super) has_resumed: bool,
    /// Until then, a node may not know the route.
    pub(super) is_new_until: Option<Instant>,
    /// Actions of the life cycle that concern more than this session.
    pub(super) actions: Vec<lifecycle::Action>,
    /// Acknowledgements on their way to the store.
    pub(super) acknowledgements: Vec<u64>,
}

pub(super) struct Around<'a> {
    profile: &'a Profile,
    account: &'a Account,
    stream: &'a Stream,
    index: BindIndex,
    is_open: bool,
}

impl Surroundings for Around<'_> {
    fn session(&self) -> (&FullJid, BindIndex) {
        (&self.profile.jid, self.index)
    }

    fn is_connected(&self) -> bool {
        self.is_open
    }

    fn can_send(&self) -> bool {
        self.stream.outbox.len() < OUTBOX_MESSAGES
    }

    fn has_inbox(&self) -> bool {
        true
    }

    fn takes_pending(&self) -> bool {
        self.stream.is_available && self.profile.takes_pending()
    }

    fn wants_carbons(&self) -> bool {
        self.profile.wants_carbons
    }

    fn is_any_live(&self, sessions: &[BindIndex]) -> bool {
        sessions.iter().any(|index| self.account.is_live(*index))
    }

    fn is_preferred_for(&self, _: &Stanza) -> bool {
        self.stream.is_available
            && self.account.top_priority().is_some_and(|top| self.profile.priority >= top)
    }

    fn has_copy(&self, id: StanzaId) -> bool {
        self.stream.copies.contains(number_of(id))
    }

    fn is_unreceived(&self, id: StanzaId) -> bool {
        self.stream.unreceived.contains(number_of(id))
    }
}

impl Profile {
    pub(super) fn takes_pending(&self) -> bool {
        self.priority >= 0 && !self.fetches
    }
}

impl Session {
    pub(super) fn new(index: BindIndex, stream: Stream, known: u64) -> Self {
        Session {
            index,
            lifecycle: Lifecycle::default(),
            delivery: Delivery::default(),
            is_open: stream.connection.is_some(),
            stream,
            mailbox: VecDeque::new(),
            unread: 0,
            known,
            request: None,
            has_resumed: false,
            is_new_until: None,
            actions: Vec::new(),
            acknowledgements: Vec::new(),
        }
    }

    pub(super) fn split<'a>(
        &'a mut self,
        profile: &'a Profile,
        account: &'a Account,
    ) -> (&'a mut Delivery, Around<'a>) {
        (
            &mut self.delivery,
            Around { profile, account, stream: &self.stream, index: self.index, is_open: self.is_open },
        )
    }

    pub(super) fn transition(&mut self, event: Event, config: &Config, now: Instant) {
        for action in self.lifecycle.handle(event, config, now) {
            match action {
                lifecycle::Action::Disconnect | lifecycle::Action::Displace => {
                    (self.is_open, self.stream.connection) = (false, None);
                }
                other => self.actions.push(other),
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.delivery.deadline().into_iter().chain(self.lifecycle.deadline()).min()
    }

    /// Processes the next input of the mailbox.
    pub(super) fn process(&mut self, profile: &Profile, account: &Account, now: Instant) {
        match self.mailbox.pop_front() {
            Some(Notice::Message(entry)) => {
                self.known = self.known.max(entry.number.unwrap());
                let (delivery, around) = self.split(profile, account);
                delivery.notify(entry, &around, now).unwrap();
            }
            Some(Notice::Drain) => self.delivery.request_pass(),
            Some(Notice::Crash) => self.delivery.on_crash(),
            None => {}
        }
    }

    /// Performs the actions of the delivery, as the actor does after each input.
    pub(super) fn settle(&mut self, profile: &Profile, account: &Account, now: Instant) -> Checked {
        self.delivery.expect_up_to(self.unread);
        loop {
            let (delivery, around) = self.split(profile, account);
            match delivery.poll(&around, now) {
                Some(Action::Original(entry)) => {
                    self.stream.unreceived.set(number_of(entry.id), true);
                    self.stream.queue(number_of(entry.id))?;
                }
                Some(Action::Copy(entry)) => {
                    let number = number_of(entry.id);
                    if account.message(number).address != Address::SentBy(profile.device) {
                        self.stream.copies.set(number, true);
                        self.stream.queue(number)?;
                    }
                }
                Some(Action::Substitute(id)) if self.stream.outbox.contains(&number_of(id)) => {
                    self.stream.unreceived.set(number_of(id), true);
                }
                Some(Action::Substitute(id)) => self.acknowledgements.push(number_of(id)),
                Some(Action::Read(read)) => {
                    if self.request.replace(Request::Sent(read)).is_some() {
                        return Err("two reads are in progress".into());
                    }
                }
                Some(Action::Respond(responses)) if !responses.is_empty() => self.respond(account, now)?,
                Some(_) => {}
                None => break,
            }
        }
        if self.stream.barrier.as_ref().is_some_and(|barrier| now >= barrier.asked + CATCH_UP_TIMEOUT) {
            return Err("promise 14: a response is held for too long".into());
        }
        if self.delivery.deadline().is_some_and(|deadline| deadline <= now) {
            return Err("the timer would fire without end".into());
        }
        let has_connection = matches!(self.lifecycle.phase(), Phase::Connected | Phase::Transferring);
        if self.is_open && (!has_connection || self.lifecycle.is_detached()) {
            return Err(format!("a connection is open in the phase {:?}", self.lifecycle.phase()));
        }
        Ok(())
    }

    /// The client asks for the response that ends its catch-up.
    pub(super) fn ask(
        &mut self,
        response: Response,
        backlog: Vec<u64>,
        account: &Account,
        now: Instant,
    ) -> Checked {
        self.stream.barrier =
            Some(Barrier { backlog, is_owed: matches!(response, Response::Acknowledgement), asked: now });
        self.delivery.hold(response, now).map_or(Ok(()), |_| self.respond(account, now))
    }

    /// The client no longer waits for the response.
    pub(super) fn forget_question(&mut self) {
        self.stream.barrier = None;
        self.delivery.end_catch_up();
    }

    fn respond(&mut self, account: &Account, now: Instant) -> Checked {
        let Some(barrier) = self.stream.barrier.take().filter(|it| now < it.asked + CATCH_UP_TIMEOUT) else {
            return Ok(());
        };
        let is_untouched = |number: u64| {
            account
                .message(number)
                .sessions
                .as_ref()
                .is_some_and(|it| it.iter().all(|(index, pass)| *pass == 0 || *index == self.index))
        };
        let is_missing = |number: &&u64| {
            !self.stream.queued.contains(**number) && (barrier.is_owed || is_untouched(**number))
        };
        match barrier.backlog.iter().find(is_missing) {
            Some(number) => Err(format!("the response that ends the catch-up overtakes message {number}")),
            None => Ok(()),
        }
    }

    /// The client reads up to `count` messages.
    pub(super) fn read(&mut self, count: usize) -> Checked {
        let stream = &mut self.stream;
        let end = if stream.connection.is_some() {
            stream.outbox.len().min(stream.read + count)
        } else {
            stream.read
        };
        while stream.read < end {
            stream.ledger.receive(stream.outbox[stream.read])?;
            stream.read += 1;
        }
        Ok(())
    }

    /// The client acknowledges all that it has read, by `<a/>` or `<resume/>`.
    pub(super) fn acknowledge(&mut self) {
        let stream = &mut self.stream;
        for number in stream.outbox.drain(..std::mem::take(&mut stream.read)) {
            if stream.unreceived.set(number, false) {
                self.acknowledgements.push(number);
            }
        }
    }

    /// Whether the end of the session has to prompt the others.
    pub(super) fn leaves_messages(&mut self, profile: &Profile, account: &Account) -> bool {
        let has_unreceived = self.stream.outbox.iter().any(|number| self.stream.unreceived.contains(*number));
        let (delivery, around) = self.split(profile, account);
        has_unreceived || profile.fetches || delivery.has_pending() || delivery.is_blocked(&around)
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.mailbox.is_empty()
            && self.request.is_none()
            && self.stream.outbox.is_empty()
            && self.acknowledgements.is_empty()
    }
}

impl Stream {
    fn queue(&mut self, number: u64) -> Checked {
        self.queued.set(number, true);
        self.outbox.push_back(number);
        if self.outbox.len() > OUTBOX_MESSAGES {
            Err("promise 14: the outbox overflows".into())
        } else {
            Ok(())
        }
    }
}
