//! PURE. The result of one step of `althing check`, and its lines in the checklist.

use anyhow::ensure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The width of the column with the verdict.
const VERDICT_WIDTH: usize = 9;
/// The width of the column with the step.
const STEP_WIDTH: usize = 12;

/// How a step has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CheckVerdict")]
pub enum Verdict {
    /// The step has passed.
    Ok,
    /// The feature is not configured.
    Off,
    /// Some users may be affected, or all of them later.
    Warning,
    /// Nothing answers this machine. The internet may get an answer, for example if a router does not lead connections from
    /// inside back to its own address. The checklist makes a warning or a failure of it.
    #[schemars(skip)]
    Unconfirmed,
    /// Users are affected, wherever they are.
    Failed,
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The name of the step.
    pub step: &'static str,
    /// How it has ended.
    pub verdict: Verdict,
    /// The observation.
    pub text: String,
    /// The cure. It can have several lines.
    pub cure: Option<String>,
}

impl Verdict {
    /// A finding with this verdict.
    pub fn of(self, step: &'static str, text: impl Into<String>) -> Finding {
        Finding { step, verdict: self, text: text.into(), cure: None }
    }
}

impl Finding {
    /// Adds the fix.
    pub fn with_cure(self, cure: impl Into<String>) -> Finding {
        Finding { cure: Some(cure.into()), ..self }
    }

    /// Makes a warning of a failure.
    pub(super) fn soften(&mut self) {
        if matches!(self.verdict, Verdict::Unconfirmed | Verdict::Failed) {
            self.verdict = Verdict::Warning;
        }
    }

    /// The lines in the checklist. Only problems have a word in the margin.
    pub fn lines(&self) -> String {
        self.lines_as(self.step)
    }

    /// The same lines with another name of the step, such as one that a node has reported.
    pub fn lines_as(&self, step: &str) -> String {
        let (margin, prefix) = match self.verdict {
            Verdict::Ok if self.text.is_empty() => ("", "ok"),
            Verdict::Ok => ("", "ok: "),
            Verdict::Off => ("", "off: "),
            Verdict::Warning | Verdict::Unconfirmed => ("warning", ""),
            Verdict::Failed => ("FAILED", ""),
        };
        // The text can quote another program, which must not control the terminal.
        let text = self.text.replace(char::is_control, " ");
        let mut lines = format!("{margin:VERDICT_WIDTH$}{step:STEP_WIDTH$}{prefix}{text}");
        for line in self.cure.iter().flat_map(|cure| cure.lines()) {
            lines += &format!(
                "\n{}{}",
                " ".repeat(VERDICT_WIDTH + STEP_WIDTH),
                line.replace(char::is_control, " ")
            );
        }
        lines
    }
}

/// Joins the findings for several ways to one service. Clients try each, so a broken one is only a warning if another one
/// works.
pub(super) fn alternatives(ways: Vec<Vec<Finding>>) -> Vec<Finding> {
    let works =
        |way: &Vec<Finding>| way.iter().all(|found| matches!(found.verdict, Verdict::Ok | Verdict::Warning));
    let has_way = ways.iter().any(works);
    let mut findings: Vec<Finding> = Vec::new();
    for mut finding in ways.into_iter().flatten() {
        if has_way {
            finding.soften();
        }
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    findings
}

/// Whether a step has failed.
pub fn has_failure(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.verdict == Verdict::Failed)
}

/// Counts the verdicts of a whole check in one line, which is an error if a step has failed or nothing was tested.
pub fn summarize(verdicts: &[Verdict]) -> anyhow::Result<String> {
    let count = |wanted: Verdict| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    let [ok, off, warned, failed] = [Verdict::Ok, Verdict::Off, Verdict::Warning, Verdict::Failed].map(count);
    let summary = format!("{ok} ok, {off} off, {warned} with a warning, {failed} failed");
    ensure!(failed == 0, "{summary}");
    ensure!(off < verdicts.len(), "this feature is disabled, so nothing was tested");
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_has_its_cure_below_and_no_control_character() {
        let finding = Verdict::Failed.of("relay", "a\x1b[2J\nb").with_cure("Do this:\n  that");
        let indent = " ".repeat(21);
        assert_eq!(
            finding.lines(),
            format!("FAILED   relay       a [2J b\n{indent}Do this:\n{indent}  that")
        );
    }

    #[test]
    fn a_broken_way_is_a_failure_only_if_no_other_works() {
        let good = Verdict::Ok.of("a", "");
        let bad = Verdict::Failed.of("b", "");
        assert_eq!(alternatives(vec![vec![good.clone()], vec![bad.clone()]])[1].verdict, Verdict::Warning);
        assert_eq!(alternatives(vec![vec![good, bad.clone()], vec![bad]])[1].verdict, Verdict::Failed);
    }
}
