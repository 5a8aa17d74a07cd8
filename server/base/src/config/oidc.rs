//! The tables `[[sources.oidc]]`: single sign-on with OpenID Connect.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;

use super::Config;
use super::account_sources::{INVALID_PATTERN, InvalidSetting, is_mail_domain, is_pattern, mistakes};
use super::section::{Described, Kind};
use super::urls::{is_exposed, is_web_url};

/// The OpenID provider of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcSource {
    /// The domain of the accounts.
    pub domain: String,
    /// The provider's URL, exactly as in its tokens.
    pub issuer: String,
    /// The server's id at the provider.
    pub client_id: String,
    /// A file with the server's secret.
    pub client_secret_file: PathBuf,
    /// Additional certificate authorities.
    pub ca: Option<PathBuf>,
    /// The claim with the user name or the JID, if it is not chosen automatically.
    pub user_claim: Option<String>,
    /// The form of names, if they are addresses of another domain.
    pub name_pattern: Option<String>,
    /// Additional mail domains whose addresses name accounts.
    #[serde(default)]
    pub mail_domains: Vec<String>,
    /// The scopes to request, if they are not chosen from the provider's metadata.
    pub scopes: Option<Vec<String>>,
    /// Claims that must have, or contain, a value.
    #[serde(default)]
    pub required_claims: BTreeMap<String, String>,
    /// The claim with the person's groups.
    #[serde(default = "default_groups_claim")]
    pub groups_claim: String,
    /// The provider's group, by the name of its shared roster group.
    #[serde(default)]
    pub roster_groups: BTreeMap<String, String>,
    /// The provider's group, by the address of its room.
    #[serde(default)]
    pub rooms: BTreeMap<String, String>,
    /// Whether a first login gets an existing account without its password.
    #[serde(default)]
    pub link_by_name: bool,
    /// The day, in UTC, at whose start ordinary passwords stop working.
    pub passwords_until: Option<String>,
    /// Days after which a user must log in at the provider again; 0 for never.
    #[serde(default = "default_login_days")]
    pub login_days: u32,
    /// Seconds between two confirmations of a person by the provider.
    #[serde(default = "default_refresh_interval_s")]
    pub refresh_interval_s: u64,
}

fn default_groups_claim() -> String {
    "groups".to_owned()
}

fn default_login_days() -> u32 {
    30
}

fn default_refresh_interval_s() -> u64 {
    3_600
}

impl Described for Vec<OidcSource> {
    const KIND: Kind = Kind::Tables(
        "`domain`, `issuer`, `client_id` and `client_secret_file`; optionally `user_claim`, `name_pattern`, `mail_domains`, `scopes`, `required_claims`, `groups_claim`, `roster_groups`, `rooms`, `link_by_name`, `passwords_until`, `login_days`, `refresh_interval_s` and `ca`",
    );

    fn resolve_paths(&mut self, base: &Path) {
        for source in self {
            source.ca.resolve_paths(base);
            source.client_secret_file.resolve_paths(base);
        }
    }
}

impl OidcSource {
    fn end_of_passwords(&self) -> Option<Timestamp> {
        Timestamp::from_xep0082(&format!("{}T00:00:00Z", self.passwords_until.as_ref()?))
    }

    /// Whether `passwords_until` has been reached.
    pub fn refuses_passwords(&self, now: Timestamp) -> bool {
        self.end_of_passwords().is_some_and(|end| now >= end)
    }

    pub(super) fn mistakes(&self, config: &Config) -> Vec<InvalidSetting> {
        let names = [&self.client_id, &self.groups_claim];
        mistakes([
            (
                !is_web_url(&self.issuer) || is_exposed(&self.issuer) || self.issuer.contains(['?', '#']),
                ("issuer is invalid", "an https:// URL without a query; http:// only on this machine"),
            ),
            (
                self.issuer.contains("/.well-known/"),
                ("issuer is the URL of the provider's metadata", "the value of \"issuer\" in that document"),
            ),
            (
                names
                    .into_iter()
                    .chain(&self.user_claim)
                    .chain(self.roster_groups.keys())
                    .any(String::is_empty),
                (
                    "client_id, a claim's name or a roster group's name is empty",
                    "the values that the provider uses",
                ),
            ),
            (!self.name_pattern.as_deref().is_none_or(is_pattern), INVALID_PATTERN),
            (
                !self.mail_domains.iter().all(|domain| is_mail_domain(domain)),
                ("mail_domains has an entry that is not a domain", "a list such as [\"example.de\"]"),
            ),
            (
                // An existing account does not record the mail domain of its owner.
                self.link_by_name && !self.mail_domains.is_empty(),
                (
                    "with mail_domains, link_by_name could give an account to a namesake",
                    "only one of them; without link_by_name, the first login asks for the old password",
                ),
            ),
            (
                self.scopes.as_ref().is_some_and(|scopes| !scopes.iter().any(|scope| scope == "openid")),
                ("scopes lacks \"openid\"", "a list such as [\"openid\", \"profile\", \"email\"]"),
            ),
            (
                !self.rooms.keys().all(|room| config.is_own_room(room)),
                ("rooms has a key that is not a room on this server", "the address of a room, in quotes"),
            ),
            (
                self.link_by_name && self.user_claim.is_none(),
                ("link_by_name needs user_claim", "a claim that users cannot edit at the provider"),
            ),
            (
                self.passwords_until.is_some() && self.end_of_passwords().is_none(),
                ("passwords_until is not a date", "a date in quotes, such as \"2030-01-31\""),
            ),
            (self.login_days > 3_650, ("login_days is out of range", "a whole number from 0 to 3650")),
            (
                !(1..=86_400).contains(&self.refresh_interval_s),
                ("refresh_interval_s is out of range", "a whole number from 1 to 86400"),
            ),
        ])
    }
}

impl Config {
    /// The OpenID provider of `domain`, if it has one.
    pub fn oidc(&self, domain: &str) -> Option<&OidcSource> {
        self.sources.oidc.iter().find(|source| source.domain == domain)
    }

    /// The OpenID provider of the domain of `user`, unless the user is in `sources.local_accounts`.
    pub fn oidc_of(&self, user: &BareJid) -> Option<&OidcSource> {
        let source = self.oidc(user.domain().as_str())?;
        let is_local = self.sources.local_accounts.iter().any(|local| local == user.as_str());
        if is_local { None } else { Some(source) }
    }

    /// Whether another system decides who gets an account in `domain`, so that users can neither register nor invite.
    pub fn has_external_accounts(&self, domain: &str) -> bool {
        (self.sources.has(domain) && !self.has_tokens_beside_passwords(domain)) || self.oidc(domain).is_some()
    }

    /// Whether the accounts of `domain` are ordinary ones, to which an issuer's tokens also log in.
    pub fn has_tokens_beside_passwords(&self, domain: &str) -> bool {
        self.sources.tokens_beside_passwords.iter().any(|own| own == domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(settings: &str) -> Config {
        let usual =
            "domain = 'a.example'\nissuer = 'https://id.example'\nclient_id = 'c'\nclient_secret_file = 's'";
        let mut table: toml::Table = toml::from_str(usual).unwrap();
        table.extend(toml::from_str::<toml::Table>(settings).unwrap());
        let mut config = Config::default();
        config.xmpp.domains = vec!["a.example".to_owned()];
        config.sources.oidc = vec![toml::Value::Table(table).try_into().unwrap()];
        config
    }

    fn problems(config: &Config) -> Vec<String> {
        let mut found = Vec::new();
        config.check_sources(&mut found);
        found.iter().map(|finding| finding.what().to_owned()).collect()
    }

    #[test]
    fn wrong_settings_are_named() {
        for (settings, expected) in [
            ("domain = 'b.example'", "does not serve"),
            ("issuer = 'http://id.example'", "issuer is invalid"),
            ("issuer = 'https://id.example/?tenant=1'", "issuer is invalid"),
            ("issuer = 'https://id.example/.well-known/openid-configuration'", "metadata"),
            ("client_id = ''", "is empty"),
            ("name_pattern = 'corp.example'", "name_pattern"),
            ("mail_domains = ['{user}@corp.example']", "not a domain"),
            ("mail_domains = ['corp.example']\nlink_by_name = true\nuser_claim = 'email'", "namesake"),
            ("scopes = ['email']", "openid"),
            ("rooms = { 'team@elsewhere.example' = 'team' }", "not a room"),
            ("link_by_name = true", "needs user_claim"),
            ("passwords_until = '31.1.2030'", "not a date"),
            ("login_days = 3651", "login_days"),
            ("refresh_interval_s = 0", "refresh_interval_s"),
        ] {
            let found = problems(&config(settings));
            assert!(found.len() == 1 && found[0].contains(expected), "{settings}: {found:?}");
        }
        let mut config = config("");
        let sources = &mut config.sources;
        sources.oidc.extend_from_within(..);
        sources.unbound_issuers.push("https://id.example".to_owned());
        sources.revocation_codes.push("50173".to_owned());
        let found = problems(&config).concat();
        assert!(found.contains("not an error code"), "{found}");
        assert!(found.contains("two sources") && found.contains("no source has this issuer"), "{found}");
    }

    #[test]
    fn passwords_end_at_midnight_except_for_local_accounts() {
        let mut config = config("passwords_until = '1970-01-02'");
        config.sources.local_accounts.push("bot@a.example".to_owned());
        assert!(problems(&config).is_empty());
        let source = |user: &str| config.oidc_of(&BareJid::new(user).unwrap());
        assert_eq!(source("bot@a.example"), None);
        let refuses =
            |millis| source("ann@a.example").unwrap().refuses_passwords(Timestamp::from_millis(millis));
        assert_eq!([86_399_999, 86_400_000].map(refuses), [false, true]);
    }
}
