//! One run of a bot's handler for one question, and the replies that it sends.
//!
//! Each stored version of a reply has a send record, whose name derives from the question. So a rerun on any node finds what
//! earlier runs have sent, and corrects it (XEP-0308). Of a streamed reply, only the first and the final version are stored.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use serde::Deserialize;
use tokio::sync::{Mutex, watch};

use althing_engine::core::context::NodeContext;
use althing_engine::routing::messages::stored_messages::random_id;
use althing_engine::routing::messages::submission::{SendError, Submission, submit};
use althing_modules::rooms::operator;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{ErrorType, Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{GetInboxMessage, GetSend, SendKey, with_cause};

use super::history;
use super::question::Question;
use crate::api::{KEY_PREFIX, RequestError};
use crate::plugin::Plugin;

/// XEP-0308.
pub(super) const CORRECTION: &str = "urn:xmpp:message-correct:0";
/// In the send record of an incomplete text, this replaces its hash.
const INCOMPLETE: StanzaId = StanzaId::from_bytes([0; StanzaId::BYTES]);

/// A request of `runtime/bots.js`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ChatRequest {
    History(usize),
    Typing,
    /// The text of the current reply so far.
    Draft(String),
    /// Its final text.
    Reply(String),
    /// The handler has failed with this error, and must not run again.
    Abandon(String),
}

/// Why a run cannot continue, whatever its handler does.
#[derive(Clone)]
pub(super) enum Halt {
    /// The question is run again later.
    Outage(String),
    /// No reply can reach the sender.
    Undeliverable(String),
}

impl Halt {
    /// `None` for an error that the handler gets, because another text may pass.
    pub(super) fn of(error: &SendError) -> Option<Halt> {
        match error {
            SendError::TooLarge | SendError::Filtered(_) | SendError::Full => None,
            SendError::Refused(it) if it.condition == StanzaCondition::PolicyViolation => None,
            SendError::Refused(it) if it.error_type == ErrorType::Wait => {
                Some(Halt::Outage(error.to_string()))
            }
            // A reused key means that another node is running the same question.
            SendError::Unavailable(_) | SendError::Store(_) | SendError::KeyReused => {
                Some(Halt::Outage(error.to_string()))
            }
            _ => Some(Halt::Undeliverable(error.to_string())),
        }
    }
}

/// The state of one run.
pub(crate) struct Chat {
    node: Arc<NodeContext>,
    plugin: Arc<Plugin>,
    bot: BareJid,
    question: Question,
    /// Whether the bot is answering others in the same room.
    is_crowded: Arc<AtomicBool>,
    /// Locked while a message is being sent.
    progress: Mutex<Progress>,
    pub(super) halt: watch::Sender<Option<Halt>>,
    /// Whether another request of the handler has found the server unavailable.
    pub(crate) has_met_outage: AtomicBool,
    /// The error with which the handler has given up.
    pub(super) abandoned: OnceLock<String>,
}

#[derive(Default)]
struct Progress {
    /// The number of complete replies.
    number: u32,
    /// The reply after these, once its records are read.
    current: Option<Reply>,
    is_typing: bool,
}

#[derive(Default)]
struct Reply {
    id: String,
    /// How many versions all runs have stored.
    versions: u32,
    /// The hash of the last one.
    stored: Option<StanzaId>,
    /// Whether it gets drafts. `None` before the first one.
    is_streamed: Option<bool>,
    /// The last draft that this run has sent.
    draft: Option<String>,
}

impl Reply {
    fn next_record(&self) -> StanzaId {
        StanzaId::derived(b"bot reply", &[self.id.as_bytes(), &self.versions.to_be_bytes()])
    }

    /// The content of the next version. XEP-0308 §4: each correction names the original.
    fn content(&self, text: &str) -> Vec<Element> {
        let is_forbidden = |c: char| c < ' ' && !"\t\n\r".contains(c) || matches!(c, '\u{fffe}' | '\u{ffff}');
        let body = Element::builder("body", ns::CLIENT).append(text.replace(is_forbidden, "\u{fffd}"));
        let replace = Element::builder("replace", CORRECTION).set(name!("id"), &self.id);
        [body.build()].into_iter().chain((self.versions > 0).then(|| replace.build())).collect()
    }
}

fn hash(text: &str) -> StanzaId {
    StanzaId::derived(b"bot text", &[text.as_bytes()])
}

impl Chat {
    pub(super) fn new(
        node: &Arc<NodeContext>,
        bot: &super::Bot,
        question: Question,
        is_crowded: &Arc<AtomicBool>,
    ) -> Arc<Self> {
        Arc::new(Chat {
            node: Arc::clone(node),
            plugin: Arc::clone(&bot.plugin),
            bot: bot.user.clone(),
            question,
            is_crowded: Arc::clone(is_crowded),
            progress: Mutex::default(),
            halt: watch::Sender::default(),
            has_met_outage: AtomicBool::default(),
            abandoned: OnceLock::new(),
        })
    }

    /// Performs a request of the handler. After a [`Halt`] it never settles, so that the handler cannot catch an outage.
    pub(crate) fn request(
        self: Arc<Self>,
        request: ChatRequest,
    ) -> BoxFuture<'static, Result<String, RequestError>> {
        Box::pin(async move {
            let chat = Arc::clone(&self);
            let result = match request {
                ChatRequest::History(count) => {
                    match history::read(&self.node, &self.bot, &self.question, count).await {
                        Ok(lines) => return serde_json::to_string(&lines).map_err(RequestError::invalid),
                        Err(error) => Err(error.into()),
                    }
                }
                ChatRequest::Abandon(error) => {
                    self.abandoned.get_or_init(|| error);
                    Ok(())
                }
                ChatRequest::Typing => detach(async move { chat.show_typing().await }).await,
                ChatRequest::Draft(text) => detach(async move { chat.show_draft(text).await }).await,
                ChatRequest::Reply(text) => {
                    detach(async move { chat.complete(&mut *chat.progress.lock().await, &text).await }).await
                }
            };

            let Err(error) = result else { return Ok("null".to_owned()) };
            let Some(halt) = Halt::of(&error) else {
                return Err(RequestError::new("conflict", format!("the reply was not sent: {error}")));
            };
            self.halt.send_replace(Some(halt));
            std::future::pending().await
        })
    }

    /// Ends the run. A reply that is left unfinished keeps the text that its readers have seen.
    pub(super) async fn finish(self: Arc<Self>) -> Result<(), SendError> {
        detach(async move {
            let mut progress = self.progress.lock().await;
            if let Some(text) = progress.current.as_ref().and_then(|reply| reply.draft.clone()) {
                self.complete(&mut progress, &text).await?;
            }
            if progress.is_typing {
                self.send_state("active").await?;
            }
            Ok(())
        })
        .await
    }

    /// Ends the run with a notice. It follows the complete replies of all runs, and replaces an unfinished one.
    pub(super) async fn finish_with(self: Arc<Self>, notice: &'static str) -> Result<(), SendError> {
        detach(async move {
            let mut progress = self.progress.lock().await;
            let is_complete = |stored| ![INCOMPLETE, hash(notice)].contains(&stored);
            while self.current(&mut progress).await?.stored.is_some_and(is_complete) {
                (progress.number, progress.current) = (progress.number + 1, None);
            }
            self.complete(&mut progress, notice).await
        })
        .await
    }

    /// Whether this run has completed a reply.
    pub(super) async fn has_replied(&self) -> bool {
        self.progress.lock().await.number > 0
    }

    /// Waits for a message that is still being sent, which must not overtake those of the next run.
    pub(super) async fn settle(&self) {
        drop(self.progress.lock().await);
    }

    async fn current<'a>(&self, progress: &'a mut Progress) -> Result<&'a mut Reply, SendError> {
        if progress.current.is_none() {
            let id = self.question.reply_id(&self.bot, progress.number);
            let mut reply = Reply { id, ..Reply::default() };
            while let Some(record) = self.node.storage.ask(GetSend { name: reply.next_record() }).await? {
                (reply.versions, reply.stored) = (reply.versions + 1, Some(record.key.content));
            }
            progress.current = Some(reply);
        }
        Ok(progress.current.get_or_insert_default())
    }

    async fn show_typing(&self) -> Result<(), SendError> {
        let mut progress = self.progress.lock().await;
        if !std::mem::replace(&mut progress.is_typing, true) {
            self.send_state("composing").await?;
        }
        Ok(())
    }

    /// Whether drafts are neither stored nor shown one by one. Remote servers and gateways may do both, and so does an open room.
    async fn takes_drafts(&self) -> bool {
        match &self.question.conversation.room {
            // If the room cannot be read, the final version reports that.
            Some(room) => {
                operator::overview(&self.node, room).await.is_ok_and(|it| it.options.is_members_only)
            }
            None => self.node.serves(self.question.reply_to.domain().as_str()),
        }
    }

    async fn show_draft(&self, text: String) -> Result<(), SendError> {
        let mut progress = self.progress.lock().await;
        let reply = self.current(&mut progress).await?;
        // Conversations and Dino correct only a sender's last message, and would show each other draft as a new one.
        if reply.is_streamed.is_none() {
            reply.is_streamed = Some(reply.versions == 0 && self.takes_drafts().await);
        }
        if reply.is_streamed == Some(false) || self.is_crowded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut content = reply.content(&text);
        let result = if reply.versions == 0 {
            self.store(reply, content, INCOMPLETE).await
        } else {
            content.push(Element::bare("no-store", ns::HINTS));
            self.send(None, content, None).await
        };
        reply.draft = result.is_ok().then_some(text).or(reply.draft.take());
        unless_optional(result)
    }

    /// Sends the final version of the current reply, unless an earlier run has sent the same.
    async fn complete(&self, progress: &mut Progress, text: &str) -> Result<(), SendError> {
        let reply = self.current(progress).await?;
        if reply.stored != Some(hash(text)) {
            let mut content = reply.content(text);
            content.push(Element::bare("active", ns::CHAT_STATES));
            self.store(reply, content, hash(text)).await?;
            progress.is_typing = false;
        }
        (progress.number, progress.current) = (progress.number + 1, None);
        Ok(())
    }

    async fn store(&self, reply: &mut Reply, content: Vec<Element>, hash: StanzaId) -> Result<(), SendError> {
        let key = SendKey { name: reply.next_record(), content: hash };
        self.send((reply.versions == 0).then_some(&reply.id), content, Some(key)).await?;
        (reply.versions, reply.stored) = (reply.versions + 1, Some(hash));
        Ok(())
    }

    /// Sends a chat state (XEP-0085).
    async fn send_state(&self, state: &str) -> Result<(), SendError> {
        unless_optional(self.send(None, vec![Element::bare(state, ns::CHAT_STATES)], None).await)
    }

    async fn send(
        &self,
        name: Option<&str>,
        content: Vec<Element>,
        key: Option<SendKey>,
    ) -> Result<(), SendError> {
        // The question is withdrawn if its sender was deleted. The name may have a new owner by now.
        let question = GetInboxMessage { user: self.bot.clone(), id: self.question.inbox_id };
        if self.node.storage.ask(question).await?.is_none() {
            return Err(SendError::NoAccount(self.question.conversation.sender.clone()));
        }

        let id = random_id(&self.node)
            .ok_or(SendError::Unavailable("the system's random number generator failed"))?;
        let Question { conversation, reply_to, .. } = &self.question;
        let kind = if conversation.room.is_some() { MessageType::Groupchat } else { MessageType::Chat };
        let mut message = Element::builder("message", ns::CLIENT).append_all(content).build();
        message.set(name!("id"), name.map_or_else(|| id.to_string(), str::to_owned));
        message.set(name!("type"), kind.name());
        let from = Some(self.bot.clone().into());
        let to = Some(reply_to.clone());
        let stanza = Stanza::from_parts(Kind::Message(kind), from, to, message);

        let submission =
            Submission { stanza, id, application: self.plugin.head.id, key, is_delivered: false };
        let sending: BoxFuture<'_, _> = Box::pin(submit(&self.node, submission));
        with_cause(Some(format!("{KEY_PREFIX}{}", self.plugin.head.name)), sending).await.map(drop)
    }
}

/// The result of a draft or a chat state. The final version is still stored for a user who is offline, and may pass a filter.
fn unless_optional(result: Result<(), SendError>) -> Result<(), SendError> {
    result.or_else(|error| match (&error, Halt::of(&error)) {
        (SendError::Offline, _) | (_, None) => Ok(()),
        _ => Err(error),
    })
}

/// Runs `work` in a task, so that an abort does not cancel a message between its commit and its delivery.
async fn detach(work: impl Future<Output = Result<(), SendError>> + Send + 'static) -> Result<(), SendError> {
    let work: BoxFuture<'static, _> = Box::pin(work);
    tokio::spawn(work).await.unwrap_or(Err(SendError::Unavailable("sending was interrupted")))
}
