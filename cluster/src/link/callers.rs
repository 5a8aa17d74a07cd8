//! The IP addresses from which other nodes have connected. A node that returns at a new address calls before DNS caches
//! know it.
//!
//! Such an address is only a guess for the way back: it may be that of a proxy or of a NAT.
//!
//! A node tries it in addition to the advertised address, which it resolves on every attempt. A refused connection proves that a
//! process has exited only at an address where that process once responded, and only while neither it nor a successor has
//! connected since.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;

use crate::link::hello::{ClusterId, Hello};
use crate::node_id::{Incarnation, NodeId};

/// Maximum number of names. Beyond it, those without an open connection are dropped.
const MAX_CALLERS: usize = 1024;

/// The last authenticated call under one name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) node: NodeId,
    /// The incarnation with which the process has started.
    pub(crate) incarnation: Incarnation,
    /// A node accepts links only once it has a cluster, so a change of this is a reason to try again.
    cluster: ClusterId,
    pub(crate) ip: IpAddr,
}

struct Caller {
    last: Call,
    /// Each open connection of the node has a clone.
    open: Arc<()>,
}

/// The nodes that have connected to this one, by name.
#[derive(Default)]
pub(crate) struct Callers(watch::Sender<HashMap<String, Caller>>);

impl Callers {
    /// Records a connection whose certificate has proved the name in `hello`. It counts as open while the result lives.
    pub(crate) fn record(&self, hello: &Hello, ip: IpAddr) -> Arc<()> {
        // A listener for both protocols shows IPv4 addresses as IPv6.
        let ip = ip.to_canonical();
        let call = Call { node: hello.node, incarnation: hello.incarnation, cluster: hello.cluster, ip };
        let mut open = Arc::new(());
        self.0.send_if_modified(|callers| {
            if let Some(known) = callers.get_mut(&hello.name).filter(|known| known.last.node == call.node) {
                open = known.open.clone();
                return std::mem::replace(&mut known.last, call) != call;
            }
            if callers.len() >= MAX_CALLERS {
                callers.retain(|_, known| Arc::strong_count(&known.open) > 1);
            }
            callers.insert(hello.name.clone(), Caller { last: call, open: open.clone() });
            true
        });
        open
    }

    /// The last call under this name.
    pub(crate) fn last(&self, name: &str) -> Option<Call> {
        self.0.borrow().get(name).map(|caller| caller.last)
    }

    /// Whether the node that has called last under this name has an open connection to this one.
    pub(crate) fn is_connected(&self, name: &str) -> bool {
        self.0.borrow().get(name).is_some_and(|caller| Arc::strong_count(&caller.open) > 1)
    }

    /// Returns when the last call under this name is not `known`: it is of another process or from another address.
    /// Further calls of the same kind do not count, so two nodes that refuse each other still back off.
    pub(crate) async fn changed(&self, name: &str, known: Option<Call>) {
        let mut callers = self.0.subscribe();
        // The sender belongs to `self`, so it cannot be dropped before.
        let _ = callers.wait_for(|callers| callers.get(name).map(|caller| caller.last) != known).await;
    }
}
