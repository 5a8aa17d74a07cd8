//! The commands that change the members: `althing cluster replicas`, `althing cluster remove` and `althing drain`.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::status::{ClusterStatus, MemberStatus, Role};
use althing_admin::operations::server::{DrainNode, RemoveNode, SetReplicas};
use althing_admin::operations::values::Progress;
use althing_cluster::members::seats::REPLICAS;

use super::status::{read, read_copies, summary};
use crate::cli::connection::{Connection, Input};
use crate::cli::console::Format;
use crate::cli::{NodeOptions, block_on};

/// Interval between two requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `althing cluster replicas`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ReplicasArgs {
    /// The new replica count: 3 tolerates one node failure, 5 tolerates two
    #[arg(value_parser = replica_count)]
    number: Option<u8>,
    #[command(flatten)]
    waiting: Waiting,
}

/// Arguments of `althing cluster remove`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RemoveArgs {
    /// The name of the member, as `althing cluster status` shows it
    name: String,
    #[command(flatten)]
    waiting: Waiting,
}

/// Arguments of `althing drain`.
#[derive(Debug, Args)]
pub(in crate::cli) struct DrainArgs {
    /// Keep serving for this long first, so that a load balancer can stop sending new clients
    #[arg(long, value_name = "SECONDS", env = "ALTHING_DRAIN_DELAY", default_value_t = 0)]
    delay: u32,
    /// End --delay early, once no new connection has arrived for this long
    #[arg(long, value_name = "SECONDS", env = "ALTHING_DRAIN_UNTIL_QUIET")]
    until_quiet: Option<u32>,
    /// Extend --timeout by up to this long, while a replica is being filled or is catching up
    #[arg(long, value_name = "SECONDS", env = "ALTHING_DRAIN_COPY_TIMEOUT", default_value_t = 0)]
    copy_timeout: u64,
    #[command(flatten)]
    waiting: Waiting,
}

/// The options of a command that waits.
#[derive(Debug, Args)]
struct Waiting {
    #[command(flatten)]
    node_options: NodeOptions,
    /// Stop waiting after this time, with exit code 1; a change in progress continues
    #[arg(long, value_name = "SECONDS")]
    timeout: Option<u64>,
    #[command(flatten)]
    format: Format,
}

fn replica_count(text: &str) -> anyhow::Result<u8> {
    text.parse().ok().filter(|number| REPLICAS.contains(number)).context("a cluster has 3 or 5 replicas")
}

impl Waiting {
    /// Repeats an operation until it is done, and prints what it waits for.
    fn until_done(&self, node: &mut Connection, input: &impl Input<Output = Progress>) -> anyhow::Result<()> {
        self.until_done_or_stalled(node, input, Duration::ZERO)
    }

    /// As [`until_done`](Self::until_done). Within `copy_timeout`, the timeout starts again whenever a replica makes progress.
    fn until_done_or_stalled(
        &self,
        node: &mut Connection,
        input: &impl Input<Output = Progress>,
        copy_timeout: Duration,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut extension = Duration::ZERO;
        let mut shown = String::new();
        let mut shown_at = began;

        loop {
            let Some(mut what) = node.run(input)?.waiting_for else { return Ok(()) };
            for copy in read_copies(node).iter().filter(|copy| copy.is_incomplete()) {
                what = format!("{what}; {} is {}", copy.name, copy.summary);
                if copy.is_progressing() {
                    extension = began.elapsed().min(copy_timeout);
                }
            }

            if let Some(seconds) = self.timeout {
                ensure!(
                    began.elapsed().saturating_sub(extension).as_secs() < seconds,
                    "not done within {seconds} s: still waiting for {what}"
                );
            }

            if what != shown && (shown.is_empty() || shown_at.elapsed() >= PROGRESS_INTERVAL) {
                self.format.comment(format_args!("waiting for {what}"))?;
                shown = what;
                shown_at = Instant::now();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

pub(super) fn replicas(args: &ReplicasArgs) -> anyhow::Result<()> {
    let mut node = args.waiting.node_options.open()?;
    if let Some(replicas) = args.number {
        args.waiting.until_done(&mut node, &SetReplicas { replicas })?;
    }

    let status = read(&mut node)?;
    ensure!(!status.groups.is_empty(), "this node is a single server: cluster.enabled is false");
    let replicas =
        status.replicas.context("the replica count is not set yet: this node has not found its cluster")?;
    let replica_nodes = status.members.iter().filter(|member| member.role == Some(Role::Replica));
    let names: Vec<&str> = replica_nodes.map(|member| member.name.as_str()).collect();

    let format = args.waiting.format;
    format.confirm(
        &json!({"replicas": replicas, "nodes": names}),
        format_args!("{replicas} replicas; copies are on {}", names.join(", ")),
    )?;

    if status.members.len() < usize::from(replicas) {
        format.comment(format_args!(
            "the replica count takes full effect once the cluster has {replicas} members"
        ))?;
    }
    // Kubernetes cannot read the replica count, and the chart's default minimum is three pods.
    if replicas > 3 && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        format.comment(format_args!(
            "if an autoscaler manages the pods, its minimum must be at least {replicas}: autoscaling.minPods in the chart"
        ))?;
    }
    Ok(())
}

pub(super) fn remove(args: &RemoveArgs) -> anyhow::Result<()> {
    let mut node = args.waiting.node_options.open()?;
    let before = read(&mut node)?;
    // By its id, since a node of the same name may join while this command waits.
    let id = find(&before, &args.name)?.id.clone();
    args.waiting.until_done(&mut node, &RemoveNode { id: id.clone() })?;
    let format = args.waiting.format;
    let fields = json!({"id": id, "name": args.name, "result": "removed"});
    format.confirm(
        &fields,
        format_args!("{} was removed; if it is started again, it joins as a new member", args.name),
    )?;
    if id != before.node.id {
        format.comment(summary(&read(&mut node)?, &read_copies(&mut node)))?;
    }
    Ok(())
}

/// PURE: the member with this name or id. A replaced node has the name of its successor for a short time.
fn find<'a>(status: &'a ClusterStatus, name: &str) -> anyhow::Result<&'a MemberStatus> {
    let named = status.members.iter().filter(|member| member.name == name || member.id == name);
    named.min_by_key(|member| member.role == Some(Role::BeingRemoved)).with_context(|| {
        let names: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
        format!("no member is named \"{name}\"; the members are {}", names.join(", "))
    })
}

/// Returns once the node has accepted no connection for `period`.
async fn wait_until_quiet(options: &NodeOptions, period: Duration) -> anyhow::Result<()> {
    let mut node = options.connect_to_one().await?;
    let mut last_count = None;
    let mut changed_at = Instant::now();
    while changed_at.elapsed() < period {
        expect_answer!(Answer::ClusterStatus(status) = node.ask(&Request::ClusterStatus).await?);
        let count = status.node.accepted_connections.context("the node runs an earlier release")?;
        if last_count.replace(count) != Some(count) {
            changed_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_for_load_balancer(args: &DrainArgs) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(args.delay.into());
    let at_most = if args.until_quiet.is_some() { "at most " } else { "" };
    let format = args.waiting.format;
    format.comment(format_args!("waiting {at_most}{} s for the load balancer", args.delay))?;
    if let Some(seconds) = args.until_quiet {
        let quiet = wait_until_quiet(&args.waiting.node_options, Duration::from_secs(seconds.into()));
        match timeout_at(deadline, Box::pin(quiet)).await {
            Ok(Ok(())) => return format.comment(format_args!("no new connections for {seconds} s")),
            Ok(Err(error)) => format.comment(format_args!(
                "cannot count new connections, so the whole delay applies: {error:#}"
            ))?,
            Err(_) => format.comment("the delay is over")?,
        }
    }
    sleep_until(deadline).await;
    Ok(())
}

pub(in crate::cli) fn drain(args: &DrainArgs) -> anyhow::Result<()> {
    if args.delay > 0 {
        block_on(wait_for_load_balancer(args))?;
    }
    let mut node = args.waiting.node_options.open_one()?;
    args.waiting.until_done_or_stalled(&mut node, &DrainNode {}, Duration::from_secs(args.copy_timeout))?;
    let text = "the node is drained and can be stopped; restart it to return it to service";
    args.waiting.format.confirm(&json!({"result": "drained"}), text)
}
