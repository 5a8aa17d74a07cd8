//! Plays the scripts in `tests/wire`. Each test starts one server, which its scripts share:
//!
//! | test             | server                                                             |
//! |------------------|--------------------------------------------------------------------|
//! | `wire::one`      | a single node                                                      |
//! | `wire::three`    | a cluster of three, where each client of a script uses another node |
//! | `wire::postgres` | the same on PostgreSQL, for some scripts; ignored if it is not installed |
//! | `wire::given`    | in place of the others, with `ALTHING_WIRE_ENDPOINT=C2S,C2S_TLS,CA.pem`: a running server |
//!
//! A script is named after its test and its file, as in `wire::one::ping`. `cargo test -p althing-tests --test wire -- ping`
//! plays the scripts whose names contain one of the arguments.
//!
//! With `ALTHING_TEST_STORE=postgres`, `wire::one` and `wire::three` use PostgreSQL.

#![allow(clippy::print_stdout, reason = "a test harness speaks to its terminal")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use althing_tests::admin::add_user;
use althing_tests::cluster::{LONG_LEASES, TestCluster};
use althing_tests::endpoint::Endpoint;
use althing_tests::node::TestNode;
use althing_tests::postgres::{self, Database};
use althing_tests::script::parser::{self, Script};
use althing_tests::script::runner;
use althing_tests::setup::DOMAIN;
use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt as _, stream};
use libtest_mimic::{Arguments, Trial};

/// Environment variable with the address of a running server.
const GIVEN: &str = "ALTHING_WIRE_ENDPOINT";
/// Number of scripts that a server plays at the same time.
const CONCURRENT_SCRIPTS: usize = 6;
/// `wire::postgres` plays the scripts whose names begin with one of these.
const ON_POSTGRES: &[&str] = &[
    "archive",
    "offline",
    "roster",
    "blocking",
    "stream_management_resume",
    "rooms_archive",
    "pubsub_service",
];

/// Configuration that the scripts need in addition to that of a test node.
const OVERLAY: &str = "
[xmpp]
domains = [\"localhost\", \"quick.localhost\"]
admins = [\"admin@localhost\"]

[messages]
hosts = [{ domain = \"quick.localhost\", durability = \"memory\" }]

[invitations]
by_users = true
enabled = true

[contact]
abuse = [\"mailto:abuse@example.org\", \"xmpp:admin@localhost\"]
support = [\"https://example.org/help\"]

[services]
external = [
  { type = \"stun\", host = \"stun.example.org\", port = 3478, transport = \"udp\" },
  { type = \"turn\", host = \"turn.example.org\", port = 3478, transport = \"udp\", secret = \"between the two\" },
  { type = \"ftp\", host = \"ftp.example.org\", name = \"Files\", username = \"guest\", password = \"come in\" },
]
";

/// The server of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    One,
    Three,
    Postgres,
    Given,
}

impl Server {
    fn test_name(self) -> String {
        format!("wire::{self:?}").to_lowercase()
    }
}

/// A script, with its name in one test.
struct Case {
    name: String,
    file: PathBuf,
}

fn main() -> Result<ExitCode> {
    let (arguments, filters) = command_line();
    let is_postgres_chosen = postgres::is_chosen()?;
    let servers: &[Server] = match std::env::var_os(GIVEN) {
        Some(_) => &[Server::Given],
        None if is_postgres_chosen => &[Server::One, Server::Three],
        None => &[Server::One, Server::Three, Server::Postgres],
    };
    let mut tests = Vec::new();
    for &server in servers {
        let cases = cases(server, &filters).context("tests/wire cannot be read")?;
        if cases.is_empty() {
            continue;
        }
        let uses_postgres = is_postgres_chosen || server == Server::Postgres;
        let test = Trial::test(server.test_name(), move || {
            let result =
                tokio::runtime::Runtime::new()?.block_on(Box::pin(test(server, uses_postgres, &cases)));
            result.map_err(|error| format!("{error:#}").into())
        });
        tests.push(test.with_ignored_flag(uses_postgres && postgres::programs().is_err()));
    }
    Ok(libtest_mimic::run(&arguments, tests).exit_code())
}

/// The options for the harness, and the filters. These select scripts, whereas the harness knows only tests.
fn command_line() -> (Arguments, Vec<String>) {
    const TAKES_VALUE: &[&str] = &["--color", "--format", "--logfile", "--skip", "--test-threads", "-Z"];
    let (mut options, mut filters) = (Vec::<String>::new(), Vec::new());
    for word in std::env::args() {
        if word.starts_with('-') || options.last().is_none_or(|last| TAKES_VALUE.contains(&last.as_str())) {
            options.push(word);
        } else {
            filters.push(word);
        }
    }
    (Arguments::from_iter(options), filters)
}

/// The scripts for `server` whose names contain one of the filters, or all if there is no filter.
fn cases(server: Server, filters: &[String]) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("wire"))? {
        let file = entry?.path();
        let Some(stem) = file.file_name().and_then(|name| name.to_str()?.strip_suffix(".wire")) else {
            continue;
        };
        let name = format!("{}::{stem}", server.test_name());
        let is_for_server =
            server != Server::Postgres || ON_POSTGRES.iter().any(|start| stem.starts_with(start));
        if is_for_server && (filters.is_empty() || filters.iter().any(|filter| name.contains(filter))) {
            cases.push(Case { name, file });
        }
    }
    cases.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(cases)
}

async fn test(server: Server, uses_postgres: bool, cases: &[Case]) -> Result<()> {
    let parse = |case: &Case| parser::parse(&case.name, &std::fs::read_to_string(&case.file)?);
    let scripts = cases.iter().map(|case| parse(case).with_context(|| case.name.clone()));
    let scripts: Vec<Script> = scripts.collect::<Result<_>>()?;
    let database = (server == Server::Postgres).then(Database::start).transpose()?;
    let overlay = format!("{OVERLAY}{}", database.as_ref().map(Database::overlay).unwrap_or_default());
    match server {
        Server::One => play_on_nodes(&scripts, &[TestNode::start(&overlay).await?], uses_postgres).await,
        Server::Three | Server::Postgres => {
            let overlay = format!("{LONG_LEASES}{overlay}");
            play_on_nodes(&scripts, TestCluster::start(3, &overlay).await?.nodes_mut(), uses_postgres).await
        }
        Server::Given => play_all(&scripts, &[Endpoint::parse(&std::env::var(GIVEN)?)?], &[]).await,
    }
}

async fn play_on_nodes(scripts: &[Script], nodes: &[TestNode], uses_postgres: bool) -> Result<()> {
    // The administrator's account cannot be registered in-band.
    let admin = runner::administrator();
    add_user(&nodes[0].setup().data(), &admin.bare(DOMAIN), &admin.password).await?;
    // The upload service attaches up to a second after its node is ready.
    for node in nodes {
        node.until_logged(&["component attached", "upload.localhost"]).await?;
    }
    let has_database = nodes[0].metrics().await?.contains_key("althing_database_up");
    ensure!(has_database == uses_postgres, "the node uses the wrong store");
    let endpoints: Vec<Endpoint> = nodes.iter().map(TestNode::endpoint).collect();
    let data: Vec<PathBuf> = nodes.iter().map(|node| node.setup().data()).collect();
    play_all(scripts, &endpoints, &data).await.inspect_err(|_| {
        for node in nodes {
            println!("\nthe end of the log of {}:\n{}", node.setup().name, node.log_end());
        }
    })
}

/// Plays first the scripts that need the server for themselves, and then the others side by side.
async fn play_all(scripts: &[Script], endpoints: &[Endpoint], data: &[PathBuf]) -> Result<()> {
    let (exclusive, others): (Vec<_>, Vec<_>) =
        scripts.iter().partition(|script| runner::is_exclusive(script));
    let mut failures = Vec::new();
    for (scripts, concurrency) in [(exclusive, 1), (others, CONCURRENT_SCRIPTS)] {
        let results =
            stream::iter(scripts).map(|script| play(script, endpoints, data)).buffer_unordered(concurrency);
        failures.extend(results.collect::<Vec<_>>().await.into_iter().flatten());
    }
    ensure!(
        failures.is_empty(),
        "{} of {} scripts\n\n{}",
        failures.len(),
        scripts.len(),
        failures.join("\n\n")
    );
    Ok(())
}

/// Plays a script and prints its result. Returns the description of a failure.
async fn play(script: &Script, endpoints: &[Endpoint], data: &[PathBuf]) -> Option<String> {
    let (name, began) = (&script.name, Instant::now());
    let result = Box::pin(runner::run(script, endpoints, data)).await;
    let word = if result.is_ok() { "ok" } else { "FAILED" };
    println!("script {name} ({:.2} s) ... {word}", began.elapsed().as_secs_f64());
    let causes: Vec<String> = result.err()?.chain().map(ToString::to_string).collect();
    Some(format!("---- {name} ----\n{}", causes.join("\n")))
}
