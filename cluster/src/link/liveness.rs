//! Decides when a connection sends a heartbeat, and when it times out.
//!
//! Idle connections between two processes share one heartbeat, on the lane `routes`, and stay open while data arrives on any of them. A
//! connection with unanswered frames has its own heartbeats and timeout, so a lane that breaks alone is detected when it is used.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::time::{Instant, timeout_at};

use crate::delays::{self, Seam};
use crate::link::error::ConnectError;
use crate::link::frame::{Frame, Lane};
use crate::link::hello::Hello;
use crate::link::io::FrameSource;
use crate::link::{Context, LinkTimes};
use crate::node_id::{Incarnation, NodeId};
use crate::tick;

/// Even an idle connection sends a heartbeat at this interval, so that firewalls and NATs keep it.
const KEEPALIVE_INTERVAL: Duration = Duration::from_mins(1);

/// The state that all connections to and from one process share.
struct Contact {
    received: Instant,
    /// The last write on the lane `routes`. Other lanes do not count, because backpressure may keep the peer from reading them.
    routes_sent: Instant,
    routes_connections: usize,
}

type Process = (NodeId, Incarnation);

/// The processes with an open connection. A restarted peer is a new one, so it does not keep its predecessor's connections open.
#[derive(Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<Process, Weak<Mutex<Contact>>>>);

impl Contacts {
    fn find_or_add(&self, process: Process, now: Instant) -> Arc<Mutex<Contact>> {
        let mut contacts = self.0.lock();
        if let Some(contact) = contacts.get(&process).and_then(Weak::upgrade) {
            return contact;
        }
        contacts.retain(|_, contact| contact.strong_count() > 0);
        let contact =
            Arc::new(Mutex::new(Contact { received: now, routes_sent: now, routes_connections: 0 }));
        contacts.insert(process, Arc::downgrade(&contact));
        contact
    }
}

/// The heartbeats and the timeout of one connection. Its reader and its writer must run in the same task, except for a
/// write of new frames, whose response is expected before they leave.
pub(crate) struct Liveness {
    lane: Lane,
    times: LinkTimes,
    contact: Arc<Mutex<Contact>>,
    own: Mutex<Activity>,
}

struct Activity {
    received: Instant,
    sent: Instant,
    next_check: Instant,
    /// Since when this side has waited for a response without receiving any data.
    expecting_since: Option<Instant>,
    has_partial_frame: bool,
}

impl Liveness {
    /// Registers a connection on which the peer's hello has just arrived.
    pub(crate) fn new(context: &Context, theirs: &Hello, lane: Lane) -> Self {
        Liveness::register(&context.contacts, context.times, (theirs.node, theirs.incarnation), lane)
    }

    fn register(contacts: &Contacts, times: LinkTimes, process: Process, lane: Lane) -> Self {
        let now = Instant::now();
        let contact = contacts.find_or_add(process, now);
        {
            let mut contact = contact.lock();
            contact.received = now;
            contact.routes_connections += usize::from(lane == Lane::Routes);
        }
        let own = Activity {
            received: now,
            sent: now,
            next_check: now,
            expecting_since: None,
            has_partial_frame: false,
        };
        Liveness { lane, times, contact, own: Mutex::new(own) }
    }

    /// As [`FrameSource::next`], with this connection's timeout.
    pub(crate) async fn read_frame<R>(&self, source: &mut FrameSource<R>) -> Result<Frame, ConnectError>
    where
        R: AsyncRead + Unpin,
    {
        loop {
            if let Some(frame) = source.take_buffered()? {
                return Ok(frame);
            }
            self.own.lock().has_partial_frame = source.has_buffered_bytes();
            // A response that is expected from now on cannot be due before this deadline.
            let deadline = self.deadline();
            match timeout_at(deadline, source.fill()).await {
                Ok(Ok(())) => {
                    self.record_received();
                    delays::pause(Seam::Link).await;
                }
                Ok(Err(error)) => return Err(error),
                Err(_) if self.deadline() <= deadline => return Err(ConnectError::Silent),
                Err(_) => {}
            }
        }
    }

    fn deadline(&self) -> Instant {
        let own = self.own.lock();
        let own_since = own.expecting_since.unwrap_or(own.received + 2 * KEEPALIVE_INTERVAL);
        let shared_since = self.contact.lock().received;
        own_since.min(shared_since) + self.times.silence
    }

    fn record_received(&self) {
        let mut own = self.own.lock();
        let now = Instant::now();
        (own.received, own.expecting_since) = (now, None);
        self.contact.lock().received = now;
    }

    /// Records that frames are unanswered, so the peer must send data on this very connection.
    pub(crate) fn expect_response(&self) {
        self.own.lock().expecting_since.get_or_insert_with(Instant::now);
    }

    /// The latest time for the next call of [`Liveness::begin_write`].
    pub(crate) fn next_check(&self) -> Instant {
        self.own.lock().next_check
    }

    /// Returns whether the connection must write now: its frames if it has any, and otherwise a heartbeat. It `is_busy` while tasks or
    /// requests on it are unanswered.
    pub(crate) fn begin_write(&self, has_frames: bool, is_busy: bool) -> bool {
        let mut own = self.own.lock();
        let now = Instant::now();
        let is_check_due = now >= own.next_check;
        if is_check_due {
            own.next_check = tick::next(self.times.heartbeat);
        }
        // Decide and record under one lock, because both connections of the lane `routes` check at the same moment.
        let mut contact = self.contact.lock();
        let beats_for_all = match self.lane {
            Lane::Routes => now >= contact.routes_sent + self.times.heartbeat / 2,
            _ => contact.routes_connections == 0,
        };
        let beats_for_itself = is_busy || own.has_partial_frame || now >= own.sent + KEEPALIVE_INTERVAL;
        let writes = has_frames || (is_check_due && (beats_for_all || beats_for_itself));
        if writes {
            own.sent = now;
            if self.lane == Lane::Routes {
                contact.routes_sent = now;
            }
        }
        writes
    }
}

impl Drop for Liveness {
    fn drop(&mut self) {
        self.contact.lock().routes_connections -= usize::from(self.lane == Lane::Routes);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::time::{advance, sleep};

    use super::*;

    fn connect(contacts: &Contacts, incarnation: u64, lane: Lane) -> Liveness {
        Liveness::register(contacts, LinkTimes::default(), (NodeId::new(1), Incarnation(incarnation)), lane)
    }

    async fn count_heartbeats(connections: &[Liveness], intervals: usize, is_busy: bool) -> usize {
        let mut count = 0;
        for _ in 0..intervals {
            advance(LinkTimes::default().heartbeat).await;
            count += connections.iter().filter(|connection| connection.begin_write(false, is_busy)).count();
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_share_one_heartbeat() {
        let contacts = Contacts::default();
        let all =
            || [Lane::Routes, Lane::Routes, Lane::Store, Lane::Tasks].map(|lane| connect(&contacts, 1, lane));
        assert_eq!(count_heartbeats(&all(), 10, false).await, 10);
        assert_eq!(count_heartbeats(&all(), 130, false).await, 133, "the others send one keepalive each");
        assert_eq!(count_heartbeats(&all(), 10, true).await, 40, "all have unanswered frames");
        let alone = [connect(&contacts, 1, Lane::Tasks)];
        assert_eq!(count_heartbeats(&alone, 10, false).await, 10, "the lane `routes` is down");
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_of_a_slow_frame_gets_heartbeats() {
        let contacts = Contacts::default();
        let _routes = connect(&contacts, 1, Lane::Routes);
        let snapshot = connect(&contacts, 1, Lane::Snapshot);
        let (mut peer, socket) = duplex(64);
        peer.write_all(&[0; 3]).await.unwrap();
        assert!(snapshot.read_frame(&mut FrameSource::new(socket)).now_or_never().is_none());
        assert_eq!(count_heartbeats(&[snapshot], 3, false).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn another_lane_keeps_only_idle_connections_of_the_same_process_open() {
        for (incarnation, is_expecting, beating_s, closed_s) in
            [(1, false, 10, 12), (1, true, 10, 2), (2, false, 10, 2), (1, false, 200, 122)]
        {
            let contacts = Contacts::default();
            let began = Instant::now();
            let routes = connect(&contacts, incarnation, Lane::Routes);
            let tasks = connect(&contacts, 1, Lane::Tasks);
            if is_expecting {
                tasks.expect_response();
            }
            let beating = async {
                for _ in 0..beating_s {
                    sleep(Duration::from_secs(1)).await;
                    routes.record_received();
                }
            };
            let reading = async {
                let (_peer, socket) = duplex(64);
                assert_eq!(tasks.read_frame(&mut FrameSource::new(socket)).await, Err(ConnectError::Silent));
                assert_eq!(began.elapsed().as_secs(), closed_s);
            };
            tokio::join!(beating, reading);
        }
    }
}
