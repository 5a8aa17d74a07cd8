//! The accounts that plug-ins run as bots. A bot's inbox is its queue, so its messages are never delivered to its session.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;

use althing_proto::jid::{FullJid, Jid};
use althing_proto::time::Timestamp;
use althing_storage::{InboxDelivery, InboxQuota, InboxShares};

use crate::core::context::NodeContext;

/// The capacity of a bot's inbox.
pub const QUOTA: InboxQuota = InboxQuota { messages: 5_000, bytes: 256 << 20 };
/// Each sender gets a hundredth of it. Anybody can become a bot's contact, so strangers get as much.
pub const SHARES: InboxShares = InboxShares { sender: 1, strangers: 100 };
const EXPIRY: Duration = Duration::from_hours(24);

/// The bots at one moment, by their bare addresses.
#[derive(Default)]
pub struct BotSet(HashMap<String, BotAccount>);

struct BotAccount {
    client: Jid,
    wake: Arc<Notify>,
}

impl BotSet {
    fn get(&self, jid: &Jid) -> Option<&BotAccount> {
        // Each message asks, and most servers have no bots.
        if self.0.is_empty() { None } else { self.0.get(jid.as_str().split('/').next()?) }
    }

    /// Whether `jid` is the address of a bot or of its session.
    pub fn contains(&self, jid: &Jid) -> bool {
        self.get(jid).is_some()
    }

    /// The addresses that their sessions have.
    pub fn clients(&self) -> impl Iterator<Item = &Jid> {
        self.0.values().map(|bot| &bot.client)
    }

    /// The signal for new messages in the inbox of `bot`. Only the node that has its session gets it.
    pub fn wake_signal(&self, bot: &Jid) -> Option<Arc<Notify>> {
        self.get(bot).map(|bot| Arc::clone(&bot.wake))
    }
}

#[derive(Default)]
pub(crate) struct Bots {
    current: ArcSwap<BotSet>,
    is_outdated: AtomicBool,
}

/// Marks the bots as unknown until the next [`replace`], because the node is starting or restoring a backup.
pub fn expect_replacement(node: &NodeContext) {
    node.state::<Bots>().is_outdated.store(true, Ordering::Release);
}

/// Whether the node has read its bots.
pub fn are_known(node: &NodeContext) -> bool {
    !node.state::<Bots>().is_outdated.load(Ordering::Acquire)
}

/// Replaces the bots by those whose sessions have these addresses.
pub fn replace(node: &NodeContext, clients: impl Iterator<Item = FullJid>) {
    let before = all(node);
    let bots = clients.map(|client| {
        let wake = before.wake_signal(&client).unwrap_or_default();
        (client.to_bare().to_string(), BotAccount { client: client.into(), wake })
    });
    node.state::<Bots>().current.store(Arc::new(BotSet(bots.collect())));
    node.state::<Bots>().is_outdated.store(false, Ordering::Release);
}

/// The bots of all installed plug-ins, including disabled ones.
pub fn all(node: &NodeContext) -> Arc<BotSet> {
    node.state::<Bots>().current.load_full()
}

/// Whether `jid` is the address of a bot or of its session.
pub(crate) fn is_bot(node: &NodeContext, jid: &Jid) -> bool {
    node.state::<Bots>().current.load().contains(jid)
}

/// Signals a new message to the bot with this address. Returns `false` if there is none.
pub(crate) fn wake(node: &NodeContext, account: &Jid) -> bool {
    node.state::<Bots>().current.load().get(account).inspect(|bot| bot.wake.notify_one()).is_some()
}

/// How a message of this time waits for a bot.
pub fn inbox_delivery(stamp: Timestamp) -> InboxDelivery {
    InboxDelivery { sessions: Vec::new(), expires: stamp.after(EXPIRY), quota: QUOTA, each_device: false }
}
