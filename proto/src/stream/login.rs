//! Logins by SASL (RFC 6120 §6). SASL2 (XEP-0388) has the same exchange, and `sasl2` has its beginning and its end.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minidom::Element;

use super::action::{Action, Output};
use super::error::{StreamCondition, StreamError};
use super::input::{AccountRestriction, CredentialsReply, PasswordVerdict};
use super::machine::StreamMachine;
use super::negotiate::premature;
use super::state::State;
use super::{features, sasl2};
use crate::jid::{BareJid, NodePart};
use crate::ns;
use crate::sasl::server::{ScramChallenge, ScramStart};
use crate::sasl::{
    Credentials, DeviceId, Hash, Mechanism, SaslCondition, SaslFailure, anonymous, decoy, plain,
};
use crate::xml::build::ElementExt as _;

/// Number of random octets in the server's nonce.
const NONCE_BYTES: usize = 18;

impl StreamMachine {
    /// Sends the features before the login. While some accounts lack keys, the mechanisms depend on the account that the client
    /// names (§4.7.1): clients give up if their first choice fails, and some refuse a weaker mechanism than at their last login.
    pub(super) fn offer_login(&mut self, from: Option<BareJid>, out: &mut Output<'_>) {
        self.from = from.clone().filter(|from| from.node().is_some());
        let domain = self.domain.as_ref();
        let missing = self.config.missing_keys.iter().filter(|(of, _)| Some(of) == domain);
        self.withheld = missing.map(|(_, hash)| *hash).collect();
        let is_account = |user: &BareJid| {
            user.node().is_some() && domain.is_some_and(|domain| user.domain().as_str() == domain.as_str())
        };
        let depends = !self.withheld.is_empty() && features::may_log_in(&self.config, self.tls.as_ref());
        match from.filter(|user| depends && is_account(user)) {
            Some(user) => {
                out.push(Action::FetchCredentials { user });
                self.state = State::Offer;
            }
            None => self.send_login_features(out),
        }
    }

    fn send_login_features(&self, out: &mut Output<'_>) {
        out.send_serialized(&features::before_login(
            &self.config,
            self.tls.as_ref(),
            self.domain.as_ref(),
            self.registration_offer(),
            &self.offered(),
            &self.token_mechanisms(),
            out.framing(),
        ));
    }

    /// Processes an element of SASL or SASL2.
    pub(super) fn sasl(&mut self, element: &Element, out: &mut Output<'_>) {
        let is_sasl2 = element.is_ns(ns::SASL2);
        if let State::Login = self.state {
            self.sasl2 = is_sasl2.then(Box::default);
        } else if is_sasl2 != self.sasl2.is_some() {
            // XEP-0388 §2.4: during an exchange, other elements end the stream.
            return self.fail(premature(element), out);
        }

        let response = || if is_sasl2 { sasl2::data(element) } else { decode_response(element) };
        // A failed step ends the exchange (§6.4.5), and the client can begin another one.
        let state = std::mem::replace(&mut self.state, State::Login);
        let result = match (element.name(), state) {
            ("auth", State::Login) if !is_sasl2 => self.auth(element, out),
            ("authenticate", State::Login) if is_sasl2 => self.authenticate(element, out),
            ("response", State::SaslFirst { mechanism }) => {
                response().and_then(|message| self.first_message(mechanism, &message, out))
            }
            ("response", State::ScramProof { challenge, user, known, bar }) => response().map(|message| {
                let checked = self.check_proof(*challenge, &message);
                self.hold_result(user, known, bar, checked, out);
            }),
            ("response", State::BearerRefused(condition)) => Err(condition.into()),
            ("abort", _) => Err(SaslCondition::Aborted.into()),
            ("auth", _) if !is_sasl2 => Err(malformed("a login is already in progress")),
            ("response", _) => Err(malformed("no challenge was sent")),
            _ => return self.fail(premature(element), out),
        };
        if let Err(failure) = result {
            self.login_failed(&failure, out);
        }
    }

    fn auth(&mut self, element: &Element, out: &mut Output<'_>) -> Result<(), SaslFailure> {
        let mechanism = self.select_mechanism(element.attr("mechanism").and_then(Mechanism::from_name))?;
        self.begin_exchange(mechanism, decode(&element.text())?.as_deref(), out)
    }

    /// Records the mechanism that the client has named, and checks that it is offered.
    pub(super) fn select_mechanism(&mut self, named: Option<Mechanism>) -> Result<Mechanism, SaslFailure> {
        self.mechanism = named;
        let mechanism = named.ok_or(SaslCondition::InvalidMechanism)?;
        let is_offered = match mechanism {
            Mechanism::Token(mechanism) => self.token_mechanisms().contains(&mechanism),
            _ => self.offered().contains(&mechanism),
        };
        if is_offered {
            Ok(mechanism)
        } else if features::may_log_in(&self.config, self.tls.as_ref()) {
            Err(SaslCondition::InvalidMechanism.into())
        } else {
            Err(SaslCondition::EncryptionRequired.into())
        }
    }

    /// Begins the exchange of a mechanism, with the client's initial response if it has sent one.
    pub(super) fn begin_exchange(
        &mut self,
        mechanism: Mechanism,
        message: Option<&[u8]>,
        out: &mut Output<'_>,
    ) -> Result<(), SaslFailure> {
        match message {
            Some(message) => self.first_message(mechanism, message, out),
            // XEP-0175 §3: the client can omit its message.
            None if mechanism == Mechanism::Anonymous => self.first_message(mechanism, &[], out),
            // In all other mechanisms, the client sends the first message. Request it with an empty challenge (RFC 4422 §5, 6a).
            None => {
                self.send_challenge(&[], out);
                self.state = State::SaslFirst { mechanism };
                Ok(())
            }
        }
    }

    pub(super) fn send_challenge(&self, data: &[u8], out: &mut Output<'_>) {
        let profile = if self.sasl2.is_some() { ns::SASL2 } else { ns::SASL };
        out.send(&data_element("challenge", profile, data));
    }

    fn first_message(
        &mut self,
        mechanism: Mechanism,
        message: &[u8],
        out: &mut Output<'_>,
    ) -> Result<(), SaslFailure> {
        if mechanism == Mechanism::Anonymous {
            // RFC 4505 §2: the trace information from the client has no effect and is not stored.
            let name = anonymous::name(&mut self.entropy);
            let user = self.account(&name, None)?;
            out.push(Action::AdmitAnonymous { user: user.clone() });
            self.state = State::Password { user };
            return Ok(());
        }

        if let Mechanism::Token(mechanism) = mechanism {
            return self.token_message(mechanism, message, out);
        }
        if mechanism == Mechanism::OAuthBearer {
            return self.bearer_message(message, out);
        }

        if mechanism == Mechanism::Plain {
            let max_bytes = match self.bearer_login() {
                Some(_) => crate::sasl::oauth::MAX_TOKEN_BYTES,
                None => crate::sasl::keys::MAX_PASSWORD_BYTES,
            };
            let plain = plain::parse(message, max_bytes)?;
            let user = self.account(&plain.username, plain.authzid.as_deref())?;
            out.push(Action::CheckPassword { user: user.clone(), password: plain.password });
            self.state = State::Password { user };
            return Ok(());
        }

        let tls = self.tls.as_ref();
        let offered = self.offered();
        let plus_offered = offered.iter().any(|offered| offered.is_plus());
        let nonce = self.entropy.token(NONCE_BYTES);
        let mut start = ScramStart::read(mechanism, plus_offered, tls, &nonce, message)?;
        // Some clients without SASL2 refuse a challenge with an attribute that they do not know.
        if self.sasl2.is_some() || self.config.sasl1_downgrade_protection {
            start.protect_offer(&offered, &features::bindings(tls, &offered));
        }

        let user = self.account(start.username(), start.authzid())?;
        out.push(Action::FetchCredentials { user: user.clone() });
        self.state = State::ScramKeys { start: Box::new(start), user };
        Ok(())
    }

    fn offered(&self) -> Vec<Mechanism> {
        features::mechanisms(&self.config, self.tls.as_ref(), self.domain.as_ref(), &self.withheld)
    }

    /// The account with this simple user name. `authzid` must be the same account, because clients can only act as
    /// themselves (§6.3.8).
    pub(super) fn account(&self, username: &str, authzid: Option<&str>) -> Result<BareJid, SaslFailure> {
        let domain = self.domain.as_ref().ok_or(SaslCondition::TemporaryAuthFailure)?;
        let node = NodePart::new(username).map_err(|_| SaslCondition::NotAuthorized)?;
        let user = BareJid::from_parts(Some(&node), domain);
        // XEP-0388 §2.3. The name of an anonymous user is new, so its client cannot know it.
        let must_match = self.sasl2.is_some() && self.mechanism != Some(Mechanism::Anonymous);
        if must_match && self.from.as_ref().is_some_and(|from| *from != user) {
            let text = "the from of the stream header names another account";
            return Err(SaslFailure::new(SaslCondition::InvalidAuthzid, text));
        }
        match authzid.map(BareJid::new) {
            None => Ok(user),
            Some(Ok(authzid)) if authzid == user => Ok(user),
            Some(_) => Err(SaslCondition::InvalidAuthzid.into()),
        }
    }

    pub(super) fn credentials(&mut self, reply: CredentialsReply, out: &mut Output<'_>) {
        let (start, user) = match std::mem::replace(&mut self.state, State::Login) {
            State::ScramKeys { start, user } => (start, user),
            // Without the account's keys, the offer could be weaker than at the last login.
            State::Offer if matches!(reply, CredentialsReply::Unavailable) => {
                return self.fail(outage(), out);
            }
            State::Offer => {
                if let CredentialsReply::Found { credentials, .. } = reply
                    && !credentials.is_empty()
                {
                    self.withheld = Hash::ALL.into_iter().filter(|hash| !credentials.has(*hash)).collect();
                }
                return self.send_login_features(out);
            }
            other => return self.state = other,
        };

        let (credentials, known, bar) = match reply {
            CredentialsReply::Found { credentials, bar } if credentials.has(start.hash()) => {
                (credentials, true, bar)
            }
            CredentialsReply::Found { .. } | CredentialsReply::Unknown => {
                let fake = decoy(&self.config.decoy_secret, user.as_str(), self.config.scram_iterations);
                (Box::new(fake), false, None)
            }
            CredentialsReply::Unavailable => {
                return self.login_failed(&SaslCondition::TemporaryAuthFailure.into(), out);
            }
        };

        let keys = credentials.keys(start.hash());
        let (challenge, message) = start.challenge(keys);
        self.send_challenge(&message, out);
        self.state = State::ScramProof { challenge: Box::new(challenge), user, known, bar };
    }

    pub(super) fn password_checked(&mut self, verdict: PasswordVerdict, out: &mut Output<'_>) {
        let user = match std::mem::replace(&mut self.state, State::Login) {
            State::Password { user } => user,
            other => return self.state = other,
        };
        let condition = match verdict {
            PasswordVerdict::Right => return self.logged_in(user, None, out),
            PasswordVerdict::Wrong => SaslCondition::NotAuthorized,
            PasswordVerdict::Barred(bar) => bar.condition(),
            PasswordVerdict::Unavailable => SaslCondition::TemporaryAuthFailure,
        };
        let needs_new_token =
            matches!(condition, SaslCondition::NotAuthorized | SaslCondition::CredentialsExpired);
        if needs_new_token && self.mechanism == Some(Mechanism::OAuthBearer) {
            return self.refuse_bearer(condition, out);
        }
        self.login_failed(&condition.into(), out);
    }

    /// Sets the device passwords that the next SCRAM proof may match, beside the credentials in the next reply. All have the same salts.
    pub fn accept_device_passwords(&mut self, keys: Vec<(DeviceId, Credentials)>) {
        self.device_keys = keys;
    }

    /// The device password that has matched the last SCRAM proof.
    pub fn proven_device(&self) -> Option<DeviceId> {
        self.proven_device
    }

    /// Whether the login succeeds once its SCRAM proof is released.
    pub fn is_proof_accepted(&self) -> bool {
        matches!(self.state, State::ScramResult { result: Ok(_), .. })
    }

    fn check_proof(&mut self, challenge: ScramChallenge, message: &[u8]) -> Result<Vec<u8>, SaslFailure> {
        self.proven_device = None;
        for (device, keys) in std::mem::take(&mut self.device_keys) {
            if let Ok(server_final) = challenge.finish_with(&keys, message) {
                self.proven_device = Some(device);
                return Ok(server_final);
            }
        }
        challenge.finish(message)
    }

    /// Keeps the result of a proof until the connection releases it. No proof can match fake keys. `known` is checked
    /// nevertheless, in case of an error in the generation of fake keys.
    fn hold_result(
        &mut self,
        user: BareJid,
        known: bool,
        bar: Option<AccountRestriction>,
        checked: Result<Vec<u8>, SaslFailure>,
        out: &mut Output<'_>,
    ) {
        let result = checked.and_then(|server_final| match bar {
            Some(bar) => Err(bar.condition().into()),
            None if !known => Err(SaslCondition::NotAuthorized.into()),
            None => Ok(server_final),
        });
        let is_wrong = matches!(&result, Err(failure) if failure.condition == SaslCondition::NotAuthorized);
        out.push(Action::ProofChecked { user: user.clone(), is_wrong });
        self.state = State::ScramResult { user, result };
    }

    pub(super) fn release_proof(&mut self, out: &mut Output<'_>) {
        match std::mem::replace(&mut self.state, State::Login) {
            State::ScramResult { user, result: Ok(data) } => self.logged_in(user, Some(&data), out),
            State::ScramResult { result: Err(failure), .. } => self.login_failed(&failure, out),
            other => self.state = other,
        }
    }

    /// Ends the stream in the same way for right and wrong passwords.
    pub(super) fn refuse_throttled(&mut self, out: &mut Output<'_>) {
        if matches!(self.state, State::ScramResult { .. } | State::Password { .. }) {
            self.state = State::Login;
            let text = "too many wrong passwords: try again later";
            self.defer_login(StreamError::new(StreamCondition::PolicyViolation, text), out);
        }
    }

    /// Ends a login that can succeed later. §6.5.11 has `temporary-auth-failure` for this, but clients take each `<failure/>`
    /// as final: Monal disables the account, and others discard their token (XEP-0484 §4.1). After a stream error they try again.
    fn defer_login(&mut self, error: StreamError, out: &mut Output<'_>) {
        let failure = Some(SaslCondition::TemporaryAuthFailure);
        out.push(Action::LoginEnded { mechanism: self.mechanism.take(), failure });
        self.fail(error, out);
    }

    /// Ends a successful exchange. `data` is the last message of the mechanism, if it has one.
    pub(super) fn logged_in(&mut self, user: BareJid, data: Option<&[u8]>, out: &mut Output<'_>) {
        let mechanism = self.mechanism.take();
        self.from = None;
        if self.sasl2.is_some() {
            out.push(Action::LoginEnded { mechanism, failure: None });
            return self.authenticated(user, mechanism, data, out);
        }
        out.send(&data_element("success", ns::SASL, data.unwrap_or_default()));
        out.push(Action::LoginEnded { mechanism, failure: None });
        self.restart(Some(user));
    }

    /// Reports the failure to the client, and closes the stream after too many of them (§6.4.5).
    pub(super) fn login_failed(&mut self, failure: &SaslFailure, out: &mut Output<'_>) {
        if failure.condition == SaslCondition::TemporaryAuthFailure {
            return self.defer_login(outage(), out);
        }
        out.send(&self.sasl2.take().map_or_else(|| failure.to_element(), |_| sasl2::failure(failure)));
        let failure = Some(failure.condition);
        out.push(Action::LoginEnded { mechanism: self.mechanism.take(), failure });
        self.auth_failures += 1;
        if self.auth_failures >= self.config.max_auth_failures {
            let text = "too many failed logins";
            self.fail(StreamError::new(StreamCondition::PolicyViolation, text), out);
        }
    }
}

/// The error for a login while the store or a source of accounts does not answer (§4.9.3.8).
fn outage() -> StreamError {
    StreamError::new(StreamCondition::InternalServerError, "logins cannot be checked now: try again later")
}

fn malformed(text: &'static str) -> SaslFailure {
    SaslFailure::new(SaslCondition::MalformedRequest, text)
}

/// Decodes the data of an element (§6.4.2). There is no data, or valid base64. A single `=` means data of length zero.
pub(super) fn decode(text: &str) -> Result<Option<Vec<u8>>, SaslFailure> {
    match text {
        "" => Ok(None),
        "=" => Ok(Some(Vec::new())),
        _ => STANDARD.decode(text).map(Some).map_err(|_| SaslCondition::IncorrectEncoding.into()),
    }
}

fn decode_response(element: &Element) -> Result<Vec<u8>, SaslFailure> {
    decode(&element.text()).map(Option::unwrap_or_default)
}

fn data_element(name: &str, profile: &str, data: &[u8]) -> Element {
    Element::builder(name, profile).append_all((!data.is_empty()).then(|| STANDARD.encode(data))).build()
}
