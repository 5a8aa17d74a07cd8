//! Section `[acme]`: certificates that the server orders itself (RFC 8555).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use super::Config;
use super::section::section;
use super::urls::url_host;
use super::validate::{Finding, finding};

/// The directory of Let's Encrypt.
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Last labels of names that cannot be reached from the internet (RFC 6761, RFC 6762).
const PRIVATE_SUFFIXES: [&str; 3] = [".localhost", ".local", ".internal"];

section! {
    /// Automatic certificate issuance and renewal (ACME, RFC 8555). Keep the section the same on all nodes of a cluster,
    /// except for `listen`.
    Acme = "acme" {
        /// Whether the server orders a certificate for each of its names. `tls.certificate` and `tls.key` are then optional.
        enabled: bool = false => Machine, Restart;
        /// ACME directory URL of the certificate authority (CA). The default is Let's Encrypt.
        directory: String = LETS_ENCRYPT.to_owned() => Machine, Reload;
        /// Contact email address to give to the CA.
        email: Option<String> = None, like "\"admin@example.org\"" => Machine, Reload;
        /// Whether you accept the CA's terms of service, which is required. Let's Encrypt's terms are at
        /// `https://letsencrypt.org/repository/`.
        accept_terms: bool = false => Machine, Reload;
        /// Listen addresses for HTTP-01 challenges. The CA connects to port 80 of each name.
        listen: Vec<SocketAddr> = vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, 80))] => Machine, Restart;
        /// PEM file with CAs to trust when connecting to `directory`, in addition to the system's.
        ca: Option<PathBuf> = None, like "\"/etc/althing/tls/acme-root.pem\"" => Machine, Reload;
        /// Additional names to obtain certificates for, such as a component's domain.
        extra_names: Vec<String> = Vec::new() => Machine, Reload;
        /// Names that get no certificate, such as one without a DNS record, or one that has a certificate in `[tls]`.
        skip_names: Vec<String> = Vec::new() => Machine, Reload;
    }
}

/// `name` as it stands in a certificate: in A-labels and lower case. `None` if it is an IP address, a wildcard, or no name.
pub fn dns_name(name: &str) -> Option<String> {
    let name = idna::domain_to_ascii_strict(name.trim_suffix('.')).ok()?;
    name.parse::<IpAddr>().is_err().then_some(name)
}

impl Acme {
    /// Whether the authority can have a certificate for `name`. An authority of your own knows private names too.
    fn can_issue(&self, name: &str) -> bool {
        let is_public = name.contains('.') && !PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        is_public || self.directory != LETS_ENCRYPT
    }

    fn skips(&self, name: &str) -> bool {
        self.skip_names.iter().any(|skipped| dns_name(skipped).as_deref() == Some(name))
    }
}

impl Config {
    /// Whether the node has a certificate for clients: from a file, or by ACME.
    pub fn has_certificate(&self) -> bool {
        self.acme.enabled || (self.tls.certificate.is_some() && self.tls.key.is_some())
    }

    /// The names under which clients, browsers and other servers make TLS connections to this server, the domains first.
    fn tls_names(&self) -> Vec<String> {
        let mut names = self.xmpp.domains.clone();
        // Without this listener, a proxy has the certificate for these hosts.
        if !self.listen.web_tls.is_empty() {
            let upload =
                self.upload.url.iter().filter(|url| self.upload.enabled && url.starts_with("https://"));
            names.extend(
                upload
                    .chain(&self.web.websocket_url)
                    .chain(&self.web.bosh_url)
                    .filter_map(|url| url_host(url)),
            );
        }
        names.extend(self.tls_site_hosts());
        names.extend(self.federated_services());
        names.extend(self.acme.extra_names.iter().cloned());
        names
    }

    /// The names that get a certificate each by ACME, in A-labels, the domains first. Empty unless `acme.enabled` is true.
    pub fn acme_names(&self) -> Vec<String> {
        let acme = &self.acme;
        if !acme.enabled {
            return Vec::new();
        }

        let mut names = Vec::new();
        for name in self.tls_names().iter().filter_map(|name| dns_name(name)) {
            if acme.can_issue(&name) && !acme.skips(&name) && !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    pub(super) fn check_acme(&self, found: &mut Vec<Finding>) {
        let acme = &self.acme;
        if acme.enabled && !acme.accept_terms {
            let allowed = "true, after you have read the terms of service of the certificate authority";
            found.push(finding("acme.accept_terms", "is false, but acme.enabled is true", allowed));
        }
        // RFC 8555 §6.1.
        let url = acme.directory.parse::<hyper::Uri>();
        if !url.is_ok_and(|url| {
            url.scheme_str() == Some("https") && url.host().is_some_and(|host| !host.is_empty())
        }) {
            let what = format!("\"{}\" cannot be used", acme.directory);
            found.push(finding("acme.directory", what, "a URL with https://"));
        }
        if let Some(email) = acme.email.as_deref().filter(|email| !is_email(email)) {
            let what = format!("\"{email}\" is not an e-mail address");
            found.push(finding("acme.email", what, "one address, such as \"admin@example.org\""));
        }
        for (key, names) in [("acme.extra_names", &acme.extra_names), ("acme.skip_names", &acme.skip_names)] {
            for name in names.iter().filter(|name| dns_name(name).is_none()) {
                let allowed = "names such as chat.example.org, without wildcards and IP addresses";
                found.push(finding(key, format!("\"{name}\" is not a DNS name"), allowed));
            }
        }
    }

    pub(super) fn warn_about_acme(&self, found: &mut Vec<Finding>) {
        let acme = &self.acme;
        if !acme.enabled {
            return;
        }
        if acme.listen.is_empty() {
            let what = "is empty, so the CA cannot verify names at this node";
            found.push(finding("acme.listen", what, "an address that receives the traffic for port 80"));
        }
        let names = self.tls_names();
        let is_impossible =
            |name: &&str| dns_name(name).is_none_or(|name| !acme.can_issue(&name) && !acme.skips(&name));
        let impossible: Vec<&str> = names.iter().map(String::as_str).filter(is_impossible).collect();
        if !impossible.is_empty() && self.tls.certificate.is_none() && self.tls.certificates.is_empty() {
            let what =
                format!("is true, but the CA cannot issue a certificate for {}", impossible.join(", "));
            found.push(finding("acme.enabled", what, "public DNS names, or a certificate in [tls]"));
        }
        for skipped in &acme.skip_names {
            if !names.iter().any(|name| dns_name(name) == dns_name(skipped)) {
                let what = format!("has \"{skipped}\", which would get no certificate anyway");
                found.push(finding("acme.skip_names", what, format!("some of {}", names.join(", "))));
            }
        }
    }
}

/// RFC 8555 §7.3: one address, which fits into a `mailto:` URL without further fields.
fn is_email(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() && !",?:<>@".contains(c);
    text.rsplit_once('@').is_some_and(|(user, host)| {
        !user.is_empty() && user.chars().all(is_plain) && dns_name(host).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Config, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        std::fs::write(&file, text).unwrap();
        Config::load_with(&file, []).map_err(|error| error.to_string())
    }

    const ON: &str = "acme.enabled = true\nacme.accept_terms = true\n";

    fn names(text: &str) -> Vec<String> {
        load(&format!("{ON}xmpp.domains = ['Bücher.example']\n{text}")).unwrap().acme_names()
    }

    #[test]
    fn the_names_are_those_to_which_others_connect() {
        const DOMAIN: &str = "xn--bcher-kva.example";
        assert_eq!(names(""), [DOMAIN]);
        let urls =
            "upload.url = 'https://Files.example:8443'\nweb.websocket_url = 'wss://files.example/ws'\n";
        assert_eq!(names(urls), [DOMAIN], "a proxy has the certificate");
        assert_eq!(names(&format!("{urls}listen.web_tls = ['[::]:443']")), [DOMAIN, "files.example"]);
        assert_eq!(
            names(
                "federation.enabled = true\nacme.skip_names = ['pubsub.bücher.example']\n\
                 acme.extra_names = ['irc.example.', 'nas.local']"
            ),
            [DOMAIN, "conference.xn--bcher-kva.example", "irc.example"]
        );
        assert!(Config::default().acme_names().is_empty());
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("acme.enabled = true".to_owned(), "acme.accept_terms: is false"),
            (format!("{ON}acme.directory = 'http://a.example/dir'"), "acme.directory"),
            (format!("{ON}acme.email = 'a@b.example, c@d.example'"), "is not an e-mail address"),
            (format!("{ON}acme.email = 'mailto:a@b.example'"), "is not an e-mail address"),
            (format!("{ON}acme.extra_names = ['*.example.org']"), "is not a DNS name"),
            (format!("{ON}acme.extra_names = ['../x']"), "is not a DNS name"),
            (format!("{ON}acme.extra_names = ['192.0.2.1']"), "is not a DNS name"),
            (format!("{ON}tls.key = 'k'"), "the other key of the pair is"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn settings_without_effect_are_named() {
        const PUBLIC: &str = "xmpp.domains = ['a.example']\n";
        let warnings = |text: &str| -> Vec<String> {
            load(&format!("{ON}{text}")).unwrap().warnings().iter().map(ToString::to_string).collect()
        };
        assert_eq!(warnings(PUBLIC), Vec::<String>::new());
        assert_eq!(warnings("acme.directory = 'https://ca.internal/dir'"), Vec::<String>::new());
        for (text, expected) in [
            (String::new(), "cannot issue a certificate for localhost"),
            (format!("{PUBLIC}acme.listen = []"), "acme.listen: is empty"),
            (format!("{PUBLIC}acme.skip_names = ['b.example']"), "no certificate anyway"),
        ] {
            let found = warnings(&text);
            assert!(matches!(&found[..], [one] if one.contains(expected)), "{text}: {found:?}");
        }
    }
}
