//! The members of the cluster: how a node finds a cluster and joins it, and which members vote.
//!
//! | module        | content                                                                 |
//! |---------------|-------------------------------------------------------------------------|
//! | [`absence`]   | PURE: finds a member that has been down for too long                    |
//! | [`dead`]      | detects that the process of a peer has ended                            |
//! | [`discovery`] | answers nodes that look for a cluster or want to join it                |
//! | [`founder`]   | founds a cluster from the rows of a single server                       |
//! | [`group`]     | the interface to a Raft group                                           |
//! | [`identity`]  | the stored cluster ID and incarnation of a node                         |
//! | [`keeper`]    | PURE: the next change of a group's members                              |
//! | [`message`]   | the questions and answers on the lane `discovery`                       |
//! | [`name`]      | PURE: the order of node names                                           |
//! | [`picture`]   | PURE: the members with all facts about them                             |
//! | [`plan`]      | PURE: decides whether a node joins a cluster, begins one, or waits      |
//! | [`quorum`]    | PURE: whether a majority can spare a node                               |
//! | [`seats`]     | PURE: selects the members that vote and have a copy of the store        |
//! | [`settle`]    | the start of a node: asks other nodes, and does what the plan says      |

pub mod absence;
pub mod dead;
pub mod discovery;
pub mod founder;
pub mod group;
pub mod identity;
pub mod keeper;
pub mod message;
pub mod name;
pub mod picture;
pub mod plan;
pub mod quorum;
pub mod seats;
pub mod settle;

pub use discovery::Discovery;
pub use group::{Change, Group, GroupError, GroupName, GroupView};
pub use identity::{ClusterIdentity, IdentityFile};
pub use message::NodeAddress;
pub use settle::{Asker, Seed, Settle, SettleError, Settled};
