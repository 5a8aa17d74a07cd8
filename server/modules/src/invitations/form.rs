//! The form that creates an account or resets its password: its fields, and its result.
//!
//! Each form has a random id. The salt of the new password is derived from it, so every node recognizes a form that is sent again
//! after a double click or a lost response. Recognizing it by name and password would let the holder of a link guess passwords.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper::body::Incoming;
use ring::hmac;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use althing_base::metrics::Registration;
use althing_base::rules::passwords;
use althing_engine::auth::slowdown::Attempt;
use althing_engine::auth::{check_password, signing_key};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::filters::plugins::Decision;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::stream::PasswordVerdict;
use althing_storage::{GetAccount, InvitationRefusal};

use super::page::{Entered, MAX_NAME_CHARS, Notice};
use super::password_forms::shortened;
use super::registration::{Permit, Preauth, counted_as, find_permit, register};
use super::texts::Text;
use super::{InvitationError, Token, chat_login, reset};
use crate::register::new_address;

/// Maximum size of a submitted form in bytes. The longest name and password fit, with each byte encoded as three.
const MAX_FORM_BYTES: usize = 8 * 1024;

/// The id of a form has 128 bits, in hexadecimal.
const ID_CHARS: usize = 32;

/// How long a repeated form may wait because of failed logins.
const MAX_LOGIN_DELAY: Duration = Duration::from_secs(30);

/// The id for a form that is about to be shown.
pub(super) fn new_id(node: &NodeContext) -> Result<String, InvitationError> {
    let random = node.random().ok_or(InvitationError::Unavailable)?;
    Ok(format!("{:0ID_CHARS$x}", u128::from_be_bytes(random)))
}

/// The result of a form.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    Created(BareJid),
    AwaitsApproval(BareJid),
    PasswordSet(BareJid),
    /// The form is shown again, with what is wrong.
    Refused(Entered, Text),
    /// A plug-in has refused the registration, perhaps with a reason.
    Vetoed(Entered, Option<String>),
    /// The link takes no form.
    Failed(Notice),
}

impl Outcome {
    /// The account that can now log in with the form's password.
    pub(super) fn ready_account(&self) -> Option<&BareJid> {
        match self {
            Outcome::Created(user) | Outcome::PasswordSet(user) => Some(user),
            Outcome::AwaitsApproval(_) | Outcome::Refused(..) | Outcome::Vetoed(..) | Outcome::Failed(_) => {
                None
            }
        }
    }
}

/// A submitted form.
pub(super) struct Form {
    body: Bytes,
    pub(super) is_from_own_page: bool,
}

impl Form {
    /// `None` if the body is too large, or does not arrive in time.
    pub(super) async fn read(node: &NodeContext, request: Request<Incoming>) -> Option<Self> {
        let body_timeout = Duration::from_secs(node.config().limits.login_timeout_s);
        let is_from_own_page = chat_login::is_from_own_page(request.headers());
        let body = timeout(body_timeout, Limited::new(request.into_body(), MAX_FORM_BYTES).collect()).await;
        Some(Form { body: body.ok()?.ok()?.to_bytes(), is_from_own_page })
    }

    pub(super) fn field(&self, wanted: &str) -> String {
        let found = form_urlencoded::parse(&self.body).find(|(name, _)| name == wanted);
        found.map(|(_, value)| value.into_owned()).unwrap_or_default()
    }

    pub(super) fn is_remembered(&self) -> bool {
        !self.field("remember").is_empty()
    }

    /// Keyboards of phones add a space after a word, and some people type the whole address.
    fn user_name(&self, domain: &BareJid) -> String {
        let typed = self.field("username");
        let name = typed.trim();
        name.strip_suffix(&format!("@{domain}")).unwrap_or(name).to_owned()
    }

    /// The name as one line, without characters that XML forbids or that reverse the text around it.
    fn display_name(&self) -> Option<String> {
        let is_separator = |c: char| {
            let is_direction = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            c.is_control() || c.is_whitespace() || is_direction || matches!(c, '\u{fffe}' | '\u{ffff}')
        };
        let typed: String = self.field("name").chars().take(MAX_NAME_CHARS).collect();
        let words: Vec<&str> = typed.split(is_separator).filter(|word| !word.is_empty()).collect();
        (!words.is_empty()).then(|| words.join(" "))
    }

    /// The password, or what is wrong with it.
    fn password(&self) -> Result<Secret, Text> {
        let password = self.field("password");
        let repeated = self.field("repeated");
        // A mistyped password would use up the link. A program that sends the form need not repeat it.
        if !repeated.is_empty() && repeated != password {
            return Err(Text::PasswordsDiffer);
        }
        passwords::check_length(&password).or(Err(Text::PasswordTooShort))?;
        Ok(Secret::new(password))
    }

    fn entered(&self, user_name: &str) -> Entered {
        Entered {
            user_name: shortened(user_name),
            display_name: self.display_name(),
            is_remembered: self.is_remembered(),
        }
    }

    /// The salt with which this form sets the password of `user`. Salts are public, but without the server's key it neither
    /// reveals the id nor can be predicted. `None` for a form without an id, as a program sends it.
    fn salt(&self, node: &NodeContext, token: &Token, user: &BareJid) -> Option<[u8; 16]> {
        let id = self.field("form");
        if id.len() != ID_CHARS {
            return None;
        }
        let input = [&token.hash()[..], id.as_bytes(), user.as_str().as_bytes()].concat();
        hmac::sign(&signing_key(node, "password forms")?, &input).as_ref().first_chunk().copied()
    }

    /// Does what the form asks for. A form that has succeeded before succeeds again, and changes nothing.
    pub(super) async fn submit(
        &self,
        node: &Arc<NodeContext>,
        peer: IpAddr,
        token: &Token,
    ) -> Result<Outcome, InvitationError> {
        let result = Box::pin(self.use_link(node, peer, token)).await;
        // Only afterwards, because the first request may have been in progress until now.
        if matches!(result, Ok(Outcome::Refused(..) | Outcome::Vetoed(..)) | Err(InvitationError::Refused(_)))
            && let Some(earlier) = Box::pin(self.find_earlier_success(node, peer, token)).await?
        {
            return Ok(earlier);
        }
        result
    }

    async fn use_link(
        &self,
        node: &Arc<NodeContext>,
        peer: IpAddr,
        token: &Token,
    ) -> Result<Outcome, InvitationError> {
        let (permit, preauth) = find_permit(node, token).await?;
        if !permit.sets_password() {
            return Ok(Outcome::Failed(Notice::NoForm));
        }
        match permit {
            Permit::Invitation(invitation) => {
                self.create_account(node, peer, token, preauth, &invitation.domain).await
            }
            Permit::Reset(link) => self.reset_password(node, peer, token, preauth, link.user).await,
        }
    }

    async fn create_account(
        &self,
        node: &Arc<NodeContext>,
        peer: IpAddr,
        token: &Token,
        preauth: Preauth,
        domain: &BareJid,
    ) -> Result<Outcome, InvitationError> {
        let name = self.user_name(domain);
        let again = |problem| Outcome::Refused(self.entered(&name), problem);
        let (user, password) =
            match (new_address(&name, domain.domain()).or(Err(Text::BadName)), self.password()) {
                (Ok(user), Ok(password)) => (user, password),
                (Err(problem), _) | (_, Err(problem)) => {
                    node.metrics.registration(Registration::Refused);
                    return Ok(again(problem));
                }
            };

        let preauth = Preauth { salt: self.salt(node, token, &user), ..preauth };
        let registered = register(node, preauth, &user, password, self.display_name(), peer).await;
        node.metrics.registration(match &registered {
            Ok(Decision::Refuse(_)) => Registration::Refused,
            Ok(_) => Registration::Created,
            Err(error) => counted_as(error),
        });

        match registered {
            Ok(Decision::Allow) => Ok(Outcome::Created(user)),
            Ok(Decision::AllowDisabled) => Ok(Outcome::AwaitsApproval(user)),
            Ok(Decision::Refuse(error)) => {
                Ok(Outcome::Vetoed(self.entered(&name), error.text.as_deref().map(shortened)))
            }
            Err(InvitationError::Refused(InvitationRefusal::NameTaken)) => Ok(again(Text::NameTaken)),
            Err(InvitationError::Refused(InvitationRefusal::OtherName)) => Ok(again(Text::OtherName)),
            Err(InvitationError::Password(_)) => Ok(again(Text::BadPassword)),
            Err(error) => Err(error),
        }
    }

    async fn reset_password(
        &self,
        node: &Arc<NodeContext>,
        peer: IpAddr,
        token: &Token,
        preauth: Preauth,
        user: BareJid,
    ) -> Result<Outcome, InvitationError> {
        let again = |problem| Outcome::Refused(self.entered(""), problem);
        let password = match self.password() {
            Ok(password) => password,
            Err(problem) => return Ok(again(problem)),
        };

        let preauth = Preauth { salt: self.salt(node, token, &user), ..preauth };
        match reset::set_password(node, preauth, &user, password, peer).await {
            Ok(()) => Ok(Outcome::PasswordSet(user)),
            Err(InvitationError::Password(_)) => Ok(again(Text::BadPassword)),
            Err(error) => Err(error),
        }
    }

    /// The result that this very form has had before. The link may be used up, so the form itself says whose it is.
    async fn find_earlier_success(
        &self,
        node: &Arc<NodeContext>,
        peer: IpAddr,
        token: &Token,
    ) -> Result<Option<Outcome>, InvitationError> {
        let Some(user) = self.named_account() else { return Ok(None) };
        let Some(salt) = self.salt(node, token, &user) else { return Ok(None) };
        let account = node.storage.ask(GetAccount { user: user.clone() }).await?;
        if account.is_none_or(|account| account.credentials.sha256.salt != salt) {
            return Ok(None);
        }

        // The user may have edited the password between the two requests, and must not be told that the second one is set.
        let attempt = Attempt::new(node, &user, peer, MAX_LOGIN_DELAY);
        if !attempt.admit().await {
            return Ok(None);
        }
        let verdict = check_password(node, &user, Secret::new(self.field("password"))).await.verdict;
        if !attempt.release(verdict == PasswordVerdict::Wrong).await {
            return Ok(None);
        }

        let is_reset = !self.field("account").is_empty();
        Ok(match verdict {
            PasswordVerdict::Right if is_reset => Some(Outcome::PasswordSet(user.clone())),
            PasswordVerdict::Right => Some(Outcome::Created(user.clone())),
            PasswordVerdict::Barred(_) if !is_reset => Some(Outcome::AwaitsApproval(user.clone())),
            _ => None,
        })
    }

    /// A reset form has the hidden field `account`, and a registration form the hidden field `domain`.
    fn named_account(&self) -> Option<BareJid> {
        if let Ok(user) = BareJid::new(&self.field("account")) {
            return Some(user);
        }
        let domain = BareJid::new(&self.field("domain")).ok()?;
        new_address(&self.user_name(&domain), domain.domain()).ok()
    }
}
