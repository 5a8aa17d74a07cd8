//! Ends the group memberships and subscriptions that cross the boundary of a newly isolated domain.
//!
//! Routing does not depend on this job, and rooms remove their occupants themselves. Without it, clients would keep showing
//! contacts that they cannot reach. Its progress is not stored, because the setting can also change while the server is stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_modules::groups;
use althing_modules::pubsub::domains::end_separated_subscriptions;
use althing_modules::roster::contacts;
use althing_proto::jid::BareJid;
use althing_storage::{
    GetGroupMembers, GetRosterItem, GroupName, ListAccounts, ListGroups, LoadOwnRoster, LoadRoster,
};

/// How often the configuration is checked for newly isolated domains.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let mut done = BTreeSet::new();
    let round = async || separate_new_domains(&node, &mut done).await;
    Job::new("isolation", CHECK_INTERVAL, Scope::OneNode).run(&node, round).await;
}

async fn separate_new_domains(node: &Arc<NodeContext>, done: &mut BTreeSet<String>) -> anyhow::Result<Next> {
    let config = Arc::clone(&node.config());
    done.retain(|domain| config.is_isolated(domain));
    let is_due = |domain: &&String| config.is_isolated(domain) && !done.contains(*domain);
    let due: Vec<&String> = config.xmpp.domains.iter().filter(is_due).collect();
    if due.is_empty() {
        return Ok(Next::Interval);
    }
    leave_mixed_groups(node).await?;
    for service in config.xmpp.domains.iter().filter_map(|domain| config.pubsub_service(domain)) {
        end_separated_subscriptions(node, &BareJid::new(&service)?).await?;
    }
    for domain in due {
        separate_accounts(node, domain).await?;
        info!(domain, "an isolated domain has no subscriptions with other domains left");
        done.insert(domain.clone());
    }
    Ok(Next::Interval)
}

/// Removes the users of isolated domains from server-wide groups that span several domains.
async fn leave_mixed_groups(node: &Arc<NodeContext>) -> anyhow::Result<()> {
    let all = node.storage.list(ListGroups { after: None, limit: u64::MAX }).await?;
    for group in all.iter().filter(|group| GroupName::from_key(&group.name).domain.is_none()) {
        let members =
            node.storage.ask(GetGroupMembers { name: group.name.clone() }).await?.unwrap_or_default();
        if !members.array_windows().any(|[first, second]| node.separates(&first.user, &second.user)) {
            continue;
        }
        let staying = members.into_iter().filter(|member| !member.is_leaving).map(|member| member.user);
        let staying = staying.filter(|user| !node.config().is_isolated(user.domain().as_str())).collect();
        groups::set_members(node, &group.name, &staying).await?;
        warn!(
            roster_group = group.name,
            "users of an isolated domain were removed from a group with other domains"
        );
    }
    Ok(())
}

async fn separate_accounts(node: &Arc<NodeContext>, domain: &str) -> anyhow::Result<()> {
    let mut after = None;
    loop {
        let mut page = node.storage.ask(ListAccounts::of(domain, after.as_ref(), usize::MAX)).await?;
        for user in &page.rows {
            cancel_contacts(node, user).await?;
            end_separated_subscriptions(node, user).await?;
        }
        if !page.more {
            return Ok(());
        }
        after = page.rows.pop();
    }
}

async fn cancel_contacts(node: &Arc<NodeContext>, user: &BareJid) -> anyhow::Result<()> {
    // The full roster of a group member would repeat the whole group for each account.
    let stored: Vec<BareJid> = match node.storage.ask(LoadOwnRoster { owner: user.clone() }).await? {
        Some(own) => own.stored_contacts().cloned().collect(),
        None => {
            let roster = node.storage.ask(LoadRoster { owner: user.clone() }).await?;
            roster.items.into_iter().map(|item| item.jid).collect()
        }
    };
    for contact in stored.into_iter().filter(|contact| node.separates(user, contact)) {
        if let Some(item) = node.storage.ask(GetRosterItem { owner: user.clone(), contact }).await? {
            contacts::cancel(node, user, &item).await?;
        }
    }
    Ok(())
}
