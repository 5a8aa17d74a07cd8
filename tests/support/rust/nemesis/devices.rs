//! Accounts with several devices that use carbon copies (XEP-0280) and XEP-0198. The devices chat with the other account, lag, resume
//! on other nodes, and log out and in. [`History::check`] checks their logs.
//!
//! A device never resends a chat on a new stream, so an archive has each chat once, and the `id` attribute identifies it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_proto::ns;
use anyhow::{Context, Result, ensure};
use minidom::Element;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::crowd::Crowd;
use super::device_checker::{Address, Cause, DEVICES_PER_ACCOUNT, Event, Form, History, account_of};
use super::log::Number;
use super::rng::Rng;
use crate::archive::catch_up;
use crate::client::{Client, Security};
use crate::deadline::within_time;
use crate::endpoint::Endpoint;
use crate::login::{Account, authenticated, bind, connect};
use crate::resumable::SM;
use crate::setup::DOMAIN;

/// The number of accounts.
pub const ACCOUNTS: usize = 2;
const DEVICES: usize = ACCOUNTS * DEVICES_PER_ACCOUNT;
/// Separates the random numbers of the devices from those of the other clients.
const FIRST_RNG_USAGE: u64 = 1_000;

/// Time between two chats of a device. It requests an acknowledgement just as often.
const CHAT_INTERVAL: Duration = Duration::from_millis(250);
/// A device sends no chats while this many of its stanzas are unacknowledged.
const MAX_UNACKNOWLEDGED: usize = 20;
/// A device gives up a connection on which it cannot read or write for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum time for a login. A node that is paused still accepts connections.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for a resumption or a bind, which wait until a failed node is declared down.
const BIND_TIMEOUT: Duration = Duration::from_secs(15);
const RECONNECT_DELAY: Duration = Duration::from_millis(150);

/// The default of `limits.unacked_stanzas`.
const WINDOW_STANZAS: usize = 250;
/// Together, these headlines are a little more than half of the default `limits.outbox_bytes`.
const LARGE_HEADLINES: usize = 9;
const LARGE_HEADLINE_BYTES: usize = 60_000;

/// The running devices. They stop when this is dropped.
pub struct Devices {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    /// Provides the nodes, the seed and the clock.
    crowd: Arc<Crowd>,
    accounts: Vec<Account>,
    /// Whether the devices chat and disturb their streams. Otherwise they only stay connected.
    is_active: AtomicBool,
    /// For each device: whether it is inactive, connected and available, and the server has handled all its stanzas.
    is_settled: [AtomicBool; DEVICES],
    logs: Mutex<Vec<Vec<(u64, Event)>>>,
}

impl Shared {
    fn logs(&self) -> MutexGuard<'_, Vec<Vec<(u64, Event)>>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Devices {
    /// Starts the devices of these [`ACCOUNTS`] existing accounts.
    #[must_use]
    pub fn start(crowd: Arc<Crowd>, accounts: Vec<Account>) -> Devices {
        let (seed, logs) = (crowd.seed, Mutex::new(vec![Vec::new(); DEVICES]));
        let is_active = AtomicBool::new(true);
        let shared = Arc::new(Shared { crowd, accounts, is_active, is_settled: Default::default(), logs });
        let mut tasks = JoinSet::new();
        for own in 0..DEVICES {
            let rng = Rng::new(seed, FIRST_RNG_USAGE + own as u64);
            let device = Device { own, shared: Arc::clone(&shared), rng, chats: 0, stream: None };
            tasks.spawn(device.run());
        }
        Devices { shared, _tasks: tasks }
    }

    /// From now on, the devices send no new chats and keep their streams.
    pub fn settle(&self) {
        self.shared.is_active.store(false, Ordering::Relaxed);
    }

    /// The devices that are not connected and available, or still have unacknowledged stanzas.
    #[must_use]
    pub fn unsettled(&self) -> Vec<usize> {
        (0..DEVICES).filter(|device| !self.shared.is_settled[*device].load(Ordering::Relaxed)).collect()
    }

    /// The events of each device so far.
    #[must_use]
    pub fn logs(&self) -> Vec<Vec<(u64, Event)>> {
        self.shared.logs().clone()
    }

    /// The events so far, and the archives as this node returns them.
    ///
    /// # Errors
    /// An archive cannot be read.
    pub async fn history(&self, endpoint: &Endpoint) -> Result<History> {
        let mut history = History { logs: self.logs(), archives: Vec::new() };
        for account in &self.shared.accounts {
            let mut reader = connect(endpoint, account, "reader").await?;
            let archived = catch_up(&mut reader, None).await?.archived;
            history.archives.push(archived.iter().filter_map(|(_, message)| number_of(message)).collect());
            reader.close().await?;
        }
        Ok(history)
    }
}

/// A stream with XEP-0198. It continues to exist without a connection.
#[derive(Default)]
struct Stream {
    id: String,
    /// Number of stanzas that the device has read.
    received: u32,
    /// The last such number that it has sent to the server.
    reported: u32,
    /// Number of stanzas that the server has handled.
    handled: u32,
    unacknowledged: VecDeque<String>,
    priority: u64,
    is_available: bool,
}

impl Stream {
    /// Keeps a stanza until it is acknowledged, and returns it.
    fn track(&mut self, stanza: String) -> String {
        self.unacknowledged.push_back(stanza.clone());
        stanza
    }

    /// Forgets the stanzas that `<a/>` or `<resumed/>` acknowledges.
    fn release(&mut self, element: &Element) -> Result<()> {
        let handled: u32 = element.attr("h").context("no count")?.parse()?;
        let newly_handled = handled.saturating_sub(self.handled) as usize;
        self.unacknowledged.drain(..newly_handled.min(self.unacknowledged.len()));
        self.handled = self.handled.max(handled);
        Ok(())
    }

    fn acknowledge(&mut self) -> String {
        self.reported = self.received;
        format!("<a xmlns='{SM}' h='{}'/>", self.received)
    }

    /// Returns nothing if the count is unchanged. The server would take its repetition for a miscount.
    fn acknowledge_news(&mut self) -> String {
        if self.reported == self.received { String::new() } else { self.acknowledge() }
    }
}

struct Device {
    own: usize,
    shared: Arc<Shared>,
    rng: Rng,
    /// Number of chats that were sent so far.
    chats: u64,
    stream: Option<Stream>,
}

impl Device {
    async fn run(mut self) {
        let nodes = self.shared.crowd.endpoints.len();
        let mut node = self.own % nodes;
        loop {
            // The connection is closed before the pause, but only after its end is in the log.
            let mut client = self.authenticate(node).await;
            let mut pause = RECONNECT_DELAY;
            if let Ok(client) = &mut client {
                self.note(Event::Connected(node));
                let ended = Box::pin(self.serve(client)).await;
                let cause = ended.unwrap_or_else(|error| Cause::Failure(format!("{error:#}")));
                self.shared.is_settled[self.own].store(false, Ordering::Relaxed);
                self.note(Event::Disconnected(cause.clone()));
                if matches!(cause, Cause::Logout | Cause::Abandoned) {
                    self.stream = None;
                }
                if cause == Cause::Logout {
                    // The stream has ended for the device, whether or not the server confirms it.
                    let _ = within_time(SILENCE_TIMEOUT, "the logout", log_out(client)).await;
                }
                if !matches!(cause, Cause::Failure(_)) && self.rng.below(2) == 0 {
                    pause = self.random_time(0, 2_000);
                }
            }
            drop(client);
            sleep(pause).await;
            node = (node + 1 + self.rng.index(nodes - 1)) % nodes;
        }
    }

    async fn authenticate(&self, node: usize) -> Result<Client> {
        let (endpoint, account) =
            (&self.shared.crowd.endpoints[node], &self.shared.accounts[account_of(self.own)]);
        within_time(LOGIN_TIMEOUT, "the login", authenticated(endpoint, account, Security::StartTls)).await
    }

    fn note(&self, event: Event) {
        self.shared.logs()[self.own].push((self.shared.crowd.now(), event));
    }

    fn is_active(&self) -> bool {
        self.shared.is_active.load(Ordering::Relaxed)
    }

    fn stream(&mut self) -> Result<&mut Stream> {
        self.stream.as_mut().context("no stream")
    }

    fn jid_of(&self, device: usize, address: Address) -> String {
        let bare = self.shared.accounts[account_of(device)].bare(DOMAIN);
        match address {
            Address::Bare => bare,
            Address::Full => format!("{bare}/{}", resource_of(device)),
        }
    }

    fn random_time(&mut self, least_ms: u64, most_ms: u64) -> Duration {
        Duration::from_millis(least_ms + self.rng.below(most_ms - least_ms))
    }

    /// Uses an authenticated connection until it fails, or the device decides to end it.
    async fn serve(&mut self, client: &mut Client) -> Result<Cause> {
        within_time(BIND_TIMEOUT, "the resumption or bind", self.enter(client)).await?;
        let unacknowledged: String = self.stream()?.unacknowledged.iter().map(String::as_str).collect();
        send(client, &unacknowledged).await?;
        let mut pace = interval(CHAT_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard_at = Instant::now();
        let mut disturb_at = heard_at + self.random_time(1_000, 7_000);
        loop {
            tokio::select! {
                element = client.recv() => {
                    heard_at = Instant::now();
                    let response = self.receive(&element?)?;
                    send(client, &response).await?;
                }
                _ = pace.tick() => {
                    ensure!(heard_at.elapsed() < SILENCE_TIMEOUT, "the server is silent");
                    let chat = self.next_chat()?;
                    send(client, &format!("{chat}<r xmlns='{SM}'/>")).await?;
                }
                () = sleep_until(disturb_at), if self.is_active() => {
                    if let Some(cause) = self.disturb(client).await? {
                        return Ok(cause);
                    }
                    heard_at = Instant::now();
                    disturb_at = heard_at + self.random_time(1_000, 7_000);
                }
            }
        }
    }

    /// Resumes the stream, or begins a new one.
    async fn enter(&mut self, client: &mut Client) -> Result<()> {
        if let Some(stream) = &mut self.stream {
            client
                .send(&format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", stream.id, stream.received))
                .await?;
            let response = client.recv().await?;
            if response.is("resumed", SM) {
                stream.reported = stream.received;
                stream.release(&response)?;
                self.note(Event::Resumed);
                return Ok(());
            }
            ensure!(response.is("failed", SM), "the response to <resume/> is {response:?}");
            self.note(Event::NotResumed);
            self.stream = None;
        }
        bind(client, Some(&resource_of(self.own))).await?;
        self.note(Event::Bound);
        client.send(&format!("<enable xmlns='{SM}' resume='true'/>")).await?;
        let id = loop {
            let element = client.recv().await?;
            if element.has_ns(SM) {
                break element.attr("id").context("the stream is not resumable")?.to_owned();
            }
            // Stanzas before `<enabled/>` are not counted.
            self.note_chat(&element);
        };
        // With different priorities, chats to the bare JID are copied too. The status tells this presence from an earlier stream's.
        let priority = self.rng.below(2);
        let unacknowledged = VecDeque::from([
            format!("<iq type='set' id='carbons'><enable xmlns='{}'/></iq>", ns::CARBONS),
            format!("<presence><priority>{priority}</priority><status>{id}</status></presence>"),
        ]);
        self.stream = Some(Stream { id, priority, unacknowledged, ..Stream::default() });
        Ok(())
    }

    /// Processes an element from the server, and returns the response, which may be empty.
    fn receive(&mut self, element: &Element) -> Result<String> {
        let stream = self.stream()?;
        if element.is("r", SM) {
            return Ok(stream.acknowledge());
        }
        if element.is("a", SM) {
            stream.release(element)?;
            return Ok(String::new());
        }
        stream.received += 1;
        let is_own_presence = element.attr("type").is_none()
            && element.get_child("status", ns::CLIENT).is_some_and(|status| status.text() == stream.id);
        if is_own_presence && !stream.is_available {
            stream.is_available = true;
            let event = Event::Available(stream.priority);
            self.note(event);
        }
        self.note_chat(element);
        Ok(String::new())
    }

    fn note_chat(&self, stanza: &Element) {
        let copy = |direction: &str| {
            let forwarded = stanza.get_child(direction, ns::CARBONS)?.get_child("forwarded", ns::FORWARD)?;
            forwarded.get_child("message", ns::CLIENT)
        };
        let (message, form) = match (copy("received"), copy("sent")) {
            (Some(message), _) => (message, Form::ReceivedCopy),
            (_, Some(message)) => (message, Form::SentCopy),
            (None, None) => (stanza, Form::Original),
        };
        if let Some(chat) = number_of(message) {
            self.note(Event::Received(chat, form));
        }
    }

    /// Creates a chat to a random device of another account. Returns nothing if the device must not send now.
    fn next_chat(&mut self) -> Result<String> {
        let stream = self.stream()?;
        let (unacknowledged, is_available) = (stream.unacknowledged.len(), stream.is_available);
        if !self.is_active() {
            self.shared.is_settled[self.own].store(is_available && unacknowledged == 0, Ordering::Relaxed);
        }
        if !self.is_active() || unacknowledged >= MAX_UNACKNOWLEDGED {
            return Ok(String::new());
        }
        let next_account = (account_of(self.own) + 1) * DEVICES_PER_ACCOUNT;
        let to = (next_account + self.rng.index(DEVICES - DEVICES_PER_ACCOUNT)) % DEVICES;
        let address = if self.rng.below(2) == 0 { Address::Bare } else { Address::Full };
        self.chats += 1;
        let (chat, jid) = (Number { from: self.own, to, count: self.chats }, self.jid_of(to, address));
        self.note(Event::Sent(chat, address));
        Ok(self
            .stream()?
            .track(format!("<message to='{jid}' type='chat' id='{chat}'><body>{chat}</body></message>")))
    }

    /// Lags, decides to end the connection, or both.
    async fn disturb(&mut self, client: &mut Client) -> Result<Option<Cause>> {
        // Otherwise the device leaves the last chats unacknowledged.
        if self.rng.below(4) > 0 {
            send(client, &self.stream()?.acknowledge_news()).await?;
        }
        Ok(match self.rng.below(10) {
            0..=2 => Some(Cause::Cut),
            3..=4 => Some(Cause::Logout),
            5 => Some(Cause::Abandoned),
            6 => self.lag(client).await.map(|()| Some(Cause::Cut))?,
            _ => self.lag(client).await.map(|()| None)?,
        })
    }

    /// Stops reading for a while. The chats of a few seconds fit into the socket's buffer, so the server would not notice. Half of the
    /// time, the device therefore first fills its window and its send buffer with headlines to itself.
    async fn lag(&mut self, client: &mut Client) -> Result<()> {
        let (duration_ms, is_congested) = (1_000 + self.rng.below(3_000), self.rng.below(2) == 0);
        self.note(Event::Lagging { duration_ms, is_congested });
        let own = self.jid_of(self.own, Address::Full);
        let stream = self.stream()?;
        let mut text = stream.acknowledge_news();
        if is_congested {
            for index in 0..WINDOW_STANZAS + LARGE_HEADLINES {
                let body = "x".repeat(if index < WINDOW_STANZAS { 1 } else { LARGE_HEADLINE_BYTES });
                text += &stream
                    .track(format!("<message to='{own}' type='headline'><body>{body}</body></message>"));
            }
        }
        send(client, &text).await?;
        sleep(Duration::from_millis(duration_ms)).await;
        Ok(())
    }
}

fn resource_of(device: usize) -> String {
    format!("device{device}")
}

/// The identity of a chat. Errors and headlines have none.
fn number_of(message: &Element) -> Option<Number> {
    message.attr("id").filter(|_| message.attr("type") == Some("chat"))?.parse().ok()
}

async fn send(client: &mut Client, text: &str) -> Result<()> {
    if text.is_empty() { Ok(()) } else { within_time(SILENCE_TIMEOUT, "a write", client.send(text)).await }
}

/// Closes the stream, and discards whatever still arrives.
async fn log_out(client: &mut Client) -> Result<()> {
    client.send("</stream:stream>").await?;
    while client.element().await.is_ok() {}
    Ok(())
}
