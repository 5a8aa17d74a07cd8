//! Performs runs, each on a thread of its own, and reports their results.

use std::io::{Read as _, Seek as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use parking_lot::Mutex;
use simulated_cluster::bugs::{self, Bug};
use tokio::world::{self, Process};
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::host;
use crate::scenario::{Scene, Totals};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// A search ends after this many failures.
const MAX_FAILURES: usize = 20;

/// The inputs that determine a run.
#[derive(Clone, Copy)]
pub(crate) struct Run {
    pub(crate) scene: Scene,
    pub(crate) seed: u64,
    pub(crate) bug: Option<Bug>,
}

impl Run {
    pub(crate) fn new(scene: Scene, seed: u64) -> Self {
        Run { scene, seed, bug: None }
    }

    /// The error is the violation.
    pub(crate) fn perform(self) -> Result<Totals, String> {
        self.perform_in(directory().path(), None)
    }

    /// Performs the run, and returns its faults and the logs of its nodes. `RUST_LOG` selects other lines.
    pub(crate) fn history(self) -> String {
        fn stamp(line: &mut Writer<'_>) -> fmt::Result {
            let source = Process::current().host().map_or_else(|| "******".to_owned(), host::name);
            write!(line, "{:9.3} {source}", world::now().as_secs_f64())
        }
        let mut file = Arc::new(tempfile::tempfile().unwrap());
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::try_from_default_env().unwrap_or_else(|_| "info,openraft=off".into()))
            .with_timer(stamp as fn(&mut Writer<'_>) -> fmt::Result)
            .with_ansi(false)
            .with_target(false)
            .with_writer(file.clone());
        // With only one subscriber, tracing disables a line for all threads if a run without a log reaches it first.
        let _second = Dispatch::new(NoSubscriber::new());
        let dir = directory();
        let result = self.perform_in(dir.path(), Some(subscriber.into()));
        let mut history = String::new();
        file.rewind().and_then(|()| file.read_to_string(&mut history)).unwrap();
        history.replace(dir.path().to_str().unwrap(), "")
            + &result.map_or_else(|violation| violation, |totals| totals.to_string())
    }

    fn perform_in(self, dir: &Path, log: Option<Dispatch>) -> Result<Totals, String> {
        let dir = dir.to_owned();
        let thread = thread::Builder::new().name(format!("seed {}", self.seed)).stack_size(16 << 20);
        let running = thread.spawn(move || {
            let _log = log.as_ref().map(tracing::dispatcher::set_default);
            bugs::ACTIVE.set(self.bug);
            world::run(self.seed, self.scene.play(self.seed, dir)).expect("all tasks wait for ever")
        });
        running.unwrap().join().map_err(|panic| match panic.downcast::<String>() {
            Ok(text) => *text,
            Err(panic) => panic.downcast_ref::<&str>().unwrap_or(&"a panic").to_string(),
        })
    }
}

/// A directory in memory, if possible. Flushes to a real disk would take most of the time.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Performs the runs on all cores. Fails with the history of the first violation.
pub(crate) fn check(runs: impl Iterator<Item = Run> + Send) {
    let (runs, failures, totals) = (Mutex::new(runs), Mutex::new(Vec::new()), Mutex::new(Totals::default()));
    let (began, reported) = (Instant::now(), Mutex::new(Instant::now()));
    let next = || runs.lock().next().filter(|_| failures.lock().len() < MAX_FAILURES);
    let report = || println!("after {} s: {}", began.elapsed().as_secs(), totals.lock());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while let Some(run) = next() {
                    match run.perform() {
                        Ok(more) => totals.lock().add(&more),
                        Err(violation) => {
                            println!("seed {}: {violation}", run.seed);
                            failures.lock().push((run, violation));
                        }
                    }
                    let mut reported = reported.lock();
                    if reported.elapsed() >= PROGRESS_INTERVAL {
                        *reported = Instant::now();
                        report();
                    }
                }
            });
        }
    });
    let mut failures = failures.into_inner();
    failures.sort_by_key(|(run, _)| run.seed);
    if let Some((run, violation)) = failures.first() {
        let history = run.history();
        println!("the history of seed {}:\n{history}\n", run.seed);
        if !history.ends_with(violation) {
            println!("this is another course than the first: the code depends on an order that has no seed");
        }
    }
    for (Run { scene, seed, .. }, violation) in &failures {
        println!("make test-simulation SCENE={} SEED={seed} RUNS=1  # {violation}", scene.name());
    }
    report();
    assert!(failures.is_empty(), "{} runs have a violation", failures.len());
}
