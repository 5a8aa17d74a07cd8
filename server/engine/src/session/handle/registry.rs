//! The sessions of this node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use althing_base::runtime::wait;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid};

use super::SessionHandle;

/// An action for a session that has not started yet. It gets `None` if the session does not start.
pub type StartAction = Box<dyn FnOnce(Option<&Arc<SessionHandle>>) + Send>;

/// A walk over all sessions reads this many under one lock. While a bind waits for that lock, all deliveries wait too.
const SESSIONS_PER_PAGE: usize = 1_024;

/// At least this many ended sessions are remembered, which covers the seconds in which their last alerts are checked.
const MIN_REMEMBERED: usize = 20_000;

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
    /// The accounts of which a session has begun, ended, lost its connection or resumed, while `is_watched`.
    changed: Mutex<HashSet<BareJid>>,
    is_watched: AtomicBool,
    /// The latest sessions that have ended with all their alerts acknowledged, and those before them.
    confirmed: Mutex<[HashSet<BindIndex>; 2]>,
}

impl SessionRegistry {
    /// Maximum number of changed accounts that are remembered. A watcher that gets this many has to check all accounts.
    pub const MAX_CHANGED: usize = 100_000;

    /// Returns the accounts whose sessions have changed since the last call, and sets whether further changes are noted.
    pub fn take_changed(&self, is_watched: bool) -> HashSet<BareJid> {
        self.is_watched.store(is_watched, Ordering::SeqCst);
        std::mem::take(&mut *self.changed.lock())
    }

    pub(crate) fn note_change(&self, jid: &FullJid) {
        if self.is_watched.load(Ordering::SeqCst) {
            let mut changed = self.changed.lock();
            if changed.len() < Self::MAX_CHANGED {
                changed.insert(jid.to_bare());
            }
        }
    }

    /// Adds a session. Its deferred actions run before anybody else can find it, so later stanzas overtake nothing.
    pub fn insert(&self, handle: Arc<SessionHandle>) {
        let mut starting = self.starting.lock();
        starting.remove(&handle.index).into_iter().flatten().for_each(|action| action(Some(&handle)));
        self.sessions.write().insert(handle.index, Arc::clone(&handle));
        self.note_change(&handle.jid);
        self.added.notify_waiters();
    }

    /// Runs an action when a session is registered, in the order of the calls. Returns `true` for the first action that has to
    /// wait: its caller has to [cancel](Self::cancel_deferred) the actions if the session does not start.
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
    pub(crate) fn cancel_deferred(&self, index: BindIndex) {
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
        if self.get(index).is_some_and(|session| session.pressure().watch().is_confirmed()) {
            let mut confirmed = self.confirmed.lock();
            if confirmed[0].len() >= MIN_REMEMBERED {
                confirmed[1] = std::mem::take(&mut confirmed[0]);
            }
            confirmed[0].insert(index);
        }
        let removed = self.sessions.write().remove(&index);
        if let Some(session) = removed {
            self.note_change(&session.jid);
        }
        self.removed.notify_waiters();
    }

    /// Whether a session has recently ended here, and its client had acknowledged all alerts.
    pub(crate) fn has_ended_confirmed(&self, index: BindIndex) -> bool {
        self.confirmed.lock().iter().any(|sessions| sessions.contains(&index))
    }

    /// The session of the bind `index`.
    pub fn get(&self, index: BindIndex) -> Option<Arc<SessionHandle>> {
        self.sessions.read().get(&index).cloned()
    }

    pub(crate) fn contains(&self, index: BindIndex) -> bool {
        self.sessions.read().contains_key(&index)
    }

    /// All sessions, in the order of their binds. One that begins or ends meanwhile may be missing.
    pub fn all(&self) -> Vec<Arc<SessionHandle>> {
        self.pages().flatten().collect()
    }

    /// [All](Self::all) sessions: those with a connection, and those without.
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
    pub fn len(&self) -> usize {
        self.sessions.read().len()
    }

    /// Whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
