//! Stream management (XEP-0198): the stanzas of both directions that are not acknowledged yet.

pub(super) mod ack_pacer;
pub mod acknowledgements;
pub mod records;
pub(super) mod resend_buffer;
