//! The one reconciler of memberships: it fills rooms and shared roster groups from LDAP, claims and SCIM.
//!
//! Claims and SCIM only store a person's groups. The reconciler applies them after each change, for the people concerned, and in
//! rounds for a whole domain: after a change of the mapping, and periodically to complete what has failed. A round of the LDAP
//! synchronization adds what it has read, so only that one can remove a member from something that the directory fills too.
//!
//! | file        | content                                      |
//! |-------------|----------------------------------------------|
//! | `rules`     | who belongs where, and the safeguard         |
//! | `people`    | the stored reports, and the mapping          |
//! | `reconcile` | the changes of one room or roster group      |
//! | `job`       | the rounds, and their health conditions      |

mod job;
mod people;
mod reconcile;
mod rules;

use std::collections::BTreeSet;
use std::sync::Arc;

use tracing::warn;

use althing_engine::core::context::NodeContext;
use althing_modules::rooms::operator::RoomError;
use althing_proto::jid::BareJid;
use althing_storage::{
    ChangeDirectory, DirectoryChange, GroupName, ListDirectoryGroups, ListRoomsOfUser, LoadOwnRoster,
    StorageError,
};

pub use job::run;
pub(crate) use people::claimed_before;
pub(crate) use reconcile::{Options, ReconcileError, Reconciled};
use rules::Plan;
pub(crate) use rules::{Directory, Sources, Target};

/// Applies the stored groups of one person. After an error, a retry or the next round completes it.
pub async fn update_user(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), StorageError> {
    update_users(node, user.domain().as_str(), std::slice::from_ref(user)).await
}

/// As [`update_user`], for several people of `domain`.
pub async fn update_users(
    node: &Arc<NodeContext>,
    domain: &str,
    users: &[BareJid],
) -> Result<(), StorageError> {
    let mut sources = Sources::mapped(node, domain);
    if sources.mapping.is_empty() {
        return Ok(());
    }
    Box::pin(sources.read_people(node, users)).await?;
    Box::pin(sources.apply_to_people(node, domain)).await
}

impl Sources {
    /// Notes which targets the domain's LDAP directory fills too.
    async fn expect_directory(&mut self, node: &NodeContext, domain: &str) -> Result<(), StorageError> {
        let config = Arc::clone(&node.config());
        let synchronized = config.sources.synchronized().find(|(source, _)| source.domain == domain);
        let Some((_, settings)) = synchronized else { return Ok(()) };
        let rooms = settings.rooms.keys().filter_map(|room| BareJid::new(room).ok()).map(Target::Room);
        let groups = node.storage.ask(ListDirectoryGroups { domain: domain.to_owned() }).await?;
        let targets = rooms.chain(groups.into_iter().map(Target::RosterGroup));
        self.directory.members.extend(targets.map(|target| (target, None)));
        Ok(())
    }

    /// The targets that may need a change. For one person, as at a login, their own lists spare reading each room's members.
    async fn find_outdated(&self, node: &NodeContext) -> Result<Vec<Target>, StorageError> {
        let mut targets = Vec::from_iter(self.mapping.keys().cloned());
        if self.people.len() != 1 {
            return Ok(targets);
        }
        let Some(user) = self.people.keys().next() else { return Ok(targets) };

        let rooms = node.storage.list(ListRoomsOfUser { user: user.clone(), after: None }).await?;
        let roster = node.storage.ask(LoadOwnRoster { owner: user.clone() }).await?;
        targets.retain(|target| {
            let is_member = match target {
                Target::Room(room) => rooms.contains(room),
                Target::RosterGroup(key) => {
                    roster.iter().flat_map(|it| &it.groups).any(|(own, _)| own == key)
                }
            };
            let members = BTreeSet::from_iter(is_member.then(|| user.clone()));
            self.plan(target, &members, &BTreeSet::new()) != Plan::default()
        });
        Ok(targets)
    }

    async fn apply_to_people(&mut self, node: &Arc<NodeContext>, domain: &str) -> Result<(), StorageError> {
        self.expect_directory(node, domain).await?;
        // A source has just named these people, so the safeguard does not apply.
        let options = Options { is_forced: true, creates_room: false, rereads_people: false };
        let mut result = Ok(());
        let mut needs_directory = false;
        for target in self.find_outdated(node).await? {
            match Box::pin(self.reconcile(node, &target, options)).await {
                Ok(reconciled) => needs_directory |= reconciled.needs_directory,
                Err(ReconcileError::Storage(error)) => result = Err(error),
                Err(ReconcileError::Room(RoomError::Unanswered(_))) => result = Err(StorageError::Busy),
                Err(error) => {
                    warn!(domain, %error, "cannot apply the provider's groups: see `althing health`")
                }
            }
        }
        if needs_directory {
            let change = DirectoryChange::Request { is_forced: false };
            node.storage.run(ChangeDirectory { domain: domain.to_owned(), change }).await?;
        }
        result
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::Room(room) => write!(f, "{room}"),
            Target::RosterGroup(key) => write!(f, "\"{}\"", GroupName::from_key(key).name),
        }
    }
}
