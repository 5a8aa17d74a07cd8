//! The operations that the stream state machine requests for a login by SASL2: tokens (XEP-0484) and Bind 2 (XEP-0386).

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use althing_engine::auth::tokens;
use althing_engine::auth::tokens::{TokenAccepted, TokenLogin};
use althing_engine::core::context::NodeContext;
use althing_engine::session::bind;
use althing_engine::session::handle::{ClientConnection, SessionHandle};
use althing_engine::session::outbox::Outbox;
use althing_engine::session::stream::records;
use althing_engine::session::transfer::handover;
use althing_modules as modules;
use althing_proto::jid::{BareJid, ResourcePart};
use althing_proto::sasl::token::{IssuedToken, TokenMechanism};
use althing_proto::sasl::user_agent::{DeviceId, UserAgent};
use althing_proto::sasl::{PasswordStamp, SaslCondition};
use althing_proto::stream::{
    BindError, FastRequest, InlineBinding, SessionFeatures, TokenAttempt, TokenGrant,
};
use althing_storage::{AccessGrant, TokenBasis};

use super::login::LoginUser;

/// The token of a connection's client.
#[derive(Default)]
pub(super) struct ConnectionToken {
    /// Identifies the password that the login is checked against. No token is issued if the password has changed since.
    pub(super) stamp: Option<PasswordStamp>,
    /// The device, if it has a token or a device password. Its session ends when these are revoked.
    pub(super) device: Option<DeviceId>,
    /// The state of the account at the last authentication attempt.
    pub(super) grant: Option<AccessGrant>,
    /// See [`tokens::TokenCheck::resumption_checked`]. The inline resumption takes it.
    pub(super) resumption_checked: Option<Instant>,
}

impl ConnectionToken {
    /// The state after the check of a password or a ticket.
    pub(super) fn new(stamp: Option<PasswordStamp>, grant: Option<AccessGrant>) -> Self {
        let device = stamp.and_then(|stamp| TokenBasis::of(stamp).device());
        ConnectionToken { stamp, device, grant, resumption_checked: None }
    }

    /// Records that a SCRAM proof has matched a device password, and not the account's own.
    pub(super) fn use_device_password(&mut self, device: DeviceId) {
        let grant = self.grant.map(|grant| AccessGrant { stamp: None, ..grant });
        *self = Self::new(Some(TokenBasis::DevicePassword(device).stamp()), grant);
    }

    /// Checks a token. Returns the user for the log, and the answer for the machine.
    pub(super) async fn check(
        &mut self,
        node: &Arc<NodeContext>,
        attempt: TokenAttempt,
    ) -> (LoginUser, Result<TokenGrant, SaslCondition>) {
        let TokenAttempt { user, agent, proof, fast: FastRequest { count, invalidate, request }, previd } =
            attempt;
        let stream = previd.and_then(|previd| {
            let jid = handover::session_of(&previd, &user)?;
            Some(records::key(&jid, handover::hash(&previd, &jid)))
        });
        let login = TokenLogin { user: user.clone(), agent, proof, count, invalidate, request, stream };

        let (check, device) = tokens::check(node, login).await;
        self.grant = check.grant;
        self.resumption_checked = check.resumption_checked;
        self.device = check.verdict.is_ok().then_some(device);
        let verdict = check.verdict.map(|TokenAccepted { responder, token }| TokenGrant { responder, token });
        (LoginUser::new(user, check.is_known), verdict)
    }

    /// Issues a token after a login with a password. Returns `None` if the account cannot have one now.
    pub(super) async fn issue(
        &mut self,
        node: &Arc<NodeContext>,
        user: &BareJid,
        agent: &UserAgent,
        mechanism: TokenMechanism,
    ) -> Option<IssuedToken> {
        let token = tokens::issue(node, user, agent, mechanism, self.stamp.take()?, Duration::MAX).await?;
        self.device.get_or_insert(agent.id);
        Some(token)
    }
}

/// Binds a resource for a session that begins with `features`.
///
/// # Errors
/// As [`bind::bind`].
pub(super) async fn bind(
    node: &Arc<NodeContext>,
    user: &BareJid,
    resource: &ResourcePart,
    outbox: &Rc<Outbox>,
    connection: ClientConnection,
    features: SessionFeatures,
) -> Result<(Arc<SessionHandle>, InlineBinding), BindError> {
    let (session, enabled) = bind::bind(node, user, resource, outbox, Some(connection), features).await?;
    // The archive is read after the bind, so each message is before its end, or arrives at the session, or both.
    let metadata = modules::archive_metadata(node, user).await;
    let binding =
        InlineBinding { jid: session.jid.clone(), results: enabled.into_iter().chain(metadata).collect() };
    Ok((session, binding))
}
