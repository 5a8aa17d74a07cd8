//! Section `[commands]`: the command line.

use super::section::section;

section! {
    /// The commands of `althing` that use this file.
    Commands = "commands" {
        /// Whether commands that destroy data, such as `user delete` and `room purge`, ask for confirmation if standard input is
        /// a terminal. `--yes` skips the question.
        confirm: bool = true => Kept, Reload;
    }
}
