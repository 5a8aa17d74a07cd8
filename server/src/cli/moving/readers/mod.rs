//! The readers of other servers' data.

use std::path::Path;

use super::model::{OpenError, Source};

/// Recognizes the format of `path`.
pub(crate) fn open(path: &Path) -> Result<Box<dyn Source>, OpenError> {
    Err(OpenError::Unknown(format!("{} has no known format", path.display())))
}
