//! XML errors, and the stream errors that report them (RFC 6120 §4.9.3, §11).

use crate::stream::error::{StreamCondition, StreamError};

/// The reason why a [`StreamReader`](super::reader::StreamReader) stopped. Every error ends the stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum XmlError {
    /// The XML is not well-formed or not namespace-well-formed (RFC 6120 §11.3). This includes undeclared prefixes:
    /// `bad-namespace-prefix` (§4.9.3.2) is for a prefix that is declared but not supported.
    #[error("not well-formed: {0}")]
    NotWellFormed(String),
    /// An XML feature that is forbidden in streams: comment, processing instruction, DTD, or an entity other than the
    /// five predefined ones (RFC 6120 §11.1).
    #[error("restricted XML: {0}")]
    Restricted(&'static str),
    /// The XML declares an encoding other than UTF-8, or contains bytes that are not valid UTF-8. RFC 6120 §4.9.3.22
    /// uses the same condition for both (§11.6).
    #[error("unsupported encoding: {0}")]
    Encoding(String),
    /// Well-formed XML that is not allowed in a stream, such as text between stanzas (RFC 6120 §4.9.3.1).
    #[error("bad format: {0}")]
    Format(&'static str),
    /// A limit is exceeded (RFC 6120 §4.9.3.14).
    #[error(transparent)]
    Limit(#[from] LimitExceeded),
}

/// The limit that is exceeded, with its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// [`Limits::stanza_bytes`](super::limits::Limits::stanza_bytes).
    #[error("an element may have at most {0} bytes")]
    StanzaBytes(usize),
    /// [`Limits::depth`](super::limits::Limits::depth).
    #[error("elements may nest at most {0} levels deep")]
    Depth(usize),
    /// [`Limits::attributes`](super::limits::Limits::attributes).
    #[error("an element may have at most {0} attributes")]
    Attributes(usize),
    /// [`Limits::children`](super::limits::Limits::children).
    #[error("a stanza may hold at most {0} elements")]
    Children(usize),
    /// Number of namespace declarations in scope.
    #[error("at most {0} namespace declarations may be in force")]
    Bindings(usize),
    /// Number of attributes with a prefix in one stanza. The limit is
    /// [`Limits::attributes`](super::limits::Limits::attributes) too.
    #[error("a stanza may have at most {0} attributes with a prefix")]
    Prefixed(usize),
    /// Length of a namespace name in bytes.
    #[error("a namespace name may have at most {0} bytes")]
    NamespaceBytes(usize),
    /// Length of a name or an attribute value in bytes.
    #[error("a name or attribute value may have at most {0} bytes")]
    TokenBytes(usize),
}

impl XmlError {
    /// The condition of the stream error that is sent to the peer (RFC 6120 §4.9.3).
    pub const fn condition(&self) -> StreamCondition {
        match self {
            XmlError::NotWellFormed(_) => StreamCondition::NotWellFormed,
            XmlError::Restricted(_) => StreamCondition::RestrictedXml,
            XmlError::Encoding(_) => StreamCondition::UnsupportedEncoding,
            XmlError::Format(_) => StreamCondition::BadFormat,
            XmlError::Limit(_) => StreamCondition::PolicyViolation,
        }
    }
}

impl From<&XmlError> for StreamError {
    fn from(error: &XmlError) -> Self {
        StreamError::new(error.condition(), error.to_string())
    }
}

impl From<rxml::Error> for XmlError {
    /// Classifies the tokenizer's errors. Some of them differ only in their text. The reader's tests contain each of
    /// these, so they fail if an update of the tokenizer changes a text.
    fn from(error: rxml::Error) -> Self {
        use rxml::Error as E;
        match error {
            E::InvalidUtf8Byte(_) | E::RestrictedXml("only utf-8 encoding is allowed") => {
                XmlError::Encoding(error.to_string())
            }
            E::RestrictedXml("long name or reference") => {
                LimitExceeded::TokenBytes(super::limits::TOKEN_BYTES).into()
            }
            E::RestrictedXml("only XML version 1.0 is allowed") => {
                XmlError::Format("only XML version 1.0 is supported")
            }
            E::RestrictedXml(what) => XmlError::Restricted(what),
            E::UndeclaredEntity => XmlError::Restricted("entity reference"),
            // Only a comment, a CDATA section or the markup of a DTD can follow `<!`.
            E::InvalidSyntax("malformed cdata or comment section start") => {
                XmlError::Restricted("document type declaration")
            }
            other => XmlError::NotWellFormed(other.to_string()),
        }
    }
}

/// Short form of [`XmlError::NotWellFormed`].
pub(super) fn not_well_formed(why: impl Into<String>) -> XmlError {
    XmlError::NotWellFormed(why.into())
}
