//! The connection of an external component (XEP-0114), from accept to close. No other file reads or writes its socket.
//!
//! The reader passes the stanzas to an [`Intake`], which keeps the order of each sender to each receiver, as for other
//! servers. A component sends for many users, so slow receivers do not slow it down; it gets `resource-constraint` for them. The
//! writer is [`External`], a component like those inside the process. Its queue is limited, and the connection is closed if the
//! component reads nothing for `limits.outbox_stall_s`.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use minidom::Element;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use althing_base::config::{Config, Privileges};
use althing_base::metrics::{Attachment, Direction, Dropped, Listener};
use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::Effects;
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::components::attach::{attach, cut_off, detach};
use althing_engine::routing::components::privileges::advertisements;
use althing_engine::routing::components::registry::{Changed, Origin};
use althing_engine::routing::components::{Component, ComponentHandle, Ending, QueuedStanza, host};
use althing_engine::routing::servers::intake::Intake;
use althing_proto::jid::{BareJid, DomainPart, Jid};
use althing_proto::stanza::{ParseError, Stanza, StanzaCondition, StanzaError};
use althing_proto::stream::component::{
    ComponentAction, ComponentConfig, ComponentInput, ComponentMachine, closing_bytes,
};
use althing_proto::stream::error::{StreamCondition, StreamError};

use super::login::accept_tls;
use super::socket::{Socket, linger};
use super::{socket, tls};

/// Size of the read buffer in bytes.
const READ_BYTES: usize = 64 * 1024;

/// After this many stanzas of a component, the other connections of its thread run, also those that receive the stanzas.
const STANZAS_PER_STEP: usize = 64;

/// Timeout for sending the end of the stream and closing TLS.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout if the state machine has set no timer.
const NEVER: Duration = Duration::from_hours(24);

/// Serves one accepted connection to its end.
pub async fn serve(node: Arc<NodeContext>, tcp: TcpStream, peer: IpAddr, listener: Listener) {
    debug!(%peer, listener = listener.name(), "connection accepted");
    if let Err(error) = run(node, tcp, peer, listener).await {
        debug!(%peer, %error, "connection lost");
    }
}

async fn run(node: Arc<NodeContext>, tcp: TcpStream, peer: IpAddr, listener: Listener) -> io::Result<()> {
    let opened = node.now();
    socket::prepare(&tcp, Duration::from_secs(node.config().limits.tcp_keepalive_s))?;
    let seed = node.random::<32>().ok_or_else(|| io::Error::other("no randomness"))?;
    let time_limit = Duration::from_secs(node.config().components.handshake_timeout_s);
    let socket = match listener {
        Listener::ComponentTls => {
            let accepted = accept_tls(&node, tcp, listener, None, time_limit).await;
            Socket::Tls(accepted.inspect_err(|error| tls::record_failure(&node, peer, None, error))?.0)
        }
        _ => Socket::Plain(tcp),
    };

    let handshake_config = node.components().external();
    let machine = ComponentMachine::new(Arc::clone(&handshake_config), seed, opened);
    let mut opening = Opening {
        node,
        handshake_config,
        machine,
        socket,
        peer,
        buffer: vec![0; READ_BYTES],
        handle: None,
        early: VecDeque::new(),
        privileges: Privileges::default(),
    };

    let result = opening.handshake().await;
    let Opening {
        node, handshake_config, machine, mut socket, buffer, handle, mut early, privileges, ..
    } = opening;
    let Some(handle) = handle else {
        result?;
        timeout(CLOSE_TIMEOUT, socket.shutdown()).await??;
        linger(&mut socket).await;
        return Ok(());
    };

    if let Err(error) = &result {
        debug!(jid = %handle.jid, %error, "connection lost");
        handle.end(Ending::Gone(Bytes::new()));
    }

    let (reader, writer) = tokio::io::split(socket);
    let intake = Intake::of_component(&node);
    let reading =
        Reading { node: Arc::clone(&node), handle: Arc::clone(&handle), machine, intake, reader, buffer };
    if reading.machine.is_ended() {
        // The component closed the stream right after the handshake, and this was answered. Nothing may be written after that.
        reading.take_all(&mut early).await;
        reading.finish_routing().await;
        reading.handle.end(Ending::Gone(Bytes::new()));
    }

    let reading = actix_rt::spawn(reading.run(early));
    let external = External::new(&node, &handle, handshake_config, privileges, writer);
    host::run(node, handle, external).await;
    // The reader ends by itself: it is notified, and all its waits are limited.
    let _ = reading.await;
    Ok(())
}

/// A connection before the end of its handshake.
struct Opening {
    node: Arc<NodeContext>,
    /// The configuration with the secrets for this handshake, from the moment when the connection was accepted.
    handshake_config: Arc<ComponentConfig>,
    machine: ComponentMachine,
    socket: Socket,
    peer: IpAddr,
    buffer: Vec<u8>,
    /// Set when the component is attached.
    handle: Option<Arc<ComponentHandle>>,
    /// Elements that arrived right after the handshake.
    early: VecDeque<Element>,
    /// The privileges that were advertised to the component.
    privileges: Privileges,
}

impl Opening {
    async fn handshake(&mut self) -> io::Result<()> {
        let mut stopping = self.node.stopping.subscribe();
        while !self.machine.is_established() && !self.machine.is_ended() {
            let mut actions = Vec::new();
            let now = self.node.now();
            let time_limit = self.machine.deadline().map_or(NEVER, |deadline| deadline.since(now));
            let input = tokio::select! {
                count = self.socket.read(&mut self.buffer) => match count? {
                    0 => ComponentInput::PeerClosed,
                    count => ComponentInput::Bytes(self.buffer.get(..count).unwrap_or_default()),
                },
                () = sleep(time_limit) => ComponentInput::Timer,
                () = self.node.lease.lost() => ComponentInput::Fail(cut_off()),
                _ = stopping.wait_for(|stopping| *stopping) => {
                    ComponentInput::Fail(StreamCondition::SystemShutdown.into())
                }
            };
            self.machine.handle(input, self.node.now(), &mut actions);
            self.perform(actions.into()).await?;
        }
        Ok(())
    }

    async fn perform(&mut self, mut actions: VecDeque<ComponentAction>) -> io::Result<()> {
        while let Some(action) = actions.pop_front() {
            match action {
                ComponentAction::Send(bytes) => {
                    timeout(CLOSE_TIMEOUT, async {
                        self.socket.write_all(&bytes).await?;
                        self.socket.flush().await
                    })
                    .await??;
                }
                ComponentAction::Attach(domain) => {
                    let attached = self.attach(&domain).await;
                    let mut more = Vec::new();
                    let answer = ComponentInput::Attached(attached);
                    self.machine.handle(answer, self.node.now(), &mut more);
                    if let Some(ComponentAction::Send(accepted)) = more.first_mut() {
                        self.append_privileges(accepted);
                    }
                    actions.extend(more);
                }
                ComponentAction::Element(element) => self.early.push_back(element),
                ComponentAction::StreamFailed(condition) => self.failed(condition),
                // The caller checks the state of the machine.
                ComponentAction::Close => {}
            }
        }
        Ok(())
    }

    /// Advertises the privileges of an attached component (XEP-0356 §4.2) in one write with the end of its handshake. Slidge looks
    /// at them as soon as it has read that.
    fn append_privileges(&mut self, accepted: &mut Bytes) {
        let Some(handle) = &self.handle else { return };
        self.privileges = self.node.config().privileges_of(handle.domain()).cloned().unwrap_or_default();
        let mut bytes = accepted.to_vec();
        for message in advertisements(handle.lanes().bare(), &self.privileges, &Privileges::default()) {
            bytes.extend_from_slice(&message.to_bytes());
        }
        *accepted = bytes.into();
    }

    async fn attach(&mut self, domain: &DomainPart) -> Result<(), StreamError> {
        let known = &self.node.config().components.external;
        let exclusive = known.iter().any(|known| known.exclusive && known.domain == domain.as_str());
        let origin = Origin { peer: Some(self.peer), description: None };
        self.check_secret(domain)?;
        let handle = attach(&self.node, domain.as_str(), exclusive, origin).await?;
        // Check again: a reload notifies only components that are already attached.
        if let Err(error) = self.check_secret(domain) {
            detach(&self.node, &handle, VecDeque::new()).await;
            return Err(error);
        }
        self.node.metrics.component_handshake(Attachment::Attached);
        self.handle = Some(handle);
        Ok(())
    }

    /// Checks that the secret is still valid, because the configuration may have changed since the connection was accepted.
    fn check_secret(&self, domain: &DomainPart) -> Result<(), StreamError> {
        match self.node.components().changed_since(&self.handshake_config, domain.as_str()) {
            None => Ok(()),
            Some(Changed::Removed) => Err(StreamCondition::HostUnknown.into()),
            Some(Changed::Secret) => Err(StreamCondition::NotAuthorized.into()),
        }
    }

    fn failed(&self, condition: StreamCondition) {
        if self.handle.is_none() {
            let result = match condition {
                StreamCondition::NotAuthorized => Attachment::NotAuthorized,
                _ => Attachment::Refused,
            };
            self.node.metrics.component_handshake(result);
            let peer = self.peer;
            let domain = self.machine.domain().map(tracing::field::display);
            warn!(%peer, to = domain, condition = condition.name(), "component refused");

            let event = Event::new(Reason::ComponentRefused).address(peer).detail(condition.name());
            let domain = self.machine.domain().cloned().map(althing_proto::jid::Jid::from);
            self.node.record(domain.as_ref().map_or(event, |domain| event.to(domain)));
        }
        self.node.metrics.stream_error(condition);
    }
}

/// The reading side of an attached connection: routes what arrives from its socket.
struct Reading<R> {
    node: Arc<NodeContext>,
    handle: Arc<ComponentHandle>,
    machine: ComponentMachine,
    intake: Intake,
    reader: R,
    buffer: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Reading<R> {
    async fn run(mut self, mut elements: VecDeque<Element>) {
        loop {
            self.take_all(&mut elements).await;
            let count = tokio::select! {
                biased;
                _ = self.handle.asked_to_end() => break,
                count = self.reader.read(&mut self.buffer) => count.unwrap_or(0),
            };

            // The lease is checked after the read, so that a process that was paused does not handle what has piled up.
            if !self.node.lease.holds() && !self.node.lease.serving().await {
                break;
            }

            let mut actions = Vec::new();
            let input = match self.buffer.get(..count) {
                None | Some([]) => ComponentInput::PeerClosed,
                Some(bytes) => ComponentInput::Bytes(bytes),
            };
            // Changed limits apply to open streams too.
            self.machine.set_limits(self.node.components().external().limits_after);
            self.machine.handle(input, self.node.now(), &mut actions);

            let mut final_bytes = BytesMut::new();
            for action in actions {
                match action {
                    ComponentAction::Element(element) => elements.push_back(element),
                    ComponentAction::Send(bytes) => final_bytes.extend_from_slice(&bytes),
                    ComponentAction::StreamFailed(condition) => {
                        info!(
                            jid = %self.handle.jid,
                            condition = condition.name(),
                            "component stream failed"
                        );
                        self.node.metrics.stream_error(condition);
                    }
                    // The machine returns no other actions after the handshake.
                    _ => {}
                }
            }

            if self.machine.is_ended() {
                self.take_all(&mut elements).await;
                self.finish_routing().await;
                self.handle.end(Ending::Gone(final_bytes.freeze()));
                break;
            }
        }

        linger(&mut self.reader).await;
    }

    /// Waits until the stanzas are handled, so that the next connection of the component overtakes none.
    async fn finish_routing(&self) {
        // After the timeout, the stanzas continue without the connection.
        let _ = timeout(CLOSE_TIMEOUT, self.intake.received().all_handled()).await;
    }

    /// Processes the elements up to the first one that ends the stream. The rest is ignored (RFC 6120 §4.9.1.1).
    async fn take_all(&self, elements: &mut VecDeque<Element>) {
        for (number, element) in elements.drain(..).enumerate() {
            // Also before the first one, because a read has few stanzas if they are large.
            if number.is_multiple_of(STANZAS_PER_STEP) {
                tokio::task::yield_now().await;
            }
            if !self.intake.has_capacity() {
                tokio::select! {
                    () = self.intake.wait_for_capacity() => {}
                    () = self.node.lease.lost() => return,
                }
            }
            if let Err(error) = self.take(element, self.handle.lanes().bare()) {
                self.node.metrics.stream_error(error.condition);
                self.handle.end(Ending::Gone(closing_bytes(Some(&error))));
                return;
            }
        }
    }

    /// Checks and routes one first-level element.
    fn take(&self, element: Element, domain: &BareJid) -> Result<(), StreamError> {
        let is_ours = |jid: &Jid| jid.domain() == domain.domain();
        let stanza = match Stanza::parse(element) {
            Ok(stanza) => match stanza.from() {
                Some(from) if is_ours(from) => stanza,
                Some(_) => return Err(invalid_from()),
                // §3 requires this attribute. Like other servers, this one uses the component's domain if it is missing.
                None => stanza.with_from(domain.clone()),
            },
            Err(ParseError::Answer(answer, condition)) => {
                let answer = match answer.to() {
                    Some(to) if is_ours(to) => *answer,
                    Some(_) => return Err(invalid_from()),
                    None => answer.with_to(domain.clone()),
                };
                self.node.metrics.stanza_error(condition);
                self.answer(answer);
                return Ok(());
            }
            Err(ParseError::MalformedFrom { answer }) => {
                // The component sends for many users, and only one of them has a malformed address. So the stream continues.
                self.node.metrics.stanza_error(StanzaCondition::JidMalformed);
                answer.into_iter().for_each(|answer| self.answer(answer.with_to(domain.clone())));
                return Ok(());
            }
            Err(ParseError::Stream(error)) => return Err(error),
            Err(ParseError::Ignore(why)) => {
                debug!(stop = "stream.component", reason = why, "stanza dropped");
                self.node.metrics.dropped(Dropped::Malformed);
                return Ok(());
            }
            Err(ParseError::NotAStanza(element)) => {
                let text = format!("<{}/> is no stanza", element.name());
                return Err(StreamError::new(StreamCondition::UnsupportedStanzaType, text));
            }
        };

        self.node.metrics.component_stanza(stanza.kind(), Direction::In);
        self.handle.count_sent();
        debug!(
            stop = "stream.component",
            direction = "in",
            kind = stanza.kind().element_name(),
            id = stanza.id(),
            jid = %self.handle.jid
        );

        if stanza.to().is_none() {
            let error = StanzaError::new(StanzaCondition::BadRequest, "a component's stanza needs a 'to'");
            match stanza.error(error) {
                Some(answer) => {
                    self.node.metrics.stanza_error(StanzaCondition::BadRequest);
                    self.answer(answer);
                }
                None => self.node.metrics.dropped(Dropped::Malformed),
            }
            return Ok(());
        }

        self.intake.submit(stanza);
        Ok(())
    }

    /// Sends an error to the component for a stanza that cannot be routed.
    fn answer(&self, answer: Stanza) {
        if self.handle.put(0, answer).is_err() {
            self.node.metrics.dropped(Dropped::InboxFull);
        }
    }
}

fn invalid_from() -> StreamError {
    StreamError::new(StreamCondition::InvalidFrom, "the 'from' attribute is not in the component's domain")
}

/// The writing side of an attached connection.
struct External<W> {
    node: Arc<NodeContext>,
    handle: Arc<ComponentHandle>,
    /// The configuration with which the component has authenticated.
    handshake_config: Arc<ComponentConfig>,
    /// The privileges that were advertised last.
    privileges: Privileges,
    writer: W,
    buffer: Vec<u8>,
    written: usize,
    /// The positions in `buffer` where the unwritten stanzas end.
    ends: VecDeque<usize>,
    stall_timeout: Duration,
    keepalive: Duration,
}

impl<W: AsyncWrite + Send + Unpin + 'static> External<W> {
    fn new(
        node: &Arc<NodeContext>,
        handle: &Arc<ComponentHandle>,
        handshake_config: Arc<ComponentConfig>,
        privileges: Privileges,
        writer: W,
    ) -> Self {
        External {
            node: Arc::clone(node),
            handle: Arc::clone(handle),
            handshake_config,
            privileges,
            writer,
            buffer: Vec::new(),
            written: 0,
            ends: VecDeque::new(),
            stall_timeout: Duration::from_secs(node.config().limits.outbox_stall_s),
            keepalive: Duration::from_secs(node.config().components.keepalive_s),
        }
    }

    /// Writes a part of the buffer. The timeout applies to each single write.
    async fn write_some(&mut self, time_limit: Duration) -> io::Result<()> {
        let rest = self.buffer.get(self.written..).unwrap_or_default();
        let count = timeout(time_limit, self.writer.write(rest)).await??;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.written += count;
        Ok(())
    }

    /// Advertises the privileges again if `config` has other ones.
    fn update_privileges(&mut self, config: &Config) {
        let Some(now) = config.privileges_of(self.handle.domain()).filter(|now| **now != self.privileges)
        else {
            return;
        };
        for message in advertisements(self.handle.lanes().bare(), now, &self.privileges) {
            if self.handle.put(0, message).is_err() {
                self.node.metrics.dropped(Dropped::InboxFull);
            }
        }
        self.privileges = now.clone();
    }

    fn broken(&self, error: &io::Error) -> Ending {
        // This timeout is the server's, not the kernel's. After the latter, the host is unreachable, not slow.
        if error.kind() == io::ErrorKind::TimedOut && error.raw_os_error().is_none() {
            self.node.metrics.slow_consumer();
            warn!(
                jid = %self.handle.jid,
                "disconnecting a component that is reading too slowly: limits.outbox_stall_s"
            );
            let text = "the component is reading too slowly: limits.outbox_stall_s";
            return Ending::Error(StreamError::new(StreamCondition::PolicyViolation, text));
        }
        debug!(jid = %self.handle.jid, %error, "connection lost");
        Ending::Gone(Bytes::new())
    }
}

impl<W: AsyncWrite + Send + Sync + Unpin + 'static> Component for External<W> {
    althing_engine::async_method!(
        fn receive<'a, 'b, 'c>(
            &'a mut self,
            items: &'b mut VecDeque<QueuedStanza>,
            node: &'c Arc<NodeContext>,
        ) -> Result<Effects, Ending> {
            self.write_stanzas(items, node)
        }
    );

    fn patience(&self) -> Option<Duration> {
        Some(self.keepalive)
    }

    althing_engine::async_method!(
        fn tick<'a, 'b>(&'a mut self, _: &'b Arc<NodeContext>) -> Result<Effects, Ending> {
            self.write_keepalive()
        }
    );

    fn configure(&mut self, config: &Config) -> Result<(), Ending> {
        self.stall_timeout = Duration::from_secs(config.limits.outbox_stall_s);
        self.keepalive = Duration::from_secs(config.components.keepalive_s);
        self.update_privileges(config);
        let error = match self.node.components().changed_since(&self.handshake_config, self.handle.domain()) {
            None => return Ok(()),
            Some(Changed::Removed) => {
                let text = "the component is no longer configured here";
                StreamError::new(StreamCondition::HostGone, text)
            }
            // RFC 6120 §4.9.3.16: the secret with which the component has authenticated is revoked.
            Some(Changed::Secret) => {
                StreamError::new(StreamCondition::Reset, "the component's secret has changed")
            }
        };
        Err(Ending::Error(error))
    }

    althing_engine::async_method!(
        fn end<'a, 'b>(&'a mut self, reason: &'b Ending) -> () {
            self.close_stream(reason)
        }
    );
}

impl<W: AsyncWrite + Send + Sync + Unpin + 'static> External<W> {
    fn write_stanzas<'a>(
        &'a mut self,
        items: &'a mut VecDeque<QueuedStanza>,
        node: &'a Arc<NodeContext>,
    ) -> BoxFuture<'a, Result<Effects, Ending>> {
        Box::pin(async move {
            self.buffer.clear();
            self.ends.clear();
            self.written = 0;
            for item in &*items {
                self.buffer.extend_from_slice(&item.stanza.to_bytes());
                self.ends.push_back(self.buffer.len());
            }

            while self.written < self.buffer.len() {
                if !node.lease.holds() && !node.lease.serving().await {
                    return Err(Ending::LeaseLost);
                }
                self.write_some(self.stall_timeout).await.map_err(|error| self.broken(&error))?;
                while self.ends.pop_front_if(|end| *end <= self.written).is_some() {
                    if let Some(QueuedStanza { stanza, .. }) = items.pop_front() {
                        debug!(stop = "stream.component", direction = "out", id = stanza.id(), jid = %self.handle.jid);
                        node.metrics.component_stanza(stanza.kind(), Direction::Out);
                    }
                }
            }

            let flushed = timeout(self.stall_timeout, self.writer.flush()).await.map_err(io::Error::from);
            flushed.and_then(|result| result).map_err(|error| self.broken(&error))?;
            self.buffer.clear();
            self.written = 0;
            self.buffer.shrink_to(READ_BYTES);
            Ok(Effects::new())
        })
    }

    /// Sends whitespace. It has no meaning between stanzas (RFC 6120 §4.6.1), but shows whether the peer still acknowledges data.
    fn write_keepalive(&mut self) -> BoxFuture<'_, Result<Effects, Ending>> {
        Box::pin(async move {
            self.buffer = b" ".to_vec();
            self.written = 0;
            self.write_some(self.stall_timeout).await.map_err(|error| self.broken(&error))?;
            let flushed = timeout(self.stall_timeout, self.writer.flush()).await.map_err(io::Error::from);
            flushed.and_then(|result| result).map_err(|error| self.broken(&error))?;
            Ok(Effects::new())
        })
    }

    fn close_stream<'a>(&'a mut self, reason: &'a Ending) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let final_bytes = match reason {
                Ending::Gone(final_bytes) => final_bytes.clone(),
                Ending::Error(error) => {
                    self.node.metrics.stream_error(error.condition);
                    closing_bytes(Some(error))
                }
                Ending::LeaseLost => {
                    self.node.metrics.stream_error(StreamCondition::SystemShutdown);
                    closing_bytes(Some(&cut_off()))
                }
            };

            // If only a part of a stanza was written, a stream error could not be parsed. The whole stanza goes to another
            // connection.
            let is_between_stanzas = self.written == self.buffer.len() || self.written == 0;
            let shutdown = async {
                if is_between_stanzas && !final_bytes.is_empty() {
                    self.writer.write_all(&final_bytes).await?;
                    self.writer.flush().await?;
                }
                self.writer.shutdown().await
            };
            // The peer may be gone already.
            let _ = timeout(CLOSE_TIMEOUT, shutdown).await;
        })
    }
}
