//! `althing dev`: runs a development server on loopback that accepts logins at once.

mod child;
mod layout;
mod loopback;
mod output;
mod plugins;
mod ready;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::users::creation;
use althing_admin::operations::console::CreateConsoleLink;
use althing_admin::telemetry;
use althing_base::config::{Hidden, LogFormat};
use althing_proto::sasl::Secret;

use super::account_access::AccountAccess;
use super::signals::EndSignals;
use child::Child;
use layout::NodeFiles;
use loopback::Loopback;
use output::print_line;
use plugins::Plugins;

/// Demo accounts, created by `--demo`.
const DEMO_USERS: [&str; 2] = ["alice", "bob"];
/// Password of the demo accounts. It is public, so these accounts are created on loopback only.
const DEMO_PASSWORD: &str = "althing-demo";
/// Maximum number of nodes.
const MAX_NODES: usize = 9;
/// Timeout for all nodes to become ready.
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// Delay before a node of a cluster that has ended is started again.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// A node that fails sooner than this after its start is not restarted, because it would probably fail again.
const LEAST_AGE: Duration = Duration::from_secs(5);
/// Interval between two attempts to found a cluster from a single node.
const INIT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for stopping a node. After it, the node is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `althing dev`.
#[derive(Debug, Args)]
pub(super) struct DevArgs {
    /// Number of nodes; node i listens on 127.0.0.(i+1)
    ///
    /// Two or more nodes form a cluster, bootstrapped on the first start. You can raise the number later; a single node
    /// then becomes a cluster and keeps its data. Where only 127.0.0.1 exists, as on macOS, node i adds 100 * i to each
    /// port instead.
    #[arg(long, value_name = "N", default_value = "1", value_parser = nodes)]
    nodes: usize,
    /// Domain of the server
    #[arg(long, value_name = "DOMAIN", default_value = "localhost")]
    domain: String,
    /// Directory for certificates, configuration, data and logs; created if missing
    #[arg(long, value_name = "DIR", default_value = ".dev")]
    data: PathBuf,
    /// Let clients register accounts (XEP-0077), without rate limits
    #[arg(long)]
    registration: bool,
    /// Let clients log in without TLS
    #[arg(long)]
    plaintext: bool,
    /// Serve the web chat without TLS too, so that browsers need no certificate; with --demo, print only a summary
    #[arg(long)]
    browser: bool,
    /// Accept an external component (XEP-0114) on port 5347; can be repeated
    #[arg(long = "component", value_name = "DOMAIN=SECRET")]
    components: Vec<String>,
    /// Federate with other servers: ports 5269 and 5270; loopback targets are permitted, and SSL_CERT_FILE is trusted
    #[arg(long)]
    federation: bool,
    /// Keep the data in this PostgreSQL database, such as postgresql://USER@localhost/DATABASE
    #[arg(long, value_name = "URL")]
    postgres: Option<Hidden>,
    /// Create the accounts alice and bob, password "althing-demo"
    #[arg(long)]
    demo: bool,
    /// Install a plug-in, and reinstall it whenever its file changes; can be repeated
    #[arg(long = "plugin", value_name = "FILE|BUNDLED")]
    plugins: Vec<String>,
    /// A setting for the plug-ins; write NAME:KEY=VALUE to give it to only one; can be repeated
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "plugins")]
    settings: Vec<Hidden>,
    /// Configuration file that overrides the generated settings
    #[arg(long = "config", value_name = "OVERLAY.toml")]
    overlay: Option<PathBuf>,
}

fn nodes(text: &str) -> anyhow::Result<usize> {
    text.parse()
        .ok()
        .filter(|nodes| (1..=MAX_NODES).contains(nodes))
        .with_context(|| format!("1 to {MAX_NODES}"))
}

/// Runs the nodes as child processes until a signal arrives.
pub(super) fn dev(args: &DevArgs) -> anyhow::Result<ExitCode> {
    let plugins = Plugins::new(&args.plugins, &args.settings)?;
    let nodes = layout::prepare(args, Loopback::detect())?;
    for node in &nodes {
        check_ports(node)?;
    }

    let _flush = telemetry::output::start(LogFormat::Human).context("cannot start the log's thread")?;
    output::queued(|| actix_rt::System::new().block_on(serve(args, &nodes, plugins)))
}

/// Reports ports that are in use, before the nodes start. Otherwise, the readiness probe could be answered by another server.
fn check_ports(node: &NodeFiles) -> anyhow::Result<()> {
    let listen = &node.config.listen;
    let cluster = &node.config.cluster;
    let federation = &node.config.federation;
    let mut addresses = Vec::from_iter(listen.c2s.iter().chain(&listen.c2s_tls));
    addresses.extend(listen.web.iter().chain(&listen.web_tls).chain(&listen.api));
    addresses.extend(&node.config.components.listen);
    if federation.enabled {
        addresses.extend(federation.listen.iter().chain(&federation.listen_tls));
    }
    addresses.push(&listen.http);
    if cluster.enabled {
        addresses.push(&cluster.listen);
    }

    for address in addresses {
        TcpListener::bind(address).with_context(|| {
            format!("{}: cannot listen on {address}; is another server running?", node.name)
        })?;
    }
    Ok(())
}

async fn serve(args: &DevArgs, nodes: &[NodeFiles], plugins: Plugins) -> anyhow::Result<ExitCode> {
    let mut signals = EndSignals::catch().context("cannot install signal handlers")?;
    if args.demo {
        check_loopback(nodes)?;
    }
    if args.demo && has_own_store(nodes) {
        make_demo_accounts(args, nodes).await?;
    }

    let mut children = Vec::new();
    for node in nodes {
        children.push(Child::start(node, is_brief(args))?);
    }
    let outcome = tokio::select! {
        _ = signals.next() => Ok(ExitCode::SUCCESS),
        outcome = watch(args, nodes, &mut children, plugins) => outcome,
    };

    let deadline = Instant::now() + STOP_TIMEOUT;
    for child in &mut children {
        child.ask_to_end();
    }
    let ended = async {
        for child in children {
            child.end_by(deadline).await;
        }
    };
    tokio::select! {
        () = ended => {}
        // The user does not want to wait any longer, so the remaining nodes are killed.
        _ = signals.next() => {}
    }
    outcome
}

/// Whether the store can be opened before the start. Otherwise accounts are created through a running node.
fn has_own_store(nodes: &[NodeFiles]) -> bool {
    matches!(nodes, [node] if node.config.storage.postgres().is_none())
}

/// Waits until all nodes are ready and reports this. Then restarts nodes that end, until one ends that cannot be restarted.
async fn watch(
    args: &DevArgs,
    nodes: &[NodeFiles],
    children: &mut [Child],
    mut plugins: Plugins,
) -> anyhow::Result<ExitCode> {
    let pids: Vec<String> = children.iter().map(Child::pid).collect();
    tokio::select! {
        (error, _) = one_ended(children) => return Err(error),
        begun = begin(args, nodes, &pids, &mut plugins) => begun?,
    }
    tokio::select! {
        outcome = restart_ended(args, nodes, children) => outcome,
        never = plugins.follow(nodes) => match never {},
    }
}

async fn restart_ended(
    args: &DevArgs,
    nodes: &[NodeFiles],
    children: &mut [Child],
) -> anyhow::Result<ExitCode> {
    loop {
        let (error, index) = one_ended(children).await;
        let (Some(node), Some(child)) = (nodes.get(index), children.get_mut(index)) else {
            return Err(error);
        };
        // A cluster continues without one of its nodes. Users kill nodes to see this, so the others keep running.
        if nodes.len() == 1 || (child.age() < LEAST_AGE && !child.was_killed()) {
            return Err(error);
        }
        print_line(format_args!("{} exited: restarting it in {} s", node.name, RESTART_DELAY.as_secs()));
        tokio::time::sleep(RESTART_DELAY).await;
        *child = Child::start(node, is_brief(args))?;
        print_line(format_args!("{} restarted: pid {}", node.name, child.pid()));
    }
}

/// Waits until any node has ended, and returns the reason and the index of the node.
async fn one_ended(children: &mut [Child]) -> (anyhow::Error, usize) {
    let ended = children.iter_mut().map(|child| Box::pin(child.ended()));
    let (error, index, _) = futures_util::future::select_all(ended).await;
    (error, index)
}

async fn begin(
    args: &DevArgs,
    nodes: &[NodeFiles],
    pids: &[String],
    plugins: &mut Plugins,
) -> anyhow::Result<()> {
    tokio::select! {
        ready = ready::wait(nodes, START_TIMEOUT) => ready?,
        never = init_cluster(nodes) => match never {},
    }
    if args.demo && !has_own_store(nodes) {
        make_demo_accounts(args, nodes).await.context("the demo accounts cannot be created")?;
    }

    introduce(args, nodes, pids);
    if nodes.len() > 1 {
        print_line(format_args!("leaders: {}", leaders(nodes).await?));
    }
    if let Some(first) = nodes.first() {
        let config = first.config_file.display();
        print_line(format_args!(
            "Ctrl-C stops it. To debug a client: althing why|watch USER --config {config}"
        ));
    }
    if let Some(link) = console_link(nodes).await {
        print_line(format_args!("console: {link}"));
    }
    if let Some(link) = nodes.first().and_then(|first| chat_link(args, first)) {
        print_line(format_args!("chat:    {link}"));
    }

    plugins.install(nodes).await;
    print_line("ready");
    Ok(())
}

/// Does what `althing cluster init` does, if the first node was a single server. Failures need no report: either the
/// cluster exists, or the node is not ready and says why.
async fn init_cluster(nodes: &[NodeFiles]) -> ! {
    if let Some(first) = nodes.first().filter(|first| first.was_single) {
        loop {
            if let Ok(Some(mut client)) = AdminClient::connect(&first.config.node.data_dir).await
                && client.ask(&Request::ClusterInit).await.is_ok()
            {
                break;
            }
            tokio::time::sleep(INIT_RETRY_DELAY).await;
        }
    }
    std::future::pending().await
}

/// A link into the console. `None` without the port of the API or the admin socket.
async fn console_link(nodes: &[NodeFiles]) -> Option<String> {
    let first = nodes.first().filter(|first| !first.config.listen.api.is_empty())?;
    let mut client = AdminClient::connect(&first.config.node.data_dir).await.ok()??;
    let input = serde_json::to_value(CreateConsoleLink { read_only: false }).ok()?;
    client.run::<CreateConsoleLink>(input).await.ok().map(|link| link.url)
}

/// A link to the web chat, or to the page that shows both demo accounts. `None` if an overlay has turned it off.
fn chat_link(args: &DevArgs, node: &NodeFiles) -> Option<String> {
    let listen = &node.config.listen;
    let link = if args.browser {
        format!("http://{}/chat/{}", listen.web.first()?, if args.demo { "demo" } else { "" })
    } else {
        format!("https://{}:{}/chat/", args.domain, listen.web_tls.first()?.port())
    };
    node.config.web.chat.then_some(link)
}

/// The leaders of the Raft groups, as the first node sees them.
async fn leaders(nodes: &[NodeFiles]) -> anyhow::Result<String> {
    let Some(first) = nodes.first() else { return Ok(String::new()) };
    let client = AdminClient::connect(&first.config.node.data_dir).await?;
    let mut client = client.with_context(|| format!("{} has no admin socket", first.name))?;
    expect_answer!(Answer::ClusterStatus(status) = client.ask(&Request::ClusterStatus).await?);
    let leaders = status
        .groups
        .iter()
        .map(|group| format!("{} leads {}", group.leader.as_deref().unwrap_or("nobody known"), group.name));
    let leaders = leaders.collect::<Vec<_>>().join(", ");
    Ok(if leaders.is_empty() { "none, the nodes do not form a cluster".to_owned() } else { leaders })
}

fn check_loopback(nodes: &[NodeFiles]) -> anyhow::Result<()> {
    for node in nodes {
        let listen = &node.config.listen;
        let addresses = [&listen.c2s, &listen.c2s_tls, &listen.web, &listen.web_tls].into_iter().flatten();
        let open = addresses.into_iter().find(|address| !address.ip().is_loopback());
        if let Some(open) = open {
            bail!("--demo creates accounts with a public password, but {open} can be reached from outside");
        }
    }
    Ok(())
}

/// Creates the demo accounts. Existing accounts are not changed.
async fn make_demo_accounts(args: &DevArgs, nodes: &[NodeFiles]) -> anyhow::Result<()> {
    let Some(first) = nodes.first() else { return Ok(()) };
    let mut access = AccountAccess::by(&first.config).await?;
    let made = async {
        for user in DEMO_USERS {
            let jid = format!("{user}@{}", args.domain);
            access.ask(creation(&jid, &Secret::new(DEMO_PASSWORD))).await?;
        }
        Ok(())
    }
    .await;
    access.close().await?;
    made
}

/// Whether to print only a summary, so that the link to the demo does not scroll away. The author of a plug-in needs the log.
fn is_brief(args: &DevArgs) -> bool {
    args.demo && args.browser && args.plugins.is_empty()
}

/// Prints how to log in, and where to find configuration, log, metrics and health checks.
fn introduce(args: &DevArgs, nodes: &[NodeFiles], pids: &[String]) {
    let list =
        |addresses: &[SocketAddr]| addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
    for (node, pid) in nodes.iter().zip(pids) {
        let listen = &node.config.listen;
        if is_brief(args) {
            let xmpp = list(&listen.c2s);
            let log = node.log.display();
            print_line(format_args!("{}  pid {pid}  XMPP {xmpp}  log {log}", node.name));
            continue;
        }

        print_line(format_args!("{}", node.name));
        print_line(format_args!(
            "  XMPP     {} (STARTTLS), {} (direct TLS)",
            list(&listen.c2s),
            list(&listen.c2s_tls)
        ));
        for (scheme, http, addresses) in [("wss", "https", &listen.web_tls), ("ws", "http", &listen.web)] {
            for address in addresses {
                print_line(format_args!("  browsers {scheme}://{address}/xmpp-websocket"));
                print_line(format_args!("  BOSH     {http}://{address}/http-bind"));
            }
        }
        let federation = &node.config.federation;
        if federation.enabled {
            let starttls = list(&federation.listen);
            let direct = list(&federation.listen_tls);
            print_line(format_args!("  servers  {starttls} (STARTTLS), {direct} (direct TLS)"));
        }
        for address in &listen.api {
            print_line(format_args!("  API      http://{address}/v1/openapi.json"));
        }
        print_line(format_args!("  metrics  http://{}/metrics", listen.http));
        print_line(format_args!("  health   http://{}/readyz?verbose", listen.http));
        print_line(format_args!("  config   {}", node.config_file.display()));
        print_line(format_args!("  log      {}", node.log.display()));
    }

    if let Some(first) = nodes.first() {
        print_line(format_args!("trust this CA in your client: {}", first.ca.display()));
    }
    if args.demo {
        let users = DEMO_USERS.map(|user| format!("{user}@{}", args.domain)).join(" or ");
        print_line(format_args!("log in as {users}, password {DEMO_PASSWORD}"));
    }
    if args.registration {
        print_line("clients may register accounts (XEP-0077)");
    }
}
