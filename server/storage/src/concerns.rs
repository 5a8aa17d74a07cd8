//! The table of everything that the store keeps. Each concern has a file, and an entry with its changes and queries.
//!
//! Each change and query has a number, by which it is identified between nodes and in the log of the store's Raft group. A number is
//! never reused.
//!
//! `since` names the [`Feature`](althing_cluster::feature::Feature) that callers ask for first: the kind is refused while a node of the
//! cluster lacks it. Once every supported release has the feature, a query drops its `since`, and a change states the feature's
//! protocol version instead. That version never changes, because it decides how old log entries replay: it raises the store's
//! [format](crate::format), and says whether the change implies the life cycle (`life_cycle.rs`).

pub(crate) mod accounts;
pub(crate) mod acme;
pub(crate) mod activity;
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

use crate::StorageError;
use crate::concern::{Apply, Fault, Lookup, Refusal, Rows, Tx};
use crate::embedded::backup;
use crate::embedded::view::View;
use crate::keyspace::Keyspace;
use crate::reply::{Outcome, Reply};
use crate::request::Asked;
use crate::tagged::tagged;

/// The protocol version after `since` in the table.
macro_rules! first_version {
    () => {
        0
    };
    ($number:literal) => {
        $number
    };
    ($feature:ident) => {
        althing_cluster::feature::Feature::$feature.since()
    };
}

macro_rules! concerns {
    ($(
        $concern:ident
        changes { $($number:literal $change:ident since $since:tt),* $(,)? }
        queries { $($asked:literal $question:ident $(since $feature:ident)?),* $(,)? }
    )*) => {
        tagged! {
            /// A change of the store.
            #[allow(missing_docs, reason = "each kind is described by the type with its name")]
            pub enum Command { $($($number $change($concern::$change),)*)* }
        }

        tagged! {
            /// A query to the store.
            #[allow(missing_docs, reason = "each kind is described by the type with its name")]
            pub enum Query { $($($asked $question($concern::$question),)*)* }
        }

        tagged! {
            /// The answer to a query. Each kind has the name and the number of its query.
            #[allow(missing_docs, reason = "each kind is described by the type with its name")]
            pub enum Answer { $($($asked $question(<$concern::$question as Lookup>::Answer),)*)* }
        }

        impl Command {
            /// The first protocol version that knows the change.
            pub const fn since(&self) -> u16 {
                match self { $($(Command::$change(_) => first_version!($since),)*)* }
            }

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

            /// Only [`Change::apply`](crate::Change::apply). [`apply_to`](Self::apply_to) adds the life cycle that a change implies.
            fn apply_bare(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
                match self { $($(Command::$change(change) => change.apply(rows).map(Outcome::into_reply),)*)* }
            }
        }

        impl Query {
            /// The first protocol version that knows the query; 0 if every supported release does.
            pub const fn since(&self) -> u16 {
                match self { $($(Query::$question(_) => first_version!($($feature)?),)*)* }
            }

            /// See [`Question::check`](crate::Question::check).
            ///
            /// # Errors
            /// As [`Question::check`](crate::Question::check).
            pub fn check(&self) -> Result<(), StorageError> {
                match self { $($(Query::$question(question) => question.check(),)*)* }
            }

            pub(crate) fn read(&self, rows: &Rows) -> Result<Answer, Fault> {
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
            impl From<$concern::$question> for Query {
                fn from(question: $concern::$question) -> Self {
                    Query::$question(question)
                }
            }

            impl Asked for $concern::$question {
                fn answer(answer: Answer) -> Option<Self::Answer> {
                    match answer {
                        Answer::$question(found) => Some(found),
                        _ => None,
                    }
                }
            }
        )*)*

        $(
            #[allow(unused_imports, unreachable_pub, reason = "a concern may have only rows")]
            pub use $concern::*;
        )*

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
    accounts
        changes {
            1 CreateAccount since 1, 2 SetCredentials since 1, 3 DeleteAccount since 1, 40 SetDisabled since 1,
            41 BeginDeletion since 4, 42 ContinueDeletion since 4, 1740 ReplacePassword since PasswordChanges,
            1741 RotatePassword since PasswordChanges,
        }
        queries {
            1 GetAccount, 2 ListAccounts, 40 GetAccountStatus, 41 ListDisabled, 42 ListDeletions, 43 GetAccess,
            44 GetAccountIds,
        }
    life_cycle
        changes { 43 WithLifeCycle since 6, 44 ApplyLifeCycle since 6 }
        queries {}
    rosters
        changes { 4 ChangeRoster since 1, 440 SetContact since 5 }
        queries { 3 LoadRoster, 4 GetRosterItem, 7 GetRosterUpdates, 440 ListRosterItems }
    privacy
        changes { 30 ChangePrivacy since 1 }
        queries { 30 LoadPrivacy, 31 CheckPeer, 1960 ListBlocked since BlockPages }
    private
        changes { 5 PutPrivate since 1, 6 DeletePrivate since 1, 20 PutPrivateWithQuota since 1 }
        queries { 5 GetPrivate, 6 ListPrivate }
    documents
        changes { 21 PutPart since 1, 22 SealDocument since 1, 441 ReplaceDocument since 5 }
        queries { 20 LoadDocument, 21 SearchDirectory }
    logouts
        changes { 23 NoteLogouts since 1 }
        queries { 22 GetLogout }
    logins
        changes {}
        queries { 23 Login }
    together
        changes {}
        queries { 24 Together, 25 ReadBatch }
    messages
        changes { 50 StoreMessage since 1, 51 RetractMessage since 1 }
        queries {}
    inbox
        changes {
            52 ClaimInbox since 1, 53 ReleaseMessages since 1, 54 AcknowledgeMessages since 1, 55 PurgeInbox since 1,
            56 RecordDevice since 1, 90 AcknowledgeEarlyMessages since 1, 91 MoveToInbox since 1,
            1301 ClaimFromEnded since 9, 1302 PurgeArchived since 9,
        }
        queries { 50 ReadInbox, 51 ListInbox, 52 GetInboxMessage, 53 GetInboxSummary }
    shares
        changes { 60 StoreOfflineMessage since 4 }
        queries {}
    receipts
        changes { 680 StoreReceipt since 6 }
        queries { 680 GetInboxUsage }
    duplicates
        changes { 1300 StoreDeduplicated since 9 }
        queries {}
    archive
        changes { 57 SetArchivePreferences since 1 }
        queries { 54 ReadArchive, 55 GetArchiveEnds, 56 GetArchivePreferences }
    retention
        changes { 58 SweepMessages since 1, 1920 SweepMailbox since MailboxSweeps }
        queries { 57 FindDue, 58 ListMailboxes, 59 FindDueAmong }
    future_tails
        changes { 860 LowerArchiveTail since 6 }
        queries { 860 FindFutureArchives, 861 FindFutureTail }
    streams
        changes { 80 StoreStreamMessage since 1, 81 ChangeStreams since 1, 82 MakeStreamSecret since 1 }
        queries { 80 GetStream, 81 ListStreams, 82 IsStreamClosed }
    tokens
        changes {
            140 IssueToken since 2, 141 UseToken since 2, 142 DropTokens since 2, 360 GrantToken since 4,
            361 RecordTokenLogin since 4, 362 RevokeDevices since 4,
        }
        queries { 140 GetTokens, 360 GetTokenDevice, 361 ListTokenDevices }
    numbers
        changes {}
        queries { 150 GetLastNumber, 151 ReadNumbers, 220 GetMailboxes }
    usage
        changes {}
        queries { 160 MeasureAccount }
    pubsub
        changes {
            170 PutPubsubNode since 2, 171 PublishItem since 2, 172 RetractItems since 2, 173 DeletePubsubNode since 2,
            174 PutItemPart since 2, 175 DropItemParts since 2, 176 ChangeItems since 4, 177 ConfigureNode since 4,
            178 TrimItems since 4, 1380 ConfigureWholeNode since 9, 1381 ImportNodeOptions since 9,
        }
        queries {
            170 GetPubsubNode, 171 ListPubsubNodes, 172 ReadItems, 173 ReadLastItems, 176 GetConfiguredNode,
            177 GetNodeOptions, 178 GetPubsubPosition, 179 FindExpiredItems, 182 ListServiceAffiliations,
            183 GetPubsubPositions, 1380 GetAddedNodeOptions,
        }
    counters
        changes {}
        queries {}
    subscriptions
        changes { 180 ChangeSubscriptions since 2 }
        queries { 180 ListSubscriptions, 181 FindSubscriptions }
    uploads
        changes {
            190 StoreUpload since 2, 191 DropUploads since 2, 193 RecordUpload since 4, 194 SettleUploadSlots since 4,
            970 RecordUploadExpiry since 7, 2042 WithholdUpload since ReportEvidence,
        }
        queries {
            190 GetUploads, 191 CheckUploadSpace, 192 FindDueUploads, 193 FindDueSlots, 210 ListUploads,
            970 GetLongestUploadExpiry, 971 ListUploadOwners,
        }
    rooms
        changes {
            200 CommitRoom since 3, 206 CreateOrEndRoom since 4, 270 CommitRoomAndSend since 4,
            410 RecordRoomNotified since 5, 1240 BuildPushIndex since 8, 1400 CommitRoomAndCopy since 9,
            1401 CommitRoomWithEventQuota since 10, 1961 PutMemberSummary since MemberSummaries,
        }
        queries {
            200 GetRoomHead, 201 ReadRoomRows, 202 ReadRoomArchive, 203 ListRooms, 204 ListPublicRooms,
            205 ListRoomsOfUser, 206 GetRoomTombstone, 270 GetRoomOverflows, 410 GetUnnotified, 411 ListRoomFollowers,
            495 DescribePublicRooms, 961 FindNextDomain, 1240 ReadPushIndex, 1400 ListRoomMemberships,
            1961 GetMemberSummary since MemberSummaries,
        }
    outbox
        changes { 230 StoreOutbound since 4, 231 ClaimOutbox since 4, 232 SettleOutbox since 4 }
        queries { 230 GetOutbox, 231 ListOutboxes, 232 ReadOutbox }
    announcements
        changes { 250 RecordAnnouncement since 4, 251 WithdrawAnnouncement since 4 }
        queries { 250 ListAnnouncements }
    imports
        changes {
            340 Import since 4, 341 CompleteKeys since 4, 590 UpdateImport since 5, 790 ExtendedImport since 6,
            950 RecordErasure since 7, 1520 NoteTokenLogin since 10, 1521 RecordDeletion since 10,
            1522 SetPastDeletion since DeletedNames, 1523 ForgetDeletions since DeletedNames,
            1900 EndPendingErasure since PendingErasures,
        }
        queries {
            340 GetImportState, 341 GetMissingKeys, 342 CheckImportMarks, 590 ListImportMarks, 950 GetErasure,
            1500 ListPastRestores, 1520 GetTokenHistory, 1521 GetHistoryAtDeletion since DeletedNames,
            1522 ListDeletedNames since DeletedNames, 1900 ListPendingErasures since PendingErasures,
        }
    invitations
        changes {
            310 CreateInvitation since 4, 311 RegisterInvitee since 4, 312 ApproveInvitee since 4,
            313 DeleteInvitation since 4, 1440 CreateTeamInvitation since 9, 1560 AcceptInvitation since 10,
            1561 PinInvitationRooms since 10, 1562 BindInvitation since BoundInvitations,
        }
        queries {
            310 GetInvitation, 311 ListInvitations, 312 IsNameReserved, 1440 GetInvitationTeams, 1560 GetPinnedRooms,
            1562 GetInvitationStanding since BoundInvitations,
        }
    acme
        changes { 300 SwapAcmeRow since 4 }
        queries { 300 GetAcmeRow, 301 ListAcmeVersions }
    groups
        changes {
            320 CreateGroup since 4, 321 DeleteGroup since 4, 322 ChangeGroupMember since 4,
            323 UpdateGroupRosters since 4, 550 ChangeGroupMembers since 5, 551 CreateDomainGroup since 6,
            1160 SetGroupVisible since 8, 1563 CreateMarkedGroup since BoundInvitations,
            1564 ExpelGroupMembers since BoundInvitations,
        }
        queries {
            320 ListGroups, 321 GetGroupMembers, 550 LoadOwnRoster, 551 GetMemberList, 790 LoadUngroupedRoster,
            1160 IsGroupVisible,
        }
    bans
        changes { 330 PutBan since 4, 331 RemoveBan since 4 }
        queries { 330 ListBans }
    activity
        changes { 335 NoteLogins since 4 }
        queries { 335 SummarizeAccounts }
    push
        changes {
            400 SettlePushes since 5, 401 OweRoomPush since 5, 402 RecordPushResults since 6,
            403 AcknowledgeAndSettle since 6,
        }
        queries { 400 GetPushLedger, 401 ListPushMarks, 402 GetPushStatus, 403 ListPushBuckets }
    api_keys
        changes {
            420 CreateApiKey since 5, 421 RemoveApiKey since 5, 422 NoteApiKeyUse since 5, 423 RetireApiKey since 6,
        }
        queries { 420 GetApiKey, 421 ListApiKeys }
    conversations
        changes {}
        queries { 425 ListConversations, 426 CountUnread, 821 ListRecentChats, 822 ListRoomConversations }
    read_positions
        changes { 820 AdvanceReadPosition since 6, 821 ReleaseReadMessages since 6 }
        queries { 820 GetReadPosition, 823 CheckReadPosition }
    sends
        changes { 430 StoreMessageOnce since 5, 431 ForgetSends since 5 }
        queries { 430 GetSend, 431 FindOldSends }
    events
        changes {
            450 SwitchEvents since 5, 451 RecordAction since 5, 452 NumberEvents since 5, 453 ExpireEvents since 5,
            454 RecordUndelivered since 5, 455 CausedChange since 5, 456 RecordFailedAction since 6,
            861 LowerEventTimes since 6,
        }
        queries {
            450 GetEventSwitch, 451 GetEventLog, 452 FindNewEvents, 453 ReadEvents, 454 ReadEventTexts,
            455 FindWaitingMessages, 862 FindFutureEvents, 863 FindDueWatches,
        }
    webhooks
        changes {
            470 AddWebhook since 5, 471 RemoveWebhook since 5, 472 ChangeWebhook since 5, 473 ClaimWebhook since 5,
            474 RecordWebhookProgress since 5,
        }
        queries { 470 ListWebhooks, 471 GetWebhookSecrets }
    reports
        changes {
            485 FileReport since 5, 486 RemoveReport since 5, 2040 FileReportWithEvidence since ReportEvidence,
            2041 DropEvidence since ReportEvidence,
        }
        queries { 485 ReadReports, 2040 ReadOpenReports since ReportEvidence }
    block_lists
        changes { 490 ChangeBlockList since 5, 491 DeleteBlockList since 5 }
        queries { 490 GetBlockLists, 491 ReadBlockList }
    server_blocks
        changes { 972 SetServerBlock since 7 }
        queries { 972 ListServerBlocks }
    last_backup
        changes {
            525 RecordBackup since 5, 526 ChangeBackupHistory since 6, 960 PutDeletedBackups since 7,
            1340 SwapBackupHead since 9,
        }
        queries { 525 GetLastBackup, 526 GetBackupHistory, 960 GetDeletedBackups, 1340 GetBackupHead }
    reset_links
        changes {
            520 PutResetLink since 5, 521 UseResetLink since 5, 522 PutKeyResetLink since 6,
            1565 PutAdminResetLink since BoundInvitations,
        }
        queries { 520 GetResetLink }
    console
        changes { 510 PutConsoleLogin since 5, 511 RemoveConsoleLogins since 5 }
        queries { 510 GetConsoleLogin }
    directories
        changes {
            530 LinkAccount since 5, 531 MarkLeaver since 5, 532 NoteCopiedProfile since 5, 533 ChangeDirectory since 5,
            1742 NotePasswordTime since PasswordChanges,
        }
        queries {
            530 GetEntryLink, 531 ListEntryLinks, 532 GetDirectoryState, 533 ListDirectoryGroups,
            1740 GetDirectoryPasswords since PasswordChanges,
        }
    domains
        changes { 570 SwapDomain since 5, 571 ChangeDomain since 6 }
        queries { 570 ListStoredDomains, 571 ListIsolatedDomains, 572 GetEventCutoffs }
    domain_settings
        changes { 980 ChangeDomainSettings since 7 }
        queries { 980 ListDomainSettings }
    traces
        changes { 620 EraseFromRoomTombstone since 5 }
        queries {
            620 FindArchivedFrom, 621 FindWaitingFrom, 622 FindItemsOf, 623 FindRoomTombstonesOf, 624 ListUploadsOf,
        }
    plugins
        changes { 900 SwapPlugin since 7, 901 RemovePlugin since 7 }
        queries { 900 ListPlugins, 901 GetPluginVersion }
    plugin_values
        changes { 910 SwapPluginValue since 7, 911 DeleteOrphanedValues since 7 }
        queries { 910 GetPluginValue, 911 ListPluginValues, 912 ListRemovedPlugins, 913 FindOrphanedValues }
    approvals
        changes { 920 CreateDisabledAccount since 7, 921 RegisterDisabledInvitee since 7 }
        queries {}
    presence
        changes { 930 ReportPresence since 7 }
        queries { 930 GetReportedPresence, 931 ListReportedOnline }
    web_push
        changes { 940 CreateWebPushKey since 7 }
        queries { 940 GetWebPushKey }
    sign_on
        changes {
            1100 BindAccount since 8, 1101 SwapSignOn since 8, 1102 SetPersonActive since 8,
            1103 SetTokenHolder since 8, 1104 AddDevicePassword since 8, 1105 AddLoginTicket since 8,
            1106 UseLoginTicket since 8, 1120 SetProvisioning since 8, 1121 ReleaseAccount since 8,
            1122 ImportBindings since 8, 1322 ImportProvisioned since 9, 1324 MoveToNewIssuer since 9,
        }
        queries {
            1100 GetSignOn, 1101 FindPerson, 1102 ListSignOns, 1103 GetTokenHolder, 1104 ListDevicePasswords,
            1120 GetBindings, 1121 ListBoundAccounts, 1322 ListProvisioned, 1323 HaveIdsAgreed,
        }
    holds
        changes { 1320 SetHolds since 9, 1321 LinkEntry since 9 }
        queries { 1320 GetDeactivation }
    person_groups
        changes { 1323 ReportGroups since 9 }
        queries { 1321 GetGroupReports }
    backup
        changes { 130 BeginRestore since 1, 131 RestoreRows since 1, 132 FinishRestore since 1 }
        queries {}
    unused
        changes { 133 DiscardUnusedAccounts since 6 }
        queries { 133 FindAccountUse, 134 WasRestored }
}

#[cfg(test)]
mod tests;
