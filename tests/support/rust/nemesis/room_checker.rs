//! PURE: checks the observations of all clients against the guarantees of chat rooms.
//!
//! - **Archive**: it has each acknowledged message once, and the messages of each sender in the order in which they were sent.
//! - **One order**: on each stream, a client receives a part of the archive without gaps. It begins after the history, and on the
//!   last stream it reaches the end of the archive.
//! - **Occupancy**: a client stays in the room as long as its stream exists, and gets no errors. Each leave is announced once.
//! - **Occupant lists**: at the end, the room and all its occupants list exactly the clients that have entered.
//!
//! Promise 3.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::log::Number;
use super::room_log::{Observation, Published, RoomLog, RoomState};

/// The kind of a violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ViolationKind {
    /// The message was acknowledged, but is not in the archive.
    Lost(Number),
    /// The archive has the message twice.
    Doubled(Number),
    /// The archive has the message after a later one of its sender.
    OutOfOrder(Number),
    /// The message was received, but the archive does not have it with this id.
    NotArchived(Number),
    /// The message was received a second time on one stream.
    Again(Number),
    /// The message was received after one that follows it in the archive.
    OtherOrder(Number),
    /// A gap in the received messages begins with this one.
    Missed(Number),
    /// The client has received this error.
    Refused(String),
    /// This occupant was removed although its stream existed.
    Removed(usize),
    /// This occupant has left although it was not in the room.
    LeftTwice(usize),
    /// The list of occupants at the end, which is wrong.
    WrongOccupants(BTreeSet<usize>),
}

/// A violation of a guarantee, and its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The room.
    pub room: usize,
    /// The client whose log shows it; `None` if the room itself does.
    pub client: Option<usize>,
    /// The kind.
    pub kind: ViolationKind,
}

/// The result of a check. It is displayed as its statistics.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Number of messages that the server has acknowledged.
    pub acknowledged: usize,
    /// Number of copies that occupants have received, without the history.
    pub delivered: usize,
    /// How often a client has entered a room on a new stream.
    pub joins: usize,
    /// Number of unavailable presences that occupants have received.
    pub leaves: usize,
    /// The violations.
    pub violations: Vec<Violation>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { acknowledged, delivered, joins, leaves, violations } = self;
        let violations = violations.len();
        write!(
            f,
            "acknowledged {acknowledged} delivered {delivered} joins {joins} leaves {leaves} breaches {violations}"
        )
    }
}

/// Checks the logs. The index of a state is the number of its room.
pub fn check(logs: &[RoomLog], states: &[RoomState]) -> Report {
    let mut report = Report::default();
    for (room, state) in states.iter().enumerate() {
        let logs: Vec<_> = logs.iter().filter(|log| log.room == room).collect();
        let expected = Expected::new(state, &logs);
        let violation = |client| move |kind| Violation { room, client, kind };
        report.violations.extend(expected.check_room().into_iter().map(violation(None)));
        for log in logs {
            let kinds = [expected.check_messages(log), expected.check_presence(log)].concat();
            report.violations.extend(kinds.into_iter().map(violation(Some(log.client))));
        }
    }
    for (_, observation) in logs.iter().flat_map(|log| &log.entries) {
        match observation {
            Observation::Acknowledged(_) => report.acknowledged += 1,
            Observation::Message(_) => report.delivered += 1,
            Observation::NewStream => report.joins += 1,
            Observation::Left(_) => report.leaves += 1,
            _ => {}
        }
    }
    report
}

/// The facts about one room with which each log has to agree.
struct Expected<'a> {
    state: &'a RoomState,
    /// The index of each message in the archive.
    places: BTreeMap<&'a Published, usize>,
    archived: BTreeSet<Number>,
    /// The stream of each client that exists at the end.
    last_streams: BTreeMap<usize, usize>,
}

impl<'a> Expected<'a> {
    fn new(state: &'a RoomState, logs: &[&RoomLog]) -> Self {
        let streams =
            |log: &RoomLog| log.entries.iter().filter(|(_, seen)| *seen == Observation::NewStream).count();
        Expected {
            state,
            places: state.archive.iter().zip(0..).collect(),
            archived: state.archive.iter().map(|message| message.number).collect(),
            last_streams: logs.iter().map(|log| (log.client, streams(log))).collect(),
        }
    }

    fn check_room(&self) -> Vec<ViolationKind> {
        let (mut violations, mut seen, mut last) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        for Published { number, .. } in &self.state.archive {
            if !seen.insert(number) {
                violations.push(ViolationKind::Doubled(*number));
            } else if last.insert(number.from, number.count) > Some(number.count) {
                violations.push(ViolationKind::OutOfOrder(*number));
            }
        }
        let wrong = self.state.occupants.clone().filter(|listed| !listed.iter().eq(self.last_streams.keys()));
        violations.extend(wrong.map(ViolationKind::WrongOccupants));
        violations
    }

    fn check_messages(&self, log: &RoomLog) -> Vec<ViolationKind> {
        let mut violations = Vec::new();
        let (mut next, mut has_entered, mut received) = (0, false, BTreeSet::new());
        let missed =
            |place: usize| self.state.archive.get(place).map(|message| ViolationKind::Missed(message.number));
        for (_, observation) in &log.entries {
            match observation {
                Observation::NewStream => (next, has_entered, received) = (0, false, BTreeSet::new()),
                Observation::Subject => has_entered = true,
                Observation::Acknowledged(number) if !self.archived.contains(number) => {
                    violations.push(ViolationKind::Lost(*number));
                }
                Observation::Refused(error) => violations.push(ViolationKind::Refused(error.clone())),
                // A client that repeats its request to enter after a resumption gets the history again. It fills no gap.
                Observation::History(_) if has_entered => {}
                Observation::History(message) | Observation::Message(message) => {
                    let Some(&place) = self.places.get(message) else {
                        violations.push(ViolationKind::NotArchived(message.number));
                        continue;
                    };
                    let is_start = received.is_empty() && matches!(observation, Observation::History(_));
                    if !received.insert(place) {
                        violations.push(ViolationKind::Again(message.number));
                    } else if place < next {
                        violations.push(ViolationKind::OtherOrder(message.number));
                    } else if place > next && !is_start {
                        violations.extend(missed(next));
                    }
                    next = next.max(place + 1);
                }
                Observation::Acknowledged(_) | Observation::Present { .. } | Observation::Left(_) => {}
            }
        }
        violations.extend(missed(next));
        violations
    }

    fn check_presence(&self, log: &RoomLog) -> Vec<ViolationKind> {
        let (mut violations, mut present) = (Vec::new(), BTreeMap::new());
        for (_, observation) in &log.entries {
            match *observation {
                Observation::NewStream => present.clear(),
                Observation::Present { occupant, stream } => {
                    present.insert(occupant, stream);
                }
                Observation::Left(occupant) => match present.remove(&occupant) {
                    None => violations.push(ViolationKind::LeftTwice(occupant)),
                    Some(stream)
                        if occupant == log.client || self.last_streams.get(&occupant) == Some(&stream) =>
                    {
                        violations.push(ViolationKind::Removed(occupant));
                    }
                    Some(_) => {}
                },
                _ => {}
            }
        }
        if present != self.last_streams {
            violations.push(ViolationKind::WrongOccupants(present.into_keys().collect()));
        }
        violations
    }
}

#[cfg(test)]
mod tests;
