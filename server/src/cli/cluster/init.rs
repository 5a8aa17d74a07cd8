//! `althing cluster init`: founds a cluster from the data of a single server.

use anyhow::bail;
use clap::Args;

use althing_admin::control::protocol::{Answer, Request};

use crate::cli::console::print_line;
use crate::cli::{NodeOptions, OTHER_ANSWER};

/// Arguments of `althing cluster init`.
#[derive(Debug, Args)]
pub(in crate::cli) struct InitArgs {
    #[command(flatten)]
    node_options: NodeOptions,
}

pub(super) async fn init(args: &InitArgs) -> anyhow::Result<()> {
    let Answer::Done { .. } = args.node_options.connect_to_one().await?.ask(&Request::ClusterInit).await?
    else {
        bail!(OTHER_ANSWER);
    };
    Ok(print_line(
        "the cluster is initialized; it depends on this node until `althing cluster status` says that a \
         replica may fail",
    )?)
}
