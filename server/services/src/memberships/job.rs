//! The rounds over all people of a domain with a provider. They also report the accounts that the provider cannot reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use althing_base::config::OidcSource;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::routing::bots;
use althing_storage::StorageError;

use super::{Options, ReconcileError, Sources};
use crate::conditions::{self, Condition, Severity, Topic};
use crate::sign_on::unlinked;

/// How soon a changed mapping is noticed.
const TICK: Duration = Duration::from_secs(1);
/// Maximum time between two rounds. A shorter `refresh_interval_s` applies too.
const MAX_ROUND_INTERVAL: Duration = Duration::from_mins(10);
/// Maximum time between two rounds while there is a condition, so that it clears soon after its fix.
const RECHECK_INTERVAL: Duration = Duration::from_mins(1);

/// The last round of a domain.
struct LastRound {
    settings: OidcSource,
    next_at: Instant,
    conditions: Vec<Condition>,
}

/// Runs until it is dropped. It does not use the store unless a domain has a provider.
pub async fn run(node: Arc<NodeContext>) {
    let mut rounds = BTreeMap::<String, LastRound>::new();
    let round = async || {
        // Bots would count as unlinked accounts.
        let is_runner = Scope::OneNode.includes(&node) && bots::are_known(&node);
        let mut sources = node.config().sources.oidc.clone();
        sources.retain(|source| is_runner && node.serves(&source.domain));
        rounds.retain(|_, last| last.next_at > Instant::now() && sources.contains(&last.settings));
        for settings in sources {
            if !rounds.contains_key(&settings.domain) {
                rounds.insert(settings.domain.clone(), Box::pin(run_round(&node, settings)).await?);
            }
        }
        conditions::set(
            &node,
            Topic::People,
            rounds.values().flat_map(|last| last.conditions.clone()).collect(),
        );
        Ok(Next::Interval)
    };
    // With `Scope::OneNode`, a former runner would keep its conditions.
    Job::new("memberships", TICK, Scope::EveryNode).run(&node, round).await;
}

async fn run_round(node: &Arc<NodeContext>, settings: OidcSource) -> Result<LastRound, StorageError> {
    let mut conditions = Vec::from_iter(Box::pin(reconcile_domain(node, &settings.domain)).await?);
    conditions.extend(Box::pin(unlinked::find_condition(node, &settings)).await?);
    let longest = if conditions.is_empty() { MAX_ROUND_INTERVAL } else { RECHECK_INTERVAL };
    let next_at = Instant::now() + longest.min(Duration::from_secs(settings.refresh_interval_s));
    Ok(LastRound { settings, next_at, conditions })
}

async fn reconcile_domain(node: &Arc<NodeContext>, domain: &str) -> Result<Option<Condition>, StorageError> {
    if Sources::mapped(node, domain).mapping.is_empty() {
        return Ok(None);
    }

    let mut sources = Sources::of_domain(node, domain).await?;
    sources.expect_directory(node, domain).await?;
    let options = Options { is_forced: false, creates_room: false, rereads_people: true };
    let mut problems = Vec::new();
    let mut has_changed = false;
    for target in BTreeSet::from_iter(sources.mapping.keys().cloned()) {
        match Box::pin(sources.reconcile(node, &target, options)).await {
            Ok(reconciled) => {
                has_changed |= reconciled.changed > 0;
                problems.extend(reconciled.refused.first().map(|user| {
                    format!("{user} is not in {target}, because it is full or the user has too many groups")
                }));
            }
            Err(ReconcileError::Storage(error)) => return Err(error),
            Err(ReconcileError::NoMembers) => {
                problems.push(format!("{target} keeps its members, because nobody is in any mapped group"));
            }
            Err(error) => problems.push(format!("{target}: {error}")),
        }
    }

    if has_changed {
        info!(domain, "memberships updated from the provider's groups");
    }
    Ok(problems.first().map(|problem| {
        let summary = format!("The provider's groups of {domain} are not fully applied: {problem}.");
        let fix = "Check the group names in rooms and roster_groups of sources.oidc; `althing check sso` shows a person's \
                   groups. If the groups really are empty, remove the members yourself.";
        Condition::new(Topic::People, Severity::Warning, summary, fix).about(format!("{domain}/groups"))
    }))
}
