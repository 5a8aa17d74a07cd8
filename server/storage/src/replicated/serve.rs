//! How a node answers requests of other nodes. Without a replica it refuses reads and never forwards them, so a request
//! cannot circulate.

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::super::{Command, Query, Reply, StorageError};
use super::Replicated;

impl Replicated {
    /// Answers a query of another node from the rows of this node.
    ///
    /// # Errors
    /// The reason, as a text for the log of the other node. That node asks another replica.
    pub async fn answer_read(&self, query: Bytes) -> Result<Bytes, String> {
        self.check_open().map_err(text)?;
        let query = Query::decode(&query).map_err(|error| format!("the query cannot be read: {error}"))?;
        let rows = self.replica().ok_or("the node holds no replica of the store")?;
        let deadline = Instant::now() + self.deadlines.read;
        let answer = timeout_at(deadline, self.read_here(rows, &query));
        let answer = answer.await.map_err(|_| "the store did not answer in time")?.map_err(text)?;
        answer.encode().map_err(|error| format!("the response to {} is too large: {error}", query.name()))
    }

    /// Makes a change for a node of release 0.2.0, which proposes nothing itself unless it has a replica.
    ///
    /// # Errors
    /// Nothing was written. The reason is a text for the log of the other node, which asks another replica. If it is
    /// unknown whether the change was made, this is no error: the reply is [`Reply::Lost`].
    pub(crate) async fn answer_write(&self, command: Bytes) -> Result<Bytes, String> {
        self.check_open().map_err(text)?;
        let command =
            Command::decode(&command).map_err(|error| format!("the change cannot be read: {error}"))?;
        let written = match command.check() {
            Ok(()) => self.write_until(command, false, Instant::now() + self.deadlines.serving).await,
            Err(error) => Err(error),
        };
        let reply = match written {
            Ok(reply) => reply,
            Err(error) => Reply::of(&error).ok_or_else(|| text(error))?,
        };
        // A reply is much smaller than the limit. If it was too large, the change would have been made nevertheless.
        reply.encode().or_else(|_| Reply::Lost(()).encode()).map_err(|error| error.to_string())
    }
}

fn text(error: StorageError) -> String {
    error.to_string()
}
