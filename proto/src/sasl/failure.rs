//! All conditions of failed logins (RFC 6120 §6.5).

use std::fmt;

use minidom::Element;

use crate::named_enum::named_enum;
use crate::ns;
use crate::xml::build::error_text;

named_enum! {
    /// A defined condition of a SASL failure (RFC 6120 §6.5).
    SaslCondition {
        /// §6.5.1: the client has aborted the login.
        Aborted = "aborted",
        /// §6.5.2: the account is temporarily disabled.
        AccountDisabled = "account-disabled",
        /// §6.5.3: the credentials have expired.
        CredentialsExpired = "credentials-expired",
        /// §6.5.4: the mechanism requires TLS.
        EncryptionRequired = "encryption-required",
        /// §6.5.5: the data is not strict base64.
        IncorrectEncoding = "incorrect-encoding",
        /// §6.5.6: the authorization identity is malformed, or belongs to another user.
        InvalidAuthzid = "invalid-authzid",
        /// §6.5.7: the mechanism is unknown or not offered.
        InvalidMechanism = "invalid-mechanism",
        /// §6.5.8: the request violates the syntax of SASL or of its mechanism.
        MalformedRequest = "malformed-request",
        /// §6.5.9: the mechanism is weaker than the server's policy permits.
        MechanismTooWeak = "mechanism-too-weak",
        /// §6.5.10: wrong credentials. The condition is the same for an unknown user.
        NotAuthorized = "not-authorized",
        /// §6.5.11: the server temporarily cannot check the credentials.
        TemporaryAuthFailure = "temporary-auth-failure",
    }
}

/// A failed login: a condition and a text for the developer of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaslFailure {
    /// The defined condition.
    pub condition: SaslCondition,
    /// English text. It never reveals whether the account exists.
    pub text: Option<&'static str>,
}

impl SaslFailure {
    /// A failure with a text.
    pub const fn new(condition: SaslCondition, text: &'static str) -> Self {
        SaslFailure { condition, text: Some(text) }
    }

    /// The `<failure/>` element (RFC 6120 §6.4.5).
    pub fn to_element(&self) -> Element {
        let mut builder =
            Element::builder("failure", ns::SASL).append(Element::bare(self.condition.name(), ns::SASL));
        if let Some(text) = self.text {
            builder = builder.append(error_text(ns::SASL, text));
        }
        builder.build()
    }
}

impl From<SaslCondition> for SaslFailure {
    fn from(condition: SaslCondition) -> Self {
        SaslFailure { condition, text: None }
    }
}

impl fmt::Display for SaslFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.condition.name())?;
        match self.text {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for SaslFailure {}
