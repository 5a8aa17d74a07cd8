//! Sessions. A session is one bound resource.
//!
//! | file | content |
//! |---|---|
//! | `state` | PURE: what a session knows and decides |
//! | `stream_management` | XEP-0198: counts of handled stanzas, their records in the store, the state that a resumption moves |
//! | `handle`, `pressure` | what other parts of the node see of a session |
//! | `actor`, `outbox` | performs the decisions, and queues stanzas for the client |
//! | `credit`, `bursts` | backpressure: the pace of a client's requests, and the node's budget for slow clients |
//! | `bind`, `resume`, `ending` | how a session begins, moves and ends |
//! | `eviction` | which disconnected sessions give way at a limit |
//! | `account_rates`, `workload` | what each account sends and costs, and when its connections pause |
//! | `member_lists` | the members of shared roster groups, once for all sessions |
//! | `sleepers` | the memory of sessions without a connection, and the waking of their devices |
//!
//! The files of the first three rows are a part of the layer `core`: the pipeline and routing use them. The others use routing.

pub mod account_rates;
pub mod actor;
pub mod admission;
pub mod announcements;
pub mod bans;
pub mod bind;
pub(crate) mod bursts;
mod credit;
pub mod ending;
pub mod eviction;
pub mod handle;
pub mod handoff;
pub mod inbox_checks;
pub mod last_logins;
pub mod logouts;
pub mod member_lists;
pub mod node_loss;
pub mod outbox;
pub mod overview;
pub mod pressure;
pub mod recheck;
pub mod reorder_buffer;
pub mod resume;
pub mod sleepers;
pub mod state;
pub mod stream_management;
pub mod workload;
