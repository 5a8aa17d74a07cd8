//! The start of an actor, for a new session or for one that has moved here: what it reads from the store, and what it takes over.

use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;

use minidom::Element;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::privacy_rules::needs_roster;
use althing_base::rules::{own_xml, published_presence};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::{self, Count};
use althing_proto::stream::{Enable, SessionFeatures};
use althing_storage::{
    Denial, GetAccess, GetApiKey, GetLastNumber, GetTokenDevice, GetTokenHistory, LoadOwnRoster, Login,
    LoginData, StorageError,
};

use super::account::with_groups;
use super::{Session, privacy};
use crate::core::context::NodeContext;
use crate::session::delivery::recent_ids::RecentIds;
use crate::session::delivery::{IncomingStanza, STORE_RETRY_DELAY};
use crate::session::ending;
use crate::session::following::Following;
use crate::session::handle::{ClientConnection, EndReason, SessionHandle};
use crate::session::lifecycle::Event;
use crate::session::outbox::Outbox;
use crate::session::recheck;
use crate::session::state::SessionState;
use crate::session::state::occupants::KnownOccupants;
use crate::session::state::online::OnlineAccounts;
use crate::session::stream::records;
use crate::session::transfer::handover::{
    Carried, SleepFields, Ticket, TransferredSession, UnacknowledgedStanza,
};

impl Session {
    /// Starts the session after a new bind, on the current arbiter. It loads the roster before it processes its mailbox, so it
    /// misses no change.
    ///
    /// `features` are enabled from the start (XEP-0386). Also returns the `<enabled/>` element of stream management, which the caller
    /// has to send before anything of the outbox.
    pub fn begin(
        node: &Arc<NodeContext>,
        jid: FullJid,
        index: BindIndex,
        outbox: &Rc<Outbox>,
        connection: Option<ClientConnection>,
        features: SessionFeatures,
    ) -> (Arc<SessionHandle>, Option<Element>) {
        let mut session = Session::new(node, jid, index, outbox);
        // The features are enabled before the actor starts, so that they apply to its first stanza.
        session.state.set_carbons(features.carbons);
        if features.inactive {
            session.set_client_state(true);
        }
        let enabled = features.management.map(|Enable { resume, max }| {
            let resumable = session.make_ticket(resume, max);
            // The connection sends `<enabled/>` before anything of the outbox, so stanzas are counted as on a resumed stream.
            session.continue_stream((Count(0), Count(0)), (Vec::new(), 0));
            management::enabled_element(resumable.as_ref().map(|(id, seconds)| (id.as_str(), *seconds)))
        });
        (session.start_actor(connection), enabled)
    }

    /// Starts the actor that continues a stream, on the current arbiter.
    pub fn resume(
        node: &Arc<NodeContext>,
        jid: FullJid,
        mut handed: TransferredSession,
        outbox: &Rc<Outbox>,
        connection: Option<ClientConnection>,
    ) -> Arc<SessionHandle> {
        let mut session = Session::new(node, jid, handed.index, outbox);
        let ticket = handed.ticket();
        // A node of 0.9.0 omits these fields while it does not know this node's protocol version.
        let SleepFields { client_max_s, waited, occupants } =
            handed.sleep.take().unwrap_or_else(|| SleepFields {
                client_max_s: Some(ticket.seconds).filter(|seconds| *seconds < node.config().limits.resume_s),
                waited: None,
                occupants: KnownOccupants::incomplete(),
            });
        session.lifecycle.ticket = Some(ticket);
        session.lifecycle.client_max_s = client_max_s;
        session.since = handed.since;
        session.device = handed.device;
        session.occupants = occupants;
        session.shown.set_last_active(handed.rebalanced.map_or(handed.since, |last| last.last_active));
        if let Some(last) = handed.rebalanced {
            session.shown.set_rebalanced(last.at);
            if connection.is_none() && !node.placement().workers().contains(&handed.from) {
                session.following = Following::dealt_to(node.node_id);
            }
        }

        session.transition(Event::Arrived { opened: connection.map(|_| outbox.opened()), waited });
        outbox.add_received(&handed.carried.arrived);
        session.continue_stream((handed.handled, handed.acknowledged), (handed.take_unsent(), handed.sent));
        outbox.allow_burst(outbox.held_bytes().saturating_sub(node.bounds.outbox_bytes.get()));
        outbox.set_acknowledger(session.acknowledger());

        session.state.set_rights(handed.rights);
        *session.state.sent_messages.lock() = std::mem::take(&mut handed.sent_messages);
        if let Some(connection) = connection {
            handed.more.interests.nodes.retain(|name| connection.rights.may_read_node(name));
        }
        session.shown.set_interests(std::mem::take(&mut handed.more.interests));

        session.previous = Some(Box::new(handed));
        session.start_actor(connection)
    }

    /// Starts a session only to end it, for a route whose session was lost: contacts may still see the address as available.
    pub(crate) fn of_lost(
        node: &Arc<NodeContext>,
        (jid, index): (FullJid, BindIndex),
        carried: Carried,
        outbox: &Rc<Outbox>,
    ) -> Arc<SessionHandle> {
        let mut session = Session::new(node, jid, index, outbox);
        let ticket = Ticket { hash: [0; 32], seconds: 0 };
        let none = (Count(0), Count(0));
        let handed =
            TransferredSession::new((node.node_id, session.since), ticket, none, Vec::new(), carried);
        session.previous = Some(Box::new(handed));
        session.start_actor(None)
    }

    /// Begins to count stanzas (XEP-0198); see [`Outbox::resume`].
    fn continue_stream(&mut self, counts: (Count, Count), unsent: (Vec<UnacknowledgedStanza>, usize)) {
        let bounds = &self.node.bounds;
        let metric = self.node.metrics.streams.unacknowledged();
        let window = (bounds.unacked_stanzas.clone(), bounds.unacked_bytes.clone());
        self.outbox.expect_arrivals(&self.node, self.state.jid(), &unsent.0);
        self.received = Some(self.outbox.resume(counts, unsent, window, metric));
        self.record();
    }

    /// Creates a record in the store for a stream that can be resumed.
    pub(super) fn record(&self) {
        if let (Some(ticket), Some(received)) = (self.lifecycle.ticket, &self.received) {
            let key = records::key(self.state.jid(), ticket.hash);
            let seconds = self.lifecycle.schedule(&self.node.config()).record_seconds();
            received.record(&self.node, key, self.state.index(), seconds);
        }
    }

    /// Loads the roster, the privacy list and other data of the account before the session processes its mailbox. Changes that
    /// arrive meanwhile wait there. Their versions show whether the loaded data already includes them.
    pub(super) fn load_account(&mut self) {
        let node = Arc::clone(&self.node);
        let account = self.state.account().clone();
        let device = self.device;
        let grant = self.grant;
        let key = Vec::from_iter(self.state.rights().key.map(|id| GetApiKey { id }));
        let load = async move {
            let login = Login { user: account.clone(), documents: published_presence::login_documents() };
            let device =
                Vec::from_iter(device.map(|device| GetTokenDevice { user: account.clone(), device }));
            let own_roster = LoadOwnRoster { owner: account.clone() };
            let last = GetLastNumber { user: account.clone() };
            let access = GetAccess { user: account.clone() };
            let history = GetTokenHistory { user: account.clone() };
            let (((login, last), history), ((device, key), (own_roster, access))) =
                node.storage.ask((((login, last), history), ((device, key), (own_roster, access)))).await?;

            let has_reused_name = history.deletion.is_some();
            let shared = with_groups(&node, &account, own_roster).await?;
            let is_revoked =
                device.into_iter().any(|status| status.is_none_or(|status| status.device.is_none()))
                    || key.iter().any(Option::is_none);
            // The check of the authentication is repeated now that the route exists: a revocation in between has not found this
            // session. A session that arrives without a connection has no grant, and its client will authenticate again.
            let refusal = match access.map(|access| access.check(&grant.unwrap_or_else(|| access.grant()))) {
                None | Some(Err(Denial::Disabled)) => Some(StreamError::from(StreamCondition::NotAuthorized)),
                Some(Err(Denial::Revoked)) => Some(ending::revoked()),
                Some(Ok(())) if is_revoked => Some(ending::revoked()),
                Some(Ok(())) if recheck::is_blocked(&node, &account) => Some(recheck::blocked()),
                Some(Ok(())) => crate::session::sign_on::suspension(&node, &account).await?,
            };
            Ok::<_, StorageError>((login, shared, last, has_reused_name, refusal))
        };

        self.wait(load, |session, loaded| match loaded {
            Ok((.., Some(error))) => session.refuse_start(error),
            Ok((
                LoginData { mut roster, documents, privacy, archive, .. },
                shared,
                last,
                has_reused_name,
                None,
            )) => {
                let jid = session.state.jid().clone();
                let index = session.state.index();
                let shown = published_presence::from_document(documents.into_iter().flatten().next());
                if let Some((own_roster, groups)) = &shared {
                    let is_needed = privacy.list.as_ref().is_some_and(needs_roster);
                    roster.items = if is_needed { own_roster.items(&groups.0) } else { Vec::new() };
                    roster.version = own_roster.version;
                }

                let privacy = privacy::prepare_rules(privacy, &roster.items, &session.node.seen_keys);
                let mut state = SessionState::new(jid, index, roster.version, roster.items);
                if let Some((own_roster, groups)) = &shared {
                    state.set_groups(own_roster, groups);
                }
                state.online = Some(OnlineAccounts(Arc::clone(&session.node.routes)));
                state.has_reused_name = has_reused_name;
                state.set_rights(session.state.rights());
                state.sent_messages = Arc::clone(&session.state.sent_messages);
                state.set_carbons(session.state.wants_carbons());

                session.state = state.with_avatar(shown);
                session.state.set_privacy(privacy);
                session.state.set_archive(archive);
                session.finish_start(last);
            }
            Err(error) if session.may_wait_for_store() => {
                debug!(jid = %session.state.jid(), %error, "a moved session is waiting for the store");
                session.wait(sleep(STORE_RETRY_DELAY), |session, ()| session.load_account());
            }
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "cannot load the account: session closed");
                session.refuse_start(StreamCondition::InternalServerError.into());
            }
        });
    }

    fn may_wait_for_store(&self) -> bool {
        self.lifecycle.may_retry_start(Instant::now())
            && !self.outbox.pressure().is_ending()
            && !*self.node.stopping.borrow()
    }

    /// Ends a session whose credential is not confirmed. The client gets none of the stanzas that a resumed session has queued.
    fn refuse_start(&mut self, error: StreamError) {
        self.unsent.extend(self.outbox.take_undelivered());
        self.outbox.abort(self.outbox.closing_bytes(Some(&error)));
        drop(self.end(&EndReason::Error(error)));
    }

    /// Begins to serve after `last`, the number of the account's last message.
    fn finish_start(&mut self, last: u64) {
        let may_miss_copies =
            self.previous.is_some() || self.node.routes.locate_account(self.state.account()).len() > 1;
        if may_miss_copies && !self.node.links.peers().is_empty() {
            // By then, every node that still has its lease knows the route.
            self.delivery.recheck_at(Instant::now() + self.node.config().cluster.close());
        }

        let Some(previous) = self.previous.take() else {
            let (delivery, around) = self.delivery_mut();
            delivery.start(last, &around);
            return self.transition(Event::Loaded);
        };

        let TransferredSession { from, mut carried, rooms, remote, queued, more, .. } = *previous;
        let recent = RecentIds::new(std::mem::take(&mut carried.recent), Instant::now());
        self.delivery.start_moved(more.last, last, recent);
        if from != self.node.node_id {
            carried.seen = self.probably_seen();
        }
        // Changes during the move follow as effects.
        let effects = self.state.carry(carried);
        self.restore_rooms(rooms);
        self.restore_remote(remote);
        self.show();

        for xml in queued {
            let Some(stanza) = own_xml::read_stanza(&xml) else {
                self.node.metrics.dropped(Dropped::Malformed);
                continue;
            };
            // As for a forwarded stanza: other sessions may have it too.
            let incoming = IncomingStanza { stanza, share: OtherReceivers::Broadcast };
            match self.outbox.pressure().enter(incoming.stanza.to_bytes().len()) {
                true => self.delivery.queue_stanza(incoming),
                false => self.congested(&incoming),
            }
        }

        self.perform_then(effects, |session| session.transition(Event::Loaded));
    }

    /// The contacts whose presence the client has probably seen: all that it may see and that are available. The hashes of the
    /// previous node are of no use, because each node has its own keys for them.
    fn probably_seen(&self) -> Vec<u64> {
        let mut seen = Vec::new();
        let mut see = |account: &BareJid| {
            self.node.routes.visit_account(account, &mut |jid, route| {
                if route.priority.is_some() && jid != self.state.jid() {
                    seen.push(self.node.seen_keys.hash_one(jid.as_str()));
                }
            });
        };
        let contacts = self.state.contacts();
        contacts.iter().filter(|(_, of)| of.is_to()).for_each(|(jid, _)| see(jid));
        see(self.state.account());
        seen
    }
}
