//! Imports the settings and affiliations of rooms, and their changes since an earlier import.

use std::time::Duration;

use althing_base::runtime::clock;
use althing_moving::model::{Origin, RoomSubscription};
use althing_proto::jid::BareJid;
use althing_storage::{GetImportState, ImportAction, ImportPlace, ImportState, RoomChange};

use super::{DAMAGED, Draft, Loader, Note, OTHER_SOURCE, Owner};
use crate::messages::{Unusable, address};
use crate::report::{Effect, Kind};

/// Number of changed rows of a room in one entry.
const ROOM_ROWS_PER_ENTRY: usize = 50;
/// How long one import waits for destroyed rooms in total, and how often it checks them.
const DESTRUCTION_TIMEOUT: Duration = Duration::from_mins(1);
const DESTRUCTION_POLL_INTERVAL: Duration = Duration::from_millis(250);

const CHANGED_ROOM: &str = "the source has changed the settings or the affiliations of the room, which replace those \
                            here. Restrictions and bans stay";
const STRICTER_ROOM: &str = "the room keeps restrictions or a password that it does not have in the source: \
                             `althing room show` lists its options, and `althing room set` changes them";
const WITHHELD_AFFILIATIONS: &str = "nobody is added to the room or promoted, because its affiliations have also changed here: \
                                     use `althing room affiliate` for those who belong in it";
const NEEDS_UPGRADE: &str =
    "a room that is read-only or has mutes can be imported once all nodes run this release";

impl Loader<'_> {
    /// Adds a subscription to the current room.
    pub(super) fn add_room_subscription(
        &mut self,
        origin: &Origin,
        subscription: RoomSubscription,
    ) -> anyhow::Result<()> {
        let Some(mut owner) = self.owner.take() else { return Ok(()) };
        let added = match (address(&subscription.jid, "the subscriber"), &mut owner.draft) {
            (Err(unusable), _) => Err(unusable),
            (Ok(user), _) if !self.is_local(&user.to_bare()) => Err(Unusable::Skipped(
                "only accounts of this server can subscribe to a room: other subscribers have to join it"
                    .to_owned(),
            )),
            (Ok(user), Draft::Room(room)) => {
                let user = user.into_bare();
                if self.is_deleted(&user)? {
                    room.rows.leave_out(user.clone());
                }
                room.subscribe(user, subscription)
            }
            (Ok(_), Draft::Account(_)) => Err("a room subscription does not belong to an account".into()),
        };

        if let Err(unusable) = added {
            self.report_unusable(origin, unusable);
        }
        self.owner = Some(owner);
        Ok(())
    }

    /// Waits if the room was just destroyed, because its last rows occupy the address for several seconds.
    pub(super) fn wait_for_destruction(&mut self, room: &BareJid) -> anyhow::Result<()> {
        while self.store.server.has_node()
            && self.waited < DESTRUCTION_TIMEOUT
            && self.is_being_destroyed(room)?
        {
            (self.progress)(&|| format!("waiting until {room} is destroyed"));
            std::thread::sleep(DESTRUCTION_POLL_INTERVAL);
            self.waited += DESTRUCTION_POLL_INTERVAL;
        }
        Ok(())
    }

    fn is_being_destroyed(&mut self, room: &BareJid) -> anyhow::Result<bool> {
        let state = self.store.ask(GetImportState { owner: room.clone(), is_room: true })?;
        if matches!(state, ImportState::Free | ImportState::Deleted) {
            return Ok(false);
        }
        Ok(self.store.room_settings(room)?.is_none())
    }

    /// Queues all data of a room but its messages, unless that is done. Returns `false` if the room is skipped.
    pub(super) fn begin_room(&mut self, owner: &mut Owner) -> anyhow::Result<bool> {
        let Draft::Room(room) = &mut owner.draft else { return Ok(true) };
        let data = match room.begin(clock::now()) {
            Ok(data) if data.is_empty() => return Ok(true),
            Ok(data) => data,
            Err(unusable) => {
                self.report_unusable(&owner.origin, unusable);
                return Ok(false);
            }
        };
        if room.rows.restricts_voice() && !self.store.server.has_lasting_voice()? {
            self.report_unusable(&owner.origin, Unusable::Skipped(NEEDS_UPGRADE.to_owned()));
            return Ok(false);
        }

        let settings = room.rows.settings_digest()?;
        let members = room.rows.members_digest();
        let earlier = |place| owner.earlier.own(&place).map(|mark| mark.digest);
        let origin = owner.origin.clone();
        if let Some(earlier) = earlier(ImportPlace::RoomSettings).zip(earlier(ImportPlace::RoomMembers)) {
            let mut has_new_settings = earlier.0 != settings;
            let mut member_changes = Vec::new();
            if earlier.1 != members {
                let update = room.rows.member_changes(self.store.room_members(&owner.jid)?, earlier.1)?;
                for user in &update.withheld {
                    self.store.note(format_args!("{}: {user} is not added or promoted", owner.jid));
                }
                if !update.withheld.is_empty() {
                    self.report.warn(WITHHELD_AFFILIATIONS);
                }
                has_new_settings |= update.needs_settings;
                member_changes = update.changes;
            }

            let mut changes = if has_new_settings { room.rows.settings_changes()? } else { Vec::new() };
            if earlier.0 != settings {
                changes.extend(room.rows.mute_changes(&self.store.room_mutes(&owner.jid)?)?);
            }
            changes.extend(member_changes);
            if has_new_settings && room.rows.is_stricter_than_source() {
                self.report.warn(STRICTER_ROOM);
            }
            if earlier != (settings, members) {
                self.report.warn(CHANGED_ROOM);
            }
            if !self.change_room(owner, changes)? || earlier == (settings, members) {
                return Ok(true);
            }
        } else {
            data.into_iter().try_for_each(|data| self.put(owner, &origin, data))?;
            if owner.earlier.has(&ImportPlace::RoomMembers) {
                self.report.warn(OTHER_SOURCE);
                return Ok(true);
            }
        }
        self.mark(owner, ImportPlace::RoomSettings, settings)?;
        self.mark(owner, ImportPlace::RoomMembers, members).map(|()| true)
    }

    /// Queues the changes of a room that was imported before. Returns `false` if some are held back.
    fn change_room(&mut self, owner: &Owner, mut changes: Vec<RoomChange>) -> anyhow::Result<bool> {
        let all = changes.len();
        changes.retain(|change| {
            !(owner.is_damaged && matches!(change, RoomChange::Affiliation { value: None, .. }))
        });
        if changes.len() < all {
            self.report.warn(DAMAGED);
        }
        self.report.count(Kind::Rooms, if changes.is_empty() { Effect::Known } else { Effect::Changed });
        for part in changes.chunks(ROOM_ROWS_PER_ENTRY) {
            let note = Note { origin: owner.origin.clone(), kind: None, effect: Effect::Changed };
            self.queue(&owner.jid, ImportAction::RoomRows(part.to_vec()), note)?;
            self.batch.existing.insert(owner.jid.clone());
        }
        Ok(changes.len() == all)
    }

    /// Makes the rooms that run read their rows again.
    pub(super) fn refresh_rooms(&mut self) -> anyhow::Result<()> {
        for (room, origin) in std::mem::take(&mut self.changed_rooms) {
            self.queue(
                &room,
                ImportAction::RoomRows(Vec::new()),
                Note { origin, kind: None, effect: Effect::Known },
            )?;
        }
        self.flush()
    }
}
