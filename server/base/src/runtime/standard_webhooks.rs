//! Requests that are signed as the specification Standard Webhooks 1.0.0 says, with its symmetric scheme `v1`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::{Request, Uri};
use ring::hmac;

use althing_proto::time::Timestamp;

use super::http_client::{HttpError, RequestBody, full};

const PREFIX: &str = "whsec_";

/// The text is no secret of Standard Webhooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a secret must be whsec_ followed by 24 to 64 random bytes in Base64")]
pub struct InvalidSecret;

/// A secret that signs requests.
#[derive(Debug, Clone)]
pub struct SigningKey(hmac::Key);

impl SigningKey {
    /// The key with these bytes.
    pub fn new(secret: &[u8]) -> Self {
        SigningKey(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Parses a secret in the form that the libraries of receivers take.
    ///
    /// # Errors
    /// It has another form or length.
    pub fn parse(text: &str) -> Result<Self, InvalidSecret> {
        let secret = text.strip_prefix(PREFIX).and_then(|encoded| STANDARD.decode(encoded).ok());
        let secret = secret.filter(|secret| (24..=64).contains(&secret.len())).ok_or(InvalidSecret)?;
        Ok(SigningKey::new(&secret))
    }

    fn sign(&self, id: &str, seconds: u64, body: &[u8]) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(format!("{id}.{seconds}.").as_bytes());
        context.update(body);
        format!("v1,{}", STANDARD.encode(context.sign()))
    }
}

/// A secret in the form that [`SigningKey::parse`] takes.
pub fn secret_text(secret: &[u8]) -> String {
    format!("{PREFIX}{}", STANDARD.encode(secret))
}

/// What a request tells.
#[derive(Debug, Clone)]
pub struct Payload<'a> {
    /// Visible ASCII without a full stop. A repetition has the same id.
    pub id: &'a str,
    /// The media type of the body.
    pub content_type: &'static str,
    /// The body.
    pub body: Bytes,
}

/// A `POST` with one signature for each key. Receivers refuse an old one, so each attempt is signed anew.
///
/// # Errors
/// The id cannot be the value of a header.
pub fn signed_post(
    url: &Uri,
    keys: &[SigningKey],
    payload: Payload<'_>,
    now: Timestamp,
) -> Result<Request<RequestBody>, HttpError> {
    let Payload { id, content_type, body } = payload;
    let seconds = now.as_millis() / 1000;
    let signatures: Vec<_> = keys.iter().map(|key| key.sign(id, seconds, &body)).collect();
    let request = Request::post(url.clone())
        .header(CONTENT_TYPE, content_type)
        .header("webhook-id", id)
        .header("webhook-timestamp", seconds)
        .header("webhook-signature", signatures.join(" "));
    Ok(request.body(full(body))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signatures are those of Python's `hmac`.
    #[test]
    fn each_key_signs_id_time_and_body() {
        let keys = [SigningKey::parse(&secret_text(&[1; 24])).unwrap(), SigningKey::new(&[2; 32])];
        let payload = Payload { id: "a", content_type: "application/json", body: "{}".into() };
        let url = Uri::from_static("https://example.org/hook");
        let request = signed_post(&url, &keys, payload, Timestamp::from_millis(7_999)).unwrap();
        assert_eq!(request.headers()["webhook-timestamp"], "7");
        assert_eq!(
            request.headers()["webhook-signature"],
            "v1,1GlqPy+hTD6X+R1ziUTgZlhaGo2dKSw6TKb0tXrNuhs= v1,idQ2mEYL/PZwBsiq25a8pjC+yySxHpv+C8uRQUEmPgk="
        );
    }

    #[test]
    fn a_secret_needs_its_prefix_and_length() {
        for text in ["", "whsec_", "whsec_!", &secret_text(&[1; 23]), &secret_text(&[1; 65])[..], "AQEB"] {
            assert_eq!(SigningKey::parse(text).err(), Some(InvalidSecret), "{text}");
        }
    }
}
