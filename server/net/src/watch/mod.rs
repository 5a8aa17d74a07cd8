//! The watches of a node (`althing watch`): each collects the outlines of one user's or one address's elements, until they are read.
//!
//! | file      | content                                                 |
//! |-----------|---------------------------------------------------------|
//! | `tap`     | passes the elements of one connection to its watches    |
//! | `outline` | reduces an element to what an operator may see          |
//! | `allowed` | the elements, attributes and values that it may contain |

mod allowed;
mod outline;
pub mod tap;

use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, sleep_until};

use althing_cluster::task::{ReadWatchLines, StartWatching, WatchBatch, WatchLine};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, Jid};

use outline::HashKey;

/// Maximum duration of a watch.
pub const MAX_DURATION: Duration = Duration::from_hours(1);
/// Maximum number of watches on a node.
pub(crate) const MAX_WATCHES: usize = 16;
/// A watch that nobody has read for this long is removed.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum size of the unread lines of one watch.
const MAX_UNREAD_BYTES: usize = 2 << 20;
/// A batch ends with the line that exceeds this size.
const BATCH_BYTES: usize = 64 << 10;
/// The memory for a line apart from its text and its JID, rounded up.
const LINE_OVERHEAD_BYTES: usize = 200;

/// The connections that a watch covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Those that have logged in to this account, or try to.
    User(BareJid),
    /// Those from this address.
    Address(IpAddr),
}

impl Target {
    /// Reads the displayed form.
    fn parse(text: &str) -> Option<Self> {
        match text.parse() {
            Ok(address) => Some(Target::Address(address)),
            Err(_) => BareJid::new(text).ok().map(Target::User),
        }
    }

    fn covers(&self, address: IpAddr, jid: Option<&Jid>) -> bool {
        match self {
            Target::User(user) => jid.is_some_and(|jid| jid.to_bare() == *user),
            Target::Address(watched) => watched.to_canonical() == address.to_canonical(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::User(user) => f.write_str(user.as_str()),
            Target::Address(address) => write!(f, "{address}"),
        }
    }
}

/// PURE: the newest lines, within a size limit. Lines are numbered from 0, so a reader can tell how many it has missed.
#[derive(Default)]
struct Buffer {
    lines: VecDeque<WatchLine>,
    bytes: usize,
    /// The number of the oldest line.
    first: u64,
}

impl Buffer {
    fn push(&mut self, line: WatchLine, max_bytes: usize) {
        self.bytes += size_of_line(&line);
        self.lines.push_back(line);
        while self.bytes > max_bytes {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        if let Some(line) = self.lines.pop_front() {
            self.bytes -= size_of_line(&line);
            self.first += 1;
        }
    }

    /// Removes the lines before the number `from`, which the reader has received, and copies the next ones.
    fn read(&mut self, from: u64) -> Vec<WatchLine> {
        while self.first < from && !self.lines.is_empty() {
            self.remove_oldest();
        }

        let mut batch = Vec::new();
        let mut bytes = 0;
        for line in &self.lines {
            if bytes > BATCH_BYTES {
                break;
            }
            bytes += size_of_line(line);
            batch.push(line.clone());
        }
        batch
    }
}

fn size_of_line(line: &WatchLine) -> usize {
    LINE_OVERHEAD_BYTES + line.text.len() + line.jid.as_ref().map_or(0, String::len)
}

/// One watch on this node.
struct Watch {
    id: u64,
    target: Target,
    /// From then on, it collects nothing.
    ends: Instant,
    last_read: Mutex<Instant>,
    unread: Mutex<Buffer>,
}

impl Watch {
    fn push(&self, line: WatchLine) {
        self.unread.lock().push(line, MAX_UNREAD_BYTES);
    }

    /// When it is removed. A reader has some time to fetch the last lines.
    fn expiry(&self) -> Instant {
        self.ends.min(*self.last_read.lock()) + IDLE_TIMEOUT
    }
}

/// The watches of a node, which all its taps share.
#[derive(Default)]
pub(crate) struct Watches {
    /// The number of watches that have ever started. A tap that no watch covers looks again only when this has changed.
    started: AtomicU64,
    /// The number of connections that have got a tap.
    connections: AtomicU64,
    running: RwLock<Vec<Arc<Watch>>>,
    key: RwLock<HashKey>,
}

impl Watches {
    fn of(node: &NodeContext) -> &Arc<Watches> {
        node.state()
    }

    /// The watches that collect lines now.
    fn collecting(&self) -> Vec<Arc<Watch>> {
        let now = Instant::now();
        self.running.read().iter().filter(|watch| now < watch.ends).cloned().collect()
    }

    async fn remove_when_expired(self: Arc<Self>, watch: Arc<Watch>) {
        while Instant::now() < watch.expiry() {
            sleep_until(watch.expiry()).await;
        }
        self.running.write().retain(|other| other.id != watch.id);
    }
}

/// Executes [`StartWatching`]. Starting a running watch again changes nothing.
///
/// # Errors
/// Why this node does not take part.
pub fn start(node: &NodeContext, task: &StartWatching) -> Result<(), String> {
    let target = Target::parse(&task.target).ok_or("the target is not an account or an IP address")?;
    let watches = Watches::of(node);
    let mut running = watches.running.write();
    if running.iter().any(|watch| watch.id == task.id) {
        return Ok(());
    }
    if running.len() >= MAX_WATCHES {
        return Err(format!("{MAX_WATCHES} watches are running already"));
    }

    // All nodes share this secret, so an id has the same hash wherever it appears.
    *watches.key.write() = HashKey::new(node.stream_secret.get().unwrap_or(&node.decoy_secret));

    let now = Instant::now();
    let watch = Arc::new(Watch {
        id: task.id,
        target,
        ends: now + task.duration.min(MAX_DURATION),
        last_read: Mutex::new(now),
        unread: Mutex::default(),
    });
    running.push(Arc::clone(&watch));
    watches.started.fetch_add(1, Ordering::Release);
    node.spawn_critical("watch", Arc::clone(watches).remove_when_expired(watch));
    Ok(())
}

/// Executes [`ReadWatchLines`]. Returns `None` if this node does not have the watch.
pub fn read(node: &NodeContext, task: &ReadWatchLines) -> Option<WatchBatch> {
    let watch = Watches::of(node).running.read().iter().find(|watch| watch.id == task.id).cloned()?;
    let now = Instant::now();
    *watch.last_read.lock() = now;

    let mut unread = watch.unread.lock();
    let lines = unread.read(task.from);
    Some(WatchBatch {
        target: watch.target.to_string(),
        time_left: watch.ends.saturating_duration_since(now),
        first: unread.first,
        has_more: lines.len() < unread.lines.len(),
        lines,
    })
}
