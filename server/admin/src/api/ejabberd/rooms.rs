//! The commands for rooms.

use serde_json::{Value, json};

use super::arguments::{Arguments, address, word};
use super::room_options::{Changes, describe};
use super::{Answer, Context, PAGE, Refusal, YES, if_found};
use crate::operations::rooms::{
    DestroyRoom, GetRoom, ListOccupants, ListRoomMembers, ListRooms, Occupant, PutRoom, PutRoomMember,
    RemoveRoomMember, RoomMember,
};
use crate::operations::{Error, ErrorKind, Operation, parse_address};

/// ejabberd has the status 400 for a room that is missing, or exists already.
fn refusal(error: Error) -> Refusal {
    match error.kind {
        ErrorKind::NotFound | ErrorKind::Conflict => Error::invalid(error).into(),
        _ => error.into(),
    }
}

async fn change<O: Operation>(context: &Context, operation: O) -> Answer {
    context.run(operation).await.map(|_| YES.into()).map_err(refusal)
}

/// The address in the arguments `room` and `service`, which must be the only ones.
fn room(arguments: Arguments) -> Result<String, Error> {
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
    let Changes { options, members } = Changes::for_new_room(options)?;
    let room = address(&room, &service)?;
    change(context, PutRoom { room, options, members, invite: false, only_create: true }).await
}

pub(super) async fn change_room_option(context: &Context, arguments: Arguments) -> Answer {
    let [room, service, option, value] =
        arguments.alias("name", "room").texts(["room", "service", "option", "value"])?;
    // `PutRoom` would create a missing room.
    let room = context.run(GetRoom { room: address(&room, &service)? }).await.map_err(refusal)?;
    let Changes { options, members } = Changes::for_room(&room.options, option, value)?;
    change(context, PutRoom { room: room.room, options, members, invite: false, only_create: false }).await
}

pub(super) async fn get_room_options(context: &Context, arguments: Arguments) -> Answer {
    let room = if_found(context.run(GetRoom { room: room(arguments)? }).await)?;
    Ok(room.map_or_else(|| json!({}), |room| describe(&room.options)))
}

pub(super) async fn destroy_room(context: &Context, arguments: Arguments) -> Answer {
    change(context, DestroyRoom { room: room(arguments)?, reason: None }).await
}

pub(super) async fn muc_online_rooms(context: &Context, arguments: Arguments) -> Answer {
    let [service] = arguments.alias("host", "service").texts(["service"])?;
    let domain = (service != "global").then(|| context.host_of(&service)).transpose()?;
    let page = |after| ListRooms { domain: domain.clone(), after, limit: PAGE };
    let mut rooms = context.list(page, |listed| listed.room).await?;
    rooms.sort_unstable();
    Ok(rooms.into())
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
    Ok(context.list(page, item).await.map_err(refusal)?.into())
}

pub(super) async fn get_room_occupants(context: &Context, arguments: Arguments) -> Answer {
    let room = room(arguments)?;
    let items = |Occupant { nick, role, clients }| -> Vec<Value> {
        clients.iter().map(|client| json!({ "jid": client, "nick": nick, "role": role })).collect()
    };
    let page = |after| ListOccupants { room: room.clone(), after, limit: PAGE };
    Ok(context.list(page, items).await.map_err(refusal)?.into_iter().flatten().collect())
}
