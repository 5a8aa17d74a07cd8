//! Tests of the store in PostgreSQL. They start a server of their own, and are skipped if PostgreSQL is not installed.

#![allow(clippy::unwrap_used, clippy::panic, unreachable_pub, reason = "all of this is test code")]

mod backups;
mod connections;
mod database;
mod failures;
mod owners;
mod proxy;
mod random;
mod rewinds;
mod rows;
mod server;
mod writers;

/// The conformance tests of the library, which find the store under the same names here.
#[path = ".."]
mod library {
    use althing_storage::*;

    pub(crate) mod conformance;
}

use althing_storage::*;
use library::conformance;

/// Runs the conformance tests on PostgreSQL.
mod test_backends {
    macro_rules! on_every_backend {
        ($($part:ident),* $(,)?) => {
            mod in_postgres {
                $(
                    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                    async fn $part() {
                        let Some(database) = crate::database::Database::create().await else { return };
                        super::$part(database.node(1).await.storage).await;
                    }
                )*
            }
        };
    }

    pub(crate) use on_every_backend;
}
