//! Features that a client enables together with its bind (XEP-0386 §3.2).

use minidom::Element;

use althing_proto::stream::management::{self, Count};
use althing_proto::stream::{Enable, SessionFeatures};

use super::Session;

impl Session {
    /// Enables the features before the actor starts, so that they apply to its first stanza. Returns the `<enabled/>` element if
    /// stream management is among them.
    pub(super) fn enable_inline(&mut self, features: SessionFeatures) -> Option<Element> {
        self.state.set_carbons(features.carbons);
        if features.inactive {
            self.set_client_state(true);
        }
        let Enable { resume, max } = features.management?;
        let resumable = self.make_ticket(resume, max);
        // The connection sends `<enabled/>` before anything of the outbox, so stanzas are counted as on a resumed stream.
        let bounds = &self.node.bounds;
        self.received = Some(self.outbox.resume(
            (Count(0), Count(0)),
            (Vec::new(), 0),
            (bounds.unacked_stanzas.clone(), bounds.unacked_bytes.clone()),
            self.node.metrics.streams.unacknowledged(),
        ));
        self.record();
        Some(management::enabled_element(resumable.as_ref().map(|(id, seconds)| (id.as_str(), *seconds))))
    }
}
