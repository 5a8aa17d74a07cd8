//! PURE: which message the client gets next, and in which form (promises 3, 4 and 19 of `docs/contributors/promises.md`).
//!
//! The store numbers the messages of an account. One cursor passes each number once, and there the session sends the message
//! itself, its carbon copy or nothing. Notifications normally supply the messages. The store supplies the rest, one [`Read`] at a
//! time: messages whose notifications are missing, and pending messages that no session has, in *passes* over the inbox. Those
//! that a pass finds behind the cursor, such as offline messages (XEP-0160), are *late* and go first.

pub mod recent_ids;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::queues::reorder_buffer::{Item, ReorderBuffer};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{FullJid, Jid};
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::Mailbox;

use crate::core::faults::{self, Fault};
use crate::core::message_entry::{self, CopyDirection, Entry};
use crate::core::pipeline::Effects;
use crate::core::timers::scaled;
use crate::routing::messages::timestamps::is_delayed;
use recent_ids::RecentIds;

/// Maximum number of stanzas that queue behind stored messages. Their bytes count against the mailbox.
pub(crate) const MAX_QUEUED_STANZAS: usize = 1_024;

/// How long a missing message may still be in flight before it is read from the store: notifications from two nodes may arrive in
/// either order.
const REORDER_TIME: Duration = Duration::from_millis(20);

/// How long messages for a session without presence wait, if older messages of the account are pending.
const EARLY_MESSAGE_DELAY: Duration = Duration::from_secs(5);

/// Delay before a failed request to the store is retried.
pub(crate) const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long responses wait for the backlog, and how many of them. Clients also use them to check their connection.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_HELD_RESPONSES: usize = 16;

/// A stanza for a session.
#[derive(Debug)]
pub struct IncomingStanza {
    /// The stanza.
    pub stanza: Stanza,
    /// Which other sessions receive it.
    pub share: OtherReceivers,
}

/// The current facts that the decisions depend on.
pub(crate) trait Surroundings {
    /// The session's address and bind.
    fn session(&self) -> (&FullJid, BindIndex);
    fn is_connected(&self) -> bool;
    /// Whether the outbox has space for another message.
    fn can_send(&self) -> bool;
    /// Whether messages stay pending in the store until a client has them.
    fn has_inbox(&self) -> bool;
    /// Whether the priority is not negative (RFC 6121 §8.5.2.1.1), and the client does not fetch pending messages itself (XEP-0013).
    fn takes_pending(&self) -> bool;
    fn wants_carbons(&self) -> bool;
    /// Whether one of these sessions of the account still exists.
    fn is_any_live(&self, sessions: &[BindIndex]) -> bool;
    /// Whether the router would choose the session for a message to the account's bare JID.
    fn is_preferred_for(&self, message: &Stanza) -> bool;
    /// Whether the client was sent the carbon copy of this message, or is known to have the message.
    fn has_copy(&self, id: StanzaId) -> bool;
    /// Whether this message is on its way to the client.
    fn is_unreceived(&self, id: StanzaId) -> bool;
}

/// An output of [`Delivery::poll`].
#[derive(Debug)]
pub(crate) enum Action {
    /// Send the message itself.
    Original(Arc<Entry>),
    /// Send its carbon copy, if XEP-0280 has one for it.
    Copy(Arc<Entry>),
    /// The client was sent the copy of this pending message. Its acknowledgement counts for the message.
    Substitute(StanzaId),
    /// Remove a retracted message from the inbox.
    Discard(StanzaId),
    /// A message has arrived a second time, and is dropped.
    Duplicate,
    /// Process a stanza that has waited for earlier messages.
    Stanza(IncomingStanza),
    /// Ask the store, and pass the result to [`Delivery::on_read`].
    Read(Read),
    /// Send the responses that have waited for the backlog.
    Respond(Vec<Response>),
}

/// A question to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Read {
    /// The account's last number, which reveals lost notifications.
    Mailbox { after_crash: bool },
    /// Whether messages are pending that no session has.
    HasPending,
    /// Claims the next page of them.
    Page(Page),
    /// The messages with these numbers, both included.
    Gap { first: u64, last: u64 },
}

/// A page of a pass over the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Page {
    /// Each pass needs a new number in the store.
    pub(crate) pass: u32,
    /// Where the previous page has ended.
    pub(crate) after: Option<u64>,
    /// Whether the page includes messages that are already assigned to this session.
    pub(crate) takes_own: bool,
    /// The highest number that was known when the pass began.
    known_to: u64,
}

/// The result of a [`Read`].
#[derive(Debug)]
pub(crate) enum ReadResult {
    Mailbox(Mailbox),
    HasPending(bool),
    /// `next` is where the following page begins, if there is one.
    Page {
        messages: Vec<Entry>,
        next: Option<u64>,
    },
    /// All messages that still exist, up to the number `through`.
    Gap {
        messages: Vec<Entry>,
        through: u64,
    },
    Failed,
}

/// A response that clients take for the end of their catch-up: they treat every later message as live.
#[derive(Debug)]
pub(crate) enum Response {
    /// To a ping after the first presence. These effects produce it.
    Ping(Effects),
    /// To `<r/>` after a resumption (XEP-0198).
    Acknowledgement,
}

/// The read that is in progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Reading {
    #[default]
    Idle,
    /// A gap is read at this time, unless notifications close it.
    Reordering(Instant),
    Busy(Read),
    /// The store has failed, and is not asked before this time.
    Failed(Instant),
}

/// The need for another pass over the inbox, in ascending urgency.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum NextPass {
    #[default]
    None,
    /// Other sessions may have left messages. Newer ones wait only while the client is connected.
    Leftovers,
    /// It also covers the session's own messages, whose notifications may be lost. Newer ones wait.
    Complete,
    /// As `Complete`, once the route table has the session's priority. Until then, more offline messages can be stored.
    AfterCommit,
}

/// Whether messages wait for the first presence, so that older pending ones can precede them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Early {
    /// It is not known yet whether older ones are pending.
    Unchecked,
    Until(Instant),
    #[default]
    Over,
}

/// The time from the first presence or a resumption until the backlog of that moment is queued.
#[derive(Debug)]
struct CatchUp {
    /// The last number of the backlog.
    target: u64,
    is_resumed: bool,
    held: Vec<Response>,
    /// Set by the first held response.
    deadline: Option<Instant>,
}

/// An item without a number.
#[derive(Debug)]
enum Unnumbered {
    /// A message that is not stored in this account.
    Entry(Arc<Entry>),
    Stanza(IncomingStanza),
}

/// Everything that queues for the client of one session.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// The cursor, and what is ahead of it.
    buffer: ReorderBuffer<Arc<Entry>, Unnumbered>,
    late: BTreeMap<u64, Arc<Entry>>,
    /// The numbers ahead of the cursor whose messages were claimed with a `<delay/>`. The buffer may have dropped them.
    delayed: BTreeSet<u64>,
    /// The highest number of a late message that came as a notification. Its sender may have sent more after it.
    last_late_notification: u64,
    /// Until then, more such notifications are collected, because they can arrive in any order.
    collects_until: Option<Instant>,
    reading: Reading,
    /// The next page of the current pass.
    page: Option<Page>,
    passes: u32,
    next_pass: NextPass,
    /// A pass has looked for every message up to this number.
    swept_to: u64,
    early: Early,
    /// Whether a node has crashed since the last [`Read::Mailbox`] began.
    has_crashed: bool,
    recheck_at: Option<Instant>,
    catch_up: Option<Box<CatchUp>>,
    recent: RecentIds,
}

impl Delivery {
    /// Starts a new stream after `last`, the number of the account's last message.
    pub(crate) fn start(&mut self, last: u64, around: &impl Surroundings) {
        self.buffer.start_after(last);
        self.early = if around.has_inbox() { Early::Unchecked } else { Early::Over };
    }

    /// Continues the stream of another actor, whose cursor was at `position`, and which has received the `recent` messages.
    pub(crate) fn start_moved(&mut self, position: Option<u64>, last: u64, recent: RecentIds) {
        self.buffer.start_after(position.unwrap_or(last));
        self.buffer.expect_up_to(last);
        self.recent = recent;
        self.on_resumed(true);
    }

    /// Looks for lost notifications at this time. Nodes do not notify a session that their route table does not have yet.
    pub(crate) fn recheck_at(&mut self, time: Instant) {
        self.recheck_at = Some(time);
    }

    /// The stream continues on a new connection. Usually all messages are in the outbox, so it `needs_pass` only for other reasons.
    pub(crate) fn on_resumed(&mut self, needs_pass: bool) {
        if needs_pass || self.next_pass != NextPass::None {
            self.next_pass = NextPass::Complete;
        }
        self.begin_catch_up(true);
    }

    /// The session becomes available. New messages wait for the pass after [`on_reachable`](Self::on_reachable).
    pub(crate) fn on_available(&mut self) {
        self.next_pass = NextPass::AfterCommit;
        self.begin_catch_up(false);
    }

    /// The route table has the priority with which the session has become available.
    pub(crate) fn on_reachable(&mut self) {
        self.next_pass = NextPass::Complete;
    }

    /// The session is unavailable or has a negative priority, so no pending messages will precede new ones.
    pub(crate) fn on_unavailable(&mut self) {
        self.early = Early::Over;
    }

    /// Messages may be pending that no session has.
    pub(crate) fn request_pass(&mut self) {
        self.next_pass = self.next_pass.max(NextPass::Leftovers);
    }

    /// A message for this session was left in the store. New messages wait behind it.
    pub(crate) fn require_pass(&mut self) {
        self.next_pass = self.next_pass.max(NextPass::Complete);
    }

    /// A node has crashed, and may have stored messages without notifying anyone. New messages wait for the store's answer.
    pub(crate) fn on_crash(&mut self) {
        self.has_crashed = true;
    }

    /// Messages up to this number exist.
    pub(crate) fn expect_up_to(&mut self, number: u64) {
        self.buffer.expect_up_to(number);
    }

    /// Adds the notification of a message. Returns it if it has no number and the queue is full.
    pub(crate) fn notify(
        &mut self,
        entry: Arc<Entry>,
        around: &impl Surroundings,
        now: Instant,
    ) -> Result<(), Arc<Entry>> {
        let Some(number) = entry.number else {
            if self.queued_stanzas() >= MAX_QUEUED_STANZAS {
                return Err(entry);
            }
            self.buffer.insert_unnumbered(Unnumbered::Entry(entry));
            return Ok(());
        };
        let late = self.buffer.insert(number, entry);
        let Some(late) = late.filter(|late| is_assigned(late, around)) else { return Ok(()) };
        if late.is_pending && number <= self.swept_to && around.takes_pending() {
            // A pass has looked for it. Either the client has it, or another device has claimed it and newer messages were sent.
            self.require_pass();
        } else {
            self.late.insert(number, late);
            self.last_late_notification = self.last_late_notification.max(number);
            self.collects_until.get_or_insert(now + REORDER_TIME);
        }
        Ok(())
    }

    /// Queues a stanza behind the messages that are known now.
    pub(crate) fn queue_stanza(&mut self, incoming: IncomingStanza) {
        self.buffer.insert_unnumbered(Unnumbered::Stanza(incoming));
    }

    /// Removes the queued stanzas that are `selected`, in order.
    pub(crate) fn take_stanzas(&mut self, selected: impl Fn(&Stanza) -> bool) -> Vec<IncomingStanza> {
        let is_selected = |item: &Unnumbered| matches!(item, Unnumbered::Stanza(it) if selected(&it.stanza));
        let stanzas = self.buffer.extract_unnumbered(is_selected).into_iter().filter_map(|item| match item {
            Unnumbered::Stanza(incoming) => Some(incoming),
            Unnumbered::Entry(_) => None,
        });
        stanzas.collect()
    }

    /// The number of queued items that the store does not have.
    pub(crate) fn queued_stanzas(&self) -> usize {
        self.buffer.unnumbered_len()
    }

    /// Their senders.
    pub(crate) fn queued_senders(&self) -> impl Iterator<Item = Option<&Jid>> {
        self.buffer.unnumbered().map(|item| match item {
            Unnumbered::Entry(entry) => entry.message.as_ref()?.from(),
            Unnumbered::Stanza(incoming) => incoming.stanza.from(),
        })
    }

    /// The cursor: the last number that the session has passed.
    pub(crate) fn position(&self) -> Option<u64> {
        self.buffer.position()
    }

    /// The numbers of the messages that must keep their `<delay/>` if they are read again. After a claim, the store no longer knows
    /// that a message was redirected.
    pub(crate) fn delayed_numbers(&self) -> BTreeSet<u64> {
        self.delayed.clone()
    }

    fn remember_delayed(&mut self, claimed: &[Entry]) {
        let has_delay =
            |entry: &&Entry| entry.message.as_ref().is_some_and(|it| is_delayed(it, &entry.account));
        self.delayed.extend(claimed.iter().filter(has_delay).filter_map(|entry| entry.number));
        let position = self.position();
        self.delayed.retain(|number| Some(*number) > position);
    }

    /// Whether messages or stanzas are queued.
    pub(crate) fn has_pending(&self) -> bool {
        self.buffer.has_pending() || !self.late.is_empty()
    }

    /// As [`has_pending`](Self::has_pending), without late messages from the inbox, whose senders have long moved on.
    pub(crate) fn has_live_pending(&self) -> bool {
        self.buffer.has_pending() || !self.has_sent(self.last_late_notification)
    }

    /// Whether messages wait for the session's first presence.
    pub(crate) fn is_early(&self) -> bool {
        self.early != Early::Over
    }

    /// Whether new messages wait for older ones that the store may have.
    pub(crate) fn is_blocked(&self, around: &impl Surroundings) -> bool {
        self.page.is_some()
            || self.next_pass > NextPass::Leftovers
            || self.next_pass == NextPass::Leftovers && around.is_connected()
            || self.has_crashed
            || self.is_checking()
    }

    /// Whether the store is being asked what a crashed node has stored. Headlines wait for that too, unless the store fails.
    pub(crate) fn is_checking(&self) -> bool {
        match self.reading {
            Reading::Busy(Read::Mailbox { after_crash: true }) => true,
            Reading::Failed(_) => false,
            _ => self.has_crashed,
        }
    }

    /// Returns whether the session receives a message for the first time, and remembers its id.
    pub(crate) fn remember_if_new(&mut self, id: StanzaId, around: &impl Surroundings, now: Instant) -> bool {
        !around.is_unreceived(id) && self.recent.insert(id, now)
    }

    pub(crate) fn recent(&self) -> &RecentIds {
        &self.recent
    }

    fn has_sent(&self, number: u64) -> bool {
        self.position().is_none_or(|position| position >= number)
            && self.late.range(..=number).next().is_none()
    }

    fn begin_catch_up(&mut self, is_resumed: bool) {
        self.early = Early::Over;
        let mut catch_up =
            CatchUp { target: self.buffer.highest(), is_resumed, held: Vec::new(), deadline: None };
        if let Some(earlier) = self.catch_up.take() {
            catch_up.is_resumed |= earlier.is_resumed;
            catch_up.held = earlier.held;
            // An acknowledgement belongs to the connection that has asked for it.
            catch_up.held.retain(|response| !is_resumed || matches!(response, Response::Ping(_)));
            if !catch_up.held.is_empty() {
                catch_up.deadline = earlier.deadline;
            }
        }
        self.catch_up = Some(Box::new(catch_up));
    }

    /// Keeps a response until the backlog is queued. Returns it if it need not wait.
    pub(crate) fn hold(&mut self, response: Response, now: Instant) -> Option<Response> {
        let applies = |catch_up: &&mut CatchUp| catch_up.is_resumed || matches!(response, Response::Ping(_));
        let Some(catch_up) = self.catch_up.as_deref_mut().filter(applies) else { return Some(response) };
        if faults::makes(Fault::ResponseOvertakes) {
            return Some(response);
        }
        catch_up.held.push(response);
        catch_up.deadline.get_or_insert(now + scaled(CATCH_UP_TIMEOUT));
        if catch_up.held.len() >= MAX_HELD_RESPONSES {
            catch_up.deadline = Some(now);
        }
        None
    }

    /// Whether [`hold`](Self::hold) may keep a response.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.catch_up.is_some()
    }

    /// Stops holding responses, and returns them.
    pub(crate) fn end_catch_up(&mut self) -> Vec<Response> {
        self.catch_up.take().map(|catch_up| catch_up.held).unwrap_or_default()
    }

    /// Applies the result of the read that is in progress.
    pub(crate) fn on_read(&mut self, result: ReadResult, around: &impl Surroundings, now: Instant) {
        let Reading::Busy(read) = std::mem::take(&mut self.reading) else { return };
        if let ReadResult::Page { messages, .. } = &result {
            self.remember_delayed(messages);
        }

        match (read, result) {
            (Read::Mailbox { after_crash }, ReadResult::Mailbox(Mailbox { last, pending })) => {
                self.expect_up_to(last);
                if after_crash && around.has_inbox() && (pending > 0 || !around.is_connected()) {
                    self.require_pass();
                }
            }
            (Read::HasPending, ReadResult::HasPending(true)) if self.is_early() => {
                self.early = Early::Until(now + EARLY_MESSAGE_DELAY);
            }
            (Read::HasPending, _) => self.early = Early::Over,

            (Read::Page(_), ReadResult::Page { .. }) if !around.is_connected() => {
                // By the time the client is back, these messages may be retracted or with another session.
                self.page = None;
                self.require_pass();
            }
            (Read::Page(page), ReadResult::Page { messages, next }) => {
                if let (Some(catch_up), Some(last)) = (&mut self.catch_up, messages.last()) {
                    // Their notifications may not have arrived yet.
                    catch_up.target = catch_up.target.max(last.number.unwrap_or(0));
                }
                for entry in messages {
                    self.add_claimed(Arc::new(entry), around);
                }
                self.expect_up_to(next.unwrap_or(0));
                self.swept_to = self.swept_to.max(next.unwrap_or(page.known_to));
                self.page = next.map(|after| Page { after: Some(after), ..page });
            }

            (Read::Gap { .. }, ReadResult::Gap { messages, through }) => {
                let entries = messages.into_iter().filter_map(|mut entry| {
                    // Once a device has acknowledged a message, the store no longer knows which sessions were chosen.
                    if !entry.is_pending && is_chosen(&entry, around) {
                        entry.owed = vec![around.session().1];
                    }
                    Some((entry.number?, Arc::new(entry)))
                });
                self.buffer.fill_gap(entries, through);
            }

            (read, _) => {
                self.has_crashed |= read == Read::Mailbox { after_crash: true };
                if read == (Read::Mailbox { after_crash: false }) {
                    self.recheck_at(now);
                }
                self.reading = Reading::Failed(now + STORE_RETRY_DELAY);
            }
        }
    }

    fn add_claimed(&mut self, claimed: Arc<Entry>, around: &impl Surroundings) {
        let (Some(number), id) = (claimed.number, claimed.id) else { return };
        let is_new = !around.is_unreceived(id) && !self.recent.contains(id);
        if let Some(late) = self.buffer.replace(number, claimed)
            && is_new
        {
            self.late.insert(number, late);
        }
    }

    /// When [`poll`](Self::poll) has to be called even without an input.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let (read, recheck) = match self.reading {
            Reading::Idle => (None, self.recheck_at),
            Reading::Reordering(at) => (Some(at), self.recheck_at),
            Reading::Failed(at) => (Some(at), None),
            Reading::Busy(_) => (None, None),
        };
        let early = if let Early::Until(at) = self.early { Some(at) } else { None };
        let catch_up = self.catch_up.as_ref().and_then(|catch_up| catch_up.deadline);
        [read, recheck, early, catch_up, self.collects_until].into_iter().flatten().min()
    }

    /// Returns the next action. After each input, it has to be called until there is none.
    pub(crate) fn poll(&mut self, around: &impl Surroundings, now: Instant) -> Option<Action> {
        self.collects_until.take_if(|until| *until <= now);
        if matches!(self.early, Early::Until(until) if until <= now) {
            self.early = Early::Over;
        }
        if self.next_pass != NextPass::None && !around.takes_pending() {
            self.next_pass = NextPass::None;
        }
        let is_waiting = self.collects_until.is_some() || self.is_early() || self.is_checking();
        let may_send = self.has_pending() && !is_waiting && around.can_send();
        if may_send && let Some(action) = self.next_item(around, now) {
            return Some(action);
        }
        if let Some(read) = self.next_read(may_send, around, now) {
            self.reading = Reading::Busy(read);
            return Some(Action::Read(read));
        }
        let catch_up = self.catch_up.as_ref()?;
        let is_done = !self.is_blocked(around) && self.has_sent(catch_up.target);
        let is_over = is_done || catch_up.deadline.is_some_and(|deadline| deadline <= now);
        is_over.then(|| Action::Respond(self.end_catch_up()))
    }

    /// The last number that may be sent: no older message that a pass could still find would be overtaken.
    fn limit(&self, around: &impl Surroundings) -> u64 {
        match self.is_blocked(around) {
            true => self.page.and_then(|page| page.after).unwrap_or(self.swept_to),
            false => u64::MAX,
        }
    }

    fn next_item(&mut self, around: &impl Surroundings, now: Instant) -> Option<Action> {
        let limit = self.limit(around);
        self.buffer.set_limit(limit);
        loop {
            let swept_to = self.swept_to;
            let mut is_held = false;
            let item = match self.late.first_entry() {
                Some(late) => (*late.key() <= limit).then(|| Item::Message(late.remove())),
                None => self.buffer.pop(|entry| {
                    // The message stays at the cursor until a pass has tried to claim it. If a recipient has acknowledged it before
                    // leaving, the pass does not find it, and the client still needs its copy.
                    is_held = entry.number > Some(swept_to) && is_orphan(entry, around);
                    is_held && !faults::makes(Fault::OrphanSkipped)
                }),
            };

            if is_held {
                // Without a connection there is no pass, so later messages have to stay in the store.
                if around.is_connected() {
                    self.request_pass()
                } else {
                    self.require_pass()
                }
                return None;
            }

            match item? {
                Item::Unnumbered(Unnumbered::Stanza(incoming)) => return Some(Action::Stanza(incoming)),
                Item::Message(entry) | Item::Unnumbered(Unnumbered::Entry(entry)) => {
                    if gets_original(&entry, around) {
                        return Some(self.send_once(entry, around, now));
                    } else if around.wants_carbons() {
                        return Some(Action::Copy(entry));
                    }
                }
            }
        }
    }

    fn send_once(&mut self, entry: Arc<Entry>, around: &impl Surroundings, now: Instant) -> Action {
        if entry.message.is_none() {
            Action::Discard(entry.id)
        } else if around.has_copy(entry.id) && !faults::makes(Fault::OriginalFollowsCopy) {
            if entry.is_pending { Action::Substitute(entry.id) } else { Action::Duplicate }
        } else if self.remember_if_new(entry.id, around, now) {
            Action::Original(entry)
        } else {
            Action::Duplicate
        }
    }

    /// Gaps are read only while the client takes messages, which bounds the buffer.
    fn next_read(&mut self, may_send: bool, around: &impl Surroundings, now: Instant) -> Option<Read> {
        let gap_at = match self.reading {
            Reading::Busy(_) => return None,
            Reading::Failed(until) if now < until => return None,
            Reading::Reordering(at) => at,
            Reading::Idle | Reading::Failed(_) => now + REORDER_TIME,
        };
        self.reading = Reading::Idle;

        if self.has_crashed || self.recheck_at.take_if(|at| *at <= now).is_some() {
            return Some(Read::Mailbox { after_crash: std::mem::take(&mut self.has_crashed) });
        }
        if self.early == Early::Unchecked && self.has_pending() {
            return Some(Read::HasPending);
        }

        self.buffer.set_limit(self.limit(around));
        if may_send && let Some((first, last)) = self.buffer.gap() {
            // Messages that were pending have no notifications to wait for.
            if gap_at <= now || self.is_blocked(around) {
                return Some(Read::Gap { first, last });
            }
            self.reading = Reading::Reordering(gap_at);
        }

        let is_due = matches!(self.next_pass, NextPass::Leftovers | NextPass::Complete);
        if is_due && self.page.is_none() && around.is_connected() {
            self.passes += 1;
            let takes_own = std::mem::take(&mut self.next_pass) == NextPass::Complete;
            self.page =
                Some(Page { pass: self.passes, after: None, takes_own, known_to: self.buffer.highest() });
        }

        // Each page is sent before the next is read, so the first messages arrive soon, however many are pending.
        let page = self.page.filter(|page| around.is_connected() && self.has_sent(page.after.unwrap_or(0)));
        page.map(Read::Page)
    }
}

/// Whether the router has chosen the session, or the session has taken over the address of a chosen one that is gone.
fn is_assigned(entry: &Entry, around: &impl Surroundings) -> bool {
    let (jid, index) = around.session();
    let has_address =
        || entry.message.as_ref().and_then(Stanza::to).is_some_and(|to| to.as_str() == jid.as_str());
    entry.is_recipient(index) || entry.is_pending && has_address() && !around.is_any_live(&entry.owed)
}

/// Whether the session should claim a message whose recipients are gone, or which had none.
fn is_orphan(entry: &Entry, around: &impl Surroundings) -> bool {
    entry.is_pending
        && !is_assigned(entry, around)
        && around.takes_pending()
        && !around.is_any_live(&entry.owed)
}

/// Whether the router would choose the session for a stored message now.
fn is_chosen(entry: &Entry, around: &impl Surroundings) -> bool {
    let is_received = entry.way == CopyDirection::Received && entry.number.is_some();
    if !is_received {
        return false;
    }
    let Some(message) = &entry.message else { return false };

    match message.to().filter(|to| to.resource().is_some()) {
        Some(to) => to.as_str() == around.session().0.as_str(),
        None => around.is_preferred_for(message),
    }
}

/// Whether the client gets the message itself, and not its copy.
fn gets_original(entry: &Entry, around: &impl Surroundings) -> bool {
    if is_assigned(entry, around) {
        return true;
    }
    let has_copy = || {
        around.wants_carbons()
            && entry.message.as_ref().is_some_and(|it| message_entry::is_eligible(it, entry.way))
    };
    // A chosen session was overlooked if it became available during the commit; its client may have read the archive meanwhile.
    // If the recipients are gone, it may have been one of them before it moved. A message that had none is only ever claimed: if
    // a pass has not found it, it was purged or read elsewhere.
    let was_meant = || !(entry.owed.is_empty() || around.takes_pending() && has_copy());
    is_chosen(entry, around) && (around.is_any_live(&entry.owed) || entry.is_pending && was_meant())
}
