//! Stream management before a resource is bound (XEP-0198 §3, §5): resumes earlier streams.

use minidom::Element;

use super::action::{Action, Output};
use super::error::{StreamCondition, StreamError};
use super::input::{ResumeError, Resumption};
use super::machine::StreamMachine;
use super::management::{self, Count, Request};
use super::negotiate::premature;
use super::state::State;
use crate::stanza::StanzaCondition;

/// Maximum number of failed requests until the stream is closed, including those before the login and failed binds.
const MAX_REQUESTS: u32 = 20;

impl StreamMachine {
    /// Processes an element of stream management from a client that has no resource yet.
    pub(super) fn manage(&mut self, element: &Element, out: &mut Output<'_>) {
        match (Request::read(element), &self.state) {
            (Some(Ok(Request::Resume { previd, handled })), State::Bind { user }) => {
                let user = user.clone();
                out.push(Action::Resume { user: user.clone(), previd: previd.clone(), handled });
                self.state = State::Resuming { user, previd };
            }
            // §3 prescribes the order of requests. After a wrong one, the client can continue.
            (Some(Ok(Request::Resume { .. } | Request::Enable { .. })), _) => {
                self.management_failed(StanzaCondition::UnexpectedRequest, None, out);
            }
            (Some(Err(_)), _) if matches!(element.name(), "enable" | "resume") => {
                self.management_failed(StanzaCondition::BadRequest, None, out);
            }
            // There are no stanzas that could be acknowledged.
            _ => self.fail(premature(element), out),
        }
    }

    pub(super) fn resumed(&mut self, result: Result<Resumption, ResumeError>, out: &mut Output<'_>) {
        let (user, previd) = match std::mem::replace(&mut self.state, State::Ended) {
            State::Resuming { user, previd } => (user, previd),
            other => return self.state = other,
        };

        match result {
            Ok(Resumption { jid, handled }) => {
                let resumed = management::resumed(&previd, handled);
                if self.sasl2.is_some() {
                    // §9.2: no features follow.
                    self.add_result(resumed);
                    self.send_success(jid.as_str(), out);
                } else {
                    out.send(&resumed);
                }
                self.state = State::Established { jid };
            }
            Err(error) => {
                self.state = State::Bind { user };
                match error {
                    ResumeError::Unknown { handled } => {
                        self.management_failed(StanzaCondition::ItemNotFound, handled, out);
                    }
                    ResumeError::Unsupported => {
                        self.management_failed(StanzaCondition::FeatureNotImplemented, None, out);
                    }
                    // After `<failed/>`, the client would give up its earlier stream without knowing the number of
                    // handled stanzas.
                    ResumeError::Unavailable => {
                        let text = "the stream cannot be resumed now: try again";
                        self.fail(StreamError::new(StreamCondition::ResourceConstraint, text), out);
                    }
                    ResumeError::TooHigh(too_high) => self.fail(too_high.into(), out),
                }
            }
        }
    }

    /// Sends a failure. The client can continue (§6), but the stream is closed after too many of them.
    fn management_failed(
        &mut self,
        condition: StanzaCondition,
        handled: Option<Count>,
        out: &mut Output<'_>,
    ) {
        let failed = management::failed(condition, handled);
        if let (Some(_), State::Bind { user }) = (&self.sasl2, &self.state) {
            // §9.2.1: the login continues with the bind.
            let user = user.clone();
            self.add_result(failed);
            return self.bind_inline(user, out);
        }
        out.send(&failed);
        self.requests += 1;
        if self.requests >= MAX_REQUESTS {
            let text = "too many failed requests";
            self.fail(StreamError::new(StreamCondition::PolicyViolation, text), out);
        }
    }
}
