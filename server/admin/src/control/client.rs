//! The client of the admin socket and the admin port, for the command line.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::line;
use super::protocol::{
    ANSWER_BYTES, Answer, REQUEST_BYTES, ROOM_ANSWER_BYTES, Request, SOCKET, TIMED_OUT, UNKNOWN_OPERATION,
};
use super::short_path::ShortPath;
use crate::operations::Operation;
use crate::operations::server::ListServers;
use crate::operations::values::Page;

/// Timeout for an answer. It is longer than the node's own timeout for a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);

/// The error if the node's answer belongs to another request.
pub const OTHER_ANSWER: &str = "the node's response does not match the request";

/// The error if the node does not know an operation.
const OLDER_RELEASE: &str =
    "the running server is an older release that does not support this command: restart the server";

/// A stream of bytes in both directions: a Unix socket, TCP or TLS.
pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug> Transport for T {}

/// The node has responded with a failure, so the connection can still be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RequestFailed(String);

impl RequestFailed {
    /// Whether the node has stopped waiting for the result. The change may still happen.
    pub fn is_timeout(&self) -> bool {
        self.0.starts_with(TIMED_OUT)
    }
}

/// A request does not fit into [`REQUEST_BYTES`], with its line break.
#[derive(Debug, thiserror::Error)]
#[error("the input is too large, so nothing was sent: a request to the node is limited to {} MiB", REQUEST_BYTES >> 20)]
pub struct RequestTooLarge;

/// A connection to a running node.
#[derive(Debug)]
pub struct AdminClient {
    stream: BufReader<Box<dyn Transport>>,
}

impl AdminClient {
    /// Uses an open connection.
    pub(super) fn over(transport: impl Transport + 'static) -> Self {
        AdminClient { stream: BufReader::new(Box::new(transport)) }
    }

    /// Connects to the node whose `node.data_dir` is `dir`. Returns `None` if no node runs there.
    ///
    /// # Errors
    /// The socket exists, but cannot be used.
    pub async fn connect(dir: &Path) -> anyhow::Result<Option<Self>> {
        Self::connect_to(&dir.join(SOCKET)).await
    }

    /// Connects to the socket at `path`. Returns `None` if no node listens on it.
    ///
    /// # Errors
    /// See [`AdminClient::connect`].
    pub async fn connect_to(path: &Path) -> anyhow::Result<Option<Self>> {
        let connected = match ShortPath::to(path) {
            Ok(short) => UnixStream::connect(short.path()).await,
            Err(error) if path.exists() => {
                let context =
                    format!("the path {} is too long: set TMPDIR to a writable directory", path.display());
                return Err(error).context(context);
            }
            Err(_) => return Ok(None),
        };
        match connected {
            Ok(stream) => Ok(Some(AdminClient::over(stream))),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| {
                format!(
                    "the admin socket {} cannot be used; run the command as the node's own user",
                    path.display()
                )
            }),
        }
    }

    /// Performs the operation `O`.
    ///
    /// # Errors
    /// See [`ask`](Self::ask).
    pub async fn run<O>(&mut self, input: serde_json::Value) -> anyhow::Result<O::Output>
    where
        O: Operation<Output: DeserializeOwned>,
    {
        let request = Request::operation::<O>(input);
        let Answer::Operation { output } = self.ask(&request).await? else { bail!(OTHER_ANSWER) };
        serde_json::from_value(output).context("the node's response is from a different release")
    }

    /// Returns the items of all pages of the operation `O`. `input` is an object with its fields other than `after`.
    ///
    /// # Errors
    /// See [`ask`](Self::ask).
    pub async fn list<O, T>(&mut self, mut input: serde_json::Value) -> anyhow::Result<Vec<T>>
    where
        O: Operation<Output = Page<T>>,
        T: DeserializeOwned,
    {
        let mut items = Vec::new();
        loop {
            let page = self.run::<O>(input.clone()).await?;
            items.extend(page.items);
            let Some(next) = page.next else { return Ok(items) };
            input["after"] = next.into();
        }
    }

    /// Sends a request and waits for the answer.
    ///
    /// # Errors
    /// The request is too large; or the node reports a failure, does not answer in time, or ends before it answers.
    pub async fn ask(&mut self, request: &Request) -> anyhow::Result<Answer> {
        let limit = match request {
            Request::RoomShow { .. } | Request::StoreQuery { .. } => ROOM_ANSWER_BYTES,
            Request::Operation { name, .. } if name == ListServers::SPEC.name => ROOM_ANSWER_BYTES,
            _ => ANSWER_BYTES,
        };
        self.ask_encoded(serde_json::to_vec(request)?, limit).await
    }

    /// As [`ask`](Self::ask), for a request in JSON and a response of at most `limit` bytes.
    pub async fn ask_encoded(&mut self, request: Vec<u8>, limit: usize) -> anyhow::Result<Answer> {
        // The node would close the connection in the middle of the request, and the command would see only a broken pipe.
        ensure!(request.len() < REQUEST_BYTES, RequestTooLarge);

        let answer = timeout(ANSWER_TIMEOUT, async {
            line::write(&mut self.stream, request).await?;
            line::read(&mut self.stream, limit).await
        });
        let answer =
            answer.await.context("the node is not responding")?.context("the node is not responding")?;
        let answer = answer.context("the node stopped before it responded")?;
        match serde_json::from_slice(&answer).context("the node's response is from a different release")? {
            Answer::Failed { reason } if reason.starts_with(UNKNOWN_OPERATION) => bail!(OLDER_RELEASE),
            Answer::Failed { reason } => Err(RequestFailed(reason).into()),
            answer => Ok(answer),
        }
    }
}
