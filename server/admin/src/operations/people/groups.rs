//! Changes the groups of many people in one request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::timeout;

use althing_cluster::boxed;
use althing_proto::jid::BareJid;
use althing_services::memberships;
use althing_storage::{
    GroupNews, GroupReport, MAX_REPORTED_GROUP_BYTES, ReportGroups, current_cause, with_cause,
};

use super::accounts::{Account, People};
use crate::operations::prelude::*;

/// Maximum number of ids in a request.
const MAX_IDS: usize = 20_000;
/// The number of people whose changes are committed together.
const PEOPLE_AT_ONCE: usize = 200;
/// How long the response waits for rooms and roster groups. Inviting thousands of members takes longer than providers wait.
const APPLY_WAIT: Duration = Duration::from_secs(2);

/// Change people's groups
///
/// Stores the groups, and applies them to `rooms` and `roster_groups` in `sources.oidc`; a large change continues after the
/// response. This also needs the scope `users:provision`. Groups grant no roles. A person whose groups were never sent is assumed
/// to have had none. Repeating a request changes nothing.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangePeopleGroups {
    /// The domain.
    domain: String,
    /// The changes, with up to 20,000 ids in total. Those of one person are stored together, removals first.
    changes: Vec<GroupsChange>,
}

/// Groups that some people join and leave.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct GroupsChange {
    /// The people's ids.
    people: Vec<String>,
    /// The groups that they join.
    #[serde(default)]
    add: BTreeSet<String>,
    /// The groups that they leave.
    #[serde(default)]
    remove: BTreeSet<String>,
}

/// The result of changing people's groups.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ChangedGroups {
    /// The ids that belong to nobody, and were skipped.
    unknown: Vec<String>,
}

pub(super) fn too_many_groups(person: impl std::fmt::Display) -> Error {
    let limit = MAX_REPORTED_GROUP_BYTES >> 10;
    Error::new(
        ErrorKind::TooLarge,
        format!("the group names of {person} exceed {limit} KiB: provision fewer groups"),
    )
}

fn names_in(changes: &[&GroupsChange]) -> GroupReport {
    GroupReport::Listed(changes.iter().flat_map(|it| it.add.iter().chain(&it.remove)).cloned().collect())
}

fn news_of(changes: &[&GroupsChange]) -> GroupNews {
    let added: BTreeSet<String> = changes.iter().flat_map(|change| &change.add).cloned().collect();
    let removed =
        changes.iter().flat_map(|change| &change.remove).filter(|it| !added.contains(*it)).cloned().collect();
    GroupNews::Amended { removed, added }
}

impl People<'_> {
    /// Stores the changes of these people. Returns their accounts, and adds the other ids to `unknown`.
    async fn store_changes(
        &self,
        changes: &[(&String, Vec<&GroupsChange>)],
        unknown: &mut Vec<String>,
    ) -> Result<Vec<BareJid>, Error> {
        let accounts =
            self.load_all(changes.iter().filter_map(|(id, _)| self.address_in(id)).collect()).await?;
        let accounts: BTreeMap<String, Account> =
            accounts.into_iter().filter(Account::is_visible).map(|account| (account.id(), account)).collect();

        let mut reports = Vec::new();
        for (id, changes) in changes {
            let Some(account) = accounts.get(*id) else {
                unknown.push((*id).clone());
                continue;
            };
            let second = self.find(account.provisioning.logged_in_as.clone()).await?;
            for user in [account.user.clone()].into_iter().chain(second.map(|it| it.user)) {
                reports.push(ReportGroups { user, news: Box::new(news_of(changes)) });
            }
        }

        let storage = &self.call.node.storage;
        let results = try_join_all(reports.iter().map(|report| storage.run(report.clone()))).await?;
        match reports.iter().zip(results).find(|(_, is_stored)| !is_stored) {
            Some((report, _)) => Err(too_many_groups(&report.user)),
            None => Ok(reports.into_iter().map(|report| report.user).collect()),
        }
    }
}

impl Operation for ChangePeopleGroups {
    type Output = ChangedGroups;

    const SPEC: Spec = Spec::put(
        "change_people_groups",
        "/v1/domains/{domain}/people-groups",
        Scope::UsersWrite,
    )
    .errors(&[ErrorKind::Conflict, ErrorKind::TooLarge])
    .example(
        r#"{"domain": "example.org", "changes": [{"people": ["616e6e-1798761600000"], "add": ["sales"]}]}"#,
    );

    async fn run(self, call: &Call<'_>) -> Result<ChangedGroups, Error> {
        let people = People::of(call, &self.domain)?;
        call.caller.need(Scope::UsersProvision)?;
        if self.changes.iter().map(|change| change.people.len()).sum::<usize>() > MAX_IDS {
            return Err(Error::new(ErrorKind::TooLarge, format!("a request can have up to {MAX_IDS} ids")));
        }
        let mut by_person = BTreeMap::<&String, Vec<&GroupsChange>>::new();
        for change in &self.changes {
            for id in &change.people {
                by_person.entry(id).or_default().push(change);
            }
        }
        if by_person.values().any(|changes| !names_in(changes).fits()) {
            return Err(too_many_groups("a person"));
        }

        let mut users = Vec::new();
        let mut unknown = Vec::new();
        for changes in Vec::from_iter(by_person).chunks(PEOPLE_AT_ONCE) {
            users.extend(Box::pin(people.store_changes(changes, &mut unknown)).await?);
        }
        let node = Arc::clone(call.node);
        let domain = people.source.domain;
        let applying = boxed::spawn(with_cause(current_cause(), async move {
            memberships::update_users(&node, &domain, &users).await.inspect_err(|error| {
                tracing::warn!(domain, %error, "cannot apply people's groups yet: the next round completes it");
            })
        }));
        if let Ok(Ok(result)) = timeout(APPLY_WAIT, applying).await {
            result?;
        }
        Ok(ChangedGroups { unknown })
    }
}
