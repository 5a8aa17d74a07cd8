//! The session and other servers: it records who sees it there, and follows the loss and the return of a server.

use std::hash::BuildHasher;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use althing_base::metrics::IncomingEvent;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, PresenceType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_storage::Announcement;

use super::Session;
use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, Later, SessionChange};
use crate::core::message_entry;
use crate::core::pipeline::Effects;
use crate::routing::servers::strangers::is_unsolicited_presence;
use crate::routing::{Next, servers};
use crate::session::handle::ServerEvent;
use crate::session::state::remote::Remote;

impl Session {
    /// Sends the current presence to all who may see it now.
    pub(super) fn broadcast_presence(&mut self) -> Next {
        let Some(broadcast) = self.state.presence_broadcast() else { return Next::NOTHING };
        if self.track_receivers(&broadcast) {
            // The receivers are determined again afterwards, because a subscription may end in the meantime.
            return self.record_before(Effect::Session(SessionChange::Broadcast));
        }
        Next::Effects(vec![broadcast])
    }

    /// Follows the presence that the session sends to other servers. Returns whether `effect` has new receivers, and therefore
    /// has to wait for [`record_before`](Self::record_before).
    pub(super) fn track_receivers(&mut self, effect: &Effect) -> bool {
        let stanza = match effect {
            Effect::Route(stanza) | Effect::FanOut { stanza, .. } => stanza,
            _ => return false,
        };
        let Kind::Presence(kind @ (PresenceType::Available | PresenceType::Unavailable)) = stanza.kind()
        else {
            return false;
        };
        if stanza.from().map(Jid::as_str) != Some(self.state.jid().as_str()) || !self.is_federating() {
            return false;
        }

        let mut is_changed = false;
        for to in remote_receivers(&self.node, effect) {
            if kind == PresenceType::Unavailable {
                is_changed |= self.state.remove_remote_receiver(to);
                continue;
            }
            self.note_addressed(to);
            if self.state.add_remote_receiver(to) {
                self.watch_server_of(to);
                is_changed = true;
            }
        }

        if is_changed && kind == PresenceType::Unavailable {
            drop(self.record_receivers());
        }
        is_changed && kind == PresenceType::Available
    }

    /// Stores the receivers, and then continues with `effect`.
    pub(super) fn record_before(&mut self, effect: Effect) -> Next {
        let recorded = self.record_receivers();
        Next::Wait(Box::pin(async move {
            recorded.await;
            vec![effect]
        }))
    }

    fn record_receivers(&mut self) -> BoxFuture<'static, ()> {
        let session = self.state.claim_announcement();
        let receivers = self.state.remote().receivers();
        Box::pin(self.row_writer.get_or_insert_default().record(&self.node, session, receivers))
    }

    fn is_federating(&self) -> bool {
        servers::is_active(&self.node) && allows(&self.node, self.state.jid(), Ability::Federate)
    }

    /// Subscribes to the loss and the return of the server of `jid`, if that is another server.
    pub(super) fn watch_server_of(&self, jid: &Jid) {
        if self.node.is_remote(jid) {
            self.shown.watched_servers().insert(self.node.seen_keys.hash_one(jid.domain().as_str()));
        }
    }

    /// Publishes that `to` is no stranger, unless its subscription says so.
    fn note_addressed(&self, to: &Jid) {
        let account = to.to_bare();
        if !self.state.subscription(&account).is_from() {
            self.shown.addressed().insert(self.node.seen_keys.hash_one(account.as_str()));
        }
    }

    /// Keeps the presence of strangers on other servers out of a crowded outbox. Returns whether `stanza` is dropped.
    pub(super) fn drop_unsolicited(&self, stanza: &Stanza) -> bool {
        let is_dropped = is_unsolicited_presence(&self.node, &self.shown, stanza) && self.outbox.is_crowded();
        if is_dropped {
            self.node.metrics.incoming.count(IncomingEvent::StrangerRefused);
        }
        is_dropped
    }

    /// Whether a stanza is a message of a room on another server.
    pub(super) fn is_from_remote_room(&self, stanza: &Stanza) -> bool {
        stanza.kind() == Kind::Message(MessageType::Groupchat)
            && stanza.from().is_some_and(|from| self.node.is_remote(from))
    }

    /// Remembers a message of a room on another server by its stanza-id (XEP-0359). Returns `false` if the client has it already:
    /// servers repeat unacknowledged stanzas after a failure. The history is sent each time that the client enters.
    pub(super) fn remember_room_message(&mut self, stanza: &Stanza) -> bool {
        if !self.is_from_remote_room(stanza) {
            return true;
        }
        let Some(from) = stanza.from() else { return true };

        let room = from.to_bare();
        let element = stanza.element();
        self.state.note_room_activity(&room);

        let id_element = element.children().find(|child| message_entry::is_id_of(child, &room));
        let Some(id) = id_element.and_then(|child| child.attr("id")) else { return true };
        // The key includes the occupant, so that nobody can hide others' messages in a room that forwards forged ids.
        let parts = [from.as_str(), id, stanza.id().unwrap_or_default()].map(str::as_bytes);
        self.remember_if_new(StanzaId::derived(b"room message", &parts))
            || element.has_child("delay", ns::DELAY)
    }

    /// Records a presence of another server that was written to the client.
    pub(super) fn see_remote(&mut self, presence: &Stanza, from: &Jid) {
        if presence.kind() == Kind::Presence(PresenceType::Available) {
            self.watch_server_of(from);
        }
        if self.state.see_remote(presence) {
            drop(self.record_receivers());
        }
    }

    /// Restores the state of the previous actor. The row in the store stays valid.
    pub(super) fn restore_remote(&mut self, remote: Remote) {
        self.state.set_remote(remote);
        if self.node.config().federation.enabled {
            self.state.remote().addresses().for_each(|jid| self.watch_server_of(jid));
            self.state.remote().receivers().iter().for_each(|jid| self.note_addressed(jid));
            self.state.probe_targets().for_each(|jid| self.watch_server_of(jid));
        }
    }

    /// Extends `effects`, the unavailable presence of a session that ends, by the removal of its row.
    pub(super) fn end_announcement(&mut self, effects: &mut Effects) {
        if self.state.remote().has_no_receivers() {
            return;
        }

        let node = Arc::clone(&self.node);
        let session = self.state.claim_announcement();
        let writer = Arc::clone(self.row_writer.get_or_insert_default());

        // Presence in memory could be lost with a node that stops, so it goes into the outboxes.
        let is_stopping = *node.stopping.borrow();
        if is_stopping {
            effects.retain_mut(|effect| match effect {
                Effect::Route(stanza) => !stanza.to().is_some_and(|to| node.is_remote(to)),
                Effect::FanOut { to, hidden, .. } => {
                    if let Some(hidden) = hidden {
                        let mut accounts = to.iter();
                        hidden
                            .subscriptions
                            .retain(|_| accounts.next().is_some_and(|to| !node.is_remote(to)));
                    }
                    to.retain(|to| !node.is_remote(to));
                    true
                }
                _ => true,
            });
        }

        let pressure = Arc::clone(self.outbox.pressure());
        effects.push(Effect::Later(Later(Box::pin(async move {
            if pressure.is_displaced() {
                // The successor withdraws the row, before it sends its own presence.
            } else if is_stopping {
                writer.withdraw(&node, session).await;
            } else {
                writer.record(&node, session, Vec::new()).await;
            }
            Vec::new()
        }))));
    }

    pub(super) fn on_server_event(&mut self, event: ServerEvent) {
        if self.check_over() {
            return;
        }
        let effects = match event {
            ServerEvent::Lost(pair) => self.state.on_server_lost(pair.remote()),
            ServerEvent::Returned(pair) => self.state.on_server_returned(pair.remote()),
            ServerEvent::Check { with_rooms, pinged } => {
                for pair in self.state.needed_servers() {
                    if pinged.lock().insert(pair.clone()) {
                        servers::checks::ping(&self.node, &pair);
                    }
                }
                // XEP-0410 §4: a room may pass the ping on to the client, which cannot answer now.
                if !with_rooms || self.shown.is_detached() {
                    return;
                }
                self.state.ping_silent_rooms()
            }
            ServerEvent::Row { first_bind } => return self.check_row(first_bind),
        };
        self.is_sole_recipient = false;
        self.perform_in_order(effects);
    }

    /// The store has a row with the address of this session and another bind.
    fn check_row(&mut self, first_bind: BindIndex) {
        if self.state.remote().has_row() && self.state.claim_announcement().first_bind >= first_bind {
            // This renews the bind after a move, and withdraws the rows of predecessors.
            drop(self.record_receivers());
            return;
        }
        let row = Announcement { jid: self.state.jid().clone(), first_bind, bind: first_bind };
        let node = Arc::clone(&self.node);
        let writer = Arc::clone(self.row_writer.get_or_insert_default());
        if first_bind < self.state.index() {
            actix_rt::spawn(async move { writer.withdraw(&node, row).await });
        }
    }
}

/// The addresses on other servers that get the stanza of `effect`.
fn remote_receivers<'a>(node: &NodeContext, effect: &'a Effect) -> Vec<&'a Jid> {
    let is_sent = |to: &&Jid| node.is_remote(to) && node.config().federation.permits(to.domain().as_str());
    match effect {
        Effect::Route(stanza) => stanza.to().filter(is_sent).into_iter().collect(),
        Effect::FanOut { to, hidden, .. } => {
            let all = to.iter().map(|account| -> &Jid { account }).enumerate();
            let shown = all.filter(|(at, to)| !hidden.as_ref().is_some_and(|hidden| hidden.is_from(*at, to)));
            shown.map(|(_, to)| to).filter(is_sent).collect()
        }
        _ => Vec::new(),
    }
}
