//! Invitations (XEP-0401). The store has only the hash of a token, so a backup contains no usable link.
//!
//! One change marks an invitation as used, creates the account and changes the rosters. So an invitation is never used
//! more often than it permits, whatever the nodes do, and a refused attempt does not use it.

mod binding;

use althing_proto::roster::Direction::{self, Inbound, Outbound};
use althing_proto::roster::SubscriptionKind::{self, Subscribe, Subscribed};
use althing_proto::roster::{RosterChange, Subscription, SubscriptionEvent};
use althing_proto::stanza_id::StanzaId;

use super::accounts::{ACCOUNTS, Account, CreateAccount, DISABLED};
use super::groups::roster_item;
use super::rosters::{ChangeRoster, RosterLimits};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent, push_user};
use crate::outcomes::{Changed, InvitationRefusal};

pub use binding::{BindInvitation, GetInvitationStanding, InvitationStanding};
use binding::{binding_key, has_revoked_key};

/// `#` `i` hash: the [`Invitation`]. `#` `t` hash: its [`InvitationTeam`], if it has one. `#` `n` user: the [`Reservation`] of a name.
/// `#` `r` hash: the ids of its rooms, from [`PinInvitationRooms`]. `#` `b` hash: the row of [`BindInvitation`].
const INVITATIONS: Keyspace = Keyspace::of_ids(b'#', RowContent::CheckedAccess);
/// `$` inviter hash: the time until which the invitation counts towards the limit of the inviter, if it does.
const BY_INVITER: Keyspace = Keyspace::of_users(b'$', RowContent::CheckedAccess);
pub(crate) const ROWS: &[Keyspace] = &[INVITATIONS, BY_INVITER];

const INVITATION_PREFIX: [u8; 2] = [INVITATIONS.kind(), b'i'];

/// Maximum number of invitations on a page.
const INVITATIONS_PER_PAGE: usize = 100;

/// Maximum size of the names of an invitation's groups, in bytes.
const MAX_GROUPS_BYTES: usize = 4 * 1024;

/// Maximum size of the addresses of an invitation's rooms, in bytes.
const MAX_ROOMS_BYTES: usize = 4 * 1024;

/// The changes of a roster item that let the contact see the owner's presence, and ask for the contact's (RFC 6121 §3.1).
const APPROVE_AND_ASK: &[(Direction, SubscriptionKind)] =
    &[(Outbound, Subscribe), (Inbound, Subscribe), (Outbound, Subscribed)];

/// The changes of a roster item that lead from any state to the subscription `both`.
const MUTUAL: &[(Direction, SubscriptionKind)] =
    &[(Outbound, Subscribe), (Inbound, Subscribed), (Inbound, Subscribe), (Outbound, Subscribed)];

/// The SHA-256 hash of the token of an invitation.
pub type InvitationHash = [u8; 32];

/// The change of the inviter's roster, if there is one; or the reason why nothing was done.
pub type InvitationOutcome = Result<Option<Changed>, InvitationRefusal>;

/// The purpose of an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvitationPurpose {
    /// To subscribe to the inviter (XEP-0379).
    Contact,
    /// To create an account (XEP-0445).
    Account,
    /// One of both, as the invitee chooses.
    ContactOrAccount,
}

/// An invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The hash of its token.
    pub hash: InvitationHash,
    /// Its purpose.
    pub purpose: InvitationPurpose,
    /// The domain of the new account, as an address.
    pub domain: BareJid,
    /// The user who has created it; `None` for the operator.
    pub creator: Option<BareJid>,
    /// The user whose contact the invitee becomes.
    pub contact: Option<BareJid>,
    /// The address of the new account, unless the invitee chooses it.
    pub user: Option<BareJid>,
    /// The shared roster groups of the new account.
    pub groups: Vec<String>,
    /// The time of creation.
    pub created: Timestamp,
    /// The time at which it expires.
    pub expires: Timestamp,
    /// The user who has used it up.
    pub used_by: Option<BareJid>,
}

impl Invitation {
    /// The user with whose account the invitation is deleted.
    pub fn inviter(&self) -> Option<&BareJid> {
        self.creator.as_ref().or(self.contact.as_ref())
    }

    /// Checks that the invitation can still be used at `now`.
    ///
    /// # Errors
    /// It was used, or has expired.
    pub fn check_open(&self, now: Timestamp) -> Result<(), InvitationRefusal> {
        match self.used_by {
            Some(_) => Err(InvitationRefusal::Used),
            None if self.expires <= now => Err(InvitationRefusal::Expired),
            None => Ok(()),
        }
    }

    /// Checks that the invitation permits the account `user` at `now`.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check_account(&self, user: &BareJid, now: Timestamp) -> Result<(), InvitationRefusal> {
        self.check_open(now)?;
        if self.purpose == InvitationPurpose::Contact || user.domain().as_str() != self.domain.as_str() {
            return Err(InvitationRefusal::Unsuitable);
        }
        match &self.user {
            Some(prescribed) if prescribed != user => Err(InvitationRefusal::OtherName),
            _ => Ok(()),
        }
    }

    /// Checks that `user`, who has an account, can accept the invitation at `now`.
    ///
    /// # Errors
    /// The reason why not.
    pub fn check_existing_user(&self, user: &BareJid, now: Timestamp) -> Result<(), InvitationRefusal> {
        self.check_open(now)?;
        if user.domain().as_str() != self.domain.as_str() {
            return Err(InvitationRefusal::Unsuitable);
        }
        if self.user.is_some() {
            return Err(InvitationRefusal::OtherName);
        }
        Ok(())
    }

    /// Checks that the invitation permits a subscription to `inviter` at `now`.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check_subscription(&self, inviter: &BareJid, now: Timestamp) -> Result<(), InvitationRefusal> {
        self.check_open(now)?;
        if self.purpose == InvitationPurpose::Account || self.contact.as_ref() != Some(inviter) {
            return Err(InvitationRefusal::Unsuitable);
        }
        Ok(())
    }
}

/// The properties of an invitation that serves several people, or adds them to rooms. They have their own row,
/// because the encoding of an [`Invitation`] never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationTeam {
    /// The number of people that the invitation serves.
    pub max_uses: u32,
    /// The number of people who have used it. Deleting an account does not lower it.
    pub uses: u32,
    /// The rooms of which each new account becomes a member.
    pub rooms: Vec<BareJid>,
}

/// The invitation that has a name for itself (XEP-0401 §6.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Reservation {
    hash: InvitationHash,
    expires: Timestamp,
}

impl Reservation {
    /// Whether it still keeps others from the name at `now`.
    fn holds(
        &self,
        now: Timestamp,
        get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
    ) -> Result<bool, Fault> {
        Ok(self.expires > now && !has_revoked_key(&self.hash, get)?)
    }
}

fn invitation_key(hash: &[u8]) -> Vec<u8> {
    [&INVITATION_PREFIX[..], hash].concat()
}

fn team_key(hash: &InvitationHash) -> Vec<u8> {
    [&[INVITATIONS.kind(), b't'][..], &hash[..]].concat()
}

fn pinned_rooms_key(hash: &InvitationHash) -> Vec<u8> {
    [&[INVITATIONS.kind(), b'r'][..], &hash[..]].concat()
}

fn reservation_key(user: &BareJid) -> Vec<u8> {
    let mut key = vec![INVITATIONS.kind(), b'n'];
    push_user(&mut key, user);
    key
}

fn inviter_key(inviter: &BareJid, hash: &InvitationHash) -> Vec<u8> {
    [BY_INVITER.of(inviter), hash.to_vec()].concat()
}

/// The invitation with this hash, unless its inviter is disabled or being deleted, or it is unused and its API key is revoked.
fn find(
    hash: &InvitationHash,
    get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
) -> Result<Option<Invitation>, Fault> {
    let key = invitation_key(hash);
    let Some(value) = get(&key)? else { return Ok(None) };
    let invitation: Invitation = decode(&key, &value)?;
    if let Some(inviter) = invitation.inviter()
        && (get(&ACCOUNTS.of(inviter))?.is_none() || get(&DISABLED.of(inviter))?.is_some())
    {
        return Ok(None);
    }
    if invitation.used_by.is_none() && has_revoked_key(hash, get)? {
        return Ok(None);
    }
    Ok(Some(invitation))
}

/// Whether an account, or another invitation than that with `hash`, has the name of `user`.
fn is_taken(rows: &Tx<'_, '_>, user: &BareJid, hash: &InvitationHash, now: Timestamp) -> Result<bool, Fault> {
    let reservation: Option<Reservation> = rows.read(&reservation_key(user))?;
    if rows.has_account(user)? {
        return Ok(true);
    }
    match reservation {
        Some(other) if other.hash != *hash => other.holds(now, |key| rows.get(key)),
        _ => Ok(false),
    }
}

/// Ends the reservation of the invitation, if it has one.
fn release_name(rows: &mut Tx<'_, '_>, invitation: &Invitation) -> Result<(), Fault> {
    if let Some(key) = invitation.user.as_ref().map(reservation_key)
        && rows.read::<Reservation>(&key)?.is_some_and(|found| found.hash == invitation.hash)
    {
        rows.remove(key);
    }
    Ok(())
}

/// Counts one use, and closes the invitation if that was its last.
fn record_use(rows: &mut Tx<'_, '_>, invitation: Invitation, user: BareJid) -> Result<(), Fault> {
    // This row exists only once all replicas know it, so those of earlier releases never come to another result.
    if let Some(mut team) = rows.read::<InvitationTeam>(&team_key(&invitation.hash))? {
        team.uses = team.uses.saturating_add(1);
        rows.put(team_key(&invitation.hash), &team)?;
        if team.uses < team.max_uses {
            return Ok(());
        }
    }
    release_name(rows, &invitation)?;
    rows.put(invitation_key(&invitation.hash), &Invitation { used_by: Some(user), ..invitation })
}

/// Deletes an invitation. Returns whether it existed.
fn delete(rows: &mut Tx<'_, '_>, hash: &[u8]) -> Result<bool, Fault> {
    let key = invitation_key(hash);
    let Some(invitation) = rows.read::<Invitation>(&key)? else { return Ok(false) };
    release_name(rows, &invitation)?;
    if let Some(inviter) = invitation.inviter() {
        rows.remove(inviter_key(inviter, &invitation.hash));
    }
    for optional_key in
        [team_key(&invitation.hash), pinned_rooms_key(&invitation.hash), binding_key(&invitation.hash)]
    {
        if rows.get(&optional_key)?.is_some() {
            rows.remove(optional_key);
        }
    }
    rows.remove(key);
    Ok(true)
}

/// Deletes the invitation that a row of a deleted account refers to. Returns whether the row is of this kind.
pub(crate) fn end_invitation(rows: &mut Tx<'_, '_>, key: &[u8]) -> Result<bool, Fault> {
    if !BY_INVITER.has(key) {
        return Ok(false);
    }
    let hash: Option<&InvitationHash> = key.last_chunk();
    Ok(hash.map(|hash| delete(rows, hash)).transpose()?.is_some())
}

/// Changes the owner's item for `contact` as these subscription stanzas would. `None` if the roster is full. Nothing has
/// changed then, because only the first step can add an item.
fn change_roster(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    contact: &BareJid,
    steps: &[(Direction, SubscriptionKind)],
    limits: RosterLimits,
) -> Result<Option<Changed>, Refusal> {
    let mut last: Option<Changed> = None;
    for &(direction, kind) in steps {
        let change = RosterChange::Subscription(SubscriptionEvent { direction, kind, request: None });
        let step = ChangeRoster { owner: owner.clone(), contact: contact.clone(), change, limits };
        let Ok(mut changed) = step.apply(rows)? else { return Ok(None) };
        changed.outcome.push |= last.is_some_and(|last| last.outcome.push);
        last = Some(changed);
    }
    Ok(last)
}

/// Stores a new invitation, and reserves its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateInvitation {
    /// The invitation.
    pub invitation: Box<Invitation>,
    /// Maximum number of the inviter's invitations that have not expired, used or not. `None`: this one does not count.
    pub limit: Option<u32>,
}

impl Apply for CreateInvitation {
    type Outcome = InvitationOutcome;

    fn check(&self) -> Result<(), StorageError> {
        let size = self.invitation.groups.iter().map(|group| group.len() + 1).sum();
        within("list of words", size, MAX_GROUPS_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<InvitationOutcome, Refusal> {
        let CreateInvitation { invitation, limit } = self;
        let Invitation { hash, created, expires, .. } = *invitation;
        if let Some(user) = &invitation.user
            && is_taken(rows, user, &hash, created)?
        {
            return Ok(Err(InvitationRefusal::NameTaken));
        }

        if let Some(inviter) = invitation.inviter() {
            rows.need_account(inviter)?;
            if let Some(limit) = limit {
                let mut count = 0;
                for (key, value) in rows.rows(&BY_INVITER.of(inviter))? {
                    let until: Option<Timestamp> = decode(&key, &value)?;
                    count += u32::from(until.is_some_and(|until| until > created));
                }
                if count >= limit {
                    return Ok(Err(InvitationRefusal::TooMany));
                }
            }
            rows.put(inviter_key(inviter, &hash), &limit.map(|_| expires))?;
        }

        if let Some(user) = &invitation.user {
            rows.put(reservation_key(user), &Reservation { hash, expires })?;
        }
        rows.put(invitation_key(&hash), &invitation)?;
        Ok(Ok(None))
    }
}

/// As [`CreateInvitation`], with an [`InvitationTeam`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTeamInvitation {
    /// The invitation.
    pub creation: CreateInvitation,
    /// Its additional properties.
    pub team: InvitationTeam,
}

impl Apply for CreateTeamInvitation {
    type Outcome = InvitationOutcome;

    fn check(&self) -> Result<(), StorageError> {
        Apply::check(&self.creation)?;
        let size = self.team.rooms.iter().map(|room| room.as_str().len() + 1).sum();
        within("list of words", size, MAX_ROOMS_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<InvitationOutcome, Refusal> {
        let key = team_key(&self.creation.invitation.hash);
        // A retry must not reset the count.
        if rows.get(&key)?.is_some() {
            return Ok(Ok(None));
        }
        let outcome = self.creation.apply(rows)?;
        if outcome.is_ok() {
            rows.put(key, &self.team)?;
        }
        Ok(outcome)
    }
}

/// Records which rooms an invitation is for, because a later room can have the same address. Returns `false` if there is no
/// such invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinInvitationRooms {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// An id for each room of its [`InvitationTeam`], in the same order.
    pub rooms: Vec<StanzaId>,
}

impl Apply for PinInvitationRooms {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if rows.get(&invitation_key(&self.hash))?.is_none() {
            return Ok(false);
        }
        rows.put(pinned_rooms_key(&self.hash), &self.rooms)?;
        Ok(true)
    }
}

/// Counts one use of an invitation for a user who has an account. The caller then adds the contact, groups and rooms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptInvitation {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// The user.
    pub user: BareJid,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for AcceptInvitation {
    type Outcome = InvitationOutcome;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<InvitationOutcome, Refusal> {
        let Some(invitation) = find(&self.hash, |key| rows.get(key))? else {
            return Ok(Err(InvitationRefusal::Unknown));
        };
        if let Err(refusal) = invitation.check_existing_user(&self.user, self.now) {
            return Ok(Err(refusal));
        }

        rows.need_account(&self.user)?;
        record_use(rows, invitation, self.user)?;
        Ok(Ok(None))
    }
}

/// Uses an invitation to create an account. The new user and the contact of the invitation subscribe to each other, unless
/// the roster of the contact is full.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterInvitee {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// The time at which the client has presented the token. A later expiry does not count (XEP-0445 §4).
    pub presented: Timestamp,
    /// The new user.
    pub user: BareJid,
    /// The account.
    pub account: Account,
    /// The limits for rosters.
    pub limits: RosterLimits,
}

impl Apply for RegisterInvitee {
    type Outcome = InvitationOutcome;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<InvitationOutcome, Refusal> {
        let RegisterInvitee { hash, presented, user, account, limits } = self;
        let Some(invitation) = find(&hash, |key| rows.get(key))? else {
            return Ok(Err(InvitationRefusal::Unknown));
        };
        if let Err(refusal) = invitation.check_account(&user, presented) {
            return Ok(Err(refusal));
        }
        if is_taken(rows, &user, &hash, account.created)? {
            return Ok(Err(InvitationRefusal::NameTaken));
        }
        CreateAccount { user: user.clone(), account }.apply(rows)?;
        let mut changed = None;
        if let Some(contact) = &invitation.contact {
            changed = change_roster(rows, contact, &user, MUTUAL, limits)?;
            if changed.is_some() {
                change_roster(rows, &user, contact, MUTUAL, limits)?;
            }
        }
        record_use(rows, invitation, user)?;
        Ok(Ok(changed))
    }
}

/// Uses an invitation for a subscription request: the inviter approves it, and asks the invitee in return (XEP-0379 §3.5).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveInvitee {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// The receiver of the request.
    pub inviter: BareJid,
    /// The sender of the request.
    pub invitee: BareJid,
    /// The current time.
    pub now: Timestamp,
    /// The limits for rosters.
    pub limits: RosterLimits,
}

impl Apply for ApproveInvitee {
    type Outcome = InvitationOutcome;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<InvitationOutcome, Refusal> {
        let ApproveInvitee { hash, inviter, invitee, now, limits } = self;
        let Some(invitation) = find(&hash, |key| rows.get(key))? else {
            return Ok(Err(InvitationRefusal::Unknown));
        };
        if let Err(refusal) = invitation.check_subscription(&inviter, now) {
            return Ok(Err(refusal));
        }
        let item = roster_item(rows, &inviter, &invitee)?;
        if inviter == invitee || item.is_some_and(|item| item.subscription == Subscription::Both) {
            return Ok(Err(InvitationRefusal::Unsuitable));
        }
        let Some(changed) = change_roster(rows, &inviter, &invitee, APPROVE_AND_ASK, limits)? else {
            return Ok(Err(InvitationRefusal::RosterFull));
        };
        record_use(rows, invitation, invitee)?;
        Ok(Ok(Some(changed)))
    }
}

/// Deletes an invitation. Returns `false` if there is none with this hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteInvitation {
    /// The hash of the token.
    pub hash: InvitationHash,
}

impl Apply for DeleteInvitation {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        Ok(delete(rows, &self.hash)?)
    }
}

/// An invitation, even if it was used or has expired. `None` if its inviter is disabled, or its API key revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetInvitation {
    /// The hash of the token.
    pub hash: InvitationHash,
}

impl Lookup for GetInvitation {
    type Answer = Option<Box<Invitation>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Ok(find(&self.hash, |key| rows.get(key))?.map(Box::new))
    }
}

/// The [`InvitationTeam`] of each invitation, in the same order. `None` for an invitation without one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetInvitationTeams {
    /// The hashes of the tokens; at most those of one page of [`ListInvitations`].
    pub hashes: Vec<InvitationHash>,
}

impl Lookup for GetInvitationTeams {
    type Answer = Vec<Option<InvitationTeam>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        self.hashes.iter().map(|hash| rows.read(&team_key(hash))).collect()
    }
}

/// The ids that [`PinInvitationRooms`] has stored. Empty for an invitation of an earlier release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPinnedRooms {
    /// The hash of the token.
    pub hash: InvitationHash,
}

impl Lookup for GetPinnedRooms {
    type Answer = Vec<StanzaId>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let ids: Option<Vec<StanzaId>> = rows.read(&pinned_rooms_key(&self.hash))?;
        Ok(ids.unwrap_or_default())
    }
}

/// Invitations in the order of their hashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListInvitations {
    /// The first bytes of the hashes; empty for all.
    pub prefix: Vec<u8>,
    /// The last hash of the previous page.
    pub after: Option<InvitationHash>,
    /// Maximum number of invitations.
    pub limit: u64,
}

impl Lookup for ListInvitations {
    type Answer = Page<Invitation>;

    fn read(&self, rows: &Rows) -> Result<Page<Invitation>, Fault> {
        let prefix = invitation_key(&self.prefix);
        let after = self.after.map(|hash| invitation_key(&hash));
        Page::read(self.limit, INVITATIONS_PER_PAGE, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| decode(&key, &value))
        })
    }
}

impl Paginate for ListInvitations {
    type Row = Invitation;

    fn after(self, last: Option<&Invitation>, limit: u64) -> Self {
        ListInvitations { after: last.map(|last| last.hash).or(self.after), limit, ..self }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}

/// Whether an invitation has reserved the name of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsNameReserved {
    /// The user.
    pub user: BareJid,
    /// The current time.
    pub now: Timestamp,
}

impl Lookup for IsNameReserved {
    type Answer = bool;

    fn read(&self, rows: &Rows) -> Result<bool, Fault> {
        let reservation: Option<Reservation> = rows.read(&reservation_key(&self.user))?;
        reservation.map_or(Ok(false), |reservation| reservation.holds(self.now, |key| rows.get(key)))
    }
}

#[cfg(test)]
mod tests {
    use InvitationRefusal::{Expired, NameTaken, OtherName, RosterFull, TooMany, Unknown, Unsuitable, Used};

    use super::*;
    use crate::conformance::{account, jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{
        Answer, Command, DeleteAccount, GetAccount, GetRosterItem, Query, Reply, SetDisabled, Storage,
    };

    const JULIET: &str = "juliet@example.com";
    const NEW: &str = "new@example.com";
    const FULL: RosterLimits = RosterLimits { items: 0, requests: 0 };

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    /// An invitation of Juliet that is valid until 100.
    fn invitation(seed: u8) -> Invitation {
        Invitation {
            hash: [seed; 32],
            purpose: InvitationPurpose::ContactOrAccount,
            domain: jid("example.com"),
            creator: Some(jid(JULIET)),
            contact: Some(jid(JULIET)),
            user: None,
            groups: Vec::new(),
            created: at(0),
            expires: at(100),
            used_by: None,
        }
    }

    async fn create(
        storage: &Storage,
        invitation: Invitation,
        limit: Option<u32>,
    ) -> Option<InvitationRefusal> {
        storage.run(CreateInvitation { invitation: Box::new(invitation), limit }).await.unwrap().err()
    }

    fn registration(seed: u8, user: &str, presented: u64) -> RegisterInvitee {
        let user = jid(user);
        let limits = RosterLimits::default();
        RegisterInvitee { hash: [seed; 32], presented: at(presented), user, account: account(9), limits }
    }

    mod approvals {
        use super::*;
        use crate::{CreateDisabledAccount, GetAccountStatus, RegisterDisabledInvitee};

        crate::conformance::on_every_backend!(only_new_accounts_start_out_disabled);

        async fn only_new_accounts_start_out_disabled(storage: Storage) {
            crate::conformance::with_users(&storage).await;
            assert_eq!(create(&storage, invitation(1), None).await, None);
            for (user, is_new) in [(JULIET, false), ("direct@example.com", true)] {
                let change = CreateDisabledAccount(CreateAccount { user: jid(user), account: account(1) });
                assert_eq!(storage.run(change).await, Ok(is_new));
            }
            for (user, is_new) in [(JULIET, false), (NEW, true)] {
                let outcome = storage.run(RegisterDisabledInvitee(registration(1, user, 1))).await.unwrap();
                assert_eq!(outcome.is_ok(), is_new);
            }
            for (user, is_new) in [(JULIET, false), ("direct@example.com", true), (NEW, true)] {
                let status = storage.ask(GetAccountStatus { user: jid(user) }).await.unwrap().unwrap();
                assert_eq!(status.disabled.is_some(), is_new, "{user}");
            }
        }
    }

    async fn register(storage: &Storage, seed: u8, user: &str, presented: u64) -> Option<InvitationRefusal> {
        storage.run(registration(seed, user, presented)).await.unwrap().err()
    }

    fn approval(seed: u8, inviter: &str, invitee: &str) -> ApproveInvitee {
        let inviter = jid(inviter);
        let invitee = jid(invitee);
        let limits = RosterLimits::default();
        ApproveInvitee { hash: [seed; 32], inviter, invitee, now: at(1), limits }
    }

    async fn item(storage: &Storage, owner: &str, contact: &str) -> Option<(Subscription, bool)> {
        let item = storage.ask(GetRosterItem { owner: jid(owner), contact: jid(contact) }).await.unwrap();
        item.map(|item| (item.subscription, item.ask))
    }

    async fn is_reserved(storage: &Storage, now: u64) -> bool {
        storage.ask(IsNameReserved { user: jid(NEW), now: at(now) }).await.unwrap()
    }

    on_every_backend!(
        an_invitation_creates_one_account,
        a_team_invitation_creates_a_limited_number_of_accounts,
        an_existing_user_accepts_an_invitation,
        an_invitation_approves_one_request,
        a_full_roster_does_not_prevent_the_account,
        a_name_is_reserved,
        the_invitations_of_a_user_are_bounded_and_end_with_the_account,
    );

    async fn an_invitation_creates_one_account(storage: Storage) {
        with_users(&storage).await;
        assert_eq!(create(&storage, invitation(1), None).await, None);
        assert_eq!(register(&storage, 2, NEW, 1).await, Some(Unknown));
        assert_eq!(register(&storage, 1, NEW, 100).await, Some(Expired));
        assert_eq!(register(&storage, 1, "new@example.net", 1).await, Some(Unsuitable));
        assert_eq!(register(&storage, 1, "romeo@example.com", 1).await, Some(NameTaken));
        assert_eq!(register(&storage, 1, NEW, 99).await, None);
        assert_eq!(item(&storage, JULIET, NEW).await, Some((Subscription::Both, false)));
        assert_eq!(item(&storage, NEW, JULIET).await, Some((Subscription::Both, false)));
        assert_eq!(register(&storage, 1, "second@example.com", 1).await, Some(Used));
        assert_eq!(storage.ask(GetAccount { user: jid("second@example.com") }).await, Ok(None));
        create(&storage, Invitation { purpose: InvitationPurpose::Contact, ..invitation(2) }, None).await;
        assert_eq!(register(&storage, 2, "second@example.com", 1).await, Some(Unsuitable));
    }

    async fn a_team_invitation_creates_a_limited_number_of_accounts(storage: Storage) {
        with_users(&storage).await;
        let team = InvitationTeam { max_uses: 2, uses: 0, rooms: vec![jid("team@rooms.example.com")] };
        let creation = CreateInvitation { invitation: Box::new(invitation(1)), limit: None };
        let change = CreateTeamInvitation { creation, team: team.clone() };
        assert_eq!(storage.run(change.clone()).await, Ok(Ok(None)));
        assert_eq!(register(&storage, 1, NEW, 1).await, None);
        // Retries neither take a place nor free one.
        assert_eq!(register(&storage, 1, NEW, 1).await, Some(NameTaken));
        assert_eq!(storage.run(change).await, Ok(Ok(None)));
        assert_eq!(register(&storage, 1, "second@example.com", 1).await, None);
        assert_eq!(register(&storage, 1, "third@example.com", 1).await, Some(Used));
        let query = GetInvitationTeams { hashes: vec![[2; 32], [1; 32]] };
        let used_up = InvitationTeam { uses: 2, ..team };
        assert_eq!(storage.ask(query.clone()).await, Ok(vec![None, Some(used_up)]));
        storage.run(DeleteAccount { user: jid(JULIET) }).await.unwrap();
        assert_eq!(storage.ask(query).await, Ok(vec![None, None]));
    }

    async fn an_existing_user_accepts_an_invitation(storage: Storage) {
        with_users(&storage).await;
        create(&storage, invitation(1), None).await;
        create(&storage, Invitation { user: Some(jid(NEW)), ..invitation(2) }, None).await;
        for (seed, user, now, refusal) in [
            (3, "romeo@example.com", 1, Some(Unknown)),
            (2, "romeo@example.com", 1, Some(OtherName)),
            (1, "romeo@example.net", 1, Some(Unsuitable)),
            (1, "romeo@example.com", 100, Some(Expired)),
            (1, "romeo@example.com", 1, None),
            (1, "romeo@example.com", 1, Some(Used)),
        ] {
            let change = AcceptInvitation { hash: [seed; 32], user: jid(user), now: at(now) };
            assert_eq!(storage.run(change).await.unwrap().err(), refusal);
        }

        let pin = PinInvitationRooms { hash: [1; 32], rooms: vec![StanzaId::from_bytes([7; 16])] };
        assert_eq!(storage.run(pin.clone()).await, Ok(true));
        assert_eq!(storage.ask(GetPinnedRooms { hash: [1; 32] }).await, Ok(pin.rooms.clone()));
        assert_eq!(storage.run(DeleteInvitation { hash: [1; 32] }).await, Ok(true));
        assert_eq!(storage.run(pin).await, Ok(false));
        assert_eq!(storage.ask(GetPinnedRooms { hash: [1; 32] }).await, Ok(Vec::new()));
    }

    async fn an_invitation_approves_one_request(storage: Storage) {
        with_users(&storage).await;
        create(&storage, invitation(1), None).await;
        create(&storage, Invitation { purpose: InvitationPurpose::Account, ..invitation(2) }, None).await;
        for (request, refusal) in [
            (approval(1, "romeo@example.com", "a@b"), Some(Unsuitable)),
            (approval(2, JULIET, "a@b"), Some(Unsuitable)),
            (ApproveInvitee { limits: FULL, ..approval(1, JULIET, "a@b") }, Some(RosterFull)),
            (approval(1, JULIET, "a@b"), None),
            (approval(1, JULIET, "c@b"), Some(Used)),
        ] {
            assert_eq!(storage.run(request).await.unwrap().err(), refusal);
        }
        assert_eq!(item(&storage, JULIET, "a@b").await, Some((Subscription::From, true)));
        assert_eq!(item(&storage, JULIET, "c@b").await, None);
    }

    async fn a_full_roster_does_not_prevent_the_account(storage: Storage) {
        with_users(&storage).await;
        create(&storage, invitation(1), None).await;
        assert_eq!(
            storage.run(RegisterInvitee { limits: FULL, ..registration(1, NEW, 1) }).await,
            Ok(Ok(None))
        );
        assert!(storage.ask(GetAccount { user: jid(NEW) }).await.unwrap().is_some());
        assert_eq!(item(&storage, NEW, JULIET).await, None);
    }

    async fn a_name_is_reserved(storage: Storage) {
        with_users(&storage).await;
        let named = |seed| Invitation { user: Some(jid(NEW)), ..invitation(seed) };
        assert_eq!(create(&storage, named(1), None).await, None);
        assert_eq!(create(&storage, named(2), None).await, Some(NameTaken));
        assert!(is_reserved(&storage, 99).await && !is_reserved(&storage, 100).await);
        create(&storage, invitation(3), None).await;
        assert_eq!(register(&storage, 3, NEW, 1).await, Some(NameTaken));
        assert_eq!(register(&storage, 1, "other@example.com", 1).await, Some(OtherName));
        let later = Invitation { created: at(100), expires: at(200), ..named(4) };
        assert_eq!(create(&storage, later, None).await, None);
        assert_eq!(storage.run(DeleteInvitation { hash: [1; 32] }).await, Ok(true));
        assert!(is_reserved(&storage, 150).await, "the reservation is that of the later invitation");
        assert_eq!(storage.run(DeleteInvitation { hash: [4; 32] }).await, Ok(true));
        assert!(!is_reserved(&storage, 150).await);
    }

    async fn the_invitations_of_a_user_are_bounded_and_end_with_the_account(storage: Storage) {
        with_users(&storage).await;
        create(&storage, Invitation { user: Some(jid(NEW)), ..invitation(1) }, None).await;
        assert_eq!(create(&storage, invitation(2), Some(1)).await, None);
        assert_eq!(register(&storage, 2, "used@example.com", 1).await, None);
        assert_eq!(create(&storage, invitation(3), Some(1)).await, Some(TooMany));
        assert_eq!(create(&storage, Invitation { created: at(100), ..invitation(3) }, Some(1)).await, None);
        storage.run(SetDisabled { user: jid(JULIET), since: Some(at(1)) }).await.unwrap();
        assert_eq!(register(&storage, 1, NEW, 1).await, Some(Unknown));
        let all = ListInvitations { prefix: Vec::new(), after: None, limit: 9 };
        assert_eq!(storage.list(all.clone()).await.unwrap().len(), 3);
        storage.run(DeleteAccount { user: jid(JULIET) }).await.unwrap();
        assert_eq!(storage.list(all).await, Ok(Vec::new()));
        assert!(!is_reserved(&storage, 1).await);
    }

    #[test]
    fn golden_bytes() {
        let hex = |text: &str| -> &'static str {
            let invitation = "HASH020164 01036a4064 01036a4064 00 010167 00 64 00";
            let keys = "fb0010010101020103";
            let text = text.replace("INVITATION", invitation).replace("KEYS", keys);
            text.replace("HASH", &"01".repeat(32)).replace(' ', "").leak()
        };
        let hash = [1; 32];
        let user = || jid("j@d");
        let limits = RosterLimits { items: 9, requests: 8 };
        let domain = jid("d");
        let groups = vec!["g".to_owned()];
        let invitation = Box::new(Invitation {
            domain,
            creator: Some(user()),
            contact: Some(user()),
            groups,
            ..invitation(1)
        });
        let keys = || althing_proto::sasl::ScramKeys {
            iterations: 4096,
            salt: vec![1],
            stored_key: vec![2],
            server_key: vec![3],
        };
        let credentials = althing_proto::sasl::Credentials { sha1: keys(), sha256: keys(), sha512: keys() };
        let account = Account { credentials, created: at(5) };
        let creation = CreateAccount { user: user(), account: account.clone() };
        let invitee =
            RegisterInvitee { hash, presented: at(4), user: user(), account: account.clone(), limits };
        let commands: [(&str, Command); 6] = [
            (hex("0398 036a4064 KEYS KEYS KEYS 05"), crate::CreateDisabledAccount(creation).into()),
            (
                hex("0399 HASH 04 036a4064 KEYS KEYS KEYS 05 0908"),
                crate::RegisterDisabledInvitee(invitee).into(),
            ),
            (
                hex("0136 INVITATION 0107"),
                CreateInvitation { invitation: invitation.clone(), limit: Some(7) }.into(),
            ),
            (
                hex("0137 HASH 04 036a4064 KEYS KEYS KEYS 05 0908"),
                RegisterInvitee { hash, presented: at(4), user: user(), account, limits }.into(),
            ),
            (
                hex("0138 HASH 036a4064 036a4064 04 0908"),
                ApproveInvitee { hash, inviter: user(), invitee: user(), now: at(4), limits }.into(),
            ),
            (hex("0139 HASH"), DeleteInvitation { hash }.into()),
        ];
        assert_golden!(Command, commands);
        let team = InvitationTeam { max_uses: 3, uses: 1, rooms: vec![user()] };
        let creation = CreateInvitation { invitation: invitation.clone(), limit: None };
        let with_team = Command::from(CreateTeamInvitation { creation, team });
        assert_golden!(Command, [(hex("05a0 INVITATION 00 0301 01036a4064"), with_team)]);
        assert_golden!(Query, [(hex("05a0 01HASH"), Query::from(GetInvitationTeams { hashes: vec![hash] }))]);
        let acceptance = Command::from(AcceptInvitation { hash, user: user(), now: at(4) });
        assert_golden!(Command, [(hex("0618 HASH 036a4064 04"), acceptance)]);
        let pin = Command::from(PinInvitationRooms { hash, rooms: Vec::new() });
        assert_golden!(Command, [(hex("0619 HASH 00"), pin)]);
        assert_golden!(Query, [(hex("0618 HASH"), Query::from(GetPinnedRooms { hash }))]);
        let binding =
            Command::from(BindInvitation { hash, key: Some(7), room_removals: vec![None, Some(at(4))] });
        assert_golden!(Command, [(hex("061a HASH 0107 02 00 0104"), binding)]);
        assert_golden!(Query, [(hex("061a HASH"), Query::from(GetInvitationStanding { hash }))]);
        let queries: [(&str, Query); 3] = [
            (hex("0136 HASH"), GetInvitation { hash }.into()),
            (
                hex("0137 0102 01HASH 03"),
                ListInvitations { prefix: vec![2], after: Some(hash), limit: 3 }.into(),
            ),
            (hex("0138 036a4064 04"), IsNameReserved { user: user(), now: at(4) }.into()),
        ];
        assert_golden!(Query, queries);
        assert_golden!(Answer, [(hex("0136 01 INVITATION"), Answer::GetInvitation(Some(invitation)))]);
        let replies = [
            ("01360000", Reply::Invitation(Ok(Box::new(None)))),
            ("01360107", Reply::Invitation(Err(RosterFull))),
        ];
        assert_golden!(Reply, replies);
    }
}
