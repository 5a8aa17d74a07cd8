//! `althing run`: runs one node until a signal ends it. SIGHUP makes it read its configuration again.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use sd_notify::NotifyState;
use tracing::{info, warn};

use althing_admin::reload::Source;
use althing_admin::telemetry;
use althing_base::config::Config;
use althing_cluster::descriptors;
use althing_engine::core::module::Module;
use althing_node::{Node, NodeBuilder};

use super::ConfigFile;
use super::node_user::NodeUser;
use super::signals::{EndSignals, end_at_second_interrupt, hang_ups, parent_gone};

/// Timeout for stopping a node that has failed.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the exit of a stopped node waits for file access that is still running, as on a mount that hangs.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `althing run`.
#[derive(Debug, Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    config: ConfigFile,
    /// Exit when standard input is closed, so that no node outlives the process that started it
    #[arg(long, hide = true)]
    exit_with_parent: bool,
}

/// Runs the node until SIGINT, SIGTERM or the end of its parent, then stops it in order.
pub(super) fn run(args: &RunArgs, modules: &[&'static dyn Module]) -> anyhow::Result<()> {
    let config = Config::load(&args.config.path)?;
    // The service could not open files that root leaves in its data directory.
    let service = NodeUser::of_data_dir(&config.node.data_dir).filter(NodeUser::is_service);
    if let Some(user) = &service {
        user.switch_process()
            .with_context(|| format!("the data belongs to {user}, but root cannot act as this user"))?;
    }

    let _flush = telemetry::output::start(config.log.format).context("cannot start the log's thread")?;
    let log = telemetry::init(&config.log)?;
    althing_base::metrics::count_panics();
    if service.is_some() {
        info!("running as the user althing, which owns the data directory");
    }
    end_at_second_interrupt().context("cannot install signal handlers")?;
    if let Err(error) = descriptors::raise_limit() {
        warn!(%error, "cannot raise the open file limit: the node may accept fewer connections");
    }
    warn_of_settings(&config);
    // An absolute path, in case the working directory changes. Links are not resolved, because files can be replaced by changing
    // a link.
    let file = std::path::absolute(&args.config.path)?;

    let runtime = Arc::new(tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    let system = actix_rt::System::with_tokio_rt(|| Arc::clone(&runtime));
    let builder = Node::builder(config).source(Source { file, log }).modules(modules);
    let ended = system.block_on(serve(builder, args.exit_with_parent));
    if ended.is_err() {
        // Dropping the system would wait for its threads, which a failed disk may block.
        std::mem::forget(system);
        return ended;
    }

    drop(system);
    if let Some(runtime) = Arc::into_inner(runtime) {
        runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
    }
    Ok(())
}

/// Warns about settings that work, but perhaps not as the operator expects.
fn warn_of_settings(config: &Config) {
    let wanted = config.limits.connections;
    let possible = descriptors::most_clients();
    if possible < wanted {
        warn!(
            wanted,
            possible,
            "limits.connections exceeds the open file limit: raise the hard limit (ulimit -Hn, LimitNOFILE \
             in systemd, --ulimit nofile in Docker), or lower limits.connections"
        );
    }
}

async fn serve(builder: NodeBuilder, exit_with_parent: bool) -> anyhow::Result<()> {
    // Caught before the start, so that a signal during the start also stops the node in order.
    let mut signals = EndSignals::catch().context("cannot install signal handlers")?;
    let mut hang_ups = hang_ups().context("cannot install signal handlers")?;
    let parent = async {
        if exit_with_parent {
            let _ = parent_gone().await;
        } else {
            std::future::pending::<()>().await;
        }
    };

    let node = builder.start().await.context("the node did not start")?;
    althing_console::serve(node.context());
    crate::web_files::serve(node.context());
    notify_systemd();

    let mut failure = None;
    let reload = async {
        // Several signals that arrive together cause one reload.
        while hang_ups.recv().await.is_some() {
            node.reload().await;
        }
        std::future::pending::<()>().await;
    };
    let reason = tokio::select! {
        () = reload => "the signal handler has stopped",
        () = node.drain_on_request() => "the node is drained",
        marked = node.must_rejoin() => {
            let cure = "this node was removed from its cluster: start it again to join as a new member";
            return marked.and_then(|()| start_again().context(cure));
        }
        () = node.must_recover() => return start_again().context("start this node again to recover its cluster"),
        signal = signals.next() => signal,
        () = parent => "the parent process has ended it",
        why = node.failed() => {
            failure = Some(why);
            "the node has failed"
        }
    };

    let Some(why) = failure else { return node.stop(reason).await };
    if !matches!(tokio::time::timeout(FAILED_STOP_TIMEOUT, node.stop(reason)).await, Ok(Ok(()))) {
        tracing::warn!("the failed node could not shut down cleanly");
    }
    tracing::error!(error = %why, "the node has failed and is exiting");
    Err(anyhow::anyhow!(why))
}

/// Tells systemd that the node has started. This needs its own thread, because it blocks while systemd's socket is full.
fn notify_systemd() {
    let report = |error: std::io::Error| {
        warn!(%error, "cannot notify systemd that the node has started: the unit's start may time out");
    };
    let notify = move || sd_notify::notify(&[NotifyState::Ready]).unwrap_or_else(report);
    if let Err(error) = std::thread::Builder::new().name("systemd".to_owned()).spawn(notify) {
        report(error);
    }
}

/// Replaces this process by a new one with the same arguments and process id, which continues with a recorded removal or recovery.
/// Nothing has to be closed in order before that. Returns only after a failure.
fn start_again() -> anyhow::Result<()> {
    telemetry::output::flush_before_exit();
    let error = Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec();
    Err(error.into())
}
