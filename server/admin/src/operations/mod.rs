//! The operations: everything that operators, administrators and applications can ask of a node.
//!
//! Each operation is a type that implements [`Operation`]. The admin socket, the HTTP API and the ad-hoc commands only
//! translate their requests to these types, so rights, checks and effects are the same for all of them.

pub mod ad_hoc;
mod addresses;
pub mod archives;
pub(crate) mod audit;
pub mod bookmarks;
mod call;
mod caller;
pub mod console;
pub mod contacts;
mod definition;
pub mod directories;
pub mod domains;
mod error;
pub mod events;
pub mod files;
pub mod groups;
pub mod invitations;
pub mod keys;
pub mod messages;
mod people;
pub mod plugins;
pub mod profiles;
pub mod reports;
mod roles;
pub mod rooms;
mod running;
pub(crate) mod scopes;
pub mod server;
pub mod sessions;
pub mod spam;
pub mod users;
pub mod values;
pub mod webhooks;
pub mod why;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::{Arc, OnceLock, Weak};

use althing_engine::core::context::NodeContext;

use crate::control::members::Members;
use crate::control::status::StatusSource;

pub use addresses::{parse_account, parse_address, parse_domain};
pub use audit::{record_own_action, record_refused_form};
pub use call::Call;
pub(crate) use caller::OPERATOR_NAME;
pub use caller::{Caller, Role};
pub use definition::{Entry, Method, Operation, Performed, Spec};
pub(crate) use error::if_found;
pub use error::{Error, ErrorKind};
pub use roles::Roles;
pub use running::{AnyOperation, AnyOutput};
pub use scopes::Scope;

/// The names with which every operation is declared.
mod prelude {
    pub(super) use schemars::JsonSchema;
    pub(super) use serde::{Deserialize, Serialize};

    pub(super) use super::values::{Changed, Limit, Page, Progress, Time};
    pub(super) use super::{Call, Entry, Error, ErrorKind, Operation, Scope, Spec};
}

/// The operations of one subject.
#[derive(Debug)]
pub struct Subject {
    /// Its name in the reference.
    pub name: &'static str,
    /// The operations, in the order of the reference.
    pub entries: &'static [Entry],
}

/// All operations.
pub const SUBJECTS: &[Subject] = &[
    Subject { name: "users", entries: users::TABLE },
    Subject { name: "profiles", entries: profiles::TABLE },
    Subject { name: "contacts", entries: contacts::TABLE },
    Subject { name: "bookmarks", entries: bookmarks::TABLE },
    Subject { name: "sessions", entries: sessions::TABLE },
    Subject { name: "messages", entries: messages::TABLE },
    Subject { name: "archives", entries: archives::TABLE },
    Subject { name: "files", entries: files::TABLE },
    Subject { name: "rooms", entries: rooms::TABLE },
    Subject { name: "reports", entries: reports::TABLE },
    Subject { name: "spam", entries: spam::TABLE },
    Subject { name: "groups", entries: groups::TABLE },
    Subject { name: "directories", entries: directories::TABLE },
    Subject { name: "provisioning", entries: people::TABLE },
    Subject { name: "invitations", entries: invitations::TABLE },
    Subject { name: "events", entries: events::TABLE },
    Subject { name: "webhooks", entries: webhooks::TABLE },
    Subject { name: "plugins", entries: plugins::TABLE },
    Subject { name: "domains", entries: domains::TABLE },
    Subject { name: "server", entries: server::TABLE },
    Subject { name: "diagnostics", entries: why::TABLE },
    Subject { name: "keys", entries: keys::TABLE },
    Subject { name: "console", entries: console::TABLE },
];

/// All operations, without their subjects.
pub fn entries() -> impl Iterator<Item = &'static Entry> {
    SUBJECTS.iter().flat_map(|subject| subject.entries)
}

/// Performs operations on a node.
#[derive(Clone)]
pub struct Operations {
    /// The node.
    pub node: Arc<NodeContext>,
    /// Returns the status of the cluster.
    pub status: StatusSource,
    /// The cluster, the database and the stage of the node.
    pub members: Members,
}

/// The state by which a node finds its [`Operations`]. It is weak, because they own the node.
#[derive(Default)]
pub(crate) struct CurrentOperations(OnceLock<Weak<Operations>>);

impl Operations {
    /// Lets [`of`](Self::of) find these operations, for as long as the result is kept.
    pub fn publish(self) -> Arc<Self> {
        let operations = Arc::new(self);
        operations.node.state::<CurrentOperations>().0.get_or_init(|| Arc::downgrade(&operations));
        operations
    }

    /// The operations of `node`.
    ///
    /// # Errors
    /// The node has not started yet, or has stopped.
    pub fn of(node: &NodeContext) -> Result<Arc<Self>, Error> {
        let current = node.state::<CurrentOperations>().0.get().and_then(Weak::upgrade);
        current.ok_or_else(|| {
            Error::unavailable("this node is starting or stopping: try again, or use another node")
        })
    }

    /// Performs an operation for `caller`.
    ///
    /// # Errors
    /// The caller lacks the scope, or the operation has failed.
    pub async fn run<O: Operation>(&self, caller: &Caller, operation: O) -> Result<O::Output, Error> {
        self.start(caller, AnyOperation::of(operation)).await?.take()
    }
}
