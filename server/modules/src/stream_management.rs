//! XEP-0198: Stream Management. This module only announces the feature. The elements of the protocol are not stanzas:
//! `server/engine/src/session/actor/client.rs` processes them.

use minidom::Element;

use althing_proto::ns;

use super::{Module, Spec};

/// The module.
pub(super) const MODULE: StreamManagement = StreamManagement;

pub(super) struct StreamManagement;

impl Module for StreamManagement {
    fn spec(&self) -> Spec {
        Spec { name: "stream_management", document: "XEP-0198", version: "1.6.3", title: "Stream Management" }
    }

    fn stream_features(&self) -> Vec<Element> {
        vec![Element::bare("sm", ns::STREAM_MANAGEMENT)]
    }
}
