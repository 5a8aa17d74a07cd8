//! PURE. Computes the members of a room or a roster group from the union of LDAP, claims and SCIM.

use std::collections::{BTreeMap, BTreeSet};

use althing_proto::jid::BareJid;
use althing_storage::{GroupReport, GroupReports};

/// Something whose members come from groups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Room(BareJid),
    /// A shared roster group, by its key.
    RosterGroup(String),
}

/// One source's opinion on a membership. The strongest opinion decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Opinion {
    /// The membership is not this source's business.
    Indifferent,
    NotMember,
    /// The source has not reported yet, so it may still name the user.
    Pending,
    Member,
}

/// The provider's reports about a person.
#[derive(Debug, Clone, Default)]
pub(crate) struct Person {
    pub(super) reports: GroupReports,
    /// Groups that an earlier release has recorded from claims. Until the next refresh, they only keep their members.
    pub(super) claimed_earlier: BTreeSet<String>,
    /// Whether an unknown report of claims is outstanding, as after an import.
    pub(super) expects_claims: bool,
    /// Whether provisioning knows the person, and so may have groups that were never stored.
    pub(super) is_provisioned: bool,
    /// Whether a source of accounts refuses the person.
    pub(super) has_left: bool,
}

impl Person {
    fn opinion(&self, group: &str) -> Opinion {
        let GroupReports { claimed, provisioned } = &self.reports;
        let is_listed = |report| matches!(report, &GroupReport::Listed(_));
        if claimed.groups().chain(provisioned.groups()).any(|own| own == group) {
            Opinion::Member
        } else if self.claimed_earlier.contains(group)
            || (self.expects_claims && *claimed == GroupReport::Unknown)
        {
            Opinion::Pending
        } else if self.is_provisioned && *provisioned == GroupReport::Unknown {
            // Provisioning may never mention groups, so it must not block the directory's removals.
            Opinion::Indifferent
        } else if is_listed(claimed) || is_listed(provisioned) {
            Opinion::NotMember
        } else {
            Opinion::Indifferent
        }
    }
}

/// The memberships according to a domain's LDAP directory.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// The members of each target that it fills. `None` if it has not been read for this run.
    pub(crate) members: BTreeMap<Target, Option<BTreeSet<BareJid>>>,
    /// The users with an active entry.
    pub(crate) active: BTreeSet<BareJid>,
    /// The users who have lost theirs.
    pub(crate) gone: BTreeSet<BareJid>,
}

impl Directory {
    fn opinion(&self, target: &Target, user: &BareJid) -> Opinion {
        match self.members.get(target) {
            None => Opinion::Indifferent,
            Some(None) => Opinion::Pending,
            Some(Some(members)) if members.contains(user) => Opinion::Member,
            Some(Some(_)) if self.active.contains(user) || self.gone.contains(user) => Opinion::NotMember,
            Some(Some(_)) => Opinion::Indifferent,
        }
    }
}

/// Everything that the sources say about some users of one domain.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    pub(crate) directory: Directory,
    /// The provider's group for each target that it fills.
    pub(super) mapping: BTreeMap<Target, String>,
    pub(super) people: BTreeMap<BareJid, Person>,
}

/// The changes that a target needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) removed: Vec<BareJid>,
    pub(super) added: Vec<BareJid>,
    /// Whether the provider no longer names a member, whom the directory may still name.
    pub(super) needs_directory: bool,
}

impl Sources {
    fn provider_opinion(&self, target: &Target, user: &BareJid) -> Opinion {
        let known = self.people.get(user).zip(self.mapping.get(target));
        known.map_or(Opinion::Indifferent, |(person, group)| person.opinion(group))
    }

    fn opinion(&self, target: &Target, user: &BareJid) -> Opinion {
        let provider = self.provider_opinion(target, user);
        let directory = self.directory.opinion(target, user);
        // Colleagues stop seeing a leaver. Its place in rooms harms nobody, and keeps its unread messages in case it returns.
        let is_hidden = matches!(target, Target::RosterGroup(_)) && self.has_left(user);
        match provider.max(directory) {
            Opinion::Member if is_hidden => Opinion::NotMember,
            opinion => opinion,
        }
    }

    fn has_left(&self, user: &BareJid) -> bool {
        self.directory.gone.contains(user) || self.people.get(user).is_some_and(|person| person.has_left)
    }

    /// `members` can be removed. `others` stay as they are, such as a room's owners and bans.
    pub(super) fn plan(
        &self,
        target: &Target,
        members: &BTreeSet<BareJid>,
        others: &BTreeSet<BareJid>,
    ) -> Plan {
        let listed = self.directory.members.get(target).into_iter().flatten().flatten();
        let candidates: BTreeSet<&BareJid> = self.people.keys().chain(listed).chain(members).collect();
        let mut plan = Plan::default();
        for user in candidates.into_iter().filter(|user| !others.contains(*user)) {
            match (self.opinion(target, user), members.contains(user)) {
                (Opinion::Member, false) => plan.added.push(user.clone()),
                (Opinion::NotMember, true) => plan.removed.push(user.clone()),
                (Opinion::Pending, true) if self.provider_opinion(target, user) == Opinion::NotMember => {
                    plan.needs_directory = true;
                }
                _ => {}
            }
        }
        plan
    }

    /// The safeguard: a source that suddenly names no member at all has more likely lost a permission, or is mapped wrongly.
    pub(super) fn is_suspicious(&self, target: &Target, plan: &Plan) -> bool {
        if plan.removed.iter().filter(|user| !self.has_left(user)).count() <= 1 {
            return false;
        }
        let directory_is_blank = || self.directory.members.values().flatten().all(BTreeSet::is_empty);
        let is_named =
            |person: &Person| self.mapping.values().any(|it| person.opinion(it) == Opinion::Member);
        match self.directory.members.get(target) {
            Some(Some(_)) => directory_is_blank(),
            _ => !self.people.values().any(is_named),
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_storage::GroupReport::{Silent, Unknown};

    use super::*;

    fn jid(name: &str) -> BareJid {
        BareJid::new(&format!("{name}@example.org")).unwrap()
    }

    fn listed(group: &str) -> GroupReport {
        GroupReport::Listed(BTreeSet::from([group.to_owned()]))
    }

    fn person(claimed: GroupReport, provisioned: GroupReport) -> Person {
        let reports = GroupReports { claimed, provisioned };
        Person { reports, expects_claims: true, is_provisioned: true, ..Person::default() }
    }

    /// `directory` is `None` if it does not fill the target, and else whether it names the person, if it was read.
    fn sources(target: &Target, person: Person, directory: Option<Option<bool>>) -> Sources {
        let list = |is_named: bool| BTreeSet::from_iter(is_named.then(|| jid("ann")));
        let members = BTreeMap::from_iter(directory.map(|is_named| (target.clone(), is_named.map(list))));
        Sources {
            directory: Directory { members, active: BTreeSet::from([jid("ann")]), gone: BTreeSet::new() },
            mapping: BTreeMap::from([(target.clone(), "sales".to_owned())]),
            people: BTreeMap::from([(jid("ann"), person)]),
        }
    }

    /// Whether the person is a member afterwards, if they were none and if they were one.
    fn outcomes(sources: &Sources, target: &Target) -> [bool; 2] {
        let nobody = BTreeSet::new();
        let ann = BTreeSet::from([jid("ann")]);
        [
            !sources.plan(target, &nobody, &nobody).added.is_empty(),
            sources.plan(target, &ann, &nobody).removed.is_empty(),
        ]
    }

    const IN: [bool; 2] = [true, true];
    const OUT: [bool; 2] = [false, false];
    const UNCHANGED: [bool; 2] = [false, true];

    #[test]
    fn any_source_adds_a_member_and_only_all_of_them_remove_one() {
        let room = Target::Room(jid("room"));
        for (name, claimed, provisioned, directory, expected) in [
            ("by claim", listed("sales"), Unknown, None, IN),
            ("by SCIM", listed("board"), listed("sales"), None, IN),
            ("by LDAP", listed("board"), listed("board"), Some(Some(true)), IN),
            ("by claim, not by LDAP", listed("sales"), Silent, Some(Some(false)), IN),
            ("in another group", listed("board"), Silent, None, OUT),
            ("in another SCIM group", Silent, listed("board"), None, OUT),
            ("in no source's group", listed("board"), Silent, Some(Some(false)), OUT),
            ("no source mentions groups", Silent, Silent, None, UNCHANGED),
            ("SCIM's groups predate the upgrade", listed("board"), Unknown, None, UNCHANGED),
            ("they do not block LDAP", Silent, Unknown, Some(Some(false)), OUT),
            ("claims are lost in an import", Unknown, listed("board"), Some(Some(false)), UNCHANGED),
            ("LDAP is not read", listed("board"), Silent, Some(None), UNCHANGED),
        ] {
            assert_eq!(
                outcomes(&sources(&room, person(claimed, provisioned), directory), &room),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn a_leaver_leaves_only_the_roster_groups_that_a_source_can_restore() {
        let room = Target::Room(jid("room"));
        let group = Target::RosterGroup("Sales".to_owned());
        for (target, provisioned, directory, expected) in [
            (&group, listed("sales"), None, OUT),
            (&group, Silent, Some(Some(true)), OUT),
            (&group, Unknown, None, UNCHANGED),
            (&room, listed("sales"), None, IN),
        ] {
            let leaver = Person { has_left: true, ..person(Silent, provisioned) };
            assert_eq!(outcomes(&sources(target, leaver, directory), target), expected, "{target:?}");
        }
    }

    #[test]
    fn a_mapping_that_names_nobody_empties_no_room() {
        let room = Target::Room(jid("room"));
        let mut sources = sources(&room, person(listed("board"), Silent), None);
        sources.people.insert(jid("ben"), person(listed("board"), Silent));
        let members = BTreeSet::from([jid("ann"), jid("ben"), jid("guest")]);
        let plan = sources.plan(&room, &members, &BTreeSet::new());
        assert_eq!(plan.removed, [jid("ann"), jid("ben")]);
        assert!(sources.is_suspicious(&room, &plan));
        sources.people.insert(jid("cy"), person(listed("sales"), Silent));
        assert!(!sources.is_suspicious(&room, &plan));
    }
}
