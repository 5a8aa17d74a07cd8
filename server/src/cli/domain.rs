//! `althing domain`: the domains of the server.

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json, to_value};

use althing_admin::operations::domains::{
    Domain, DomainAction, DomainRemoval, DomainSetting, DomainState, GetDomainSettings, ListDomains,
    PreviewDomainPurge, PutDomain, PutDomainSettings, RemoveDomain,
};
use althing_admin::operations::values::Limit;
use althing_base::config::OwnSettings;
use althing_proto::jid::DomainPart;

use super::CommonOptions;
use super::backup::{Progress, note};
use super::connection::Connection;
use super::console::{print_json_lines, print_line};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::table::table;
use super::vocabulary::parse_bytes;

#[derive(Debug, Subcommand)]
pub(super) enum DomainCommand {
    /// Add a domain on all nodes without a restart; a previously removed domain gets its data back
    Add(SettingsArgs),
    /// List the domains, with their services, administrators and retention
    List(CommonOptions),
    /// Change the addresses, administrators, retention or isolation of an added domain
    Change(ChangeArgs),
    /// Show or change registration, limits, archiving and federation for any domain, without a restart
    Settings(OwnSettingsArgs),
    /// Stop serving an added domain; no data is deleted without --purge
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(super) struct SettingsArgs {
    /// The domain, such as example.com
    domain: String,
    /// The address of its room service; initially conference.DOMAIN
    #[arg(long, value_name = "ADDRESS")]
    rooms: Option<String>,
    /// The address of its publish-subscribe service; initially pubsub.DOMAIN
    #[arg(long, value_name = "ADDRESS")]
    pubsub: Option<String>,
    /// The XMPP address of its upload service; initially upload.DOMAIN
    #[arg(long, value_name = "ADDRESS")]
    upload: Option<String>,
    /// An account of the domain that administers this domain only; can be repeated, and replaces the list
    #[arg(long = "admin", value_name = "JID")]
    admins: Vec<String>,
    /// Archive retention for its users and rooms in days, 0 for unlimited; initially archive.retention_days
    #[arg(long, value_name = "DAYS")]
    retention_days: Option<u32>,
    /// Isolate it from all other domains and servers; this ends existing subscriptions with them
    #[arg(long)]
    isolated: bool,
    #[command(flatten)]
    safeguards: Safeguards,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct ChangeArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Remove all its administrators
    #[arg(long, conflicts_with = "admins")]
    no_admins: bool,
    /// Revert to archive.retention_days
    #[arg(long, conflicts_with = "retention_days")]
    reset_retention: bool,
    /// Let it communicate with other domains again
    #[arg(long, conflicts_with = "isolated")]
    no_isolated: bool,
}

#[derive(Debug, Args)]
pub(super) struct OwnSettingsArgs {
    /// The domain
    domain: String,
    /// The settings to change, such as max_accounts=50 or upload_max_file_bytes=20M; without any, the command lists all settings
    #[arg(value_name = "NAME=VALUE")]
    values: Vec<String>,
    /// Revert a setting to the server's value; can be repeated
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// The domain
    domain: String,
    /// Remove it even if it has accounts, rooms, pubsub nodes or API keys; they stay in the store and in backups
    #[arg(long)]
    keep_data: bool,
    /// Permanently delete its accounts, rooms, pubsub nodes, API keys, invitations, groups and abuse reports
    #[arg(long, conflicts_with = "keep_data")]
    purge: bool,
    #[command(flatten)]
    safeguards: Safeguards,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn domain(command: DomainCommand) -> anyhow::Result<()> {
    match command {
        DomainCommand::Add(settings) => {
            put(ChangeArgs { settings, no_admins: false, reset_retention: false, no_isolated: false }, true)
        }
        DomainCommand::Change(args) => put(args, false),
        DomainCommand::Settings(args) => own_settings(args),
        DomainCommand::List(args) => list(args),
        DomainCommand::Remove(args) => remove(args),
    }
}

fn put(args: ChangeArgs, is_new: bool) -> anyhow::Result<()> {
    let ChangeArgs { settings, no_admins, reset_retention, no_isolated } = args;
    let input = PutDomain {
        domain: settings.domain,
        rooms: settings.rooms,
        pubsub: settings.pubsub,
        upload: settings.upload,
        admins: (no_admins || !settings.admins.is_empty()).then_some(settings.admins),
        retention_days: settings.retention_days,
        reset_retention,
        isolated: (settings.isolated || no_isolated).then_some(settings.isolated),
        only: Some(if is_new { DomainAction::Create } else { DomainAction::Change }),
    };
    let common = &settings.common;
    let action = format!("{} {}", if is_new { "Add" } else { "Change" }, input.domain);
    let perform = |pass| store(&input, is_new, common, pass);
    settings.safeguards.run_change(common.config_file(), common.format, &action, &perform)
}

/// Predicts what the server deletes after a change of a domain. A domain that was never added has no data.
fn side_effects(node: &mut Connection, input: &PutDomain, pass: Pass) -> anyhow::Result<Losses> {
    let mut losses = Losses::default();
    let new_days = input.retention_days.filter(|days| *days > 0);
    let isolates = input.isolated == Some(true);
    if new_days.is_none() && !input.reset_retention && !isolates {
        return Ok(losses);
    }

    let Ok(name) = DomainPart::new(&input.domain) else { return Ok(losses) };
    let domains = node.list(&ListDomains { after: None, limit: Limit::default() })?;
    let Some(old) = domains.into_iter().find(|it| it.domain == name.as_str()) else { return Ok(losses) };

    // The node's `archive.retention_days` is not known here, so any change from or to it may shorten the retention.
    let max_age = match (old.retention_days, new_days) {
        (Some(old_days @ 1..), Some(days)) if days >= old_days => None,
        (_, Some(days)) => Some(format!("{days} days")),
        (Some(_), None) if input.reset_retention => Some("archive.retention_days".to_owned()),
        (_, None) => None,
    };
    if let Some(max_age) = max_age {
        let note = format!("Archived messages that are older than {max_age} are deleted in the background.");
        losses.add_deferred(pass, Losses::of("domains' older archived messages", old.domain.clone()), note);
    }

    if isolates && !old.isolated {
        let note = "Isolation ends the subscriptions with users of other domains.".to_owned();
        losses.add_deferred(pass, Losses::of("domains' external subscriptions", old.domain), note);
    }
    Ok(losses)
}

fn store(
    input: &PutDomain,
    is_new: bool,
    common: &CommonOptions,
    pass: Pass,
) -> anyhow::Result<Outcome<Value>> {
    let mut node = common.open()?;
    let predicted = side_effects(&mut node, input, pass);
    if pass == Pass::Preview {
        return Ok(Outcome { fields: json!({"changed": false}), summary: String::new(), losses: predicted? });
    }

    let change = node.run(input)?;
    let name = &change.domain.domain;
    ensure!(change.created || !is_new, "{name} has already been added; `althing domain change` changes it");

    note_unanswered(change.unanswered);
    if !change.domain.has_certificate {
        note(format!(
            "no certificate covers {name}, so clients will refuse it: add one to tls.certificates, and \
             reload"
        ));
    }
    if is_new {
        note(format!("{name} needs DNS records; `althing check` tests them and names the missing ones"));
    }

    let result = match change.changed {
        true if is_new => "added",
        true => "changed",
        false => "unchanged",
    };
    let mut losses = Losses::default();
    if let Some(predicted) = losses.tolerate("the affected data", predicted) {
        losses.merge(predicted);
    }
    Ok(Outcome { fields: to_value(&change)?, summary: format!("{name}: {result}"), losses })
}

fn own_settings(args: OwnSettingsArgs) -> anyhow::Result<()> {
    let OwnSettingsArgs { domain, values: pairs, reset, common } = args;
    if pairs.is_empty() && reset.is_empty() {
        let found = common.open()?.run(&GetDomainSettings { domain })?;
        return common.format.print(&found, || settings_table(&found.settings));
    }

    let mut values = OwnSettings::new();
    for pair in &pairs {
        let (name, value) = pair
            .split_once('=')
            .with_context(|| format!("\"{pair}\" has no value: write NAME=VALUE, such as max_accounts=50"))?;
        let value = match name.split('_').any(|word| word == "bytes") {
            true => parse_bytes(value).with_context(|| format!("{name} cannot be \"{value}\""))?.to_string(),
            false => value.to_owned(),
        };
        ensure!(values.insert(name.to_owned(), value).is_none(), "{name} is given twice");
    }

    let input = PutDomainSettings::from_text(&domain, &values, reset)?;
    let change = common.open()?.run(&input)?;

    note_unanswered(change.unanswered);
    for DomainSetting { name, value, own_value, .. } in &change.settings {
        if own_value.as_ref().is_some_and(|own| own != value) {
            let limit = if name == "federation" { "federation.enabled" } else { "the upload quota" };
            note(format!("{name} is {value} in effect, because of {limit}"));
        }
    }
    common.format.print(&change, || settings_table(&change.settings))
}

fn settings_table(settings: &[DomainSetting]) -> String {
    let rows = settings.iter().map(|setting| {
        let own = setting.own_value.as_deref().unwrap_or("-").to_owned();
        vec![setting.name.clone(), setting.value.clone(), own, setting.server_value.clone()]
    });
    table(&["SETTING", "IN EFFECT", "DOMAIN", "SERVER"], rows)
}

fn remove(args: RemoveArgs) -> anyhow::Result<()> {
    let RemoveArgs { domain, purge, safeguards, common, .. } = &args;
    if *purge {
        let action = format!("Remove {domain} and permanently delete its data");
        return safeguards
            .run(common.config_file(), common.format, &action, &|pass| purge_domain(&args, pass));
    }
    ensure!(!safeguards.dry_run, "--dry-run needs --purge: without that, the command deletes no data");
    let removal = run_removal(&mut common.open()?, &args)?;
    common.format.print(&removal, || match removal.kept.is_empty() {
        true => format!("{domain}: removed"),
        false => format!("{domain}: removed; kept until it is added again: {}", removal.kept.join(", ")),
    })
}

fn purge_domain(args: &RemoveArgs, pass: Pass) -> anyhow::Result<Outcome<DomainRemoval>> {
    let mut node = args.common.open()?;
    let mut losses = Losses::default();
    let listed = node.list(&PreviewDomainPurge { domain: args.domain.clone(), after: None });
    let (items, fields) = match pass {
        Pass::Preview => (listed?, DomainRemoval { kept: Vec::new(), unanswered: 0, waiting_for: None }),
        Pass::Real => {
            (losses.tolerate("the domain's data", listed).unwrap_or_default(), run_removal(&mut node, args)?)
        }
    };
    losses.add_name("domains", args.domain.clone());
    for item in items {
        losses.add_name(&item.kind, item.name);
    }
    Ok(Outcome { fields, summary: format!("{}: removed", args.domain), losses })
}

fn run_removal(node: &mut Connection, args: &RemoveArgs) -> anyhow::Result<DomainRemoval> {
    let input = RemoveDomain { domain: args.domain.clone(), keep_data: args.keep_data, purge: args.purge };
    let mut progress = Progress::default();
    let removal = loop {
        let removal = node.run(&input)?;
        let Some(work) = &removal.waiting_for else { break removal };
        progress.report(|| format!("waiting for {work}"));
    };
    drop(progress);
    note_unanswered(removal.unanswered);
    Ok(removal)
}

/// Looks up the value of a list's `--domain`, so that a typing error does not look like an empty list.
pub(super) fn find(node: &mut Connection, name: Option<&str>) -> anyhow::Result<Option<Domain>> {
    let Some(text) = name else { return Ok(None) };
    let unknown = || format!("{text} is not a domain of this server; `althing domain list` shows them");
    let name = DomainPart::new(text).ok().with_context(unknown)?;
    let domains = node.list(&ListDomains { after: None, limit: Limit::default() })?;
    domains.into_iter().find(|domain| domain.domain == name.as_str()).with_context(unknown).map(Some)
}

/// Whether an API key or a plug-in that is limited to `domains` applies to the domain that a list is limited to.
pub(super) fn applies_to(domains: &[String], only: Option<&Domain>) -> bool {
    only.is_none_or(|only| domains.is_empty() || domains.contains(&only.domain))
}

fn note_unanswered(nodes: usize) {
    if nodes > 0 {
        note(format!("{nodes} nodes did not respond; they will read the change from the store"));
    }
}

fn list(CommonOptions { node_options, format }: CommonOptions) -> anyhow::Result<()> {
    let domains = node_options.open()?.list(&ListDomains { after: None, limit: Limit::default() })?;
    if format.json {
        return print_json_lines(&domains);
    }
    let head = ["DOMAIN", "STATE", "ROOMS", "PUBSUB", "UPLOAD", "RETENTION", "ADMINISTRATORS"];
    print_line(table(&head, domains.iter().map(row)).trim_end())?;
    for domain in &domains {
        if let Some(problem) = &domain.problem {
            note(format!("{}: {problem}", domain.domain));
        }
    }
    Ok(())
}

fn row(domain: &Domain) -> Vec<String> {
    let state = match domain.state {
        DomainState::Configured => "configured",
        DomainState::Added => "added",
        DomainState::Removed => "removed",
        DomainState::Refused => "refused",
    };
    let retention = match domain.retention_days {
        None => "default".to_owned(),
        Some(0) => "unlimited".to_owned(),
        Some(days) => format!("{days}d"),
    };
    let state = if domain.isolated { format!("{state},isolated") } else { state.to_owned() };
    let mut row = vec![domain.domain.clone(), state];
    let services = [&domain.rooms, &domain.pubsub, &domain.upload];
    row.extend(services.map(|address| address.as_deref().unwrap_or("-").to_owned()));
    row.extend([retention, if domain.admins.is_empty() { "-".to_owned() } else { domain.admins.join(",") }]);
    row
}
