//! Applies a person's name and groups to the profile, shared roster groups and rooms, one user at a time.

use std::sync::Arc;

use tracing::warn;

use althing_base::config::{Config, OidcSource};
use althing_engine::auth::sign_on::{state_of, update};
use althing_engine::auth::sources::oidc::Verified;
use althing_engine::core::context::NodeContext;
use althing_modules::groups::{GroupError, change_member, create_group};
use althing_modules::pubsub::profile::PublishError;
use althing_modules::rooms::operator::RoomError;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_storage::{GetBindings, GroupName, ListRoomsOfUser, LoadOwnRoster, StorageError};

use crate::directory::memberships::{affiliate, read_room};
use crate::directory::profiles::{copy_name, one_line};

/// The author of changes of rooms, for the log.
const AUTHOR: &str = "single sign-on";

pub(super) const UNKNOWN_GROUPS: &str = "the provider's userinfo endpoint is failing, or it omits the groups, as Entra ID \
    does above 200: there, send only the groups that are assigned to this application";

/// Those of `groups` that the configuration uses.
pub(super) fn used_groups(config: &Config, source: &OidcSource, groups: &[String]) -> Vec<String> {
    let mut used = config.role_groups(&source.domain);
    used.extend(source.roster_groups.values().chain(source.rooms.values()).map(String::as_str));
    used.retain(|name| groups.iter().any(|group| group == name));
    used.sort_unstable();
    used.dedup();
    used.into_iter().map(str::to_owned).collect()
}

/// Applies the claims of a login or refresh. If a membership or the name cannot be changed now, the next one retries it.
pub(super) async fn apply(
    node: &Arc<NodeContext>,
    source: &OidcSource,
    user: &BareJid,
    verified: &Verified,
) -> Result<(), StorageError> {
    let Some(before) = state_of(node, user).await?.and_then(|state| state.grant) else { return Ok(()) };
    let postpone = |error: StorageError| warn!(jid = %user, %error, "cannot apply the provider's claims yet");
    // Before the rosters, so that new contacts have names immediately.
    if let Some(name) = &verified.name {
        Box::pin(set_name(node, user, name)).await.unwrap_or_else(postpone);
    }
    // Some providers omit the claim once the last group is removed, so the previous groups count too.
    let mut named = verified.groups.iter().flatten().chain(&before.groups);
    let is_mapped =
        named.any(|group| source.roster_groups.values().chain(source.rooms.values()).any(|it| it == group));
    // Otherwise SCIM may manage the memberships, while a claim only grants roles.
    let has_claim = verified.claims.contains_key(&source.groups_claim)
        || verified.groups.as_ref().is_some_and(|it| !it.is_empty());
    let decides = is_mapped
        || (has_claim && node.storage.ask(GetBindings { user: user.clone() }).await?.provisioning.is_none());
    let is_applied = match verified.groups.as_ref().filter(|_| decides) {
        Some(groups) => Box::pin(set_groups(node, user, groups)).await.map_err(postpone).is_ok(),
        None => false,
    };
    let (config, mut groups) = (Arc::clone(&node.config()), verified.groups.clone().unwrap_or_default());
    if !is_applied {
        // The old memberships remain, but a role always needs a current claim.
        let of_roles = config.role_groups(&source.domain);
        groups.extend(before.groups.into_iter().filter(|group| !of_roles.contains(&group.as_str())));
    }
    let groups = used_groups(&config, source, &groups);
    update(node, user, &mut |state| {
        state
            .grant
            .as_mut()
            .is_some_and(|grant| std::mem::replace(&mut grant.groups, groups.clone()) != groups)
    })
    .await
    .map(drop)
}

/// Copies a name into the profile if it has changed at the provider. Until then, a user's own edit stays.
pub async fn set_name(node: &Arc<NodeContext>, user: &BareJid, name: &str) -> Result<(), StorageError> {
    let name = one_line(name);
    if name.is_empty() || state_of(node, user).await?.is_none_or(|state| state.binding.name == name) {
        return Ok(());
    }
    match Box::pin(copy_name(node, user, &name)).await {
        Ok(()) => {}
        Err(PublishError::Storage(error)) => return Err(error),
        Err(error) => warn!(jid = %user, %error, "cannot copy the provider's name into the profile"),
    }
    update(node, user, &mut |state| std::mem::replace(&mut state.binding.name, name.clone()) != name)
        .await
        .map(drop)
}

/// Gives `user` exactly those of the configured roster groups and rooms that belong to `groups`. After an error, a retry completes it.
pub async fn set_groups(
    node: &Arc<NodeContext>,
    user: &BareJid,
    groups: &[String],
) -> Result<(), StorageError> {
    let config = Arc::clone(&node.config());
    let source = config.oidc_of(user).filter(|it| !it.rooms.is_empty() || !it.roster_groups.is_empty());
    let Some(source) = source else { return Ok(()) };
    let mut result = Ok(());
    let rooms = node.storage.list(ListRoomsOfUser { user: user.clone(), after: None }).await?;
    for (room, group) in &source.rooms {
        let is_member = groups.contains(group);
        let Some(room) = BareJid::new(room).ok().filter(|room| rooms.contains(room) != is_member) else {
            continue;
        };
        match Box::pin(set_room_member(node, &room, user, is_member)).await {
            Ok(()) => {}
            Err(RoomError::Storage(error)) => result = Err(error),
            Err(RoomError::Unanswered(_)) => result = Err(StorageError::Busy),
            Err(error) => warn!(jid = %room, %user, %error, "cannot apply the provider's groups to a room"),
        }
    }
    let roster = node.storage.ask(LoadOwnRoster { owner: user.clone() }).await?;
    for (name, group) in &source.roster_groups {
        let (key, is_member) =
            (GroupName { domain: Some(&source.domain), name }.key(), groups.contains(group));
        if roster.iter().flat_map(|roster| &roster.groups).any(|(own, _)| *own == key) == is_member {
            continue;
        }
        let change = async {
            create_group(node, &key).await?;
            change_member(node, &key, user, is_member).await
        };
        match Box::pin(change).await {
            Ok(_) => {}
            Err(GroupError::Storage(error)) => result = Err(error),
            Err(error) => warn!(jid = %user, %error, "cannot apply the provider's groups to a roster group"),
        }
    }
    result
}

async fn set_room_member(
    node: &Arc<NodeContext>,
    room: &BareJid,
    user: &BareJid,
    is_member: bool,
) -> Result<(), RoomError> {
    let affiliation = match (read_room(node, room, is_member, AUTHOR).await?.get(user), is_member) {
        (None, true) => Affiliation::Member,
        (Some(Affiliation::Member), false) => Affiliation::None,
        // Owners, admins and bans are the room's own decisions.
        _ => return Ok(()),
    };
    affiliate(node, room, &[user], affiliation, AUTHOR).await
}
