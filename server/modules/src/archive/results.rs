//! PURE: the stanzas of a page (XEP-0313 §4.2, §4.3): one message for each result, and the `<fin/>` at the end.

use althing_base::rules::own_xml;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::rsm;
use althing_proto::stanza::{MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{ArchivePage, ArchivedMessage};

use super::query::Query;

/// Maximum size of the elements around an archived message, in bytes.
pub(crate) const WRAPPER_MAX_BYTES: usize = 1_024;

/// Returns the maximum size of a page, in bytes. Only a page with a single message can be larger. Up to half of the
/// outbox can be in use already when the page is sent.
pub(crate) fn most_bytes(outbox: usize) -> usize {
    outbox / 8
}

/// Returns the results for the requesting resource, in the order in which they are sent, and the `<fin/>` that follows.
pub(crate) fn of(mut page: ArchivePage, query: &Query, to: &Jid, most: usize) -> (Vec<Stanza>, Element) {
    let dropped = truncate_page(&mut page.messages, query.archive.backwards, most);
    let complete = page.complete && !dropped;

    // §3.2: if the stored stanza cannot be read, the result is sent without it.
    let read =
        |message: &ArchivedMessage| own_xml::read_stanza(&message.xml).map(|stanza| stanza.to_element());
    let stanzas: Vec<Option<Element>> = page.messages.iter().map(read).collect();
    let ids =
        page.messages.iter().zip(&stanzas).map(|(message, stanza)| archived_id(message.id, stanza.as_ref()));
    let ids: Vec<String> = ids.collect();

    // The store can end a page early, because it has checked too many messages that do not match. Then the page ends at
    // the last message that was checked, and the client continues from there.
    let looked = if dropped { None } else { page.looked.map(|id| id.to_string()) };
    let (first, last) = match query.archive.backwards {
        true => (looked.as_ref().or(ids.first()), ids.last().or(looked.as_ref())),
        false => (ids.first().or(looked.as_ref()), looked.as_ref().or(ids.last())),
    };
    let ends = first.zip(last).map(|(first, last)| (first.as_str(), last.as_str()));
    let mut fin = Element::builder("fin", query.namespace).append(rsm::page(ends, page.count)).build();
    if complete {
        fin.set(name!("complete"), "true");
    }

    let results = page.messages.iter().zip(stanzas).zip(&ids);
    let results = results.map(|((message, stanza), id)| {
        result_element(query.namespace, message, stanza, id, query.id.as_deref())
    });
    let mut results: Vec<Stanza> = results.map(|result| message_to(to, [result])).collect();
    if query.flipped {
        results.reverse();
    }
    (results, fin)
}

/// The id of an archived message as clients know it. An imported message keeps the text of its earlier id in a `<stanza-id/>`,
/// from which its id in the store is derived.
pub fn archived_id(id: StanzaId, stanza: Option<&Element>) -> String {
    let own = id.to_string();
    let earlier = stanza.into_iter().flat_map(Element::children).find_map(|child| {
        let text = child.attr("id").filter(|text| child.is("stanza-id", ns::STANZA_ID) && *text != own)?;
        let archive = BareJid::new(child.attr("by")?).ok()?;
        (StanzaId::named(text).in_archive_of(&archive).tag() == id.tag()).then(|| text.to_owned())
    });
    earlier.unwrap_or(own)
}

/// Shortens a page to `most` bytes, but leaves at least one message. Removes the messages that the client would reach
/// last in its direction. Returns whether any were removed.
fn truncate_page(messages: &mut Vec<ArchivedMessage>, backwards: bool, most: usize) -> bool {
    let mut bytes = 0;
    let fits = |message: &&ArchivedMessage| {
        bytes += message.xml.len() + WRAPPER_MAX_BYTES;
        bytes <= most
    };
    let kept = match backwards {
        true => messages.iter().rev().take_while(fits).count(),
        false => messages.iter().take_while(fits).count(),
    };
    let kept = kept.max(1).min(messages.len());
    let dropped = messages.len() - kept;
    if backwards {
        messages.drain(..dropped);
    } else {
        messages.truncate(kept);
    }
    dropped > 0
}

/// §4.2: the `<result/>` with one message.
pub(crate) fn result_element(
    namespace: &str,
    message: &ArchivedMessage,
    stanza: Option<Element>,
    id: &str,
    query: Option<&str>,
) -> Element {
    let delay = Element::builder("delay", ns::DELAY).set(name!("stamp"), message.stamp.to_xep0082()).build();
    let forwarded = Element::builder("forwarded", ns::FORWARD).append(delay).append_all(stanza).build();
    let mut result = Element::builder("result", namespace).set(name!("id"), id).append(forwarded).build();
    if let Some(query) = query {
        result.set(name!("queryid"), query);
    }
    result
}

/// A message from the archive of `to` to this resource.
pub(crate) fn message_to(to: &Jid, children: impl IntoIterator<Item = Element>) -> Stanza {
    Stanza::message(MessageType::Normal, to.to_bare(), Some(to.clone()), children)
}

/// The JSON container of a message (XEP-0335).
pub fn json_payload(message: &Element) -> Option<&Element> {
    message.get_child("json", "urn:xmpp:json:0")
}

#[cfg(test)]
mod tests {
    use althing_proto::stanza_id::StanzaId;
    use althing_proto::time::Timestamp;
    use althing_storage::ArchiveQuery;

    use bytes::Bytes;

    use super::*;

    fn message(number: u8) -> ArchivedMessage {
        ArchivedMessage {
            id: StanzaId::from_bytes([number; 16]),
            stamp: Timestamp::from_millis(number.into()),
            xml: Bytes::from_static(
                b"<message xmlns='jabber:client' from='a@b/c' to='d@e'><body>x</body></message>",
            ),
            retracted: false,
        }
    }

    fn query(backwards: bool, flipped: bool) -> Query {
        let archive = ArchiveQuery { backwards, ..ArchiveQuery::default() };
        Query {
            namespace: ns::MAM,
            id: Some("q".to_owned()),
            archive,
            search: Default::default(),
            count: None,
            flipped,
        }
    }

    fn sent(query: &Query, most: usize) -> (Vec<String>, String) {
        let page = ArchivePage {
            messages: [1, 2, 3].map(message).into(),
            complete: true,
            count: Some(3),
            looked: None,
        };
        let (results, fin) = of(page, query, &Jid::new("d@e/f").unwrap(), most);
        let text = |stanza: &Stanza| String::from_utf8(stanza.to_bytes().to_vec()).unwrap();
        (results.iter().map(text).collect(), String::from(&fin))
    }

    #[test]
    fn a_result_has_the_message_its_time_and_its_id() {
        let (results, fin) = sent(&query(false, false), usize::MAX);
        assert_eq!(
            results[0],
            "<message to='d@e/f' from='d@e'><result xmlns='urn:xmpp:mam:2' id='01010101010101010101010101010101' \
             queryid='q'><forwarded xmlns='urn:xmpp:forward:0'><delay xmlns='urn:xmpp:delay' \
             stamp='1970-01-01T00:00:00.001Z'/><message xmlns='jabber:client' from='a@b/c' to='d@e'>\
             <body>x</body></message></forwarded></result></message>"
        );
        for part in ["complete='true'", "<first>0101", "<last>0303", "<count>3</count>"] {
            assert!(fin.contains(part) || fin.contains(&part.replace('\'', "\"")), "{part}: {fin}");
        }
    }

    #[test]
    fn a_flipped_page_has_the_same_ends() {
        let (results, fin) = sent(&query(false, true), usize::MAX);
        assert!(results[0].contains("id='0303") && results[2].contains("id='0101"));
        assert!(fin.contains("<first>0101") && fin.contains("<last>0303"));
    }

    #[test]
    fn a_page_has_a_bound_in_bytes_and_goes_on_where_it_ends() {
        for (most, forwards, backwards) in [(2_400, 2, 2), (1, 1, 1), (usize::MAX, 3, 3)] {
            let (results, fin) = sent(&query(false, false), most);
            assert_eq!((results.len(), fin.contains("complete")), (forwards, most == usize::MAX));
            assert!(results[0].contains("id='0101"));
            let (results, _) = sent(&query(true, false), most);
            assert_eq!(results.len(), backwards);
            assert!(results.last().unwrap().contains("id='0303"));
        }
    }

    /// If the store ends a page early, the client continues after the last message that was checked, even if none matched.
    #[test]
    fn a_page_that_ends_before_it_is_full_says_how_far_it_has_come() {
        let to = Jid::new("d@e/f").unwrap();
        let looked = Some(StanzaId::from_bytes([9; 16]));
        for (messages, backwards, first, last) in [
            (vec![], false, "0909", "0909"),
            (vec![], true, "0909", "0909"),
            (vec![message(1), message(2)], false, "0101", "0909"),
            (vec![message(1), message(2)], true, "0909", "0202"),
        ] {
            let page = ArchivePage { messages, looked, ..ArchivePage::default() };
            let (_, fin) = of(page, &query(backwards, false), &to, usize::MAX);
            let fin = String::from(&fin);
            assert!(
                fin.contains(&format!("<first>{first}")) && fin.contains(&format!("<last>{last}")),
                "{fin}"
            );
            assert!(!fin.contains("complete"), "{fin}");
        }
    }

    #[test]
    fn an_empty_page_tells_no_ends() {
        let (results, fin) = of(
            ArchivePage { complete: true, ..ArchivePage::default() },
            &query(false, false),
            &Jid::new("d@e/f").unwrap(),
            9,
        );
        assert!(results.is_empty());
        assert!(!String::from(&fin).contains("first"));
    }
}
