//! PURE. A shared secret in plain text, as a JWK (RFC 7518 §6.4).
//!
//! If a public key in an unsupported format were taken for a secret, everybody could sign tokens with it (RFC 8725 §2.1). So text
//! that looks like a key, or like the location of one, is not a secret. A JWK can hold any secret.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

/// Parts of PEM and URLs.
const PUBLIC_MARKERS: [&str; 3] = ["-----", "http://", "https://"];

/// The first characters of JSON, markup and comments.
const DOCUMENT_STARTS: [char; 4] = ['{', '[', '<', '#'];

/// The key for a file with one word, which excludes OpenSSH keys and error messages. Whitespace around it is not part of the secret.
pub(crate) fn read_key(file: &[u8]) -> Option<Value> {
    let text = str::from_utf8(file).ok()?.trim_ascii();
    let is_secret = !text.contains(|letter: char| letter.is_control() || letter.is_whitespace())
        && !text.starts_with(DOCUMENT_STARTS)
        && !PUBLIC_MARKERS.iter().any(|marker| text.contains(marker))
        && !is_encoded_public_key(text);
    is_secret.then(|| json!({"kty": "oct", "k": URL_SAFE_NO_PAD.encode(text)}))
}

/// Whether the text is the content of a PEM block. Keycloak shows its public keys in this form.
fn is_encoded_public_key(text: &str) -> bool {
    let Ok(der) = STANDARD_NO_PAD.decode(text.replace(['=', '"'], "")) else { return false };
    SubjectPublicKeyInfo::from_der(&der).is_ok()
        || RSAPublicKey::from_der(&der).is_ok()
        || X509Certificate::from_der(&der).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The public key of RFC 8410 §10.1.
    const PUBLIC_KEY: &str = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=";

    #[test]
    fn the_secret_is_the_line_without_its_ending() {
        // A secret that looks like Base64 is not decoded.
        for secret in ["a-shared-secret-of-32-characters", "c2VjcmV0IHNlY3JldCBzZWNyZXQgc2VjcmV0IQ=="] {
            let key = read_key(format!("{secret}\r\n").as_bytes()).unwrap();
            assert_eq!(key["k"], URL_SAFE_NO_PAD.encode(secret));
        }
    }

    #[test]
    fn public_text_is_not_a_secret() {
        for text in [
            PUBLIC_KEY.to_owned(),
            format!("-----BEGIN PUBLIC KEY-----\\n{PUBLIC_KEY}\\n-----END PUBLIC KEY-----"),
            format!("ssh-ed25519 {PUBLIC_KEY} admin@example.org"),
            "<html><body>Error502</body></html>".to_owned(),
            "upstream connect error or reset before headers".to_owned(),
            "https://id.example.org/.well-known/jwks.json".to_owned(),
            "# Put the key of the issuer here.\n# It needs 32 bytes.".to_owned(),
        ] {
            assert_eq!(read_key(text.as_bytes()), None, "{text}");
        }
        assert_eq!(read_key(&STANDARD_NO_PAD.decode(PUBLIC_KEY.trim_end_matches('=')).unwrap()), None);
    }
}
