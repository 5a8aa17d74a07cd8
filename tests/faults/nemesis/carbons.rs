//! The verdict on the accounts with several devices: each intact stream gets every chat or its carbon copy, once and in order.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use althing_tests::members::FOUNDERS;
use althing_tests::nemesis::checker::Rules;
use althing_tests::nemesis::device_checker::{Report, Violation, ViolationKind};
use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{HEAL_TIMEOUT, POLL_INTERVAL, SETTLE_MS, SHOWN, Scene, Script};

/// Minimum number of chats that the streams of a run were owed.
pub(crate) const LEAST_OWED: usize = 500;
/// How long the last chats may take to arrive once all are acknowledged.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two checks, each of which reads the archives.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Whether this variable names the binary of a release before 0.6. Those skip a carbon copy if the session that received the original
/// has ended or moved.
fn skips_copies(variable: &str) -> Result<bool> {
    let Some(binary) = std::env::var_os(variable) else { return Ok(false) };
    let version = Command::new(binary).arg("--version").output()?.stdout;
    Ok((1..6).any(|minor| version.starts_with(format!("althing 0.{minor}.").as_bytes())))
}

impl Scene {
    /// Waits until the devices are at rest, checks their streams, and prints the violations.
    pub(crate) async fn check_devices(&self) -> Result<Report> {
        let began = Instant::now();
        while let unsettled @ [_, ..] = &self.devices.unsettled()[..] {
            ensure!(began.elapsed() < HEAL_TIMEOUT, "devices {unsettled:?} do not come to rest");
            sleep(POLL_INTERVAL).await;
        }
        let (began, rules) = (Instant::now(), Rules { settle_ms: SETTLE_MS, faults: &self.faults });
        let excused_before = self.end_of_skipping_release()?;
        loop {
            let history = self.devices.history(&self.cluster.endpoint(0)).await?;
            let mut report = history.check(rules);
            let is_missing =
                |it: &Violation| matches!(it.kind, ViolationKind::Skipped | ViolationKind::Outstanding);
            report
                .violations
                .retain(|violation| !is_missing(violation) || violation.sent_ms >= excused_before);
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

    /// The time until which a node ran a release that [skips copies](skips_copies); 0 if none did.
    fn end_of_skipping_release(&self) -> Result<u64> {
        if skips_copies("ALTHING_BIN_NODE_0")? {
            return Ok(u64::MAX);
        }
        if Script::chosen() != Script::Upgrade || !skips_copies("ALTHING_RELEASED")? {
            return Ok(0);
        }
        // The first faults of that scene are the upgrades of the nodes.
        Ok(self.faults.get(FOUNDERS - 1).map_or(u64::MAX, |(_, end)| *end))
    }
}
