//! The caller of an operation, and its rights.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_plugins::api::KEY_PREFIX;
use althing_proto::jid::BareJid;

use super::{Error, ErrorKind};

macro_rules! scopes {
    (
        frozen { $($scope:ident = $name:literal, $about:literal;)* }
        added { $($added:ident = $added_name:literal, split from $base:ident, $added_about:literal;)* }
        new { $($new:ident = $new_name:literal, needs $needed:ident, $new_about:literal;)* }
    ) => {
        /// A permission granted to an API key.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[allow(missing_docs, reason = "`about` describes them, and the schema stays a plain list of words")]
        pub enum Scope { $(#[serde(rename = $name)] $scope,)* }

        impl Scope {
            /// All scopes of release 0.7.0.
            pub const ALL: &[Scope] = &[$(Scope::$scope),*];

            /// The name in keys and errors.
            pub fn name(self) -> &'static str {
                AnyScope::from(self).name()
            }

            /// A description of the scope's permissions.
            pub fn about(self) -> &'static str {
                AnyScope::from(self).about()
            }
        }

        // `Scope` is frozen, so this type also has the scopes that were added later. See `added_scopes.rs`.
        /// A permission granted to an API key.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[schemars(rename = "Scope")]
        pub enum AnyScope {
            $(#[serde(rename = $name)] $scope,)*
            $(#[serde(rename = $added_name)] $added,)*
            $(#[serde(rename = $new_name)] $new,)*
        }

        impl AnyScope {
            /// All scopes.
            pub const ALL: &[AnyScope] = &[$(AnyScope::$scope,)* $(AnyScope::$added,)* $(AnyScope::$new,)*];

            /// The name in keys and errors.
            pub fn name(self) -> &'static str {
                match self {
                    $(AnyScope::$scope => $name,)*
                    $(AnyScope::$added => $added_name,)*
                    $(AnyScope::$new => $new_name,)*
                }
            }

            /// A description of the scope's permissions.
            pub fn about(self) -> &'static str {
                match self {
                    $(AnyScope::$scope => $about,)*
                    $(AnyScope::$added => $added_about,)*
                    $(AnyScope::$new => $new_about,)*
                }
            }

            /// The frozen scope that a later one needs. A frozen scope is its own base.
            pub fn base(self) -> Scope {
                match self {
                    $(AnyScope::$scope => Scope::$scope,)*
                    $(AnyScope::$added => Scope::$base,)*
                    $(AnyScope::$new => Scope::$needed,)*
                }
            }

            /// Whether it was split from its base, so that older keys keep it. A new permission must be granted by name.
            pub fn is_split(self) -> bool {
                [$(AnyScope::$added),*].contains(&self)
            }
        }

        impl From<Scope> for AnyScope {
            fn from(scope: Scope) -> Self {
                match scope { $(Scope::$scope => AnyScope::$scope,)* }
            }
        }
    };
}

scopes! {
    frozen {
        All = "all", "do everything, including managing keys, domains and plug-ins, and changing or acting as the accounts in `xmpp.admins` and those with a console role";
        UsersRead = "users:read", "read accounts, profiles, contacts, block lists, sessions, groups and invitations";
        UsersWrite = "users:write", "change accounts, profiles, contacts, block lists, sessions, groups and invitations";
        UsersLogin = "users:login", "issue login tokens, and check passwords";
        MessagesRead = "messages:read", "read archives and conversations";
        MessagesSend = "messages:send", "send and retract messages on behalf of users and rooms, mark them as read, and upload and delete files";
        RoomsRead = "rooms:read", "read rooms, their members and occupants";
        RoomsWrite = "rooms:write", "create, change and destroy rooms, and change their members";
        ReportsRead = "reports:read", "read abuse reports, including their text";
        ReportsWrite = "reports:write", "close abuse reports";
        EventsRead = "events:read", "read events, without message bodies";
        ServerRead = "server:read", "read the cluster, domains, other servers, bans, statistics, and with `events:read` the audit log";
        ServerWrite = "server:write", "change the cluster, bans and blocked servers";
    }
    added {
        UsersProvision = "users:provision", split from UsersWrite, "with `users:write`, act for the identity provider: set people's groups, which fill rooms, assign ids to existing accounts, and provision or deactivate administrators";
    }
    new {
        DiagnosticsRead = "diagnostics:read", needs UsersRead, "with `users:read`, read why messages, logins and sessions failed, which shows who wrote to whom, but no message bodies or IP addresses";
    }
}

impl AnyScope {
    /// The scope with this name.
    pub fn named(name: &str) -> Option<AnyScope> {
        AnyScope::ALL.iter().copied().find(|scope| scope.name() == name)
    }

    /// Whether [`Scope`] lacks it.
    pub fn is_added(self) -> bool {
        self != AnyScope::from(self.base())
    }
}

impl Scope {
    /// The scope with this name.
    pub fn named(name: &str) -> Option<Scope> {
        Scope::ALL.iter().copied().find(|scope| scope.name() == name)
    }

    /// Whether operations with this scope concern all domains.
    pub fn is_for_whole_server(self) -> bool {
        matches!(self, Scope::All | Scope::ServerRead | Scope::ServerWrite)
    }
}

/// How a caller has reached the node. The log shows it after "by".
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// By the command line.
    Operator,
    /// By an ad-hoc command of an administrator, or by the console session of an account.
    Administrator,
    /// By the HTTP API.
    Key {
        /// The id of the key. Unlike a name, it is never used again.
        id: u64,
    },
    /// By a stanza of a privileged component (XEP-0356).
    Component {
        /// The domain of the component.
        domain: String,
    },
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Operator => "an operator",
            Role::Administrator => "an administrator",
            Role::Key { .. } => "an API key",
            Role::Component { .. } => "a component",
        })
    }
}

tokio::task_local! {
    /// The name of the operator whose requests the task serves.
    pub(crate) static OPERATOR_NAME: String;
}

/// The caller of an operation.
#[derive(Debug, Clone)]
pub struct Caller {
    /// How it has reached the node.
    pub role: Role,
    /// The user of the system, the IP address at the admin port, the address of an administrator, or the name of a key.
    pub name: String,
    /// Its permissions.
    pub scopes: Vec<Scope>,
    /// The domains to which the scopes apply; empty for all.
    pub domains: Vec<String>,
    /// The id of the API key that opened the caller's console session.
    pub console_key: Option<u64>,
}

impl Caller {
    /// An operator at the command line, who may do everything.
    pub fn operator() -> Self {
        let name = OPERATOR_NAME.try_with(String::clone).unwrap_or_else(|_| "unknown".to_owned());
        Caller {
            role: Role::Operator,
            name,
            scopes: vec![Scope::All],
            domains: Vec::new(),
            console_key: None,
        }
    }

    /// One of `xmpp.admins`, who may do everything.
    pub fn administrator(name: String) -> Self {
        Caller { role: Role::Administrator, name, ..Caller::operator() }
    }

    /// The id of the caller's API key, if it has used one.
    pub(crate) fn key(&self) -> Option<u64> {
        if let Role::Key { id } = self.role { Some(id) } else { self.console_key }
    }

    /// The caller's account, if it has logged in with one.
    pub(crate) fn account(&self) -> Option<BareJid> {
        if self.role == Role::Administrator { BareJid::new(&self.name).ok() } else { None }
    }

    /// The name that events have for the changes of the caller: that of its API key, if it is one.
    pub(crate) fn cause(&self) -> Option<String> {
        matches!(self.role, Role::Key { .. }).then(|| self.name.clone())
    }

    pub(crate) fn is_plugin(&self) -> bool {
        matches!(self.role, Role::Key { .. }) && self.name.starts_with(KEY_PREFIX)
    }

    /// Whether the hooks of plug-ins skip what the caller does. So a plug-in can neither lock the operator out nor hook itself.
    pub(crate) fn is_exempt_from_hooks(&self) -> bool {
        match self.role {
            Role::Operator | Role::Administrator => true,
            Role::Key { .. } => self.console_key.is_some() || self.is_plugin(),
            Role::Component { .. } => false,
        }
    }

    /// Checks that the caller has `scope`.
    ///
    /// # Errors
    /// It has not, or the scope concerns all domains and the caller has only some.
    pub fn need(&self, scope: Scope) -> Result<(), Error> {
        let name = scope.name();
        if !self.scopes.iter().any(|own| [scope, Scope::All].contains(own)) {
            return Err(self.refusal(&format!("with the scope {name}")));
        }
        if scope.is_for_whole_server() && !self.domains.is_empty() {
            return Err(self.refusal(&format!("with the scope {name} that is not limited to domains")));
        }
        Ok(())
    }

    /// Whether the caller may act on `domain`, one of `xmpp.domains`.
    pub fn has_domain(&self, domain: &str) -> bool {
        self.domains.is_empty() || self.domains.iter().any(|own| own == domain)
    }

    /// Checks that the caller may act on `domain`.
    ///
    /// # Errors
    /// It may not.
    pub fn need_domain(&self, domain: &str) -> Result<(), Error> {
        if self.has_domain(domain) {
            return Ok(());
        }
        Err(self.refusal(&format!("for {domain}; this one is for {}", self.domains.join(", "))))
    }

    /// Describes the key that is needed, unless the caller is a person with a role.
    pub(super) fn refusal(&self, key: &str) -> Error {
        match self.role {
            Role::Administrator => {
                Error::new(ErrorKind::Forbidden, "your role does not permit this; ask a server administrator")
            }
            _ => Error::new(ErrorKind::Forbidden, format!("this needs a key {key}")),
        }
    }
}
