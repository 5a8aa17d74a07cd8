//! Metrics of a node whose store is PostgreSQL.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Error, IntCounter, IntGauge, Opts, Result};

use althing_storage::postgres::{Counters, Postgres, Status};

use super::table::DATABASE_METRICS;

/// Reads a gauge that is 0 or 1.
type ReadFlag = fn(&Status) -> bool;
/// Reads a counter.
type ReadCount = fn(&Counters, &Status) -> u64;

/// Reads the metrics from the engine at each scrape.
pub struct DatabaseCollector {
    database: Arc<Postgres>,
    /// Permits one scrape at a time.
    scraping: Mutex<()>,
    flags: [(IntGauge, ReadFlag); 3],
    counters: [(IntCounter, ReadCount); 11],
}

fn opts(name: &str) -> Result<Opts> {
    let row = DATABASE_METRICS.iter().find(|row| row.name == name);
    row.map(|row| Opts::new(row.name, row.help))
        .ok_or_else(|| Error::Msg(format!("{name} is not in the table")))
}

impl DatabaseCollector {
    /// Creates a collector for `database`.
    ///
    /// # Errors
    /// A metric is not in the table.
    pub fn new(database: Arc<Postgres>) -> Result<Self> {
        let gauge = |name: &str| IntGauge::with_opts(opts(name)?);
        let counter = |name: &str| IntCounter::with_opts(opts(name)?);
        Ok(DatabaseCollector {
            database,
            scraping: Mutex::new(()),
            flags: [
                (gauge("althing_database_up")?, |status| {
                    status.is_connected && status.query_problem.is_none()
                }),
                (gauge("althing_database_durable")?, |status| {
                    status.durability.as_ref().is_none_or(|durability| durability.warnings().is_empty())
                }),
                (gauge("althing_database_full")?, |status| status.is_full),
            ],
            counters: [
                (counter("althing_database_transactions_total")?, |counts, _| counts.batches),
                (counter("althing_database_changes_total")?, |counts, _| counts.changes),
                (counter("althing_database_round_trips_total")?, |counts, _| counts.round_trips),
                (counter("althing_database_misses_total")?, |counts, _| counts.misses),
                (counter("althing_database_deferred_total")?, |counts, _| counts.deferred),
                (counter("althing_database_lock_waits_total")?, |counts, _| counts.lock_waits),
                (counter("althing_database_retries_total")?, |counts, _| counts.retries),
                (counter("althing_database_connects_total")?, |counts, _| counts.connects),
                (counter("althing_database_queries_total")?, |counts, _| counts.queries),
                (counter("althing_database_query_round_trips_total")?, |counts, _| counts.query_round_trips),
                (counter("althing_database_lost_commits_total")?, |_, status| {
                    status.losses + u64::from(status.has_lost_before_start)
                }),
            ],
        })
    }

    fn collectors(&self) -> impl Iterator<Item = &dyn Collector> {
        let flags = self.flags.iter().map(|(gauge, _)| gauge as &dyn Collector);
        flags.chain(self.counters.iter().map(|(counter, _)| counter as &dyn Collector))
    }
}

impl Collector for DatabaseCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.collectors().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let _scraping = self.scraping.lock();
        let (counts, status) = (self.database.counters(), self.database.status());
        for (gauge, read) in &self.flags {
            gauge.set(read(&status).into());
        }
        for (counter, read) in &self.counters {
            counter.inc_by(read(&counts, &status).saturating_sub(counter.get()));
        }
        self.collectors().flat_map(Collector::collect).collect()
    }
}
