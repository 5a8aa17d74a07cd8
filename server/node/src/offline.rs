//! Answers requests about accounts for a single server that is not running, with the operations of a running one.

use std::sync::Arc;

use prometheus::Registry as MetricsRegistry;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::{NodeAdmin, status};
use althing_base::config::{Config, Upload};
use althing_base::metrics::NodeMetrics;
use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::LocalRoutes;
use althing_engine::assembly::NodeParts;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::requests::{Batch, LocalRooms, Refusals, Request as RoomRequest};
use althing_modules::REGISTRY;
use althing_storage::Storage;

use crate::stop;
use crate::tasks::NodeExecutor;

/// A node around an open store, without sockets, sessions and periodic tasks.
pub struct OfflineAdmin(NodeAdmin, Arc<NodeContext>);

impl OfflineAdmin {
    /// Creates the node. It must be called in a runtime.
    ///
    /// # Errors
    /// A file of a source of accounts cannot be used.
    pub fn new(config: &Config, storage: Storage) -> anyhow::Result<Self> {
        // Nothing leaves this process, and the secrets of other services need not be readable.
        let config = Config {
            components: Default::default(),
            federation: Default::default(),
            services: Default::default(),
            upload: Upload { directory: config.upload.directory.clone(), ..Upload::default() },
            ..config.clone()
        };

        let node_id = NodeId::new(1);
        let executor = NodeExecutor::new(None);
        let mut context = NodeContext::new(NodeParts {
            metrics: NodeMetrics::register(&MetricsRegistry::new(), &config.node.name)?,
            config,
            node_id,
            storage,
            routes: Arc::new(LocalRoutes::new(node_id, Incarnation(1))),
            lease: Lease::always(),
            links: Arc::new(Links::alone(node_id, Incarnation(1), Arc::clone(&executor) as Arc<_>)),
            runtime: tokio::runtime::Handle::current(),
            // Only logins use it.
            decoy_secret: [0; 32],
            tls: None,
            modules: REGISTRY,
        })?;

        crate::add_state(&mut context)?;
        althing_plugins::add_offline_state(&mut context);
        // No room is started: each one reads its rows when the server runs it.
        context.add_state(LocalRooms(|_, batch| Box::pin(std::future::ready(Some(refuse_changes(&batch))))));

        let context = Arc::new(context);
        executor.set_node(&context);
        Ok(OfflineAdmin(NodeAdmin::new(Arc::clone(&context), status::single(&context), None), context))
    }

    /// Answers a request. Afterwards the store can be closed.
    ///
    /// # Errors
    /// The request has failed.
    pub async fn ask(&self, request: Request) -> anyhow::Result<Answer> {
        let answer = self.0.answer_offline(request).await;
        stop::wait_for_background_jobs(&self.1).await;
        answer
    }
}

/// Without a refusal, an operator's change of a room would count as made.
fn refuse_changes(batch: &Batch) -> Refusals {
    let changes =
        batch.requests.iter().filter(|(_, request)| matches!(request.content(), RoomRequest::Operator(_)));
    changes.map(|(number, _)| (*number, "changing a room requires a running server".to_owned())).collect()
}
