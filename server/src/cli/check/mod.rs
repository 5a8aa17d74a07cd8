//! `althing check`: tests a running server with the crate `althing-check`, and prints the fix for each defect.

mod chat;
mod checklist;
mod domain;
mod sign_on;
mod user_login;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use althing_check::Part;

use super::CommonOptions;

/// Arguments of `althing check`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct CheckArgs {
    #[command(subcommand)]
    command: Option<CheckCommand>,
    #[command(flatten)]
    options: Options,
}

/// The options of the checklist and of its parts.
#[derive(Debug, Args)]
struct Options {
    /// PEM file with a CA to trust in addition to the system's
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    common: CommonOptions,
}

/// Arguments of `althing check login`.
#[derive(Debug, Args)]
struct LoginArgs {
    /// The user to log in as: user@domain; prompts for the password or token
    user: Option<String>,
    /// Read the password or token from the first line of standard input instead of prompting
    #[arg(long, requires = "user")]
    password_stdin: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Subcommand)]
enum CheckCommand {
    /// Test only the PostgreSQL database; works even before the node is started
    Database(Options),
    /// Test only the DNS records for clients, and whether they point to this server
    Dns(Options),
    /// Test only the certificates served on each port, and the ACME status
    #[command(alias = "certs")]
    Certificates(Options),
    /// Test only a login and a message on each domain; with a user, show which step of this user's login fails
    Login(LoginArgs),
    /// Test single sign-on: print a login link, then the claims, each decision and how access will end
    Sso(sign_on::SignOnArgs),
    /// Test only the WebSocket, BOSH and host-meta
    Websocket(Options),
    /// Test only the upload and download of a file
    Upload(Options),
    /// Test only the STUN and TURN servers, with the credentials that users get
    #[command(alias = "turn")]
    Calls(Options),
    /// Test only the DNS records for federation, and whether they point to this server
    Servers(Options),
    /// Wait until a temporary account can log in and send a message, optionally through a load balancer
    Chat(chat::ChatArgs),
    /// Test federation with a remote server in both directions: DNS, TLS, certificates, authentication and a ping
    Domain(domain::DomainArgs),
}

/// Returns an error if a step has failed.
pub(super) fn check(args: &CheckArgs) -> anyhow::Result<()> {
    let (options, only) = match &args.command {
        None => (&args.options, None),
        Some(CheckCommand::Database(options)) => (options, Some(Part::Database)),
        Some(CheckCommand::Dns(options)) => (options, Some(Part::Dns)),
        Some(CheckCommand::Certificates(options)) => (options, Some(Part::Certificates)),
        Some(CheckCommand::Login(LoginArgs { user: Some(user), password_stdin, options })) => {
            return user_login::check_user(user, *password_stdin, options);
        }
        Some(CheckCommand::Login(LoginArgs { options, .. })) => (options, Some(Part::Login)),
        Some(CheckCommand::Websocket(options)) => (options, Some(Part::Websocket)),
        Some(CheckCommand::Upload(options)) => (options, Some(Part::Upload)),
        Some(CheckCommand::Calls(options)) => (options, Some(Part::Calls)),
        Some(CheckCommand::Servers(options)) => (options, Some(Part::Servers)),
        Some(CheckCommand::Chat(args)) => return super::block_on(chat::check_chat(args)),
        Some(CheckCommand::Sso(args)) => return sign_on::check_sign_on(args),
        Some(CheckCommand::Domain(args)) => return domain::check_domain(args),
    };
    super::block_on(checklist::run(options, only))
}
