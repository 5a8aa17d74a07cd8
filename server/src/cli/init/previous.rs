//! `althing init --from`: applies the translated configuration of the previous server, and supplies the files that it names.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::json;
use toml::{Table, Value};

use althing_base::config::{Config, SECTIONS};
use althing_base::runtime::random::random_text;
use althing_base::tls::certificate::read_pair;
use althing_base::tls::trust::fingerprint;
use althing_engine::auth::sources::AccountSources;
use althing_moving::configuration::{self, Files, Note, Translation};

use super::certificates::{self, Choice, Pair};
use super::disk::Disk;
use super::next_steps::shell_word;
use super::{Draft, InitArgs};
use crate::cli::node_user::{NodeUser, directory_of, share};

/// Settings that restrict a feature, and the flag that turns the feature off if they cannot be used.
const RESTRICTIONS: [(&str, &str); 4] = [
    ("federation.allow", "federation.enabled"),
    ("federation.block", "federation.enabled"),
    ("proxy65.listen", "proxy65.enabled"),
    ("registration.reserved_names", "registration.enabled"),
];

/// The previous server. Unless it is [kept](Self::keep_files), dropping it removes the files that it has created.
pub(super) struct Previous {
    translation: Translation,
    /// The default certificate comes first.
    pairs: Vec<Pair>,
    /// Why there is no certificate, as lines.
    certificate_problems: String,
    created: Vec<PathBuf>,
}

impl Previous {
    /// Reads the configuration in `file` and its certificates. Changes nothing.
    pub(super) fn read(file: &Path, args: &InitArgs) -> anyhow::Result<Self> {
        let file = std::path::absolute(file)?;
        let translation = configuration::translate(&file, &Disk)
            .with_context(|| format!("{} cannot be translated", file.display()))?;
        let mut previous = Previous {
            translation,
            pairs: Vec::new(),
            certificate_problems: String::new(),
            created: Vec::new(),
        };
        if args.certificate.is_none() && !args.accept_terms {
            previous.choose_certificates();
        }
        Ok(previous)
    }

    pub(super) fn domains(&self) -> &[String] {
        &self.translation.domains
    }

    pub(super) fn has_certificate(&self) -> bool {
        !self.pairs.is_empty()
    }

    /// Adds to an error why the previous server's certificates are not used.
    pub(super) fn explain(previous: Option<&Previous>, error: anyhow::Error) -> anyhow::Error {
        match previous.filter(|previous| !previous.certificate_problems.is_empty()) {
            Some(previous) => anyhow::anyhow!("{error:#}\n{}", previous.certificate_problems.trim_end()),
            None => error,
        }
    }

    fn choose_certificates(&mut self) {
        let Choice { pairs, problems } = certificates::choose(&self.translation);
        if pairs.is_empty() {
            let lines: String =
                problems.iter().map(|(file, problem)| format!("  {}: {problem}\n", file.display())).collect();
            self.certificate_problems =
                format!("No usable certificate of {} was found.\n{lines}", self.translation.server);
        }
        for (file, problem) in problems {
            self.translation
                .note_on(&format!("certificate {}", file.display()), &format!("It is not used: {problem}."));
        }
        self.pairs = pairs;
    }

    /// Writes the draft of `file`: `template` with the translated settings.
    pub(super) fn write(&mut self, draft: &Draft, template: &str, admins: &[String]) -> anyhow::Result<()> {
        let directory = directory_of(&draft.path);
        let template = template.parse::<Table>()?;
        let data_dir = Config::data_dir(&draft.path)?;
        let user = if data_dir.exists() { NodeUser::of_data_dir(&data_dir) } else { NodeUser::of_service() };

        self.supply_certificates(directory, user.as_ref())?;
        for (name, secret) in std::mem::take(&mut self.translation.secrets) {
            let path = directory.join(name);
            let secret = match secret {
                Some(secret) => secret,
                None if path.exists() => continue,
                None => random_text()?,
            };
            self.create(&path, &(secret + "\n"), user.as_ref())?;
        }

        if let Some(Value::Array(known)) = self.translation.settings.get_mut("xmpp.admins") {
            let added: Vec<Value> = admins
                .iter()
                .map(|admin| admin.as_str().into())
                .filter(|admin| !known.contains(admin))
                .collect();
            known.extend(added);
        }
        self.limit_numbers();

        // Each round removes a setting or closes it, so this ends.
        loop {
            fs::write(&draft.path, self.text(template.clone())?)?;
            let error = match Config::load(&draft.path) {
                Ok(config) if self.remove_unusable_sources(&config) => continue,
                Ok(_) => return Ok(()),
                Err(error) => error,
            };

            let settings = &mut self.translation.settings;
            let is_optional = |key: &str| {
                settings.contains_key(key) && !key.starts_with("xmpp.") && !key.ends_with(".enabled")
            };
            let Some(problem) = error.problems().iter().find(|problem| is_optional(&problem.key)) else {
                return Err(error).context("the translation is not a valid configuration");
            };

            // The template or the default may permit more than the old server did.
            let closed = match settings.remove(&problem.key) {
                Some(Value::Array(list)) if !list.is_empty() => Some(Value::Array(Vec::new())),
                Some(old) if problem.key == "archive.default" => {
                    Some("never".into()).filter(|new| *new != old)
                }
                _ => None,
            };

            let outcome = closed.as_ref().map_or("left out".to_owned(), Value::to_string);
            settings.extend(closed.map(|value| (problem.key.clone(), value)));
            let mut advice = format!("It is {outcome}: {}. Use {}.", problem.what, problem.allowed);
            if let Some((_, flag)) = RESTRICTIONS.iter().find(|(key, _)| *key == problem.key) {
                settings.insert((*flag).to_owned(), false.into());
                advice += &format!(" Then set {flag}.");
            }
            self.translation.note_on(&problem.key, &advice);
        }
    }

    /// ejabberd accepts keys that are too weak here. Returns whether the settings have changed.
    fn remove_unusable_sources(&mut self, config: &Config) -> bool {
        if !self.translation.settings.contains_key("sources.jwt") {
            return false;
        }
        let Err(error) = AccountSources::load(config) else { return false };
        self.translation.settings.retain(|key, _| !key.starts_with("sources."));
        let advice = format!("It is left out, so tokens do not work, and imported passwords do: {error:#}.");
        self.translation.note_on("sources.jwt", &advice);
        true
    }

    /// Names the certificates where they are, so that renewals apply. Copies those whose chain is spread over several files, and
    /// those that the node's user cannot read.
    fn supply_certificates(&mut self, directory: &Path, user: Option<&NodeUser>) -> anyhow::Result<()> {
        let mut others = Vec::new();
        for (index, pair) in std::mem::take(&mut self.pairs).into_iter().enumerate() {
            let reason = if !pair.is_usable_in_place {
                Some("Althing needs each certificate with its chain in one file")
            } else if user
                .is_some_and(|user| user.run(|| Ok(read_pair(&pair.certificate, &pair.key)?)).is_err())
            {
                Some("The server's user cannot read it")
            } else {
                None
            };
            let paths = match reason {
                Some(reason) => {
                    let copy = self.copy_certificate(&pair, reason, directory, user)?;
                    [copy.clone(), copy]
                }
                None => [pair.certificate, pair.key],
            };

            let mut table = Table::new();
            for (name, path) in ["certificate", "key"].into_iter().zip(paths) {
                table.insert(name.to_owned(), Value::try_from(path)?);
            }
            match index {
                0 => self
                    .translation
                    .settings
                    .extend(table.into_iter().map(|(name, path)| (format!("tls.{name}"), path))),
                _ => others.push(table),
            }
        }

        if !others.is_empty() {
            self.translation.settings.insert("tls.certificates".to_owned(), others.into());
        }
        Ok(())
    }

    /// Writes the chain and the key to one new file, so that a renewal of the originals cannot leave them mismatched.
    fn copy_certificate(
        &mut self,
        pair: &Pair,
        reason: &str,
        directory: &Path,
        user: Option<&NodeUser>,
    ) -> anyhow::Result<PathBuf> {
        // The name depends on the whole chain, so that the command can be repeated after a missing part was supplied.
        let chain = pair.own.chain_pem();
        let digits: String = fingerprint(chain.as_bytes()).chars().take(8).collect();
        let copy = std::path::absolute(directory.join(format!("certificate-{digits}.pem")))?;
        self.create(&copy, &(chain + &pair.own.key_pem()), user)?;

        let parts: Vec<String> = pair.parts.iter().map(|part| shell_word(part)).collect();
        let renewal = match parts.is_empty() {
            true => format!("write the chain and the key to {}", copy.display()),
            false => format!("run `cat {} > {}`", parts.join(" "), shell_word(&copy)),
        };
        let advice = format!(
            "{reason}, so it was copied. Have each renewal {renewal}, or see docs/operators/certificates.md."
        );
        self.translation.note_on(&format!("renewal of {}", pair.certificate.display()), &advice);
        Ok(copy)
    }

    /// Creates a file that only its owner and the node's user can read. Never replaces one.
    fn create(&mut self, path: &Path, text: &str, user: Option<&NodeUser>) -> anyhow::Result<()> {
        if path.exists() {
            let is_same = Disk.read(path).is_ok_and(|known| known == text);
            ensure!(is_same, "{} exists with other content. Move it away", path.display());
            return Ok(());
        }
        let mut write = || {
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            self.created.push(path.to_owned());
            share(&file, path)?;
            user.map_or(Ok(()), |user| user.permit_reading(&file))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().with_context(|| format!("{} cannot be written", path.display()))
    }

    /// Moves each number into the range of its key.
    fn limit_numbers(&mut self) {
        for (section, key) in
            SECTIONS.iter().flat_map(|section| section.keys.iter().map(move |key| (section.name, key)))
        {
            let name = format!("{section}.{}", key.name);
            let (Some(Value::Integer(number)), [(low, high)]) =
                (self.translation.settings.get_mut(&name), key.range)
            else {
                continue;
            };
            let limited = (*number).clamp(low.cast_signed(), high.cast_signed());
            if std::mem::replace(number, limited) != limited {
                self.translation
                    .note_on(&name, &format!("The old value is out of range, so it is {limited}."));
            }
        }
    }

    fn text(&self, mut sections: Table) -> anyhow::Result<String> {
        for (name, value) in &self.translation.settings {
            let (section, key) = name.split_once('.').context("a key has no section")?;
            if let Value::Table(keys) = sections.entry(section).or_insert(Table::new().into()) {
                keys.insert(key.to_owned(), value.clone());
            }
        }
        let notes: String =
            self.notes().lines().map(|line| format!("# {line}").trim_end().to_owned() + "\n").collect();
        Ok(format!(
            "# The configuration of Althing, translated from that of {}. `althing reference single` prints all keys with their defaults.\n\
             # After a change: `althing check-config`, then `althing reload`.\n\n{}\n{notes}",
            self.translation.server,
            toml::to_string(&sections)?,
        ))
    }

    /// What was not carried over, grouped by what to do.
    pub(super) fn notes(&self) -> String {
        match grouped(&self.translation.notes).as_str() {
            "" => "All options were carried over.\n".to_owned(),
            groups => format!("Not carried over, or to be checked:\n{groups}"),
        }
    }

    /// The apps that cannot switch, or nothing.
    pub(super) fn obstacles(&self) -> String {
        match grouped(&self.translation.obstacles).as_str() {
            "" => String::new(),
            groups => format!(
                "Some of your apps may not work with Althing (see docs/operators/moving.md):\n{groups}"
            ),
        }
    }

    pub(super) fn translation(&self) -> &Translation {
        &self.translation
    }

    pub(super) fn keep_files(&mut self) {
        self.created.clear();
    }
}

/// Lists the subjects that have the same advice together.
fn grouped(notes: &[Note]) -> String {
    let mut groups: Vec<(&str, String)> = Vec::new();
    for note in notes {
        let line = format!("  {}\n", note.subject);
        match groups.iter_mut().find(|(advice, _)| *advice == note.advice) {
            Some((_, subjects)) => *subjects += &line,
            None => groups.push((&note.advice, line)),
        }
    }
    groups.iter().map(|(advice, subjects)| format!("\n{subjects}      {advice}\n")).collect()
}

/// Notes for `--json`.
pub(super) fn to_json(notes: &[Note]) -> serde_json::Value {
    notes.iter().map(|note| json!({ "option": note.subject, "advice": note.advice })).collect()
}

impl Drop for Previous {
    fn drop(&mut self) {
        for path in &self.created {
            // The command has failed, and reports that error.
            let _ = fs::remove_file(path);
        }
    }
}
