//! `althing check login USER`: the node goes through the steps of a login, and the command shows which one fails.

use std::io::IsTerminal as _;

use anyhow::{Context as _, ensure};
use serde::Serialize;

use althing_admin::control::protocol::{Answer, Request};
use althing_check::Verdict;
use althing_engine::auth::sources::{Step, StepResult};
use althing_proto::sasl::Secret;

use super::Options;
use crate::cli::user::read_password;

/// The output with `--json`.
#[derive(Serialize)]
struct Report<'a> {
    jid: &'a str,
    works: bool,
    steps: &'a [Step],
}

/// Returns an error if `jid` cannot log in with the password.
pub(super) fn check_user(jid: &str, is_from_stdin: bool, options: &Options) -> anyhow::Result<()> {
    ensure!(options.ca.is_none(), "--ca has no effect with a user: the node uses ca from [sources]");
    let password = Secret::new(match !is_from_stdin && std::io::stdin().is_terminal() {
        true => rpassword::prompt_password("Password or token: ").context("the password cannot be read")?,
        false => read_password(is_from_stdin)?,
    });

    let request = Request::CheckLogin { jid: jid.to_owned(), password };
    expect_answer!(Answer::LoginCheck { steps } = options.common.node_options.open()?.ask(request)?);
    let works = steps.last().is_some_and(|step| step.result == StepResult::Passed);

    options.common.format.print(&Report { jid, works, steps: &steps }, || {
        let mut text = format!("login of {jid}");
        for step in &steps {
            let verdict = match step.result {
                StepResult::Passed => Verdict::Ok,
                // Another server of the source has answered.
                StepResult::Refused | StepResult::Unavailable if works => Verdict::Warning,
                StepResult::Refused | StepResult::Unavailable => Verdict::Failed,
            };
            let finding = verdict.of("", step.text.as_str()).with_cure(step.cure.as_str());
            text += &format!("\n{}", finding.lines_as(&step.name));
        }
        text
    })?;

    ensure!(works, "{jid} cannot log in");
    Ok(())
}
