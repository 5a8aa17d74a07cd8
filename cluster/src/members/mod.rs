//! The members of the cluster: how a node finds a cluster and joins it, and which members vote.
//!
//! | module        | content                                                                 |
//! |---------------|-------------------------------------------------------------------------|
//! | [`absence`]   | PURE: finds a member that has been down for too long                    |
//! | [`bootstrap`] | the start of a node: asks other nodes, and does what the plan says      |
//! | [`dead`]      | detects that the process of a peer has ended                            |
//! | [`discovery`] | answers nodes that look for a cluster or want to join it                |
//! | [`founder`]   | founds a cluster from the rows of a single server                       |
//! | [`group`]     | the interface to a Raft group                                           |
//! | [`identity`]  | the stored cluster ID and incarnation of a node                         |
//! | [`message`]   | the questions and answers on the lane `discovery`                       |
//! | [`name`]      | PURE: the order of node names                                           |
//! | [`plan`]      | PURE: decides whether a node joins a cluster, begins one, or waits      |
//! | [`quorum`]    | PURE: whether a majority can spare a node                               |
//! | [`reconcile`] | PURE: the next change of a group's members                              |
//! | [`seats`]     | PURE: selects the members that vote and have a copy of the store        |
//! | [`state`]     | PURE: the members with all facts about them                             |

pub mod absence;
pub mod bootstrap;
pub mod dead;
pub mod discovery;
pub mod founder;
pub mod group;
pub mod identity;
pub mod message;
pub mod name;
pub mod plan;
pub mod quorum;
pub mod reconcile;
pub mod seats;
pub mod state;

pub use bootstrap::{Asker, Bootstrap, BootstrapError, Bootstrapped, Seed};
pub use discovery::Discovery;
pub use group::{Change, Group, GroupError, GroupName, GroupView};
pub use identity::{ClusterIdentity, IdentityFile};
pub use message::NodeAddress;
