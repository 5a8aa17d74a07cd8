//! Creates and enters numbered chat rooms (XEP-0045).

use std::collections::BTreeSet;

use althing_proto::ns;
use anyhow::{Result, ensure};
use minidom::Element;

use crate::client::Client;
use crate::setup::DOMAIN;

/// Configuration without the limits that a test under load would reach.
pub const UNLIMITED: &str = "[rooms]\nmessages_per_minute = 0\ncreated_per_user = 100000\n";

/// The address of the room with this number.
pub fn address(room: usize) -> String {
    format!("room{room}@conference.{DOMAIN}")
}

/// The number of the room from which a stanza comes.
pub fn room_of(stanza: &Element) -> Option<usize> {
    stanza.attr("from")?.strip_prefix("room")?.split_once("@conference.")?.0.parse().ok()
}

/// The nickname of the occupant from which a stanza comes.
pub fn nick_of(stanza: &Element) -> Option<&str> {
    Some(stanza.attr("from")?.split_once('/')?.1)
}

/// The presence that enters a room and asks for its last message.
pub fn join_request(room: usize, nick: &str, status: &str) -> String {
    format!(
        "<presence to='{}/{nick}'><status>{status}</status><x xmlns='{}'><history maxstanzas='1'/></x></presence>",
        address(room),
        ns::MUC
    )
}

/// A message to all occupants. `id` is also its text and its origin-id.
pub fn message(room: usize, id: &str) -> String {
    format!(
        "<message to='{}' type='groupchat' id='{id}'><body>{id}</body><origin-id xmlns='{}' id='{id}'/></message>",
        address(room),
        ns::STANZA_ID
    )
}

/// Enters a room. Returns the nicknames of the other occupants. Other stanzas before the subject are dropped.
///
/// # Errors
/// The room refuses the client, or does not answer in time.
pub async fn join(client: &mut Client, room: usize, nick: &str) -> Result<BTreeSet<String>> {
    client.send(&join_request(room, nick, "here")).await?;
    let mut others = BTreeSet::new();
    loop {
        let stanza = client.recv_until(|stanza| room_of(stanza) == Some(room)).await?;
        ensure!(stanza.attr("type") != Some("error"), "{nick} cannot enter: {stanza:?}");
        if stanza.has_child("subject", ns::CLIENT) {
            return Ok(others);
        }
        if stanza.name() == "presence" {
            others.extend(nick_of(&stanza).filter(|other| *other != nick).map(str::to_owned));
        }
    }
}

/// Leaves a room. Other stanzas before the confirmation are dropped.
///
/// # Errors
/// The room does not answer in time.
pub async fn leave(client: &mut Client, room: usize, nick: &str) -> Result<()> {
    let own = format!("{}/{nick}", address(room));
    client.send(&format!("<presence to='{own}' type='unavailable'/>")).await?;
    let is_left =
        |stanza: &Element| stanza.attr("from") == Some(&own) && stanza.attr("type") == Some("unavailable");
    client.recv_until(is_left).await.map(drop)
}

/// Creates a persistent room without occupants.
///
/// # Errors
/// The server refuses a step, or does not answer in time.
pub async fn create(owner: &mut Client, room: usize) -> Result<()> {
    create_with(owner, room, "").await
}

/// Creates a persistent members-only room with one member.
///
/// # Errors
/// See [`create`].
pub async fn create_for_member(owner: &mut Client, room: usize, member: &str) -> Result<()> {
    create_with(owner, room, "<field var='muc#roomconfig_membersonly'><value>1</value></field>").await?;
    let query =
        format!("<query xmlns='{}'><item affiliation='member' jid='{member}'/></query>", ns::MUC_ADMIN);
    let answer = owner.iq("set", Some(&address(room)), &query).await?;
    ensure!(answer.attr("type") == Some("result"), "the member cannot be added: {answer:?}");
    Ok(())
}

async fn create_with(owner: &mut Client, room: usize, fields: &str) -> Result<()> {
    join(owner, room, "owner").await?;
    let form = format!(
        "<query xmlns='{}'><x xmlns='{}' type='submit'><field var='FORM_TYPE'><value>{}#roomconfig</value></field>\
         <field var='muc#roomconfig_persistentroom'><value>1</value></field>{fields}</x></query>",
        ns::MUC_OWNER,
        ns::DATA_FORMS,
        ns::MUC
    );
    let answer = owner.iq("set", Some(&address(room)), &form).await?;
    ensure!(answer.attr("type") == Some("result"), "the room cannot be configured: {answer:?}");
    leave(owner, room, "owner").await
}
