//! The simulated clock and the stubbed `fetch` responses of a plug-in under `althing plugin test`.

mod idle;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Request, Response};
use parking_lot::Mutex;
use rquickjs::{Ctx, Function};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use althing_base::runtime::http_client::RequestBody;
use althing_engine::core::activity::Activity;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::background_writes;
use althing_proto::time::Timestamp;

pub(crate) use self::idle::Tracker;
use crate::api::RequestError;
use crate::duties::tick;
use crate::handler::Handler;
use crate::registry::{self, Plugins};
use crate::routes::header_fields;

/// How long a jump waits for the plug-in to become idle. One that polls the store in a loop never does.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a jump waits for the jobs that it has made due. One may be waiting for a later jump.
const JOB_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of requests to one stub.
const MAX_REQUESTS: usize = 1_000;

/// Evaluates to a function that shifts `Date` by the milliseconds that its argument returns.
pub(crate) const SHIFT_DATE: &str = "(offset) => {
  const [Real, real] = [Date, Date.now];
  Real.now = () => real() + offset();
  globalThis.Date = Real.prototype.constructor = new Proxy(Real, {
    construct: (_, values, target) => Reflect.construct(Real, values.length ? values : [Real.now()], target),
    apply: () => String(new Date()),
  });
}";

/// The surroundings of a plug-in under test. Other nodes have none.
#[derive(Default)]
pub struct Fixture {
    /// How far the plug-in's time is ahead.
    offset: watch::Sender<Duration>,
    stubs: Mutex<Vec<Stub>>,
    activity: Arc<Activity>,
}

/// The responses for the URLs with a prefix.
#[derive(Deserialize)]
pub struct Stub {
    prefix: String,
    /// They are used in turn, and the last one stays.
    responses: Vec<StubResponse>,
    #[serde(skip)]
    requests: Vec<Value>,
}

#[derive(Clone, Deserialize)]
struct StubResponse {
    status: u16,
    headers: BTreeMap<String, String>,
    delay: u64,
    /// Fails the request instead.
    error: Option<String>,
    stream: Vec<Piece>,
}

#[derive(Clone, Deserialize)]
#[serde(untagged)]
enum Piece {
    Text(String),
    Milliseconds(u64),
    Break { error: String },
}

impl Fixture {
    /// The fixture of a node. Create it before the plug-in is installed.
    pub fn create(node: &NodeContext) -> Arc<Self> {
        Arc::clone(node.state::<Plugins>().fixture.get_or_init(Arc::default))
    }

    pub(crate) fn of(node: &NodeContext) -> Option<&Arc<Self>> {
        node.state::<Plugins>().fixture.get()
    }

    /// Adds a stub, which takes precedence over earlier ones, and returns its number.
    pub fn add_stub(&self, stub: Stub) -> usize {
        let mut stubs = self.stubs.lock();
        stubs.push(stub);
        stubs.len() - 1
    }

    /// A request to a stub, by its position.
    pub fn request(&self, stub: usize, position: usize) -> Option<Value> {
        self.stubs.lock().get(stub)?.requests.get(position).cloned()
    }

    /// Waits until the plug-in is idle, moves its time forward, and runs each job that is then due once.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn advance(&self, node: &Arc<NodeContext>, time: Duration) -> anyhow::Result<()> {
        // A job's first interval must have begun.
        run_due_jobs(node).await?;
        let _is_idle = timeout(IDLE_TIMEOUT, self.until_idle(node)).await;
        self.offset.send_modify(|offset| *offset = offset.saturating_add(time));
        run_due_jobs(node).await
    }

    /// Lets messages reach their handlers, and handlers set their next timers.
    async fn until_idle(&self, node: &NodeContext) {
        // Twice, because the node and the plug-in pass work to each other.
        while !(0..2).all(|_| background_writes::poll(node) && self.activity.count() == 0) {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        }
    }

    /// Waits until real time and jumps add up to `time`, counted from this call.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + Sync + use<> {
        let began = Instant::now();
        let mut offset = self.offset.subscribe();
        let end = offset.borrow().saturating_add(time);
        async move {
            loop {
                let remaining = end.saturating_sub(*offset.borrow_and_update() + began.elapsed());
                if remaining.is_zero() || !matches!(timeout(remaining, offset.changed()).await, Ok(Ok(()))) {
                    return;
                }
            }
        }
    }

    pub(crate) fn shift_date(self: &Arc<Self>, ctx: &Ctx<'_>) -> rquickjs::Result<()> {
        let fixture = Arc::clone(self);
        let offset = move || (fixture.offset.borrow().as_secs_f64() * 1000.0).round();
        ctx.eval::<Function<'_>, _>(SHIFT_DATE)?.call((Function::new(ctx.clone(), offset)?,))
    }

    /// Whether requests go to the stubs instead of the network.
    pub(crate) fn has_stubs(&self) -> bool {
        !self.stubs.lock().is_empty()
    }

    /// Responds to a request of the plug-in.
    pub(crate) async fn respond(
        self: &Arc<Self>,
        request: Request<Bytes>,
    ) -> Result<Response<RequestBody>, RequestError> {
        let url = request.uri().to_string();
        let headers = header_fields(request.headers());
        let body = String::from_utf8_lossy(request.body());
        let request =
            json!({ "method": request.method().as_str(), "url": url, "headers": headers, "body": body });

        let failed = |error: &dyn std::fmt::Display| RequestError::new("network", format!("fetch: {error}"));
        let response = self.choose(&url, request).map_err(|error| failed(&error))?;
        self.sleep(Duration::from_millis(response.delay)).await;
        if let Some(error) = response.error {
            return Err(failed(&error));
        }

        let fixture = Arc::clone(self);
        let frames = stream::iter(response.stream).filter_map(move |piece| {
            let fixture = Arc::clone(&fixture);
            async move {
                match piece {
                    Piece::Text(text) => return Some(Ok(Frame::data(Bytes::from(text)))),
                    Piece::Break { error } => return Some(Err(io::Error::other(error))),
                    Piece::Milliseconds(time) => fixture.sleep(Duration::from_millis(time)).await,
                }
                None
            }
        });

        let head = Response::builder().status(response.status);
        let head = response.headers.iter().fold(head, |head, (name, value)| head.header(name, value));
        head.body(BodyExt::boxed(StreamBody::new(frames))).map_err(|error| failed(&error))
    }

    fn choose(&self, url: &str, request: Value) -> anyhow::Result<StubResponse> {
        let mut stubs = self.stubs.lock();
        let stub = stubs.iter_mut().rfind(|stub| url.starts_with(&stub.prefix));
        let stub = stub.with_context(|| format!("the test has no stub for {url}"))?;
        anyhow::ensure!(stub.requests.len() < MAX_REQUESTS, "a stub takes at most {MAX_REQUESTS} requests");
        let response = stub.responses.get(stub.requests.len()).or(stub.responses.last()).cloned();
        stub.requests.push(request);
        response.context("the stub has no response")
    }
}

async fn run_due_jobs(node: &Arc<NodeContext>) -> anyhow::Result<()> {
    let mut jobs = Vec::new();
    for plugin in registry::installed(node).active() {
        for (position, handler) in plugin.handlers() {
            let &Handler::Timer { seconds } = handler else { continue };
            let node = Arc::clone(node);
            let plugin = Arc::clone(plugin);
            jobs.push(tokio::spawn(async move {
                tick(&node, &plugin, position, Duration::from_secs(seconds)).await
            }));
        }
    }
    for result in timeout(JOB_TIMEOUT, join_all(jobs)).await.unwrap_or_default() {
        result??;
    }
    Ok(())
}

/// Counts work for a fixture, if there is one.
pub(crate) fn tracker(fixture: Option<&Arc<Fixture>>) -> Tracker {
    Tracker(fixture.map(|fixture| Arc::clone(&fixture.activity)))
}

/// The time as plug-ins see it.
pub(crate) fn now(node: &NodeContext) -> Timestamp {
    node.now().after(Fixture::of(node).map_or(Duration::ZERO, |fixture| *fixture.offset.borrow()))
}

/// Waits in the time of plug-ins.
pub(crate) async fn sleep(node: &NodeContext, time: Duration) {
    match Fixture::of(node) {
        Some(fixture) => fixture.sleep(time).await,
        None => tokio::time::sleep(time).await,
    }
}
