//! Compares the store's state with the repository. If they contradict each other, the current chain ends.

use std::time::Duration;

use anyhow::Context as _;
use tracing::warn;

use super::{Server, Shipper};
use crate::backup::repository::chain::{ChainEnd, list_chains, list_entries};
use crate::backup::repository::names::ChainName;
use crate::backup::repository::objects::Objects;
use crate::backup::repository::state::Task;

/// The interval at which all entries of the current chain are looked for. Its last one is looked for before each piece.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// How long damage is reported.
const INCIDENT_TIME: Duration = Duration::from_hours(24);

/// PURE: a chain of this server that no writer of this store has begun.
fn chain_of_other_copy(own: &[ChainName], last_begun: Option<ChainName>) -> Option<ChainName> {
    let is_of_other_copy =
        |chain: &ChainName| last_begun.is_none_or(|last| chain.number >= last.number && *chain != last);
    own.iter().copied().find(is_of_other_copy)
}

impl<S: Server> Shipper<S> {
    pub(super) fn check_chain(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let time = self.server.now();
        self.state.incident.take_if(|(found, _)| time.since(*found) > INCIDENT_TIME || found.is_future(time));
        let Some(open) = &self.state.chain else { return Ok(()) };
        let ChainEnd { chain, entry } = open.end;
        let has_same_setup = open.setup == self.setup;
        let now = self.server.elapsed();
        let location = objects.location(&chain.to_string());

        if entry.time.is_future(time) {
            self.end_chain(format!("{location} has a point in the future, so a clock was wrong"));
            return Ok(());
        }
        if now < self.check_due
            && objects.has(&entry.path(chain)).with_context(|| format!("cannot read {location}"))?
        {
            return Ok(());
        }

        objects.ensure_present()?;
        let lineage = list_entries(objects, chain)?;
        self.check_due = now + CHECK_INTERVAL;
        if let Err(gap) = lineage.path_to(&entry) {
            self.state.restorable_at = lineage.whole_points().map(|point| point.time).max();
            self.end_damaged_chain(format!("{location} is damaged: {gap}"));
        } else if lineage.fork_of(&entry).is_some() {
            self.yield_to_other_copy(&location);
        } else if !has_same_setup {
            self.end_chain("backup.recipients, backup.files or the storage engine has changed".to_owned());
        }
        Ok(())
    }

    /// The chains of this store. There are none if another store has used its number, because it then takes a new one.
    pub(super) fn own_chains(&mut self, objects: &dyn Objects) -> anyhow::Result<Vec<ChainName>> {
        if self.state.chain.is_some() {
            objects.ensure_present()?;
        }
        let mut chains = list_chains(objects)?;
        chains.retain(|chain| Some(chain.server) == self.state.server);
        if let Some(other) = chain_of_other_copy(&chains, self.state.last_begun) {
            // A writer that has taken over from this one is not another copy of the server. In that case, this fails.
            self.swap()?;
            self.yield_to_other_copy(&objects.location(&other.to_string()));
            chains.clear();
        }
        Ok(chains)
    }

    /// The other store may still need its chains and files, so this one continues under a new number.
    fn yield_to_other_copy(&mut self, location: &str) {
        let reason = format!("{location} was written by a copy of this server, or the store was rolled back");
        self.state.predecessor = self.state.predecessor.or(self.state.server);
        self.state.server = Some(self.server.random());
        self.expiry = None;
        if self.base.is_some() {
            self.abandon_base(&reason);
        }
        self.end_damaged_chain(reason);
    }

    fn end_damaged_chain(&mut self, reason: String) {
        self.state.incident = Some((self.server.now(), format!("a new chain was begun, because {reason}")));
        self.end_chain(reason);
    }

    pub(super) fn end_chain(&mut self, reason: String) {
        warn!(reason, "the continuous backups need a new base");
        self.state.chain = None;
        self.backlog.restart_files();
        self.base_delays.reset();
        self.due.remove(&Task::Base);
        self.state.problems.remove(&Task::Piece);
        self.state.problems.insert(Task::Base, format!("a new base is needed, because {reason}"));
    }
}
