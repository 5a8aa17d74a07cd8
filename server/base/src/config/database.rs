//! The keys of `[storage]` for PostgreSQL.

use althing_storage::postgres::PostgresOptions;

use super::validate::{Finding, finding};
use super::{Backend, Config, Storage};

const URL_FORM: &str = "a URL such as \"postgresql://USER@HOST/DATABASE\", or a libpq connection string";

impl Storage {
    /// The options of the database; `None` for the other backends.
    pub fn postgres(&self) -> Option<PostgresOptions> {
        if self.backend != Backend::Postgres {
            return None;
        }

        let url = self.url.as_ref()?;
        Some(PostgresOptions {
            password_file: self.password_file.clone(),
            ca: self.ca.clone(),
            readers: self.readers,
            ..PostgresOptions::new(url.expose())
        })
    }
}

impl Config {
    pub(super) fn check_database(&self, found: &mut Vec<Finding>) {
        let storage = &self.storage;
        if storage.backend != Backend::Postgres {
            // Not only a warning: the server would store its data elsewhere than the operator believes.
            for (key, is_set) in [
                ("storage.url", storage.url.is_some()),
                ("storage.password_file", storage.password_file.is_some()),
                ("storage.ca", storage.ca.is_some()),
                ("storage.replicated_disk", self.storage.replicated_disk),
            ] {
                let what = "is set, but storage.backend is not \"postgres\"";
                found.extend(
                    is_set.then(|| finding(key, what, "storage.backend = \"postgres\", or remove this key")),
                );
            }
            return;
        }

        match storage.postgres().map(|options| options.check()) {
            None => found.push(finding(
                "storage.url",
                "is not set, but storage.backend is \"postgres\"",
                URL_FORM,
            )),
            Some(Err(error)) => {
                let what = error.to_string();
                let what = what.trim_prefix("storage.url").trim_start_matches([':', ' ']);
                found.push(finding("storage.url", what, URL_FORM));
            }
            Some(Ok(())) => {}
        }
    }
}
