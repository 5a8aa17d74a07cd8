//! PURE: the cause of a failed TLS handshake, in words for an operator.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The keys that the cryptography of rustls knows.
pub const SUPPORTED_KEYS: &str =
    "keys have to be RSA with 2,048 bits or more, P-256, P-384 or Ed25519; P-521 and Ed448 are not supported";

/// The flaw of a certificate whose common name does not count.
pub const NO_ALTERNATIVE_NAME: &str =
    "the certificate names its host only in the common name (CN), and needs a subjectAltName";

fn cause_of(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the handshake has failed because the authority of the certificate is not trusted.
pub fn is_untrusted(error: &io::Error) -> bool {
    matches!(cause_of(error), Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
}

/// Why the handshake with a server has failed.
pub fn explain(error: &io::Error) -> String {
    cause_of(error).map_or_else(|| error.to_string(), explain_refusal)
}

/// The same for an error of rustls itself.
pub fn explain_refusal(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(flaw) => explain_certificate(flaw),
        // RFC 8446 §4.4.2.2: a server that cannot sign with one of the offered algorithms sends only this alert.
        Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity) => {
            format!("the server has no key or cipher that this node supports ({SUPPORTED_KEYS})")
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "the server speaks no version of TLS that this node permits".to_owned()
        }
        Error::General(cause) => cause.clone(),
        other => other.to_string(),
    }
}

fn explain_certificate(flaw: &CertificateError) -> String {
    match flaw {
        CertificateError::UnknownIssuer => {
            "the certificate is not from a trusted CA, or its chain is incomplete".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the certificate or its CA has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the certificate or its CA is not valid yet".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the certificate is not for servers: an extendedKeyUsage in its chain lacks serverAuth".to_owned()
        }
        CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "a signature was not made with the trusted CA's key, or is not supported: SHA-1, ECDSA with \
             SHA-512, P-521, Ed448, or RSA below 2,048 bits"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { .. } => format!("the {flaw}"),
        other => format!("the certificate cannot be used: {other}"),
    }
}
