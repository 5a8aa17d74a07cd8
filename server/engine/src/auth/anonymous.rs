//! Users without an account (SASL ANONYMOUS: XEP-0175).
//!
//! Each login creates a temporary account with a random name and with keys that match no password, so rosters, messages and
//! limits work as for any other account. The account and all its data are deleted when its last session ends. If a node fails,
//! the accounts of its sessions remain; later, the first node that is up deletes them.

use std::net::IpAddr;
use std::sync::Arc;

use althing_base::runtime::rate_limit::{Limiter, Rate, network};
use althing_proto::jid::BareJid;
use althing_proto::sasl::anonymous::PREFIX;
use althing_proto::sasl::decoy;
use althing_proto::stream::PasswordVerdict;
use althing_storage::{Account, CreateAccount};

use crate::core::context::NodeContext;

/// Limits how often an address can log in without an account.
#[derive(Debug, Default)]
pub(crate) struct AnonymousLogins(Limiter);

impl AnonymousLogins {
    fn admit(&self, node: &NodeContext, peer: IpAddr) -> bool {
        let config = node.config();
        let rate = Rate::per_hour(config.auth.anonymous_per_ip_per_hour, config.auth.anonymous_per_ip_burst);
        let is_unlimited = config.registration.unlimited_on_loopback && peer.to_canonical().is_loopback();
        is_unlimited || self.0.admit(network(peer), rate)
    }
}

/// Creates the temporary account `user` for an anonymous login from `peer`, if the rate limit permits it.
pub async fn admit(node: &Arc<NodeContext>, user: &BareJid, peer: IpAddr) -> PasswordVerdict {
    if !node.state::<AnonymousLogins>().admit(node, peer) {
        tracing::info!(%peer, "anonymous login refused: auth.anonymous_per_ip_per_hour");
        return PasswordVerdict::Unavailable;
    }
    // The keys are made from the name: no password matches them, and PBKDF2 is not needed.
    let credentials = decoy(PREFIX.as_bytes(), user.as_str(), node.config().auth.scram_iterations);
    match node
        .storage
        .run(CreateAccount { user: user.clone(), account: Account { credentials, created: node.now() } })
        .await
    {
        Ok(true) => PasswordVerdict::Right,
        Ok(false) => PasswordVerdict::Unavailable,
        Err(error) => {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            PasswordVerdict::Unavailable
        }
    }
}
