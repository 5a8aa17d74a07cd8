//! The state machine of `routes`: applies committed entries to the pure route table, and keeps its snapshots.
//!
//! The table is in memory. A restarted node begins with its last snapshot and applies the log after it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use althing_proto::jid::{BareJid, FullJid};
use async_trait::async_trait;
use futures_util::{Stream, TryStreamExt};
use openraft::alias::{EntryOf, LogIdOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};

use super::answers::{OwnAnswers, TellsAnswers};
use super::log_store::read_copy;
use super::snapshot::{self, RouteSnapshotMeta};
use super::spool::{Progress, Spool, SpoolFile};
use super::types::{Member, RouteGroup};
use crate::blocking;
use crate::disk::Gate;
use crate::node_id::NodeId;
use crate::placement::{Placement, StoreType};
use crate::routes::{
    AppliedBatch, ClusterMetadata, Ended, NodeState, Route, RouteBatch, RouteEvent, RouteReplies, RouteTable,
};

/// The file of the last snapshot, and the file that is being written.
const FILE: &str = "routes.snapshot";
const UNFINISHED_FILE: &str = "routes.snapshot.new";

/// An entry that ends more sessions than this is applied to a copy of the table, so that readers do not wait for it.
const MAX_ENDED_UNDER_LOCK: usize = 2_000;

/// The route table of this node, with all entries that it has applied. Cheap to clone.
#[derive(Clone)]
pub struct AppliedRoutes {
    state: Arc<RwLock<Applied>>,
    index: watch::Receiver<u64>,
    losses: Arc<AtomicU64>,
}

/// A snapshot of the route table.
#[derive(Clone)]
pub enum RouteSnapshot {
    /// The table of this node at the time when the snapshot is sent, which is as good as an earlier one. Keeping a
    /// copy instead would take up to twice the memory.
    Own(AppliedRoutes),
    /// A table that was just written, read or received.
    Table(Box<RouteTable>),
}

#[derive(Clone, Default)]
struct Applied {
    last: Option<LogIdOf<RouteGroup>>,
    membership: StoredMembershipOf<RouteGroup>,
    table: RouteTable,
    /// The index at which the placement has last changed. A snapshot counts as a change.
    placement_index: u64,
}

impl AppliedRoutes {
    /// The route of a full JID.
    pub fn locate(&self, jid: &FullJid) -> Option<Route> {
        self.state.read().table.locate(jid)
    }

    /// The routes of all sessions of an account, in the order of their binds.
    pub fn locate_account(&self, jid: &BareJid) -> Vec<Route> {
        self.state.read().table.locate_account(jid).iter().map(|(_, route)| *route).collect()
    }

    /// Passes all sessions of an account to `see`, in the order of their binds.
    pub fn visit_account(&self, jid: &BareJid, see: &mut dyn FnMut(&FullJid, &Route)) {
        self.state.read().table.locate_account(jid).iter().for_each(|(full, route)| see(full, route));
    }

    /// The number of [`Ended`] events so far.
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::Acquire)
    }

    /// The state of a node; `None` if it was never up.
    pub fn node(&self, node: NodeId) -> Option<NodeState> {
        self.state.read().table.node(node)
    }

    /// The states of all nodes that were ever up.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeState> {
        self.state.read().table.nodes().clone()
    }

    /// The facts about the members, with the states of all nodes at the same index.
    pub fn metadata(&self) -> (ClusterMetadata, BTreeMap<NodeId, NodeState>) {
        let state = self.state.read();
        (state.table.metadata().clone(), state.table.nodes().clone())
    }

    /// Whether the removal of a running node has begun.
    pub(crate) fn is_retiring(&self, node: NodeId) -> bool {
        self.state.read().table.metadata().retiring.contains(&node)
    }

    /// The nodes with a replica of the store; empty until the cluster metadata has begun.
    pub fn seats(&self) -> Vec<NodeId> {
        self.state.read().table.metadata().seats.iter().copied().collect()
    }

    /// Whether the seats are known, and `node` has none.
    pub(crate) fn lacks_seat(&self, node: NodeId) -> bool {
        let state = self.state.read();
        let seats = &state.table.metadata().seats;
        !seats.is_empty() && !seats.contains(&node)
    }

    /// Whether `node` is a member by the entries that are applied, and so committed.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.state.read().membership.membership().get_node(&node).is_some()
    }

    /// The node with the lowest ID among those that are up.
    pub fn first_up(&self) -> Option<NodeId> {
        self.state.read().table.first_up()
    }

    /// The number of sessions in the table.
    pub fn sessions(&self) -> usize {
        self.state.read().table.sessions()
    }

    /// A copy of the table that does not change later.
    pub fn table(&self) -> RouteTable {
        self.state.read().table.clone()
    }

    /// As [`RouteTable::stopping_nodes`].
    pub fn stopping_nodes(&self) -> Vec<NodeId> {
        self.state.read().table.stopping_nodes()
    }

    /// The division of the shared work.
    pub(crate) fn placement(&self, store: StoreType) -> Placement {
        Placement::of(&self.state.read().table, store)
    }

    /// The index of the last entry or snapshot that may have changed the placement.
    pub(crate) fn placement_index(&self) -> u64 {
        self.state.read().placement_index
    }

    /// The index of the last entry applied; 0 before the first.
    pub fn index(&self) -> u64 {
        *self.index.borrow()
    }

    /// The index of the last entry that the table includes. It equals [`AppliedRoutes::index`] once the events of the
    /// entry are queued.
    pub fn shown(&self) -> u64 {
        self.state.read().last.as_ref().map_or(0, |id| id.index)
    }

    /// Reports changes of [`AppliedRoutes::index`].
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.index.clone()
    }

    /// Waits until the entry at `index` is applied. Returns `false` if the group has stopped before that. The caller
    /// sets the deadline.
    pub async fn wait_for(&self, index: u64) -> bool {
        self.index.clone().wait_for(|applied| *applied >= index).await.is_ok()
    }
}

/// The events that result from applied entries, with the number of those that wait.
#[derive(Debug)]
pub struct RouteEvents {
    events: mpsc::UnboundedReceiver<RouteEvent>,
    waiting: Arc<AtomicUsize>,
}

impl RouteEvents {
    /// The next event; `None` if there are no more.
    pub async fn next(&mut self) -> Option<RouteEvent> {
        let event = self.events.recv().await?;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        Some(event)
    }

    /// The number of waiting events.
    pub fn waiting(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.waiting)
    }
}

/// The state machine of the group `routes`.
pub struct RouteStateMachine {
    state: Arc<RwLock<Applied>>,
    index: watch::Sender<u64>,
    losses: Arc<AtomicU64>,
    snapshots: Arc<Snapshots>,
    /// The queue for events. It has no limit, because with a lost event, the sessions of this node would not match
    /// the table. The size of the table limits its content.
    events: Option<(mpsc::UnboundedSender<RouteEvent>, Arc<AtomicUsize>)>,
    answers: Option<OwnAnswers<RouteReplies>>,
    /// The table of the file, until it is installed.
    unread: Option<RouteTable>,
    longest_lock: Duration,
}

impl RouteStateMachine {
    /// Opens the state machine with its snapshots in `dir`, which must exist. Blocks.
    ///
    /// # Errors
    /// An error of the file system; [`io::ErrorKind::InvalidData`] for a damaged snapshot.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let (snapshots, unread) = Snapshots::open(dir)?;
        Ok(RouteStateMachine {
            state: Arc::default(),
            index: watch::Sender::new(0),
            losses: Arc::default(),
            snapshots: Arc::new(snapshots),
            events: None,
            answers: None,
            unread,
            longest_lock: Duration::ZERO,
        })
    }

    /// Makes snapshots wait while `gate` is closed. Must be called before the group is started.
    pub(crate) fn set_gate(&mut self, gate: Gate) {
        self.snapshots.gate.lock().clone_from(&gate);
    }

    /// The events of all entries that are applied from now on, in the order of the log.
    #[must_use]
    pub fn events(&mut self) -> RouteEvents {
        let (sender, events) = mpsc::unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        self.events = Some((sender, Arc::clone(&waiting)));
        RouteEvents { events, waiting }
    }

    fn tell(&self, events: impl IntoIterator<Item = RouteEvent>) {
        if let Some((sender, waiting)) = &self.events {
            for event in events {
                if matches!(event, RouteEvent::Ended(_)) {
                    self.losses.fetch_add(1, Ordering::Release);
                }
                waiting.fetch_add(1, Ordering::Relaxed);
                // An error means that nobody receives events, because the node stops.
                let _ = sender.send(event);
            }
        }
    }

    /// The table, for readers.
    pub fn routes(&self) -> AppliedRoutes {
        AppliedRoutes {
            state: self.state.clone(),
            index: self.index.subscribe(),
            losses: Arc::clone(&self.losses),
        }
    }
}

impl RouteStateMachine {
    /// The longest time for which readers of the table were locked out, since the last call.
    pub fn take_longest_lock(&mut self) -> Duration {
        std::mem::take(&mut self.longest_lock)
    }

    /// Changes the state under its lock.
    fn change<T>(&mut self, change: impl FnOnce(&mut Applied) -> T) -> T {
        let mut state = self.state.write();
        let locked = Instant::now();
        let result = change(&mut state);
        self.longest_lock = self.longest_lock.max(locked.elapsed());
        result
    }

    /// Replaces the state. Freeing a large table takes long, so another thread does that.
    fn replace(&mut self, now: Applied) {
        let before = self.change(|state| std::mem::replace(state, now));
        tokio::task::spawn_blocking(move || drop(before));
    }

    /// Applies the batch of an entry. Readers see all of its changes or none.
    async fn apply_batch(&mut self, id: LogIdOf<RouteGroup>, batch: RouteBatch) -> io::Result<AppliedBatch> {
        let ending: usize = batch.nodes().map(|node| self.state.read().table.sessions_on(node)).sum();
        let apply = move |state: &mut Applied| {
            state.last = Some(id);

            // Whatever changes the placement with an external store also changes this one.
            let placement = Placement::of(&state.table, StoreType::Embedded);
            let applied = state.table.apply_batch(id.index, batch);
            if Placement::of(&state.table, StoreType::Embedded) != placement {
                state.placement_index = id.index;
            }
            applied
        };
        if ending <= MAX_ENDED_UNDER_LOCK {
            return Ok(self.change(apply));
        }
        // Only this machine changes the state, so the copy misses nothing.
        let mut copy = self.state.read().clone();
        let changed = blocking::run(move || (apply(&mut copy), copy));
        let (applied, copy) = changed.await?;
        self.replace(copy);
        Ok(applied)
    }
}

/// The events of the entries that a snapshot replaces, as far as the two tables show them. Sessions that are missing in
/// the new table have ended, and a node whose state has changed may have crashed.
fn skipped(before: &RouteTable, now: &RouteTable, index: u64) -> Vec<RouteEvent> {
    let changed = now.nodes().iter().filter(|(node, state)| before.node(**node) != Some(**state));
    let mut ended: BTreeMap<NodeId, Vec<(FullJid, Route)>> = BTreeMap::new();
    // A node that starts has no sessions that could have missed something.
    if !before.nodes().is_empty() {
        ended.extend(changed.map(|(node, _)| (*node, Vec::new())));
    }
    let mut events = Vec::new();
    for (jid, route) in before.routes() {
        match now.locate(jid) {
            Some(now) if now.index == route.index => {}
            Some(_) => events.push(RouteEvent::Displaced { jid: jid.clone(), route: *route }),
            None => ended.entry(route.node).or_default().push((jid.clone(), *route)),
        }
    }
    let ended = ended.into_iter().map(|(node, sessions)| Ended { index, node, sessions, is_orderly: false });
    events.extend(ended.map(RouteEvent::Ended));
    events
}

impl TellsAnswers<RouteReplies> for RouteStateMachine {
    fn tell_answers(&mut self, answers: OwnAnswers<RouteReplies>) {
        self.answers = Some(answers);
    }
}

impl RaftStateMachine<RouteGroup> for RouteStateMachine {
    type SnapshotData = RouteSnapshot;
    type SnapshotBuilder = RouteSnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<RouteGroup>>, StoredMembershipOf<RouteGroup>)> {
        let state = self.state.read();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RouteGroup>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = entry.log_id;
            let mut origin = None;
            let AppliedBatch { replies, events } = match entry.payload {
                EntryPayload::Normal(batch) => {
                    origin = batch.origin();
                    self.apply_batch(id, batch).await?
                }
                other => self.change(|state| {
                    state.last = Some(id);
                    if let EntryPayload::Membership(membership) = other {
                        state.membership = StoredMembershipOf::<RouteGroup>::new(Some(id), membership);
                    }
                    AppliedBatch::default()
                }),
            };

            // Queue the events first, so that a task that waits for the index can rely on them.
            self.tell(events);
            self.index.send_replace(id.index);
            if let Some(answers) = &self.answers {
                answers.tell(origin, &replies);
            }
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> RouteSnapshotBuilder {
        RouteSnapshotBuilder { frozen: self.state.read().clone(), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &RouteSnapshotMeta,
        snapshot: RouteSnapshot,
    ) -> io::Result<()> {
        let table = match snapshot {
            RouteSnapshot::Table(table) => table,
            RouteSnapshot::Own(routes) => Box::new(routes.table()),
        };
        self.unread = None;
        self.snapshots.store(meta.clone(), RouteTable::clone(&table)).await?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let before = self.state.read().table.clone();
        let compared = blocking::run(move || (skipped(&before, &table, index), *table));
        let (lost, table) = compared.await?;
        self.replace(Applied {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            table,
            placement_index: index,
        });
        self.tell(lost);
        self.index.send_replace(index);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<RouteGroup, RouteSnapshot>>> {
        let snapshot = match &self.unread {
            Some(table) => RouteSnapshot::Table(Box::new(table.clone())),
            None => RouteSnapshot::Own(self.routes()),
        };
        let meta = self.snapshots.current.lock().clone();
        Ok(meta.map(|meta| SnapshotOf::<RouteGroup, RouteSnapshot> { meta, snapshot }))
    }
}

/// Creates a snapshot from a copy of the table, while entries are applied to the table.
pub struct RouteSnapshotBuilder {
    frozen: Applied,
    snapshots: Arc<Snapshots>,
}

impl RaftSnapshotBuilder<RouteGroup> for RouteSnapshotBuilder {
    type SnapshotData = RouteSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<RouteGroup, RouteSnapshot>> {
        let Applied { last, membership, table, .. } = self.frozen.clone();
        let meta = RouteSnapshotMeta { last_log_id: last, last_membership: membership };
        self.snapshots.store(meta.clone(), table.clone()).await?;
        Ok(SnapshotOf::<RouteGroup, RouteSnapshot> { meta, snapshot: RouteSnapshot::Table(Box::new(table)) })
    }
}

/// The members and the table according to the files in `dir`, which stay unchanged. They include entries that may not be committed. The log is
/// skipped if the snapshot already [has the minimum version](ClusterMetadata::has_min_version). Blocks.
pub(crate) fn read_stored(dir: &Path) -> io::Result<(BTreeMap<NodeId, Member>, RouteTable)> {
    let (snapshots, table) = Snapshots::open(dir)?;
    let meta = snapshots.current.into_inner().unwrap_or_default();
    let mut table = table.unwrap_or_default();
    let mut membership = meta.last_membership.membership().clone();

    if !table.metadata().has_min_version() {
        let first = meta.last_log_id.map_or(0, |id| id.index + 1);
        read_copy(dir, first, |entry: EntryOf<RouteGroup>| match entry.payload {
            EntryPayload::Normal(batch) => drop(table.apply_batch(entry.log_id.index, batch)),
            EntryPayload::Membership(changed) => membership = changed,
            EntryPayload::Blank => {}
        })?;
    }

    Ok((membership.nodes().map(|(node, member)| (*node, member.clone())).collect(), table))
}

/// The file of the last snapshot.
struct Snapshots {
    dir: PathBuf,
    current: Mutex<Option<RouteSnapshotMeta>>,
    /// Held while the file is written.
    writing: Mutex<()>,
    /// Closed while the disk has too little space for a snapshot.
    gate: Mutex<Gate>,
}

impl Snapshots {
    /// Also returns the table in the file.
    fn open(dir: &Path) -> io::Result<(Self, Option<RouteTable>)> {
        let (current, table) = match File::open(dir.join(FILE)) {
            Ok(file) => Some(snapshot::read(&mut BufReader::new(file))?).unzip(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (None, None),
            Err(error) => return Err(error),
        };
        let dir = dir.to_owned();
        let current = Mutex::new(current);
        Ok((Snapshots { dir, current, writing: Mutex::new(()), gate: Mutex::default() }, table))
    }

    /// Writes a snapshot to disk and makes it the current one, unless there is a later one.
    async fn store(self: &Arc<Self>, meta: RouteSnapshotMeta, table: RouteTable) -> io::Result<()> {
        let gate = self.gate.lock().clone();
        gate.opened().await;
        let own = self.clone();
        let stored = blocking::run(move || {
            let _writing = own.writing.lock();
            let covered = own.current.lock().as_ref().and_then(|current| current.last_log_id);
            if covered.is_some() && covered >= meta.last_log_id {
                return Ok(());
            }
            own.write(&meta, &table)?;
            *own.current.lock() = Some(meta);
            Ok(())
        });
        stored.await?
    }

    /// Replaces the file. After a crash, either the old or the new file is there, complete.
    fn write(&self, meta: &RouteSnapshotMeta, table: &RouteTable) -> io::Result<()> {
        let unfinished = self.dir.join(UNFINISHED_FILE);
        let mut out = BufWriter::new(File::create(&unfinished)?);
        snapshot::write(&mut out, meta, table)?;
        out.flush()?;
        out.get_ref().sync_all()?;
        std::fs::rename(&unfinished, self.dir.join(FILE))?;
        File::open(&self.dir)?.sync_all()
    }
}

/// Writes tables to files and reads them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouteSpool;

#[async_trait]
impl Spool<RouteGroup> for RouteSpool {
    type Data = RouteSnapshot;

    const FILE: Option<&'static str> = Some(FILE);

    async fn write(
        &self,
        snapshot: SnapshotOf<RouteGroup, RouteSnapshot>,
        file: SpoolFile,
    ) -> io::Result<(RouteSnapshotMeta, SpoolFile)> {
        let (meta, table) = match snapshot.snapshot {
            RouteSnapshot::Table(table) => (snapshot.meta, *table),
            RouteSnapshot::Own(routes) => {
                let Applied { last, membership, table, .. } = routes.state.read().clone();
                (RouteSnapshotMeta { last_log_id: last, last_membership: membership }, table)
            }
        };
        let written = blocking::run(move || {
            let mut out = BufWriter::new(file);
            snapshot::write(&mut out, &meta, &table)?;
            Ok((meta, out.into_inner()?))
        });
        written.await?
    }

    async fn read(&self, path: PathBuf, _: Progress) -> io::Result<RouteSnapshot> {
        let read = blocking::run(move || {
            let (_, table) = snapshot::read(&mut BufReader::new(File::open(&path)?))?;
            std::fs::remove_file(path)?;
            Ok(RouteSnapshot::Table(Box::new(table)))
        });
        read.await?
    }
}
