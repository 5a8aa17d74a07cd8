//! One QuickJS runtime with a plug-in loaded. Only strings, numbers and bytes cross its boundary.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use rquickjs::promise::MaybePromise;
use rquickjs::{
    Coerced, Context, Ctx, Error, Exception, Function, Module, Object, Persistent, TypedArray, Value,
};
use serde_json::json;

use althing_base::runtime::jwt::SigningKey;

use super::budget::Budget;
use super::buffer::Buffer;
use super::{Failure, MEMORY_LIMIT, Payload, Program, STACK_BYTES, library};
use crate::api::RequestError;
use crate::diagnostics::Diagnostics;
use crate::handler::Handler;
use crate::manifest::{Description, Manifest};

const PRELUDE: &str = include_str!("prelude.js");
const OUT_OF_MEMORY: &str = "InternalError: out of memory";
const MAX_HANDLERS: usize = 256;
/// Maximum size of the JSON of a request or a result, in bytes. The body of a `fetch` stays in the heap, whose limit applies to it.
const MAX_JSON_BYTES: usize = 2 << 20;
const MAX_ERROR_CHARS: usize = 1_000;
const MAX_FRAMES: usize = 8;
/// Maximum number of unhandled rejections that one run reports.
const MAX_REJECTIONS: usize = 16;

/// Something that JavaScript asks of the node.
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) kind: String,
    pub(super) input: Payload,
}

/// Names a request, and the call that it belongs to.
#[derive(Clone, Copy)]
pub(super) struct RequestId {
    pub(super) call: u64,
    pub(super) request: u64,
}

/// Why a call's requests and timers end.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Aborted,
    Expired,
}

impl Ending {
    pub(super) fn text(self) -> &'static str {
        match self {
            Ending::Aborted => "the handler was aborted",
            Ending::Expired => "the handler has run out of time",
        }
    }
}

/// The output of one run of JavaScript.
#[derive(Default)]
pub(super) struct Output {
    pub(super) requests: Vec<Request>,
    pub(super) cancelled: Vec<RequestId>,
    /// Code of other calls that can continue now. Each waits for a request that only needs to be settled.
    pub(super) woken: Vec<RequestId>,
    /// The calls that have ended, by id.
    pub(super) finished: Vec<(u64, Result<String, Failure>)>,
    /// The errors of promises that nothing awaits.
    pub(super) unhandled: Vec<Failure>,
    /// An exception outside of any handler's control. The engine is then not fit for further calls.
    pub(super) fault: Option<Failure>,
}

/// How many requests a run may make, and the error for further ones.
#[derive(Clone, Copy, Default)]
pub(super) struct Allowance {
    pub(super) requests: usize,
    pub(super) refusal: &'static str,
}

/// The state that the functions of `host` write to.
#[derive(Default)]
struct Exchange {
    output: Output,
    allowance: Allowance,
    handlers: Vec<Handler>,
    /// Rejected promises without a handler so far, each with its reason.
    rejections: Vec<[Persistent<Value<'static>>; 2]>,
}

/// The fields are dropped in this order: JavaScript values must go before their runtime.
pub(super) struct Engine {
    invoke: Persistent<Function<'static>>,
    settle: Persistent<Function<'static>>,
    end: Persistent<Function<'static>>,
    exchange: Rc<RefCell<Exchange>>,
    context: Context,
}

impl Engine {
    /// Evaluates the module, and calls its default export.
    pub(super) fn load(
        program: &Program,
        budget: &Rc<Budget>,
        diagnostics: &Arc<Diagnostics>,
    ) -> Result<(Engine, Description), Failure> {
        let internal = |error: Error| Failure::Load(format!("the JavaScript engine cannot start: {error}"));
        let runtime = rquickjs::Runtime::new().map_err(internal)?;
        runtime.set_memory_limit(MEMORY_LIMIT);
        runtime.set_max_stack_size(STACK_BYTES / 4);
        let budget = Rc::clone(budget);
        runtime.set_interrupt_handler(Some(Box::new(move || budget.interrupt_if_spent())));

        let refusal =
            "api, store, fetch() and locate() can only be used in a handler, not while the plug-in loads";
        let exchange = Exchange { allowance: Allowance { requests: 0, refusal }, ..Exchange::default() };
        let exchange = Rc::new(RefCell::new(exchange));
        let context = Context::full(&runtime).map_err(internal)?;

        let tracked = Rc::clone(&exchange);
        runtime.set_host_promise_rejection_tracker(Some(Box::new(
            move |ctx, promise, reason, is_handled| {
                let promise = Persistent::save(&ctx, promise);
                let rejections = &mut tracked.borrow_mut().rejections;
                if is_handled {
                    rejections.retain(|[other, _]| *other != promise);
                } else if rejections.len() < MAX_REJECTIONS {
                    rejections.push([promise, Persistent::save(&ctx, reason)]);
                }
            },
        )));

        let loaded = context.with(|ctx| {
            let loaded = evaluate(&ctx, program, &exchange, diagnostics).map_err(|error| match error {
                LoadError::Script(Error::WouldBlock) => "it awaits a promise that never settles".to_owned(),
                LoadError::Script(error) => caught(&ctx, &error).to_string(),
                LoadError::Mistake(text) => text,
            });
            let unhandled = take_rejections(&ctx, &exchange).pop();
            loaded.and_then(|loaded| unhandled.map_or(Ok(loaded), |failure| Err(failure.to_string())))
        });

        let (manifest, [invoke, settle, end]) = loaded.map_err(Failure::Load)?;
        let handlers = std::mem::take(&mut exchange.borrow_mut().handlers);
        let description = Description { manifest, handlers, withheld_scopes: Vec::new() };
        Ok((Engine { invoke, settle, end, exchange, context }, description))
    }

    /// Starts a call of the handler at this position.
    pub(super) fn invoke(
        &self,
        call: u64,
        handler: usize,
        [input, tree]: [&str; 2],
        allowance: Allowance,
    ) -> Output {
        self.run(allowance, |ctx| self.invoke.clone().restore(ctx)?.call((call, handler, input, tree)))
    }

    /// Continues the code that awaits a request.
    pub(super) fn settle(
        &self,
        RequestId { call, request }: RequestId,
        result: &Result<Payload, RequestError>,
        allowance: Allowance,
    ) -> Output {
        let (text, kind) = match result {
            Ok(payload) => (payload.json.as_str(), ""),
            Err(error) => (error.message.as_str(), error.kind),
        };
        let bytes = result.as_ref().ok().and_then(|payload| payload.bytes.as_deref());
        self.run(allowance, |ctx| {
            // A copy, because only the engine's own allocations count towards its memory limit.
            let bytes = bytes.map(|bytes| TypedArray::<u8>::new_copy(ctx.clone(), bytes)).transpose()?;
            self.settle.clone().restore(ctx)?.call((call, request, text, kind, bytes))
        })
    }

    /// Aborts the signal of a call, and fails these requests.
    pub(super) fn end(&self, call: u64, requests: Vec<u64>, ending: Ending, allowance: Allowance) -> Output {
        let name = match ending {
            Ending::Aborted => "AbortError",
            Ending::Expired => "TimeoutError",
        };
        self.run(allowance, |ctx| self.end.clone().restore(ctx)?.call((call, requests, ending.text(), name)))
    }

    fn run(&self, allowance: Allowance, enter: impl FnOnce(&Ctx<'_>) -> rquickjs::Result<()>) -> Output {
        self.exchange.borrow_mut().allowance = allowance;
        self.context.with(|ctx| {
            let fault = match enter(&ctx).map(|()| ctx.drain_jobs()) {
                Ok(Ok(())) => None,
                Ok(Err(job)) => {
                    Some(job.into_value(&ctx).map_or(Failure::Memory, |error| failure_of(&error)))
                }
                Err(error) => Some(caught(&ctx, &error)),
            };
            let unhandled = take_rejections(&ctx, &self.exchange);
            Output { fault, unhandled, ..std::mem::take(&mut self.exchange.borrow_mut().output) }
        })
    }

    /// Whether too little memory is left even to report an error. This visits the whole heap.
    pub(super) fn is_full(&self) -> bool {
        let used = self.context.runtime().memory_usage().malloc_size;
        usize::try_from(used).is_ok_and(|used| used > MEMORY_LIMIT / 16 * 15)
    }
}

enum LoadError {
    Script(Error),
    Mistake(String),
}

impl From<Error> for LoadError {
    fn from(error: Error) -> Self {
        LoadError::Script(error)
    }
}

/// Returns the manifest, and the prelude's functions `invoke`, `settle` and `end`.
fn evaluate<'js>(
    ctx: &Ctx<'js>,
    program: &Program,
    exchange: &Rc<RefCell<Exchange>>,
    diagnostics: &Arc<Diagnostics>,
) -> Result<(Manifest, [Persistent<Function<'static>>; 3]), LoadError> {
    if let Some(fixture) = &program.fixture {
        fixture.shift_date(ctx)?;
    }
    let arguments = (host(ctx, program, exchange, diagnostics)?, library::install(ctx)?);
    let prelude: Object<'js> = library::compile(ctx, "prelude", PRELUDE)?.call(arguments)?;

    let file = format!("{}.js", program.name);
    let (module, evaluated) = Module::declare(ctx.clone(), file.as_str(), program.source.as_str())?.eval()?;
    evaluated.finish::<()>()?;
    let exports = module.namespace()?;
    let Some(manifest) = ctx.json_stringify(exports.get::<_, Value<'js>>("manifest")?)? else {
        return Err(LoadError::Mistake(format!(
            "{file} has no manifest: add `export const manifest = {{ api: 1 }};`"
        )));
    };
    let manifest = Manifest::parse(&manifest.to_string()?, program.catalog)
        .map_err(|error| LoadError::Mistake(error.locate(&file, &program.source)))?;
    let Some(setup) = exports.get::<_, Value<'js>>("default")?.into_function() else {
        return Err(LoadError::Mistake(format!(
            "{file} must have `export default function (plugin) {{ ... }}`"
        )));
    };
    let settings = manifest.resolve(&program.settings).map_err(LoadError::Mistake)?;
    let facts = json!({ "name": program.name, "settings": settings, "domains": program.domains });
    let plugin: Value<'js> = prelude.get::<_, Function<'js>>("create")?.call((facts.to_string(),))?;
    setup.call::<_, MaybePromise<'js>>((plugin,))?.finish::<Value<'js>>()?;
    // So that a promise which is not awaited has its chance to fail.
    if let Err(job) = ctx.drain_jobs() {
        return Err(ctx.throw(job.into_value(ctx)?).into());
    }
    let export =
        |name: &str| prelude.get::<_, Function<'js>>(name).map(|function| Persistent::save(ctx, function));
    Ok((manifest, [export("invoke")?, export("settle")?, export("end")?]))
}

/// The functions that the prelude calls.
fn host<'js>(
    ctx: &Ctx<'js>,
    program: &Program,
    exchange: &Rc<RefCell<Exchange>>,
    diagnostics: &Arc<Diagnostics>,
) -> rquickjs::Result<Object<'js>> {
    let [registered, requested, cancelled, woken, finished, failed] = [(); 6].map(|()| Rc::clone(exchange));
    let catalog = program.catalog;
    let diagnostics = Arc::clone(diagnostics);
    let register = move |json: String| {
        let handlers = &mut registered.borrow_mut().handlers;
        if handlers.len() >= MAX_HANDLERS {
            return Some(format!("a plug-in can have at most {MAX_HANDLERS} handlers"));
        }
        Handler::parse(&json, catalog).map(|handler| handlers.push(handler)).err()
    };
    let request = move |id: u64, kind: String, json: String, bytes: Option<Buffer>| {
        let Exchange { output, allowance, .. } = &mut *requested.borrow_mut();
        if output.requests.len() >= allowance.requests {
            return Some(allowance.refusal.to_owned());
        }
        if json.len() > MAX_JSON_BYTES {
            return Some(format!("a request can have at most {} MiB", MAX_JSON_BYTES >> 20));
        }
        let input = Payload { json, bytes: bytes.map(|Buffer(bytes)| Bytes::from(bytes)) };
        output.requests.push(Request { id, kind, input });
        None
    };
    let cancel = move |call: u64, request: u64| {
        let output = &mut cancelled.borrow_mut().output;
        match output.requests.iter().rposition(|it| it.id == request) {
            Some(position) => drop(output.requests.remove(position)),
            None => output.cancelled.push(RequestId { call, request }),
        }
    };
    let wake =
        move |call: u64, request: u64| woken.borrow_mut().output.woken.push(RequestId { call, request });
    let finish = move |call: u64, json: String| {
        let too_large = || Failure::Invalid(format!("its result exceeds {} MiB", MAX_JSON_BYTES >> 20));
        let result = Some(json).filter(|json| json.len() <= MAX_JSON_BYTES).ok_or_else(too_large);
        finished.borrow_mut().output.finished.push((call, result));
    };
    let fail = move |call: u64, error: Value<'js>| {
        // This can run JavaScript, which can borrow the exchange.
        let failure = failure_of(&error);
        failed.borrow_mut().output.finished.push((call, Err(failure)));
    };
    let log = move |is_warning: bool, text: String| diagnostics.log(is_warning, &text);

    let host = Object::new(ctx.clone())?;
    host.set("register", Function::new(ctx.clone(), register)?)?;
    host.set("request", Function::new(ctx.clone(), request)?)?;
    host.set("cancel", Function::new(ctx.clone(), cancel)?)?;
    host.set("wake", Function::new(ctx.clone(), wake)?)?;
    host.set("finish", Function::new(ctx.clone(), finish)?)?;
    host.set("fail", Function::new(ctx.clone(), fail)?)?;
    host.set("log", Function::new(ctx.clone(), log)?)?;
    host.set("describe", Function::new(ctx.clone(), |error: Value<'js>| failure_of(&error).to_string())?)?;
    host.set("signJwt", Function::new(ctx.clone(), sign_jwt)?)?;
    Ok(host)
}

/// `plugin.signJwt`, whose header and claims are in JSON.
fn sign_jwt(ctx: Ctx<'_>, key: String, header: String, claims: String) -> rquickjs::Result<String> {
    let sign = || -> anyhow::Result<String> {
        Ok(SigningKey::from_pem(&key)?
            .sign(serde_json::from_str(&header)?, &serde_json::from_str(&claims)?)?)
    };
    sign().map_err(|error| Exception::throw_message(&ctx, &format!("signJwt: {error}")))
}

fn take_rejections(ctx: &Ctx<'_>, exchange: &RefCell<Exchange>) -> Vec<Failure> {
    let rejections = std::mem::take(&mut exchange.borrow_mut().rejections);
    let reasons = rejections.into_iter().filter_map(|[_, reason]| reason.restore(ctx).ok());
    let failures = reasons.map(|reason| failure_of(&reason)).collect();
    // Describing an error runs JavaScript, and no value may stay here until the runtime is dropped.
    exchange.borrow_mut().rejections.clear();
    failures
}

fn caught(ctx: &Ctx<'_>, error: &Error) -> Failure {
    match error {
        Error::Exception => failure_of(&ctx.catch()),
        Error::Allocation => Failure::Memory,
        other => Failure::Threw(other.to_string()),
    }
}

/// An exception as one line, with the frames of the plug-in.
fn failure_of(error: &Value<'_>) -> Failure {
    // Without memory for an error, the engine throws null.
    if error.is_null() {
        return Failure::Memory;
    }
    let message = error.get::<Coerced<String>>().map(|text| text.0).unwrap_or_else(|_| {
        drop(error.ctx().catch());
        "an exception that cannot be shown".to_owned()
    });
    if message == OUT_OF_MEMORY {
        return Failure::Memory;
    }
    let hint = if message.contains("could not load module") {
        ": imports are not supported, so bundle the file first"
    } else {
        ""
    };
    let message: String = message.chars().chain(hint.chars()).take(MAX_ERROR_CHARS).collect();
    let stack = error.as_exception().and_then(rquickjs::Exception::stack).unwrap_or_default();
    let is_own = |frame: &&str| frame.contains(".js:");
    let frames = Vec::from_iter(stack.lines().map(str::trim).filter(is_own).take(MAX_FRAMES));
    Failure::Threw(if frames.is_empty() { message } else { format!("{message} [{}]", frames.join(", ")) })
}
