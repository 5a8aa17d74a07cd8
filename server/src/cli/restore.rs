//! `althing restore`: restores a backup, either completely or not at all.

mod at;
mod loading;
mod point;
mod preview;
mod refusals;
mod restrictions;
mod rollback;

use std::collections::HashSet;
use std::fs::OpenOptions;
use std::io::{IsTerminal as _, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::control::AdminClient;
use althing_admin::control::restore::check_fit;
use althing_admin::operations::keys::ListKeys;
use althing_admin::operations::plugins::ListPlugins;
use althing_admin::operations::values::Limit;
use althing_base::config::{Config, read_text};
use althing_plugins::missing_secrets_fix;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_services::backup::destination::{Input, newest_backup, open_backup};
use althing_services::backup::encryption::{self, Keys};
use althing_services::backup::failure::Failure;
use althing_services::backup::file::{Head, Header, Reader, Totals};
use althing_services::backup::repository::{MissingFile, Point};
use althing_services::backup::settings::Settings;
use althing_services::backup::writing::uploaded_files;
use althing_storage::refusals::{Amendments, RefusalKind};
use althing_transfer::{Backup, TimeLeft};

use super::account_access::AccountAccess;
use super::backup::{Progress, counted, credentials_file, note, number, settings_of, share};
use super::connection::Connection;
use super::console::Format;
use super::destruction::{ask, needs_confirmation};
use super::node_user::as_node_user;
use super::permanent::permanent;
use super::{NodeOptions, block_on};
pub(super) use at::{At, parse_at};
use point::OpenPoint;
pub(super) use refusals::AccessArgs;
use refusals::{Comparison, ComparisonJson};
use rollback::Rollback;

/// Arguments of `althing restore`.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) node_options: NodeOptions,
    /// Only verify the backup and its key, and show what a restore would do; needs no running node
    #[arg(long)]
    check: bool,
    /// Replace the data of a stopped single server; the old data is kept under a new name in the data directory
    #[arg(long, conflicts_with_all = ["check", "user", "room"])]
    rollback: bool,
    /// Do not ask for confirmation; by default, the command asks on a terminal. With commands.confirm = false, only --rollback asks
    #[arg(long, short)]
    yes: bool,
    /// For continuous backups, the last point up to this time instead of the newest: 2030-01-31T15:05+01:00, a time without a zone
    /// (UTC), or an age such as 5m or 2h
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    at: Option<At>,
    /// Only bring back this deleted account, into a running server; can be repeated
    #[arg(long, value_name = "JID", value_parser = BareJid::new, conflicts_with_all = ["check", "room", "old_access", "void_passwords"])]
    pub(super) user: Vec<BareJid>,
    /// Only bring back this destroyed room, into a running server; can be repeated
    #[arg(long, value_name = "JID", value_parser = BareJid::new, conflicts_with_all = ["check", "old_access", "void_passwords", "undo_erasure"])]
    pub(super) room: Vec<BareJid>,
    /// Make the users members of their private rooms again; by default, these rooms are only listed
    #[arg(long, requires = "user")]
    pub(super) rejoin_rooms: bool,
    #[command(flatten)]
    pub(super) access: AccessArgs,
    /// Exclude uploaded files
    #[arg(long)]
    pub(super) no_files: bool,
    /// File with the private key from age-keygen, for an encrypted backup
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    pub(super) format: Format,
    /// A backup file; "-": standard input. The folder or s3://BUCKET/PREFIX of continuous backups, or one of their chains.
    /// s3://BUCKET/PREFIX/NAME: an object in a bucket; without NAME, the single-file backups there are listed.
    /// With --check, --rollback, --user and --room, the default is backup.destination
    #[arg(value_name = "LOCATION", required_unless_present_any = ["check", "rollback", "user", "room"])]
    file: Option<PathBuf>,
}

impl RestoreArgs {
    fn is_whole_server(&self) -> bool {
        self.user.is_empty() && self.room.is_empty()
    }

    fn location(&self) -> anyhow::Result<PathBuf> {
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let config = Config::load_for_command(&self.node_options.config.path)?;
        config.backup.destination.context("backup.destination is not set, so name the location of the backup")
    }
}

/// The output with `--json` for a complete backup.
#[derive(Serialize)]
struct Checked<'a> {
    #[serde(flatten)]
    header: &'a Header,
    #[serde(flatten)]
    totals: Totals,
    /// The names of the restored API keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    api_keys: Option<Vec<String>>,
    /// The uploaded files that a repository lacks, each with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_files: Vec<&'a str>,
    /// What was refused between this point and a later one, if the two were compared.
    #[serde(flatten)]
    comparison: Option<ComparisonJson<'a>>,
    /// The folder in which a rollback has kept the old store.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_data: Option<PathBuf>,
}

/// Reads the whole file to check it before anything is changed, and then reads it again to restore it.
pub(super) fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    if args.check {
        return check(args);
    }
    if args.rollback {
        return roll_back(args);
    }

    // Verification can take hours, so a mistake in the configuration is reported first.
    let options = &args.node_options;
    if matches!(is_stopped(options), Ok(true)) {
        Config::load(&options.config.path)?;
    }
    let mut backup = verify(args)?;
    backup.show_preview();

    let config = if is_stopped(options)? { Some(Config::load(&options.config.path)?) } else { None };
    let settings = match &config {
        Some(config) => Settings::of(config),
        None => settings_of(&mut options.open()?)?,
    };
    restrictions::name_differences(backup.header.settings.as_ref(), settings.as_ref());
    if !args.yes && needs_confirmation(&options.config.path) {
        backup.confirm("Restore this backup")?;
    }

    // This is a new connection, because the node would close one that is idle during the question.
    let api_keys = match &config {
        Some(config) => backup.restore_locally(config, args.no_files)?,
        None => backup.load(&mut options.open()?, args.no_files)?,
    };
    note(if config.is_some() { "restored: start the server" } else { "restored: the server is ready" });
    if args.format.json {
        args.format.print(&backup.to_json(api_keys), String::new)?;
    }
    Ok(())
}

fn check(args: &RestoreArgs) -> anyhow::Result<()> {
    let backup = verify(args)?;
    args.format.print(&backup.to_json(None), || backup.describe())?;
    backup.describe_time().iter().for_each(note);
    // A routine check of the newest backup restores nothing, so it needs no warning about later changes.
    if backup.comparison.has_later_point() {
        backup.comparison.describe().iter().for_each(note);
    }

    // There may be no configuration, or one for another server, so this is only a warning.
    if let Ok(config) = Config::load_for_command(&args.node_options.config.path)
        && let Err(error) = check_fit(&backup.header.head, &config)
    {
        note(format_args!("warning: this server would refuse the restore: {error:#}"));
    }

    // A file that the server could not read is no fault of the repository, as with a single-file backup.
    let damaged = backup.missing_files.iter().filter(|file| file.is_damage).count() as u64;
    if damaged > 0 {
        return Err(permanent(anyhow!(
            "the repository is damaged: a restore would lack {}",
            uploaded_files(damaged)
        )));
    }
    Ok(())
}

fn roll_back(args: &RestoreArgs) -> anyhow::Result<()> {
    let rollback = Rollback::prepare(&args.node_options)?;
    let mut backup = verify(args)?;
    backup.show_preview();
    restrictions::name_differences(backup.header.settings.as_ref(), Settings::of(&rollback.config).as_ref());
    if !args.yes {
        backup.confirm("Roll the server back to this point")?;
    }

    let mut api_keys = None;
    let old_data = rollback.run(&mut |config| {
        api_keys = backup.restore_locally(config, args.no_files)?;
        Ok(())
    })?;

    if let Some(folder) = &old_data {
        note(format_args!("the old data is in {}: delete it once you no longer need it", folder.display()));
    }
    note("rolled back: start the server");
    if args.format.json {
        args.format.print(&Checked { old_data, ..backup.to_json(api_keys) }, String::new)?;
    }
    Ok(())
}

fn is_stopped(options: &NodeOptions) -> anyhow::Result<bool> {
    Ok(options.is_local()
        && block_on(AdminClient::connect(&Config::data_dir(&options.config.path)?))?.is_none())
}

/// Opens the backup, and reads it to its end.
pub(super) fn verify(args: &RestoreArgs) -> anyhow::Result<Verified> {
    let location = args.location().map_err(permanent)?;
    let keys = read_identity(args.identity.as_deref()).map_err(permanent)?;

    // Backups never change, so only an outage of their folder or bucket is worth a retry.
    open(args, &location, keys).with_context(|| refused(&location)).map_err(|error| {
        match Failure::of(&error) {
            Some(Failure::Temporary) => error,
            _ => permanent(error),
        }
    })
}

fn open(args: &RestoreArgs, path: &Path, keys: Keys) -> anyhow::Result<Verified> {
    if path.as_os_str() == "-" {
        ensure!(args.at.is_none(), point::NO_REPOSITORY);
        return Verified::read(path, from_input(args)?, keys, Comparison::without_later_point(args.access)?);
    }
    let credentials = credentials_file(&args.node_options.config.path);
    let Some(point) = point::find(path, args.at, credentials.as_deref())? else {
        return Verified::read(
            path,
            open_backup(path, credentials.as_deref())?,
            keys,
            Comparison::without_later_point(args.access)?,
        );
    };

    // A container may be able to write only to the data directory, even if its server runs elsewhere.
    let folders = [spool_folder(args), Config::data_dir(&args.node_options.config.path)];
    let request = PointRequest {
        path,
        at: args.at,
        // Uploaded files belong to users, not to rooms.
        has_files: !args.no_files && args.room.is_empty(),
        is_whole_server: args.is_whole_server(),
        access: args.access,
        folders: folders.into_iter().flatten().collect(),
    };
    let backup = Verified::read_point(point, keys, request)?;

    if let Some(point) = &backup.point
        && !args.is_whole_server()
    {
        // Only the same point continues an import, and the newest one changes every minute.
        note(format_args!("if this restore is interrupted, resume it with --at {}", point.time.to_xep0082()));
    }
    Ok(backup)
}

/// How a point was selected, and what is needed of it.
struct PointRequest<'a> {
    /// The repository or the chain.
    path: &'a Path,
    at: Option<At>,
    has_files: bool,
    is_whole_server: bool,
    access: AccessArgs,
    /// The candidates for temporary files.
    folders: Vec<PathBuf>,
}

fn read_identity(file: Option<&Path>) -> anyhow::Result<Keys> {
    let Some(file) = file else { return Ok(Keys::default()) };
    // The argument is not quoted, because it may be the key itself.
    let text = read_text(file).context("the --identity file cannot be read")?;
    Keys::parse(&text)
        .context("the --identity file must contain a private key from age-keygen (AGE-SECRET-KEY-...)")
}

/// A backup that was read to its end without an error.
pub(super) struct Verified {
    path: PathBuf,
    at: Option<At>,
    input: Box<dyn Input>,
    keys: Keys,
    pub(super) header: Header,
    pub(super) totals: Totals,
    /// `None` for a single-file backup.
    point: Option<OpenPoint>,
    /// The uploaded files that the operator knows to be missing.
    missing_files: Vec<MissingFile>,
    comparison: Comparison,
}

impl Verified {
    /// Verifies `source`. If it is a folder or a prefix, that is its newest backup, or the last point up to `at`. The new server's
    /// `data_dir` need not exist.
    pub(super) fn newest(
        source: &Path,
        at: Option<At>,
        identity: Option<&Path>,
        access: AccessArgs,
        data_dir: &Path,
    ) -> anyhow::Result<Self> {
        let keys = read_identity(identity)?;
        if let Some(point) = point::find(source, at, None).with_context(|| refused(source))? {
            let data_dir = std::path::absolute(data_dir)?;
            let folders =
                Vec::from_iter(data_dir.ancestors().find(|folder| folder.exists()).map(Path::to_owned));
            let request =
                PointRequest { path: source, at, has_files: true, is_whole_server: true, access, folders };
            let backup = Self::read_point(point, keys, request).with_context(|| refused(source))?;
            backup.show_preview();
            return Ok(backup);
        }

        let path = newest_backup(source, None).with_context(|| refused(source))?;
        let backup = open_backup(&path, None)
            .and_then(|input| Self::read(&path, input, keys, Comparison::without_later_point(access)?))
            .with_context(|| refused(&path))?;
        backup.show_preview();
        Ok(backup)
    }

    fn read_point(point: Point, keys: Keys, request: PointRequest<'_>) -> anyhow::Result<Self> {
        let PointRequest { path, at, has_files, is_whole_server, access, folders } = request;
        let scratch = point::choose_scratch(folders);
        let is_named_chain = Path::new(&point.location()) == path;
        let comparison = if is_whole_server && (at.is_some() || is_named_chain) {
            Comparison::begin(&point, &keys, &scratch, access)?
        } else {
            Comparison::without_later_point(access)?
        };

        let (point, input) = point::open(point, keys, has_files, &scratch)?;
        let mut backup =
            Verified { at, point: Some(point), ..Self::read(path, input, Keys::default(), comparison)? };
        backup.name_missing_files();
        Ok(backup)
    }

    /// Names the uploaded files that have turned out to be missing since the last call.
    fn name_missing_files(&mut self) {
        let Some(point) = &self.point else { return };
        let missing = point.missing_files.to_vec();
        let named: HashSet<&str> = self.missing_files.iter().map(|file| file.description.as_str()).collect();
        for file in missing.iter().filter(|file| !named.contains(file.description.as_str())) {
            note(format_args!("warning: an uploaded file cannot be restored: {}", file.description));
        }
        self.missing_files = missing;
    }

    fn to_json(&self, api_keys: Option<Vec<String>>) -> Checked<'_> {
        let missing_files = self.missing_files.iter().map(|file| file.description.as_str()).collect();
        Checked {
            header: &self.header,
            totals: self.totals,
            api_keys,
            missing_files,
            comparison: self.comparison.to_json(),
            old_data: None,
        }
    }

    fn read(
        path: &Path,
        mut input: Box<dyn Input>,
        keys: Keys,
        mut comparison: Comparison,
    ) -> anyhow::Result<Self> {
        // A pipe has no size, but can be checked.
        let size = input.seek(SeekFrom::End(0)).unwrap_or(0);
        if size > 0 {
            input.rewind()?;
        }

        let mut progress = Progress::default();
        let time = TimeLeft::begin();
        let mut report = |read: u64| {
            // The size of a point is an estimate.
            let size = size.max(read);
            progress.report(|| format!("checking: {}{}", share(read, size), time.suffix(read, size)));
        };

        let (header, totals) = {
            let mut reader = Reader::open(encryption::plaintext(&mut input, &keys)?)?;
            while let Some(parts) = reader.next_rows()? {
                for rows in &parts {
                    comparison.add_rows(rows)?;
                }
                report(reader.totals().bytes);
            }
            while reader.next_piece()?.is_some() {
                report(reader.totals().bytes);
            }
            (reader.header().clone(), reader.totals())
        };

        Ok(Verified {
            path: path.to_owned(),
            at: None,
            input,
            keys,
            header,
            totals,
            point: None,
            missing_files: Vec::new(),
            comparison: comparison.finish()?,
        })
    }

    /// The backup for the restore of one user or room.
    pub(super) fn as_backup(&mut self) -> Backup<'_> {
        Backup {
            path: &self.path,
            input: &mut *self.input,
            keys: &self.keys,
            head: &self.header.head,
            rows: self.totals.rows,
        }
    }

    pub(super) fn describe(&self) -> String {
        let Head { domains, made, node, .. } = &self.header.head;
        format!(
            "{}: of {}, made at {made} by {node}; {}",
            self.point
                .as_ref()
                .map_or_else(|| self.path.display().to_string(), |point| point.location.clone()),
            domains.join(", "),
            counted(&self.totals)
        )
    }

    /// The lines with the local time and the age of the backup.
    pub(super) fn describe_time(&self) -> Vec<String> {
        let made = Timestamp::from_xep0082(&self.header.head.made);
        made.map_or_default(|time| preview::describe_time(time, self.at))
    }

    /// The preview of a full restore.
    fn preview(&self) -> String {
        [vec![self.describe()], self.describe_time(), self.comparison.describe()].concat().join("\n")
    }

    fn show_preview(&self) {
        note(self.preview());
    }

    /// On a terminal, fails unless the operator agrees to `action`.
    pub(super) fn confirm(&self, action: &str) -> anyhow::Result<()> {
        if !io::stdin().is_terminal() {
            return Ok(());
        }
        // The operator has not seen the preview if it was redirected.
        if io::stderr().is_terminal() { ask(action) } else { ask(&format!("{}\n{action}", self.preview())) }
    }

    /// Restores into the single server of `config`, which need not be running. The new files belong to its system user.
    pub(super) fn restore_locally(
        &mut self,
        config: &Config,
        no_files: bool,
    ) -> anyhow::Result<Option<Vec<String>>> {
        as_node_user(&config.node.data_dir, || {
            Connection::with(Box::pin(AccountAccess::by(config)), |node| self.load(node, no_files))
        })
    }

    /// Restores the backup, and names its API keys. Returns them, unless the node cannot list them.
    fn load(&mut self, node: &mut Connection, no_files: bool) -> anyhow::Result<Option<Vec<String>>> {
        let unchanged = Amendments::default();
        let amendments = self.comparison.amendments().unwrap_or(&unchanged);
        loading::load(
            node,
            &mut *self.input,
            &self.keys,
            &self.header.head,
            self.totals,
            amendments,
            no_files,
        )
        .context("the backup was not restored")?;
        if amendments.kept.0.contains_key(&RefusalKind::Erasures) {
            note("the erased users are disabled, and the running server erases them again in the background");
        }

        // The server that writes the repository may have expired files since the verification.
        self.name_missing_files();
        name_stopped_plugins(node);
        let keys = node.list(&ListKeys { after: None, limit: Limit::default() });
        let names = keys.map(|keys| Vec::from_iter(keys.into_iter().map(|key| key.name)));
        match &names {
            Ok(names) if names.is_empty() => {}
            Ok(names) => note(format_args!("restored API keys: {}", names.join(", "))),
            Err(error) => note(format_args!("the restored API keys cannot be listed: {error:#}")),
        }
        Ok(names.ok())
    }
}

/// Tells the operator which of the restored plug-ins need their secrets.
fn name_stopped_plugins(node: &mut Connection) {
    let plugins = node.list(&ListPlugins::default()).unwrap_or_else(|error| {
        note(format_args!("the restored plug-ins cannot be listed: {error:#}"));
        Vec::new()
    });
    for plugin in plugins.iter().filter(|plugin| !plugin.secrets.is_empty()) {
        let effect = if plugin.refusing { ", so everything that it hooks is refused" } else { "" };
        let fix = missing_secrets_fix(&plugin.name, &plugin.secrets);
        note(format_args!("the plug-in {} cannot run without its secrets{effect}. {fix}", plugin.name));
    }
}

fn refused(file: &Path) -> String {
    format!("{}: nothing was changed", file.display())
}

/// The folder for temporary files.
fn spool_folder(args: &RestoreArgs) -> anyhow::Result<PathBuf> {
    match &args.node_options.socket {
        Some(socket) => Ok(socket.parent().map(Path::to_owned).unwrap_or_default()),
        None if args.node_options.server.name().is_some() => Ok(std::env::temp_dir()),
        None => match Config::data_dir(&args.node_options.config.path) {
            Err(_) if args.check => Ok(std::env::temp_dir()),
            dir => dir,
        },
    }
}

/// Copies standard input to a file, because the backup is read twice. The file has no name, so no other process can open it, and
/// it is removed when this process ends.
fn from_input(args: &RestoreArgs) -> anyhow::Result<Box<dyn Input>> {
    let dir = spool_folder(args)?;
    let path = dir.join(format!("restore.{}", number()?));
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path);
    let mut file = file.with_context(|| format!("{} cannot be written", path.display()))?;
    fs::remove_file(&path)?;
    // With --socket or --check, there may be no configuration.
    let config = Config::load_for_command(&args.node_options.config.path).unwrap_or_default();
    spool(&mut io::stdin().lock(), &mut file, config.storage.reserve_bytes(), || {
        let disk = rustix::fs::statvfs(&dir)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    })?;
    file.rewind()?;
    Ok(Box::new(file))
}

/// Copies as long as `reserve_bytes` stay free, because the store accepts no data with less.
fn spool(
    from: &mut impl Read,
    to: &mut impl Write,
    reserve_bytes: u64,
    free: impl Fn() -> io::Result<u64>,
) -> anyhow::Result<()> {
    const STEP: u64 = 8 << 20;
    let mut bytes = 0;
    let mut progress = Progress::default();
    loop {
        ensure!(
            free()? >= reserve_bytes + STEP,
            "it is buffered in the node's data directory until it has been verified, and there is not enough \
             space for that: pass it as a file"
        );
        match io::copy(&mut from.by_ref().take(STEP), to)? {
            0 => return Ok(()),
            copied => bytes += copied,
        }
        progress.report(|| format!("receiving: {} MiB", bytes >> 20));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPARE: u64 = 32 << 20;

    #[test]
    fn a_backup_that_comes_by_standard_input_does_not_fill_the_disk_of_the_node() {
        let bytes = vec![7; 20 << 20];
        let mut copied = Vec::new();
        spool(&mut &bytes[..], &mut copied, SPARE, || Ok(u64::MAX)).unwrap();
        assert_eq!(copied, bytes);
        let free = std::cell::Cell::new(SPARE + (16 << 20));
        let less = || {
            free.set(free.get() - (8 << 20));
            Ok(free.get())
        };
        copied.clear();
        let refused = spool(&mut &bytes[..], &mut copied, SPARE, less).unwrap_err().to_string();
        assert!(refused.contains("not enough space"), "{refused}");
        assert_eq!(copied.len(), 8 << 20);
    }
}
