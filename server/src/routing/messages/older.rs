//! Stored messages for sessions on nodes of an older release, during a rolling upgrade.

use std::sync::Arc;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::TaskKind;
use althing_proto::jid::BareJid;

use super::notifications::Recipient;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry::Entry;
use crate::routing::deliver::Receiver;
use crate::routing::{deliver, spawn_effects};

/// Whether a node runs an older release, which does not know the task `NotifyMessage`.
pub(in crate::routing) fn is_older(node: &NodeContext, other: NodeId) -> bool {
    other != node.node_id && node.links.spoken_by(other) < TaskKind::NotifyMessage.since()
}

/// Whether the account has a session on a node of an older release.
pub(super) fn has_older_session(node: &NodeContext, account: &BareJid) -> bool {
    let mut found = false;
    node.routes.visit_account(account, &mut |_, route| found |= is_older(node, route.node));
    found
}

/// Sends the message or its carbon copy to a session on a node of an older release, which does not know the task `NotifyMessage`.
pub(super) fn send_as_stanza(node: &Arc<NodeContext>, entry: &Entry, session: Receiver) -> Recipient {
    if !entry.is_recipient(session.route.index) {
        spawn_effects(node, entry.carbon_for(&session.jid).map(Effect::Route).into_iter().collect());
        return Recipient::None;
    }
    if let Some(stanza) = entry.with_stanza_id() {
        // If this fails the message stays in the store.
        let _ = deliver::deliver(node, &stanza, &[session]);
    }
    Recipient::Present
}
