//! Delivers a stanza that is not stored to the sessions that the router has chosen, on any node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use althing_base::rules::copies::{Copies, OtherReceivers};
use althing_base::rules::queues::address_queues::Congested;
use althing_proto::stanza::{Kind, Stanza};

use super::nodes::transit::{self, InFlightStanza};
pub use super::receivers::*;
use crate::core::context::NodeContext;
use crate::session::stream::acknowledgements::AckGuard;

/// Delivers `stanza` to `receivers`. Returns those that do not keep up.
/// `ack_guard` delays the acknowledgement until the receivers have the stanza.
///
/// # Errors
/// [`Congested`] if no receiver gets the stanza, unless it is presence for several.
pub fn deliver(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    receivers: &[Receiver],
    ack_guard: Option<&AckGuard>,
) -> Result<Vec<Slow>, Congested> {
    let share = match receivers {
        [] | [_] => OtherReceivers::Alone,
        _ if matches!(stanza.kind(), Kind::Presence(_)) => OtherReceivers::Broadcast,
        [first, others @ ..] => {
            let number = node.routing().copied_stanzas.fetch_add(1, Ordering::Relaxed);
            let is_one_node = others.iter().all(|other| other.route.node == first.route.node);
            OtherReceivers::Copy(Copies::new(number, receivers.len(), is_one_node))
        }
    };

    let mut slow = Vec::new();
    for receiver in receivers {
        let item = InFlightStanza::new(node, stanza.clone(), share.clone()).with_ack_guard(ack_guard);
        match transit::send(node, receiver, item) {
            Ok(receiver) => slow.extend(receiver),
            Err(Congested) if share.record_failure() => return Err(Congested),
            Err(Congested) => {}
        }
    }
    Ok(slow)
}
