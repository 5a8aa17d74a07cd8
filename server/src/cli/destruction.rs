//! The common course of the commands that destroy data: a dry run, a confirmation, and a report of what was removed.
//!
//! A command declares that it destroys data by including [`Safeguards`] in its arguments. The test at the end of this file requires
//! that of every command that it does not list as an exception.

use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write};
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json, to_value};

use althing_admin::telemetry::Printable;
use althing_base::config::Config;

use super::backup::note;
use super::console::{Format, OutputClosed, print_json};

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
    /// Do not ask for confirmation; by default, the command asks on a terminal, unless commands.confirm is false
    #[arg(long, short)]
    pub(super) yes: bool,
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
#[derive(Default)]
pub(super) struct Losses {
    removed: Vec<Loss>,
    /// Other consequences, and what could not be listed.
    pub(super) notes: Vec<String>,
}

impl Losses {
    /// The loss of one named thing.
    pub(super) fn of(kind: &str, name: String) -> Self {
        let mut losses = Losses::default();
        losses.add_name(kind, name);
        losses
    }

    /// Whether nothing is listed as removed.
    pub(super) fn is_empty(&self) -> bool {
        self.removed.is_empty()
    }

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

    /// Adds data that the change exposes to a later deletion. The report of the real pass does not list it as removed.
    pub(super) fn add_deferred(&mut self, pass: Pass, losses: Losses, note: String) {
        if pass == Pass::Preview {
            self.merge(losses);
        }
        self.notes.push(note);
    }

    pub(super) fn merge(&mut self, other: Losses) {
        for loss in other.removed {
            match self.removed.iter_mut().find(|own| own.kind == loss.kind) {
                Some(own) => {
                    own.count += loss.count;
                    own.names.extend(loss.names);
                }
                None => self.removed.push(loss),
            }
        }
        self.notes.extend(other.notes);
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

/// Prints the output with `--json`. The command's own fields take precedence: `room purge` has a number in `removed`.
fn print_fields(fields: &impl Serialize, losses: &Losses, pass: Pass) -> anyhow::Result<()> {
    let mut shown =
        json!({"dry_run": pass == Pass::Preview, "removed": losses.removed, "notes": losses.notes});
    if let (Some(shown), Value::Object(own)) = (shown.as_object_mut(), to_value(fields)?) {
        shown.extend(own);
    }
    print_json(&shown)
}

/// Prints the result of a dry run.
pub(super) fn print_preview(format: Format, fields: &impl Serialize, losses: &Losses) -> anyhow::Result<()> {
    if format.json {
        return print_fields(fields, losses, Pass::Preview);
    }
    format.print(&(), || format!("{}\ndry run: {UNCHANGED}", describe_preview(losses, usize::MAX)))
}

/// One pass of a command.
type Perform<'a, T> = &'a dyn Fn(Pass) -> anyhow::Result<Outcome<T>>;
/// One pass for one of the things that a command names.
type PerformOne<'a, T> = &'a dyn Fn(&str, Pass) -> anyhow::Result<Outcome<T>>;

impl Safeguards {
    /// Runs a command. `action` completes a question, such as "Delete ann@example.org". Each pass opens its own connection, so that
    /// neither a node nor a store is held while the question waits.
    pub(super) fn run<T: Serialize>(
        self,
        config: &Path,
        format: Format,
        action: &str,
        perform: Perform<'_, T>,
    ) -> anyhow::Result<()> {
        if self.must_ask(config) {
            confirm(action, perform(Pass::Preview).map(|outcome| outcome.losses))?;
        }
        self.finish(format, perform)
    }

    /// As [`run`](Self::run), for a change that destroys data only as a side effect. It asks only if something would be lost.
    pub(super) fn run_change<T: Serialize>(
        self,
        config: &Path,
        format: Format,
        action: &str,
        perform: Perform<'_, T>,
    ) -> anyhow::Result<()> {
        if self.must_ask(config) {
            let preview = perform(Pass::Preview).map(|outcome| outcome.losses);
            if !preview.as_ref().is_ok_and(Losses::is_empty) {
                confirm(action, preview)?;
            }
        }
        self.finish(format, perform)
    }

    /// As [`run`](Self::run), with one question for all `names`, and a result for each.
    pub(super) fn run_each<T: Serialize>(
        self,
        config: &Path,
        format: Format,
        action: &str,
        names: &[String],
        perform: PerformOne<'_, T>,
    ) -> anyhow::Result<()> {
        if self.must_ask(config) {
            let mut losses = Losses::default();
            let listed = names.iter().try_for_each(|name| {
                perform(name, Pass::Preview).map(|outcome| losses.merge(outcome.losses))
            });
            confirm(action, listed.map(|()| losses))?;
        }
        for name in names {
            // A reader that closes standard output must not stop the remaining removals.
            match self.finish(format, &|pass| perform(name, pass)) {
                Err(error) if !error.is::<OutputClosed>() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn must_ask(self, config: &Path) -> bool {
        !self.dry_run && !self.yes && io::stdin().is_terminal() && needs_confirmation(config)
    }

    /// Performs the dry run or the removal, and reports it.
    fn finish<T: Serialize>(self, format: Format, perform: Perform<'_, T>) -> anyhow::Result<()> {
        if self.dry_run {
            let Outcome { fields, losses, .. } = perform(Pass::Preview).context(UNCHANGED)?;
            return print_preview(format, &fields, &losses);
        }
        let Outcome { fields, summary, losses } = perform(Pass::Real)?;
        if format.json {
            return print_fields(&fields, &losses, Pass::Real);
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
pub(super) fn needs_confirmation(file: &Path) -> bool {
    Config::load_for_command(file).map_or(true, |config| config.commands.confirm)
}

/// Shows the losses on the terminal, and fails unless the operator agrees to `action`.
pub(super) fn confirm(action: &str, preview: anyhow::Result<Losses>) -> anyhow::Result<()> {
    let losses = preview.map_err(|error| error.context(UNCHANGED))?;
    let text = describe_preview(&losses, NAMES_IN_QUESTION);
    ask(&format!("{text}\n{action}"))
}

/// Shows `question` on the terminal, and fails unless the operator agrees.
pub(super) fn ask(question: &str) -> anyhow::Result<()> {
    // The question must be visible even if standard error is redirected.
    let mut terminal: Box<dyn Write> = match io::stderr().is_terminal() {
        true => Box::new(io::stderr()),
        false => Box::new(File::from(io::stdin().as_fd().try_clone_to_owned()?)),
    };
    let mut response = String::new();
    write!(terminal, "{question}? [y/N] ")
        .and_then(|()| io::stdin().lock().take(RESPONSE_BYTES).read_line(&mut response))
        .context("the confirmation cannot be read: pass --yes")?;
    ensure!(["y", "yes"].contains(&response.trim().to_lowercase().as_str()), "cancelled: {UNCHANGED}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory as _};

    use crate::cli::Cli;

    /// The commands without [`Safeguards`](super::Safeguards), by the reason why they need none.
    const EXCEPTIONS: &[(&str, &str)] = &[
        (
            "only reads",
            "check-config, cert status, domain list, user list, user show, user devices, user push, invite list, group list, \
             group show, directory status, session list, room list, room show, file list, report list, spam sources, \
             spam blocked, ban list, filter test, health, why, stats, servers, route, backup list, cluster status, api-key list, \
             events, events list, events kinds, webhook list, plugin list, plugin source, plugin logs, reference, \
             completion, watch, room mutes",
        ),
        (
            "tests with its own temporary data",
            "check, check database, check dns, check certificates, check login, check sso, check websocket, check upload, \
             check calls, check servers, check chat, check domain, health test, push test, webhook test, plugin test",
        ),
        (
            "adds data, or changes a setting or a membership that can be changed back",
            "run, dev, reload, cert renew, cert dev, cert cluster, calls setup, domain settings, user add, user reset-link, \
             user disable, user enable, invite, invite create, group create, group add, group remove, group visibility, \
             directory adopt, directory link, room create, room hats, announce, spam block, spam unblock, ban add, \
             ban remove, log-level, console, cluster init, api-key create, events enable, events disable, \
             webhook add, webhook replay, webhook remove, plugin add, plugin set, plugin disable, plugin enable, \
             plugin rollback, plugin new, user notify, room mute, room unmute, man",
        ),
        (
            "ends a session or a credential, which can be created again",
            "user passwd, user revoke, user remove-push, invite revoke, session kick, room kick, api-key revoke, webhook rotate",
        ),
        ("removes only the record of a deletion", "user release"),
        ("needs an unused server, or keeps the old data", "restore"),
        ("leaves the events in the log", "webhook skip, plugin skip"),
        ("hands the data over", "drain, cluster replicas, cluster remove, database take-over"),
        ("replaces data only with --replace, --keep or --merge", "init, backup, export, import"),
        ("follows the directory, and needs --force for a large loss", "directory sync"),
        ("needs today's date as its confirmation", "clock confirm"),
        ("is always a dry run without --yes", "cluster recover"),
    ];

    /// Collects the commands below `parent` that can run and lack the safeguards.
    fn find_unguarded(parent: &Command, prefix: &str, found: &mut BTreeSet<String>) {
        for command in parent.get_subcommands() {
            let name = format!("{prefix}{}", command.get_name());
            let is_guarded = command.get_groups().any(|group| group.get_id() == "Safeguards");
            find_unguarded(command, &format!("{name} "), found);
            if !is_guarded && !command.is_subcommand_required_set() {
                found.insert(name);
            }
        }
    }

    #[test]
    fn every_command_has_the_safeguards_or_is_an_exception() {
        let mut unguarded = BTreeSet::new();
        find_unguarded(&Cli::command(), "", &mut unguarded);
        for (reason, names) in EXCEPTIONS {
            for name in names.split(", ") {
                assert!(unguarded.remove(name), "remove `{name}` from the exceptions ({reason})");
            }
        }
        assert!(
            unguarded.is_empty(),
            "add `Safeguards` to the arguments of {unguarded:?}, or an exception if no data can be destroyed"
        );
    }
}
