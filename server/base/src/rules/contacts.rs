//! PURE: the subscriptions that a session knows. The members of a shared roster group are not copied: all sessions of a node refer
//! to one list.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use althing_proto::jid::BareJid;
use althing_proto::roster::Subscription;
use althing_storage::{MemberList, is_domain_peer};

/// The shared roster groups of an account, as of one moment.
#[derive(Debug, Clone, Default)]
pub struct Groups(pub Vec<Arc<MemberList>>);

impl Groups {
    /// Differs if the groups or their members differ.
    pub fn version(&self) -> u64 {
        self.0.iter().fold(0, |sum, list| sum.wrapping_add(list.version))
    }

    /// Whether `user` is a member of one of the groups.
    pub fn has_member(&self, user: &BareJid) -> bool {
        self.is_shared_with(user) || self.is_visible(user)
    }

    /// Whether `user` is a member of a visible group.
    pub fn is_visible(&self, user: &BareJid) -> bool {
        self.visible().is_some_and(|list| list.members.contains(user))
    }

    fn is_shared_with(&self, user: &BareJid) -> bool {
        self.own().any(|list| list.members.contains(user))
    }

    fn own(&self) -> impl Iterator<Item = &Arc<MemberList>> {
        self.0.iter().take_while(|list| !list.is_view())
    }

    fn visible(&self) -> Option<&Arc<MemberList>> {
        self.0.last().filter(|list| list.is_view())
    }

    /// The users who are in other groups than they were `before`.
    pub fn changed_members<'a>(&'a self, before: &'a Groups) -> BTreeSet<&'a BareJid> {
        let mut changed = BTreeSet::new();
        for list in &self.0 {
            match before.find(&list.name) {
                Some(old) if old.version == list.version => {}
                Some(old) => changed.extend(old.members.symmetric_difference(&list.members)),
                None => changed.extend(&list.members),
            }
        }
        let left = before.0.iter().filter(|old| self.find(&old.name).is_none());
        changed.extend(left.flat_map(|old| &old.members));
        changed
    }

    fn find(&self, name: &str) -> Option<&Arc<MemberList>> {
        self.0.iter().find(|list| list.name == name)
    }

    /// Each member once.
    fn members(&self) -> impl Iterator<Item = &BareJid> {
        self.own().chain(self.visible()).enumerate().flat_map(move |(index, list)| {
            let earlier = &self.0[..index];
            list.members.iter().filter(move |user| !earlier.iter().any(|list| list.members.contains(*user)))
        })
    }
}

/// The contacts of an account with a subscription in either direction.
#[derive(Debug, Clone, Default)]
pub struct Contacts {
    /// The subscriptions that differ from what the groups give.
    own: HashMap<BareJid, Subscription>,
    groups: Groups,
    /// The account, if it is a member of a visible group.
    visible_owner: Option<Box<BareJid>>,
}

impl Contacts {
    /// The other members of the groups of `account`, with subscriptions in both directions.
    pub fn of_groups(account: &BareJid, groups: Groups) -> Self {
        let visible_owner = groups.is_visible(account).then(|| Box::new(account.clone()));
        let mut contacts = Contacts { own: HashMap::new(), groups, visible_owner };
        contacts.set(account.clone(), Subscription::None);
        contacts
    }

    /// The groups.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// The subscription with `contact`.
    pub fn subscription(&self, contact: &BareJid) -> Subscription {
        self.own.get(contact).copied().unwrap_or_else(|| self.given(contact))
    }

    /// Sets the subscription with `contact`. It cannot be less than visible groups give.
    pub fn set(&mut self, contact: BareJid, subscription: Subscription) {
        let least = self.given_by_visibility(&contact);
        let subscription = Subscription::new(
            subscription.is_to() || least.is_to(),
            subscription.is_from() || least.is_from(),
        );
        if subscription == self.given(&contact) {
            self.own.remove(&contact);
        } else {
            self.own.insert(contact, subscription);
        }
    }

    /// All contacts with their subscriptions, in no order.
    pub fn iter(&self) -> impl Iterator<Item = (&BareJid, &Subscription)> {
        let own = self.own.iter().filter(|(_, subscription)| **subscription != Subscription::None);
        let members = self.groups.members().filter(|user| !self.own.contains_key(*user));
        own.chain(members.map(|user| {
            let is_mutual = self.groups.visible().is_none() || self.given(user).is_from();
            (user, if is_mutual { &Subscription::Both } else { &Subscription::To })
        }))
    }

    /// Whether `user` receives the account's presence through a visible group, and is missing from [`iter`](Self::iter).
    pub fn is_unlisted_viewer(&self, user: &BareJid) -> bool {
        self.given(user) == Subscription::From && !self.own.contains_key(user)
    }

    /// The subscription with `contact` that visible groups give.
    pub fn given_by_visibility(&self, contact: &BareJid) -> Subscription {
        match &self.visible_owner {
            Some(owner) if !is_domain_peer(owner, contact) => Subscription::None,
            owner => Subscription::new(self.groups.is_visible(contact), owner.is_some()),
        }
    }

    /// The contacts whose subscription may be another one than `before`.
    pub fn changed<'a>(&'a self, before: &'a Contacts) -> BTreeSet<&'a BareJid> {
        let mut changed = self.groups.changed_members(&before.groups);
        changed.extend(self.own.keys().chain(before.own.keys()));
        changed
    }

    fn given(&self, contact: &BareJid) -> Subscription {
        if self.groups.is_shared_with(contact) {
            Subscription::Both
        } else {
            self.given_by_visibility(contact)
        }
    }
}

impl<const N: usize> From<[(BareJid, Subscription); N]> for Contacts {
    fn from(contacts: [(BareJid, Subscription); N]) -> Self {
        Contacts { own: contacts.into(), ..Contacts::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jid(name: char) -> BareJid {
        BareJid::new(&format!("{name}@d")).unwrap()
    }

    fn groups(lists: &[(&str, u64, &str)]) -> Groups {
        let list = |(name, version, members): &(&str, u64, &str)| {
            let members = members.chars().map(jid).collect();
            Arc::new(MemberList { name: (*name).to_owned(), version: *version, members })
        };
        Groups(lists.iter().map(list).collect())
    }

    #[test]
    fn each_contact_is_listed_once_with_its_own_subscription() {
        let mut contacts = Contacts::of_groups(&jid('a'), groups(&[("A", 1, "abcd"), ("B", 2, "ade")]));
        contacts.set(jid('b'), Subscription::None);
        contacts.set(jid('c'), Subscription::To);
        contacts.set(jid('x'), Subscription::From);
        let mut listed: Vec<_> = contacts.iter().map(|(jid, of)| format!("{jid} {}", of.as_str())).collect();
        listed.sort();
        assert_eq!(listed, ["c@d to", "d@d both", "e@d both", "x@d from"]);
        assert_eq!(contacts.subscription(&jid('b')), Subscription::None);
    }

    #[test]
    fn members_change_with_their_groups() {
        let before = groups(&[("A", 1, "ab"), ("B", 2, "cd"), ("C", 3, "e")]);
        let after = groups(&[("A", 1, "ab"), ("B", 4, "df"), ("D", 5, "g")]);
        let expected = ['c', 'e', 'f', 'g'].map(jid);
        assert_eq!(after.changed_members(&before), expected.iter().collect());
    }
}
