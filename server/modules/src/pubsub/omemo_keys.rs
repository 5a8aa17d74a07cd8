//! The OMEMO device lists and bundles of an account (XEP-0384), as an operator removes them.

use std::sync::Arc;

use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::routing;
use althing_proto::jid::BareJid;
use althing_proto::xml::Element;
use althing_storage::{ItemChoice, ListPubsubNodes, StorageError};

use super::Request;
use super::avatars::read_payload;
use super::name_forms::CURRENT;
use super::profile::PublishError;
use super::publish::{new_item, publish_item};

/// The nodes of one version of the protocol.
struct Version {
    namespace: &'static str,
    list_node: &'static str,
    list_element: &'static str,
}

const VERSIONS: [Version; 3] = [
    Version {
        namespace: "eu.siacs.conversations.axolotl",
        list_node: "eu.siacs.conversations.axolotl.devicelist",
        list_element: "list",
    },
    Version { namespace: "urn:xmpp:omemo:1", list_node: "urn:xmpp:omemo:1:devices", list_element: "devices" },
    Version { namespace: "urn:xmpp:omemo:2", list_node: "urn:xmpp:omemo:2:devices", list_element: "devices" },
];

impl Version {
    /// The oldest version has a node for each device's bundle and verification.
    fn has_keys_in(&self, node: &str) -> bool {
        node != self.list_node
            && node.strip_prefix(self.namespace).is_some_and(|rest| rest.starts_with(['.', ':']))
    }
}

/// The OMEMO keys that an account has published.
pub struct OmemoKeys(Request);

impl OmemoKeys {
    /// The keys of `owner`.
    pub fn of(node: &Arc<NodeContext>, owner: &BareJid) -> Self {
        OmemoKeys(Request::of_owner(node, owner))
    }

    /// Whether the account has a bundle, or a device in a list.
    ///
    /// # Errors
    /// The store does not respond.
    pub async fn exist(&self) -> Result<bool, StorageError> {
        let Request { node, owner, .. } = &self.0;
        for (name, _) in node.storage.list(ListPubsubNodes::of(owner)).await? {
            for version in &VERSIONS {
                if version.has_keys_in(&name)
                    || name == version.list_node && self.has_devices(version).await?
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn has_devices(&self, version: &Version) -> Result<bool, StorageError> {
        let last = ItemChoice::Last { before: None, limit: 1 };
        let list = read_payload(&self.0, version.list_node, last).await?;
        Ok(list.is_some_and(|list| list.children().next().is_some()))
    }

    /// Empties the device lists and deletes the bundles. Returns whether there were any.
    ///
    /// # Errors
    /// The store has failed, or a node refuses the empty list. A retry completes the change.
    pub async fn remove(&self) -> Result<bool, PublishError> {
        let request = &self.0;
        let mut is_changed = false;
        for version in &VERSIONS {
            if self.has_devices(version).await? {
                boxed::future(self.empty_list(version)).await?;
                is_changed = true;
            }
        }
        for (name, state) in request.node.storage.list(ListPubsubNodes::of(&request.owner)).await? {
            if VERSIONS.iter().any(|version| version.has_keys_in(&name)) {
                request.stored(&name).delete(&state).await?;
                is_changed = true;
            }
        }
        Ok(is_changed)
    }

    /// Clients cache device lists. If the node were deleted, a client that is offline now would never learn of the change,
    /// whereas it gets the empty list at its next login (XEP-0163 §4.3.4).
    async fn empty_list(&self, version: &Version) -> Result<(), PublishError> {
        let request = &self.0;
        let list = Element::bare(version.list_element, version.namespace);
        let item = new_item(request, CURRENT.to_owned(), Some(&list));
        let config = request.default_config(None);
        let effects = publish_item(request, version.list_node, Some(&item), None, &config).await?;
        boxed::future(routing::drive(&request.node, effects)).await;
        // Some clients publish each list under a new id.
        let stored = request.stored(version.list_node);
        if let Some(state) = stored.find().await? {
            stored.trim(&state, 1, None).await?;
        }
        Ok(())
    }
}
