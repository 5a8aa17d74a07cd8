//! Runs all scripts in `tests/wire` on a single node and on a cluster of three, where each client of a script uses
//! another node: `cargo test -p althing-tests --test wire -- NAME`. The tests are called `one::NAME` and `three::NAME`.
//!
//! With `ALTHING_TEST_STORE=postgres`, the nodes use PostgreSQL, or the scripts are skipped if it is not installed.
//!
//! With `ALTHING_WIRE_ENDPOINT=C2S,C2S_TLS,CA.pem`, the scripts run against a server that is already running, for comparison.

#![allow(clippy::print_stdout, reason = "a test harness speaks to its terminal")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use althing_tests::admin::add_user;
use althing_tests::cluster::TestCluster;
use althing_tests::endpoint::Endpoint;
use althing_tests::node::TestNode;
use althing_tests::postgres;
use althing_tests::script::{parser, runner};
use althing_tests::setup::DOMAIN;
use futures_util::future::join_all;

/// Environment variable with the address of a running server.
const GIVEN: &str = "ALTHING_WIRE_ENDPOINT";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let cases = match cases(&arguments) {
        Ok(cases) => cases,
        Err(error) => {
            println!("tests/wire cannot be read: {error}");
            return ExitCode::FAILURE;
        }
    };
    println!("\nrunning {} tests", cases.len());
    if arguments.iter().any(|word| word == "--list") {
        cases.iter().for_each(|case| println!("{}: test", case.name));
        return ExitCode::SUCCESS;
    }
    if let (Ok(true), Err(reason)) = (postgres::is_chosen(), postgres::programs()) {
        println!("test wire ... ignored, {reason}");
        println!("\ntest result: ok. 0 passed; 0 failed; {} ignored\n", cases.len());
        return ExitCode::SUCCESS;
    }
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            println!("no runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    runtime.block_on(play_all(&cases))
}

/// The servers on which a script can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// A single node.
    One,
    /// A cluster of three nodes.
    Three,
    /// A server that is already running.
    Given,
}

struct Case {
    name: String,
    script: PathBuf,
    place: Place,
}

/// The tests whose names contain one of the arguments, or all if there are none. They are grouped by server.
fn cases(arguments: &[String]) -> std::io::Result<Vec<Case>> {
    let words: Vec<&String> = arguments.iter().filter(|word| !word.starts_with('-')).collect();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("wire");
    let mut scripts = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "wire") {
            scripts.push(path);
        }
    }
    scripts.sort();
    let places: &[(Place, &str)] = match std::env::var_os(GIVEN) {
        Some(_) => &[(Place::Given, "given")],
        None => &[(Place::One, "one"), (Place::Three, "three")],
    };
    let all = places.iter().flat_map(|(place, word)| {
        scripts.iter().map(move |script| {
            let stem = script.file_stem().unwrap_or_default().to_string_lossy();
            Case { name: format!("wire::{word}::{stem}"), script: script.clone(), place: *place }
        })
    });
    Ok(all.filter(|case| words.is_empty() || words.iter().any(|word| case.name.contains(*word))).collect())
}

/// Configuration that the scripts need in addition to that of a test node.
const OVERLAY: &str = "
[xmpp]
domains = [\"localhost\", \"quick.localhost\"]
admins = [\"admin@localhost\"]

[messages]
hosts = [{ domain = \"quick.localhost\", durability = \"memory\" }]

[invitations]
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

/// The server for the scripts of one group.
enum Stage {
    Node(TestNode),
    Cluster(TestCluster),
    Given(Endpoint),
}

impl Stage {
    async fn open(place: Place) -> anyhow::Result<Stage> {
        let stage = match place {
            Place::One => Stage::Node(TestNode::start(OVERLAY).await?),
            Place::Three => Stage::Cluster(TestCluster::start(3, OVERLAY).await?),
            Place::Given => Stage::Given(Endpoint::parse(&std::env::var(GIVEN)?)?),
        };
        // The administrator's account cannot be registered in-band.
        if let Some(node) = stage.first() {
            let admin = runner::administrator();
            add_user(&node.setup().data(), &admin.bare(DOMAIN), &admin.password).await?;
            let has_database = node.metrics().await?.contains_key("althing_database_up");
            anyhow::ensure!(has_database == postgres::is_chosen()?, "the node uses the wrong store");
        }
        Ok(stage)
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        match self {
            Stage::Node(node) => vec![node.endpoint()],
            Stage::Cluster(cluster) => cluster.endpoints(),
            Stage::Given(endpoint) => vec![endpoint.clone()],
        }
    }

    fn first(&self) -> Option<&TestNode> {
        match self {
            Stage::Node(node) => Some(node),
            Stage::Cluster(cluster) => Some(cluster.node(0)),
            Stage::Given(_) => None,
        }
    }

    fn show_logs(&self) {
        let show = |node: &TestNode| {
            println!("\nthe end of the log of {}:\n{}", node.setup().name, node.log_end());
        };
        match self {
            Stage::Node(node) => show(node),
            Stage::Cluster(cluster) => (0..3).for_each(|index| show(cluster.node(index))),
            Stage::Given(_) => {}
        }
    }
}

/// Runs the groups at the same time, because scripts spend most of their time waiting.
async fn play_all(cases: &[Case]) -> ExitCode {
    let places = [Place::One, Place::Three, Place::Given];
    let failures = join_all(places.map(|place| play_at(place, cases))).await.concat();
    let passed = cases.len() - failures.len();
    if failures.is_empty() {
        println!("\ntest result: ok. {passed} passed; 0 failed\n");
        return ExitCode::SUCCESS;
    }
    println!("\n{}", failures.join("\n\n"));
    println!("\ntest result: FAILED. {passed} passed; {} failed\n", failures.len());
    ExitCode::FAILURE
}

/// Runs the tests of one group one after another. Returns the failures.
async fn play_at(place: Place, cases: &[Case]) -> Vec<String> {
    let here: Vec<&Case> = cases.iter().filter(|case| case.place == place).collect();
    if here.is_empty() {
        return Vec::new();
    }
    let stage = match Stage::open(place).await {
        Ok(stage) => stage,
        Err(error) => {
            return here.iter().map(|case| format!("---- {} ----\nno node: {error:#}", case.name)).collect();
        }
    };
    let endpoints = stage.endpoints();
    let mut failures = Vec::new();
    for case in here {
        match play(case, &endpoints).await {
            Ok(()) => println!("test {} ... ok", case.name),
            Err(error) => {
                println!("test {} ... FAILED", case.name);
                let causes: Vec<String> = error.chain().map(ToString::to_string).collect();
                failures.push(format!("---- {} ----\n{}", case.name, causes.join("\n")));
            }
        }
    }
    if !failures.is_empty() {
        stage.show_logs();
    }
    failures
}

async fn play(case: &Case, endpoints: &[Endpoint]) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(&case.script)?;
    let script = parser::parse(&case.name, &text)?;
    runner::run(&script, endpoints).await
}
