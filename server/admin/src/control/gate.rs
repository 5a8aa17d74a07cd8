//! The only way from a request to the node, so that each kind of request has to say how it is audited.

use althing_modules::rooms::operator::{Change, RoomError};
use althing_proto::jid::BareJid;
use althing_storage::StorageError;

use super::backend::NodeAdmin;
use crate::operations::audit::{Outcome, Record};
use crate::operations::{Caller, Error, ErrorKind, Performed, entries, rooms};

/// Access to the node for one request.
pub(super) struct Gate<'a> {
    admin: &'a NodeAdmin,
    caller: Caller,
    pub(super) record: Record,
    success: Outcome,
}

impl<'a> Gate<'a> {
    pub(super) fn new(admin: &'a NodeAdmin) -> Self {
        Gate { admin, caller: Caller::operator(), record: Record::none(), success: Outcome::Done }
    }

    /// Performs an operation, which writes its own record, like the next method.
    pub(super) async fn run_named(&self, name: &str, input: serde_json::Value) -> Result<Performed, Error> {
        let unknown = || Error::not_found(format!("{}: {name}", super::protocol::UNKNOWN_OPERATION));
        let entry = entries().find(|entry| entry.spec.name == name).ok_or_else(unknown)?;
        (entry.perform)(&self.admin.operations, &self.caller, input).await
    }

    pub(super) async fn change_room(&self, room: &BareJid, change: &Change) -> Result<(), RoomError> {
        rooms::change(&self.admin.context, &self.caller, room, change).await
    }

    /// For a change or a bulk transfer that HTTP must not reach. It is recorded as `operation`, with `success` unless it fails.
    pub(super) fn audited(&mut self, operation: &str, success: Outcome) -> &'a NodeAdmin {
        (self.record, self.success) = (Record::begin(&self.admin.context, &self.caller, operation), success);
        self.admin
    }

    /// For a request that neither changes nor exports data. It is not recorded.
    pub(super) fn read_only(&self) -> &'a NodeAdmin {
        self.admin
    }

    pub(super) async fn finish(self, error: Option<&anyhow::Error>) {
        let outcome = match error.map(|error| error.downcast_ref::<StorageError>()) {
            None => self.success,
            Some(None | Some(StorageError::Backup { .. })) => Outcome::Failed(ErrorKind::Conflict),
            Some(Some(error)) => Outcome::Failed(Error::from(error.clone()).kind),
        };
        self.record.finish(outcome).await;
    }
}
