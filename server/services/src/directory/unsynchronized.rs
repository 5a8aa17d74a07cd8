//! Ends the sessions of users whom a source without synchronization no longer accepts, or whose password it has replaced.
//!
//! Each node asks about the users of its own sessions, one at a time. Accounts stay enabled, because only a synchronization
//! would enable them again after a mistake in the source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::info;

use althing_cluster::routes::BindIndex;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::sign_on;
use althing_engine::auth::sources::{Source, StepResult, password_changes, source_of};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::session::handle::{EndReason, SessionHandle};
use althing_proto::jid::BareJid;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{PushSelection, StorageError};

use super::accounts::are_too_many;

/// The delay between two passes over all sessions.
const PASS_INTERVAL: Duration = Duration::from_mins(1);
/// The delay after each request to a source.
const REQUEST_DELAY: Duration = Duration::from_millis(200);

/// Checks this node's sessions periodically. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    let round = async || Ok(Box::pin(check_sessions(&node)).await.map(|()| Next::Interval)?);
    Job::cleanup("source_sessions", PASS_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// The source that can tell whether `user` still exists, unless a synchronization asks it.
fn unsynchronized_source(node: &NodeContext, user: &BareJid) -> Option<Arc<Source>> {
    let domain = user.domain().as_str();
    let is_synchronized = node.config().sources.synchronized().any(|(source, _)| source.domain == domain);
    // No source knows the user of an anonymous login.
    if is_synchronized || !allows(node, user, Ability::Persist) {
        return None;
    }
    source_of(node, user).filter(|source| source.has_lookups())
}

/// Whether the source has a say about the session. It has none about login tokens, or about the credentials of single sign-on.
fn depends_on_source(node: &NodeContext, session: &SessionHandle) -> bool {
    let has_used_password = session.client().and_then(|connection| connection.grant?.stamp).is_some();
    !session.rights.is_of_token() && (has_used_password || !sign_on::applies_to(node, &session.jid.to_bare()))
}

async fn check_sessions(node: &Arc<NodeContext>) -> Result<(), StorageError> {
    if !node.config().sources.has_lookups() {
        return Ok(());
    }
    let select = |session: Arc<SessionHandle>| {
        let user = session.jid.to_bare();
        let is_checked = unsynchronized_source(node, &user).is_some() && depends_on_source(node, &session);
        is_checked.then_some((user, session.index))
    };
    let mut by_user = BTreeMap::<BareJid, Vec<BindIndex>>::new();
    for (user, index) in node.sessions.filter_map(select).await {
        by_user.entry(user).or_default().push(index);
    }

    let mut failing_domains = BTreeSet::new();
    let mut leavers = Vec::new();
    for (user, sessions) in &by_user {
        let domain = user.domain().as_str();
        let Some(source) = unsynchronized_source(node, user) else { continue };
        if failing_domains.contains(domain) {
            continue;
        }
        match source.find_password_time(node, user).await {
            Ok(time) if source.is_directory() => {
                password_changes::note(node, &[(user, time)]).await?;
            }
            Ok(_) => {}
            Err(step) if step.result == StepResult::Refused => {
                info!(jid = %user, reason = step.name.as_str(), "ending sessions: the account source refuses the user");
                end_sessions(node, sessions).await;
                leavers.push(user);
            }
            // An outage ends nothing, and the request has reported it.
            Err(_) => {
                failing_domains.insert(domain);
            }
        }
        sleep(REQUEST_DELAY).await;
    }

    // After a mistake in the source, phones without a registration would stay silent until their users open the app.
    if !are_too_many(leavers.len(), by_user.len()) {
        for user in leavers {
            if !sign_on::applies_to(node, user) {
                node.storage.remove_push_registrations(user, PushSelection::All).await?;
            }
        }
    }
    Ok(())
}

async fn end_sessions(node: &NodeContext, sessions: &[BindIndex]) {
    for index in sessions {
        if let Some(session) = node.sessions.get(*index) {
            let error = StreamError::new(StreamCondition::NotAuthorized, "the user is removed or locked");
            session.end(EndReason::Error(error)).await;
        }
    }
}
