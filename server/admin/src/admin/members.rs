//! Answers the requests that change the members. Each returns within seconds, and the command line repeats it until it is done.

use std::sync::Arc;

use anyhow::Context;

use althing_cluster::cluster::Cluster;

use super::protocol::Answer;
use crate::database::Database;
use crate::drain::Drain;
use crate::operations::server::{DrainNode, RemoveNode, SetReplicas};
use crate::operations::values::Progress;
use crate::operations::{Caller, Error, Operation, Operations};

/// The parts of a node that these requests need.
#[derive(Debug, Clone, Default)]
pub struct Members {
    /// `None` for a single server.
    pub cluster: Option<Arc<Cluster>>,
    /// `None` unless the store is PostgreSQL.
    pub database: Option<Arc<Database>>,
    /// The stage of the node.
    pub drain: Drain,
}

impl Members {
    /// The database, for a request that needs one.
    pub(super) fn database(&self) -> anyhow::Result<&Arc<Database>> {
        self.database.as_ref().context("this server has no database: storage.backend is not \"postgres\"")
    }

    /// Says what a recovery from this node would do, and begins it if it is confirmed.
    pub(super) async fn recover(&self, is_confirmed: bool) -> anyhow::Result<Answer> {
        let cluster =
            self.cluster.as_ref().context("this node is a single server: cluster.enabled is false")?;
        if !is_confirmed {
            return Ok(Answer::Recovery(cluster.survey_recovery().await?));
        }
        let survey = cluster.begin_recovery().await?;
        tracing::warn!("recovery of the cluster begun by an operator: this node starts again");
        Ok(Answer::Recovery(survey))
    }
}

/// Removes the member with this ID.
pub(super) async fn remove(operations: &Operations, id: String) -> Result<Answer, Error> {
    advance(operations, RemoveNode { id }).await
}

/// Sets the number of replicas.
pub(super) async fn set_replicas(operations: &Operations, replicas: u8) -> Result<Answer, Error> {
    advance(operations, SetReplicas { replicas }).await
}

/// Asks for the permission to stop, and begins to drain the node when it has it.
pub(super) async fn drain(operations: &Operations) -> Result<Answer, Error> {
    advance(operations, DrainNode {}).await
}

async fn advance(
    operations: &Operations,
    operation: impl Operation<Output = Progress>,
) -> Result<Answer, Error> {
    let Progress { waiting_for } = operations.run(&Caller::operator(), operation).await?;
    Ok(Answer::Progress { waiting_for })
}
