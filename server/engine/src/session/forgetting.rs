//! Removes what all nodes remember of a deleted or erased account for `althing why` and `althing stats --top`.

use std::sync::Arc;
use std::time::Duration;

use althing_cluster::task::ForgetRecords;
use althing_proto::jid::BareJid;

use super::busiest;
use crate::core::context::NodeContext;
use crate::core::timers::scaled;
use crate::core::why::Reason;

/// How long a deletion waits for the other nodes.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The sessions of a deleted account have ended after this time.
const SESSION_END_DELAY: Duration = Duration::from_secs(2);

/// Removes the records in which `account` is a party, and its load figures, on this node.
pub fn forget_here(node: &Arc<NodeContext>, account: &BareJid) {
    node.why().forget(|record| record.involves(account.as_str()));
    node.forget_arrivals(account.as_str());
    busiest::forget(node, account);

    // Its sessions can end after the deletion, and each leaves a record.
    let weak = Arc::downgrade(node);
    let account = account.clone();
    node.runtime.spawn(async move {
        tokio::time::sleep(scaled(SESSION_END_DELAY)).await;
        if let Some(node) = weak.upgrade() {
            node.why()
                .forget(|record| record.reason == Reason::AccessEnded && record.involves(account.as_str()));
        }
    });
}

/// As [`forget_here`], on all nodes. A node that cannot be reached keeps the records until they expire, but a query about
/// the name's next owner leaves them out.
pub async fn forget_everywhere(node: &Arc<NodeContext>, account: &BareJid) {
    forget_here(node, account);

    let mut others = node.nodes_up();
    others.retain(|other| *other != node.node_id);
    let task = ForgetRecords { account: account.clone() };
    for (other, reply) in node.links.request_each(others, &task, scaled(REPLY_TIMEOUT)).await {
        if let Err(error) = reply {
            let member = node.links.name(other);
            tracing::info!(member, %error, "a node may keep its records of a deleted account until they expire");
        }
    }
}
