//! Checks the key of a request, and limits the requests of each key.
//!
//! Each request reads its key from the store, so a revoked key is refused on all nodes at once. The limits of a key that this
//! node has seen apply before that read.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};

use althing_base::runtime::clock::Stopwatch;
use althing_base::runtime::rate_limit::{Bucket, Limiter, Rate, network};
use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_storage::{ApiKey, GetApiKey, MAX_API_KEYS, NoteApiKeyUse};

use super::syntax::credentials;
use crate::operations::keys::secret::Fingerprint;
use crate::operations::messages::SendMessage;
use crate::operations::scopes::granted;
use crate::operations::{Caller, Error, ErrorKind, Operation as _, Role, Scope, Spec};

/// The permits of each key. See [`Cost`].
const PERMITS: usize = 64;
/// How long a request waits for its permits.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A key can make the requests of this time at once. Further ones wait, for as long at most.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// How many keys that this node does not know an address can try without a delay.
const STRANGE_KEY_RATE: Rate = Rate::per_hour(3_600, 20);
const STRANGE_KEY_DELAY: Duration = Duration::from_millis(500);
/// How often the use of a key is stored.
const USE_INTERVAL: Duration = Duration::from_mins(1);

/// How many permits a request takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cost {
    /// Messages share commits, and take turns with those of clients.
    Message,
    /// Other work waits in the same queues as logins: for the hash of a password, or for a reader of the store.
    Other,
    /// A request for events can wait for long, so it has permits of its own.
    Poll,
}

impl Cost {
    pub(super) fn of(spec: &Spec) -> Self {
        match spec.scope {
            _ if spec.name == SendMessage::SPEC.name => Cost::Message,
            Scope::EventsRead => Cost::Poll,
            _ => Cost::Other,
        }
    }
}

/// A request with a valid key.
pub(super) struct Admitted {
    pub(super) caller: Caller,
    pub(super) permits: OwnedSemaphorePermit,
}

/// The keys that were valid when this node saw them last, and the addresses that have tried others.
#[derive(Default)]
pub(super) struct Keys {
    /// By hash, so the time of a lookup tells nothing about a secret.
    known: Mutex<HashMap<[u8; 32], Arc<Usage>>>,
    strangers: Limiter,
}

impl Keys {
    fn remember(&self, hash: [u8; 32]) -> Arc<Usage> {
        let mut known = self.known.lock();
        // Revoked keys that nobody uses again would stay for ever.
        if known.len() >= 2 * MAX_API_KEYS {
            known.clear();
        }
        Arc::clone(known.entry(hash).or_insert_with(|| Arc::new(Usage::new())))
    }
}

/// The requests of one key on this node.
struct Usage {
    permits: Arc<Semaphore>,
    polls: Arc<Semaphore>,
    clock: Stopwatch,
    bucket: Mutex<Bucket>,
    /// When this node has begun to store a use.
    noted: Mutex<Option<Instant>>,
}

impl Usage {
    fn new() -> Self {
        let [permits, polls] = [(); 2].map(|()| Arc::new(Semaphore::new(PERMITS)));
        Usage {
            permits,
            polls,
            clock: Stopwatch::default(),
            bucket: Mutex::default(),
            noted: Mutex::default(),
        }
    }

    async fn take_turn(&self, per_second: u32, cost: Cost) -> Result<OwnedSemaphorePermit, Error> {
        let delay = delay_for_rate(&mut self.bucket.lock(), self.clock.elapsed(), per_second);
        let Some(delay) = delay else {
            // A client that repeats its request at once would keep a core busy.
            sleep(RATE_WINDOW).await;
            let detail =
                format!("api.requests_per_second permits {per_second} requests per key on each node");
            return Err(Error::new(ErrorKind::TooManyRequests, detail));
        };
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let (permits, count) = match cost {
            Cost::Message => (&self.permits, 1),
            Cost::Other => (&self.permits, 8),
            Cost::Poll => (&self.polls, 1),
        };
        match timeout(PERMIT_TIMEOUT, Arc::clone(permits).acquire_many_owned(count)).await {
            Ok(Ok(permits)) => Ok(permits),
            _ => Err(Error::new(
                ErrorKind::TooManyRequests,
                "earlier requests with this key are still in progress",
            )),
        }
    }

    fn note(&self, node: &Arc<NodeContext>, key: &ApiKey) {
        let at = node.now();
        if key.last_used.is_some_and(|last| at.since(last) < USE_INTERVAL) {
            return;
        }
        let mut noted = self.noted.lock();
        if noted.is_none_or(|noted| noted.elapsed() >= USE_INTERVAL) {
            *noted = Some(Instant::now());
            let node = Arc::clone(node);
            let id = key.id;
            boxed::spawn(node.begin_write().during(async move {
                if let Err(error) = node.storage.run(NoteApiKeyUse { id, at }).await {
                    tracing::warn!(
                        %error,
                        "cannot store when an API key was last used: the displayed time may be outdated"
                    );
                }
            }));
        }
    }
}

/// PURE: counts a request, and returns how long it waits. `None` if it is refused.
fn delay_for_rate(bucket: &mut Bucket, now: Duration, per_second: u32) -> Option<Duration> {
    bucket.try_take(Rate::per_second(per_second.into(), RATE_WINDOW), 1, RATE_WINDOW, now)
}

/// The key in the header `Authorization` (RFC 6750 §2.1).
pub(super) fn bearer(headers: &HeaderMap) -> Result<&str, Error> {
    let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    value.and_then(|value| credentials(value, "Bearer")).ok_or_else(|| {
        Error::new(
            ErrorKind::Unauthorized,
            "send the header \"Authorization: Bearer KEY\", with a key from `althing api-key create`",
        )
    })
}

/// Checks the key of a request from `client`, and waits for its turn.
pub(super) async fn admit(
    node: &Arc<NodeContext>,
    client: IpAddr,
    text: &str,
    cost: Cost,
) -> Result<Admitted, Error> {
    let keys = node.state::<Keys>();
    let fingerprint = Fingerprint::parse(text);
    let per_second = node.config().api.requests_per_second;

    let known = fingerprint.and_then(|fingerprint| keys.known.lock().get(&fingerprint.hash).cloned());
    let is_delayed = known.is_none() && !keys.strangers.admit(network(client), STRANGE_KEY_RATE);
    if is_delayed {
        sleep(STRANGE_KEY_DELAY).await;
    }
    let permits = match &known {
        Some(usage) => Some(usage.take_turn(per_second, cost).await?),
        None => None,
    };

    let key = match read_valid(node, fingerprint).await? {
        Ok(key) => key,
        Err(refusal) => {
            let reason = refusal.to_string();
            if let Some(fingerprint) = fingerprint {
                keys.known.lock().remove(&fingerprint.hash);
            }
            match is_delayed {
                true => debug!(peer = %client, reason, "API key refused"),
                false => info!(peer = %client, reason, "API key refused"),
            }
            return Err(Error::new(ErrorKind::Unauthorized, reason));
        }
    };

    let usage = known.unwrap_or_else(|| keys.remember(key.hash));
    let permits = match permits {
        Some(permits) => permits,
        None => usage.take_turn(per_second, cost).await?,
    };
    usage.note(node, &key);

    let caller = Caller {
        role: Role::Key { id: key.id },
        scopes: granted(&key.scopes),
        name: key.name,
        domains: key.domains,
        console_key: None,
    };
    Ok(Admitted { caller, permits })
}

/// Why a key is not valid.
#[derive(Debug, thiserror::Error)]
enum KeyRefusal {
    #[error("the key is wrong or revoked")]
    Wrong,
    #[error("the key has expired")]
    Expired,
}

/// The key, or why it is not valid.
async fn read_valid(
    node: &NodeContext,
    fingerprint: Option<Fingerprint>,
) -> Result<Result<ApiKey, KeyRefusal>, Error> {
    let Some(Fingerprint { id, hash }) = fingerprint else { return Ok(Err(KeyRefusal::Wrong)) };
    // Nothing was done yet, whatever the store says.
    let key = node.storage.ask(GetApiKey { id }).await.map_err(Error::unavailable)?;
    Ok(match key.filter(|key| key.hash.ct_eq(&hash).into()) {
        None => Err(KeyRefusal::Wrong),
        Some(key) if key.expires.is_some_and(|expires| expires <= node.now()) => Err(KeyRefusal::Expired),
        Some(key) => Ok(key),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_above_the_rate_wait_and_then_are_refused() {
        let mut bucket = Bucket::default();
        let now = Duration::ZERO;
        let delays = [(); 5].map(|()| delay_for_rate(&mut bucket, now, 2).map(|delay| delay.as_millis()));
        assert_eq!(delays, [Some(0), Some(0), Some(500), Some(1_000), None]);
        assert_eq!(delay_for_rate(&mut bucket, now + 2 * RATE_WINDOW, 2), Some(Duration::ZERO));
        assert_eq!(delay_for_rate(&mut bucket, now, 0), Some(Duration::ZERO));
    }
}
