//! Sleeping phones and their push service. Each chat and each text of a members-only room has to be followed by an alert.
//!
//! A phone gets its next text only after the alert for the previous one, so no later alert can hide a lost one. The service refuses
//! some notifications, so that there are always some to repeat when a node fails.
//!
//! Promise 11.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::login::{Account, connect};
use crate::push::{self, Notification};
use crate::setup::DOMAIN;
use crate::{component, rooms};

/// Number of phones: for chats and for rooms, each with a session that waits and with none.
pub const PHONES: usize = 4;
/// The service refuses one in this many notifications.
const REFUSAL_INTERVAL: usize = 4;
/// The pause before a text, and before a new connection.
const PAUSE: Duration = Duration::from_millis(300);
/// A writer changes its node if a text is not confirmed in this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

struct Phone {
    jid: String,
    /// The room in which it gets its texts, if they are no chats.
    room: Option<usize>,
    /// Number of alerts that the service has accepted.
    alerts: watch::Sender<usize>,
    /// Whether a confirmed text waits for its alert.
    is_owed: AtomicBool,
    /// Number of texts that an alert has followed.
    texts: AtomicUsize,
}

struct Shared {
    endpoints: Vec<Endpoint>,
    writer: Account,
    phones: Vec<Phone>,
    notifications: AtomicUsize,
    is_over: AtomicBool,
}

/// The phones, their service, and those who write to them.
pub struct Phones {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

fn service_domain() -> String {
    format!("gateway.{DOMAIN}")
}

impl Phones {
    /// Prepares a phone for each of `accounts`. Rooms get the numbers from `first_room` on.
    ///
    /// # Errors
    /// The first node refuses a step, or does not answer in time.
    pub async fn start(
        endpoints: Vec<Endpoint>,
        writer: Account,
        accounts: &[Account],
        first_room: usize,
    ) -> Result<Phones> {
        let mut owner = connect(&endpoints[0], &writer, "creator").await?;
        let mut phones = Vec::new();
        for (number, account) in accounts.iter().enumerate() {
            let (jid, room) = (account.bare(DOMAIN), (number % 2 == 1).then_some(first_room + number / 2));
            let mut client = connect(&endpoints[0], account, "phone").await?;
            push::register(&mut client, &service_domain(), &number.to_string()).await?;
            client.come_online().await?;
            if let Some(room) = room {
                rooms::create_for_member(&mut owner, room, &jid).await?;
                rooms::join(&mut client, room, "phone").await?;
            }
            if number < PHONES / 2 {
                push::fall_asleep(client).await?
            } else {
                client.close().await?
            }
            let (alerts, is_owed, texts) = Default::default();
            phones.push(Phone { jid, room, alerts, is_owed, texts });
        }
        owner.close().await?;
        let (notifications, is_over) = Default::default();
        let shared = Arc::new(Shared { endpoints, writer, phones, notifications, is_over });
        let mut tasks = JoinSet::new();
        for node in 0..shared.endpoints.len() {
            let shared = Arc::clone(&shared);
            tasks.spawn(async move {
                loop {
                    let _lost = shared.serve(node).await;
                    sleep(PAUSE).await;
                }
            });
        }
        Ok(Phones { shared, tasks })
    }

    /// Begins to write to each phone.
    pub fn start_writing(&mut self) {
        for phone in 0..self.shared.phones.len() {
            let shared = Arc::clone(&self.shared);
            self.tasks.spawn(async move {
                for attempt in (phone..).take_while(|_| !shared.is_over.load(SeqCst)) {
                    let _lost = shared.write(phone, attempt).await;
                    sleep(PAUSE).await;
                }
            });
        }
    }

    /// Ends the texts and the refusals.
    pub fn stop_writing(&self) {
        self.shared.is_over.store(true, SeqCst);
    }

    /// The numbers of the phones that still wait for an alert, or have never got one.
    pub fn unalerted(&self) -> Vec<usize> {
        let waits = |phone: &Phone| phone.is_owed.load(SeqCst) || phone.texts.load(SeqCst) == 0;
        (0..self.shared.phones.len()).filter(|number| waits(&self.shared.phones[*number])).collect()
    }

    /// For each phone, the number of texts that an alert has followed.
    pub fn texts(&self) -> Vec<usize> {
        self.shared.phones.iter().map(|phone| phone.texts.load(SeqCst)).collect()
    }
}

impl Shared {
    /// Is the service at one node, until the connection ends.
    async fn serve(&self, node: usize) -> Result<()> {
        let mut service = component::attach(&self.endpoints[node], &service_domain()).await?;
        service.set_timeout(Duration::from_secs(3_600));
        loop {
            let notification = Notification::receive(&mut service).await?;
            let count = self.notifications.fetch_add(1, SeqCst) + 1;
            if count.is_multiple_of(REFUSAL_INTERVAL) && !self.is_over.load(SeqCst) {
                service.send(&notification.passing_error()).await?;
                continue;
            }
            if notification.text.is_some() {
                self.phones[notification.node.parse::<usize>()?].alerts.send_modify(|alerts| *alerts += 1);
            }
            service.send(&notification.result()).await?;
        }
    }

    /// Writes to a phone over one connection, until that fails or the run is over.
    async fn write(&self, number: usize, attempt: usize) -> Result<()> {
        let (phone, endpoint) = (&self.phones[number], &self.endpoints[attempt % self.endpoints.len()]);
        let resource = format!("writer-{number}-{attempt}");
        let mut client = timeout(WRITE_TIMEOUT, connect(endpoint, &self.writer, &resource)).await??;
        client.set_timeout(WRITE_TIMEOUT);
        match phone.room {
            Some(room) => drop(rooms::join(&mut client, room, &resource).await?),
            None => client.send("<enable xmlns='urn:xmpp:sm:3'/>").await?,
        }
        let mut alerts = phone.alerts.subscribe();
        for sent in (1..).take_while(|_| !self.is_over.load(SeqCst)) {
            alerts.mark_unchanged();
            send_confirmed(&mut client, phone, sent, &format!("{resource}-{sent}")).await?;
            phone.is_owed.store(true, SeqCst);
            alerts.changed().await?;
            phone.texts.fetch_add(1, SeqCst);
            phone.is_owed.store(false, SeqCst);
            sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Sends the text with the number `sent` of a stream, and waits until the room returns it or the server acknowledges it.
async fn send_confirmed(client: &mut Client, phone: &Phone, sent: usize, id: &str) -> Result<()> {
    let stanza = match phone.room {
        Some(room) => rooms::message(room, id),
        None => format!("{}<r xmlns='urn:xmpp:sm:3'/>", crate::federation::chat(&phone.jid, id)),
    };
    client.send(&stanza).await?;
    loop {
        let answer = client.element().await?;
        ensure!(answer.attr("type") != Some("error"), "the text is refused: {answer:?}");
        if answer.attr("id") == Some(id)
            || answer.name() == "a" && answer.attr("h") == Some(&sent.to_string())
        {
            return Ok(());
        }
    }
}
