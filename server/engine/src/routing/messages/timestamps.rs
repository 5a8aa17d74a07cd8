//! The `<delay/>` that tells a client when a late message has arrived at the server (XEP-0203).

use std::sync::Arc;
use std::time::Duration;

use minidom::Element;

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;

use crate::core::message_entry::Entry;

/// A message of this age is sent with the time of its arrival.
const DELAY_AFTER: Duration = Duration::from_secs(2);

/// Adds the time of arrival to a message that is old, wherever it has waited. Otherwise its client would show a wrong time, and a
/// phone would ring for an old call.
pub(crate) fn with_delay_if_old(entry: Arc<Entry>, now: Timestamp) -> Arc<Entry> {
    if now.since(entry.stamp) < DELAY_AFTER {
        return entry;
    }
    let message = entry.message.as_ref().map(|message| delayed(message, &entry.account, entry.stamp));
    Arc::new(Entry { message, ..Arc::unwrap_or_clone(entry) })
}

/// Adds the time of arrival to a message for this account (XEP-0203 §2), unless this server has already added one.
pub fn delayed(stanza: &Stanza, account: &BareJid, stamp: Timestamp) -> Stanza {
    if is_delayed(stanza, account) {
        return stanza.clone();
    }
    stanza.with_child(delay_element(account.domain().as_str(), stamp))
}

/// Whether this server has added the time of arrival to a message for this account.
pub(crate) fn is_delayed(stanza: &Stanza, account: &BareJid) -> bool {
    let domain = account.domain().as_str();
    stanza
        .element()
        .children()
        .any(|child| child.is("delay", ns::DELAY) && child.attr("from") == Some(domain))
}

/// The `<delay/>` with which `domain` states the time of arrival.
pub(crate) fn delay_element(domain: &str, stamp: Timestamp) -> Element {
    Element::builder("delay", ns::DELAY)
        .set(name!("from"), domain)
        .set(name!("stamp"), stamp.to_xep0082())
        .build()
}
