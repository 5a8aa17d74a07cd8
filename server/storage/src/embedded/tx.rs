//! The rows as seen by one change. The change writes into the batch of its group. If it is refused, its writes are
//! undone.

use std::cmp::Ordering;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use althing_cluster::wire;
use althing_proto::jid::BareJid;
use bytes::Bytes;
use fjall::Slice;
use serde::Serialize;
use serde::de::DeserializeOwned;
use smallvec::SmallVec;

use super::batch::Batch;
use super::fault::Fault;
use super::tree::{MAX_KEY_BYTES, ReadRows, decode};
use super::view::View;
use crate::StorageError;
use crate::account_change::LifeCycle;
use crate::keyspace::{ACCOUNTS, Key, Keyspace, number_in};
use crate::reply::Refusal;

/// A key, and what the group had written there before, if anything.
type Replaced = (Slice, Option<Option<Slice>>);

/// See the module documentation.
pub struct Tx<'a, 'v> {
    view: &'a mut View<'v>,
    /// The previous writes of the group for each key that the change has written, in order.
    replaced: SmallVec<Replaced, 16>,
    /// The name of the API key that the events of the change name.
    pub(crate) cause: Option<String>,
    /// Whether the change writes no events.
    pub(crate) is_silent: bool,
    /// Whether a message that the change stores is worth a late push notification.
    pub(crate) owes_push: bool,
    /// Whether the change runs under the [life cycle](crate::WithLifeCycle). If not, it must write what 0.4.0 writes.
    pub(crate) has_life_cycle: bool,
    /// See [`note_change`](Self::note_change).
    pub(crate) noted: Vec<(BareJid, LifeCycle)>,
}

impl<'a, 'v> Tx<'a, 'v> {
    /// Begins a change without writes.
    pub(crate) fn new(view: &'a mut View<'v>) -> Self {
        Tx {
            view,
            replaced: SmallVec::new(),
            cause: None,
            is_silent: false,
            owes_push: true,
            has_life_cycle: false,
            noted: Vec::new(),
        }
    }

    /// Notes a change of an account, which [`WithLifeCycle`](crate::WithLifeCycle) then applies to all kinds of rows.
    pub(crate) fn note_change(&mut self, user: &BareJid, change: LifeCycle) {
        self.noted.push((user.clone(), change));
    }

    /// Undoes all writes of the change.
    pub(crate) fn undo(self) {
        for (key, before) in self.replaced.into_iter().rev() {
            match before {
                Some(value) => self.view.written.insert(key, value),
                None => self.view.written.remove(&key),
            };
        }
    }

    /// Keeps the writes so far, even if the change is refused. Only for rows that are derived from others.
    pub(crate) fn keep_writes(&mut self) {
        self.replaced.clear();
    }

    /// Number of rows that the change has written or deleted.
    pub(crate) fn writes(&self) -> usize {
        self.replaced.len()
    }

    /// Records that `user` has more rows to delete, by further batches.
    pub(crate) fn leave_unfinished(&mut self, user: BareJid) {
        self.view.unfinished = Some(user);
    }

    /// Whether the rows are in PostgreSQL.
    pub(crate) fn is_remote(&self) -> bool {
        self.view.tree().remote().is_some()
    }

    /// Whether the row has read as absent only because it is not fetched from PostgreSQL yet.
    pub(crate) fn has_missed(&self, key: &[u8]) -> bool {
        self.view.tree().has_missed(key)
    }

    /// Names a row that the change will probably read, so that it comes from PostgreSQL with those that are missed now.
    pub(crate) fn prefetch<K: AsRef<[u8]>>(&self, key: impl FnOnce() -> K) -> Result<(), Fault> {
        self.view.tree().remote().map_or(Ok(()), |remote| remote.get(key().as_ref()).map(drop))
    }

    /// Writes a row.
    pub(crate) fn put<T: Serialize>(&mut self, key: impl Into<Key>, value: &T) -> Result<(), Fault> {
        let key: Key = key.into();
        let value = wire::encode_borrowed(value).map_err(|error| Fault::row(&key, &error))?;
        self.put_bytes(key, value);
        Ok(())
    }

    /// Writes a row of bytes.
    pub(crate) fn put_bytes(&mut self, key: impl Into<Key>, value: impl AsRef<[u8]>) {
        self.write(&key.into(), Some(Slice::new(value.as_ref())));
    }

    /// Writes many rows. If they are sorted, this is much faster than a search for each of them.
    pub(crate) fn put_all(&mut self, mut rows: Vec<(Slice, Slice)>) {
        rows.retain(|(key, _)| key.len() <= MAX_KEY_BYTES);
        if let Some(remote) = self.view.tree().remote() {
            rows.iter().for_each(|(key, value)| remote.record_write(key, value.len()));
        }
        let written = &mut self.view.written;
        self.replaced.extend(rows.iter().map(|(key, _)| (key.clone(), written.get(key).cloned())));
        written.append(&mut Batch::from_iter(rows.into_iter().map(|(key, value)| (key, Some(value)))));
    }

    /// Deletes a row.
    pub(crate) fn remove(&mut self, key: impl Into<Key>) {
        self.write(&key.into(), None);
    }

    fn write(&mut self, key: &[u8], value: Option<Slice>) {
        if key.len() > MAX_KEY_BYTES {
            // `Change::check` refuses such a change before it is submitted.
            return;
        }
        if let Some(remote) = self.view.tree().remote() {
            remote.record_write(key, value.as_ref().map_or(0, |value| value.len()));
        }
        let key = Slice::new(key);
        let before = self.view.written.insert(key.clone(), value);
        self.replaced.push((key, before));
    }

    /// Deletes a row. Returns whether it existed.
    pub(crate) fn take(&mut self, key: impl Into<Key>) -> Result<bool, Fault> {
        let key: Key = key.into();
        let found = self.has(&key)?;
        if found {
            self.remove(key);
        }
        Ok(found)
    }

    /// Whether `user` has an account.
    pub(crate) fn has_account(&self, user: &BareJid) -> Result<bool, Fault> {
        self.has(&ACCOUNTS.key(user))
    }

    /// Refuses a change for a user without an account. Its rows would be left for the next owner of the name.
    pub(crate) fn need_account(&self, user: &BareJid) -> Result<(), Refusal> {
        match self.has_account(user)? {
            true => Ok(()),
            false => Err(StorageError::UnknownUser { user: user.clone() }.into()),
        }
    }

    /// The rows from `start` on whose keys begin with `prefix`, sorted by key.
    pub(crate) fn scan<'s>(
        &'s self,
        prefix: &'s [u8],
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = Result<(Vec<u8>, Bytes), Fault>> + use<'s> {
        self.scan_expecting(prefix, start, None)
    }

    /// As [`scan`](Self::scan), with the number of rows that the caller is going to read.
    fn scan_expecting<'s>(
        &'s self,
        prefix: &'s [u8],
        start: Bound<&[u8]>,
        count: Option<usize>,
    ) -> impl Iterator<Item = Result<(Vec<u8>, Bytes), Fault>> + use<'s> {
        let written = self.view.written.range::<[u8], _>((start, Unbounded));
        let mut written = written.take_while(move |(key, _)| key.starts_with(prefix)).peekable();
        let stored = self.view.tree().rest_of_prefix(prefix, start);
        let mut stored = if let Some(count) = count { stored.expecting(count) } else { stored }.peekable();

        std::iter::from_fn(move || {
            loop {
                let order = match (written.peek(), stored.peek()) {
                    (Some((new, _)), Some(Ok((old, _)))) => new[..].cmp(&old[..]),
                    (Some(_), None) => Ordering::Less,
                    (None, _) | (_, Some(Err(_))) => Ordering::Greater,
                };
                match order {
                    Ordering::Greater => {
                        return Some(stored.next()?.map(|(key, value)| (key.to_vec(), value)));
                    }
                    Ordering::Equal => drop(stored.next()),
                    Ordering::Less => {}
                }
                if let (key, Some(value)) = written.next()? {
                    return Some(Ok((key.to_vec(), Bytes::copy_from_slice(value))));
                }
            }
        })
    }

    /// Passes all rows of a list to `visit`, as [`Rows::visit_list`](super::rows::Rows::visit_list) does.
    pub(crate) fn visit_list(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), Fault> {
        let next_written = self.view.written.range::<[u8], _>((Included(prefix), Unbounded)).next();
        if next_written.is_some_and(|(key, _)| key.starts_with(prefix)) {
            self.rows(prefix)?.iter().for_each(|(key, value)| visit(&key[prefix.len()..], value));
            return Ok(());
        }
        self.view.rows.visit_list(prefix, usize::MAX, visit)
    }

    /// The next row after `after` whose key begins with `prefix`.
    pub(crate) fn next(&self, prefix: &[u8], after: &[u8]) -> Result<Option<(Vec<u8>, Bytes)>, Fault> {
        self.scan(prefix, Excluded(after)).next().transpose()
    }

    /// The first `limit` keys that begin with `prefix`.
    pub(crate) fn keys(&self, prefix: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, Fault> {
        self.scan_expecting(prefix, Included(prefix), Some(limit)).take(limit).map(|row| Ok(row?.0)).collect()
    }

    /// The first `limit` numbered rows of `user` after the number `after`, with their numbers.
    pub(crate) fn numbered<T: DeserializeOwned>(
        &self,
        (kind, user): (&Keyspace, &BareJid),
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, T)>, Fault> {
        let prefix = kind.key(user);
        let after = kind.numbered(user, after);
        let rows = self.scan_expecting(&prefix, Excluded(&*after), Some(limit)).take(limit);
        rows.map(|row| row.and_then(|(key, value)| Ok((number_in(&key)?, decode(&key, &value)?)))).collect()
    }

    /// Number of rows whose keys begin with `prefix`, and the size of their values and the rest of their keys in bytes.
    pub(crate) fn fill(&self, prefix: &[u8]) -> Result<(u64, u64), Fault> {
        let rows = self.rows(prefix)?;
        let bytes = rows.iter().map(|(key, value)| key.len() - prefix.len() + value.len()).sum::<usize>();
        Ok((rows.len() as u64, bytes as u64))
    }
}

impl ReadRows for Tx<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.view.with_row(key, Bytes::copy_from_slice)
    }

    fn with_row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, Fault> {
        self.view.with_row(key, read)
    }

    fn rows(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        self.scan_expecting(prefix, Included(prefix), Some(usize::MAX)).collect()
    }
}
