//! The messages that the session actor handles, and what a session reads from the store when it starts.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, ResponseActFuture, WrapFuture,
};
use futures_util::future::BoxFuture;
use tracing::{debug, warn};

use althing_base::rules::contacts::Groups;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_base::rules::privacy_rules::needs_roster;
use althing_base::rules::published_presence;
use althing_cluster::feature::Feature;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::Stanza;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{
    Denial, GetAccess, GetApiKey, GetArchivePreferences, GetLastNumber, GetRosterUpdates, GetTokenDevice,
    LoadOwnRoster, Login, LoginData, OwnRoster, StorageError,
};

use super::background::IncomingStanza;
use super::offline_messages::STORE_RETRY_DELAY;
use super::{Session, privacy};
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, SessionChange, UserEvent, effects_after_close};
use crate::core::pipeline::Effects;
use crate::routing;
use crate::session::handle::{
    Advance, Deliver, End, EndReason, JobEffects, LostSessions, Notify, Progress, Show,
};
use crate::session::state::SessionState;
use crate::session::state::roster_pushes::missed_pushes;
use crate::session::{ending, logouts, member_lists, workload};

/// The part of `limits.outbox_bytes` for each roster push of a shared group, if many are sent at once.
const OUTBOX_BYTES_PER_PUSH: usize = 1_024;

/// Adds the members of its groups to the roster of an account, if it has had any.
async fn with_groups(
    node: &NodeContext,
    account: &BareJid,
    roster: Option<OwnRoster>,
) -> Result<Option<(OwnRoster, Groups)>, StorageError> {
    let Some(roster) = roster else { return Ok(None) };
    let groups = Box::pin(member_lists::groups_of(node, account, &roster)).await?;
    Ok(Some((roster, groups)))
}

impl Actor for Session {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.load_roster(ctx);
    }
}

impl Drop for Session {
    /// A panic in a handler skips [`End`], but the route has to be removed in any case.
    fn drop(&mut self) {
        drop(self.end(&EndReason::Error(StreamCondition::InternalServerError.into())));
        self.node.sleepers().set_held(self.outbox.pressure(), 0, 0);
        self.node.metrics.session_ended();
    }
}

impl Handler<Advance> for Session {
    type Result = Progress;

    fn handle(&mut self, Advance(work): Advance, _: &mut Self::Context) -> Progress {
        self.advance(work)
    }
}

impl Handler<Deliver> for Session {
    type Result = ();

    fn handle(&mut self, Deliver { stanza, share }: Deliver, ctx: &mut Self::Context) {
        self.outbox.pressure().leave_mailbox(&stanza);
        let incoming = IncomingStanza { stanza, share };
        if self.over().is_some() {
            self.forward_or_reroute(incoming);
            return;
        }
        self.when_serving(ctx, |session, ctx| {
            if session.drop_unsolicited(&incoming.stanza) {
                return;
            }
            let Some(incoming) = session.limit_occupant_traffic(incoming) else { return };
            let Some(incoming) = session.queue_behind_messages(incoming, ctx) else { return };
            let effects = session.receive(incoming);
            session.perform_then(effects, ctx, |_, _| ());
        });
    }
}

impl Handler<Show> for Session {
    type Result = ();

    fn handle(&mut self, Show(presences): Show, ctx: &mut Self::Context) {
        let stanzas =
            presences.into_iter().map(|stanza| IncomingStanza { stanza, share: OtherReceivers::Broadcast });
        self.receive_all(stanzas.collect(), ctx);
    }
}

impl Handler<Notify> for Session {
    type Result = ();

    fn handle(&mut self, Notify(event): Notify, ctx: &mut Self::Context) {
        if let Some(shutdown) = self.over() {
            self.forward_event(event, shutdown);
        } else {
            self.when_serving(ctx, |session, ctx| {
                let effects = match event {
                    UserEvent::Drain => return session.drain_and_send(ctx),
                    UserEvent::Archive => return session.read_archive(ctx),
                    UserEvent::Groups => return session.read_groups(ctx),
                    UserEvent::Roster(_) => {
                        let (shown, state) = (&session.shown, &mut session.state);
                        shown.change_contacts(|| (state.on_event(event), state.contacts()))
                    }
                    // Other events lead to a `SessionChange`, which then changes what the session publishes.
                    _ => session.state.on_event(event),
                };
                session.alone = false;
                session.perform_then(effects, ctx, |_, _| ());
            });
        }
    }
}

impl Handler<JobEffects> for Session {
    type Result = bool;

    fn handle(
        &mut self,
        JobEffects { effects, sender, ack_guard }: JobEffects,
        ctx: &mut Self::Context,
    ) -> bool {
        let pressure = self.outbox.pressure();
        let must_wait = sender.is_none() && pressure.is_congested() && !pressure.is_ending();
        if must_wait && effects.lock().iter().all(Effect::is_answer) {
            return false;
        }
        let effects = std::mem::take(&mut *effects.lock());
        if sender.is_none() {
            self.charge_work(workload::of_results(&self.node, &effects));
        }
        if self.over().is_some() {
            let effects = self.forward_deliveries(effects);
            if self.node.lease.losses() == self.losses {
                routing::spawn_effects(&self.node, effects_after_close(effects, self.state.jid()));
            }
            return true;
        }
        self.when_serving(ctx, move |session, ctx| {
            session.job_ack_guard = ack_guard;
            session.alone = true;
            session.perform_then(effects, ctx, move |session, ctx| {
                session.job_ack_guard = None;
                if let Some(sender) = sender {
                    session.sender_queues.finish_job(sender);
                    session.process_next_queued(sender, ctx);
                }
            });
        });
        true
    }
}

impl Handler<LostSessions> for Session {
    type Result = ();

    fn handle(&mut self, LostSessions(lost): LostSessions, ctx: &mut Self::Context) {
        if self.over().is_some() {
            let effects = self.on_lost(&lost);
            self.forward_deliveries(effects);
        } else {
            self.when_serving(ctx, move |session, ctx| {
                session.report_to_unconfirmed_rooms();
                let effects = session.on_lost(&lost);
                session.perform_then(effects, ctx, move |session, ctx| {
                    if lost.is_crash {
                        session.check_inbox_after_crash(ctx);
                    }
                });
            });
        }
    }
}

impl Handler<End> for Session {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, End(reason): End, _: &mut Self::Context) -> Self::Result {
        // The actor runs until the shutdown is complete, so that it can reroute stanzas that are still in its mailbox.
        Box::pin(self.end(&reason).into_actor(self).map(|(), _, ctx| ctx.stop()))
    }
}

impl Session {
    /// Processes presence that the session has asked for. It does not wait for the client, because the mailbox would overflow
    /// meanwhile: the outbox takes it as a burst.
    fn receive_all(&mut self, mut stanzas: VecDeque<IncomingStanza>, ctx: &mut Context<Self>) {
        while let Some(incoming) = stanzas.pop_front() {
            let pressure = Arc::clone(self.outbox.pressure());
            if self.over().is_some() {
                // If the session has moved, the remaining presence is forwarded to it.
                stanzas.push_front(incoming);
                for incoming in &stanzas {
                    self.forward_if_moved(incoming);
                }
                return;
            }
            if pressure.is_ending() && !self.resumption.handing {
                return;
            }
            if !self.node.lease.holds() {
                stanzas.push_front(incoming);
                return self.when_serving(ctx, |session, ctx| session.receive_all(stanzas, ctx));
            }
            pressure.leave_presence(incoming.stanza.to_bytes().len());
            let effects = self.receive(incoming);
            if let Some(future) = self.perform_all(effects) {
                ctx.wait(future.into_actor(self).map(|effects, session, ctx| {
                    session.perform_then(effects, ctx, |session, ctx| session.receive_all(stanzas, ctx));
                }));
                return;
            }
        }
    }

    fn on_lost(&self, lost: &Lost) -> Effects {
        let is_back =
            |jid: &FullJid| self.node.routes.locate(jid).is_some_and(|route| route.priority.is_some());
        self.state.on_lost(lost, is_back)
    }
}

impl Session {
    /// Reads the roster changes after version `since`, as pushes for the client.
    pub(crate) fn missing_pushes(&self, since: u64) -> BoxFuture<'static, Effects> {
        let (storage, jid) = (self.node.storage.clone(), self.state.jid().clone());
        Box::pin(async move {
            match storage.ask(GetRosterUpdates { owner: jid.to_bare(), version: since, most: u32::MAX }).await
            {
                Ok(news) => missed_pushes(&jid, news),
                Err(error) => {
                    // The next change of the roster leads to another attempt.
                    warn!(%jid, %error, "roster pushes are late");
                    vec![Effect::Session(SessionChange::Interested { version: since })]
                }
            }
        })
    }

    /// Commits the priority to the route table. Later effects wait for this.
    pub(crate) fn commit_priority(&self, priority: Option<i8>) -> BoxFuture<'static, Effects> {
        self.charge_work(workload::COMMIT_WORK);
        let (node, jid, index) = (Arc::clone(&self.node), self.state.jid().clone(), self.state.index());
        Box::pin(async move {
            if let Err(error) = node.routes.set_priority(&jid, index, priority).await {
                // Another bind owns the address, and this session will be ended.
                debug!(%jid, %error, "priority not committed");
            }
            Vec::new()
        })
    }

    /// As [`commit_priority`](Self::commit_priority), for a client that becomes unavailable. The store also records this time as
    /// the account's last activity (XEP-0012 §3).
    pub(crate) fn commit_leaving(&self, word: &Stanza) -> BoxFuture<'static, Effects> {
        let (node, logout) =
            (Arc::clone(&self.node), logouts::logout(self.state.jid(), self.node.now(), word));
        let committed = self.commit_priority(None);
        Box::pin(async move {
            let effects = committed.await;
            logouts::note_first(&node, logout).await;
            effects
        })
    }

    /// Reads the archive preferences of the account. Nothing is written to the client before this is complete.
    pub(crate) fn read_archive(&mut self, ctx: &mut Context<Self>) {
        let (storage, account) = (self.node.storage.clone(), self.state.account().clone());
        let read = async move { storage.ask(GetArchivePreferences { user: account.clone() }).await };
        ctx.wait(read.into_actor(self).map(|read, session, ctx| match read {
            Ok(preferences) => session.state.set_archive(preferences),
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "archive preferences are late");
                ctx.run_later(STORE_RETRY_DELAY, |session, ctx| {
                    if session.over().is_none() {
                        session.read_archive(ctx);
                    }
                });
            }
        }));
    }

    /// Reads the shared roster groups of the account again. Other changes of the roster wait in the mailbox.
    fn read_groups(&mut self, ctx: &mut Context<Self>) {
        let (node, account) = (Arc::clone(&self.node), self.state.account().clone());
        let read = async move {
            let roster = node.storage.ask(LoadOwnRoster { owner: account.clone() }).await?;
            with_groups(&node, &account, roster).await
        };
        ctx.wait(read.into_actor(self).map(|read, session, ctx| match read {
            // The session may have moved meanwhile.
            _ if session.over().is_some() => ctx.notify(Notify(UserEvent::Groups)),
            Ok(Some((roster, groups))) => session.when_serving(ctx, move |session, ctx| {
                let max_pushes = session.node.config().limits.outbox_bytes / OUTBOX_BYTES_PER_PUSH;
                let (shown, state) = (&session.shown, &mut session.state);
                let effects = shown
                    .change_contacts(|| (state.on_groups(&roster, &groups, max_pushes), state.contacts()));
                session.alone = false;
                session.perform_then(effects, ctx, |_, _| ());
            }),
            Ok(None) => {}
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "changes of shared groups are late");
                ctx.notify_later(Notify(UserEvent::Groups), STORE_RETRY_DELAY);
            }
        }));
    }

    /// Ends a session whose credential is not confirmed. The client gets none of the stanzas that a resumed session has queued.
    fn refuse_start(&mut self, error: StreamError) {
        self.unsent.extend(self.outbox.take_undelivered());
        self.outbox.abort(self.outbox.closing_bytes(Some(&error)));
        drop(self.end(&EndReason::Error(error)));
    }

    /// Loads the roster, the privacy list and other data of the account before the session processes its mailbox. Changes that
    /// arrive meanwhile wait there. Their versions show whether the loaded data already includes them.
    pub(crate) fn load_roster(&self, ctx: &mut Context<Self>) {
        let (node, account) = (Arc::clone(&self.node), self.state.account().clone());
        let (device, grant) = (self.device, self.grant);
        let key = Vec::from_iter(self.state.rights().key.map(|id| GetApiKey { id }));
        let load = async move {
            let login = Login { user: account.clone(), documents: published_presence::login_documents() };
            let device =
                Vec::from_iter(device.map(|device| GetTokenDevice { user: account.clone(), device }));
            let own = LoadOwnRoster { owner: account.clone() };
            let is_known = node.storage.engine.supports(Feature::DerivedRosters);
            let (last, own) =
                (GetLastNumber { user: account.clone() }, Vec::from_iter(is_known.then_some(own)));
            let access = GetAccess { user: account.clone() };
            let ((login, last), ((device, key), (mut own, access))) =
                node.storage.ask(((login, last), ((device, key), (own, access)))).await?;
            let shared = with_groups(&node, &account, own.pop().flatten()).await?;
            let is_revoked =
                device.into_iter().any(|status| status.is_none_or(|status| status.device.is_none()))
                    || key.iter().any(Option::is_none);
            // The check of the authentication is repeated now that the route exists: a revocation in between has not found this
            // session. A session that arrives without a connection has no grant, and its client will authenticate again.
            let refusal = match access.map(|access| access.check(&grant.unwrap_or_else(|| access.grant()))) {
                None | Some(Err(Denial::Disabled)) => Some(StreamError::from(StreamCondition::NotAuthorized)),
                Some(Err(Denial::Revoked)) => Some(ending::revoked()),
                Some(Ok(())) => is_revoked.then(ending::revoked),
            };
            Ok::<_, StorageError>((login, shared, last, refusal))
        };
        ctx.wait(load.into_actor(self).map(|loaded, session, ctx| match loaded {
            Ok((.., Some(error))) => session.refuse_start(error),
            Ok((LoginData { mut roster, documents, privacy, archive, .. }, shared, last, None)) => {
                let (jid, index) = (session.state.jid().clone(), session.state.index());
                let shown = published_presence::from_document(documents.into_iter().flatten().next());
                if let Some((own, groups)) = &shared {
                    let is_needed = privacy.list.as_ref().is_some_and(needs_roster);
                    roster.items = if is_needed { own.items(&groups.0) } else { Vec::new() };
                    roster.version = own.version;
                }
                let privacy = privacy::prepare_rules(privacy, &roster.items, &session.node.seen_keys);
                let mut state = SessionState::new(jid, index, roster.version, roster.items);
                if let Some((own, groups)) = &shared {
                    state.set_groups(own, groups);
                }
                state.set_rights(session.state.rights());
                state.set_carbons(session.state.wants_carbons());
                session.state = state.with_avatar(shown);
                session.state.set_privacy(privacy);
                session.state.set_archive(archive);
                session.start_order(last);
                session.restore_previous_state(ctx);
            }
            Err(error) if session.may_wait_for_store() => {
                debug!(jid = %session.state.jid(), %error, "a moved session waits for the store");
                let delay = tokio::time::sleep(STORE_RETRY_DELAY);
                ctx.wait(delay.into_actor(session).map(|(), session, ctx| session.load_roster(ctx)));
            }
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "no roster: the session cannot begin");
                session.refuse_start(StreamCondition::InternalServerError.into());
            }
        }));
    }
}
