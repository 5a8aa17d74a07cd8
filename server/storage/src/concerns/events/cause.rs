//! The API key that causes a change. Its events name the key, so that an application can ignore what it has done itself.
//!
//! The name is a value of the task that calls the store, because the calls of an operation are spread over all layers.

use bytes::Bytes;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserializer, Serializer};

use crate::Command;
use crate::concern::prelude::*;
use crate::reply::{Outcome, Reply};

tokio::task_local! {
    static CAUSE: Option<String>;
}

/// Runs `work`, whose changes the API key with the name `cause` causes. Tasks that it spawns do not inherit that.
pub fn with_cause<F: Future>(cause: Option<String>, work: F) -> impl Future<Output = F::Output> {
    CAUSE.scope(cause, work)
}

/// As [`with_cause`], for a function that submits a change at once.
pub fn with_cause_now<T>(cause: Option<String>, work: impl FnOnce() -> T) -> T {
    CAUSE.sync_scope(cause, work)
}

/// The name that [`with_cause`] has set.
pub fn current_cause() -> Option<String> {
    CAUSE.try_with(Clone::clone).ok().flatten()
}

/// A change that an API key causes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausedChange {
    cause: String,
    #[serde(serialize_with = "encode_change", deserialize_with = "decode_change")]
    pub(crate) change: Box<Command>,
}

pub(crate) fn encode_change<S: Serializer>(change: &Command, serializer: S) -> Result<S::Ok, S::Error> {
    change.encode().map_err(S::Error::custom)?.serialize(serializer)
}

pub(crate) fn decode_change<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Command>, D::Error> {
    Command::decode(&Bytes::deserialize(deserializer)?).map(Box::new).map_err(D::Error::custom)
}

impl Command {
    /// The change with the [`current_cause`], if it can write events. Any change that implies the life cycle may.
    pub(crate) fn with_current_cause(self) -> Command {
        let has_events = self.implies_life_cycle()
            || matches!(
                self,
                Command::CreateAccount(_)
                    | Command::SetCredentials(_)
                    | Command::SetDisabled(_)
                    | Command::DeleteAccount(_)
                    | Command::ContinueDeletion(_)
                    | Command::ChangeRoster(_)
                    | Command::SetContact(_)
                    | Command::ChangeGroupMember(_)
                    | Command::UpdateGroupRosters(_)
                    | Command::StoreMessage(_)
                    | Command::StoreOfflineMessage(_)
                    | Command::StoreReceipt(_)
                    | Command::StoreOutbound(_)
                    | Command::StoreMessageOnce(_)
                    | Command::RetractMessage(_)
            );
        match has_events.then(current_cause).flatten() {
            Some(cause) => CausedChange { cause, change: Box::new(self) }.into(),
            None => self,
        }
    }
}

impl Outcome for Reply {
    fn into_reply(self) -> Reply {
        self
    }

    fn of_reply(reply: Reply) -> Result<Reply, StorageError> {
        Ok(reply)
    }
}

impl Apply for CausedChange {
    type Outcome = Reply;

    fn check(&self) -> Result<(), StorageError> {
        Command::check(&self.change)
    }

    fn needed_space(&self) -> SpaceLevel {
        Command::needed_space(&self.change)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(Command::wants(&self.change));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
        rows.cause = Some(self.cause);
        self.change.apply_to(rows)
    }
}
