//! PURE: finds the messages that are versions of the same one, because they correct each other (XEP-0308).

use std::collections::HashMap;
use std::ops::ControlFlow;

use althing_base::rules::own_xml;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchivedMessage, RoomMessage};

/// XEP-0308 §3.
pub(super) const CORRECTION: &str = "urn:xmpp:message-correct:0";

/// An archived message, with the ids that connect it to other messages of its author.
#[derive(Debug, Clone)]
pub(crate) struct Version<M> {
    pub(crate) message: M,
    /// Its archive id.
    pub(crate) id: StanzaId,
    /// The ids by which others can refer to it: its `id` attribute, its origin-id and its archive id, in this order.
    pub(super) names: Vec<String>,
    /// The id of the message that it corrects.
    pub(crate) replaces: Option<String>,
}

impl Version<RoomMessage> {
    pub(crate) fn in_room(message: RoomMessage) -> Self {
        let stanza = own_xml::read_stanza(&message.archived.xml);
        Version::new(message.archived.id, stanza.as_ref(), message)
    }
}

impl Version<ArchivedMessage> {
    /// A message from a user's archive, if its stanza passes `is_wanted`.
    pub(crate) fn in_chat(message: ArchivedMessage, is_wanted: impl FnOnce(&Stanza) -> bool) -> Option<Self> {
        let stanza = own_xml::read_stanza(&message.xml).filter(is_wanted)?;
        Some(Version::new(message.id, Some(&stanza), message))
    }
}

impl<M> Version<M> {
    pub(crate) fn new(id: StanzaId, stanza: Option<&Stanza>, message: M) -> Self {
        let id_in =
            |name, namespace| Some(stanza?.element().get_child(name, namespace)?.attr("id")?.to_owned());
        let attribute = stanza.and_then(Stanza::id).map(str::to_owned);
        let names = [attribute, id_in("origin-id", ns::STANZA_ID), Some(id.to_string())];
        Version {
            message,
            id,
            names: names.into_iter().flatten().collect(),
            replaces: id_in("replace", CORRECTION),
        }
    }

    /// Whether `id` can refer to this message.
    pub(crate) fn is_named(&self, id: &str) -> bool {
        self.names.iter().any(|name| name == id)
    }

    /// One step of a backward search for an original. `wanted` is the id that the oldest version found so far corrects.
    pub(crate) fn trace_original(&self, wanted: &mut Option<String>) -> ControlFlow<()> {
        if wanted.as_deref().is_some_and(|id| self.is_named(id)) {
            wanted.clone_from(&self.replaces);
        }
        if wanted.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

/// All versions of the message `id`, including itself. `messages` are its author's messages. Both lists are oldest first.
///
/// A correction should name the original (§4), but some clients name the previous correction. And some reuse an id, which then
/// means the later message.
pub(crate) fn versions_of<M>(id: StanzaId, messages: Vec<Version<M>>) -> Vec<Version<M>> {
    // For each name, the first known version.
    let mut by_name: HashMap<&str, StanzaId> = HashMap::new();
    let mut originals = Vec::new();
    let mut wanted = None;
    for version in &messages {
        let original = match &version.replaces {
            Some(name) => *by_name.entry(name).or_insert(version.id),
            None => version.id,
        };
        by_name.extend(version.names.iter().map(|name| (name.as_str(), original)));
        originals.push(original);
        if version.id == id {
            wanted = Some(original);
        }
    }
    let versions = messages.into_iter().zip(originals).filter(|(_, original)| Some(*original) == wanted);
    versions.map(|(version, _)| version).collect()
}
