//! Lets the stanzas of a room on another server wait in their stream until the occupant's session has space for them.
//!
//! A room does not repeat a stanza that is refused, and its receiver would not notice the gap. So these stanzas wait while this
//! server is slow. They do not wait here for a client that reads slowly, which could stall the stream for all other users.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};

use crate::core::context::NodeContext;
use crate::routing::deliver;
use crate::session::handle::SessionHandle;

/// How long a stanza waits at most, from its arrival. A session moves, or its node is declared down, in less time.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// How long the answer to another node waits for a mailbox. It is shorter than the time limit of a task.
const MAX_ANSWER_DELAY: Duration = Duration::from_secs(10);

/// Whether a room of another server has sent the stanza.
#[must_use]
pub fn is_of_remote_room(node: &NodeContext, stanza: &Stanza) -> bool {
    let is_of_room = match stanza.kind() {
        Kind::Message(kind) => kind == MessageType::Groupchat,
        Kind::Presence(_) => stanza.element().has_child("x", ns::MUC_USER),
        Kind::Iq(_) => false,
    };
    is_of_room && stanza.from().is_some_and(|from| node.is_remote(from))
}

/// The pause before a stanza is routed, if it needs one.
pub(super) fn pause_before(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    arrived: Instant,
) -> Option<BoxFuture<'static, ()>> {
    let to = stanza.to().filter(|_| is_of_remote_room(node, stanza))?.try_as_full().ok()?;
    let deadline = arrived + MAX_WAIT;
    if node.routing().transit.is_crowded(to) {
        let (node, to) = (Arc::clone(node), to.clone());
        return Some(Box::pin(async move {
            node.routing()
                .transit
                .wait_for_space(&to, deadline.saturating_duration_since(Instant::now()))
                .await;
        }));
    }
    pause_for_mailbox(node, node.sessions.get(node.routes.locate(to)?.index)?, deadline)
}

/// The pause before the node of the stream learns that `session` has a stanza of a room. That node limits the unanswered ones.
#[must_use]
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
    if !deliver::is_behind(node, &session) || session.pressure().is_congested() || Instant::now() >= deadline
    {
        return None;
    }
    Some(Box::pin(async move {
        // After the timeout, the limits of the mailbox apply.
        let _ = timeout_at(deadline, session.caught_up()).await;
    }))
}
