//! PURE: which stanzas are worth a record, and which part of an error may be in it.

use althing_base::config::Config;
use althing_base::rules::delivery_rules::{is_archived_in_room, is_chat_state, is_receipt};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

/// Whether nobody would complain about the loss of this stanza, so that it is only counted.
pub(super) fn is_routine(stanza: &Stanza) -> bool {
    let element = stanza.element();
    let has = |namespace: &str| element.children().any(|child| child.has_ns(namespace));
    match stanza.kind() {
        Kind::Message(MessageType::Error) => true,
        Kind::Message(_) if element.has_child("body", ns::CLIENT) => false,
        Kind::Message(MessageType::Groupchat) if has(ns::CHAT_STATES) => !is_archived_in_room(element),
        Kind::Message(_) => {
            is_chat_state(stanza)
                || is_receipt(element)
                || has(ns::CARBONS)
                || has(ns::PUBSUB_EVENT)
                || has(ns::MAM)
        }
        Kind::Presence(PresenceType::Subscribe | PresenceType::Subscribed) | Kind::Iq(IqType::Set) => false,
        Kind::Presence(PresenceType::Available) => !has(ns::MUC),
        Kind::Iq(IqType::Get) => !has(ns::UPLOAD) && !has(ns::LEGACY_UPLOAD),
        Kind::Presence(_) | Kind::Iq(_) => true,
    }
}

/// The detail for an error whose text this server has composed.
pub fn describe_error(error: &StanzaError) -> String {
    describe(error.condition, error.text.as_deref())
}

/// The detail for an error stanza that this server routes. `None` if the error is routine.
pub fn describe_answer(config: &Config, answer: &Stanza, condition: StanzaCondition) -> Option<String> {
    use StanzaCondition::{InternalServerError, NotAcceptable, PolicyViolation, ResourceConstraint};

    let is_from_occupant = answer.from().is_some_and(|from| from.resource().is_some());
    let is_limit = matches!(condition, InternalServerError | PolicyViolation | ResourceConstraint);
    let is_complaint = match answer.kind() {
        Kind::Message(_) => true,
        // Rooms respond with `not-acceptable` to the pings of former occupants (XEP-0410 §3.2).
        Kind::Presence(_) | Kind::Iq(_) => {
            is_limit || condition == NotAcceptable && !is_from_occupant || is_from_upload(config, answer)
        }
    };
    if !is_complaint {
        return None;
    }

    let text = if has_own_text(config, answer) { error_text(answer) } else { None };
    let detail = describe(condition, text.as_deref());
    match upload_limit(config, answer, condition) {
        Some(key) => Some(format!("{detail}; see {key}")),
        None => Some(detail),
    }
}

/// The configuration key for which the upload service refuses a slot with this error (XEP-0363 §6).
fn upload_limit(config: &Config, answer: &Stanza, condition: StanzaCondition) -> Option<&'static str> {
    if !is_from_upload(config, answer) {
        return None;
    }
    if answer.element().get_child("error", ns::CLIENT)?.has_child("file-too-large", ns::UPLOAD) {
        return Some("upload.max_file_bytes");
    }
    (condition == StanzaCondition::ResourceConstraint).then_some("upload.max_bytes_per_user")
}

/// The detail for the answer to an element that is no valid stanza. The text names an exceeded limit; others may quote the element.
pub fn describe_invalid(answer: &Stanza, condition: StanzaCondition) -> String {
    if condition != StanzaCondition::PolicyViolation {
        return describe(condition, None);
    }
    let error = describe(condition, error_text(answer).as_deref());
    format!("{error}; see limits.stanza_bytes, limits.depth, limits.attributes and limits.children")
}

fn error_text(answer: &Stanza) -> Option<String> {
    let error = answer.element().get_child("error", ns::CLIENT)?;
    error.get_child("text", ns::STANZA_ERRORS).map(Element::text)
}

fn describe(condition: StanzaCondition, text: Option<&str>) -> String {
    match text {
        // The text of `gone` is the reason that the owner of a destroyed room has given.
        // An address in a text would escape both access control and erasure, which look only at a record's parties.
        Some(text) if condition != StanzaCondition::Gone && !text.contains('@') => {
            format!("{} ({text})", condition.name())
        }
        _ => condition.name().to_owned(),
    }
}

/// Whether only this server can have written the text of a routed error. Any other text may quote a user.
fn has_own_text(config: &Config, answer: &Stanza) -> bool {
    let is_served = |jid: &Jid| config.serves(jid.domain().as_str());
    let is_room = |jid: &Jid| config.rooms_host(jid.domain().as_str()).is_some();

    // The refusals of filters and plug-ins are routed to remote servers and components, but written directly to local clients.
    if !answer.to().is_some_and(is_served) {
        return false;
    }

    match (answer.kind(), answer.from()) {
        // Plug-ins respond to requests in the name of the server or an account, and errors about forms quote their values.
        (Kind::Iq(_), _) => is_from_upload(config, answer),
        (_, None) => true,
        // Rooms pass on the message errors of their occupants, but no presence errors.
        (Kind::Presence(_), Some(from)) if is_room(from) => true,
        // An error from a resource can be that of a client.
        (_, Some(from)) => from.resource().is_none() && (is_served(from) || is_room(from)),
    }
}

fn is_from_upload(config: &Config, answer: &Stanza) -> bool {
    answer.from().is_some_and(|from| config.upload_host(from.domain().as_str()).is_some())
}
