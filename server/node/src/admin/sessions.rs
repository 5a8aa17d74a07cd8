//! Requests about the sessions of the whole cluster: list, end, announcements and statistics.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context, ensure};

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{RouteTable, is_session};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::nodes::account_events;
use althing_engine::routing::nodes::account_events::Announced;
use althing_engine::session::account_rates::AccountRates;
use althing_engine::session::ending::Ending;
use althing_engine::session::overview::{Selection, SessionEntry};
use althing_engine::session::{ending, overview};
use althing_modules::figures_by_node;

use super::backend::{account_address, served_domain};
use super::protocol::{
    Answer, ListedDetails, ListedSession, NodeStatistics, Reached, SESSIONS_IN_PAGE, StatisticsReport,
    TopAccount, TopAccountsReport,
};
use super::status::ClusterStatus;

/// Maximum number of accounts in [`Answer::TopAccounts`].
const MAX_TOP_ACCOUNTS: usize = 20;

/// Which sessions an operator wants to see, as the operator has written it.
pub(crate) struct SessionFilter {
    /// Only sessions of this account.
    pub(crate) user: Option<String>,
    /// Only sessions of this domain.
    pub(crate) domain: Option<String>,
    /// Only sessions after this full JID.
    pub(crate) after: Option<String>,
}

/// Returns one page of the session list.
pub(crate) async fn list(
    node: &Arc<NodeContext>,
    status: &ClusterStatus,
    SessionFilter { user, domain, after }: SessionFilter,
) -> anyhow::Result<Answer> {
    let config = node.config();
    let domains = &config.xmpp.domains;
    let account = user.map(|user| account_address(&user, domains)).transpose()?;
    let domain = domain.map(|domain| served_domain(&domain, domains)).transpose()?;
    let selection = Selection { account, domain: domain.map(|domain| domain.to_string()), after };
    let page = overview::page(node, selection, SESSIONS_IN_PAGE).await?;
    let sessions = page.sessions.into_iter().map(|session| listed(status, session));
    Ok(Answer::Sessions {
        sessions: sessions.collect(),
        more: page.more,
        silent: page.silent.into_iter().map(|member| name(status, member)).collect(),
    })
}

fn listed(
    status: &ClusterStatus,
    SessionEntry { jid, route, details, is_bosh }: SessionEntry,
) -> ListedSession {
    let details = details.map(|details| {
        let transport = match (details.is_websocket, is_bosh) {
            (true, _) => "websocket",
            (false, true) => "bosh",
            (false, false) => "tcp",
        };
        ListedDetails {
            since: details.since.to_xep0082(),
            detached: details.is_detached,
            transport: details.address.is_some().then(|| transport.to_owned()),
            tls: details.address.is_some().then_some(details.is_encrypted),
            address: details.address,
        }
    });
    ListedSession { jid: jid.to_string(), node: name(status, route.node), priority: route.priority, details }
}

/// The name of a node, or its id if the name is not known.
fn name(status: &ClusterStatus, member: NodeId) -> String {
    let id = member.to_string();
    status.name_of(&id).map_or(id.clone(), str::to_owned)
}

/// Ends the session of a full JID, or all sessions of a bare JID.
pub(crate) async fn kick(node: &NodeContext, jid: &str, reason: Option<&str>) -> anyhow::Result<Answer> {
    let parsed = althing_proto::jid::parse(jid).with_context(|| format!("\"{jid}\" is not an address"))?;
    account_address(parsed.to_bare().as_str(), &node.config().xmpp.domains)?;
    let ended = match parsed.try_as_full() {
        Ok(full) => ending::end_session(node, full, Ending::Administrator, reason).await,
        Err(bare) => ending::end_account(node, bare, Ending::Administrator, reason).await,
    };
    if ended.sessions > 0 {
        tracing::info!(jid = parsed.as_str(), sessions = ended.sessions, "sessions ended by an operator");
    }
    Ok(Answer::Reached(Reached { sessions: ended.sessions as u64, unanswered: ended.unanswered }))
}

/// Sends a message to the sessions of all domains, of one domain or of one account.
pub(crate) async fn announce(
    node: &NodeContext,
    text: &str,
    (user, domain): (Option<String>, Option<String>),
) -> anyhow::Result<Answer> {
    let config = node.config();
    let domains = &config.xmpp.domains;
    ensure!(!text.trim().is_empty(), "the announcement is empty");
    // A longer message would end the streams of slow clients.
    let most = config.limits.outbox_bytes / 4;
    ensure!(text.len() <= most, "the announcement has {} bytes; at most {most} are sent", text.len());
    let mut all = Announced::default();
    if let Some(user) = user {
        all = account_events::to_account(node, &account_address(&user, domains)?, text).await;
    } else {
        let wanted = match domain {
            Some(domain) => vec![served_domain(&domain, domains)?],
            None => domains.iter().map(|domain| served_domain(domain, domains)).collect::<Result<_, _>>()?,
        };
        for domain in wanted {
            let announced = account_events::to_domain(node, &domain, text).await;
            all.sessions += announced.sessions;
            all.silent = all.silent.max(announced.silent);
        }
    }
    tracing::info!(sessions = all.sessions, "announcement sent by an operator");
    Ok(Answer::Reached(Reached { sessions: all.sessions, unanswered: all.silent }))
}

/// Returns the statistics of all nodes.
pub(crate) async fn statistics(node: &NodeContext, status: &ClusterStatus) -> anyhow::Result<Answer> {
    let table = node.routes.table();
    let (users, by_node) = tokio::task::spawn_blocking(move || count_users(&table)).await?;
    let nodes = figures_by_node(node).await.into_iter().map(|(member, figures)| NodeStatistics {
        node: name(status, member),
        users: by_node.get(&member).copied().unwrap_or_default(),
        figures: figures
            .map(|figures| figures.into_iter().map(|figure| (figure.name, figure.value)).collect()),
    });
    let mut nodes: Vec<_> = nodes.collect();
    // The order does not depend on the node that answers.
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(Answer::Statistics(StatisticsReport { users, nodes }))
}

/// Returns the accounts that cost most on this node.
pub(crate) async fn top_accounts(node: &Arc<NodeContext>, status: &ClusterStatus) -> anyhow::Result<Answer> {
    let (context, now) = (Arc::clone(node), tokio::time::Instant::now());
    let top = tokio::task::spawn_blocking(move || context.state::<AccountRates>().top(MAX_TOP_ACCOUNTS, now));
    let accounts = top.await?.into_iter().map(|active| TopAccount {
        account: active.account.to_string(),
        stanzas_per_second: active.per_second.stanzas,
        bytes_per_second: active.per_second.bytes,
        work_ms_per_second: u64::try_from(active.work.as_millis()).unwrap_or(u64::MAX),
        slowed: active.is_slowed,
    });
    let report = TopAccountsReport { node: name(status, node.node_id), accounts: accounts.collect() };
    Ok(Answer::TopAccounts(report))
}

/// PURE: the number of users with sessions, in total and for each node.
fn count_users(table: &RouteTable) -> (usize, HashMap<NodeId, usize>) {
    let (mut all, mut by_node) = (0, HashMap::new());
    for sessions in table.accounts().filter(|sessions| sessions.iter().any(|(jid, _)| is_session(jid))) {
        all += 1;
        let mut nodes: Vec<NodeId> = sessions.iter().map(|(_, route)| route.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.into_iter().for_each(|member| *by_node.entry(member).or_default() += 1);
    }
    (all, by_node)
}
