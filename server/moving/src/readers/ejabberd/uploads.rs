//! The `docroot` of ejabberd's `mod_http_upload`. Its files are at `USER/SECRET/NAME`, as in their URLs. `USER` is the SHA-1 of the
//! owner's address, or its local part.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::model::{OpenError, Position, Record, UploadedFile};
use crate::readers::index::Entry;
use crate::readers::output::{Outcome, Output};
use crate::readers::{Options, entries, unreadable};

/// ejabberd stores no media type, and chooses one by the ending of the name.
const MEDIA_TYPES: &[(&str, &str)] = &[
    ("gif", "image/gif"),
    ("jpeg", "image/jpeg"),
    ("jpg", "image/jpeg"),
    ("m4a", "audio/mp4"),
    ("mp3", "audio/mpeg"),
    ("mp4", "video/mp4"),
    ("oga", "audio/ogg"),
    ("ogg", "application/ogg"),
    ("opus", "audio/ogg"),
    ("pdf", "application/pdf"),
    ("png", "image/png"),
    ("txt", "text/plain"),
    ("wav", "audio/wav"),
    ("webm", "video/webm"),
    ("webp", "image/webp"),
];

pub(super) struct UploadFolder {
    /// `None` if the operator has named none.
    path: Option<PathBuf>,
    /// The names in the folder, each with the address of its user, once that is known.
    owners: BTreeMap<OsString, Option<String>>,
}

impl UploadFolder {
    pub(super) fn open(options: &Options) -> Result<Self, OpenError> {
        let mut owners = BTreeMap::new();
        if let Some(path) = &options.uploads {
            for entry in entries(path).map_err(unreadable(path))? {
                owners
                    .extend(entry.map_err(unreadable(path))?.file_name().map(|name| (name.to_owned(), None)));
            }
        }
        Ok(UploadFolder { path: options.uploads.clone(), owners })
    }

    /// Finds the folder of the user of `entry`. ejabberd names it after the normalized name, however the account is spelled.
    pub(super) fn add_user(&mut self, entry: &Entry) {
        for name in [&entry.owner, &entry.spelling.name] {
            let address = format!("{name}@{}", entry.spelling.host);
            let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, address.as_bytes());
            let hash = HEXLOWER.encode(hash.as_ref());
            let local =
                name.replace(|letter: char| !letter.is_alphanumeric() && !"_.-".contains(letter), "_");
            for folder in [hash, local] {
                if let Some(owner) = self.owners.get_mut(&OsString::from(folder)) {
                    owner.get_or_insert_with(|| address.clone());
                }
            }
        }
    }

    /// Gives the files, after all users.
    pub(super) fn read(&self, out: &mut Output<'_>) -> Outcome {
        let Some(path) = &self.path else {
            return out.warn("uploaded files are not in ejabberd's database: name the docroot of mod_http_upload with --uploads");
        };
        out.each(&self.owners, |out, (name, owner)| read_below(&path.join(name), 2, owner.as_deref(), out))
    }
}

/// Reads the files that are `depth` folders below `path`. Links are not followed.
fn read_below(path: &Path, depth: u8, owner: Option<&str>, out: &mut Output<'_>) -> Outcome {
    out.move_to(path, Position::Whole);
    let kind = path.symlink_metadata()?.file_type();
    if kind.is_dir() && depth > 0 {
        return out.each(entries(path)?, |out, below| read_below(&below?, depth - 1, owner, out));
    }
    if !kind.is_file() || depth > 0 {
        return out.skip("only files at USER/SECRET/NAME in the upload folder are imported");
    }
    let Some(owner) = owner else {
        return out.skip("uploaded files of users without an account are not imported");
    };
    let name_of = |path: Option<&Path>| Some(path?.file_name()?.to_str()?.to_owned());
    let (secret, name) = name_of(path.parent()).zip(name_of(Some(path))).ok_or("the name is not UTF-8")?;
    let ending = name.rsplit_once('.').map(|(_, ending)| ending).unwrap_or_default();
    let known = MEDIA_TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(ending));
    let media_type = known.map(|(_, media_type)| (*media_type).to_owned());
    out.put(Record::File(UploadedFile {
        owner: owner.to_owned(),
        secret,
        name,
        media_type,
        path: path.to_owned(),
    }))
}
