//! `althing cluster` and `althing drain`: show and change the members, through a running node.

mod init;
mod members;
mod recover;
mod status;

use std::process::ExitCode;

use clap::Subcommand;

pub(super) use members::{DrainArgs, drain};

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the members, the leaders and how many nodes may fail; exit code 1 unless the node serves and knows a leader
    Status(status::StatusArgs),
    /// Found a cluster from the data of a single server
    ///
    /// Restart the server with cluster.enabled = true, start the other nodes of cluster.initial with empty data
    /// directories, and run this on the former single server. It cannot be a single server again afterwards.
    Init(init::InitArgs),
    /// Show how many nodes have a copy of the store and a vote, or change that number
    Replicas(members::ReplicasArgs),
    /// Remove a member for good; if it runs, it first hands over its copy of the store and its sessions
    Remove(members::RemoveArgs),
    /// Continue the cluster from its last replica, after most replicas are lost for good
    ///
    /// Run this on the node that still has its data, while it runs. It removes all other members, and changes that have
    /// not reached this node are lost.
    Recover(recover::RecoverArgs),
}

pub(super) fn cluster(command: &ClusterCommand) -> anyhow::Result<ExitCode> {
    actix_rt::System::new().block_on(async {
        match command {
            ClusterCommand::Status(args) => return status::status(args).await,
            ClusterCommand::Init(args) => init::init(args).await?,
            ClusterCommand::Replicas(args) => members::replicas(args).await?,
            ClusterCommand::Remove(args) => members::remove(args).await?,
            ClusterCommand::Recover(args) => recover::recover(args).await?,
        }
        Ok(ExitCode::SUCCESS)
    })
}
