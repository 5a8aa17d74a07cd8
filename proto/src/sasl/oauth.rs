//! OAUTHBEARER (RFC 7628): the client sends a bearer token, which is a JSON Web Token (RFC 7519) here.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

use super::failure::{SaslCondition, SaslFailure};
use super::keys::Secret;
use super::scram::unescape;

/// Maximum length of a token in octets. Tokens that list a user's groups have several thousand.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// The size of an element that holds the longest token in base64, with space for the other parts of a login.
pub const ELEMENT_BYTES: usize = 2 * MAX_TOKEN_BYTES;

/// The initial response of a client (RFC 7628 §3.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BearerMessage {
    /// The identity that the client wants to act as; `None` for the user of the token.
    pub authzid: Option<String>,
    /// The token; `None` if the client only asks where it gets one (§4.3).
    pub token: Option<Secret>,
}

/// Parses the initial response. Keys other than `auth` are ignored (§3.1).
///
/// # Errors
/// `malformed-request` if the message violates the grammar, or the token is too long.
pub fn parse(message: &[u8]) -> Result<BearerMessage, SaslFailure> {
    let malformed = |text| SaslFailure::new(SaslCondition::MalformedRequest, text);
    let text = std::str::from_utf8(message).map_err(|_| malformed("OAUTHBEARER is not UTF-8"))?;
    let parts = text.strip_suffix("\x01\x01").and_then(|text| text.split_once('\x01'));
    let (header, pairs) = parts.ok_or(malformed("OAUTHBEARER needs a header, pairs and an end"))?;

    // The mechanism has no channel binding, so `p=` is refused.
    let authzid =
        header.strip_prefix("n,").or(header.strip_prefix("y,")).and_then(|rest| rest.strip_suffix(','));
    let authzid = match authzid.ok_or(malformed("bad GS2 header"))? {
        "" | "a=" => None,
        field => {
            let name = field.strip_prefix("a=").and_then(|name| unescape(name).ok());
            Some(name.ok_or(malformed("bad authorization identity"))?)
        }
    };

    let mut values = pairs.split('\x01').filter_map(|pair| pair.strip_prefix("auth="));
    let (Some(auth), None) = (values.next(), values.next()) else {
        return Err(malformed("OAUTHBEARER needs exactly one auth"));
    };
    let (scheme, token) = auth.split_once(' ').unwrap_or((auth, ""));
    if !auth.is_empty() && !scheme.eq_ignore_ascii_case("bearer") {
        return Err(malformed("the scheme is not Bearer"));
    }

    let token = token.trim_start_matches(' ');
    if token.len() > MAX_TOKEN_BYTES {
        return Err(malformed("the token is too long"));
    }
    Ok(BearerMessage { authzid, token: (!token.is_empty()).then(|| Secret::new(token)) })
}

/// The challenge that reports a refused token (RFC 7628 §3.2.2). `discovery` is the URL of the issuer's OpenID configuration.
pub(crate) fn error_challenge(discovery: Option<&str>) -> Vec<u8> {
    let mut error = Map::new();
    error.insert("status".to_owned(), "invalid_token".into());
    error.extend(discovery.map(|url| ("openid-configuration".to_owned(), url.into())));
    Value::Object(error).to_string().into_bytes()
}

/// The claims of a JSON Web Token. Its signature is not checked, so they prove nothing.
pub fn unverified_claims(token: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
}

/// The name of a user in a claim: its text, or the digits of an integer, which some issuers send against RFC 7519 §4.1.2.
pub fn claimed_name(claims: &Map<String, Value>, claim: &str) -> Option<String> {
    let value = claims.get(claim)?;
    value.as_str().map(str::to_owned).or_else(|| value.as_u64().map(|number| number.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn examples_of_rfc_7628() {
        let login =
            parse(b"n,a=user@example.com,\x01host=example.com\x01port=143\x01auth=Bearer vF9d==\x01\x01")
                .unwrap();
        assert_eq!(login.authzid.as_deref(), Some("user@example.com"));
        assert_eq!(login.token, Some(Secret::new("vF9d==")));
        assert_eq!(parse(b"n,,\x01auth=\x01\x01").unwrap(), BearerMessage { authzid: None, token: None });
    }

    #[test]
    fn broken_messages_are_malformed() {
        let long = format!("n,,\x01auth=Bearer {}\x01\x01", "x".repeat(MAX_TOKEN_BYTES + 1));
        for bad in [
            "",
            "\x01",
            "n,,\x01auth=Bearer x\x01",
            "n,,\x01host=a\x01\x01",
            "n,,\x01auth=Basic x\x01\x01",
            "n,,\x01auth=Bearer x\x01auth=Bearer y\x01\x01",
            "n,user,\x01auth=Bearer x\x01\x01",
            "p=tls-exporter,,\x01auth=Bearer x\x01\x01",
            long.as_str(),
        ] {
            assert_eq!(
                parse(bad.as_bytes()).unwrap_err().condition,
                SaslCondition::MalformedRequest,
                "{bad:?}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7628), ..ProptestConfig::default() })]

        #[test]
        fn a_token_is_a_part_of_its_message(
            parts in prop::collection::vec(
                prop::sample::select(vec!["\x01", "auth=", "Bearer ", "\u{e4}", ".", "e30", ","]),
                0..8,
            ),
        ) {
            let text = format!("n,,\x01{}\x01\x01", parts.concat());
            if let Ok(BearerMessage { token: Some(token), .. }) = parse(text.as_bytes()) {
                prop_assert!(text.contains(token.expose()) && !token.expose().contains('\x01'));
                drop(unverified_claims(token.expose()));
            }
        }
    }
}
