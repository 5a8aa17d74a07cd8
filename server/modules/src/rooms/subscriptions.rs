//! MucSub, ejabberd's protocol by which a user gets the messages of a room without joining it: the stored subscription, and
//! the list of a user's. `room/subscribers.rs` decides who can subscribe, and `subscriber_copies.rs` delivers.
//!
//! A subscription is the tail of a local member's affiliation row, and its nickname is the member's reserved one. Bans, account
//! deletion, erasure and backups therefore need no code of their own. A user without a membership gets one that ends with the
//! subscription.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Outcome, Packet, refusal};
use althing_engine::routing::rooms::subscription_requests;
use althing_proto::jid::BareJid;
use althing_proto::stanza::StanzaCondition;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{ListRoomMemberships, ListRoomsOfUser};

use super::room::Membership;
use super::stored::Interruption;
use crate::roster::storage_failed;

/// The namespace of requests, and the feature of service and rooms.
pub const MUCSUB: &str = subscription_requests::MUCSUB;

/// A kind of events. The store has them by position, so new cases are added at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each has the name of its node")]
pub enum Node {
    Messages,
    Subject,
    Presence,
    Affiliations,
    Config,
    Participants,
    Subscribers,
}

impl Node {
    const ALL: [Node; 7] = [
        Node::Messages,
        Node::Subject,
        Node::Presence,
        Node::Affiliations,
        Node::Config,
        Node::Participants,
        Node::Subscribers,
    ];

    /// Its name in stanzas.
    pub const fn uri(self) -> &'static str {
        match self {
            Node::Messages => "urn:xmpp:mucsub:nodes:messages",
            Node::Subject => "urn:xmpp:mucsub:nodes:subject",
            Node::Presence => "urn:xmpp:mucsub:nodes:presence",
            Node::Affiliations => "urn:xmpp:mucsub:nodes:affiliations",
            Node::Config => "urn:xmpp:mucsub:nodes:config",
            Node::Participants => "urn:xmpp:mucsub:nodes:participants",
            Node::Subscribers => "urn:xmpp:mucsub:nodes:subscribers",
        }
    }

    /// The node with this name.
    pub(crate) fn from_uri(uri: &str) -> Option<Node> {
        Node::ALL.into_iter().find(|node| node.uri() == uri)
    }

    /// The known nodes among `uris`, in order and each once. Responses list them, so a client sees which were accepted.
    pub fn parse_all<'a>(uris: impl IntoIterator<Item = &'a str>) -> Vec<Node> {
        let mut nodes = Vec::new();
        for node in uris.into_iter().filter_map(Node::from_uri) {
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes
    }
}

/// The subscription of a [`Membership`], under its reserved nickname. The store has it in this form, so the fields never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The kinds of events that the member wants.
    pub nodes: Vec<Node>,
    /// Whether subscribing has created the membership, which then ends with the subscription.
    pub owns_membership: bool,
    /// The same for the reservation of the nickname.
    pub owns_nick: bool,
    /// Whether a moderator has revoked the member's voice.
    pub is_muted: bool,
}

impl Subscription {
    /// The subscription of a member whose membership and nickname do not depend on it.
    pub fn new(nodes: Vec<Node>) -> Self {
        Subscription { nodes, owns_membership: false, owns_nick: false, is_muted: false }
    }
}

/// A user's subscription to a room. Nodes of different releases exchange it, so the fields never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscriber {
    /// The user.
    pub user: BareJid,
    /// The nickname under which the user posts.
    pub nick: String,
    /// The kinds of events that the user wants.
    pub nodes: Vec<Node>,
}

impl Subscriber {
    /// A `<subscribe/>` or `<subscription/>` element.
    pub(super) fn to_element(&self, name: &str, jid: Option<&BareJid>) -> Element {
        let event = |node: &Node| Element::builder("event", MUCSUB).set(name!("node"), node.uri());
        Element::builder(name, MUCSUB)
            .set(name!("nick"), &self.nick)
            .attr(name!("jid").to_owned(), jid.map(|jid| jid.as_str()))
            .append_all(self.nodes.iter().map(event))
            .build()
    }
}

async fn read_of_user(
    node: &NodeContext,
    user: &BareJid,
) -> Result<Vec<(BareJid, Subscriber)>, Interruption> {
    let mut found = Vec::new();
    let query = ListRoomMemberships(ListRoomsOfUser { user: user.clone(), after: None });
    for (room, row) in node.storage.list(query).await? {
        let member = row.map(|row| Membership::from_row(&row)).transpose()?;
        found.extend(member.and_then(|member| member.subscriber()).map(|subscriber| (room, subscriber)));
    }
    Ok(found)
}

/// The rooms to which `user` has subscribed, sorted by service and name.
///
/// # Errors
/// The store does not respond, or a row is damaged.
pub async fn list_of_user(
    node: &NodeContext,
    user: &BareJid,
) -> Result<Vec<(BareJid, Subscriber)>, super::operator::RoomError> {
    Ok(read_of_user(node, user).await?)
}

/// Responds to a request to the service for the sender's subscriptions.
pub(super) fn list_for_sender(packet: &Packet, node: &Arc<NodeContext>) -> Outcome {
    let is_list = packet.stanza.payload().is_some_and(|payload| payload.name() == "subscriptions");
    let (Some(from), Some(service), true) = (packet.stanza.from(), packet.stanza.to(), is_list) else {
        return Outcome::refuse(packet, StanzaCondition::BadRequest);
    };
    let user = from.to_bare();
    let service = service.to_bare();
    let node = Arc::clone(node);
    let packet = packet.clone();
    Outcome::background(async move {
        let mut found = match read_of_user(&node, &user).await {
            Ok(found) => found,
            Err(Interruption::Store(error)) => return storage_failed(&packet, &error),
            Err(_) => return refusal(&packet, StanzaCondition::InternalServerError),
        };
        found.retain(|(room, _)| room.domain() == service.domain());
        let entries =
            found.iter().map(|(room, subscriber)| subscriber.to_element("subscription", Some(room)));
        let list = Element::builder("subscriptions", MUCSUB).append_all(entries).build();
        vec![Effect::Route(packet.stanza.result(Some(list)))]
    })
}
