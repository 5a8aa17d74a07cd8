//! Responds to a client's connection checks while its stanzas are waiting for a database failover.

use minidom::Element;

use althing_base::metrics::Direction;
use althing_base::rules::queues::client_queue::Entry;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::failover::is_server_ping;
use althing_engine::session::handle::Work;
use althing_engine::session::outbox::Outbox;
use althing_proto::jid::FullJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;

/// Responds to the pings and `<r/>`s among `waiting`. This bypasses the session, which may be in the middle of a stanza. A ping
/// leaves a placeholder to be counted, and an `<r/>` stays for the stanzas in front of it (XEP-0198 §4).
pub(super) fn respond<'a>(
    node: &NodeContext,
    client: &FullJid,
    outbox: &Outbox,
    waiting: impl Iterator<Item = &'a mut Element>,
) {
    let account = client.to_bare();
    let mut has_ack_request = false;
    for element in waiting {
        has_ack_request |= element.is("r", ns::STREAM_MANAGEMENT);
        if is_server_ping(element, &account)
            && let Ok(ping) = Stanza::received(element.clone(), client)
            && let response = ping.result(None)
            && outbox.push(Entry::Stanza(None), response.to_bytes()).is_ok()
        {
            node.metrics.stanza(ping.kind(), Direction::In);
            node.metrics.stanza(response.kind(), Direction::Out);
            *element = Work::placeholder();
        }
    }
    if has_ack_request && outbox.is_managed() && outbox.push_early_answer().is_err() {
        outbox.hang_up();
    }
}
