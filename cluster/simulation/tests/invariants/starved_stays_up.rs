//! A cluster that is short of CPU becomes slow, but no node loses its lease, and so its clients.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::host::{Host, TICK};
use crate::server::Stage;

/// The longest stall that a cluster must bear on all nodes at once, again and again: the default of `cluster.election_ms`.
pub(crate) const STALL: Duration = Duration::from_millis(800);

pub(crate) async fn watch(hosts: Vec<Rc<Host>>) {
    loop {
        for server in hosts
            .iter()
            .filter_map(|host| host.server())
            .filter(|server| server.stage.get() == Stage::Serving)
        {
            require!(server.cluster.lease().losses() == 0, "{} has lost its lease", server.name);
        }
        sleep(TICK).await;
    }
}
