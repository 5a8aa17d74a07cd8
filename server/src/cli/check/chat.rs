//! `althing check chat`: tests with a temporary account whether users can log in and exchange messages.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::users::{creation, deletion};
use althing_base::config::Config;
use althing_check::{Chat, Finding};

use crate::cli::backup::note;
use crate::cli::console::Format;
use crate::cli::signals::{EndSignals, end_at_second_interrupt};
use crate::cli::{NodeOptions, host_and_port};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the deletion of the account is tried. Kubernetes kills a pod 30 s after SIGTERM.
const DELETION_RETRY_PERIOD: Duration = Duration::from_secs(20);

/// Arguments of `althing check chat`.
#[derive(Debug, Args)]
pub(super) struct ChatArgs {
    /// Address to connect to; defaults to the node's client port. Uses direct TLS for a port in listen.c2s_tls, otherwise
    /// STARTTLS
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    connect: Option<String>,
    /// Keep retrying for this long, for example while a new cluster starts
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u64,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

/// One run of the command. All its attempts use the same account.
struct Check<'a> {
    args: &'a ChatArgs,
    config: &'a Config,
    chat: Chat<'a>,
    /// Set before the request for the account, whose result may stay unknown.
    may_have_account: bool,
    lines: Lines,
}

/// The lines that were printed. Later attempts do not repeat them.
struct Lines {
    shown: Vec<String>,
    format: Format,
}

impl Lines {
    fn show(&mut self, step: &str, text: &str) -> anyhow::Result<()> {
        let line = format!("{step:<9}{text}");
        if !self.shown.contains(&line) {
            self.format.comment(&line)?;
            self.shown.push(line);
        }
        Ok(())
    }
}

pub(super) async fn check_chat(args: &ChatArgs) -> anyhow::Result<()> {
    let config = &Config::load_for_command(&args.node_options.config.path)?;
    // No later attempt would mend unusable cluster certificates.
    args.node_options.remote()?;
    let chat = Chat::new(config)?;
    let lines = Lines { shown: Vec::new(), format: args.format };
    let mut check = Check { args, config, chat, may_have_account: false, lines };
    let mut signals = EndSignals::catch()?;
    end_at_second_interrupt()?;
    let outcome = Box::pin(check.repeat(&mut signals)).await.context("the chat check failed");
    let deleted = Box::pin(check.delete_account()).await;
    if let (Err(_), Err(error)) = (&outcome, &deleted) {
        note(format_args!("{error:#}"));
    }
    outcome.and(deleted)?;
    args.format.confirm(&json!({"works": true}), "users can log in and chat")
}

impl Check<'_> {
    /// Makes attempts until one succeeds, the time is over, or a signal arrives.
    async fn repeat(&mut self, signals: &mut EndSignals) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            // A signal does not cancel this step: the deletion could overtake the request for the account.
            let prepared = self.create_account().await;
            let mut show = |passed: Finding| self.lines.show(passed.step, &passed.text);
            let outcome = tokio::select! {
                biased;
                signal = signals.next() => bail!("stopped by {signal}"),
                outcome = async { self.chat.attempt(self.args.connect.clone(), prepared?, &mut show).await } => outcome,
            };
            match outcome {
                Err(error) if began.elapsed().as_secs() < self.args.timeout => {
                    self.lines.show("waiting", &format!("{error:#}"))?;
                    sleep(RETRY_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Creates the account unless an earlier attempt has. Returns the address of the node, unless it is local.
    async fn create_account(&mut self) -> anyhow::Result<Option<IpAddr>> {
        let (mut node, host) = self.args.node_options.locate().await?;
        expect_answer!(Answer::ClusterStatus(status) = node.ask(&Request::ClusterStatus).await?);
        let reason = status.waiting_for.as_deref().unwrap_or("a leader");
        ensure!(status.settled(), "{} is not serving clients: it is waiting for {reason}", status.node.name);
        self.lines.show("node", &format!("{} serves", status.node.name))?;
        if self.config.acme.enabled {
            expect_answer!(Answer::Certificates(report) = node.ask(&Request::Certificates).await?);
            self.chat.trust(report)?;
        }
        self.may_have_account = true;
        let request = creation(&self.chat.account.jid(), &self.chat.account.password);
        node.ask(&request).await.context("the account cannot be created")?;
        self.lines.show("account", &format!("{} created", self.chat.account.jid()))?;
        Ok(host)
    }

    async fn delete_account(&mut self) -> anyhow::Result<()> {
        let jid = self.chat.account.jid();
        let began = Instant::now();
        while self.may_have_account {
            let request = deletion(&jid);
            match async { self.args.node_options.connect().await?.ask(&request).await }.await {
                Ok(_) => {
                    self.may_have_account = false;
                    self.lines.show("account", &format!("{jid} deleted"))?;
                }
                Err(_) if began.elapsed() < DELETION_RETRY_PERIOD => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error.context(self.chat.account.leftover_text())),
            }
        }
        Ok(())
    }
}
