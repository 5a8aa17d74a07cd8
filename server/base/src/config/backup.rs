//! Section `[backup]`: scheduled backups.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::rand::SystemRandom;

use super::section::section;
use super::validate::{Finding, finding};

section! {
    /// Scheduled backups. In a cluster, any node may make them, so all nodes should use the same values.
    Backup = "backup" {
        /// Folder or `s3://BUCKET/PREFIX` for the backups. Without it, none are scheduled.
        destination: Option<PathBuf> = None, like "\"s3://backups/chat\"" => Machine, Reload;
        /// Time of day in UTC, as HH:MM or HH:MM:SS. A missed backup is made when the server runs again.
        time: String = "03:00".to_owned() => Kept, Reload;
        /// Hours between backups, counted from `time`. It must divide 24.
        interval_hours: u32 = 24, in 1..=24 => Kept, Reload;
        /// Number of scheduled backups to keep; with the default interval, days. Manual backups are counted separately.
        keep: usize = 7, in 1..=10000 => Kept, Reload;
        /// Whether to include uploaded files.
        files: bool = true => Kept, Reload;
        /// Public keys from `age-keygen` to encrypt to. A restore needs the private key of one of them. Empty: no encryption.
        recipients: Vec<String> = Vec::new() => Kept, Reload;
        /// File with the `AWS_*` variables for a bucket, one `NAME=value` per line. It is read for each backup. Defaults to the
        /// environment of the server.
        credentials_file: Option<PathBuf> = None, like "\"/etc/althing/backup.env\"" => Secret, Reload;
        /// Whether `destination` is a repository for continuous backups: a weekly base, and the changes of each minute. It covers at
        /// least `keep` times `interval_hours`. PostgreSQL gets only a base in each interval.
        continuous: bool = false => Machine, Reload;
    }
}

impl Backup {
    /// `time` as an offset from midnight. `None` if it is invalid.
    pub fn time_of_day(&self) -> Option<Duration> {
        let parts: Vec<u64> = self.time.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let (hour, minute, second) = match parts[..] {
            [hour, minute] => (hour, minute, 0),
            [hour, minute, second] => (hour, minute, second),
            _ => return None,
        };
        (hour < 24 && minute < 60 && second < 60)
            .then(|| Duration::from_secs((hour * 60 + minute) * 60 + second))
    }

    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        let folder = self.destination.as_deref().filter(|path| bucket_address(path).is_none());
        if folder.and_then(Path::to_str).is_some_and(|folder| folder.is_empty() || folder.contains("://")) {
            found.push(finding("backup.destination", "cannot be used", "a folder, or s3://BUCKET/PREFIX"));
        }
        if self.time_of_day().is_none() {
            found.push(finding("backup.time", "is not a time of day", "a time in UTC, such as \"03:00\""));
        }
        if (1..24).contains(&self.interval_hours) && !24_u32.is_multiple_of(self.interval_hours) {
            found.push(finding("backup.interval_hours", "does not divide 24", "1, 2, 3, 4, 6, 8, 12 or 24"));
        }
        // The value is not quoted, because it may be the private key.
        if AgeRecipients::parse(&self.recipients).is_none() {
            found.push(finding("backup.recipients", "contains an unusable key", AgeRecipients::ALLOWED));
        }
        if self.continuous && self.destination.is_none() {
            let allowed = "a folder, or s3://BUCKET/PREFIX";
            found.push(finding("backup.destination", "is missing, but backup.continuous is set", allowed));
        }
    }
}

/// The text after `s3://`, if `path` names a location in a bucket.
pub fn bucket_address(path: &Path) -> Option<&str> {
    path.to_str()?.strip_prefix("s3://")
}

/// The public keys that a backup is encrypted to.
pub struct AgeRecipients {
    /// Empty for an unencrypted backup.
    pub keys: Vec<Box<dyn age::Recipient + Send>>,
    /// Whether they are post-quantum keys. age does not mix them with X25519 keys, which would weaken the file.
    pub is_post_quantum: bool,
}

impl AgeRecipients {
    /// Describes the valid input, for error messages.
    pub const ALLOWED: &str =
        "public keys from age-keygen, either all X25519 (age1...) or all post-quantum (age1pq1...)";

    /// `None` if a key is invalid, or the types are mixed.
    #[allow(deprecated, reason = "age-keygen creates X25519 keys by default")]
    pub fn parse(texts: &[String]) -> Option<Self> {
        let is_post_quantum = texts.iter().any(|text| text.starts_with("age1pq1"));
        let mut keys: Vec<Box<dyn age::Recipient + Send>> = Vec::new();
        for text in texts {
            if is_post_quantum {
                keys.push(Box::new(text.parse::<age::pq::Recipient>().ok()?));
            } else if yields_shared_secret(text) {
                keys.push(Box::new(text.parse::<age::x25519::Recipient>().ok()?));
            } else {
                return None;
            }
        }
        Some(AgeRecipients { keys, is_post_quantum })
    }
}

/// Tries a key agreement, which fails for a low-order X25519 key (RFC 7748, section 6.1). age parses such a key, and panics on use.
fn yields_shared_secret(recipient: &str) -> bool {
    bech32::decode(recipient).is_ok_and(|(_, point)| {
        EphemeralPrivateKey::generate(&X25519, &SystemRandom::new())
            .and_then(|own| agree_ephemeral(own, &UnparsedPublicKey::new(&X25519, point), |_| ()))
            .is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";

    #[test]
    fn mistakes_are_found_before_the_first_backup() {
        let count = |destination: &str, time: &str, interval_hours, key: &str| {
            let destination = Some(destination.into());
            let time = time.into();
            let recipients = vec![key.into()];
            let mut found = Vec::new();
            Backup { destination, time, interval_hours, recipients, ..Backup::default() }.check(&mut found);
            found.len()
        };
        assert_eq!(count("s3://b/c", "23:59:59", 6, KEY), 0);
        assert_eq!(count("https://s3.example/b", "24:00", 5, &KEY.replace("t7", "7t")), 4);
        assert_eq!(count("", "0 3 * * *", 7, "ssh-ed25519 AAAA"), 4);
    }

    #[test]
    fn low_order_keys_are_rejected() {
        for (coordinate, is_valid) in [(0, false), (1, false), (9, true)] {
            let mut point = [0; 32];
            point[0] = coordinate;
            let key = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse("age").unwrap(), &point).unwrap();
            assert_eq!(AgeRecipients::parse(&[key]).is_some(), is_valid, "{coordinate}");
        }
    }
}
