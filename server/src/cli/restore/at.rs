//! The value of `--at`: a time with or without a zone, or an age.

use std::time::Duration;

use anyhow::{Context, bail};

use althing_base::runtime::clock;
use althing_proto::time::Timestamp;

use crate::cli::invite::parse_seconds;
use crate::cli::local_time::LocalZone;

/// A time without a zone that is further ahead than this was probably read from a wall clock east of Greenwich.
const MAX_CLOCK_ERROR: Duration = Duration::from_mins(5);
/// No zone is further ahead of UTC. Scripts use later times to select the newest point.
const MAX_ZONE_OFFSET: Duration = Duration::from_hours(14);

/// The time that the operator has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) struct At {
    pub(super) time: Timestamp,
    /// Whether it was read as UTC because it has no zone.
    pub(super) lacks_zone: bool,
}

/// Parses the value of `--at`.
pub(in crate::cli) fn parse_at(text: &str) -> anyhow::Result<At> {
    let now = clock::now();
    let text = text.trim();
    let at = At::parse(text, now).context(
        "use a time with a zone such as 2030-01-31T15:05+01:00 or 2030-01-31T14:05Z, or an age such as 5m, 2h or 1d",
    )?;

    if at.is_probably_local(now) {
        let zone = LocalZone::load();
        let example = if zone.is_utc_at(now) { "+01:00".to_owned() } else { zone.offset_at(now) };
        bail!(
            "a time without a zone is in UTC, where this one is {} min in the future, so the newest point would be restored. \
             For a local time, add its zone, as in \"{text}{example}\", or use an age such as 30m",
            at.time.since(now).as_secs() / 60
        );
    }
    Ok(at)
}

impl At {
    fn parse(text: &str, now: Timestamp) -> Option<Self> {
        if let Ok(seconds) = parse_seconds(text) {
            let age = u64::try_from(Duration::from_secs(seconds).as_millis()).ok()?;
            let time = Timestamp::from_millis(now.as_millis().checked_sub(age)?);
            return Some(At { time, lacks_zone: false });
        }

        let (date, rest) = text.split_once(['T', 't', ' '])?;
        let rest = rest.trim_start();
        let is_clock = |c: char| c.is_ascii_digit() || c == ':' || c == '.';
        let (clock, zone) = rest.split_at(rest.find(|c| !is_clock(c)).unwrap_or(rest.len()));
        let (hour, minutes) = clock.split_once(':')?;
        let seconds = if minutes.contains(':') { "" } else { ":00" };

        let offset = to_offset(zone.trim_start())?;
        let time = Timestamp::from_xep0082(&format!("{date}T{hour:0>2}:{minutes}{seconds}{offset}"))?;
        Some(At { time, lacks_zone: zone.is_empty() })
    }

    fn is_probably_local(self, now: Timestamp) -> bool {
        let lead = self.time.since(now);
        self.lacks_zone && lead > MAX_CLOCK_ERROR && lead <= MAX_ZONE_OFFSET
    }
}

/// A zone in the form of RFC 3339. Abbreviations such as CST are ambiguous, and stay invalid.
fn to_offset(zone: &str) -> Option<String> {
    if ["", "Z", "UTC"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
        return Some("Z".to_owned());
    }

    let (hours, minutes) = zone.split_at_checked("+01".len())?;
    let minutes = if minutes.is_empty() { "00" } else { minutes.trim_prefix(':') };
    Some(format!("{hours}:{minutes}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Timestamp {
        Timestamp::from_xep0082(text).unwrap()
    }

    #[test]
    fn a_time_is_in_utc_or_has_a_zone_or_is_an_age() {
        let expected = time("2030-01-31T14:05:00Z");
        let now = expected.after(Duration::from_secs(7_200));
        for text in [
            "2030-01-31T14:05",
            "2030-01-31 14:05",
            "2030-01-31 14:05:00",
            "2030-01-31T14:05Z",
            "2030-01-31t14:05:00.000z",
            "2030-01-31 14:05 UTC",
            "2030-01-31T15:05:00+01:00",
            "2030-01-31T15:05+01:00",
            "2030-01-31T15:05:00+0100",
            "2030-01-31 15:05:00 +01",
            "2030-01-31 9:05 -05:00",
            "2h",
            "120m",
        ] {
            assert_eq!(At::parse(text, now).map(|at| at.time), Some(expected), "{text}");
        }
        for text in ["", "14:05", "2030-01-31", "2030-01-31T14", "5", "-5m", "99999999d"] {
            assert_eq!(At::parse(text, now), None, "{text}");
        }
        for zone in ["CET", "PM", "+1", "+01:", "01", "\u{20ac}\u{20ac}"] {
            assert_eq!(At::parse(&format!("2030-01-31 14:05 {zone}"), now), None, "{zone}");
        }
    }

    #[test]
    fn only_a_future_time_that_a_wall_clock_could_show_is_refused() {
        let now = time("2030-01-31T00:00:00Z");
        for (clock, is_refused) in
            [("00:05", false), ("00:05:01", true), ("14:00", true), ("14:00:01", false), ("01:00Z", false)]
        {
            let at = At::parse(&format!("2030-01-31T{clock}"), now).unwrap();
            assert_eq!(at.is_probably_local(now), is_refused, "{clock}");
        }
    }
}
