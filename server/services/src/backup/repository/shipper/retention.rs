//! PURE: decides which chains of a server expire.

use std::time::Duration;

use althing_proto::time::Timestamp;

use crate::backup::repository::names::ChainName;
use crate::backup::rotation::Manifest;

/// A chain's properties, according to the repository.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub(super) name: ChainName,
    /// Whether its base was finished.
    pub(super) has_points: bool,
    /// The time of its first whole point.
    pub(super) restorable_from: Option<Timestamp>,
    pub(super) has_gap: bool,
    /// Whether uploaded files of its base are still to be copied.
    pub(super) has_uncopied_files: bool,
    /// The size of its base, unless that cannot be restored.
    pub(super) manifest: Option<Manifest>,
}

/// The decision about a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fate {
    Keep,
    /// It would expire, but the current base has lost most of its content, as this text says.
    KeepAfterLoss(String),
    /// Its base was abandoned. Its lists stay, so that the next base finds its uploaded files.
    DropRows,
    Expire,
}

/// The fate of each chain. The `period` before `now` stays restorable, however many bases it has: a chain expires only if a later one is
/// whole, has its uploaded files, and covers that period.
pub(super) fn decide(
    chains: &[Facts],
    current: Option<ChainName>,
    now: Timestamp,
    period: Duration,
) -> Vec<Fate> {
    let whole = || chains.iter().filter(|chain| chain.manifest.is_some() && !chain.has_gap);
    let newest = whole().max_by_key(|chain| chain.name.number);
    let covers_period = |chain: &&Facts| chain.restorable_from.is_some_and(|from| from.after(period) <= now);
    let covering = whole()
        .filter(covers_period)
        .filter(|chain| !chain.has_uncopied_files && !is_backdated(chain, chains, now));
    let oldest_needed = covering.map(|chain| chain.name.number).max();

    let fate = |chain: &Facts| {
        let precedes = |number: Option<u64>| number.is_some_and(|number| chain.name.number < number);
        if Some(chain.name) == current {
            Fate::Keep
        } else if !chain.has_points {
            if precedes(newest.map(|newest| newest.name.number)) { Fate::Expire } else { Fate::DropRows }
        } else if precedes(oldest_needed) {
            let manifests = newest.and_then(|newest| newest.manifest.as_ref()).zip(chain.manifest.as_ref());
            manifests.and_then(|(new, old)| new.loss(old.totals)).map_or(Fate::Expire, Fate::KeepAfterLoss)
        } else {
            Fate::Keep
        }
    };
    chains.iter().map(fate).collect()
}

/// Whether a chain seems older than one of its predecessors. Then a clock was behind, and the chain covers less than it claims.
fn is_backdated(chain: &Facts, chains: &[Facts], now: Timestamp) -> bool {
    let earlier = chains.iter().filter(|other| other.name.number < chain.name.number);
    // A time in the future only shows that the predecessor's own clock was wrong.
    let latest = earlier.filter_map(|other| other.restorable_from).filter(|from| *from <= now).max();
    chain.restorable_from < latest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::file::{Head, Totals};

    const DAY: Duration = Duration::from_hours(24);

    fn day(number: u32) -> Timestamp {
        Timestamp::from_millis(0).after(DAY * number)
    }

    fn chain(began: u32, accounts: u64) -> Facts {
        Facts {
            name: ChainName { began: day(began), server: 1, number: began.into() },
            has_points: true,
            restorable_from: Some(day(began)),
            has_gap: false,
            has_uncopied_files: false,
            manifest: Some(Manifest::new(
                &Head::default(),
                true,
                Totals { accounts, ..Totals::default() },
                0,
            )),
        }
    }

    fn abandoned(began: u32) -> Facts {
        Facts { has_points: false, restorable_from: None, manifest: None, ..chain(began, 0) }
    }

    /// The last chain is the current one, and a week stays restorable.
    fn fates(chains: &[Facts], today: u32) -> Vec<Fate> {
        decide(chains, chains.last().map(|chain| chain.name), day(today), DAY * 7)
    }

    #[test]
    fn a_chain_expires_when_a_newer_one_covers_the_period() {
        let chains = [chain(0, 9), chain(7, 9)];
        assert_eq!(fates(&chains, 13), [Fate::Keep, Fate::Keep]);
        assert_eq!(fates(&chains, 14), [Fate::Expire, Fate::Keep]);
    }

    #[test]
    fn extra_bases_and_a_wrong_clock_do_not_shorten_the_period() {
        let chains = [chain(0, 9), chain(7, 9), chain(8, 9), chain(9, 9)];
        assert!(fates(&chains, 10).iter().all(|fate| *fate == Fate::Keep));
        assert_eq!(fates(&[chain(0, 9), chain(9_000, 9)], 9_000), [Fate::Keep, Fate::Keep]);
    }

    #[test]
    fn a_base_with_a_wrong_date_neither_deletes_its_predecessors_nor_stops_expiry() {
        let dated = |date| Facts { restorable_from: Some(day(date)), ..chain(108, 9) };
        for date in [0, 9_000] {
            let chains = [chain(100, 9), chain(107, 9), dated(date), chain(109, 9)];
            assert_eq!(fates(&chains, 110), [Fate::Keep, Fate::Keep, Fate::Keep, Fate::Keep], "{date}");
            assert_eq!(fates(&chains, 116), [Fate::Expire, Fate::Expire, Fate::Expire, Fate::Keep], "{date}");
        }
    }

    #[test]
    fn the_last_whole_chain_never_expires() {
        let damaged = Facts { has_gap: true, ..chain(7, 9) };
        assert_eq!(fates(&[chain(0, 9), damaged.clone()], 99), [Fate::Keep, Fate::Keep]);
        assert_eq!(fates(&[chain(0, 9), damaged, chain(98, 9)], 99), [Fate::Keep, Fate::Keep, Fate::Keep]);
        let chains = [chain(0, 9), chain(7, 9), abandoned(14)];
        assert_eq!(decide(&chains, None, day(99), DAY), [Fate::Expire, Fate::Keep, Fate::DropRows]);
    }

    #[test]
    fn a_chain_with_uncopied_files_displaces_no_other() {
        let incomplete = Facts { has_uncopied_files: true, ..chain(14, 9) };
        assert_eq!(
            fates(&[chain(0, 9), chain(7, 9), incomplete], 99),
            [Fate::Expire, Fate::Keep, Fate::Keep]
        );
    }

    #[test]
    fn a_chain_outlives_the_loss_of_most_accounts() {
        let found = fates(&[abandoned(0), chain(1, 9), chain(7, 4)], 99);
        let loss = "the number of accounts has dropped from 9 to 4".to_owned();
        assert_eq!(found, [Fate::Expire, Fate::KeepAfterLoss(loss), Fate::Keep]);
    }
}
