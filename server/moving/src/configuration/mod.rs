//! Translates the configuration of ejabberd or Prosody, for `althing init --from`. Nothing in it is executed.
//!
//! | file             | content |
//! |------------------|---------|
//! | `yaml.rs`, `lua.rs` | the two syntaxes |
//! | `tree.rs`        | their common result |
//! | `ejabberd.rs`, `access.rs`, `prosody.rs` | the meaning of the options |
//! | `translation.rs` | the resulting settings |
//! | `policy.rs`      | the old server's rules, for comparison with those settings |
//! | `obstacles.rs`   | signs of apps that cannot switch |
//! | `advice.rs`      | what to do about all other options |
//!
//! If an option cannot be expressed, the result is the more restrictive setting, and the one that keeps data longer.

mod access;
mod advice;
mod ejabberd;
mod lua;
mod obstacles;
mod policy;
mod prosody;
#[cfg(test)]
mod tests;
mod translation;
mod tree;
mod yaml;

use std::io;
use std::path::{Path, PathBuf};

pub use policy::{Change, Policy, Rule, Topic};
pub use translation::{Note, Translation};
pub use tree::Unreadable;
use tree::{Budget, Place, Reach};

/// Maximum size of one file.
pub const MAX_FILE_BYTES: u64 = 1 << 20;
/// Maximum number of files in a configuration.
const MAX_FILES: usize = 1_000;
/// Maximum nesting of included files.
const MAX_INCLUDE_DEPTH: usize = 8;

/// Access to the old server's files.
pub trait Files {
    /// Reads a text file.
    ///
    /// # Errors
    /// It is unreadable, not UTF-8, or larger than [`MAX_FILE_BYTES`].
    fn read(&self, path: &Path) -> io::Result<String>;

    /// The paths that match a pattern with `*` and `?`, in order. A path without them matches itself.
    ///
    /// # Errors
    /// A directory cannot be listed.
    fn find(&self, pattern: &Path) -> io::Result<Vec<PathBuf>>;
}

/// Translates the configuration in `path` and the files that it includes.
///
/// # Errors
/// A file has invalid syntax or exceeds a limit, or the configuration has no domain.
pub fn translate(path: &Path, files: &dyn Files) -> Result<Translation, Unreadable> {
    let directory = path.parent().unwrap_or(Path::new(""));
    let mut loader = Loader { files, directory, count: 0, budget: Budget::default() };
    let file = loader.place(path);
    let text = files.read(path).map_err(|error| file.error(error.to_string()))?;
    if text.trim().is_empty() || text.contains('\0') {
        return Err(file.error("the file is empty, or not text"));
    }
    let has_line = |start| text.lines().any(|line| line.trim_start().starts_with(start));
    let mut translation = match path.extension().and_then(|extension| extension.to_str()) {
        Some("yml" | "yaml") => ejabberd::translate(&text, path, &mut loader),
        Some("lua") => prosody::translate(&text, path, &mut loader),
        _ if has_line("VirtualHost") => prosody::translate(&text, path, &mut loader),
        _ if has_line("hosts:") => ejabberd::translate(&text, path, &mut loader),
        _ if has_line("{hosts") => Err(file.error(advice::ERLANG_TERMS)),
        _ => Err(file.error("this is neither ejabberd.yml nor prosody.cfg.lua")),
    }?;
    translation.finish();
    Ok(translation)
}

/// Reads included files within the limits.
struct Loader<'a> {
    files: &'a dyn Files,
    /// The directory of the main file.
    directory: &'a Path,
    count: usize,
    budget: Budget,
}

/// An included file.
struct Included {
    path: PathBuf,
    text: String,
}

impl Loader<'_> {
    fn place(&self, path: &Path) -> Place {
        Place { file: path.strip_prefix(self.directory).unwrap_or(path).to_string_lossy().into(), line: 0 }
    }

    /// Reads the files that match `pattern`. A missing one is reported, because the configuration may be a copy from another machine.
    fn include(
        &mut self,
        pattern: &Path,
        from: &Place,
        depth: usize,
        out: &mut Translation,
    ) -> Result<Vec<Included>, Unreadable> {
        if depth >= MAX_INCLUDE_DEPTH {
            return Err(from
                .error(format!("includes are nested more than {MAX_INCLUDE_DEPTH} deep, or form a cycle")));
        }

        let mut report = |path: &Path, error: io::Error| {
            let advice =
                format!("It cannot be read: {error}. Supply it, and repeat the command with --replace.");
            out.note_gap(from, &path.to_string_lossy(), &advice, Reach::Anything);
        };
        let paths = self.files.find(pattern).unwrap_or_else(|error| {
            report(pattern, error);
            Vec::new()
        });

        let mut found = Vec::new();
        for path in paths {
            self.count += 1;
            if self.count > MAX_FILES {
                return Err(from.error(format!("more than {MAX_FILES} files are included")));
            }
            match self.files.read(&path) {
                Ok(text) => {
                    let text_node = tree::Node::new(from.clone(), tree::Value::Text(text.clone()));
                    self.budget.spend(&text_node, 0)?;
                    found.push(Included { path, text });
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => report(&path, error),
                Err(error) => return Err(self.place(&path).error(error.to_string())),
            }
        }
        Ok(found)
    }
}
