//! A read-only view of the accounts that are online.

use std::sync::Arc;

use althing_cluster::routes::{Routes, is_session};
use althing_proto::jid::BareJid;

/// Lists the accounts that are online. The viewers of a visible group are stored nowhere, so they come from the route table.
#[derive(Clone)]
pub struct OnlineAccounts(pub Arc<dyn Routes>);

impl OnlineAccounts {
    /// The accounts in the wanted domains.
    pub fn list(&self, is_wanted: &dyn Fn(&str) -> bool) -> Vec<BareJid> {
        let table = self.0.table();
        let sessions = table.accounts().filter_map(|routes| Some(&routes.first()?.0));
        sessions
            .filter(|jid| is_session(jid) && is_wanted(jid.domain().as_str()))
            .map(|jid| jid.to_bare())
            .collect()
    }
}

impl std::fmt::Debug for OnlineAccounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OnlineAccounts")
    }
}
