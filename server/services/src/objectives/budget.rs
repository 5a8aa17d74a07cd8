//! PURE: tells when an objective's error budget is burning, by the same rules as the alerts in `deploy/alerts`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_proto::time::Timestamp;

use super::{Objectives, Score, TARGET};

/// Older counts are kept by the hour, since only the longest window includes them.
const PRECISE_PERIOD: Duration = Duration::from_hours(7);
const HOUR_MS: u64 = 3_600_000;
/// The longest window, with a margin for [`DELAYS`].
const RETENTION: Duration = Duration::from_hours(3 * 24 + 1);
/// About twice as many as a correct clock needs.
const MAX_COUNTS: usize = 1_000;
/// The rules are also applied to these earlier moments. Prometheus sums up increases over five minutes, and scrapes and evaluates
/// them with a delay, so its alerts end some minutes later than the windows suggest.
const DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_mins(4), Duration::from_mins(8)];

/// The long window shows that much of the budget is gone, and the short one that the problem continues.
struct Rule {
    long: Duration,
    short: Duration,
    /// The share of misses in both windows must exceed this multiple of the budget.
    burn_rate: f64,
    /// For the long window, so that a few misses on a quiet server raise nothing.
    min_misses: u64,
    /// The long window, in words.
    period: &'static str,
}

/// Nodes exchange their scores in this order, so it never changes.
const RULES: [Rule; 3] = [
    Rule {
        long: Duration::from_hours(1),
        short: Duration::from_mins(5),
        burn_rate: 14.4,
        min_misses: 10,
        period: "hour",
    },
    Rule {
        long: Duration::from_hours(6),
        short: Duration::from_mins(30),
        burn_rate: 6.0,
        min_misses: 30,
        period: "six hours",
    },
    Rule {
        long: Duration::from_hours(3 * 24),
        short: Duration::from_hours(6),
        burn_rate: 1.0,
        min_misses: 30,
        period: "three days",
    },
];

/// The events of the minute, or the part of an hour, that ends at `end`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Count {
    end: Timestamp,
    #[serde(flatten)]
    objectives: Objectives,
}

/// A node's events of the last three days, in the order in which they were recorded.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Counts(Vec<Count>);

impl Counts {
    /// Adds the minute that ends `now`.
    pub(super) fn record(&mut self, objectives: Objectives, now: Timestamp) {
        let hour = |count: &Count| count.end.as_millis() / HOUR_MS;
        for count in std::mem::take(&mut self.0) {
            match self.0.last_mut() {
                Some(last) if hour(last) == hour(&count) && now.since(count.end) > PRECISE_PERIOD => {
                    last.end = count.end;
                    last.objectives.add(count.objectives);
                }
                _ => self.0.push(count),
            }
        }
        self.0.push(Count { end: now, objectives });
    }

    /// Forgets what no window includes any more.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|count| now.since(count.end) < RETENTION);
        self.0.drain(..self.0.len().saturating_sub(MAX_COUNTS));
    }

    /// The sums that the rules need.
    pub(super) fn budget(&self, now: Timestamp) -> Budget {
        Budget(RULES.map(|rule| {
            DELAYS.map(|delay| Windows {
                long: self.sum(now, delay, rule.long),
                short: self.sum(now, delay, rule.short),
            })
        }))
    }

    /// The window of `length` that ends `delay` before `now`.
    fn sum(&self, now: Timestamp, delay: Duration, length: Duration) -> Objectives {
        let ages = delay..delay + length;
        let mut sum = Objectives::default();
        for count in &self.0 {
            if !count.end.is_future(now) && ages.contains(&now.since(count.end)) {
                sum.add(count.objectives);
            }
        }
        sum
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Windows {
    long: Objectives,
    short: Objectives,
}

/// The scores of one or more nodes, for each rule and delay. Nodes exchange it: fields never change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Budget([[Windows; DELAYS.len()]; RULES.len()]);

/// The evidence that an objective is being missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Burn {
    /// The events of the period.
    pub score: Score,
    /// The words that follow "the last", such as "six hours".
    pub period: &'static str,
}

impl Budget {
    /// Adds the scores of another node.
    pub fn add(&mut self, other: &Budget) {
        for (ours, theirs) in self.0.iter_mut().flatten().zip(other.0.iter().flatten()) {
            ours.long.add(theirs.long);
            ours.short.add(theirs.short);
        }
    }

    /// The fastest burn of the objective that `select` returns, if there is any.
    pub fn burn(&self, select: fn(Objectives) -> Score) -> Option<Burn> {
        for (rule, moments) in RULES.iter().zip(&self.0) {
            let is_over =
                |score: Score| score.share().is_some_and(|met| 1.0 - met > rule.burn_rate * (1.0 - TARGET));
            for windows in moments {
                let score = select(windows.long);
                if score.misses >= rule.min_misses && is_over(score) && is_over(select(windows.short)) {
                    return Some(Burn { score, period: rule.period });
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose clock advances with each recorded minute.
    #[derive(Default)]
    struct Node {
        counts: Counts,
        minutes: u64,
    }

    impl Node {
        fn now(&self) -> Timestamp {
            Timestamp::from_millis(self.minutes * 60_000)
        }

        fn chat(&mut self, minutes: u64, misses: u64, events: u64) -> Option<&'static str> {
            for _ in 0..minutes {
                self.minutes += 1;
                let chats = Score { events, misses };
                self.counts.record(Objectives { chats, ..Objectives::default() }, self.now());
                self.counts.expire(self.now());
            }
            self.counts.budget(self.now()).burn(|it| it.chats).map(|burn| burn.period)
        }
    }

    #[test]
    fn a_few_misses_or_a_small_share_burn_nothing() {
        assert_eq!(Node::default().chat(9, 1, 1), None);
        assert_eq!(Node::default().chat(600, 4, 1_000), None);
    }

    #[test]
    fn an_incident_is_reported_until_the_last_alert_has_ended() {
        let mut node = Node::default();
        assert_eq!(node.chat(4 * 24 * 60, 0, 100), None);
        assert!(node.counts.0.len() < MAX_COUNTS / 2);

        assert_eq!(node.chat(4, 100, 100), None);
        assert_eq!(node.chat(26, 100, 100), Some("hour"));
        assert_eq!(node.chat(7, 0, 100), Some("hour"));
        assert_eq!(node.chat(30, 0, 100), Some("six hours"));
        assert_eq!(node.chat(5 * 60, 0, 100), Some("three days"));
        assert_eq!(node.chat(40, 0, 100), None);
    }

    #[test]
    fn the_nodes_share_one_budget() {
        let budget_of = |misses, events| {
            let mut node = Node::default();
            node.chat(1, misses, events);
            node.counts.budget(node.now())
        };

        let mut cluster = budget_of(6, 6);
        cluster.add(&budget_of(6, 6));
        let burn = Burn { score: Score { events: 12, misses: 12 }, period: "hour" };
        assert_eq!(cluster.burn(|it| it.chats), Some(burn));
        assert_eq!(cluster.burn(|it| it.logins), None);

        cluster.add(&budget_of(0, 1_000));
        assert_eq!(cluster.burn(|it| it.chats), None);
    }
}
