//! The remote domains that an operator has blocked. Each node keeps all of them in memory.

use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};

/// `0xbb` domain: the domain.
const BLOCKS: Keyspace = Keyspace::of_nobody(0xbb, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[BLOCKS];

/// Blocks or unblocks a domain. The caller limits their number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetServerBlock {
    /// The domain of the remote server.
    pub domain: String,
    /// `false` removes the block.
    pub is_blocked: bool,
}

impl Apply for SetServerBlock {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let key = [&[BLOCKS.kind()], self.domain.as_bytes()].concat();
        let written = if self.is_blocked { rows.put(key, &self.domain) } else { rows.take(key).map(drop) };
        Ok(written?)
    }
}

/// All blocked domains, sorted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListServerBlocks;

impl Lookup for ListServerBlocks {
    type Answer = Vec<String>;

    fn read(&self, rows: &Rows) -> Result<Vec<String>, Fault> {
        rows.scan(&[BLOCKS.kind()], None, usize::MAX, |key, value| decode(&key, &value))
    }
}
