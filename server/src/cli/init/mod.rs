//! `althing init`: sets up a new server: its configuration, its data directory and its administrator.

mod certificates;
mod comparison;
mod disk;
mod next_steps;
mod plan;
mod previous;
mod recovery;

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;

use althing_base::config::Config;
use althing_proto::jid;
use althing_proto::sasl::Secret;
use althing_services::backup::space::would_store_uploads_twice;

use super::account_access::AccountAccess;
use super::backup::number;
use super::connection::Connection;
use super::console::Format;
use super::node_user::{NodeUser, create_dir, create_shared_dir, directory_of, share};
use super::restore::{AccessArgs, At, Verified, parse_at};
use super::user::read_password;
use super::{ConfigFile, calls, check_config, mode};
use comparison::Comparison;
use plan::Plan;
use previous::Previous;
use recovery::Recovery;

/// Maximum length of the answer to a question, in bytes.
const ANSWER_BYTES: u64 = 100;

/// Arguments of `althing init`.
#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// The domain in user addresses: example.org for alice@example.org
    #[arg(required_unless_present_any = ["restore", "from", "if_missing"])]
    domain: Option<String>,
    /// Translate this ejabberd.yml or prosody.cfg.lua, compare both servers' rules, and list what cannot be carried over. Its certificates are kept, unless
    /// --certificate or --accept-terms is given
    #[arg(long, value_name = "FILE", conflicts_with_all = ["domain", "restore"])]
    from: Option<PathBuf>,
    /// Restore the data, domains, administrators and restrictions from this backup, or from the newest one in a folder or s3://BUCKET/PREFIX
    #[arg(long, value_name = "SOURCE")]
    restore: Option<PathBuf>,
    /// For continuous backups, the last point up to this time instead of the newest: 2030-01-31T15:05+01:00, a time without a zone
    /// (UTC), or an age such as 5m or 2h
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = parse_at)]
    at: Option<At>,
    /// File with the private key from age-keygen, for an encrypted backup
    #[arg(long, value_name = "FILE", requires = "restore")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    access: AccessArgs,
    /// Do not ask before the restore; by default, the command asks on a terminal, unless the old server had commands.confirm off
    #[arg(long, short, requires = "restore")]
    yes: bool,
    /// User name of the administrator [default: admin; with --from, those of the old server]
    #[arg(long, value_name = "NAME")]
    admin: Option<String>,
    /// Read the administrator's password from the first line of standard input instead of prompting
    #[arg(long)]
    password_stdin: bool,
    /// Give the administrator a random password that is not shown; `althing user passwd` sets another one
    #[arg(long, conflicts_with = "password_stdin")]
    random_password: bool,
    /// Accept the certificate authority's terms of service without prompting
    #[arg(long, conflicts_with = "certificate")]
    accept_terms: bool,
    /// Contact email address to give to the certificate authority
    #[arg(long, value_name = "ADDRESS", conflicts_with = "certificate")]
    email: Option<String>,
    /// Order certificates from this ACME directory instead of Let's Encrypt
    #[arg(long, value_name = "URL", conflicts_with = "certificate")]
    acme_directory: Option<String>,
    /// Use this PEM file with a certificate and its chain instead of ordering one
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// PEM file with the private key of --certificate
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// Directory for the data [default: /var/lib/althing]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Directory for continuous backups [default: `backups` in the data directory]
    #[arg(long, value_name = "DIR", env = "ALTHING_BACKUP_DIR")]
    backup_dir: Option<PathBuf>,
    /// Also configure coturn for audio and video calls, as `althing calls setup` does
    #[arg(long)]
    calls: bool,
    /// Public IPv4 address for calls, if this machine is behind NAT [default: the domain's address in DNS]
    #[arg(long, value_name = "ADDRESS", requires = "calls")]
    public_address: Option<Ipv4Addr>,
    /// Start in team mode: refuse OMEMO, so that history, search and bots work on all devices. `althing mode` changes it later
    #[arg(long, conflicts_with_all = ["restore", "from"])]
    team: bool,
    /// Replace an existing configuration, and keep a copy of it. Accounts and data are preserved
    #[arg(long)]
    replace: bool,
    /// Succeed without changes if the configuration already exists, so that a container can run this before each start
    #[arg(long, conflicts_with_all = ["replace", "restore", "from"])]
    if_missing: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    config: ConfigFile,
}

impl InitArgs {
    fn data_dir(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| Config::default().node.data_dir)
    }

    /// By default, it is in the data directory, because the service can write nowhere else.
    fn backup_dir(&self) -> PathBuf {
        self.backup_dir.clone().unwrap_or_else(|| self.data_dir().join("backups"))
    }
}

/// The configuration gets its name last, so the command can be repeated after any failure.
pub(super) fn init(args: &InitArgs) -> anyhow::Result<()> {
    let file = &args.config.path;
    let format = args.format;
    let exists = fs::symlink_metadata(file).is_ok();
    ensure!(!file.is_dir(), "{} is a directory; --config names the file", file.display());
    // Replacing a device such as /dev/null would break the whole machine.
    ensure!(file.is_file() || !file.exists(), "{} is not a regular file. Use another name", file.display());
    if args.if_missing {
        if exists {
            return keep_configuration(args);
        }
        ensure!(
            args.domain.is_some(),
            "{} does not exist yet, so a domain is required. With Compose, set \
             ALTHING_INIT=\"example.org --accept-terms\"",
            file.display()
        );
    }
    ensure!(
        args.replace || !exists,
        "{} exists. Edit it, or use --replace, which keeps a copy of it",
        file.display()
    );
    ensure!(
        args.restore.is_some() || args.access == AccessArgs::default(),
        "--old-access, --void-passwords and --undo-erasure need --restore"
    );
    let backup = args
        .restore
        .as_deref()
        .map(|source| {
            Verified::newest(source, args.at, args.identity.as_deref(), args.access, &args.data_dir())
        })
        .transpose()?;
    let mut previous = args.from.as_deref().map(|file| Previous::read(file, args)).transpose()?;
    let plan = Plan::new(args, backup.as_ref().map(|backup| &backup.header.head), previous.as_ref())
        .map_err(|error| Previous::explain(previous.as_ref(), error))?;
    let recovery = backup.as_ref().map(|backup| {
        Recovery::new(backup.header.settings.as_ref(), args.identity.is_some(), directory_of(file))
    });
    let mut recovery = recovery.transpose()?;
    let template = plan.configuration();
    let text = match &recovery {
        Some(recovery) => recovery.configuration(&template)?,
        None => template.clone(),
    };
    let draft = Draft::write(file, &text).with_context(|| {
        format!(
            "{} cannot be written: run the command as root, or use --config and --data-dir",
            file.display()
        )
    })?;
    if let Some(previous) = &mut previous {
        previous.write(&draft, &template, &plan.admins)?;
    }
    if let Some(recovery) = &mut recovery {
        recovery.note_problems(&draft.path);
    }
    // A missing secret must stop the server, but not the restore.
    let provisional = match recovery.as_ref().filter(|recovery| recovery.is_incomplete()) {
        Some(recovery) => Some(Draft::write(&draft.path, &recovery.provisional_configuration(&template)?)?),
        None => None,
    };
    let usable = &provisional.as_ref().unwrap_or(&draft).path;
    let config = Config::load(usable).context("these options do not produce a valid configuration")?;
    let options = calls::Options { public_address: args.public_address, ..calls::Options::default() };
    let calls = args.calls.then(|| calls::Setup::prepare(&options, &config, &draft.path)).transpose()?;
    let data_dir = &config.node.data_dir;
    create_data_dir(data_dir).with_context(|| {
        format!("{} cannot be created: run the command as root, or use --data-dir", data_dir.display())
    })?;
    let warnings = check_config::check(usable)?;
    check_config::check_as_node_user(usable)?;
    let findings = if previous.is_some() { althing_check::predict(&config)? } else { Vec::new() };
    let comparison = previous.as_ref().map(|previous| Comparison::new(previous.translation(), &config));
    if let Some((previous, comparison)) = previous.as_ref().zip(comparison.as_ref()) {
        format.comment(format_args!("{}\n", (comparison.text() + &previous.obstacles()).trim_end()))?;
    }
    if config.acme.enabled && !args.accept_terms {
        ask_for_terms(&config.acme.directory).map_err(|error| Previous::explain(previous.as_ref(), error))?;
    }
    let accounts = match backup {
        Some(mut backup) => {
            if !args.yes && config.commands.confirm {
                backup.confirm("Restore this backup")?;
            }
            backup.restore_locally(&config, false)?;
            let admins = if plan.admins.is_empty() {
                "none; set xmpp.admins".to_owned()
            } else {
                plan.admins.join(", ")
            };
            format!("restored; administrators: {admins}")
        }
        // The import would skip an account that exists.
        None if plan.admins.is_empty() => match config.xmpp.admins.join(", ").as_str() {
            "" => "administrators: none; set xmpp.admins".to_owned(),
            admins => format!("administrators: {admins}; the import creates their accounts"),
        },
        None => {
            let admin = plan.admins.first().context("there is no administrator")?;
            let is_new = add_administrator(&config, admin, args)?;
            let account = if is_new { "made" } else { "already exists and keeps its password" };
            let advice = match is_new && args.random_password {
                true => format!(". Choose its password with `althing user passwd {admin}`"),
                false => String::new(),
            };
            format!("{admin}: {account}; this is the administrator{advice}")
        }
    };
    if args.team {
        mode::start_in_team_mode(&config)?;
    }

    if let Some(calls) = &calls {
        calls.write(&config, &draft.path, format)?;
    }
    let copy = exists.then(|| keep_copy(file)).transpose()?;
    if let Some(copy) = &copy {
        format.comment(format_args!("{}: the previous configuration", copy.display()))?;
    }
    fs::rename(&draft.path, file).with_context(|| format!("{} cannot be written", file.display()))?;
    previous.iter_mut().for_each(Previous::keep_files);
    format.comment(format_args!("{}: written", file.display()))?;
    format.comment(accounts)?;
    // Existing data keeps its mode.
    if args.team {
        format.comment(mode::TEAM)?;
    } else if !exists && args.restore.is_none() {
        format.comment(format_args!("{}; see `althing help mode`", mode::PRIVATE))?;
    }
    if let Some(folder) = &config.backup.destination {
        let is_doubled = folder.starts_with(data_dir) && would_store_uploads_twice(&config);
        let cost = if is_doubled { ", so the data disk stores every upload twice" } else { "" };
        format.comment(format_args!(
            "{}: continuous backups{cost}; set backup.destination to keep them off this machine",
            folder.display()
        ))?;
    }
    for warning in &warnings {
        format.comment(format_args!("warning: {warning}"))?;
    }
    if let Some(recovery) = &recovery {
        format.comment(recovery.text().trim_end())?;
    }
    // The server works without coturn, so its next steps are printed in any case.
    let restarted = calls.as_ref().map_or(Ok(false), |calls| calls.restart_coturn(format));
    let result = json!({
        "file": file.to_string_lossy(),
        "previous_file": copy.as_deref().map(Path::to_string_lossy),
        "domains": config.xmpp.domains,
        "admins": config.xmpp.admins,
        "ports": next_steps::port_numbers(&config),
        "dns_records": previous.is_none().then(|| next_steps::records_as_json(&plan, &config)),
        "untranslated": previous.as_ref().map(|previous| previous::to_json(&previous.translation().notes)),
        "comparison": comparison.as_ref().map(Comparison::to_json),
        "obstacles": previous.as_ref().map(|previous| previous::to_json(&previous.translation().obstacles)),
        "findings": previous.is_some().then_some(&findings),
        "blocked": previous.as_ref().map(|previous| &previous.translation().blocked),
        "settings": recovery,
        "calls": calls.map(|calls| calls.to_json(matches!(restarted, Ok(true)))),
        "warnings": warnings,
    });
    let steps = match &previous {
        Some(previous) => next_steps::after_translation(previous, &findings, &config, file, exists),
        None => next_steps::text(&plan, &config, file, exists, args.calls),
    };
    format.confirm(&result, steps)?;
    restarted.map(drop)
}

/// `--if-missing` with an existing configuration. Another domain is an error, since the operator expects it to be served.
fn keep_configuration(args: &InitArgs) -> anyhow::Result<()> {
    let file = &args.config.path;
    if let Some(name) = &args.domain {
        let domains = Config::load_for_command(file)?.xmpp.domains;
        let is_served = |domain: &str| domains.iter().any(|served| served == domain);
        ensure!(
            jid::parse(name).is_ok_and(|address| is_served(address.domain().as_str())),
            "{} is for {}, not {name}. A domain cannot be renamed: add one with `althing domain add`, or start \
             over with a new configuration and data directory",
            file.display(),
            domains.join(", ")
        );
    }
    let result = json!({ "file": file.to_string_lossy(), "unchanged": true });
    args.format.confirm(&result, format_args!("{}: already exists; nothing was changed", file.display()))
}

/// A configuration under a temporary name. Dropping it removes the file.
struct Draft {
    path: PathBuf,
}

impl Draft {
    fn write(file: &Path, text: &str) -> io::Result<Self> {
        let dir = directory_of(file);
        if let Some(service) = NodeUser::of_service()
            && !dir.exists()
        {
            create_shared_dir(directory_of(dir))?;
            service.permit_reading(&create_dir(dir, 0o750)?)?;
        } else {
            create_shared_dir(dir)?;
        }

        let draft = Draft { path: with_suffix(file, ".draft") };
        // Ctrl-C at a prompt leaves a draft behind. If it cannot be removed, it cannot be created either.
        let _ = fs::remove_file(&draft.path);
        // It has no secrets, and the user of the node may be in none of root's groups.
        let mut out = OpenOptions::new().write(true).create_new(true).mode(0o644).open(&draft.path)?;
        share(&out, &draft.path)?;
        out.write_all(text.as_bytes())?;
        out.sync_all()?;
        Ok(draft)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After a success, it has another name.
        let _ = fs::remove_file(&self.path);
    }
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Gives the file a second name that no other file has, and returns it.
pub(super) fn keep_copy(file: &Path) -> anyhow::Result<PathBuf> {
    let mut names = (1..=u16::MAX).map(|number| with_suffix(file, &format!(".old{number}")));
    let copy = names.find(|name| fs::symlink_metadata(name).is_err()).context("there are too many copies")?;
    fs::hard_link(file, &copy).with_context(|| format!("{} cannot be written", copy.display()))?;
    Ok(copy)
}

/// A new data directory belongs to the service, if there is one.
fn create_data_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    create_shared_dir(directory_of(dir))?;
    let created = create_dir(dir, 0o700)?;
    share(&created, dir)?;
    match NodeUser::of_service() {
        // The service may be unable to reach the place. Then root runs the node, or the owner of the parent directory.
        Some(service) if service.run(|| Ok(fs::metadata(dir)?)).is_ok() => service.take(&created),
        _ => Ok(()),
    }
}

/// RFC 8555 §7.3: a person has to agree to the terms.
fn ask_for_terms(directory: &str) -> anyhow::Result<()> {
    let terms = match directory.contains(".letsencrypt.org/") {
        true => "the terms of Let's Encrypt (https://letsencrypt.org/repository/)".to_owned(),
        false => format!("the terms of the CA at {directory}"),
    };
    let otherwise = "or supply your own certificate with --certificate and --key";
    if !io::stdin().is_terminal() {
        bail!("to get a certificate, accept {terms} with --accept-terms, {otherwise}");
    }
    write!(io::stderr(), "The server gets its certificate automatically. Do you accept {terms}? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().lock().take(ANSWER_BYTES).read_line(&mut answer).context("the answer cannot be read")?;
    let is_accepted = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    ensure!(is_accepted, "no configuration was written: accept the terms, {otherwise}");
    Ok(())
}

/// Returns `false` if the account exists. It is not changed then, and no password is asked for.
fn add_administrator(config: &Config, admin: &str, args: &InitArgs) -> anyhow::Result<bool> {
    Connection::with(Box::pin(AccountAccess::by(config)), |accounts| {
        if !accounts.usage(admin)?.is_empty() {
            return Ok(false);
        }
        if args.random_password {
            let password = format!("{:016x}{:016x}{:016x}", number()?, number()?, number()?);
            return accounts.add(admin, Secret::new(password));
        }
        if !args.password_stdin && io::stdin().is_terminal() {
            writeln!(io::stderr(), "Choose a password for the administrator, {admin}.")?;
        }
        accounts.add(admin, Secret::new(read_password(args.password_stdin)?))
    })
}
