//! PURE: the state of a room, and its steps. A step collects the results of several requests: changes of rows, events for the
//! occupants, and stanzas for others. Sections refer to XEP-0045.
//!
//! | file | content |
//! |---|---|
//! | `occupants.rs` | the occupants, and the presence that the room sends for them |
//! | `authors.rs` | occupant ids, and the accounts behind them (XEP-0421) |
//! | `visibility.rs` | which occupants of a large room the others see |
//! | `presence.rs` | entering, leaving, nicknames (§7.2, §7.6, §7.14) |
//! | `messages.rs` | messages to all, the subject, the history and the archive (§7.4, §8.1) |
//! | `signals.rs` | the markers, receipts and chat states that only their sender gets |
//! | `posts.rs` | messages of applications, whose senders need not be in the room |
//! | `commands.rs` | slash commands and their replies |
//! | `retraction.rs` | retraction by the author or a moderator (XEP-0424, XEP-0425) |
//! | `purge.rs` | the moderation of several messages by an operator |
//! | `erasure.rs` | the removal of one user from all rows |
//! | `private.rs` | private messages (§7.5) |
//! | `invitations.rs` | invitations and their refusals (§7.8.2) |
//! | `forwarding.rs` | requests to occupants, their answers, and errors (§17.4) |
//! | `rights.rs` | roles and affiliations (§8 to §10) |
//! | `voice.rs`, `mute.rs` | mutes and read-only rooms |
//! | `staff.rs` | the owners and admins in the configuration form (§10.2) |
//! | `applications.rs` | requests for voice and registration (§7.10, §7.13) |
//! | `lifecycle.rs` | creation, configuration and destruction (§10) |
//! | `queries.rs` | requests to the room: service discovery, archive, vCard |
//! | `remote.rs` | occupants on other servers: limits, pings and errors (§18.1.2) |
//! | `mentions.rs` | the absent members that a message mentions (XEP-0372) |
//! | `followers.rs` | the members that a members-only room notifies of each text (XEP-0357) |
//! | `subscribers.rs` | the members who get messages without joining (MucSub) |
//! | `fan_out.rs` | the events for these subscribers |
//! | `notices.rs` | their events about the room itself |
//! | `conversations.rs` | the members who list the room as a conversation, and its activity (XEP-0437) |
//! | `import.rs` | the rows of a room from another server |
//! | `non_posts.rs` | the count of archived markers and reactions |
//! | `journal.rs` | the stored events of the last minutes |
//! | `notes.rs` | the removals and changes of affiliation, for `althing why` |
//! | `event_log.rs` | the facts for the event log of applications |

mod applications;
mod authors;
mod bots;
mod commands;
mod conversations;
mod erasure;
mod event_log;
mod fan_out;
mod followers;
mod forwarding;
mod import;
mod invitations;
mod journal;
mod lifecycle;
mod mentions;
mod messages;
mod mute;
mod mute_requests;
mod non_posts;
mod notes;
mod notices;
mod occupants;
mod posts;
mod presence;
mod private;
mod purge;
mod queries;
mod refusals;
mod remote;
mod retraction;
mod rights;
mod signals;
mod staff;
mod subscribers;
mod visibility;
mod voice;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use althing_base::config::Config;
use althing_base::rules::room_events::{Event, Notice, Publication, StoredEvents};
use althing_base::rules::shared_stanza::SharedStanza;
use althing_cluster::routes::BindIndex;
use althing_cluster::wire;
use althing_engine::routing::block_lists::Blocked;
use althing_engine::routing::bots::BotSet;
use althing_engine::routing::rooms::rates::{Cost, Rates};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{CommitRoom, RoomChange, RoomHead, RoomMessage, RoomRequestId, RoomTombstone};

use super::commands::{Command, CommandCall, Commands};
use super::consent::Objections;
use super::stored::Interruption;
use crate::push::Text;
use althing_upload::RemovedMessage;
pub use authors::OccupantIds;
pub(super) use authors::{author_id, is_imported};
pub(super) use bots::{BotCopy, appointees};
pub(super) use commands::needs_commands;
pub use erasure::Erasure;
pub(super) use fan_out::{FanOut, JoinedClient, Published, Purpose, Withholding};
pub use import::{ImportedRoom, MemberChanges, RoomImportError, SubscriberImportError};
pub(super) use invitations::invitees;
use journal::Journal;
use lifecycle::Phase;
pub(super) use lifecycle::Settings;
pub(super) use mentions::Mention;
pub(super) use messages::{EXPIRY_SLACK, MAX_HISTORY_BYTES, fits_history};
pub use mute::Mute;
use notes::Note;
pub(super) use notes::Requester;
use occupants::{Occupant, Review};
pub(super) use presence::Crowding;
pub use presence::trim_nick;
pub(super) use private::PrivateCopy;
pub(super) use queries::{Read, Wanted};
pub use refusals::compare_for_restore;
pub(super) use remote::MAX_OUTBOX_EVENT_BYTES;
use remote::{OutboxLoad, RemoteClients};
pub(super) use retraction::{Retracted, retracted_id, tombstone_of};
pub use rights::{Hat, Membership};
pub(super) use signals::ReadMark;
pub(super) use subscribers::subscribed_user;
use subscribers::subscription_request;

/// A step takes no further request when it has this many bytes of stored events, bytes of all events, changed rows, reads or
/// mentions.
const STEP_STORED_BYTES: usize = 48 << 10;
const STEP_BYTES: usize = 512 << 10;
const STEP_ROWS: usize = 256;
const STEP_READS: usize = 16;
const STEP_MENTIONS: usize = 16;
/// Maximum size of one answer in bytes. With the rest of its step, it has to fit into a task for another node.
const MAX_ANSWER_BYTES: usize = 2 << 20;
/// Maximum size in bytes of an id that the room copies into other stanzas.
const MAX_ID_BYTES: usize = 1_024;
/// Maximum number of nodes whose last request is remembered.
const MAX_REQUESTING_NODES: usize = 256;

/// The result of a request: the error is for its sender.
type Handled<T = ()> = Result<T, StanzaError>;

/// The facts outside the room that a step depends on.
pub(super) struct Facts {
    pub(super) now: Timestamp,
    /// Monotonic time, for rate limits.
    pub(super) uptime: Timestamp,
    pub(super) config: Arc<Config>,
    pub(super) blocked: Arc<Blocked>,
    pub(super) bots: Arc<BotSet>,
    /// The secret for a new room; `None` if the system provides no random numbers.
    pub(super) random: Option<[u8; 32]>,
    /// Whether `rooms.per_node` is reached.
    pub(super) is_node_full: bool,
    /// Whether half of it is. The rest is kept for users of this server.
    pub(super) is_node_half_full: bool,
    pub(super) is_disk_full: bool,
    /// Whether the store has refused the creation of the room because of `rooms.created_per_user`.
    pub(super) is_creator_at_limit: bool,
    /// Whether all nodes keep the time of the last removal in the settings.
    pub(super) stores_removals: bool,
}

/// The sender of a stanza.
pub(super) struct Sender {
    pub(super) jid: Jid,
    pub(super) user: BareJid,
    /// Its session, if it is a client of this server.
    pub(super) session: Option<BindIndex>,
    /// Whether it administers the server or the room's domain, and so can do what an owner can.
    pub(super) is_operator: bool,
    pub(super) may_create: bool,
}

/// A stanza to the room or to an occupant.
pub(super) struct Incoming<'a> {
    pub(super) stanza: &'a Stanza,
    pub(super) sender: Sender,
    pub(super) bytes: usize,
    /// Stays the same if the sender's node repeats the stanza.
    pub(super) request: RoomRequestId,
    /// Stays the same if the client sends the message again.
    pub(super) fingerprint: Option<StanzaId>,
    /// Whether the room has committed the effects of the stanza before. Its answers may be lost.
    pub(super) is_repeated: bool,
    pub(super) found: Found,
}

/// Facts from the store and the route table about the messages and users that a stanza names.
#[derive(Default)]
pub(super) struct Found {
    /// The stored message with the [`retracted_id`] of the stanza.
    pub(super) retracted: Option<Retracted>,
    /// For each of its [`invitees`], the address that gets the invitation, or the reason why none does.
    pub(super) invitees: HashMap<Jid, Result<Jid, StanzaCondition>>,
    /// The bots among its [`invitees`] and [`appointees`] that cannot become members, because the group encrypts.
    pub(super) excluded_bots: Vec<BareJid>,
    /// Whether it asks that its [`appointees`] have accounts, and a local one has none.
    pub(super) lacks_required_account: bool,
    /// The disconnected clients that give way to its sender, who is joining at a limit.
    pub(super) evicted: Vec<Jid>,
    /// The room's commands, if the stanza [needs them](needs_commands).
    pub(super) commands: Commands,
    /// Whether its [`subscribed_user`] has an account.
    pub(super) has_account: bool,
    /// That user's objections, if the sender is somebody else.
    pub(super) objections: Objections,
    /// The users who block its sender, among those to whom the room would pass it on. The sender must not be told.
    pub(super) blockers: Vec<BareJid>,
}

impl Incoming<'_> {
    /// The nickname in the address of the stanza.
    fn nick(&self) -> Option<&str> {
        self.stanza.to()?.resource().map(|nick| nick.as_str())
    }
}

/// A room as the store has it.
#[derive(Default)]
pub(super) struct Rows {
    pub(super) head: Option<RoomHead>,
    pub(super) settings: Option<Settings>,
    pub(super) members: Vec<Membership>,
    pub(super) occupants: Vec<Occupant>,
    pub(super) events: Vec<StoredEvents>,
    /// The messages for the history, and the last one.
    pub(super) messages: Vec<RoomMessage>,
    pub(super) tombstone: Option<RoomTombstone>,
}

/// The results of a step. Nothing else may happen before the commit has succeeded.
pub(super) struct Step {
    pub(super) commit: Option<CommitRoom>,
    /// The tombstone to commit with it, if the step has destroyed the room.
    pub(super) tombstone: Option<RoomTombstone>,
    pub(super) publication: Publication,
    /// Stanzas for the router.
    pub(super) routed: Vec<Stanza>,
    /// Requests to answer from the store.
    pub(super) reads: Vec<Read>,
    /// The number of messages to all occupants.
    pub(super) messages: u64,
    pub(super) mentions: Vec<Mention>,
    pub(super) read_marks: Vec<ReadMark>,
    /// The messages that alert followers.
    pub(super) texts: Vec<Text>,
    /// The events for subscribers, which the commit stores.
    pub(super) fan_out: Vec<FanOut>,
    pub(super) withholding: Withholding,
    /// The commands to start.
    pub(super) commands: Vec<(Command, CommandCall)>,
    /// What the step has done to users.
    pub(super) notes: Vec<Note>,
    /// The messages that the step has replaced by tombstones.
    pub(super) removed: Vec<RemovedMessage>,
}

/// The results of the current step so far.
#[derive(Default)]
struct Draft {
    changes: Vec<RoomChange>,
    has_new_settings: bool,
    has_new_tombstone: bool,
    /// Whether the events are stored even if no other row changes.
    has_private_messages: bool,
    private_copies: Vec<PrivateCopy>,
    bot_copies: Vec<BotCopy>,
    fan_out: fan_out::FanOutDraft,
    changed_members: BTreeSet<BareJid>,
    changed_occupants: BTreeSet<String>,
    changed_mutes: BTreeSet<BareJid>,
    events: Vec<Event>,
    bytes: usize,
    stored_bytes: usize,
    fingerprints: Vec<(StanzaId, BindIndex)>,
    routed: Vec<Stanza>,
    refused: Vec<(Stanza, StanzaError)>,
    reads: Vec<Read>,
    messages: u64,
    mentions: Vec<Mention>,
    read_marks: Vec<ReadMark>,
    /// The nickname of each new or changed follower; `None` for one who has left.
    followers: BTreeMap<BareJid, Option<String>>,
    texts: Vec<Text>,
    commands: Vec<(Command, CommandCall)>,
    /// Whether each of these members is now unlisted.
    unlisted: BTreeMap<BareJid, bool>,
    outbox_load: OutboxLoad,
    log: event_log::LogDraft,
    why: notes::NoteDraft,
    removed: Vec<RemovedMessage>,
}

/// A room. It may not exist yet, or not any more.
pub(super) struct Room {
    jid: BareJid,
    facts: Facts,
    head: RoomHead,
    /// Whether the store has the head.
    is_stored: bool,
    settings: Settings,
    /// Whether the room exists for the event log.
    was_in_use: bool,
    /// The name that the store has in its list of public rooms.
    listing: Option<String>,
    /// The tombstone of the destroyed room with this address.
    tombstone: Option<RoomTombstone>,
    members: BTreeMap<BareJid, Membership>,
    mutes: BTreeMap<BareJid, Mute>,
    /// Whether the mutes are read, and all nodes know them.
    stores_mutes: bool,
    /// The members who have a subscription.
    subscribers: BTreeSet<BareJid>,
    /// Their sessions that are in the room, but have no connection.
    disconnected: HashSet<BindIndex>,
    /// The members who do not have the room among their conversations. `None` until the first step has read them.
    unlisted: Option<BTreeSet<BareJid>>,
    activity: conversations::Activity,
    /// The owner of each reserved nickname.
    reserved: HashMap<String, BareJid>,
    /// The occupants by nickname.
    occupants: BTreeMap<String, Occupant>,
    /// The nickname of each client.
    nicks: HashMap<Jid, String>,
    /// The accounts of local occupants and recent senders. Rows have no field for them, so a takeover reads them again.
    holders: HashMap<BareJid, authors::Holder>,
    remote: RemoteClients,
    /// The nicknames of the occupants that the others see.
    shown: BTreeSet<String>,
    /// Occupants to examine before the next request. There can be more than fit into a step.
    reviews: VecDeque<Review>,
    /// Whether a place among the visible occupants may have become free.
    may_show_more: bool,
    /// How many such places were refilled since the sessions were last checked.
    refills: usize,
    history: VecDeque<RoomMessage>,
    /// The tombstones of retracted messages that are still to be stored. There can be more than fit into a step.
    retracted: VecDeque<RoomMessage>,
    /// The changes that subscribers are still to be told. There can be more than fit into a step.
    notices: VecDeque<notices::PendingNotice>,
    /// The tags of the latest forwarded requests that are answered.
    answered: VecDeque<StanzaId>,
    /// The time of the last stored message.
    last_stamp: Option<Timestamp>,
    journal: Journal,
    /// See [`Publication::required`].
    required: u64,
    rates: Rates<BareJid>,
    draft: Draft,
}

impl Room {
    pub(super) fn new(jid: BareJid, rows: Rows, facts: Facts) -> Self {
        let is_stored = rows.head.is_some();
        let head = rows.head.unwrap_or_else(|| first_head(facts.now));
        let mut room = Room {
            jid,
            facts,
            is_stored,
            was_in_use: rows.settings.as_ref().is_some_and(Settings::is_in_use),
            settings: rows.settings.unwrap_or_default(),
            listing: None,
            tombstone: rows.tombstone,
            members: BTreeMap::new(),
            mutes: BTreeMap::new(),
            stores_mutes: false,
            subscribers: BTreeSet::new(),
            disconnected: HashSet::new(),
            unlisted: None,
            activity: conversations::Activity::default(),
            reserved: HashMap::new(),
            occupants: BTreeMap::new(),
            nicks: HashMap::new(),
            holders: HashMap::new(),
            remote: RemoteClients::default(),
            shown: BTreeSet::new(),
            reviews: VecDeque::new(),
            may_show_more: false,
            refills: 0,
            history: VecDeque::new(),
            retracted: VecDeque::new(),
            notices: VecDeque::new(),
            answered: VecDeque::new(),
            last_stamp: rows.messages.last().map(|message| message.archived.stamp),
            journal: Journal::default(),
            required: head.last_events,
            head,
            rates: Rates::default(),
            draft: Draft::default(),
        };

        rows.members.into_iter().for_each(|member| room.put_member(member));
        rows.occupants.into_iter().for_each(|occupant| room.put_occupant(occupant));
        rows.messages.into_iter().for_each(|message| room.add_to_history(message));
        rows.events.iter().for_each(|events| room.journal.add(events));
        room.restore_speakers();
        room.draft = Draft::default();
        room.listing = room.public_name();

        // The previous node may have ended in the middle of a review.
        room.review_all();
        room.review_registrations();
        room
    }

    /// The commit that only raises the revision; `None` if the store does not know the room.
    pub(super) fn claim(&mut self) -> Option<CommitRoom> {
        let based_on = Some(self.revision()?);
        self.head.revision += 1;
        Some(CommitRoom {
            room: self.jid.clone(),
            based_on,
            head: Some(self.head.clone()),
            changes: Vec::new(),
        })
    }

    /// The revision that the store should have.
    pub(super) fn revision(&self) -> Option<u64> {
        self.is_stored.then_some(self.head.revision)
    }

    pub(super) fn begin_step(&mut self, facts: Facts) {
        let has_new_config = !Arc::ptr_eq(&facts.config, &self.facts.config);
        let may_have_outcasts = !Arc::ptr_eq(&facts.blocked, &self.facts.blocked)
            || has_new_config && facts.config.has_isolation();
        self.journal.lower_times(facts.now);
        self.facts = facts;
        if may_have_outcasts {
            self.review_outcasts();
        }
        if has_new_config && self.facts.config.is_excluded_from_federation(self.jid.domain().as_str()) {
            self.check_remote_clients();
        }
        self.tombstone.take_if(|tombstone| tombstone.until <= self.facts.now);
        self.unlock_if_overdue();
    }

    /// Records the number of a request. Returns `false` if the room has seen it before.
    pub(super) fn record_request(&mut self, id: RoomRequestId) -> bool {
        let known = &mut self.head.requests;
        if known
            .iter()
            .any(|last| last.node == id.node && last.started == id.started && last.number >= id.number)
        {
            return false;
        }
        known.retain(|last| last.node != id.node);
        known.insert(0, id);
        known.truncate(MAX_REQUESTING_NODES);
        true
    }

    /// Handles a stanza.
    pub(super) fn receive(&mut self, incoming: &Incoming<'_>) {
        if self.observe_remote(incoming) {
            return;
        }
        if let Err(error) = self.limit_remote_rate(incoming) {
            return self.refuse(incoming.stanza, error);
        }

        let handled = match (incoming.stanza.kind(), incoming.nick()) {
            (Kind::Presence(PresenceType::Available), _) => self.receive_presence(incoming),
            // Invitations, forwarded requests and the answers to queries are not committed, so these are handled again.
            (Kind::Presence(_) | Kind::Message(MessageType::Groupchat), _) if incoming.is_repeated => Ok(()),
            (Kind::Presence(PresenceType::Unavailable), _) => return self.exit(incoming),
            (Kind::Presence(PresenceType::Error) | Kind::Message(MessageType::Error), _) => {
                return self.receive_error(incoming);
            }
            // Probes and subscriptions neither enter nor leave a room (§17.3).
            (Kind::Presence(_), _) => Ok(()),
            (Kind::Message(_), Some(_)) if incoming.is_repeated => Ok(()),
            (Kind::Iq(IqType::Result | IqType::Error), _) => return self.forward_answer(incoming),
            (Kind::Iq(_), Some(nick)) => self.forward_request(incoming, nick),
            (Kind::Iq(_), None) if subscription_request(incoming.stanza).is_some() => {
                self.receive_subscription_request(incoming)
            }
            _ if !self.exists_for(&incoming.sender) => Err(self.absence()),
            (Kind::Iq(_), None) => self.receive_request(incoming),
            (Kind::Message(_), Some(nick)) => self.forward_private_message(incoming, nick),
            (Kind::Message(MessageType::Groupchat), None) => self.receive_groupchat(incoming),
            (Kind::Message(_), None) if incoming.stanza.element().has_child("x", ns::DATA_FORMS) => {
                self.receive_form(incoming)
            }
            (Kind::Message(_), None) => self.forward_invitations(incoming),
        };

        if let Err(error) = handled {
            self.refuse(incoming.stanza, error);
        }
    }

    /// Makes the checks of a message that concern its sender, without handling it.
    pub(super) fn check_sender(&self, incoming: &Incoming<'_>, is_post: bool) -> Handled {
        let Incoming { stanza, sender, .. } = incoming;
        if !self.exists_for(sender) {
            return Err(self.absence());
        }
        match (stanza.kind(), incoming.nick()) {
            _ if is_post => self.check_speaker(incoming, self.author(sender)?.1),
            (_, Some(nick)) => self.private_parties(incoming, nick).map(drop),
            (Kind::Message(MessageType::Groupchat), None) => {
                self.check_speaker(incoming, self.speaker(sender)?.1)
            }
            _ if stanza.element().has_child("x", ns::DATA_FORMS) => Ok(()),
            _ => self.check_invitation_sender(incoming),
        }
    }

    fn refuse(&mut self, request: &Stanza, error: StanzaError) {
        let Some(answer) = request.error(error.clone()) else { return };
        self.draft.refused.push((request.clone(), error));

        let mut element = answer.element().clone();
        // Tells clients that the room has refused the stanza, and not an occupant or a server on the way (XEP-0410 §3.2).
        for error in element.children_mut() {
            error.set(name!("by"), self.jid.as_str());
            // RFC 6120 §8.3.3.5.
            if let Some((gone, uri)) =
                error.get_child_mut("gone", ns::STANZA_ERRORS).zip(self.alternative_uri())
            {
                gone.append_text_node(uri);
            }
        }
        if matches!(answer.kind(), Kind::Presence(_)) {
            element.append_child(Element::bare("x", ns::MUC));
        }
        self.answer(request, Stanza::from_parts(answer.kind(), answer.from().cloned(), None, element));
    }

    /// The stanzas that the current step has refused, with their errors.
    pub(super) fn take_refused(&mut self) -> Vec<(Stanza, StanzaError)> {
        std::mem::take(&mut self.draft.refused)
    }

    /// Sends an answer. It is committed with the step, unless the request can simply be handled again.
    fn answer(&mut self, request: &Stanza, answer: Stanza) {
        let answer = SharedStanza::from(answer);
        if answer.xml().len() > MAX_ANSWER_BYTES {
            return self.refuse(
                request,
                StanzaError::new(StanzaCondition::ResourceConstraint, "the response is too large"),
            );
        }
        let Some(to) = request.from().cloned() else { return };
        let is_stored = request.kind() != Kind::Iq(IqType::Get);
        self.emit(Event::Direct { to, notice: Notice::Stanzas(vec![answer]), is_stored });
    }

    /// Sends a notice that is not committed.
    fn notify(&mut self, to: &Jid, notice: Notice) {
        self.emit(Event::Direct { to: to.clone(), notice, is_stored: false });
    }

    fn broadcast(&mut self, stanza: impl Into<SharedStanza>) {
        // With only subscribers, the stored event still commits the step and recognizes a message that is sent again.
        if !self.occupants.is_empty() || !self.subscribers.is_empty() {
            self.emit(Event::Broadcast { stanza: stanza.into(), for_moderators: None, except: Vec::new() });
        }
    }

    fn emit(&mut self, event: Event) {
        let bytes = event.bytes() + event.receiver().map_or(0, |to| to.as_str().len());
        self.draft.bytes += bytes;
        self.draft.stored_bytes += if event.is_stored() { bytes } else { 0 };
        self.count_outbox_load(&event);
        self.draft.events.push(event);
    }

    /// Counts a stanza against `rooms.messages_per_minute`.
    fn limit_rate(&mut self, incoming: &Incoming<'_>) -> Handled {
        let limits = &self.facts.config.rooms;
        let cost = Cost::of(incoming.stanza, incoming.bytes);
        if self.rates.admit_paced(incoming.sender.user.clone(), cost, limits, self.facts.uptime) {
            return Ok(());
        }
        let limit = cost.traffic.per_minute(limits);
        let text = format!(
            "you are sending too fast: this room accepts {limit} such stanzas a minute from each user (rooms.messages_per_minute)"
        );
        Err(StanzaError::new(StanzaCondition::ResourceConstraint, text))
    }

    /// How far the sender of a stanza is ahead of its rate, if its node has to slow it down further.
    pub(super) fn rate_lead(&self, incoming: &Incoming<'_>) -> Option<Duration> {
        let traffic = Cost::of(incoming.stanza, incoming.bytes).traffic;
        self.rates.lead(incoming.sender.user.clone(), traffic, &self.facts.config.rooms, self.facts.uptime)
    }

    /// Whether the store is to be searched for a stanza. All others wait meanwhile, so strangers cause no search, and occupants
    /// only within their rate.
    pub(super) fn deserves_search(&self, incoming: &Incoming<'_>) -> bool {
        let Incoming { stanza, sender, .. } = incoming;
        self.is_moderator(sender)
            || (matches!(stanza.kind(), Kind::Message(_)) || incoming.nick().is_some())
                && (self.nicks.contains_key(&sender.jid) || self.is_subscriber(&sender.user))
                && self.is_within_rate(incoming)
    }

    /// Whether [`limit_rate`](Self::limit_rate) would accept a stanza.
    fn is_within_rate(&self, Incoming { stanza, sender, bytes, .. }: &Incoming<'_>) -> bool {
        let cost = Cost::of(stanza, *bytes);
        self.rates.has_credit(sender.user.clone(), cost, &self.facts.config.rooms, self.facts.uptime)
    }

    /// The private message, `set` request, invitations or refusals that the room would pass on for a stanza, each with the user
    /// who could block it. There are none if the room is going to refuse the stanza because of its sender.
    pub(super) fn relayed_stanzas(&self, incoming: &Incoming<'_>) -> Vec<(BareJid, Stanza)> {
        match (incoming.stanza.kind(), incoming.nick()) {
            (Kind::Message(MessageType::Groupchat | MessageType::Error), _) => Vec::new(),
            (Kind::Message(_) | Kind::Iq(IqType::Set), Some(nick)) if self.deserves_search(incoming) => {
                let parties = self.private_parties(incoming, nick).into_iter();
                parties.map(|(author, user)| (user.clone(), incoming.stanza.with_from(author))).collect()
            }
            (Kind::Message(_), None) => {
                let users = self.invitation_recipients(incoming).into_iter();
                users.map(|user| (user, self.own_message(MessageType::Normal, []))).collect()
            }
            _ => Vec::new(),
        }
    }

    fn check_disk(&self) -> Handled {
        require(
            !self.facts.is_disk_full,
            StanzaCondition::ResourceConstraint,
            "the server has no free disk space",
        )
    }

    /// A message of the room itself.
    fn own_message(&self, kind: MessageType, children: impl IntoIterator<Item = Element>) -> Stanza {
        Stanza::message(kind, self.jid.clone(), None, children)
    }

    /// Whether further requests have to wait for the next step.
    pub(super) fn is_step_full(&self) -> bool {
        let draft = &self.draft;
        draft.stored_bytes >= STEP_STORED_BYTES
            || draft.bytes >= STEP_BYTES
            || draft.changes.len() + draft.changed_members.len() + draft.changed_occupants.len() >= STEP_ROWS
            || draft.followers.len() + draft.changed_mutes.len() >= STEP_ROWS
            || draft.reads.len() >= STEP_READS
            || draft.mentions.len() + draft.bot_copies.len() >= STEP_MENTIONS
            || draft.outbox_load.is_full()
            || draft.fan_out.is_full()
    }

    /// Does the work that earlier requests have left, until it is done or the step is full.
    pub(super) fn continue_work(&mut self) {
        while !self.is_step_full() {
            if let Some(notice) = self.notices.pop_front() {
                self.send_notice(notice);
                continue;
            }
            if let Some(tombstone) = self.retracted.pop_front() {
                self.store_retraction(tombstone);
                continue;
            }
            match self.reviews.pop_front() {
                Some(review) => self.review(review),
                None if self.settings.restores_voice => {
                    self.settings.restores_voice = false;
                    self.draft.has_new_settings = true;
                }
                None if self.may_show_more => self.refill_place(),
                None if self.is_abandoned() => self.delete_next_row(),
                None => return,
            }
        }
    }

    /// Whether another step is necessary, even without a request.
    pub(super) fn has_work(&self) -> bool {
        !self.reviews.is_empty()
            || !self.retracted.is_empty()
            || !self.notices.is_empty()
            || self.settings.restores_voice
            || self.may_show_more
            || self.is_abandoned()
            || self.head.deleted_messages < self.head.messages.start
            || self.journal.is_expired(self.facts.now, self.settings.phase != Phase::Absent)
    }

    /// Whether a join would create the room.
    pub(super) fn is_absent(&self) -> bool {
        self.settings.phase == Phase::Absent
    }

    /// Whether the room has to keep running.
    pub(super) fn is_active(&self) -> bool {
        !self.occupants.is_empty() || !self.journal.is_empty() || self.has_work()
    }

    /// Ends the step. From here on, the state is valid only if the commit succeeds.
    pub(super) fn finish_step(&mut self) -> Result<Step, Interruption> {
        self.log_facts(None);
        let mut draft = std::mem::take(&mut self.draft);
        draft.has_new_settings |= self.settings.non_posts.take_unsaved(self.occupants.is_empty());
        let mut changes = self.encode_changes(&mut draft)?;

        let mut publication = self.unnumbered(draft.events);
        if publication.is_for_all() || draft.has_private_messages || !changes.is_empty() {
            changes.extend(self.store_events(&mut publication, draft.fingerprints)?);
        } else {
            // A step that has changed nothing needs no commit: another node would give the same answers.
            for event in &mut publication.events {
                if let Event::Direct { is_stored, .. } = event {
                    *is_stored = false;
                }
            }
        }

        changes.extend(self.delete_old_messages());
        self.journal.expire(
            self.facts.now,
            self.settings.phase != Phase::Absent,
            &mut self.head,
            &mut changes,
        );

        let is_changed = !changes.is_empty()
            || !draft.fan_out.events.is_empty()
            || self.head.is_active != self.is_active();
        let commit = is_changed.then(|| self.commit(changes));
        let tombstone = if draft.has_new_tombstone { self.tombstone.clone() } else { None };
        Ok(Step {
            commit,
            tombstone,
            publication,
            routed: draft.routed,
            reads: draft.reads,
            messages: draft.messages,
            mentions: draft.mentions,
            read_marks: draft.read_marks,
            texts: draft.texts,
            fan_out: draft.fan_out.events,
            withholding: draft.fan_out.withholding,
            commands: draft.commands,
            notes: draft.why.notes,
            removed: draft.removed,
        })
    }

    fn encode_changes(&mut self, draft: &mut Draft) -> Result<Vec<RoomChange>, Interruption> {
        let mut changes = std::mem::take(&mut draft.log).merge(std::mem::take(&mut draft.changes));
        if draft.has_new_settings {
            let settings = (self.settings.phase != Phase::Absent).then(|| serde_json::to_vec(&self.settings));
            changes.push(RoomChange::Settings(settings.transpose()?.map(Into::into)));
            // Even the deletion of a row that does not exist would slow down each walk through the list.
            if self.listing != self.public_name() {
                self.listing = self.public_name();
                changes.push(RoomChange::Listing(self.listing.clone()));
            }
        }

        // Before the affiliations, whose end deletes these rows.
        let unlisted = std::mem::take(&mut draft.unlisted);
        changes
            .extend(unlisted.into_iter().map(|(user, is_unlisted)| RoomChange::Unlisted(user, is_unlisted)));
        let followers = std::mem::take(&mut draft.followers);
        changes.extend(followers.into_iter().map(|(user, nick)| RoomChange::Follower(user, nick)));

        for user in std::mem::take(&mut draft.changed_members) {
            let member = self.members.get(&user);
            let value = member.map(Membership::to_row).transpose()?.map(Into::into);
            changes.push(RoomChange::Affiliation {
                user,
                value,
                outlasts_account: member.is_some_and(Membership::is_banned),
            });
        }
        for user in std::mem::take(&mut draft.changed_mutes) {
            changes.push(match self.mutes.get(&user) {
                Some(mute) => mute.to_change()?,
                None => RoomChange::Mute(user, None),
            });
        }
        for nick in std::mem::take(&mut draft.changed_occupants) {
            let value = self.occupants.get(&nick).map(wire::encode).transpose()?.map(Into::into);
            changes.push(RoomChange::Occupant(nick, value));
        }
        Ok(changes)
    }

    /// Gives the publication the next number, if it has events to store.
    fn store_events(
        &mut self,
        publication: &mut Publication,
        fingerprints: Vec<(StanzaId, BindIndex)>,
    ) -> Result<Option<RoomChange>, Interruption> {
        let events: Vec<_> = publication.events.iter().filter(|event| event.is_stored()).cloned().collect();
        if events.is_empty() {
            return Ok(None);
        }
        self.head.last_events += 1;
        publication.number = self.head.last_events;
        if publication.is_for_all() {
            self.required = publication.number;
        }
        let stored = StoredEvents { number: publication.number, stamp: self.facts.now, events, fingerprints };
        self.journal.add(&stored);
        Ok(Some(RoomChange::Events(stored.number, Some(wire::encode(&stored)?.into()))))
    }

    fn commit(&mut self, changes: Vec<RoomChange>) -> CommitRoom {
        let based_on = self.revision();
        self.head.revision += 1;
        self.head.occupants = u32::try_from(self.occupants.len()).unwrap_or(u32::MAX);
        self.head.is_active = self.is_active();
        self.is_stored = self.head.is_active || self.settings.phase != Phase::Absent;
        CommitRoom {
            room: self.jid.clone(),
            based_on,
            head: self.is_stored.then(|| self.head.clone()),
            changes,
        }
    }

    /// A publication of events that are not stored.
    pub(super) fn unnumbered(&self, events: Vec<Event>) -> Publication {
        Publication { required: self.required, is_repeated: false, events, ..self.announce_position() }
    }

    /// A publication that only tells all occupants the last number.
    pub(super) fn announce_position(&self) -> Publication {
        Publication::position(&self.jid, self.head.last_events)
    }
}

/// The head of a new room. Its numbers are above those of any earlier room with its address.
fn first_head(now: Timestamp) -> RoomHead {
    let first = now.as_millis() * 1_000;
    RoomHead { revision: first, last_events: first, expired_events: first, ..RoomHead::default() }
}

/// Refuses a request unless `is_met`.
fn require(is_met: bool, condition: StanzaCondition, text: &str) -> Handled {
    if is_met { Ok(()) } else { Err(StanzaError::new(condition, text)) }
}

/// Refuses something that has more than `limit` bytes.
fn limit_size(what: &str, bytes: usize, limit: usize) -> Handled {
    if bytes <= limit {
        return Ok(());
    }
    Err(StanzaError::new(StanzaCondition::PolicyViolation, format!("{what} may have at most {limit} bytes")))
}

pub(super) fn bad_request(text: impl ToString) -> StanzaError {
    StanzaError::new(StanzaCondition::BadRequest, text.to_string())
}

fn not_found() -> StanzaError {
    StanzaError::new(StanzaCondition::ItemNotFound, "the room does not exist")
}

fn text_element(name: &str, namespace: &str, text: &str) -> Element {
    Element::builder(name, namespace).append(text).build()
}

/// A copy of a stanza's element without its addresses, and with only those children that `is_kept` accepts.
fn filtered(stanza: &Stanza, is_kept: impl Fn(&Element) -> bool) -> Element {
    let mut element = Element::bare(stanza.element().name(), ns::CLIENT);
    element.attrs_mut().clone_from(stanza.element().attrs());
    element.unset(name!("from"));
    element.unset(name!("to"));
    for child in stanza.element().children().filter(|child| is_kept(child)) {
        element.append_child(child.clone());
    }
    element
}

/// The time at which the room has received a message (XEP-0203).
fn delay(room: &BareJid, stamp: Timestamp) -> Element {
    Element::builder("delay", ns::DELAY)
        .set(name!("from"), room.as_str())
        .set(name!("stamp"), stamp.to_xep0082())
        .build()
}

#[cfg(test)]
mod tests;
