//! Reads an account's vCard from the store.

use althing_base::rules::own_xml;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::xml::Element;
use althing_storage::{LoadDocument, Storage, StorageError};

/// The vCard of an account.
pub async fn load(storage: &Storage, owner: &BareJid) -> Result<Option<Element>, StorageError> {
    let document = storage.ask(LoadDocument { user: owner.clone(), document: ns::VCARD.to_owned() }).await?;
    document.map(|document| own_xml::read_element(&document.content)).transpose()
}

/// As [`load`], but a damaged vCard counts as none. The damage is reported, and the user must be able to replace it.
pub(crate) async fn load_replaceable(
    storage: &Storage,
    owner: &BareJid,
) -> Result<Option<Element>, StorageError> {
    match load(storage, owner).await {
        Err(StorageError::UnreadableXml) => Ok(None),
        other => other,
    }
}
