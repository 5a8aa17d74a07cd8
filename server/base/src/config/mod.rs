//! The configuration: one struct a section, defaults written out.
//!
//! Three layers, the later wins: built-in defaults, one TOML file, environment variables
//! `ALTHING__SECTION__KEY`. Every key, its default, its properties and its text stand in one place, the sections'
//! definitions; [`reference`] makes the reference page and the example file from them.

mod access;
mod account_sources;
mod acme;
mod api;
mod backup;
mod change;
mod cluster;
mod commands;
mod compatibility;
mod components;
mod console;
mod contact;
mod database;
mod domain_settings;
mod error;
mod events;
mod federation;
mod filters;
mod health;
mod hidden;
mod hosts;
mod invitations;
mod isolation;
mod limits;
mod listen;
mod log_filter;
mod messages;
mod moderation;
mod network;
mod node;
mod oidc;
pub mod origin;
mod properties;
mod proxy65;
mod pubsub;
pub mod reference;
mod restore;
mod rooms;
pub mod section;
mod services;
mod sites;
mod sources;
mod syntax;
mod text;
mod upload;
mod urls;
mod validate;
mod warnings;
mod web;
mod why;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use althing_proto::jid;

pub use access::{Auth, MECHANISMS, Registration, Search};
pub use account_sources::{HttpSource, JwtSource, LdapSource, LdapSync, Sources};
pub use acme::{Acme, dns_name};
pub use api::Api;
pub use backup::{AgeRecipients, Backup, bucket_address};
pub use change::Change;
pub use cluster::check_address;
pub use cluster::{Cluster, InitialNode, is_cluster_name};
pub use commands::Commands;
pub use compatibility::Compatibility;
pub use components::{Components, External, LEAST_SECRET, Privileges};
pub use console::{Console, ConsoleRole, HeldRole, RoleGrant};
pub use contact::Contact;
pub use domain_settings::{EffectiveSettings, OwnSettings, SettingError};
pub use error::{ConfigError, Problem};
pub use events::Events;
pub use federation::{Federation, HostEntry};
pub use filters::{
    AddressPattern, FilterAction, FilterKind, FilterOutage, FilterRelation, FilterRule, Filters,
};
pub use health::Health;
pub use hidden::Hidden;
pub use hosts::{AddedDomains, DomainService, Host, HostError, RefusedDomain};
pub use invitations::Invitations;
pub use limits::Limits;
pub use listen::{CertificateFiles, Http, Listen, Tls, TlsVersion};
pub use log_filter::directives as log_directives;
pub use messages::{Archive, ArchiveWhat, Durability, HostMessages, Messages, Offline, Push, Receipts};
pub use moderation::{BlockListAddress, Moderation};
pub use network::Network;
pub use node::{Backend, Log, LogFormat, Node, Runtime, Storage, StorageEngine, Xmpp};
pub use oidc::OidcSource;
pub use properties::needs_restart;
pub use properties::{KeyClass, key_class};
pub use proxy65::Proxy65;
pub use pubsub::{Creators, Pubsub};
pub use restore::Restore;
pub use rooms::Rooms;
pub use services::{ExternalService, Services};
pub use sites::Site;
pub use sources::ENV_PREFIX;
pub use text::{read_pem, read_secret, read_text};
pub use upload::Upload;
pub use urls::{is_web_url, url_host};
pub use validate::Finding;
pub use web::Web;
pub use why::Why;

use section::{Key, Section};

/// Makes [`Config`] and [`SECTIONS`] from one list of sections.
macro_rules! sections {
    ($($field:ident: $type:ident,)+) => {
        /// The whole configuration of one node.
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct Config {
            $(
                #[doc = concat!("Section `[", stringify!($field), "]`.")]
                pub $field: $type,
            )+
            /// The domains that come from the store. See [`Config::with_added`].
            #[serde(skip)]
            pub added: AddedDomains,
            /// The keys that the file or the environment sets, as `section.key`, even if only to their defaults.
            #[serde(skip)]
            pub explicit_keys: BTreeSet<String>,
        }

        /// All sections, in the order of the reference.
        pub const SECTIONS: &[SectionInfo] = &[$($type::INFO,)+];

        impl Config {
            /// [`Section::unequal_keys`] of all sections, each with its section's name.
            fn unequal_keys(&self, other: &Config) -> Vec<(&'static str, &'static str)> {
                let mut keys = Vec::new();
                for (section, names) in [$(($type::INFO.name, self.$field.unequal_keys(&other.$field)),)+] {
                    keys.extend(names.into_iter().map(|name| (section, name)));
                }
                keys
            }

            /// [`Section::keep_fixed`] for all sections.
            fn keep_fixed(&self, wanted: &mut Config) {
                $(self.$field.keep_fixed(&mut wanted.$field);)+
            }

            /// [`Section::resolve_paths`] for all sections.
            fn resolve_all_paths(&mut self, base: &Path) {
                $(self.$field.resolve_paths(base);)+
            }
        }
    };
}

sections! {
    node: Node,
    xmpp: Xmpp,
    contact: Contact,
    listen: Listen,
    tls: Tls,
    acme: Acme,
    web: Web,
    api: Api,
    console: Console,
    events: Events,
    upload: Upload,
    proxy65: Proxy65,
    cluster: Cluster,
    components: Components,
    services: Services,
    auth: Auth,
    sources: Sources,
    registration: Registration,
    invitations: Invitations,
    search: Search,
    pubsub: Pubsub,
    rooms: Rooms,
    compatibility: Compatibility,
    moderation: Moderation,
    federation: Federation,
    messages: Messages,
    archive: Archive,
    offline: Offline,
    receipts: Receipts,
    push: Push,
    filters: Filters,
    limits: Limits,
    storage: Storage,
    backup: Backup,
    restore: Restore,
    health: Health,
    why: Why,
    commands: Commands,
    log: Log,
    http: Http,
    runtime: Runtime,
}

/// What is known of a section: name, text, keys.
#[derive(Debug, Clone, Copy)]
pub struct SectionInfo {
    /// The section's name between brackets.
    pub name: &'static str,
    /// Its doc comment, a line an entry.
    pub about: &'static [&'static str],
    /// Its keys, in the order of the reference.
    pub keys: &'static [Key],
}

/// The section with this name, if there is one.
fn find_section(name: &str) -> Option<&'static SectionInfo> {
    SECTIONS.iter().find(|info| info.name == name)
}

/// The key `section.name`, if there is one.
fn find_key(section: &str, name: &str) -> Option<&'static Key> {
    find_section(section)?.keys.iter().find(|key| key.name == name)
}

/// The variables of this process.
fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
}

impl Config {
    /// Reads `file`, lays the environment of this process over it and checks the result.
    ///
    /// Relative paths in it count from the directory of `file`.
    ///
    /// # Errors
    ///
    /// Every problem found, each with the file or variable it stands in, the key, and what is allowed.
    pub fn load(file: &Path) -> Result<Config, ConfigError> {
        Config::load_with(file, environment())
    }

    /// As [`Config::load`], without the rules for running a node: a command on another machine has no node name or address.
    ///
    /// # Errors
    ///
    /// A file that cannot be read, unknown keys, or values of the wrong type.
    pub fn load_for_command(file: &Path) -> Result<Config, ConfigError> {
        let (mut config, _) = sources::read(file, environment())?;
        config.prepare_addresses();
        config.resolve_paths(file.parent().unwrap_or(Path::new("")));
        Ok(config)
    }

    /// `node.data_dir` alone: to find a running node, whose file may have become wrong in other places.
    ///
    /// # Errors
    ///
    /// A file that cannot be read, or is no TOML.
    pub fn data_dir(file: &Path) -> anyhow::Result<PathBuf> {
        let base = file.parent().unwrap_or(Path::new(""));
        if let Some(dir) = std::env::var_os(format!("{ENV_PREFIX}NODE__DATA_DIR")) {
            return Ok(base.join(dir));
        }
        let table = sources::read_table(file)?;
        let dir = table.get("node").and_then(|node| node.get("data_dir")).and_then(toml::Value::as_str);
        Ok(base.join(dir.map_or_else(|| Node::default().data_dir, PathBuf::from)))
    }

    /// As [`Config::load`], with the environment handed in.
    ///
    /// # Errors
    ///
    /// As [`Config::load`].
    pub fn load_with(
        file: &Path,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigError> {
        let (mut config, origins) = sources::read(file, variables)?;
        config.prepare_addresses();
        let problems: Vec<Problem> = config
            .validate()
            .into_iter()
            .map(|finding| {
                let origin = sources::origin(&origins, &finding.key);
                finding.into_problem(&origin)
            })
            .collect();
        if !problems.is_empty() {
            return Err(ConfigError::new(problems));
        }
        config.resolve_paths(file.parent().unwrap_or(Path::new("")));
        Ok(config)
    }

    /// Gives domains and accounts the form by which clients and stored keys are compared (RFC 7622), however they are
    /// spelled. What is no address is left for [`Config::validate`].
    fn prepare_addresses(&mut self) {
        self.federation.prepare_domains();
        self.prepare_sites();
        let xmpp =
            self.xmpp.domains.iter_mut().chain(&mut self.xmpp.admins).chain(&mut self.auth.anonymous_hosts);
        let hosts = self.messages.hosts.iter_mut().map(|host| &mut host.domain);
        let hosts = hosts.chain(self.xmpp.hosts.iter_mut().flat_map(Host::addresses_mut));
        let components = self.components.external.iter_mut().flat_map(|component| {
            std::iter::once(&mut component.domain).chain(&mut component.privileges.domains)
        });
        let roles = self.console.roles.iter_mut().flat_map(RoleGrant::addresses_mut);
        for address in xmpp.chain(hosts).chain(components).chain(roles).chain(self.sources.addresses_mut()) {
            if let Ok(jid) = jid::parse(address) {
                *address = jid.into_inner();
            }
        }
    }

    /// Makes relative paths count from `base`.
    fn resolve_paths(&mut self, base: &Path) {
        // A bucket's address only has the type of a path.
        let bucket = self.backup.destination.take_if(|path| bucket_address(path).is_some());
        self.resolve_all_paths(base);
        if bucket.is_some() {
            self.backup.destination = bucket;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        std::fs::write(&file, text).unwrap();
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Config::load_with(&file, variables)
            .map_err(|error| error.to_string().replace(&*dir.path().to_string_lossy(), "DIR"))
    }

    #[test]
    fn domains_and_accounts_may_be_spelled_in_any_form() {
        let text = "[xmpp]\ndomains = [\"xn--Mnchen-3ya.example.\", \"Example.ORG\"]\n\
                    admins = [\"Kim@EXAMPLE.org\"]\n";
        let config = load(&(text.to_owned() + TLS), &[]).unwrap();
        assert_eq!(config.xmpp.domains, ["m\u{fc}nchen.example", "example.org"]);
        assert_eq!(config.xmpp.admins, ["kim@example.org"]);
    }

    const TLS: &str = "[tls]\ncertificate = \"c.pem\"\nkey = \"/k.pem\"\n";

    #[test]
    fn defaults_stand_where_the_file_is_silent() {
        let config = load(TLS, &[]).unwrap();
        assert_eq!(config.limits, Limits::default());
        assert_eq!(config.xmpp.domains, ["localhost"]);
    }

    #[test]
    fn relative_paths_count_from_the_file() {
        let config = load(TLS, &[]).unwrap();
        assert!(config.tls.certificate.unwrap().is_absolute());
        assert_eq!(config.tls.key.unwrap(), Path::new("/k.pem"));
    }

    /// A configuration in which each key and each field of a table that names a file has the value `relative`.
    pub(super) fn with_relative_paths() -> Config {
        let tables = r#"
            tls.certificates = [{ certificate = "relative", key = "relative" }]
            web.sites = [{ host = "a", directory = "relative" }]
            components.external = [{ domain = "a", secret_file = "relative" }]
            services.external = [{ type = "turn", host = "a", secret_file = "relative", password_file = "relative" }]
            filters.rules = [{ name = "a", action = "ask", secret_file = "relative", ca = "relative" }]
            [sources]
            ldap = [{ domain = "a", servers = [], base = "a", bind_password_file = "relative", ca = "relative" }]
            jwt = [{ domain = "a", issuer = "a", audience = "a", keys_file = "relative", ca = "relative" }]
            http = [{ domain = "a", url = "a", secret_file = "relative", ca = "relative" }]
            oidc = [{ domain = "a", issuer = "a", client_id = "a", client_secret_file = "relative", ca = "relative" }]
        "#;
        let mut values = serde_json::to_value(Config::default()).unwrap();
        let tables: serde_json::Value = toml::from_str(tables).unwrap();
        for section in SECTIONS {
            for key in section.keys {
                if key.kind == section::Kind::Path {
                    values[section.name][key.name] = "relative".into();
                } else if let Some(list) = tables[section.name].get(key.name) {
                    values[section.name][key.name] = list.clone();
                }
            }
        }
        serde_json::from_value(values).unwrap()
    }

    #[test]
    fn every_path_counts_from_the_file_but_a_bucket_does_not() {
        let mut config = with_relative_paths();
        let paths = format!("{config:?}").matches("\"relative\"").count();
        config.resolve_paths(Path::new("/etc"));
        assert_eq!(format!("{config:?}").matches("\"/etc/relative\"").count(), paths, "{config:?}");

        config.backup.destination = Some("s3://backups/chat".into());
        config.resolve_paths(Path::new("/etc"));
        assert_eq!(config.backup.destination.unwrap(), Path::new("s3://backups/chat"));
    }

    #[test]
    fn the_data_directory_is_found_in_a_file_that_is_wrong_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        for (text, expected) in [
            ("[node]\ndata_dir = \"data\"\n[limits]\ndepth = \"x\"\n", dir.path().join("data")),
            ("[nose]\n", Node::default().data_dir),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(Config::data_dir(&file).unwrap(), expected);
        }
        std::fs::write(&file, "[node").unwrap();
        assert!(Config::data_dir(&file).is_err());
    }

    #[test]
    fn a_key_that_is_set_to_its_default_is_explicit() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("althing.toml");
        std::fs::write(&file, "[listen]\nhttp = \"0.0.0.0:5280\"\n").unwrap();

        let variable = ("ALTHING__SEARCH__ENABLED".to_owned(), "false".to_owned());
        let (config, _) = sources::read(&file, [variable]).unwrap();

        assert_eq!(Vec::from_iter(&config.explicit_keys), ["listen.http", "search.enabled"]);
        assert!(config.has_chosen_metrics_address());
        assert!(!Config::default().has_chosen_metrics_address());
    }

    #[test]
    fn environment_wins_over_the_file() {
        let text = format!("{TLS}min_version = \"1.3\"\n[limits]\ndepth = 32\n");
        let config = load(
            &text,
            &[
                ("ALTHING__LIMITS__DEPTH", "16"),
                ("ALTHING__TLS__MIN_VERSION", "1.2"),
                ("ALTHING__NODE__NAME", "7"),
                ("ALTHING__XMPP__DOMAINS", "a.example, b.example"),
                ("ALTHING__LISTEN__C2S", "[\"127.0.0.1:1\"]"),
                ("ALTHING__REGISTRATION__ENABLED", "true"),
                ("UNRELATED", "x"),
            ],
        )
        .unwrap();
        assert_eq!(config.limits.depth, 16);
        assert_eq!(config.tls.min_version, TlsVersion::V1_2);
        assert_eq!(config.node.name, "7");
        assert_eq!(config.xmpp.domains, ["a.example", "b.example"]);
        assert_eq!(config.listen.c2s, ["127.0.0.1:1".parse().unwrap()]);
        assert!(config.registration.enabled);
    }

    #[test]
    fn empty_listeners_are_possible() {
        let config = load("[listen]\nc2s = []\nc2s_tls = []\n", &[("ALTHING__LISTEN__C2S_TLS", "")]).unwrap();
        assert!(config.listen.c2s.is_empty() && config.listen.c2s_tls.is_empty());
    }

    #[test]
    fn unknown_keys_are_named_with_those_that_exist() {
        let error = load("[log]\nfilters = \"info\"\n[nose]\nx = 1\n", &[("ALTHING__LOG__LEVEL", "info")])
            .unwrap_err();
        assert!(
            error.contains("DIR/althing.toml: log.filters: unknown key\n    allowed: filter, format"),
            "{error}"
        );
        assert!(
            error.contains("DIR/althing.toml: nose: unknown section\n    allowed: node, xmpp,"),
            "{error}"
        );
        assert!(
            error.contains("environment variable ALTHING__LOG__LEVEL: log.level: unknown key"),
            "{error}"
        );
    }

    #[test]
    fn wrong_types_name_source_key_and_what_is_allowed() {
        let error = load("[limits]\ndepth = \"deep\"\n", &[]).unwrap_err();
        assert!(error.contains("DIR/althing.toml: limits.depth: "), "{error}");
        assert!(error.contains("allowed: whole number from 8 to 1024"), "{error}");
        let error = load("", &[("ALTHING__TLS__MIN_VERSION", "1.1")]).unwrap_err();
        assert!(
            error.contains("environment variable ALTHING__TLS__MIN_VERSION: tls.min_version: "),
            "{error}"
        );
        assert!(error.contains("allowed: \"1.2\" or \"1.3\""), "{error}");
        let error = load("[listen]\nhttp = \"here\"\n", &[]).unwrap_err();
        assert!(error.contains("listen.http") && error.contains("allowed: address:port"), "{error}");
    }

    #[test]
    fn values_come_from_defaults_the_file_and_the_environment() {
        let values = |text: &str, variables| {
            let config = load(&format!("{TLS}{text}"), variables).unwrap().with_added(&[]).0;
            (config.search.results, config.restore.wait)
        };
        assert_eq!(values("", &[]), (50, false));
        let text = "[search]\nresults = 6\n[restore]\nwait = true\n";
        assert_eq!(values(text, &[]), (6, true));
        let variables = [("ALTHING__SEARCH__RESULTS", "7"), ("ALTHING__RESTORE__WAIT", "false")];
        assert_eq!(values(text, &variables), (7, false));
    }

    #[test]
    fn a_number_out_of_range_names_the_source_the_key_and_the_range() {
        let error = load(&format!("{TLS}[search]\nresults = 501"), &[]).unwrap_err();
        assert!(error.contains("DIR/althing.toml: search.results: 501 is out of range"), "{error}");
        assert!(error.contains("allowed: whole number from 1 to 500"), "{error}");
    }

    #[test]
    fn internal_fields_are_not_sections() {
        for name in ["added", "explicit_keys"] {
            let error = load(&format!("{TLS}[{name}]\n"), &[]).unwrap_err();
            assert!(error.contains(&format!("{name}: unknown section")), "{error}");
        }
    }

    #[test]
    fn broken_toml_names_file_and_line() {
        let error = load("[log]\nfilter = \n", &[]).unwrap_err();
        assert!(error.contains("DIR/althing.toml") && error.contains("line 2"), "{error}");
    }

    #[test]
    fn a_missing_file_is_named() {
        let error = Config::load_with(Path::new("/nowhere/althing.toml"), []).unwrap_err();
        assert!(error.to_string().contains("/nowhere/althing.toml"), "{error}");
    }

    #[test]
    fn sections_and_structs_agree() {
        let toml::Value::Table(written) = toml::Value::try_from(Config::default()).unwrap() else {
            panic!("a config is a table");
        };
        assert_eq!(written.len(), SECTIONS.len());
        for section in SECTIONS {
            let keys = written[section.name].as_table().unwrap();
            assert!(keys.keys().all(|key| find_key(section.name, key).is_some()));
        }
    }
}
