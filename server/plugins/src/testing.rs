//! Runs a plug-in's test file for `althing plugin test`, which provides the server.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rquickjs::context::EvalOptions;
use rquickjs::promise::MaybePromise;
use rquickjs::{Coerced, Context, Ctx, Error, Function, Module, Object, Persistent, Value};
use serde_json::json;

use crate::fixture::SHIFT_DATE;
use crate::runtime::library;

/// The time for one test, and for loading the file.
const TIME_LIMIT: Duration = Duration::from_mins(1);
const MEMORY_LIMIT: usize = 256 << 20;

/// The tests of one file. The fields are dropped in this order: JavaScript values must go before their runtime.
pub struct Suite {
    run: Persistent<Function<'static>>,
    context: Context,
    file: String,
    names: Vec<String>,
    deadline: Rc<Cell<Instant>>,
}

impl Suite {
    /// Evaluates a test file. `host` performs the requests of `testing.js`, and blocks meanwhile; both directions use JSON.
    ///
    /// # Errors
    /// The mistake in the file, with its line.
    pub fn load(
        file: &str,
        source: &str,
        host: impl Fn(&str) -> Result<String, String> + 'static,
    ) -> Result<Self, String> {
        let internal = |error: Error| format!("the JavaScript engine cannot start: {error}");
        let runtime = rquickjs::Runtime::new().map_err(internal)?;
        runtime.set_memory_limit(MEMORY_LIMIT);
        let deadline = Rc::new(Cell::new(Instant::now() + TIME_LIMIT));
        let (polled, checked) = (Rc::clone(&deadline), Rc::clone(&deadline));
        runtime.set_interrupt_handler(Some(Box::new(move || Instant::now() > polled.get())));
        let host = move |request: String| {
            // The engine polls for interrupts too rarely for a loop that mostly waits.
            let result = if Instant::now() > checked.get() {
                Err("the test takes too long".to_owned())
            } else {
                host(&request)
            };
            match result {
                Ok(value) => format!("{{\"value\":{value}}}"),
                Err(error) => json!({ "error": error }).to_string(),
            }
        };
        let context = Context::full(&runtime).map_err(internal)?;
        let (names, run) = context
            .with(|ctx| evaluate(&ctx, file, source, host).map_err(|error| describe(&ctx, file, &error)))?;
        Ok(Suite { run, context, file: file.to_owned(), names, deadline })
    }

    /// The names of the tests, in order.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Runs the test at this position.
    ///
    /// # Errors
    /// Why it has failed, with the line.
    pub fn run(&self, index: usize) -> Result<(), String> {
        self.deadline.set(Instant::now() + TIME_LIMIT);
        self.context.with(|ctx| self.call(&ctx, index).map_err(|error| describe(&ctx, &self.file, &error)))
    }

    fn call<'js>(&self, ctx: &Ctx<'js>, index: usize) -> rquickjs::Result<()> {
        let run: Function<'js> = self.run.clone().restore(ctx)?;
        run.call::<_, MaybePromise<'js>>((index,))?.finish::<Value<'js>>().map(drop)
    }
}

/// Returns the names of the tests, and the function that runs one.
fn evaluate<'js>(
    ctx: &Ctx<'js>,
    file: &str,
    source: &str,
    host: impl Fn(String) -> String + 'static,
) -> rquickjs::Result<(Vec<String>, Persistent<Function<'static>>)> {
    let mut options = EvalOptions::default();
    options.filename = Some("<testing>".to_owned());
    let runner: Function<'js> = ctx.eval_with_options(include_str!("testing.js"), options)?;
    library::install(ctx)?;
    let shift_date: Function<'js> = ctx.eval(SHIFT_DATE)?;
    let runner: Object<'js> = runner.call((Function::new(ctx.clone(), host)?, shift_date))?;
    let (module, evaluated) = Module::declare(ctx.clone(), file, source)?.eval()?;
    evaluated.finish::<()>()?;
    let setup: Value<'js> = module.namespace()?.get("default")?;
    let collect: Function<'js> = runner.get("collect")?;
    let names = collect.call::<_, MaybePromise<'js>>((setup,))?.finish::<Vec<String>>()?;
    Ok((names, Persistent::save(ctx, runner.get::<_, Function<'js>>("run")?)))
}

/// An error, followed by its frames in the test file.
fn describe(ctx: &Ctx<'_>, file: &str, error: &Error) -> String {
    let thrown = match error {
        Error::Exception => ctx.catch(),
        Error::WouldBlock => return "it awaits a promise that never settles".to_owned(),
        other => return other.to_string(),
    };
    let message = thrown.get::<Coerced<String>>().map_or_else(|error| error.to_string(), |text| text.0);
    let stack = thrown.as_exception().and_then(rquickjs::Exception::stack).unwrap_or_default();
    let frames = stack.lines().map(str::trim).filter(|frame| frame.contains(file));
    Vec::from_iter([message.as_str()].into_iter().chain(frames)).join("\n")
}
