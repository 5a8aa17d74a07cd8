//! Accounts with several devices that use carbon copies (XEP-0280) and XEP-0198. The devices chat with the other account, lag, resume
//! on other nodes, and log out and in. [`History::check`] checks their logs.
//!
//! A device never resends a chat on a new stream, so an archive has each chat once, and the `id` attribute identifies it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_proto::ns;
use anyhow::{Context, Result, ensure};
use minidom::Element;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout_at};

use super::buffers::Buffers;
use super::crowd::Crowd;
use super::device_checker::{Address, Cause, DEVICES_PER_ACCOUNT, Event, Form, History, account_of};
use super::log::Number;
use super::rng::Rng;
use super::stream::{BIND_TIMEOUT, RECONNECT_DELAY, SILENCE_TIMEOUT, Stream, authenticate, send};
use crate::archive::catch_up;
use crate::client::Client;
use crate::deadline::within_time;
use crate::endpoint::Endpoint;
use crate::login::{Account, bind, connect};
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
const MAX_UNACKNOWLEDGED: usize = 5;
/// The devices disturb their streams at the multiples of this time. So disturbances coincide, and there is time to recover.
const ROUND_MS: u64 = 4_000;
/// A device is behind if its last chat took longer than this to arrive.
const BEHIND_MS: u64 = 2_000;
/// The devices of an account prefer the same node for this long, because sessions on one node share more state.
const HOME_NODE_MS: u64 = 60_000;
/// Together, these headlines are a little more than half of `limits.outbox_bytes`.
const LARGE_HEADLINES: usize = 9;

/// The running devices. They stop when this is dropped.
pub struct Devices {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    /// Provides the nodes, the seed and the clock.
    crowd: Arc<Crowd>,
    accounts: Vec<Account>,
    buffers: Buffers,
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
    pub fn start(crowd: Arc<Crowd>, accounts: Vec<Account>, buffers: Buffers) -> Devices {
        let (seed, logs) = (crowd.seed, Mutex::new(vec![Vec::new(); DEVICES]));
        let is_active = AtomicBool::new(true);
        let shared =
            Arc::new(Shared { crowd, accounts, buffers, is_active, is_settled: Default::default(), logs });
        let mut tasks = JoinSet::new();
        for own in 0..DEVICES {
            let rng = Rng::new(seed, FIRST_RNG_USAGE + own as u64);
            let device = Device {
                own,
                shared: Arc::clone(&shared),
                rng,
                chats: 0,
                stream: None,
                priority: 0,

                is_available: false,
            };
            tasks.spawn(device.run());
        }
        Devices { shared, _tasks: tasks }
    }

    /// From now on, the devices send no new chats and keep their streams.
    pub fn settle(&self) {
        self.shared.is_active.store(false, Ordering::Relaxed);
    }

    /// The devices that are not connected and available, or still have unacknowledged stanzas.
    pub fn unsettled(&self) -> Vec<usize> {
        (0..DEVICES).filter(|device| !self.shared.is_settled[*device].load(Ordering::Relaxed)).collect()
    }

    /// The number of chats and copies that have arrived so far.
    pub fn arrivals(&self) -> usize {
        self.shared.logs().iter().flatten().filter(|(_, event)| matches!(event, Event::Received(..))).count()
    }

    /// The events of each device so far.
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

struct Device {
    own: usize,
    shared: Arc<Shared>,
    rng: Rng,
    /// Number of chats that were sent so far.
    chats: u64,
    stream: Option<Stream>,
    /// The priority of the stream's presence.
    priority: u64,
    /// Whether the server has returned that presence.
    is_available: bool,
}

impl Device {
    async fn run(mut self) {
        let nodes = self.shared.crowd.endpoints.len();
        let mut node = self.own % nodes;
        loop {
            // The connection is closed before the pause, but only after its end is in the log.
            let mut client =
                authenticate(&self.shared.crowd.endpoints[node], &self.shared.accounts[account_of(self.own)])
                    .await;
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
                    pause = self.rng.millis(0..2_000);
                }
            }
            let goes_home = client.is_ok() && self.rng.below(4) > 0;
            drop(client);
            sleep(pause).await;
            node = match goes_home {
                true => (account_of(self.own) + (self.shared.crowd.now() / HOME_NODE_MS) as usize) % nodes,
                false => (node + 1 + self.rng.index(nodes - 1)) % nodes,
            };
        }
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

    fn next_round(&mut self) -> Instant {
        let left_ms = ROUND_MS - self.shared.crowd.now() % ROUND_MS;
        Instant::now() + self.rng.millis(left_ms..left_ms + ROUND_MS / 8)
    }

    fn is_behind(&self) -> bool {
        let logs = self.shared.logs();
        let latency = logs[self.own].iter().rev().find_map(|(arrived, event)| {
            let Event::Received(chat, _) = event else { return None };
            let (sent, _) = logs
                .get(chat.from)?
                .iter()
                .rfind(|(_, it)| matches!(it, Event::Sent(sent, _) if sent == chat))?;
            Some(arrived - sent)
        });
        latency.is_some_and(|latency| latency > BEHIND_MS)
    }

    /// Uses an authenticated connection until it fails, or the device decides to end it.
    async fn serve(&mut self, client: &mut Client) -> Result<Cause> {
        let is_new = within_time(BIND_TIMEOUT, "the resumption or bind", self.enter(client)).await?;
        if is_new && self.is_active() && self.rng.below(2) == 0 {
            return self.lag_from_start(client).await.map(|()| Cause::Cut);
        }
        if is_new {
            self.track_presence()?;
        }
        send(client, &self.stream()?.unacknowledged_text()).await?;
        // Some clients acknowledge without being asked.
        let is_eager = self.rng.below(3) > 0;
        let mut pace = interval(CHAT_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard_at = Instant::now();
        let mut disturb_at = self.next_round();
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
                    let news = if is_eager { self.stream()?.acknowledge_news() } else { String::new() };
                    send(client, &format!("{news}{chat}<r xmlns='{SM}'/>")).await?;
                }
                () = sleep_until(disturb_at), if self.is_active() => {
                    // On a busy machine, the devices would otherwise never get to see a live chat.
                    let is_spared = self.rng.below(5) < if self.is_behind() { 4 } else { 1 };
                    if !is_spared {
                        if let Some(cause) = self.disturb(client).await? {
                            return Ok(cause);
                        }
                        heard_at = Instant::now();
                    }
                    disturb_at = self.next_round();
                }
            }
        }
    }

    /// Resumes the stream, or begins a new one. Returns whether it is new.
    async fn enter(&mut self, client: &mut Client) -> Result<bool> {
        if let Some(stream) = &mut self.stream {
            let response = stream.resume(client).await?;
            if response.is("resumed", SM) {
                stream.release(&response)?;
                self.note(Event::Resumed);
                return Ok(false);
            }
            self.note(Event::NotResumed);
            self.stream = None;
        }
        bind(client, Some(&resource_of(self.own))).await?;
        self.note(Event::Bound);
        let mut stream = Stream::enable(client, |stanza| self.note_chat(stanza)).await?;
        stream.track(format!("<iq type='set' id='carbons'><enable xmlns='{}'/></iq>", ns::CARBONS), None);
        self.note(Event::Enabled(stream.id.clone()));
        self.stream = Some(stream);
        Ok(true)
    }

    /// Adds the initial presence to a new stream.
    fn track_presence(&mut self) -> Result<()> {
        // With different priorities, chats to the bare JID are copied too. The status tells this presence from an earlier stream's.
        let priority = u64::from(self.rng.below(4) > 0);
        let stream = self.stream()?;
        let presence =
            format!("<presence><priority>{priority}</priority><status>{}</status></presence>", stream.id);
        stream.track(presence, None);
        self.priority = priority;
        self.is_available = false;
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
        let status = element.get_child("status", ns::CLIENT).filter(|_| element.attr("type").is_none());
        if let Some(id) = status.map(Element::text) {
            if id != stream.id {
                self.note(Event::SawPresence(id));
            } else if !self.is_available {
                self.is_available = true;
                self.note(Event::Available(self.priority));
            }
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
            (None, None) if stanza.has_child("delay", ns::DELAY) => (stanza, Form::DelayedOriginal),
            (None, None) => (stanza, Form::Original),
        };
        if let Some(chat) = number_of(message) {
            self.note(Event::Received(chat, form));
        }
    }

    /// Creates a chat to a random device of another account. Returns nothing if the device must not send now.
    fn next_chat(&mut self) -> Result<String> {
        let unacknowledged = self.stream()?.unacknowledged.len();
        if !self.is_active() {
            self.shared.is_settled[self.own]
                .store(self.is_available && unacknowledged == 0, Ordering::Relaxed);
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
        Ok(self.stream()?.track(
            format!("<message to='{jid}' type='chat' id='{chat}'><body>{chat}</body></message>"),
            Some(chat),
        ))
    }

    /// Lags, decides to end the connection, or both.
    async fn disturb(&mut self, client: &mut Client) -> Result<Option<Cause>> {
        let cause = match self.rng.below(10) {
            0..=1 => Cause::Cut,
            2..=3 => Cause::Logout,
            4 => Cause::Abandoned,
            5..=7 => return self.lag(client).await.map(|()| Some(Cause::Cut)),
            _ => return self.lag(client).await.map(|()| None),
        };
        if self.rng.below(3) == 0 {
            send(client, &self.stream()?.acknowledge_news()).await?;
        } else {
            let time = self.rng.millis(300..1_500);
            self.read_without_acknowledging(client, time).await?;
        }
        Ok(Some(cause))
    }

    async fn read_without_acknowledging(&mut self, client: &mut Client, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while let Ok(element) = timeout_at(end, client.recv()).await {
            self.receive(&element?)?;
        }
        Ok(())
    }

    /// Congests a new stream before its first chat.
    async fn lag_from_start(&mut self, client: &mut Client) -> Result<()> {
        let duration_ms = 1_000 + self.rng.below(2_000);
        self.note(Event::Lagging { duration_ms, is_congested: true });
        let mut headlines = self.headlines();
        // The last one causes the congestion, which would hold up the presence.
        let last = headlines.pop().context("no headlines")?;
        for headline in headlines {
            self.stream()?.track(headline, None);
        }
        self.track_presence()?;
        let stream = self.stream()?;
        stream.track(last, None);
        send(client, &stream.unacknowledged_text()).await?;
        self.read_without_acknowledging(client, Duration::from_millis(duration_ms)).await
    }

    /// Headlines to the device itself, which fill its window and its send buffer.
    fn headlines(&self) -> Vec<String> {
        let Buffers { window_stanzas, outbox_bytes } = self.shared.buffers;
        let own = self.jid_of(self.own, Address::Full);
        let headline = |index| {
            let bytes = if index < window_stanzas { 1 } else { outbox_bytes / (2 * LARGE_HEADLINES - 1) };
            format!("<message to='{own}' type='headline'><body>{}</body></message>", "x".repeat(bytes))
        };
        (0..window_stanzas + LARGE_HEADLINES).map(headline).collect()
    }

    /// Stops reading for a while. The chats of a few seconds fit into the socket's buffer, so the server would not notice. Most of the
    /// time, the device therefore first fills its window and its send buffer with headlines to itself.
    async fn lag(&mut self, client: &mut Client) -> Result<()> {
        let duration_ms = 1_000 + self.rng.below(2_500);
        let is_congested = self.rng.below(5) > 0;
        self.note(Event::Lagging { duration_ms, is_congested });
        let mut text = self.stream()?.acknowledge_news();
        if is_congested {
            for headline in self.headlines() {
                text += &self.stream()?.track(headline, None);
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

/// Closes the stream, and discards whatever still arrives.
async fn log_out(client: &mut Client) -> Result<()> {
    client.send("</stream:stream>").await?;
    while client.element().await.is_ok() {}
    Ok(())
}
