//! Runs one room on this node.
//!
//! The room works in steps: it decides about all waiting requests in memory, commits the result, and only then publishes its events
//! and answers. If a commit fails or its result is unknown, the room is read from the store again, exactly as if another node had
//! taken it over.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, warn};

use althing_base::config::Creators;
use althing_base::rules::room_events::Publication;
use althing_base::rules::shared_stanza::SharedStanza;
use althing_cluster::feature::Feature as ProtocolFeature;
use althing_cluster::incidents::Incident;
use althing_cluster::routes::{BindIndex, NodeState};
use althing_cluster::wire;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::why::{self, describe_error};
use althing_engine::routing::bots;
use althing_engine::routing::components::to_component;
use althing_engine::routing::messages::notifications::notify_sessions;
use althing_engine::routing::presence::broadcast;
use althing_engine::routing::rooms::ClientRates;
use althing_engine::routing::rooms::host_of;
use althing_engine::routing::rooms::requests::{
    ATTEMPT_TIMEOUT, AddedRequest, Batch, PostRefusal, RateLead, Refusals, Request,
};
use althing_engine::routing::servers::sending;
use althing_engine::routing::{drive, spawn_effects};
use althing_engine::session::load::{Load, RoomLoad, RoomLoads};
use althing_engine::session::workload;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_storage::{GetAccountIds, GetRoomHead, GetSend, MAX_PAGE, RoomRequestId, SendKey, StorageError};

use super::commands::CommandSource;
use super::foreign::Delivery;
use super::operator::{Change, SubscriptionChange, with_condition};
use super::other_servers::Outboxes;
use super::publisher::Publisher;
use super::read_positions::ReadPositions;
use super::room::{
    Facts, Found, Incoming, Read, Requester, Room, Sender, Step, needs_commands, retracted_id,
};
use super::stored::{self, Interruption};
use super::text_searches::{self, Finished, TextSearches};
use super::withheld::WithheldEvents;
use super::{bot_copies, consent, followers, mentions, private_copies, purge, search};
use crate::inbox::activity;
use crate::reserved::is_reserved_address;

/// Interval at which a room compares its occupants with the route table, and deletes expired events.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(10);
/// How long a room waits for the unavailable presence of a session that has lost its route.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a room is read again after a failure of the store, and before undelivered events are announced again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a room waits until its invitations are stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a broadcast, a large room pauses this long for each occupant. Under load its steps then get larger, instead of following
/// each other faster than the sessions can process them.
const PAUSE_PER_OCCUPANT: Duration = Duration::from_micros(4);
/// Shorter pauses are left out.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// How long a step waits for components to read its stanzas. A bridge gets a copy of each event for each of its users.
const COMPONENT_TIMEOUT: Duration = Duration::from_secs(5);
/// After that timeout, the room does not wait for components for this long, so a stuck one cannot hold up the other occupants.
const COMPONENT_COOLDOWN: Duration = Duration::from_mins(1);
/// The minimum pause between two reports of activity to absent members.
const ACTIVITY_PAUSE: Duration = Duration::from_millis(250);
/// That pause is at least this long for each notified member, which limits the rate of a large room's notifications.
const ACTIVITY_PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);
/// A walk through the route table costs about as much as this many lookups, plus some for each session.
const TABLE_WALK_LOOKUPS: usize = 1_000;
const LOOKUPS_PER_SESSION: usize = 4;

/// A batch of requests, and how far it is handled.
pub(super) struct Envelope {
    batch: Batch,
    reply: oneshot::Sender<Refusals>,
    /// After this time, a sender on another node has sent the batch again, or has returned errors for it.
    deadline: Instant,
    /// How often this node had lost its lease. Its own sessions end with another loss.
    losses: u64,
    /// The number of requests whose step is complete.
    completed: usize,
    /// The same including the current step.
    decided: usize,
    refusals: Refusals,
}

impl Envelope {
    pub(super) fn new(node: &NodeContext, batch: Batch, reply: oneshot::Sender<Refusals>) -> Self {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let losses = node.lease.losses();
        Envelope { batch, reply, deadline, losses, completed: 0, decided: 0, refusals: Refusals::new() }
    }

    /// Whether the sender still waits. The clients of a node that is down repeat their stanzas themselves.
    fn is_wanted(&self, node: &NodeContext) -> bool {
        let is_up = node.routes.node_state(self.batch.node) == Some(NodeState::Up(self.batch.incarnation));
        !self.reply.is_closed()
            && Instant::now() < self.deadline
            && self.losses == node.lease.losses()
            && (is_up || self.batch.node == node.node_id)
    }
}

struct Actor<'a> {
    node: &'a Arc<NodeContext>,
    jid: &'a BareJid,
    mailbox: mpsc::Receiver<Envelope>,
    envelopes: VecDeque<Envelope>,
    /// The reason why the store has refused the last step. The room repeats the step without the requests that it concerns.
    refusal: Option<StorageError>,
    /// The number of occupants that the metrics include.
    counted: usize,
    /// The members that the occupants knew when the room was interrupted. The deletion of an account removes its row without the room.
    former_members: BTreeSet<BareJid>,
    outboxes: Outboxes,
    searches: TextSearches,
    positions: ReadPositions,
    withheld: WithheldEvents,
    /// The occupants' sessions that have ended, and until when their unavailable presence is awaited.
    departing: BTreeMap<BindIndex, Instant>,
    /// When a step last reached [`COMPONENT_TIMEOUT`].
    component_timed_out: Option<Instant>,
    /// The load of the requests since the last complete step.
    step_load: Load,
    /// Where that load is added up for `althing stats --top`, once the room exists.
    load: Option<Arc<RoomLoad>>,
}

/// The load that a request causes in a room. Only stanzas count.
fn load_of(request: &Request, room: &Room) -> Load {
    let (Request::Stanza { stanza: shared, .. } | Request::Post { stanza: shared, .. }) = request else {
        return Load::default();
    };
    let Some(stanza) = shared.stanza() else { return Load::default() };

    let bytes = shared.xml().len();
    let work = workload::of_room_stanza(stanza, bytes, room.count_receivers(stanza));
    Load { stanzas: 1, bytes: bytes as u64, work }
}

/// Runs the room `jid` until it has nothing to do, or until it belongs to another node.
pub(super) async fn run(node: &Arc<NodeContext>, jid: &BareJid, mailbox: mpsc::Receiver<Envelope>) {
    let mut actor = Actor {
        node,
        jid,
        mailbox,
        envelopes: VecDeque::new(),
        refusal: None,
        counted: 0,
        former_members: BTreeSet::new(),
        outboxes: Outboxes::new(node, jid),
        searches: TextSearches::default(),
        positions: ReadPositions::default(),
        withheld: WithheldEvents::new(),
        departing: BTreeMap::new(),
        component_timed_out: None,
        step_load: Load::default(),
        load: None,
    };

    while let Err(interruption) = Box::pin(actor.serve()).await {
        debug!(%jid, reason = %interruption, "room processing interrupted");
        match interruption {
            Interruption::Moved | Interruption::Store(StorageError::Closed) => break,
            Interruption::Outdated => {}
            Interruption::Store(error) => {
                if !error.is_transient() {
                    actor.withheld.discard_released(jid, &error);
                }
                actor.refusal = Some(error);
                sleep(RETRY_DELAY).await;
            }
            Interruption::Damaged(error) => {
                node.incidents().report(Incident::Room, jid.as_str(), &error);
                warn!(
                    %jid,
                    %error,
                    "cannot load a room, so it is unavailable: run the same release on all nodes, or \
                     restore a backup"
                );
                sleep(UPKEEP_INTERVAL).await;
                break;
            }
        }
    }

    std::mem::take(&mut actor.searches).abort(node);
    std::mem::take(&mut actor.positions).detach(node, jid);
}

impl Actor<'_> {
    /// Reads the room, and handles requests until it has nothing to do.
    async fn serve(&mut self) -> Result<(), Interruption> {
        self.check_host().await?;
        let node_changes = self.node.routes.losses();
        let placement_index = self.node.routes.placement_index();
        let (mut room, publisher) = self.take_over().await?;
        let result = self.run_steps(&mut room, publisher, node_changes, placement_index).await;
        if result.is_err() {
            self.former_members.extend(room.known_members().cloned());
        }
        result
    }

    /// `node_changes` is the number of lost nodes before the room was read, and `placement_index` is from the same time.
    async fn run_steps(
        &mut self,
        room: &mut Room,
        mut publisher: Publisher,
        mut node_changes: u64,
        mut placement_index: u64,
    ) -> Result<(), Interruption> {
        let mut is_taken_over = room.occupant_count() > 0;
        let interval = UPKEEP_INTERVAL.min(Duration::from_secs(self.node.config().rooms.remote_ping_s));
        let mut next_upkeep = Instant::now() + interval;
        let mut next_report = Instant::now();
        let mut is_index_requested = false;
        loop {
            // The next host may not start the room until its next request.
            if let Err(moved) = self.check_host().await {
                if self.node.lease.holds() {
                    self.report_activity(room);
                }
                return Err(moved);
            }

            room.begin_step(self.facts());
            self.read_remaining_rows(room).await?;
            let has_lost_node = node_changes != self.node.routes.losses();
            if has_lost_node || placement_index != self.node.routes.placement_index() {
                // Another node may have had the room in between.
                node_changes = self.node.routes.losses();
                placement_index = self.node.routes.placement_index();
                self.check_revision(room).await?;
                next_upkeep = Instant::now();
            }

            let is_upkeep = Instant::now() >= next_upkeep;
            if is_upkeep {
                self.check_occupants(room, &mut publisher, !has_lost_node);
                next_upkeep = self.departing.values().copied().fold(Instant::now() + interval, Instant::min);
                room.check_remote_clients();
                room.forget_absent_accounts();
                room.review_mutes(self.node.expiry_time());
            }

            self.decide(room).await?;
            self.complete_step(room, &mut publisher).await?;

            if !is_index_requested && followers::needs_index(room) {
                is_index_requested = true;
                followers::ensure_index(self.node, self.jid);
            }
            if room.has_activity() && (is_upkeep || Instant::now() >= next_report) {
                next_report = Instant::now() + self.report_activity(room);
            }
            if is_upkeep && std::mem::take(&mut is_taken_over) {
                // A session that the previous node has let in can have learned this only after the first events of this node.
                publisher
                    .publish(self.node, Publication { is_repeated: true, ..room.unnumbered(Vec::new()) });
            }

            let has_requests = !self.envelopes.is_empty() || !self.mailbox.is_empty();
            if room.has_work() || has_requests || self.withheld.has_due() {
                tokio::task::yield_now().await;
                continue;
            }
            let is_waiting =
                !self.searches.is_empty() || !self.withheld.is_empty() || !self.positions.is_empty();
            if !room.is_active() && !is_waiting && (is_upkeep || room.revision().is_none()) {
                return Ok(());
            }

            let wake = if publisher.has_failed() { Instant::now() + RETRY_DELAY } else { next_upkeep };
            let wake = if room.has_activity() { wake.min(next_report) } else { wake };
            tokio::select! {
                biased;
                envelope = self.mailbox.recv() => self.envelopes.extend(envelope),
                () = self.searches.wait(), if !self.searches.is_empty() => {}
                () = self.withheld.wait(), if !self.withheld.is_empty() => {}
                () = self.positions.wait(), if !self.positions.is_empty() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Reads the unlisted members and the mutes, unless the room has them. Mutes begin when the last node is upgraded.
    async fn read_remaining_rows(&self, room: &mut Room) -> Result<(), Interruption> {
        let is_stored = room.revision().is_some();
        if !room.knows_unlisted() {
            room.set_unlisted(if is_stored {
                stored::unlisted(self.node, self.jid).await?
            } else {
                Vec::new()
            });
        }
        if !room.stores_mutes() && stored::supports_mutes(self.node) {
            room.set_mutes(if is_stored { stored::mutes(self.node, self.jid).await? } else { Vec::new() });
        }
        Ok(())
    }

    /// All accounts with a session, if listing them is cheaper than this many lookups in the route table.
    fn online_accounts(&self, lookups: usize) -> Option<Vec<BareJid>> {
        let cost = TABLE_WALK_LOOKUPS + LOOKUPS_PER_SESSION * self.node.routes.sessions();
        let table = (cost < lookups).then(|| self.node.routes.table())?;
        Some(table.accounts().filter_map(|routes| Some(routes.first()?.0.to_bare())).collect())
    }

    /// Notifies the members who have an available session outside the room. Returns the pause before the next report.
    fn report_activity(&self, room: &mut Room) -> Duration {
        let affiliations = room.affiliation_count();
        let online = || self.online_accounts(affiliations);
        let report = room.take_activity(online, |room, user| {
            let mut is_outside = false;
            self.node.routes.visit_account(user, &mut |jid, route| {
                is_outside |= route.priority >= Some(0) && room.session_of(jid).is_none();
            });
            is_outside && self.node.serves(user.domain().as_str())
        });
        if !report.members.is_empty() {
            broadcast::to_accounts(
                self.node,
                activity::notification(self.jid, report.last, report.new_name.as_deref()),
                &report.members,
                None,
            );
        }
        let members = u32::try_from(report.members.len()).unwrap_or(u32::MAX);
        ACTIVITY_PAUSE.max(ACTIVITY_PAUSE_PER_MEMBER.saturating_mul(members))
    }

    /// Reads the room and raises its revision, so that no earlier commit can succeed any more. Then publishes the last events again.
    async fn take_over(&mut self) -> Result<(Room, Publisher), Interruption> {
        let rows = stored::load(self.node, self.jid).await?;
        let last = rows.events.last().cloned();
        let mut room = Room::new(self.jid.clone(), rows, self.facts());
        let occupants = room.occupant_users().into_iter().map(|user| (user, None)).collect();
        self.read_accounts(&mut room, occupants).await?;

        if let Some(claim) = room.claim() {
            // The store can be ahead of the route table, which would lack the latest occupants, or the room's new node.
            self.update_routes().await?;
            self.check_host().await?;
            stored::commit(self.node, claim, None).await?;
            self.node.metrics.rooms.loads.inc();
        }

        for user in self.former_members.iter().filter(|user| self.node.serves(user.domain().as_str())) {
            // Others are missing because the step that has added them was not committed.
            if !room.has_affiliation(user) && !search::has_account(self.node, user).await? {
                room.announce_deleted_member(user.clone());
            }
        }

        self.outboxes.take_over(&mut room).await?;
        if room.notifies_followers() {
            followers::take_over(self.node, self.jid, followers::needs_index(&room));
        }

        let mut publisher = Publisher::new(self.node, &room);
        self.check_occupants(&mut room, &mut publisher, false);
        publisher.publish(
            self.node,
            last.map_or_else(|| room.announce_position(), |last| last.repeated(self.jid)),
        );
        Ok((room, publisher))
    }

    /// Waits while the node is suspended, and fails if the room is not its own any more.
    async fn check_host(&self) -> Result<(), Interruption> {
        let serves = self.node.lease.holds() || self.node.lease.serving().await;
        if serves && host_of(self.node, self.jid) == self.node.node_id {
            Ok(())
        } else {
            Err(Interruption::Moved)
        }
    }

    /// Waits until the route table has all committed changes.
    async fn update_routes(&self) -> Result<(), StorageError> {
        self.node.routes.barrier().await.map_err(|error| StorageError::Unavailable { why: error.to_string() })
    }

    async fn check_revision(&self, room: &Room) -> Result<(), Interruption> {
        let head = self.node.storage.ask(GetRoomHead { room: self.jid.clone() }).await?;
        if head.map(|head| head.revision) == room.revision() { Ok(()) } else { Err(Interruption::Outdated) }
    }

    fn facts(&self) -> Facts {
        let config = Arc::clone(&self.node.config());
        let lacks_space = matches!(
            self.refusal,
            Some(StorageError::NoRoom { .. } | StorageError::NoRoomInGroup | StorageError::DatabaseFull)
        );
        Facts {
            now: self.node.now(),
            uptime: self.node.state::<ClientRates>().now(),
            random: self.node.random(),
            blocked: self.node.blocked(),
            bots: bots::all(self.node),
            is_node_full: self.node.metrics.rooms.occupied.get() >= config.rooms.per_node as i64,
            is_node_half_full: self.node.metrics.rooms.occupied.get()
                >= config.rooms.per_node.div_ceil(2) as i64,
            is_disk_full: lacks_space || self.node.storage.engine.is_full(),
            is_creator_at_limit: matches!(self.refusal, Some(StorageError::Full { .. })),
            stores_removals: self.node.storage.engine.supports(ProtocolFeature::BoundInvitations),
            config,
        }
    }

    /// Removes the occupants whose sessions have ended. A session with another bind index is asked, because it may be the same one
    /// after a resumption, or a new one.
    ///
    /// A session gives up its route before it sends unavailable presence. A routine check waits for that presence, or it would
    /// report an ordinary logout as a failure (status 333). After the loss of a node or a takeover, none is expected.
    fn check_occupants(&mut self, room: &mut Room, publisher: &mut Publisher, is_routine: bool) {
        let earlier = std::mem::take(&mut self.departing);
        let now = Instant::now();
        let mut nodes = BTreeSet::new();
        room.check_sessions(|jid, known| {
            let Some(route) = self.node.routes.locate(jid.try_as_full().ok()?) else {
                let deadline = earlier.get(&known).copied().unwrap_or(now + DEPARTURE_TIMEOUT);
                if !is_routine || now >= deadline {
                    return None;
                }
                self.departing.insert(known, deadline);
                return Some(known);
            };
            nodes.insert(route.node);
            Some(route.index)
        });
        publisher.set_nodes(nodes);
    }

    /// Lets the room decide about waiting requests until its step is full.
    async fn decide(&mut self, room: &mut Room) -> Result<(), Interruption> {
        self.envelopes.extend(std::iter::from_fn(|| self.mailbox.try_recv().ok()));
        self.envelopes.retain(|envelope| envelope.is_wanted(self.node));
        self.envelopes.iter_mut().for_each(|envelope| envelope.decided = envelope.completed);

        self.withheld.advance(self.node);
        if !self.envelopes.is_empty() {
            self.withheld.check_connections(self.node, room).await;
        }
        // Released events get a step of their own, so that they precede newer messages and their own retraction.
        let has_released = self.withheld.release(room);
        if has_released {
            return Ok(());
        }

        let senders = self.unknown_senders(room);
        self.read_accounts(room, senders).await?;
        room.continue_work();
        room.log_facts(None);
        for at in 0..self.envelopes.len() {
            while let Envelope { batch, decided, .. } = &self.envelopes[at]
                && let Some((number, request)) = batch.requests.get(*decided)
            {
                let needs_commit = matches!(request.content(), Request::Stanza { stanza, .. } | Request::Post { stanza, .. } if stanza.stanza().is_some_and(|it| room.needs_commit_before(it)));
                if room.is_step_full() || needs_commit {
                    return Ok(());
                }
                let id = RoomRequestId { node: batch.node, started: batch.started, number: *number };
                let refusal = self.handle(room, id, request.content()).await?;
                room.continue_work();
                room.log_facts(request.cause());
                self.step_load += load_of(request.content(), room);
                room.set_requester(Requester::Nobody);
                let envelope = &mut self.envelopes[at];
                envelope.decided += 1;
                envelope.refusals.extend(refusal.map(|reason| (id.number, reason)));
            }
        }
        Ok(())
    }

    /// The users whose waiting stanzas need an occupant id that the room may not know, each with its latest session. Other stanzas
    /// that need one come from occupants.
    fn unknown_senders(&self, room: &Room) -> BTreeMap<BareJid, Option<BindIndex>> {
        let mut senders = BTreeMap::new();
        for (_, request) in self.envelopes.iter().flat_map(|it| it.batch.requests.iter().skip(it.completed)) {
            if let Request::Stanza { stanza, session, .. } = request.content()
                && let Some(stanza) = stanza.stanza()
                && (stanza.kind() == Kind::Presence(PresenceType::Available)
                    || retracted_id(stanza).is_some())
                && let Some(user) = stanza.from().map(|from| from.to_bare())
                && !room.knows_account(&user, *session)
            {
                let latest = senders.entry(user).or_insert(*session);
                *latest = (*session).max(*latest);
            }
        }
        senders
    }

    /// Reads the account ids of the local ones among `users`. A crowd that joins at once shares one query.
    async fn read_accounts(
        &self,
        room: &mut Room,
        mut users: BTreeMap<BareJid, Option<BindIndex>>,
    ) -> Result<(), StorageError> {
        users.retain(|user, _| self.node.serves(user.domain().as_str()));
        while !users.is_empty() {
            let query = GetAccountIds { users: users.keys().take(MAX_PAGE).cloned().collect() };
            for account in self.node.storage.ask(query).await? {
                if let Some((user, session)) = users.pop_first() {
                    room.set_account(user, session, account);
                }
            }
        }
        Ok(())
    }

    /// Handles one request. Returns its entry for the [`Refusals`], if it has one.
    async fn handle(
        &self,
        room: &mut Room,
        id: RoomRequestId,
        request: &Request,
    ) -> Result<Option<String>, Interruption> {
        let is_repeated = !room.record_request(id);
        match request {
            Request::Stanza { stanza: shared, session, fingerprint } => {
                let Some(stanza) = shared.stanza() else { return Ok(None) };
                let Some(jid) = stanza.from() else { return Ok(None) };
                if self.is_outdated_presence(room, jid, *session, stanza) {
                    return Ok(None);
                }

                room.set_requester(Requester::User(jid.clone()));
                let mut incoming = Incoming {
                    stanza,
                    sender: self.sender(room, jid, *session),
                    bytes: shared.xml().len(),
                    request: id,
                    fingerprint: *fingerprint,
                    is_repeated,
                    found: Found::default(),
                };
                let user = &incoming.sender.user;
                if room.is_subscriber(user) && !room.knows_account(user, *session) {
                    // A subscriber's message needs an occupant id, although no presence has preceded it.
                    self.read_accounts(room, [(user.clone(), *session)].into()).await?;
                }

                incoming.found = search::find(self.node, self.jid, room, &incoming).await?;
                if needs_commands(stanza) {
                    incoming.found.commands = self.node.state::<CommandSource>().0(self.node, self.jid).await;
                }
                self.receive(room, &incoming).await?;
                return Ok(room.rate_lead(&incoming).map(|lead| RateLead(lead).encode()));
            }

            Request::Post { stanza, key } => {
                let refusal = self.post(room, id, stanza, *key).await?;
                // If the batch is repeated, the record is that of this very request.
                let is_own = is_repeated && matches!(refusal, Some(PostRefusal::Repeated));
                return Ok(if is_own { None } else { refusal.map(PostRefusal::encode) });
            }

            Request::Attendance { jid, session, attendance } => {
                // The answer has to go to the node to which the session has just moved.
                if self.current_session(jid) < Some(*session) {
                    self.update_routes().await?;
                }
                room.record_attendance(jid, *session, *attendance)
            }

            Request::Operator(change) => {
                room.set_requester(Requester::Operator);
                if let Some(request) = AddedRequest::decode(change) {
                    let refusal = self.handle_added(room, id, &request, is_repeated);
                    return Ok(refusal.map(|error| PostRefusal::Error(error).encode()));
                }
                if is_repeated {
                    return Ok(None);
                }
                let result = match (SubscriptionChange::decode(change), wire::decode(change)) {
                    (Some(change), _) => room.apply_subscription_change(change),
                    (None, Ok(Change::Moderate { ids, reason })) => {
                        let messages = purge::read_unretracted(self.node, self.jid, &ids).await?;
                        let sender = self.sender(room, self.jid, None);
                        room.moderate_all(sender, id, messages, reason.as_deref()).map_err(with_condition)
                    }
                    (None, Ok(change)) => room.apply_change(change),
                    (None, Err(_)) => {
                        let text = "the room's node runs a release that does not support this change";
                        return Ok(Some(text.to_owned()));
                    }
                };
                return Ok(result.err().map(|error| error.text.clone().unwrap_or(error.to_string())));
            }

            Request::DomainLost(domain) if !is_repeated => room.remove_domain(domain),
            Request::Left(user) if !is_repeated => room.end_follower(user),
            Request::DomainLost(_) | Request::Left(_) | Request::Caused(..) => {}
            Request::Refresh => {
                self.check_revision(room).await?;
                if let Some(expiry) = room.overdue_expiry(self.node.expiry_time()) {
                    room.expire_messages(
                        stored::last_message_before(self.node, self.jid, expiry).await?,
                        expiry,
                    );
                }
            }
        }
        Ok(None)
    }

    /// Passes a stanza to the room. If it begins or ends its sender's own subscription, the account remembers this choice.
    async fn receive(&self, room: &mut Room, incoming: &Incoming<'_>) -> Result<(), StorageError> {
        let user = &incoming.sender.user;
        let was_subscriber = room.is_subscriber(user);
        room.receive(incoming);

        // An owner who ends all subscriptions has not chosen for itself.
        let is_subscriber = room.is_subscriber(user);
        if is_subscriber != was_subscriber && room.offers_subscriptions() {
            Box::pin(consent::record_choice(self.node, self.jid, user, is_subscriber)).await?;
        }
        Ok(())
    }

    /// Handles an `AddedRequest`. Returns its refusal, if any.
    fn handle_added(
        &self,
        room: &mut Room,
        request: RoomRequestId,
        added: &AddedRequest,
        is_repeated: bool,
    ) -> Option<StanzaError> {
        let (AddedRequest::CheckSender { message, .. } | AddedRequest::Reply { message, .. }) = added;
        let stanza = message.stanza()?;
        let bytes = message.xml().len();
        let found = Found::default();
        let mut sender = self.sender(room, stanza.from()?, None);
        sender.is_operator |= sender.user == *self.jid;
        let incoming = Incoming { stanza, sender, bytes, request, fingerprint: None, is_repeated, found };
        match added {
            AddedRequest::CheckSender { is_post, .. } => room.check_sender(&incoming, *is_post).err(),
            AddedRequest::Reply { .. } if is_repeated => None,
            AddedRequest::Reply { only_to, .. } => room.reply_to_command(&incoming, only_to.as_ref()).err(),
        }
    }

    /// Handles the stanza of an application, unless its request has a record.
    async fn post(
        &self,
        room: &mut Room,
        request: RoomRequestId,
        shared: &SharedStanza,
        key: SendKey,
    ) -> Result<Option<PostRefusal>, Interruption> {
        let Some(stanza) = shared.stanza() else { return Ok(None) };
        let Some(jid) = stanza.from() else { return Ok(None) };
        let mut sender = self.sender(room, jid, None);
        sender.is_operator |= sender.user == *self.jid;
        let queries = (GetSend { name: key.name }, GetAccountIds { users: vec![sender.user.clone()] });
        let (record, mut accounts) = self.node.storage.ask(queries).await?;
        if room.has_posted(key) || record.is_some() {
            return Ok(Some(PostRefusal::Repeated));
        }
        room.set_account(sender.user.clone(), None, accounts.pop().unwrap_or_default());
        let bytes = shared.xml().len();
        let found = Found::default();
        let mut incoming =
            Incoming { stanza, sender, bytes, request, fingerprint: None, is_repeated: false, found };
        incoming.found.retracted = search::find_retracted(self.node, self.jid, room, &incoming).await?;
        Ok(room.post(&incoming, key).err().map(PostRefusal::Error))
    }

    /// Whether this is presence of an ended session, whose successor has entered the room already.
    fn is_outdated_presence(
        &self,
        room: &Room,
        jid: &Jid,
        session: Option<BindIndex>,
        stanza: &Stanza,
    ) -> bool {
        match (stanza.kind(), session) {
            (Kind::Presence(_), Some(_)) => session < room.session_of(jid),
            (Kind::Presence(PresenceType::Unavailable), None) => {
                self.current_session(jid).is_some_and(|current| room.session_of(jid) == Some(current))
            }
            _ => false,
        }
    }

    /// The session that has this address in the route table.
    fn current_session(&self, jid: &Jid) -> Option<BindIndex> {
        Some(self.node.routes.locate(jid.try_as_full().ok()?)?.index)
    }

    fn sender(&self, room: &Room, jid: &Jid, session: Option<BindIndex>) -> Sender {
        let config = self.node.config();
        let user = jid.to_bare();
        let is_operator = self.node.is_service_admin(jid, self.jid.domain().as_str());
        let is_of_host = config.rooms_host(self.jid.domain().as_str()) == Some(jid.domain().as_str());
        let creators = config.settings_of(self.jid.domain().as_str()).room_creators;
        let is_reserved = room.is_absent() && is_reserved_address(self.node, self.jid);
        let may_create = creators == Creators::Users
            && is_of_host
            && allows(self.node, &user, Ability::CreateRooms)
            && !is_reserved;
        let is_privileged = config.privileges_of(jid.domain().as_str()).is_some_and(|privileges| {
            config.rooms_host(self.jid.domain().as_str()).is_some_and(|host| privileges.has_domain(host))
        });
        let may_create =
            may_create || is_privileged || self.node.is_admin_of(&user, self.jid.domain().as_str());
        Sender { jid: jid.clone(), user, session, is_operator, may_create }
    }

    /// Commits the step, sends its results, and answers the batches that are complete.
    async fn complete_step(
        &mut self,
        room: &mut Room,
        publisher: &mut Publisher,
    ) -> Result<(), Interruption> {
        let node = self.node;
        private_copies::store(node, self.jid, room).await?;
        let for_bots = bot_copies::store(node, room.take_bot_copies()).await?;
        let refused = room.take_refused();
        let Step {
            commands,
            commit,
            tombstone,
            publication,
            routed,
            reads,
            messages,
            mentions,
            read_marks,
            texts,
            fan_out,
            withholding,
            notes,
            removed,
        } = room.finish_step()?;

        let mut foreign = publisher.apply_for_foreign(node, &publication);
        if let Some(commit) = commit {
            foreign = self.outboxes.commit(room, commit, tombstone, foreign, fan_out).await?;
        }

        for note in &notes {
            node.record(note.event());
        }
        if !removed.is_empty() {
            let node = Arc::clone(node);
            tokio::spawn(async move {
                for message in removed {
                    message.delete_files(&node).await;
                }
            });
        }

        self.withheld.record_step(node, self.jid, withholding);
        room.record_readers(self.positions.advance(node, self.jid, read_marks));
        self.refusal = None;
        self.former_members.clear();
        self.count_occupants(room.occupant_count());
        self.count_load(room);
        node.metrics.rooms.messages.inc_by(messages);
        for (request, error) in refused {
            record_refusal(node, &request, &error);
        }

        let is_broadcast = publication.is_for_all();
        if publisher.has_failed() {
            publisher.announce_again(node, &publication);
        }
        publisher.publish(node, publication);
        for_bots.iter().for_each(|entry| drop(notify_sessions(node, entry)));
        commands.into_iter().for_each(|(command, call)| (command.start)(call));
        followers::notify(node, self.jid, texts, followers::needs_index(room));
        self.route(copies(&foreign).into_iter().chain(routed)).await;
        if foreign.iter().any(|delivery| delivery.is_oversized) {
            // Otherwise the rows of the next step could overtake these stanzas.
            let _ = timeout(STORE_TIMEOUT, sending::flush_sender(node, &self.jid.clone().into())).await;
        }
        self.route(mentions::notify(node, mentions).await.into_iter()).await;
        self.answer_reads(room, publisher, reads).await;

        for mut envelope in std::mem::take(&mut self.envelopes) {
            envelope.completed = envelope.decided;
            if envelope.completed < envelope.batch.requests.len() {
                self.envelopes.push_back(envelope);
            } else {
                // A sender that has stopped waiting sends the batch again.
                let _ = envelope.reply.send(envelope.refusals);
            }
        }

        let pause = PAUSE_PER_OCCUPANT.saturating_mul(u32::try_from(self.counted).unwrap_or(u32::MAX));
        if is_broadcast && pause >= MIN_PAUSE {
            sleep(pause).await;
        }
        Ok(())
    }

    /// Adds the load of a step to the room's figures. An address without a room gets none.
    fn count_load(&mut self, room: &Room) {
        let step_load = std::mem::take(&mut self.step_load);
        if self.load.is_none() && room.revision().is_some() {
            self.load = Some(self.node.state::<RoomLoads>().register(self.jid));
        }
        if let Some(load) = &self.load {
            load.add(step_load, Instant::now());
        }
    }

    /// Starts the searches among `reads`. Answers the other reads, and the searches that have finished.
    async fn answer_reads(&mut self, room: &mut Room, publisher: &mut Publisher, reads: Vec<Read>) {
        let node = self.node;
        let jid = self.jid;
        let (searches, reads): (Vec<_>, Vec<_>) = reads.into_iter().partition(Read::is_search);
        for search in searches {
            self.searches.start(node, jid, search);
        }
        let mut answers = join_all(reads.into_iter().map(|read| stored::answer(node, jid, read))).await;
        while let Some(Finished { request, response }) = self.searches.take_finished() {
            // A user who was banned during the search must not see later messages.
            let can_read = request.from().is_some_and(|from| room.can_read(&self.sender(room, from, None)));
            if can_read && response.is_some() {
                answers.push(response);
            } else {
                text_searches::ask_to_retry(node, &request);
            }
        }
        for answer in answers {
            let publication = room.unnumbered(answer.into_iter().collect());
            let foreign = publisher.apply_for_foreign(node, &publication);
            publisher.publish(node, publication);
            self.route(copies(&foreign).into_iter()).await;
        }
    }

    /// Routes stanzas in order, and waits until the messages among them are stored, since their senders are acknowledged next.
    async fn route(&mut self, stanzas: impl Iterator<Item = Stanza>) {
        let mut messages = Vec::new();
        let mut waited = Duration::ZERO;
        for stanza in stanzas {
            if self.component_timed_out.is_none_or(|at| at.elapsed() >= COMPONENT_COOLDOWN) {
                let started = Instant::now();
                to_component::brake(self.node, &stanza).await;
                waited += started.elapsed();
                self.component_timed_out = (waited >= COMPONENT_TIMEOUT).then(Instant::now);
            }
            let effects = vec![Effect::Route(stanza.clone())];
            match stanza.kind() {
                // The server reads the answer from the store. The room need not wait for that.
                Kind::Iq(_) if stanza.to().is_some_and(Jid::is_bare) => spawn_effects(self.node, effects),
                Kind::Iq(_) | Kind::Presence(_) => drive(self.node, effects).await,
                Kind::Message(_) => {
                    drive(self.node, effects).await;
                    messages.push(stanza);
                }
            }
        }

        // The wait also covers the notification of the receiver's node, which may not answer.
        let deadline = Instant::now() + STORE_TIMEOUT;
        for message in messages {
            let _ =
                timeout_at(deadline, self.node.routing().in_flight.wait_until_clear(message.from(), None))
                    .await;
        }
    }

    fn count_occupants(&mut self, count: usize) {
        let metrics = &self.node.metrics.rooms;
        let before = std::mem::replace(&mut self.counted, count);
        metrics.occupants.add(count as i64 - before as i64);
        metrics.occupied.add(i64::from(count > 0) - i64::from(before > 0));
    }
}

/// Records why the room has refused a stanza.
fn record_refusal(node: &NodeContext, request: &Stanza, error: &StanzaError) {
    // Errors about invalid forms and items can quote them.
    let is_invalid = error.condition == StanzaCondition::BadRequest
        || error.condition == StanzaCondition::NotAcceptable && matches!(request.kind(), Kind::Iq(_));
    let detail = if is_invalid { error.condition.name().to_owned() } else { describe_error(error) };
    node.record(why::Event::stanza(why::Reason::RoomRefused, request).detail(&detail).answered());
}

/// A stanza for each receiver.
fn copies(deliveries: &[Delivery]) -> Vec<Stanza> {
    deliveries.iter().flat_map(|it| it.to.iter().filter_map(|to| it.stanza.copy_for(to))).collect()
}

impl Drop for Actor<'_> {
    fn drop(&mut self) {
        self.count_occupants(0);
    }
}
