//! PURE: slash commands and their replies.
//!
//! A command is neither published nor archived. Only its sender's clients get a reflection, which they wait for (§7.4). The step
//! commits that event, so a command that is resent does not run twice.

use althing_base::rules::message_text::MessageText;
use althing_base::rules::room_events::{Event, Notice};
use althing_base::rules::shared_stanza::SharedStanza;
use althing_proto::disco::Item;
use althing_proto::jid::Jid;
use althing_proto::muc::Role;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};

use super::{Handled, Incoming, Room, bad_request, limit_size, require, text_element};
use crate::rooms::commands::{Command, CommandCall, is_command_name};

/// The node that lists the commands (XEP-0030 §4.2), and the namespace of `<private/>`, which marks a message for one occupant.
pub(super) const COMMANDS: &str = "urn:althing:commands:0";
/// XEP-0308.
const CORRECTION: &str = "urn:xmpp:message-correct:0";
/// Maximum size of a command or a private reply in bytes. Each client of the occupant has its own event.
const MAX_PRIVATE_BYTES: usize = 64 << 10;

/// The name and the text of what may be a command. Phones add capitals and spaces, which must not publish one by accident.
fn parse(body: &str) -> Option<(String, &str)> {
    let rest = body.trim().strip_prefix('/')?;
    let (name, text) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    Some((name.to_lowercase(), text.trim_start())).filter(|(name, _)| is_command_name(name))
}

/// Whether a request asks for the list of commands.
pub(super) fn is_list_request(query: &Element) -> bool {
    query.has_ns(ns::DISCO_ITEMS) && query.attr("node") == Some(COMMANDS)
}

/// Whether the room has to know its commands to handle a stanza.
pub(crate) fn needs_commands(stanza: &Stanza) -> bool {
    match stanza.kind() {
        Kind::Message(MessageType::Groupchat) => parse(&MessageText::of(stanza.element()).body).is_some(),
        Kind::Iq(IqType::Get) => stanza.payload().is_some_and(is_list_request),
        _ => false,
    }
}

fn known_commands<'a>(incoming: &'a Incoming<'_>) -> Handled<&'a [Command]> {
    let text = "the server cannot read its commands now: try again later";
    incoming
        .found
        .commands
        .as_deref()
        .ok_or_else(|| StanzaError::new(StanzaCondition::ResourceConstraint, text))
}

impl Room {
    /// Accepts the message of an occupant or subscriber if it is a command. Returns whether it is.
    pub(super) fn receive_command(
        &mut self,
        incoming: &Incoming<'_>,
        address: &Jid,
        role: Role,
    ) -> Handled<bool> {
        let body = MessageText::of(incoming.stanza.element()).body;
        let Some((name, text)) = parse(&body) else { return Ok(false) };
        let Some(command) = known_commands(incoming)?.iter().find(|command| command.name == name) else {
            return Ok(false);
        };

        self.check_speaker(incoming, role)?;
        // It would otherwise either run again, or be published.
        if incoming.stanza.element().has_child("replace", CORRECTION) {
            return Err(bad_request("an edit cannot run a command: send it as a new message"));
        }

        self.send_privately(incoming, address.clone(), &incoming.sender.jid)?;
        let call = CommandCall {
            room: self.jid.clone(),
            sender: incoming.sender.jid.clone(),
            nick: address.resource().map(|nick| nick.as_str().to_owned()).unwrap_or_default(),
            role,
            text: text.to_owned(),
        };
        self.draft.commands.push((command.clone(), call));
        Ok(true)
    }

    /// Sends the reply to a command in the name of the room: to all occupants, or to the one that has the client `only_to`.
    pub(crate) fn reply_to_command(&mut self, incoming: &Incoming<'_>, only_to: Option<&Jid>) -> Handled {
        if !self.exists_for(&incoming.sender) {
            return Err(self.absence());
        }
        let room = Jid::from(self.jid.clone());
        match only_to {
            Some(client) => self.send_privately(incoming, room, client),
            None => self.send_to_all(incoming, room, Role::Moderator).map(drop),
        }
    }

    /// Sends a `groupchat` message to one occupant or subscriber. Unlike a private message, it appears in the room's window.
    fn send_privately(&mut self, incoming: &Incoming<'_>, from: Jid, client: &Jid) -> Handled {
        limit_size("a command or its private reply", incoming.bytes, MAX_PRIVATE_BYTES)?;
        self.check_disk()?;
        // The client may have reconnected with another resource.
        let of_user = || self.occupants.values().find(|occupant| occupant.user == client.to_bare());
        let occupant = self.occupant_of(client).or_else(of_user);
        let clients = Vec::from_iter(occupant.into_iter().flat_map(|occupant| occupant.clients().cloned()));
        let is_reachable = !clients.is_empty() || self.is_subscriber(&client.to_bare());
        require(is_reachable, StanzaCondition::ItemNotFound, "the user has left the room")?;
        let mut element = self.reflected_message(incoming)?;
        if element.attr("id").is_none() && from.is_bare() {
            element.set(name!("id"), self.unique_id().to_string());
        }
        self.emit_privately(element, from, client, clients);
        Ok(())
    }

    /// Shows a notice of the room in the window of one client, if that is an occupant or belongs to a subscriber.
    pub(super) fn notify_privately(&mut self, client: &Jid, text: &str) {
        let clients = Vec::from_iter(self.occupant_of(client).map(|_| client.clone()));
        if clients.is_empty() && !self.is_subscriber(&client.to_bare()) || self.check_disk().is_err() {
            return;
        }
        let mut element = self
            .own_message(MessageType::Groupchat, [text_element("body", ns::CLIENT, text)])
            .element()
            .clone();
        element.set(name!("id"), self.unique_id().to_string());
        self.emit_privately(element, self.jid.clone().into(), client, clients);
    }

    /// Sends a message to `clients`. Without any, the subscriber who has the client `recipient` gets an event.
    fn emit_privately(&mut self, mut element: Element, from: Jid, recipient: &Jid, clients: Vec<Jid>) {
        element.append_child(Element::bare("private", COMMANDS));
        let message = Stanza::from_parts(Kind::Message(MessageType::Groupchat), Some(from), None, element);
        if clients.is_empty() {
            self.send_private_notice(&recipient.to_bare(), message.clone());
            // The step needs an event of its own to recognize a command that is sent again.
            let notice = Notice::Stanzas(Vec::new());
            self.emit(Event::Direct { to: recipient.clone(), notice, is_stored: true });
        }

        let message = SharedStanza::from(message);
        let is_stored = message.xml().len() * clients.len() <= super::private::MAX_STORED_BYTES;
        for to in clients {
            self.emit(Event::Direct { to, notice: Notice::Stanzas(vec![message.clone()]), is_stored });
        }
        self.draft.has_private_messages = true;
    }

    /// The response to a [list request](is_list_request).
    pub(super) fn list_commands(&self, incoming: &Incoming<'_>) -> Handled<Element> {
        let text = "you cannot see the commands of this room";
        require(self.can_read(&incoming.sender), StanzaCondition::Forbidden, text)?;
        let item = |it: &Command| Item::node(self.jid.clone(), &it.name, Some(&it.description));
        Ok(Item::list(Some(COMMANDS), &Vec::from_iter(known_commands(incoming)?.iter().map(item))))
    }
}
