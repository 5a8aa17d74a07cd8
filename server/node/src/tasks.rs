//! The dispatcher: executes the tasks that other nodes send to this one. One `match` has an arm for each row of the table in
//! `cluster/src/task.rs`.
//!
//! Before a task runs, this node must hold its lease, its route table must be at least as new as the sender's was, and the sender
//! must not be declared down. A task acts on the sessions of this node only; it never routes.
//!
//! Tasks run on the thread `tasks`, apart from Raft and leases. It has no actix arbiter. They send messages to the sessions, and
//! spawn whatever has to wait.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tracing::debug;

use althing_admin::cached_tables::TABLES;
use althing_admin::operations::server::check_sign_on;
use althing_admin::{key_sessions, usage};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_base::rules::own_xml;
use althing_base::rules::published_presence::Avatar;
use althing_cluster::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use althing_cluster::routes::{BindIndex, NodeState};
use althing_cluster::task::{
    BroadcastLocal, ClusterTask, DeliverCopy, DeliverStanza, DeliverToAccount, DescribeSession, DrainInbox,
    EndAccount, EndSessionWithReason, FanOutPresence, NotifyMessage, ProbeAccount, PushPrivacyChange,
    PushRosterItem, ReadGroups, ReadPreferences, ReplaceSession, Reply, SessionFound, SessionInfo,
    ShowAvatar, ShowPresence, TaskAudience,
};
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Audience, UserEvent};
use althing_engine::core::message_entry::{CopyDirection, Entry};
use althing_engine::routing::components::balance::lane_named;
use althing_engine::routing::components::to_component;
use althing_engine::routing::messages::{inbox, notifications, stored_messages};
use althing_engine::routing::nodes::{account_events, transit};
use althing_engine::routing::presence::{broadcast, probes};
use althing_engine::routing::rooms::listeners;
use althing_engine::routing::rooms::requests::ATTEMPT_TIMEOUT;
use althing_engine::routing::servers::{room_pace, senders};
use althing_engine::routing::{bounce, deliver, spawn_effects};
use althing_engine::session::handle::{EndReason, Refused, SessionHandle};
use althing_engine::session::reception;
use althing_engine::session::transfer::handoff;
use althing_engine::session::transfer::resume::hand_over;
use althing_engine::session::{busiest, ending, forgetting, node_loss, overview, sleepers};
use althing_modules::{figures_of_node, proxy65, rooms};
use althing_net::bosh::dispatch;
use althing_net::connection::attach;
use althing_net::relay::Relays;
use althing_net::servers::traffic::Traffic;
use althing_net::watch;
use althing_proto::jid::FullJid;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_services::backup::making::CurrentBackup;
use althing_services::retention;
use althing_upload as upload;

use crate::cluster::balance::latest_load;

/// How long a task waits if this node is suspended. This is longer than `close_ms` minus `suspend_ms`, so by then the node has its
/// lease again or has lost it. Presence is not sent again: it must either reach the sessions or find them ended. Together with
/// [`ROUTE_TABLE_TIMEOUT`], it is shorter than the timeout of the links for a task.
const LEASE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a task waits until this node's route table is as new as the sender's was. A node that lags behind for so long has
/// lost its lease by then. If a stanza were refused while the sessions still run, later stanzas could overtake it.
const ROUTE_TABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the answer to `ReplaceSession` waits until the stanzas of the replaced session are delivered or stored. This is
/// shorter than the timeout of the node that waits for the answer (`server/engine/src/session/bind.rs`).
const FLUSH_SENDER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a share of a job waits for a node that is starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a session may take to process earlier events before it is described.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until this node's route table has applied `index`. Returns `false` after a timeout, or if the lease is lost.
async fn catch_up(node: &NodeContext, index: u64) -> bool {
    tokio::select! {
        caught_up = timeout(ROUTE_TABLE_TIMEOUT, node.routes.wait_for(index)) => matches!(caught_up, Ok(true)),
        () = node.lease.lost() => false,
    }
}

/// The store of this node, for nodes that have no copy of it.
#[async_trait]
pub trait StoreServer: Send + Sync {
    /// Answers a query. The query and the answer are in the encoding of the store.
    ///
    /// # Errors
    /// The reason, as text.
    async fn read(&self, query: Bytes) -> Result<Bytes, String>;
}

/// Executes tasks for one node. It is created before the node, because the links need it and the node needs the links.
pub(crate) struct NodeExecutor {
    node: OnceLock<Weak<NodeContext>>,
    store: Option<Arc<dyn StoreServer>>,
}

impl NodeExecutor {
    /// Creates an executor without a node. It refuses all tasks until [`set_node`](Self::set_node) is called.
    pub(crate) fn new(store: Option<Arc<dyn StoreServer>>) -> Arc<Self> {
        Arc::new(NodeExecutor { node: OnceLock::new(), store })
    }

    /// Sets the node for which tasks are executed.
    pub(crate) fn set_node(&self, node: &Arc<NodeContext>) {
        // The executor belongs to one node, so a second call changes nothing.
        let _ = self.node.set(Arc::downgrade(node));
    }

    /// Waits until the task may run, or refuses it.
    async fn admit(
        &self,
        node: &NodeContext,
        source: TaskSource,
        bind: BindIndex,
    ) -> Result<(), TaskRefusal> {
        let own = source.node == node.node_id;
        let index = if own { 0 } else { source.applied.max(bind.log_index()) };

        // Repeat until both conditions hold at the same time: the lease can be lost while the table catches up. If this task were
        // refused then and the next one ran, their order would change.
        loop {
            if node.routes.applied() < index && !catch_up(node, index).await {
                let applied = node.routes.applied();
                return Err(TaskRefusal::Failed(format!("the route table is at {applied}, not at {index}")));
            }
            // When a node is lost, the sessions ask the store for messages of which that node did not notify them. These messages
            // must come before those of senders who already know of the loss.
            if !node.announced_losses().is_all(node)
                && timeout(ROUTE_TABLE_TIMEOUT, node.announced_losses().all(node)).await.is_err()
            {
                return Err(TaskRefusal::Failed("its sessions have not heard of a loss yet".to_owned()));
            }
            if node.lease.holds() {
                break;
            }
            if !matches!(timeout(LEASE_TIMEOUT, node.lease.serving()).await, Ok(true)) {
                return Err(TaskRefusal::Suspended);
            }
        }

        if own {
            return Ok(());
        }
        if node.routes.node_state(source.node) != Some(NodeState::Up(source.incarnation)) {
            return Err(TaskRefusal::StaleSender);
        }
        Ok(())
    }

    fn store(&self) -> Result<&Arc<dyn StoreServer>, TaskRefusal> {
        self.store.as_ref().ok_or_else(|| TaskRefusal::Failed("this node holds no store".to_owned()))
    }
}

impl TaskExecutor for NodeExecutor {
    fn has_unsent_tasks(&self) -> bool {
        let Some(node) = self.node.get().and_then(Weak::upgrade) else { return true };
        let routing = node.routing();
        routing.in_flight.has_unannounced() || !routing.overflow.is_empty()
    }

    althing_engine::async_method!(
        fn execute<'a>(&'a self, source: TaskSource, task: ClusterTask) -> Result<Begun, TaskRefusal> {
            self.begin_task(source, task)
        }
    );
}

impl NodeExecutor {
    /// Waits until the task may run, and runs it until the next one may start.
    fn begin_task(&self, source: TaskSource, task: ClusterTask) -> BoxFuture<'_, Result<Begun, TaskRefusal>> {
        Box::pin(async move {
            let node = self.node.get().and_then(Weak::upgrade).ok_or(TaskRefusal::Suspended)?;
            debug!(stop = "task_executor", task = task.row().label, member = node.links.name(source.node));

            // Health matters most when there is no quorum, and these tasks touch no session.
            if !matches!(task, ClusterTask::ExchangeHealth(_) | ClusterTask::ReadHealthHistory(_)) {
                self.admit(&node, source, bind_of(&task)).await?;
            }
            // The room or session may belong to an added domain.
            let is_for_domain = matches!(task, ClusterTask::AskRoom(_) | ClusterTask::GiveStream(_));
            if is_for_domain && !althing_services::domains::are_known_soon(&node).await {
                return Err(TaskRefusal::Suspended);
            }

            let presence = presence_of(&task);
            let begun = self.run(&node, source, task).await?;
            if source.node == node.node_id {
                return Ok(begun);
            }

            let Some(presence) = presence else { return Ok(begun) };
            match begun {
                Begun::Done(reply) => {
                    notify_if_sender_lost(&node, source, &presence);
                    Ok(Begun::Done(reply))
                }
                Begun::Later(rest) => Ok(Begun::Later(Box::pin(async move {
                    let reply = rest.await?;
                    notify_if_sender_lost(&node, source, &presence);
                    Ok(reply)
                }))),
            }
        })
    }
}

/// If the sending node was declared down in the meantime, the sessions may have heard of its loss before this presence. In this
/// case, they are notified of the loss of these senders again.
fn notify_if_sender_lost(node: &NodeContext, source: TaskSource, presence: &Presences) {
    if node.routes.node_state(source.node) != Some(NodeState::Up(source.incarnation)) {
        let from = |xml: &Bytes| stanza(xml).ok()?.from()?.try_as_full().ok().cloned();
        node_loss::notify_all(node, Lost::new(presence.as_slice().iter().filter_map(from), &node.seen_keys));
    }
}

impl NodeExecutor {
    /// Passes a task to its handler.
    async fn run(
        &self,
        node: &Arc<NodeContext>,
        source: TaskSource,
        task: ClusterTask,
    ) -> Result<Begun, TaskRefusal> {
        Ok(Begun::Done(match task {
            ClusterTask::DeliverStanza(task) => {
                return deliver(node, task, OtherReceivers::Alone, Reply::DeliverStanza).await;
            }
            ClusterTask::DeliverCopy(DeliverCopy { to, owner, xml, number, here }) => {
                let share = OtherReceivers::Copy(
                    node.routing().remote_copies.lock().find_or_add(source, number, here),
                );
                let task = DeliverStanza { to, owner, xml };
                return deliver(node, task, share, Reply::DeliverCopy).await;
            }
            ClusterTask::NotifyMessage(task) => Reply::NotifyMessage(notifications::notify_local_sessions(
                node,
                &Arc::new(entry(node, task)?),
            )),
            ClusterTask::AskRoom(task) => {
                let malformed = |error| TaskRefusal::Malformed(format!("requests to a room: {error}"));
                let handled = rooms::submit(node, wire::decode(&task.requests).map_err(malformed)?);
                // A room waits out a database failover. After this timeout, the sender is already retrying.
                return Ok(Begun::Later(Box::pin(async move {
                    Ok(Reply::AskRoom(timeout(ATTEMPT_TIMEOUT, handled).await.ok().flatten()))
                })));
            }
            ClusterTask::SendToServer(task) => {
                let malformed =
                    |error| TaskRefusal::Malformed(format!("stanzas for another server: {error}"));
                let taken = senders::submit(node, wire::decode(&task.batch).map_err(malformed)?);
                return Ok(Begun::Later(Box::pin(async move { Ok(Reply::SendToServer(taken.await)) })));
            }
            ClusterTask::ReadHistory(_) => {
                let samples = wire::encode(&althing_services::history::of_node(node));
                Reply::ReadHistory(samples.map_err(|error| TaskRefusal::Failed(error.to_string()))?.into())
            }
            ClusterTask::ReadBusiest(task) => {
                let node = Arc::clone(node);
                return Ok(Begun::Later(Box::pin(async move {
                    let report = busiest::report(&node, Duration::from_secs(task.since_s)).await;
                    let report = report.map_err(|error| TaskRefusal::Failed(error.to_string()))?;
                    let encoded =
                        wire::encode(&report).map_err(|error| TaskRefusal::Failed(error.to_string()))?;
                    Ok(Reply::ReadBusiest(encoded.into()))
                })));
            }
            ClusterTask::ReadUsage(_) => {
                let usage = wire::encode(&althing_services::history::usage(node));
                Reply::ReadUsage(usage.map_err(|error| TaskRefusal::Failed(error.to_string()))?.into())
            }
            ClusterTask::ReadObjectives(_) => {
                let last_hour = wire::encode(&althing_services::objectives::of_node(node));
                Reply::ReadObjectives(
                    last_hour.map_err(|error| TaskRefusal::Failed(error.to_string()))?.into(),
                )
            }
            ClusterTask::ExchangeHealth(task) => {
                let reply = althing_admin::health::respond(node, &task);
                Reply::ExchangeHealth(reply.map_err(|error| TaskRefusal::Failed(error.to_string()))?)
            }
            ClusterTask::ReadHealthHistory(_) => {
                let journal = althing_admin::health::encode_journal(node);
                Reply::ReadHealthHistory(journal.map_err(|error| TaskRefusal::Failed(error.to_string()))?)
            }
            ClusterTask::DrainFor(task) => {
                Reply::DrainFor(Box::pin(althing_admin::operations::server::drain_for(node, task)).await)
            }
            ClusterTask::ListServerLinks(_) => {
                let links = wire::encode(&althing_admin::operations::server::NodeLinks::of(node));
                Reply::ListServerLinks(links.map_err(|error| TaskRefusal::Failed(error.to_string()))?.into())
            }
            ClusterTask::CountServerTraffic(_) => Reply::CountServerTraffic(node.state::<Traffic>().list()),
            ClusterTask::PublishRoomEvents(task) => {
                let malformed = |error| TaskRefusal::Malformed(format!("events of a room: {error}"));
                listeners::notify_sessions(node, wire::decode(&task.events).map_err(malformed)?);
                Reply::PublishRoomEvents(())
            }
            ClusterTask::ReadUpload(piece) => {
                let node = Arc::clone(node);
                return Ok(Begun::Later(Box::pin(async move {
                    let read = upload::read_here(&node, &piece).await;
                    read.map(Reply::ReadUpload).map_err(|error| TaskRefusal::Failed(error.to_string()))
                })));
            }
            ClusterTask::CopyUpload(task) => {
                Reply::CopyUpload(upload::copy_here(node, source.node, &task).await)
            }
            ClusterTask::ActivateBytestream(task) => {
                Reply::ActivateBytestream(proxy65::activate_here(node, &task))
            }
            ClusterTask::DeleteUpload(task) => {
                upload::delete_here(node, task.id).await;
                Reply::DeleteUpload(())
            }
            ClusterTask::ReadUploadExpiry(_) => Reply::ReadUploadExpiry(upload::expiry_days_here(node)),
            ClusterTask::FindUploads(task) => Reply::FindUploads(upload::find_here(node, task).await),
            ClusterTask::BeginBackup(task) => Reply::BeginBackup(
                Box::pin(althing_services::backup::source::begin_here(node, task.id)).await,
            ),
            ClusterTask::ReadBackup(task) => {
                Reply::ReadBackup(node.state::<CurrentBackup>().next(task.id).await)
            }
            ClusterTask::EndBackup(task) => {
                node.state::<CurrentBackup>().end(task.id);
                Reply::EndBackup(())
            }
            ClusterTask::FanOutPresence(FanOutPresence { recipients, xml }) => {
                Reply::FanOutPresence(broadcast::to_sessions(node, stanza(&xml)?, &recipients))
            }
            ClusterTask::BroadcastLocal(task) => Reply::BroadcastLocal(broadcast(node, &task)?),
            ClusterTask::ReplaceSession(task) => {
                let node = Arc::clone(node);
                let replaced = async move { Ok(Reply::ReplaceSession(replace(&node, &task).await)) };
                return Ok(Begun::Later(Box::pin(replaced)));
            }
            ClusterTask::EndSession(task) => {
                let error = ending::error(task.ending);
                Reply::EndSession(end(node, &task.jid, task.owner, error).await)
            }
            ClusterTask::EndSessionWithReason(EndSessionWithReason { jid, owner, reason }) => {
                let error = ending::with_reason(reason);
                Reply::EndSessionWithReason(end(node, &jid, owner, error).await)
            }
            ClusterTask::FindDeviceSessions(task) => Reply::FindDeviceSessions(
                Box::pin(althing_engine::auth::devices::sessions_here(node, &task.account)).await,
            ),
            ClusterTask::EndRevokedSession(task) => {
                Reply::EndRevokedSession(end(node, &task.jid, task.owner, ending::revoked()).await)
            }
            ClusterTask::EndTokenSession(task) => {
                let has_token =
                    session(node, &task.jid, task.owner).is_some_and(|it| it.rights.is_of_token());
                Reply::EndTokenSession(
                    has_token
                        && end(node, &task.jid, task.owner, ending::revoked()).await == SessionFound::Done,
                )
            }
            ClusterTask::TakeStream(task) => {
                let to = (source.node, source.incarnation);
                Reply::TakeStream(hand_over(node, to, &task).await)
            }
            ClusterTask::AttachStream(task) => {
                let malformed = |error| TaskRefusal::Malformed(format!("a relayed connection: {error}"));
                let handled = attach::accept_relayed(node, source, task).map_err(malformed)?;
                let reply = async move { Ok(Reply::AttachStream(handled.await.map(|count| count.0))) };
                return Ok(Begun::Later(Box::pin(reply)));
            }
            ClusterTask::RelayBytes(task) => Reply::RelayBytes(node.state::<Relays>().receive(source, &task)),
            ClusterTask::ConfirmRelay(task) => {
                node.state::<Relays>().confirm(source, &task);
                Reply::ConfirmRelay(())
            }
            ClusterTask::EndRelay(task) => {
                node.state::<Relays>().end(source, &task);
                Reply::EndRelay(())
            }
            ClusterTask::ReadClock(_) => Reply::ReadClock(althing_services::clock::reading(node)),
            ClusterTask::ReportLoad(_) => Reply::ReportLoad(latest_load::read(node)),
            ClusterTask::CanTakeSleepers(_) => Reply::CanTakeSleepers(handoff::can_take_sleepers(node).await),
            ClusterTask::GiveStream(task) => Reply::GiveStream(handoff::take(node, task).await),
            ClusterTask::DescribeSession(task) => Reply::DescribeSession(describe(node, &task).await),
            ClusterTask::DescribeSessions(task) => {
                Reply::DescribeSessions(overview::describe_settled(node, &task.sessions).await)
            }
            ClusterTask::PushRosterItem(PushRosterItem { account: owner, item }) => {
                let malformed = |error| TaskRefusal::Malformed(format!("roster item: {error}"));
                let event = UserEvent::Roster(account_events::decode(&item).map_err(malformed)?);
                Reply::PushRosterItem(deliver::notify_account(node, &owner, &event))
            }
            ClusterTask::NodeFigures(_) => Reply::NodeFigures(figures_of_node(node).await),
            ClusterTask::ReadStore(task) => {
                let answer = self.store()?.read(task.query).await;
                Reply::ReadStore(answer.map_err(TaskRefusal::Failed)?)
            }
            ClusterTask::ProbeAccount(ProbeAccount { account, from }) => {
                let event = UserEvent::Probe { from };
                Reply::ProbeAccount(deliver::notify_account(node, &account, &event))
            }
            ClusterTask::FlushServerStreams(task) => {
                let node = Arc::clone(node);
                let pair = althing_proto::stream::server::Pair::of(&task.local, &task.remote);
                return Ok(Begun::Later(Box::pin(async move {
                    althing_engine::routing::servers::incoming::flush_here(&node, &pair).await;
                    Ok(Reply::FlushServerStreams(()))
                })));
            }
            ClusterTask::ReportReachability(task) => {
                althing_engine::routing::servers::reachability::report_here(node, &task);
                Reply::ReportReachability(())
            }
            ClusterTask::CheckAnnouncement(task) => {
                althing_engine::session::announcements::check(node, &task);
                Reply::CheckAnnouncement(())
            }
            ClusterTask::ForwardBoshRequest(task) => {
                dispatch::receive_request(node, source.node, task);
                Reply::ForwardBoshRequest(())
            }
            ClusterTask::AnswerBoshRequest(task) => {
                dispatch::receive_answer(node, task);
                Reply::AnswerBoshRequest(())
            }
            ClusterTask::AbandonBoshRequest(task) => {
                dispatch::receive_abandonment(node, source.node, &task);
                Reply::AbandonBoshRequest(())
            }
            ClusterTask::FindBoshSessions(task) => {
                Reply::FindBoshSessions(overview::find_bosh_here(node, task.sessions))
            }
            ClusterTask::CountReceivedMessages(task) => {
                Reply::CountReceivedMessages(Box::pin(overview::count_received_here(node, task)).await)
            }
            ClusterTask::DescribePresences(task) => {
                Reply::DescribePresences(overview::presences_here(node, &task.sessions))
            }
            ClusterTask::EndKeySessions(_) => {
                let ended = Box::pin(key_sessions::end_here(node)).await;
                Reply::EndKeySessions(ended.map_err(|error| error.to_string()))
            }
            ClusterTask::ReloadBans(_) => {
                let ended = Box::pin(althing_net::bans::reload(node)).await;
                Reply::ReloadBans(ended.map_err(|error| error.to_string()))
            }
            ClusterTask::ReloadDomains(_) => {
                Reply::ReloadDomains(reload_tables(node, &[althing_services::domains::TABLE.name]).await)
            }
            ClusterTask::ReloadPlugins(_) => {
                Reply::ReloadPlugins(reload_tables(node, &[althing_plugins::TABLE.name]).await)
            }
            ClusterTask::DescribePlugins(task) => {
                let reports = althing_plugins::encode_reports(node, task.log_of.as_deref());
                Reply::DescribePlugins(reports.map_err(|error| TaskRefusal::Failed(error.to_string()))?)
            }
            ClusterTask::ReloadWebhooks(_) => {
                althing_services::webhooks::reload_here(node);
                Reply::ReloadWebhooks(())
            }
            ClusterTask::ProbeSessions(task) => {
                Reply::ProbeSessions(probes::answer(node, source.node, &task))
            }
            ClusterTask::CountShown(task) => {
                Reply::CountShown(probes::count_shown(node, &task.sessions, &task.to))
            }
            ClusterTask::CountFetching(task) => {
                Reply::CountFetching(inbox::count_fetching(node, &task.sessions))
            }
            ClusterTask::FindUsed(task) => Reply::FindUsed(usage::used_here(node, &task.sessions)),
            ClusterTask::AnswerIq(task) => {
                node.requests.answered(&stanza(&task.xml)?);
                Reply::AnswerIq(())
            }
            ClusterTask::ShowPresence(task) => Reply::ShowPresence(show(node, task)?),
            ClusterTask::ShowAvatar(ShowAvatar { account, revision, hash }) => {
                let event = UserEvent::Avatar(Avatar { revision, hash });
                Reply::ShowAvatar(deliver::notify_account(node, &account, &event))
            }
            ClusterTask::EndAccount(EndAccount { account }) => {
                Reply::EndAccount(deliver::notify_account(node, &account, &UserEvent::Removed))
            }
            ClusterTask::DrainInbox(DrainInbox { account }) => {
                Reply::DrainInbox(deliver::notify_account(node, &account, &UserEvent::Drain))
            }
            ClusterTask::ReadGroups(ReadGroups { account }) => {
                Reply::ReadGroups(deliver::notify_account(node, &account, &UserEvent::Groups))
            }
            ClusterTask::ReadPreferences(ReadPreferences { account }) => {
                Reply::ReadPreferences(deliver::notify_account(node, &account, &UserEvent::Archive))
            }
            ClusterTask::PushPrivacyChange(PushPrivacyChange { account, change }) => {
                let malformed = |error| TaskRefusal::Malformed(format!("privacy lists: {error}"));
                let event = UserEvent::Privacy(Arc::new(wire::decode(&change).map_err(malformed)?));
                Reply::PushPrivacyChange(deliver::notify_account(node, &account, &event))
            }
            ClusterTask::DeliverToAccount(DeliverToAccount { account, audience, xml }) => {
                let audience = match audience {
                    TaskAudience::Available => Audience::Available,
                    TaskAudience::Interested => Audience::Interested,
                };
                let event = UserEvent::Stanza { stanza: stanza(&xml)?, audience };
                Reply::DeliverToAccount(deliver::notify_account(node, &account, &event))
            }
            ClusterTask::WakeDevices(task) => {
                check_started(node).await?;
                Box::pin(sleepers::wake_devices(node, task)).await.map_err(failed)?;
                Reply::WakeDevices(())
            }
            ClusterTask::ExpireMessages(task) => {
                let share: retention::ExpiryShare = wire::decode(&task.share).map_err(failed)?;
                let swept = Box::pin(retention::expire_share(node, &share)).await.map_err(failed)?;
                Reply::ExpireMessages(wire::encode(&swept).map_err(failed)?.into())
            }
            ClusterTask::ResumeOutboxes(task) => {
                check_started(node).await?;
                let share: senders::OutboxShare = wire::decode(&task.share).map_err(failed)?;
                senders::resume_outboxes(node, &share);
                Reply::ResumeOutboxes(())
            }
            ClusterTask::ReloadTables(task) => {
                let names: Vec<&str> = task.names.iter().map(String::as_str).collect();
                Reply::ReloadTables(reload_tables(node, &names).await)
            }
            ClusterTask::RecallRecords(task) => Reply::RecallRecords(
                althing_admin::operations::why::respond(node, &task.query).map_err(failed)?,
            ),
            ClusterTask::ForgetRecords(task) => {
                forgetting::forget_here(node, &task.account);
                Reply::ForgetRecords(())
            }
            ClusterTask::StartWatching(task) => Reply::StartWatching(watch::start(node, &task)),
            ClusterTask::ReadWatchLines(task) => Reply::ReadWatchLines(watch::read(node, &task)),
            ClusterTask::ReadRelease(_) => Reply::ReadRelease(env!("CARGO_PKG_VERSION").to_owned()),
            ClusterTask::ReportTrialLogin(task) => {
                Reply::ReportTrialLogin(check_sign_on::receive_result(node, &task))
            }
            ClusterTask::CheckReception(task) => {
                Reply::CheckReception(reception::check_here(node, &task.sessions))
            }
        }))
    }
}

async fn reload_tables(node: &Arc<NodeContext>, names: &[&str]) -> Result<(), String> {
    Box::pin(TABLES.reload_named(node, names)).await.map_err(|error| error.to_string())
}

/// A share of a job has the same preconditions as the job.
async fn check_started(node: &NodeContext) -> Result<(), TaskRefusal> {
    timeout(STARTUP_TIMEOUT, crate::background::until_ready(node)).await.map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> TaskRefusal {
    TaskRefusal::Failed(format!("{error:#}"))
}

/// The latest bind that a task refers to. This node's route table must contain it before the task runs.
fn bind_of(task: &ClusterTask) -> BindIndex {
    match task {
        ClusterTask::DeliverStanza(task) => task.owner,
        ClusterTask::DeliverCopy(task) => task.owner,
        ClusterTask::ReplaceSession(task) => task.by,
        ClusterTask::EndSession(task) => task.owner,
        ClusterTask::EndSessionWithReason(task) => task.owner,
        ClusterTask::EndRevokedSession(task) => task.owner,
        ClusterTask::EndTokenSession(task) => task.owner,
        ClusterTask::TakeStream(task) => task.owner,
        ClusterTask::AttachStream(task) => task.owner,
        ClusterTask::GiveStream(task) => task.owner,
        ClusterTask::NotifyMessage(task) => task.owed.iter().copied().max().unwrap_or(BindIndex(0)),
        ClusterTask::CheckReception(task) => task.sessions.iter().copied().max().unwrap_or(BindIndex(0)),
        _ => BindIndex(0),
    }
}

/// Stanzas of a task that may be presence.
enum Presences {
    One(Bytes),
    Many(Vec<Bytes>),
}

impl Presences {
    fn as_slice(&self) -> &[Bytes] {
        match self {
            Presences::One(xml) => std::slice::from_ref(xml),
            Presences::Many(all) => all,
        }
    }
}

/// The stanzas of a task that may be presence, for one session or for several.
fn presence_of(task: &ClusterTask) -> Option<Presences> {
    match task {
        ClusterTask::DeliverStanza(task) => Some(Presences::One(task.xml.clone())),
        ClusterTask::DeliverCopy(task) => Some(Presences::One(task.xml.clone())),
        ClusterTask::FanOutPresence(task) => Some(Presences::One(task.xml.clone())),
        ClusterTask::ShowPresence(task) => Some(Presences::Many(task.presences.clone())),
        _ => None,
    }
}

/// Parses a stanza that another node has sent.
fn stanza(xml: &[u8]) -> Result<Stanza, TaskRefusal> {
    own_xml::read_stanza(xml).ok_or_else(|| TaskRefusal::Malformed("no stanza".to_owned()))
}

/// The message of which another node notifies this one.
fn entry(node: &NodeContext, task: NotifyMessage) -> Result<Entry, TaskRefusal> {
    let NotifyMessage { account, number, id, sent, is_pending, owed, xml } = task;
    let message = if xml.is_empty() { None } else { Some(stanza(&xml)?) };
    let way = if sent { CopyDirection::Sent } else { CopyDirection::Received };
    // If the message was old, the other node has added a `<delay/>`.
    let stamp = node.now();
    Ok(Entry { account, number: (number > 0).then_some(number), id, stamp, way, message, owed, is_pending })
}

/// The session of this node with this address and this bind index.
fn session(node: &NodeContext, jid: &FullJid, owner: BindIndex) -> Option<Arc<SessionHandle>> {
    node.sessions.get(owner).filter(|session| session.jid == *jid)
}

async fn deliver(
    node: &Arc<NodeContext>,
    task: DeliverStanza,
    share: OtherReceivers,
    reply: fn(SessionFound) -> Reply,
) -> Result<Begun, TaskRefusal> {
    let stanza = stanza(&task.xml)?;
    if lane_named(&task.to).is_some() {
        return Ok(Begun::Done(reply(to_component::deliver_task(node, &task, &stanza).await)));
    }

    if let Some(session) = node.sessions.get(task.owner) {
        let is_paced = room_pace::is_paced(node, &stanza);
        let found = deliver_to_session(node, Some(&session), &task, stanza, share);
        if is_paced
            && matches!(found, SessionFound::Done | SessionFound::Slowly)
            && let Some(pause) = room_pace::pause_before_answer(node, session)
        {
            return Ok(Begun::Later(Box::pin(async move {
                pause.await;
                Ok(reply(found))
            })));
        }
        return Ok(Begun::Done(reply(found)));
    }

    // If the session is about to start here, the stanza waits for it. If it were refused, later stanzas could overtake it.
    let own = Arc::clone(node);
    let to = task.to.clone();
    let owner = task.owner;
    let (answer, answered) = tokio::sync::oneshot::channel();
    let action = move |session: Option<&Arc<SessionHandle>>| {
        // The task may have been cancelled.
        let _ = answer.send(deliver_to_session(&own, session, &task, stanza, share));
    };
    deliver::when_started(node, to, owner, Box::new(action));
    Ok(Begun::Later(Box::pin(async move {
        answered.await.map(reply).map_err(|_| TaskRefusal::Failed("the node is stopping".to_owned()))
    })))
}

/// Delivers a stanza to its session, if the session is on this node.
fn deliver_to_session(
    node: &Arc<NodeContext>,
    session: Option<&Arc<SessionHandle>>,
    task: &DeliverStanza,
    stanza: Stanza,
    share: OtherReceivers,
) -> SessionFound {
    let result = match session.filter(|session| session.jid == task.to) {
        Some(session) => deliver::deliver_to(node, session, stanza.clone(), share.clone()),
        None => Err(Refused::Gone),
    };

    if result.is_err()
        && !matches!(stanza.kind(), Kind::Presence(_))
        && matches!(&share, OtherReceivers::Copy(copies) if copies.record_failure())
    {
        // This was the last copy of the stanza. The sender was told that other copies were delivered, but their sessions have
        // ended without processing them. So this node has to route the stanza again or return an error.
        match result {
            Err(Refused::Full) => spawn_effects(node, bounce::congested(node, &stanza)),
            _ => transit::take_back(node, &task.to, task.owner, stanza, OtherReceivers::Alone),
        }
        return SessionFound::Done;
    }

    match (result, session) {
        (Ok(()), Some(session)) if session.pressure().is_congested() => SessionFound::Slowly,
        (Ok(()), _) => SessionFound::Done,
        // The sender's node looks up the route again, and keeps the order of its stanzas.
        (Err(Refused::Ending | Refused::Gone), _) => no_session(node),
        (Err(Refused::Full), _) => SessionFound::Congested,
    }
}

fn no_session(node: &NodeContext) -> SessionFound {
    SessionFound::NoSession { applied: node.routes.applied() }
}

/// Shows the presence of contacts to a session.
fn show(node: &Arc<NodeContext>, task: ShowPresence) -> Result<u64, TaskRefusal> {
    let ShowPresence { to, owner, presences } = task;
    let Some(session) = session(node, &to, owner) else { return Ok(0) };
    let presences: Result<Vec<Stanza>, _> =
        presences.iter().map(|xml| stanza(xml).map(|presence| presence.with_to(to.clone()))).collect();
    Ok(probes::shown(node, &session, presences?))
}

/// Delivers a stanza to the sessions of the domain that it is from. It does not concern users of other domains.
fn broadcast(node: &Arc<NodeContext>, task: &BroadcastLocal) -> Result<u64, TaskRefusal> {
    let stanza = stanza(&task.xml)?;
    let domain = stanza.from().map(|from| from.domain());
    let sessions = node.sessions.all();
    let met = sessions.iter().filter(|session| {
        if Some(session.jid.domain()) != domain {
            return false;
        }
        let copy = stanza.with_to(session.jid.clone());
        deliver::deliver_to(node, session, copy, OtherReceivers::Broadcast).is_ok()
    });
    Ok(met.count() as u64)
}

/// Ends a session and answers after its end, so that even its unavailable presence arrives before the first presence of the new
/// session.
async fn replace(node: &NodeContext, task: &ReplaceSession) -> SessionFound {
    let session = session(node, &task.jid, task.owner);
    if let Some(session) = &session {
        session.end(EndReason::Error(StreamCondition::Conflict.into())).await;
    }
    // The other stanzas of the old session must arrive before those of the new session too.
    stored_messages::flush_sender(node, &task.jid, FLUSH_SENDER_TIMEOUT).await;
    session.map_or_else(|| no_session(node), |_| SessionFound::Done)
}

async fn end(node: &NodeContext, jid: &FullJid, owner: BindIndex, error: StreamError) -> SessionFound {
    let Some(session) = session(node, jid, owner) else { return no_session(node) };
    session.end(EndReason::Error(error)).await;
    SessionFound::Done
}

/// Describes a session after it has processed earlier events, because the caller may wait for their effect.
async fn describe(node: &NodeContext, task: &DescribeSession) -> Option<SessionInfo> {
    let route = node.routes.locate(&task.jid)?;
    let session = session(node, &task.jid, route.index)?;
    // After a timeout, the session is described anyway.
    let _ = timeout(DESCRIBE_TIMEOUT, session.caught_up()).await;
    Some(SessionInfo {
        owner: session.index,
        since: session.since,
        priority: route.priority,
        address: session.client().map(|client| client.address.to_string()),
        waiting: session.pressure().waiting() as u64,
    })
}

#[cfg(test)]
mod tests;
