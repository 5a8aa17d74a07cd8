//! The tables of rules. Some words are split by `concat!`, because this file would otherwise violate its own rules.

/// Maximum number of lines of a Rust file, including tests. A file contains one concept.
pub const MAX_LINES: usize = 1_200;

/// Maximum number of lines of a crate's sources, without its tests. A larger crate makes each change slow to compile.
pub const MAX_CRATE_LINES: usize = 45_000;

/// The same for `node`, which only connects the other crates. Features belong in `services` or `admin`.
pub const MAX_NODE_LINES: usize = 10_000;

/// Maximum number of files in an import cycle. None of them can be understood without the others.
pub const MAX_CYCLE_FILES: usize = 10;

/// Files that can be longer, each with the reason and the date of the exception.
pub const LONG_FILES: &[(&str, &str)] = &[];

/// The crates with several layers. Each layer lists its modules, and can use those before it. Between crates, cargo checks that.
pub const LAYERS: &[(&str, &[&[&str]])] = &[
    (
        "server/base/src/",
        &[&["rules::wildcard"], &["config"], &["metrics"], &["runtime"], &["tls"], &["rules"]],
    ),
    (
        "server/engine/src/",
        &[
            &[
                "core",
                "session::handle",
                "session::outbox",
                "session::pressure",
                "session::state",
                "session::stream",
                "session::transfer::handover",
            ],
            &["routing", "auth::policy"],
            &["session"],
            &["auth"],
            &["assembly"],
        ],
    ),
];

/// The sources of the product.
pub const CODE: &[&str] = &[
    "proto/src/",
    "cluster/src/",
    "server/x509/src/",
    "server/storage/src/",
    "server/base/src/",
    "server/engine/src/",
    "server/upload/src/",
    "server/modules/src/",
    "server/net/src/",
    "server/services/src/",
    "server/check/src/",
    "server/plugins/src/",
    "server/sources/src/",
    "server/transfer/src/",
    "server/admin/src/",
    "server/node/src/",
    "server/console/src/",
    "server/moving/src/",
    "server/src/",
];

/// The top-level folders whose paths are checked in the pages of the manual.
pub const TOP_LEVEL: &[&str] = &["proto/", "cluster/", "server/", "tests/", "deploy/", "k8s/"];

/// A word that is only permitted in certain places.
#[derive(Debug, Clone, Copy)]
pub struct WordRule {
    /// The word. Only whole words count: `sledge` does not contain `sled`.
    pub word: &'static str,
    /// Path prefixes to which the rule applies.
    pub within: &'static [&'static str],
    /// Path prefixes of exceptions.
    pub except: &'static [&'static str],
    /// Whether the rule also applies to comments.
    pub comments: bool,
    /// The reason, which is a part of the error message.
    pub reason: &'static str,
}

/// All Rust code.
const ALL: &[&str] = &["proto/", "cluster/", "server/", "tests/"];
const PROTO: &[&str] = &["proto/src/"];
const CLUSTER: &[&str] = &["cluster/src/"];

/// The words and their rules.
pub const WORDS: &[WordRule] = &[
    word("tokio", PROTO, &[], "proto is pure: no I/O"),
    word("actix", PROTO, &[], "proto is pure: no actors"),
    word("sled", PROTO, &[], "proto is pure: no store"),
    word("openraft", PROTO, &[], "proto is pure: no Raft"),
    word(concat!("Instant::", "now"), PROTO, &[], "time is an input of proto"),
    word(concat!("SystemTime::", "now"), PROTO, &[], "time is an input of proto"),
    word("std::net", PROTO, &[], "proto does no I/O"),
    word("std::fs", PROTO, &[], "proto does no I/O"),
    word("std::thread", PROTO, &[], "proto starts no thread"),
    word("jabber:", CLUSTER, &[], "cluster parses no stanzas, so it needs no namespace"),
    word("xmpp:", CLUSTER, &[], "cluster parses no stanzas, so it needs no namespace"),
    word("minidom", CLUSTER, &[], "cluster carries stanzas as bytes"),
    word("actix", CODE, ACTIX_PLACES, "actors are thin shells: what decides does not know them"),
    word(
        "tokio::net",
        CODE,
        NET_PLACES,
        "only listeners, streams, the port for probes and links hold sockets",
    ),
    word("sled", CODE, SLED_PLACES, "sled only keeps Raft logs, and stores that are yet to be converted"),
    word(
        "openraft",
        CODE,
        &["cluster/src/raft/", "server/base/src/config/log_filter.rs"],
        "Raft stays behind our own thin wrapper",
    ),
    word("faults::", CODE, FAULT_PLACES, "mistakes on purpose stand in few places, each one line"),
    word("io::stderr", CODE, STANDARD_STREAM_PLACES, "a stalled reader would block the thread: use the log"),
    word("io::stdout", CODE, STANDARD_STREAM_PLACES, "a stalled reader would block the thread: use the log"),
    word("process::exit", CODE, &[], "it loses the queued log lines: return an error"),
    word("process::abort", CODE, &[], "it loses the queued log lines: return an error"),
    word("do_send", CODE, &[], "it ignores the mailbox's bound: use try_send and a written policy"),
    word(concat!("#[", "ignore"), ALL, &[], "a test that does not run proves nothing"),
    word(concat!("todo", "!("), ALL, &[], "a stub is no code"),
    word(concat!("unimplemented", "!("), ALL, &[], "a stub is no code"),
    word(concat!("FIX", "ME"), ALL, &[], "an issue is the place for what is to be done").with_comments(),
    word(concat!("X", "XX"), ALL, &[], "an issue is the place for what is to be done").with_comments(),
];

/// The owner of a node's standard error, and the commands.
const STANDARD_STREAM_PLACES: &[&str] = &["server/admin/src/telemetry", "server/src/cli/"];

/// Code that runs actors, or starts and stops them.
const ACTIX_PLACES: &[&str] = &[
    "server/engine/src/session/handle.rs",
    "server/base/src/runtime/workers.rs",
    "server/engine/src/session/actor.rs",
    "server/admin/src/control/",
    "server/node/src/lib.rs",
    "server/src/cli/",
    "server/src/main.rs",
];
const NET_PLACES: &[&str] = &[
    "server/net/src/",
    "server/check/src/",
    "server/admin/src/control/",
    "server/node/src/probes.rs",
    "server/src/cli/",
    "server/base/src/runtime/http_client.rs",
    "cluster/src/link/",
    // Only its tests.
    "cluster/src/members/dead.rs",
];
const FAULT_PLACES: &[&str] = &[
    "server/engine/src/routing/messages/inbox_acks.rs",
    "server/engine/src/routing/messages/stored_messages.rs",
    "server/engine/src/session/delivery.rs",
    "server/engine/src/session/inbox_reads.rs",
    "server/engine/src/session/outbox/alerts.rs",
    "server/engine/src/session/tests/",
    "server/engine/src/session/stream/acknowledgements",
    "server/net/src/tls.rs",
];
const SLED_PLACES: &[&str] = &[
    "server/storage/src/embedded/disk",
    "server/storage/src/embedded/keys.rs",
    "cluster/src/raft/log_store",
    "server/base/src/config/log_filter.rs",
    "server/base/src/config/node.rs",
    "server/base/src/config/warnings.rs",
    "cluster/src/durable/",
];

/// The files that may compare protocol versions, each with its reason. All others ask for a `Feature`.
pub const VERSION_PLACES: &[(&str, &str)] = &[
    ("cluster/src/feature.rs", "the table"),
    ("server/storage/src/engine.rs", "implements `supports`"),
    ("server/storage/src/format.rs", "the ladder of formats"),
    (
        "server/storage/src/concerns/life_cycle.rs",
        "a change's version says whether it implies the life cycle",
    ),
    ("server/storage/src/embedded/rows.rs", "climbs to the format that a streamed snapshot needs"),
    ("server/storage/src/replicated/", "checks every change and query, whatever its type"),
    ("server/storage/src/postgres/store.rs", "checks every change, whatever its type"),
    ("server/admin/src/control/moving.rs", "checks the changes and queries that an import or export sends"),
];

/// The uses of raw account predicates: path prefix, predicate (or any), reason.
pub const ACCOUNT_PREDICATE_OWNERS: &[(&str, &str, &str)] = &[
    ("server/engine/src/auth/policy.rs", "", "the policy"),
    ("server/base/src/config/", "", "defines and validates the settings"),
    ("server/engine/src/core/context.rs", "", "checks the authority of a request's sender"),
    ("proto/src/", "", "has no accounts: it negotiates streams by their domain"),
    (
        "server/storage/src/",
        "anonymous::is_name(",
        "is below the policy, and hides guests from shared rosters",
    ),
    ("server/engine/src/auth/sources/mod.rs", "has_guest_name(", "a source's client has no node"),
    ("server/admin/src/operations/roles.rs", "console_roles(", "turns roles into permissions"),
    ("server/services/src/sign_on/claims.rs", "role_groups(", "selects the groups that a grant stores"),
];

/// Reads that need not use the reader for operators' files: path prefix, part of the line (or any line), reason.
pub const DIRECT_READS: &[(&str, &str, &str)] = &[
    ("cluster/src/", "", "the node's own state"),
    ("server/admin/src/control/operator.rs", "", "files of the operating system"),
    ("server/admin/src/control/recovery.rs", "", "the node's own state"),
    ("server/base/src/tls/certificate.rs", "unwrap_or_default", "a hash that detects changes"),
    ("server/upload/src/files", "", "uploads"),
    ("server/moving/src/readers/", "File::open", "dumps of any size, streamed through `proto::foreign`"),
    ("server/node/src/memory_limit.rs", "", "files of the operating system"),
    ("server/node/src/rejoin.rs", "SEEDS", "the node's own state"),
    ("server/services/src/acme/copies.rs", "", "the node's own state"),
    ("server/services/src/backup/", "File::open", "backups"),
    ("server/services/src/backup/partial.rs", "", "backups"),
    ("server/services/src/clock/saved.rs", "", "the node's own state"),
    ("server/services/src/database/claim.rs", "", "the node's own state"),
    ("server/services/src/identity.rs", "", "the node's own state"),
    ("server/services/src/rollback_copies.rs", "", "the node's own state"),
    ("server/src/cli/destruction.rs", "", "the terminal"),
    ("server/services/src/state_file.rs", "", "the node's own state"),
    ("server/src/cli/announce.rs", "stdin()", "decoded in the next line"),
    ("server/src/cli/calls/mod.rs", "draft.path()", "tests a permission"),
    ("server/src/cli/calls/mod.rs", "found.is_file()", "a hash that detects changes"),
    ("server/src/cli/calls/mod.rs", "append(true)", "checks the encoding before it appends"),
    ("server/src/cli/calls/network.rs", "/proc/", "files of the operating system"),
    ("server/src/cli/dev/layout.rs", "made_with", "the node's own state"),
    ("server/src/cli/init/mod.rs", "ANSWER_BYTES", "yes or no, from a terminal"),
    ("server/transfer/src/loader/files.rs", "", "uploads"),
    ("server/src/cli/node_user.rs", "/etc/", "files of the operating system"),
    ("server/src/cli/restore.rs", "create_new", "backups"),
    ("server/src/cli/restore.rs", "spool", "backups"),
    ("server/src/cli/signals.rs", "sink", "waits for the end of the input"),
    ("server/src/cli/user.rs", "first_line", "decoded by that function"),
    ("server/storage/src/embedded/", "", "the node's own state"),
    ("server/storage/src/postgres/position.rs", "", "the node's own state"),
];

/// Blocking calls in async code: file, part of the line, reason.
pub const BLOCKING_CALLS: &[(&str, &str, &str)] = &[
    ("server/admin/src/control/client.rs", "exists()", "a command explains why it cannot connect"),
    (
        "server/admin/src/control/recovery.rs",
        "fs::write",
        "the process is replaced as soon as this task yields",
    ),
    ("server/node/src/cluster/mod.rs", "IdentityFile::open", "the node is starting, and serves nobody yet"),
    ("cluster/src/raft/service.rs", "File::create", "incoming snapshots have their own runtime"),
    ("cluster/src/raft/store_machine.rs", "received.exists()", "the node is starting, and serves nobody yet"),
];

/// Code that looks like a queue, but that others cannot fill: file, word in the line, reason.
pub const NOT_QUEUES: &[(&str, &str, &str)] = &[
    ("server/engine/src/routing/components/attach.rs", "undelivered", "the rest of a closed queue"),
    ("cluster/src/raft/holding.rs", "submissions", "the last `HISTORY_LENGTH` submissions"),
    ("cluster/src/raft/running_hash.rs", "hashes", "the hashes of the last `REMEMBERED_ENTRIES` entries"),
    ("server/modules/src/rooms/room/non_posts.rs", "runs", "about `RUNS_PER_LIMIT` counts"),
    ("server/transfer/src/pipeline.rs", "QUEUED_PARTS", "a command reads its own backup, and waits"),
    (
        "server/net/src/servers/outgoing.rs",
        "actions",
        "the actions for one read of 4 KiB, performed before the next read",
    ),
    (
        "server/storage/src/embedded/store.rs",
        "stopped",
        "nothing is sent: the thread ends when the sender is dropped",
    ),
    (
        "server/storage/src/embedded/store.rs",
        "woken",
        "one signal without data, and further ones are redundant",
    ),
    ("server/storage/src/embedded/staging.rs", "chunks", "one chunk, whose sender waits until it is written"),
    (
        "server/storage/src/embedded/upkeep.rs",
        "stopped",
        "nothing is sent: the thread ends when the sender is dropped",
    ),
    (
        "cluster/src/members/founder.rs",
        "init_requests",
        "commands of the admin socket, whose connections are bounded",
    ),
    (
        "server/engine/src/assembly.rs",
        "hashing",
        "permits for cores: a login waits for one, and logins are bounded",
    ),
    (
        "server/services/src/backup/making.rs",
        "questions",
        "whoever makes a backup asks for one part after the other",
    ),
    ("server/services/src/backup/schedule.rs", "calls", "the backup thread waits for each response"),
    ("server/services/src/backup/continuous.rs", "calls", "the backup thread waits for each response"),
    ("server/services/src/backup/repository/overlay.rs", "heads", "one change of each sorted run"),
    ("server/services/src/backup/repository/restorable.rs", "segments", "the names of a base's segments"),
    (
        "server/services/src/backup/repository/restorable.rs",
        "downloaded",
        "the segments of one parallel download",
    ),
    ("server/services/src/backup/repository/restorable.rs", "frames", "the content of one segment"),
    ("server/services/src/backup/repository/restorable.rs", "base_rows", "the rows of one frame"),
    (
        "server/services/src/backup/repository/restorable.rs",
        "files",
        "the ids of the uploaded files that are restored",
    ),
    ("server/services/src/backup/repository/shipper/expiry.rs", "steps", "the plan of one expiry"),
    (
        "server/services/src/backup/repository/shipper/mod.rs",
        "unrecorded",
        "at most `MAX_UNRECORDED` results of the server's own backups",
    ),
    (
        "server/admin/src/operations/server/get_continuous_backups.rs",
        "permits",
        "one listing at a time; requests wait with a timeout",
    ),
    ("server/src/cli/restore/point.rs", "jobs", "the restore waits for each response"),
    ("server/src/cli/restore/point.rs", "reply", "the response to one read"),
    ("server/node/src/probes.rs", "report_start", "the thread reports its start"),
    ("server/src/cli/dev/child.rs", "last_lines", "the last lines of the log of a child of `althing dev`"),
];

/// Prefixes of paths that only exist on one machine. No file can contain them.
pub const MACHINE_PATHS: &[&str] =
    &[concat!("/wo", "rk/"), concat!("/fa", "rm/"), concat!("/ro", "ot/"), concat!("/ho", "me/")];

const fn word(
    word: &'static str,
    within: &'static [&'static str],
    except: &'static [&'static str],
    reason: &'static str,
) -> WordRule {
    WordRule { word, within, except, comments: false, reason }
}

impl WordRule {
    const fn with_comments(mut self) -> WordRule {
        self.comments = true;
        self
    }
}

/// The periodic jobs that need no permission to delete: name, reason. `self.name` stands for the cached tables.
pub const OTHER_JOBS: &[(&str, &str)] = &[
    ("acme", "replaces certificates, which can be ordered again"),
    ("clock", "deletes nothing"),
    ("directory_sync", "follows the directory, with its own limits; leavers are only disabled"),
    ("disk_space", "deletes nothing"),
    ("ended_sessions", "deletes only the records of streams that have ended"),
    ("event_log_size", "deletes nothing"),
    ("file_systems", "deletes nothing"),
    ("forecast", "deletes nothing"),
    ("future_times", "changes only times"),
    ("health_recipients", "deletes nothing"),
    ("isolation", "applies the operator's setting to stored contacts"),
    ("key_sessions", "only ends sessions"),
    ("last_backup", "deletes nothing"),
    ("lost_presence", "deletes a row by sending its presence"),
    ("memberships", "follows the provider's groups, and never empties one"),
    ("older_keys", "deletes nothing"),
    ("outboxes", "deletes a stanza by delivering it, or by returning it to its sender"),
    ("plugin_events", "runs the operator's code"),
    ("plugin_timers", "runs the operator's code"),
    ("presence_events", "deletes nothing"),
    ("push", "deletes notifications that were sent, and revoked registrations"),
    ("self.name", "deletes nothing"),
    ("session_access", "only ends sessions"),
    ("single_sign_on", "only suspends accounts, by the expiry time"),
    ("source_sessions", "ends sessions, and deletes the push registrations of a few leavers"),
    ("undelivered_events", "deletes nothing"),
    ("unserved_domains", "deletes nothing"),
    ("upload_checksums", "only renames damaged files"),
    ("upload_directory", "deletes nothing"),
    ("upload_expiry_setting", "deletes nothing"),
];

/// Spawned loops that need no supervisor: file, the looping function (or `loop`), reason.
pub const UNSUPERVISED: &[(&str, &str, &str)] = &[
    ("cluster/src/link/server.rs", "run", "one task of another node, whose panic the runner catches"),
    ("cluster/src/raft/stream/leader.rs", "run", "one transfer, which the leader retries after a panic"),
    (
        "server/base/src/runtime/throttle.rs",
        "give",
        "only wakes waiting tasks; it belongs to a thread, which has no supervisor",
    ),
    ("server/engine/src/routing/servers/intake.rs", "empty_lane", "belongs to one stream"),
    ("server/net/src/bosh/session.rs", "loop", "belongs to one BOSH session"),
    ("server/net/src/component.rs", "run", "belongs to one connection"),
    ("server/net/src/connection/established.rs", "run", "belongs to one connection"),
    ("server/node/src/probes.rs", "serve", "belongs to one connection"),
    ("server/services/src/backup/making.rs", "read", "belongs to one backup"),
    (
        "server/storage/src/postgres/connection.rs",
        "drive",
        "its end closes one connection, and the store reconnects",
    ),
];

/// The places that count a drop without a record: path prefix, number of calls, what they drop.
pub const ROUTINE_DROPS: &[(&str, usize, &str)] = &[
    ("server/engine/src/core/why/mod.rs", 1, "counts the recorded drops"),
    ("server/engine/src/routing/background/", 1, "the results of a job after a lost lease"),
    ("server/engine/src/routing/bounce.rs", 2, "chat states and unavailable presence"),
    ("server/engine/src/routing/components/", 1, "presence"),
    ("server/engine/src/routing/filters/", 1, "what a rule or a plug-in has already recorded"),
    ("server/engine/src/routing/held_senders.rs", 1, "errors for messages that are already recorded"),
    ("server/engine/src/routing/messages/", 1, "messages that no archive wants"),
    ("server/engine/src/routing/mod.rs", 2, "responses for an ended session, and a foreign module's filter"),
    ("server/engine/src/routing/nodes/", 6, "tasks, copies, bounced stanzas, and one whose routing panicked"),
    ("server/engine/src/routing/receivers.rs", 3, "presence"),
    ("server/engine/src/routing/router.rs", 1, "carbon copies"),
    ("server/engine/src/routing/servers/", 1, "repeated carbon copies"),
    ("server/engine/src/session/", 7, "presence, copies, notifications, an ended session's burst buffer"),
    ("server/modules/src/carbons.rs", 2, "carbon copies"),
    ("server/net/src/component.rs", 2, "errors and privileges for a component"),
    ("server/plugins/src/bots/session.rs", 1, "requests that a bot would refuse"),
];
