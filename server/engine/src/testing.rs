//! A node for unit tests, also those of the crates above this one.
#![allow(clippy::unwrap_used, clippy::missing_panics_doc, reason = "only tests use this")]

use std::sync::Arc;

use async_trait::async_trait;
use prometheus::Registry as MetricsRegistry;
use tokio::sync::Semaphore;

use althing_base::config::Config;
use althing_base::metrics::{NodeMetrics, Waiting};
use althing_cluster::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::LocalRoutes;
use althing_cluster::task::ClusterTask;
use althing_proto::jid::BareJid;
use althing_proto::sasl::{Credentials, ScramKeys};
use althing_proto::time::Timestamp;
use althing_storage::{Account, CreateAccount, Storage};

use crate::assembly::NodeParts;
use crate::core::context::NodeContext;
use crate::core::module::Module;
use crate::session::admission::Admission;

/// Creates a node without modules. See [`context_with`].
pub fn context() -> NodeContext {
    context_with(&[], Arc::new(NoTasks))
}

/// Creates a node with storage in memory, the domain `localhost` and no sockets. Tests can replace its fields before they share it.
pub fn context_with(modules: &'static [&'static dyn Module], tasks: Arc<dyn TaskExecutor>) -> NodeContext {
    let node_id = NodeId::new(1);
    let parts = NodeParts {
        config: Config::default(),
        node_id,
        storage: Storage::memory(),
        routes: Arc::new(LocalRoutes::new(node_id, Incarnation(1))),
        lease: Lease::always(),
        links: Arc::new(Links::alone(node_id, Incarnation(1), tasks)),
        runtime: tokio::runtime::Handle::current(),
        metrics: NodeMetrics::register(&MetricsRegistry::new(), "test").unwrap(),
        decoy_secret: [7; 32],
        tls: None,
        modules,
    };
    let mut context = NodeContext::new(parts).unwrap();
    context.hashing = Semaphore::new(1);
    context.add_state(Admission::new(1, 1, Waiting::for_tests()));
    context
}

/// Refuses all tasks.
pub struct NoTasks;

#[async_trait]
impl TaskExecutor for NoTasks {
    async fn execute(&self, _: TaskSource, _: ClusterTask) -> Result<Begun, TaskRefusal> {
        Err(TaskRefusal::Failed("this node executes no tasks".to_owned()))
    }
}

impl NodeContext {
    /// Creates an account for `user`. No password is valid for it.
    pub async fn has_account(&self, user: &BareJid) {
        let keys = || ScramKeys { iterations: 4096, salt: vec![1], stored_key: vec![2], server_key: vec![3] };
        let credentials = Credentials { sha1: keys(), sha256: keys(), sha512: keys() };
        let account = Account { credentials, created: Timestamp::from_millis(0) };
        self.storage.run(CreateAccount { user: user.clone(), account }).await.unwrap();
    }

    /// Changes the configuration of a node that has no sessions yet.
    pub fn configure(&self, change: impl FnOnce(&mut Config)) {
        let mut config = Config::clone(&self.config());
        change(&mut config);
        self.set_config(Arc::new(config));
    }
}
