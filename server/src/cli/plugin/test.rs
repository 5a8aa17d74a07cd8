//! `althing plugin test`: runs each test of a plug-in against a new server.

use std::cell::RefCell;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::json;

use althing_plugins::testing::Suite;

use super::test_server::TestServer;
use super::{Origin, Settings, log_line, printable, read_source};
use crate::cli::console::Format;

/// The tests and the server take turns on this thread: the server's main task runs while a test waits for it.
pub(super) fn run(origin: &Origin, settings: &Settings, format: Format) -> anyhow::Result<ExitCode> {
    let name = &origin.name;
    let test_file = format!("{name}.test.js");
    let has_tests = origin.file.as_ref().is_some_and(|file| file.with_file_name(&test_file).exists());
    if let Some(stem) = name.strip_suffix(".ts").filter(|_| !has_tests) {
        bail!(
            "{name} is TypeScript: bundle it first, and then test {stem}.js\n  \
             npx esbuild {name} --bundle --format=esm --platform=browser --conditions=worker --outfile={stem}.js"
        );
    }
    let file = origin.file.as_ref().with_context(|| format!("expected a file, such as {name}.js"))?;
    ensure!(!name.ends_with(".test"), "expected the file of the plug-in, not that of its tests");
    let input = origin.complete(settings.input()?)?;
    let source = read_source(&file.with_file_name(&test_file))?;

    let system = Rc::new(actix_rt::System::new());
    let current = Rc::new(RefCell::new(None::<TestServer>));
    let (runner, shared) = (Rc::clone(&system), Rc::clone(&current));
    let host = move |request: &str| -> Result<String, String> {
        let mut server = shared.borrow_mut();
        let server = server.as_mut().ok_or("the server and the console can only be used in a test")?;
        let response = runner.block_on(Box::pin(server.respond(request)));
        response.map(|value| value.to_string()).map_err(|error| format!("{error:#}"))
    };
    let suite = Suite::load(&test_file, &source, host).map_err(|error| anyhow!(error))?;
    ensure!(!suite.names().is_empty(), "{test_file} has no tests");

    let mut failed = 0;
    for (index, test) in suite.names().iter().enumerate() {
        let server = system.block_on(Box::pin(TestServer::start(name, &input)))?;
        current.replace(Some(server));
        let result = suite.run(index);
        let server = current.take().context("the server has vanished")?;
        let log = system.block_on(Box::pin(server.stop()))?;
        let fields = json!({"test": test, "passed": result.is_ok(), "error": result.as_ref().err()});
        format.confirm(&fields, format_args!("{:6} {test}", if result.is_ok() { "ok" } else { "FAILED" }))?;
        failed += usize::from(result.is_err());
        // Warnings can reveal a mistake that the test does not check.
        let log = log.iter().filter(|line| line.warning || result.is_err()).map(log_line);
        for line in
            result.as_ref().err().into_iter().flat_map(|error| error.lines()).map(printable).chain(log)
        {
            format.comment(format_args!("       {line}"))?;
        }
    }
    format.comment(format_args!("{} passed, {failed} failed", suite.names().len() - failed))?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
