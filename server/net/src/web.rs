//! The HTTP server for clients, on a socket that is already accepted: HTTP/1.1, and HTTP/2 if TLS has negotiated it.
//!
//! The port for the operator (`listen.http`) is separate, and its pages must not be reachable here. A WebSocket gets the socket
//! back, so nothing of the HTTP server stays in memory while it is open.

mod accept_encoding;
pub mod chat;
pub mod host_meta;
pub mod portal;
mod progress;
pub mod proxy_hints;
pub mod request;
pub(crate) mod site;

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_LENGTH, ORIGIN};
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use althing_base::metrics::{Rejection, WebAnswer};
use althing_base::runtime::connections::{ByAddress, Connections};
use althing_base::runtime::web_body;
use althing_base::runtime::web_body::{CONNECTION_SEND_BYTES, SMALL_PIECE_BYTES, SendBudget, WebBody};
use althing_engine::core::context::NodeContext;
use althing_modules::invitations;
use althing_modules::mode::Modes;
use althing_upload as upload;

use super::socket::close;
use super::{bans, bosh, refusals};
use chat::ChatFiles;
use portal::{PortalHandler, Transport};
use progress::{Progress, Tracked, TrackedBody};
use proxy_hints::{ProxyHints, ProxyMisconfiguration};
use request::{Answer, Client};
use site::RequestedSite;
use site::path::{is_built_in, is_server_page};

/// Maximum size of a request head, in bytes.
const MAX_HEAD: u16 = 8 * 1024;

/// The same from a trusted proxy, where requests carry the cookies of other applications on the host, and single sign-on tokens.
const MAX_PROXIED_HEAD: u16 = 32 * 1024;

/// Maximum number of bytes that an HTTP/1.1 connection buffers in each direction.
const MAX_BUFFER: usize = 64 * 1024;

/// Maximum number of simultaneous requests on an HTTP/2 connection.
const MAX_STREAMS: u32 = 32;

/// Maximum number of bytes that an HTTP/2 connection has received and not processed.
const MAX_RECEIVED: u32 = 256 * 1024;

/// The state by which a node answers a request to the API, from a client with this address.
pub struct ApiHandler(pub fn(Arc<NodeContext>, IpAddr, Request<Incoming>) -> ApiAnswer);

/// As [`ApiHandler`], for the requests below `/plugins` on the web ports.
pub struct PluginHandler(pub fn(Arc<NodeContext>, IpAddr, Request<Incoming>) -> ApiAnswer);

/// The answer of an [`ApiHandler`].
pub type ApiAnswer = LocalBoxFuture<'static, Response<Bytes>>;

/// Counts the connections to the API. They do not take the place of clients, nor clients theirs.
#[derive(Default)]
pub(super) struct ApiConnections(pub(super) Arc<Connections>);

/// What the HTTP server has to know about an accepted connection.
pub(super) struct Accepted {
    pub(super) peer: IpAddr,
    /// Whether the peer is a trusted proxy.
    pub(super) proxied: bool,
    /// Whether the port is that of the API, which serves nothing else.
    pub(super) is_api: bool,
    /// Whether the socket has TLS.
    pub(super) is_tls: bool,
    /// Whether TLS has negotiated HTTP/2.
    pub(super) is_http2: bool,
    /// The time since the connection was accepted.
    pub(super) elapsed: Duration,
}

/// A WebSocket after its opening handshake.
pub(super) struct Upgraded {
    pub(super) client: Client,
    /// Whether this was the first request of the connection.
    pub(super) is_first: bool,
    /// Counts the connection for the client's address, if this is not the address of the socket.
    pub(super) by_address: Option<ByAddress>,
}

/// A socket on which a WebSocket follows.
pub(super) struct WebSocket<S> {
    pub(super) socket: S,
    /// Bytes that arrived after the request.
    pub(super) early: Vec<u8>,
    pub(super) upgraded: Upgraded,
}

/// Answers the requests on `socket`, and closes it unless a WebSocket follows.
///
/// # Errors
/// Errors of the socket and of HTTP.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin + 'static>(
    node: &Arc<NodeContext>,
    socket: S,
    accepted: Accepted,
) -> io::Result<Option<WebSocket<S>>> {
    let progress = Progress::new(accepted.elapsed);
    let tracked = TokioIo::new(Tracked { socket, progress: Rc::clone(&progress) });
    let is_http2 = accepted.is_http2;
    let max_head = if accepted.proxied { MAX_PROXIED_HEAD } else { MAX_HEAD };
    let exchange = Rc::new(Exchange {
        node: Arc::clone(node),
        accepted,
        progress,
        send_budget: SendBudget::new(CONNECTION_SEND_BYTES),
        bosh_budget: OnceCell::new(),
        is_first: Cell::new(true),
        upgraded: Cell::new(None),
    });
    let service = {
        let exchange = Rc::clone(&exchange);
        service_fn(move |request| Box::pin(Rc::clone(&exchange).respond(request)))
    };

    if is_http2 {
        let connection = http2::Builder::new(LocalExecutor)
            .max_header_list_size(MAX_HEAD.into())
            .max_concurrent_streams(MAX_STREAMS)
            .initial_stream_window_size(MAX_RECEIVED)
            .initial_connection_window_size(MAX_RECEIVED)
            // A stream takes the next piece of its body when less than this is left, so it holds hardly more than two.
            .max_send_buf_size(SMALL_PIECE_BYTES as usize)
            .serve_connection(tracked, service);
        let mut connection = pin!(connection);
        exchange
            .run(|cx, finish| {
                if finish {
                    connection.as_mut().graceful_shutdown();
                }
                connection.as_mut().poll(cx)
            })
            .await?;
        return Ok(None);
    }

    let mut connection = http1::Builder::new()
        .max_header_size(max_head.into())
        .max_buf_size(MAX_BUFFER)
        .serve_connection(tracked, service);
    let result = exchange
        .run(|cx, finish| {
            if finish {
                Pin::new(&mut connection).graceful_shutdown();
            }
            connection.poll_without_shutdown(cx)
        })
        .await;

    let parts = connection.into_parts();
    let mut socket = parts.io.into_inner().socket;
    match exchange.upgraded.take() {
        Some(upgraded) if result.is_ok() => {
            Ok(Some(WebSocket { socket, early: parts.read_buf.to_vec(), upgraded }))
        }
        _ => {
            // Also after an error, so that the client can read the answer to an invalid request.
            close(&mut socket).await?;
            result.map(|()| None)
        }
    }
}

/// What the requests of a connection share.
struct Exchange {
    node: Arc<NodeContext>,
    accepted: Accepted,
    progress: Rc<Progress>,
    send_budget: SendBudget,
    bosh_budget: OnceCell<SendBudget>,
    is_first: Cell<bool>,
    /// Set if the connection becomes a WebSocket.
    upgraded: Cell<Option<Upgraded>>,
}

impl Exchange {
    /// Polls a connection to its end. It ends earlier if there is no progress, or if the node stops and all requests are
    /// answered. `poll` also gets whether the connection should accept no further requests from now on.
    async fn run(
        &self,
        mut poll: impl FnMut(&mut Context<'_>, bool) -> Poll<hyper::Result<()>>,
    ) -> io::Result<()> {
        let mut stopping = self.node.stopping.subscribe();
        let mut finish = false;
        let mut is_finishing = false;

        loop {
            let deadline = self.progress.next_check(&self.node.config().limits, is_finishing);
            tokio::select! {
                biased;
                ended = poll_fn(|cx| poll(cx, std::mem::take(&mut finish))) => {
                    return ended.map_err(|error| {
                        if error.is_parse() {
                            self.node.metrics.web_answer(WebAnswer::Refused);
                        }
                        io::Error::other(error)
                    });
                }
                _ = stopping.wait_for(|stopping| *stopping), if !is_finishing => {
                    finish = true;
                    is_finishing = true;
                }
                () = sleep_until(deadline) => {
                    if self.progress.deadline(&self.node.config().limits, is_finishing) > Instant::now() {
                        continue;
                    }
                    if is_finishing || !self.progress.is_idle() {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    finish = true;
                    is_finishing = true;
                }
            }
        }
    }

    async fn respond(self: Rc<Self>, request: Request<Incoming>) -> Result<Response<TrackedBody>, !> {
        let open = self.progress.begin();
        let is_first = self.is_first.replace(false);
        let Accepted { peer, proxied, .. } = self.accepted;
        let client = request::client(&self.node.config(), request.headers(), peer, proxied);
        if proxied {
            self.progress.extend_for_proxy();
            if client.secured && !request.headers().contains_key(request::X_FORWARDED_FOR) {
                self.node.state::<ProxyHints>().report(ProxyMisconfiguration::NoAddress, peer);
            }
        }

        let is_head = request.method() == Method::HEAD;
        let site = RequestedSite::of(&self.node.config(), &request);
        let has_scripts = site.as_ref().is_some_and(|site| site.runs_scripts);
        let path = request.uri().path();

        let response = match path.split('/').nth(1) {
            // Cookies do not tell ports apart, so another port does not protect the console.
            Some("console") if self.accepted.is_api && has_scripts => {
                self.finish(Answer::not_on_this_host(), client)
            }
            _ if self.accepted.is_api => {
                let _held = self.progress.hold();
                let answer = self.node.state::<ApiHandler>().0;
                let request = Transport::attach(request, &self.accepted, client);
                answer(Arc::clone(&self.node), client.address, request).await.map(web_body::whole)
            }
            _ if bans::is_banned(&self.node, client.address) => {
                refusals::connection_rejected(&self.node, client.address, Rejection::Banned);
                self.finish(Answer::forbidden(), client)
            }
            _ if request::lacks_host(&request) => self.finish(Answer::bad_request(), client),
            _ if has_scripts && is_server_page(path) => self.finish(Answer::not_on_this_host(), client),
            Some("upload" | "file_share") => {
                upload::answer(&self.node, client.address, &self.send_budget, request).await
            }
            _ if request::is_for_bosh(request.uri().path()) => {
                Box::pin(self.answer_bosh(request, client)).await
            }
            Some("plugins") => {
                let _held = self.progress.hold();
                let answer = self.node.state::<PluginHandler>().0;
                answer(Arc::clone(&self.node), client.address, request).await.map(web_body::whole)
            }
            Some("account" | "sso") => Box::pin(self.answer_portal(request, client)).await,
            Some("invite") => {
                let response = Box::pin(invitations::answer(&self.node, client.address, request)).await;
                self.finish(Answer { kind: WebAnswer::Invitation, response }, client)
            }
            first => match site {
                Some(site) if !is_built_in(path) => Box::pin(self.answer_site(&site, &request, client)).await,
                _ if matches!(first, Some("" | "chat")) => self.answer_chat(&request, client),
                _ => self.finish(self.answer(&request, client, is_first), client),
            },
        };

        let response = if is_head { without_content(response) } else { response };
        Ok(response.map(|body| TrackedBody { body, _request: open }))
    }

    async fn answer_site(
        &self,
        site: &RequestedSite,
        request: &Request<Incoming>,
        client: Client,
    ) -> Response<WebBody> {
        let response = site.respond(&self.node, &self.send_budget, request).await;
        // Without a home page, the bare host keeps leading to the web chat.
        if request.uri().path() == "/" && response.status() == StatusCode::NOT_FOUND && !site.runs_scripts {
            return self.answer_chat(request, client);
        }
        response
    }

    fn answer_chat(&self, request: &Request<Incoming>, client: Client) -> Response<WebBody> {
        let files = self.node.state::<ChatFiles>();
        let Some(response) = files.respond(&self.node.config(), Modes::of(&self.node), request) else {
            return self.finish(Answer::not_found(), client);
        };
        self.count(WebAnswer::Chat, client);
        response.map(web_body::whole)
    }

    async fn answer_portal(&self, request: Request<Incoming>, client: Client) -> Response<WebBody> {
        let config = self.node.config();
        let is_enabled = config.web.chat || !config.sources.oidc.is_empty();
        let handler = if is_enabled { self.node.state::<PortalHandler>().0.get() } else { None };
        let Some(respond) = handler else {
            return self.finish(Answer::not_found(), client);
        };

        let _held = self.progress.hold();
        respond(Arc::clone(&self.node), client.address, Transport::attach(request, &self.accepted, client))
            .await
    }

    async fn answer_bosh(&self, request: Request<Incoming>, client: Client) -> Response<WebBody> {
        let client = Client { secured: client.secured || self.accepted.is_tls, ..client };
        if !client.secured && !self.node.config().auth.allow_plaintext {
            self.node.state::<ProxyHints>().report(ProxyMisconfiguration::BoshWithoutTls, self.accepted.peer);
        }
        let _held = self.progress.hold();
        let budget = self.bosh_budget.get_or_init(|| bosh::http::connection_budget(&self.node));
        let origin = request.headers().get(ORIGIN).cloned();
        let (kind, response) = bosh::http::answer(&self.node, client, budget, request).await;
        if matches!(kind, WebAnswer::Origin) {
            self.node.state::<ProxyHints>().report_origin(origin.as_ref(), client.address);
        }
        self.count(kind, client);
        response.map(web_body::whole)
    }

    /// Counts and logs an answer.
    fn count(&self, kind: WebAnswer, client: Client) {
        self.node.metrics.web_answer(kind);
        debug!(peer = %client.address, answer = kind.name(), "request answered");
    }

    fn finish(&self, answer: Answer, client: Client) -> Response<WebBody> {
        self.count(answer.kind, client);
        answer.response.map(web_body::whole)
    }

    /// Answers a request for a WebSocket or host-meta.
    fn answer(&self, request: &Request<Incoming>, client: Client, is_first: bool) -> Answer {
        let config = self.node.config();
        let answer = request::answer(&config, request);
        if matches!(answer.kind, WebAnswer::Origin) {
            self.node.state::<ProxyHints>().report_origin(request.headers().get(ORIGIN), client.address);
        }

        let Accepted { peer, proxied, is_tls, .. } = self.accepted;
        let is_local = chat::is_local(&config, request, peer);
        let client = Client { secured: client.secured || is_local, ..client };
        let may_log_in = client.secured || config.auth.allow_plaintext;
        if !is_tls
            && let Some(mistake) =
                ProxyMisconfiguration::of(request.headers(), answer.response.status(), proxied, may_log_in)
        {
            self.node.state::<ProxyHints>().report(mistake, peer);
        }

        if answer.response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return answer;
        }

        let mut by_address = None;
        if client.address != self.accepted.peer {
            match self.node.connections.admit_address(client.address, config.limits.connections_per_ip) {
                Ok(permit) => by_address = Some(permit),
                Err(rejection) => {
                    refusals::connection_rejected(&self.node, client.address, rejection);
                    return Answer::busy();
                }
            }
        }
        self.upgraded.set(Some(Upgraded { client, is_first, by_address }));
        answer
    }
}

/// The answer to `HEAD`: the fields of that to `GET`, and no content (RFC 9110 §9.3.2). hyper removes it only in HTTP/1.1.
fn without_content(mut response: Response<WebBody>) -> Response<WebBody> {
    let content = std::mem::replace(response.body_mut(), web_body::whole(""));
    if let Some(length) = content.size_hint().exact().filter(|length| *length > 0) {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(length.into());
    }
    response
}

/// Runs the requests of an HTTP/2 connection on its own thread.
#[derive(Clone, Copy)]
struct LocalExecutor;

impl<F: Future<Output = ()> + 'static> Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        actix_rt::spawn(future);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use althing_base::config::Config;

    use super::*;

    fn exchange() -> Exchange {
        let node = Arc::new(crate::testing::context());
        let mut config = Config::clone(&node.config());
        (config.limits.login_timeout_s, config.limits.outbox_stall_s) = (1, 2);
        node.set_config(Arc::new(config));
        let accepted = Accepted {
            peer: [192, 0, 2, 7].into(),
            proxied: false,
            is_tls: false,
            is_http2: false,
            is_api: false,
            elapsed: Duration::ZERO,
        };
        let progress = Progress::new(Duration::ZERO);
        let send_budget = SendBudget::new(CONNECTION_SEND_BYTES);
        Exchange {
            node,
            accepted,
            progress,
            send_budget,
            bosh_budget: OnceCell::new(),
            is_first: Cell::new(true),
            upgraded: Cell::new(None),
        }
    }

    /// A connection that ends when it is asked to.
    fn poll(_: &mut Context<'_>, finish: bool) -> Poll<hyper::Result<()>> {
        if finish { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    #[tokio::test]
    async fn a_transfer_without_progress_ends() {
        let exchange = exchange();
        let began = Instant::now();
        let request = exchange.progress.begin();
        assert_eq!(exchange.run(poll).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(began.elapsed() >= Duration::from_secs(2));
        drop(request);
    }

    #[tokio::test]
    async fn an_idle_connection_ends_in_order() {
        let exchange = exchange();
        let began = Instant::now();
        exchange.run(poll).await.unwrap();
        assert!(began.elapsed() >= Duration::from_secs(1));
        exchange.node.stopping.send_replace(true);
        let began = Instant::now();
        exchange.run(poll).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(1));
    }

    /// A stopping node waits for answers that are not complete.
    #[tokio::test]
    async fn the_end_of_the_node_cuts_no_transfer() {
        let exchange = exchange();
        exchange.node.stopping.send_replace(true);
        let request = Cell::new(Some(exchange.progress.begin()));
        let answering = async {
            sleep(Duration::from_millis(1_500)).await;
            request.take();
        };
        let connection = exchange.run(|_, _| match request.replace(None) {
            None => Poll::Ready(Ok(())),
            open => {
                request.set(open);
                Poll::Pending
            }
        });
        let (ended, ()) = tokio::join!(connection, answering);
        ended.unwrap();
    }
}
