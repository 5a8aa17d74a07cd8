//! Opens a source, and passes its records to the loader.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};

use althing_moving::model::Source;
use althing_moving::readers::{self, Options};

use crate::loader::{ImportOptions, Loader};
use crate::observer::share;
use crate::report::Finished;
use crate::store::Store;

/// Imports the source at `path`, and closes the store. It fails without a report if the source cannot be opened.
pub fn import(
    mut store: Store,
    path: &Path,
    mut reading: Options,
    options: &ImportOptions,
) -> anyhow::Result<Finished> {
    let only_domain = if store.settings.domains.len() == 1 { store.settings.domains.first() } else { None };
    reading.domain = reading.domain.as_ref().or(only_domain).map(|domain| domain.to_lowercase());
    let mut source = match open_source(path, &reading, &mut store) {
        Ok(source) => source,
        Err(error) => return store.server.close().and(Err(error)),
    };
    // A URL may have a password.
    let name = if readers::is_url(path) { "PostgreSQL".to_owned() } else { path.display().to_string() };
    store.note(format!("reading {name}: {}", source.description()));
    let mut loader = Loader::new(store, options, source.coverage());
    let is_complete = source.read(&mut loader).is_ok();
    let (report, outcome) = loader.finish(is_complete);
    let outcome = match outcome {
        Ok(()) if !report.has_owners() => Err(anyhow!("nothing in {name} can be imported into this server")),
        outcome => outcome.context("the import is not complete: run the same command again to resume it"),
    };
    Ok(Finished { report, outcome })
}

fn open_source(path: &Path, options: &Options, store: &mut Store) -> anyhow::Result<Box<dyn Source>> {
    let mut progress = store.begin_step();
    let source = readers::open(path, options, &mut |done, total| {
        progress(&|| format!("checking the dump: {}", share(done, total)));
        // If this fails, so does the next request, which reports it.
        let _ = store.keep_alive();
    })?;
    ensure!(
        options.uploads.is_none() || source.coverage().has_upload_folder,
        "--uploads is only for ejabberd's dump or database. Prosody's files are found in its data directory"
    );
    Ok(source)
}
