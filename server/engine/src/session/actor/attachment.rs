//! Attaches the connection that resumes a stream (XEP-0198 §5) to the running actor. Route and stream record stay as they are.
//!
//! The actor declines every unusual case. The caller then moves the session, which rebuilds it from the store or names the error.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, Addr, Context, Handler, Message, ResponseActFuture, WrapFuture};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::stream::Continuation;
use althing_proto::stream::management::Count;

use super::Session;
use super::client::add_delivery_time;
use super::resumption::HANDLED_TIMEOUT;
use crate::core::context::NodeContext;
use crate::routing::deliver;
use crate::session::credit::Credit;
use crate::session::ending;
use crate::session::handle::{ClientConnection, SessionHandle};
use crate::session::outbox::Attachment;
use crate::session::stream_management::handover::Claim;

/// How long the old connection may take to let go of the session. It takes longer if its socket is full.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a session with a buffered burst, which may be too large to move. It outlasts the last write to a full socket.
const BURST_RELEASE_TIMEOUT: Duration = Duration::from_secs(8);

/// An authenticated connection that claims a session. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AttachRequest {
    /// The client's proof and count.
    pub claim: Claim,
    /// The connection.
    pub connection: ClientConnection,
    /// The state of its parser.
    pub stream: Continuation,
}

/// Starts to serve an attached connection. It is called on the session's thread, and must eventually detach or end the session.
pub type Serve = Box<dyn FnOnce(Arc<SessionHandle>, Attachment, AttachRequest) + Send>;

#[derive(Message)]
#[rtype(result = "Option<Count>")]
struct Attach {
    handle: Arc<SessionHandle>,
    request: AttachRequest,
    serve: Serve,
}

/// Attaches a connection to a session of this node. Returns the number of the client's stanzas that are handled, or `None` if the
/// session has to be [moved](crate::session::resume::resume) instead.
#[must_use]
pub fn attach(
    node: Arc<NodeContext>,
    jid: FullJid,
    owner: BindIndex,
    request: AttachRequest,
    serve: Serve,
) -> BoxFuture<'static, Option<Count>> {
    Box::pin(async move {
        let handle = deliver::wait_for_session(&node, &jid, owner).await?;
        if handle.jid != jid {
            return None;
        }
        let actor = handle.address.as_deref()?.downcast_ref::<Addr<Session>>()?.clone();
        let _turn = handle.claim_turn.lock().await;
        // An error means that the session has ended.
        actor.send(Attach { handle: Arc::clone(&handle), request, serve }).await.unwrap_or(None)
    })
}

impl Handler<Attach> for Session {
    type Result = ResponseActFuture<Self, Option<Count>>;

    fn handle(&mut self, attach: Attach, ctx: &mut Self::Context) -> Self::Result {
        let was_connected = !self.resumption.is_detached();
        let interrupted =
            self.can_attach(&attach).then(|| self.interrupt_stream(Some(attach.request.claim), ctx));
        let Some(Ok(received)) = interrupted else {
            return Box::pin(std::future::ready(None).into_actor(self));
        };
        let outbox = Rc::clone(&self.outbox);
        let has_burst = outbox.held_bytes() > self.node.bounds.outbox_bytes.get();
        let release_timeout = if has_burst { BURST_RELEASE_TIMEOUT } else { RELEASE_TIMEOUT };
        let settled = async move {
            timeout(release_timeout, outbox.released()).await.ok()?;
            // §5: the client resends everything after `h`, so `h` has to cover all that the counter has seen.
            timeout(HANDLED_TIMEOUT, received.all_recorded()).await.ok()?;
            Some(received.answer_request())
        };
        Box::pin(
            settled
                .into_actor(self)
                .map(move |handled, session, ctx| session.finish_attach(attach, handled, was_connected, ctx)),
        )
    }
}

impl Session {
    fn can_attach(&self, Attach { handle, request, .. }: &Attach) -> bool {
        // Revocations find a session by its device and rights. If these stay, none can miss the new connection.
        let ClientConnection { device, rights, framing, .. } = request.connection;
        let is_same_login = device == self.device && rights == self.state.rights();
        // Only the store knows which of these messages were meanwhile refused, retracted or given to another session.
        let needs_store = self.is_paging()
            || !self.receipts.is_empty()
            || (self.order.has_pending() && self.leaves_messages_in_store());
        is_same_login
            && framing == self.outbox.framing()
            && !needs_store
            && !self.resumption.follows_client
            && !self.outbox.pressure().is_ending()
            && self.node.lease.holds()
            && ending::overtaken(&self.node, handle).is_none()
    }

    /// `handled` is `None` if the old connection or its stanzas have not finished in time.
    fn finish_attach(
        &mut self,
        attach: Attach,
        handled: Option<Count>,
        was_connected: bool,
        ctx: &mut Context<Self>,
    ) -> Option<Count> {
        if self.over().is_some() {
            return None;
        }
        self.resumption.handing = false;
        if handled.is_none() || !self.can_attach(&attach) {
            self.shown.set_detached();
            if was_connected {
                // The client may give up before the move.
                self.announce_unreceived(ctx);
            }
            self.wait_for_client(ctx);
            return None;
        }
        let Attach { handle, request, serve } = attach;
        *handle.attached.lock() = Some(Box::new(request.connection));
        self.mark_attached(ctx);
        self.outbox.reopen(|stanza| add_delivery_time(stanza, self.state.jid(), self.node.now()));
        self.credit = Credit::default();
        // XEP-0352 §5.2: a resumed stream starts as active.
        self.set_client_state(false);
        serve(handle, Attachment::new(&self.outbox), request);
        self.resume_draining(ctx);
        handled
    }
}
