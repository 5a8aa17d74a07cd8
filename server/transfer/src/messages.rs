//! PURE: checks imported messages, and gives them their ids.

use althing_proto::jid::{self, BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::writer::hashed_form;
use althing_proto::xml::{Element, name};
use althing_storage::{ImportData, MAX_LARGE_MESSAGE_BYTES};

/// Maximum length of the id of a message, in bytes.
const MAX_ID_BYTES: usize = 1_024;

/// Why a record is not imported.
#[derive(Debug)]
pub(super) enum Unusable {
    /// It violates a rule of its format.
    Broken(String),
    /// It is valid, but this server has no place for it.
    Skipped(String),
}

impl From<&str> for Unusable {
    fn from(problem: &str) -> Self {
        Unusable::Broken(problem.to_owned())
    }
}

/// Parses an address. `what` names it in the error.
pub(super) fn address(text: &str, what: &str) -> Result<Jid, Unusable> {
    jid::parse(text)
        .map_err(|error| Unusable::Broken(format!("{what} {text:?} is not a valid address: {error}")))
}

/// Counts the messages in a row that have the same time.
#[derive(Default)]
pub(super) struct SameTime {
    stamp: Option<Timestamp>,
    count: u16,
}

impl SameTime {
    /// Returns how many messages before this one have its time.
    pub(super) fn count(&mut self, stamp: Timestamp) -> u16 {
        self.count = if self.stamp.replace(stamp) == Some(stamp) { self.count.saturating_add(1) } else { 0 };
        self.count
    }
}

fn names(element: &Element, attribute: &str, address: &str) -> bool {
    element.attr(attribute).and_then(|text| jid::parse(text).ok()).is_some_and(|jid| jid.as_str() == address)
}

/// Whether `child` has the id of the message in the archive of `owner` (XEP-0359 §3).
pub(super) fn is_id_by(child: &Element, owner: &BareJid) -> bool {
    child.is("stanza-id", ns::STANZA_ID) && names(child, "by", owner.as_str())
}

/// Removes the children for which `is_removed` is true, and returns them.
pub(super) fn remove_children(element: &mut Element, is_removed: impl Fn(&Element) -> bool) -> Vec<Element> {
    let mut removed = Vec::new();
    for node in element.take_nodes() {
        match node.as_element().is_some_and(&is_removed) {
            true => removed.extend(node.into_element()),
            false => element.append_node(node),
        }
    }
    removed
}

fn id_element(owner: &BareJid, id: &str) -> Element {
    Element::builder("stanza-id", ns::STANZA_ID).set(name!("by"), owner.as_str()).set(name!("id"), id).build()
}

/// A message that can be stored.
pub(super) struct Message {
    /// The message without its id.
    pub(super) stanza: Stanza,
    /// The id that clients know.
    id: Option<String>,
}

impl Message {
    /// `id` is the one in the archive of `owner`, if the source has it outside the message.
    pub(super) fn read(mut element: Element, owner: &BareJid, id: Option<String>) -> Result<Self, Unusable> {
        let inner = remove_children(&mut element, |child| is_id_by(child, owner));
        let id = id.or_else(|| Some(inner.last()?.attr("id")?.to_owned())).filter(|id| !id.is_empty());
        if id.as_ref().is_some_and(|id| id.len() > MAX_ID_BYTES || id.contains(char::is_control)) {
            return Err("the id of the message is too long, or has control characters".into());
        }
        let stanza = Stanza::parse(element).ok().filter(|stanza| matches!(stanza.kind(), Kind::Message(_)));
        let stanza = stanza.ok_or("this is not a <message/>, or one of its addresses is not valid")?;
        if stanza.to_bytes().len() > MAX_LARGE_MESSAGE_BYTES {
            return Err(Unusable::Skipped(format!(
                "the message is larger than {} KiB",
                MAX_LARGE_MESSAGE_BYTES >> 10
            )));
        }
        Ok(Message { stanza, id })
    }

    /// The id that the message had, or else one that each import gives it.
    fn id_text(&self, owner: &BareJid, stamp: Option<Timestamp>, position: u16) -> String {
        self.id.clone().unwrap_or_else(|| {
            let stamp = stamp.map_or(0, Timestamp::as_millis).to_be_bytes();
            let xml = self.stanza.to_bytes();
            StanzaId::derived(
                owner.as_str().as_bytes(),
                &[&stamp, &position.to_be_bytes(), &hashed_form(&xml)],
            )
            .to_string()
        })
    }

    /// The id for the store, and the element that keeps its text.
    pub(super) fn id(&self, owner: &BareJid, stamp: Timestamp, position: u16) -> (StanzaId, Element) {
        let text = self.id_text(owner, Some(stamp), position);
        (StanzaId::named(&text), id_element(owner, &text))
    }

    /// The message for the archive of a user.
    pub(super) fn archived(&self, user: &BareJid, stamp: Timestamp, position: u16) -> ImportData {
        let own = Jid::from(user.clone());
        let from = self.stanza.from().unwrap_or(&own);
        let to = self.stanza.to().unwrap_or(&own);
        let outgoing = from.to_bare() == *user && to.to_bare() != *user;
        let (id, element) = self.id(user, stamp, position);
        let with = if outgoing { to } else { from }.clone();
        let xml = self.stanza.with_child(element).to_standalone();
        ImportData::Archived { id, stamp, position, with, outgoing, xml: xml.into() }
    }
}

/// A message for the inbox of a user. `now` is its time if it has none.
pub(super) fn waiting(
    mut element: Element,
    user: &BareJid,
    stamp: Option<Timestamp>,
    (now, expires): (Timestamp, Timestamp),
    same_time: &mut SameTime,
) -> Result<ImportData, Unusable> {
    // This server adds its own `<delay/>` when it delivers the message.
    let is_own =
        |child: &Element| child.is("delay", ns::DELAY) && names(child, "from", user.domain().as_str());
    let own = remove_children(&mut element, is_own);
    let delay = own.last().or_else(|| element.get_child("delay", ns::DELAY));
    let stamp = stamp.or_else(|| Timestamp::from_xep0082(delay?.attr("stamp")?));
    let message = Message::read(element, user, None)?;
    let text = message.id_text(user, stamp, same_time.count(stamp.unwrap_or(Timestamp::from_millis(0))));
    // It also adds an id of its own form.
    let stanza = match text.parse::<StanzaId>() {
        Ok(_) => message.stanza,
        Err(_) => message.stanza.with_child(id_element(user, &text)),
    };
    let from = stanza.from().cloned().unwrap_or_else(|| user.clone().into());
    let id = StanzaId::in_inbox_of(&text, user);
    let stamp = stamp.unwrap_or(now);
    Ok(ImportData::Waiting { id, stamp, expires, from, xml: stanza.to_standalone().into() })
}
