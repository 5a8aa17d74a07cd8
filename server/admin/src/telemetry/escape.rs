//! Keeps the texts of users from forging log lines or controlling a terminal.

use std::fmt::{self, Write as _};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// Whether a character could let a user's text control a terminal, begin a new line, or reorder the text around it.
fn is_unprintable(c: char) -> bool {
    let is_direction =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || is_direction || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Displays a text from an untrusted source on one line, with control characters escaped as in Rust: `\n`, `\u{9b}`.
#[derive(Debug, Clone, Copy)]
pub struct Printable<'a>(pub &'a str);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write =
            |c| if is_unprintable(c) { write!(f, "{}", c.escape_default()) } else { f.write_char(c) };
        self.0.chars().try_for_each(&mut write)
    }
}

/// Formats the fields of events and spans as [`Printable`]. The whole line cannot be escaped, because it can have colours.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        write!(writer, "{}", Printable(&text))
    }
}

/// Escapes the control characters that JSON permits in strings (RFC 8259 §7). A parser of the line gets the same values.
pub fn escape_json(event: &str) -> String {
    let mut line = String::with_capacity(event.len());
    for c in event.chars() {
        match c != '\n' && is_unprintable(c) {
            true => line.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => line.push(c),
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_letters_are_not() {
        let text = "ä\n\r\u{1b}\u{7f}\u{9b}\u{2028}\u{202e}✓";
        assert_eq!(Printable(text).to_string(), r"ä\n\r\u{1b}\u{7f}\u{9b}\u{2028}\u{202e}✓");
        let line = escape_json(&format!("{}\n", serde_json::json!(text)));
        assert!(!line.strip_suffix('\n').unwrap().contains(is_unprintable), "{line}");
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
    }
}
