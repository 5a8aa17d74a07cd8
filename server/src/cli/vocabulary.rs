//! The words of the command line: the groups of commands in the help, the synonyms of verbs, and the units of sizes.

use std::fmt::Write as _;

use anyhow::{Context, ensure};
use clap::Command;

/// The headings of the help, with their commands. The others follow under "Help".
const GROUPS: &[(&str, &str)] = &[
    ("Set up and run", "init run dev check-config reload cert calls mode domain"),
    ("Users and rooms", "user invite group directory session room announce file"),
    ("Moderation", "report spam ban filter"),
    ("Monitoring and troubleshooting", "health why watch check stats servers push route log-level console"),
    ("Backup and migration", "backup restore import export"),
    ("Cluster", "cluster drain clock database"),
    ("Integration", "api-key events webhook plugin"),
];

/// Each synonym, with the verbs that it can stand for. A command takes the first of them that it has, unless the synonym is one
/// of its own verbs. `erase` and `purge` remove more than any synonym asks for, so they have none.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("add", &["create"]),
    ("create", &["new", "add"]),
    ("new", &["create", "add"]),
    ("install", &["add"]),
    ("list", &["status"]),
    ("ls", &["list", "status"]),
    ("show", &["status"]),
    ("get", &["show", "status"]),
    ("info", &["show", "status"]),
    ("describe", &["show", "status"]),
    ("set", &["change"]),
    ("change", &["set"]),
    ("update", &["set", "change"]),
    ("edit", &["set", "change"]),
    ("password", &["passwd"]),
    ("delete", &["remove", "destroy", "revoke", "close"]),
    ("del", &["delete", "remove", "destroy", "revoke", "close"]),
    ("remove", &["delete", "destroy", "revoke", "close"]),
    ("rm", &["remove", "delete", "destroy", "revoke", "close"]),
];

/// Applies the tables above. It is a method so that `Cli::parse` includes it, also in other programs.
pub(super) trait Vocabulary {
    fn with_vocabulary(self) -> Self;
}

impl Vocabulary for Command {
    fn with_vocabulary(self) -> Self {
        let template = help_template(&self);
        self.help_template(template).mut_subcommands(add_synonyms)
    }
}

/// The aliases are hidden, so the help, the manual pages and the completions offer one word for each action.
fn add_synonyms(mut command: Command) -> Command {
    let own = Vec::from_iter(command.get_subcommands().map(|verb| verb.get_name().to_owned()));
    let has = |word: &str| own.iter().any(|verb| verb == word);
    for (synonym, verbs) in SYNONYMS.iter().filter(|(synonym, _)| !has(synonym)) {
        if let Some(verb) = verbs.iter().find(|verb| has(verb)) {
            // Unlike `mut_subcommand`, this keeps their order.
            command =
                command.mut_subcommands(|it| if it.get_name() == *verb { it.alias(*synonym) } else { it });
        }
    }
    command
}

/// clap has only one heading for all subcommands.
fn help_template(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let row = |name: &str| {
        let about = root.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
        let about = about.unwrap_or_else(|| "Print this message, or the help of a command".to_owned());
        format!("  {literal}{name:width$}{literal:#}  {about}\n")
    };
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ =
            write!(text, "\n{header}{heading}:{header:#}\n{}", String::from_iter(names.split(' ').map(row)));
    }
    let is_other = |name: &&str| !GROUPS.iter().any(|(_, names)| names.split(' ').any(|it| it == *name));
    let others = root.get_subcommands().map(Command::get_name).filter(is_other).chain(["help"]);
    let others = String::from_iter(others.map(row));
    format!("{text}\n{header}Help:{header:#}\n{others}\n{header}Options:{header:#}\n{{options}}")
}

/// Refuses an argument that was probably meant as a subcommand, and would otherwise be used as a name.
pub(super) fn refuse_verb(argument: &str, advice: &str) -> anyhow::Result<()> {
    let is_verb = SYNONYMS.iter().any(|(synonym, verbs)| *synonym == argument || verbs.contains(&argument))
        || ["help", "check", "verify", "restore"].contains(&argument);
    ensure!(!is_verb, "\"{argument}\" looks like a command, so nothing was done. {advice}");
    Ok(())
}

/// Parses a number of bytes. As in GNU tools, `K` and `KiB` are 1024 bytes, and `KB` is 1000.
pub(super) fn parse_bytes(text: &str) -> anyhow::Result<u64> {
    let parse = || {
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let factor = match unit.to_ascii_lowercase().as_bytes() {
            [] | [b'b'] => 1,
            [prefix, rest @ ..] => {
                let base: u128 = match rest {
                    b"" | b"ib" => 1024,
                    b"b" => 1000,
                    _ => return None,
                };
                base.pow(b"kmgt".iter().zip(1..).find(|(known, _)| *known == prefix)?.1)
            }
        };

        let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
        // There are no fractions of a byte.
        if factor == 1 && !fraction.is_empty() {
            return None;
        }
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        u64::try_from(digits.checked_mul(factor)? / scale).ok()
    };
    parse().context("use a number of bytes, or a unit: 500K, 10MiB, 1.5G or 2GB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_take_units() {
        for (text, bytes) in
            [("0", 0), ("7 B", 7), ("2k", 2048), ("2kB", 2000), ("1.5 MiB", 3 << 19), ("1T", 1 << 40)]
        {
            assert_eq!(parse_bytes(text).unwrap(), bytes, "{text}");
        }
        for text in ["", "M", ".M", "-1", "1.5", "1.2.3K", "1X", "1Mé", "1e3", "99999999T"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }
}
