//! Writes the `<body/>` of an answer (XEP-0124 §6), also with the errors of §17.

use bytes::Bytes;

use crate::named_enum::named_enum;
use crate::ns;
use crate::stream::error::StreamCondition;
use crate::xml::build::error_text;
use crate::xml::error::XmlError;
use crate::xml::own;
use crate::xml::writer::{write_attribute, write_element};

named_enum! {
    /// A terminal binding condition (XEP-0124 §17.2).
    Condition {
        /// The request is malformed.
        BadRequest = "bad-request",
        /// The server does not have the domain.
        HostUnknown = "host-unknown",
        /// The server cannot answer for a reason of its own.
        InternalServerError = "internal-server-error",
        /// The session does not exist, or the `rid` does not fit.
        ItemNotFound = "item-not-found",
        /// The client has exceeded a limit.
        PolicyViolation = "policy-violation",
        /// The stream is lost.
        RemoteConnectionFailed = "remote-connection-failed",
        /// The stream has ended with an error, which the answer contains.
        RemoteStreamError = "remote-stream-error",
        /// The node stops.
        SystemShutdown = "system-shutdown",
    }
}

impl Condition {
    /// §17.1: the HTTP status for a client that has not named its version.
    const fn legacy_status(self) -> u16 {
        match self {
            Condition::BadRequest => 400,
            Condition::PolicyViolation => 403,
            Condition::ItemNotFound => 404,
            _ => 200,
        }
    }
}

/// The reason why a request is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {text}", .condition.name())]
pub struct Refusal {
    /// The condition for the client.
    pub condition: Condition,
    /// English text for the client's developer.
    pub text: String,
}

impl Refusal {
    /// A refusal with a text.
    pub fn new(condition: Condition, text: impl Into<String>) -> Self {
        Refusal { condition, text: text.into() }
    }

    /// The terminal answer. A client is `legacy` if its first request has no `ver` (§17.1).
    pub fn answer(&self, is_legacy: bool) -> Answer {
        let mut text = Vec::new();
        write_element(&error_text(ns::STREAM_ERRORS, &self.text), ns::BOSH, &mut text);
        let answer = Answer::terminal(Some(self.condition), &text);
        if is_legacy { Answer { status: self.condition.legacy_status(), ..answer } } else { answer }
    }
}

impl From<XmlError> for Refusal {
    fn from(error: XmlError) -> Self {
        let is_limit = matches!(error, XmlError::Limit(_));
        Refusal::new(
            if is_limit { Condition::PolicyViolation } else { Condition::BadRequest },
            error.to_string(),
        )
    }
}

/// The answer to an HTTP request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The `<body/>` element.
    pub body: Bytes,
}

impl Answer {
    /// An answer with serialized attributes, each after a space, and serialized elements.
    pub(super) fn new(attributes: &[u8], payload: &[u8]) -> Self {
        let mut body = Vec::with_capacity(128 + attributes.len() + payload.len());
        body.extend_from_slice(b"<body");
        write_attribute("xmlns", ns::BOSH, &mut body);
        body.extend_from_slice(attributes);
        if payload.is_empty() {
            body.extend_from_slice(b"/>");
        } else {
            // XEP-0206 §2 requires this for features and stream errors.
            write_attribute("xmlns:stream", ns::STREAM, &mut body);
            body.push(b'>');
            body.extend_from_slice(payload);
            body.extend_from_slice(b"</body>");
        }
        Answer { status: 200, body: body.into() }
    }

    /// §17.3: the request has to be sent again, and the session goes on.
    pub(super) fn recoverable() -> Self {
        Answer::new(b" type='error'", b"")
    }

    /// A recoverable error (§17.3) because the server cannot take the request now. Strophe.js repeats a request only after an
    /// HTTP status of 500 or more.
    pub fn busy() -> Self {
        Answer { status: 503, ..Answer::recoverable() }
    }

    /// Whether this is [`busy`](Self::busy).
    pub fn is_busy(&self) -> bool {
        self.status == 503
    }

    /// The end of a session; without a condition, a normal one (§13).
    pub(super) fn terminal(condition: Option<Condition>, payload: &[u8]) -> Self {
        let mut attributes = b" type='terminate'".to_vec();
        if let Some(condition) = condition {
            write_attribute("condition", condition.name(), &mut attributes);
        }
        Answer::new(&attributes, payload)
    }

    /// The end of a session by a serialized stream error (XEP-0206 §6).
    pub(super) fn stream_error(error: &[u8]) -> Self {
        let element = own::read(error);
        let is = |condition: StreamCondition| {
            element.as_ref().is_ok_and(|error| error.has_child(condition.name(), ns::STREAM_ERRORS))
        };
        let condition = if is(StreamCondition::HostUnknown) {
            Condition::HostUnknown
        } else if is(StreamCondition::SystemShutdown) {
            Condition::SystemShutdown
        } else {
            Condition::RemoteStreamError
        };
        Answer::terminal(Some(condition), error)
    }
}
