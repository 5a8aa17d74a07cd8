//! Counts what each remote domain has sent in the last day, so that an operator can find the source of spam.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, PresenceType, Stanza};

/// Maximum number of domains. A further one replaces the domain that has sent the least.
const MAX_DOMAINS: usize = 1_000;
/// Number of hours that are counted, including the current one.
const HOURS: u64 = 24;

/// The numbers of messages to users, of messages to rooms, and of subscription requests. Nodes exchange them in this order.
type Counts = [u64; 3];

/// PURE: the position in [`Counts`] at which a stanza is counted. `None` if users do not see it, or have asked for it.
fn position_of(stanza: &Stanza) -> Option<usize> {
    let has_body = || stanza.element().has_child("body", ns::CLIENT);
    match stanza.kind() {
        Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Headline) if has_body() => {
            Some(0)
        }
        // Remote rooms write to the full addresses of their occupants.
        Kind::Message(MessageType::Groupchat) if has_body() && stanza.to().is_some_and(|to| to.is_bare()) => {
            Some(1)
        }
        Kind::Presence(PresenceType::Subscribe) => Some(2),
        _ => None,
    }
}

/// The counts of one domain for each hour in which it has sent something, oldest first.
#[derive(Debug, Default)]
struct History(VecDeque<(u64, Counts)>);

impl History {
    fn add(&mut self, hour: u64, position: usize) {
        if self.0.back().is_none_or(|(last, _)| *last < hour) {
            self.0.retain(|(earlier, _)| earlier + HOURS > hour);
            self.0.push_back((hour, Counts::default()));
        }
        if let Some((_, counts)) = self.0.back_mut() {
            counts[position] += 1;
        }
    }

    fn sum(&self, hour: u64) -> Counts {
        let recent = self.0.iter().filter(|(earlier, _)| earlier + HOURS > hour);
        std::array::from_fn(|position| recent.clone().map(|(_, counts)| counts[position]).sum())
    }
}

/// The counts of one node.
#[derive(Debug)]
pub struct Traffic {
    started: Instant,
    domains: Mutex<HashMap<String, History>>,
}

impl Default for Traffic {
    fn default() -> Self {
        Traffic { started: Instant::now(), domains: Mutex::default() }
    }
}

impl Traffic {
    fn hour(&self) -> u64 {
        self.started.elapsed().as_secs() / (60 * 60)
    }

    /// Counts a stanza from an authenticated stream.
    pub(super) fn count(&self, stanza: &Stanza) {
        if let (Some(position), Some(from)) = (position_of(stanza), stanza.from()) {
            self.add(from.domain().as_str(), self.hour(), position);
        }
    }

    fn add(&self, domain: &str, hour: u64, position: usize) {
        let mut domains = self.domains.lock();
        if domains.len() >= MAX_DOMAINS && !domains.contains_key(domain) {
            let least = domains.iter().min_by_key(|(_, history)| history.sum(hour).iter().sum::<u64>());
            if let Some(least) = least.map(|(name, _)| name.clone()) {
                domains.remove(&least);
            }
        }
        domains.entry(domain.to_owned()).or_default().add(hour, position);
    }

    /// Each domain that has sent something, with its messages to users, its messages to rooms, and its subscription requests.
    pub fn list(&self) -> Vec<(String, [u64; 3])> {
        self.list_at(self.hour())
    }

    fn list_at(&self, hour: u64) -> Vec<(String, Counts)> {
        let domains = self.domains.lock();
        let sums = domains.iter().map(|(name, history)| (name.clone(), history.sum(hour)));
        sums.filter(|(_, counts)| *counts != [0; 3]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_kept_for_a_day() {
        let traffic = Traffic::default();
        for (hour, position) in [(0, 0), (0, 2), (5, 0)] {
            traffic.add("a.test", hour, position);
        }
        assert_eq!(traffic.list_at(23), [("a.test".to_owned(), [2, 0, 1])]);
        assert_eq!(traffic.list_at(24), [("a.test".to_owned(), [1, 0, 0])]);
        assert!(traffic.list_at(29).is_empty());
    }

    #[test]
    fn many_small_domains_do_not_hide_a_large_one() {
        let traffic = Traffic::default();
        traffic.add("large.test", 0, 0);
        traffic.add("large.test", 0, 0);
        for number in 0..MAX_DOMAINS + 10 {
            traffic.add(&format!("{number}.small.test"), 0, 0);
        }
        let list = traffic.list_at(0);
        assert_eq!(list.len(), MAX_DOMAINS);
        assert!(list.contains(&("large.test".to_owned(), [2, 0, 0])));
    }
}
