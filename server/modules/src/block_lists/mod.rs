//! Real-time block lists: publish-subscribe nodes (XEP-0060) whose item ids are the SHA-256 hashes of the addresses of spammers.
//!
//! The store has a copy of each list, so it outlasts restarts and outages of its server. One node subscribes and reads the whole
//! list (`subscription.rs`), any node applies notifications to the copy, and each node reads the copy when it has changed.
//! This module refuses listed users of this server. Rooms and the streams from other servers check their senders themselves.

mod subscription;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER_PERMISSIVE;
use parking_lot::Mutex;
use tracing::warn;

use althing_base::config::Config;
use althing_cluster::incidents::Incident;
use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, Pass, Verdict, View};
use althing_engine::routing::block_lists::{self, BlockLists, Blocked, hash_of};
use althing_proto::stanza::{Kind, MessageType};
use althing_proto::xml::Element;
use althing_proto::{jid, ns};
use althing_storage::{
    BlockedHash, ChangeBlockList, GetBlockLists, MAX_BLOCK_LIST_CHANGES, ReadBlockList, StorageError,
};

use super::{Module, Spec, Stage};

/// The module.
pub(super) const MODULE: BlockListModule = BlockListModule;

/// Time between two checks whether a list has changed, or has to be read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The entries of all configured lists.
pub static TABLE: CachedTable =
    CachedTable::new("block_lists", CHECK_INTERVAL, |node| Box::pin(load_if_changed(node)));

/// The revision of each list whose entries this node has loaded.
#[derive(Default)]
struct LoadedRevisions(Mutex<BTreeMap<String, u64>>);

type Entries = HashSet<BlockedHash>;

pub(super) struct BlockListModule;

impl Module for BlockListModule {
    fn spec(&self) -> Spec {
        Spec {
            name: "block_lists",
            document: "XEP-0060",
            version: "1.30.0",
            title: "Publish-Subscribe, as a subscriber of real-time block lists",
        }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(LoadedRevisions::default());
        Ok(())
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::message(At::SERVER)] }
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        if packet.pass != Pass::Outbound || !block_lists::is_from_listed_sender(view.node, &packet.stanza) {
            return Verdict::Pass;
        }
        let node = Arc::clone(view.node);
        let stanza = packet.stanza.clone();
        Verdict::Later(Box::pin(async move {
            block_lists::refusal(&node, &stanza).await.map_or(Verdict::Pass, Verdict::Block)
        }))
    }

    /// Applies a notification (§7.1.2, §7.2.2, §8.4.2, §8.5.2).
    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let stanza = &packet.stanza;
        if stanza.kind() == Kind::Message(MessageType::Error) {
            return Outcome::Pass;
        }
        let event = stanza.element().get_child("event", ns::PUBSUB_EVENT);
        let (Some(event), Some(from)) = (event.and_then(|event| event.children().next()), stanza.from())
        else {
            return Outcome::Pass;
        };

        let config = view.node.config();
        let mut lists = config.moderation.lists();
        let list = lists
            .find(|list| list.service.as_str() == from.as_str() && event.attr("node") == Some(&list.node));
        let Some(list) = list else { return Outcome::Pass };

        let added = entries_in(event, "item");
        let removed = entries_in(event, "retract");
        let node = Arc::clone(view.node);
        let is_emptied = matches!(event.name(), "purge" | "delete");
        Outcome::later(async move {
            let changed = async {
                let removed = if is_emptied { read_copy(&node, &list.uri).await? } else { removed };
                change_copy(&node, &list.uri, added, removed).await
            };
            if let Err(error) = changed.await {
                node.metrics.block_lists.failures.inc();
                warn!(
                    list = list.uri,
                    %error,
                    "cannot store a block list update: it takes effect at the next refresh"
                );
            }
            Effects::new()
        })
    }
}

/// The entry for an item id: a hash in hexadecimal digits, or a bare JID or a domain as text.
fn entry_of(id: &str) -> Option<BlockedHash> {
    if id.len() == 64
        && let Ok(hash) = HEXLOWER_PERMISSIVE.decode(id.as_bytes())
    {
        return hash.first_chunk().copied();
    }
    jid::parse(id)
        .ok()
        .filter(|address| address.resource().is_none())
        .map(|address| hash_of(address.as_str()))
}

/// The entries for the children of `items` with this name.
fn entries_in(items: &Element, name: &str) -> Entries {
    items
        .children()
        .filter(|child| child.name() == name)
        .filter_map(|child| entry_of(child.attr("id")?))
        .collect()
}

async fn read_copy(node: &NodeContext, list: &str) -> Result<Entries, StorageError> {
    let mut entries = Entries::new();
    let mut after = None;
    loop {
        let part = node.storage.ask(ReadBlockList { list: list.to_owned(), after }).await?;
        entries.extend(part.entries);
        after = part.next;
        if after.is_none() {
            return Ok(entries);
        }
    }
}

/// Changes the copy of a list in steps. It exists afterwards, even if it is empty.
async fn change_copy(
    node: &NodeContext,
    list: &str,
    added: Entries,
    removed: Entries,
) -> Result<(), StorageError> {
    // Sorted entries are in few rows.
    let [added, removed] = [added, removed].map(|entries| {
        let mut sorted = Vec::from_iter(entries);
        sorted.sort_unstable();
        sorted
    });

    let mut added = added.chunks(MAX_BLOCK_LIST_CHANGES);
    let mut removed = removed.chunks(MAX_BLOCK_LIST_CHANGES);
    let mut refused = 0;
    for _ in 0..added.len().max(removed.len()).max(1) {
        let [added, removed] = [added.next(), removed.next()].map(|part| part.unwrap_or_default().to_vec());
        refused += node.storage.run(ChangeBlockList { list: list.to_owned(), added, removed }).await?;
    }

    if refused > 0 {
        node.metrics.block_lists.failures.inc();
        node.incidents().report(Incident::BlockListLength, list, "");
        warn!(list, left = refused, "a block list is too long: the excess entries are not blocked");
    }
    Ok(())
}

/// Keeps the stored copies of the lists current. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    subscription::maintain(&node).await;
}

/// Replaces the entries of this node, unless they are of the current revisions.
async fn load_if_changed(node: &NodeContext) -> Result<(), StorageError> {
    let loaded = &node.state::<LoadedRevisions>().0;
    if node.config().moderation.block_lists.is_empty() && loaded.lock().is_empty() {
        return Ok(());
    }
    let mut revisions = node.storage.ask(GetBlockLists).await?.lists;
    revisions.retain(|list, _| node.config().moderation.block_lists.contains(list));
    if revisions == *loaded.lock() {
        return Ok(());
    }
    let mut entries = Entries::new();
    for list in revisions.keys() {
        entries.extend(read_copy(node, list).await?);
    }
    let count = entries.len();
    node.state::<BlockLists>().0.store(Arc::new(Blocked(entries)));
    node.metrics.block_lists.entries.set(count as i64);
    *loaded.lock() = revisions;
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn an_id_is_a_hash_or_an_address() {
        let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        for id in [hash, hash.to_uppercase().as_str(), "abc", "ABC"] {
            assert_eq!(entry_of(id), Some(hash_of("abc")), "{id}");
        }
        assert_eq!(["", "@", "a@b/c"].map(entry_of), [None; 3]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_address_and_its_hash_are_one_entry(address in "([a-zü]{1,40}@)?[a-z]{1,22}\\.example") {
            let hash = ring::digest::digest(&ring::digest::SHA256, address.as_bytes());
            let id = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
            prop_assert_eq!(entry_of(&id), entry_of(&address));
        }
    }
}
