//! The members of shared roster groups. A node reads each version of a group once, and all its sessions refer to that list.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_base::rules::contacts::Groups;
use althing_proto::jid::BareJid;
use althing_storage::{GetMemberList, MemberList, OwnRoster, Storage, StorageError};

use crate::core::context::NodeContext;

/// The latest list of a group, and the time at which its read began.
type Slot = Arc<tokio::sync::Mutex<Option<(Arc<MemberList>, Instant)>>>;

/// The lists of a node, by the name of the group.
#[derive(Default)]
pub struct MemberLists(Mutex<HashMap<String, Slot>>);

impl MemberLists {
    fn slot(&self, name: &str) -> Slot {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(name) {
            return Arc::clone(slot);
        }
        if slots.len() == slots.capacity() {
            slots.retain(|_, slot| is_used(slot));
        }
        Arc::clone(slots.entry(name.to_owned()).or_default())
    }

    /// The list of a group in this version, or in a later one.
    ///
    /// # Errors
    /// The error of the store.
    pub async fn get(
        &self,
        storage: &Storage,
        name: &str,
        version: u64,
    ) -> Result<Arc<MemberList>, StorageError> {
        let asked = Instant::now();
        let slot = self.slot(name);
        let mut slot = slot.lock().await;
        if let Some((list, _)) = slot.as_ref().filter(|(list, read)| list.version == version || *read > asked)
        {
            return Ok(Arc::clone(list));
        }
        let began = Instant::now();
        let list = Arc::new(storage.ask(GetMemberList { name: name.to_owned() }).await?);
        *slot = Some((Arc::clone(&list), began));
        Ok(list)
    }

    /// Applies a committed change to the list of a group, if that has the version `before` it. This saves a read of all members.
    pub async fn change(&self, name: &str, before: u64, change: impl FnOnce(&mut MemberList)) {
        let slot = self.slot(name);
        let mut slot = slot.lock().await;
        if let Some((list, _)) = slot.as_mut().filter(|(list, _)| list.version == before) {
            change(Arc::make_mut(list));
        }
    }
}

fn is_used(slot: &Slot) -> bool {
    let is_held = |list: &Option<(Arc<MemberList>, Instant)>| {
        list.as_ref().is_some_and(|(list, _)| Arc::strong_count(list) > 1)
    };
    Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|list| is_held(&list))
}

/// The groups in the roster of `account`.
pub(crate) async fn groups_of(
    node: &NodeContext,
    account: &BareJid,
    roster: &OwnRoster,
) -> Result<Groups, StorageError> {
    let mut lists = Vec::new();
    for (name, version) in &roster.groups {
        let list = node.state::<MemberLists>().get(&node.storage, name, *version).await?;
        // The account may have left since its roster was read.
        if list.is_view() || list.members.contains(account) {
            lists.push(list);
        }
    }
    Ok(Groups(lists))
}
