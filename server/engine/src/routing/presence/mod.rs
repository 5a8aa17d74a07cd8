//! The way of presence to and from many accounts.
//!
//! - **Initial presence.** The server probes all contacts with one task per node. Each session publishes its presence and its
//!   audience in memory, so a probe involves neither the contacts' sessions nor the store.
//! - **Recipients** are determined after the new priority is in the route table, because a contact may have been blocked in the
//!   meantime.
//! - **Fast reconnects.** An old session's unavailable presence can arrive after its successor's initial presence. If the route
//!   table shows the address as available, the receiving node therefore requests the current presence.
//! - **Floods.** While a session is lagging, consecutive presence broadcasts share one mailbox slot. Above about 64 KiB, new
//!   presence replaces its sender's previous one. An overflow would have to close the session, because its client would show
//!   stale state.
//! - **Rosters.** A session loads the roster before processing other stanzas, so it misses no changes. Roster pushes are sent in
//!   version order. The session fills any gap from the store, since the client would otherwise mistake an incomplete roster for a
//!   complete one.
//! - **Privacy lists** are checked in the sending session and in each receiving session. A session keeps its list as hashes, so a
//!   check takes at most five lookups. If it misses a version, it holds incoming stanzas until it has reloaded the list.

pub mod broadcast;
pub mod probes;
