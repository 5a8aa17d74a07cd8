//! The thread of a plug-in: its open calls, and its engines.
//!
//! An engine that has hit a limit is spoiled: `finally` blocks have not run, or its heap is full. New calls go to a fresh one, while
//! the calls of other users finish where they are.
//!
//! Each run of JavaScript belongs to one call. If it settles a promise that another call awaits, that call is woken in a run of its own.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use super::budget::Budget;
use super::engine::{Allowance, Ending, Engine, Output, Request, RequestId};
use super::{CPU_LIMIT, Call, Failure, Finished, Host, Input, Payload, Program, Status};
use crate::api::RequestError;
use crate::diagnostics::Diagnostics;
use crate::fixture::{Tracker, tracker};

/// The CPU time for the top-level code of a module and its default export, for each `LOAD_UNIT_BYTES` of source or part of it.
const LOAD_CPU_LIMIT: Duration = Duration::from_secs(1);
const LOAD_UNIT_BYTES: usize = 256 << 10;
/// The delay before a plug-in that has failed to load is tried again.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of engines, including spoiled ones that still have calls. Beyond it, a spoiled engine keeps serving.
const MAX_ENGINES: usize = 4;
/// Maximum number of unfinished requests of one call.
const MAX_REQUESTS: usize = 1_000;
/// With more open calls than this, a call that only has timers left keeps its share, which slows down its sender.
const MAX_LINGERING_CALLS: usize = 4_096;
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// An unfinished request.
enum Pending {
    /// Work of the node, which settles by the call's deadline.
    Work(AbortHandle),
    /// `setTimeout`. It only keeps its call open if it is due before the deadline.
    Timer { task: AbortHandle, is_in_time: bool },
    /// `AbortSignal.timeout`, which does not keep its call open.
    Timeout(AbortHandle),
    /// Code that another call has woken.
    Wake,
}

impl Pending {
    fn cancel(&self) {
        if let Pending::Work(task) | Pending::Timer { task, .. } | Pending::Timeout(task) = self {
            task.abort();
        }
    }

    fn is_running(&self) -> bool {
        matches!(self, Pending::Work(_) | Pending::Wake)
    }
}

/// A call that has no result yet, or that has requests which it has not awaited.
struct OpenCall {
    engine: Rc<Engine>,
    /// Or why the call can make no more requests.
    host: Result<Arc<dyn Host>, Ending>,
    inputs: Sender<Input>,
    reply: Option<oneshot::Sender<Finished>>,
    deadline: Instant,
    cpu: Duration,
    cpu_limit: Duration,
    requests: HashMap<u64, Pending>,
}

struct Worker<'a> {
    program: &'a Program,
    status: &'a Status,
    diagnostics: &'a Arc<Diagnostics>,
    tasks: &'a Handle,
    tracker: Tracker,
    budget: Rc<Budget>,
    /// The engine for new calls.
    current: Option<Rc<Engine>>,
    is_spoiled: bool,
    /// Earlier engines, which end with their last call.
    spoiled: Vec<std::rc::Weak<Engine>>,
    /// When and why loading has failed.
    load_failure: Option<(Instant, Failure)>,
    calls: HashMap<u64, OpenCall>,
    woken: Vec<RequestId>,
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
            tracker: tracker(program.fixture.as_ref()),
            budget: Rc::new(Budget::new(Arc::clone(status))),
            current: None,
            is_spoiled: false,
            spoiled: Vec::new(),
            load_failure: None,
            calls: HashMap::new(),
            woken: Vec::new(),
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
            let _busy = self.tracker.begin();
            match input {
                Ok(Input::Call(id, call, reply, inputs, _queued)) => self.start(id, call, reply, inputs),
                Ok(Input::Settle(id, result, _queued)) => self.settle(id, &result),
                Ok(Input::Abort(id)) => self.end(id, Ending::Aborted),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if !self.calls.is_empty() && swept.elapsed() >= SWEEP_INTERVAL {
                swept = Instant::now();
                self.sweep(swept);
            }
            self.run_woken();
        }
    }

    /// Ends the calls that await a late timer, or a promise that never settles. Their callers have timed out.
    fn sweep(&mut self, now: Instant) {
        let is_over = |call: &OpenCall| {
            now >= call.deadline + SWEEP_INTERVAL && !call.requests.values().any(Pending::is_running)
        };
        for id in Vec::from_iter(self.calls.iter().filter(|(_, call)| is_over(call)).map(|(id, _)| *id)) {
            self.end(id, Ending::Expired);
        }
        self.calls.retain(|_, call| !is_over(call));
        self.budget.reset();
    }

    /// Woken code runs before any other input, as a promise job would. Calls that keep waking each other then take turns with the rest.
    fn run_woken(&mut self) {
        let mut began = None;
        while !self.woken.is_empty() {
            let is_late = began.get_or_insert_with(Instant::now).elapsed() > CPU_LIMIT;
            for id in std::mem::take(&mut self.woken) {
                let result = Ok(Payload::from("null".to_owned()));
                match self.calls.get(&id.call) {
                    Some(call) if is_late => {
                        drop(call.inputs.send(Input::Settle(id, result, self.tracker.begin())))
                    }
                    _ => self.settle(id, &result),
                }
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
        let units = u32::try_from(self.program.source.len().div_ceil(LOAD_UNIT_BYTES)).unwrap_or(1);
        let loaded = match self.budget.run(LOAD_CPU_LIMIT * units.max(1), load) {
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

    fn start(&mut self, id: u64, call: Call, reply: oneshot::Sender<Finished>, inputs: Sender<Input>) {
        if reply.is_closed() {
            return;
        }
        let engine = match self.engine() {
            Ok(engine) => engine,
            Err(failure) => return drop(reply.send(failure.into())),
        };
        let Call { handler, input, tree, host, deadline, cpu_limit } = call;
        let host = Ok(host);
        let reply = Some(reply);
        let cpu = Duration::ZERO;
        let requests = HashMap::new();
        self.calls.insert(id, OpenCall { engine, host, inputs, reply, deadline, cpu, cpu_limit, requests });
        self.step(id, |engine, allowance| engine.invoke(id, handler, [&input, &tree], allowance));
    }

    fn settle(&mut self, id: RequestId, result: &Result<Payload, RequestError>) {
        // A request can be cancelled while its result is on the way.
        if self.calls.get_mut(&id.call).is_some_and(|call| call.requests.remove(&id.request).is_some()) {
            self.step(id.call, |engine, allowance| engine.settle(id, result, allowance));
        }
    }

    /// Aborts the signal of a call, ends its requests and timers, and refuses new ones.
    fn end(&mut self, id: u64, ending: Ending) {
        let Some(call) = self.calls.get_mut(&id).filter(|call| call.host.is_ok()) else { return };
        call.host = Err(ending);
        let mut ended = Vec::new();
        let mut had_timer = false;
        for (request, pending) in call.requests.extract_if(|_, it| !matches!(it, Pending::Wake)) {
            pending.cancel();
            ended.push(request);
            had_timer |= matches!(pending, Pending::Timer { .. });
        }
        self.step(id, |engine, allowance| engine.end(id, ended, ending, allowance));
        // A handler that awaits a dropped timer never runs its `finally` blocks, so it may hold a mutex forever.
        if let Some(call) = self.calls.get_mut(&id).filter(|call| had_timer && call.reply.is_some()) {
            self.is_spoiled |= self.current.as_ref().is_some_and(|it| Rc::ptr_eq(it, &call.engine));
            call.deadline = call.deadline.min(Instant::now());
        }
    }

    /// Runs JavaScript on behalf of a call.
    fn step(&mut self, id: u64, run: impl FnOnce(&Engine, Allowance) -> Output) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let allowance = match &call.host {
            Ok(_) if Instant::now() < call.deadline => Allowance {
                requests: MAX_REQUESTS.saturating_sub(call.requests.len()),
                refusal: "too many requests at once: await some first",
            },
            Ok(_) => Allowance { requests: 0, refusal: Ending::Expired.text() },
            Err(ending) => Allowance { requests: 0, refusal: ending.text() },
        };
        let limit = CPU_LIMIT.min(call.cpu_limit.saturating_sub(call.cpu));
        let (Output { requests, cancelled, woken, finished, mut unhandled, fault }, spent) =
            self.budget.run(limit, || run(&call.engine, allowance));
        call.cpu += spent.cpu;
        for request in requests {
            call.spawn(id, request, self.tasks, self.tracker.clone());
        }
        // An abort rejects promises that nothing needs to await.
        unhandled.retain(|failure| *failure == Failure::Memory || !matches!(call.host, Err(Ending::Aborted)));
        let is_idle = call.reply.is_some()
            && call.requests.is_empty()
            && finished.iter().all(|(other, _)| *other != id);
        let mut failures = finished.iter().filter_map(|(_, result)| result.as_ref().err()).chain(&unhandled);
        let is_full =
            failures.any(|failure| *failure == Failure::Memory) || (is_idle && call.engine.is_full());
        let fault =
            spent.is_interrupted.then_some(Failure::Cpu).or(is_full.then_some(Failure::Memory)).or(fault);
        self.is_spoiled |=
            fault.is_some() && self.current.as_ref().is_some_and(|it| Rc::ptr_eq(it, &call.engine));

        for RequestId { call, request } in woken {
            let call = if self.calls.contains_key(&call) { call } else { id };
            self.calls.entry(call).and_modify(|open| drop(open.requests.insert(request, Pending::Wake)));
            self.woken.push(RequestId { call, request });
        }
        for RequestId { call, request } in &cancelled {
            self.calls.get_mut(call).and_then(|open| open.requests.remove(request)).inspect(Pending::cancel);
        }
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
        for call in cancelled.iter().map(|it| it.call).chain([id]) {
            self.close_if_done(call);
        }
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
        let Some(call) = self.calls.get(&id).filter(|call| call.reply.is_none()) else { return };
        let mut requests = call.requests.values();
        if call.requests.is_empty() {
            // Freeing a spoiled engine must not count towards the next call.
            if self.calls.remove(&id).is_some_and(|call| Rc::strong_count(&call.engine) == 1) {
                self.budget.reset();
            }
        } else if !requests.clone().any(Pending::is_running) {
            if !requests.any(|it| matches!(it, Pending::Timer { is_in_time: true, .. })) {
                self.end(id, Ending::Expired);
            } else if let Ok(host) = &call.host
                && self.calls.len() <= MAX_LINGERING_CALLS
            {
                host.release();
            }
        }
    }
}

impl OpenCall {
    /// Runs a request on the node.
    fn spawn(
        &mut self,
        call: u64,
        Request { id: request, kind, input }: Request,
        tasks: &Handle,
        tracker: Tracker,
    ) {
        let Ok(host) = &self.host else { return };
        let work = Arc::clone(host).request(&kind, &input);
        let inputs = self.inputs.clone();
        let deadline = self.deadline;

        // A timer cannot fail, so the sweep ends it.
        let is_timer = ["sleep", "timeout"].contains(&kind.as_str());
        // These may be waiting for a jump of the time, so the jump cannot wait for their end.
        let can_stall = is_timer || ["fetch", "open", "read", "lock"].contains(&kind.as_str());
        let busy = tracker.begin().filter(|_| !can_stall);

        let task = tasks.spawn(tracker.clone().while_awake(async move {
            let late = |_| Err(RequestError::new("outcome-unknown", Ending::Expired.text()));
            let result =
                if is_timer { work.await } else { timeout_at(deadline, work).await.unwrap_or_else(late) };
            // This only fails if the thread has panicked.
            drop(inputs.send(Input::Settle(
                RequestId { call, request },
                result,
                busy.or_else(|| tracker.begin()),
            )));
        }));

        let task = task.abort_handle();
        let pending = match kind.as_str() {
            "sleep" => {
                let due = input.json.parse().map(|delay| Instant::now() + Duration::from_millis(delay));
                Pending::Timer { task, is_in_time: due.is_ok_and(|due| due < deadline) }
            }
            "timeout" => Pending::Timeout(task),
            _ => Pending::Work(task),
        };
        self.requests.insert(request, pending);
    }
}
