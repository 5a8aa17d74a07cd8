//! Archive queries and preferences (XEP-0313, XEP-0441).
//!
//! There is no index by a contact's resource. A query for one resource scans up to 5,000 messages with that contact per page,
//! even if none match.
//!
//! A retraction waits for the sender's earlier messages to be stored, and replaces the message in all archives before the
//! retraction is delivered. The `id` index finds the original. Corrections have no index, so the server scans the conversation
//! around it.

use std::collections::BTreeSet;

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::inbox::InboxRow;
use super::messages::{
    ARCHIVE_PREFERENCES, ARCHIVES, InboxDelivery, MAILBOXES, MAX_PAGE, MAX_PREFERENCE_BYTES, MAX_PREFERENCES,
    MailboxTotals, MessageName, MessageOwner, PageFill, PreferencesSummary, change_totals, contact_index_key,
    name_index_key, number_of, text_of,
};
use crate::concern::prelude::*;
use crate::concern::{Tree, within};
use crate::keyspace::{Keyspace, number_in};

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Imported messages have the numbers from this one on, which sessions never ask for. In an archive they come before all others.
/// Within each of the two parts, the times never decrease.
pub(crate) const FIRST_IMPORTED: u64 = 1 << 63;

/// A query for messages of an archive. A message must match all given conditions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ArchiveQuery {
    /// The other party. An address with a resource matches only itself, one without matches all its resources.
    pub with: Option<Jid>,
    /// The earliest time.
    pub start: Option<Timestamp>,
    /// The latest time.
    pub end: Option<Timestamp>,
    /// Only messages after each of these.
    pub after: Vec<StanzaId>,
    /// Only messages before each of these.
    pub before: Vec<StanzaId>,
    /// Only messages with these ids; if empty, all.
    pub ids: Vec<StanzaId>,
    /// Maximum number of messages of the page; at most [`MAX_PAGE`]. 0: only the number of matching messages is
    /// returned.
    pub limit: u32,
    /// Whether the page has the last matching messages, not the first.
    pub backwards: bool,
    /// Only messages that the owner sent under this name; at most the last [`MAX_PAGE`] of them.
    pub name: Option<MessageName>,
}

/// A message of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedMessage {
    /// Its id.
    pub id: StanzaId,
    /// The time at which it was archived; never earlier than that of the previous message.
    pub stamp: Timestamp,
    /// The stanza; a tombstone if it was retracted.
    pub xml: Bytes,
    /// Whether it was retracted.
    pub retracted: bool,
}

/// A page of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ArchivePage {
    /// The messages, oldest first, also if [`ArchiveQuery::backwards`] is set.
    pub messages: Vec<ArchivedMessage>,
    /// Whether the page reaches the end of the matching messages, or their beginning if [`ArchiveQuery::backwards`] is set.
    pub complete: bool,
    /// The number of matching messages, if it is known. For a page with messages, this is the size of the archive, and
    /// only known if the query has no conditions except `after` and `before`. With a [`limit`](ArchiveQuery::limit) of
    /// 0 the messages are counted, unless that takes longer than reading a page.
    pub count: Option<u64>,
    /// The last message that was examined, if the page ended early because too many messages did not match. The next
    /// page continues from there. The message itself need not match.
    pub looked: Option<StanzaId>,
}

/// The query names a message that is not in the archive (XEP-0313: `item-not-found`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownStanzaId(pub StanzaId);

/// First and last message of an archive (XEP-0313 §4.2), each with its id and time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveEnds {
    /// The oldest message.
    pub first: (StanzaId, Timestamp),
    /// The newest message.
    pub last: (StanzaId, Timestamp),
}

/// Which messages are archived if the address is on no list (XEP-0441).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveDefault {
    /// All messages.
    Always,
    /// No messages.
    Never,
    /// Messages from and to contacts in the roster.
    Roster,
}

/// The archive preferences of an account (XEP-0441).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivePreferences {
    /// Applies to addresses that are on no list.
    pub default: ArchiveDefault,
    /// Addresses whose messages are always archived. One without a resource stands for all its resources. An entry with
    /// a resource takes precedence over one without. An address on both lists is always archived.
    pub always: Vec<Jid>,
    /// Addresses whose messages are never archived.
    pub never: Vec<Jid>,
}

/// Refuses a query with too many ids.
pub(crate) fn check_query(query: &ArchiveQuery) -> Result<(), StorageError> {
    within("list of ids", query.ids.len() + query.after.len() + query.before.len(), MAX_PAGE)
}

impl ArchivePreferences {
    /// The preference for messages with `peer`. [`ArchiveDefault::Roster`]: the roster decides.
    pub fn of(&self, peer: &Jid) -> ArchiveDefault {
        let bare: Jid = peer.to_bare().into();
        for jid in [peer, &bare] {
            if self.always.contains(jid) {
                return ArchiveDefault::Always;
            }
            if self.never.contains(jid) {
                return ArchiveDefault::Never;
            }
        }
        self.default
    }

    /// A summary of the preferences.
    pub(crate) fn summary(&self) -> PreferencesSummary {
        match self.always.is_empty() && self.never.is_empty() {
            true => PreferencesSummary::Plain(self.default),
            false => PreferencesSummary::Lists,
        }
    }
}

impl ArchiveQuery {
    /// Whether the size of the archive is the number of matching messages. For a page this is so if the query has no
    /// conditions except `after` and `before`; for a count, if it has none.
    pub(crate) fn is_counted_already(&self) -> bool {
        (self.limit > 0 || (self.after.is_empty() && self.before.is_empty()))
            && self.with.is_none()
            && self.start.is_none()
            && self.end.is_none()
            && self.ids.is_empty()
            && self.name.is_none()
    }
}

/// An archived message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveRow {
    pub(crate) id: StanzaId,
    pub(crate) stamp: Timestamp,
    pub(crate) with: Jid,
    pub(crate) outgoing: bool,
    pub(crate) size: u32,
    /// The name by which the owner finds the message, if the owner sent it and the client chose an `id`.
    pub(crate) name: Option<MessageName>,
}

impl ArchiveRow {
    /// Whether `with` is the other party.
    pub(crate) fn is_with(&self, with: &Jid) -> bool {
        if with.resource().is_some() { self.with == *with } else { self.with.to_bare() == with.to_bare() }
    }

    /// The row for the inbox of `owner`, for a message that is only in the archive so far.
    pub(crate) fn waits(&self, owner: &BareJid, inbox: &InboxDelivery, head: &MailboxTotals) -> InboxRow {
        let peer = self.with.clone();
        let outgoing = self.outgoing;
        let of = MessageOwner { owner: owner.clone(), peer, outgoing, archive: None, inbox: None };
        InboxRow::new(self.id, self.stamp, self.size, &of, inbox, head)
    }

    /// Whether `sender` sent the message, which is in the archive of `owner`.
    pub(crate) fn is_of(&self, owner: &BareJid, sender: &BareJid) -> bool {
        if self.outgoing { owner == sender } else { self.with.to_bare() == *sender }
    }
}

/// The message `id` in the archive of `user`, with its number.
pub(crate) fn find_archived(
    rows: &impl ReadRows,
    user: &BareJid,
    id: StanzaId,
) -> Result<Option<(u64, ArchiveRow)>, Fault> {
    let Some(seq) = number_of(rows, user, id)? else { return Ok(None) };
    let row: Option<ArchiveRow> = rows.read(&ARCHIVES.numbered(user, seq))?;
    Ok(row.filter(|row| row.id == id).map(|row| (seq, row)))
}

/// Sets the archive preferences of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetArchivePreferences {
    /// The user.
    pub user: BareJid,
    /// The preferences.
    pub preferences: ArchivePreferences,
}

impl Apply for SetArchivePreferences {
    type Outcome = ();

    fn check(&self) -> Result<(), StorageError> {
        let lists = || self.preferences.always.iter().chain(&self.preferences.never);
        within("list of preferences", lists().count(), MAX_PREFERENCES)?;
        within("list of preferences", lists().map(|jid| jid.as_str().len()).sum(), MAX_PREFERENCE_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        rows.put(ARCHIVE_PREFERENCES.of(&self.user), &self.preferences)?;
        change_totals(rows, self.user, |head| head.preferences = self.preferences.summary())
    }
}

/// The archive preferences of a user, if there are any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetArchivePreferences {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetArchivePreferences {
    type Answer = Option<ArchivePreferences>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&ARCHIVE_PREFERENCES.of(&self.user))
    }
}

/// First and last message of an archive; `None` if it is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetArchiveEnds {
    /// The owner of the archive.
    pub user: BareJid,
}

impl Lookup for GetArchiveEnds {
    type Answer = Option<ArchiveEnds>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|tree| {
            let key = |number| ARCHIVES.numbered(&self.user, number);
            let mut rows = tree
                .range(key(FIRST_IMPORTED)..=key(u64::MAX))
                .chain(tree.range(key(0)..key(FIRST_IMPORTED)));
            let Some(first) = rows.next().transpose()? else { return Ok(None) };
            let last = rows.next_back().transpose()?.unwrap_or_else(|| first.clone());
            let first: ArchiveRow = decode(&first.0, &first.1)?;
            let last: ArchiveRow = decode(&last.0, &last.1)?;
            Ok(Some(ArchiveEnds { first: (first.id, first.stamp), last: (last.id, last.stamp) }))
        })
    }
}

/// A page of an archive. It reads only the rows of the page, except that a search by time reads about 20 more, and a
/// search for one resource several thousand. A page ends early at [`MAX_PAGE_BYTES`](crate::MAX_PAGE_BYTES),
/// and when too many messages were examined ([`ArchivePage::looked`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadArchive {
    /// The owner of the archive.
    pub user: BareJid,
    /// The conditions.
    pub query: ArchiveQuery,
}

impl Lookup for ReadArchive {
    type Answer = Result<ArchivePage, UnknownStanzaId>;

    fn check(&self) -> Result<(), StorageError> {
        check_query(&self.query)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let ReadArchive { user, query } = self;
        let planned = rows.between_batches(|tree| plan(tree, user, query))?;
        let (mut plans, mut matching) = match planned {
            Ok(Planned { parts, count }) => (parts, count),
            Err(unknown) => return Ok(Err(unknown)),
        };
        if query.limit == 0 && matching.is_none() {
            matching = plans
                .iter()
                .map(|plan| count(rows, user, query, plan))
                .sum::<Result<Option<u64>, Fault>>()?;
        }

        if query.backwards {
            plans.reverse();
        }
        let mut filling = Filling::default();
        let mut steps = 0;
        for plan in &mut plans {
            while !filling.full && plan.low <= plan.high && (steps < STEPS || filling.looked.is_none()) {
                step(rows, user, query, plan, &mut filling)?;
                steps += 1;
            }
        }

        let Filling { mut page, full, looked, .. } = filling;
        let more = !full && plans.iter().any(|plan| plan.low <= plan.high);
        if query.backwards {
            page.messages.reverse();
        }
        let looked = if more { looked } else { None };
        Ok(Ok(ArchivePage { complete: !full && !more, count: matching, looked, ..page }))
    }
}

/// Maximum number of rows that are examined while a lock delays the writer.
const STEP: usize = 1_000;

/// Maximum number of steps for one page, so that other queries are not delayed. The next page continues where this one
/// ended.
const STEPS: usize = 5;

/// The rows that a page has to examine.
struct Planned {
    /// Those of the imported messages, if there are any, and those of the others.
    parts: Vec<Plan>,
    /// The number of matching messages, if it is known.
    count: Option<u64>,
}

/// The rows to examine in one part of an archive.
struct Plan {
    /// The first and the last number.
    low: u64,
    high: u64,
    /// Only these numbers; `None` for all.
    only: Option<BTreeSet<u64>>,
}

/// A page that is being filled.
#[derive(Default)]
struct Filling {
    page: ArchivePage,
    fill: PageFill,
    /// Whether the page is full.
    full: bool,
    /// The last message that was examined.
    looked: Option<StanzaId>,
}

fn plan(
    tree: &Tree,
    user: &BareJid,
    query: &ArchiveQuery,
) -> Result<Result<Planned, UnknownStanzaId>, Fault> {
    let head: MailboxTotals = tree.read(&MAILBOXES.of(user))?.unwrap_or_default();

    let mut numbers = Vec::new();
    for id in query.after.iter().chain(&query.before).chain(&query.ids) {
        let found = match find_archived(tree, user, *id)? {
            None => find_archived(tree, user, id.in_archive_of(user))?,
            found => found,
        };
        let Some((seq, _)) = found else { return Ok(Err(UnknownStanzaId(*id))) };
        numbers.push(seq);
    }
    let mut imported =
        tree.range(ARCHIVES.numbered(user, FIRST_IMPORTED)..=ARCHIVES.numbered(user, u64::MAX)).keys();
    let imported = imported.next().transpose()?.map(|_| (FIRST_IMPORTED, u64::MAX - 1));
    let parts = imported.into_iter().chain([(1, head.next - 1)]);
    let parts = parts.map(|part| plan_part(tree, user, query, part, &numbers)).collect::<Result<_, _>>()?;
    Ok(Ok(Planned { parts, count: query.is_counted_already().then_some(head.archived) }))
}

/// The plan for the part with the numbers from `low` to `high`. `numbers` has those of all ids in the query.
fn plan_part(
    tree: &Tree,
    user: &BareJid,
    query: &ArchiveQuery,
    (low, high): (u64, u64),
    numbers: &[u64],
) -> Result<Plan, Fault> {
    // Positions are in the order of the archive. The same function converts them back.
    let position = |number: u64| number ^ FIRST_IMPORTED;
    let mut numbers = numbers.iter().copied();
    let start =
        numbers.by_ref().take(query.after.len()).map(|seq| position(seq) + 1).fold(position(low), u64::max);
    let end = numbers.by_ref().take(query.before.len()).map(position).fold(position(high) + 1, u64::min);
    let (mut low, mut high) = if start < end { (position(start), position(end - 1)) } else { (1, 0) };
    let only: BTreeSet<u64> = numbers.collect();

    if let Some(start) = query.start {
        low = first(tree, user, low, high, |stamp| stamp >= start)?;
    }
    if let Some(end) = query.end {
        high = first(tree, user, low, high, |stamp| stamp > end)? - 1;
    }

    let mut only = (!query.ids.is_empty()).then_some(only);
    if let Some(name) = query.name {
        let named = named(tree, user, name, (low, high))?;
        only = Some(match only {
            Some(only) => &only & &named,
            None => named,
        });
    }
    Ok(Plan { low, high, only })
}

/// Counts the matching messages; `None` if more rows would have to be examined than for a page.
fn count(rows: &Rows, user: &BareJid, query: &ArchiveQuery, plan: &Plan) -> Result<Option<u64>, Fault> {
    let query = ArchiveQuery { backwards: false, ..query.clone() };
    let with_resource = query.with.as_ref().filter(|with| with.resource().is_some());
    let mut rest = Plan { only: plan.only.clone(), ..*plan };
    let mut count = 0;

    for _ in 0..STEPS {
        let is_complete = rows.between_batches(|tree| {
            let numbers = numbers(tree, user, &query, &rest, STEP)?;
            for Candidate { seq, .. } in &numbers {
                rest.low = seq + 1;
                let matches = match with_resource {
                    None => true,
                    Some(with) => tree
                        .read::<ArchiveRow>(&ARCHIVES.numbered(user, *seq))?
                        .is_some_and(|row| row.is_with(with)),
                };
                count += u64::from(matches);
            }
            Ok(numbers.len() < STEP || rest.low > rest.high)
        })?;
        if is_complete {
            return Ok(Some(count));
        }
    }
    Ok(None)
}

/// The messages between two numbers that `user` sent under this name; only the last [`MAX_PAGE`].
fn named(
    tree: &Tree,
    user: &BareJid,
    name: MessageName,
    (low, high): (u64, u64),
) -> Result<BTreeSet<u64>, Fault> {
    if low > high {
        return Ok(BTreeSet::new());
    }
    let key = |seq| name_index_key(user, name, seq);
    let keys = tree.range(key(low)..=key(high)).expecting(MAX_PAGE).keys().rev().take(MAX_PAGE);
    keys.map(|key| number_in(&key?)).collect()
}

/// The first number from `low` to `high` at which `late` is true; `high + 1` if there is none. A binary search is
/// possible, because the times in an archive never decrease.
pub(super) fn first(
    tree: &Tree,
    user: &BareJid,
    mut low: u64,
    high: u64,
    late: impl Fn(Timestamp) -> bool,
) -> Result<u64, Fault> {
    let mut end = high.saturating_add(1).max(low);
    while low < end {
        tree.stop_if_incomplete()?;
        let middle = low + (end - low) / 2;
        let found = tree.range(ARCHIVES.numbered(user, middle)..ARCHIVES.numbered(user, end)).next();
        match found.transpose()? {
            Some((key, value)) => {
                let row: ArchiveRow = decode(&key, &value)?;
                if late(row.stamp) {
                    end = middle;
                } else {
                    low = number_in(&key)? + 1;
                }
            }
            None => end = middle,
        }
    }
    Ok(low)
}

/// Adds the next rows to the page, and removes them from the plan. Each text may need a read from the disk, so the writer can go on between them.
fn step(
    rows: &Rows,
    user: &BareJid,
    query: &ArchiveQuery,
    plan: &mut Plan,
    filling: &mut Filling,
) -> Result<(), Fault> {
    rows.tree().stop_if_incomplete()?;
    // One row more than requested shows whether the page is complete. In a search for one resource, many rows may
    // belong to other resources.
    let with_resource = query.with.as_ref().is_some_and(|with| with.resource().is_some());
    let limit = usize::try_from(query.limit).unwrap_or(usize::MAX).saturating_add(1);
    let most = if with_resource { STEP } else { limit.min(STEP) };
    let numbers = rows.between_batches(|tree| numbers(tree, user, query, plan, most))?;
    let all = numbers.len() < most;
    for Candidate { seq, row } in numbers {
        if query.backwards {
            plan.high = seq - 1
        } else {
            plan.low = seq + 1
        }
        let row: Option<ArchiveRow> = match row {
            Some((key, value)) => Some(decode(&key, &value)?),
            None => rows.read(&ARCHIVES.numbered(user, seq))?,
        };
        let Some(row) = row else { continue };
        if query.with.as_ref().is_some_and(|with| !row.is_with(with)) {
            filling.looked = Some(row.id);
            continue;
        }
        let Some((xml, retracted)) = rows.between_batches(|tree| text_of(tree, row.id))? else { continue };
        if !filling.fill.takes(query.limit, xml.len()) {
            filling.full = true;
            return Ok(());
        }
        filling.looked = Some(row.id);

        filling.page.messages.push(ArchivedMessage { id: row.id, stamp: row.stamp, xml, retracted });
    }
    if all {
        (plan.low, plan.high) = (1, 0);
    }
    Ok(())
}

/// A message to examine.
struct Candidate {
    seq: u64,
    /// The key and value of its [`ArchiveRow`], if the scan has read them already.
    row: Option<(Bytes, Bytes)>,
}

/// The next numbers to examine, at most `most`.
fn numbers(
    tree: &Tree,
    user: &BareJid,
    query: &ArchiveQuery,
    plan: &Plan,
    most: usize,
) -> Result<Vec<Candidate>, Fault> {
    if plan.low > plan.high {
        // The conditions exclude each other. `BTreeSet::range` would panic.
        return Ok(Vec::new());
    }

    let backwards = query.backwards;
    fn taken<T>(items: impl DoubleEndedIterator<Item = T>, backwards: bool, most: usize) -> Vec<T> {
        if backwards { items.rev().take(most).collect() } else { items.take(most).collect() }
    }
    if let Some(only) = &plan.only {
        return Ok(taken(
            only.range(plan.low..=plan.high).map(|&seq| Candidate { seq, row: None }),
            backwards,
            most,
        ));
    }

    let key = |seq| match &query.with {
        Some(with) => contact_index_key(user, with, seq),
        None => ARCHIVES.numbered(user, seq),
    };
    let mut candidates = Vec::new();
    for row in taken(tree.range(key(plan.low)..=key(plan.high)).expecting(most), backwards, most) {
        let row = row?;
        candidates.push(Candidate { seq: number_in(&row.0)?, row: query.with.is_none().then_some(row) });
    }
    Ok(candidates)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Storage;
    use crate::conformance::messages::{JULIET, id, keep};
    use crate::conformance::{jid, on_every_backend, with_users};

    on_every_backend!(conditions_that_exclude_each_other_match_no_message);

    async fn conditions_that_exclude_each_other_match_no_message(storage: Storage) {
        with_users(&storage).await;
        keep(&storage, 1..=3).await;
        for (ids, limit) in [(vec![id(2)], 0), (vec![id(2)], 9), (vec![], 0)] {
            let base = ArchiveQuery { ids, limit, ..ArchiveQuery::default() };
            for query in [
                ArchiveQuery { after: vec![id(3)], ..base.clone() },
                ArchiveQuery { after: vec![id(3)], before: vec![id(1)], ..base.clone() },
                ArchiveQuery { start: Some(Timestamp::from_millis(99)), ..base.clone() },
                ArchiveQuery { end: Some(Timestamp::from_millis(0)), ..base },
            ] {
                let page = storage.ask(ReadArchive { user: jid(JULIET), query }).await.unwrap().unwrap();
                assert_eq!((page.messages.len(), page.count), (0, (limit == 0).then_some(0)));
            }
        }
    }
}
