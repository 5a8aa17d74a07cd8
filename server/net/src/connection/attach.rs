//! Brings a connection that resumes a stream to its session's thread: the socket itself within a node, otherwise its bytes
//! through a [relay](crate::relay). From there on it is served like any other connection.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio::io::duplex;
use tokio::sync::oneshot;
use tracing::debug;

use althing_base::metrics::Resumed;
use althing_cluster::executor::TaskSource;
use althing_cluster::link::LinkError;
use althing_cluster::task::AttachStream;
use althing_cluster::wire::{self, WireError};
use althing_engine::core::context::NodeContext;
use althing_engine::session::handle::{AttachRequest, EndReason, Serve, SessionHandle};
use althing_engine::session::outbox::Attachment;
use althing_engine::session::transfer::resume::{self, Claimed};
use althing_proto::jid::BareJid;
use althing_proto::stream::management::Count;
use althing_proto::stream::{Resumption, StreamMachine};

use super::established::Established;
use super::{Connection, Start};
use crate::bans;
use crate::relay::{Role, Tunnel};
use crate::socket::{ByteStream, Movable, Socket};

/// How long the session's node has to respond. Its actor waits 6 s at most.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// The buffer between a session and its tunnel, in each direction.
const PIPE_BYTES: usize = 16 * 1024;

/// The way to the session of an attached connection. Dropping it detaches the session.
pub(super) enum Destination {
    Local(oneshot::Sender<MovedSocket>),
    Remote(Tunnel),
}

/// A socket on its way to the session's thread.
pub(super) struct MovedSocket {
    socket: Movable,
    accepted_on: ThreadId,
    unread: Vec<u8>,
    /// Dropped when the connection has ended.
    open: oneshot::Sender<()>,
}

impl Connection {
    /// Returns `None` if the session has to be moved instead. For `checked`, see [`resume::locate`].
    pub(super) async fn attach(
        &self,
        user: &BareJid,
        claim: (&str, Count),
        checked: Option<tokio::time::Instant>,
    ) -> Option<(Destination, Resumption)> {
        let node = &self.node;
        let connection = self.describe();
        let stream = self.machine.continuation()?;
        let Claimed { jid, route, claim } =
            resume::locate(node, user, claim, &self.outbox, connection, checked).await?;

        let request = AttachRequest { claim, connection, stream };
        let opened = self.outbox.opened();
        let (destination, handled) = if route.node == node.node_id {
            let (sender, socket) = oneshot::channel();
            let serve = serve_local(Arc::clone(node), socket);
            let handled = resume::attach(
                Arc::clone(node),
                jid.clone(),
                route.index,
                request,
                node.node_id,
                Some(opened),
                serve,
            )
            .await?;
            node.metrics.streams.resumed(Resumed::Here);
            (Destination::Local(sender), handled)
        } else if !resume::is_linked(node, route.node) {
            // The move waits for the link too, and the client should not wait twice.
            return None;
        } else {
            let id = u64::from_le_bytes(node.random::<8>()?);
            // Opened first, because the session's bytes can overtake the reply.
            let tunnel = Tunnel::open(node, (route.node, route.incarnation), id, Role::Relay);
            let reply: Result<Option<u32>, LinkError> = async {
                let request = resume::with_age(wire::encode(&request)?, opened)?;
                let task = AttachStream { jid: jid.clone(), owner: route.index, id, request };
                node.links.request(route.node, task, ATTACH_TIMEOUT).await
            }
            .await;
            let reply = reply.inspect_err(|error| debug!(%jid, %error, "cannot relay a connection"));
            let Ok(Some(handled)) = reply else { return None };
            node.metrics.streams.resumed(Resumed::Elsewhere);
            (Destination::Remote(tunnel), Count(handled))
        };

        debug!(%jid, member = node.links.name(route.node), "stream resumed");
        Some((destination, Resumption { jid, handled }))
    }
}

impl Destination {
    /// Passes the connection on. The future completes when it has ended, so it counts against this node's limits until then.
    pub(super) fn forward(self, connection: Connection) -> LocalBoxFuture<'static, ()> {
        connection.tap.hand_over();
        let Connection { socket, kept: unread, by_address, .. } = connection;
        let socket = socket.into_movable();
        Box::pin(async move {
            let Some(socket) = socket else { return };
            match self {
                Destination::Local(session) => {
                    let (open, closed) = oneshot::channel();
                    let accepted_on = thread::current().id();
                    // If the session's thread has stopped, this closes the socket.
                    drop(session.send(MovedSocket { socket, accepted_on, unread, open }));
                    let _ = closed.await;
                }
                Destination::Remote(tunnel) => Box::pin(tunnel.carry(socket.into_stream(), unread)).await,
            }
            drop(by_address);
        })
    }
}

fn serve_local(node: Arc<NodeContext>, socket: oneshot::Receiver<MovedSocket>) -> Serve {
    Box::new(move |session: Arc<SessionHandle>, attachment, request| {
        actix_rt::spawn(async move {
            if let Ok(MovedSocket { mut socket, accepted_on, unread, open }) = socket.await {
                if accepted_on != thread::current().id() {
                    let registered = socket.register_here();
                    registered.unwrap_or_else(
                        |error| debug!(%error, "a resumed socket stays registered with another thread"),
                    );
                }
                establish(node, session, attachment, request, socket.into_stream(), unread).run().await;
                drop(open);
            } else if !session.detach().await {
                session.end(EndReason::ClientGone).await;
            }
        });
    })
}

/// Attaches a connection of another node to a session of this one. The future returns the reply.
///
/// # Errors
/// The request cannot be decoded.
pub fn accept_relayed(
    node: &Arc<NodeContext>,
    source: TaskSource,
    task: AttachStream,
) -> Result<BoxFuture<'static, Option<Count>>, WireError> {
    let (request, age) = wire::decode_first(&task.request)?;
    let opened = resume::opened_at(age)?;
    // Opened before the relay's next task runs, which may end it.
    let tunnel = Tunnel::open(node, (source.node, source.incarnation), task.id, Role::Owner);
    let own = Arc::clone(node);
    let serve: Serve = Box::new(move |session, attachment, request| {
        let (near, far) = duplex(PIPE_BYTES);
        let established = establish(own, session, attachment, request, Box::new(near), Vec::new());
        actix_rt::spawn(async move {
            let served = async {
                established.run().await;
                tunnel.begin_closing();
            };
            tokio::join!(served, tunnel.carry(Box::new(far), Vec::new()));
        });
    });
    Ok(Box::pin(resume::attach(Arc::clone(node), task.jid, task.owner, request, source.node, opened, serve)))
}

/// Continues the stream on the session's thread. `unread` precedes the bytes of `socket`.
fn establish(
    node: Arc<NodeContext>,
    session: Arc<SessionHandle>,
    attachment: Attachment,
    AttachRequest { connection: client, stream, .. }: AttachRequest,
    socket: Box<dyn ByteStream>,
    unread: Vec<u8>,
) -> Box<Established> {
    // The ban may have begun during the login.
    if bans::is_banned(&node, client.address) {
        let session = Arc::clone(&session);
        actix_rt::spawn(async move { session.end(bans::end_reason()).await });
    }
    let opened = node.now();
    let machine = StreamMachine::continued(node.stream_config(), stream, session.jid.clone(), opened);
    let start =
        Start { peer: client.address, port: client.port, began: Instant::now(), opened, by_address: None };
    let mut connection = Connection::new(node, machine, Socket::Attached(socket), attachment, start);
    connection.kept = unread;
    connection.tap.set_session(&session.jid);
    connection.tap.note("connection taken over by the resumed session");
    Established::new(connection, session)
}
