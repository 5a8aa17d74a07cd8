//! XEP-0490: Message Displayed Synchronization. Clients publish how far the user has read each chat. Instead of a request, a client
//! can add this to a message for the chat, such as a displayed marker (XEP-0333), and the server publishes it ("server assist").

use althing_base::rules::own_xml;
use althing_engine::core::effect::{Effect, Later, Resumed};
use althing_engine::core::pipeline::{At, Packet, Pass, Verdict, View};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::xml::Element;
use althing_storage::{ItemChoice, ReadItems, Storage, StorageError};

use super::pubsub::{Request, publish};
use super::{Feature, Module, Spec, Stage};

/// The module.
pub(super) const MODULE: Displayed = Displayed;

/// §4.1: the node, which has an item for each chat, and the namespace of the payload.
pub(crate) const DISPLAYED: &str = "urn:xmpp:mds:displayed:0";
/// §4.5.2.
const ASSIST: &str = "urn:xmpp:mds:server-assist:0";

pub(super) struct Displayed;

impl Module for Displayed {
    fn spec(&self) -> Spec {
        Spec {
            name: "displayed",
            document: "XEP-0490",
            version: "1.0.1",
            title: "Message Displayed Synchronization, with server assist",
        }
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let is_announced = view.node.config().pubsub.announce_server_assist;
        is_announced.then_some(Feature { var: ASSIST, at: At::OWN_ACCOUNT }).into_iter().collect()
    }

    /// §4.5.3: removes the element from a message of the client and publishes it. The receiver, the archive and carbon copies must
    /// not have it (§5.2).
    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        let is_sent = packet.pass == Pass::Outbound && matches!(packet.stanza.kind(), Kind::Message(_));
        let (true, Some(session)) = (is_sent, view.session) else { return Verdict::Pass };
        let Some((displayed, stripped)) = strip(&packet.stanza) else { return Verdict::Pass };
        let stripped = Packet::new(stripped, Pass::Outbound);
        let mut effects = vec![Effect::Resume(Box::new(Resumed { packet: stripped, asked: 0 }))];
        if let Some(chat) = packet.stanza.to() {
            let request = Request::new(packet, session.account(), view);
            let chat = chat.as_str().to_owned();
            // Later messages of the client wait, so that the state of a chat only moves forward.
            effects.push(Effect::Later(Later(Box::pin(async move {
                publish::publish_privately(&request, DISPLAYED, chat, &displayed).await
            }))));
        }
        Verdict::Block(effects)
    }
}

/// §4.1: the stanza id of the last message that `user` has read in a chat, if a client has published it.
pub(crate) async fn position(
    storage: &Storage,
    user: &BareJid,
    chat: &BareJid,
) -> Result<Option<String>, StorageError> {
    let choice = ItemChoice::Ids(vec![chat.to_string()]);
    let items = storage.ask(ReadItems { owner: user.clone(), node: DISPLAYED.to_owned(), choice }).await?;
    let item = items.first().filter(|item| !item.payload.is_empty());
    let displayed = item.and_then(|item| own_xml::read_element(&item.payload).ok());
    Ok(displayed.and_then(|it| Some(it.get_child("stanza-id", ns::STANZA_ID)?.attr("id")?.to_owned())))
}

/// PURE: the displayed state in a message, and the message without it.
fn strip(message: &Stanza) -> Option<(Element, Stanza)> {
    let displayed = message.element().get_child("displayed", DISPLAYED)?.clone();
    let without = |message: &Stanza| {
        let mut element = message.element().clone();
        while element.remove_child("displayed", DISPLAYED).is_some() {}
        Stanza::from_parts(message.kind(), message.from().cloned(), message.to().cloned(), element)
    };
    let stripped = match message.original() {
        Some(original) => without(message).with_original(without(original)),
        None => without(message),
    };
    Some((displayed, stripped))
}
