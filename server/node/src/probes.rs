//! `/metrics`, `/startupz`, `/livez` and `/readyz` over plain HTTP.
//!
//! The server has its own thread, so it answers probes even if the sessions are busy.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prometheus::{Registry, TextEncoder};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, error, warn};

use althing_base::config::Config;
use althing_cluster::descriptors;
use althing_services::health::{Check, Health};

/// Maximum size of a request head, in bytes.
const MAX_HEAD: usize = 128 * 1024;

/// Delay after a failed accept. If the file descriptors have run out, retrying at once does not help.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Prometheus' text exposition format.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const METRICS_ARE_LOCAL: &str =
    "metrics are served only on 127.0.0.1: to scrape them from another machine, set listen.http\n";

/// The running server. Dropping this ends it too.
#[derive(Debug)]
pub struct ProbeServer {
    stop: oneshot::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

impl ProbeServer {
    /// Returns when the listener and all connections are closed.
    pub async fn stop(self) {
        drop(self.stop);
        // Nothing is sent: the thread drops the sender when it ends.
        let _ = self.stopped.await;
    }
}

/// What a connection may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    /// Metrics, and the reasons for a failed probe.
    Everything,
    /// Only whether a probe passes, which load balancers need.
    BareProbes,
}

/// The state that all connections share.
struct Service {
    registry: Registry,
    health: Arc<Health>,
    /// For connections to any other address than 127.0.0.1.
    network_access: Access,
    request_timeout: Duration,
    keep_alive: Duration,
}

/// Starts a thread that serves one node's metrics and health on `listener`.
///
/// # Errors
///
/// The listener cannot be used, or the thread cannot be started.
pub fn serve(
    listener: std::net::TcpListener,
    config: &Config,
    registry: Registry,
    health: Arc<Health>,
) -> std::io::Result<ProbeServer> {
    let bounds = &config.http;
    let network_access =
        if config.has_chosen_metrics_address() { Access::Everything } else { Access::BareProbes };
    let service = Arc::new(Service {
        registry,
        health,
        network_access,
        request_timeout: Duration::from_secs(bounds.request_timeout_s),
        keep_alive: Duration::from_secs(bounds.keep_alive_s),
    });
    // Probes must not use up the file descriptors that the store needs.
    let max_connections = bounds.connections.min(descriptors::reserve(descriptors::limit()) / 2).max(1);
    listener.set_nonblocking(true)?;

    let (stop, stopping) = oneshot::channel();
    let (running, stopped) = oneshot::channel();
    let (report_start, start) = std::sync::mpsc::channel();
    // The runtime is created and dropped on its thread: tokio refuses to drop it inside another one.
    std::thread::Builder::new().name("probes".to_owned()).spawn(move || {
        let _running = running;
        let served = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
            runtime.block_on(async {
                let listener = TcpListener::from_std(listener)?;
                let _ = report_start.send(Ok(()));
                tokio::select! {
                    () = accept(listener, service, max_connections) => Ok(()),
                    _ = stopping => Ok(()),
                }
            })
        });
        let _ = report_start.send(served);
    })?;

    start.recv().map_err(std::io::Error::other)??;
    Ok(ProbeServer { stop, stopped })
}

async fn accept(listener: TcpListener, service: Arc<Service>, max_connections: usize) {
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        if open.len() >= max_connections {
            open.join_next().await;
        }
        match listener.accept().await {
            Ok((tcp, _)) => drop(open.spawn(Arc::clone(&service).serve(tcp))),
            Err(error) => {
                warn!(
                    %error,
                    "cannot accept connections on listen.http, so probes and metrics may fail; retrying"
                );
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

impl Service {
    /// Answers requests until the client closes the connection, or the next request is late.
    async fn serve(self: Arc<Self>, tcp: TcpStream) {
        let is_local = tcp.local_addr().is_ok_and(|address| address.ip() == Ipv4Addr::LOCALHOST);
        let access = if is_local { Access::Everything } else { self.network_access };

        let deadline = Mutex::new(Instant::now() + self.request_timeout);
        let answer = service_fn(|request| {
            *deadline.lock() = Instant::now() + self.keep_alive;
            std::future::ready(Ok::<_, !>(self.answer(&request, access)))
        });
        let mut connection = std::pin::pin!(
            http1::Builder::new()
                .half_close(true)
                .max_buf_size(MAX_HEAD)
                .serve_connection(TokioIo::new(tcp), answer)
        );
        loop {
            // A request can move the deadline in both directions, so no wait is longer than the shorter timeout.
            let now = Instant::now();
            let until = (*deadline.lock()).min(now + self.keep_alive);
            if until <= now {
                return;
            }
            match timeout_at(until, &mut connection).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => return debug!(%error, "a connection to listen.http has failed"),
                Err(_) => {}
            }
        }
    }

    fn answer<B>(&self, request: &Request<B>, access: Access) -> Response<Full<Bytes>> {
        let uri = request.uri();
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        match uri.path() {
            "/metrics" if access == Access::BareProbes => {
                response(StatusCode::FORBIDDEN, "text/plain", METRICS_ARE_LOCAL.to_owned())
            }
            "/metrics" if is_read => self.metrics(),
            "/startupz" if is_read => report(uri, access, &self.health.startup()),
            "/livez" if is_read => report(uri, access, &self.health.liveness()),
            "/readyz" if is_read => report(uri, access, &self.health.readiness()),
            // RFC 9110 §15.5.6
            "/metrics" | "/startupz" | "/livez" | "/readyz" => {
                let mut refusal = response(StatusCode::METHOD_NOT_ALLOWED, "text/plain", String::new());
                refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
                refusal
            }
            _ => response(StatusCode::NOT_FOUND, "text/plain", String::new()),
        }
    }

    fn metrics(&self) -> Response<Full<Bytes>> {
        match TextEncoder::new().encode_to_string(&self.registry.gather()) {
            Ok(text) => response(StatusCode::OK, METRICS_TYPE, text),
            Err(error) => {
                error!(%error, "cannot encode the metrics: the scrape fails");
                response(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", String::new())
            }
        }
    }
}

/// Returns 200 if all checks have passed, otherwise 503. With `?verbose`, the answer has all checks, otherwise only failed ones.
fn report(uri: &Uri, access: Access, checks: &[Check]) -> Response<Full<Bytes>> {
    let ok = checks.iter().all(|check| check.ok);
    let status = if ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    if access == Access::BareProbes {
        return response(status, "text/plain", if ok { "ok\n" } else { "failed\n" }.to_owned());
    }

    let mut parameters = uri.query().unwrap_or_default().split('&');
    if parameters.any(|part| part == "verbose" || part.starts_with("verbose=")) {
        return response(status, "application/json", json!({ "ok": ok, "checks": checks }).to_string());
    }
    if ok {
        return response(status, "text/plain", "ok\n".to_owned());
    }
    let failed = checks.iter().filter(|check| !check.ok);
    response(status, "text/plain", failed.map(|check| format!("{}: {}\n", check.name, check.why)).collect())
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use althing_base::config::Http;
    use althing_base::metrics::NodeMetrics;
    use althing_proto::time::Timestamp;

    use super::*;
    use althing_admin::control::probe::get;

    /// Serves on a free port, requests each path in turn, and returns the status and the body of each answer.
    fn ask(prepare: impl Fn(&Health), paths: &[&str]) -> Vec<(u16, String)> {
        actix_rt::System::new().block_on(async {
            let registry = Registry::new();
            NodeMetrics::register(&registry, "node-0").unwrap();
            let health = Health::new(|| Timestamp::from_millis(1));
            prepare(&health);
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let server = serve(listener, &Config::default(), registry, health).unwrap();
            let mut answers = Vec::new();
            for path in paths {
                answers.push(get(address, path, Duration::from_secs(10)).await.unwrap());
            }
            server.stop().await;
            assert!(TcpStream::connect(address).await.is_err());
            answers
        })
    }

    #[tokio::test]
    async fn silent_connections_keep_a_probe_waiting_only_until_their_timeout() {
        let http = Http { connections: 2, request_timeout_s: 1, keep_alive_s: 2 };
        let config = Config { http, ..Config::default() };
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let health = Health::new(|| Timestamp::from_millis(1));
        let _server = serve(listener, &config, Registry::new(), health).unwrap();
        let began = Instant::now();
        let mut idle = TcpStream::connect(address).await.unwrap();
        idle.write_all(&b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n".repeat(2)).await.unwrap();
        let _silent = TcpStream::connect(address).await.unwrap();

        assert_eq!(get(address, "/livez", Duration::from_secs(60)).await.unwrap().0, 200);
        assert!(began.elapsed() >= Duration::from_secs(1));
        let mut answers = String::new();
        idle.read_to_string(&mut answers).await.unwrap();
        assert!(began.elapsed() >= Duration::from_secs(2));
        assert_eq!(answers.matches("200 OK").count(), 2);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn by_default_other_addresses_learn_only_whether_a_probe_passes() {
        let listener = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
        let address = listener.local_addr().unwrap();
        let health = Health::new(|| Timestamp::from_millis(1));
        let _server = serve(listener, &Config::default(), Registry::new(), health).unwrap();
        let get = async |path| get(address, path, Duration::from_secs(10)).await.unwrap();

        assert_eq!(get("/livez").await, (200, "ok\n".to_owned()));
        assert_eq!(get("/readyz").await, (503, "failed\n".to_owned()));
        assert_eq!(get("/readyz?verbose").await, (503, "failed\n".to_owned()));
        assert_eq!(get("/metrics").await, (403, METRICS_ARE_LOCAL.to_owned()));
    }

    #[test]
    fn a_starting_node_is_alive_but_not_ready() {
        let answers = ask(|_| (), &["/livez", "/startupz", "/readyz?verbose", "/other"]);
        let status: Vec<u16> = answers.iter().map(|(status, _)| *status).collect();
        assert_eq!(status, [200, 503, 503, 404]);
        assert_eq!(answers[0].1, "ok\n");
        let body: serde_json::Value = serde_json::from_str(&answers[2].1).unwrap();
        assert_eq!(body["ok"], false);
        assert_eq!(body["checks"][0]["name"], "started");
    }

    #[test]
    fn a_node_that_waits_for_its_cluster_says_for_what() {
        let prepare = |health: &Health| {
            health.set_started();
            health.set_listening(true);
            health.add_condition("cluster", || Err("waits for dev-1, which cannot be reached".to_owned()));
        };
        let answers = ask(prepare, &["/readyz?verbose", "/readyz", "/livez"]);
        let status: Vec<u16> = answers.iter().map(|(status, _)| *status).collect();
        assert_eq!(status, [503, 503, 200]);
        let body: serde_json::Value = serde_json::from_str(&answers[0].1).unwrap();
        let check = body["checks"].as_array().unwrap().iter().find(|check| check["name"] == "cluster");
        assert_eq!(check.unwrap()["why"], "waits for dev-1, which cannot be reached");
        assert_eq!(answers[1].1, "cluster: waits for dev-1, which cannot be reached\n");
    }

    #[test]
    fn a_started_node_is_ready_and_shows_its_metrics() {
        let prepare = |health: &Health| {
            health.set_started();
            health.set_listening(true);
        };
        let answers = ask(prepare, &["/startupz", "/readyz", "/metrics"]);
        assert!(answers.iter().all(|(status, _)| *status == 200));
        assert!(answers[2].1.contains("\nalthing_sessions 0\n"));
        assert!(answers[2].1.contains("althing_stanzas_total{direction=\"in\",kind=\"iq\"} 0"));
    }
}
