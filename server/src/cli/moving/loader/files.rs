//! Imports uploaded files. A running node writes each one as that of a restore, and copies it to the replicas.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use althing_base::runtime::clock;
use althing_modules::upload::{imported_file, imported_id};
use althing_moving::model::{Origin, Position, UploadedFile};
use althing_services::backup::file::PIECE_BYTES;
use althing_storage::{DiskFile, GetImportState, GetUploads, ImportAction, ImportState};

use super::{Loader, Note};
use crate::cli::moving::account::DAY;
use crate::cli::moving::messages::address;
use crate::cli::moving::report::{Effect, Kind};

/// Opens a file, and returns its size. A link could publish any file that the operator can read.
fn open(path: &Path) -> io::Result<(File, u64)> {
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other("it is no regular file"));
    }
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    Ok((file, size))
}

impl Loader<'_> {
    pub(super) fn add_file(&mut self, origin: &Origin, file: &UploadedFile) -> anyhow::Result<()> {
        let owner = match address(&file.owner, "the owner") {
            Ok(owner) => owner.into_bare(),
            Err(unusable) => {
                self.report_unusable(origin, unusable);
                return Ok(());
            }
        };
        if !self.args.only.is_empty() && !self.args.only.contains(&owner) {
            return Ok(());
        }
        let id = imported_id(&file.secret, &file.name);
        if self.store.ask(GetUploads { ids: vec![id] })?.iter().any(Option::is_some) {
            self.report.count(Kind::Files, Effect::Known);
            return Ok(());
        }
        let origin = Origin { file: file.path.as_path().into(), position: Position::Whole };
        let is_served = self.store.settings.domains.iter().any(|domain| domain == owner.domain().as_str());
        let refusal = match self.store.ask(GetImportState { owner: owner.clone(), is_room: false })? {
            ImportState::Deleted if !(self.args.dry_run && self.found.contains(&owner)) => {
                self.report.omit_of(
                    Some(&owner),
                    &origin,
                    1,
                    "the owner of the uploaded file was deleted here",
                );
                return Ok(());
            }
            _ if !self.store.has_node() => {
                Some("uploaded files need a running server: start it and import again")
            }
            ImportState::Imported => None,
            ImportState::Free | ImportState::Deleted if self.args.dry_run && is_served => None,
            ImportState::Other if self.args.dry_run && self.args.merge => None,
            _ => Some("the owner of the uploaded file has no imported account"),
        };
        if let Some(reason) = refusal {
            self.report.skip_of(Some(&owner), &origin, 1, reason);
            return Ok(());
        }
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
        let (now, days) = (clock::now(), self.store.settings.upload_days);
        let expires = (days > 0).then(|| now.after(DAY * days));
        let upload = imported_file(&file.name, file.media_type.as_deref(), size, now, expires);
        self.queue(
            &owner,
            ImportAction::File { id, upload },
            Note { origin, kind: Some(Kind::Files), effect: Effect::New },
        )?;
        // The node deletes a file that stays without a record.
        self.flush()
    }

    /// Returns the size. The inner error is that of the source.
    fn copy_file(&mut self, id: althing_storage::UploadId, path: &Path) -> anyhow::Result<io::Result<u64>> {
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
