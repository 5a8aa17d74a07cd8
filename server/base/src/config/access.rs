//! Sections `[auth]`, `[registration]` and `[search]`: login, creation of accounts, and user search.

use super::section::section;

/// SASL mechanisms that can be switched on, strongest first.
pub const MECHANISMS: &[&str] = &[
    "SCRAM-SHA-512-PLUS",
    "SCRAM-SHA-256-PLUS",
    "SCRAM-SHA-1-PLUS",
    "SCRAM-SHA-512",
    "SCRAM-SHA-256",
    "SCRAM-SHA-1",
    "PLAIN",
];

section! {
    /// Login (RFC 6120 §6).
    Auth = "auth" {
        /// SASL mechanisms that the server offers. The -PLUS variants need TLS. PLAIN is offered only over TLS, see
        /// `allow_plaintext`.
        mechanisms: Vec<String> = MECHANISMS.iter().map(|name| (*name).to_owned()).collect();
        /// PBKDF2 iterations for passwords that are set from now on (RFC 5802 §5.1). RFC 7677 requires at least 4096.
        scram_iterations: u32 = 10_000, in 4096..=1000000;
        /// Whether clients can log in without TLS. This requires that all addresses of `listen.c2s` and `listen.web` are
        /// loopback addresses.
        allow_plaintext: bool = false;
        /// Whether SASL2 (XEP-0388) is offered beside SASL. With it, clients log in, resume their stream or bind a resource in one
        /// request, and can use tokens.
        sasl2: bool = true;
        /// Whether SCRAM has downgrade protection (XEP-0474) for clients without SASL2 too. Some old clients cannot log in then.
        sasl1_downgrade_protection: bool = false;
        /// Failed logins on one stream until it is closed.
        max_failures: u32 = 5, in 1..=100;
        /// Wrong passwords that one IP address can send to a node per hour, on average. Above this rate, logins from the
        /// address are delayed, and then refused with the stream error `policy-violation`.
        wrong_passwords_per_ip_per_hour: u32 = 1_800, in 1..=1000000;
        /// Wrong passwords that one IP address can send at once, before `wrong_passwords_per_ip_per_hour` applies.
        wrong_passwords_per_ip_burst: u32 = 100, in 1..=1000000;
        /// Wrong passwords for one account that a node accepts per hour, on average. Each address from which the account has
        /// logged in has this rate for itself. Below 360, one device with an old password can cause refusals for the others.
        wrong_passwords_per_account_per_hour: u32 = 360, in 1..=1000000;
        /// Wrong passwords for one account that a node accepts at once, before `wrong_passwords_per_account_per_hour` applies.
        wrong_passwords_per_account_burst: u32 = 20, in 1..=1000000;
        /// Addresses or networks (`10.0.0.0/8`) to which the limit for wrong passwords per IP address does not apply, such as
        /// a proxy that hides the addresses of its clients. The limit per account applies to them too.
        shared_addresses: Vec<String> = vec!["127.0.0.0/8".to_owned(), "::1".to_owned()];
        /// Seconds for which a login token (XEP-0484) is valid. A device that logs in gets a new token daily, or after half of
        /// this time. With 0, the server issues and accepts no tokens.
        token_lifetime_s: u64 = 2_592_000, in 0..=315360000;
        /// Domains of `xmpp.domains` where everybody can log in without an account (SASL ANONYMOUS, XEP-0175). Such a user
        /// gets a random name, and cannot register, change a password or log in under this name again. When the user's last
        /// session ends, all data of the user is deleted.
        anonymous_hosts: Vec<String> = Vec::new();
        /// Logins without an account that one IP address can make per hour, on average.
        anonymous_per_ip_per_hour: u32 = 60, in 1..=1000000;
        /// Logins without an account that one IP address can make at once, before `anonymous_per_ip_per_hour` applies.
        anonymous_per_ip_burst: u32 = 20, in 1..=1000000;
    }
}

impl Auth {
    /// Whether `peer` is in `shared_addresses`.
    #[must_use]
    pub fn is_shared_address(&self, peer: std::net::IpAddr) -> bool {
        super::network::contains(&self.shared_addresses, peer)
    }
}

section! {
    /// Registration of accounts by clients (XEP-0077).
    Registration = "registration" {
        /// Whether clients can create an account before they log in.
        enabled: bool = false;
        /// Accounts that one IP address can create per hour, on average.
        per_ip_per_hour: u32 = 3, in 1..=1000000;
        /// Accounts that one IP address can create at once, before `per_ip_per_hour` applies.
        per_ip_burst: u32 = 3, in 1..=1000000;
        /// Whether users can change their password with their client (XEP-0077 §3.3), even if `enabled` is false.
        password_change: bool = true;
        /// Whether users can delete their account with their client (XEP-0077 §3.2), even if `enabled` is false.
        removal: bool = true;
        /// Whether both limits, and those for `auth.anonymous_hosts`, do not apply to clients with a loopback address. For
        /// development and tests.
        unlimited_on_loopback: bool = false;
    }
}

section! {
    /// Search for users by the names in their vCards (XEP-0055). Users whose vCard has the CLASS PRIVATE or CONFIDENTIAL
    /// are not found.
    Search = "search" {
        /// Whether users of this server can search. They can then find out who has an account.
        enabled: bool = false;
        /// Maximum number of users in one answer.
        results: usize = 50, in 1..=500;
        /// Searches that one account can make per hour, on average.
        per_hour: u32 = 120, in 1..=1000000;
        /// Searches that one account can make at once, before `per_hour` applies.
        burst: u32 = 20, in 1..=1000000;
    }
}
