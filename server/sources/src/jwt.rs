//! JSON Web Tokens in place of passwords (RFC 7519, RFC 8725).

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};

use althing_base::config::JwtSource;
use althing_proto::jid::BareJid;
use althing_proto::sasl::oauth::{claimed_name, unverified_claims};

use super::keys::{Key, KeySet};
use super::name::is_name_of;
use super::steps::{Step, quote};

/// The tolerated difference between the clocks of issuer and node, in seconds.
pub(crate) const LEEWAY_S: u64 = 60;
/// Maximum number of keys that are tried for one token.
const MAX_KEYS_TRIED: usize = 8;

/// The step that refuses a token of which only the time is wrong.
pub const EXPIRY: &str = "expiry";

pub(crate) type Claims = Map<String, Value>;

/// The header of a token (RFC 7515 §4.1). Keys and URLs in it are never used.
#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: Option<String>,
    /// Extensions that must be understood. None is.
    crit: Option<Value>,
}

impl Header {
    fn read(token: &str) -> Option<Header> {
        let json = URL_SAFE_NO_PAD.decode(token.split('.').next()?).ok()?;
        serde_json::from_slice::<Header>(&json).ok().filter(|header| header.crit.is_none())
    }
}

/// Checks that tokens are from one issuer, and for this server.
pub(crate) struct Verifier {
    /// Empty if `iss` is not checked.
    pub(crate) issuer: String,
    /// Empty if a token must have no `aud`.
    pub(crate) audience: String,
    pub(crate) keys: KeySet,
}

impl Verifier {
    /// Returns the claims of a token with a valid signature, issuer and audience.
    pub(crate) async fn check(
        &self,
        token: &str,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Result<Claims, Step> {
        let header = Header::read(token).ok_or_else(malformed)?;
        let id = header.kid.as_deref();
        let Some(keys) = self.keys.find(id, time_limit, steps).await? else {
            let text = format!("the issuer has no usable key \"{}\"", quote(id.unwrap_or_default()));
            return Err(Step::refused(
                "keys",
                text,
                "Check that sources.jwt has the keys of the token's issuer.",
            ));
        };

        let mut claims = self.verify(token, &header, &keys)?;
        // Some issuers give a new key the id of the old one, or have no ids.
        if claims.is_none()
            && let Some(keys) = self.keys.find_newer(&keys, time_limit, steps).await
        {
            claims = self.verify(token, &header, &keys)?;
        }
        let Some(claims) = claims else {
            let cure = "Check that sources.jwt has the keys of the token's issuer, and the `alg` of the key.";
            return Err(Step::refused("signature", format!("no key for {:?} verifies it", header.alg), cure));
        };

        let text = match self.issuer.is_empty() || self.audience.is_empty() {
            true => "the signature is valid",
            false => "signature, issuer and audience are valid",
        };
        steps.push(Step::passed("token", text));
        Ok(claims)
    }

    /// Checks all but the time and the user. Returns `None` if no key verifies the signature.
    fn verify(&self, token: &str, header: &Header, keys: &[Key]) -> Result<Option<Claims>, Step> {
        crate::signatures::install();
        let validation = self.validation(header.alg);
        let fitting = keys
            .iter()
            .filter(|key| key.algorithms.contains(&header.alg) && key.has_id(header.kid.as_deref()));
        for key in fitting.take(MAX_KEYS_TRIED) {
            match jsonwebtoken::decode::<Claims>(token, &key.material, &validation) {
                // RFC 7519 §4.1.3: the token is meant for another recipient.
                Ok(verified) if self.audience.is_empty() && verified.claims.contains_key("aud") => {
                    let cure = "If such tokens are meant for this server, set audience in sources.jwt.";
                    return Err(Step::refused("audience", describe(&verified.claims, "aud"), cure));
                }
                Ok(verified) => return Ok(Some(verified.claims)),
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
                Err(error) => return Err(refusal(error.kind(), token)),
            }
        }
        Ok(None)
    }

    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        validation.set_required_spec_claims(&["exp"]);
        validation.validate_exp = false;
        validation.validate_aud = !self.audience.is_empty();
        if !self.issuer.is_empty() {
            validation.required_spec_claims.insert("iss".to_owned());
            validation.set_issuer(&[&self.issuer]);
        }
        if !self.audience.is_empty() {
            validation.required_spec_claims.insert("aud".to_owned());
            validation.set_audience(&[&self.audience]);
        }
        validation
    }
}

/// Checks the tokens of one `sources.jwt`.
pub struct Issuer {
    config: JwtSource,
    verifier: Verifier,
}

impl Issuer {
    /// Takes over the keys that `old` has fetched from the same URL.
    pub fn inherit_keys(&self, old: &Issuer) {
        self.verifier.keys.inherit(&old.verifier.keys);
    }

    /// Reads the files of the source.
    pub fn load(config: &JwtSource) -> anyhow::Result<Self> {
        let verifier = Verifier {
            issuer: config.issuer.clone(),
            audience: config.audience.clone(),
            keys: KeySet::load(config)?,
        };
        Ok(Issuer { config: config.clone(), verifier })
    }

    /// Checks that `token` is valid now, and is for `user`.
    pub async fn check(
        &self,
        user: &BareJid,
        token: &str,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Result<(), Step> {
        let claims = self.verifier.check(token, time_limit, steps).await?;
        self.check_user(&claims, user)?;
        steps.push(Step::passed("name", format!("{} names {user}", self.config.user_claim)));
        check_time(&claims, jsonwebtoken::get_current_timestamp())
    }

    fn check_user(&self, claims: &Claims, user: &BareJid) -> Result<(), Step> {
        let claim = &self.config.user_claim;
        let pattern = self.config.name_pattern.as_deref();
        let name = claimed_name(claims, claim).unwrap_or_default();
        if !self.config.has_issuer_and_audience() {
            // Domains can share the key, so only the JID ties the token to one of them. Like ejabberd, ignore its resource.
            let bare = name.split_once('/').map_or(name.as_str(), |(bare, _)| bare);
            if !bare.contains('@') || !is_name_of(bare, user, None) {
                let cure = "Set user_claim in sources.jwt to a claim with the JID, including its domain.";
                return Err(Step::refused("name", describe(claims, claim), cure));
            }
        } else if !is_name_of(&name, user, pattern) {
            let cure = "Set user_claim in sources.jwt to a claim with the user name or the JID.";
            return Err(Step::refused("name", describe(claims, claim), cure));
        }
        if claim == "email" && is_email_unverified(claims) {
            let cure = "The user must confirm the address at the issuer.";
            return Err(Step::refused("name", describe(claims, "email_verified"), cure));
        }
        Ok(())
    }
}

/// Whether the user may have entered any address (OpenID Connect Core §5.1). Entra ID omits the claim.
pub(crate) fn is_email_unverified(claims: &Claims) -> bool {
    claims
        .get("email_verified")
        .is_some_and(|value| value.as_bool() != Some(true) && value.as_str() != Some("true"))
}

/// RFC 7519 §4.1.4, §4.1.5. `now` is in seconds since 1970.
pub(crate) fn check_time(claims: &Claims, now: u64) -> Result<(), Step> {
    let earliest = now.saturating_sub(LEEWAY_S) as f64;
    let latest = now.saturating_add(LEEWAY_S) as f64;
    if claims.get("exp").and_then(Value::as_f64).is_none_or(|end| end < earliest) {
        let cure = "The token has expired. Get a new one, and check the clocks.";
        return Err(Step::refused(EXPIRY, describe(claims, "exp"), cure));
    }
    if claims.get("nbf").is_some_and(|start| start.as_f64().is_none_or(|start| start > latest)) {
        return Err(Step::refused(
            EXPIRY,
            describe(claims, "nbf"),
            "The token is not valid yet. Check the clocks.",
        ));
    }
    Ok(())
}

pub(crate) fn describe(claims: &Claims, name: &str) -> String {
    match claims.get(name) {
        Some(value) => format!("{name} is {}", quote(&value.to_string())),
        None => format!("the token has no {name}"),
    }
}

fn malformed() -> Step {
    let cure = "The password must be a whole token, such as an access token of the issuer.";
    Step::refused("token", "it is not a signed JSON Web Token with a supported header", cure)
}

fn refusal(error: &ErrorKind, token: &str) -> Step {
    let (name, claim, cure) = match error {
        ErrorKind::InvalidIssuer => {
            ("issuer", "iss", "It must equal issuer in sources.jwt, including any trailing slash.")
        }
        ErrorKind::InvalidAudience => {
            ("audience", "aud", "Configure the issuer to add the audience from sources.jwt to its tokens.")
        }
        ErrorKind::MissingRequiredClaim(claim) => (
            "claims",
            claim.as_str(),
            "A token needs exp, and the issuer and audience from sources.jwt as iss and aud.",
        ),
        _ => return malformed(),
    };
    Step::refused(name, describe(&unverified_claims(token).unwrap_or_default(), claim), cure)
}
