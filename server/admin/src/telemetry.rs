//! Writes the log to standard error, as text or as JSON. `docs/reference/log-fields.md` describes its fields.

mod escape;
pub mod output;
pub mod queue;

use std::io::IsTerminal;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, reload};

use althing_base::config::{Log, LogFormat, log_directives};
use althing_cluster::raft::QUIET_LOG;
use althing_storage as storage;

use escape::EscapedFields;
pub use escape::{Printable, escape_json};
use output::EventWriter;

/// The log filter of this process. It can be replaced while the process runs.
#[derive(Clone)]
pub struct LogFilter {
    replace: Arc<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>,
    text: Arc<Mutex<String>>,
}

/// A parsed filter and its text.
pub struct ParsedFilter {
    filter: EnvFilter,
    text: String,
}

impl LogFilter {
    /// Parses a filter, and puts the default rules of the server before it.
    ///
    /// # Errors
    /// The text is not a valid filter.
    pub fn parse(text: &str) -> Result<ParsedFilter, TelemetryError> {
        let directives = log_directives(text).map_err(TelemetryError::Filter)?;
        // The default rules come first, so that the filter of the operator overrides them.
        let filter = EnvFilter::try_new(format!("{QUIET_LOG},{},{directives}", storage::QUIET_LOG))
            .map_err(|error| TelemetryError::Filter(error.to_string()))?;
        Ok(ParsedFilter { filter, text: text.to_owned() })
    }

    /// Replaces the filter.
    pub fn set(&self, parsed: ParsedFilter) {
        // This fails only if the log no longer exists, and then there is nothing to filter.
        let _ = (self.replace)(parsed.filter);
        *self.text.lock() = parsed.text;
    }

    /// The text of the current filter.
    pub fn text(&self) -> String {
        self.text.lock().clone()
    }
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// `log.filter` is invalid.
    #[error("log.filter is not a valid filter: {0}")]
    Filter(String),
    /// Logging is already set up. This is possible only once for each process.
    #[error("logging is already set up")]
    AlreadySet(#[from] tracing_subscriber::util::TryInitError),
}

/// Starts logging for this process. Only the command line calls this, because nodes that share a process share its log.
///
/// Lines are written synchronously, unless the queue of standard error is running, as it is in `althing run`.
///
/// # Errors
///
/// The filter is invalid, or logging is already set up.
pub fn init(log: &Log) -> Result<LogFilter, TelemetryError> {
    let parsed = LogFilter::parse(&log.filter)?;
    let base =
        tracing_subscriber::fmt().with_env_filter(parsed.filter).with_writer(EventWriter::new(log.format));
    let replace: Arc<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync> = match log.format {
        LogFormat::Human => {
            let base = base.fmt_fields(EscapedFields);
            let base = base.with_ansi(std::io::stderr().is_terminal()).with_filter_reloading();
            let handle = base.reload_handle();
            base.finish().try_init()?;
            Arc::new(move |filter| handle.reload(filter))
        }
        LogFormat::Json => {
            let base = base.json().flatten_event(true).with_current_span(true).with_span_list(false);
            let base = base.with_filter_reloading();
            let handle = base.reload_handle();
            base.finish().try_init()?;
            Arc::new(move |filter| handle.reload(filter))
        }
    };
    Ok(LogFilter { replace, text: Arc::new(Mutex::new(parsed.text)) })
}

/// Runs `work`, and writes the warnings that it logs on this thread to standard error. For commands, which have no log.
pub fn show_warnings<T>(work: impl FnOnce() -> T) -> T {
    let log = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(EventWriter::new(LogFormat::Human));
    let log = log.fmt_fields(EscapedFields).with_ansi(false).with_target(false).without_time();
    tracing::subscriber::with_default(log.finish(), work)
}

/// Fields of log events and spans: name, kind, meaning. A name has the same meaning in the whole log.
pub const FIELDS: &[(&str, &str, &str)] = &[
    ("affiliation", "text", "New affiliation of a user with a room."),
    ("answer", "text", "Response to an HTTP request, with the values of `althing_web_requests_total`."),
    ("applied", "number", "Index in the Raft log of the route table."),
    (
        "by",
        "text",
        "The caller: the system user on the admin socket, the IP address on the admin port, the name of an API key, or the JID that runs an ad-hoc command.",
    ),
    ("bytes", "number", "Size of a stanza or of stored data, or snapshot bytes completed so far."),
    ("change", "text", "Membership change in a Raft group, or a change to a room."),
    ("changed", "list", "Configuration keys whose value has changed."),
    ("cluster", "text", "Cluster ID."),
    ("command", "text", "Node of the ad-hoc command (XEP-0050) that a user executes."),
    ("condition", "text", "Element name of a stream, stanza or SASL error condition."),
    ("database", "text", "User, hosts and name of the PostgreSQL database."),
    ("deleted", "number", "Number of archived messages that were deleted because of their age or size."),
    ("detail", "text", "The rule, plug-in, list, limit or error behind a `reason`."),
    ("direction", "text", "`in` (from the client or component) or `out` (to it)."),
    (
        "domain",
        "text",
        "Domain that was added, changed, removed or requested, or whose account source was queried.",
    ),
    ("domains", "list", "Domains that the node serves, or the added ones among them."),
    ("error", "text", "The error, followed by its causes."),
    ("expired", "number", "Number of pending messages that were deleted because they have expired."),
    ("files", "number", "Number of uploaded files."),
    ("filter", "text", "The current log filter, in the format of `log.filter`."),
    ("format", "number", "Storage format of the embedded store or of the PostgreSQL tables."),
    ("from", "JID", "Sender of the stanza."),
    ("group", "text", "Raft group: `routes` or `store`."),
    ("host", "text", "DNS name for which a certificate is ordered."),
    ("id", "text", "Stanza ID, chosen by the sender."),
    ("incarnation", "number", "Counter that increases each time the node starts or loses its lease."),
    ("invitation", "text", "Id of an invitation, as in `althing invite list`. It does not reveal the link."),
    ("jid", "JID", "Full JID of the session or component, or bare JID of the account."),
    ("key", "text", "Name of an API key."),
    ("kind", "text", "`message`, `presence` or `iq`."),
    (
        "lane",
        "text",
        "Purpose of a connection between nodes: `routes`, `store`, `snapshot`, `tasks` or `discovery`.",
    ),
    ("left", "number", "Number of actions, stanzas or log lines that were discarded or refused."),
    ("list", "text", "Entry of `moderation.block_lists`."),
    ("listener", "text", "`c2s`, `c2s_tls`, `component` or `component_tls`."),
    ("mechanism", "text", "SASL mechanism."),
    ("member", "text", "Name of another node of the cluster, or its id if the name is unknown."),
    (
        "messages",
        "number",
        "Number of messages that are still in the store: received by clients, or queued for remote servers.",
    ),
    ("module", "text", "Module that has handled or refused the stanza."),
    ("network", "text", "Banned IP address or network."),
    ("node", "text", "Value of `node.name`."),
    ("origin", "text", "Origin of a web page, as its browser reports it."),
    ("others", "number", "Number of sessions that the account already has."),
    (
        "pass",
        "text",
        "On whose behalf the modules process the stanza: `outbound` (its sender), `server`, `account`, or `inbound` (its recipient).",
    ),
    ("path", "text", "File or directory."),
    ("peer", "IP address", "Address of the client or component."),
    ("plugin", "text", "Name of a plug-in."),
    ("possible", "number", "Number of connections that the open file limit permits."),
    ("reader", "file:line", "Place in the source code that found damaged XML."),
    ("reason", "text", "Reason for a disconnection, a rejection, a ban or a discarded stanza."),
    (
        "receivers",
        "number",
        "Number of accounts to which presence is broadcast, or whose presence is requested.",
    ),
    ("report", "text", "Abuse report ID."),
    ("restart", "list", "Configuration keys whose new value takes effect after a restart."),
    ("retry", "time", "Time of the next attempt."),
    ("roster_group", "text", "Name of a shared roster group."),
    (
        "rule",
        "text",
        "Name of a filter rule; or the action that RFC 6121 §8.5 demands, as a row of `server/base/src/rules/delivery_rules.rs`.",
    ),
    ("sessions", "number", "Number of sessions."),
    ("stop", "text", "Stage of stanza processing; see below."),
    (
        "suppressed",
        "number",
        "Number of lines with the same reason that a rate limit has left out before this one.",
    ),
    ("task", "text", "Name of a background task or periodic job, or type of a task between nodes."),
    ("text", "text", "Output of a plug-in."),
    ("to", "JID", "Recipient of the stanza."),
    ("total", "number", "Size of a snapshot, or of the store before a compaction, in bytes."),
    ("tries", "number", "Number of failed attempts to deliver the stanza to another node."),
    ("uncovered", "list", "Server domains that no certificate covers."),
    ("until", "time", "Time at which the certificate or the ban expires."),
    ("url", "text", "URL of the account or the order at the certificate authority."),
    ("user", "text", "JID or nickname of the user affected by a room change."),
    ("via", "text", "Name of the node through which this node joins the cluster."),
    ("voters", "number", "Number of voting members."),
    ("wanted", "number", "Configured number, if the operating system permits less."),
    ("webhook", "text", "Name of a webhook."),
];

/// The stops of a stanza on its way through the server, in order: name, what happens there.
pub(crate) const STOPS: &[(&str, &str)] = &[
    ("stream.connection", "The stanza was read from the client's socket, or is about to be written to it."),
    ("stream.component", "The stanza was read from a component's socket, or was written to it."),
    (
        "session.actor",
        "The session of the sender (`outbound`) or of a recipient (`inbound`) starts to process the stanza.",
    ),
    ("pipeline", "The modules process the stanza for its sender, the server, an account or a recipient."),
    ("pipeline.preprocess", "A module has blocked the stanza before other modules could handle it."),
    ("pipeline.process", "A module has handled the stanza."),
    ("pipeline.postprocess", "A module has handled the stanza because no other module did."),
    ("pipeline.filter", "A module has blocked a stanza that another module had created or passed on."),
    ("router", "The router determines the recipient."),
    (
        "router.rules",
        "The recipient is an account or an offline resource. The delivery rules of RFC 6121 decide what happens.",
    ),
    (
        "router.component",
        "The recipient is a component. The stanza goes to one of its connections, which is always the same for a sender.",
    ),
    (
        "router.server",
        "The recipient is on a remote server. The stanza goes to the node that holds the outgoing stream.",
    ),
    ("router.isolation", "The stanza is refused, because it would cross the boundary of an isolated domain."),
    (
        "router.remote",
        "The recipient's domain is unreachable: federation is off, or its component is not connected.",
    ),
    ("delivery.fan_out", "Presence is sent to the available sessions of many accounts."),
    ("delivery.probes", "A session has become available and requests the presence of many accounts."),
    ("delivery.local", "The stanza is put into the mailbox of a session on this node."),
    ("delivery.remote", "The stanza is sent to the node of a session, or could not be delivered there."),
    (
        "task_executor",
        "This node executes a task from another node. If the task contains a stanza, its processing continues here.",
    ),
    ("delivery.keep", "The message is stored until its recipient is available."),
    ("delivery.bounce", "The stanza cannot be delivered. Its sender gets an error, if one is permitted."),
];

/// The text of `docs/reference/log-fields.md`.
pub fn markdown() -> String {
    let mut out = "# Log fields\n\n\
         Generated by `althing reference log-fields`; do not edit.\n\n\
         With `log.format = \"json\"`, each line is a JSON object with `timestamp`, `level`, `target`, `message`, the fields of\n\
         the event, and `span` with the fields of the innermost span. Messages are in lower case and have a constant text;\n\
         variable data is in the fields.\n\n\
         | field | kind | meaning |\n|---|---|---|\n"
        .to_owned();
    for (name, kind, meaning) in FIELDS {
        out.push_str(&format!("| `{name}` | {kind} | {meaning} |\n"));
    }
    out.push_str(
        "\n## Tracing a stanza\n\n\
         At the level `debug`, each processing step of a stanza is logged with the `stop` field. Its span\n\
         has the fields `kind`, `id` and `jid`. The first step has no span, and contains these fields itself. So a search for\n\
         the `id` of a stanza finds all its steps.\n\n\
         | stop | what happens there |\n|---|---|\n",
    );
    for (name, meaning) in STOPS {
        out.push_str(&format!("| `{name}` | {meaning} |\n"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_is_up_to_date() {
        let file =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/log-fields.md");
        assert_eq!(std::fs::read_to_string(file).unwrap(), markdown(), "run `make fix`");
    }

    #[test]
    fn fields_are_sorted_and_unique() {
        assert!(FIELDS.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }

    #[test]
    fn a_bad_filter_is_refused_before_anything_is_set() {
        let log = Log { filter: "a=b=c".to_owned(), ..Log::default() };
        assert!(matches!(init(&log), Err(TelemetryError::Filter(_))));
    }
}
