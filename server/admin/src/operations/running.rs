//! Runs an operation with its scope check, metrics and audit record. Its type is erased first, so all of this is compiled once.

use std::any::Any;
use std::time::Instant;

use futures_util::future::BoxFuture;
use serde_json::Value;

use althing_engine::routing::filters::plugins::exempting;
use althing_storage::with_cause;

use super::audit::{ConsoleRoles, Outcome, Record};
use super::definition::Performing;
use super::{Call, Caller, Error, ErrorKind, Method, Operation, Operations, Performed, Roles, Spec};

type Running<'a> = BoxFuture<'a, Result<AnyOutput, Error>>;
type Run = Box<dyn for<'a> FnOnce(&'a Call<'a>) -> Running<'a> + Send>;

/// An operation of any type, with its input.
pub struct AnyOperation {
    spec: Spec,
    /// See [`Operation::permission`].
    pub permission: &'static str,
    is_audited: bool,
    console_roles: ConsoleRoles,
    run: Run,
}

impl AnyOperation {
    /// Erases the type of `operation`. It is never inlined, so that other crates link to this crate's copy of the operation.
    #[inline(never)]
    pub fn of<O: Operation>(operation: O) -> Self {
        let permission = operation.permission();
        let run: Run = Box::new(|call| {
            Box::pin(async move {
                let output = operation.run(call).await?;
                Ok(AnyOutput { is_pending: O::is_pending(&output), value: Box::new(output) })
            })
        });
        let console_roles = ConsoleRoles::default();
        AnyOperation { spec: O::SPEC, permission, is_audited: O::IS_AUDITED, console_roles, run }
    }

    /// Makes the audit record name the role among `roles` that permits the operation.
    pub fn by_holder_of(self, roles: &Roles) -> Self {
        AnyOperation { console_roles: ConsoleRoles::new(roles, self.permission), ..self }
    }
}

/// The output of an [`AnyOperation`].
pub struct AnyOutput {
    value: Box<dyn Any + Send>,
    is_pending: bool,
}

impl AnyOutput {
    /// Restores the type of the output. Fails unless `T` is the operation's [`Operation::Output`].
    pub fn take<T: 'static>(self) -> Result<T, Error> {
        match self.value.downcast() {
            Ok(output) => Ok(*output),
            Err(_) => Err(Error::new(ErrorKind::Internal, "the output belongs to another operation")),
        }
    }
}

impl Operations {
    /// Whether `caller` is refused all changes of `account`, whatever its scopes permit for others.
    pub async fn is_protected(&self, caller: &Caller, account: &str) -> bool {
        let call =
            Call { node: &self.node, operations: self, caller, method: Method::Put, audit: Record::none() };
        call.account_to_change(account).await.is_err()
    }

    /// As [`run`](Self::run), for front ends that have code of their own around each operation.
    pub fn start<'a>(&'a self, caller: &'a Caller, operation: AnyOperation) -> Running<'a> {
        let AnyOperation { spec, is_audited, console_roles, run, .. } = operation;
        Box::pin(async move {
            let began = Instant::now();
            let audit = match is_audited {
                true => Record::begin_with_roles(&self.node, caller, spec.name, console_roles),
                false => Record::none(),
            };
            let call = Call { node: &self.node, operations: self, caller, method: spec.method, audit };
            let result = match caller.need(spec.scope) {
                Ok(()) => {
                    exempting(caller.is_exempt_from_hooks(), with_cause(caller.cause(), run(&call))).await
                }
                Err(error) => Err(error),
            };
            let (label, outcome) = match &result {
                Ok(output) => ("ok", if output.is_pending { Outcome::Pending } else { Outcome::Done }),
                Err(error) => (error.kind.name(), Outcome::Failed(error.kind)),
            };
            self.node.metrics.operations.record(spec.name, label, began.elapsed());
            call.audit.finish(outcome).await;
            result
        })
    }
}

/// Runs `O` with its input and output in JSON.
#[inline(never)]
pub(super) fn perform<'a, O: Operation>(
    operations: &'a Operations,
    caller: &'a Caller,
    input: Value,
) -> Performing<'a> {
    let parsed = serde_path_to_error::deserialize(input).map(AnyOperation::of::<O>);
    Box::pin(perform_parsed(operations, caller, O::SPEC.name, parsed, to_json::<O::Output>))
}

async fn perform_parsed(
    operations: &Operations,
    caller: &Caller,
    name: &'static str,
    parsed: Result<AnyOperation, serde_path_to_error::Error<serde_json::Error>>,
    to_json: fn(AnyOutput) -> Result<Vec<u8>, Error>,
) -> Result<Performed, Error> {
    let operation = parsed.map_err(|error| {
        operations.node.metrics.operations.refuse(name, ErrorKind::Malformed.name());
        Error::new(ErrorKind::Malformed, error)
    })?;
    let output = operations.start(caller, operation).await?;
    Ok(Performed { is_pending: output.is_pending, json: to_json(output)? })
}

fn to_json<T: serde::Serialize + 'static>(output: AnyOutput) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(&output.take::<T>()?).map_err(|error| Error::new(ErrorKind::Internal, error))
}
