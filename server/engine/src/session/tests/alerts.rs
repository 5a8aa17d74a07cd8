//! The model of a phone's alerts (promise 23 of `docs/contributors/promises.md`): the real life cycle,
//! outbox and push policy, driven through random orders of events.
//!
//! The phone is locked, loses its connection and comes back, while its user reads at a desk or does not, and the push service fails.
//! Each message has to reach the phone, be read, or alert in time. No alert may be needless.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, advance};

use althing_base::config::Config;
use althing_base::metrics::Waiting;
use althing_base::rules::push::{
    Candidate, Channel, DeviceQueue, Facts, Failure, HOLD, Next, Notice, Reading, Receipt, SILENCE,
    Unannounced, Urgency, Verdict, is_in_use, receipt,
};
use althing_base::rules::queues::client_queue::Entry;
use althing_cluster::task::{DeviceState, Reception};
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_proto::stream::Framing;
use althing_proto::stream::management::Count;

use super::ledger::Checked;
use super::world::{TICKET, below};
use crate::session::lifecycle::{Action, Event, Lifecycle};
use crate::session::outbox::Outbox;
use crate::session::pressure::Pressure;

const STEPS: usize = 60;
const TICK: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The conversations. The last one is a room, of which the phone gets only the activity.
const SENDERS: [&str; 3] = ["ben@d", "cleo@d", "team@rooms.d"];
const ROOM: usize = 2;

struct Message {
    sender: usize,
    time: Instant,
    /// Whether the user had used the desk in the minute before.
    is_at_desk: bool,
    /// Whether the phone has acknowledged it.
    is_received: bool,
    read: Option<Instant>,
    is_alerted: bool,
    /// Whether its room still waits for the phone's acknowledgement.
    is_awaited: bool,
}

pub(super) struct Phone {
    random: u64,
    config: Config,
    lifecycle: Lifecycle,
    outbox: Outbox,
    desk: Outbox,
    queue: DeviceQueue<usize>,
    messages: Vec<Message>,
    is_locked: bool,
    /// The stanzas that the phone has been sent on its connection, including those that it has acknowledged.
    written: usize,
    /// The last time at which the user used the desk, and at which the phone or the service could delay an alert.
    desk_used: Option<Instant>,
    excused_until: Instant,
}

fn parse(xml: &str) -> Stanza {
    Stanza::from_own(xml.as_bytes()).unwrap()
}

fn outbox() -> Outbox {
    let outbox = Outbox::new(1 << 20, Arc::new(Pressure::new(1)), Framing::Tcp, Waiting::for_tests());
    outbox
        .manage(Bytes::from_static(b"<enabled/>"), (500.into(), (1 << 20).into()), Waiting::for_tests())
        .unwrap();
    let mut enabled = Vec::new();
    outbox.take_now(&mut enabled);
    outbox.written(enabled.len());
    outbox
}

impl Phone {
    pub(super) fn new(seed: u64, config: &Config) -> Self {
        let (mut lifecycle, now) = (Lifecycle::default(), Instant::now());
        lifecycle.ticket = Some(TICKET);
        lifecycle.handle(Event::Loaded, config, now);
        Phone {
            random: seed,
            config: config.clone(),
            lifecycle,
            outbox: outbox(),
            desk: outbox(),
            queue: DeviceQueue::new(Channel::Browser, now),
            messages: Vec::new(),
            is_locked: false,
            written: 0,
            desk_used: None,
            excused_until: now,
        }
    }

    pub(super) async fn run(mut self) -> Checked {
        for _ in 0..STEPS {
            advance(Duration::from_millis(1)).await;
            let sender = below(&mut self.random, SENDERS.len());
            match below(&mut self.random, 20) {
                0..6 => self.store(sender),
                6..9 => self.is_locked = true,
                9 => self.unlock(),
                10 => self.transition(Event::ConnectionLost),
                11..13 => self.read_at_desk(sender),
                _ => {
                    for _ in 0..[1, 2, 6, 14, 40][below(&mut self.random, 5)] {
                        advance(TICK).await;
                        self.settle()?;
                    }
                }
            }
            self.settle()?;
        }
        Ok(())
    }

    fn transition(&mut self, event: Event) {
        for action in self.lifecycle.handle(event, &self.config, Instant::now()) {
            match action {
                Action::Disconnect | Action::Displace => self.outbox.detach(Bytes::new()),
                Action::AnnounceUnreceived => self.announce(self.outbox.end_watch()),
                _ => {}
            }
        }
    }

    fn unlock(&mut self) {
        self.is_locked = false;
        if self.lifecycle.is_detached() {
            self.transition(Event::Claimed { moves: false });
            self.transition(Event::Attached { opened: None });
            self.written = self.messages.iter().filter(|it| it.is_received).count();
            self.outbox.reopen(|_| {});
            self.excused_until = Instant::now();
        }
    }

    fn read_at_desk(&mut self, sender: usize) {
        let now = Instant::now();
        self.desk.note_use(&parse(
            "<message to='c@d'><displayed xmlns='urn:xmpp:chat-markers:0' id='1'/></message>",
        ));
        self.desk_used = Some(now);
        self.messages
            .iter_mut()
            .filter(|it| it.sender == sender)
            .for_each(|it| _ = it.read.get_or_insert(now));
    }

    fn reception(&self) -> Reception {
        let state = if self.lifecycle.is_detached() { DeviceState::Detached } else { DeviceState::Connected };
        self.outbox.pressure().watch().report(state, Instant::now())
    }

    fn store(&mut self, sender: usize) {
        let (number, time) = (self.messages.len(), Instant::now());
        let is_connected = self.reception().state == DeviceState::Connected;
        let is_at_desk = self.desk_used.is_some_and(|used| time - used < Duration::from_secs(50));
        let is_awaited = is_connected && sender == ROOM;
        self.messages.push(Message {
            sender,
            time,
            is_at_desk,
            is_received: false,
            read: None,
            is_alerted: false,
            is_awaited,
        });
        if !is_connected {
            self.enqueue(number);
        }
        let stanza = parse(&match sender {
            ROOM => {
                "<message from='rooms.d' type='headline'><rai xmlns='urn:xmpp:rai:0'/></message>".to_owned()
            }
            _ => format!(
                "<message from='{}/r' type='chat' id='{number}'><body>hi</body></message>",
                SENDERS[sender]
            ),
        });
        self.outbox.push(Entry::Stanza(None), stanza.to_bytes()).unwrap();
        self.outbox.watch_stanza(&stanza);
    }

    fn announce(&mut self, unannounced: Option<Unannounced>) {
        let account = BareJid::new("ann@d").unwrap();
        for message in unannounced.map(|it| self.outbox.find_news(it, &account)).unwrap_or_default() {
            self.enqueue(message.id().unwrap().parse().unwrap());
        }
    }

    fn enqueue(&mut self, number: usize) {
        let now = Instant::now();
        let conversation = Some(BareJid::new(SENDERS[self.messages[number].sender]).unwrap());
        let notice = Notice { conversation, message: Some(number), ..Notice::generic(Urgency::Alert) };
        let is_at_desk = is_in_use(&self.desk.pressure().watch().report(DeviceState::Connected, now));
        self.queue.add(notice, is_at_desk, SENDERS.len(), now);
    }

    /// Does what the connection, the phone, the actor, the room and the push module do at this moment.
    fn settle(&mut self) -> Checked {
        let (mut out, now) = (Vec::new(), Instant::now());
        self.outbox.take_now(&mut out);
        self.outbox.written(out.len());
        self.written += String::from_utf8(out).unwrap().matches("<message").count();
        let unacknowledged = &mut self.messages[..self.written];
        if !self.is_locked && self.outbox.is_open() && unacknowledged.iter().any(|it| !it.is_received) {
            unacknowledged.iter_mut().for_each(|it| it.is_received = true);
            self.outbox.acknowledged(Count(u32::try_from(self.written).unwrap())).unwrap();
        }
        self.announce(self.outbox.check_watch());
        for number in 0..self.messages.len() {
            let age = now - self.messages[number].time;
            if self.messages[number].is_awaited && age > SILENCE {
                let receipt = receipt(&self.reception(), age);
                self.messages[number].is_awaited = receipt == Receipt::Pending;
                let is_latest =
                    self.messages[number + 1..].iter().all(|it| it.sender != ROOM || it.is_awaited);
                if receipt == Receipt::Missing && is_latest {
                    self.enqueue(number);
                }
            }
        }
        self.send(now)?;
        self.check_in_time(now)
    }

    fn send(&mut self, now: Instant) -> Checked {
        while let Next::Examine(Candidate { notice, needs_reading }) = self.queue.poll(now) {
            let number = notice.message.unwrap();
            let Message { sender, time, is_at_desk, is_received, read, .. } = self.messages[number];
            let oldest = self.messages[..=number].iter().find(|it| it.sender == sender && it.read.is_none());
            let reading = match oldest {
                _ if !needs_reading => Reading::Unknown,
                Some(oldest) => Reading::Unread { waited: now - oldest.time, is_retracted: false },
                None => Reading::Read,
            };
            let reception = self.reception();
            let facts = Facts { reception: Some(reception), is_settled: false, reading };
            if !matches!(self.queue.decide(facts, now), Verdict::Send { .. }) {
                continue;
            }
            if is_received && reception.unconfirmed.is_none() && self.outbox.is_open() {
                return Err(format!("message {number} alerts a connected phone that has it"));
            }
            let is_alone = oldest.is_none_or(|oldest| oldest.time == time);
            if is_at_desk
                && is_alone
                && (read.is_some() || now - time < HOLD)
                && now - time < Duration::from_secs(10)
            {
                return Err(format!("promise 23: message {number} rings while the user is at the desk"));
            }
            if below(&mut self.random, 6) == 0 {
                self.excused_until = now + RETRY_DELAY;
                self.queue.on_failed(Failure::Passing, Some(RETRY_DELAY), now);
            } else {
                // The alert of a conversation stands for all of its messages so far.
                self.messages.iter_mut().filter(|it| it.sender == sender).for_each(|it| it.is_alerted = true);
                self.queue.on_accepted(now);
            }
        }
        Ok(())
    }

    fn check_in_time(&self, now: Instant) -> Checked {
        let is_late = |it: &Message| {
            // The desk may have been in use when the phone's silence was noticed.
            let hold =
                self.desk_used.filter(|used| *used + 5 * HOLD > it.time).map_or(Duration::ZERO, |_| HOLD);
            let limit = it.time.max(self.excused_until) + SILENCE + hold + 6 * TICK;
            !it.is_received && it.read.is_none() && !it.is_alerted && now > limit
        };
        match self.messages.iter().position(is_late) {
            Some(number) => Err(format!(
                "promise 23: message {number} from {} does not alert",
                SENDERS[self.messages[number].sender]
            )),
            None => Ok(()),
        }
    }
}
