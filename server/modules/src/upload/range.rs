//! PURE: which part of a file a client wants (RFC 9110 §14).

/// The requested bytes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestedRange {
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
    pub(super) fn read(header: Option<&str>, size: u64) -> Self {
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
