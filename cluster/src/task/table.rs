//! PURE: the macro that turns a table of tasks into types and their encoding.

use super::{ClusterTask, Reply};

/// How the receiving node executes a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Run {
    /// After everything that arrived before from the same node. For tasks whose order is visible to users.
    InOrder,
    /// Concurrently with others and without delay. For tasks that may take long. If no reply is requested, such a
    /// task runs in order too.
    Aside,
}

/// The properties of a kind of task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskRow {
    /// The number in the encoding.
    pub tag: u16,
    /// The first supported protocol version that knows the kind.
    pub since: u16,
    /// How a request of this kind is executed.
    pub run: Run,
    /// The name, for logs and metrics.
    pub label: &'static str,
}

/// Something that can be sent as a task: the struct of a row, or a [`ClusterTask`].
pub trait Request: Into<ClusterTask> + 'static {
    /// The type of its reply.
    type Reply;

    /// The content of the reply; `None` if it belongs to another kind of task.
    fn reply(reply: Reply) -> Option<Self::Reply>;
}

impl Request for ClusterTask {
    type Reply = Reply;

    fn reply(reply: Reply) -> Option<Reply> {
        Some(reply)
    }
}

/// Defines a struct for each row, and the enums [`ClusterTask`] and [`Reply`].
macro_rules! task_table {
    ($(
        $(#[$doc:meta])*
        $tag:literal $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* } -> $reply:ty, $run:ident $(, since $feature:ident)?;
    )*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
            pub struct $name {
                $($(#[$field_doc])* pub $field: $type,)*
            }

            impl $name {
                /// The properties of this kind of task.
                pub const ROW: TaskRow = TaskRow {
                    tag: $tag,
                    since: $crate::feature::first_version!($($feature)?),
                    run: Run::$run,
                    label: stringify!($name),
                };
            }

            impl From<$name> for ClusterTask {
                fn from(task: $name) -> Self {
                    ClusterTask::$name(task)
                }
            }

            impl Request for $name {
                type Reply = $reply;

                fn reply(reply: Reply) -> Option<$reply> {
                    match reply {
                        Reply::$name(reply) => Some(reply),
                        _ => None,
                    }
                }
            }
        )*

        /// A task for another node.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum ClusterTask {
            $($(#[$doc])* $name($name),)*
        }

        impl ClusterTask {
            /// The rows of the table, in its order.
            pub(crate) const ROWS: &[TaskRow] = &[$($name::ROW,)*];
        }

        /// The reply to a task.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Reply {
            $(#[doc = concat!("Of [`", stringify!($name), "`].")] $name($reply),)*
        }

        table::encoding!(ClusterTask: $($tag $name)*);
        table::encoding!(Reply: $($tag $name)*);
    };
}

/// Defines the encoding of an enum of tasks or of replies.
macro_rules! encoding {
    ($enum:ident: $($tag:literal $name:ident)*) => {
        impl $enum {
            /// The row of the task's kind.
            pub const fn row(&self) -> TaskRow {
                match self { $($enum::$name(_) => $name::ROW,)* }
            }

            /// Encodes the number of the task's kind as a big-endian u16, then the content.
            ///
            /// # Errors
            /// As [`wire::encode`](crate::wire::encode).
            pub fn encode(&self) -> Result<Bytes, $crate::wire::WireError> {
                match self { $($enum::$name(body) => $crate::wire::encode_tagged($tag, body),)* }
            }

            /// Decodes a value that takes all of `bytes`.
            ///
            /// # Errors
            /// [`WireError::UnknownKind`](crate::wire::WireError::UnknownKind) for a kind that is not in this enum; another
            /// `WireError` for damaged data.
            pub fn decode(bytes: &[u8]) -> Result<Self, $crate::wire::WireError> {
                let (tag, body) = $crate::wire::split_tag(bytes)?;
                match tag {
                    $($tag => $crate::wire::decode(body).map($enum::$name),)*
                    other => Err($crate::wire::WireError::UnknownKind(other)),
                }
            }
        }
    };
}

pub(super) use {encoding, task_table};
