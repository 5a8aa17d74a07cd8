//! XEP-0352: Client State Indication. This module only announces the feature.
//!
//! The client's indications are not stanzas: `server/engine/src/session/actor/client.rs` processes them. For an inactive
//! client, presence and chat states wait in the queue to the client (`server/base/src/rules/queues/client_queue.rs`).

use minidom::Element;

use althing_proto::ns;

use super::{Module, Spec};

/// The module.
pub(super) const MODULE: ClientState = ClientState;

pub(super) struct ClientState;

impl Module for ClientState {
    fn spec(&self) -> Spec {
        Spec {
            name: "client_state",
            document: "XEP-0352",
            version: "1.0.0",
            title: "Client State Indication",
        }
    }

    /// §4.1: announces the feature.
    fn stream_features(&self) -> Vec<Element> {
        vec![Element::bare("csi", ns::CLIENT_STATE)]
    }
}
