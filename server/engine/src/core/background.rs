//! Background jobs of modules: work that waits for the store or the network while the session processes the sender's later
//! stanzas.
//!
//! Each module has a bounded queue of its own. Jobs with the same sender and receiver run in order. Other jobs run at the same
//! time, as many as the module has workers. Requests and messages run before presence, but after eight of them, one job for
//! presence runs.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

use althing_base::metrics::ModuleMetrics;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::stanza::Kind;

use super::effect::{Effect, effects_after_close};
use super::pipeline::packet::Packet;
use crate::session::stream::acknowledgements::AckGuard;

/// The bounds of a module's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// Maximum number of jobs in the queue, whether they wait, run or return their effects.
    pub jobs: usize,
    /// How many of them run at the same time.
    pub workers: usize,
}

impl Default for Capacity {
    /// Enough for a module that reads from the store.
    fn default() -> Self {
        Capacity { jobs: 4_096, workers: 64 }
    }
}

/// The job queue of one module.
pub struct Queue {
    pub(crate) name: &'static str,
    pub(crate) schedule: Mutex<Schedule<Started>>,
    pub(crate) counts: ModuleMetrics,
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Queue {
    /// An empty queue of the module called `name`.
    pub fn new(name: &'static str, capacity: Capacity, counts: ModuleMetrics) -> Self {
        let schedule = Mutex::new(Schedule::new(capacity.jobs, capacity.workers));
        Queue { name, schedule, counts }
    }

    /// The number of jobs.
    pub fn len(&self) -> usize {
        self.schedule.lock().held()
    }

    /// Whether there are no jobs.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Work that a module has to wait for, on behalf of one packet.
pub struct Job {
    pub(crate) queue: Arc<Queue>,
    pub(crate) packet: Packet,
    pub(crate) future: BoxFuture<'static, Vec<Effect>>,
    /// One of the permits that limit the background jobs of a client, or those for the requests of a component or another server.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("module", &self.queue.name).field("packet", &self.packet).finish()
    }
}

impl Job {
    /// A job for `queue`, the queue of the module that starts it.
    pub fn new(queue: Arc<Queue>, packet: Packet, future: BoxFuture<'static, Vec<Effect>>) -> Self {
        Job { queue, packet, future, permit: None }
    }

    /// The job holds the permit until the session has received its effects.
    #[must_use]
    pub(crate) fn with_permit(mut self, permit: OwnedSemaphorePermit) -> Self {
        self.permit = Some(permit);
        self
    }

    /// The packet on whose behalf the job runs.
    pub fn packet(&self) -> &Packet {
        &self.packet
    }

    /// The same job for a session that has ended: it returns only the effects that are still necessary.
    pub fn effects_after_close(mut self, jid: &FullJid) -> Self {
        let jid = jid.clone();
        self.future = Box::pin(self.future.map(move |effects| effects_after_close(effects, &jid)));
        self
    }

    /// Runs the job at once, without a queue.
    #[cfg(any(test, feature = "testing"))]
    pub async fn wait(self) -> Vec<Effect> {
        self.future.await
    }

    pub(crate) fn urgency(&self) -> Urgency {
        match self.packet.stanza.kind() {
            Kind::Iq(_) | Kind::Message(_) => Urgency::High,
            Kind::Presence(_) => Urgency::Low,
        }
    }
}

/// The session that gets the effects of a job.
#[derive(Debug, Clone)]
pub struct JobOwner {
    /// Its full JID.
    pub jid: FullJid,
    /// The bind that started the session.
    pub index: BindIndex,
    /// In the receiver's pass: the hash of the stanza's sender. Later stanzas of this sender to the session wait for the job.
    pub sender: Option<u64>,
    /// In the sender's pass, on a stream with XEP-0198: the stanza is not acknowledged until the effects of the job are complete.
    pub ack_guard: Option<AckGuard>,
}

/// A job in its queue.
pub(crate) struct Started {
    pub(crate) job: Job,
    pub(crate) home: Option<JobOwner>,
    pub(crate) runtime: Handle,
    pub(crate) since: Instant,
    /// How often the node had lost its lease when the job started.
    pub(crate) losses: u64,
}

/// The priority of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Requests and messages: somebody waits for the result.
    High,
    /// Presence: nobody waits for the result.
    Low,
}

/// After this number of urgent jobs, one for presence runs.
const MAX_URGENT_IN_A_ROW: u32 = 8;

/// The next job to run with its key, if a worker is free.
pub type Next<J> = Option<(u64, J)>;

/// The jobs of one module, in the order in which they run.
///
/// Jobs with the same key run one after the other. The key is a hash of sender and receiver.
#[derive(Debug)]
pub struct Schedule<J> {
    bound: usize,
    workers: usize,
    /// All jobs: waiting, running, or returning their effects.
    held: usize,
    running: usize,
    /// The keys with a job that is ready, running, or returning its effects, and the jobs that wait behind it.
    keys: HashMap<u64, VecDeque<(Urgency, J)>>,
    urgent: VecDeque<(u64, J)>,
    low_urgency: VecDeque<(u64, J)>,
    in_a_row: u32,
}

impl<J> Schedule<J> {
    /// A schedule for at most `bound` jobs, of which `workers` run at the same time.
    pub fn new(bound: usize, workers: usize) -> Self {
        Schedule {
            bound,
            workers: workers.max(1),
            held: 0,
            running: 0,
            keys: HashMap::new(),
            urgent: VecDeque::new(),
            low_urgency: VecDeque::new(),
            in_a_row: 0,
        }
    }

    /// The number of jobs that are waiting, running, or returning their effects.
    pub fn held(&self) -> usize {
        self.held
    }

    /// Whether half of the jobs that fit are there.
    pub(crate) fn is_half_full(&self) -> bool {
        self.held * 2 >= self.bound
    }

    /// Adds a job behind those with the same key.
    ///
    /// # Errors
    /// Returns the job if the queue is full.
    pub fn offer(&mut self, key: u64, urgency: Urgency, job: J) -> Result<Next<J>, J> {
        if self.held >= self.bound {
            return Err(job);
        }
        self.held += 1;
        match self.keys.get_mut(&key) {
            Some(behind) => behind.push_back((urgency, job)),
            None => {
                self.keys.insert(key, VecDeque::new());
                self.make_ready(key, urgency, job);
            }
        }
        Ok(self.next())
    }

    /// A job has run. Its worker is free, but the next job with the same key still has to wait.
    pub fn ran(&mut self) -> Next<J> {
        self.running = self.running.saturating_sub(1);
        self.next()
    }

    /// The effects of a job have been returned. The next job with the same key may run.
    pub(crate) fn effects_returned(&mut self, key: u64) -> Next<J> {
        self.held = self.held.saturating_sub(1);
        match self.keys.get_mut(&key).and_then(VecDeque::pop_front) {
            Some((urgency, job)) => self.make_ready(key, urgency, job),
            None => {
                self.keys.remove(&key);
            }
        }
        self.next()
    }

    fn make_ready(&mut self, key: u64, urgency: Urgency, job: J) {
        match urgency {
            Urgency::High => self.urgent.push_back((key, job)),
            Urgency::Low => self.low_urgency.push_back((key, job)),
        }
    }

    fn next(&mut self) -> Next<J> {
        if self.running >= self.workers {
            return None;
        }
        let others_turn = self.in_a_row >= MAX_URGENT_IN_A_ROW && !self.low_urgency.is_empty();
        let next = if others_turn { None } else { self.urgent.pop_front() };
        let next = match next {
            Some(urgent) => {
                self.in_a_row += 1;
                urgent
            }
            None => {
                self.in_a_row = 0;
                self.low_urgency.pop_front()?
            }
        };
        self.running += 1;
        Some(next)
    }
}

#[cfg(test)]
mod schedule_tests {
    use proptest::prelude::*;

    use super::*;

    fn job(next: Next<u32>) -> Option<u32> {
        next.map(|(_, job)| job)
    }

    /// S5: the size of the queue is limited, whatever state its jobs are in. It accepts another job as soon as one is complete.
    #[test]
    fn s5_a_full_queue_gives_the_job_back() {
        let mut queue = Schedule::new(3, 1);
        assert_eq!(queue.offer(1, Urgency::High, 10).map(job), Ok(Some(10)));
        assert_eq!(queue.offer(2, Urgency::High, 20).map(job), Ok(None));
        assert_eq!(queue.offer(1, Urgency::High, 11).map(job), Ok(None));
        assert_eq!(queue.offer(3, Urgency::High, 30).map(job), Err(30));
        assert_eq!(job(queue.ran()), Some(20));
        assert_eq!(queue.offer(3, Urgency::High, 30).map(job), Err(30), "not handed over yet");
        assert_eq!(job(queue.effects_returned(1)), None, "the worker is busy");
        assert_eq!(queue.offer(3, Urgency::High, 30).map(job), Ok(None));
        assert_eq!(job(queue.ran()), Some(11));
        assert_eq!(queue.held(), 3);
    }

    /// T7: jobs with the same key stay in order, whatever their priority. Jobs with other keys do not wait for them.
    #[test]
    fn t7_one_key_keeps_its_order_and_other_keys_pass() {
        let mut queue = Schedule::new(100, 2);
        assert_eq!(queue.offer(1, Urgency::Low, 10).map(job), Ok(Some(10)));
        assert_eq!(queue.offer(1, Urgency::High, 11).map(job), Ok(None), "behind the first of its key");
        assert_eq!(queue.offer(2, Urgency::Low, 20).map(job), Ok(Some(20)));
        assert_eq!(queue.offer(2, Urgency::High, 21).map(job), Ok(None));
        assert_eq!(job(queue.ran()), None, "10 has run, but is not handed over");
        assert_eq!(job(queue.effects_returned(1)), Some(11));
        assert_eq!((job(queue.ran()), job(queue.effects_returned(2))), (None, Some(21)));
    }

    /// T7: urgent jobs run before others, but cannot delay them forever.
    #[test]
    fn t7_urgent_jobs_overtake_and_leave_turns_to_others() {
        let mut queue = Schedule::new(100, 1);
        assert_eq!(queue.offer(0, Urgency::High, 0).map(job), Ok(Some(0)));
        for key in 1..=2 {
            assert_eq!(queue.offer(key, Urgency::Low, 100).map(job), Ok(None));
        }
        for key in 10..30 {
            assert_eq!(queue.offer(key, Urgency::High, 1).map(job), Ok(None));
        }
        let order: Vec<u32> = (0..12).filter_map(|_| job(queue.ran())).collect();
        assert_eq!(order, [1, 1, 1, 1, 1, 1, 1, 100, 1, 1, 1, 1]);
    }

    proptest! {
        /// In every order of submissions and completions, at most `workers` jobs run, none is lost, and each key stays in order.
        #[test]
        fn no_job_is_lost_and_no_key_out_of_order(
            steps in prop::collection::vec((0_u64..5, any::<bool>(), 0_usize..4), 1..200),
            workers in 1_usize..4,
        ) {
            let mut queue = Schedule::new(20, workers);
            let mut running = Vec::new();
            let mut done = Vec::new();
            let mut taken = Vec::new();
            for (number, (key, urgent, end)) in steps.into_iter().enumerate() {
                let urgency = if urgent { Urgency::High } else { Urgency::Low };
                if let Ok(next) = queue.offer(key, urgency, number) {
                    taken.push((key, number));
                    running.extend(next);
                }
                if end < running.len() {
                    let (key, number) = running.remove(end);
                    done.push((key, number));
                    running.extend(queue.ran());
                    running.extend(queue.effects_returned(key));
                }
                prop_assert!(running.len() <= workers);
                prop_assert_eq!(queue.held(), taken.len() - done.len());
            }
            while let Some((key, number)) = running.pop() {
                done.push((key, number));
                running.extend(queue.ran());
                running.extend(queue.effects_returned(key));
            }
            for key in 0..5 {
                let of = |list: &[(u64, usize)]| -> Vec<usize> {
                    list.iter().filter(|job| job.0 == key).map(|job| job.1).collect()
                };
                prop_assert_eq!(of(&done), of(&taken));
            }
            prop_assert_eq!(queue.held(), 0);
            prop_assert!(queue.keys.is_empty());
        }
    }
}
