//! Notifies absent members that a message mentions: those of this server by their push services (XEP-0357), others by a message
//! (XEP-0452). `room/mentions.rs` finds them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use althing_engine::core::context::NodeContext;
use althing_engine::core::module::WaitingMessage;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::Kinds;
use althing_proto::stanza::Stanza;
use althing_storage::{CheckPeer, StorageError};

use super::room::Mention;
use crate::push::Setting;

/// The rooms of a node notify a user once in this time.
const NOTIFICATION_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of users that the rooms of a node notify in this time.
const MAX_NOTIFIED_USERS: usize = 10_000;

/// The users that were notified recently, each with the time.
#[derive(Default)]
pub(super) struct NotifiedUsers(Mutex<HashMap<BareJid, Instant>>);

impl NotifiedUsers {
    fn is_recent(&self, user: &BareJid) -> bool {
        self.0.lock().get(user).is_some_and(|at| at.elapsed() < NOTIFICATION_INTERVAL)
    }

    /// Returns whether the user may be notified now.
    fn admit(&self, user: &BareJid) -> bool {
        if self.is_recent(user) {
            return false;
        }
        let mut users = self.0.lock();
        if users.len() >= MAX_NOTIFIED_USERS {
            users.retain(|_, at| at.elapsed() < NOTIFICATION_INTERVAL);
        }
        let has_capacity = users.len() < MAX_NOTIFIED_USERS;
        users.extend(has_capacity.then(|| (user.clone(), Instant::now())));
        has_capacity
    }
}

/// Notifies the members of this server. Returns the messages for those of other servers, which the caller routes.
pub(super) async fn notify(node: &Arc<NodeContext>, mentions: Vec<Mention>) -> Vec<Stanza> {
    let mut messages = Vec::new();
    if mentions.is_empty() {
        return messages;
    }
    let wanted = join_all(mentions.iter().map(|mention| is_wanted(node, mention))).await;
    for (Mention { member, message, .. }, is_wanted) in mentions.into_iter().zip(wanted) {
        let is_sent = is_wanted && node.state::<NotifiedUsers>().admit(&member);
        node.metrics.rooms.mentions.with_label_values(&[if is_sent { "notified" } else { "skipped" }]).inc();
        if is_sent && node.serves(member.domain().as_str()) {
            WaitingMessage { account: &member, resource: None, message: Some(&message) }.announce(node);
        } else if is_sent {
            messages.push(message);
        }
    }
    messages
}

/// Whether the member has not muted the room, and blocks neither the author nor the room. A blocked author must not use up the member's notification.
async fn is_wanted(node: &NodeContext, Mention { member, author, message }: &Mention) -> bool {
    if node.state::<NotifiedUsers>().is_recent(member) {
        return false;
    }
    if !node.serves(member.domain().as_str()) {
        return node.is_remote(&member.clone().into());
    }
    let room = message.from().unwrap_or(author).to_bare();
    let (setting, accepted) =
        join(Setting::read(node, member, &room), is_accepted(node, member, author, message)).await;
    setting != Ok(Some(Setting::Never)) && accepted == Ok(true)
}

/// A room message for a member of this server.
pub(super) struct Addressed<'a> {
    pub(super) member: &'a BareJid,
    pub(super) author: Jid,
    pub(super) message: &'a Stanza,
}

impl Addressed<'_> {
    fn sender(&self) -> &Jid {
        self.message.from().unwrap_or(&self.author)
    }
}

async fn is_accepted(
    node: &NodeContext,
    member: &BareJid,
    author: &Jid,
    message: &Stanza,
) -> Result<bool, StorageError> {
    Ok(are_accepted(node, &[Addressed { member, author: author.clone(), message }]).await? == [true])
}

/// For each message, whether its member blocks neither the author nor the room, and is not isolated from the room.
pub(super) async fn are_accepted(
    node: &NodeContext,
    messages: &[Addressed<'_>],
) -> Result<Vec<bool>, StorageError> {
    let mut queries = Vec::with_capacity(2 * messages.len());
    for it in messages {
        queries.extend(
            [&it.author, it.sender()].map(|peer| CheckPeer { owner: it.member.clone(), peer: peer.clone() }),
        );
    }
    let policies = node.storage.ask(queries).await?;
    let accepted = messages.iter().zip(policies.chunks(2)).map(|(it, policies)| {
        !node.separates(it.member, it.sender())
            && !policies.iter().any(|policy| policy.denied.meets(Kinds::inbound(it.message.kind())))
    });
    Ok(accepted.collect())
}
