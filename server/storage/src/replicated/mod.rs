//! The store of a node in a cluster. Every change goes through the log of the store's Raft group, and every read is
//! linearizable, whether or not the node has a replica.
//!
//! | file     | content                                                            |
//! |----------|--------------------------------------------------------------------|
//! | `remote` | how a node reads from the replicas of other nodes                  |
//! | `batches` | how it sends them several queries at once                         |
//! | `unhurried` | how a read that can wait joins the next request                |
//! | `serve`  | how a node answers requests of other nodes                         |
//! | `lag`    | whether the replica of this node is behind, so that others are used |
//!
//! **Reads** wait until the replica has all changes that were committed when the read began. So a node reads its own
//! writes and those of all others, through any replica. If the replica of this node is behind by more than
//! [`Deadlines::lag`], other replicas are used until it has caught up. Failed reads are repeated, also at other replicas,
//! until [`Deadlines::request`].
//!
//! **Writes** go to the proposer of this node, which keeps their order and has each applied once. They are repeated here
//! only if it is certain that nothing was written. If the result is unknown, they fail with [`StorageError::Unknown`].
//! Even a write that looks harmless is not repeated here, because the first attempt may still be in progress, and may be
//! applied after a later change of another client.
//!
//! If a caller reads the rows and then repeats a change whose result was unknown, but the first attempt was applied
//! after all, the repetition has this effect:
//!
//! - `CreateAccount` finds the account and returns `false`. The user can log in with the password just chosen.
//! - `SetCredentials` sets the same credentials again.
//! - `DeleteAccount` finds no account and returns `false`. Without reading first, it could delete an account that was
//!   created since.
//! - `BeginDeletion` is like `DeleteAccount`. `ContinueDeletion` makes the next step.
//! - `SetDisabled` sets the same state again. Without reading first, it could undo a later change by somebody else.
//! - `ChangeRoster`: a set writes the same item again and causes one more push. A removal fails with
//!   [`RosterError::UnknownItem`]. A subscription stanza leads to the same state, and is routed again if the RFC says
//!   so. The effects of the first attempt are lost.
//! - `SetContact` finds nothing to change. The effects of the first attempt are lost.
//! - `ChangePrivacy` leads to the same lists. A removal fails with [`PrivacyError::UnknownList`].
//! - `PutPrivate` and `PutPrivateWithQuota` write the same value again.
//! - `PutPart` writes the same part again, if the upload is still in progress.
//! - `SealDocument` finds that its upload is the current document, or that another upload has cancelled it.
//! - `NoteLogouts`, `NoteLogins` and `PutBan` store the same rows again.
//! - `ChangeGroupMember` begins with the first roster again. `UpdateGroupRosters` makes the next step.
//! - `ChangeGroupMembers` reports the users as unchanged, or begins with their first settled item again.
//! - `DeletePrivate` finds no row and returns `false`.
//! - `StoreMessage` finds the message by its id and returns the same numbers. If all owners have deleted the message
//!   since, it is stored and delivered again.
//! - `StoreOutbound` finds the message in the archive or the outbox. Without both, it is sent again.
//! - `StoreMessageOnce` finds its record and returns the same outcome. `ForgetSends` finds no records.
//! - `ClaimOutbox` and `SettleOutbox` lead to the same rows.
//! - `RetractMessage` finds the tombstone and returns `false`.
//! - `ClaimInbox` or `ClaimFromEnded` with the same `pass` returns the same messages again, except those that were received since.
//! - `ReleaseMessages` also releases messages that a session has read since, so a message may be delivered twice.
//! - `AcknowledgeMessages` finds no messages, so the returned number is lower.
//! - `AcknowledgeEarlyMessages` and `AcknowledgeAndSettle` return more messages as unknown.
//! - `MoveToInbox` puts the message into the inbox again, even if it was received since.
//! - `PurgeInbox` and `PurgeArchived` also remove messages that arrived since.
//! - `RecordDevice` and `SetArchivePreferences` write the same data again.
//! - `SweepMessages` and `SweepMailbox` delete further expired messages.
//! - `StoreStreamMessage` leaves the number of handled stanzas unchanged. A message with the same position in its stream is
//!   not stored again, even if it was deleted since. Otherwise it has the effect of `StoreMessage`.
//! - `StoreOfflineMessage`, `StoreReceipt` and `StoreDeduplicated` have the effect of one of these two.
//! - `ChangeStreams` leads to the same records, since numbers only increase. Without reading first, it could restore
//!   the record of a stream that has ended since.
//! - `BeginRestore`, `RestoreRows` and `FinishRestore` have the same effect again. They are refused if another restore
//!   has begun.
//! - `DiscardUnusedAccounts` finds its restore. `ChangeBackupHistory` writes the same record, or requests one more backup.
//! - `CreateInvitation` writes the same invitation again. `RegisterInvitee` and `ApproveInvitee` find that it is used, or
//!   that the account exists. `CreateTeamInvitation` finds its row, and `PinInvitationRooms` writes the same one.
//!   `BindInvitation` records the current marks again. `CreateMarkedGroup` and `ExpelGroupMembers` have the effect of the changes that they extend.
//!   `AcceptInvitation` counts another use, if one is left.
//! - `PutResetLink`, `PutKeyResetLink` and `PutAdminResetLink` write the same link again. `UseResetLink` finds that it is used.
//! - `EndPendingErasure` finds no row.
//! - `MakeStreamSecret` finds the secret.
//! - `IssueToken` and `GrantToken` store the same token again.
//! - `UseToken` and `RecordTokenLogin` find that the count was used and return `false`. The device has to log in by other means.
//! - `Import`, `UpdateImport` and `ExtendedImport` find their marks. `CompleteKeys` finds other keys and returns `false`.
//! - `DropTokens` and `RevokeDevices` find no tokens.
//! - `SettlePushes`, `RecordPushResults` and `RecordRoomNotified` lead to the same rows. `OweRoomPush` may cause one more notification.
//! - `SwapAcmeRow` finds its own version and returns `true`.
//! - `CommitRoom` and `CreateOrEndRoom` find another revision and return `false`.
//!
//! [`PrivacyError::UnknownList`]: althing_proto::privacy::PrivacyError::UnknownList
//! [`RosterError::UnknownItem`]: althing_proto::roster::RosterError::UnknownItem

mod batches;
mod lag;
mod remote;
mod serve;
mod unhurried;

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_cluster::backoff::Backoff;
use althing_cluster::disk::{Disk, Gate, SpaceLevel};
use althing_cluster::store_log::{StoreLog, StoreLogError};
use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout_at};

use super::embedded::Embedded;
use super::{Answer, Command, Query, Reply, StorageBackend, StorageError};

use lag::Lag;
use remote::RemoteReads;
use unhurried::WaitingReads;

pub use remote::RemoteStore;

/// The time limits of requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadlines {
    /// From a request to its answer, including repetitions.
    pub(crate) request: Duration,
    /// For the answer of one replica to a read.
    pub(crate) read: Duration,
    /// How long a read waits for one replica, of this node or another, before it asks further ones.
    pub(crate) lag: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        Deadlines {
            request: Duration::from_secs(10),
            read: Duration::from_secs(3),
            lag: Duration::from_secs(1),
        }
    }
}

/// The log has to give up a command this long before the caller's deadline, so that the caller still learns that it was
/// not written.
const ANSWERING: Duration = Duration::from_millis(500);

/// The delays between attempts. They have jitter, so that nodes that have lost the same leader do not return at the same time.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(800));

/// Interval in which a read that waits for the replica of this node checks whether the node still has one.
const REPLICA_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The store of a node in a cluster.
pub struct Replicated {
    pub(crate) log: Arc<dyn StoreLog>,
    /// The rows of this node, if it may have a replica. Only the Raft group writes them.
    pub(crate) local: Option<Arc<Embedded>>,
    remote: RemoteReads,
    waiting: WaitingReads,
    deadlines: Deadlines,
    closed: AtomicBool,
    /// Closed while the disk of this node has too little free space for rows.
    gate: Gate,
    lag: Lag,
}

impl Replicated {
    /// The store whose changes go through `log`. `local` has the rows of this node, if it may have a replica. `remote`
    /// reaches the replicas of other nodes.
    pub fn new(log: Arc<dyn StoreLog>, local: Option<Arc<Embedded>>, remote: Arc<dyn RemoteStore>) -> Self {
        let disk = local.as_ref().map(|local| local.disk() as Arc<dyn Disk>);
        let gate = Gate::new(disk, SpaceLevel::Low);
        Replicated {
            log,
            local,
            remote: RemoteReads::new(remote),
            waiting: WaitingReads::default(),
            deadlines: Deadlines::default(),
            closed: AtomicBool::new(false),
            gate,
            lag: Lag::default(),
        }
    }

    /// The rows of this node, if they are a working replica. While the disk has too little free space, the replica
    /// stands still, and other nodes are asked.
    pub(crate) fn replica(&self) -> Option<&Arc<Embedded>> {
        let local = self.local.as_ref()?;
        (self.gate.is_open() && self.log.is_replica()).then_some(local)
    }

    /// As [`replica`](Self::replica), but `None` while the replica is behind others.
    pub(crate) fn current_replica(&self) -> Option<&Arc<Embedded>> {
        let replica = self.replica()?;
        if self.lag.is_behind() { None } else { Some(replica) }
    }

    /// Refuses all later requests.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    fn check_open(&self) -> Result<(), StorageError> {
        if self.closed.load(Ordering::Acquire) { Err(StorageError::Closed) } else { Ok(()) }
    }

    /// Reads the rows of this node. Returns `None` if it takes too long, which may mean that the replica is behind others.
    async fn read_before(
        &self,
        deadline: Instant,
        rows: &Embedded,
        query: &Query,
    ) -> Option<Result<Answer, StorageError>> {
        let mut reading = std::pin::pin!(self.read_here(rows, query));
        if let Ok(read) = timeout_at(deadline.min(Instant::now() + self.deadlines.lag), &mut reading).await {
            return Some(read);
        }
        self.lag.report(&self.log, self.deadlines.lag);
        if self.lag.is_behind() {
            return None;
        }
        timeout_at(deadline, reading).await.ok()
    }

    /// Tries once to read the rows of this node.
    async fn read_here(&self, rows: &Embedded, query: &Query) -> Result<Answer, StorageError> {
        // A read changes nothing, so every failure means that it can be repeated.
        tokio::select! {
            passed = self.log.barrier() => {
                passed.map_err(|error| StorageError::Unavailable { why: error.to_string() })?;
            }
            () = self.replica_lost() => {
                return Err(StorageError::Unavailable { why: "this node has given up its replica".to_owned() });
            }
            () = self.gate.closed() => {
                return Err(StorageError::Unavailable { why: "this node's disk is full".to_owned() });
            }
        }
        rows.ask(query.clone()).await
    }

    /// Returns when this node has no replica any more. It gets no further entries then, so a barrier would never pass.
    async fn replica_lost(&self) {
        loop {
            sleep(REPLICA_CHECK_INTERVAL).await;
            if !self.log.is_replica() {
                return;
            }
        }
    }

    /// The first single query within `query` that some node does not know.
    fn unknown_part<'a>(&self, query: &'a Query) -> Option<&'a Query> {
        match query {
            Query::Together(together) => together.queries.iter().find_map(|part| self.unknown_part(part)),
            single => (single.since() > self.log.version()).then_some(single),
        }
    }

    /// Refuses a change that takes space permanently, while too few replicas have free space. This is checked once,
    /// before the change is submitted, so that a repeated change keeps its position.
    fn admit(&self, command: &Command) -> Result<(), StorageError> {
        match command.needed_space() == SpaceLevel::Enough && !self.log.has_space() {
            true => Err(StorageError::NoRoomInGroup),
            false => Ok(()),
        }
    }

    /// Checks and makes a change of this node.
    async fn submit(&self, command: Command, is_unhurried: bool) -> Result<Reply, StorageError> {
        self.check_open()?;
        command.check()?;
        if command.required_version() > self.log.version() {
            return Err(unknown_elsewhere(command.name()));
        }
        self.admit(&command)?;
        let deadline =
            if is_in_order(&command) { self.deadlines.request * 3 } else { self.deadlines.request };
        self.write_until(command, is_unhurried, Instant::now() + deadline).await
    }

    /// Makes a change. Repeats it until `deadline` while it is certain that nothing was written.
    async fn write_until(
        &self,
        command: Command,
        is_unhurried: bool,
        deadline: Instant,
    ) -> Result<Reply, StorageError> {
        let bytes = command.encode().map_err(|error| unsendable(&error))?;
        let began = Instant::now();
        let in_order = is_in_order(&command);
        let mut attempts = Attempts::until(deadline);

        loop {
            let written = match in_order {
                true if is_unhurried => {
                    self.log.write_in_order_unhurried(bytes.clone(), deadline - ANSWERING)
                }
                true => self.log.write_in_order(bytes.clone(), deadline - ANSWERING),
                false if is_unhurried => self.log.write_unhurried(bytes.clone()),
                false => self.log.write(bytes.clone()),
            };
            let why = match timeout_at(deadline, written).await {
                Ok(Ok(reply)) => return Reply::decode(&reply).map_err(|_| StorageError::Unknown),
                Ok(Err(StoreLogError::Unavailable(why))) => why,
                Ok(Err(StoreLogError::Unknown)) | Err(_) => return Err(StorageError::Unknown),
            };

            // The log has given up a command that had its position for longer than a normal request takes. A
            // repetition would put it behind later messages of the same sender.
            let has_lost_position = in_order && began.elapsed() > self.deadlines.request;
            if has_lost_position || !attempts.pause().await {
                return Err(without_group(&why));
            }
            self.check_open()?;
        }
    }
}

#[async_trait]
impl StorageBackend for Replicated {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        self.submit(command, false).await
    }

    async fn run_unhurried(&self, command: Command) -> Result<Reply, StorageError> {
        self.submit(command, true).await
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        self.check_open()?;
        query.check()?;

        let mut attempts = Attempts::until(Instant::now() + self.deadlines.request);
        loop {
            let why = match self.current_replica() {
                Some(rows) => match self.read_before(attempts.deadline, rows, &query).await {
                    Some(Err(StorageError::Unavailable { why })) => why,
                    Some(other) => return other,
                    None if self.lag.is_behind() => continue,
                    None => "this node's replica did not catch up in time".to_owned(),
                },
                None if let Some(part) = self.unknown_part(&query) => {
                    return Err(unknown_elsewhere(part.name()));
                }
                None if matches!(query, Query::Together(_)) => {
                    return Box::pin(self.ask_in_batches(&query)).await;
                }
                None => match self.read_with_waiting(&query, attempts.deadline).await {
                    Err(StorageError::Unavailable { why }) => why,
                    other => return other,
                },
            };

            if !attempts.pause().await {
                return Err(without_group(&why));
            }
            self.check_open()?;
        }
    }
}

/// Whether the change keeps its position in the log while there is no leader. If a message was repeated after later
/// ones of its sender, the receiver would get it after them. Therefore it waits longer than other changes, until the
/// log gives it up. Then it is certain that it was not stored, and the sender can be told.
pub(crate) fn is_in_order(command: &Command) -> bool {
    matches!(
        command.innermost(),
        Command::StoreMessage(_)
            | Command::StoreStreamMessage(_)
            | Command::StoreOfflineMessage(_)
            | Command::StoreReceipt(_)
            | Command::StoreOutbound(_)
            | Command::StoreMessageOnce(_)
            | Command::StoreDeduplicated(_)
            | Command::ChangeStreams(_)
    )
}

/// The error for a change or a query that nodes of an older release do not know.
pub(crate) fn unknown_elsewhere(name: &str) -> StorageError {
    StorageError::Unavailable {
        why: format!("{name} is unavailable until every node runs a release that supports it"),
    }
}

/// The error for a request that the Raft group has not served in time.
fn without_group(why: &str) -> StorageError {
    StorageError::Unavailable {
        why: format!("{why}; check that a majority of the replicas are running and can reach each other"),
    }
}

fn unsendable(error: &althing_cluster::wire::WireError) -> StorageError {
    StorageError::Unavailable { why: format!("the request cannot be sent: {error}") }
}

/// The attempts of one request.
struct Attempts {
    deadline: Instant,
    backoff: Backoff,
}

impl Attempts {
    fn until(deadline: Instant) -> Self {
        Attempts { deadline, backoff: BACKOFF }
    }

    /// Waits before the next attempt. Returns `false` if there is no time for one.
    async fn pause(&mut self) -> bool {
        let pause = self.backoff.next_jittered();
        if Instant::now() + pause >= self.deadline {
            return false;
        }
        sleep(pause).await;
        true
    }
}
