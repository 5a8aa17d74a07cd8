//! The thread of a plug-in: its open calls, and its engines.
//!
//! An engine that has hit a limit is spoiled: `finally` blocks have not run, or its heap is full. New calls go to a fresh one, while
//! the calls of other users finish where they are.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::budget::Budget;
use super::engine::{Allowance, Engine, Output, Request};
use super::{CPU_LIMIT, Call, Failure, Finished, Host, Input, Program, Status};
use crate::api::RequestError;
use crate::diagnostics::Diagnostics;

/// The CPU time for the top-level code of a module and its default export.
const LOAD_CPU_LIMIT: Duration = Duration::from_secs(1);
/// The delay before a plug-in that has failed to load is tried again.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of engines, including spoiled ones that still have calls. Beyond it, a spoiled engine keeps serving.
const MAX_ENGINES: usize = 4;
/// Maximum number of unfinished requests of one call.
const MAX_REQUESTS: usize = 1_000;
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// A call that has no result yet, or that has requests which it has not awaited.
struct OpenCall {
    engine: Rc<Engine>,
    host: Arc<dyn Host>,
    inputs: Sender<Input>,
    reply: Option<oneshot::Sender<Finished>>,
    deadline: Instant,
    cpu: Duration,
    cpu_limit: Duration,
    requests: usize,
}

struct Worker<'a> {
    program: &'a Program,
    status: &'a Status,
    diagnostics: &'a Arc<Diagnostics>,
    tasks: &'a Handle,
    budget: Rc<Budget>,
    /// The engine for new calls.
    current: Option<Rc<Engine>>,
    is_spoiled: bool,
    /// Earlier engines, which end with their last call.
    spoiled: Vec<std::rc::Weak<Engine>>,
    /// When and why loading has failed.
    load_failure: Option<(Instant, Failure)>,
    calls: HashMap<u64, OpenCall>,
    last_call: u64,
}

/// Serves `inputs` until nothing can send to it any more.
pub(super) fn run(
    program: &Program,
    inputs: &Receiver<Input>,
    status: &Arc<Status>,
    diagnostics: &Arc<Diagnostics>,
    tasks: &Handle,
) {
    let served = catch_unwind(AssertUnwindSafe(|| {
        let mut worker = Worker {
            program,
            status,
            diagnostics,
            tasks,
            budget: Rc::new(Budget::new(Arc::clone(status))),
            current: None,
            is_spoiled: false,
            spoiled: Vec::new(),
            load_failure: None,
            calls: HashMap::new(),
            last_call: 0,
        };
        // The status has the result.
        drop(worker.engine());
        worker.serve(inputs);
    }));
    if served.is_err() {
        status
            .loaded
            .send_replace(Some(Err(Failure::Load("its thread has panicked, which is a bug".to_owned()))));
    }
}

impl Worker<'_> {
    fn serve(&mut self, inputs: &Receiver<Input>) {
        let mut swept = Instant::now();
        loop {
            let input = match self.calls.is_empty() {
                true => inputs.recv().map_err(RecvTimeoutError::from),
                false => inputs.recv_timeout(SWEEP_INTERVAL),
            };
            match input {
                Ok(Input::Call(call, reply, inputs)) => self.start(call, reply, inputs),
                Ok(Input::Settle { call, request, result }) => {
                    self.calls.entry(call).and_modify(|open| open.requests -= 1);
                    self.step(call, |engine, allowance| engine.settle(request, &result, allowance));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if !self.calls.is_empty() && swept.elapsed() >= SWEEP_INTERVAL {
                swept = Instant::now();
                // These await a promise that never settles. Their callers have timed out.
                self.calls.retain(|_, call| call.requests > 0 || swept < call.deadline + SWEEP_INTERVAL);
                self.budget.reset();
            }
        }
    }

    /// The engine for a new call.
    fn engine(&mut self) -> Result<Rc<Engine>, Failure> {
        if self.is_spoiled {
            self.spoiled.retain(|engine| engine.strong_count() > 0);
            let is_unused = self.current.as_ref().is_some_and(|engine| Rc::strong_count(engine) == 1);
            if is_unused || self.spoiled.len() + 1 < MAX_ENGINES {
                self.spoiled.extend(self.current.take().as_ref().map(Rc::downgrade));
                self.is_spoiled = false;
            }
        }
        match (&self.current, &self.load_failure) {
            (Some(engine), _) => return Ok(Rc::clone(engine)),
            (None, Some((at, failure))) if at.elapsed() < LOAD_RETRY_DELAY => return Err(failure.clone()),
            (None, _) => self.budget.reset(),
        }
        let load = || Engine::load(self.program, &self.budget, self.diagnostics);
        let loaded = match self.budget.run(LOAD_CPU_LIMIT, load) {
            (_, spent) if spent.is_interrupted => {
                Err(Failure::Load("it exceeded its CPU time limit while loading".to_owned()))
            }
            (Ok((_, description)), _)
                if self.program.expected.as_ref().is_some_and(|it| it.handlers != description.handlers) =>
            {
                Err(Failure::Load("it registers other handlers than at its installation".to_owned()))
            }
            (loaded, _) => loaded,
        };
        let description = loaded.as_ref().map(|(_, description)| Arc::new(description.clone()));
        self.status.loaded.send_replace(Some(description.map_err(Failure::clone)));
        self.load_failure = loaded.as_ref().err().map(|failure| (Instant::now(), failure.clone()));
        Ok(Rc::clone(self.current.insert(Rc::new(loaded?.0))))
    }

    fn start(&mut self, call: Call, reply: oneshot::Sender<Finished>, inputs: Sender<Input>) {
        if reply.is_closed() {
            return;
        }
        let engine = match self.engine() {
            Ok(engine) => engine,
            Err(failure) => return drop(reply.send(failure.into())),
        };
        self.last_call += 1;
        let (id, Call { handler, input, tree, host, deadline, cpu_limit }) = (self.last_call, call);
        let (reply, cpu) = (Some(reply), Duration::ZERO);
        self.calls
            .insert(id, OpenCall { engine, host, inputs, reply, deadline, cpu, cpu_limit, requests: 0 });
        self.step(id, |engine, allowance| engine.invoke(id, handler, [&input, &tree], allowance));
    }

    /// Runs JavaScript on behalf of a call. Other calls may end too, if they await the same promise.
    fn step(&mut self, id: u64, run: impl FnOnce(&Engine, Allowance) -> Output) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let allowance = match Instant::now() < call.deadline {
            true => Allowance {
                requests: MAX_REQUESTS - call.requests,
                refusal: "too many requests at once: await some first",
            },
            false => Allowance { requests: 0, refusal: "the handler has run out of time" },
        };
        let limit = CPU_LIMIT.min(call.cpu_limit.saturating_sub(call.cpu));
        let (Output { requests, finished, unhandled, fault }, spent) =
            self.budget.run(limit, || run(&call.engine, allowance));
        call.cpu += spent.cpu;
        for request in requests {
            call.spawn(id, request, self.tasks);
        }
        let is_idle =
            call.reply.is_some() && call.requests == 0 && finished.iter().all(|(other, _)| *other != id);
        let mut failures = finished.iter().filter_map(|(_, result)| result.as_ref().err()).chain(&unhandled);
        let is_full =
            failures.any(|failure| *failure == Failure::Memory) || (is_idle && call.engine.is_full());
        let fault =
            spent.is_interrupted.then_some(Failure::Cpu).or(is_full.then_some(Failure::Memory)).or(fault);
        self.is_spoiled |=
            fault.is_some() && self.current.as_ref().is_some_and(|it| Rc::ptr_eq(it, &call.engine));

        let is_faulty = fault.is_some();
        for (other, result) in finished.into_iter().filter(|(other, _)| !is_faulty || *other != id) {
            self.finish(other, result);
        }
        match fault {
            Some(fault) => self.finish(id, Err(fault)),
            None => unhandled
                .iter()
                .for_each(|failure| self.diagnostics.record_failure("an unawaited promise", failure)),
        }
        self.close_if_done(id);
    }

    fn finish(&mut self, id: u64, result: Result<String, Failure>) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        match (call.reply.take(), result) {
            // The caller may be gone.
            (Some(reply), result) => drop(reply.send(Finished { result, cpu: call.cpu })),
            (None, Err(failure)) => self.diagnostics.record_failure("an unawaited promise", &failure),
            (None, Ok(_)) => {}
        }
        self.close_if_done(id);
    }

    fn close_if_done(&mut self, id: u64) {
        let is_done = self.calls.get(&id).is_some_and(|call| call.reply.is_none() && call.requests == 0);
        // Freeing a spoiled engine must not count towards the next call.
        if is_done && self.calls.remove(&id).is_some_and(|call| Rc::strong_count(&call.engine) == 1) {
            self.budget.reset();
        }
    }
}

impl OpenCall {
    /// Runs a request on the node. It settles by the deadline of the call.
    fn spawn(&mut self, call: u64, Request { id: request, kind, input }: Request, tasks: &Handle) {
        self.requests += 1;
        let work = Arc::clone(&self.host).request(&kind, &input);
        let (inputs, deadline) = (self.inputs.clone(), self.deadline);
        tasks.spawn(async move {
            let late = || Err(RequestError::new("outcome-unknown", "the handler has run out of time"));
            let result = timeout_at(deadline, work).await.unwrap_or_else(|_| late());
            // This only fails if the thread has panicked.
            drop(inputs.send(Input::Settle { call, request, result }));
        });
    }
}
