//! Reports accounts and rooms that nobody can reach, because the server does not serve their domain.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use althing_base::config::Config;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_modules::rooms::operator::list_service;
use althing_proto::jid::BareJid;
use althing_storage::{FindNextDomain, StorageError, StoredDomain};

use crate::conditions::{self, Condition, Severity, Topic};
use crate::domains;

/// How often the node checks whether its configuration has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the store is searched otherwise.
const SEARCH_INTERVAL: Duration = Duration::from_mins(10);
/// The number of rooms that are read at an unserved address.
const SAMPLED_ROOMS: usize = 20;

/// Keeps the conditions up to date. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    let mut searched: Option<(Arc<Config>, Instant)> = None;
    let round = async || {
        let config = Arc::clone(&node.config());
        if !node.lease.holds() || node.storage.engine.is_restoring() {
            searched = None;
            return Ok(Next::NotReady);
        }
        if searched
            .as_ref()
            .is_none_or(|(last, at)| !Arc::ptr_eq(last, &config) || at.elapsed() >= SEARCH_INTERVAL)
        {
            let accounts = domains_with(&node, false).await?;
            let rooms = unserved_rooms(&node, &config).await?;
            let found = describe(&config, &domains::lock(&node), &accounts, &rooms);
            conditions::set(&node, Topic::Domain, found);
            searched = Some((config, Instant::now()));
        }
        Ok(Next::Interval)
    };
    Job::new("unserved_domains", CHECK_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// The domains that have accounts, or the services that have rooms.
async fn domains_with(node: &NodeContext, of_rooms: bool) -> Result<Vec<String>, StorageError> {
    let mut found: Vec<String> = Vec::new();
    while let Some(next) = node.storage.ask(FindNextDomain { of_rooms, after: found.last().cloned() }).await?
    {
        // A key in an outdated form could be found again and again.
        if found.contains(&next) {
            break;
        }
        found.push(next);
    }
    Ok(found)
}

/// The addresses that have rooms, but no room service.
async fn unserved_rooms(node: &NodeContext, config: &Config) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for address in domains_with(node, true).await? {
        if config.rooms_host(&address).is_none() {
            // A destroyed room has rows until it is cleaned up.
            let service = BareJid::new(&address)?;
            if !Box::pin(list_service(node, None, &service, SAMPLED_ROOMS)).await?.rooms.is_empty() {
                found.push(address);
            }
        }
    }
    Ok(found)
}

/// PURE: one condition for each cause. `accounts` are the domains that have any, and `rooms` are the [`unserved_rooms`].
fn describe(
    config: &Config,
    stored: &[StoredDomain],
    accounts: &[String],
    rooms: &[String],
) -> Vec<Condition> {
    let row = |address: &str| stored.iter().find(|row| row.name == address || row.rooms == address);
    let accounts: Vec<&str> =
        accounts.iter().map(String::as_str).filter(|name| !config.serves(name)).collect();
    let rooms = rooms.iter().map(String::as_str);
    // Such an address is unserved only because rooms are turned off.
    let (disabled, rooms): (Vec<&str>, Vec<&str>) =
        rooms.partition(|name| !config.rooms.service && config.domain_of(name).is_some());
    let unknown = |names: &[&str]| {
        Vec::from_iter(names.iter().filter(|name| row(name).is_none()).map(|name| (*name).to_owned()))
    };
    let added = |is_removed: bool| {
        let has_data =
            |row: &StoredDomain| accounts.contains(&row.name.as_str()) || rooms.contains(&row.rooms.as_str());
        let rows = stored.iter().filter(|row| row.is_removed == is_removed && has_data(row));
        Vec::from_iter(rows.map(|row| row.name.clone()))
    };

    let causes = [
        (
            "accounts",
            Severity::Warning,
            unknown(&accounts),
            "Accounts cannot log in, because their domain is not served",
            "Run `althing domain add DOMAIN`. To delete the data, then run `althing domain remove DOMAIN --purge`.",
        ),
        (
            "rooms",
            Severity::Warning,
            unknown(&rooms),
            "Rooms are unreachable, because no domain has their address",
            "Set `rooms` to the address in the domain's xmpp.hosts entry, and run `althing reload`. If the domain \
             is not served, run `althing domain add DOMAIN --rooms ADDRESS`.",
        ),
        (
            "refused",
            Severity::Warning,
            added(false),
            "Accounts or rooms are unreachable, because an added domain conflicts with the configuration",
            "Compare `althing domain list` with the configuration, correct it, and run `althing reload`.",
        ),
        (
            "removed",
            Severity::Notice,
            added(true),
            "The data of removed domains is kept",
            "Serve it with `althing domain add DOMAIN`, or delete it with `althing domain remove DOMAIN --purge`.",
        ),
        (
            "rooms_disabled",
            Severity::Notice,
            Vec::from_iter(disabled.into_iter().map(str::to_owned)),
            "Rooms are unreachable, because the room service is off",
            "Set rooms.service to true, and run `althing reload`.",
        ),
    ];

    let mut found = Vec::new();
    for (subject, severity, names, problem, fix) in causes {
        if !names.is_empty() {
            let summary = format!("{problem}: {}.", names.join(", "));
            found.push(Condition::new(Topic::Domain, severity, summary, fix).about(subject));
        }
    }
    found
}
