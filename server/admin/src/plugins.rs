//! Lets plug-ins call the operations, each with the rights of its own API key.

use std::sync::{Arc, LazyLock};

use futures_util::future::BoxFuture;
use schemars::SchemaGenerator;

use althing_engine::core::context::NodeContext;
use althing_plugins::api::{Api, ApiCall, Catalog, OperationName, RequestError, camel_case};

use crate::operations::messages::find_by_key;
use crate::operations::scopes::{granted, plugin_entries};
use crate::operations::{Caller, Entry, Error, ErrorKind, Operations, Role, Scope, entries};

pub(crate) const API: Api = Api { catalog, find_sent, perform };

fn catalog() -> &'static Catalog {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
        let describe = |entry: &Entry| OperationName {
            id: entry.spec.name,
            method: camel_case(entry.spec.name),
            scope: entry.spec.scope.name(),
            has_idempotency_key: (entry.input)(&mut SchemaGenerator::default())
                .pointer("/properties/idempotency_key")
                .is_some(),
        };
        Catalog {
            operations: entries().map(describe).collect(),
            scopes: Scope::ALL.iter().map(|scope| scope.name()).collect(),
        }
    });
    &CATALOG
}

fn request_error(Error { kind, detail }: Error) -> RequestError {
    RequestError { kind: kind.name(), message: detail }
}

fn find_sent(
    node: Arc<NodeContext>,
    key_id: u64,
    key: String,
) -> BoxFuture<'static, Result<String, RequestError>> {
    let work = async move {
        let sent = find_by_key(&node, key_id, &key).await?;
        serde_json::to_string(&sent).map_err(|error| Error::new(ErrorKind::Internal, error))
    };
    Box::pin(async move { work.await.map_err(request_error) })
}

fn perform(node: Arc<NodeContext>, call: ApiCall) -> BoxFuture<'static, Result<String, RequestError>> {
    let ApiCall { key_id, key_name, scopes, withheld_scopes, domains, operation, input } = call;
    let scopes = granted(&plugin_entries(&scopes, &withheld_scopes));
    let caller =
        Caller { role: Role::Key { id: key_id }, name: key_name, scopes, domains, console_key: None };
    let work = async move {
        let entry = entries()
            .find(|entry| entry.spec.name == operation)
            .ok_or_else(|| Error::not_found(operation))?;
        let operations = Operations::of(&node)?;
        let performed = (entry.perform)(&operations, &caller, input).await?;
        String::from_utf8(performed.json).map_err(|error| Error::new(ErrorKind::Internal, error))
    };
    Box::pin(async move { work.await.map_err(request_error) })
}
