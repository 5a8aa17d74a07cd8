//! Reads the registrations of an account together with what is owed to them, and finds the devices that are connected.

use std::sync::Arc;

use tracing::warn;

use althing_base::config::OidcSource;
use althing_base::rules::push::{Channel, is_in_use};
use althing_cluster::raft::Urgency;
use althing_cluster::routes::Route;
use althing_cluster::task::{DeviceState, Reception, SessionEnding};
use althing_engine::auth::sign_on;
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::{Event, Reason};
use althing_engine::session::ending::end_session;
use althing_engine::session::reception;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::time::Timestamp;
use althing_storage::{
    GetInboxSummary, GetPushStatus, GetSignOn, ListPrivate, ListTokenDevices, PushMark, PushOrigin,
    PushOutcome, PushPosition, PushRecord, PushResult, PushSelection, PushServiceId, PushStatus,
    RecordPushResults, SettlePushes, StorageError, TokenBasis, TokenDevice,
};

use super::direct::Device;
use super::sender::Target;
use super::{MOST, PUSH, PushService, Pushes, Registration};
use crate::pubsub::notify_setting::ClientType;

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
    /// When it was made. `None` for one from an earlier release.
    pub(super) created: Option<Timestamp>,
    /// The session of the resource that has registered. [`Registrations::look`] sets this and the following.
    pub(super) route: Option<Route>,
    /// `None` without a session, or if its node does not respond.
    pub(super) reception: Option<Reception>,
    /// Whether the user is at another device.
    pub(super) is_user_elsewhere: bool,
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

    /// Whether it was made with an ordinary password, or with a token for one. Only call this after `passwords_until`.
    fn is_of_old_password(&self, source: &OidcSource, devices: &[TokenDevice]) -> bool {
        let PushOrigin { device, key } = self.registration.origin;
        let device = devices.iter().find(|it| Some(it.record.agent.id) == device);
        match device.map(|it| TokenBasis::of(it.record.stamp)) {
            Some(basis) => matches!(basis, TokenBasis::Password(_) | TokenBasis::Directory(_)),
            None => key.is_none() && !self.created.is_some_and(|time| source.refuses_passwords(time)),
        }
    }

    pub(super) fn channel(&self) -> Channel {
        match &self.device {
            None => Channel::Xmpp,
            Some(_) if self.is_browser() => Channel::Browser,
            Some(_) => Channel::App,
        }
    }

    pub(super) fn state(&self) -> Option<DeviceState> {
        self.reception.map(|reception| reception.state)
    }

    /// Whether the device is connected and shows signs of life. If that changes, its session asks for a notification of the
    /// unacknowledged messages.
    pub(super) fn is_connected(&self) -> bool {
        self.state() == Some(DeviceState::Connected)
    }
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
        && reception::check(&node, vec![route]).await.values().all(|it| it.state != DeviceState::Connected)
    {
        end_session(&node, &session, SessionEnding::Administrator, Some("the device has a new session"))
            .await;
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
    /// The registrations, if the account is disabled, blocked or suspended, or its domain is removed.
    suspended: Vec<Registered>,
    /// The number of pending messages.
    pub(super) pending: u32,
    /// Revoked API keys whose registrations are still stored.
    revoked_keys: Vec<u64>,
    /// Registrations that have ended with `passwords_until`, and are still stored.
    expired: Vec<PushServiceId>,
}

impl Registrations {
    /// The registrations of `account` that may be notified. It costs one request, and another if they depend on API keys or on
    /// single sign-on.
    pub(super) async fn read(node: &NodeContext, account: &BareJid) -> Result<Self, StorageError> {
        Self::read_with(node, account, Urgency::Now).await
    }

    /// As [`read`](Self::read). An unhurried read may wait for the node's next request to a replica.
    pub(super) async fn read_with(
        node: &NodeContext,
        account: &BareJid,
        urgency: Urgency,
    ) -> Result<Self, StorageError> {
        let found = Self::read_each_with(node, &[account], urgency).await?.pop();
        Ok(found.unwrap_or_else(|| Self::of_rows(account, Vec::new(), 0)))
    }

    /// As [`read`](Self::read), with the same requests for all `accounts`. Those without registrations are left out.
    pub(super) async fn read_each(
        node: &NodeContext,
        accounts: &[&BareJid],
    ) -> Result<Vec<Self>, StorageError> {
        Self::read_each_with(node, accounts, Urgency::Now).await
    }

    async fn read_each_with(
        node: &NodeContext,
        accounts: &[&BareJid],
        urgency: Urgency,
    ) -> Result<Vec<Self>, StorageError> {
        let storage = &node.storage;
        let mut queries = Vec::new();
        for &account in accounts {
            let status = GetPushStatus { user: account.clone(), keys: Vec::new() };
            let inbox = GetInboxSummary { user: account.clone() };
            queries.push(((ListPrivate::of(account, PUSH, MOST), inbox), status));
        }

        let mut all = Vec::new();
        let mut with_keys = Vec::new();
        let mut key_queries = Vec::new();
        let answers = match urgency {
            Urgency::Now => storage.ask(queries).await?,
            Urgency::Unhurried => storage.ask_unhurried(queries).await?,
        };
        for (index, ((page, inbox), status)) in answers.into_iter().enumerate() {
            let account = accounts[index];
            let rows =
                if page.more { storage.list(ListPrivate::of(account, PUSH, MOST)).await? } else { page.rows };
            if rows.is_empty() {
                continue;
            }
            node.state::<Pushes>().unregistered.forget(account);
            let mut found = Self::of_rows(account, rows, inbox.messages);
            let keys: Vec<_> = found.services.iter().filter_map(|it| it.registration.origin.key).collect();
            if keys.is_empty() {
                found.set_status(node, status);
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

        let of_providers = Vec::from_iter(all.iter_mut().filter(|it| sign_on::applies_to(node, &it.account)));
        if !of_providers.is_empty() {
            Box::pin(Self::apply_sign_on(node, of_providers)).await?;
        }
        Ok(all)
    }

    /// Sets aside the registrations of suspended accounts and of expired passwords. Both depend on the configuration, which the store
    /// does not know.
    async fn apply_sign_on(node: &NodeContext, all: Vec<&mut Self>) -> Result<(), StorageError> {
        let mut queries = Vec::new();
        for found in &all {
            let user = &found.account;
            let devices =
                sign_on::refuses_passwords(node, user).then(|| ListTokenDevices { user: user.clone() });
            queries.push((GetSignOn { user: user.clone() }, Vec::from_iter(devices)));
        }
        let answers = node.storage.ask(queries).await?;
        for (found, (state, mut devices)) in all.into_iter().zip(answers) {
            if let Some((devices, source)) =
                devices.pop().flatten().zip(node.config().oidc_of(&found.account))
            {
                let expired = found.services.extract_if(.., |it| it.is_of_old_password(source, &devices));
                found.expired.extend(expired.map(|it| it.id));
                found.lost.extend(&found.expired);
            }
            if state.is_some_and(|state| state.binding.suspension.is_some()) {
                found.lost.extend(found.services.iter().map(|it| it.id));
                found.suspended.append(&mut found.services);
            }
        }
        Ok(())
    }

    /// Decodes registrations. They must not be notified before [`set_status`](Self::set_status) has checked their access.
    fn of_rows(account: &BareJid, rows: Vec<(String, Vec<u8>)>, pending: u32) -> Self {
        let mut services = Vec::new();
        for (key, row) in rows {
            let (Some(service), Ok((registration, created))) =
                (PushService::of_key(&key), Registration::decode_with_time(&row))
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
                created,
                route: None,
                reception: None,
                is_user_elsewhere: false,
            });
        }

        let (position, lost, suspended, revoked_keys, expired) = Default::default();
        let account = account.clone();
        Registrations { account, position, services, lost, suspended, pending, revoked_keys, expired }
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
        let is_blocked = node.config().blocks_account(&self.account);
        if is_disabled || is_blocked || !node.serves(self.account.domain().as_str()) {
            self.suspended = std::mem::take(&mut self.services);
        }
        self.lost =
            records.iter().map(|it| it.service).chain(self.suspended.iter().map(|it| it.id)).collect();
        (self.position, self.revoked_keys) = (position, revoked_keys);
    }

    /// Deletes the rows that revoked API keys and expired passwords have left behind, which would count towards `push.registrations`.
    pub(super) async fn delete_revoked(&self, node: &NodeContext) -> Result<(), StorageError> {
        if !self.revoked_keys.is_empty() {
            let selection = PushSelection::OfKeys(self.revoked_keys.clone());
            node.storage.remove_push_registrations(&self.account, selection).await?;
            node.record(Event::of(Reason::PushUnregistered, &self.account).detail("its API key was revoked"));
        }
        for &id in &self.expired {
            node.storage.remove_push_registrations(&self.account, PushSelection::One(id)).await?;
            node.record(
                Event::of(Reason::PushUnregistered, &self.account)
                    .detail("single sign-on replaced its password"),
            );
        }
        Ok(())
    }

    /// Whether the account has no registration, not even one that may not be notified at the moment.
    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty() && self.lost.is_empty()
    }

    pub(super) fn has_direct_service(&self) -> bool {
        self.services.iter().any(|it| it.device.is_some())
    }

    /// Finds out what the devices are doing.
    pub(super) async fn look(&mut self, node: &NodeContext) {
        Self::look_at_each(node, std::slice::from_mut(self)).await;
    }

    /// As [`look`](Self::look), for several accounts. It takes one task for each other node.
    pub(super) async fn look_at_each(node: &NodeContext, all: &mut [Self]) {
        let routes: Vec<_> = all.iter_mut().map(|found| found.locate(node)).collect();
        let receptions = reception::check(node, routes.concat()).await;
        for (found, routes) in all.iter_mut().zip(routes) {
            for it in &mut found.services {
                let own = it.route.map(|route| route.index);
                let mut others = routes.iter().filter(|route| Some(route.index) != own);
                it.is_user_elsewhere =
                    others.any(|route| receptions.get(&route.index).is_some_and(is_in_use));
                it.reception = own.and_then(|index| receptions.get(&index).copied());
            }
        }
    }

    /// Sets the routes of the devices. Returns the sessions that have to be asked.
    fn locate(&mut self, node: &NodeContext) -> Vec<Route> {
        let wants_all = self.has_direct_service();
        let mut routes = Vec::new();
        node.routes.visit_account(&self.account, &mut |jid, route| {
            let mut is_wanted = wants_all;
            for it in &mut self.services {
                if it.registration.resource.as_deref() == Some(jid.resource().as_str()) {
                    (it.route, is_wanted) = (Some(*route), true);
                }
            }
            routes.extend(is_wanted.then_some(*route));
        });
        routes
    }

    /// The services, each ready to be notified.
    pub(super) fn into_targets(self) -> impl Iterator<Item = Target> {
        let Registrations { account, position, pending, services, .. } = self;
        services.into_iter().map(move |registered| Target {
            account: account.clone(),
            registered,
            position,
            pending,
        })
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

/// Records results, and brings the ledger up to date with the registrations.
pub(super) async fn settle(
    node: &NodeContext,
    account: &BareJid,
    results: Vec<PushResult>,
) -> Result<(), StorageError> {
    node.storage.run(RecordPushResults(SettlePushes { user: account.clone(), results })).await
}

/// As [`settle`], in the node's next commit. If the node fails before, a notification is sent twice.
pub(super) async fn settle_unhurried(
    node: &NodeContext,
    account: &BareJid,
    results: Vec<PushResult>,
) -> Result<(), StorageError> {
    node.storage.run_unhurried(RecordPushResults(SettlePushes { user: account.clone(), results })).await
}
