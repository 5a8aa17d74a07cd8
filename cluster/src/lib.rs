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
//!
//! # Proposals and reads
//!
//! After a busy batch, a proposer lingers for up to 4 ms. Otherwise, clients that write in step would split into two alternating
//! half-empty batches. For `routes`, the caller also waits until its command is applied locally. The leader may also hold
//! proposals to `store`, and spaces its rounds by up to 25 ms while the replicas are short of CPU (`cluster/src/raft/holding.rs`).
//!
//! A linearizable read skips the quorum check if the leader is a voter and a quorum has confirmed it within `election_ms`. This
//! assumes that clocks drift by at most 1 %, and that the leader's monotonic clock keeps running. It does while the process is
//! paused, but not during system suspend. A leader whose machine was suspended can therefore serve stale reads until it learns of
//! its successor, for at most `election_ms`.
//!
//! Followers of `routes` get each entry immediately, because they read their table without asking the leader. Followers of
//! `store` that the quorum does not need get batches every 100 ms.
//!
//! # Leadership
//!
//! - Pre-vote is enabled, so a node that rejoins after a partition does not depose the leader.
//! - A leader that fails to apply committed entries for 5 s transfers leadership. Heartbeats continue while its disk hangs, so
//!   followers would not notice, but nodes without a replica depend on it for their replies.
//! - With the embedded store, a node that has led both groups for a minute with all replicas up transfers `store` to spread the
//!   load. It tries once per `routes` term.
//! - An election for a leadership transfer overrides the leader's lease only on voters that follow the transferring leader.
//!
//! # Logs
//!
//! The `routes` log is a sled database. The `store` log is written for every message, and sled wakes all its I/O threads on each
//! write, so this log uses append-only segment files. A `store` log in sled is converted before the group starts, unless the copy
//! does not fit above `storage.reserve_mib`. Until then it has no long tail.
//!
//! | damage | result |
//! |---|---|
//! | a torn final flush that `log.flushes` does not count | discarded at startup |
//! | in applied entries | found when they are read; the node logs a warning and purges them, and a member that needed them gets a snapshot |
//! | in unapplied entries, or at startup in the last segment or the last entry's block | the node stops, and needs an empty `node.data_dir` |
//!
//! Learners of `routes` acknowledge entries from memory. After a restart, snapshot or membership entry, a node flushes each entry
//! until it has applied the log that far and still has no vote. The leader reports data loss only if the node was a voter when it
//! acknowledged.
//!
//! Followers keep the same tail of the `store` log as the leader, because any of them may lead when a member returns.
//!
//! - **Age.** Entries have no timestamps. Each hour, a node starts a new segment and records the boundary in `log.ages`. Ages
//!   advance by the monotonic clock, and by the wall clock only between two processes. Without that file, existing entries expire
//!   within an hour. The previous segment is padded to 8 MiB with a sparse record, because a short segment counts as damaged.
//! - **Empty members** get a snapshot instead of replaying the tail: the first entries are purged after 20,000 entries or 16 MiB,
//!   and immediately in a cluster that was a single server.
//! - **Space.** A node deletes its tail before it receives a snapshot. openraft postpones a purge while a slow member needs the
//!   entries; if the disk is short, the leader interrupts that replication.
//!
//! # Streamed snapshots
//!
//! 1. The leader opens a consistent view of its rows, and offers their size on disk. The member refuses unless that fits above
//!    its reserve.
//! 2. The rows travel in numbered chunks of 1 MiB, each compressed with zstd level 1 and checked by a CRC-32. Reading,
//!    compression, sending and writing overlap. Only one chunk is in flight, which bounds memory and keeps network queues short,
//!    but limits a transfer to one chunk per round trip.
//! 3. The member stages the rows beside its current ones, and syncs them.
//! 4. The leader sends its vote. If openraft accepts it, `install_snapshot` switches to the staged rows atomically.
//!
//! | event | result |
//! |---|---|
//! | a broken connection | the unacknowledged chunk is resent |
//! | an election | the former leader keeps sending, and the new one adopts the transfer if its log continues from these rows |
//! | a restart of either side, a damaged chunk or a full disk | the staged rows are discarded, and the transfer starts again |
//! | an adopted source is silent for 10 s | the leader starts its own transfer |
//! | no progress for 10 minutes | the attempt fails and is retried; there is no limit on the total time |
//!
//! **Files.** `routes` snapshots are spooled to a file on both sides. So are the store's, if the other node runs 0.9.0 with sled.
//! After a crash, the receiver installs the file again.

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
