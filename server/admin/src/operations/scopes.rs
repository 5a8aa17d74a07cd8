//! The scopes of API keys, and how a key stores them.
//!
//! A scope that was split from another, such as `users:provision` from `users:write`, is stored as `NAME` or `-NAME` in each key that
//! has the base scope. A key with neither is older than the split, and keeps the scope, because an upgrade must not break an
//! application.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Error;

/// Each row has a name and a description. A scope that only works together with another has `needs BASE` between them, or
/// `split from BASE` if older keys keep it.
macro_rules! scopes {
    ($($scope:ident = $name:literal, $(needs $needed:ident,)? $(split from $origin:ident,)? $about:literal;)*) => {
        /// A permission granted to an API key.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[allow(missing_docs, reason = "`about` describes them, and the schema stays a plain list of words")]
        pub enum Scope { $(#[serde(rename = $name)] $scope,)* }

        impl Scope {
            /// All scopes.
            pub const ALL: &[Scope] = &[$(Scope::$scope),*];

            /// The name in keys and errors.
            pub fn name(self) -> &'static str {
                match self { $(Scope::$scope => $name,)* }
            }

            /// A description of the scope's permissions.
            pub fn about(self) -> &'static str {
                match self { $(Scope::$scope => $about,)* }
            }

            /// The scope without which this one permits nothing.
            pub(super) fn base(self) -> Option<Scope> {
                match self {
                    $($(Scope::$scope => Some(Scope::$needed),)?)*
                    _ => self.split_from(),
                }
            }

            /// The scope that included this one before they were split.
            fn split_from(self) -> Option<Scope> {
                match self {
                    $($(Scope::$scope => Some(Scope::$origin),)?)*
                    _ => None,
                }
            }
        }
    };
}

scopes! {
    All = "all", "do everything, including managing keys, domains and plug-ins, and changing or acting as the accounts in `xmpp.admins` and those with a console role";
    UsersRead = "users:read", "read accounts, profiles, contacts, block lists, sessions, groups and invitations";
    UsersWrite = "users:write", "change accounts, profiles, contacts, block lists, sessions, groups and invitations";
    UsersLogin = "users:login", "issue login tokens, and check passwords";
    MessagesRead = "messages:read", "read archives and conversations";
    MessagesSend = "messages:send", "send and retract messages on behalf of users and rooms, mark them as read, and upload and delete files";
    RoomsRead = "rooms:read", "read rooms, their members and occupants";
    RoomsWrite = "rooms:write", "create, change and destroy rooms, and change their members";
    ReportsRead = "reports:read", "read abuse reports, including the reported messages";
    ReportsWrite = "reports:write", "close abuse reports";
    EventsRead = "events:read", "read events, without message bodies";
    ServerRead = "server:read", "read the cluster, domains, other servers, bans, statistics, and with `events:read` the audit log";
    ServerWrite = "server:write", "change the cluster, bans and blocked servers";
    UsersProvision = "users:provision", split from UsersWrite, "with `users:write`, act for the identity provider: set people's groups, which fill rooms, assign ids to existing accounts, and provision or deactivate administrators";
    DiagnosticsRead = "diagnostics:read", needs UsersRead, "with `users:read`, read why messages, logins and sessions failed, which shows who wrote to whom, but no message bodies or IP addresses";
}

impl Scope {
    /// The scope with this name.
    pub fn named(name: &str) -> Option<Scope> {
        Scope::ALL.iter().copied().find(|scope| scope.name() == name)
    }

    /// Whether operations with this scope concern all domains.
    pub(crate) fn is_for_whole_server(self) -> bool {
        matches!(self, Scope::All | Scope::ServerRead | Scope::ServerWrite)
    }
}

/// The entry in a stored key which says that it does not have the split scope `name`.
pub(super) fn denial(name: &str) -> String {
    format!("-{name}")
}

/// The scopes among `names` that this release knows. The others permit no operation of this release.
pub(super) fn known(names: &[String]) -> Vec<Scope> {
    names.iter().filter_map(|name| Scope::named(name)).collect()
}

/// The split scopes that a holder of `scopes` has not asked for, although it has their base scopes.
pub(super) fn omitted(scopes: &[Scope]) -> impl Iterator<Item = Scope> {
    Scope::ALL.iter().copied().filter(move |scope| {
        scope.split_from().is_some_and(|base| scopes.contains(&base))
            && !scopes.contains(scope)
            && !scopes.contains(&Scope::All)
    })
}

/// The scopes that a key with these entries has only because it is older than they are.
pub(crate) fn implied(stored: &[String]) -> Vec<Scope> {
    omitted(&known(stored)).filter(|scope| !stored.contains(&denial(scope.name()))).collect()
}

/// The scopes of a caller whose key has these entries, including the implied ones.
pub(crate) fn granted(stored: &[String]) -> Vec<Scope> {
    [known(stored), implied(stored)].concat()
}

/// The entries in the key of a plug-in, from the scopes in its manifest and the split scopes that are withheld from it.
pub(crate) fn plugin_entries(manifest: &[String], withheld: &[String]) -> Vec<String> {
    manifest.iter().cloned().chain(withheld.iter().map(|name| denial(name))).collect()
}

/// Refuses a scope without its base scope, which would permit nothing.
pub(super) fn check_bases(scopes: &[Scope]) -> Result<(), Error> {
    if scopes.contains(&Scope::All) {
        return Ok(());
    }
    for scope in scopes {
        if let Some(base) = scope.base()
            && !scopes.contains(&base)
        {
            return Err(Error::invalid(format!(
                "the scope {} only works together with {}: add that scope too",
                scope.name(),
                base.name()
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::tests::key;

    fn entries(names: &str) -> Vec<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    fn permits(stored: &[String], scope: Scope) -> bool {
        key(&granted(stored), &["example.org"]).need(scope).is_ok()
    }

    #[test]
    fn provisioning_needs_its_scope_unless_the_key_is_older() {
        for (names, expected) in [
            ("all", true),
            ("users:write users:provision", true),
            ("users:write", true),
            ("users:write -users:provision", false),
            ("users:provision", false),
            ("users:read", false),
        ] {
            assert_eq!(permits(&entries(names), Scope::UsersProvision), expected, "{names}");
        }
    }

    #[test]
    fn a_plugin_can_provision_unless_the_scope_is_withheld() {
        for (withheld, expected) in [("", true), ("users:provision", false)] {
            let stored = plugin_entries(&entries("users:write"), &entries(withheld));
            assert_eq!(permits(&stored, Scope::UsersProvision), expected, "{withheld}");
        }
    }

    #[test]
    fn older_keys_get_no_diagnostics() {
        for (names, expected) in [
            ("all", true),
            ("users:read diagnostics:read", true),
            ("users:read", false),
            ("diagnostics:read", false),
        ] {
            assert_eq!(permits(&entries(names), Scope::DiagnosticsRead), expected, "{names}");
        }
    }
}
