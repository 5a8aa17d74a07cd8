//! PURE: a task or reply from either table. Links carry these, so that senders need not know which table has a task.

use bytes::Bytes;

use super::added::{AddedReply, AddedTask};
use super::{ClusterTask, TaskReply};
use crate::wire::WireError;

pub use super::table::TaskRow;

/// The struct of a task, from either table.
pub trait Task: Into<AnyTask> + 'static {
    /// The type of its reply.
    type Reply;

    /// The content of the reply; `None` if it belongs to another kind of task.
    fn reply(reply: AnyReply) -> Option<Self::Reply>;
}

macro_rules! either {
    ($(#[$doc:meta])* $enum:ident: $frozen:ident, $added:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[allow(clippy::large_enum_variant, reason = "nearly all values are of the larger variant")]
        pub enum $enum {
            /// From the table in `task.rs`.
            $frozen($frozen),
            /// From the table in `task/added.rs`.
            $added($added),
        }

        impl From<$frozen> for $enum {
            fn from(value: $frozen) -> Self {
                $enum::$frozen(value)
            }
        }

        impl From<$added> for $enum {
            fn from(value: $added) -> Self {
                $enum::$added(value)
            }
        }

        impl $enum {
            /// The row of the task's kind.
            #[must_use]
            pub const fn row(&self) -> TaskRow {
                match self {
                    $enum::$frozen(value) => value.row(),
                    $enum::$added(value) => value.row(),
                }
            }

            /// Encodes the value, in the same way for both tables.
            ///
            /// # Errors
            /// As [`ClusterTask::encode`].
            pub fn encode(&self) -> Result<Bytes, WireError> {
                match self {
                    $enum::$frozen(value) => value.encode(),
                    $enum::$added(value) => value.encode(),
                }
            }

            /// Decodes a value that takes all of `bytes`.
            ///
            /// # Errors
            /// [`WireError::UnknownKind`] for a kind of a later release; another [`WireError`] for damaged data.
            pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
                match $frozen::decode(bytes) {
                    Err(WireError::UnknownKind(_)) => $added::decode(bytes).map($enum::$added),
                    result => result.map($enum::$frozen),
                }
            }
        }
    };
}

either! {
    /// A task for another node.
    AnyTask: ClusterTask, AddedTask
}

either! {
    /// The reply to a task.
    AnyReply: TaskReply, AddedReply
}

/// The rows of both tables.
pub(crate) fn rows() -> impl Iterator<Item = &'static TaskRow> {
    ClusterTask::ROWS.iter().chain(AddedTask::ROWS)
}
