//! Metrics of a node whose store is PostgreSQL.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntCounter, IntGauge, Result};

use althing_storage::postgres::{Counters, Postgres, Status};

use super::factory::Factory;

/// Reads a gauge that is 0 or 1.
type ReadFlag = fn(&Status) -> bool;
/// Reads a counter.
type ReadCount = fn(&Counters, &Status) -> u64;

/// Reads the metrics from the engine at each scrape.
pub struct DatabaseCollector {
    database: Arc<Postgres>,
    /// Permits one scrape at a time.
    scraping: Mutex<()>,
    factory: Factory,
    flags: [(IntGauge, ReadFlag); 3],
    counters: [(IntCounter, ReadCount); 11],
}

impl DatabaseCollector {
    /// Creates a collector for `database`.
    ///
    /// # Errors
    /// A metric is not in the table.
    pub fn new(database: Arc<Postgres>) -> Result<Self> {
        let mut factory = Factory::default();
        Ok(DatabaseCollector {
            database,
            scraping: Mutex::new(()),
            flags: [
                (factory.make("althing_database_up")?, |status| {
                    status.is_connected && status.query_problem.is_none()
                }),
                (factory.make("althing_database_durable")?, |status| {
                    status.durability.as_ref().is_none_or(|durability| durability.warnings().is_empty())
                }),
                (factory.make("althing_database_full")?, |status| status.is_full),
            ],
            counters: [
                (factory.make("althing_database_transactions_total")?, |counts, _| counts.batches),
                (factory.make("althing_database_changes_total")?, |counts, _| counts.changes),
                (factory.make("althing_database_round_trips_total")?, |counts, _| counts.round_trips),
                (factory.make("althing_database_misses_total")?, |counts, _| counts.misses),
                (factory.make("althing_database_deferred_total")?, |counts, _| counts.deferred),
                (factory.make("althing_database_lock_waits_total")?, |counts, _| counts.lock_waits),
                (factory.make("althing_database_retries_total")?, |counts, _| counts.retries),
                (factory.make("althing_database_connects_total")?, |counts, _| counts.connects),
                (factory.make("althing_database_queries_total")?, |counts, _| counts.queries),
                (factory.make("althing_database_query_round_trips_total")?, |counts, _| {
                    counts.query_round_trips
                }),
                (factory.make("althing_database_lost_commits_total")?, |_, status| {
                    status.losses + u64::from(status.has_lost_before_start)
                }),
            ],
            factory,
        })
    }
}

impl Collector for DatabaseCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.factory.collectors.iter().flat_map(|collector| collector.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let _scraping = self.scraping.lock();
        let counts = self.database.counters();
        let status = self.database.status();
        for (gauge, read) in &self.flags {
            gauge.set(read(&status).into());
        }
        for (counter, read) in &self.counters {
            counter.inc_by(read(&counts, &status).saturating_sub(counter.get()));
        }
        self.factory.collectors.iter().flat_map(|collector| collector.collect()).collect()
    }
}
