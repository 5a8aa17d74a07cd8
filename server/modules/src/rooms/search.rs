//! Looks up what a room cannot decide from its memory: the message that a stanza retracts, the users that it invites, the
//! recipients who block its sender, and the clients that it evicts.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use futures_util::future::try_join_all;

use althing_engine::auth::deleted_names::last_deletion;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::block_lists;
use althing_engine::routing::components::to_component;
use althing_engine::routing::deliver::Receiver;
use althing_engine::routing::new_accounts::required_accounts;
use althing_engine::session::{eviction, sleepers};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, StanzaCondition};
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchiveQuery, GetAccount, MAX_PAGE, RoomMessage, StorageError};

use super::bot_access::excluded_bots;
use super::mentions::{Addressed, are_accepted};
use super::room::{
    Crowding, Found, Incoming, Retracted, Room, appointees, author_id, invitees, is_imported, retracted_id,
    subscribed_user,
};
use super::{consent, stored};
use crate::archive::corrections::{Version, versions_of};

/// The versions of a message are searched for in this many pages before it and after it. A page covers 2,000 messages, or 500 of
/// the author. The room waits meanwhile.
const MAX_VERSION_PAGES: usize = 5;

/// Maximum number of disconnected candidates whose push registrations are read for one attempt to join.
const MAX_PUSH_LOOKUPS: usize = 16;

/// Looks up what a stanza to the room `jid` names.
pub(super) async fn find(
    node: &Arc<NodeContext>,
    jid: &BareJid,
    room: &Room,
    incoming: &Incoming<'_>,
) -> Result<Found, StorageError> {
    if let Some(crowding) = room.crowding(incoming) {
        let evicted = find_evicted(node, &incoming.sender.jid, crowding).await?;
        return Ok(Found { evicted, ..Found::default() });
    }
    if let Some(user) = subscribed_user(incoming) {
        let mut found = Found { has_account: has_account(node, &user).await?, ..Found::default() };
        if found.has_account && user != incoming.sender.user && room.deserves_search(incoming) {
            found.objections = consent::objections(node, jid, &user, &incoming.sender.jid).await?;
        }
        return Ok(found);
    }

    let blockers = find_blockers(node, room, incoming).await?;
    let id = retracted_id(incoming.stanza);
    let invitees = invitees(incoming.stanza);
    let mut newcomers = appointees(incoming.stanza);
    newcomers.extend(invitees.iter().map(Jid::to_bare));
    if id.is_none() && newcomers.is_empty() || !room.deserves_search(incoming) {
        return Ok(Found { blockers, ..Found::default() });
    }
    let retracted = find_retracted(node, jid, room, incoming).await?;
    let receivers = try_join_all(invitees.iter().map(|to| find_invitee(node, incoming, to))).await?;
    let excluded_bots = excluded_bots(node, jid, newcomers).await?;
    Ok(Found {
        retracted,
        excluded_bots,
        lacks_required_account: lacks_required_account(node, incoming).await?,
        blockers,
        invitees: HashMap::from_iter(invitees.into_iter().zip(receivers)),
        ..Found::default()
    })
}

/// The local recipients of a stanza who block its sender. They cannot check this themselves, because they get the stanza from
/// an address of the room.
async fn find_blockers(
    node: &NodeContext,
    room: &Room,
    incoming: &Incoming<'_>,
) -> Result<Vec<BareJid>, StorageError> {
    let mut relayed = room.relayed_stanzas(incoming);
    relayed.retain(|(user, _)| node.serves(user.domain().as_str()) && *user != incoming.sender.user);
    if relayed.is_empty() {
        return Ok(Vec::new());
    }

    let messages: Vec<_> = relayed
        .iter()
        .map(|(member, message)| Addressed { member, author: incoming.sender.jid.clone(), message })
        .collect();
    let accepted = are_accepted(node, &messages).await?;

    let mut blockers = Vec::new();
    for ((user, _), is_accepted) in relayed.into_iter().zip(accepted) {
        // An invitation across an isolation fails with its own error.
        if !is_accepted && !incoming.stanza.to().is_some_and(|room| node.separates(room, &user)) {
            node.record(Event::stanza(Reason::SenderBlocked, incoming.stanza).to(&user));
            blockers.push(user);
        }
    }
    Ok(blockers)
}

async fn lacks_required_account(node: &NodeContext, incoming: &Incoming<'_>) -> Result<bool, StorageError> {
    for user in required_accounts(incoming.stanza) {
        if node.serves(user.domain().as_str()) && !has_account(node, &user).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Chooses the disconnected clients that give way to the client that is `joining`.
async fn find_evicted(
    node: &Arc<NodeContext>,
    joining: &Jid,
    crowding: Crowding,
) -> Result<Vec<Jid>, StorageError> {
    let locate = |client: &Jid| {
        let jid = client.try_as_full().ok()?;
        Some(Receiver { route: node.routes.locate(jid)?, jid: jid.clone() })
    };
    let holders: Vec<eviction::Holder> =
        crowding.candidates.iter().filter_map(|clients| clients.iter().map(locate).collect()).collect();
    let mut holders = eviction::keep_disconnected(node, holders).await;
    holders.truncate(MAX_PUSH_LOOKUPS);
    if holders.len() < crowding.excess {
        return Ok(Vec::new());
    }
    let Ok(joining) = joining.try_as_full() else { return Ok(Vec::new()) };

    // An evicted phone is woken and joins again. If it could evict another one, the phones would wake each other forever.
    let may_evict_push = !sleepers::can_wake(node, joining).await?;
    let evicted = eviction::choose(node, holders, crowding.excess, may_evict_push).await?;
    Ok(evicted.into_iter().map(|session| session.jid.into()).collect())
}

/// Looks up the message that a stanza retracts.
pub(super) async fn find_retracted(
    node: &NodeContext,
    jid: &BareJid,
    room: &Room,
    incoming: &Incoming<'_>,
) -> Result<Option<Retracted>, StorageError> {
    let Some(id) = retracted_id(incoming.stanza) else { return Ok(None) };
    let Some(message) = find_message(node, jid, incoming, id).await? else { return Ok(None) };
    let mut author_deleted_at = None;
    if let Some(author) = &message.author
        && is_imported(&message)
    {
        author_deleted_at = last_deletion(node, author).await?.map(|deletion| deletion.time);
    }

    let mut retracted = Retracted { message, versions: Vec::new(), author_deleted_at };
    if !retracted.message.archived.retracted && room.may_retract(incoming, &retracted) {
        retracted.versions = find_versions(node, jid, &retracted.message).await?;
    }
    Ok(Some(retracted))
}

fn messages_of(author: &BareJid) -> ArchiveQuery {
    ArchiveQuery { with: Some(author.clone().into()), limit: MAX_PAGE as u32, ..ArchiveQuery::default() }
}

/// The message with the room's stanza id `id`. An author's client may use its own id instead, as XEP-0424 did at first.
async fn find_message(
    node: &NodeContext,
    room: &BareJid,
    incoming: &Incoming<'_>,
    id: &str,
) -> Result<Option<RoomMessage>, StorageError> {
    let mut found = stored::message(node, room, StanzaId::named(id)).await?;
    if found.is_none() && matches!(incoming.stanza.kind(), Kind::Message(_)) {
        let query = ArchiveQuery { backwards: true, ..messages_of(&incoming.sender.user) };
        stored::read_pages(node, room, query, 1, |message| {
            found = Some(Version::in_room(message)).filter(|it| it.is_named(id)).map(|it| it.message);
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .await?;
    }
    Ok(found)
}

/// The corrections of a message, and the message that it corrects.
pub(super) async fn find_versions(
    node: &NodeContext,
    room: &BareJid,
    message: &RoomMessage,
) -> Result<Vec<RoomMessage>, StorageError> {
    let Some(author) = &message.author else { return Ok(Vec::new()) };
    let id = message.archived.id;
    let named = Version::in_room(message.clone());
    let mut wanted = named.replaces.clone();
    let mut messages = vec![named];

    if wanted.is_some() {
        let query = ArchiveQuery { before: vec![id], backwards: true, ..messages_of(author) };
        stored::read_pages(node, room, query, MAX_VERSION_PAGES, |earlier| {
            let earlier = Version::in_room(earlier);
            let next = earlier.trace_original(&mut wanted);
            messages.push(earlier);
            next
        })
        .await?;
        messages.reverse();
    }

    let query = ArchiveQuery { after: vec![id], ..messages_of(author) };
    stored::read_pages(node, room, query, MAX_VERSION_PAGES, |later| {
        messages.push(Version::in_room(later));
        ControlFlow::Continue(())
    })
    .await?;

    // A correction by the next holder of the author's address is no version of the message.
    let holder = author_id(message);
    let versions = versions_of(id, messages).into_iter().filter(|it| it.id != id).map(|it| it.message);
    Ok(versions.filter(|version| author_id(version) == holder).collect())
}

/// The address that gets an invitation to `to`, or the condition of the error for the inviter (XEP-0045 §7.8.2).
async fn find_invitee(
    node: &NodeContext,
    incoming: &Incoming<'_>,
    to: &Jid,
) -> Result<Result<Jid, StanzaCondition>, StorageError> {
    if incoming.stanza.to().is_some_and(|room| node.separates(room, to)) {
        return Ok(Err(StanzaCondition::ItemNotFound));
    }
    if !node.serves(to.domain().as_str()) {
        // Other servers and components know their users themselves.
        let is_reachable = match node.is_remote(to) {
            true => {
                let config = node.config();
                let is_excluded = |room: &Jid| config.is_excluded_from_federation(room.domain().as_str());
                config.federation.permits(to.domain().as_str())
                    && allows(node, &incoming.sender.user, Ability::Federate)
                    && !incoming.stanza.to().is_some_and(is_excluded)
            }
            false => to_component::find(node, &incoming.stanza.with_to(to.clone())).is_some(),
        };
        return Ok(if is_reachable { Ok(to.clone()) } else { Err(StanzaCondition::RemoteServerNotFound) });
    }

    // The server's block lists would take the invitation for a message of the room.
    let direct = incoming.stanza.with_to(to.clone());
    if block_lists::is_from_listed_sender(node, &direct)
        && block_lists::refusal(node, &direct).await.is_some()
    {
        return Ok(Err(StanzaCondition::PolicyViolation));
    }

    if to.try_as_full().is_ok_and(|client| node.routes.locate(client).is_some()) {
        return Ok(Ok(to.clone()));
    }
    // The account gets an invitation for a client that is not there, which the router would return to the room.
    let user = to.to_bare();
    let mut has_session = false;
    // An anonymous user has a session, but no account.
    node.routes.visit_account(&user, &mut |_, _| has_session = true);
    let exists = has_session || has_account(node, &user).await?;
    Ok(if exists { Ok(user.into()) } else { Err(StanzaCondition::ItemNotFound) })
}

/// Whether `user` has an account on this server.
pub(super) async fn has_account(node: &NodeContext, user: &BareJid) -> Result<bool, StorageError> {
    Ok(user.node().is_some() && node.storage.ask(GetAccount { user: user.clone() }).await?.is_some())
}
