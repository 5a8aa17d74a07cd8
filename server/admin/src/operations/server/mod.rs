//! The whole server: health, statistics, the cluster, other servers, and the bans of IP addresses.

mod add_ban;
mod bans;
pub mod check;
pub mod check_sign_on;
mod cluster;
mod confirm_clock;
mod drain;
mod get_backups;
mod get_cluster;
mod get_continuous_backups;
mod get_health;
mod get_health_history;
mod list_bans;
mod list_copies;
mod list_deleted_backups;
mod list_releases;
mod list_servers;
pub mod list_shares;
pub mod mode;
mod remove_ban;
mod remove_node;
mod set_replicas;
mod start_backup;
mod statistics;
mod test_health;
mod top_accounts;
pub mod top_history;

use althing_cluster::node_id::NodeId;

use super::Entry;
use crate::control::status::ClusterStatus;

pub use add_ban::{AddBan, AddedBan};
pub use bans::ListedBan;
pub use confirm_clock::{ConfirmClock, ConfirmedClock};
pub use drain::drain_for;
pub use drain::{DrainNode, drain_member};
pub use get_backups::{BackupSchedule, BackupStatus, Backups, GetBackups, ListedBackup};
pub use get_cluster::GetCluster;
pub(crate) use get_continuous_backups::PeriodLister;
pub use get_continuous_backups::{
    BackupPeriod, BackupRepository, ContinuousBackups, GetContinuousBackups, describe_point_age,
};
pub use get_health::GetHealth;
pub use get_health_history::GetHealthHistory;
pub use list_bans::ListBans;
pub use list_copies::ListCopies;
pub use list_deleted_backups::{DeletedBackup, DeletedBackups, ListDeletedBackups};
pub use list_releases::{ListReleases, NodeRelease};
pub use list_servers::NodeLinks;
pub use list_servers::{Link, LinkStream, ListServers, ServersReport};
pub use remove_ban::{RemoveBan, RemovedBan};
pub use remove_node::RemoveNode;
pub use set_replicas::SetReplicas;
pub use start_backup::{RequestedBackup, StartBackup};
pub use statistics::{GetStatistics, NodeStatistics, StatisticsReport};
pub use test_health::{HealthTest, TestHealth};
pub use top_accounts::{ListTopAccounts, TopAccount, TopAccountsReport};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<GetHealth>(),
    Entry::of::<GetHealthHistory>(),
    Entry::of::<TestHealth>(),
    Entry::of::<check::CheckServer>(),
    Entry::of::<check_sign_on::CheckSignOn>(),
    Entry::of::<GetStatistics>(),
    Entry::of::<ListTopAccounts>(),
    Entry::of::<top_history::GetTopHistory>(),
    Entry::of::<ListServers>(),
    Entry::of::<AddBan>(),
    Entry::of::<ListBans>(),
    Entry::of::<RemoveBan>(),
    Entry::of::<GetBackups>(),
    Entry::of::<StartBackup>(),
    Entry::of::<ListDeletedBackups>(),
    Entry::of::<GetContinuousBackups>(),
    Entry::of::<GetCluster>(),
    Entry::of::<ListReleases>(),
    Entry::of::<ListCopies>(),
    Entry::of::<list_shares::ListShares>(),
    Entry::of::<SetReplicas>(),
    Entry::of::<RemoveNode>(),
    Entry::of::<DrainNode>(),
    Entry::of::<ConfirmClock>(),
    Entry::of::<mode::GetModes>(),
    Entry::of::<mode::ListOmemoUsers>(),
    Entry::of::<mode::RemoveOmemoKeys>(),
];

/// The name of a node, or its id if the name is not known.
fn node_name(status: &ClusterStatus, node: NodeId) -> String {
    let id = node.to_string();
    status.name_of(&id).map_or(id.clone(), str::to_owned)
}
