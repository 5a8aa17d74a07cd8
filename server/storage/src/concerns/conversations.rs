//! The conversations of a user.

use serde::{Deserialize, Serialize};

use crate::concern::{Fault, Lookup, Rows};
use crate::keyspace::Keyspace;

pub(crate) const ROWS: &[Keyspace] = &[];

/// Placeholder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListConversations;

impl Lookup for ListConversations {
    type Answer = ();

    fn read(&self, _: &Rows) -> Result<(), Fault> {
        Ok(())
    }
}

/// Placeholder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountUnread;

impl Lookup for CountUnread {
    type Answer = ();

    fn read(&self, _: &Rows) -> Result<(), Fault> {
        Ok(())
    }
}
