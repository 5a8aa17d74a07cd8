//! The former names of public methods. Those of types and modules stand at the end of the module that had them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use tokio::sync::watch;

use crate::cluster::Cluster;
use crate::controller::{MemberReply, MemberRequest, MembershipState, ReplicaData};
use crate::lease::{Lease, LeaseState};
use crate::members::founder::Founder;
use crate::members::state::ClusterState;
use crate::members::{Bootstrap, BootstrapError, Bootstrapped};
use crate::node_id::NodeId;
use crate::raft::{AppliedRoutes, Group, GroupHandle};
use crate::routes::{ClusterMetadata, NodeState, RouteTable};

impl AppliedRoutes {
    #[deprecated(since = "0.4.0", note = "renamed to `metadata`")]
    pub fn roster(&self) -> (ClusterMetadata, BTreeMap<NodeId, NodeState>) {
        self.metadata()
    }
}

impl Cluster {
    #[deprecated(since = "0.4.0", note = "renamed to `request`")]
    pub async fn petition(&self, request: MemberRequest) -> MemberReply {
        self.request(request).await
    }

    #[deprecated(since = "0.4.0", note = "renamed to `membership_state`")]
    pub fn fate(&self) -> watch::Receiver<MembershipState> {
        self.membership_state()
    }

    #[deprecated(since = "0.4.0", note = "renamed to `set_replica_data`")]
    pub fn set_holdings(&self, data: Arc<dyn ReplicaData>) {
        self.set_replica_data(data)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `end_incarnation`")]
    pub async fn retreat(&self) {
        self.end_incarnation().await
    }
}

impl ClusterState {
    #[deprecated(since = "0.4.0", note = "renamed to `is_removed`")]
    pub fn is_banned(&self, node: NodeId) -> bool {
        self.is_removed(node)
    }

    #[deprecated(since = "0.4.0", note = "renamed to `is_being_removed`")]
    pub fn is_going(&self, node: NodeId) -> bool {
        self.is_being_removed(node)
    }
}

impl Founder {
    #[deprecated(since = "0.4.0", note = "renamed to `bootstrap`")]
    pub async fn settle(self, bootstrap: &Bootstrap) -> Result<Bootstrapped, BootstrapError> {
        self.bootstrap(bootstrap).await
    }
}

impl<C: Group, M: RaftStateMachine<C>> GroupHandle<C, M> {
    #[deprecated(since = "0.4.0", note = "renamed to `transfer_leadership`")]
    pub async fn hand_on(&self) {
        self.transfer_leadership().await
    }

    #[deprecated(since = "0.4.0", note = "renamed to `transfer_leadership_to`")]
    pub async fn hand_on_to(&self, may_lead: impl Fn(NodeId, Duration, u64) -> bool) {
        self.transfer_leadership_to(may_lead).await
    }
}

impl Lease {
    #[deprecated(since = "0.4.0", note = "renamed to `state`")]
    pub fn standing(&self) -> LeaseState {
        self.state()
    }
}

impl RouteTable {
    #[deprecated(since = "0.4.0", note = "renamed to `metadata`")]
    pub fn roster(&self) -> &ClusterMetadata {
        self.metadata()
    }
}
