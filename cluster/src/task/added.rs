//! PURE: the table of the tasks that are newer than release 0.6.0. It shares its rules and its numbers with the table in `task.rs`.
//!
//! Its enums are hidden from other programs, so they can grow.

use super::table::task_table;

task_table! {
    /// A task for another node.
    AddedTask,
    /// The reply to a task.
    AddedReply;

    /// For tests. The reply is the length of the text.
    65000 MeasureText {
        /// The text.
        text: String,
    } -> u64, since 8, InOrder, if test;
}

#[cfg(test)]
mod tests;
