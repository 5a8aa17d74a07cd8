//! PURE: how the client of a session receives pending messages, and from which senders it accepts messages.

use std::sync::Arc;

use althing_base::rules::contacts::Contacts;
use althing_base::rules::privacy_rules::{Decision, Rules};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::Kinds;

use super::SessionState;
use super::privacy::is_own;

/// How the client receives pending messages.
#[derive(Debug, Default)]
pub(crate) struct PendingMessageMode {
    /// The client fetches them itself and gets none without asking.
    fetches: bool,
    /// The client sends a receipt for each message.
    receipts: bool,
}

impl SessionState {
    /// Whether the client fetches pending messages itself (XEP-0013 §2.2).
    pub fn fetches(&self) -> bool {
        self.reception.fetches
    }

    /// From now on, the client fetches pending messages itself. This stays so until the session ends.
    pub(crate) fn set_fetches(&mut self) {
        self.reception.fetches = true;
    }

    /// Whether the client sends a receipt for each message.
    pub fn gives_receipts(&self) -> bool {
        self.reception.receipts
    }

    /// From now on, the client sends a receipt for each message. This stays so until the session ends.
    pub(crate) fn set_gives_receipts(&mut self) {
        self.reception.receipts = true;
    }

    /// The current rules for the senders from which the client accepts messages.
    pub fn judge(&self) -> SenderFilter {
        SenderFilter { account: self.account.clone(), contacts: self.contacts(), rules: self.privacy.rules() }
    }
}

/// Rules for the senders from which a client accepts messages. Background tasks use them without access to the session.
#[derive(Debug, Clone)]
pub struct SenderFilter {
    account: BareJid,
    contacts: Arc<Contacts>,
    rules: Option<Arc<Rules>>,
}

impl SenderFilter {
    /// Whether the client accepts messages from `from`.
    pub fn admits(&self, from: &Jid) -> bool {
        let Some(rules) = &self.rules else { return true };
        let subscription = || self.contacts.subscription(&from.to_bare());
        is_own(from, &self.account) || rules.decide(from, subscription, Kinds::MESSAGE) == Decision::Allow
    }
}
