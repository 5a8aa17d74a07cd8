//! PURE: joins the answers of all nodes into one timeline.

use std::time::Duration;

use althing_engine::core::why::{Reason, Topic};
use althing_proto::time::Timestamp;

use super::query::{Departed, Recollection};
use super::{Answer, Explanation, MAX_RECORDS, WhyNode, WhyNodeState, WhyRecord};
use crate::operations::values::Time;

/// Equal records of several nodes become one if they began within this time, as they do on one node.
const MERGE_WINDOW: Duration = Duration::from_hours(1);

/// Two records of one stanza are at most this far apart.
const SAME_STANZA_WINDOW: Duration = Duration::from_secs(10);

/// The records and nodes of an explanation. It has no subject and no findings yet. `start` is the beginning of the requested
/// period, if there is one.
pub(super) fn join(mut answers: Vec<Answer>, start: Option<Timestamp>) -> Explanation {
    let departed = take_departed(&mut answers);
    let mut nodes = Vec::from_iter(departed.iter().map(describe_departure));
    let mut records = Vec::new();
    let mut truncated = false;
    for Answer { id, name, recollection } in answers {
        match recollection {
            Some(recollection) => {
                nodes.push(describe_memory(name, &recollection, start));
                truncated |= recollection.is_truncated;
                records.extend(recollection.records);
            }
            // A removed node stays a member for a moment.
            None if departed.iter().any(|node| node.id == id) => {}
            None => nodes.push(describe_silence(name)),
        }
    }
    nodes.sort_by(|one, other| one.name.cmp(&other.name));

    let mut records = merge(without_general(records));
    records.sort_by_key(|record| record.last.0);
    let is_everyday = |record: &WhyRecord| Reason::from_name(&record.reason).is_some_and(Reason::is_everyday);
    truncated |= truncate(&mut records, is_everyday);

    Explanation { subject: None, findings: Vec::new(), records, truncated, nodes }
}

/// Keeps [`MAX_RECORDS`] of `records`, which are ordered by time. Everyday ones go first, so that the logins of a whole office
/// do not hide its one failure. Returns whether any were removed.
pub(super) fn truncate<T>(records: &mut Vec<T>, is_everyday: impl Fn(&T) -> bool) -> bool {
    let mut excess = records.len().saturating_sub(MAX_RECORDS);
    let is_truncated = excess > 0;
    records.retain(|record| {
        let is_removed = excess > 0 && is_everyday(record);
        excess -= usize::from(is_removed);
        !is_removed
    });
    records.drain(..excess);
    is_truncated
}

/// The nodes that any member has seen leave, each once.
fn take_departed(answers: &mut [Answer]) -> Vec<Departed> {
    let recollections = answers.iter_mut().filter_map(|answer| answer.recollection.as_mut());
    let mut departed = Vec::from_iter(recollections.flat_map(|it| std::mem::take(&mut it.departed)));

    // A report with the node's name comes before one without.
    departed.sort_by_key(|node| (node.id.clone(), node.name == node.id, node.time));
    departed.dedup_by(|later, earlier| later.id == earlier.id);
    departed
}

fn bare(jid: Option<&str>) -> Option<&str> {
    jid.map(|jid| jid.split_once('/').map_or(jid, |(bare, _)| bare))
}

fn has_same_parties(one: &WhyRecord, other: &WhyRecord) -> bool {
    bare(one.from.as_deref()) == bare(other.from.as_deref())
        && bare(one.to.as_deref()) == bare(other.to.as_deref())
        && one.kind == other.kind
}

fn distance(one: Time, other: Time) -> Duration {
    Duration::from_millis(one.0.as_millis().abs_diff(other.0.as_millis()))
}

/// Leaves out the general record of an error if another record has the reason for it.
fn without_general(records: Vec<WhyRecord>) -> Vec<WhyRecord> {
    let (mut general, mut specific): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|record| record.reason == Reason::Refused.name());

    // Clients reuse ids, or send none.
    let explains = |cause: &WhyRecord, error: &WhyRecord| {
        cause.id == error.id
            && has_same_parties(cause, error)
            && distance(cause.last, error.last) <= SAME_STANZA_WINDOW
    };
    general.retain(|error| !specific.iter().any(|cause| explains(cause, error)));

    specific.append(&mut general);
    specific
}

fn is_same_event(one: &WhyRecord, other: &WhyRecord) -> bool {
    let is_about = |topic: Topic| one.topic == topic.name();
    let differs_in_device = (is_about(Topic::Stream) || is_about(Topic::Call)) && one.from != other.from
        || is_about(Topic::Delivery) && one.to != other.to;
    let differs_in_address =
        (is_about(Topic::Login) || is_about(Topic::Connection)) && one.address != other.address;

    one.reason == other.reason
        && one.detail == other.detail
        && one.actor == other.actor
        && one.answered == other.answered
        && has_same_parties(one, other)
        && !differs_in_device
        && !differs_in_address
}

/// Merges equal records, such as those of a client that reconnects to one node after another.
fn merge(mut records: Vec<WhyRecord>) -> Vec<WhyRecord> {
    records.sort_by_key(|record| record.first.0);

    let mut merged: Vec<WhyRecord> = Vec::new();
    for record in records {
        let is_equal = |earlier: &WhyRecord| {
            distance(earlier.first, record.first) < MERGE_WINDOW && is_same_event(earlier, &record)
        };
        let Some(index) = merged.iter().rposition(is_equal) else {
            merged.push(record);
            continue;
        };

        let earlier = &mut merged[index];
        let first = earlier.first;
        let count = earlier.count.saturating_add(record.count);
        if record.last.0 >= earlier.last.0 {
            *earlier = record;
        }
        earlier.first = first;
        earlier.count = count;
    }
    merged
}

/// A time in a sentence: `2030-01-31 12:00:00 UTC`.
pub(super) fn describe_time(time: Timestamp) -> String {
    format!("{} {} UTC", time.to_date(), time.to_time_of_day())
}

fn describe_memory(name: String, recollection: &Recollection, start: Option<Timestamp>) -> WhyNode {
    let Recollection { started, retention_s, since, incomplete_until, .. } = *recollection;
    let mut text = match retention_s {
        0 => format!("{name} keeps no records, because why.retention_s is 0."),
        _ if since == started => {
            format!("{name} remembers everything since it started at {}.", describe_time(since))
        }
        _ => format!("{name} remembers everything since {} (why.retention_s).", describe_time(since)),
    };
    if let Some(until) = incomplete_until {
        let gaps =
            recollection.gaps.iter().map(|gap| format!("{} up to {}", gap.what, describe_time(gap.until)));
        let mut missing = Vec::from_iter(gaps).join("; ");
        if missing.is_empty() {
            missing = format!("records up to {}", describe_time(until));
        }
        text = format!(
            "{name} has records since {}, but ran out of space. Some of these are missing: {missing}.",
            describe_time(since)
        );
    }

    let covers_period = start.map_or(since > started, |start| since <= start);
    WhyNode {
        name,
        state: WhyNodeState::Answered,
        started: Some(Time(started)),
        retention_s: Some(retention_s),
        since: Some(Time(since)),
        incomplete_until: incomplete_until.map(Time),
        left: None,
        complete: retention_s > 0 && covers_period && incomplete_until.is_none(),
        text,
    }
}

fn describe_silence(name: String) -> WhyNode {
    WhyNode {
        text: format!("{name} did not answer, so its records are missing."),
        name,
        state: WhyNodeState::Unreachable,
        started: None,
        retention_s: None,
        since: None,
        incomplete_until: None,
        left: None,
        complete: false,
    }
}

fn describe_departure(Departed { name, time, .. }: &Departed) -> WhyNode {
    let text = format!("{name} left the cluster at {}, and took its records along.", describe_time(*time));
    WhyNode { left: Some(Time(*time)), text, ..describe_silence(name.clone()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everyday_records_are_left_out_before_older_failures() {
        let mut records = Vec::from_iter(0..MAX_RECORDS + 3);
        assert!(truncate(&mut records, |number| [5, 7].contains(number)));
        assert_eq!((records.len(), &records[..6]), (MAX_RECORDS, &[1, 2, 3, 4, 6, 8][..]));
        assert!(!truncate(&mut records, |_| true));
    }
}
