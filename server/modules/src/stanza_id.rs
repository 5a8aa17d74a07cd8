//! XEP-0359: Unique and Stable Stanza IDs. Clients can trust the stanza-ids of their accounts, because only this server
//! sets them. This module only announces the feature.
//!
//! Forged stanza-ids are removed when a stanza arrives (`Stanza::without_forgeries` in `proto/src/stanza/forged.rs`),
//! so no module sees them. Stored messages get theirs when they are delivered (`core/message_entry.rs`).

use althing_engine::core::pipeline::{At, View};
use althing_proto::ns;

use super::{Feature, Module, Spec};

/// The module.
pub(super) const MODULE: StanzaId = StanzaId;

pub(super) struct StanzaId;

impl Module for StanzaId {
    fn spec(&self) -> Spec {
        Spec {
            name: "stanza_id",
            document: "XEP-0359",
            version: "0.7.0",
            title: "Unique and Stable Stanza IDs: forged ones are removed",
        }
    }

    /// §5: the rules apply to the server and to accounts.
    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::STANZA_ID, at: At::SERVER.or(At::OWN_ACCOUNT) }]
    }
}
