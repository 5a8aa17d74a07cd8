//! PURE: the queues that keep stanzas in order. They are generic, and know neither sessions nor the store.

pub mod address_queues;
pub mod client_queue;
pub mod reorder_buffer;
