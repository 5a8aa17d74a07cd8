//! Sections `[auth]`, `[registration]` and `[search]`: login, creation of accounts, and user search.

use althing_proto::jid::BareJid;

use super::Config;
use super::section::section;
use super::validate::{Finding, finding};
use crate::rules::wildcard;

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
        mechanisms: Vec<String> = MECHANISMS.iter().map(|name| (*name).to_owned()).collect() => Kept, Reload;
        /// PBKDF2 iterations for new passwords (RFC 5802 §5.1). RFC 7677 requires at least 4096.
        scram_iterations: u32 = 10_000, in 4096..=1000000 => Kept, Reload;
        /// Whether clients can log in without TLS. This requires that all addresses of `listen.c2s` and `listen.web` are
        /// loopback addresses.
        allow_plaintext: bool = false => Machine, Reload;
        /// Whether SASL2 (XEP-0388) is offered alongside SASL. With it, clients log in, resume their stream or bind a resource in
        /// one request, and can use tokens.
        sasl2: bool = true => Kept, Reload;
        /// Whether SCRAM downgrade protection (XEP-0474) also applies to clients without SASL2. This prevents some old clients
        /// from logging in.
        sasl1_downgrade_protection: bool = false => Kept, Reload;
        /// Failed login attempts after which a stream is closed.
        max_failures: u32 = 5, in 1..=100 => Kept, Reload;
        /// Rate limit for failed logins from one IP address, per hour and node. Above this rate, logins from the
        /// address are delayed, and then refused with the stream error `policy-violation`.
        wrong_passwords_per_ip_per_hour: u32 = 1_800, in 1..=1000000 => Kept, Reload;
        /// Burst size for `wrong_passwords_per_ip_per_hour`.
        wrong_passwords_per_ip_burst: u32 = 100, in 1..=1000000 => Kept, Reload;
        /// Rate limit for failed logins to one account, per hour and node. Each address that the account has logged in
        /// from has its own allowance. Below 360, one device with an outdated password can lock out the others.
        wrong_passwords_per_account_per_hour: u32 = 360, in 1..=1000000 => Kept, Reload;
        /// Burst size for `wrong_passwords_per_account_per_hour`.
        wrong_passwords_per_account_burst: u32 = 20, in 1..=1000000 => Kept, Reload;
        /// Addresses or networks (`10.0.0.0/8`) exempt from the per-IP limit on failed logins, such as a proxy that hides
        /// client addresses. The per-account limit still applies.
        shared_addresses: Vec<String> = vec!["127.0.0.0/8".to_owned(), "::1".to_owned()] => Kept, Reload;
        /// Lifetime of a login token (XEP-0484), in seconds. A device that logs in gets a new token daily, or after half of
        /// this time. With 0, the server issues and accepts no tokens.
        token_lifetime_s: u64 = 2_592_000, in 0..=315360000 => Kept, Reload;
        /// Domains in `xmpp.domains` where anyone can log in without an account (SASL ANONYMOUS, XEP-0175). Such a user
        /// gets a random name, and cannot register, change a password or log in under this name again. When the user's last
        /// session ends, all their data is deleted.
        anonymous_hosts: Vec<String> = Vec::new() => Kept, Reload;
        /// Rate limit for anonymous logins from one IP address, per hour.
        anonymous_per_ip_per_hour: u32 = 60, in 1..=1000000 => Kept, Reload;
        /// Burst size for `anonymous_per_ip_per_hour`.
        anonymous_per_ip_burst: u32 = 20, in 1..=1000000 => Kept, Reload;
        /// Accounts that cannot log in, whether they exist yet or not, in the form of `registration.reserved_names`. Their sessions
        /// end, and they get no push notifications.
        blocked_accounts: Vec<String> = Vec::new() => Kept, Reload;
    }
}

impl Auth {
    /// Whether `peer` is in `shared_addresses`.
    pub fn is_shared_address(&self, peer: std::net::IpAddr) -> bool {
        super::network::contains(&self.shared_addresses, peer)
    }
}

section! {
    /// In-band registration (XEP-0077).
    Registration = "registration" {
        /// Whether clients can create an account before they log in.
        enabled: bool = false => Kept, Reload;
        /// Rate limit for registrations from one IP address, per hour.
        per_ip_per_hour: u32 = 3, in 1..=1000000 => Kept, Reload;
        /// Burst size for `per_ip_per_hour`.
        per_ip_burst: u32 = 3, in 1..=1000000 => Kept, Reload;
        /// Whether users can change their password with their client (XEP-0077 §3.3), even if `enabled` is false.
        password_change: bool = true => Kept, Reload;
        /// Whether users can delete their account with their client (XEP-0077 §3.2), even if `enabled` is false.
        removal: bool = true => Kept, Reload;
        /// Whether loopback clients are exempt from the rate limits on registration and anonymous login. For development
        /// and tests.
        unlimited_on_loopback: bool = false => Kept, Reload;
        /// Account names that only administrators can give out, such as `postmaster`, or `info@example.org` for one domain. In a name,
        /// `*` stands for any text and `?` for one character. Existing accounts are not affected.
        reserved_names: Vec<String> = Vec::new() => Kept, Reload;
        /// Whether a new user can choose the name of a deleted account, and so get the messages that are still sent to it. For
        /// development and tests: operators and back ends can always assign such a name.
        reuse_names: bool = false => Kept, Reload;
    }
}

impl Config {
    /// Whether `registration.reserved_names` has this account.
    pub fn reserves_name(&self, user: &BareJid) -> bool {
        self.is_listed(user, &self.registration.reserved_names)
    }

    /// Whether `auth.blocked_accounts` has this account.
    pub fn blocks_account(&self, user: &BareJid) -> bool {
        self.is_listed(user, &self.auth.blocked_accounts)
    }

    fn is_listed(&self, user: &BareJid, entries: &[String]) -> bool {
        let domain = user.domain().as_str();
        if !self.serves(domain) {
            return false;
        }

        let Some(name) = user.node() else { return false };
        entries.iter().filter_map(|entry| name_pattern(entry, domain)).any(|pattern| {
            pattern.domain() == user.domain()
                && pattern.node().is_some_and(|own| wildcard::matches(own.as_str(), name.as_str()))
        })
    }

    pub(super) fn check_name_lists(&self, found: &mut Vec<Finding>) {
        for (key, entries) in [
            ("auth.blocked_accounts", &self.auth.blocked_accounts),
            ("registration.reserved_names", &self.registration.reserved_names),
        ] {
            for entry in entries.iter().filter(|entry| name_pattern(entry, "example.org").is_none()) {
                let what = format!("\"{entry}\" is not an account name");
                found.push(finding(key, what, "names such as postmaster, support* or info@example.org"));
            }
        }
    }
}

/// An entry of a list of names in its prepared form, so that `Admin` matches `admin`.
fn name_pattern(entry: &str, domain: &str) -> Option<BareJid> {
    let address =
        if entry.contains('@') { BareJid::new(entry) } else { BareJid::new(&format!("{entry}@{domain}")) };
    address.ok().filter(|address| address.node().is_some())
}

section! {
    /// Search for users by the names in their vCards (XEP-0055). Users whose vCard CLASS is PRIVATE or
    /// CONFIDENTIAL are excluded.
    Search = "search" {
        /// Whether users of this server can search. They can then find out who has an account.
        enabled: bool = false => Kept, Reload;
        /// Maximum number of results per search.
        results: usize = 50, in 1..=500 => Kept, Reload;
        /// Rate limit for searches by one account, per hour.
        per_hour: u32 = 120, in 1..=1000000 => Kept, Reload;
        /// Burst size for `per_hour`.
        burst: u32 = 20, in 1..=1000000 => Kept, Reload;
    }
}
