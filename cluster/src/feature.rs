//! PURE: the table of everything that a node may only use once other nodes know it, with its first protocol version.
//! Behaviour of the oldest supported version needs no feature.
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

use crate::link::hello::{VERSION_MAX, VERSION_MIN};

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident since $since:literal,)*) => {
        /// A feature of the protocol between nodes. It is unrelated to the features of service discovery (XEP-0030).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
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
            $(assert!($since > VERSION_MIN, "every supported node has this feature: delete it and its fallbacks");)*
        };
    };
}

features! {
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

    /// The store reads one page of a user's block list.
    BlockPages since 11,

    /// The store keeps the owners and the member count of a large room in one row.
    MemberSummaries since 11,

    /// Rooms store their mutes, and can be read-only.
    LastingVoice since 11,

    /// Nodes remember past health conditions.
    HealthHistory since 11,

    /// An abuse report keeps copies of the reported messages, and their files.
    ReportEvidence since 11,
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
