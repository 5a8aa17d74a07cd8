//! `plugin.store`. Values cross the boundary as JSON text, which is also what a compare-and-set compares.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

use althing_proto::jid::{self, BareJid};
use althing_storage::{GetPluginValue, ListPluginValues, StorageError, SwapPluginValue, ValueOwner};

use super::{CallHost, Response};
use crate::api::RequestError;

/// The quota of a plug-in's own values, and of its values for one user, in bytes.
const SHARED_QUOTA: u64 = 256 << 20;
const USER_QUOTA: u64 = 256 << 10;
/// The stored keys of JavaScript begin with this. The node keeps the progress of events and timers under other keys.
const PREFIX: &str = "v";

/// The locks of the keys that are being updated on this node, by a hash.
#[derive(Default)]
pub(super) struct UpdateLocks(Mutex<HashMap<u64, Weak<tokio::sync::Mutex<()>>>>);

/// The locks that one call holds.
pub(super) type HeldLocks = Mutex<HashMap<u64, OwnedMutexGuard<()>>>;

impl UpdateLocks {
    fn of(&self, hash: u64) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let lock = locks.get(&hash).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(hash, Arc::downgrade(&lock));
        lock
    }
}

#[derive(Deserialize)]
pub(super) struct StoreRequest {
    user: Option<String>,
    /// For a list, the prefix of the keys.
    key: String,
    value: Option<String>,
    expected: Option<String>,
    after: Option<String>,
}

impl From<StorageError> for RequestError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Full { limit, .. } => {
                RequestError::new("full", format!("the store's quota of {limit} bytes is used up"))
            }
            StorageError::UnknownUser { .. } => RequestError::new("not-found", error),
            StorageError::TooLarge { .. } => RequestError::new("too-large", error),
            StorageError::Unknown => RequestError::new("outcome-unknown", error),
            _ => RequestError::new("unavailable", error),
        }
    }
}

fn parse_user(host: &CallHost, text: &str) -> Result<BareJid, RequestError> {
    let user = jid::parse(text).map_err(|_| RequestError::invalid(format!("{text:?} is not an address")))?;
    let config = host.node.config();
    if user.node().is_none() || !config.serves(user.domain().as_str()) || !host.plugin.covers(&config, &user)
    {
        return Err(RequestError::new(
            "forbidden",
            format!("{text} is not a user of this plug-in's domains"),
        ));
    }
    Ok(user.into_bare())
}

fn text(value: &Bytes) -> Value {
    String::from_utf8_lossy(value).into()
}

pub(super) fn prepare(
    host: Arc<CallHost>,
    kind: &str,
    request: StoreRequest,
) -> Result<Response, RequestError> {
    let user = request.user.as_deref().map(|user| parse_user(&host, user)).transpose()?;
    let key = format!("{PREFIX}{}", request.key);
    let quota = if user.is_some() { USER_QUOTA } else { SHARED_QUOTA };
    let hash = host.node.seen_keys.hash_one((user.as_ref().map(|user| user.as_str()), &key));
    let owner = ValueOwner { plugin: host.plugin.head.id, user };
    let kind = kind.to_owned();

    let work = async move {
        let storage = &host.node.storage;
        Ok::<Value, RequestError>(match kind.as_str() {
            "get" => storage.ask(GetPluginValue { owner, key }).await?.as_ref().map(text).into(),
            "lock" => {
                let guard = host.plugin.limits.updates.of(hash).lock_owned().await;
                let value = storage.ask(GetPluginValue { owner, key }).await?;
                host.held.lock().insert(hash, guard);
                value.as_ref().map(text).into()
            }
            "unlock" => host.held.lock().remove(&hash).is_some().into(),
            "list" => {
                let after = request.after.map(|after| format!("{PREFIX}{after}"));
                let page = storage.ask(ListPluginValues { owner, prefix: key, after }).await?;
                let rows =
                    page.rows.iter().map(|(key, value)| json!([key.strip_prefix(PREFIX), text(value)]));
                json!({ "rows": Vec::from_iter(rows), "more": page.more })
            }
            _ => {
                let expected = (kind == "swap").then(|| request.expected.map(Bytes::from));
                let value = request.value.map(Bytes::from);
                storage.run(SwapPluginValue { owner, key, expected, value, quota }).await?.into()
            }
        })
    };

    Ok(work.map(|result| result.map(|value| value.to_string())).boxed())
}
