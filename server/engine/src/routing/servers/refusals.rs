//! Takes the error for a message from the server that refuses it to its sender, through the stores of both servers.
//!
//! The refusing server commits the error to its outbox before it acknowledges the message. The sender's server commits it to the
//! sender's inbox before it acknowledges the error. A server that cannot commit acknowledges nothing, so the stanza comes again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::server::Pair;
use althing_storage::{
    ArchiveQuery, MessageName, OwnerOutcome, ReadArchive, StorageError, StoreMessage, StoreOutbound,
};

use super::failures::{self, FailedRow};
use super::sending;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::pipeline::{self, Effects, View};
use crate::core::store_retry::retry;
use crate::core::why::{Event, Reason};
use crate::routing::messages::stored_messages;
use crate::routing::{bounce, drive, rooms};
use crate::session::stream::acknowledgements::AckGuard;

/// How long a request is retried while the store is unavailable.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether `answer` refuses a message from another server that its sender would miss. A room misses none of its own.
pub fn is_refusal(node: &NodeContext, message: &Stanza, answer: &Stanza) -> bool {
    let has_author = match message.kind() {
        Kind::Message(MessageType::Groupchat) => message.to().is_some_and(|to| rooms::is_room(node, to)),
        Kind::Message(_) => true,
        Kind::Presence(_) | Kind::Iq(_) => false,
    };
    answer.kind() == Kind::Message(MessageType::Error)
        && has_author
        && answer.to() == message.from()
        && sending::is_outbound(node, answer)
        && sending::is_durable(message)
}

/// Performs the effects that refuse `message`. `ack_guard` is that of the message, and has to be kept until this is complete.
pub async fn refuse(
    node: &Arc<NodeContext>,
    message: &Stanza,
    effects: Effects,
    ack_guard: Option<&AckGuard>,
) {
    for effect in effects {
        if let Effect::Route(answer) = &effect
            && is_refusal(node, message, answer)
            && pipeline::filter(&node.modules, &effect, &View { node, session: None, now: node.now() })
        {
            match commit(node, answer).await {
                Ok(true) => {
                    bounce::count_error(node, answer, None);
                    continue;
                }
                Ok(false) => {}
                Err(error) if error.is_transient() && ack_guard.is_some_and(AckGuard::abandon_stream) => {
                    return;
                }
                Err(error) => debug!(%error, "an error for a remote server is queued in memory only"),
            }
        }
        drive(node, vec![effect]).await;
    }
}

/// Appends an error to its outbox. Returns `false` if it may not be sent this way.
async fn commit(node: &Arc<NodeContext>, answer: &Stanza) -> Result<bool, StorageError> {
    let (Ok(pair), Some(id)) = (sending::admit(node, answer), node.random()) else { return Ok(false) };
    let _permit = node.routing().permits.next(answer.to()).await;
    let id = StanzaId::from_bytes(id);
    let xml = Bytes::from(answer.to_standalone());
    let change = StoreOutbound {
        pair: pair.clone(),
        // The errors use the share of the domain. Otherwise another server could fill that of a user.
        from: Jid::from(BareJid::from_parts(None, pair.local())),
        message: StoreMessage { id, stamp: node.now(), xml, owners: Vec::new(), name: None },
        handled: None,
        limits: sending::outbox_limits(node),
    };
    let outcomes = retry(STORE_RETRY_TIMEOUT, || node.storage.store_outbound(change.clone())).await?;
    let Some(OwnerOutcome::At(number)) = outcomes.last() else { return Ok(false) };
    sending::announce_stored(node, &pair, *number);
    Ok(true)
}

/// Whether a stanza from another server may be the error for a message that an account has sent.
pub(super) fn may_refuse_own_message(node: &NodeContext, stanza: &Stanza) -> bool {
    stanza.kind() == Kind::Message(MessageType::Error)
        && stanza.id().is_some()
        && stanza.to().is_some_and(|to| to.node().is_some() && node.serves(to.domain().as_str()))
        && stored_messages::has_inbox(node)
}

/// Stores an error from another server as a pending message, if the archive has the message that it refuses. So that server can
/// store one error for each message that it was sent, and no more. Returns the effects that route any other error.
pub(super) async fn receive(node: Arc<NodeContext>, answer: Stanza, ack_guard: AckGuard) -> Effects {
    let (Some(from), Some(to), Some(id)) = (answer.from(), answer.to(), answer.id()) else {
        return vec![Effect::Route(answer)];
    };
    let pair = Pair::of(to, from);
    let peer = from.to_bare();
    let name = Some(MessageName::of(&peer, id));
    let query =
        ArchiveQuery { with: Some(peer.into()), name, limit: 1, backwards: true, ..ArchiveQuery::default() };
    let question = ReadArchive { user: to.to_bare(), query };
    let refused = match retry(STORE_RETRY_TIMEOUT, || node.storage.ask(question.clone())).await {
        Ok(Ok(page)) => page.messages.last().map(|message| message.id),
        Err(error) if error.is_transient() && ack_guard.abandon_stream() => return Effects::new(),
        Ok(Err(_)) | Err(_) => None,
    };
    let Some(refused) = refused else { return vec![Effect::Route(answer)] };

    // Only now, because an invented error must not displace the user's records. Its text may quote the message.
    let condition = answer.error_condition().map_or("undefined-condition", |condition| condition.name());
    node.record(Event::answered_by(Reason::RemoteRefused, &answer).detail(condition));

    let id = StanzaId::derived(b"error of another server", &[&refused.as_bytes()[..]]);
    failures::settle(node, pair, Vec::new(), vec![FailedRow::received(id, answer)]).await;
    Effects::new()
}
