//! The push notifications (XEP-0357) that are owed to the services of an account.
//!
//! An account with registrations has a ledger. The commit of a message records there that each service is owed a notification, and
//! [`SettlePushes`] records the results. An account that is owed anything also has a mark, by which any node finds it.
//!
//! Only changes that all nodes know create a ledger. So until then, replicas of all releases store a message alike.
//!
//! Marks are sorted into hash buckets, so that each node reads only its share. Earlier releases sort them by account, so each ledger
//! says which layout it uses, and the first [`RecordPushResults`] or [`AcknowledgeAndSettle`] switches it. Every mark is settled
//! eventually, so the earlier layout empties without a separate migration.

mod acknowledgements;
mod buckets;
mod registrations;

use std::ops::Bound::Excluded;

use althing_cluster::wire;

use super::messages::{MAX_PAGE, MessageName};
use super::private::{PUSH_REGISTRATIONS, namespace_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

pub use acknowledgements::{AcknowledgeAndSettle, SessionAck};
pub use buckets::ListPushBuckets;
pub(crate) use buckets::bucketed_mark_key;
pub(crate) use registrations::revoke_registrations;
pub use registrations::{GetPushStatus, PushOrigin, PushRegistration, PushSelection, PushStatus};

/// `5` user: the [`PushLedger`], and one more byte if its mark is in a bucket.
pub(crate) const LEDGERS: Keyspace = Keyspace::of_users(b'5', RowContent::CheckedAccess);
/// `Z` user: the [`PushMark`], in the earlier layout.
const MARKS: Keyspace = Keyspace::of_users(b'Z', RowContent::CheckedAccess);
pub(crate) const ROWS: &[Keyspace] = &[LEDGERS, MARKS, buckets::BUCKETED_MARKS];

/// Identifies a registration within its account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PushServiceId(pub u64);

impl PushServiceId {
    /// The id of the registration whose private row has this key.
    pub fn of(user: &BareJid, key: &str) -> Self {
        PushServiceId(MessageName::of(user, key).0)
    }
}

/// A place in the sequence of all that an account is notified of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushPosition {
    /// The number of a message in the account.
    pub message: u64,
    /// A number from [`OweRoomPush`].
    pub room_text: u64,
}

impl PushPosition {
    /// After all other positions.
    pub const END: PushPosition = PushPosition { message: u64::MAX, room_text: u64::MAX };
}

/// The notifications of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushLedger {
    /// The last message that the account has received, and the last text of a room.
    pub position: PushPosition,
    /// The time of the later one.
    pub stamp: Timestamp,
    /// One record for each registration.
    pub services: Vec<PushRecord>,
}

/// What is owed to one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushRecord {
    /// The registration.
    pub service: PushServiceId,
    /// Since when a message or a text waits for a notification.
    pub owed_since: Option<Timestamp>,
    /// The number of the first such message.
    pub first_message: Option<u64>,
    /// The number of the last such text of a room.
    pub last_room_text: Option<u64>,
    /// The notification that has to be repeated.
    pub failure: Option<PushFailure>,
}

/// A series of failed notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushFailure {
    /// The time of the first one.
    pub since: Timestamp,
    /// Their number.
    pub attempts: u32,
    /// When the next attempt is due.
    pub retry_at: Timestamp,
    /// Whether one of them was to alert the user.
    pub is_urgent: bool,
}

/// The earliest times in the records of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushMark {
    /// See [`PushRecord::owed_since`].
    pub owed_since: Option<Timestamp>,
    /// See [`PushFailure::retry_at`].
    pub retry_at: Option<Timestamp>,
}

impl PushRecord {
    /// The times of this record. The default value if nothing is owed.
    pub fn mark(&self) -> PushMark {
        PushMark { owed_since: self.owed_since, retry_at: self.failure.map(|failure| failure.retry_at) }
    }

    fn settle(&mut self, result: &PushResult, last: PushPosition, last_stamp: Timestamp) {
        if let Some(through) = result.through {
            let first = self.first_message.map(|first| first.max(through.message.saturating_add(1)));
            self.first_message = first.filter(|first| *first <= last.message);
            self.last_room_text.take_if(|text| *text <= through.room_text);
            let has_more = self.first_message.is_some() || self.last_room_text.is_some();
            self.owed_since = has_more.then_some(last_stamp);
        }
        let urgent = self.failure.filter(|failure| failure.is_urgent);
        self.failure = match result.outcome {
            PushOutcome::Done => None,
            PushOutcome::DoneSilently => urgent.map(|failure| PushFailure { attempts: 0, ..failure }),
            PushOutcome::Failed(new) => {
                Some(PushFailure { is_urgent: new.is_urgent || urgent.is_some(), ..new })
            }
        };
    }
}

impl PushLedger {
    fn mark(&self) -> PushMark {
        let marks = || self.services.iter().map(PushRecord::mark);
        PushMark {
            owed_since: marks().filter_map(|mark| mark.owed_since).min(),
            retry_at: marks().filter_map(|mark| mark.retry_at).min(),
        }
    }

    fn settle(&mut self, result: &PushResult) {
        if let Some(record) = self.services.iter_mut().find(|it| it.service == result.service) {
            record.settle(result, self.position, self.stamp);
        }
    }
}

/// A ledger that is being changed.
struct LedgerRow {
    ledger: PushLedger,
    is_bucketed: bool,
    /// The mark in the store; the default value if there is none.
    stored_mark: PushMark,
}

impl LedgerRow {
    fn decode(key: &[u8], value: &[u8]) -> Result<Self, Fault> {
        let (ledger, rest) =
            wire::decode_first::<PushLedger>(value).map_err(|error| Fault::row(key, &error))?;
        Ok(LedgerRow { stored_mark: ledger.mark(), ledger, is_bucketed: !rest.is_empty() })
    }

    fn read(rows: &Tx<'_, '_>, user: &BareJid) -> Result<Option<Self>, Fault> {
        let key = LEDGERS.key(user);
        rows.with_row(&key, |value| Self::decode(&key, value))?.transpose()
    }

    fn query(rows: &Rows, user: &BareJid) -> Result<Option<PushLedger>, Fault> {
        let key = LEDGERS.key(user);
        rows.with_row(&key, |value| Self::decode(&key, value).map(|row| row.ledger))?.transpose()
    }

    /// Switches to the layout that earlier releases cannot read.
    fn move_to_bucket(&mut self, rows: &mut Tx<'_, '_>, user: &BareJid) {
        if !self.is_bucketed && self.stored_mark != PushMark::default() {
            rows.remove(MARKS.of(user));
            self.stored_mark = PushMark::default();
        }
        self.is_bucketed = true;
    }

    /// Writes the ledger, and its mark if that has changed.
    fn write(self, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<(), Fault> {
        let mark_key = || if self.is_bucketed { bucketed_mark_key(user) } else { MARKS.of(user) };
        match self.ledger.mark() {
            mark if mark == self.stored_mark => {}
            mark if mark == PushMark::default() => rows.remove(mark_key()),
            mark => rows.put(mark_key(), &mark)?,
        }
        match self.ledger.services.is_empty() {
            true => rows.take(LEDGERS.of(user)).map(drop),
            false if self.is_bucketed => rows.put(LEDGERS.key(user), &(&self.ledger, true)),
            false => rows.put(LEDGERS.key(user), &self.ledger),
        }
    }
}

/// The ledger of `user`, with one record for each present registration.
fn current_ledger(rows: &Tx<'_, '_>, user: &BareJid) -> Result<LedgerRow, Refusal> {
    // All rows are read before the first refusal, so that PostgreSQL sends them in one round trip.
    let stored = LedgerRow::read(rows, user)?;
    let mut services = Vec::new();
    rows.visit_list(&namespace_key(user, PUSH_REGISTRATIONS), &mut |name, _| {
        services.push(PushServiceId::of(user, &String::from_utf8_lossy(name)));
    })?;
    rows.need_account(user)?;

    let ledger = PushLedger {
        position: PushPosition::default(),
        stamp: Timestamp::from_millis(0),
        services: Vec::new(),
    };
    let mut row =
        stored.unwrap_or(LedgerRow { ledger, is_bucketed: false, stored_mark: PushMark::default() });
    let ledger = &mut row.ledger;
    let old_records = std::mem::take(&mut ledger.services);
    for service in services {
        let new = PushRecord {
            service,
            owed_since: None,
            first_message: None,
            last_room_text: None,
            failure: None,
        };
        ledger.services.push(old_records.iter().find(|old| old.service == service).cloned().unwrap_or(new));
    }
    Ok(row)
}

/// Records that `user` has received the message with this number. It costs an account without registrations one lookup.
pub(crate) fn owe_message(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    number: u64,
    stamp: Timestamp,
) -> Result<(), Fault> {
    let Some(mut row) = LedgerRow::read(rows, user)? else { return Ok(()) };
    let ledger = &mut row.ledger;
    (ledger.position.message, ledger.stamp) = (number, stamp);
    for record in &mut ledger.services {
        record.first_message.get_or_insert(number);
        record.owed_since.get_or_insert(stamp);
    }
    row.write(rows, user)
}

/// Records that services are owed a notification of a text in a room. Returns the new [`PushPosition::room_text`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OweRoomPush {
    /// The account.
    pub user: BareJid,
    /// The services; at most [`MAX_PAGE`].
    pub services: Vec<PushServiceId>,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for OweRoomPush {
    /// Never `None`.
    type Outcome = Option<u64>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.services.len(), MAX_PAGE)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        let mut row = current_ledger(rows, &self.user)?;
        let number = row.ledger.position.room_text + 1;
        (row.ledger.position.room_text, row.ledger.stamp) = (number, self.now);
        for record in row.ledger.services.iter_mut().filter(|it| self.services.contains(&it.service)) {
            record.last_room_text = Some(number);
            record.owed_since.get_or_insert(self.now);
        }
        row.write(rows, &self.user)?;
        Ok(Some(number))
    }
}

/// How a notification has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushOutcome {
    /// The service has accepted an alert, or needs no notification.
    Done,
    /// The service has accepted a notification without an alert. An alert that has failed is still repeated.
    DoneSilently,
    /// It has to be repeated.
    Failed(PushFailure),
}

/// The result for one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushResult {
    /// The registration.
    pub service: PushServiceId,
    /// The position up to which nothing else is owed to it.
    pub through: Option<PushPosition>,
    /// The outcome.
    pub outcome: PushOutcome,
}

/// Records the results of notifications. It also adds new registrations to the ledger, and removes those that have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettlePushes {
    /// The account.
    pub user: BareJid,
    /// The results; at most [`MAX_PAGE`].
    pub results: Vec<PushResult>,
}

impl Apply for SettlePushes {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.results.len(), MAX_PAGE)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let mut row = current_ledger(rows, &self.user)?;
        for result in &self.results {
            row.ledger.settle(result);
        }
        Ok(row.write(rows, &self.user)?)
    }
}

/// As [`SettlePushes`], for results that may be committed late: a success does not cancel the retry of an alert that could be
/// about a later message. It also moves the account's mark to its bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPushResults(pub SettlePushes);

impl Apply for RecordPushResults {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        self.0.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let SettlePushes { user, results } = self.0;
        let mut row = current_ledger(rows, &user)?;
        let last = row.ledger.position;
        for mut result in results {
            let is_behind =
                result.through.is_some_and(|it| it.message < last.message || it.room_text < last.room_text);
            if is_behind && result.outcome == PushOutcome::Done {
                result.outcome = PushOutcome::DoneSilently;
            }
            row.ledger.settle(&result);
        }
        row.move_to_bucket(rows, &user);
        Ok(row.write(rows, &user)?)
    }
}

/// The ledger of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPushLedger {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetPushLedger {
    type Answer = Option<PushLedger>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        LedgerRow::query(rows, &self.user)
    }
}

/// A page of the accounts that are owed a notification, and whose marks are not [in buckets](ListPushBuckets) yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPushMarks {
    /// The last account of the previous page.
    pub after: Option<BareJid>,
}

impl Lookup for ListPushMarks {
    type Answer = Page<(BareJid, PushMark)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let start = self.after.as_ref().map_or(vec![MARKS.kind()], |user| MARKS.of(user));
        // Without the lock of batches: the walk passes many deleted rows, and must not keep the writer waiting.
        Page::read(u64::MAX, MAX_PAGE, |limit| {
            let marks = rows.tree().rest_of_prefix(&[MARKS.kind()], Excluded(start)).expecting(limit);
            let entries =
                marks.map(|row| row.and_then(|(key, value)| Ok((MARKS.user(&key)?, decode(&key, &value)?))));
            entries.take(limit).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::messages::{JULIET, ROMEO, id, keep, message};
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{
        Answer, Command, CreateAccount, DeleteAccount, DeletePrivate, InboxAck, InboxShares, PutPrivate,
        Query, Storage, StoreReceipt,
    };

    on_every_backend!(
        a_mark_stays_until_each_service_has_all,
        a_silent_push_replaces_no_alert,
        an_acknowledgement_settles_only_its_own_messages,
        a_late_success_keeps_the_retry_of_a_later_alert,
        each_mark_moves_to_exactly_one_share
    );

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn service(key: &str) -> PushServiceId {
        PushServiceId::of(&jid(JULIET), key)
    }

    async fn register(storage: &Storage, keys: &[&str]) {
        for user in [JULIET, ROMEO] {
            storage.run(CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
        }
        for key in keys {
            let namespace = PUSH_REGISTRATIONS.to_owned();
            let key = (*key).to_owned();
            let registration =
                PushRegistration { resource: Some(key.clone()), ..PushRegistration::default() };
            let value = registration.encode().unwrap();
            storage.run(PutPrivate { user: jid(JULIET), namespace, key, value }).await.unwrap();
        }
    }

    /// Records a result, and returns the mark after it.
    async fn settle(
        storage: &Storage,
        key: &str,
        through: (u64, u64),
        outcome: PushOutcome,
    ) -> Option<PushMark> {
        let through = Some(PushPosition { message: through.0, room_text: through.1 });
        let results = vec![PushResult { service: service(key), through, outcome }];
        storage.run(SettlePushes { user: jid(JULIET), results }).await.unwrap();
        mark(storage).await
    }

    async fn mark(storage: &Storage) -> Option<PushMark> {
        let mut marks = storage.ask(ListPushMarks { after: None }).await.unwrap().rows;
        assert!(marks.iter().all(|(user, _)| *user == jid(JULIET)));
        marks.pop().map(|(_, mark)| mark)
    }

    async fn a_mark_stays_until_each_service_has_all(storage: Storage) {
        let owed = |since| Some(PushMark { owed_since: Some(at(since)), retry_at: None });
        register(&storage, &["a", "b"]).await;
        keep(&storage, [1]).await;
        assert_eq!(mark(&storage).await, None, "a replica of an older release would write none");
        assert_eq!(settle(&storage, "a", (0, 0), PushOutcome::Done).await, None);
        keep(&storage, [2, 3]).await;
        assert_eq!(settle(&storage, "a", (3, 0), PushOutcome::Done).await, owed(2));
        assert_eq!(settle(&storage, "b", (2, 0), PushOutcome::Done).await, owed(3));
        let text = OweRoomPush { user: jid(JULIET), services: vec![service("a")], now: at(4) };
        assert_eq!(storage.run(text).await, Ok(Some(1)));
        assert_eq!(settle(&storage, "b", (3, 0), PushOutcome::Done).await, owed(4));
        assert_eq!(settle(&storage, "a", (3, 0), PushOutcome::Done).await, owed(4));
        assert_eq!(settle(&storage, "a", (3, 1), PushOutcome::Done).await, None);
        keep(&storage, [3]).await;
        assert_eq!(mark(&storage).await, None, "a repeated message is not owed again");

        keep(&storage, [5]).await;
        for key in ["a", "b"] {
            let namespace = PUSH_REGISTRATIONS.to_owned();
            let key = key.to_owned();
            storage.run(DeletePrivate { user: jid(JULIET), namespace, key }).await.unwrap();
        }
        assert_eq!(settle(&storage, "a", (0, 0), PushOutcome::Done).await, None);
        assert_eq!(storage.ask(GetPushLedger { user: jid(JULIET) }).await, Ok(None));
    }

    async fn a_silent_push_replaces_no_alert(storage: Storage) {
        let failed = |is_urgent| {
            PushOutcome::Failed(PushFailure { since: at(1), attempts: 1, retry_at: at(9), is_urgent })
        };
        let due = Some(PushMark { owed_since: None, retry_at: Some(at(9)) });
        register(&storage, &["a"]).await;
        for (outcome, expected) in [
            (failed(false), due),
            (PushOutcome::DoneSilently, None),
            (failed(true), due),
            (failed(false), due),
            (PushOutcome::DoneSilently, due),
            (PushOutcome::Done, None),
        ] {
            assert_eq!(settle(&storage, "a", (0, 0), outcome).await, expected, "{outcome:?}");
        }
    }

    async fn record(storage: &Storage, user: &BareJid, results: Vec<PushResult>) {
        storage.run(RecordPushResults(SettlePushes { user: user.clone(), results })).await.unwrap();
    }

    async fn marked(storage: &Storage, share: ListPushBuckets) -> Vec<BareJid> {
        storage.ask(share).await.unwrap().rows.into_iter().map(|(user, _)| user).collect()
    }

    async fn an_acknowledgement_settles_only_its_own_messages(storage: Storage) {
        register(&storage, &["a", "b"]).await;
        record(&storage, &jid(JULIET), Vec::new()).await;
        keep(&storage, [1, 2]).await;
        storage
            .run(OweRoomPush { user: jid(JULIET), services: vec![service("a")], now: at(3) })
            .await
            .unwrap();
        let shares = InboxShares::UNLIMITED;
        storage.run(StoreReceipt { message: message(3, 0), handled: None, key: None, shares }).await.unwrap();
        for (number, resource, first) in
            [(1, None, Some(1)), (1, Some("desk"), Some(1)), (1, Some("a"), Some(2)), (2, Some("a"), None)]
        {
            let message = InboxAck { user: jid(JULIET), id: id(number), device: None };
            let acks = vec![SessionAck { message, resource: resource.map(str::to_owned) }];
            assert_eq!(storage.run_unhurried(AcknowledgeAndSettle { acks }).await, Ok(vec![]));
            let records = storage.ask(GetPushLedger { user: jid(JULIET) }).await.unwrap().unwrap().services;
            let owed = Vec::from_iter(records.iter().map(|it| (it.first_message, it.last_room_text)));
            assert_eq!(owed, [(first, Some(1)), (Some(1), None)]);
        }
    }

    async fn a_late_success_keeps_the_retry_of_a_later_alert(storage: Storage) {
        register(&storage, &["a"]).await;
        record(&storage, &jid(JULIET), Vec::new()).await;
        keep(&storage, [1, 2]).await;
        let failed =
            PushOutcome::Failed(PushFailure { since: at(1), attempts: 1, retry_at: at(9), is_urgent: true });
        for (message, outcome, marks) in
            [(2, failed, 1), (1, PushOutcome::Done, 1), (2, PushOutcome::Done, 0)]
        {
            let through = Some(PushPosition { message, room_text: 0 });
            record(&storage, &jid(JULIET), vec![PushResult { service: service("a"), through, outcome }])
                .await;
            assert_eq!(marked(&storage, ListPushBuckets::share(0, 1)).await.len(), marks);
        }
    }

    async fn each_mark_moves_to_exactly_one_share(storage: Storage) {
        for number in 0..16 {
            let user = jid(&format!("u{number}@d"));
            let namespace = PUSH_REGISTRATIONS.to_owned();
            storage.run(CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
            storage
                .run(PutPrivate { user: user.clone(), namespace, key: "a".to_owned(), value: vec![1] })
                .await
                .unwrap();
            let services = vec![PushServiceId::of(&user, "a")];
            storage.run(OweRoomPush { user: user.clone(), services, now: at(1) }).await.unwrap();
            assert_eq!(storage.ask(ListPushMarks { after: None }).await.unwrap().rows.len(), 1);
            record(&storage, &user, Vec::new()).await;
        }
        let all = marked(&storage, ListPushBuckets::share(0, 1)).await;
        let mut joined = Vec::new();
        for rank in 0..3 {
            let share = marked(&storage, ListPushBuckets::share(rank, 3)).await;
            assert!((2..=9).contains(&share.len()), "{share:?}");
            joined.extend(share);
        }
        assert_eq!((all.len(), &joined), (16, &all));
        storage.run(DeleteAccount { user: all[1].clone() }).await.unwrap();
        let rest = ListPushBuckets { after: Some(all[0].clone()), ..ListPushBuckets::share(0, 1) };
        assert_eq!(marked(&storage, rest).await, all[2..]);
    }

    #[test]
    fn golden_bytes_of_version_6() {
        let message = InboxAck { user: jid("j@d"), id: id(1), device: None };
        let acks = vec![SessionAck { message, resource: Some("r".to_owned()) }];
        let results = RecordPushResults(SettlePushes { user: jid("j@d"), results: Vec::new() });
        let commands: [(String, Command); 2] = [
            ("0192036a406400".to_owned(), results.into()),
            (format!("019301036a4064{}00010172", id(1)), AcknowledgeAndSettle { acks }.into()),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Query, [("0193408000", Query::from(ListPushBuckets::share(1, 4)))]);
        assert_eq!(bucketed_mark_key(&jid("j@d")), b"\x7f\xb6d\0j\0");
    }

    #[test]
    fn golden_bytes() {
        let user = jid("j@d");
        let service = PushServiceId(7);
        let failure = PushFailure { since: at(1), attempts: 2, retry_at: at(3), is_urgent: true };
        let position = PushPosition { message: 4, room_text: 5 };
        let results =
            vec![PushResult { service, through: Some(position), outcome: PushOutcome::Failed(failure) }];
        let commands: [(&str, Command); 2] = [
            ("0190036a406401070104050201020301", SettlePushes { user: user.clone(), results }.into()),
            (
                "0191036a4064010706",
                OweRoomPush { user: user.clone(), services: vec![service], now: at(6) }.into(),
            ),
        ];
        assert_golden!(Command, commands);
        let owed_since = Some(at(6));
        let failure = Some(failure);
        let record =
            PushRecord { service, owed_since, first_message: Some(4), last_room_text: None, failure };
        let marks = Page { rows: vec![(user, record.mark())], more: false };
        let ledger = PushLedger { position, stamp: at(6), services: vec![record] };
        let answers = [
            ("019001040506010701060104000101020301", Answer::GetPushLedger(Some(ledger))),
            ("019101036a40640106010300", Answer::ListPushMarks(marks)),
        ];
        assert_golden!(Answer, answers);
    }
}
