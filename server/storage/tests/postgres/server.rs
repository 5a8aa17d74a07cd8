//! Starts Debian's PostgreSQL in a temporary folder, for the tests of the store and of whole nodes.

#![allow(dead_code, reason = "each test program uses a part")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a server that does not start fails the test")]

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// PostgreSQL refuses to run as root, so root runs it as `nobody`.
const NOBODY: u32 = 65_534;

/// Ends the server and deletes its folder when its standard input is closed. That also happens if the test process is killed.
const JANITOR: &str = r#"read -r _; "$1/pg_ctl" -D "$2/data" -m immediate stop; rm -rf "$2""#;

/// The folder with the programs of the newest installed PostgreSQL.
///
/// # Errors
/// The reason for skipping a test.
pub fn programs() -> Result<PathBuf, String> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let versions =
        versions.filter_map(|entry| Some((entry.file_name().to_str()?.parse::<u32>().ok()?, entry.path())));
    let newest = versions.filter(|(_, path)| path.join("bin/initdb").exists()).max();
    newest
        .map(|(_, path)| path.join("bin"))
        .ok_or_else(|| "PostgreSQL is not installed (apt install postgresql)".to_owned())
}

fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}

/// A server. Its superuser is `althing`, without a password. It ends with this value.
#[derive(Debug)]
pub struct Server {
    folder: PathBuf,
    address: SocketAddr,
    janitor: Child,
    databases: AtomicU32,
}

impl Server {
    /// Creates and starts a server on 127.0.0.1. `settings` are lines of `postgresql.conf`.
    #[must_use]
    pub fn start(settings: &[&str]) -> Server {
        Server::start_on(Ipv4Addr::LOCALHOST.into(), settings)
    }

    /// Like [`start`](Self::start), on another address. All hosts of its network may log in.
    #[must_use]
    pub fn start_on(address: IpAddr, settings: &[&str]) -> Server {
        let mut server = Server::empty(address);
        server.run(
            "initdb",
            &["-D", "data", "-U", "althing", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"],
        );
        server.configure(&[&format!("listen_addresses = '{address}'"), "unix_socket_directories = ''"]);
        // So a killed server leaves nothing in /dev/shm.
        server.configure(&["dynamic_shared_memory_type = mmap"]);
        if !address.is_loopback() {
            server.write("pg_hba.conf", "host all all samenet trust\nhost replication all samenet trust\n");
        }
        server.configure(settings);
        server.start_on_free_port();
        server
    }

    /// Copies this server, and starts the copy as its standby with this `application_name`.
    #[must_use]
    pub fn standby(&self, name: &str) -> Server {
        let mut standby = Server::empty(self.address.ip());
        let primary = format!("{}?application_name={name}", self.url("postgres"));
        standby.run("pg_basebackup", &["-D", "data", "-d", &primary, "-R", "--checkpoint=fast", "--no-sync"]);
        standby.start_on_free_port();
        standby
    }

    /// The address on which it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The port of that address.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// The log of all starts so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// The data directory.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// The URL of a database.
    #[must_use]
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
        self.run("psql", &["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", &self.url(database), "-c", sql])
            .trim_end()
            .to_owned()
    }

    /// Writes a file into the data directory that only the server can read.
    pub fn write(&self, name: &str, content: &str) {
        let path = self.dir().join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        give_away(&path);
    }

    /// Kills all processes of the server with SIGKILL, and waits until they have ended.
    pub fn kill(&mut self) {
        let lock_file = self.dir().join("postmaster.pid");
        let lock = fs::read_to_string(&lock_file).unwrap();
        let postmaster: u32 = lock.lines().next().unwrap().parse().unwrap();
        // Each child has a process group of its own. A stopped postmaster starts no further one.
        signal("STOP", &[postmaster]);
        wait_until(|| Process::of(postmaster).is_none_or(|process| process.state == 'T'));
        let all =
            fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let is_child = |id: &u32| Process::of(*id).is_some_and(|process| process.parent == postmaster);
        let processes: Vec<u32> = all.filter(is_child).chain([postmaster]).collect();
        signal("KILL", &processes);
        wait_until(|| processes.iter().all(|id| Process::of(*id).is_none_or(|process| process.state == 'Z')));
        // The next start would take a zombie for a server that runs.
        fs::remove_file(lock_file).unwrap();
        // The seventh line has key and ID of a segment of shared memory, which stays if the server never starts again.
        let segment = lock.lines().nth(6).and_then(|line| line.split_whitespace().nth(1)).unwrap();
        assert!(Command::new("ipcrm").args(["-m", segment]).status().unwrap().success());
    }

    /// Starts the server again after [`kill`](Self::kill).
    pub fn restart(&mut self) {
        self.try_start().unwrap_or_else(|error| panic!("{error}"));
    }

    /// Makes a standby the primary.
    pub fn promote(&self) {
        self.run("pg_ctl", &["-D", "data", "promote"]);
    }

    fn empty(address: IpAddr) -> Server {
        let folder = tempfile::Builder::new().prefix("althing-postgres-").tempdir().unwrap().keep();
        give_away(&folder);
        let mut janitor = command(Path::new("/bin/sh"), Path::new("/"));
        janitor.args(["-c", JANITOR, "sh"]).arg(programs().unwrap()).arg(&folder);
        // In a group of its own, so that it outlives Ctrl-C.
        janitor.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let address = SocketAddr::new(address, 0);
        Server { folder, address, janitor: janitor.spawn().unwrap(), databases: AtomicU32::new(0) }
    }

    fn configure(&self, lines: &[&str]) {
        let mut file = fs::OpenOptions::new().append(true).open(self.dir().join("postgresql.conf")).unwrap();
        writeln!(file, "{}", lines.join("\n")).unwrap();
    }

    /// The port is below those of outgoing connections, so it stays free while the server is down.
    fn start_on_free_port(&mut self) {
        let ports = (0_u32..).map(|attempt| 10_000 + (RandomState::new().hash_one(attempt) % 10_000) as u16);
        let (address, mut result) = (self.address.ip(), Ok(()));
        for port in ports.filter(|port| TcpListener::bind((address, *port)).is_ok()).take(3) {
            self.address.set_port(port);
            self.configure(&[&format!("port = {port}")]);
            result = self.try_start();
            if result.is_ok() {
                break;
            }
        }
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    fn try_start(&self) -> Result<(), String> {
        let started = self.try_run("pg_ctl", &["-D", "data", "-l", "log", "start"]).map(drop);
        started.map_err(|error| format!("{error}\n{}", self.log()))
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        self.try_run(program, arguments).unwrap_or_else(|error| panic!("{error}"))
    }

    fn try_run(&self, program: &str, arguments: &[&str]) -> Result<String, String> {
        let output = command(&programs()?.join(program), &self.folder).args(arguments).output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(format!("{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr))),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ended = self.janitor.wait();
    }
}

/// Two fields of `/proc/ID/stat`.
struct Process {
    state: char,
    parent: u32,
}

impl Process {
    fn of(id: u32) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        Some(Process { state: fields.next()?.chars().next()?, parent: fields.next()?.parse().ok()? })
    }
}

fn signal(name: &str, processes: &[u32]) {
    let mut kill = Command::new("kill");
    kill.arg(format!("-{name}")).args(processes.iter().map(u32::to_string));
    assert!(kill.status().unwrap().success(), "kill -{name} has failed");
}

fn wait_until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(60), "a process of the server ignores its signal");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A command without the `PG` variables of the user, which could name another server.
fn command(program: &Path, folder: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(folder).env_clear().env("PATH", "/usr/bin:/bin");
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

fn give_away(path: &Path) {
    if is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
}
