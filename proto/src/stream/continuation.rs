//! Continues a resumed stream in another state machine, on the thread or node of its session.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::config::StreamConfig;
use super::framing::Framing;
use super::input::Transport;
use super::machine::{MAX_OPENING_BYTES, StreamMachine};
use super::state::State;
use crate::jid::FullJid;
use crate::time::Timestamp;

/// The state needed to parse the rest of a client's stream. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continuation {
    is_websocket: bool,
    /// The client's header. Its namespace prefixes apply to the whole stream (RFC 6120 §4.8.5).
    opening: Vec<u8>,
    lang: Option<String>,
}

impl StreamMachine {
    /// The state for [`continued`](Self::continued), while the machine waits for the result of a resumption. `None` for an
    /// oversized header, and for BOSH, which is not a byte stream.
    pub fn continuation(&self) -> Option<Continuation> {
        let is_possible = matches!(self.state, State::Resuming { .. })
            && self.framing() != Framing::Bosh
            && self.opening.len() <= MAX_OPENING_BYTES;
        is_possible.then(|| Continuation {
            is_websocket: self.framing() == Framing::WebSocket,
            opening: self.opening.clone(),
            lang: self.lang.clone(),
        })
    }

    /// Removes the bytes that the client has pipelined behind its last request. The continuing machine must read them first.
    #[must_use]
    pub fn take_unread(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.waiting)
    }

    /// Creates the machine for the rest of a stream that another machine has authenticated and resumed.
    pub fn continued(config: Arc<StreamConfig>, stream: Continuation, jid: FullJid, now: Timestamp) -> Self {
        let transport = if stream.is_websocket { Transport::WebSocket(None) } else { Transport::Plain };
        let limits = config.limits_after;
        // An established stream needs neither randomness nor channel binding.
        let mut machine = StreamMachine::new(config, transport, [0; 32], now);
        machine.reader.set_limits(limits);
        // After an error, the next read returns it again and ends the stream.
        let _ = machine.reader.next(&mut stream.opening.as_slice());
        machine.header_sent = true;
        machine.lang = stream.lang;
        machine.state = State::Established { jid };
        machine
    }
}
