"""The first screen, which answers "are users suffering, and why?"."""

from grafana_foundation_sdk.builders import common, timeseries
from grafana_foundation_sdk.models import common as style
from grafana_foundation_sdk.models.dashboard import DynamicConfigValue, MatcherConfig

from panels import SEVERITIES, Panel, Size, State, figure, graph, legend, thresholds
from queries import Query, highest, per_second, quantile, total

# The share of chats and logins that may miss their objective, as in the alerts.
BUDGET = 0.005
OBJECTIVE_COLORS: list[str | float] = ["red", 0.97, "orange", 1 - BUDGET, "green"]
# Stands for the fault tolerance of a single server, so that "no data" is left for a cluster that does not respond.
SINGLE_SERVER = -100

WIDE_FIGURE = Size(4, 3)
FIGURE = Size(3, 3)
NARROW_GRAPH = Size(5, 7)
GRAPH = Size(6, 6)


def quick_chats(window: str) -> str:
    """The share of chats that took at most a second. Prometheus 3 writes that bound as 1.0."""
    quick = 'althing_chat_seconds_bucket{le=~"1|1[.]0"}'
    return f"sum(increase({quick}[{window}])) / sum(increase(althing_chat_seconds_count[{window}]))"


def failed_logins(minutes: int) -> str:
    """The share of logins that the server failed. The recording rules in deploy/alerts explain each part."""
    unavailable = f'increase(althing_logins_total{{result="unavailable"}}[{minutes}m])'
    throttled = f'increase(althing_logins_slowed_total{{action="refused"}}[{minutes + 1}m])'
    unchecked = f"sum(clamp_min(sum by (instance) ({unavailable} or -{throttled}), 0))"
    unbound = f'sum(increase(althing_binds_refused_total{{reason=~"unavailable|binds_waiting"}}[{minutes}m]))'
    successes = f'sum(increase(althing_logins_total{{result="success"}}[{minutes}m]))'
    return f"clamp_max(({unchecked} + {unbound}) / ({unchecked} + {successes}), 1)"


def summary(
    number: int, title: str, description: str, unit: str, *queries: Query, size: Size = GRAPH
) -> timeseries.Panel:
    """A small graph. Its legend lists only the series that were above 0, so that it names the cause."""
    panel = graph(number, title, description, unit, *queries, size=size)
    is_zero = MatcherConfig("byValue", {"reducer": "allIsZero", "op": "gte", "value": 0})
    hide = DynamicConfigValue("custom.hideFrom", {"legend": True, "tooltip": True, "viz": False})
    return panel.legend(legend(style.LegendDisplayMode.LIST)).with_override(is_zero, [hide])


def with_limit(limit: float, panel: timeseries.Panel) -> timeseries.Panel:
    """Draws a line at the limit. The axis reaches it, so that harmless values look small."""
    line = common.GraphThresholdsStyleConfig().mode(style.GraphThresholdsStyleMode.DASHED)
    return panel.thresholds(thresholds(["transparent", limit, "red"])).thresholds_style(line).axis_soft_max(limit)


def with_ranking(panel: timeseries.Panel) -> timeseries.Panel:
    """Lists the series beside the graph, starting with the highest."""
    ranking = legend(style.LegendDisplayMode.TABLE).placement(style.LegendPlacement.RIGHT)
    return panel.legend(ranking.calcs(["max"]).sort_by("Max").sort_desc(True))


FIGURES: list[Panel] = [
    figure(
        85,
        "Chats within a second",
        "Over the last hour. The objective is 99.5%. Throttled senders and slow recipients do not count against it.",
        "percentunit",
        Query(quick_chats("1h"), "Chats within a second"),
        size=WIDE_FIGURE,
        colors=OBJECTIVE_COLORS,
        missing="no chats",
    ).decimals(2),
    figure(
        84,
        "Logins without a server error",
        "Over the last hour. The objective is 99.5%. Wrong passwords do not count.",
        "percentunit",
        Query(f"1 - {failed_logins(60)}", "Logins without a server error"),
        size=WIDE_FIGURE,
        colors=OBJECTIVE_COLORS,
        missing="no logins",
    ).decimals(2),
    figure(
        86,
        "Firing alerts",
        "Alerts that are firing for this cluster. Also 0 if the rules are not installed.",
        "none",
        Query('count(ALERTS{alertname=~"Althing.+", alertstate="firing"}) or vector(0)', "Firing alerts"),
        size=FIGURE,
        colors=["green", 1, "red"],
    ),
    figure(
        81,
        "Nodes serving",
        "Nodes that Prometheus can scrape, and that hold a lease and can reach their database.",
        "none",
        Query(
            "count(althing_build_info unless on (instance) althing_cluster_serving == 0 "
            "unless on (instance) althing_database_up == 0) or vector(0)",
            "Nodes serving",
        ),
        size=FIGURE,
        colors=["red", 1, "green"],
    ),
    figure(
        82,
        "Replicas that may fail",
        "Replicas that can still fail without an outage. Below 0, quorum is lost.",
        "none",
        Query(
            f"max(althing_cluster_replicas_may_fail) or 0 * count(althing_build_info) + {SINGLE_SERVER}",
            "Replicas that may fail",
        ),
        size=FIGURE,
        colors=["red", 0, "orange", 1, "green"],
        states={SINGLE_SERVER: State("no cluster", "text")},
    ),
    figure(
        83,
        "Sessions",
        "Sessions on all nodes.",
        "short",
        total("althing_sessions", legend="Sessions"),
        size=FIGURE,
        colors=["orange", 1, "green"],
    ),
    figure(
        216,
        "Newest restorable point",
        "The age of the newest point that a backup can restore. It is red after two days. "
        "If continuous backups are late, the condition backup appears much sooner.",
        "s",
        Query(
            "time() - max(althing_backup_restorable_timestamp_seconds > 0) "
            "or max(althing_backup_restorable_timestamp_seconds) - 1",
            "Age",
        ),
        size=WIDE_FIGURE,
        colors=["green", 2 * 24 * 3600, "red"],
        states={-1: State("no backup", "blue")},
    ),
    figure(
        215,
        "Health conditions",
        "The current conditions of the whole cluster. Run althing health to see each problem and its fix.",
        "none",
        Query(
            "max by (condition) (althing_health_condition "
            'unless (althing_health_condition{condition=~"quorum|database"} == 3 '
            "and on (instance) althing_cluster_serving == 0 and on () althing_cluster_serving == 1)) > 0 "
            'or on () label_replace(0 * max(althing_health_condition), "condition", "all conditions", "", "") '
            'or on () label_replace(vector(3), "condition", "no node responds", "", "")',
            "{{condition}}",
        ),
        size=Size(24, 3),
        colors=["green", 1, "blue", 2, "orange", 3, "red"],
        states=SEVERITIES,
    )
    .text_mode(style.BigValueTextMode.VALUE_AND_NAME)
    .orientation(style.VizOrientation.VERTICAL),
]

SLOW_CHATS = summary(
    240,
    "Chats slower than a second",
    "Their share of all chats. Above the line, the objective is being missed.",
    "percentunit",
    Query(f"clamp_min(1 - {quick_chats('$__rate_interval')}, 0)", "slow chats"),
    size=NARROW_GRAPH,
)
CHAT_TIME = summary(
    241,
    "Chat time",
    "From reading a chat until it is handed over, including filters and plug-ins. The mean is exact, "
    "and the percentile is estimated from buckets.",
    "s",
    Query("sum(rate(althing_chat_seconds_sum)) / sum(rate(althing_chat_seconds_count))", "mean"),
    quantile(0.99, "althing_chat_seconds", legend="99th percentile"),
    size=NARROW_GRAPH,
)
STAGE_TIME = summary(
    242,
    "Chat time by stage and node",
    "The mean time that a chat spends in each stage. The highest line is the cause of slow chats.",
    "s",
    Query(
        "sum by (stage, instance) (rate(althing_chat_stage_seconds_sum)) "
        "/ sum by (stage, instance) (rate(althing_chat_stage_seconds_count))",
        "{{stage}} on {{instance}}",
    ),
    size=Size(9, 7),
)
OLDEST_CHAT = summary(
    243,
    "Oldest waiting chat",
    "The age of the oldest chat that is still in a stage. A stuck chat appears here, but not in the other graphs.",
    "s",
    highest("althing_chat_oldest_seconds", "stage, instance", "{{stage}} on {{instance}}"),
    size=NARROW_GRAPH,
)

TRAFFIC = summary(
    244,
    "Chats and logins per second",
    "A sudden fall can mean that users cannot reach the server, which the server cannot count as an error.",
    "ops",
    per_second("althing_chat_seconds_count", legend="chats"),
    per_second("althing_room_messages_total", legend="room messages"),
    per_second('althing_logins_total{result="success"}', legend="logins"),
)
FAILED = summary(
    245,
    "Failed stanzas per second",
    "Messages that could not be stored or sent to a remote server, and all errors that senders received. "
    "Apps cause some `item-not-found` and `service-unavailable` in normal use. `althing why USER` explains a case.",
    "ops",
    per_second('althing_keeps_total{result="refused"}', legend="not stored"),
    per_second('althing_s2s_outgoing_stanzas_total{outcome="failed"}', legend="not sent to a remote server"),
    per_second("althing_stanza_errors_total", "condition"),
)
DROPPED = summary(
    7,
    "Dropped stanzas per second",
    "Dropped stanzas by reason, and stanzas that did not fit into a mailbox. `rule` and `twice` are routine, "
    "and `loop` is a bug. `althing why USER` explains a case.",
    "ops",
    per_second("althing_stanzas_dropped_total", "reason"),
    per_second("althing_mailbox_full_total", legend="did not fit into a mailbox"),
)
DISCONNECTS = summary(
    246,
    "Disconnects per second",
    "Connections that the server ended, and streams that could not be resumed. "
    "`conflict` usually means that two devices use one resource. `althing why USER` explains a case.",
    "ops",
    per_second("althing_stream_errors_total", "condition"),
    per_second("althing_slow_consumers_total", legend="read too slowly"),
    per_second("althing_cluster_balance_closed_total", legend="rebalanced"),
    per_second('althing_streams_resumed_total{result="failed"}', legend="not resumed"),
)

LOGIN_ERRORS = summary(
    247,
    "Logins that the server failed",
    "The share of the logins in five minutes that the server could not check, or that got no session because it "
    "was unavailable or overloaded. Above the line, the objective is being missed.",
    "percentunit",
    Query(failed_logins(5), "failed logins"),
)
FAILED_LOGINS = summary(
    248,
    "Failed logins and handshakes per second",
    "Each step at which a client can fail to connect. `althing why` lists the addresses and reasons.",
    "ops",
    per_second("althing_connections_rejected_total", "reason", "connection: {{reason}}"),
    per_second('althing_tls_handshakes_total{result="failed"}', legend="TLS handshake"),
    per_second('althing_logins_total{result="failure"}', legend="wrong credentials"),
    per_second('althing_logins_total{result="unavailable"}', legend="login not checked or throttled"),
    per_second('althing_logins_slowed_total{action="refused"}', legend="login throttled"),
    per_second("althing_binds_refused_total", "reason", "session: {{reason}}"),
)
FLUSH_TIME = summary(
    249,
    "Flush time by replica",
    "90th percentile of the flushes of the Raft logs. The quorum hides one slow disk until another replica stops. "
    "Empty on a single server.",
    "s",
    quantile(0.9, "althing_raft_flush_seconds", "instance"),
)
LAG = summary(
    21,
    "Replication lag",
    "Raft log entries that the slowest replica lacks, as measured by the leader. "
    "Empty on a single server, or if the leader is not selected.",
    "short",
    highest("althing_raft_follower_lag_entries", "group"),
)

GRAPHS: list[Panel] = [
    with_limit(BUDGET, SLOW_CHATS),
    with_limit(1, CHAT_TIME),
    with_ranking(STAGE_TIME),
    with_limit(5, OLDEST_CHAT),
    TRAFFIC,
    FAILED,
    DROPPED,
    DISCONNECTS,
    with_limit(BUDGET, LOGIN_ERRORS),
    FAILED_LOGINS,
    with_limit(0.25, FLUSH_TIME),
    LAG,
]
