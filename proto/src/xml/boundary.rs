//! Finds the end of an element without parsing it, in constant memory.

/// The construct that the last byte belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Text,
    /// After `<`.
    Markup,
    StartTag,
    /// After the `/` of `<a/>`.
    EmptyTag,
    /// In an attribute value that ends with this quote.
    Value(u8),
    EndTag,
    /// In a CDATA section, after this many of the two `]` of its end. Streams have nothing else that begins with `<!` (RFC 6120 §11.1).
    Section(u8),
}

/// Follows the bytes of one element from its `<` on. It is exact for well-formed XML, and checks nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Boundary {
    place: Place,
    depth: usize,
}

impl Boundary {
    /// Continues with `bytes`. If the element ends in them, returns the number of those that belong to it.
    pub(super) fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        for (at, &byte) in bytes.iter().enumerate() {
            self.place = match (self.place, byte) {
                (Place::Text, b'<') => Place::Markup,
                (Place::Markup, b'/') => Place::EndTag,
                (Place::Markup, b'!') => Place::Section(0),
                // The XML declaration of a WebSocket message.
                (Place::Markup, b'?') => Place::StartTag,
                (Place::Markup, _) => {
                    self.depth += 1;
                    Place::StartTag
                }

                (Place::StartTag, b'\'' | b'"') => Place::Value(byte),
                (Place::StartTag, b'/') => Place::EmptyTag,
                (Place::StartTag | Place::Section(2), b'>') => Place::Text,
                (Place::Value(quote), _) if byte == quote => Place::StartTag,
                (Place::EmptyTag | Place::EndTag, b'>') if self.depth <= 1 => return Some(at + 1),
                (Place::EmptyTag | Place::EndTag, b'>') => {
                    self.depth -= 1;
                    Place::Text
                }

                (Place::Section(count), b']') => Place::Section((count + 1).min(2)),
                (Place::Section(_), _) => Place::Section(0),
                (place, _) => place,
            };
        }
        None
    }
}
