//! PURE: which part of a file an HTTP request wants, by its preconditions (RFC 9110 §13) and its range (§14).

use hyper::header::{IF_MATCH, IF_NONE_MATCH, IF_RANGE, RANGE};
use hyper::{Method, Request};

/// The content that a request for a file gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    /// None, because `If-Match` names another file.
    OtherFile,
    /// None, because the client has this file.
    Unchanged,
    /// These bytes.
    Bytes(RequestedRange),
}

impl Selection {
    /// Evaluates a `GET` or `HEAD` request for a file with this strong entity tag and size, in the order of §13.2.2.
    pub fn of<B>(request: &Request<B>, tag: &str, size: u64) -> Self {
        let headers = request.headers();
        // §5.3: a list may be spread over several lines.
        let lines = |name| headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        let line = |name| headers.get(name).and_then(|value| value.to_str().ok());

        // §13.1.1: weak tags do not match.
        let is_named = |tags: &str| tags.split(',').map(str::trim).any(|one| one == "*" || one == tag);
        if headers.contains_key(IF_MATCH) && !lines(IF_MATCH).any(is_named) {
            return Selection::OtherFile;
        }
        if lines(IF_NONE_MATCH).any(|tags| has_tag(tags, tag)) {
            return Selection::Unchanged;
        }

        // §13.1.5: the rest of another file is of no use.
        let is_same = line(IF_RANGE).is_none_or(|known| known.trim() == tag);
        let range = if is_same && request.method() == Method::GET { line(RANGE) } else { None };
        Selection::Bytes(RequestedRange::read(range, size))
    }
}

/// Whether a list of entity tags contains `tag` (§13.1.2).
fn has_tag(list: &str, tag: &str) -> bool {
    list.split(',').map(str::trim).any(|one| one == "*" || one.trim_prefix("W/") == tag)
}

/// The requested bytes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedRange {
    /// All bytes.
    Whole,
    /// A part, which is not empty.
    Part {
        /// The position of the first byte.
        first: u64,
        /// The position of the last byte.
        last: u64,
    },
    /// A part behind the end of the file.
    Nothing,
}

impl RequestedRange {
    /// Reads the header `Range`. The whole file is sent if the header is invalid or names several parts, as §14.2 allows.
    fn read(header: Option<&str>, size: u64) -> Self {
        let number =
            |text: &str| text.bytes().all(|c| c.is_ascii_digit()).then(|| text.parse().ok()).flatten();
        let parts = header.and_then(|header| header.trim().split_once('='));
        let parts = parts.filter(|(unit, _)| unit.trim().eq_ignore_ascii_case("bytes"));
        let Some((first, last)) = parts.and_then(|(_, range)| range.trim().split_once('-')) else {
            return RequestedRange::Whole;
        };

        let (first, last): (Option<u64>, Option<u64>) = match (first, last) {
            ("", last) => match number(last) {
                Some(0) => return RequestedRange::Nothing,
                // The last bytes of the file.
                Some(count) => (Some(size.saturating_sub(count)), Some(u64::MAX)),
                None => return RequestedRange::Whole,
            },
            (first, "") => (number(first), Some(u64::MAX)),
            (first, last) => (number(first), number(last)),
        };

        match (first, last) {
            (Some(first), Some(last)) if first <= last => match first < size {
                true => RequestedRange::Part { first, last: last.min(size - 1) },
                false => RequestedRange::Nothing,
            },
            _ => RequestedRange::Whole,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_compared() {
        let tag = "\"ab\"";
        for list in [tag, "\"x\", W/\"ab\"", "*"] {
            assert!(has_tag(list, tag), "{list}");
        }
        assert!(!has_tag("\"x\"", tag));
    }

    #[test]
    fn ranges_are_as_in_the_rfc() {
        let part = |first, last| RequestedRange::Part { first, last };
        for (header, wanted) in [
            ("bytes=0-499", part(0, 499)),
            ("bytes=500-999", part(500, 999)),
            ("bytes=-500", part(9_500, 9_999)),
            ("bytes=9500-", part(9_500, 9_999)),
            ("Bytes = 0-0", part(0, 0)),
            ("bytes=-20000", part(0, 9_999)),
            ("bytes=9999-20000", part(9_999, 9_999)),
            ("bytes=10000-", RequestedRange::Nothing),
            ("bytes=-0", RequestedRange::Nothing),
            ("bytes=0-0,-1", RequestedRange::Whole),
            ("bytes=5-4", RequestedRange::Whole),
            ("bytes=+1-4", RequestedRange::Whole),
            ("bytes=-", RequestedRange::Whole),
            ("bytes", RequestedRange::Whole),
            ("lines=1-2", RequestedRange::Whole),
            ("bytes=99999999999999999999-", RequestedRange::Whole),
        ] {
            assert_eq!(RequestedRange::read(Some(header), 10_000), wanted, "{header}");
        }
        assert_eq!(RequestedRange::read(None, 10_000), RequestedRange::Whole);
    }
}
