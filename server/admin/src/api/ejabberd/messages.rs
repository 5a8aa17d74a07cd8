//! The commands that send and count messages.

use althing_engine::assembly::stream_limits;
use althing_proto::ns;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::reader::{StreamReader, XmlEvent};
use althing_proto::xml::{Element, name, writer};

use super::arguments::{Arguments, address, word};
use super::{Answer, Context, YES, if_found};
use crate::operations::messages::{SendMessage, SendStanza, SendType};
use crate::operations::rooms::ListRoomMembers;
use crate::operations::users::GetDelivery;
use crate::operations::values::{Limit, check_text};
use crate::operations::{Error, parse_address};

/// The maximum number of receivers of one invitation.
const MAX_INVITED: usize = 100;

pub(super) async fn send_message(context: &Context, arguments: Arguments) -> Answer {
    let [kind, from, to, subject, body] = arguments.texts(["type", "from", "to", "subject", "body"])?;
    let [subject, body] = [subject, body].map(|text| Some(text).filter(|text| !text.is_empty()));
    let mut send = envelope(&kind, &from, to)?;
    send.message = SendMessage { subject, body, ..send.message };
    context.change(send).await
}

pub(super) async fn get_offline_count(context: &Context, arguments: Arguments) -> Answer {
    let delivery = if_found(context.run(GetDelivery { user: arguments.user()? }).await)?;
    Ok(context.single("value", delivery.map_or(0, |delivery| delivery.waiting)))
}

pub(super) async fn send_stanza(context: &Context, arguments: Arguments) -> Answer {
    let [from, to, stanza] = arguments.texts(["from", "to", "stanza"])?;
    let message = parse_message(context, &stanza)?;
    let mut send = envelope(message.attr("type").unwrap_or_default(), &from, to)?;
    send.message.xml = Some(message.children().map(|child| writer::to_string(child, ns::CLIENT)).collect());
    send.message.id = message.attr("id").map(str::to_owned);
    send.language = message.lang().map(str::to_owned);
    context.change(send).await
}

/// A message without content.
fn envelope(kind: &str, from: &str, to: String) -> Result<SendStanza, Error> {
    let kind = if kind.is_empty() { SendType::Normal } else { word("type", kind)? };
    let sender = parse_address(from)?;
    let mut resource = sender.resource().map(|resource| resource.as_str().to_owned());
    if resource.is_some() && sender.node().is_none() {
        // Clients could take it for one of the server's own notifications.
        return Err(Error::invalid("a domain cannot send with a resource: send from the domain alone"));
    }
    // ejabberd needs the resource to find an occupant. The others in the room do not get it.
    if kind == SendType::Groupchat
        && resource.take().is_some()
        && sender.to_bare() == parse_address(&to)?.into_bare()
    {
        return Err(Error::invalid(
            "a room cannot post under a nickname: send from a user, or from the room",
        ));
    }
    let from = sender.into_bare().into_inner();
    let message = SendMessage { from, to, kind: Some(kind), ..SendMessage::default() };
    Ok(SendStanza { message, resource, language: None })
}

fn parse_message(context: &Context, stanza: &str) -> Result<Element, Error> {
    // The outer element gives the stanza its namespace.
    let document = format!("<stanza xmlns='{}'>{stanza}</stanza>", ns::CLIENT);
    let mut rest = document.as_bytes();
    let limits = stream_limits(&context.operations.node.config());
    let outer = match StreamReader::document(limits).next(&mut rest) {
        Ok(Some(XmlEvent::Element(outer))) if rest.is_empty() => outer,
        Ok(_) => return Err(Error::invalid("the stanza is not complete")),
        Err(error) => return Err(Error::invalid(format!("the stanza cannot be read: {error}"))),
    };
    let is_alone = outer.children().count() == 1 && outer.text().trim().is_empty();
    let message = outer.get_child("message", ns::CLIENT).filter(|it| is_alone && it.text().trim().is_empty());
    let message = message.ok_or_else(|| Error::invalid("the stanza must be one <message/> with elements"))?;
    let known = ["from", "to", "type", "id"].into_iter().filter(|name| message.attr(*name).is_some());
    if known.count() + usize::from(message.lang().is_some()) < message.attrs().len() {
        return Err(Error::invalid("a message can have only the attributes from, to, type, id and xml:lang"));
    }
    Ok(message.clone())
}

pub(super) async fn send_direct_invitation(context: &Context, mut arguments: Arguments) -> Answer {
    let users = arguments.list("users", &[':'])?;
    let [room, service, password, reason] =
        arguments.alias("name", "room").texts(["room", "service", "password", "reason"])?;
    if !(1..=MAX_INVITED).contains(&users.len()) {
        return Err(Error::invalid(format!("an invitation must name 1 to {MAX_INVITED} users")).into());
    }

    let room = address(&room, &service)?;
    // Fails if the room does not exist.
    context.run(ListRoomMembers { room: room.clone(), after: None, limit: Limit(1) }).await?;
    let from = context.host_of(&service)?;

    let mut invitation = Element::bare("x", ns::DIRECT_INVITATION);
    invitation.set(name!("jid"), room);
    for (name, value) in [(name!("password"), password), (name!("reason"), reason)] {
        if !matches!(value.as_str(), "" | "none") {
            check_text(&value)?;
            invitation.set(name, value);
        }
    }
    let xml =
        [invitation, Element::bare("store", ns::HINTS)].map(|it| writer::to_string(&it, ns::CLIENT)).concat();

    for (invited, to) in users.into_iter().enumerate() {
        let message = SendMessage { xml: Some(xml.clone()), ..envelope("normal", &from, to)?.message };
        let explain =
            |error: Error| Error::new(error.kind, format!("{error}; users invited so far: {invited}"));
        context.run(message).await.map_err(explain)?;
    }
    Ok(YES.into())
}
