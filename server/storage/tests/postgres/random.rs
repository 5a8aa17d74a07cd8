//! Seeded random changes and queries of most concerns, for a few users who have much to do with each other.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::PrivacyChange;
use althing_proto::pubsub::{Affiliation, NodeConfig, SubscriptionState};
use althing_proto::roster::{Direction, RosterChange, SubscriptionKind};
use althing_proto::stream::management::Count;
use althing_proto::stream::server::Pair;
use althing_proto::time::Timestamp;
use althing_storage::*;

use crate::conformance::messages::{id, message};
use crate::conformance::streams::{began, stream};
use crate::conformance::{account, jid, named, stanza};

pub const USERS: u64 = 12;

pub fn user(number: u64) -> BareJid {
    jid(&format!("user{number}@example.com"))
}

/// A message with this number between two users.
pub fn between(number: u64, from: &BareJid, to: &BareJid) -> StoreMessage {
    let mut message = message(number, 100);
    (message.owners[0].owner, message.owners[0].peer) = (from.clone(), to.clone().into());
    (message.owners[1].owner, message.owners[1].peer) = (to.clone(), from.clone().into());
    message
}

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    fn user(&mut self) -> BareJid {
        user(self.below(USERS))
    }

    pub fn command(&mut self) -> Command {
        match self.below(10) {
            0..=3 => self.of_messages(),
            4..=6 => self.of_accounts(),
            _ => self.of_services(),
        }
    }

    fn of_messages(&mut self) -> Command {
        let (user, other, number) = (self.user(), self.user(), self.below(300));
        let (key, now) = (stream(user.as_str(), "r", 1), Timestamp::from_millis(number));
        let handled = Handled { key: key.clone(), number: Count(number as u32), position: None };
        let mut message = between(number, &user, &other);
        match self.below(14) {
            0..=3 => message.into(),
            4 => StoreStreamMessage { message, handled }.into(),
            5 => {
                message.owners[1].inbox.as_mut().unwrap().quota.messages = 20;
                StoreOfflineMessage {
                    message,
                    handled: None,
                    shares: InboxShares { sender: 20, strangers: 50 },
                }
                .into()
            }
            6 | 7 => {
                let acks =
                    (0..20).map(|_| InboxAck { user: self.user(), id: id(self.below(300)), device: None });
                AcknowledgeEarlyMessages { messages: acks.collect() }.into()
            }
            8 => {
                let recipient = DeliverySession { bind: BindIndex(number), device: None };
                ClaimInbox {
                    user,
                    drain: InboxRead { recipient, pass: 1, live: Vec::new(), after: None, limit: 5 },
                }
                .into()
            }
            9 => RetractMessage { sender: user, id: id(number), tombstone: "<gone/>".into() }.into(),
            10 => {
                let rules = SweepRules { now, archive_before: Some(now), archive_bytes: None };
                SweepMessages { user, rules, limit: 3 }.into()
            }
            11 => {
                let ended = StreamChange::Ended(stream(other.as_str(), "r", 1));
                ChangeStreams { changes: vec![StreamChange::Began(began(key, 1, 0)), ended] }.into()
            }
            12 => {
                message.owners.truncate(1);
                let limits = OutboxLimits { rows: 50, bytes: 1 << 20, rows_per_sender: 5 };
                StoreOutbound { pair: self.pair(), from: user.into(), message, handled: None, limits }.into()
            }
            _ => SettleOutbox {
                pair: self.pair(),
                numbers: (number / 5..number / 5 + 9).collect(),
                errors: vec![message],
            }
            .into(),
        }
    }

    fn pair(&mut self) -> Pair {
        Pair::of(&user(0).into(), &Jid::new(self.pick(&["x@a.example", "x@b.example"])).unwrap())
    }

    fn of_accounts(&mut self) -> Command {
        let (user, other, number) = (self.user(), self.user(), self.below(6));
        let (now, limits) = (Timestamp::from_millis(self.below(100)), RosterLimits { items: 8, requests: 3 });
        let name = format!("group{}", number % 2);
        match self.below(40) {
            0..=5 => CreateAccount { user, account: account(number as u8) }.into(),
            6 => DeleteAccount { user }.into(),
            7 => BeginDeletion { user, now }.into(),
            8..=12 => ContinueDeletion { user }.into(),
            13..=19 => {
                let change = self.pick(&[
                    named("N"),
                    RosterChange::Remove,
                    stanza(Direction::Inbound, SubscriptionKind::Subscribe),
                    stanza(Direction::Outbound, SubscriptionKind::Subscribed),
                ]);
                ChangeRoster { owner: user, contact: other, change, limits }.into()
            }
            20 | 21 => {
                let change = self
                    .pick(&[PrivacyChange::Block(vec![other.into()]), PrivacyChange::Unblock(Vec::new())]);
                let limits = PrivacyLimits { entries: 3, entry_bytes: 99, lists: 2, items: 3 };
                ChangePrivacy { owner: user, change, limits }.into()
            }
            22..=24 => {
                let key = format!("{}{number}", "k".repeat(self.pick(&[1, 3_000])));
                let row = PutPrivate { user, namespace: "n".to_owned(), key, value: vec![number as u8; 9] };
                PutPrivateWithQuota { row, bound: RowQuota { rows: 4, bytes: 9_999 } }.into()
            }
            25 | 26 => {
                let (document, words) = ("d".to_owned(), vec![Word { field: 1, text: number.to_string() }]);
                let (last, note, shown) = ("last".into(), "note".into(), "shown".into());
                SealDocument { user, document, upload: number, parts: 0, last, note, words, shown }.into()
            }
            27 => CreateGroup { name }.into(),
            28..=31 => ChangeGroupMember { name, user, is_member: number > 1 }.into(),
            32..=35 => UpdateGroupRosters { name, user, limits }.into(),
            36 => NoteLogins { logins: vec![(user, now), (other, now)] }.into(),
            37 => PutBan {
                ban: Ban { network: number.to_string(), since: now, until: Some(now), reason: None },
            }
            .into(),
            38 => MakeStreamSecret([number as u8; 32]).into(),
            // Locks the whole store, and is refused because there are accounts.
            _ => BeginRestore { id: 1 }.into(),
        }
    }

    fn of_services(&mut self) -> Command {
        let (owner, other, number) = (self.user(), self.user(), self.below(8));
        let (node, room) = ("node".to_owned(), jid(&format!("room{}@rooms.example.com", self.below(20))));
        let stamp = Timestamp::from_millis(number);
        match self.below(14) {
            0 | 1 => {
                let (config, affiliations) = (
                    NodeConfig { max_items: 3, ..NodeConfig::default() },
                    vec![(other, Affiliation::Member)],
                );
                PutPubsubNode {
                    owner,
                    node,
                    seen: None,
                    config,
                    affiliations,
                    creator: None,
                    limit: 3,
                    most_items: 9,
                }
                .into()
            }
            2..=5 => {
                let (id, publisher, payload) = (number.to_string(), other.into(), "<x/>".into());
                let item = PubsubItem { id, publisher, stamp, payload, document_bytes: 0, number: 0 };
                let publish =
                    PublishItem { owner, node, seen: 1, item, upload: None, limit: 9_999, most_items: 9 };
                ChangeItems { change: PubsubChange::Publish(publish) }.into()
            }
            6 => {
                let changes = vec![(other.into(), Some(SubscriptionState::Subscribed))];
                ChangeSubscriptions { owner, node, seen: 1, changes, limit: 3, bytes: 9_999 }.into()
            }
            7 => DeletePubsubNode { owner, node }.into(),
            8 | 9 => {
                let member =
                    RoomChange::Affiliation { user: other, value: Some("m".into()), outlasts_account: false };
                let changes = vec![
                    RoomChange::Created { by: owner, limit: Some(3) },
                    RoomChange::Listing(Some(node)),
                    member,
                ];
                let head = Some(RoomHead { revision: 1, ..RoomHead::default() });
                CreateOrEndRoom {
                    commit: CommitRoom { room, based_on: None, head, changes },
                    tombstone: None,
                }
                .into()
            }
            10 => {
                let (creator, until) = (Some(owner.clone()), Timestamp::from_millis(number + 2));
                let tombstone = RoomTombstone {
                    since: stamp,
                    until,
                    creator,
                    destroyer: None,
                    alternative: None,
                    reason: None,
                };
                let commit = CommitRoom {
                    room,
                    based_on: Some(1),
                    head: None,
                    changes: vec![RoomChange::Destroyed(owner)],
                };
                CreateOrEndRoom { commit, tombstone: Some(tombstone) }.into()
            }
            11 | 12 => {
                let (name, media_type) = (node, String::new());
                let upload = Upload {
                    size: 9,
                    name,
                    media_type,
                    node: 1,
                    stored: stamp,
                    expires: None,
                    is_lasting: false,
                };
                RecordUpload { owner, id: [number as u8; 16], upload, limit_bytes: Some(1 << 17), slot: None }
                    .into()
            }
            _ => DropUploads { ids: vec![[number as u8; 16]] }.into(),
        }
    }

    pub fn query(&mut self) -> Query {
        let (user, other, limit) = (self.user(), self.user(), self.below(30));
        let (domain, now) = ("example.com".to_owned(), Timestamp::from_millis(self.below(300)));
        let backwards = self.below(2) == 0;
        match self.below(12) {
            0..=2 => {
                let (with, start) = (self.pick(&[None, Some(other.into())]), self.pick(&[None, Some(now)]));
                let query =
                    ArchiveQuery { with, start, limit: limit as u32, backwards, ..ArchiveQuery::default() };
                ReadArchive { user, query }.into()
            }
            3 => GetArchiveEnds { user }.into(),
            4 => Login { user, documents: vec!["d".to_owned()] }.into(),
            5 => MeasureAccount { user }.into(),
            6 => ReadNumbers { user, first: limit / 3, last: limit }.into(),
            7 => {
                let rules = SweepRules { now, archive_before: Some(now), archive_bytes: None };
                FindDue { domain, after: Some(other), rules, look: limit as u32 }.into()
            }
            8 => ReadLastItems { owners: vec![user, other], nodes: vec!["node".to_owned()] }.into(),
            9 => {
                let from = self.pick(&[None, Some(jid("room4@rooms.example.com"))]);
                ListPublicRooms {
                    service: "rooms.example.com".to_owned(),
                    from,
                    backwards,
                    limit: limit as u32,
                }
                .into()
            }
            10 => ReadOutbox { pair: self.pair(), after: limit, through: u64::MAX }.into(),
            _ => SummarizeAccounts { users: vec![user, other] }.into(),
        }
    }
}
