//! A route log that all nodes of the process share, and the part of it that each node has applied.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};

use althing_cluster::link::Links;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::command::{Bind, Move, Priority, Unbind};
use althing_cluster::routes::{
    AppliedBatch, BindIndex, Bound, Ended, NodeState, Route, RouteBatch, RouteCommand, RouteError,
    RouteEvent, RouteReply, RouteTable, Routes,
};
use althing_proto::jid::{BareJid, FullJid};

/// The log that all nodes apply.
#[derive(Default)]
pub(crate) struct Log {
    entries: Mutex<Vec<RouteCommand>>,
    views: Mutex<Vec<Arc<View>>>,
}

impl Log {
    /// Appends a command. Every node applies it at once unless it lags. Returns the reply of the node `at`.
    pub(crate) fn append(&self, at: Option<&View>, command: impl Into<RouteCommand>) -> RouteReply {
        let mut entries = self.entries.lock();
        entries.push(command.into());
        let mut reply = RouteReply::Stale;
        for view in self.views.lock().iter() {
            if !*view.lags.lock() {
                let last = view.catch_up(&entries);
                if at.is_none_or(|at| at.node == view.node) {
                    reply = last.unwrap_or(reply);
                }
            }
        }
        reply
    }
}

/// The part of the log that one node has applied.
pub(crate) struct View {
    node: NodeId,
    log: Arc<Log>,
    table: Mutex<RouteTable>,
    applied: watch::Sender<u64>,
    lags: Mutex<bool>,
    /// Each move takes a permit.
    moves: Semaphore,
    /// While a test holds this lock, the node's ended sessions keep their routes.
    pub(crate) unbinds: tokio::sync::RwLock<()>,
    pub(crate) links: OnceLock<Arc<Links>>,
    ended: mpsc::Sender<Ended>,
    /// Losses that are counted, but not announced yet. `None` if losses are announced at once.
    untold: Mutex<Option<Vec<Ended>>>,
    losses: AtomicU64,
}

impl View {
    /// The view of a node that has not applied anything. Lost nodes are reported to `ended`.
    pub(crate) fn new(node: NodeId, log: &Arc<Log>, ended: mpsc::Sender<Ended>) -> Arc<Self> {
        let view = Arc::new(View {
            node,
            log: Arc::clone(log),
            table: Mutex::default(),
            applied: watch::Sender::new(0),
            lags: Mutex::new(false),
            moves: Semaphore::new(Semaphore::MAX_PERMITS),
            unbinds: tokio::sync::RwLock::default(),
            links: OnceLock::new(),
            ended,
            untold: Mutex::default(),
            losses: AtomicU64::new(0),
        });
        log.views.lock().push(Arc::clone(&view));
        view
    }

    fn catch_up(&self, entries: &[RouteCommand]) -> Option<RouteReply> {
        let mut last = None;
        let from = *self.applied.borrow();
        for (index, command) in (1..).zip(entries).skip(usize::try_from(from).unwrap()) {
            let batch = RouteBatch::new(vec![command.clone()]).unwrap();
            let AppliedBatch { mut replies, mut events } = self.table.lock().apply_batch(index, batch);
            let reply = replies.0.remove(0);
            if let Some(links) = self.links.get() {
                links.set_applied(index);
            }
            if let Some(RouteEvent::Ended(_)) = events.last() {
                self.losses.fetch_add(1, Ordering::SeqCst);
            }
            self.applied.send_replace(index);
            if let Some(RouteEvent::Ended(ended)) = events.pop() {
                match &mut *self.untold.lock() {
                    Some(untold) => untold.push(ended),
                    None => self.ended.try_send(ended).unwrap(),
                }
            }
            last = Some(reply);
        }
        last
    }

    /// Stops applying the log, or applies everything that is missing and continues.
    pub(crate) fn lag(&self, lags: bool) {
        let entries = self.log.entries.lock();
        *self.lags.lock() = lags;
        if !lags {
            self.catch_up(&entries);
        }
    }

    /// Delays moves that this node proposes, or lets them continue.
    pub(crate) fn hold_moves(&self, held: bool) {
        if held {
            self.moves.forget_permits(Semaphore::MAX_PERMITS);
        } else {
            self.moves.add_permits(Semaphore::MAX_PERMITS);
        }
    }

    /// Delays the announcement of losses to the sessions of this node, or announces all of them.
    pub(crate) fn hold_losses(&self, held: bool) {
        let untold = std::mem::replace(&mut *self.untold.lock(), held.then(Vec::new));
        untold.into_iter().flatten().for_each(|ended| self.ended.try_send(ended).unwrap());
    }

    fn changed(&self, index: BindIndex, command: impl Into<RouteCommand>) -> Result<(), RouteError> {
        match self.log.append(Some(self), command) {
            RouteReply::Changed => Ok(()),
            _ => Err(RouteError::Stale(index)),
        }
    }
}

#[async_trait]
impl Routes for View {
    async fn bind(&self, jid: &FullJid) -> Result<Bound, RouteError> {
        let incarnation = self.links.get().map_or(Incarnation(1), |links| links.incarnation());
        let bind = Bind { jid: jid.clone(), node: self.node, incarnation };
        match self.log.append(Some(self), bind) {
            RouteReply::Bound { index, displaced } => Ok(Bound { index, displaced }),
            other => Err(RouteError::Unavailable(format!("{other:?}"))),
        }
    }

    async fn unbind(&self, jid: &FullJid, index: BindIndex) -> Result<(), RouteError> {
        let _turn = self.unbinds.read().await;
        self.changed(index, Unbind { jid: jid.clone(), index })
    }

    async fn set_priority(
        &self,
        jid: &FullJid,
        index: BindIndex,
        priority: Option<i8>,
    ) -> Result<(), RouteError> {
        self.changed(index, Priority { jid: jid.clone(), index, priority })
    }

    async fn move_to(
        &self,
        jid: &FullJid,
        index: BindIndex,
        (node, incarnation): (NodeId, Incarnation),
    ) -> Result<BindIndex, RouteError> {
        let _turn = self.moves.acquire().await;
        match self.log.append(Some(self), Move { jid: jid.clone(), index, node, incarnation }) {
            RouteReply::Moved { index, .. } => Ok(index),
            _ => Err(RouteError::Stale(index)),
        }
    }

    fn losses(&self) -> u64 {
        self.losses.load(Ordering::SeqCst)
    }

    async fn barrier(&self) -> Result<(), RouteError> {
        let committed = self.log.entries.lock().len() as u64;
        self.wait_for(committed).await;
        Ok(())
    }

    fn locate(&self, jid: &FullJid) -> Option<Route> {
        self.table.lock().locate(jid)
    }

    fn locate_account(&self, jid: &BareJid) -> Vec<Route> {
        self.table.lock().locate_account(jid).iter().map(|(_, route)| *route).collect()
    }

    fn visit_account(&self, jid: &BareJid, see: &mut dyn FnMut(&FullJid, &Route)) {
        self.table.lock().locate_account(jid).iter().for_each(|(full, route)| see(full, route));
    }

    fn sessions(&self) -> usize {
        self.table.lock().sessions()
    }

    fn table(&self) -> RouteTable {
        self.table.lock().clone()
    }

    fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    async fn wait_for(&self, index: u64) -> bool {
        self.applied.subscribe().wait_for(|applied| *applied >= index).await.is_ok()
    }

    fn first_up(&self) -> Option<NodeId> {
        self.table.lock().first_up()
    }

    fn node_state(&self, node: NodeId) -> Option<NodeState> {
        self.table.lock().node(node)
    }
}
