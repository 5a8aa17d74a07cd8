//! `althing cluster init`: founds a cluster from the data of a single server.

use serde_json::json;

use althing_admin::control::protocol::Request;

use crate::cli::CommonOptions;

pub(super) fn init(options: &CommonOptions) -> anyhow::Result<()> {
    options.node_options.open_one()?.change(Request::ClusterInit)?;
    options.format.confirm(
        &json!({"result": "initialized"}),
        "the cluster is initialized; it depends on this node until `althing cluster status` says that a \
         replica may fail",
    )
}
