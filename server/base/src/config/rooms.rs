//! Section `[rooms]`: chat rooms.

use super::section::section;
use super::{Config, Creators, DomainService};

section! {
    /// The chat rooms of each domain, at `conference.DOMAIN` or the address in `xmpp.hosts` (XEP-0045). Keep the section the same on
    /// all nodes of a cluster.
    Rooms = "rooms" {
        /// Whether the domains in `xmpp.domains` have rooms. A component with the address `conference.DOMAIN` replaces them.
        service: bool = true => Kept, Reload;
        /// Who can create rooms: all `users` of the domain, or only the `admins`.
        creators: Creators = Creators::Users => Kept, Reload;
        /// Maximum number of existing rooms that one user has created. It does not apply to administrators.
        created_per_user: u32 = 100, in 1..=100000 => Kept, Reload;
        /// Maximum number of rooms that one client can be in.
        joined_per_session: usize = 200, in 1..=1000 => Kept, Reload;
        /// Maximum number of occupied rooms hosted by one node. Beyond it, nobody can join an empty room there. Rooms that the
        /// node takes over from another one can exceed it.
        per_node: usize = 20_000, in 1..=1000000 => Kept, Reload;
        /// Maximum number of occupants of a room. Owners can set a lower limit.
        occupants: usize = 10_000, in 2..=100000 => Kept, Reload;
        /// Number of occupants whose presence a large room sends to the others. Moderators and recent speakers are shown in addition.
        broadcast_occupants: usize = 250, in 1..=2000 => Kept, Reload;
        /// In a room with more members or occupants, markers, receipts and chat states reach only their sender.
        signal_members: usize = 50, in 0..=200000 => Kept, Reload;
        /// Maximum total number of owners, admins, members and bans per room.
        affiliations: usize = 10_000, in 1..=100000 => Kept, Reload;
        /// Messages, invitations and presence changes that a user can send to a room in a minute; 0 for no limit. A stanza counts once for
        /// each 4 KiB. A faster sender is throttled. Markers, receipts and chat states have a separate limit, ten times as high, and
        /// so do requests to occupants.
        messages_per_minute: u32 = 300, in 0..=60000 => Kept, Reload;
        /// Burst size for `messages_per_minute`.
        message_burst: u32 = 100, in 20..=100000 => Kept, Reload;
        /// Maximum number of history messages sent to a new occupant.
        history: usize = 20, in 0..=250 => Kept, Reload;
        /// Maximum number of posts in the archive of a room. Markers and reactions have a separate quota of the same size.
        /// `archive.enabled` and `archive.retention_days` apply too.
        archive_messages: u64 = 1_000_000, in 250..=1000000000 => Kept, Reload;
        /// Days for which a destroyed room responds with `gone`, so that clients with a bookmark do not recreate it; 0 for none.
        tombstone_days: u32 = 30, in 0..=3650 => Kept, Reload;
        /// Maximum number of clients from one remote server in a room. An address counts once for each 128 bytes.
        remote_clients_per_domain: usize = 250, in 1..=2000 => Kept, Reload;
        /// Maximum number of remote servers that have users in a room; 0 keeps them out of all rooms.
        remote_domains: usize = 250, in 0..=500 => Kept, Reload;
        /// Seconds of silence after which a room pings a remote client, to find out whether it is still there.
        remote_ping_s: u64 = 3600, in 1..=86400 => Kept, Reload;
        /// Seconds after which a remote client is removed from the room if neither it nor its server has responded. Servers keep
        /// the sessions of sleeping phones for hours. `limits.resume_s` applies if it is longer.
        remote_timeout_s: u64 = 259_200, in 1..=2592000 => Kept, Reload;
        /// Maximum number of members that one message can mention. Those who are not in the room are notified; 0 for none.
        mentions_per_message: usize = 10, in 0..=50 => Kept, Reload;
        /// Whether a new room stays when it is empty. If it is not set, the room stays as long as it has history or other members
        /// than its creator. Owners can change this and the following defaults.
        default_persistent: Option<bool> = None, like "true" => Kept, Reload;
        /// Whether a new room is in the list of public rooms.
        default_public: bool = true => Kept, Reload;
        /// Whether only members can enter a new room.
        default_members_only: bool = false => Kept, Reload;
        /// Whether members can invite others to a new members-only room.
        default_members_invite: bool = false => Kept, Reload;
        /// Whether non-members need permission to post in a new room.
        default_moderated: bool = false => Kept, Reload;
        /// Whether all occupants of a new room see real addresses.
        default_non_anonymous: bool = false => Kept, Reload;
        /// Whether a new room's messages are archived.
        default_archived: bool = true => Kept, Reload;
        /// Whether participants can change a new room's subject.
        default_change_subject: bool = false => Kept, Reload;
        /// Whether users can subscribe to a new room, and then get its messages without joining it (MucSub).
        default_subscriptions: bool = false => Kept, Reload;
        /// Maximum number of subscribers of a room. Each message is stored once for each of them.
        subscribers: usize = 1000, in 1..=10000 => Kept, Reload;
    }
}

impl Config {
    /// The domain whose rooms are at the address `domain`, if it is such an address.
    pub fn rooms_host<'a>(&'a self, domain: &'a str) -> Option<&'a str> {
        if self.rooms.service { self.service_host(DomainService::Rooms, domain) } else { None }
    }

    /// The domain of the rooms of `host`, if it has any.
    pub fn rooms_service(&self, host: &str) -> Option<String> {
        let domain = self.service_address(DomainService::Rooms, host);
        (self.rooms_host(&domain) == Some(host)).then_some(domain)
    }
}
