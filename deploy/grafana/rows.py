"""The collapsed rows below the first screen, with the details of each subject."""

from panels import SEVERITIES, Size, State, graph, row, timeline
from queries import Query, highest, of_althing, per_node, per_second, quantile, total

CPU = highest(of_althing("rate(process_cpu_seconds_total)"), "job, namespace, instance").expression

HEALTH = row(
    219,
    "Health",
    timeline(
        217,
        "Conditions over time",
        "The highest severity that any selected node reports for each condition. A starting node briefly reports"
        " quorum or database.",
        SEVERITIES,
        highest("althing_health_condition", "condition"),
        size=Size(16, 16),
    ),
    timeline(
        218,
        "Worst condition by node",
        "The highest severity that each node reports.",
        SEVERITIES,
        highest("althing_health_condition", "instance"),
        size=Size(8, 16),
    ),
)

SERVICE = row(
    1,
    "Service",
    graph(2, "Sessions", "Sessions on each node.", "short", total("althing_sessions", "instance"), stacked=True),
    graph(
        3,
        "Stanzas per second",
        "Stanzas read from clients (in) and written to them (out).",
        "ops",
        per_second("althing_stanzas_total", "direction, kind"),
    ),
    graph(
        4,
        "Logins per second",
        "Completed logins. `unavailable` means that the server could not check the password.",
        "ops",
        per_second("althing_logins_total", "result"),
        stacked=True,
    ),
    graph(
        5,
        "Login time",
        "Time from accepting a connection until resource binding.",
        "s",
        quantile(0.5, "althing_session_setup_duration_seconds", legend="median"),
        quantile(0.99, "althing_session_setup_duration_seconds", legend="99th percentile"),
    ),
    graph(
        6,
        "Routed stanzas per second",
        "Stanzas that were delivered, handled by the server, stored (`kept`) or returned with an error.",
        "ops",
        per_second("althing_delivery_total", "outcome"),
    ),
    graph(
        250,
        "Undelivered stanzas from strangers",
        "Unstored stanzas per second whose recipient was reading too slowly or was disconnected.",
        "ops",
        per_second("althing_stranger_overflows_total", "instance"),
    ),
    graph(
        8,
        "Connections",
        "Open client connections, by listener.",
        "short",
        total("althing_connections", "listener"),
        stacked=True,
    ),
    graph(
        9,
        "Connections per second",
        "Accepted connections, and those that a limit rejected.",
        "ops",
        per_second("althing_connections_accepted_total", "listener"),
        per_second("althing_connections_rejected_total", "reason", "rejected: {{reason}}"),
    ),
    graph(
        10,
        "TLS handshakes per second",
        "Handshakes by TLS version, and failed ones.",
        "ops",
        per_second("althing_tls_handshakes_total", "result"),
    ),
    graph(
        11,
        "TLS handshake time",
        "Duration of successful handshakes.",
        "s",
        quantile(0.5, "althing_tls_handshake_duration_seconds", legend="median"),
        quantile(0.99, "althing_tls_handshake_duration_seconds", legend="99th percentile"),
    ),
    graph(
        12,
        "Errors per second",
        "Stanza errors and stream errors that the server sent to clients.",
        "ops",
        per_second("althing_stanza_errors_total", "condition", "stanza: {{condition}}"),
        per_second("althing_stream_errors_total", "condition", "stream: {{condition}}"),
    ),
    graph(
        13,
        "Slow clients and registrations",
        "Clients disconnected for reading too slowly, and registration attempts, per second.",
        "ops",
        per_second("althing_slow_consumers_total", legend="slow clients closed"),
        per_second("althing_registrations_total", "result", "registration: {{result}}"),
    ),
    graph(
        79,
        "Message commit latency",
        "Time from routing until a message is committed, for accounts that have no other message waiting. It "
        "excludes filters and plug-ins.",
        "s",
        quantile(0.5, "althing_message_wait_seconds", legend="median"),
        quantile(0.9, "althing_message_wait_seconds", legend="90th percentile"),
        size=Size(12, 8),
    ),
    graph(
        80,
        "Account throttling per second",
        "Connections throttled because their accounts cause heavy load or exceed the rate limit. `althing stats "
        "--top` names the accounts.",
        "ops",
        per_second("althing_account_pauses_total", "instance"),
        size=Size(12, 8),
    ),
)

PUSH = row(
    223,
    "Push",
    graph(
        220,
        "Push notifications per second",
        "Notifications by outcome. Failed ones are retried, and disabled means that a registration was removed.",
        "short",
        per_second("althing_push_total", "outcome"),
    ),
    graph(
        221,
        "Push problems by node",
        "Notifications per second that failed or were dropped. If only one node has failures, check its outgoing"
        " connections.",
        "short",
        per_second('althing_push_total{outcome=~"failed|dropped"}', "instance, outcome"),
    ),
    graph(
        222,
        "Detached sessions",
        "Sessions without a connection, whose clients can still resume their streams. Phones among them depend "
        "on push notifications.",
        "short",
        total("althing_sessions_detached", "instance"),
    ),
)

SIGN_ON = row(
    230,
    "Sign-on and directories",
    timeline(
        224,
        "Sign-on conditions",
        "Problems with the single sign-on provider (sso), with its accounts and groups (people), and with "
        "directory synchronization (directory).",
        SEVERITIES,
        highest('althing_health_condition{condition=~"sso|people|directory"}', "condition"),
    ),
    graph(
        225,
        "Suspended accounts",
        "Accounts that are suspended until their next single sign-on.",
        "short",
        total("althing_sso_suspended_accounts", legend="suspended"),
    ),
    graph(
        226,
        "Logins by mechanism",
        "SASL logins per second. Browser logins that fail at the provider are not included.",
        "short",
        per_second("althing_logins_total", "mechanism, result"),
    ),
    graph(
        227,
        "Account source requests per second",
        "Logins and recipient lookups that a directory, token issuer or web service has handled.",
        "short",
        per_second("althing_source_requests_total", "source, result"),
    ),
    graph(
        228,
        "Account source failures per second",
        "Failures of account sources, including those masked by a fallback server or cached keys.",
        "short",
        per_second("althing_source_failures_total", "source"),
    ),
    graph(
        229,
        "Account source time, p99",
        "Duration of requests to account sources.",
        "s",
        quantile(0.99, "althing_source_duration_seconds", legend="p99"),
    ),
)

CLUSTER = row(
    14,
    "Cluster",
    graph(
        56,
        "Replicas that may fail",
        "At 0, the next failure stops the service. A node without quorum shows a negative number.",
        "short",
        per_node("althing_cluster_replicas_may_fail"),
        signed=True,
    ),
    timeline(
        15,
        "Leader",
        "The leader of each Raft group is green.",
        {0: State("follows", "transparent"), 1: State("leads", "green")},
        Query("althing_raft_is_leader", "{{group}} {{instance}}"),
    ),
    timeline(
        16,
        "Serving",
        "Nodes that have a lease from the leader. Only these serve clients.",
        {0: State("suspended", "red"), 1: State("serves", "green")},
        per_node("althing_cluster_serving"),
    ),
    graph(
        17,
        "Lease",
        "Time until a node suspends service, unless the leader renews its lease. It should stay well above 0.",
        "s",
        per_node("althing_cluster_lease_remaining_seconds"),
    ),
    graph(
        18,
        "Members and voters",
        "Members, including those that are down; voters (replicas) and learners of each Raft group.",
        "short",
        highest("althing_cluster_members", legend="members"),
        highest("althing_raft_voters", "group", "voters {{group}}"),
        highest("althing_raft_learners", "group", "learners {{group}}"),
    ),
    graph(
        19,
        "Nodes that know a leader",
        "In each Raft group, this should be the number of nodes.",
        "short",
        total("althing_raft_has_leader", "group"),
    ),
    graph(
        20,
        "Elections",
        "Leader changes in the last hour, and the Raft term. Rollouts cause some.",
        "short",
        highest("increase(althing_raft_leader_changes_total[1h])", "group", "changes {{group}}"),
        highest("althing_raft_term", "group", "term {{group}}"),
    ),
    graph(
        251,
        "Flushes per second",
        "Flushes of each node's Raft logs. The first screen shows how long they take.",
        "ops",
        per_second("althing_raft_flushes_total", "group, instance"),
    ),
    graph(
        22,
        "Proposals and commands per second",
        "A proposal is a batch of commands for the Raft log.",
        "ops",
        per_second("althing_raft_proposals_total", "group", "proposals {{group}}"),
        per_second("althing_raft_commands_total", "group", "commands {{group}}"),
    ),
    graph(
        23,
        "Commit time",
        "Time from a proposal until its node learns that it is committed.",
        "s",
        quantile(0.5, "althing_raft_proposal_duration_seconds", "group", "median {{group}}"),
        quantile(0.99, "althing_raft_proposal_duration_seconds", "group", "99th percentile {{group}}"),
    ),
    graph(
        24,
        "Sessions in the route table",
        "Each node knows the sessions of all nodes, so the lines should match. Nodes are scraped at different "
        "moments, so the lines differ a little while the number changes.",
        "short",
        per_node("althing_routes"),
    ),
    graph(
        25,
        "Suspensions",
        "How often a node suspended service in the last hour, because it lost contact with the cluster.",
        "short",
        per_node("increase(althing_cluster_suspensions_total[1h])"),
    ),
    graph(
        26,
        "Failed nodes",
        "Nodes that the leader declared down in the last hour. Graceful shutdowns do not count.",
        "short",
        total("increase(althing_cluster_nodes_down_total[1h])", legend="nodes"),
    ),
    graph(
        100,
        "Blocked drains",
        "Above 0, a drain is waiting until the node can stop without breaking quorum.",
        "short",
        per_second("althing_drain_deferrals_total", "instance"),
    ),
)

TRANSFERS = row(
    232,
    "Replica transfers",
    graph(
        209,
        "Copies of the store",
        "Replicas by the state of their copy. Only current copies provide redundancy.",
        "short",
        highest("althing_cluster_copies", "state"),
    ),
    graph(
        210,
        "Copy progress",
        "The least advanced transfer of the store to a replica. 100% if there is none.",
        "percentunit",
        Query("min(althing_cluster_copy_progress_ratio)", "progress"),
    ),
    graph(
        211,
        "Copy time remaining",
        "The estimated time until all replicas are current.",
        "s",
        highest("althing_cluster_copy_remaining_seconds", legend="remaining"),
    ),
    graph(
        231,
        "Failed transfers",
        "Snapshots that the leader could not transfer in the last hour, because a disk was full or a connection broke.",
        "short",
        total("increase(althing_raft_snapshot_failures_total[1h])", "group"),
    ),
    graph(
        212,
        "Log window",
        "A replica that returns within this time fetches only what it has missed.",
        "s",
        per_node("althing_store_log_tail_seconds"),
    ),
    graph(
        213, "Log size", "The disk space of the store's Raft log.", "bytes", per_node("althing_store_log_tail_bytes")
    ),
)


def share(expression: str) -> Query:
    """Each node's part of the sum. A node without the series is left out."""
    return per_node(f"{expression} / on (job, namespace) group_left () (sum by (job, namespace) ({expression}) > 0)")


BALANCE = row(
    57,
    "Balance",
    timeline(
        270,
        "Balancing by node",
        "Whether a node is giving sessions to the others. If it is blocked, `althing cluster status` shows the fix. "
        "A node is unknown while it cannot be scraped, or if it runs a release before 0.9.0.",
        {
            -1: State("unknown", "gray"),
            0: State("off", "purple"),
            1: State("resting", "green"),
            2: State("running", "blue"),
            3: State("blocked", "orange"),
        },
        per_node(
            "max by (instance) (althing_cluster_balance_state) "
            "or max by (instance) (0 * up - 1) and on (instance) last_over_time(althing_cluster_members[1d])"
        ),
    ),
    graph(
        271,
        "Obstacles to balancing",
        "Blocked nodes by reason. `nodes_not_chosen`: the load balancer skips the underused nodes. "
        "`clients_do_not_resume`: clients cannot reach every node. `no_movable_clients` needs no action.",
        "short",
        total("althing_cluster_balance_blocked", "reason"),
        stacked=True,
    ),
    graph(
        272,
        "Target share of the work",
        "Used and sleeping sessions, rooms and shared jobs should be divided like this. With the embedded store, "
        "replicas leave their work to the other nodes.",
        "percentunit",
        per_node("althing_cluster_balance_target_ratio"),
        stacked=True,
    ),
    graph(
        273,
        "Share of used sessions",
        "Connected clients that are in use, among the selected nodes. The shares should approach the target.",
        "percentunit",
        share('althing_cluster_balance_sessions{state="used"}'),
        stacked=True,
    ),
    graph(
        274,
        "Share of idle sessions",
        "Connected clients that are not in use, among the selected nodes. The shares should become equal.",
        "percentunit",
        share('althing_cluster_balance_sessions{state="idle"}'),
        stacked=True,
    ),
    graph(
        275,
        "Share of sleeping sessions",
        "Sessions without a connection, among the selected nodes. The shares should approach the target.",
        "percentunit",
        share('althing_cluster_balance_sessions{state="sleeping"}'),
        stacked=True,
    ),
    graph(
        276,
        "Share of rooms",
        "Occupied rooms, among the selected nodes. With many rooms, the shares are close to the target.",
        "percentunit",
        share("althing_rooms"),
        stacked=True,
    ),
    graph(
        277,
        "Share of CPU time",
        "The work that each of the selected nodes does. Replicas also run the store, so they exceed their target.",
        "percentunit",
        share(CPU),
        stacked=True,
    ),
    graph(
        58,
        "Sessions relative to the mean",
        "All sessions of a node. Replicas of the embedded store are below 1 if there are other nodes.",
        "short",
        per_node(
            "althing_sessions / on (job, namespace) group_left () clamp_min(avg by (job, namespace) "
            "(althing_sessions), 1)"
        ),
    ),
    graph(
        59,
        "Clients moved per second",
        "Clients that a node disconnected to rebalance sessions, and those that then resumed on another node.",
        "ops",
        per_second("althing_cluster_balance_closed_total", legend="disconnected"),
        per_second("althing_cluster_balance_moved_total", legend="moved"),
    ),
    graph(
        60,
        "Resumed streams per second",
        "Attempts to resume a stream (XEP-0198): on the same node (`here`), on another one (`elsewhere`), or "
        "without success.",
        "ops",
        per_second("althing_streams_resumed_total", "result"),
    ),
    graph(
        200,
        "CPU relative to the mean",
        "A node that stays far above 1 limits the cluster, however many nodes are added. Replicas of the "
        "embedded store are normally above the others.",
        "short",
        per_node(f"{CPU} / on (job, namespace) group_left () clamp_min(avg by (job, namespace) ({CPU}), 0.001)"),
    ),
    graph(
        201,
        "Stanzas per second by node",
        "Stanzas that each node receives and sends.",
        "ops",
        per_second("althing_stanzas_total", "instance"),
    ),
    graph(
        202,
        "Store operations per second by node",
        "Reads and writes that each node requests, including its share of the periodic jobs.",
        "ops",
        per_second("althing_storage_duration_seconds_count", "instance"),
    ),
)

STORE = row(
    27,
    "Store",
    graph(
        28,
        "Store operations per second",
        "Reads and writes of the store.",
        "ops",
        per_second("althing_storage_duration_seconds_count", "op"),
    ),
    graph(
        29,
        "Store time",
        "99th percentile. A write includes the flush to the disk.",
        "s",
        quantile(0.99, "althing_storage_duration_seconds", "instance, op", "{{op}} {{instance}}"),
    ),
    graph(
        30,
        "Write queue",
        "Writes queued for the store. At 16,384, requests are refused.",
        "short",
        per_node("althing_storage_queue_commands"),
    ),
    graph(
        31,
        "Store size",
        "Size of the store, and free space on the node's disk. With PostgreSQL, each node shows the size of all "
        "tables.",
        "bytes",
        Query("althing_storage_size_bytes", "{{instance}} store"),
        Query("althing_storage_free_bytes", "{{instance}} free"),
    ),
    graph(
        32,
        "Store errors per second",
        "`failed` means a bad disk, damaged data or a full queue. A few `unavailable` are normal while nodes "
        "start or stop.",
        "ops",
        per_second("althing_storage_errors_total", "instance", "{{instance}} failed"),
        per_second("althing_storage_unavailable_total", "instance", "{{instance}} unavailable"),
    ),
    graph(
        101,
        "Last backup age",
        "Time since `althing backup` last succeeded. 0 if it never has.",
        "s",
        Query(
            "time() - max(althing_last_backup_timestamp_seconds > 0) or max(althing_last_backup_timestamp_seconds)",
            "age",
        ),
    ),
    graph(
        214,
        "Restorable point age",
        "How much recent data a restore from the backups would lack. Continuous backups keep it near one minute."
        " 0 if there is no restorable point.",
        "s",
        Query(
            "time() - max(althing_backup_restorable_timestamp_seconds > 0) or "
            "max(althing_backup_restorable_timestamp_seconds)",
            "age",
        ),
        highest("althing_backup_restorable_max_age_seconds", legend="limit"),
    ),
)

POSTGRESQL = row(
    72,
    "PostgreSQL",
    timeline(
        73,
        "Database connection",
        "Whether each node reaches the primary and may use the database.",
        {0: State("away", "red"), 1: State("connected", "green")},
        per_node("althing_database_up"),
    ),
    graph(
        74,
        "Data at risk or lost",
        "`at risk` is 1 if a crash or a failover of the database can lose acknowledged data. `lost` counts how "
        "often the nodes have detected such a loss since startup.",
        "short",
        Query("1 - min(althing_database_durable)", "at risk"),
        total("althing_database_lost_commits_total", legend="lost"),
    ),
    graph(
        75,
        "Transactions and queries per second",
        "Each node commits one transaction at a time. Queries use its other connections.",
        "ops",
        per_second("althing_database_transactions_total", "instance", "transactions {{instance}}"),
        per_second("althing_database_queries_total", "instance", "queries {{instance}}"),
    ),
    graph(
        76,
        "Transaction size",
        "Changes and round trips per transaction. Near 512 changes, the node's writer is saturated. About three "
        "round trips are normal.",
        "short",
        Query(
            "sum by (instance) (rate(althing_database_changes_total)) / sum by (instance) "
            "(rate(althing_database_transactions_total))",
            "changes {{instance}}",
        ),
        Query(
            "sum by (instance) (rate(althing_database_round_trips_total)) / sum by (instance) "
            "(rate(althing_database_transactions_total))",
            "round trips {{instance}}",
        ),
    ),
    graph(
        77,
        "Contention per second",
        "Changes that were deferred, and transactions that waited, because another node was changing the same "
        "account or room. If there are many, additional nodes add no capacity.",
        "ops",
        per_second("althing_database_deferred_total", "instance", "deferred {{instance}}"),
        per_second("althing_database_lock_waits_total", "instance", "waits {{instance}}"),
    ),
    graph(
        78,
        "Retries and new connections per second",
        "Retried transactions, and new write connections. A failover causes a few.",
        "ops",
        per_second("althing_database_retries_total", "instance", "retries {{instance}}"),
        per_second("althing_database_connects_total", "instance", "connections {{instance}}"),
    ),
)

LINKS = row(
    33,
    "Links and tasks",
    timeline(
        34,
        "Links",
        "Connections between nodes. After a scale-down, links to a departed node stay down until it is removed.",
        {0: State("down", "red"), 1: State("up", "green")},
        Query("althing_link_up", "{{instance}} to {{peer}}, {{lane}}"),
        size=Size(16, 8),
    ),
    graph(
        35,
        "New links",
        "Connections to other nodes that were opened in the last hour. Each restart causes some.",
        "short",
        total("increase(althing_link_connects_total[1h])", "instance, peer", "{{instance}} to {{peer}}"),
    ),
    graph(
        36,
        "Link queues",
        "Tasks and requests that are queued or in flight.",
        "short",
        total("althing_link_waiting", "instance, peer, lane", "{{instance}} to {{peer}}, {{lane}}"),
    ),
    graph(
        37,
        "Link queues in bytes",
        "Size of the queued tasks and requests. At 16 MiB, a lane refuses more.",
        "bytes",
        total("althing_link_waiting_bytes", "instance, peer, lane", "{{instance}} to {{peer}}, {{lane}}"),
    ),
    graph(
        38,
        "Resent frames per second",
        "Frames retransmitted after a reconnect.",
        "ops",
        per_second("althing_link_resent_total", "instance, peer", "{{instance}} to {{peer}}"),
    ),
    graph(
        39,
        "Tasks sent per second",
        "Tasks for other nodes, by type.",
        "ops",
        per_second("althing_tasks_sent_total", "kind"),
    ),
    graph(
        40,
        "Tasks run per second",
        "Tasks from other nodes. They are refused if this node is suspended, or the sender is considered down.",
        "ops",
        per_second("althing_tasks_run_total", "kind, outcome"),
    ),
)

ROOMS = row(
    48,
    "Rooms",
    graph(49, "Rooms", "Rooms with occupants, by hosting node.", "short", per_node("althing_rooms")),
    graph(
        50, "Occupants", "Occupants, by the node that hosts their room.", "short", per_node("althing_room_occupants")
    ),
    graph(
        51,
        "Room messages per second",
        "Messages that rooms have accepted. Each counts once, however many occupants get it.",
        "ops",
        per_node("rate(althing_room_messages_total)"),
    ),
    graph(
        52,
        "Pending room requests",
        "Stanzas that their rooms have not handled yet, by the sender's node. A spike is normal while rooms move"
        " between nodes.",
        "short",
        per_node("althing_room_requests_waiting"),
    ),
    graph(
        53,
        "Rooms loaded per second",
        "Rooms read from the store: on first use, or on takeover from another node.",
        "ops",
        per_node("rate(althing_room_loads_total)"),
    ),
    graph(
        54,
        "Catch-ups per second",
        "Sessions that read missing events of a room from the store.",
        "ops",
        per_node("rate(althing_room_catch_ups_total)"),
    ),
)

UPLOADS = row(
    61,
    "Uploads",
    graph(
        62,
        "File requests per second",
        "HTTP requests for uploaded files, by their result.",
        "ops",
        per_second("althing_file_requests_total", "answer"),
    ),
    graph(
        63,
        "File traffic",
        "Uploads (in) and downloads (out).",
        "Bps",
        per_second("althing_file_bytes_total", "direction"),
    ),
    graph(
        64,
        "Missing copies",
        "Files that a replica still has to copy. `unavailable` files are not on any running node.",
        "short",
        Query("althing_file_copies_missing", "{{instance}} missing"),
        Query("althing_files_unavailable", "{{instance}} unavailable"),
    ),
)

FEDERATION = row(
    65,
    "Federation",
    graph(
        66,
        "Federation streams",
        "Authenticated streams to (out) and from (in) remote servers.",
        "short",
        total("althing_s2s_streams", "direction"),
    ),
    graph(
        67,
        "Connection attempts per second",
        "Attempts to open a stream to a remote server. `althing servers` names the domains that fail.",
        "ops",
        per_second("althing_s2s_connection_attempts_total", "outcome"),
    ),
    graph(
        68,
        "Outgoing stanzas per second",
        "Stanzas that remote servers acknowledged (sent), and those that were rejected or abandoned (failed).",
        "ops",
        per_second("althing_s2s_outgoing_stanzas_total", "outcome"),
    ),
    graph(
        69,
        "Incoming stream events per second",
        "Stanzas, authentications and limit violations on streams from remote servers.",
        "ops",
        per_second("althing_s2s_incoming_total", "event"),
    ),
    graph(
        70,
        "Outboxes",
        "Stored stanzas queued for remote servers. An outbox grows while its server is unreachable.",
        "short",
        total("althing_s2s_outbox_messages", "instance"),
    ),
    graph(
        71,
        "In-memory queues",
        "Size of the stanzas queued for remote servers in memory only.",
        "bytes",
        total("althing_s2s_queued_bytes", "instance"),
    ),
    graph(
        102,
        "Fullest outbox",
        "At 100%, messages to that server are refused.",
        "percentunit",
        highest("althing_s2s_outbox_usage_ratio", legend="used"),
    ),
)

API = row(
    90,
    "API",
    graph(
        87,
        "Calls per second",
        "Calls through the HTTP API, the console and the command line.",
        "short",
        per_second("althing_operations_total", "operation"),
    ),
    graph(
        88,
        "Outcomes per second",
        "Successful calls, and errors by type.",
        "short",
        per_second("althing_operations_total", "outcome"),
    ),
    graph(
        89,
        "Call time",
        "99% of the calls take less than this.",
        "s",
        quantile(0.99, "althing_operation_duration_seconds", "operation"),
    ),
)

EVENTS = row(
    95,
    "Events and webhooks",
    graph(
        91,
        "Events per second",
        "Events added to the log, and events accepted by webhook endpoints.",
        "short",
        per_second("althing_events_total", legend="logged"),
        per_second("althing_webhook_events_total", legend="delivered"),
    ),
    graph(
        92,
        "Webhook lag",
        "Age of the oldest undelivered event.",
        "s",
        highest("althing_webhook_lag_seconds", legend="lag"),
    ),
    graph(
        93,
        "Failures per second",
        "Failed requests are retried. Gaps and missing audit entries are lost.",
        "short",
        per_second("althing_webhook_failures_total", legend="failed requests"),
        per_second("althing_webhook_gaps_total", legend="gaps"),
        per_second("althing_audit_failures_total", legend="missing audit entries"),
    ),
    graph(94, "Event log size", "Includes the audit log.", "bytes", highest("althing_event_log_bytes", legend="size")),
)

FILTERS = row(
    99,
    "Filters",
    graph(
        96,
        "Matches per second",
        "Messages that each rule has matched, by the result.",
        "short",
        per_second("althing_filter_matches_total", "rule, result"),
    ),
    graph(
        97,
        "Filter latency",
        "99th percentile of the time that messages wait for a filter service.",
        "s",
        quantile(0.99, "althing_filter_question_duration_seconds", legend="99%"),
    ),
    graph(
        98,
        "Reports per second",
        "Abuse reports by users and by rules.",
        "short",
        per_second("althing_reports_total", "report"),
    ),
)

PLUGINS = row(
    203,
    "Plug-ins",
    graph(
        204,
        "Plug-in calls",
        "Handler calls by plug-in, hook and result.",
        "short",
        per_second("althing_plugin_calls_total", "plugin, hook, result"),
    ),
    graph(
        205,
        "Failed plug-in calls",
        "Calls that threw an exception or exceeded a limit. `althing plugin logs` shows the errors.",
        "short",
        per_second('althing_plugin_calls_total{result="failed"}', "plugin, hook"),
    ),
    graph(
        206,
        "Plug-in call duration, p99",
        "Includes queuing and waiting for requests. A hook delays its stanza for this long.",
        "s",
        quantile(0.99, "althing_plugin_call_duration_seconds", "plugin"),
    ),
    graph(
        207,
        "Plug-in CPU time per call, p99",
        "A hook fails when it exceeds its CPU time limit.",
        "s",
        quantile(0.99, "althing_plugin_cpu_seconds", "plugin"),
    ),
    graph(
        208,
        "Plug-in CPU usage",
        "On the busiest node. A plug-in has one thread per node, so it cannot use more than one core.",
        "percentunit",
        highest("rate(althing_plugin_cpu_seconds_sum)", "plugin"),
    ),
    timeline(
        233,
        "Plug-in condition",
        "Whether a plug-in is failing on each node. althing health names it.",
        SEVERITIES,
        highest('althing_health_condition{condition="plugin"}', "instance"),
    ),
    graph(
        234,
        "Bot messages per second",
        "Messages that bots have taken from their inboxes, by result.",
        "short",
        per_second("althing_bot_messages_total", "plugin, result"),
    ),
    graph(
        235,
        "Bot backlog",
        "Questions that bots are answering or have queued.",
        "short",
        total("althing_bot_backlog_messages", "plugin"),
    ),
)

SYSTEM = row(
    41,
    "System",
    graph(
        55,
        "Restarts",
        "Restarts of each node in the last hour, caused by crashes or rollouts.",
        "short",
        per_node(
            "changes(max by (instance) (process_start_time_seconds and on (job, namespace, instance) "
            "althing_build_info)[1h:30s])"
        ),
    ),
    graph(
        45,
        "Uptime",
        "Time since the process started.",
        "s",
        per_node(
            "time() - max by (instance) (process_start_time_seconds and on (job, namespace, instance) "
            "althing_build_info)"
        ),
    ),
    graph(
        46,
        "Versions",
        "Nodes of each version.",
        "short",
        Query("count by (version) (althing_build_info)", "{{version}}"),
    ),
    graph(42, "CPU", "Cores in use.", "short", highest(of_althing("rate(process_cpu_seconds_total)"), "instance")),
    graph(43, "Memory", "Resident memory.", "bytes", highest(of_althing("process_resident_memory_bytes"), "instance")),
    graph(
        44,
        "File descriptors",
        "Share of the limit that is in use.",
        "percentunit",
        highest(of_althing("process_open_fds / process_max_fds"), "instance"),
    ).max(1),
    graph(
        47,
        "Certificates",
        "Time until the certificates expire.",
        "s",
        Query("(althing_tls_certificate_expiry_timestamp_seconds > 0) - time()", "{{instance}} for clients"),
        Query("(althing_cluster_certificate_expiry_timestamp_seconds > 0) - time()", "{{instance}} for nodes"),
        signed=True,
    ),
    graph(
        103,
        "Memory utilization",
        "Resident memory, relative to the container's, systemd unit's or machine's limit.",
        "percentunit",
        per_node(
            "max by (instance) (process_resident_memory_bytes) / max by (instance) (althing_memory_limit_bytes > 0)"
        ),
    ),
    graph(
        104,
        "Job failures and panics",
        "Failed runs of periodic jobs, and panics in any task.",
        "ops",
        per_second("althing_job_failures_total", "task"),
        per_second("althing_panics_total", "instance", "panics on {{instance}}"),
    ),
    graph(
        105,
        "Time since a job last succeeded",
        "On any of the selected nodes. The slowest jobs run every 10 minutes.",
        "s",
        Query("time() - max by (task) (althing_job_last_success_timestamp_seconds > 0)", "{{task}}"),
    ),
    graph(
        252,
        "Dropped log lines per second",
        "Lines that are missing from the log, because standard error was too slow or could not be written.",
        "ops",
        per_second("althing_log_lines_dropped_total", "instance"),
    ),
)

ROWS = [
    HEALTH,
    SERVICE,
    PUSH,
    SIGN_ON,
    CLUSTER,
    TRANSFERS,
    BALANCE,
    STORE,
    POSTGRESQL,
    LINKS,
    ROOMS,
    UPLOADS,
    FEDERATION,
    API,
    EVENTS,
    FILTERS,
    PLUGINS,
    SYSTEM,
]
