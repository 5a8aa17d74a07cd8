//! PURE: finds the messages that are versions of the same one, because they correct each other (XEP-0308).

use std::collections::HashMap;

use althing_base::rules::own_xml;
use althing_proto::ns;
use althing_storage::RoomMessage;

/// XEP-0308 §3.
const CORRECTION: &str = "urn:xmpp:message-correct:0";

/// A stored message, with the ids that connect it to others of its author.
pub(crate) struct Version {
    pub(crate) message: RoomMessage,
    /// The ids that its client has given it.
    names: Vec<String>,
    /// The id of the message that it corrects.
    pub(crate) replaces: Option<String>,
}

impl Version {
    pub(crate) fn new(message: RoomMessage) -> Self {
        let stanza = own_xml::read_stanza(&message.archived.xml);
        let id_in = |name, namespace| {
            Some(stanza.as_ref()?.element().get_child(name, namespace)?.attr("id")?.to_owned())
        };
        let id = stanza.as_ref().and_then(|stanza| stanza.id()).map(str::to_owned);
        let names = id.into_iter().chain(id_in("origin-id", ns::STANZA_ID)).collect();
        Version { message, names, replaces: id_in("replace", CORRECTION) }
    }

    /// Whether its client has given it this id.
    pub(crate) fn is_named(&self, id: &str) -> bool {
        self.names.iter().any(|name| name == id)
    }
}

/// The other versions of the message with this number. `messages` are those of its author, oldest first.
///
/// A correction should name the original (§4), but some clients name the previous correction. And some use an id again, which then
/// means the later message.
pub(crate) fn versions_of(number: u64, messages: Vec<Version>) -> Vec<RoomMessage> {
    // For each id, the number of the first known version.
    let mut originals: HashMap<String, u64> = HashMap::new();
    let with_original = |Version { message, names, replaces }| {
        let original =
            replaces.map_or(message.number(), |id| *originals.entry(id).or_insert(message.number()));
        originals.extend(names.into_iter().map(|name| (name, original)));
        (original, message)
    };
    let messages: Vec<(u64, RoomMessage)> = messages.into_iter().map(with_original).collect();
    let wanted =
        messages.iter().find(|(_, message)| message.number() == number).map(|(original, _)| *original);
    let versions = messages
        .into_iter()
        .filter(|(original, message)| Some(*original) == wanted && message.number() != number);
    versions.map(|(_, message)| message).collect()
}
