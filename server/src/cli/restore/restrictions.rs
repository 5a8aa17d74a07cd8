//! Compares the settings in a backup with those of the server that restores it (promise 30).

use serde_json::Value;

use althing_services::backup::settings::{Difference, Settings};

use crate::cli::backup::note;

const ADVICE: &str =
    "check that federation, registration, search, account sources and retention are as before";

/// Warns of all differences, not only of looser values: a stricter limit can delete restored data.
pub(super) fn name_differences(recorded: Option<&Settings>, current: Option<&Settings>) {
    let Some(recorded) = recorded else {
        return note(format_args!(
            "warning: this backup has no settings to compare with this server's: {ADVICE}"
        ));
    };
    let Some(current) = current else {
        return note(format_args!("warning: this server does not report its settings: {ADVICE}"));
    };
    let differences = recorded.differences(current);
    if differences.is_empty() {
        return;
    }
    note(
        "warning: these settings differ from the backup's, and a restore does not change the configuration:",
    );
    for Difference { key, recorded, current } in differences {
        let current = current.map_or_else(|| "unknown to this release".to_owned(), as_toml);
        note(format_args!("  {key}: was {}, is now {current}", as_toml(recorded)));
    }
}

/// The value as the operator would write it.
fn as_toml(value: &Value) -> String {
    if value.is_null() {
        return "not set".to_owned();
    }
    toml::Value::try_from(value).map_or_else(|_| value.to_string(), |value| value.to_string())
}
