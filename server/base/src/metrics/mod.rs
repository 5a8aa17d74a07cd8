//! The node's Prometheus registry.
//!
//! Each node has its own registry, so several nodes can run in one process. Counters are fields, so they are found without a
//! lookup. A new metric needs a row in [`METRICS`] and a field here.

mod acme;
mod block_lists;
mod cluster;
mod database;
mod events;
mod files;
mod filters;
mod incoming;
mod labels;
mod module;
mod operations;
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

use prometheus::core::Collector;
use prometheus::{
    Error, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, Result,
};

use althing_proto::sasl::{Mechanism, SaslCondition};
use althing_proto::stanza::{Kind, StanzaCondition};
use althing_proto::stream::error::StreamCondition;
use althing_proto::time::Timestamp;

pub use acme::AcmeMetrics;
pub use block_lists::BlockListMetrics;
pub use cluster::{ClusterCollector, ClusterMetrics};
pub use database::DatabaseCollector;
pub use events::EventMetrics;
pub use files::FileMetrics;
pub use filters::FilterMetrics;
pub use incoming::IncomingMetrics;
pub use labels::{
    AcmeOrder, AdmissionStage, Attachment, BindRefused, Delivery, Direction, Dropped, FileRequest, Handshake,
    IncomingEvent, Listener, Login, OwnRequest, ProxyConnection, Pushed, Registration, Rejection, Reload,
    Report, Resumed, Slowed, SourceAnswer, SourceKind, StoreOp, StoreResult, WebAnswer,
};
use labels::{CounterMatrix, Counters, Gauges, Label, Name};
use module::Modules;
pub use module::{ModuleMetrics, ModuleNumbers, SAMPLED};
pub use operations::OperationMetrics;
pub use process::{count_panics, count_unreadable_xml};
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

/// The metrics of one node. All clones count into the same series. [`METRICS`] describes them.
#[derive(Debug, Clone)]
pub struct NodeMetrics {
    sessions: IntGauge,
    connections: Gauges<Listener>,
    accepted: Counters<Listener>,
    rejected: Counters<Rejection>,
    config_hash: IntGauge,
    reloads: Counters<Reload>,
    last_reload: IntGauge,
    web_answers: Counters<WebAnswer>,
    bosh_sessions: IntGauge,
    bosh_failures: IntCounter,
    handshakes: Counters<Handshake>,
    handshake_duration: Histogram,
    certificate_expiry: IntGauge,
    logins: IntCounterVec,
    session_setup_duration: Histogram,
    logins_slowed: Counters<Slowed>,
    registrations: Counters<Registration>,
    reports: Counters<Report>,
    pushes: Counters<Pushed>,
    stanzas: CounterMatrix<Direction, Name>,
    deliveries: Counters<Delivery>,
    dropped: Counters<Dropped>,
    stanza_errors: Counters<StanzaCondition>,
    stream_errors: Counters<StreamCondition>,
    own_requests: Counters<OwnRequest>,
    mailbox_full: IntCounter,
    slow_consumers: IntCounter,
    presence_superseded: IntCounter,
    presence_waiting: IntGauge,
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
    components: IntGauge,
    component_handshakes: Counters<Attachment>,
    component_stanzas: CounterMatrix<Direction, Name>,
    component_inbox_full: IntCounter,
    modules: Modules,
    storage_queue: IntGauge,
    storage_size: IntGauge,
    storage_free: IntGauge,
    storage_full: IntGauge,
    storage_errors: IntCounter,
    storage_unavailable: IntCounter,
    storage_duration: Vec<Histogram>,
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
        let make = MetricFactory(registry);
        make.gauges("althing_build_info")?.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        make.gauges("althing_node_info")?.with_label_values(&[node]).set(1);
        #[cfg(target_os = "linux")]
        registry.register(Box::new(prometheus::process_collector::ProcessCollector::for_self()))?;
        process::register(&make)?;
        Ok(NodeMetrics {
            sessions: make.gauge("althing_sessions")?,
            connections: Gauges::new(&make.gauges("althing_connections")?),
            accepted: make.by_label("althing_connections_accepted_total")?,
            rejected: make.by_label("althing_connections_rejected_total")?,
            config_hash: make.gauge("althing_config_hash")?,
            reloads: make.by_label("althing_config_reloads_total")?,
            last_reload: make.gauge("althing_config_last_reload_successful")?,
            web_answers: make.by_label("althing_web_requests_total")?,
            bosh_sessions: make.gauge("althing_bosh_sessions")?,
            bosh_failures: make.counter("althing_bosh_sessions_failed_total")?,
            handshakes: make.by_label("althing_tls_handshakes_total")?,
            handshake_duration: make.histogram("althing_tls_handshake_duration_seconds")?,
            certificate_expiry: make.gauge("althing_tls_certificate_expiry_timestamp_seconds")?,
            session_setup_duration: make.histogram("althing_session_setup_duration_seconds")?,
            registrations: make.by_label("althing_registrations_total")?,
            reports: make.by_label("althing_reports_total")?,
            pushes: make.by_label("althing_push_total")?,
            stanzas: CounterMatrix::new(&make.counters("althing_stanzas_total")?),
            deliveries: make.by_label("althing_delivery_total")?,
            dropped: make.by_label("althing_stanzas_dropped_total")?,
            stream_errors: make.by_label("althing_stream_errors_total")?,
            own_requests: make.by_label("althing_own_requests_total")?,
            mailbox_full: make.counter("althing_mailbox_full_total")?,
            slow_consumers: make.counter("althing_slow_consumers_total")?,
            presence_superseded: make.counter("althing_presence_superseded_total")?,
            presence_waiting: make.gauge("althing_presence_waiting")?,
            streams: StreamMetrics::new(&make)?,
            turns: ThrottleMetrics::new(&make)?,
            files: FileMetrics::new(&make)?,
            proxy65: ProxyMetrics::new(&make)?,
            block_lists: BlockListMetrics::new(&make)?,
            logins_slowed: make.by_label("althing_logins_slowed_total")?,
            acme: AcmeMetrics::new(&make)?,
            sources: SourceMetrics::new(&make)?,
            filters: FilterMetrics::new(&make)?,
            operations: OperationMetrics::new(&make)?,
            events: EventMetrics::new(&make)?,
            webhooks: WebhookMetrics::new(&make)?,
            upkeep: UpkeepMetrics::new(&make)?,
            rooms: RoomMetrics::new(&make)?,
            servers: ServerMetrics::new(&make)?,
            incoming: IncomingMetrics::new(&make)?,
            stored_messages: StoredMessageMetrics::new(&make)?,
            components: make.gauge("althing_components")?,
            component_handshakes: make.by_label("althing_component_handshakes_total")?,
            component_stanzas: CounterMatrix::new(&make.counters("althing_component_stanzas_total")?),
            component_inbox_full: make.counter("althing_component_inbox_full_total")?,
            modules: Modules::new(
                make.counters("althing_module_handled_total")?,
                (
                    make.histogram_vec("althing_module_duration_seconds")?,
                    make.histogram_vec("althing_module_computing_seconds")?,
                ),
                make.gauges("althing_module_queue")?,
                make.counters("althing_module_dropped_total")?,
            ),
            storage_queue: make.gauge("althing_storage_queue_commands")?,
            storage_size: make.gauge("althing_storage_size_bytes")?,
            storage_free: make.gauge("althing_storage_free_bytes")?,
            storage_full: make.gauge("althing_storage_full")?,
            storage_errors: make.counter("althing_storage_errors_total")?,
            storage_unavailable: make.counter("althing_storage_unavailable_total")?,
            storage_duration: make.histograms::<StoreOp>("althing_storage_duration_seconds")?,
            logins: make.logins()?,
            stanza_errors: make.by_label("althing_stanza_errors_total")?,
        })
    }

    /// Counts an accepted connection.
    pub fn connection_opened(&self, listener: Listener) {
        self.accepted.inc(listener);
        self.connections.add(listener, 1);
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

    /// The gauge for BOSH sessions.
    #[must_use]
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
    #[must_use]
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
    #[must_use]
    pub fn presence_waiting(&self) -> Waiting {
        Waiting(self.presence_waiting.clone())
    }

    /// Counts a client whose connection was closed because it read too slowly.
    pub fn slow_consumer(&self) {
        self.slow_consumers.inc();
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

/// Registers metrics with the data of their rows in the table.
struct MetricFactory<'a>(&'a Registry);

impl MetricFactory<'_> {
    fn row(name: &str) -> Result<&'static Metric> {
        METRICS
            .iter()
            .find(|metric| metric.name == name)
            .ok_or_else(|| Error::Msg(format!("{name} is not in the table of metrics")))
    }

    fn opts(name: &str) -> Result<(Opts, &'static [&'static str])> {
        let row = Self::row(name)?;
        Ok((Opts::new(row.name, row.help), row.labels))
    }

    fn add<C: Collector + Clone + 'static>(&self, collector: C) -> Result<C> {
        self.0.register(Box::new(collector.clone()))?;
        Ok(collector)
    }

    fn gauge(&self, name: &str) -> Result<IntGauge> {
        self.add(IntGauge::with_opts(Self::opts(name)?.0)?)
    }

    fn gauges(&self, name: &str) -> Result<IntGaugeVec> {
        let (opts, labels) = Self::opts(name)?;
        self.add(IntGaugeVec::new(opts, labels)?)
    }

    fn counter(&self, name: &str) -> Result<IntCounter> {
        self.add(IntCounter::with_opts(Self::opts(name)?.0)?)
    }

    fn counters(&self, name: &str) -> Result<IntCounterVec> {
        let (opts, labels) = Self::opts(name)?;
        self.add(IntCounterVec::new(opts, labels)?)
    }

    /// Creates all series of the logins at once, because a rate needs a zero before the first login.
    fn logins(&self) -> Result<IntCounterVec> {
        let vec = self.counters("althing_logins_total")?;
        let names = Mechanism::ALL
            .into_iter()
            .chain([Mechanism::OAuthBearer, Mechanism::Anonymous])
            .map(Mechanism::name);
        let tokens = althing_proto::sasl::token::TokenMechanism::ALL.map(|mechanism| mechanism.name());
        for mechanism in names.chain(tokens).chain([NO_MECHANISM]) {
            for result in Login::ALL {
                // This call only creates the series.
                let _zero = vec.with_label_values(&[mechanism, result.word()]);
            }
        }
        Ok(vec)
    }

    fn by_label<L: Label>(&self, name: &str) -> Result<Counters<L>> {
        Ok(Counters::new(&self.counters(name)?, &[]))
    }

    fn histogram_opts(name: &str) -> Result<(HistogramOpts, &'static [&'static str])> {
        let row = Self::row(name)?;
        let MetricKind::Histogram(buckets) = row.kind else {
            return Err(Error::Msg(format!("{name} is not a histogram")));
        };
        Ok((HistogramOpts::new(row.name, row.help).buckets(buckets.to_vec()), row.labels))
    }

    fn histogram(&self, name: &str) -> Result<Histogram> {
        self.add(Histogram::with_opts(Self::histogram_opts(name)?.0)?)
    }

    fn histogram_vec(&self, name: &str) -> Result<HistogramVec> {
        let (opts, labels) = Self::histogram_opts(name)?;
        self.add(HistogramVec::new(opts, labels)?)
    }

    fn histograms<L: Label>(&self, name: &str) -> Result<Vec<Histogram>> {
        let vec = self.histogram_vec(name)?;
        Ok(L::ALL.iter().map(|value| vec.with_label_values(&[value.word()])).collect())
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
        let (one, two) = (Registry::new(), Registry::new());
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
