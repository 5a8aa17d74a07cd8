//! Checks the servers on which sessions depend, also while their clients only read.
//!
//! Only the sender of a pair notices that a server is lost, and it ends when it is idle. So each node pings the servers of its
//! sessions' rooms and available contacts often enough to keep their streams open. A crash then breaks the stream, and a silent
//! server leaves a ping unconfirmed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::IqType;
use althing_proto::stream::server::Pair;
use althing_proto::xml::Element;

use super::is_active;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::routing::spawn_effects;
use crate::session::handle::ServerEvent;

/// Rooms are checked in one of this many rounds: by default each 15 minutes, as XEP-0410 §3.2 suggests.
const ROUNDS_PER_ROOM_CHECK: u64 = 3;
/// A round asks this many sessions, and then pauses, so that their pings do not fill the queue of a pair.
const SESSIONS_PER_STEP: usize = 32;
const STEP_DELAY: Duration = Duration::from_millis(20);

/// Pings the other server of `pair` (XEP-0199 §4.3).
pub fn ping(node: &Arc<NodeContext>, pair: &Pair) {
    let [from, to] = [pair.local(), pair.remote()].map(|domain| Jid::from(BareJid::from_parts(None, domain)));
    let timeout = Duration::from_secs(node.config().federation.request_timeout_s);
    // A refused request is counted, and the next round repeats it.
    if let Ok((ping, answer)) =
        node.requests.begin((from, to), IqType::Get, Element::bare("ping", ns::PING), timeout)
    {
        // The sender of the pair draws the conclusions.
        answer.then(node, |_| Vec::new());
        spawn_effects(node, vec![Effect::Route(ping)]);
    }
}

/// Begins a round over the node's sessions twice within `federation.idle_timeout_s`. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    for number in 1..=u64::MAX {
        let idle_timeout = Duration::from_secs(node.config().federation.idle_timeout_s);
        sleep(idle_timeout / 2).await;
        if !is_active(&node) {
            continue;
        }
        let with_rooms = number.is_multiple_of(ROUNDS_PER_ROOM_CHECK);
        let event = ServerEvent::Check { with_rooms, pinged: Arc::default() };
        let sessions = node.sessions.filter_map(|session| {
            let watches_servers = !session.shown().watched_servers().is_empty();
            watches_servers.then_some(session)
        });
        for step in sessions.await.chunks(SESSIONS_PER_STEP) {
            for session in step {
                // A session with a full mailbox takes part in the next round.
                let _ = session.notify_server_event(event.clone());
            }
            sleep(STEP_DELAY).await;
        }
    }
}
