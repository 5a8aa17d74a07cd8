//! `althing cluster recover`: continues a cluster from its last replica, after the others are lost for good.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::json;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::status::ClusterStatus;
use althing_cluster::cluster::{RecoverySurvey, Remains};

use super::status::read;
use crate::cli::NodeOptions;
use crate::cli::console::Format;

/// Interval between two requests to the node that starts again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for that start.
const START_TIMEOUT: Duration = Duration::from_mins(5);

/// Arguments of `althing cluster recover`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RecoverArgs {
    #[command(flatten)]
    node_options: NodeOptions,
    /// Recover the cluster; without this, only show what may be lost, with exit code 1
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    format: Format,
}

pub(super) fn recover(args: &RecoverArgs) -> anyhow::Result<()> {
    let mut node = args.node_options.open_one()?;
    let before = read(&mut node)?;
    expect_answer!(Answer::Recovery(survey) = node.ask(Request::ClusterRecover { confirmed: args.yes })?);
    let fields = json!({"recovered": args.yes, "last_entry": survey.last_entry, "seconds_alone": survey.seconds_alone});
    match args.yes {
        true => args.format.comment(describe(&before, &survey))?,
        false => args.format.confirm(&fields, describe(&before, &survey))?,
    }
    ensure!(
        args.yes,
        "nothing was changed. If the other replicas are permanently lost, rerun the command with --yes"
    );
    args.format.comment("waiting for the node to restart")?;
    wait_until_serving(&args.node_options, &before.node.id)?;
    args.format.confirm(&fields,
        "the cluster is recovered; it depends on this node until `althing cluster status` says that a replica may fail",
    )
}

/// Returns when the node serves under another ID than `old_id`.
fn wait_until_serving(options: &NodeOptions, old_id: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    while began.elapsed() < START_TIMEOUT {
        // The node does not answer while it starts.
        if let Ok(mut node) = options.open_one()
            && let Ok(status) = read(&mut node)
            && status.node.id != old_id
            && status.settled()
            && status.waiting_for.is_none()
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL);
    }
    bail!(
        "the node is not serving clients yet: see `althing cluster status` and its log. The recovery continues"
    )
}

/// PURE: what the recovery does with each member, and what may be lost.
fn describe(status: &ClusterStatus, survey: &RecoverySurvey) -> String {
    let own = &status.node.name;
    let mut lines =
        vec![format!("{own}: continues the cluster with its copy, up to entry {}", survey.last_entry)];
    lines.extend(survey.others.iter().map(|other| {
        let fate = match other.remains {
            Remains::Silent => "is not responding. Make sure that it is stopped, and start it only with an empty data \
                 directory",
            Remains::Empty => "is empty, and will join automatically",
            Remains::Spare => "has no copy. Restart it afterwards",
            Remains::Replica => {
                "HAS A COPY TOO. Run this command there without --yes, and recover the node with the higher entry. Then start \
                 the other one with an empty data directory"
            }
        };
        format!("{}: {fate}", other.name)
    }));

    lines.push("may be lost:".to_owned());
    if status.database.is_none() {
        let contact = match survey.seconds_alone {
            Some(seconds) => format!("{seconds} s ago"),
            None => "before its last start".to_owned(),
        };
        lines.push(format!(
            "- changes that have not reached {own}, including acknowledged ones: messages, accounts, \
             passwords, contacts, bans. Its last contact with a quorum was {contact}. Messages that were \
             delivered after that can arrive again"
        ));
        // Such a replica is in contact with the quorum, although its copy may be days old.
        lines.push(format!(
            "- if {own} was still catching up or being filled: all changes since it fell behind. A backup may be newer"
        ));
    }
    lines.push(format!("- uploaded files that were not copied to {own} yet, unless they are in a bucket"));
    lines.push("- all sessions: clients must log in again".to_owned());

    lines.join("\n")
}
