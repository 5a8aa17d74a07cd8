//! Sections `[listen]`, `[tls]` and `[http]`: listeners, the certificate for clients, and HTTP connections.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Config;
use super::section::{Described, Kind, section, words};

/// IPv4 and IPv6.
fn any(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))
}

section! {
    /// Addresses on which the node listens. IPv6 addresses are in brackets. For clients and components, `[::]:5222` means
    /// all IPv6 and IPv4 addresses of the machine, and `0.0.0.0:5222` only the IPv4 addresses.
    Listen = "listen" {
        /// Client connections with STARTTLS (RFC 6120 §5). May be empty.
        c2s: Vec<SocketAddr> = vec![any(5222)] => Machine, Restart;
        /// Client connections over direct TLS (XEP-0368). May be empty.
        c2s_tls: Vec<SocketAddr> = vec![any(5223)] => Machine, Restart;
        /// HTTPS for web clients, HTTP/1.1 and HTTP/2: WebSocket, BOSH and host-meta, see `[web]`. May be empty. It needs its own
        /// port, usually 5281 or 443. Metrics and health checks are not available there.
        web_tls: Vec<SocketAddr> = Vec::new() => Machine, Restart;
        /// Like `web_tls` but without TLS, on loopback addresses or behind a reverse proxy in `web.trusted_proxies` that
        /// terminates TLS. May be empty.
        web: Vec<SocketAddr> = Vec::new() => Machine, Restart;
        /// The HTTP API for applications over TLS, with the client-facing certificate; usually port 5286. See `[api]`. May be empty.
        api_tls: Vec<SocketAddr> = Vec::new() => Machine, Restart;
        /// The HTTP API without TLS, on loopback addresses unless `api.allow_plaintext` is true; usually port 5285. May be empty.
        api: Vec<SocketAddr> = Vec::new() => Machine, Restart;
        /// Addresses or networks (`10.0.0.0/8`) of load balancers that use the PROXY protocol, version 1 or 2. Their connections to `c2s`, `c2s_tls`,
        /// `web`, `web_tls` and the ports of `[federation]`, `[acme]` and `[proxy65]` must begin with a PROXY header, which carries the client's address. Anyone
        /// in these networks can claim any address.
        proxy_protocol: Vec<String> = Vec::new() => Machine, Restart;
        /// Metrics and health checks over HTTP, without TLS or authentication. Unless this key is set, other machines
        /// learn only whether a probe passes, and metrics and details are served on 127.0.0.1. If it is set, anyone who can reach the
        /// address can read everything. Set it to an address inside your network if Prometheus runs on another machine.
        http: SocketAddr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 5280)), example "\"127.0.0.1:5280\"" => Machine, Restart;
        /// Remote administration, for commands with `--server`; usually port 5276. It needs a cluster: both sides use
        /// TLS with certificates issued by `cluster.ca`. Keep it inside your network. May be empty.
        admin: Vec<SocketAddr> = Vec::new() => Machine, Restart;
    }
}

impl Listen {
    /// Whether connections from `peer` begin with a header of the PROXY protocol.
    pub fn expects_proxy_header(&self, peer: IpAddr) -> bool {
        super::network::contains(&self.proxy_protocol, peer)
    }
}

impl Config {
    /// Whether the operator has chosen `listen.http`, and with it who may read the metrics.
    pub fn has_chosen_metrics_address(&self) -> bool {
        self.explicit_keys.contains("listen.http") || self.listen.http != Listen::default().http
    }
}

words! {
    /// TLS versions that can be the oldest one accepted.
    TlsVersion {
        /// TLS 1.2 (RFC 5246) and newer.
        V1_2 = "1.2",
        /// TLS 1.3 (RFC 8446) and newer.
        V1_3 = "1.3",
    }
}

section! {
    /// The client-facing certificate. It must cover all domains of this node.
    Tls = "tls" {
        /// PEM file with the certificate, followed by the chain to the certificate authority. Required if a listener uses
        /// TLS, unless `acme.enabled` is true.
        certificate: Option<PathBuf> = None, example "\"/etc/althing/tls/tls.crt\"" => Machine, Reload;
        /// PEM file with the private key of the certificate. Only the user that runs the server should be able to read it.
        key: Option<PathBuf> = None, example "\"/etc/althing/tls/tls.key\"" => Secret, Reload;
        /// Certificates for additional domains, each in a table `[[tls.certificates]]` with the keys `certificate` and
        /// `key`. A client or server gets the one that matches its SNI or its stream's domain, and otherwise `tls.certificate`.
        certificates: Vec<CertificateFiles> = Vec::new() => Machine, Reload;
        /// Minimum TLS version.
        min_version: TlsVersion = TlsVersion::V1_2 => Kept, Reload;
    }
}

/// An entry of `tls.certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateFiles {
    /// The PEM file with the certificate and its chain.
    pub certificate: PathBuf,
    /// The PEM file with the private key.
    pub key: PathBuf,
}

impl Described for Vec<CertificateFiles> {
    const KIND: Kind = Kind::Tables("`certificate` and `key`");

    fn resolve_paths(&mut self, base: &Path) {
        for files in self {
            files.certificate.resolve_paths(base);
            files.key.resolve_paths(base);
        }
    }
}

section! {
    /// Limits for HTTP connections to `listen.http`.
    Http = "http" {
        /// Maximum number of connections. Excess connections wait in the listen backlog.
        connections: usize = 256, in 1..=65536 => Machine, Restart;
        /// Timeout for reading request headers, in seconds.
        request_timeout_s: u64 = 5, in 1..=300 => Machine, Restart;
        /// Seconds that an idle connection stays open for the next request.
        keep_alive_s: u64 = 30, in 1..=3600 => Machine, Restart;
    }
}
