//! PURE: the text of a message as its author wrote it, without the quotation that a client puts before a reply (XEP-0461 §3.1).
//!
//! Notifications, mentions, commands and bots read this text. Filters and hooks read the whole body, because the sender chooses
//! which part is marked, and older clients display all of it.

use std::ops::Range;

use althing_proto::ns;
use althing_proto::xml::Element;

/// XEP-0428.
const FALLBACK: &str = "urn:xmpp:fallback:0";
/// XEP-0461.
pub const REPLY: &str = "urn:xmpp:reply:0";
/// Only this many ranges of a message are examined.
const MAX_RANGES: usize = 8;

/// The body of a message, in two parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageText {
    /// The author's own words.
    pub body: String,
    /// The part that is marked as the fallback of a reply. It is empty in other messages.
    pub fallback: String,
}

impl MessageText {
    /// Reads the first body of a message. Both parts are empty if it has none.
    pub fn of(message: &Element) -> Self {
        let whole = message.get_child("body", ns::CLIENT).map(Element::text).unwrap_or_default();
        let ranges = fallback_ranges(message);
        if ranges.is_empty() {
            return MessageText { body: whole, fallback: String::new() };
        }
        let mut text = MessageText::default();
        // Positions count code points (XEP-0426).
        for (position, letter) in whole.chars().enumerate() {
            if ranges.iter().any(|range| range.contains(&position)) {
                text.fallback.push(letter);
            } else {
                text.body.push(letter);
            }
        }
        text
    }

    /// The quoted text of a reply, without the `>` that begins each line (XEP-0393 §6.1.3).
    pub fn quote(&self) -> Option<String> {
        let lines = Vec::from_iter(self.fallback.trim().lines().map(without_quote_mark));
        Some(lines.join("\n")).filter(|quote| !quote.is_empty())
    }
}

fn without_quote_mark(line: &str) -> &str {
    line.strip_prefix("> ").or_else(|| line.strip_prefix('>')).unwrap_or(line)
}

/// A mark without valid positions is ignored, because it would leave nothing of the reply.
fn fallback_ranges(message: &Element) -> Vec<Range<usize>> {
    let range = |mark: &Element| Some(mark.attr("start")?.parse().ok()?..mark.attr("end")?.parse().ok()?);
    message
        .children()
        .filter(|child| child.is("fallback", FALLBACK) && child.attr("for") == Some(REPLY))
        .flat_map(Element::children)
        .filter(|mark| mark.is("body", FALLBACK))
        .filter_map(range)
        .take(MAX_RANGES)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &str, purpose: &str, marks: &str) -> MessageText {
        let xml = format!(
            "<message xmlns='jabber:client'><body>{body}</body>\
             <fallback xmlns='{FALLBACK}' for='{purpose}'>{marks}</fallback></message>"
        );
        MessageText::of(&xml.parse::<Element>().unwrap())
    }

    #[test]
    fn only_the_marked_fallback_of_a_reply_becomes_the_quote() {
        let whole = "> 🙂\n>b\nyes";
        for (purpose, marks, body, quote) in [
            (REPLY, "<body start='0' end='7'/>", "yes", Some("🙂\nb")),
            (REPLY, "<body start='0' end='4'/><body start='2' end='7'/>", "yes", Some("🙂\nb")),
            (REPLY, "<body start='0' end='99'/>", "", Some("🙂\nb\nyes")),
            (REPLY, "<body start='7' end='0'/>", whole, None),
            (REPLY, "<body start='0' end='-1'/>", whole, None),
            (REPLY, "<subject start='0' end='7'/>", whole, None),
            (REPLY, "<body/>", whole, None),
            ("jabber:x:oob", "<body start='0' end='7'/>", whole, None),
        ] {
            let text = read("&gt; 🙂\n&gt;b\nyes", purpose, marks);
            assert_eq!(text.body, body, "{marks}");
            assert_eq!(text.quote().as_deref(), quote, "{marks}");
        }
    }

    #[test]
    fn no_range_loses_or_repeats_a_character() {
        let body = "aä€🙂e";
        for start in 0..8 {
            for end in 0..8 {
                let text = read(body, REPLY, &format!("<body start='{start}' end='{end}'/>"));
                let mut letters: Vec<char> = text.body.chars().collect();
                let at = letters.len().min(start);
                letters.splice(at..at, text.fallback.chars());
                assert_eq!(String::from_iter(letters), body);
            }
        }
    }
}
