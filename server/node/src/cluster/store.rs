//! Access to the store between nodes: sends queries to other nodes, and answers their requests.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use althing_base::metrics::ClusterMetrics;
use althing_cluster::link::Links;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadStore;
use althing_storage::replicated::{RemoteStore, Replicated};

use crate::tasks::StoreServer;

/// Timeout for an answer. It is longer than the timeout that the other node has for the request.
const DEADLINE: Duration = Duration::from_secs(10);

/// The stores of other nodes, reached over the links.
pub(crate) struct LinkStore {
    pub(crate) links: Arc<Links>,
    pub(crate) metrics: ClusterMetrics,
}

#[async_trait]
impl RemoteStore for LinkStore {
    async fn read(&self, node: NodeId, query: Bytes) -> Result<Bytes, String> {
        self.links.request(node, ReadStore { query }, DEADLINE).await.map_err(|error| error.to_string())
    }

    fn record_read(&self, kind: &'static str) {
        self.metrics.record_remote_read(kind);
    }
}

/// Answers other nodes as soon as the store is open. The store needs the cluster, and the cluster needs this value.
#[derive(Default)]
pub(crate) struct StoreSlot(OnceLock<Arc<Replicated>>);

impl StoreSlot {
    pub(crate) fn set(&self, store: Arc<Replicated>) {
        // There is one store, so a second call changes nothing.
        let _ = self.0.set(store);
    }

    fn get(&self) -> Result<&Arc<Replicated>, String> {
        self.0.get().ok_or_else(|| "the node is starting".to_owned())
    }
}

#[async_trait]
impl StoreServer for StoreSlot {
    async fn read(&self, query: Bytes) -> Result<Bytes, String> {
        self.get()?.answer_read(query).await
    }
}
