//! The scene in which a replica returns from an old disk snapshot while another is behind, so that acknowledged writes can be lost.

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use simulated_cluster::raft::log_store::simulated::copy_directory;
use tokio::time::sleep;
use tracing::info;

use crate::clients;
use crate::dice::Dice;
use crate::host::{Host, Site};
use crate::invariants::{self, heals, replicas_agree};
use crate::scenario::Totals;

/// The time in which a replica that differs must stop.
const DETECTION_TIME: Duration = Duration::from_secs(10);
/// The time in which all replicas apply a committed entry.
const APPLY_TIME: Duration = Duration::from_secs(1);

/// The seed chooses the roles of the three replicas, and the order in which they return.
pub(crate) async fn restore_in_any_order(site: &Site, mut dice: Dice) -> Totals {
    heals::check(site, async {}).await;
    let mut hosts = site.hosts.clone();
    let restored = hosts.remove(dice.below(3));
    let behind = hosts.remove(dice.below(2));
    let intact = hosts.remove(0);

    info!("OPERATOR copies the disk of {}", restored.name);
    let copy = restored.dir.with_extension("copy");
    copy_directory(&restored.dir, &copy).unwrap();
    let rows = restored.store.rows();

    let outage = Duration::from_secs(20);
    info!("FAULT of {}: killed", behind.name);
    behind.kill(outage + dice.millis(0..=5_000));
    tokio::join!(write_some(&intact, dice.fork()), sleep(outage));

    info!("FAULT of {}: the disk is replaced by the copy, while {} is killed", restored.name, intact.name);
    invariants::allow_lost_entries();
    let absence = dice.millis(0..=30_000);
    intact.kill(absence);
    restored.kill(dice.millis(0..=5_000));
    let id = restored.id.get();
    restored.wipe();
    fs::rename(copy, &restored.dir).unwrap();
    restored.store.reset(rows);
    restored.id.set(id);
    // Any of them can now turn out to be the odd one.
    site.hosts.iter().for_each(|host| host.has_old_disk.set(true));

    sleep(absence / 2).await;
    tokio::join!(write_some(&behind, dice.fork()), sleep(absence / 2));
    sleep(DETECTION_TIME).await;
    heals::check(site, async {}).await;

    sleep(APPLY_TIME).await;
    replicas_agree::check(site);
    Totals::of(3, 1)
}

/// Stops at the first write that fails.
async fn write_some(host: &Rc<Host>, mut dice: Dice) {
    sleep(Duration::from_secs(4)).await;
    for _ in 0..=dice.below(20) {
        let Some(server) = host.server() else { return };
        if server.call(async |server| clients::write(server).await).await != Some(true) {
            return;
        }
    }
}
