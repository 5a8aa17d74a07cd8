//! A connection after the bind: passes elements to its session until one side ends.
//!
//! A connection spends nearly all its life here, waiting, and a future is as large as its largest step. So each step that is
//! not waiting for the client is boxed, and needs memory only while it runs.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::task::JoinHandle;
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use minidom::Element;
use tokio::io::ReadHalf;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use althing_base::runtime::connections::ByAddress;
use althing_base::runtime::throttle::BurstThrottle;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::effects_after_close;
use althing_engine::core::pipeline::Effects;
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::{self, ended_backlogs, failover, held_senders};
use althing_engine::session::account_rates::{AccountLimit, AccountRate, AccountRates};
use althing_engine::session::disconnects::Device;
use althing_engine::session::handle::{EndReason, Pacing, Progress, SessionHandle, Work};
use althing_engine::session::outbox::{Attachment, MIN_BYTES_PER_TIMEOUT, Outbox};
use althing_proto::stream::{Action, Input, StreamMachine};

use super::early_responses::EarlyResponses;
use super::portions::Portion;
use super::silence::{Silence, ask};
use super::{Connection, keepalives, read, writer};
use crate::socket::{Socket, linger};
use crate::{login, refusals};

/// While the session waits, at most this many bytes are read from the client to find its acknowledgements and responses.
const MAX_READ_AHEAD_BYTES: usize = 256 * 1024;
/// If these bytes have no acknowledgement and the session still waits after this time, the next window is written without one.
const FORCED_WINDOW_DELAY: Duration = Duration::from_millis(100);
/// Interval of the checks during a pause. It is shorter than any `limits.ack_timeout_s`.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a client's pings are looked for while its backlog from a database failover drains.
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The search for responses behind a held request.
#[derive(Default)]
struct Search {
    responses: EarlyResponses,
    /// How many actions of `Established::read_ahead` it has seen.
    examined: usize,
}

/// A connection with a session. The fields that [`Connection`] has too are explained there.
pub(super) struct Established {
    node: Arc<NodeContext>,
    session: Arc<SessionHandle>,
    machine: StreamMachine,
    reader: ReadHalf<Socket>,
    writer: JoinHandle<()>,
    outbox: Rc<Outbox>,
    attachment: Option<Attachment>,
    peer: IpAddr,
    silence: Silence,
    /// Elements that the session has not got yet.
    elements: VecDeque<Element>,
    /// Actions for what was read while the session waited.
    read_ahead: Vec<Action>,
    /// Set from a database failover until the session has caught up with the client.
    next_backlog_check: Option<Instant>,
    rate: Arc<AccountRate>,
    /// Bytes that were read, and are not counted in `rate` yet.
    uncharged_bytes: usize,
    has_ended_cleanly: bool,
    kept: Vec<u8>,
    _by_address: Option<ByAddress>,
}

impl Established {
    /// Starts to write what the session has for the client.
    pub(super) fn new(connection: Connection, session: Arc<SessionHandle>) -> Box<Self> {
        let Connection {
            node,
            machine,
            tap,
            socket,
            peer,
            outbox,
            attachment,
            early,
            early_bytes,
            has_ended_cleanly,
            kept,
            by_address,
            ..
        } = connection;
        tap.set_session(&session.jid);

        let (reader, write_half) = tokio::io::split(socket);
        let writer = {
            let node = Arc::clone(&node);
            let outbox = Rc::clone(&outbox);
            actix_rt::spawn(async move { writer::run(&node, write_half, outbox, Some(&*tap)).await })
        };
        let silence = Silence::new(&node.config().limits);
        early.iter().for_each(|element| log_arrival(element, &session));
        let rate = node.state::<AccountRates>().register(session.jid.to_bare(), Instant::now());
        Box::new(Established {
            node,
            session,
            machine,
            reader,
            writer,
            outbox,
            attachment: Some(attachment),
            peer,
            silence,
            elements: early,
            read_ahead: Vec::new(),
            next_backlog_check: None,
            rate,
            uncharged_bytes: early_bytes,
            has_ended_cleanly,
            kept,
            _by_address: by_address,
        })
    }

    /// Serves the stream to its end.
    pub(super) async fn run(mut self: Box<Self>) {
        while (self.elements.is_empty() && self.uncharged_bytes == 0) || self.pass_elements().await {
            let Some(actions) = self.next_actions().await else { break };
            let mut closing_bytes = self.perform(actions);
            if self.machine.is_ended() {
                if !self.has_ended_cleanly {
                    self.outbox.note_disconnect(Reason::ConnectionLost);
                }
                self.pass_elements().await;
                if self.has_ended_cleanly || !self.outbox.is_managed() {
                    self.outbox.close(closing_bytes.freeze());
                } else {
                    self.outbox.detach(closing_bytes.freeze());
                }
                break;
            }
            // The machine's answer to a ping of the WebSocket.
            if !closing_bytes.is_empty() && self.outbox.push_ready(closing_bytes.split().freeze()).is_err() {
                self.outbox.note_disconnect(Reason::SlowConsumer);
                self.outbox.hang_up();
            }
        }
        Box::pin(self.finish()).await;
    }

    /// Lets the session process the elements, as fast as the account may go on. Returns `false` if the session or
    /// the stream has ended.
    async fn pass_elements(&mut self) -> bool {
        Box::pin(async {
            let mut elements = std::mem::take(&mut self.elements);
            let has_only_bytes = elements.is_empty() && !self.machine.is_ended();
            if self.node.lease.holds() {
                elements.retain(|element| !self.outbox.take_acknowledgement(element));
            }

            let node = Arc::clone(&self.node);
            let mut search = None;
            let mut bytes = std::mem::take(&mut self.uncharged_bytes);
            loop {
                let limit = AccountLimit::of(&node.config().limits);
                let Portion { pause_until, work } =
                    Portion::take(&node, &self.rate, &mut elements, std::mem::take(&mut bytes));
                if let Some(until) = pause_until
                    && !Box::pin(self.pause(until, limit)).await
                {
                    return false;
                }

                if has_only_bytes {
                    return true;
                }
                if !self.process(work, &mut elements, &mut search).await {
                    self.elements = elements;
                    return false;
                }
                if elements.is_empty() {
                    return true;
                }
            }
        })
        .await
    }

    /// Lets the session process a portion, which `later` follows. Returns `false` if the session has ended.
    async fn process(
        &mut self,
        mut work: Work,
        later: &mut VecDeque<Element>,
        search: &mut Option<Search>,
    ) -> bool {
        let is_urgent = search.as_ref().is_some_and(|search| search.responses.has_urgent_stanza());
        work.pacing = if is_urgent { Pacing::Urgent } else { Pacing::On };
        loop {
            let (retry, mut held) = match self.advance_reading(work, later).await {
                Progress::Done => return true,
                Progress::Ended => return false,
                Progress::Waiting(retry, held) => (retry, held),
            };

            let search = search.get_or_insert_with(|| {
                let mut search = Search::default();
                for element in held.elements.iter_mut().chain(later.iter_mut()) {
                    search.responses.examine(element);
                }
                search
            });
            for action in self.read_ahead.iter_mut().skip(search.examined) {
                if let Action::Element(element) = action {
                    search.responses.examine(element);
                }
            }
            search.examined = self.read_ahead.len();

            // XEP-0198 §4: the response is not withheld. Clients use `<r/>` to check their connection.
            if search.responses.take_ack_request()
                && self.outbox.is_managed()
                && self.outbox.push_early_answer().is_err()
            {
                self.outbox.note_disconnect(Reason::SlowConsumer);
                self.outbox.hang_up();
            }
            if let Some(responses) = search.responses.take_work()
                && matches!(self.advance_reading(responses, later).await, Progress::Ended)
            {
                return false;
            }

            held.pacing = match self.wait_for_credit(retry).await {
                Pacing::On if search.responses.has_urgent_stanza() => Pacing::Urgent,
                pacing => pacing,
            };
            work = held;
        }
    }

    /// Lets the session process the work, and awaits the futures that it returns, except for that of a held request. Reads
    /// acknowledgements meanwhile.
    async fn advance_reading(&mut self, mut work: Work, later: &mut VecDeque<Element>) -> Progress {
        let node = Arc::clone(&self.node);
        let session = Arc::clone(&self.session);
        if self.next_backlog_check.is_some() && node.sessions.get(session.index).is_none() {
            // A closed mailbox would discard the work.
            ended_backlogs::settle(&node, &session.jid, session.pressure(), work.elements);
            return Progress::Ended;
        }

        loop {
            let (future, mut rest) = tokio::select! {
                biased;
                progress = advance_until_held(&node, &session, work, self.next_backlog_check) => match progress {
                    Progress::Waiting(future, rest) if rest.pacing != Pacing::Held => (future, rest),
                    progress => return progress,
                },
                never = self.read_acknowledgements() => match never {},
            };

            if !self.outbox.is_managed() {
                held_senders::begin_backlog(&node, &session.jid, session.pressure());
            }
            let waiting = rest.elements.iter_mut().chain(later.iter_mut());
            keepalives::respond(&node, &session.jid, &self.outbox, waiting);

            let effects = Box::pin(self.outlast_failover(future)).await;
            self.next_backlog_check = Some(Instant::now() + BACKLOG_CHECK_INTERVAL);
            let Some(rest) = continue_with(&node, &session, effects, rest).await else {
                return Progress::Ended;
            };
            work = rest;
        }
    }

    /// Keeps the client connected until the session's `future` is complete. If the client leaves, its stanzas are still processed.
    async fn outlast_failover(&mut self, mut future: BoxFuture<'static, Effects>) -> Effects {
        let mut examined = 0;
        let mut is_connected = true;
        loop {
            let arrived = self.read_ahead.iter_mut().skip(examined).filter_map(|action| match action {
                Action::Element(element) => Some(element),
                _ => None,
            });
            keepalives::respond(&self.node, &self.session.jid, &self.outbox, arrived);
            examined = self.read_ahead.len();
            self.silence.note_activity();

            let has_space = self.uncharged_bytes < MAX_READ_AHEAD_BYTES;
            if !has_space {
                self.waive_acknowledgements();
            }
            let has_left = !is_connected || !self.outbox.is_open() || self.machine.is_ended();
            if has_left && !self.outbox.is_managed() {
                self.session.pressure().set_abandoned();
            }

            let may_read = has_space && !has_left;
            tokio::select! {
                biased;
                effects = &mut future => return effects,
                is_open = self.read_more(), if may_read => is_connected = is_open,
                () = sleep(PAUSE_CHECK_INTERVAL), if !has_space => {}
            }
        }
    }

    /// Keeps writing although the client's acknowledgements are out of reach, behind more stanzas than are buffered.
    fn waive_acknowledgements(&self) {
        match self.outbox.stalled().now_or_never() {
            Some(()) => self.outbox.force_window_open(),
            None => self.outbox.restart_timeout(),
        }
    }

    /// Waits until a held request can be retried, or the client has sent more. Returns how the request continues.
    async fn wait_for_credit(&mut self, retry: BoxFuture<'static, Effects>) -> Pacing {
        if self.machine.is_ended() {
            return Pacing::Off;
        }
        if self.uncharged_bytes < MAX_READ_AHEAD_BYTES {
            tokio::select! {
                            biased;
                            is_connected = self.read_more() => if !is_connected {
            self.outbox.note_disconnect(Reason::ConnectionLost);
                                self.outbox.hang_up();
                            },
                            _ = retry => {}
                        }
            return Pacing::On;
        }
        self.silence.note_activity();
        self.waive_acknowledgements();
        retry.await;
        // Its next BOSH request, without which it gets nothing, is out of reach too. So the requests proceed, and responses are buffered.
        if self.outbox.is_fetched() { Pacing::Off } else { Pacing::On }
    }

    /// Waits until the given time, or until a reload changes `limit`. Returns `false` if a managed stream has ended. The remaining
    /// stanzas then count as unread: they are not acknowledged, so a client that resumes sends them again (XEP-0198 §5).
    async fn pause(&mut self, until: Instant, limit: AccountLimit) -> bool {
        self.node.metrics.turns.count_account_pause();
        self.node.record(Event::of(Reason::Throttled, &self.session.jid).address(self.peer));

        let outbox = Rc::clone(&self.outbox);
        loop {
            // The answers of the client may be behind the stanzas that wait.
            outbox.restart_timeout();
            self.silence.note_activity();
            let now = Instant::now();
            if now >= until || limit != AccountLimit::of(&self.node.config().limits) {
                return true;
            }
            tokio::select! {
                biased;
                // Without stream management nothing is sent again, so what was read is still processed.
                () = outbox.ended() => return !outbox.is_managed(),
                () = sleep_until(until.min(now + PAUSE_CHECK_INTERVAL)) => {}
                never = self.read_acknowledgements() => match never {},
            }
        }
    }

    /// Reads on whenever the outbox needs an acknowledgement (XEP-0198). A session that waits until its client has read enough
    /// would otherwise wait forever, because the acknowledgement is behind the stanza that waits. Cancel safe.
    async fn read_acknowledgements(&mut self) -> ! {
        while self.uncharged_bytes < MAX_READ_AHEAD_BYTES && !self.machine.is_ended() {
            self.outbox.stalled().await;
            if !self.read_more().await {
                break;
            }
        }
        if self.uncharged_bytes < MAX_READ_AHEAD_BYTES {
            std::future::pending::<()>().await;
        }
        // The acknowledgements are out of reach, behind more stanzas than are buffered.
        loop {
            self.outbox.stalled().await;
            sleep(FORCED_WINDOW_DELAY).await;
            self.outbox.force_window_open();
        }
    }

    /// Reads once while the session waits. Processes acknowledgements and WebSocket pings, and keeps the rest. Returns `false` if
    /// the connection is closed. Cancel safe.
    async fn read_more(&mut self) -> bool {
        let Established { node, machine, reader, outbox, kept, read_ahead, .. } = self;
        let known = read_ahead.len();
        let Ok(count @ 1..) = read(node, reader, machine, kept, read_ahead).await else { return false };
        for action in read_ahead.split_off(known) {
            let is_processed = match &action {
                Action::Element(element) => outbox.take_acknowledgement(element),
                Action::Send(pong) if !machine.is_ended() => {
                    outbox.push_ready(Bytes::copy_from_slice(pong)).is_ok()
                }
                _ => false,
            };
            if !is_processed {
                read_ahead.push(action);
            }
        }
        self.uncharged_bytes += count;
        self.silence.note_activity();
        true
    }

    /// Waits for the client. Returns the actions of the state machine, or `None` if the stream ends for another reason.
    async fn next_actions(&mut self) -> Option<Vec<Action>> {
        if !self.read_ahead.is_empty() {
            return Some(std::mem::take(&mut self.read_ahead));
        }

        self.end_backlog();
        let Established { node, session, machine, reader, outbox, silence, kept, uncharged_bytes, .. } = self;
        let mut actions = Vec::new();
        let drained = outbox.drained_bytes();

        tokio::select! {
            // Received data is checked before the idle timer, because the process may have been paused.
            biased;
            () = outbox.ended() => return None,
            read = read(node, reader, machine, kept, &mut actions) => {
                silence.note_activity();
                if let Ok(count @ 1..) = read {
                    *uncharged_bytes += count;
                } else {
                    // All clients may lose their connections at the same moment.
                    BurstThrottle::here(&node.metrics.turns).next().await;
                    machine.handle(Input::PeerClosed, node.now(), &mut actions);
                }
            }
            noticed = silence.noticed(node) => {
                // A client that is reading a burst would get the ping too late.
                let is_reading = outbox.drained_bytes() - drained >= MIN_BYTES_PER_TIMEOUT;
                // A suspended node reads nothing, so it does not know whether the client is silent.
                if is_reading || !node.lease.holds() {
                    silence.note_activity();
                } else if !Box::pin(ask(node, session, outbox, noticed)).await {
                    return None;
                }
            }
        }
        Some(actions)
    }

    /// Performs the actions of the state machine. Returns the bytes that it sends itself.
    fn perform(&mut self, actions: Vec<Action>) -> BytesMut {
        let mut bytes = BytesMut::new();
        for action in actions {
            match action {
                Action::Element(element) => {
                    log_arrival(&element, &self.session);
                    self.elements.push_back(element);
                }
                Action::StreamFailed(condition) => {
                    self.has_ended_cleanly = true;
                    login::failed(&self.node, self.peer, condition);
                    refusals::stream_failed(&self.node, self.peer, &self.machine, &self.session.jid);
                }
                Action::StreamClosed => self.has_ended_cleanly = true,
                Action::Send(more) => bytes.extend_from_slice(&more),
                // The machine returns no other actions after the bind.
                _ => {}
            }
        }
        bytes
    }

    /// Ends the backlog from a database failover, if there is one. Elements are left only if the session has ended.
    fn end_backlog(&mut self) {
        if self.next_backlog_check.take().is_none() {
            return;
        }
        let unread = self.read_ahead.drain(..).filter_map(|action| match action {
            Action::Element(element) => Some(element),
            _ => None,
        });
        let pressure = self.session.pressure();
        ended_backlogs::settle(
            &self.node,
            &self.session.jid,
            pressure,
            self.elements.drain(..).chain(unread),
        );
        pressure.end_failover_backlog();
    }

    /// Ends the session, or leaves it to be resumed, and closes the connection.
    async fn finish(&mut self) {
        // After the end of the stream, a failed write is no loss.
        let reason = self.outbox.take_disconnect_reason();
        if !self.has_ended_cleanly
            && let Some(reason) = reason
        {
            Device { jid: &self.session.jid, address: Some(self.peer) }.record(&self.node, reason, None);
        }

        self.end_backlog();
        // All clients may lose their connections at the same moment.
        BurstThrottle::here(&self.node.metrics.turns).next().await;
        if self.has_ended_cleanly || !self.session.detach().await {
            self.session.end(EndReason::ClientGone).await;
        }
        // The writer ends by itself: all its waits are limited.
        let _ = (&mut self.writer).await;
        drop(self.attachment.take());
        linger(&mut self.reader).await;
    }
}

/// Logs the first stop of a stanza. There is no span yet, so the event contains its fields.
fn log_arrival(element: &Element, session: &SessionHandle) {
    let kind = element.name();
    let id = element.attr("id");
    let jid = &session.jid;
    debug!(stop = "stream.connection", direction = "in", kind, id, %jid);
}

/// Lets the session process work without [pacing](Pacing). Returns `false` if the session has ended.
pub(super) async fn advance(node: &Arc<NodeContext>, session: &SessionHandle, mut work: Work) -> bool {
    loop {
        let (future, rest) = match advance_until_held(node, session, work, None).await {
            Progress::Waiting(future, rest) => (future, rest),
            progress => return matches!(progress, Progress::Done),
        };
        let Some(rest) = continue_with(node, session, future.await, rest).await else { return false };
        work = rest;
    }
}

/// Lets the session process the work, and awaits the futures that it returns, except for a held request, during a failover,
/// and after `until`.
async fn advance_until_held(
    node: &Arc<NodeContext>,
    session: &SessionHandle,
    mut work: Work,
    until: Option<Instant>,
) -> Progress {
    loop {
        let (mut future, rest) = match session.advance(work).await {
            Ok(Progress::Waiting(future, rest)) if rest.pacing != Pacing::Held => (future, rest),
            progress => return progress.unwrap_or(Progress::Ended),
        };
        if until.is_some_and(|until| Instant::now() >= until) {
            return Progress::Waiting(future, rest);
        }
        let check_due = OptionFuture::from(until.map(sleep_until));
        let effects = tokio::select! {
            biased;
            effects = &mut future => effects,
            Some(()) = check_due => return Progress::Waiting(future, rest),
            () = failover::begun(node) => return Progress::Waiting(future, rest),
        };
        let Some(rest) = continue_with(node, session, effects, rest).await else { return Progress::Ended };
        work = rest;
    }
}

/// Puts the effects of a future in front of the remaining work. Returns `None` if the session has ended.
async fn continue_with(
    node: &Arc<NodeContext>,
    session: &SessionHandle,
    effects: Effects,
    mut rest: Work,
) -> Option<Work> {
    for effect in effects.into_iter().rev() {
        rest.effects.push_front(effect);
    }
    if node.sessions.get(session.index).is_some() {
        return Some(rest);
    }
    ended_backlogs::settle(node, &session.jid, session.pressure(), rest.elements);
    // The mailbox of the session may be closed, and the effects would be lost with it.
    Box::pin(routing::drive(node, effects_after_close(rest.effects, &session.jid))).await;
    None
}
