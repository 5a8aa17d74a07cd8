//! The admin socket: a Unix socket in the data directory. Only users who can read the secrets there can open it.
//!
//! Limits: 16 connections, and further ones wait in the kernel; 3 MiB for a request, and after a longer one the connection ends
//! with an error; 30 s for a request; 10 minutes without a request.

use std::fs;
use std::fs::Permissions;
use std::io::{Error, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::io::BufReader;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{Instrument, info_span};

use althing_cluster::incidents::{Incident, Incidents};
use althing_cluster::supervisor::Supervisor;

use super::backend::AdminBackend;
use super::client::Transport;
use super::protocol::{Answer, REQUEST_BYTES, Request, SOCKET, TIMED_OUT};
use super::short_path::ShortPath;
use super::{line, operator};
use crate::operations::OPERATOR_NAME;

/// Maximum number of connections at the same time.
const CONNECTIONS: usize = 16;
/// Timeout for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a connection may be silent, or not read its answer. The operator may be typing a password.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);

/// An open admin socket. Dropping it closes the socket and removes its file.
#[derive(Debug)]
pub struct AdminSocket {
    path: PathBuf,
    accepting: tokio::task::JoinHandle<()>,
}

impl AdminSocket {
    /// Opens the socket in `dir` with mode 0600. Replaces a socket that was left by a crash. Must be called in an actix system or
    /// a tokio `LocalSet`. A panic of the listener is reported to `supervisor`.
    ///
    /// # Errors
    /// Another node answers on the socket, or the system reports an error.
    pub fn open(dir: &Path, backend: Arc<dyn AdminBackend>, supervisor: &Supervisor) -> anyhow::Result<Self> {
        let path = dir.join(SOCKET);
        let listener = bind(&path).with_context(|| format!("the admin socket {}", path.display()))?;
        let task =
            supervisor.critical("admin_socket", accept(listener, backend, supervisor.incidents().clone()));
        Ok(AdminSocket { path, accepting: tokio::task::spawn_local(task) })
    }

    /// The socket's file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        self.accepting.abort();
        if let Err(error) = fs::remove_file(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove the admin socket file");
        }
    }
}

/// Creates the socket under a temporary name, sets its permissions, and only then listens and renames it. So nobody can connect
/// before the permissions are set, and an old socket is replaced atomically.
fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    let short = ShortPath::to(path).context(
        "its path is too long: choose a shorter node.data_dir, or set TMPDIR to a writable directory",
    )?;
    let path = short.path();
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        bail!("another node is listening on it; two nodes cannot share node.data_dir");
    }
    let fresh = path.with_extension("new");
    match fs::remove_file(&fresh) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let address = SockAddr::unix(&fresh)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&address)?;
    fs::set_permissions(&fresh, Permissions::from_mode(0o600))?;
    socket.listen(64)?;
    socket.set_nonblocking(true)?;
    fs::rename(&fresh, path)?;
    Ok(UnixListener::from_std(socket.into())?)
}

async fn accept(listener: UnixListener, backend: Arc<dyn AdminBackend>, incidents: Incidents) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    // When this task ends, the set is dropped, which closes the connections.
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let accepted = listener.accept().await;
        incidents.update(Incident::Listener, "admin.sock", accepted.as_ref().err());

        match accepted {
            Ok((stream, _)) => {
                let backend = Arc::clone(&backend);
                connections.spawn(async move {
                    let _permit = permit;
                    let by = operator::name(&stream).await;
                    let serving =
                        serve_connection(stream, &*backend).instrument(info_span!("request", by = %by));
                    if let Err(error) = OPERATOR_NAME.scope(by, serving).await {
                        tracing::debug!(%error, "a connection to the admin socket ended");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections on the admin socket; retrying");
                // There are no free file descriptors. Retrying at once would not help.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Answers the requests of one connection until it ends.
pub(super) async fn serve_connection(
    stream: impl Transport,
    backend: &dyn AdminBackend,
) -> std::io::Result<()> {
    let idle_error = |_| Error::from(ErrorKind::TimedOut);
    let mut stream = BufReader::new(stream);
    let mut backup_guard = BackupGuard { backend, backup: None };

    loop {
        let request =
            match timeout(IDLE_TIMEOUT, line::read(&mut stream, REQUEST_BYTES)).await.map_err(idle_error)? {
                Ok(Some(request)) => request,
                Ok(None) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    let answer = failed(format!("the request is too long: {error}"));
                    timeout(IDLE_TIMEOUT, line::write(&mut stream, encode(&answer)?))
                        .await
                        .map_err(idle_error)??;
                    return Ok(());
                }
                Err(error) => return Err(error),
            };

        let answer = match serde_json::from_slice::<Request>(&request) {
            Ok(request) => {
                if let Request::BackupBegin { id } = request {
                    backup_guard.backup = Some(id);
                }
                timeout(REQUEST_TIMEOUT, backend.answer(request)).await.unwrap_or_else(|_| timed_out())
            }
            Err(_) => not_understood(&request),
        };
        timeout(IDLE_TIMEOUT, line::write(&mut stream, encode(&answer)?)).await.map_err(idle_error)??;
    }
}

/// Reports that a backup is abandoned when the connection that began it ends.
struct BackupGuard<'a> {
    backend: &'a dyn AdminBackend,
    backup: Option<u64>,
}

impl Drop for BackupGuard<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.backup {
            self.backend.abandon_backup(id);
        }
    }
}

fn failed(reason: String) -> Answer {
    Answer::Failed { reason }
}

fn timed_out() -> Answer {
    let seconds = REQUEST_TIMEOUT.as_secs();
    failed(format!(
        "{TIMED_OUT} {seconds} s; it may still happen. `althing cluster status` says what is missing"
    ))
}

/// The answer to a line that is not a [`Request`]. Later releases add operations, not kinds of requests, so the command is the
/// older side.
fn not_understood(line: &[u8]) -> Answer {
    #[derive(Deserialize)]
    struct Kind {
        request: String,
    }

    failed(match serde_json::from_slice(line) {
        Ok(Kind { request }) => format!(
            "the node does not understand the request {request}: upgrade this command to the node's release, {}",
            env!("CARGO_PKG_VERSION")
        ),
        Err(error) => format!("the request is malformed: {error}"),
    })
}

fn encode(answer: &Answer) -> std::io::Result<Vec<u8>> {
    serde_json::to_vec(answer).map_err(Error::from)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;
    use crate::control::client::AdminClient;

    /// Answers with the address in the request, and records abandoned backups.
    #[derive(Default)]
    struct Echo(parking_lot::Mutex<Vec<u64>>);

    #[async_trait]
    impl AdminBackend for Echo {
        async fn answer(&self, request: Request) -> Answer {
            match request {
                Request::Route { jid } => failed(jid),
                _ => Answer::Done { changed: false },
            }
        }

        fn abandon_backup(&self, id: u64) {
            self.0.lock().push(id);
        }
    }

    fn with_socket<F: Future<Output = ()>>(work: impl FnOnce(PathBuf, AdminSocket) -> F) {
        let dir = tempfile::tempdir().unwrap();
        actix_rt::System::new().block_on(async {
            let socket =
                AdminSocket::open(dir.path(), Arc::new(Echo::default()), &Supervisor::default()).unwrap();
            work(dir.path().to_owned(), socket).await;
        });
    }

    #[test]
    fn several_connections_ask_and_only_the_owner_may() {
        with_socket(|dir, socket| async move {
            let mode = fs::metadata(socket.path()).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            let mut one = AdminClient::connect(&dir).await.unwrap().unwrap();
            let mut two = AdminClient::connect(&dir).await.unwrap().unwrap();
            for turn in 0..3 {
                let client = if turn == 1 { &mut two } else { &mut one };
                let error = client.ask(&Request::Route { jid: "a@b".into() }).await.unwrap_err();
                assert_eq!(error.to_string(), "a@b");
                let answer = client.ask(&Request::ClusterStatus).await.unwrap();
                assert_eq!(answer, Answer::Done { changed: false });
            }
        });
    }

    #[test]
    fn a_backup_is_left_when_the_connection_that_began_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        actix_rt::System::new().block_on(async {
            let echo = Arc::new(Echo::default());
            let _socket = AdminSocket::open(
                dir.path(),
                Arc::clone(&echo) as Arc<dyn AdminBackend>,
                &Supervisor::default(),
            )
            .unwrap();
            let mut one = AdminClient::connect(dir.path()).await.unwrap().unwrap();
            let mut other = AdminClient::connect(dir.path()).await.unwrap().unwrap();
            one.ask(&Request::BackupBegin { id: 7 }).await.unwrap();
            other.ask(&Request::BackupRows { id: 7 }).await.unwrap();
            drop(other);
            drop(one);
            let left = async {
                while echo.0.lock().is_empty() {
                    tokio::task::yield_now().await;
                }
            };
            timeout(REQUEST_TIMEOUT, left).await.expect("it is left");
            assert_eq!(*echo.0.lock(), [7]);
        });
    }

    #[test]
    fn the_client_recognizes_a_timeout() {
        let Answer::Failed { reason } = timed_out() else { panic!("a timeout is a failure") };
        // Nodes of 0.9.0 send the same words.
        assert!(reason.starts_with("not done within 30 s") && reason.starts_with(TIMED_OUT), "{reason}");
    }

    #[test]
    fn nonsense_is_answered_and_a_long_line_ends_the_connection() {
        with_socket(|_, socket| async move {
            let mut stream = BufReader::new(UnixStream::connect(socket.path()).await.unwrap());
            let mut answer = String::new();
            stream.write_all(b"{\"request\":\"dance.1\"}\n").await.unwrap();
            stream.read_line(&mut answer).await.unwrap();
            assert!(answer.contains("dance.1: upgrade this command"), "{answer}");
            // The command line would replace this text with the advice to restart the server.
            assert!(!answer.contains(crate::control::protocol::UNKNOWN_OPERATION), "{answer}");

            answer.clear();
            stream.write_all(b"dance\n").await.unwrap();
            stream.read_line(&mut answer).await.unwrap();
            assert!(answer.contains("the request is malformed"), "{answer}");

            // Send no more bytes than the node reads, otherwise the kernel resets the connection.
            stream.write_all(&vec![b'x'; REQUEST_BYTES]).await.unwrap();
            answer.clear();
            stream.read_line(&mut answer).await.unwrap();
            assert!(answer.contains("the request is too long"), "{answer}");
            assert_eq!(stream.read_line(&mut answer).await.unwrap(), 0);
        });
    }

    #[test]
    fn the_file_of_a_crash_is_replaced_and_a_stopped_node_leaves_none() {
        let dir = tempfile::tempdir().unwrap();
        actix_rt::System::new().block_on(async {
            // Dropping the listener leaves its file, as a crash does.
            drop(std::os::unix::net::UnixListener::bind(dir.path().join(SOCKET)).unwrap());
            assert!(AdminClient::connect(dir.path()).await.unwrap().is_none());
            let socket =
                AdminSocket::open(dir.path(), Arc::new(Echo::default()), &Supervisor::default()).unwrap();
            assert!(AdminClient::connect(dir.path()).await.unwrap().is_some());
            let second =
                AdminSocket::open(dir.path(), Arc::new(Echo::default()), &Supervisor::default()).unwrap_err();
            assert!(format!("{second:#}").contains("another node is listening"), "{second:#}");
            drop(socket);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
            assert!(AdminClient::connect(dir.path()).await.unwrap().is_none());
        });
    }

    #[test]
    fn the_socket_works_in_a_deep_folder() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(120));
        fs::create_dir(&deep).unwrap();
        actix_rt::System::new().block_on(async {
            assert!(AdminClient::connect(&deep).await.unwrap().is_none());
            let socket = AdminSocket::open(&deep, Arc::new(Echo::default()), &Supervisor::default()).unwrap();
            let mut client = AdminClient::connect(&deep).await.unwrap().unwrap();
            client.ask(&Request::BackupBegin { id: 7 }).await.unwrap();
            let second =
                AdminSocket::open(&deep, Arc::new(Echo::default()), &Supervisor::default()).unwrap_err();
            assert!(format!("{second:#}").contains("another node is listening"), "{second:#}");
            drop(socket);
            assert_eq!(fs::read_dir(&deep).unwrap().count(), 0);
        });
    }
}
