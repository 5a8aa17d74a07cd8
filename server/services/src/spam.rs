//! Removes what an address or a domain has sent. Like an [erasure](crate::erasure), this is a sequence of bounded steps that can be
//! repeated on any node, and the caller keeps the [`Position`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_modules::rooms::operator::RoomError;
use althing_modules::rooms::purge::{self, Purge};
use althing_modules::roster::contacts::{pending_requests, withdraw_requests};
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{FindArchivedFrom, FindWaitingFrom, ListAccounts, ListRooms, StorageError, Traces};

use crate::erasure::{retract_messages, without_archived};

/// A call begins no further step after this time.
const WORK_TIME: Duration = Duration::from_secs(2);

/// Number of accounts whose subscription requests one step examines.
const ACCOUNTS_PER_STEP: usize = 100;

/// Where a purge continues, in the order of its stages. What users would get at their next login comes first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// Pending messages, after this key.
    Inboxes(Bytes),
    /// Subscription requests.
    Requests {
        /// The local domain that is being searched. Domains are searched in alphabetical order.
        domain: String,
        /// Its last account that is done.
        after: Option<BareJid>,
    },
    /// Archived messages, after this key.
    Archives(Bytes),
    /// Messages in rooms.
    Rooms {
        /// The last room that is done.
        after: Option<BareJid>,
        /// The room that is begun, and its oldest examined message.
        begun: Option<(BareJid, StanzaId)>,
    },
}

impl Default for Position {
    fn default() -> Self {
        Position::Inboxes(Bytes::new())
    }
}

impl Position {
    /// The name of the stage, for a person.
    pub fn stage(&self) -> &'static str {
        match self {
            Position::Inboxes(_) => "pending messages",
            Position::Requests { .. } => "subscription requests",
            Position::Archives(_) => "archives",
            Position::Rooms { .. } => "rooms",
        }
    }
}

/// The numbers of things that one call has removed.
#[derive(Debug, Default)]
pub struct Removed {
    /// Pending and archived messages.
    pub messages: u64,
    /// Messages in rooms.
    pub room_messages: u64,
    /// Subscription requests.
    pub requests: u64,
}

/// The result of [`remove_requests`].
#[derive(Debug)]
pub struct RemovedRequests {
    /// The number of requests.
    pub count: u64,
    /// The last account that is done; `None` if it is the last one of the domain.
    pub next: Option<BareJid>,
}

/// Removes the subscription requests of `sender` to the next accounts of `domain`.
///
/// # Errors
/// The store is unavailable.
pub async fn remove_requests(
    node: &Arc<NodeContext>,
    domain: &str,
    sender: &BareJid,
    after: Option<&BareJid>,
) -> Result<RemovedRequests, StorageError> {
    let page = node.storage.ask(ListAccounts::of(domain, after, ACCOUNTS_PER_STEP)).await?;
    let mut count = 0;
    for owner in &page.rows {
        count += boxed::future(withdraw_requests(node, owner, sender)).await?;
    }
    Ok(RemovedRequests { count, next: page.rows.get(ACCOUNTS_PER_STEP - 1).cloned() })
}

/// Counts what [`remove_requests`] would remove.
async fn count_requests(
    node: &NodeContext,
    domain: &str,
    sender: &BareJid,
    after: Option<&BareJid>,
) -> Result<RemovedRequests, StorageError> {
    let page = node.storage.ask(ListAccounts::of(domain, after, ACCOUNTS_PER_STEP)).await?;
    let mut count = 0;
    for owner in &page.rows {
        count += pending_requests(node, owner, sender).await?.len() as u64;
    }
    Ok(RemovedRequests { count, next: page.rows.get(ACCOUNTS_PER_STEP - 1).cloned() })
}

/// Removes what `sender` has sent, for some seconds. The log names `role` as the author of the changes in rooms. Returns the
/// position of the next call; `None` if the purge is complete.
///
/// # Errors
/// The store or a room does not respond.
pub async fn purge(
    node: &Arc<NodeContext>,
    sender: &BareJid,
    position: Position,
    role: &str,
) -> Result<(Removed, Option<Position>), RoomError> {
    run(node, sender, position, Mode::Remove { role }).await
}

/// Counts what [`purge`] would remove, and changes nothing.
///
/// # Errors
/// The store does not respond.
pub async fn preview(
    node: &Arc<NodeContext>,
    sender: &BareJid,
    position: Position,
) -> Result<(Removed, Option<Position>), RoomError> {
    run(node, sender, position, Mode::Count).await
}

/// The treatment of the items that are found.
#[derive(Clone, Copy)]
enum Mode<'a> {
    Count,
    Remove { role: &'a str },
}

async fn run(
    node: &Arc<NodeContext>,
    sender: &BareJid,
    mut position: Position,
    mode: Mode<'_>,
) -> Result<(Removed, Option<Position>), RoomError> {
    let deadline = Instant::now() + WORK_TIME;
    let mut work = Work { node, sender, mode, deadline, removed: Removed::default() };
    loop {
        match boxed::future(work.step(position)).await? {
            Some(next) if Instant::now() < deadline => position = next,
            next => return Ok((work.removed, next)),
        }
    }
}

/// The state of one call.
struct Work<'a> {
    node: &'a Arc<NodeContext>,
    sender: &'a BareJid,
    mode: Mode<'a>,
    deadline: Instant,
    removed: Removed,
}

impl Work<'_> {
    /// Returns the position after the step; `None` at the end.
    async fn step(&mut self, position: Position) -> Result<Option<Position>, RoomError> {
        let node = self.node;
        let senders = vec![self.sender.clone()];
        Ok(Some(match position {
            Position::Inboxes(after) => {
                let Traces { found, next } = node.storage.ask(FindWaitingFrom { senders, after }).await?;
                self.removed.messages += match self.mode {
                    Mode::Count => without_archived(node, found).await?.len() as u64,
                    Mode::Remove { .. } => retract_messages(node, found).await?,
                };
                next.map_or_else(|| self.position_after_domain(""), Position::Inboxes)
            }
            Position::Requests { domain, after } => {
                let removed = match self.mode {
                    Mode::Count => count_requests(node, &domain, self.sender, after.as_ref()).await?,
                    Mode::Remove { .. } => {
                        remove_requests(node, &domain, self.sender, after.as_ref()).await?
                    }
                };
                self.removed.requests += removed.count;
                match removed.next {
                    Some(last) => Position::Requests { domain, after: Some(last) },
                    None => self.position_after_domain(&domain),
                }
            }
            Position::Archives(after) => {
                let Traces { found, next } = node.storage.ask(FindArchivedFrom { senders, after }).await?;
                self.removed.messages += match self.mode {
                    Mode::Count => found.len() as u64,
                    Mode::Remove { .. } => retract_messages(node, found).await?,
                };
                next.map_or(Position::Rooms { after: None, begun: None }, Position::Archives)
            }
            Position::Rooms { after, begun } => return self.purge_rooms(after, begun).await,
        }))
    }

    /// The position that follows the subscription requests to the users of `done`.
    fn position_after_domain(&self, done: &str) -> Position {
        let config = self.node.config();
        match config.xmpp.domains.iter().filter(|domain| domain.as_str() > done).min() {
            Some(domain) => Position::Requests { domain: domain.clone(), after: None },
            None => Position::Archives(Bytes::new()),
        }
    }

    async fn purge_rooms(
        &mut self,
        mut after: Option<BareJid>,
        mut begun: Option<(BareJid, StanzaId)>,
    ) -> Result<Option<Position>, RoomError> {
        let page = self.node.storage.ask(ListRooms { after: after.clone() }).await?;
        for (room, _) in page.rows {
            let before = begun.take_if(|(other, _)| *other == room).map(|(_, id)| id);
            if let Some(oldest) = self.purge_room(&room, before).await? {
                return Ok(Some(Position::Rooms { after, begun: Some((room, oldest)) }));
            }
            after = Some(room);
            if Instant::now() >= self.deadline {
                return Ok(Some(Position::Rooms { after, begun }));
            }
        }
        Ok(page.more.then_some(Position::Rooms { after, begun }))
    }

    /// Returns the oldest examined message, unless the room is done.
    async fn purge_room(
        &mut self,
        room: &BareJid,
        before: Option<StanzaId>,
    ) -> Result<Option<StanzaId>, RoomError> {
        // The rooms of a removed domain do not run, and nobody can read them.
        let is_served = self.node.config().rooms_host(room.domain().as_str()).is_some();
        if !is_served {
            return Ok(None);
        }

        let Mode::Remove { role } = self.mode else {
            let (ids, next) = purge::find(self.node, room, self.sender, before, purge::has_content).await?;
            self.removed.room_messages += ids.len() as u64;
            return Ok(next);
        };

        let reason = Some("Spam".to_owned());
        let request = Purge { room: room.clone(), author: self.sender.clone(), reason, before };
        match boxed::future(purge::purge(self.node, request, role)).await {
            Ok(purged) => {
                self.removed.room_messages += purged.removed;
                Ok(purged.next)
            }
            Err(RoomError::NoRoom(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
