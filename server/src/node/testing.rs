//! A node for unit tests.

use std::hash::RandomState;
use std::sync::Arc;

use arc_swap::ArcSwap;
use prometheus::Registry as MetricsRegistry;
use ring::rand::SystemRandom;
use tokio::sync::{Semaphore, watch};

use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::LocalRoutes;
use althing_proto::jid::BareJid;
use althing_proto::sasl::{Credentials, ScramKeys};
use althing_proto::time::Timestamp;

use super::parts::add_state;
use super::tasks::NodeExecutor;
use crate::config::Config;
use crate::core::context::{Bounds, NodeContext, State};
use crate::core::own_requests::Requests;
use crate::core::pipeline::Registry;
use crate::core::session_handle::SessionRegistry;
use crate::metrics::{NodeMetrics, Waiting};
use crate::modules::REGISTRY;
use crate::session::admission::Admission;
use crate::storage::{Account, CreateAccount, Storage};

impl NodeContext {
    /// Creates a node for unit tests, with storage in memory, the domain `localhost` and no sockets. Tests can replace its fields
    /// before they share it.
    pub(crate) fn for_tests() -> Self {
        let config = Config::default();
        let executor = NodeExecutor::new(None);
        let metrics = NodeMetrics::register(&MetricsRegistry::new(), "test").unwrap();
        let mut state = State::default();
        add_state(&mut state, &config, &metrics, [7; 32], None).unwrap();
        state.add(Admission::new(1, 1, Waiting::for_tests()));
        NodeContext {
            node_id: NodeId::new(1),
            routes: Arc::new(LocalRoutes::new(NodeId::new(1), Incarnation(1))),
            lease: Lease::always(),
            links: Arc::new(Links::alone(NodeId::new(1), Incarnation(1), executor)),
            runtime: tokio::runtime::Handle::current(),
            seen_keys: RandomState::new(),
            started: crate::runtime::clock::now(),
            workers: std::sync::OnceLock::new(),
            records: crate::core::stream_records::Records::default(),
            stream_secret: std::sync::OnceLock::new(),
            requests: Requests::new(NodeId::new(1), crate::runtime::clock::now(), metrics.clone()),
            sessions: SessionRegistry::default(),
            modules: Registry::new(REGISTRY.iter().copied()),
            metrics,
            statistics: crate::core::statistics::Statistics::default(),
            connections: Arc::default(),
            decoy_secret: [7; 32],
            hashing: Semaphore::new(1),
            stopping: watch::Sender::new(false),
            random: SystemRandom::new(),
            state,
            storage: Storage::memory(),
            bounds: Bounds::new(&config.limits),
            config: ArcSwap::from_pointee(config),
        }
    }

    /// Creates an account for `user`. No password is valid for it.
    pub(crate) async fn has_account(&self, user: &BareJid) {
        let keys = || ScramKeys { iterations: 4096, salt: vec![1], stored_key: vec![2], server_key: vec![3] };
        let credentials = Credentials { sha1: keys(), sha256: keys(), sha512: keys() };
        let account = Account { credentials, created: Timestamp::from_millis(0) };
        self.storage.run(CreateAccount { user: user.clone(), account }).await.unwrap();
    }

    /// Changes the configuration of a node that has no sessions yet.
    pub(crate) fn configure(&self, change: impl FnOnce(&mut Config)) {
        let mut config = Config::clone(&self.config());
        change(&mut config);
        self.config.store(Arc::new(config));
    }
}
