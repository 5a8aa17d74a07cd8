//! ejabberd's `/api/COMMAND`: translates its commands to operations, and their results to its answers.
//!
//! A path segment `vN`, in any position, selects the format of the responses:
//!
//! - Version 0 wraps a single number or text in an object. `get_roster` returns one item for each group.
//! - Since version 1, a single value is returned bare, and `get_roster` returns `pending` and `groups`.
//! - Since version 2, `kick_user` returns a string.
//! - Since version 3, `get_room_affiliations` returns `jid`, unless the request uses the argument `name`.

mod arguments;
mod contacts;
mod messages;
mod room_options;
mod rooms;
mod sessions;
mod subscriptions;
mod users;
mod vcards;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::{Value, json};

use althing_base::metrics::OperationMetrics;
use althing_engine::core::context::NodeContext;

use super::admission::{self, Cost};
use super::routes::malformed;
use super::syntax::{CommandPath, basic_key};
use super::{perform, read_body, responses};
use crate::operations::values::{Limit, Page};
use crate::operations::{Caller, Error, ErrorKind, Operation, Operations, if_found, parse_address};
use arguments::Arguments;

/// The version of a request that names none.
const NEWEST_VERSION: u32 = 3;
/// The maximum number of items of a list. ejabberd's lists have no pages.
const MAX_ITEMS: usize = 250_000;
/// The limit with which lists are read.
const PAGE: Limit = Limit(Limit::MAX);

/// The answers for success or yes, and for no.
const YES: u8 = 0;
const NO: u8 = 1;

/// The field `code` of ejabberd's errors.
const CODE_UNAUTHORIZED: u16 = 10;
const CODE_FORBIDDEN: u16 = 32;
const CODE_NO_COMMAND: u16 = 40;
const CODE_OTHER: u16 = 0;

/// What a command does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Changes,
    Sends,
}

struct Command {
    name: &'static str,
    effect: Effect,
    run: for<'a> fn(&'a Context, Arguments) -> BoxFuture<'a, Answer>,
}

macro_rules! commands {
    ($($module:ident { $($effect:ident: $($name:ident),+;)+ })+) => {
        const COMMANDS: &[Command] = &[$($($(Command {
            name: stringify!($name),
            effect: Effect::$effect,
            run: |context, arguments| Box::pin($module::$name(context, arguments)),
        },)+)+)+];
    };
}

commands! {
    users {
        Reads: registered_users, registered_vhosts, check_account, check_password;
        Changes: register, unregister, change_password, ban_account, unban_account;
    }
    vcards {
        Reads: get_vcard, get_vcard2;
        Changes: set_nickname, set_vcard, set_vcard2;
    }
    sessions {
        Reads: connected_users, connected_users_number, user_resources, user_sessions_info, get_last, stats, status;
        Reads: get_presence, num_resources, list_cluster, incoming_s2s_number, outgoing_s2s_number;
        Changes: kick_user;
    }
    contacts {
        Reads: get_roster;
        Changes: add_rosteritem, delete_rosteritem, srg_create, srg_delete, srg_user_add, srg_user_del;
    }
    messages {
        Reads: get_offline_count;
        Sends: send_message, send_stanza, send_direct_invitation;
    }
    rooms {
        Reads: muc_online_rooms, get_room_options, get_room_affiliations, get_room_occupants;
        Reads: get_room_affiliation, get_room_occupants_number, get_user_rooms, rooms_empty_list;
        Changes: create_room, create_room_with_opts, destroy_room, change_room_option, set_room_affiliation;
    }
    subscriptions {
        Reads: get_subscribers, get_user_subscriptions;
        Changes: subscribe_room, subscribe_room_many, unsubscribe_room;
    }
}

/// The result of a command.
type Answer = Result<Value, Refusal>;

/// Why a command has failed.
enum Refusal {
    /// Its kind decides the form of the response.
    Error(Error),
    /// A response by which ejabberd's clients recognise this case.
    Exactly(StatusCode, Value),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Refusal::Error(error)
    }
}

/// Who calls a command, and in which version.
struct Context {
    operations: Arc<Operations>,
    caller: Caller,
    version: u32,
}

impl Context {
    async fn run<O: Operation>(&self, operation: O) -> Result<O::Output, Error> {
        self.operations.run(&self.caller, operation).await
    }

    /// Performs an operation whose result is not a part of the answer.
    async fn change<O: Operation>(&self, operation: O) -> Answer {
        self.run(operation).await?;
        Ok(YES.into())
    }

    /// What `convert` makes of each item of a list. `page` returns the operation for a value of `after`.
    async fn list<T, U, O: Operation<Output = Page<T>>>(
        &self,
        page: impl Fn(Option<String>) -> O,
        convert: impl Fn(T) -> U,
    ) -> Result<Vec<U>, Error> {
        let mut items = Vec::new();
        let mut after = None;
        loop {
            let read = self.run(page(after)).await?;
            items.extend(read.items.into_iter().map(&convert));
            if items.len() > MAX_ITEMS {
                let detail =
                    format!("the list has more than {MAX_ITEMS} items; {} supports pagination", O::SPEC.path);
                return Err(Error::new(ErrorKind::Full, detail));
            }
            after = read.next;
            if after.is_none() {
                return Ok(items);
            }
        }
    }

    /// The domain to which a service for rooms belongs.
    fn host_of(&self, service: &str) -> Result<String, Error> {
        let prepared = parse_address(service)?;
        let host = self.operations.node.config().rooms_host(prepared.as_str()).map(str::to_owned);
        host.ok_or_else(|| {
            Error::invalid(format!("{service} has no rooms; `althing domain list` shows where they are"))
        })
    }

    /// An answer that is one number or text. Version 0 gives it a name.
    fn single(&self, name: &str, value: impl Into<Value>) -> Value {
        if self.version == 0 { json!({ name: value.into() }) } else { value.into() }
    }
}

/// The refusal of a command whose work still waits for `missing`.
fn unfinished(missing: &str) -> Refusal {
    Error::new(ErrorKind::Unknown, format!("still waiting for {missing}: retry the request")).into()
}

/// What the path of a request names.
pub(super) struct Target {
    command: Option<&'static Command>,
    version: u32,
}

impl Target {
    /// `None` if the path is not below `/api`.
    pub(super) fn of(path: &str) -> Option<Target> {
        let CommandPath { name, version } = CommandPath::parse(path)?;
        let command = COMMANDS.iter().find(|command| Some(command.name) == name);
        Some(Target { command, version: version.unwrap_or(NEWEST_VERSION) })
    }
}

/// Answers a request below `/api`.
pub(super) async fn answer(
    node: &Arc<NodeContext>,
    client: IpAddr,
    Target { command, version }: Target,
    request: Request<Incoming>,
) -> Response<Bytes> {
    let count = |kind: ErrorKind| node.metrics.operations.refuse(OperationMetrics::NO_OPERATION, kind.name());
    let Some(command) = command else {
        count(ErrorKind::NotFound);
        let body = coded(CODE_NO_COMMAND, "Althing does not support this ejabberd command");
        return responses::json(StatusCode::NOT_FOUND, body.to_string().into());
    };

    let (head, body) = request.into_parts();
    let read = async {
        if !matches!(head.method, Method::GET | Method::POST) {
            return Err(malformed("commands must be called with POST or GET"));
        }
        let cost = if command.effect == Effect::Sends { Cost::Message } else { Cost::Other };
        let admitted = admission::admit(node, client, &key(&head.headers)?, cost).await?;
        Ok((admitted, Arguments::parse(head.uri.query(), &read_body(body).await?)?))
    };
    let (admitted, arguments) = match read.await {
        Ok(read) => read,
        Err(error) => {
            count(error.kind);
            return refuse(&error);
        }
    };

    let work = move |operations, caller| async move {
        let (status, body) = match (command.run)(&Context { operations, caller, version }, arguments).await {
            Ok(body) => (StatusCode::OK, body),
            Err(Refusal::Exactly(status, body)) => (status, body),
            Err(Refusal::Error(error)) => return Err(error),
        };
        Ok(responses::json(status, body.to_string().into()))
    };
    perform(node, admitted, command.effect != Effect::Reads, work)
        .await
        .unwrap_or_else(|error| refuse(&error))
}

/// The key of a request: its bearer token, or its password (RFC 7617).
fn key(headers: &HeaderMap) -> Result<String, Error> {
    let password = headers.get(AUTHORIZATION).and_then(|value| basic_key(value.to_str().ok()?));
    password.map_or_else(|| admission::bearer(headers).map(str::to_owned), Ok)
}

/// The body of an error that has a code.
fn coded(code: u16, message: &str) -> Value {
    json!({ "status": "error", "code": code, "message": message })
}

fn refuse(error: &Error) -> Response<Bytes> {
    // It has the status, and the headers that belong to it.
    let mut response = responses::problem(error);
    let body = match error.kind {
        ErrorKind::Malformed | ErrorKind::Invalid => {
            *response.status_mut() = StatusCode::BAD_REQUEST;
            json!(error.detail)
        }
        ErrorKind::NotFound => json!(error.detail),
        ErrorKind::Unauthorized => coded(CODE_UNAUTHORIZED, &error.detail),
        ErrorKind::Forbidden => coded(CODE_FORBIDDEN, &error.detail),
        _ => coded(CODE_OTHER, &error.detail),
    };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    *response.body_mut() = body.to_string().into();
    response
}
