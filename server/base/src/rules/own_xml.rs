//! Reads the XML that comes from the store, from another node or from a buffer. An error there means that something
//! accepted is lost, so it is logged and counted here, whatever the caller does without the XML.

use std::fmt::Display;
use std::panic::Location;

use althing_proto::stanza::Stanza;
use althing_proto::xml::{Element, own};
use althing_storage::StorageError;

use crate::metrics;

/// Parses a stanza that this server has serialized. `None`, after the error is reported, if the bytes are damaged.
#[track_caller]
pub fn read_stanza(xml: &[u8]) -> Option<Stanza> {
    match Stanza::from_own(xml) {
        Ok(stanza) => Some(stanza),
        Err(error) => {
            report(&error);
            None
        }
    }
}

/// Parses an element that this server has serialized.
///
/// # Errors
/// [`StorageError::UnreadableXml`], after it is reported, if the bytes are damaged.
#[track_caller]
pub fn read_element(xml: &[u8]) -> Result<Element, StorageError> {
    match own::read(xml) {
        Ok(element) => Ok(element),
        Err(error) => {
            report(&error);
            Err(StorageError::UnreadableXml)
        }
    }
}

#[track_caller]
fn report(error: &dyn Display) {
    metrics::count_unreadable_xml();
    tracing::error!(
        %error,
        reader = %Location::caller(),
        "stored or forwarded XML is corrupt and cannot be used"
    );
}
