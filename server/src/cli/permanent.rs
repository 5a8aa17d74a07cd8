//! Failures that a retry cannot fix. They get their own exit code only on request, because scripts may compare the code with 1.

use std::num::NonZeroU8;
use std::process::ExitCode;

use althing_base::config::ConfigError;
use althing_cluster::cluster::UpgradeError;

use super::backup::note;

/// The exit code for a permanent failure. It is not an option, because an older image must be able to run the chart's Jobs.
const VARIABLE: &str = "ALTHING_PERMANENT_EXIT_CODE";

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Permanent(anyhow::Error);

/// Marks an error as permanent. Its text and its causes stay the same.
pub(super) fn permanent(error: anyhow::Error) -> anyhow::Error {
    Permanent(error).into()
}

/// The exit code of a command that has failed with `error`.
pub fn failure_code(error: &anyhow::Error) -> ExitCode {
    if !error.is::<Permanent>() && !error.is::<ConfigError>() && !error.is::<UpgradeError>() {
        return ExitCode::FAILURE;
    }

    let Some(value) = std::env::var_os(VARIABLE) else { return ExitCode::FAILURE };
    match value.to_string_lossy().parse::<NonZeroU8>() {
        Ok(code) => code.get().into(),
        Err(_) => {
            note(format_args!("warning: {VARIABLE} is ignored, because it is not a number from 1 to 255"));
            ExitCode::FAILURE
        }
    }
}
