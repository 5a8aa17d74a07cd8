//! Settings for the streams of a listener.

use std::collections::HashMap;
use std::time::Duration;

use minidom::Element;

use crate::jid::DomainPart;
use crate::sasl::{Hash, Mechanism};
use crate::xml::limits::Limits;

/// Settings for client streams. All connections of a listener share them.
#[derive(Debug, Clone)]
pub struct StreamConfig {
    /// The domains that are served. The first one is used if the client's header has no `to`.
    pub domains: Vec<DomainPart>,
    /// Whether STARTTLS is offered on a connection without TLS (RFC 6120 §5).
    pub starttls: bool,
    /// Whether clients can log in and register without TLS. Only for tests and loopback addresses.
    pub allow_plaintext: bool,
    /// The mechanisms to offer, if the connection supports them. The order does not matter: the strongest is always
    /// offered first.
    pub mechanisms: Vec<Mechanism>,
    /// The hash functions for which some account of a domain has no keys. Their mechanisms are offered only to clients that name an
    /// account with such keys in their stream header.
    pub missing_keys: Vec<(DomainPart, Hash)>,
    /// Domains on which clients can log in without an account (XEP-0175).
    pub anonymous: Vec<DomainPart>,
    /// Domains whose accounts come from a source outside the server.
    pub sources: Vec<AccountSource>,
    /// Whether SASL2 (XEP-0388) is offered beside SASL.
    pub sasl2: bool,
    /// Domains whose users can get tokens and log in with them (XEP-0484). This needs `sasl2`.
    pub token_domains: Vec<DomainPart>,
    /// Whether SCRAM has downgrade protection (XEP-0474) in the SASL of RFC 6120 too. In SASL2, it always has.
    pub sasl1_downgrade_protection: bool,
    /// Whether in-band registration (XEP-0077) is offered before login.
    pub registration: bool,
    /// Whether registration with the token of an invitation (XEP-0445) is offered before login.
    pub invitations: bool,
    /// Limits for XML before the login.
    pub limits_before: Limits,
    /// Limits for XML after the login.
    pub limits_after: Limits,
    /// The time without input after which the server pings a client that has logged in; `None` for never. The machine
    /// only announces this time (XEP-0478).
    pub idle: Option<Duration>,
    /// Maximum time from the start of the connection until a resource is bound.
    pub login_timeout: Duration,
    /// Maximum time for a client that has requested the registration form (XEP-0077 §3.1.1), because a person has to fill it in.
    pub registration_timeout: Duration,
    /// Number of failed logins after which the stream is closed (RFC 6120 §6.4.5 recommends 2 to 5).
    pub max_auth_failures: u32,
    /// Additional stream features after the login.
    pub features_after_login: Vec<Element>,
    /// The secret for the fake salts of unknown users. It must be the same on all nodes and after restarts.
    pub decoy_secret: [u8; 32],
    /// The iteration count in the fake credentials of unknown users. It should be the count of real accounts.
    pub scram_iterations: u32,
}

impl StreamConfig {
    /// The source of the accounts of `domain`, if it has one.
    pub(super) fn source_of(&self, domain: Option<&DomainPart>) -> Option<&AccountSource> {
        self.sources.iter().find(|source| Some(&source.domain) == domain)
    }
}

/// The ways to create an account that a domain offers before login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistrationOffer {
    pub(super) is_open: bool,
    pub(super) has_invitations: bool,
}

impl RegistrationOffer {
    /// An offer that replaces [`StreamConfig::registration`] and [`StreamConfig::invitations`].
    pub fn new(is_open: bool, has_invitations: bool) -> Self {
        RegistrationOffer { is_open, has_invitations }
    }
}

/// The offers of the domains that have their own, by domain.
pub type RegistrationOffers = HashMap<String, RegistrationOffer>;

/// A domain whose passwords are checked outside the server. The server has no keys for SCRAM, so it offers PLAIN.
#[derive(Debug, Clone)]
pub struct AccountSource {
    /// The domain.
    pub domain: DomainPart,
    /// The settings for tokens, if the source takes them in place of passwords.
    pub bearer: Option<BearerLogin>,
}

/// Settings for logins with a JSON Web Token, by OAUTHBEARER (RFC 7628) or PLAIN.
#[derive(Debug, Clone)]
pub struct BearerLogin {
    /// The claim that names the user.
    pub user_claim: String,
    /// The URL of the issuer's OpenID configuration, for clients without a valid token.
    pub discovery: Option<String>,
}
