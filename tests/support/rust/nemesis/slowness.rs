//! Makes a running node slow: it gets little processor time, or its disk takes long for each flush.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::time::sleep;

use crate::node::TestNode;

/// A starved node stands still this many times as long as it runs.
const PAUSE_FACTOR: u32 = 9;
/// The system calls that flush files.
const FLUSHES: &str = "fsync,fdatasync";

/// For the time `duration`, lets the node run only briefly after each `pause`, as a CPU quota does.
///
/// # Errors
/// The node is not running.
pub async fn starve(node: &TestNode, pause: Duration, duration: Duration) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < duration {
        node.pause()?;
        sleep(pause).await;
        node.resume()?;
        sleep(pause / PAUSE_FACTOR).await;
    }
    Ok(())
}

/// Whether [`delay_flushes`] works here. It needs `strace`, and root to trace a process that is not its child.
pub fn can_delay_flushes() -> bool {
    let output = |program, argument| std::process::Command::new(program).arg(argument).output();
    output("strace", "-V").is_ok() && output("id", "-u").is_ok_and(|id| id.stdout == b"0\n")
}

/// For the time `duration`, makes each flush of the node take `delay` longer. Returns the number of these flushes.
///
/// # Errors
/// The node is not running, or cannot be traced.
pub async fn delay_flushes(node: &TestNode, delay: Duration, duration: Duration) -> Result<usize> {
    /// The exit code of `timeout` if the command has run for the whole time.
    const TIMED_OUT: i32 = 124;
    let output = Command::new("timeout")
        .arg(duration.as_secs_f64().to_string())
        .args(["strace", "-f", "-q", "-p", &node.process_id()?.to_string()])
        .args(["-e", &format!("trace={FLUSHES}")])
        .args(["-e", &format!("inject={FLUSHES}:delay_enter={}", delay.as_micros())])
        .stdin(Stdio::null())
        .output()
        .await
        .context("strace cannot be started")?;
    let trace = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(TIMED_OUT), "strace has ended early: {trace}");
    Ok(trace.matches("sync(").count())
}
