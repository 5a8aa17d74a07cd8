//! What an operation is, and its entry in the table.

use futures_util::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::running::perform;
use super::{Call, Caller, Error, ErrorKind, Operations, Scope};

/// An operation. The type is its input, and denies unknown fields. Its documentation and that of its fields are the
/// reference of the API: the first paragraph is the summary.
///
/// In HTTP, the fields that [`Spec::path`] names are parts of the path, and a field `idempotency_key` is the header
/// `Idempotency-Key`. The other fields are the query of `GET` and `DELETE`, and otherwise the body.
pub trait Operation: DeserializeOwned + JsonSchema + Send + 'static {
    /// The result. It is an object, so that it can get more fields.
    type Output: Serialize + JsonSchema + Send;

    /// How the operation is called.
    const SPEC: Spec;

    /// Whether the audit log records it. Messages have events of their own, which name the key.
    const IS_AUDITED: bool =
        !matches!(Self::SPEC.method, Method::Get) && !matches!(Self::SPEC.scope, Scope::MessagesSend);

    /// Performs the operation. The scope is checked already. Addresses of this server must be parsed by `call`, which checks
    /// their domains, before anything else is done.
    fn run(self, call: &Call<'_>) -> impl Future<Output = Result<Self::Output, Error>> + Send;

    /// The name that a console role must list to make this call. A use that more roles may make has a name of its own.
    fn permission(&self) -> &'static str {
        Self::SPEC.name
    }

    /// Whether the work goes on after this result. The caller watches it by repeating the call.
    fn is_pending(_output: &Self::Output) -> bool {
        false
    }
}

/// The HTTP method of an operation. All except `Get` count as changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Reads.
    Get,
    /// Creates or changes; can be repeated.
    Put,
    /// Acts.
    Post,
    /// Removes.
    Delete,
}

impl Method {
    /// The name in a request.
    pub fn name(self) -> &'static str {
        match self {
            Method::Get => "GET",
            Method::Put => "PUT",
            Method::Post => "POST",
            Method::Delete => "DELETE",
        }
    }
}

/// How an operation is called.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The name in metrics, on the admin socket and in generated clients, such as `get_user`.
    pub name: &'static str,
    /// The HTTP method.
    pub method: Method,
    /// The HTTP path, such as `/v1/users/{user}`.
    pub path: &'static str,
    /// The scope that the caller needs.
    pub scope: Scope,
    /// The errors that it can have besides [`ErrorKind::COMMON`].
    pub errors: &'static [ErrorKind],
    /// Whether [`Operation::is_pending`] can be true.
    pub is_long: bool,
    /// A valid input in JSON, with the domain `example.org`.
    pub example: &'static str,
}

impl Spec {
    /// An operation with [`Method::Get`].
    pub const fn get(name: &'static str, path: &'static str, scope: Scope) -> Self {
        Spec { name, method: Method::Get, path, scope, errors: &[], is_long: false, example: "{}" }
    }

    /// An operation with [`Method::Put`].
    pub const fn put(name: &'static str, path: &'static str, scope: Scope) -> Self {
        Spec { method: Method::Put, ..Spec::get(name, path, scope) }
    }

    /// An operation with [`Method::Post`].
    pub const fn post(name: &'static str, path: &'static str, scope: Scope) -> Self {
        Spec { method: Method::Post, ..Spec::get(name, path, scope) }
    }

    /// An operation with [`Method::Delete`].
    pub const fn delete(name: &'static str, path: &'static str, scope: Scope) -> Self {
        Spec { method: Method::Delete, ..Spec::get(name, path, scope) }
    }

    /// Declares errors besides [`ErrorKind::COMMON`].
    pub const fn errors(self, errors: &'static [ErrorKind]) -> Self {
        Spec { errors, ..self }
    }

    /// Declares that [`Operation::is_pending`] can be true.
    pub(crate) const fn long_running(self) -> Self {
        Spec { is_long: true, ..self }
    }

    /// Sets the example input. The default is `{}`.
    pub const fn example(self, example: &'static str) -> Self {
        Spec { example, ..self }
    }
}

/// The result of an operation that was called with JSON.
#[derive(Debug)]
pub struct Performed {
    /// The output in JSON.
    pub json: Vec<u8>,
    /// See [`Operation::is_pending`].
    pub is_pending: bool,
}

pub(super) type Performing<'a> = BoxFuture<'a, Result<Performed, Error>>;

/// An operation in the table.
#[derive(Debug)]
pub struct Entry {
    /// How it is called.
    pub spec: Spec,
    /// Returns the schema of its input, with all fields.
    pub input: fn(&mut SchemaGenerator) -> Schema,
    /// Returns a reference to the schema of its output.
    pub output: fn(&mut SchemaGenerator) -> Schema,
    /// Performs it with an input in JSON.
    pub perform: for<'a> fn(&'a Operations, &'a Caller, Value) -> Performing<'a>,
}

impl Entry {
    /// The entry of `O`.
    pub const fn of<O: Operation>() -> Self {
        Entry {
            spec: O::SPEC,
            input: O::json_schema,
            output: SchemaGenerator::subschema_for::<O::Output>,
            perform: perform::<O>,
        }
    }
}
