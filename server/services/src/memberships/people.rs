//! Reads what the provider has said about people, and which rooms and roster groups its groups fill.

use std::collections::{BTreeMap, BTreeSet};

use althing_base::config::OidcSource;
use althing_engine::auth::holds::{self, Standing};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{
    GetGroupReports, GetSignOn, GroupName, GroupReport, GroupReports, Hold, ListAccounts, ProviderGrant,
    StorageError, SuspensionReason,
};

use super::rules::{Person, Sources, Target};

/// The number of people whose complete lists of groups are in memory at the same time.
const PEOPLE_AT_ONCE: usize = 100;

/// The provider's group for each of its targets.
pub(super) fn mapping_of(source: &OidcSource) -> BTreeMap<Target, String> {
    // The configuration has validated the addresses.
    let rooms = source
        .rooms
        .iter()
        .filter_map(|(room, group)| Some((Target::Room(BareJid::new(room).ok()?), group.clone())));
    let roster_groups = source.roster_groups.iter().map(|(name, group)| {
        (Target::RosterGroup(GroupName { domain: Some(&source.domain), name }.key()), group.clone())
    });
    rooms.chain(roster_groups).collect()
}

/// The claimed groups that an earlier release has left in a grant. It kept only those that the configuration used.
pub(crate) fn claimed_before(grant: Option<&ProviderGrant>) -> GroupReport {
    match grant.filter(|grant| !grant.is_placeholder()) {
        None => GroupReport::Unknown,
        Some(grant) if grant.groups.is_empty() => GroupReport::Silent,
        Some(grant) => GroupReport::Listed(grant.groups.iter().cloned().collect()),
    }
}

impl Sources {
    /// The provider's mapping, without any people yet.
    pub(super) fn mapped(node: &NodeContext, domain: &str) -> Self {
        Sources {
            mapping: node.config().oidc(domain).map(mapping_of).unwrap_or_default(),
            ..Sources::default()
        }
    }

    /// All people of a domain. There are none without a provider.
    pub(crate) async fn of_domain(node: &NodeContext, domain: &str) -> Result<Self, StorageError> {
        let mut sources = Sources::mapped(node, domain);
        if node.config().oidc(domain).is_some() {
            let users = node.storage.list(ListAccounts::of(domain, None, usize::MAX)).await?;
            sources.read_people(node, &users).await?;
        }
        Ok(sources)
    }

    /// Adds these users, or replaces what is known about them.
    pub(super) async fn read_people(
        &mut self,
        node: &NodeContext,
        users: &[BareJid],
    ) -> Result<(), StorageError> {
        let mapped: BTreeSet<&String> = self.mapping.values().collect();
        let mut users = users.to_vec();
        users.retain(|user| allows(node, user, Ability::SingleSignOn));

        for users in users.chunks(PEOPLE_AT_ONCE) {
            let access_states = holds::read(node, users).await?;
            let reports = Vec::from_iter(users.iter().cloned().map(|user| GetGroupReports { user }));
            let states = Vec::from_iter(users.iter().cloned().map(|user| GetSignOn { user }));
            let (reports, states) = Box::pin(node.storage.ask((reports, states))).await?;
            for ((user, access_state), (mut reports, state)) in
                users.iter().zip(access_states).zip(reports.into_iter().zip(states))
            {
                let mut claimed_earlier = BTreeSet::new();
                let earlier = claimed_before(state.and_then(|state| state.grant).as_ref());
                if reports.claimed == GroupReport::Unknown && earlier != GroupReport::Unknown {
                    claimed_earlier.extend(earlier.groups().cloned());
                    reports.claimed = GroupReport::Silent;
                }
                for report in [&mut reports.claimed, &mut reports.provisioned] {
                    if let GroupReport::Listed(groups) = report {
                        groups.retain(|group| mapped.contains(group));
                    }
                }
                let person = access_state
                    .map(|access_state| Person { claimed_earlier, ..describe(&access_state, *reports) });
                self.people.insert(user.clone(), person.unwrap_or_default());
            }
        }
        Ok(())
    }
}

fn describe(Standing { holds, bindings, .. }: &Standing, reports: GroupReports) -> Person {
    let binding = bindings.oidc.as_ref();
    let suspension = binding.and_then(|binding| binding.suspension);
    let is_refused = suspension.is_some_and(|suspension| suspension.reason == SuspensionReason::Refused);
    Person {
        // Only its name says that an unlinked account belongs to the person, which is not enough for a private room.
        reports: if binding.is_some() { reports } else { GroupReports::default() },
        claimed_earlier: BTreeSet::new(),
        expects_claims: binding.is_some_and(|binding| !binding.is_open && binding.last_login.is_some()),
        is_provisioned: bindings.provisioning.is_some(),
        has_left: holds.has(Hold::Scim) || holds.has(Hold::Directory) || is_refused,
    }
}
