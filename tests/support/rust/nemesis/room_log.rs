//! The observations of clients in chat rooms, and the state of the rooms at the end of a run.
//!
//! The nickname of a client is its number. The status in its presence is the number of its stream, from 1.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use althing_proto::ns;
use anyhow::{Context, Result};
use minidom::Element;

use super::crowd::Crowd;
use super::log::Number;
use super::room_checker::{Report, check};
use crate::archive::catch_up_at;
use crate::client::Client;
use crate::rooms::{self, nick_of, room_of};

/// Maximum time until the last events of the rooms have reached all occupants.
const REST_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A message as a room has published it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Published {
    /// Its identity. The receiver is the room.
    pub number: Number,
    /// Its stanza-id (XEP-0359).
    pub id: String,
}

/// An action or an observation of a client in one room.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// The client has begun a new stream, on which it enters the room. A resumption is not logged: it must change nothing.
    NewStream,
    /// The server has acknowledged a message of the client.
    Acknowledged(Number),
    /// The room has answered a stanza with this error.
    Refused(String),
    /// The presence of an occupant, which can be the client itself.
    Present {
        /// The occupant.
        occupant: usize,
        /// The stream on which it has entered.
        stream: usize,
    },
    /// The unavailable presence of an occupant.
    Left(usize),
    /// A message of the history.
    History(Published),
    /// The subject, which ends the answer to a request to enter.
    Subject,
    /// A new message.
    Message(Published),
}

impl Observation {
    /// Reads a stanza from a room. `None` if it is not about the clients of the run.
    pub fn read(stanza: &Element) -> Option<Observation> {
        let room = rooms::address(room_of(stanza)?);
        let occupant = || nick_of(stanza)?.parse().ok();
        let of_room = |name, namespace, attribute| {
            stanza.children().find(|child| child.is(name, namespace) && child.attr(attribute) == Some(&room))
        };
        Some(match (stanza.name(), stanza.attr("type")) {
            (_, Some("error")) => Observation::Refused(String::from(stanza)),
            ("presence", Some("unavailable")) => Observation::Left(occupant()?),
            ("presence", _) => {
                let stream = stanza.get_child("status", ns::CLIENT)?.text().parse().ok()?;
                Observation::Present { occupant: occupant()?, stream }
            }
            _ if stanza.has_child("subject", ns::CLIENT) => Observation::Subject,
            _ => {
                let id = of_room("stanza-id", ns::STANZA_ID, "by").and_then(|child| child.attr("id"));
                let message = Published { number: number_of(stanza)?, id: id.unwrap_or_default().to_owned() };
                match of_room("delay", ns::DELAY, "from") {
                    Some(_) => Observation::History(message),
                    None => Observation::Message(message),
                }
            }
        })
    }
}

fn number_of(message: &Element) -> Option<Number> {
    message.attr("id")?.parse().ok()
}

/// The observations of one client in one room.
#[derive(Debug, Clone)]
pub struct RoomLog {
    /// The client.
    pub client: usize,
    /// The room.
    pub room: usize,
    /// The observations, each with its time in milliseconds since the start of the run.
    pub entries: Vec<(u64, Observation)>,
}

impl RoomLog {
    /// Removes what the room has sent to an earlier stream of the client. Between servers, such stanzas are still on
    /// their way when the next stream binds the same address. They precede the answer to its request to enter, which
    /// begins with the presences of the other occupants.
    pub fn drop_late_stanzas(&mut self) {
        let (mut kept, mut presences, mut streams, mut has_entered) = (Vec::new(), Vec::new(), 0, false);
        for entry in std::mem::take(&mut self.entries) {
            match entry.1 {
                Observation::NewStream => {
                    (streams, has_entered) = (streams + 1, false);
                    presences.clear();
                    kept.push(entry);
                }
                _ if has_entered => kept.push(entry),
                Observation::Acknowledged(_) | Observation::Refused(_) => kept.push(entry),
                Observation::Present { occupant, stream } => {
                    has_entered = (occupant, stream) == (self.client, streams);
                    presences.push(entry);
                    if has_entered {
                        kept.append(&mut presences);
                    }
                }
                _ => presences.clear(),
            }
        }
        self.entries = kept;
    }
}

/// A room at the end of a run, as a new occupant finds it.
#[derive(Debug, Clone, Default)]
pub struct RoomState {
    /// Its archive.
    pub archive: Vec<Published>,
    /// The other occupants. `None` if they were not read.
    pub occupants: Option<BTreeSet<usize>>,
}

/// Checks the rooms after all clients have settled. `reader` is in none of them.
///
/// # Errors
/// A room cannot be read.
pub async fn check_at_rest(crowd: &Crowd, reader: &mut Client) -> Result<Report> {
    let mut states = Vec::new();
    for room in 0..crowd.behaviour.room_count() {
        let archived = catch_up_at(reader, Some(&rooms::address(room)), None).await?.archived;
        let archive: Option<_> = archived
            .into_iter()
            .map(|(id, message)| Some(Published { number: number_of(&message)?, id }))
            .collect();
        states.push(RoomState { archive: archive.context("a message without a number")?, occupants: None });
    }
    let deadline = Instant::now() + REST_TIMEOUT;
    let mut logs = crowd.room_logs();
    while !check(&logs, &states).violations.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(CHECK_INTERVAL).await;
        logs = crowd.room_logs();
    }
    // Only now, because the presence of the reader would make sessions fetch the events that they have missed.
    for (room, state) in states.iter_mut().enumerate() {
        let nicks = rooms::join(reader, room, "reader").await?;
        state.occupants = Some(nicks.iter().map(|nick| nick.parse()).collect::<Result<_, _>>()?);
        rooms::leave(reader, room, "reader").await?;
    }
    Ok(check(&logs, &states))
}
