//! XEP-0430: Inbox. Lists the conversations of a user, each with its last message and the number of unread ones.

pub mod conversations;
pub mod position;
mod unread;

use std::sync::Arc;

use althing_base::rules::own_xml;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::rsm::{self, PageRequest};
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::archive::{query::PAGE, results};
use super::roster::storage_failed;
use super::{Feature, Module, Spec};
use conversations::{Conversation, Conversations, Selection};

/// The module.
pub(super) const MODULE: Inbox = Inbox;

/// §2.1.
const INBOX: &str = "urn:xmpp:inbox:1";
/// The namespace of `<at-least/>`, which marks numbers whose count has ended at a limit. The XEP has no way to say this.
const LIMITS: &str = "urn:althing:inbox";

pub(super) struct Inbox;

impl Module for Inbox {
    fn spec(&self) -> Spec {
        Spec { name: "inbox", document: "XEP-0430", version: "0.2.0", title: "Inbox" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(INBOX, At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT))] }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let is_enabled = view.node.config().archive.enabled;
        is_enabled.then_some(Feature { var: INBOX, at: At::OWN_ACCOUNT }).into_iter().collect()
    }

    /// §3.1: sends the entries, and then the answer.
    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let config = view.node.config();
        if !config.archive.enabled {
            return Outcome::Pass;
        }
        if packet.at() != At::OWN_ACCOUNT {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        }
        let (Some(payload), Some(session)) = (packet.stanza.payload(), view.session) else {
            return Outcome::Pass;
        };
        let Query { selection, has_messages } =
            match Query::read(payload, results::most_bytes(config.limits.outbox_bytes)) {
                Ok(query) => query,
                Err(error) => return Outcome::refuse(packet, error),
            };
        let (node, packet) = (Arc::clone(view.node), packet.clone());
        let jid = session.jid().clone();
        Outcome::background(async move {
            match conversations::list(&node, &jid.to_bare(), &selection, |_| true).await {
                Ok(found) => {
                    let id = packet.stanza.id();
                    let entries = found.page.iter().map(|it| entry(it, has_messages, id, &jid));
                    entries
                        .chain([packet.stanza.result(Some(fin(&found, &selection)))])
                        .map(Effect::Deliver)
                        .collect()
                }
                Err(error) => storage_failed(&packet, &error),
            }
        })
    }
}

/// A request.
struct Query {
    selection: Selection,
    /// Whether the entries come with their last messages.
    has_messages: bool,
}

impl Query {
    fn read(inbox: &Element, max_bytes: usize) -> Result<Self, StanzaError> {
        let bad = |text: String| StanzaError::new(StanzaCondition::BadRequest, text);
        if inbox.name() != "inbox" {
            return Err(bad("expected <inbox/>".to_owned()));
        }
        let flag = |name: &'static str, default| match inbox.attr(name) {
            None => Ok(default),
            Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(_) => Err(bad(format!("'{name}' must be true or false"))),
        };
        let page = PageRequest::find(inbox).map_err(|error| bad(error.to_string()))?;
        if page.index.is_some() || page.before.is_some() {
            let text = "only forward paging with <after/> is supported";
            return Err(StanzaError::new(StanzaCondition::FeatureNotImplemented, text));
        }
        let after = page.after.map(|after| after.parse()).transpose();
        let selection = Selection {
            after: after.map_err(|_| StanzaCondition::ItemNotFound)?,
            limit: page.max.map_or(PAGE, |max| max.min(PAGE)) as usize,
            max_bytes,
            is_unread_only: flag("unread-only", false)?,
            has_totals: true,
        };
        Ok(Query { selection, has_messages: flag("messages", true)? })
    }
}

fn at_least(is_exact: bool) -> Option<Element> {
    (!is_exact).then(|| Element::bare("at-least", LIMITS))
}

fn entry(conversation: &Conversation, has_message: bool, query_id: Option<&str>, to: &Jid) -> Stanza {
    let last = &conversation.last;
    let mut stanza = own_xml::read_stanza(&last.archived.xml).map(|stanza| stanza.to_element());
    let id = results::archived_id(last.archived.id, stanza.as_ref());
    let entry = Element::builder("entry", INBOX)
        .set(name!("jid"), conversation.with.as_str())
        .set(name!("unread"), conversation.unread.to_string())
        .set(name!("id"), &id)
        .append_all(at_least(conversation.is_exact));
    // Only the room knows who may see the real address of an author (XEP-0313 §6.1.2).
    if let Some(stanza) = &mut stanza {
        while stanza.remove_child("x", ns::MUC_USER).is_some() {}
    }
    let result = has_message.then(|| results::result_element(&last.archived, stanza, &id, query_id));
    results::message_to(to, [entry.build()].into_iter().chain(result))
}

fn fin(found: &Conversations, selection: &Selection) -> Element {
    let totals = &found.totals;
    let [first, last] =
        [found.page.first(), found.page.last()].map(|it| it.map(|it| it.position().to_string()));
    let is_exact = found.is_complete && totals.is_exact;
    let count = if selection.is_unread_only { totals.unread_conversations } else { totals.conversations };
    Element::builder("fin", INBOX)
        .set(name!("total"), totals.conversations.to_string())
        .set(name!("unread"), totals.unread_conversations.to_string())
        .set(name!("all-unread"), totals.unread_messages.to_string())
        .append(rsm::page(first.as_deref().zip(last.as_deref()), is_exact.then_some(count)))
        .append_all(at_least(is_exact))
        .build()
}
