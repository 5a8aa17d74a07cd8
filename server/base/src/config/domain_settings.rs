//! The settings in which a domain can differ from the rest of the server. [`Config::settings_of`] resolves them.
//!
//! A domain's own values are in the store, also for a domain of the configuration file. Each is stored as a name and a text, so a
//! new setting needs no new row.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use althing_proto::jid::Jid;
use althing_proto::stream::server::Pair;
use althing_proto::stream::{RegistrationOffer, RegistrationOffers};

use super::{Config, Creators};

/// As `upload.max_file_bytes`.
const FILE_BYTES: RangeInclusive<u64> = 1..=1_000_000_000_000;
/// As `upload.max_bytes_per_user`.
const QUOTA_BYTES: RangeInclusive<u64> = 0..=1_000_000_000_000_000;
/// Each new account of a limited domain counts the existing ones.
const ACCOUNTS: RangeInclusive<u64> = 0..=100_000;

/// The values that a domain has instead of the server's, by the names of their settings.
pub type OwnSettings = BTreeMap<String, String>;

/// The settings that apply to a domain and its services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveSettings {
    /// As `registration.enabled`.
    pub registration: bool,
    /// As `invitations.enabled`.
    pub invitations: bool,
    /// As `rooms.creators`.
    pub room_creators: Creators,
    /// As `upload.max_file_bytes`.
    pub upload_max_file_bytes: u64,
    /// As `upload.max_bytes_per_user`.
    pub upload_max_bytes_per_user: u64,
    /// As `archive.enabled`.
    pub archive: bool,
    /// Maximum number of accounts; 0 for no limit.
    pub max_accounts: u64,
    /// As `federation.enabled`.
    pub federation: bool,
}

/// Why a setting cannot have a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// No setting has this name.
    #[error("\"{0}\" is not a domain setting; the settings are {names}", names = EffectiveSettings::NAMES.join(", "))]
    Unknown(String),
    /// The value is not valid.
    #[error("{name} cannot be \"{value}\": it must be {allowed}")]
    Invalid {
        /// The setting.
        name: String,
        /// The value.
        value: String,
        /// The valid values, in words.
        allowed: String,
    },
}

impl EffectiveSettings {
    /// The names of all settings.
    pub const NAMES: [&'static str; 8] = [
        "registration",
        "invitations",
        "room_creators",
        "upload_max_file_bytes",
        "upload_max_bytes_per_user",
        "archive",
        "max_accounts",
        "federation",
    ];

    /// The values as text, in the order of [`NAMES`](Self::NAMES).
    pub fn texts(&self) -> [String; 8] {
        let creators = if self.room_creators == Creators::Users { "users" } else { "admins" };
        [
            self.registration.to_string(),
            self.invitations.to_string(),
            creators.to_owned(),
            self.upload_max_file_bytes.to_string(),
            self.upload_max_bytes_per_user.to_string(),
            self.archive.to_string(),
            self.max_accounts.to_string(),
            self.federation.to_string(),
        ]
    }

    /// Checks that the setting `name` can have this value.
    ///
    /// # Errors
    /// There is no such setting, or the value is not valid.
    pub fn check(name: &str, value: &str) -> Result<(), SettingError> {
        Config::default().server_settings().set(name, value)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), SettingError> {
        let invalid = |allowed: &str| SettingError::Invalid {
            name: name.to_owned(),
            value: value.to_owned(),
            allowed: allowed.to_owned(),
        };
        let flag = || value.parse::<bool>().map_err(|_| invalid("true or false"));
        let number = |range: RangeInclusive<u64>| {
            let number = value.parse::<u64>().ok().filter(|number| range.contains(number));
            number
                .ok_or_else(|| invalid(&format!("a whole number from {} to {}", range.start(), range.end())))
        };

        match name {
            "registration" => self.registration = flag()?,
            "invitations" => self.invitations = flag()?,
            "room_creators" => {
                self.room_creators = match value {
                    "users" => Creators::Users,
                    "admins" => Creators::Admins,
                    _ => return Err(invalid("users or admins")),
                };
            }
            "upload_max_file_bytes" => self.upload_max_file_bytes = number(FILE_BYTES)?,
            "upload_max_bytes_per_user" => self.upload_max_bytes_per_user = number(QUOTA_BYTES)?,
            "archive" => self.archive = flag()?,
            "max_accounts" => self.max_accounts = number(ACCOUNTS)?,
            "federation" => self.federation = flag()?,
            _ => return Err(SettingError::Unknown(name.to_owned())),
        }
        Ok(())
    }

    /// These settings of the server with the values of a domain.
    fn overridden_by(self, own: &OwnSettings) -> Self {
        let mut settings = self;
        for (name, value) in own {
            // Values are checked before they are stored, so only those of a later release are refused here.
            let _ = settings.set(name, value);
        }
        // Without `federation.enabled`, the node has no listeners for remote servers.
        settings.federation &= self.federation;
        // Clients must not be promised a file size that can never fit into the quota.
        if settings.upload_max_bytes_per_user > 0 {
            settings.upload_max_file_bytes =
                settings.upload_max_file_bytes.min(settings.upload_max_bytes_per_user);
        }
        settings
    }
}

/// The domains that have values of their own.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Overrides {
    stored: BTreeMap<String, OwnSettings>,
    effective: HashMap<String, EffectiveSettings>,
    registration: Arc<RegistrationOffers>,
}

impl Config {
    /// This configuration with the stored values of each domain. [`Config::with_added`] keeps them.
    pub fn with_stored_settings(mut self, stored: BTreeMap<String, OwnSettings>) -> Config {
        let server = self.server_settings();
        let mut effective = HashMap::new();
        let mut offers = RegistrationOffers::new();
        for (domain, own) in &stored {
            let settings = server.overridden_by(own);
            offers
                .insert(domain.clone(), RegistrationOffer::new(settings.registration, settings.invitations));
            effective.insert(domain.clone(), settings);
        }
        offers.extend(self.offers_of_providers());
        self.added.overrides = Overrides { stored, effective, registration: Arc::new(offers) };
        self
    }

    /// The values of [`Config::with_stored_settings`].
    pub fn stored_settings(&self) -> &BTreeMap<String, OwnSettings> {
        &self.added.overrides.stored
    }

    /// The settings of a domain that has no values of its own.
    pub fn server_settings(&self) -> EffectiveSettings {
        EffectiveSettings {
            registration: self.registration.enabled,
            invitations: self.invitations.enabled,
            room_creators: self.rooms.creators,
            upload_max_file_bytes: self.upload.max_file_bytes,
            upload_max_bytes_per_user: self.upload.max_bytes_per_user,
            archive: self.archive.enabled,
            max_accounts: 0,
            federation: self.federation.enabled,
        }
    }

    /// The settings for `address`, which is a domain or one of its services. Any other address gets those of the server.
    pub fn settings_of(&self, address: &str) -> EffectiveSettings {
        self.overridden(address).unwrap_or_else(|| self.server_settings())
    }

    fn overridden(&self, address: &str) -> Option<EffectiveSettings> {
        let effective = &self.added.overrides.effective;
        if effective.is_empty() {
            return None;
        }
        effective.get(self.domain_of(address)?).copied()
    }

    /// Whether the settings of the server, or those of any domain, pass `test`.
    pub fn has_domain_with(&self, test: impl Fn(&EffectiveSettings) -> bool) -> bool {
        let mut overridden = self.added.overrides.effective.iter();
        test(&self.server_settings()) || overridden.any(|(domain, own)| test(own) && self.serves(domain))
    }

    /// Whether the server federates, but the domain of `address` does not.
    pub fn is_excluded_from_federation(&self, address: &str) -> bool {
        self.federation.enabled && !self.settings_of(address).federation
    }

    /// Whether the remote domain of `pair` is not permitted, or the local one is excluded from federation.
    pub fn forbids_pair(&self, pair: &Pair) -> bool {
        !self.federation.permits(pair.remote().as_str())
            || self.is_excluded_from_federation(pair.local().as_str())
    }

    /// Whether a message between these addresses can go into the archive of either.
    pub fn has_archive_for(&self, from: Option<&Jid>, to: Option<&Jid>) -> bool {
        if self.added.overrides.effective.is_empty() {
            return self.archive.enabled;
        }
        let mut domains = from.into_iter().chain(to).map(|jid| jid.domain().as_str());
        domains.any(|domain| self.serves(domain) && self.settings_of(domain).archive)
    }

    /// What streams offer before login, for the domains that have values of their own.
    pub fn registration_offers(&self) -> Arc<RegistrationOffers> {
        let stored = &self.added.overrides.registration;
        if stored.is_empty() && self.offers_of_providers().next().is_some() {
            return Arc::new(self.offers_of_providers().collect());
        }
        Arc::clone(stored)
    }

    /// A domain with single sign-on has neither registration nor invitations.
    fn offers_of_providers(&self) -> impl Iterator<Item = (String, RegistrationOffer)> {
        let providers = self.sources.oidc.iter();
        providers.map(|source| (source.domain.clone(), RegistrationOffer::new(false, false)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server with `a.test` and `b.test`, of which the first has the values `own`.
    fn config(own: &[(&str, &str)]) -> Config {
        let mut config = Config::default();
        config.xmpp.domains = vec!["a.test".to_owned(), "b.test".to_owned()];
        let own: OwnSettings =
            own.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        config.with_stored_settings(BTreeMap::from([("a.test".to_owned(), own)]))
    }

    #[test]
    fn values_apply_to_one_domain_and_its_services() {
        let values = ["true", "true", "admins", "5", "7", "false", "3", "false"];
        let own: Vec<_> = EffectiveSettings::NAMES.into_iter().zip(values).collect();
        let config = config(&own).with_added(&[]).0;
        for address in ["a.test", "conference.a.test", "upload.a.test"] {
            assert_eq!(config.settings_of(address).texts(), values, "{address}");
        }
        for address in ["b.test", "conference.b.test", "sub.a.test"] {
            assert_eq!(config.settings_of(address), config.server_settings(), "{address}");
        }
    }

    #[test]
    fn a_domain_is_not_promised_the_impossible() {
        let own = [("federation", "true"), ("upload_max_bytes_per_user", "9"), ("later", "1")];
        let settings = config(&own).settings_of("a.test");
        assert_eq!((settings.federation, settings.upload_max_file_bytes), (false, 9));
    }

    #[test]
    fn a_remote_party_has_no_archive_here() {
        let config = config(&[("archive", "false")]);
        let jid = |text: &str| althing_proto::jid::parse(text).unwrap();
        let from = jid("x@a.test");
        for (to, expected) in [("y@a.test", false), ("y@far.test", false), ("y@b.test", true)] {
            assert_eq!(config.has_archive_for(Some(&from), Some(&jid(to))), expected, "{to}");
        }
    }

    #[test]
    fn wrong_values_are_explained() {
        for (name, value, expected) in [
            ("colour", "red", "registration, invitations"),
            ("archive", "off", "true or false"),
            ("room_creators", "", "users or admins"),
            ("upload_max_file_bytes", "0", "from 1 to"),
            ("max_accounts", "-1", "from 0 to 100000"),
        ] {
            let error = EffectiveSettings::check(name, value).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
