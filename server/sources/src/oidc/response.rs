//! PURE. Responses of the token endpoint (RFC 6749 §5), and whose fault an error is.

use std::collections::BTreeMap;

use hyper::StatusCode;
use serde_json::Value;

use althing_base::runtime::http_client::HttpError;

use super::claims::text;
use super::metadata::CONNECTION_CURE;
use crate::jwt::Claims;
use crate::steps::{Step, quote};

const STEP: &str = "grant";
/// Maximum size of [`Doubts`]. The errors of additional people count as the client's.
const MAX_DOUBTS: usize = 10_000;
/// Entra ID's codes for a token that has only become too old: by a sign-in frequency policy, by inactivity (two codes), or because
/// its multi-factor authentication has expired.
const EXPIRY_CODES: [&str; 4] = ["AADSTS70043", "AADSTS70008", "AADSTS700082", "AADSTS50078"];

pub(super) struct Tokens {
    pub(super) access: String,
    pub(super) id: Option<String>,
    pub(super) refresh: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The code or the refresh token is not valid.
    Grant,
    Client,
    /// Glewlwyd sends an empty 400 for both.
    GrantOrClient,
    /// The request was not processed.
    Outage,
    Unknown,
}

/// The machine-readable parts of an error response.
#[derive(Debug, Clone, Default)]
pub struct ErrorCodes {
    /// The parameter `error` (RFC 6749 §5.2).
    pub error: String,
    /// Entra ID's `error_codes`, written as in its documentation: `AADSTS50173`.
    pub details: Vec<String>,
}

/// Whether only Entra ID sends this code.
pub(super) fn is_entra_code(code: &str) -> bool {
    code.to_ascii_uppercase().starts_with("AADSTS")
}

/// Why a provider refuses a refresh token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalCause {
    /// The token has reached the end of its lifetime, which says nothing about the person.
    Expired,
    /// The person's sessions were revoked, for example because a device was stolen.
    Revoked,
    /// Any other cause. The person may have left.
    Other,
}

impl ErrorCodes {
    /// Classifies a refusal. `revocation_codes` is the setting in `sources`.
    pub fn cause(&self, revocation_codes: &[String]) -> RefusalCause {
        let is_listed =
            |code: &String| revocation_codes.iter().any(|listed| listed.eq_ignore_ascii_case(code));
        let is_expiry = |code: &String| EXPIRY_CODES.contains(&code.as_str());
        if is_listed(&self.error) || self.details.iter().any(is_listed) {
            RefusalCause::Revoked
        } else if !self.details.is_empty() && self.details.iter().all(is_expiry) {
            RefusalCause::Expired
        } else {
            RefusalCause::Other
        }
    }
}

pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) codes: ErrorCodes,
    text: String,
}

impl Failure {
    pub(super) fn step(self) -> Step {
        let cure = match self.cause {
            Cause::Grant => {
                let cure = "The user must log in again. If that fails, check the user at the provider. If it is needed often, check the provider's token lifetimes and idle timeout.";
                return Step::refused(STEP, self.text, cure);
            }
            Cause::Client | Cause::GrantOrClient => {
                "Check client_id and client_secret_file in sources.oidc: the secret may have expired. The provider must allow the client authorization_code, refresh_token and client_secret_basic."
            }
            Cause::Outage => CONNECTION_CURE,
            Cause::Unknown => "See the logs of the provider and its reverse proxy.",
        };
        Step::unavailable(STEP, self.text, cure)
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Self {
        let is_unsent = matches!(
            error,
            HttpError::Url(_) | HttpError::Request(_) | HttpError::Connect { .. } | HttpError::Tls { .. }
        );
        let cause = if is_unsent { Cause::Outage } else { Cause::Unknown };
        Failure { cause, codes: ErrorCodes::default(), text: error.to_string() }
    }
}

/// Reads a response. `secrets` are removed from an error description, which may repeat the request.
pub(super) fn parse(status: StatusCode, body: &[u8], secrets: &[&str]) -> Result<Tokens, Failure> {
    let object: Claims = serde_json::from_slice(body).unwrap_or_default();
    let member = |name| text(&object, name).map(str::to_owned);
    if status == StatusCode::OK
        && let Some(access) = member("access_token")
    {
        return Ok(Tokens { access, id: member("id_token"), refresh: member("refresh_token") });
    }

    let error = member("error").unwrap_or_default();
    let cause = match (status.as_u16(), error.as_str()) {
        (300..=399 | 404 | 405 | 429 | 503, _) | (_, "temporarily_unavailable") => Cause::Outage,
        (500.., _) | (_, "server_error") => Cause::Unknown,
        (
            _,
            "invalid_grant" | "invalid_code" | "interaction_required" | "login_required" | "consent_required",
        ) => Cause::Grant,
        (401, _) | (_, "invalid_client" | "unauthorized_client" | "unsupported_grant_type") => Cause::Client,
        // Canaille sends `invalid_request` for a locked user, after it has authenticated the client.
        (_, "invalid_request" | "access_denied") => Cause::Grant,
        (400 | 403, _) if body.is_empty() || !error.is_empty() => Cause::GrantOrClient,
        // The error page of a proxy or a firewall.
        (400..=499, _) => Cause::Outage,
        _ => Cause::Unknown,
    };

    let details = format!("{error} {}", member("error_description").unwrap_or_default());
    let details = secrets.iter().fold(details, |details, secret| details.replace(secret, "[hidden]"));
    let text = format!("the provider sent no token ({status}): {}", quote(&details));
    let numbers = object.get("error_codes").and_then(Value::as_array).into_iter().flatten();
    let codes = ErrorCodes { error, details: numbers.map(|number| format!("AADSTS{number}")).collect() };
    Err(Failure { cause, codes, text: text.trim_end_matches([' ', ':']).to_owned() })
}

/// Resolves [`Cause::GrantOrClient`]: the fault is a person's if the provider accepted the client between two of their failures.
/// An earlier success proves nothing, because the secret may have expired since.
#[derive(Default)]
pub(super) struct Doubts {
    successes: u64,
    /// The value of `successes` at each person's last failure.
    failures: BTreeMap<String, u64>,
}

impl Doubts {
    pub(super) fn record_success(&mut self, person: &str) {
        self.successes += 1;
        self.failures.remove(person);
    }

    pub(super) fn record_failure(&mut self, person: &str) -> Cause {
        if self.failures.remove(person).is_some_and(|before| before < self.successes) {
            return Cause::Grant;
        }
        if self.failures.len() < MAX_DOUBTS {
            self.failures.insert(person.to_owned(), self.successes);
        }
        Cause::Client
    }
}
