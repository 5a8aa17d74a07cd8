//! The condition under which rooms and the upload service answer in the legacy namespaces of XEP-0313 and XEP-0363.

use althing_cluster::feature::Feature as ProtocolFeature;
use althing_engine::core::context::NodeContext;
use althing_proto::stanza::{StanzaCondition, StanzaError};

/// Plug-ins are asked on the sender's node. A node of an earlier release does not know these namespaces, so it would pass a request
/// on without asking them.
pub(crate) fn check_support(node: &NodeContext) -> Result<(), StanzaError> {
    if node.links.supports(ProtocolFeature::LegacyNamespaces) {
        return Ok(());
    }
    let text = "this namespace is available when all nodes run the same release";
    Err(StanzaError::new(StanzaCondition::ServiceUnavailable, text))
}
