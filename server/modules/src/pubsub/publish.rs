//! Publishes items (XEP-0060 §7.1).

use tracing::warn;

use althing_engine::core::pipeline::Effects;
use althing_proto::form::Form;
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Event, MAX_ITEMS, NodeConfig, SendLast};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name, writer};
use althing_storage::{AddedNodeOptions, PublishItem, PubsubChange, PubsubItem, PubsubNode, StorageError};

use super::access::{Requester, error};
use super::items::{check_not_inherited, event_of, stored_items};
use super::options::{changed_options, unmet_precondition};
use super::{
    ATTEMPTS, Answer, Refused, Request, bookmarks, changes_too_often, name_of, profile_privacy, store,
};
use crate::inbox::read::{DISPLAYED, store_published};

/// §7.1: publishes an item. A node that does not exist is created, with the options as its configuration.
pub(super) async fn publish(
    request: &Request,
    pubsub: &Element,
    publish: &Element,
) -> Result<Answer, Refused> {
    let name = name_of(publish)?;
    let mut item = read_item(request, publish)?;
    let options = preconditions(pubsub)?;

    if name == DISPLAYED
        && request.is_from_owner()
        && let Some(item) = &mut item
        && let Some(payload) =
            publish.get_child("item", ns::PUBSUB).and_then(|it| it.get_child("displayed", DISPLAYED))
    {
        let later = store_published(&request.node, &request.owner, &item.id, payload).await?;
        if let Some(later) = later {
            *item = new_item(request, item.id.clone(), Some(&later));
        }
    }

    let created = request.default_config(Some(name));
    let announced = publish_item(request, name, item.as_ref(), options.as_ref(), &created).await;
    let effects = announced.map_err(|refused| match refused {
        // §7.1.3.5
        Refused::Storage(StorageError::TooLarge { .. }) => {
            Refused::Request(error(StanzaCondition::NotAcceptable, "payload-too-big"))
        }
        refused => refused,
    })?;
    Ok(Answer { payload: item.map(|item| published(name, &item.id)), effects })
}

/// §7.1.5: the publish options of a request. They are refused if no node can meet them.
pub(super) fn preconditions(pubsub: &Element) -> Result<Option<Form>, Refused> {
    let form = pubsub.get_child("publish-options", ns::PUBSUB).map(Form::find).transpose();
    let form =
        form.map_err(|error| StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()))?.flatten();
    if let Some(var) = form.as_ref().and_then(|form| unmet_precondition(&form.fields)) {
        let text = Some(format!("the precondition {var} is not supported"));
        return Err(StanzaError { text, ..precondition_not_met() }.into());
    }
    Ok(form)
}

/// §7.1.5: the error for publish options that differ from the configuration.
pub(super) fn precondition_not_met() -> StanzaError {
    error(StanzaCondition::Conflict, "precondition-not-met")
}

/// The answer to a client that has published an item.
pub(super) fn published(node: &str, id: &str) -> Element {
    let item = Element::builder("item", ns::PUBSUB).set(name!("id"), id).build();
    let publish = Element::builder("publish", ns::PUBSUB).set(name!("node"), node).append(item).build();
    Element::builder("pubsub", ns::PUBSUB).append(publish).build()
}

/// §4.3, §7.1.3.7: a node that neither keeps items nor delivers payloads takes no item, and all others need one.
fn check_event_type(config: &NodeConfig, item: Option<&PubsubItem>) -> Result<(), StanzaError> {
    match (config.persists || config.has_payloads, item) {
        (true, None) => Err(error(StanzaCondition::BadRequest, "item-required")),
        (false, Some(_)) => Err(error(StanzaCondition::BadRequest, "item-forbidden")),
        _ => Ok(()),
    }
}

/// §7.1.3.5: refuses a payload that exceeds the node's own limit.
fn check_payload_size(added: &AddedNodeOptions, item: Option<&PubsubItem>) -> Result<(), StanzaError> {
    match added.max_payload_bytes.zip(item) {
        Some((limit, item)) if item.payload.len() > limit as usize => {
            Err(error(StanzaCondition::NotAcceptable, "payload-too-big"))
        }
        _ => Ok(()),
    }
}

/// Publishes an item, and returns the notifications. `created` is the configuration of a new node, to which the options are added.
pub(super) async fn publish_item(
    request: &Request,
    name: &str,
    item: Option<&PubsubItem>,
    options: Option<&Form>,
    created: &NodeConfig,
) -> Result<Effects, Refused> {
    for _ in 0..ATTEMPTS {
        let Some((mut state, added)) = request.stored(name).find_whole().await? else {
            // §7.1.4
            if !request.may_create() {
                return Err(StanzaCondition::ItemNotFound.into());
            }
            let config = request.configured(created, options)?;
            check_event_type(&config, item)?;
            let added = changed_options(&AddedNodeOptions::default(), options)?;
            added.iter().try_for_each(|added| check_payload_size(added, item))?;
            request.create(name, config, added).await?;
            continue;
        };

        let requester = request.requester(name, &state).await?;
        if !requester.may_publish(&state) {
            requester.check_read(&state)?;
            return Err(StanzaCondition::Forbidden.into());
        }
        // §7.1.5: the options are conditions for a node that exists.
        if options.is_some()
            && (request.configured(&state.config, options)? != state.config
                || changed_options(&added, options)?.is_some())
        {
            return Err(precondition_not_met().into());
        }
        check_event_type(&state.config, item)?;
        check_payload_size(&added, item)?;

        let mut position = None;
        if state.config.persists
            && let Some(item) = item
        {
            check_replaced(request, (name, &state), &requester, item).await?;
            let change = PublishItem {
                owner: request.owner.clone(),
                node: name.to_owned(),
                seen: state.revision,
                item: item.clone(),
                upload: None,
                limit: request.node.config().limits.pubsub_bytes as u64,
                most_items: request.most_items(),
            };
            let changed = store::change(&request.node, PubsubChange::Publish(change)).await?;
            if !changed.is_done {
                continue;
            }
            request.stored(name).delete_excess(&state, request.most_items()).await;
            // A user who has subscribed since the node was read has got the item before this one as the last.
            state.subscriptions = state.subscriptions.max(changed.subscriptions);
            position = changed.position;
        }

        if !state.config.notifies {
            return Ok(Effects::new());
        }
        let mut event = item.map_or(Ok(Event::PublishedWithoutItem), |item| event_of(item, &state.config))?;
        if state.subscriptions > 0
            && profile_privacy::is_profile(request.stored(name))
            && let Event::Published { payload, .. } = &mut event
            && let Some(vcard) = payload.as_ref()
            && !Box::pin(profile_privacy::may_broadcast(&request.node, &request.owner, vcard)).await?
        {
            // As by default (XEP-0292 §4.2.2), each recipient fetches the vCard, and gets the part that it may read.
            *payload = None;
        }
        return request.announce(name, &state, event, position).await;
    }
    Err(changes_too_often())
}

/// Refuses an item that would take the place of one that has to stay: that of another publisher (§4.1), or a bookmark that only the
/// limit of the server would delete (§7.1.3.4).
async fn check_replaced(
    request: &Request,
    (name, state): (&str, &PubsubNode),
    requester: &Requester,
    item: &PubsubItem,
) -> Result<(), Refused> {
    let most = request.most_items();
    let is_limited = !requester.may_change_all(state);
    let is_full = name == bookmarks::NODE && state.items >= most && state.config.max_items >= most;
    if !is_full && !is_limited {
        return Ok(());
    }
    match stored_items(request, name, vec![item.id.clone()]).await?.first() {
        Some(old) if is_limited && old.publisher.to_bare() != requester.account => {
            Err(StanzaCondition::Forbidden.into())
        }
        Some(old) if is_limited => {
            check_not_inherited(request, &requester.account, std::slice::from_ref(old)).await
        }
        None if is_full => Err(error(StanzaCondition::Conflict, "node-full").into()),
        _ => Ok(()),
    }
}

/// The configuration of a node for the owner's own clients (XEP-0223 §3), which has one item for each room, chat or
/// contact.
pub(crate) fn private_node() -> NodeConfig {
    NodeConfig {
        access: AccessModel::Whitelist,
        max_items: MAX_ITEMS,
        send_last: SendLast::Never,
        ..NodeConfig::of_account()
    }
}

/// An item with this payload, which the sender of the request publishes.
pub(super) fn new_item(request: &Request, id: String, payload: Option<&Element>) -> PubsubItem {
    let mut xml = Vec::new();
    if let Some(payload) = payload {
        writer::write_element(payload, ns::CLIENT, &mut xml);
    }
    let publisher = request.from.clone();
    let stamp = request.node.now();
    PubsubItem { id, publisher, stamp, payload: xml.into(), document_bytes: 0, number: 0 }
}

/// Publishes an item to a node for the owner's own clients.
pub(crate) async fn publish_privately(
    request: &Request,
    name: &str,
    id: String,
    payload: &Element,
) -> Effects {
    let item = new_item(request, id, Some(payload));
    publish_item(request, name, Some(&item), None, &private_node()).await.unwrap_or_else(|error| {
        warn!(
            jid = %request.owner,
            ?error,
            "cannot publish a private PEP item: the user's other clients will not receive it"
        );
        Effects::new()
    })
}

/// The item in a request to publish, if it has one. It gets an id if it has none.
fn read_item(request: &Request, publish: &Element) -> Result<Option<PubsubItem>, Refused> {
    let mut items = publish.children().filter(|child| child.is("item", ns::PUBSUB));
    let Some(item) = items.next() else { return Ok(None) };
    let mut payloads = item.children();
    let payload = payloads.next();
    if items.next().is_some() || payloads.next().is_some() {
        return Err(error(StanzaCondition::BadRequest, "invalid-payload").into());
    }
    let id = match item.attr("id").filter(|id| !id.is_empty()) {
        Some(id) => id.to_owned(),
        None => request.random_name()?,
    };
    Ok(Some(new_item(request, id, payload)))
}
