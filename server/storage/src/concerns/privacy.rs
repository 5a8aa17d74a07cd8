//! Privacy lists (XEP-0016). The block list (XEP-0191) is part of the default list.

use std::collections::HashSet;
use std::ops::Bound::Excluded;

use althing_cluster::wire;
use althing_proto::jid::Jid;
use althing_proto::privacy::{
    BlockDelta, Connected, Entry, Item, Kinds, List, ListHead, Lists, PrivacyChange, PrivacyChanged,
    PrivacyError, SessionKey, keys_of,
};
use althing_proto::roster::RosterItem;

use super::groups::roster_item;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent, user};

/// `b` user: the [`PrivacyHead`]. `b` user number (u32) `i`: the [`Item`]s of a list. `b` user number (u32) `e`
/// address: an [`Entry`] of a list.
pub(super) const PRIVACY: Keyspace =
    Keyspace::of_users(b'b', RowContent::Data).restored(restored).with_sessions();
pub(crate) const ROWS: &[Keyspace] = &[PRIVACY];

fn list_key(user: &BareJid, list: u32, part: u8) -> Vec<u8> {
    let mut key = PRIVACY.of(user);
    key.extend_from_slice(&list.to_be_bytes());
    key.push(part);
    key
}

fn items_key(user: &BareJid, list: u32) -> Vec<u8> {
    list_key(user, list, b'i')
}

/// The prefix of the keys of all entries of a list.
fn entries_key(user: &BareJid, list: u32) -> Vec<u8> {
    list_key(user, list, b'e')
}

fn entry_key(user: &BareJid, list: u32, jid: &Jid) -> Vec<u8> {
    let mut key = entries_key(user, list);
    key.extend_from_slice(jid.stored().as_bytes());
    key
}

/// Removes the active lists of sessions, because none of these sessions exists after a restore.
fn restored(key: &[u8], value: &[u8], _: u64) -> Result<Option<Vec<u8>>, Fault> {
    if user(key).is_none() {
        return Ok(Some(value.to_vec()));
    }
    let head: PrivacyHead = decode(key, value)?;
    wire::encode(&PrivacyHead { active: Vec::new(), ..head })
        .map(Some)
        .map_err(|error| Fault::row(key, &error))
}

/// Selects the privacy list to read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhichList {
    /// No list, only the overview of all lists.
    None,
    /// The default list.
    Default,
    /// The list with this number, or the default list if it no longer exists.
    Applied(u32),
    /// The list with this name.
    Named(String),
}

/// The capacity of a user's privacy lists. It is checked when something is added. A smaller limit removes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivacyLimits {
    /// Maximum number of addresses that are blocked completely by one list; beyond it [`PrivacyError::TooManyEntries`].
    pub entries: u32,
    /// Maximum size of these addresses, in bytes.
    pub entry_bytes: u32,
    /// Maximum number of lists; beyond it [`PrivacyError::TooManyLists`]. Blocking an address may create one
    /// more.
    pub lists: u32,
    /// Maximum number of other rules in one list; beyond it [`PrivacyError::TooManyItems`].
    pub items: u32,
}

/// The effect of the default list on one address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPolicy {
    /// The roster item for the address, listed or not. It is read together with the list, because rules may refer to
    /// it.
    pub item: Option<RosterItem>,
    /// The kinds of stanzas from or to the address that are blocked.
    pub denied: Kinds,
}

/// Changes privacy lists. The changes of a user are applied one after the other, each completely or not at all. The
/// inner error is the reason why the change is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePrivacy {
    /// The owner of the lists.
    pub owner: BareJid,
    /// The change; at most [`PrivacyChange::MAX_BYTES`].
    pub change: PrivacyChange,
    /// The limits that are configured on the node that sends the command. They are part of the command, so all replicas
    /// come to the same result.
    pub limits: PrivacyLimits,
}

impl Apply for ChangePrivacy {
    type Outcome = Result<PrivacyChanged, PrivacyError>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("value", self.change.size(), PrivacyChange::MAX_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        let ChangePrivacy { owner, change, limits } = self;
        rows.need_account(&owner)?;
        let head: &mut PrivacyHead = &mut rows.read(&PRIVACY.of(&owner))?.unwrap_or_default();
        let decision = match change {
            PrivacyChange::Block(jids) => block(rows, &owner, head, jids, limits)?,
            PrivacyChange::Unblock(jids) => unblock(rows, &owner, head, jids)?,
            PrivacyChange::SetList { name, rules } => set_list(rows, &owner, head, name, rules, limits)?,
            PrivacyChange::RemoveList { name, sessions } => {
                remove_list(rows, &owner, head, &name, &sessions)?
            }
            PrivacyChange::SetDefault { name, sessions } => set_default(head, name.as_deref(), &sessions),
            PrivacyChange::SetActive { name, sessions } => set_active(head, name.as_deref(), &sessions),
        };
        if decision.as_ref().is_ok_and(|done| done.changed || done.reload) {
            rows.put(PRIVACY.of(&owner), head)?;
        }
        Ok(decision)
    }
}

/// Whether the default list of `user` blocks messages from `peer`.
pub(crate) fn denies_messages(rows: &Tx<'_, '_>, user: &BareJid, peer: &Jid) -> Result<bool, Fault> {
    // Most users have no list. This costs only one lookup.
    if !rows.has(&PRIVACY.key(user))? {
        return Ok(false);
    }
    let item = roster_item(rows, user, &peer.to_bare())?;
    Ok(policy_for(rows, user, peer, item)?.denied.meets(Kinds::MESSAGE))
}

/// The overview of a user's privacy lists, with the content of one list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadPrivacy {
    /// The owner of the lists.
    pub owner: BareJid,
    /// The list whose content is wanted.
    pub which: WhichList,
}

impl Lookup for LoadPrivacy {
    type Answer = Lists;

    fn read(&self, rows: &Rows) -> Result<Lists, Fault> {
        rows.between_batches(|source| load(source, &self.owner, &self.which))
    }
}

/// A page of a user's block list, sorted by the [stored form](Jid::stored) of the addresses. Reads only the entries of this page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListBlocked {
    /// The owner of the list.
    pub owner: BareJid,
    /// The stored form of the last address of the previous page; empty for the first page.
    pub after: String,
    /// Maximum number of addresses.
    pub limit: u32,
}

impl ListBlocked {
    /// Cuts the page out of the default list.
    pub fn page_of(&self, list: &List) -> Vec<Jid> {
        let mut page: Vec<&Jid> = list.blocked().filter(|jid| *jid.stored() > *self.after).collect();
        page.sort_by_cached_key(|jid| jid.stored().into_owned());
        page.dedup();
        page.into_iter().take(self.limit as usize).cloned().collect()
    }
}

impl Lookup for ListBlocked {
    type Answer = Vec<Jid>;

    fn read(&self, rows: &Rows) -> Result<Vec<Jid>, Fault> {
        rows.between_batches(|tree| {
            let head = tree.read::<PrivacyHead>(&PRIVACY.of(&self.owner))?;
            let Some(number) = head.and_then(|head| head.default) else { return Ok(Vec::new()) };

            let prefix = entries_key(&self.owner, number);
            let start = Excluded([prefix.as_slice(), self.after.as_bytes()].concat());
            let limit = self.limit as usize;
            let mut entries = Vec::new();
            for row in tree.rest_of_prefix(&prefix, start).expecting(limit).take(limit) {
                let (key, value) = row?;
                entries.push(decode(&key, &value)?);
            }

            // Other rules can block addresses too. They share one row.
            let items = read_items(tree, &self.owner, number)?;
            Ok(self.page_of(&List { number, entries, items }))
        })
    }
}

/// The effect of a user's default list on one address, for stanzas that no session of the user handles. Reads only a
/// few rows, even of long lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckPeer {
    /// The owner of the lists.
    pub owner: BareJid,
    /// The address.
    pub peer: Jid,
}

impl Lookup for CheckPeer {
    type Answer = PeerPolicy;

    fn read(&self, rows: &Rows) -> Result<PeerPolicy, Fault> {
        rows.between_batches(|source| {
            let item = roster_item(source, &self.owner, &self.peer.to_bare())?;
            policy_for(source, &self.owner, &self.peer, item)
        })
    }
}

/// The result of a change. No row is written for a change that is not allowed.
type Decision = Result<PrivacyChanged, PrivacyError>;

fn read_items(rows: &impl ReadRows, owner: &BareJid, list: u32) -> Result<Vec<Item>, Fault> {
    Ok(rows.read(&items_key(owner, list))?.unwrap_or_default())
}

fn read_entries(rows: &impl ReadRows, owner: &BareJid, list: u32) -> Result<Vec<Entry>, Fault> {
    rows.rows(&entries_key(owner, list))?.iter().map(|(key, value)| decode(key, value)).collect()
}

fn write_items(rows: &mut Tx<'_, '_>, owner: &BareJid, list: u32, items: &[Item]) -> Result<(), Fault> {
    let key = items_key(owner, list);
    if items.is_empty() { rows.take(key).map(drop) } else { rows.put(key, &items) }
}

/// Replaces the rules of the default list, apart from its blocked addresses. The list is created if there is none.
pub(super) fn replace_default_rules(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    items: &[Item],
) -> Result<(), Fault> {
    let mut head: PrivacyHead = rows.read(&PRIVACY.of(owner))?.unwrap_or_default();
    let number = head.default_or_new();
    head.changed(number, None, BlockDelta::None, true);
    write_items(rows, owner, number, items)?;
    rows.put(PRIVACY.of(owner), &head)
}

/// Replaces all rules of a list.
fn write_list(rows: &mut Tx<'_, '_>, owner: &BareJid, list: &List) -> Result<(), Fault> {
    rows.keys(&entries_key(owner, list.number), usize::MAX)?.into_iter().for_each(|key| rows.remove(key));
    list.entries.iter().try_for_each(|entry| rows.put(entry_key(owner, list.number, &entry.jid), entry))?;
    write_items(rows, owner, list.number, &list.items)
}

/// The name of the list that the first block creates, unless another list has it.
const BLOCK_LIST: &str = "blocked";

/// Maximum number of sessions for which an active list is stored. An account has fewer sessions, and the entries of
/// ended sessions are removed when a list is removed or selected.
const MAX_ACTIVE: usize = 1_000;

/// The data of a user's lists besides their rules.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct PrivacyHead {
    version: u64,
    default: Option<u32>,
    /// The number of the list that was created last.
    last: u32,
    heads: Vec<ListHead>,
    /// The active lists: for these sessions they replace the default list.
    active: Vec<(SessionKey, u32)>,
}

/// The overview of a user's lists.
pub(crate) fn overview(rows: &impl ReadRows, owner: &BareJid) -> Result<Lists, Fault> {
    load(rows, owner, &WhichList::None)
}

/// The sessions of a user that have an active list.
pub(crate) fn active_sessions(rows: &impl ReadRows, owner: &BareJid) -> Result<Vec<SessionKey>, Fault> {
    let head: PrivacyHead = rows.read(&PRIVACY.of(owner))?.unwrap_or_default();
    Ok(head.active.into_iter().map(|(session, _)| session).collect())
}

/// The overview of a user's lists, with the content of the selected one.
fn load(rows: &impl ReadRows, owner: &BareJid, which: &WhichList) -> Result<Lists, Fault> {
    let Some(head) = rows.read::<PrivacyHead>(&PRIVACY.of(owner))? else { return Ok(Lists::default()) };
    let wanted = match which {
        WhichList::None => None,
        WhichList::Default => head.default,
        WhichList::Applied(number) => head.numbered(*number).map(|head| head.number).or(head.default),
        WhichList::Named(name) => head.named(name).map(|head| head.number),
    };
    let list = wanted
        .map(|number| {
            Ok::<_, Fault>(List {
                number,
                entries: read_entries(rows, owner, number)?,
                items: read_items(rows, owner, number)?,
            })
        })
        .transpose()?;
    Ok(Lists { version: head.version, default: head.default, heads: head.heads, list })
}

/// The effect of the default list on `peer`, whose roster item is `item`.
fn policy_for(
    rows: &impl ReadRows,
    owner: &BareJid,
    peer: &Jid,
    item: Option<RosterItem>,
) -> Result<PeerPolicy, Fault> {
    let head = rows.read::<PrivacyHead>(&PRIVACY.of(owner))?;
    let Some(list) = head.as_ref().and_then(|head| head.numbered(head.default?)) else {
        return Ok(PeerPolicy { item, denied: Kinds::NONE });
    };

    if list.entries > 0 {
        for key in keys_of(peer) {
            if rows.get(&entry_key(owner, list.number, &key))?.is_some() {
                return Ok(PeerPolicy { item, denied: Kinds::ALL });
            }
        }
    }

    let subscription = item.as_ref().map(|item| item.subscription).unwrap_or_default();
    let groups = item.as_ref().map(|item| item.groups.as_slice()).unwrap_or_default();
    let mut open = Kinds::ALL;
    let mut denied = Kinds::NONE;
    for rule in read_items(rows, owner, list.number)? {
        let decided = Kinds::EACH.into_iter().filter(|kind| rule.kinds.meets(*kind) && open.meets(*kind));
        let decided = decided.fold(Kinds::NONE, Kinds::or);
        if decided.is_empty() || !rule.is_about(peer, subscription, groups) {
            continue;
        }
        open = open.without(decided);
        if !rule.allow {
            denied = denied.or(decided);
        }
    }
    Ok(PeerPolicy { item, denied })
}

fn block(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    head: &mut PrivacyHead,
    jids: Vec<Jid>,
    limits: PrivacyLimits,
) -> Result<Decision, Fault> {
    let number = head.default_or_new();

    let mut added = Vec::new();
    let mut met = HashSet::new();
    for jid in jids {
        if met.insert(jid.clone()) && rows.get(&entry_key(owner, number, &jid))?.is_none() {
            added.push(jid);
        }
    }
    if added.is_empty() {
        return Ok(Ok(head.unchanged()));
    }
    let (entries, bytes) = size(&added);
    if let Some(list) = head.list(number) {
        list.entries = list.entries.saturating_add(entries);
        list.bytes = list.bytes.saturating_add(bytes);
        if list.entries > limits.entries || list.bytes > limits.entry_bytes {
            return Ok(Err(PrivacyError::TooManyEntries));
        }
    }
    for jid in &added {
        rows.put(entry_key(owner, number, jid), &Entry { jid: jid.clone(), order: None })?;
    }
    Ok(Ok(head.changed(number, None, BlockDelta::Blocked(added), false)))
}

fn unblock(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    head: &mut PrivacyHead,
    jids: Vec<Jid>,
) -> Result<Decision, Fault> {
    let Some(number) = head.default else { return Ok(Ok(head.unchanged())) };
    let all = jids.is_empty();
    let wanted: HashSet<Jid> = jids.into_iter().collect();
    let mut gone = Vec::new();
    if all {
        gone.extend(read_entries(rows, owner, number)?.into_iter().map(|entry| entry.jid));
    } else {
        for jid in &wanted {
            if rows.get(&entry_key(owner, number, jid))?.is_some() {
                gone.push(jid.clone());
            }
        }
        // Sorted, because the order of a `HashSet` differs between replicas.
        gone.sort();
    }

    let before = read_items(rows, owner, number)?;
    let is_unblocked = |item: &Item| item.blocked().is_some_and(|jid| all || wanted.contains(jid));
    let (removed_items, items): (Vec<Item>, Vec<Item>) = before.into_iter().partition(is_unblocked);
    if gone.is_empty() && removed_items.is_empty() {
        return Ok(Ok(head.unchanged()));
    }

    let (entries, bytes) = size(&gone);
    if let Some(list) = head.list(number) {
        list.entries = list.entries.saturating_sub(entries);
        list.bytes = list.bytes.saturating_sub(bytes);
    }
    let mut named: Vec<Jid> = gone.clone();
    named.extend(removed_items.iter().filter_map(|item| item.blocked().cloned()));
    named.sort();
    named.dedup();

    gone.iter().for_each(|jid| rows.remove(entry_key(owner, number, jid)));
    let reload = !removed_items.is_empty();
    if reload {
        write_items(rows, owner, number, &items)?;
    }

    let delta = BlockDelta::Unblocked(if all { Vec::new() } else { named });
    Ok(Ok(head.changed(number, None, delta, reload)))
}

fn set_list(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    head: &mut PrivacyHead,
    name: String,
    rules: Vec<Item>,
    limits: PrivacyLimits,
) -> Result<Decision, Fault> {
    let number = match head.named(&name) {
        Some(list) => list.number,
        None if head.heads.len() >= usize::try_from(limits.lists).unwrap_or(usize::MAX) => {
            return Ok(Err(PrivacyError::TooManyLists));
        }
        None => head.new_list(name.clone()),
    };
    let list = List::divided(number, rules);
    if list.items.len() > usize::try_from(limits.items).unwrap_or(usize::MAX) {
        return Ok(Err(PrivacyError::TooManyItems));
    }
    let jids: Vec<Jid> = list.entries.iter().map(|entry| entry.jid.clone()).collect();
    let (entries, bytes) = size(&jids);
    if entries > limits.entries || bytes > limits.entry_bytes {
        return Ok(Err(PrivacyError::TooManyEntries));
    }

    if let Some(list) = head.list(number) {
        (list.entries, list.bytes) = (entries, bytes);
    }
    write_list(rows, owner, &list)?;
    Ok(Ok(head.changed(number, Some(name), BlockDelta::None, true)))
}

fn remove_list(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    head: &mut PrivacyHead,
    name: &str,
    sessions: &Connected,
) -> Result<Decision, Fault> {
    let Some(number) = head.named(name).map(|list| list.number) else {
        return Ok(Err(PrivacyError::UnknownList));
    };
    if head.others_use(number, sessions) {
        return Ok(Err(PrivacyError::InUse));
    }
    head.forget_ended(sessions);
    head.active.retain(|(_, list)| *list != number);
    head.heads.retain(|list| list.number != number);
    head.default = head.default.filter(|default| *default != number);
    write_list(rows, owner, &List { number, entries: Vec::new(), items: Vec::new() })?;
    Ok(Ok(head.changed(number, Some(name.to_owned()), BlockDelta::None, true)))
}

fn set_default(head: &mut PrivacyHead, name: Option<&str>, sessions: &Connected) -> Decision {
    let wanted = head.numbered_or_none(name)?;
    if wanted == head.default {
        return Ok(head.unchanged());
    }
    if head.default.is_some_and(|default| head.others_use(default, sessions)) {
        return Err(PrivacyError::InUse);
    }
    head.forget_ended(sessions);
    head.default = wanted;
    Ok(head.changed(wanted.unwrap_or(0), None, BlockDelta::None, true))
}

/// Selecting an active list changes no list and no other session, so the version stays the same.
fn set_active(head: &mut PrivacyHead, name: Option<&str>, sessions: &Connected) -> Decision {
    let wanted = head.numbered_or_none(name)?;
    head.forget_ended(sessions);
    head.active.retain(|(session, _)| *session != sessions.own);
    head.active.extend(wanted.map(|number| (sessions.own, number)));
    let excess = head.active.len().saturating_sub(MAX_ACTIVE);
    head.active.drain(..excess);
    Ok(PrivacyChanged { list: wanted.unwrap_or(0), reload: true, ..head.unchanged() })
}

/// The number of addresses, and their size in bytes.
fn size(jids: &[Jid]) -> (u32, u32) {
    let bytes: usize = jids.iter().map(|jid| jid.as_str().len()).sum();
    (u32::try_from(jids.len()).unwrap_or(u32::MAX), u32::try_from(bytes).unwrap_or(u32::MAX))
}

impl PrivacyHead {
    fn named(&self, name: &str) -> Option<&ListHead> {
        self.heads.iter().find(|list| list.name == name)
    }

    fn numbered(&self, number: u32) -> Option<&ListHead> {
        self.heads.iter().find(|list| list.number == number)
    }

    fn numbered_or_none(&self, name: Option<&str>) -> Result<Option<u32>, PrivacyError> {
        match name.map(|name| self.named(name)) {
            None => Ok(None),
            Some(Some(list)) => Ok(Some(list.number)),
            Some(None) => Err(PrivacyError::UnknownList),
        }
    }

    fn list(&mut self, number: u32) -> Option<&mut ListHead> {
        self.heads.iter_mut().find(|list| list.number == number)
    }

    fn new_list(&mut self, name: String) -> u32 {
        self.last += 1;
        self.heads.push(ListHead { number: self.last, name, changed: 0, entries: 0, bytes: 0 });
        self.last
    }

    /// The default list. It is created if there is none (XEP-0191 §5: a "virtual list").
    fn default_or_new(&mut self) -> u32 {
        if let Some(number) = self.default {
            return number;
        }
        let names = std::iter::once(BLOCK_LIST.to_owned())
            .chain((2..).map(|number: u32| format!("{BLOCK_LIST}-{number}")));
        let free = names.into_iter().find(|name| self.named(name).is_none());
        let number = self.new_list(free.unwrap_or_default());
        self.default = Some(number);
        number
    }

    /// Whether the list applies to a session other than the requesting one (XEP-0016 §2.2 rule 11).
    fn others_use(&self, number: u32, sessions: &Connected) -> bool {
        let applied = |session: &SessionKey| {
            let own = self.active.iter().find(|(of, _)| of == session).map(|(_, list)| *list);
            own.or(self.default)
        };
        sessions.others.iter().any(|session| applied(session) == Some(number))
    }

    /// Removes the active lists of ended sessions. An entry of a session that is too new for the requesting node to
    /// know stays.
    fn forget_ended(&mut self, sessions: &Connected) {
        let Connected { own, others, latest } = sessions;
        self.active.retain(|(session, _)| {
            let later = session.start == own.start && session.bind > *latest;
            session == own || others.contains(session) || later
        });
    }

    fn unchanged(&self) -> PrivacyChanged {
        PrivacyChanged {
            version: self.version,
            changed: false,
            list: 0,
            default: self.default,
            edited: None,
            blocks: BlockDelta::None,
            reload: false,
        }
    }

    fn changed(
        &mut self,
        number: u32,
        edited: Option<String>,
        blocks: BlockDelta,
        reload: bool,
    ) -> PrivacyChanged {
        self.version += 1;
        let version = self.version;
        let default = self.default;
        if let Some(list) = self.list(number) {
            list.changed = version;
        }
        PrivacyChanged { version, changed: true, list: number, default, edited, blocks, reload }
    }
}
