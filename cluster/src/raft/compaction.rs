//! When a group takes a snapshot, and which entries of its log it deletes afterwards. [`Compaction`] is PURE.
//!
//! openraft's own policy counts entries, whatever a snapshot costs. It also deletes the entries after a snapshot
//! while that is being sent, so a member that takes long to install it would need the next one, again and again.
//!
//! A snapshot of the store can take hours to send. So each replica keeps a long *tail* of applied entries, from which a member
//! catches up after an outage, whichever replica leads by then (promise 27).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;

use super::log_ages::LogAges;
use super::log_store::{LogFiles, SegmentSize};
use super::types::Group;
use crate::blocking;
use crate::disk::{Gate, SpaceLevel};
use crate::incidents::Incident;
use crate::lease::boot_time;
use crate::link::Links;
use crate::link::frame::Lane;
use crate::machine::wall_time;
use crate::members::identity::replace;
use crate::node_id::NodeId;
use crate::wire;

/// Interval between two decisions.
const TICK: Duration = Duration::from_millis(250);
/// The cost of an entry on disk and at a restart besides its content, in bytes.
const ENTRY_OVERHEAD: u64 = 256;
/// Time after which a snapshot that was requested and not taken is requested again.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// Interval between two checks of the free space for a tail. A log that grows quickly is checked at each tick.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// The tail takes at most one of this many parts of the space that would be free above the reserve without it.
const TAIL_SHARE: u64 = 4;
/// Caps `snapshot_entries` and `kept_entries` in bytes, for the large entries of a restore.
const STEP_BYTES: u64 = 16 << 20;
/// With fewer bytes above the reserve, the log is not kept even for a member that is catching up.
const LOW_SPARE_BYTES: u64 = 64 << 20;
/// The tail expires in this many steps, each with its own segments.
const PERIODS: u32 = 24;
/// The file with the [`LogAges`], in the directory of the group.
const AGES_FILE: &str = "log.ages";
/// Time limit for deleting the tail before a snapshot is received.
const DROP_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of the store's log that this node keeps for members that return after an outage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogTail {
    /// Its size on disk.
    pub bytes: u64,
    /// The age of its oldest entry, rounded up by at most an hour.
    pub age: Duration,
}

/// The limits of a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogLimits {
    /// Number of entries after which a snapshot is taken that writes no file.
    pub(crate) snapshot_entries: u64,
    /// A snapshot that is a file is taken when the log has grown by the size of the last one, or by this many bytes if
    /// that is more. So the cost of snapshots per entry does not depend on their size.
    pub(crate) snapshot_bytes: u64,
    /// Number of entries before a snapshot that are kept, for members that are slightly behind.
    pub(crate) kept_entries: u64,
    /// Maximum size of the tail in bytes. A log in a database has no tail, because it cannot give space back.
    pub(crate) tail_bytes: u64,
    /// Maximum time for which an entry stays in the segments. The manual's page on erasure names it.
    pub(crate) tail_age: Duration,
    /// A log in a database that is held for a member may be as large as its snapshot, or this many bytes if that is more.
    pub(crate) held_bytes: u64,
    /// Time without progress after which a member that installs a snapshot or catches up is given up.
    pub(crate) stall: Duration,
}

impl Default for LogLimits {
    fn default() -> Self {
        // A simulated run is short, and has to take and send snapshots too.
        let divisor = if cfg!(feature = "simulated") { 200 } else { 1 };
        LogLimits {
            snapshot_entries: 20_000 / divisor,
            snapshot_bytes: (4 << 20) / divisor,
            kept_entries: 2_000 / divisor,
            tail_bytes: if cfg!(feature = "simulated") { 4 << 10 } else { 2 << 30 },
            tail_age: Duration::from_secs(86_400 / divisor),
            held_bytes: 1 << 30,
            stall: Duration::from_secs(600),
        }
    }
}

impl LogLimits {
    /// An hour by default.
    fn period(&self) -> Duration {
        self.tail_age / PERIODS
    }

    /// Five minutes by default: the interval at which ages are saved, and the grace period after a start.
    fn slack(&self) -> Duration {
        self.period() / 12
    }
}

/// The state of a group on this node.
#[derive(Debug, Clone, Default)]
struct Facts {
    /// The time of any monotonic clock.
    now: Duration,
    /// The indices of the last entry in the log, of the last applied one, and of the last one in the snapshot.
    last: u64,
    applied: u64,
    snapshot: u64,
    /// The size of the snapshot's file; `None` if snapshots write none.
    snapshot_bytes: Option<u64>,
    /// The size of all entries that this process has appended.
    appended_bytes: u64,
    /// The disk space above the reserve, and when it was measured.
    spare_bytes: u64,
    measured: Duration,
    /// The last entry that each member has; empty if this node is not the leader.
    matched: BTreeMap<NodeId, u64>,
    /// The last purged entry.
    purged: u64,
    /// Oldest first; empty for a log that keeps no tail.
    segments: Vec<SegmentSize>,
    ages: LogAges,
    /// An entry that could not be read for a member.
    unreadable: Option<u64>,
    /// The time since the group started.
    uptime: Duration,
    /// Whether the disk is too full for the store to write its rows.
    is_paused: bool,
}

/// Why the log is not held for a member any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    CaughtUp,
    /// The transfer has not begun, the node is no member, or this one is not the leader.
    Unused,
    Stalled,
    TooLarge,
}

/// The next action.
#[derive(Debug, Default, PartialEq, Eq)]
struct Steps {
    takes_snapshot: bool,
    /// The last entry to delete.
    purges_through: Option<u64>,
    released: Vec<(NodeId, Release)>,
}

/// The entries that a member needs after its snapshot.
#[derive(Debug)]
struct LogRetention {
    /// Tells this retention from an earlier one for the same member.
    number: u64,
    /// The member needs the entries after this one.
    after: u64,
    /// The size of the member's snapshot, as far as it is written.
    snapshot_bytes: Arc<AtomicU64>,
    /// The size of the log when the retention began, as [`Facts::weight`].
    began_at: Option<u64>,
    /// When the member last received entries; `None` until it has installed the snapshot.
    progressed: Option<Duration>,
}

impl Facts {
    /// Grows with each entry by what the entry costs, in bytes.
    fn weight(&self) -> u64 {
        self.appended_bytes + self.last * ENTRY_OVERHEAD
    }

    fn has_tail(&self) -> bool {
        !self.segments.is_empty()
    }

    /// The size of the segments that have no entry after `index`.
    fn bytes_through(&self, index: u64) -> u64 {
        self.segments.iter().filter(|segment| segment.last <= index).map(|segment| segment.bytes).sum()
    }

    /// The entry through which the log must be purged to fit into `bytes`.
    fn last_beyond(&self, bytes: u64) -> u64 {
        let mut total = 0;
        for segment in self.segments.iter().rev() {
            total += segment.bytes;
            if total > bytes {
                return segment.last;
            }
        }
        0
    }

    /// The last entry before the current segment.
    fn last_rotated(&self) -> u64 {
        self.segments.iter().nth_back(1).map_or(0, |segment| segment.last)
    }

    /// The last entry of the segment with the unreadable one; 0 without damage.
    fn last_damaged(&self) -> u64 {
        let segment = self.unreadable.and_then(|index| self.segments.iter().find(|it| it.last >= index));
        segment.map_or(0, |segment| segment.last)
    }

    /// Whether this node leads `member`, and that lacks more than the last `entries`.
    fn is_behind(&self, member: NodeId, entries: u64) -> bool {
        self.matched.get(&member).is_some_and(|matched| matched + entries < self.last)
    }
}

/// Decides about the snapshots and the log of one group.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    pub(crate) limits: LogLimits,
    /// The index of the last snapshot, and [`Facts::appended_bytes`] when it was first seen.
    snapshot: u64,
    appended_before: u64,
    /// When the next snapshot was requested.
    requested: Option<Duration>,
    purged: u64,
    retentions: BTreeMap<NodeId, LogRetention>,
    last_number: u64,
    pub(crate) tail: LogTail,
    /// The last entry of the full segments that are applied; `None` if there are no such segments.
    droppable: Option<u64>,
    /// The entries through this one have to make room for an incoming snapshot.
    dropped: u64,
    /// Replication that needs this entry or an earlier one is delaying a purge that cannot wait.
    blocked: Option<u64>,
}

impl Compaction {
    /// Creates the compaction of a group. Fault tests shorten the store's log, so that short outages need snapshots.
    pub(crate) fn for_group<C: Group>() -> Arc<Mutex<Self>> {
        let mut limits = LogLimits::default();
        let entries = std::env::var("ALTHING_TEST_SHORT_LOG").ok().and_then(|text| text.parse::<u64>().ok());
        if let Some(entries) = entries.filter(|entries| *entries > 0 && C::LANE == Lane::Store) {
            limits =
                LogLimits { snapshot_entries: entries, kept_entries: entries / 10, tail_bytes: 0, ..limits };
        }
        Arc::new(Mutex::new(Compaction { limits, ..Compaction::default() }))
    }

    /// Whether a request with the entries after `previous` has to fail. openraft postpones a purge until the replication that
    /// needs its entries fails, and then sends that member a snapshot.
    pub(crate) fn is_blocking_purge(&self, previous: Option<u64>) -> bool {
        previous < self.blocked
    }

    /// Keeps the entries after `after` for a member that gets a snapshot. Returns the number of the retention.
    fn retain_for(&mut self, member: NodeId, after: u64) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        let snapshot_bytes = Arc::default();
        self.retentions
            .insert(member, LogRetention { number, after, snapshot_bytes, began_at: None, progressed: None });
        number
    }

    fn find(&mut self, member: NodeId, number: u64) -> Option<&mut LogRetention> {
        self.retentions.get_mut(&member).filter(|retention| retention.number == number)
    }

    fn decide(&mut self, facts: &Facts) -> Steps {
        let limits = self.limits;
        let mut released = Vec::new();
        self.retentions.retain(|member, retention| {
            let release = retention.advance(facts.matched.get(member).copied(), facts, &limits);
            released.extend(release.map(|why| (*member, why)));
            release.is_none()
        });
        let unwanted = self.last_expired(facts).max(self.dropped);
        let needed = self.retentions.values().map(|retention| retention.after);
        let through = needed.fold(self.last_surplus(facts).max(unwanted), u64::min);
        let through = through.max(facts.last_damaged()).min(facts.snapshot);

        let is_postponed = facts.has_tail() && !facts.matched.is_empty() && facts.purged < self.purged;
        let urgent = if facts.spare_bytes < LOW_SPARE_BYTES { Some(self.purged) } else { facts.unreadable };
        self.blocked = if is_postponed { urgent } else { None };
        // A purge that kept moving ahead of a slow member would be postponed forever.
        let purges_through =
            (through > self.purged && (!is_postponed || urgent.is_some())).then_some(through);
        self.purged = purges_through.unwrap_or(self.purged);

        let age =
            if facts.has_tail() && facts.purged < facts.last { facts.ages.oldest() } else { Duration::ZERO };
        self.tail = LogTail { bytes: facts.bytes_through(u64::MAX), age };
        let mut full = facts.segments.iter().rev().skip(1).map(|segment| segment.last);
        self.droppable = full.find(|last| *last <= facts.applied);
        let takes_snapshot = self.request_snapshot(facts, unwanted.max(facts.last_damaged()));
        Steps { takes_snapshot, purges_through, released }
    }

    /// The last entry for which the log has no room.
    fn last_surplus(&self, facts: &Facts) -> u64 {
        let short = facts.snapshot.saturating_sub(self.limits.kept_entries);
        if !facts.has_tail() {
            return short;
        }
        let share = facts.spare_bytes.saturating_add(facts.bytes_through(u64::MAX)) / TAIL_SHARE;
        let budget = self.limits.tail_bytes.min(share);
        // Without the first entries, an empty member gets a snapshot, which is cheaper than replaying a long log.
        facts.last_beyond(budget).min(short.max(facts.last_beyond(STEP_BYTES))).max(1)
    }

    /// The last entry that is too old; 0 if there is none.
    fn last_expired(&self, facts: &Facts) -> u64 {
        let slack = self.limits.slack();
        // After a long stop of the whole cluster, a member that lacks only the last entries must get them first.
        if facts.uptime < slack {
            return 0;
        }
        // The margin covers that grace period and the time to delete the files.
        facts.ages.last_older_than(self.limits.tail_age - 2 * slack).unwrap_or(0)
    }

    /// Returns whether a snapshot is to be requested now. The entries through `unwanted` are waiting to be purged.
    fn request_snapshot(&mut self, facts: &Facts, unwanted: u64) -> bool {
        if facts.snapshot != self.snapshot {
            (self.snapshot, self.appended_before, self.requested) =
                (facts.snapshot, facts.appended_bytes, None);
        }
        let entries = facts.applied.saturating_sub(facts.snapshot);
        let grown = facts.appended_bytes - self.appended_before + entries * ENTRY_OVERHEAD;
        let is_due = match facts.snapshot_bytes {
            Some(bytes) => entries > 0 && grown >= bytes.max(self.limits.snapshot_bytes),
            None if entries == 0 || facts.is_paused => false,
            None => {
                entries >= self.limits.snapshot_entries
                    || facts.appended_bytes - self.appended_before >= STEP_BYTES
                    || unwanted > facts.snapshot
            }
        };
        let requests = is_due && self.requested.is_none_or(|at| facts.now >= at + REQUEST_TIMEOUT);
        if requests {
            self.requested = Some(facts.now);
        }
        requests
    }
}

impl LogRetention {
    /// Follows the member, which has the log up to `matched`. Returns the reason if the retention is over.
    fn advance(&mut self, matched: Option<u64>, facts: &Facts, limits: &LogLimits) -> Option<Release> {
        if let Some(progressed) = &mut self.progressed {
            let Some(matched) = matched else { return Some(Release::Unused) };
            if matched + limits.kept_entries >= facts.last {
                return Some(Release::CaughtUp);
            }
            if matched > self.after {
                self.after = matched;
                *progressed = facts.now;
            }
            if facts.now >= *progressed + limits.stall {
                return Some(Release::Stalled);
            }
        }

        let held = facts.weight().saturating_sub(*self.began_at.get_or_insert(facts.weight()));
        let snapshot_bytes = self.snapshot_bytes.load(Ordering::Relaxed);
        let is_too_large = if facts.has_tail() {
            // The rest of the tail gives way first.
            let older = facts.bytes_through(self.after.min(facts.last_beyond(STEP_BYTES)));
            facts.spare_bytes.saturating_add(older) < held.min(LOW_SPARE_BYTES)
        } else {
            // Entries that the member has received count too: a log in a database does not give their space back. For the
            // same reason the log stays below the space that is left, so it never takes all of it.
            held > limits.held_bytes.max(snapshot_bytes).min(facts.spare_bytes)
        };
        is_too_large.then_some(if snapshot_bytes == 0 { Release::Unused } else { Release::TooLarge })
    }
}

/// Holds the log while a snapshot is sent to a member. Dropping it ends the retention, unless the snapshot is installed.
pub(crate) struct HeldLog {
    compaction: Arc<Mutex<Compaction>>,
    member: NodeId,
    number: u64,
}

impl HeldLog {
    /// Keeps the entries after the index `after`.
    pub(crate) fn new(compaction: &Arc<Mutex<Compaction>>, member: NodeId, after: u64) -> Self {
        let number = compaction.lock().retain_for(member, after);
        HeldLog { compaction: Arc::clone(compaction), member, number }
    }

    /// Sets the counter with the size of the snapshot.
    pub(crate) fn set_snapshot_bytes(&self, bytes: Arc<AtomicU64>) {
        if let Some(retention) = self.compaction.lock().find(self.member, self.number) {
            retention.snapshot_bytes = bytes;
        }
    }

    /// Records that the member has installed the snapshot. The log is held until it has caught up.
    pub(crate) fn keep_until_caught_up(self) {
        if let Some(retention) = self.compaction.lock().find(self.member, self.number) {
            retention.progressed = Some(boot_time());
        }
    }
}

impl Drop for HeldLog {
    fn drop(&mut self) {
        let mut compaction = self.compaction.lock();
        if compaction.find(self.member, self.number).is_some_and(|retention| retention.progressed.is_none()) {
            compaction.retentions.remove(&self.member);
        }
    }
}

/// Deletes the tail to make room for an incoming snapshot, whose installation would purge it anyway. Returns when the space
/// is free, or after [`DROP_TIMEOUT`].
pub(crate) async fn drop_tail(compaction: &Mutex<Compaction>) {
    let Some(last) = compaction.lock().droppable else { return };
    compaction.lock().dropped = last;
    let deadline = boot_time() + DROP_TIMEOUT;
    while compaction.lock().droppable.is_some() && boot_time() < deadline {
        crate::tick::wait(TICK).await;
    }
}

/// Carries out the decisions of a [`Compaction`].
pub(crate) struct Compactor<C: Group, M: RaftStateMachine<C>> {
    pub(crate) raft: Raft<C, M>,
    pub(crate) links: Arc<Links>,
    pub(crate) compaction: Arc<Mutex<Compaction>>,
    pub(crate) log: LogFiles<C>,
    /// The size of all entries that were appended to the log.
    pub(crate) appended_bytes: Arc<AtomicU64>,
    /// The file of the snapshot, if snapshots write one.
    pub(crate) snapshot_file: Option<PathBuf>,
    /// The disk space that a held log must leave free.
    pub(crate) space: Gate,
}

impl<C: Group, M: RaftStateMachine<C>> Compactor<C, M> {
    /// Runs until the group stops.
    pub(crate) async fn run(self) {
        let mut facts = Facts { now: boot_time(), ages: self.load_ages().await, ..Facts::default() };
        let mut save_due = facts.now;
        // The members that were given up and are still behind, each with the subject of its incident.
        let mut behind = BTreeMap::<NodeId, String>::new();
        while self.observe(&mut facts).await.is_some() {
            let Steps { takes_snapshot, purges_through, released } = self.compaction.lock().decide(&facts);
            for (member, why) in released {
                self.report(member, why);
                if matches!(why, Release::Stalled | Release::TooLarge) {
                    behind
                        .entry(member)
                        .or_insert_with(|| format!("{} ({})", self.links.name(member), C::NAME));
                }
            }

            behind.retain(|member, subject| {
                let is_behind = facts.is_behind(*member, self.compaction.lock().limits.kept_entries);
                self.links.supervisor().incidents().update(
                    Incident::CatchUp,
                    subject,
                    is_behind.then_some(""),
                );
                is_behind
            });

            if takes_snapshot && self.raft.trigger().snapshot().await.is_err() {
                return;
            }
            if let Some(index) = purges_through
                && self.raft.trigger().purge_log(index).await.is_err()
            {
                return;
            }

            if facts.has_tail() && !facts.is_paused && facts.now >= save_due {
                save_due = facts.now + self.compaction.lock().limits.slack();
                self.save_ages(&facts.ages).await;
            }
            crate::tick::wait(TICK).await;
        }
    }

    async fn load_ages(&self) -> LogAges {
        let mut ages = LogAges::default();
        if !self.log.is_new {
            let bytes = tokio::fs::read(self.log.dir.join(AGES_FILE)).await.unwrap_or_default();
            if let Ok(saved) = wire::decode(&bytes) {
                ages = saved;
                ages.resume(wall_time());
            } else {
                // Entries of unknown age stay long enough for a rolling restart.
                ages.current = self.compaction.lock().limits.period() * (PERIODS - 1);
            }
        }
        ages
    }

    async fn save_ages(&self, ages: &LogAges) {
        let path = self.log.dir.join(AGES_FILE);
        let bytes = wire::encode(ages).map_err(std::io::Error::other);
        if let Err(error) = blocking::run(move || replace(&path, &bytes?)).await.flatten() {
            tracing::warn!(%error, "cannot save the ages of raft log entries: after a restart, they may expire early");
        }
    }

    /// Updates the facts about the tail, and starts a new segment when one is due. Returns `None` if the log is closed.
    async fn follow_tail(&self, facts: &mut Facts, elapsed: Duration) -> Option<()> {
        facts.uptime += elapsed;
        facts.is_paused = !self.space.for_more(SpaceLevel::Low).is_open();
        facts.unreadable = self.log.unreadable();
        facts.segments = self.log.segments();
        facts.ages.advance(elapsed, wall_time());
        let is_due = facts.ages.current >= self.compaction.lock().limits.period()
            || facts.last_damaged() > facts.last_rotated();
        if is_due && facts.has_tail() && !facts.is_paused {
            self.log.rotate().await.ok()?;
            facts.segments = self.log.segments();
            facts.ages.close_period(facts.last_rotated());
        }
        facts.ages.forget(facts.purged);
        self.space.set_log_bytes(facts.bytes_through(u64::MAX));
        Some(())
    }

    /// Brings the facts up to date. Returns `None` if the group has stopped.
    async fn observe(&self, facts: &mut Facts) -> Option<()> {
        let snapshot = facts.snapshot;
        {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.running_state.as_ref().ok()?;
            let progress = metrics.replication.iter().flatten();
            facts.matched =
                progress.map(|(node, id)| (*node, id.as_ref().map_or(0, |id| id.index))).collect();
            facts.last = metrics.last_log_index.unwrap_or(0);
            facts.applied = metrics.last_applied.as_ref().map_or(0, |id| id.index);
            facts.purged = metrics.purged.as_ref().map_or(0, |id| id.index);
            facts.snapshot = metrics.snapshot.as_ref().map_or(0, |id| id.index);
        }

        if (snapshot != facts.snapshot || facts.snapshot_bytes.is_none())
            && let Some(file) = self.snapshot_file.clone()
        {
            let size = move || std::fs::metadata(file).map_or(0, |file| file.len());
            facts.snapshot_bytes = Some(blocking::run(size).await.ok()?);
        }

        let before = std::mem::replace(&mut facts.now, boot_time());
        let segments = facts.segments.len();
        if C::LANE == Lane::Store {
            self.follow_tail(facts, facts.now.saturating_sub(before)).await?;
        }

        let is_outdated = facts.segments.len() != segments || facts.now >= facts.measured + SPACE_INTERVAL;
        if (facts.has_tail() && is_outdated) || !self.compaction.lock().retentions.is_empty() {
            let space = self.space.clone();
            facts.spare_bytes = blocking::run(move || space.spare()).await.ok()?;
            facts.measured = facts.now;
        }
        facts.appended_bytes = self.appended_bytes.load(Ordering::Relaxed);
        Some(())
    }

    fn report(&self, member: NodeId, why: Release) {
        let group = C::NAME;
        let member = self.links.name(member);
        match why {
            Release::CaughtUp => tracing::info!(group, member, "a member has caught up after its snapshot"),
            Release::Unused => {}
            Release::Stalled => {
                tracing::warn!(group, member, "a member is not catching up: it may need another snapshot");
            }
            Release::TooLarge => tracing::warn!(
                group,
                member,
                "the raft log retained for a member has reached its limit, so the member may need another \
                 snapshot: free disk space on this node, or add the member when the write load is lower"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: NodeId = NodeId::new(4);

    /// A log whose entries have 100 bytes each.
    fn facts(last: u64, snapshot: u64) -> Facts {
        let appended_bytes = last * 100;
        let spare_bytes = u64::MAX;
        Facts { last, applied: last, snapshot, appended_bytes, spare_bytes, ..Facts::default() }
    }

    #[test]
    fn a_member_is_behind_only_for_its_leader_and_until_it_has_caught_up() {
        let leading = |matched| Facts { matched: BTreeMap::from([(MEMBER, matched)]), ..facts(100, 50) };
        assert!(leading(89).is_behind(MEMBER, 10));
        assert!(!leading(90).is_behind(MEMBER, 10));
        assert!(!facts(100, 50).is_behind(MEMBER, 10));
    }

    /// The number of entries after which the first snapshot is requested.
    fn entries_until_snapshot(snapshot_bytes: Option<u64>) -> u64 {
        let mut compaction = Compaction::default();
        let is_due =
            |last: &u64| compaction.decide(&Facts { snapshot_bytes, ..facts(*last, 0) }).takes_snapshot;
        (1..).map(|thousands| thousands * 1_000).find(is_due).unwrap()
    }

    #[test]
    fn a_larger_snapshot_is_taken_less_often() {
        assert_eq!(entries_until_snapshot(None), 20_000);
        assert_eq!(entries_until_snapshot(Some(0)), 12_000);
        assert_eq!(entries_until_snapshot(Some(142_400_000)), 400_000);
    }

    #[test]
    fn a_snapshot_is_requested_once_and_the_log_is_purged_after_it() {
        let mut compaction = Compaction::default();
        assert!(compaction.decide(&facts(20_000, 0)).takes_snapshot);
        assert_eq!(compaction.decide(&facts(20_001, 0)), Steps::default());
        assert!(compaction.decide(&Facts { now: REQUEST_TIMEOUT, ..facts(20_002, 0) }).takes_snapshot);
        let purge = Steps { purges_through: Some(18_000), ..Steps::default() };
        assert_eq!(compaction.decide(&facts(20_003, 20_000)), purge);
        assert_eq!(compaction.decide(&facts(20_004, 20_000)), Steps::default());
    }

    /// A leader that sends the snapshot at index 20,000.
    fn sending() -> (Arc<Mutex<Compaction>>, HeldLog) {
        let compaction = Arc::<Mutex<Compaction>>::default();
        let held = HeldLog::new(&compaction, MEMBER, 20_000);
        compaction.lock().decide(&facts(20_000, 20_000));
        assert_eq!(compaction.lock().decide(&facts(60_000, 60_000)).purges_through, Some(20_000));
        (compaction, held)
    }

    fn with_member(matched: u64, now: Duration) -> Facts {
        Facts { now, matched: BTreeMap::from([(MEMBER, matched)]), ..facts(60_000, 60_000) }
    }

    #[test]
    fn the_log_is_held_until_the_member_has_caught_up() {
        let (compaction, held) = sending();
        held.keep_until_caught_up();
        let decide = |matched| compaction.lock().decide(&with_member(matched, Duration::ZERO));
        assert_eq!(decide(0), Steps::default());
        assert_eq!(decide(30_000).purges_through, Some(30_000));
        let steps = decide(59_000);
        assert_eq!((steps.purges_through, steps.released), (Some(58_000), vec![(MEMBER, Release::CaughtUp)]));
    }

    #[test]
    fn a_failed_transfer_holds_nothing_and_does_not_end_the_hold_of_the_next() {
        let (compaction, first) = sending();
        let second = HeldLog::new(&compaction, MEMBER, 40_000);
        drop(first);
        assert_eq!(compaction.lock().decide(&facts(60_000, 60_000)).purges_through, Some(40_000));
        drop(second);
        assert_eq!(compaction.lock().decide(&facts(60_000, 60_000)).purges_through, Some(58_000));
    }

    #[test]
    fn a_member_that_stands_still_or_is_gone_holds_nothing() {
        let stalled = with_member(20_000, boot_time() + 2 * LogLimits::default().stall);
        for (facts, why) in [(stalled, Release::Stalled), (facts(60_000, 60_000), Release::Unused)] {
            let (compaction, held) = sending();
            held.keep_until_caught_up();
            let steps = compaction.lock().decide(&facts);
            assert_eq!((steps.purges_through, steps.released), (Some(58_000), vec![(MEMBER, why)]));
        }
    }

    #[test]
    fn the_held_log_is_bounded_by_the_snapshot_and_by_the_disk() {
        let is_released = |snapshot_bytes: u64, appended_bytes: u64, spare_bytes: u64| {
            let (compaction, held) = sending();
            held.set_snapshot_bytes(Arc::new(snapshot_bytes.into()));
            let facts = Facts { appended_bytes, spare_bytes, ..facts(60_000, 60_000) };
            let released = compaction.lock().decide(&facts).released;
            released == [(MEMBER, Release::TooLarge)]
        };
        assert!(!is_released(1, 1 << 29, u64::MAX));
        assert!(is_released(1, 2 << 30, u64::MAX));
        assert!(!is_released(5 << 30, 2 << 30, u64::MAX));
        assert!(is_released(5 << 30, 2 << 30, 1 << 30));
    }

    const MIB: u64 = 1 << 20;
    const HOUR: Duration = Duration::from_hours(1);

    /// A follower's log of this many segments, each with 8 MiB and 10,000 entries.
    fn long(segments: u64) -> Facts {
        let last = segments * 10_000;
        let segments = (1..=segments).map(|number| SegmentSize { last: number * 10_000, bytes: 8 * MIB });
        Facts { segments: segments.collect(), uptime: HOUR, ..facts(last, last) }
    }

    #[test]
    fn the_tail_is_capped_by_bytes_and_by_free_space() {
        let kept_mib = |facts: Facts| {
            let through = Compaction::default().decide(&facts).purges_through.unwrap();
            (facts.bytes_through(u64::MAX) - facts.bytes_through(through)) / MIB
        };
        assert_eq!(kept_mib(long(100)), 800);
        assert_eq!(kept_mib(long(300)), 2_048);
        assert_eq!(kept_mib(Facts { spare_bytes: 800 * MIB, ..long(100) }), 400);
        assert_eq!(kept_mib(Facts { spare_bytes: 0, ..long(3) }), 8);
    }

    #[test]
    fn a_few_large_entries_are_purged_like_many_small_ones() {
        let segments = (1..=6).map(|last| SegmentSize { last, bytes: 8 * MIB }).collect();
        let restoring = Facts { segments, appended_bytes: 48 * MIB, spare_bytes: 0, ..facts(6, 0) };
        let mut compaction = Compaction::default();
        assert!(!compaction.decide(&Facts { is_paused: true, ..restoring.clone() }).takes_snapshot);
        assert!(compaction.decide(&restoring).takes_snapshot);
        assert_eq!(compaction.decide(&Facts { snapshot: 6, ..restoring }).purges_through, Some(4));
    }

    #[test]
    fn the_tail_lasts_22_hours_and_is_gone_after_24() {
        let mut facts = long(1);
        facts.ages.advance(HOUR, HOUR);
        facts.ages.close_period(10_000);
        let through = |facts: &Facts| Compaction::default().decide(facts).purges_through;
        facts.ages.advance(22 * HOUR, HOUR);
        assert_eq!(through(&facts), Some(1));
        facts.ages.advance(HOUR - REQUEST_TIMEOUT, HOUR);
        assert_eq!(through(&facts), Some(10_000));
        assert_eq!(through(&Facts { uptime: TICK, ..facts }), Some(1));
    }

    #[test]
    fn segments_after_a_snapshot_stay_as_long_as_the_disk_allows() {
        let (compaction, held) = sending();
        held.set_snapshot_bytes(Arc::new(1.into()));
        let decide = |spare_bytes| compaction.lock().decide(&Facts { spare_bytes, ..long(2_000) });
        assert_eq!(decide(100 * MIB), Steps::default());
        assert_eq!(decide(10 * MIB).released, [(MEMBER, Release::TooLarge)]);
    }

    #[test]
    fn a_slow_member_delays_a_purge_until_the_disk_is_short() {
        let leading = |segments| Facts { matched: BTreeMap::from([(MEMBER, 5)]), ..long(segments) };
        let mut compaction = Compaction::default();
        assert_eq!(compaction.decide(&leading(257)).purges_through, Some(10_000));
        assert_eq!(compaction.decide(&leading(300)).purges_through, None);
        assert!(!compaction.is_blocking_purge(Some(5)));
        compaction.decide(&Facts { spare_bytes: MIB, ..leading(300) });
        assert!(compaction.is_blocking_purge(Some(5)) && !compaction.is_blocking_purge(Some(2_999_000)));
    }
}
