//! Section `[components]`: external components (XEP-0114).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use althing_proto::jid::DomainPart;
use serde::{Deserialize, Serialize};

use super::Config;
use super::hidden::Hidden;
use super::section::{Described, Kind, section};
use super::validate::{Finding, finding};

/// Least characters of a component's secret. Whoever listens to a handshake can try secrets against it at leisure.
pub const LEAST_SECRET: usize = 16;

section! {
    /// External components (XEP-0114): gateways, chat rooms or bots that run as separate processes and have their own
    /// domains. Keep their listeners inside your network, and this list the same on all nodes of a cluster.
    Components = "components" {
        /// Addresses where components connect without TLS, usually `127.0.0.1:5347`. If the list is empty, this listener is
        /// disabled.
        listen: Vec<SocketAddr> = Vec::new() => Machine, Restart;
        /// Addresses where components connect over direct TLS, with the certificate in `[tls]`.
        listen_tls: Vec<SocketAddr> = Vec::new() => Machine, Restart;
        /// The components that can connect, each in a table `[[components.external]]` with the keys `domain`, and `secret_file` (a file that contains the secret) or `secret` (at least
        /// 16 characters). The key `name` is optional; service discovery shows it. With `exclusive = true`, a second connection for the domain is refused with `conflict`.
        /// Otherwise, the domain's users are distributed across its connections, even on different nodes. With `upload = true`, the component can upload files (XEP-0363), as gateways do with
        /// attachments. The table `privileges` lets it act for users (XEP-0356): `domains` lists the entries of `xmpp.domains` whose users it can act for and in whose room services it
        /// can create rooms; `roster`, `roster_pushes` and `message` are `true` or `false`; `iq` lists the namespaces of the requests that it can send on a user's behalf. If a reload
        /// removes a component or changes its secret, its connections are closed with `host-gone` or `reset`.
        external: Vec<External> = Vec::new() => Secret, Reload;
        /// Maximum number of component connections across all listeners. Excess connections are closed immediately.
        connections: usize = 100, in 1..=100000 => Kept, Reload;
        /// Handshake timeout in seconds, including the TLS handshake.
        handshake_timeout_s: u64 = 30, in 1..=3600 => Kept, Reload;
        /// Maximum number of stanzas queued per component connection. Above this limit, the sender of a message or
        /// request gets `resource-constraint`, and presence is discarded.
        inbox_stanzas: usize = 8_192, in 16..=1048576 => Kept, Reload;
        /// Maximum number of bytes queued per component connection. Overflow is handled as for `inbox_stanzas`.
        inbox_bytes: usize = 16_777_216, in 65536..=4294967296 => Kept, Reload;
        /// Idle time in seconds before the server sends a whitespace keepalive to detect a dead connection.
        keepalive_s: u64 = 60, in 5..=86400 => Kept, Reload;
    }
}

/// A component that may attach.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct External {
    /// Its domain.
    pub domain: String,
    /// The secret that it shares with the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Hidden>,
    /// A file with the secret in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// What service discovery calls it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether it may have one connection only.
    #[serde(default)]
    pub exclusive: bool,
    /// Whether it gets upload slots (XEP-0363).
    #[serde(default)]
    pub upload: bool,
    /// What it may do for users.
    #[serde(default, skip_serializing_if = "Privileges::is_empty")]
    pub privileges: Privileges,
}

/// What a component may do for users (XEP-0356).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Privileges {
    /// The domains for whose users it acts, and in whose room services it can create rooms.
    pub domains: Vec<String>,
    /// Whether it reads rosters, and changes the contacts of its own domain in them.
    pub roster: bool,
    /// Whether it gets a push for each change of a roster.
    pub roster_pushes: bool,
    /// Whether it sends messages in the name of users.
    pub message: bool,
    /// The namespaces of the requests that it sends in the name of users.
    pub iq: Vec<String>,
}

impl Privileges {
    /// Whether they apply to `domain`.
    pub fn has_domain(&self, domain: &str) -> bool {
        self.domains.iter().any(|own| own == domain)
    }

    fn is_empty(&self) -> bool {
        *self == Privileges::default()
    }
}

impl Described for Vec<External> {
    const KIND: Kind = Kind::Tables(
        "`domain`, and `secret_file` or `secret`; optionally `name`, `exclusive`, `upload` and `privileges`",
    );

    fn resolve_paths(&mut self, base: &Path) {
        for component in self {
            component.secret_file.resolve_paths(base);
        }
    }
}

impl Config {
    /// The privileges of the component with this domain, if it is configured.
    pub fn privileges_of(&self, component: &str) -> Option<&Privileges> {
        let external = self.components.external.iter().find(|external| external.domain == component)?;
        Some(&external.privileges)
    }

    pub(super) fn check_components(&self, found: &mut Vec<Finding>) {
        const KEY: &str = "components.external";
        let components = &self.components;
        if !components.listen_tls.is_empty() && !self.has_certificate() {
            found.push(finding(
                "components.listen_tls",
                "has an address, but tls.certificate or tls.key is not set",
                "empty, or a certificate with its key in [tls]",
            ));
        }
        if components.inbox_bytes < self.limits.stanza_bytes {
            found.push(finding(
                "components.inbox_bytes",
                "cannot hold one stanza of limits.stanza_bytes",
                format!("at least {}", self.limits.stanza_bytes),
            ));
        }

        let mut seen = BTreeSet::new();
        for External { domain, secret, secret_file, privileges, .. } in &components.external {
            let mut refuse = |what: &str, allowed: &str| {
                found.push(finding(KEY, format!("\"{domain}\" {what}"), allowed));
            };
            match DomainPart::new(domain) {
                Err(_) => refuse("is not a valid domain", "domain names"),
                Ok(prepared) if prepared.as_str() != domain => {
                    refuse("is not in normalized form", &format!("\"{}\"", prepared.as_str()));
                }
                Ok(_) if self.xmpp.domains.contains(domain) => {
                    refuse("is in xmpp.domains as well", "a separate domain for each component");
                }
                Ok(_) if !seen.insert(domain) => refuse("is listed twice", "each domain once"),
                Ok(_) => {}
            }
            match (secret, secret_file) {
                (None, None) => refuse("has no secret", "secret_file or secret"),
                (Some(_), Some(_)) => refuse("has two secrets", "secret_file or secret, not both"),
                (Some(secret), None) if secret.expose().chars().count() < LEAST_SECRET => {
                    refuse("has a secret that can be guessed", "at least 16 random characters");
                }
                _ => {}
            }

            if privileges.domains.is_empty() && !privileges.is_empty() {
                refuse("has privileges, but no privileges.domains", "one or more of xmpp.domains");
            }
            for other in privileges.domains.iter().filter(|other| !self.xmpp.domains.contains(other)) {
                refuse(&format!("has \"{other}\" in privileges.domains"), "domains from xmpp.domains");
            }
            if privileges.roster_pushes && !privileges.roster {
                refuse("has privileges.roster_pushes without privileges.roster", "both, or no pushes");
            }
            if privileges.iq.iter().any(|name| !name.contains(':') || name.contains(char::is_control)) {
                let allowed = "namespaces, such as \"http://jabber.org/protocol/pubsub\"";
                refuse("has an entry in privileges.iq that is not a namespace", allowed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Config, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        std::fs::write(&file, format!("[tls]\ncertificate = \"c\"\nkey = \"k\"\n{text}")).unwrap();
        let variables = [("ALTHING__COMPONENTS__LISTEN".to_owned(), "127.0.0.1:5347".to_owned())];
        Config::load_with(&file, variables).map_err(|error| error.to_string())
    }

    const GOOD: &str = "[[components.external]]\ndomain = \"irc.localhost\"\nname = \"IRC\"\n";

    #[test]
    fn a_component_is_a_table_and_its_secret_is_not_shown() {
        let config = load(&format!("{GOOD}secret = \"0123456789abcdef\"\n")).unwrap();
        assert_eq!(config.components.listen.len(), 1);
        let [external] = &config.components.external[..] else { panic!("one") };
        assert_eq!((external.domain.as_str(), external.exclusive), ("irc.localhost", false));
        assert_eq!(external.secret.as_ref().unwrap().expose(), "0123456789abcdef");
        let shown = format!("{config:?}{}", toml::to_string(&config).unwrap());
        assert!(!shown.contains("0123456789abcdef"), "{shown}");
        let config = load(&format!("{GOOD}secret_file = \"irc.secret\"\n")).unwrap();
        let file = config.components.external[0].secret_file.clone().unwrap();
        assert!(file.is_absolute(), "counts from the directory of the configuration");
    }

    #[test]
    fn what_is_wrong_with_a_component_is_told() {
        let told = |text: &str| load(text).unwrap_err();
        assert!(told(GOOD).contains("\"irc.localhost\" has no secret"));
        assert!(told(&format!("{GOOD}secret = \"short\"\n")).contains("can be guessed"));
        let two = format!("{GOOD}secret_file = \"f\"\nsecret = \"0123456789abcdef\"\n");
        assert!(told(&two).contains("has two secrets"));
        let served = GOOD.replace("irc.localhost", "localhost");
        assert!(told(&format!("{served}secret_file = \"f\"\n")).contains("is in xmpp.domains as well"));
        let twice = format!("{GOOD}secret_file = \"f\"\n").repeat(2);
        assert!(told(&twice).contains("is listed twice"));
        let unknown = told(&format!("{GOOD}secret_fil = \"f\"\n"));
        assert!(unknown.contains("secret_fil"), "{unknown}");
        assert!(unknown.contains("allowed: list of tables"), "{unknown}");
    }

    #[test]
    fn a_variable_can_hold_the_list() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        std::fs::write(&file, "[tls]\ncertificate = \"c\"\nkey = \"k\"\n").unwrap();
        let list = "[{ domain = \"a.localhost\", secret_file = \"f\", exclusive = true }]";
        let variables = [("ALTHING__COMPONENTS__EXTERNAL".to_owned(), list.to_owned())];
        let config = Config::load_with(&file, variables).unwrap();
        assert!(config.components.external[0].exclusive);
    }
}
