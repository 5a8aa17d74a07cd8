//! PURE: the order in which the stanzas of a pair of domains are written, and which of them are confirmed.
//!
//! Rows of the outbox are sent in the order of their numbers, and only a window of them is in memory. A stanza that is not
//! stored follows the row that was announced before it.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

use althing_base::rules::own_xml;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::time::Timestamp;
use althing_storage::{OutboundRow, Page};

use super::sending::{ITEM_OVERHEAD_BYTES, is_join};

/// More rows are read when those in memory have fewer bytes.
const WINDOW_BYTES: usize = 512 << 10;
/// After a stream has broken, up to this many of its unconfirmed stanzas are sent one by one. So a stanza at which the other
/// server closes the stream is found, and those before it are not repeated again.
const MAX_SUSPECTS: usize = 16;
/// A stanza fails when this many streams have broken while it was the only unconfirmed one.
const MAX_BREAKS: u8 = 4;

/// The XML of an entry.
#[derive(Debug, Clone)]
pub(super) enum Content {
    /// A standalone document.
    Xml(Bytes),
    /// A copy of a stanza for a receiver.
    Copy(Stanza, Jid),
}

impl Content {
    /// The stanza; `None` if it is damaged.
    pub(super) fn stanza(&self) -> Option<Stanza> {
        match self {
            Content::Xml(xml) => own_xml::read_stanza(xml),
            Content::Copy(stanza, to) => Some(stanza.with_to(to.clone())),
        }
    }

    /// The stanza in the default namespace of a stream; `None` if it is damaged.
    pub(super) fn to_bytes(&self) -> Option<Bytes> {
        let without_namespace = |xml: &[u8]| {
            let (name, rest) = xml.split_at(xml.iter().position(|byte| *byte == b' ')?);
            let rest =
                rest.strip_prefix(b" xmlns='")?.strip_prefix(ns::CLIENT.as_bytes())?.strip_prefix(b"'")?;
            Some(Bytes::from([name, rest].concat()))
        };
        if let Content::Xml(xml) = self
            && let Some(bytes) = without_namespace(xml)
        {
            return Some(bytes);
        }
        self.stanza().map(|stanza| stanza.to_bytes())
    }
}

/// A stanza for one receiver.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) content: Content,
    /// The number of its row, or of the row that it follows.
    pub(super) number: u64,
    pub(super) is_stored: bool,
    pub(super) expires: Timestamp,
    /// Whether it is a row with the lifetime of a request to enter a room.
    is_join: bool,
    size: usize,
    breaks: u8,
}

/// How long after it was accepted a row expires.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lifetimes {
    /// For a request to enter a room, whose user waits for the answer.
    pub(super) join_ms: u64,
    pub(super) other_ms: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// Entries that the current stream has written.
    unconfirmed: VecDeque<Entry>,
    /// Entries in their final order.
    ready: VecDeque<Entry>,
    /// Stanzas that follow rows which are not read yet.
    behind: VecDeque<Entry>,
    /// The outbox has rows up to this number.
    announced: u64,
    /// The rows up to this number are read.
    loaded: u64,
    /// For each row in memory, the number of its copies that are neither confirmed nor failed.
    open_copies: HashMap<u64, usize>,
    /// The rows that can be deleted.
    pub(super) finished: Vec<u64>,
    stored_bytes: usize,
    unstored_bytes: usize,
    unstored: usize,
    suspects: usize,
}

impl SendQueue {
    /// Notes that the outbox has rows up to `number`.
    pub(super) fn announce(&mut self, number: u64) {
        self.announced = self.announced.max(number);
    }

    /// Adds a stanza that is not stored. It follows the announced rows, and the row `after`.
    pub(super) fn push(&mut self, xml: Bytes, expires: Timestamp, after: u64) {
        self.announce(after);
        let size = xml.len() + ITEM_OVERHEAD_BYTES;
        self.unstored_bytes += size;
        self.unstored += 1;
        let content = Content::Xml(xml);
        let number = self.announced;
        self.behind.push_back(Entry {
            content,
            number,
            is_stored: false,
            expires,
            is_join: false,
            size,
            breaks: 0,
        });
        self.advance(self.loaded);
    }

    /// Notes that all rows up to `loaded` are read.
    fn advance(&mut self, loaded: u64) {
        self.loaded = loaded;
        let count = self.behind.iter().take_while(|entry| entry.number <= loaded).count();
        self.ready.extend(self.behind.drain(..count));
    }

    /// The range of rows to read next: after the first number, through the second.
    pub(super) fn wanted(&self) -> Option<(u64, u64)> {
        (self.loaded < self.announced && self.stored_bytes < WINDOW_BYTES)
            .then_some((self.loaded, self.announced))
    }

    /// Adds the rows that were read for a range that ends with `through`.
    pub(super) fn load(&mut self, page: Page<(u64, OutboundRow)>, through: u64, lifetimes: Lifetimes) {
        for (number, row) in page.rows {
            self.advance(number - 1);
            let is_join = row.to.is_empty()
                && row.xml.starts_with(b"<presence")
                && own_xml::read_stanza(&row.xml).is_some_and(|stanza| is_join(&stanza));
            let lifetime_ms = if is_join { lifetimes.join_ms } else { lifetimes.other_ms };
            let expires = Timestamp::from_millis(row.stamp.as_millis().saturating_add(lifetime_ms));

            let xml_bytes = row.xml.len();
            let contents = if row.to.is_empty() {
                vec![Content::Xml(row.xml)]
            } else {
                let copies =
                    |stanza: Stanza| row.to.into_iter().map(move |to| Content::Copy(stanza.clone(), to));
                own_xml::read_stanza(&row.xml).map(copies).into_iter().flatten().collect()
            };
            match contents.len() {
                0 => self.finished.push(number),
                copies => drop(self.open_copies.insert(number, copies)),
            }

            let size = xml_bytes / contents.len().max(1) + ITEM_OVERHEAD_BYTES;
            for content in contents {
                self.stored_bytes += size;
                self.ready.push_back(Entry {
                    content,
                    number,
                    is_stored: true,
                    expires,
                    is_join,
                    size,
                    breaks: 0,
                });
            }
            self.advance(number);
        }

        if !page.more {
            self.advance(through);
        }
    }

    /// The entry to write now.
    pub(super) fn next(&mut self) -> Option<&mut Entry> {
        if self.suspects > 0 && !self.unconfirmed.is_empty() {
            return None;
        }
        self.ready.front_mut()
    }

    /// Notes that the [next](Self::next) entry is written.
    pub(super) fn mark_written(&mut self) {
        self.unconfirmed.extend(self.ready.pop_front());
    }

    /// Removes the [next](Self::next) entry, which cannot be written.
    pub(super) fn reject_next(&mut self) -> Option<Entry> {
        self.ready.pop_front().inspect(|entry| self.finish(entry))
    }

    /// Removes the oldest `count` written entries.
    pub(super) fn confirm(&mut self, count: u64) {
        for _ in 0..count {
            let Some(entry) = self.unconfirmed.pop_front() else { return };
            self.finish(&entry);
        }
    }

    fn finish(&mut self, entry: &Entry) {
        self.suspects = self.suspects.saturating_sub(1);
        if !entry.is_stored {
            self.unstored_bytes -= entry.size;
            self.unstored -= 1;
            return;
        }
        self.stored_bytes -= entry.size;
        match self.open_copies.get_mut(&entry.number) {
            Some(copies) if *copies > 1 => *copies -= 1,
            _ => {
                self.open_copies.remove(&entry.number);
                self.finished.push(entry.number);
            }
        }
    }

    /// Puts the unconfirmed entries back, because their stream has ended. Returns an entry that has broken too many streams.
    pub(super) fn rewind(&mut self) -> Option<Entry> {
        let count = self.unconfirmed.len();
        self.suspects = self.suspects.max(count.min(MAX_SUSPECTS));
        while let Some(entry) = self.unconfirmed.pop_back() {
            self.ready.push_front(entry);
        }

        if count != 1 {
            return None;
        }
        let only = self.ready.front_mut()?;
        only.breaks += 1;
        if only.breaks < MAX_BREAKS { None } else { self.reject_next() }
    }

    /// Removes the entries that are not written and have expired at `now`; with `None`, all of them.
    pub(super) fn take_expired(&mut self, now: Option<Timestamp>) -> Vec<Entry> {
        let is_expired = |entry: &Entry| now.is_none_or(|now| entry.expires <= now);
        let mut expired = Vec::new();
        for entries in [&mut self.ready, &mut self.behind] {
            if entries.iter().any(is_expired) {
                let (gone, kept): (VecDeque<_>, VecDeque<_>) = entries.drain(..).partition(is_expired);
                expired.extend(gone);
                *entries = kept;
            }
        }
        expired.iter().for_each(|entry| self.finish(entry));
        expired
    }

    /// Whether a row in memory that is not written expires before `time`. Requests to enter a room do not count.
    pub(super) fn has_row_that_expires_before(&self, time: Timestamp) -> bool {
        self.ready.iter().any(|entry| entry.is_stored && !entry.is_join && entry.expires < time)
    }

    /// The stanzas that are not stored, in order.
    pub(super) fn unstored(&self) -> impl Iterator<Item = &Entry> {
        self.unconfirmed.iter().chain(&self.ready).chain(&self.behind).filter(|entry| !entry.is_stored)
    }

    pub(super) fn unstored_count(&self) -> usize {
        self.unstored
    }

    pub(super) fn unstored_bytes(&self) -> usize {
        self.unstored_bytes
    }

    /// Whether stanzas wait to be written or confirmed.
    pub(super) fn has_entries(&self) -> bool {
        self.unstored > 0 || self.stored_bytes > 0
    }

    /// Whether nothing waits, here or in the outbox.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_entries() && self.loaded >= self.announced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Timestamp = Timestamp::from_millis(u64::MAX);

    fn xml(id: &str) -> Bytes {
        format!("<message xmlns='jabber:client' id='{id}' from='a@here' to='b@there'/>").into()
    }

    fn page(numbers: &[u64], to: &[&str]) -> Page<(u64, OutboundRow)> {
        let row = |number: u64| OutboundRow {
            from: Jid::new("a@here").unwrap(),
            to: to.iter().map(|to| Jid::new(to).unwrap()).collect(),
            stamp: Timestamp::from_millis(0),
            xml: xml(&number.to_string()),
        };
        Page { rows: numbers.iter().map(|number| (*number, row(*number))).collect(), more: false }
    }

    fn write(queue: &mut SendQueue) -> Vec<String> {
        let mut ids = Vec::new();
        while let Some(entry) = queue.next() {
            ids.push(entry.content.stanza().unwrap().id().unwrap().to_owned());
            queue.mark_written();
        }
        ids
    }

    #[test]
    fn a_stanza_follows_the_rows_that_were_announced_before_it() {
        let mut queue = SendQueue::default();
        queue.push(xml("a"), NEVER, 0);
        queue.announce(3);
        queue.push(xml("b"), NEVER, 0);
        queue.announce(9);
        queue.push(xml("c"), NEVER, 0);
        assert_eq!((write(&mut queue), queue.wanted()), (vec!["a".to_owned()], Some((0, 9))));
        queue.load(page(&[2, 3, 4, 9], &[]), 9, Lifetimes { join_ms: 1, other_ms: 1 });
        assert_eq!(write(&mut queue), ["2", "3", "b", "4", "9", "c"]);
        queue.confirm(7);
        assert!(queue.is_empty());
        assert_eq!(queue.finished, [2, 3, 4, 9]);
    }

    #[test]
    fn a_row_is_finished_with_its_last_copy() {
        let mut queue = SendQueue::default();
        queue.announce(1);
        queue.load(page(&[1], &["x@there", "y@there"]), 1, Lifetimes { join_ms: 1, other_ms: 1 });
        assert_eq!(write(&mut queue), ["1", "1"]);
        queue.confirm(1);
        assert!(queue.rewind().is_none() && queue.finished.is_empty());
        let failed = queue.take_expired(None);
        assert_eq!(failed[0].content.stanza().unwrap().to().unwrap().as_str(), "y@there");
        assert_eq!((failed.len(), queue.finished), (1, vec![1]));
    }

    #[test]
    fn a_stanza_that_breaks_each_stream_fails_alone() {
        let mut queue = SendQueue::default();
        ["a", "bad", "c"].into_iter().for_each(|id| queue.push(xml(id), NEVER, 0));
        assert_eq!(write(&mut queue).len(), 3);
        assert!(queue.rewind().is_none());
        assert_eq!(write(&mut queue), ["a"]);
        queue.confirm(1);
        for breaks in 1..=MAX_BREAKS {
            assert_eq!(write(&mut queue), ["bad"]);
            assert_eq!(queue.rewind().is_some(), breaks == MAX_BREAKS);
        }
        assert_eq!(write(&mut queue), ["c"]);
    }
}
