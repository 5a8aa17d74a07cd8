//! `althing restore --user` and `--room`: unpacks a backup into a temporary store, exports each account or room from it, and imports
//! that into the running server. `docs/operators/restore.md` is the manual.

use std::collections::HashMap;
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use tokio::runtime::{Builder, Runtime};

use althing_base::config::Config;
use althing_moving::model::{Origin, Position};
use althing_moving::readers::{self, Options};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_storage::embedded::backup::LARGE_PART_BYTES;
use althing_storage::embedded::backup::selection::ArchiveFilter;
use althing_storage::format::LADDER;
use althing_storage::{
    BeginRestore, EmbeddedOptions, FinishRestore, GetBindings, GetImportState, GetRoomTombstone, ImportMark,
    ImportState, ListDeletions, ListImportMarks, ListRoomsOfUser, RestoreRows, Storage, import_digest,
};

use crate::backup::Backup;
use crate::export::write_for_restore;
use crate::loader::{ImportOptions, Loader, Restoration, erasure_since, is_completion};
use crate::observer::{Observer, TimeLeft};
use crate::pipeline::read_ahead;
use crate::report::Finished;
use crate::server::LocalStore;
use crate::settings::ImportSettings;
use crate::store::Store;

/// The temporary store leaves this much space free beyond `storage.reserve_mib`, since the server may use the same disk.
const MARGIN_BYTES: u64 = 256 << 20;

/// A deleted account or a destroyed room.
pub enum RestoreTarget {
    /// An account.
    User(BareJid),
    /// A room.
    Room(BareJid),
}

/// The targets and options of a restore.
pub struct RestoreOptions {
    /// What is restored, in this order.
    pub targets: Vec<RestoreTarget>,
    /// Whether the user is restored although they were erased after the backup.
    pub undo_erasure: bool,
    /// Whether the user becomes a member of their private rooms again.
    pub rejoin_rooms: bool,
    /// Whether uploaded files are left out.
    pub no_files: bool,
    /// The folder in which the backup is unpacked.
    pub temporary_parent: PathBuf,
    /// The disk space that the server needs to stay free.
    pub reserve_bytes: u64,
}

/// Restores users or rooms, one after the other, and passes each result to `on_result`. An error there, or of this function itself
/// before the first result, means that the target has not changed. It calls `connect` after unpacking, because a node closes idle
/// connections.
pub fn restore(
    file: &mut Backup<'_>,
    args: &RestoreOptions,
    connect: &dyn Fn(&RestoreTarget) -> anyhow::Result<Store>,
    observer: Observer,
    on_result: &mut dyn FnMut(&RestoreTarget, anyhow::Result<Finished>),
) -> anyhow::Result<()> {
    let parent = &args.temporary_parent;
    let failed = || format!("the backup cannot be unpacked in {}; TMPDIR sets this folder", parent.display());
    let folder = tempfile::Builder::new()
        .prefix("althing-restore-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .with_context(failed)?;

    let config = Config::default();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let reserve_bytes = args.reserve_bytes.saturating_add(MARGIN_BYTES);
    let options = EmbeddedOptions { reserve_bytes, ..EmbeddedOptions::default() };
    let storage =
        runtime.block_on(async { Storage::open_embedded(folder.path(), options) }).with_context(failed)?;

    let unpacked = unpack(file, &args.targets, &storage, &runtime, observer).with_context(failed);
    let finished = unpacked.and_then(|()| {
        let settings = ImportSettings::of(&config);
        let runtime = runtime.handle().clone();
        let mut backup =
            Store::new(Box::new(LocalStore { storage: storage.clone(), settings, runtime }), observer)?;
        let export = folder.path().join("data.xml");
        for target in &args.targets {
            let server = connect(target);
            on_result(
                target,
                server.and_then(|server| transfer(args, target, file, &mut backup, server, &export)),
            );
        }
        Ok(())
    });

    let closed = runtime.block_on(storage.close()).map_err(anyhow::Error::from);
    finished.and(closed)
}

/// Writes the rows of a backup to an empty store, without the archives that `targets` do not need.
fn unpack(
    file: &mut Backup<'_>,
    targets: &[RestoreTarget],
    storage: &Storage,
    runtime: &Runtime,
    observer: Observer,
) -> anyhow::Result<()> {
    let Backup { head, rows: total_rows, .. } = *file;
    let step = LADDER
        .find(head.format)
        .with_context(|| format!("release {} made it, and this one cannot read its rows", head.release))?;
    let owners =
        targets.iter().map(|(RestoreTarget::User(owner) | RestoreTarget::Room(owner))| owner.clone());
    let mut filter = ArchiveFilter::new(&Vec::from_iter(owners));

    let id = 1;
    runtime.block_on(storage.run(BeginRestore { id }))?;
    runtime.block_on(storage.engine.raise_format(step))?;

    let mut progress = (observer.on_step)();
    let time = TimeLeft::begin();
    read_ahead(
        |send| {
            let mut reader = file.reader()?;
            while let Some(parts) = reader.next_parts(LARGE_PART_BYTES)? {
                for part in parts {
                    send((filter.select(&part).map_err(anyhow::Error::msg)?, reader.totals().rows))?;
                }
            }
            Ok(())
        },
        |(rows, read)| {
            if let Some(rows) = rows {
                runtime.block_on(storage.run(RestoreRows { id, rows }))?;
            }
            progress(&|| format!("unpacking: {read} of {total_rows} rows{}", time.suffix(read, total_rows)));
            Ok(())
        },
    )?;

    runtime.block_on(storage.run(FinishRestore { id }))?;
    Ok(())
}

/// Exports from `backup` to the file `export`, and imports that.
fn transfer(
    args: &RestoreOptions,
    target: &RestoreTarget,
    file: &mut Backup<'_>,
    backup: &mut Store,
    mut server: Store,
    export: &Path,
) -> anyhow::Result<Finished> {
    let source = import_digest(&["backup".as_bytes(), file.head.made.as_bytes(), file.head.node.as_bytes()]);
    let mut comparison = Comparison { backup: &mut *backup, server: &mut server, source };
    let (user, rooms) = match target {
        RestoreTarget::User(user) => {
            comparison.check_user(user, args.undo_erasure).context("nothing was changed")?;
            (Some(user), comparison.rooms_deleted_with(user)?)
        }
        RestoreTarget::Room(room) => {
            comparison.check_room(room).context("nothing was changed")?;
            (None, vec![room.clone()])
        }
    };

    write_for_restore(backup, &mut File::create(export)?, user, &rooms)?;
    let mut records = readers::open(export, &Options::default(), &mut |_, _| {})?;
    let only = user.into_iter().cloned().chain(rooms).collect();
    let options = ImportOptions { only, skip_expired: true, ..ImportOptions::default() };

    let origin = Origin { file: file.path.into(), position: Position::Whole };
    let restoration = Restoration { backup, origin, erased: HashMap::new() };
    let mut loader = Loader::new(server, &options, records.coverage()).restoring(restoration, source);
    let is_complete = records.read(&mut loader).is_ok();
    if is_complete && let Some(user) = user {
        loader.complete_user(user, args.rejoin_rooms, (!args.no_files).then_some(file));
    }

    let (report, outcome) = loader.finish(is_complete);
    let outcome = outcome.context("the restore is not complete: run the same command again to resume it");
    Ok(Finished { report, outcome })
}

/// Decides what may be restored, by comparing the backup with the server.
struct Comparison<'a> {
    backup: &'a mut Store,
    server: &'a mut Store,
    /// Identifies the backup in the marks of imports.
    source: u64,
}

impl Comparison<'_> {
    fn check_user(&mut self, user: &BareJid, undoes_erasure: bool) -> anyhow::Result<()> {
        let is_deleted = self.backup.ask(ListDeletions)?.contains(user);
        let earlier = match self.backup.holder(user)? {
            Some(earlier) if !is_deleted => earlier,
            _ => bail!(
                "the backup has no account {user}: use one that was made before the deletion, or --at for continuous backups"
            ),
        };

        self.server.wait_for_deletion(user)?;
        if let Some(current) = self.server.holder(user)? {
            if current.id == earlier.id && self.is_resumable(user, false)? {
                return Ok(());
            }
            ensure!(
                current == earlier,
                "{user} belongs to another account now, which may be someone else's. If it is the same person, \
                 delete the new account first"
            );
            bail!("{user} exists. To replace the account with its state in the backup, delete it first");
        }

        let bindings = self.backup.ask(GetBindings { user: user.clone() })?;
        if let Some(other) = self.server.other_account(user, &bindings)? {
            bail!("the person behind {user} now has the account {other}: delete that one first");
        }
        if let Some(time) = erasure_since(self.backup, self.server, user)? {
            ensure!(
                undoes_erasure,
                "{user} was erased at {}, and a restore would bring back the erased data. If the erasure was a \
                 mistake, add --undo-erasure",
                time.to_xep0082()
            );
        }
        Ok(())
    }

    fn check_room(&mut self, room: &BareJid) -> anyhow::Result<()> {
        ensure!(
            self.server.settings.room_domains.iter().any(|domain| domain == room.domain().as_str()),
            "{room} is not a room address of this server: `althing domain list` shows where rooms are"
        );
        let Some(earlier) = self.backup.room_settings(room)? else {
            bail!(
                "the backup has no room {room}: use one that was made before the room was destroyed, or --at for continuous backups"
            );
        };
        let Some(current) = self.server.room_settings(room)? else { return Ok(()) };
        ensure!(
            current.secret == earlier.secret,
            "another room has the address {room} now. To replace it, destroy it first"
        );
        ensure!(
            self.is_resumable(room, true)?,
            "{room} exists. To replace the room with its state in the backup, destroy it first"
        );
        Ok(())
    }

    /// The rooms that have ended with the account of their only member. A room that was destroyed on purpose has a tombstone.
    fn rooms_deleted_with(&mut self, user: &BareJid) -> anyhow::Result<Vec<BareJid>> {
        let mut rooms = Vec::new();
        for room in self.backup.list(ListRoomsOfUser { user: user.clone(), after: None })? {
            let members = self.backup.room_members(&room)?;
            let members = members.iter().filter(|it| it.affiliation >= Affiliation::Member);
            let is_only_member = members.map(|it| &it.user).eq([user]);
            if !is_only_member
                || !self.backup.room_settings(&room)?.is_some_and(|settings| settings.is_persistent)
            {
                continue;
            }
            let is_wanted = match self.server.room_settings(&room)? {
                Some(_) => self.server.holder(user)?.is_some() && self.is_resumable(&room, true)?,
                None => self.server.ask(GetRoomTombstone { room: room.clone() })?.is_none(),
            };
            rooms.extend(is_wanted.then_some(room));
        }
        Ok(rooms)
    }

    /// Whether the account or room on the server comes from this backup, and may be incomplete.
    fn is_resumable(&mut self, owner: &BareJid, is_room: bool) -> anyhow::Result<bool> {
        let state = self.server.ask(GetImportState { owner: owner.clone(), is_room })?;
        let marks = self.server.list(ListImportMarks { owner: owner.clone(), is_room, after: None })?;
        let is_own = |mark: &ImportMark| mark.source == self.source && (is_room || !is_completion(mark));
        Ok(state == ImportState::Imported && marks.iter().all(|(_, mark)| mark.as_ref().is_some_and(is_own)))
    }
}
