//! The verdict on the accounts with several devices: each intact stream gets every chat or its carbon copy, once and in order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use althing_tests::nemesis::checker::Rules;
use althing_tests::nemesis::device_checker::{Report, ViolationKind};
use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{HEAL_TIMEOUT, POLL_INTERVAL, SETTLE_MS, SHOWN, Scene};

/// Minimum number of chats that the streams of a run were owed.
pub(crate) const LEAST_OWED: usize = 500;
/// How long the last chats may take to arrive once all are acknowledged.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two checks, each of which reads the archives.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Scene {
    /// Waits until the devices are at rest, checks their streams, and prints the violations.
    pub(crate) async fn check_devices(&self) -> Result<Report> {
        let began = Instant::now();
        while let unsettled @ [_, ..] = &self.devices.unsettled()[..] {
            ensure!(began.elapsed() < HEAL_TIMEOUT, "devices {unsettled:?} do not come to rest");
            sleep(POLL_INTERVAL).await;
        }
        let (began, rules) = (Instant::now(), Rules { settle_ms: SETTLE_MS, faults: &self.faults });
        loop {
            let history = self.devices.history(&self.cluster.endpoint(0)).await?;
            let mut report = history.check(rules);
            if super::has_earlier_release() {
                report.violations.retain(|violation| violation.kind != ViolationKind::Undated);
            }
            let is_waiting = report.violations.iter().any(|it| it.kind == ViolationKind::Outstanding);
            if is_waiting && began.elapsed() < ARRIVAL_TIMEOUT {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            let mut kinds: BTreeMap<ViolationKind, usize> = BTreeMap::new();
            // Consecutive violations of a device usually have the same cause.
            for run in report.violations.chunk_by(|one, next| {
                (one.kind, one.device) == (next.kind, next.device)
                    && one.seen_ms.abs_diff(next.seen_ms) < 1_000
            }) {
                let shown = kinds.entry(run[0].kind).or_default();
                *shown += 1;
                if *shown <= SHOWN {
                    println!("BREACH ({} in a row) {}", run.len(), history.explain(&run[0], rules));
                }
            }
            if !kinds.is_empty() {
                println!("series of breaches on devices: {kinds:?}");
            }
            return Ok(report);
        }
    }
}
