//! Section `[sources]`: domains whose accounts come from a directory, an issuer of tokens or a web service.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use althing_proto::jid::BareJid;

use super::section::{Described, Kind, section};
use super::urls::{WEB_URL, is_exposed, is_web_url, parse_endpoint};
use super::validate::{Finding, finding};
use super::{Config, OidcSource};

section! {
    /// External authentication (`docs/operators/directories.md`). A domain can have a directory or a web service, a token issuer, or both.
    /// Its users log in with PLAIN, regardless of `auth.mechanisms`. In each table, `ca` is a PEM file with CAs to trust in addition to the
    /// system's. With a `name_pattern` such as `"{user}@corp.example"`, the source identifies users by addresses in another domain.
    Sources = "sources" {
        /// LDAP directories, each in a table `[[sources.ldap]]`. `servers` is a list of `ldaps://` or `ldap://` URLs; the latter
        /// use StartTLS unless `starttls = false`. The server binds as `bind_dn` with the password in `bind_password_file`, or
        /// anonymously. It searches below `base` for the entry whose `name_attribute` (default `uid`) is the user name or the
        /// JID, and that matches `filter`. An account belongs to the entry with the same value of `id_attributes` (default
        /// `["objectGUID", "entryUUID"]`; the first one present). With a table `[sources.ldap.sync]`, one node reads the
        /// directory every `interval_s` (default 300): it creates accounts, disables the accounts of departed users, and copies
        /// names and photos unless `profiles = false`. Groups below `group_base` (default `base`) that match the `roster_groups`
        /// filter become shared roster groups, the members of the DN `admin_group` become administrators, and
        /// the table `rooms` maps room addresses to group DNs.
        ldap: Vec<LdapSource> = Vec::new() => Kept, Reload;
        /// Issuers of JSON Web Tokens, each in a table `[[sources.jwt]]`. `keys_file` or `keys_url` provides the keys, as JWKs or in
        /// PEM; a file can also hold a shared secret. A token must have `issuer` and `audience`, and the user name or the JID in `user_claim` (default `sub`). Clients whose
        /// token is refused get `discovery_url`, the URL of the issuer's OpenID configuration. If neither `keys_file` nor `keys_url`
        /// is set, the server discovers the keys there.
        jwt: Vec<JwtSource> = Vec::new() => Kept, Reload;
        /// Web services that check passwords, each in a table `[[sources.http]]`. The server sends its requests to `url`, with
        /// the content of `secret_file` as a bearer token.
        http: Vec<HttpSource> = Vec::new() => Kept, Reload;
        /// Accounts, such as bots, that use a local password although their domain has an external source. They are never
        /// looked up in the source.
        local_accounts: Vec<String> = Vec::new() => Kept, Reload;
        /// Timeout for the source, in seconds. When it expires, the login fails with `internal-server-error`. It is divided
        /// equally among a directory's servers.
        timeout_s: u64 = 10, in 1..=25 => Kept, Reload;
        /// Maximum number of concurrent login checks per node against one directory or web service. Additional logins wait.
        logins_at_once: usize = 32, in 1..=1024 => Kept, Reload;
        /// OpenID providers for single sign-on, each in a table `[[sources.oidc]]`. `docs/operators/single-sign-on.md` explains the
        /// settings. A domain can have one, alone or beside other sources. It does not change the SASL mechanisms.
        oidc: Vec<OidcSource> = Vec::new() => Kept, Reload;
        /// Issuers in `sources.jwt` whose `sub` differs between the tokens of one person. Their accounts are not bound to a person,
        /// so anyone who gets a user's name at the issuer gets the account.
        unbound_issuers: Vec<String> = Vec::new() => Kept, Reload;
        /// Error codes with which an OpenID provider reports that a person's sessions were revoked, or values of the OAuth parameter
        /// `error` that do. The defaults are Entra ID's codes for revoked sessions and for a compromised password. If such a refusal
        /// suspends an account, its device passwords and tokens are revoked permanently. After other suspensions, they work again
        /// with the next login.
        revocation_codes: Vec<String> = vec!["AADSTS50173".to_owned(), "AADSTS50135".to_owned()] => Kept, Reload;
        /// Domains whose table in `sources.jwt` may omit `issuer` and `audience`, for tokens like those of ejabberd's `jwt_key`. The
        /// table needs a `keys_file` that is used only for these tokens, and `user_claim` must hold a JID with the domain.
        tokens_without_issuer: Vec<String> = Vec::new() => Kept, Reload;
        /// Domains in `sources.jwt` whose users also have ordinary accounts with passwords, which the API and registration can create.
        /// Such a domain cannot have another source.
        tokens_beside_passwords: Vec<String> = Vec::new() => Kept, Reload;
    }
}

/// An LDAP directory (RFC 4511).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LdapSource {
    /// The domain of the accounts.
    pub domain: String,
    /// The URLs of the servers, which have the same entries.
    pub servers: Vec<String>,
    /// Whether connections to `ldap://` use StartTLS.
    #[serde(default = "default_starttls")]
    pub starttls: bool,
    /// Additional certificate authorities.
    pub ca: Option<PathBuf>,
    /// The account that searches.
    pub bind_dn: Option<String>,
    /// A file with its password.
    pub bind_password_file: Option<PathBuf>,
    /// The entry below which the users are.
    pub base: String,
    /// The attribute with the user name or the JID.
    #[serde(default = "default_name_attribute")]
    pub name_attribute: String,
    /// A further condition for entries (RFC 4515).
    pub filter: Option<String>,
    /// The form of the values of `name_attribute`, if they are addresses of another domain.
    pub name_pattern: Option<String>,
    /// The attributes that identify an entry for life. The first that an entry has counts.
    #[serde(default = "default_id_attributes")]
    pub id_attributes: Vec<String>,
    /// The settings of the periodic synchronization; `None` if there is none.
    pub sync: Option<LdapSync>,
}

/// The periodic synchronization with a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LdapSync {
    /// Seconds from the end of one round to the next.
    pub interval_s: u64,
    /// Whether names and photos are copied into profiles.
    pub profiles: bool,
    /// The entry below which the groups are, if it is not the base of the users.
    pub group_base: Option<String>,
    /// The filter for the groups that become shared roster groups.
    pub roster_groups: Option<String>,
    /// The DN of the group of administrators.
    pub admin_group: Option<String>,
    /// The DN of the group of members, by the address of their room.
    pub rooms: BTreeMap<String, String>,
}

impl Default for LdapSync {
    fn default() -> Self {
        let rooms = BTreeMap::new();
        LdapSync {
            interval_s: 300,
            profiles: true,
            group_base: None,
            roster_groups: None,
            admin_group: None,
            rooms,
        }
    }
}

/// An issuer of JSON Web Tokens (RFC 7519).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JwtSource {
    /// The domain of the accounts.
    pub domain: String,
    /// A file with the keys.
    pub keys_file: Option<PathBuf>,
    /// The URL of the keys.
    pub keys_url: Option<String>,
    /// Additional certificate authorities.
    pub ca: Option<PathBuf>,
    /// The value of the claim `iss`. It can be empty only for a domain in `sources.tokens_without_issuer`.
    #[serde(default)]
    pub issuer: String,
    /// A value of the claim `aud`. It can be empty only for a domain in `sources.tokens_without_issuer`.
    #[serde(default)]
    pub audience: String,
    /// The claim with the user name or the JID.
    #[serde(default = "default_user_claim")]
    pub user_claim: String,
    /// The form of the values of `user_claim`, if they are addresses of another domain.
    pub name_pattern: Option<String>,
    /// The URL of the issuer's OpenID configuration: for clients, and for the keys if they have no other place.
    pub discovery_url: Option<String>,
}

/// A web service that checks passwords.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpSource {
    /// The domain of the accounts.
    pub domain: String,
    /// The URL for all requests.
    pub url: String,
    /// A file with the secret by which the service recognizes the server.
    pub secret_file: Option<PathBuf>,
    /// Additional certificate authorities.
    pub ca: Option<PathBuf>,
}

fn default_starttls() -> bool {
    true
}

fn default_name_attribute() -> String {
    "uid".to_owned()
}

fn default_id_attributes() -> Vec<String> {
    vec!["objectGUID".to_owned(), "entryUUID".to_owned()]
}

fn default_user_claim() -> String {
    "sub".to_owned()
}

impl Described for Vec<LdapSource> {
    const KIND: Kind = Kind::Tables(
        "`domain`, `servers` and `base`; optionally `bind_dn`, `bind_password_file`, `name_attribute`, `name_pattern`, `id_attributes`, `filter`, `starttls`, `ca` and `sync`",
    );

    fn resolve_paths(&mut self, base: &Path) {
        for source in self {
            source.ca.resolve_paths(base);
            source.bind_password_file.resolve_paths(base);
        }
    }
}

impl Described for Vec<JwtSource> {
    const KIND: Kind = Kind::Tables(
        "`domain`, `issuer`, `audience`, and `keys_file`, `keys_url` or `discovery_url`; optionally `user_claim`, `name_pattern` and `ca`",
    );

    fn resolve_paths(&mut self, base: &Path) {
        for source in self {
            source.ca.resolve_paths(base);
            source.keys_file.resolve_paths(base);
        }
    }
}

impl Described for Vec<HttpSource> {
    const KIND: Kind = Kind::Tables("`domain` and `url`; optionally `secret_file` and `ca`");

    fn resolve_paths(&mut self, base: &Path) {
        for source in self {
            source.ca.resolve_paths(base);
            source.secret_file.resolve_paths(base);
        }
    }
}

const LDAP: &str = "sources.ldap";
const JWT: &str = "sources.jwt";
const OIDC: &str = "sources.oidc";
const HTTP: &str = "sources.http";

impl Sources {
    /// The domain of each source of accounts, after the key that has it. OpenID providers do not count.
    fn domains(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let ldap = self.ldap.iter().map(|source| (LDAP, &source.domain));
        let jwt = self.jwt.iter().map(|source| (JWT, &source.domain));
        ldap.chain(jwt).chain(self.http.iter().map(|source| (HTTP, &source.domain)))
    }

    /// Whether the accounts of `domain` come from a source.
    pub fn has(&self, domain: &str) -> bool {
        self.domains().any(|(_, own)| own == domain)
    }

    /// Whether a source decides about `user`: its domain has one, and it is not in `local_accounts`.
    pub fn manages(&self, user: &BareJid) -> bool {
        self.has(user.domain().as_str()) && !self.local_accounts.iter().any(|local| local == user.as_str())
    }

    /// The directories that are synchronized.
    pub fn synchronized(&self) -> impl Iterator<Item = (&LdapSource, &LdapSync)> {
        self.ldap.iter().filter_map(|source| Some((source, source.sync.as_ref()?)))
    }

    /// Whether some source can tell which users exist. An issuer of tokens cannot.
    pub fn has_lookups(&self) -> bool {
        !self.ldap.is_empty() || !self.http.is_empty()
    }

    pub(super) fn addresses_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let ldap = self.ldap.iter_mut().map(|source| &mut source.domain);
        let jwt = self.jwt.iter_mut().map(|source| &mut source.domain);
        let http = self.http.iter_mut().map(|source| &mut source.domain);
        let oidc = self.oidc.iter_mut().map(|source| &mut source.domain);
        ldap.chain(jwt).chain(http).chain(oidc).chain(&mut self.local_accounts)
    }

    /// Warns of connections without TLS that leave the machine.
    pub(super) fn warn(&self, found: &mut Vec<Finding>) {
        let passwords = |domain: &str| format!("\"{domain}\": passwords cross the network without TLS");
        for source in &self.ldap {
            if !source.starttls && source.servers.iter().any(|url| is_exposed(url)) {
                found.push(finding(LDAP, passwords(&source.domain), "ldaps://, or starttls = true"));
            }
        }
        for source in self.http.iter().filter(|source| is_exposed(&source.url)) {
            found.push(finding(HTTP, passwords(&source.domain), "https://"));
        }
        for source in self.jwt.iter().filter(|source| source.url_for_keys().is_some_and(is_exposed)) {
            let what =
                format!("\"{}\": without TLS, others on the network can replace the keys", source.domain);
            found.push(finding(JWT, what, "https://"));
        }
    }
}

/// A mistake in a table, with the allowed values.
pub(super) type InvalidSetting = (&'static str, &'static str);

pub(super) fn mistakes<const N: usize>(rules: [(bool, InvalidSetting); N]) -> Vec<InvalidSetting> {
    rules.into_iter().filter_map(|(is_wrong, mistake)| is_wrong.then_some(mistake)).collect()
}

pub(super) const INVALID_PATTERN: InvalidSetting =
    ("name_pattern is invalid", "\"{user}@\" and a domain, such as \"{user}@corp.example\"");

pub(super) fn is_pattern(pattern: &str) -> bool {
    pattern.strip_prefix("{user}@").is_some_and(is_mail_domain)
}

pub(super) fn is_mail_domain(domain: &str) -> bool {
    !domain.is_empty() && domain.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

fn is_attribute(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

fn is_filter(filter: &str) -> bool {
    filter.starts_with('(') && ldap3::parse_filter(filter).is_ok()
}

impl LdapSync {
    fn mistakes(&self, config: &Config) -> Vec<InvalidSetting> {
        let mut names = self.group_base.iter().chain(&self.admin_group).chain(self.rooms.values());
        mistakes([
            (
                !(1..=86_400).contains(&self.interval_s),
                ("sync.interval_s is out of range", "a whole number from 1 to 86400"),
            ),
            (
                !names.all(|name| name.contains('=')),
                (
                    "sync has a group or group_base that is not a distinguished name",
                    "a name such as \"cn=sales,ou=groups,dc=example,dc=org\"",
                ),
            ),
            (
                !self.roster_groups.as_deref().is_none_or(is_filter),
                ("sync.roster_groups is invalid", "a filter in parentheses, such as \"(cn=*)\""),
            ),
            (
                !self.rooms.keys().all(|room| config.is_own_room(room)),
                (
                    "sync.rooms has a key that is not a room on this server",
                    "the address of a room, in quotes",
                ),
            ),
        ])
    }
}

impl LdapSource {
    fn mistakes(&self) -> Vec<InvalidSetting> {
        let is_server = |url: &String| {
            parse_endpoint(url, &["ldap", "ldaps"])
                .is_some_and(|url| url.path().len() <= 1 && url.query().is_none())
        };
        let is_name = is_attribute(&self.name_attribute);
        let filter = self.filter.as_deref().unwrap_or("(objectClass=*)");

        mistakes([
            (
                self.servers.is_empty() || !self.servers.iter().all(is_server),
                (
                    "servers is empty or has an invalid URL",
                    "ldaps://HOST or ldap://HOST, optionally with :PORT",
                ),
            ),
            (
                self.bind_dn.is_some() != self.bind_password_file.is_some(),
                (
                    "has only one of bind_dn and bind_password_file",
                    "both, or neither for an anonymous search",
                ),
            ),
            (
                !self.base.contains('='),
                ("base is not a distinguished name", "a name such as \"dc=example,dc=org\""),
            ),
            (
                !is_name,
                ("name_attribute is not an attribute name", "a name such as \"uid\" or \"sAMAccountName\""),
            ),
            (!self.name_pattern.as_deref().is_none_or(is_pattern), INVALID_PATTERN),
            (
                !self.id_attributes.iter().all(|name| is_attribute(name)),
                ("id_attributes has an entry that is not an attribute name", "names such as \"entryUUID\""),
            ),
            (
                !is_filter(filter),
                ("filter is invalid", "a filter in parentheses, such as \"(objectClass=person)\""),
            ),
            (
                ["%u", "%s", "$user", "{user"].into_iter().any(|placeholder| filter.contains(placeholder)),
                (
                    "filter has a placeholder",
                    "a filter without the user: the server adds name_attribute to it",
                ),
            ),
        ])
    }
}

impl JwtSource {
    /// The URL that the server requests for the keys.
    fn url_for_keys(&self) -> Option<&str> {
        let discovery_url = if self.keys_file.is_none() { self.discovery_url.as_deref() } else { None };
        self.keys_url.as_deref().or(discovery_url)
    }

    /// Whether its tokens need both `iss` and `aud`. Otherwise only the key and the JID tie a token to this source.
    pub fn has_issuer_and_audience(&self) -> bool {
        !self.issuer.is_empty() && !self.audience.is_empty()
    }

    /// RFC 8725 §3.8, §3.9: without these claims, the key must not sign tokens for anything else.
    fn mistakes_without_issuer(&self, config: &Config) -> Vec<InvalidSetting> {
        if self.has_issuer_and_audience() {
            return Vec::new();
        }
        if !config.sources.tokens_without_issuer.contains(&self.domain) {
            return vec![(
                "issuer or audience is missing",
                "the values used in the tokens; if they have none, list the domain in sources.tokens_without_issuer",
            )];
        }

        let has_same_keys =
            |other: &JwtSource| other.keys_file.is_some() && other.keys_file == self.keys_file;
        mistakes([
            (
                self.keys_file.is_none()
                    || config
                        .sources
                        .jwt
                        .iter()
                        .any(|other| other.has_issuer_and_audience() && has_same_keys(other)),
                (
                    "tokens without issuer or audience need their own key",
                    "a keys_file that no table with issuer and audience uses",
                ),
            ),
            (
                self.name_pattern.is_some(),
                ("tokens without issuer or audience must contain the JID", "no name_pattern"),
            ),
        ])
    }

    fn mistakes(&self) -> Vec<InvalidSetting> {
        mistakes([
            (
                self.keys_file.is_some() == self.url_for_keys().is_some(),
                (
                    "needs exactly one source of keys",
                    "keys_file or keys_url, not both; or else discovery_url",
                ),
            ),
            (!self.name_pattern.as_deref().is_none_or(is_pattern), INVALID_PATTERN),
            (!self.keys_url.as_deref().is_none_or(is_web_url), ("keys_url is invalid", WEB_URL)),
            (!self.discovery_url.as_deref().is_none_or(is_web_url), ("discovery_url is invalid", WEB_URL)),
            (
                self.ca.is_some() && self.url_for_keys().is_none(),
                ("ca has no effect", "ca with keys from a URL only"),
            ),
            (self.user_claim.is_empty(), ("user_claim is empty", "the claim with the user name or the JID")),
        ])
    }
}

impl Config {
    pub(super) fn is_own_room(&self, address: &str) -> bool {
        BareJid::new(address)
            .is_ok_and(|room| room.node().is_some() && self.rooms_host(room.domain().as_str()).is_some())
    }

    pub(super) fn check_sources(&self, found: &mut Vec<Finding>) {
        let sources = &self.sources;
        let mut refuse = |key: &str, domain: &str, (what, allowed): InvalidSetting| {
            found.push(finding(key, format!("\"{domain}\": {what}"), allowed));
        };

        let mut seen = BTreeSet::new();
        for (key, domain) in sources.domains().chain(sources.oidc.iter().map(|source| (OIDC, &source.domain)))
        {
            if !self.xmpp.domains.contains(domain) {
                refuse(key, domain, ("this server does not serve the domain", "a domain from xmpp.domains"));
            } else if !seen.insert((domain, if key == HTTP { LDAP } else { key })) {
                let allowed = if key == OIDC {
                    "one provider"
                } else {
                    "one directory or web service, and one token issuer"
                };
                refuse(key, domain, ("the domain has two sources", allowed));
            }
        }

        for source in &sources.ldap {
            source.mistakes().into_iter().for_each(|mistake| refuse(LDAP, &source.domain, mistake));
        }
        for (source, sync) in sources.synchronized() {
            sync.mistakes(self).into_iter().for_each(|mistake| refuse(LDAP, &source.domain, mistake));
        }
        for account in &sources.local_accounts {
            let is_beside_source =
                |user: BareJid| user.node().is_some() && self.has_external_accounts(user.domain().as_str());
            if !BareJid::new(account).is_ok_and(is_beside_source) {
                let mistake = ("it is not an account in a domain with an account source", "NAME@DOMAIN");
                refuse("sources.local_accounts", account, mistake);
            }
        }
        for source in &sources.oidc {
            source.mistakes(self).into_iter().for_each(|mistake| refuse(OIDC, &source.domain, mistake));
        }

        for issuer in
            sources.unbound_issuers.iter().filter(|it| !sources.jwt.iter().any(|jwt| jwt.issuer == **it))
        {
            refuse(
                "sources.unbound_issuers",
                issuer,
                ("no source has this issuer", "an issuer from sources.jwt"),
            );
        }
        for code in sources.revocation_codes.iter().filter(|code| !code.starts_with(char::is_alphabetic)) {
            let mistake = ("it is not an error code", "a whole code, such as \"AADSTS50173\"");
            refuse("sources.revocation_codes", code, mistake);
        }

        for source in &sources.jwt {
            for mistake in source.mistakes().into_iter().chain(source.mistakes_without_issuer(self)) {
                refuse(JWT, &source.domain, mistake);
            }
        }
        for domain in &sources.tokens_beside_passwords {
            let keys: Vec<_> =
                sources.domains().filter(|(_, own)| *own == domain).map(|(key, _)| key).collect();
            if keys != [JWT] || sources.oidc.iter().any(|provider| provider.domain == *domain) {
                let mistake =
                    ("the domain's only source must be in sources.jwt", "a domain with only a token issuer");
                refuse("sources.tokens_beside_passwords", domain, mistake);
            }
        }
        for domain in &sources.tokens_without_issuer {
            if !sources.jwt.iter().any(|jwt| jwt.domain == *domain && !jwt.has_issuer_and_audience()) {
                let mistake = (
                    "the domain has no table in sources.jwt that omits issuer or audience",
                    "the domain of such a table",
                );
                refuse("sources.tokens_without_issuer", domain, mistake);
            }
        }

        for source in sources.http.iter().filter(|source| !is_web_url(&source.url)) {
            refuse(HTTP, &source.domain, ("url is invalid", WEB_URL));
        }
    }
}
