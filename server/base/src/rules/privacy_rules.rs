//! PURE: the privacy list that applies to a session, in a form that is fast to check (XEP-0016, XEP-0191).
//!
//! However long the list is, a check takes a few look-ups and does not allocate: one for each form of address that occurs in the
//! list and matches the peer, and one for the roster groups of the peer. Addresses are stored as 64-bit hashes with random keys
//! of the node, so 10,000 of them need about 150 KB. The probability that two addresses have the same hash is 1 to 2^64.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};

use althing_proto::jid::Jid;
use althing_proto::privacy::{Item, Kinds, List, Subject};
use althing_proto::roster::{RosterItem, Subscription};

/// The decision of a list about a stanza.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The stanza is allowed.
    Allow,
    /// A rule denies it.
    Deny,
    /// The peer is blocked completely.
    Block,
}

/// The rules of one list.
#[derive(Debug, Clone)]
pub struct Rules {
    keys: RandomState,
    /// Addresses that are blocked before any other rule applies.
    entries: HashSet<u64, IdentityHash>,
    /// Addresses that are blocked by a later rule, which an earlier rule can override.
    later: HashSet<u64, IdentityHash>,
    /// The forms of address that occur in `entries` and `jids`, as a set of bits.
    forms: u8,
    jids: HashMap<u64, RankedRules, IdentityHash>,
    /// For each contact, the rules for its roster groups.
    groups: HashMap<u64, RankedRules, IdentityHash>,
    subscriptions: Option<Box<[RankedRules; 4]>>,
    any: RankedRules,
    by_group: bool,
}

/// A rule without its subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RankedRule {
    /// The position in the list.
    rank: u32,
    /// The kinds of stanzas to which it applies.
    kinds: Kinds,
    /// Whether it allows them.
    allow: bool,
}

/// The rules for one subject, in ascending order.
type RankedRules = Vec<RankedRule>;

type IdentityHash = BuildHasherDefault<IdentityHasher>;

/// A hasher for keys that are already hashes.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        // Not called for `u64`. Other input is mixed in.
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        #[cfg(test)]
        tests::LOOK_UPS.with(|count| count.set(count.get() + 1));
        self.0 = hash;
    }
}

const FULL: u8 = 1;
const BARE: u8 = 2;
const DOMAIN_RESOURCE: u8 = 4;
const DOMAIN: u8 = 8;

/// The form of an address, as one bit.
fn form(jid: &Jid) -> u8 {
    match (jid.node().is_some(), jid.resource().is_some()) {
        (true, true) => FULL,
        (true, false) => BARE,
        (false, true) => DOMAIN_RESOURCE,
        (false, false) => DOMAIN,
    }
}

impl Rules {
    /// Prepares `list`. Returns `None` if the list has no rules. `roster` contains the groups of the contacts and is only used if
    /// [`needs_roster`] returns `true`.
    pub fn of(list: &List, roster: &[RosterItem], keys: &RandomState) -> Option<Rules> {
        if list.entries.is_empty() && list.items.is_empty() {
            return None;
        }
        let mut rules = Rules { by_group: needs_roster(list), ..Rules::empty(keys) };
        rules.block(list.entries.iter().map(|entry| &entry.jid));
        for (rank, item) in (0..).zip(&list.items) {
            rules.add(rank, item);
        }
        if rules.by_group {
            for contact in roster {
                let mut ranked = RankedRules::new();
                for (rank, item) in (0..).zip(&list.items) {
                    if matches!(&item.subject, Subject::Group(group) if contact.groups.contains(group)) {
                        add_rule(&mut ranked, rank, item);
                    }
                }
                if !ranked.is_empty() {
                    rules.groups.insert(rules.hash(&contact.jid), ranked);
                }
            }
        }
        Some(rules)
    }

    fn add(&mut self, rank: u32, item: &Item) {
        match &item.subject {
            Subject::Any => add_rule(&mut self.any, rank, item),
            Subject::Jid(jid) => {
                let hash = self.hash(jid);
                self.forms |= form(jid);
                add_rule(self.jids.entry(hash).or_default(), rank, item);
                if item.blocked().is_some() {
                    self.later.insert(hash);
                }
            }
            Subject::Subscription(subscription) => {
                let ranked = self.subscriptions.get_or_insert_default();
                add_rule(&mut ranked[*subscription as usize], rank, item);
            }
            Subject::Group(_) => {}
        }
    }

    /// Blocks addresses before any other rule applies.
    pub fn block<'a>(&mut self, jids: impl IntoIterator<Item = &'a Jid>) {
        for jid in jids {
            self.forms |= form(jid);
            self.entries.insert(self.hash(jid));
        }
    }

    /// Unblocks addresses, or all if `jids` is empty. Later rules for them stay in force. If a change removes such a rule, the
    /// list is read again.
    pub fn unblock(&mut self, jids: &[Jid]) {
        if jids.is_empty() {
            (self.entries, self.later) = Default::default();
        }
        for jid in jids {
            let hash = self.hash(jid);
            self.entries.remove(&hash);
            self.later.remove(&hash);
        }
    }

    /// Rules that block nobody yet.
    pub fn empty(keys: &RandomState) -> Rules {
        Rules {
            keys: keys.clone(),
            entries: HashSet::default(),
            later: HashSet::default(),
            forms: 0,
            jids: HashMap::default(),
            groups: HashMap::default(),
            subscriptions: None,
            any: RankedRules::new(),
            by_group: false,
        }
    }

    /// The decision about a stanza of this `kind` to or from `peer`. `subscription` returns the user's subscription with the
    /// peer.
    pub fn decide(&self, peer: &Jid, subscription: impl FnOnce() -> Subscription, kind: Kinds) -> Decision {
        let mut first: Option<RankedRule> = None;
        let mut consider = |ranked: &RankedRules| {
            let rule = ranked.iter().find(|rule| rule.kinds.meets(kind));
            if let Some(rule) = rule
                && first.is_none_or(|first| rule.rank < first.rank)
            {
                first = Some(*rule);
            }
        };

        let mut bare = None;
        for (form, hash) in self.hashes(peer) {
            if form == BARE {
                bare = Some(hash);
            }
            if self.forms & form == 0 {
                continue;
            }
            if self.entries.contains(&hash) {
                return Decision::Block;
            }
            if let Some(ranked) = (!self.jids.is_empty()).then(|| self.jids.get(&hash)).flatten() {
                consider(ranked);
            }
        }

        if !self.groups.is_empty()
            && let Some(ranked) = bare.and_then(|bare| self.groups.get(&bare))
        {
            consider(ranked);
        }
        if let Some(ranked) = &self.subscriptions {
            consider(&ranked[subscription() as usize]);
        }
        consider(&self.any);

        match first {
            Some(RankedRule { allow: false, .. }) => Decision::Deny,
            _ => Decision::Allow,
        }
    }

    /// Whether the list has rules for single resources. Then a check of the bare JID is not sufficient.
    pub fn names_resources(&self) -> bool {
        self.forms & (FULL | DOMAIN_RESOURCE) != 0
    }

    /// Whether the rules depend on the roster groups of contacts.
    pub fn by_group(&self) -> bool {
        self.by_group
    }

    /// Whether the block list contains the address.
    pub fn shows(&self, jid: &Jid) -> bool {
        let hash = self.hash(jid);
        self.entries.contains(&hash) || self.later.contains(&hash)
    }

    /// The number of addresses in the block list.
    pub fn shown(&self) -> usize {
        self.entries.union(&self.later).count()
    }

    /// The forms of address that match `peer`, from the domain to the full JID, each with its hash. Forms that the list does not
    /// need are omitted.
    fn hashes(&self, peer: &Jid) -> impl Iterator<Item = (u8, u64)> {
        let mut hasher = self.keys.build_hasher();
        hasher.write(peer.domain().as_str().as_bytes());
        let domain = (DOMAIN, hasher.finish());
        let narrower = self.forms != DOMAIN || !self.groups.is_empty();
        let node = if narrower { peer.node() } else { None };
        let bare = node.map(|node| {
            write_part(&mut hasher, NODE, node.as_str());
            (BARE, hasher.finish())
        });
        let resource = if self.names_resources() { peer.resource() } else { None };
        let narrowest = resource.map(|resource| {
            write_part(&mut hasher, RESOURCE, resource.as_str());
            (if peer.node().is_some() { FULL } else { DOMAIN_RESOURCE }, hasher.finish())
        });
        [Some(domain), bare, narrowest].into_iter().flatten()
    }

    fn hash(&self, jid: &Jid) -> u64 {
        let mut hasher = self.keys.build_hasher();
        hasher.write(jid.domain().as_str().as_bytes());
        if let Some(node) = jid.node() {
            write_part(&mut hasher, NODE, node.as_str());
        }
        if let Some(resource) = jid.resource() {
            write_part(&mut hasher, RESOURCE, resource.as_str());
        }
        hasher.finish()
    }
}

/// Separators before the parts of an address. They cannot occur in these parts, so the hashes of different addresses have
/// different input.
const NODE: u8 = 1;
const RESOURCE: u8 = 2;

fn write_part(hasher: &mut impl Hasher, part: u8, text: &str) {
    hasher.write_u8(part);
    hasher.write(text.as_bytes());
}

/// Whether the list has rules for roster groups.
pub fn needs_roster(list: &List) -> bool {
    list.items.iter().any(|item| matches!(item.subject, Subject::Group(_)))
}

/// Adds a rule, unless earlier rules for the same subject cover all its kinds. So a client cannot create a long list of rules for
/// one subject.
fn add_rule(ranked: &mut RankedRules, rank: u32, item: &Item) {
    let covered = ranked.iter().fold(Kinds::NONE, |covered, rule| covered.or(rule.kinds));
    let kinds = item.kinds.without(covered);
    if !kinds.is_empty() {
        ranked.push(RankedRule { rank, kinds, allow: item.allow });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use althing_proto::jid::BareJid;

    use super::*;

    thread_local! {
        pub(super) static LOOK_UPS: Cell<usize> = const { Cell::new(0) };
    }

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    fn item(order: u32, subject: Subject, allow: bool, kinds: Kinds) -> Item {
        Item { order, subject, allow, kinds }
    }

    fn rules(items: Vec<Item>, roster: &[RosterItem]) -> Rules {
        Rules::of(&List::divided(1, items), roster, &RandomState::new()).unwrap()
    }

    fn says(rules: &Rules, peer: &str, subscription: Subscription, kind: Kinds) -> bool {
        rules.decide(&jid(peer), || subscription, kind) == Decision::Allow
    }

    fn blocking(count: usize) -> Rules {
        let mut rules = Rules::empty(&RandomState::new());
        let jids: Vec<Jid> = (0..count).map(|n| jid(&format!("user{n}@example.net"))).collect();
        rules.block(&jids);
        rules
    }

    /// P13, P6: the cost of a check does not depend on the number of blocked addresses.
    #[test]
    fn p13_ten_thousand_entries_cost_as_many_look_ups_as_one() {
        let look_ups = |rules: &Rules, peer: &str| {
            LOOK_UPS.with(|count| count.set(0));
            let decision = rules.decide(&jid(peer), Subscription::default, Kinds::MESSAGE);
            (decision, LOOK_UPS.with(Cell::get))
        };
        let few = blocking(1);
        let many = blocking(10_000);
        for peer in ["friend@example.net/x", "friend@example.org", "example.com"] {
            assert_eq!(look_ups(&few, peer), look_ups(&many, peer), "{peer}");
            assert!(look_ups(&many, peer).1 <= 1, "only the form that the list has");
        }
        assert_eq!(look_ups(&many, "user9999@example.net/x"), (Decision::Block, 1));
        // All forms of address at once need one look-up for each form.
        let mut many = many;
        many.block([&jid("a@b/c"), &jid("b/c"), &jid("b")]);
        assert_eq!(look_ups(&many, "friend@example.net/x"), (Decision::Allow, 3));
    }

    /// XEP-0016 §2.2 rules 5 to 7: the rules are checked in order, and the first match decides. Without a match, the stanza is
    /// allowed.
    #[test]
    fn the_first_rule_that_matches_decides() {
        let all = Kinds::ALL;
        let rules = rules(
            vec![
                item(30, Subject::Any, false, Kinds::MESSAGE),
                item(10, Subject::Jid(jid("a@b/phone")), true, all),
                item(20, Subject::Jid(jid("a@b")), false, all),
                item(5, Subject::Jid(jid("x.org")), false, Kinds::PRESENCE_IN),
                item(25, Subject::Subscription(Subscription::Both), true, Kinds::MESSAGE),
            ],
            &[],
        );
        let none = Subscription::None;
        assert!(says(&rules, "a@b/phone", none, Kinds::MESSAGE));
        assert!(!says(&rules, "a@b/desk", none, Kinds::MESSAGE));
        assert!(!says(&rules, "a@b/desk", Subscription::Both, Kinds::IQ));
        assert!(!says(&rules, "c@x.org", none, Kinds::PRESENCE_IN));
        assert!(says(&rules, "c@x.org", none, Kinds::PRESENCE_OUT));
        assert!(!says(&rules, "c@x.org", none, Kinds::MESSAGE));
        assert!(says(&rules, "c@x.org", Subscription::Both, Kinds::MESSAGE));
        assert!(!says(&rules, "c@x.org", Subscription::To, Kinds::MESSAGE), "an exact match only");
        assert!(says(&rules, "c@x.org", none, Kinds::OTHER));
        assert!(rules.names_resources() && rules.shows(&jid("a@b")) && !rules.shows(&jid("a@b/phone")));
    }

    #[test]
    fn groups_are_looked_up_in_the_roster() {
        let mut enemy = RosterItem::new(BareJid::new("e@b").unwrap());
        enemy.groups = vec!["Others".to_owned(), "Enemies".to_owned()];
        let friend = RosterItem::new(BareJid::new("f@b").unwrap());
        let group = |name: &str| Subject::Group(name.to_owned());
        let rules = rules(
            vec![
                item(1, group("Enemies"), false, Kinds::IQ),
                item(2, group("Others"), true, Kinds::ALL),
                item(3, Subject::Any, false, Kinds::ALL),
            ],
            &[enemy, friend],
        );
        assert!(rules.by_group());
        assert!(!says(&rules, "e@b/x", Subscription::None, Kinds::IQ));
        assert!(says(&rules, "e@b/x", Subscription::None, Kinds::MESSAGE));
        assert!(!says(&rules, "f@b", Subscription::Both, Kinds::MESSAGE));
    }

    #[test]
    fn entries_come_and_go_without_the_list() {
        let mut rules = blocking(2);
        let blocked = |rules: &Rules, peer: &str| !says(rules, peer, Subscription::Both, Kinds::OTHER);
        assert!(blocked(&rules, "user0@example.net/x") && blocked(&rules, "user1@example.net"));
        rules.unblock(&[jid("user0@example.net")]);
        assert!(!blocked(&rules, "user0@example.net/x") && rules.shown() == 1);
        rules.block([&jid("example.net")]);
        assert!(blocked(&rules, "user0@example.net/x") && blocked(&rules, "example.net/y"));
        rules.unblock(&[]);
        assert!(!blocked(&rules, "user1@example.net") && rules.shown() == 0);
    }

    #[test]
    fn a_subject_takes_no_more_room_than_there_are_kinds() {
        let items = (0..1_000).map(|order| item(order, Subject::Any, order % 2 == 0, Kinds::IQ)).collect();
        let rules = rules(items, &[]);
        assert_eq!(rules.any, [RankedRule { rank: 0, kinds: Kinds::IQ, allow: true }]);
    }
}
