//! Delivers notifications to the administrators and to `health.notify_url`, and sends the heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use althing_base::config::Hidden;
use althing_cluster::backoff::Backoff;
use althing_cluster::routes::BindIndex;
use althing_engine::auth::policy::report_readers;
use althing_engine::core::context::NodeContext;
use althing_engine::core::directory_admins::DirectoryAdmins;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::routing::deliver::{Receiver, deliver};
use althing_engine::routing::messages::submission::{SendError, Submission, submit};
use althing_engine::session::overview::find_detached;
use althing_proto::jid::{self, BareJid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_services::conditions::{self, Condition, SENDER_RESOURCE, Severity, Topic};
use althing_storage::{GetAccountStatus, SendKey, StorageError};

use super::endpoint::request;
use super::exchange::state;
use super::format::{Format, Message};
use super::ledger::{Notification, Recipient};

/// Interval between two checks for pending notifications.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(20));
/// After this time without a commit, a chat message bypasses the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);
/// Interval between two checks that a notification would reach anybody.
const RECIPIENT_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Limits the recipients if a directory's `admin_group` is huge.
const MAX_DIRECTORY_ADMINS: usize = 50;
const NOTIFY_KEY: &str = "health.notify_url";
const HEARTBEAT_KEY: &str = "health.heartbeat_url";
const TEST_TEXT: &str = "TEST: Health notifications will arrive here. No action is needed.";

/// The sessions of one administrator that already have the pending notification, each with its id.
type Reached = BTreeSet<(BindIndex, StanzaId)>;

/// The administrators of the whole server. Those of a single domain get no notifications.
fn administrators(node: &NodeContext) -> BTreeSet<String> {
    let of_directories = node.state::<DirectoryAdmins>().all();
    let mut admins: BTreeSet<String> = node.config().xmpp.admins.iter().cloned().collect();
    admins.extend(of_directories.iter().take(MAX_DIRECTORY_ADMINS).map(|admin| admin.as_str().to_owned()));
    admins
}

/// The recipients of a new change.
pub(super) fn recipients(node: &NodeContext) -> BTreeSet<Recipient> {
    let url = node.config().health.notify_url.is_some().then_some(Recipient::Url);
    administrators(node).into_iter().map(Recipient::Admin).chain(url).collect()
}

/// Lists a notice while a notification would reach nobody, or else for each administrator or report reader without an account.
/// Never returns.
pub(super) async fn watch_recipients(node: &NodeContext) {
    const SUBJECT: &str = "recipients";
    let round = async || {
        if !node.lease.holds() {
            return Ok(Next::NotReady);
        }
        let summary = "Nobody is notified of problems: no administrator has an enabled account.";
        let fix = "Create or enable an account in xmpp.admins, or set health.notify_url.";
        let notice = Condition::new(Topic::Notification, Severity::Notice, summary, fix).about(SUBJECT);
        let is_heard = has_recipient(node).await?;
        let missing = if is_heard { missing_accounts(node).await? } else { Vec::new() };
        conditions::set_part(node, Topic::Configuration, "admins", missing);
        let found = if is_heard { Vec::new() } else { vec![notice] };
        conditions::set_part(node, Topic::Notification, SUBJECT, found);
        Ok(Next::Interval)
    };
    Job::new("health_recipients", RECIPIENT_CHECK_INTERVAL, Scope::EveryNode).run(node, round).await;
}

async fn missing_accounts(node: &NodeContext) -> Result<Vec<Condition>, StorageError> {
    // A directory provides a missing account at the first login.
    if node.config().sources.has_lookups() {
        return Ok(Vec::new());
    }
    let notice = |jid: BareJid| {
        let summary = format!("The administrator {jid} has no account, and cannot log in.");
        let fix = format!("Run `althing user add {jid}`, or correct xmpp.admins and run `althing reload`.");
        Condition::new(Topic::Configuration, Severity::Notice, summary, fix).about(format!("admin:{jid}"))
    };
    let mut notices: Vec<_> = crate::admins::missing(node).await?.into_iter().map(notice).collect();
    for jid in report_readers(node).into_iter().filter(|reader| !node.is_admin(reader)) {
        if node.storage.ask(GetAccountStatus { user: jid.clone() }).await?.is_none() {
            let summary = format!("{jid} in contact.abuse has no account, and cannot receive abuse reports.");
            let fix =
                format!("Run `althing user add {jid}`, or correct contact.abuse and run `althing reload`.");
            let notice = Condition::new(Topic::Configuration, Severity::Notice, summary, fix);
            notices.push(notice.about(format!("abuse:{jid}")));
        }
    }
    Ok(notices)
}

async fn has_recipient(node: &NodeContext) -> Result<bool, StorageError> {
    if node.config().health.notify_url.is_some() {
        return Ok(true);
    }
    for admin in administrators(node) {
        let Ok(user) = BareJid::new(&admin) else { continue };
        let status = node.storage.ask(GetAccountStatus { user }).await?;
        // A directory provides a missing account when the first message arrives.
        if status.map_or(node.config().sources.has_lookups(), |status| status.disabled.is_none()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The notification that this node should send to `recipient` now.
fn pending(node: &NodeContext, recipient: Recipient) -> Option<Notification> {
    let own = state(node);
    if own.is_notifier { own.ledger.pending(recipient) } else { None }
}

/// Sends the chat messages. Never returns.
pub(super) async fn send_chats(node: &Arc<NodeContext>) {
    let mut backoff = RETRY_DELAYS;
    let mut admins = BTreeMap::<String, Reached>::new();
    loop {
        let current = administrators(node);
        admins.retain(|admin, _| current.contains(admin));
        for admin in current {
            admins.entry(admin).or_default();
        }

        let results =
            join_all(admins.iter_mut().map(|(admin, reached)| send_chat(node, admin, reached))).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            debug!(%error, "a health notification has not reached an administrator; it will be retried");
            sleep(backoff.next_delay()).await;
        } else {
            backoff.reset();
            althing_cluster::tick::wait(CHECK_INTERVAL).await;
        }
    }
}

/// Sends the pending notification of `admin`, if there is one.
async fn send_chat(node: &Arc<NodeContext>, admin: &str, reached: &mut Reached) -> anyhow::Result<()> {
    let Some(notification) = pending(node, Recipient::Admin(admin.to_owned())) else { return Ok(()) };
    if let Err(error) = send_text(node, admin, notification.id(), &notification.text(), reached).await {
        if !matches!(
            error.downcast_ref::<SendError>(),
            Some(SendError::NoAccount(_) | SendError::Disabled(_))
        ) {
            return Err(error);
        }
        warn!(%error, "an administrator cannot receive health notifications");
    }
    state(node).ledger.confirm(&notification);
    Ok(())
}

/// Sends a stored message, which also reaches absent devices. If that fails, the current sessions get it directly.
async fn send_text(
    node: &Arc<NodeContext>,
    admin: &str,
    id: StanzaId,
    text: &str,
    reached: &mut Reached,
) -> anyhow::Result<()> {
    if !node.lease.holds() {
        bail!("this node is not serving clients; see `althing health`");
    }

    let account = BareJid::new(admin)?;
    let from = jid::parse(&format!("{}/{SENDER_RESOURCE}", account.domain().as_str()))?;
    let mut message = Element::bare("message", ns::CLIENT);
    message.set(name!("id"), id.to_string());
    message.set(name!("type"), MessageType::Chat.name());
    message.append_child(Element::builder("body", ns::CLIENT).append(text.to_owned()).build());
    let stanza = Stanza::from_parts(
        Kind::Message(MessageType::Chat),
        Some(from),
        Some(account.clone().into()),
        message,
    );

    let key = Some(SendKey { name: id, content: id });
    let submission = Submission { stanza: stanza.clone(), id, application: 0, key, is_delivered: false };
    let stored = timeout(STORE_TIMEOUT, Box::pin(submit(node, submission))).await;
    match stored.unwrap_or(Err(SendError::Unavailable("the store is not responding"))) {
        Ok(_) => Ok(()),
        Err(error @ (SendError::NoAccount(_) | SendError::Disabled(_))) => Err(error.into()),
        Err(error) => {
            let is_received = Box::pin(send_directly(node, &account, &stanza, id, reached)).await;
            if is_received { Ok(()) } else { Err(error.into()) }
        }
    }
}

/// Sends the notification `id` to each session that lacks it, without the store. Returns whether a connected session has it: a
/// disconnected one may never resume.
async fn send_directly(
    node: &Arc<NodeContext>,
    account: &BareJid,
    stanza: &Stanza,
    id: StanzaId,
    reached: &mut Reached,
) -> bool {
    let earlier = std::mem::take(reached);
    let mut routes = Vec::new();
    for session in Receiver::of_account(node, account) {
        let key = (session.route.index, id);
        let copy = stanza.with_to(session.jid.clone());
        if earlier.contains(&key) || deliver(node, &copy, std::slice::from_ref(&session), None).is_ok() {
            reached.insert(key);
            routes.push(session.route);
        }
    }
    find_detached(node, routes).await.len() < reached.len()
}

/// The schedule and the last result of the requests to one URL.
struct Target {
    /// The configuration key.
    key: &'static str,
    /// The URL of the last failure. A corrected one does not inherit its delay.
    failed_url: Option<Hidden>,
    due: Instant,
    backoff: Backoff,
    failure: Option<Condition>,
}

impl Target {
    fn new(key: &'static str) -> Self {
        Target { key, failed_url: None, due: Instant::now(), backoff: RETRY_DELAYS, failure: None }
    }

    /// Sends a request if one is due, and returns whether it was accepted.
    async fn attempt(&mut self, node: &NodeContext, url: &Hidden, message: Option<&Message<'_>>) -> bool {
        if self.failed_url.as_ref().is_some_and(|failed| failed != url) {
            *self = Target::new(self.key);
        }
        if Instant::now() < self.due {
            return false;
        }
        let Err(error) = Box::pin(request(node, url, message)).await else {
            *self = Target::new(self.key);
            return true;
        };
        let summary = format!("Requests to {} are failing: {error}", self.key);
        if self.failure.is_none() {
            warn!(reason = summary.as_str(), "a health request failed; it will be retried");
        }
        let fix = "Check the endpoint, or correct the URL and run `althing reload`.";
        self.failure =
            Some(Condition::new(Topic::Notification, Severity::Warning, summary, fix).about(self.key));
        self.failed_url = Some(url.clone());
        self.due = Instant::now() + self.backoff.next_delay().max(error.delay());
        false
    }
}

/// Posts the notifications and sends the heartbeat. Never returns.
pub(super) async fn send_requests(node: &NodeContext) {
    let mut notify = Target::new(NOTIFY_KEY);
    let mut heartbeat = Target::new(HEARTBEAT_KEY);
    loop {
        althing_cluster::tick::wait(CHECK_INTERVAL).await;
        let config = Arc::clone(&node.config());

        if let Some((url, notification)) =
            config.health.notify_url.as_ref().zip(pending(node, Recipient::Url))
        {
            let message =
                Message::new(&config, notification.id(), &notification.text(), &notification.entries);
            if notify.attempt(node, url, Some(&message)).await {
                state(node).ledger.confirm(&notification);
            }
        } else {
            notify = Target::new(notify.key);
        }

        if let Some(url) = &config.health.heartbeat_url
            && has_heartbeat(node)
        {
            if heartbeat.attempt(node, url, None).await {
                heartbeat.due += HEARTBEAT_INTERVAL;
            }
        } else {
            heartbeat = Target::new(heartbeat.key);
        }

        conditions::set(
            node,
            Topic::Notification,
            notify.failure.iter().chain(&heartbeat.failure).cloned().collect(),
        );
    }
}

/// The heartbeat also stops while no node is serving, because administrators cannot log in to get a chat message then.
fn has_heartbeat(node: &NodeContext) -> bool {
    let own = state(node);
    own.is_notifier && own.is_serving
}

/// The result of a test notification for one destination.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HealthTestResult {
    /// An administrator's address, `health.notify_url` or `health.heartbeat_url`.
    pub destination: String,
    /// The format for `health.notify_url`, such as `json` or `discord`. Null for other destinations.
    pub format: Option<String>,
    /// Whether the destination has accepted the test.
    pub accepted: bool,
    /// The response or the error, as text for an operator.
    pub response: String,
}

/// Sends a test to all destinations concurrently, in the same way as a real notification, but without the ledger.
pub(crate) async fn send_test(node: &Arc<NodeContext>) -> Vec<HealthTestResult> {
    let config = Arc::clone(&node.config());
    let message = Message::new(&config, test_id(node, NOTIFY_KEY), TEST_TEXT, &[]);
    let (chats, notify, heartbeat) = tokio::join!(
        join_all(administrators(node).into_iter().map(|admin| test_chat(node, admin))),
        test_url(node, NOTIFY_KEY, config.health.notify_url.as_ref(), Some(&message)),
        test_url(node, HEARTBEAT_KEY, config.health.heartbeat_url.as_ref(), None),
    );
    chats.into_iter().chain(notify).chain(heartbeat).collect()
}

fn test_id(node: &NodeContext, destination: &str) -> StanzaId {
    let text = format!("{destination} {}", node.now().as_millis());
    StanzaId::derived(b"health test", &[text.as_bytes()])
}

async fn test_chat(node: &Arc<NodeContext>, admin: String) -> HealthTestResult {
    let result = send_text(node, &admin, test_id(node, &admin), TEST_TEXT, &mut Reached::new()).await;
    HealthTestResult {
        destination: admin,
        format: None,
        accepted: result.is_ok(),
        response: result.map_or_else(|error| error.to_string(), |()| "chat message sent".to_owned()),
    }
}

async fn test_url(
    node: &NodeContext,
    key: &str,
    url: Option<&Hidden>,
    message: Option<&Message<'_>>,
) -> Option<HealthTestResult> {
    let url = url?;
    let result = Box::pin(request(node, url, message)).await;
    Some(HealthTestResult {
        destination: key.to_owned(),
        format: message.map(|_| Format::of(url.expose()).name().to_owned()),
        accepted: result.is_ok(),
        response: result.map_or_else(|error| error.to_string(), |status| status.to_string()),
    })
}
