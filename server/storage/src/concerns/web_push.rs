//! The key with which the server identifies itself to the push services of browsers (RFC 8292).
//!
//! A subscription is valid only for the key that it was made with. So the key never changes, and backups contain it.

use std::fmt;

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `0xb9`: the [`WebPushKey`].
const KEY: Keyspace = Keyspace::of_nobody(0xb9, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[KEY];

const MAX_KEY_BYTES: usize = 1 << 10;

/// A private P-256 key in PKCS #8. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebPushKey(pub Vec<u8>);

impl fmt::Debug for WebPushKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebPushKey")
    }
}

/// Stores the key, unless there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateWebPushKey(pub WebPushKey);

impl Apply for CreateWebPushKey {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("value", self.0.0.len(), MAX_KEY_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        if rows.get(&[KEY.kind()])?.is_none() {
            rows.put(vec![KEY.kind()], &self.0)?;
        }
        Ok(())
    }
}

/// The key, if a browser has ever asked for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetWebPushKey;

impl Lookup for GetWebPushKey {
    type Answer = Option<WebPushKey>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&[KEY.kind()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Query, Storage};

    on_every_backend!(the_first_key_stays);

    async fn the_first_key_stays(storage: Storage) {
        assert_eq!(storage.ask(GetWebPushKey).await, Ok(None));
        for byte in [1, 2] {
            storage.run(CreateWebPushKey(WebPushKey(vec![byte]))).await.unwrap();
        }
        assert_eq!(storage.ask(GetWebPushKey).await, Ok(Some(WebPushKey(vec![1]))));
    }

    #[test]
    fn golden_bytes() {
        assert_golden!(Command, [("03ac0107", Command::from(CreateWebPushKey(WebPushKey(vec![7]))))]);
        assert_golden!(Query, [("03ac", Query::from(GetWebPushKey))]);
    }
}
