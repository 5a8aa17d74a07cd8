//! XEP-0049: Private XML Storage. The store has one row for each namespace in which a client stores data.

use std::sync::Arc;

use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View, refusal};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, StanzaCondition, StanzaError};
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, writer};
use althing_storage::{GetPrivate, PutPrivate, PutPrivateWithQuota, RowQuota, StorageError};

use super::pubsub::{Request, bookmarks};
use super::roster::storage_failed;
use super::{Feature, Module, Spec};

/// The module.
pub(super) const MODULE: Private = Private;

pub(super) struct Private;

impl Module for Private {
    fn spec(&self) -> Spec {
        Spec { name: "private", document: "XEP-0049", version: "1.2", title: "Private XML Storage" }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let at = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT);
            &[Interest::iq_get(ns::PRIVATE, at), Interest::iq_set(ns::PRIVATE, at)]
        }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::PRIVATE, at: At::SERVER.or(At::OWN_ACCOUNT) }]
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Some(owner) = packet.account().filter(|account| packet.is_from_account(account)) else {
            // The answer is the same if the account does not exist.
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        };
        let Some(query) = packet.stanza.payload().filter(|query| query.name() == "query") else {
            return Outcome::refuse(packet, StanzaCondition::BadRequest);
        };
        let get = packet.stanza.kind() == Kind::Iq(IqType::Get);
        match namespace(query, get) {
            Ok(namespace) if get => load(packet, owner, namespace, view),
            Ok(namespace) => store(packet, owner, namespace, query, view),
            Err(error) => Outcome::refuse(packet, error),
        }
    }
}

/// Returns the namespace of the child elements. All of them must have the same one.
fn namespace(query: &Element, get: bool) -> Result<String, StanzaError> {
    let mut children = query.children();
    let Some(first) = children.next() else {
        // XEP-0049 calls the error "bad format", but RFC 6120 does not define this condition.
        let condition = if get { StanzaCondition::BadRequest } else { StanzaCondition::NotAcceptable };
        return Err(StanzaError::new(condition, "the query has no child element"));
    };
    let namespace = first.ns();
    if get && children.next().is_some() {
        return Err(StanzaError::new(StanzaCondition::BadRequest, "a get must request exactly one element"));
    }
    if children.any(|child| !child.is_ns(&namespace)) {
        return Err(StanzaError::new(StanzaCondition::NotAcceptable, "a set must use a single namespace"));
    }
    let reserved = namespace.starts_with("jabber:")
        || namespace.starts_with("http://jabber.org/")
        || matches!(namespace.as_str(), "" | "vcard-temp");
    if reserved {
        return Err(StanzaError::new(StanzaCondition::NotAcceptable, "the namespace is reserved"));
    }
    Ok(namespace)
}

fn load(packet: &Packet, owner: &BareJid, namespace: String, view: &View<'_>) -> Outcome {
    let node = Arc::clone(view.node);
    let owner = owner.clone();
    let packet = packet.clone();

    Outcome::background(async move {
        match node
            .storage
            .ask(GetPrivate {
                user: owner.clone(),
                namespace: ns::PRIVATE.to_owned(),
                key: namespace.clone(),
            })
            .await
        {
            Ok(stored) => {
                // If nothing is stored, the answer is an empty element with the requested name.
                let mut query = match stored.map(|xml| own_xml::read_element(&xml)).transpose() {
                    Ok(query) => query,
                    Err(error) => return storage_failed(&packet, &error),
                };
                if namespace == bookmarks::STORAGE {
                    query = match bookmarks::for_old_client(&node, &owner, query).await {
                        Ok(query) => query,
                        Err(error) => return storage_failed(&packet, &error),
                    };
                }

                let query = query.or_else(|| {
                    let asked = packet.stanza.payload()?.children().next()?;
                    let none = Element::bare(asked.name(), asked.ns());
                    Some(Element::builder("query", ns::PRIVATE).append(none).build())
                });
                vec![Effect::Route(packet.stanza.result(query))]
            }
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// Stores the child elements. They replace what was stored in this namespace before.
fn store(packet: &Packet, owner: &BareJid, namespace: String, query: &Element, view: &View<'_>) -> Outcome {
    let request = (namespace == bookmarks::STORAGE).then(|| Request::new(packet, owner, view));
    let stored = Element::builder("query", ns::PRIVATE).append_all(query.children().cloned()).build();
    let node = Arc::clone(view.node);
    let owner = owner.clone();
    let packet = packet.clone();
    Outcome::background(async move {
        match put(&node, &owner, &namespace, &stored).await {
            Ok(()) => {
                let mut effects = vec![Effect::Route(packet.stanza.result(None))];
                if let Some(request) = request {
                    effects.extend(bookmarks::from_old_client(&request).await);
                }
                effects
            }
            Err(error @ (StorageError::Full { .. } | StorageError::TooLarge { .. })) => {
                refusal(&packet, StanzaError::new(StanzaCondition::ResourceConstraint, error.to_string()))
            }
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// Stores the children of `query`, within the limits of the account.
pub(super) async fn put(
    node: &NodeContext,
    owner: &BareJid,
    namespace: &str,
    query: &Element,
) -> Result<(), StorageError> {
    let mut value = Vec::new();
    writer::write_element(query, ns::CLIENT, &mut value);
    let user = owner.clone();
    let key = namespace.to_owned();
    let row = PutPrivate { user, namespace: ns::PRIVATE.to_owned(), key, value };
    node.storage.run(PutPrivateWithQuota { row, bound: bound(node) }).await
}

fn bound(node: &NodeContext) -> RowQuota {
    let config = node.config();
    let limits = &config.limits;
    let rows = u32::try_from(limits.private_namespaces).unwrap_or(u32::MAX);
    RowQuota { rows, bytes: limits.private_bytes as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(xml: &str, get: bool) -> Result<String, StanzaCondition> {
        let query = format!("<query xmlns='jabber:iq:private'>{xml}</query>").parse().unwrap();
        namespace(&query, get).map_err(|error| error.condition)
    }

    #[test]
    fn a_request_is_for_one_namespace_that_is_not_reserved() {
        let bad = Err(StanzaCondition::BadRequest);
        let not = Err(StanzaCondition::NotAcceptable);
        let one = Ok("a:b".to_owned());
        assert_eq!(condition("<x xmlns='a:b'/>", true), one);
        assert_eq!(condition("<x xmlns='a:b'/><y xmlns='a:b'>z</y>", false), one);
        assert_eq!(condition("<x xmlns='a:b'/><y xmlns='a:b'/>", true), bad);
        assert_eq!(condition("<x xmlns='a:b'/><y xmlns='a:c'/>", false), not);
        assert_eq!(condition("", true), bad);
        assert_eq!(condition("text", false), not);
        for reserved in ["jabber:iq:private", "jabber:client", "http://jabber.org/protocol/muc", "vcard-temp"]
        {
            assert_eq!(condition(&format!("<x xmlns='{reserved}'/>"), false), not, "{reserved}");
        }
    }
}
