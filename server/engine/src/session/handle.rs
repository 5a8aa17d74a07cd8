//! The interface of a session for other parts of the node: its handle, the messages that its actor accepts, and the registry of
//! this node's sessions.

use std::any::Any;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Weak};

use actix::dev::ToEnvelope;
use actix::prelude::SendError;
use actix::{Actor, Addr, Handler, MailboxError, Message, MessageResponse, Recipient};
use futures_util::future::BoxFuture;
use minidom::Element;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_base::rules::published_presence::PublishedPresence;
use althing_base::rules::room_events::Publication;
use althing_base::runtime::wait;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::ns;
use althing_proto::sasl::{DeviceId, PasswordStamp};
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::Framing;
use althing_proto::stream::error::StreamError;
use althing_proto::stream::server::Pair;
use althing_proto::time::Timestamp;

use super::pressure::Pressure;
use super::stream_management::acknowledgements::AckGuard;
use super::stream_management::handover::{Claim, TransferError, TransferredSession};
use crate::core::effect::{Effect, UserEvent};
use crate::core::message_entry::Entry;
use crate::core::pipeline::Effects;
use crate::core::rights::Rights;
use crate::core::screening::Screening;

/// If about this many bytes of presence wait in a row, that of a contact replaces its previous one.
const REPLACE_PRESENCE_BYTES: usize = 64 << 10;
/// The number of waiting presences that are searched for it.
const MAX_SEARCHED_PRESENCES: usize = 512;

/// The position of the waiting broadcast that `next` replaces.
fn find_outdated(waiting: &[Stanza], next: &Stanza) -> Option<usize> {
    if next.to()?.resource().is_some() || waiting.len() * next.to_bytes().len() < REPLACE_PRESENCE_BYTES {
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

/// Defines the trait of the actor behind a handle, with one method for each message that the actor accepts.
macro_rules! session_actor {
    ($($post:ident($message:ty),)* ; $($ask:ident($question:ty) -> $answer:ty,)*) => {
        /// The actor behind a handle. It processes messages in the order in which these methods are called.
        pub trait SessionActor: std::fmt::Debug + Send + Sync {
            $(
                #[doc = "Sends the message unless the mailbox is full."]
                #[doc = ""]
                #[doc = "# Errors"]
                #[doc = "The mailbox is full, or the actor has ended."]
                fn $post(&self, message: $message) -> Result<(), SendError<$message>>;
            )*
            $(
                #[doc = "Sends the message. The future waits for the answer."]
                fn $ask(&self, message: $question) -> BoxFuture<'static, Result<$answer, MailboxError>>;
            )*
        }

        impl<A> SessionActor for Addr<A>
        where
            A: Actor $(+ Handler<$message>)* $(+ Handler<$question>)*,
            A::Context: Sized $(+ ToEnvelope<A, $message>)* $(+ ToEnvelope<A, $question>)*,
        {
            $(
                fn $post(&self, message: $message) -> Result<(), SendError<$message>> {
                    self.try_send(message)
                }
            )*
            $(
                fn $ask(&self, message: $question) -> BoxFuture<'static, Result<$answer, MailboxError>> {
                    Box::pin(self.send(message))
                }
            )*
        }
    };
}

session_actor! {
    deliver(Deliver),
    show(Show),
    show_occupants(Occupants),
    notify_message(NewMessage),
    notify(Notify),
    notify_room_events(RoomEvents),
    notify_lost(LostSessions),
    notify_server_event(ServerEvent),
    ;
    return_effects(JobEffects) -> bool,
    can_move(CanMove) -> bool,
    check_receipts(CheckReceipts) -> bool,
    advance(Advance) -> Progress,
    detach(Detach) -> bool,
    close_if_idle(CloseIfIdle) -> bool,
    prepare(Prepare) -> Result<(), TransferError>,
    hand_over(HandOver) -> (),
    end(End) -> (),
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
    actor: Box<dyn SessionActor>,
    /// The same actor. Other crates implement [`SessionActor`], also through `Handler`s, so it cannot gain messages.
    counter: Option<Recipient<CountReceived>>,
    /// The same actor, for messages whose types belong to a higher layer.
    pub(super) address: Option<Box<dyn Any + Send + Sync>>,
    /// The last connection that was attached to the running actor.
    pub(super) attached: Mutex<Option<Box<ClientConnection>>>,
    /// Serializes attachments and transfers. A drain ends a session that it cannot transfer, so it must not meet one halfway.
    pub(super) claim_turn: tokio::sync::Mutex<()>,
    pressure: Arc<Pressure>,
    shown: Arc<PublishedPresence>,
    /// Locked for writing while the end is added to the mailbox, so the end follows all accepted stanzas.
    gate: RwLock<()>,
    /// The presence of occupants in the mailbox, if no stanza has followed it.
    last_occupants: Mutex<Weak<Mutex<Option<Vec<Stanza>>>>>,
}

/// The facts about a session that are known when it begins. [`SessionHandle`] explains them.
#[derive(Debug)]
pub struct SessionStart {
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
    /// The handle of a running session.
    #[must_use]
    pub fn new(
        start: SessionStart,
        actor: impl SessionActor + 'static,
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
            actor: Box::new(actor),
            counter: None,
            address: None,
            attached: Mutex::default(),
            claim_turn: tokio::sync::Mutex::default(),
            pressure,
            shown,
            gate: RwLock::default(),
            last_occupants: Mutex::default(),
        }
    }

    /// Sets the actor that responds to [`count_received`](Self::count_received).
    pub(super) fn with_counter(mut self, counter: Recipient<CountReceived>) -> Self {
        self.counter = Some(counter);
        self
    }

    /// The client's latest connection, which may be closed or on another node.
    #[must_use]
    pub fn client(&self) -> Option<ClientConnection> {
        self.attached.lock().as_deref().copied().or(self.connection)
    }

    /// The amount of data that waits for the session.
    #[must_use]
    pub fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    /// The presence that the session publishes.
    #[must_use]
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
        let sent = self.actor.show(Show(presences));
        self.close_presences();
        if sent.is_err() {
            self.pressure.leave_presence(bytes);
        }
        Ok(sent?)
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
        let sent = self.actor.deliver(Deliver { stanza, share });
        self.close_presences();
        if let Err(SendError::Full(refused) | SendError::Closed(refused)) = &sent {
            self.pressure.leave_mailbox(&refused.stanza);
        }
        Ok(sent?)
    }

    /// Keeps later presence from overtaking what was just added to the mailbox. It follows the addition, because until then
    /// another thread can begin a new group of presences in front of it.
    fn close_presences(&self) {
        *self.last_occupants.lock() = Weak::new();
    }

    /// Adds the presence of an occupant to the session's mailbox. A room sends thousands at once, so consecutive ones share one
    /// message, and their bytes have a separate limit. So does the presence of contacts while the session is behind.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn deliver_occupant(&self, presence: Stanza) -> Result<(), Refused> {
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
        let sent = self.actor.show_occupants(Occupants(shared)).map_err(Refused::from);
        if sent.is_err() {
            self.pressure.leave_occupant(bytes);
        }
        sent
    }

    /// Notifies the session of a message. Returns `false` if the session has ended or is ending. If the mailbox is full, only the
    /// number of the message is recorded, and the session reads the message from the store.
    #[must_use]
    pub fn notify_message(&self, entry: &Arc<Entry>) -> bool {
        let _open = self.gate.read();
        if self.pressure.is_ending() {
            if entry.is_pending && entry.is_recipient(self.index) {
                self.pressure.set_missed_message();
            }
            return false;
        }
        let sent = self.actor.notify_message(NewMessage(Arc::clone(entry)));
        self.close_presences();
        match sent {
            Ok(()) => true,
            Err(SendError::Full(_)) => {
                // A message without a number is not stored, so it returns to its sender.
                entry.number.inspect(|number| self.pressure.add_unread_number(*number)).is_some()
            }
            Err(SendError::Closed(_)) => false,
        }
    }

    /// Notifies the session of an event.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn notify(&self, event: UserEvent) -> Result<(), Refused> {
        let sent = self.actor.notify(Notify(event));
        self.close_presences();
        Ok(sent?)
    }

    /// Notifies the session of events of a chat room.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn notify_room_events(&self, publication: &Arc<Publication>) -> Result<(), Refused> {
        Ok(self.actor.notify_room_events(RoomEvents(Arc::clone(publication)))?)
    }

    /// Waits until the session has processed all earlier messages. The caller sets the deadline.
    pub async fn caught_up(&self) {
        // Every message is suitable, because they are processed in order. An error means that the session has ended.
        let _ = self.actor.can_move(CanMove).await;
    }

    /// Passes the effects of a background job to the session, and waits until the session has started to perform them. If they
    /// are answers for a client that reads too slowly, the call first drops `order_guard`, so the next job can run, and then waits
    /// for the client. Returns the effects if the session has ended.
    pub async fn return_effects(
        &self,
        effects: Effects,
        (sender, ack_guard): (Option<u64>, Option<AckGuard>),
        order_guard: impl Send,
    ) -> Effects {
        let (effects, mut order_guard) = (Arc::new(Mutex::new(effects)), Some(order_guard));
        loop {
            let back = JobEffects { effects: Arc::clone(&effects), sender, ack_guard: ack_guard.clone() };
            match self.actor.return_effects(back).await {
                Ok(true) => return Effects::new(),
                Ok(false) => {
                    drop(order_guard.take());
                    self.pressure.relieved().await;
                }
                // The session has ended.
                Err(_) => return std::mem::take(&mut *effects.lock()),
            }
        }
    }

    /// Lets the session check whether receipts are overdue. Returns `false` if no further checks are necessary.
    pub async fn check_receipts(&self) -> bool {
        self.actor.check_receipts(CheckReceipts).await.unwrap_or(false)
    }

    /// Notifies the session of other sessions that were lost with a failed node.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn notify_lost(&self, lost: Arc<Lost>) -> Result<(), Refused> {
        let sent = self.actor.notify_lost(LostSessions(lost));
        self.close_presences();
        Ok(sent?)
    }

    /// Notifies the session of an event that concerns other servers.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn notify_server_event(&self, event: ServerEvent) -> Result<(), Refused> {
        Ok(self.actor.notify_server_event(event)?)
    }

    /// Lets the session continue with the work of its own client.
    ///
    /// # Errors
    /// [`MailboxError`] if the session has ended.
    pub async fn advance(&self, work: Work) -> Result<Progress, MailboxError> {
        self.actor.advance(Advance(work)).await
    }

    /// The client has lost its connection. Returns `false` if the session has to be ended. Otherwise it waits to be resumed, or
    /// already has a new connection.
    pub async fn detach(&self) -> bool {
        self.actor.detach(Detach).await.unwrap_or(false)
    }

    /// Closes the connection if the client is idle and can resume its stream. Returns whether it was closed.
    pub async fn close_if_idle(&self) -> bool {
        self.actor.close_if_idle(CloseIfIdle).await.unwrap_or(false)
    }

    /// See [`CountReceived`]. The caller sets the deadline.
    pub async fn count_received(&self, positions: Arc<HashMap<StanzaId, usize>>) -> usize {
        // An actor that does not track acknowledgements is like a client without XEP-0198.
        let Some(counter) = &self.counter else { return positions.len() };
        counter.send(CountReceived(positions)).await.unwrap_or(0)
    }

    /// Whether the session can be transferred to another connection.
    pub async fn can_move(&self) -> bool {
        self.actor.can_move(CanMove).await.unwrap_or(false)
    }

    /// Transfers the session to the node `to`, where a client resumes it (XEP-0198 §5). The incarnation says which start of this
    /// node is meant.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn hand_over(
        &self,
        claim: Claim,
        to: (NodeId, Incarnation),
    ) -> Result<TransferredSession, TransferError> {
        let _turn = self.claim_turn.lock().await;
        self.prepare(Prepare::Resumed(claim), to, None).await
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
        self.prepare(Prepare::Stopping(stored), to, Some(given)).await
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
        self.prepare(Prepare::Stopping(stored), to, Some(given)).await
    }

    async fn prepare(
        &self,
        prepare: Prepare,
        to: (NodeId, Incarnation),
        given: Option<oneshot::Receiver<()>>,
    ) -> Result<TransferredSession, TransferError> {
        self.actor.prepare(prepare).await.unwrap_or(Err(TransferError::Unknown))?;
        let (answer, handed) = oneshot::channel();
        let sent = {
            let _shut = self.gate.write();
            self.pressure.set_ending();
            self.actor.hand_over(HandOver { to, answer, given })
        };
        // If the session has ended, the sender of the answer was dropped with the message.
        let _ = sent.await;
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
        let end = {
            let _shut = self.gate.write();
            self.pressure.set_ending();
            self.actor.end(End(reason))
        };
        // An error means that the actor has already ended.
        let _ = end.await;
    }
}

/// An action for a session that has not started yet. It gets `None` if the session does not start.
pub type StartAction = Box<dyn FnOnce(Option<&Arc<SessionHandle>>) + Send>;

/// A walk over all sessions reads this many under one lock. While a bind waits for that lock, all deliveries wait too.
const SESSIONS_PER_PAGE: usize = 1_024;

/// All sessions of this node.
#[derive(Default)]
pub struct SessionRegistry {
    /// The actions for sessions that are in the route table, but not registered yet.
    starting: Mutex<HashMap<BindIndex, Vec<StartAction>>>,
    /// A tree can be read in pages, and never moves all its entries to grow.
    sessions: RwLock<BTreeMap<BindIndex, Arc<SessionHandle>>>,
    /// Notifies waiting tasks of each added session.
    added: tokio::sync::Notify,
    /// Notifies waiting tasks of each removed session.
    removed: tokio::sync::Notify,
}

impl SessionRegistry {
    /// Adds a session. Its deferred actions run before anybody else can find it, so later stanzas overtake nothing.
    pub fn insert(&self, handle: Arc<SessionHandle>) {
        let mut starting = self.starting.lock();
        starting.remove(&handle.index).into_iter().flatten().for_each(|action| action(Some(&handle)));
        self.sessions.write().insert(handle.index, handle);
        self.added.notify_waiters();
    }

    /// Runs an action when a session is registered, in the order of the calls. Returns `true` for the first action that has to
    /// wait: its caller has to [cancel](Self::cancel_deferred) the actions if the session does not start.
    #[must_use]
    pub fn defer(&self, index: BindIndex, action: StartAction) -> bool {
        let mut starting = self.starting.lock();
        if let Some(session) = self.get(index) {
            action(Some(&session));
            return false;
        }
        let actions = starting.entry(index).or_default();
        actions.push(action);
        actions.len() == 1
    }

    /// Runs the actions that still wait for a session, without the session.
    pub fn cancel_deferred(&self, index: BindIndex) {
        let actions = self.starting.lock().remove(&index);
        actions.into_iter().flatten().for_each(|action| action(None));
    }

    /// Waits until the session of the bind `index` is registered. The caller sets the deadline.
    pub async fn added(&self, index: BindIndex) -> Arc<SessionHandle> {
        wait::until_some(&self.added, || self.get(index)).await
    }

    /// Waits until the session of the bind `index` is removed. The caller sets the deadline.
    pub async fn gone(&self, index: BindIndex) {
        wait::until_some(&self.removed, || self.get(index).is_none().then_some(())).await;
    }

    /// Removes the session of the bind `index`.
    pub fn remove(&self, index: BindIndex) {
        self.sessions.write().remove(&index);
        self.removed.notify_waiters();
    }

    /// The session of the bind `index`.
    #[must_use]
    pub fn get(&self, index: BindIndex) -> Option<Arc<SessionHandle>> {
        self.sessions.read().get(&index).cloned()
    }

    pub(super) fn contains(&self, index: BindIndex) -> bool {
        self.sessions.read().contains_key(&index)
    }

    /// All sessions, in the order of their binds. One that begins or ends meanwhile may be missing.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<SessionHandle>> {
        self.pages().flatten().collect()
    }

    /// [All](Self::all) sessions: those with a connection, and those without.
    #[must_use]
    pub fn connected_and_sleeping(&self) -> (Vec<Arc<SessionHandle>>, Vec<Arc<SessionHandle>>) {
        self.pages().flatten().partition(|session| !session.shown().is_detached())
    }

    /// The results of `select` for [all](Self::all) sessions. The other tasks of the thread run meanwhile.
    pub async fn filter_map<T>(&self, mut select: impl FnMut(Arc<SessionHandle>) -> Option<T>) -> Vec<T> {
        let mut selected = Vec::new();
        for page in self.pages() {
            selected.extend(page.into_iter().filter_map(&mut select));
            tokio::task::yield_now().await;
        }
        selected
    }

    fn pages(&self) -> impl Iterator<Item = Vec<Arc<SessionHandle>>> {
        let mut start = Some(Unbounded);
        std::iter::from_fn(move || {
            let sessions = self.sessions.read();
            let page = sessions.range::<BindIndex, _>((start?, Unbounded)).take(SESSIONS_PER_PAGE);
            let page: Vec<_> = page.map(|(_, session)| Arc::clone(session)).collect();
            start = page.get(SESSIONS_PER_PAGE - 1).map(|last| Excluded(last.index));
            Some(page)
        })
    }

    /// The number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.read().len()
    }

    /// Whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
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
    #[must_use]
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
#[derive(MessageResponse)]
pub enum Progress {
    /// Everything is processed.
    Done,
    /// The future returns the effects to perform next. Then the remaining work continues.
    Waiting(BoxFuture<'static, Effects>, Work),
    /// The session has ended and discards the rest.
    Ended,
}

/// Continue with the work of the session's own client.
#[derive(Message)]
#[rtype(result = "Progress")]
pub struct Advance(pub Work);

/// A stanza for this session. It passes the modules for the receiver.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Deliver {
    /// The stanza.
    pub stanza: Stanza,
    /// Which other sessions get the stanza.
    pub share: OtherReceivers,
}

/// Notifies the session of a message of its account.
#[derive(Message)]
#[rtype(result = "()")]
pub struct NewMessage(pub Arc<Entry>);

/// Presences that this session has asked for. They pass the modules for the receiver one after the other.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Show(pub Vec<Stanza>);

/// Presence of occupants of rooms. More is added until the session takes it.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Occupants(pub Arc<Mutex<Option<Vec<Stanza>>>>);

/// An event for all sessions of the account.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Notify(pub UserEvent);

/// Events of a chat room. Their stanzas pass the modules for the receiver.
#[derive(Message)]
#[rtype(result = "()")]
pub struct RoomEvents(pub Arc<Publication>);

/// The effects of a background job. If the session has ended, the sender of this message takes the effects back. The session
/// answers `false` and takes nothing if they are for a client that first has to read other data.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct JobEffects {
    /// The effects, until the session takes them.
    pub effects: Arc<Mutex<Effects>>,
    /// In the receiver's pass: the hash of the stanza's sender, whose later stanzas wait for these effects.
    pub sender: Option<u64>,
    /// In the sender's pass: the guard that delays the acknowledgement of the stanza until the effects are performed.
    pub ack_guard: Option<AckGuard>,
}

/// Check whether receipts are overdue. The answer says whether another check is necessary.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct CheckReceipts;

/// These sessions were lost with a failed node.
#[derive(Message)]
#[rtype(result = "()")]
pub struct LostSessions(pub Arc<Lost>);

/// An event that concerns other servers.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub enum ServerEvent {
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

/// The client has lost its connection. The answer is `false` if the session has to be ended.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct Detach;

/// Asks the session to close its connection if the client is idle and can resume its stream. The answer is whether it has.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct CloseIfIdle;

/// Asks whether the session can be transferred: its stream can be resumed, and it has not ended.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct CanMove;

/// Asks how many messages of a room, given with their positions in order, precede the first one that the client has yet to
/// acknowledge. The response is 0 if the session is disconnected.
#[derive(Message)]
#[rtype(result = "usize")]
pub struct CountReceived(pub Arc<HashMap<StanzaId, usize>>);

/// The stream will continue on another connection. The session answers when all received stanzas are handled. Then [`HandOver`]
/// follows.
#[derive(Message)]
#[rtype(result = "Result<(), TransferError>")]
pub enum Prepare {
    /// A client resumes the stream. The old connection is closed.
    Resumed(Claim),
    /// The node stops. The connection stays open for a moment. The session waits until this time at most for the store.
    Stopping(Instant),
}

/// Transfer the session to this start of a node. The mailbox accepts no stanzas after this message.
#[derive(Message)]
#[rtype(result = "()")]
pub struct HandOver {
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

/// End the session. The answer follows when its contacts are notified and its route is removed.
#[derive(Message)]
#[rtype(result = "()")]
pub struct End(pub EndReason);

impl SessionHandle {
    /// The former name of [`SessionHandle::notify_lost`].
    #[deprecated(since = "0.4.0", note = "renamed to `SessionHandle::notify_lost`")]
    pub fn tell_lost(&self, lost: Arc<Lost>) -> Result<(), Refused> {
        self.notify_lost(lost)
    }

    /// The former name of [`SessionHandle::notify_server_event`].
    #[deprecated(since = "0.4.0", note = "renamed to `SessionHandle::notify_server_event`")]
    pub fn tell_of_servers(&self, event: ServerEvent) -> Result<(), Refused> {
        self.notify_server_event(event)
    }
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
        groups: Arc<Mutex<Vec<Group>>>,
    }

    type Group = Arc<Mutex<Option<Vec<Stanza>>>>;

    macro_rules! unused {
        ($($post:ident($message:ty),)* ; $($ask:ident($question:ty) -> $answer:ty,)*) => {
            $(fn $post(&self, _: $message) -> Result<(), SendError<$message>> { panic!() })*
            $(fn $ask(&self, _: $question) -> BoxFuture<'static, Result<$answer, MailboxError>> { panic!() })*
        };
    }

    impl SessionActor for Contended {
        fn deliver(&self, message: Deliver) -> Result<(), SendError<Deliver>> {
            self.session.upgrade().unwrap().deliver_occupant(presence("other@b/c", "u@b")).unwrap();
            self.groups.lock().push(Arc::new(Mutex::new(Some(vec![message.stanza]))));
            Ok(())
        }

        fn show_occupants(&self, Occupants(group): Occupants) -> Result<(), SendError<Occupants>> {
            self.groups.lock().push(group);
            Ok(())
        }

        unused! {
            show(Show),
            notify_message(NewMessage),
            notify(Notify),
            notify_room_events(RoomEvents),
            notify_lost(LostSessions),
            notify_server_event(ServerEvent),
            ;
            return_effects(JobEffects) -> bool,
            can_move(CanMove) -> bool,
            check_receipts(CheckReceipts) -> bool,
            advance(Advance) -> Progress,
            detach(Detach) -> bool,
            close_if_idle(CloseIfIdle) -> bool,
            prepare(Prepare) -> Result<(), TransferError>,
            hand_over(HandOver) -> (),
            end(End) -> (),
        }
    }

    #[test]
    fn presence_does_not_overtake_in_a_group_that_another_sender_has_begun() {
        let groups = Arc::<Mutex<Vec<Group>>>::default();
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
            SessionHandle::new(start, actor, Arc::new(Pressure::new(1_000_000)), Arc::default())
        });
        session.deliver(presence("a@b/first", "u@b"), OtherReceivers::Broadcast).unwrap();
        session.deliver_occupant(presence("a@b/second", "u@b")).unwrap();
        let stanzas: Vec<_> = groups.lock().iter().flat_map(|group| group.lock().take().unwrap()).collect();
        let senders: Vec<_> = stanzas.iter().map(|stanza| stanza.from().unwrap().as_str()).collect();
        assert_eq!(senders, ["other@b/c", "a@b/first", "a@b/second"]);
    }

    #[test]
    fn only_a_broadcast_in_a_long_queue_replaces_that_of_its_sender() {
        let (contact, occupant) = (presence("a@b/c", "u@b"), presence("room@b/c", "u@b/x"));
        let mut waiting = vec![contact.clone(); 5_000];
        waiting.push(occupant.clone());
        assert_eq!(find_outdated(&waiting, &contact), Some(4_999));
        assert_eq!(find_outdated(&waiting[..10], &contact), None);
        assert_eq!(find_outdated(&waiting, &occupant), None);
        assert_eq!(find_outdated(&waiting, &presence("a@b/d", "u@b")), None);
    }
}
