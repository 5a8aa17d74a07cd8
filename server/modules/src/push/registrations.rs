//! Reads the registrations of an account together with what is owed to them, and finds the devices that are connected.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tracing::warn;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{DescribeSessions, SessionDetails, TaskReply};
use althing_engine::core::context::NodeContext;
use althing_engine::session::ending::{Ending, end_session};
use althing_engine::session::overview::describe_here;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_storage::{
    GetInboxSummary, GetPushLedger, GetPushStatus, ListPrivate, PushMark, PushOrigin, PushOutcome,
    PushPosition, PushRecord, PushResult, PushSelection, PushServiceId, PushStatus, RecordPushResults,
    SettlePushes, StorageError,
};

use super::direct::Device;
use super::notify::Pushes;
use super::room_texts::ClientType;
use super::{MOST, PUSH, PushService, Registration};

/// A device counts as absent if the node of its session does not answer in this time.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// One registration.
#[derive(Clone)]
pub(super) struct Registered {
    pub(super) id: PushServiceId,
    pub(super) service: PushService,
    pub(super) registration: Registration,
    /// `None` for an XMPP service.
    pub(super) device: Option<Device>,
    /// The value of its row.
    pub(super) row: Vec<u8>,
    /// `None` if the ledger does not have it yet.
    pub(super) record: Option<PushRecord>,
}

impl Registered {
    /// Whether the ledger has it, with no notification that is owed or has failed.
    pub(super) fn is_settled(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.mark() == PushMark::default())
    }

    /// Whether it is for Web Push. Browsers revoke a subscription whose pushes show nothing, so they get only alerts.
    pub(super) fn is_browser(&self) -> bool {
        self.device.as_ref().is_some_and(|device| device.client_type() == ClientType::Browser)
    }

    /// The session of the resource that has registered.
    pub(super) fn route(&self, node: &NodeContext, account: &BareJid) -> Option<Route> {
        node.routes.locate(&account.with_resource_str(self.registration.resource.as_deref()?).ok()?)
    }
}

/// The state of a session that has a route.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionState {
    Connected,
    /// It waits to be resumed, and asks for its notifications itself.
    Detached,
    /// It ends or leaves its node, and the route has not followed yet.
    Leaving,
}

impl SessionState {
    fn of(details: &SessionDetails) -> Self {
        match (&details.address, details.is_detached) {
            (Some(_), _) => SessionState::Connected,
            (None, true) => SessionState::Detached,
            (None, false) => SessionState::Leaving,
        }
    }
}

/// Sessions of a node that does not respond are left out.
type SessionStates = HashMap<BindIndex, SessionState>;

/// The states of the sessions that have made these registrations. It takes one task for each other node.
async fn find_states(node: &NodeContext, all: &[Registrations]) -> SessionStates {
    let mut owned = HashMap::<NodeId, Vec<BindIndex>>::new();
    for found in all {
        for route in found.services.iter().filter_map(|it| it.route(node, &found.account)) {
            owned.entry(route.node).or_default().push(route.index);
        }
    }
    let asked: Vec<_> = owned.into_iter().map(|(owner, sessions)| describe(node, owner, sessions)).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

async fn describe(node: &NodeContext, owner: NodeId, sessions: Vec<BindIndex>) -> SessionStates {
    let mut states: SessionStates = sessions.iter().map(|index| (*index, SessionState::Leaving)).collect();
    let found = if owner == node.node_id {
        describe_here(node, &sessions)
    } else {
        match node.links.ask(owner, DescribeSessions { sessions }.into(), DESCRIBE_TIMEOUT).await {
            Ok(TaskReply::DescribeSessions(details)) => details,
            _ => return SessionStates::new(),
        }
    };
    states.extend(found.iter().map(|details| (details.owner, SessionState::of(details))));
    states
}

/// Whether this resource has registered a service that can wake it silently.
pub(super) async fn can_be_woken(node: &NodeContext, session: &FullJid) -> Result<bool, StorageError> {
    let services = Registrations::read(node, &session.to_bare()).await?.services;
    let resource = Some(session.resource().as_str());
    Ok(services.iter().any(|it| it.registration.resource.as_deref() == resource && !it.is_browser()))
}

/// What operators see of a registration. Its node and its options are secrets.
#[derive(Debug)]
pub struct PushState {
    /// Its id within the account.
    pub id: PushServiceId,
    /// The credentials that it depends on.
    pub origin: PushOrigin,
    /// The address of the service, or the name of one that the server calls itself.
    pub service: Jid,
    /// The resource that has registered.
    pub resource: Option<String>,
    /// What is owed to the service, if the ledger has it.
    pub record: Option<PushRecord>,
}

impl PushState {
    pub(super) fn of(it: Registered) -> Self {
        PushState {
            id: it.id,
            origin: it.registration.origin,
            service: it.device.and_then(|device| Jid::new(&device.service).ok()).unwrap_or(it.service.jid),
            resource: it.registration.resource,
            record: it.record,
        }
    }
}

/// The registrations of an account.
///
/// # Errors
/// The store has failed.
pub async fn states(node: &NodeContext, account: &BareJid) -> Result<Vec<PushState>, StorageError> {
    let found = Registrations::read(node, account).await?;
    Ok(found.services.into_iter().chain(found.suspended).map(PushState::of).collect())
}

/// Ends the session under which a device has registered before, if that sleeps: nobody will resume it.
pub(super) async fn end_earlier_session(node: Arc<NodeContext>, session: FullJid) {
    if let Some(route) = node.routes.locate(&session)
        && describe(&node, route.node, vec![route.index]).await.get(&route.index)
            != Some(&SessionState::Connected)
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
    /// The registrations, if the account is disabled or its domain is removed.
    suspended: Vec<Registered>,
    /// The number of pending messages.
    pub(super) pending: u32,
    /// Revoked API keys whose registrations are still stored.
    revoked_keys: Vec<u64>,
}

impl Registrations {
    /// The registrations of `account` that may be notified. It costs one request, and another if they depend on API keys.
    pub(super) async fn read(node: &NodeContext, account: &BareJid) -> Result<Self, StorageError> {
        let found = Self::read_each(node, &[account]).await?.pop();
        Ok(found.unwrap_or_else(|| Self::of_rows(account, Vec::new(), 0)))
    }

    /// As [`read`](Self::read), with the same requests for all `accounts`. Those without registrations are left out.
    pub(super) async fn read_each(
        node: &NodeContext,
        accounts: &[&BareJid],
    ) -> Result<Vec<Self>, StorageError> {
        let (storage, mut queries) = (&node.storage, Vec::new());
        for &account in accounts {
            let (mut status, mut ledger) = (Vec::new(), Vec::new());
            if storage.has_push_origins(account) {
                status.push(GetPushStatus { user: account.clone(), keys: Vec::new() });
            } else if storage.has_push_ledgers() {
                ledger.push(GetPushLedger { user: account.clone() });
            }
            let inbox = GetInboxSummary { user: account.clone() };
            queries.push(((ListPrivate::of(account, PUSH, MOST), inbox), (status, ledger)));
        }
        let (mut all, mut with_keys, mut key_queries) = (Vec::new(), Vec::new(), Vec::new());
        let answers = storage.ask(queries).await?;
        for (index, ((page, inbox), (mut status, mut ledger))) in answers.into_iter().enumerate() {
            let account = accounts[index];
            let rows =
                if page.more { storage.list(ListPrivate::of(account, PUSH, MOST)).await? } else { page.rows };
            if rows.is_empty() {
                continue;
            }
            node.state::<Pushes>().unregistered.forget(account);
            let mut found = Self::of_rows(account, rows, inbox.messages);
            let keys: Vec<_> = found.services.iter().filter_map(|it| it.registration.origin.key).collect();
            if keys.is_empty() || status.is_empty() {
                let of_older_release = PushStatus { ledger: ledger.pop().flatten(), ..PushStatus::default() };
                found.set_status(node, status.pop().unwrap_or(of_older_release));
                all.push(found);
            } else {
                key_queries.push(GetPushStatus { user: account.clone(), keys });
                with_keys.push(found);
            }
        }
        if !with_keys.is_empty() {
            let statuses = storage.ask(key_queries).await?;
            for (mut found, status) in with_keys.into_iter().zip(statuses) {
                found.set_status(node, status);
                all.push(found);
            }
        }
        Ok(all)
    }

    /// Decodes registrations. They must not be notified before [`set_status`](Self::set_status) has checked their access.
    fn of_rows(account: &BareJid, rows: Vec<(String, Vec<u8>)>, pending: u32) -> Self {
        let mut services = Vec::new();
        for (key, row) in rows {
            let (Some(service), Ok(registration)) = (PushService::of_key(&key), Registration::decode(&row))
            else {
                warn!(jid = %account, "a push registration is damaged");
                continue;
            };
            services.push(Registered {
                id: PushServiceId::of(account, &key),
                device: Device::of(account, &service, &registration.options),
                service,
                registration,
                row,
                record: None,
            });
        }
        let (position, lost, suspended, revoked_keys) = Default::default();
        Registrations { account: account.clone(), position, services, lost, suspended, pending, revoked_keys }
    }

    fn set_status(
        &mut self,
        node: &NodeContext,
        PushStatus { ledger, is_disabled, revoked_keys }: PushStatus,
    ) {
        let (position, mut records) = ledger.map(|it| (it.position, it.services)).unwrap_or_default();
        self.services.retain(|it| it.registration.origin.key.is_none_or(|key| !revoked_keys.contains(&key)));
        for registered in &mut self.services {
            let id = registered.id;
            registered.record = records.extract_if(.., |record| record.service == id).next();
        }
        if is_disabled || !node.serves(self.account.domain().as_str()) {
            self.suspended = std::mem::take(&mut self.services);
        }
        self.lost =
            records.iter().map(|it| it.service).chain(self.suspended.iter().map(|it| it.id)).collect();
        (self.position, self.revoked_keys) = (position, revoked_keys);
    }

    /// Deletes the rows that revoked API keys have left behind, which would count towards `push.registrations`.
    pub(super) async fn delete_revoked(&self, node: &NodeContext) -> Result<(), StorageError> {
        if !self.revoked_keys.is_empty() {
            let selection = PushSelection::OfKeys(self.revoked_keys.clone());
            node.storage.remove_push_registrations(&self.account, selection).await?;
        }
        Ok(())
    }

    /// Removes the services of the devices that are connected, and returns them. If such a device loses its connection, its session
    /// asks for a notification of the unacknowledged messages.
    pub(super) async fn take_connected(&mut self, node: &NodeContext) -> Vec<Registered> {
        Self::take_connected_of(node, std::slice::from_mut(self)).await
    }

    /// As [`take_connected`](Self::take_connected), for several accounts.
    pub(super) async fn take_connected_of(node: &NodeContext, all: &mut [Self]) -> Vec<Registered> {
        let states = find_states(node, all).await;
        all.iter_mut().flat_map(|found| found.extract_connected(node, &states)).collect()
    }

    /// Keeps the services that no session will notify. Returns those of connected devices.
    pub(super) async fn keep_absent(&mut self, node: &NodeContext) -> Vec<Registered> {
        let states = find_states(node, std::slice::from_ref(self)).await;
        let connected = self.extract_connected(node, &states);
        let is_leaving = |route: Route| states.get(&route.index) == Some(&SessionState::Leaving);
        self.services.retain(|it| it.route(node, &self.account).is_none_or(is_leaving));
        connected
    }

    fn extract_connected(&mut self, node: &NodeContext, states: &SessionStates) -> Vec<Registered> {
        let is_connected = |route: Route| states.get(&route.index) == Some(&SessionState::Connected);
        self.services.extract_if(.., |it| it.route(node, &self.account).is_some_and(is_connected)).collect()
    }

    /// Moves the selected services to a value of their own.
    pub(super) fn split_off(&mut self, is_selected: impl Fn(&Registered) -> bool) -> Self {
        let services = self.services.extract_if(.., |it| is_selected(it)).collect();
        Registrations {
            services,
            position: self.position,
            ..Self::of_rows(&self.account, Vec::new(), self.pending)
        }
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
    let change = SettlePushes { user: account.clone(), results };
    if node.storage.has_push_buckets() {
        node.storage.run(RecordPushResults(change)).await
    } else if node.storage.has_push_ledgers() {
        node.storage.run(change).await
    } else {
        Ok(())
    }
}

/// As [`settle`], in the node's next commit. If the node fails before, a notification is sent twice.
pub(super) async fn settle_unhurried(
    node: &NodeContext,
    account: &BareJid,
    results: Vec<PushResult>,
) -> Result<(), StorageError> {
    if !node.storage.has_push_buckets() {
        return settle(node, account, results).await;
    }
    node.storage.run_unhurried(RecordPushResults(SettlePushes { user: account.clone(), results })).await
}
