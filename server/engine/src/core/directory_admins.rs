//! The administrators that directories name (`admin_group` in `sources.ldap`). They have the rights of `xmpp.admins`.

use std::sync::Arc;

use arc_swap::ArcSwap;

use althing_proto::jid::BareJid;

/// This node's copy of the administrators in the store.
#[derive(Default)]
pub struct DirectoryAdmins(ArcSwap<Vec<BareJid>>);

impl DirectoryAdmins {
    /// Replaces the administrators of all directories.
    pub fn set(&self, admins: Vec<BareJid>) {
        self.0.store(Arc::new(admins));
    }

    /// The administrators of all directories.
    pub fn all(&self) -> Arc<Vec<BareJid>> {
        self.0.load_full()
    }

    pub(super) fn has(&self, account: &str) -> bool {
        self.0.load().iter().any(|admin| admin.as_str() == account)
    }
}
