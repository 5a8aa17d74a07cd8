//! Text files that operators write. They are UTF-8; where another program has saved one in another encoding, the error says
//! so.

use std::io;
use std::path::Path;

/// U+FEFF in UTF-8, which some editors put before a text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads a text file, without its byte-order mark.
///
/// # Errors
/// What the system reports; [`io::ErrorKind::InvalidData`] for a file in another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(std::fs::read(path)?)
}

/// PURE: text without its byte-order mark.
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

/// PURE: a file without its byte-order mark; for formats that may have comments in any encoding.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]: it is UTF-16.
pub(crate) fn without_mark(mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    // Without a mark, UTF-16 has a zero byte beside each character of ASCII.
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=255, ..] | [1..=255, 0, ..] = bytes[..] {
        return Err(invalid("it is UTF-16: save the file as UTF-8".to_owned()));
    }
    if bytes.starts_with(BYTE_ORDER_MARK) {
        bytes.drain(..BYTE_ORDER_MARK.len());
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
}
