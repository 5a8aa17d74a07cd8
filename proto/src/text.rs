//! Decodes the text that operators type or save. It is UTF-8; for another encoding, the error says so.

use std::io;

/// The byte order mark (U+FEFF), which some editors put before UTF-8.
pub(crate) const BOM: &[u8] = b"\xEF\xBB\xBF";

const PEM_BEGIN: &[u8] = b"-----BEGIN ";

/// The text without its byte order mark. Nothing else changes, because the text may be a secret.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]: it is in another encoding; names the line, where it is known.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(without_mark(bytes)?).map_err(|error| {
        let before = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = before.filter(|byte| **byte == b'\n').count() + 1;
        invalid(format!("line {line} is not UTF-8: save the file as UTF-8"))
    })
}

/// PEM in the strict form that parsers expect. Other content, such as DER or JSON, only loses its byte order mark.
///
/// Parsers silently skip a block whose `BEGIN` does not start a line. That happens when it is pasted with indentation, or when
/// files are concatenated that have a byte order mark or no final line break.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]: it is UTF-16.
pub fn decode_pem(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let bytes = without_mark(bytes)?;
    let has_block = bytes.windows(PEM_BEGIN.len()).any(|window| window == PEM_BEGIN);
    if !has_block || bytes.trim_ascii_start().starts_with(b"{") {
        return Ok(bytes);
    }
    // Blocks are ASCII, but comments may be in any encoding. Zero bytes come from PowerShell's `>>`, which appends UTF-16.
    let ascii: String = bytes.into_iter().filter(|byte| matches!(byte, 1..=127)).map(char::from).collect();
    let pem: String = lines(&ascii).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect();
    Ok(pem.replace("----------BEGIN ", "-----\n-----BEGIN ").into_bytes())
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

fn without_mark(mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    if is_utf16(&bytes) {
        return Err(invalid("it is UTF-16: save the file as UTF-8".to_owned()));
    }
    if bytes.starts_with(BOM) {
        bytes.drain(..BOM.len());
    }
    Ok(bytes)
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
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
        let utf16: Vec<u16> = "\u{feff}[xmpp]".encode_utf16().collect();
        let little: Vec<u8> = utf16.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = utf16.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        for bytes in [&little[..], &little[2..], &big, &big[2..]] {
            assert_eq!(error(bytes), "it is UTF-16: save the file as UTF-8");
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
            block.trim_end().to_owned(),
        ] {
            assert_eq!(decode_pem(saved.repeat(2).into()).unwrap(), block.repeat(2).as_bytes());
        }
    }

    #[test]
    fn der_and_json_are_unchanged() {
        for bytes in [&b"\x30\x82\0\r\n#"[..], r#"{"kid": "ö", "value": "-----BEGIN A"}"#.as_bytes()] {
            assert_eq!(decode_pem(bytes.to_vec()).unwrap(), bytes);
        }
    }
}
