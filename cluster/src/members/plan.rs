//! PURE: decides what a starting node does, from its own state and the answers of other nodes.
//!
//! A node with data starts. A node without data joins the cluster of any node that belongs to one. Only the node with
//! the lowest name in `cluster.initial` begins a new cluster, and only when *all* nodes in this list have answered
//! that they have no data: a node that does not answer may belong to a cluster. A node with the rows of a single
//! server is not empty, and only an operator founds a cluster from it.

use std::collections::BTreeMap;

use super::message::NodeAddress;
use super::name;
use super::seats;
use crate::link::hello::ClusterId;
use crate::node_id::NodeId;

/// The state of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Own {
    /// Its name.
    pub name: String,
    /// Its ID.
    pub node: NodeId,
    /// The cluster ID that is stored on its disk.
    pub cluster: Option<ClusterId>,
    /// Whether its group `routes` has data, even if it is only a vote.
    pub initialized: bool,
}

/// The answer of a node that was asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedAnswer {
    /// There is no answer, for this reason.
    Unreachable(String),
    /// The node has neither data nor a cluster.
    Empty(NodeId),
    /// The node has no cluster but is not empty, for this reason: it has the rows of a single server.
    Occupied(String),
    /// The node is just beginning a cluster, and has not stored the cluster ID yet.
    Founding(NodeId),
    /// The node belongs to a cluster.
    Member {
        /// Its ID.
        node: NodeId,
        /// The cluster ID.
        cluster: ClusterId,
        /// The leader of `routes`, as far as the node knows.
        leader: Option<NodeAddress>,
    },
}

/// The next step of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// The node has data. It starts, and reports its address to the others.
    Start(ClusterId),
    /// Join a cluster through one of its members.
    Join {
        /// The cluster ID.
        cluster: ClusterId,
        /// The name of a member, if possible one that knows the leader.
        via: String,
    },
    /// Begin a cluster with these voters. The other nodes in `cluster.initial` join later.
    Initialize(BTreeMap<NodeId, String>),
    /// This node has begun a cluster, but was stopped before it stored the cluster ID. Complete this.
    FinishFounding,
    /// Ask again later. Contains the names of the nodes that are missing, with the reasons.
    Wait(Vec<(String, String)>),
}

/// Why the node cannot continue without an operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The answers contain two different cluster IDs.
    #[error(
        "{one} belongs to cluster {first}, {other} to cluster {second}: the addresses of two clusters are mixed up; \
         correct the list of members, or wipe the data of the node that does not belong here"
    )]
    TwoClusters {
        /// The name of a node in the first cluster.
        one: String,
        /// The first cluster ID.
        first: ClusterId,
        /// The name of a node in the second cluster.
        other: String,
        /// The second cluster ID.
        second: ClusterId,
    },
    /// Two names have the same node ID.
    #[error(
        "{one} and {other} have the same node id {node}: the data directory was copied; \
         give one of them an empty directory"
    )]
    SameId {
        /// The first name.
        one: String,
        /// The second name.
        other: String,
        /// Their node ID.
        node: NodeId,
    },
    /// This node was stopped while it began a cluster, and now there is another cluster.
    #[error(
        "this node has bootstrapped its own cluster, but cluster {cluster} also exists: give it an empty \
         data directory to join that one"
    )]
    HalfFounded {
        /// The ID of the other cluster.
        cluster: ClusterId,
    },
    /// This node has the rows of a single server, and a cluster exists without them.
    #[error(
        "this node has the data of a single server, but {member} already belongs to cluster {cluster}: to \
         join that cluster, give this node an empty node.data_dir; to bootstrap one from this data, give the \
         other nodes empty ones; to stay a single server, set cluster.enabled = false"
    )]
    RowsBesideCluster {
        /// The name of a member.
        member: String,
        /// The ID of its cluster.
        cluster: ClusterId,
    },
    /// The list `cluster.initial` is empty.
    #[error("the initial set of members is empty: name the first nodes of the cluster in the configuration")]
    NoInitialSet,
}

/// Makes the decision. `initial` contains the names in `cluster.initial`, and `heard` the answers of all nodes that
/// were asked, without this node.
///
/// # Errors
/// [`PlanError`]: an operator has to act.
pub fn decide(
    own: &Own,
    initial: &[String],
    heard: &BTreeMap<String, SeedAnswer>,
) -> Result<Plan, PlanError> {
    if initial.is_empty() && own.cluster.is_none() {
        return Err(PlanError::NoInitialSet);
    }
    same_id(own, heard)?;
    if own.initialized
        && let Some(cluster) = own.cluster
    {
        // Links refuse nodes of another cluster. Such nodes must not keep an existing cluster from starting.
        return Ok(Plan::Start(cluster));
    }

    if let Some((cluster, via)) = cluster_of(own, heard)? {
        if own.initialized {
            return Err(PlanError::HalfFounded { cluster });
        }
        return Ok(match via {
            Some(via) => Plan::Join { cluster, via },
            None => wait(own, initial, heard, "no member of the node's cluster has answered"),
        });
    }
    if own.initialized {
        return Ok(Plan::FinishFounding);
    }

    let mut set: Vec<&String> = initial.iter().collect();
    set.sort_by(|left, right| name::compare(left, right));
    set.dedup();
    let mut empty = Vec::new();
    for name in &set {
        let node = if **name == own.name { Some(own.node) } else { empty_id(heard.get(*name)) };
        empty.extend(node.map(|node| (node, (*name).clone())));
    }
    if empty.len() < set.len() {
        return Ok(wait(own, initial, heard, "it has not answered yet"));
    }

    match set.first() {
        Some(lowest) if **lowest == own.name => {
            // The voters are the first ones in the order of the names.
            let voters = seats::at_founding(empty.len());
            Ok(Plan::Initialize(empty.into_iter().take(voters).collect()))
        }
        Some(lowest) => Ok(Plan::Wait(vec![(
            (*lowest).clone(),
            "it has the lowest name and will bootstrap the cluster".to_owned(),
        )])),
        None => Err(PlanError::NoInitialSet),
    }
}

/// The nodes that keep `own`, which has the rows of a single server, from founding a cluster, with the reasons.
///
/// # Errors
/// [`PlanError::RowsBesideCluster`] and [`PlanError::SameId`].
pub(crate) fn init_obstacles(
    own: &NodeAddress,
    initial: &[String],
    heard: &BTreeMap<String, SeedAnswer>,
) -> Result<Vec<(String, String)>, PlanError> {
    let own = Own { name: own.name.clone(), node: own.node, cluster: None, initialized: false };
    same_id(&own, heard)?;
    for (member, answer) in heard {
        if let SeedAnswer::Member { cluster, .. } = answer {
            return Err(PlanError::RowsBesideCluster { member: member.clone(), cluster: *cluster });
        }
    }
    if !initial.contains(&own.name) {
        let why =
            "it is missing from cluster.initial, whose nodes would bootstrap a cluster without its data";
        return Ok(vec![(own.name, why.to_owned())]);
    }
    Ok(not_empty(&own, initial, heard, "it has not answered yet"))
}

/// The cluster to which this node has to belong, and a member that has answered.
fn cluster_of(
    own: &Own,
    heard: &BTreeMap<String, SeedAnswer>,
) -> Result<Option<(ClusterId, Option<String>)>, PlanError> {
    let mut found = own.cluster.map(|cluster| (own.name.clone(), cluster));
    let mut via: Option<(bool, String)> = None;
    for (name, answer) in heard {
        let SeedAnswer::Member { cluster, leader, .. } = answer else { continue };
        match &found {
            // After a recovery, the node learns the present ID when it asks to join.
            Some((one, first)) if !first.has_origin_of(*cluster) => {
                let one = one.clone();
                let first = *first;
                let other = name.clone();
                let second = *cluster;
                return Err(PlanError::TwoClusters { one, first, other, second });
            }
            Some(_) => {}
            None => found = Some((name.clone(), *cluster)),
        }

        if via.as_ref().is_none_or(|(knows, _)| !knows && leader.is_some()) {
            via = Some((leader.is_some(), name.clone()));
        }
    }
    Ok(found.map(|(_, cluster)| (cluster, via.map(|(_, name)| name))))
}

fn same_id(own: &Own, heard: &BTreeMap<String, SeedAnswer>) -> Result<(), PlanError> {
    let mut ids = BTreeMap::from([(own.node, &own.name)]);
    for (name, answer) in heard {
        let (SeedAnswer::Empty(node) | SeedAnswer::Founding(node) | SeedAnswer::Member { node, .. }) = answer
        else {
            continue;
        };
        if let Some(one) = ids.insert(*node, name) {
            return Err(PlanError::SameId { one: one.clone(), other: name.clone(), node: *node });
        }
    }
    Ok(())
}

fn empty_id(answer: Option<&SeedAnswer>) -> Option<NodeId> {
    match answer {
        Some(SeedAnswer::Empty(node)) => Some(*node),
        _ => None,
    }
}

/// Waits for all nodes in `initial` that have not given the required answer.
fn wait(own: &Own, initial: &[String], heard: &BTreeMap<String, SeedAnswer>, otherwise: &str) -> Plan {
    let mut reasons = not_empty(own, initial, heard, otherwise);
    if reasons.is_empty() {
        reasons.push((own.name.clone(), otherwise.to_owned()));
    }
    Plan::Wait(reasons)
}

/// The other nodes in `initial` with what they have answered. While this node has no cluster, empty ones are left out.
fn not_empty(
    own: &Own,
    initial: &[String],
    heard: &BTreeMap<String, SeedAnswer>,
    otherwise: &str,
) -> Vec<(String, String)> {
    let mut names: Vec<&String> = initial.iter().filter(|name| **name != own.name).collect();
    names.sort_by(|left, right| name::compare(left, right));
    names.dedup();
    let mut reasons = Vec::new();
    for name in names {
        let why = match heard.get(name) {
            Some(SeedAnswer::Empty(_)) if own.cluster.is_none() => continue,
            Some(SeedAnswer::Empty(_)) => "it has no cluster yet".to_owned(),
            Some(SeedAnswer::Founding(_)) => "it is about to bootstrap the cluster".to_owned(),
            Some(SeedAnswer::Unreachable(why) | SeedAnswer::Occupied(why)) => why.clone(),
            Some(SeedAnswer::Member { .. }) | None => otherwise.to_owned(),
        };
        reasons.push((name.clone(), why));
    }
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ClusterId = ClusterId(1);
    const TWO: ClusterId = ClusterId(2);

    fn own(name: &str, cluster: Option<ClusterId>, initialized: bool) -> Own {
        Own { name: name.to_owned(), node: NodeId::new(99), cluster, initialized }
    }

    fn address() -> NodeAddress {
        NodeAddress { node: NodeId::new(7), name: "a-7".to_owned(), address: "h:1".to_owned() }
    }

    fn member(node: u64, cluster: ClusterId, knows: bool) -> SeedAnswer {
        SeedAnswer::Member { node: NodeId::new(node), cluster, leader: knows.then(address) }
    }

    fn empty(node: u64) -> SeedAnswer {
        SeedAnswer::Empty(NodeId::new(node))
    }

    fn silent() -> SeedAnswer {
        SeedAnswer::Unreachable("connection refused".to_owned())
    }

    fn decided(own: &Own, initial: &[&str], heard: &[(&str, SeedAnswer)]) -> Result<Plan, PlanError> {
        let initial: Vec<String> = initial.iter().map(|name| (*name).to_owned()).collect();
        let heard = heard.iter().map(|(name, answer)| ((*name).to_owned(), answer.clone())).collect();
        decide(own, &initial, &heard)
    }

    fn wait(reasons: &[(&str, &str)]) -> Result<Plan, PlanError> {
        Ok(Plan::Wait(reasons.iter().map(|(name, why)| ((*name).to_owned(), (*why).to_owned())).collect()))
    }

    fn initialize(members: &[(u64, &str)]) -> Result<Plan, PlanError> {
        let members = members.iter().map(|(node, name)| (NodeId::new(*node), (*name).to_owned()));
        Ok(Plan::Initialize(members.collect()))
    }

    fn join(cluster: ClusterId, via: &str) -> Result<Plan, PlanError> {
        Ok(Plan::Join { cluster, via: via.to_owned() })
    }

    const THREE: &[&str] = &["a-0", "a-1", "a-2"];

    #[test]
    fn only_the_lowest_name_begins_and_only_when_all_are_empty() {
        let lowest = own("a-0", None, false);
        let all = [("a-1", empty(1)), ("a-2", empty(2))];
        let begins = "it has the lowest name and will bootstrap the cluster";
        assert_eq!(decided(&lowest, THREE, &all), initialize(&[(99, "a-0"), (1, "a-1"), (2, "a-2")]));
        assert_eq!(
            decided(&own("a-1", None, false), THREE, &[("a-0", empty(5)), ("a-2", empty(2))]),
            wait(&[("a-0", begins)])
        );
        assert_eq!(
            decided(&lowest, THREE, &[("a-1", empty(1)), ("a-2", silent())]),
            wait(&[("a-2", "connection refused")])
        );
        assert_eq!(decided(&lowest, THREE, &all[..1]), wait(&[("a-2", "it has not answered yet")]));
        let founding = [("a-0", SeedAnswer::Founding(NodeId::new(5))), ("a-2", empty(2))];
        assert_eq!(
            decided(&own("a-1", None, false), THREE, &founding),
            wait(&[("a-0", "it is about to bootstrap the cluster")])
        );
    }

    #[test]
    fn the_rows_of_a_single_server_block_an_ordinary_founding() {
        let heard = [("a-1", SeedAnswer::Occupied("it has rows".to_owned())), ("a-2", empty(2))];
        assert_eq!(decided(&own("a-0", None, false), THREE, &heard), wait(&[("a-1", "it has rows")]));
    }

    #[test]
    fn a_single_server_founds_only_among_empty_nodes() {
        let obstacles = |initial: &[&str], heard: &[(&str, SeedAnswer)]| {
            let initial: Vec<String> = initial.iter().map(|name| (*name).to_owned()).collect();
            let heard = heard.iter().map(|(name, answer)| ((*name).to_owned(), answer.clone())).collect();
            let found = init_obstacles(&address(), &initial, &heard);
            found.map(|found| found.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(obstacles(&["a-7"], &[]).unwrap(), "");
        let both = ["a-0", "a-7"];
        assert_eq!(obstacles(&both, &[("a-0", empty(1))]).unwrap(), "");
        assert_eq!(obstacles(&both, &[]).unwrap(), "a-0");
        for answer in [silent(), SeedAnswer::Occupied(String::new()), SeedAnswer::Founding(NodeId::new(1))] {
            assert_eq!(obstacles(&both, &[("a-0", answer)]).unwrap(), "a-0");
        }
        assert_eq!(obstacles(&["a-0"], &[("a-0", empty(1))]).unwrap(), "a-7");
        let late = obstacles(&both, &[("a-0", member(1, ONE, true))]);
        assert_eq!(late, Err(PlanError::RowsBesideCluster { member: "a-0".to_owned(), cluster: ONE }));
        assert!(matches!(obstacles(&both, &[("a-0", empty(7))]), Err(PlanError::SameId { .. })));
    }

    #[test]
    fn ordinals_are_numbers_and_the_set_says_how_many_vote() {
        let heard = [("a-10", empty(10))];
        assert_eq!(decided(&own("a-2", None, false), &["a-10", "a-2"], &heard), initialize(&[(99, "a-2")]));
        assert_eq!(decided(&own("a-0", None, false), &["a-0"], &[]), initialize(&[(99, "a-0")]));
        let heard = [("a-1", empty(1)), ("a-2", empty(2)), ("a-3", empty(3))];
        let four = ["a-0", "a-1", "a-2", "a-3", "a-3"];
        // The voters are selected by name, regardless of their IDs.
        let voters = decided(&own("a-0", None, false), &four, &heard);
        assert_eq!(voters, initialize(&[(99, "a-0"), (1, "a-1"), (2, "a-2")]));
    }

    #[test]
    fn a_node_outside_the_initial_set_never_begins() {
        let all = [("a-0", empty(1)), ("a-1", empty(2)), ("a-2", empty(3))];
        let waits = decided(&own("A-9", None, false), THREE, &all);
        assert_eq!(waits, wait(&[("a-0", "it has the lowest name and will bootstrap the cluster")]));
        assert_eq!(decided(&own("a-0", None, false), &[], &[]), Err(PlanError::NoInitialSet));
    }

    #[test]
    fn whoever_has_a_cluster_is_joined_best_over_one_that_knows_the_leader() {
        let empty_one = own("a-0", None, false);
        let heard = [("a-1", member(1, ONE, false)), ("a-2", member(2, ONE, true))];
        assert_eq!(decided(&empty_one, THREE, &heard), join(ONE, "a-2"));
        let heard = [("a-1", silent()), ("a-2", member(2, ONE, false))];
        assert_eq!(decided(&empty_one, THREE, &heard), join(ONE, "a-2"));
        // This member is not in the initial list.
        assert_eq!(decided(&empty_one, THREE, &[("a-7", member(7, ONE, true))]), join(ONE, "a-7"));
    }

    #[test]
    fn a_node_that_has_adopted_a_cluster_joins_that_one_only() {
        let adopted = own("a-1", Some(ONE), false);
        assert_eq!(decided(&adopted, THREE, &[("a-0", member(1, ONE, true))]), join(ONE, "a-0"));
        let heard = [("a-0", silent()), ("a-2", empty(2))];
        let reasons = [("a-0", "connection refused"), ("a-2", "it has no cluster yet")];
        assert_eq!(decided(&adopted, THREE, &heard), wait(&reasons));
        let error = decided(&adopted, THREE, &[("a-0", member(1, TWO, true))]).unwrap_err();
        assert!(error.to_string().contains("a-1 belongs to cluster"), "{error}");
    }

    #[test]
    fn a_node_with_data_starts_whatever_others_say() {
        let with_data = own("a-0", Some(ONE), true);
        for heard in [vec![], vec![("a-1", silent())], vec![("a-1", member(1, TWO, true))]] {
            assert_eq!(decided(&with_data, THREE, &heard), Ok(Plan::Start(ONE)));
        }
    }

    #[test]
    fn who_was_stopped_while_it_began_goes_on() {
        let half = own("a-0", None, true);
        assert_eq!(decided(&half, THREE, &[("a-1", silent())]), Ok(Plan::FinishFounding));
        let error = decided(&half, THREE, &[("a-1", member(1, TWO, true))]);
        assert_eq!(error, Err(PlanError::HalfFounded { cluster: TWO }));
    }

    #[test]
    fn two_clusters_and_copied_directories_need_an_operator() {
        let empty_one = own("a-0", None, false);
        let heard = [("a-1", member(1, ONE, true)), ("a-2", member(2, TWO, true))];
        assert!(matches!(decided(&empty_one, THREE, &heard), Err(PlanError::TwoClusters { .. })));
        for copied in [empty(99), member(99, ONE, true)] {
            let error = decided(&empty_one, THREE, &[("a-1", copied)]).unwrap_err();
            assert!(error.to_string().contains("was copied"), "{error}");
        }
        assert!(decided(&empty_one, THREE, &[("a-1", empty(1)), ("a-2", empty(1))]).is_err());
    }
}
