//! PURE: the growth rate of a disk or table, and the decision to warn about it.

use serde::{Deserialize, Serialize};

/// The warning starts this many days before the space runs out.
const WARNING_DAYS: u64 = 30;
/// It ends only above this number, so that it does not flap.
const CLEAR_DAYS: u64 = 45;
/// Two weeks are compared, so that weekends cancel out.
const HISTORY_DAYS: usize = 14;
/// Growth counts if it occurred on this many of the last [`RECENT_DAYS`]. An import of 48 hours touches only three.
const GROWING_DAYS: usize = 4;
const RECENT_DAYS: usize = 8;

/// The lowest usage of one day, which excludes the temporary files of compactions and backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    /// Days since 1970.
    day: u64,
    bytes: u64,
}

/// The history of one disk or table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Trend {
    /// In ascending order. The last day is incomplete.
    samples: Vec<Sample>,
    pub(super) is_warning: bool,
}

/// The present usage, and its lasting growth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Growth {
    pub(super) bytes: u64,
    pub(super) bytes_per_day: u64,
}

/// A prediction that deserves a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Forecast {
    pub(super) bytes_per_day: u64,
    pub(super) days_left: u64,
}

impl Trend {
    /// Records that `bytes` of `capacity` are used on `day`, and returns a forecast if the rest runs out soon.
    pub(super) fn update(&mut self, day: u64, bytes: u64, capacity: u64) -> Option<Forecast> {
        self.record(day, bytes);

        let horizon = if self.is_warning { CLEAR_DAYS } else { WARNING_DAYS };
        let forecast = self.forecast(capacity).filter(|forecast| forecast.days_left <= horizon);
        self.is_warning = forecast.is_some();
        forecast
    }

    /// Records that `bytes` are used on `day`.
    pub(super) fn record(&mut self, day: u64, bytes: u64) {
        // Eviction is by count, so a clock that jumps ahead and returns leaves the history intact.
        self.samples.retain(|sample| sample.day <= day);
        match self.samples.last_mut() {
            Some(today) if today.day == day => today.bytes = today.bytes.min(bytes),
            _ => self.samples.push(Sample { day, bytes }),
        }
        self.samples.drain(..self.samples.len().saturating_sub(HISTORY_DAYS + 1));
    }

    /// Whether nothing has been recorded for as long as a history lasts.
    pub(super) fn is_stale(&self, day: u64) -> bool {
        self.samples.last().is_none_or(|last| day.abs_diff(last.day) > HISTORY_DAYS as u64)
    }

    /// `None` until the history has enough days.
    pub(super) fn growth(&self) -> Option<Growth> {
        let (today, complete) = self.samples.split_last()?;
        let bytes_per_day = sustained_rate(complete)?.min(net_rate(complete)?);
        // Today's low may still be ahead.
        let bytes = today.bytes.min(complete.last()?.bytes.saturating_add(bytes_per_day));
        Some(Growth { bytes, bytes_per_day })
    }

    fn forecast(&self, capacity: u64) -> Option<Forecast> {
        let Growth { bytes, bytes_per_day } = self.growth()?;
        Some(Forecast {
            bytes_per_day,
            days_left: capacity.saturating_sub(bytes).checked_div(bytes_per_day)?,
        })
    }
}

/// The daily growth that [`GROWING_DAYS`] recent days have reached. A single step, such as an import, does not raise it.
fn sustained_rate(samples: &[Sample]) -> Option<u64> {
    let pairs = samples.iter().zip(samples.iter().skip(1)).rev().take(RECENT_DAYS);
    let mut rates: Vec<u64> =
        pairs.filter_map(|(from, to)| per_day(to.bytes.saturating_sub(from.bytes), from, to)).collect();
    rates.sort_unstable();
    rates.into_iter().nth_back(GROWING_DAYS - 1)
}

/// The daily growth between the two halves of the history. A sawtooth that spans several days does not raise it.
fn net_rate(samples: &[Sample]) -> Option<u64> {
    let mut halves = samples.rchunks_exact((samples.len() / 2).max(1));
    let newer = halves.next()?;
    let older = halves.next()?;
    let high = |half: &[Sample]| half.iter().map(|sample| sample.bytes).max();
    let low = |half: &[Sample]| half.iter().map(|sample| sample.bytes).min();
    // The highs react first to faster growth, and the lows recover first after a large deletion.
    let growth = high(newer)?.saturating_sub(high(older)?).max(low(newer)?.saturating_sub(low(older)?));
    per_day(growth, older.last()?, newer.last()?)
}

fn per_day(bytes: u64, from: &Sample, to: &Sample) -> Option<u64> {
    bytes.checked_div(to.day.saturating_sub(from.day))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With one byte per hour, this lasts for 100 days.
    const CAPACITY: u64 = 2_400;

    /// The bytes in use at an hour.
    type Usage = fn(u64) -> u64;

    /// The days on which the warning starts or ends.
    fn changes(usage: Usage) -> Vec<u64> {
        let mut trend = Trend::default();
        let mut days = Vec::new();
        for hour in 0..100 * 24 {
            let was_warning = trend.is_warning;
            if trend.update(hour / 24, usage(hour), CAPACITY).is_some() != was_warning {
                days.push(hour / 24);
            }
        }
        days
    }

    #[test]
    fn only_lasting_growth_warns_and_it_warns_once() {
        let cases: &[(&str, Usage, &[u64])] = &[
            ("nearly full, but constant", |_| 2_399, &[]),
            ("shrinking", |hour| 2_400 - hour, &[]),
            ("steady", |hour| hour, &[70]),
            ("too small from the start", |hour| hour * 5, &[5]),
            ("working days only", |hour| (hour / 168 * 120 + (hour % 168).min(120)) * 7 / 5, &[68]),
            ("faster from day 50, full on day 75", |hour| hour.saturating_sub(1_200) * 4, &[56]),
            ("an import on the first day", |hour| hour.min(20) * 100 + hour / 24, &[]),
            ("an import of 48 hours", |hour| (hour.clamp(492, 540) - 492) * 40 + hour / 24, &[]),
            ("a sawtooth of hours", |hour| 1_000 + hour % 7 * 200, &[]),
            ("a sawtooth of three days", |hour| 2_000 + hour % 72 * 5, &[]),
            ("a sawtooth of a week", |hour| 1_500 + hour % 168, &[]),
            ("growth below a sawtooth", |hour| hour + hour % 7 * 50, &[69]),
            ("growth below a backup at midnight", |hour| hour + if hour % 24 < 2 { 500 } else { 0 }, &[69]),
            ("expiry catches up on day 80", |hour| hour.min(1_920), &[70, 86]),
            ("a cleanup on day 80", |hour| hour % 1_920, &[70, 80]),
        ];
        for (name, usage, expected) in cases {
            assert_eq!(changes(*usage), *expected, "{name}");
        }
    }

    #[test]
    fn downtime_and_a_clock_jump_keep_the_rate_and_a_larger_disk_ends_the_warning() {
        let mut trend = Trend::default();
        for day in [1, 2, 5, 6, 9_000, 7, 8, 9] {
            trend.update(day, day * 10, 300);
        }
        assert_eq!(trend.update(10, 100, 300), Some(Forecast { bytes_per_day: 10, days_left: 20 }));
        let warns = [550, 560, 550, 400].map(|capacity| trend.update(10, 100, capacity).is_some());
        assert_eq!(warns, [true, false, false, true]);
        assert_eq!([24, 25].map(|day| trend.is_stale(day)), [false, true]);
    }
}
