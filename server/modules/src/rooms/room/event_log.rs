//! PURE: the facts for the event log that the store cannot derive, because it does not interpret the rows of a room.
//!
//! A change of an occupant or a member takes it out of the room and puts it back. So a fact is the difference that a whole request
//! has made.

use std::collections::BTreeMap;
use std::mem::{replace, take};

use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_storage::{Fact, RoomChange};

use super::Room;

/// The facts of a step.
#[derive(Default)]
pub(super) struct LogDraft {
    /// The user who had each nickname that the current request has touched.
    occupants: BTreeMap<String, Option<BareJid>>,
    /// The affiliation that each user had whom it has touched.
    affiliations: BTreeMap<BareJid, Affiliation>,
    /// The number of changes that earlier requests have made.
    earlier_changes: usize,
    /// Each with the number of changes that come before it.
    entries: Vec<(usize, RoomChange)>,
}

impl LogDraft {
    /// The changes of the step, with the facts at their places.
    pub(super) fn merge(self, changes: Vec<RoomChange>) -> Vec<RoomChange> {
        if self.entries.is_empty() {
            return changes;
        }
        let mut all = self.entries;
        all.extend(changes.into_iter().enumerate());
        all.sort_by_key(|(place, _)| *place);
        all.into_iter().map(|(_, change)| change).collect()
    }
}

impl Room {
    /// Called before the occupant with this nickname changes.
    pub(super) fn remember_occupant(&mut self, nick: &str) {
        let user = || self.occupants.get(nick).map(|occupant| occupant.user.clone());
        self.draft.log.occupants.entry(nick.to_owned()).or_insert_with(user);
    }

    /// Called before the affiliation of `user` changes.
    pub(super) fn remember_affiliation(&mut self, user: &BareJid) {
        let affiliation = self.own_affiliation(user);
        self.draft.log.affiliations.entry(user.clone()).or_insert(affiliation);
    }

    /// The affiliation of a user, regardless of a ban of its domain.
    fn own_affiliation(&self, user: &BareJid) -> Affiliation {
        self.members.get(user).map_or(Affiliation::None, |member| member.affiliation)
    }

    /// Adds the facts since the last call to the step. `cause` is the name of the API key that has caused them.
    pub(crate) fn log_facts(&mut self, cause: Option<&str>) {
        let facts = self.take_facts();
        let end = self.draft.changes.len();
        for fact in &facts {
            if let Fact::RoomAffiliation { user, affiliation, .. } = fact {
                self.note_affiliation(user, *affiliation);
            }
        }

        let log = &mut self.draft.log;
        let start = replace(&mut log.earlier_changes, end);
        if facts.is_empty() && start == end {
            return;
        }
        log.entries.extend(cause.map(|cause| (start, RoomChange::Cause(Some(cause.to_owned())))));
        log.entries.extend(facts.into_iter().map(|fact| (end, RoomChange::Fact(fact))));
        log.entries.extend(cause.map(|_| (end, RoomChange::Cause(None))));
    }

    fn take_facts(&mut self) -> Vec<Fact> {
        let is_in_use = self.settings.is_in_use();
        let was_in_use = replace(&mut self.was_in_use, is_in_use);
        let affiliations = take(&mut self.draft.log.affiliations);
        let occupants = take(&mut self.draft.log.occupants);

        let room = || self.jid.clone();
        let mut facts = Vec::from_iter((is_in_use && !was_in_use).then(|| Fact::RoomCreated(room())));
        // The end of a room ends all its affiliations.
        if is_in_use {
            for (user, before) in affiliations {
                let affiliation = self.own_affiliation(&user);
                if affiliation != before {
                    facts.push(Fact::RoomAffiliation { room: room(), user, affiliation });
                }
            }
        }

        let mut joined = Vec::new();
        for (nick, before) in occupants {
            let now = self.occupants.get(&nick).map(|occupant| &occupant.user);
            if now != before.as_ref() {
                facts.extend(before.map(|user| Fact::RoomLeft { room: room(), user, nick: nick.clone() }));
                joined.extend(now.map(|user| Fact::RoomJoined { room: room(), user: user.clone(), nick }));
            }
        }
        facts.extend(joined);
        facts.extend((was_in_use && !is_in_use).then(|| Fact::RoomDestroyed(room())));
        facts
    }
}
