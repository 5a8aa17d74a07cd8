//! The trait for ad-hoc commands (XEP-0050). Each command is one file, and one line in the list of its module.
//!
//! A command is a function of the answers so far: without answers it returns its first form or runs at once, with one answer it
//! returns the second form or runs, and so on. Command sessions, actions and error stanzas are handled elsewhere.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use minidom::Element;

use althing_proto::form::{Answers, Form};
use althing_proto::jid::{DomainPart, Jid};
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::context::NodeContext;

/// A command (XEP-0050).
pub trait Command: Send + Sync {
    /// The node that identifies the command, unique on this server.
    fn node(&self) -> &'static str;

    /// The name that users see.
    fn name(&self) -> &'static str;

    /// Whether `asker` may run the command. By default, only administrators may.
    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        node.is_admin(asker)
    }

    /// Continues the command: returns the next form, or runs. After an error the command session continues, so the asker can
    /// submit the form again.
    fn next(&self, call: Call) -> NextStep;
}

/// The future result of a step.
pub type NextStep = BoxFuture<'static, Result<Step, StanzaError>>;

/// One call of a command.
#[derive(Clone)]
pub struct Call {
    /// The node that runs the command: the one with the asker's session.
    pub node: Arc<NodeContext>,
    /// The user who runs the command.
    pub asker: Jid,
    /// The domain to which the command was sent.
    pub domain: DomainPart,
    /// The answers to the forms so far.
    pub answers: Vec<Answers>,
}

impl Call {
    /// Checks that the asker administers `address`, which is a domain or one of its services.
    ///
    /// # Errors
    /// `forbidden`.
    pub fn need_admin_of(&self, address: &str) -> Result<(), StanzaError> {
        match self.node.is_admin_of(&self.asker, address) {
            true => Ok(()),
            false => {
                Err(StanzaError::new(StanzaCondition::Forbidden, format!("you do not administer {address}")))
            }
        }
    }
}

/// The result of one step of a command.
pub enum Step {
    /// The command needs an answer.
    Ask {
        /// The form to fill out.
        form: Form,
        /// Whether the command ends after this form: it offers `complete` instead of `next`.
        last: bool,
    },
    /// The command is complete.
    Done {
        /// Results: forms, as elements.
        payload: Vec<Element>,
        /// Notes for the user.
        notes: Vec<(NoteKind, String)>,
    },
}

/// The severity of a note (XEP-0050 §4.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoteKind {
    /// Information.
    Info,
    /// A warning.
    Warn,
    /// An error.
    Error,
}

impl NoteKind {
    /// The value of the attribute `type`.
    pub const fn name(self) -> &'static str {
        match self {
            NoteKind::Info => "info",
            NoteKind::Warn => "warn",
            NoteKind::Error => "error",
        }
    }
}

impl Step {
    /// Asks with the last form of the command.
    pub fn ask(form: Form) -> Step {
        Step::Ask { form, last: true }
    }

    /// The command is complete, without a result.
    pub fn done() -> Step {
        Step::Done { payload: Vec::new(), notes: Vec::new() }
    }

    /// The command is complete, with a result.
    pub fn done_with(form: Form) -> Step {
        Step::Done { payload: vec![form.to_element()], notes: Vec::new() }
    }

    /// Adds a note, if the command is complete.
    pub fn note(mut self, kind: NoteKind, text: impl Into<String>) -> Step {
        if let Step::Done { notes, .. } = &mut self {
            notes.push((kind, text.into()));
        }
        self
    }

    /// Converts the step to the return type of [`Command::next`].
    pub fn ready(self) -> NextStep {
        Box::pin(std::future::ready(Ok(self)))
    }
}

/// A command with one form or none.
pub struct SimpleCommand {
    /// See [`Command::node`].
    pub node: &'static str,
    /// See [`Command::name`].
    pub name: &'static str,
    /// The form to fill out. Without a form, the command runs at once.
    pub form: Option<fn() -> Form>,
    /// Runs the command.
    pub act: fn(Call, Answers) -> NextStep,
}

impl Command for SimpleCommand {
    fn node(&self) -> &'static str {
        self.node
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn next(&self, mut call: Call) -> NextStep {
        match (self.form, call.answers.pop()) {
            (Some(form), None) => Step::ask(form()).ready(),
            (_, answers) => (self.act)(call, answers.unwrap_or_default()),
        }
    }
}

/// Offers a command also to the administrators of the domain to which it is sent. The command has to check each address that it gets
/// with [`Call::need_admin_of`].
pub struct ForDomainAdmins<C>(pub C);

impl<C: Command> Command for ForDomainAdmins<C> {
    fn node(&self) -> &'static str {
        self.0.node()
    }

    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        node.is_any_admin(asker)
    }

    fn next(&self, call: Call) -> NextStep {
        match call.need_admin_of(call.domain.as_str()) {
            Ok(()) => self.0.next(call),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}
