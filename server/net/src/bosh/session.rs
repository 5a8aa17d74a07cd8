//! Runs a BOSH session and its stream on the owner.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::debug;

use althing_engine::core::context::NodeContext;
use althing_proto::bosh::{Answer, Head, Session};
use althing_proto::time::Timestamp;

use super::dispatch::{self, Bosh, Event, Requester};
use super::pipe::{Pipe, Shared};
use crate::web::request::Client;
use crate::{connection, refusals};

/// How many requests and lost connections may wait for a session. A client has up to three open requests.
const MAX_EVENTS: usize = 8;

/// Creates the session `sid` and runs it on this thread. It counts as a connection of its client.
///
/// # Errors
/// The answer if the request is invalid or a limit is reached.
pub(super) fn start(
    node: &Arc<NodeContext>,
    sid: &str,
    client: Client,
    request: (Requester, Head, &[u8]),
) -> Result<(), Answer> {
    let config = node.config();
    let limits = &config.limits;
    let admitted = node.connections.admit(client.address, limits.connections, limits.connections_per_ip);
    let admitted = admitted.map_err(|rejection| {
        refusals::connection_rejected(node, client.address, rejection);
        Answer::busy()
    })?;

    let clock = Clock(Instant::now());
    let inactivity = Duration::from_secs(config.web.bosh_inactivity_s);
    let session = Session::new(sid, inactivity, request, node.stream_config().limits_before, clock.now())?;
    let (pipe, shared) = Pipe::new(session);
    let (sender, mut events) = mpsc::channel(MAX_EVENTS);
    node.state::<Bosh>().add_session(sid, sender, client.secured);
    node.metrics.bosh_sessions().changed(0, 1);

    let node = Arc::clone(node);
    let sid = sid.to_owned();
    actix_rt::spawn(async move {
        let requests = async {
            serve_requests(&node, &shared, &mut events, clock, client.address).await;
            node.state::<Bosh>().remove_session(&sid);
            events.close();
            while let Some(event) = events.recv().await {
                if let Event::Request(requester, _) = event {
                    dispatch::reply(&node, requester, dispatch::unknown_session());
                }
            }
        };
        tokio::join!(Box::pin(connection::serve_bosh(Arc::clone(&node), pipe, client)), requests);
        node.metrics.bosh_sessions().changed(1, 0);
        drop(admitted);
    });
    Ok(())
}

/// Passes events and time to the session, and sends its answers, until it is over.
async fn serve_requests(
    node: &NodeContext,
    shared: &Shared,
    events: &mut mpsc::Receiver<Event>,
    clock: Clock,
    peer: IpAddr,
) {
    loop {
        let now = clock.now();
        let (answers, refusal, deadline, is_over) = {
            let mut state = shared.state.lock();
            let answers = state.session.advance(now);
            state.wake_stream();
            (answers, state.session.take_refusal(), state.session.deadline(), state.session.is_over(now))
        };

        for (requester, answer) in answers {
            dispatch::reply(node, requester, answer);
        }
        if let Some(error) = refusal {
            node.metrics.bosh_session_failed();
            if let Some(tap) = shared.tap() {
                tap.note(&format!("BOSH session ended with {}", error.condition.name()));
            }
            debug!(%peer, %error, "bosh session ended with an error");
        }
        if is_over {
            return;
        }

        tokio::select! {
            // Requests take priority over the timer, because the process may have been paused.
            biased;
            event = events.recv() => {
                let Some(event) = event else { return };
                apply(node, shared, event, clock.now());
            }
            () = shared.changed.notified() => {}
            () = sleep(deadline.unwrap_or(now).since(now)), if deadline.is_some() => {}
        }
    }
}

fn apply(node: &NodeContext, shared: &Shared, event: Event, now: Timestamp) {
    let mut state = shared.state.lock();
    match event {
        Event::Request(requester, body) => {
            let config = node.stream_config();
            let limits = if state.session.is_bound() { config.limits_after } else { config.limits_before };
            let was_open = !state.session.is_ended();
            state.session.receive(requester, &body, limits, now);

            if was_open
                && state.session.is_ended()
                && let Some(tap) = shared.tap()
            {
                tap.record_refused_request(&body);
            }
        }
        Event::Abandoned(requester) => state.session.abandon(&requester, now),
    }
}

/// The time since the start of a session. Unlike the time of day, it never jumps.
#[derive(Clone, Copy)]
struct Clock(Instant);

impl Clock {
    fn now(self) -> Timestamp {
        Timestamp::from_millis(0).after(self.0.elapsed())
    }
}
