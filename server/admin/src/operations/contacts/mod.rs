//! The contacts of a user (the roster of RFC 6121), and the addresses that the user blocks (XEP-0191).

mod block;
mod list;
mod list_blocks;
mod put;
mod remove;
mod unblock;

use althing_engine::core::effect::UserEvent;
use althing_engine::routing::nodes::account_events;
use althing_modules::roster::contacts::{ContactError, Sides};
use althing_proto::jid::BareJid;
use althing_proto::privacy::PrivacyChange;
use althing_proto::roster::{RosterError, Subscription};
use althing_storage::ChangePrivacy;

use super::parse_address;
use crate::operations::prelude::*;

pub use block::BlockAddress;
pub use list::{Contact, ListContacts};
pub use list_blocks::{BlockedAddress, ListBlocks};
pub use put::PutContact;
pub use remove::RemoveContact;
pub use unblock::UnblockAddress;

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<ListContacts>(),
    Entry::of::<PutContact>(),
    Entry::of::<RemoveContact>(),
    Entry::of::<ListBlocks>(),
    Entry::of::<BlockAddress>(),
    Entry::of::<UnblockAddress>(),
];

/// The presence subscription. With `to` the user sees the contact's presence, and with `from` the contact sees the user's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum ContactSubscription {
    None,
    To,
    From,
    Both,
}

impl From<Subscription> for ContactSubscription {
    fn from(subscription: Subscription) -> Self {
        match subscription {
            Subscription::None => Self::None,
            Subscription::To => Self::To,
            Subscription::From => Self::From,
            Subscription::Both => Self::Both,
        }
    }
}

impl From<ContactSubscription> for Subscription {
    fn from(subscription: ContactSubscription) -> Self {
        match subscription {
            ContactSubscription::None => Self::None,
            ContactSubscription::To => Self::To,
            ContactSubscription::From => Self::From,
            ContactSubscription::Both => Self::Both,
        }
    }
}

impl From<ContactError> for Error {
    fn from(error: ContactError) -> Self {
        match error {
            ContactError::Storage(error) => error.into(),
            ContactError::NeedsConsent(_) | ContactError::Separated(_) => Error::conflict(error),
            ContactError::Refused(RosterError::UnknownItem) => Error::not_found(error),
            ContactError::Refused(RosterError::RosterFull) => {
                Error::new(ErrorKind::Full, "the user or the contact has reached limits.roster_items")
            }
            ContactError::OwnAddress | ContactError::TooLong | ContactError::Refused(_) => {
                Error::invalid(error)
            }
        }
    }
}

fn parse_contact(text: &str) -> Result<BareJid, Error> {
    let contact = parse_address(text)?;
    if contact.resource().is_some() {
        return Err(Error::invalid(format!("\"{text}\" has a resource; a contact is user@domain")));
    }
    Ok(contact.into_bare())
}

fn is_local(call: &Call<'_>, contact: &BareJid) -> bool {
    contact.node().is_some() && call.node.serves(contact.domain().as_str())
}

/// The rosters that a call changes. The caller must have the right to change each of them.
fn sides(call: &Call<'_>, contact: &BareJid, is_one_sided: bool) -> Result<Sides, Error> {
    if is_one_sided {
        return Ok(Sides::Own);
    }
    if !is_local(call, contact) {
        return Ok(Sides::Foreign);
    }
    let explain =
        |error: Error| Error::new(error.kind, format!("{error}; one_sided leaves {contact} unchanged"));
    call.need_account(contact).map_err(explain)?;
    Ok(Sides::Both)
}

/// Changes the block list, and waits until the user's sessions apply it. Returns whether it is different afterwards.
async fn change_blocks(call: &Call<'_>, user: &BareJid, change: PrivacyChange) -> Result<bool, Error> {
    let node = call.node;
    let changed =
        node.storage.run(ChangePrivacy { owner: user.clone(), change, limits: node.privacy_limits() });
    let changed = changed.await?.map_err(|error| Error::new(ErrorKind::Full, error))?;
    if !changed.changed {
        return Ok(false);
    }
    // After the barrier, the route table has each session that may have loaded the old list.
    let _ = node.routes.barrier().await;
    account_events::notify_and_wait(node, user, &UserEvent::Privacy(changed.into())).await;
    Ok(true)
}
