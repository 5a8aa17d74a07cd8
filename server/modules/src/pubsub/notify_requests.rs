//! The request that lists and sets the notification settings (XEP-0492) of local rooms. A session with a chat token may not use the
//! bookmarks that hold them: it would learn passwords, and could make the user's other clients join any room.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Outcome, Packet, View, refusal};
use althing_engine::core::rights::NOTIFY_SETTINGS;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{IqType, Kind, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

use super::account_bookmarks::{AccountBookmarks, BookmarkChange};
use super::bookmarks::local_settings;
use super::notify_setting::Setting;
use super::profile::PublishError;
use super::{Refused, is_of_client};
use crate::roster::storage_failed;

/// A request of the account's owner.
enum NotifyRequest {
    List,
    Set { room: BareJid, setting: Setting },
}

impl NotifyRequest {
    fn read(node: &NodeContext, kind: Kind, notify: &Element) -> Result<Self, StanzaError> {
        let bad = |text: &'static str| StanzaError::new(StanzaCondition::BadRequest, text);
        if notify.name() != "notify" {
            return Err(bad("expected <notify/>"));
        }
        if kind == Kind::Iq(IqType::Get) {
            return Ok(NotifyRequest::List);
        }

        let item = match notify.children().collect::<Vec<_>>()[..] {
            [item] if item.is("room", NOTIFY_SETTINGS) => item,
            _ => return Err(bad("expected exactly one <room/>")),
        };
        let setting = item.attr("value").and_then(Setting::named);
        let setting = setting.ok_or_else(|| bad("'value' must be always, on-mention or never"))?;
        let room = item.attr("jid").and_then(|address| BareJid::new(address).ok());
        let room = room.ok_or_else(|| bad("'jid' must be the address of a room: name@service"))?;

        if !is_room(node, &room) {
            let text = format!("{room} is not a room of this server: change its bookmark instead");
            return Err(StanzaError::new(StanzaCondition::Forbidden, text));
        }
        Ok(NotifyRequest::Set { room, setting })
    }

    /// Returns the payload of the response.
    async fn perform(self, node: &Arc<NodeContext>, owner: &BareJid) -> Result<Option<Element>, Refused> {
        let NotifyRequest::Set { room, setting } = self else {
            return Ok(Some(local_settings(node, owner).await?));
        };

        let change = BookmarkChange { notify: Some(setting), ..BookmarkChange::default() };
        match AccountBookmarks::of(node, owner).put(&room, &change).await {
            Ok(_) => Ok(None),
            Err(PublishError::Refused(error)) if error.condition == StanzaCondition::Conflict => {
                let text = "the account has too many bookmarks to store this setting: remove one";
                Err(StanzaError::new(StanzaCondition::ResourceConstraint, text).into())
            }
            Err(PublishError::Refused(error)) => Err(error.into()),
            Err(PublishError::Storage(error)) => Err(error.into()),
        }
    }
}

/// Responds to the request `notify`, which `owner` has sent to its own account.
pub(super) fn process(packet: &Packet, notify: &Element, owner: &BareJid, view: &View<'_>) -> Outcome {
    let request = match NotifyRequest::read(view.node, packet.stanza.kind(), notify) {
        Ok(request) => request,
        Err(error) => return Outcome::refuse(packet, error),
    };

    let node = Arc::clone(view.node);
    let packet = packet.clone();
    let owner = owner.clone();
    Outcome::background(async move {
        match Box::pin(request.perform(&node, &owner)).await {
            Ok(payload) => vec![Effect::Route(packet.stanza.result(payload))],
            Err(Refused::Storage(error)) if !is_of_client(&error) => storage_failed(&packet, &error),
            Err(error) => refusal(&packet, error.into_error()),
        }
    })
}
