//! `althing export --personal`: a folder for the user, with the account, the user's messages in rooms, and the uploaded files.

use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use data_encoding::HEXLOWER;

use althing_modules::rooms::erasure::OccupantIds;
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_services::backup::partial::PartialFile;
use althing_storage::{
    GetAccount, GetImportState, GetTokenHistory, ImportState, RoomMessage, Upload, UploadId,
};

use super::{EXTENSION, Export, Selection, Stage, write_all};
use crate::store::Store;

/// The file with all but the uploaded files. It gets this name last.
const DATA_FILE: &str = "data.xml";

/// An uploaded file of the user.
pub(super) struct UploadedFile {
    id: UploadId,
    upload: Upload,
}

impl UploadedFile {
    /// Its place in the folder. The user has chosen the name, so it must not lead elsewhere.
    fn path(&self) -> PathBuf {
        let name = self.upload.name.replace(|c: char| c.is_control() || "/\\".contains(c), "_");
        let name = if name.chars().all(|c| c == '.') { "file" } else { &name };
        Path::new("files").join(HEXLOWER.encode(&self.id)).join(name)
    }
}

/// The time in which the name has been the user's.
#[derive(Clone, Copy)]
pub(super) struct Holding {
    /// All messages from this time on are the user's.
    since: Option<Timestamp>,
    /// The last deletion of an account with the name.
    deleted_at: Option<Timestamp>,
}

/// Tells the user's messages in a room from those of an earlier holder of the name.
pub(super) struct Author<'u> {
    pub(super) user: &'u BareJid,
    holding: Holding,
    /// The user's ids in the room, if an import may have attributed earlier messages to the user.
    imported_ids: Option<OccupantIds>,
}

impl Author<'_> {
    /// No earlier message can be the user's.
    pub(super) fn start(&self) -> Option<Timestamp> {
        let Holding { since, deleted_at } = self.holding;
        if self.imported_ids.is_some() { deleted_at.min(since) } else { since }
    }

    pub(super) fn has_written(&self, message: &RoomMessage) -> bool {
        Some(message.archived.stamp) >= self.holding.since
            || self
                .imported_ids
                .as_ref()
                .is_some_and(|ids| ids.has_imported(message, self.holding.deleted_at))
    }
}

impl Export<'_, '_> {
    fn author<'u>(&mut self, user: &'u BareJid, room: &BareJid) -> anyhow::Result<Author<'u>> {
        let holding = match self.holding {
            Some(holding) => holding,
            None => self.read_holding(user)?,
        };
        self.holding = Some(holding);

        let mut imported_ids = None;
        if self.store.ask(GetImportState { owner: room.clone(), is_room: true })? == ImportState::Imported {
            imported_ids =
                self.store.room_settings(room)?.map(|settings| OccupantIds::new(settings.secret, user));
        }
        Ok(Author { user, holding, imported_ids })
    }

    fn read_holding(&mut self, user: &BareJid) -> anyhow::Result<Holding> {
        let mut deleted_at = None;
        if self.store.server.has_deleted_names()? {
            deleted_at = self.store.ask(GetTokenHistory { user: user.clone() })?.deletion.map(|it| it.time);
        }

        // An imported account is older than its creation here.
        let state = self.store.ask(GetImportState { owner: user.clone(), is_room: false })?;
        if state == ImportState::Imported {
            return Ok(Holding { since: deleted_at, deleted_at });
        }
        let account = self.store.ask(GetAccount { user: user.clone() })?;
        Ok(Holding { since: account.map(|account| account.created), deleted_at })
    }

    /// Finds the next room to search.
    pub(super) fn choose_room(&mut self, after: Option<BareJid>) -> anyhow::Result<Stage> {
        let next = self.next_room(after)?;
        Ok(next.map_or(Stage::Files { after: None }, |room| Stage::Room { room, after: None }))
    }

    /// Writes a page of the user's messages in a room.
    pub(super) fn room_messages_of(
        &mut self,
        user: &BareJid,
        room: BareJid,
        after: Option<StanzaId>,
    ) -> anyhow::Result<Stage> {
        let author = self.author(user, &room)?;
        let after = self
            .room_archive(&room, Some(&author), after)
            .with_context(|| format!("cannot export {room}"))?;
        Ok(if after.is_some() { Stage::Room { room, after } } else { Stage::NextRoom { after: Some(room) } })
    }

    /// Describes a page of the uploaded files of a user, and adds them to those that are to be copied.
    pub(super) fn files_of(&mut self, user: &BareJid, mut after: Option<UploadId>) -> anyhow::Result<Stage> {
        for (id, upload) in self.store.next_uploads(user, &mut after)? {
            let file = UploadedFile { id, upload };
            let element = Element::builder("file", EXTENSION)
                .set(name!("path"), file.path().to_string_lossy())
                .set(name!("size"), file.upload.size.to_string())
                .set(name!("type"), &file.upload.media_type)
                .set(name!("uploaded"), file.upload.stored.to_xep0082());
            self.out.element(&element.build())?;
            self.files.push(file);
        }
        Ok(if after.is_some() { Stage::Files { after } } else { Stage::Done })
    }
}

/// Creates the folder and fills it. After an error it is removed again, unless only uploaded files are missing.
pub(super) fn export(store: Store, args: &Selection, folder: &Path) -> anyhow::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{} exists. --personal creates a folder: use another name.", folder.display())
        }
        created => created.with_context(|| format!("{} cannot be created", folder.display()))?,
    }
    let missing = fill(store, args, folder).inspect_err(|_| {
        // The first error is the one to report.
        let _ = fs::remove_dir_all(folder);
    })?;
    ensure!(missing == 0, "{} was written, but lacks {missing} of the uploaded files", folder.display());
    Ok(())
}

/// Returns the number of uploaded files that are missing.
fn fill(mut store: Store, args: &Selection, folder: &Path) -> anyhow::Result<usize> {
    let user = args.user.as_ref().context("a personal export needs a user")?;
    let mut data = PartialFile::make(&folder.join(DATA_FILE), false)?;
    let (_, files) = write_all(&mut store, &mut data.file, args, true)?;
    let mut progress = store.begin_step();
    let mut missing = 0;
    let all = files.len();
    for (index, file) in files.iter().enumerate() {
        progress(&|| format!("uploaded file {} of {all}", index + 1));
        if let Some(why) = copy(&mut store, file, &folder.join(file.path()))? {
            store.note(format_args!("missing: {:?}: {why}", file.path()));
            missing += 1;
        }
    }
    drop(progress);
    store.server.close()?;
    data.finish()?;
    (store.observer.on_note)(format!("exported the data of {user}, with {} of {all} files", all - missing));
    Ok(missing)
}

/// Copies a file to `path`. Returns the reason if no node sends it.
fn copy(store: &mut Store, file: &UploadedFile, path: &Path) -> anyhow::Result<Option<&'static str>> {
    let failed = || format!("{path:?} cannot be written");
    let mut out = None;
    let absence = store.read_file(file.id, &file.upload, &mut |bytes| {
        if out.is_none() {
            path.parent().map_or(Ok(()), fs::create_dir_all).with_context(failed)?;
            out = Some(File::create_new(path).with_context(failed)?);
        }
        out.as_mut().map_or(Ok(()), |out| out.write_all(&bytes)).with_context(failed)
    })?;
    if let Some(out) = out {
        if absence.is_some() { fs::remove_file(path) } else { out.sync_all() }.with_context(failed)?;
    }
    Ok(absence)
}
