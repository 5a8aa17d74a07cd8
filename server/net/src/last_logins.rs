//! Stores the time of each account's last login, for operators. No login waits for this, and many are stored in one write.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;

use althing_engine::core::activity::Busy;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{MAX_ACCOUNTS_AT_ONCE, NoteLogins};

/// How long logins are collected after a write.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The logins of this node that are not stored yet: at most one for each account.
#[derive(Default)]
pub(crate) struct LastLogins {
    pending: Mutex<HashMap<BareJid, (Timestamp, Busy)>>,
    has_pending: Notify,
}

/// Records that `user` has logged in now.
pub(crate) fn record(node: &NodeContext, user: &BareJid) {
    let logins = node.state::<LastLogins>();
    logins.pending.lock().insert(user.clone(), (node.now(), node.begin_write()));
    logins.has_pending.notify_one();
}

/// Stores the recorded logins, until the task is dropped. Those that the store does not accept are discarded.
pub async fn run(node: Arc<NodeContext>) {
    let logins = node.state::<LastLogins>();
    loop {
        logins.has_pending.notified().await;
        let taken = std::mem::take(&mut *logins.pending.lock());
        let (pending, busy): (Vec<_>, Vec<_>) =
            taken.into_iter().map(|(user, (at, busy))| ((user, at), busy)).unzip();
        for some in pending.chunks(MAX_ACCOUNTS_AT_ONCE) {
            if let Err(error) = node.storage.run_unhurried(NoteLogins { logins: some.to_vec() }).await {
                warn!(%error, "cannot store login times: the last login of some accounts is outdated");
                break;
            }
        }
        drop(busy);
        sleep(WRITE_INTERVAL).await;
    }
}
