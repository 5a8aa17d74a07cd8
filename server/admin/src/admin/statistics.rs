//! Requests for the statistics of the nodes.

use super::protocol::Answer;
use crate::operations::server::{GetStatistics, ListTopAccounts};
use crate::operations::{Caller, Error, Operations};

/// Returns the statistics of all nodes.
pub(super) async fn of_nodes(operations: &Operations) -> Result<Answer, Error> {
    operations.run(&Caller::operator(), GetStatistics {}).await.map(Answer::Statistics)
}

/// Returns the accounts that cost most on this node.
pub(super) async fn top_accounts(operations: &Operations) -> Result<Answer, Error> {
    operations.run(&Caller::operator(), ListTopAccounts {}).await.map(Answer::TopAccounts)
}
