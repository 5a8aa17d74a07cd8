//! Answers the messages in a bot's inbox, on the node that hosts it (promise 26).
//!
//! Conversations run concurrently. Each runs its oldest message and then acknowledges it, so the inbox is all that another node
//! needs to continue.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use althing_base::rules::own_xml;
use althing_base::runtime::shares::Holder;
use althing_cluster::backoff::Backoff;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::messages::submission::SendError;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{
    AcknowledgeMessages, GetInboxMessage, InboxAck, InboxEntry, ListInbox, ReadInbox, StorageError,
};

use super::chat::{Chat, Halt};
use super::question::{Conversation, Question};
use super::{Bot, rooms};
use crate::diagnostics::Problem;
use crate::fixture::{Fixture, tracker};
use crate::plugin::Invocation;

/// Maximum number of conversations that a plug-in runs concurrently on a node.
pub(crate) const MAX_CONVERSATIONS: usize = 256;
/// The time that a handler has for one message.
pub(crate) const MESSAGE_TIME_LIMIT: Duration = Duration::from_mins(10);
const MAX_FAILURES: u32 = 3;
/// The delay before a handler runs again. Each run may cost the operator a request to a language model.
const RERUN_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
const STORE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The inbox is also read without a notification, which can be lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const PAGE_MESSAGES: u32 = 32;
/// A conversation that waits longer for a permit or for the end of an outage is a health condition.
const MAX_QUIET_WAIT: Duration = Duration::from_secs(30);

const FAILURE_NOTICE: &str = "Sorry, I could not answer that. Please try again later.";
const ENCRYPTION_NOTICE: &str = "I cannot read encrypted messages. Please turn off encryption for this chat.";

/// The questions of a conversation that are not acknowledged yet.
#[derive(Default)]
struct Queue {
    questions: VecDeque<InboxEntry>,
    /// When the first one counts as stuck.
    due: Option<Instant>,
}

/// A bot on its hosting node.
struct Server<'a> {
    node: &'a Arc<NodeContext>,
    bot: &'a Bot,
    stop: watch::Receiver<bool>,
    /// The quota of the inbox limits them.
    queues: Mutex<HashMap<Conversation, Queue>>,
    /// For each room with questions in progress, whether there have been several at a time.
    rooms: Mutex<HashMap<BareJid, Weak<AtomicBool>>>,
}

/// The new questions in the inbox.
struct Page {
    questions: Vec<(Conversation, InboxEntry)>,
    /// The number of the last message that was read.
    last: Option<u64>,
    has_more: bool,
}

/// Serves the bot's conversations until `stop` is true, which aborts their handlers.
pub(crate) async fn run(node: &Arc<NodeContext>, bot: &Bot, stop: watch::Receiver<bool>) {
    tracker(Fixture::of(node)).while_awake(serve(node, bot, stop)).await;
}

async fn serve(node: &Arc<NodeContext>, bot: &Bot, stop: watch::Receiver<bool>) {
    let server = Server { node, bot, stop, queues: Mutex::default(), rooms: Mutex::default() };
    let mut turns = FuturesUnordered::new();
    let mut reading = Box::pin(server.next_page(None, true));

    loop {
        tokio::select! {
            biased;
            () = server.stopped() => break,
            Some(conversation) = turns.next() => {
                turns.extend(server.advance(&conversation).map(|next| server.take_turn(conversation, next)));
            }
            Page { questions, last, has_more } = &mut reading => {
                for (conversation, entry) in questions {
                    if server.enqueue(&conversation, &entry) {
                        turns.push(server.take_turn(conversation, entry));
                    }
                }
                server.report_backlog();
                // An idle bot starts over, since a restore can put messages before the last one.
                let after = if has_more || !turns.is_empty() { last } else { None };
                reading.set(server.next_page(after, has_more));
            }
        }
    }

    // Answered questions are still acknowledged, so that they do not run again.
    while turns.next().await.is_some() {}
}

impl Server<'_> {
    async fn stopped(&self) {
        // A closed channel means the same.
        drop(self.stop.clone().wait_for(|stop| *stop).await);
    }

    fn count(&self, result: &str, messages: usize) {
        self.node.metrics.plugins.count_bot_messages(&self.bot.plugin.head.name, result, messages);
    }

    fn add_backlog(&self, messages: i64) {
        self.node.metrics.plugins.add_bot_backlog(&self.bot.plugin.head.name, messages);
    }

    /// Returns whether the conversation was idle.
    fn enqueue(&self, conversation: &Conversation, entry: &InboxEntry) -> bool {
        let mut queues = self.queues.lock();
        let questions = &mut queues.entry(conversation.clone()).or_default().questions;
        questions.push_back(entry.clone());
        self.add_backlog(1);
        questions.len() == 1
    }

    /// Removes the first question of a conversation, and returns the next one.
    fn advance(&self, conversation: &Conversation) -> Option<InboxEntry> {
        let mut queues = self.queues.lock();
        let questions = &mut queues.get_mut(conversation)?.questions;
        questions.pop_front();
        self.add_backlog(-1);
        let next = questions.front().cloned();
        if next.is_none() {
            queues.remove(conversation);
        }
        next
    }

    fn set_due(&self, conversation: &Conversation, due: Instant) {
        if let Some(queue) = self.queues.lock().get_mut(conversation) {
            queue.due = Some(due);
        }
    }

    fn report_backlog(&self) {
        let now = Instant::now();
        let stuck =
            self.queues.lock().values().filter(|queue| queue.due.is_some_and(|due| due < now)).count();
        if stuck > 0 {
            self.report(&format!("{stuck} of its conversations are stuck"));
        }
    }

    fn report(&self, reason: &str) {
        let bot = self.bot.user.clone();
        let reason = reason.to_owned();
        self.bot.plugin.diagnostics.report(Problem::Backlog { bot, reason });
    }

    /// Repeats a request until the store responds.
    async fn persist<T, F: Future<Output = Result<T, StorageError>>>(&self, request: impl Fn() -> F) -> T {
        let _busy = tracker(Fixture::of(self.node)).begin();
        let began = Instant::now();
        loop {
            match request().await {
                Ok(result) => return result,
                Err(error) if began.elapsed() > MAX_QUIET_WAIT => self.report(&error.to_string()),
                Err(_) => {}
            }
            sleep(STORE_RETRY_DELAY).await;
        }
    }

    async fn next_page(&self, after: Option<u64>, is_due: bool) -> Page {
        if !is_due {
            // Either way, the inbox is read.
            let _ = timeout(POLL_INTERVAL, self.bot.wake.notified()).await;
        }
        self.persist(|| Box::pin(self.read_page(after))).await
    }

    /// Reads the messages after a number, and acknowledges those that need no reply.
    async fn read_page(&self, after: Option<u64>) -> Result<Page, StorageError> {
        let storage = &self.node.storage;
        let user = || self.bot.user.clone();
        let entries =
            storage.ask(ListInbox { user: user(), device: None, after, limit: PAGE_MESSAGES }).await?;
        let last = entries.last().map(|entry| entry.seq).or(after);
        let has_more = entries.len() == PAGE_MESSAGES as usize;

        let mut questions = Vec::new();
        let mut ignored = Vec::new();
        if !entries.is_empty() {
            let seqs = entries.iter().map(|entry| entry.seq).collect();
            let messages = storage.ask(ReadInbox { user: user(), seqs }).await?;
            for entry in entries {
                let message = messages.iter().find(|message| message.id == entry.id);
                let question = match message.and_then(|message| own_xml::read_stanza(&message.xml)) {
                    Some(stanza) if !rooms::accept_invitation(self.node, self.bot, &stanza).await? => {
                        self.question_in(&entry, &stanza)
                    }
                    _ => None,
                };
                match question {
                    Some(question) => questions.push((question.conversation, entry)),
                    None => ignored.push(entry.id),
                }
            }
        }

        if !ignored.is_empty() {
            self.acknowledge(&ignored).await?;
            self.count("ignored", ignored.len());
        }
        Ok(Page { questions, last, has_more })
    }

    fn question_in(&self, entry: &InboxEntry, stanza: &Stanza) -> Option<Question> {
        if !allows(self.node, &entry.from, Ability::AskBots) || is_room(self.node, &entry.from) {
            return None;
        }
        Question::parse(entry.id, &entry.from, stanza, rooms::nick(self.bot))
    }

    async fn acknowledge(&self, ids: &[StanzaId]) -> Result<u32, StorageError> {
        let messages = ids.iter().map(|&id| InboxAck { user: self.bot.user.clone(), id, device: None });
        self.node.storage.run(AcknowledgeMessages { messages: messages.collect() }).await
    }

    /// Answers and acknowledges the first question of a conversation.
    async fn take_turn(&self, conversation: Conversation, entry: InboxEntry) -> Conversation {
        let result = tokio::select! {
            biased;
            () = self.stopped() => None,
            result = Box::pin(self.answer(&conversation, &entry)) => Some(result),
        };
        if let Some(result) = result {
            let ids = [entry.id];
            self.persist(|| self.acknowledge(&ids)).await;
            self.count(result, 1);
        }
        conversation
    }

    /// Runs the handler until it succeeds or has failed too often. Returns the result for the metrics.
    async fn answer(&self, conversation: &Conversation, entry: &InboxEntry) -> &'static str {
        let Server { node, bot, .. } = self;
        let is_crowded = self.enter(conversation);
        let mut failures = 0;
        let mut backoff = RERUN_BACKOFF;
        let mut first_run = None;
        self.set_due(conversation, Instant::now() + MAX_QUIET_WAIT);

        loop {
            let share = bot.plugin.conversations.take(self.holder(&conversation.sender)).await;
            // The message is read again for each attempt, because its sender can retract it.
            let read = || node.storage.ask(GetInboxMessage { user: bot.user.clone(), id: entry.id });
            let stanza = self.persist(read).await.and_then(|message| own_xml::read_stanza(&message.xml));
            let Some(question) = stanza.and_then(|stanza| self.question_in(entry, &stanza)) else {
                return "ignored";
            };

            self.set_due(conversation, *first_run.get_or_insert_with(Instant::now) + MESSAGE_TIME_LIMIT);
            let chat = Chat::new(node, bot, question.clone(), &is_crowded);
            let ending = match &question.text {
                None => Ok((Arc::clone(&chat).finish_with(ENCRYPTION_NOTICE).await, "ignored")),
                Some(_) if failures >= MAX_FAILURES => {
                    Ok((Arc::clone(&chat).finish_with(FAILURE_NOTICE).await, "failed"))
                }
                Some(_) => match self.call_handler(&question, &chat).await {
                    Ok(()) => {
                        let _busy = tracker(Fixture::of(node)).begin();
                        Ok(self.conclude(&chat).await)
                    }
                    Err(halt) => Err(halt),
                },
            };
            let halt = match ending {
                Ok((Ok(()), result)) => return result,
                Ok((Err(error), _)) => Halt::of(&error).or(Some(Halt::Undeliverable(error.to_string()))),
                Err(halt) => halt,
            };

            chat.settle().await;
            drop(share);
            let log = |what, reason| {
                let text = format!("a message from {} to {} {what}: {reason}", conversation.sender, bot.user);
                bot.plugin.diagnostics.log(true, &text);
            };

            match halt {
                None => {
                    failures += 1;
                    if failures == MAX_FAILURES {
                        continue;
                    }
                }
                Some(Halt::Outage(reason)) => {
                    log("will run again", reason);
                    self.set_due(conversation, first_run.unwrap_or_else(Instant::now) + MAX_QUIET_WAIT);
                }
                Some(Halt::Undeliverable(reason)) => {
                    log("gets no reply", reason);
                    return "undeliverable";
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Ends a run whose handler has returned or given up. Also returns the result for the metrics.
    async fn conclude(&self, chat: &Arc<Chat>) -> (Result<(), SendError>, &'static str) {
        let has_replied = chat.has_replied().await;
        let Some(error) = chat.abandoned.get() else {
            if has_replied {
                self.clear_failure();
            }
            return (Arc::clone(chat).finish().await, "handled");
        };
        let diagnostics = &self.bot.plugin.diagnostics;
        let bot = self.bot.user.clone();
        diagnostics.log(true, &format!("{bot} cannot answer: {error}"));
        diagnostics.report(Problem::Unable { bot, error: diagnostics.clean(error) });
        let chat = Arc::clone(chat);
        let sent = if has_replied { chat.finish().await } else { chat.finish_with(FAILURE_NOTICE).await };
        (sent, "failed")
    }

    fn clear_failure(&self) {
        let is_own =
            |problem: &Problem| matches!(problem, Problem::Unable { bot, .. } if *bot == self.bot.user);
        self.bot.plugin.diagnostics.withdraw(is_own);
    }

    /// The error is `None` if the handler itself has failed, which the plug-in's log shows.
    async fn call_handler(&self, question: &Question, chat: &Arc<Chat>) -> Result<(), Option<Halt>> {
        let Conversation { sender, room } = &question.conversation;
        let text = question.text.as_ref();
        let message = json!({
            "id": question.id.to_string(),
            "sender": sender.as_str(),
            "nick": question.nick,
            "body": text.map(|text| &text.body),
            "quote": text.and_then(|text| text.quote.as_ref()),
            "indirect": question.is_indirect.then_some(true),
            "room": room.as_ref().map(|room| room.as_str()),
        });

        let invocation =
            Invocation { input: message.to_string(), chat: Some(Arc::clone(chat)), ..Invocation::default() };
        let call =
            self.bot.plugin.call(self.node, self.bot.position, invocation, |_: IgnoredAny| Ok(((), "ok")));

        let mut halts = chat.halt.subscribe();
        tokio::select! {
            biased;
            Ok(halt) = halts.wait_for(Option::is_some) => Err(halt.clone()),
            result = call => result.map_err(|_| {
                let is_outage = chat.has_met_outage.load(Ordering::Relaxed) || !self.node.lease.holds();
                is_outage.then(|| Halt::Outage("the server was unavailable".to_owned()))
            }),
        }
    }

    /// Remote servers can make up any number of users and domains, so they all form one group.
    fn holder(&self, sender: &BareJid) -> Holder {
        let hasher = &self.node.seen_keys;
        let is_local = self.node.serves(sender.domain().as_str());
        Holder { sender: hasher.hash_one(sender), group: (!is_local).then(|| hasher.hash_one("remote")) }
    }

    /// Registers a question in its room. The result is true from when the room has two, until it has none.
    fn enter(&self, conversation: &Conversation) -> Arc<AtomicBool> {
        let mut rooms = self.rooms.lock();
        let own = Arc::default();
        let Some(room) = &conversation.room else { return own };
        rooms.retain(|_, is_crowded| is_crowded.strong_count() > 0);
        let shared = rooms.entry(room.clone()).or_insert_with(|| Arc::downgrade(&own)).upgrade();
        let shared = shared.unwrap_or_default();
        shared.store(!Arc::ptr_eq(&shared, &own), Ordering::Relaxed);
        shared
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        let queued: usize = self.queues.lock().values().map(|queue| queue.questions.len()).sum();
        self.add_backlog(-(queued as i64));
        // This node would never learn that the next host can answer.
        self.clear_failure();
    }
}
