//! The elements of FAST (XEP-0484): a client gets a token with its first login, and uses it in place of the password.

use minidom::Element;

use super::action::{Action, Output};
use super::features::may_log_in;
use super::inline::{FastRequest, TokenAttempt, TokenGrant};
use super::machine::StreamMachine;
use super::state::State;
use crate::ns;
use crate::sasl::token::{self, IssuedToken, TokenMechanism};
use crate::sasl::{SaslCondition, SaslFailure};
use crate::xml::build::BuilderExt as _;
use crate::xml::name;
use crate::xml::tags::Tags;

impl FastRequest {
    /// Reads the children of `<authenticate/>`. A request for a mechanism that is not `offered` gets no token.
    pub(super) fn read(authenticate: &Element, offered: &[TokenMechanism]) -> Result<Self, SaslFailure> {
        let malformed = |text| SaslFailure::new(SaslCondition::MalformedRequest, text);
        let fast = authenticate.get_child("fast", ns::FAST);
        let count = fast.and_then(|fast| fast.attr("count")).map(|count| count.trim().parse::<u32>());
        let invalidate = match fast.and_then(|fast| fast.attr("invalidate")).map(str::trim) {
            None | Some("false" | "0") => false,
            Some("true" | "1") => true,
            Some(_) => return Err(malformed("invalidate is neither true nor false")),
        };
        let request = authenticate
            .get_child("request-token", ns::FAST)
            .and_then(|request| TokenMechanism::from_name(request.attr("mechanism")?))
            .filter(|mechanism| offered.contains(mechanism));
        let count = count.transpose().map_err(|_| malformed("count is not a number of 32 bits"))?;
        Ok(FastRequest { count, invalidate, request })
    }
}

/// Writes the inline feature of SASL2 (§3.1), if there are mechanisms.
pub(super) fn write_feature(tags: &mut Tags<'_>, mechanisms: &[TokenMechanism]) {
    if mechanisms.is_empty() {
        return;
    }
    tags.parent("fast", ns::FAST, |tags| {
        for mechanism in mechanisms {
            tags.text("mechanism", ns::FAST, mechanism.name());
        }
    });
}

impl StreamMachine {
    /// The mechanisms for tokens that this stream offers.
    pub(super) fn token_mechanisms(&self) -> Vec<TokenMechanism> {
        let has_tokens =
            self.domain.as_ref().is_some_and(|domain| self.config.token_domains.contains(domain));
        if !has_tokens || !may_log_in(&self.config, self.tls.as_ref()) {
            return Vec::new();
        }
        // Operators remove the -PLUS mechanisms if a proxy ends the client's TLS. No channel binding works there.
        let can_bind = self.config.mechanisms.iter().any(|mechanism| mechanism.is_plus());
        TokenMechanism::available(if can_bind { self.tls.as_ref() } else { None }).collect()
    }

    /// Handles the only message of a client that logs in with a token (§3.4).
    pub(super) fn token_message(
        &mut self,
        mechanism: TokenMechanism,
        message: &[u8],
        out: &mut Output<'_>,
    ) -> Result<(), SaslFailure> {
        let message = token::parse(mechanism, self.tls.as_ref(), message)?;
        let user = self.account(&message.username, None)?;
        let sasl2 = self.sasl2.as_ref().ok_or(SaslCondition::InvalidMechanism)?;
        let Some(agent) = sasl2.agent.clone() else {
            // With this condition, clients fall back to the password.
            return Err(SaslFailure::new(
                SaslCondition::NotAuthorized,
                "a token needs <user-agent/> with an id",
            ));
        };
        let previd = sasl2.previd().map(str::to_owned);
        let attempt =
            TokenAttempt { user: user.clone(), agent, proof: message.proof, fast: sasl2.fast, previd };
        out.push(Action::CheckToken(Box::new(attempt)));
        self.state = State::Token { user };
        Ok(())
    }

    pub(super) fn token_checked(&mut self, verdict: Result<TokenGrant, SaslCondition>, out: &mut Output<'_>) {
        let user = match std::mem::replace(&mut self.state, State::Login) {
            State::Token { user } => user,
            other => return self.state = other,
        };
        match verdict {
            Ok(TokenGrant { responder, token }) => {
                self.add_token(token);
                self.logged_in(user, Some(responder.as_slice()), out);
            }
            Err(condition) => self.login_failed(&condition.into(), out),
        }
    }

    pub(super) fn token_issued(&mut self, token: Option<IssuedToken>, out: &mut Output<'_>) {
        let State::IssuingToken { user } = &self.state else { return };
        let user = user.clone();
        self.add_token(token);
        self.resume_inline(user, out);
    }

    /// Adds `<token/>` to the results of the login (§3.3).
    fn add_token(&mut self, token: Option<IssuedToken>) {
        if let Some(IssuedToken { token, expiry }) = token {
            let element = Element::builder("token", ns::FAST)
                .set(name!("expiry"), expiry.to_xep0082())
                .set(name!("token"), token.expose());
            self.add_result(element.build());
        }
    }
}
