//! Sends a test notification to the devices of an account.

use althing_modules::push::{self, Delivery, PushState};

use super::add_push::need_push;
use crate::operations::prelude::*;

/// Send a test notification to each of a user's devices
///
/// Connected devices get it too. It is not retried, and its result changes no registration. A service has 25 s to respond.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TestPush {
    /// The address: `name@domain`.
    pub user: String,
}

/// The results of a test notification.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushTest {
    /// One for each registration.
    pub results: Vec<PushTestResult>,
}

/// The result of a test notification for one registration.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushTestResult {
    /// The id of the registration.
    pub id: String,
    /// The address or name of its service.
    pub service: String,
    /// `gone` means that the service does not know the device.
    pub outcome: PushTestOutcome,
    /// The service's response or the error, as text for an operator.
    pub response: String,
}

/// What a push service has done with a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum PushTestOutcome {
    Delivered,
    Gone,
    Failed,
}

fn result((state, delivery): (PushState, Delivery)) -> PushTestResult {
    let (outcome, response) = match delivery {
        Delivery::Accepted(detail) => (PushTestOutcome::Delivered, detail),
        Delivery::Gone(detail) => (PushTestOutcome::Gone, detail),
        Delivery::Failed { detail, .. } => (PushTestOutcome::Failed, detail),
    };
    // A plug-in's error is followed by its stack trace, which `althing plugin logs` shows.
    let response = response.lines().next().unwrap_or_default().to_owned();
    PushTestResult {
        id: format!("{:016x}", state.id.0),
        service: state.service.to_string(),
        outcome,
        response,
    }
}

impl Operation for TestPush {
    type Output = PushTest;

    const SPEC: Spec = Spec::post("test_push", "/v1/users/{user}/push/test", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PushTest, Error> {
        let user = call.account_to_change(&self.user).await?;
        need_push(call, &user).await?;
        Ok(PushTest { results: push::send_test(call.node, &user).await?.into_iter().map(result).collect() })
    }
}
