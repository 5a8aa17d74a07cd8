//! Keeps notifications in the order of the store (XEP-0060 §7.1.2, XEP-0163 §4.3).
//!
//! A notification carries the position of its change as far as the receiver's session, whichever way it takes. The session removes
//! the position, and leaves out what a later notification has overtaken (`rules/event_order.rs`).

use std::hash::BuildHasher;

use althing_base::metrics::Dropped;
use althing_base::rules::event_order::ReportedChange;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Outcome, View};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::pubsub::{NodeConfig, notified_node};
use althing_proto::stanza::Stanza;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

/// The namespace of the element with the position. Clients never get it.
const POSITION: &str = "urn:althing:pubsub:position";

/// The place of a notification in the order of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Order {
    position: u64,
    /// Whether the node has one item only, so that each change replaces all earlier ones.
    is_single: bool,
    /// Whether notifications of earlier changes can still be on their way.
    is_recent: bool,
}

impl Order {
    /// For a change that has just been made. `None` if it has no position.
    pub(super) fn of(position: Option<u64>, config: &NodeConfig) -> Option<Order> {
        Some(Order { position: position?, is_single: config.max_items <= 1, is_recent: true })
    }

    /// The same for a change that was made long ago. Sessions need not remember it.
    pub(super) fn settled(self) -> Order {
        Order { is_recent: false, ..self }
    }

    fn to_element(self) -> Element {
        Element::builder("position", POSITION)
            .set(name!("value"), self.position.to_string())
            .set(name!("single"), self.is_single.to_string())
            .set(name!("recent"), self.is_recent.to_string())
            .build()
    }

    fn find(message: &Element) -> Option<Order> {
        let element = message.get_child("position", POSITION)?;
        Some(Order {
            position: element.attr("value")?.parse().ok()?,
            is_single: element.attr("single") == Some("true"),
            is_recent: element.attr("recent") == Some("true"),
        })
    }
}

/// The notification as it is sent to users of this server.
pub(super) fn with_order(message: &Stanza, order: Option<Order>) -> Stanza {
    order.map_or_else(|| message.clone(), |order| message.with_child(order.to_element()))
}

/// The notification as it is sent to `to`. Only sessions of this server know positions.
pub(super) fn addressed(node: &NodeContext, message: &Stanza, order: Option<Order>, to: Jid) -> Stanza {
    let order = if node.serves(to.domain().as_str()) { order } else { None };
    with_order(message, order).with_to(to)
}

/// In the receiver's session: delivers a notification without its position, unless it is outdated. Other messages pass.
pub(super) fn deliver(stanza: &Stanza, view: &View<'_>) -> Outcome {
    let Some(order) = Order::find(stanza.element()) else { return Outcome::Pass };
    let from = stanza.from().filter(|from| view.node.is_pubsub_service(from));
    let (Some(from), Some(name)) = (from, notified_node(stanza)) else { return Outcome::Pass };

    let session = view.session.and_then(|session| view.node.sessions.get(session.index()));
    let keys = &view.node.seen_keys;
    let node = keys.hash_one((from.as_str(), name));
    let accept = |id: Option<&str>| {
        let Some(session) = &session else { return true };
        let change = ReportedChange { node, item: id.map(|id| keys.hash_one(id)), position: order.position };
        let mut reported = session.shown().event_order();
        let is_current = !reported.is_outdated(&change);
        if is_current && order.is_recent {
            reported.record(change);
        }
        is_current
    };

    let mut message = stanza.element().clone();
    message.remove_child("position", POSITION);
    let event = message.get_child_mut("event", ns::PUBSUB_EVENT);
    let is_current = match event.and_then(|event| event.get_child_mut("items", ns::PUBSUB_EVENT)) {
        // A retraction can name several items, of which some are published again by now.
        Some(items) if !order.is_single => {
            for child in items.take_nodes() {
                if child.as_element().is_some_and(|item| accept(item.attr("id"))) {
                    items.append_node(child);
                }
            }
            items.children().next().is_some()
        }
        _ => accept(None),
    };

    if !is_current {
        view.node.metrics.dropped(Dropped::Outdated);
        return Outcome::Done(Vec::new());
    }
    let message = Stanza::from_parts(stanza.kind(), Some(from.clone()), stanza.to().cloned(), message);
    Outcome::Done(vec![Effect::Deliver(message)])
}
