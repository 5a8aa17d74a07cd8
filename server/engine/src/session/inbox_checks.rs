//! After the crash of a node, each session has to find out whether that node has stored messages for it without notifying it.
//! One query answers this for many accounts, and pauses between the queries leave the store time for other work.
//! Sessions with a connection come first, because their users wait.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::warn;

use althing_proto::jid::BareJid;
use althing_storage::{GetMailboxes, MAX_MAILBOXES, Mailbox};

use super::delivery::STORE_RETRY_DELAY;
use crate::core::context::NodeContext;

/// The pause before a query is as long as the previous query took, within these limits. Sessions that ask meanwhile share it.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The sessions of one account that wait for an answer.
type Waiters = Vec<oneshot::Sender<Mailbox>>;

/// The checks of this node's sessions that wait for the next query. A session has one check at a time.
#[derive(Debug, Default)]
pub(crate) struct InboxChecks(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waiting: HashMap<BareJid, Waiters>,
    /// The checks of sessions without a connection.
    sleeping: HashMap<BareJid, Waiters>,
    /// Whether a task sends the queries.
    is_running: bool,
}

impl InboxChecks {
    /// Removes the accounts of the next query. `None` if there are none, so that the task ends.
    fn take(&self) -> Option<(Vec<BareJid>, Vec<Waiters>)> {
        let mut state = self.0.lock();
        if state.waiting.is_empty() && state.sleeping.is_empty() {
            // This also frees the memory of the maps.
            *state = State::default();
            return None;
        }
        let next = if state.waiting.is_empty() { &mut state.sleeping } else { &mut state.waiting };
        Some(next.extract_if(|_, _| true).take(MAX_MAILBOXES).unzip())
    }

    /// Adds the accounts of a failed query again, without the sessions that have ended.
    fn put_back(&self, users: Vec<BareJid>, waiters: Vec<Waiters>) {
        let mut state = self.0.lock();
        for (user, waiters) in users.into_iter().zip(waiters) {
            state.waiting.entry(user).or_default().extend(waiters);
        }
        state.waiting.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.is_closed());
            !waiters.is_empty()
        });
    }
}

/// Reads the mailbox of an account, by a query that begins after this call. The query is repeated until the store answers, so the
/// receiver fails only if the node stops.
pub(crate) fn check(
    node: &Arc<NodeContext>,
    user: &BareJid,
    is_detached: bool,
) -> oneshot::Receiver<Mailbox> {
    let (waiter, mailbox) = oneshot::channel();
    let mut state = node.state::<InboxChecks>().0.lock();
    let checks = if is_detached { &mut state.sleeping } else { &mut state.waiting };
    checks.entry(user.clone()).or_default().push(waiter);
    if !std::mem::replace(&mut state.is_running, true) {
        node.spawn_critical("inbox_checks", run(Arc::clone(node)));
    }
    mailbox
}

/// Sends one query at a time until no session waits.
async fn run(node: Arc<NodeContext>) {
    let checks = node.state::<InboxChecks>();
    let mut pause = MIN_PAUSE;
    loop {
        sleep(pause).await;
        let Some((users, waiters)) = checks.take() else { return };
        let began = Instant::now();
        match node.storage.ask(GetMailboxes { users: users.clone() }).await {
            Ok(mailboxes) => {
                pause = began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE);
                for (waiters, mailbox) in waiters.into_iter().zip(mailboxes) {
                    for waiter in waiters {
                        // The session may have ended.
                        let _ = waiter.send(mailbox);
                    }
                }
            }
            Err(error) => {
                warn!(%error, "cannot check the store for new messages, so they may arrive late; retrying");
                pause = STORE_RETRY_DELAY;
                checks.put_back(users, waiters);
            }
        }
    }
}
