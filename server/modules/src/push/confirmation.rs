//! Finds out, a few seconds after a message, whether the connected devices have received it. Until then its notification stays owed,
//! so devices that acknowledge promptly cost no commit of their own, and a failing node loses nothing.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use althing_base::rules::push::{Receipt, SILENCE, receipt};
use althing_cluster::boxed;
use althing_cluster::routes::Route;
use althing_engine::core::context::NodeContext;
use althing_engine::session::reception;
use althing_proto::jid::BareJid;
use althing_storage::{PushResult, PushServiceId};

use super::Pushes;
use super::sender::record;

/// A session has this long to get the message and to notice that its device is silent.
const CHECK_DELAY: Duration = SILENCE.saturating_add(Duration::from_millis(250));
/// The least time between two checks of a device that is alive, but slow.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// After this time, such a device is no longer waited for.
const MAX_WAIT: Duration = Duration::from_mins(10);

/// A device that was connected when a message was stored.
pub(crate) struct Awaited<T> {
    pub(crate) route: Route,
    pub(crate) since: Instant,
    pub(crate) value: T,
}

/// Awaited devices, each with its latest message.
pub(crate) type Awaiting<T> = HashMap<PushServiceId, Awaited<T>>;

/// The result of [`check`].
pub(crate) struct Checked<T> {
    pub(crate) received: Vec<T>,
    pub(crate) missing: HashMap<PushServiceId, T>,
    /// These have to be checked again.
    pub(crate) pending: Awaiting<T>,
}

/// Waits until the devices have had their time, and asks their sessions.
pub(crate) async fn check<T>(node: &NodeContext, awaited: Awaiting<T>) -> Checked<T> {
    let mut checked = Checked { received: Vec::new(), missing: HashMap::new(), pending: HashMap::new() };
    let Some(latest) = awaited.values().map(|it| it.since).max() else { return checked };

    sleep_until((latest + CHECK_DELAY).max(Instant::now() + RECHECK_DELAY)).await;
    let routes = awaited.values().map(|it| it.route).collect();
    let receptions = reception::check(node, routes).await;
    for (service, it) in awaited {
        let age = it.since.elapsed();
        match receptions.get(&it.route.index).map(|reception| receipt(reception, age)) {
            Some(Receipt::Received) => checked.received.push(it.value),
            Some(Receipt::Pending) if age < MAX_WAIT => _ = checked.pending.insert(service, it),
            _ => _ = checked.missing.insert(service, it.value),
        }
    }
    checked
}

/// Adds devices to a later check, unless that awaits a later message of theirs.
pub(crate) fn carry_over<T>(pending: Awaiting<T>, next: &mut Awaiting<T>) {
    for (service, awaited) in pending {
        next.entry(service).or_insert(awaited);
    }
}

/// Records these results once their devices have received a chat. The session of any other device sends the alert itself, or else
/// the store's ledger does.
pub(super) fn settle_when_received(
    node: &Arc<NodeContext>,
    account: &BareJid,
    devices: Awaiting<PushResult>,
) {
    if !devices.is_empty() && node.state::<Pushes>().unconfirmed.add(account, |next| next.extend(devices)) {
        let account = account.clone();
        boxed::spawn(node.restarting("push_confirmation", move |node| confirm(node, account.clone())));
    }
}

async fn confirm(node: Arc<NodeContext>, account: BareJid) {
    let batches = &node.state::<Pushes>().unconfirmed;
    while let Some(awaited) = batches.take(&account) {
        let Checked { received, pending, .. } = check(&node, awaited).await;
        if !pending.is_empty() {
            batches.add(&account, |next| carry_over(pending, next));
        }
        if !received.is_empty() {
            record(&node, &account, received).await;
        }
    }
}
