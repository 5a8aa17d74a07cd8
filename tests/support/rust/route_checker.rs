//! Requests the routes of certain JIDs from all nodes again and again. At the same index of the log, all nodes must
//! report the same.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::task::JoinHandle;

use crate::admin::{self, RouteReport, SessionReport};

/// Time between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(250);

/// A running check.
pub struct RouteChecker {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Result<usize>>,
}

/// The reports so far.
#[derive(Debug, Default)]
struct Reports {
    /// The sessions by JID and log index.
    sessions: BTreeMap<(String, u64), Vec<SessionReport>>,
    /// The node and its incarnation, by JID and bind index.
    owners: BTreeMap<(String, u64), (String, u64)>,
}

impl RouteChecker {
    /// Starts to request the routes of these full JIDs from the nodes with these data directories.
    pub fn begin(nodes: Vec<PathBuf>, jids: Vec<String>) -> RouteChecker {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let (mut reports, mut pace) = (Reports::default(), tokio::time::interval(INTERVAL));
            while !stopped.load(Ordering::Relaxed) {
                pace.tick().await;
                for node in &nodes {
                    for jid in &jids {
                        if let Some(report) = at_one_index(node, jid).await {
                            reports.add(jid, report)?;
                        }
                    }
                }
            }
            Ok(reports.sessions.len())
        });
        RouteChecker { stop, task }
    }

    /// Stops the check and returns the number of different reports that were compared.
    ///
    /// # Errors
    /// Two reports contradict each other.
    pub async fn end(self) -> Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// Requests the route twice. Returns the second report if the log index was the same both times, because then the
/// sessions belong to this index.
async fn at_one_index(node: &Path, jid: &str) -> Option<RouteReport> {
    let before = admin::route(node, jid).await.ok()?;
    let report = admin::route(node, jid).await.ok()?;
    (before.applied == report.applied).then_some(report)
}

impl Reports {
    fn add(&mut self, jid: &str, report: RouteReport) -> Result<()> {
        ensure!(report.sessions.len() <= 1, "{jid} has several owners: {report:?}");
        for session in &report.sessions {
            let owner = (session.node_id.clone(), session.incarnation);
            let known = self.owners.entry((jid.to_owned(), session.bind)).or_insert_with(|| owner.clone());
            ensure!(*known == owner, "bind {} of {jid} is at {owner:?} and at {known:?}", session.bind);
        }
        let mut sessions = report.sessions;
        // The names of the nodes are not a part of the route table.
        sessions.iter_mut().for_each(|session| session.node = None);
        let key = (jid.to_owned(), report.applied);
        let known = self.sessions.entry(key).or_insert_with(|| sessions.clone());
        ensure!(*known == sessions, "at index {} {jid} is at {sessions:?} and at {known:?}", report.applied);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(applied: u64, bind: u64, node: &str) -> RouteReport {
        let session =
            SessionReport { jid: "a".to_owned(), node_id: node.to_owned(), node: None, incarnation: 1, bind };
        RouteReport { applied, sessions: vec![session] }
    }

    #[test]
    fn contradictions_are_found() {
        let mut reports = Reports::default();
        reports.add("a", report(1, 1, "x")).unwrap();
        reports.add("a", report(2, 2, "y")).unwrap();
        reports.add("b", report(2, 3, "x")).unwrap();
        assert!(reports.add("a", report(3, 2, "x")).is_err());
        assert!(reports.add("a", report(2, 4, "y")).is_err());
        let mut two = report(5, 5, "x");
        two.sessions.push(two.sessions[0].clone());
        assert!(reports.add("a", two).is_err());
    }
}
