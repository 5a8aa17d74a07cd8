//! The histories in a repository, and whether one of them continues another. A history is all chains with one server number.
//!
//! A restore takes a point from the whole repository only if its history continues all others. Otherwise it could be the point of an
//! empty server, or of a test copy. The writer asks the same question, so that health warns before anyone needs that restore.
//!
//! A store that takes a new server number names its first one as `predecessor` in the start of every later chain, so the link
//! outlives the expiry of any chain, and further rollbacks. The field only guides a restore and health. It never permits a
//! deletion, because the earlier number may still belong to a running server.
//!
//! A clone names the same predecessor as a rolled-back store, so the name alone proves nothing. One history *continues* another
//! if both of these hold:
//!
//! - The other's last point is older than this history's oldest chain.
//! - This store was restored, or both have the same first server number. A restored store cannot name its source, which may have
//!   been a single file.

use std::collections::BTreeSet;

use althing_proto::time::Timestamp;

use super::chain::{Damage, Listed, Start, read_json};
use super::names::{ChainName, Entry, Kind};
use super::objects::Objects;

/// The chains with one server number, if they have a point.
pub(super) struct History {
    /// When its oldest remaining chain was begun.
    began: Timestamp,
    /// The chain with its last point.
    pub(super) last_chain: ChainName,
    pub(super) last_point: Timestamp,
    /// The start of that chain, unless it is missing.
    start: Option<Entry>,
}

/// PURE: a server number, as in the names of folders.
pub(super) fn server_name(server: u64) -> String {
    format!("{server:016x}")
}

/// PURE: the histories as they were at the time `at`. The one with the newest point is last.
pub(super) fn histories(chains: &[Listed], at: Option<Timestamp>) -> Vec<History> {
    let servers: BTreeSet<u64> = chains.iter().map(|chain| chain.name.server).collect();
    let mut found = Vec::from_iter(servers.into_iter().filter_map(|server| History::of(server, chains, at)));
    found.sort_by_key(|history| history.last_point);
    found
}

impl History {
    fn of(server: u64, chains: &[Listed], at: Option<Timestamp>) -> Option<Self> {
        let own = || chains.iter().filter(|chain| chain.name.server == server);
        let points =
            own().flat_map(|chain| chain.lineage.points().map(move |(point, _)| (point.time, chain)));
        let (last_point, last) = points
            .filter(|(time, _)| at.is_none_or(|at| *time <= at))
            .max_by_key(|(time, chain)| (*time, chain.name))?;

        Some(History {
            began: own().map(|chain| chain.name.began).min()?,
            last_chain: last.name,
            last_point,
            start: last.lineage.entries().find(|entry| entry.kind == Kind::Start),
        })
    }

    pub(super) fn server(&self) -> u64 {
        self.last_chain.server
    }

    /// The start of its last chain. `None` if that is damaged, which a restore of that chain reports.
    pub(super) fn read_start(&self, objects: &dyn Objects) -> anyhow::Result<Option<Start>> {
        let Some(entry) = &self.start else { return Ok(None) };
        match read_json(objects, self.last_chain, entry) {
            Err(error) if error.is::<Damage>() => Ok(None),
            start => start.map(Some),
        }
    }

    /// The newest of `others` that this history does not continue.
    pub(super) fn find_conflict<'a>(
        &self,
        objects: &dyn Objects,
        others: &'a [History],
    ) -> anyhow::Result<Option<&'a History>> {
        let Some(newest) = others.last() else { return Ok(None) };

        // A clone names the same predecessor as a rolled-back store, but runs at the same time as the original.
        if newest.last_point >= self.began {
            return Ok(Some(newest));
        }

        // A restored store cannot name its source, which may have been a single file.
        let Some(start) = self.read_start(objects)? else { return Ok(Some(newest)) };
        if start.is_restored {
            return Ok(None);
        }

        let first_server = start.predecessor.unwrap_or_else(|| server_name(self.server()));
        for other in others.iter().rev().filter(|other| server_name(other.server()) != first_server) {
            let predecessor = other.read_start(objects)?.and_then(|start| start.predecessor);
            if predecessor.as_ref() != Some(&first_server) {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }
}
