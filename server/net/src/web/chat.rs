//! PURE. Responses below `/chat/`: the web chat, its settings and manifest, and the JavaScript library.
//!
//! Users' uploads share this origin, so the content security policy does not trust the origin as a whole.

use std::io::Write as _;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use ring::digest;
use serde_json::json;
use url::Url;

use althing_base::config::{Config, url_host};
use althing_base::tls::a_label;
use althing_modules::mode::{Mode, Modes};
use althing_proto::host::is_loopback_host;

use super::accept_encoding::accepts_gzip;
use super::portal::{domain_of, has_host, public_origins};
use super::request::{WEBSOCKET_PATH, is_named_origin, requested_host};

/// The policy of the pages, without the directives that depend on the configuration.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; worker-src 'self'; \
                      manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A resource must satisfy every policy (CSP 3 §8.1), so this one narrows `'self'` to a path. Naming the host instead would
/// fail behind a reverse proxy that rewrites it. WebKit ignores a source with the host `*` unless it has a scheme.
const PATH_POLICY: &str = "script-src https://*:*/chat/ http://*:*/chat/; \
                           style-src https://*:*/chat/ http://*:*/chat/; \
                           worker-src https://*:*/chat/ http://*:*/chat/";

const ICON_PATH: &str = "page/icon.png";
const WORKER_PATH: &str = "page/worker.js";

/// Headers that reverse proxies add to a request.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto", "x-real-ip"];

/// A file that is compiled into the binary.
#[derive(Debug)]
pub struct File {
    /// The path below `/chat/`.
    pub path: &'static str,
    /// The file's text.
    pub content: &'static str,
}

/// The files that a node serves. The binary provides them, so that editing one does not recompile the crates in between.
#[derive(Default)]
pub struct ChatFiles {
    texts: OnceLock<Provided>,
    icon: OnceLock<&'static [u8]>,
}

struct Provided {
    files: &'static [File],
    /// The gzip form of each file, made at its first request. `None` if it is not smaller.
    compressed: Vec<OnceLock<Option<Bytes>>>,
    /// One hash of all files, for their entity tags.
    version: String,
}

impl ChatFiles {
    /// Sets the files. Later calls have no effect.
    pub fn provide(&self, files: &'static [File]) {
        self.texts.get_or_init(|| {
            let mut hash = digest::Context::new(&digest::SHA256);
            for file in files {
                hash.update(file.content.as_bytes());
            }
            let compressed = files.iter().map(|_| OnceLock::new()).collect();
            Provided { files, compressed, version: URL_SAFE_NO_PAD.encode(hash.finish()) }
        });
    }

    /// Sets the icon for home screens and notifications, a PNG of 512 by 512 pixels. Later calls have no effect.
    pub fn provide_icon(&self, png: &'static [u8]) {
        self.icon.get_or_init(|| png);
    }

    /// Responds to a request for `/` or below `/chat`. `None` if the web chat is off, or the path is unknown.
    pub(super) fn respond<B>(
        &self,
        config: &Config,
        modes: &Modes,
        request: &Request<B>,
    ) -> Option<Response<Bytes>> {
        if !config.web.chat {
            return None;
        }
        let provided = self.texts.get()?;
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Some(empty(StatusCode::METHOD_NOT_ALLOWED, header::ALLOW, "GET, HEAD"));
        }

        let Some(path) = request.uri().path().strip_prefix("/chat/") else {
            // A page on another host of the server, such as the upload service's, could not log in.
            let host = requested_host(request);
            let home = if may_log_in_from(config, host) { None } else { parent_domain(config, host) };
            return Some(redirect(
                &home.and_then(|domain| public_origin(config, domain)).unwrap_or_default(),
            ));
        };

        let settings = Settings::new(config, domain_of(config, request)?);
        let mut response = match path {
            "" => provided.page("page/index.html", &settings)?,
            "demo" if !settings.demo_nodes.is_empty() => provided.page("page/demo.html", &settings)?,
            "settings.json" => {
                content("application/json", settings.to_json(modes.get(settings.domain)).into())
            }
            "manifest.json" => content("application/manifest+json", settings.manifest().into()),
            ICON_PATH => content("image/png", Bytes::from_static(self.icon.get().copied()?)),
            _ => provided.asset(path, request.headers())?,
        };

        add(&mut response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        add(&mut response, header::CACHE_CONTROL, "no-cache");
        Some(response)
    }
}

impl Provided {
    fn find(&self, path: &str) -> Option<Bytes> {
        let file = self.files.iter().find(|file| file.path == path)?;
        Some(Bytes::from_static(file.content.as_bytes()))
    }

    fn find_compressed(&self, path: &str) -> Option<Bytes> {
        let (file, compressed) =
            self.files.iter().zip(&self.compressed).find(|(file, _)| file.path == path)?;
        compressed.get_or_init(|| gzip(file.content.as_bytes())).clone()
    }

    fn page(&self, path: &str, settings: &Settings<'_>) -> Option<Response<Bytes>> {
        let mut response = content("text/html; charset=utf-8", self.find(path)?);
        add(&mut response, header::CONTENT_SECURITY_POLICY, &settings.policy());
        add(&mut response, header::CONTENT_SECURITY_POLICY, PATH_POLICY);
        add(&mut response, header::REFERRER_POLICY, "no-referrer");
        add(&mut response, header::X_DNS_PREFETCH_CONTROL, "off");
        add(&mut response, HeaderName::from_static("cross-origin-opener-policy"), "same-origin");
        Some(response)
    }

    fn asset(&self, path: &str, headers: &HeaderMap) -> Option<Response<Bytes>> {
        let media_type = match path.rsplit_once('.')?.1 {
            "js" => "text/javascript; charset=utf-8",
            "json" => "application/json",
            "css" => "text/css; charset=utf-8",
            "svg" => "image/svg+xml",
            _ => return None,
        };

        let mut response = content(media_type, self.find(path)?);
        let mut etag = format!("\"{}\"", self.version);
        if accepts_gzip(headers)
            && let Some(compressed) = self.find_compressed(path)
        {
            *response.body_mut() = compressed;
            add(&mut response, header::CONTENT_ENCODING, "gzip");
            // RFC 9110 §8.8.3.3: each content coding has its own strong tag.
            etag = format!("\"{}-gz\"", self.version);
        }

        // A compressing proxy prefixes the tag with `W/`.
        let cached = headers.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        if cached.is_some_and(|tags| tags.contains(&etag)) {
            response = Response::default();
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        }

        add(&mut response, header::ETAG, &etag);
        add(&mut response, header::VARY, "Accept-Encoding");
        // Applications on other origins import the library.
        add(&mut response, header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
        if path == WORKER_PATH {
            // By default, a service worker's scope is limited to the folder of its script.
            add(&mut response, HeaderName::from_static("service-worker-allowed"), "/chat/");
        }
        Some(response)
    }
}

/// Redirects a browser that has tried port 80, because its user has typed the address without `https://`.
pub(crate) fn redirect_to_https<B>(config: &Config, request: &Request<B>) -> Option<Response<Bytes>> {
    if !config.web.chat || !matches!(request.uri().path(), "/" | "/chat" | "/chat/") {
        return None;
    }
    Some(redirect(&public_origin(config, domain_of(config, request)?)?))
}

/// A redirect to the page. With an empty `origin` it is relative, which works behind any proxy.
fn redirect(origin: &str) -> Response<Bytes> {
    empty(StatusCode::FOUND, header::LOCATION, &format!("{origin}/chat/"))
}

fn public_origin(config: &Config, domain: &str) -> Option<String> {
    config.invitation_url(domain).or_else(|| public_origins(config, domain).into_iter().next())
}

/// The closest served domain of which `host` is a subdomain.
fn parent_domain<'a>(config: &'a Config, host: &str) -> Option<&'a str> {
    let domains = config.xmpp.domains.iter().map(String::as_str);
    domains
        .filter(|domain| host.ends_with(&format!(".{}", a_label(domain))))
        .max_by_key(|domain| domain.len())
}

/// Ignores the port, which a proxy may have removed.
fn may_log_in_from(config: &Config, host: &str) -> bool {
    config.web.allowed_origins.iter().any(|allowed| allowed == "*" || has_host(allowed, host))
        || is_named_origin(config, &format!("https://{host}"))
}

/// Whether a WebSocket request comes straight from this machine to a development server, and so needs no TLS.
/// `auth.allow_plaintext` would also make TLS optional for all other clients.
pub(super) fn is_local<B>(config: &Config, request: &Request<B>, peer: IpAddr) -> bool {
    peer.is_loopback() && serves_local_browsers(config) && has_local_headers(request)
}

/// A reverse proxy that is missing from `web.trusted_proxies` connects from loopback too, so the headers must agree.
pub(super) fn has_local_headers<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let is_local_page =
        |origin: &HeaderValue| origin.to_str().ok().and_then(url_host).is_some_and(|host| is_loopback(&host));
    is_loopback(requested_host(request))
        && headers.get_all(header::ORIGIN).iter().all(is_local_page)
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Whether a browser reaches a host over loopback. Browsers do so for all names below `localhost` (RFC 6761 §6.3).
fn is_loopback(host: &str) -> bool {
    is_loopback_host(host) || host.ends_with(".localhost")
}

/// Whether `listen.web` is configured for browsers on this machine, and not for a proxy.
fn serves_local_browsers(config: &Config) -> bool {
    let web = &config.web;
    // Without trusted proxies, a valid `listen.web` has only loopback addresses.
    web.chat
        && web.trusted_proxies.is_empty()
        && config.listen.web.iter().any(|address| web.allowed_origins.contains(&format!("http://{address}")))
}

/// Whether an allowed origin is a node of `althing dev`, and not an application. The nodes have the same port on different
/// addresses or, where only 127.0.0.1 exists, ports in steps of 100.
fn is_demo_node(config: &Config, origin: &str) -> bool {
    let address = origin.strip_prefix("http://").and_then(|address| address.parse::<SocketAddrV4>().ok());
    let Some(node) = address.filter(|address| address.ip().is_loopback()) else { return false };
    config.listen.web.iter().any(|own| {
        let distance = own.port().abs_diff(node.port());
        distance == 0 || (config.cluster.enabled && distance < 900 && distance.is_multiple_of(100))
    })
}

/// The part of the configuration that the page needs. Anyone can read it, so it names only the requested domain.
struct Settings<'a> {
    domain: &'a str,
    has_sign_on: bool,
    /// `None` if the WebSocket is at the page's own origin.
    websocket_url: Option<&'a str>,
    upload_url: Option<String>,
    bucket_url: Option<&'a str>,
    /// The origins of the nodes of `althing dev --browser`.
    demo_nodes: Vec<&'a str>,
}

impl<'a> Settings<'a> {
    fn new(config: &'a Config, domain: &'a str) -> Self {
        let origins = config.web.allowed_origins.iter().map(String::as_str);
        Settings {
            domain,
            has_sign_on: config.oidc(domain).is_some(),
            websocket_url: config.web.websocket_url.as_deref(),
            upload_url: config.upload_url(domain),
            bucket_url: config.upload.bucket_url.as_deref(),
            demo_nodes: origins
                .filter(|origin| is_demo_node(config, origin) && serves_local_browsers(config))
                .collect(),
        }
    }

    fn demo_sockets(&self) -> Vec<String> {
        self.demo_nodes.iter().map(|origin| origin.replacen("http", "ws", 1) + WEBSOCKET_PATH).collect()
    }

    fn to_json(&self, mode: Mode) -> String {
        let mut settings = json!({
            "domain": self.domain,
            "websocketUrl": self.websocket_url,
            "uploadUrl": self.upload_url,
            "demoNodes": self.demo_sockets(),
        });
        if self.has_sign_on {
            settings["singleSignOn"] = true.into();
        }
        if mode == Mode::Team {
            settings["teamMode"] = true.into();
        }
        settings.to_string()
    }

    /// The web app manifest, which makes the page installable. iOS offers Web Push only to installed pages.
    fn manifest(&self) -> String {
        json!({
            "id": "/chat/",
            "name": format!("Chat on {}", self.domain),
            "short_name": "Chat",
            "start_url": "/chat/",
            "scope": "/chat/",
            "display": "standalone",
            "icons": [{ "src": ICON_PATH, "type": "image/png", "sizes": "512x512", "purpose": "any maskable" }],
        })
        .to_string()
    }

    fn policy(&self) -> String {
        let hosts = self.upload_url.as_deref().into_iter().chain(self.bucket_url);
        let files = [sources(hosts), sources(self.demo_nodes.iter().copied())].concat();
        let demo_sockets = self.demo_sockets();
        let sockets = sources(demo_sockets.iter().map(String::as_str).chain(self.websocket_url));
        // Profile pictures arrive in stanzas. Audio and video from another host load only after a click.
        let media = format!("img-src 'self' data:{files}; media-src 'self' https:{files}");
        format!("{POLICY}; {media}; connect-src 'self'{files}{sockets}")
    }
}

/// The origins of `urls`, each after a space. Omits any that would change the syntax of the policy or make its header invalid.
fn sources<'a>(urls: impl Iterator<Item = &'a str>) -> String {
    urls.filter_map(|url| {
        let origin = Url::parse(url).ok()?.origin().ascii_serialization();
        origin.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/".contains(c)).then(|| format!(" {origin}"))
    })
    .collect()
}

/// Compresses `content`. `None` if that does not make it smaller.
fn gzip(content: &[u8]) -> Option<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(content).ok()?;
    let compressed = encoder.finish().ok()?;
    (compressed.len() < content.len()).then(|| compressed.into())
}

fn content(media_type: &str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    add(&mut response, header::CONTENT_TYPE, media_type);
    response
}

fn empty(status: StatusCode, name: HeaderName, value: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    add(&mut response, name, value);
    response
}

/// All values in this file are printable ASCII, which is always valid.
fn add(response: &mut Response<Bytes>, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().append(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_allows_only_the_configured_hosts() {
        let mut config = Config::default();
        config.web.websocket_url = Some("wss://chat.example:8443/ws?a=b".into());
        config.upload.url = Some("https://files.example/".into());
        config.upload.bucket_url = Some("https://s3.example/bucket".into());
        let policy = Settings::new(&config, "a.example").policy();
        let expected = "connect-src 'self' https://files.example https://s3.example wss://chat.example:8443";
        assert!(policy.ends_with(expected), "{policy}");
        assert_eq!(sources(["wss://a;script-src *", "wss://a;b"].into_iter()), "");
        assert_eq!(sources(["wss://a\n"].into_iter()), " wss://a");
    }

    #[test]
    fn port_80_redirects_only_to_a_configured_host() {
        let target = |config: &Config, path: &str| {
            let request = Request::builder().uri(path).header("host", "other.example").body(()).unwrap();
            redirect_to_https(config, &request).map(|response| response.headers()[header::LOCATION].clone())
        };
        let mut config = Config::default();
        config.invitations.url = Some("https://join.example/".into());
        assert!(target(&config, "/").is_none() && !may_log_in_from(&config, "join.example"));
        config.web.chat = true;
        assert_eq!(target(&config, "/").unwrap(), "https://join.example/chat/");
        assert!(may_log_in_from(&config, "join.example"));
        assert!(target(&config, "/.well-known/acme-challenge/token").is_none());
    }

    #[test]
    fn a_request_through_a_proxy_is_not_local() {
        let mut config = Config::default();
        config.web.chat = true;
        config.listen.web = vec!["127.0.0.1:5282".parse().unwrap()];
        config.web.allowed_origins = vec!["http://127.0.0.1:5282".into()];
        for (name, value, expected) in [
            ("host", "[::1]:5282", true),
            ("origin", "http://localhost:3000", true),
            ("origin", "http://127.0.0.2:5282", true),
            ("origin", "http://localhost.example", false),
            ("origin", "null", false),
            ("host", "chat.example", false),
            ("x-forwarded-for", "192.0.2.1", false),
        ] {
            let mut request = Request::builder().header("host", "127.0.0.1:5282").body(()).unwrap();
            request.headers_mut().insert(name, HeaderValue::from_static(value));
            assert_eq!(is_local(&config, &request, IpAddr::from([127, 0, 0, 1])), expected, "{value}");
            assert!(!is_local(&config, &request, IpAddr::from([192, 0, 2, 1])));
        }
    }

    #[test]
    fn only_a_development_server_has_the_demo() {
        let mut config = Config::default();
        config.web.chat = true;
        config.listen.web = vec!["127.0.0.1:5282".parse().unwrap()];
        config.web.allowed_origins = vec!["http://127.0.0.1:3000".into()];
        assert!(!serves_local_browsers(&config) && Settings::new(&config, "localhost").demo_nodes.is_empty());
        config.web.allowed_origins = vec![
            "http://127.0.0.1:5282".into(),
            "http://127.0.0.1:3000".into(),
            "https://shop.example".into(),
        ];
        assert_eq!(
            Settings::new(&config, "localhost").demo_sockets(),
            ["ws://127.0.0.1:5282/xmpp-websocket"]
        );
        config.cluster.enabled = true;
        config.web.allowed_origins.extend(["http://127.0.0.1:5382".into(), "http://127.0.0.1:8082".into()]);
        assert_eq!(
            Settings::new(&config, "localhost").demo_nodes,
            ["http://127.0.0.1:5282", "http://127.0.0.1:5382"]
        );
        config.web.chat = false;
        assert!(!serves_local_browsers(&config));
        config.web.chat = true;
        config.web.trusted_proxies = vec!["127.0.0.1".into()];
        assert!(!serves_local_browsers(&config));
    }
}
