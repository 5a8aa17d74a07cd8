//! Passes the elements of one client connection to the watches that cover it.
//!
//! A login begins before the user is known. So while any user is watched, each connection keeps the outlines of its login, and passes
//! them on if it turns out to be that user's.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use althing_base::runtime::clock;
use althing_cluster::task::{WatchDirection, WatchLine};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::stream::Framing;
use althing_proto::stream::observer::{Observer, Part, read_output};
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::StreamReader;

use super::outline::{HashKey, Outliner};
use super::{Buffer, Target, Watch, Watches};

/// Maximum size of the lines that a connection keeps during its login.
const MAX_LOGIN_BYTES: usize = 16 << 10;

/// How far a connection has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// An address with a local part may be an unknown login name, or a password in the wrong field.
    Unauthenticated,
    Authenticated,
    /// It has a session, so its user is final.
    Bound,
    /// Another tap follows it from here on.
    HandedOver,
}

/// What a connection keeps until it has a session.
#[derive(Default)]
struct Login {
    buffer: Buffer,
    /// The ids of the watches that have got these lines.
    informed: Vec<u64>,
}

struct State {
    phase: Phase,
    /// An existing account that the client has named, and later the address of its session.
    jid: Option<Jid>,
    login: Option<Box<Login>>,
}

/// The link between one connection and the watches of its node.
pub struct Tap {
    watches: Arc<Watches>,
    /// The value of `Watches::started` at which no watch needed this connection.
    idle_at: AtomicU64,
    number: u64,
    address: IpAddr,
    framing: Framing,
    state: Mutex<State>,
}

impl Tap {
    pub(crate) fn new(node: &NodeContext, address: IpAddr, framing: Framing) -> Arc<Self> {
        let watches = Arc::clone(Watches::of(node));
        Arc::new(Tap {
            number: watches.connections.fetch_add(1, Ordering::Relaxed) + 1,
            watches,
            idle_at: AtomicU64::new(0),
            address,
            framing,
            state: Mutex::new(State { phase: Phase::Unauthenticated, jid: None, login: None }),
        })
    }

    /// Sets the account that the client tries to log in to. It must exist.
    pub(crate) fn set_claimant(&self, user: &BareJid) {
        self.state.lock().jid = Some(user.clone().into());
        drop(self.recorder());
    }

    /// Notes that the login has succeeded.
    pub(crate) fn set_authenticated(&self) {
        self.state.lock().phase = Phase::Authenticated;
    }

    /// Sets the address of the session.
    pub(crate) fn set_session(&self, jid: &FullJid) {
        self.state.lock().jid = Some(jid.clone().into());
        drop(self.recorder());

        let mut state = self.state.lock();
        state.phase = Phase::Bound;
        state.login = None;
    }

    /// Notes that the connection continues with another tap, beside the session that it has resumed.
    pub(crate) fn hand_over(&self) {
        self.note("connection handed over to the resumed session");
        self.state.lock().phase = Phase::HandedOver;
    }

    /// Records an event that is not an element. The text must not contain anything that the client has sent.
    pub(crate) fn note(&self, text: &str) {
        if let Some(mut recorder) = self.recorder() {
            recorder.record(WatchDirection::Note, text.to_owned());
        }
    }

    /// Records the complete elements that are about to be written to the client.
    pub(crate) fn record_output(&self, output: &[u8]) {
        if let Some(mut recorder) = self.recorder() {
            read_output(self.framing, output, &mut |part| recorder.record_part(WatchDirection::Out, part));
        }
    }

    /// Records the XML error in a BOSH request, if it has one. No element of such a request reaches the stream.
    pub(crate) fn record_refused_request(&self, request: &[u8]) {
        let Some(mut recorder) = self.recorder() else { return };
        let mut reader = StreamReader::new(Limits { stanza_bytes: usize::MAX, ..Limits::AFTER_LOGIN });
        let mut rest = request;
        let error = loop {
            match reader.next(&mut rest) {
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => break error,
            }
        };

        let part = Part::Malformed { condition: error.condition(), offset: request.len() - rest.len() };
        recorder.record_part(WatchDirection::In, part);
    }

    /// Returns `None` if no watch needs the connection. Usually, one comparison shows that.
    fn recorder(&self) -> Option<Recorder<'_>> {
        let started = self.watches.started.load(Ordering::Acquire);
        if started == self.idle_at.load(Ordering::Relaxed) {
            return None;
        }

        let mut state = self.state.lock();
        let mut watches = self.watches.collecting();
        let is_logging_in = matches!(state.phase, Phase::Unauthenticated | Phase::Authenticated);
        let keeps_login =
            is_logging_in && watches.iter().any(|watch| matches!(watch.target, Target::User(_)));
        watches.retain(|watch| watch.target.covers(self.address, state.jid.as_ref()));

        if keeps_login {
            state.login.get_or_insert_default();
        } else {
            state.login = None;
        }
        if watches.is_empty() && !keeps_login {
            self.idle_at.store(started, Ordering::Relaxed);
            return None;
        }

        let key = *self.watches.key.read();
        let mut recorder = Recorder { tap: self, state, watches, key };
        recorder.replay_login();
        Some(recorder)
    }
}

impl Observer for Tap {
    fn observe(&self, part: Part<'_>) {
        if let Some(mut recorder) = self.recorder() {
            recorder.record_part(WatchDirection::In, part);
        }
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if self.state.get_mut().phase != Phase::HandedOver {
            self.note("connection closed");
        }
    }
}

/// A tap with the watches that cover it at this moment.
struct Recorder<'a> {
    tap: &'a Tap,
    state: MutexGuard<'a, State>,
    watches: Vec<Arc<Watch>>,
    key: HashKey,
}

impl Recorder<'_> {
    fn record_part(&mut self, direction: WatchDirection, part: Part<'_>) {
        let outliner =
            Outliner { key: self.key, is_authenticated: self.state.phase != Phase::Unauthenticated };
        self.record(direction, outliner.outline(part));
    }

    fn record(&mut self, direction: WatchDirection, text: String) {
        let line = self.line(direction, text);
        for watch in &self.watches {
            watch.push(line.clone());
        }
        if let Some(login) = &mut self.state.login {
            login.buffer.push(line, MAX_LOGIN_BYTES);
        }
    }

    /// Passes the earlier lines of the login to the watches that have not got them.
    fn replay_login(&mut self) {
        let Some(mut login) = self.state.login.take() else { return };
        for watch in &self.watches {
            if login.informed.contains(&watch.id) {
                continue;
            }
            login.informed.push(watch.id);

            if login.buffer.first > 0 {
                let text = format!("the first {} lines of this login were lost", login.buffer.first);
                watch.push(self.line(WatchDirection::Note, text));
            }
            for line in &login.buffer.lines {
                watch.push(line.clone());
            }
        }
        self.state.login = Some(login);
    }

    fn line(&self, direction: WatchDirection, text: String) -> WatchLine {
        WatchLine {
            time_ms: clock::now().as_millis(),
            connection: self.tap.number,
            address: self.tap.address.to_canonical(),
            framing: self.tap.framing,
            jid: self.state.jid.as_ref().map(|jid| jid.as_str().to_owned()),
            direction,
            text,
        }
    }
}
