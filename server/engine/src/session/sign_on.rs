//! The single sign-on state that sessions check: whether passwords have ended, and whether an account is suspended.

use althing_base::config::Config;
use althing_proto::jid::BareJid;
use althing_proto::stream::error::StreamError;
use althing_storage::{GetSignOn, SignOn, StorageError};

use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::session::ending;

/// Whether `user` can have a binding, because its domain has a provider.
pub fn applies_to(node: &NodeContext, user: &BareJid) -> bool {
    allows(node, user, Ability::ProviderCredentials)
}

/// Whether ordinary passwords, and the device tokens obtained with them, have ended for `user`.
pub fn refuses_passwords(node: &NodeContext, user: &BareJid) -> bool {
    node.config().oidc_of(user).is_some_and(|source| source.refuses_passwords(node.now()))
}

/// The state of `user`, if the account is bound to a person.
pub async fn state_of(node: &NodeContext, user: &BareJid) -> Result<Option<Box<SignOn>>, StorageError> {
    if !applies_to(node, user) {
        return Ok(None);
    }
    Box::pin(node.storage.ask(GetSignOn { user: user.clone() })).await
}

/// Tells a user where to log in at the provider.
pub fn login_advice(config: &Config, user: &BareJid) -> String {
    match config.invitation_url(user.domain().as_str()) {
        Some(url) => format!("log in with single sign-on at {url}/account"),
        None => "log in with single sign-on on your account page".to_owned(),
    }
}

pub(crate) fn suspension_text(node: &NodeContext, user: &BareJid) -> String {
    format!("your access is suspended: {}", login_advice(&node.config(), user))
}

/// The error for the streams of `user`, if the account is suspended. Apps retry after a stream error, and keep their credentials.
/// After a SASL failure they would give up.
pub async fn suspension(node: &NodeContext, user: &BareJid) -> Result<Option<StreamError>, StorageError> {
    let suspension = state_of(node, user).await?.and_then(|state| state.binding.suspension);
    Ok(suspension.map(|_| ending::with_reason(suspension_text(node, user))))
}
