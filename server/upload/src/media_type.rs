//! PURE: media types (RFC 9110 §8.3.1). Strangers choose them, and browsers decide by them whether to run a file.

use althing_storage::MAX_UPLOAD_TEXT;

/// The media type of a file whose sender has named none (§7).
pub(super) const UNKNOWN: &str = "application/octet-stream";

/// RFC 9110 §5.6.2.
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c))
}

/// Whether `text` can be the value of the header `Content-Type`.
pub(super) fn is_valid(text: &str) -> bool {
    let parts = essence(text).split_once('/');
    text.len() <= MAX_UPLOAD_TEXT
        && text.chars().all(|c| (' '..='~').contains(&c))
        && parts.is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype))
}

/// A media type without its parameters.
pub(super) fn essence(media_type: &str) -> &str {
    media_type.split(';').next().unwrap_or_default().trim()
}

/// The media type as downloads name it: with those parameters whose values are tokens. Browsers read the header as a list and
/// take its last type (Fetch, "extract a MIME type"), so a comma in a parameter could name another one.
pub(super) fn served(media_type: &str) -> String {
    if is_code(media_type) {
        return UNKNOWN.to_owned();
    }
    let is_plain = |parameter: &&str| {
        parameter.trim().split_once('=').is_some_and(|(name, value)| {
            let quoted = value.strip_circumfix('"', '"');
            is_token(name) && is_token(quoted.unwrap_or(value))
        })
    };
    let parameters = media_type.split(';').skip(1).filter(is_plain);
    std::iter::once(essence(media_type)).chain(parameters).collect::<Vec<_>>().join(";")
}

/// Whether a page could load a file of this type as a script (MIME Sniffing §4.6), a worker or a style sheet. Uploads share their
/// origin with the web chat, and `Content-Disposition` does not apply to such loads.
fn is_code(media_type: &str) -> bool {
    let media_type = essence(media_type).to_ascii_lowercase();
    ["javascript", "ecmascript", "jscript", "livescript"].iter().any(|name| media_type.contains(name))
        || matches!(media_type.as_str(), "text/css" | "application/wasm")
}

/// Whether a browser can show a file of this type without running anything. Every subtype that ends in `+xml` is an XML document
/// for it (RFC 7303 §4.2), which can contain scripts, as SVG pictures do.
pub(super) fn is_shown(media_type: &str) -> bool {
    let media_type = essence(media_type).to_ascii_lowercase();
    match media_type.split_once('/') {
        Some(("audio" | "image" | "video", subtype)) => !subtype.contains("svg") && !subtype.contains("xml"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_served_as_plain_data() {
        for code in
            ["text/javascript; charset=utf-8", "Application/X-ECMAScript", "text/javascript1.5", "text/css"]
        {
            assert_eq!(served(code), UNKNOWN, "{code}");
        }
        assert_eq!(served("application/postscript"), "application/postscript");
    }

    #[test]
    fn no_parameter_names_a_second_type() {
        for (given, expected) in [
            ("text/plain; charset=utf-8", "text/plain; charset=utf-8"),
            ("video/mp4;codecs=\"avc1\"", "video/mp4;codecs=\"avc1\""),
            ("image/png;", "image/png"),
            ("image/gif;a=b,text/html", "image/gif"),
            ("image/gif;,text/html;charset=utf-8", "image/gif;charset=utf-8"),
            ("image/gif;a=\"\\\"\",text/html", "image/gif"),
            ("video/mp4; codecs=\"avc1, mp4a\"", "video/mp4"),
        ] {
            assert!(is_valid(given), "{given}");
            assert_eq!(served(given), expected);
        }
        assert!(!is_valid("image/gif,text/html"));
    }
}
