//! PURE: the macro that turns a table of tasks into types and their encoding.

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
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskRow {
    /// The number in the encoding.
    pub tag: u16,
    /// The first protocol version that knows the kind.
    pub since: u16,
    /// How a request of this kind is executed.
    pub run: Run,
    /// The name, for logs and metrics.
    pub label: &'static str,
}

/// Defines a struct for each row, an enum of these tasks, and an enum of their replies. A row that ends with `if test` exists only in
/// the unit tests.
macro_rules! task_table {
    (@encoding $enum:ident $($tag:literal $name:ident $(if $cfg:meta)?;)*) => {
        impl $enum {
            /// The row of the task's kind.
            #[doc(hidden)]
            #[must_use]
            pub const fn row(&self) -> $crate::task::any::TaskRow {
                match *self { $($(#[cfg($cfg)])? $enum::$name(_) => $name::ROW,)* }
            }

            /// Encodes the number of the task's kind as a big-endian u16, then the content.
            ///
            /// # Errors
            /// As [`wire::encode`](crate::wire::encode).
            pub fn encode(&self) -> Result<bytes::Bytes, $crate::wire::WireError> {
                match *self {
                    $($(#[cfg($cfg)])? $enum::$name(ref body) => $crate::wire::encode_tagged($tag, body),)*
                }
            }

            /// Decodes a value that takes all of `bytes`.
            ///
            /// # Errors
            /// [`WireError::UnknownKind`](crate::wire::WireError::UnknownKind) for a kind that is not in this enum; another
            /// `WireError` for damaged data.
            pub fn decode(bytes: &[u8]) -> Result<Self, $crate::wire::WireError> {
                let (tag, _body) = $crate::wire::split_tag(bytes)?;
                #[allow(clippy::match_single_binding, reason = "a table can be empty")]
                match tag {
                    $($(#[cfg($cfg)])? $tag => $crate::wire::decode(_body).map($enum::$name),)*
                    other => Err($crate::wire::WireError::UnknownKind(other)),
                }
            }
        }
    };
    (
        $(#[$tasks_doc:meta])* $tasks:ident, $(#[$replies_doc:meta])* $replies:ident;
        $(
            $(#[$doc:meta])*
            $tag:literal $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* } -> $reply:ty,
            since $since:tt, $run:ident $(, if $cfg:meta)?;
        )*
    ) => {
        $(
            $(#[cfg($cfg)])?
            $(#[$doc])*
            #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
            pub struct $name {
                $($(#[$field_doc])* pub $field: $type,)*
            }

            $(#[cfg($cfg)])?
            impl $name {
                const ROW: $crate::task::any::TaskRow = $crate::task::any::TaskRow {
                    tag: $tag,
                    since: $crate::feature::first_version!($since),
                    run: $crate::task::Run::$run,
                    label: stringify!($name),
                };
            }

            $(#[cfg($cfg)])?
            impl From<$name> for $tasks {
                fn from(task: $name) -> Self {
                    $tasks::$name(task)
                }
            }

            $(#[cfg($cfg)])?
            impl From<$name> for $crate::task::any::AnyTask {
                fn from(task: $name) -> Self {
                    $tasks::$name(task).into()
                }
            }

            $(#[cfg($cfg)])?
            impl $crate::task::any::Task for $name {
                type Reply = $reply;

                fn reply(reply: $crate::task::any::AnyReply) -> Option<$reply> {
                    match reply {
                        $crate::task::any::AnyReply::$replies($replies::$name(reply)) => Some(reply),
                        _ => None,
                    }
                }
            }
        )*

        $(#[$tasks_doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $tasks {
            $($(#[cfg($cfg)])? $(#[$doc])* $name($name),)*
        }

        impl $tasks {
            /// The rows of the table, in its order.
            pub(crate) const ROWS: &[$crate::task::any::TaskRow] = &[$($(#[cfg($cfg)])? $name::ROW,)*];
        }

        $(#[$replies_doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $replies {
            $($(#[cfg($cfg)])? #[doc = concat!("Of [`", stringify!($name), "`].")] $name($reply),)*
        }

        task_table!(@encoding $tasks $($tag $name $(if $cfg)?;)*);
        task_table!(@encoding $replies $($tag $name $(if $cfg)?;)*);
    };
}

pub(super) use task_table;
