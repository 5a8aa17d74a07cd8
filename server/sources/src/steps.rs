//! PURE. The steps of a request to a source of accounts, for the log and for `althing check login`.

use serde::{Deserialize, Serialize};

/// Maximum number of characters of a text from a source or a token in a step.
const QUOTED_CHARS: usize = 200;

/// How a step has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepResult {
    /// The request goes on.
    Passed,
    /// The user is unknown, or the password or token is wrong.
    Refused,
    /// The source gives no usable answer.
    Unavailable,
}

/// One step. It contains no password, token or secret. Its text is logged only if the source is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The name of the step.
    pub name: String,
    /// How it has ended.
    pub result: StepResult,
    /// The observation.
    pub text: String,
    /// Advice for the operator; empty if the step has passed.
    pub cure: String,
}

impl Step {
    /// A step that has passed.
    pub fn passed(name: &str, text: impl Into<String>) -> Step {
        Step { name: name.to_owned(), result: StepResult::Passed, text: text.into(), cure: String::new() }
    }

    /// A step that has refused the user.
    pub fn refused(name: &str, text: impl Into<String>, cure: &str) -> Step {
        Step { result: StepResult::Refused, cure: cure.to_owned(), ..Step::passed(name, text) }
    }

    /// A step for which the source gave no usable response.
    pub fn unavailable(name: &str, text: impl Into<String>, cure: &str) -> Step {
        Step { result: StepResult::Unavailable, cure: cure.to_owned(), ..Step::passed(name, text) }
    }
}

/// Shortens a text of another program, and replaces its control characters.
pub(crate) fn quote(text: &str) -> String {
    text.chars().take(QUOTED_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
