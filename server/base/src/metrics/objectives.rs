//! The counters from which the two objectives follow: chats within a second, and logins without a server error.

use prometheus::proto::Bucket;

use super::labels::Label;
use super::{BindRefused, Login, NodeMetrics, Slowed, mechanism_labels};

/// The time limit of a chat, in seconds. It is a bound of their histogram.
const QUICK_CHAT_S: f64 = 1.0;

/// Counts since the start of the node.
#[derive(Debug, Clone, Copy, Default)]
pub struct ObjectiveTotals {
    /// The chats that were timed.
    pub chats: u64,
    /// Those of them that took more than a second.
    pub slow_chats: u64,
    /// The successful logins.
    pub logins: u64,
    /// The logins that ended with a temporary failure, including the throttled ones.
    pub unavailable_logins: u64,
    /// The logins that were refused because of too many wrong passwords.
    pub throttled_logins: u64,
    /// The successful logins that got no session, because the node was unavailable or overloaded.
    pub refused_sessions: u64,
}

impl NodeMetrics {
    /// The current counts.
    pub fn objective_totals(&self) -> ObjectiveTotals {
        let chats = self.chats.snapshot();
        let histogram = chats.get_histogram();
        let quick = histogram.get_bucket().iter().rfind(|bucket| bucket.upper_bound() <= QUICK_CHAT_S);
        let quick_chats = quick.map_or(0, Bucket::cumulative_count);

        ObjectiveTotals {
            chats: histogram.get_sample_count(),
            slow_chats: histogram.get_sample_count().saturating_sub(quick_chats),
            logins: self.logins_with(Login::Success),
            unavailable_logins: self.logins_with(Login::Unavailable),
            throttled_logins: self.logins_slowed.get(Slowed::Refused),
            refused_sessions: self.turns.refused_binds(BindRefused::Unavailable)
                + self.turns.refused_binds(BindRefused::Waiting),
        }
    }

    fn logins_with(&self, result: Login) -> u64 {
        mechanism_labels()
            .map(|mechanism| self.logins.with_label_values(&[mechanism, result.word()]).get())
            .sum()
    }
}
