//! Waits for the route tables of the nodes. A node responds to its client before the other nodes have applied the change.

use std::path::PathBuf;

use anyhow::Result;
use futures_util::future::try_join_all;

use crate::admin::route;
use crate::deadline::eventually;

/// The report for any address has the index of the last applied entry.
const ANY_JID: &str = "nobody@localhost";

/// The data directories of the nodes. Empty for a server that the test has not started, which is not waited for.
#[derive(Clone, Copy)]
pub(super) struct Routes<'a>(pub(super) &'a [PathBuf]);

impl Routes<'_> {
    /// Waits until every node has applied all changes that any node has applied so far.
    pub(super) async fn until_replicated(self) -> Result<()> {
        if self.0.len() < 2 {
            return Ok(());
        }
        let reports = try_join_all(self.0.iter().map(|data| route(data, ANY_JID))).await?;
        let latest = reports.iter().map(|report| report.applied).max().unwrap_or_default();
        for (data, _) in self.0.iter().zip(&reports).filter(|(_, report)| report.applied < latest) {
            eventually("route replication", || route(data, ANY_JID), |report| report.applied >= latest)
                .await?;
        }
        Ok(())
    }

    /// Waits until no node has a route to this full JID.
    pub(super) async fn until_removed(self, jid: &str) -> Result<()> {
        for data in self.0 {
            eventually("the end of the session", || route(data, jid), |report| report.sessions.is_empty())
                .await?;
        }
        Ok(())
    }
}
