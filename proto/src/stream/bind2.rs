//! Bind 2 (XEP-0386): binds a resource and enables features of the session as a part of a login by SASL2.
//!
//! A device gets the same resource at every login, so its new session replaces the old one. A client without a user agent id gets a
//! random suffix, because all installations of a client share one tag.
//!
//! XEP-0386 says to discard the offline messages of such a session. The server delivers them anyway, because some messages are not
//! archived, and some clients never query the archive. Clients can deduplicate them by stanza id (XEP-0359).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use minidom::Element;
use ring::digest;

use super::action::{Action, Output};
use super::error::{StreamCondition, StreamError};
use super::features;
use super::inline::{Enable, InlineBinding, SessionFeatures};
use super::input::BindError;
use super::machine::StreamMachine;
use super::management::{self, Request};
use super::state::State;
use crate::jid::{BareJid, ResourcePart};
use crate::ns;
use crate::sasl::user_agent::UserAgent;
use crate::stanza::StanzaCondition;
use crate::xml::tags::Tags;

/// Number of octets in the part of a resource that the server generates.
const IDENTIFIER_BYTES: usize = 9;

/// The content of `<bind/>`.
pub(super) struct BindRequest {
    /// May be empty.
    tag: String,
    features: SessionFeatures,
    /// Whether there is an `<enable/>` of XEP-0198 that violates its schema.
    has_bad_enable: bool,
}

impl BindRequest {
    pub(super) fn read(bind: &Element) -> Self {
        let enable = bind.get_child("enable", ns::STREAM_MANAGEMENT);
        let management = match enable.and_then(Request::read) {
            Some(Ok(Request::Enable { resume, max })) => Some(Enable { resume, max }),
            _ => None,
        };
        let tag = bind.get_child("tag", ns::BIND2).map(Element::text).unwrap_or_default();
        BindRequest {
            tag: tag.trim().to_owned(),
            features: SessionFeatures {
                carbons: bind.has_child("enable", ns::CARBONS),
                inactive: bind.has_child("inactive", ns::CLIENT_STATE),
                management,
            },
            has_bad_enable: enable.is_some() && management.is_none(),
        }
    }
}

/// Writes the inline feature of SASL2 (§3.1).
pub(super) fn write_feature(tags: &mut Tags<'_>) {
    tags.parent("bind", ns::BIND2, |tags| {
        tags.parent("inline", ns::BIND2, |tags| {
            for var in [ns::CARBONS, ns::CLIENT_STATE, ns::STREAM_MANAGEMENT] {
                tags.empty("feature", ns::BIND2, &[("var", var)]);
            }
        });
    });
}

/// The generated part of a device's resource. It is the same on each node, so a new session replaces the device's old one. It
/// reveals neither the id of the user agent (§3.2.1) nor that two accounts use the same device.
fn stable_identifier(user: &BareJid, agent: &UserAgent, tag: &str) -> String {
    let input = format!("resource\0{user}\0{}\0{tag}", agent.id);
    let hash = digest::digest(&digest::SHA256, input.as_bytes());
    URL_SAFE_NO_PAD.encode(hash.as_ref().get(..IDENTIFIER_BYTES).unwrap_or_default())
}

/// The resource `tag/identifier` (§3.2.1). A tag that is not valid in a resource is left out.
fn resource(tag: &str, identifier: &str) -> Option<ResourcePart> {
    let prepare = |text: &str| ResourcePart::new(text).map(std::borrow::Cow::into_owned).ok();
    let tagged = if tag.is_empty() { None } else { prepare(&format!("{tag}/{identifier}")) };
    tagged.or_else(|| prepare(identifier))
}

/// The error that ends the stream if no resource can be bound. After `<failure/>`, clients would discard their token or ask for
/// another password. After `<success/>`, some would send stanzas although there is no session.
fn refusal(error: BindError) -> StreamError {
    match error {
        BindError::ResourceConstraint => StreamError::new(
            StreamCondition::ResourceConstraint,
            "the account has too many sessions, or the server has too many logins: try again later",
        ),
        BindError::Unavailable => {
            StreamError::new(StreamCondition::ResourceConstraint, "no resource can be bound now: try again")
        }
        BindError::Conflict => StreamCondition::Conflict.into(),
        BindError::BadRequest | BindError::NotAllowed => {
            StreamError::new(StreamCondition::PolicyViolation, "the resource cannot be bound")
        }
    }
}

impl StreamMachine {
    /// Binds a resource if the client has asked for it. Otherwise the login ends, and the client binds as in RFC 6120 §7.
    pub(super) fn bind_inline(&mut self, user: BareJid, out: &mut Output<'_>) {
        let Some(sasl2) = &self.sasl2 else { return };
        let Some(request) = &sasl2.bind else {
            self.send_success(user.as_str(), out);
            out.send_serialized(&features::after_login(&self.config));
            self.state = State::Bind { user };
            return;
        };
        // A tag names a program. Without an id, two installations of it must not replace each other's sessions.
        let identifier = match &sasl2.agent {
            Some(agent) => stable_identifier(&user, agent, &request.tag),
            None => self.entropy.token(IDENTIFIER_BYTES),
        };
        let features = request.features;
        let Some(resource) = resource(&request.tag, &identifier) else {
            return self.fail(refusal(BindError::BadRequest), out);
        };
        out.push(Action::BindInline { user: user.clone(), resource, features });
        self.state = State::BindingInline { user };
    }

    pub(super) fn bound_inline(&mut self, result: Result<InlineBinding, BindError>, out: &mut Output<'_>) {
        let State::BindingInline { .. } = self.state else { return };
        let Some(request) = self.sasl2.as_mut().and_then(|sasl2| sasl2.bind.take()) else { return };
        let InlineBinding { jid, mut results } = match result {
            Ok(binding) => binding,
            Err(error) => return self.fail(refusal(error), out),
        };
        if request.has_bad_enable {
            results.push(management::failed(StanzaCondition::BadRequest, None));
        }
        self.add_result(Element::builder("bound", ns::BIND2).append_all(results).build());
        self.send_success(jid.as_str(), out);
        out.send_serialized(&features::after_bind(&self.config, request.features.management.is_some()));
        self.state = State::Established { jid };
    }
}
