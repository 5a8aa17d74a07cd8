//! XEP-0313: Message Archive Management. Answers the queries of users to their archives. Which messages are archived is
//! decided when they are stored, by `rules/delivery_rules.rs` and the preferences of the user (XEP-0441).
//!
//! Pages are in the order of commits, so a client that reads one page after the other misses no message. A page has a limited
//! number of messages and bytes. A background job reads it.

pub(super) mod corrections;
pub(super) mod preferences;
pub(super) mod query;
pub(super) mod results;
pub(super) mod retraction;
pub(super) mod scheduler;
pub(super) mod search;
mod versions;

use std::sync::Arc;

use futures_util::future::{BoxFuture, join};

use althing_base::config::Config;
use althing_engine::assembly::workers;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, Verdict, View, refusal};
use althing_engine::session::state::SessionState;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{ArchiveEnds, GetArchiveEnds, ReadArchive, Storage, StorageError};

use super::roster::storage_failed;
use super::{Feature, Module, Spec, Stage};
use query::Query;
pub use results::json_payload;
pub use retraction::ChatMessage;
use search::{ArchiveOf, FULL_TEXT};

/// The module.
pub(super) const MODULE: Archive = Archive;

/// §8: supports the fields `before-id`, `after-id` and `ids`, flipped pages and metadata.
pub(super) const EXTENDED: &str = "urn:xmpp:mam:2#extended";
/// §8: understands the field `include-groupchat`. It has no effect, because the archives of users contain no groupchat
/// messages: rooms have their own archives.
const GROUPCHAT_FIELD: &str = "urn:xmpp:mam:2#groupchat-field";
/// XEP-0424 §5: replaces retracted messages by tombstones.
pub(super) const TOMBSTONES: &str = "urn:xmpp:message-retract:1#tombstone";

/// The features of an account. Service discovery omits them if the account's domain has no archives.
pub(super) const ACCOUNT_FEATURES: [&str; 6] =
    [ns::MAM, ns::LEGACY_MAM, EXTENDED, GROUPCHAT_FIELD, TOMBSTONES, FULL_TEXT];

/// Whether the account to which `packet` is addressed has an archive.
pub(super) fn is_enabled_for(packet: &Packet, view: &View<'_>) -> bool {
    let domain = packet.account().map_or("", |account| account.domain().as_str());
    view.node.config().settings_of(domain).archive
}

pub(super) struct Archive;

impl Module for Archive {
    fn spec(&self) -> Spec {
        Spec {
            name: "archive",
            document: "XEP-0313",
            version: "1.1.3",
            title: "Message Archive Management, with XEP-0431, XEP-0441 and the tombstones of XEP-0424; also urn:xmpp:mam:1",
        }
    }

    fn start(&self, config: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(scheduler::Scheduler::new(workers(config)));
        Ok(())
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let accounts = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT);
            &[
                Interest::iq_get(ns::MAM, accounts),
                Interest::iq_set(ns::MAM, accounts),
                Interest::iq_get(ns::LEGACY_MAM, accounts),
                Interest::iq_set(ns::LEGACY_MAM, accounts),
            ]
        }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        if !view.node.config().has_domain_with(|domain| domain.archive) {
            return Vec::new();
        }
        let own = ACCOUNT_FEATURES.map(|var| Feature { var, at: At::OWN_ACCOUNT });
        // Smack 4.2 looks for the legacy feature on the domain, where ejabberd lists it.
        let of_server = [ns::RETRACTION, ns::LEGACY_MAM].map(|var| Feature { var, at: At::SERVER });
        own.into_iter().chain(of_server).collect()
    }

    /// XEP-0424: a retracted message is removed from the archives before the retraction is delivered.
    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        retraction::retract(packet, view)
    }

    fn before_peer_message(
        &self,
        node: &Arc<NodeContext>,
        message: &Stanza,
    ) -> Option<BoxFuture<'static, ()>> {
        retraction::retract_for_peer(node, message)
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if !is_enabled_for(packet, view) {
            return Outcome::Pass;
        }
        if packet.at() != At::OWN_ACCOUNT {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        }
        let (Some(payload), Some(session)) = (packet.stanza.payload(), view.session) else {
            return Outcome::Pass;
        };

        match (packet.stanza.kind(), payload.name()) {
            (Kind::Iq(IqType::Get), "query") => {
                Outcome::reply(packet.stanza.result(Some(query::form(query::namespace_of(payload)))))
            }
            (Kind::Iq(IqType::Get), "metadata") if payload.has_ns(ns::MAM) => {
                metadata(packet, session, view.node)
            }
            (Kind::Iq(IqType::Get), "prefs") => preferences::get(packet, payload, session, view.node),
            (Kind::Iq(IqType::Set), "prefs") => preferences::set(packet, payload, session, view.node),
            (Kind::Iq(IqType::Set), "query") => match Query::read(payload) {
                Ok(query) => page(packet, query, session, view.node),
                Err(error) => Outcome::refuse(packet, error),
            },
            _ => {
                let text = "expected a query, metadata or preferences request";
                Outcome::refuse(packet, StanzaError::new(StanzaCondition::BadRequest, text))
            }
        }
    }
}

/// §4: sends the requested page, and then the answer.
fn page(packet: &Packet, query: Query, session: &SessionState, node: &Arc<NodeContext>) -> Outcome {
    let node = Arc::clone(node);
    let packet = packet.clone();
    let jid = session.jid().clone();

    Outcome::background(async move {
        let storage = &node.storage;
        let account = jid.to_bare();
        let (page, counted) = join(
            scheduler::read(&node, &jid, ArchiveOf::User(&account), &query),
            count(storage, &account, &query),
        )
        .await;
        let page = match page {
            Ok(page) => page,
            Err(busy) => return refusal(&packet, busy),
        };

        match page {
            Ok(Ok(mut page)) => {
                if query.count.is_some() {
                    page.count = counted;
                }
                let most = results::most_bytes(node.config().limits.outbox_bytes);
                let (results, fin) = results::of(page.into(), &query, &jid, most);
                answer(&packet, results, fin)
            }
            Ok(Err(_)) => {
                let text = "no such id is in the archive";
                refusal(&packet, StanzaError::new(StanzaCondition::ItemNotFound, text))
            }
            Err(error) => failed(&packet, &error),
        }
    })
}

/// XEP-0059 §2.6: returns how many messages match the filter of a query. Without a filter, the page contains this number.
async fn count(storage: &Storage, account: &BareJid, query: &Query) -> Option<u64> {
    let page = storage.ask(ReadArchive { user: account.clone(), query: query.count.clone()? }).await;
    page.ok()?.ok()?.count
}

/// Returns the results and then the answer. All of them are delivered directly to the client, so they stay in this order.
fn answer(packet: &Packet, results: Vec<Stanza>, fin: Element) -> Effects {
    let answer = packet.stanza.result(Some(fin));
    results.into_iter().chain([answer]).map(Effect::Deliver).collect()
}

fn failed(packet: &Packet, error: &StorageError) -> Effects {
    match error {
        StorageError::TooLarge { .. } => {
            refusal(packet, StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()))
        }
        error => storage_failed(packet, error),
    }
}

/// §5: answers with the first and the last message of the archive.
fn metadata(packet: &Packet, session: &SessionState, node: &Arc<NodeContext>) -> Outcome {
    let storage = node.storage.clone();
    let account = session.account().clone();
    let packet = packet.clone();
    Outcome::background(async move {
        match storage.ask(GetArchiveEnds { user: account.clone() }).await {
            Ok(ends) => vec![Effect::Route(packet.stanza.result(Some(described(ends.as_ref()))))],
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// The metadata for a client that has just bound a resource (XEP-0386 §3.2). `None` if there are no archives, or if the store does
/// not answer: the client can still ask.
pub async fn metadata_at_bind(node: &NodeContext, user: &BareJid) -> Option<Element> {
    if !node.config().settings_of(user.domain().as_str()).archive {
        return None;
    }
    match node.storage.ask(GetArchiveEnds { user: user.clone() }).await {
        Ok(ends) => Some(described(ends.as_ref())),
        Err(error) => {
            tracing::warn!(
                jid = %user,
                %error,
                "cannot read archive metadata: it is omitted from the bind response"
            );
            None
        }
    }
}

pub(super) fn described(ends: Option<&ArchiveEnds>) -> Element {
    let ends = ends.into_iter().flat_map(|ends| [("start", ends.first), ("end", ends.last)]);
    let children = ends.map(|(name, (id, stamp))| {
        Element::builder(name, ns::MAM)
            .set(name!("id"), id.to_string())
            .set(name!("timestamp"), stamp.to_xep0082())
            .build()
    });
    Element::builder("metadata", ns::MAM).append_all(children).build()
}

#[cfg(test)]
mod tests;
