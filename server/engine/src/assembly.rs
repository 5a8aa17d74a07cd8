//! Creates the context of a node, with the state of all layers of this crate, from its configuration.

use std::hash::RandomState;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use ring::rand::SystemRandom;
use tokio::sync::{Semaphore, watch};

use althing_base::config::{Config, External, Hidden, LEAST_SECRET};
use althing_base::metrics::NodeMetrics;
use althing_base::runtime::clock;
use althing_base::tls::{ServedCertificate, TlsContext};
use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::Routes;
use althing_proto::jid::DomainPart;
use althing_proto::sasl::{Mechanism, Secret, oauth};
use althing_proto::stream::component::ComponentConfig;
use althing_proto::stream::{AccountSource, BearerLogin, StreamConfig};
use althing_proto::xml::limits::Limits;
use althing_storage::Storage;

use crate::auth::anonymous::AnonymousLogins;
use crate::auth::slowdown::Slowdown;
use crate::auth::sources::{self, AccountSources};
use crate::core::context::{Bounds, NodeContext, State, Statistics};
use crate::core::directory_admins::DirectoryAdmins;
use crate::core::housekeeping::AwaitedRestore;
use crate::core::jobs::FailingJobs;
use crate::core::module::Module;
use crate::core::offer::Offered;
use crate::core::own_requests::Requests;
use crate::core::pipeline::Registry;
use crate::core::why::FailureLog;
use crate::routing::RoutingState;
use crate::routing::block_lists::BlockLists;
use crate::routing::components::ComponentRegistry;
use crate::routing::filters::plugins::ActiveHooks;
use crate::routing::filters::{ActiveRules, Rules};
use crate::routing::new_accounts::NewAccounts;
use crate::routing::servers::incoming::IncomingStreams;
use crate::routing::servers::senders::Senders;
use crate::routing::servers::sending::PairQueues;
use crate::routing::servers::strangers::Strangers;
use crate::session::account_rates::AccountRates;
use crate::session::admission::Admission;
use crate::session::bursts::{BurstGrowth, BurstScarcity};
use crate::session::distribution::ReportedCounts;
use crate::session::handle::SessionRegistry;
use crate::session::inbox_checks::InboxChecks;
use crate::session::logouts::Logouts;
use crate::session::member_lists::MemberLists;
use crate::session::node_loss::NodeLossWatch;
use crate::session::sleepers::Sleepers;
use crate::session::stream::records::Records;
use crate::session::workload::HeavyShare;

/// The parts of the context of a node. [`NodeContext`] describes the fields.
#[allow(missing_docs)]
pub struct NodeParts {
    pub config: Config,
    pub node_id: NodeId,
    pub storage: Storage,
    pub routes: Arc<dyn Routes>,
    pub lease: Lease,
    pub links: Arc<Links>,
    pub runtime: tokio::runtime::Handle,
    pub metrics: NodeMetrics,
    pub decoy_secret: [u8; 32],
    pub tls: Option<Arc<TlsContext>>,
    pub modules: &'static [&'static dyn Module],
}

impl NodeContext {
    /// Creates the context, and starts the modules.
    ///
    /// # Errors
    /// A file that the configuration names cannot be used, or a module cannot start.
    pub fn new(parts: NodeParts) -> anyhow::Result<Self> {
        let state = initial_state(&parts)?;
        let NodeParts { config, node_id, metrics, .. } = parts;
        Ok(NodeContext {
            node_id,
            routes: parts.routes,
            lease: parts.lease,
            links: parts.links,
            runtime: parts.runtime,
            seen_keys: RandomState::new(),
            started: clock::now(),
            uptime: clock::Stopwatch::default(),
            expiry_clock: clock::SteadyClock::default(),
            workers: OnceLock::new(),
            background_writes: Default::default(),
            records: Records::default(),
            stream_secret: OnceLock::new(),
            requests: Requests::new(node_id, clock::now(), metrics.clone()),
            sessions: SessionRegistry::default(),
            modules: Registry::counted(parts.modules.iter().copied(), |name| metrics.module(name)),
            statistics: Statistics::default(),
            connections: Arc::default(),
            decoy_secret: parts.decoy_secret,
            hashing: Semaphore::new(workers(&config)),
            stopping: watch::Sender::new(false),
            random: SystemRandom::new(),
            state,
            storage: parts.storage,
            metrics,
            bounds: Bounds::new(&config.limits),
            config: ArcSwap::from_pointee(config),
            config_changes: watch::Sender::new(()),
        })
    }
}

fn initial_state(parts: &NodeParts) -> anyhow::Result<State> {
    let NodeParts { config, metrics, modules, tls, .. } = parts;
    let mut state = State::default();

    // State that each message needs comes first, because the list is searched from the start.
    state.add(RoutingState::default());
    state.add(FailureLog::default());
    state.add(ActiveRules::new(Rules::load(config)?, metrics));
    state.add(ActiveHooks::default());
    state.add(crate::core::why::Ring::default());
    state.add(crate::core::why::acknowledgements::Acknowledgements::default());
    state.add(crate::core::why::Departures::default());
    state.add(HeavyShare::new(workers(config), tokio::time::Instant::now()));
    state.add(ComponentRegistry::new(component_config(config)?));

    state.add(Logouts::default());
    state.add(NodeLossWatch::default());
    state.add(Sleepers::default());
    state.add(ReportedCounts::default());
    state.add(InboxChecks::default());
    state.add(BurstGrowth::default());
    state.add(BurstScarcity::default());
    let limits = &config.limits;
    state.add(Admission::new(limits.binds_at_once, limits.binds_waiting, metrics.turns.binds_waiting()));
    state.add(AccountRates::default());
    state.add(crate::core::cached_tables::TableStates::default());
    state.add(BlockLists::default());
    state.add(crate::routing::bots::Bots::default());
    state.add(MemberLists::default());
    state.add(AnonymousLogins::default());
    state.add(AccountSources::load(config)?);
    state.add(DirectoryAdmins::default());
    state.add(FailingJobs::default());
    state.add(AwaitedRestore::default());
    state.add(NewAccounts::new(sources::look_up));
    state.add(Slowdown::default());
    state.add(crate::session::load::RoomLoads::default());
    state.add(crate::session::busiest::History::default());
    state.add(Offered::before_modules(stream_config(config, modules, tls.is_some(), parts.decoy_secret)?));
    state.add(ServedCertificate::new(tls.clone()));

    state.add(PairQueues::default());
    state.add(Senders::default());
    state.add(IncomingStreams::default());
    state.add(Strangers::default());

    for module in *modules {
        module.start(config, &mut state)?;
    }
    Ok(state)
}

/// The settings of clients' streams, with the stream features of `modules`.
///
/// # Errors
/// A domain of the configuration is not valid.
pub fn stream_config(
    config: &Config,
    modules: &[&dyn Module],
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
        features_after_login: modules.iter().flat_map(|module| module.stream_features()).collect(),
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
///
/// # Errors
/// A domain is not valid, or a secret is missing or too short.
pub fn component_config(config: &Config) -> anyhow::Result<ComponentConfig> {
    let domain = |external: &External| -> anyhow::Result<_> {
        let key = || format!("components.external: {}", external.domain);
        let domain = DomainPart::new(&external.domain).with_context(key)?.into_owned();
        let secret = Hidden::read(external.secret.as_ref(), external.secret_file.as_deref());
        let secret = secret.with_context(key)?.map_or_default(|secret| secret.expose().to_owned());
        anyhow::ensure!(
            secret.chars().count() >= LEAST_SECRET,
            "{}: its secret can be guessed: use at least {LEAST_SECRET} random characters",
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

/// The limits for the XML of a client that has logged in.
pub fn stream_limits(config: &Config) -> Limits {
    let limits = &config.limits;
    Limits {
        stanza_bytes: limits.stanza_bytes,
        depth: limits.depth,
        attributes: limits.attributes,
        children: limits.children,
    }
}

/// The number of threads for connections.
pub fn workers(config: &Config) -> usize {
    match config.runtime.workers {
        0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        workers => workers,
    }
}
