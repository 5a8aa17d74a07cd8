//! One round of the synchronization of a domain.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use althing_base::config::{LdapSource, LdapSync};
use althing_engine::auth::sources::{AccountSources, Source, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::groups::GroupError;
use althing_proto::jid::BareJid;
use althing_storage::{
    ChangeDirectory, DirectoryChange, DirectoryState, StorageError, SyncCounts, SyncReport,
};

use super::accounts::Person;

/// Maximum number of problems that a report describes, and of characters of each.
const MAX_PROBLEMS: usize = 15;
const MAX_PROBLEM_CHARS: usize = 500;

/// Why a round has ended early. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error("{}: {}. {}", .0.name, .0.text, .0.cure)]
    Directory(Step),
    #[error(
        "the directory shows no active user, so nobody was disabled. Check base, name_attribute, \
         name_pattern and filter in sources.ldap, and the permissions of bind_dn."
    )]
    NoUsers,
    #[error(
        "{leavers} of {enabled} accounts have lost their entry, such as {example}, so nobody was disabled. If that is correct, run `althing directory sync --force`."
    )]
    TooManyLeavers { leavers: usize, enabled: usize, example: BareJid },
    #[error(
        "the directory shows no member in any group, so rooms and roster groups keep their members. Check \
         the permissions of bind_dn, or run `althing directory sync --force`."
    )]
    NoMembers,
    #[error("more than {0} groups match roster_groups in sources.ldap. Narrow this filter.")]
    TooManyGroups(usize),
    #[error("the configuration changed during synchronization")]
    Reloaded,
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<Step> for SyncError {
    fn from(step: Step) -> Self {
        SyncError::Directory(step)
    }
}

/// A round that is in progress.
pub(super) struct Round<'a> {
    pub(super) node: &'a Arc<NodeContext>,
    pub(super) config: &'a LdapSource,
    pub(super) settings: &'a LdapSync,
    /// The state before the round.
    pub(super) state: &'a DirectoryState,
    /// Whether the operator has confirmed that many users or members are gone. All profiles are read again, too.
    pub(super) is_forced: bool,
    pub(super) counts: SyncCounts,
    problems: Vec<String>,
}

/// The users of a directory.
pub(super) struct Users {
    /// Those with an active entry and an account that belongs to it.
    pub(super) active: BTreeMap<BareJid, Person>,
    /// Those with an account and no such entry. Accounts in neither set are not the directory's to change.
    pub(super) gone: BTreeSet<BareJid>,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        node: &'a Arc<NodeContext>,
        config: &'a LdapSource,
        settings: &'a LdapSync,
        state: &'a DirectoryState,
    ) -> Self {
        let is_forced = state.forced > state.report.as_ref().map_or(0, |last| last.request);
        Round {
            node,
            config,
            settings,
            state,
            is_forced,
            counts: SyncCounts::default(),
            problems: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) -> SyncReport {
        let failure = Box::pin(self.synchronize()).await.err().map(shorten);
        let request = self.state.requested;
        let ended = self.node.now();
        SyncReport { request, ended, counts: self.counts, problems: self.problems, failure }
    }

    /// Takes rights away first. A failure of groups or profiles therefore never keeps a leaver in.
    async fn synchronize(&mut self) -> Result<(), SyncError> {
        let source = self.node.state::<AccountSources>().find(&self.config.domain);
        let source: Arc<Source> = source.ok_or(SyncError::Reloaded)?;
        let users = Box::pin(self.update_accounts(&source)).await?;
        let wanted = Box::pin(self.read_memberships(&source, &users)).await;
        match &wanted {
            Ok(wanted) => self.update_admins(&wanted.admins).await?,
            Err(_) => Box::pin(self.revoke_admins(&source, &users.active)).await?,
        }
        let wanted = wanted?;
        // Before the rosters, so that new contacts have names at once.
        let copied = Box::pin(self.update_profiles(&source, &users)).await;
        Box::pin(self.update_memberships(users, wanted)).await?;
        copied
    }

    /// Reports something that is skipped.
    pub(super) fn note(&mut self, problem: impl Display) {
        self.counts.problems += 1;
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.push(shorten(problem));
        }
    }

    pub(super) async fn record(&self, change: DirectoryChange) -> Result<(), StorageError> {
        self.node.storage.run(ChangeDirectory { domain: self.config.domain.clone(), change }).await.map(drop)
    }
}

/// Texts from the directory can be of any length, and contain what a terminal would act on.
fn shorten(text: impl Display) -> String {
    text.to_string().chars().take(MAX_PROBLEM_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// A length as a count of a report.
pub(super) fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}
