//! A process executes the tasks of each other one at most once, and in the order in which they were sent.

use std::cell::Cell;
use std::collections::BTreeMap;

use async_trait::async_trait;
use parking_lot::Mutex;
use simulated_cluster::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use simulated_cluster::node_id::{Incarnation, NodeId};
use simulated_cluster::task::{BroadcastLocal, ClusterTask, Reply};
use simulated_cluster::wire;

use crate::server::Server;

thread_local! {
    static SENT: Cell<u64> = Cell::default();
}

pub(crate) fn send(server: &Server) {
    SENT.set(SENT.get() + 1);
    let task = BroadcastLocal { xml: wire::encode(&SENT.get()).unwrap().into() }.into();
    let links = server.cluster.links();
    for peer in links.peers() {
        // A task that is not accepted only leaves a gap in the numbers.
        let _ = links.send_to_peer(peer, &task);
    }
}

/// The number of the last task of each sender.
#[derive(Default)]
pub(crate) struct Receiver(Mutex<BTreeMap<(NodeId, Incarnation), u64>>);

#[async_trait]
impl TaskExecutor for Receiver {
    async fn execute(&self, source: TaskSource, task: ClusterTask) -> Result<Begun, TaskRefusal> {
        let ClusterTask::BroadcastLocal(BroadcastLocal { xml }) = task else { unreachable!() };
        let number: u64 = wire::decode(&xml).unwrap();
        if let Some(last) = self.0.lock().insert((source.node, source.incarnation), number) {
            // The links catch a panic of the executor.
            tokio::spawn(async move {
                require!(last < number, "task {number} of {} comes after {last}", source.node)
            });
        }
        Ok(Begun::Done(Reply::BroadcastLocal(0)))
    }

    fn has_unsent_tasks(&self) -> bool {
        false
    }
}
