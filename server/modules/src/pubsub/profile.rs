//! The nickname (XEP-0172) and the avatar (XEP-0084, XEP-0398) of an account, as an application reads and sets them. The server
//! publishes in the name of the account, so contacts are notified as if a client had published.

use std::sync::Arc;

use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::routing;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::StanzaError;
use althing_proto::vcard::Photo;
use althing_proto::xml::Element;
use althing_storage::{ItemChoice, StorageError};

use super::avatars::{Avatar, METADATA, disable_avatar, publish_avatar, read_payload};
use super::name_forms::{CURRENT, NICK};
use super::publish::{new_item, publish_item};
use super::{Refused, Request};
use crate::vcard;

const LAST_ITEM: ItemChoice = ItemChoice::Last { before: None, limit: 1 };

/// Why an item was not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// A client would get this error.
    #[error("the user's pubsub node refused the item: {:?}", .0.condition)]
    Refused(StanzaError),
    /// The store has failed, or a limit is reached.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<Refused> for PublishError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Request(error) => PublishError::Refused(error),
            Refused::Storage(error) => PublishError::Storage(error),
        }
    }
}

/// The published profile of an account. Each method that changes it returns whether it is different afterwards.
pub struct PublishedProfile(Request);

impl PublishedProfile {
    /// The profile of `owner`.
    pub fn of(node: &Arc<NodeContext>, owner: &BareJid) -> Self {
        PublishedProfile(Request::of_owner(node, owner))
    }

    /// The published nickname; empty if there is none.
    pub async fn nickname(&self) -> Result<String, StorageError> {
        Ok(read_payload(&self.0, NICK, LAST_ITEM).await?.map(|nick| nick.text()).unwrap_or_default())
    }

    /// Publishes a nickname. An empty one withdraws it.
    pub async fn set_nickname(&self, nickname: &str) -> Result<bool, PublishError> {
        let request = &self.0;
        if self.nickname().await? == nickname {
            return Ok(false);
        }
        let nick = Element::builder("nick", NICK).append(nickname).build();
        let item = new_item(request, CURRENT.to_owned(), Some(&nick));
        let created = request.default_config(None);
        let effects = boxed::future(publish_item(request, NICK, Some(&item), None, &created)).await?;
        boxed::future(routing::drive(&request.node, effects)).await;
        Ok(true)
    }

    /// The picture of the avatar, or else the photo of the vCard.
    pub async fn avatar(&self) -> Result<Option<Photo>, StorageError> {
        match Avatar::read(&self.0).await?.photo {
            Some(photo) => Ok(Some(photo)),
            None => {
                Ok(vcard::load(&self.0.node.storage, &self.0.owner).await?.as_ref().and_then(Photo::find))
            }
        }
    }

    /// Sets or removes the photo of the vCard, and then the avatar. After an error, a repetition completes the change.
    pub async fn set_avatar(&self, photo: Option<&Photo>) -> Result<bool, PublishError> {
        let request = &self.0;
        let replace_photo = |vcard: &mut Element| {
            if photo.is_none() || Photo::find(vcard).as_ref() != photo {
                while vcard.remove_child("PHOTO", ns::VCARD).is_some() {}
                if let Some(photo) = photo {
                    vcard.append_child(photo.to_element());
                }
            }
        };
        let is_changed = boxed::future(vcard::manage(&request.node, &request.owner, replace_photo)).await?;
        let avatar = Avatar::read(request).await?;
        let effects = match photo {
            Some(photo) if avatar.photo.as_ref() != Some(photo) => {
                boxed::future(publish_avatar(request, photo)).await?
            }
            None if self.has_avatar().await? => boxed::future(disable_avatar(request, avatar.id)).await?,
            _ => return Ok(is_changed),
        };
        boxed::future(routing::drive(&request.node, effects)).await;
        Ok(true)
    }

    /// Whether an avatar is published, also one whose picture is not stored here.
    async fn has_avatar(&self) -> Result<bool, StorageError> {
        let metadata = read_payload(&self.0, METADATA, LAST_ITEM).await?;
        Ok(metadata.is_some_and(|metadata| metadata.children().next().is_some()))
    }
}
