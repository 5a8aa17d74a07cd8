//! PURE: the size that the embedded store will reach, and the decision to recommend PostgreSQL or a larger disk.
//!
//! A store that gains `r` bytes a day levels off at `r` times its retention. That needs neither the age of the store nor the date of
//! an import. It also holds after the store has levelled off, when it still grows by `r` between two compactions.

use althing_base::config::Config;

use super::trend::Growth;
use crate::conditions::{Condition, Severity, Topic};

const GB: u64 = 1_000_000_000;
/// The largest embedded store that `docs/operators/sizing.md` recommends.
const RECOMMENDED_BYTES: u64 = 300 * GB;
/// The warning ends only below this forecast, so that it does not flap.
const CLEAR_BYTES: u64 = 270 * GB;
/// The forecast looks at most three years ahead.
const HORIZON_DAYS: u64 = 3 * 365;
/// Growth is assumed to last at least this long. It may come from additional users, whom retention does not offset.
const MIN_GROWING_DAYS: u64 = 30;
/// With limited retention, a store has levelled off if it gains less than this fraction of its size in a day.
const LEVEL_ONE_IN: u64 = 1_000;

/// How long the store keeps messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Retention {
    Days(u64),
    Unlimited,
}

impl Retention {
    /// The longest retention of any domain. The growth of each domain is not known.
    pub(super) fn longest(config: &Config) -> Retention {
        let pending = Retention::Days(config.offline.pending_days().into());
        if !config.archive.enabled {
            return pending;
        }

        let of_domain = |domain: &String| Retention::of_days(config.retention_days(domain));
        config.xmpp.domains.iter().map(of_domain).max().unwrap_or(pending)
    }

    /// The longest time for which any domain keeps uploaded files.
    pub(super) fn of_files(config: &Config) -> Retention {
        let of_domain = |domain: &String| Retention::of_days(config.upload_days(domain));
        config.xmpp.domains.iter().map(of_domain).max().unwrap_or(Retention::Unlimited)
    }

    fn of_days(days: u32) -> Retention {
        if days == 0 { Retention::Unlimited } else { Retention::Days(days.into()) }
    }
}

/// The forecast for a store that is growing.
#[derive(Debug, Clone, Copy)]
pub(super) struct FinalSize {
    growth: Growth,
    retention: Retention,
    bytes: u64,
}

impl FinalSize {
    /// `None` if the store has levelled off.
    pub(super) fn of(growth: Growth, retention: Retention) -> Option<FinalSize> {
        let gain = |days: u64| growth.bytes_per_day.saturating_mul(days);
        let size_after = |days: u64| growth.bytes.saturating_add(gain(days));

        let bytes = match retention {
            _ if growth.bytes_per_day == 0 => return None,
            Retention::Unlimited => size_after(HORIZON_DAYS),
            Retention::Days(days) if days > HORIZON_DAYS => size_after(HORIZON_DAYS),
            Retention::Days(_) if growth.bytes_per_day < growth.bytes / LEVEL_ONE_IN => return None,
            Retention::Days(days) => gain(days).max(size_after(days.min(MIN_GROWING_DAYS))),
        };
        Some(FinalSize { growth, retention, bytes })
    }

    /// The warning, if the store will be too large for quick repairs and restores.
    pub(super) fn warning(&self, is_warning: bool) -> Option<Condition> {
        let threshold = if is_warning { CLEAR_BYTES } else { RECOMMENDED_BYTES };
        if self.bytes <= threshold {
            return None;
        }

        let summary = format!(
            "{} Beyond about {} GB, a restore takes longer than a working day.",
            self.describe(),
            RECOMMENDED_BYTES / GB
        );
        let fix = "Move to PostgreSQL soon, because the downtime of the move grows with the store: run `althing backup`, \
                   then `althing restore` on a server with PostgreSQL. Or shorten archive.retention_days. More nodes do not \
                   help, since each replica holds the whole store. See docs/operators/sizing.md.";
        Some(Condition::new(Topic::StoreSize, Severity::Warning, summary, fix))
    }

    /// The notice, if the store will need more than the `room_bytes` that the disk of `node` has for it.
    /// A disk is quickly enlarged, so the warning comes only weeks before it is full.
    pub(super) fn disk_notice(&self, node: &str, room_bytes: u64) -> Option<Condition> {
        if self.bytes <= room_bytes {
            return None;
        }

        let summary = format!("{} The disk of {node} has room for {}.", self.describe(), in_gb(room_bytes));
        let fix = "Plan a larger disk, or shorten archive.retention_days. See docs/operators/sizing.md.";
        Some(Condition::new(Topic::StoreSize, Severity::Notice, summary, fix).on(node).about("disk"))
    }

    /// The space that is still to be taken.
    pub(super) fn remaining_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.growth.bytes)
    }

    /// As [`Self::disk_notice`], if this is the forecast for the uploaded files, and their disk has `free_bytes` left.
    pub(super) fn files_notice(&self, node: &str, free_bytes: u64) -> Option<Condition> {
        if self.remaining_bytes() <= free_bytes {
            return None;
        }

        let summary = format!(
            "Uploaded files take {} and are growing by {} MB a day. They will reach about {}, and the disk of {node} has room for {}.",
            in_gb(self.growth.bytes),
            self.growth.bytes_per_day.div_ceil(1_000_000),
            in_gb(self.bytes),
            in_gb(self.growth.bytes.saturating_add(free_bytes))
        );
        let fix = "Plan a larger disk or a bucket, or set a lower upload.expiry_days. See docs/operators/upload.md.";
        Some(Condition::new(Topic::StoreSize, Severity::Notice, summary, fix).on(node).about("files"))
    }

    fn describe(&self) -> String {
        let size = in_gb(self.bytes);
        let outlook = match self.retention {
            Retention::Unlimited => {
                format!("Messages never expire, so it will have about {size} in three years")
            }
            Retention::Days(days) if days > HORIZON_DAYS => {
                format!("It will have about {size} in three years")
            }
            Retention::Days(days) => format!("With {days} days of retention, it will reach about {size}"),
        };
        format!(
            "The embedded store has {} and is growing by {} MB a day. {outlook}.",
            in_gb(self.growth.bytes),
            self.growth.bytes_per_day.div_ceil(1_000_000)
        )
    }
}

/// With one decimal below 10 GB.
fn in_gb(bytes: u64) -> String {
    match bytes / GB {
        whole @ ..10 => format!("{whole}.{} GB", bytes % GB / (GB / 10)),
        whole => format!("{whole} GB"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::trend::Trend;
    use super::*;

    #[test]
    fn a_month_of_files_is_a_twelfth_of_their_final_size() {
        let growth = Growth { bytes: 30 * GB, bytes_per_day: GB };
        let forecast = FinalSize::of(growth, Retention::Days(365)).unwrap();
        assert!(forecast.files_notice("a", 335 * GB).is_none());
        let summary = forecast.files_notice("a", 100 * GB).unwrap().summary;
        assert!(summary.contains("about 365 GB, and the disk of a has room for 130 GB"), "{summary}");
    }

    const YEAR: Retention = Retention::Days(365);

    /// The size of the store at an hour.
    type Size = fn(u64) -> u64;

    /// The gain of `hours` at 1 GB a day.
    fn gained(hours: u64) -> u64 {
        hours * GB / 24
    }

    /// The days within two years on which the warning starts or ends. `clock` gives the node's date at an hour.
    fn changes(retention: Retention, size: Size, clock: fn(u64) -> u64) -> Vec<u64> {
        let mut trend = Trend::default();
        let mut days = Vec::new();
        for hour in 0..730 * 24 {
            trend.record(clock(hour), size(hour));
            let forecast = trend.growth().and_then(|growth| FinalSize::of(growth, retention));
            let is_warning = forecast.and_then(|it| it.warning(trend.is_warning)).is_some();
            if is_warning != trend.is_warning {
                days.push(hour / 24);
            }
            trend.is_warning = is_warning;
        }
        days
    }

    fn right_clock(hour: u64) -> u64 {
        20_000 + hour / 24
    }

    #[test]
    fn two_gigabytes_a_day_are_flagged_in_the_first_week_and_once() {
        let cases: &[(&str, Size)] = &[
            ("steady", |hour| 2 * gained(hour)),
            ("below compactions", |hour| 2 * gained(hour) + hour % 7 * GB / 2),
            ("after a restore", |hour| hour.min(5) * 10 * GB + 2 * gained(hour)),
            ("on working days", |hour| gained(hour / 168 * 120 + (hour % 168).min(120)) * 14 / 5),
        ];
        for (name, size) in cases {
            for retention in [YEAR, Retention::Days(3_650), Retention::Unlimited] {
                assert_eq!(changes(retention, *size, right_clock), [5], "{name}, {retention:?}");
            }
        }
    }

    #[test]
    fn a_store_that_levels_off_or_grows_in_one_step_is_not_flagged() {
        let cases: &[(&str, Size)] = &[
            ("constant", |_| 290 * GB),
            ("large, but level", |hour| 400 * GB + gained(hour) / 100),
            ("levels off at 182 GB", |hour| gained(hour.min(365 * 24)) / 2),
            ("compacted every three months", |hour| 182 * GB + gained(hour % (91 * 24)) / 2),
            ("compacted every three days", |hour| 200 * GB + hour % 72 * GB / 2),
            ("a restore on the first day", |hour| hour.min(6) * 40 * GB + gained(hour) / 50),
            ("an import of 48 hours", |hour| (hour.clamp(60, 108) - 60) * 4 * GB + gained(hour) / 10),
        ];
        for (name, size) in cases {
            assert_eq!(changes(YEAR, *size, right_clock), [0_u64; 0], "{name}");
        }
    }

    #[test]
    fn retention_decides_whether_the_same_growth_is_flagged() {
        let size: Size = |hour| gained(hour.min(90 * 24)) / 2;
        assert_eq!(changes(YEAR, size, right_clock), [0_u64; 0]);
        assert_eq!(changes(Retention::Unlimited, size, right_clock).first(), Some(&5));
        assert_eq!(
            changes(Retention::Days(90), |hour| 2 * gained(hour.min(90 * 24)), right_clock),
            [0_u64; 0]
        );
    }

    #[test]
    fn the_warning_ends_when_the_growth_does() {
        let days = changes(YEAR, |hour| 2 * gained(hour.min(20 * 24)), right_clock);
        assert!(matches!(days[..], [5, 21..=28]), "{days:?}");
    }

    #[test]
    fn a_jumping_clock_delays_the_warning_at_most_and_never_causes_one() {
        let clocks: &[fn(u64) -> u64] = &[
            |hour| right_clock(hour) + if (50..55).contains(&hour) { 9_000 } else { 0 },
            |hour| right_clock(hour) + if hour >= 50 { 9_000 } else { 0 },
            |hour| right_clock(hour) - if hour >= 50 { 9_000 } else { 0 },
            |hour| right_clock(hour) - if (50..55).contains(&hour) { 9_000 } else { 0 },
            |hour| right_clock(hour) - u64::from(hour >= 100),
        ];
        for (number, clock) in clocks.iter().enumerate() {
            let days = changes(YEAR, |hour| 2 * gained(hour), *clock);
            assert!(matches!(days[..], [..=14]), "clock {number}: {days:?}");
            assert_eq!(
                changes(YEAR, |hour| gained(hour.min(365 * 24)) / 2, *clock),
                [0_u64; 0],
                "clock {number}"
            );
        }
    }

    #[test]
    fn a_disk_that_is_too_small_gets_a_notice() {
        let forecast = FinalSize::of(Growth { bytes: 5 * GB / 2, bytes_per_day: GB / 2 }, YEAR).unwrap();
        assert_eq!(forecast.disk_notice("a", 200 * GB), None);
        assert_eq!(
            forecast.disk_notice("a", 100 * GB).unwrap().summary,
            "The embedded store has 2.5 GB and is growing by 500 MB a day. With 365 days of retention, it will reach \
             about 182 GB. The disk of a has room for 100 GB."
        );
    }

    #[test]
    fn the_retention_follows_the_configuration() {
        let mut config = Config::default();
        assert_eq!(Retention::longest(&config), YEAR);
        config.archive.retention_days = 0;
        assert_eq!(Retention::longest(&config), Retention::Unlimited);
        config.archive.enabled = false;
        assert_eq!(Retention::longest(&config), Retention::Days(30));
    }
}
