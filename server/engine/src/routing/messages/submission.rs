//! Sends a message that an application submits in the name of a user, a room or a domain.
//!
//! The message takes the way of a client's, but has no session: the sender's privacy list is read from the store, and the caller
//! gets the result in place of an error stanza. A message that is not stored is delivered after the commit of its record, so it
//! arrives once at most.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use althing_base::metrics::Direction;
use althing_base::rules::delivery_rules::{Rule, is_receipt};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{Stanza, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::server::Pair;
use althing_proto::time::Timestamp;
use althing_storage::{
    CheckPeer, ForgetSends, GetAccountStatus, GetSend, MAX_LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES,
    OwnerOutcome, SendEntry, SendKey, SendRecord, StorageError,
};

use super::stored_messages::{self, Submitter};
use super::turns::Sender;
use super::waiting_messages::rule_for;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry::{self, CopyDirection};
use crate::core::pipeline::{self, Effects, Packet, Pass, View};
use crate::core::screening::FilterVerdict;
use crate::routing::admission::{self, Permit};
use crate::routing::components::to_component;
use crate::routing::deliver::{self, Receiver};
use crate::routing::filters::{self, Entrance};
use crate::routing::messages::waiting_messages;
use crate::routing::new_accounts::{self, Lookup};
use crate::routing::rooms::requests::{self, PostRefusal, Request};
use crate::routing::router::{self, Origin};
use crate::routing::servers::{self, sending};
use crate::routing::slow::Pace;
use crate::routing::{drive, rooms};

/// A message of an application.
#[derive(Debug)]
pub struct Submission {
    /// The message, with both addresses. The caller has checked that the application may use its `from`.
    pub stanza: Stanza,
    /// A random id. The message gets it, unless a room assigns another one.
    pub id: StanzaId,
    /// The application. All its messages share the turns of one sender.
    pub application: u64,
    /// Identifies the request, if it can be repeated.
    pub key: Option<SendKey>,
    /// Whether the receiver is a component that has the message already. The sender's account gets it nevertheless.
    pub is_delivered: bool,
}

/// A message that is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// Its id in the archives (XEP-0359).
    pub id: StanzaId,
    /// When the server accepted it.
    pub stamp: Timestamp,
    /// Whether an earlier request with the same key has sent it.
    pub is_repeated: bool,
}

/// Why a message was not sent.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The sender or the receiver has no account.
    #[error("{0} has no account")]
    NoAccount(BareJid),
    /// The account of the sender or the receiver is disabled.
    #[error("the account {0} is disabled")]
    Disabled(BareJid),
    /// The sender's own list denies the message.
    #[error("the sender has blocked the recipient")]
    Blocked,
    /// The address is that of a domain, a service or an occupant.
    #[error("the recipient is not a user, a room or a component")]
    NoReceiver,
    /// The message is not kept, and no session takes it.
    #[error("the recipient has no session for this message, and it is not stored for later")]
    Offline,
    /// The message is larger than a client's stanza may be, or than the store accepts.
    #[error("the message is too large: its XML exceeds limits.stanza_bytes, or what the store accepts")]
    TooLarge,
    /// The inbox of the receiver or the outbox for its server is full.
    #[error("too many messages are waiting for the recipient")]
    Full,
    /// The configuration or the room does not permit the message.
    #[error("{}", .0.text.as_deref().unwrap_or(.0.condition.name()))]
    Refused(StanzaError),
    /// A rule of `[filters]` refuses or drops the message, or its URL does not answer.
    #[error("a filter has stopped the message: {}", .0.text.as_deref().unwrap_or(.0.condition.name()))]
    Filtered(StanzaError),
    /// The key belongs to another request.
    #[error("this Idempotency-Key was used for another request: use a new one for each message")]
    KeyReused,
    /// The reason passes.
    #[error("{0}")]
    Unavailable(&'static str),
    /// The store has failed. With [`StorageError::Unknown`], the message may be sent.
    #[error(transparent)]
    Store(#[from] StorageError),
}

/// Where a message goes.
enum Destination {
    Account(BareJid, Vec<Receiver>),
    Component(Receiver),
    Server(Pair),
}

/// The result of an earlier request with this key, if any.
///
/// # Errors
/// The key belongs to another request, or the store does not answer.
pub async fn find_sent(node: &NodeContext, key: SendKey) -> Result<Option<Sent>, SendError> {
    node.storage.ask(GetSend { name: key.name }).await?.map(|record| repeated(record, key)).transpose()
}

fn repeated(record: SendRecord, key: SendKey) -> Result<Sent, SendError> {
    match record.key == key {
        true => Ok(Sent { id: record.id, stamp: record.stamp, is_repeated: true }),
        false => Err(SendError::KeyReused),
    }
}

/// The size of the largest message of an application, in bytes of XML: what a client may send, as far as the store accepts it.
/// A lower `limits.stanza_bytes` than [`MAX_MESSAGE_BYTES`] applies only to streams.
pub fn max_message_bytes(node: &NodeContext) -> usize {
    node.config().limits.stanza_bytes.clamp(MAX_MESSAGE_BYTES, MAX_LARGE_MESSAGE_BYTES)
}

/// Sends a message. Returns when it is committed.
///
/// # Errors
/// The reason why it is not sent.
pub async fn submit(node: &Arc<NodeContext>, submission: Submission) -> Result<Sent, SendError> {
    submit_after(node, submission, None).await
}

/// Removes a retracted message from the archives.
pub type Removal<'a> = BoxFuture<'a, Result<(), StorageError>>;

/// As [`submit`], for a retraction (XEP-0424) that the server has composed. `removal` runs after the checks, and before anybody
/// gets the retraction. Moderators need this most after abuse, so neither a disabled account nor the sender's block list stops it.
///
/// # Errors
/// The reason why it is not sent.
pub async fn submit_retraction(
    node: &Arc<NodeContext>,
    submission: Submission,
    removal: Removal<'_>,
) -> Result<Sent, SendError> {
    submit_after(node, submission, Some(removal)).await
}

async fn submit_after(
    node: &Arc<NodeContext>,
    mut submission: Submission,
    removal: Option<Removal<'_>>,
) -> Result<Sent, SendError> {
    let is_retraction = removal.is_some();
    submission.stanza = submission.stanza.without_forgeries(|domain| node.serves(domain));

    let stanza = &submission.stanza;
    let (Some(from), Some(to)) = (stanza.from(), stanza.to()) else { return Err(SendError::NoReceiver) };
    if node.separates(from, to) {
        let condition = althing_proto::stanza::StanzaCondition::NotAllowed;
        return Err(SendError::Refused(StanzaError::new(
            condition,
            "domain isolation separates the sender from the recipient",
        )));
    }
    if stanza.to_standalone().len() > max_message_bytes(node) {
        return Err(SendError::TooLarge);
    }
    if !node.lease.holds() && !node.lease.serving().await {
        return Err(SendError::Unavailable("this node has lost contact with its cluster"));
    }
    match check_parties(node, &submission, from, to).await {
        Ok(Some(sent)) => return Ok(sent),
        Ok(None) => {}
        Err(SendError::Disabled(_) | SendError::Blocked) if is_retraction => {}
        Err(error) => return Err(error),
    }

    let is_for_room = rooms::is_room(node, to);
    if is_for_room && !to.is_bare() {
        return Err(SendError::NoReceiver);
    }
    if is_marker_for_notice(node, stanza, to) {
        // Its only effect is the sender's read position, so a retry is harmless.
        pass_modules(node, stanza).await?;
        return Ok(Sent { id: submission.id, stamp: node.now(), is_repeated: false });
    }
    if !is_for_room {
        // The modules may change the store, so a message that cannot be sent must not reach them.
        find_destination(node, stanza, to)?;
    }

    let from = from.clone();
    let to = to.clone();
    submission.stanza = pass_filters(node, &submission).await?;
    match removal {
        // The archive module would look the message up again, by an id that its client may have reused.
        Some(removal) => removal.await?,
        None => pass_modules(node, &submission.stanza).await?,
    }

    node.metrics.stanza(submission.stanza.kind(), Direction::In);
    match is_for_room {
        true => post(node, &submission, &to.to_bare()).await,
        false => send(node, &submission, &from, &to, is_retraction).await,
    }
}

/// Whether the message is just a marker or receipt for a notice from one of this server's domains.
fn is_marker_for_notice(node: &NodeContext, stanza: &Stanza, to: &Jid) -> bool {
    to.node().is_none() && node.serves(to.domain().as_str()) && is_receipt(stanza.element())
}

/// Returns the message as the operator's filters let it pass. The application is also told if it is dropped.
async fn pass_filters(node: &Arc<NodeContext>, submission: &Submission) -> Result<Stanza, SendError> {
    let Submission { stanza, application, .. } = submission;
    if filters::plugins::interested_in(node, stanza.element()).is_some()
        && let Some(room) = rooms::sender_check::room_of(node, stanza)
        && let Some(error) = rooms::sender_check::refusal(node, &room, stanza, true).await
    {
        return Err(SendError::Refused(error));
    }
    let screening = filters::screen_permitted(node, stanza, Entrance::Application(*application), true);
    if let Some(verdict) = screening.pending() {
        verdict.await;
    }
    match screening.into_verdict() {
        FilterVerdict::Pass => Ok(submission.stanza.clone()),
        FilterVerdict::Rewrite(stanza) => Ok(stanza),
        FilterVerdict::Refuse(error) => Err(SendError::Filtered(error)),
        FilterVerdict::Drop => {
            let condition = althing_proto::stanza::StanzaCondition::PolicyViolation;
            Err(SendError::Filtered(StanzaError::new(condition, "a rule dropped it")))
        }
    }
}

/// Checks the accounts and the sender's privacy list, with one query. Returns the result of an earlier request, if any.
async fn check_parties(
    node: &Arc<NodeContext>,
    Submission { stanza, key, .. }: &Submission,
    from: &Jid,
    to: &Jid,
) -> Result<Option<Sent>, SendError> {
    let account = |jid: &Jid| stored_messages::is_ours(node, jid).then(|| jid.to_bare());
    let sender = account(from);
    let receiver = account(to);
    // An anonymous user has a session, but no account.
    let absent = receiver.clone().filter(|user| node.routes.locate_account(user).is_empty());
    let users: Vec<_> = sender.iter().cloned().chain(absent).collect();
    for user in &users {
        if node.config().sources.has_lookups()
            && new_accounts::provide(node, user).await == Lookup::Unavailable
        {
            return Err(SendError::Unavailable("the account directory is not responding"));
        }
    }

    let statuses = Vec::from_iter(users.iter().map(|user| GetAccountStatus { user: user.clone() }));
    let owner = sender.filter(|sender| Some(sender) != receiver.as_ref());
    let policy = Vec::from_iter(owner.map(|owner| CheckPeer { owner, peer: to.clone() }));
    let record = Vec::from_iter(key.map(|key| GetSend { name: key.name }));
    let (statuses, (policy, record)) = node.storage.ask((statuses, (policy, record))).await?;

    if let Some((record, key)) = record.into_iter().flatten().next().zip(*key) {
        return repeated(record, key).map(Some);
    }
    for (user, status) in users.into_iter().zip(statuses) {
        match status {
            None => return Err(SendError::NoAccount(user)),
            Some(status) if status.disabled.is_some() => return Err(SendError::Disabled(user)),
            Some(_) => {}
        }
    }

    let is_blocked = policy.iter().any(|policy| policy.denied.meets(Kinds::outbound(stanza.kind())));
    if is_blocked { Err(SendError::Blocked) } else { Ok(None) }
}

/// Passes the message through the preprocessors and the filters, on behalf of its sender.
async fn pass_modules(node: &Arc<NodeContext>, stanza: &Stanza) -> Result<(), SendError> {
    let view = || View { node, session: None, now: node.now() };
    let refused = SendError::Unavailable("the message cannot be processed now");
    let packet = Packet::new(stanza.clone(), Pass::Outbound);
    let mut asked = 0;
    loop {
        let mut verdict;
        (asked, verdict) = pipeline::preprocess_from(&node.modules, &packet, &view(), asked);
        if matches!(verdict, pipeline::Verdict::Pass) {
            break;
        }
        while let pipeline::Verdict::Later(later) = verdict {
            verdict = later.await;
        }
        if matches!(verdict, pipeline::Verdict::Block(_)) {
            return Err(refused);
        }
    }
    if pipeline::filter(&node.modules, &Effect::Route(packet.stanza), &view()) {
        Ok(())
    } else {
        Err(refused)
    }
}

fn find_destination(node: &NodeContext, stanza: &Stanza, to: &Jid) -> Result<Destination, SendError> {
    let config = node.config();
    let domain = to.domain().as_str();
    if stored_messages::is_ours(node, to) {
        return Ok(Destination::Account(to.to_bare(), find_sessions(node, stanza, to)?));
    }
    if let Some(connection) = to_component::find(node, stanza) {
        return Ok(Destination::Component(connection));
    }
    if config.components.external.iter().any(|component| component.domain.as_str() == domain) {
        return Err(SendError::Unavailable("the component for this domain is not connected"));
    }
    if config.is_own_domain(domain) {
        return Err(SendError::NoReceiver);
    }
    if !servers::is_active(node) {
        let text = format!("{domain} is not a domain of this server, and federation.enabled is off");
        let condition = althing_proto::stanza::StanzaCondition::NotAllowed;
        return Err(SendError::Refused(StanzaError::new(condition, text)));
    }
    sending::admit(node, stanza).map(Destination::Server).map_err(SendError::Refused)
}

/// The sessions that get a message to an account (RFC 6121 §8.5). None if it waits in the store.
fn find_sessions(node: &NodeContext, stanza: &Stanza, to: &Jid) -> Result<Vec<Receiver>, SendError> {
    let account = to.to_bare();
    let mut sessions = Receiver::of_account(node, &account);
    if sessions.iter().any(|session| session.jid.as_str() == to.as_str()) {
        sessions.retain(|session| session.jid.as_str() == to.as_str());
    } else {
        sessions = match rule_for(stanza, router::reachable(&sessions)) {
            Rule::StoreForLater if waiting_messages::is_stored_offline(node, stanza) => return Ok(Vec::new()),
            rule => router::select_receivers(rule, sessions).ok_or(SendError::Offline)?,
        };
    }
    match node.routing().slow.pace(&account, Instant::now()) {
        Some(Pace::Refuse) => Err(SendError::Full),
        _ => Ok(sessions),
    }
}

/// Commits a message that is not for a room, and has it delivered.
async fn send(
    node: &Arc<NodeContext>,
    submission: &Submission,
    from: &Jid,
    to: &Jid,
    is_retraction: bool,
) -> Result<Sent, SendError> {
    let Submission { stanza, id, application, key, is_delivered } = submission;
    let policy = stored_messages::policy_if_stored(node, stanza);
    let is_stored = policy.is_some();
    let policy = policy.unwrap_or_default();
    let turn = admission::request_turn(node, Some(Sender::Application(*application)), stanza);
    let permit = Permit::acquire(node, turn, Some(from), policy).await.ok_or(StorageError::Closed)?;

    let destination = find_destination(node, stanza, to)?;
    let account = match &destination {
        Destination::Account(account, _) if is_stored => Some(account.clone()),
        _ => None,
    };
    let (reply, committed) = oneshot::channel();
    let cause = althing_storage::current_cause();
    let submitter = Submitter { key: *key, cause, is_retraction, reply: Some(reply) };
    let message = permit.prepare(node, stanza, account, None).with_submitter(*id, submitter);
    let sent = Sent { id: *id, stamp: message.stamp(), is_repeated: false };

    let is_delivered_by_commit = match &destination {
        Destination::Account(_, sessions) if is_stored => {
            message.store(node, sessions, None, Origin::Elsewhere);
            true
        }
        Destination::Server(pair) if sending::is_durable(stanza) => {
            // The caller waits for the commit, so it needs no further pause.
            drop(sending::send_stored(node, pair, message, None, Origin::Elsewhere));
            true
        }
        _ => {
            message.store(node, &[], None, Origin::Elsewhere);
            false
        }
    };

    match (committed.await.unwrap_or(Err(StorageError::Unknown)), *key) {
        (Ok(outcome), Some(key)) if outcome == [OwnerOutcome::Repeated] => {
            return find_sent(node, key).await?.ok_or(StorageError::Unknown.into());
        }
        (Ok(_), _) => {}
        (Err(StorageError::Full { .. }), _) => return Err(SendError::Full),
        (Err(error), _) => return Err(error.into()),
    }

    if !is_delivered_by_commit
        && !is_delivered
        && let Err(error) = deliver_unstored(node, stanza, &destination)
    {
        if let Some(key) = key {
            node.storage
                .run(ForgetSends { sends: vec![SendEntry { stamp: sent.stamp, name: key.name }] })
                .await?;
        }
        return Err(error);
    }
    if !is_stored {
        drive(node, carbon_copies(node, stanza, &from.to_bare(), &destination)).await;
    }
    Ok(sent)
}

fn deliver_unstored(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    destination: &Destination,
) -> Result<(), SendError> {
    let is_accepted = match destination {
        Destination::Account(_, sessions) => deliver::deliver(node, stanza, sessions, None).is_ok(),
        Destination::Component(connection) => {
            deliver::deliver(node, stanza, std::slice::from_ref(connection), None).is_ok()
        }
        Destination::Server(pair) => sending::send_unstored(node, pair, stanza).is_ok(),
    };
    if is_accepted { Ok(()) } else { Err(SendError::Full) }
}

/// The carbon copies (XEP-0280) of a message that is not stored. Sessions copy the others themselves.
fn carbon_copies(
    node: &NodeContext,
    stanza: &Stanza,
    sender: &BareJid,
    destination: &Destination,
) -> Effects {
    let copies =
        |way, account: &BareJid, receivers: &[Receiver]| match message_entry::is_eligible(stanza, way) {
            true => message_entry::copies(&*node.routes, stanza, way, account, |jid, _| {
                receivers.iter().any(|receiver| receiver.jid == *jid)
            }),
            false => Effects::new(),
        };
    let Destination::Account(account, receivers) = destination else {
        return copies(CopyDirection::Sent, sender, &[]);
    };
    let mut effects = copies(CopyDirection::Received, account, receivers);
    if account != sender {
        effects.extend(copies(CopyDirection::Sent, sender, &[]));
    }
    effects
}

/// Has a room commit a message. Its result comes by its record, so each message gets one.
async fn post(node: &Arc<NodeContext>, submission: &Submission, room: &BareJid) -> Result<Sent, SendError> {
    let Submission { stanza, id, key, .. } = submission;
    let key = key.unwrap_or(SendKey { name: *id, content: *id });
    let answer = requests::ask(node, room, Request::Post { stanza: stanza.clone().into(), key }).await;
    let refusal = answer.err().and_then(|text| PostRefusal::decode(&text));
    match (find_sent(node, key).await, refusal) {
        (Ok(Some(sent)), refusal) => {
            Ok(Sent { is_repeated: matches!(refusal, Some(PostRefusal::Repeated)), ..sent })
        }
        (Ok(None), Some(PostRefusal::Error(error))) => Err(SendError::Refused(error)),
        (Ok(None), _) | (Err(SendError::Store(_)), _) => Err(StorageError::Unknown.into()),
        (Err(error), _) => Err(error),
    }
}
