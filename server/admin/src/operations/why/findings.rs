//! The parts of an account's current state that would explain a missing message. A normal state has no finding.

use althing_base::rules::delivery_rules::top_priority;
use althing_cluster::routes::Route;
use althing_cluster::task::DeviceState;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::messages::stored_messages;
use althing_engine::session::reception;
use althing_proto::jid::BareJid;
use althing_proto::privacy::{Kinds, Lists};
use althing_proto::time::Timestamp;
use althing_storage::{CheckPeer, InboxEntry, InboxQuota, ListInbox, LoadPrivacy, MAX_PAGE, WhichList};

use super::timeline::describe_time;
use crate::operations::prelude::*;
use crate::operations::users::{GetDelivery, GetUser, User, UserDelivery};

/// Maximum number of pages of the inbox that are searched for a peer's messages.
const MAX_INBOX_PAGES: usize = 20;

/// From this share of its quota, an inbox is reported as nearly full.
const FULL_PERCENT: u64 = 90;

/// Something that is true now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhyFinding {
    /// Its name, such as `disabled` or `no_sessions`. Later releases add names.
    pub finding: String,
    /// The same as a sentence.
    pub text: String,
}

pub(super) fn finding(name: &str, text: impl Into<String>) -> WhyFinding {
    WhyFinding { finding: name.to_owned(), text: text.into() }
}

pub(super) fn no_account() -> WhyFinding {
    finding("no_account", "There is no such account. Check the spelling of the address.")
}

pub(super) fn not_local(jid: &BareJid) -> WhyFinding {
    finding(
        "not_local",
        format!("{jid} is not an account or room of this server, so only its records are shown."),
    )
}

/// The findings alone, for the console. They reveal no more than `get_delivery` and its neighbours, so they need no grant.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListFindings {
    /// The address: `name@domain`.
    pub user: String,
}

/// The findings of an account.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WhyFindings {
    /// The most serious comes first.
    pub items: Vec<WhyFinding>,
}

impl Operation for ListFindings {
    type Output = WhyFindings;

    const SPEC: Spec = GetDelivery::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<WhyFindings, Error> {
        let user = call.account(&self.user)?;
        Ok(WhyFindings { items: Box::pin(of_account(call, &user, None)).await? })
    }
}

/// A session of the account.
struct Session {
    resource: String,
    route: Route,
    /// `None` if its node has not answered.
    state: Option<DeviceState>,
}

impl Session {
    fn is_connected(&self) -> bool {
        !matches!(self.state, Some(DeviceState::Detached | DeviceState::Leaving))
    }
}

async fn sessions_of(node: &NodeContext, user: &BareJid) -> Vec<Session> {
    let mut sessions = Vec::new();
    node.routes.visit_account(user, &mut |jid, route| {
        sessions.push(Session { resource: jid.resource().as_str().to_owned(), route: *route, state: None });
    });

    let routes: Vec<Route> = sessions.iter().map(|session| session.route).collect();
    let receptions = reception::check(node, routes).await;
    for session in &mut sessions {
        session.state = receptions.get(&session.route.index).map(|reception| reception.state);
    }
    sessions.sort_by(|one, other| one.resource.cmp(&other.resource));
    sessions
}

/// The findings of an existing account. With `peer`, they also say where that peer's messages are.
pub(super) async fn of_account(
    call: &Call<'_>,
    user: &BareJid,
    peer: Option<&BareJid>,
) -> Result<Vec<WhyFinding>, Error> {
    let node = call.node;
    let account = Box::pin(GetUser { user: user.to_string() }.run(call)).await?;
    let delivery = Box::pin(GetDelivery { user: user.to_string() }.run(call)).await?;
    let lists = node.storage.ask(LoadPrivacy { owner: user.clone(), which: WhichList::Default }).await?;
    let sessions = Box::pin(sessions_of(node, user)).await;

    let mut found = about_access(&account, &sessions);
    if node.config().blocks_account(user) {
        found.push(finding(
            "blocked_account",
            "The account is in auth.blocked_accounts, so no client can log in.",
        ));
    }
    found.extend(about_sessions(&sessions));
    found.extend(about_push(&delivery, &sessions, account.disabled));
    found.extend(about_lists(&lists));
    found.extend(about_quota(&delivery, node.config().offline.quota()));

    match peer {
        Some(peer) => found.extend(Box::pin(about_peer(call, user, peer, &sessions)).await?),
        None => found.extend(about_inbox(&delivery)),
    }
    Ok(found)
}

fn about_access(account: &User, sessions: &[Session]) -> Vec<WhyFinding> {
    let mut found = Vec::new();
    if account.disabled {
        found.push(finding("disabled", "The account is disabled, so no client can log in."));
    }
    for hold in &account.holds {
        if hold.is_suspension() {
            let text = "The account is suspended. Logging in at the identity provider ends the suspension.";
            found.push(finding("suspended", text));
        } else {
            let since = describe_time(hold.since.0);
            found.push(finding(
                "hold",
                format!("It has had a hold ({}) since {since}: {}.", hold.hold, hold.cause),
            ));
        }
    }
    if account.last_login.is_none() && sessions.is_empty() {
        found.push(finding("never_logged_in", "The user has never logged in."));
    }
    found
}

fn about_sessions(sessions: &[Session]) -> Vec<WhyFinding> {
    // RFC 6121 §8.5.2.1.1: only the sessions with the highest priority get messages to the account, and none if it is negative.
    let top = top_priority(sessions.iter().filter_map(|session| session.route.priority));

    let mut found = Vec::new();
    if !sessions.iter().any(Session::is_connected) {
        found.push(finding(
            "no_sessions",
            "No client is connected. New messages wait for the next connection.",
        ));
    } else if top.is_none() {
        let text = "A client is connected, but has sent no presence or a negative priority. It gets only what is sent to its full address.";
        found.push(finding("not_receiving", text));
    }

    found.extend(sessions.iter().filter_map(|session| about_session(session, top)));
    found
}

/// Why one session does not get new messages at once. `top` is the priority of those that do.
fn about_session(session: &Session, top: Option<i8>) -> Option<WhyFinding> {
    let (name, text) = match (session.state, session.route.priority) {
        (None, _) => ("node_silent", "Its node is not responding.".to_owned()),
        (Some(DeviceState::Leaving), _) => return None,
        (Some(DeviceState::Detached), _) => (
            "detached",
            "It has lost its connection. Its messages wait until it resumes the session.".to_owned(),
        ),
        (Some(DeviceState::Silent), _) => {
            ("not_responding", "The connection is open, but the device is not responding.".to_owned())
        }
        (_, None) => {
            ("no_presence", "It has sent no presence, so it gets no messages to the account.".to_owned())
        }
        (_, Some(priority)) if priority < 0 => (
            "negative_priority",
            format!("Its priority is {priority}, so it gets no messages to the account."),
        ),
        (_, Some(priority)) if Some(priority) < top => (
            "lower_priority",
            format!(
                "Its priority is {priority}, so chats go to another device with a higher one. It sees them only if its app \
                 uses carbon copies or the archive."
            ),
        ),
        _ => return None,
    };

    Some(finding(name, format!("{}: {text}", session.resource)))
}

fn about_push(delivery: &UserDelivery, sessions: &[Session], is_disabled: bool) -> Vec<WhyFinding> {
    let mut found = Vec::new();
    let has_push = !is_disabled && delivery.push_enabled && !delivery.push.is_empty();
    if !has_push && !sessions.iter().any(Session::is_connected) {
        let cause = match delivery.push_enabled {
            _ if is_disabled => "",
            true => " No app has registered for them.",
            false => " The server has push.enabled turned off.",
        };
        found.push(finding("no_push", format!("The user will not get push notifications for them.{cause}")));
    }
    if delivery.push.iter().any(|push| push.failing_since.is_some()) {
        found.push(finding(
            "push_failing",
            "Push notifications are failing, so a sleeping phone will not wake up.",
        ));
    }
    found
}

/// Whether the default list has a rule against messages, other than a plain block.
fn denies_messages(lists: &Lists) -> bool {
    let mut rules = lists.list.iter().flat_map(|list| &list.items);
    rules.any(|rule| !rule.allow && rule.kinds.meets(Kinds::MESSAGE) && rule.blocked().is_none())
}

fn about_lists(lists: &Lists) -> Vec<WhyFinding> {
    let mut found = Vec::new();
    if lists.list.as_ref().is_some_and(|list| list.blocked().next().is_some()) {
        found
            .push(finding("blocks", "The user has blocked some addresses. Messages from them are rejected."));
    }
    if denies_messages(lists) {
        let text = "The user's default privacy list denies some or all messages. The user can change it in the app that created it.";
        found.push(finding("privacy_list", text));
    }
    if lists.heads.iter().any(|head| Some(head.number) != lists.default) {
        let text = "The user has a privacy list that an app can activate for its session, and that may deny messages.";
        found.push(finding("other_privacy_lists", text));
    }
    found
}

fn about_quota(delivery: &UserDelivery, quota: InboxQuota) -> Option<WhyFinding> {
    let is_full =
        |used: u64, limit: u64| used > 0 && used.saturating_mul(100) >= limit.saturating_mul(FULL_PERCENT);
    if !is_full(delivery.waiting.into(), quota.messages.into())
        && !is_full(delivery.waiting_bytes, quota.bytes)
    {
        return None;
    }
    let text = format!(
        "The mailbox is full or nearly so: {} of {} messages (offline.messages), {} of {} bytes (offline.bytes). When it is \
         full, new messages are refused until a client fetches these.",
        delivery.waiting, quota.messages, delivery.waiting_bytes, quota.bytes
    );
    Some(finding("quota", text))
}

fn about_inbox(delivery: &UserDelivery) -> Option<WhyFinding> {
    let pending = describe_pending(delivery.waiting as usize, delivery.messages.first()?.time.0);
    Some(finding("pending", format!("Pending: {pending}.")))
}

pub(super) fn describe_pending(count: usize, oldest: Timestamp) -> String {
    match count {
        1 => format!("1 message from {}", describe_time(oldest)),
        _ => format!("{count} messages, the oldest from {}", describe_time(oldest)),
    }
}

/// The blocks between the user and `peer`, and where the messages from `peer` are.
async fn about_peer(
    call: &Call<'_>,
    user: &BareJid,
    peer: &BareJid,
    sessions: &[Session],
) -> Result<Vec<WhyFinding>, Error> {
    let mut found = Vec::new();
    if blocks(call.node, user, peer).await? {
        found.push(finding(
            "blocks_peer",
            format!("The user blocks messages from {peer}, by their block list or default privacy list, and can change that in their app."),
        ));
    }
    // A block is the secret of its user's domain.
    let domain = peer.domain().as_str();
    let may_read_peer = peer.node().is_some() && call.node.serves(domain) && call.caller.has_domain(domain);
    if may_read_peer && blocks(call.node, peer, user).await? {
        found.push(finding("blocked_by_peer", format!("{peer} blocks messages from this user.")));
    }

    let Pending { entries, is_complete } = pending_from(call.node, user, peer).await?;
    if let Some(oldest) = entries.first() {
        let pending = describe_pending(entries.len(), oldest.stamp);
        found.push(finding("pending", format!("Pending from {peer}: {pending}.")));
    }
    if !is_complete {
        let text = format!("Only the oldest {} pending messages were searched.", MAX_INBOX_PAGES * MAX_PAGE);
        found.push(finding("pending_truncated", text));
    }

    found.extend(sessions.iter().filter_map(|session| about_acknowledgements(session, &entries)));
    found.extend(about_absent_devices(call.node, sessions, &entries));
    Ok(found)
}

async fn blocks(node: &NodeContext, owner: &BareJid, peer: &BareJid) -> Result<bool, Error> {
    let policy = node.storage.ask(CheckPeer { owner: owner.clone(), peer: peer.clone().into() }).await?;
    Ok(policy.denied.meets(Kinds::MESSAGE))
}

/// The pending messages from one peer, oldest first.
struct Pending {
    entries: Vec<InboxEntry>,
    /// Whether the whole inbox was searched.
    is_complete: bool,
}

async fn pending_from(node: &NodeContext, user: &BareJid, peer: &BareJid) -> Result<Pending, Error> {
    // Delivery receipts and chat markers have no size.
    let is_wanted = |entry: &InboxEntry| {
        entry.size > 0 && (entry.from.to_bare() == *peer || entry.from.domain().as_str() == peer.as_str())
    };

    let mut entries = Vec::new();
    let mut after = None;
    for _ in 0..MAX_INBOX_PAGES {
        let list = ListInbox { user: user.clone(), device: None, after, limit: MAX_PAGE as u32 };
        let page = node.storage.ask(list).await?;
        let is_last = page.len() < MAX_PAGE;
        after = page.last().map(|entry| entry.seq);
        entries.extend(page.into_iter().filter(is_wanted));
        if is_last {
            return Ok(Pending { entries, is_complete: true });
        }
    }
    Ok(Pending { entries, is_complete: false })
}

/// The peer's messages that a session has not acknowledged, if any.
fn about_acknowledgements(session: &Session, entries: &[InboxEntry]) -> Option<WhyFinding> {
    let resource = &session.resource;
    let is_owed = |entry: &&InboxEntry| entry.sessions.iter().any(|owed| owed.bind == session.route.index);
    let owed: Vec<_> = entries.iter().filter(is_owed).collect();

    let pending = describe_pending(owed.len(), owed.first()?.stamp);
    Some(finding("unacknowledged", format!("{resource}: It has not yet acknowledged {pending}.")))
}

/// The messages that wait for devices without a session (`offline.per_device`). The store knows these devices only by a hash.
fn about_absent_devices(
    node: &NodeContext,
    sessions: &[Session],
    entries: &[InboxEntry],
) -> Option<WhyFinding> {
    let present: Vec<_> =
        sessions.iter().filter_map(|session| stored_messages::device(node, &session.resource)).collect();
    let is_owed = |entry: &&InboxEntry| entry.devices.iter().any(|owed| !present.contains(owed));
    let owed: Vec<_> = entries.iter().filter(is_owed).collect();

    let pending = describe_pending(owed.len(), owed.first()?.stamp);
    Some(finding("device_offline", format!("A device that is offline has not yet received {pending}.")))
}
