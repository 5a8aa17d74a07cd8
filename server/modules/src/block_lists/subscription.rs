//! Subscribes to the block lists and reads them. Each list is the duty of one node, which is chosen as for a room.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use althing_base::config::BlockListAddress;
use althing_cluster::backoff::Backoff;
use althing_cluster::incidents::Incident;
use althing_cluster::tick;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::own_requests::{NoAnswer, TooMany};
use althing_engine::routing::drive;
use althing_engine::routing::rooms::host_of;
use althing_proto::jid::{self, Jid};
use althing_proto::ns;
use althing_proto::stanza::IqType;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{DeleteBlockList, GetBlockLists, StorageError};

use super::{CHECK_INTERVAL, Entries, change_copy, entries_in, read_copy};

/// The resource of the subscriber. Some services notify a bare address only through its sessions.
const RESOURCE: &str = "block-lists";
/// How long the service has for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after a failure doubles from one second up to this.
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);
/// The number of items that one request asks for. With their reasons, they have to fit into a stanza between servers.
const PAGE_ITEMS: usize = 200;
/// Maximum number of pages and of entries that are read of a list.
const MAX_PAGES: usize = 2_000;
const MAX_ENTRIES: usize = 100_000;

/// Why a list was not read completely.
#[derive(Debug, thiserror::Error)]
enum ListError {
    #[error("the service returned the error {0}")]
    Refused(String),
    #[error("its service is not responding")]
    TimedOut,
    #[error("the response has no items")]
    Malformed,
    #[error("the subscription is awaiting approval by the list's owner")]
    NotApproved,
    #[error("it has more than {MAX_ENTRIES} entries, or its pages do not end")]
    Incomplete,
    #[error("xmpp.domains has no domain to subscribe with")]
    NoSubscriber,
    #[error(transparent)]
    Busy(#[from] TooMany),
    #[error(transparent)]
    Store(#[from] StorageError),
}

/// When a list is read next.
struct Schedule {
    at: Instant,
    /// Consecutive failures so far.
    failures: u32,
}

/// Refreshes the lists of this node when they are due. Never returns.
pub(super) async fn maintain(node: &Arc<NodeContext>) {
    let mut known = None;
    let mut schedules = HashMap::<String, Schedule>::new();
    loop {
        if node.lease.holds() {
            let config = node.config().moderation.clone();
            // The duty may have moved, and a node that has gone may have had a notification.
            let current = Some((node.routes.losses(), node.routes.placement_index(), config.clone()));
            if current != known {
                for (uri, _) in schedules.drain() {
                    node.incidents().resolve(Incident::BlockListRefresh, &uri);
                }
                match remove_unwanted(node).await {
                    Ok(()) => known = current,
                    Err(error) => {
                        debug!(%error, "cannot read the stored block lists");
                        sleep(CHECK_INTERVAL).await;
                        continue;
                    }
                }
            }

            let is_due = |list: &BlockListAddress| {
                is_own_duty(node, list)
                    && schedules.get(&list.uri).is_none_or(|next| next.at <= Instant::now())
            };
            let due: Vec<_> = config.lists().filter(is_due).collect();
            let results = join_all(due.iter().map(|list| refresh(node, list))).await;
            for (list, result) in due.into_iter().zip(results) {
                let mut delay = Duration::from_secs(config.refresh_s);
                let mut failures = 0;
                node.incidents().update(Incident::BlockListRefresh, &list.uri, result.as_ref().err());
                if let Err(error) = result {
                    node.metrics.block_lists.failures.inc();
                    warn!(
                        list = list.uri,
                        %error,
                        "cannot refresh a block list: the stored copy remains in use"
                    );
                    failures = schedules.get(&list.uri).map_or(1, |last| last.failures.saturating_add(1));
                    delay = delay.min(Backoff::new(CHECK_INTERVAL, MAX_RETRY_DELAY).delay_after(failures));
                }
                schedules.insert(list.uri, Schedule { at: Instant::now() + delay, failures });
            }
        }

        tick::wait(CHECK_INTERVAL).await;
    }
}

fn is_own_duty(node: &NodeContext, list: &BlockListAddress) -> bool {
    host_of(node, &list.service) == node.node_id
}

/// Deletes the lists that the configuration does not have any more, and ends their subscriptions (§6.2).
async fn remove_unwanted(node: &Arc<NodeContext>) -> Result<(), StorageError> {
    let stored = node.storage.ask(GetBlockLists).await?.lists;
    let wanted: Vec<_> = node.config().moderation.lists().collect();
    let stored = stored.keys().filter_map(|uri| BlockListAddress::parse(uri));
    for list in stored.filter(|list| is_own_duty(node, list) && !wanted.contains(list)) {
        node.storage.run(DeleteBlockList { list: list.uri.clone() }).await?;
        info!(list = list.uri, "block list removed");
        if let Err(error) = change_subscription(node, &list, "unsubscribe").await {
            debug!(list = list.uri, %error, "cannot unsubscribe from a block list");
        }
    }
    Ok(())
}

/// Subscribes, and makes the copy equal to the list. A list that refuses subscriptions is still read.
async fn refresh(node: &Arc<NodeContext>, list: &BlockListAddress) -> Result<(), ListError> {
    let subscribed = subscribe(node, list).await;
    if let Err(ListError::TimedOut) = subscribed {
        return subscribed;
    }
    // Read first, so that the difference does not undo the notifications that arrive meanwhile.
    let old = read_copy(node, &list.uri).await?;
    let mut new = Entries::new();
    let read = read_list(node, list, &mut new).await;
    if read.is_err() && new.is_empty() {
        return read;
    }
    let added = &new - &old;
    let removed = if read.is_ok() { &old - &new } else { Entries::new() };
    let has_changes = !added.is_empty() || !removed.is_empty();
    change_copy(node, &list.uri, added, removed).await?;
    if has_changes {
        info!(list = list.uri, "block list updated");
    }
    read.and(subscribed)
}

/// Subscribes (§6.1) unless the service lists the subscription (§5.6), because some services would add a second one.
async fn subscribe(node: &Arc<NodeContext>, list: &BlockListAddress) -> Result<(), ListError> {
    let own = subscriber(node)?;
    let is_active = |subscription: &Element| {
        subscription.attr("jid") == Some(own.as_str())
            && subscription.attr("node").is_none_or(|name| name == list.node)
            && subscription.attr("subscription") == Some("subscribed")
    };
    match ask(node, list, IqType::Get, vec![about(list, "subscriptions")]).await {
        Ok(answer) if answer.children().flat_map(Element::children).any(is_active) => return Ok(()),
        Err(ListError::TimedOut) => return Err(ListError::TimedOut),
        Ok(_) | Err(_) => {}
    }
    let answer = change_subscription(node, list, "subscribe").await?;
    match answer.children().any(|subscription| subscription.attr("subscription") == Some("pending")) {
        true => Err(ListError::NotApproved),
        false => Ok(()),
    }
}

/// Adds the items of a list to `entries`, page by page (§6.5.4).
async fn read_list(
    node: &Arc<NodeContext>,
    list: &BlockListAddress,
    entries: &mut Entries,
) -> Result<(), ListError> {
    let mut after = None::<String>;
    let mut seen = 0;
    for _ in 0..MAX_PAGES {
        let child = |name: &str, text: &str| Element::builder(name, ns::RSM).append(text).build();
        let page = Element::builder("set", ns::RSM)
            .append(child("max", &PAGE_ITEMS.to_string()))
            .append_all(after.as_deref().map(|after| child("after", after)));
        let answer = ask(node, list, IqType::Get, vec![about(list, "items"), page.build()]).await?;
        let items = answer.get_child("items", ns::PUBSUB).ok_or(ListError::Malformed)?;
        entries.extend(entries_in(items, "item"));

        let found = items.children().count();
        seen += found;
        let of_page = |name: &str| Some(answer.get_child("set", ns::RSM)?.get_child(name, ns::RSM)?.text());
        let count = of_page("count").and_then(|count| count.trim().parse::<usize>().ok());
        let last = of_page("last");
        if last.is_some() && last == after || entries.len() > MAX_ENTRIES {
            break;
        }
        // The count can be reached early if items are retracted meanwhile, so a full page is never the last one.
        if found == 0 || last.is_none() || found < PAGE_ITEMS && count.is_some_and(|count| seen >= count) {
            return Ok(());
        }
        after = last;
    }

    Err(ListError::Incomplete)
}

fn subscriber(node: &NodeContext) -> Result<Jid, ListError> {
    let config = node.config();
    let address =
        config.xmpp.domains.first().and_then(|domain| jid::parse(&format!("{domain}/{RESOURCE}")).ok());
    address.ok_or(ListError::NoSubscriber)
}

/// An element that names the node of a list.
fn about(list: &BlockListAddress, name: &str) -> Element {
    Element::builder(name, ns::PUBSUB).set(name!("node"), &list.node).build()
}

async fn change_subscription(
    node: &Arc<NodeContext>,
    list: &BlockListAddress,
    action: &str,
) -> Result<Element, ListError> {
    let request = Element::builder(action, ns::PUBSUB)
        .set(name!("node"), &list.node)
        .set(name!("jid"), subscriber(node)?.as_str())
        .build();
    ask(node, list, IqType::Set, vec![request]).await
}

/// Sends a `<pubsub/>` with these children to the service, and returns that of the answer.
async fn ask(
    node: &Arc<NodeContext>,
    list: &BlockListAddress,
    kind: IqType,
    children: Vec<Element>,
) -> Result<Element, ListError> {
    let payload = Element::builder("pubsub", ns::PUBSUB).append_all(children).build();
    let addresses = (subscriber(node)?, list.service.clone().into());
    let (request, answer) = node.requests.begin(addresses, kind, payload, ANSWER_TIMEOUT)?;
    drive(node, vec![Effect::Route(request)]).await;
    match answer.wait().await {
        Ok(result) => Ok(result.payload().cloned().unwrap_or_else(|| Element::bare("pubsub", ns::PUBSUB))),
        Err(NoAnswer::TimedOut) => Err(ListError::TimedOut),
        Err(NoAnswer::Error(stanza)) => {
            let condition =
                stanza.element().get_child("error", ns::CLIENT).and_then(|error| error.children().next());
            Err(ListError::Refused(condition.map_or("undefined-condition", Element::name).to_owned()))
        }
    }
}
