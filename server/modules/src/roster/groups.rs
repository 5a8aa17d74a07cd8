//! Shared roster groups: changes their members, and notifies the sessions whose rosters change. Groups have no protocol of
//! their own, because clients see ordinary roster items (RFC 6121 §2).
//!
//! Functions and errors identify a group by its [key](GroupName::key).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;

use althing_cluster::boxed;
use althing_cluster::feature::Feature as ProtocolFeature;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::UserEvent;
use althing_engine::routing;
use althing_engine::routing::nodes::account_events;
use althing_engine::session::member_lists::MemberLists;
use althing_engine::session::state::online::OnlineAccounts;
use althing_proto::jid::BareJid;
use althing_storage::{
    ChangeGroupMembers, CreateDomainGroup, CreateGroup, CreateMarkedGroup, DeleteGroup, ExpelGroupMembers,
    GetGroupMembers, Group, GroupMember, GroupMemberOutcome, GroupName, GroupRostersUpdated, IsGroupVisible,
    ListGroups, MAX_CHANGED_MEMBERS, MAX_GROUP_MEMBERS, MAX_GROUP_NAME_BYTES, MAX_GROUPS_OF_USER, MemberList,
    SetGroupVisible, StorageError, SummarizeAccounts, UpdateGroupRosters, current_cause, with_cause,
};

use super::event;
use crate::pubsub::last_items_for;

/// Number of accounts whose sessions read the store at the same time after a change. Other queries get their turns between them.
const ACCOUNTS_AT_ONCE: usize = 32;

/// If a change gives connected users more new contacts than this, they get the last items of these (XEP-0163 §4.3.4) at their next
/// login, and not at once.
const MAX_LAST_ITEM_PAIRS: usize = 500;

/// Why a group was not changed. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The name cannot be used.
    #[error(
        "a group name must have 1 to {MAX_GROUP_NAME_BYTES} bytes, no control characters, and no leading or \
         trailing spaces"
    )]
    InvalidName,
    /// There is no group with this name.
    #[error(
        "there is no group \"{}\"; `althing group list` shows the groups, and `althing group create` makes one",
        GroupName::from_key(.0)
    )]
    NoGroup(String),
    /// The user has no account.
    #[error("{0} has no account; `althing user add` creates one")]
    NoAccount(BareJid),
    /// The group with this name is full.
    #[error(
        "the group \"{}\" is full: the limit is {MAX_GROUP_MEMBERS} members, which visible groups share",
        GroupName::from_key(.0)
    )]
    Full(String),
    /// The user is in too many groups.
    #[error("a user can be in at most {MAX_GROUPS_OF_USER} groups")]
    TooMany,
    /// The group belongs to this domain, and the user does not.
    #[error("the group belongs to {0}, so only users of that domain can be members")]
    OtherDomain(String),
    /// The user or another member is in an isolated domain.
    #[error("domain isolation separates {0} from other members; use a group of the user's domain (--domain)")]
    Separated(BareJid),
    /// The store has failed. The change can be repeated.
    #[error(transparent)]
    Storage(StorageError),
}

impl From<StorageError> for GroupError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::UnknownUser { user } => GroupError::NoAccount(user),
            other => GroupError::Storage(other),
        }
    }
}

/// The result of [`change_member`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberChanged {
    /// `false` if the user was a member already, or was none.
    pub is_changed: bool,
    /// Number of members that are not contacts of the user, because one of the two rosters is full. This happens only if an
    /// earlier release has stored the members in the user's roster.
    pub skipped: u32,
}

/// The result of [`set_members`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembersSet {
    /// Number of new members.
    pub added: u32,
    /// Number of members that were removed.
    pub removed: u32,
    /// The users who were not added: they have no account or too many groups, or the group is full.
    pub refused: Vec<BareJid>,
}

/// Checks the name of a group, which clients get as XML.
pub fn check_name(group: &str) -> Result<(), GroupError> {
    let is_valid = (1..=MAX_GROUP_NAME_BYTES).contains(&group.len())
        && group.trim() == group
        && !group.chars().any(|c| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'));
    if is_valid { Ok(()) } else { Err(GroupError::InvalidName) }
}

/// Checks the name in the key of a group.
pub fn check_key(group: &str) -> Result<(), GroupError> {
    check_name(GroupName::from_key(group).name)
}

fn check_member(group: &str, user: &BareJid) -> Result<(), GroupError> {
    match GroupName::from_key(group).domain {
        Some(domain) if domain != user.domain().as_str() => Err(GroupError::OtherDomain(domain.to_owned())),
        _ => Ok(()),
    }
}

/// Creates an empty group. Returns `false` if it exists.
pub async fn create_group(node: &NodeContext, group: &str) -> Result<bool, GroupError> {
    check_key(group)?;
    if node.storage.engine.supports(ProtocolFeature::BoundInvitations) {
        let mark = u64::from_be_bytes(node.random().ok_or(StorageError::Busy)?);
        return Ok(node.storage.run(CreateMarkedGroup { name: group.to_owned(), mark }).await?);
    }

    let group = GroupName::from_key(group);
    let name = group.name.to_owned();
    Ok(match group.domain {
        Some(domain) => node.storage.run(CreateDomainGroup { domain: domain.to_owned(), name }).await?,
        None => node.storage.run(CreateGroup { name }).await?,
    })
}

/// All groups that belong to `domain`, sorted by name.
pub async fn groups_of_domain(node: &NodeContext, domain: &str) -> Result<Vec<Group>, StorageError> {
    let prefix = GroupName { domain: Some(domain), name: "" }.key();
    let mut groups: Vec<Group> = Vec::new();
    loop {
        let after = groups.last().map_or(&prefix, |last| &last.name).clone();
        let page = node.storage.ask(ListGroups { after: Some(after), limit: u64::MAX }).await?;
        let has_more = page.more && page.rows.last().is_some_and(|last| last.name.starts_with(&prefix));
        groups.extend(page.rows.into_iter().filter(|group| group.name.starts_with(&prefix)));
        if !has_more {
            return Ok(groups);
        }
    }
}

/// Whether the group exists.
pub async fn has_group(node: &NodeContext, group: &str) -> Result<bool, GroupError> {
    Ok(read_members(node, group).await?.is_some())
}

/// Adds a user to a group, as [`change_member`] does. With `create`, a missing group is created. Returns `false` if the user
/// was a member already.
pub(crate) async fn add_member(
    node: &Arc<NodeContext>,
    group: &str,
    user: &BareJid,
    create: bool,
) -> Result<bool, GroupError> {
    if create && !has_group(node, group).await? {
        create_group(node, group).await?;
    }
    Ok(change_member(node, group, user, true).await?.is_changed)
}

/// Adds or removes a member, and notifies the sessions on all nodes. The change continues if the caller stops waiting for it. After
/// an error, a repetition completes it. After a removal, older invitations no longer admit to the group.
pub async fn change_member(
    node: &Arc<NodeContext>,
    group: &str,
    user: &BareJid,
    is_member: bool,
) -> Result<MemberChanged, GroupError> {
    check_key(group)?;
    if is_member {
        check_member(group, user)?;
        check_isolation(node, group, user).await?;
    }
    let mut update = Update::new(node, group, None).run(vec![(user.clone(), is_member)], true).await?;
    let is_changed = match update.outcomes.pop().unwrap_or(GroupMemberOutcome::Unchanged) {
        GroupMemberOutcome::Changed => true,
        GroupMemberOutcome::Unchanged => false,
        GroupMemberOutcome::NoGroup => return Err(GroupError::NoGroup(update.name)),
        GroupMemberOutcome::GroupFull => return Err(GroupError::Full(update.name)),
        GroupMemberOutcome::TooManyGroups => return Err(GroupError::TooMany),
        GroupMemberOutcome::NoAccount => return Err(GroupError::NoAccount(user.clone())),
    };
    Ok(MemberChanged { is_changed, skipped: update.skipped })
}

/// Brings a group to exactly these members, and creates it if it is missing. Without a difference, this only reads. Otherwise it is
/// like [`change_member`], with one commit for many users, and one notification of each session.
pub async fn set_members(
    node: &Arc<NodeContext>,
    group: &str,
    members: &BTreeSet<BareJid>,
) -> Result<MembersSet, GroupError> {
    members.iter().try_for_each(|user| check_member(group, user))?;
    let present = read_members(node, group).await?;
    if present.is_none() {
        create_group(node, group).await?;
    }
    let (stay, leave): (Vec<_>, Vec<_>) =
        present.into_iter().flatten().partition(|member| members.contains(&member.user));
    let complete: BTreeSet<_> =
        stay.iter().filter(|member| member.is_complete).map(|member| &member.user).collect();
    let join = members.iter().filter(|user| !complete.contains(user)).map(|user| (user.clone(), true));
    let changes = leave.into_iter().map(|member| (member.user, false)).chain(join).collect();
    change_members(node, group, changes).await
}

/// As [`set_members`], but makes only these users members or not, in a group that exists. Concurrent changes of others stay.
pub async fn change_members(
    node: &Arc<NodeContext>,
    group: &str,
    mut changes: Vec<(BareJid, bool)>,
) -> Result<MembersSet, GroupError> {
    changes.iter().filter(|(_, is_member)| *is_member).try_for_each(|(user, _)| check_member(group, user))?;
    // Removals come first, because they make room.
    changes.sort_by_key(|(_, is_member)| *is_member);
    let update = Update::new(node, group, None).run(changes.clone(), false).await?;
    let mut set = MembersSet::default();
    for ((user, is_member), outcome) in changes.into_iter().zip(update.outcomes) {
        match outcome {
            GroupMemberOutcome::Changed if is_member => set.added += 1,
            GroupMemberOutcome::Changed => set.removed += 1,
            GroupMemberOutcome::Unchanged => {}
            GroupMemberOutcome::NoGroup => return Err(GroupError::NoGroup(update.name)),
            GroupMemberOutcome::GroupFull
            | GroupMemberOutcome::TooManyGroups
            | GroupMemberOutcome::NoAccount => {
                set.refused.push(user);
            }
        }
    }
    Ok(set)
}

/// Whether non-members see the group.
pub async fn is_visible(node: &NodeContext, group: &str) -> Result<bool, StorageError> {
    node.storage.ask(IsGroupVisible { name: group.to_owned() }).await
}

/// Shows a group to non-members or hides it, and returns whether this is a change. Like [`change_member`], it outlasts its caller,
/// and a repetition completes it.
pub async fn set_visible(node: &Arc<NodeContext>, group: &str, is_visible: bool) -> Result<bool, GroupError> {
    let nonce = u64::from_be_bytes(node.random().ok_or(StorageError::Busy)?);
    let node = Arc::clone(node);
    let name = group.to_owned();
    let task = async move {
        let outcome = node.storage.run(SetGroupVisible { name: name.clone(), is_visible, nonce }).await?;
        match outcome {
            GroupMemberOutcome::NoGroup => return Err(GroupError::NoGroup(name)),
            GroupMemberOutcome::GroupFull => return Err(GroupError::Full(name)),
            _ => {}
        }
        // After the barrier, the route table has each session that may have loaded the old setting.
        let _ = node.routes.barrier().await;
        let members = read_members(&node, &name).await?.unwrap_or_default();
        let members = members.iter().map(|member| &member.user).collect();
        notify_domains(&node, &members).await;
        Ok(outcome == GroupMemberOutcome::Changed)
    };
    boxed::spawn(with_cause(current_cause(), task))
        .await
        .unwrap_or(Err(GroupError::Storage(StorageError::Closed)))
}

/// Notifies all sessions in the domains of these members of a visible group.
async fn notify_domains(node: &Arc<NodeContext>, members: &BTreeSet<&BareJid>) {
    let domains: BTreeSet<&str> = members.iter().map(|user| user.domain().as_str()).collect();
    let online = OnlineAccounts(Arc::clone(&node.routes)).list(&|domain| domains.contains(domain));
    let online: Vec<&BareJid> = online.iter().collect();
    notify_accounts(node, &online).await;
}

/// Removes all members, and then the group. A missing group is no error.
pub async fn delete_group(node: &Arc<NodeContext>, group: &str) -> Result<(), GroupError> {
    while !delete_group_until(node, group, None).await? {}
    Ok(())
}

/// As [`delete_group`], but begins the removal of no further member after `deadline`. Returns `false` if the group still has members.
pub async fn delete_group_until(
    node: &Arc<NodeContext>,
    group: &str,
    deadline: Option<Instant>,
) -> Result<bool, GroupError> {
    let members = read_members(node, group).await?.into_iter().flatten();
    let changes = members.map(|member| (member.user, false)).collect();
    Update::new(node, group, deadline).run(changes, false).await?;
    Ok(node.storage.run(DeleteGroup { name: group.to_owned() }).await?)
}

/// Refuses a new member of a server-wide group who is isolated from another member.
async fn check_isolation(node: &NodeContext, group: &str, user: &BareJid) -> Result<(), GroupError> {
    if !node.config().has_isolation() || GroupName::from_key(group).domain.is_some() {
        return Ok(());
    }
    let members = read_members(node, group).await?.unwrap_or_default();
    match members.iter().any(|member| node.separates(user, &member.user)) {
        true => Err(GroupError::Separated(user.clone())),
        false => Ok(()),
    }
}

async fn read_members(node: &NodeContext, group: &str) -> Result<Option<Vec<GroupMember>>, GroupError> {
    check_key(group)?;
    Ok(node.storage.ask(GetGroupMembers { name: group.to_owned() }).await?)
}

/// Changes of the members of one group, while they are made.
struct Update {
    node: Arc<NodeContext>,
    name: String,
    deadline: Option<Instant>,
    /// Whether a removal voids the group in older invitations.
    voids_invitations: bool,
    /// The result for each user so far.
    outcomes: Vec<GroupMemberOutcome>,
    skipped: u32,
    /// The version of the group after the last commit, if there was one.
    version: Option<u64>,
}

impl Update {
    fn new(node: &Arc<NodeContext>, name: &str, deadline: Option<Instant>) -> Self {
        let node = Arc::clone(node);
        let name = name.to_owned();
        let voids_invitations = node.storage.engine.supports(ProtocolFeature::BoundInvitations);
        Update { node, name, deadline, voids_invitations, outcomes: Vec::new(), skipped: 0, version: None }
    }

    /// Makes each user a member or not, in a task of its own. With `may_be_repeated`, the sessions are also notified if nothing has
    /// changed, because an earlier attempt may have ended before it did that.
    async fn run(
        mut self,
        changes: Vec<(BareJid, bool)>,
        may_be_repeated: bool,
    ) -> Result<Self, StorageError> {
        let task = async move {
            let committed = boxed::future(self.commit(&changes)).await;
            if may_be_repeated || committed.is_err() || self.outcomes.contains(&GroupMemberOutcome::Changed) {
                boxed::future(self.notify_members(&changes)).await?;
            }
            committed.map(|()| self)
        };
        boxed::spawn(with_cause(current_cause(), task)).await.unwrap_or(Err(StorageError::Closed))
    }

    async fn commit(&mut self, changes: &[(BareJid, bool)]) -> Result<(), StorageError> {
        let batches: Vec<&[(BareJid, bool)]> = changes
            .chunk_by(|one, next| one.1 == next.1)
            .flat_map(|same| same.chunks(MAX_CHANGED_MEMBERS))
            .collect();
        for batch in batches {
            let is_member = batch.iter().all(|(_, is_member)| *is_member);
            let users: Vec<BareJid> = batch.iter().map(|(user, _)| user.clone()).collect();
            let nonce = u64::from_be_bytes(self.node.random().ok_or(StorageError::Busy)?);
            let change = ChangeGroupMembers { name: self.name.clone(), users, is_member, nonce };
            for user in self.change_members(change).await? {
                self.update_rosters(user).await?;
                if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the users who have stored items to update.
    async fn change_members(&mut self, change: ChangeGroupMembers) -> Result<Vec<BareJid>, StorageError> {
        let changed = if self.voids_invitations && !change.is_member {
            self.node.storage.run(ExpelGroupMembers(change.clone())).await?
        } else {
            self.node.storage.run(change.clone()).await?
        };
        let update = |list: &mut MemberList| {
            list.version = changed.after;
            for (user, outcome) in change.users.into_iter().zip(&changed.outcomes) {
                match (outcome, change.is_member) {
                    (GroupMemberOutcome::Changed, true) => list.members.insert(user),
                    (GroupMemberOutcome::Changed, false) => list.members.remove(&user),
                    _ => false,
                };
            }
        };
        self.node.state::<MemberLists>().change(&self.name, changed.before, update).await;
        self.version = Some(changed.after);
        self.outcomes.extend(changed.outcomes);
        Ok(changed.unfinished)
    }

    /// Updates the stored items between a user and the other members.
    async fn update_rosters(&mut self, user: BareJid) -> Result<(), StorageError> {
        let step = UpdateGroupRosters { name: self.name.clone(), user, limits: self.node.roster_limits() };
        let mut skipped = 0;
        loop {
            let updated = self.node.storage.run(step.clone()).await?;
            boxed::future(notify(&self.node, &step.user, &updated)).await;
            skipped += updated.skipped;
            if !updated.more {
                break;
            }
        }
        if skipped > 0 {
            let jid = step.user.as_str();
            let roster_group = step.name.as_str();
            tracing::warn!(
                jid,
                roster_group,
                "a roster is full, so some group members are missing from it: limits.roster_items"
            );
        }
        self.skipped += skipped;
        Ok(())
    }

    /// Has the sessions of the changed users, and then those of the other members, read their groups again.
    async fn notify_members(&self, changes: &[(BareJid, bool)]) -> Result<(), StorageError> {
        let (node, Some(version)) = (&self.node, self.version) else { return Ok(()) };
        // After the barrier, the route table has each session that may have loaded the old members.
        let _ = node.routes.barrier().await;
        let changed: BTreeSet<&BareJid> = changes.iter().map(|(user, _)| user).collect();
        let connected: Vec<&BareJid> = changed.iter().copied().filter(|user| is_online(node, user)).collect();
        notify_accounts(node, &connected).await;
        let list = node.state::<MemberLists>().get(&node.storage, &self.name, version).await?;
        let connected: Vec<&BareJid> = list.members.iter().filter(|user| is_online(node, user)).collect();
        let others: Vec<&BareJid> =
            connected.iter().copied().filter(|user| !changed.contains(user)).collect();
        notify_accounts(node, &others).await;
        if is_visible(node, &self.name).await? {
            notify_domains(node, &changed).await;
        }

        let mut joined = BTreeSet::new();
        for ((user, is_member), outcome) in changes.iter().zip(&self.outcomes) {
            if *is_member && *outcome == GroupMemberOutcome::Changed {
                joined.insert(user);
            }
        }
        for pairs in new_pairs(&list, &joined, &connected).chunks(ACCOUNTS_AT_ONCE) {
            let mut sending = Vec::new();
            for &(owner, receiver) in pairs {
                sending.push(async move {
                    routing::drive(node, last_items_for(node, owner, receiver).await).await
                });
            }
            join_all(sending).await;
        }
        Ok(())
    }
}

async fn notify_accounts(node: &Arc<NodeContext>, accounts: &[&BareJid]) {
    for accounts in accounts.chunks(ACCOUNTS_AT_ONCE) {
        let mut waiting = Vec::new();
        for &account in accounts {
            waiting.push(
                async move { account_events::notify_and_wait(node, account, &UserEvent::Groups).await },
            );
        }
        join_all(waiting).await;
    }
}

/// Each new contact of a connected member, with that member. There are none if they exceed [`MAX_LAST_ITEM_PAIRS`].
fn new_pairs<'a>(
    list: &'a MemberList,
    joined: &BTreeSet<&'a BareJid>,
    connected: &[&'a BareJid],
) -> Vec<(&'a BareJid, &'a BareJid)> {
    let mut pairs = Vec::new();
    for &receiver in connected {
        let contacts: Vec<&BareJid> = match joined.contains(receiver) {
            true => list.members.iter().collect(),
            false => joined.iter().copied().collect(),
        };
        pairs.extend(
            contacts.into_iter().filter(|contact| *contact != receiver).map(|contact| (contact, receiver)),
        );
        if pairs.len() > MAX_LAST_ITEM_PAIRS {
            return Vec::new();
        }
    }
    pairs
}

/// Notifies the sessions of the changes of one step. Each session sends the roster push, and its presence to the contact.
/// Waiting for them keeps a large group from filling their mailboxes.
async fn notify(node: &Arc<NodeContext>, user: &BareJid, updated: &GroupRostersUpdated) {
    if let Some(((contact, last), earlier)) = updated.own.split_last() {
        for (contact, changed) in earlier {
            account_events::notify(node, user, &event(contact, changed));
        }
        account_events::notify_and_wait(node, user, &event(contact, last)).await;
    }
    let mut waiting = Vec::new();
    for (member, changed) in &updated.others {
        let event = event(user, changed);
        waiting.push(async move { account_events::notify_and_wait(node, member, &event).await });
    }
    join_all(waiting).await;
    for (member, changed) in &updated.others {
        let presence = changed.outcome.presence;
        if presence.owner_gained && is_online(node, member) {
            // The presence of the user has arrived before the push, and clients may ignore that of strangers.
            account_events::notify(node, user, &UserEvent::Probe { from: member.clone().into() });
            routing::drive(node, last_items_for(node, user, member).await).await;
        }
        if presence.contact_gained && is_online(node, user) {
            routing::drive(node, last_items_for(node, member, user).await).await;
        }
    }
}

fn is_online(node: &NodeContext, user: &BareJid) -> bool {
    !node.routes.locate_account(user).is_empty()
}

/// Removes a user whose account is about to be deleted from all groups. The store would do so too, but notifies nobody.
pub(crate) async fn leave_all(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), GroupError> {
    let question = SummarizeAccounts { users: vec![user.clone()] };
    let summary = node.storage.ask(question).await?.pop().flatten();
    for group in summary.map(|summary| summary.groups).unwrap_or_default() {
        // Otherwise any invitee could close the team's link, by deleting the new account.
        let update = Update { voids_invitations: false, ..Update::new(node, &group, None) };
        update.run(vec![(user.clone(), false)], true).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_text_that_a_roster_can_have() {
        for name in ["Team", "R&D <Z\u{fc}rich>", &"x".repeat(MAX_GROUP_NAME_BYTES)] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", " a", "a ", "a\0b", "a\nb", "\u{ffff}", &"x".repeat(MAX_GROUP_NAME_BYTES + 1)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }
}
