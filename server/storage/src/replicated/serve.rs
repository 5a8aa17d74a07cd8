//! How a node answers reads of other nodes. Without a replica it refuses them and never forwards them, so a request
//! cannot circulate.

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::super::{Query, StorageError};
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
}

fn text(error: StorageError) -> String {
    error.to_string()
}
