//! The membership of this node, and the requests of an operator to change the members.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Cluster;
use crate::lease::{Lease, Standing};
use crate::link::hello::ClusterId;
use crate::members::{Settle, SettleError, Settled};
use crate::steward::{Fate, Holdings, Petition, Steward, Verdict};

/// Interval at which a node without a lease asks whether it still is a member.
const ASK: Duration = Duration::from_secs(1);

impl Cluster {
    /// Sends a petition to the leader, and returns within seconds.
    pub async fn petition(&self, petition: Petition) -> Verdict {
        if petition == Petition::Remove(self.node()) && *self.steward.fate.borrow() >= Fate::Removed {
            return Verdict::Done;
        }
        let steward = Arc::clone(&self.steward);
        // On the runtime of the cluster, so that a decision is completed even if the caller stops waiting.
        let asked =
            self.runtime().map(|runtime| runtime.spawn(async move { steward.petition(petition).await }));
        let stopped = || Verdict::NoLeader("this node stops".to_owned());
        match asked {
            Some(asked) => asked.await.unwrap_or_else(|_| stopped()),
            None => stopped(),
        }
    }

    /// Reports the state of this node's membership.
    #[must_use]
    pub fn fate(&self) -> watch::Receiver<Fate> {
        self.steward.fate.subscribe()
    }

    /// Sets the data that a replica needs besides the rows. Until then, this node gets no seat. Only the first call has an effect.
    pub fn set_holdings(&self, holdings: Arc<dyn Holdings>) {
        self.steward.holdings.get_or_init(|| holdings);
    }

    /// Transfers leadership and ends this node's incarnation, like [`Cluster::stop`]. The node keeps voting, and never serves again.
    pub async fn retreat(&self) {
        let Some(runtime) = self.runtime() else { return };
        let parts = self.parts.clone();
        // This has a time limit, and a panic is in the log.
        let _ = runtime.spawn(async move { parts.retreat().await }).await;
    }
}

/// Reports the address of this node, and asks again whenever it has lost its lease: a removed node gets no more entries, so it
/// learns of its removal only this way. Returns when it has.
///
/// # Errors
/// The cluster refuses the node for another reason.
pub(super) async fn watch_membership(
    settle: &Settle,
    settled: Settled,
    (steward, lease): (&Steward, &Lease),
) -> Result<(), SettleError> {
    let (Settled::Started(cluster) | Settled::Joined(cluster) | Settled::Founded(cluster)) = settled;
    let mut has_served = false;
    let serving = async {
        lease.held().await;
        has_served = true;
        std::future::pending().await
    };
    let error = tokio::select! {
        error = serving => error,
        error = refusal(settle, cluster, lease, matches!(settled, Settled::Started(_))) => error,
    };
    if !matches!(error, SettleError::Removed) {
        return Err(error);
    }
    steward.meet(if has_served { Fate::Removed } else { Fate::Returning });
    Ok(())
}

async fn refusal(settle: &Settle, cluster: ClusterId, lease: &Lease, mut must_ask: bool) -> SettleError {
    loop {
        if must_ask && let Err(error) = settle.announce(cluster).await {
            return error;
        }
        tokio::time::sleep(ASK).await;
        must_ask = lease.standing() == Standing::Lost;
    }
}

/// For a node that is the only one in `cluster.initial`. With an empty disk it would ask nobody, and found a second cluster.
pub(super) async fn warn_of_founding_again(steward: Arc<Steward>) {
    while steward.picture().members.len() < 2 {
        tokio::time::sleep(ASK).await;
    }
    tracing::warn!(
        "cluster.initial names only this node: add other members to it. Otherwise this node founds a second cluster if it loses \
         its disk"
    );
}
