//! Items whose payload is too large for one change. Its parts are written first. The change that publishes the item adds the last
//! part and makes the payload valid, or leaves the old item as it was.

use bytes::Bytes;

use super::{PubsubItem, SpaceLevel, check_sizes, need_owner};
use crate::concern::prelude::*;
use crate::concerns::documents::{PART_BYTES, SealDocument, cancel_upload, put_part, seal};

/// The parts of a payload that are stored already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemUpload {
    /// A random number that identifies them.
    pub number: u64,
    /// How many they are.
    pub parts: u32,
}

impl ItemUpload {
    /// Makes the payload of the item a document. Returns `false` if another upload has cancelled this one.
    pub(super) fn seal(
        self,
        rows: &mut Tx<'_, '_>,
        (owner, node): (&BareJid, &str),
        item: &mut PubsubItem,
    ) -> Result<bool, Fault> {
        let document = SealDocument {
            user: owner.clone(),
            document: PubsubItem::document(node, &item.id),
            upload: self.number,
            parts: self.parts,
            last: std::mem::take(&mut item.payload),
            note: Bytes::new(),
            words: Vec::new(),
            shown: Bytes::new(),
        };
        Ok(seal(rows, document)?.is_some())
    }
}

/// Writes a part of a payload, except the last one. Returns `false` if another upload for the same item was completed since the
/// first part, which cancels this one. So one of several simultaneous uploads always succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutItemPart {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The id of the item.
    pub item: String,
    /// The number of the upload.
    pub upload: u64,
    /// The number of the part, from 0.
    pub part: u32,
    /// The part.
    pub bytes: Bytes,
}

impl Apply for PutItemPart {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        check_sizes(&[
            ("name", self.node.len().max(self.item.len()), super::MAX_NODE_NAME_BYTES),
            ("value", self.bytes.len(), PART_BYTES),
        ])
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        need_owner(rows, &self.owner)?;
        let document = PubsubItem::document(&self.node, &self.item);
        Ok(put_part(rows, (&self.owner, &document), self.upload, self.part, self.bytes)?)
    }
}

/// Deletes the parts of an upload that was not published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropItemParts {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The id of the item.
    pub item: String,
    /// The number of the upload.
    pub upload: u64,
}

impl Apply for DropItemParts {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let document = PubsubItem::document(&self.node, &self.item);
        cancel_upload(rows, (&self.owner, &document), self.upload)?;
        Ok(true)
    }
}
