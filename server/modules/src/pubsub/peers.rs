//! How the owner of pubsub nodes sees another user: as a contact, a stranger, or someone who is blocked.

use althing_base::rules::delivery_rules::is_of_account;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::Kinds;
use althing_storage::{CheckPeer, PeerPolicy, StorageError};

use super::access::Requester;

/// A user as the owner of nodes sees this user, without subscriptions.
pub(super) async fn peer(node: &NodeContext, owner: &BareJid, from: &Jid) -> Result<Requester, StorageError> {
    let policy = match peer_check(owner, from) {
        Some(check) => Some(node.storage.ask(check).await?),
        None => None,
    };
    Ok(peer_with(node, owner, from, policy.as_ref()))
}

/// The query that [`peer`] needs, if the nodes belong to another account.
pub(super) fn peer_check(owner: &BareJid, from: &Jid) -> Option<CheckPeer> {
    let is_needed = owner.node().is_some() && !is_of_account(from, owner);
    is_needed.then(|| CheckPeer { owner: owner.clone(), peer: from.clone() })
}

/// As [`peer`], with the answer to [`peer_check`].
pub(super) fn peer_with(
    node: &NodeContext,
    owner: &BareJid,
    from: &Jid,
    policy: Option<&PeerPolicy>,
) -> Requester {
    let requester = Requester::new(from.to_bare());
    if owner.node().is_none() {
        // A service has no presence, and hides no node. The administrators can remove what users have created there.
        let is_owner = node.is_service_admin(from, owner.domain().as_str());
        return Requester { is_owner, sees_presence: true, ..requester };
    }
    if is_of_account(from, owner) {
        return Requester { is_owner: true, sees_presence: true, ..requester };
    }
    let policy = match policy {
        Some(policy) if !node.separates(owner, from) => policy,
        _ => return Requester { is_blocked: true, ..requester },
    };

    let item = policy.item.as_ref().filter(|item| item.subscription.is_from());
    let sees_presence = item.is_some() && !policy.denied.meets(Kinds::PRESENCE_OUT);
    let is_blocked = policy.denied.meets(Kinds::OTHER);
    let groups = item.map(|item| item.groups.clone()).unwrap_or_default();
    Requester { sees_presence, is_blocked, groups, ..requester }
}
