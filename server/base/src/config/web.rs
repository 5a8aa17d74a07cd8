//! Section `[web]`: the service for web clients at `listen.web` and `listen.web_tls`.

use std::net::IpAddr;

use super::section::section;
use super::validate::{Finding, finding};
use super::{Config, Site, network, urls};

section! {
    /// Service for web clients at `listen.web` and `listen.web_tls`: WebSocket streams (RFC 7395) at `/xmpp-websocket`, BOSH
    /// (XEP-0206) at `/http-bind` or `/bosh`, and `/.well-known/host-meta`, which contains their URLs (XEP-0156).
    Web = "web" {
        /// Whether to serve the web chat at `/chat/`, and its JavaScript library at `/chat/althing.js`.
        chat: bool = false => Kept, Reload;
        /// Origins of web pages that can open a stream, such as `https://chat.example.org`. Pages on the hosts of
        /// `xmpp.domains`, `websocket_url` and `bosh_url` can always do so. `*` allows all pages. Clients that are not
        /// browsers send no origin, and are always allowed.
        allowed_origins: Vec<String> = Vec::new() => Kept, Reload;
        /// WebSocket URL advertised in host-meta. Defaults to the domain and the port of `listen.web_tls`. If it is set,
        /// file upload needs `upload.url`.
        websocket_url: Option<String> = None, like "\"wss://chat.example.org/xmpp-websocket\"" => Machine, Reload;
        /// BOSH URL advertised in host-meta. If neither it nor `websocket_url` is set, it defaults to the domain and the
        /// port of `listen.web_tls`.
        bosh_url: Option<String> = None, like "\"https://chat.example.org/http-bind\"" => Machine, Reload;
        /// Time after which a BOSH session without an open request ends. Browsers run the timers of a hidden tab only once a
        /// minute. A change applies to new sessions.
        bosh_inactivity_s: u64 = 150, in 1..=3600 => Kept, Reload;
        /// Addresses or networks (`10.0.0.0/8`) of reverse proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are trusted on
        /// `listen.web` and `listen.api`. If the proxy reports `https` or `wss`, clients can log in as if they used TLS to this server.
        trusted_proxies: Vec<String> = Vec::new() => Machine, Reload;
        /// Directories of your own files to serve, each in a table `[[web.sites]]` with the keys `host` and `directory`. With
        /// `scripts = true`, their scripts run, and that host serves none of the server's pages. See `docs/operators/websites.md`.
        sites: Vec<Site> = Vec::new() => Machine, Reload;
    }
}

impl Web {
    /// Whether `peer` is one of the proxies that are believed.
    pub fn trusts(&self, peer: IpAddr) -> bool {
        network::contains(&self.trusted_proxies, peer)
    }
}

/// Scheme and authority, with nothing behind them.
fn is_origin(text: &str) -> bool {
    let authority = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    authority.is_some_and(|authority| {
        !authority.is_empty() && !authority.contains(|c: char| c == '/' || c.is_whitespace())
    })
}

impl Config {
    pub(super) fn check_web(&self, found: &mut Vec<Finding>) {
        let web = &self.web;
        for origin in web.allowed_origins.iter().filter(|origin| *origin != "*" && !is_origin(origin)) {
            let allowed = "\"*\", or scheme and host, such as \"https://chat.example.org\"";
            found.push(finding(
                "web.allowed_origins",
                format!("\"{origin}\" is not a valid origin"),
                allowed,
            ));
        }

        if let Some(url) = &web.websocket_url
            && urls::parse(url, &["wss"]).is_none()
        {
            // XEP-0156 §2.2: clients may use no other.
            found.push(finding(
                "web.websocket_url",
                format!("\"{url}\" cannot be used"),
                "a URL with wss://",
            ));
        }
        if let Some(url) = &web.bosh_url
            && urls::parse(url, &["https"]).is_none()
        {
            found.push(finding("web.bosh_url", format!("\"{url}\" cannot be used"), "a URL with https://"));
        }

        network::check("web.trusted_proxies", &web.trusted_proxies, found);
        if web.trusted_proxies.is_empty() {
            for address in self.listen.web.iter().filter(|address| !address.ip().is_loopback()) {
                found.push(finding(
                    "listen.web",
                    format!("{address} is reachable from other hosts without TLS"),
                    "loopback addresses, as long as web.trusted_proxies is empty",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_have_their_addresses() {
        let web = |proxies: &[&str]| Web {
            trusted_proxies: proxies.iter().map(|proxy| (*proxy).to_owned()).collect(),
            ..Web::default()
        };
        let proxies = web(&["10.0.0.0/8", "192.0.2.1", "2001:db8::/32"]);
        for (peer, trusted) in [
            ("10.255.0.1", true),
            ("::ffff:10.1.1.1", true),
            ("11.0.0.1", false),
            ("192.0.2.1", true),
            ("192.0.2.2", false),
            ("2001:db8:1::1", true),
            ("2001:db9::1", false),
        ] {
            assert_eq!(proxies.trusts(peer.parse().unwrap()), trusted, "{peer}");
        }
        assert!(!web(&[]).trusts("127.0.0.1".parse().unwrap()));
        assert!(web(&["0.0.0.0/0"]).trusts("127.0.0.1".parse().unwrap()));
        for bad in ["10.0.0.0/33", "x", "10.0.0.0/", "2001:db8::/129"] {
            assert_eq!(network::Network::parse(bad), None);
        }
    }

    #[test]
    fn what_cannot_be_used_is_found() {
        let mut config = Config::default();
        config.web.allowed_origins = vec!["*".into(), "https://a.example:8443".into(), "a.example".into()];
        config.web.websocket_url = Some("ws://a.example/".into());
        config.web.trusted_proxies = vec!["proxy".into()];
        let mut found = Vec::new();
        config.check_web(&mut found);
        let keys: Vec<&str> = found.iter().map(|finding| finding.key.as_str()).collect();
        assert_eq!(keys, ["web.allowed_origins", "web.websocket_url", "web.trusted_proxies"]);
    }

    #[test]
    fn plain_http_stays_on_loopback_or_behind_a_proxy() {
        let mut config = Config::default();
        config.listen.web = vec!["127.0.0.1:5282".parse().unwrap(), "0.0.0.0:5282".parse().unwrap()];
        let mut found = Vec::new();
        config.check_web(&mut found);
        assert_eq!(found.len(), 1);
        assert!(found[0].what().starts_with("0.0.0.0:5282"));
        config.web.trusted_proxies = vec!["10.0.0.1".into()];
        found.clear();
        config.check_web(&mut found);
        assert!(found.is_empty());
    }
}
