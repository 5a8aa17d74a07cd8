//! While one node has a fault, each of the others can write again in bounded time.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::clients;
use crate::host::{Host, TICK};

/// Time limit from the beginning of the fault.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn check(others: &[Rc<Host>]) {
    let checks = others.iter().map(async |host| {
        let server = host.server().unwrap();
        let writes = async {
            while server.call(clients::write).await != Some(true) {
                sleep(TICK).await;
            }
        };
        require!(timeout(TIMEOUT, writes).await.is_ok(), "{} cannot write", host.name);
    });
    join_all(checks).await;
}
