//! Lists the directories that are synchronized.

use althing_storage::{GetDirectoryState, SyncCounts, SyncReport};

use crate::operations::prelude::*;

/// List synchronized directories
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDirectories {}

/// The directories that are synchronized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Directories {
    /// One for each domain, in the order of the configuration.
    pub directories: Vec<Directory>,
}

/// The synchronization of a domain with its LDAP directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Directory {
    /// The domain.
    pub domain: String,
    /// The users who are administrators because of their group in the directory.
    pub admins: Vec<String>,
    /// The last round. Null before the first one has ended.
    pub last_round: Option<DirectoryRound>,
    /// When the last successful round ended.
    pub last_success: Option<Time>,
}

/// One directory synchronization round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DirectoryRound {
    /// The number of the last request before it began.
    pub request: u32,
    /// When it ended.
    pub ended: Time,
    /// Why it ended early, and what to do. Null if it is complete.
    pub failure: Option<String>,
    /// The number of active users in the directory.
    pub users: u32,
    /// The number of accounts that were created, or whose users have returned.
    pub joined: u32,
    /// The number of accounts that were disabled.
    pub left: u32,
    /// The number of profiles that have changed.
    pub profiles: u32,
    /// The number of members that were added to groups and rooms, or removed.
    pub memberships: u32,
    /// The number of entries, photos and members that were skipped.
    pub skipped: u32,
    /// The reasons for the first skipped items.
    pub problems: Vec<String>,
}

impl From<SyncReport> for DirectoryRound {
    fn from(SyncReport { request, ended, counts, problems, failure }: SyncReport) -> Self {
        let SyncCounts { users, joined, left, profiles, memberships, problems: skipped } = counts;
        let ended = Time(ended);
        DirectoryRound {
            request,
            ended,
            failure,
            users,
            joined,
            left,
            profiles,
            memberships,
            skipped,
            problems,
        }
    }
}

impl Operation for ListDirectories {
    type Output = Directories;

    const SPEC: Spec = Spec::get("list_directories", "/v1/directories", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Directories, Error> {
        let domains: Vec<String> =
            call.node.config().sources.synchronized().map(|(source, _)| source.domain.clone()).collect();
        let mut directories = Vec::new();
        for domain in domains {
            let state = *call.node.storage.ask(GetDirectoryState { domain: domain.clone() }).await?;
            directories.push(Directory {
                domain,
                admins: state.admins.iter().map(ToString::to_string).collect(),
                last_round: state.report.map(DirectoryRound::from),
                last_success: state.last_success.map(Time),
            });
        }
        Ok(Directories { directories })
    }
}
