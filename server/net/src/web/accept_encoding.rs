//! PURE. Reads the header `Accept-Encoding`.

use hyper::header::{ACCEPT_ENCODING, HeaderMap};

/// Whether a request accepts gzip (RFC 9110 §12.5.3). Without the header, it is treated as a client that cannot decompress.
pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let weight_of = |wanted: &str| {
        let lines = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
        let mut entries = lines.flat_map(|line| line.split(',')).filter_map(parse_entry);
        entries.find(|(coding, _)| coding.eq_ignore_ascii_case(wanted)).map(|(_, weight)| weight)
    };
    weight_of("gzip").or_else(|| weight_of("*")).is_some_and(|weight| weight > 0.0)
}

/// Reads the coding and the weight of an entry such as `gzip;q=0.8`. `None` if it is malformed.
fn parse_entry(entry: &str) -> Option<(&str, f32)> {
    let (coding, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
    let weight = weight.trim().strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse().ok()?;
    Some((coding.trim(), weight))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn accepts(header: &str) -> bool {
        accepts_gzip(&HeaderMap::from_iter([(ACCEPT_ENCODING, header.parse().unwrap())]))
    }

    #[test]
    fn gzip_needs_a_positive_weight() {
        for header in ["gzip", "deflate, GZip ; Q=0.5", "br, *"] {
            assert!(accepts(header), "{header}");
        }
        for header in ["", "identity", "gzip;q=0", "*, gzip;q=0.000", "gzip;q=NaN", "gzipped"] {
            assert!(!accepts(header), "{header}");
        }
    }

    proptest! {
        #[test]
        fn no_later_entry_overrides_a_refusal(rest in "(gzip|q=|[;,.* 019]|[ -~])*") {
            let header = format!("gzip;q=0,{rest}");
            prop_assert!(!accepts(&header));
        }
    }
}
