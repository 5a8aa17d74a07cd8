//! The erasure of a user: deletes the account, and removes the user's words from the data of others. `docs/operators/erasure.md` lists
//! what stays.
//!
//! The work is a sequence of bounded steps, and the caller keeps the [`Position`]. Each step can be repeated, on any node, and
//! none needs the account. So an erasure that has failed is simply started again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use althing_base::rules::own_xml;
use althing_base::rules::removed_messages::tombstone;
use althing_cluster::boxed;
use althing_cluster::feature::Feature;
use althing_engine::auth::{disable_account, life_cycle};
use althing_engine::core::context::NodeContext;
use althing_engine::session::forgetting;
use althing_modules::remove_account;
use althing_modules::reporting::evidence::read_open;
use althing_modules::rooms::erasure::{OccupantIds, RoomStep, erase_step, has_words_of, occupant_id};
use althing_modules::rooms::operator::RoomError;
use althing_modules::rooms::purge;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, PresenceType};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::server::Pair;
use althing_storage::{
    ArchiveQuery, DropEvidence, EndPendingErasure, EraseFromRoomTombstone, Evidence, EvidenceKind,
    FindArchivedFrom, FindItemsOf, FindRoomTombstonesOf, FindWaitingFrom, GetAccess, LifeCycle, ListOutboxes,
    ListPendingErasures, ListRooms, ListStoredDomains, OpenReport, PendingErasure, PublishedItem,
    PubsubChange, ReadArchive, ReadOutbox, ReceivedMessage, RecordErasure, RemoveReport, Reporter,
    RetractItems, RetractMessage, SettleOutbox, StorageError, Traces,
};

/// A call begins no further step after this time.
const WORK_TIME: Duration = Duration::from_secs(2);

/// How long a call waits for the deletion of the account, which goes on without it.
const DELETION_WAIT: Duration = Duration::from_secs(10);

/// Number of messages that are given to the store at once.
const PARALLEL_CHANGES: usize = 50;

/// Where an erasure continues, in the order of its stages.
///
/// The stanzas that rooms have passed on come before the account. Its deletion can end a room, and only the room can tell which
/// occupant id is the user's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "`stage` describes each variant")]
pub enum Position {
    #[default]
    Sessions,
    Archives(Bytes),
    Inboxes(Bytes),
    Outboxes {
        /// The last outbox that is done.
        after: Option<Pair>,
        /// The outbox that is begun, and its last examined row.
        begun: Option<(Pair, u64)>,
    },
    Account,
    Rooms {
        /// The last room that is done.
        after: Option<BareJid>,
        /// The room that is begun, and its oldest examined message.
        begun: Option<(BareJid, StanzaId)>,
    },
    DestroyedRooms(Bytes),
    Items(Bytes),
    Reports(u64),
}

impl Position {
    /// The name of the stage, for a person.
    pub fn stage(&self) -> &'static str {
        match self {
            Position::Sessions => "sessions",
            Position::Archives(_) => "archives of other users",
            Position::Inboxes(_) => "waiting messages",
            Position::Outboxes { .. } => "stanzas for other servers",
            Position::Account => "account",
            Position::Rooms { .. } => "rooms",
            Position::DestroyedRooms(_) => "destroyed rooms",
            Position::Items(_) => "pubsub items",
            Position::Reports(_) => "reports",
        }
    }
}

/// The numbers of things that one call has removed.
#[derive(Debug, Default)]
pub struct Removed {
    /// Messages outside rooms.
    pub messages: u64,
    /// Messages in rooms.
    pub room_messages: u64,
    /// Pubsub items.
    pub items: u64,
    /// Abuse reports.
    pub reports: u64,
}

/// The position after a step; `None` at the end.
type Next = Result<Option<Position>, RoomError>;

/// Erases `user` for some seconds. Returns the position of the next call; `None` if the erasure is complete.
pub async fn erase(
    node: &Arc<NodeContext>,
    user: &BareJid,
    position: Position,
) -> Result<(Removed, Option<Position>), RoomError> {
    run(node, user, position, false).await
}

/// Counts what [`erase`] would remove, and changes nothing.
pub async fn preview(
    node: &Arc<NodeContext>,
    user: &BareJid,
    position: Position,
) -> Result<(Removed, Option<Position>), RoomError> {
    run(node, user, position, true).await
}

/// Repeats the erasures that came after a restored backup. Several nodes may do so concurrently.
///
/// # Errors
/// The store or a room does not respond. The remaining erasures stay pending.
pub async fn repeat_pending(node: &Arc<NodeContext>) -> Result<(), RoomError> {
    if !node.storage.engine.supports(Feature::PendingErasures) {
        return Ok(());
    }

    loop {
        let pending = node.storage.ask(ListPendingErasures).await?;
        if pending.is_empty() {
            return Ok(());
        }
        for erasure in pending {
            boxed::future(repeat(node, &erasure)).await?;
            node.storage.run(EndPendingErasure { user: erasure.user }).await?;
        }
    }
}

async fn repeat(
    node: &Arc<NodeContext>,
    PendingErasure { user, time }: &PendingErasure,
) -> Result<(), RoomError> {
    // The restore has disabled the account, and has kept the record with the original time.
    let mut next = Some(Position::Archives(Bytes::new()));
    while let Some(position) = next {
        // An operator may have enabled the account since, or have given its name to somebody else.
        let access = node.storage.ask(GetAccess { user: user.clone() }).await?;
        if access.is_some_and(|access| access.disabled.is_none() || access.identity.id.is_newer_than(*time)) {
            tracing::warn!(jid = %user, "an erasure is not repeated after the restore, because the account is in use");
            return Ok(());
        }
        next = erase(node, user, position).await?.1;
    }

    tracing::info!(jid = %user, "an erasure was repeated after the restore");
    Ok(())
}

async fn run(
    node: &Arc<NodeContext>,
    user: &BareJid,
    mut position: Position,
    is_preview: bool,
) -> Result<(Removed, Option<Position>), RoomError> {
    let config = Arc::clone(&node.config());
    // A removed domain keeps its rooms.
    let stored = node.storage.ask(ListStoredDomains).await?;
    let mut services: BTreeSet<String> = stored.into_iter().map(|domain| domain.rooms).collect();
    services.extend(config.xmpp.domains.iter().filter_map(|host| config.rooms_service(host)));

    let mut erasure = Erasure {
        node,
        user,
        room_services: services.iter().filter_map(|service| BareJid::new(service).ok()).collect(),
        is_preview,
        occupant_ids: HashMap::new(),
        deadline: Instant::now() + WORK_TIME,
        removed: Removed::default(),
    };

    loop {
        match boxed::future(erasure.step(position)).await? {
            Some(next) if Instant::now() < erasure.deadline => position = next,
            None if !is_preview => {
                // The account may have been deleted earlier, and others may have written to it since.
                boxed::future(forgetting::forget_everywhere(node, user)).await;
                return Ok((erasure.removed, None));
            }
            next => return Ok((erasure.removed, next)),
        }
    }
}

/// The state of one call.
struct Erasure<'a> {
    node: &'a Arc<NodeContext>,
    user: &'a BareJid,
    room_services: Vec<BareJid>,
    /// Whether it only counts.
    is_preview: bool,
    /// The id of the user in each room whose stanzas were examined.
    occupant_ids: HashMap<BareJid, Option<OccupantIds>>,
    deadline: Instant,
    removed: Removed,
}

impl Erasure<'_> {
    async fn step(&mut self, position: Position) -> Next {
        let node = self.node;
        let user = self.user;
        let senders = || self.room_services.iter().chain([user]).cloned().collect();
        Ok(Some(match position {
            Position::Sessions if self.is_preview => Position::Archives(Bytes::new()),
            Position::Account if self.is_preview => Position::Rooms { after: None, begun: None },
            Position::DestroyedRooms(_) if self.is_preview => Position::Items(Bytes::new()),

            Position::Sessions => {
                node.storage.run(RecordErasure { user: user.clone(), now: node.now() }).await?;
                disable_account(node, user).await?;
                life_cycle::apply(node, user, LifeCycle::Erased).await?;
                Position::Archives(Bytes::new())
            }
            Position::Archives(after) => {
                let Traces { found, next } =
                    node.storage.ask(FindArchivedFrom { senders: senders(), after }).await?;
                self.retract(found).await?;
                next.map_or(Position::Inboxes(Bytes::new()), Position::Archives)
            }
            Position::Inboxes(after) => {
                let Traces { found, next } =
                    node.storage.ask(FindWaitingFrom { senders: senders(), after }).await?;
                let found = if self.is_preview { without_archived(node, found).await? } else { found };
                self.retract(found).await?;
                next.map_or(Position::Outboxes { after: None, begun: None }, Position::Inboxes)
            }
            Position::Outboxes { after, begun } => self.outboxes(after, begun).await?,
            Position::Account => match timeout(DELETION_WAIT, remove_account(node, user)).await {
                Ok(removed) => removed.map(|_| Position::Rooms { after: None, begun: None })?,
                Err(_) => Position::Account,
            },
            Position::Rooms { after, begun } => self.rooms(after, begun).await?,
            Position::DestroyedRooms(after) => {
                let Traces { found, next } =
                    node.storage.ask(FindRoomTombstonesOf { user: user.clone(), after }).await?;
                for room in found {
                    node.storage.run(EraseFromRoomTombstone { room, user: user.clone() }).await?;
                }
                next.map_or(Position::Items(Bytes::new()), Position::DestroyedRooms)
            }
            Position::Items(after) => self.items(after).await?,
            Position::Reports(after) => return self.reports(after).await,
        }))
    }

    /// Whether a stanza from this address is the user's, or one in which a room of this server passes on the user's words.
    async fn is_written(&mut self, from: &Jid, xml: &[u8]) -> Result<bool, RoomError> {
        let sender = from.to_bare();
        if !self.room_services.iter().any(|service| service.domain() == sender.domain()) {
            return Ok(sender == *self.user);
        }
        let user = self.user;
        let id = self.occupant_ids_in(&sender).await?;
        Ok(own_xml::read_stanza(xml).is_some_and(|stanza| has_words_of(stanza.element(), user, id)))
    }

    /// The user's ids in a room; `None` if it does not exist.
    async fn occupant_ids_in(&mut self, room: &BareJid) -> Result<Option<&OccupantIds>, RoomError> {
        if !self.occupant_ids.contains_key(room) {
            let id = occupant_id(self.node, room, self.user).await?;
            self.occupant_ids.insert(room.clone(), id);
        }
        Ok(self.occupant_ids.get(room).and_then(Option::as_ref))
    }

    /// Retracts those of the messages that the user has written.
    async fn retract(&mut self, messages: Vec<ReceivedMessage>) -> Result<(), RoomError> {
        let mut written = Vec::new();
        for message in messages {
            if message.owner != *self.user && self.is_written(&message.from, &message.xml).await? {
                written.push(message);
            }
        }
        self.removed.messages += match self.is_preview {
            true => written.len() as u64,
            false => retract_messages(self.node, written).await?,
        };
        Ok(())
    }

    async fn outboxes(
        &mut self,
        mut after: Option<Pair>,
        mut begun: Option<(Pair, u64)>,
    ) -> Result<Position, RoomError> {
        let page = self.node.storage.ask(ListOutboxes { after: after.clone() }).await?;
        for head in page.rows {
            let mut next = Some(begun.take_if(|(pair, _)| *pair == head.pair).map_or(0, |(_, row)| row));
            while let Some(row) = next
                && head.usage.rows > 0
            {
                next = self
                    .outbox_page(ReadOutbox { pair: head.pair.clone(), after: row, through: head.last })
                    .await?;
                if let Some(row) = next
                    && Instant::now() >= self.deadline
                {
                    return Ok(Position::Outboxes { after, begun: Some((head.pair, row)) });
                }
            }

            after = Some(head.pair);
            if Instant::now() >= self.deadline {
                return Ok(Position::Outboxes { after, begun });
            }
        }
        Ok(if page.more { Position::Outboxes { after, begun } } else { Position::Account })
    }

    /// Deletes the user's stanzas in one page. Returns its last row if more follow.
    async fn outbox_page(&mut self, query: ReadOutbox) -> Result<Option<u64>, RoomError> {
        let pair = query.pair.clone();
        let mut numbers = Vec::new();
        let page = self.node.storage.ask(query).await?;
        for (number, row) in &page.rows {
            if self.is_written(&row.from, &row.xml).await? && !is_farewell(&row.xml) {
                numbers.push(*number);
            }
        }

        self.removed.messages += numbers.len() as u64;
        if !numbers.is_empty() && !self.is_preview {
            self.node.storage.run(SettleOutbox { pair, numbers, errors: Vec::new() }).await?;
        }

        Ok(if page.more { page.rows.last().map(|(number, _)| *number) } else { None })
    }

    async fn rooms(
        &mut self,
        mut after: Option<BareJid>,
        mut begun: Option<(BareJid, StanzaId)>,
    ) -> Result<Position, RoomError> {
        let page = self.node.storage.ask(ListRooms { after: after.clone() }).await?;
        for (room, _) in page.rows {
            let mut before = begun.take_if(|(other, _)| *other == room).map(|(_, id)| id);
            loop {
                let step = boxed::future(self.room_step(&room, before)).await?;
                self.removed.room_messages += step.messages;
                before = step.before;
                if step.is_done {
                    break;
                }
                if Instant::now() >= self.deadline {
                    return Ok(Position::Rooms { after, begun: before.map(|id| (room, id)) });
                }
            }

            after = Some(room);
            if Instant::now() >= self.deadline {
                return Ok(Position::Rooms { after, begun });
            }
        }
        Ok(if page.more { Position::Rooms { after, begun } } else { Position::DestroyedRooms(Bytes::new()) })
    }

    async fn room_step(&self, room: &BareJid, before: Option<StanzaId>) -> Result<RoomStep, RoomError> {
        if !self.is_preview {
            return erase_step(self.node, room, self.user, before).await;
        }
        let (ids, before) = purge::find(self.node, room, self.user, before, |_| true).await?;
        Ok(RoomStep { messages: ids.len() as u64, before, is_done: before.is_none() })
    }

    async fn items(&mut self, after: Bytes) -> Result<Position, RoomError> {
        let storage = &self.node.storage;
        let Traces { found, next } = storage.ask(FindItemsOf { user: self.user.clone(), after }).await?;
        for PublishedItem { owner, node, id } in found {
            if self.is_preview {
                // The user's own nodes go with the account.
                self.removed.items += u64::from(owner != *self.user);
                continue;
            }
            let change =
                RetractItems { owner, node, ids: Some(vec![id]), publisher: Some(self.user.clone()) };
            let changed = storage.change_items(PubsubChange::Retract(change)).await?;
            self.removed.items += changed.retracted.len() as u64;
        }
        Ok(next.map_or(Position::Reports(0), Position::Items))
    }

    /// Deletes the reports that the user has filed, and those in which a rule quotes a message of the user. Other reports lose
    /// their copies of the user's messages.
    async fn reports(&mut self, after: u64) -> Next {
        let node = self.node;
        let storage = &node.storage;
        let page = read_open(node, after, u64::MAX).await?;
        for OpenReport { number, report, evidence } in &page.rows {
            let author = match &report.reporter {
                Reporter::User(user) => user.clone(),
                Reporter::Rule { .. } => report.about.to_bare(),
            };
            if author == *self.user {
                self.removed.reports += u64::from(
                    self.is_preview || storage.run(RemoveReport { number: *number, domains: None }).await?,
                );
            } else {
                self.drop_evidence(*number, evidence).await?;
            }
        }

        Ok(if page.more { page.rows.last().map(|last| Position::Reports(last.number)) } else { None })
    }

    /// Deletes the user's messages from the evidence of a report.
    async fn drop_evidence(&mut self, number: u64, evidence: &[Evidence]) -> Result<(), RoomError> {
        let mut ids = Vec::new();
        for message in evidence {
            let is_written = match (&message.author, &message.kind) {
                (Some(author), _) => author == self.user,
                (None, EvidenceKind::Private { occupant_id }) => {
                    let own = self.occupant_ids_in(&message.from.to_bare()).await?;
                    own.is_some_and(|own| own.contains(occupant_id))
                }
                (None, _) => false,
            };
            if is_written {
                ids.push(message.id);
            }
        }

        self.removed.messages += ids.len() as u64;
        if !ids.is_empty() && !self.is_preview {
            self.node.storage.run(DropEvidence { number, ids }).await?;
        }
        Ok(())
    }
}

/// Replaces messages by tombstones, which also takes them out of the inboxes. Returns the number of replaced ones.
pub(crate) async fn retract_messages(
    node: &NodeContext,
    mut messages: Vec<ReceivedMessage>,
) -> Result<u64, StorageError> {
    let mut count = 0;
    while !messages.is_empty() {
        let mut changes = Vec::new();
        for message in messages.split_off(messages.len().saturating_sub(PARALLEL_CHANGES)) {
            let ReceivedMessage { owner, id, from, xml } = message;
            let tombstone = tombstone(&xml, &owner, node.now()).to_standalone().into();
            changes.push(RetractMessage { sender: from.into_bare(), id, tombstone });
        }
        let results = try_join_all(changes.into_iter().map(|change| node.storage.run(change))).await?;
        count += results.into_iter().map(u64::from).sum::<u64>();
    }
    Ok(count)
}

/// The pending messages that are not also in their owner's archive, where a preview counts them.
pub(crate) async fn without_archived(
    node: &NodeContext,
    messages: Vec<ReceivedMessage>,
) -> Result<Vec<ReceivedMessage>, StorageError> {
    let mut others = Vec::new();
    for message in messages {
        let query = ArchiveQuery { ids: vec![message.id], limit: 1, ..ArchiveQuery::default() };
        let archived = node.storage.ask(ReadArchive { user: message.owner.clone(), query }).await?;
        if !archived.is_ok_and(|page| !page.messages.is_empty()) {
            others.push(message);
        }
    }
    Ok(others)
}

/// Whether a stanza ends a presence or a subscription, which the other server must still learn.
fn is_farewell(xml: &[u8]) -> bool {
    own_xml::read_stanza(xml).is_some_and(|stanza| {
        matches!(
            stanza.kind(),
            Kind::Presence(
                PresenceType::Unavailable | PresenceType::Unsubscribe | PresenceType::Unsubscribed
            )
        )
    })
}
