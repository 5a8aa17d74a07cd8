//! The commands for rooms.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::arguments::{Arguments, address, word};
use super::room_options::{Changes, describe, fixed_fields, with_implied};
use super::{Answer, Context, PAGE, Refusal, YES, if_found, subscriptions};
use crate::health::record_api_room;
use crate::operations::rooms::{
    DestroyRoom, GetRoomAffiliation, GetRoomFields, ListOccupants, ListRoomMembers, ListRooms, ListedRoom,
    Occupant, PutRoom, PutRoomFields, PutRoomMember, RemoveRoomMember, RoomMember, RoomOptionChanges,
};
use crate::operations::{Error, ErrorKind, Operation, parse_address};

/// ejabberd has the status 400 for a room that is missing, or exists already.
pub(super) fn refusal(error: Error) -> Refusal {
    match error.kind {
        ErrorKind::NotFound | ErrorKind::Conflict => Error::invalid(error).into(),
        _ => error.into(),
    }
}

async fn change<O: Operation>(context: &Context, operation: O) -> Answer {
    context.run(operation).await.map(|_| YES.into()).map_err(refusal)
}

/// The address in the arguments `room` and `service`, which must be the only ones.
pub(super) fn room(arguments: Arguments) -> Result<String, Error> {
    let [room, service] = arguments.alias("name", "room").texts(["room", "service"])?;
    address(&room, &service)
}

pub(super) async fn create_room(context: &Context, arguments: Arguments) -> Answer {
    create(context, arguments, Vec::new()).await
}

pub(super) async fn create_room_with_opts(context: &Context, mut arguments: Arguments) -> Answer {
    let options = arguments.pairs("options")?;
    create(context, arguments, options).await
}

async fn create(context: &Context, arguments: Arguments, options: Vec<(String, String)>) -> Answer {
    let [room, service, host] = arguments.alias("name", "room").texts(["room", "service", "host"])?;
    if context.host_of(&service)? != parse_address(&host)?.as_str() {
        return Err(Error::invalid(format!("{service} does not belong to {host}")).into());
    }
    let node = &context.operations.node;
    let (listed, options): (Vec<_>, Vec<_>) =
        options.into_iter().partition(|(name, _)| name == "subscribers");
    let mut subscribers = Vec::new();
    for (_, value) in &listed {
        subscribers.extend(subscriptions::parse_option(value)?);
    }
    let mut changes = Changes::of(&options, &BTreeMap::new(), &node.config())?;
    let chosen: Vec<_> = changes.fields.keys().cloned().collect();
    for (name, value) in fixed_fields(&node.config()) {
        changes.fields.entry(name).or_insert(value);
    }
    let room = address(&room, &service)?;
    let answer = change(context, put(room.clone(), changes, true)).await?;
    record_api_room(node, &chosen);
    if !subscribers.is_empty() {
        subscriptions::add(context, room, subscribers).await?;
    }
    Ok(answer)
}

fn put(room: String, Changes { fields, members }: Changes, only_create: bool) -> PutRoomFields {
    let put = PutRoom {
        room,
        options: RoomOptionChanges::default(),
        members,
        invite: false,
        only_create,
        private: Some(false),
    };
    PutRoomFields { put, fields }
}

pub(super) async fn change_room_option(context: &Context, arguments: Arguments) -> Answer {
    let [room, service, option, value] =
        arguments.alias("name", "room").texts(["room", "service", "option", "value"])?;
    let room = address(&room, &service)?;
    // `PutRoom` would create a missing room.
    let current = context.run(GetRoomFields { room: room.clone() }).await.map_err(refusal)?;
    let config = context.operations.node.config();
    let options = with_implied(option, value, &current.fields, &config);
    change(context, put(room, Changes::of(&options, &current.fields, &config)?, false)).await
}

pub(super) async fn get_room_options(context: &Context, arguments: Arguments) -> Answer {
    let room = if_found(context.run(GetRoomFields { room: room(arguments)? }).await)?;
    Ok(room.map_or_else(|| json!({}), |room| describe(&room.fields)))
}

pub(super) async fn destroy_room(context: &Context, arguments: Arguments) -> Answer {
    change(context, DestroyRoom { room: room(arguments)?, reason: None }).await
}

pub(super) async fn muc_online_rooms(context: &Context, arguments: Arguments) -> Answer {
    Ok(rooms_of_service(context, arguments).await?.into_iter().map(|listed| listed.room).collect())
}

/// The rooms whose archive is on and has no messages.
pub(super) async fn rooms_empty_list(context: &Context, arguments: Arguments) -> Answer {
    let mut empty = Vec::new();
    for listed in rooms_of_service(context, arguments).await? {
        if listed.messages == 0
            && listed.options(&context.operations.node).await?.is_some_and(|options| options.archived)
        {
            empty.push(listed.room);
        }
    }
    Ok(empty.into())
}

/// The rooms of the argument `service`, sorted by address.
async fn rooms_of_service(context: &Context, arguments: Arguments) -> Result<Vec<ListedRoom>, Error> {
    let [service] = arguments.alias("host", "service").texts(["service"])?;
    let domain = (service != "global").then(|| context.host_of(&service)).transpose()?;
    let page = |after| ListRooms { domain: domain.clone(), after, limit: PAGE };
    let mut rooms = context.list(page, |listed| listed).await?;
    rooms.sort_unstable_by(|one, other| one.room.cmp(&other.room));
    Ok(rooms)
}

pub(super) async fn set_room_affiliation(context: &Context, arguments: Arguments) -> Answer {
    let arguments = arguments.alias("name", "room");
    let [room, service, user, affiliation] = if arguments.has("jid") {
        arguments.texts(["room", "service", "jid", "affiliation"])?
    } else {
        let [room, service, user, host, affiliation] =
            arguments.texts(["room", "service", "user", "host", "affiliation"])?;
        [room, service, if user.is_empty() { host } else { address(&user, &host)? }, affiliation]
    };
    let room = address(&room, &service)?;
    if affiliation == "none" {
        return change(context, RemoveRoomMember { room, user, reason: None }).await;
    }
    let affiliation = word("affiliation", &affiliation)?;
    change(context, PutRoomMember { room, user, affiliation, nick: None, reason: None, invite: false }).await
}

pub(super) async fn get_room_affiliations(context: &Context, arguments: Arguments) -> Answer {
    // Version 3 has no argument `name`.
    let has_whole_addresses = context.version >= 3 && !arguments.has("name");
    let room = room(arguments)?;
    let item = |RoomMember { user, affiliation, reason, .. }| {
        let reason = reason.unwrap_or_default();
        if has_whole_addresses {
            return json!({ "jid": user, "affiliation": affiliation, "reason": reason });
        }
        let (name, domain) = user.split_once('@').unwrap_or(("", &user));
        json!({ "username": name, "domain": domain, "affiliation": affiliation, "reason": reason })
    };
    let page = |after| ListRoomMembers { room: room.clone(), after, limit: PAGE };
    Ok(context.list(page, item).await.map_err(affiliations_refusal)?.into())
}

/// Back ends test whether a room exists by reading its affiliations, and compare the error with these words.
fn affiliations_refusal(error: Error) -> Refusal {
    match error.kind {
        ErrorKind::NotFound => Error::invalid("The room does not exist.").into(),
        _ => refusal(error),
    }
}

pub(super) async fn get_room_affiliation(context: &Context, arguments: Arguments) -> Answer {
    let [room, service, user] = arguments.alias("name", "room").texts(["room", "service", "jid"])?;
    let room = address(&room, &service)?;
    let found = context.run(GetRoomAffiliation { room, user }).await.map_err(affiliations_refusal)?;
    let affiliation = found.affiliation.map_or_else(|| json!("none"), |affiliation| json!(affiliation));
    Ok(context.single("affiliation", affiliation))
}

pub(super) async fn get_room_occupants_number(context: &Context, arguments: Arguments) -> Answer {
    let room = context.run(GetRoomFields { room: room(arguments)? }).await.map_err(refusal)?;
    Ok(context.single("occupants", room.occupants))
}

/// The rooms that the user has joined. The store has no index for this, so it reads the occupants of all rooms.
pub(super) async fn get_user_rooms(context: &Context, arguments: Arguments) -> Answer {
    let prefix = format!("{}/", arguments.user()?);
    let page = |after| ListRooms { domain: None, after, limit: PAGE };
    let occupied = context.list(page, |listed| (listed.occupants > 0).then_some(listed.room)).await?;
    let is_user = |occupant: Occupant| occupant.clients.iter().any(|client| client.starts_with(&prefix));
    let mut joined = Vec::new();
    for room in occupied.into_iter().flatten() {
        let page = |after| ListOccupants { room: room.clone(), after, limit: PAGE };
        // The room may have ended meanwhile.
        if if_found(context.list(page, is_user).await)?.is_some_and(|matches| matches.contains(&true)) {
            joined.push(room);
        }
    }
    Ok(joined.into())
}

pub(super) async fn get_room_occupants(context: &Context, arguments: Arguments) -> Answer {
    let room = room(arguments)?;
    let items = |Occupant { nick, role, clients }| -> Vec<Value> {
        clients.iter().map(|client| json!({ "jid": client, "nick": nick, "role": role })).collect()
    };
    let page = |after| ListOccupants { room: room.clone(), after, limit: PAGE };
    Ok(context.list(page, items).await.map_err(refusal)?.into_iter().flatten().collect())
}
