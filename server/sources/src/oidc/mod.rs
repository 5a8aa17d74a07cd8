//! The OpenID Connect client: the authorization code flow, and refresh requests. "Core" is OpenID Connect Core 1.0.
//!
//! This file makes the requests, and its modules make the decisions. Callers log the steps that they get.

mod claims;
mod metadata;
mod response;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hyper::header::AUTHORIZATION;
use hyper::{Request, Uri};
use parking_lot::Mutex;
use ring::rand;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::warn;

use althing_base::config::{Config, Hidden, OidcSource};
use althing_base::runtime::clock;
use althing_base::runtime::http_client::{HttpClient, empty};
use althing_cluster::boxed;
use althing_proto::jid::BareJid;
use althing_storage::Person;

use super::jwt::{Claims, Verifier};
use super::keys::KeySet;
use super::{Step, StepResult, web};
pub use claims::{account_named, is_same_name};
use metadata::{CONNECTION_CURE, Metadata};
use response::{Cause, Doubts, Failure, Tokens};
pub use response::{ErrorCodes, RefusalCause};

/// Metadata of this age is read again for a login.
const METADATA_AGE: Duration = Duration::from_mins(5);
/// Minimum time between two reads of the metadata, also after a failure: anybody can begin a login.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(1);
/// How long a login's rejected client secret is reported. The next login may reach another node.
const REJECTION_REPORT_TIME: Duration = Duration::from_hours(1);

/// A login in progress. It must be kept secret, and bound to the browser (RFC 9700 §2.1.1).
#[derive(Clone, Serialize, Deserialize)]
pub struct Attempt {
    /// The parameter `state`, with which the browser returns.
    pub state: String,
    nonce: String,
    verifier: String,
    redirect_uri: String,
    issuer: String,
}

/// The parameters with which the browser returns. Absent ones are empty.
#[derive(Clone, Copy)]
pub struct Callback<'a> {
    /// Identifies the [`Attempt`].
    pub state: &'a str,
    /// The authorization code.
    pub code: &'a str,
    /// The issuer (RFC 9207).
    pub iss: &'a str,
    /// The provider's error code.
    pub error: &'a str,
    /// The provider's text for the error.
    pub error_description: &'a str,
}

/// A person for whom the provider vouches.
pub struct Verified {
    /// The person.
    pub person: Person,
    /// The account that the claims name. Only a first login needs it.
    pub user: Result<BareJid, Step>,
    /// The display name.
    pub name: Option<String>,
    /// `None` if they are unknown.
    pub groups: Option<Vec<String>>,
    /// Whether the provider has left out the groups because there are too many. `groups` is then empty.
    pub are_groups_withheld: bool,
    /// The token for later refresh requests, if the provider has issued one.
    pub refresh_token: Option<String>,
    /// The verified claims.
    pub claims: Claims,
}

/// The outcome of a refresh request.
pub enum Refreshed {
    /// The person still has access.
    Confirmed {
        /// The token's successor. Without one, the old token stays valid.
        refresh_token: Option<String>,
        /// `None` without fresh claims.
        verified: Option<Box<Verified>>,
    },
    /// The provider or `required_claims` refuses the person.
    Refused(Step),
    /// The provider does not accept this server. The token is unused.
    ClientRejected(Step),
    /// The token is unused.
    Unreachable(Step),
    /// The token must not be sent again, because it may have been rotated (RFC 9700 §4.14.2).
    Unknown(Step),
}

/// The outcome of a refresh request, with the details that decide about a suspension.
pub struct RefreshReport {
    /// The outcome.
    pub outcome: Refreshed,
    /// Whether a confirmation satisfies `required_claims` as strictly as a login must.
    pub is_checked: bool,
    /// Empty unless the provider has refused the token.
    pub codes: ErrorCodes,
}

impl From<Refreshed> for RefreshReport {
    fn from(outcome: Refreshed) -> Self {
        RefreshReport { outcome, is_checked: false, codes: ErrorCodes::default() }
    }
}

/// The last read of the metadata.
struct Discovery {
    result: Result<Arc<Metadata>, Step>,
    at: Instant,
}

/// A login that failed because the provider did not accept this server.
struct Rejection {
    step: Step,
    at: Instant,
}

/// The client for the provider of one domain.
pub struct Provider {
    config: OidcSource,
    secret: Hidden,
    client: HttpClient,
    discovery_url: Uri,
    /// Locked during a read, so that concurrent logins share it.
    discovery: tokio::sync::Mutex<Option<Discovery>>,
    verifier: Verifier,
    doubts: Mutex<Doubts>,
    /// Cleared when the provider next issues tokens.
    rejection: Mutex<Option<Rejection>>,
    /// The configured claims seen in any refresh or userinfo. If a refresh lacks one, the person has lost its last value.
    refreshed_claims: Mutex<BTreeSet<String>>,
    /// For each request.
    time_limit: Duration,
    logins: Semaphore,
}

impl Provider {
    /// Only reads files, so a node starts while the provider is down.
    pub fn load(source: &OidcSource, config: &Config) -> anyhow::Result<Self> {
        let client = web::client(source.ca.as_deref())?;
        let secret = web::read_secret("client_secret_file", Some(&source.client_secret_file))?;
        // OpenID Connect Discovery §4.1.
        let url = format!("{}/.well-known/openid-configuration", source.issuer.trim_end_matches('/'));
        let discovery_url: Uri = url.parse().context("issuer")?;
        let keys = KeySet::discovered(discovery_url.clone(), source.issuer.clone(), client.clone());
        Ok(Provider {
            config: source.clone(),
            secret: secret.context("client_secret_file")?,
            client,
            discovery_url,
            discovery: tokio::sync::Mutex::default(),
            verifier: Verifier { issuer: source.issuer.clone(), audience: source.client_id.clone(), keys },
            doubts: Mutex::default(),
            rejection: Mutex::default(),
            refreshed_claims: Mutex::default(),
            time_limit: Duration::from_secs(config.sources.timeout_s),
            logins: Semaphore::new(config.sources.logins_at_once),
        })
    }

    /// The settings of the provider.
    pub fn config(&self) -> &OidcSource {
        &self.config
    }

    /// The error of a recent login, if the provider rejected this server's credentials and has issued no tokens since.
    pub fn login_rejection(&self) -> Option<Step> {
        let rejection = self.rejection.lock();
        rejection.as_ref().filter(|it| it.at.elapsed() < REJECTION_REPORT_TIME).map(|it| it.step.clone())
    }

    /// Begins a login. Returns the URL to which the browser goes.
    pub async fn begin(&self, redirect_uri: String) -> Result<(String, Attempt), Step> {
        let metadata = boxed::future(self.metadata(METADATA_AGE)).await?;
        let random = || {
            let failure = || {
                Step::unavailable("state", "the system provides no random numbers", "See the system's log.")
            };
            let bytes = rand::generate::<[u8; 32]>(&rand::SystemRandom::new());
            bytes.map(|bytes| URL_SAFE_NO_PAD.encode(bytes.expose())).map_err(|_| failure())
        };
        let issuer = self.config.issuer.clone();
        let attempt =
            Attempt { state: random()?, nonce: random()?, verifier: random()?, redirect_uri, issuer };
        Ok((metadata.login_url(&self.config, &attempt), attempt))
    }

    /// Finishes a login. `steps` gets every step except the one that is returned as the error.
    pub async fn finish(
        &self,
        attempt: &Attempt,
        callback: Callback<'_>,
        steps: &mut Vec<Step>,
    ) -> Result<Verified, Step> {
        let metadata = self.metadata(METADATA_AGE).await?;
        metadata.check_callback(&self.config.issuer, attempt, &callback)?;

        let _permit = timeout(self.time_limit, self.logins.acquire()).await.map_err(|_| {
            let cure = "Check the load on the provider, and sources.logins_at_once.";
            Step::unavailable("queue", "too many logins are waiting for the provider", cure)
        })?;
        let form = vec![
            ("grant_type", "authorization_code"),
            ("code", callback.code),
            ("redirect_uri", &attempt.redirect_uri),
            ("code_verifier", &attempt.verifier),
        ];
        let tokens = self
            .request_tokens(&metadata, form, callback.code)
            .await
            .map_err(|failure| self.record_login_failure(failure))?;
        steps.push(Step::passed("grant", "the provider accepts the client and the code"));

        let id_token = tokens.id.as_deref().ok_or_else(|| {
            Step::unavailable(
                "token",
                "the provider sent no ID token",
                "Allow the scope `openid` at the provider.",
            )
        })?;
        let mut claims = self.check_id_token(id_token, Some(&attempt.nonce)).await?;
        steps.push(Step::passed("token", "signature, issuer, audience, nonce and expiry are valid"));

        let person = claims::person(&self.config, &claims, metadata.is_entra)?;
        self.doubts.lock().record_success(&person.id);
        let outage = self.add_userinfo(&metadata, &tokens, &mut claims).await?;
        steps.extend(outage.clone());
        claims::check_required(&self.config, &claims, None)?;

        let mut verified = self.describe(person, claims, &tokens, outage.is_none());
        // An account keeps its name, so an outage must not change which claim provides it.
        let first_choice = self.config.user_claim.as_deref().unwrap_or("email");
        if let Some(outage) = outage
            && !verified.claims.contains_key(first_choice)
        {
            verified.user = Err(outage);
        }
        Ok(verified)
    }

    /// Asks whether `person` still has access (Core §12). The token is sent at most once.
    pub async fn refresh(&self, person: &Person, token: &str) -> RefreshReport {
        if person.issuer != self.config.issuer {
            let cure = "Run `althing directory adopt USER`. The user must then log in again.";
            let step = Step::refused("issuer", "the refresh token is from another issuer", cure);
            return Refreshed::Unknown(step).into();
        }

        // A timeout or a proxy's 502 would cost the token, so a harmless request looks for an outage first.
        let metadata = match self.metadata(MIN_READ_INTERVAL).await {
            Ok(metadata) => metadata,
            Err(step) => return Refreshed::Unreachable(step).into(),
        };
        let form = vec![("grant_type", "refresh_token"), ("refresh_token", token)];
        let tokens = match self.request_tokens(&metadata, form, token).await {
            Ok(tokens) => tokens,
            Err(failure) => return self.record_failure(person, failure),
        };
        self.doubts.lock().record_success(&person.id);

        let mut claims = match &tokens.id {
            None => Claims::from_iter([("sub".to_owned(), person.id.as_str().into())]),
            Some(id_token) => match self.check_id_token(id_token, None).await {
                // Core §12.2.
                Ok(claims)
                    if claims::person(&self.config, &claims, metadata.is_entra).as_ref() == Ok(person) =>
                {
                    claims
                }
                Ok(_) => {
                    let cure = "If the provider has changed its ids, run `althing directory adopt USER`.";
                    let step = Step::refused("person", "the new ID token names another person", cure);
                    return Refreshed::Refused(step).into();
                }
                Err(step) if step.result == StepResult::Refused => return Refreshed::Unknown(step).into(),
                // Only the keys are unavailable, and the new refresh token must not be lost.
                Err(step) => {
                    self.log_outage(&step);
                    return Refreshed::Confirmed { refresh_token: tokens.refresh, verified: None }.into();
                }
            },
        };

        let has_userinfo = match self.add_userinfo(&metadata, &tokens, &mut claims).await {
            Ok(outage) => outage.is_none(),
            Err(step) => return Refreshed::Refused(step).into(),
        };

        self.refreshed_claims.lock().extend(claims::present(&self.config, &claims));
        let mut expected = if has_userinfo { self.refreshed_claims.lock().clone() } else { BTreeSet::new() };
        let is_complete =
            (has_userinfo && tokens.id.is_some()) || expected.contains(&self.config.groups_claim);
        expected.extend(is_complete.then(|| self.config.groups_claim.clone()));
        if let Err(step) = claims::check_required(&self.config, &claims, Some(&expected)) {
            return Refreshed::Refused(step).into();
        }

        let is_checked = claims::check_required(&self.config, &claims, None).is_ok();
        let verified = self.describe(person.clone(), claims, &tokens, is_complete);
        let is_fresh = is_complete || verified.groups.is_some();
        let verified = is_fresh.then(|| Box::new(verified));
        let outcome = Refreshed::Confirmed { refresh_token: tokens.refresh, verified };
        RefreshReport { is_checked, ..outcome.into() }
    }

    fn record_login_failure(&self, failure: Failure) -> Step {
        // Anybody can cause `GrantOrClient` with a made-up code.
        let is_rejection = failure.cause == Cause::Client;
        let step = failure.step();
        if is_rejection {
            *self.rejection.lock() = Some(Rejection { step: step.clone(), at: Instant::now() });
        }
        step
    }

    fn record_failure(&self, person: &Person, mut failure: Failure) -> RefreshReport {
        if failure.cause == Cause::GrantOrClient {
            failure.cause = self.doubts.lock().record_failure(&person.id);
        }
        match failure.cause {
            Cause::Grant => {
                let codes = failure.codes.clone();
                RefreshReport { codes, ..Refreshed::Refused(failure.step()).into() }
            }
            Cause::Client | Cause::GrantOrClient => Refreshed::ClientRejected(failure.step()).into(),
            Cause::Outage => Refreshed::Unreachable(failure.step()).into(),
            Cause::Unknown => Refreshed::Unknown(failure.step()).into(),
        }
    }

    /// Whether the provider refuses `token` with one of `revocation_codes`. The token must not be used again.
    pub async fn has_revoked(&self, token: &str, revocation_codes: &[String]) -> bool {
        let Ok(metadata) = self.metadata(MIN_READ_INTERVAL).await else { return false };

        // Some providers treat the use of a replaced token as theft, so one that cannot send any of the codes is not asked.
        if !revocation_codes.iter().any(|code| metadata.is_entra || !response::is_entra_code(code)) {
            return false;
        }

        let form = vec![("grant_type", "refresh_token"), ("refresh_token", token)];
        let response = self.request_tokens(&metadata, form, token).await;
        response.is_err_and(|failure| failure.codes.cause(revocation_codes) == RefusalCause::Revoked)
    }

    fn describe(&self, person: Person, claims: Claims, tokens: &Tokens, is_complete: bool) -> Verified {
        Verified {
            person,
            user: claims::user(&self.config, &claims),
            name: claims::full_name(&claims),
            groups: claims::groups(&self.config, &claims, is_complete),
            are_groups_withheld: claims::is_withheld(&claims, &self.config.groups_claim),
            refresh_token: tokens.refresh.clone(),
            claims,
        }
    }

    async fn metadata(&self, max_age: Duration) -> Result<Arc<Metadata>, Step> {
        let mut discovery = self.discovery.lock().await;
        if let Some(Discovery { result, at }) = &*discovery
            && at.elapsed() < if result.is_ok() { max_age } else { MIN_READ_INTERVAL }
        {
            return result.clone();
        }
        let url = &self.discovery_url;
        let read =
            async { web::fetch(&self.client, Request::get(url).body(empty())?, self.time_limit).await };
        let result = match read.await {
            Ok(json) => Metadata::parse(&json, &self.config.issuer).map(Arc::new),
            Err(error) => Err(Step::unavailable("discovery", format!("{url}: {error}"), CONNECTION_CURE)),
        };
        *discovery = Some(Discovery { result: result.clone(), at: Instant::now() });
        result
    }

    /// `grant` is the secret in `form`.
    async fn request_tokens<'a>(
        &'a self,
        metadata: &Metadata,
        mut form: Vec<(&'a str, &'a str)>,
        grant: &str,
    ) -> Result<Tokens, Failure> {
        let id = self.config.client_id.as_str();
        let secret = self.secret.expose();
        let mut request = Request::post(&metadata.token_endpoint);
        // RFC 6749 §2.3.1.
        if metadata.takes_secret_in_form() {
            form.extend([("client_id", id), ("client_secret", secret)]);
        } else {
            let parts =
                [id, secret].map(|part| String::from_iter(form_urlencoded::byte_serialize(part.as_bytes())));
            request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(parts.join(":"))));
        }
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let response = web::submit_once(&self.client, request, form, self.time_limit).await?;
        let tokens = response::parse(response.status(), response.body(), &[secret, grant])?;
        *self.rejection.lock() = None;
        Ok(tokens)
    }

    async fn check_id_token(&self, token: &str, nonce: Option<&str>) -> Result<Claims, Step> {
        let mut steps = Vec::new();
        let checked = self.verifier.check(token, self.time_limit, &mut steps).await;
        for step in steps.iter().filter(|step| step.result == StepResult::Unavailable) {
            self.log_outage(step);
        }
        // The verifier's own advice is for `sources.jwt`.
        let cure = "The provider must sign ID tokens with a key that this node can read from its jwks_uri (RS256, for example, but not HS256), and not encrypt them. Their `iss` and `aud` must match issuer and client_id in sources.oidc.";
        let claims = checked.map_err(|step| Step { cure: cure.to_owned(), ..step })?;
        claims::check_id_token(&self.config, &claims, nonce, clock::now().as_millis() / 1_000)?;
        Ok(claims)
    }

    /// Core §5.3. Returns the failure if the endpoint is unavailable, since the ID token may be enough.
    async fn add_userinfo(
        &self,
        metadata: &Metadata,
        tokens: &Tokens,
        claims: &mut Claims,
    ) -> Result<Option<Step>, Step> {
        let Some(url) = &metadata.userinfo_endpoint else { return Ok(None) };
        let read = async {
            let request = Request::get(url).header(AUTHORIZATION, format!("Bearer {}", tokens.access));
            let json = web::fetch(&self.client, request.body(empty())?, self.time_limit).await?;
            serde_json::from_slice::<Claims>(&json).context("the response is not JSON")
        };
        match read.await {
            Ok(userinfo) => {
                self.refreshed_claims.lock().extend(claims::present(&self.config, &userinfo));
                claims::merge(claims, userinfo).map(|()| None)
            }
            Err(error) => {
                let cure = "Check that this node can reach the URL, and that the provider neither signs nor encrypts userinfo.";
                let step = Step::unavailable("userinfo", format!("{url}: {error}"), cure);
                self.log_outage(&step);
                Ok(Some(step))
            }
        }
    }

    fn log_outage(&self, step: &Step) {
        let domain = self.config.domain.as_str();
        let reason = step.name.as_str();
        let error = step.text.as_str();
        warn!(
            domain,
            reason, error, "the provider's keys or userinfo are unavailable: run `althing check sso`"
        );
    }
}
