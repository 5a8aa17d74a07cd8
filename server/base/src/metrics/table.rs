//! A table of all metrics of a node. They are registered from it, and the reference page is generated from it.

use super::labels::{
    AcmeOrder, AdmissionStage, Attachment, BindRefused, ChatStage, Delivery, Direction, Dropped, FileRequest,
    Handshake, IncomingEvent, Listener, Login, Name, OwnRequest, ProxyConnection, Pushed, Registration,
    Rejection, Reload, Report, Resumed, SiteAnswer, Slowed, SourceAnswer, SourceKind, StoreOp, StoreResult,
    WebAnswer,
};

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MetricKind {
    /// A value that only grows while the process runs.
    Counter,
    /// A value that can grow and shrink.
    Gauge,
    /// Counts values in buckets, which have these upper bounds.
    Histogram(&'static [f64]),
}

/// The definition of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The full name.
    pub name: &'static str,
    /// The type.
    pub kind: MetricKind,
    /// The names of the labels.
    pub labels: &'static [&'static str],
    /// The meaning of the metric.
    pub help: &'static str,
}

/// Upper bounds in seconds for operations in memory: 0.25 ms to 20 s.
const HANDLING: &[f64] =
    &[0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 20.0];
/// Upper bounds in seconds for operations that may wait for a disk: 0.05 ms to 4 s.
const DISK: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.25, 0.5, 1.0,
    2.0, 4.0,
];
/// Upper bounds in seconds for computations, most of which take much less than the first one: 1 us to 10 ms.
const COMPUTING: &[f64] = &[0.000_001, 0.000_01, 0.000_1, 0.001, 0.01];
/// Upper bounds in seconds for waiting times: 1 ms to 16 s.
const WAITING: &[f64] = &[0.001, 0.004, 0.016, 0.064, 0.25, 1.0, 4.0, 16.0];
/// The bounds of [`WAITING`], and the time limits of filters, plug-ins and account sources: 1 ms to 30 s.
const CALLS: &[f64] = &[0.001, 0.004, 0.016, 0.064, 0.25, 0.5, 1.0, 2.0, 4.0, 5.0, 10.0, 16.0, 30.0];
/// The bounds of [`COMPUTING`], and the CPU limits of plug-ins: 1 us to 500 ms.
const PLUGIN_CPU: &[f64] = &[0.000_001, 0.000_01, 0.000_1, 0.001, 0.01, 0.1, 0.5];
/// Upper bounds in seconds for delays that users feel, with their alert thresholds and objectives: 1 ms to 20 s.
const FELT: &[f64] =
    &[0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, 20.0];

const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: MetricKind::Counter, labels, help }
}

const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: MetricKind::Gauge, labels, help }
}

const fn histogram(
    name: &'static str,
    buckets: &'static [f64],
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric { name, kind: MetricKind::Histogram(buckets), labels, help }
}

/// All metrics of a node. No label contains an address, a domain of another server or an id, because the number of series must
/// not grow with the number of users.
pub const METRICS: &[Metric] = &[
    gauge(
        "althing_build_info",
        &["version"],
        "Always 1. The label `version` contains the version of this server.",
    ),
    gauge("althing_node_info", &["node"], "Always 1. The label `node` contains `node.name`."),
    gauge(
        "althing_config_hash",
        &[],
        "Hash of all configuration keys that a reload can change. Nodes with the same values have the same hash.",
    ),
    counter("althing_config_reloads_total", &["result"], "Configuration reloads."),
    gauge(
        "althing_config_last_reload_successful",
        &[],
        "0 if the last reload failed and the node is still using the previous configuration.",
    ),
    counter(
        "althing_panics_total",
        &[],
        "Panics in this process. Each one is a bug; the log has the details.",
    ),
    counter(
        "althing_log_lines_dropped_total",
        &[],
        "Log lines that were dropped, because standard error was too slow or could not be written.",
    ),
    gauge(
        "althing_health_condition",
        &["condition"],
        "Severity of each condition of `althing health`, as this node sees it: 0 none, 1 notice, 2 warning, 3 critical.",
    ),
    counter("althing_job_failures_total", &["task"], "Periodic job runs that failed or panicked."),
    gauge(
        "althing_job_last_success_timestamp_seconds",
        &["task"],
        "Last success of a periodic job on this node, as a Unix timestamp; 0 if it has not yet.",
    ),
    gauge("althing_sessions", &[], "Sessions on this node."),
    gauge("althing_connections", &["listener"], "Open connections of clients and components."),
    counter(
        "althing_connections_accepted_total",
        &["listener"],
        "Accepted connections of clients and components.",
    ),
    counter(
        "althing_connections_rejected_total",
        &["reason"],
        "Connections that were closed immediately, because a limit was reached, a PROXY header was missing or the address is banned.",
    ),
    counter("althing_web_requests_total", &["answer"], "Requests to `listen.web` and `listen.web_tls`."),
    counter("althing_site_requests_total", &["answer"], "Requests for the files of `web.sites`."),
    counter(
        "althing_operations_total",
        &["operation", "outcome"],
        "Operations called through the HTTP API, the command line and ad-hoc commands. The outcome is `ok` or the error type.",
    ),
    histogram("althing_operation_duration_seconds", CALLS, &["operation"], "Duration of operation calls."),
    counter(
        "althing_events_total",
        &[],
        "Events that this node has added to the event log. Only one node writes the log at a time.",
    ),
    gauge(
        "althing_event_log_bytes",
        &[],
        "Size of the event log and audit log, reported by the node that writes them; 0 on other nodes.",
    ),
    counter(
        "althing_audit_failures_total",
        &[],
        "Changes that may be missing from the audit log, because the store did not respond.",
    ),
    counter(
        "althing_filter_matches_total",
        &["rule", "result"],
        "Messages that a rule of `[filters]` has matched. The result is `pass`, `refuse`, `drop`, `report`, `rewrite` or `outage`.",
    ),
    histogram(
        "althing_filter_question_duration_seconds",
        CALLS,
        &[],
        "Time that messages waited for a rule's filter service, including queueing.",
    ),
    counter(
        "althing_plugin_calls_total",
        &["plugin", "hook", "result"],
        "Calls of plug-in handlers. The result is `ok`, `rewrite`, `refuse`, `drop`, `gone`, `throttled` or `failed`.",
    ),
    counter(
        "althing_bot_messages_total",
        &["plugin", "result"],
        "Messages that bots have taken from their inboxes. The result is `handled`, `ignored`, `failed` or `undeliverable`.",
    ),
    gauge(
        "althing_bot_backlog_messages",
        &["plugin"],
        "Questions that this node's bots are answering or have queued.",
    ),
    histogram(
        "althing_plugin_call_duration_seconds",
        CALLS,
        &["plugin"],
        "Duration of a call of a plug-in handler, including queueing and I/O.",
    ),
    histogram(
        "althing_plugin_cpu_seconds",
        PLUGIN_CPU,
        &["plugin"],
        "CPU time of a call of a plug-in handler.",
    ),
    gauge(
        "althing_webhook_lag_seconds",
        &[],
        "Age of the oldest undelivered event among this node's webhooks. 0 if there is no backlog.",
    ),
    counter("althing_webhook_events_total", &[], "Events accepted by webhook endpoints."),
    counter("althing_webhook_failures_total", &[], "Failed webhook requests, which are retried."),
    counter(
        "althing_webhook_gaps_total",
        &[],
        "Gaps: how often events were deleted before a webhook received them.",
    ),
    gauge("althing_bosh_sessions", &[], "BOSH sessions owned by this node, including unauthenticated ones."),
    counter(
        "althing_bosh_sessions_failed_total",
        &[],
        "BOSH sessions that have ended because a request was invalid or missing.",
    ),
    counter("althing_file_requests_total", &["answer"], "HTTP requests for uploaded files (XEP-0363)."),
    counter(
        "althing_file_bytes_total",
        &["direction"],
        "Bytes of uploaded files that were received from clients or sent to them.",
    ),
    gauge("althing_file_copies_missing", &[], "Uploaded files not yet replicated to this node."),
    gauge(
        "althing_files_unavailable",
        &[],
        "Uploaded files that this node cannot replicate because no running node has them.",
    ),
    counter(
        "althing_proxy65_connections_total",
        &["result"],
        "Connections to the file transfer proxy (XEP-0065).",
    ),
    gauge("althing_proxy65_transfers", &[], "File transfers in progress through the proxy."),
    counter("althing_proxy65_bytes_total", &[], "Bytes that the proxy has relayed."),
    counter(
        "althing_unreadable_xml_total",
        &[],
        "Stanzas and other XML from the store or from another node that were corrupt. The log shows the code location.",
    ),
    counter("althing_s2s_incoming_total", &["event"], "Events on incoming server-to-server streams."),
    gauge(
        "althing_s2s_streams",
        &["direction"],
        "Authenticated streams to (`out`) and from (`in`) remote servers.",
    ),
    counter(
        "althing_s2s_connection_attempts_total",
        &["outcome"],
        "Attempts to open a stream to a remote server: `connected`, `no_service`, `forbidden`, `unreachable`, `timeout`, `tls` or `refused`.",
    ),
    counter(
        "althing_s2s_outgoing_stanzas_total",
        &["outcome"],
        "Stanzas for remote servers that were acknowledged (`sent`), or rejected or abandoned (`failed`).",
    ),
    gauge(
        "althing_s2s_pairs",
        &[],
        "Outgoing domain pairs handled by this node, with or without an open stream.",
    ),
    gauge(
        "althing_s2s_outbox_messages",
        &[],
        "Stored stanzas queued for remote servers in this node's outboxes; sampled every 10 s.",
    ),
    gauge(
        "althing_s2s_outbox_usage_ratio",
        &[],
        "Utilization of this node's fullest outbox, relative to `federation.outbox_messages` or `federation.outbox_mib`. At 1, it refuses messages.",
    ),
    gauge("althing_s2s_queued_bytes", &[], "Size of the stanzas queued for remote servers in memory only."),
    gauge("althing_rooms", &[], "Occupied rooms hosted by this node."),
    gauge(
        "althing_room_occupants",
        &[],
        "Occupants of the rooms hosted by this node, wherever their clients are connected.",
    ),
    gauge(
        "althing_room_requests_waiting",
        &[],
        "Stanzas from this node that their rooms have not handled yet.",
    ),
    counter("althing_room_messages_total", &[], "Group chat messages accepted by this node's rooms."),
    counter(
        "althing_room_loads_total",
        &[],
        "Rooms that this node loaded from the store, on first use or takeover.",
    ),
    counter(
        "althing_room_catch_ups_total",
        &[],
        "How often a session read missed room events from the store.",
    ),
    counter(
        "althing_room_mentions_total",
        &["result"],
        "Mentions of bots, and of members who were not in the room: `notified`, or `skipped` because of a block, a muted room, a recent notification or a full queue.",
    ),
    counter(
        "althing_s2s_room_overflows_total",
        &[],
        "How often a remote server's users were removed from a room because their domain's outbox was full.",
    ),
    counter("althing_tls_handshakes_total", &["result"], "TLS handshakes, by TLS version if they succeeded."),
    histogram(
        "althing_tls_handshake_duration_seconds",
        HANDLING,
        &[],
        "Duration of successful TLS handshakes.",
    ),
    gauge(
        "althing_tls_certificate_expiry_timestamp_seconds",
        &[],
        "Expiry of the client-facing TLS certificate, as a Unix timestamp.",
    ),
    counter("althing_acme_orders_total", &["result"], "ACME certificate orders attempted by this node."),
    gauge(
        "althing_acme_names_missing",
        &[],
        "Names whose ACME certificate is missing or expired on this node.",
    ),
    gauge(
        "althing_acme_names_failing",
        &[],
        "Names that need a new ACME certificate and whose last order failed.",
    ),
    counter("althing_logins_total", &["mechanism", "result"], "Completed SASL logins, successful or not."),
    counter(
        "althing_logins_slowed_total",
        &["action"],
        "Logins that were delayed or refused because of too many failed attempts.",
    ),
    counter(
        "althing_source_requests_total",
        &["source", "result"],
        "Logins and recipient lookups handled by an external account source.",
    ),
    counter(
        "althing_source_failures_total",
        &["source"],
        "Account source failures, including those masked by a fallback server or cached keys.",
    ),
    gauge(
        "althing_directories_failing",
        &[],
        "Directories whose last synchronization has failed, on any node. `althing directory status` shows why.",
    ),
    gauge(
        "althing_sso_suspended_accounts",
        &[],
        "Accounts that are suspended until their next single sign-on. One node counts them, and the others report 0.",
    ),
    histogram("althing_source_duration_seconds", CALLS, &[], "Duration of requests to an account source."),
    histogram(
        "althing_session_setup_duration_seconds",
        HANDLING,
        &[],
        "Time from accepting a connection until resource binding.",
    ),
    counter("althing_registrations_total", &["result"], "In-band registration attempts (XEP-0077)."),
    counter("althing_push_total", &["outcome"], "Push notifications (XEP-0357)."),
    counter("althing_reports_total", &["report"], "Abuse reports by users (XEP-0377) and filter rules."),
    gauge("althing_block_list_entries", &[], "Entries of the real-time block lists that this node applies."),
    counter(
        "althing_block_list_failures_total",
        &[],
        "Failures to subscribe to a block list, to read it completely, or to store its changes.",
    ),
    counter(
        "althing_block_list_refusals_total",
        &[],
        "Messages and subscription requests to users that were refused because of a block list.",
    ),
    counter(
        "althing_stanzas_total",
        &["direction", "kind"],
        "Stanzas that were read from clients (`in`) or written to them (`out`).",
    ),
    counter("althing_delivery_total", &["outcome"], "Routed stanzas that were not dropped, by outcome."),
    counter("althing_stanzas_dropped_total", &["reason"], "Dropped stanzas."),
    counter(
        "althing_stanza_errors_total",
        &["condition"],
        "Stanza errors that this server has created, except responses to resource binding.",
    ),
    counter(
        "althing_stream_errors_total",
        &["condition"],
        "Stream errors with which this server has ended a stream.",
    ),
    counter(
        "althing_own_requests_total",
        &["outcome"],
        "IQ requests that the server itself has sent, and responses to them that it has ignored.",
    ),
    counter(
        "althing_mailbox_full_total",
        &[],
        "Stanzas and events that did not fit into the mailbox of a session.",
    ),
    counter(
        "althing_slow_consumers_total",
        &[],
        "Clients whose connection was closed because they exceeded `limits.outbox_bytes` or `limits.outbox_stall_s`.",
    ),
    counter(
        "althing_stranger_overflows_total",
        &[],
        "Unstored stanzas from strangers that were not delivered, because their recipient was reading too slowly or was disconnected. Those without an error also count as dropped, with the reason `undeliverable`.",
    ),
    counter(
        "althing_presence_superseded_total",
        &[],
        "Presence stanzas that were not sent to a slow client, because a newer one from the same sender replaced them.",
    ),
    gauge(
        "althing_presence_waiting",
        &[],
        "Presence stanzas deferred behind messages because their client's backlog exceeds 32 KiB.",
    ),
    gauge(
        "althing_sessions_detached",
        &[],
        "Sessions without a connection, whose clients can still resume their streams (XEP-0198).",
    ),
    gauge(
        "althing_relayed_connections",
        &[],
        "Client connections that this node relays to a session on another node, after a resumption (XEP-0198).",
    ),
    counter("althing_streams_resumed_total", &["result"], "Attempts to resume a stream (XEP-0198)."),
    gauge(
        "althing_stanzas_unacknowledged",
        &[],
        "Stanzas that were sent to clients and not acknowledged yet (XEP-0198).",
    ),
    gauge(
        "althing_binds_waiting",
        &[],
        "Authenticated clients waiting to bind a resource because of `limits.binds_at_once`.",
    ),
    counter("althing_binds_refused_total", &["reason"], "Resource bindings that were refused."),
    counter(
        "althing_account_pauses_total",
        &[],
        "How often client connections were throttled because of heavy load, `limits.account_stanzas_per_second` or `limits.account_bytes_per_second`.",
    ),
    gauge(
        "althing_turns_waiting",
        &[],
        "New connections, login steps, initial presences and session closures waiting for the burst throttle.",
    ),
    histogram("althing_turn_wait_seconds", WAITING, &[], "Time spent waiting for the burst throttle."),
    gauge("althing_components", &[], "Components that are connected to this node."),
    counter(
        "althing_component_handshakes_total",
        &["result"],
        "Handshakes of external components (XEP-0114).",
    ),
    counter(
        "althing_component_stanzas_total",
        &["direction", "kind"],
        "Stanzas that were read from external components (`in`) or written to them (`out`).",
    ),
    counter(
        "althing_component_inbox_full_total",
        &[],
        "Stanzas that did not fit into the queue of a component.",
    ),
    counter("althing_module_handled_total", &["module"], "Stanzas that the module has handled."),
    histogram(
        "althing_module_duration_seconds",
        WAITING,
        &["module"],
        "Processing time of stanzas for which the module had to wait, for example for the store; includes queueing.",
    ),
    histogram(
        "althing_module_computing_seconds",
        COMPUTING,
        &["module"],
        "Time for which one call to the module blocks its thread; sampled on one in 61 passes.",
    ),
    gauge(
        "althing_module_queue",
        &["module"],
        "Background jobs of the module that are waiting, running or returning their results.",
    ),
    counter(
        "althing_module_dropped_total",
        &["module"],
        "Stanzas that the module did not process because its queue was full; requests and messages were answered with `resource-constraint`.",
    ),
    histogram(
        "althing_keep_duration_seconds",
        HANDLING,
        &[],
        "Time from the arrival of a message until it is committed; with `durability = commit`, its acknowledgement waits for this.",
    ),
    histogram(
        "althing_message_wait_seconds",
        HANDLING,
        &[],
        "Time from the routing of a message until it is committed, if its account had no other message waiting or being stored. `althing_chat_seconds` also includes the other stages.",
    ),
    histogram(
        "althing_admission_wait_seconds",
        HANDLING,
        &["stage"],
        "Time that stanzas have waited before routing. Stanzas that pass a stage immediately are not counted.",
    ),
    histogram(
        "althing_chat_seconds",
        FELT,
        &[],
        "Time from reading a chat until it is handed over to its recipient's sessions, its room, or the queue for its server. Excludes the sender's own backlog, deliberate throttling and slow recipients. Floods and messages of the API are not timed.",
    ),
    histogram(
        "althing_chat_stage_seconds",
        FELT,
        &["stage"],
        "Time that chats have spent in each stage. A chat that skips a stage is not counted there.",
    ),
    gauge(
        "althing_chat_oldest_seconds",
        &["stage"],
        "How long the oldest timed chat that is still in this stage has been there; 0 if there is none.",
    ),
    counter("althing_keeps_total", &["result"], "Messages that had to be stored, by result."),
    counter(
        "althing_messages_settled_total",
        &[],
        "Messages that clients have received and that are therefore no longer pending in the store.",
    ),
    gauge(
        "althing_backup_restorable_timestamp_seconds",
        &[],
        "The newest point that a backup can restore, as a Unix timestamp. 0 if none is known.",
    ),
    gauge(
        "althing_backup_restorable_max_age_seconds",
        &[],
        "The age at which the newest restorable point is overdue: 300 for backups of each minute, otherwise two days. 0 without a destination.",
    ),
    gauge(
        "althing_last_backup_timestamp_seconds",
        &[],
        "Time at which a backup last succeeded through any node, as a Unix timestamp; read at least every minute. 0 if none is known.",
    ),
    counter(
        "althing_drain_deferrals_total",
        &[],
        "Requests to drain this node that had to wait, because stopping it would break quorum. `althing drain` retries.",
    ),
    gauge(
        "althing_connections_limit",
        &[],
        "Client connections that this node accepts: `limits.connections`, or fewer if its open file limit is lower; sampled every 5 s.",
    ),
    gauge(
        "althing_connections_utilization_ratio",
        &[],
        "Open client connections as a share of `althing_connections_limit`, for an autoscaler; sampled every 5 s. At 1, the node refuses clients.",
    ),
    gauge(
        "althing_memory_limit_bytes",
        &[],
        "Memory of the machine, or the limit of the container or systemd unit if that is lower; read every 5 s. 0 if it is not known.",
    ),
    counter(
        "althing_storage_scanned_rows_total",
        &[],
        "Rows read by range scans of this node's embedded store; updated every 5 s.",
    ),
    gauge("althing_storage_queue_commands", &[], "Writes queued for the store; sampled every 5 s."),
    gauge("althing_storage_size_bytes", &[], "Size of the store on the disk; measured every 5 s."),
    gauge("althing_storage_free_bytes", &[], "Free space on the disk of the store; measured every second."),
    gauge(
        "althing_storage_full",
        &[],
        "1 while less than `storage.reserve_mib` is free: this node stores no new data.",
    ),
    counter(
        "althing_storage_errors_total",
        &[],
        "Reads and writes of the store that failed, because of the disk, damaged data or a full queue.",
    ),
    counter(
        "althing_storage_unavailable_total",
        &[],
        "Reads and writes of the store that got no result, because the cluster did not respond or this node was stopping.",
    ),
    histogram(
        "althing_storage_duration_seconds",
        DISK,
        &["op"],
        "Duration of reads and writes of the store, including the time in its queue.",
    ),
];

/// The additional metrics of a cluster member. `group` is `routes` or `store`, and `peer` is the name of a node.
pub const CLUSTER_METRICS: &[Metric] = &[
    gauge("althing_raft_is_leader", &["group"], "1 while this node is the leader of the Raft group."),
    gauge("althing_raft_has_leader", &["group"], "1 while this node knows the leader of the Raft group."),
    gauge(
        "althing_raft_is_voter",
        &["group"],
        "1 while this node votes in the Raft group. For `store`, it then has a replica.",
    ),
    gauge("althing_raft_term", &["group"], "Current Raft term."),
    gauge("althing_raft_last_log_index", &["group"], "Index of the last entry in this node's Raft log."),
    gauge(
        "althing_raft_applied_index",
        &["group"],
        "Index of the last Raft log entry that this node has applied.",
    ),
    gauge("althing_raft_voters", &["group"], "Voting members of the Raft group."),
    gauge("althing_raft_learners", &["group"], "Non-voting members (learners) of the Raft group."),
    gauge(
        "althing_raft_reads_waiting",
        &["group"],
        "Linearizable reads waiting for the leader's commit index.",
    ),
    counter("althing_raft_leader_changes_total", &["group"], "Leader changes seen by this node."),
    counter(
        "althing_raft_snapshot_failures_total",
        &["group"],
        "Snapshots that this node, as the leader, could not transfer to a reachable member: a disk was full, or the connection broke.",
    ),
    counter("althing_raft_flushes_total", &["group"], "Flushes of the Raft log to this node's disk."),
    histogram(
        "althing_raft_flush_seconds",
        FELT,
        &["group"],
        "Duration of flushes of the Raft log to this node's disk.",
    ),
    gauge(
        "althing_raft_follower_lag_entries",
        &["group"],
        "On the leader, the log entries that the slowest voter lacks, as far as voters have responded to this leader. 0 on other nodes.",
    ),
    counter("althing_raft_proposals_total", &["group"], "Batches of commands that this node has proposed."),
    counter(
        "althing_raft_commands_total",
        &["group"],
        "Commands in the batches that this node has proposed.",
    ),
    histogram(
        "althing_raft_proposal_duration_seconds",
        DISK,
        &["group"],
        "Time from the proposal of a batch until this node learns that it is committed.",
    ),
    gauge(
        "althing_cluster_serving",
        &[],
        "1 while this node has a lease from the leader and can serve clients.",
    ),
    gauge(
        "althing_cluster_lease_remaining_seconds",
        &[],
        "Time until the lease expires, unless it is renewed.",
    ),
    counter(
        "althing_cluster_suspensions_total",
        &[],
        "How often this node suspended service because its lease expired.",
    ),
    gauge(
        "althing_cluster_replicas_may_fail",
        &[],
        "Replicas that can fail without losing quorum, as seen by this node. Only current copies count. Negative if it cannot reach a quorum.",
    ),
    gauge(
        "althing_cluster_copies",
        &["state"],
        "Replicas by the state of their copy of the store: current, behind, filling, stuck, down or unknown. All are 0 with PostgreSQL.",
    ),
    gauge(
        "althing_cluster_copy_progress_ratio",
        &[],
        "Completed share of the least advanced transfer of the store; 1 if there is none.",
    ),
    gauge(
        "althing_cluster_copy_remaining_seconds",
        &[],
        "Longest estimated time that a replica needs to receive the store or to catch up; 0 if there is no estimate.",
    ),
    gauge("althing_store_log_tail_bytes", &[], "Size of the store's Raft log on this node."),
    gauge(
        "althing_store_log_tail_seconds",
        &[],
        "Age of the oldest entry in the store's Raft log on this node, rounded up by at most an hour.",
    ),
    gauge("althing_cluster_members", &[], "Members of the cluster, including those that are down."),
    counter(
        "althing_cluster_nodes_down_total",
        &[],
        "Nodes that this node, as the leader, has declared down.",
    ),
    counter(
        "althing_cluster_balance_closed_total",
        &[],
        "Client connections that this node closed to rebalance sessions.",
    ),
    counter("althing_cluster_balance_moved_total", &[], "Sessions that rebalancing moved to another node."),
    gauge(
        "althing_cluster_balance_sessions",
        &["state"],
        "Sessions on this node, as rebalancing counts them: `used`, `idle` or `sleeping`.",
    ),
    gauge(
        "althing_cluster_balance_target_ratio",
        &[],
        "This node's target share of the used and sleeping sessions, rooms and shared jobs.",
    ),
    gauge(
        "althing_cluster_balance_state",
        &[],
        "State of rebalancing on this node: 0 is off, 1 resting, 2 running and 3 blocked.",
    ),
    gauge(
        "althing_cluster_balance_blocked",
        &["reason"],
        "1 while this node cannot move its excess sessions: `nodes_not_chosen`, `clients_do_not_resume` or `no_movable_clients`.",
    ),
    gauge(
        "althing_cluster_certificate_expiry_timestamp_seconds",
        &[],
        "Expiry of the node's cluster certificate, as a Unix timestamp.",
    ),
    gauge(
        "althing_link_up",
        &["peer", "lane"],
        "1 while the lane is connected; a lane is a connection to another node for one purpose.",
    ),
    gauge(
        "althing_link_waiting",
        &["peer", "lane"],
        "Tasks and requests for the peer that are queued or in flight.",
    ),
    gauge(
        "althing_link_waiting_bytes",
        &["peer", "lane"],
        "Size of the tasks and requests for the peer that are queued or in flight.",
    ),
    counter(
        "althing_link_connects_total",
        &["peer", "lane"],
        "Connections that were established for the lane.",
    ),
    counter(
        "althing_link_resent_total",
        &["peer", "lane"],
        "Frames retransmitted after the lane reconnected.",
    ),
    counter(
        "althing_link_frames_total",
        &["lane"],
        "Tasks, requests, responses and acknowledgements sent to other nodes.",
    ),
    counter(
        "althing_link_writes_total",
        &["lane"],
        "Socket writes to other nodes, each with one or more frames or with a heartbeat.",
    ),
    counter(
        "althing_store_remote_reads_total",
        &["kind"],
        "Reads that this node sent to the replica of another node. A request with several queries counts once, by its first query.",
    ),
    counter(
        "althing_tasks_sent_total",
        &["kind"],
        "Tasks for other nodes; a task for all nodes counts once.",
    ),
    counter(
        "althing_tasks_run_total",
        &["kind", "outcome"],
        "Tasks from other nodes that were executed or refused.",
    ),
    gauge("althing_routes", &[], "Sessions of all nodes in the route table."),
    gauge(
        "althing_route_events_waiting",
        &[],
        "Changes of the route table that this node has not processed yet.",
    ),
];

/// The values of a label, each with its meaning.
type Values = &'static [(&'static str, &'static str)];

/// Labels with a fixed set of values: metric, label, values. Conditions and mechanisms are not included, because their names are
/// defined in RFCs.
const VALUES: &[(&str, &str, Values)] = &[
    ("althing_connections_accepted_total", "listener", Listener::VALUES),
    ("althing_connections_rejected_total", "reason", Rejection::VALUES),
    ("althing_binds_refused_total", "reason", BindRefused::VALUES),
    ("althing_s2s_incoming_total", "event", IncomingEvent::VALUES),
    ("althing_admission_wait_seconds", "stage", AdmissionStage::VALUES),
    ("althing_chat_stage_seconds", "stage", ChatStage::VALUES),
    ("althing_keeps_total", "result", StoreResult::VALUES),
    ("althing_web_requests_total", "answer", WebAnswer::VALUES),
    ("althing_site_requests_total", "answer", SiteAnswer::VALUES),
    ("althing_file_requests_total", "answer", FileRequest::VALUES),
    ("althing_streams_resumed_total", "result", Resumed::VALUES),
    ("althing_config_reloads_total", "result", Reload::VALUES),
    ("althing_push_total", "outcome", Pushed::VALUES),
    ("althing_reports_total", "report", Report::VALUES),
    ("althing_tls_handshakes_total", "result", Handshake::VALUES),
    ("althing_acme_orders_total", "result", AcmeOrder::VALUES),
    ("althing_logins_total", "result", Login::VALUES),
    ("althing_logins_slowed_total", "action", Slowed::VALUES),
    ("althing_proxy65_connections_total", "result", ProxyConnection::VALUES),
    ("althing_source_requests_total", "source", SourceKind::VALUES),
    ("althing_source_failures_total", "source", SourceKind::VALUES),
    ("althing_source_requests_total", "result", SourceAnswer::VALUES),
    ("althing_registrations_total", "result", Registration::VALUES),
    ("althing_stanzas_total", "direction", Direction::VALUES),
    ("althing_file_bytes_total", "direction", Direction::VALUES),
    ("althing_stanzas_total", "kind", Name::VALUES),
    ("althing_delivery_total", "outcome", Delivery::VALUES),
    ("althing_stanzas_dropped_total", "reason", Dropped::VALUES),
    ("althing_own_requests_total", "outcome", OwnRequest::VALUES),
    ("althing_component_handshakes_total", "result", Attachment::VALUES),
    ("althing_component_stanzas_total", "direction", Direction::VALUES),
    ("althing_component_stanzas_total", "kind", Name::VALUES),
    ("althing_storage_duration_seconds", "op", StoreOp::VALUES),
];

/// The additional metrics of a node whose store is PostgreSQL.
pub const DATABASE_METRICS: &[Metric] = &[
    gauge("althing_database_up", &[], "1 if the node reaches the primary of its database and may use it."),
    gauge(
        "althing_database_durable",
        &[],
        "0 if a crash of the database or a failover can lose acknowledged data. The log says why.",
    ),
    gauge("althing_database_full", &[], "1 if the database has reported a full disk in the last seconds."),
    counter("althing_database_transactions_total", &[], "Committed transactions of this node."),
    counter("althing_database_changes_total", &[], "Changes in the committed transactions."),
    counter("althing_database_round_trips_total", &[], "Database round trips for writes."),
    counter(
        "althing_database_misses_total",
        &[],
        "Round trips for rows that a write or query had not prefetched.",
    ),
    counter(
        "althing_database_deferred_total",
        &[],
        "Changes that were deferred to a later transaction, because another node had locked their rows.",
    ),
    counter(
        "althing_database_lock_waits_total",
        &[],
        "Transactions that waited for the locks of other nodes.",
    ),
    counter("althing_database_retries_total", &[], "Transactions that failed and were retried."),
    counter("althing_database_connects_total", &[], "Write connections opened by this node."),
    counter("althing_database_queries_total", &[], "Queries of this node."),
    counter("althing_database_query_round_trips_total", &[], "Round trips to the database for queries."),
    counter(
        "althing_database_lost_commits_total",
        &[],
        "How often the database lost committed transactions, as after a failover to an asynchronous standby.",
    ),
];

/// Metrics of the process from the `prometheus` crate: name and meaning. Only on Linux.
pub const PROCESS_METRICS: &[(&str, &str)] = &[
    ("process_cpu_seconds_total", "CPU time of the process, in user and system mode."),
    ("process_max_fds", "Maximum number of open file descriptors."),
    ("process_open_fds", "Open file descriptors."),
    ("process_resident_memory_bytes", "Resident memory."),
    ("process_start_time_seconds", "Start time of the process, as a Unix timestamp."),
    ("process_threads", "Threads of the process."),
    ("process_virtual_memory_bytes", "Virtual memory."),
];

fn push_row(out: &mut String, metric: &Metric) {
    let kind = match metric.kind {
        MetricKind::Counter => "counter",
        MetricKind::Gauge => "gauge",
        MetricKind::Histogram(_) => "histogram",
    };
    let labels = metric.labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(" ");
    out.push_str(&format!("| `{}` | {kind} | {labels} | {} |\n", metric.name, metric.help));
}

/// The text of `docs/reference/metrics.md`. `modules` are the names of the modules.
pub fn markdown<'a>(modules: impl IntoIterator<Item = &'a str>) -> String {
    let mut out = "# Metrics\n\n\
         Generated by `althing reference metrics`; do not edit.\n\n\
         `GET /metrics` on `listen.http` returns these metrics in the Prometheus text format. Times are in seconds, sizes in bytes.\n\n\
         | name | kind | labels | meaning |\n|---|---|---|---|\n"
        .to_owned();
    METRICS.iter().for_each(|metric| push_row(&mut out, metric));
    out.push_str(
        "\nAdditional metrics of a node in a cluster. `group` is the Raft group, `peer` the other node:\n\n| name | kind | labels | meaning |\n|---|---|---|---|\n",
    );
    CLUSTER_METRICS.iter().for_each(|metric| push_row(&mut out, metric));
    out.push_str("\nAdditional metrics of a node that uses PostgreSQL:\n\n| name | kind | labels | meaning |\n|---|---|---|---|\n");
    DATABASE_METRICS.iter().for_each(|metric| push_row(&mut out, metric));

    out.push_str(
        "\nLabel values. Error conditions and SASL mechanisms have the names from their RFCs. A mechanism that the server\n\
         does not support is counted as `other`.\n\n| metric | label | value | meaning |\n|---|---|---|---|\n",
    );
    for (metric, label, values) in VALUES {
        for (value, meaning) in *values {
            out.push_str(&format!("| `{metric}` | `{label}` | `{value}` | {} |\n", meaning.trim()));
        }
    }

    let modules = Vec::from_iter(modules.into_iter().map(|name| format!("`{name}`"))).join(", ");
    out.push_str(&format!(
        "\nThe label `module` names a [protocol's module](../developers/specifications.md): {modules}.\n"
    ));

    out.push_str("\nProcess metrics, on Linux only:\n\n| name | meaning |\n|---|---|\n");
    for (name, help) in PROCESS_METRICS {
        out.push_str(&format!("| `{name}` | {help} |\n"));
    }
    out
}
