//! Sessions. A session is one bound resource.
//!
//! | file | content |
//! |---|---|
//! | `lifecycle` | PURE: the phases of a session, from its start to its move or end |
//! | `delivery` | PURE: which stored message the client gets next, and in which form |
//! | `state` | PURE: the roster, presence and settings of a session |
//! | `actor` | feeds these three, and performs their decisions |
//! | `handle`, `pressure` | what other parts of the node see of a session |
//! | `outbox` | the queue for the client |
//! | `stream` | XEP-0198: counts of handled stanzas, their records in the store, the resend buffer |
//! | `bind`, `transfer`, `ending` | how a session begins, moves and ends |
//! | `distribution` | which nodes lack sessions, and which have too many |
//! | `following` | PURE: whether a session moves to the node at which its client resumes |
//! | `disconnects` | the records of why a device was disconnected |
//! | `inbox_reads`, `inbox_checks` | the requests to the store that `delivery` asks for |
//! | `credit`, `bursts` | backpressure: the pace of a client's requests, and the node's budget for slow clients |
//! | `eviction` | which disconnected sessions give way at a limit |
//! | `account_rates`, `workload` | what each account sends and costs, and when its connections pause |
//! | `load`, `busiest` | the load of accounts and rooms in this minute, and the busiest ones of earlier minutes |
//! | `forgetting` | removes a deleted account from that history, and from the records of `althing why` |
//! | `member_lists` | the members of shared roster groups, once for all sessions |
//! | `reception` | whether devices have received their alerts, for the push policy |
//! | `sign_on` | whether single sign-on has suspended an account, or ended its password |
//! | `sleepers` | the memory of sessions without a connection, and the waking of their devices |
//!
//! # Resumption
//!
//! A resumed session normally stays on its node. It closes its old connection, and waits until all stanzas from it are recorded, so
//! two connections never overlap. The session moves to the accepting node instead in these cases:
//!
//! - The client uses BOSH, or its transport, device or rights have changed. A WebSocket client also moves once after a handover.
//! - The old connection does not end within 1 s (8 s if a burst is buffered), or its stanzas are not recorded within 5 s.
//! - Messages were left in the store while the client was away, or it owes receipts (`receipts.enabled`).
//! - Its connection was closed for balance, or because its owner drained. So a rolling restart does not turn direct connections
//!   into relayed ones. `following` has the exceptions for sessions that balancing has moved.
//! - The client keeps resuming at that node, and the move does not upset the balance (`following`).
//!
//! Before a session moves, its node waits up to `cluster.close_ms` plus 2 s for the client's stanzas to be delivered, so that
//! later ones cannot overtake them. It then updates the route and transfers the state. If a session is lost in transit, its route
//! is removed after about a minute.
//!
//! After a node failure, `<failed/>` waits up to 10 s until the new node's sessions have been notified, so that new messages do
//! not overtake old ones. A node that rejoins after a partition discards undelivered stanzas, except stored messages, because
//! their senders have moved to other nodes.

pub mod account_rates;
pub mod actor;
pub mod admission;
pub mod announcements;
pub mod bind;
pub(crate) mod bursts;
pub mod busiest;
mod credit;
pub mod delivery;
pub mod disconnects;
pub mod distribution;
pub mod ending;
pub mod eviction;
pub mod following;
pub mod forgetting;
pub mod handle;
pub mod inbox_checks;
mod inbox_reads;
mod lifecycle;
pub mod load;
pub mod logouts;
pub mod member_lists;
pub mod node_loss;
pub mod outbox;
pub mod overview;
pub mod pressure;
pub mod reception;
pub mod recheck;
pub(crate) mod sign_on;
pub mod sleepers;
pub mod state;
pub mod stream;
#[cfg(test)]
mod tests;
pub mod transfer;
pub mod workload;
