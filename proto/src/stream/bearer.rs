//! Logins by OAUTHBEARER (RFC 7628). The token is checked like the password of the account that it names.

use super::action::{Action, Output};
use super::config::BearerLogin;
use super::machine::StreamMachine;
use super::state::State;
use crate::sasl::{SaslCondition, SaslFailure, oauth};

impl StreamMachine {
    /// The settings for tokens, if the domain of the stream takes them.
    pub(super) fn bearer_login(&self) -> Option<&BearerLogin> {
        self.config.source_of(self.domain.as_ref())?.bearer.as_ref()
    }

    /// Handles the initial response (§3.1).
    pub(super) fn bearer_message(&mut self, message: &[u8], out: &mut Output<'_>) -> Result<(), SaslFailure> {
        let message = oauth::parse(message)?;
        let claimed = message.token.as_ref().zip(self.bearer_login()).and_then(|(token, login)| {
            oauth::claimed_name(&oauth::unverified_claims(token.expose())?, &login.user_claim)
        });
        let (Some(token), Some(claimed)) = (message.token, claimed) else {
            self.refuse_bearer(SaslCondition::NotAuthorized, out);
            return Ok(());
        };
        // The claim only selects the account. The check of the token compares all of it with this account.
        let name = claimed.split_once('@').map_or(claimed.as_str(), |(name, _)| name);
        // Some clients send their user name in place of a JID.
        let authzid = message.authzid.map(|authzid| match &self.domain {
            Some(domain) if !authzid.contains('@') => format!("{authzid}@{}", domain.as_str()),
            _ => authzid,
        });
        let user = self.account(name, authzid.as_deref())?;
        out.push(Action::CheckPassword { user: user.clone(), password: token });
        self.state = State::Password { user };
        Ok(())
    }

    /// Sends the error as a challenge. The failure follows the client's answer (§3.2.2, §3.2.3).
    pub(super) fn refuse_bearer(&mut self, condition: SaslCondition, out: &mut Output<'_>) {
        let error = oauth::error_challenge(self.bearer_login().and_then(|login| login.discovery.as_deref()));
        self.send_challenge(&error, out);
        self.state = State::BearerRefused(condition);
    }
}
