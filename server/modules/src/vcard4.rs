//! XEP-0292: vCard4 Over XMPP. Clients publish vCards to nodes of their account, so the module `pubsub` answers their requests. This
//! module has the configuration that these nodes begin with.

use althing_engine::core::pipeline::{At, View};
use althing_proto::pubsub::{AccessModel, NodeConfig};

use super::pubsub::name_forms::{VCARD4, VCARD4_NODE};
use super::pubsub::publish;
use super::{Feature, Module, Spec};

/// §5.2: the node with the vCards that the user has written about contacts.
const CONTACTS: &str = "urn:xmpp:contacts";

/// The module.
pub(super) const MODULE: Vcard4 = Vcard4;

pub(super) struct Vcard4;

impl Module for Vcard4 {
    fn spec(&self) -> Spec {
        Spec { name: "vcard4", document: "XEP-0292", version: "0.12.0", title: "vCard4 Over XMPP" }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: VCARD4, at: At::SERVER.or(At::OWN_ACCOUNT) }]
    }
}

/// The configuration of a new node for vCards. `None` for other nodes.
pub(super) fn node_config(name: &str) -> Option<NodeConfig> {
    match name {
        // Everybody can read the vCard (§9). Notifications do not contain it, because it can be large (§4.2.2).
        VCARD4_NODE => {
            Some(NodeConfig { access: AccessModel::Open, has_payloads: false, ..NodeConfig::of_account() })
        }
        CONTACTS => Some(publish::private_node()),
        _ => None,
    }
}
