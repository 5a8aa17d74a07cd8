//! Ends the sessions of login tokens when their API key is revoked.
//!
//! A revocation first removes the key from the store, and then asks all nodes to check their sessions. A session that begins or
//! moves in between reads the key after it is registered, and ends itself. A periodic job covers a node that misses the request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tracing::{info, warn};

use althing_cluster::boxed;
use althing_cluster::task::EndKeySessions;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::session::handle::{EndReason, SessionHandle};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{GetApiKey, StorageError};

/// The interval of the periodic check.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a node waits for its sessions to end. Slower ones finish in the background.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether `key` names an API key that was revoked together with its sessions.
///
/// # Errors
/// The error of the store.
async fn is_revoked(node: &NodeContext, key: Option<u64>) -> Result<bool, StorageError> {
    match key {
        Some(id) => Ok(node.storage.ask(GetApiKey { id }).await?.is_none()),
        None => Ok(false),
    }
}

/// Asks all nodes to end the sessions of revoked keys, and waits for them.
pub(crate) async fn end_everywhere(node: &NodeContext) {
    let task = EndKeySessions {};
    for (member, reply) in node.links.request_each(node.nodes_up(), &task, RESPONSE_TIMEOUT).await {
        let error = match reply {
            Ok(Err(error)) => error,
            Ok(Ok(())) => continue,
            Err(error) => error.to_string(),
        };
        warn!(
            member = node.links.name(member),
            error, "sessions of a revoked API key will end at the node's next check"
        );
    }
}

/// Ends this node's sessions of revoked keys.
///
/// # Errors
/// The error of the store.
pub async fn end_here(node: &NodeContext) -> Result<(), StorageError> {
    let mut by_key = BTreeMap::<u64, Vec<Arc<SessionHandle>>>::new();
    for session in node.sessions.all() {
        if let Some(key) = session.rights.key {
            by_key.entry(key).or_default().push(session);
        }
    }
    let mut ending = Vec::new();
    for (key, sessions) in by_key {
        if is_revoked(node, Some(key)).await? {
            info!(sessions = sessions.len(), "ending the sessions of a revoked API key");
            for session in sessions {
                let error = StreamError::new(StreamCondition::NotAuthorized, "the login token was revoked");
                ending.push(boxed::spawn(async move { session.end(EndReason::Error(error)).await }));
            }
        }
    }
    let _ = timeout(END_TIMEOUT, join_all(ending)).await;
    Ok(())
}

/// Checks this node's sessions periodically. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    let round = async || Ok(end_here(&node).await.map(|()| Next::Interval)?);
    Job::new("key_sessions", CHECK_INTERVAL, Scope::EveryNode).run(&node, round).await;
}
