//! PURE: the released enums of tasks and replies. Programs match them exhaustively, so they are frozen at the rows of release
//! 0.6.0. They convert to [`Task`](super::Task) and [`Reply`](super::Reply), which have all rows.

/// Defines `ClusterTask`, `TaskReply` and `TaskKind` for these rows.
macro_rules! released_enums {
    ($($(#[$doc:meta])* $tag:literal $name:ident -> $reply:ty;)*) => {
        const _: () = {
            $(assert!(!$crate::feature::is_added($name::ROW.since), "move the new task below `added:`");)*
        };

        /// A task for another node.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum ClusterTask {
            $($(#[$doc])* $name($name),)*
        }

        $(impl From<$name> for ClusterTask {
            fn from(task: $name) -> Self {
                ClusterTask::$name(task)
            }
        })*

        /// The reply to a task.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum TaskReply {
            $(#[doc = concat!("Of [`", stringify!($name), "`].")] $name($reply),)*
        }

        /// A kind of task.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum TaskKind {
            $(#[doc = concat!("[`", stringify!($name), "`].")] $name,)*
        }

        impl TaskKind {
            /// All kinds, in the table's order.
            pub const ALL: &[TaskKind] = &[$(TaskKind::$name,)*];

            const fn row(self) -> TaskRow {
                Task::ROWS[self as usize]
            }

            /// The number in the encoding.
            pub const fn tag(self) -> u16 {
                self.row().tag
            }

            /// The first protocol version that knows the kind.
            pub const fn since(self) -> u16 {
                self.row().since
            }

            /// How a request of this kind is executed.
            pub const fn run(self) -> Run {
                self.row().run
            }

            /// The name, for logs and metrics.
            pub const fn label(self) -> &'static str {
                self.row().label
            }
        }

        table::encoding!(ClusterTask: $($tag $name)*);
        table::encoding!(TaskReply: $($tag $name)*);
        compat::conversions!(ClusterTask, Task: $($name)*);
        compat::conversions!(TaskReply, Reply: $($name)*);
    };
}

/// Defines the conversions between a released enum and the one with all rows.
macro_rules! conversions {
    ($released:ident, $live:ident: $($name:ident)*) => {
        impl $released {
            /// The kind of the task.
            pub const fn kind(&self) -> TaskKind {
                match self { $($released::$name(_) => TaskKind::$name,)* }
            }
        }

        impl From<$released> for $live {
            fn from(value: $released) -> Self {
                match value { $($released::$name(body) => $live::$name(body),)* }
            }
        }

        impl TryFrom<$live> for $released {
            /// The row of a newer task.
            type Error = TaskRow;

            fn try_from(value: $live) -> Result<Self, TaskRow> {
                match value {
                    $($live::$name(body) => Ok($released::$name(body)),)*
                    newer => Err(newer.row()),
                }
            }
        }
    };
}

pub(super) use {conversions, released_enums};
