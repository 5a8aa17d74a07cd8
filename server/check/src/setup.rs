//! The services that a node offers to clients and other servers, for `althing check`. The command cannot read this from the configuration
//! file: the node may have other variables in its environment, or run on another machine.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_base::runtime::clock;
use althing_base::tls::a_label;
use althing_base::tls::trust::fingerprint;
use althing_engine::core::context::NodeContext;
use althing_net::servers::targets::is_public;
use althing_net::web::host_meta::{bosh_url, websocket_url};

/// Whether a temporary account in `domain` could log in with a password.
pub(crate) fn has_own_passwords(config: &Config, domain: &str) -> bool {
    !config.sources.has(domain) && !config.oidc(domain).is_some_and(|it| it.refuses_passwords(clock::now()))
}

/// The settings of a running node. They contain no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// `xmpp.domains`.
    pub domains: Vec<DomainSetup>,
    /// The listeners for clients.
    pub clients: Listeners,
    /// The listeners for other servers. Empty if federation is off.
    pub servers: Listeners,
    /// The listeners for HTTP.
    pub web: Listeners,
    /// `listen.proxy_protocol`.
    pub proxy_protocol: Vec<String>,
    /// The public addresses of the node's machine.
    pub addresses: Vec<IpAddr>,
    /// Whether `web.websocket_url` is set.
    pub has_websocket_url: bool,
    /// Whether `services.external` has an entry.
    pub has_services: bool,
    /// Whether `auth.mechanisms` has a mechanism with a password and without channel binding.
    pub has_unbound_mechanism: bool,
    /// `upload.enabled`.
    pub is_upload_enabled: bool,
    /// Whether the store is PostgreSQL.
    #[serde(default)]
    pub has_database: bool,
}

/// The addresses at which a node serves one protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listeners {
    /// Connections begin without TLS.
    pub plain: Vec<SocketAddr>,
    /// Connections begin with TLS.
    pub direct_tls: Vec<SocketAddr>,
}

impl Listeners {
    /// Whether the protocol is not served.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.direct_tls.is_empty()
    }

    /// Whether only the node's own machine can connect.
    pub fn is_loopback(&self) -> bool {
        self.plain.iter().chain(&self.direct_tls).all(|address| address.ip().is_loopback())
    }
}

/// The settings of one domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainSetup {
    /// The domain.
    pub name: String,
    /// Whether it is one of `auth.anonymous_hosts`.
    pub is_anonymous: bool,
    /// Whether its accounts come from one of `[sources]`.
    #[serde(default)]
    pub has_source: bool,
    /// The domains of its services that other servers connect to.
    pub services: Vec<String>,
    /// The URL in host-meta.
    pub websocket_url: Option<String>,
    /// The URL for BOSH in host-meta.
    #[serde(default)]
    pub bosh_url: Option<String>,
    /// The URL for uploads, without a path.
    pub upload_url: Option<String>,
    /// The SHA-256 hash of the certificate that its clients get. `None` if the node has no certificate.
    pub sha256: Option<String>,
}

/// The parameters for testing the file upload of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadCheck {
    /// The domain.
    pub domain: String,
    /// A slot for a small file. `None` if clients get no slot.
    pub small: Option<CheckedSlot>,
    /// A slot for the largest file that is allowed, if this user can upload it and it comes to this server.
    pub large: Option<CheckedSlot>,
    /// Why clients get no slot.
    pub problem: Option<String>,
}

/// A slot for a test file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedSlot {
    /// The size of the file in bytes.
    pub size: u64,
    /// The URL for the upload.
    pub put: String,
    /// The value of the header `Authorization` for the upload. `None` if there is none.
    pub authorization: Option<String>,
    /// The URL for the download.
    pub get: String,
}

/// Describes `node`.
pub fn describe(node: &NodeContext) -> Setup {
    let config = node.config();
    let tls = node.tls();
    let federated = config.federated_services();
    let domain = |name: &String| {
        let services = [config.rooms_service(name), config.pubsub_service(name)];
        let ascii = a_label(name);
        let leaf = tls.as_ref().and_then(|tls| tls.certificates.choose(Some(&*ascii)).key.cert.first());
        DomainSetup {
            name: name.clone(),
            is_anonymous: config.auth.anonymous_hosts.contains(name),
            has_source: !has_own_passwords(&config, name),
            services: services.into_iter().flatten().filter(|service| federated.contains(service)).collect(),
            websocket_url: websocket_url(&config, name),
            bosh_url: bosh_url(&config, name),
            upload_url: config.upload_url(name),
            sha256: leaf.map(|leaf| fingerprint(leaf)),
        }
    };

    let listeners = |plain: &[SocketAddr], tls: &[SocketAddr]| Listeners {
        plain: plain.to_vec(),
        direct_tls: tls.to_vec(),
    };
    // Without the addresses, the records that the command proposes have placeholders.
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let is_unbound =
        |name: &String| name == "PLAIN" || (name.starts_with("SCRAM-") && !name.ends_with("-PLUS"));

    Setup {
        domains: config.xmpp.domains.iter().map(domain).collect(),
        clients: listeners(&config.listen.c2s, &config.listen.c2s_tls),
        servers: match config.federation.enabled {
            true => listeners(&config.federation.listen, &config.federation.listen_tls),
            false => Listeners::default(),
        },
        web: listeners(&config.listen.web, &config.listen.web_tls),
        proxy_protocol: config.listen.proxy_protocol.clone(),
        addresses: interfaces.iter().map(if_addrs::Interface::ip).filter(|ip| is_public(*ip)).collect(),
        has_websocket_url: config.web.websocket_url.is_some(),
        has_services: !config.services.external.is_empty(),
        has_unbound_mechanism: config.auth.mechanisms.iter().any(is_unbound),
        has_database: node.storage.engine.postgres().is_some(),
        is_upload_enabled: config.upload.enabled,
    }
}
