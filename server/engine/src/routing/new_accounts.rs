//! Stanzas for users of a source of accounts who have never logged in. The sender waits until the source has answered and the
//! account exists, so its stanzas stay in order.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use althing_base::config::Config;
use althing_base::metrics::{AdmissionStage, ChatStage};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};

use super::rooms::subscription_requests::as_invitation;
use super::{Next, bounce};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::why::Reason;

/// The namespace of the element with which the browser library asks for [`required_accounts`].
const EXISTING_ACCOUNTS: &str = "urn:althing:members:0";

/// Maximum number of users whose lookup is remembered.
const MAX_REMEMBERED: usize = 20_000;
/// Maximum number of invitees in one message to a room who are looked up.
const MAX_INVITEES: usize = 16;
/// The time that a message has to be routed after its last lookup.
const ROUTING_MARGIN: Duration = Duration::from_secs(1);

/// The result of the lookup of a recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// The user has an account now.
    Exists,
    /// The source does not know the user.
    Missing,
    /// The store has not answered. The stanza is routed as on other domains, which reports a lasting failure.
    Unchecked,
    /// The user has no account, and the source does not answer.
    Unavailable,
}

impl Lookup {
    /// How long the result is remembered. A failure is too, so that a sender does not wait for each of its stanzas.
    fn lifetime(self) -> Duration {
        match self {
            Lookup::Exists | Lookup::Missing => Duration::from_secs(60),
            Lookup::Unchecked | Lookup::Unavailable => Duration::from_secs(5),
        }
    }
}

/// The function that asks the source and creates the account. It belongs to a higher layer.
pub type LookUp = fn(Arc<NodeContext>, BareJid) -> BoxFuture<'static, Lookup>;

/// The recent lookups of a node.
pub struct NewAccounts {
    look_up: LookUp,
    /// The results, with the time until which they count.
    recent: Mutex<HashMap<BareJid, (Lookup, Instant)>>,
}

impl NewAccounts {
    /// An empty cache for the results of `look_up`.
    pub fn new(look_up: LookUp) -> Self {
        NewAccounts { look_up, recent: Mutex::default() }
    }

    /// Forgets all results, because the sources may have changed.
    pub fn clear(&self) {
        self.recent.lock().clear();
    }

    fn get(&self, user: &BareJid) -> Option<Lookup> {
        self.recent.lock().get(user).filter(|(_, until)| Instant::now() < *until).map(|(lookup, _)| *lookup)
    }

    /// Keeps the results for a message until it is routed. With a slow source, the first would otherwise expire before the last
    /// is known, and the lookups would never end.
    fn prolong(&self, users: &[BareJid]) {
        let mut recent = self.recent.lock();
        let earliest = Instant::now() + ROUTING_MARGIN;
        for user in users {
            if let Some((_, until)) = recent.get_mut(user) {
                *until = earliest.max(*until);
            }
        }
    }

    fn remember(&self, user: BareJid, lookup: Lookup) {
        let mut recent = self.recent.lock();
        let now = Instant::now();
        if recent.len() >= MAX_REMEMBERED {
            recent.retain(|_, (_, until)| now < *until);
            if recent.len() > MAX_REMEMBERED / 2 {
                recent.clear();
            }
        }
        recent.insert(user, (lookup, now + lookup.lifetime()));
    }
}

/// Creates the account of `user` if the source of its domain knows the user.
pub async fn provide(node: &Arc<NodeContext>, user: &BareJid) -> Lookup {
    if !node.config().sources.has(user.domain().as_str()) {
        return Lookup::Missing;
    }
    let accounts = node.state::<NewAccounts>();
    if let Some(lookup) = accounts.get(user) {
        return lookup;
    }
    let lookup = (accounts.look_up)(Arc::clone(node), user.clone()).await;
    accounts.remember(user.clone(), lookup);
    lookup
}

/// The error for the sender if the lookup is [`Lookup::Unavailable`].
pub fn unavailable() -> StanzaError {
    StanzaError::new(
        StanzaCondition::ResourceConstraint,
        "the directory of the recipient's domain is not responding",
    )
}

/// The users whom a request makes members of a room, if it asks that each local one has an account. Otherwise a mistyped name would
/// be a member, and so would whoever gets that name later.
pub fn required_accounts(stanza: &Stanza) -> Vec<BareJid> {
    if stanza.kind() != Kind::Iq(IqType::Set) {
        return Vec::new();
    }
    match stanza.element().get_child("query", ns::MUC_ADMIN) {
        Some(query) if query.has_child("existing-accounts", EXISTING_ACCOUNTS) => {
            let addresses = query.children().filter_map(|item| Jid::new(item.attr("jid")?).ok());
            addresses.take(MAX_INVITEES).map(Jid::into_bare).collect()
        }
        _ => Vec::new(),
    }
}

/// The users who need an account for a stanza: the recipient of a stored message, the users whom a message invites to a room
/// (XEP-0045 §7.8.2), the user whom a request subscribes to one (MucSub), or its [`required_accounts`].
fn named_users(config: &Config, stanza: &Stanza, is_stored: bool) -> Vec<BareJid> {
    if let Some(invitation) = as_invitation(config, stanza) {
        return invitation.to().map(Jid::to_bare).into_iter().collect();
    }
    if !matches!(stanza.kind(), Kind::Message(kind) if kind != MessageType::Error) {
        return required_accounts(stanza);
    }

    let invitations = stanza.element().get_child("x", ns::MUC_USER).into_iter().flat_map(|x| x.children());
    let invitees = invitations.take(MAX_INVITEES).filter_map(|invite| Jid::new(invite.attr("to")?).ok());
    let recipient = if is_stored { stanza.to().map(Jid::to_bare) } else { None };
    recipient.into_iter().chain(invitees.map(Jid::into_bare)).collect()
}

/// Holds a stanza back while the users whom it names are looked up.
pub(super) fn wait_for_recipient(node: &Arc<NodeContext>, stanza: &Stanza, is_stored: bool) -> Option<Next> {
    let config = node.config();
    if !config.sources.has_lookups() {
        return None;
    }

    let mut users = named_users(&config, stanza, is_stored);
    users.retain(|user| {
        user.node().is_some()
            && config.sources.has(user.domain().as_str())
            && node.routes.locate_account(user).is_empty()
    });
    if !users
        .iter()
        .any(|user| matches!(node.state::<NewAccounts>().get(user), None | Some(Lookup::Unavailable)))
    {
        return None;
    }

    let node = Arc::clone(node);
    let stanza = stanza.clone();
    Some(Next::Wait(Box::pin(async move {
        let _timer = node.metrics.stored_messages.time_admission(AdmissionStage::Lookup);
        let chat_timer = node.metrics.chats.begin(&stanza, ChatStage::Admission);
        for user in &users {
            if provide(&node, user).await == Lookup::Unavailable {
                return bounce::answer(&node, &stanza, Reason::DirectoryUnavailable, unavailable());
            }
        }
        node.state::<NewAccounts>().prolong(&users);
        chat_timer.pause();
        vec![Effect::Route(stanza)]
    })))
}
