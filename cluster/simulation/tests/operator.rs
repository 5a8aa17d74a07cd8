//! The commands of an operator, and the faults of disks that need one.

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use simulated_cluster::controller::{MemberReply, MemberRequest};
use simulated_cluster::raft::log_store::simulated::copy_directory;
use tokio::time::sleep;
use tokio::world;
use tracing::info;

use crate::dice::Dice;
use crate::host::{Host, Plan, Site};
use crate::invariants::{heals, old_disk_is_refused};
use crate::{clients, faults};

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time after which the operator interrupts a drain that waits.
const DRAIN_PATIENCE: Duration = Duration::from_secs(20);
/// In this time the other replicas get all that a crashed leader has committed.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);

/// Performs one command, and returns when it is done.
pub(crate) async fn act(site: &Rc<Site>, mut dice: Dice) {
    let choice = dice.below(11);
    if choice < 2 {
        let _exclusive = site.commands.write().await;
        return if choice == 0 { lose_disk(site, dice).await } else { restore_old_disk(site, dice).await };
    }
    let _shared = site.commands.read().await;
    let members = site.planned(Plan::Member);
    match choice {
        2 | 3 => site.planned(Plan::Off).iter().filter(|_| dice.one_in(2)).for_each(|host| join(host)),
        4 | 5 => remove(site, dice.pick(&members).as_ref()).await,
        6 => {
            let replicas = dice.pick(&[3, 5]);
            info!("OPERATOR sets {replicas} replicas");
            request(site, MemberRequest::Replicas(replicas)).await;
        }
        7 => drop(join_all(members.iter().map(|host| drain(site, host, dice.fork()))).await),
        _ => drain(site, dice.pick(&members).as_ref(), dice).await,
    }
}

pub(crate) fn join(host: &Host) {
    info!("OPERATOR adds {}", host.name);
    host.plan.set(Plan::Member);
}

/// Repeats a request on any node. Returns `false` if it is refused.
async fn request(site: &Site, request: MemberRequest) -> bool {
    let mut last = None;
    loop {
        let host = &site.hosts[world::random() as usize % site.hosts.len()];
        if let Some(server) = host.server() {
            let reply = server.call(async move |server| server.cluster.request(request).await).await;
            if reply != last {
                info!("{} answers {request:x?}: {reply:?}", host.name);
            }
            match reply {
                Some(MemberReply::Done) => return true,
                Some(MemberReply::Refused(_)) => return false,
                reply => last = reply,
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

pub(crate) async fn remove(site: &Site, host: &Host) {
    let id = host.id.get();
    let has_joined = site.servers().any(|server| server.cluster.routes().node_state(id).is_some());
    if !has_joined || site.planned(Plan::Member).len() < 2 {
        return;
    }
    info!("OPERATOR removes {}", host.name);
    host.plan.set(Plan::Leaving);
    let is_done = request(site, MemberRequest::Remove(id)).await;
    if host.plan.get() == Plan::Leaving && host.id.get() == id {
        host.plan.set(if is_done { Plan::Off } else { Plan::Member });
        if is_done {
            host.kill(Duration::ZERO);
        }
    }
}

async fn drain(site: &Rc<Site>, host: &Host, mut dice: Dice) {
    let Some(server) = host.server() else { return };
    info!("OPERATOR drains {}", host.name);
    let (site, handover) = (site.clone(), dice.millis(0..=4_000));
    if server.call(async move |server| server.drain(&site, DRAIN_PATIENCE, handover).await).await
        == Some(true)
    {
        faults::terminate(host, dice.millis(0..=8_000)).await;
    }
}

/// Waits until the members are in order. Returns one whose data the others can spare.
async fn expendable(site: &Site, dice: &mut Dice) -> Option<Rc<Host>> {
    heals::in_order(site).await;
    let members = site.planned(Plan::Member);
    // A node that is alone in `cluster.initial` would found a second cluster.
    site.initial.set(site.hosts.len());
    (members.len() >= 3).then(|| dice.pick(&members))
}

async fn lose_disk(site: &Site, mut dice: Dice) {
    let Some(host) = expendable(site, &mut dice).await else { return };
    info!("FAULT of {}: the disk is lost", host.name);
    host.kill(dice.millis(0..=15_000));
    host.wipe();
    heals::in_order(site).await;
}

/// Whether all voters have the term of `host` and the entries that it has applied. One that is behind would form a majority with an
/// old copy, above all a former leader that has not heard of its successor.
fn others_have_caught_up(site: &Site, host: &Host) -> bool {
    let Some(own) = host.server().map(|server| server.cluster.groups()) else { return false };
    site.servers().all(|other| {
        let mut groups = own.iter().zip(other.cluster.groups());
        groups.all(|(own, theirs)| {
            !own.voters.contains(&other.cluster.node())
                || (theirs.term == own.term && theirs.last_log >= own.applied)
        })
    })
}

/// A voter that has forgotten its promises can outvote the replicas that have kept theirs. So no other fault comes meanwhile.
async fn restore_old_disk(site: &Site, mut dice: Dice) {
    let Some(host) = expendable(site, &mut dice).await else { return };
    let (copy, rows, id) = (host.dir.with_extension("copy"), host.store.rows(), host.id.get());
    info!("OPERATOR copies the disk of {}", host.name);
    copy_directory(&host.dir, &copy).unwrap();
    let copied = old_disk_is_refused::Copied::of(&host);
    if dice.one_in(2) {
        host.kill(Duration::ZERO);
    }
    sleep(dice.millis(0..=15_000)).await;
    let _exclusive = site.faults.write().await;
    heals::in_order(site).await;
    if let Some(server) = host.server() {
        // No heartbeat has confirmed these entries when the node is killed.
        server.call(async |server| tokio::join!(clients::write(server), clients::bind(server))).await;
    }
    let forgotten = copied.forgotten(&host).await;
    info!("FAULT of {}: the disk is replaced by the copy", host.name);
    let leads =
        host.server().is_some_and(|server| server.cluster.groups().iter().any(|group| group.is_leader));
    let is_quick = !leads && dice.one_in(2) && others_have_caught_up(site, &host);
    host.kill(if is_quick { Duration::ZERO } else { CATCH_UP_TIME });
    host.wipe();
    fs::rename(copy, &host.dir).unwrap();
    host.store.reset(rows);
    host.id.set(id);
    host.has_old_disk.set(true);
    heals::in_order(site).await;
    sleep(CATCH_UP_TIME).await;
    heals::in_order(site).await;
    if is_quick {
        // A node that was away for longer may get a snapshot, which replaces its log.
        forgotten.check(&host);
    }
    host.has_old_disk.set(false);
}
