//! Imports uploaded files. A running node writes each one as that of a restore, and copies it to the replicas.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use althing_base::runtime::clock;
use althing_moving::model::{EmbeddedFile, Origin, Position, UploadedFile};
use althing_proto::jid::BareJid;
use althing_services::backup::file::PIECE_BYTES;
use althing_storage::{DiskFile, GetImportState, GetUploads, ImportAction, ImportState, Upload, UploadId};
use althing_upload::{imported_file, imported_id};

use super::{Loader, Note};
use crate::account::DAY;
use crate::messages::address;
use crate::report::{Effect, Kind};

/// An embedded file whose content is not complete yet.
pub(super) struct IncomingFile {
    owner: BareJid,
    origin: Origin,
    id: UploadId,
    upload: Upload,
    /// In bytes.
    written: u64,
}

/// Opens a file, and returns its size. A link could publish any file that the operator can read.
fn open(path: &Path) -> io::Result<(File, u64)> {
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    Ok((file, size))
}

impl Loader<'_> {
    pub(super) fn add_file(&mut self, origin: &Origin, file: &UploadedFile) -> anyhow::Result<()> {
        let id = imported_id(&file.secret, &file.name);
        let place = Origin { file: file.path.as_path().into(), position: Position::Whole };
        let Some(owner) = self.select_file(origin, &place, &file.owner, id)? else { return Ok(()) };
        let origin = place;
        let size = match self.copy_file(id, &file.path)? {
            Ok(0) => {
                self.report.omit_of(Some(&owner), &origin, 1, "empty uploaded files are not needed");
                return Ok(());
            }
            Ok(size) => size,
            Err(error) => {
                self.report.broken(&origin, &format!("cannot be read: {error}"));
                return Ok(());
            }
        };
        let now = clock::now();
        let days = self.store.settings.upload_days;
        let expires = (days > 0).then(|| now.after(DAY * days));
        let upload = imported_file(&file.name, file.media_type.as_deref(), size, now, expires);
        self.record_file(&owner, origin, id, upload)
    }

    pub(super) fn begin_file(&mut self, origin: &Origin, file: &EmbeddedFile) -> anyhow::Result<()> {
        let Some(owner) = self.select_file(origin, origin, &file.owner, file.id)? else { return Ok(()) };
        let upload =
            imported_file(&file.name, Some(&file.media_type), file.size, file.uploaded, file.expires);
        let upload = Upload { is_lasting: file.is_lasting, ..upload };
        self.keeps_file_expiry = true;
        self.file = Some(IncomingFile { owner, origin: origin.clone(), id: file.id, upload, written: 0 });
        Ok(())
    }

    pub(super) fn add_chunk(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        let size = file.upload.size;
        if bytes.len() as u64 > size - file.written {
            self.report.broken(&file.origin, "the uploaded file is longer than its declared size");
            return Ok(());
        }
        for piece in bytes.chunks(usize::try_from(PIECE_BYTES)?) {
            if !self.args.dry_run {
                self.store.write_file(DiskFile { id: file.id, size }, file.written, piece.to_vec())?;
            }
            file.written += piece.len() as u64;
        }
        if file.written == size {
            return self.record_file(&file.owner, file.origin, file.id, file.upload);
        }
        self.file = Some(file);
        Ok(())
    }

    pub(super) fn end_file(&mut self) {
        if let Some(file) = self.file.take() {
            self.report.broken(&file.origin, "the uploaded file is incomplete");
        }
    }

    /// The owner of a file, if the file is to be imported. `origin` is the location of its record, and `place` of its content.
    fn select_file(
        &mut self,
        origin: &Origin,
        place: &Origin,
        owner: &str,
        id: UploadId,
    ) -> anyhow::Result<Option<BareJid>> {
        let owner = match address(owner, "the owner") {
            Ok(owner) => owner.into_bare(),
            Err(unusable) => {
                self.report_unusable(origin, unusable);
                return Ok(None);
            }
        };

        if !self.is_selected(&owner) {
            return Ok(None);
        }
        if self.store.ask(GetUploads { ids: vec![id] })?.iter().any(Option::is_some) {
            self.report.count(Kind::Files, Effect::Known);
            return Ok(None);
        }

        let is_served = self.store.settings.domains.iter().any(|domain| domain == owner.domain().as_str());
        let refusal = match self.store.ask(GetImportState { owner: owner.clone(), is_room: false })? {
            ImportState::Deleted if !(self.args.dry_run && self.is_named(&owner)) => {
                self.report.omit_of(
                    Some(&owner),
                    place,
                    1,
                    "the owner of the uploaded file was deleted here",
                );
                return Ok(None);
            }
            _ if !self.store.server.has_node() => {
                Some("uploaded files need a running server: start it and import again")
            }
            ImportState::Imported => None,
            ImportState::Free | ImportState::Deleted if self.args.dry_run && is_served => None,
            ImportState::Other if self.args.dry_run && self.args.merge => None,
            _ => Some("the owner of the uploaded file has no imported account"),
        };

        if let Some(reason) = refusal {
            self.report.skip_of(Some(&owner), place, 1, reason);
            return Ok(None);
        }
        Ok(Some(owner))
    }

    fn record_file(
        &mut self,
        owner: &BareJid,
        origin: Origin,
        id: UploadId,
        upload: Upload,
    ) -> anyhow::Result<()> {
        let note = Note { origin, kind: Some(Kind::Files), effect: Effect::New };
        self.queue(owner, ImportAction::File { id, upload }, note)?;
        // The node deletes a file that stays without a record.
        self.flush()
    }

    /// Returns the size. The inner error is that of the source.
    fn copy_file(&mut self, id: UploadId, path: &Path) -> anyhow::Result<io::Result<u64>> {
        let (mut content, size) = match open(path) {
            Ok(opened) => opened,
            Err(error) => return Ok(Err(error)),
        };
        let mut from = 0;
        while from < size && !self.args.dry_run {
            let length = PIECE_BYTES.min(size - from);
            let mut piece = vec![0; usize::try_from(length)?];
            if let Err(error) = content.read_exact(&mut piece) {
                return Ok(Err(error));
            }
            self.store.write_file(DiskFile { id, size }, from, piece)?;
            from += length;
        }
        Ok(Ok(size))
    }
}
