//! Resource binding (RFC 6120 §7).

use minidom::Element;

use super::action::{Action, Output};
use super::error::{StreamCondition, StreamError};
use super::input::BindError;
use super::machine::StreamMachine;
use super::negotiate::premature;
use super::state::State;
use crate::jid::{FullJid, Jid, ResourcePart};
use crate::ns;
use crate::stanza::{StanzaCondition, StanzaError};
use crate::xml::build::{BuilderExt as _, ElementExt as _, LANG};
use crate::xml::name;

/// Maximum number of failed requests until the stream is closed, including those before the login (§7.7.2.2 leaves the
/// number to the server).
const MAX_REQUESTS: u32 = 20;

/// Number of random octets in a resource that the server generates. It must be unpredictable (§7.6).
const RESOURCE_BYTES: usize = 12;

impl StreamMachine {
    /// Processes an element from a client that has logged in. Only a bind request is allowed (§7.1).
    pub(super) fn bind(&mut self, element: &Element, out: &mut Output<'_>) {
        let State::Bind { user } = &self.state else { return };
        let is_to_us = element.attr("to").is_none_or(|to| {
            Jid::new(to).is_ok_and(|to| to.as_str() == user.as_str() || to.as_str() == user.domain().as_str())
        });
        let request = match bind_request(element) {
            Some(request) if is_to_us => request,
            _ => return self.fail(premature(element), out),
        };
        let (Some(id), Some("set")) = (element.attr("id"), element.attr("type")) else {
            return self.bind_failed(element.attr("id"), BindError::BadRequest, out);
        };

        let mut wanted = request.children().filter(|child| child.is("resource", ns::BIND));
        let resource = match (wanted.next().map(Element::text), wanted.next()) {
            (_, Some(_)) => return self.bind_failed(Some(id), BindError::BadRequest, out),
            (Some(text), None) if !text.is_empty() => Some(text),
            _ => None,
        };
        let requested = resource.is_some();
        let resource = resource.unwrap_or_else(|| self.entropy.token(RESOURCE_BYTES));
        let prepared = ResourcePart::new(&resource).map(std::borrow::Cow::into_owned);
        let Ok(resource) = prepared else {
            return self.bind_failed(Some(id), BindError::BadRequest, out);
        };

        let user = user.clone();
        out.push(Action::Bind { user: user.clone(), resource, requested });
        self.state = State::Binding { user, id: id.to_owned() };
    }

    pub(super) fn bound(&mut self, result: Result<FullJid, BindError>, out: &mut Output<'_>) {
        let (user, id) = match std::mem::replace(&mut self.state, State::Ended) {
            State::Binding { user, id } => (user, id),
            other => return self.state = other,
        };
        match result {
            Ok(jid) => {
                let text = Element::builder("jid", ns::BIND).append(jid.as_str());
                let bind = Element::builder("bind", ns::BIND).append(text);
                let result = Element::builder("iq", ns::CLIENT)
                    .set(name!("type"), "result")
                    .set(name!("id"), &id)
                    .append(bind);
                out.send(&result.build());
                self.state = State::Established { jid };
            }
            Err(error) => {
                self.state = State::Bind { user };
                self.bind_failed(Some(&id), error, out);
            }
        }
    }

    fn bind_failed(&mut self, id: Option<&str>, error: BindError, out: &mut Output<'_>) {
        out.send(&error_iq(id, error.into()));
        self.requests += 1;
        if self.requests >= MAX_REQUESTS {
            let text = "too many failed binds";
            self.fail(StreamError::new(StreamCondition::PolicyViolation, text), out);
        }
    }

    /// Passes an element from a bound client to its session. The session gets all elements, because it counts the
    /// stanzas (XEP-0198).
    pub(super) fn bound_element(&mut self, mut element: Element, out: &mut Output<'_>) {
        self.name_language(&mut element);
        out.push(Action::Element(element));
    }

    /// Adds the stream's language (§4.7.4) to a stanza without one (§8.1.5), because the receiver does not know it.
    /// Nothing is added if the language is the server's default, since the receiver's stream has the same default.
    fn name_language(&self, element: &mut Element) {
        if let Some(lang) = self.lang().filter(|lang| !lang.eq_ignore_ascii_case(LANG))
            && element.lang().is_none()
            && element.is_ns(ns::CLIENT)
        {
            element.set_lang(lang);
        }
    }
}

/// The error for a bind request from a client that already has a resource (§7.1); `None` for other elements.
pub fn second_bind(element: &Element) -> Option<StanzaError> {
    let is_bind = element.attr("type") == Some("set") && bind_request(element).is_some();
    is_bind.then(|| StanzaError::new(StanzaCondition::NotAllowed, "a resource is already bound"))
}

/// The `<bind/>` element of an IQ.
fn bind_request(element: &Element) -> Option<&Element> {
    if element.is("iq", ns::CLIENT) { element.get_child("bind", ns::BIND) } else { None }
}

fn error_iq(id: Option<&str>, error: StanzaError) -> Element {
    let mut iq = Element::builder("iq", ns::CLIENT).set(name!("type"), "error");
    if let Some(id) = id {
        iq = iq.set(name!("id"), id);
    }
    iq.append(error.to_element()).build()
}
