//! Backpressure for one client: its requests wait for [credit](crate::session::credit), and stanzas whose senders cannot be slowed
//! down are buffered as a burst.
//!
//! A held request is not counted yet (XEP-0198), so a client that resumes its stream sends it again.

use std::hash::BuildHasher;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use minidom::Element;
use tokio::time::{Instant, timeout};

use althing_base::rules::queues::client_queue::Entry;
use althing_proto::jid::Jid;
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza, StanzaCondition, StanzaError};

use super::Session;
use super::effects::Stop;
use crate::core::pipeline::Effects;
use crate::routing::rooms::failed_answer;
use crate::routing::{admission, failover, held_senders};
use crate::session::bursts;
use crate::session::credit::RequestKind;
use crate::session::handle::{EndReason, Pacing, Work};
use crate::session::pressure::is_bulk;

/// A held request is retried when the outbox changes, and after this time, because credit also expires.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A response of up to this many bytes is hardly larger than an error in its place.
const SMALL_RESPONSE_BYTES: usize = 2 << 10;

impl Session {
    /// Reserves credit for the next element, if it is a request. Without credit, the request is held until there may be some again.
    pub(super) fn reserve_credit(&mut self, work: &mut Work) -> ControlFlow<Stop> {
        if work.pacing == Pacing::Off {
            return Continue(());
        }
        let Some(next) = work.elements.front() else { return Continue(()) };
        let Some(kind) = RequestKind::of(next) else { return Continue(()) };
        let Some(key) = self.response_key(next, kind) else { return Continue(()) };

        self.credit.release_up_to(self.outbox.read_position());
        let limit = self.node.bounds.outbox_bytes.get();
        let now = Instant::now();
        let mut is_reserved = self.credit.reserve(key, kind, limit, now);
        if !is_reserved && work.pacing == Pacing::Urgent {
            is_reserved = self.credit.overdraw(key, kind, limit, now);
        }
        if is_reserved {
            return Continue(());
        }

        if !self.outbox.is_open() {
            // After the end of a stream that cannot be resumed, nothing is sent again, so what was read is still processed.
            return if self.lifecycle.ticket.is_none() { Continue(()) } else { Break(Stop::End) };
        }
        work.pacing = Pacing::Held;
        let changed = timeout(RETRY_INTERVAL, self.outbox.watch()).map(|_| Effects::new());
        Break(Stop::Wait(changed.boxed()))
    }

    /// Ends the session if its client has left during a database failover, and its held stanzas can no longer be processed.
    pub(super) fn end_if_backlog_abandoned(&mut self) -> ControlFlow<Stop> {
        if !held_senders::must_end(&self.node, self.state.jid(), self.outbox.pressure()) {
            return Continue(());
        }

        drop(self.end(&EndReason::ClientGone));
        // The loop then finds the session over, and refuses the held stanzas.
        Break(Stop::Restart(Effects::new()))
    }

    /// Holds or bounces the client's next element if it needs the store during a database failover.
    pub(super) fn hold_for_failover(&self, work: &mut Work) -> ControlFlow<Stop> {
        let Some(next) = work.elements.front() else { return Continue(()) };
        if !failover::is_active(&self.node) {
            return Continue(());
        }
        let jid = self.state.jid();
        let Ok(stanza) = Stanza::received(next.clone(), jid) else { return Continue(()) };
        if !admission::is_held(&self.node, &stanza) {
            return Continue(());
        }

        // A client with XEP-0198 resends what is not acknowledged, so its messages never have to bounce.
        if self.received.is_some() {
            return Break(Stop::Wait(failover::ended(&self.node, false)));
        }

        let pressure = Arc::clone(self.outbox.pressure());
        let bounce = held_senders::bounce_if_due(&self.node, jid, &pressure, &stanza);
        if let Some(error) = bounce {
            work.elements.pop_front();
            work.screenings.pop_front();
            return Break(Stop::Restart(error));
        }
        Break(Stop::Wait(held_senders::hold(Arc::clone(&self.node), jid.clone(), pressure).boxed()))
    }

    /// The key by which [`record_queued`](Self::record_queued) recognizes the response to a request.
    fn response_key(&self, request: &Element, kind: RequestKind) -> Option<u64> {
        match kind {
            RequestKind::Join => {
                request.attr("to").and_then(|to| Jid::new(to).ok()).map(|to| self.room_key(&to))
            }
            _ => request.attr("id").map(|id| self.node.seen_keys.hash_one(id)),
        }
    }

    fn room_key(&self, occupant: &Jid) -> u64 {
        self.node.seen_keys.hash_one((occupant.node(), occupant.domain()))
    }

    /// Lets a stanza exceed the limit of the outbox if its sender does not wait for this client, or only briefly, as users do.
    /// `strangers.rs` has already dropped what exceeds the share of strangers.
    pub(super) fn admit_burst(&self, stanza: &Stanza) {
        if !self.outbox.is_crowded() {
            return;
        }
        let is_burst = match self.outbox.is_open() {
            true => {
                is_bulk(stanza)
                    || matches!(stanza.kind(), Kind::Presence(_))
                    || stanza.from().is_some_and(|from| {
                        from.node().is_some() || !self.node.serves(from.domain().as_str())
                    })
            }
            false => self.continues_burst(stanza),
        };
        if is_burst {
            self.outbox.allow_burst(self.outbox.framing().length(&stanza.to_bytes()));
        }
    }

    /// Whether a stanza for a disconnected client is part of a burst: the connection broke while responses were on their way.
    pub(super) fn continues_burst(&self, stanza: &Stanza) -> bool {
        is_bulk(stanza) && self.credit.is_reserved(Instant::now())
    }

    /// The error to send instead of a large response for which even the burst buffer has no space. This happens if very many arrive
    /// at once after their credit has expired. The client can retry the request, and keeps its stream.
    pub(super) fn replace_excess_response(&self, stanza: &Stanza) -> Option<Stanza> {
        let is_excess = matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error))
            && self.outbox.is_burst_full()
            && stanza.to_bytes().len() > SMALL_RESPONSE_BYTES;
        is_excess.then(|| {
            let condition = StanzaCondition::ResourceConstraint;
            self.node.metrics.stanza_error(condition);
            failed_answer(stanza, &StanzaError::new(condition, "too many responses are unread: retry later"))
        })
    }

    /// Accounts for a stanza that was added to the outbox.
    pub(super) fn record_queued(&mut self, stanza: &Stanza, entry: Entry<'_>) {
        if self.outbox.has_burst() {
            bursts::record_growth(&self.node, stanza.to_bytes().len());
        }

        let key = match (stanza.kind(), entry) {
            (Kind::Iq(IqType::Result | IqType::Error), _) => {
                stanza.id().map(|id| self.node.seen_keys.hash_one(id))
            }
            (Kind::Presence(PresenceType::Error), _) | (_, Entry::OwnOccupant(_)) => {
                stanza.from().map(|from| self.room_key(from))
            }
            _ => None,
        };
        if let Some(key) = key {
            self.credit.release_up_to(self.outbox.read_position());
            self.credit.settle(key, stanza.to_bytes().len(), self.outbox.end_position());
        }
    }
}
