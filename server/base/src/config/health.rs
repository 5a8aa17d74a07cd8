//! Section `[health]`: notifications for operators.

use super::hidden::Hidden;
use super::section::section;
use super::urls::{WEB_URL, is_web_url};
use super::validate::{Finding, finding};

section! {
    /// Notifications about the conditions that `althing health` lists. Administrators always get them as chat messages. Any node may
    /// send for the cluster, so all nodes should use the same values. The URLs are treated as secrets, and `events.webhook_ca` applies.
    Health = "health" {
        /// URL that gets a POST request when a condition appears, changes its severity or clears. Slack, Discord, Google Chat, Teams and
        /// ntfy get their own formats, and other URLs get JSON. A fragment such as `#ntfy` or `#json` overrides the detected format.
        notify_url: Option<Hidden> = None, like "\"https://hooks.example.org/TOKEN\"" => Secret, Reload;
        /// URL that gets a GET request every minute while the server is up, for a monitor that alerts when the requests stop.
        heartbeat_url: Option<Hidden> = None, like "\"https://monitor.example.org/ping/TOKEN\"" => Secret, Reload;
        /// Disk space for the tables in PostgreSQL, in GiB, excluding the write-ahead log. Nodes cannot see that disk, and need this
        /// value to warn before it fills up. 0: no warning.
        database_gib: u64 = 0, in 0..=1073741824 => Machine, Reload;
    }
}

impl Health {
    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        for (key, url) in
            [("health.notify_url", &self.notify_url), ("health.heartbeat_url", &self.heartbeat_url)]
        {
            if url.as_ref().is_some_and(|url| !is_web_url(url.expose())) {
                found.push(finding(key, "is not a valid URL", WEB_URL));
            }
        }
    }
}
