//! Creates the parts of a node from its configuration.

use std::sync::Arc;

use anyhow::Context;
use prometheus::Registry as MetricsRegistry;
use tracing::warn;

use althing_base::config::{Backend, Config};
use althing_base::metrics::NodeMetrics;
use althing_base::runtime::random::random_bytes;
use althing_base::tls::TlsContext;
use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::link::hello::ClusterId;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::{LocalRoutes, Routes};
use althing_services::acme::{self, Copies};
use althing_services::certificates::{publish_certificate, warn_uncovered_domains};
use althing_services::database::{Database, ensure_unused};
use althing_services::health::Health;
use althing_services::identity::ensure_alone;
use althing_storage::{EmbeddedOptions, Storage};

use super::cluster::ClusterPart;
use super::tasks::NodeExecutor;

/// The parts that differ between a single server and a member of a cluster.
pub(super) struct CoreServices {
    pub(super) storage: Storage,
    /// `None` unless the store is PostgreSQL.
    pub(super) database: Option<Arc<Database>>,
    pub(super) executor: Arc<NodeExecutor>,
    pub(super) routes: Arc<dyn Routes>,
    pub(super) lease: Lease,
    pub(super) links: Arc<Links>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) part: Option<ClusterPart>,
}

impl CoreServices {
    pub(super) async fn open(
        config: &Config,
        node: NodeId,
        registry: &MetricsRegistry,
    ) -> anyhow::Result<Self> {
        if config.storage.backend == Backend::Embedded {
            ensure_unused(&config.node.data_dir)?;
        }

        if config.cluster.enabled {
            let fresh = ClusterId(u128::from_be_bytes(random_bytes()?));
            let part = ClusterPart::start(config, node, fresh, registry).await?;
            let cluster = &part.cluster;
            return Ok(CoreServices {
                storage: part.storage.clone(),
                database: part.database.clone(),
                executor: Arc::clone(&part.executor),
                routes: cluster.routes(),
                lease: cluster.lease().clone(),
                links: Arc::clone(cluster.links()),
                runtime: cluster.runtime().context("the cluster has stopped")?,
                part: Some(part),
            });
        }

        let executor = NodeExecutor::new(None);
        let tasks = Arc::clone(&executor) as Arc<_>;
        let database = config.storage.postgres().map(|options| Database::of_single(config, options, node));
        let database = database.transpose()?.map(Arc::new);
        Ok(CoreServices {
            storage: open_storage(config, database.as_deref())?,
            database,
            executor,
            // Pending messages contain the bind indexes of their receivers, so an index must not be used again after a restart.
            // The indexes therefore start at the current time in microseconds: no node makes a million binds a second.
            routes: Arc::new(LocalRoutes::beginning_at(
                node,
                Incarnation(1),
                althing_base::runtime::clock::now().as_millis().saturating_mul(1_000),
            )),
            lease: Lease::always(),
            links: Arc::new(Links::alone(node, Incarnation(1), tasks)),
            runtime: tokio::runtime::Handle::current(),
            part: None,
        })
    }
}

fn open_storage(config: &Config, database: Option<&Database>) -> anyhow::Result<Storage> {
    Ok(match config.storage.backend {
        Backend::Memory => Storage::memory(),
        Backend::Postgres => Storage::postgres(database.context("storage.url is not set")?.engine(), None),
        Backend::Embedded => {
            ensure_alone(&config.node.data_dir)?;
            let options = EmbeddedOptions {
                cache_bytes: config.storage.cache_bytes(),
                reserve_bytes: config.storage.reserve_bytes(),
                ..EmbeddedOptions::default()
            };
            Storage::open_embedded(&config.node.data_dir, options)?
        }
    })
}

pub(super) fn load_tls(
    config: &Config,
    copies: &Copies,
    metrics: &NodeMetrics,
    health: &Health,
) -> anyhow::Result<Option<Arc<TlsContext>>> {
    acme::check_files(config)?;
    let Some(tls) = TlsContext::of(config, Arc::clone(copies.served())).context("[tls]")? else {
        return Ok(None);
    };
    if tls.is_self_signed() {
        warn!("the certificate is self-signed until the CA issues one: see `althing cert status`");
    }
    if !tls.is_valid(althing_base::runtime::clock::now()) {
        warn!(
            until = %tls.not_after.to_xep0082(),
            "the certificate is expired or not yet valid: clients will reject it"
        );
    }
    warn_uncovered_domains(&tls, config);
    publish_certificate(&tls, metrics, health);
    Ok(Some(Arc::new(tls)))
}
