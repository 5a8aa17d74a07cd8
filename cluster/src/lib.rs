//! The cluster layer: the route table, the Raft groups, the connections between nodes, and the tasks that they carry.
//! Many tasks serve one XEP, but this crate carries stanzas as bytes and never parses them.
//!
//! | module          | content                                                                     |
//! |-----------------|-----------------------------------------------------------------------------|
//! | [`backoff`]     | exponential backoff with jitter, for all retry loops                        |
//! | [`cluster`]     | a node's part in the cluster: creates, connects and stops everything else   |
//! | [`controller`]  | keeps the members in order: seats, removals, permissions to stop            |
//! | `delays`        | seeded delays for the fault test, in test builds only                       |
//! | [`descriptors`] | limits connections, so that file descriptors stay free                      |
//! | [`disk`]        | the free disk space of a node, as its Raft groups see it                    |
//! | [`durable`]     | file system functions that every sled database needs                        |
//! | [`executor`]    | the trait that executes a task on the node to which it was sent             |
//! | [`feature`]     | the table of protocol features, each with its first version                 |
//! | [`lease`]       | leases, which allow nodes to serve clients                                  |
//! | [`link`]        | connections between nodes: frames, lanes, acknowledgements and repetition   |
//! | [`members`]     | the members of the cluster: start, joining, voters                          |
//! | [`node_id`]     | node IDs and incarnations                                                   |
//! | [`origin`]      | lets a group apply a batch once, even if it is proposed several times       |
//! | `placement`     | which node does which part of the shared work                               |
//! | `platform`      | the system calls that only Linux has, and their substitutes on macOS        |
//! | [`raft`]        | the Raft groups `routes` and `store`                                        |
//! | [`routes`]      | the route table and its commands                                            |
//! | [`store_log`]   | the interface between the group `store` and the store of a node             |
//! | `incidents`     | failures of background work, for the health list                            |
//! | [`supervisor`]  | what happens when a long-running task panics                                |
//! | [`task`]        | the table of all tasks that a node can send to another one                  |
//! | [`wire`]        | encodes and decodes values                                                  |

// The unit tests need the real machine.
#![cfg(not(all(test, feature = "simulated")))]
#![cfg_attr(
    feature = "simulated",
    allow(dead_code, unused_imports, clippy::clone_on_copy, reason = "substitutes replace some code")
)]

pub mod backoff;
mod blocking;
pub mod boxed;
#[cfg(not(feature = "simulated"))]
mod bugs;
#[cfg(feature = "simulated")]
pub mod bugs;
pub mod cluster;
pub mod controller;
pub mod delays;
pub mod descriptors;
pub mod disk;
pub mod durable;
pub mod executor;
pub mod feature;
pub mod incidents;
pub mod lease;
pub mod link;
#[cfg_attr(feature = "simulated", path = "../simulation/substitutes/machine.rs")]
mod machine;
pub mod members;
pub mod node_id;
pub mod origin;
pub mod placement;
pub mod platform;
pub mod priority;
pub mod raft;
pub mod redundancy;
pub mod routes;
pub mod store_log;
pub mod supervisor;
pub mod task;
pub mod tick;
mod upkeep;
pub mod wire;
