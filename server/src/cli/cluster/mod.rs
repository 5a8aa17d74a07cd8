//! `althing cluster` and `althing drain`: show and change the members, through a running node.

mod members;
mod status;

use std::process::ExitCode;

use clap::Subcommand;

pub(super) use members::{DrainArgs, drain};

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the members, the leaders and how many nodes may fail; exit code 1 unless the node serves and knows a leader
    Status(status::StatusArgs),
    /// Show how many nodes have a copy of the store and a vote, or change that number
    Replicas(members::ReplicasArgs),
    /// Remove a member for good; if it runs, it first hands over its copy of the store and its sessions
    Remove(members::RemoveArgs),
}

pub(super) fn cluster(command: &ClusterCommand) -> anyhow::Result<ExitCode> {
    actix_rt::System::new().block_on(async {
        match command {
            ClusterCommand::Status(args) => return status::status(args).await,
            ClusterCommand::Replicas(args) => members::replicas(args).await?,
            ClusterCommand::Remove(args) => members::remove(args).await?,
        }
        Ok(ExitCode::SUCCESS)
    })
}
