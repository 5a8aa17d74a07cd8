//! Settings with which a node runs, but which do not have the effect that the operator expects.

use std::net::{IpAddr, Ipv4Addr};

use super::urls::is_exposed;
use super::validate::{Finding, finding};
use super::{Config, DomainService, ExternalService, StorageEngine};

/// The types of services that clients use for calls: those that XEP-0215 registers, and their forms over TLS (RFC 7064, RFC 7065).
const CALL_SERVICES: [&str; 4] = ["stun", "stuns", "turn", "turns"];

/// The effect of an offer for logins that is weaker than before.
const DOWNGRADE: &str = "clients that have used it will suspect a downgrade attack and stop logging in (docs/operators/accounts.md)";

impl Config {
    /// The settings that have no effect, or that clients cannot use. They do not stop a node: a part of the service is better
    /// than none, and in a cluster, another node may have the listener that this one lacks.
    pub fn warnings(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        self.warn_about_ip_domains(&mut found);
        self.warn_about_listeners(&mut found);
        self.warn_about_logins(&mut found);
        self.warn_about_upload(&mut found);
        self.warn_about_proxy65(&mut found);
        self.warn_about_invitations(&mut found);
        self.warn_about_acme(&mut found);
        if self.storage.engine == StorageEngine::Sled {
            let what = "\"sled\" has no effect: a sled store is converted to fjall at startup";
            found.push(finding("storage.engine", what, "\"fjall\", or remove the key"));
        }
        // Only a domain from the store can cause this in a valid configuration.
        self.find_blocked_scripts(&mut found);
        self.sources.warn(&mut found);
        for service in &self.services.external {
            warn_about_service(service, &mut found);
        }
        found
    }

    /// Warns of the login methods that clients lose if this configuration replaces `before`.
    pub fn weaker_logins_than(&self, before: &Config) -> Vec<Finding> {
        let mut found = Vec::new();
        let removed = before.auth.mechanisms.iter().filter(|name| !self.auth.mechanisms.contains(name));
        let removed: Vec<&str> =
            removed.map(String::as_str).filter(|name| name.starts_with("SCRAM")).collect();
        if !removed.is_empty() {
            let what = format!("no longer has {}: {DOWNGRADE}", removed.join(", "));
            found.push(finding("auth.mechanisms", what, "the previous list"));
        }

        for domain in &self.xmpp.domains {
            if self.sources.has(domain) && !before.sources.has(domain) {
                let what = format!("disables SCRAM for {domain}: {DOWNGRADE}");
                found.push(finding("sources", what, "another domain for the source, or tell the users"));
                let is_affected = |admin: &&String| {
                    admin.ends_with(&format!("@{domain}"))
                        && !self.sources.local_accounts.contains(admin)
                        && !self.has_tokens_beside_passwords(domain)
                };
                for admin in self.xmpp.admins.iter().filter(is_affected) {
                    let what = format!("disables the local password of the administrator {admin}");
                    found.push(finding(
                        "sources",
                        what,
                        "an entry in the source or in sources.local_accounts",
                    ));
                }
            }
        }
        found
    }

    /// Services are at subdomains. Those of an IPv6 address are not valid, and those of an IPv4 address are not in the DNS.
    fn warn_about_ip_domains(&self, found: &mut Vec<Finding>) {
        for domain in self.configured_domains() {
            let effect = if domain.starts_with('[') {
                "it gets no rooms, uploads or other services"
            } else if self.federation.enabled && domain.parse::<Ipv4Addr>().is_ok() {
                "remote users cannot reach its rooms or other services"
            } else {
                continue;
            };

            let rooms = DomainService::Rooms;
            if self.service_address(rooms, domain) == rooms.default_address(domain) {
                let what = format!("{domain} is an IP address, so {effect}");
                found.push(finding("xmpp.domains", what, "a DNS name, or name its services in xmpp.hosts"));
            }
        }
    }

    fn warn_about_logins(&self, found: &mut Vec<Finding>) {
        if !self.auth.sasl2 {
            found.push(finding("auth.sasl2", format!("is false: {DOWNGRADE}"), "true"));
        }
        if !self.auth.mechanisms.iter().any(|name| name.starts_with("SCRAM")) {
            found.push(finding("auth.mechanisms", format!("has no SCRAM: {DOWNGRADE}"), "the default"));
        }
    }

    fn warn_about_listeners(&self, found: &mut Vec<Finding>) {
        let Config { listen, web, upload, components, .. } = self;
        if listen.web.is_empty() && listen.web_tls.is_empty() {
            for (key, is_set) in [
                ("upload.url", upload.enabled && upload.url.is_some()),
                ("web.chat", web.chat),
                ("web.sites", !self.sites().is_empty()),
                ("web.websocket_url", web.websocket_url.is_some()),
                ("web.bosh_url", web.bosh_url.is_some()),
                ("web.allowed_origins", !web.allowed_origins.is_empty()),
            ] {
                let what = "is set, but this node has no listener for web requests";
                found
                    .extend(is_set.then(|| finding(key, what, "an address in listen.web_tls or listen.web")));
            }
        }

        if listen.web.is_empty() && listen.api.is_empty() && !web.trusted_proxies.is_empty() {
            let what = "applies to listen.web only, which has no address";
            found.push(finding("web.trusted_proxies", what, "an address in listen.web for the proxy"));
        }
        let is_behind_proxy = !listen.web.is_empty()
            && listen.web_tls.is_empty()
            && (web.websocket_url.is_some() || web.bosh_url.is_some());
        if is_behind_proxy && web.trusted_proxies.is_empty() && !self.auth.allow_plaintext {
            let what = "is empty, so web clients that come through a proxy to listen.web cannot log in";
            found.push(finding(
                "web.trusted_proxies",
                what,
                "the address of the proxy, such as \"127.0.0.1\"",
            ));
        }

        if components.listen.is_empty() && components.listen_tls.is_empty() && !components.external.is_empty()
        {
            let what = "is set, but no component can connect to this node";
            let allowed = "an address in components.listen or components.listen_tls";
            found.push(finding("components.external", what, allowed));
        }
    }

    fn warn_about_upload(&self, found: &mut Vec<Finding>) {
        let upload = &self.upload;
        let has_components = self.components.external.iter().any(|external| external.upload);
        if !upload.enabled {
            let what = "is false, so components with upload = true get no slots";
            found.extend(has_components.then(|| finding("upload.enabled", what, "true")));
            return;
        }

        // Uploads are enabled by default, so only these keys show that the operator expects them.
        let is_expected = upload.url.is_some()
            || upload.bucket_url.is_some()
            || upload.directory.is_some()
            || has_components;
        if upload.url.is_none() && self.web.websocket_url.is_some() {
            let what = "is not set, but web.websocket_url is, so users cannot upload files";
            let allowed = "the URL whose path /upload/ is routed to this server, or upload.enabled = false";
            found.push(finding("upload.url", what, allowed));
        } else if is_expected && upload.url.is_none() && self.listen.web_tls.is_empty() {
            let what = "is not set, and listen.web_tls has no address, so users cannot upload files";
            found.push(finding("upload.url", what, "an address in listen.web_tls, or the URL of a proxy"));
        }
        if is_expected {
            let mut obstacles: Vec<Finding> =
                self.xmpp.domains.iter().filter_map(|domain| self.upload_obstacle(domain)).collect();
            obstacles.dedup();
            found.extend(obstacles);
        }

        for (key, url) in [("upload.url", &upload.url), ("upload.bucket_url", &upload.bucket_url)] {
            if let Some(url) = url
                && is_exposed(url)
            {
                // XEP-0363 §4.
                found.push(finding(key, format!("\"{url}\" has no TLS, so clients refuse it"), "https://"));
            }
        }
        if has_components && (1..upload.max_file_bytes).contains(&upload.max_bytes_per_component) {
            let allowed = format!("0, or at least upload.max_file_bytes, which is {}", upload.max_file_bytes);
            found.push(finding(
                "upload.max_bytes_per_component",
                "is less than the maximum file size",
                allowed,
            ));
        }
    }
}

/// Clients skip an entry that they do not understand, and a call then fails only between certain networks.
fn warn_about_service(service: &ExternalService, found: &mut Vec<Finding>) {
    let ExternalService { kind, host, port, transport, .. } = service;
    let mut warn = |what: &str, allowed: &str| {
        found.push(finding("services.external", format!("{kind} at \"{host}\" {what}"), allowed));
    };

    let is_name = host.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
    if !is_name && host.parse::<IpAddr>().is_err() {
        let allowed = "a name or an IP address without scheme, brackets and port; the port has its own key";
        warn("has more than a host name in the host key", allowed);
    }
    if !CALL_SERVICES.contains(&kind.as_str()) {
        return warn(
            "has a type that clients ignore for calls",
            "\"stun\", \"stuns\", \"turn\" or \"turns\"",
        );
    }

    match transport.as_deref() {
        Some("udp") if kind.ends_with('s') => warn("needs DTLS, which clients do not support", "\"tcp\""),
        Some("udp" | "tcp") => {}
        Some(other) => warn(
            &format!("has the transport \"{other}\", which clients ignore"),
            "\"udp\" or \"tcp\"; TLS is the type \"turns\" or \"stuns\" with \"tcp\"",
        ),
        // XEP-0215 §2 recommends the transport and the port.
        None => warn("has no transport, so some clients ignore it", "transport = \"udp\" or \"tcp\""),
    }
    if port.is_none() {
        warn("has no port, so some clients ignore it", "its port, usually 3478, or 5349 with TLS");
    }

    let has_credentials =
        service.secret.is_some() || service.secret_file.is_some() || service.username.is_some();
    if kind.starts_with("turn") && !has_credentials {
        // RFC 8656 §5.
        warn("has no credentials, which TURN requires", "secret_file, or username with password_file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Config {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        std::fs::write(&file, format!("tls = {{ certificate = \"c\", key = \"k\" }}\n{text}\n")).unwrap();
        Config::load_with(&file, []).unwrap()
    }

    /// The warnings about a configuration with which a node starts.
    fn warnings(text: &str) -> Vec<String> {
        load(text).warnings().iter().map(ToString::to_string).collect()
    }

    fn assert_one(text: &str, expected: &str) {
        let found = warnings(text);
        assert!(matches!(&found[..], [one] if one.contains(expected)), "{text}: {found:?}");
    }

    const WEB: &str = "listen.web_tls = ['[::]:5281']\n";
    const PROXIED: &str = "listen.web = ['127.0.0.1:5282']\nweb.websocket_url = 'wss://a.example/ws'\n\
                           web.trusted_proxies = ['127.0.0.1']\n";

    fn bucket(url: &str) -> String {
        format!("upload = {{ bucket_url = '{url}', bucket_key_id = 'a', bucket_secret_file = 'f' }}")
    }

    fn component(domain: &str) -> String {
        format!("components.external = [{{ domain = '{domain}', secret_file = 'f', upload = true }}]\n")
    }

    #[test]
    fn a_new_source_names_the_administrators_who_lose_their_password() {
        let after = load(
            "xmpp.admins = ['ann@localhost', 'bot@localhost']\nsources.local_accounts = ['bot@localhost']\n\
             sources.http = [{ domain = 'localhost', url = 'https://a.example/login', secret_file = 'f' }]",
        );
        let found: String = after.weaker_logins_than(&load("")).iter().map(ToString::to_string).collect();
        assert!(found.contains("ann@localhost") && !found.contains("bot@localhost"), "{found}");
        assert!(after.weaker_logins_than(&after).is_empty());
    }

    #[test]
    fn sled_is_accepted_with_a_warning() {
        assert_one("storage.engine = 'sled'", "converted to fjall");
    }

    #[test]
    fn settings_that_work_cause_no_warning() {
        for text in [
            String::new(),
            WEB.to_owned(),
            format!("{PROXIED}upload.url = 'https://[2001:db8::1]'"),
            format!("{PROXIED}upload.enabled = false"),
            format!("{WEB}{}", bucket("http://[::1]:9000/files")),
            format!("{WEB}{}components.listen = ['127.0.0.1:5347']", component("irc.localhost")),
        ] {
            assert_eq!(warnings(&text), Vec::<String>::new(), "{text}");
        }
    }

    #[test]
    fn uploads_that_cannot_work_are_named() {
        assert_one("upload.url = 'https://a.example'", "upload.url: is set, but this node has no listener");
        assert_one(PROXIED, "web.websocket_url is, so users cannot upload files");
        assert_one(&bucket("https://s3.example/files"), "listen.web_tls has no address");
        assert_one(&format!("{WEB}{}", bucket("http://minio:9000/files")), "has no TLS");
        let taken = format!("{WEB}{}components.listen = ['127.0.0.1:5347']", component("upload.localhost"));
        assert_one(&taken, "upload service of this server is off for localhost");
    }

    #[test]
    fn settings_without_their_listener_are_named() {
        let untrusted = PROXIED.replace("['127.0.0.1']", "[]");
        assert_one(&format!("{untrusted}upload.enabled = false"), "cannot log in");
        assert_one("web.allowed_origins = ['*']", "web.allowed_origins: is set");
        assert_one(&format!("{WEB}web.trusted_proxies = ['10.0.0.1']"), "applies to listen.web only");
        assert_one(&format!("{WEB}{}", component("irc.localhost")), "no component can connect");
    }

    #[test]
    fn services_that_clients_ignore_are_named() {
        let good = "services.external = [{ type = 'turn', transport = 'udp', host = 'a.example', port = 3478, \
                    secret = 's' }]";
        for text in [good.to_owned(), good.replace("a.example", "2001:db8::1")] {
            assert_eq!(warnings(&text), Vec::<String>::new());
        }
        for (right, wrong, expected) in [
            ("'turn'", "'trun'", "has a type"),
            ("'turn'", "'TURN'", "has a type"),
            ("'turn'", "'turns'", "needs DTLS"),
            ("'udp'", "'tls'", "has the transport \"tls\""),
            ("a.example", "a.example:3478", "more than a host"),
            ("a.example", "turn:a.example", "more than a host"),
            ("a.example", "[2001:db8::1]", "more than a host"),
            ("transport = 'udp',", "", "has no transport"),
            ("port = 3478,", "", "has no port"),
            (", secret = 's'", "", "has no credentials"),
        ] {
            assert_one(&good.replace(right, wrong), expected);
        }
    }
}
