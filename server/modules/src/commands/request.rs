//! PURE: reads the requests of XEP-0050, and creates the answers and errors (§4.4).

use minidom::Element;

use althing_engine::core::command::{NoteKind, Step};
use althing_proto::form::Form;
use althing_proto::ns;
use althing_proto::stanza::{ErrorType, StanzaCondition, StanzaError};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::name;

/// The requested action (§4.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Cancel,
    Complete,
    Execute,
    Next,
    Prev,
}

impl Action {
    fn parse(name: Option<&str>) -> Option<Self> {
        Some(match name {
            None | Some("execute") => Action::Execute,
            Some("cancel") => Action::Cancel,
            Some("complete") => Action::Complete,
            Some("next") => Action::Next,
            Some("prev") => Action::Prev,
            Some(_) => return None,
        })
    }
}

/// A request to run a command, or to continue with it.
pub(super) struct Request<'a> {
    pub(super) node: &'a str,
    pub(super) session: Option<&'a str>,
    pub(super) action: Action,
    pub(super) element: &'a Element,
}

impl<'a> Request<'a> {
    pub(super) fn parse(element: &'a Element) -> Result<Self, StanzaError> {
        let node = if element.is("command", ns::COMMANDS) { element.attr("node") } else { None };
        let node = node.ok_or_else(|| {
            StanzaError::new(StanzaCondition::BadRequest, "the command's 'node' is missing")
        })?;
        let action = Action::parse(element.attr("action"));
        let action = action.ok_or_else(|| refused(CommandError::MalformedAction, "no such action"))?;
        Ok(Request { node, session: element.attr("sessionid"), action, element })
    }

    /// Returns the form in the request.
    pub(super) fn form(&self) -> Result<Form, StanzaError> {
        match Form::find(self.element) {
            Ok(Some(form)) => Ok(form),
            Ok(None) => Err(refused(CommandError::BadPayload, "a form of type submit is required")),
            Err(error) => Err(refused(CommandError::BadPayload, error.to_string())),
        }
    }
}

/// The error conditions that XEP-0050 defines (§4.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandError {
    MalformedAction,
    BadAction,
    BadPayload,
    BadSessionId,
    SessionExpired,
}

/// Creates an error with a condition of §4.4.
pub(super) fn refused(specific: CommandError, text: impl Into<String>) -> StanzaError {
    let (condition, name) = match specific {
        CommandError::MalformedAction => (StanzaCondition::BadRequest, "malformed-action"),
        CommandError::BadAction => (StanzaCondition::BadRequest, "bad-action"),
        CommandError::BadPayload => (StanzaCondition::BadRequest, "bad-payload"),
        CommandError::BadSessionId => (StanzaCondition::BadRequest, "bad-sessionid"),
        CommandError::SessionExpired => (StanzaCondition::NotAllowed, "session-expired"),
    };
    StanzaError {
        application: Some(Box::new(Element::bare(name, ns::COMMANDS))),
        ..StanzaError::new(condition, text)
    }
}

/// The error for a user who may not run the command. Its type is `cancel`, as in §4.4.
pub(super) fn forbidden() -> StanzaError {
    StanzaError { error_type: ErrorType::Cancel, ..StanzaCondition::Forbidden.into() }
}

/// Creates the answer with a stage of the command. `stage` is the number of forms that are filled out already.
pub(super) fn answer(node: &str, session: &str, stage: usize, step: &Step) -> Element {
    let mut command = builder(node, session);
    match step {
        Step::Ask { form, last } => {
            let action = if *last { "complete" } else { "next" };
            let mut actions = Element::builder("actions", ns::COMMANDS).set(name!("execute"), action);
            if stage > 0 {
                actions = actions.append(Element::bare("prev", ns::COMMANDS));
            }
            let actions = actions.append(Element::bare(action, ns::COMMANDS));
            command = command.set(name!("status"), "executing").append(actions).append(form.to_element());
        }
        Step::Done { payload, notes } => {
            let note = |(kind, text): &(NoteKind, String)| {
                let note = Element::builder("note", ns::COMMANDS).set(name!("type"), kind.name());
                note.append(text.as_str()).build()
            };
            command = command.set(name!("status"), "completed");
            command = command.append_all(notes.iter().map(note)).append_all(payload.iter().cloned());
        }
    }
    in_english(command.build())
}

/// Creates the answer to a request that cancels the command.
pub(super) fn canceled(node: &str, session: &str) -> Element {
    builder(node, session).set(name!("status"), "canceled").build()
}

fn builder(node: &str, session: &str) -> minidom::ElementBuilder {
    Element::builder("command", ns::COMMANDS).set(name!("node"), node).set(name!("sessionid"), session)
}

/// §4.2: sets the language of the answer.
fn in_english(mut element: Element) -> Element {
    element.set_lang("en");
    element
}
