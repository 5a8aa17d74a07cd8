//! The interface of a session for other parts of the node: its handle, and the inputs of its actor.

mod deferred_losses;
mod registry;

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix::prelude::SendError;
use actix::{MailboxError, Message, Recipient};
use futures_util::future::{BoxFuture, FutureExt};
use minidom::Element;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_base::rules::published_presence::PublishedPresence;
use althing_base::rules::room_events::Publication;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::ns;
use althing_proto::sasl::{Credentials, DeviceId, PasswordStamp};
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::Count;
use althing_proto::stream::server::Pair;
use althing_proto::stream::{Continuation, Framing};
use althing_proto::time::Timestamp;

use super::outbox::Attachment;
use super::pressure::Pressure;
use super::stream::acknowledgements::AckGuard;
use super::transfer::handover::{Claim, TransferError, TransferredSession};
use crate::core::effect::{Effect, UserEvent};
use crate::core::message_entry::Entry;
use crate::core::rights::Rights;
use crate::core::screening::Screening;
use deferred_losses::DeferringMailbox;
pub use registry::{SessionRegistry, StartAction};

/// How long a replaced session may take to process the stanzas that a database failover has held. The new bind waits longer.
const REPLACED_BACKLOG_TIMEOUT: Duration = Duration::from_secs(3);

/// If about this many bytes of presence wait in a row, that of a contact replaces its previous one.
const REPLACE_PRESENCE_BYTES: usize = 64 << 10;
/// The number of waiting presences that are searched for it.
const MAX_SEARCHED_PRESENCES: usize = 512;

/// The position of the waiting broadcast that `next` replaces.
fn find_outdated(waiting: &[Stanza], next: &Stanza) -> Option<usize> {
    let is_state = matches!(next.kind(), Kind::Presence(PresenceType::Available | PresenceType::Unavailable));
    if !is_state
        || next.to()?.resource().is_some()
        || waiting.len() * next.to_bytes().len() < REPLACE_PRESENCE_BYTES
    {
        return None;
    }
    let mut recent = waiting.iter().enumerate().rev().take(MAX_SEARCHED_PRESENCES);
    let (position, previous) = recent.find(|(_, it)| it.from() == next.from())?;
    (previous.to() == next.to() && previous.kind() == Kind::Presence(PresenceType::Available))
        .then_some(position)
}

/// Why a session or a component did not accept a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The mailbox is full: `limits.mailbox_stanzas` or `limits.mailbox_bytes` is reached.
    Full,
    /// The session is ending. Its mailbox accepts nothing after the end.
    Ending,
    /// The session has ended.
    Gone,
}

impl<T> From<SendError<T>> for Refused {
    fn from(error: SendError<T>) -> Self {
        match error {
            SendError::Full(_) => Refused::Full,
            SendError::Closed(_) => Refused::Gone,
        }
    }
}

/// The connection of a client. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ClientConnection {
    /// The address of the client.
    pub address: IpAddr,
    /// The TCP port of the client. `None` if a proxy has reported the address, because it does not report the port.
    pub port: Option<u16>,
    /// Whether the client uses TCP, a WebSocket or BOSH.
    pub framing: Framing,
    /// Whether the connection is encrypted with TLS.
    pub is_encrypted: bool,
    /// The device, if the client has logged in with a token or has got one (XEP-0484).
    pub device: Option<DeviceId>,
    /// The state of the account at authentication; `None` for an anonymous login.
    pub grant: Option<althing_storage::AccessGrant>,
    /// The rights of the login.
    pub rights: Rights,
}

/// Presence of occupants of rooms. More is added until the session takes it.
pub(crate) type PresenceGroup = Arc<Mutex<Option<Vec<Stanza>>>>;

/// Where the response to an [`Input`] goes. It is dropped if the session has ended.
pub(crate) type Reply<T> = oneshot::Sender<T>;

/// Everything that a session's actor accepts, in the order of its mailbox. The methods of [`SessionHandle`] explain the variants.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum Input {
    Stanza(Stanza, OtherReceivers),
    Presences(Vec<Stanza>),
    Occupants(PresenceGroup),
    Message(Arc<Entry>),
    /// Makes the session look at [`Pressure::unread_number`].
    Overflow,
    Event(UserEvent),
    RoomEvents(Arc<Publication>),
    Lost(Arc<Lost>),
    Server(ServerEvent),
    JobEffects(JobEffects, Reply<bool>),
    Advance(Work, Reply<Progress>),
    CountReceived(Arc<HashMap<StanzaId, usize>>, Reply<usize>),
    Detach(Reply<bool>),
    CloseIfIdle(Reply<bool>),
    BeginRebalancing(Reply<bool>),
    CanMove(Reply<bool>),
    Attach(Box<Attach>, Reply<Option<Count>>),
    /// With the time at which the claiming connection was opened, if that is known.
    Prepare(Prepare, Option<Instant>, Reply<Result<(), TransferError>>),
    HandOver(HandOver),
    End(EndReason, Reply<()>),
}

/// The mailbox behind a handle.
pub(crate) trait Mailbox: std::fmt::Debug + Send + Sync {
    /// Adds an input unless the mailbox is full.
    fn post(&self, input: Input) -> Result<(), Refused>;
    /// Adds an input, immediately if there is space. The future completes when it is processed or the session has ended.
    fn send(&self, input: Input) -> BoxFuture<'static, ()>;
    /// As [`send`](Self::send), for an input that is never cancelled. A future is needed only if the mailbox is full.
    fn send_uncancelled(&self, input: Input) -> Option<BoxFuture<'static, ()>> {
        Some(self.send(input))
    }
}

impl Mailbox for Recipient<Input> {
    fn post(&self, input: Input) -> Result<(), Refused> {
        Ok(self.try_send(input)?)
    }

    fn send(&self, input: Input) -> BoxFuture<'static, ()> {
        Recipient::send(self, input).map(drop).boxed()
    }

    fn send_uncancelled(&self, input: Input) -> Option<BoxFuture<'static, ()>> {
        match self.try_send(input) {
            Err(SendError::Full(input)) => Some(Mailbox::send(self, input)),
            Ok(()) | Err(SendError::Closed(_)) => None,
        }
    }
}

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

/// A connection that wants to attach to a running session.
pub(crate) struct Attach {
    pub(crate) handle: Arc<SessionHandle>,
    pub(crate) request: AttachRequest,
    /// The node that has the client's socket.
    pub(crate) accepted_by: NodeId,
    pub(crate) opened: Option<Instant>,
    pub(crate) serve: Serve,
}

/// The interface of a session for other parts of the node.
#[derive(Debug)]
pub struct SessionHandle {
    /// The full JID.
    pub jid: FullJid,
    /// The bind that started the session.
    pub index: BindIndex,
    /// How often the node had lost its lease when the session began. Another loss ends the session.
    pub losses: u64,
    /// When the session began.
    pub since: Timestamp,
    /// The connection of the client when the actor started. [`client`](Self::client) returns the latest one.
    pub connection: Option<ClientConnection>,
    /// The device of its last connection. The session ends when this device is revoked.
    pub device: Option<DeviceId>,
    /// The rights of the session.
    pub rights: Rights,
    /// The last passwords that this session has set, newest first. Several changes can be in progress.
    pub(crate) own_passwords: Mutex<Vec<PasswordStamp>>,
    /// The push registration that this session has last made or repeated on this node. It survives the session's password change.
    pub own_push: Mutex<Option<althing_storage::PushServiceId>>,
    mailbox: DeferringMailbox,
    /// The last connection that was attached to the running actor.
    pub(super) attached: Mutex<Option<Box<ClientConnection>>>,
    /// Serializes attachments and transfers. A drain ends a session that it cannot transfer, so it must not meet one halfway.
    claim_turn: tokio::sync::Mutex<()>,
    pressure: Arc<Pressure>,
    shown: Arc<PublishedPresence>,
    /// Locked for writing while the end is added to the mailbox, so the end follows all accepted stanzas.
    gate: RwLock<()>,
    /// The presence of occupants in the mailbox, if no stanza has followed it.
    last_occupants: Mutex<Weak<Mutex<Option<Vec<Stanza>>>>>,
}

/// The facts about a session that are known when it begins. [`SessionHandle`] explains them.
#[derive(Debug)]
pub(crate) struct SessionStart {
    /// The full JID.
    pub jid: FullJid,
    /// The bind that started the session.
    pub index: BindIndex,
    /// How often the node had lost its lease.
    pub losses: u64,
    /// When the session began.
    pub since: Timestamp,
    /// The connection of the client.
    pub connection: Option<ClientConnection>,
    /// The device.
    pub device: Option<DeviceId>,
}

impl SessionHandle {
    pub(crate) fn new(
        start: SessionStart,
        mailbox: Box<dyn Mailbox>,
        pressure: Arc<Pressure>,
        shown: Arc<PublishedPresence>,
    ) -> Self {
        let SessionStart { jid, index, losses, since, connection, device } = start;
        SessionHandle {
            jid,
            index,
            losses,
            since,
            connection,
            device,
            rights: Rights::default(),
            own_passwords: Mutex::default(),
            own_push: Mutex::default(),
            mailbox: DeferringMailbox::new(mailbox),
            attached: Mutex::default(),
            claim_turn: tokio::sync::Mutex::default(),
            pressure,
            shown,
            gate: RwLock::default(),
            last_occupants: Mutex::default(),
        }
    }

    /// Adds an input that later presence must not overtake. The group is closed afterwards, because until then another thread can
    /// begin a new one in front of the input.
    fn post(&self, input: Input) -> Result<(), Refused> {
        let posted = self.mailbox.post(input);
        *self.last_occupants.lock() = Weak::new();
        posted
    }

    /// Adds an input to the mailbox, immediately if there is space. The future returns the response, or `None` if the session has
    /// ended.
    fn ask<T, F: FnOnce(Reply<T>) -> Input>(&self, input: F) -> impl Future<Output = Option<T>> + use<T, F> {
        let (reply, response) = oneshot::channel();
        self.mailbox.send(input(reply)).then(|()| response).map(Result::ok)
    }

    /// The client's latest connection, which may be closed or on another node.
    pub fn client(&self) -> Option<ClientConnection> {
        self.attached.lock().as_deref().copied().or(self.connection)
    }

    /// Whether the session itself has set the password that has these keys.
    pub(crate) fn has_set_password(&self, keys: &Credentials) -> bool {
        self.own_passwords.lock().iter().any(|stamp| keys.has_stamp(*stamp))
    }

    /// The amount of data that waits for the session.
    pub fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    /// The presence that the session publishes.
    pub fn shown(&self) -> &PublishedPresence {
        &self.shown
    }

    /// Adds presences to the session's mailbox, as one message.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn show(&self, presences: Vec<Stanza>) -> Result<(), Refused> {
        let bytes = presences.iter().map(|presence| presence.to_bytes().len()).sum();
        if !self.pressure.enter_presence(bytes) {
            return Err(Refused::Full);
        }
        self.post(Input::Presences(presences)).inspect_err(|_| self.pressure.leave_presence(bytes))
    }

    /// Adds a stanza to the session's mailbox. An ending session accepts only broadcasts, because they can be discarded.
    ///
    /// # Errors
    /// [`Refused`]. `routing/receivers.rs` describes how the caller handles it.
    pub fn deliver(&self, stanza: Stanza, share: OtherReceivers) -> Result<(), Refused> {
        let _open = self.gate.read();
        if self.pressure.is_ending() && !matches!(share, OtherReceivers::Broadcast) {
            return Err(Refused::Ending);
        }
        if !self.pressure.enter_mailbox(&stanza) {
            return Err(Refused::Full);
        }
        self.post(Input::Stanza(stanza.clone(), share)).inspect_err(|_| self.pressure.leave_mailbox(&stanza))
    }

    /// Adds the presence of an occupant to the session's mailbox. A room sends thousands at once, so consecutive ones share one
    /// message, and their bytes have a separate limit. So does other presence while the session is behind.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) fn deliver_occupant(&self, presence: Stanza) -> Result<(), Refused> {
        let _open = self.gate.read();
        if self.pressure.is_ending() {
            return Err(Refused::Ending);
        }
        let bytes = presence.to_bytes().len();
        if !self.pressure.enter_occupant(bytes) {
            return Err(Refused::Full);
        }
        let mut last = self.last_occupants.lock();
        if let Some(shared) = last.upgrade()
            && let Some(presences) = shared.lock().as_mut()
        {
            if let Some(outdated) = find_outdated(presences, &presence) {
                self.pressure.leave_occupant(presences.remove(outdated).to_bytes().len());
            }
            presences.push(presence);
            return Ok(());
        }
        let shared = Arc::new(Mutex::new(Some(vec![presence])));
        *last = Arc::downgrade(&shared);
        self.mailbox.post(Input::Occupants(shared)).inspect_err(|_| self.pressure.leave_occupant(bytes))
    }

    /// Notifies the session of a message. Returns `false` if the session has ended or is ending. If the mailbox is full, only the
    /// number of the message is recorded, and the session reads the message from the store.
    pub fn notify_message(&self, entry: &Arc<Entry>) -> bool {
        let _open = self.gate.read();
        if self.pressure.is_ending() {
            if entry.is_pending && entry.is_recipient(self.index) {
                self.pressure.set_missed_message();
            }
            return false;
        }
        match (self.post(Input::Message(Arc::clone(entry))), entry.number) {
            (Err(Refused::Full), Some(number)) => {
                self.pressure.add_unread_number(number);
                // The session may have emptied its mailbox meanwhile. If not, it sees the number after its next input.
                self.mailbox.post(Input::Overflow) != Err(Refused::Gone)
            }
            // A message without a number is not stored, so it returns to its sender.
            (posted, _) => posted.is_ok(),
        }
    }

    /// Notifies the session of an event.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn notify(&self, event: UserEvent) -> Result<(), Refused> {
        self.post(Input::Event(event))
    }

    /// Notifies the session of events of a chat room.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) fn notify_room_events(&self, publication: &Arc<Publication>) -> Result<(), Refused> {
        self.mailbox.post(Input::RoomEvents(Arc::clone(publication)))
    }

    /// Waits until the session has processed all earlier messages. The caller sets the deadline.
    pub async fn caught_up(&self) {
        // Every question is suitable, because inputs are processed in order.
        self.can_move().await;
    }

    /// Passes the effects of a background job to the session, and waits until the session has started to perform them. If they
    /// are answers for a client that reads too slowly, the call first drops `order_guard`, so the next job can run, and then waits
    /// for the client. Returns the effects if the session has ended.
    pub async fn return_effects(
        &self,
        effects: Vec<Effect>,
        (sender, ack_guard): (Option<u64>, Option<AckGuard>),
        order_guard: impl Send,
    ) -> Vec<Effect> {
        let effects = Arc::new(Mutex::new(effects));
        let mut order_guard = Some(order_guard);
        loop {
            let back = JobEffects { effects: Arc::clone(&effects), sender, ack_guard: ack_guard.clone() };
            match self.ask(|reply| Input::JobEffects(back, reply)).await {
                Some(true) => return Vec::new(),
                Some(false) => {
                    drop(order_guard.take());
                    self.pressure.relieved().await;
                }
                None => return std::mem::take(&mut *effects.lock()),
            }
        }
    }

    /// Notifies the session of other sessions that were lost with a failed node.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn notify_lost(&self, lost: Arc<Lost>) -> Result<(), Refused> {
        self.post(Input::Lost(lost))
    }

    /// As [`notify_lost`](Self::notify_lost), but the session is not woken before its next input or
    /// [`flush_losses`](Self::flush_losses).
    pub(super) fn defer_loss(&self, lost: Arc<Lost>) {
        self.mailbox.defer(lost);
        *self.last_occupants.lock() = Weak::new();
    }

    /// Wakes the session for its deferred losses, if it has any.
    pub(super) fn flush_losses(&self) -> Result<(), Refused> {
        self.mailbox.flush()
    }

    /// Notifies the session of an event that concerns other servers.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) fn notify_server_event(&self, event: ServerEvent) -> Result<(), Refused> {
        self.mailbox.post(Input::Server(event))
    }

    /// Lets the session continue with the work of its own client.
    ///
    /// # Errors
    /// [`MailboxError`] if the session has ended.
    pub async fn advance(&self, work: Work) -> Result<Progress, MailboxError> {
        let (reply, progress) = oneshot::channel();
        if let Some(sending) = self.mailbox.send_uncancelled(Input::Advance(work, reply)) {
            sending.await;
        }
        progress.await.map_err(|_| MailboxError::Closed)
    }

    /// The client has lost its connection. Returns `false` if the session has to be ended. Otherwise it waits to be resumed, or
    /// already has a new connection.
    pub async fn detach(&self) -> bool {
        self.ask(Input::Detach).await.unwrap_or(false)
    }

    /// Closes the connection if the client is idle and can resume its stream. Returns whether it was closed.
    pub async fn close_if_idle(&self) -> bool {
        self.ask(Input::CloseIfIdle).await.unwrap_or(false)
    }

    /// Whether the session agrees to be moved for balance now, although its client is connected.
    pub(super) async fn begin_rebalancing(&self) -> bool {
        self.ask(Input::BeginRebalancing).await.unwrap_or(false)
    }

    /// How many messages of a room, given with their positions in order, precede the first one that the client has yet to
    /// acknowledge; 0 if the session is disconnected. The caller sets the deadline.
    pub async fn count_received(&self, positions: Arc<HashMap<StanzaId, usize>>) -> usize {
        self.ask(|reply| Input::CountReceived(positions, reply)).await.unwrap_or(0)
    }

    /// Whether the session can be transferred to another connection.
    pub async fn can_move(&self) -> bool {
        self.ask(Input::CanMove).await.unwrap_or(false)
    }

    /// Attaches a connection. Returns the number of the client's stanzas that are handled, or `None` if the session has to move.
    pub(super) async fn attach(&self, attach: Attach) -> Option<Count> {
        let _turn = self.claim_turn.lock().await;
        self.ask(|reply| Input::Attach(Box::new(attach), reply)).await?
    }

    /// Transfers the session to the node `to`, where a client resumes it (XEP-0198 §5). The incarnation says which start of this
    /// node is meant. `opened` is the time at which the claiming connection was opened.
    ///
    /// # Errors
    /// [`TransferError`].
    pub(super) async fn hand_over(
        &self,
        claim: Claim,
        opened: Option<Instant>,
        to: (NodeId, Incarnation),
    ) -> Result<TransferredSession, TransferError> {
        let _turn = self.claim_turn.lock().await;
        self.prepare(Prepare::Resumed(claim), opened, to, None).await
    }

    /// Transfers the session to the node `to`, because this one stops. Waits until `stored` for the store. The connection is
    /// closed when `given` is complete.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn give(
        &self,
        to: (NodeId, Incarnation),
        given: oneshot::Receiver<()>,
        stored: Instant,
    ) -> Result<TransferredSession, TransferError> {
        let _turn = self.claim_turn.lock().await;
        self.prepare(Prepare::Stopping(stored), None, to, Some(given)).await
    }

    /// As [`give`](Self::give), unless the client is connected or resuming.
    pub(super) async fn give_if_away(
        &self,
        to: (NodeId, Incarnation),
        given: oneshot::Receiver<()>,
        stored: Instant,
    ) -> Result<TransferredSession, TransferError> {
        let _turn = self.claim_turn.lock().await;
        if !self.shown.is_client_away() {
            return Err(TransferError::Unknown);
        }
        self.prepare(Prepare::Stopping(stored), None, to, Some(given)).await
    }

    async fn prepare(
        &self,
        prepare: Prepare,
        opened: Option<Instant>,
        to: (NodeId, Incarnation),
        given: Option<oneshot::Receiver<()>>,
    ) -> Result<TransferredSession, TransferError> {
        self.ask(|reply| Input::Prepare(prepare, opened, reply))
            .await
            .unwrap_or(Err(TransferError::Unknown))?;

        let (answer, handed) = oneshot::channel();
        let sent = {
            let _gate = self.gate.write();
            self.pressure.set_ending();
            self.mailbox.send(Input::HandOver(HandOver { to, answer, given }))
        };
        // If the session has ended, the sender of the answer was dropped with the input.
        sent.await;
        let mut handed = handed.await.unwrap_or(Err(TransferError::Unknown))?;

        // The session's own password change has revoked its device, for which the next node would end it.
        let at_login = self.client().and_then(|connection| connection.grant?.stamp);
        if self.own_passwords.lock().first().is_some_and(|own| Some(*own) != at_login) {
            handed.device = None;
        }
        Ok(handed)
    }

    /// Ends the session and waits until its contacts are notified and its route is removed. Has no effect if the session has
    /// already ended.
    pub async fn end(&self, reason: EndReason) {
        let is_replaced =
            matches!(&reason, EndReason::Error(error) if error.condition == StreamCondition::Conflict);
        if is_replaced && self.pressure.failover_backlog().is_some() {
            // A client that keeps reconnecting logs in as soon as the database is back. After the timeout, the rest is refused.
            let _ = Box::pin(timeout(REPLACED_BACKLOG_TIMEOUT, self.pressure.failover_backlog_ended())).await;
        }
        let end = {
            let _shut = self.gate.write();
            self.pressure.set_ending();
            self.ask(|reply| Input::End(reason, reply))
        };
        end.await;
    }
}

/// Elements and effects of a client that are not processed yet. While the session has to wait for something, the connection keeps
/// them, so the session itself never blocks.
#[derive(Debug, Default)]
pub struct Work {
    /// Effects to perform first, in order.
    pub effects: VecDeque<Effect>,
    /// Elements from the client, in the order received.
    pub elements: VecDeque<Element>,
    /// The verdicts of the filters on the first elements.
    pub screenings: VecDeque<Screening>,
    /// Whether requests wait until the client has read earlier responses.
    pub pacing: Pacing,
    /// Whether the elements are ahead of their turn. Their [placeholders](Self::placeholder) are counted instead (XEP-0198).
    pub is_early: bool,
}

/// The name of the only child of a placeholder.
const PLACEHOLDER: &str = "processed";

impl Work {
    /// Stands for a stanza that was processed ahead of its turn. It is counted, and has no other effect.
    pub fn placeholder() -> Element {
        Element::builder("iq", ns::CLIENT).append(Element::bare(PLACEHOLDER, ns::CLIENT)).build()
    }

    pub(crate) fn is_placeholder(element: &Element) -> bool {
        element.name() == "iq" && element.attr("type").is_none() && element.has_child(PLACEHOLDER, ns::CLIENT)
    }
}

/// Whether the requests of a client wait until it has read earlier responses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pacing {
    /// They do not wait.
    #[default]
    Off,
    /// They wait if necessary.
    On,
    /// A message or a ping is behind them, so they wait only briefly for silent responders.
    Urgent,
    /// The first element is waiting. The connection has to keep reading acknowledgements and responses.
    Held,
}

/// The result of processing the work.
pub enum Progress {
    /// Everything is processed.
    Done,
    /// The future returns the effects to perform next. Then the remaining work continues.
    Waiting(BoxFuture<'static, Vec<Effect>>, Work),
    /// The session has ended and discards the rest.
    Ended,
}

/// The effects of a background job. If the session has ended, the sender of this message takes the effects back. The session
/// answers `false` and takes nothing if they are for a client that first has to read other data.
pub(crate) struct JobEffects {
    /// The effects, until the session takes them.
    pub effects: Arc<Mutex<Vec<Effect>>>,
    /// In the receiver's pass: the hash of the stanza's sender, whose later stanzas wait for these effects.
    pub sender: Option<u64>,
    /// In the sender's pass: the guard that delays the acknowledgement of the stanza until the effects are performed.
    pub ack_guard: Option<AckGuard>,
}

/// An event that concerns other servers.
#[derive(Debug, Clone)]
pub(crate) enum ServerEvent {
    /// The other server of the pair is lost.
    Lost(Arc<Pair>),
    /// It has returned.
    Returned(Arc<Pair>),
    /// The servers and rooms on which the session depends are to be checked.
    Check {
        /// Whether the session also pings its silent rooms.
        with_rooms: bool,
        /// The pairs that the sessions of this node have pinged in this round.
        pinged: Arc<parking_lot::Mutex<std::collections::HashSet<Pair>>>,
    },
    /// The store lists receivers for the address of the session under another bind: of a predecessor, or from before a move.
    Row {
        /// Identifies the row.
        first_bind: BindIndex,
    },
}

/// The stream will continue on another connection. The session answers when all received stanzas are handled. Then [`HandOver`]
/// follows.
pub(crate) enum Prepare {
    /// A client resumes the stream. The old connection is closed.
    Resumed(Claim),
    /// The node stops. The connection stays open for a moment. The session waits until this time at most for the store.
    Stopping(Instant),
}

/// Transfer the session to this start of a node. The mailbox accepts no stanzas after this message.
pub(crate) struct HandOver {
    /// The node and its incarnation.
    pub to: (NodeId, Incarnation),
    /// Receives the session. The answer of the message itself would be lost, because the actor ends at the same time.
    pub answer: oneshot::Sender<Result<TransferredSession, TransferError>>,
    /// If the node stops: complete when the session has arrived. Then the connection is closed.
    pub given: Option<oneshot::Receiver<()>>,
}

/// Why a session ends.
#[derive(Debug, Clone)]
pub enum EndReason {
    /// The client has closed its stream (RFC 6120 §4.4) or lost its connection.
    ClientGone,
    /// Another task ends the session and has given the reason. This caller only waits for the end.
    Known,
    /// The server ends the session with this stream error.
    Error(StreamError),
    /// The node has lost its lease. The stream is closed, but the route stays, and contacts are not notified.
    LeaseLost,
}

#[cfg(test)]
mod presence_tests {
    use super::*;

    fn presence(from: &str, to: &str) -> Stanza {
        Stanza::from_own(format!("<presence xmlns='jabber:client' from='{from}' to='{to}'/>").as_bytes())
            .unwrap()
    }

    /// A mailbox to which another sender adds presence just before each single stanza arrives.
    #[derive(Debug)]
    struct Contended {
        session: Weak<SessionHandle>,
        groups: Arc<Mutex<Vec<PresenceGroup>>>,
    }

    impl Mailbox for Contended {
        fn post(&self, input: Input) -> Result<(), Refused> {
            let group = match input {
                Input::Stanza(stanza, _) => {
                    self.session.upgrade().unwrap().deliver_occupant(presence("other@b/c", "u@b")).unwrap();
                    Arc::new(Mutex::new(Some(vec![stanza])))
                }
                Input::Occupants(group) => group,
                _ => panic!("only presence is sent"),
            };
            self.groups.lock().push(group);
            Ok(())
        }

        fn send(&self, _: Input) -> BoxFuture<'static, ()> {
            panic!("nothing is asked")
        }
    }

    #[test]
    fn presence_does_not_overtake_in_a_group_that_another_sender_has_begun() {
        let groups = Arc::<Mutex<Vec<PresenceGroup>>>::default();
        let start = SessionStart {
            jid: FullJid::new("u@b/x").unwrap(),
            index: BindIndex(1),
            losses: 0,
            since: Timestamp::from_millis(0),
            connection: None,
            device: None,
        };
        let session = Arc::new_cyclic(|session| {
            let actor = Contended { session: Weak::clone(session), groups: Arc::clone(&groups) };
            SessionHandle::new(start, Box::new(actor), Arc::new(Pressure::new(1_000_000)), Arc::default())
        });
        session.deliver(presence("a@b/first", "u@b"), OtherReceivers::Broadcast).unwrap();
        session.deliver_occupant(presence("a@b/second", "u@b")).unwrap();
        let stanzas: Vec<_> = groups.lock().iter().flat_map(|group| group.lock().take().unwrap()).collect();
        let senders: Vec<_> = stanzas.iter().map(|stanza| stanza.from().unwrap().as_str()).collect();
        assert_eq!(senders, ["other@b/c", "a@b/first", "a@b/second"]);
    }

    #[test]
    fn only_a_broadcast_in_a_long_queue_replaces_that_of_its_sender() {
        let contact = presence("a@b/c", "u@b");
        let occupant = presence("room@b/c", "u@b/x");
        let mut waiting = vec![contact.clone(); 5_000];
        waiting.push(occupant.clone());
        assert_eq!(find_outdated(&waiting, &contact), Some(4_999));
        assert_eq!(find_outdated(&waiting[..10], &contact), None);
        assert_eq!(find_outdated(&waiting, &occupant), None);
        assert_eq!(find_outdated(&waiting, &presence("a@b/d", "u@b")), None);
    }
}
