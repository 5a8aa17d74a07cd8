//! Writes the output of the commands to standard output.
//!
//! `althing ... | head -1` closes the pipe after the first line. This is not an error: the command writes nothing more, and its
//! exit code does not change.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

use clap::Args;
use serde::Serialize;

use althing_admin::telemetry::escape_json;

use super::table::table;

/// The option of all commands that print data.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Format {
    /// Print JSON instead of text; a list has one object per line
    #[arg(long)]
    pub(super) json: bool,
}

impl Format {
    /// Prints one result: `value` as one JSON document, or `text`.
    ///
    /// # Errors
    ///
    /// Standard output cannot be written.
    pub(super) fn print(self, value: &impl Serialize, text: impl FnOnce() -> String) -> anyhow::Result<()> {
        let text = if self.json { to_json(value)? } else { text() };
        Ok(print_line(text.trim_end())?)
    }

    /// Prints one result that has few fields, such as the confirmation of a change.
    pub(super) fn confirm(self, fields: &serde_json::Value, text: impl Display) -> anyhow::Result<()> {
        Ok(if self.json { print_line(to_json(fields)?) } else { print_line(text) }?)
    }

    /// Prints a line that precedes or explains a result. With `--json`, it goes to standard error.
    pub(super) fn comment(self, line: impl Display) -> anyhow::Result<()> {
        match self.json {
            true => super::backup::note(line),
            false => print_line(line)?,
        }
        Ok(())
    }

    /// Prints a list: one line of JSON for each item, or a table. The errors are those of [`print_next`].
    pub(super) fn list<T: Serialize>(
        self,
        head: &[&'static str],
        items: Vec<T>,
        row: impl Fn(T) -> Vec<String>,
    ) -> anyhow::Result<()> {
        match self.json {
            true => print_json_lines(&items),
            false => print_next(table(head, items.into_iter().map(row)).trim_end()),
        }
    }
}

/// The reader has closed standard output. A command that has more to print ends successfully.
#[derive(Debug, thiserror::Error)]
#[error("standard output is closed")]
pub(super) struct OutputClosed;

/// Writes one line and flushes it, so that a waiting program sees it at once. A closed pipe is ignored.
///
/// # Errors
///
/// Standard output cannot be written.
pub(super) fn print_line(line: impl Display) -> io::Result<()> {
    match write(line) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Writes the next lines of a list, which can be long.
///
/// # Errors
///
/// [`OutputClosed`], which ends the command, or another error of standard output.
pub(super) fn print_next(lines: impl Display) -> anyhow::Result<()> {
    write(lines).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => OutputClosed.into(),
        _ => error.into(),
    })
}

/// Writes each item as one line of JSON. The errors are those of [`print_next`].
pub(super) fn print_json_lines(items: &[impl Serialize]) -> anyhow::Result<()> {
    items.iter().try_for_each(print_json)
}

/// Writes the next item of a list as one line of JSON. The errors are those of [`print_next`].
pub(super) fn print_json(item: &impl Serialize) -> anyhow::Result<()> {
    print_next(to_json(item)?)
}

/// One line of JSON, in which no user's text can control the terminal. All JSON output goes through this function.
pub(super) fn to_json(value: &impl Serialize) -> serde_json::Result<String> {
    Ok(escape_json(&serde_json::to_string(value)?))
}

fn write(line: impl Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}
