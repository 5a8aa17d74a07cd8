//! How long chats wait for the server, by stage (promise 32).
//!
//! A chat's time is the sum of its stages on the node that has read it. What lies between the stages is not counted: the sender's own
//! backlog, and deliberate pauses. Nor is a chat timed if it [may be waiting](is_behind_backlog) for other chats of its sender.
//!
//! The chats in progress are kept in fixed tables of atomics, so timing one takes no lock and allocates nothing. A hash collision
//! only makes one measurement incomplete.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Histogram, Opts, Result};

use althing_proto::stanza::{Kind, MessageType, Stanza};

use super::factory::{Create, Factory, find_row};
use super::labels::{ChatStage, Histograms, Label};

/// A sender with this many chats in progress is flooding.
const MAX_BACKLOG: u32 = 8;
/// The length of each table.
const SLOTS: usize = 2_048;
/// The low bits of an entry in [`Tables::entered`], which hold the stage.
const STAGE_BITS: u32 = 3;
/// The bits of an entry in [`Tables::carried`] that identify the chat.
const TAG_MASK: u64 = 0xffff_ffff_0000_0000;

/// Times the chats of a node. Clones share one state.
#[derive(Debug, Clone)]
pub struct ChatMetrics(Arc<Tables>);

#[derive(Debug)]
struct Tables {
    total: Histogram,
    stages: Histograms<ChatStage>,
    /// By stage: the number of chats for which it was slow.
    slow: Box<[AtomicU64]>,
    /// By sender: the number of its chats that are in a stage.
    backlogs: Box<[AtomicU32]>,
    /// By chat: when it entered its stage, in microseconds since `epoch`, and that stage. 0 is a free slot.
    entered: Box<[AtomicU64]>,
    /// By chat: the time of the earlier stages in microseconds, while it is between two stages. 0 is a free slot.
    carried: Box<[AtomicU64]>,
    epoch: Instant,
    hashes: RandomState,
}

/// What one stage has done since the node started.
#[derive(Debug, Clone, Copy)]
pub struct StageNumbers {
    /// The stage.
    pub stage: ChatStage,
    /// Its value of the label `stage`.
    pub name: &'static str,
    /// The timed chats that have left it.
    pub count: u64,
    /// Those among them that it has kept for [`ChatMetrics::SLOW`] or longer.
    pub slow: u64,
    /// The longest time that one of its present chats has spent in it.
    pub oldest: Duration,
}

impl ChatMetrics {
    /// A stage that keeps a chat for this long is slow. Two such stages make users wait for a second.
    pub const SLOW: Duration = Duration::from_millis(500);

    /// Starts to time `stanza` in `stage`, if it is a chat. This continues a timer that was [paused](ChatTimer::pause).
    pub fn begin(&self, stanza: &Stanza, stage: ChatStage) -> ChatTimer {
        if !is_chat(stanza) {
            return ChatTimer::default();
        }
        let Some(from) = stanza.from() else { return ChatTimer::default() };
        let tables = &self.0;

        let mut hasher = tables.hashes.build_hasher();
        (from.node(), from.domain()).hash(&mut hasher);
        let sender = slot_of(hasher.finish());
        let others = tables.backlogs[sender].fetch_add(1, Relaxed);
        let backlog = Some(BacklogEntry { tables: Arc::clone(tables), sender });
        if is_behind_backlog(stage, others) {
            return ChatTimer { backlog, clock: None };
        }

        stanza.id().hash(&mut hasher);
        let chat = hasher.finish();
        let clock = tables.start(chat, stage, tables.now(), tables.take_carried(chat));
        ChatTimer { backlog, clock: Some(clock) }
    }

    /// The histogram of whole chats, at one moment.
    pub(super) fn snapshot(&self) -> prometheus::proto::Metric {
        prometheus::core::Metric::metric(&self.0.total)
    }

    /// The numbers of all stages.
    pub fn numbers(&self) -> Vec<StageNumbers> {
        let tables = &self.0;
        let of_stage = |stage: &ChatStage| StageNumbers {
            stage: *stage,
            name: stage.word(),
            count: tables.stages.get(*stage).map_or(0, Histogram::get_sample_count),
            slow: tables.slow[stage.index()].load(Relaxed),
            oldest: tables.oldest(*stage),
        };
        ChatStage::ALL.iter().map(of_stage).collect()
    }
}

/// Whether people wait for this stanza: it has a text, which may be encrypted. Receipts and chat states have none.
fn is_chat(stanza: &Stanza) -> bool {
    matches!(stanza.kind(), Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Groupchat))
        && stanza.element().children().any(|child| matches!(child.name(), "body" | "encrypted" | "openpgp"))
}

/// Whether a chat may spend most of `stage` waiting for the `others` that its sender has in progress.
fn is_behind_backlog(stage: ChatStage, others: u32) -> bool {
    match stage {
        // A sender's share of these can be a single request, and then its chats are checked one after the other.
        ChatStage::Filters | ChatStage::Plugins => others > 0,
        // The chats of a small burst are committed together.
        ChatStage::Admission | ChatStage::Commit | ChatStage::Handover => others >= MAX_BACKLOG,
    }
}

fn slot_of(hash: u64) -> usize {
    (hash % SLOTS as u64) as usize
}

/// A chat in one stage. Times are in microseconds.
#[derive(Debug, Clone, Copy)]
struct Clock {
    chat: u64,
    stage: ChatStage,
    since: u64,
    /// The time of its earlier stages.
    earlier: u64,
    /// Whether it has its slot in [`Tables::entered`]. If not, an older chat had it.
    is_listed: bool,
}

impl Tables {
    /// Microseconds since the epoch; never 0.
    fn now(&self) -> u64 {
        let elapsed = self.epoch.elapsed();
        elapsed.as_secs() * 1_000_000 + u64::from(elapsed.subsec_micros()) + 1
    }

    fn start(&self, chat: u64, stage: ChatStage, now: u64, earlier: u64) -> Clock {
        let entry = (now << STAGE_BITS) | stage.index() as u64;
        let is_listed = self.entered[slot_of(chat)].compare_exchange(0, entry, Relaxed, Relaxed).is_ok();
        Clock { chat, stage, since: now, earlier, is_listed }
    }

    /// Records the stage, and returns the chat's time so far.
    fn stop(&self, clock: Clock, now: u64) -> u64 {
        if clock.is_listed {
            self.entered[slot_of(clock.chat)].store(0, Relaxed);
        }

        let micros = now.saturating_sub(clock.since);
        let duration = Duration::from_micros(micros);
        if let Some(histogram) = self.stages.get(clock.stage) {
            histogram.observe(duration.as_secs_f64());
        }
        if duration >= ChatMetrics::SLOW {
            self.slow[clock.stage.index()].fetch_add(1, Relaxed);
        }
        clock.earlier + micros
    }

    fn carry(&self, chat: u64, micros: u64) {
        self.carried[slot_of(chat)].store((chat & TAG_MASK) | micros.min(!TAG_MASK), Relaxed);
    }

    fn take_carried(&self, chat: u64) -> u64 {
        let slot = &self.carried[slot_of(chat)];
        let entry = slot.load(Relaxed);
        if entry & TAG_MASK != chat & TAG_MASK {
            return 0;
        }

        slot.store(0, Relaxed);
        entry & !TAG_MASK
    }

    fn oldest(&self, stage: ChatStage) -> Duration {
        let is_in_stage = |entry: &u64| *entry != 0 && *entry % (1_u64 << STAGE_BITS) == stage.index() as u64;
        let earliest = self.entered.iter().map(|slot| slot.load(Relaxed)).filter(is_in_stage).min();
        Duration::from_micros(earliest.map_or(0, |entry| self.now().saturating_sub(entry >> STAGE_BITS)))
    }
}

/// Counts a chat in the backlog of its sender, until it is dropped.
#[derive(Debug)]
struct BacklogEntry {
    tables: Arc<Tables>,
    sender: usize,
}

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        self.tables.backlogs[self.sender].fetch_sub(1, Relaxed);
    }
}

/// Times one chat. Dropping it records the chat as done. The default times nothing.
#[derive(Debug, Default)]
pub struct ChatTimer {
    backlog: Option<BacklogEntry>,
    clock: Option<Clock>,
}

impl ChatTimer {
    /// Ends the present stage, and begins `stage`.
    pub fn enter(&mut self, stage: ChatStage) {
        if let (Some(BacklogEntry { tables, .. }), Some(clock)) = (&self.backlog, &mut self.clock) {
            let now = tables.now();
            let earlier = tables.stop(*clock, now);
            *clock = tables.start(clock.chat, stage, now, earlier);
        }
    }

    /// Ends the present stage of a chat that continues elsewhere, with [`ChatMetrics::begin`].
    pub fn pause(mut self) {
        if let Some((tables, clock)) = self.take_clock() {
            tables.carry(clock.chat, tables.stop(clock, tables.now()));
        }
    }

    /// Ends the present stage of a chat that a filter has stopped. Nobody waits for it, so it does not count as a chat.
    pub fn discard(mut self) {
        if let Some((tables, clock)) = self.take_clock() {
            tables.stop(clock, tables.now());
        }
    }

    fn take_clock(&mut self) -> Option<(&Tables, Clock)> {
        let clock = self.clock.take()?;
        self.backlog.as_ref().map(|entry| (&*entry.tables, clock))
    }
}

impl Drop for ChatTimer {
    fn drop(&mut self) {
        if let Some((tables, clock)) = self.take_clock() {
            let micros = tables.stop(clock, tables.now());
            tables.total.observe(Duration::from_micros(micros).as_secs_f64());
        }
    }
}

impl Create for ChatMetrics {
    fn create(factory: &mut Factory, _: &str) -> Result<Self> {
        let chats = ChatMetrics(Arc::new(Tables {
            total: factory.make("althing_chat_seconds")?,
            stages: factory.make("althing_chat_stage_seconds")?,
            slow: zeros(ChatStage::ALL.len()),
            backlogs: zeros(SLOTS),
            entered: zeros(SLOTS),
            carried: zeros(SLOTS),
            epoch: Instant::now(),
            hashes: RandomState::new(),
        }));

        let row = find_row("althing_chat_oldest_seconds")?;
        let gauges = GaugeVec::new(Opts::new(row.name, row.help), row.labels)?;
        factory.collectors.push(Box::new(OldestCollector { chats: chats.clone(), gauges }));
        Ok(chats)
    }
}

fn zeros<T: Default>(length: usize) -> Box<[T]> {
    std::iter::repeat_with(T::default).take(length).collect()
}

/// Looks for the oldest chats at each scrape. A stuck chat reaches no histogram.
struct OldestCollector {
    chats: ChatMetrics,
    gauges: GaugeVec,
}

impl Collector for OldestCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.gauges.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        for stage in self.chats.numbers() {
            self.gauges.with_label_values(&[stage.name]).set(stage.oldest.as_secs_f64());
        }
        self.gauges.collect()
    }
}
