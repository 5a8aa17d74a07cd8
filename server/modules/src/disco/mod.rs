//! XEP-0030: Service Discovery, with XEP-0128. Answers what the server and the accounts are and support. The modules
//! provide this information.

use futures_util::future::{BoxFuture, join_all};

use althing_engine::core::effect::Effect;
use althing_engine::core::offer::info;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, View, refusal};
use althing_engine::routing::components;
use althing_proto::disco::{Identity, Item};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition};
use althing_storage::GetRosterItem;

use super::{Discovered, Feature, Module, Spec, archive, inbox, is_info};

/// The module.
pub(super) const MODULE: Disco = Disco;

const EVERYWHERE: At = At::SERVER.or(At::OWN_ACCOUNT).or(At::OTHER_ACCOUNT);

pub(super) struct Disco;

impl Module for Disco {
    fn spec(&self) -> Spec {
        Spec { name: "disco", document: "XEP-0030", version: "2.5.0", title: "Service Discovery" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(ns::DISCO_INFO, EVERYWHERE), Interest::iq_get(ns::DISCO_ITEMS, EVERYWHERE)] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        let at = At::SERVER.or(At::OWN_ACCOUNT);
        vec![Feature { var: ns::DISCO_INFO, at }, Feature { var: ns::DISCO_ITEMS, at }]
    }

    fn identities(&self, _: &View<'_>) -> Vec<(At, Identity)> {
        vec![
            (At::SERVER, Identity::new("server", "im").named("Althing")),
            (At::OWN_ACCOUNT, Identity::new("account", "registered")),
        ]
    }

    /// The server lists its connected components, on all nodes. The own account lists its connected resources (§4.1).
    fn items(&self, packet: &Packet, view: &View<'_>) -> Vec<Item> {
        if let Pass::Account(account) = &packet.pass {
            let mut resources = Vec::new();
            if packet.is_from_account(account) {
                view.node.routes.visit_account(account, &mut |jid, _| {
                    resources.push(Item::entity(jid.clone(), None));
                });
            }
            return resources;
        }

        let (Pass::Server, Some(host)) = (&packet.pass, packet.stanza.to()) else { return Vec::new() };
        let listed = components::listed(view.node, host.domain().as_str());
        let item = |(domain, name): (String, Option<String>)| {
            Some(Item::entity(BareJid::new(&domain).ok()?, name.as_deref()))
        };
        listed.into_iter().filter_map(item).collect()
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let found = ask(packet, view);
        let asked = packet.clone();
        let stored = stored_items(packet, view);

        match &packet.pass {
            Pass::Account(account) if !packet.is_from_account(account) => {
                let Some(asker) = packet.stanza.from().map(|from| from.to_bare()) else {
                    return Outcome::refuse(packet, StanzaCondition::ServiceUnavailable);
                };
                let storage = view.node.storage.clone();
                let owner = account.clone();
                Outcome::background(async move {
                    let Ok(item) = storage.ask(GetRosterItem { owner, contact: asker }).await else {
                        return refusal(&asked, StanzaCondition::InternalServerError);
                    };
                    let found = match item.is_some_and(|item| item.subscription.is_from()) {
                        true => found,
                        false => for_stranger(&asked, resolve(found).await),
                    };
                    answer(&asked, with_items(found, join_all(stored).await.concat())).await
                })
            }
            _ if matches!(found, Discovered::Later(_)) || !stored.is_empty() => {
                Outcome::background(async move {
                    let stored = join_all(stored).await.concat();
                    answer(&asked, with_items(found, stored)).await
                })
            }
            _ => Outcome::Done(answer_stanza(packet, &found).map(Effect::Route).into_iter().collect()),
        }
    }
}

/// The answer to a user who may not see the presence of the account: the same as of an unknown account (§8), except for
/// nodes, whose modules decide who may see them.
fn for_stranger(packet: &Packet, found: Discovered) -> Discovered {
    let is_missing =
        matches!(&found, Discovered::Refused(error) if error.condition == StanzaCondition::ItemNotFound);
    if node_of(packet).is_none() || is_missing { of_unknown_account(packet) } else { found }
}

/// §8: an account that does not exist has no information (rule 1) and an empty list of items (rule 2), for any node.
fn of_unknown_account(packet: &Packet) -> Discovered {
    match is_info(packet) {
        true => Discovered::Refused(StanzaCondition::ServiceUnavailable.into()),
        false => Discovered::Items(Vec::new()),
    }
}

/// The answer that an unknown account gives. `None` if the packet is not a request of service discovery to an account.
pub(super) fn answer_for_unknown_account(packet: &Packet) -> Option<Stanza> {
    if packet.stanza.kind() != Kind::Iq(IqType::Get) {
        return None;
    }
    let query = packet.stanza.payload()?;
    let is_discovery = query.has_ns(ns::DISCO_INFO) || query.has_ns(ns::DISCO_ITEMS);
    if !is_discovery || !matches!(packet.pass, Pass::Account(_)) {
        return None;
    }
    answer_stanza(packet, &of_unknown_account(packet))
}

/// The items that the modules read from the store, if the request is for the items of an account.
fn stored_items(packet: &Packet, view: &View<'_>) -> Vec<BoxFuture<'static, Vec<Item>>> {
    if is_info(packet) || node_of(packet).is_some() || packet.account().is_none() {
        return Vec::new();
    }
    view.node.modules.modules().filter_map(|module| module.stored_items(packet, view)).collect()
}

fn with_items(found: Discovered, more: Vec<Item>) -> Discovered {
    match found {
        Discovered::Items(mut items) => {
            items.extend(more);
            Discovered::Items(items)
        }
        other => other,
    }
}

/// Collects the answer from the modules. The caller checks whether the sender may see it, unless it is about a node.
fn ask(packet: &Packet, view: &View<'_>) -> Discovered {
    let place = if packet.pass == Pass::Server { At::SERVER } else { At::OWN_ACCOUNT };
    match node_of(packet) {
        Some(node) => {
            let mut modules = view.node.modules.modules();
            modules.find_map(|module| module.discover(packet, node, view)).unwrap_or_else(Discovered::nothing)
        }
        None if is_info(packet) => {
            let mut info = info(place, view);
            // The modules do not know whose features they list.
            if packet.account().is_some() && !archive::is_enabled_for(packet, view) {
                info.features
                    .retain(|var| var != inbox::INBOX && !archive::ACCOUNT_FEATURES.contains(&var.as_str()));
            }
            Discovered::Info(info)
        }
        None => {
            let modules = view.node.modules.modules();
            Discovered::Items(modules.flat_map(|module| module.items(packet, view)).collect())
        }
    }
}

fn node_of(packet: &Packet) -> Option<&str> {
    packet.stanza.payload()?.attr("node")
}

/// Waits for the information if necessary.
async fn resolve(mut found: Discovered) -> Discovered {
    while let Discovered::Later(future) = found {
        found = future.await;
    }
    found
}

/// Waits for the information, and creates the effects of the answer.
async fn answer(packet: &Packet, found: Discovered) -> Vec<Effect> {
    answer_stanza(packet, &resolve(found).await).map(Effect::Route).into_iter().collect()
}

/// Creates the answer.
fn answer_stanza(packet: &Packet, found: &Discovered) -> Option<Stanza> {
    let asked = &packet.stanza;
    let node = node_of(packet);
    match found {
        Discovered::Info(info) => Some(asked.result(Some(info.to_element(node)))),
        Discovered::Items(items) => Some(asked.result(Some(Item::list(node, items)))),
        Discovered::Told(query) => Some(asked.result(Some(query.clone()))),
        Discovered::Refused(error) => asked.error(error.clone()),
        Discovered::Later(_) => asked.error(StanzaCondition::InternalServerError),
    }
}
