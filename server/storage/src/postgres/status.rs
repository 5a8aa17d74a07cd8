//! The state of the connection, the durability of commits, and the counters.

use super::connection::{BEGIN, Call, Connection, ROLLBACK};
use super::error::{DatabaseError, Failure, optional};

/// Default application names of WAL archivers and backup tools. They connect like a standby, but cannot be promoted.
const ARCHIVERS: [&str; 4] =
    ["pg_receivewal", "pg_basebackup", "barman_receive_wal", "barman_streaming_backup"];

const DURABILITY: &str = "SELECT current_setting('fsync'), current_setting('synchronous_commit'), current_setting('synchronous_standby_names')";

/// The name of each replication client, and whether it is known to be no standby.
///
/// Only logical replication connects to a database, which every role can see. A backup tool or archiver never replays, but only
/// members of `pg_monitor` can see that: for other roles, the state and the positions are NULL.
const REPLICATION_CLIENTS: &str = "SELECT COALESCE(client.application_name, ''), COALESCE(activity.datid IS NOT NULL \
     OR client.state = 'backup' OR (client.write_lsn IS NOT NULL AND client.replay_lsn IS NULL), false) \
     FROM pg_stat_replication AS client LEFT JOIN pg_stat_activity AS activity USING (pid)";

/// A partitioned table has no size of its own, and a plain one has no partition tree.
const SIZE: &str = "SELECT sum(pg_total_relation_size(relid))::bigint FROM (SELECT relid FROM pg_partition_tree('althing_cold') \
                    UNION VALUES ('althing_cold'::regclass), ('althing_hot'::regclass)) AS tables";

/// Whether a commit of a node has waited for a standby for two seconds. It goes on waiting after its connection has ended.
const AWAITS_STANDBY: &str = "SELECT EXISTS (SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' \
                              AND datname = current_database() AND application_name = current_setting('application_name') \
                              AND query_start < now() - interval '2 seconds')";

/// Fills several pages, with rows that are too short to be compressed. Random keys keep nodes from waiting for each other.
/// The prefix selects the partitions with message bodies.
const INSERT_FILLER: &str = "INSERT INTO althing_cold (k, v) SELECT 'c'::bytea || decode(md5(random()::text), 'hex'), \
                             decode(repeat('00', 1024), 'hex') FROM generate_series(1, 64)";

/// The state of the database, as this node sees it. It is updated each second.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// Whether the node is attached, and its last round trip has worked.
    pub is_connected: bool,
    /// Why it is not; `None` before the first attempt.
    pub problem: Option<DatabaseError>,
    /// Why no connection for queries can be opened, if none is open.
    pub query_problem: Option<DatabaseError>,
    /// Name and port of the last host to which it was attached.
    pub host: String,
    /// `None` if the server does not tell.
    pub durability: Option<Durability>,
    /// Whether a backup is being restored.
    pub is_restoring: bool,
    /// Whether the database has reported a full disk in the last seconds.
    pub is_full: bool,
    /// The size of the rows with their indexes, in bytes; 0 if the server does not tell.
    pub bytes: u64,
    /// How often the database has come back without changes that this node had acknowledged. The numbers of these messages are
    /// given out again.
    pub losses: u64,
    /// Whether it had also lost such changes of an earlier process of this node.
    pub has_lost_before_start: bool,
}

/// The settings of the server that decide what a commit survives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Durability {
    /// Whether `fsync` is on.
    pub fsync: bool,
    /// The value of `synchronous_commit`.
    pub synchronous_commit: String,
    /// Whether `synchronous_standby_names` is set, and WAL archivers or logical readers alone cannot satisfy it.
    pub has_synchronous_standby: bool,
    /// Number of physical standbys that are connected.
    pub standbys: u32,
    /// Number of hosts in the URL.
    pub hosts: usize,
}

impl Durability {
    /// The durability if a failover restarts the server from a replica of its disk. That equals a crash of a single server, so
    /// neither standbys nor additional hosts count.
    pub fn on_replicated_disk(self) -> Self {
        Durability { standbys: 0, hosts: 1, ..self }
    }

    /// Whether a commit waits for a standby.
    pub(crate) fn survives_failover(&self) -> bool {
        self.has_synchronous_standby && !matches!(self.synchronous_commit.as_str(), "off" | "local")
    }

    /// The ways in which acknowledged data can be lost, each with what to do. Without a standby there is no failover.
    pub fn warnings(&self) -> Vec<&'static str> {
        let can_fail_over = self.standbys > 0 || self.hosts > 1;
        let warnings = [
            (!self.fsync, "a power failure on the database host can lose or damage data: set fsync = on"),
            (
                self.synchronous_commit == "off",
                "a crash of the database loses the last acknowledged changes: set synchronous_commit = on",
            ),
            (
                can_fail_over && !self.survives_failover(),
                "a failover can lose the last acknowledged changes: set synchronous_commit = on, and list only standbys in \
                 synchronous_standby_names (* also matches WAL archivers)",
            ),
        ];
        warnings.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
    }
}

/// Totals since the start of the process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Committed transactions with changes.
    pub batches: u64,
    /// The changes in them.
    pub changes: u64,
    /// Round trips of transactions with changes.
    pub round_trips: u64,
    /// Round trips for rows, of changes and queries, that were not the first of their transaction.
    pub misses: u64,
    /// How often a change was left to a later transaction, because another node held one of its slots.
    pub deferred: u64,
    /// Transactions that have waited for slots.
    pub lock_waits: u64,
    /// Transactions that have failed.
    pub retries: u64,
    /// Connections that the writer has opened.
    pub connects: u64,
    /// Answered queries.
    pub queries: u64,
    /// Their round trips for rows.
    pub query_round_trips: u64,
}

/// Asks the server what its commits survive.
pub(super) fn read_durability(connection: &Connection, hosts: usize) -> Result<Option<Durability>, Failure> {
    let rows = optional(connection.query(Call::new(DURABILITY)))?.unwrap_or_default();
    let Some(row) = rows.first() else { return Ok(None) };
    let Some(clients) = optional(connection.query(Call::new(REPLICATION_CLIENTS)))? else { return Ok(None) };
    let mut standbys = 0;
    let mut others = Vec::new();
    for client in &clients {
        let name: &str = client.try_get(0)?;
        if client.try_get::<_, bool>(1)? || is_listed(name, &ARCHIVERS) {
            others.push(name);
        } else {
            standbys += 1;
        }
    }
    Ok(Some(Durability {
        fsync: row.try_get::<_, &str>(0)? == "on",
        synchronous_commit: row.try_get(1)?,
        has_synchronous_standby: requires_standby(row.try_get(2)?, &others),
        standbys,
        hosts,
    }))
}

/// PostgreSQL ignores the case of application names in `synchronous_standby_names`.
fn is_listed(name: &str, names: &[&str]) -> bool {
    names.iter().any(|listed| listed.eq_ignore_ascii_case(name))
}

/// Whether this value of `synchronous_standby_names` makes each commit wait for a server that can be promoted.
/// PostgreSQL has validated it as `[FIRST | ANY] count (name, ...)` or `name, ...`. `others` are the connected clients that
/// are no standbys.
fn requires_standby(setting: &str, others: &[&str]) -> bool {
    let (method, list) = setting.split_once('(').unwrap_or(("", setting));
    let required: usize = method.split_whitespace().find_map(|word| word.parse().ok()).unwrap_or(1);
    let mut named_others = 0;
    for name in list.split(',') {
        let name = name.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ')'));
        if matches!(name, "" | "*") {
            return false;
        }
        named_others += usize::from(is_listed(name, &ARCHIVERS) || is_listed(name, others));
    }
    named_others < required
}

/// Fails with [`DatabaseError::NoStandby`] if commits of nodes are stuck.
pub(super) fn check_standby(connection: &Connection) -> Result<(), Failure> {
    match optional(connection.value(AWAITS_STANDBY))? {
        Some(true) => Err(DatabaseError::NoStandby.into()),
        _ => Ok(()),
    }
}

/// Whether a trial insert fails for lack of space. It is always rolled back.
pub(super) fn is_disk_full(connection: &Connection) -> Result<bool, Failure> {
    connection.query(Call::new(BEGIN))?;
    let inserted = connection.execute(INSERT_FILLER);
    let is_full = matches!(inserted, Err(Failure { error: DatabaseError::DiskFull(_), .. }));
    optional(inserted)?;
    connection.execute(ROLLBACK)?;
    Ok(is_full)
}

/// Asks the server for the size of the rows.
pub(super) fn read_size(connection: &Connection) -> Result<u64, Failure> {
    Ok(optional(connection.value::<Option<i64>>(SIZE))?.flatten().map_or(0, i64::unsigned_abs))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::requires_standby;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_setting_is_safe_unless_archivers_can_confirm_a_commit(
            names in prop::collection::vec(r#"db[0-9]|"db-[0-9]"|[vV]ault|"VAULT"|pg_receivewal|[*]"#, 1..5),
            method in prop::option::of("(ANY |any |FIRST )?"),
            count in 1..4_usize,
            space in "[ \t]{0,2}",
        ) {
            let list = names.join(&format!("{space},{space}"));
            let (setting, required) = match method {
                Some(method) => (format!("{method}{count}{space}({space}{list}{space}){space}"), count),
                None => (list, 1),
            };
            let archivers = names.iter().filter(|name| !name.contains("db")).count();
            let is_safe = !setting.contains('*') && archivers < required;
            prop_assert_eq!(requires_standby(&setting, &["vault"]), is_safe, "{}", setting);
        }
    }

    #[test]
    fn only_named_standbys_make_a_failover_safe() {
        for safe in
            ["db2", "db2, db3", r#"ANY 1 ("db-2","db-3")"#, "first 2(db2, pg_receivewal)", "2 (db2, vault)"]
        {
            assert!(requires_standby(safe, &["vault"]), "{safe}");
        }
        for risky in
            ["", " ", "*", "ANY 1 (*)", r#"2 (db2, "*" ) "#, "db2, PG_RECEIVEWAL", "ANY 1 (db2, vault)"]
        {
            assert!(!requires_standby(risky, &["vault"]), "{risky}");
        }
    }
}
