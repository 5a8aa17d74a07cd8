//! `althing cluster init`: founds a cluster from the data of a single server.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;

use super::console::say;
use super::{NodeDoor, OTHER_ANSWER};
use crate::node::admin::protocol::{Answer, Request};

/// Arguments of `althing cluster init`.
#[derive(Debug, Args)]
pub(super) struct InitArgs {
    #[command(flatten)]
    door: NodeDoor,
}

pub(super) fn init(args: &InitArgs) -> anyhow::Result<ExitCode> {
    actix_rt::System::new().block_on(async {
        let Answer::Done { .. } = args.door.connect().await?.ask(&Request::ClusterInit).await? else {
            bail!(OTHER_ANSWER);
        };
        say("The cluster is founded, and other nodes can join it. It depends on this node until `althing cluster status` \
             shows three voters.")?;
        Ok(ExitCode::SUCCESS)
    })
}
