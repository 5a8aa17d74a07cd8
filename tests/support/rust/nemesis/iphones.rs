//! Phones with the habits of Monal, the usual client on iOS. They chat with each other, and [`super::iphone_checker`] checks their logs.
//!
//! - Each new stream purges the offline messages (XEP-0013) without having looked at them.
//! - It then reads the archive (XEP-0313) after the last known id, and defers live messages meanwhile. A phone that knows no id only
//!   looks up the newest one.
//! - Each `<a/>` that leaves a stanza unacknowledged is followed by another `<r/>`.
//! - Unacknowledged chats are resent on a new stream, with the same origin-id.
//! - In the background, the app closes its socket or is frozen. It never closes its stream.

use std::collections::BTreeSet;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_proto::ns;
use anyhow::{Result, ensure};
use minidom::Element;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::crowd::Crowd;
use super::iphone_checker::{Event, is_archived};
use super::log::Number;
use super::rng::Rng;
use super::stream::{BIND_TIMEOUT, RECONNECT_DELAY, SILENCE_TIMEOUT, Stream, authenticate, send};
use crate::client::Client;
use crate::deadline::within_time;
use crate::login::{Account, bind, connect};
use crate::resumable::SM;
use crate::setup::DOMAIN;

/// The number of phones. Each is the only device of its account.
pub const IPHONES: usize = 3;
/// Separates the random numbers of the phones from those of the other clients.
const FIRST_RNG_USAGE: u64 = 2_000;
/// Number of chats that wait for each phone before its first login.
const FIRST_CHATS: u64 = 3;
const CHAT_INTERVAL: Duration = Duration::from_millis(600);
/// A phone sends no chats while this many of its stanzas are unacknowledged.
const MAX_UNACKNOWLEDGED: usize = 8;
/// The latency of a mobile network, which is all that slows down the requests for acknowledgements.
const ROUND_TRIP: Duration = Duration::from_millis(25);
const PAGE_MESSAGES: usize = 50;
/// A query of the archive is repeated if it has not succeeded in this time.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The running phones. They stop when this is dropped.
pub struct IPhones {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    /// Provides the nodes, the seed and the clock.
    crowd: Arc<Crowd>,
    accounts: Vec<Account>,
    /// Whether the phones chat and go to the background. Otherwise they only stay connected.
    is_active: AtomicBool,
    logs: Mutex<Vec<Vec<(u64, Event)>>>,
}

impl Shared {
    fn logs(&self) -> MutexGuard<'_, Vec<Vec<(u64, Event)>>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, phone: usize, event: Event) {
        self.logs()[phone].push((self.crowd.now(), event));
    }

    fn stanza_of(&self, chat: Number) -> String {
        let to = self.accounts[chat.to].bare(DOMAIN);
        let hint = if is_archived(chat) { "store" } else { "no-permanent-store" };
        format!(
            "<message to='{to}' type='chat' id='{chat}'><body>{chat}</body>\
             <origin-id xmlns='{}' id='{chat}'/><{hint} xmlns='{}'/></message>",
            ns::STANZA_ID,
            ns::HINTS
        )
    }

    /// Sends the chats that precede each phone's first login.
    async fn send_first_chats(&self, greeter: &Account) -> Result<()> {
        let mut client = connect(&self.crowd.endpoints[0], greeter, "greeter").await?;
        let mut stream = Stream::enable(&mut client, |_| {}).await?;
        for to in 0..self.accounts.len() {
            for chat in (1..=FIRST_CHATS).map(|count| Number { from: IPHONES, to, count }) {
                client.send(&stream.track(self.stanza_of(chat), Some(chat))).await?;
            }
            while !stream.unacknowledged.is_empty() {
                client.send(&format!("<r xmlns='{SM}'/>")).await?;
                let response = client.recv_until(|element| element.is("a", SM)).await?;
                self.note(to, Event::Acknowledged(stream.release(&response)?));
            }
        }
        client.close().await
    }
}

impl IPhones {
    /// Starts a phone for each of these new accounts, after `greeter` has written to them.
    ///
    /// # Errors
    /// The first node does not accept those chats.
    pub async fn start(crowd: Arc<Crowd>, accounts: Vec<Account>, greeter: &Account) -> Result<IPhones> {
        let logs = Mutex::new(vec![Vec::new(); accounts.len()]);
        let shared = Arc::new(Shared { crowd, accounts, is_active: AtomicBool::new(true), logs });
        shared.send_first_chats(greeter).await?;
        let mut tasks = JoinSet::new();
        for own in 0..shared.accounts.len() {
            let phone = IPhone {
                own,
                shared: Arc::clone(&shared),
                rng: Rng::new(shared.crowd.seed, FIRST_RNG_USAGE + own as u64),
                chats: 0,
                stream: Stream::default(),
                is_resumable: false,
                query: None,
                deferred: Vec::new(),
                last_id: None,
                known_ids: BTreeSet::new(),
            };
            tasks.spawn(phone.run());
        }
        Ok(IPhones { shared, _tasks: tasks })
    }

    /// From now on, the phones send no new chats and stay in the foreground.
    pub fn settle(&self) {
        self.shared.is_active.store(false, Ordering::Relaxed);
    }

    /// The events of each phone so far.
    pub fn logs(&self) -> Vec<Vec<(u64, Event)>> {
        self.shared.logs().clone()
    }
}

/// A request for a page of the archive.
struct Query {
    id: String,
    sent: Instant,
}

struct IPhone {
    own: usize,
    shared: Arc<Shared>,
    rng: Rng,
    /// Number of chats that were sent so far.
    chats: u64,
    stream: Stream,
    is_resumable: bool,
    /// Set during the catch-up.
    query: Option<Query>,
    /// Live messages that wait for the end of the catch-up.
    deferred: Vec<Element>,
    /// The archive id after which the next catch-up begins.
    last_id: Option<String>,
    known_ids: BTreeSet<String>,
}

impl IPhone {
    async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        loop {
            let node = self.rng.index(shared.crowd.endpoints.len());
            let mut pause = RECONNECT_DELAY;
            if let Ok(mut client) =
                authenticate(&shared.crowd.endpoints[node], &shared.accounts[self.own]).await
            {
                self.note(Event::Connected(node));
                let ended = Box::pin(self.serve(&mut client)).await;
                if ended.is_ok() {
                    pause = self.rng.millis(0..3_000);
                    // Stands for a sleep that outlasts the session.
                    self.is_resumable = self.rng.below(2) == 0;
                }
                self.note(Event::Disconnected(ended.err().map(|error| format!("{error:#}"))));
            }
            sleep(pause).await;
        }
    }

    fn note(&self, event: Event) {
        self.shared.note(self.own, event);
    }

    fn is_active(&self) -> bool {
        self.shared.is_active.load(Ordering::Relaxed)
    }

    /// Uses an authenticated connection until it fails, or the app goes to the background.
    async fn serve(&mut self, client: &mut Client) -> Result<()> {
        within_time(BIND_TIMEOUT, "the resumption or bind", self.enter(client)).await?;
        let mut output = self.stream.unacknowledged_text();
        if self.rng.below(2) == 0 {
            // A push notification has woken the app.
            output += &format!("<inactive xmlns='{}'/>", ns::CLIENT_STATE);
        }
        let mut pace = interval(CHAT_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let background_at = Instant::now() + self.rng.millis(200..6_000);
        let mut asked_at: Option<Instant> = None;
        loop {
            if asked_at.is_none() && !self.stream.unacknowledged.is_empty() {
                asked_at = Some(Instant::now());
                output += &format!("<r xmlns='{SM}'/>");
            }
            send(client, &output).await?;
            output = tokio::select! {
                element = client.recv() => {
                    let element = element?;
                    if element.is("a", SM) {
                        asked_at = None;
                        sleep(ROUND_TRIP).await;
                    }
                    self.receive(element)?
                }
                _ = pace.tick() => {
                    ensure!(asked_at.is_none_or(|at| at.elapsed() < SILENCE_TIMEOUT), "the server is silent");
                    let is_overdue = self.query.as_ref().is_some_and(|it| it.sent.elapsed() > QUERY_TIMEOUT);
                    if is_overdue { self.query_archive() } else { self.next_chat() }
                }
                () = sleep_until(background_at), if self.is_active() => break,
            };
        }
        // The user sends a last chat, and locks the phone.
        send(client, &self.next_chat()).await?;
        if self.rng.below(2) == 0 {
            self.note(Event::Frozen);
            sleep(self.rng.millis(500..3_000)).await;
        }
        Ok(())
    }

    /// Resumes the stream, or begins a new one.
    async fn enter(&mut self, client: &mut Client) -> Result<()> {
        if self.is_resumable {
            let response = self.stream.resume(client).await?;
            if response.attr("h").is_some() {
                self.release(&response)?;
            }
            if response.is("resumed", SM) {
                self.note(Event::Resumed);
                return Ok(());
            }
            self.is_resumable = false;
        }
        bind(client, Some("iphone")).await?;
        let stream = Stream::enable(client, |stanza| self.deferred.push(stanza.clone())).await?;
        let previous = mem::replace(&mut self.stream, stream);
        self.is_resumable = true;
        self.note(Event::Bound);
        let purge = "<offline xmlns='http://jabber.org/protocol/offline'><purge/></offline>";
        self.stream.track(format!("<iq type='set' id='purge'>{purge}</iq>"), None);
        self.stream.track("<presence/>".to_owned(), None);
        for chat in previous.unacknowledged.iter().filter_map(|sent| sent.chat) {
            self.track_chat(chat);
        }
        self.stream
            .track(format!("<iq type='set' id='carbons'><enable xmlns='{}'/></iq>", ns::CARBONS), None);
        self.query_archive();
        Ok(())
    }

    fn release(&mut self, element: &Element) -> Result<()> {
        let before = self.stream.handled;
        let chats = self.stream.release(element)?;
        if self.stream.handled > before {
            self.note(Event::Acknowledged(chats));
        } else if !self.stream.unacknowledged.is_empty() {
            self.note(Event::NoProgress);
        }
        Ok(())
    }

    /// Creates a chat to the next phone. Returns nothing if the phone must not send now.
    fn next_chat(&mut self) -> String {
        if !self.is_active() || self.stream.unacknowledged.len() >= MAX_UNACKNOWLEDGED {
            return String::new();
        }
        self.chats += 1;
        self.track_chat(Number { from: self.own, to: (self.own + 1) % IPHONES, count: self.chats })
    }

    fn track_chat(&mut self, chat: Number) -> String {
        self.note(Event::Sent(chat));
        self.stream.track(self.shared.stanza_of(chat), Some(chat))
    }

    /// Creates the request for the next page.
    fn query_archive(&mut self) -> String {
        let id = format!("page{}", self.rng.next_u64());
        let page = match &self.last_id {
            Some(last) => format!("<max>{PAGE_MESSAGES}</max><after>{last}</after>"),
            None => "<max>1</max><before/>".to_owned(),
        };
        let set = format!("<set xmlns='{}'>{page}</set>", ns::RSM);
        let request = format!("<iq type='set' id='{id}'><query xmlns='{}'>{set}</query></iq>", ns::MAM);
        self.query = Some(Query { id, sent: Instant::now() });
        self.stream.track(request, None)
    }

    /// Processes an element from the server, and returns the response, which may be empty.
    fn receive(&mut self, element: Element) -> Result<String> {
        if element.is("r", SM) {
            return Ok(self.stream.acknowledge());
        }
        if element.is("a", SM) {
            return self.release(&element).map(|()| String::new());
        }
        self.stream.received += 1;
        let is_response =
            self.query.as_ref().is_some_and(|query| element.attr("id") == Some(query.id.as_str()));
        if let Some(fin) = element.get_child("fin", ns::MAM).filter(|_| is_response) {
            return Ok(self.finish_page(fin));
        }
        if let Some(result) = element.get_child("result", ns::MAM) {
            let message =
                result.get_child("forwarded", ns::FORWARD).and_then(|it| it.get_child("message", ns::CLIENT));
            if let Some(chat) = message.and_then(number_of).filter(|_| self.last_id.is_some()) {
                self.show(chat, result.attr("id"));
            }
        } else if self.query.is_some() {
            self.deferred.push(element);
        } else {
            self.receive_live(&element);
        }
        Ok(String::new())
    }

    /// Returns the request for the next page, or ends the catch-up.
    fn finish_page(&mut self, fin: &Element) -> String {
        let is_complete = self.last_id.is_none() || fin.attr("complete") == Some("true");
        if let Some(last) = fin.get_child("set", ns::RSM).and_then(|set| set.get_child("last", ns::RSM)) {
            self.last_id = Some(last.text());
        }
        if !is_complete {
            return self.query_archive();
        }
        self.query = None;
        self.note(Event::CaughtUp);
        for stanza in mem::take(&mut self.deferred) {
            self.receive_live(&stanza);
        }
        String::new()
    }

    fn receive_live(&mut self, stanza: &Element) {
        let Some(chat) = number_of(stanza) else { return };
        if stanza.attr("type") == Some("error") {
            return self.note(Event::Refused(chat));
        }
        let id = stanza.get_child("stanza-id", ns::STANZA_ID).and_then(|it| it.attr("id"));
        if let Some(id) = id {
            self.last_id = Some(id.to_owned());
        }
        self.show(chat, id);
    }

    /// Shows an incoming chat, unless its archive id is known.
    fn show(&mut self, chat: Number, id: Option<&str>) {
        if chat.to == self.own && id.is_none_or(|id| self.known_ids.insert(id.to_owned())) {
            self.note(Event::Shown(chat));
        }
    }
}

fn number_of(stanza: &Element) -> Option<Number> {
    stanza.attr("id")?.parse().ok()
}
