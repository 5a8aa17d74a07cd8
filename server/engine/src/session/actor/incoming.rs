//! Stanzas for the client: they take their place behind stored messages, and then pass the modules for the recipient.

use std::vec::IntoIter;

use tracing::debug;

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_proto::jid::{FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};

use super::Session;
use crate::core::effect::stanza_span;
use crate::core::message_entry;
use crate::core::pipeline::{self, Effects, Packet, Pass};
use crate::routing::messages::stored_messages;
use crate::session::delivery::{IncomingStanza, MAX_QUEUED_STANZAS};
use crate::session::lifecycle::Event;
use crate::session::outbox::alerts::is_incoming_call;
use crate::session::pressure::is_bulk;

impl Session {
    pub(super) fn on_stanza(&mut self, incoming: IncomingStanza) {
        self.outbox.pressure().leave_mailbox(&incoming.stanza);
        if self.check_over() {
            return self.forward_or_reroute(incoming);
        }
        if !self.drop_unsolicited(&incoming.stanza)
            && let Some(incoming) = self.limit_occupant_traffic(incoming)
            && let Some(incoming) = self.queue_behind_messages(incoming)
        {
            let effects = self.receive(incoming);
            self.perform_in_order(effects);
        }
    }

    /// Processes presence that the session has asked for. It does not wait for the client, because the mailbox would overflow
    /// meanwhile: the outbox takes it as a burst.
    pub(super) fn on_presences(&mut self, mut presences: IntoIter<Stanza>) {
        while let Some(stanza) = presences.next() {
            self.outbox.pressure().leave_presence(stanza.to_bytes().len());
            let incoming = IncomingStanza { stanza, share: OtherReceivers::Broadcast };
            if self.check_over() {
                self.forward_if_moved(&incoming.stanza);
            } else if !self.outbox.pressure().is_ending() || self.lifecycle.is_interrupted() {
                let effects = self.receive(incoming);
                if let Some(rest) = self.perform_all(effects) {
                    return self.wait(rest, |session, effects| {
                        session.perform_then(effects, |it| it.when_serving(|it| it.on_presences(presences)));
                    });
                }
            }
        }
    }

    /// Tells the client of sessions that were lost with their node.
    pub(super) fn on_lost(&mut self, lost: &Lost) {
        let is_over = self.check_over();
        let is_back =
            |jid: &FullJid| self.node.routes.locate(jid).is_some_and(|route| route.priority.is_some());
        let effects = self.state.on_lost(lost, is_back);
        if is_over {
            return drop(self.forward_deliveries(effects));
        }
        self.report_to_unconfirmed_rooms();
        if lost.is_crash {
            self.delivery.on_crash();
        }
        self.perform_in_order(effects);
    }

    /// Queues a stanza if messages before it were not sent yet. Returns it if it can be sent now.
    pub(super) fn queue_behind_messages(&mut self, incoming: IncomingStanza) -> Option<IncomingStanza> {
        if !self.must_queue(&incoming.stanza) {
            return Some(incoming);
        }

        if self.delivery.queued_stanzas() >= MAX_QUEUED_STANZAS / 2 {
            self.transition(Event::Crowded);
        }
        let is_full = self.delivery.queued_stanzas() >= MAX_QUEUED_STANZAS;
        // A client without a connection reads its stored messages only when it is back, which can take a day.
        let overtakes = may_overtake(&incoming.stanza, self.outbox.is_open());
        if !overtakes && self.drop_waiting_excess(&incoming) {
            return None;
        }

        if is_full
            || overtakes && !self.outbox.is_open()
            || !self.outbox.pressure().enter(incoming.stanza.to_bytes().len())
        {
            match overtakes {
                true => self.overtake_messages(Some(incoming)),
                false => self.congested(&incoming),
            }
            return None;
        }

        if is_incoming_call(&incoming.stanza) {
            self.push_if_allowed(&incoming.stanza);
        }
        self.delivery.queue_stanza(incoming);
        None
    }

    fn must_queue(&self, stanza: &Stanza) -> bool {
        let delivery = &self.delivery;
        let from = stanza.from();
        match stanza.kind() {
            // Archive results follow the rule of the response that ends their page.
            Kind::Message(_) if !stanza.element().has_child("result", ns::ANY_MAM) => {
                delivery.has_pending()
                    || delivery.is_blocked(&self.around())
                    || delivery.is_early() && message_entry::id_of(stanza, self.state.account()).is_some()
            }
            // Requests stay in order with messages (RFC 6120 §10.1). But before the client has sent presence, its messages can
            // wait for seconds, and it needs responses immediately.
            Kind::Iq(_) | Kind::Message(_) => delivery.has_live_pending() && !delivery.is_early(),
            // Presence overtakes the messages of others, but not those of its sender, such as an occupant of a room. A room of
            // another server counts as one sender.
            Kind::Presence(_) => {
                let is_same_account = |(one, other): (&Jid, &Jid)| {
                    one.node() == other.node() && one.domain() == other.domain() && self.node.is_remote(one)
                };
                delivery
                    .queued_senders()
                    .any(|sender| sender == from || sender.zip(from).is_some_and(is_same_account))
            }
        }
    }

    /// Sends the queued stanzas that [may overtake](may_overtake) stored messages, and then `last`.
    pub(super) fn overtake_messages(&mut self, last: Option<IncomingStanza>) {
        let is_connected = self.outbox.is_open();
        let earlier = self.take_queued_stanzas(|stanza| may_overtake(stanza, is_connected));
        let effects = earlier.into_iter().chain(last).flat_map(|incoming| self.receive(incoming)).collect();
        self.perform_in_order(effects);
    }

    /// Removes the `selected` stanzas from those that wait behind stored messages.
    pub(super) fn take_queued_stanzas(&mut self, selected: impl Fn(&Stanza) -> bool) -> Vec<IncomingStanza> {
        let stanzas = self.delivery.take_stanzas(selected);
        self.outbox.pressure().leave(stanzas.iter().map(|it| it.stanza.to_bytes().len()).sum());
        stanzas
    }

    /// Passes a stanza for this session through the modules, unless it has to wait for earlier stanzas of its sender.
    pub(super) fn receive(&mut self, incoming: IncomingStanza) -> Effects {
        if self.drop_excess(&incoming) {
            return Effects::new();
        }
        self.is_sole_recipient = matches!(incoming.share, OtherReceivers::Alone);
        self.queue_behind_background_jobs(incoming).map_or_default(|stanza| self.pass_once(stanza))
    }

    /// Passes a stanza through the modules, unless it is a message that the session has already received.
    pub(super) fn pass_once(&mut self, stanza: Stanza) -> Effects {
        let Some(id) = message_entry::id_of(&stanza, self.state.account()) else { return self.pass(stanza) };
        if !self.remember_if_new(id) {
            self.node.metrics.dropped(Dropped::Twice);
            return Effects::new();
        }
        // XEP-0280: the message was routed again because another session has ended.
        let effects = if self.outbox.has_received_copy(id) {
            self.node.metrics.dropped(Dropped::Twice);
            Effects::new()
        } else {
            self.pass(stanza)
        };
        if stored_messages::has_inbox(&self.node) {
            self.acknowledge_unless_delivered(id, &effects);
        }
        effects
    }

    pub(super) fn pass(&self, stanza: Stanza) -> Effects {
        let span = stanza_span(&stanza, Some(self.state.jid()));
        let _in_span = span.enter();
        debug!(stop = "session.actor", pass = "inbound", from = stanza.from().map(tracing::field::display));
        if self.state.rights().hides(&stanza) {
            self.node.metrics.dropped(Dropped::Filter);
            return Effects::new();
        }
        let packet = Packet::new(stanza, Pass::Inbound);
        pipeline::run(&self.node.modules, &packet, &self.view())
    }
}

/// Whether a stanza that cannot wait for stored messages is sent before them, and not refused. Refused presence would end the
/// session, and a room removes an occupant that refuses its messages. Responses and notifications would be lost.
fn may_overtake(stanza: &Stanza, is_connected: bool) -> bool {
    matches!(stanza.kind(), Kind::Presence(_) | Kind::Message(MessageType::Groupchat))
        || is_connected && is_bulk(stanza)
}
