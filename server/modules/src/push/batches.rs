//! Work that one task for each account or room does in batches. What arrives while it is busy becomes its next batch.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use parking_lot::Mutex;

use althing_proto::jid::BareJid;

/// The addresses whose task runs, each with its next batch.
pub(crate) struct Batches<T>(Mutex<HashMap<BareJid, Option<T>>>);

impl<T> Default for Batches<T> {
    fn default() -> Self {
        Batches(Mutex::default())
    }
}

impl<T: Default> Batches<T> {
    /// Changes the next batch. Returns whether the caller has to start the task.
    pub(crate) fn add(&self, address: &BareJid, add: impl FnOnce(&mut T)) -> bool {
        let mut all = self.0.lock();
        let next = all.entry(address.clone());
        let is_new = matches!(next, Entry::Vacant(_));
        add(next.or_default().get_or_insert_default());
        is_new
    }

    /// Takes the next batch. If there is none, the task has to end.
    pub(crate) fn take(&self, address: &BareJid) -> Option<T> {
        let mut all = self.0.lock();
        let batch = all.get_mut(address)?.take();
        if batch.is_none() {
            all.remove(address);
        }
        batch
    }
}
