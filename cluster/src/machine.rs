//! The clock, random numbers, socket options and changes of thread. The simulation replaces this file.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use rustix::time::clock_gettime;
use socket2::SockRef;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::platform;

/// A listener that was bound before the runtime was created.
pub(crate) use std::net::TcpListener as BoundListener;

/// The time since the machine was started, including the time while it slept or the process was stopped.
pub fn boot_time() -> Duration {
    let now = clock_gettime(platform::BOOT_CLOCK);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// The time since 1970. It can jump in both directions.
pub(crate) fn wall_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A number that is random enough for delays.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0_u8)
}

/// Turns off the delay of small packets. Data that is not acknowledged within `silence` breaks the connection.
pub(crate) fn tune(stream: &impl AsFd, silence: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    platform::set_ack_timeout(&socket, silence)
}

/// Runs `work` on another runtime, until it ends or this future is dropped. `None` if it has panicked, or that runtime has stopped.
pub(crate) async fn run_on<T: Send + 'static>(runtime: &Handle, work: BoxFuture<'static, T>) -> Option<T> {
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime);
    task.join_next().await?.ok()
}
