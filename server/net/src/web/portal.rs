//! Passes requests for `/account` and `/sso` to the crate that has these pages, and determines their public URLs.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use futures_util::future::LocalBoxFuture;
use hyper::body::Incoming;
use hyper::{Request, Response};

use althing_base::config::{Config, url_host};
use althing_base::runtime::web_body::WebBody;
use althing_base::tls::a_label;
use althing_engine::core::context::NodeContext;

use super::request::{Client, host_of, is_same_host, requested_domain, requested_host};
use super::{Accepted, chat};

type Handler = dyn Fn(Arc<NodeContext>, IpAddr, Request<Incoming>) -> LocalBoxFuture<'static, Response<WebBody>>
    + Send
    + Sync;

/// The node state that responds to these requests. It stays empty in a program without the console.
#[derive(Default)]
pub struct PortalHandler(pub OnceLock<Box<Handler>>);

/// How a request has travelled from the browser. It is an extension of the requests for these pages and the console.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// With TLS, to this node or to a trusted proxy.
    Tls,
    /// Without TLS, within one machine.
    Loopback,
    /// Readable on the network, as far as the node knows.
    Exposed,
}

impl Transport {
    pub(super) fn attach(
        mut request: Request<Incoming>,
        accepted: &Accepted,
        client: Client,
    ) -> Request<Incoming> {
        // The API port of a container is published on the host's loopback address, and its peer is then a gateway.
        let is_near = accepted.peer.is_loopback() || accepted.is_api;
        let transport = if accepted.is_tls || client.secured {
            Transport::Tls
        } else if is_near && chat::has_local_headers(&request) {
            Transport::Loopback
        } else {
            Transport::Exposed
        };
        request.extensions_mut().insert(transport);
        request
    }
}

/// The served domain that a request names in the parameter `domain` or as its host; otherwise the first one.
pub fn domain_of<'a, B>(config: &'a Config, request: &Request<B>) -> Option<&'a str> {
    let mut query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let named = query.find(|(name, _)| name == "domain").map(|(_, value)| value);
    requested_domain(config, named.as_deref().unwrap_or_else(|| requested_host(request)))
}

/// The origins at which the users of `domain` log in. Empty if none is configured: the request's own origin then applies.
pub fn public_origins(config: &Config, domain: &str) -> Vec<String> {
    let pages = config.invitations.url.as_deref().map(|url| url.trim_end_matches('/').to_owned());
    // Not normalized: identity providers compare the redirect URI with the registered one as text.
    let socket =
        config.web.websocket_url.as_deref().and_then(|url| url.strip_prefix("wss://")?.split('/').next());
    // Both keys apply to the whole server, but each of several domains has the web chat under its own name.
    let has_own = config.xmpp.domains.len() > 1 && (pages.is_some() || socket.is_some());
    let own = a_label(domain);
    let mut origins = Vec::from_iter(pages);
    for authority in socket.into_iter().chain(has_own.then_some(&*own)) {
        if !origins.iter().any(|origin| has_host(origin, authority)) {
            origins.push(format!("https://{authority}"));
        }
    }
    origins
}

/// Whether `origin` has the host of `authority`. Ports are ignored, as they are by cookies and some proxies.
pub fn has_host(origin: &str, authority: &str) -> bool {
    url_host(origin).is_some_and(|own| is_same_host(host_of(authority), &own))
}
