//! The subscribers of rooms (MucSub), who get a room's messages without joining it.

use althing_modules::rooms::operator::{self, SubscriptionChange};
use althing_modules::rooms::subscriptions::{self, Node, Subscriber};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;

use super::{page_of, parse_cursor, parse_member};
use crate::operations::prelude::*;

/// A subscriber of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoomSubscriber {
    /// An account of this server.
    pub user: String,
    /// The user's nickname in the room.
    pub nick: String,
    /// The subscribed nodes, such as `urn:xmpp:mucsub:nodes:messages`.
    pub nodes: Vec<String>,
}

impl From<Subscriber> for RoomSubscriber {
    fn from(Subscriber { user, nick, nodes }: Subscriber) -> Self {
        RoomSubscriber { user: user.into_inner(), nick, nodes: uris(&nodes) }
    }
}

fn uris(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|node| node.uri().to_owned()).collect()
}

/// Back ends for ejabberd may name nodes that it leaves out too. A list without any known node is a mistake.
fn parse_nodes(uris: &[String]) -> Result<Vec<Node>, Error> {
    let nodes = Node::parse_all(uris.iter().map(String::as_str));
    match uris.first() {
        Some(uri) if nodes.is_empty() => {
            Err(Error::invalid(format!("{uri:?} is not a node of rooms, such as {}", Node::Messages.uri())))
        }
        _ => Ok(nodes),
    }
}

/// Subscribe users to a room
///
/// The room must allow subscriptions. Users become members, also of a members-only room, and need no password. An existing
/// subscription is replaced. Either all users are subscribed, or none.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddRoomSubscribers {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// Up to 100 users.
    pub subscribers: Vec<RoomSubscriber>,
}

/// The resulting subscriptions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedRoomSubscribers {
    /// The users, without the nodes that this server does not know.
    pub subscribers: Vec<RoomSubscriber>,
}

impl Operation for AddRoomSubscribers {
    type Output = AddedRoomSubscribers;

    const SPEC: Spec = Spec::post("add_room_subscribers", "/v1/rooms/{room}/subscribers", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(
            r#"{"room": "team@conference.example.org", "subscribers": [{"user": "ann@example.org", "nick": "Ann", "nodes": ["urn:xmpp:mucsub:nodes:messages"]}]}"#,
        );

    async fn run(self, call: &Call<'_>) -> Result<AddedRoomSubscribers, Error> {
        let room = call.room(&self.room)?;
        let mut subscribers = Vec::new();
        for RoomSubscriber { user, nick, nodes } in self.subscribers {
            let user = parse_member(call, &user, Affiliation::Member)?;
            subscribers.push(Subscriber { user, nick, nodes: parse_nodes(&nodes)? });
        }
        let added = subscribers.iter().cloned().map(RoomSubscriber::from).collect();
        let change = SubscriptionChange::Subscribe(subscribers);
        operator::change_subscriptions(call.node, &room, &change, &call.caller.role).await?;
        Ok(AddedRoomSubscribers { subscribers: added })
    }
}

/// End a user's subscription to a room
///
/// A membership that the subscription has created ends too. It is not an error if the user is not subscribed.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveRoomSubscriber {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The address of the account.
    pub user: String,
}

impl Operation for RemoveRoomSubscriber {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_room_subscriber", "/v1/rooms/{room}/subscribers/{user}", Scope::RoomsWrite)
            .errors(&[ErrorKind::Conflict])
            .example(r#"{"room": "team@conference.example.org", "user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let room = call.room(&self.room)?;
        call.name_target(&self.user);
        let user = parse_member(call, &self.user, Affiliation::None)?;
        let members = operator::all_members(call.node, &room).await?;
        let changed = members.iter().any(|member| member.user == user && member.subscription.is_some());
        let change = SubscriptionChange::Unsubscribe(user);
        operator::change_subscriptions(call.node, &room, &change, &call.caller.role).await?;
        Ok(Changed { changed })
    }
}

/// List a room's subscribers
///
/// Results are sorted by domain and name. A page can be empty although more pages follow.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListRoomSubscribers {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListRoomSubscribers {
    type Output = Page<RoomSubscriber>;

    const SPEC: Spec = Spec::get("list_room_subscribers", "/v1/rooms/{room}/subscribers", Scope::RoomsRead)
        .example(r#"{"room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<RoomSubscriber>, Error> {
        let room = call.room(&self.room)?;
        let after = parse_cursor(self.after.as_deref())?;
        operator::overview(call.node, &room).await?;
        let members = operator::members(call.node, &room, after, self.limit.0).await?;
        Ok(page_of(members, |member| member.subscriber().map(RoomSubscriber::from)))
    }
}

/// List a user's room subscriptions
///
/// Results are sorted by the address of the room. A key restricted to some domains gets only their rooms.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListUserSubscriptions {
    /// The address of the account.
    pub user: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A user's subscription to a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoomSubscription {
    /// The address of the room.
    pub room: String,
    /// The user's nickname in the room.
    pub nick: String,
    /// The subscribed nodes.
    pub nodes: Vec<String>,
}

impl Operation for ListUserSubscriptions {
    type Output = Page<RoomSubscription>;

    const SPEC: Spec =
        Spec::get("list_user_subscriptions", "/v1/users/{user}/room-subscriptions", Scope::RoomsRead)
            .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<RoomSubscription>, Error> {
        let user = call.account(&self.user)?;
        let after = self.after.as_deref().map(|after| call.room(after)).transpose()?;
        operator::check_account(call.node, &user).await?;

        let domains = call.domains(None)?;
        let is_listed = |room: &BareJid| {
            let config = call.node.config();
            let host = config.rooms_host(room.domain().as_str());
            domains.iter().any(|domain| Some(domain.as_str()) == host)
                && after.as_ref().is_none_or(|after| room.as_str() > after.as_str())
        };
        let mut items = Vec::new();
        for (room, Subscriber { nick, nodes, .. }) in subscriptions::list_of_user(call.node, &user).await? {
            if is_listed(&room) {
                items.push(RoomSubscription { room: room.into_inner(), nick, nodes: uris(&nodes) });
            }
        }

        items.sort_unstable_by(|first, second| first.room.cmp(&second.room));
        let has_more = items.len() > self.limit.0;
        items.truncate(self.limit.0);
        let next = if has_more { items.last().map(|last| last.room.clone()) } else { None };
        Ok(Page { items, next })
    }
}
