//! PURE: which messages of the account are archived, as far as its sessions know (XEP-0441). Only archived messages may have a
//! `<stanza-id/>` with which the client can query the archive (XEP-0313 §3.5).

use althing_base::rules::delivery_rules;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::roster::Subscription;
use althing_proto::stanza::Stanza;
use althing_proto::xml::Element;
use althing_storage::{ArchiveDefault, ArchivePreferences};

use super::SessionState;
use crate::core::message_entry;
use crate::core::message_entry::CopyDirection;

impl SessionState {
    /// Sets the archive settings of the account. `None`: there are none, or they are not known.
    pub(crate) fn set_archive(&mut self, preferences: Option<ArchivePreferences>) {
        self.archive = preferences;
    }

    /// Whether messages with `peer` are archived. `default` applies to accounts without settings. For contacts without a
    /// subscription, the setting `roster` counts as `false` here.
    pub fn archives(&self, peer: &Jid, default: ArchiveDefault) -> bool {
        match self.archive.as_ref().map_or(default, |preferences| preferences.of(peer)) {
            ArchiveDefault::Always => true,
            ArchiveDefault::Never => false,
            ArchiveDefault::Roster => self.subscription(&peer.to_bare()) != Subscription::None,
        }
    }

    /// Removes the account's `<stanza-id/>` from a message that is not archived. Returns `None` if nothing has to be removed.
    /// `default` applies to accounts without settings. It is `None` if the server has no archive.
    pub(crate) fn without_false_stanza_id(
        &self,
        stanza: &Stanza,
        default: Option<ArchiveDefault>,
    ) -> Option<Stanza> {
        let account = self.account();
        if let Some((way, original)) = message_entry::copied(stanza) {
            if !original.children().any(|child| message_entry::is_id_of(child, account)) {
                return None;
            }
            let peer = if way == CopyDirection::Received { "from" } else { "to" };
            let peer = original.attr(peer).and_then(|peer| Jid::new(peer).ok());
            let archives = default.zip(peer).is_some_and(|(default, peer)| self.archives(&peer, default));
            let archived = archives
                && Stanza::parse(original.clone()).is_ok_and(|it| delivery_rules::policy_of(&it).archive);
            return (!archived).then(|| with(stanza, without_id(stanza.element(), account)));
        }
        message_entry::id_of(stanza, account)?;
        let archives = default.zip(stanza.from()).is_some_and(|(default, peer)| self.archives(peer, default));
        let archived = archives && delivery_rules::policy_of(stanza).archive;
        (!archived).then(|| with(stanza, without_id(stanza.element(), account)))
    }
}

fn with(stanza: &Stanza, element: Element) -> Stanza {
    Stanza::from_parts(stanza.kind(), stanza.from().cloned(), stanza.to().cloned(), element)
}

/// The element without the account's `<stanza-id/>`, also in forwarded messages (XEP-0297).
fn without_id(element: &Element, account: &BareJid) -> Element {
    let mut element = element.clone();
    for node in element.take_nodes() {
        match node.as_element() {
            Some(child) if message_entry::is_id_of(child, account) => {}
            Some(child)
                if child.has_ns(ns::CARBONS) || child.has_ns(ns::FORWARD) || child.name() == "message" =>
            {
                element.append_child(without_id(child, account));
            }
            _ => element.append_node(node),
        }
    }
    element
}

#[cfg(test)]
mod tests {
    use althing_cluster::routes::BindIndex;
    use althing_proto::jid::FullJid;
    use althing_proto::stanza_id::StanzaId;

    use super::*;
    use crate::core::message_entry;

    fn stanza(xml: &str) -> Stanza {
        Stanza::parse(xml.replacen('>', " xmlns='jabber:client'>", 1).parse().unwrap()).unwrap()
    }

    /// XEP-0313 §3.5, XEP-0441: a message has a `<stanza-id/>` only if it is archived.
    #[test]
    fn an_id_is_told_of_what_is_archived_only() {
        let jid = FullJid::new("b@here/r").unwrap();
        let mut session = SessionState::new(jid.clone(), BindIndex(1), 1, Vec::new());
        let id = message_entry::stanza_id(&jid.to_bare(), StanzaId::from_bytes([1; 16]));
        let direct = |inside: &str| {
            stanza(&format!("<message from='a@here/x' to='b@here' type='chat'>{inside}</message>"))
                .with_child(id.clone())
        };
        let copy = {
            let original = direct("<body>x</body>").to_element();
            let forwarded = Element::builder("forwarded", ns::FORWARD).append(original).build();
            let received = Element::builder("received", ns::CARBONS).append(forwarded).build();
            stanza("<message from='b@here' to='b@here/r' type='chat'></message>").with_child(received)
        };
        let body = "<body>x</body>";
        let always = Some(ArchiveDefault::Always);
        let told = |session: &SessionState, stanza: &Stanza, default| {
            let bytes =
                session.without_false_stanza_id(stanza, default).unwrap_or_else(|| stanza.clone()).to_bytes();
            String::from_utf8(bytes.to_vec()).unwrap().contains("<stanza-id ")
        };
        assert!(told(&session, &direct(body), always) && told(&session, &copy, always));
        assert!(!told(&session, &direct("<x xmlns='urn:x'/>"), always), "it waits, and is not archived");
        let private = "<no-permanent-store xmlns='urn:xmpp:hints'/>";
        assert!(!told(&session, &direct(&format!("{body}{private}")), always));
        for default in [None, Some(ArchiveDefault::Never), Some(ArchiveDefault::Roster)] {
            assert!(
                !told(&session, &direct(body), default) && !told(&session, &copy, default),
                "{default:?}"
            );
        }
        let peer = vec![Jid::new("a@here").unwrap()];
        let preferences =
            ArchivePreferences { default: ArchiveDefault::Always, always: Vec::new(), never: peer.clone() };
        session.set_archive(Some(preferences));
        assert!(!told(&session, &direct(body), always) && !told(&session, &copy, always));
        let preferences =
            ArchivePreferences { default: ArchiveDefault::Never, always: peer, never: Vec::new() };
        session.set_archive(Some(preferences));
        assert!(told(&session, &direct(body), always) && told(&session, &copy, always));
    }
}
