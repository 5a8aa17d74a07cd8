//! Admission: everything that a stanza waits for before it is routed.
//!
//! The [stages](Stage) are the lookup of a new recipient, the order of the sender's stanzas (RFC 6120 §10.1), fair queuing, and the
//! capacity of the store. The last two apply to stored messages only, and yield their [`Permit`].
//!
//! Stanzas that are not stored go directly to sessions, but wait until the client's earlier messages to the same account are
//! committed. In the recipient's session, requests and messages also wait until those messages have been sent. When a session
//! ends, its unprocessed stanzas are rerouted in order.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use althing_base::metrics::{AdmissionStage as Stage, ChatStage, ChatTimer};
use althing_base::rules::delivery_rules::StoragePolicy;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, Stanza};
use althing_storage::StorageError;

use super::messages::in_flight::StorePermit;
use super::messages::stored_messages::{self, PreparedMessage};
use super::messages::turns::{Sender, Turn};
use super::origin::Origin;
use super::servers::sending;
use super::{Next, bounce, failover, new_accounts, rooms};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::pipeline::Effects;
use crate::session::stream::acknowledgements::AckGuard;

/// Lets one message be stored.
pub(super) struct Permit {
    pub(super) policy: StoragePolicy,
    turn: Option<Turn>,
    capacity: StorePermit,
}

/// A sender's turn, or its place in the queue. Messages of the server itself need no turn.
type TurnRequest = Result<Option<Turn>, oneshot::Receiver<Turn>>;

/// Enters fair queuing.
pub(super) fn request_turn(node: &NodeContext, sender: Option<Sender<'_>>, stanza: &Stanza) -> TurnRequest {
    sender.map(|sender| node.routing().turns.take(sender, stanza.to_bytes().len())).transpose()
}

impl Permit {
    /// Waits for the turn, and then for capacity. The node never closes these queues, so the result is always `Some`.
    pub(super) async fn acquire(
        node: &NodeContext,
        turn: TurnRequest,
        from: Option<&Jid>,
        policy: StoragePolicy,
    ) -> Option<Permit> {
        let turn = match turn {
            Ok(turn) => turn,
            Err(granted) => timed(node, Stage::Fairness, granted).await.ok(),
        };
        let capacity = match node.routing().permits.free(from) {
            Some(capacity) => capacity,
            None => timed(node, Stage::Capacity, node.routing().permits.next(from)).await?,
        };
        Some(Permit { policy, turn, capacity })
    }

    /// Spends the permit on a message. `account` is its recipient, if that is local.
    pub(super) fn prepare(
        self,
        node: &NodeContext,
        stanza: &Stanza,
        account: Option<BareJid>,
        ack_guard: Option<&AckGuard>,
    ) -> PreparedMessage {
        PreparedMessage::new(node, stanza, self.policy, account, (ack_guard, self.capacity))
            .with_turn(self.turn)
    }
}

/// A stanza that can be routed now.
pub(super) struct Admitted {
    pub(super) stanza: Stanza,
    /// Set if the stanza is stored before it is delivered.
    pub(super) permit: Option<Permit>,
    /// Set if the stanza has waited, and so has left the origin that delays its acknowledgement (XEP-0198).
    pub(super) ack_guard: Option<AckGuard>,
}

/// Why a stanza cannot be routed yet.
pub(super) enum Delay {
    /// The message is queued for its permit. `Err` is what happens instead of routing.
    Permit(BoxFuture<'static, Result<Admitted, Effects>>),
    /// The stanza returns to its session or stream after this wait, because routing may need their state.
    Retry(Next),
}

/// Whether a stanza has to wait for the end of a [`failover`]: it is a message that needs the store.
pub(crate) fn is_held(node: &NodeContext, stanza: &Stanza) -> bool {
    failover::is_active(node)
        && matches!(stanza.kind(), Kind::Message(_))
        && (stored_messages::is_stored(node, stanza)
            || is_for_room(node, stanza)
            || is_for_outbox(node, stanza))
}

fn is_for_outbox(node: &NodeContext, stanza: &Stanza) -> bool {
    sending::is_outbound(node, stanza) && sending::is_durable(stanza)
}

/// Admits a stanza immediately if possible.
pub(super) fn admit(node: &Arc<NodeContext>, stanza: Stanza, origin: Origin<'_>) -> Result<Admitted, Delay> {
    let policy = stored_messages::policy_if_stored(node, &stanza)
        .or_else(|| is_for_outbox(node, &stanza).then(StoragePolicy::default));
    let stream = match origin {
        Origin::Client(session) => Some(Stream::Client(session.index())),
        Origin::Server(_) => Some(Stream::Server),
        // These wait only for capacity: a room, for example, would delay all its occupants.
        Origin::Session(_) | Origin::AfterTurn(_) | Origin::Elsewhere => None,
    };

    if stream.is_some()
        && let Some(wait) = new_accounts::wait_for_recipient(node, &stanza, policy.is_some())
    {
        return Err(Delay::Retry(wait));
    }

    let Some(policy) = policy else {
        return match stream.and_then(|_| wait_behind_messages(node, &stanza, origin)) {
            Some(wait) => Err(Delay::Retry(wait)),
            None => {
                if matches!(stream, Some(Stream::Client(_))) && !is_for_room(node, &stanza) {
                    // A chat that is not stored is handed over at once, so its time ends here.
                    drop(node.metrics.chats.begin(&stanza, ChatStage::Handover));
                }
                Ok(Admitted { stanza, permit: None, ack_guard: None })
            }
        };
    };

    let can_queue = stream.is_none() || is_in_order(node, &stanza, origin.ack_guard());
    let turn = can_queue.then(|| request_turn(node, sender(node, stream, &stanza), &stanza));
    let capacity =
        if matches!(turn, Some(Ok(_))) { node.routing().permits.free(stanza.from()) } else { None };
    match (turn, capacity) {
        (Some(Ok(turn)), Some(capacity)) => {
            Ok(Admitted { stanza, permit: Some(Permit { policy, turn, capacity }), ack_guard: None })
        }
        (turn, _) => {
            let ack_guard = origin.ack_guard().cloned();
            let losses = node.lease.losses();
            let queued = Queued { node: Arc::clone(node), stanza, policy, stream, ack_guard, losses };
            Err(Delay::Permit(Box::pin(queued.wait(turn))))
        }
    }
}

/// The stream on which a stanza has arrived. Its later stanzas wait behind this one.
#[derive(Clone, Copy)]
enum Stream {
    Client(BindIndex),
    /// A lane of a remote server or of a component.
    Server,
}

/// Whose turn a message needs. A private message in a room is routed by its session, to which no turn can be handed. So it needs
/// none if its session has no other message in flight. Otherwise it could queue again and again while a flood lasts.
fn sender<'a>(node: &NodeContext, stream: Option<Stream>, stanza: &'a Stanza) -> Option<Sender<'a>> {
    match stream? {
        _ if is_for_room(node, stanza) && !node.routing().in_flight.contains(stanza.from(), None) => None,
        Stream::Client(_) => stanza.from().map(Sender::Account),
        Stream::Server => stanza.from().map(Sender::Domain),
    }
}

fn is_for_room(node: &NodeContext, stanza: &Stanza) -> bool {
    stanza.to().is_some_and(|to| rooms::is_room(node, to))
}

/// Whether a message that is stored now overtakes no retry, and its commit can count it as handled (XEP-0198).
fn is_in_order(node: &NodeContext, stanza: &Stanza, ack_guard: Option<&AckGuard>) -> bool {
    ack_guard.is_none_or(AckGuard::is_ready_to_commit) && !node.routing().in_flight.is_retrying(stanza.from())
}

/// Holds back a stanza that is not stored until earlier messages of its sender are: those to the same account, or all of them if
/// the stanza is for the server or the client's own account, such as a query of the archive.
fn wait_behind_messages(node: &Arc<NodeContext>, stanza: &Stanza, origin: Origin<'_>) -> Option<Next> {
    let in_flight = &node.routing().in_flight;
    if !in_flight.contains(Some(stanza.from()?), None) {
        return None;
    }

    let is_server = |to: &Jid| to.node().is_none() && node.serves(to.domain().as_str());
    let is_own = |to: &Jid| origin.session().is_some_and(|own| own.account().as_str() == to.as_str());
    let recipient = stanza.to().filter(|to| !is_server(to) && !is_own(to)).map(Jid::to_bare);
    // A remote server's ping has already waited for its whole stream.
    let is_keepalive = recipient.is_none() && failover::is_ping(stanza.element());
    if is_keepalive && failover::is_active(node) {
        return None;
    }

    in_flight.contains(stanza.from(), recipient.as_ref()).then(|| {
        let node = Arc::clone(node);
        let stanza = stanza.clone();
        Next::Wait(Box::pin(async move {
            let stored = node.routing().in_flight.wait_until_clear(stanza.from(), recipient.as_ref());
            tokio::select! {
                biased;
                () = timed(&node, Stage::Order, stored) => {}
                () = failover::begun(&node), if is_keepalive => {}
            }
            vec![Effect::Route(stanza)]
        }))
    })
}

/// A message that waits for its permit.
struct Queued {
    node: Arc<NodeContext>,
    stanza: Stanza,
    policy: StoragePolicy,
    stream: Option<Stream>,
    ack_guard: Option<AckGuard>,
    /// How often the node had lost its lease when the message arrived.
    losses: u64,
}

impl Queued {
    /// `requested` is `None` if the message has to wait for earlier stanzas before it may ask for a turn.
    async fn wait(self, mut requested: Option<TurnRequest>) -> Result<Admitted, Effects> {
        let node = &self.node;
        let stanza = &self.stanza;
        // A message that only lacks capacity keeps its permit, since it would lose its place in that queue.
        let needs_session = is_for_room(node, stanza) && !matches!(requested, Some(Ok(_)));
        let permit = loop {
            let has_record = requested.is_some() || timed(node, Stage::Order, self.wait_for_order()).await;
            let turn = requested
                .take()
                .unwrap_or_else(|| request_turn(node, sender(node, self.stream, stanza), stanza));

            // Waiting for a turn is deliberate throttling, so only a message that already has one is timed.
            let is_timed = self.stream.is_some() && turn.is_ok();
            let timer = is_timed.then(|| node.metrics.chats.begin(stanza, ChatStage::Admission));
            let permit = Permit::acquire(node, turn, stanza.from(), self.policy).await;
            timer.into_iter().for_each(ChatTimer::pause);

            if self.stream.is_none() {
                break permit;
            }
            if !node.lease.holds() && !node.lease.serving().await || self.has_stream_ended() {
                // The stream has not counted the message, so its sender sends it again.
                self.ack_guard.into_iter().for_each(AckGuard::never_acknowledge);
                return Err(Effects::new());
            }
            if !has_record {
                let error = StorageError::Unavailable { why: "it has no record of the stream".to_owned() };
                return Err(bounce::not_stored(node, stanza, &error));
            }
            if needs_session {
                drop(permit);
                node.routing().in_flight.wait_until_clear(stanza.from(), None).await;
                return Err(vec![Effect::Route(self.stanza)]);
            }

            // The store may have failed meanwhile.
            if is_in_order(node, stanza, self.ack_guard.as_ref()) {
                break permit;
            }
        };

        Ok(Admitted { stanza: self.stanza, permit, ack_guard: self.ack_guard })
    }

    /// Waits until the message [is in order](is_in_order). Returns `false` if the store has not recorded its stream in time.
    async fn wait_for_order(&self) -> bool {
        let in_flight = &self.node.routing().in_flight;
        let from = self.stanza.from();
        let (Some(Stream::Client(_)), Some(ack_guard)) = (self.stream, &self.ack_guard) else {
            in_flight.wait_for_retries(from).await;
            return true;
        };
        let timer = self.node.metrics.chats.begin(&self.stanza, ChatStage::Admission);
        let mut has_record = ack_guard.wait_for_record().await;
        let deadline = Instant::now();
        while !has_record && !failover::has_expired(&self.node, deadline) {
            sleep(failover::CHECK_INTERVAL).await;
            has_record = ack_guard.wait_for_record().await;
        }
        timer.pause();

        in_flight.wait_until_clear(from, None).await;
        ack_guard.wait_for_earlier_stanzas().await;
        has_record
    }

    /// A client without acknowledgements resends nothing, so its message outlives its session, but not the node's lease.
    fn has_stream_ended(&self) -> bool {
        let has_ended = |ack_guard: &AckGuard| match self.stream {
            Some(Stream::Client(session)) => self.node.sessions.get(session).is_none(),
            _ => ack_guard.is_stream_abandoned(),
        };
        self.node.lease.losses() != self.losses || self.ack_guard.as_ref().is_some_and(has_ended)
    }
}

async fn timed<T>(node: &NodeContext, stage: Stage, wait: impl Future<Output = T>) -> T {
    let _timer = node.metrics.stored_messages.time_admission(stage);
    wait.await
}
