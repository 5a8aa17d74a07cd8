//! Remembers which resources of an account have registered a push service, so that a message for a user who is online does not
//! cost a query.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use althing_proto::jid::BareJid;

/// A registration on another node is noticed after this time.
const LIFETIME: Duration = Duration::from_secs(300);

/// With this many accounts, all are forgotten.
const MAX_ACCOUNTS: usize = 100_000;

/// The registered resources of the accounts that have received messages lately.
#[derive(Default)]
pub(super) struct KnownResources(Mutex<HashMap<BareJid, Known>>);

struct Known {
    since: Instant,
    resources: Vec<String>,
}

impl KnownResources {
    /// Whether the store has to be read: a known resource `is_absent`, or nothing recent is known. In the latter case, the account
    /// counts as one without registrations until [`set`](Self::set), so that a burst of messages causes one query.
    pub(super) fn should_read(
        &self,
        account: &BareJid,
        now: Instant,
        is_absent: impl Fn(&str) -> bool,
    ) -> bool {
        let recent = |known: &&Known| now.duration_since(known.since) < LIFETIME;
        let resources = self.0.lock().get(account).filter(recent).map(|known| known.resources.clone());
        let Some(resources) = resources else {
            self.set(account, Vec::new(), now);
            return true;
        };
        resources.iter().any(|resource| is_absent(resource))
    }

    /// Records what the store has.
    pub(super) fn set(&self, account: &BareJid, resources: Vec<String>, now: Instant) {
        let mut accounts = self.0.lock();
        if accounts.len() >= MAX_ACCOUNTS {
            accounts.clear();
        }
        accounts.insert(account.clone(), Known { since: now, resources });
    }

    /// Has the next message read the store again.
    pub(super) fn forget(&self, account: &BareJid) {
        self.0.lock().remove(account);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_is_read_for_absent_resources_and_after_the_lifetime() {
        let (known, alice, now) =
            (KnownResources::default(), "alice@localhost".parse().unwrap(), Instant::now());
        assert!(known.should_read(&alice, now, |_| true));
        assert!(!known.should_read(&alice, now, |_| true));
        known.set(&alice, vec!["phone".to_owned()], now);
        assert!(!known.should_read(&alice, now, |_| false));
        assert!(known.should_read(&alice, now, |resource| resource == "phone"));
        assert!(known.should_read(&alice, now + LIFETIME, |_| false));
    }
}
