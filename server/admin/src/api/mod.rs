//! The HTTP API: translates requests at `listen.api` to [operations](crate::operations).

mod admission;
mod ejabberd;
pub mod openapi;
mod plugin_routes;
mod responses;
mod routes;
mod syntax;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{ALLOW, HeaderValue};
use hyper::{Request, Response, StatusCode};
use tokio::time::timeout;
use tracing::{Instrument as _, info_span};

use althing_base::metrics::OperationMetrics;
use althing_engine::core::context::NodeContext;
use althing_net::web::{ApiAnswer, ApiHandler};

use crate::operations::{Caller, Error, ErrorKind, Method, Operations};
use admission::{Admitted, Cost};
use routes::{Found, Unrouted};

/// Maximum size of the body of a request, in bytes.
const MAX_BODY_BYTES: usize = 1 << 20;
/// For the 1 MiB of a plug-in's source, whose escapes in JSON take more.
const MAX_PLUGIN_BODY_BYTES: usize = 3 << 20;
/// The time in which the body must arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits for its operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Answers the requests below `/console`.
#[derive(Default)]
struct Console(OnceLock<Box<ConsoleHandler>>);

type ConsoleHandler = dyn Fn(Arc<NodeContext>, IpAddr, Request<Incoming>) -> ApiAnswer + Send + Sync;

/// Lets `handler` answer the requests below `/console`. The console is a crate above this one.
pub fn serve_console(
    node: &NodeContext,
    handler: impl Fn(Arc<NodeContext>, IpAddr, Request<Incoming>) -> ApiAnswer + Send + Sync + 'static,
) {
    node.state::<Console>().0.get_or_init(|| Box::new(handler));
}

/// Adds the runtime state of the API to a node.
pub(crate) fn add_state(context: &mut NodeContext) {
    context.add_state(admission::Keys::default());
    context.add_state(Console::default());
    context.add_state(ApiHandler(answer));
    context.add_state(althing_net::web::PluginHandler(plugin_routes::respond));
}

fn answer(node: Arc<NodeContext>, client: IpAddr, request: Request<Incoming>) -> ApiAnswer {
    if request.uri().path().split('/').nth(1) == Some("console")
        && let Some(console) = node.state::<Console>().0.get()
    {
        return console(Arc::clone(&node), client, request);
    }
    Box::pin(async move {
        if request.uri().path() == openapi::PATH && request.method() == hyper::Method::GET {
            return responses::json(StatusCode::OK, Bytes::from_static(openapi::text().as_bytes()));
        }
        if let Some(target) = ejabberd::Target::of(request.uri().path()) {
            return ejabberd::answer(&node, client, target, request).await;
        }
        match routes::find(request.method(), request.uri().path()) {
            Ok(found) => {
                let answered = answer_operation(&node, client, found, request).await;
                answered.unwrap_or_else(|error| responses::problem(&error))
            }
            Err(unrouted) => answer_unrouted(&node, unrouted),
        }
    })
}

fn answer_unrouted(node: &NodeContext, Unrouted { allowed }: Unrouted) -> Response<Bytes> {
    let allowed = allowed.join(", ");
    let error = match allowed.is_empty() {
        true => Error::not_found(format!("no operation has this path; {} lists them", openapi::PATH)),
        false => Error::new(ErrorKind::WrongMethod, format!("this path supports the methods {allowed}")),
    };
    node.metrics.operations.refuse(OperationMetrics::NO_OPERATION, error.kind.name());
    let mut response = responses::problem(&error);
    if let (ErrorKind::WrongMethod, Ok(allowed)) = (error.kind, HeaderValue::from_str(&allowed)) {
        response.headers_mut().insert(ALLOW, allowed);
    }
    response
}

async fn answer_operation(
    node: &Arc<NodeContext>,
    client: IpAddr,
    found: Found,
    request: Request<Incoming>,
) -> Result<Response<Bytes>, Error> {
    let (entry, (head, body)) = (found.route.entry, request.into_parts());
    let read = async {
        let key = admission::bearer(&head.headers)?;
        let admitted = admission::admit(node, client, key, Cost::of(&entry.spec)).await?;
        let limit = if entry.spec.name == "put_plugin" { MAX_PLUGIN_BODY_BYTES } else { MAX_BODY_BYTES };
        let input = found.input(head.uri.query(), &head.headers, &read_at_most(body, limit).await?)?;
        Ok((admitted, input))
    };
    let count = |error: &Error| node.metrics.operations.refuse(entry.spec.name, error.kind.name());
    let (admitted, input) = read.await.inspect_err(count)?;
    let work = move |operations: Arc<Operations>, caller: Caller| async move {
        (entry.perform)(&operations, &caller, input).await
    };
    let performed = perform(node, admitted, entry.spec.method != Method::Get, work).await?;
    let status = if performed.is_pending { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(responses::json(status, performed.json.into()))
}

/// Reads the body of a request.
///
/// # Errors
/// It is too large or too slow.
pub async fn read_body(body: Incoming) -> Result<Bytes, Error> {
    read_at_most(body, MAX_BODY_BYTES).await
}

async fn read_at_most(body: Incoming, limit: usize) -> Result<Bytes, Error> {
    let too_large = || Error::new(ErrorKind::TooLarge, format!("the request body exceeds {limit} bytes"));
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    match timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(Error::new(ErrorKind::Malformed, format!("the body cannot be read: {error}"))),
        Err(_) => {
            let detail = format!("the body must arrive within {} s", BODY_TIMEOUT.as_secs());
            Err(Error::new(ErrorKind::SlowRequest, detail))
        }
    }
}

/// Runs operations in a task of their own. So a client that goes away does not end a change between its commit and its
/// notifications, and does not get its permits back earlier.
async fn perform<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
    node: &NodeContext,
    Admitted { caller, permits }: Admitted,
    is_change: bool,
    work: impl FnOnce(Arc<Operations>, Caller) -> F,
) -> Result<T, Error> {
    let span = info_span!("request", by = %caller.name);
    let work = work(Operations::of(node)?, caller);
    let task = async move {
        let result = work.await;
        drop(permits);
        if let Err(error @ Error { kind: ErrorKind::Internal, .. }) = &result {
            tracing::error!(%error, "an API operation failed with an internal error");
        }
        result
    };
    let task = tokio::spawn(task.instrument(span));
    let kind = if is_change { ErrorKind::Unknown } else { ErrorKind::Unavailable };
    match timeout(OPERATION_TIMEOUT, task).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(Error::new(kind, "the operation was interrupted")),
        Err(_) => Err(Error::new(kind, format!("not done within {} s", OPERATION_TIMEOUT.as_secs()))),
    }
}
