//! The commands for accounts.

use hyper::StatusCode;
use serde_json::json;

use althing_proto::sasl::Secret;

use super::arguments::{Arguments, address};
use super::{Answer, Context, NO, PAGE, Refusal, YES, coded, unfinished};
use crate::operations::sessions::EndSessions;
use crate::operations::users::{CheckPassword, DeleteUser, GetUser, ListAddresses, PutUser, UserAction};
use crate::operations::values::Password;
use crate::operations::{Error, ErrorKind, Scope};

/// The field `code` of the errors of `register`.
const CODE_EXISTS: u16 = 10_090;
const CODE_CANNOT_REGISTER: u16 = 10_001;

pub(super) async fn register(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, password] = arguments.texts(["user", "host", "password"])?;
    let create = async {
        let user = address(&user, &host)?;
        let password = Some(Password(Secret::new(password)));
        let only = Some(UserAction::Create);
        context.run(PutUser { user, password, only, ..PutUser::default() }).await
    };
    match create.await {
        Ok(change) if change.created => Ok(format!("User {user}@{host} successfully registered").into()),
        Ok(_) => {
            let message = format!("User {user}@{host} already registered");
            Err(Refusal::Exactly(StatusCode::CONFLICT, coded(CODE_EXISTS, &message)))
        }
        // Clients take the status 409 to mean that the user exists.
        Err(Error { kind: ErrorKind::Invalid | ErrorKind::Conflict, detail }) => {
            Err(Refusal::Exactly(StatusCode::INTERNAL_SERVER_ERROR, coded(CODE_CANNOT_REGISTER, &detail)))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn unregister(context: &Context, arguments: Arguments) -> Answer {
    match context.run(DeleteUser { user: arguments.user()? }).await?.waiting_for {
        Some(missing) => Err(unfinished(&missing)),
        None => Ok("".into()),
    }
}

pub(super) async fn registered_users(context: &Context, arguments: Arguments) -> Answer {
    let [host] = arguments.texts(["host"])?;
    let page =
        |after| ListAddresses { domain: Some(host.clone()), after, limit: PAGE, ..ListAddresses::default() };
    let mut names = context.list(page, |user| user.split('@').next().unwrap_or_default().to_owned()).await?;
    names.sort_unstable();
    Ok(names.into())
}

pub(super) async fn registered_vhosts(context: &Context, arguments: Arguments) -> Answer {
    let [] = arguments.texts([])?;
    context.caller.need(Scope::UsersRead)?;
    let config = context.operations.node.config();
    Ok(config.xmpp.domains.iter().filter(|domain| context.caller.has_domain(domain)).cloned().collect())
}

pub(super) async fn check_account(context: &Context, arguments: Arguments) -> Answer {
    let exists = async { context.run(GetUser { user: arguments.user()? }).await.map(|_| true) };
    yes_or_no(exists.await)
}

pub(super) async fn check_password(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, password] = arguments.texts(["user", "host", "password"])?;
    let is_valid = async {
        let user = address(&user, &host)?;
        let password = Password(Secret::new(password));
        context.run(CheckPassword { user, password }).await.map(|checked| checked.valid)
    };
    yes_or_no(is_valid.await)
}

/// An address that no account can have is a no.
fn yes_or_no(result: Result<bool, Error>) -> Answer {
    match result {
        Ok(true) => Ok(YES.into()),
        Ok(false) | Err(Error { kind: ErrorKind::NotFound | ErrorKind::Invalid, .. }) => Ok(NO.into()),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn change_password(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, password] = arguments.texts(["user", "host", "newpass"])?;
    let user = address(&user, &host)?;
    let password = Some(Password(Secret::new(password)));
    let keep_sessions = context.operations.node.config().compatibility.api_password_keeps_sessions;
    change(context, PutUser { user, password, keep_sessions, ..PutUser::default() }).await
}

pub(super) async fn ban_account(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, reason] = arguments.texts(["user", "host", "reason"])?;
    let user = address(&user, &host)?;
    // Disabling ends the sessions too, but tells them no reason.
    if !reason.is_empty() {
        context.run(EndSessions { user: user.clone(), resource: None, reason: Some(reason) }).await?;
    }
    change(context, PutUser { user, disabled: Some(true), ..PutUser::default() }).await
}

pub(super) async fn unban_account(context: &Context, arguments: Arguments) -> Answer {
    change(context, PutUser { user: arguments.user()?, disabled: Some(false), ..PutUser::default() }).await
}

/// Changes a user who must exist.
async fn change(context: &Context, change: PutUser) -> Answer {
    match context.run(PutUser { only: Some(UserAction::Change), ..change }).await {
        Ok(_) => Ok(YES.into()),
        Err(Error { kind: ErrorKind::NotFound, .. }) => {
            Err(Refusal::Exactly(StatusCode::NOT_FOUND, json!("unknown_user")))
        }
        Err(error) => Err(error.into()),
    }
}
