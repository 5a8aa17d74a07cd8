//! A client that writes to its friends all the time and reconnects if its stream ends.

use std::sync::Arc;
use std::time::Duration;

use althing_proto::ns;
use anyhow::Result;
use minidom::Element;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::{Client, Event};
use crate::endpoint::Endpoint;
use crate::history::{Bound, History};
use crate::login::{Account, connect};
use crate::setup::DOMAIN;

/// The resource of all talkers.
pub const RESOURCE: &str = "talker";
/// Time between two messages of a client.
const INTERVAL: Duration = Duration::from_millis(15);
/// Time between two attempts to reconnect.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// A command for a talker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    /// Connect to this node.
    At(usize),
    /// Stop sending and disconnect.
    Leave,
}

/// A running talker. It is stopped on drop.
pub struct Talker {
    jid: String,
    home: usize,
    commands: watch::Sender<Command>,
    task: JoinHandle<()>,
}

/// The data that the talkers of a test share.
#[derive(Debug, Clone)]
pub struct Crowd {
    /// The addresses of the nodes.
    pub endpoints: Vec<Endpoint>,
    /// The full JIDs of all talkers.
    pub jids: Vec<String>,
    /// The record of all messages.
    pub history: Arc<History>,
}

impl Crowd {
    /// Starts a talker that first connects to the node `home`.
    pub fn talker(&self, account: Account, home: usize) -> Talker {
        let (commands, receiver) = watch::channel(Command::At(home));
        let domain = self.endpoints.first().map_or(DOMAIN, |endpoint| endpoint.domain.as_str());
        let jid = format!("{}/{RESOURCE}", account.bare(domain));
        let task = tokio::spawn(run(self.clone(), account, receiver));
        Talker { jid, home, commands, task }
    }
}

impl Talker {
    /// The full JID of the talker.
    pub fn jid(&self) -> &str {
        &self.jid
    }

    /// The node to which the talker first connects.
    pub fn home(&self) -> usize {
        self.home
    }

    /// Connects to this node now. A stream on another node stays open.
    pub fn move_to(&self, node: usize) {
        self.commands.send_replace(Command::At(node));
    }

    /// Stops the talker and waits until it has disconnected.
    ///
    /// # Errors
    /// The talker has panicked.
    pub async fn leave(mut self) -> Result<()> {
        self.commands.send_replace(Command::Leave);
        Ok((&mut self.task).await?)
    }
}

impl Drop for Talker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Connects again and again. If a connection fails, the next node is tried.
async fn run(crowd: Crowd, account: Account, mut commands: watch::Receiver<Command>) {
    // Old streams continue in addition to the new one, until the server closes them.
    let mut streams = tokio::task::JoinSet::new();
    loop {
        let Command::At(mut node) = *commands.borrow_and_update() else { break };
        let client = loop {
            match connect(&crowd.endpoints[node], &account, RESOURCE).await {
                Ok(client) => break client,
                Err(_) => node = (node + 1) % crowd.endpoints.len(),
            }
            if *commands.borrow() == Command::Leave {
                return;
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        };
        let bound = crowd.history.bound(client.jid(), node);
        let (ended, mut end) = watch::channel(());
        let talk = talk(crowd.clone(), client, bound);
        streams.spawn(async move {
            talk.await;
            drop(ended);
        });
        tokio::select! {
            _ = commands.changed() => {}
            _ = end.changed() => {}
        }
    }
}

/// Sends and receives until the stream ends.
async fn talk(crowd: Crowd, mut client: Client, bound: Bound) {
    let own = crowd.jids.iter().position(|jid| *jid == bound.jid).unwrap_or_default();
    let mut targets = (1..crowd.jids.len()).map(|step| (own + step) % crowd.jids.len()).cycle();
    let mut pace = tokio::time::interval(INTERVAL);
    // A stream without incoming stanzas can still be alive.
    client.set_timeout(Duration::from_secs(600));
    loop {
        tokio::select! {
            event = client.event() => match event {
                Ok(Event::Element(stanza)) if !stanza.is("error", ns::STREAM) => take(&crowd.history, &bound, &stanza),
                _ => return,
            },
            _ = pace.tick() => {
                let Some(target) = targets.next() else { return };
                let to = &crowd.jids[target];
                let number = crowd.history.sending(&bound, to);
                if client.send(&format!("<message to='{to}' id='{number}' type='chat'/>")).await.is_err() {
                    return;
                }
            }
        }
    }
}

fn take(history: &History, bound: &Bound, stanza: &Element) {
    let Some(number) = stanza.attr("id").and_then(|id| id.parse().ok()) else { return };
    match stanza.attr("type") {
        Some("error") => history.bounced(number),
        _ => history.received(bound, number),
    }
}
