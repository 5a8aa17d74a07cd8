//! The common course of the commands that destroy data: a dry run, a confirmation, and a report of what was removed.

use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write};
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::control::client::OlderRelease;
use althing_admin::telemetry::Printable;
use althing_base::config::Config;

use super::backup::note;
use super::console::Format;
use super::room::print_json;

/// The number of names of each type that the confirmation shows, so that it fits on the screen.
const NAMES_IN_QUESTION: usize = 5;
/// Maximum length of the response to the confirmation, in bytes.
const RESPONSE_BYTES: u64 = 1024;
const UNCHANGED: &str = "nothing was changed";

/// The options of a command that destroys data.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Safeguards {
    /// Only report what would be removed
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation; by default, the command asks on a terminal if commands.confirm is set
    #[arg(long, short)]
    yes: bool,
}

/// Whether a command may change anything.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Preview,
    Real,
}

/// The removed things of one type.
#[derive(Serialize)]
struct Loss {
    kind: String,
    count: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    names: Vec<String>,
}

/// The data that a command has removed, or would remove.
#[derive(Default, Serialize)]
pub(super) struct Losses {
    removed: Vec<Loss>,
    /// Other consequences, and what could not be listed.
    pub(super) notes: Vec<String>,
}

impl Losses {
    pub(super) fn add_count(&mut self, kind: &str, count: u64) {
        self.removed.extend((count > 0).then(|| Loss { kind: kind.to_owned(), count, names: Vec::new() }));
    }

    pub(super) fn add_name(&mut self, kind: &str, name: String) {
        match self.removed.iter_mut().find(|loss| loss.kind == kind) {
            Some(loss) => {
                loss.count += 1;
                loss.names.push(name);
            }
            None => self.removed.push(Loss { kind: kind.to_owned(), count: 1, names: vec![name] }),
        }
    }

    /// Turns the failure of a listing into a note, because it must not prevent the removal.
    pub(super) fn tolerate<T>(&mut self, what: &str, listed: anyhow::Result<T>) -> Option<T> {
        listed.map_err(|error| self.notes.push(format!("{what} could not be listed: {error:#}"))).ok()
    }

    /// The lines of the report, with at most `max_names` names of each type.
    fn lines(&self, heading: &str, max_names: usize) -> Vec<String> {
        let mut lines = Vec::from_iter((!self.removed.is_empty()).then(|| heading.to_owned()));
        for Loss { kind, count, names } in &self.removed {
            lines.push(format!("  {kind}: {count}"));
            lines.extend(names.iter().take(max_names).map(|name| format!("    {}", Printable(name))));
            lines.extend(
                (names.len() > max_names).then(|| format!("    and {} more", names.len() - max_names)),
            );
        }
        lines.extend(self.notes.iter().cloned());
        lines
    }
}

/// The result of one pass.
pub(super) struct Outcome<T> {
    /// The command's own fields in JSON.
    pub(super) fields: T,
    /// The line that confirms the removal.
    pub(super) summary: String,
    pub(super) losses: Losses,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Shown<'a, T> {
    #[serde(flatten)]
    fields: &'a T,
    dry_run: bool,
    #[serde(flatten)]
    losses: &'a Losses,
}

impl Safeguards {
    /// Runs a command. `action` completes a question, such as "Delete ann@example.org". Each pass opens its own connection, so that
    /// neither a node nor a store is held while the question waits.
    pub(super) fn run<T: Serialize>(
        self,
        config: &Path,
        format: Format,
        action: &str,
        perform: &dyn Fn(Pass) -> anyhow::Result<Outcome<T>>,
    ) -> anyhow::Result<()> {
        if self.dry_run {
            let Outcome { fields, losses, .. } = perform(Pass::Preview).context(UNCHANGED)?;
            let shown = Shown { fields: &fields, dry_run: true, losses: &losses };
            let text = || format!("{}\ndry run: {UNCHANGED}", describe_preview(&losses, usize::MAX));
            return if format.json { print_json(&shown) } else { format.print(&(), text) };
        }
        if !self.yes && io::stdin().is_terminal() && needs_confirmation(config) {
            confirm(action, perform(Pass::Preview).map(|outcome| outcome.losses))?;
        }
        let Outcome { fields, summary, losses } = perform(Pass::Real)?;
        if format.json {
            return print_json(&Shown { fields: &fields, dry_run: false, losses: &losses });
        }
        // Scripts compare standard output with the summary.
        format.print(&(), || summary)?;
        losses.lines("removed:", usize::MAX).iter().for_each(note);
        Ok(())
    }
}

fn describe_preview(losses: &Losses, max_names: usize) -> String {
    let nothing = losses.removed.is_empty().then(|| "no data would be removed".to_owned());
    Vec::from_iter(nothing.into_iter().chain(losses.lines("would be removed:", max_names))).join("\n")
}

/// A mistake elsewhere in the file must not turn the question off. With `--socket`, there may be no file.
fn needs_confirmation(file: &Path) -> bool {
    Config::load_for_command(file)
        .map_or_else(|_| Config::is_set(file, "commands", "confirm"), |it| it.extensions().commands.confirm)
}

/// Shows the losses on the terminal, and fails unless the operator agrees to `action`.
pub(super) fn confirm(action: &str, preview: anyhow::Result<Losses>) -> anyhow::Result<()> {
    let text = match preview {
        Ok(losses) => describe_preview(&losses, NAMES_IN_QUESTION),
        Err(error) if error.is::<OlderRelease>() => {
            "the node's release cannot list what would be removed".to_owned()
        }
        Err(error) => return Err(error.context(UNCHANGED)),
    };
    // The question must be visible even if standard error is redirected.
    let mut terminal: Box<dyn Write> = match io::stderr().is_terminal() {
        true => Box::new(io::stderr()),
        false => Box::new(File::from(io::stdin().as_fd().try_clone_to_owned()?)),
    };
    let mut response = String::new();
    write!(terminal, "{text}\n{action}? [y/N] ")
        .and_then(|()| io::stdin().lock().take(RESPONSE_BYTES).read_line(&mut response))
        .context("the confirmation cannot be read: pass --yes")?;
    ensure!(["y", "yes"].contains(&response.trim().to_lowercase().as_str()), "cancelled: {UNCHANGED}");
    Ok(())
}
