//! Reads the data of other XMPP servers as one stream of records, for `althing import`.

#[doc(hidden)]
pub mod configuration;
pub mod model;
pub mod readers;
