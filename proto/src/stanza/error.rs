//! All conditions of stanza errors (RFC 6120 §8.3.3).

use std::fmt;

use minidom::Element;

use crate::named_enum::named_enum;
use crate::ns;
use crate::xml::build::{BuilderExt, error_text};
use crate::xml::name;

named_enum! {
    /// The action that the sender can take after an error (RFC 6120 §8.3.2).
    ErrorType {
        /// Retry with credentials.
        Auth = "auth",
        /// Do not retry.
        Cancel = "cancel",
        /// Continue: the error was only a warning.
        Continue = "continue",
        /// Retry after changing the data sent.
        Modify = "modify",
        /// Retry after waiting.
        Wait = "wait",
    }
}

macro_rules! conditions {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $kind:ident;)*) => {
        named_enum! {
            /// A defined condition of a stanza error (RFC 6120 §8.3.3).
            #[non_exhaustive]
            StanzaCondition { $($(#[$doc])* $variant = $name,)* }
        }

        impl StanzaCondition {
            /// The error type that the RFC recommends for the condition.
            pub const fn error_type(self) -> ErrorType {
                match self { $(StanzaCondition::$variant => ErrorType::$kind,)* }
            }
        }
    };
}

conditions! {
    /// §8.3.3.1: the stanza has malformed XML, or violates the rules of its kind.
    BadRequest = "bad-request", Modify;
    /// §8.3.3.2: something with this name already exists.
    Conflict = "conflict", Cancel;
    /// §8.3.3.3: the feature is known, but not implemented.
    FeatureNotImplemented = "feature-not-implemented", Cancel;
    /// §8.3.3.4: the sender lacks permission.
    Forbidden = "forbidden", Auth;
    /// §8.3.3.5: the entity is no longer at this address.
    Gone = "gone", Cancel;
    /// §8.3.3.6: the server has made an error.
    InternalServerError = "internal-server-error", Cancel;
    /// §8.3.3.7: the item does not exist.
    ItemNotFound = "item-not-found", Cancel;
    /// §8.3.3.8: an address that is not a JID.
    JidMalformed = "jid-malformed", Modify;
    /// §8.3.3.9: the request does not meet the criteria of the recipient.
    NotAcceptable = "not-acceptable", Modify;
    /// §8.3.3.10: nobody is allowed to do this.
    NotAllowed = "not-allowed", Cancel;
    /// §8.3.3.11: the sender must authenticate first.
    NotAuthorized = "not-authorized", Auth;
    /// §8.3.3.12: the sender has violated a local policy.
    PolicyViolation = "policy-violation", Modify;
    /// §8.3.3.13: the recipient is temporarily unavailable.
    RecipientUnavailable = "recipient-unavailable", Wait;
    /// §8.3.3.14: the sender must use another address.
    Redirect = "redirect", Modify;
    /// §8.3.3.15: the sender must register first.
    RegistrationRequired = "registration-required", Auth;
    /// §8.3.3.16: the remote server does not exist.
    RemoteServerNotFound = "remote-server-not-found", Cancel;
    /// §8.3.3.17: the remote server did not answer in time.
    RemoteServerTimeout = "remote-server-timeout", Wait;
    /// §8.3.3.18: the server or the recipient lacks resources.
    ResourceConstraint = "resource-constraint", Wait;
    /// §8.3.3.19: the service does not exist here, or its existence must not be disclosed.
    ServiceUnavailable = "service-unavailable", Cancel;
    /// §8.3.3.20: the sender must subscribe first.
    SubscriptionRequired = "subscription-required", Auth;
    /// §8.3.3.21: no other condition matches.
    UndefinedCondition = "undefined-condition", Cancel;
    /// §8.3.3.22: the request is understood, but not allowed at this moment.
    UnexpectedRequest = "unexpected-request", Wait;
}

/// A stanza error (RFC 6120 §8.3).
#[derive(Debug, Clone, PartialEq)]
pub struct StanzaError {
    /// The action that the sender can take.
    pub error_type: ErrorType,
    /// The defined condition.
    pub condition: StanzaCondition,
    /// English text for developers.
    pub text: Option<String>,
    /// An application-specific condition (§8.3.4).
    pub application: Option<Box<Element>>,
}

impl StanzaError {
    /// An error with the recommended type of the condition, and a text for the sender's developer.
    pub fn new(condition: StanzaCondition, text: impl Into<String>) -> Self {
        StanzaError { text: Some(text.into()), ..StanzaError::from(condition) }
    }

    /// The `<error/>` element (§8.3.2).
    pub fn to_element(&self) -> Element {
        let mut builder = Element::builder("error", ns::CLIENT)
            .set(name!("type"), self.error_type.name())
            .append(Element::bare(self.condition.name(), ns::STANZA_ERRORS));
        if let Some(text) = &self.text {
            builder = builder.append(error_text(ns::STANZA_ERRORS, text));
        }
        if let Some(application) = &self.application {
            builder = builder.append(Element::clone(application));
        }
        builder.build()
    }
}

impl From<StanzaCondition> for StanzaError {
    fn from(condition: StanzaCondition) -> Self {
        StanzaError { error_type: condition.error_type(), condition, text: None, application: None }
    }
}

impl fmt::Display for StanzaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.condition.name())?;
        match &self.text {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for StanzaError {}
