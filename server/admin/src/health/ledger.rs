//! PURE: the last announced change of each condition, and the recipients that have not received it yet.
//!
//! Every node has a copy, and copies merge to the same result in any order. A change replaces an undelivered one of the same
//! condition, so an unreachable recipient causes no backlog and never gets changes out of order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_services::conditions::Condition;

/// A condition that returns within this time is flapping.
const FLAPPING_PERIOD: Duration = Duration::from_hours(1);
/// How long a resolved condition is kept, for its recipients and for nodes with an outdated copy.
const RESOLVED_RETENTION: Duration = Duration::from_hours(7 * 24);
/// Additional changes go into the next notification. Some chat services reject more than 2,000 characters, including the domain,
/// and would reject every retry too.
const MAX_TEXT_BYTES: usize = 1_700;
const SEPARATOR: &str = "\n\n";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Recipient {
    /// `health.notify_url`.
    Url,
    /// The administrator with this bare JID.
    Admin(String),
}

/// The direction of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// The condition has appeared or become critical.
    Raised,
    /// It is no longer critical.
    Lowered,
    Resolved,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) condition: Condition,
    pub(super) step: Step,
    /// Counts the changes, which orders them without comparing clocks.
    generation: u64,
    /// When the current incident was first announced.
    pub(super) since: Timestamp,
    pub(super) changed: Timestamp,
    pub(super) is_flapping: bool,
    pending: BTreeSet<Recipient>,
}

impl Entry {
    fn version(&self) -> (u64, Timestamp) {
        (self.generation, self.changed)
    }

    fn text(&self) -> String {
        let (Condition { severity, summary, fix, .. }, since) = (&self.condition, self.since.to_minute());
        match self.step {
            Step::Resolved => {
                format!("RESOLVED ({since} to {} UTC). The problem was: {summary}", self.changed.to_minute())
            }
            Step::Raised | Step::Lowered => {
                format!("{} (since {since} UTC): {summary}\n{fix}", severity.name().to_uppercase())
            }
        }
    }
}

/// The pending changes for one recipient.
pub(super) struct Notification {
    recipient: Recipient,
    pub(super) entries: Vec<Entry>,
}

impl Notification {
    /// An id that is the same for each attempt, on any node.
    pub(super) fn id(&self) -> StanzaId {
        let mut text = match &self.recipient {
            Recipient::Url => String::new(),
            Recipient::Admin(jid) => jid.clone(),
        };
        for entry in &self.entries {
            text +=
                &format!("\n{} {} {}", entry.condition.key(), entry.generation, entry.changed.as_millis());
        }
        StanzaId::derived(b"health", &[text.as_bytes()])
    }

    pub(super) fn text(&self) -> String {
        self.entries.iter().map(Entry::text).collect::<Vec<_>>().join(SEPARATOR)
    }
}

/// The entries by [`Condition::key`]. Only operators create the nodes, webhooks and directories that keys name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<String, Entry>);

impl Ledger {
    /// The entries that are not resolved, with their keys.
    pub(super) fn active(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.0.iter().filter(|(_, entry)| entry.step != Step::Resolved)
    }

    /// Records a change that `pending` must receive.
    pub(super) fn record(
        &mut self,
        condition: Condition,
        step: Step,
        pending: BTreeSet<Recipient>,
        now: Timestamp,
    ) {
        let key = condition.key();
        let mut entry =
            Entry { condition, step, generation: 1, since: now, changed: now, is_flapping: false, pending };
        if let Some(last) = self.0.get(&key) {
            entry.generation = last.generation.saturating_add(1);
            entry.is_flapping = step == Step::Raised
                && last.step != Step::Raised
                && now.since(last.changed) < FLAPPING_PERIOD;
            if last.step != Step::Resolved {
                entry.since = last.since;
            }
        }
        self.0.insert(key, entry);
        self.expire(now);
    }

    /// Adds the changes and deliveries that another copy knows.
    pub(super) fn merge(&mut self, other: Ledger, now: Timestamp) {
        for (key, theirs) in other.0 {
            let ours = self.0.entry(key).or_insert_with(|| theirs.clone());
            if ours.version() == theirs.version() {
                ours.pending.retain(|recipient| theirs.pending.contains(recipient));
            } else if ours.version() < theirs.version() {
                *ours = theirs;
            }
        }
        self.expire(now);
    }

    fn expire(&mut self, now: Timestamp) {
        self.0
            .retain(|_, entry| entry.step != Step::Resolved || now.since(entry.changed) < RESOLVED_RETENTION);
    }

    /// The next notification for `recipient`, with the most urgent changes first.
    pub(super) fn pending(&self, recipient: Recipient) -> Option<Notification> {
        let mut entries: Vec<Entry> =
            self.0.values().filter(|entry| entry.pending.contains(&recipient)).cloned().collect();
        entries
            .sort_by_key(|entry| (entry.step == Step::Resolved, std::cmp::Reverse(entry.condition.severity)));
        let mut count = 0_usize;
        let mut bytes = 0_usize;
        for entry in &entries {
            bytes += entry.text().len() + SEPARATOR.len();
            count += usize::from(count == 0 || bytes <= MAX_TEXT_BYTES);
        }
        entries.truncate(count);
        (!entries.is_empty()).then_some(Notification { recipient, entries })
    }

    /// Records a delivery. Changes that were made in the meantime stay pending.
    pub(super) fn confirm(&mut self, notification: &Notification) {
        for sent in &notification.entries {
            if let Some(entry) = self.0.get_mut(&sent.condition.key())
                && entry.version() == sent.version()
            {
                entry.pending.remove(&notification.recipient);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_services::conditions::{Severity, Topic};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(0);

    fn record(ledger: &mut Ledger, topic: Topic, step: Step) {
        let condition = Condition::new(topic, Severity::Critical, "Broken.", "Fix it.");
        ledger.record(condition, step, BTreeSet::from([Recipient::Url]), NOW);
    }

    #[test]
    fn a_healed_partition_repeats_and_forgets_nothing() {
        let mut majority = Ledger::default();
        record(&mut majority, Topic::Disk, Step::Raised);
        record(&mut majority, Topic::Certificate, Step::Raised);
        let mut minority = majority.clone();
        record(&mut majority, Topic::Disk, Step::Resolved);
        let sent = majority.pending(Recipient::Url).unwrap();
        majority.confirm(&sent);
        record(&mut minority, Topic::Quorum, Step::Raised);

        let before = majority.clone();
        majority.merge(minority.clone(), NOW);
        minority.merge(before, NOW);
        assert_eq!(majority, minority);
        assert_eq!(majority.active().count(), 2);
        let text = majority.pending(Recipient::Url).unwrap().text();
        assert_eq!(text, "CRITICAL (since 1970-01-01 00:00 UTC): Broken.\nFix it.");
    }

    #[test]
    fn many_long_changes_are_split_into_short_notifications() {
        let mut ledger = Ledger::default();
        let mut delivered = 0;
        for number in 0..20_usize {
            let text = "é".repeat(50 * number);
            let condition =
                Condition::new(Topic::Job, Severity::Warning, &text, &text).about(number.to_string());
            ledger.record(condition, Step::Raised, BTreeSet::from([Recipient::Url]), NOW);
        }
        while let Some(next) = ledger.pending(Recipient::Url) {
            assert!(next.text().chars().count() <= MAX_TEXT_BYTES);
            delivered += next.entries.len();
            ledger.confirm(&next);
        }
        assert_eq!(delivered, 20);
    }

    #[test]
    fn a_recovery_during_a_slow_delivery_is_still_sent() {
        let mut ledger = Ledger::default();
        record(&mut ledger, Topic::Disk, Step::Raised);
        let slow = ledger.pending(Recipient::Url).unwrap();
        record(&mut ledger, Topic::Disk, Step::Resolved);
        ledger.confirm(&slow);
        let next = ledger.pending(Recipient::Url).unwrap();
        assert!(next.text().starts_with("RESOLVED") && next.id() != slow.id());
        ledger.merge(Ledger::default(), NOW.after(RESOLVED_RETENTION));
        assert_eq!(ledger, Ledger::default());
    }
}
