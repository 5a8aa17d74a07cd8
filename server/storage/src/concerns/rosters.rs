//! Rosters (RFC 6121 §2). The last changes of each roster are stored too, so that a client gets only those it has
//! missed (§2.6).
//!
//! Changes are stored as pairs of version and contact. Versions in the items would not work, because a removed contact has no
//! item. If a version is missing, the client gets the full roster.

use std::collections::HashMap;

use althing_cluster::wire;
use althing_proto::roster::{
    Direction, PresenceChange, RosterChange, RosterError, RosterItem, RosterOutcome, Subscription,
    SubscriptionEvent, apply,
};

use super::accounts::{ACCOUNTS, Account};
use super::events::{self, Fact};
use super::groups::{self, Unsettled, roster_item};
use crate::concern::Tree;
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent, number_in, push_user, user};
use crate::outcomes::{Changed, ContactChanged};

/// `r` user: the [`RosterHead`]. `r` user contact: the [`RosterItem`] of a contact.
pub(crate) const ROSTERS: Keyspace = Keyspace::of_users(b'r', RowContent::Data).restored(restored);
/// `h` user version (u64, big-endian): the contact that a change was about. A backup is restored without these rows,
/// because the roster gets a new version that no client knows.
pub(crate) const CHANGES: Keyspace = Keyspace::of_users(b'h', RowContent::Data).left_out();
pub(crate) const ROWS: &[Keyspace] = &[ROSTERS, CHANGES];

/// The key of the item for `contact` in the roster of `owner`.
pub(crate) fn item_key(owner: &BareJid, contact: &BareJid) -> Vec<u8> {
    let mut key = ROSTERS.of(owner);
    push_user(&mut key, contact);
    key
}

/// Gives the roster a new version, because clients may know versions that are newer than the backup.
fn restored(key: &[u8], value: &[u8], restore: u64) -> Result<Option<Vec<u8>>, Fault> {
    if user(key).is_none() {
        return Ok(Some(value.to_vec()));
    }
    let head: RosterHead = decode(key, value)?;
    wire::encode(&head.restored(restore)).map(Some).map_err(|error| Fault::row(key, &error))
}

/// A roster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Roster {
    /// Increases by one with each change that is sent as a roster push. The first version is the time at which the
    /// account was created, in milliseconds, so a new account with the same name never repeats a version. A restored
    /// backup does not repeat one either.
    pub version: u64,
    /// All items, including those that are not [`listed`](RosterItem::listed), sorted by the domain, then the local
    /// part of the contact.
    pub items: Vec<RosterItem>,
}

/// The capacity of a roster. It is checked when an item is added. A smaller limit removes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterLimits {
    /// Maximum number of contacts; beyond it [`RosterError::RosterFull`].
    pub items: u32,
    /// Maximum number of subscription requests from users that are not in the roster; beyond it
    /// [`RosterError::TooManyRequests`].
    pub requests: u32,
}

impl Default for RosterLimits {
    fn default() -> Self {
        RosterLimits { items: 1_000, requests: 100 }
    }
}

/// The changes of a roster since the version that a client has (RFC 6121 §2.6).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RosterUpdates {
    /// The contacts that have changed, oldest first. Each is listed once, with its last change. Empty if there are no
    /// changes.
    Changes {
        /// The current version of the roster.
        version: u64,
        /// The changes.
        changes: Vec<ItemChange>,
    },
    /// The whole roster, because too many contacts have changed, or because the changes are no longer stored.
    Whole(Roster),
}

/// The last change of one contact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemChange {
    /// The version of the roster after it.
    pub version: u64,
    /// The contact.
    pub contact: BareJid,
    /// The item as clients see it; `None` if the contact is not in the roster.
    pub item: Option<RosterItem>,
}

/// Changes the item for one contact. The changes of a roster are applied one after the other, each completely or not at
/// all. The inner error is the reason why the change is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRoster {
    /// The owner of the roster.
    pub owner: BareJid,
    /// The contact whose item is changed.
    pub contact: BareJid,
    /// The change.
    pub change: RosterChange,
    /// The limits that are configured on the node that sends the command. They are part of the command, so all replicas
    /// come to the same result.
    pub limits: RosterLimits,
}

impl Apply for ChangeRoster {
    type Outcome = Result<Changed, RosterError>;

    fn needed_space(&self) -> SpaceLevel {
        if matches!(self.change, RosterChange::Remove) { SpaceLevel::Routes } else { SpaceLevel::Enough }
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend([
            ACCOUNTS.of(&self.owner),
            ROSTERS.of(&self.owner),
            item_key(&self.owner, &self.contact),
            groups::derived_groups_key(&self.owner),
        ]);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        let ChangeRoster { owner, contact, change, limits } = self;
        rows.need_account(&owner)?;
        if let Some(unsettled) = Unsettled::find(rows, &owner, &contact)? {
            match apply(Some(unsettled.item.clone()), &contact, change.clone()) {
                // Requests of other members must not fill the roster.
                Ok(outcome) if !outcome.push && outcome.item.as_ref() == Some(&unsettled.item) => {
                    let version = head(rows, &owner)?.unwrap_or_default().version;
                    return Ok(Ok(Changed { version, outcome }));
                }
                Ok(_) => unsettled.settle(rows, &owner)?,
                Err(error) => return Ok(Err(error)),
            }
        }

        let head = head(rows, &owner)?.unwrap_or_default();
        let before: Option<RosterItem> = rows.read(&item_key(&owner, &contact))?;
        let (new_head, outcome) = match head.change(before.clone(), &contact, change, limits) {
            Ok(changed) => changed,
            Err(error) => return Ok(Err(error)),
        };

        let old = (head, before.as_ref());
        let new = (new_head, outcome.item.as_ref());
        put_item(rows, &owner, &contact, old, new)?;
        groups::note_roster_change(rows, &owner, &contact, &outcome)?;
        Ok(Ok(Changed { version: new_head.version, outcome }))
    }
}

/// The parts of a roster item that [`SetContact`] sets. Those that are `None` stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContactFields {
    /// The owner's name for the contact; empty for none.
    pub name: Option<String>,
    /// The owner's groups.
    pub groups: Option<Vec<String>>,
    /// The subscription. It ends the requests that it grants.
    pub subscription: Option<Subscription>,
}

impl ContactFields {
    /// The listed item that results from these fields and the item `before`.
    fn item(self, before: Option<RosterItem>, contact: &BareJid) -> Result<Option<RosterItem>, RosterError> {
        let mut item = before.unwrap_or_else(|| RosterItem::new(contact.clone()));
        if let Some(subscription) = self.subscription {
            item.subscription = subscription;
            item.ask &= !subscription.is_to();
            item.approved &= !subscription.is_from();
            item.pending_in.take_if(|_| subscription.is_from());
        }
        let name = self.name.or(item.name.take()).filter(|name| !name.is_empty());
        let groups = self.groups.unwrap_or_else(|| item.groups.clone());
        Ok(apply(Some(item), contact, RosterChange::Set { name, groups })?.item)
    }
}

/// Writes or removes the item for a contact, with a subscription that nobody has to approve. If the contact's item changes too,
/// either both change or none. The inner error is the reason why the change is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetContact {
    /// The owner of the roster.
    pub owner: BareJid,
    /// The contact, who is not the owner.
    pub contact: BareJid,
    /// The new parts of the item. `None` removes it.
    pub fields: Option<ContactFields>,
    /// Whether the contact's item for the owner gets the matching subscription, or is removed too.
    pub is_mutual: bool,
    /// As in [`ChangeRoster`].
    pub limits: RosterLimits,
}

impl SetContact {
    /// The item of `owner` for `contact` with these fields. Changes nothing.
    fn prepare(
        &self,
        rows: &Tx<'_, '_>,
        (owner, contact): (&BareJid, &BareJid),
        fields: Option<ContactFields>,
    ) -> Result<Result<Option<RosterItem>, RosterError>, Refusal> {
        let Some(fields) = fields else { return Ok(Ok(None)) };
        rows.need_account(owner)?;
        if !can_add_item(rows, owner, contact, self.limits)? {
            return Ok(Err(RosterError::RosterFull));
        }
        Ok(fields.item(rows.read(&item_key(owner, contact))?, contact))
    }

    fn write(
        &self,
        rows: &mut Tx<'_, '_>,
        (owner, contact): (&BareJid, &BareJid),
        item: Option<RosterItem>,
    ) -> Result<Option<Changed>, Fault> {
        if self.fields.as_ref().is_none_or(|fields| fields.subscription.is_some()) {
            // The subscription that a shared group gave ends here, so the new one outlasts the group.
            let presence =
                PresenceChange { owner_lost: true, contact_lost: true, ..PresenceChange::default() };
            let item = item.clone();
            let cancel = Vec::new();
            let ended = RosterOutcome { item, push: true, route: false, reply: None, cancel, presence };
            groups::note_roster_change(rows, owner, contact, &ended)?;
        }
        replace_item(rows, owner, contact, |_| item)
    }
}

impl Apply for SetContact {
    type Outcome = Result<ContactChanged, RosterError>;

    fn needed_space(&self) -> SpaceLevel {
        if self.fields.is_none() { SpaceLevel::Routes } else { SpaceLevel::Enough }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        rows.need_account(&self.owner)?;
        let forth = (&self.owner, &self.contact);
        let back = (&self.contact, &self.owner);
        groups::settle_item(rows, &self.owner, &self.contact)?;
        if self.is_mutual {
            groups::settle_item(rows, &self.contact, &self.owner)?;
        }

        let mutual_fields = if self.is_mutual { self.fields.as_ref() } else { None };
        let mirrored = mutual_fields.map(|fields| ContactFields {
            subscription: fields.subscription.map(|own| Subscription::new(own.is_from(), own.is_to())),
            ..ContactFields::default()
        });
        let items = (self.prepare(rows, forth, self.fields.clone())?, self.prepare(rows, back, mirrored)?);
        let (own, other) = match items {
            (Ok(own), Ok(other)) => (own, other),
            (Err(error), _) | (_, Err(error)) => return Ok(Err(error)),
        };

        let own = self.write(rows, forth, own)?;
        let other = if self.is_mutual { self.write(rows, back, other)? } else { None };
        Ok(Ok(ContactChanged { own, other }))
    }
}

/// The head of a roster, even if it never had an item; `None` if there is no account.
fn head(rows: &Tx<'_, '_>, owner: &BareJid) -> Result<Option<RosterHead>, Fault> {
    let Some(account) = rows.read::<Account>(&ACCOUNTS.of(owner))? else { return Ok(None) };
    let head = rows.read(&ROSTERS.of(owner))?;
    Ok(Some(head.unwrap_or_else(|| RosterHead::of_new(account.created))))
}

/// Replaces an item, and records each new version of the roster as a change of this contact.
fn put_item(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    contact: &BareJid,
    (old_head, old): (RosterHead, Option<&RosterItem>),
    (head, item): (RosterHead, Option<&RosterItem>),
) -> Result<(), Fault> {
    if head != old_head {
        rows.put(ROSTERS.of(owner), &head)?;
    }
    for version in old_head.version + 1..=head.version {
        rows.put(CHANGES.numbered(owner, version), contact)?;
        rows.take(CHANGES.numbered(owner, version.saturating_sub(HISTORY)))?;
    }

    let key = item_key(owner, contact);
    match item {
        Some(item) if old != Some(item) => rows.put(key, item)?,
        None if old.is_some() => rows.remove(key),
        Some(_) | None => return Ok(()),
    }

    events::record(rows, || Fact::RosterChanged {
        user: owner.clone(),
        contact: contact.clone(),
        subscription: item.filter(|item| item.listed).map(|item| item.subscription),
        is_pending_out: item.is_some_and(|item| item.ask),
        is_pending_in: item.is_some_and(|item| item.pending_in.is_some()),
    })
}

/// Adds an item as it is, whatever the limits are. If the roster has one for the contact, it stays and is returned.
pub(crate) fn add_item(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    item: &RosterItem,
) -> Result<Option<RosterItem>, Fault> {
    let existing = rows.read(&item_key(owner, &item.jid))?;
    if existing.is_none()
        && let Some(old) = head(rows, owner)?
    {
        let (items, requests) = count(Some(item));
        let version = old.version + u64::from(item.listed);
        let new = RosterHead { version, items: old.items + items, requests: old.requests + requests };
        put_item(rows, owner, &item.jid, (old, None), (new, Some(item)))?;
    }
    Ok(existing)
}

/// Writes an item that clients know already: without a new version, an event, and limits.
pub(crate) fn put_unannounced(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    item: &RosterItem,
) -> Result<(), Fault> {
    let key = item_key(owner, &item.jid);
    let before: Option<RosterItem> = rows.read(&key)?;
    let Some(head) = head(rows, owner)? else { return Ok(()) };
    rows.put(ROSTERS.of(owner), &head.recounted(before.as_ref(), Some(item)))?;
    rows.put(key, item)
}

/// Whether `contact` is in the roster of `owner`, or can be added.
pub(crate) fn can_add_item(
    rows: &Tx<'_, '_>,
    owner: &BareJid,
    contact: &BareJid,
    limits: RosterLimits,
) -> Result<bool, Fault> {
    let Some(head) = head(rows, owner)? else { return Ok(false) };
    Ok(head.items < limits.items
        || rows.read::<RosterItem>(&item_key(owner, contact))?.is_some_and(|item| item.listed))
}

/// Replaces an item with what `change` makes of it, without a stanza and without limits. Returns `None` if it stays the same.
pub(crate) fn replace_item(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    contact: &BareJid,
    change: impl FnOnce(Option<RosterItem>) -> Option<RosterItem>,
) -> Result<Option<Changed>, Fault> {
    let Some(old_head) = head(rows, owner)? else { return Ok(None) };
    let before: Option<RosterItem> = rows.read(&item_key(owner, contact))?;
    let item = change(before.clone());
    if item == before {
        return Ok(None);
    }

    let head =
        RosterHead { version: old_head.version + 1, ..old_head.recounted(before.as_ref(), item.as_ref()) };
    put_item(rows, owner, contact, (old_head, before.as_ref()), (head, item.as_ref()))?;

    let [old, new] =
        [&before, &item].map(|item| item.as_ref().map(|item| item.subscription).unwrap_or_default());
    let presence = PresenceChange {
        contact_gained: new.is_from() && !old.is_from(),
        contact_lost: old.is_from() && !new.is_from(),
        owner_gained: new.is_to() && !old.is_to(),
        owner_lost: old.is_to() && !new.is_to(),
    };
    let outcome = RosterOutcome { item, push: true, route: false, reply: None, cancel: Vec::new(), presence };
    Ok(Some(Changed { version: head.version, outcome }))
}

/// The number of contacts in the roster, without those that only derived groups give.
pub(crate) fn count_contacts(rows: &Rows, owner: &BareJid) -> Result<u32, Fault> {
    Ok(rows.read::<RosterHead>(&ROSTERS.of(owner))?.map_or(0, |head| head.items))
}

/// Ends the subscriptions between `user` and the contact of `item` in the contact's roster, if the contact has an
/// account on this server. So the next owner of the name inherits none.
pub(crate) fn end_with(rows: &mut Tx<'_, '_>, user: &BareJid, item: &RosterItem) -> Result<(), Fault> {
    let contact = &item.jid;
    let Some(old_head) = head(rows, contact)? else { return Ok(()) };
    if contact == user {
        return Ok(());
    }

    let old: Option<RosterItem> = rows.read(&item_key(contact, user))?;
    let mut head = old_head;
    let mut now = old.clone();
    for change in ended_with(item) {
        // A change that adds no item is never refused.
        if let Ok((next, outcome)) = head.change(now.clone(), user, change, UNBOUNDED) {
            head = next;
            now = outcome.item;
        }
    }
    put_item(rows, contact, user, (old_head, old.as_ref()), (head, now.as_ref()))
}

/// The roster of a user, with the members of its groups. It is empty if it never had an item, and has version 0 if there is no account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadRoster {
    /// The owner of the roster.
    pub owner: BareJid,
}

impl Lookup for LoadRoster {
    type Answer = Roster;

    fn read(&self, rows: &Rows) -> Result<Roster, Fault> {
        groups::derived_roster(rows, &self.owner)?.map_or_else(|| stored_roster(rows, &self.owner), Ok)
    }
}

/// The roster of a user, without what derived groups give.
pub(crate) fn stored_roster(rows: &Rows, owner: &BareJid) -> Result<Roster, Fault> {
    let prefix = ROSTERS.of(owner);
    let found = rows.scan(&prefix, None, usize::MAX, |key, value| Ok((key, value)))?;
    // Decoded without the lock, because this is most of the work.
    let mut roster = Roster::default();
    if found.first().is_none_or(|(key, _)| *key != prefix) {
        // The roster had no head when it was scanned. A head that was written since then belongs to items that the
        // scan did not see, so it is not read.
        roster.version = rows.between_batches(|rows| new_head(rows, owner))?.version;
    }
    for (key, value) in found {
        if key == prefix {
            roster.version = decode::<RosterHead>(&key, &value)?.version;
        } else {
            roster.items.push(decode(&key, &value)?);
        }
    }
    Ok(roster)
}

/// The head of a roster that never had an item.
fn new_head(rows: &Tree, owner: &BareJid) -> Result<RosterHead, Fault> {
    let account: Option<Account> = rows.read(&ACCOUNTS.of(owner))?;
    Ok(account.map(|account| RosterHead::of_new(account.created)).unwrap_or_default())
}

/// Some items of a roster, listed or not, in the order of [`Roster::items`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRosterItems {
    /// The owner of the roster.
    pub owner: BareJid,
    /// The last contact of the previous page.
    pub after: Option<BareJid>,
    /// Maximum number of items.
    pub limit: u16,
}

impl Lookup for ListRosterItems {
    type Answer = Vec<RosterItem>;

    fn read(&self, rows: &Rows) -> Result<Vec<RosterItem>, Fault> {
        if let Some(items) = groups::derived_page(rows, &self.owner, self.after.as_ref(), self.limit.into())?
        {
            return Ok(items);
        }

        let prefix = ROSTERS.of(&self.owner);
        let after = match &self.after {
            Some(after) => item_key(&self.owner, after),
            // After the head, and before each domain.
            None => [prefix.as_slice(), &[0]].concat(),
        };
        rows.scan(&prefix, Some(&after), self.limit.into(), |key, value| decode(&key, &value))
    }
}

/// The item for a contact, listed or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRosterItem {
    /// The owner of the roster.
    pub owner: BareJid,
    /// The contact.
    pub contact: BareJid,
}

impl Lookup for GetRosterItem {
    type Answer = Option<RosterItem>;

    fn read(&self, rows: &Rows) -> Result<Option<RosterItem>, Fault> {
        rows.between_batches(|rows| roster_item(rows, &self.owner, &self.contact))
    }
}

/// The changes of a roster since a version, or the whole roster if there are too many.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRosterUpdates {
    /// The owner of the roster.
    pub owner: BareJid,
    /// The version that the client has.
    pub version: u64,
    /// Maximum number of changed contacts. Beyond it the whole roster is returned.
    pub most: u32,
}

impl Lookup for GetRosterUpdates {
    type Answer = RosterUpdates;

    fn read(&self, rows: &Rows) -> Result<RosterUpdates, Fault> {
        match rows.between_batches(|rows| self.changes(rows))? {
            Some(changes) => Ok(changes),
            None => LoadRoster { owner: self.owner.clone() }.read(rows).map(RosterUpdates::Whole),
        }
    }
}

impl GetRosterUpdates {
    /// The changes; `None` if some are no longer stored, or if there are too many.
    fn changes(&self, rows: &Tree) -> Result<Option<RosterUpdates>, Fault> {
        let GetRosterUpdates { owner, version, most } = self;
        let head = match rows.read(&ROSTERS.of(owner))? {
            Some(head) => head,
            None => new_head(rows, owner)?,
        };
        if !head.remembers(*version) {
            return Ok(None);
        }
        let mut noted = Vec::new();
        for entry in rows.range(CHANGES.numbered(owner, version + 1)..=CHANGES.numbered(owner, head.version))
        {
            let (key, value) = entry?;
            noted.push((number_in(&key)?, decode::<BareJid>(&key, &value)?));
        }
        let Some(noted) = missed(head, *version, noted, *most) else { return Ok(None) };
        let mut changes = Vec::with_capacity(noted.len());
        for (version, contact) in noted {
            let item = roster_item(rows, owner, &contact)?;
            changes.push(ItemChange { version, contact, item: item.filter(|item| item.listed) });
        }
        Ok(Some(RosterUpdates::Changes { version: head.version, changes }))
    }
}

/// Number of changes that are stored per roster, for clients that return with an older version.
pub const HISTORY: u64 = 100;

/// Larger than all versions of rosters that were never restored from a backup: these begin at the time in milliseconds
/// since 1970.
const VERSIONS_PER_RESTORE: u64 = 1 << 42;

/// Number of restores with different versions. After so many, the versions repeat.
const RESTORES: u64 = 1 << 20;

/// The data of a roster besides its items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct RosterHead {
    /// Increases by one with each change that is sent as a roster push.
    pub(crate) version: u64,
    /// Number of items that are listed.
    items: u32,
    /// Number of items that only represent a subscription request.
    requests: u32,
}

impl RosterHead {
    /// The empty roster of an account that was created at this time. Its version begins there, so a client never knows
    /// a version from an earlier account with the same name.
    pub(crate) fn of_new(created: Timestamp) -> Self {
        RosterHead { version: created.as_millis(), ..RosterHead::default() }
    }

    /// The head after the restore with this number. Its version differs from all versions before the restore and from
    /// those of other restores, because clients may know versions that are newer than the backup.
    pub(crate) fn restored(self, restore: u64) -> Self {
        let epoch = 1 + restore % RESTORES;
        RosterHead { version: self.version % VERSIONS_PER_RESTORE + epoch * VERSIONS_PER_RESTORE, ..self }
    }

    /// Applies `change` to the item `before` of `contact`. Returns the new head, and the outcome with the new item.
    pub(crate) fn change(
        self,
        before: Option<RosterItem>,
        contact: &BareJid,
        change: RosterChange,
        limits: RosterLimits,
    ) -> Result<(RosterHead, RosterOutcome), RosterError> {
        let (old_items, old_requests) = count(before.as_ref());
        let outcome = apply(before, contact, change)?;
        let (new_items, new_requests) = count(outcome.item.as_ref());
        if new_items > old_items && self.items >= limits.items {
            return Err(RosterError::RosterFull);
        }
        if new_requests > old_requests && self.requests >= limits.requests {
            return Err(RosterError::TooManyRequests);
        }
        let head = RosterHead {
            version: self.version + u64::from(outcome.push),
            items: (self.items + new_items).saturating_sub(old_items),
            requests: (self.requests + new_requests).saturating_sub(old_requests),
        };
        Ok((head, outcome))
    }

    /// The head after the item `before` is replaced, with the same version.
    fn recounted(self, before: Option<&RosterItem>, after: Option<&RosterItem>) -> Self {
        let ((old_items, old_requests), (items, requests)) = (count(before), count(after));
        RosterHead {
            version: self.version,
            items: (self.items + items).saturating_sub(old_items),
            requests: (self.requests + requests).saturating_sub(old_requests),
        }
    }

    /// Whether all changes since `version` can still be stored.
    pub(crate) fn remembers(self, version: u64) -> bool {
        version <= self.version && self.version - version <= HISTORY
    }
}

/// The changes since `version`, as version and contact. Each contact is listed once, with its last change. `noted` has
/// the stored changes in order. `None` if one of them is missing, or if more than `most` contacts have changed.
pub(crate) fn missed(
    head: RosterHead,
    version: u64,
    noted: Vec<(u64, BareJid)>,
    most: u32,
) -> Option<Vec<(u64, BareJid)>> {
    if !noted.iter().map(|(number, _)| *number).eq(version + 1..=head.version) {
        return None;
    }
    let mut last = HashMap::new();
    for (number, contact) in &noted {
        last.insert(contact.clone(), *number);
    }
    let mut missed = noted;
    missed.retain(|(number, contact)| last.get(contact) == Some(number));
    (missed.len() <= most as usize).then_some(missed)
}

/// No limits, for changes that add no item.
pub(crate) const UNBOUNDED: RosterLimits = RosterLimits { items: u32::MAX, requests: u32::MAX };

/// The changes of a contact's item for a user whose account is deleted. `item` is the user's item for the contact.
pub(crate) fn ended_with(item: &RosterItem) -> impl Iterator<Item = RosterChange> + use<> {
    item.cancellations().map(|kind| {
        RosterChange::Subscription(SubscriptionEvent { direction: Direction::Inbound, kind, request: None })
    })
}

/// The number of listed items (0 or 1), and of items that only represent a subscription request.
fn count(item: Option<&RosterItem>) -> (u32, u32) {
    item.map_or((0, 0), |item| (u32::from(item.listed), u32::from(!item.listed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Command, CreateAccount, Query, Reply, Storage};

    on_every_backend!(both_rosters_change_or_none);

    async fn both_rosters_change_or_none(storage: Storage) {
        let [a, b, c] = ["a@d", "b@d", "c@d"].map(jid);
        for user in [&a, &b, &c] {
            storage.run(CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
        }
        let fields = ContactFields { subscription: Some(Subscription::To), ..ContactFields::default() };
        let limits = RosterLimits { items: 1, requests: 1 };
        let set = SetContact {
            owner: a.clone(),
            contact: b.clone(),
            fields: Some(fields),
            is_mutual: true,
            limits,
        };
        storage.run(set.clone()).await.unwrap().unwrap();
        assert_eq!(storage.run(set.clone()).await, Ok(Ok(ContactChanged::default())));
        assert_eq!(
            storage.run(SetContact { owner: c.clone(), ..set }).await,
            Ok(Err(RosterError::RosterFull))
        );
        for (owner, expected) in [(a, vec![Subscription::To]), (b, vec![Subscription::From]), (c, vec![])] {
            let items = storage.ask(ListRosterItems { owner, after: None, limit: 9 }).await.unwrap();
            assert_eq!(items.iter().map(|item| item.subscription).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn golden_bytes() {
        let user = || jid("j@d");
        let limits = RosterLimits { items: 9, requests: 8 };
        let name = Some("n".to_owned());
        let subscription = Some(Subscription::Both);
        let fields = Some(ContactFields { name, groups: None, subscription });
        let set = SetContact { owner: user(), contact: user(), fields, is_mutual: true, limits };
        assert_golden!(Command, [("01b8036a4064036a40640101016e000103010908", Command::from(set))]);
        let list = ListRosterItems { owner: user(), after: None, limit: 9 };
        assert_golden!(Query, [("01b8036a40640009", Query::from(list))]);
        assert_golden!(Reply, [("01b8000000", Reply::Contact(Ok(Box::default())))]);
    }
}
