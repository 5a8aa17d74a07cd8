//! PURE: the later erasures, and the other records that outlast an account.
//!
//! These rows have only a hash of the address. A user can be erased long after the deletion of the account, so the address is
//! searched for among the accounts and the authors of the restored point.

use std::collections::{HashMap, HashSet};

use super::{AccessChoices, Amendments, LaterRows, Points, RefusalKind, owner_of, peer_of};
use crate::concern::prelude::*;
use crate::concerns::accounts::{ACCOUNTS, GetAccess};
use crate::concerns::holds::{Hold, SetHolds};
use crate::concerns::imports::{
    PendingErasure, erasure_key, history_key, history_name, may_be_erasure, name_in,
};
use crate::concerns::inbox::InboxRow;
use crate::concerns::messages::{ARCHIVES_WITH, INBOXES};
use crate::concerns::pubsub::{ITEMS, PubsubItem};
use crate::concerns::rooms::{self, RoomMessage};

pub(super) struct Erasures {
    /// The times of the erasures whose user has not been found yet, by the keys of their rows.
    unknown: HashMap<Vec<u8>, Timestamp>,
    found: Vec<PendingErasure>,
    /// Consecutive rows often have the same author, who is hashed only once.
    last_seen: Option<BareJid>,
}

impl Erasures {
    pub(super) fn among(changes: &LaterRows) -> Self {
        let mut unknown = HashMap::new();
        for (key, value) in changes.iter().filter(|(key, _)| may_be_erasure(key)) {
            // The marks of imports have such keys too, but other values.
            if let Some(Ok(time)) = value.as_ref().map(|value| decode(key, value)) {
                unknown.insert(key.to_vec(), time);
            }
        }
        Erasures { unknown, found: Vec::new(), last_seen: None }
    }

    /// Sees a row of the restored point. These are the rows that an erasure searches too.
    pub(super) fn look_for_users(&mut self, key: &[u8], value: &[u8]) {
        if self.unknown.is_empty() {
            return;
        }

        let user = if ACCOUNTS.has(key) {
            owner_of(key)
        } else if ARCHIVES_WITH.has(key) {
            peer_of(key)
        } else if rooms::MESSAGES.has(key) {
            decode::<RoomMessage>(key, value).ok().and_then(|message| message.author)
        } else if INBOXES.has(key) {
            decode::<InboxRow>(key, value).ok().map(|row| row.from.into_bare())
        } else if ITEMS.has(key) {
            decode::<PubsubItem>(key, value).ok().map(|item| item.publisher.into_bare())
        } else {
            None
        };

        if let Some(user) = user
            && self.last_seen.as_ref() != Some(&user)
        {
            if let Some(time) = self.unknown.remove(&erasure_key(&user)) {
                self.found.push(PendingErasure { user: user.clone(), time });
            }
            self.last_seen = Some(user);
        }
    }

    /// Disables the erased users, and leaves their erasure to the restored server, because only a running room can do its part.
    pub(super) fn carry_forward(
        self,
        points: &Points,
        rows: &mut Tx<'_, '_>,
        choices: AccessChoices,
        amendments: &mut Amendments,
    ) -> Result<(), Refusal> {
        keep_deleted_names(points, rows, amendments)?;
        for (key, time) in self.unknown {
            rows.put(key, &time)?;
        }

        for erasure in self.found {
            if !is_in_force(points, &erasure)? {
                continue;
            }
            let user = &erasure.user;
            amendments.deleted.remove(user);
            if choices.undoes_erasures {
                amendments.undone.add(RefusalKind::Erasures, user);
                continue;
            }

            amendments.kept.add(RefusalKind::Erasures, user);
            SetHolds { user: user.clone(), holds: vec![Hold::Operator], since: Some(erasure.time) }
                .apply(rows)?;
            rows.put(erasure_key(user), &erasure.time)?;
            erasure.put(rows)?;
        }
        Ok(())
    }
}

/// Copies the records of later deletions, so that nobody chooses these names. An account that comes back gets none.
fn keep_deleted_names(points: &Points, rows: &mut Tx<'_, '_>, amendments: &Amendments) -> Result<(), Fault> {
    let returning: HashSet<_> = amendments.deleted.iter().map(history_name).collect();
    for row in points.later.tree().iter() {
        let (key, value) = row?;
        let Some(name) = name_in(&key) else { continue };
        // The marks of imported rooms look like such records, but their names have no history.
        if !returning.contains(&name) && points.later.tree().has(&history_key(name))? {
            rows.put_bytes(key.to_vec(), value);
        }
    }
    Ok(())
}

/// Whether an erasure came after the restored point, and was not undone by the later one.
fn is_in_force(points: &Points, PendingErasure { user, time }: &PendingErasure) -> Result<bool, Fault> {
    if points.earlier.tree().read(&erasure_key(user))? == Some(*time) {
        return Ok(false);
    }

    // `restore --user` keeps the id of an account, and starts its generation at the current time.
    let later = GetAccess { user: user.clone() }.read(&points.later)?;
    let has_come_back = later.is_some_and(|access| access.identity.generation > time.as_millis())
        && points.earlier.tree().has(&ACCOUNTS.of(user))?
        && !points.is_replaced(user)?;
    Ok(!has_come_back)
}
