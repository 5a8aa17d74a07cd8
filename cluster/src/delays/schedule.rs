//! Derives the delays and sizes from the seed.
//!
//! Most races need one part to be slow while another is fast. So time is divided into phases, and in each of them a seam is
//! undisturbed, stalls occasionally, or stalls often.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::Seam;

const PHASE_SECONDS: u64 = 5;
/// The upper limits for buffers and pages, of which each phase has one.
const SIZES: [usize; 3] = [3, 12, usize::MAX];

/// One value for the process, like the environment variable.
static SCHEDULE: LazyLock<Option<Schedule>> = LazyLock::new(|| {
    let seed = std::env::var("ALTHING_DELAY_SEED").ok()?;
    tracing::warn!("seeded delays are active");
    Some(Schedule { seed: hash(seed), began: Instant::now(), draws: AtomicU64::new(0) })
});

struct Schedule {
    seed: u64,
    began: Instant,
    draws: AtomicU64,
}

impl Schedule {
    /// The option that applies to `subject` in the current phase.
    fn choose<T: Copy>(&self, subject: impl Hash, options: [T; 3]) -> T {
        let phase = self.began.elapsed().as_secs() / PHASE_SECONDS;
        options[hash((self.seed, phase, subject)) as usize % options.len()]
    }
}

/// How a seam stalls.
struct Stalls {
    /// The percentage of calls that stall, for each type of phase.
    percentages: [u64; 3],
    longest_ms: u64,
}

impl Stalls {
    fn of(seam: Seam) -> Stalls {
        match seam {
            // With a heartbeat interval, this stays below the fault test's election timeout.
            Seam::Link => Stalls { percentages: [0, 1, 4], longest_ms: 250 },
            Seam::Store => Stalls { percentages: [0, 2, 10], longest_ms: 200 },
            Seam::Mailbox => Stalls { percentages: [0, 1, 4], longest_ms: 200 },
            Seam::Acknowledgements => Stalls { percentages: [0, 30, 100], longest_ms: 1_200 },
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Draws the seam's next delay. Most calls have none.
pub fn draw(seam: Seam) -> Option<Duration> {
    let schedule = SCHEDULE.as_ref()?;
    let Stalls { percentages, longest_ms } = Stalls::of(seam);
    let random = hash((schedule.seed, schedule.draws.fetch_add(1, Ordering::Relaxed)));
    let stalls = random % 100 < schedule.choose(seam as u8, percentages);
    stalls.then(|| Duration::from_millis(random / 100 % longest_ms))
}

/// The current size of a buffer or page, at most `usual`. Nodes get different results, so a replicated command must not call this
/// while it is applied.
pub fn size(usual: usize) -> usize {
    SCHEDULE.as_ref().map_or(usual, |schedule| schedule.choose(usual, SIZES).min(usual))
}
