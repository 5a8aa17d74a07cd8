//! The operations of the HTTP API, as plug-ins see them. The crate `althing-admin` provides them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::Value;

use althing_engine::core::context::NodeContext;

/// The name of a plug-in's API key is this prefix and its own name. No other key can have a colon in its name.
pub const KEY_PREFIX: &str = "plugin:";

type Output = BoxFuture<'static, Result<String, RequestError>>;

/// The state by which plug-ins reach the operations.
#[derive(Clone, Copy)]
pub struct Api {
    /// Returns the names that plug-ins can use.
    pub catalog: fn() -> &'static Catalog,
    /// Returns the output of the send with this idempotency key by the API key with this id, whatever its content was.
    pub find_sent: fn(Arc<NodeContext>, u64, String) -> Output,
    /// Performs an operation, and returns its output as JSON.
    pub perform: fn(Arc<NodeContext>, ApiCall) -> Output,
}

/// All operations and scopes.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The operations.
    pub operations: Vec<OperationName>,
    /// The names of the scopes.
    pub scopes: Vec<&'static str>,
}

/// An operation in the [`Catalog`].
#[derive(Debug)]
pub struct OperationName {
    /// Its id, such as `send_message`.
    pub id: &'static str,
    /// Its method of `plugin.api`, such as `sendMessage`.
    pub method: String,
    /// The scope that it needs.
    pub scope: &'static str,
    /// Whether it has the field `idempotency_key`.
    pub has_idempotency_key: bool,
}

impl Catalog {
    /// The operation behind a method of `plugin.api`, or the error for the author.
    pub(crate) fn find(&self, method: &str) -> Result<&OperationName, String> {
        let methods = self.operations.iter().map(|operation| operation.method.as_str());
        let found = self.operations.iter().find(|operation| operation.method == method);
        found.ok_or_else(|| unknown("API operation", method, methods))
    }
}

/// A call of an operation with the rights of a plug-in.
#[derive(Debug)]
pub struct ApiCall {
    /// The id of the plug-in's key.
    pub key_id: u64,
    /// The name of that key.
    pub key_name: String,
    /// The scopes in its manifest.
    pub scopes: Vec<String>,
    /// The split scopes that it does not get, although it has their base scopes.
    pub withheld_scopes: Vec<String>,
    /// Its domains; empty for all.
    pub domains: Vec<String>,
    /// The id of the operation.
    pub operation: &'static str,
    /// The input of the operation.
    pub input: Value,
}

/// Why a request of JavaScript has failed. It becomes an `Error` with the property `type`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestError {
    /// The name of an error type of the API, or `network`.
    pub kind: &'static str,
    /// The description of the problem.
    pub message: String,
}

impl RequestError {
    pub(crate) fn new(kind: &'static str, message: impl ToString) -> Self {
        RequestError { kind, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        RequestError::new("invalid", message)
    }
}

/// `send_message` as `sendMessage`.
pub fn camel_case(id: &str) -> String {
    let capitalize = |word: &str| {
        let mut chars = word.chars();
        chars.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(chars).collect::<String>()
    };
    let mut words = id.split('_');
    words.next().map(str::to_owned).into_iter().chain(words.map(capitalize)).collect()
}

/// The error for a name that is not among `known`. It suggests a similar one, or lists them if they are few.
pub fn unknown<'a>(what: &str, name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    const MIN_SIMILARITY: f64 = 0.8;
    const MAX_LISTED: usize = 24;
    let known = Vec::from_iter(known);
    let similarity = |other: &str| strsim::jaro_winkler(&name.to_lowercase(), &other.to_lowercase());
    let best = known.iter().copied().max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    match best {
        Some(best) if similarity(best) >= MIN_SIMILARITY || known.len() > MAX_LISTED => {
            format!("unknown {what} {name:?}: did you mean {best:?}?")
        }
        Some(_) => format!("unknown {what} {name:?}: use one of {}", known.join(", ")),
        None => format!("unknown {what} {name:?}: there are none"),
    }
}
