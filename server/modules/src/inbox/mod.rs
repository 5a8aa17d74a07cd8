//! XEP-0430: Inbox. Lists the conversations of a user, each with its last message and the number of unread ones.

pub(crate) mod activity;
mod candidates;
pub mod conversations;
pub mod position;
pub(crate) mod read;
pub(crate) mod unread;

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
use althing_storage::ConversationKind;

use super::archive::{is_enabled_for, query::PAGE, results};
use super::roster::storage_failed;
use super::{Feature, Module, Spec};
use conversations::{COUNTED_WITH_PAGE, Conversation, Conversations, Selection};

/// The module.
pub(super) const MODULE: Inbox = Inbox;

/// §2.1.
pub(super) const INBOX: &str = "urn:xmpp:inbox:1";
/// The namespace of details that the XEP cannot express, such as a count that has stopped at a limit.
const DETAILS: &str = "urn:althing:inbox";

pub(super) struct Inbox;

impl Module for Inbox {
    fn spec(&self) -> Spec {
        Spec { name: "inbox", document: "XEP-0430", version: "0.2.0", title: "Inbox" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(INBOX, At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT)), Interest::message(At::INBOUND)] }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let is_enabled = view.node.config().has_domain_with(|domain| domain.archive);
        is_enabled.then_some(Feature { var: INBOX, at: At::OWN_ACCOUNT }).into_iter().collect()
    }

    /// §3.1: sends the entries, and then the answer.
    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if packet.at() == At::INBOUND {
            return activity::screen(&packet.stanza, view);
        }

        let config = view.node.config();
        if !is_enabled_for(packet, view) {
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

        let node = Arc::clone(view.node);
        let packet = packet.clone();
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
            counted: if page.max.is_some_and(|max| max > 0) { COUNTED_WITH_PAGE } else { u64::MAX },
        };
        Ok(Query { selection, has_messages: flag("messages", true)? })
    }
}

fn flag(name: &str, is_set: bool) -> Option<Element> {
    is_set.then(|| Element::bare(name, DETAILS))
}

fn entry(conversation: &Conversation, has_message: bool, query_id: Option<&str>, to: &Jid) -> Stanza {
    let entry = Element::builder("entry", INBOX)
        .set(name!("jid"), conversation.with.as_str())
        .set(name!("unread"), conversation.unread.to_string())
        .append_all(flag("at-least", !conversation.is_exact))
        .append_all(flag("room", conversation.kind == ConversationKind::Room))
        .append_all(flag("edited", conversation.is_edited))
        .append_all(
            conversation.name.as_deref().map(|text| Element::builder("name", DETAILS).append(text).build()),
        );
    let Some(last) = &conversation.last else { return results::message_to(to, [entry.build()]) };
    let mut stanza = own_xml::read_stanza(&last.archived.xml).map(|stanza| stanza.to_element());
    let id = results::archived_id(last.archived.id, stanza.as_ref());
    let entry = entry.set(name!("id"), &id).append_all(flag("own", last.author == Some(to.to_bare())));
    // Only the room knows who may see the real address of an author (XEP-0313 §6.1.2).
    if let Some(stanza) = &mut stanza {
        while stanza.remove_child("x", ns::MUC_USER).is_some() {}
    }
    let result = has_message.then(|| results::result_element(ns::MAM, &last.archived, stanza, &id, query_id));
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
        .append_all(flag("at-least", !is_exact))
        .append_all(flag("more", found.next().is_some()))
        .build()
}
