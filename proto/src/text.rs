//! Decodes the text that operators type or save. It is UTF-8, unless a byte order mark announces UTF-16.

use std::io;

use encoding_rs::UTF_8;
use pem::{EncodeConfig, LineEnding};

/// The byte order mark (U+FEFF), which some editors put before UTF-8.
pub(crate) const BOM: &[u8] = b"\xEF\xBB\xBF";

/// The text without its byte order mark. Nothing else changes, because the text may be a secret.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]: it is in another encoding; names the line, where it is known.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    let problem = if is_utf16(text.as_bytes()) {
        // This can be valid UTF-8, and would silently become another secret.
        "it is UTF-16 without a byte order mark".to_owned()
    } else if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        format!("line {} is not {}", valid.split('\n').count(), encoding.name())
    } else {
        return Ok(text.into_owned());
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{problem}: save the file as UTF-8")))
}

/// The secret in a file, without the whitespace around it, which editors and shells add.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]: the file is empty, or see [`decode_text`].
pub fn decode_secret(bytes: Vec<u8>) -> io::Result<String> {
    match decode_text(bytes)?.trim() {
        "" => Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty: write the secret into it")),
        secret => Ok(secret.to_owned()),
    }
}

/// PEM in the strict form that rustls expects, which silently skips a block that is indented or joined to the previous one.
///
/// Other content is only decoded, if it is text: DER, JSON, a secret, or damaged PEM, whose fault the caller's parser reports.
pub fn decode_pem(bytes: Vec<u8>) -> Vec<u8> {
    // Blocks are ASCII, but comments may be in any encoding. Zero bytes come from PowerShell's `>>`, which appends UTF-16.
    let text = UTF_8.decode(&bytes).0.replace('\0', "");
    let blocks = pem::parse_many(&text).unwrap_or_default();

    // The parser ignores a truncated block, and finds one inside a JSON string.
    let is_complete = blocks.len() == text.matches("-----BEGIN ").count();
    if blocks.is_empty() || !is_complete || text.trim_start().starts_with('{') {
        return decode_text(bytes.clone()).map_or(bytes, String::into_bytes);
    }
    pem::encode_many_config(&blocks, EncodeConfig::new().set_line_ending(LineEnding::LF)).into_bytes()
}

/// The trimmed lines of a list, which end with LF, CRLF or CR. A `#` comment becomes an empty line, to preserve line numbers.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .flat_map(|line| line.split('\r'))
        .map(|line| strip_mark(line).trim())
        .map(|line| if line.starts_with('#') { "" } else { line })
}

/// Removes the byte order mark from text that another program has read from a file.
pub fn strip_mark(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

/// Whether a text that begins with these bytes is UTF-16.
pub fn is_utf16(start: &[u8]) -> bool {
    // Without a mark, UTF-16 has a zero byte beside each character of ASCII.
    matches!(start, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=255, ..] | [1..=255, 0, ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_text() {
        assert_eq!(decode_text(b"\xef\xbb\xbfa = 1\r\n".to_vec()).unwrap(), "a = 1\r\n");
        assert_eq!(decode_text(Vec::new()).unwrap(), "");
        assert_eq!(decode_text("ö".into()).unwrap(), "ö");
    }

    #[test]
    fn another_encoding_is_named_with_the_line() {
        let error = |bytes: &[u8]| decode_text(bytes.to_vec()).unwrap_err().to_string();
        assert_eq!(error(b"[xmpp]\n# M\xfcnchen\n"), "line 2 is not UTF-8: save the file as UTF-8");
        assert_eq!(error(b"\xff\xfea\0b"), "line 1 is not UTF-16LE: save the file as UTF-8");
    }

    #[test]
    fn utf_16_needs_a_byte_order_mark() {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes = Vec::from_iter("\u{feff}Köln".encode_utf16().flat_map(to_bytes));
            let error = decode_text(bytes[2..].to_vec()).unwrap_err();
            assert_eq!(error.to_string(), "it is UTF-16 without a byte order mark: save the file as UTF-8");
            assert_eq!(decode_text(bytes).unwrap(), "Köln");
        }
    }

    #[test]
    fn a_secret_keeps_its_value() {
        for secret in ["#abc", "a # b", " a\r\nb ", "ab\0\u{1}"] {
            assert_eq!(decode_text(secret.into()).unwrap(), secret);
        }
    }

    #[test]
    fn lines_keep_their_numbers() {
        let found: Vec<&str> = lines("\u{feff}# one\r\n two \rthree\n\u{feff}fo#ur").collect();
        assert_eq!(found, ["", "two", "three", "fo#ur"]);
    }

    #[test]
    fn no_block_of_a_bundle_is_lost() {
        let block = "-----BEGIN A-----\nMA==\n-----END A-----\n";
        for saved in [
            format!("\u{feff}{block}"),
            format!("# München\n  {block}"),
            block.replace('\n', "\r"),
            block.replace('\n', " "),
            block.trim_end().to_owned(),
        ] {
            assert_eq!(decode_pem(saved.repeat(2).into()), [block; 2].join("\n").as_bytes(), "{saved}");
        }
    }

    #[test]
    fn irregular_pem_is_left_to_the_caller() {
        let block = "-----BEGIN A-----\nMA==\n-----END A-----\n";
        for saved in [
            format!("{block}-----BEGIN A-----\nMA"),
            format!("{block}# -----BEGIN A-----\n# MA==\n# -----END A-----\n"),
            block.replace('\n', "\n\n"),
        ] {
            assert_eq!(decode_pem(saved.clone().into()), saved.as_bytes());
        }
    }

    #[test]
    fn der_and_json_are_unchanged() {
        let json = r#"{"kid": "ö", "value": "-----BEGIN A-----MA==-----END A-----"}"#;
        for bytes in [&b"\x30\x82\0\r\n#"[..], json.as_bytes()] {
            assert_eq!(decode_pem(bytes.to_vec()), bytes);
        }
    }
}
