//! Passes the events of a room to the sessions of this node. Each node knows which of its sessions are in which room, so a
//! message travels to it once, and without addresses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;

use althing_base::rules::room_events::{Event, Notice, Publication};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::BareJid;

use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::routing::{receivers, spawn_effects};
use crate::session::handle::Refused;

/// The sessions of this node that get the events of each room, each with the number of the events that have added it.
/// A session ignores those of a room that it has left.
#[derive(Debug, Default)]
pub struct RoomListeners(Mutex<HashMap<BareJid, HashMap<BindIndex, u64>>>);

impl RoomListeners {
    fn add(&self, room: &BareJid, session: BindIndex, number: u64) {
        let mut rooms = self.0.lock();
        let added = rooms.entry(room.clone()).or_default().entry(session).or_default();
        *added = number.max(*added);
    }

    /// Removes a session, unless it has entered after the events `number`. Those of a room's previous node can arrive late.
    fn remove(&self, room: &BareJid, session: BindIndex, number: u64) {
        let mut rooms = self.0.lock();
        let Some(sessions) = rooms.get_mut(room) else { return };
        if sessions.get(&session).is_some_and(|added| *added <= number) {
            sessions.remove(&session);
        }
        if sessions.is_empty() {
            rooms.remove(room);
        }
    }

    /// The number of this node's sessions in `room`.
    pub(crate) fn count(&self, room: &BareJid) -> usize {
        self.0.lock().get(room).map_or(0, HashMap::len)
    }

    /// Forgets the sessions that have ended or moved without another event of their rooms.
    pub fn remove_ended(&self, node: &NodeContext) {
        self.0.lock().retain(|_, sessions| {
            sessions.retain(|session, _| node.sessions.get(*session).is_some());
            !sessions.is_empty()
        });
    }
}

/// Notifies the sessions of this node that `publication` concerns.
pub fn notify_sessions(node: &Arc<NodeContext>, mut publication: Publication) {
    let room = &publication.room;
    let listeners = node.state::<RoomListeners>();
    let mut receivers = HashSet::new();
    let mut forwarded = Vec::new();
    publication.events.retain(|event| {
        let Event::Direct { to, notice, is_stored } = event else { return true };
        let route = to.try_as_full().ok().and_then(|jid| node.routes.locate(jid));
        let session = route.and_then(|route| node.sessions.get(route.index)).map(|session| session.index);
        receivers.extend(session);
        match (session, notice) {
            // A later session with the address would be removed by the exit of the one that has entered. A resumed one asks again.
            (_, Notice::Entered { session: entered @ Some(_), .. }) if *entered != session => return false,
            // Here and not in the session, which would miss the next publication if it were slow.
            (Some(session), Notice::Entered { .. } | Notice::Confirmed) => {
                listeners.add(room, session, publication.number)
            }
            // The session may have entered again in the same step, which a repetition does not show.
            (Some(session), Notice::Left(_)) if !publication.is_repeated => {
                listeners.remove(room, session, publication.number)
            }
            // The session is moving, and cannot read these answers from the store.
            (None, Notice::Stanzas(stanzas)) if !is_stored && route.is_some() => {
                forwarded.extend(stanzas.iter().filter_map(|stanza| stanza.copy_for(to)).map(Effect::Route));
            }
            _ => {}
        }
        true
    });

    let publication = Arc::new(publication);
    let room = &publication.room;
    if publication.is_for_all() {
        receivers.extend(listeners.0.lock().get(room).into_iter().flat_map(HashMap::keys));
    }
    for index in receivers {
        let Some(session) = node.sessions.get(index) else {
            listeners.remove(room, index, u64::MAX);
            continue;
        };
        if session.notify_room_events(&publication) == Err(Refused::Full) {
            node.metrics.mailbox_full();
            // The next events of the room reveal the gap, and the session reads the presence from the store.
            if !publication.events.iter().all(is_presence_for_all) {
                receivers::close_congested(&session);
            }
        }
    }

    spawn_effects(node, forwarded);
}

fn is_presence_for_all(event: &Event) -> bool {
    matches!(event, Event::Broadcast { stanza, .. } if stanza.xml().starts_with(b"<presence"))
}
