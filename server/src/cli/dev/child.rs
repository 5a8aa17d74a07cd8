//! A node that runs as a child process, and its log.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
use tokio::process::{ChildStdin, Command};

use althing_admin::telemetry::output;
use althing_admin::telemetry::queue::Priority;

use super::layout::NodeFiles;

/// Number of log lines that are shown if a node ends unexpectedly.
const LAST_LINES: usize = 20;

/// The signal of `kill -9`.
const SIGKILL: i32 = 9;

/// A running node. Dropping it kills the process.
pub(super) struct Child {
    name: String,
    started: Instant,
    process: tokio::process::Child,
    /// Closing this pipe makes the node end, because it runs with `--exit-with-parent`. So it also ends if the parent is killed.
    stdin: Option<ChildStdin>,
    last_lines: Arc<Mutex<VecDeque<String>>>,
    log: Option<JoinHandle<()>>,
}

impl Child {
    /// Starts the node with the executable of this process. The log of a quiet node goes only to its file.
    pub(super) fn start(node: &NodeFiles, is_quiet: bool) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("this program's own path is unknown")?;
        let mut process = Command::new(program)
            .args(["run", "--exit-with-parent", "--config"])
            .arg(&node.config_file)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("{} cannot be started", node.name))?;

        let last_lines = Arc::new(Mutex::new(VecDeque::with_capacity(LAST_LINES)));
        let log = match process.stderr.take() {
            Some(stderr) => {
                let log = File::from(stderr.into_owned_fd()?);
                let file = node.log.clone();
                let last = last_lines.clone();
                let label =
                    if node.config.cluster.enabled { format!("{} ", node.name) } else { String::new() };
                let label = (!is_quiet).then_some(label);
                Some(std::thread::spawn(move || copy_log(log, label.as_deref(), &file, &last)))
            }
            None => None,
        };

        let name = node.name.clone();
        let started = Instant::now();
        Ok(Child { name, started, stdin: process.stdin.take(), process, last_lines, log })
    }

    /// The process id, as text for the user.
    pub(super) fn pid(&self) -> String {
        self.process.id().map_or_else(|| "unknown".to_owned(), |pid| pid.to_string())
    }

    /// The time since the node was started.
    pub(super) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    /// Whether the node has ended because it was killed.
    pub(super) fn was_killed(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(Some(status)) if status.signal() == Some(SIGKILL))
    }

    /// Waits until a node ends that was not asked to. Returns an error with the last lines of its log.
    pub(super) async fn ended(&mut self) -> anyhow::Error {
        let status = self.process.wait().await;
        self.finish_log();
        let how = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        let lines: Vec<String> = self.last_lines.lock().iter().map(|line| format!("\n    {line}")).collect();
        anyhow!("{} exited unexpectedly ({how}); its last output:{}", self.name, lines.concat())
    }

    /// Asks the node to end. Returns at once.
    pub(super) fn ask_to_end(&mut self) {
        self.stdin = None;
    }

    /// Waits for the end of the node until `deadline`, and then kills it.
    pub(super) async fn end_by(mut self, deadline: Instant) {
        if tokio::time::timeout_at(deadline.into(), self.process.wait()).await.is_err() {
            tracing::warn!(node = %self.name, "a node did not stop in time and is being killed");
            let _ = self.process.kill().await;
        }
        self.finish_log();
    }

    /// Waits for the rest of the log. The node has ended, so its pipe is closed.
    fn finish_log(&mut self) {
        if let Some(log) = self.log.take() {
            let _ = log.join();
        }
    }
}

/// Copies the log of a node to its file until the node closes it. With a `label` for its lines, it also goes to standard error.
fn copy_log(log: File, label: Option<&str>, file: &Path, last: &Mutex<VecDeque<String>>) {
    let mut copy = OpenOptions::new().create(true).append(true).open(file).ok();
    let mut lines = BufReader::new(log);
    let mut line = Vec::new();
    while matches!(lines.read_until(b'\n', &mut line), Ok(read) if read > 0) {
        if let Some(label) = label {
            output::write(&[label.as_bytes(), &line].concat(), Priority::Normal);
        }
        if let Some(copy) = &mut copy {
            // A full disk must not end the copy to the console.
            let _ = copy.write_all(&line);
        }
        let mut last = last.lock();
        if last.len() == LAST_LINES {
            last.pop_front();
        }
        last.push_back(String::from_utf8_lossy(&line).trim_end().to_owned());
        line.clear();
    }
}
