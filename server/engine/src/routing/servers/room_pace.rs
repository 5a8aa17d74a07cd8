//! Lets the stanzas of a remote server or a component wait in their stream until the recipient's mailbox has space for them.
//!
//! A refused room message or response is not retried, and the recipient would not notice the gap. So these stanzas wait while this
//! server is slow. They do not wait for a client that reads slowly, which would stall the stream for all other users: its outbox
//! buffers them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use althing_proto::jid::FullJid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};

use crate::core::context::NodeContext;
use crate::routing::messages::stored_messages;
use crate::routing::receivers::{self, Receiver};
use crate::session::handle::SessionHandle;

/// How long a stanza of a remote room waits at most, from its arrival. A session moves, or its node is declared down, in less time.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The same for other stanzas.
const MAX_OTHER_WAIT: Duration = Duration::from_secs(5);

/// How long the answer to another node waits for a mailbox. It is shorter than the time limit of a task.
const MAX_ANSWER_DELAY: Duration = Duration::from_secs(10);

/// Whether a room of another server has sent the stanza.
pub(crate) fn is_of_remote_room(node: &NodeContext, stanza: &Stanza) -> bool {
    let is_of_room = match stanza.kind() {
        Kind::Message(kind) => kind == MessageType::Groupchat,
        Kind::Presence(_) => stanza.element().has_child("x", ns::MUC_USER),
        Kind::Iq(_) => false,
    };
    is_of_room && stanza.from().is_some_and(|from| node.is_remote(from))
}

/// Whether a stanza goes from a service or a remote server straight to the mailboxes of a user, and not through the store.
pub fn is_paced(node: &NodeContext, stanza: &Stanza) -> bool {
    let (Some(from), Some(to)) = (stanza.from(), stanza.to()) else { return false };
    !node.serves(from.domain().as_str())
        && node.serves(to.domain().as_str())
        && (to.resource().is_some() || matches!(stanza.kind(), Kind::Message(_)))
        && !stored_messages::is_stored(node, stanza)
}

/// The pause before a stanza that [is paced](is_paced) is routed, if it needs one. The caller asks again afterwards, because other
/// lanes may have taken the space.
pub(super) fn pause_before(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    arrived: Instant,
) -> Option<BoxFuture<'static, ()>> {
    let deadline = arrived + if is_of_remote_room(node, stanza) { MAX_WAIT } else { MAX_OTHER_WAIT };
    if Instant::now() >= deadline {
        return None;
    }

    match stanza.to()?.try_as_full() {
        Ok(to) => pause_for_address(node, to, deadline),
        Err(account) => Receiver::of_account(node, account)
            .iter()
            .find_map(|to| pause_for_address(node, &to.jid, deadline)),
    }
}

fn pause_for_address(
    node: &Arc<NodeContext>,
    to: &FullJid,
    deadline: Instant,
) -> Option<BoxFuture<'static, ()>> {
    if node.routing().transit.is_crowded(to) {
        let node = Arc::clone(node);
        let to = to.clone();
        return Some(Box::pin(async move {
            node.routing()
                .transit
                .wait_for_space(&to, deadline.saturating_duration_since(Instant::now()))
                .await;
        }));
    }
    pause_for_mailbox(node, node.sessions.get(node.routes.locate(to)?.index)?, deadline)
}

/// The pause before the node of the stream learns that `session` has a paced stanza. That node limits the unanswered ones.
pub fn pause_before_answer(
    node: &NodeContext,
    session: Arc<SessionHandle>,
) -> Option<BoxFuture<'static, ()>> {
    pause_for_mailbox(node, session, Instant::now() + MAX_ANSWER_DELAY)
}

fn pause_for_mailbox(
    node: &NodeContext,
    session: Arc<SessionHandle>,
    deadline: Instant,
) -> Option<BoxFuture<'static, ()>> {
    let share = receivers::small_mailbox_share(node);
    if session.pressure().unprocessed_bytes() < share || session.pressure().is_ending() {
        return None;
    }
    Some(Box::pin(async move {
        // After the timeout, the limits of the mailbox apply.
        let _ = timeout_at(deadline, session.pressure().wait_for_mailbox(share)).await;
    }))
}
