//! Ends registrations together with the credentials that made them.
//!
//! The store removes them when it commits a revocation, but a revoked session can register again until it has ended.
//! [`on_life_cycle`] runs after that, and [`undo_if_revoked`] covers a request that outlives its session.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::module::{AccountChange, Reaction};
use althing_engine::session::handle::SessionHandle;
use althing_storage::{GetAccess, GetTokenDevice, LifeCycle, PushSelection, PushServiceId, StorageError};

pub(crate) fn on_life_cycle<'a>(node: &'a Arc<NodeContext>, change: AccountChange<'a>) -> Reaction<'a> {
    let AccountChange { user, change, by } = change;
    let selection = match change {
        LifeCycle::PasswordChanged => {
            let except = by.and_then(|by| node.sessions.get(node.routes.locate(by)?.index)?.device);
            Some(PushSelection::OfTokens { except })
        }
        other => PushSelection::revoked_by(other),
    };
    Box::pin(async move {
        if let Some(selection) = selection {
            node.storage.remove_push_registrations(user, selection).await?;
        }
        Ok(None)
    })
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
    let (user, grant) = (session.jid.to_bare(), session.client().and_then(|connection| connection.grant));
    let device = Vec::from_iter(session.device.map(|device| GetTokenDevice { user: user.clone(), device }));
    let (access, device) = node.storage.ask((GetAccess { user: user.clone() }, device)).await?;
    let is_revoked = access.zip(grant).is_some_and(|(access, grant)| access.check(&grant).is_err())
        || device.into_iter().flatten().any(|status| status.device.is_none());
    if is_revoked {
        node.storage.remove_push_registrations(&user, PushSelection::One(id)).await?;
    }
    Ok(())
}
