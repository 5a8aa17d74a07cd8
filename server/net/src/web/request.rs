//! PURE. Determines the answer to an HTTP request: the opening handshake of a WebSocket (RFC 6455 §4.2, RFC 7395 §3.1),
//! host-meta, or an error.

use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Version};
use ring::digest;

use althing_base::config::{Config, url_host};
use althing_base::metrics::WebAnswer;
use althing_base::tls::a_label;

use super::host_meta;

/// The path for WebSockets.
pub(crate) const WEBSOCKET_PATH: &str = "/xmpp-websocket";
/// The paths for WebSockets in clients that were set up for ejabberd.
const OTHER_WEBSOCKET_PATHS: [&str; 3] = ["/ws", "/websocket", "/xmpp"];
/// The path for BOSH.
pub(crate) const BOSH_PATH: &str = "/http-bind";
/// The path for BOSH in clients that were set up for ejabberd.
const OTHER_BOSH_PATH: &str = "/bosh";
pub(super) const HOST_META: &str = "/.well-known/host-meta";
pub(super) const HOST_META_JSON: &str = "/.well-known/host-meta.json";

/// The field in which proxies report the client's address.
pub(super) const X_FORWARDED_FOR: &str = "x-forwarded-for";

/// Maximum number of header fields in a request.
const MAX_FIELDS: usize = 64;

/// RFC 6455 §1.3.
const ACCEPT_KEY: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The answer to a request.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) kind: WebAnswer,
    pub(crate) response: Response<String>,
}

/// The client that has sent a request. A trusted proxy can report another one than that of the socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Client {
    /// The client's address.
    pub address: IpAddr,
    /// Whether a trusted proxy reports that it has received the request over TLS, or the request is for a local web chat.
    pub secured: bool,
}

impl Answer {
    pub(crate) fn busy() -> Answer {
        refusal(WebAnswer::Refused, StatusCode::SERVICE_UNAVAILABLE, &[])
    }

    pub(crate) fn bad_request() -> Answer {
        refusal(WebAnswer::Refused, StatusCode::BAD_REQUEST, &[])
    }

    pub(crate) fn forbidden() -> Answer {
        refusal(WebAnswer::Refused, StatusCode::FORBIDDEN, &[])
    }

    pub(crate) fn not_found() -> Answer {
        refusal(WebAnswer::Refused, StatusCode::NOT_FOUND, &[])
    }

    /// The answer for one of the server's pages on the host of a site with scripts.
    pub(crate) fn not_on_this_host() -> Answer {
        let text =
            "this page is not served on the host of a site with scripts: use the server's own address\n";
        reply(WebAnswer::Refused, StatusCode::NOT_FOUND, &[], "text/plain", text.to_owned())
    }
}

/// Whether a request has no `Host` or several, although it needs one (RFC 9112 §3.2). In HTTP/2, the host is part of the URI
/// (RFC 9113 §8.3.1).
pub(crate) fn lacks_host<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_11 && Fields(request.headers()).one(&header::HOST).is_none()
}

/// Returns the answer to a request. Status 101 opens a WebSocket.
pub(crate) fn answer<B>(config: &Config, request: &Request<B>) -> Answer {
    if request.headers().len() > MAX_FIELDS {
        return refusal(WebAnswer::Refused, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, &[]);
    }
    match request.uri().path() {
        path if is_for_websocket(path) && request.version() >= Version::HTTP_11 => {
            websocket(config, request).map_or_else(|refused| refused, accept)
        }
        path @ (HOST_META | HOST_META_JSON) => {
            host_meta(config, request.method(), path, requested_host(request))
        }
        _ => Answer::not_found(),
    }
}

/// The host that a request names, without the port.
pub(crate) fn requested_host<B>(request: &Request<B>) -> &str {
    let host = Fields(request.headers()).one(&header::HOST);
    host_of(request.uri().authority().map_or(host.unwrap_or_default(), |authority| authority.as_str()))
}

/// The served domain that is named `host`, or else the first one.
pub(crate) fn requested_domain<'a>(config: &'a Config, host: &str) -> Option<&'a str> {
    let domains = &config.xmpp.domains;
    domains.iter().find(|domain| is_same_host(domain, host)).or(domains.first()).map(String::as_str)
}

/// Determines the client of a request from `peer`, which is a trusted proxy if `proxied` is true.
pub(crate) fn client(config: &Config, headers: &HeaderMap, peer: IpAddr, proxied: bool) -> Client {
    if proxied { Fields(headers).forwarded(config, peer) } else { Client { address: peer, secured: false } }
}

/// Header fields of a request.
struct Fields<'a>(&'a HeaderMap);

impl<'a> Fields<'a> {
    fn all(&self, name: &HeaderName) -> impl DoubleEndedIterator<Item = &'a str> + use<'a> {
        let values = self.0.get_all(name).iter();
        values.filter_map(|value| std::str::from_utf8(value.as_bytes()).ok()).map(str::trim)
    }

    /// The value of a field that may occur only once.
    fn one(&self, name: &HeaderName) -> Option<&'a str> {
        let mut values = self.all(name);
        let first = values.next();
        if values.next().is_some() { None } else { first }
    }

    /// Whether a comma-separated list contains `word`.
    fn lists(&self, name: &HeaderName, word: &str) -> bool {
        self.all(name).flat_map(|value| value.split(',')).any(|found| found.trim().eq_ignore_ascii_case(word))
    }

    /// The client, as the proxies report it: the last address that is not a trusted proxy, and whether the first proxy has
    /// received the request over TLS.
    fn forwarded(&self, config: &Config, peer: IpAddr) -> Client {
        let mut address = peer;
        // A proxy may append to the client's own line, which need not be text.
        let lines = self.0.get_all(X_FORWARDED_FOR).iter().rev();
        for entry in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            // A trusted proxy writes only valid addresses, so the rest cannot be trusted.
            let Some(reported) = forwarded_address(entry) else { break };
            address = reported;
            if !config.web.trusts(address) {
                break;
            }
        }
        Client { address, secured: self.reports_tls() }
    }

    /// Whether the proxies report a scheme, and only schemes with TLS. Traefik reports a WebSocket as `wss`.
    fn reports_tls(&self) -> bool {
        let name = HeaderName::from_static("x-forwarded-proto");
        // A proxy that sets only this field passes the client's own `Forwarded` through, so this one takes precedence.
        let schemes: Vec<&str> = if self.0.contains_key(&name) {
            self.all(&name).flat_map(|value| value.split(',')).collect()
        } else {
            self.forwarded_schemes().collect()
        };
        let has_tls =
            |scheme: &&str| ["https", "wss"].iter().any(|it| scheme.trim().eq_ignore_ascii_case(it));
        !schemes.is_empty() && schemes.iter().all(has_tls)
    }

    /// The `proto` of the last element of `Forwarded` (RFC 7239 §5.4). Earlier elements can come from the client.
    fn forwarded_schemes(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let last = self.all(&header::FORWARDED).next_back().and_then(|value| value.rsplit(',').next());
        let pairs = last.unwrap_or_default().split(';').filter_map(|pair| pair.trim().split_once('='));
        pairs.filter(|(name, _)| name.eq_ignore_ascii_case("proto")).map(|(_, value)| value.trim_matches('"'))
    }
}

/// The address in an entry of `X-Forwarded-For`. Azure Application Gateway and IIS add the port, and a proxy with a dual-stack
/// socket reports IPv4 clients as `::ffff:192.0.2.1`.
fn forwarded_address(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let bare = text.strip_circumfix('[', ']').unwrap_or(text);
    let address = bare.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
    Some(address.ok()?.to_canonical())
}

/// Checks an opening handshake and returns its key.
fn websocket<'a, B>(config: &Config, request: &'a Request<B>) -> Result<&'a str, Answer> {
    let refuse = |status, more: &[_]| Err(refusal(WebAnswer::Refused, status, more));
    let fields = Fields(request.headers());
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return refuse(StatusCode::METHOD_NOT_ALLOWED, &[(header::ALLOW, "GET, HEAD")]);
    }

    // RFC 9110 §7.8: `Connection` names the field.
    let upgrade = (header::UPGRADE, "websocket");
    let connection = (header::CONNECTION, "upgrade");
    // HTTP/2 has no upgrades (RFC 9113 §8.6), and only `GET` opens a WebSocket (RFC 6455 §4.2.1).
    if request.version() != Version::HTTP_11
        || request.method() != Method::GET
        || !fields.lists(&header::UPGRADE, "websocket")
        || !fields.lists(&header::CONNECTION, "upgrade")
    {
        return refuse(StatusCode::UPGRADE_REQUIRED, &[upgrade, connection]);
    }
    // RFC 6455 §4.4
    if fields.one(&header::SEC_WEBSOCKET_VERSION) != Some("13") {
        return refuse(
            StatusCode::UPGRADE_REQUIRED,
            &[upgrade, connection, (header::SEC_WEBSOCKET_VERSION, "13")],
        );
    }

    let key = fields.one(&header::SEC_WEBSOCKET_KEY);
    // RFC 6455 §4.2.1 requires 16 bytes in base64, but some clients send other keys, and the answer only needs the text.
    let Some(key) = key.filter(|key| !key.is_empty()) else {
        return refuse(StatusCode::BAD_REQUEST, &[]);
    };
    // RFC 7395 §3.1
    if !fields.lists(&header::SEC_WEBSOCKET_PROTOCOL, "xmpp") {
        return refuse(StatusCode::BAD_REQUEST, &[(header::SEC_WEBSOCKET_PROTOCOL, "xmpp")]);
    }

    if !has_allowed_origin(config, request.headers()) {
        return Err(refusal(WebAnswer::Origin, StatusCode::FORBIDDEN, &[]));
    }
    Ok(key)
}

pub(super) fn is_for_websocket(path: &str) -> bool {
    let path = path.trim_suffix('/');
    path == WEBSOCKET_PATH || OTHER_WEBSOCKET_PATHS.contains(&path)
}

/// Whether a path is the one for BOSH. Many settings of clients have a slash at its end.
pub(crate) fn is_for_bosh(path: &str) -> bool {
    [BOSH_PATH, OTHER_BOSH_PATH].contains(&path.trim_suffix('/'))
}

/// Whether a request comes from no web page, or from one that may open a stream.
pub(crate) fn has_allowed_origin(config: &Config, headers: &HeaderMap) -> bool {
    !headers.contains_key(header::ORIGIN)
        || Fields(headers).one(&header::ORIGIN).is_some_and(|origin| {
            config.web.allowed_origins.iter().any(|allowed| allowed == "*") || is_named_origin(config, origin)
        })
}

/// Whether the configuration allows this origin by name, and not just by `*` (RFC 6455 §10.2). The host of the request does not
/// count: an attacker can make a browser connect to this server under another name.
pub(crate) fn is_named_origin(config: &Config, origin: &str) -> bool {
    let web = &config.web;
    if web.allowed_origins.iter().any(|allowed| allowed.eq_ignore_ascii_case(origin)) {
        return true;
    }
    let Some(host) = url_host(origin) else { return false };
    if config.xmpp.domains.iter().any(|domain| is_same_host(domain, &host))
        || config.site(&host).is_some_and(|site| site.scripts)
    {
        return true;
    }

    // An invitation continues in the web chat on its own host.
    let invitations = if web.chat { config.invitations.url.as_ref() } else { None };
    let urls = web.websocket_url.iter().chain(&web.bosh_url).chain(invitations);
    urls.filter_map(|url| url_host(url)).any(|own| own == host)
}

/// Whether two names mean the same host. For an internationalised domain, browsers use A-labels (RFC 5890 §2.3.2.1), and XMPP
/// uses U-labels.
pub(crate) fn is_same_host(own: &str, host: &str) -> bool {
    own.eq_ignore_ascii_case(host) || (!own.is_ascii() && a_label(own).eq_ignore_ascii_case(host))
}

/// The host in `host:port`. An IPv6 address keeps its brackets.
pub(super) fn host_of(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

fn accept(key: &str) -> Answer {
    let mut hash = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
    hash.update(key.as_bytes());
    hash.update(ACCEPT_KEY);
    let mut response = Response::new(String::new());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("xmpp"));
    // Base64 is always a valid value.
    if let Ok(accept) = HeaderValue::try_from(STANDARD.encode(hash.finish())) {
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    }
    Answer { kind: WebAnswer::WebSocket, response }
}

/// XEP-0156 §3: everyone may read this, including scripts of any web page.
fn host_meta(config: &Config, method: &Method, path: &str, host: &str) -> Answer {
    let cors = (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
    let allow = (header::ALLOW, "GET, HEAD, OPTIONS");
    if method == Method::OPTIONS {
        let methods = (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD");
        let fields = [cors, methods, (header::ACCESS_CONTROL_ALLOW_HEADERS, "*"), allow];
        return reply(WebAnswer::HostMeta, StatusCode::NO_CONTENT, &fields, "", String::new());
    }
    if method != Method::GET && method != Method::HEAD {
        return refusal(WebAnswer::Refused, StatusCode::METHOD_NOT_ALLOWED, &[allow]);
    }
    let links = host_meta::links(config, host);
    if links.is_empty() {
        return refusal(WebAnswer::Refused, StatusCode::NOT_FOUND, &[cors]);
    }
    let (kind, body) = match path {
        HOST_META_JSON => ("application/json", host_meta::jrd(&links)),
        _ => ("application/xrd+xml; charset=utf-8", host_meta::xrd(&links)),
    };
    reply(WebAnswer::HostMeta, StatusCode::OK, &[cors], kind, body)
}

fn refusal(kind: WebAnswer, status: StatusCode, more: &[(HeaderName, &'static str)]) -> Answer {
    reply(kind, status, more, "text/plain", format!("{status}\n"))
}

fn reply(
    kind: WebAnswer,
    status: StatusCode,
    more: &[(HeaderName, &'static str)],
    content: &'static str,
    body: String,
) -> Answer {
    let length = HeaderValue::from(body.len());
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if !content.is_empty() {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content));
        headers.insert(header::CONTENT_LENGTH, length);
    }
    for (name, value) in more {
        headers.insert(name, HeaderValue::from_static(value));
    }
    Answer { kind, response }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7));
    /// The example of RFC 6455 §1.3.
    const UPGRADE: &str = "GET /xmpp-websocket HTTP/1.1\r\nHost: localhost:5281\r\nUpgrade: websocket\r\n\
         Connection: keep-alive, Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: foo, xmpp\r\n\r\n";

    fn config() -> Config {
        let mut config = Config::default();
        config.listen.web_tls = vec!["0.0.0.0:5281".parse().unwrap()];
        config
    }

    /// A request from its text.
    fn request(text: &str) -> Request<()> {
        let mut lines = text.lines();
        let words: Vec<&str> = lines.next().unwrap().split(' ').collect();
        let version = match words[2] {
            "HTTP/2" => Version::HTTP_2,
            "HTTP/1.0" => Version::HTTP_10,
            _ => Version::HTTP_11,
        };
        let mut request = Request::builder().method(words[0]).uri(words[1]).version(version);
        for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
            request = request.header(name, value.as_bytes());
        }
        request.body(()).unwrap()
    }

    fn ask(config: &Config, text: &str) -> Response<String> {
        answer(config, &request(text)).response
    }

    fn status(config: &Config, text: &str) -> u16 {
        ask(config, text).status().as_u16()
    }

    #[test]
    fn the_opening_handshake_of_rfc_6455() {
        let response = ask(&config(), UPGRADE);
        assert_eq!(response.status(), 101);
        assert_eq!(response.headers()["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(response.headers()["sec-websocket-protocol"], "xmpp");
        assert_eq!(response.headers()["upgrade"], "websocket");
        assert_eq!(response.headers()["connection"], "Upgrade");
    }

    #[test]
    fn what_is_no_opening_handshake_is_refused() {
        for (from, to, expected) in [
            ("xmpp\r\n", "xmp\r\n", 400),
            ("Sec-WebSocket-Protocol: foo, xmpp\r\n", "", 400),
            ("Version: 13", "Version: 8", 426),
            ("Upgrade: websocket\r\n", "", 426),
            ("keep-alive, Upgrade", "keep-alive", 426),
            ("dGhlIHNhbXBsZSBub25jZQ==", "", 400),
            ("Sec-WebSocket-Key", "Key", 400),
            ("GET", "POST", 405),
            ("GET", "HEAD", 426),
            ("HTTP/1.1", "HTTP/1.0", 404),
            ("HTTP/1.1", "HTTP/2", 426),
            ("/xmpp-websocket", "/metrics", 404),
            ("/xmpp-websocket", "/readyz", 404),
        ] {
            assert_eq!(status(&config(), &UPGRADE.replacen(from, to, 1)), expected, "{from} -> {to}");
        }
        let many: String = (0..65).map(|number| format!("x{number}: y\r\n")).collect();
        assert_eq!(status(&config(), &format!("GET / HTTP/1.1\r\n{many}\r\n")), 431);
    }

    #[test]
    fn pages_of_other_hosts_may_not_open_streams() {
        let mut config = config();
        config.web.allowed_origins = vec!["https://web.example".into()];
        config.web.websocket_url = Some("wss://chat.example:8443/x".into());
        config.xmpp.domains.push("bücher.example".into());
        let with = |origin: &str| UPGRADE.replacen("Host:", &format!("Origin: {origin}\r\nHost:"), 1);
        for (origin, expected) in [
            ("https://web.example", 101),
            ("https://web.example:8443", 403),
            ("https://localhost", 101),
            ("http://localhost:8080", 101),
            ("https://chat.example", 101),
            ("https://xn--bcher-kva.example", 101),
            ("https://xn--bcher-kvb.example", 403),
            ("https://localhost.evil.example", 403),
            ("https://localhost:443@evil.example", 403),
            ("https://evil.example", 403),
            ("null", 403),
            ("\u{e9}", 403),
            ("https://localhost\r\nOrigin: https://evil.example", 403),
        ] {
            assert_eq!(status(&config, &with(origin)), expected, "{origin}");
        }
        // With DNS rebinding, an attacker's page reaches this server under its own host name.
        let rebound = with("https://evil.example").replacen("Host: localhost:5281", "Host: evil.example", 1);
        assert_eq!(status(&config, &rebound), 403);
        config.web.allowed_origins = vec!["*".into()];
        assert_eq!(status(&config, &with("null")), 101);
    }

    #[test]
    fn a_proxy_that_is_trusted_tells_who_the_client_is() {
        let mut config = config();
        config.web.trusted_proxies = vec!["10.0.0.0/8".into()];
        let told = |fields: &str, proxied| {
            let request = request(&UPGRADE.replacen("Host:", &format!("{fields}Host:"), 1));
            let client = client(&config, request.headers(), PEER, proxied);
            (client.address.to_string(), client.secured)
        };
        let fields = "X-Forwarded-For: 1.1.1.1, 203.0.113.9\r\nX-Forwarded-For: 10.1.1.1\r\n\
             X-Forwarded-Proto: https\r\n";
        assert_eq!(told(fields, true), ("203.0.113.9".to_owned(), true));
        assert_eq!(told(fields, false), (PEER.to_string(), false));
        assert_eq!(told("", true), (PEER.to_string(), false));
        assert_eq!(told("X-Forwarded-For: x, 10.1.1.1\r\n", true), ("10.1.1.1".to_owned(), false));
        assert!(!told("X-Forwarded-Proto: http\r\n", true).1);
    }

    #[test]
    fn a_forwarded_address_has_several_forms() {
        let cases: [(&[u8], &str); 6] = [
            (b"203.0.113.9:51008", "203.0.113.9"),
            (b"[2001:db8::1]:51008", "2001:db8::1"),
            (b"[2001:db8::1]", "2001:db8::1"),
            (b"::ffff:203.0.113.9", "203.0.113.9"),
            (b"\xff, 203.0.113.9", "203.0.113.9"),
            (b"203.0.113.9, unknown", "192.0.2.7"),
        ];
        for (line, expected) in cases {
            let mut headers = HeaderMap::new();
            headers.insert(X_FORWARDED_FOR, HeaderValue::from_bytes(line).unwrap());
            assert_eq!(client(&config(), &headers, PEER, true).address.to_string(), expected);
        }
    }

    #[test]
    fn a_trusted_proxy_can_report_tls_in_either_field() {
        for (fields, expected) in [
            ("X-Forwarded-Proto: wss", true),
            ("X-Forwarded-Proto: WSS", true),
            ("X-Forwarded-Proto: https, wss", true),
            ("X-Forwarded-Proto: ws", false),
            ("X-Forwarded-Proto: ", false),
            ("X-Forwarded-Proto: https,http", false),
            ("X-Forwarded-Proto: https\r\nX-Forwarded-Proto: http", false),
            ("Forwarded: proto=wss", true),
            ("Forwarded: for=\"[2001:db8::1]:80\"; Proto=\"HTTPS\";by=_a", true),
            ("Forwarded: proto=http, for=192.0.2.1;proto=https", true),
            ("Forwarded: proto=https, for=192.0.2.1;proto=ws", false),
            ("Forwarded: proto=https\r\nForwarded: for=192.0.2.1", false),
            ("Forwarded: host=https", false),
            ("Forwarded: proto=https\r\nX-Forwarded-Proto: http", false),
            ("Forwarded: proto=http\r\nX-Forwarded-Proto: https", true),
        ] {
            let request = request(&UPGRADE.replacen("Host:", &format!("{fields}\r\nHost:"), 1));
            assert_eq!(client(&config(), request.headers(), PEER, true).secured, expected, "{fields}");
            assert!(!client(&config(), request.headers(), PEER, false).secured, "{fields}");
        }
    }

    #[test]
    fn host_meta_is_for_all() {
        for (path, kind) in [
            ("/.well-known/host-meta", "application/xrd+xml; charset=utf-8"),
            ("/.well-known/host-meta.json?resource=x", "application/json"),
        ] {
            // In HTTP/2, the host is in the URI.
            for (target, rest) in
                [(path.to_owned(), "1.1\r\nHost: LOCALHOST"), (format!("https://LOCALHOST{path}"), "2")]
            {
                let text = format!("GET {target} HTTP/{rest}\r\nOrigin: https://x.example\r\n\r\n");
                let response = ask(&config(), &text);
                assert_eq!(response.status(), 200);
                assert_eq!(response.headers()["access-control-allow-origin"], "*");
                assert_eq!(response.headers()["content-type"], kind);
                assert!(response.body().contains("wss://localhost:5281/xmpp-websocket"), "{response:?}");
            }
        }
        let with = |method: &str| format!("{method} /.well-known/host-meta HTTP/1.1\r\nHost: a\r\n\r\n");
        assert_eq!(status(&config(), &with("OPTIONS")), 204);
        assert_eq!(status(&config(), &with("POST")), 405);
        assert_eq!(status(&config(), &with("GET").replace("1.1", "1.0").replace("Host: a\r\n", "")), 200);
        // No port for WebSockets is configured.
        assert_eq!(status(&Config::default(), &with("GET")), 404);
    }
}
