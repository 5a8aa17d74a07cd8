//! §4.3: a component reads the roster of a user, and changes the contacts of its own domain.

use althing_modules::roster::{requested, roster_element};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::roster::RosterChange;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaError};
use althing_proto::xml::Element;
use althing_storage::{GetAccountStatus, LoadRoster, StorageError};

use super::{Delegate, bad_request, forbidden};
use crate::operations::Error;
use crate::operations::contacts::{ContactSubscription, PutContact, RemoveContact};

/// The result for a roster get or set.
pub(super) async fn answer(
    delegate: &Delegate,
    user: &BareJid,
    request: &Stanza,
) -> Result<Stanza, StanzaError> {
    match (request.kind(), request.payload()) {
        (Kind::Iq(IqType::Set), Some(query)) => {
            set(delegate, user, query).await.map(|()| request.result(None))
        }
        _ => Ok(request.result(Some(get(delegate, user).await?))),
    }
}

async fn get(delegate: &Delegate, user: &BareJid) -> Result<Element, Error> {
    let queries = (GetAccountStatus { user: user.clone() }, LoadRoster { owner: user.clone() });
    match delegate.node.storage.ask(queries).await? {
        (Some(_), roster) => Ok(roster_element(&roster.items, roster.version)),
        (None, _) => Err(StorageError::UnknownUser { user: user.clone() }.into()),
    }
}

/// Unlike a client, the component also sets the subscription: it is the other side of it.
async fn set(delegate: &Delegate, user: &BareJid, query: &Element) -> Result<(), StanzaError> {
    let (contact, change) = requested(query)?;
    if !delegate.owns(&contact) {
        return Err(forbidden("a component can only change contacts in its own domain"));
    }
    let user = user.to_string();
    let contact = contact.to_string();
    let RosterChange::Set { name, groups } = change else {
        return delegate.run(RemoveContact { user, contact, one_sided: true }).await.map(drop);
    };
    let subscription = match query.get_child("item", ns::ROSTER).and_then(|item| item.attr("subscription")) {
        None => None,
        Some("none") => Some(ContactSubscription::None),
        Some("to") => Some(ContactSubscription::To),
        Some("from") => Some(ContactSubscription::From),
        Some("both") => Some(ContactSubscription::Both),
        Some(_) => return Err(bad_request("a subscription must be none, to, from, both or remove")),
    };
    // RFC 6121 §2.4.1: the item is replaced, so an absent name is removed.
    let name = Some(name.unwrap_or_default());
    let groups = Some(groups);
    delegate.run(PutContact { user, contact, name, groups, subscription, one_sided: true }).await.map(drop)
}
