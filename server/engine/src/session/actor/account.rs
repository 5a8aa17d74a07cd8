//! The session's copy of its account's data: the events that change it, and the requests that keep it current.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tracing::{debug, warn};

use althing_base::rules::contacts::Groups;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_storage::{GetArchivePreferences, GetRosterUpdates, LoadOwnRoster, OwnRoster, StorageError};

use super::Session;
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, SessionChange, UserEvent};
use crate::core::pipeline::Effects;
use crate::session::delivery::STORE_RETRY_DELAY;
use crate::session::state::roster_pushes::missed_pushes;
use crate::session::{logouts, member_lists, workload};

/// The part of `limits.outbox_bytes` for each roster push of a shared group, if many are sent at once.
const OUTBOX_BYTES_PER_PUSH: usize = 1_024;

/// Adds the members of its groups to the roster of an account, if it has had any.
pub(super) async fn with_groups(
    node: &NodeContext,
    account: &BareJid,
    roster: Option<OwnRoster>,
) -> Result<Option<(OwnRoster, Groups)>, StorageError> {
    let Some(roster) = roster else { return Ok(None) };
    let groups = Box::pin(member_lists::groups_of(node, account, &roster)).await?;
    Ok(Some((roster, groups)))
}

impl Session {
    pub(super) fn on_event(&mut self, event: UserEvent) {
        if self.check_over() {
            return self.forward_event(event);
        }
        let effects = match event {
            UserEvent::Drain => return self.delivery.request_pass(),
            UserEvent::Archive => return self.read_archive(),
            UserEvent::Groups => return self.read_groups(),
            UserEvent::Roster(_) => {
                self.shown.change_contacts(|| (self.state.on_event(event), self.state.contacts()))
            }
            // Other events lead to a `SessionChange`, which then changes what the session publishes.
            _ => self.state.on_event(event),
        };
        self.is_sole_recipient = false;
        self.perform_in_order(effects);
    }

    fn retry(&mut self, event: UserEvent) {
        self.spawn(sleep(STORE_RETRY_DELAY), |session, ()| {
            session.when_serving(|session| session.on_event(event))
        });
    }

    /// Reads the roster changes after version `since`, as pushes for the client.
    pub(super) fn missing_pushes(&self, since: u64) -> BoxFuture<'static, Effects> {
        let storage = self.node.storage.clone();
        let jid = self.state.jid().clone();
        Box::pin(async move {
            match storage.ask(GetRosterUpdates { owner: jid.to_bare(), version: since, most: u32::MAX }).await
            {
                Ok(news) => missed_pushes(&jid, news),
                Err(error) => {
                    // The next change of the roster leads to another attempt.
                    warn!(%jid, %error, "cannot read roster changes: roster pushes are delayed");
                    vec![Effect::Session(SessionChange::Interested { version: since })]
                }
            }
        })
    }

    /// Commits the priority to the route table. Later effects wait for this.
    pub(super) fn commit_priority(&self, priority: Option<i8>) -> BoxFuture<'static, Effects> {
        self.charge_work(workload::COMMIT_WORK);
        let node = Arc::clone(&self.node);
        let jid = self.state.jid().clone();
        let index = self.state.index();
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
    pub(super) fn commit_leaving(&self, word: &Stanza) -> BoxFuture<'static, Effects> {
        let node = Arc::clone(&self.node);
        let logout = logouts::logout(self.state.jid(), self.node.now(), word);
        let committed = self.commit_priority(None);
        Box::pin(async move {
            let effects = committed.await;
            logouts::note_first(&node, logout).await;
            effects
        })
    }

    /// Reads the archive preferences of the account. Nothing is written to the client before this is complete.
    fn read_archive(&mut self) {
        let storage = self.node.storage.clone();
        let user = self.state.account().clone();
        self.wait(
            async move { storage.ask(GetArchivePreferences { user }).await },
            |session, read| match read {
                Ok(preferences) => session.state.set_archive(preferences),
                Err(error) => {
                    warn!(jid = %session.state.jid(), %error, "cannot reload archive preferences; retrying");
                    session.retry(UserEvent::Archive);
                }
            },
        );
    }

    /// Reads the shared roster groups of the account again. Other changes of the roster wait in the mailbox.
    fn read_groups(&mut self) {
        let node = Arc::clone(&self.node);
        let account = self.state.account().clone();
        let read = async move {
            let roster = node.storage.ask(LoadOwnRoster { owner: account.clone() }).await?;
            with_groups(&node, &account, roster).await
        };

        self.wait(read, |session, read| match read {
            Ok(Some((roster, groups))) => session.when_serving(move |session| {
                if session.check_over() {
                    return session.forward_event(UserEvent::Groups);
                }

                let max_pushes = session.node.config().limits.outbox_bytes / OUTBOX_BYTES_PER_PUSH;
                let shown = &session.shown;
                let state = &mut session.state;
                let effects = shown
                    .change_contacts(|| (state.on_groups(&roster, &groups, max_pushes), state.contacts()));
                session.is_sole_recipient = false;
                session.perform_in_order(effects);
            }),
            Ok(None) => {}
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "cannot reload shared groups; retrying");
                session.retry(UserEvent::Groups);
            }
        });
    }
}
