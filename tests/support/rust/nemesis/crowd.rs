//! The state that the clients of a run share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::log::Number;
use super::room_log::{Observation, RoomLog};
use crate::endpoint::Endpoint;
use crate::login::Account;
use crate::setup::DOMAIN;

/// The stage of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// All clients send messages.
    Talk,
    /// The clients send no new messages and wait for acknowledgements.
    Settle,
    /// All clients log in again and receive their pending messages.
    Collect,
    /// All clients log out.
    Leave,
}

/// The behaviour of the clients.
#[derive(Debug, Clone)]
pub struct Behaviour {
    /// The rooms of each client. They are numbered from 0.
    pub rooms: Vec<Vec<usize>>,
    /// Time between two messages of a client to rooms.
    pub room_interval: Duration,
    /// Whether the clients talk only in rooms, and keep each connection until the server closes it.
    pub is_steady: bool,
}

impl Behaviour {
    /// The number of rooms.
    pub fn room_count(&self) -> usize {
        self.rooms.iter().flatten().max().map_or(0, |last| last + 1)
    }
}

/// A request to a client to drop its connection.
#[derive(Debug, Clone, Copy)]
pub struct Redirection {
    /// The node to which it connects next.
    pub node: usize,
    /// Whether it resumes its stream there, or begins a new one.
    pub resumes: bool,
}

/// The addresses of the nodes, the accounts, and the progress of the messages. The progress is only for waiting and for
/// output. The logs are the basis of the check.
#[derive(Debug)]
pub struct Crowd {
    /// The addresses of the nodes, server by server. The accounts belong to the servers in turn.
    pub endpoints: Vec<Endpoint>,
    /// The accounts of the clients.
    pub accounts: Vec<Account>,
    /// The seed of the run.
    pub seed: u64,
    /// The behaviour of the clients.
    pub behaviour: Behaviour,
    began: Instant,
    tally: Mutex<Tally>,
}

#[derive(Debug, Default)]
struct Tally {
    acknowledged: BTreeSet<Number>,
    arrived: BTreeSet<Number>,
    refused: BTreeSet<Number>,
    /// The time at which each client received its last acknowledgement.
    last_acknowledgement: Vec<u64>,
    /// The clients that have nothing more to send and no unacknowledged messages.
    settled: BTreeSet<usize>,
    /// The clients that have logged in again.
    collecting: BTreeSet<usize>,
    /// The logs of each client in its rooms. They are checked while the clients are still connected.
    room_logs: Vec<Vec<RoomLog>>,
    /// The node to which each client is talking.
    nodes: BTreeMap<usize, Option<usize>>,
    redirections: BTreeMap<usize, Redirection>,
}

/// The progress of the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Number of acknowledged messages.
    pub acknowledged: usize,
    /// Number of messages that have arrived.
    pub arrived: usize,
    /// Number of acknowledged messages that have neither arrived nor been refused.
    pub outstanding: usize,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Progress { acknowledged, arrived, outstanding } = self;
        write!(f, "acknowledged {acknowledged} arrived {arrived} outstanding {outstanding}")
    }
}

impl Crowd {
    /// Creates the state for these clients.
    pub fn new(endpoints: Vec<Endpoint>, accounts: Vec<Account>, seed: u64, behaviour: Behaviour) -> Crowd {
        let logs_of = |(client, rooms): (usize, &Vec<usize>)| {
            rooms.iter().map(|&room| RoomLog { client, room, entries: Vec::new() }).collect()
        };
        let room_logs = behaviour.rooms.iter().enumerate().map(logs_of).collect();
        let tally = Tally { last_acknowledgement: vec![0; accounts.len()], room_logs, ..Tally::default() };
        Crowd { endpoints, accounts, seed, behaviour, began: Instant::now(), tally: Mutex::new(tally) }
    }

    /// The nodes of a client's server.
    pub fn endpoints_of(&self, client: usize) -> &[Endpoint] {
        let servers: Vec<_> = self.endpoints.chunk_by(|one, other| one.domain == other.domain).collect();
        servers[client % servers.len()]
    }

    /// The bare JID of a client.
    pub fn jid_of(&self, client: usize) -> String {
        self.accounts[client].bare(&self.endpoints_of(client)[0].domain)
    }

    /// Milliseconds since the run began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records that the server has acknowledged stanzas of a client, including these messages.
    pub fn acknowledged(&self, client: usize, messages: impl IntoIterator<Item = Number>) {
        let now = self.now();
        let mut tally = self.tally();
        tally.acknowledged.extend(messages);
        if let Some(last_acknowledgement) = tally.last_acknowledgement.get_mut(client) {
            *last_acknowledgement = now;
        }
    }

    /// Asks a client to reconnect.
    pub fn redirect(&self, client: usize, redirection: Redirection) {
        self.tally().redirections.insert(client, redirection);
    }

    pub(super) fn take_redirection(&self, client: usize) -> Option<Redirection> {
        self.tally().redirections.remove(&client)
    }

    pub(super) fn set_node(&self, client: usize, node: Option<usize>) {
        self.tally().nodes.insert(client, node);
    }

    /// The node to which a client is talking, unless it has been asked to reconnect.
    pub fn node_of(&self, client: usize) -> Option<usize> {
        let tally = self.tally();
        if tally.redirections.contains_key(&client) { None } else { *tally.nodes.get(&client)? }
    }

    /// Records that a message has arrived.
    pub fn arrived(&self, message: Number) {
        self.tally().arrived.insert(message);
    }

    /// Records that a message was returned with an error.
    pub fn refused(&self, message: Number) {
        self.tally().refused.insert(message);
    }

    /// Records that a client has nothing more to send and no unacknowledged messages.
    pub fn settled(&self, client: usize) {
        self.tally().settled.insert(client);
    }

    /// Records that a client has logged in again.
    pub fn collecting(&self, client: usize) {
        self.tally().collecting.insert(client);
    }

    /// The clients that have received no acknowledgement after `time`.
    pub fn unserved_since(&self, time: u64) -> Vec<usize> {
        let tally = self.tally();
        (0..tally.last_acknowledgement.len())
            .filter(|client| tally.last_acknowledgement[*client] <= time)
            .collect()
    }

    /// The clients that have not completed this stage.
    pub fn behind(&self, stage: Stage) -> Vec<usize> {
        let tally = self.tally();
        let there = match stage {
            Stage::Settle => &tally.settled,
            _ => &tally.collecting,
        };
        (0..self.accounts.len()).filter(|client| !there.contains(client)).collect()
    }

    /// Records an observation of a client in one of its rooms.
    pub fn observe(&self, client: usize, room: usize, observation: Observation) {
        if let Some(log) = self.tally().room_logs[client].iter_mut().find(|log| log.room == room) {
            log.entries.push((self.now(), observation));
        }
    }

    /// The observations in rooms so far.
    pub fn room_logs(&self) -> Vec<RoomLog> {
        let mut logs = self.tally().room_logs.concat();
        let is_remote = |log: &&mut RoomLog| self.endpoints_of(log.client)[0].domain != DOMAIN;
        logs.iter_mut().filter(is_remote).for_each(RoomLog::drop_late_stanzas);
        logs
    }

    /// Whether all logs of rooms meet `condition`.
    pub fn is_true_of_room_logs(&self, condition: impl Fn(&RoomLog) -> bool) -> bool {
        self.tally().room_logs.iter().flatten().all(condition)
    }

    /// The current progress.
    pub fn progress(&self) -> Progress {
        let tally = self.tally();
        let outstanding = tally.acknowledged.difference(&tally.arrived);
        Progress {
            acknowledged: tally.acknowledged.len(),
            arrived: tally.arrived.len(),
            outstanding: outstanding.filter(|message| !tally.refused.contains(message)).count(),
        }
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
