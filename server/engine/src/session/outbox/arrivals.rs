//! Tells `althing why` whose messages have reached the client.

use std::fmt;
use std::sync::Arc;

use althing_base::rules::alerts::is_alert;
use althing_base::rules::own_xml;
use althing_proto::jid::FullJid;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;

use super::Outbox;
use crate::core::context::NodeContext;
use crate::core::message_entry::copied;
use crate::core::why::Reason;
use crate::core::why::acknowledgements::{Origin, Recipient};
use crate::session::transfer::handover::UnacknowledgedStanza;

/// Beyond this number of messages on their way, further ones arrive without a record.
const MAX_EXPECTED: usize = 4_096;

/// A session that has moved parses this many of its newest messages for their senders. More would block its thread.
const MAX_REREAD: usize = 32;

/// The messages that are on their way to a client.
pub(super) struct Arrivals {
    node: Arc<NodeContext>,
    recipient: Recipient,
    expected: foldhash::HashMap<StanzaId, Origin>,
}

impl fmt::Debug for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Arrivals").field("recipient", &self.recipient).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Notes the sender of the stored message `id`, which `stanza` is or copies. Receipts, markers and reactions are ignored.
    pub(crate) fn expect_arrival(
        &self,
        node: &Arc<NodeContext>,
        jid: &FullJid,
        id: StanzaId,
        stanza: &Stanza,
    ) {
        let original = copied(stanza).map(|(_, original)| original);
        if !is_alert(original.unwrap_or(stanza.element())) {
            return;
        }
        let sender = match original {
            Some(original) => original.attr("from"),
            None => stanza.from().map(|from| from.as_str()),
        };
        let Some(sender) = sender else { return };

        let mut arrivals = self.stored.arrivals.borrow_mut();
        let arrivals = arrivals.get_or_insert_with(|| {
            let recipient = Recipient::new(node, jid);
            Box::new(Arrivals { node: Arc::clone(node), recipient, expected: foldhash::HashMap::default() })
        });
        if arrivals.expected.len() < MAX_EXPECTED {
            arrivals.expected.insert(id, Origin::new(node, sender, original.is_some()));
        }
    }

    /// As [`expect_arrival`](Self::expect_arrival), for the stanzas of a stream that has moved here.
    pub(crate) fn expect_arrivals(
        &self,
        node: &Arc<NodeContext>,
        jid: &FullJid,
        stanzas: &[UnacknowledgedStanza],
    ) {
        let stored = stanzas.iter().rev().filter_map(|it| Some((it.pending_id.or(it.known)?, &it.bytes)));
        for (id, bytes) in stored.take(MAX_REREAD) {
            if let Some(stanza) = own_xml::read_stanza(bytes) {
                self.expect_arrival(node, jid, id, &stanza);
            }
        }
    }

    /// Stops expecting these messages.
    pub(crate) fn forget_arrivals(&self, ids: &[StanzaId]) {
        if let Some(arrivals) = &mut *self.stored.arrivals.borrow_mut() {
            for id in ids {
                arrivals.expected.remove(id);
            }
        }
    }

    /// Records that the client has sent a receipt for a message.
    pub(crate) fn record_receipt(&self, id: StanzaId) {
        if let Some(arrivals) = &mut *self.stored.arrivals.borrow_mut() {
            arrivals.record(id, Reason::Acknowledged);
        }
    }
}

impl Arrivals {
    /// Records the arrival of a message, if it was expected.
    pub(super) fn record(&mut self, id: StanzaId, reason: Reason) {
        if let Some(origin) = self.expected.remove(&id) {
            self.node.record_arrival(&self.recipient, origin, reason);
        }
    }
}
