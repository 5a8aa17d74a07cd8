//! The command line.

/// `let PATTERN = ANSWER`, or an error if the node's answer belongs to another request.
macro_rules! expect_answer {
    ($pattern:pat = $answer:expr) => {
        let $pattern = $answer else { anyhow::bail!($crate::cli::OTHER_ANSWER) };
    };
}

mod account_access;
mod accounts;
mod announce;
mod api_key;
mod api_reference;
mod backup;
mod ban;
mod calls;
mod cert;
mod check;
mod check_config;
mod clock;
mod cluster;
mod connection;
mod console;
mod database;
mod delete_user;
mod destruction;
mod dev;
mod devices;
mod directory;
mod domain;
mod erase;
mod events;
mod file;
mod filter;
mod group;
mod health;
mod init;
mod invite;
mod local_time;
mod log_level;
mod man;
mod mode;
mod moving;
mod node_user;
mod notify;
mod permanent;
mod plugin;
mod push;
pub mod queues;
mod reference;
mod reload;
mod report;
mod reset_link;
mod restore;
mod room;
mod route;
mod run;
mod servers;
mod session;
mod signals;
mod spam;
mod stats;
mod table;
mod top;
mod user;
mod vocabulary;
mod watch;
mod web_console;
mod webhook;
mod why;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use althing_admin::control::AdminClient;
use althing_admin::control::check::Asking;
use althing_admin::control::client::OTHER_ANSWER;
use althing_admin::control::protocol::SOCKET;
use althing_admin::control::remote::RemoteServer;
use althing_base::config::Config;
use althing_engine::core::module::Module;

use console::{Format, OutputClosed, print_line};
pub use permanent::failure_code;
use vocabulary::Vocabulary as _;

/// The path of the configuration, unless an option or the environment contains another one.
const DEFAULT_CONFIG: &str = "/etc/althing/althing.toml";

/// Runs and administers Althing, a clustered XMPP server.
#[derive(Debug, Parser)]
#[command(
    name = "althing",
    version,
    propagate_version = true,
    arg_required_else_help = true,
    with_vocabulary()
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set up a new server: write its configuration, create the administrator, and print the DNS records and ports
    Init(init::InitArgs),
    /// Run one node until SIGINT or SIGTERM
    Run(run::RunArgs),
    /// Run a development server on loopback, creating certificates, configuration and data as needed
    Dev(dev::DevArgs),
    /// Validate a configuration and report all errors
    CheckConfig(check_config::CheckConfigArgs),
    /// Test the database, DNS, certificates, login, web clients, file upload, calls and federation, and suggest fixes
    Check(check::CheckArgs),
    /// List the problems of all nodes and how to fix them; exit code 1 while users are affected
    Health(health::HealthArgs),
    /// Explain why a message did not arrive, a login failed or a session ended, for a user, a room or an IP address
    Why(why::WhyArgs),
    /// Create, change, list and delete accounts; also works while a single server is stopped
    #[command(subcommand)]
    User(user::UserCommand),
    /// Create an invitation link and QR code for a person or a team; list and revoke invitations
    Invite(invite::InviteArgs),
    /// Add, list, change and remove domains, without a restart
    #[command(subcommand)]
    Domain(domain::DomainCommand),
    /// Manage shared roster groups, whose members see each other as contacts
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Ban clients by IP address on all nodes
    #[command(subcommand)]
    Ban(ban::BanCommand),
    /// Test the message filter rules
    #[command(subcommand)]
    Filter(filter::FilterCommand),
    /// Print a single-use login link for the web console, valid for 15 minutes
    Console(web_console::ConsoleArgs),
    /// Create, list and revoke HTTP API keys
    #[command(subcommand)]
    ApiKey(api_key::ApiKeyCommand),
    /// Synchronize accounts, groups and profiles with an LDAP directory
    #[command(subcommand)]
    Directory(directory::DirectoryCommand),
    /// Print the event log, or enable and disable event types
    Events(events::EventsArgs),
    /// Manage webhooks, which post events to your application
    #[command(subcommand)]
    Webhook(webhook::WebhookCommand),
    /// Install, manage, write and test JavaScript plug-ins
    #[command(subcommand)]
    Plugin(plugin::PluginCommand),
    /// Set up audio and video calls with coturn
    #[command(subcommand)]
    Calls(calls::CallsCommand),
    /// Choose between private mode, in which apps encrypt, and team mode, in which the web chat and bots can read all chats
    Mode(mode::ModeArgs),
    /// Test push notifications
    #[command(subcommand)]
    Push(push::PushCommand),
    /// Show cluster status or change membership, through a running node
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Confirm the time after a clock jump or long downtime
    #[command(subcommand)]
    Clock(clock::ClockCommand),
    /// Manage the PostgreSQL database of a server
    #[command(subcommand)]
    Database(database::DatabaseCommand),
    /// Wait until a node can stop without breaking quorum, then hand over its sessions, rooms and leadership
    Drain(cluster::DrainArgs),
    /// Look up which nodes host an address's sessions in the route table
    Route(route::RouteArgs),
    /// List or end sessions across all nodes
    #[command(subcommand)]
    Session(session::SessionCommand),
    /// List, inspect, create, change and destroy chat rooms
    #[command(subcommand)]
    Room(room::RoomCommand),
    /// List and close abuse reports from users and filter rules
    #[command(subcommand)]
    Report(report::ReportCommand),
    /// Find the source of spam, block it on all nodes, and remove what it has sent
    #[command(subcommand)]
    Spam(spam::SpamCommand),
    /// List and delete uploaded files
    #[command(subcommand)]
    File(file::FileCommand),
    /// Send a message to users who are online, on all nodes
    Announce(announce::AnnounceArgs),
    /// Show how many users, sessions and stanzas each node has
    Stats(stats::StatsArgs),
    /// Follow the elements of a user's or an IP address's connections on all nodes, without texts or credentials
    Watch(watch::WatchArgs),
    /// Show federation streams and the number of queued stanzas
    Servers(servers::ServersArgs),
    /// Show a running node's log level, or change it until the node restarts or reloads its configuration
    LogLevel(log_level::LogLevelArgs),
    /// Reload a running node's configuration and certificates, like SIGHUP; exit code 1 if they are rejected
    Reload(CommonOptions),
    /// Back up all server data through a running node, without blocking clients; list recent backups
    Backup(backup::BackupArgs),
    /// Restore a backup atomically into a new, unused server, roll a single server back, or bring back single users or rooms
    Restore(restore::RestoreArgs),
    /// Import users from another server's data or from XEP-0227 files; exit code 3 if some data is corrupt
    Import(moving::ImportArgs),
    /// Export accounts, rooms or groups with their data to a XEP-0227 file
    Export(moving::ExportArgs),
    /// Show, renew and create certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Print a reference: every configuration key, metric, log field or specification
    Reference {
        /// The reference to print
        what: reference::Reference,
    },
    /// Print a shell completion script
    Completion {
        /// The shell
        shell: Shell,
    },
    /// Generate man pages for althing and its commands
    Man(man::ManArgs),
}

/// The option that names the configuration.
#[derive(Debug, Args)]
struct ConfigFile {
    /// TOML configuration file; ALTHING__SECTION__KEY environment variables override it
    #[arg(long = "config", value_name = "FILE", env = "ALTHING_CONFIG", default_value = DEFAULT_CONFIG)]
    path: PathBuf,
}

/// The option that names nodes on other machines.
#[derive(Debug, Args)]
struct ServerOption {
    /// Connect to a cluster node's listen.admin port, using the cluster certificates; HOST may resolve to several addresses
    #[arg(long, value_name = "HOST:PORT", env = "ALTHING_SERVER", value_parser = host_and_port)]
    server: Option<String>,
}

impl ServerOption {
    fn name(&self) -> Option<&str> {
        self.server.as_deref()
    }
}

fn host_and_port(text: &str) -> Result<String, String> {
    althing_base::config::check_address(text).map(|()| text.to_owned())
}

/// The options that name a running node.
#[derive(Debug, Args)]
struct NodeOptions {
    #[command(flatten)]
    config: ConfigFile,
    /// Path to the node's admin socket; defaults to the one in the configured data directory
    #[arg(long, value_name = "FILE", conflicts_with = "server")]
    socket: Option<PathBuf>,
    #[command(flatten)]
    server: ServerOption,
}

impl NodeOptions {
    fn remote(&self) -> anyhow::Result<Option<RemoteServer>> {
        let open = |name| RemoteServer::new(name, &Config::load_for_command(&self.config.path)?);
        self.server.name().map(open).transpose()
    }

    /// Connects for a command that acts on one node, which therefore must not be chosen by chance.
    async fn connect_to_one(&self) -> anyhow::Result<AdminClient> {
        match self.remote()? {
            Some(remote) => Ok(remote.connect_to_one().await?.client),
            None => self.connect().await,
        }
    }

    /// Whether the configuration alone names the node.
    fn is_local(&self) -> bool {
        self.socket.is_none() && self.server.name().is_none()
    }

    async fn connect(&self) -> anyhow::Result<AdminClient> {
        Ok(self.locate().await?.0)
    }

    /// Connects to a node. Returns its address too, unless it runs on this machine.
    fn locate(&self) -> Asking<'_, (AdminClient, Option<IpAddr>)> {
        Box::pin(async move {
            if let Some(remote) = self.remote()? {
                return remote.connect().await.map(|node| (node.client, Some(node.address.ip())));
            }
            let path = match &self.socket {
                Some(socket) => socket.clone(),
                None => Config::data_dir(&self.config.path)?.join(SOCKET),
            };
            let absent = || format!("nothing is listening on {}: the node is not running", path.display());
            Ok((AdminClient::connect_to(&path).await?.with_context(absent)?, None))
        })
    }
}

/// The options of a command that asks a node and prints the result.
#[derive(Debug, Args)]
struct CommonOptions {
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

impl CommonOptions {
    fn config_file(&self) -> &std::path::Path {
        &self.node_options.config.path
    }
}

impl Cli {
    /// Executes the command.
    ///
    /// # Errors
    ///
    /// The reason why the command has failed, as a chain of errors.
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        self.execute_with(&[])
    }

    /// Executes the command. A node that it starts also runs `modules`.
    ///
    /// # Errors
    ///
    /// As [`execute`](Self::execute).
    pub fn execute_with(self, modules: &[&'static dyn Module]) -> anyhow::Result<ExitCode> {
        self.perform(modules).or_else(|error| match error.is::<OutputClosed>() {
            true => Ok(ExitCode::SUCCESS),
            false => Err(error),
        })
    }

    fn perform(self, modules: &[&'static dyn Module]) -> anyhow::Result<ExitCode> {
        match self.command {
            Command::Init(args) => init::init(&args)?,
            Command::Run(args) => run::run(&args, modules)?,
            Command::Dev(args) => return dev::dev(&args),
            Command::Check(args) => check::check(&args)?,
            Command::CheckConfig(args) => return check_config::check_config(&args),
            Command::Health(args) => return health::health(&args),
            Command::Why(args) => why::why(args)?,
            Command::User(command) => user::user(command)?,
            Command::Invite(args) => invite::invite(args)?,
            Command::Domain(command) => domain::domain(command)?,
            Command::Group(command) => group::group(command)?,
            Command::Ban(command) => ban::ban(command)?,
            Command::Filter(command) => filter::filter(&command)?,
            Command::Console(args) => web_console::console(&args)?,
            Command::Clock(command) => clock::clock(command)?,
            Command::ApiKey(command) => api_key::api_key(command)?,
            Command::Directory(command) => directory::directory(command)?,
            Command::Events(args) => events::events(args)?,
            Command::Webhook(command) => webhook::webhook(command)?,
            Command::Plugin(command) => return plugin::plugin(command),
            Command::Calls(command) => calls::calls(&command)?,
            Command::Mode(args) => mode::mode(&args)?,
            Command::Push(command) => return push::push(command),
            Command::Cluster(command) => return cluster::cluster(&command),
            Command::Database(command) => database::database(&command)?,
            Command::Drain(args) => cluster::drain(&args)?,
            Command::Route(args) => route::route(&args)?,
            Command::Session(command) => session::session(command)?,
            Command::Room(command) => room::room(command)?,
            Command::Report(command) => report::report(command)?,
            Command::Spam(command) => spam::spam(command)?,
            Command::File(command) => file::file(command)?,
            Command::Announce(args) => announce::announce(args)?,
            Command::Stats(args) => stats::stats(&args)?,
            Command::Servers(args) => servers::servers(&args)?,
            Command::Watch(args) => watch::watch(args)?,
            Command::LogLevel(args) => log_level::log_level(&args)?,
            Command::Reload(args) => reload::reload(&args)?,
            Command::Backup(args) => backup::backup(&args)?,
            Command::Restore(args) if !args.user.is_empty() || !args.room.is_empty() => {
                return moving::restore_some(&args);
            }
            Command::Restore(args) => restore::restore(&args)?,
            Command::Import(args) => return moving::import(&args),
            Command::Export(args) => moving::export(&args)?,
            Command::Cert(command) => return cert::cert(&command),
            Command::Reference { what } => print_line(what.text().trim_end())?,
            Command::Completion { shell } => print_line(completion(shell).trim_end())?,
            Command::Man(args) => man::man(&args)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Runs an asynchronous command.
fn block_on<T>(command: impl Future<Output = T>) -> T {
    actix_rt::System::new().block_on(Box::pin(command))
}

fn exit_code(is_success: bool) -> ExitCode {
    if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The completion script for `shell`.
fn completion(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "althing", &mut script);
    String::from_utf8_lossy_owned(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn no_command_takes_a_password_as_an_argument() {
        for command in ["add", "passwd"] {
            let line = ["althing", "user", command, "--config", "f", "a@localhost", "secret"];
            assert!(Cli::try_parse_from(line).is_err());
        }
    }
}
