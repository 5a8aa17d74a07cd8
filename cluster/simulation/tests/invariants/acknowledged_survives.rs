//! An acknowledged write was applied, nothing takes its place, and all replicas have it in the end.
//!
//! Promise 2.

use std::cell::{Cell, RefCell};

use simulated_cluster::wire;

use crate::server::Server;

thread_local! {
    static LIST: RefCell<Vec<u64>> = RefCell::default();
    /// The length of the list up to the last acknowledged write.
    static ACKNOWLEDGED: Cell<usize> = Cell::default();
}

pub(super) fn applied(number: u64, position: usize) {
    LIST.with_borrow_mut(|list| match list.get(position) {
        Some(first) => require!(*first == number, "another write replaces the one at position {position}"),
        None => list.push(number),
    });
}

/// Returns the position of the write.
pub(crate) fn acknowledged(server: &Server, number: u64, reply: &[u8]) -> usize {
    let position = wire::decode::<usize>(reply);
    let is_there =
        position.as_ref().is_ok_and(|position| LIST.with_borrow(|list| list.get(*position) == Some(&number)));
    require!(is_there, "{} acknowledges a write that was not applied at {position:?}", server.name);
    let position = position.unwrap();
    ACKNOWLEDGED.set(count().max(position + 1));
    position
}

pub(crate) fn count() -> usize {
    ACKNOWLEDGED.get()
}

/// Returns whether the replica could be read.
pub(super) async fn check(server: &Server) -> bool {
    let (least, length) = (count(), crate::clients::read(server).await);
    require!(length.is_none_or(|length| length >= least), "{} has {length:?} of {least} writes", server.name);
    length.is_some()
}
