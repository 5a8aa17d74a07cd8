//! Creates the parts of a node from its configuration.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use prometheus::Registry as MetricsRegistry;
use ring::rand::{SecureRandom, SystemRandom};
use tracing::warn;

use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::link::hello::ClusterId;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::{LocalRoutes, Routes};
use althing_proto::jid::DomainPart;
use althing_proto::sasl::{Mechanism, Secret, oauth};
use althing_proto::stream::component::ComponentConfig;
use althing_proto::stream::{AccountSource, BearerLogin, StreamConfig};
use althing_proto::xml::limits::Limits;

use super::acme::{self, Copies};
use super::admin::Health;
use super::backup::making::CurrentBackup;
use super::cluster::ClusterPart;
use super::database::{Database, ensure_unused};
use super::identity::ensure_alone;
use super::tasks::NodeExecutor;
use crate::auth::anonymous::AnonymousLogins;
use crate::auth::slowdown::Slowdown;
use crate::auth::sources::{self, AccountSources};
use crate::config::{Backend, Config, External, Hidden, LEAST_SECRET};
use crate::core::context::State;
use crate::metrics::NodeMetrics;
use crate::modules::{Offered, REGISTRY};
use crate::net::acme::ChallengeReader;
use crate::net::bosh::dispatch::Bosh;
use crate::net::servers::outgoing;
use crate::net::servers::resolve::Dns;
use crate::net::servers::trust::Authorities;
use crate::net::tls::{ServedCertificate, TlsContext};
use crate::net::web::proxy_hints::ProxyHints;
use crate::routing::RoutingState;
use crate::routing::components::ComponentRegistry;
use crate::routing::new_accounts::NewAccounts;
use crate::routing::servers::incoming::IncomingStreams;
use crate::routing::servers::link::Connector;
use crate::routing::servers::senders::Senders;
use crate::routing::servers::sending::PairQueues;
use crate::routing::servers::strangers::Strangers;
use crate::session::admission::Admission;
use crate::session::bans::Bans;
use crate::session::inbox_checks::InboxChecks;
use crate::session::last_logins::LastLogins;
use crate::session::logouts::Logouts;
use crate::session::node_loss::NodeLossWatch;
use crate::storage::{EmbeddedOptions, Storage};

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
    pub(super) async fn lay(
        config: &Config,
        node: NodeId,
        registry: &MetricsRegistry,
    ) -> anyhow::Result<Self> {
        if config.storage.backend == Backend::Embedded {
            ensure_unused(&config.node.data_dir)?;
        }
        if config.cluster.enabled {
            let mut fresh = [0; 16];
            anyhow::ensure!(
                SystemRandom::new().fill(&mut fresh).is_ok(),
                "the system has no randomness to give"
            );
            let fresh = ClusterId(u128::from_be_bytes(fresh));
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
                crate::runtime::clock::now().as_millis().saturating_mul(1_000),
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
                engine: config.storage.engine.into(),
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
        warn!("the certificate is self-signed until the authority has issued one: see `althing cert status`");
    }
    if !tls.is_valid(crate::runtime::clock::now()) {
        warn!(until = %tls.not_after.to_xep0082(), "the certificate is not valid now: clients will refuse it");
    }
    warn_uncovered_domains(&tls, config);
    publish_certificate(&tls, metrics, health);
    Ok(Some(Arc::new(tls)))
}

/// Logs the settings that do not have their effect, and returns the texts.
pub(super) fn warn_about_settings(config: &Config) -> Vec<String> {
    let warnings: Vec<String> = config.warnings().iter().map(ToString::to_string).collect();
    for reason in &warnings {
        warn!(reason, "a setting does not have its effect");
    }
    warnings
}

/// Logs the domains whose clients will refuse the certificate, and returns them. Also logs [`TlsContext::warnings`].
pub(super) fn warn_uncovered_domains(tls: &TlsContext, config: &Config) -> Vec<String> {
    for reason in tls.warnings(config, crate::runtime::clock::now()) {
        warn!(reason, "a certificate is missing or not valid");
    }
    let uncovered = tls.uncovered(&config.xmpp.domains);
    if !uncovered.is_empty() {
        warn!(
            ?uncovered,
            "the certificate is not for all of xmpp.domains: clients of the others will refuse it"
        );
    }
    uncovered
}

/// Publishes in metrics and health checks when the served certificate expires.
pub(super) fn publish_certificate(tls: &TlsContext, metrics: &NodeMetrics, health: &Health) {
    health.set_certificate_expiry(tls.ready_until());
    metrics.certificate_expires(tls.first_expiry());
}

pub(super) fn stream_config(
    config: &Config,
    tls: bool,
    decoy_secret: [u8; 32],
) -> anyhow::Result<StreamConfig> {
    let prepared = |domains: &[String]| -> Result<Vec<_>, _> {
        domains.iter().map(|domain| DomainPart::new(domain).map(|part| part.into_owned())).collect()
    };
    let mechanisms = config.auth.mechanisms.iter().filter_map(|name| Mechanism::from_name(name));
    let limits = &config.limits;
    let limits_after = stream_limits(config);
    let token_bytes = if config.sources.jwt.is_empty() { 0 } else { oauth::ELEMENT_BYTES };
    Ok(StreamConfig {
        domains: prepared(&config.xmpp.domains).context("xmpp.domains")?,
        starttls: tls,
        allow_plaintext: config.auth.allow_plaintext,
        mechanisms: mechanisms.collect(),
        missing_keys: Vec::new(),
        anonymous: prepared(&config.auth.anonymous_hosts).context("auth.anonymous_hosts")?,
        sources: account_sources(config)?,
        sasl2: config.auth.sasl2,
        token_domains: prepared(&config.xmpp.domains)
            .context("xmpp.domains")?
            .into_iter()
            .filter(|domain| crate::auth::tokens::is_offered(config, domain.as_str()))
            .collect(),
        sasl1_downgrade_protection: config.auth.sasl1_downgrade_protection,
        registration: config.registration.enabled,
        invitations: config.invitations.enabled,
        limits_before: Limits {
            stanza_bytes: limits.stanza_bytes_before_login.max(token_bytes),
            ..limits_after
        },
        limits_after,
        idle: limits.client_ping(),
        login_timeout: Duration::from_secs(limits.login_timeout_s),
        registration_timeout: Duration::from_secs(limits.registration_timeout_s),
        max_auth_failures: config.auth.max_failures,
        features_after_login: REGISTRY.iter().flat_map(|module| module.stream_features()).collect(),
        decoy_secret,
        scram_iterations: config.auth.scram_iterations,
    })
}

/// The settings of streams that depend on the sources of accounts.
fn account_sources(config: &Config) -> anyhow::Result<Vec<AccountSource>> {
    let describe = |domain: &String| -> anyhow::Result<AccountSource> {
        let issuer = config.sources.jwt.iter().find(|issuer| issuer.domain == *domain);
        let bearer = issuer.map(|issuer| BearerLogin {
            user_claim: issuer.user_claim.clone(),
            discovery: issuer.discovery_url.clone(),
        });
        Ok(AccountSource { domain: DomainPart::new(domain)?.into_owned(), bearer })
    };
    config.xmpp.domains.iter().filter(|domain| config.sources.has(domain)).map(describe).collect()
}

/// The configuration of external components. Reads the files with their secrets.
pub(crate) fn component_config(config: &Config) -> anyhow::Result<ComponentConfig> {
    let domain = |external: &External| -> anyhow::Result<_> {
        let key = || format!("components.external: {}", external.domain);
        let domain = DomainPart::new(&external.domain).with_context(key)?.into_owned();
        let secret = Hidden::read(external.secret.as_ref(), external.secret_file.as_deref());
        let secret = secret.with_context(key)?.map_or_else(String::new, |secret| secret.expose().to_owned());
        anyhow::ensure!(
            secret.chars().count() >= LEAST_SECRET,
            "{}: its secret can be guessed: at least {LEAST_SECRET} characters, drawn at random",
            key()
        );
        Ok((domain, Secret::new(secret)))
    };
    let limits = stream_limits(config);
    let components = &config.components;
    Ok(ComponentConfig {
        domains: components.external.iter().map(domain).collect::<Result<_, _>>()?,
        limits_before: Limits { stanza_bytes: config.limits.stanza_bytes_before_login, ..limits },
        limits_after: limits,
        handshake_timeout: Duration::from_secs(components.handshake_timeout_s),
    })
}

fn stream_limits(config: &Config) -> Limits {
    let limits = &config.limits;
    Limits {
        stanza_bytes: limits.stanza_bytes,
        depth: limits.depth,
        attributes: limits.attributes,
        children: limits.children,
    }
}

pub(super) fn workers(config: &Config) -> usize {
    match config.runtime.workers {
        0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        workers => workers,
    }
}

/// Adds the runtime state of all parts of a node.
pub(super) fn add_state(
    state: &mut State,
    config: &Config,
    metrics: &NodeMetrics,
    decoy_secret: [u8; 32],
    tls: Option<Arc<TlsContext>>,
) -> anyhow::Result<()> {
    // State that each message needs comes first, because the list is searched from the start.
    state.add(RoutingState::default());
    state.add(ComponentRegistry::new(component_config(config)?));
    state.add(Logouts::default());
    state.add(NodeLossWatch::default());
    state.add(InboxChecks::default());
    let limits = &config.limits;
    state.add(Admission::new(limits.binds_at_once, limits.binds_waiting, metrics.turns.binds_waiting()));
    state.add(Bans::default());
    state.add(LastLogins::default());
    state.add(AnonymousLogins::default());
    state.add(AccountSources::load(config)?);
    state.add(NewAccounts::new(sources::look_up));
    state.add(Slowdown::default());
    state.add(Offered::before_modules(stream_config(config, tls.is_some(), decoy_secret)?));
    state.add(ServedCertificate::new(tls));
    state.add(ChallengeReader::default());
    state.add(Authorities::load(&config.federation)?);
    state.add(Dns::default());
    state.add(ProxyHints::default());
    state.add(Bosh::default());
    state.add(CurrentBackup::default());
    state.add(PairQueues::default());
    state.add(Senders::default());
    state.add(Connector(outgoing::connect));
    state.add(IncomingStreams::default());
    state.add(Strangers::default());
    REGISTRY.iter().try_for_each(|module| module.start(config, state))
}
