//! A node as a process, which can be started, killed, paused and restarted with the same data.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::deadline::{TIMER_FACTOR, eventually, within, within_time};
use crate::endpoint::Endpoint;
use crate::postgres::Database;
use crate::setup::{
    COMPONENTS, COMPONENTS_TLS, DOMAIN, Setup, binary, binary_of, client_certificates, free_address,
};

/// Maximum time for a node to start, and to stop.
pub(crate) const START_TIMEOUT: Duration = Duration::from_mins(2);
/// Time between two checks of a condition that sends no notification.
pub const POLL: Duration = Duration::from_millis(20);

/// A node and its process. On drop, the process is killed. If the test panics, the end of the node's log is printed too.
pub struct TestNode {
    setup: Setup,
    process: Option<Child>,
    /// The directory of the node, if it does not belong to a cluster.
    owned: Option<TempDir>,
    /// Soft and hard limit of open files, if they differ from those of the test.
    descriptors: Option<(usize, usize)>,
    /// The binary, if it differs from that of the other nodes.
    binary: Option<PathBuf>,
    /// The domain at which clients log in.
    domain: String,
    /// Additional environment variables.
    variables: BTreeMap<String, String>,
}

impl TestNode {
    /// Starts a single node with open registration. `overlay` is TOML that is merged into its configuration.
    ///
    /// # Errors
    /// There is no binary, the overlay is invalid, or the node does not serve in time. The error has the end of its log.
    pub async fn start(overlay: &str) -> Result<TestNode> {
        TestNode::start_with(None, overlay).await
    }

    /// Like [`TestNode::start`], with a soft and a hard limit of open files.
    ///
    /// # Errors
    /// See [`TestNode::start`].
    pub async fn start_with_descriptors(soft: usize, hard: usize, overlay: &str) -> Result<TestNode> {
        TestNode::start_with(Some((soft, hard)), overlay).await
    }

    async fn start_with(descriptors: Option<(usize, usize)>, overlay: &str) -> Result<TestNode> {
        let directory = tempfile::Builder::new().prefix("althing-test-").tempdir()?;
        let setup = Setup {
            name: "node-0".to_owned(),
            address: free_address()?,
            directory: directory.path().to_owned(),
            certificates: directory.path().join("certs"),
            overlay: overlay.to_owned(),
            namespace: None,
            cluster: None,
            database: Database::for_nodes(overlay)?,
        };
        client_certificates(&setup.certificates)?;
        let mut node = TestNode::prepare(setup)?;
        (node.owned, node.descriptors) = (Some(directory), descriptors);
        node.restart().await?;
        Ok(node)
    }

    /// Writes the configuration of a node without starting it.
    ///
    /// # Errors
    /// See [`Setup::write`].
    pub fn prepare(setup: Setup) -> Result<TestNode> {
        setup.write()?;
        Ok(TestNode {
            setup,
            process: None,
            owned: None,
            descriptors: None,
            binary: None,
            domain: DOMAIN.to_owned(),
            variables: BTreeMap::new(),
        })
    }

    /// Starts the process with the same data and addresses, and waits until it serves.
    ///
    /// # Errors
    /// The process is still running, or does not serve in time.
    pub async fn restart(&mut self) -> Result<()> {
        self.spawn()?;
        self.until_ready().await
    }

    /// Sets the binary for later starts; `None` for the default one.
    pub fn set_binary(&mut self, binary: Option<PathBuf>) {
        self.binary = binary;
    }

    /// Sets an environment variable for later starts.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// Sets the domain of [`TestNode::endpoint`], for an overlay that replaces `xmpp.domains`.
    pub fn set_domain(&mut self, domain: &str) {
        self.domain = domain.to_owned();
    }

    /// Starts the process without waiting until it serves.
    ///
    /// # Errors
    /// The process is still running, or cannot be started.
    pub fn spawn(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "{} still runs", self.setup.name);
        let log = std::fs::File::options().create(true).append(true).open(self.log_path())?;
        let mut command = self.command()?;
        // Many tests flood from one account. Earlier releases have no limit by default, and the first ones lack these keys.
        if self.binary.is_none() {
            command.env("ALTHING__LIMITS__ACCOUNT_STANZAS_PER_SECOND", "0");
            command.env("ALTHING__LIMITS__ACCOUNT_BYTES_PER_SECOND", "0");
        }

        let child = command
            .env(TIMER_FACTOR, self.setup.timer_factor().to_string())
            .args(["run", "--exit-with-parent", "--config"])
            .arg(self.setup.file())
            .envs(&self.variables)
            // The node stops when this pipe is closed, so it does not survive a killed test.
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("the node cannot be started")?;
        self.process = Some(child);
        Ok(())
    }

    /// The command that starts the node. `ip netns exec` and the shell are replaced by the node, so their process id is
    /// the node's.
    fn command(&self) -> Result<Command> {
        let binary = self.binary.clone().map_or_else(|| binary_of(&self.setup.name), Ok)?;
        if let Some((soft, hard)) = self.descriptors {
            let mut command = Command::new("sh");
            let limits = format!("ulimit -S -n {soft} && ulimit -H -n {hard} && exec \"$0\" \"$@\"");
            command.arg("-c").arg(limits).arg(binary);
            return Ok(command);
        }
        let Some(namespace) = &self.setup.namespace else { return Ok(Command::new(binary)) };
        let mut command = Command::new("ip");
        command.args(["netns", "exec", namespace]).arg(binary);
        Ok(command)
    }

    /// Waits until the node serves.
    ///
    /// # Errors
    /// The process ends, or does not serve in time. The error has the end of its log.
    pub async fn until_ready(&mut self) -> Result<()> {
        let began = std::time::Instant::now();
        let ready = within_time(START_TIMEOUT, "serving", async {
            loop {
                ensure!(self.is_alive(), "the node ended");
                match self.http("/readyz").await {
                    Ok((200, _)) => return Ok(()),
                    _ => crate::deadline::pause(began).await,
                }
            }
        });
        if let Err(error) = ready.await {
            let probe = self.http("/readyz?verbose").await.map(|(_, body)| body);
            let (name, log) = (&self.setup.name, self.log_end());
            bail!("{name}: {error:#}; its probe says {probe:?}; the end of its log:\n{log}");
        }
        Ok(())
    }

    /// The configuration of the node.
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The addresses for clients and components.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint {
            domain: self.domain.clone(),
            c2s: SocketAddr::new(self.setup.address, 5222),
            c2s_tls: SocketAddr::new(self.setup.address, 5223),
            components: Some(SocketAddr::new(self.setup.address, COMPONENTS)),
            components_tls: Some(SocketAddr::new(self.setup.address, COMPONENTS_TLS)),
            authority: self.setup.certificates.join("ca.pem"),
        }
    }

    /// Sends a request to the node's HTTP port and returns the status and the body.
    ///
    /// # Errors
    /// There is no connection, or the answer is not HTTP.
    pub async fn http(&self, path: &str) -> Result<(u16, String)> {
        within(path, async {
            let mut stream = TcpStream::connect(SocketAddr::new(self.setup.address, 5280)).await?;
            let request = format!("GET {path} HTTP/1.1\r\nHost: {DOMAIN}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).await?;
            let answer = String::from_utf8_lossy(&answer);
            let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP answer")?;
            let status = head.split(' ').nth(1).and_then(|word| word.parse().ok()).context("no status")?;
            Ok((status, body.to_owned()))
        })
        .await
    }

    /// Kills the process with SIGKILL and waits until it has ended.
    ///
    /// # Errors
    /// The process is not running.
    pub fn kill(&mut self) -> Result<()> {
        let mut child = self.process.take().context("the node does not run")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Stops the process with SIGTERM. Returns whether the exit code was 0.
    ///
    /// # Errors
    /// The process is not running, or does not stop in time.
    pub async fn terminate(&mut self) -> Result<bool> {
        self.signal("TERM")?;
        Ok(self.ended().await? == Some(0))
    }

    /// Sends SIGINT, like Ctrl-C.
    ///
    /// # Errors
    /// The process is not running.
    pub fn interrupt(&self) -> Result<()> {
        self.signal("INT")
    }

    /// Waits until the process ends by itself and returns its exit code.
    ///
    /// # Errors
    /// The process is not running, or does not end in time.
    pub async fn ended(&mut self) -> Result<Option<i32>> {
        let mut child = self.process.take().context("the node does not run")?;
        let ended = within_time(START_TIMEOUT, "the end of the process", async {
            loop {
                match child.try_wait()? {
                    Some(status) => return Ok(status.code()),
                    None => tokio::time::sleep(POLL).await,
                }
            }
        })
        .await;
        if ended.is_err() {
            child.kill()?;
            child.wait()?;
        }
        ended
    }

    /// Pauses the process with SIGSTOP. Returns when all its threads stand still: on a busy machine they continue for some time
    /// after the signal.
    ///
    /// # Errors
    /// The process is not running, or does not stop in time.
    pub fn pause(&self) -> Result<()> {
        self.signal("STOP")?;
        let threads = format!("/proc/{}/task", self.process.as_ref().context("the node does not run")?.id());
        let begun = Instant::now();
        while !all_stopped(&threads)? {
            ensure!(begun.elapsed() < START_TIMEOUT, "the process does not stop");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Continues a paused process with SIGCONT.
    ///
    /// # Errors
    /// The process is not running.
    pub fn resume(&self) -> Result<()> {
        self.signal("CONT")
    }

    /// Sends SIGHUP, after which the node reloads its configuration.
    ///
    /// # Errors
    /// The process is not running.
    pub fn hang_up(&self) -> Result<()> {
        self.signal("HUP")
    }

    /// Writes the configuration with this overlay, without notifying the node.
    ///
    /// # Errors
    /// See [`Setup::write`].
    pub fn rewrite(&mut self, overlay: &str) -> Result<()> {
        self.setup.overlay = overlay.to_owned();
        self.setup.write().map(drop)
    }

    /// Writes the configuration with these settings for a cluster, or for a single server. They apply from the next start.
    ///
    /// # Errors
    /// See [`Setup::write`].
    pub fn set_membership(&mut self, cluster: Option<crate::setup::Membership>) -> Result<()> {
        self.setup.cluster = cluster;
        self.setup.write().map(drop)
    }

    /// Runs `althing reload`. Returns its exit code and its output.
    ///
    /// # Errors
    /// The command cannot be started, or does not end in time.
    pub async fn reload(&self) -> Result<(i32, String)> {
        self.run(&["reload"]).await
    }

    /// Runs `althing` with these arguments and the configuration of the node. Returns its exit code and its output.
    ///
    /// # Errors
    /// The command cannot be started, or does not end in time.
    pub async fn run(&self, arguments: &[&str]) -> Result<(i32, String)> {
        let mut command = tokio::process::Command::new(binary()?);
        command.args(arguments).arg("--config").arg(self.setup.file()).kill_on_drop(true);
        within_time(START_TIMEOUT, &arguments.join(" "), async {
            let output = command.output().await?;
            let bytes = [output.stdout, output.stderr].concat();
            Ok((output.status.code().context("killed")?, String::from_utf8(bytes)?))
        })
        .await
    }

    /// Sends a signal by the command `kill`, because the standard library only supports SIGKILL.
    fn signal(&self, name: &str) -> Result<()> {
        let child = self.process.as_ref().context("the node does not run")?;
        let sent = Command::new("kill").args([&format!("-{name}"), &child.id().to_string()]).status()?;
        ensure!(sent.success(), "kill -{name} failed");
        Ok(())
    }

    /// Prevents the process from opening further files and connections.
    ///
    /// # Errors
    /// The process is not running, or there is no `prlimit` command.
    pub fn refuse_files(&self) -> Result<()> {
        let process = self.process.as_ref().context("the node does not run")?.id().to_string();
        let open = PathBuf::from(format!("/proc/{process}/fd"));
        // The limit applies to the numbers of open files. A new file gets the lowest free number.
        let next = (0_u32..).find(|number| !open.join(number.to_string()).exists()).context("no number")?;
        let limit = format!("--nofile={next}:{next}");
        let set = Command::new("prlimit").args(["--pid", &process, &limit]).status()?;
        ensure!(set.success(), "prlimit failed");
        Ok(())
    }

    /// Resident memory of the process in bytes (`VmRSS`).
    ///
    /// # Errors
    /// The process is not running.
    pub fn resident(&self) -> Result<u64> {
        let child = self.process.as_ref().context("the node does not run")?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id()))?;
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("no VmRSS")?;
        let kib: u64 =
            line.split_whitespace().nth(1).and_then(|word| word.parse().ok()).context("no number")?;
        Ok(kib * 1024)
    }

    /// The processor time that the process has used so far, in user and system mode.
    ///
    /// # Errors
    /// The process is not running.
    pub fn cpu_time(&self) -> Result<Duration> {
        let child = self.process.as_ref().context("the node does not run")?;
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id()))?;
        // proc(5): `utime` and `stime` are the 12th and 13th field after the name, in hundredths of a second.
        let fields = stat.rsplit_once(')').context("no name")?.1.split_whitespace();
        let ticks = fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        Ok(Duration::from_millis(ticks * 10))
    }

    /// The id of the process.
    ///
    /// # Errors
    /// The process is not running.
    pub fn process_id(&self) -> Result<u32> {
        Ok(self.process.as_ref().context("the node does not run")?.id())
    }

    /// Whether the process is running.
    pub fn is_alive(&mut self) -> bool {
        self.process.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    fn log_path(&self) -> PathBuf {
        self.setup.directory.join("log")
    }

    /// The log of all starts so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// Waits until a line of the log contains all of `words`.
    ///
    /// # Errors
    /// It takes too long. The error has the end of the log.
    pub async fn until_logged(&self, words: &[&str]) -> Result<()> {
        let began = std::time::Instant::now();
        let logged = within_time(START_TIMEOUT, "a line of the log", async {
            while !self.log().lines().any(|line| words.iter().all(|word| line.contains(word))) {
                crate::deadline::pause(began).await;
            }
            Ok(())
        });
        logged.await.with_context(|| format!("{words:?} is not in:\n{}", self.log_end()))
    }

    /// Waits until at least `count` log lines contain `text`, and returns the log.
    ///
    /// # Errors
    /// It takes too long.
    pub async fn until_logged_times(&self, text: &str, count: usize) -> Result<String> {
        let lines = || async { Ok(self.log().lines().filter(|line| line.contains(text)).count()) };
        eventually(&format!("{count} log lines with {text:?}"), lines, |found| *found >= count).await?;
        Ok(self.log())
    }

    /// The last lines of the log.
    pub fn log_end(&self) -> String {
        let text = self.log();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Not by a macro, because the test harness would capture the output.
            let _ =
                writeln!(std::io::stderr(), "the end of the log of {}:\n{}", self.setup.name, self.log_end());
        }
        if let Some(mut child) = self.process.take() {
            // The process may already have ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Whether all threads of a process are stopped by a signal. `threads` is their folder below `/proc`.
fn all_stopped(threads: &str) -> Result<bool> {
    for thread in std::fs::read_dir(threads)? {
        // A thread that has just ended has no state any more.
        let Ok(state) = std::fs::read_to_string(thread?.path().join("stat")) else { continue };
        // The name before the state may have any characters, also parentheses.
        if !state.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')) {
            return Ok(false);
        }
    }
    Ok(true)
}
