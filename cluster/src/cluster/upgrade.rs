//! Keeps this node out of a running cluster that is too old for a rolling upgrade.
//!
//! A disk from an older release does not show whether all nodes were stopped for the upgrade, which works, or only this one. So the
//! node asks the others before it changes any file. It skips that once it knows that the cluster has committed [`VERSION_MIN`], because
//! no older node can be a member from then on.
//!
//! | it finds | result |
//! |---|---|
//! | version 10 or later in the file `committed-version`, or in its `routes` log | it asks nobody. It reads a temporary copy of the log, because sled writes to the files that it opens |
//! | a running node of its cluster below version 10 | it exits |
//! | running 0.9.0 nodes that have not committed version 10, and a stopped member that last had a lower one | it exits, and names that member |
//! | anything else | it starts |
//!
//! Even then, it proposes `NodeUp` only once version 10 is committed, because 0.9.0 nodes use another placement until then. A
//! leader of this release commits it immediately.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::link::hello::{ClusterId, Hello, OLDEST_RELEASE, VERSION_MAX, VERSION_MIN};
use crate::link::{Context, LinkTimes, LinkTls, discovery};
use crate::members::identity::replace;
use crate::members::message::{Answer, Join, Question};
use crate::members::state::ClusterState;
use crate::members::{ClusterIdentity, GroupName, IdentityFile, Seed};
use crate::node_id::{Incarnation, NodeId};
use crate::raft::AppliedRoutes;
use crate::raft::state_machine::read_stored;
use crate::upkeep::versions;
use crate::{blocking, wire};

/// The file with a protocol version that the cluster has committed. It only saves reading the log of `routes`.
const FILE: &str = "committed-version";

/// Time limit for a question to another node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// A leader commits the version in much less time, unless it counts an older member.
const WARNING_DELAY: Duration = Duration::from_secs(10);

/// Why this release cannot start in its cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// The nodes with these names are running a release that is too old.
    #[error(
        "a release older than {OLDEST_RELEASE} is running on {0}: upgrade all nodes to {OLDEST_RELEASE} first, or stop all \
         nodes and start them with this release. This node's data is unchanged"
    )]
    OlderNodes(String),
    /// The members with these names are down, and the running nodes still behave like the release that those ran last.
    #[error(
        "the upgrade to {OLDEST_RELEASE} is incomplete, because a member is down that last ran an older release: {0}. Start this \
         node with {OLDEST_RELEASE}, then upgrade that member or remove it with `althing cluster remove NAME`. This node's \
         data is unchanged"
    )]
    OlderMembers(String),
}

/// A node that is about to start.
#[derive(Debug)]
pub struct UpgradeCheck {
    /// Its name, which its certificate contains.
    pub name: String,
    /// The directory of its logs, which may not exist yet.
    pub dir: PathBuf,
    /// The nodes to ask besides the members in its log.
    pub seeds: Vec<Seed>,
    /// Its certificates for links.
    pub tls: LinkTls,
}

/// Another node that has responded.
struct Running {
    seed: Seed,
    hello: Hello,
}

impl UpgradeCheck {
    /// Whether the node with its logs in `dir` may be among older nodes. Blocks.
    pub fn is_needed(dir: &Path) -> bool {
        let bytes = std::fs::read(dir.join(FILE)).unwrap_or_default();
        !wire::decode(&bytes).is_ok_and(|version: u16| version >= VERSION_MIN)
    }

    /// Asks the other nodes for their versions, unless the log makes that unnecessary. Changes no file. A node that does not
    /// respond counts as stopped.
    ///
    /// # Errors
    /// [`UpgradeError`].
    pub async fn run(self) -> Result<(), UpgradeError> {
        let dir = self.dir.clone();
        let stored = blocking::run(move || Stored::read(&dir)).await.unwrap_or_default();
        if stored.state.metadata.has_min_version() {
            return Ok(());
        }

        let running = self.find_running(&stored).await;
        let older = running.values().filter(|node| node.hello.max < VERSION_MIN);
        let older: Vec<&str> = older.map(|node| node.seed.name.as_str()).collect();
        if !older.is_empty() {
            return Err(UpgradeError::OlderNodes(older.join(", ")));
        }

        // Only a node that works with older releases lets them hold the version back.
        let waiting: Vec<&Running> = running.values().filter(|node| node.hello.min < VERSION_MIN).collect();
        let absent = stored.older_members(|name| name == self.name || running.contains_key(name));
        if waiting.is_empty() || absent.is_empty() {
            return Ok(());
        }

        // This node's log may be outdated, as after the removal of such a member.
        let committed = join_all(waiting.iter().map(|node| self.refuses_older_release(node, &stored))).await;
        if committed.contains(&true) { Ok(()) } else { Err(UpgradeError::OlderMembers(absent.join(", "))) }
    }

    /// The nodes that respond and belong to no other cluster, by name.
    async fn find_running(&self, stored: &Stored) -> BTreeMap<String, Running> {
        let mut seeds = self.seeds.clone();
        for member in stored.state.members.values() {
            let seed = Seed { name: member.name.clone(), address: member.address.clone() };
            if !seeds.contains(&seed) {
                seeds.push(seed);
            }
        }
        seeds.retain(|seed| seed.name != self.name);

        let context = self.context(stored, VERSION_MAX);
        let greetings = seeds.into_iter().map(async |seed| {
            let hello = discovery::greet(&context, (&seed.name, &seed.address)).await.ok()?;
            let is_foreign =
                stored.cluster.is_some_and(|own| ![own, ClusterId::NONE].contains(&hello.cluster));
            if is_foreign { None } else { Some((seed.name.clone(), Running { seed, hello })) }
        });
        join_all(greetings).await.into_iter().flatten().collect()
    }

    /// Whether the cluster of `node` has committed [`VERSION_MIN`], or has removed this node. No question returns the version, but
    /// such a cluster refuses a member that offers a lower one. Otherwise the request has no effect, since it repeats known facts.
    async fn refuses_older_release(&self, node: &Running, stored: &Stored) -> bool {
        let (Some(cluster), Some(own)) = (stored.cluster, stored.id_of(&self.name)) else { return false };
        let Some(member) = stored.state.members.get(&own) else { return false };
        let address = member.address.clone();
        let join = Join { cluster, group: GroupName::Store, address, incarnation: Incarnation(0) };
        let Ok(question) = wire::encode(&Question::Join(join)) else { return false };

        let context = self.context(stored, VERSION_MIN - 1);
        let target = (node.seed.name.as_str(), node.seed.address.as_str());
        let asked = discovery::ask(&context, target, question.into(), ANSWER_TIMEOUT).await;
        asked.is_ok_and(|(_, answer)| matches!(wire::decode(&answer), Ok(Answer::Never(_) | Answer::Removed)))
    }

    /// Offers all versions up to `max`, so that no release logs a mismatch.
    fn context(&self, stored: &Stored, max: u16) -> Context {
        let hello = Hello {
            cluster: ClusterId::NONE,
            node: stored.id_of(&self.name).unwrap_or(NodeId::new(0)),
            name: self.name.clone(),
            incarnation: Incarnation(0),
            min: 1,
            max,
        };
        Context::new(hello, self.tls.clone(), LinkTimes::default())
    }
}

/// The cluster state that is stored on the disk of a stopped node.
#[derive(Default)]
struct Stored {
    cluster: Option<ClusterId>,
    state: ClusterState,
    /// The protocol versions with which the other nodes have last connected.
    versions: BTreeMap<NodeId, u16>,
}

impl Stored {
    /// Leaves out what cannot be read: the start reports damage, with better advice. Blocks.
    fn read(dir: &Path) -> Self {
        let (members, table) = read_stored(&dir.join("routes")).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the members from the raft log: asking only the configured nodes");
            Default::default()
        });
        let state = ClusterState {
            members,
            metadata: table.metadata().clone(),
            states: table.nodes().clone(),
            ..ClusterState::default()
        };
        let cluster = IdentityFile::open(dir).ok().and_then(|identity| identity.cluster());
        Stored { cluster, state, versions: versions::read(dir) }
    }

    fn members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let members = self.state.members.iter().filter(|(node, _)| !self.state.is_removed(**node));
        members.map(|(node, member)| (*node, member.name.as_str()))
    }

    fn id_of(&self, name: &str) -> Option<NodeId> {
        self.members().find(|(_, other)| *other == name).map(|(node, _)| node)
    }

    /// The names of the members that are not running, and are not known to support [`VERSION_MIN`].
    fn older_members(&self, is_running: impl Fn(&str) -> bool) -> Vec<&str> {
        let is_older = |node| self.versions.get(&node).is_none_or(|version| *version < VERSION_MIN);
        let older = self.members().filter(|(node, name)| is_older(*node) && !is_running(name));
        let mut names: Vec<&str> = older.map(|(_, name)| name).collect();
        names.sort_unstable();
        names
    }
}

/// Returns when the cluster has committed [`VERSION_MIN`], and records that in `dir`. This node must not come up earlier, because
/// nodes of the oldest release divide the work differently until then. `table` must be current.
pub(crate) async fn await_min_version(dir: &Path, table: &AppliedRoutes) {
    if timeout(WARNING_DELAY, until_committed(table)).await.is_err() {
        tracing::warn!(
            "this node is not serving clients yet, because the cluster counts a member with an older release: upgrade or \
             remove the members that are down"
        );
        until_committed(table).await;
    }

    let (metadata, _) = table.metadata();
    let dir = dir.to_owned();
    let record = move || {
        if !UpgradeCheck::is_needed(&dir) {
            return Ok(());
        }
        replace(&dir.join(FILE), &wire::encode(&metadata.version).map_err(std::io::Error::other)?)
    };
    if let Err(error) = blocking::run(record).await.flatten() {
        tracing::debug!(%error, "cannot record the protocol version: the next start will read it from the log");
    }
}

async fn until_committed(table: &AppliedRoutes) {
    let mut applied = table.watch();
    while !table.metadata().0.has_min_version() {
        if applied.changed().await.is_err() {
            // The group has stopped, and so does the node.
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests;
