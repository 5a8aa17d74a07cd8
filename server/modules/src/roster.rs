//! RFC 6121 §2: the roster. Answers requests for it, changes it, and creates roster pushes.

pub mod contacts;
pub mod groups;
mod removal;

pub(crate) use removal::on_life_cycle;

use std::collections::HashSet;
use std::sync::Arc;

use althing_base::config::Config;
use althing_base::rules::contacts::Groups;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Later, SessionChange};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, View, refusal};
use althing_engine::routing::nodes::account_events;
use althing_engine::session::state::SessionState;
use althing_engine::session::state::roster_pushes::{event, item_element, missed_pushes};
use althing_proto::jid::BareJid;
use althing_proto::roster::{RosterChange, RosterError, RosterItem, SubscriptionKind};
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_proto::{jid, ns};
use althing_storage::{
    ChangeRoster, Changed, GetRosterUpdates, LoadOwnRoster, LoadRoster, RosterUpdates, StorageError,
};

use super::{Module, Spec};

/// The module.
pub(super) const MODULE: RosterModule = RosterModule;

/// Up to this number of changes is always sent as pushes, even if the whole roster is smaller.
const FEW_CHANGES: usize = 5;

/// Maximum size of the name and the groups of a contact, in bytes. Together with `limits.roster_items`, it limits the
/// size of a roster, which clients get in one stanza.
const MAX_ITEM_TEXT_BYTES: usize = 8 * 1024;

pub(super) struct RosterModule;

impl Module for RosterModule {
    fn spec(&self) -> Spec {
        Spec { name: "roster", document: "RFC 6121 §2", version: "", title: "Roster" }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let at = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT).or(At::SERVER);
            &[Interest::iq_get(ns::ROSTER, at), Interest::iq_set(ns::ROSTER, at)]
        }
    }

    /// §2.6.1: announces roster versioning.
    fn stream_features(&self) -> Vec<Element> {
        vec![Element::bare("ver", ns::ROSTER_VERSIONING)]
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Some(owner) = packet.account().filter(|account| packet.is_from_account(account)) else {
            if privileged_component(packet, &view.node.config()).is_some() {
                return Outcome::Pass;
            }
            // §2.1.5, §2.3.3: users can access only their own roster.
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        };
        match (packet.stanza.kind(), packet.stanza.payload()) {
            (Kind::Iq(IqType::Get), Some(query)) if query.children().next().is_none() => {
                get(packet, owner, query.attr("ver"), view)
            }
            (Kind::Iq(IqType::Set), Some(query)) => match requested(query) {
                Ok((contact, change)) => set(packet, owner, contact, change, view),
                Err(error) => Outcome::refuse(packet, error),
            },
            _ => Outcome::refuse(packet, StanzaCondition::BadRequest),
        }
    }
}

/// The sender of a request to an account, if it is a component that may access the account's roster (XEP-0356 §4.3). The module
/// `privileges` answers it.
pub fn privileged_component<'a>(packet: &'a Packet, config: &Config) -> Option<&'a str> {
    let sender = packet.stanza.from()?.as_str();
    let privileges = config.privileges_of(sender)?;
    (privileges.roster && privileges.has_domain(packet.account()?.domain().as_str())).then_some(sender)
}

/// §2.2: answers with the roster. From then on, the session gets pushes. If the client names the version that it has
/// (§2.6.2), it gets only the changes since then: nothing, pushes, or the whole roster if this is less.
fn get(packet: &Packet, owner: &BareJid, version: Option<&str>, view: &View<'_>) -> Outcome {
    if let Some((session, groups)) = view.session.and_then(|session| Some((session, session.groups()?))) {
        return get_with_groups(packet, session, groups, version, view);
    }

    let client_version: Option<u64> = version.and_then(|version| version.parse().ok());
    let storage = view.node.storage.clone();
    let owner = owner.clone();
    let packet = packet.clone();
    let Some(session) = view.session else { return Outcome::refuse(&packet, StanzaCondition::Forbidden) };
    if let Some(version) = client_version.filter(|version| *version == session.roster_version()) {
        // The session knows the current version of the roster, so the store need not be read.
        return Outcome::Done(vec![
            Effect::Route(packet.stanza.result(None)),
            Effect::Session(SessionChange::Interested { version }),
        ]);
    }

    let jid = session.jid().clone();
    // A push costs more than an item of the whole roster: it is a separate stanza, and the client answers it.
    let most = u32::try_from(FEW_CHANGES.max(session.contact_count() / 2)).unwrap_or(u32::MAX);
    Outcome::later(async move {
        let updates = match client_version {
            Some(version) => storage.ask(GetRosterUpdates { owner: owner.clone(), version, most }).await,
            None => storage.ask(LoadRoster { owner: owner.clone() }).await.map(RosterUpdates::Whole),
        };
        match updates {
            Ok(RosterUpdates::Whole(roster)) => {
                let query = roster_element(&roster.items, roster.version);
                vec![
                    Effect::Route(packet.stanza.result(Some(query))),
                    // This comes after the result. The client would treat a push that arrives earlier as older than the result.
                    Effect::Session(SessionChange::Interested { version: roster.version }),
                ]
            }
            Ok(changes) => {
                // §2.6.3: an empty result, and then the changes.
                let mut effects = vec![Effect::Route(packet.stanza.result(None))];
                effects.extend(missed_pushes(&jid, changes));
                effects
            }
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// As [`get`], for an account that is or was in a shared group. The version also names the members of its groups. Their changes are
/// not stored, so the client gets nothing or the whole roster.
fn get_with_groups(
    packet: &Packet,
    session: &SessionState,
    groups: &Groups,
    client_version: Option<&str>,
    view: &View<'_>,
) -> Outcome {
    let with_groups = |version: u64, groups: &Groups| format!("{version}-{:x}", groups.version());
    let version = session.roster_version();
    if client_version == Some(with_groups(version, groups).as_str()) {
        let interested = Effect::Session(SessionChange::Interested { version });
        return Outcome::Done(vec![
            Effect::Route(packet.stanza.result(None)),
            interested,
            groups_sent(groups.clone()),
        ]);
    }

    let storage = view.node.storage.clone();
    let owner = session.account().clone();
    let groups = groups.clone();
    let packet = packet.clone();
    Outcome::later(async move {
        match storage.ask(LoadOwnRoster { owner }).await {
            Ok(Some(roster)) => {
                let query = query_element(&roster.items(&groups.0), &with_groups(roster.version, &groups));
                let interested = Effect::Session(SessionChange::Interested { version: roster.version });
                vec![Effect::Route(packet.stanza.result(Some(query))), interested, groups_sent(groups)]
            }
            // The account was deleted.
            Ok(None) => refusal(&packet, StanzaCondition::ItemNotFound),
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

fn groups_sent(groups: Groups) -> Effect {
    Effect::Session(SessionChange::GroupsSent(groups))
}

/// §2.1.4: the payload of the answer with a whole roster.
pub fn roster_element(items: &[RosterItem], version: u64) -> Element {
    query_element(items, &version.to_string())
}

fn query_element(items: &[RosterItem], version: &str) -> Element {
    let items = items.iter().filter(|item| item.listed).map(item_element);
    Element::builder("query", ns::ROSTER).set(name!("ver"), version).append_all(items).build()
}

/// §2.3 to §2.5: adds, updates or removes one item.
fn set(packet: &Packet, owner: &BareJid, contact: BareJid, change: RosterChange, view: &View<'_>) -> Outcome {
    if contact == *owner {
        // Not forbidden by the RFC, but a subscription to oneself has no meaning (§3.1.1).
        return Outcome::refuse(
            packet,
            StanzaError::new(StanzaCondition::NotAllowed, "you cannot be your own contact"),
        );
    }
    let groups = view.session.and_then(SessionState::groups);
    if matches!(change, RosterChange::Remove) && groups.is_some_and(|groups| groups.is_visible(&contact)) {
        let text = "this contact is in a group that everyone sees: you can block it, but not remove it";
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::NotAllowed, text));
    }

    let node = Arc::clone(view.node);
    let owner = owner.clone();
    let packet = packet.clone();
    Outcome::later(async move {
        match change_item(&node, &owner, &contact, change).await {
            Ok(Ok(mut effects)) => {
                effects.insert(0, Effect::Route(packet.stanza.result(None)));
                effects
            }
            Ok(Err(error)) => refusal(&packet, roster_error(error)),
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// Makes the change of a roster set. The effects notify the owner's sessions, and end the subscriptions of a removed contact.
async fn change_item(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
    change: RosterChange,
) -> Result<Result<Effects, RosterError>, StorageError> {
    let limits = node.roster_limits();
    let change = ChangeRoster { owner: owner.clone(), contact: contact.clone(), change, limits };
    Ok(node.storage.run(change).await?.map(|changed| {
        let cancel = changed.outcome.cancel.iter();
        let cancel = cancel.map(|kind| Effect::Route(subscription_stanza(*kind, owner, contact)));
        notify_then(node, owner, contact, &changed, cancel.collect())
    }))
}

fn is_too_long(name: Option<&String>, groups: &[String]) -> bool {
    groups.iter().chain(name).map(String::len).sum::<usize>() > MAX_ITEM_TEXT_BYTES
}

/// Reads a roster set. It has exactly one item (§2.1.3).
///
/// # Errors
/// The error for the sender.
pub fn requested(query: &Element) -> Result<(BareJid, RosterChange), StanzaError> {
    let bad = |text: &str| StanzaError::new(StanzaCondition::BadRequest, text);
    let mut items = query.children().filter(|child| child.is("item", ns::ROSTER));
    let (Some(item), None) = (items.next(), items.next()) else {
        return Err(bad("a roster set must have exactly one <item/>"));
    };
    let jid = item.attr("jid").ok_or_else(|| bad("the <item/> has no 'jid'"))?;
    let jid = jid::parse(jid)
        .map_err(|_| StanzaError::new(StanzaCondition::JidMalformed, "the item's 'jid' is not a JID"))?;
    let contact = jid.into_bare();
    if item.attr("subscription") == Some("remove") {
        return Ok((contact, RosterChange::Remove));
    }

    // §2.1.2.5: only the server sets other values of `subscription`, so they are ignored.
    let name = item.attr("name").filter(|name| !name.is_empty()).map(str::to_owned);
    let groups =
        item.children().filter(|child| child.is("group", ns::ROSTER)).map(Element::text).collect::<Vec<_>>();
    let distinct: HashSet<&str> = groups.iter().map(String::as_str).collect();
    if distinct.len() != groups.len() {
        return Err(bad("a group is given twice"));
    }
    if is_too_long(name.as_ref(), &groups) {
        let text = format!("a contact's name and groups may have at most {MAX_ITEM_TEXT_BYTES} bytes");
        return Err(StanzaError::new(StanzaCondition::NotAcceptable, text));
    }
    Ok((contact, RosterChange::Set { name, groups }))
}

/// Returns the effects of [`changed_effects`], and then `last`, which notifies the contact. If the contact may no longer see the
/// presence of the owner, the contact first gets the unavailable presence of the owner's sessions (§3.2.2).
pub(super) fn notify_then(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
    changed: &Changed,
    last: Effects,
) -> Effects {
    if !changed.outcome.presence.contact_lost {
        return changed_effects(owner, contact, changed).into_iter().chain(last).collect();
    }
    let node = Arc::clone(node);
    let owner = owner.clone();
    let event = event(contact, changed);
    vec![Effect::Later(Later(Box::pin(async move {
        account_events::notify_and_wait(&node, &owner, &event).await;
        last
    })))]
}

/// Returns the effect that notifies the owner's sessions of a change. They update the subscription and send the push.
pub(super) fn changed_effects(owner: &BareJid, contact: &BareJid, changed: &Changed) -> Effects {
    vec![Effect::Notify { account: owner.clone(), event: event(contact, changed) }]
}

/// Creates a subscription stanza between bare JIDs, as servers send it (§3).
pub(super) fn subscription_stanza(kind: SubscriptionKind, from: &BareJid, to: &BareJid) -> Stanza {
    let kind = match kind {
        SubscriptionKind::Subscribe => PresenceType::Subscribe,
        SubscriptionKind::Subscribed => PresenceType::Subscribed,
        SubscriptionKind::Unsubscribe => PresenceType::Unsubscribe,
        SubscriptionKind::Unsubscribed => PresenceType::Unsubscribed,
    };
    Stanza::presence(kind, from.clone(), Some(to.clone().into()))
}

/// Returns the stanza error of RFC 6121 for a refused change.
pub(super) fn roster_error(error: RosterError) -> StanzaError {
    let condition = match error {
        RosterError::UnknownItem => StanzaCondition::ItemNotFound,
        RosterError::DuplicateGroup => StanzaCondition::BadRequest,
        RosterError::EmptyGroup
        | RosterError::GroupTooLong
        | RosterError::TooManyGroups
        | RosterError::NameTooLong => StanzaCondition::NotAcceptable,
        RosterError::RosterFull | RosterError::TooManyRequests => StanzaCondition::ResourceConstraint,
    };
    StanzaError::new(condition, error.to_string())
}

/// Returns `effects`, or the error response if the store has failed.
pub(super) fn or_refusal(packet: &Packet, effects: Result<Effects, StorageError>) -> Effects {
    effects.unwrap_or_else(|error| storage_failed(packet, &error))
}

/// Returns the answer if the store fails. The reason is only logged, and not sent to the client.
pub(super) fn storage_failed(packet: &Packet, error: &StorageError) -> Effects {
    tracing::warn!(%error, "storage request failed: the user's stanza is rejected");
    let condition = match error {
        StorageError::Busy
        | StorageError::Unavailable { .. }
        | StorageError::NoRoom { .. }
        | StorageError::NoRoomInGroup
        | StorageError::DatabaseFull => StanzaCondition::ResourceConstraint,
        _ => StanzaCondition::InternalServerError,
    };
    refusal(packet, condition)
}

#[cfg(test)]
mod tests {
    use althing_cluster::routes::BindIndex;
    use althing_engine::core::pipeline::Pass;
    use althing_proto::jid::FullJid;

    use super::*;

    fn request(xml: &str) -> Result<(BareJid, RosterChange), StanzaCondition> {
        requested(&format!("<query xmlns='jabber:iq:roster'>{xml}</query>").parse().unwrap())
            .map_err(|error| error.condition)
    }

    /// RFC 6121 §2.6.3: without changes, a login gets an empty result, whatever the size of the roster, and does not
    /// read the store.
    #[actix_rt::test]
    async fn who_is_current_gets_an_empty_result_at_once() {
        let node = Arc::new(crate::testing::context());
        let owner = BareJid::new("a@localhost").unwrap();
        let items = (0..1_000).map(|n| RosterItem::new(BareJid::new(&format!("c{n}@x")).unwrap())).collect();
        let session = SessionState::new(FullJid::new("a@localhost/r").unwrap(), BindIndex(1), 1_700, items);
        let view = View { node: &node, session: Some(&session), now: node.now() };
        let ask = |version: &str| {
            let query = format!(
                "<iq xmlns='jabber:client' type='get' id='1'><query xmlns='jabber:iq:roster' ver='{version}'/></iq>"
            );
            let stanza = Stanza::parse(query.parse().unwrap()).unwrap().with_from(session.jid().clone());
            RosterModule.process(&Packet::new(stanza, Pass::Account(owner.clone())), &view)
        };
        let Outcome::Done(effects) = ask("1700") else { panic!("the store is asked") };
        let [Effect::Route(result), Effect::Session(SessionChange::Interested { version: 1_700 })] =
            &effects[..]
        else {
            panic!("{effects:?}")
        };
        assert!(result.payload().is_none());
        for other in ["1699", "1701", "", "x"] {
            assert!(matches!(ask(other), Outcome::Later(_)), "{other}");
        }
    }

    #[test]
    fn a_set_names_one_item() {
        assert_eq!(request(""), Err(StanzaCondition::BadRequest));
        assert_eq!(request("<item jid='a@b'/><item jid='c@b'/>"), Err(StanzaCondition::BadRequest));
        assert_eq!(request("<item/>"), Err(StanzaCondition::BadRequest));
        assert_eq!(request("<item jid='@'/>"), Err(StanzaCondition::JidMalformed));
        let (contact, change) =
            request("<item jid='a@b/c' name='' subscription='both'><group>x</group></item>").unwrap();
        assert_eq!(contact.as_str(), "a@b");
        assert_eq!(change, RosterChange::Set { name: None, groups: vec!["x".to_owned()] });
        assert_eq!(request("<item jid='a@b' subscription='remove'/>").unwrap().1, RosterChange::Remove);
        assert_eq!(
            request("<item jid='a@b'><group>x</group><group>x</group></item>"),
            Err(StanzaCondition::BadRequest)
        );
        let groups = |count| -> String {
            (0..count).map(|group| format!("<group>{group}{}</group>", "x".repeat(1_000))).collect()
        };
        assert!(request(&format!("<item jid='a@b'>{}</item>", groups(8))).is_ok());
        let longer = request(&format!("<item jid='a@b'>{}</item>", groups(9)));
        assert_eq!(longer, Err(StanzaCondition::NotAcceptable));
    }
}
