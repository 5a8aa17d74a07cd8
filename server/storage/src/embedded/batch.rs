//! The unit of a write.

use std::collections::BTreeMap;

use fjall::Slice;

/// Rows that are written together; `None` for deleted ones. fjall takes over these slices without copying them.
pub(crate) type Batch = BTreeMap<Slice, Option<Slice>>;
