//! Stores the time and the last presence when a client logs out. Logouts that arrive during a write are stored together, so a
//! node that loses thousands of clients at once needs only a few writes.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use althing_base::metrics::Dropped;
use althing_cluster::boxed;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::Stanza;
use althing_proto::time::Timestamp;
use althing_storage::{Logout, MAX_LOGOUT_BYTES, NoteLogouts};

use crate::core::context::NodeContext;
use crate::core::timers::scaled;

/// Maximum number of accounts with a logout that is not stored yet. If the store does not answer, later ones are discarded.
const MAX_WAITING: usize = if cfg!(test) { 5_000 } else { 65_536 };

/// How many sessions of a lost node are recorded at a time.
const LOST_SESSIONS_PER_BATCH: usize = 4_096;

/// Maximum size of the presences in these logouts, in bytes.
const MAX_WAITING_BYTES: usize = if cfg!(test) { 1 << 20 } else { 128 << 20 };

/// Longest presence that is stored: twice of what a client may broadcast. The limit only ensures that each logout fits into
/// one write.
const MAX_PRESENCE_BYTES: usize = 32 << 10;

/// How long the end of a session waits until its logout is stored. Contacts that are notified then can already ask for its time.
const RECORD_TIMEOUT: Duration = Duration::from_millis(250);

impl NodeContext {
    /// The logouts that are not stored yet.
    pub fn logouts(&self) -> &Logouts {
        self.state()
    }
}

/// The logouts of one node that are not stored yet.
#[derive(Debug, Default)]
pub struct Logouts {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waiting: HashMap<BareJid, Waiting>,
    /// The size of their presences.
    bytes: usize,
    /// Whether a task is writing. It continues until nothing is left.
    writing: bool,
}

#[derive(Debug)]
struct Waiting {
    at: Timestamp,
    presence: Bytes,
    /// Notified when the logout is stored.
    done: Vec<oneshot::Sender<()>>,
}

/// The logout of the session `jid`, with its last unavailable presence.
pub fn logout(jid: &FullJid, at: Timestamp, last: &Stanza) -> Logout {
    let mut presence = last.to_standalone();
    if presence.len() > MAX_PRESENCE_BYTES {
        tracing::warn!(%jid, bytes = presence.len(), "the last presence is too large and is stored without content");
        presence = althing_base::rules::known_presences::unavailable(jid, jid.to_bare()).to_standalone();
    }
    Logout { user: jid.to_bare(), at, presence: presence.into() }
}

impl Logouts {
    /// Records `logout`. Of several for one account, only the latest is stored. The future is complete when the logout is stored
    /// or discarded. The caller need not wait for it.
    pub fn note(node: &Arc<NodeContext>, logout: Logout) -> impl Future<Output = ()> + Send + use<> {
        let (done, recorded) = oneshot::channel();
        let starts_writer = {
            let mut state = node.logouts().state.lock();
            let state = &mut *state;
            let is_full = state.waiting.len() >= MAX_WAITING && !state.waiting.contains_key(&logout.user)
                || state.bytes + logout.presence.len() > MAX_WAITING_BYTES;
            if is_full {
                node.metrics.dropped(Dropped::LogoutsFull);
                false
            } else {
                let Logout { user, at, presence } = logout;
                let new = || Waiting { at, presence: Bytes::new(), done: Vec::new() };
                let waiting = state.waiting.entry(user).or_insert_with(new);
                if at >= waiting.at {
                    state.bytes = state.bytes - waiting.presence.len() + presence.len();
                    waiting.at = at;
                    waiting.presence = presence;
                }
                waiting.done.push(done);
                !std::mem::replace(&mut state.writing, true)
            }
        };

        if starts_writer {
            boxed::spawn(node.begin_write().during(node.restarting("logouts", write)));
        }
        async move {
            // An error means that the logout was discarded.
            let _ = recorded.await;
        }
    }

    /// Removes the logouts for the next write.
    fn take(&self) -> Option<(Vec<Logout>, Vec<oneshot::Sender<()>>)> {
        let mut state = self.state.lock();
        let mut logouts = Vec::new();
        let mut done = Vec::new();
        let mut bytes = 0;
        let fitting = |(user, waiting): (&BareJid, &Waiting)| {
            bytes += Logout { user: user.clone(), at: waiting.at, presence: waiting.presence.clone() }.size();
            (bytes <= MAX_LOGOUT_BYTES).then(|| user.clone())
        };
        let users: Vec<BareJid> = state.waiting.iter().map_while(fitting).collect();
        for user in users {
            if let Some(waiting) = state.waiting.remove(&user) {
                state.bytes -= waiting.presence.len();
                logouts.push(Logout { user, at: waiting.at, presence: waiting.presence });
                done.extend(waiting.done);
            }
        }
        if logouts.is_empty() {
            state.writing = false;
            return None;
        }
        Some((logouts, done))
    }
}

/// Writes until no logouts are left. Those that arrive during a write are stored by the next one.
async fn write(node: Arc<NodeContext>) {
    while let Some((logouts, done)) = node.logouts().take() {
        let sessions = logouts.len();
        if let Err(error) = node.storage.run(NoteLogouts { logouts }).await {
            tracing::warn!(%error, sessions, "cannot store logout times: last activity may be outdated");
        }
        for done in done {
            let _gone = done.send(());
        }
    }
}

/// Stores the logout of a client before its contacts are notified, because they may ask for its time. Waits for `RECORD_TIMEOUT` at
/// most.
pub(crate) async fn note_first(node: &Arc<NodeContext>, logout: Logout) {
    let _ = timeout(scaled(RECORD_TIMEOUT), Logouts::note(node, logout)).await;
}

/// Stores the logout of a session that ends, if its account has no other session, and then removes the route. A successor that
/// binds meanwhile therefore finds this session and waits for its end. `logout` is `None` if nobody may know of the end.
pub async fn unbind(node: &Arc<NodeContext>, jid: &FullJid, index: BindIndex, logout: Option<Logout>) {
    let alone = |logout: &Logout| {
        let mut alone = true;
        node.routes.visit_account(&logout.user, &mut |_, route| alone &= route.index == index);
        alone
    };
    let mut unrecorded = logout;
    if let Some(logout) = unrecorded.take_if(|logout| alone(logout)) {
        note_first(node, logout).await;
    }
    if let Err(error) = node.routes.unbind(jid, index).await {
        tracing::debug!(%jid, %error, "cannot remove the session's route");
    }
    // The other sessions may have ended meanwhile. If two end at the same time, the last one to be removed from the table sees no
    // other.
    if let Some(logout) = unrecorded.take_if(|logout| alone(logout)) {
        drop(Logouts::note(node, logout));
    }
    let user = jid.to_bare();
    node.modules.modules().for_each(|module| module.on_session_end(node, &user));
}

/// Stores the logouts of sessions that were lost with their node. The first node that is up does this for all.
pub(crate) fn note_lost(node: &Arc<NodeContext>, lost: Vec<FullJid>) {
    if node.routes.first_up() != Some(node.node_id) {
        return;
    }

    let now = node.now();
    let node = Arc::clone(node);
    boxed::spawn(async move {
        for lost in lost.chunks(LOST_SESSIONS_PER_BATCH) {
            let left = lost.iter().filter(|jid| node.routes.locate_account(&jid.to_bare()).is_empty());
            let last = |jid: &FullJid| althing_base::rules::known_presences::unavailable(jid, jid.to_bare());
            let recorded = left.map(|jid| Logouts::note(&node, logout(jid, now, &last(jid))));
            futures_util::future::join_all(recorded.collect::<Vec<_>>()).await;
        }
    });
}

#[cfg(test)]
mod tests {
    use althing_storage::GetLogout;

    use super::*;

    fn jid(number: usize) -> FullJid {
        FullJid::new(&format!("u{number}@localhost/r")).unwrap()
    }

    fn left(number: usize, at: u64) -> Logout {
        let last = althing_base::rules::known_presences::unavailable(&jid(number), jid(number).to_bare());
        logout(&jid(number), Timestamp::from_millis(at), &last)
    }

    /// P5: if a node loses five thousand clients, their logouts are stored in a few writes.
    #[actix_rt::test]
    async fn p5_a_mass_disconnect_is_a_few_changes() {
        const CLIENTS: usize = 5_000;
        let registry = prometheus::Registry::new();
        let metrics = althing_base::metrics::NodeMetrics::register(&registry, "node-0").unwrap();
        let mut node = crate::testing::context();
        node.storage = node.storage.metered(Arc::new(metrics.clone()));
        let node = Arc::new(node);
        for number in 0..CLIENTS {
            node.has_account(&jid(number).to_bare()).await;
        }
        let writes = |registry: &prometheus::Registry| {
            let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
            let count = "althing_storage_duration_seconds_count{op=\"write\"} ";
            text.lines().find_map(|line| line.strip_prefix(count)).unwrap().parse::<usize>().unwrap()
        };
        let before = writes(&registry);
        let recorded: Vec<_> = (0..CLIENTS).map(|number| Logouts::note(&node, left(number, 7))).collect();
        futures_util::future::join_all(recorded).await;
        let made = writes(&registry) - before;
        assert!(made <= 20, "{made} changes");
        for number in [0, CLIENTS / 2, CLIENTS - 1] {
            let last = node.storage.ask(GetLogout { user: jid(number).to_bare() }).await.unwrap().unwrap();
            assert_eq!(last, left(number, 7));
        }
    }

    #[actix_rt::test]
    async fn of_several_of_an_account_the_latest_counts() {
        let node = Arc::new(crate::testing::context());
        node.has_account(&jid(1).to_bare()).await;
        let recorded = [Logouts::note(&node, left(1, 9)), Logouts::note(&node, left(1, 8))];
        futures_util::future::join_all(recorded).await;
        let last = node.storage.ask(GetLogout { user: jid(1).to_bare() }).await.unwrap().unwrap();
        assert_eq!(last.at, Timestamp::from_millis(9));
    }

    #[actix_rt::test]
    async fn what_waits_is_bounded() {
        let node = Arc::new(crate::testing::context());
        let recorded: Vec<_> =
            (0..MAX_WAITING + 9).map(|number| Logouts::note(&node, left(number, 7))).collect();
        assert_eq!(node.logouts().state.lock().waiting.len(), MAX_WAITING);
        futures_util::future::join_all(recorded).await;
        assert!(node.logouts().state.lock().waiting.is_empty());
    }

    /// P5: a session that is lost with its node counts as logged out, unless the account has another session.
    #[actix_rt::test]
    async fn p5_who_is_lost_with_a_node_has_left() {
        let node = Arc::new(crate::testing::context());
        for number in 1..3 {
            node.has_account(&jid(number).to_bare()).await;
        }
        node.routes.bind(&FullJid::new("u2@localhost/elsewhere").unwrap()).await.unwrap();
        note_lost(&node, vec![jid(1), jid(2)]);
        let last = async |number| node.storage.ask(GetLogout { user: jid(number).to_bare() }).await.unwrap();
        while last(1).await.is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!(last(2).await, None);
    }

    fn with_status(number: usize, bytes: usize) -> Logout {
        let xml = format!("<presence type='unavailable'><status>{}</status></presence>", "x".repeat(bytes));
        logout(&jid(number), Timestamp::from_millis(1), &Stanza::from_own(xml.as_bytes()).unwrap())
    }

    #[test]
    fn each_presence_that_a_client_may_send_is_kept_and_each_logout_fits_into_a_write() {
        assert!(with_status(1, 16 << 10).presence.len() > 16 << 10);
        assert!(with_status(1, MAX_LOGOUT_BYTES).size() < MAX_LOGOUT_BYTES);
    }

    #[actix_rt::test]
    async fn the_bytes_that_wait_are_bounded() {
        let node = Arc::new(crate::testing::context());
        let recorded: Vec<_> =
            (0..100).map(|number| Logouts::note(&node, with_status(number, 16_000))).collect();
        assert_eq!(node.logouts().state.lock().waiting.len(), MAX_WAITING_BYTES / 16_000);
        futures_util::future::join_all(recorded).await;
        assert_eq!(node.logouts().state.lock().bytes, 0);
    }
}
