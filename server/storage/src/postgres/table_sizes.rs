//! The size of each table or partition, compared with PostgreSQL's limit.

use std::collections::BTreeMap;

use super::connection::{Call, Connector, on_own_thread};
use super::error::DatabaseError;
use super::options::PostgresOptions;

/// The maximum size of a table, partition or index with the default page size (appendix K of PostgreSQL's manual).
pub const MAX_TABLE_BYTES: u64 = 32 << 40;

/// A table and its index each have their own limit.
const SIZES: &str = "SELECT relid::text, GREATEST(pg_table_size(relid), pg_indexes_size(relid), 0) \
                     FROM (SELECT relid FROM pg_partition_tree('althing_cold') \
                     UNION VALUES ('althing_cold'::regclass), ('althing_hot'::regclass)) AS tables";

/// The bytes that count towards [`MAX_TABLE_BYTES`], by table name. Uses its own connection, so that it delays no write.
///
/// # Errors
/// The database is unavailable.
pub async fn table_sizes(options: &PostgresOptions) -> Result<BTreeMap<String, u64>, DatabaseError> {
    let connector = Connector::new(options)?;
    on_own_thread(move || {
        let mut sizes = BTreeMap::new();
        for row in connector.connect()?.query(Call::new(SIZES))? {
            sizes.insert(row.try_get::<_, String>(0)?, row.try_get::<_, i64>(1)?.unsigned_abs());
        }
        Ok(sizes)
    })
    .await
}
