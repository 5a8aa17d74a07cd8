//! The load: while a node serves, it binds addresses, writes, reads and sends tasks.

use std::rc::Rc;
use std::time::Duration;

use simulated_cluster::store_log::StoreLogError;
use simulated_cluster::wire;
use tokio::time::sleep;
use tokio::world;

use crate::invariants::{
    self, acknowledged_survives, applied_once, linearizable_reads, one_owner, tasks_in_order,
};
use crate::server::Server;

/// Number of concurrent clients of a node.
const CLIENTS: usize = 2;

pub(crate) fn start(server: &Rc<Server>, longest_pause: Duration) {
    for server in std::iter::repeat_n(server.clone(), CLIENTS) {
        tokio::spawn(async move {
            loop {
                sleep(world::random_time(Duration::ZERO..longest_pause)).await;
                server.cluster.lease().held().await;
                invariants::check(&server);
                match world::random() % 8 {
                    _ if !server.is_serving() => {}
                    0 => bind(&server).await,
                    1 => locate(&server).await,
                    2 => tasks_in_order::send(&server),
                    3 | 4 => drop(write(&server).await),
                    _ => drop(read(&server).await),
                }
            }
        });
    }
}

/// Returns whether the write was acknowledged.
pub(crate) async fn write(server: &Server) -> bool {
    let number = world::random();
    let result = server.cluster.store_log().write(wire::encode(&number).unwrap().into()).await;
    match &result {
        Ok(reply) => linearizable_reads::written(acknowledged_survives::acknowledged(server, number, reply)),
        Err(StoreLogError::Unavailable(_)) => applied_once::refused(number),
        Err(StoreLogError::Unknown) => {}
    }
    result.is_ok()
}

/// Returns the length of the list, if the node has a replica and reaches a leader.
pub(crate) async fn read(server: &Server) -> Option<usize> {
    let (log, read) = (server.cluster.store_log(), linearizable_reads::Read::begin());
    if !log.is_replica() || log.barrier().await.is_err() {
        return None;
    }
    // The real store refuses reads while its rows are being replaced.
    let length = server.store.readable_length()?;
    read.end_in_store(server, length);
    Some(length)
}

pub(crate) async fn bind(server: &Server) {
    let (routes, jid) = (server.cluster.routes(), one_owner::any_address());
    if let Ok(bound) = routes.bind(&jid).await {
        one_owner::bound(server, &jid, &bound);
        linearizable_reads::bound(bound.index);
        if world::random().is_multiple_of(4) {
            // A later bind may have displaced the session.
            let _is_stale = routes.unbind(&jid, bound.index).await;
        }
    }
}

async fn locate(server: &Server) {
    let read = linearizable_reads::Read::begin();
    if server.cluster.routes().barrier().await.is_ok() {
        read.end_in_routes(server);
    }
    one_owner::check(server);
}
