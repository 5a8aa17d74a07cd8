//! Sources of accounts: for some domains, another system decides who exists and who may log in.
//!
//! The store still has an account for each user, with all data but without keys. It is created at the first login, or when a
//! message for the user arrives (`server/engine/src/routing/new_accounts.rs`).
//!
//! | file       | content                                                |
//! |------------|--------------------------------------------------------|
//! | `ldap`     | LDAP directories                                       |
//! | `jwt`      | JSON Web Tokens                                        |
//! | `keys`     | the keys of their issuers                              |
//! | `callback` | web services                                           |
//! | `name`     | whether a name from a source is that of an account     |
//! | `steps`    | the steps of a request, for the log and the operator   |
//! | `web`      | TLS, HTTP and files with secrets                       |

mod callback;
mod jwt;
mod keys;
mod ldap;
mod name;
mod steps;
mod web;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use althing_base::config::Config;
use althing_base::metrics::{SourceAnswer, SourceKind};
use althing_proto::jid::BareJid;
use althing_proto::sasl::{Credentials, Secret};
use althing_proto::stream::{AccountRestriction, PasswordVerdict};
use althing_storage::{Account, CreateAccount, GetAccount, GetAccountStatus, StorageError};

use super::anonymous::is_anonymous;
use crate::core::context::NodeContext;
use crate::routing::new_accounts::Lookup;
use callback::Callback;
use jwt::Issuer;
use ldap::Directory;
pub use steps::{Step, StepResult};

/// Lookups of recipients that one source gets at the same time. Strangers can cause them, so logins have their own limit.
const LOOKUPS_AT_ONCE: usize = 4;

/// The time that a request may take beyond `sources.timeout_s`, so that the source's own, more exact error comes first.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(200);

/// The error text for attempts to create an account or to set a password on a domain with a source.
pub const MANAGED_ELSEWHERE: &str =
    "the accounts and passwords of this domain are managed outside this server";

enum Backend {
    Ldap(Box<Directory>),
    Jwt(Box<Issuer>),
    Http(Box<Callback>),
}

/// The source of one domain.
pub struct Source {
    domain: String,
    backend: Backend,
    time_limit: Duration,
    logins: Semaphore,
    lookups: Semaphore,
}

/// The sources of a node.
pub struct AccountSources(ArcSwap<Vec<Arc<Source>>>);

impl AccountSources {
    /// Reads the files of all sources. No source is contacted.
    ///
    /// # Errors
    /// A file cannot be used. The error names its key.
    pub fn load(config: &Config) -> anyhow::Result<Self> {
        let settings = &config.sources;
        let mut all = Vec::new();
        let mut add = |key: &str, domain: &str, backend: anyhow::Result<Backend>| -> anyhow::Result<()> {
            all.push(Arc::new(Source {
                domain: domain.to_owned(),
                backend: backend.with_context(|| format!("sources.{key}: \"{domain}\""))?,
                time_limit: Duration::from_secs(settings.timeout_s),
                logins: Semaphore::new(settings.logins_at_once),
                lookups: Semaphore::new(LOOKUPS_AT_ONCE),
            }));
            Ok(())
        };
        for source in &settings.ldap {
            add("ldap", &source.domain, Directory::load(source).map(Box::new).map(Backend::Ldap))?;
        }
        for source in &settings.jwt {
            add("jwt", &source.domain, Issuer::load(source).map(Box::new).map(Backend::Jwt))?;
        }
        for source in &settings.http {
            add("http", &source.domain, Callback::load(source).map(Box::new).map(Backend::Http))?;
        }
        Ok(AccountSources(ArcSwap::from_pointee(all)))
    }

    /// Uses the sources of `new` from now on.
    pub fn replace(&self, new: &AccountSources) {
        let sources = new.0.load_full();
        for source in sources.iter() {
            if let Some(old) = self.find(&source.domain)
                && let (Backend::Jwt(issuer), Backend::Jwt(before)) = (&source.backend, &old.backend)
            {
                issuer.keys.inherit(&before.keys);
            }
        }
        self.0.store(sources);
    }

    fn find(&self, domain: &str) -> Option<Arc<Source>> {
        self.0.load().iter().find(|source| source.domain == domain).cloned()
    }
}

/// The source of the domain of `user`, if it has one.
#[must_use]
pub fn source_of(node: &NodeContext, user: &BareJid) -> Option<Arc<Source>> {
    node.state::<AccountSources>().find(user.domain().as_str())
}

impl Source {
    fn kind(&self) -> SourceKind {
        match self.backend {
            Backend::Ldap(_) => SourceKind::Ldap,
            Backend::Jwt(_) => SourceKind::Jwt,
            Backend::Http(_) => SourceKind::Http,
        }
    }

    /// Asks whether `password` is that of `user`; without a password, whether the user exists. Returns the result with all
    /// steps, within `sources.timeout_s`. Unless the result is `Passed`, it is that of the last step.
    async fn ask(&self, user: &BareJid, password: Option<&Secret>) -> (StepResult, Vec<Step>) {
        let mut steps = Vec::new();
        let answer =
            timeout(self.time_limit + TIMEOUT_MARGIN, Box::pin(self.ask_backend(user, password, &mut steps)))
                .await;
        let Err(failure) = answer.unwrap_or_else(|_| Err(self.overloaded())) else {
            return (StepResult::Passed, steps);
        };
        let result = failure.result;
        steps.push(failure);
        (result, steps)
    }

    fn overloaded(&self) -> Step {
        let text = format!("none within {} s, with the wait for other requests", self.time_limit.as_secs());
        Step::unavailable("answer", text, "Check the load of the source, and sources.logins_at_once.")
    }

    async fn ask_backend(
        &self,
        user: &BareJid,
        password: Option<&Secret>,
        steps: &mut Vec<Step>,
    ) -> Result<(), Step> {
        // A directory takes a bind without a password as anonymous, and reports success (RFC 4513 §5.1.2).
        if password.is_some_and(|password| password.expose().is_empty()) {
            return Err(Step::refused("input", "the password is empty", "Enter a password."));
        }
        if is_anonymous(user) {
            return Err(Step::refused(
                "name",
                "it is reserved for logins without an account",
                "Use another name.",
            ));
        }
        let permits = if password.is_some() { &self.logins } else { &self.lookups };
        match &self.backend {
            Backend::Ldap(directory) => {
                let _permit = permits.acquire().await;
                directory.ask(user, password, self.time_limit, steps).await
            }
            Backend::Http(callback) => {
                let _permit = permits.acquire().await;
                callback.ask(user, password, self.time_limit, steps).await
            }
            // Tokens take no permit: those with an unknown key would delay the others while the issuer is slow.
            Backend::Jwt(issuer) => {
                issuer.check(user, password.map_or("", Secret::expose), self.time_limit, steps).await
            }
        }
    }

    /// As [`Source::ask`], with metrics and a log of the source's failures. Returns the step that has ended the request.
    async fn ask_and_count(
        &self,
        node: &NodeContext,
        user: &BareJid,
        password: Option<&Secret>,
    ) -> Result<(), Step> {
        let began = Instant::now();
        let (result, mut steps) = self.ask(user, password).await;
        for step in steps.iter().filter(|step| step.result == StepResult::Unavailable) {
            node.metrics.sources.failure(self.kind());
            let (domain, reason, error) = (self.domain.as_str(), step.name.as_str(), step.text.as_str());
            warn!(domain, reason, error, "a source of accounts fails: run `althing check login USER`");
        }
        let answer = match result {
            StepResult::Passed => SourceAnswer::Accepted,
            StepResult::Refused => SourceAnswer::Refused,
            StepResult::Unavailable => SourceAnswer::Unavailable,
        };
        node.metrics.sources.request(self.kind(), answer, began.elapsed().as_secs_f64());
        steps.pop().filter(|_| result != StepResult::Passed).map_or(Ok(()), Err)
    }

    /// Checks a login, and creates the account at the first one. Returns the verdict, and whether the user is known to exist.
    pub(super) async fn log_in(
        &self,
        node: &NodeContext,
        user: &BareJid,
        password: &Secret,
    ) -> (PasswordVerdict, bool) {
        match self.ask_and_count(node, user, Some(password)).await {
            Ok(()) => match admit(node, user).await {
                Ok(verdict) => (verdict, true),
                Err(error) => {
                    warn!(%error, "storage could not answer: a login fails");
                    (PasswordVerdict::Unavailable, true)
                }
            },
            Err(step) if step.result == StepResult::Refused => {
                info!(
                    domain = self.domain.as_str(),
                    reason = step.name.as_str(),
                    "a source of accounts refuses a login"
                );
                let is_in_directory = self.kind() == SourceKind::Ldap && step.name == "password";
                let is_known = is_in_directory
                    || matches!(node.storage.ask(GetAccount { user: user.clone() }).await, Ok(Some(_)));
                (PasswordVerdict::Wrong, is_known)
            }
            Err(_) => (PasswordVerdict::Unavailable, false),
        }
    }
}

/// The verdict for a user whom the source has accepted.
async fn admit(node: &NodeContext, user: &BareJid) -> Result<PasswordVerdict, StorageError> {
    match node.storage.ask(GetAccountStatus { user: user.clone() }).await? {
        Some(standing) if standing.disabled.is_some() => {
            return Ok(PasswordVerdict::Barred(AccountRestriction::Disabled));
        }
        Some(_) => {}
        None => create_account(node, user).await?,
    }
    Ok(PasswordVerdict::Right)
}

/// Creates an account without keys, unless another node has just done so.
async fn create_account(node: &NodeContext, user: &BareJid) -> Result<(), StorageError> {
    let account = Account { credentials: Credentials::default(), created: node.now() };
    if node.storage.run(CreateAccount { user: user.clone(), account }).await? {
        info!(jid = %user, "account created for a user of a source");
    }
    Ok(())
}

/// Creates the account of a recipient, if it has none and its source knows it.
pub fn look_up(node: Arc<NodeContext>, user: BareJid) -> BoxFuture<'static, Lookup> {
    Box::pin(async move {
        let Some(source) = source_of(&node, &user).filter(|source| source.kind() != SourceKind::Jwt) else {
            return Lookup::Missing;
        };
        match node.storage.ask(GetAccount { user: user.clone() }).await {
            Ok(Some(_)) => return Lookup::Exists,
            Ok(None) => {}
            Err(_) => return Lookup::Unchecked,
        }
        match source.ask_and_count(&node, &user, None).await {
            Ok(()) => {}
            Err(step) if step.result == StepResult::Refused => return Lookup::Missing,
            Err(_) => return Lookup::Unavailable,
        }
        match create_account(&node, &user).await {
            Ok(()) => Lookup::Exists,
            Err(error) => {
                warn!(%error, "an account could not be made");
                Lookup::Unavailable
            }
        }
    })
}

/// Goes through the steps of a login for `althing check login`, also on a domain without a source. It creates no account.
///
/// # Errors
/// The error of the store.
pub async fn explain_login(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
) -> Result<Vec<Step>, StorageError> {
    let source = source_of(node, user);
    let mut steps = Vec::new();
    if let Some(source) = &source {
        let (result, asked) = source.ask(user, Some(&password)).await;
        steps = asked;
        if result != StepResult::Passed {
            return Ok(steps);
        }
    }
    let standing = node.storage.ask(GetAccountStatus { user: user.clone() }).await?;
    if source.is_none() && standing.is_some() {
        match super::check_password(node, user, password).await.verdict {
            PasswordVerdict::Right | PasswordVerdict::Barred(_) => {
                steps.push(Step::passed("password", "it is right"))
            }
            PasswordVerdict::Wrong => {
                return Ok(vec![Step::refused(
                    "password",
                    "it is wrong",
                    "`althing user passwd` sets a new one.",
                )]);
            }
            PasswordVerdict::Unavailable => {
                return Ok(vec![Step::unavailable("password", "it cannot be checked now", "See the log.")]);
            }
        }
    }
    steps.push(match standing {
        Some(standing) if standing.disabled.is_some() => {
            Step::refused("account", "it is disabled", "`althing user enable` enables it.")
        }
        Some(_) => Step::passed("account", "it exists"),
        None if source.is_some() => Step::passed("account", "the first login creates it"),
        None => Step::refused("account", "there is none", "`althing user add` creates it."),
    });
    Ok(steps)
}
