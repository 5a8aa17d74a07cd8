//! The node's Prometheus registry.
//!
//! Each node has its own registry, so several nodes can run in one process. Counters are fields, so they are found without a
//! lookup. A new metric needs a row in [`METRICS`] and a field here.

mod acme;
mod balance;
mod block_lists;
mod chats;
mod cluster;
mod database;
mod events;
mod factory;
mod files;
mod filters;
mod incoming;
mod labels;
mod module;
mod objectives;
mod operations;
mod plugins;
mod process;
mod proxy65;
mod rooms;
mod servers;
mod sources;
mod storage;
mod stored_messages;
mod streams;
mod table;
mod turns;
mod upkeep;
mod webhooks;

use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, Result};

use althing_proto::sasl::{Mechanism, SaslCondition};
use althing_proto::stanza::{Kind, StanzaCondition};
use althing_proto::stream::error::StreamCondition;
use althing_proto::time::Timestamp;

pub use acme::AcmeMetrics;
pub use balance::{BalanceCollector, BalanceReading};
pub use block_lists::BlockListMetrics;
pub use chats::{ChatMetrics, ChatTimer, StageNumbers};
pub use cluster::{ClusterCollector, ClusterMetrics};
pub use database::DatabaseCollector;
pub use events::EventMetrics;
use factory::{metrics, register};
pub use files::FileMetrics;
pub use filters::FilterMetrics;
pub use incoming::IncomingMetrics;
pub use labels::{
    AcmeOrder, AdmissionStage, Attachment, BindRefused, Delivery, Direction, Dropped, FileRequest, Handshake,
    IncomingEvent, Listener, Login, OwnRequest, ProxyConnection, Pushed, Registration, Rejection, Reload,
    Report, Resumed, Slowed, SourceAnswer, SourceKind, StoreOp, StoreResult, WebAnswer,
};
pub use labels::{ChatStage, SiteAnswer};
use labels::{CounterMatrix, Counters, Gauges, Histograms, Label, Name};
use module::Modules;
pub use module::{ModuleMetrics, ModuleNumbers, SAMPLED};
pub use objectives::ObjectiveTotals;
pub use operations::OperationMetrics;
pub use plugins::PluginMetrics;
pub use process::count_dropped_log_line;
pub use process::{count_panics, count_unreadable_xml, take_unreadable_xml};
pub use proxy65::ProxyMetrics;
pub use rooms::RoomMetrics;
pub use servers::ServerMetrics;
pub use sources::SourceMetrics;
pub use stored_messages::StoredMessageMetrics;
pub use streams::StreamMetrics;
pub use table::{CLUSTER_METRICS, DATABASE_METRICS, METRICS, Metric, MetricKind, PROCESS_METRICS, markdown};
pub use turns::ThrottleMetrics;
pub use upkeep::UpkeepMetrics;
pub use webhooks::WebhookMetrics;

/// The label of logins with an unknown mechanism. With the name that the client has sent, each name would create a series.
const NO_MECHANISM: &str = "other";

/// All values of the label `mechanism`.
fn mechanism_labels() -> impl Iterator<Item = &'static str> {
    let names =
        Mechanism::ALL.into_iter().chain([Mechanism::OAuthBearer, Mechanism::Anonymous]).map(Mechanism::name);
    let tokens = althing_proto::sasl::token::TokenMechanism::ALL.map(|mechanism| mechanism.name());
    names.chain(tokens).chain([NO_MECHANISM])
}

metrics! {
    /// The metrics of one node. All clones count into the same series. [`METRICS`] describes them.
    pub struct NodeMetrics {
        sessions: IntGauge = "althing_sessions",
        connections: Gauges<Listener> = "althing_connections",
        accepted: Counters<Listener> = "althing_connections_accepted_total",
        rejected: Counters<Rejection> = "althing_connections_rejected_total",
        config_hash: IntGauge = "althing_config_hash",
        reloads: Counters<Reload> = "althing_config_reloads_total",
        last_reload: IntGauge = "althing_config_last_reload_successful",
        web_answers: Counters<WebAnswer> = "althing_web_requests_total",
        site_answers: Counters<SiteAnswer> = "althing_site_requests_total",
        bosh_sessions: IntGauge = "althing_bosh_sessions",
        bosh_failures: IntCounter = "althing_bosh_sessions_failed_total",
        handshakes: Counters<Handshake> = "althing_tls_handshakes_total",
        handshake_duration: Histogram = "althing_tls_handshake_duration_seconds",
        certificate_expiry: IntGauge = "althing_tls_certificate_expiry_timestamp_seconds",
        logins: IntCounterVec = "althing_logins_total",
        session_setup_duration: Histogram = "althing_session_setup_duration_seconds",
        logins_slowed: Counters<Slowed> = "althing_logins_slowed_total",
        registrations: Counters<Registration> = "althing_registrations_total",
        reports: Counters<Report> = "althing_reports_total",
        pushes: Counters<Pushed> = "althing_push_total",
        stanzas: CounterMatrix<Direction, Name> = "althing_stanzas_total",
        deliveries: Counters<Delivery> = "althing_delivery_total",
        dropped: Counters<Dropped> = "althing_stanzas_dropped_total",
        stanza_errors: Counters<StanzaCondition> = "althing_stanza_errors_total",
        stream_errors: Counters<StreamCondition> = "althing_stream_errors_total",
        own_requests: Counters<OwnRequest> = "althing_own_requests_total",
        mailbox_full: IntCounter = "althing_mailbox_full_total",
        slow_consumers: IntCounter = "althing_slow_consumers_total",
        stranger_overflows: IntCounter = "althing_stranger_overflows_total",
        presence_superseded: IntCounter = "althing_presence_superseded_total",
        presence_waiting: IntGauge = "althing_presence_waiting",
        /// Metrics of streams with stream management (XEP-0198).
        pub streams: StreamMetrics,
        /// Metrics of the throttle for many logins at once.
        pub turns: ThrottleMetrics,
        /// Metrics of uploaded files.
        pub files: FileMetrics,
        /// Metrics of the proxy for file transfers.
        pub proxy65: ProxyMetrics,
        /// Metrics of real-time block lists.
        pub block_lists: BlockListMetrics,
        /// Metrics of certificates that the server orders itself.
        pub acme: AcmeMetrics,
        /// Metrics of sources of accounts.
        pub sources: SourceMetrics,
        /// Metrics of filters.
        pub filters: FilterMetrics,
        /// Operations of the API, the command line and ad-hoc commands.
        pub operations: OperationMetrics,
        /// Metrics of the event log.
        pub events: EventMetrics,
        /// Metrics of webhooks.
        pub webhooks: WebhookMetrics,
        /// Metrics of plug-ins.
        pub plugins: PluginMetrics,
        /// Metrics of backups, drains and memory.
        pub upkeep: UpkeepMetrics,
        /// Metrics of chat rooms.
        pub rooms: RoomMetrics,
        /// Metrics of streams to and from other servers.
        pub servers: ServerMetrics,
        /// Events on streams from other servers.
        pub incoming: IncomingMetrics,
        /// Metrics of stored messages.
        pub stored_messages: StoredMessageMetrics,
        /// How long chats wait for the server.
        pub chats: ChatMetrics,
        components: IntGauge = "althing_components",
        component_handshakes: Counters<Attachment> = "althing_component_handshakes_total",
        component_stanzas: CounterMatrix<Direction, Name> = "althing_component_stanzas_total",
        component_inbox_full: IntCounter = "althing_component_inbox_full_total",
        modules: Modules,
        storage_scanned: IntCounter = "althing_storage_scanned_rows_total",
        storage_queue: IntGauge = "althing_storage_queue_commands",
        storage_size: IntGauge = "althing_storage_size_bytes",
        storage_free: IntGauge = "althing_storage_free_bytes",
        storage_full: IntGauge = "althing_storage_full",
        storage_errors: IntCounter = "althing_storage_errors_total",
        storage_unavailable: IntCounter = "althing_storage_unavailable_total",
        storage_duration: Histograms<StoreOp> = "althing_storage_duration_seconds",
    }
}

/// A gauge for the total of several queues.
#[derive(Debug, Clone)]
pub struct Waiting(IntGauge);

impl Waiting {
    /// Reports that the length of one queue has changed.
    pub fn changed(&self, before: usize, now: usize) {
        if before != now {
            let signed = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            self.0.add(signed(now) - signed(before));
        }
    }

    /// A gauge that is not exported.
    #[cfg(any(test, feature = "testing"))]
    #[allow(clippy::unwrap_used, reason = "only tests use this")]
    pub fn for_tests() -> Self {
        Waiting(IntGauge::new("waiting", "what waits").unwrap())
    }
}

impl NodeMetrics {
    /// Registers all metrics. `node` is the name of the node.
    ///
    /// # Errors
    ///
    /// `registry` already has one of them.
    pub fn register(registry: &Registry, node: &str) -> Result<Self> {
        register::<IntGaugeVec>(registry, "althing_build_info")?
            .with_label_values(&[env!("CARGO_PKG_VERSION")])
            .set(1);
        register::<IntGaugeVec>(registry, "althing_node_info")?.with_label_values(&[node]).set(1);
        #[cfg(target_os = "linux")]
        registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;
        process::register(registry)?;
        let metrics: Self = register(registry, "")?;
        // A rate needs a zero before the first login.
        for mechanism in mechanism_labels() {
            for result in Login::ALL {
                // This call only creates the series.
                let _zero = metrics.logins.with_label_values(&[mechanism, result.word()]);
            }
        }
        Ok(metrics)
    }

    /// Counts an accepted connection.
    pub fn connection_opened(&self, listener: Listener) {
        self.accepted.inc(listener);
        self.connections.add(listener, 1);
    }

    /// The number of connections that all listeners have accepted so far.
    pub fn accepted_connections(&self) -> u64 {
        <Listener as labels::Label>::ALL.iter().map(|listener| self.accepted.get(*listener)).sum()
    }

    /// Counts an accepted connection that was closed.
    pub fn connection_closed(&self, listener: Listener) {
        self.connections.add(listener, -1);
    }

    /// Counts a connection that was closed at once, without a call of [`NodeMetrics::connection_opened`].
    pub fn connection_rejected(&self, reason: Rejection) {
        self.rejected.inc(reason);
    }

    /// Counts a login that was delayed or refused because of wrong passwords.
    pub fn login_slowed(&self, how: Slowed) {
        self.logins_slowed.inc(how);
    }

    /// Sets the fingerprint of the current configuration.
    pub fn config_loaded(&self, fingerprint: u64) {
        self.config_hash.set(i64::try_from(fingerprint).unwrap_or(i64::MAX));
        self.last_reload.set(1);
    }

    /// Counts a reload of the configuration.
    pub fn config_reloaded(&self, successful: bool) {
        self.reloads.inc(if successful { Reload::Success } else { Reload::Failure });
        self.last_reload.set(i64::from(successful));
    }

    /// Counts an answer to an HTTP request of a client.
    pub fn web_answer(&self, answer: WebAnswer) {
        self.web_answers.inc(answer);
    }

    /// Counts an answer to a request for a file of `web.sites`.
    pub fn site_answer(&self, answer: SiteAnswer) {
        self.site_answers.inc(answer);
    }

    /// The gauge for BOSH sessions.
    pub fn bosh_sessions(&self) -> Waiting {
        Waiting(self.bosh_sessions.clone())
    }

    /// Counts a BOSH session that has ended because a request was invalid or missing.
    pub fn bosh_session_failed(&self) {
        self.bosh_failures.inc();
    }

    /// Counts a TLS handshake, which took `seconds`.
    pub fn handshake(&self, result: Handshake, seconds: f64) {
        self.handshakes.inc(result);
        if result != Handshake::Failed {
            self.handshake_duration.observe(seconds);
        }
    }

    /// Sets when the served certificate expires.
    pub fn certificate_expires(&self, at: Timestamp) {
        self.certificate_expiry.set(i64::try_from(at.as_millis() / 1000).unwrap_or(i64::MAX));
    }

    /// Counts a login, and the condition of its failure. An unknown mechanism is counted as `other`.
    pub fn login(&self, mechanism: Option<Mechanism>, failure: Option<SaslCondition>) {
        let result = match failure {
            None => Login::Success,
            Some(SaslCondition::TemporaryAuthFailure) => Login::Unavailable,
            Some(_) => Login::Failure,
        };
        let mechanism = mechanism.map_or(NO_MECHANISM, Mechanism::name);
        self.logins.with_label_values(&[mechanism, result.word()]).inc();
    }

    /// Counts an attempt of a client to create an account.
    pub fn registration(&self, result: Registration) {
        self.registrations.inc(result);
    }

    /// Counts a report of abuse by a user.
    pub fn report(&self, what: Report) {
        self.reports.inc(what);
    }

    /// Counts a push notification.
    pub fn pushed(&self, what: Pushed) {
        self.pushes.inc(what);
    }

    /// Records the time from the accepted connection to the bound resource.
    pub fn session_set_up(&self, seconds: f64) {
        self.session_setup_duration.observe(seconds);
    }

    /// Counts a session that has started.
    pub fn session_started(&self) {
        self.sessions.inc();
    }

    /// Counts a session that has ended.
    pub fn session_ended(&self) {
        self.sessions.dec();
    }

    /// Counts a stanza that was read from a client or written to one.
    pub fn stanza(&self, kind: Kind, direction: Direction) {
        self.stanzas.inc(direction, kind.into());
    }

    /// The number of stanzas of this kind that were read from clients or written to them.
    pub fn stanzas(&self, kind: Kind, direction: Direction) -> u64 {
        self.stanzas.get(direction, kind.into())
    }

    /// Counts the result of routing a stanza.
    pub fn delivery(&self, outcome: Delivery) {
        self.deliveries.inc(outcome);
    }

    /// Counts several deliveries with the same result.
    pub fn deliveries(&self, outcome: Delivery, count: u64) {
        self.deliveries.add(outcome, count);
    }

    /// Counts a dropped stanza.
    pub fn dropped(&self, reason: Dropped) {
        self.dropped.inc(reason);
    }

    /// Counts a stanza error that this server has created.
    pub fn stanza_error(&self, condition: StanzaCondition) {
        self.stanza_errors.inc(condition);
    }

    /// Counts a stream error with which this server has ended a stream.
    pub fn stream_error(&self, condition: StreamCondition) {
        self.stream_errors.inc(condition);
    }

    /// Counts the result of a request that the server itself has sent, or an answer that was ignored.
    pub fn own_request(&self, outcome: OwnRequest) {
        self.own_requests.inc(outcome);
    }

    /// Counts a stanza that did not fit into the mailbox of a session.
    pub fn mailbox_full(&self) {
        self.mailbox_full.inc();
    }

    /// Counts a presence that was not sent to a client, because a later one of the same sender replaced it.
    pub fn presence_superseded(&self) {
        self.presence_superseded.inc();
    }

    /// The gauge for presence that waits because its client is slow.
    pub fn presence_waiting(&self) -> Waiting {
        Waiting(self.presence_waiting.clone())
    }

    /// Counts a client whose connection was closed because it read too slowly.
    pub fn slow_consumer(&self) {
        self.slow_consumers.inc();
    }

    /// Counts a stranger's stanza for which its recipient had no space.
    pub fn stranger_overflow(&self) {
        self.stranger_overflows.inc();
    }

    /// Counts a component that was attached.
    pub fn component_attached(&self) {
        self.components.inc();
    }

    /// Counts a component that was detached.
    pub fn component_detached(&self) {
        self.components.dec();
    }

    /// Counts the handshake of an external component.
    pub fn component_handshake(&self, result: Attachment) {
        self.component_handshakes.inc(result);
    }

    /// Counts a stanza that was read from an external component or written to one.
    pub fn component_stanza(&self, kind: Kind, direction: Direction) {
        self.component_stanzas.inc(direction, kind.into());
    }

    /// Counts a stanza that did not fit into the queue of a component.
    pub fn component_inbox_full(&self) {
        self.component_inbox_full.inc();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use althing_proto::stanza::PresenceType;

    use super::*;

    #[test]
    fn the_table_and_the_registry_agree() {
        let registry = Registry::new();
        let metrics = NodeMetrics::register(&registry, "node-0").unwrap();
        let _of_a_module = metrics.module("ping");
        metrics.upkeep.add_job("bans");
        metrics.upkeep.set_condition("disk", 0);
        let shown: BTreeSet<String> =
            registry.gather().iter().map(|family| family.name().to_owned()).collect();
        let process = PROCESS_METRICS.iter().map(|(name, _)| *name).filter(|_| cfg!(target_os = "linux"));
        let documented: BTreeSet<String> =
            METRICS.iter().map(|metric| metric.name).chain(process).map(str::to_owned).collect();
        assert_eq!(shown, documented);
    }

    #[test]
    fn names_follow_the_rules_of_prometheus() {
        for metric in METRICS {
            assert!(metric.name.starts_with("althing_"), "{}", metric.name);
            assert_eq!(
                metric.name.ends_with("_total"),
                metric.kind == MetricKind::Counter,
                "{}",
                metric.name
            );
        }
    }

    #[test]
    fn clones_count_into_the_same_series_and_nodes_do_not() {
        let one = Registry::new();
        let two = Registry::new();
        let metrics = NodeMetrics::register(&one, "node-0").unwrap();
        let other = NodeMetrics::register(&two, "node-1").unwrap();
        metrics.clone().stanza(Kind::Presence(PresenceType::Available), Direction::In);
        assert_eq!(metrics.stanzas.get(Direction::In, Name::Presence), 1);
        assert_eq!(metrics.stanzas.get(Direction::Out, Name::Presence), 0);
        assert_eq!(other.stanzas.get(Direction::In, Name::Presence), 0);
    }

    #[test]
    fn a_login_counts_under_its_mechanism_and_how_it_ended() {
        let metrics = NodeMetrics::register(&Registry::new(), "node-0").unwrap();
        metrics.login(Some(Mechanism::Plain), None);
        metrics.login(Some(Mechanism::Plain), Some(SaslCondition::NotAuthorized));
        metrics.login(Some(Mechanism::Plain), Some(SaslCondition::TemporaryAuthFailure));
        metrics.login(None, Some(SaslCondition::InvalidMechanism));
        for labels in
            [["PLAIN", "success"], ["PLAIN", "failure"], ["PLAIN", "unavailable"], ["other", "failure"]]
        {
            assert_eq!(metrics.logins.with_label_values(&labels).get(), 1, "{labels:?}");
        }
    }
}
