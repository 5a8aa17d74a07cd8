//! Looks for the chains of other servers in the destination. They are never deleted, but health reports them, and an unused server waits
//! for their restore.
//!
//! A server that is reinstalled on empty disks has the newest point, but no data. So before a store begins its first chain in a
//! destination, the writer looks for points of another history with one of its domains. If there are any, it waits while the
//! store was never restored, and a restore would accept it as unused. A requested backup ends the wait, and so does the first
//! use, because that data needs a backup too.

use std::time::Duration;

use tracing::warn;

use super::{Duty, Server, Shipper};
use crate::backup::repository::chain::{list_chains, list_lineages};
use crate::backup::repository::history::{History, histories};
use crate::backup::repository::objects::Objects;
use crate::backup::repository::state::{ForeignChains, Relation, Task};

/// The interval at which the destination is searched for foreign chains.
const SEARCH_INTERVAL: Duration = Duration::from_hours(1);
/// The delay after a failed search.
const SEARCH_RETRY_DELAY: Duration = Duration::from_mins(10);
/// The interval at which a waiting server checks whether it is still unused.
const USE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

fn describe(history: &History, relation: Relation) -> ForeignChains {
    ForeignChains { relation, chain: history.last_chain, last_point: history.last_point }
}

impl<S: Server> Shipper<S> {
    /// Updates the foreign chains in the state, if that is due. A failure must not delay the next piece.
    pub(super) fn search_foreign_chains(&mut self, objects: &dyn Objects) {
        let now = self.server.elapsed();
        if now < self.search_due || self.duty != Duty::Continuous {
            return;
        }

        match self.find_foreign_chains(objects) {
            Ok(found) => {
                self.state.foreign = found;
                self.search_due = now + SEARCH_INTERVAL;
            }
            Err(error) => {
                let error = format!("{error:#}");
                warn!(error, "cannot check whether other servers have written to the backup destination");
                self.search_due = now + SEARCH_RETRY_DELAY;
            }
        }
    }

    fn find_foreign_chains(&self, objects: &dyn Objects) -> anyhow::Result<Option<ForeignChains>> {
        let names = list_chains(objects)?;
        if names.iter().all(|name| Some(name.server) == self.state.server) {
            return Ok(None);
        }

        let all = histories(&list_lineages(objects, names)?, None);
        let (own, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|history| Some(history.server()) == self.state.server);
        // The search is repeated after the first base.
        let Some(own) = own.first() else { return Ok(None) };

        Ok(match own.find_conflict(objects, &others)? {
            Some(other) => Some(describe(other, Relation::Conflicting)),
            None => others.last().map(|other| describe(other, Relation::Earlier)),
        })
    }

    /// Postpones the first base of an unused server if the destination has backups of its domain, and returns whether it did. That base
    /// would be the newest point, and have no data.
    pub(super) fn wait_for_restore(&mut self, objects: &dyn Objects) -> anyhow::Result<bool> {
        let now = self.server.elapsed();
        let was_waiting = self.state.foreign.is_some_and(|foreign| foreign.relation == Relation::Awaited);
        if was_waiting && now < self.search_due && self.server.domains_if_unused()?.is_some() {
            self.due.insert(Task::Base, now + USE_CHECK_INTERVAL);
            return Ok(true);
        }

        if was_waiting {
            self.state.foreign = None;
            // The wait must not count as an overdue backup.
            self.state.active_at = Some(self.server.now());
        }

        let Some(history) = self.find_awaited_history(objects)? else {
            if was_waiting {
                self.set_problem(Task::Base, None);
            }
            return Ok(false);
        };

        self.state.foreign = Some(describe(&history, Relation::Awaited));
        let problem = format!(
            "this server is unused, and the destination has backups of another server with its domain: restore them with \
             `althing restore {}`, or run `althing backup` to start over without them",
            self.destination.display()
        );
        self.set_problem(Task::Base, Some(problem));
        self.due.insert(Task::Base, now + USE_CHECK_INTERVAL);
        self.search_due = now + SEARCH_INTERVAL;
        Ok(true)
    }

    fn find_awaited_history(&self, objects: &dyn Objects) -> anyhow::Result<Option<History>> {
        if self.is_requested || self.state.chain.is_some() {
            return Ok(None);
        }
        let Some(domains) = self.server.domains_if_unused()? else { return Ok(None) };
        let names = list_chains(objects)?;
        if names.iter().any(|name| Some(name.server) == self.state.server) {
            return Ok(None);
        }

        for history in histories(&list_lineages(objects, names)?, None).into_iter().rev() {
            // If the start is damaged, the history's other chains may still have this server's data.
            let start = history.read_start(objects)?;
            if start.is_none_or(|start| start.domains.iter().any(|domain| domains.contains(domain))) {
                return Ok(Some(history));
            }
        }
        Ok(None)
    }
}
