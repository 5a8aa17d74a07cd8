//! Stores a registration (XEP-0357 §6), from a client or from the API.

use std::sync::Arc;

use tracing::debug;

use althing_base::metrics::Pushed;
use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::Reason;
use althing_engine::session::handle::SessionHandle;
use althing_proto::jid::BareJid;
use althing_storage::{
    DeletePrivate, PushOutcome, PushPosition, PushResult, PushServiceId, PutPrivate, PutPrivateWithQuota,
    RowQuota, StorageError,
};

use super::direct::Device;
use super::registrations::{Registered, Registrations, end_earlier_session, settle};
use super::revocation::undo_if_revoked;
use super::{MAX_OPTIONS, PUSH, PushService, Pushes, Registration};

/// Stores a registration, which replaces an earlier one for the same service and node, or for the same device. At
/// `push.registrations`, it replaces the least useful one. Some clients register after every resumption, so only changes are committed.
pub(super) async fn register(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    to: &PushService,
    registration: Registration,
    session: Option<&SessionHandle>,
) -> Result<PushServiceId, StorageError> {
    let too_large =
        StorageError::TooLarge { what: "value", size: registration.options.len(), limit: MAX_OPTIONS };
    let key = to.key();
    let row = registration.encode_with_time(node.now()).map_err(|_| too_large)?;
    let service = PushServiceId::of(owner, &key);
    let device = Device::of(owner, to, &registration.options);

    let mut existing = Registrations::read(node, owner).await?;
    existing.delete_revoked(node).await?;
    let earlier = existing.services.extract_if(.., |it| it.id == service).next();
    let earlier = earlier.as_ref();
    let unchanged = earlier.filter(|it| it.registration == registration);

    if unchanged.is_none() {
        // Apps for MongooseIM choose a new node for each registration.
        let is_same_device =
            |it: &mut Registered| it.device.as_ref().zip(device.as_ref()).is_some_and(|(a, b)| a.is_same(b));
        let mut replaced: Vec<_> = existing.services.extract_if(.., is_same_device).collect();
        let excess = (existing.services.len() + 1).saturating_sub(node.config().push.registrations);
        if excess > 0 {
            // A session with a login token may be one of a page's visitors, and must not displace the user's own devices.
            let key = session.and(registration.origin.key);
            existing.services.retain(|it| key.is_none() || it.registration.origin.key == key);
            existing.look(node).await;
            existing.services.sort_by_key(usefulness);
            for oldest in existing.services.into_iter().take(excess) {
                debug!(jid = %owner, "a push registration has made way for a new one");
                node.metrics.pushed(Pushed::Disabled);
                oldest.record_event(node, owner, Reason::PushDisplaced, None);
                replaced.push(oldest);
            }
        }
        for old in replaced {
            let user = owner.clone();
            let namespace = PUSH.to_owned();
            node.storage.run(DeletePrivate { user, namespace, key: old.service.key() }).await?;
        }

        let rows = u32::try_from(node.config().push.registrations).unwrap_or(u32::MAX);
        let bound = RowQuota { rows, bytes: u64::from(rows) * 16 * 1024 };
        let row = PutPrivate { user: owner.clone(), namespace: PUSH.to_owned(), key, value: row };
        node.storage.run(PutPrivateWithQuota { row, bound }).await?;
        if let Some(session) = session {
            undo_if_revoked(node, session, service).await?;
        }
    }

    if let Some(session) = session {
        *session.own_push.lock() = Some(service);
    }
    if !unchanged.is_some_and(Registered::is_settled) {
        if let Some(earlier) = earlier.and_then(|it| it.registration.resource.as_ref())
            && Some(earlier) != registration.resource.as_ref()
            && let Ok(earlier) = owner.with_resource_str(earlier)
        {
            boxed::spawn(end_earlier_session(Arc::clone(node), earlier));
        }
        // The device is connected, so nothing is owed to it, and earlier failures do not count any more.
        let result = PushResult { service, through: Some(PushPosition::END), outcome: PushOutcome::Done };
        settle(node, owner, vec![result]).await?;
    }
    node.state::<Pushes>().unregistered.forget(owner);
    Ok(service)
}

/// PURE: the oldest registration goes first, but that of a phone in daily use can be older than many abandoned ones.
fn usefulness(it: &Registered) -> impl Ord + use<> {
    let is_working = it.record.as_ref().is_none_or(|record| record.failure.is_none());
    (it.is_connected(), is_working, it.route.is_some(), it.created)
}
