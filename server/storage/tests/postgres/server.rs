//! A server of PostgreSQL for the tests of the store and of whole nodes. The script `tests/support/postgres` runs it.

#![allow(dead_code, reason = "each test program uses a part")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a server that does not start fails the test")]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// The folder with the programs of the newest installed PostgreSQL.
///
/// # Errors
/// The reason for skipping a test.
pub fn programs() -> Result<PathBuf, String> {
    output(launcher().arg("programs"), "").map(PathBuf::from)
}

/// The statements for a new database: none, or the manual's partitions with `ALTHING_TEST_PARTITIONS=1`.
pub(crate) fn layout() -> String {
    output(launcher().arg("layout"), "").unwrap()
}

/// A server. Its superuser is `althing`, without a password. It ends with this value.
#[derive(Debug)]
pub struct Server {
    folder: PathBuf,
    address: SocketAddr,
    /// Stops the server and deletes the folder when its standard input is closed, also if the test is killed.
    guard: Child,
    databases: AtomicU32,
}

impl Server {
    /// Creates and starts a server on 127.0.0.1. `settings` are lines of `postgresql.conf`.
    pub fn start(settings: &[&str]) -> Server {
        Server::start_on(Ipv4Addr::LOCALHOST.into(), settings)
    }

    /// Like [`start`](Self::start), on another address. All hosts of its network may log in.
    pub fn start_on(address: IpAddr, settings: &[&str]) -> Server {
        let mut server = Server::empty(address);
        // So a killed server leaves nothing in /dev/shm.
        server.launch("create", &[&["dynamic_shared_memory_type = mmap"], settings].concat());
        server.start_on_free_port();
        server
    }

    /// Copies this server, and starts the copy as its standby with this `application_name`.
    pub fn standby(&self, name: &str) -> Server {
        let mut standby = Server::empty(self.address.ip());
        let primary = format!("{}?application_name={name}", self.url("postgres"));
        standby.launch("standby", &[&primary]);
        standby.start_on_free_port();
        standby
    }

    /// The address on which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The port of that address.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// The log of all starts so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// The data directory.
    pub fn dir(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// The URL of a database.
    pub fn url(&self, database: &str) -> String {
        format!("postgresql://althing@{}/{database}", self.address)
    }

    /// Creates an empty database, and returns its name.
    pub fn create_database(&self) -> String {
        let name = format!("test_{}_{}", self.port(), self.databases.fetch_add(1, Ordering::Relaxed));
        self.sql("postgres", &format!("CREATE DATABASE {name}"));
        name
    }

    /// Runs statements, and returns their rows as `psql -At` prints them.
    pub fn sql(&self, database: &str, sql: &str) -> String {
        self.launch("run", &["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-d", &self.url(database), "-c", sql])
    }

    /// Writes a file into the data directory that only the server can read.
    pub fn write(&self, name: &str, content: &str) {
        output(launcher().arg("write").arg(&self.folder).arg(name), content).unwrap();
    }

    /// Kills all processes of the server with SIGKILL, and waits until they have ended.
    pub fn kill(&mut self) {
        self.launch("kill", &[]);
    }

    /// Starts the server again after [`kill`](Self::kill).
    pub fn restart(&mut self) {
        self.launch("start", &[&self.address.ip().to_string(), &self.port().to_string()]);
    }

    /// Makes a standby the primary.
    pub fn promote(&self) {
        self.launch("run", &["pg_ctl", "promote"]);
    }

    fn empty(address: IpAddr) -> Server {
        let mut command = launcher();
        // In a group of its own, so that it outlives a signal to the group of the test.
        command
            .arg("folder")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut guard = command.spawn().unwrap();
        let folder = BufReader::new(guard.stdout.take().unwrap()).lines().next();
        let folder =
            folder.unwrap_or_else(|| panic!("no folder for a server: {:?}", programs())).unwrap().into();
        Server { folder, address: SocketAddr::new(address, 0), guard, databases: AtomicU32::new(0) }
    }

    fn start_on_free_port(&mut self) {
        let port = self.launch("start", &[&self.address.ip().to_string()]);
        self.address.set_port(port.parse().unwrap());
    }

    /// Runs a command of the script for this server, and returns its output.
    fn launch(&self, command: &str, arguments: &[&str]) -> String {
        output(launcher().arg(command).arg(&self.folder).args(arguments), "")
            .unwrap_or_else(|error| panic!("{command} {arguments:?}: {error}"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ended = self.guard.wait();
    }
}

/// The script `tests/support/postgres` of the workspace. Two crates include this file, at different depths.
fn launcher() -> Command {
    let folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    Command::new(
        folders.map(|folder| folder.join("tests/support/postgres")).find(|path| path.is_file()).unwrap(),
    )
}

/// The standard output of a command that succeeds, or else its standard error.
fn output(command: &mut Command, input: &str) -> Result<String, String> {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
