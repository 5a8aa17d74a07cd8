//! Decides which account a person gets after a login at the provider.
//!
//! Ids come before names (OpenID Connect Core §5.7): first the person's own binding, then the id that provisioning has for an
//! account, and only then the name.

use std::net::IpAddr;
use std::sync::Arc;

use tracing::{info, warn};

use althing_base::config::OidcSource;
use althing_engine::auth::deleted_names::{self, Applicant};
use althing_engine::auth::holds::{self, Standing};
use althing_engine::auth::life_cycle;
use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::auth::sign_on::{refuses_passwords, remove_password, state_of, update};
use althing_engine::auth::sources::oidc::{Verified, account_named, is_same_name};
use althing_engine::auth::sources::{Step, StepResult, provider_of, source_of};
use althing_engine::core::context::NodeContext;
use althing_modules::reserved::is_reserved_address;
use althing_modules::{AccountLimitError, AccountPermit, permit_account};
use althing_proto::jid::BareJid;
use althing_storage::{
    Access, BindAccount, BindOutcome, FindPerson, GetAccess, GetTokenHolder, HaveIdsAgreed, Hold, Identity,
    LifeCycle, Person, Provisioning, StorageError, SuspensionReason,
};

use super::{claims, notices, policy};
use crate::memberships;

const STEP: &str = "account";

/// The result of a login at the provider.
#[derive(Debug)]
pub enum Admission {
    /// The person may use this account.
    Admitted {
        /// The account.
        user: BareJid,
        /// Its current identity.
        identity: Identity,
    },
    /// The account exists, and the person must enter its old password.
    NeedsPassword(BareJid),
    /// The text is for the user, and the cure for the operator.
    Refused(Step),
}

/// Why a person gets an account.
enum Claim {
    Own,
    New(AccountPermit),
    /// Without an identity if the binding is open, or only a directory has the user.
    Existing(Option<Identity>),
}

/// Why a person gets no account yet.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("{0} already exists: the first login asks for its password")]
    Password(BareJid),
    #[error("{}. {}", .0.text, .0.cure)]
    Refused(Step),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

fn refused(user: &BareJid, problem: &str, cure: &str) -> Obstacle {
    Obstacle::Refused(Step::refused(STEP, format!("{user} {problem}: contact your administrator"), cure))
}

fn needs_adoption(user: &BareJid, problem: &str) -> Obstacle {
    refused(user, problem, &format!("If it is this person's account, run `althing directory adopt {user}`."))
}

fn disabled(user: &BareJid) -> Obstacle {
    let cure =
        format!("`althing user show {user}` says why. To allow logins, run `althing user enable {user}`.");
    refused(user, "is disabled", &cure)
}

fn bound_to_former_issuer(user: &BareJid) -> Obstacle {
    let cure = format!("After changing the issuer, run `althing directory adopt --all {}`.", user.domain());
    refused(user, "is still bound to the former issuer", &cure)
}

fn changed_meanwhile() -> Step {
    Step::refused(STEP, "the account has changed during the login: log in again", "Retry the login.")
}

/// Whether the name alone may get a person this account.
pub fn is_claimable(node: &NodeContext, user: &BareJid) -> bool {
    allows(node, user, Ability::SingleSignOn) && !is_reserved_address(node, user)
}

/// Whether provisioning has been seen to send the ids of logins in this domain. Entra ID's default mapping sends nicknames instead.
pub async fn have_ids_agreed(node: &NodeContext, source: &OidcSource) -> Result<bool, StorageError> {
    let query = HaveIdsAgreed { domain: source.domain.clone(), issuer: source.issuer.clone() };
    node.storage.ask(query).await
}

fn source_for(node: &NodeContext, domain: &str) -> Result<OidcSource, Step> {
    let source = node.config().oidc(domain).cloned();
    let cure = "Give all nodes the same sources.oidc.";
    source
        .ok_or_else(|| Step::unavailable(STEP, "single sign-on is not available yet: try again later", cure))
}

/// Reads an account, and refuses one that no login at the provider may enter.
async fn read_access(node: &NodeContext, user: &BareJid) -> Result<Option<Box<Access>>, Obstacle> {
    if !allows(node, user, Ability::SingleSignOn) {
        let cure =
            "The name is in sources.local_accounts, belongs to a bot, or is reserved for anonymous logins.";
        return Err(refused(user, "cannot use single sign-on", cure));
    }
    let access = node.storage.ask(GetAccess { user: user.clone() }).await?;
    if access.as_ref().is_some_and(|access| access.disabled.is_some()) {
        return Err(disabled(user));
    }
    Ok(access)
}

async fn find(
    node: &NodeContext,
    source: &OidcSource,
    person: Person,
) -> Result<Option<BareJid>, StorageError> {
    node.storage.ask(FindPerson { domain: source.domain.clone(), person }).await
}

/// Finds the person's account, and neither creates nor changes it.
async fn choose(
    node: &Arc<NodeContext>,
    source: &OidcSource,
    verified: &Verified,
) -> Result<(BareJid, Claim), Obstacle> {
    if let Some(user) = find(node, source, verified.person.clone()).await? {
        read_access(node, &user).await?;
        return Ok((user, Claim::Own));
    }
    if let Some(user) = find(node, source, Person::with_external_id(&verified.person.id)).await?
        && let Some(claim) = Box::pin(claim_by_id(node, source, verified, &user)).await?
    {
        return Ok((user, claim));
    }

    let user = verified.user.clone().map_err(Obstacle::Refused)?;
    // A leaver who was renamed must not get a new account under the new name.
    for name in names_of(source, verified) {
        if let Some(known) = find(node, source, Person::with_user_name(name)).await?.filter(|it| *it != user)
            && holds::read_one(node, &known).await?.is_some_and(|it| it.holds.has(Hold::Scim))
        {
            return Err(disabled(&known));
        }
    }
    let claim = Box::pin(claim_by_name(node, source, verified, &user)).await?;
    Ok((user, claim))
}

/// The names for which the provider vouches, and which lead to the account with the person's name. At some providers, anybody can
/// choose their `preferred_username`.
fn names_of<'a>(source: &OidcSource, verified: &'a Verified) -> Vec<&'a str> {
    let is_confirmed = verified.claims.get("email_verified").is_none_or(|it| *it == true || *it == "true");
    let claims = match source.user_claim.as_deref() {
        Some(claim) => vec![claim],
        None if is_confirmed => vec!["sub", "email"],
        None => vec!["sub"],
    };
    let values = claims.into_iter().filter_map(|claim| verified.claims.get(claim)?.as_str());
    values
        .filter(|name| account_named(source, name).is_some_and(|user| verified.user.as_ref() == Ok(&user)))
        .collect()
}

/// Decides about the account for which provisioning has the person's id. `None` leaves the decision to the name.
async fn claim_by_id(
    node: &Arc<NodeContext>,
    source: &OidcSource,
    verified: &Verified,
    user: &BareJid,
) -> Result<Option<Claim>, Obstacle> {
    let Some(Standing { access, holds, bindings }) = holds::read_one(node, user).await? else {
        return Ok(None);
    };

    let is_of_another =
        bindings.oidc.as_ref().is_some_and(|it| !it.is_open && it.person.issuer == source.issuer);
    if holds.has(Hold::Scim) || (holds.is_disabling() && !is_of_another) {
        return Err(disabled(user));
    }
    if is_of_another || !is_claimable(node, user) {
        return Ok(None);
    }

    let Some(binding) = bindings.oidc else {
        return claim_unbound(node, source, verified, user, Some(&access)).await.map(Some);
    };
    if !binding.is_open {
        return Err(bound_to_former_issuer(user));
    }

    // An adopted account has someone's data, and another issuer may use its id for someone else.
    let known_name =
        bindings.provisioning.and_then(|it| it.user_name).map(|name| account_named(source, &name));
    let has_known_name = known_name.flatten().is_some_and(|named| verified.user.as_ref() == Ok(&named));
    let may_claim = binding.last_login.is_none() || has_known_name;
    Ok(may_claim.then_some(Claim::Existing(None)))
}

async fn claim_by_name(
    node: &Arc<NodeContext>,
    source: &OidcSource,
    verified: &Verified,
    user: &BareJid,
) -> Result<Claim, Obstacle> {
    let bindings =
        holds::read_one(node, user).await?.map(|access_state| access_state.bindings).unwrap_or_default();
    if bindings.oidc.as_ref().is_some_and(|it| !it.is_open && it.person.issuer != source.issuer) {
        return Err(bound_to_former_issuer(user));
    }

    // Someone who was suspended at the former issuer may have left, and so gets the account only by id.
    let suspension = bindings.oidc.as_ref().and_then(|it| it.suspension);
    let needs_id =
        bindings.have_same_id() && suspension.is_some_and(|it| it.reason != SuspensionReason::Unconfirmed);
    let known = bindings.provisioning.clone().unwrap_or_default();
    let is_taken = bindings.oidc.as_ref().is_some_and(|it| !it.is_open || it.deactivated.is_some());
    let has_other_id = known.external_id.as_ref().is_some_and(|id| *id != verified.person.id);
    if is_taken || (has_other_id && (needs_id || have_ids_agreed(node, source).await?)) {
        return Err(needs_adoption(user, "belongs to another person"));
    }

    let access = read_access(node, user).await?;
    match &bindings.oidc {
        // Unlike `directory adopt`, provisioning opens a binding without a last login.
        Some(binding) if binding.last_login.is_some() || is_claimable(node, user) => {
            claim_open(source, verified, user, &known)
        }
        Some(_) => Err(needs_adoption(user, "is a reserved name")),
        None => claim_unbound(node, source, verified, user, access.as_deref()).await,
    }
}

/// Decides about an account that is waiting for the person with its name.
fn claim_open(
    source: &OidcSource,
    verified: &Verified,
    user: &BareJid,
    known: &Provisioning,
) -> Result<Claim, Obstacle> {
    let names = names_of(source, verified);
    if source.user_claim.is_none() && names.is_empty() {
        let cure = "Set user_claim in sources.oidc to a claim that users cannot edit at the provider.";
        return Err(refused(user, "already exists, and the provider does not vouch for this name", cure));
    }
    let known_account = known.user_name.as_ref().and_then(|name| account_named(source, name));
    if known_account.is_some_and(|named| named != *user) || known.logged_in_as.is_some() {
        return Err(needs_adoption(user, "belongs to another person, who has been renamed"));
    }
    let has_this_name = |known: &str| names.iter().any(|name| is_same_name(source, known, name));
    if !source.mail_domains.is_empty() && !known.user_name.as_deref().is_none_or(has_this_name) {
        return Err(needs_adoption(user, "belongs to a namesake in another mail domain"));
    }
    Ok(Claim::Existing(None))
}

/// Decides about a name without a binding.
async fn claim_unbound(
    node: &Arc<NodeContext>,
    source: &OidcSource,
    verified: &Verified,
    user: &BareJid,
    access: Option<&Access>,
) -> Result<Claim, Obstacle> {
    let has_name = verified.user.as_ref().is_ok_and(|named| named == user);
    let directory = source_of(node, user).filter(|other| other.has_lookups());
    // A user of a directory owns the name even before the account is created.
    let exists = match &directory {
        Some(directory) if access.is_none() => match directory.find_entry(node, user).await {
            Err(step) if step.result == StepResult::Unavailable => {
                return Err(refused(
                    user,
                    "cannot be looked up now",
                    &format!("Run `althing check login {user}`."),
                ));
            }
            found => found.is_ok(),
        },
        _ => access.is_some(),
    };

    if !exists && !is_claimable(node, user) {
        return Err(needs_adoption(user, "is a reserved name"));
    }
    // A name for which the provider does not vouch may be the person's own choice.
    if !exists
        && names_of(source, verified).is_empty()
        && deleted_names::is_retired(node, user, Applicant::Person(&verified.person)).await?
    {
        let cure = format!(
            "If this person should get the name, run `althing user release {user}`. To let the provider assign such names, set \
             user_claim in sources.oidc to a claim that users cannot edit."
        );
        return Err(refused(user, "is the name of a deleted account", &cure));
    }
    if !exists {
        return permit_account(node, user).await.map(Claim::New).map_err(|error| match error {
            AccountLimitError::Storage(error) => error.into(),
            AccountLimitError::Reached(_) => refused(
                user,
                "cannot be created, because the domain is full",
                "Raise the domain's max_accounts.",
            ),
        });
    }

    // If `sources.jwt` has the same issuer, it already knows the account's person.
    let is_linked = match node.storage.ask(GetTokenHolder { user: user.clone() }).await? {
        Some(Person { issuer, id }) if issuer == verified.person.issuer => {
            verified.claims.get("sub").is_some_and(|sub| *sub == id)
        }
        _ => source.link_by_name && has_name,
    };
    if is_linked && is_claimable(node, user) {
        return Ok(Claim::Existing(access.map(|access| access.identity)));
    }

    let has_password = directory.is_some() || access.is_some_and(|access| access.grant().stamp.is_some());
    match has_password && !refuses_passwords(node, user) {
        true => Err(Obstacle::Password(user.clone())),
        false => Err(needs_adoption(user, "already exists, and has no valid password to link it with")),
    }
}

async fn bind(
    node: &NodeContext,
    user: &BareJid,
    person: Person,
    existing: Option<Identity>,
) -> Result<(), Obstacle> {
    let change = BindAccount { user: user.clone(), person, existing, is_open: false, now: node.now() };
    if node.storage.run(change).await? != BindOutcome::Bound(user.clone()) {
        return Err(Obstacle::Refused(changed_meanwhile()));
    }
    info!(jid = %user, "account bound to its person at the provider");
    Ok(())
}

/// Revokes the account's devices if the provider has revoked the person's sessions since the last refresh. Only the stored refresh
/// token can reveal that, and this login is about to replace it.
async fn apply_missed_revocation(
    node: &Arc<NodeContext>,
    source: &OidcSource,
    user: &BareJid,
    verified: &Verified,
) -> Result<(), StorageError> {
    let Some(provider) = provider_of(node, &source.domain) else { return Ok(()) };
    let grant = state_of(node, user).await?.and_then(|state| state.grant);
    let Some(stored) = grant.and_then(|grant| grant.refresh_token) else { return Ok(()) };
    if verified.refresh_token.as_ref().is_none_or(|new| *new == stored) {
        return Ok(());
    }

    let codes = node.config().sources.revocation_codes.clone();
    if provider.has_revoked(&stored, &codes).await {
        life_cycle::apply(node, user, LifeCycle::CredentialsRevoked).await?;
        info!(jid = %user, "device passwords and tokens revoked: the provider has revoked the person's sessions");
    }
    Ok(())
}

async fn log_in(
    node: &Arc<NodeContext>,
    domain: &str,
    verified: &Verified,
) -> Result<(BareJid, Identity), Obstacle> {
    let source = source_for(node, domain).map_err(Obstacle::Refused)?;
    let person = &verified.person;
    let (user, claim) = choose(node, &source, verified).await?;
    match claim {
        Claim::Own => Box::pin(apply_missed_revocation(node, &source, &user, verified)).await?,
        Claim::New(_permit) => bind(node, &user, person.clone(), None).await?,
        Claim::Existing(identity) => {
            bind(node, &user, person.clone(), identity).await?;
            // Someone else may have registered the name, and would keep their access forever.
            if identity.is_some() && source.passwords_until.is_none() {
                Box::pin(remove_password(node, &user)).await?;
            }
        }
    }

    // Before the binding is checked again, so that this cannot be the identity of a later holder of the address.
    let access = read_access(node, &user).await?;
    let mut was_suspended = false;
    let is_stored = update(node, &user, &mut |state| {
        was_suspended = state.binding.suspension.is_some();
        policy::record_login(state, verified.refresh_token.clone(), node.now());
        state.binding.person == *person
    })
    .await?;
    let access = match access {
        Some(access) if is_stored => access,
        _ => return Err(Obstacle::Refused(changed_meanwhile())),
    };
    Box::pin(claims::apply(node, &source, &user, verified)).await?;

    if verified.groups.is_none() {
        warn!(jid = %user, reason = claims::UNKNOWN_GROUPS, "groups are unknown: memberships stay, and grant no role");
    }
    if verified.are_groups_withheld {
        warn!(jid = %user, reason = claims::WITHHELD_GROUPS, "groups are withheld: they grant no membership and no role");
    }
    if was_suspended {
        info!(jid = %user, "suspension lifted by a login");
        if let Err(error) = memberships::update_user(node, &user).await {
            warn!(jid = %user, %error, "cannot apply the provider's claims yet");
        }
        notices::announce_restored_access(node, &user).await;
    }
    Ok((user, access.identity))
}

/// Logs a person in, and lifts a suspension.
pub async fn admit(
    node: &Arc<NodeContext>,
    domain: &str,
    verified: &Verified,
    client: IpAddr,
) -> Result<Admission, StorageError> {
    match Box::pin(log_in(node, domain, verified)).await {
        Ok((user, identity)) => {
            info!(jid = %user, peer = %client, "logged in with single sign-on");
            Ok(Admission::Admitted { user, identity })
        }
        Err(Obstacle::Password(user)) => Ok(Admission::NeedsPassword(user)),
        Err(Obstacle::Storage(error)) => Err(error),
        Err(obstacle) => {
            warn!(domain, peer = %client, reason = obstacle.to_string(), "single sign-on refused");
            obstacle.into_step().map(Admission::Refused)
        }
    }
}

/// Binds an existing account to the person who has entered its old password. They must then log in at the provider again.
pub async fn link(
    node: &Arc<NodeContext>,
    user: &BareJid,
    person: Person,
    proof: Identity,
) -> Result<Result<(), Step>, StorageError> {
    let linked = async {
        if read_access(node, user).await?.is_none_or(|access| access.identity != proof) {
            return Err(Obstacle::Refused(changed_meanwhile()));
        }
        bind(node, user, person, Some(proof)).await?;
        // An administrator's old password would bypass the provider's second factor forever.
        let has_end = node.config().oidc_of(user).is_some_and(|source| source.passwords_until.is_some());
        if privilege_of(node, user, &[]).is_some_and(|it| it.is_administrator()) && !has_end {
            Box::pin(remove_password(node, user)).await?;
        }
        // Starts the grace period, in case that login never follows.
        Ok(update(node, user, &mut |state| state.binding.last_login.replace(node.now()).is_none()).await?)
    };

    match Box::pin(linked).await {
        Ok(_) => Ok(Ok(())),
        Err(obstacle) => {
            warn!(jid = %user, reason = %obstacle, "single sign-on refused");
            obstacle.into_step().map(Err)
        }
    }
}

impl Obstacle {
    fn into_step(self) -> Result<Step, StorageError> {
        match self {
            Obstacle::Password(_) => Ok(Step::passed(STEP, self.to_string())),
            Obstacle::Refused(step) => Ok(step),
            Obstacle::Storage(error) => Err(error),
        }
    }
}

/// Describes what [`admit`] would decide, and how access would end. It changes nothing.
pub async fn explain(
    node: &Arc<NodeContext>,
    domain: &str,
    verified: &Verified,
) -> Result<Vec<Step>, StorageError> {
    let source = match source_for(node, domain) {
        Ok(source) => source,
        Err(step) => return Ok(vec![step]),
    };

    let account = match Box::pin(choose(node, &source, verified)).await {
        Ok((user, Claim::Own)) => Step::passed(STEP, format!("{user} belongs to this person")),
        Ok((user, Claim::New(_))) => Step::passed(STEP, format!("the first login creates {user}")),
        Ok((user, _)) => Step::passed(STEP, format!("the first login gets the existing account {user}")),
        Err(obstacle) => obstacle.into_step()?,
    };
    let groups =
        match verified.groups.as_ref().map(|groups| claims::used_groups(&node.config(), &source, groups)) {
            None => format!("memberships stay, and grant no role, because {}", claims::UNKNOWN_GROUPS),
            Some(_) if verified.are_groups_withheld => format!("none, because {}", claims::WITHHELD_GROUPS),
            Some(used) if used.is_empty() => "none that the configuration uses".to_owned(),
            Some(used) => format!("the configuration uses {}", used.join(", ")),
        };
    let refresh = match verified.refresh_token {
        Some(_) => format!(
            "access ends within {} s if the provider refuses the refresh token",
            source.refresh_interval_s
        ),
        None => {
            "the provider sent no refresh token, so disabling a person there needs SCIM to end their access"
                .to_owned()
        }
    };
    let login = match source.login_days {
        0 => "no periodic login is required (login_days)".to_owned(),
        days => format!("access ends {days} days after the last browser login"),
    };

    Ok(vec![
        account,
        Step::passed("groups", groups),
        Step::passed("refresh", refresh),
        Step::passed("expiry", login),
    ])
}
