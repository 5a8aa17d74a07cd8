//! The questions and answers on the lane `discovery`. Their layouts never change; new cases are added at the end.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::group::GroupName;
use crate::link::hello::ClusterId;
use crate::node_id::{Incarnation, NodeId};

/// The identity and the address of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// Its ID.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its address for links, as host and port.
    pub address: String,
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name, self.address)
    }
}

/// A question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Requests the identity of the node and of its cluster.
    Whoami,
    /// Requests to become a member of a group, or reports a new address.
    Join(Join),
}

/// Fields of [`Question::Join`]. The name and the ID of the node are in its hello.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The cluster that the node wants to join.
    pub cluster: ClusterId,
    /// The name of the group.
    pub group: GroupName,
    /// The node's address for links, as host and port.
    pub address: String,
    /// The node's incarnation.
    pub incarnation: Incarnation,
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To [`Question::Whoami`].
    Iam(Iam),
    /// The node is a member now, with the address in its question.
    Joined,
    /// Another node is the leader of the group, and must be asked instead.
    Elsewhere(NodeAddress),
    /// This is not possible now, for this reason. The node asks again later.
    Later(String),
    /// This will never be possible, for this reason. An operator has to act.
    Never(String),
    /// The ID of the node was removed, and no group counts on it any more. So it may discard its data.
    Removed,
    /// A recovery has separated the cluster of the answering node from the one in the question.
    Separated {
        /// The cluster of the answering node.
        cluster: ClusterId,
        /// Whether that node leads `routes`.
        leads: bool,
        /// Whether that cluster has removed the asking node.
        has_removed: bool,
    },
}

/// The identity and the state of the answering node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Iam {
    /// Its ID.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its cluster ID, once it is on disk.
    pub cluster: Option<ClusterId>,
    /// Whether its group `routes` has data.
    pub initialized: bool,
    /// The leaders of its groups, as far as it knows.
    pub leaders: Vec<(GroupName, NodeAddress)>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[test]
    fn golden_bytes() {
        let node = NodeId::new(5);
        let name = "a".to_owned();
        let address = "b:1".to_owned();
        let leader = NodeAddress { node, name: name.clone(), address: address.clone() };
        let incarnation = Incarnation(2);
        let join = Join { cluster: ClusterId(3), group: GroupName::Store, address, incarnation };
        let leaders = vec![(GroupName::Routes, leader.clone())];
        let iam = Iam { node, name, incarnation, cluster: Some(ClusterId(3)), initialized: true, leaders };
        assert_eq!(wire::encode(&Question::Whoami).unwrap(), [0]);
        assert_eq!(wire::encode(&Question::Join(join)).unwrap(), [1, 3, 1, 3, b'b', b':', b'1', 2]);
        let golden = [0, 5, 1, b'a', 2, 1, 3, 1, 1, 0, 5, 1, b'a', 3, b'b', b':', b'1'];
        assert_eq!(wire::encode(&Answer::Iam(iam)).unwrap(), golden);
        assert_eq!(wire::encode(&Answer::Joined).unwrap(), [1]);
        assert_eq!(wire::encode(&Answer::Elsewhere(leader)).unwrap(), [2, 5, 1, b'a', 3, b'b', b':', b'1']);
        assert_eq!(wire::encode(&Answer::Later("x".to_owned())).unwrap(), [3, 1, b'x']);
        assert_eq!(wire::encode(&Answer::Never("x".to_owned())).unwrap(), [4, 1, b'x']);
        assert_eq!(wire::encode(&Answer::Removed).unwrap(), [5]);
        let separated = Answer::Separated { cluster: ClusterId(3), leads: true, has_removed: false };
        assert_eq!(wire::encode(&separated).unwrap(), [6, 3, 1, 0]);
    }
}
