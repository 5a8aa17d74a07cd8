//! XEP-0045: Multi-User Chat, with the extensions that clients expect of a room.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | the service: its description, and the list of public rooms |
//! | `host.rs` | the rooms that this node runs |
//! | `actor.rs` | runs one room: takes requests, commits their effects, then publishes them |
//! | `stored.rs` | reads a room, its archive and its vCard from the store, and commits its steps |
//! | `search.rs` | looks up the message that a stanza retracts, and the users that it invites |
//! | `text_searches.rs` | runs full-text searches outside the task of their room |
//! | `read_positions.rs` | stores the read positions for the markers that a room has not archived |
//! | `private_copies.rs` | stores private messages in the accounts of their receivers |
//! | `bot_access.rs` | keeps bots out of encrypted groups and of closed archives |
//! | `bot_copies.rs` | stores the messages that address a bot in its inbox |
//! | `subscriptions.rs` | the subscriptions of users who get messages without joining (MucSub) |
//! | `subscriber_copies.rs` | stores a room's messages in the accounts of its subscribers, and delivers them |
//! | `withheld.rs` | releases the events of joined subscribers who have lost their connection |
//! | `consent.rs` | whether a user accepts a subscription that somebody else requests |
//! | `publisher.rs` | sends the events of a room to the nodes of its occupants |
//! | `foreign.rs` | PURE: turns them into stanzas for users of other servers and of components |
//! | `other_servers.rs` | commits those stanzas to the outboxes, and tells rooms of lost servers |
//! | `mentions.rs` | notifies absent members that a message mentions |
//! | `commands.rs` | the slash commands that plug-ins provide |
//! | `followers.rs` | notifies the absent members of a members-only room of its texts |
//! | `room.rs`, `room/` | PURE: the state and all decisions of a room |
//! | `options.rs` | PURE: the configuration of a room, and its form |
//! | `operator.rs` | lists, inspects and changes rooms for operators |
//! | `ownership.rs` | finds the rooms that have no other owner than one user |
//! | `purge.rs` | removes all messages of one user |
//! | `reported.rs` | looks up reported messages and their authors |
//! | `erasure.rs` | removes one user from all rows of a room |
//! | `export.rs` | PURE: the settings of a room for an export |
//!
//! # How a room works
//!
//! 1. **Placement.** The room's address selects its node by the cluster's placement, which prefers spares. Rooms therefore spread
//!    to a new or restarted node automatically, and an unused room takes no memory.
//! 2. **Requests.** The sender's node numbers the stanzas and retries until a node has handled them. The room stores the last
//!    number from each node.
//! 3. **Steps.** The room processes all queued requests in memory. A single commit then stores the changed settings,
//!    affiliations, occupants and messages, together with the events for the occupants. A step that changes nothing needs no
//!    commit, and `messages.durability` does not apply. A private message is an event too. The recipient's account stores it
//!    before the commit, under the event's stanza id.
//! 4. **Publication.** One task carries the events to each node with occupants. That node knows its own occupants, so the task
//!    contains no address list. Stanzas for remote servers are written to their outboxes in the same commit, so they stay in
//!    order and are not resent after a failover.
//! 5. **Ordering.** Events are numbered, and each session remembers the last number it has applied. It ignores duplicates and
//!    reads missing events from the store, which keeps them for 5 minutes, up to 8 MiB per room.
//! 6. **Failover.** A commit succeeds only if the room still has the revision that it is based on. A node claims a room by
//!    reading it and incrementing the revision, which fences off the previous node. It then republishes the last events and
//!    removes the occupants that have no route.
//!
//! Occupants are stored even though they are short-lived, so each join or presence change is part of a commit. In return, a
//! crash, a restart, a new node and a commit with an unknown outcome are all handled the same way, and roles and visibility
//! survive each of them.

mod actor;
pub mod bot_access;
mod bot_copies;
pub mod commands;
mod consent;
pub mod erasure;
pub mod export;
mod followers;
mod foreign;
mod host;
mod mentions;
pub mod operator;
mod options;
mod other_servers;
pub mod ownership;
mod private_copies;
mod publisher;
pub mod purge;
mod read_positions;
pub(crate) mod reported;
mod room;
mod search;
mod stored;
mod subscriber_copies;
pub mod subscriptions;
mod text_searches;
mod withheld;

use std::sync::Arc;

use futures_util::{StreamExt, stream};

use althing_base::config::Config;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::module::{AccountChange, FollowUp, Reaction};
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, View};
use althing_engine::routing::rooms::backlog::Backlog;
use althing_engine::routing::rooms::listeners::RoomListeners;
use althing_engine::routing::rooms::requests;
use althing_engine::routing::rooms::requests::{LocalRooms, Request, RoomQueues};
use althing_engine::routing::rooms::{ClientRates, is_room};
use althing_engine::routing::servers::reachability::RoomReachability;
use althing_engine::session::state::SessionState;
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::rsm::{self, PageRequest};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::Element;
use althing_storage::{
    LifeCycle, ListPublicRooms, ListRoomsOfUser, PublicRooms, ReadRoomRows, RoomPart, StorageError,
};

use super::room_search::{OLDER_SEARCH, SEARCH};
use super::roster::storage_failed;
use super::{Module, Spec};

pub use host::{submit, supervise};
pub use room::{
    ImportedRoom, MemberChanges, RoomImportError, SubscriberImportError, compare_for_restore, trim_nick,
};

/// The module.
pub(super) const MODULE: Rooms = Rooms;

const SERVICE_NAME: &str = "Chat rooms";

/// How many rooms are refreshed at the same time.
const CONCURRENT_REFRESHES: usize = 32;

pub(super) struct Rooms;

async fn read_settings(node: &NodeContext, room: &BareJid) -> Result<Option<room::Settings>, StorageError> {
    let rows = node.storage.list(ReadRoomRows::new(room, RoomPart::Settings)).await?;
    let settings = rows.first().map(|row| serde_json::from_slice(&row.value)).transpose();
    settings.map_err(|error| StorageError::Corrupt { path: room.as_str().into(), what: error.to_string() })
}

/// The configuration of a room, if it exists.
pub(crate) async fn read_options(
    node: &NodeContext,
    room: &BareJid,
) -> Result<Option<options::Options>, StorageError> {
    Ok(read_settings(node, room).await?.map(|settings| settings.options))
}

/// The name of a room, which may be empty, if its members can read its archive without joining.
pub(crate) async fn name_if_readable(
    node: &NodeContext,
    room: &BareJid,
) -> Result<Option<String>, StorageError> {
    let settings = read_settings(node, room).await?.filter(room::Settings::is_readable_by_members);
    Ok(settings.map(|settings| settings.options.name))
}

/// The configuration in the stored settings of a room; `None` if they cannot be read.
pub(super) fn options_in(settings: &[u8]) -> Option<options::Options> {
    serde_json::from_slice::<room::Settings>(settings).ok().map(|settings| settings.options)
}

impl Module for Rooms {
    fn spec(&self) -> Spec {
        Spec {
            name: "rooms",
            document: "XEP-0045",
            version: "1.35.5",
            title: "Multi-User Chat, with XEP-0313, XEP-0317, XEP-0410, XEP-0421, XEP-0424, XEP-0425 and XEP-0486 in rooms",
        }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            &[
                Interest::iq_get(ns::DISCO_INFO, At::ROOM_SERVICE),
                Interest::iq_get(ns::DISCO_ITEMS, At::ROOM_SERVICE),
                Interest::iq_get(ns::PING, At::ROOM_SERVICE),
                Interest::iq_get(subscriptions::MUCSUB, At::ROOM_SERVICE),
            ]
        }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(RoomQueues::default());
        state.add(RoomListeners::default());
        state.add(ClientRates::default());
        state.add(Backlog::default());
        state.add(host::RunningRooms::default());
        state.add(other_servers::RemoteDomains::default());
        state.add(mentions::NotifiedUsers::default());
        state.add(followers::Rounds::default());
        state.add(LocalRooms(submit));
        state.add(commands::CommandSource::default());
        state.add(RoomReachability(other_servers::report_reachability));
        Ok(())
    }

    /// §6.1.
    fn items(&self, packet: &Packet, view: &View<'_>) -> Vec<Item> {
        if packet.pass != Pass::Server {
            return Vec::new();
        }
        let host = packet.stanza.to();
        let service = host.and_then(|host| view.node.config().rooms_service(host.domain().as_str()));
        let service = service.and_then(|service| BareJid::new(&service).ok());
        service.map(|service| Item::entity(service, Some(SERVICE_NAME))).into_iter().collect()
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let (Some(query), Some(service)) = (packet.stanza.payload(), packet.stanza.to()) else {
            return Outcome::Pass;
        };
        if query.has_ns(subscriptions::MUCSUB) {
            subscriptions::list_for_sender(packet, view.node)
        } else if query.attr("node").is_some() {
            Outcome::refuse(packet, StanzaCondition::ItemNotFound)
        } else if query.has_ns(ns::DISCO_ITEMS) {
            match read_page_request(query, service) {
                Ok(question) => list_rooms(packet, question, view.node),
                Err(error) => Outcome::refuse(packet, error),
            }
        } else {
            let has_archives = view.node.config().settings_of(service.domain().as_str()).archive;
            let info = query.has_ns(ns::DISCO_INFO).then(|| describe_service(has_archives));
            Outcome::reply(packet.stanza.result(info))
        }
    }
}

/// §6.2. It includes the features that apps look for before they create a room.
fn describe_service(has_archives: bool) -> Element {
    let features = [
        ns::DISCO_INFO,
        ns::DISCO_ITEMS,
        ns::PING,
        ns::RSM,
        ns::MUC,
        ns::MUC_STABLE_ID,
        ns::OCCUPANT_ID,
        ns::VCARD,
        SEARCH,
        OLDER_SEARCH,
        subscriptions::MUCSUB,
    ];

    let identities = vec![Identity::new("conference", "text").named(SERVICE_NAME)];
    let archive: &[&str] = if has_archives { &[ns::MAM, ns::LEGACY_MAM] } else { &[] };
    let features = features.into_iter().chain(archive.iter().copied()).map(str::to_owned).collect();
    Info { identities, features, forms: Vec::new() }.to_element(None)
}

fn read_page_request(query: &Element, service: &Jid) -> Result<ListPublicRooms, StanzaError> {
    let page = PageRequest::find(query).map_err(room::bad_request)?;
    if page.index.is_some() {
        // XEP-0059 §2.6.
        return Err(StanzaError::new(
            StanzaCondition::FeatureNotImplemented,
            "paging by index is not supported",
        ));
    }
    let backwards = page.before.is_some();
    let from = page.before.or(page.after).filter(|room| !room.is_empty());
    let from = from.map(|room| BareJid::new(&room)).transpose().map_err(|_| StanzaCondition::ItemNotFound)?;
    let service = service.domain().as_str().to_owned();
    Ok(ListPublicRooms { service, from, backwards, limit: page.max.unwrap_or(u32::MAX) })
}

/// §6.3.
fn list_rooms(packet: &Packet, question: ListPublicRooms, node: &NodeContext) -> Outcome {
    let storage = node.storage.clone();
    let packet = packet.clone();
    Outcome::background(async move {
        let PublicRooms { rooms, count } = match storage.ask(question).await {
            Ok(page) => page,
            Err(error) => return storage_failed(&packet, &error),
        };
        let items: Vec<_> = rooms.iter().map(|(room, name)| Item::entity(room.clone(), Some(name))).collect();
        let mut list = Item::list(None, &items);
        let is_paged = packet.stanza.payload().is_some_and(|query| query.has_child("set", ns::RSM));
        if is_paged || count != Some(items.len() as u64) {
            let ends = items.first().zip(items.last());
            list.append_child(rsm::page(
                ends.map(|(first, last)| (first.jid.as_str(), last.jid.as_str())),
                count,
            ));
        }
        vec![Effect::Route(packet.stanza.result(Some(list)))]
    })
}

/// Refuses presence to `to` if it is for a further room, and the session is in `rooms.joined_per_session` rooms already.
pub(super) fn check_joined_limit(
    node: &NodeContext,
    session: &SessionState,
    to: &Jid,
) -> Result<(), StanzaError> {
    if !is_room(node, to) || session.occupancy(&to.to_bare()).is_some() {
        return Ok(());
    }
    let rooms = session.rooms(|jid| is_room(node, jid));
    let limit = node.config().rooms.joined_per_session;
    if rooms.len() < limit || rooms.contains(&to.to_bare()) {
        return Ok(());
    }
    let text = format!(
        "a client can be in {limit} rooms at most (rooms.joined_per_session): leave another one first"
    );
    Err(StanzaError::new(StanzaCondition::ResourceConstraint, text))
}

/// Whether a room of this server is members-only. `None` if it does not exist, or cannot be read.
pub(super) async fn is_members_only(node: &NodeContext, room: &BareJid) -> Option<bool> {
    Some(stored::settings(node, room).await.ok()??.options.is_members_only)
}

/// Occupancies end with their sessions. The store ends affiliations with the account, which the rooms then have to notice.
pub(crate) fn on_life_cycle<'a>(
    node: &'a Arc<NodeContext>,
    AccountChange { user, change, .. }: AccountChange<'a>,
) -> Reaction<'a> {
    Box::pin(async move {
        match change {
            LifeCycle::Deleted => {
                // Without the list, each room notices the change at its next commit.
                let rooms = node
                    .storage
                    .list(ListRoomsOfUser { user: user.clone(), after: None })
                    .await
                    .unwrap_or_default();
                let node = Arc::clone(node);
                let follow_up: FollowUp = Box::pin(async move { refresh(&node, &rooms).await });
                Ok(Some(follow_up))
            }
            LifeCycle::Disabled
            | LifeCycle::Enabled
            | LifeCycle::PasswordChanged
            | LifeCycle::PasswordReset
            | LifeCycle::DeviceRevoked(_)
            | LifeCycle::CredentialsRevoked
            | LifeCycle::Erased
            | LifeCycle::DomainRemoved => Ok(None),
        }
    })
}

/// Makes these rooms notice a change of their rows.
pub async fn refresh(node: &Arc<NodeContext>, rooms: &[BareJid]) {
    // A room that does not answer reads its rows again anyway.
    let refresh_one = |room| async move { drop(requests::ask(node, room, Request::Refresh).await) };
    stream::iter(rooms).for_each_concurrent(CONCURRENT_REFRESHES, refresh_one).await;
}
