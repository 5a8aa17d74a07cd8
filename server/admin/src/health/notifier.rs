//! The background task that watches the conditions and records their changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use althing_base::config::Backend;
use althing_engine::core::context::NodeContext;
use althing_services::state_file;

use super::debounce::{Debounce, POLL_INTERVAL};
use super::exchange::{self, state};
use super::ledger::{Ledger, Step};
use super::report::Survey;
use super::{capacity, delivery, history, local, slowness};
use crate::operations::Operations;

/// A node becomes a candidate if no better one has polled it for this long.
const TAKEOVER_DELAY: Duration = Duration::from_secs(15);
/// A candidate begins to deliver with this poll. By then its rivals have yielded, and it knows their last deliveries.
const ELECTION_POLLS: u32 = 3;
/// The node's copy of the ledger, in the data directory.
const LEDGER_FILE: &str = "notifications.json";
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the metric current, and sends the notifications while this node is the notifier. Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    // Separate loops, so that a stalled store, endpoint or disk delays nothing else.
    tokio::join!(
        Box::pin(watch(&node)),
        Box::pin(persist(&node)),
        Box::pin(history::persist(&node)),
        Box::pin(slowness::watch(&node)),
        Box::pin(capacity::watch_connections(&node)),
        Box::pin(delivery::send_chats(&node)),
        Box::pin(delivery::send_requests(&node)),
        Box::pin(delivery::watch_recipients(&node)),
    );
}

async fn watch(node: &NodeContext) {
    let mut debounce = Debounce::default();
    let mut polls = 0_u32;
    let is_outranked = || state(node).outranked_at.is_some_and(|at| at.elapsed() < TAKEOVER_DELAY);
    let Ok(operations) = Operations::of(node) else { return };

    loop {
        if is_outranked() {
            let is_informed = state(node).is_informed;
            if is_informed {
                let is_serving = local::evaluate(&operations).is_serving;
                state(node).has_served |= is_serving;
            } else {
                // The journal needs the conditions of all nodes, and the notifier does not pass them on.
                Box::pin(exchange::read(&operations)).await;
            }
            (debounce, polls) = (Debounce::default(), 0);
        } else {
            match exchange::poll(&operations).await {
                Ok(_) if is_outranked() => {}
                Ok(survey) => {
                    polls = polls.saturating_add(1);
                    announce(node, &mut debounce, &survey);
                    let mut own = state(node);
                    own.is_notifier = polls >= ELECTION_POLLS || operations.members.cluster.is_none();
                    own.is_serving = survey.is_serving;
                }
                Err(error) => warn!(
                    %error,
                    "cannot poll the health of other nodes: notifications may be delayed"
                ),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn announce(node: &NodeContext, debounce: &mut Debounce, survey: &Survey) {
    let is_starting = !state(node).has_served;
    let changes = debounce.observe(survey, &state(node).ledger, is_starting);
    for (condition, step) in changes {
        let reason = condition.summary.as_str();
        match step {
            Step::Resolved => info!(reason, "health condition resolved"),
            Step::Raised | Step::Lowered => warn!(reason, "health condition needs attention"),
        }
        state(node).ledger.record(condition, step, delivery::recipients(node), node.now());
    }
}

/// Keeps the ledger across restarts, which many fixes need. Losing it only repeats notifications or omits a recovery.
async fn persist(node: &NodeContext) {
    if node.config().storage.backend == Backend::Memory {
        return;
    }

    let file = node.config().node.data_dir.join(LEDGER_FILE);
    let loaded = state_file::load::<Ledger>(&file).await;
    let mut saved = loaded.unwrap_or_else(|error| {
        warn!(
            path = %file.display(),
            %error,
            "cannot read the list of sent health notifications: some may be sent again"
        );
        Ledger::default()
    });
    state(node).ledger.merge(saved.clone(), node.now());

    let mut has_warned = false;
    loop {
        althing_cluster::tick::wait(SAVE_INTERVAL).await;
        let ledger = state(node).ledger.clone();
        if ledger == saved {
            continue;
        }

        let result = state_file::save(&file, &ledger).await;
        match result {
            Ok(()) => (saved, has_warned) = (ledger, false),
            Err(_) if has_warned => {}
            Err(error) => {
                warn!(
                    path = %file.display(),
                    %error,
                    "cannot save the list of sent health notifications: some may be resent after a restart"
                );
                has_warned = true;
            }
        }
    }
}
