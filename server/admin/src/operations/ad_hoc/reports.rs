//! The ad-hoc command that shows the open reports to a reader, oldest first.

use althing_engine::auth::policy::report_readers;
use althing_engine::core::command::{Call, Command, NextStep, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::reporting::list;
use althing_proto::form::{Field, Form};
use althing_proto::jid::Jid;

use crate::operations::Operation;
use crate::operations::reports::CloseReport;

pub(super) struct ListReports;

impl Command for ListReports {
    fn node(&self) -> &'static str {
        "urn:althing:commands:reports"
    }

    fn name(&self) -> &'static str {
        "Read Reports of Abuse"
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        report_readers(node).contains(&asker.to_bare())
    }

    fn next(&self, mut call: Call) -> NextStep {
        let Some(answers) = call.answers.pop() else {
            let form = Form::ask("Reports of Abuse").instruct("Reports from users and filter rules.");
            return Step::ask(
                form.with(Field::flag("forget", false).labelled("Close the reports that are shown")),
            )
            .ready();
        };
        let closes = answers.flag("forget");
        let name = CloseReport::SPEC.name;
        Box::pin(async move { super::audited(&call, closes, name, "oldest", list(&call, closes)).await })
    }
}
