//! The commands for room subscriptions (MucSub).

use serde_json::json;

use super::arguments::{Arguments, address};
use super::rooms::{refusal, room};
use super::{Answer, Context, PAGE, Refusal, YES};
use crate::operations::rooms::subscribers::{
    AddRoomSubscribers, ListRoomSubscribers, ListUserSubscriptions, RemoveRoomSubscriber, RoomSubscriber,
    RoomSubscription,
};
use crate::operations::{Error, parse_address};

/// The beginning of all node names.
const NODE_PREFIX: &str = "urn:xmpp:mucsub:nodes:";

/// Takes an address. Since version 3, its domain is in a separate argument. ejabberd ignores a resource.
fn take_address(arguments: &mut Arguments, name: &str, domain_name: &str) -> Result<String, Error> {
    let text = arguments.take(name)?;
    if arguments.has(domain_name) {
        return address(&text, &arguments.take(domain_name)?);
    }
    Ok(parse_address(&text)?.into_bare().into_inner())
}

/// Takes the nodes, which version 0 separates by commas.
fn take_nodes(arguments: &mut Arguments) -> Result<Vec<String>, Error> {
    if !arguments.has("nodes") {
        return Err(Error::invalid("the argument `nodes` is missing"));
    }
    Ok(arguments.list("nodes", &[','])?.iter().map(|node| node.trim().to_owned()).collect())
}

/// Takes the remaining arguments, which must be a user and `nick`.
fn subscriber(mut arguments: Arguments, nodes: Vec<String>) -> Result<RoomSubscriber, Error> {
    let user = take_address(&mut arguments, "user", "host")?;
    let [nick] = arguments.texts(["nick"])?;
    Ok(RoomSubscriber { user, nick, nodes })
}

/// Reads the room option `subscribers`.
pub(super) fn parse_option(value: &str) -> Result<Vec<RoomSubscriber>, Error> {
    let mut subscribers = Vec::new();
    for entry in value.split([',', ';']).filter(|entry| !entry.is_empty()) {
        let parts: Vec<_> = entry.split([':', '=']).collect();
        let [user, nick, nodes @ ..] = parts.as_slice() else { return Err(invalid_option()) };
        if nodes.is_empty() {
            return Err(invalid_option());
        }
        subscribers.push(RoomSubscriber {
            user: parse_address(user)?.into_bare().into_inner(),
            nick: (*nick).to_owned(),
            nodes: nodes.iter().map(|node| format!("{NODE_PREFIX}{node}")).collect(),
        });
    }
    Ok(subscribers)
}

fn invalid_option() -> Error {
    Error::invalid("the option subscribers must be like ann@example.org=Ann=messages=subject")
}

/// Returns the subscribers as they are stored.
pub(super) async fn add(
    context: &Context,
    room: String,
    subscribers: Vec<RoomSubscriber>,
) -> Result<Vec<RoomSubscriber>, Refusal> {
    Ok(context.run(AddRoomSubscribers { room, subscribers }).await.map_err(refusal)?.subscribers)
}

pub(super) async fn subscribe_room(context: &Context, mut arguments: Arguments) -> Answer {
    let room = take_address(&mut arguments, "room", "service")?;
    let nodes = take_nodes(&mut arguments)?;
    let added = add(context, room, vec![subscriber(arguments, nodes)?]).await?;
    Ok(added.into_iter().flat_map(|subscriber| subscriber.nodes).collect())
}

pub(super) async fn subscribe_room_many(context: &Context, mut arguments: Arguments) -> Answer {
    let room = take_address(&mut arguments, "room", "service")?;
    let nodes = take_nodes(&mut arguments)?;
    let users = arguments.objects("users")?;
    arguments.texts([])?;
    let subscribers = users.into_iter().map(|user| subscriber(user.alias("jid", "user"), nodes.clone()));
    add(context, room, subscribers.collect::<Result<_, _>>()?).await?;
    Ok(YES.into())
}

pub(super) async fn unsubscribe_room(context: &Context, mut arguments: Arguments) -> Answer {
    let room = take_address(&mut arguments, "room", "service")?;
    let user = take_address(&mut arguments, "user", "host")?;
    arguments.texts([])?;
    context.run(RemoveRoomSubscriber { room, user }).await.map_err(refusal)?;
    Ok(YES.into())
}

pub(super) async fn get_subscribers(context: &Context, arguments: Arguments) -> Answer {
    let room = room(arguments)?;
    let page = |after| ListRoomSubscribers { room: room.clone(), after, limit: PAGE };
    Ok(context.list(page, |subscriber| subscriber.user).await.map_err(refusal)?.into())
}

pub(super) async fn get_user_subscriptions(context: &Context, arguments: Arguments) -> Answer {
    let user = arguments.user()?;
    let page = |after| ListUserSubscriptions { user: user.clone(), after, limit: PAGE };
    let item =
        |RoomSubscription { room, nick, nodes }| json!({ "roomjid": room, "usernick": nick, "nodes": nodes });
    Ok(context.list(page, item).await?.into())
}
