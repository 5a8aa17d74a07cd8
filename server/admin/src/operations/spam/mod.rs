//! Spam: which remote domains send it, blocking them, and removing what they have sent.

mod blocks;
mod purge;
mod sources;

use super::Entry;

pub use blocks::{BlockServer, BlockedServer, ListBlockedServers, ServerBlockChange, UnblockServer};
pub use purge::PreviewSpamPurge;
pub use purge::{PurgeSpam, SpamPurge};
pub use sources::{ListSpamSources, SpamSource, SpamSources};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<ListSpamSources>(),
    Entry::of::<BlockServer>(),
    Entry::of::<ListBlockedServers>(),
    Entry::of::<UnblockServer>(),
    Entry::of::<PurgeSpam>(),
    Entry::of::<PreviewSpamPurge>(),
];
