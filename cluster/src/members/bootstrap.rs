//! The start of a node: asks all known nodes, and does what the plan says, until the node belongs to a cluster.
//!
//! The process exits with an explanation if two names have the same node ID, or if a node that has not joined yet finds two
//! clusters. A node with a single server's data exits if it finds any cluster.
//!
//! A joining node contacts the `routes` leader and becomes a learner. A node ID that belongs to another name is permanently
//! rejected. A new node ID under a known name replaces the old one, which must have been silent for T3.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::group::{Change, Group, GroupError, GroupName};
use super::identity::ClusterIdentity;
use super::message::{Answer, Join, NodeAddress, Question};
use super::plan::{self, Own, Plan, PlanError, SeedAnswer};
use super::quorum::Quorum;
use crate::backoff::Backoff;
use crate::blocking;
use crate::link::Links;
use crate::link::hello::ClusterId;
use crate::node_id::{Incarnation, NodeId};
use crate::raft::Member;
use crate::wire;

/// Maximum time to wait for one answer. Longer than a membership change takes to be committed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// First and maximum delay between two rounds.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Limits the delays after unreachable nodes in one pass over the known nodes, so that a pass takes no longer in a large cluster.
const MAX_PAUSES_PER_PASS: usize = 8;
/// Minimum interval between log messages about the reason for waiting, if the reason has changed.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The same interval, if the reason has not changed.
const UNCHANGED_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Why a replica does not join a recovered cluster. Its copy may have changes that exist nowhere else, so only an operator discards it.
const LEFT_OUT: &str =
    "its cluster was recovered without this node: to join it, start this node with an empty data directory";

/// The name and the address of a node that can be asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    /// The node's name, which its certificate contains.
    pub name: String,
    /// Its address for links, as `host:port`.
    pub address: String,
}

/// Sends questions to other nodes. [`Links`] does this on the lane `discovery`.
#[async_trait]
pub trait Asker: Send + Sync {
    /// Sends a question to a node, and returns the answer.
    ///
    /// # Errors
    /// The reason why there is no answer, for an operator.
    async fn ask(&self, seed: &Seed, question: &Question) -> Result<Answer, String>;

    /// Sets the cluster of this node.
    fn set_cluster(&self, cluster: ClusterId);
}

#[async_trait]
impl Asker for Links {
    async fn ask(&self, seed: &Seed, question: &Question) -> Result<Answer, String> {
        let question = wire::encode(question).map_err(|error| error.to_string())?;
        let (_, answer) = self
            .discover(&seed.name, &seed.address, question.into(), ANSWER_TIMEOUT)
            .await
            .map_err(|error| error.to_string())?;
        wire::decode(&answer).map_err(|error| error.to_string())
    }

    fn set_cluster(&self, cluster: ClusterId) {
        Links::set_cluster(self, cluster);
    }
}

/// How a node came to its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bootstrapped {
    /// The node had data of the cluster. [`Bootstrap::announce`] must run in the background.
    Started(ClusterId),
    /// The node has become a member of all its groups.
    Joined(ClusterId),
    /// The node has begun the cluster.
    Founded(ClusterId),
}

/// Why a node cannot start without an operator.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The answers contradict each other or the data of this node.
    #[error("{0}")]
    Plan(#[from] PlanError),
    /// Another node has refused this one for good.
    #[error("refused by {by}: {why}")]
    Refused {
        /// The name of that node.
        by: String,
        /// Its reason.
        why: String,
    },
    /// The cluster has removed this node's ID.
    #[error("this node was removed from the cluster")]
    Removed,
    /// The cluster ID or the rows cannot be written.
    #[error("{0}")]
    Identity(#[from] io::Error),
    /// A group has stopped.
    #[error("{0}")]
    Group(#[from] GroupError),
}

/// The data that a starting node needs to find its cluster.
pub struct Bootstrap {
    /// The identity and the address of this node.
    pub own: NodeAddress,
    /// The incarnation of this node.
    pub incarnation: Incarnation,
    /// The nodes in `cluster.initial`. The entry of this node itself is not asked.
    pub initial: Vec<Seed>,
    /// Further nodes that can be asked, besides the members of `routes`.
    pub known: Vec<Seed>,
    /// The groups that this node has to join. `routes` is the first.
    pub groups: Vec<Arc<dyn Group>>,
    /// Stores the cluster ID.
    pub identity: Arc<dyn ClusterIdentity>,
    /// Sends the questions.
    pub asker: Arc<dyn Asker>,
    /// A random number, which becomes the cluster ID if this node begins the cluster.
    pub fresh: ClusterId,
    /// The reason for waiting, for the readiness probe. Empty if the node does not wait.
    pub status: watch::Sender<String>,
}

impl Bootstrap {
    /// Asks other nodes until this node belongs to a cluster. The future can be dropped at any time.
    ///
    /// # Errors
    /// [`BootstrapError`]: an operator has to act.
    pub async fn run(&self) -> Result<Bootstrapped, BootstrapError> {
        let mut waiting = Waiting::new(&self.status);
        loop {
            let heard = self.hear().await;
            let own = Own {
                name: self.own.name.clone(),
                node: self.own.node,
                cluster: self.identity.cluster(),
                initialized: self.is_initialized().await?,
            };

            let initial: Vec<String> = self.initial.iter().map(|seed| seed.name.clone()).collect();
            let bootstrapped = match plan::decide(&own, &initial, &heard)? {
                Plan::Wait(reasons) => {
                    let texts: Vec<String> =
                        reasons.iter().map(|(name, why)| format!("{name}: {why}")).collect();
                    waiting.pause(&texts.join("; ")).await;
                    continue;
                }
                Plan::Start(cluster) => {
                    self.asker.set_cluster(cluster);
                    Bootstrapped::Started(cluster)
                }
                Plan::Join { cluster, via } => {
                    self.adopt(cluster).await?;
                    tracing::info!(cluster = %cluster, via, "joining the cluster");
                    Bootstrapped::Joined(self.join_all(cluster, &mut waiting).await?)
                }
                Plan::Initialize(voters) => self.found(self.members(&voters)).await?,
                Plan::FinishFounding => {
                    let voters = self.groups.first().map(|routes| routes.view().members);
                    self.found(voters.unwrap_or_default()).await?
                }
            };

            waiting.over();
            return Ok(bootstrapped);
        }
    }

    /// Reports the address of this node to the leaders, until they know it. It may have changed since the last start.
    ///
    /// # Errors
    /// [`BootstrapError::Refused`] or [`BootstrapError::Removed`], if the cluster does not accept the node any more.
    pub async fn announce(&self, cluster: ClusterId) -> Result<(), BootstrapError> {
        // Readiness does not depend on this: the node serves while it has a lease.
        let mut waiting = Waiting::new(&watch::Sender::default());
        self.join_all(cluster, &mut waiting).await.map(drop)
    }

    /// Starts the groups first and stores the cluster ID after that, so that no node joins a cluster that does not
    /// exist yet. If this node is stopped in between, it continues at its next start.
    async fn found(&self, voters: BTreeMap<NodeId, Member>) -> Result<Bootstrapped, BootstrapError> {
        for group in &self.groups {
            group.initialize(voters.clone()).await?;
        }
        self.adopt(self.fresh).await?;
        tracing::info!(cluster = %self.fresh, voters = voters.len(), "cluster bootstrapped");
        Ok(Bootstrapped::Founded(self.fresh))
    }

    /// Stores the cluster ID before other nodes learn it.
    async fn adopt(&self, cluster: ClusterId) -> Result<(), BootstrapError> {
        let identity = self.identity.clone();
        blocking::run(move || identity.store(cluster)).await??;
        self.asker.set_cluster(cluster);
        Ok(())
    }

    async fn is_initialized(&self) -> Result<bool, BootstrapError> {
        match self.groups.first() {
            Some(routes) => Ok(routes.is_initialized().await?),
            None => Ok(false),
        }
    }

    /// The initial voters with their configured addresses.
    fn members(&self, voters: &BTreeMap<NodeId, String>) -> BTreeMap<NodeId, Member> {
        let address = |name: &str| match self.initial.iter().find(|seed| seed.name == name) {
            Some(seed) if name != self.own.name => &seed.address,
            _ => &self.own.address,
        };
        let member = |name: &String| Member { name: name.clone(), address: address(name).clone() };
        voters.iter().map(|(node, name)| (*node, member(name))).collect()
    }

    /// All nodes that can be asked, with each name once.
    fn seeds(&self) -> Vec<Seed> {
        let members = self.groups.first().map(|routes| routes.view().members).unwrap_or_default();
        let members = members.into_values().map(|Member { name, address }| Seed { name, address });
        let mut seeds = BTreeMap::new();
        // The configured addresses come first, because the stored ones may be outdated.
        for seed in self.initial.iter().cloned().chain(members).chain(self.known.iter().cloned()) {
            seeds.entry(seed.name.clone()).or_insert(seed);
        }
        seeds.remove(&self.own.name);
        seeds.into_values().collect()
    }

    /// Asks all known nodes who they are.
    pub(super) async fn hear(&self) -> BTreeMap<String, SeedAnswer> {
        let asked = self.seeds().into_iter().map(async |seed| {
            let answer = match self.asker.ask(&seed, &Question::Whoami).await {
                Ok(Answer::Iam(iam)) => match iam.cluster {
                    Some(cluster) => {
                        let mut leaders = iam.leaders.into_iter();
                        let leader = leaders.find(|(group, _)| *group == GroupName::Routes);
                        let leader = leader.map(|(_, address)| address);
                        SeedAnswer::Member { node: iam.node, cluster, leader }
                    }
                    None if iam.initialized => SeedAnswer::Founding(iam.node),
                    None => SeedAnswer::Empty(iam.node),
                },
                Ok(Answer::Later(why)) => SeedAnswer::Occupied(why),
                Ok(other) => SeedAnswer::Unreachable(format!("unexpected response: {other:?}")),
                Err(why) => SeedAnswer::Unreachable(why),
            };
            (seed.name.clone(), answer)
        });
        join_all(asked).await.into_iter().collect()
    }

    async fn join_all(
        &self,
        mut cluster: ClusterId,
        waiting: &mut Waiting,
    ) -> Result<ClusterId, BootstrapError> {
        for group in &self.groups {
            cluster = self.join(group.as_ref(), cluster, waiting).await?;
        }
        Ok(cluster)
    }

    /// Asks the nodes one after another until the leader has answered. Returns the cluster, which differs from `cluster` if a
    /// recovery has changed the ID while this node was waiting without data.
    async fn join(
        &self,
        group: &dyn Group,
        mut cluster: ClusterId,
        waiting: &mut Waiting,
    ) -> Result<ClusterId, BootstrapError> {
        let seeds = self.seeds();
        let turns_per_pause = seeds.len().div_ceil(MAX_PAUSES_PER_PASS).max(1);
        let mut turn: usize = 0;
        let mut hint: Option<Seed> = None;

        loop {
            // A leader without a majority may have been deposed and removed, and learns that only by asking.
            let view = group.view();
            if view.leads && Quorum::of(&view, ANSWER_TIMEOUT).carries(&view.voters) {
                match self.put_self(group).await {
                    Ok(()) => return Ok(cluster),
                    Err(error) => waiting.pause(&error.to_string()).await,
                }
                continue;
            }

            let by_turn = seeds.get(turn % seeds.len().max(1)).cloned();
            turn += 1;
            let Some(seed) = hint.take().or(by_turn) else {
                waiting.pause("there are no nodes to contact").await;
                continue;
            };

            let address = self.own.address.clone();
            let join = Join { cluster, group: group.name(), address, incarnation: self.incarnation };
            let why = match self.asker.ask(&seed, &Question::Join(join)).await {
                Ok(Answer::Joined) => return Ok(cluster),
                Ok(Answer::Never(why)) => return Err(BootstrapError::Refused { by: seed.name, why }),
                Ok(Answer::Removed) => return Err(BootstrapError::Removed),
                Ok(Answer::Separated { has_removed: true, .. }) if !self.has_copy() => {
                    return Err(BootstrapError::Removed);
                }
                Ok(Answer::Separated { has_removed: true, .. }) => LEFT_OUT.to_owned(),
                Ok(Answer::Separated { cluster: other, leads, .. }) => {
                    if leads && group.name() == GroupName::Routes && !self.is_initialized().await? {
                        self.adopt(other).await?;
                        cluster = other;
                        hint = Some(seed.clone());
                    }
                    format!("it has been in cluster {other} since a recovery")
                }
                Ok(Answer::Elsewhere(address)) if address.node != self.own.node => {
                    // Ask that node at once, unless two nodes name each other.
                    let repeated = address.name == seed.name;
                    let why = format!("{address} leads the group of {}", group.name().label());
                    hint = Some(Seed { name: address.name, address: address.address });
                    if !repeated && !turn.is_multiple_of(4) {
                        continue;
                    }
                    why
                }
                Ok(Answer::Elsewhere(_)) => "this node is about to lead".to_owned(),
                Ok(Answer::Later(why)) => why,
                Ok(Answer::Iam(_)) => "its response does not match the request".to_owned(),
                Err(_) if !turn.is_multiple_of(turns_per_pause) => continue,
                Err(why) => why,
            };

            waiting.pause(&format!("{}: {why}", seed.name)).await;
        }
    }

    fn has_copy(&self) -> bool {
        let mut stores = self.groups.iter().filter(|group| group.name() == GroupName::Store);
        stores.any(|store| store.view().members.contains_key(&self.own.node))
    }

    async fn put_self(&self, group: &dyn Group) -> Result<(), GroupError> {
        let member = Member { name: self.own.name.clone(), address: self.own.address.clone() };
        if group.view().members.get(&self.own.node) == Some(&member) {
            return Ok(());
        }
        group.change(Change::Put(self.own.node, member)).await
    }
}

/// Reports the reason for waiting. Each delay is longer than the previous one.
pub(super) struct Waiting {
    status: watch::Sender<String>,
    backoff: Backoff,
    /// The time and the text of the last log message.
    logged: Option<(Instant, String)>,
}

impl Waiting {
    pub(super) fn new(status: &watch::Sender<String>) -> Self {
        Waiting { status: status.clone(), backoff: RETRY_DELAYS, logged: None }
    }

    pub(super) async fn pause(&mut self, reasons: &str) {
        self.status.send_replace(reasons.to_owned());
        let is_due = self.logged.as_ref().is_none_or(|(logged, before)| {
            logged.elapsed() >= if before == reasons { UNCHANGED_LOG_INTERVAL } else { LOG_INTERVAL }
        });
        if is_due {
            self.logged = Some((Instant::now(), reasons.to_owned()));
            tracing::info!(reason = reasons, "waiting for other nodes");
        }
        tokio::time::sleep(self.backoff.next_delay()).await;
    }

    fn over(&mut self) {
        self.status.send_replace(String::new());
    }
}
