//! What users can do with their own account after login: show the registration, change the password (XEP-0077 §3.3),
//! and remove the account (§3.2).

use std::sync::Arc;

use tokio::sync::oneshot;

use althing_cluster::boxed;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::sources::MANAGED_ELSEWHERE;
use althing_engine::auth::{CreateError, KeptSessions, PasswordChange, has_old_password, set_password};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Effects, Outcome, Packet, refusal};
use althing_engine::routing;
use althing_engine::session::handle::SessionHandle;
use althing_proto::form::{Form, FormKind};
use althing_proto::jid::{BareJid, NodePart};
use althing_proto::sasl::Secret;
use althing_proto::stanza::{IqType, Kind, StanzaCondition, StanzaError};
use althing_proto::xml::Element;
use althing_proto::{jid, ns};
use althing_storage::StorageError;

use super::removal::{remove, sessions_end};
use super::{Limiters, PASSWORD_RATE};
use crate::roster::storage_failed;

/// A request of type `set`.
#[derive(Debug, PartialEq, Eq)]
enum AccountRequest {
    /// Remove the account.
    Remove,
    /// Change the password.
    Password {
        /// The user name, as the client has sent it.
        username: String,
        /// The new password.
        password: Secret,
    },
}

/// Why a request of type `set` is a bad request. The user sees the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RequestError {
    #[error("the request must contain a query")]
    NoQuery,
    #[error("the form cannot be read")]
    InvalidForm,
    #[error("the form must be of type submit")]
    NotSubmitted,
    #[error("the form has an unsupported FORM_TYPE")]
    UnknownForm,
    #[error("<remove/> stands alone")]
    RemoveWithFields,
    #[error("username and password are required")]
    Incomplete,
}

/// Answers a request of the owner of `account`.
pub(super) fn process(packet: &Packet, account: &BareJid, node: &Arc<NodeContext>) -> Outcome {
    if !allows(node, account, Ability::ManageAccount) {
        // XEP-0175 §4: nothing in the account of an anonymous user is permanent.
        return Outcome::refuse(packet, StanzaCondition::NotAllowed);
    }

    let has_own_password = allows(node, account, Ability::OwnPassword);
    if packet.stanza.kind() != Kind::Iq(IqType::Set) {
        let can_change = has_own_password && node.config().registration.password_change;
        return Outcome::reply(packet.stanza.result(Some(registration(account, can_change))));
    }
    if !has_own_password {
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::NotAllowed, MANAGED_ELSEWHERE));
    }

    let settings = &node.config().registration;
    // §3.2, §3.3: refuse what the operator has disabled before checking the user name and the password.
    match packet.stanza.payload().map_or(Err(RequestError::NoQuery), wish) {
        Ok(AccountRequest::Remove) if settings.removal => cancel(packet, account, node),
        Ok(AccountRequest::Password { username, password }) if settings.password_change => {
            change(packet, account, &username, password, node)
        }
        Ok(_) => Outcome::refuse(packet, StanzaCondition::NotAllowed),
        Err(error) => {
            Outcome::refuse(packet, StanzaError::new(StanzaCondition::BadRequest, error.to_string()))
        }
    }
}

/// §3.1: answers that the account is registered, with its user name. There is a password field only if the user can change it.
fn registration(account: &BareJid, can_change: bool) -> Element {
    let name = account.node().map_or("", |node| node.as_str());
    let text = match can_change {
        true => "You are registered. A new password replaces the old one.",
        false => "You are registered. Your password cannot be changed here.",
    };
    Element::builder("query", ns::REGISTER)
        .append(Element::builder("instructions", ns::REGISTER).append(text))
        .append(Element::bare("registered", ns::REGISTER))
        .append(Element::builder("username", ns::REGISTER).append(name))
        .append_all(can_change.then(|| Element::bare("password", ns::REGISTER)))
        .build()
}

fn wish(query: &Element) -> Result<AccountRequest, RequestError> {
    let form = Form::find(query).map_err(|_| RequestError::InvalidForm)?;
    // §4: a form takes precedence over the plain fields.
    if let Some(form) = form {
        if form.kind != FormKind::Submit {
            return Err(RequestError::NotSubmitted);
        }
        let value = |var| form.value(var).unwrap_or_default().to_owned();
        return match form.form_type() {
            Some("jabber:iq:register:cancel") => Ok(AccountRequest::Remove),
            Some(ns::REGISTER | "jabber:iq:register:changepassword") => {
                complete(value("username"), value("password"))
            }
            _ => Err(RequestError::UnknownForm),
        };
    }
    if query.has_child("remove", ns::REGISTER) {
        if query.children().count() > 1 {
            return Err(RequestError::RemoveWithFields);
        }
        return Ok(AccountRequest::Remove);
    }
    let field = |name| query.get_child(name, ns::REGISTER).map(Element::text).unwrap_or_default();
    complete(field("username"), field("password"))
}

/// §3.3: a password change needs both fields.
fn complete(username: String, password: String) -> Result<AccountRequest, RequestError> {
    if username.is_empty() || password.is_empty() {
        return Err(RequestError::Incomplete);
    }
    Ok(AccountRequest::Password { username, password: Secret::new(password) })
}

/// §3.3: changes the password, and ends the user's other sessions. The keys for all SASL mechanisms are computed again.
fn change(
    packet: &Packet,
    account: &BareJid,
    username: &str,
    password: Secret,
    node: &Arc<NodeContext>,
) -> Outcome {
    if !names(username, account) {
        // §3.1.1: a user who has logged in cannot register a second account.
        let text = "log out to register another account";
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::NotAcceptable, text));
    }
    if !node.state::<Limiters>().passwords.admit(account, PASSWORD_RATE) {
        let text = "too many password changes: try again later";
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::ResourceConstraint, text));
    }

    let node = Arc::clone(node);
    let account = account.clone();
    let packet = packet.clone();
    let session = sending_session(&node, &packet);
    Outcome::background(async move {
        if let Some(refused) = refuse_old_password(&node, session, &packet).await {
            return refused;
        }

        let by = packet.stanza.from().and_then(|from| from.try_as_full().ok());
        let kept = by.map_or(KeptSessions::None, KeptSessions::Own);
        match set_password(&node, &account, password, kept).await {
            Ok(PasswordChange::Unchanged) => vec![Effect::Route(packet.stanza.result(None))],
            Ok(PasswordChange::Changed(_)) => {
                tracing::info!(jid = %account, "password changed in band");
                vec![Effect::Route(packet.stanza.result(None))]
            }
            Ok(PasswordChange::NoAccount) => refusal(&packet, StanzaCondition::RegistrationRequired),
            Err(error @ CreateError::Password(_)) => {
                refusal(&packet, StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()))
            }
            Err(CreateError::Storage(error)) => storage_failed(&packet, &error),
            Err(_) => refusal(&packet, StanzaCondition::InternalServerError),
        }
    })
}

fn sending_session(node: &NodeContext, packet: &Packet) -> Option<Arc<SessionHandle>> {
    node.sessions.get(node.routes.locate(packet.stanza.from()?.try_as_full().ok()?)?.index)
}

/// Rejects the request of a session that has outlived its password, or has ended.
async fn refuse_old_password(
    node: &NodeContext,
    session: Option<Arc<SessionHandle>>,
    packet: &Packet,
) -> Option<Effects> {
    let Some(session) = session else { return Some(refusal(packet, StanzaCondition::NotAuthorized)) };
    let text = "the password has changed since you logged in: log in again";
    match has_old_password(node, &session).await {
        Ok(is_old) => is_old.then(|| refusal(packet, StanzaError::new(StanzaCondition::NotAuthorized, text))),
        Err(error) => Some(storage_failed(packet, &error)),
    }
}

/// Whether `username` is the local part of `account`, or its whole address.
fn names(username: &str, account: &BareJid) -> bool {
    let local = NodePart::new(username).is_ok_and(|local| account.node() == Some(&*local));
    local || jid::parse(username).is_ok_and(|jid| jid == *account)
}

/// §3.2: removes the account. The removal continues if the client disconnects.
fn cancel(packet: &Packet, account: &BareJid, node: &Arc<NodeContext>) -> Outcome {
    let node = Arc::clone(node);
    let account = account.clone();
    let packet = packet.clone();
    let (sender, removed) = oneshot::channel();
    let session = sending_session(&node, &packet);

    Outcome::later(async move {
        if let Some(refused) = refuse_old_password(&node, session, &packet).await {
            return refused;
        }

        let user = account.clone();
        boxed::spawn(async move {
            let removed = remove(&node, &account).await;
            if matches!(removed, Ok(true)) {
                tracing::info!(jid = %account, "account removed in band");
            }
            if let Err(Ok(true)) = sender.send(removed) {
                routing::drive(&node, vec![sessions_end(&account)]).await;
            }
        });

        match removed.await.unwrap_or(Err(StorageError::Closed)) {
            // The client gets the answer before its stream ends.
            Ok(true) => vec![Effect::Route(packet.stanza.result(None)), sessions_end(&user)],
            Ok(false) => refusal(&packet, StanzaCondition::RegistrationRequired),
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

#[cfg(test)]
mod tests {
    use althing_engine::core::pipeline::Pass;
    use althing_proto::stanza::Stanza;

    use super::*;

    fn asked(xml: &str) -> Result<AccountRequest, RequestError> {
        wish(&format!("<query xmlns='jabber:iq:register'>{xml}</query>").parse().unwrap())
    }

    fn password(username: &str) -> Result<AccountRequest, RequestError> {
        Ok(AccountRequest::Password { username: username.to_owned(), password: Secret::new("new") })
    }

    #[test]
    fn a_wish_is_whole_or_it_is_none() {
        assert_eq!(asked("<remove/>"), Ok(AccountRequest::Remove));
        assert_eq!(asked("<username>bill</username><password>new</password>"), password("bill"));
        for part in [
            "",
            "<remove/><username>bill</username>",
            "<username>bill</username>",
            "<password>new</password>",
        ] {
            assert!(asked(part).is_err(), "{part}");
        }
        assert!(asked("<username>bill</username><password/>").is_err());
    }

    #[actix_rt::test]
    async fn what_the_operator_does_not_want_nobody_may() {
        let node = crate::testing::context();
        node.configure(|config| config.registration.password_change = false);
        node.configure(|config| config.registration.removal = false);
        let node = Arc::new(node);
        let account = BareJid::new("bill@localhost").unwrap();
        for query in ["<remove/>", "<username>bill</username><password>new</password>"] {
            let xml = format!(
                "<iq xmlns='jabber:client' type='set' id='r' from='bill@localhost/x'>\
                 <query xmlns='jabber:iq:register'>{query}</query></iq>"
            );
            let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
            let packet = Packet::new(stanza, Pass::Account(account.clone()));
            match process(&packet, &account, &node) {
                Outcome::Done(effects) => match &effects[..] {
                    [Effect::Route(answer)] => {
                        assert_eq!(answer.error_condition(), Some(StanzaCondition::NotAllowed), "{query}");
                    }
                    other => panic!("{other:?}"),
                },
                _ => panic!("{query} is taken up"),
            }
        }
    }

    #[test]
    fn a_form_comes_before_the_fields() {
        let form = |kind: &str, fields: &str| {
            let form_type = format!("<field var='FORM_TYPE'><value>jabber:iq:register{kind}</value></field>");
            asked(&format!("<x xmlns='jabber:x:data' type='submit'>{form_type}{fields}</x>"))
        };
        let fields = "<field var='username'><value>bill@a</value></field><field var='password'><value>new</value></field>";
        assert_eq!(form(":changepassword", fields), password("bill@a"));
        assert_eq!(form("", fields), password("bill@a"));
        assert_eq!(form(":cancel", fields), Ok(AccountRequest::Remove));
        assert!(form(":other", fields).is_err() && form("", "").is_err());
    }

    #[test]
    fn a_name_is_the_local_part_or_the_address() {
        let account = BareJid::new("bill@a").unwrap();
        assert!(names("bill", &account) && names("Bill", &account) && names("bill@a", &account));
        assert!(!names("bob", &account) && !names("bill@b", &account) && !names("", &account));
    }
}
