//! Sections `[node]`, `[xmpp]`, `[storage]`, `[log]` and `[runtime]`: the node itself.

use std::path::PathBuf;

use super::Hidden;
use super::section::{section, words};

section! {
    /// Name and data directory of this node.
    Node = "node" {
        /// Name of the node, which must not change. In Kubernetes, this is the name of the pod.
        name: String = "node-0".to_owned() => Machine, Restart;
        /// Directory for all data of the node. It is created if it does not exist.
        data_dir: PathBuf = PathBuf::from("/var/lib/althing") => Machine, Restart;
        /// Failure zone of this node, such as a data centre. `althing health` warns if one zone holds a quorum of the replicas.
        /// Defaults to the environment variable `ALTHING_ZONE`.
        zone: Option<String> = None, like "\"eu-central-1a\"" => Machine, Restart;
    }
}

section! {
    /// The XMPP service.
    Xmpp = "xmpp" {
        /// Domains of this server. A stream without `to` belongs to the first one. `althing domain add` adds more without a
        /// restart.
        domains: Vec<String> = vec!["localhost".to_owned()] => Kept, Restart;
        /// Server administrators, who can run XEP-0133 commands and read statistics: bare JIDs in `domains`, such as
        /// `alice@example.org`. Create them with `althing user add`; clients cannot register them.
        admins: Vec<String> = Vec::new() => Kept, Reload;
        /// Settings for one of `domains`, each in a table `[[xmpp.hosts]]` with the key `domain`. `rooms`, `pubsub` and `upload` are
        /// the addresses of its services, in place of `conference.DOMAIN`, `pubsub.DOMAIN` and `upload.DOMAIN`. `admins` are its
        /// accounts that administer this domain only. `retention_days` replaces `archive.retention_days` for its users and rooms.
        /// `isolated = true` isolates it from all other domains and servers, and ends existing subscriptions with them.
        /// Keep the list the same on all nodes.
        hosts: Vec<super::Host> = Vec::new() => Kept, Reload;
    }
}

words! {
    /// Places where durable data can be kept.
    Backend {
        /// Files below `node.data_dir`.
        Embedded = "embedded",
        /// Nowhere: all accounts and rosters are gone when the node stops. For tests.
        Memory = "memory",
        /// A PostgreSQL database.
        Postgres = "postgres",
    }
}

words! {
    /// The values of `storage.engine`.
    StorageEngine {
        /// Accepted with a warning. The store uses fjall all the same.
        Sled = "sled",
        /// fjall.
        Fjall = "fjall",
    }
}

section! {
    /// Storage of accounts, rosters, messages and other data.
    Storage = "storage" {
        /// `embedded`: files below `node.data_dir`. `postgres`: the database in `url`. `memory`: no files, so all data is lost when
        /// the node stops. To switch backends, restore a backup into a new server.
        backend: Backend = Backend::Embedded => Machine, Restart;
        /// The PostgreSQL database, as a URL or as a libpq connection string; the same on all nodes. If it lists several hosts,
        /// the node uses the one that accepts writes.
        url: Option<Hidden> = None, like "\"postgresql://althing@db-1.example.org,db-2.example.org/althing\"" => Secret, Restart;
        /// File with the database password. It is read for each new connection.
        password_file: Option<PathBuf> = None, like "\"/etc/althing/database-password\"" => Secret, Restart;
        /// PEM file with the CA certificate for the database. With it, the node requires TLS and checks the host name, unless
        /// `url` sets a different `sslmode`.
        ca: Option<PathBuf> = None, like "\"/etc/althing/database-ca.pem\"" => Machine, Restart;
        /// Size of this node's PostgreSQL connection pool for reads. One additional connection is used for writes.
        readers: usize = 4, in 1..=64 => Machine, Restart;
        /// Database engine of the embedded store. It is always `fjall`; `sled` is accepted with a warning. A sled store of an
        /// earlier release is converted when it is first opened, and stays on the disk as `store-sled.old` until you remove it.
        engine: StorageEngine = StorageEngine::Fjall => Machine, Restart;
        /// Cache size of the embedded store, in MiB.
        cache_mib: u64 = 128, in 8..=1048576 => Machine, Restart;
        /// Disk space that should stay free, in MiB. If less is free, the server refuses new messages and changes with
        /// `resource-constraint`, until 125 % of this value is free. 0: the disk can become full, and the node
        /// then needs a restart. A cluster accepts new data as long as most nodes have enough space. If less than half of
        /// this value is free on a node, its replica stops; if less than an eighth is free, the node serves no
        /// clients. Both resume when there is space again.
        reserve_mib: u64 = 256, in 0..=1048576 => Machine, Restart;
        /// Whether PostgreSQL's disk is replicated synchronously, and a failover uses that disk instead of promoting a standby, as
        /// with many managed databases. Asynchronous read replicas then cause no durability warning.
        replicated_disk: bool = false => Machine, Restart;
    }
}

impl Storage {
    /// `cache_mib` in bytes.
    pub fn cache_bytes(&self) -> u64 {
        self.cache_mib.saturating_mul(1024 * 1024)
    }

    /// `reserve_mib` in bytes.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_mib.saturating_mul(1024 * 1024)
    }
}

words! {
    /// Forms of log lines.
    LogFormat {
        /// For people.
        Human = "human",
        /// One JSON object a line, for log collectors.
        Json = "json",
    }
}

section! {
    /// The log, written to standard error.
    Log = "log" {
        /// A log level (`error`, `warn`, `info`, `debug`, `trace`), followed by per-module overrides, separated by commas:
        /// `info,althing_engine::routing=debug`.
        filter: String = "info".to_owned() => Machine, Reload;
        /// `human`: readable lines. `json`: one JSON object per line, with the fields that log-fields.md describes.
        format: LogFormat = LogFormat::Human => Machine, Restart;
    }
}

section! {
    /// Worker threads.
    Runtime = "runtime" {
        /// Number of threads that run sessions. 0: one for each CPU core.
        workers: usize = 0, in 0..=1024 => Machine, Restart;
    }
}
