//! Privacy lists (XEP-0016) in the session: reading the list that applies, and following its changes.

use std::hash::RandomState;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tracing::warn;

use althing_base::rules::privacy_rules::{Rules, needs_roster};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::privacy::Lists;
use althing_proto::roster::RosterItem;
use althing_proto::stream::error::StreamCondition;
use althing_storage::{LoadPrivacy, LoadRoster, Storage, StorageError, WhichList};

use super::Session;
use crate::core::effect::{Effect, SessionChange};
use crate::core::pipeline::Effects;
use crate::routing::Next;
use crate::session::state::LoadedPrivacy;

impl Session {
    /// Applies a change that concerns privacy lists.
    pub(super) fn change_privacy(&mut self, change: SessionChange) -> Next {
        let routes = Arc::clone(&self.node.routes);
        let keys = &self.node.seen_keys;
        let sessions_of = |account: &BareJid| {
            let mut available: Vec<FullJid> = Vec::new();
            routes.visit_account(account, &mut |jid, route| {
                if route.priority.is_some() {
                    available.push(jid.clone());
                }
            });
            available
        };

        let effects = match change {
            SessionChange::Privacy(change) => self.state.on_privacy(&change, keys, &sessions_of),
            SessionChange::PrivacyLoaded(loaded) => self.state.on_privacy_loaded(*loaded, keys, &sessions_of),
            SessionChange::ActiveList(list) => {
                // XEP-0016 §2.4: the list applies before the client gets the answer.
                self.state.set_active_list(list);
                return Next::Wait(self.reload_privacy());
            }
            SessionChange::ReloadPrivacy => return Next::Wait(self.reload_privacy()),
            SessionChange::ReloadBlocks => return Next::Wait(self.reload_blocks()),
            SessionChange::BlocksLoaded(lists) => self.state.whole_block_list(&lists),
            _ => Vec::new(),
        };

        self.show();
        Next::Effects(effects)
    }

    /// Makes the session invisible, or visible again (XEP-0186). The published presence changes before anybody is notified, so a
    /// probe cannot return the old one.
    pub(super) fn change_visibility(&mut self, invisible: Option<bool>) -> Next {
        let was_available = self.state.presence().is_some();
        let mut others = Vec::new();
        self.node.routes.visit_account(self.state.account(), &mut |jid, route| {
            if route.priority.is_some() && route.index != self.state.index() {
                others.push(jid.clone());
            }
        });
        let effects = self.state.set_invisible(invisible, others);
        self.show();
        if was_available && self.state.presence().is_none() {
            return Next::Wait(self.commit_priority(None));
        }
        Next::Effects(effects)
    }

    /// Reads the list that applies. Later effects wait, so that no stanza passes by outdated rules.
    fn reload_privacy(&self) -> BoxFuture<'static, Effects> {
        let which = self.state.active_list().map_or(WhichList::Default, WhichList::Applied);
        let storage = self.node.storage.clone();
        let account = self.state.account().clone();
        let keys = self.node.seen_keys.clone();
        Box::pin(async move {
            let loaded = read(&storage, &account, which, &keys).await;
            apply_or_close(&account, loaded.map(|loaded| SessionChange::PrivacyLoaded(Box::new(loaded))))
        })
    }

    /// Reads the default list for the client's block list (XEP-0191), while another list applies to the session.
    fn reload_blocks(&self) -> BoxFuture<'static, Effects> {
        let storage = self.node.storage.clone();
        let account = self.state.account().clone();
        Box::pin(async move {
            let lists = storage.ask(LoadPrivacy { owner: account.clone(), which: WhichList::Default }).await;
            apply_or_close(&account, lists.map(|lists| SessionChange::BlocksLoaded(Box::new(lists))))
        })
    }
}

/// Applies what was read. Without it, the session is closed, since it does not know whom the user blocks.
fn apply_or_close(account: &BareJid, loaded: Result<SessionChange, StorageError>) -> Effects {
    let change = loaded.unwrap_or_else(|error| {
        warn!(jid = %account, %error, "cannot load the privacy list: the session is closed");
        SessionChange::Close(StreamCondition::InternalServerError.into())
    });
    vec![Effect::Session(change)]
}

/// Reads a list and prepares it. Reads the roster too if the list has rules that need it.
async fn read(
    storage: &Storage,
    account: &BareJid,
    which: WhichList,
    keys: &RandomState,
) -> Result<LoadedPrivacy, StorageError> {
    let lists = storage.ask(LoadPrivacy { owner: account.clone(), which }).await?;
    let roster = match &lists.list {
        Some(list) if needs_roster(list) => storage.ask(LoadRoster { owner: account.clone() }).await?.items,
        _ => Vec::new(),
    };
    Ok(prepare_rules(lists, &roster, keys))
}

/// Prepares the rules of the list that was read.
pub(super) fn prepare_rules(lists: Lists, roster: &[RosterItem], keys: &RandomState) -> LoadedPrivacy {
    let rules = lists.list.as_ref().and_then(|list| Rules::of(list, roster, keys)).map(Arc::new);
    LoadedPrivacy { lists, rules }
}
