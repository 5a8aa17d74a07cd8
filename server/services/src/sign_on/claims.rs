//! Applies the claims of a login or a refresh: the name to the profile, and the groups to memberships and console roles.
//! Provisioning sets names and groups here too.

use std::sync::Arc;

use tracing::warn;

use althing_base::config::{Config, OidcSource};
use althing_engine::auth::sign_on::{state_of, update};
use althing_engine::auth::sources::oidc::Verified;
use althing_engine::core::context::NodeContext;
use althing_modules::pubsub::profile::PublishError;
use althing_proto::jid::BareJid;
use althing_storage::{GetGroupReports, GroupNews, GroupReport, ProviderGrant, ReportGroups, StorageError};

use crate::directory::profiles::{copy_name, one_line};
use crate::memberships;

pub(super) const UNKNOWN_GROUPS: &str = "the provider's userinfo endpoint is failing";
pub(super) const WITHHELD_GROUPS: &str = "the provider omits the groups, as Entra ID does above 200: configure it to send \
    only the groups that are assigned to this application";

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

    if verified.are_groups_withheld && !before.groups.is_empty() {
        warn!(jid = %user, reason = WITHHELD_GROUPS, "groups are withheld: the person loses their memberships and roles");
    }
    let is_applied = match &verified.groups {
        Some(groups) => {
            let has_claim = verified.claims.contains_key(&source.groups_claim) || !groups.is_empty();
            let claim = GroupsClaim { source, user, groups, has_claim, before: &before };
            Box::pin(claim.apply(node)).await.map_err(postpone).is_ok()
        }
        None => false,
    };

    let config = Arc::clone(&node.config());
    let mut groups = verified.groups.clone().unwrap_or_default();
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

/// Stores all groups that provisioning lists for `user`, and applies them. After an error, a retry completes it.
pub async fn set_groups(
    node: &Arc<NodeContext>,
    user: &BareJid,
    groups: &[String],
) -> Result<(), StorageError> {
    let news = Box::new(GroupNews::Provisioned(groups.iter().cloned().collect()));
    node.storage.run(ReportGroups { user: user.clone(), news }).await?;
    memberships::update_user(node, user).await
}

/// The groups that the provider has just named.
struct GroupsClaim<'a> {
    source: &'a OidcSource,
    user: &'a BareJid,
    groups: &'a [String],
    has_claim: bool,
    before: &'a ProviderGrant,
}

impl GroupsClaim<'_> {
    fn is_mapped(&self, group: &String) -> bool {
        self.source.roster_groups.values().chain(self.source.rooms.values()).any(|mapped| mapped == group)
    }

    /// Whether the claims, and not provisioning, have filled the person's rooms and roster groups so far.
    fn has_filled_memberships(&self) -> bool {
        self.groups.iter().chain(&self.before.groups).any(|group| self.is_mapped(group))
    }

    fn report(&self, previous: &GroupReport) -> GroupReport {
        // Some providers omit the claim once the last group is removed.
        if !self.has_claim && !matches!(previous, GroupReport::Listed(_)) {
            return GroupReport::Silent;
        }
        let all = GroupReport::Listed(self.groups.iter().cloned().collect());
        if all.fits() {
            return all;
        }
        warn!(jid = %self.user, "too many groups to store: a changed mapping applies at this person's next refresh");
        GroupReport::Listed(self.groups.iter().filter(|group| self.is_mapped(group)).cloned().collect())
    }

    /// Stores the groups, and applies them if they have changed.
    async fn apply(&self, node: &Arc<NodeContext>) -> Result<(), StorageError> {
        let user = self.user;
        let stored = node.storage.ask(GetGroupReports { user: user.clone() }).await?;
        let report = match &stored.claimed {
            GroupReport::Unknown => self.report(&memberships::claimed_before(Some(self.before))),
            previous => self.report(previous),
        };
        let mut news = Vec::new();
        if stored.provisioned == GroupReport::Unknown && self.has_filled_memberships() {
            news.push(GroupNews::NothingProvisioned);
        }
        if report != stored.claimed {
            news.push(GroupNews::Claimed(report));
        }
        if news.is_empty() {
            return Ok(());
        }
        for news in news {
            node.storage.run(ReportGroups { user: user.clone(), news: Box::new(news) }).await?;
        }
        memberships::update_user(node, user).await
    }
}
