//! All conditions of stream errors (RFC 6120 §4.9.3).

use std::fmt;

use minidom::Element;

use super::management::TooHigh;
use crate::named_enum::named_enum;
use crate::ns;
use crate::xml::build::error_text;

named_enum! {
    /// A defined condition of a stream error (RFC 6120 §4.9.3).
    #[non_exhaustive]
    StreamCondition {
        /// §4.9.3.1: the XML cannot be processed.
        BadFormat = "bad-format",
        /// §4.9.3.2: the namespace prefix is not supported.
        BadNamespacePrefix = "bad-namespace-prefix",
        /// §4.9.3.3: a new stream, or a new session with the same resource, replaces this one.
        Conflict = "conflict",
        /// §4.9.3.4: the peer is gone, or has not sent anything for too long.
        ConnectionTimeout = "connection-timeout",
        /// §4.9.3.5: the domain is no longer served here.
        HostGone = "host-gone",
        /// §4.9.3.6: the domain is not served here.
        HostUnknown = "host-unknown",
        /// §4.9.3.7: a stanza between servers has a missing or invalid address.
        ImproperAddressing = "improper-addressing",
        /// §4.9.3.8: the server has made an error.
        InternalServerError = "internal-server-error",
        /// §4.9.3.9: `from` does not match the authenticated entity.
        InvalidFrom = "invalid-from",
        /// §4.9.3.10: the namespace of the stream or of its content is wrong.
        InvalidNamespace = "invalid-namespace",
        /// §4.9.3.11: the XML is invalid under a schema.
        InvalidXml = "invalid-xml",
        /// §4.9.3.12: the peer has sent data before it was allowed to.
        NotAuthorized = "not-authorized",
        /// §4.9.3.13: the XML is not well-formed.
        NotWellFormed = "not-well-formed",
        /// §4.9.3.14: the peer has violated a local policy, such as a size limit.
        PolicyViolation = "policy-violation",
        /// §4.9.3.15: the server cannot reach another server or service that it needs.
        RemoteConnectionFailed = "remote-connection-failed",
        /// §4.9.3.16: the stream features have changed, and the peer should open a new stream.
        Reset = "reset",
        /// §4.9.3.17: the server lacks resources.
        ResourceConstraint = "resource-constraint",
        /// §4.9.3.18: the XML contains a DTD, an entity, a comment or a processing instruction.
        RestrictedXml = "restricted-xml",
        /// §4.9.3.19: the peer should connect to another host.
        SeeOtherHost = "see-other-host",
        /// §4.9.3.20: the server is being shut down.
        SystemShutdown = "system-shutdown",
        /// §4.9.3.21: no other condition matches.
        UndefinedCondition = "undefined-condition",
        /// §4.9.3.22: the encoding is not UTF-8.
        UnsupportedEncoding = "unsupported-encoding",
        /// §4.9.3.23: a mandatory feature is not supported.
        UnsupportedFeature = "unsupported-feature",
        /// §4.9.3.24: the first-level element is not a stanza and does not belong to a negotiated feature.
        UnsupportedStanzaType = "unsupported-stanza-type",
        /// §4.9.3.25: the version is not supported.
        UnsupportedVersion = "unsupported-version",
    }
}

/// A stream error. It always ends the stream (RFC 6120 §4.9.1.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamError {
    /// The defined condition.
    pub condition: StreamCondition,
    /// English text for developers.
    pub text: Option<String>,
    /// The additional condition of stream management (XEP-0198 §6).
    pub too_high: Option<TooHigh>,
}

impl StreamError {
    /// An error with a text for the peer's developer.
    pub fn new(condition: StreamCondition, text: impl Into<String>) -> Self {
        StreamError { condition, text: Some(text.into()), too_high: None }
    }

    /// The `<stream:error/>` element (RFC 6120 §4.9.2).
    pub fn to_element(&self) -> Element {
        let mut builder = Element::builder("error", ns::STREAM)
            .append(Element::bare(self.condition.name(), ns::STREAM_ERRORS));
        if let Some(text) = &self.text {
            builder = builder.append(error_text(ns::STREAM_ERRORS, text));
        }
        builder.append_all(self.too_high.map(TooHigh::to_element)).build()
    }
}

impl From<StreamCondition> for StreamError {
    fn from(condition: StreamCondition) -> Self {
        StreamError { condition, text: None, too_high: None }
    }
}

impl From<TooHigh> for StreamError {
    fn from(too_high: TooHigh) -> Self {
        let TooHigh { handled, sent } = too_high;
        let text = format!("you acknowledged {handled} stanzas, but were only sent {sent} so far");
        let too_high = Some(too_high);
        StreamError { too_high, ..StreamError::new(StreamCondition::UndefinedCondition, text) }
    }
}

impl fmt::Display for StreamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.condition.name())?;
        match &self.text {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for StreamError {}
