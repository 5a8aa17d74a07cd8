//! Calls and room messages that a seemingly connected client has not acknowledged (XEP-0198).
//!
//! A phone that is suspended or changes networks leaves its connection open, which is noticed only after `limits.ack_timeout_s`.
//! Callers and applications that send their own push notifications cannot wait that long.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use actix::{Context, Handler};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;

use super::Session;
use super::resumption::{is_incoming_call, notified_message};
use crate::core::module::WaitingMessage;
use crate::session::handle::CountReceived;

/// A call is pushed if the client has not acknowledged it within this time.
const CALL_ACK_TIMEOUT: Duration = Duration::from_secs(2);

struct Call {
    stanza: Stanza,
    /// The stanza as it is in the outbox.
    bytes: Bytes,
    deadline: Instant,
}

/// The next call for the task that watches them, while it runs. Acknowledgements are cumulative, so only the latest one matters.
#[derive(Default)]
pub(super) struct CallWatch(Weak<Cell<Option<Call>>>);

impl Session {
    /// If the stanza is a call, sends a push notification unless the client acknowledges these `bytes` in time.
    pub(super) fn watch_call(&mut self, stanza: &Stanza, bytes: &Bytes) {
        if !self.outbox.is_managed() || !self.outbox.is_open() || !is_incoming_call(stanza) {
            return;
        }
        let Some(stanza) = notified_message(stanza) else { return };
        let call = Some(Call { stanza, bytes: bytes.clone(), deadline: Instant::now() + CALL_ACK_TIMEOUT });
        if let Some(next) = self.calls.0.upgrade() {
            return next.set(call);
        }
        let next = Rc::new(Cell::new(call));
        self.calls = CallWatch(Rc::downgrade(&next));
        let (node, outbox, jid) = (Arc::clone(&self.node), Rc::clone(&self.outbox), self.state.jid().clone());
        actix_rt::spawn(async move {
            while let Some(call) = next.take() {
                sleep_until(call.deadline).await;
                // A session that has lost its connection meanwhile has sent the notification already.
                if outbox.is_open() && outbox.unacknowledged_stanzas().contains(&call.bytes) {
                    let (account, resource) = (jid.to_bare(), Some(jid.resource().as_str()));
                    WaitingMessage { account: &account, resource, message: Some(&call.stanza) }
                        .announce(&node);
                }
            }
        });
    }
}

impl Handler<CountReceived> for Session {
    type Result = usize;

    fn handle(&mut self, CountReceived(positions): CountReceived, _: &mut Context<Self>) -> usize {
        if !self.outbox.is_open() {
            return 0;
        }
        let messages = self.outbox.unacknowledged_messages();
        let missing = messages.iter().filter_map(|message| positions.get(&last_stanza_id(message)?));
        missing.min().copied().unwrap_or(positions.len())
    }
}

/// The id that a room has appended to a message (XEP-0359). Parsing would repeat the work for each occupant. The server has
/// serialized the message, so `<` can only begin a tag.
fn last_stanza_id(message: &[u8]) -> Option<StanzaId> {
    let (_, attributes) = str::from_utf8(message).ok()?.rsplit_once("<stanza-id ")?;
    attributes.split(['\'', '"']).find_map(|value| value.parse().ok())
}
