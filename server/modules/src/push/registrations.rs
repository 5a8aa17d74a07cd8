//! Reads the registrations of an account together with what is owed to them, and finds the devices that are connected.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tracing::warn;

use althing_cluster::routes::Route;
use althing_cluster::task::{DescribeSessions, TaskReply};
use althing_engine::core::context::NodeContext;
use althing_engine::session::ending::{Ending, end_session};
use althing_engine::session::overview::describe_here;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_storage::{
    GetPushLedger, GetPushStatus, ListPrivate, PushOrigin, PushOutcome, PushPosition, PushRecord, PushResult,
    PushSelection, PushServiceId, PushStatus, SettlePushes, StorageError,
};

use super::notify::Pushes;
use super::{MOST, PUSH, PushService, Registration};

/// A device counts as absent if the node of its session does not answer in this time.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// One registration.
#[derive(Clone)]
pub(super) struct Registered {
    pub(super) id: PushServiceId,
    pub(super) service: PushService,
    pub(super) registration: Registration,
    /// The value of its row.
    pub(super) row: Vec<u8>,
    /// `None` if the ledger does not have it yet.
    pub(super) record: Option<PushRecord>,
}

impl Registered {
    /// The session of the resource that has registered.
    pub(super) fn route(&self, node: &NodeContext, account: &BareJid) -> Option<Route> {
        node.routes.locate(&account.with_resource_str(self.registration.resource.as_deref()?).ok()?)
    }

    /// Whether the device has a connection. If it loses it, its session asks for a notification of what is not acknowledged.
    async fn is_connected(&self, node: &NodeContext, account: &BareJid) -> bool {
        let Some(route) = self.route(node, account) else { return false };
        is_connected(node, route).await
    }
}

async fn is_connected(node: &NodeContext, route: Route) -> bool {
    let sessions = vec![route.index];
    let details = match route.node == node.node_id {
        true => describe_here(node, &sessions),
        false => {
            match node.links.ask(route.node, DescribeSessions { sessions }.into(), DESCRIBE_TIMEOUT).await {
                Ok(TaskReply::DescribeSessions(details)) => details,
                _ => Vec::new(),
            }
        }
    };
    details.iter().any(|session| session.address.is_some())
}

/// Whether this resource has registered a service.
pub(super) async fn has_registered(node: &NodeContext, session: &FullJid) -> Result<bool, StorageError> {
    let services = Registrations::read(node, &session.to_bare()).await?.services;
    Ok(services.iter().any(|it| it.registration.resource.as_deref() == Some(session.resource().as_str())))
}

/// What operators see of a registration. Its node and its options are secrets.
#[derive(Debug)]
pub struct PushState {
    /// Its id within the account.
    pub id: PushServiceId,
    /// The credentials that it depends on.
    pub origin: PushOrigin,
    /// The address of the service.
    pub service: Jid,
    /// The resource that has registered.
    pub resource: Option<String>,
    /// What is owed to the service, if the ledger has it.
    pub record: Option<PushRecord>,
}

/// The registrations of an account.
///
/// # Errors
/// The store has failed.
pub async fn states(node: &NodeContext, account: &BareJid) -> Result<Vec<PushState>, StorageError> {
    let state = |it: Registered| PushState {
        id: it.id,
        origin: it.registration.origin,
        service: it.service.jid,
        resource: it.registration.resource,
        record: it.record,
    };
    Ok(Registrations::read_all(node, account).await?.services.into_iter().map(state).collect())
}

/// Ends the session under which a device has registered before, if that sleeps: nobody will resume it.
pub(super) async fn end_earlier_session(node: Arc<NodeContext>, session: FullJid) {
    if let Some(route) = node.routes.locate(&session)
        && !is_connected(&node, route).await
    {
        end_session(&node, &session, Ending::Administrator, Some("the device has a new session")).await;
    }
}

/// Registrations of one account.
pub(super) struct Registrations {
    pub(super) account: BareJid,
    /// The position of the ledger. An alert that is sent from now on covers all up to here.
    pub(super) position: PushPosition,
    pub(super) services: Vec<Registered>,
    /// The services that the ledger has, but whose registrations are deleted, damaged, revoked or suspended.
    pub(super) lost: Vec<PushServiceId>,
    /// Whether the account is disabled, or its domain is removed.
    is_suspended: bool,
    /// Revoked API keys whose registrations are still stored.
    revoked_keys: Vec<u64>,
}

impl Registrations {
    /// The registrations of `account` that may be notified. It costs two queries, or one for an account without registrations.
    pub(super) async fn read(node: &NodeContext, account: &BareJid) -> Result<Self, StorageError> {
        let mut found = Self::read_all(node, account).await?;
        if found.is_suspended {
            found.lost.extend(found.services.drain(..).map(|it| it.id));
        }
        Ok(found)
    }

    /// Like [`read`](Self::read), but also for a suspended account.
    async fn read_all(node: &NodeContext, account: &BareJid) -> Result<Self, StorageError> {
        let rows = node.storage.list(ListPrivate::of(account, PUSH, MOST)).await?;
        let (has_rows, mut services) = (!rows.is_empty(), Vec::new());
        for (key, row) in rows {
            let (Some(service), Ok(registration)) = (PushService::of_key(&key), Registration::decode(&row))
            else {
                warn!(jid = %account, "a push registration is damaged");
                continue;
            };
            services.push(Registered {
                id: PushServiceId::of(account, &key),
                service,
                registration,
                row,
                record: None,
            });
        }
        let mut status = PushStatus::default();
        if has_rows {
            node.state::<Pushes>().unregistered.forget(account);
            if node.storage.has_push_origins(account) {
                let keys = services.iter().filter_map(|it| it.registration.origin.key).collect();
                status = node.storage.ask(GetPushStatus { user: account.clone(), keys }).await?;
            } else if node.storage.has_push_ledgers() {
                status.ledger = node.storage.ask(GetPushLedger { user: account.clone() }).await?;
            }
        }
        let PushStatus { ledger, is_disabled, revoked_keys } = status;
        let (position, mut records) = ledger.map(|it| (it.position, it.services)).unwrap_or_default();
        services.retain(|it| it.registration.origin.key.is_none_or(|key| !revoked_keys.contains(&key)));
        for registered in &mut services {
            let id = registered.id;
            registered.record = records.extract_if(.., |record| record.service == id).next();
        }
        let lost = records.iter().map(|record| record.service).collect();
        let is_suspended = is_disabled || !node.serves(account.domain().as_str());
        Ok(Registrations { account: account.clone(), position, services, lost, is_suspended, revoked_keys })
    }

    /// Deletes the rows that revoked API keys have left behind, which would count towards `push.registrations`.
    pub(super) async fn delete_revoked(&self, node: &NodeContext) -> Result<(), StorageError> {
        if !self.revoked_keys.is_empty() {
            let selection = PushSelection::OfKeys(self.revoked_keys.clone());
            node.storage.remove_push_registrations(&self.account, selection).await?;
        }
        Ok(())
    }

    /// Removes the services of the devices that are connected, and returns them.
    pub(super) async fn take_connected(&mut self, node: &NodeContext) -> Vec<Registered> {
        let states = join_all(self.services.iter().map(|it| it.is_connected(node, &self.account))).await;
        let mut states = states.into_iter();
        self.services.extract_if(.., |_| states.next() == Some(true)).collect()
    }

    /// The result for a service that needs no notification.
    pub(super) fn unneeded(&self, service: PushServiceId) -> PushResult {
        PushResult { service, through: Some(self.position), outcome: PushOutcome::Done }
    }
}

/// Records results, and brings the ledger up to date with the registrations. Does nothing while a node runs an older release.
pub(super) async fn settle(
    node: &NodeContext,
    account: &BareJid,
    results: Vec<PushResult>,
) -> Result<(), StorageError> {
    match node.storage.has_push_ledgers() {
        true => node.storage.run(SettlePushes { user: account.clone(), results }).await,
        false => Ok(()),
    }
}
