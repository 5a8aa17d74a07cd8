//! The list of everything that the store keeps. Each concern has a file and an entry with its changes, then its
//! queries.
//!
//! Each change and query has a number, by which it is identified between nodes and in the log of the store's Raft
//! group. A number is never reused. `since` is the first version of the protocol between nodes that knows the concern:
//! a number, or the [`Feature`](althing_cluster::feature::Feature) that callers ask for first. It cannot be used while a
//! node of the cluster speaks an older version. A change or query that is newer than its concern has a `since` of its own.
//! `Kind for Type` is a query whose variant in [`Query`] and [`Answer`] has another name than its type.
//!
//! Kinds that are newer than release 0.6.0 are listed in `concerns/added.rs`.

pub(crate) mod accounts;
pub(crate) mod acme;
pub(crate) mod activity;
pub(crate) mod added;
pub(crate) mod announcements;
pub(crate) mod api_keys;
pub(crate) mod approvals;
pub(crate) mod archive;
pub(crate) mod bans;
pub(crate) mod block_lists;
pub(crate) mod console;
pub(crate) mod conversations;
pub(crate) mod counters;
pub(crate) mod directories;
pub(crate) mod documents;
pub(crate) mod domain_settings;
pub(crate) mod domains;
pub(crate) mod duplicates;
pub(crate) mod events;
pub(crate) mod future_tails;
pub(crate) mod groups;
pub(crate) mod holds;
pub(crate) mod imports;
pub(crate) mod inbox;
pub(crate) mod invitations;
pub(crate) mod last_backup;
pub(crate) mod life_cycle;
pub(crate) mod logins;
pub(crate) mod logouts;
pub(crate) mod messages;
pub(crate) mod numbers;
pub(crate) mod outbox;
pub(crate) mod person_groups;
pub(crate) mod plugin_values;
pub(crate) mod plugins;
pub(crate) mod presence;
pub(crate) mod privacy;
pub(crate) mod private;
pub(crate) mod pubsub;
pub(crate) mod push;
pub(crate) mod read_positions;
pub(crate) mod receipts;
pub mod refusals;
pub(crate) mod reports;
pub(crate) mod reset_links;
pub(crate) mod retention;
pub(crate) mod rooms;
pub(crate) mod rosters;
pub(crate) mod sends;
pub(crate) mod server_blocks;
pub(crate) mod shares;
pub(crate) mod sign_on;
pub(crate) mod streams;
pub(crate) mod subscriptions;
pub(crate) mod together;
pub(crate) mod tokens;
pub(crate) mod traces;
pub(crate) mod unused;
pub(crate) mod uploads;
pub(crate) mod usage;
pub(crate) mod web_push;
pub(crate) mod webhooks;

use althing_cluster::disk::SpaceLevel;
use althing_cluster::feature::is_added;

use crate::StorageError;
use crate::concern::{Apply, Fault, Lookup, Refusal, Rows, Tx};
use crate::embedded::backup;
use crate::embedded::view::View;
use crate::keyspace::Keyspace;
use crate::reply::{Outcome, Reply};
use crate::request::Asked;
use crate::tagged::tagged;
use added::{AddedAnswer, AddedCommand, AddedQuery};

macro_rules! last {
    ($only:literal) => {
        $only
    };
    ($only:ident) => {
        althing_cluster::feature::Feature::$only.since()
    };
    ($first:tt $second:tt) => {
        last!($second)
    };
}

macro_rules! query_type {
    ($concern:ident $kind:ident) => {
        $concern::$kind
    };
    ($concern:ident $kind:ident $type:ident) => {
        $concern::$type
    };
}

macro_rules! concerns {
    ($(
        $concern:ident since $since:tt
        { $($number:literal $change:ident $(since $change_since:tt)?),* $(,)? }
        { $($asked:literal $question:ident $(for $type:ident)? $(since $question_since:tt)?),* $(,)? }
    )*) => {
        tagged! {
            /// A change of the store.
            #[allow(missing_docs, reason = "each kind is described by the type with its name")]
            pub enum Command or AddedCommand { $($($number $change($concern::$change), since last!($since $($change_since)?);)*)* }
        }

        tagged! {
            /// A query to the store.
            #[allow(missing_docs, reason = "each kind is described by the type with its name")]
            pub enum Query or AddedQuery { $($($asked $question(query_type!($concern $question $($type)?)), since last!($since $($question_since)?);)*)* }
        }

        tagged! {
            /// The answer to a query. Each kind has the name and the number of its query.
            #[allow(missing_docs, reason = "each kind is described by the type with its name")]
            pub enum Answer or AddedAnswer { $($($asked $question(<query_type!($concern $question $($type)?) as Lookup>::Answer), since last!($since $($question_since)?);)*)* }
        }

        const _: () = {
            $($(assert!(!is_added(last!($since $($change_since)?)), "this table is frozen: add the change to concerns/added.rs");)*)*
            $($(assert!(!is_added(last!($since $($question_since)?)), "this table is frozen: add the query to concerns/added.rs");)*)*
        };

        impl Command {
            /// See [`Change::check`](crate::Change::check).
            ///
            /// # Errors
            /// As [`Change::check`](crate::Change::check).
            pub fn check(&self) -> Result<(), StorageError> {
                match self { $($(Command::$change(change) => change.check(),)*)* }
            }

            /// See [`Change::needed_space`](crate::Change::needed_space).
            pub fn needed_space(&self) -> SpaceLevel {
                match self { $($(Command::$change(change) => change.needed_space(),)*)* }
            }

            /// See [`Change::wants`](crate::Change::wants).
            pub(crate) fn wants(&self) -> Vec<Vec<u8>> {
                let mut keys = Vec::new();
                match self { $($(Command::$change(change) => change.wants(&mut keys),)*)* }
                keys
            }

            /// Makes the change in `view`. If it is refused or fails, the view is unchanged.
            pub(crate) fn apply(self, view: &mut View<'_>) -> Result<Reply, Fault> {
                let is_restore = matches!(
                    self,
                    Command::DiscardUnusedAccounts(_) | Command::BeginRestore(_) | Command::RestoreRows(_) | Command::FinishRestore(_)
                );
                view.apply(is_restore, |rows| self.apply_to(rows))
            }

            /// See [`Change::apply`](crate::Change::apply).
            pub(crate) fn apply_to(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
                match self { $($(Command::$change(change) => change.apply(rows).map(Outcome::into_reply),)*)* }
            }
        }

        impl Query {
            /// See [`Question::check`](crate::Question::check).
            ///
            /// # Errors
            /// As [`Question::check`](crate::Question::check).
            pub fn check(&self) -> Result<(), StorageError> {
                if let Some(added) = self.added() {
                    return added.check();
                }
                match self { $($(Query::$question(question) => question.check(),)*)* }
            }

            pub(crate) fn read(&self, rows: &Rows) -> Result<Answer, Fault> {
                if let Some(added) = self.added() {
                    return added.read(rows).map(Answer::from);
                }
                match self { $($(Query::$question(question) => question.read(rows).map(Answer::$question),)*)* }
            }
        }

        $($(
            impl From<$concern::$change> for Command {
                fn from(change: $concern::$change) -> Self {
                    Command::$change(change)
                }
            }
        )*)*

        $($(
            impl From<query_type!($concern $question $($type)?)> for Query {
                fn from(question: query_type!($concern $question $($type)?)) -> Self {
                    Query::$question(question)
                }
            }

            impl Asked for query_type!($concern $question $($type)?) {
                fn answer(answer: Answer) -> Option<Self::Answer> {
                    match answer {
                        _ if answer.added().is_some() => None,
                        Answer::$question(found) => Some(found),
                        _ => None,
                    }
                }
            }
        )*)*

        $(pub use $concern::*;)*

        /// The kinds of rows of each concern, with the concern's name.
        pub(crate) fn keyspaces_by_concern() -> impl Iterator<Item = (&'static str, &'static [Keyspace])> {
            [$((stringify!($concern), $concern::ROWS)),*].into_iter()
        }

        /// All kinds of rows.
        pub(crate) fn keyspaces() -> impl Iterator<Item = &'static Keyspace> {
            keyspaces_by_concern().flat_map(|(_, kinds)| kinds)
        }
    };
}

/// The kind of the row with this key; `None` if this release does not know it.
pub(crate) fn kind_of(key: &[u8]) -> Option<&'static Keyspace> {
    static KINDS: std::sync::LazyLock<[Option<&Keyspace>; 256]> = std::sync::LazyLock::new(|| {
        let mut kinds = [None; 256];
        keyspaces().for_each(|kind| kinds[usize::from(kind.kind())] = Some(kind));
        kinds
    });
    KINDS[usize::from(*key.first()?)]
}

concerns! {
    accounts since 1 {
        1 CreateAccount, 2 SetCredentials, 3 DeleteAccount, 40 SetDisabled,
        41 BeginDeletion since StepwiseDeletion, 42 ContinueDeletion since StepwiseDeletion,
    } {
        1 GetAccount, 2 ListAccounts, 40 GetStanding for GetAccountStatus, 41 ListDisabled, 42 ListDeletions since StepwiseDeletion,
        43 GetAccess since 6, 44 GetAccountIds since 6,
    }
    life_cycle since LifeCycle { 43 WithLifeCycle, 44 ApplyLifeCycle } {}
    rosters since 1 { 4 ChangeRoster, 440 SetContact since 5 }
        { 3 LoadRoster, 4 GetRosterItem, 7 GetRosterNews for GetRosterUpdates, 440 ListRosterItems since 5 }
    privacy since 1 { 30 ChangePrivacy } { 30 LoadPrivacy, 31 CheckPeer }
    private since 1 { 5 PutPrivate, 6 DeletePrivate, 20 PutPrivateWithQuota } { 5 GetPrivate, 6 ListPrivate }
    documents since 1 { 21 PutPart, 22 SealDocument, 441 ReplaceDocument since 5 } { 20 LoadDocument, 21 SearchDirectory }
    logouts since 1 { 23 NoteLogouts } { 22 GetLogout }
    logins since 1 {} { 23 Login }
    together since 5 {} { 24 Together, 25 ReadBatch since ReadBatches }
    messages since 1 { 50 StoreMessage, 51 RetractMessage } {}
    inbox since 1 {
        52 ClaimInbox, 53 ReleaseMessages, 54 AcknowledgeMessages, 55 PurgeInbox, 56 RecordDevice, 90 AcknowledgeEarlyMessages,
        91 MoveToInbox,
    } { 50 ReadInbox, 51 ListInbox, 52 GetInboxMessage, 53 GetInboxSummary }
    shares since InboxShares { 60 StoreOfflineMessage } {}
    receipts since Receipts { 680 StoreReceipt } { 680 GetInboxUsage }
    duplicates since Duplicates {} {}
    archive since 1 { 57 SetArchivePreferences } { 54 ReadArchive, 55 GetArchiveEnds, 56 GetArchivePreferences }
    retention since 1 { 58 SweepMessages }
        { 57 FindDue, 58 ListMailboxes since RetentionShares, 59 FindDueAmong since RetentionShares }
    future_tails since ClockRepair { 860 LowerArchiveTail } { 860 FindFutureArchives, 861 FindFutureTail }
    streams since 1 { 80 StoreStreamMessage, 81 ChangeStreams, 82 MakeStreamSecret }
        { 80 GetStream, 81 ListStreams, 82 IsStreamClosed since 6 }
    tokens since 2 {
        140 IssueToken, 141 UseToken, 142 DropTokens, 360 GrantToken since TokenDevices, 361 RecordTokenLogin since TokenDevices,
        362 RevokeDevices since TokenDevices,
    } { 140 GetTokens, 360 GetTokenDevice since TokenDevices, 361 ListTokenDevices since TokenDevices }
    numbers since 2 {} { 150 GetLastNumber, 151 ReadNumbers, 220 GetMailboxes since 4 }
    usage since 2 {} { 160 MeasureAccount }
    pubsub since 2 {
        170 PutPubsubNode, 171 PublishItem, 172 RetractItems, 173 DeletePubsubNode, 174 PutItemPart, 175 DropItemParts,
        176 ChangeItems since PubsubOptions, 177 ConfigureNode since PubsubOptions, 178 TrimItems since PubsubOptions,
    } {
        170 GetPubsubNode, 171 ListPubsubNodes, 172 ReadItems, 173 ReadLastItems, 176 GetConfiguredNode since PubsubOptions,
        177 GetNodeOptions since PubsubOptions, 178 GetPubsubPosition since PubsubOptions, 179 FindExpiredItems since PubsubOptions,
        182 ListServiceAffiliations since ServiceAffiliations, 183 GetPubsubPositions since BucketCounters,
    }
    counters since BucketCounters {} {}
    subscriptions since 2 { 180 ChangeSubscriptions } { 180 ListSubscriptions, 181 FindSubscriptions }
    uploads since 2 {
        190 StoreUpload, 191 DropUploads, 193 RecordUpload since UploadRecords, 194 SettleUploadSlots since UploadRecords,
        970 RecordUploadExpiry since UploadCleanup,
    } {
        190 GetUploads, 191 CheckUploadRoom for CheckUploadSpace, 192 FindDueUploads, 193 FindDueSlots since UploadRecords,
        210 ListUploads since 4,
        970 GetLongestUploadExpiry since UploadCleanup, 971 ListUploadOwners since UploadCleanup,
    }
    rooms since 3 {
        200 CommitRoom, 206 CreateOrEndRoom since RoomTombstones, 270 CommitRoomAndSend since 4, 410 RecordRoomNotified since 5,
    } {
        200 GetRoomHead, 201 ReadRoomRows, 202 ReadRoomArchive, 203 ListRooms, 204 ListPublicRooms, 205 ListRoomsOfUser,
        206 GetRoomTombstone since RoomTombstones, 270 GetRoomOverflows since 4, 410 GetUnnotified since 5,
        411 ListRoomFollowers since 5, 495 DescribePublicRooms since 5,
        961 FindNextDomain since DataDomains,
    }
    outbox since Federation { 230 StoreOutbound, 231 ClaimOutbox, 232 SettleOutbox }
        { 230 GetOutbox, 231 ListOutboxes, 232 ReadOutbox }
    announcements since 4 { 250 RecordAnnouncement, 251 WithdrawAnnouncement } { 250 ListAnnouncements }
    imports since Imports {
        340 Import, 341 CompleteKeys, 590 UpdateImport since 5, 790 ExtendedImport since ExtendedImport,
        950 RecordErasure since ErasureRecords,
    } { 340 GetImportState, 341 GetMissingKeys, 342 CheckImportMarks, 590 ListImportMarks since 5, 950 GetErasure since ErasureRecords }
    invitations since Invitations { 310 CreateInvitation, 311 RegisterInvitee, 312 ApproveInvitee, 313 DeleteInvitation }
        { 310 GetInvitation, 311 ListInvitations, 312 IsNameReserved }
    acme since 4 { 300 SwapAcmeRow } { 300 GetAcmeRow, 301 ListAcmeVersions }
    groups since 4 {
        320 CreateGroup, 321 DeleteGroup, 322 ChangeGroupMember, 323 UpdateGroupRosters,
        550 ChangeGroupMembers since DerivedRosters, 551 CreateDomainGroup since DomainGroups,
    } {
        320 ListGroups, 321 GetGroupMembers, 550 LoadOwnRoster since DerivedRosters, 551 GetMemberList since DerivedRosters,
        790 LoadUngroupedRoster since ExtendedImport,
    }
    bans since Bans { 330 PutBan, 331 RemoveBan } { 330 ListBans }
    activity since AccountActivity { 335 NoteLogins } { 335 SummarizeAccounts }
    push since PushLedgers {
        400 SettlePushes, 401 OweRoomPush, 402 RecordPushResults since 6, 403 AcknowledgeAndSettle since PushBuckets,
    } {
        400 GetPushLedger, 401 ListPushMarks, 402 GetPushStatus since PushOrigins, 403 ListPushBuckets since PushBuckets,
    }
    api_keys since 5 { 420 CreateApiKey, 421 RemoveApiKey, 422 NoteApiKeyUse, 423 RetireApiKey since Rights }
        { 420 GetApiKey, 421 ListApiKeys }
    conversations since 5 {}
        { 425 ListConversations, 426 CountUnread, 821 ListRecentChats since 6, 822 ListRoomConversations since 6 }
    read_positions since ReadPositions { 820 AdvanceReadPosition, 821 ReleaseReadMessages }
        { 820 GetReadPosition, 823 CheckReadPosition }
    sends since SendRecords { 430 StoreMessageOnce, 431 ForgetSends } { 430 GetSend, 431 FindOldSends }
    events since Events {
        450 SwitchEvents, 451 RecordAction, 452 NumberEvents, 453 ExpireEvents, 454 RecordUndelivered, 455 CausedChange,
        456 RecordFailedAction since FailedActions, 861 LowerEventTimes since ClockRepair,
    } {
        450 GetEventSwitch, 451 GetEventLog, 452 FindNewEvents, 453 ReadEvents, 454 ReadEventTexts, 455 FindWaitingMessages,
        862 FindFutureEvents since ClockRepair, 863 FindDueWatches since DueWatches,
    }
    webhooks since 5 { 470 AddWebhook, 471 RemoveWebhook, 472 ChangeWebhook, 473 ClaimWebhook, 474 RecordWebhookProgress }
        { 470 ListWebhooks, 471 GetWebhookSecrets }
    reports since 5 { 485 FileReport, 486 RemoveReport } { 485 ReadReports }
    block_lists since BlockLists { 490 ChangeBlockList, 491 DeleteBlockList } { 490 GetBlockLists, 491 ReadBlockList }
    server_blocks since SpamControl { 972 SetServerBlock } { 972 ListServerBlocks }
    last_backup since LastBackup { 525 RecordBackup, 526 ChangeBackupHistory since BackupHistory,
        960 PutDeletedBackups since DeletedBackups }
        { 525 GetLastBackup, 526 GetBackupHistory since BackupHistory, 960 GetDeletedBackups since DeletedBackups }
    reset_links since ResetLinks { 520 PutResetLink, 521 UseResetLink, 522 PutKeyResetLink since Rights } { 520 GetResetLink }
    console since 5 { 510 PutConsoleLogin, 511 RemoveConsoleLogins } { 510 GetConsoleLogin }
    directories since Directories { 530 LinkAccount, 531 MarkLeaver, 532 NoteCopiedProfile, 533 ChangeDirectory }
        { 530 GetEntryLink, 531 ListEntryLinks, 532 GetDirectoryState, 533 ListDirectoryGroups }
    domains since AddedDomains { 570 SwapDomain, 571 ChangeDomain since 6 }
        { 570 ListStoredDomains, 571 ListIsolatedDomains since IsolatedDomains, 572 GetEventCutoffs since IsolatedDomains }
    domain_settings since DomainSettings { 980 ChangeDomainSettings } { 980 ListDomainSettings }
    traces since Erasure { 620 EraseFromRoomTombstone }
        { 620 FindArchivedFrom, 621 FindWaitingFrom, 622 FindItemsOf, 623 FindRoomTombstonesOf, 624 ListUploadsOf }
    plugins since Plugins { 900 SwapPlugin, 901 RemovePlugin } { 900 ListPlugins, 901 GetPluginVersion }
    plugin_values since Plugins { 910 SwapPluginValue, 911 DeleteOrphanedValues }
        { 910 GetPluginValue, 911 ListPluginValues, 912 ListRemovedPlugins, 913 FindOrphanedValues }
    approvals since Plugins { 920 CreateDisabledAccount, 921 RegisterDisabledInvitee } {}
    presence since Plugins { 930 ReportPresence } { 930 GetReportedPresence, 931 ListReportedOnline }
    web_push since DirectPush { 940 CreateWebPushKey } { 940 GetWebPushKey }
    sign_on since SignOn {} {}
    holds since Holds {} {}
    person_groups since Holds {} {}
    backup since 1 { 130 BeginRestore, 131 RestoreRows, 132 FinishRestore } {}
    unused since UnusedAccounts { 133 DiscardUnusedAccounts } { 133 FindAccountUse, 134 WasRestored since AwaitedRestore }
}

#[cfg(test)]
pub use added::tests::{GetSample, SwapSample};

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_kind_of_rows_is_declared_twice() {
        let kinds: Vec<u8> = keyspaces().map(Keyspace::kind).collect();
        assert_eq!(kinds.iter().collect::<BTreeSet<_>>().len(), kinds.len());
    }
}
