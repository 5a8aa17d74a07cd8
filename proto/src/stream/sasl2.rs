//! The Extensible SASL Profile, SASL2 (XEP-0388): one request logs in and says what is to happen then.
//!
//! The exchange of the mechanism is that of `login`. After it, the machine gets a token (`fast`), resumes a stream (XEP-0198 §9.2)
//! or binds a resource (`bind2`), as far as the client has asked for these. `<success/>` contains all results.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minidom::Element;

use super::action::{Action, Output};
use super::bind2::{self, BindRequest};
use super::fast;
use super::inline::FastRequest;
use super::login::decode;
use super::machine::StreamMachine;
use super::management::{self, Malformed, Request};
use super::state::State;
use crate::jid::BareJid;
use crate::ns;
use crate::sasl::token::TokenMechanism;
use crate::sasl::user_agent::UserAgent;
use crate::sasl::{Mechanism, SaslFailure};
use crate::stanza::StanzaCondition;
use crate::xml::tags::Tags;

/// A login by SASL2, from `<authenticate/>` until its result is sent.
#[derive(Default)]
pub(super) struct Sasl2 {
    /// `None` if the client has sent no id for its installation.
    pub(super) agent: Option<UserAgent>,
    pub(super) fast: FastRequest,
    resume: Option<Result<Request, Malformed>>,
    pub(super) bind: Option<BindRequest>,
    /// The last message of the mechanism.
    additional_data: Option<Vec<u8>>,
    /// The results of the inline requests so far.
    pub(super) results: Vec<Element>,
}

impl Sasl2 {
    /// The SM-ID of the stream that the client wants to resume.
    pub(super) fn previd(&self) -> Option<&str> {
        match &self.resume {
            Some(Ok(Request::Resume { previd, .. })) => Some(previd),
            _ => None,
        }
    }
}

/// Writes the stream feature (§2.1).
pub(super) fn write_feature(tags: &mut Tags<'_>, mechanisms: &[Mechanism], tokens: &[TokenMechanism]) {
    tags.parent("authentication", ns::SASL2, |tags| {
        for mechanism in mechanisms {
            tags.text("mechanism", ns::SASL2, mechanism.name());
        }
        tags.parent("inline", ns::SASL2, |tags| {
            tags.empty("sm", ns::STREAM_MANAGEMENT, &[]);
            bind2::write_feature(tags);
            fast::write_feature(tags, tokens);
        });
    });
}

/// The `<failure/>` element (§2.6.2).
pub(super) fn failure(failure: &SaslFailure) -> Element {
    Element::builder("failure", ns::SASL2)
        .append(Element::bare(failure.condition.name(), ns::SASL))
        .append_all(failure.text.map(|text| text_element("text", text)))
        .build()
}

/// Decodes the data of an element (§2.2). Whitespace is allowed, and an empty element has data of length zero.
pub(super) fn data(element: &Element) -> Result<Vec<u8>, SaslFailure> {
    let text: String = element.text().split_ascii_whitespace().collect();
    decode(&text).map(Option::unwrap_or_default)
}

fn text_element(name: &str, text: &str) -> Element {
    Element::builder(name, ns::SASL2).append(text).build()
}

fn user_agent(authenticate: &Element) -> Option<UserAgent> {
    let agent = authenticate.get_child("user-agent", ns::SASL2)?;
    let text = |name: &str| agent.get_child(name, ns::SASL2).map(Element::text).unwrap_or_default();
    UserAgent::new(agent.attr("id")?, &text("software"), &text("device"))
}

impl StreamMachine {
    /// Begins a login (§2.3). Inline requests that the server has not offered are ignored.
    pub(super) fn authenticate(
        &mut self,
        element: &Element,
        out: &mut Output<'_>,
    ) -> Result<(), SaslFailure> {
        let name = element.attr("mechanism").unwrap_or_default();
        let token = || TokenMechanism::from_name(name).map(Mechanism::Token);
        let mechanism = self.select_mechanism(Mechanism::from_name(name).or_else(token))?;
        self.sasl2 = Some(Box::new(Sasl2 {
            agent: user_agent(element),
            fast: FastRequest::read(element, &self.token_mechanisms())?,
            resume: element.get_child("resume", ns::STREAM_MANAGEMENT).and_then(Request::read),
            bind: element.get_child("bind", ns::BIND2).map(BindRequest::read),
            ..Sasl2::default()
        }));
        let message = element.get_child("initial-response", ns::SASL2).map(data).transpose()?;
        self.begin_exchange(mechanism, message.as_deref(), out)
    }

    /// Continues after the mechanism has succeeded. There is no restart of the stream (§2.6.1).
    pub(super) fn authenticated(
        &mut self,
        user: BareJid,
        mechanism: Option<Mechanism>,
        additional_data: Option<&[u8]>,
        out: &mut Output<'_>,
    ) {
        self.reader.set_limits(self.config.limits_after);
        let Some(sasl2) = &mut self.sasl2 else { return };
        sasl2.additional_data = additional_data.map(<[u8]>::to_vec);
        // The check of a token has issued its successor already, and anonymous users cannot log in again.
        let may_issue = !matches!(mechanism, Some(Mechanism::Token(_) | Mechanism::Anonymous));
        match (sasl2.agent.clone(), sasl2.fast.request) {
            (Some(agent), Some(mechanism)) if may_issue => {
                out.push(Action::IssueToken { user: user.clone(), agent, mechanism });
                self.state = State::IssuingToken { user };
            }
            _ => self.resume_inline(user, out),
        }
    }

    /// Resumes the stream that the client has named. Without one, continues with the bind.
    pub(super) fn resume_inline(&mut self, user: BareJid, out: &mut Output<'_>) {
        match self.sasl2.as_mut().and_then(|sasl2| sasl2.resume.take()) {
            Some(Ok(Request::Resume { previd, handled })) => {
                out.push(Action::Resume { user: user.clone(), previd: previd.clone(), handled });
                self.state = State::Resuming { user, previd };
            }
            Some(_) => {
                self.add_result(management::failed(StanzaCondition::BadRequest, None));
                self.bind_inline(user, out);
            }
            None => self.bind_inline(user, out),
        }
    }

    /// Keeps the result of an inline request for `<success/>`.
    pub(super) fn add_result(&mut self, result: Element) {
        if let Some(sasl2) = &mut self.sasl2 {
            sasl2.results.push(result);
        }
    }

    /// Ends the login with `<success/>` (§2.6.1). `identifier` is the full JID if there is a session, otherwise the account.
    pub(super) fn send_success(&mut self, identifier: &str, out: &mut Output<'_>) {
        let Some(sasl2) = self.sasl2.take() else { return };
        let Sasl2 { additional_data, results, .. } = *sasl2;
        let success = Element::builder("success", ns::SASL2)
            .append_all(additional_data.map(|data| text_element("additional-data", &STANDARD.encode(data))))
            .append(text_element("authorization-identifier", identifier))
            .append_all(results);
        out.send(&success.build());
    }
}
