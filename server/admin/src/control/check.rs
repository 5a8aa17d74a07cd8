//! Asks a node for what a checklist needs, for `althing check` and for the operation.

use anyhow::{bail, ensure};
use futures_util::future::LocalBoxFuture;
use serde_json::json;

use althing_check::{Account, Checklist, Part, Verdict, database_findings, has_failure};
use althing_services::conditions::{Severity, Topic};

use super::client::OTHER_ANSWER;
use super::protocol::{Answer, Request};
use super::{AdminClient, users};
use crate::health::HealthReport;
use crate::operations::server::GetHealth;

/// The future of one or several requests.
pub type Asking<'a, T> = LocalBoxFuture<'a, anyhow::Result<T>>;

/// The node that is checked.
pub trait CheckedNode {
    /// As [`AdminClient::ask`].
    fn request(&mut self, request: Request) -> Asking<'_, Answer>;
}

impl CheckedNode for AdminClient {
    fn request(&mut self, request: Request) -> Asking<'_, Answer> {
        Box::pin(async move { self.ask(&request).await })
    }
}

/// Has the node test its database and report its health, and drops the parts that do not apply. Safe to cancel.
pub fn plan<'a>(list: &'a mut Checklist, node: &'a mut dyn CheckedNode) -> Asking<'a, ()> {
    Box::pin(async move {
        list.parts.retain(|part| *part != Part::Database || list.setup.has_database);
        ensure!(!list.parts.is_empty(), "storage.backend is not \"postgres\", so nothing was tested");

        if list.parts.contains(&Part::Database) {
            let Answer::Database(report) = node.request(Request::DatabaseCheck).await? else {
                bail!(OTHER_ANSWER)
            };
            list.database = database_findings(&report);
        }
        if has_failure(&list.database) {
            // The other parts need accounts.
            list.parts = vec![Part::Database];
        }

        let health = if list.parts.contains(&Part::Health) { health(node).await } else { None };
        for problem in health.into_iter().flat_map(|report| report.conditions) {
            let verdict = match problem.severity {
                Severity::Critical => Verdict::Failed,
                // Other parts explain these warnings in more detail.
                _ if problem.is(Topic::Certificate) || problem.is(Topic::Database) => continue,
                Severity::Warning => Verdict::Warning,
                Severity::Notice => continue,
            };
            list.health.push(verdict.of("condition", problem.summary).with_cure(problem.fix));
        }
        list.parts.retain(|part| *part != Part::Health || !list.health.is_empty());

        Ok(())
    })
}

/// `None` if the request fails: the other parts are tested anyway.
async fn health(node: &mut dyn CheckedNode) -> Option<HealthReport> {
    let Ok(Answer::Operation { output }) = node.request(Request::operation::<GetHealth>(json!({}))).await
    else {
        return None;
    };
    serde_json::from_value(output).ok()
}

/// Creates the accounts and slots. Returns a note if this has failed, but a critical health condition may explain why.
///
/// The caller must delete [`Checklist::accounts`], even after an error. It must not cancel this step: the deletion could
/// overtake the request for an account.
pub fn prepare<'a>(list: &'a mut Checklist, node: &'a mut dyn CheckedNode) -> Asking<'a, Option<String>> {
    Box::pin(async move {
        match request_inputs(list, node).await {
            Err(error) if has_failure(&list.health) => {
                list.parts = vec![Part::Health];
                Ok(Some(format!("only the health conditions are shown: {error:#}")))
            }
            result => result.map(|()| None),
        }
    })
}

async fn request_inputs(list: &mut Checklist, node: &mut dyn CheckedNode) -> anyhow::Result<()> {
    if list.parts.contains(&Part::Certificates) {
        let Answer::Certificates(report) = node.request(Request::Certificates).await? else {
            bail!(OTHER_ANSWER)
        };
        list.certificates = Some(report);
    }
    if list.parts.iter().any(|part| matches!(part, Part::Login | Part::Upload | Part::Calls)) {
        for domain in list.setup.domains.iter().filter(|domain| !domain.is_anonymous && !domain.has_source) {
            let mut account = Account::random(&domain.name)?;
            let request = users::creation(&account.jid(), &account.password);
            account.problem = node.request(request).await.err().map(|error| format!("{error:#}"));
            list.accounts.push(account);
        }
    }
    if list.parts.contains(&Part::Upload) {
        let Answer::UploadChecks { domains } = node.request(Request::UploadCheck).await? else {
            bail!(OTHER_ANSWER)
        };
        list.slots = domains;
    }
    Ok(())
}
