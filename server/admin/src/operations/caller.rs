//! The caller of an operation, and its rights.

use std::fmt;

use althing_plugins::api::KEY_PREFIX;
use althing_proto::jid::BareJid;

use super::{Error, ErrorKind, Scope};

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

    /// Checks that the caller has `scope`, and the scope that it builds on.
    ///
    /// # Errors
    /// It has not, or the scope concerns all domains and the caller has only some.
    pub fn need(&self, scope: Scope) -> Result<(), Error> {
        if let Some(base) = scope.base() {
            self.need(base)?;
        }

        let name = scope.name();
        if !self.scopes.iter().any(|own| [scope, Scope::All].contains(own)) {
            // The installation of a plug-in checks only the scopes of the operations that it calls.
            if scope.base().is_some() && self.is_plugin() {
                let detail =
                    format!("this needs the scope {name}: add it to the scopes in the plug-in's manifest");
                return Err(Error::new(ErrorKind::Forbidden, detail));
            }
            return Err(self.refusal(&format!("with the scope {name}")));
        }
        if scope.is_for_whole_server() && !self.domains.is_empty() {
            return Err(self.refusal(&format!("with the scope {name} that is not limited to domains")));
        }
        Ok(())
    }

    /// Whether the caller may act on `domain`, one of `xmpp.domains`.
    pub(crate) fn has_domain(&self, domain: &str) -> bool {
        self.domains.is_empty() || self.domains.iter().any(|own| own == domain)
    }

    /// Checks that the caller may act on `domain`.
    ///
    /// # Errors
    /// It may not.
    pub(crate) fn need_domain(&self, domain: &str) -> Result<(), Error> {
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
