//! Stream management (XEP-0198), as far as the pipeline and routing take part in it. `session/outbox/sent_stanzas.rs` keeps
//! the stanzas that the client has not acknowledged.

pub mod acknowledgements;
pub mod handover;
pub mod stream_records;
