//! Writes the outbox of a session to the socket of its client.

use std::cell::Cell;
use std::io::ErrorKind;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Sleep, sleep_until, timeout};

use althing_engine::core::context::NodeContext;
use althing_engine::core::why::Reason;
use althing_engine::session::outbox::Outbox;
use althing_proto::stream::error::{StreamCondition, StreamError};

use crate::watch::tap::Tap;

/// Timeout for sending the end of the stream and closing TLS.
const STREAM_END_TIMEOUT: Duration = Duration::from_secs(5);

/// A thread keeps a buffer of up to this size for its next write.
const MAX_SPARE_BUFFER_BYTES: usize = 16 * 1024;

thread_local! {
    /// An empty buffer. A connection holds one only while it writes, so that an idle connection has none.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

fn keep_for_next_write(mut buffer: Vec<u8>) {
    if buffer.capacity() <= MAX_SPARE_BUFFER_BYTES {
        buffer.clear();
        SPARE_BUFFER.set(buffer);
    }
}

/// A time limit for a reaction of the client. One that uses BOSH may also take its time to fetch what it reacts to.
fn time_for_client(node: &NodeContext, outbox: &Outbox, seconds: u64) -> Duration {
    Duration::from_secs(seconds + if outbox.is_fetched() { node.config().web.bosh_inactivity_s } else { 0 })
}

/// Writes until the outbox is closed and empty, or the client reads nothing for `limits.outbox_stall_s`. Waits while the node is
/// suspended, because only the owner of the session may write. `tap` shows the output to the watches of the connection.
pub async fn run(
    node: &NodeContext,
    mut socket: impl AsyncWrite + Unpin,
    outbox: Rc<Outbox>,
    tap: Option<&Tap>,
) {
    let mut alarm = Alarm(None);
    while let Some(buffer) = take(node, &outbox, &mut alarm).await {
        if !node.lease.holds() && !node.lease.serving().await && outbox.is_open() {
            // Without a lease, only the end of the stream is written, which is about to come.
            continue;
        }
        if let Some(tap) = tap {
            tap.record_output(&buffer);
        }

        let stall = time_for_client(node, &outbox, node.config().limits.outbox_stall_s);
        let write_timeout = if outbox.is_open() { stall } else { STREAM_END_TIMEOUT.min(stall) };
        if let Err(error) = write(&mut socket, &buffer, &outbox, write_timeout).await {
            // This timeout is the server's, not the kernel's. After the latter, the host is unreachable, not slow.
            let has_timed_out = error.kind() == ErrorKind::TimedOut && error.raw_os_error().is_none();
            if has_timed_out && outbox.is_open() {
                node.metrics.slow_consumer();
            }
            outbox.note_disconnect(if has_timed_out { Reason::SlowConsumer } else { Reason::ConnectionLost });
            outbox.hang_up();
            return;
        }
        keep_for_next_write(buffer);
    }
    // The peer may be gone already.
    let _ = timeout(STREAM_END_TIMEOUT, socket.shutdown()).await;
}

/// Takes the next data to write. Returns `None` if there will be no more. Also asks the client for acknowledgements (XEP-0198
/// §4), and closes the connection if there is no answer.
async fn take(node: &NodeContext, outbox: &Outbox, alarm: &mut Alarm) -> Option<Vec<u8>> {
    loop {
        let mut buffer = SPARE_BUFFER.take();
        if outbox.take_now(&mut buffer) {
            return Some(buffer);
        }
        SPARE_BUFFER.set(buffer);

        if !outbox.is_open() {
            return None;
        }
        let ack_timeout = time_for_client(node, outbox, node.config().limits.ack_timeout_s);
        alarm.set(outbox.next_check(ack_timeout));
        tokio::select! {
            () = outbox.filled() => {}
            () = alarm.rings() => {
                if !outbox.is_overdue(ack_timeout) {
                } else if node.lease.holds() {
                    let text = "nothing was acknowledged in limits.ack_timeout_s";
                    let error = StreamError::new(StreamCondition::ConnectionTimeout, text);
                    node.metrics.stream_error(error.condition);
                    outbox.note_disconnect(Reason::AckTimeout);
                    outbox.detach(outbox.closing_bytes(Some(&error)));
                } else {
                    // A suspended node receives nothing.
                    outbox.restart_timeout();
                }
            }
        }
    }
}

/// A timer that is only ever moved to an earlier time, or cancelled. If it is needed later than it was set for, it fires without
/// effect.
struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    fn set(&mut self, at: Option<tokio::time::Instant>) {
        match (at, &mut self.0) {
            (None, timer) => *timer = None,
            (Some(at), None) => self.0 = Some(Box::pin(sleep_until(at))),
            (Some(at), Some(timer)) if timer.is_elapsed() || at < timer.deadline() => {
                timer.as_mut().reset(at)
            }
            _ => {}
        }
    }

    async fn rings(&mut self) {
        match &mut self.0 {
            Some(timer) if !timer.is_elapsed() => timer.as_mut().await,
            _ => std::future::pending().await,
        }
    }
}

/// Writes all bytes. The timeout applies to each single write.
async fn write(
    socket: &mut (impl AsyncWrite + Unpin),
    mut rest: &[u8],
    outbox: &Outbox,
    write_timeout: Duration,
) -> std::io::Result<()> {
    while !rest.is_empty() {
        let count = timeout(write_timeout, socket.write(rest)).await??;
        if count == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        outbox.written(count);
        rest = rest.get(count..).unwrap_or_default();
    }
    timeout(write_timeout, socket.flush()).await??;
    Ok(())
}
