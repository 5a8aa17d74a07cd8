//! Brings one room or roster group to the members that its sources name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_modules::groups::{GroupError, change_members, create_group};
use althing_modules::rooms::operator::{self, Change, MAX_UPDATED_AFFILIATIONS, RoomError, Update};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza::StanzaCondition;
use althing_storage::{GetGroupMembers, StorageError};

use super::rules::{Plan, Sources, Target};

/// The author of changes of rooms, for the log.
const AUTHOR: &str = "group synchronization";

/// Why a target is not up to date.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReconcileError {
    /// See [`Sources::is_suspicious`].
    #[error("its source names no member at all")]
    NoMembers,
    #[error(transparent)]
    Room(RoomError),
    #[error(transparent)]
    Group(GroupError),
    /// A retry completes the change.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<RoomError> for ReconcileError {
    fn from(error: RoomError) -> Self {
        match error {
            RoomError::Storage(error) => error.into(),
            error => ReconcileError::Room(error),
        }
    }
}

impl From<GroupError> for ReconcileError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Storage(error) => error.into(),
            error => ReconcileError::Group(error),
        }
    }
}

/// How far a run may go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    /// Whether the safeguard is off.
    pub(crate) is_forced: bool,
    /// Whether a missing room is created even if it gets no member.
    pub(crate) creates_room: bool,
    /// Whether people may have changed since they were read.
    pub(crate) rereads_people: bool,
}

/// The result of a run.
#[derive(Debug, Default)]
pub(crate) struct Reconciled {
    /// The number of users who were added or removed.
    pub(crate) changed: usize,
    /// The number of members now.
    pub(crate) members: usize,
    /// Users who were not added, because the roster group is full or they have too many.
    pub(crate) refused: Vec<BareJid>,
    /// See [`Plan::needs_directory`].
    pub(super) needs_directory: bool,
}

/// The users that a target has now.
#[derive(Default)]
struct Current {
    exists: bool,
    members: BTreeSet<BareJid>,
    /// A room's owners, admins and bans are its own decisions.
    others: BTreeSet<BareJid>,
    /// Members of a roster group whose addition was cut off.
    unfinished: Vec<BareJid>,
}

impl Sources {
    /// Adds and removes the members about whom the sources have an opinion.
    pub(crate) async fn reconcile(
        &mut self,
        node: &Arc<NodeContext>,
        target: &Target,
        options: Options,
    ) -> Result<Reconciled, ReconcileError> {
        let current = match target {
            Target::Room(room) => Box::pin(read_room(node, room)).await?,
            Target::RosterGroup(key) => read_roster_group(node, key).await?,
        };
        let mut plan = self.plan(target, &current.members, &current.others);
        if options.rereads_people {
            // A login or a SCIM request may have changed the target since, and must not be undone.
            let mut changed = [plan.removed.as_slice(), &plan.added].concat();
            changed.retain(|user| self.people.contains_key(user));
            if !changed.is_empty() {
                Box::pin(self.read_people(node, &changed)).await?;
                plan = self.plan(target, &current.members, &current.others);
            }
        }
        if !options.is_forced && self.is_suspicious(target, &plan) {
            return Err(ReconcileError::NoMembers);
        }

        let refused = match target {
            Target::Room(room) => {
                if !current.exists && (options.creates_room || !plan.added.is_empty()) {
                    Box::pin(create_room(node, room)).await?;
                }
                Box::pin(change_room(node, room, &plan)).await?;
                Vec::new()
            }
            Target::RosterGroup(key) => Box::pin(change_roster_group(node, key, &current, &plan)).await?,
        };

        let added = plan.added.len().saturating_sub(refused.len());
        Ok(Reconciled {
            changed: added + plan.removed.len(),
            members: current.members.len() + added - plan.removed.len(),
            refused,
            needs_directory: plan.needs_directory,
        })
    }
}

async fn read_room(node: &NodeContext, room: &BareJid) -> Result<Current, RoomError> {
    match operator::overview(node, room).await {
        Err(RoomError::NoRoom(_)) => return Ok(Current::default()),
        found => drop(found?),
    }
    let mut current = Current { exists: true, ..Current::default() };
    for member in operator::all_members(node, room).await? {
        match member.affiliation {
            Affiliation::None => false,
            Affiliation::Member => current.members.insert(member.user),
            _ => current.others.insert(member.user),
        };
    }
    Ok(current)
}

/// Creates a private room.
async fn create_room(node: &Arc<NodeContext>, room: &BareJid) -> Result<(), RoomError> {
    let creation = Change::Update(Update { creates: true, ..Update::default() });
    match operator::change(node, room, &creation, AUTHOR).await {
        // A concurrent login has created it.
        Err(RoomError::Refused { condition: StanzaCondition::Conflict, .. }) => Ok(()),
        created => created,
    }
}

/// Removes members first, and invites the new ones.
async fn change_room(node: &Arc<NodeContext>, room: &BareJid, plan: &Plan) -> Result<(), RoomError> {
    for (users, affiliation) in [(&plan.removed, Affiliation::None), (&plan.added, Affiliation::Member)] {
        for users in users.chunks(MAX_UPDATED_AFFILIATIONS) {
            let affiliations = users.iter().map(|user| (user.clone(), affiliation)).collect();
            let change = Change::Update(Update { affiliations, invites: true, ..Update::default() });
            operator::change(node, room, &change, AUTHOR).await?;
        }
    }
    Ok(())
}

async fn read_roster_group(node: &NodeContext, key: &str) -> Result<Current, StorageError> {
    let stored = node.storage.ask(GetGroupMembers { name: key.to_owned() }).await?;
    let mut current = Current { exists: stored.is_some(), ..Current::default() };
    for member in stored.into_iter().flatten().filter(|member| !member.is_leaving) {
        if !member.is_complete {
            current.unfinished.push(member.user.clone());
        }
        current.members.insert(member.user);
    }
    Ok(current)
}

/// Returns the users who could not be added.
async fn change_roster_group(
    node: &Arc<NodeContext>,
    key: &str,
    current: &Current,
    plan: &Plan,
) -> Result<Vec<BareJid>, GroupError> {
    let added = current.unfinished.iter().chain(&plan.added).map(|user| (user.clone(), true));
    let changes: BTreeMap<_, _> =
        added.chain(plan.removed.iter().map(|user| (user.clone(), false))).collect();
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    if !current.exists {
        create_group(node, key).await?;
    }
    Ok(change_members(node, key, changes.into_iter().collect()).await?.refused)
}
