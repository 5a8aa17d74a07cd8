//! `althing filter`: tries the rules of `[filters]`.

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use althing_base::config::{Config, FilterRelation};
use althing_engine::core::screening::FilterVerdict;
use althing_engine::routing::filters::{TrialStep, try_rules};
use althing_proto::jid::{self, Jid};
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::ConfigFile;
use super::console::Format;

#[derive(Debug, Subcommand)]
pub(super) enum FilterCommand {
    /// Show how the configured rules treat a message; filter services are called, but nothing is sent or reported
    Test(TestArgs),
}

#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// The sender
    #[arg(long, value_name = "ADDRESS", value_parser = jid::parse)]
    from: Jid,
    /// The recipient: a user, a room, or ROOM/NICKNAME for a private message
    #[arg(long, value_name = "ADDRESS", value_parser = jid::parse)]
    to: Jid,
    /// The message kind [default: groupchat for a room of this server, otherwise chat]
    #[arg(long)]
    kind: Option<Kind>,
    /// Treat the sender as a contact in the recipient's roster instead of a stranger
    #[arg(long)]
    contact: bool,
    /// The text of the message
    #[arg(default_value = "")]
    text: String,
    #[command(flatten)]
    config: ConfigFile,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    Chat,
    Groupchat,
    Invitation,
    Subscription,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Trial {
    rules: Vec<TrialStep>,
    verdict: &'static str,
    /// The text of the error, or the rewritten stanza.
    detail: Option<String>,
}

pub(super) fn filter(FilterCommand::Test(args): &FilterCommand) -> anyhow::Result<()> {
    let config = Config::load(&args.config.path)?;
    let relation = if args.contact { FilterRelation::Contact } else { FilterRelation::Stranger };
    let trial = Box::pin(try_rules(&config, args.stanza(&config)?, relation));
    let (rules, verdict) = actix_rt::System::new().block_on(trial)?;
    let (verdict, detail) = match verdict {
        FilterVerdict::Pass => ("pass", None),
        FilterVerdict::Drop => ("drop", None),
        FilterVerdict::Refuse(error) => ("refuse", error.text),
        FilterVerdict::Rewrite(stanza) => {
            ("rewrite", Some(String::from_utf8_lossy(&stanza.to_bytes()).into_owned()))
        }
    };
    let trial = Trial { rules, verdict, detail };
    args.format.print(&trial, || {
        let detail =
            |text: &Option<String>| text.as_ref().map(|text| format!(" ({text})")).unwrap_or_default();
        let line = |step: &TrialStep| format!("rule {}: {}{}\n", step.rule, step.result, detail(&step.error));
        let lines: String = trial.rules.iter().map(line).collect();
        let lines = if lines.is_empty() { "no rule matches\n" } else { lines.as_str() };
        format!("{lines}verdict: {}{}", trial.verdict, detail(&trial.detail))
    })
}

impl TestArgs {
    fn stanza(&self, config: &Config) -> anyhow::Result<Stanza> {
        let is_room = self.to.is_bare() && config.rooms_host(self.to.domain().as_str()).is_some();
        let text = |name| Element::builder(name, ns::CLIENT).append(self.text.as_str());
        let stanza = |name, kind| Element::builder(name, ns::CLIENT).set(name!("type"), kind);
        let element = match self.kind.unwrap_or(if is_room { Kind::Groupchat } else { Kind::Chat }) {
            Kind::Chat => stanza("message", "chat").append(text("body")),
            Kind::Groupchat => stanza("message", "groupchat").append(text("body")),
            Kind::Invitation => stanza("message", "normal")
                .append(Element::builder("x", ns::DIRECT_INVITATION).set(name!("reason"), &self.text)),
            Kind::Subscription => stanza("presence", "subscribe").append(text("status")),
        };
        let stanza = Stanza::parse(element.build()).ok().context("this is not a stanza")?;
        Ok(stanza.with_from(self.from.clone()).with_to(self.to.clone()))
    }
}
