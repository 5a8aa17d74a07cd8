//! The lease of a follower ends `suspend_ms` after it has sent the last data that reached another node.

use std::cell::RefCell;
use std::time::Duration;

use tokio::net::{self, HOSTS};
use tokio::world;

use crate::host::TICK;
use crate::scenario::MAX_DRIFT_PPM;
use crate::server::{LEASE, Server};

const ROUNDING: Duration = Duration::from_micros(1);

thread_local! {
    /// The time until which each host may have granted leases to itself.
    static LED_UNTIL: RefCell<[Duration; HOSTS]> = const { RefCell::new([Duration::ZERO; HOSTS]) };
}

pub(super) fn check(server: &Server) {
    let (host, cluster, now) = (server.process.host().unwrap(), &server.cluster, world::now());
    let contact = net::last_heard(host).max(LED_UNTIL.with_borrow(|led| led[host]));
    let remaining = server.process.enter(|| cluster.lease().remaining());
    let least_elapsed = now.saturating_sub(contact).mul_f64(1.0 - MAX_DRIFT_PPM as f64 / 1e6);
    let allowed = LEASE.suspend.saturating_sub(least_elapsed);
    if remaining > allowed + ROUNDING {
        let (routes, name) = (cluster.groups().swap_remove(0), &server.name);
        require!(
            routes.is_leader,
            "{name} was last heard at {contact:.3?}, and serves for another {remaining:.3?}"
        );
        LED_UNTIL.with_borrow_mut(|led| led[host] = now + TICK);
    }
}
