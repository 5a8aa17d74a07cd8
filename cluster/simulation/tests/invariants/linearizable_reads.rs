//! A read sees each change that was acknowledged or read before it began, on any node.

use std::cell::Cell;

use simulated_cluster::routes::BindIndex;

use crate::server::Server;

thread_local! {
    static LENGTH: Cell<usize> = Cell::default();
    static ROUTES_INDEX: Cell<u64> = Cell::default();
}

pub(crate) fn written(position: usize) {
    LENGTH.set(LENGTH.get().max(position + 1));
}

pub(crate) fn bound(index: BindIndex) {
    ROUTES_INDEX.set(ROUTES_INDEX.get().max(index.log_index()));
}

/// The least that a read must see.
pub(crate) struct Read {
    length: usize,
    routes_index: u64,
}

impl Read {
    pub(crate) fn begin() -> Self {
        Read { length: LENGTH.get(), routes_index: ROUTES_INDEX.get() }
    }

    pub(crate) fn end_in_store(self, server: &Server, length: usize) {
        require!(length >= self.length, "{} reads {length} writes after {}", server.name, self.length);
        LENGTH.set(LENGTH.get().max(length));
    }

    pub(crate) fn end_in_routes(self, server: &Server) {
        let index = server.cluster.routes().shown();
        require!(
            index >= self.routes_index,
            "{} reads the routes of index {index} after {}",
            server.name,
            self.routes_index
        );
        ROUTES_INDEX.set(ROUTES_INDEX.get().max(index));
    }
}
