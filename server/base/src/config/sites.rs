//! The key `web.sites`: the operator's own files on the web ports, and the hosts on which their scripts may run.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::section::{Described, Kind};
use super::urls::url_host;
use super::validate::{Finding, finding};
use super::{Config, SECTIONS, bucket_address, dns_name};

const KEY: &str = "web.sites";

/// An entry of `web.sites`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    /// The host name. A loaded configuration has it in A-labels and lower case.
    pub host: String,
    /// The directory with the files.
    pub directory: PathBuf,
    /// Whether the host belongs to the site's scripts instead of the server's pages. Only the operator can tell: the pages are served
    /// under any name, so browsers may hold tokens for a host that the configuration never mentions.
    #[serde(default)]
    pub scripts: bool,
}

impl Described for Vec<Site> {
    const KIND: Kind = Kind::Tables("`host`, `directory` and `scripts`");

    fn resolve_paths(&mut self, base: &Path) {
        for site in self {
            site.directory.resolve_paths(base);
        }
    }
}

impl Site {
    /// Whether `host`, in A-labels and without a port, is a spelling of this site's host.
    pub fn has_host(&self, host: &str) -> bool {
        self.host.eq_ignore_ascii_case(host.trim_suffix('.'))
    }

    /// Whether an HTTP or WebSocket URL leads to this site's host, on any port.
    pub fn has_url(&self, url: &str) -> bool {
        url_host(url).is_some_and(|host| self.has_host(&host))
    }

    /// As [`has_host`](Self::has_host), for a name that may be in U-labels.
    fn has_name(&self, name: &str) -> bool {
        idna::domain_to_ascii(name).is_ok_and(|host| self.has_host(&host))
    }
}

impl Config {
    /// The entries of `web.sites`.
    pub fn sites(&self) -> &[Site] {
        &self.web.sites
    }

    /// The site for the host of a request.
    pub fn site(&self, host: &str) -> Option<&Site> {
        self.sites().iter().find(|site| site.has_host(host))
    }

    /// Whether the scripts of `site` run. Its host then serves none of the server's pages.
    pub fn runs_scripts(&self, site: &Site) -> bool {
        // A domain can be added after the file was validated.
        site.scripts && self.key_that_claims(site).is_none()
    }

    /// The key by which users are sent to the server's pages on the host of `site`.
    fn key_that_claims(&self, site: &Site) -> Option<&'static str> {
        if self.xmpp.domains.iter().any(|domain| site.has_name(domain)) {
            return Some("xmpp.domains");
        }

        let urls = [
            ("invitations.url", &self.invitations.url),
            ("web.websocket_url", &self.web.websocket_url),
            ("web.bosh_url", &self.web.bosh_url),
        ];
        let claiming = urls.into_iter().find(|(_, url)| url.as_deref().is_some_and(|url| site.has_url(url)));
        claiming.map(|(key, _)| key)
    }

    /// The URL of `site`, without a path.
    pub fn site_url(&self, site: &Site) -> String {
        self.direct_web_url(&site.host).unwrap_or_else(|| format!("https://{}", site.host))
    }

    /// The hosts of the sites, if this node needs certificates for them. Without `listen.web_tls`, a proxy has them.
    pub fn tls_site_hosts(&self) -> Vec<String> {
        if self.listen.web_tls.is_empty() {
            return Vec::new();
        }
        self.sites().iter().map(|site| site.host.clone()).collect()
    }

    /// The files and directories that the configuration names, each with its key, except those of the sites. They are taken from the
    /// sections' descriptions, so that a new key for a secret cannot be forgotten.
    ///
    /// # Errors
    /// A path is not in UTF-8.
    pub fn private_paths(&self) -> Result<Vec<(String, PathBuf)>, serde_json::Error> {
        let values = serde_json::to_value(self)?;
        let mut paths = Vec::new();
        for section in SECTIONS {
            for key in section.keys {
                let value = &values[section.name][key.name];
                let named: Vec<&str> = match key.kind {
                    Kind::Path => value.as_str().into_iter().collect(),
                    Kind::Tables(_) => files_in_tables(value).collect(),
                    _ => continue,
                };
                for path in named.into_iter().map(Path::new).filter(|path| bucket_address(path).is_none()) {
                    paths.push((format!("{}.{}", section.name, key.name), path.to_owned()));
                }
            }
        }
        Ok(paths)
    }

    /// Gives the hosts the form that browsers send. Invalid names are left for [`Config::validate`].
    pub(super) fn prepare_sites(&mut self) {
        for site in &mut self.web.sites {
            if let Some(host) = dns_name(&site.host) {
                site.host = host;
            }
        }
    }

    pub(super) fn check_sites(&self, found: &mut Vec<Finding>) {
        for (index, site) in self.sites().iter().enumerate() {
            let host = &site.host;
            if dns_name(host).is_none() {
                let allowed = "a name such as \"www.example.org\", without a scheme, port or wildcard";
                found.push(finding(KEY, format!("\"{host}\" is not a host name"), allowed));
            } else if self.sites()[..index].iter().any(|earlier| earlier.has_host(host)) {
                found.push(finding(KEY, format!("\"{host}\" is listed twice"), "each host once"));
            }
        }
        self.find_blocked_scripts(found);
    }

    /// Reports the sites that ask for scripts on a host with the server's pages.
    pub(super) fn find_blocked_scripts(&self, found: &mut Vec<Finding>) {
        for site in self.sites().iter().filter(|site| site.scripts) {
            if let Some(key) = self.key_that_claims(site) {
                let what = format!(
                    "scripts cannot run on {}, which is in {key}, because they could read users' login tokens",
                    site.host
                );
                found.push(finding(KEY, what, "a host name of its own for this site, or scripts = false"));
            }
        }
    }
}

/// The values of the fields that name files, in a list of tables.
fn files_in_tables(tables: &Value) -> impl Iterator<Item = &str> {
    let names_file = |field: &str| matches!(field, "certificate" | "key" | "ca") || field.ends_with("_file");
    let fields = tables.as_array().into_iter().flatten().filter_map(Value::as_object).flatten();
    fields.filter(move |(field, _)| names_file(field)).filter_map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use crate::config::tests::with_relative_paths;

    #[test]
    fn every_path_but_that_of_a_site_is_private() {
        let config = with_relative_paths();
        let paths = format!("{config:?}").matches("\"relative\"").count();
        assert_eq!(config.private_paths().unwrap().len(), paths - config.sites().len());
    }
}
