//! PURE: a privacy list in its stored form.
//!
//! The rules at the beginning of a list that block an address completely are *entries*. Their order does not matter, so
//! one can be added or removed without reading the others. All other rules are *items* and stay in order.

use serde::{Deserialize, Serialize};

use super::item::{Item, Kinds, Subject};
use crate::jid::Jid;

/// Maximum length of a list's name, in bytes.
pub const MAX_NAME_BYTES: usize = 1_023;

/// An address that is blocked completely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The address.
    pub jid: Jid,
    /// The order, if a client has set one.
    pub order: Option<u32>,
}

/// The properties of a list without its rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListHead {
    /// The server's number for the list. It is never used again for another list of this user.
    pub number: u32,
    /// The user's name for the list.
    pub name: String,
    /// The version of the lists in which this list was changed last.
    pub changed: u64,
    /// The number of entries.
    pub entries: u32,
    /// The total length of their addresses in bytes.
    pub bytes: u32,
}

/// A list with its rules.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct List {
    /// See [`ListHead::number`].
    pub number: u32,
    /// The addresses that are blocked completely. They are checked first.
    pub entries: Vec<Entry>,
    /// The other rules in order.
    pub items: Vec<Item>,
}

/// The lists of a user, with the rules of one of them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lists {
    /// Increases by one with each change of a list or of the default list. 0 if there was no change yet.
    pub version: u64,
    /// The number of the default list.
    pub default: Option<u32>,
    /// The properties of all lists.
    pub heads: Vec<ListHead>,
    /// The requested list, if it exists.
    pub list: Option<List>,
}

impl List {
    /// Divides rules into entries and items.
    pub fn divided(number: u32, mut rules: Vec<Item>) -> List {
        rules.sort_by_key(|rule| rule.order);
        let mut list = List { number, ..List::default() };
        let mut met = std::collections::HashSet::new();
        for rule in rules {
            match rule.blocked() {
                Some(jid) if list.items.is_empty() && met.insert(jid.clone()) => {
                    list.entries.push(Entry { jid: jid.clone(), order: Some(rule.order) });
                }
                _ => list.items.push(rule),
            }
        }
        list
    }

    /// All rules in order, as a client sees them. Entries without an order come first. If there are not enough free
    /// numbers before the other rules, their numbers are increased.
    pub fn rules(&self) -> Vec<Item> {
        let (placed, free): (Vec<&Entry>, Vec<&Entry>) =
            self.entries.iter().partition(|entry| entry.order.is_some());
        let needed = u32::try_from(free.len()).unwrap_or(u32::MAX);
        let entry = |entry: &Entry, order| Item {
            order,
            subject: Subject::Jid(entry.jid.clone()),
            allow: false,
            kinds: Kinds::ALL,
        };
        let placed = placed.into_iter().map(|placed| entry(placed, placed.order.unwrap_or_default()));
        let mut rules: Vec<Item> = placed.chain(self.items.iter().cloned()).collect();
        rules.sort_by_key(|rule| rule.order);
        if rules.first().is_some_and(|first| first.order < needed) {
            let end = rules.last().map_or(0, |last| last.order);
            if end.checked_add(needed).is_some() {
                rules.iter_mut().for_each(|rule| rule.order += needed);
            } else {
                (needed..).zip(&mut rules).for_each(|(order, rule)| rule.order = order);
            }
        }
        let free = free.into_iter().zip(0..).map(|(free, order)| entry(free, order));
        free.chain(rules).collect()
    }

    /// All addresses that the list blocks completely, as the block list shows them (XEP-0191 §5).
    pub fn blocked(&self) -> impl Iterator<Item = &Jid> {
        let items = self.items.iter().filter_map(Item::blocked);
        self.entries.iter().map(|entry| &entry.jid).chain(items)
    }
}

/// The addresses of rules that cover `peer`, the most specific first (XEP-0016 §2.1, XEP-0191 §6).
pub fn keys_of(peer: &Jid) -> Vec<Jid> {
    let domain = Jid::from_parts(None, peer.domain(), None);
    let mut keys = vec![peer.clone()];
    if peer.node().is_some() && peer.resource().is_some() {
        keys.push(peer.to_bare().into());
    }
    if keys.last() != Some(&domain) {
        keys.push(domain);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::Subscription;

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    fn rule(order: u32, subject: Subject, allow: bool) -> Item {
        Item { order, subject, allow, kinds: Kinds::ALL }
    }

    fn block(order: u32, text: &str) -> Item {
        rule(order, Subject::Jid(jid(text)), false)
    }

    #[test]
    fn rules_come_back_in_the_order_that_they_were_given() {
        let rules = vec![
            rule(9, Subject::Subscription(Subscription::None), false),
            block(5, "a@b"),
            block(3, "c@b"),
            block(6, "a@b"),
            block(12, "late@b"),
        ];
        let list = List::divided(1, rules.clone());
        assert_eq!(list.entries.len(), 2, "only those before all else, each once");
        let mut sorted = rules;
        sorted.sort_by_key(|rule| rule.order);
        assert_eq!(list.rules(), sorted);
        let blocked: Vec<_> = list.blocked().map(Jid::as_str).collect();
        assert_eq!(blocked, ["c@b", "a@b", "a@b", "late@b"]);
    }

    #[test]
    fn an_entry_without_an_order_comes_first_and_orders_stay_distinct() {
        for first in [0, 2, u32::MAX - 1] {
            let rules = vec![rule(first, Subject::Any, true), rule(u32::MAX, Subject::Any, true)];
            let mut list = List::divided(1, rules);
            for text in ["x@b", "y@b"] {
                list.entries.push(Entry { jid: jid(text), order: None });
            }
            let rules = list.rules();
            assert!(rules[0].blocked().is_some() && rules[1].blocked().is_some());
            assert!(rules.windows(2).all(|pair| pair[0].order < pair[1].order), "{rules:?}");
        }
    }

    #[test]
    fn the_keys_of_an_address_go_from_narrow_to_wide() {
        let keys = |text: &str| keys_of(&jid(text)).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(keys("a@b/c"), ["a@b/c", "a@b", "b"]);
        assert_eq!(keys("a@b"), ["a@b", "b"]);
        assert_eq!(keys("b/c"), ["b/c", "b"]);
        assert_eq!(keys("b"), ["b"]);
    }
}
