//! Reads the members of the groups of a directory, with those of nested groups.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use althing_engine::auth::sources::{Entry, Reader, Step};
use althing_proto::jid::BareJid;

use super::accounts::Person;
use super::dn::normalize;

/// The classes of groups in Active Directory, RFC 4519 and RFC 2307 with its successor.
const GROUP_FILTER: &str = "(|(objectClass=group)(objectClass=groupOfNames)(objectClass=groupOfUniqueNames)\
                            (objectClass=posixGroup)(objectClass=groupOfMembers))";

const UID: &str = "uid";
const SID: &str = "objectSid";
const PRIMARY_GROUP: &str = "primaryGroupID";
const MEMBER: &str = "member";
const UNIQUE_MEMBER: &str = "uniqueMember";
const MEMBER_UID: &str = "memberUid";
const NAME: &str = "cn";

/// The attributes that [`MemberKey::of_user`] reads.
pub(super) const MEMBER_KEY_ATTRIBUTES: [&str; 3] = [UID, SID, PRIMARY_GROUP];

/// A value by which a group names members.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum MemberKey {
    /// A distinguished name in its normal form.
    Dn(String),
    /// A login name (RFC 2307).
    Uid(String),
    /// The SID of a group. Active Directory does not list the users whose primary group it is, such as those of "Domain Users".
    PrimaryGroup(Vec<u8>),
}

impl MemberKey {
    pub(super) fn of_user(entry: &Entry) -> Vec<MemberKey> {
        let uids = entry.texts(UID).into_iter().map(|uid| MemberKey::Uid(uid.to_owned()));
        uids.chain([MemberKey::Dn(normalize(&entry.dn))]).chain(MemberKey::primary_group(entry)).collect()
    }

    /// The SIDs of one Windows domain differ in their last number (MS-DTYP §2.4.2).
    fn primary_group(entry: &Entry) -> Option<MemberKey> {
        let (domain, _) = entry.values(SID).first()?.split_last_chunk::<4>()?;
        let group: u32 = entry.text(PRIMARY_GROUP)?.parse().ok()?;
        Some(MemberKey::PrimaryGroup([domain, group.to_le_bytes().as_slice()].concat()))
    }

    fn of_group(entry: &Entry) -> Vec<MemberKey> {
        // RFC 4517 §3.3.21: a bit string can follow the name.
        let unique = entry.texts(UNIQUE_MEMBER).into_iter().map(|name| {
            name.strip_suffix("'B").and_then(|name| name.rsplit_once("#'")).map_or(name, |(dn, _)| dn)
        });
        let names = entry.texts(MEMBER).into_iter().chain(unique).map(|dn| MemberKey::Dn(normalize(dn)));
        let uids = entry.texts(MEMBER_UID).into_iter().map(|uid| MemberKey::Uid(uid.to_owned()));
        names.chain(uids).chain(entry.values(SID).first().cloned().map(MemberKey::PrimaryGroup)).collect()
    }
}

/// The direct members of a group.
#[derive(Default)]
struct Members<'a> {
    users: Vec<&'a BareJid>,
    /// The normal forms of the names of groups.
    groups: Vec<String>,
}

/// The groups below one base. Only those that are asked for, and those within them, are read.
pub(super) struct Groups<'a> {
    reader: Reader,
    base: &'a str,
    /// The name of each group as the directory spells it, by its normal form.
    names: HashMap<String, String>,
    users: HashMap<MemberKey, Vec<&'a BareJid>>,
    /// The groups that have been read.
    members: HashMap<String, Members<'a>>,
}

impl<'a> Groups<'a> {
    /// Lists the groups. Members other than `people` are ignored.
    pub(super) async fn list(
        mut reader: Reader,
        base: &'a str,
        people: &'a BTreeMap<BareJid, Person>,
    ) -> Result<Self, Step> {
        let mut names = HashMap::new();
        let visit = |group: Entry| {
            names.insert(normalize(&group.dn), group.dn);
        };
        reader.search(base, GROUP_FILTER, &[NAME], visit).await?;

        let mut users = HashMap::<_, Vec<_>>::new();
        for (user, person) in people {
            for key in &person.keys {
                users.entry(key.clone()).or_default().push(user);
            }
        }
        // A login name that several entries have names none of them.
        let dn = |user: &BareJid| people.get(user).map(|person| &person.dn);
        users.retain(|key, found| {
            !matches!(key, MemberKey::Uid(_))
                || found.array_windows().all(|[first, second]| dn(first) == dn(second))
        });
        Ok(Groups { reader, base, names, users, members: HashMap::new() })
    }

    /// The common names of the groups that match `filter`, by their distinguished names.
    pub(super) async fn find(&mut self, filter: &str) -> Result<BTreeMap<String, String>, Step> {
        let mut found = BTreeMap::new();
        let visit = |group: Entry| {
            found.insert(group.dn.clone(), group.text(NAME).unwrap_or_default().to_owned());
        };
        self.reader.search(self.base, &format!("(&{GROUP_FILTER}{filter})"), &[NAME], visit).await?;
        Ok(found)
    }

    /// The users in a group and in all groups within it, which may form a cycle. `None` if there is no such group.
    pub(super) async fn members(&mut self, dn: &str) -> Result<Option<BTreeSet<BareJid>>, Step> {
        let top = normalize(dn);
        if !self.names.contains_key(&top) {
            return Ok(None);
        }
        let mut users = BTreeSet::new();
        let mut seen = HashSet::from([top.clone()]);
        let mut open = vec![top];
        while let Some(group) = open.pop() {
            if !self.members.contains_key(&group) {
                let members = Box::pin(self.read(&group)).await?;
                self.members.insert(group.clone(), members);
            }
            let Some(members) = self.members.get(&group) else { continue };
            users.extend(members.users.iter().copied().cloned());
            for inner in &members.groups {
                if seen.insert(inner.clone()) {
                    open.push(inner.clone());
                }
            }
        }
        Ok(Some(users))
    }

    async fn read(&mut self, group: &str) -> Result<Members<'a>, Step> {
        let mut members = Members::default();
        let Some(dn) = self.names.get(group) else { return Ok(members) };
        let entry = self.reader.read(dn, &[MEMBER, UNIQUE_MEMBER, MEMBER_UID, SID]).await?;
        for key in entry.as_ref().map(MemberKey::of_group).unwrap_or_default() {
            members.users.extend(self.users.get(&key).into_iter().flatten().copied());
            if let MemberKey::Dn(name) = key
                && self.names.contains_key(&name)
            {
                members.groups.push(name);
            }
        }
        Ok(members)
    }
}
