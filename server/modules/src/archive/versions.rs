//! PURE: the filter of an archive query that finds the versions of messages (XEP-0308).
//!
//! A correction can be any distance from its original. Without this filter, a client that shows an old message would have to
//! fetch everything after it to know its current text.

use std::collections::BTreeSet;

use althing_base::rules::own_xml;
use althing_storage::ArchivedMessage;

use super::corrections::Version;

/// The field of a query. Its values are ids of messages.
pub(super) const VERSIONS_FIELD: &str = "{urn:althing:versions:0}ids";

const MAX_IDS: usize = 1_000;

/// The field has too many values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a query may ask for the versions of at most {MAX_IDS} ids")]
pub(super) struct TooManyIds;

/// Selects the messages that have or correct one of these ids. An id is an `id` attribute, an origin-id or an archive id.
///
/// Ids are not unique, so the client decides which of the results belong together, as it does for live messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct VersionFilter(BTreeSet<String>);

impl VersionFilter {
    pub(super) fn new(ids: &[String]) -> Result<Self, TooManyIds> {
        if ids.len() > MAX_IDS {
            return Err(TooManyIds);
        }
        Ok(VersionFilter(ids.iter().filter(|id| !id.is_empty()).cloned().collect()))
    }

    /// Whether the query has no such filter.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn matches(&self, message: &ArchivedMessage) -> bool {
        if self.0.contains(&message.id.to_string()) {
            return true;
        }
        if !self.may_be_named_in(&message.xml) {
            return false;
        }

        let version = Version::new(message.id, own_xml::read_stanza(&message.xml).as_ref(), ());
        version.names.iter().chain(&version.replaces).any(|id| self.0.contains(id))
    }

    /// A prefilter, because parsing costs far more than matching. A value with a reference is left to the parser.
    fn may_be_named_in(&self, xml: &[u8]) -> bool {
        let Ok(xml) = std::str::from_utf8(xml) else { return true };
        xml.match_indices(" id=").any(|(start, name)| {
            let mut rest = xml[start + name.len()..].chars();
            // Other characters need not recur, so a text could make each of its matches search to the end.
            let quote = rest.next().filter(|quote| matches!(quote, '"' | '\''));
            let value = quote.and_then(|quote| rest.as_str().split(quote).next());
            value.is_some_and(|value| value.contains('&') || self.0.contains(value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quote_begins_an_id() {
        let filter = VersionFilter::new(&["a".to_owned()]).unwrap();
        assert!(filter.may_be_named_in(b"<message id='a'/>"));
        assert!(filter.may_be_named_in(br#"<message id="a"/>"#));
        assert!(!filter.may_be_named_in(b"<body> id=xax</body>"));
    }
}
