//! XEP-0163: Personal Eventing Protocol, and the publish-subscribe service of each domain. Both answer the requests of XEP-0060: to
//! the nodes of an account, and to those of the service.
//!
//! | file             | content                                                              |
//! |------------------|----------------------------------------------------------------------|
//! | `access`         | what a user may do with a node                                       |
//! | `avatars`        | copies avatars from and to vCards                                    |
//! | `account_bookmarks` | the bookmarks, as an application sets them                        |
//! | `bookmarks`      | one list of bookmarks for old and new clients                        |
//! | `bookmark_forms` | converts bookmarks between their old and new form                    |
//! | `discovery`      | which nodes and items there are                                      |
//! | `expiry`         | deletes items that have expired                                      |
//! | `import`         | converts the nodes of an account from another server                 |
//! | `items`          | read and delete items                                                |
//! | `last_items`     | the last items, for a client that comes online and for a new contact |
//! | `names`          | keeps the user's name the same in both vCards and the nickname       |
//! | `name_forms`     | where these have the name, and who may get a copy of it              |
//! | `nodes`          | create, configure and delete nodes, and their affiliations           |
//! | `notify`         | whom changes are announced to                                        |
//! | `notify_requests` | lists and sets the notification settings of rooms, for chat tokens  |
//! | `notify_setting` | the notification setting in a bookmark                               |
//! | `interests`      | which nodes a client wants to hear of                                |
//! | `omemo_keys`     | the OMEMO device lists and bundles, as an operator removes them      |
//! | `options`        | further options of nodes, and the values that are refused            |
//! | `order`          | keeps notifications in the order of the store                        |
//! | `peers`          | how the owner of nodes sees another user                             |
//! | `profile`        | the nickname and the avatar, as an application sets them             |
//! | `profile_privacy` | what strangers get of a profile that its user did not write         |
//! | `publish`        | publish items                                                        |
//! | `remote_clients` | the clients of contacts on other servers, and what they want         |
//! | `remote_presence` | learns these from their presence, and sends them the last items     |
//! | `removal`        | the end of a user's account                                          |
//! | `request`        | who sends a request, and what all kinds of requests share            |
//! | `store`          | changes of the store, in steps if they are large                     |
//! | `subscriptions`  | subscribe and unsubscribe, and the approval by owners                |

mod access;
pub mod account_bookmarks;
pub(super) mod avatars;
mod bookmark_forms;
pub(super) mod bookmarks;
mod discovery;
pub mod domains;
pub mod expiry;
pub mod import;
pub(super) mod interests;
mod items;
mod last_items;
pub(super) mod name_forms;
pub(super) mod names;
mod nodes;
mod notify;
mod notify_requests;
pub mod notify_setting;
pub mod omemo_keys;
pub mod options;
mod order;
mod peers;
pub mod profile;
pub(super) mod profile_privacy;
pub(super) mod publish;
mod remote_clients;
mod remote_presence;
mod removal;
mod request;
mod store;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures_util::future::BoxFuture;

use althing_base::config::Config;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::offer::info;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, View, refusal};
use althing_engine::core::rights::NOTIFY_SETTINGS;
use althing_proto::disco::{Identity, Item};
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::xml::build::ElementExt;

use super::roster::storage_failed;
use super::{Discovered, Feature, Module, Spec};
pub(super) use last_items::last_items_for;
pub(super) use removal::on_life_cycle;
pub use removal::{OwnedNode, owned_nodes, transfer_node};
pub(super) use request::Request;
use request::{ATTEMPTS, Answer, Refused, changes_too_often, is_in_guest_domain, is_of_client, name_of};

/// The module.
pub(super) const MODULE: Pubsub = Pubsub;

const SPEC: Spec =
    Spec { name: "pubsub", document: "XEP-0163", version: "1.2.2", title: "Personal Eventing Protocol" };

/// The parts of XEP-0060 that accounts and services support (§15). Some clients look for them one by one before they use the
/// protocol.
const FEATURES: &[&str] = &[
    ns::PUBSUB,
    "http://jabber.org/protocol/pubsub#access-authorize",
    "http://jabber.org/protocol/pubsub#access-open",
    "http://jabber.org/protocol/pubsub#access-whitelist",
    "http://jabber.org/protocol/pubsub#auto-create",
    "http://jabber.org/protocol/pubsub#config-node",
    "http://jabber.org/protocol/pubsub#config-node-max",
    "http://jabber.org/protocol/pubsub#create-and-configure",
    "http://jabber.org/protocol/pubsub#create-nodes",
    "http://jabber.org/protocol/pubsub#delete-items",
    "http://jabber.org/protocol/pubsub#delete-nodes",
    "http://jabber.org/protocol/pubsub#instant-nodes",
    "http://jabber.org/protocol/pubsub#item-ids",
    "http://jabber.org/protocol/pubsub#last-published",
    "http://jabber.org/protocol/pubsub#manage-subscriptions",
    "http://jabber.org/protocol/pubsub#member-affiliation",
    "http://jabber.org/protocol/pubsub#meta-data",
    "http://jabber.org/protocol/pubsub#modify-affiliations",
    "http://jabber.org/protocol/pubsub#multi-items",
    "http://jabber.org/protocol/pubsub#outcast-affiliation",
    "http://jabber.org/protocol/pubsub#persistent-items",
    "http://jabber.org/protocol/pubsub#publish",
    "http://jabber.org/protocol/pubsub#publish-only-affiliation",
    "http://jabber.org/protocol/pubsub#publish-options",
    "http://jabber.org/protocol/pubsub#publisher-affiliation",
    "http://jabber.org/protocol/pubsub#purge-nodes",
    "http://jabber.org/protocol/pubsub#retract-items",
    "http://jabber.org/protocol/pubsub#retrieve-affiliations",
    "http://jabber.org/protocol/pubsub#retrieve-default",
    "http://jabber.org/protocol/pubsub#retrieve-items",
    "http://jabber.org/protocol/pubsub#retrieve-subscriptions",
    "http://jabber.org/protocol/pubsub#rsm",
    "http://jabber.org/protocol/pubsub#subscribe",
    "http://jabber.org/protocol/pubsub#subscription-notifications",
];

/// Features of accounts only, because they need presence and a roster.
const ACCOUNT_FEATURES: &[&str] = &[
    "http://jabber.org/protocol/pubsub#access-presence",
    "http://jabber.org/protocol/pubsub#access-roster",
    "http://jabber.org/protocol/pubsub#auto-subscribe",
    "http://jabber.org/protocol/pubsub#filtered-notifications",
    "http://jabber.org/protocol/pubsub#presence-notifications",
    "http://jabber.org/protocol/pubsub#presence-subscribe",
    avatars::CONVERSION,
];

/// Features of services only.
const SERVICE_FEATURES: &[&str] = &[ns::DISCO_INFO, ns::DISCO_ITEMS];

pub(super) struct Pubsub;

impl Module for Pubsub {
    fn spec(&self) -> Spec {
        SPEC
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let at = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT).or(At::SERVICE);
            &[
                Interest::iq_get(ns::PUBSUB, at),
                Interest::iq_set(ns::PUBSUB, at),
                Interest::iq_get(ns::PUBSUB_OWNER, at),
                Interest::iq_set(ns::PUBSUB_OWNER, at),
                Interest::iq_get(NOTIFY_SETTINGS, At::OWN_ACCOUNT),
                Interest::iq_set(NOTIFY_SETTINGS, At::OWN_ACCOUNT),
                Interest::iq_get(ns::DISCO_INFO, At::SERVICE),
                Interest::iq_get(ns::DISCO_ITEMS, At::SERVICE),
                Interest::message(At::SERVICE.or(At::INBOUND)),
            ]
        }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        let of = |features: &'static [&str], at| features.iter().map(move |var| Feature { var, at });
        let common = of(FEATURES, At::OWN_ACCOUNT.or(At::SERVICE));
        let others = of(ACCOUNT_FEATURES, At::OWN_ACCOUNT).chain(of(SERVICE_FEATURES, At::SERVICE));
        common.chain(others).chain(of(&bookmarks::COMPATIBLE, At::OWN_ACCOUNT)).collect()
    }

    fn identities(&self, _: &View<'_>) -> Vec<(At, Identity)> {
        let service = Identity::new("pubsub", "service").named(discovery::SERVICE_NAME);
        vec![(At::OWN_ACCOUNT, Identity::new("pubsub", "pep")), (At::SERVICE, service)]
    }

    fn items(&self, packet: &Packet, view: &View<'_>) -> Vec<Item> {
        discovery::service(packet, view).into_iter().collect()
    }

    fn stored_items(&self, packet: &Packet, view: &View<'_>) -> Option<BoxFuture<'static, Vec<Item>>> {
        let request = Request::new(packet, packet.account()?, view);
        Some(Box::pin(async move { discovery::nodes_of_account(&request).await }))
    }

    fn discover(&self, packet: &Packet, _: &str, view: &View<'_>) -> Option<Discovered> {
        let request = Request::new(packet, packet.account()?, view);
        Some(Discovered::Later(Box::pin(async move {
            match discovery::answer(&request).await {
                Ok(query) => Discovered::Told(query),
                Err(error) => Discovered::Refused(error.into_error()),
            }
        })))
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(interests::KnownClients::default());
        state.add(last_items::Feeds::default());
        state.add(names::ProfileLocks::default());
        state.add(remote_presence::RemotePresence::default());
        Ok(())
    }

    fn on_remote_presence(&self, node: &Arc<NodeContext>, presence: &Stanza) {
        remote_presence::receive(node, presence);
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if packet.pass == Pass::Inbound {
            return order::deliver(&packet.stanza, view);
        }
        let (Pass::Account(owner) | Pass::Service(owner)) = &packet.pass else { return Outcome::Pass };
        let payload = packet.stanza.payload();
        if payload.is_some_and(|query| query.is_ns(ns::DISCO_INFO) && query.attr("node").is_none()) {
            return Outcome::reply(packet.stanza.result(Some(info(At::SERVICE, view).to_element(None))));
        }
        if packet.at() == At::OWN_ACCOUNT
            && let Some(notify) = payload.filter(|query| query.is_ns(NOTIFY_SETTINGS))
        {
            return notify_requests::process(packet, notify, owner, view);
        }

        let request = Request::new(packet, owner, view);
        Outcome::background(async move {
            match Box::pin(bookmarks::answer(&request)).await {
                Ok(Answer { payload, effects }) => {
                    let is_iq = matches!(request.packet.stanza.kind(), Kind::Iq(_));
                    let result = is_iq.then(|| Effect::Route(request.packet.stanza.result(payload)));
                    result.into_iter().chain(effects).collect()
                }
                Err(Refused::Storage(error)) if !is_of_client(&error) => {
                    storage_failed(&request.packet, &error)
                }
                Err(error) => refusal(&request.packet, error.into_error()),
            }
        })
    }
}
