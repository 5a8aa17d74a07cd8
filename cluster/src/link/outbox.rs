//! PURE: the tasks and requests that wait to be sent to a peer, or to be answered by it, on one lane.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use crate::link::error::LinkError;
use crate::link::frame::{FrameKind, HEADER, Header, Lane};

/// Limits of an outbox. A full outbox refuses further entries, and the caller decides how to handle that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutboxLimits {
    /// Number of tasks and requests.
    pub entries: usize,
    /// Total size of their bodies in bytes.
    pub bytes: usize,
}

/// A task or request to be sent.
#[derive(Debug)]
pub(crate) struct Entry<W> {
    /// The first protocol version that knows the task.
    pub(crate) since: u16,
    /// The body of the frame.
    pub(crate) body: Bytes,
    /// The receiver of the reply. With a receiver, the entry is sent as a request, otherwise as a task.
    pub(crate) waiter: Option<W>,
}

/// The outbox of one lane to one peer. Sequence numbers increase across all connections.
#[derive(Debug)]
pub(crate) struct Outbox<W> {
    lane: Lane,
    limits: OutboxLimits,
    next: u64,
    /// The highest number written to the present connection.
    sent: u64,
    /// The highest number written to any connection.
    sent_ever: u64,
    entries: BTreeMap<u64, Entry<W>>,
    bytes: usize,
    resent: u64,
}

impl<W> Outbox<W> {
    /// An empty outbox whose first sequence number is `first`, at least 1.
    pub(crate) fn new(lane: Lane, first: u64, limits: OutboxLimits) -> Self {
        let next = first.max(1);
        let sent = first.max(1) - 1;
        Outbox { lane, limits, next, sent, sent_ever: sent, entries: BTreeMap::new(), bytes: 0, resent: 0 }
    }

    /// Adds an entry and returns its number.
    ///
    /// # Errors
    /// As [`Outbox::check_capacity`].
    #[cfg(test)]
    pub(crate) fn push(&mut self, entry: Entry<W>) -> Result<u64, LinkError> {
        self.check_capacity(entry.body.len())?;
        Ok(self.push_unchecked(entry))
    }

    /// Checks whether an entry with a body of `size` bytes fits.
    ///
    /// # Errors
    /// [`LinkError::TooLarge`] and [`LinkError::Full`].
    pub(crate) fn check_capacity(&self, size: usize) -> Result<(), LinkError> {
        if size > self.lane.max_body() {
            return Err(LinkError::TooLarge(size));
        }
        if self.entries.len() >= self.limits.entries || self.bytes + size > self.limits.bytes {
            return Err(LinkError::Full);
        }
        Ok(())
    }

    /// Adds an entry without checking the limits, and returns its number.
    pub(crate) fn push_unchecked(&mut self, entry: Entry<W>) -> u64 {
        let number = self.next;
        self.next += 1;
        self.bytes += entry.body.len();
        self.entries.insert(number, entry);
        number
    }

    /// Appends the frames that were not written to the present connection yet, until `out` has `enough` bytes.
    /// Removes and returns the entries that `version` does not know; they are not sent.
    pub(crate) fn write(&mut self, version: u16, enough: usize, out: &mut BytesMut) -> Vec<Entry<W>> {
        let mut too_old = Vec::new();
        let mut written = self.sent;
        for (number, entry) in self.entries.range(self.sent + 1..) {
            if out.len() >= enough {
                break;
            }
            written = *number;
            if entry.since > version {
                too_old.push(*number);
                continue;
            }
            let kind = if entry.waiter.is_some() { FrameKind::Request } else { FrameKind::Task };
            let header = Header { version, lane: self.lane, kind, id: *number };
            // The size was checked when the entry was added.
            let _ = header.write(&entry.body, out);
            self.resent += u64::from(*number <= self.sent_ever);
        }
        self.sent = written;
        self.sent_ever = self.sent_ever.max(written);
        too_old.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Whether `version` knows all entries that were not written to the present connection, and their frames have at most `max_bytes`.
    pub(crate) fn fits_one_write(&self, version: u16, max_bytes: usize) -> bool {
        let mut bytes = 0;
        for (_, entry) in self.entries.range(self.sent + 1..) {
            bytes += HEADER + entry.body.len();
            if entry.since > version || bytes > max_bytes {
                return false;
            }
        }
        true
    }

    /// Removes the tasks up to `number`, which have been executed. Requests stay until their replies arrive.
    pub(crate) fn acknowledged(&mut self, number: u64) {
        let up_to = self.entries.range(..=number);
        let done: Vec<u64> = up_to.filter(|(_, entry)| entry.waiter.is_none()).map(|(n, _)| *n).collect();
        for number in done {
            self.remove(number);
        }
    }

    /// Removes a request whose reply has arrived, or for which nobody waits any more.
    pub(crate) fn remove(&mut self, number: u64) -> Option<Entry<W>> {
        let entry = self.entries.remove(&number)?;
        self.bytes -= entry.body.len();
        Some(entry)
    }

    /// Registers a new connection, to which all entries are written again, in order.
    pub(crate) fn reconnected(&mut self) {
        self.sent = self.lowest() - 1;
    }

    /// Removes and returns the requests that were written to any connection, in order. They may never get a reply.
    pub(crate) fn take_asked(&mut self) -> Vec<Entry<W>> {
        let asked = self.entries.range(..=self.sent_ever).filter(|(_, entry)| entry.waiter.is_some());
        let asked: Vec<u64> = asked.map(|(number, _)| *number).collect();
        asked.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Removes and returns all entries, in order.
    pub(crate) fn drain(&mut self) -> Vec<Entry<W>> {
        self.bytes = 0;
        std::mem::take(&mut self.entries).into_values().collect()
    }

    /// The lowest number without an answer, or the next number if there is none.
    pub(crate) fn lowest(&self) -> u64 {
        self.entries.keys().next().copied().unwrap_or(self.next)
    }

    /// The number of the next entry.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The total size of their bodies in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of frames that were written more than once.
    pub(crate) fn resent(&self) -> u64 {
        self.resent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::frame::FrameReader;

    const LIMITS: OutboxLimits = OutboxLimits { entries: 4, bytes: 100 };

    fn entry(text: &'static str, waiter: Option<u8>) -> Entry<u8> {
        Entry { since: 1, body: Bytes::from_static(text.as_bytes()), waiter }
    }

    fn outbox(entries: &[(&'static str, Option<u8>)]) -> Outbox<u8> {
        let mut outbox = Outbox::new(Lane::Tasks, 1, LIMITS);
        for (text, waiter) in entries {
            outbox.push(entry(text, *waiter)).unwrap();
        }
        outbox
    }

    fn written(outbox: &mut Outbox<u8>, enough: usize) -> Vec<(u64, FrameKind)> {
        let mut reader = FrameReader::new(1000);
        assert!(outbox.write(1, enough, reader.buffer()).is_empty());
        std::iter::from_fn(|| reader.next_frame().unwrap()).map(|frame| (frame.id, frame.kind)).collect()
    }

    #[test]
    fn each_entry_is_written_once_a_connection_and_repeated_until_answered() {
        use FrameKind::{Request, Task};
        let mut outbox = outbox(&[("a", None), ("b", Some(2)), ("c", None)]);
        assert_eq!(written(&mut outbox, 1000), [(1, Task), (2, Request), (3, Task)]);
        assert_eq!(written(&mut outbox, 1000), []);
        outbox.acknowledged(2);
        assert_eq!(outbox.lowest(), 2, "a request waits for its reply, not for an acknowledgement");
        outbox.reconnected();
        assert_eq!(written(&mut outbox, 1000), [(2, Request), (3, Task)]);
        assert_eq!(outbox.resent(), 2);
        assert_eq!(outbox.remove(2).unwrap().waiter, Some(2));
        assert!(outbox.remove(2).is_none());
        outbox.acknowledged(3);
        assert_eq!((outbox.len(), outbox.bytes(), outbox.lowest()), (0, 0, 4));
    }

    #[test]
    fn requests_that_were_sent_can_be_taken_back_and_nothing_else() {
        let mut outbox = outbox(&[("a", None), ("b", Some(1)), ("c", Some(2))]);
        assert!(outbox.take_asked().is_empty(), "none was sent");
        assert_eq!(written(&mut outbox, 20).len(), 2);
        outbox.reconnected();
        let asked: Vec<_> = outbox.take_asked().into_iter().map(|entry| entry.waiter).collect();
        assert_eq!(asked, [Some(1)]);
        assert_eq!(written(&mut outbox, 1000), [(1, FrameKind::Task), (3, FrameKind::Request)]);
    }

    /// C16: all tasks that wait leave in one write, each with a binary header of a few bytes.
    #[test]
    fn c16_waiting_tasks_share_one_write() {
        const TASKS: usize = 1_000;
        let mut outbox = Outbox::new(Lane::Tasks, 1, OutboxLimits { entries: TASKS, bytes: TASKS });
        for _ in 0..TASKS {
            outbox.push(entry("a", None)).unwrap();
        }
        let mut reader = FrameReader::new(1000);
        assert!(outbox.write(1, crate::link::io::BATCH, reader.buffer()).is_empty());
        assert!(reader.buffer().len() <= 20 * TASKS, "{} bytes", reader.buffer().len());
        assert_eq!(std::iter::from_fn(|| reader.next_frame().unwrap()).count(), TASKS);
    }

    #[test]
    fn a_batch_ends_when_it_has_enough() {
        let mut outbox = outbox(&[("a", None), ("b", None), ("c", None)]);
        assert_eq!(written(&mut outbox, 20).len(), 2);
        assert_eq!(written(&mut outbox, 20).len(), 1);
    }

    #[test]
    fn what_is_full_takes_nothing_until_something_is_answered() {
        let mut outbox = outbox(&[("a", None), ("b", None), ("c", None), ("d", None)]);
        assert_eq!(outbox.push(entry("e", None)), Err(LinkError::Full));
        outbox.acknowledged(1);
        assert_eq!(outbox.push(entry("e", None)), Ok(5));
        outbox.acknowledged(4);
        let large = Entry { since: 1, body: Bytes::from(vec![0; 100]), waiter: None };
        assert_eq!(outbox.push(large), Err(LinkError::Full));
        let huge = Entry { since: 1, body: Bytes::from(vec![0; (4 << 20) + 1]), waiter: None };
        assert_eq!(outbox.push(huge), Err(LinkError::TooLarge((4 << 20) + 1)));
    }

    #[test]
    fn what_the_peer_is_too_old_for_is_given_back_and_delays_nothing() {
        let mut outbox = outbox(&[("a", None)]);
        outbox.push(Entry { since: 2, body: Bytes::new(), waiter: Some(9) }).unwrap();
        outbox.push(entry("c", None)).unwrap();
        let mut out = BytesMut::new();
        let too_old = outbox.write(1, 1000, &mut out);
        assert_eq!(too_old.len(), 1);
        assert_eq!(too_old[0].waiter, Some(9));
        assert_eq!((outbox.len(), out.len()), (2, 34));
    }

    #[test]
    fn everything_comes_back_in_order() {
        let mut outbox = outbox(&[("a", None), ("b", Some(1)), ("c", None)]);
        let bodies: Vec<Bytes> = outbox.drain().into_iter().map(|entry| entry.body).collect();
        assert_eq!(bodies, ["a", "b", "c"]);
        assert_eq!((outbox.len(), outbox.bytes(), outbox.next()), (0, 0, 4));
    }
}
