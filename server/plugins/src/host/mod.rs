//! Performs what the JavaScript of a call asks of the node, within the plug-in's scopes, domains and origins.

pub(crate) mod command_reply;
mod fetch;
mod locate;
pub(crate) mod store;
mod web;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use futures_util::future::{BoxFuture, FutureExt, TryFutureExt, ready};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::sync::Semaphore;

use althing_base::runtime::shares::{Share, Shares};
use althing_engine::core::context::NodeContext;

use crate::api::{Api, ApiCall, KEY_PREFIX, RequestError};
use crate::bots::Chat;
use crate::plugin::Plugin;
use crate::registry;
use crate::runtime::{Host, Payload};

/// How many requests of one call run concurrently. The others wait.
const CONCURRENT_REQUESTS: usize = 16;
/// The same for the API operations of all calls of a plug-in.
const CONCURRENT_OPERATIONS: usize = 32;
/// Maximum number of concurrent commands of a plug-in on a node. Its hooks have their own permits.
const MAX_COMMANDS: usize = 128;

/// The result of a request, which for most is only JSON.
type Response<T = String> = BoxFuture<'static, Result<T, RequestError>>;

/// The state that the calls of a plug-in share.
pub(crate) struct Limits {
    operations: Arc<Semaphore>,
    updates: store::UpdateLocks,
    pub(crate) commands: Shares,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            operations: Arc::new(Semaphore::new(CONCURRENT_OPERATIONS)),
            updates: Default::default(),
            commands: Shares::new(MAX_COMMANDS),
        }
    }
}

/// One attempt of one handler on an event.
#[derive(Default)]
pub(crate) struct EventCall {
    /// The same for each attempt: the idempotency keys of its sends begin with it.
    pub(crate) id: String,
    pub(crate) sends: AtomicU32,
    /// Whether it has called an operation that may cause events.
    pub(crate) has_changes: AtomicBool,
    /// Whether the server has refused its last failed request, so that a retry would get the same error.
    pub(crate) is_refused: AtomicBool,
}

/// The node, as one call sees it.
pub(crate) struct CallHost {
    node: Arc<NodeContext>,
    plugin: Arc<Plugin>,
    event: Option<Arc<EventCall>>,
    chat: Option<Arc<Chat>>,
    running: Semaphore,
    held: store::HeldLocks,
    /// Requests that the handler has not awaited keep it too, which slows down the sender.
    share: parking_lot::Mutex<Option<Share>>,
    bodies: parking_lot::Mutex<fetch::OpenBodies>,
}

#[derive(Deserialize)]
struct ApiRequest {
    method: String,
    input: Map<String, Value>,
}

fn parse<T: DeserializeOwned>(input: &str) -> Result<T, RequestError> {
    let mut json = serde_json::Deserializer::from_str(input);
    serde_path_to_error::deserialize(&mut json)
        .map_err(|error| RequestError::invalid(format!("invalid argument: {error}")))
}

impl CallHost {
    pub(crate) fn new(
        node: &Arc<NodeContext>,
        plugin: &Arc<Plugin>,
        share: Option<Share>,
        event: Option<Arc<EventCall>>,
        chat: Option<Arc<Chat>>,
    ) -> Self {
        let node = Arc::clone(node);
        let plugin = Arc::clone(plugin);
        let running = Semaphore::new(CONCURRENT_REQUESTS);
        CallHost {
            node,
            plugin,
            event,
            chat,
            running,
            held: Default::default(),
            share: share.into(),
            bodies: Default::default(),
        }
    }

    fn prepare(self: &Arc<Self>, kind: &str, input: &Payload) -> Result<Response<Payload>, RequestError> {
        let host = Arc::clone(self);
        Ok(match kind {
            "open" => {
                let body = input.bytes.clone().unwrap_or_default();
                self.supervise(fetch::open(host, parse(&input.json)?, body).boxed())
            }
            "read" => fetch::read(host, parse(&input.json)?).boxed(),
            _ => self.prepare_json(kind, &input.json)?.map_ok(Payload::from).boxed(),
        })
    }

    fn prepare_json(self: &Arc<Self>, kind: &str, input: &str) -> Result<Response, RequestError> {
        let host = Arc::clone(self);
        let work = match kind {
            // These must not wait for a permit, which other updates may hold while they wait for the lock.
            "lock" | "unlock" => return store::prepare(host, kind, parse(input)?),
            "locate" => return Ok(ready(locate::run(&host, &parse::<String>(input)?)).boxed()),
            "sleep" | "timeout" => return Ok(web::sleep(host, parse(input)?).boxed()),
            "chat" => {
                let chat = self.chat.clone().ok_or_else(|| RequestError::invalid("this call has no chat"))?;
                return Ok(chat.request(parse(input)?));
            }
            "close" => return Ok(ready(Ok(fetch::close(&host, parse(input)?))).boxed()),
            "commandReply" => {
                let reply = parse(input)?;
                async move { command_reply::send(&host.node, &host.plugin, reply).await }.boxed()
            }
            "api" => host.prepare_operation(parse(input)?)?,
            "fetch" => fetch::run(host, parse(input)?).boxed(),
            _ => store::prepare(host, kind, parse(input)?)?,
        };
        Ok(self.supervise(work))
    }

    /// Runs `work` with one of the call's permits, unless the plug-in has been stopped, and records how it fails.
    fn supervise<T: 'static>(self: &Arc<Self>, work: Response<T>) -> Response<T> {
        let host = Arc::clone(self);
        Box::pin(async move {
            let _running = host.running.acquire().await;
            if registry::installed(&host.node).find_active(host.plugin.head.id).is_none() {
                return Err(RequestError::new("unauthorized", "the plug-in was disabled or removed"));
            }
            work.await.inspect_err(|error| {
                if let Some(chat) = &host.chat {
                    let is_outage = ["unavailable", "outcome-unknown"].contains(&error.kind);
                    chat.has_met_outage.store(is_outage, Ordering::Relaxed);
                }
                if let Some(event) = &host.event {
                    event.is_refused.store(
                        ["not-found", "conflict", "forbidden", "invalid"].contains(&error.kind),
                        Ordering::Relaxed,
                    );
                }
            })
        })
    }

    fn prepare_operation(
        self: Arc<Self>,
        ApiRequest { method, mut input }: ApiRequest,
    ) -> Result<Response, RequestError> {
        let Api { catalog, find_sent, perform } = *self.node.state::<Api>();
        let operation = catalog().find(&method).map_err(RequestError::invalid)?;

        let mut automatic_key = None;
        if let Some(event) = &self.event {
            event.has_changes.fetch_or(!operation.scope.ends_with(":read"), Ordering::Relaxed);
            if operation.has_idempotency_key && !input.contains_key("idempotency_key") {
                let key = format!("{}/{}", event.id, event.sends.fetch_add(1, Ordering::Relaxed));
                input.insert("idempotency_key".to_owned(), key.as_str().into());
                automatic_key = Some(key);
            }
        }

        let Plugin { head, description, domains, .. } = &*self.plugin;
        let call = ApiCall {
            key_id: head.id,
            key_name: format!("{KEY_PREFIX}{}", head.name),
            scopes: description.scopes().to_vec(),
            withheld_scopes: description.withheld_scopes.clone(),
            domains: domains.clone(),
            operation: operation.id,
            input: input.into(),
        };

        Ok(Box::pin(async move {
            let permit = Arc::clone(&self.plugin.limits.operations).acquire_owned().await;
            // In a task, so that the deadline does not cancel a change between its commit and its notifications.
            let task = tokio::spawn(perform(Arc::clone(&self.node), call).inspect(move |_| drop(permit)));
            match task.await.unwrap_or_else(|_| {
                Err(RequestError::new("outcome-unknown", "the operation was interrupted"))
            }) {
                // An earlier attempt has sent another text, such as one with the time in it.
                Err(error) if error.kind == "idempotency-key-reused" && automatic_key.is_some() => {
                    find_sent(Arc::clone(&self.node), self.plugin.head.id, automatic_key.unwrap_or_default())
                        .await
                }
                result => result.map_err(|error| RequestError {
                    message: format!("{method}: {}", error.message),
                    ..error
                }),
            }
        }))
    }
}

impl Host for CallHost {
    fn request(self: Arc<Self>, kind: &str, input: &Payload) -> Response<Payload> {
        self.prepare(kind, input).unwrap_or_else(|error| ready(Err(error)).boxed())
    }

    fn release(&self) {
        self.share.lock().take();
    }
}
