//! Keeps a profile that its user did not write from being published.
//!
//! Once a directory, a provider or the API has written a profile, it is *managed*: strangers outside the account's domain get only
//! its names and its photo. That lasts for the life of the account, because clients save again everything that they have read, and
//! copy it from the legacy vCard to the vCard4. For the same reason, the details are removed from responses, not from the store.
//!
//! The author is an attribute of the stored legacy vCard. So it is committed with the content, and follows it through backups,
//! exports and imports. Clients neither see nor set it.

use minidom::Node;

use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_storage::{ApiKey, GetEntryLink, ListApiKeys, StorageError};

use super::name_forms::{VCARD4, VCARD4_NODE};
use super::peers::peer;
use super::store::StoredNode;
use crate::vcard::stored::load_replaceable;

/// The fields that everybody may read, in a legacy vCard and in a vCard4.
const PUBLIC_FIELDS: [&str; 4] = ["FN", "N", "NICKNAME", "PHOTO"];
const PUBLIC_VCARD4_FIELDS: [&str; 4] = ["fn", "n", "nickname", "photo"];

/// The scopes with which an API key can write profiles.
const WRITING_SCOPES: [&str; 2] = ["all", "users:write"];

/// Who has written a legacy vCard. It is unknown for one from another server, or from release 0.9.0 or earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Author {
    /// Only the account's own clients.
    User,
    /// A directory, a provider or the API, at any time.
    Operator,
}

impl Author {
    fn as_str(self) -> &'static str {
        match self {
            Author::User => "user",
            Author::Operator => "operator",
        }
    }

    fn of(vcard: &Element) -> Option<Author> {
        let stored = vcard.attr("written-by")?;
        [Author::User, Author::Operator].into_iter().find(|author| author.as_str() == stored)
    }

    fn record_in(self, vcard: &mut Element) {
        vcard.set(name!("written-by"), self.as_str());
    }
}

/// Removes the author from a vCard that comes from a client, or goes to one.
fn remove_author(vcard: &mut Element) {
    vcard.unset(name!("written-by"));
}

/// Records that a directory, a provider or the API has written `vcard`.
pub(crate) fn mark_as_managed(vcard: &mut Element) {
    if vcard.children().next().is_some() {
        Author::Operator.record_in(vcard);
    }
}

/// Records the author of a `vcard` that a client stores in place of `before`.
pub(crate) fn inherit_author(vcard: &mut Element, before: Option<&Element>) {
    remove_author(vcard);
    match before.and_then(Author::of) {
        Some(author) => author.record_in(vcard),
        // The client may only be repeating details of unknown origin.
        None if before.is_some_and(has_details) => {}
        None if has_details(vcard) => Author::User.record_in(vcard),
        None => {}
    }
}

fn is_public(field: &Element) -> bool {
    (field.has_ns(ns::VCARD) && PUBLIC_FIELDS.contains(&field.name()))
        || (field.has_ns(VCARD4) && PUBLIC_VCARD4_FIELDS.contains(&field.name()))
}

/// Whether a vCard in either format has more than names and a photo.
fn has_details(vcard: &Element) -> bool {
    !vcard.children().all(is_public)
}

fn remove_details(vcard: &mut Element) {
    for node in vcard.take_nodes() {
        if matches!(&node, Node::Element(field) if is_public(field)) {
            vcard.append_node(node);
        }
    }
}

fn can_write_profiles(key: &ApiKey, owner: &BareJid) -> bool {
    let has_domain = key.domains.is_empty() || key.domains.iter().any(|it| it == owner.domain().as_str());
    has_domain && key.scopes.iter().any(|scope| WRITING_SCOPES.contains(&scope.as_str()))
}

/// Whether the profile of `owner`, whose stored legacy vCard this is, is managed.
async fn is_managed(node: &NodeContext, owner: &BareJid, vcard: &Element) -> Result<bool, StorageError> {
    let author = Author::of(vcard);
    if author == Some(Author::Operator) {
        return Ok(true);
    }

    // Earlier releases recorded no author, but did record what they copied from a directory.
    let link = node.storage.ask(GetEntryLink { user: owner.clone() }).await?;
    if link.is_some_and(|link| link.profile.values.iter().any(|digest| *digest != 0)) {
        return Ok(true);
    }
    if author == Some(Author::User) || !has_details(vcard) {
        return Ok(false);
    }

    // The API has left no trace, so details of unknown origin are in doubt wherever an application can write them.
    let keys = node.storage.ask(ListApiKeys).await?;
    Ok(keys.iter().any(|key| can_write_profiles(key, owner)))
}

async fn has_managed_profile(node: &NodeContext, owner: &BareJid) -> Result<bool, StorageError> {
    let vcard = load_replaceable(&node.storage, owner).await?;
    is_managed(node, owner, &vcard.unwrap_or_else(|| Element::bare("vCard", ns::VCARD))).await
}

/// Whether `reader` is neither a registered user of the owner's domain, nor a contact who sees the owner's presence. A room asks
/// under the address of its occupant, so it is always a stranger.
async fn is_stranger(node: &NodeContext, owner: &BareJid, reader: &Jid) -> Result<bool, StorageError> {
    if reader.domain() == owner.domain() && allows(node, reader, Ability::Search) {
        return Ok(false);
    }
    Ok(!peer(node, owner, reader).await?.sees_presence)
}

/// Turns the stored legacy vCard of `owner` into the one that `reader` gets.
pub(super) async fn filter_vcard(
    node: &NodeContext,
    owner: &BareJid,
    reader: &Jid,
    vcard: &mut Element,
) -> Result<(), StorageError> {
    if has_details(vcard) && is_stranger(node, owner, reader).await? && is_managed(node, owner, vcard).await?
    {
        remove_details(vcard);
    }
    remove_author(vcard);
    Ok(())
}

/// Whether the items of this node are the vCard4 of an account.
pub(super) fn is_profile(stored: StoredNode<'_>) -> bool {
    stored.name == VCARD4_NODE && stored.owner.node().is_some()
}

/// Removes what `reader` must not see from the payloads of the vCard4 node of `owner`.
pub(super) async fn filter_vcard4(
    node: &NodeContext,
    owner: &BareJid,
    reader: &Jid,
    payloads: Vec<&mut Element>,
) -> Result<(), StorageError> {
    if payloads.iter().any(|payload| has_details(payload))
        && is_stranger(node, owner, reader).await?
        && has_managed_profile(node, owner).await?
    {
        payloads.into_iter().for_each(remove_details);
    }
    Ok(())
}

/// Whether the vCard4 `payload` may be sent to all subscribers, who can be strangers.
pub(super) async fn may_broadcast(
    node: &NodeContext,
    owner: &BareJid,
    payload: &Element,
) -> Result<bool, StorageError> {
    Ok(!has_details(payload) || !has_managed_profile(node, owner).await?)
}
