//! `althing cert`: the certificates of a running node, and new ones for development and for the links of a cluster.

mod authority;
pub(super) mod cluster;
pub(super) mod dev;
mod status;

use std::process::ExitCode;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(super) enum CertCommand {
    /// Show the client-facing certificates, their renewal times and any order errors
    ///
    /// The exit code is 1 if a name has no valid certificate.
    Status(super::CommonOptions),
    /// Retry failed ACME orders now and wait for the result
    ///
    /// The exit code is 1 if an order fails again.
    Renew(status::RenewArgs),
    /// Create a development CA and a server certificate (ECDSA P-256) for DOMAIN, localhost and loopback addresses
    ///
    /// An existing CA is kept. The server certificate is kept as long as it covers the domains and is valid for another
    /// 30 days. Files: ca.pem (give it to clients), ca.key, server.pem, server.key.
    Dev(dev::CertDevArgs),
    /// Create a cluster CA, and a certificate and key (ECDSA P-256) for each node
    ///
    /// An existing CA is kept, so that names can be added later. A node's certificate is kept as long as it is valid
    /// for another 30 days. Files: ca.pem (for all nodes), ca.key, NAME.pem, NAME.key. Without --name, only the CA is
    /// created: nodes with ca.key as cluster.ca_key issue their own certificates.
    Cluster(cluster::CertClusterArgs),
}

pub(super) fn cert(command: &CertCommand) -> anyhow::Result<ExitCode> {
    match command {
        CertCommand::Status(args) => status::status(args),
        CertCommand::Renew(args) => status::renew(args),
        CertCommand::Dev(args) => dev::run(args).map(|()| ExitCode::SUCCESS),
        CertCommand::Cluster(args) => cluster::run(args).map(|()| ExitCode::SUCCESS),
    }
}
