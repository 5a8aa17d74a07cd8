//! Copies names and photos from entries into vCards (XEP-0054), nicknames (XEP-0172) and avatars (XEP-0084).
//!
//! A value is copied when it changes in the directory. So a user's own photo stays until the entry gets another one.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use althing_engine::auth::sources::{Entry, Source};
use althing_engine::core::context::NodeContext;
use althing_modules::pubsub::profile::{PublishError, PublishedProfile};
use althing_modules::vcard;
use althing_proto::jid::BareJid;
use althing_proto::vcard::Photo;
use althing_proto::xml::Element;
use althing_storage::{CopiedProfile, NoteCopiedProfile, StorageError};

use super::round::{Round, SyncError, Users};
use crate::vcard_fields::{self as fields, Field};

/// Attributes that change with an entry. The last two, of OpenLDAP and Active Directory, also show two changes within a second.
pub(super) const VERSION_ATTRIBUTES: [&str; 3] = ["modifyTimestamp", "entryCSN", "uSNChanged"];

const DISPLAY_NAME: &[&str] = &["displayName", "cn"];
const PHOTO: &[&str] = &["thumbnailPhoto", "jpegPhoto"];
/// The texts of a vCard, each with its attributes, of which the first with a value counts. Stored digests depend on the order.
const TEXTS: [(Field, &[&str]); 8] = [
    (fields::FULL_NAME, DISPLAY_NAME),
    (fields::NICKNAME, DISPLAY_NAME),
    (fields::GIVEN_NAME, &["givenName"]),
    (fields::FAMILY_NAME, &["sn"]),
    (fields::EMAIL, &["mail"]),
    (fields::PHONE, &["telephoneNumber"]),
    (fields::ORGANIZATION, &["company", "o"]),
    (fields::TITLE, &["title"]),
];
/// The places of the digests of the photo and the display name. The texts follow the photo.
const PHOTO_DIGEST: usize = 0;
const NAME_DIGEST: usize = 1;

/// Maximum length of a text. With four bytes for each character, it is still a valid nickname.
const MAX_TEXT_CHARS: usize = 250;

/// The first bytes of pictures. `jpegPhoto` often has other formats than JPEG.
const PICTURES: [(&[u8], &str); 4] =
    [(b"\xff\xd8", "image/jpeg"), (b"\x89PNG", "image/png"), (b"GIF8", "image/gif"), (b"RIFF", "image/webp")];

/// 0 for an empty value.
fn digest(value: &[u8]) -> u64 {
    if value.is_empty() {
        return 0;
    }
    let first = ring::digest::digest(&ring::digest::SHA256, value).as_ref().first_chunk().copied();
    first.map_or(0, u64::from_be_bytes)
}

/// See [`CopiedProfile::version`].
pub(super) fn version(entry: &Entry) -> u64 {
    digest(VERSION_ATTRIBUTES.map(|attribute| entry.text(attribute).unwrap_or_default()).concat().as_bytes())
}

fn first_value<'a>(entry: &'a Entry, attributes: &[&str]) -> &'a [u8] {
    attributes.iter().find_map(|attribute| entry.values(attribute).first()).map_or(&[], Vec::as_slice)
}

fn text(entry: &Entry, attributes: &[&str]) -> String {
    one_line(&String::from_utf8_lossy(first_value(entry, attributes)))
}

/// A value as one line that XML can carry.
pub(crate) fn one_line(value: &str) -> String {
    let is_shown = |c: &char| !c.is_control() && !matches!(c, '\u{fffe}' | '\u{ffff}');
    value.trim().chars().filter(is_shown).take(MAX_TEXT_CHARS).collect()
}

fn photo(bytes: &[u8]) -> Option<Photo> {
    let (_, media_type) = PICTURES.iter().find(|(start, _)| bytes.starts_with(start))?;
    Photo::from_base64(media_type, &STANDARD.encode(bytes))
}

/// Copies the texts whose digests differ. Returns whether the profile has changed.
async fn copy_texts(
    node: &Arc<NodeContext>,
    user: &BareJid,
    entry: &Entry,
    is_new: impl Fn(usize) -> bool,
) -> Result<bool, PublishError> {
    let write = |vcard: &mut Element| {
        for (index, (field, attributes)) in (NAME_DIGEST..).zip(TEXTS) {
            if is_new(index) {
                field.write(vcard, &text(entry, attributes));
            }
        }
    };
    let mut is_changed = vcard::manage(node, user, write).await?;
    if is_new(NAME_DIGEST) {
        is_changed |= PublishedProfile::of(node, user).set_nickname(&text(entry, DISPLAY_NAME)).await?;
    }
    Ok(is_changed)
}

/// Copies only a display name.
///
/// # Errors
/// [`PublishError`].
pub async fn copy_name(node: &Arc<NodeContext>, user: &BareJid, name: &str) -> Result<(), PublishError> {
    let write = |vcard: &mut Element| {
        fields::FULL_NAME.write(vcard, name);
        fields::NICKNAME.write(vcard, name);
    };
    vcard::manage(node, user, write).await?;
    PublishedProfile::of(node, user).set_nickname(name).await.map(drop)
}

impl Round<'_> {
    pub(super) async fn update_profiles(&mut self, source: &Source, users: &Users) -> Result<(), SyncError> {
        let mut due: Vec<_> = users.active.iter().collect();
        due.retain(|(_, person)| {
            self.is_forced || person.version == 0 || person.version != person.copied.version
        });
        if !self.settings.profiles || due.is_empty() {
            return Ok(());
        }
        let mut attributes: Vec<&str> =
            TEXTS.iter().flat_map(|(_, names)| *names).chain(PHOTO).copied().collect();
        attributes.sort_unstable();
        attributes.dedup();
        let mut reader = source.open_reader().await?;
        for (user, person) in due {
            let Some(entry) = Box::pin(reader.read(&person.dn, &attributes)).await? else { continue };
            let values = Box::pin(self.copy_profile(user, &entry, &person.copied.values)).await?;
            let profile = CopiedProfile { version: person.version, values };
            if profile != person.copied {
                self.node.storage.run(NoteCopiedProfile { user: user.clone(), profile }).await?;
            }
        }
        Ok(())
    }

    /// Returns the digests of the values that the profile has got. A value that is refused keeps its old digest, so it is tried
    /// again when the entry changes or a round is forced.
    async fn copy_profile(
        &mut self,
        user: &BareJid,
        entry: &Entry,
        before: &[u64],
    ) -> Result<Vec<u64>, SyncError> {
        let node = self.node;
        let picture = first_value(entry, PHOTO);
        let texts = TEXTS.map(|(_, attributes)| digest(text(entry, attributes).as_bytes()));
        let digests: Vec<u64> = [digest(picture)].into_iter().chain(texts).collect();
        let old = |index: usize| before.get(index).copied().unwrap_or(0);
        let is_new = |index: usize| digests.get(index) != Some(&old(index));

        let copied = Box::pin(copy_texts(node, user, entry, is_new)).await;
        let texts_changed = self.accept(user, "names", copied)?;
        let photo_changed = match photo(picture) {
            _ if !is_new(PHOTO_DIGEST) => Some(false),
            None if !picture.is_empty() => {
                self.note(format_args!("{user}: the photo is not a JPEG, PNG, GIF or WebP"));
                None
            }
            photo => {
                let copied = Box::pin(PublishedProfile::of(node, user).set_avatar(photo.as_ref())).await;
                self.accept(user, "photo (see limits.vcard_bytes)", copied)?
            }
        };
        self.counts.profiles += u32::from(texts_changed == Some(true) || photo_changed == Some(true));
        let kept = |(index, new): (usize, &u64)| {
            let result = if index == PHOTO_DIGEST { photo_changed } else { texts_changed };
            if result.is_some() { *new } else { old(index) }
        };
        Ok(digests.iter().enumerate().map(kept).collect())
    }

    /// Notes a refusal that concerns only this user, and returns `None` for it.
    fn accept(
        &mut self,
        user: &BareJid,
        part: &str,
        copied: Result<bool, PublishError>,
    ) -> Result<Option<bool>, StorageError> {
        match copied {
            Ok(is_changed) => Ok(Some(is_changed)),
            Err(
                error @ (PublishError::Refused(_)
                | PublishError::Storage(
                    StorageError::TooLarge { .. }
                    | StorageError::Full { .. }
                    | StorageError::UnknownUser { .. },
                )),
            ) => {
                self.note(format_args!("{user}: the profile lacks the directory's {part}: {error}"));
                Ok(None)
            }
            Err(PublishError::Storage(error)) => Err(error),
        }
    }
}
