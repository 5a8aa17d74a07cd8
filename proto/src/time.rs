//! Timestamps and their text form (XEP-0082). The current time always comes from the caller.

use std::time::Duration;

use ::time::OffsetDateTime;
use ::time::format_description::BorrowedFormatItem;
use ::time::format_description::well_known::Rfc3339;
use ::time::macros::format_description;

/// XEP-0082 §3.2: date and time of day in UTC with milliseconds.
const DATE_TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

/// The end of the year 9999. Later times are written as this one.
const LAST_MILLIS: u64 = 253_402_300_799_999;

/// The largest difference that is expected between the clocks of two nodes.
const MAX_SKEW: Duration = Duration::from_mins(1);

/// A point in time: milliseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The time `millis` milliseconds after the epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Timestamp(millis)
    }

    /// Milliseconds since the epoch.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// The time `delay` later. It saturates instead of overflowing.
    pub fn after(self, delay: Duration) -> Self {
        Timestamp(self.0.saturating_add(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The time since `earlier`; zero if `earlier` is later.
    pub const fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Whether this is more than a minute after `now`. A record of a past event can have such a time only if a clock was wrong.
    /// Changes of the store depend on the result, so the margin never changes.
    pub fn is_future(self, now: Timestamp) -> bool {
        self.since(now) > MAX_SKEW
    }

    /// The text form of XEP-0082 §3.2, in UTC with milliseconds: `2026-11-22T16:52:00.000Z`.
    pub fn to_xep0082(self) -> String {
        self.format(DATE_TIME)
    }

    /// The date in UTC: `2026-11-22`.
    pub fn to_date(self) -> String {
        self.format(format_description!("[year]-[month]-[day]"))
    }

    /// The date and time in UTC, to the minute: `2026-11-22 16:52`.
    pub fn to_minute(self) -> String {
        self.format(format_description!("[year]-[month]-[day] [hour]:[minute]"))
    }

    /// The time of day in UTC: `16:52:00`.
    pub fn to_time_of_day(self) -> String {
        self.format(format_description!("[hour]:[minute]:[second]"))
    }

    /// The basic format of ISO 8601, for file names and signatures: `20261122T165200Z`.
    pub fn to_basic(self) -> String {
        self.format(format_description!("[year][month][day]T[hour][minute][second]Z"))
    }

    fn format(self, description: &[BorrowedFormatItem<'_>]) -> String {
        let nanos = i128::from(self.0.min(LAST_MILLIS)) * 1_000_000;
        let moment = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
        moment.and_then(|moment| moment.format(description).ok()).unwrap_or_default()
    }

    /// Parses the text form of XEP-0082 §3.2, with or without a fraction, in any time zone. `None` if the text is
    /// invalid. Dates before 1970 become the epoch, because the server has no older data.
    pub fn from_xep0082(text: &str) -> Option<Self> {
        let moment = OffsetDateTime::parse(text, &Rfc3339).ok()?;
        u64::try_from((moment.unix_timestamp_nanos() / 1_000_000).max(0)).ok().map(Timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_is_utc_with_milliseconds() {
        assert_eq!(Timestamp::from_millis(0).to_xep0082(), "1970-01-01T00:00:00.000Z");
        assert_eq!(Timestamp::from_millis(1_795_366_320_042).to_xep0082(), "2026-11-22T16:52:00.042Z");
        assert_eq!(Timestamp::from_millis(u64::MAX).to_xep0082(), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn text_of_any_zone_is_read() {
        let read = |text| Timestamp::from_xep0082(text).map(Timestamp::as_millis);
        assert_eq!(read("2026-11-22T16:52:00.042Z"), Some(1_795_366_320_042));
        assert_eq!(read("2026-11-22T17:52:00.042999+01:00"), Some(1_795_366_320_042));
        assert_eq!(read("1970-01-01T00:00:00Z"), Some(0));
        for early in ["1969-07-21T02:56:15Z", "1970-01-01T00:00:00+01:00", "0001-01-01T00:00:00Z"] {
            assert_eq!(read(early), Some(0), "{early}");
        }
        for none in ["", "2026-11-22", "2026-13-22T00:00:00Z", "16:52:00Z"] {
            assert_eq!(read(none), None, "{none}");
        }
    }

    #[test]
    fn time_saturates() {
        let end = Timestamp::from_millis(u64::MAX);
        assert_eq!(end.after(Duration::from_secs(1)), end);
        assert_eq!(Timestamp::from_millis(1).since(end), Duration::ZERO);
    }

    #[test]
    fn shorter_forms_are_truncated_and_in_utc() {
        let time = Timestamp::from_xep0082("2026-01-02T04:04:59.999+01:00").unwrap();
        assert_eq!(time.to_date(), "2026-01-02");
        assert_eq!(time.to_minute(), "2026-01-02 03:04");
        assert_eq!(time.to_time_of_day(), "03:04:59");
        assert_eq!(time.to_basic(), "20260102T030459Z");
        assert_eq!(Timestamp::from_millis(u64::MAX).to_basic(), "99991231T235959Z");
    }
}
