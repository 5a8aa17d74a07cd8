//! The entries of the real-time block lists, as this node knows them. The module `block_lists` keeps them current.

use std::collections::HashSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ring::digest::{SHA256, digest};

use althing_base::config::Config;
use althing_proto::jid::Jid;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_storage::BlockedHash;

use super::servers::strangers::{is_stranger, seeks_attention_of_account};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::pipeline::Effects;
use crate::core::why::{Event, Reason};

/// The entries of this node. Each change replaces them as a whole.
#[derive(Default)]
pub struct BlockLists(pub ArcSwap<Blocked>);

/// PURE: the entries of all lists.
#[derive(Debug, Default)]
pub struct Blocked(pub HashSet<BlockedHash>);

impl Blocked {
    /// Whether the account or the domain of `jid` is listed. No list can lock out an administrator, or a whole domain of this server.
    pub fn contains(&self, jid: &Jid, config: &Config) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let is_listed = |address: &str| self.0.contains(&hash_of(address));
        let account = jid.as_str().split_once('/').map_or(jid.as_str(), |(bare, _)| bare);
        let domain = jid.domain().as_str();
        is_listed(domain) && !config.is_own_domain(domain)
            || account != domain
                && is_listed(account)
                && !config.xmpp.admins.iter().any(|admin| admin == account)
    }
}

/// The entry for a bare JID or a domain.
pub fn hash_of(address: &str) -> BlockedHash {
    digest(&SHA256, address.as_bytes()).as_ref().first_chunk().copied().unwrap_or_default()
}

impl NodeContext {
    /// The current entries of the block lists.
    pub fn blocked(&self) -> Arc<Blocked> {
        self.state::<BlockLists>().0.load_full()
    }
}

/// Whether a listed sender writes to a user, or asks for a subscription. [`refusal`] decides about such a stanza.
pub fn is_from_listed_sender(node: &NodeContext, stanza: &Stanza) -> bool {
    let config = node.config();
    !config.moderation.block_lists.is_empty()
        && seeks_attention_of_account(node, stanza)
        && stanza.from().is_some_and(|from| node.state::<BlockLists>().0.load().contains(from, &config))
}

/// The effects that refuse the stanza of a listed sender. `None` if it is no stranger to the receiver.
pub async fn refusal(node: &NodeContext, stanza: &Stanza) -> Option<Effects> {
    if !is_stranger(node, &stanza.to()?.to_bare(), &stanza.from()?.to_bare()).await {
        return None;
    }
    node.metrics.block_lists.refusals.inc();
    node.record(Event::stanza(Reason::BlockListed, stanza).answered());
    let error =
        StanzaError::new(StanzaCondition::PolicyViolation, "your address is on a block list of this server");
    Some(stanza.error(error).map(Effect::Route).into_iter().collect())
}
