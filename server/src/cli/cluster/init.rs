//! `althing cluster init`: founds a cluster from the data of a single server.

use althing_admin::control::protocol::Request;

use crate::cli::NodeOptions;
use crate::cli::console::print_line;

pub(super) fn init(options: &NodeOptions) -> anyhow::Result<()> {
    options.open_one()?.change(Request::ClusterInit)?;
    Ok(print_line(
        "the cluster is initialized; it depends on this node until `althing cluster status` says that a \
         replica may fail",
    )?)
}
