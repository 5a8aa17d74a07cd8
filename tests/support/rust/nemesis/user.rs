//! A client with XEP-0198 that reconnects to any node. It resumes its stream, or learns how many stanzas were handled
//! and sends the others again. On each new stream it enters its rooms. It writes a log of its actions and observations.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use althing_proto::ns;
use anyhow::{Context, Result, bail, ensure};
use minidom::Element;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until};

use super::crowd::{Behaviour, Crowd, Stage};
use super::log::{CountSource, Entry, Log, Number};
use super::rng::Rng;
use super::room_log::Observation;
use super::stream::{BIND_TIMEOUT, LOGIN_TIMEOUT, RECONNECT_DELAY};
use crate::archive::catch_up;
use crate::client::{Client, Event, Security};
use crate::deadline::{self, step, within_time};
use crate::login::{authenticated, bind, connect};
use crate::rooms;

/// The resource of all clients.
const RESOURCE: &str = "person";
/// Time between two requests for an acknowledgement.
const ACK_REQUEST_INTERVAL: Duration = Duration::from_millis(300);
/// Maximum time for an answer. After it, the client closes the connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of unacknowledged stanzas.
const WINDOW: usize = 60;
/// A connection is closed after one to two times this time.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(12);

/// The clients whose number is a multiple of this sometimes stop reading.
const STALLING_MODULUS: usize = 3;

/// The number of chats that each client sends per second.
pub fn chat_rate() -> usize {
    deadline::number("ALTHING_NEMESIS_RATE", 25).max(1)
}

/// A client between two connections.
pub struct User {
    own: usize,
    crowd: Arc<Crowd>,
    stage: watch::Receiver<Stage>,
    rng: Rng,
    log: Log,
    /// Number of messages that were sent so far.
    count: u64,
    /// Messages that must be sent again.
    again: VecDeque<Out>,
    /// Number of streams on which the client has entered its rooms.
    streams: usize,
    stream: Option<Managed>,
}

/// A stream with XEP-0198. It continues to exist without a connection.
struct Managed {
    id: String,
    /// Number of stanzas that were received.
    received: u32,
    /// Number of stanzas that the server has handled.
    handled: u32,
    /// Unacknowledged stanzas that the client has sent.
    out: VecDeque<Out>,
}

#[derive(Clone)]
enum Out {
    Message(Number),
    /// A message whose receiver is a room.
    RoomMessage(Number),
    Other(String),
}

impl Out {
    fn is_message(&self) -> bool {
        !matches!(self, Out::Other(_))
    }
}

/// The state of one connection.
struct Talk {
    client: Client,
    pace: Interval,
    room_pace: Interval,
    ask: Interval,
    /// The time of the oldest request without an answer.
    asked: Option<Instant>,
    /// The number of the ping that follows an acknowledgement.
    ping: Option<u64>,
    pings: u64,
}

impl User {
    /// Creates client number `own` of the crowd.
    pub fn new(own: usize, crowd: Arc<Crowd>, stage: watch::Receiver<Stage>) -> User {
        let rng = Rng::new(crowd.seed, own as u64);
        User {
            own,
            crowd,
            stage,
            rng,
            log: Log::default(),
            count: 0,
            again: VecDeque::new(),
            streams: 0,
            stream: None,
        }
    }

    /// Connects again and again until the test ends. Returns the log.
    pub async fn run(mut self) -> Log {
        // A client does not stop reading in two successive connections, because others wait until each client has
        // received its messages.
        let (mut collects, mut awake) = (false, false);
        while self.stage() != Stage::Leave {
            if self.stage() == Stage::Collect && !mem::replace(&mut collects, true) {
                // With a new stream, the client requests its pending messages.
                self.stream = None;
            }
            let mut node = self.rng.index(self.crowd.endpoints_of(self.own).len());
            if let Some(redirection) = self.crowd.take_redirection(self.own) {
                (node, awake) = (redirection.node, false);
                if !redirection.resumes {
                    self.give_up();
                }
            }
            match Box::pin(self.connect(node)).await {
                Ok(mut client) => {
                    let stalls = !collects && awake && self.may_stall() && self.rng.below(2) == 0;
                    awake = !stalls;
                    if client.send(&self.first_stanzas(stalls)).await.is_err() {
                        sleep(RECONNECT_DELAY).await;
                    } else if stalls {
                        self.stall(client).await;
                    } else {
                        if collects {
                            self.crowd.collecting(self.own);
                        }
                        self.crowd.set_node(self.own, Some(node));
                        self.talk(client, collects).await;
                        self.crowd.set_node(self.own, None);
                    }
                }
                Err(_) => sleep(RECONNECT_DELAY).await,
            }
            self.note(Entry::Broke);
        }
        while self.read_archive().await.is_err() {
            sleep(RECONNECT_DELAY).await;
        }
        self.log
    }

    /// Adds the messages in the account's archive to the log.
    async fn read_archive(&mut self) -> Result<()> {
        let crowd = Arc::clone(&self.crowd);
        let (endpoints, account) = (crowd.endpoints_of(self.own), &crowd.accounts[self.own]);
        let mut reader = match connect(&endpoints[self.own % endpoints.len()], account, "reader").await {
            Ok(reader) => reader,
            // The cluster may have shrunk to its first node.
            Err(_) => connect(&endpoints[0], account, "reader").await?,
        };
        for (id, message) in catch_up(&mut reader, None).await?.archived {
            let number = message.attr("id").and_then(|id| id.parse::<Number>().ok());
            if let Some(number) = number.filter(|number| number.to == self.own) {
                self.note(Entry::Archived(number, id));
            }
        }
        Ok(())
    }

    /// Stays connected without reading for some time. Then the client gives up its stream and will begin a new one.
    async fn stall(&mut self, client: Client) {
        sleep(Duration::from_millis(1_000 + self.rng.below(4_000))).await;
        drop(client);
        self.give_up();
    }

    /// At the end, a client with rooms keeps its stream, so that the rooms come to rest.
    fn may_stall(&self) -> bool {
        let is_needed = self.stage() != Stage::Talk && !self.rooms().is_empty();
        self.own.is_multiple_of(STALLING_MODULUS) && !self.crowd.behaviour.is_steady && !is_needed
    }

    fn rooms(&self) -> &[usize] {
        &self.crowd.behaviour.rooms[self.own]
    }

    /// How long the client waits for the server. A steady one expects no faults, but a busy machine.
    fn timeout(&self, with_faults: Duration) -> Duration {
        if self.crowd.behaviour.is_steady { step() } else { with_faults }
    }

    fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    fn note(&mut self, entry: Entry) {
        self.log.0.push((self.crowd.now(), entry));
    }

    /// Connects to a node. Resumes the previous stream, if there is one and the server still has it.
    async fn connect(&mut self, node: usize) -> Result<Client> {
        let crowd = Arc::clone(&self.crowd);
        let (endpoint, account) = (&crowd.endpoints_of(self.own)[node], &crowd.accounts[self.own]);
        let login = authenticated(endpoint, account, Security::StartTls);
        let mut stream = within_time(self.timeout(LOGIN_TIMEOUT), "login", login).await?;
        self.note(Entry::Connected(node));
        let jid = within_time(self.timeout(BIND_TIMEOUT), "bind", self.enter(&mut stream)).await?;
        let mut client = stream.bound(jid);
        // `ask` detects a missing answer instead.
        client.set_timeout(Duration::from_secs(600));
        Ok(client)
    }

    /// The unhandled stanzas, which are sent first on a connection. A client that will not read sends no messages: it could not
    /// know which of them were handled, and would cause duplicates itself.
    fn first_stanzas(&mut self, stalls: bool) -> String {
        while !stalls && let Some(out) = self.again.pop_front() {
            self.send(out);
        }
        let unhandled = self.stream.iter().flat_map(|managed| &managed.out);
        unhandled.take_while(|out| !stalls || !out.is_message()).map(|out| self.text(out)).collect()
    }

    /// Resumes the stream or binds a resource. Returns the full JID.
    async fn enter(&mut self, stream: &mut Client) -> Result<String> {
        let jid = format!("{}/{RESOURCE}", self.crowd.jid_of(self.own));
        if let Some(managed) = &self.stream {
            let resume = format!(
                "<resume xmlns='{}' previd='{}' h='{}'/>",
                ns::STREAM_MANAGEMENT,
                managed.id,
                managed.received
            );
            stream.send(&resume).await?;
            let answer = stream.element().await?;
            let handled = answer.attr("h").map(str::parse).transpose()?;
            if answer.is("resumed", ns::STREAM_MANAGEMENT) {
                self.handled(CountSource::Resumed, handled.context("resumed without a number")?);
                return Ok(jid);
            }
            ensure!(answer.is("failed", ns::STREAM_MANAGEMENT), "a resumption was answered with {answer:?}");
            match handled {
                Some(handled) => self.handled(CountSource::Failed, handled),
                None => self.note(Entry::Forgotten),
            }
            self.give_up();
        }
        // The address may still belong to a session on a failed node, so the bind can take longer.
        let jid = bind(stream, Some(RESOURCE)).await?;
        stream.send(&format!("<enable xmlns='{}' resume='true'/>", ns::STREAM_MANAGEMENT)).await?;
        let mut from_rooms = Vec::new();
        let id = loop {
            let answer = stream.element().await?;
            if answer.is("enabled", ns::STREAM_MANAGEMENT) {
                break answer.attr("id").context("a stream that cannot be resumed")?.to_owned();
            }
            // Stanzas that arrive for the full JID before `<enabled/>` are not counted.
            ensure!(answer.ns() == ns::CLIENT, "<enable/> was answered with {answer:?}");
            match rooms::room_of(&answer) {
                // A room of another server still writes to the address. This belongs to the log of the new stream.
                Some(_) => from_rooms.push(answer),
                None => self.take(&answer),
            }
        };
        self.note(Entry::Enabled);
        self.stream = Some(Managed { id, received: 0, handled: 0, out: VecDeque::new() });
        let mut first = vec![Out::Other("<presence/>".to_owned())];
        if matches!(self.stage(), Stage::Talk | Stage::Settle) {
            self.streams += 1;
            for &room in self.rooms() {
                self.crowd.observe(self.own, room, Observation::NewStream);
                first.push(Out::Other(rooms::join_request(
                    room,
                    &self.own.to_string(),
                    &self.streams.to_string(),
                )));
            }
            from_rooms.iter().for_each(|stanza| self.take(stanza));
        }
        for out in first {
            self.send(out);
        }
        Ok(jid)
    }

    /// Ends the stream. Unhandled messages will be sent again on the next one.
    fn give_up(&mut self) {
        let Some(managed) = self.stream.take() else { return };
        self.again.extend(managed.out.into_iter().filter(Out::is_message));
    }

    /// Records that a stanza is sent on the stream and returns its text.
    fn send(&mut self, out: Out) -> String {
        let text = self.text(&out);
        let message = match &out {
            Out::Message(number) => Some(*number),
            Out::RoomMessage(_) | Out::Other(_) => None,
        };
        self.note(Entry::Sent(message));
        if let Some(managed) = &mut self.stream {
            managed.out.push_back(out);
        }
        text
    }

    fn text(&self, out: &Out) -> String {
        match out {
            Out::Other(text) => text.clone(),
            Out::RoomMessage(number) => rooms::message(number.to, &number.to_string()),
            Out::Message(number) => {
                let to = self.crowd.jid_of(number.to);
                format!(
                    "<message to='{to}' type='chat' id='{number}'><body>{number}</body>\
                     <origin-id xmlns='{}' id='{number}'/></message>",
                    ns::STANZA_ID
                )
            }
        }
    }

    /// Processes the number of handled stanzas that the server has reported.
    fn handled(&mut self, source: CountSource, handled: u32) {
        self.note(Entry::Handled(source, handled));
        let Some(managed) = &mut self.stream else { return };
        let more = handled.saturating_sub(managed.handled) as usize;
        managed.handled = managed.handled.max(handled);
        let mut messages = Vec::new();
        for out in managed.out.drain(..more.min(managed.out.len())) {
            match out {
                Out::Message(number) => messages.push(number),
                Out::RoomMessage(number) => {
                    self.crowd.observe(self.own, number.to, Observation::Acknowledged(number))
                }
                Out::Other(_) => {}
            }
        }
        self.crowd.acknowledged(self.own, messages);
    }

    /// Sends and receives until the connection ends or must be closed.
    async fn talk(&mut self, client: Client, collects: bool) {
        let Behaviour { room_interval, is_steady, .. } = self.crowd.behaviour;
        let mut talk = Talk {
            client,
            pace: interval(Duration::from_secs(1).div_f64(chat_rate() as f64)),
            room_pace: interval(room_interval),
            ask: interval(ACK_REQUEST_INTERVAL.max(room_interval)),
            asked: None,
            ping: None,
            pings: self.count,
        };
        // A client that was delayed does not send faster afterwards.
        talk.pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        talk.room_pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let range = u64::try_from(CONNECTION_LIFETIME.as_millis()).unwrap_or(u64::MAX);
        let close_at = Instant::now() + CONNECTION_LIFETIME + Duration::from_millis(self.rng.below(range));
        let mut stages = self.stage.clone();
        let is_over = |stage| stage == Stage::Leave || stage == Stage::Collect && !collects;
        if is_over(*stages.borrow_and_update()) {
            return;
        }
        loop {
            let ended = tokio::select! {
                () = sleep_until(close_at), if !collects && !is_steady => true,
                changed = stages.changed() => changed.is_err() || is_over(*stages.borrow_and_update()),
                event = talk.client.event() => match event {
                    Ok(Event::Element(element)) => self.element(&mut talk, &element).await.is_err(),
                    _ => true,
                },
                _ = talk.pace.tick(), if self.may_write() && !is_steady => {
                    let number = self.next_message();
                    let text = self.send(Out::Message(number));
                    talk.client.send(&text).await.is_err()
                }
                _ = talk.room_pace.tick(), if self.may_write() && !self.rooms().is_empty() => {
                    let number = self.next_room_message();
                    let text = self.send(Out::RoomMessage(number));
                    talk.client.send(&text).await.is_err()
                }
                _ = talk.ask.tick() => self.ask(&mut talk).await.is_err(),
            };
            if ended || self.crowd.node_of(self.own).is_none() {
                return;
            }
        }
    }

    fn may_write(&self) -> bool {
        let out = self.stream.as_ref().map_or(0, |managed| managed.out.len());
        self.stage() == Stage::Talk && out < WINDOW
    }

    /// Creates the next message, to a random other client.
    fn next_message(&mut self) -> Number {
        let others = self.crowd.accounts.len() - 1;
        let to = (self.own + 1 + self.rng.index(others)) % self.crowd.accounts.len();
        self.count += 1;
        Number { from: self.own, to, count: self.count }
    }

    /// Creates the next message to a random room of the client.
    fn next_room_message(&mut self) -> Number {
        let index = self.rng.index(self.rooms().len());
        self.count += 1;
        Number { from: self.own, to: self.rooms()[index], count: self.count }
    }

    /// Requests an acknowledgement, acknowledges the received stanzas, and fails if the server does not answer.
    async fn ask(&mut self, talk: &mut Talk) -> Result<()> {
        if talk.asked.is_some_and(|asked| asked.elapsed() > self.timeout(ANSWER_TIMEOUT)) {
            bail!("no answer");
        }
        let Some(managed) = &self.stream else { bail!("no stream") };
        let owes = managed.out.iter().any(Out::is_message);
        if !owes && self.stage() != Stage::Talk {
            self.crowd.settled(self.own);
        }
        let mut text = String::new();
        if talk.ping.is_none() {
            talk.pings += 1;
            talk.ping = Some(talk.pings);
            text = format!("<a xmlns='{}' h='{}'/>", ns::STREAM_MANAGEMENT, managed.received);
            self.note(Entry::Acknowledged);
            let id = format!("ping{}", talk.pings);
            text +=
                &self.send(Out::Other(format!("<iq type='get' id='{id}'><ping xmlns='{}'/></iq>", ns::PING)));
        }
        text += &format!("<r xmlns='{}'/>", ns::STREAM_MANAGEMENT);
        talk.asked.get_or_insert_with(Instant::now);
        talk.client.send(&text).await
    }

    async fn element(&mut self, talk: &mut Talk, element: &Element) -> Result<()> {
        if element.is("r", ns::STREAM_MANAGEMENT) {
            let received = self.stream.as_ref().map_or(0, |managed| managed.received);
            return talk.client.send(&format!("<a xmlns='{}' h='{received}'/>", ns::STREAM_MANAGEMENT)).await;
        }
        if element.is("a", ns::STREAM_MANAGEMENT) {
            talk.asked = None;
            self.handled(
                CountSource::Answer,
                element.attr("h").context("an answer without a number")?.parse()?,
            );
            return Ok(());
        }
        ensure!(element.ns() == ns::CLIENT, "the stream ends: {element:?}");
        if let Some(managed) = &mut self.stream {
            managed.received = managed.received.wrapping_add(1);
        }
        let ping = talk.ping.map(|ping| format!("ping{ping}"));
        if element.name() == "iq" && element.attr("id") == ping.as_deref() {
            talk.ping = None;
            self.note(Entry::Confirmed);
        }
        self.take(element);
        Ok(())
    }

    /// Records a received message, or a stanza from a room.
    fn take(&mut self, element: &Element) {
        if let Some(room) = rooms::room_of(element) {
            if let Some(observation) = Observation::read(element) {
                self.crowd.observe(self.own, room, observation);
            }
            return;
        }
        let id = element.attr("id").unwrap_or_default();
        let Some(number) = (element.name() == "message").then(|| id.parse().ok()).flatten() else { return };
        if element.attr("type") == Some("error") {
            self.crowd.refused(number);
            self.note(Entry::Refused(number));
            return;
        }
        let own = self.crowd.jid_of(self.own);
        let is_own =
            |child: &&Element| child.is("stanza-id", ns::STANZA_ID) && child.attr("by") == Some(own.as_str());
        let id = element.children().find(is_own).and_then(|child| child.attr("id")).map(str::to_owned);
        self.crowd.arrived(number);
        self.note(Entry::Received(number, id));
    }
}
