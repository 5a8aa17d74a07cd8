//! Sources of accounts: for some domains, another system decides who exists and who may log in.
//!
//! The store still has an account for each user, with all data but without keys. It is created at the first login, when a
//! message for the user arrives (`server/engine/src/routing/new_accounts.rs`), when an operation names the user, or by the
//! synchronization of a directory (`server/services/src/directory/mod.rs`).
//! The clients that ask these systems are in `server/sources`.

mod holder;
mod old_tokens;
pub mod password_changes;
pub(super) mod revoked_tokens;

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
use althing_cluster::boxed;
use althing_cluster::incidents::Incident;
use althing_proto::jid::BareJid;
use althing_proto::sasl::oauth::unverified_claims;
use althing_proto::sasl::{Credentials, Secret};
use althing_proto::stream::{AccountRestriction, PasswordVerdict};
use althing_sources::callback::Callback;
use althing_sources::jwt::{self, Issuer};
use althing_sources::ldap::{Directory, Found};
use althing_storage::{
    Account, CreateAccount, GetAccess, GetAccount, GetEntryLink, Hold, LifeCycle, LinkAccount,
    SetTokenHolder, StorageError, TokenBasis,
};

use super::holds::{self, Standing};
use super::policy::{Ability, allows, has_guest_name};
use super::{PasswordCheck, deleted_names, life_cycle, login_bar, sign_on, source_grant};
use crate::core::context::NodeContext;
use crate::routing::new_accounts::Lookup;
use holder::Holder;

pub use althing_sources::oidc;
pub use althing_sources::{Entry, Reader, Step, StepResult, user_attributes};

/// Lookups of recipients that one source gets at the same time. Strangers can cause them, so logins have their own limit.
const LOOKUPS_AT_ONCE: usize = 4;

/// The time that a request may take beyond `sources.timeout_s`, so that the source's own, more exact error comes first.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(200);

/// The error text for attempts to create an account or to set a password on a domain with a source.
pub const MANAGED_ELSEWHERE: &str =
    "the accounts and passwords of this domain are managed outside this server";

/// The error text for an operation on a user without an account while the source does not answer.
pub const NO_ANSWER: &str = "the user has no account yet, and the account source is not responding";

/// The advice if an account belongs to another entry than the one that has its name now.
pub const OTHER_ENTRY_CURE: &str = "For a new person, run `althing user delete USER`. For the same person, run `althing directory adopt USER`.";

/// A system that checks passwords, and knows which users exist.
enum Backend {
    Ldap(Arc<Directory>),
    Http(Box<Callback>),
}

/// The source of one domain.
pub struct Source {
    domain: String,
    backend: Option<Backend>,
    issuer: Option<Issuer>,
    time_limit: Duration,
    logins: Semaphore,
    lookups: Semaphore,
}

/// The sources of a node.
pub struct AccountSources {
    sources: ArcSwap<Vec<Arc<Source>>>,
    /// A provider is no [`Source`], because logins of streams never depend on it.
    providers: ArcSwap<Vec<Arc<oidc::Provider>>>,
}

impl AccountSources {
    /// Reads the files of all sources. No source is contacted.
    ///
    /// # Errors
    /// A file cannot be used. The error names its key.
    pub fn load(config: &Config) -> anyhow::Result<Self> {
        let settings = &config.sources;
        let mut all = Vec::new();
        for domain in config.xmpp.domains.iter().filter(|domain| settings.has(domain)) {
            let key = |name: &str| format!("sources.{name}: \"{domain}\"");
            let ldap = settings.ldap.iter().find(|source| source.domain == *domain);
            let jwt = settings.jwt.iter().find(|source| source.domain == *domain);
            let http = settings.http.iter().find(|source| source.domain == *domain);
            let ldap = ldap.map(Directory::load).transpose().with_context(|| key("ldap"))?.map(Arc::new);
            let http = http.map(Callback::load).transpose().with_context(|| key("http"))?.map(Box::new);
            all.push(Arc::new(Source {
                domain: domain.clone(),
                backend: ldap.map(Backend::Ldap).or(http.map(Backend::Http)),
                issuer: jwt.map(Issuer::load).transpose().with_context(|| key("jwt"))?,
                time_limit: Duration::from_secs(settings.timeout_s),
                logins: Semaphore::new(settings.logins_at_once),
                lookups: Semaphore::new(LOOKUPS_AT_ONCE),
            }));
        }

        let mut providers = Vec::new();
        for source in &settings.oidc {
            let key = || format!("sources.oidc: \"{}\"", source.domain);
            providers.push(Arc::new(oidc::Provider::load(source, config).with_context(key)?));
        }

        Ok(AccountSources {
            sources: ArcSwap::from_pointee(all),
            providers: ArcSwap::from_pointee(providers),
        })
    }

    /// Uses the sources of `new` from now on.
    pub fn replace(&self, new: &AccountSources) {
        let sources = new.sources.load_full();
        for source in sources.iter() {
            if let Some(old) = self.find(&source.domain)
                && let (Some(issuer), Some(before)) = (&source.issuer, &old.issuer)
            {
                issuer.inherit_keys(before);
            }
        }
        self.sources.store(sources);
        self.providers.store(new.providers.load_full());
    }

    /// The source of `domain`, if it has one.
    pub fn find(&self, domain: &str) -> Option<Arc<Source>> {
        self.sources.load().iter().find(|source| source.domain == domain).cloned()
    }
}

/// The source that decides about `user`: that of the domain, unless the user is in `sources.local_accounts`.
pub fn source_of(node: &NodeContext, user: &BareJid) -> Option<Arc<Source>> {
    let source = node.state::<AccountSources>().find(user.domain().as_str())?;
    allows(node, user, Ability::SourceLogin).then_some(source)
}

/// The source that checks `secret` as the login of `user`. `None` if the account's own password applies.
pub(super) fn source_for_login(node: &NodeContext, user: &BareJid, secret: &Secret) -> Option<Arc<Source>> {
    if super::policy::takes_tokens_beside_password(node, user) && unverified_claims(secret.expose()).is_some()
    {
        return node.state::<AccountSources>().find(user.domain().as_str());
    }
    source_of(node, user)
}

/// The OpenID provider of `domain`, if it has one.
pub fn provider_of(node: &NodeContext, domain: &str) -> Option<Arc<oidc::Provider>> {
    let providers = node.state::<AccountSources>().providers.load();
    providers.iter().find(|provider| provider.config().domain == domain).cloned()
}

impl Source {
    /// Whether it can tell which users exist. An issuer of tokens cannot.
    pub fn has_lookups(&self) -> bool {
        self.backend.is_some()
    }

    /// Whether it is an LDAP directory.
    pub fn is_directory(&self) -> bool {
        matches!(self.backend, Some(Backend::Ldap(_)))
    }

    /// Connects to the directory.
    ///
    /// # Errors
    /// No server answers, or the source is no directory.
    pub async fn open_reader(&self) -> Result<Reader, Step> {
        match &self.backend {
            Some(Backend::Ldap(directory)) => boxed::future(directory.open_reader(self.time_limit)).await,
            _ => Err(Step::unavailable("connect", "the domain has no directory", "Check sources.ldap.")),
        }
    }

    /// Asks whether `user` exists. Returns the id of the user's entry, which is empty if the source shows none.
    ///
    /// # Errors
    /// The step at which the source has refused the user, or has failed.
    pub async fn find_entry(&self, node: &NodeContext, user: &BareJid) -> Result<Vec<u8>, Step> {
        Ok(boxed::future(self.ask_and_count(node, user, None, &self.lookups)).await?.entry)
    }

    /// Asks whether `user` still exists. Returns the time at which the password was set, if a directory shows it.
    ///
    /// # Errors
    /// The step at which the source has refused the user, or has failed.
    pub async fn find_password_time(&self, node: &NodeContext, user: &BareJid) -> Result<Option<u64>, Step> {
        Ok(boxed::future(self.ask_and_count(node, user, None, &self.lookups)).await?.password_time)
    }

    /// The version of the password of `user`, for a login with a device token. `None` if the user has left or is locked, or
    /// if the password has expired.
    pub(super) async fn password_version(
        &self,
        node: &NodeContext,
        user: &BareJid,
    ) -> Result<Option<[u8; 8]>, Step> {
        match boxed::future(self.ask_and_count(node, user, None, &self.logins)).await {
            Err(step) if step.result == StepResult::Refused => Ok(None),
            found => Ok(found?.password_version),
        }
    }

    /// Whether the issuer of tokens checks `secret`.
    pub(super) fn takes_as_token(&self, secret: &Secret) -> bool {
        self.issuer_for(Some(secret)).is_some()
    }

    /// The issuer, if it has to check `secret`. Beside another source it gets what has the form of a token, so that a token
    /// never counts as a wrong password there.
    fn issuer_for(&self, secret: Option<&Secret>) -> Option<&Issuer> {
        let issuer = self.issuer.as_ref()?;
        let is_token = || secret.is_some_and(|secret| unverified_claims(secret.expose()).is_some());
        (self.backend.is_none() || is_token()).then_some(issuer)
    }

    fn kind(&self, secret: Option<&Secret>) -> SourceKind {
        match (self.issuer_for(secret), &self.backend) {
            (None, Some(Backend::Ldap(_))) => SourceKind::Ldap,
            (None, Some(Backend::Http(_))) => SourceKind::Http,
            _ => SourceKind::Jwt,
        }
    }

    /// Asks whether `password` is that of `user`; without a password, whether the user exists. Returns the user's
    /// entry or the step that has ended the request, within `sources.timeout_s`. Adds all steps to `steps`.
    async fn ask(
        &self,
        user: &BareJid,
        password: Option<&Secret>,
        permits: &Semaphore,
        steps: &mut Vec<Step>,
    ) -> Result<Found, Step> {
        let answer = timeout(
            self.time_limit + TIMEOUT_MARGIN,
            boxed::future(self.ask_backend(user, password, permits, steps)),
        )
        .await;
        answer.unwrap_or_else(|_| Err(self.overloaded())).inspect_err(|failure| steps.push(failure.clone()))
    }

    fn overloaded(&self) -> Step {
        let text = format!("none within {} s, including time in the queue", self.time_limit.as_secs());
        Step::unavailable("answer", text, "Check the load on the source, and sources.logins_at_once.")
    }

    async fn ask_backend(
        &self,
        user: &BareJid,
        mut password: Option<&Secret>,
        permits: &Semaphore,
        steps: &mut Vec<Step>,
    ) -> Result<Found, Step> {
        // A directory takes a bind without a password as anonymous, and reports success (RFC 4513 §5.1.2).
        if password.is_some_and(|password| password.expose().is_empty()) {
            return Err(Step::refused("input", "the password is empty", "Enter a password."));
        }
        if has_guest_name(user) {
            return Err(Step::refused("name", "it is reserved for anonymous logins", "Use another name."));
        }

        // Tokens take no permit: those with an unknown key would delay the others while the issuer is slow.
        if let Some(issuer) = self.issuer_for(password) {
            issuer.check(user, password.take().map_or("", Secret::expose), self.time_limit, steps).await?;
        }

        // The user of a valid token must still exist.
        let Some(backend) = &self.backend else { return Ok(Found::default()) };
        let _permit = permits.acquire().await;
        match backend {
            Backend::Ldap(directory) => directory.ask(user, password, self.time_limit, steps).await,
            Backend::Http(callback) => {
                callback.ask(user, password, self.time_limit, steps).await.map(|()| Found::default())
            }
        }
    }

    /// As [`Source::ask`], with metrics and a log of the source's failures.
    async fn ask_and_count(
        &self,
        node: &NodeContext,
        user: &BareJid,
        password: Option<&Secret>,
        permits: &Semaphore,
    ) -> Result<Found, Step> {
        let began = Instant::now();
        let kind = self.kind(password);
        let mut steps = Vec::new();
        let result = self.ask(user, password, permits, &mut steps).await;

        for step in steps.iter().filter(|step| step.result == StepResult::Unavailable) {
            node.metrics.sources.failure(kind);
            let domain = self.domain.as_str();
            let reason = step.name.as_str();
            let error = step.text.as_str();
            warn!(domain, reason, error, "a source of accounts fails: run `althing check login USER`");
        }
        let outage = result.as_ref().err().filter(|step| step.result == StepResult::Unavailable);
        node.incidents().update(Incident::AccountSource, self.domain.as_str(), outage.map(|step| &step.name));

        let answer = match &result {
            Ok(_) => SourceAnswer::Accepted,
            Err(step) if step.result == StepResult::Refused => SourceAnswer::Refused,
            Err(_) => SourceAnswer::Unavailable,
        };
        node.metrics.sources.request(kind, answer, began.elapsed().as_secs_f64());
        result
    }

    /// Checks a login, and creates the account at the first one.
    pub(super) async fn log_in(
        &self,
        node: &Arc<NodeContext>,
        user: &BareJid,
        password: &Secret,
    ) -> PasswordCheck {
        match self.ask_and_count(node, user, Some(password), &self.logins).await {
            Ok(found) => match boxed::future(self.admit_login(node, user, password, found)).await {
                Ok(check) => check,
                Err(error) => {
                    warn!(%error, "storage request failed: the client cannot log in");
                    PasswordCheck::new(PasswordVerdict::Unavailable, true)
                }
            },
            Err(step) if step.result == StepResult::Refused => {
                info!(
                    domain = self.domain.as_str(),
                    reason = step.name.as_str(),
                    "an account source refused a login"
                );
                let is_in_directory = self.is_directory() && step.name == "password";
                let is_known = is_in_directory
                    || matches!(node.storage.ask(GetAccount { user: user.clone() }).await, Ok(Some(_)));
                // A genuine token is no guess, and must not slow down the logins of its account and address.
                let expired = (step.name == jwt::EXPIRY).then_some(AccountRestriction::Expired);
                PasswordCheck::new(expired.map_or(PasswordVerdict::Wrong, PasswordVerdict::Barred), is_known)
            }
            Err(_) => PasswordCheck::new(PasswordVerdict::Unavailable, false),
        }
    }

    /// As [`Source::admit`]. A token must also be from the account's holder and newer than the name's last deletion, and a
    /// directory's password earns a device token.
    async fn admit_login(
        &self,
        node: &Arc<NodeContext>,
        user: &BareJid,
        secret: &Secret,
        found: Found,
    ) -> Result<PasswordCheck, StorageError> {
        if self.takes_as_token(secret) && old_tokens::predates_deletion(node, user, secret).await? {
            info!(jid = %user, "account deleted after its token was issued, login refused");
            return Ok(PasswordCheck::new(PasswordVerdict::Barred(AccountRestriction::Disabled), true));
        }

        let mut check = self.admit(node, user, found.entry.clone()).await?;
        // A new password ends the old one's sessions now, so that the next synchronization does not end this one with them.
        if check.verdict == PasswordVerdict::Right
            && self.is_directory()
            && boxed::future(password_changes::note(node, &[(user, found.password_time)])).await? > 0
        {
            check = boxed::future(self.admit(node, user, found.entry)).await?;
        }
        if check.verdict != PasswordVerdict::Right {
            return Ok(check);
        }
        if !self.takes_as_token(secret) {
            let stamp = found.password_version.map(|version| TokenBasis::Directory(version).stamp());
            let basis = TokenBasis::Directory(found.password_version.unwrap_or_default());
            let grant = check.grant.map(|grant| source_grant(grant, Some(basis)));
            return Ok(PasswordCheck { stamp, grant, ..check });
        }
        if Box::pin(revoked_tokens::is_revoked(node, user, secret)).await? {
            info!(jid = %user, "token issued before a revocation, login refused");
            return Ok(PasswordCheck::new(PasswordVerdict::Barred(AccountRestriction::Expired), true));
        }
        let is_holder = match holder::compare(node, user, secret).await? {
            Holder::Same => true,
            Holder::First(person) => {
                node.storage.run(SetTokenHolder { user: user.clone(), person: Some(person) }).await?
            }
            Holder::Other => false,
        };
        if is_holder {
            old_tokens::note_login(node, user, secret).await?;
            let grant = check.grant.map(|grant| source_grant(grant, None));
            return Ok(PasswordCheck { grant, ..check });
        }
        warn!(jid = %user, "account bound to another person, login refused: run `althing check login USER`");
        Ok(PasswordCheck::new(PasswordVerdict::Barred(AccountRestriction::Disabled), true))
    }

    /// The verdict for a user whom the source has accepted, and who has the entry with this id. Creates a missing account.
    async fn admit(
        &self,
        node: &Arc<NodeContext>,
        user: &BareJid,
        entry: Vec<u8>,
    ) -> Result<PasswordCheck, StorageError> {
        let mut had_left = false;
        if self.is_directory() {
            let link = node.storage.ask(GetEntryLink { user: user.clone() }).await?;
            had_left = link.as_ref().is_some_and(|link| link.left.is_some());
            if !link.is_some_and(|link| link.is_current(&entry)) {
                let change = LinkAccount { user: user.clone(), entry, replaces: false, now: node.now() };
                if !holds::link_entry(node, change).await? {
                    warn!(
                        jid = %user,
                        "account linked to another entry, login refused: run `althing check login USER`"
                    );
                    return Ok(PasswordCheck::new(
                        PasswordVerdict::Barred(AccountRestriction::Disabled),
                        true,
                    ));
                }
                info!(jid = %user, "account linked to its directory entry");
            }
        }

        let mut access = node.storage.ask(GetAccess { user: user.clone() }).await?;
        if access.is_none() {
            create_account(node, user).await?;
            access = node.storage.ask(GetAccess { user: user.clone() }).await?;
        }
        let access = access.ok_or_else(|| StorageError::UnknownUser { user: user.clone() })?;

        let grant = access.grant();
        let verdict = login_bar(&access, &grant).map_or(PasswordVerdict::Right, PasswordVerdict::Barred);
        if had_left && verdict == PasswordVerdict::Right {
            life_cycle::announce(node, user, LifeCycle::Enabled, None).await?;
        }
        Ok(PasswordCheck { grant: Some(grant), ..PasswordCheck::new(verdict, true) })
    }
}

/// Creates an account without keys, unless another node has just done so.
async fn create_account(node: &Arc<NodeContext>, user: &BareJid) -> Result<(), StorageError> {
    deleted_names::prepare_reuse(node, user).await?;

    let account = Account { credentials: Credentials::default(), created: node.now() };
    if node.storage.run(CreateAccount { user: user.clone(), account }).await? {
        info!(jid = %user, "account created for a user from an account source");
    }
    Ok(())
}

/// Creates the account of a recipient, if it has none and its source knows it.
pub fn look_up(node: Arc<NodeContext>, user: BareJid) -> BoxFuture<'static, Lookup> {
    Box::pin(async move { provide(&node, &user).await })
}

/// Creates the account of `user`, if it has none and its source knows it. Results are not cached.
pub async fn provide(node: &Arc<NodeContext>, user: &BareJid) -> Lookup {
    let Some(source) = source_of(node, user).filter(|source| source.has_lookups()) else {
        return Lookup::Missing;
    };
    match node.storage.ask(GetAccount { user: user.clone() }).await {
        Ok(Some(_)) => return Lookup::Exists,
        Ok(None) => {}
        Err(_) => return Lookup::Unchecked,
    }
    let entry = match source.find_entry(node, user).await {
        Ok(entry) => entry,
        Err(step) if step.result == StepResult::Refused => return Lookup::Missing,
        Err(_) => return Lookup::Unavailable,
    };
    match boxed::future(source.admit(node, user, entry)).await {
        Ok(_) => Lookup::Exists,
        Err(error) => {
            warn!(%error, "cannot create the account of a user from an account source");
            Lookup::Unavailable
        }
    }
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
    let is_device_password =
        sign_on::applies_to(node, user) && sign_on::device_passwords::has_form(&password);
    let source = if is_device_password { None } else { source_for_login(node, user, &password) };
    let is_token = source.as_ref().is_some_and(|source| source.takes_as_token(&password));
    if sign_on::refuses_passwords(node, user) && !is_device_password && !is_token {
        let cure = "The user creates a device password on the account page.";
        return Ok(vec![Step::refused("password", "passwords_until in sources.oidc has been reached", cure)]);
    }

    let mut steps = Vec::new();
    if let Some(source) = &source {
        let Ok(Found { entry, .. }) = source.ask(user, Some(&password), &source.logins, &mut steps).await
        else {
            return Ok(steps);
        };
        if is_token && Box::pin(revoked_tokens::is_revoked(node, user, &password)).await? {
            let text = "its credentials were revoked after this token was issued";
            steps.push(Step::refused("account", text, revoked_tokens::CURE));
            return Ok(steps);
        }
        if is_token && matches!(holder::compare(node, user, &password).await?, Holder::Other) {
            let cure = format!(
                "{OTHER_ENTRY_CURE} If `sub` changes with each token, add the issuer to sources.unbound_issuers."
            );
            steps.push(Step::refused(
                "account",
                "it belongs to a person with another `sub` or issuer",
                &cure,
            ));
            return Ok(steps);
        }
        if source.is_directory()
            && let Some(link) = node.storage.ask(GetEntryLink { user: user.clone() }).await?
            && link.excludes(&entry)
        {
            let text = "it belongs to an earlier entry with this name";
            steps.push(Step::refused("account", text, OTHER_ENTRY_CURE));
            return Ok(steps);
        }
    }

    let state = holds::read_one(node, user).await?;
    if is_token && old_tokens::predates_deletion(node, user, &password).await? {
        steps.push(Step::refused("account", "it was deleted after this token was issued", old_tokens::CURE));
        return Ok(steps);
    }

    if source.is_none() && state.is_some() {
        let check = match is_device_password {
            true => sign_on::device_passwords::check(node, user, password).await?,
            false => super::check_password(node, user, password).await,
        };
        match check.verdict {
            PasswordVerdict::Wrong if sign_on::state_of(node, user).await?.is_some() => {
                let cure = "The user creates a device password on the account page.";
                return Ok(vec![Step::refused("password", "it is wrong, or has been revoked", cure)]);
            }
            PasswordVerdict::Right | PasswordVerdict::Barred(_) => {
                steps.push(Step::passed("password", "it is correct"))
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

    steps.push(match state {
        Some(state) if state.access.disabled.is_some() => {
            explain_holds(&state, source.is_some_and(|source| source.is_directory()))
        }
        Some(_) if sign_on::suspension(node, user).await?.is_some() => {
            Step::refused("account", "it is suspended", "The user must log in with single sign-on.")
        }
        Some(_) => Step::passed("account", "it exists"),
        None if source.is_some() => Step::passed("account", "the first login creates it"),
        None => Step::refused("account", "there is none", "`althing user add` creates it."),
    });
    Ok(steps)
}

/// The last step for a disabled account. `is_in_directory` is true if a directory has just accepted the user.
fn explain_holds(state: &Standing, is_in_directory: bool) -> Step {
    let holds = Vec::from_iter(state.holds.iter().map(|(hold, _)| hold));
    if is_in_directory && holds == [Hold::Directory] {
        let text = "it is disabled because the user left the directory; a login re-enables it";
        return Step::passed("account", text);
    }
    let names = Vec::from_iter(holds.into_iter().map(|hold| hold.name())).join(", ");
    Step::refused("account", format!("it is disabled (holds: {names})"), "`althing user enable` enables it.")
}
