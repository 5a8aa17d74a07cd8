//! PURE: requests that a room passes from one occupant to another, their answers (§17.4), and errors for its stanzas (§18.1.2).

use minidom::Node;

use althing_proto::jid::Jid;
use althing_proto::muc::Status;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_storage::MAX_MESSAGE_BYTES;

use super::occupants::{Cause, Occupant};
use super::{Handled, Incoming, MAX_ID_BYTES, Room, bad_request, filtered, limit_size, require};

/// XEP-0292.
const VCARD4: &str = "urn:ietf:params:xml:ns:vcard-4.0";
/// The beginnings of the names of nodes whose items do not name their account, or not after [`anonymized`]: avatar, nickname,
/// vCard4 and the keys for OMEMO. Others can: the author of a blog post, the user ID of an OpenPGP key.
const ANONYMOUS_NODES: [&str; 5] = [
    "urn:xmpp:avatar:",
    "http://jabber.org/protocol/nick",
    "urn:xmpp:vcard4",
    "urn:xmpp:omemo:",
    "eu.siacs.conversations.axolotl.",
];
/// Maximum size of a forwarded request of the type `get`, in bytes. One of the type `set` can be as large as a message.
const MAX_QUERY_BYTES: usize = 8 << 10;
/// The room remembers for this many requests that they are answered.
const MAX_ANSWERED: usize = 1_024;

/// The errors that say that an occupant cannot be reached (§18.1.2).
pub(super) const DELIVERY_ERRORS: [StanzaCondition; 7] = [
    StanzaCondition::Gone,
    StanzaCondition::ItemNotFound,
    StanzaCondition::RecipientUnavailable,
    StanzaCondition::Redirect,
    StanzaCondition::RemoteServerNotFound,
    StanzaCondition::RemoteServerTimeout,
    StanzaCondition::ServiceUnavailable,
];

/// A copy of an answer without the parts that can name its real sender (§17.4): the address in a vCard, the publishers of
/// items, and all of an error but its type and conditions.
fn anonymized(answer: &Stanza, is_kept: impl Fn(&Element) -> bool) -> Element {
    let mut element = filtered(answer, is_kept);
    for child in element.children_mut() {
        if child.is("error", ns::CLIENT) {
            let conditions = child.children().filter(|part| part.name() != "text");
            *child = Element::builder("error", ns::CLIENT)
                .attr(name!("type").to_owned(), child.attr("type"))
                .append_all(conditions.map(|condition| Element::bare(condition.name(), condition.ns())))
                .build();
        } else if child.is("vCard", ns::VCARD) {
            let fields = child.children().filter(|field| field.name() != "JABBERID");
            *child = Element::builder("vCard", ns::VCARD).append_all(fields.cloned()).build();
        } else if child.is("vcard", VCARD4) {
            remove_xmpp_uris(child);
        } else if child.is("pubsub", ns::PUBSUB) {
            for item in child.children_mut().flat_map(Element::children_mut) {
                item.unset(name!("publisher"));
                item.children_mut().filter(|payload| payload.is("vcard", VCARD4)).for_each(remove_xmpp_uris);
            }
        }
    }
    element
}

/// Removes the counterpart of `JABBERID` from a vCard4 (XEP-0292).
fn remove_xmpp_uris(vcard: &mut Element) {
    let is_xmpp = |uri: &Element| uri.text().trim().to_ascii_lowercase().starts_with("xmpp:");
    for node in vcard.take_nodes() {
        match node {
            Node::Element(field) if field.name() == "impp" && field.children().any(is_xmpp) => {}
            node => vcard.append_node(node),
        }
    }
}

/// Whether a request is for data of the account and not of a client: its vCard, or the items of a node of personal eventing
/// (XEP-0163 §2.1). The account sees only the occupant's address, so it gives out what is open to everybody. Unless
/// the room `shows_addresses`, requests for other nodes than [`ANONYMOUS_NODES`] go to a client, which knows whom it answers.
fn is_for_account(request: &Stanza, shows_addresses: bool) -> bool {
    let is_permitted = |items: &Element| {
        let node = items.attr("node").unwrap_or_default();
        items.is("items", ns::PUBSUB)
            && (shows_addresses || ANONYMOUS_NODES.iter().any(|name| node.starts_with(name)))
    };
    let is_account_data = |payload: &Element| {
        payload.has_ns(ns::VCARD)
            || payload.has_ns(VCARD4)
            || payload.is("pubsub", ns::PUBSUB)
                && payload.has_child("items", ns::PUBSUB)
                && payload.children().all(|child| is_permitted(child) || child.is("set", ns::RSM))
    };
    request.kind() == Kind::Iq(IqType::Get) && request.payload().is_some_and(is_account_data)
}

impl Room {
    pub(super) fn occupant_named(&self, nick: &str) -> Handled<&Occupant> {
        self.occupants
            .get(nick)
            .ok_or_else(|| StanzaError::new(StanzaCondition::ItemNotFound, "nobody has this nickname"))
    }

    /// Handles an error for a stanza of the room.
    pub(super) fn receive_error(&mut self, incoming: &Incoming<'_>) {
        let Incoming { stanza, sender, .. } = incoming;
        let Some(address) = self.occupant_of(&sender.jid).map(|occupant| occupant.address.clone()) else {
            return;
        };
        // For a client of this server, the route table says whether it is there. Its errors come from blocking, for example.
        if self.session_of(&sender.jid).is_none()
            && stanza.error_condition().is_some_and(|it| DELIVERY_ERRORS.contains(&it))
        {
            return self.remove_client(&sender.jid, &Cause::default().with(Status::Failure));
        }
        // The server itself reports that it could not deliver a private message.
        if matches!(stanza.kind(), Kind::Message(_))
            && sender.session.is_none()
            && let Some(author) = incoming.nick().and_then(|nick| self.occupants.get(nick))
        {
            let element = anonymized(stanza, |child| child.is("error", ns::CLIENT));
            let error = Stanza::from_parts(stanza.kind(), Some(address.into()), None, element);
            self.draft.routed.extend(author.clients().map(|client| error.with_to(client.clone())));
        }
    }

    /// Identifies the request `id` of `client` to `target`. Only the room can make this tag.
    fn request_tag(&self, client: &Jid, target: &Occupant, id: &str) -> StanzaId {
        let parts = ["request", client.as_str(), target.user.as_str(), id].map(str::as_bytes);
        StanzaId::derived(&self.settings.secret, &parts)
    }

    /// Handles a request to an occupant.
    pub(super) fn forward_request(&mut self, incoming: &Incoming<'_>, nick: &str) -> Handled {
        let Incoming { stanza, sender, .. } = incoming;
        let is_about = |namespace| stanza.payload().is_some_and(|payload| payload.has_ns(namespace));
        let asker = match self.sending_occupant(sender) {
            // §6.6.
            Err(_) if is_about(ns::DISCO_INFO) || is_about(ns::DISCO_ITEMS) => {
                Err(bad_request("you are not in the room"))
            }
            result => result,
        }?;
        if asker.nick() == nick && is_about(ns::PING) {
            // XEP-0410 §3.3.
            self.answer(stanza, stanza.result(None));
            return Ok(());
        }
        require(
            asker.nick() == nick || !self.settings.options.occupant_rules.forbids_queries,
            StanzaCondition::NotAllowed,
            "occupants cannot query each other in this room",
        )?;
        if stanza.kind() == Kind::Iq(IqType::Get) {
            limit_size("a query to an occupant", incoming.bytes, MAX_QUERY_BYTES)?;
        } else {
            // Such a request can ring a phone or offer a file, so it is a way to write privately.
            self.check_private_sender(asker.role)?;
            limit_size("a request to an occupant", incoming.bytes, MAX_MESSAGE_BYTES)?;
        }
        let target = self.occupant_named(nick)?;
        let id = stanza.id().unwrap_or_default();
        limit_size("the id of a request", id.len(), MAX_ID_BYTES)?;
        let to = match is_for_account(stanza, self.settings.options.is_non_anonymous) {
            true => Some(target.user.clone().into()),
            false => target.clients().next_back().cloned(),
        };
        // The new id leads the answer back without any state, also after a move of the room.
        let tag = self.request_tag(&sender.jid, target, id);
        let mut element = filtered(stanza, |_| true);
        element.set(name!("id"), format!("{tag}:{}:{}{id}", target.nick().len(), target.nick()));
        let request = Stanza::from_parts(stanza.kind(), Some(asker.address.clone().into()), to, element);
        let is_blocked = incoming.found.blockers.contains(&target.user);
        self.limit_rate(incoming)?;
        if is_blocked {
            // This is the response of a client that does not support the request. An error of the room would name the room.
            self.draft.routed.extend(stanza.error(StanzaCondition::ServiceUnavailable));
            return Ok(());
        }

        // A client can use an id again.
        self.answered.retain(|other| *other != tag);
        self.draft.bytes += incoming.bytes;
        self.draft.routed.push(request);
        Ok(())
    }

    /// Returns an answer to the client that has asked. Others are dropped (RFC 6120 §8.2.3), and so are further answers to the same
    /// request, which no limit would apply to.
    pub(super) fn forward_answer(&mut self, incoming: &Incoming<'_>) {
        let answer = || {
            let (tag, rest) = incoming.stanza.id()?.split_once(':')?;
            let tag: StanzaId = tag.parse().ok().filter(|tag| !self.answered.contains(tag))?;
            let (length, rest) = rest.split_once(':')?;
            let (nick, id) = rest.split_at_checked(length.parse().ok()?)?;
            let target = self.occupants.get(nick).filter(|target| target.user == incoming.sender.user)?;
            let mut clients = self.occupants.get(incoming.nick()?)?.clients();
            let client = clients.find(|client| self.request_tag(client, target, id) == tag)?;
            let mut element = anonymized(incoming.stanza, |_| true);
            element.set(name!("id"), id);
            let from = Some(target.address.clone().into());
            Some((tag, Stanza::from_parts(incoming.stanza.kind(), from, Some(client.clone()), element)))
        };
        let Some((tag, answer)) = answer() else { return };
        self.answered.truncate(MAX_ANSWERED - 1);
        self.answered.push_front(tag);
        self.draft.bytes += incoming.bytes;
        self.draft.routed.push(answer);
    }
}
