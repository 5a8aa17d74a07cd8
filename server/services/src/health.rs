//! The health checks behind the probes: has the node started, is it alive, is it ready?
//!
//! The three have different jobs. Startup says that the store is open and the listeners are bound.
//! Liveness is local and restarts the process when it fails, so it must never depend on other nodes.
//! Readiness only steers new clients to other nodes; open streams go on.

mod worker_probe;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use serde::Serialize;

use althing_base::runtime::clock::Stopwatch;
use althing_proto::time::Timestamp;

use worker_probe::WorkerProbe;

/// If the last tick of the runtime, or a probe of a worker, is older than this, its thread counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// A condition of readiness from another part of the node. `Err` says what is missing.
type Condition = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// What was checked.
    pub name: &'static str,
    /// Whether the check has passed.
    pub ok: bool,
    /// The problem. Empty if the check has passed.
    pub why: String,
}

impl Check {
    fn new(name: &'static str, ok: bool, why: &str) -> Self {
        Check { name, ok, why: if ok { String::new() } else { why.to_owned() } }
    }
}

/// The health of one node. The node updates it, and the probes read it from any thread.
pub struct Health {
    now: Box<dyn Fn() -> Timestamp + Send + Sync>,
    started: AtomicBool,
    listening: AtomicBool,
    draining: AtomicBool,
    /// Monotonic, so that a clock jump cannot get the process restarted.
    last_tick: Mutex<Stopwatch>,
    workers: Mutex<Vec<WorkerProbe>>,
    certificate_until: AtomicU64,
    conditions: RwLock<Vec<(&'static str, Condition)>>,
}

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health").field("readiness", &self.readiness()).finish_non_exhaustive()
    }
}

impl Health {
    /// Creates the health of a node that is starting. `now` reads the clock.
    pub fn new(now: impl Fn() -> Timestamp + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Health {
            now: Box::new(now),
            started: AtomicBool::new(false),
            listening: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            last_tick: Mutex::default(),
            workers: Mutex::default(),
            certificate_until: AtomicU64::new(u64::MAX),
            conditions: RwLock::new(Vec::new()),
        })
    }

    /// Reports that the store is open and all listeners are bound.
    pub fn set_started(&self) {
        self.tick();
        self.started.store(true, Ordering::Release);
    }

    /// Sets whether the node accepts clients.
    pub fn set_listening(&self, listening: bool) {
        self.listening.store(listening, Ordering::Release);
    }

    /// Reports that the node is stopping. This cannot be undone.
    pub fn set_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Sets when the served certificate expires.
    pub(crate) fn set_certificate_expiry(&self, until: Timestamp) {
        self.certificate_until.store(until.as_millis(), Ordering::Release);
    }

    /// Reports that the runtime is alive, and probes the workers. A task of the runtime calls this every few seconds.
    pub fn tick(&self) {
        *self.last_tick.lock() = Stopwatch::default();
        for probe in self.workers.lock().iter_mut() {
            probe.renew();
        }
    }

    /// Makes liveness depend on the calling thread, which must run a single-threaded tokio runtime.
    pub fn watch_this_worker(&self) {
        self.workers.lock().push(WorkerProbe::send(tokio::runtime::Handle::current()));
    }

    /// Adds a condition of readiness. Each probe evaluates it, so it must not block.
    pub fn add_condition(
        &self,
        name: &'static str,
        condition: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.conditions.write().push((name, Box::new(condition)));
    }

    /// The checks of `/startupz`.
    pub fn startup(&self) -> Vec<Check> {
        let started = self.started.load(Ordering::Acquire);
        vec![Check::new("started", started, "the store is not open or a listener is not bound yet")]
    }

    /// The checks of `/livez`: the runtime ticks, and no worker is stuck.
    pub fn liveness(&self) -> Vec<Check> {
        // Opening a large store blocks the runtime.
        let is_starting = !self.started.load(Ordering::Acquire);
        let age = self.last_tick.lock().elapsed();
        let why = format!("the runtime has been stalled for {} s", age.as_secs());
        vec![Check::new("runtime", is_starting || age < STUCK_AFTER, &why), self.workers_check()]
    }

    /// The checks of `/readyz`: the node accepts new clients.
    pub fn readiness(&self) -> Vec<Check> {
        let until = Timestamp::from_millis(self.certificate_until.load(Ordering::Acquire));
        let mut checks = self.startup();
        checks.push(Check::new(
            "listening",
            self.listening.load(Ordering::Acquire),
            "clients are not being accepted",
        ));
        checks.push(Check::new(
            "not_draining",
            !self.draining.load(Ordering::Acquire),
            "the node is shutting down",
        ));
        let expired = format!("expired at {}", until.to_xep0082());
        checks.push(Check::new("certificate", (self.now)() <= until, &expired));
        checks.extend(self.conditions.read().iter().map(|(name, condition)| match condition() {
            Ok(()) => Check::new(name, true, ""),
            Err(why) => Check::new(name, false, &why),
        }));
        checks
    }

    fn workers_check(&self) -> Check {
        let longest = self.workers.lock().iter().map(WorkerProbe::unanswered_for).max().unwrap_or_default();
        let why = format!("a worker thread has been stuck for {} s", longest.as_secs());
        Check::new("workers", longest < STUCK_AFTER, &why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing(checks: &[Check]) -> Vec<&'static str> {
        checks.iter().filter(|check| !check.ok).map(|check| check.name).collect()
    }

    fn health() -> (Arc<Health>, Arc<AtomicU64>) {
        let clock = Arc::new(AtomicU64::new(1_000));
        let hand = clock.clone();
        (Health::new(move || Timestamp::from_millis(hand.load(Ordering::Relaxed))), clock)
    }

    #[test]
    fn a_node_becomes_ready_and_drains() {
        let (health, _) = health();
        assert_eq!(failing(&health.startup()), ["started"]);
        assert_eq!(failing(&health.readiness()), ["started", "listening"]);
        health.set_started();
        health.set_listening(true);
        assert_eq!(failing(&health.startup()), [""; 0]);
        assert_eq!(failing(&health.readiness()), [""; 0]);
        health.set_draining();
        assert_eq!(failing(&health.readiness()), ["not_draining"]);
        assert_eq!(failing(&health.liveness()), [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_runtime_without_ticks_is_not_alive_whatever_the_clock_shows() {
        let (health, clock) = health();
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert_eq!(failing(&health.liveness()), [""; 0], "the store is being opened");
        health.set_started();
        clock.store(1 << 40, Ordering::Relaxed);
        tokio::time::advance(Duration::from_millis(29_999)).await;
        assert_eq!(failing(&health.liveness()), [""; 0]);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(failing(&health.liveness()), ["runtime"]);
        health.tick();
        assert_eq!(failing(&health.liveness()), [""; 0]);
    }

    /// A started node with one worker, which has answered its first probe.
    fn health_with_worker() -> (Arc<Health>, actix_rt::Arbiter) {
        let (health, _) = health();
        health.set_started();

        let worker = actix_rt::Arbiter::new();
        let watching = Arc::clone(&health);
        worker.spawn_fn(move || watching.watch_this_worker());
        until(|| !health.workers.lock().is_empty());
        (health, worker)
    }

    /// Waits in real time, because the workers have their own clocks.
    fn until(condition: impl Fn() -> bool) {
        let began = std::time::Instant::now();
        while !condition() {
            assert!(began.elapsed() < Duration::from_secs(60));
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sends new probes, and lets the time for their answers pass.
    async fn let_probes_expire(health: &Health) {
        health.tick();
        tokio::time::advance(STUCK_AFTER).await;
        *health.last_tick.lock() = Stopwatch::default();
    }

    #[actix_rt::test]
    async fn a_stuck_worker_is_not_alive_until_it_continues() {
        tokio::time::pause();
        let (health, worker) = health_with_worker();
        let gate = Arc::new(std::sync::Barrier::new(2));
        let blocking = Arc::clone(&gate);
        worker.spawn_fn(move || {
            blocking.wait();
            blocking.wait();
        });

        gate.wait();
        let_probes_expire(&health).await;
        health.tick();
        assert_eq!(failing(&health.liveness()), ["workers"]);

        gate.wait();
        until(|| failing(&health.liveness()).is_empty());

        // A drained node has no workers, and must not be restarted for that.
        worker.stop();
        worker.join().unwrap();
        let_probes_expire(&health).await;
        assert_eq!(failing(&health.liveness()), [""; 0]);
    }

    #[actix_rt::test]
    async fn an_overloaded_worker_is_alive_long_before_it_has_caught_up() {
        const BACKLOG: u64 = 100_000;
        tokio::time::pause();
        let (health, worker) = health_with_worker();
        let finished = Arc::new(AtomicU64::new(0));
        let counting = Arc::clone(&finished);
        worker.spawn_fn(move || {
            for _ in 0..BACKLOG {
                let counting = Arc::clone(&counting);
                actix_rt::spawn(async move {
                    std::thread::sleep(Duration::from_millis(1));
                    counting.fetch_add(1, Ordering::Relaxed);
                });
            }
        });

        until(|| finished.load(Ordering::Relaxed) > 0);
        for _ in 0..3 {
            let_probes_expire(&health).await;
            until(|| failing(&health.liveness()).is_empty());
        }
        assert!(finished.load(Ordering::Relaxed) < BACKLOG / 2);
        worker.stop();
    }

    #[test]
    fn an_expired_certificate_and_a_failed_condition_make_unready() {
        let (health, clock) = health();
        health.set_started();
        health.set_listening(true);
        health.set_certificate_expiry(Timestamp::from_millis(2_000));
        health.add_condition("leader", || Err("none".to_owned()));
        assert_eq!(failing(&health.readiness()), ["leader"]);
        clock.store(2_001, Ordering::Relaxed);
        assert_eq!(failing(&health.readiness()), ["certificate", "leader"]);
    }
}
