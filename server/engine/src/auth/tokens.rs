//! Issues and checks the tokens with which a device logs in instead of the password (XEP-0484).
//!
//! A login with a token calls [`check`], which also rotates. It reads the store once, and writes only if it changes something. A
//! login with the password calls [`issue`] if the client requests a token, with the stamp of the keys that the password was checked
//! against (`Credentials::stamp`, `PasswordCheck::stamp`). After either has succeeded, `ClientConnection::device` names the device,
//! so that a revocation finds its session.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use althing_base::config::Config;
use althing_proto::jid::BareJid;
use althing_proto::sasl::token::{IssuedToken, TokenMechanism, TokenProof};
use althing_proto::sasl::{DeviceId, PasswordStamp, SaslCondition, UserAgent};
use althing_proto::time::Timestamp;
use althing_storage::{
    Access, AccessGrant, DeviceStatus, GetAccess, GetTokenDevice, GrantToken, IsStreamClosed, PushSelection,
    RecordTokenLogin, StreamKey, Token, TokenBasis, TokenDevice,
};

use super::{sign_on, source_grant, sources};
use crate::core::context::NodeContext;
use crate::core::why::{Event, Reason};

/// The age at which a token is replaced, unless half of its lifetime is less.
const ROTATION_AGE: Duration = Duration::from_hours(24);

/// A login is not recorded if it changes nothing else and the last one was recorded less than this long ago.
const LAST_LOGIN_PRECISION: Duration = Duration::from_hours(1);

/// The answer to every token that is not valid (§4.2). Clients then use the password, and strangers learn nothing.
const REFUSED: SaslCondition = SaslCondition::CredentialsExpired;

/// Whether users of `domain` get tokens. A web service or a token issuer does not show that a password has changed, so it has to
/// decide each login.
pub fn is_offered(config: &Config, domain: &str) -> bool {
    let has_basis = !config.sources.has(domain)
        || config.oidc(domain).is_some()
        || config.sources.ldap.iter().any(|directory| directory.domain == domain);
    config.auth.token_lifetime_s > 0 && has_basis && config.serves(domain)
}

/// A login with a token.
#[derive(Debug, Clone)]
pub struct TokenLogin {
    /// The account.
    pub user: BareJid,
    /// The device.
    pub agent: UserAgent,
    /// The proof that the device has a token.
    pub proof: TokenProof,
    /// The attribute `count` of `<fast/>`.
    pub count: Option<u32>,
    /// The attribute `invalidate` of `<fast/>`.
    pub invalidate: bool,
    /// The mechanism of `<request-token/>`.
    pub request: Option<TokenMechanism>,
    /// The stream that the same request resumes.
    pub stream: Option<StreamKey>,
}

/// The answer after a login with a valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenAccepted {
    /// The additional data of `<success/>`.
    pub responder: Vec<u8>,
    /// The token for `<success/>`, if the client has requested one or its token is rotated.
    pub token: Option<IssuedToken>,
}

/// The result of a token check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenCheck {
    /// The result for the client.
    pub verdict: Result<TokenAccepted, SaslCondition>,
    /// Whether the account exists. For the log only.
    pub is_known: bool,
    /// The state of the account at the check.
    pub grant: Option<AccessGrant>,
    /// When the check began, if it has also confirmed all that the resumption of [`TokenLogin::stream`] would read: the device keeps its
    /// access, and the stream's record is not closed. The request had arrived by then, so no earlier revocation is missed.
    pub resumption_checked: Option<Instant>,
}

/// Gives a token to a device that has logged in with the password that has `stamp`. Returns `None` if it gets none, for example
/// because the password has changed since. The login succeeds anyway. The token expires after `max_lifetime` at the latest.
pub async fn issue(
    node: &NodeContext,
    user: &BareJid,
    agent: &UserAgent,
    mechanism: TokenMechanism,
    stamp: PasswordStamp,
    max_lifetime: Duration,
) -> Option<IssuedToken> {
    let lifetime = lifetime(node, user)?.min(max_lifetime);
    let now = node.now();
    let token = new_token(node, mechanism, now.after(lifetime))?;
    let issued = for_client(&token);
    let grant = GrantToken { user: user.clone(), agent: agent.clone(), stamp, token, now };
    match node.storage.run(grant).await {
        Ok(is_granted) => is_granted.then_some(issued),
        Err(error) => {
            warn!(jid = %user, %error, "storage could not answer: a device gets no token");
            None
        }
    }
}

/// Checks a login with a token. Also rotates or invalidates the token, and issues one that the client requests.
/// Also returns the device that the session belongs to, which is the device password if the token stands in for one.
pub async fn check(node: &NodeContext, login: TokenLogin) -> (TokenCheck, DeviceId) {
    let agent = login.agent.id;
    let unknown = |condition| {
        (
            TokenCheck { verdict: Err(condition), is_known: false, grant: None, resumption_checked: None },
            agent,
        )
    };
    let Some(lifetime) = lifetime(node, &login.user) else { return unknown(REFUSED) };

    let began = Instant::now();
    let access = GetAccess { user: login.user.clone() };
    let device = GetTokenDevice { user: login.user.clone(), device: login.agent.id };
    let stream = Vec::from_iter(login.stream.clone().map(|key| IsStreamClosed { key }));
    match node.storage.ask(((access, device), stream)).await {
        Ok(((Some(access), Some(status)), closed)) => {
            let is_logout = login.invalidate;
            let verdict = Box::pin(admit(node, login, &access, &status, lifetime)).await;
            let basis = status.device.as_ref().map(|device| TokenBasis::of(device.record.stamp));
            let grant = match basis {
                Some(TokenBasis::Ticket(_) | TokenBasis::DevicePassword(_)) => {
                    AccessGrant { identity: access.identity, stamp: None }
                }
                Some(TokenBasis::Directory(_)) => source_grant(access.grant(), basis),
                _ => access.grant(),
            };

            // A logout removes the device that was read, and a device password has a row of its own.
            let device = basis.and_then(TokenBasis::device).unwrap_or(agent);
            let may_resume = verdict.is_ok() && closed == [false] && !is_logout && device == agent;
            let resumption_checked = may_resume.then_some(began);
            (TokenCheck { verdict, is_known: true, grant: Some(grant), resumption_checked }, device)
        }
        Ok(_) => unknown(REFUSED),
        Err(error) => {
            warn!(%error, "storage request failed: the client cannot log in");
            unknown(SaslCondition::TemporaryAuthFailure)
        }
    }
}

async fn admit(
    node: &NodeContext,
    login: TokenLogin,
    access: &Access,
    status: &DeviceStatus,
    lifetime: Duration,
) -> Result<TokenAccepted, SaslCondition> {
    let now = node.now();
    let device = status.device.as_ref().ok_or(REFUSED)?;
    let plan = Plan::new(&login, device, lifetime, now).ok_or(REFUSED)?;
    let basis = TokenBasis::of(device.record.stamp);
    check_basis(node, &login.user, basis).await?;
    // A revocation deletes the tokens of a device, so those that exist belong to the current generation.
    if access.check(&access.grant()).is_err() {
        return Err(SaslCondition::AccountDisabled);
    }

    let next = plan.issue.and_then(|mechanism| new_token(node, mechanism, now.after(lifetime)));
    let responder = login.proof.responder(&plan.secret);
    let mut token = next.as_ref().map(for_client).or(plan.resend);
    if plan.write != Write::None {
        let TokenLogin { user, agent, invalidate, .. } = login;
        let secret = plan.secret;
        let count = plan.count;
        // The device is logging out. If this fails, it keeps its token and can try again.
        if invalidate && next.is_none() {
            let selection = PushSelection::OfDevice(basis.device().unwrap_or(agent.id));
            match node.storage.remove_push_registrations(&user, selection).await {
                Ok(0) => {}
                Ok(_) => {
                    node.record(Event::of(Reason::PushUnregistered, &user).detail("the device logged out"))
                }
                Err(error) => {
                    warn!(%error, "a logout has failed, because the device's push registrations cannot be removed");
                    return Err(SaslCondition::TemporaryAuthFailure);
                }
            }
        }

        match node.storage.run(RecordTokenLogin { user, agent, secret, count, invalidate, next, now }).await {
            Ok(true) => {}
            Ok(false) => return Err(REFUSED),
            Err(error) if plan.write == Write::Optional => {
                warn!(%error, "storage request failed: the device keeps its current token");
                token = None;
            }
            Err(error) => {
                warn!(%error, "storage request failed: the client cannot log in");
                return Err(SaslCondition::TemporaryAuthFailure);
            }
        }
    }

    Ok(TokenAccepted { responder, token })
}

/// Checks that the credential for which a token stands in would log in now. The sources of a domain can change.
async fn check_basis(node: &NodeContext, user: &BareJid, basis: TokenBasis) -> Result<(), SaslCondition> {
    let is_valid = match (basis, sources::source_of(node, user)) {
        (TokenBasis::Ticket(_) | TokenBasis::DevicePassword(_), _) => sign_on::applies_to(node, user),
        _ if sign_on::refuses_passwords(node, user) => false,
        (TokenBasis::Password(_), source) => source.is_none(),
        (TokenBasis::Directory(version), Some(source)) => {
            let current = Box::pin(source.password_version(node, user)).await;
            current.map_err(|_| SaslCondition::TemporaryAuthFailure)? == Some(version)
        }
        (TokenBasis::Directory(_), None) => false,
    };
    if is_valid { Ok(()) } else { Err(REFUSED) }
}

/// The lifetime of new tokens; `None` if `user` has no tokens.
fn lifetime(node: &NodeContext, user: &BareJid) -> Option<Duration> {
    let config = node.config();
    is_offered(&config, user.domain().as_str()).then(|| Duration::from_secs(config.auth.token_lifetime_s))
}

/// Returns `None` if the system has no random bytes.
fn new_token(node: &NodeContext, mechanism: TokenMechanism, expires: Timestamp) -> Option<Token> {
    Some(Token { secret: node.random()?, mechanism: mechanism.name().to_owned(), expires, count: 0 })
}

fn for_client(token: &Token) -> IssuedToken {
    IssuedToken::new(&token.secret, token.expires)
}

/// Whether a login changes the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Write {
    None,
    /// The login succeeds even if the store does not accept the change.
    Optional,
    /// The change takes a token or a count out of use.
    Required,
}

/// The consequences of a login with a valid token.
struct Plan {
    /// The secret of the token that was used.
    secret: [u8; 32],
    /// The count for the store.
    count: Option<u32>,
    /// The mechanism of a token that is to be issued.
    issue: Option<TokenMechanism>,
    /// A token that was issued before and has not been used: its `<success/>` may have been lost.
    resend: Option<IssuedToken>,
    write: Write,
}

impl Plan {
    /// Returns `None` if the proof matches no valid token of the device (§5.1).
    fn new(login: &TokenLogin, device: &TokenDevice, lifetime: Duration, now: Timestamp) -> Option<Plan> {
        let tokens = &device.tokens;
        let mechanism = login.proof.mechanism();
        let is_valid = |token: &&Token| {
            login.proof.is_made_with(&token.secret)
                && token.mechanism == mechanism.name()
                && token.expires > now
        };
        let first_use = tokens.new.as_ref().filter(is_valid);
        let used = first_use.or(tokens.current.as_ref().filter(is_valid))?;

        // §3.4 demands a count only with early data of TLS, which the server does not accept. A proof that is bound to the
        // exporter is of no use on another connection. Clients may begin at 0, the store begins at 1.
        let count = if mechanism == TokenMechanism::Exporter { None } else { login.count };
        let count = count.map(|count| count.saturating_add(1));
        if count.is_some_and(|count| count <= used.count) {
            return None;
        }

        // A token that expires much later than a new one was issued before the operator has shortened the lifetime.
        let age = ROTATION_AGE.min(lifetime / 2);
        let is_fresh = |token: &Token| token.expires.since(now).abs_diff(lifetime) < age;
        let wanted = login.request.or((!login.invalidate && !is_fresh(used)).then_some(mechanism));
        let unused = if first_use.is_none() && !login.invalidate { tokens.new.as_ref() } else { None };
        let resend = unused
            .filter(|token| wanted.is_some_and(|wanted| token.mechanism == wanted.name()) && is_fresh(token));
        let issue = if resend.is_none() { wanted } else { None };

        let is_record_outdated = first_use.is_some()
            || login.agent != device.record.agent
            || now.since(device.record.last_login) >= LAST_LOGIN_PRECISION;
        let write =
            if count.is_some() || login.invalidate || (first_use.is_some() && tokens.current.is_some()) {
                Write::Required
            } else if issue.is_some() || is_record_outdated {
                Write::Optional
            } else {
                Write::None
            };
        Some(Plan { secret: used.secret, count, issue, resend: resend.map(for_client), write })
    }
}

#[cfg(test)]
mod tests {
    use althing_cluster::routes::BindIndex;
    use althing_proto::sasl::{Credentials, token};
    use althing_proto::stream::management::Count;
    use althing_storage::{
        Account, ChangeStreams, CreateAccount, DeviceRecord, StreamChange, StreamRecord, Tokens,
    };

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);
    const LIFETIME: Duration = HOUR.saturating_mul(30 * 24);

    fn at(hour: u32) -> Timestamp {
        Timestamp::from_millis(0).after(HOUR * hour)
    }

    fn issued_at(hour: u8) -> Token {
        let mechanism = TokenMechanism::Unbound.name().to_owned();
        Token { secret: [hour; 32], mechanism, expires: at(hour.into()).after(LIFETIME), count: 0 }
    }

    fn plan(used: &Token, new: Option<Token>, hour: u32) -> Option<Plan> {
        let agent = UserAgent::new("a", "", "").unwrap();
        let message = token::write("j", for_client(used).token.expose(), &[]);
        let proof = token::parse(TokenMechanism::Unbound, None, &message).unwrap().proof;
        let stamp = PasswordStamp([0; 16]);
        let record = DeviceRecord { agent: agent.clone(), stamp, first_login: at(0), last_login: at(30) };
        let device = TokenDevice { record, tokens: Tokens { new, current: Some(issued_at(20)) } };
        let user = BareJid::new("j@d").unwrap();
        let login =
            TokenLogin { user, agent, proof, count: None, invalidate: false, request: None, stream: None };
        Plan::new(&login, &device, LIFETIME, at(hour))
    }

    #[tokio::test]
    async fn a_check_also_counts_for_a_resumption_unless_that_must_be_refused() {
        let node = crate::testing::context();
        let user = BareJid::new("j@localhost").unwrap();
        let credentials = Credentials::derive("secret", 4_096, [1; 16]).unwrap();
        let stamp = credentials.stamp().unwrap();
        let account = Account { credentials, created: node.now() };
        node.storage.run(CreateAccount { user: user.clone(), account }).await.unwrap();
        let agent = UserAgent::new("a", "", "").unwrap();
        let issued = issue(&node, &user, &agent, TokenMechanism::Unbound, stamp, LIFETIME).await.unwrap();

        let jid = user.with_resource_str("phone").unwrap();
        let key = StreamKey { jid, hash: [1; 32] };
        let record = StreamRecord { key: key.clone(), bind: BindIndex(1), handled: Count(0), seconds: 60 };
        let apply = async |change| node.storage.run(ChangeStreams { changes: vec![change] }).await.unwrap();

        let message = token::write("j", issued.token.expose(), &[]);
        let proof = token::parse(TokenMechanism::Unbound, None, &message).unwrap().proof;
        let login =
            TokenLogin { user, agent, proof, count: None, invalidate: false, request: None, stream: None };
        let is_checked = async |stream: Option<&StreamKey>, invalidate| {
            let login = TokenLogin { stream: stream.cloned(), invalidate, ..login.clone() };
            let (check, _) = check(&node, login).await;
            assert!(check.verdict.is_ok());
            check.resumption_checked.is_some()
        };

        apply(StreamChange::Began(record.clone())).await;
        assert!(is_checked(Some(&key), false).await);
        assert!(!is_checked(None, false).await);
        apply(StreamChange::Closed(key.clone())).await;
        assert!(!is_checked(Some(&key), false).await, "the stream is closed");
        apply(StreamChange::Began(record)).await;
        assert!(!is_checked(Some(&key), true).await, "the device has logged out");
    }

    #[test]
    fn a_reconnect_writes_at_most_once_an_hour_and_rotates_daily() {
        let outcome = |hour| plan(&issued_at(20), None, hour).map(|plan| (plan.write, plan.issue));
        assert_eq!(outcome(30), Some((Write::None, None)));
        assert_eq!(outcome(31), Some((Write::Optional, None)));
        assert_eq!(outcome(44), Some((Write::Optional, Some(TokenMechanism::Unbound))));
        assert_eq!(outcome(20 + 30 * 24), None);
    }

    #[test]
    fn a_token_that_was_lost_on_the_way_is_sent_again() {
        let again = plan(&issued_at(20), Some(issued_at(44)), 45).unwrap();
        assert_eq!((again.issue, again.resend), (None, Some(for_client(&issued_at(44)))));
        let first_use = plan(&issued_at(44), Some(issued_at(44)), 45).unwrap();
        assert_eq!((first_use.issue, first_use.resend, first_use.write), (None, None, Write::Required));
    }
}
