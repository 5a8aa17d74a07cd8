//! Answers other nodes that look for a cluster or want to join it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::timeout;

use super::group::{Change, Group, GroupError, GroupName, GroupView};
use super::identity::ClusterIdentity;
use super::message::{Answer, Iam, Join, Question};
use crate::executor::TaskRefusal;
use crate::link::hello::Hello;
use crate::node_id::{Incarnation, NodeId};
use crate::raft::Member;
use crate::wire;

/// Maximum time to wait until a membership change is committed, so that the other node gets an answer in time.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The node IDs that were removed for good. In the route table, they are down in their highest possible incarnation.
#[async_trait]
pub trait Removed: Send + Sync {
    /// Whether this ID was removed.
    fn is_removed(&self, node: NodeId) -> bool;

    /// Whether the ID is a member of `routes` by the committed entries. A removed ID leaves this group last.
    fn is_member(&self, node: NodeId) -> bool;

    /// The protocol version in the cluster metadata.
    fn version(&self) -> u16;

    /// Removes the ID. The removal is committed when this returns, and a repetition has no effect.
    ///
    /// # Errors
    /// Why the ID cannot be removed now.
    async fn remove(&self, node: NodeId) -> Result<(), String>;
}

/// Answers the questions on the lane `discovery`.
pub struct Discovery {
    /// This node's ID.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its stored cluster ID.
    pub identity: Arc<dyn ClusterIdentity>,
    /// Whether it has started with the rows of a single server.
    pub has_rows: bool,
    /// Its groups. `routes` is the first.
    pub groups: Vec<Arc<dyn Group>>,
    /// The node IDs that were removed.
    pub removed: Arc<dyn Removed>,
    /// Time for which a member must have been silent before a node with the same name can replace it: T3 of the
    /// lease.
    pub silence: Duration,
    /// Maximum number of members; `None` for any number.
    pub most: Option<usize>,
}

impl Discovery {
    /// Answers a question of the node `from`. For [`LaneService::discover`](crate::executor::LaneService::discover).
    ///
    /// # Errors
    /// [`TaskRefusal::Malformed`] and [`TaskRefusal::Failed`].
    pub async fn answer(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        let question = wire::decode(&request).map_err(|error| TaskRefusal::Malformed(error.to_string()))?;
        let answer = match question {
            Question::Whoami if self.has_rows && self.identity.cluster().is_none() => {
                Answer::Later(super::founder::HAS_ROWS.to_owned())
            }
            Question::Whoami => Answer::Iam(self.whoami().await?),
            Question::Join(join) => self.join(from, &join).await,
        };
        wire::encode(&answer).map(Bytes::from).map_err(|error| TaskRefusal::Failed(error.to_string()))
    }

    async fn whoami(&self) -> Result<Iam, TaskRefusal> {
        let mut initialized = false;
        if let Some(routes) = self.groups.first() {
            initialized =
                routes.is_initialized().await.map_err(|error| TaskRefusal::Failed(error.to_string()))?;
        }
        let leader = |group: &Arc<dyn Group>| Some((group.name(), group.view().leader_address()?));
        Ok(Iam {
            node: self.node,
            name: self.name.clone(),
            incarnation: self.incarnation,
            cluster: self.identity.cluster(),
            initialized,
            leaders: self.groups.iter().filter_map(leader).collect(),
        })
    }

    async fn join(&self, from: &Hello, join: &Join) -> Answer {
        match self.identity.cluster() {
            Some(cluster) if cluster == join.cluster => {}
            Some(cluster) if cluster.has_origin_of(join.cluster) => {
                let leads = self.groups.first().is_some_and(|routes| routes.view().leads);
                return Answer::Separated { cluster, leads, has_removed: self.removed.is_removed(from.node) };
            }
            Some(cluster) => return Answer::Never(format!("{} belongs to cluster {cluster}", self.name)),
            None => return Answer::Later(format!("{} has no cluster yet", self.name)),
        }
        if let Some(answer) = self.answer_at_once(from, join.group) {
            return answer;
        }
        match self.groups.first() {
            Some(routes) => self.admit(&**routes, from, &join.address).await.err().unwrap_or(Answer::Joined),
            None => Answer::Later(format!("{} has no group of routes", self.name)),
        }
    }

    /// Makes a node a member of `routes`, with this address. The error is the answer to that node.
    async fn admit(&self, routes: &dyn Group, from: &Hello, address: &str) -> Result<(), Answer> {
        let mut view = routes.view();
        if !view.leads {
            return Err(match view.leader_address() {
                Some(address) => Answer::Elsewhere(address),
                None => Answer::Later("the group of routes has no leader".to_owned()),
            });
        }

        // The controller takes them out of the groups.
        view.members.retain(|node, _| !self.removed.is_removed(*node));
        let is_known =
            view.members.iter().any(|(node, member)| *node == from.node || member.name == from.name);
        if let Some(most) = self.most
            && !is_known
            && view.members.len() >= most
        {
            return Err(Answer::Later(format!(
                "the cluster has {} members and cluster.max_members is {most}: remove one, or raise the limit",
                view.members.len()
            )));
        }

        let member = Member { name: from.name.clone(), address: address.to_owned() };
        let replaced = match place_for(&view, from.node, &member, self.silence) {
            Placement::There => return Ok(()),
            Placement::Put { replaced } => replaced,
            Placement::NameInUse(node) => {
                return Err(Answer::Later(format!("{node}, another node named {}, is alive", from.name)));
            }
            Placement::IdInUse(name) => {
                return Err(Answer::Never(format!(
                    "node id {} belongs to {name}: the data directory was copied, give {} an empty one",
                    from.node, from.name
                )));
            }
            Placement::HalfDone => {
                return Err(Answer::Later("a membership change is in progress".to_owned()));
            }
        };

        let change = Change::Put(from.node, member);
        let shown = if replaced.is_empty() {
            change.in_words(&view)
        } else {
            let old: Vec<String> = replaced.iter().map(|node| format!("{} ({node})", from.name)).collect();
            format!("{} takes the place of {}", from.name, old.join(", "))
        };
        tracing::info!(
            member = from.name,
            group = routes.name().label(),
            change = shown,
            "a node is joining"
        );

        // The new node comes first: with one member less, the controller could reduce the seats. It gets its seat like any other.
        commit(routes, change).await?;
        for node in replaced {
            self.removed.remove(node).await.map_err(Answer::Later)?;
        }
        Ok(())
    }

    /// The answer to a request to join, if it needs no leader.
    fn answer_at_once(&self, from: &Hello, group: GroupName) -> Option<Answer> {
        let version = self.removed.version();
        if self.removed.is_removed(from.node) {
            return Some(if self.removed.is_member(from.node) {
                Answer::Later("this node is being removed, and joins as a new member after that".to_owned())
            } else {
                Answer::Removed
            });
        }
        if from.max < version {
            return Some(Answer::Never(format!(
                "the cluster uses protocol version {version}, but this release supports {} at most: start \
                 the release that the other nodes run",
                from.max
            )));
        }
        // The controller gives copies of the store. Until then, the node uses those of others.
        (group == GroupName::Store).then_some(Answer::Joined)
    }
}

/// Changes the members. The error is the answer to the node that wants to join.
async fn commit(group: &dyn Group, change: Change) -> Result<(), Answer> {
    match timeout(COMMIT_TIMEOUT, group.change(change)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(GroupError::NotLeader(Some(address)))) => Err(Answer::Elsewhere(address)),
        Ok(Err(error)) => Err(Answer::Later(error.to_string())),
        Err(_) => Err(Answer::Later("the membership change is not committed yet".to_owned())),
    }
}

/// The decision about a node that wants to be a member.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Placement {
    There,
    /// It is added or gets a new address, and the silent members with its name are removed.
    Put {
        replaced: BTreeSet<NodeId>,
    },
    NameInUse(NodeId),
    /// The ID belongs to the node with this name. The certificate proves a name, but nothing proves an ID.
    IdInUse(String),
    HalfDone,
}

/// PURE: decides how a node becomes a member.
fn place_for(view: &GroupView, node: NodeId, member: &Member, silence: Duration) -> Placement {
    if let Some(known) = view.members.get(&node).filter(|known| known.name != member.name) {
        return Placement::IdInUse(known.name.clone());
    }
    let same_name = view.members.iter().filter(|(other, known)| **other != node && known.name == member.name);
    let old: BTreeSet<NodeId> = same_name.map(|(other, _)| *other).collect();
    let alive = |other: &&NodeId| {
        view.progress.get(other).and_then(|progress| progress.heard).is_some_and(|heard| heard < silence)
    };
    if let Some(other) = old.iter().find(alive) {
        return Placement::NameInUse(*other);
    }
    if old.is_empty() && view.members.get(&node) == Some(member) {
        return Placement::There;
    }
    if view.is_joint() {
        return Placement::HalfDone;
    }
    Placement::Put { replaced: old }
}

#[cfg(test)]
mod tests {
    use super::super::group::Progress;
    use super::*;

    const SILENCE: Duration = Duration::from_secs(12);

    fn member(name: &str, address: &str) -> Member {
        Member { name: name.to_owned(), address: address.to_owned() }
    }

    fn view(members: &[(u64, &str)]) -> GroupView {
        let members = members.iter().map(|(node, name)| (NodeId::new(*node), member(name, "old:1")));
        GroupView { leads: true, members: members.collect(), ..GroupView::default() }
    }

    #[test]
    fn a_node_gets_in_moves_or_takes_the_place_of_its_name() {
        let one = NodeId::new(1);
        let two = NodeId::new(2);
        let mut view = view(&[(1, "a-1"), (3, "a-3")]);
        let at = |address| member("a-1", address);
        let put = Placement::Put { replaced: BTreeSet::new() };
        assert_eq!(place_for(&view, one, &at("old:1"), SILENCE), Placement::There);
        assert_eq!(place_for(&view, one, &at("new:1"), SILENCE), put);
        assert_eq!(
            place_for(&view, one, &member("a-3", "new:1"), SILENCE),
            Placement::IdInUse("a-1".to_owned())
        );
        let other = member("a-2", "new:1");
        assert_eq!(place_for(&view, two, &other, SILENCE), put);
        let replace = Placement::Put { replaced: BTreeSet::from([one]) };
        assert_eq!(place_for(&view, two, &at("new:1"), SILENCE), replace);

        let heard = |heard| Progress { heard: Some(heard), lag: None };
        view.progress.insert(one, heard(Duration::from_secs(1)));
        assert_eq!(place_for(&view, two, &at("new:1"), SILENCE), Placement::NameInUse(one));
        view.progress.insert(one, heard(SILENCE));
        assert_eq!(place_for(&view, two, &at("new:1"), SILENCE), replace);
        view.former.insert(one);
        assert_eq!(place_for(&view, two, &at("new:1"), SILENCE), Placement::HalfDone);
        assert_eq!(place_for(&view, one, &at("old:1"), SILENCE), Placement::There);
    }
}
