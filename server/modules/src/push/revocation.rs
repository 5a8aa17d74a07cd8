//! Ends registrations together with the credentials that made them.
//!
//! The store removes them when it commits a revocation, but a revoked session can register again until it has ended.
//! [`on_life_cycle`] runs after that, and [`undo_if_revoked`] covers a request that outlives its session.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::module::{AccountChange, Reaction};
use althing_engine::core::why::{Event, Reason};
use althing_engine::session::handle::SessionHandle;
use althing_proto::jid::{BareJid, FullJid};
use althing_storage::{
    GetAccess, GetTokenDevice, LifeCycle, ListPrivate, PushSelection, PushServiceId, StorageError,
};

use super::{MOST, PUSH, Registration};

pub(crate) fn on_life_cycle<'a>(node: &'a Arc<NodeContext>, change: AccountChange<'a>) -> Reaction<'a> {
    let AccountChange { user, change, by } = change;
    Box::pin(async move {
        let selections = match (change, by) {
            (LifeCycle::PasswordChanged, Some(own)) => select_other_devices(node, user, own).await?,
            (LifeCycle::PasswordChanged, None) => vec![PushSelection::OfTokens { except: None }],
            (other, _) => Vec::from_iter(PushSelection::revoked_by(other)),
        };
        for selection in selections {
            node.storage.remove_push_registrations(user, selection).await?;
        }

        // The store has removed most registrations with its commit, and does not say which.
        if let Some(cause) = describe(change)
            && node.config().push.enabled
        {
            node.record(Event::of(Reason::PushRevoked, user).detail(cause));
        }
        Ok(None)
    })
}

/// PURE: the change, if it ends registrations of an account that remains.
fn describe(change: LifeCycle) -> Option<&'static str> {
    match change {
        LifeCycle::PasswordChanged => Some("the password was changed"),
        LifeCycle::PasswordReset => Some("the password was reset"),
        LifeCycle::DeviceRevoked(_) => Some("a device was revoked"),
        LifeCycle::CredentialsRevoked => Some("all devices were revoked"),
        _ => None,
    }
}

/// Selects all registrations except those of the session `own`.
async fn select_other_devices(
    node: &NodeContext,
    user: &BareJid,
    own: &FullJid,
) -> Result<Vec<PushSelection>, StorageError> {
    let Some(session) = node.routes.locate(own).and_then(|route| node.sessions.get(route.index)) else {
        return Ok(vec![PushSelection::All]);
    };

    let mut others = Vec::new();
    for (key, row) in node.storage.list(ListPrivate::of(user, PUSH, MOST)).await? {
        let id = PushServiceId::of(user, &key);
        if !is_made_by(&session, id, &row) {
            others.push(PushSelection::One(id));
        }
    }
    Ok(others)
}

/// Whether a registration is from the device of `session`, or from the session itself. The resource alone proves nothing: anyone with
/// the old password could bind it before the session began.
fn is_made_by(session: &SessionHandle, id: PushServiceId, row: &[u8]) -> bool {
    let Ok((registration, time)) = Registration::decode_with_time(row) else { return false };
    if let Some((device, own_device)) = registration.origin.device.zip(session.device) {
        return device == own_device;
    }

    // Repeating a registration does not change its time.
    let is_of_session =
        time.is_some_and(|time| time >= session.since) || *session.own_push.lock() == Some(id);
    is_of_session
        && registration.origin.key.is_none()
        && registration.resource.as_deref() == Some(session.jid.resource().as_str())
}

/// Removes a new registration if its session was revoked while the request was queued.
pub(super) async fn undo_if_revoked(
    node: &NodeContext,
    session: &SessionHandle,
    id: PushServiceId,
) -> Result<(), StorageError> {
    if node.sessions.get(session.index).is_some() {
        return Ok(());
    }
    let user = session.jid.to_bare();
    let grant = session.client().and_then(|connection| connection.grant);
    let device = Vec::from_iter(session.device.map(|device| GetTokenDevice { user: user.clone(), device }));
    let (access, device) = node.storage.ask((GetAccess { user: user.clone() }, device)).await?;
    let is_revoked = access.zip(grant).is_some_and(|(access, grant)| access.check(&grant).is_err())
        || device.into_iter().flatten().any(|status| status.device.is_none());
    if is_revoked {
        node.storage.remove_push_registrations(&user, PushSelection::One(id)).await?;
    }
    Ok(())
}
