//! Replaces `cluster/src/machine.rs`, and starts a cluster without threads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use tokio::net::TcpListener as BoundListener;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
pub use tokio::world::local_time as boot_time;
pub(crate) use tokio::world::random;

use crate::cluster::assemble::assemble;
use crate::cluster::{Cluster, ClusterConfig, ClusterError, Hooks};
use crate::executor::TaskExecutor;
use crate::store_log::Replica;

/// Simulated sockets have no options.
pub(crate) fn tune(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

impl Cluster {
    /// Starts a node in the present simulated process.
    ///
    /// # Errors
    /// [`ClusterError`].
    // As an `async fn`, this would compile both groups again for each change of the tests.
    #[inline(never)]
    pub fn start(
        config: ClusterConfig,
        listener: BoundListener,
        executor: Arc<dyn TaskExecutor>,
        replica: Arc<dyn Replica>,
        hooks: Hooks,
    ) -> futures_util::future::LocalBoxFuture<'static, Result<Self, ClusterError>> {
        let assembled = Box::pin(assemble(config, listener, executor, replica, hooks));
        Box::pin(async { Ok(Cluster::new(Runtime::current(), assembled.await?)) })
    }
}
