//! `althing init --from`: applies the translated configuration of the previous server, and supplies the files that it names.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::json;
use toml::{Table, Value};

use althing_base::config::{Config, SECTIONS, read_text};
use althing_base::rules::wildcard;
use althing_base::runtime::clock;
use althing_base::runtime::random::random_text;
use althing_base::tls::certificate::{self, TlsError, read_chain, read_key, read_pair};
use althing_base::tls::trust::fingerprint;
use althing_engine::auth::sources::AccountSources;
use althing_moving::configuration::{self, Files, MAX_FILE_BYTES, Note, Translation};
use althing_proto::time::Timestamp;

use super::{Draft, InitArgs};
use crate::cli::node_user::{NodeUser, directory_of, share};

/// Maximum number of paths that a pattern matches, and of files that are searched for certificates.
const MAX_PATHS: usize = 1_000;

/// Settings that restrict a feature, and the flag that turns the feature off if they cannot be used.
const RESTRICTIONS: [(&str, &str); 4] = [
    ("federation.allow", "federation.enabled"),
    ("federation.block", "federation.enabled"),
    ("proxy65.listen", "proxy65.enabled"),
    ("registration.reserved_names", "registration.enabled"),
];

struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<String> {
        check_size(path)?;
        read_text(path)
    }

    fn find(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = vec![PathBuf::new()];
        let mut is_matched = false;
        for part in pattern.components() {
            let wanted = part.as_os_str().to_string_lossy();
            if !matches!(part, Component::Normal(_)) || !wanted.contains(['*', '?']) {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            }

            for directory in
                std::mem::take(&mut paths).into_iter().filter(|path| !is_matched || path.is_dir())
            {
                for entry in fs::read_dir(&directory)? {
                    let name = entry?.file_name();
                    if name
                        .to_str()
                        .is_some_and(|name| !name.starts_with('.') && wildcard::matches(&wanted, name))
                    {
                        paths.push(directory.join(name));
                    }
                    if paths.len() > MAX_PATHS {
                        return Err(io::Error::other(format!("more than {MAX_PATHS} files match")));
                    }
                }
            }
            is_matched = true;
        }

        paths.sort();
        Ok(paths)
    }
}

/// A pipe or a device could block, or never end.
fn check_size(path: &Path) -> io::Result<()> {
    match fs::metadata(path)? {
        found if !found.is_file() => Err(io::Error::other("not a regular file")),
        found if found.len() > MAX_FILE_BYTES => {
            Err(io::Error::other(format!("larger than {} MiB", MAX_FILE_BYTES >> 20)))
        }
        _ => Ok(()),
    }
}

/// A valid certificate of the previous server, with its key.
struct Pair {
    certificate: PathBuf,
    key: PathBuf,
    fingerprint: String,
    /// The served names that it covers.
    names: Vec<String>,
    chain_length: usize,
    expires: Timestamp,
}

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

    /// Both servers match certificates with keys and names by their content, so this does too.
    fn choose_certificates(&mut self) {
        let Translation { domains, settings, certificates, .. } = &self.translation;
        let mut names = domains.clone();
        for prefix in ["conference", "pubsub", "upload"] {
            names.extend(domains.iter().map(|domain| format!("{prefix}.{domain}")));
        }
        let tables =
            ["xmpp.hosts", "components.external"].into_iter().filter_map(|key| settings.get(key)?.as_array());
        let values = tables.flatten().filter_map(Value::as_table).flat_map(Table::values);
        names.extend(values.filter_map(Value::as_str).map(str::to_owned));
        let upload_host = settings.get("upload.url").and_then(|url| url.as_str()?.split(['/', ':']).nth(3));
        names.extend(upload_host.map(str::to_owned));

        let mut files = Vec::new();
        let mut problems = Vec::new();
        for pattern in certificates {
            match Disk.find(pattern) {
                Ok(found) => files.extend(found),
                // Prosody's directory is optional.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => problems.push((pattern.clone(), error.to_string())),
            }
        }
        files.sort();
        files.dedup();
        problems.extend(
            files
                .drain(MAX_PATHS.min(files.len())..)
                .map(|file| (file, "there are too many files".to_owned())),
        );
        files.retain(|file| {
            check_size(file).map_err(|error| problems.push((file.clone(), error.to_string()))).is_ok()
        });
        let keys: Vec<&PathBuf> = files.iter().filter(|file| read_key(file).is_ok()).collect();
        let mut found = Vec::new();
        for file in &files {
            match Pair::read(file, &keys, &names) {
                Ok(pair) => found.extend(pair),
                Err(problem) => problems.push((file.clone(), problem)),
            }
        }
        // Of `cert.pem` and `fullchain.pem`, clients need the second.
        found.sort_by_key(|pair| {
            std::cmp::Reverse((
                pair.names.contains(&names[0]),
                pair.names.len(),
                pair.expires,
                pair.chain_length,
            ))
        });
        for pair in found {
            let is_new = |name| self.pairs.iter().all(|known| !known.names.contains(name));
            if self.pairs.is_empty() || pair.names.iter().any(is_new) {
                self.pairs.push(pair);
            }
        }
        if self.pairs.is_empty() {
            let lines: String =
                problems.iter().map(|(file, problem)| format!("  {}: {problem}\n", file.display())).collect();
            self.certificate_problems =
                format!("No usable certificate of {} was found.\n{lines}", self.translation.server);
        }
        for (file, problem) in problems {
            self.translation
                .note_on(&format!("certificate {}", file.display()), &format!("It is not used: {problem}."));
        }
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

    /// Names the certificates where they are, so that renewals apply. Copies those that the node's user cannot read.
    fn supply_certificates(&mut self, directory: &Path, user: Option<&NodeUser>) -> anyhow::Result<()> {
        let mut others = Vec::new();
        for (index, Pair { certificate, key, fingerprint, .. }) in
            std::mem::take(&mut self.pairs).into_iter().enumerate()
        {
            let mut paths = [certificate, key];
            if user.is_some_and(|user| user.run(|| Ok(read_pair(&paths[0], &paths[1])?)).is_err()) {
                let digits: String = fingerprint.chars().filter(char::is_ascii_hexdigit).take(8).collect();
                let copy = std::path::absolute(directory.join(format!("certificate-{digits}.pem")))?;
                let mut parts = paths.to_vec();
                parts.dedup();
                let parts: Result<Vec<_>, _> = parts.iter().map(|path| certificate::read(path)).collect();
                self.create(&copy, &String::from_utf8(parts?.concat())?, user)?;
                let advice = format!(
                    "The server's user cannot read it, so it was copied to {}. Have renewals update the copy, or see docs/operators/certificates.md.",
                    copy.display()
                );
                self.translation.note_on(&format!("renewal of {}", paths[0].display()), &advice);
                paths = [copy.clone(), copy];
            }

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

impl Pair {
    /// `None` for a file that is not a certificate with one of these keys, such as a key or a CA's chain.
    fn read(file: &Path, keys: &[&PathBuf], names: &[String]) -> Result<Option<Pair>, String> {
        let chain = match read_chain(file) {
            Err(TlsError::Unreadable { error, .. }) => return Err(error.to_string()),
            Err(_) => return Ok(None),
            Ok(chain) => chain,
        };
        let Some(first) = chain.first() else { return Ok(None) };
        let leaf = certificate::parse(first).map_err(|error| error.to_string())?;

        let uncovered = certificate::uncovered(&leaf, names);
        let names: Vec<String> = names.iter().filter(|name| !uncovered.contains(name)).cloned().collect();
        let Some(key) = keys.iter().find(|key| read_pair(file, key).is_ok()) else {
            return if names.is_empty() { Ok(None) } else { Err("no readable key belongs to it".to_owned()) };
        };

        let (begins, expires) = certificate::validity(&leaf);
        if !(begins..=expires).contains(&clock::now()) {
            return Err(format!("it is only valid from {} to {}", begins.to_xep0082(), expires.to_xep0082()));
        }

        let certificate = file.to_owned();
        let key = (*key).clone();
        Ok(Some(Pair {
            certificate,
            key,
            fingerprint: fingerprint(first),
            names,
            chain_length: chain.len(),
            expires,
        }))
    }
}
