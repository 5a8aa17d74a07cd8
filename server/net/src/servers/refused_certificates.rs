//! The remote servers whose certificates this node has refused lately, for `althing servers` and health.
//!
//! Only refusals on this node's own connections are listed. A caller can name any domain, so its certificate says nothing about that
//! domain's server, and must not lead an operator to make an exception.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_base::config::Federation;
use althing_proto::jid::DomainRef;
use althing_proto::stream::server::Pair;

/// How long a refusal is listed after the last attempt.
const LIFETIME: Duration = Duration::from_hours(1);
/// Maximum number of listed domain pairs.
const MAX_REFUSALS: usize = 100;

/// The cause of a connection, from the least to the most important.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Occasion {
    /// A caller has claimed the domain by dialback, which anyone can do.
    Dialback,
    /// This server had stanzas for the domain.
    Sending,
}

/// The last refusal for a domain pair.
#[derive(Debug, Clone)]
pub struct RefusedCertificate {
    /// The domains.
    pub pair: Pair,
    /// The most important cause of the refused connections.
    pub occasion: Occasion,
    /// The address of the remote server, and the certificate's defect.
    pub reason: String,
    at: Instant,
}

/// The refusals of one node.
#[derive(Debug, Default)]
pub struct RefusedCertificates(Mutex<HashMap<Pair, RefusedCertificate>>);

impl RefusedCertificates {
    /// Records a refusal. If the list is full, the oldest of the least important entries is dropped.
    pub fn record(&self, pair: &Pair, occasion: Occasion, reason: String) {
        let mut refusals = self.0.lock();
        refusals.retain(|_, refusal| refusal.at.elapsed() < LIFETIME);

        let occasion = refusals.get(pair).map_or(occasion, |earlier| earlier.occasion.max(occasion));
        let refusal = RefusedCertificate { pair: pair.clone(), occasion, reason, at: Instant::now() };
        refusals.insert(pair.clone(), refusal);

        if refusals.len() > MAX_REFUSALS
            && let Some(least) = refusals.values().min_by_key(|refusal| (refusal.occasion, refusal.at))
        {
            let pair = least.pair.clone();
            refusals.remove(&pair);
        }
    }

    /// Records that a connection to `remote` has succeeded.
    pub fn resolve(&self, remote: &DomainRef) {
        self.0.lock().retain(|pair, _| pair.remote() != remote);
    }

    /// The recent refusals, except for the domains that `federation` now admits or blocks.
    pub fn current(&self, federation: &Federation) -> Vec<RefusedCertificate> {
        let is_current = |refusal: &&RefusedCertificate| {
            let remote = refusal.pair.remote().as_str();
            refusal.at.elapsed() < LIFETIME
                && federation.permits(remote)
                && federation.requires_certificate(remote)
        };
        self.0.lock().values().filter(is_current).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::BareJid;

    use super::*;

    fn pair(remote: &str) -> Pair {
        Pair::of(&BareJid::new("local.test").unwrap(), &BareJid::new(remote).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_callers_does_not_hide_a_refused_recipient() {
        let refusals = RefusedCertificates::default();
        refusals.record(&pair("partner.test"), Occasion::Sending, String::new());
        refusals.record(&pair("partner.test"), Occasion::Dialback, String::new());
        tokio::time::advance(Duration::from_secs(1)).await;
        for number in 0..2 * MAX_REFUSALS {
            refusals.record(&pair(&format!("{number}.flood.test")), Occasion::Dialback, String::new());
        }

        let current = refusals.current(&Federation::default());
        assert_eq!(current.len(), MAX_REFUSALS);
        assert!(current.iter().any(|refusal| refusal.pair == pair("partner.test")));

        tokio::time::advance(LIFETIME).await;
        assert!(refusals.current(&Federation::default()).is_empty());
    }
}
