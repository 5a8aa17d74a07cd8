//! The scheduler: processes, their tasks and clocks, and the queue of timers. Each thread has one world, for one run.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng as _, SeedableRng as _};
use slab::Slab;

use crate::time::{Instant, Sleep, nanos, sleep};

/// The reading of all clocks at the start, in nanoseconds. Code may subtract a duration from the present time.
const EPOCH: u64 = 1_000_000_000_000;
const NEVER: u64 = u64::MAX;
/// A process is preempted after one in this many polls, so that faults also strike between two tasks.
const PREEMPTION_ODDS: u64 = 64;
const PREEMPTION_NANOS: u64 = 2_000_000;

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
    static RANDOM: RefCell<Xoshiro256PlusPlus> = RefCell::new(Xoshiro256PlusPlus::seed_from_u64(0));
    static WOKEN: RefCell<Vec<TaskId>> = const { RefCell::new(Vec::new()) };
    /// The true time, in nanoseconds.
    static NOW: Cell<u64> = const { Cell::new(0) };
    static CURRENT: Cell<Process> = const { Cell::new(Process::OBSERVER) };
    /// The waker of the task that is being polled, and the earliest true time that it waits for.
    static POLLED: Cell<(*const (), u64)> = const { Cell::new((std::ptr::null(), NEVER)) };
}

/// A simulated process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    number: usize,
    host: usize,
    /// The clock gains this many nanoseconds in a million.
    drift_ppm: i64,
}

#[derive(Default)]
struct ProcessState {
    is_dead: bool,
    stalled_until: u64,
    /// The tasks that have become ready during a stall.
    held: Vec<TaskId>,
    flush_time: Duration,
    disk_hangs_until: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId {
    /// Tells tasks apart that have used the same slot.
    serial: u32,
    slot: u32,
}

impl Wake for TaskId {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        WOKEN.with_borrow_mut(|woken| woken.push(**self));
    }
}

struct Body {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

struct Task {
    serial: u32,
    process: Process,
    /// `None` while it is polled.
    body: Option<Body>,
    is_ready: bool,
    /// The earliest time that the task waits for, and the time of its event. Most timeouts are renewed before they expire, so an
    /// earlier event stays in the queue.
    deadline: u64,
    armed: u64,
}

enum Event {
    Deadline(TaskId),
    Wake(Waker),
    Resume(usize),
}

#[derive(Default)]
struct World {
    processes: Vec<ProcessState>,
    tasks: Slab<Task>,
    serial: u32,
    ready: Vec<TaskId>,
    events: Slab<Event>,
    /// The time of each event in the upper half, and its key in the lower one.
    queue: BinaryHeap<Reverse<u128>>,
}

impl World {
    fn task(&mut self, id: TaskId) -> Option<&mut Task> {
        self.tasks.get_mut(id.slot as usize).filter(|task| task.serial == id.serial)
    }

    fn schedule(&mut self, at: u64, event: Event) {
        self.queue.push(Reverse(u128::from(at) << 64 | self.events.insert(event) as u128));
    }

    fn make_ready(&mut self, id: TaskId) {
        if self.task(id).is_some_and(|task| !std::mem::replace(&mut task.is_ready, true)) {
            self.ready.push(id);
        }
    }

    fn arm(&mut self, id: TaskId) {
        if let Some(task) = self.task(id).filter(|task| task.deadline < task.armed) {
            task.armed = task.deadline;
            let at = task.armed;
            self.schedule(at, Event::Deadline(id));
        }
    }

    /// Advances the time to the next event. Returns `None` if there is none.
    fn advance(&mut self) -> Option<()> {
        let Reverse(next) = self.queue.pop()?;
        let at = (next >> 64) as u64;
        NOW.set(at.max(NOW.get()));
        match self.events.remove(next as usize) {
            Event::Wake(waker) => waker.wake(),
            Event::Resume(process) => self.ready.append(&mut self.processes[process].held),
            Event::Deadline(id) => {
                if let Some(task) = self.task(id).filter(|task| task.armed == at) {
                    task.armed = NEVER;
                    if task.deadline <= at { self.make_ready(id) } else { self.arm(id) }
                }
            }
        }
        Some(())
    }

    /// Chooses the next task.
    fn next(&mut self) -> Option<(TaskId, Body)> {
        loop {
            crate::watch::release_wakes();
            WOKEN.with_borrow_mut(|woken| {
                // A `watch` channel wakes its receivers in a random order that has no seed.
                woken.sort_unstable();
                woken.drain(..).for_each(|id| self.make_ready(id));
            });
            if self.ready.is_empty() {
                self.advance()?;
                continue;
            }
            let (choice, now) = (random(), NOW.get());
            let id = self.ready.swap_remove((((choice >> 32) * self.ready.len() as u64) >> 32) as usize);
            let Some(process) = self.task(id).map(|task| task.process) else { continue };
            let state = &mut self.processes[process.number];
            if state.stalled_until > now {
                state.held.push(id);
                if let (1, until) = (state.held.len(), state.stalled_until) {
                    self.schedule(until, Event::Resume(process.number));
                }
                continue;
            }
            if choice.is_multiple_of(PREEMPTION_ODDS) && process != Process::OBSERVER {
                state.stalled_until = now + random() % PREEMPTION_NANOS;
            }
            CURRENT.set(process);
            let task = self.task(id)?;
            task.is_ready = false;
            return Some((id, task.body.take()?));
        }
    }
}

/// Runs `main` in a process without faults, and then ends all processes. Returns `None` if all tasks wait for ever.
pub fn run<T: 'static>(seed: u64, main: impl Future<Output = T> + 'static) -> Option<T> {
    /// Tasks use other values of the thread when they are dropped, so they go first, also after a panic.
    struct EndOfRun;
    impl Drop for EndOfRun {
        fn drop(&mut self) {
            end_processes(|_| true);
        }
    }

    RANDOM.set(Xoshiro256PlusPlus::seed_from_u64(seed));
    WORLD.with_borrow_mut(|world| world.processes.push(ProcessState::default()));
    let (_end, result) = (EndOfRun, Rc::new(RefCell::new(None)));
    let own = result.clone();
    Process::OBSERVER.add_task(Box::pin(async move { drop(own.replace(Some(main.await))) }));
    while result.borrow().is_none() {
        let (id, mut body) = WORLD.with_borrow_mut(World::next)?;
        POLLED.set((body.waker.data(), NEVER));
        if body.future.as_mut().poll(&mut Context::from_waker(&body.waker)).is_ready() {
            abort(id);
            continue;
        }
        let _aborted = WORLD.with_borrow_mut(|world| {
            let Some(task) = world.task(id) else { return Some(body) };
            (task.body, task.deadline) = (Some(body), POLLED.get().1);
            world.arm(id);
            None
        });
    }
    result.take()
}

/// Ends a task. It is dropped later, as in tokio, because the caller may hold a lock that its destructors need.
pub(crate) fn abort(id: TaskId) {
    let task =
        WORLD.with_borrow_mut(|world| world.task(id).is_some().then(|| world.tasks.remove(id.slot as usize)));
    if let Some(Task { body: Some(body), process, .. }) = task {
        process.add_task(Box::pin(async move { drop(body) }));
    }
}

fn end_processes(is_meant: impl Fn(usize) -> bool) {
    let mut bodies = Vec::new();
    WORLD.with_borrow_mut(|world| {
        for (number, process) in world.processes.iter_mut().enumerate() {
            process.is_dead |= is_meant(number);
        }
        world.tasks.retain(|_, task| {
            bodies.extend(task.body.take_if(|_| is_meant(task.process.number)));
            !is_meant(task.process.number)
        });
    });
}

impl Process {
    const OBSERVER: Process = Process { number: 0, host: usize::MAX, drift_ppm: 0 };

    /// Creates a process without tasks, whose clock gains `drift_ppm` nanoseconds in a million.
    pub fn new(host: usize, drift_ppm: i64) -> Self {
        WORLD.with_borrow_mut(|world| {
            world.processes.push(ProcessState::default());
            Process { number: world.processes.len() - 1, host, drift_ppm }
        })
    }

    /// The process of the calling task.
    #[inline]
    pub fn current() -> Self {
        CURRENT.get()
    }

    /// The number of its host; `None` for the process of [`run`].
    pub fn host(self) -> Option<usize> {
        (self != Process::OBSERVER).then_some(self.host)
    }

    /// Calls `read` with the clock of this process.
    pub fn enter<T>(self, read: impl FnOnce() -> T) -> T {
        let before = CURRENT.replace(self);
        let result = read();
        CURRENT.set(before);
        result
    }

    /// Runs none of its tasks for this time. Its clock continues.
    pub fn stall(self, time: Duration) {
        self.state(|state| state.stalled_until = state.stalled_until.max(NOW.get() + nanos(time)));
    }

    /// Sets the maximum time of a [`flush`].
    pub fn set_flush_time(self, time: Duration) {
        self.state(|state| state.flush_time = time);
    }

    /// Lets its disk answer nothing for this time.
    pub fn hang_disk(self, time: Duration) {
        self.state(|state| state.disk_hangs_until = state.disk_hangs_until.max(NOW.get() + nanos(time)));
    }

    /// Drops all its tasks.
    pub fn kill(self) {
        self.enter(|| end_processes(|number| number == self.number));
    }

    fn state<T>(self, access: impl FnOnce(&mut ProcessState) -> T) -> T {
        WORLD.with_borrow_mut(|world| access(&mut world.processes[self.number]))
    }

    /// Returns `None` if the process is dead.
    pub(crate) fn add_task(self, future: Pin<Box<dyn Future<Output = ()>>>) -> Option<TaskId> {
        if self.state(|state| state.is_dead) {
            return None;
        }
        WORLD.with_borrow_mut(|world| {
            world.serial += 1;
            let id = TaskId { serial: world.serial, slot: world.tasks.vacant_key() as u32 };
            let body = Some(Body { future, waker: Arc::new(id).into() });
            world.tasks.insert(Task {
                serial: id.serial,
                process: self,
                body,
                is_ready: true,
                deadline: NEVER,
                armed: NEVER,
            });
            world.ready.push(id);
            Some(id)
        })
    }
}

/// The true time since the start of the run.
pub fn now() -> Duration {
    Duration::from_nanos(NOW.get())
}

#[inline]
pub(crate) fn now_nanos() -> u64 {
    NOW.get()
}

/// The clock of the calling process.
#[inline]
pub fn local_time() -> Duration {
    Duration::from_nanos(local_nanos())
}

#[inline]
pub(crate) fn local_nanos() -> u64 {
    let now = NOW.get();
    (EPOCH + now).saturating_add_signed(now.cast_signed() * CURRENT.get().drift_ppm / 1_000_000)
}

/// The true time at which the clock of the calling process has passed `deadline`.
pub(crate) fn true_time(deadline: Instant) -> u64 {
    let rate = 1.0 + CURRENT.get().drift_ppm as f64 / 1e6;
    ((deadline.0.saturating_sub(EPOCH) as f64 / rate) as u64).saturating_add(1_000)
}

/// Wakes `waker` at a true time. A task has to ask again at each poll.
#[inline]
pub(crate) fn wake_at(at: u64, waker: &Waker) {
    match POLLED.get() {
        (polled, deadline) if polled == waker.data() => POLLED.set((polled, deadline.min(at))),
        _ => schedule_wake(at, waker.clone()),
    }
}

/// Whether `waker` wakes the polled task as a whole, and not one of the futures inside it.
#[inline]
pub(crate) fn is_of_polled_task(waker: &Waker) -> bool {
    POLLED.get().0 == waker.data()
}

pub(crate) fn schedule_wake(at: u64, waker: Waker) {
    WORLD.with_borrow_mut(|world| world.schedule(at, Event::Wake(waker)));
}

/// The next random number of this run.
#[inline]
pub fn random() -> u64 {
    RANDOM.with_borrow_mut(Xoshiro256PlusPlus::next_u64)
}

/// A random duration.
pub fn random_time(range: Range<Duration>) -> Duration {
    range.start + Duration::from_nanos(random() % nanos(range.end - range.start).max(1))
}

/// Waits while the disk of the calling process hangs.
pub async fn access_disk() {
    Sleep(Process::current().state(|state| state.disk_hangs_until)).await;
}

/// Takes as long as a flush of the disk of the calling process.
pub async fn flush() {
    access_disk().await;
    let longest = Process::current().state(|state| state.flush_time);
    sleep(random_time(longest / 4..longest)).await;
}
