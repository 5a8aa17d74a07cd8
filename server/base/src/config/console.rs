//! Section `[console]`: who has which role in the web console.

use serde::{Deserialize, Serialize};

use althing_proto::jid::BareJid;

use super::Config;
use super::account_sources::mistakes;
use super::section::{Described, Kind, section};
use super::validate::{Finding, finding};

/// The entry of `domains` that stands for the whole server.
const WHOLE_SERVER: &str = "*";

section! {
    /// The web console (`docs/operators/console.md`).
    Console = "console" {
        /// Roles, each in a table `[[console.roles]]`. A role applies to its holder's domain, unless `domains` lists others or is
        /// `["*"]` for the whole server. `provider` is the domain whose OpenID provider supplies `groups`, if there are several.
        /// `why = true` also shows the records of `althing why`, which otherwise only administrators see.
        roles: Vec<RoleGrant> = Vec::new() => Kept, Reload;
    }
}

/// A set of operations in the console.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConsoleRole {
    /// Manages everything in its domains.
    Administrator,
    /// Helps users with their accounts.
    HelpDesk,
    /// Handles abuse.
    Moderator,
    /// Only reads.
    Auditor,
}

/// A table `[[console.roles]]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleGrant {
    role: ConsoleRole,
    #[serde(default)]
    accounts: Vec<String>,
    #[serde(default)]
    groups: Vec<String>,
    provider: Option<String>,
    domains: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    why: bool,
}

impl Described for Vec<RoleGrant> {
    const KIND: Kind = Kind::Tables(
        "`role` (`administrator`, `help_desk`, `moderator` or `auditor`), and `accounts` or `groups`; optionally `provider`, `domains` and `why`",
    );
}

/// A role that an account has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldRole {
    /// The level of access.
    pub role: ConsoleRole,
    /// Where it applies; `None` for the whole server.
    pub domain: Option<String>,
}

impl RoleGrant {
    pub(super) fn addresses_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.accounts.iter_mut().chain(&mut self.provider).chain(self.domains.iter_mut().flatten())
    }

    /// The domain whose provider supplies the groups. Another provider can have groups with the same names.
    fn provider<'a>(&self, config: &'a Config) -> Option<&'a str> {
        match (&self.provider, config.sources.oidc.as_slice()) {
            (Some(domain), _) => config.oidc(domain).map(|source| source.domain.as_str()),
            (None, [only]) => Some(&only.domain),
            (None, _) => None,
        }
    }
}

impl Config {
    /// The groups of the provider of `domain` that grant a role.
    pub fn role_groups(&self, domain: &str) -> Vec<&str> {
        let grants = self.console.roles.iter();
        let grants = grants.filter(|grant| grant.provider(self) == Some(domain));
        grants.flat_map(|grant| &grant.groups).map(String::as_str).collect()
    }

    /// The roles that `console.roles` gives to `user`, who is in `groups` at the provider.
    pub fn console_roles(&self, user: &BareJid, groups: &[String]) -> Vec<HeldRole> {
        self.granted_roles(user, groups, |_| true)
    }

    /// Those of [`console_roles`](Self::console_roles) that come with `why = true`.
    pub fn console_roles_with_why(&self, user: &BareJid, groups: &[String]) -> Vec<HeldRole> {
        self.granted_roles(user, groups, |grant| grant.why)
    }

    fn granted_roles(
        &self,
        user: &BareJid,
        groups: &[String],
        is_wanted: fn(&RoleGrant) -> bool,
    ) -> Vec<HeldRole> {
        let own = user.domain().as_str();
        let mut held = Vec::new();
        for grant in self.console.roles.iter().filter(|grant| is_wanted(grant)) {
            if grant.accounts.iter().any(|account| account == user.as_str())
                || (grant.provider(self) == Some(own) && grant.groups.iter().any(|it| groups.contains(it)))
            {
                for domain in grant.domains.clone().unwrap_or_else(|| vec![own.to_owned()]) {
                    held.push(HeldRole {
                        role: grant.role,
                        domain: (domain != WHOLE_SERVER).then_some(domain),
                    });
                }
            }
        }
        held
    }

    /// Domains need not be in `xmpp.domains`, because `althing domain add` serves others.
    pub(super) fn check_console(&self, found: &mut Vec<Finding>) {
        let is_account = |text: &String| BareJid::new(text).is_ok_and(|jid| jid.node().is_some());
        let is_domain =
            |text: &String| text == WHOLE_SERVER || BareJid::new(text).is_ok_and(|jid| jid.node().is_none());

        for (index, grant) in self.console.roles.iter().enumerate() {
            for (what, allowed) in mistakes([
                (
                    grant.accounts.is_empty() && grant.groups.is_empty(),
                    ("nobody has the role", "accounts, groups, or both"),
                ),
                (!grant.accounts.iter().all(is_account), ("accounts has an invalid address", "user@domain")),
                (
                    (!grant.groups.is_empty() || grant.provider.is_some()) && grant.provider(self).is_none(),
                    (
                        "the provider of the groups is unknown",
                        "provider = the domain of a table in sources.oidc",
                    ),
                ),
                (
                    grant.domains.as_ref().is_some_and(|list| list.is_empty() || !list.iter().all(is_domain)),
                    ("domains is empty or invalid", "a list of domains, or [\"*\"] for the whole server"),
                ),
            ]) {
                found.push(finding("console.roles", format!("table {}: {what}", index + 1), allowed));
            }
        }
    }
}
