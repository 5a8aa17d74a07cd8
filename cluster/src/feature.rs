//! PURE: the table of everything that a node may only use once other nodes know it, with its first protocol version.
//!
//! Code asks for a feature by name, and never compares version numbers:
//!
//! | question                                                    | call                                           |
//! |-------------------------------------------------------------|------------------------------------------------|
//! | Do all peers support it?                                    | [`Links::supports`]                            |
//! | Does one peer support it?                                   | [`Links::peer_supports`]                       |
//! | Has the cluster committed its version, which is permanent?  | [`ClusterMetadata::supports`]                  |
//! | May the store be asked for it?                              | `Engine::supports` of `althing_storage`        |
//! | Does the version of a connection or an encoding include it? | [`Feature::is_in`]                             |
//!
//! [`Links::supports`]: crate::link::Links::supports
//! [`Links::peer_supports`]: crate::link::Links::peer_supports
//! [`ClusterMetadata::supports`]: crate::routes::metadata::ClusterMetadata::supports

use crate::link::hello::VERSION_MAX;

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident since $since:literal,)*) => {
        /// A feature of the protocol between nodes. It is unrelated to the features of service discovery (XEP-0030).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            /// The first protocol version that has the feature. It never changes.
            pub const fn since(self) -> u16 {
                match self { $(Feature::$name => $since,)* }
            }
        }

        const _: () = {
            $(assert!(Feature::$name.is_in(VERSION_MAX), "a feature of a new protocol version needs a higher VERSION_MAX");)*
        };
    };
}

features! {
    /// The cluster metadata in the log of `routes`.
    Metadata since 4,
    /// The route command `NodeLeft`, which tells an orderly stop from a crash.
    NodeLeft since 4,
    /// A leader can ask how the installation of a snapshot is progressing.
    SnapshotInstallation since 4,
    /// A node without a replica reads a backup from another node.
    RemoteBackup since 4,
    /// SASL2 (XEP-0388) is offered to clients.
    Sasl2 since 4,
    /// Stored devices, which own the login tokens.
    TokenDevices since 4,
    /// Federation, and the state that a moving session has for remote servers.
    Federation since 4,
    /// Limits on the share of an inbox that one sender can fill.
    InboxShares since 4,
    /// An account is deleted in several steps.
    StepwiseDeletion since 4,
    /// The stored time of the last login, and summaries of accounts.
    AccountActivity since 4,
    /// Stored invitations.
    Invitations since 4,
    /// Stored bans of networks.
    Bans since 4,
    /// Imports, and the record of the SCRAM keys that imported accounts lack.
    Imports since 4,
    /// Options and positions of pubsub nodes, and their deletion in steps.
    PubsubOptions since 4,
    /// Rooms commit private messages.
    RoomPrivateMessages since 4,
    /// Destroyed rooms leave tombstones.
    RoomTombstones since 4,
    /// Uploaded files are copied to other nodes.
    UploadCopies since 4,
    /// `RecordUpload` and the settlement of upload slots, which the files of components need.
    UploadRecords since 4,

    /// Raft logs are stored in segment files.
    LogSegments since 5,
    /// Transactions in PostgreSQL save old values for a running backup.
    PostgresUndo since 5,
    /// A moving session carries its sleep state.
    SleepTransfer since 5,
    /// Records of sends, which make the API's sends idempotent, and posts to rooms.
    SendRecords since 5,
    /// Stored pending push notifications, and the followers of rooms.
    PushLedgers since 5,
    /// The event log.
    Events since 5,
    /// Roster items are derived from groups, whose members change in batches.
    DerivedRosters since 5,
    /// Accounts are linked to directory entries.
    Directories since 5,
    /// Domains that are added at runtime.
    AddedDomains since 5,
    /// Stored server-wide block lists.
    BlockLists since 5,
    /// Stored password reset links.
    ResetLinks since 5,
    /// The stored time of the last backup.
    LastBackup since 5,
    /// The queries that find a user's traces in the data of others.
    Erasure since 5,
    /// An operator updates a room in one change, and refusals name their condition.
    RoomUpdates since 5,

    /// The connections to a peer share one heartbeat.
    SharedHeartbeat since 6,
    /// Leaders accept that a learner loses acknowledged entries, so it can defer its flushes.
    DeferredFlush since 6,
    /// A node relays a resumed connection to the node that owns the session.
    Relay since 6,
    /// Nodes read each other's clocks.
    ClockReading since 6,
    /// Nodes report their usage without sending their history.
    UsageReports since 6,
    /// Several queries are sent to a replica in one request.
    ReadBatches since 6,
    /// A change of an account applies its life cycle to all rows.
    LifeCycle since 6,
    /// Nodes enforce the rights of login tokens and API keys, and a moving session carries them.
    Rights since 6,
    /// Counters have one row per bucket instead of one shared row.
    BucketCounters since 6,
    /// Delivery receipts have their own inbox quota.
    Receipts since 6,
    /// Read positions, unlisted room members and their queries.
    ReadPositions since 6,
    /// Push marks are sorted into buckets, and settled by acknowledgements.
    PushBuckets since 6,
    /// The origin and the status of push registrations.
    PushOrigins since 6,
    /// Each node expires the messages of its share of the accounts. Before, the first node expires all.
    RetentionShares since 6,
    /// The queries and changes that repair stored times in the future.
    ClockRepair since 6,
    /// The query for watched messages that are due.
    DueWatches since 6,
    /// Failed actions are recorded in the audit log.
    FailedActions since 6,
    /// The stored history of backups, which the schedule needs.
    BackupHistory since 6,
    /// A restore can replace unused accounts.
    UnusedAccounts since 6,
    /// `ExtendedImport`, and the queries that export its data.
    ExtendedImport since 6,
    /// Isolated domains and event cutoffs.
    IsolatedDomains since 6,
    /// Groups can belong to a domain.
    DomainGroups since 6,
    /// The query for a user's affiliations with the nodes of pubsub services.
    ServiceAffiliations since 6,
    /// Rooms give posts an `id` attribute.
    RoomPostIds since 6,
    /// An operator's update of a room includes a nickname.
    RoomNickUpdates since 6,

    /// The claim of a resumption says how old its connection is.
    ConnectionAge since 7,
    /// Plug-ins, their stored values, and registrations that start out disabled.
    Plugins since 7,
    /// Domains have their own values for some settings of the server.
    DomainSettings since 7,
    /// The stored list of deleted backups.
    DeletedBackups since 7,
    /// The query for the domains that have accounts or rooms.
    DataDomains since 7,
    /// An erasure leaves a record of its time.
    ErasureRecords since 7,
    /// The list of all uploaded files, the deletion of their copies, and the stored highest `upload.expiry_days`.
    UploadCleanup since 7,
    /// Stored blocks of remote servers, and the counts of what each remote domain has sent.
    SpamControl since 7,
    /// A vote request names the leader that has asked for the election.
    TransferVotes since 7,
    /// Push services that the server calls itself, and the key for Web Push.
    DirectPush since 7,
    /// The query whether a backup has been restored.
    AwaitedRestore since 7,

    /// The store accepts every message within the default stanza limit.
    LargeMessages since 8,
    /// Sessions report whether their devices have received their alerts, and push registrations record their time.
    PushPolicy since 8,
    /// Large rooms have an index of their members with a push registration.
    PushIndex since 8,
    /// One node lists the work of a job, and hands the other nodes their shares.
    HandedShares since 8,
    /// Accounts are bound to people, and devices get tokens without a password of the server.
    SignOn since 8,
    /// Shared groups can be visible to non-members.
    VisibleGroups since 8,
    /// A message between local accounts gets its id from its origin-id, instead of its place in the stream.
    LocalOriginIds since 8,
    /// Plug-ins have bots and room commands.
    Bots since 8,
    /// A plug-in can have more than 256 KiB of source.
    LargePlugins since 8,

    /// The store reports duplicates, and a moving session remembers what its client has sent.
    Duplicates since 9,
    /// A claim spares the messages of new sessions, and a purge can spare those that the archive does not replace.
    InboxGuards since 9,
    /// Snapshots of the store are streamed, and staged beside the receiver's rows.
    StreamedSnapshots since 9,
    /// The store's log may grow beyond what an earlier release can read at startup.
    LongLog since 9,
    /// Each source of accounts has its own hold, people's groups are stored, and sessions record a source's password.
    Holds since 9,
    /// One task makes a node reload all its cached tables.
    CachedTables since 9,
    /// The store has the head of continuous backups, and its replicas record which rows have changed.
    ContinuousBackups since 9,
    /// Rooms have subscribers, who get their messages without joining.
    RoomSubscriptions since 9,
    /// Rooms store the rules for nicknames and registration that Openfire has.
    RoomNickRules since 9,
    /// Pubsub nodes store the type of their notifications, and other options in a second row.
    NotificationTypes since 9,
    /// Plug-ins can refuse requests for archives and upload slots in the legacy namespaces of XEP-0313 and XEP-0363.
    LegacyNamespaces since 9,
    /// An invitation can create several accounts, and add them to rooms.
    TeamInvitations since 9,

    /// Rooms store whether their owner has declined public logging.
    PrivateRoomArchives since 10,
    /// Rooms store ejabberd's restrictions on queries between occupants, and on visitors.
    RoomOccupantRules since 10,

    /// Nodes answer `althing why`, `althing watch` and the history of `althing stats --top`.
    Diagnostics since 10,

    /// Replicas leave shared work to spares, and nodes report their load.
    Placement since 10,

    /// A restore records its time, so that clients that have seen lost messages can catch up.
    PastRestores since 10,

    /// Existing users can accept an invitation, and it records which rooms had its addresses.
    AcceptedInvitations since 10,

    /// The deletion of an account is recorded, so that its old tokens do not create it again.
    TokenHistory since 10,

    /// The events for offline subscribers of rooms have their own quota.
    RoomEventQuota since 10,

    /// The deletions of accounts are listed by domain, and can be forgotten.
    DeletedNames since 11,

    /// A restored server repeats the erasures that came after its backup.
    PendingErasures since 11,

    /// The store tells whether a new password ends sessions, and when a directory's password has last changed.
    PasswordChanges since 11,

    /// An invitation ends with its API key, and loses the groups and rooms that remove somebody. A reset link ends with its creator.
    BoundInvitations since 11,

    /// Replicas compare a running hash of their applied entries, and a diverged one informs the other nodes.
    RunningHash since 11,

    /// A sweep deletes the excess of strangers before a user's own messages, and spares the only copy of a message.
    MailboxSweeps since 11,
}

impl Feature {
    /// Whether a protocol version has the feature.
    pub const fn is_in(self, version: u16) -> bool {
        version >= self.since()
    }
}

/// The first version of a task or a route command: that of the [`Feature`] in its row, or the oldest supported one.
macro_rules! first_version {
    () => {
        $crate::link::hello::VERSION_MIN
    };
    ($feature:ident) => {
        $crate::feature::Feature::$feature.since()
    };
}
pub(crate) use first_version;
