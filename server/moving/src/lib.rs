//! Reads the data of other XMPP servers as one stream of records, for `althing import`.

pub mod configuration;
pub mod model;
pub mod readers;
