//! Lists the accounts that cost most on this node.

use std::sync::Arc;

use althing_engine::session::account_rates::AccountRates;

use super::node_name;
use crate::operations::prelude::*;

/// Maximum number of accounts in the report.
const MAX_ACCOUNTS: usize = 20;

/// List the busiest accounts on the responding node
///
/// Returns up to 20 accounts that caused the most load in the last few seconds.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTopAccounts {}

/// The accounts that cause the most load on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopAccountsReport {
    /// Name of the node.
    pub node: String,
    /// The accounts, in descending order.
    pub accounts: Vec<TopAccount>,
}

/// An account's traffic in the last few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopAccount {
    /// Its bare JID.
    pub account: String,
    /// Stanzas per second, rounded up.
    pub stanzas_per_second: u64,
    /// Bytes per second, rounded up.
    pub bytes_per_second: u64,
    /// Estimated milliseconds of work per second, for all but its chat messages.
    pub work_ms_per_second: u64,
    /// Whether it was throttled, by the rate limit or because of its load.
    pub slowed: bool,
}

impl Operation for ListTopAccounts {
    type Output = TopAccountsReport;

    const SPEC: Spec = Spec::get("list_top_accounts", "/v1/node/top-accounts", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<TopAccountsReport, Error> {
        let node = Arc::clone(call.node);
        let now = tokio::time::Instant::now();
        let top = tokio::task::spawn_blocking(move || node.state::<AccountRates>().top(MAX_ACCOUNTS, now));
        let accounts = top.await.map_err(Error::unavailable)?.into_iter().map(|active| TopAccount {
            account: active.account.to_string(),
            stanzas_per_second: active.per_second.stanzas,
            bytes_per_second: active.per_second.bytes,
            work_ms_per_second: u64::try_from(active.work.as_millis()).unwrap_or(u64::MAX),
            slowed: active.is_slowed,
        });
        let node = node_name(&(call.operations.status)(), call.node.node_id);
        Ok(TopAccountsReport { node, accounts: accounts.collect() })
    }
}
