//! XEP-0050: Ad-Hoc Commands. Lists the commands of the server, checks who may run them, and leads through their
//! stages. Modules add commands with [`Module::commands`]. `core/command.rs` defines what a command is.

mod request;
mod sessions;

use std::sync::Arc;

use minidom::Element;
use tracing::Instrument;

use althing_base::config::Config;
use althing_engine::core::command::{Call, Command, Step};
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, Pass, View, refusal};
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::form::{Answers, Form, FormKind};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::writer::write_element;
use althing_storage::StorageError;

use super::{Discovered, Feature, Module, Spec, is_info};
use request::{Action, CommandError, Request, answer, canceled, forbidden, refused};
pub use sessions::CommandSessions;
use sessions::{NoSession, Waiting};

/// The module.
pub(super) const MODULE: Commands = Commands;

pub(super) struct Commands;

impl Module for Commands {
    fn spec(&self) -> Spec {
        Spec { name: "commands", document: "XEP-0050", version: "1.3.0", title: "Ad-Hoc Commands" }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(CommandSessions::default());
        Ok(())
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_set(ns::COMMANDS, At::SERVER)] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        [ns::COMMANDS, ns::DATA_FORMS].map(|var| Feature { var, at: At::SERVER }).into()
    }

    /// §2.2: answers with the list of commands that the user may run, or with the information on one of them.
    fn discover(&self, packet: &Packet, node: &str, view: &View<'_>) -> Option<Discovered> {
        let (Pass::Server, Some(asker), Some(server)) =
            (&packet.pass, packet.stanza.from(), packet.stanza.to())
        else {
            return None;
        };

        if node == ns::COMMANDS {
            if is_info(packet) {
                let identity = Identity::new("automation", "command-list").named("Commands");
                return Some(Discovered::Info(Info { identities: vec![identity], ..Info::default() }));
            }
            let allowed = all(view.node).filter(|command| command.may(view.node, asker));
            let item =
                |command: &dyn Command| Item::node(server.clone(), command.node(), Some(command.name()));
            return Some(Discovered::Items(allowed.map(item).collect()));
        }

        let command = find(view.node, node)?;
        if !command.may(view.node, asker) {
            return Some(Discovered::Refused(forbidden()));
        }
        let info = Info {
            identities: vec![Identity::new("automation", "command-node").named(command.name())],
            features: [ns::COMMANDS, ns::DATA_FORMS].map(str::to_owned).into(),
            forms: Vec::new(),
        };
        Some(Discovered::leaf(packet, info))
    }

    /// All requests are processed in background jobs. Those of one user run in order, so each request finds the command
    /// session as the previous one has left it.
    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if packet.stanza.from().is_some_and(|from| view.node.is_remote(from)) {
            return Outcome::refuse(packet, forbidden());
        }
        let node = Arc::clone(view.node);
        let packet = packet.clone();
        Outcome::background(async move {
            match begin(&node, &packet.stanza) {
                Ok(RequestOutcome::Run(stage)) => run(&packet.stanza, stage).await,
                Ok(RequestOutcome::Tell(element)) => vec![Effect::Route(packet.stanza.result(Some(element)))],
                Err(error) => refusal(&packet, error),
            }
        })
    }
}

fn all(node: &NodeContext) -> impl Iterator<Item = &'static dyn Command> + '_ {
    node.modules.modules().flat_map(|module| module.commands().iter().copied())
}

fn find(node: &NodeContext, name: &str) -> Option<&'static dyn Command> {
    all(node).find(|command| command.node() == name)
}

/// A stage that is about to run: the call, and the state that the command session returns to if the call fails.
struct PendingStage {
    command: &'static dyn Command,
    session: String,
    call: Call,
    before: Option<Waiting>,
}

/// The result of [`begin`].
enum RequestOutcome {
    Run(PendingStage),
    Tell(Element),
}

/// Reads a request. If this fails, the command session does not change.
fn begin(node: &Arc<NodeContext>, asked: &Stanza) -> Result<RequestOutcome, StanzaError> {
    let payload = asked.payload().ok_or(StanzaCondition::BadRequest)?;
    let request = Request::parse(payload)?;
    let (Some(asker), Some(domain)) = (asked.from(), asked.to().map(|to| to.domain().to_owned())) else {
        return Err(StanzaCondition::BadRequest.into());
    };
    let command = find(node, request.node).ok_or(StanzaCondition::ItemNotFound)?;
    if !command.may(node, asker) {
        return Err(forbidden());
    }

    let call =
        |answers| Call { node: Arc::clone(node), asker: asker.clone(), domain: domain.clone(), answers };
    let Some(session) = request.session else {
        if request.action != Action::Execute {
            return Err(refused(CommandError::BadAction, "there is no session yet"));
        }
        let session =
            node.state::<CommandSessions>().id(asker).ok_or(StanzaCondition::InternalServerError)?;
        tracing::info!(jid = %asker, command = command.node(), "ad-hoc command started");
        return Ok(RequestOutcome::Run(PendingStage {
            command,
            session,
            call: call(Vec::new()),
            before: None,
        }));
    };

    let now = node.now();
    let waiting = node.state::<CommandSessions>().take(session, asker, now).map_err(|error| match error {
        NoSession::Expired => refused(CommandError::SessionExpired, "the session has ended"),
        NoSession::Unknown => refused(CommandError::BadSessionId, "there is no such session"),
    })?;
    match next_answers(&request, &waiting) {
        Ok(None) => Ok(RequestOutcome::Tell(canceled(request.node, session))),
        Ok(Some(answers)) => {
            let session = session.to_owned();
            let call = call(answers);
            Ok(RequestOutcome::Run(PendingStage { command, session, call, before: Some(waiting) }))
        }
        Err(error) => {
            node.state::<CommandSessions>().put(session.to_owned(), asker, waiting, now);
            Err(error)
        }
    }
}

/// PURE: returns the answers with which the command continues, or `None` if it is canceled.
fn next_answers(request: &Request<'_>, waiting: &Waiting) -> Result<Option<Vec<Answers>>, StanzaError> {
    if waiting.command != request.node {
        return Err(refused(CommandError::BadSessionId, "the session belongs to another command"));
    }

    let mut answers = waiting.answers.clone();
    let is_offered = match request.action {
        Action::Cancel => return Ok(None),
        Action::Execute => true,
        Action::Next => !waiting.last,
        Action::Complete => waiting.last,
        Action::Prev => {
            let back = answers.pop().map(|_| answers);
            let error = || refused(CommandError::BadAction, "there is no stage before this one");
            return back.map(Some).ok_or_else(error);
        }
    };
    if !is_offered {
        return Err(refused(CommandError::BadAction, "that action is not offered at this stage"));
    }

    let form = request.form()?;
    if form.kind == FormKind::Cancel {
        // XEP-0004 §3.1: the user has canceled the form.
        return Ok(None);
    }
    answers.push(read(&waiting.asked, &form)?);
    Ok(Some(answers))
}

fn read(asked: &Form, given: &Form) -> Result<Answers, StanzaError> {
    asked.read(given).map_err(|error| refused(CommandError::BadPayload, error.to_string()))
}

async fn run(asked: &Stanza, stage: PendingStage) -> Effects {
    let PendingStage { command, session, call, before } = stage;
    let node = Arc::clone(&call.node);
    let asker = call.asker.clone();
    let answers = call.answers.clone();
    let keep = |waiting| node.state::<CommandSessions>().put(session.clone(), &asker, waiting, node.now());
    let told = |step: &Step| asked.result(Some(answer(command.node(), &session, answers.len(), step)));

    let span = tracing::info_span!("request", by = %asker);
    let done = match command.next(call).instrument(span).await {
        Ok(step) => {
            if let Step::Ask { form, last } = &step {
                let asked = form.clone();
                let answers = answers.clone();
                let waiting = Waiting { command: command.node(), answers, asked, last: *last };
                if keep(waiting) {
                    Ok(told(&step))
                } else {
                    let text = "too many commands are in progress on this server";
                    Err(StanzaError::new(StanzaCondition::ResourceConstraint, text))
                }
            } else {
                tracing::info!(jid = %asker, command = command.node(), "ad-hoc command completed");
                Ok(told(&step))
            }
        }
        Err(error) => {
            if let Some(before) = before {
                keep(before);
            }
            Err(error)
        }
    };

    let stanza = done.map_or_else(|error| asked.error(error), Some);
    stanza.map(Effect::Route).into_iter().collect()
}

/// Whether an address is a bare JID of a user, on a domain of this server. The account need not exist.
pub fn is_account(node: &NodeContext, jid: &Jid) -> bool {
    jid.node().is_some() && jid.resource().is_none() && node.serves(jid.domain().as_str())
}

/// The error for an answer to a form that cannot be used.
pub fn not_acceptable(text: impl Into<String>) -> StanzaError {
    StanzaError::new(StanzaCondition::NotAcceptable, text)
}

/// Logs an error of the store, and returns the error for the asker.
pub fn failed(error: &StorageError) -> StanzaError {
    tracing::warn!(%error, "storage request failed: the ad-hoc command returns an error");
    StanzaError::new(StanzaCondition::InternalServerError, "the store did not answer: try again")
}

/// Returns the maximum size of an answer, in bytes. It is half of `limits.outbox_bytes`, because other stanzas wait for
/// the client too, and its stream is closed if the limit is exceeded.
pub fn max_answer_bytes(node: &NodeContext) -> usize {
    node.config().limits.outbox_bytes / 2
}

/// Returns the size of a serialized element, in bytes.
pub fn size_of(element: &Element) -> usize {
    let mut bytes = Vec::new();
    write_element(element, ns::CLIENT, &mut bytes);
    bytes.len()
}

#[cfg(test)]
mod tests;
