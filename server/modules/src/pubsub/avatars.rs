//! Keeps the avatar of personal eventing (XEP-0084) and the photo of the vCard in agreement, so that old and new clients show the
//! same (XEP-0398). When a user removes one of them, its copy goes too.

use tracing::warn;

use althing_engine::core::pipeline::Effects;
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, NodeConfig};
use althing_proto::stanza::{IqType, Kind};
use althing_proto::vcard::Photo;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{ItemChoice, StorageError};

use super::items::{Retraction, payload_of, read_items, retract_items};
use super::publish::{new_item, publish_item};
use super::{ATTEMPTS, Answer, Refused, Request};
use crate::vcard;

/// XEP-0084 §4: the pictures, each under its hash.
pub(super) const DATA: &str = "urn:xmpp:avatar:data";
/// XEP-0084 §4: what the user's avatar is now.
pub(super) const METADATA: &str = "urn:xmpp:avatar:metadata";
/// The feature of XEP-0398.
pub(super) const CONVERSION: &str = "urn:xmpp:pep-vcard-conversion:0";

/// The id of the item that says that there is no avatar (XEP-0060, "Singleton Nodes").
const NO_AVATAR: &str = "current";

/// The avatar that an account has published.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Avatar {
    /// The id of the picture, which should be its hash. `None` if there is no avatar.
    pub(super) id: Option<String>,
    /// The picture, if it is stored here.
    pub(super) photo: Option<Photo>,
    /// Whether everybody may read the picture.
    is_open: bool,
    /// Whether the user has published that there is no avatar (XEP-0084 §3.5).
    is_disabled: bool,
}

/// The payload of the one item that `choice` selects.
pub(super) async fn read_payload(
    request: &Request,
    node: &str,
    choice: ItemChoice,
) -> Result<Option<Element>, StorageError> {
    match read_items(request.stored(node), choice).await?.first().map_or(Ok(None), payload_of) {
        // It is reported, and the user must be able to replace it.
        Err(StorageError::UnreadableXml) => Ok(None),
        other => other,
    }
}

impl Avatar {
    pub(super) async fn read(request: &Request) -> Result<Avatar, StorageError> {
        let metadata = read_payload(request, METADATA, ItemChoice::Last { before: None, limit: 1 }).await?;
        let Some(metadata) = metadata.filter(|metadata| metadata.is("metadata", METADATA)) else {
            return Ok(Avatar::default());
        };
        // A picture with an address is not stored here.
        let info = metadata.children().find(|info| info.name() == "info" && info.attr("url").is_none());
        let Some((id, kind)) = info.and_then(|info| info.attr("id").zip(info.attr("type"))) else {
            return Ok(Avatar { is_disabled: metadata.children().next().is_none(), ..Avatar::default() });
        };
        let data = read_payload(request, DATA, ItemChoice::Ids(vec![id.to_owned()])).await?;
        let node = request.stored(DATA).find().await?;
        Ok(Avatar {
            id: Some(id.to_owned()),
            photo: data.and_then(|data| Photo::from_base64(kind, &data.text())),
            is_open: node.is_some_and(|node| node.config.access == AccessModel::Open),
            is_disabled: false,
        })
    }

    /// Whether `photo` is the picture of this avatar.
    fn is_same_as(&self, photo: &Photo) -> bool {
        self.photo.as_ref().is_some_and(|own| own.bytes() == photo.bytes())
            || self.id.as_ref().is_some_and(|id| id.eq_ignore_ascii_case(&photo.hash()))
    }
}

/// PURE: the photo that a vCard has after a change of the avatar. Everybody can read a vCard, so it only gets a picture that everybody
/// can read (XEP-0398 §5). It keeps a photo that is not the copy of the earlier avatar.
fn photo_after<'a>(shown: Option<&'a Photo>, before: &Avatar, after: &'a Avatar) -> Option<&'a Photo> {
    if after.is_open
        && let Some(photo) = &after.photo
    {
        return Some(photo);
    }
    let is_withdrawn = before.id != after.id
        || before.photo.is_some() && after.photo.is_none()
        || before.is_open && !after.is_open;
    shown.filter(|shown| !(after.is_disabled || is_withdrawn && before.is_same_as(shown)))
}

/// Answers a request for the nodes of an account. If it changes the avatar, the vCard follows.
pub(super) async fn answer(request: &Request) -> Result<Answer, Refused> {
    let stanza = &request.packet.stanza;
    let changes_avatar = |wanted: &&Element| match (wanted.attr("node"), wanted.name()) {
        // A new picture counts when its metadata follows (XEP-0084 §3.2).
        (Some(METADATA), "publish") => true,
        (Some(METADATA | DATA), "retract" | "purge" | "delete" | "configure") => true,
        _ => false,
    };
    let is_owner_change = stanza.kind() == Kind::Iq(IqType::Set) && request.is_from_owner();
    let pubsub = if is_owner_change { stanza.payload() } else { None };
    let Some(wanted) = pubsub.and_then(|pubsub| pubsub.children().find(changes_avatar)) else {
        return Box::pin(request.answer()).await;
    };

    let before = Avatar::read(request).await?;
    let mut answer = Box::pin(request.answer()).await?;
    if let Err(error) = to_vcard(request, before, wanted.name() == "publish", &mut answer.effects).await {
        warn!(
            jid = %request.owner,
            %error,
            "cannot sync the vCard photo with the avatar: some clients may show the old image"
        );
    }
    Ok(answer)
}

/// Changes the photo of the vCard after the avatar was `before`. A publication is copied even if it has changed nothing.
async fn to_vcard(
    request: &Request,
    mut before: Avatar,
    mut is_published: bool,
    effects: &mut Effects,
) -> Result<(), StorageError> {
    // Another client can change the avatar while the vCard is written, and be the first to write its copy.
    for _ in 0..ATTEMPTS {
        let after = Avatar::read(request).await?;
        if after == before && !is_published {
            break;
        }

        let vcard = vcard::load(&request.node.storage, &request.owner).await?;
        let mut vcard = vcard.unwrap_or_else(|| Element::bare("vCard", ns::VCARD));
        let shown = Photo::find(&vcard);
        let photo = photo_after(shown.as_ref(), &before, &after);
        if photo.map(Photo::bytes) == shown.as_ref().map(Photo::bytes) {
            break;
        }

        while vcard.remove_child("PHOTO", ns::VCARD).is_some() {}
        if let Some(photo) = photo {
            vcard.append_child(photo.to_element());
        }
        effects.extend(vcard::store(&request.node, &request.owner, &vcard).await?);
        before = after;
        is_published = false;
    }
    Ok(())
}

/// The change of the photo by a new vCard.
pub(crate) enum PhotoChange {
    /// It has this photo.
    Set(Photo),
    /// It has none, and the one before had this photo.
    Removed(Photo),
}

/// Changes the avatar of a user whose new vCard is stored.
pub(crate) async fn from_vcard(request: &Request, change: PhotoChange) -> Effects {
    let changed = match change {
        PhotoChange::Set(photo) => Box::pin(publish_photo(request, &photo)).await,
        PhotoChange::Removed(photo) => Box::pin(withdraw_photo(request, &photo)).await,
    };
    changed.unwrap_or_else(|error| {
        warn!(
            jid = %request.owner,
            ?error,
            "cannot sync the avatar with the vCard photo: some clients may show the old image"
        );
        Effects::new()
    })
}

async fn publish(request: &Request, node: &str, id: &str, payload: &Element) -> Result<Effects, Refused> {
    // As the vCard, the avatar can be read by everybody, unless the user has configured the nodes.
    let created = NodeConfig { access: AccessModel::Open, ..NodeConfig::of_account() };
    publish_item(request, node, Some(&new_item(request, id.to_owned(), Some(payload))), None, &created).await
}

/// PURE: the payloads of the two items of an avatar: its data, and its metadata (XEP-0084 §4).
pub(super) fn payloads_of(photo: &Photo) -> [Element; 2] {
    let info = Element::builder("info", METADATA)
        .set(name!("bytes"), photo.bytes().len().to_string())
        .set(name!("id"), photo.hash())
        .set(name!("type"), photo.kind());
    let data = Element::builder("data", DATA).append(photo.to_base64()).build();
    [data, Element::builder("metadata", METADATA).append(info.build()).build()]
}

/// XEP-0398 §3.2.
async fn publish_photo(request: &Request, photo: &Photo) -> Result<Effects, Refused> {
    let avatar = Avatar::read(request).await?;
    if avatar.photo.is_some() && avatar.is_same_as(photo) {
        return Ok(Effects::new());
    }
    publish_avatar(request, photo).await
}

/// XEP-0084 §3.1, §3.2: publishes the picture, and then its metadata.
pub(super) async fn publish_avatar(request: &Request, photo: &Photo) -> Result<Effects, Refused> {
    let (hash, [data, metadata]) = (photo.hash(), payloads_of(photo));
    let mut effects = publish(request, DATA, &hash, &data).await?;
    effects.extend(publish(request, METADATA, &hash, &metadata).await?);
    Ok(effects)
}

/// Disables the avatar, unless it is another one than `photo`.
async fn withdraw_photo(request: &Request, photo: &Photo) -> Result<Effects, Refused> {
    let avatar = Avatar::read(request).await?;
    if avatar.is_same_as(photo) { disable_avatar(request, avatar.id).await } else { Ok(Effects::new()) }
}

/// Disables the avatar (XEP-0084 §3.5), and deletes the picture with this id.
pub(super) async fn disable_avatar(request: &Request, id: Option<String>) -> Result<Effects, Refused> {
    let mut effects = publish(request, METADATA, NO_AVATAR, &Element::bare("metadata", METADATA)).await?;
    if let Some((id, state)) = id.zip(request.stored(DATA).find().await?) {
        let how = Retraction { publisher: None, notifies: state.config.notifies_retract };
        effects.extend(retract_items(request, (DATA, &state), &[id], how).await?.unwrap_or_default());
    }
    Ok(effects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vcard_shows_a_public_avatar_and_keeps_no_copy_of_another() {
        let [old, new, own] =
            ["b2xk", "bmV3", "b3du"].map(|text| Photo::from_base64("image/png", text).unwrap());
        let avatar = |photo: &Photo, is_open| Avatar {
            id: Some(photo.hash()),
            photo: Some(photo.clone()),
            is_open,
            is_disabled: false,
        };
        let public = avatar(&old, true);
        let private = avatar(&old, false);
        for (shown, before, after, expected) in [
            (&old, &public, avatar(&new, true), Some(&new)),
            (&old, &public, avatar(&new, false), None),
            (&old, &public, private.clone(), None),
            (&old, &public, Avatar::default(), None),
            (&old, &public, Avatar { photo: None, ..public.clone() }, None),
            (&old, &private, private.clone(), Some(&old)),
            (&own, &private, avatar(&new, false), Some(&own)),
            (&own, &private, Avatar::default(), Some(&own)),
            (&own, &private, Avatar { is_disabled: true, ..Avatar::default() }, None),
        ] {
            assert_eq!(photo_after(Some(shown), before, &after), expected, "{before:?} {after:?}");
        }
    }
}
