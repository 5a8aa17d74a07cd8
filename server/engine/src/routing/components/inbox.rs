//! The bounded queue in front of a component.
//!
//! If the inbox is full, in stanzas or in bytes (`components.inbox_stanzas`, `components.inbox_bytes`), it accepts nothing. The
//! router answers a message or request with `resource-constraint` and drops presence; both are counted. If it is more than half
//! full, clients that send to the component are slowed down, as for a session that does not keep up. Notifications from the
//! server itself (lost sessions, a new configuration) are always accepted, because they are rare.
//!
//! The queue is closed, and its content returned, under the same lock. So no stanza can be added after the end.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use althing_base::config::Config;
use althing_base::rules::known_presences::Lost;
use althing_proto::stanza::Stanza;

use super::{Refused, Statistic};
use crate::session::pressure::Pressure;

/// A component gets at most this many stanzas at once, and no further ones after this many bytes.
const BATCH: usize = 256;
const BATCH_BYTES: usize = 256 * 1024;

/// A stanza for a component, with the lane by which it was routed (T8).
#[derive(Debug, Clone)]
pub struct QueuedStanza {
    /// The lane: see [`balance`](super::balance).
    pub lane: u8,
    /// The stanza, with its own addresses.
    pub stanza: Stanza,
}

impl QueuedStanza {
    /// Its size on the wire.
    pub fn bytes(&self) -> usize {
        self.stanza.to_bytes().len()
    }
}

/// An item that the host of a component takes from the inbox.
#[derive(Debug)]
pub enum InboxItem {
    /// Stanzas. More may follow.
    StanzaBatch(VecDeque<QueuedStanza>),
    /// Sessions that were lost with their node.
    Lost(Arc<Lost>),
    /// A configuration that applies from now on.
    Configured(Arc<Config>),
    /// A request for the counters of the component.
    Asked(oneshot::Sender<Vec<Statistic>>),
}

#[derive(Debug)]
enum Entry {
    QueuedStanza(QueuedStanza),
    Other(InboxItem),
}

#[derive(Debug)]
struct State {
    entries: VecDeque<Entry>,
    /// The stanzas that are queued or being handled, and their bytes.
    items: usize,
    bytes: usize,
    max_stanzas: usize,
    most_bytes: usize,
    closed: bool,
}

/// The queue.
#[derive(Debug)]
pub struct Inbox {
    state: Mutex<State>,
    filled: Notify,
    /// Tells senders whether the component keeps up.
    pressure: Pressure,
}

impl Inbox {
    /// An empty inbox with these limits.
    pub fn new(max_stanzas: usize, most_bytes: usize) -> Self {
        let state =
            State { entries: VecDeque::new(), items: 0, bytes: 0, max_stanzas, most_bytes, closed: false };
        Inbox { state: Mutex::new(state), filled: Notify::new(), pressure: Pressure::new(0) }
    }

    /// Changes the limits. Stanzas that are waiting stay.
    pub(crate) fn set_bounds(&self, max_stanzas: usize, most_bytes: usize) {
        let mut state = self.state.lock();
        state.max_stanzas = max_stanzas;
        state.most_bytes = most_bytes;
        self.show(&state);
    }

    /// Adds a stanza. An empty inbox accepts a stanza of any size.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn put(&self, item: QueuedStanza) -> Result<(), Refused> {
        let bytes = item.bytes();
        let mut state = self.state.lock();
        if state.closed {
            return Err(Refused::Ending);
        }
        let fits = state.items < state.max_stanzas && state.bytes.saturating_add(bytes) <= state.most_bytes;
        if !fits && state.items > 0 {
            return Err(Refused::Full);
        }
        state.items += 1;
        state.bytes += bytes;
        state.entries.push_back(Entry::QueuedStanza(item));
        self.show(&state);
        drop(state);
        self.filled.notify_one();
        Ok(())
    }

    /// Adds a notification from the server, in order with the stanzas. Returns `false` if the component has ended.
    pub(crate) fn push_notification(&self, what: InboxItem) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            return false;
        }
        state.entries.push_back(Entry::Other(what));
        drop(state);
        self.filled.notify_one();
        true
    }

    /// Waits for an item and takes it. Stanzas count as waiting until [`Inbox::done`] is called.
    pub async fn take(&self) -> InboxItem {
        loop {
            if let Some(handed) = self.take_now() {
                return handed;
            }
            self.filled.notified().await;
        }
    }

    /// As [`Inbox::take`], but without waiting. `None` if the inbox is empty.
    pub fn take_now(&self) -> Option<InboxItem> {
        let mut state = self.state.lock();
        let mut items = VecDeque::new();
        let mut bytes = 0;
        loop {
            match state.entries.pop_front() {
                Some(Entry::QueuedStanza(item)) => {
                    bytes += item.bytes();
                    items.push_back(item);
                    if items.len() >= BATCH || bytes >= BATCH_BYTES {
                        return Some(InboxItem::StanzaBatch(items));
                    }
                }
                Some(Entry::Other(what)) if items.is_empty() => return Some(what),
                Some(other) => {
                    state.entries.push_front(other);
                    return Some(InboxItem::StanzaBatch(items));
                }
                None => return (!items.is_empty()).then_some(InboxItem::StanzaBatch(items)),
            }
        }
    }

    /// Counts a stanza that the host has created itself, as if it had been taken from the inbox.
    pub(crate) fn count_in(&self, item: &QueuedStanza) {
        let mut state = self.state.lock();
        state.items += 1;
        state.bytes += item.bytes();
    }

    /// Records that this many stanzas and bytes of those taken are handled.
    pub fn done(&self, items: usize, bytes: usize) {
        let mut state = self.state.lock();
        state.items = state.items.saturating_sub(items);
        state.bytes = state.bytes.saturating_sub(bytes);
        self.show(&state);
    }

    /// Closes the inbox. The stanzas in `taken`, which were taken and not handled, and those in the queue are passed to `back`
    /// one by one, in order. Other threads see that the inbox is closed only after that.
    pub fn close(&self, taken: VecDeque<QueuedStanza>, mut back: impl FnMut(QueuedStanza)) {
        let mut state = self.state.lock();
        state.closed = true;
        state.items = 0;
        state.bytes = 0;
        taken.into_iter().for_each(&mut back);
        for entry in state.entries.drain(..) {
            if let Entry::QueuedStanza(item) = entry {
                back(item);
            }
        }
        self.show(&state);
    }

    /// Whether the inbox is closed.
    pub fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// The number of waiting stanzas, and of their bytes.
    pub fn waiting(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.items, state.bytes)
    }

    /// Whether the component does not keep up: from when the inbox is more than half full until at most a quarter is in use.
    pub fn is_congested(&self) -> bool {
        self.pressure.is_congested()
    }

    /// Waits until the component keeps up again, or until a timeout. This slows down a client that sends to it.
    pub async fn brake(&self) {
        self.pressure.brake().await;
    }

    fn show(&self, state: &State) {
        let above =
            |part: usize| state.items > state.max_stanzas / part || state.bytes > state.most_bytes / part;
        if above(2) {
            self.pressure.set_congested(true);
        } else if !above(4) {
            self.pressure.set_congested(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(id: u32) -> QueuedStanza {
        let xml = format!("<message xmlns='jabber:client' id='{id}'/>");
        QueuedStanza { lane: 0, stanza: Stanza::parse(xml.parse().unwrap()).unwrap() }
    }

    fn ids(items: &VecDeque<QueuedStanza>) -> Vec<&str> {
        items.iter().filter_map(|item| item.stanza.id()).collect()
    }

    #[actix_rt::test]
    async fn t13_an_inbox_is_bounded_in_stanzas_and_in_bytes_until_they_are_handled() {
        let bytes = item(1).bytes();
        for (max_stanzas, most_bytes) in [(2, 1 << 20), (100, 2 * bytes + 1)] {
            let inbox = Inbox::new(max_stanzas, most_bytes);
            assert_eq!((inbox.put(item(1)), inbox.put(item(2))), (Ok(()), Ok(())));
            assert_eq!(inbox.put(item(3)), Err(Refused::Full));
            let InboxItem::StanzaBatch(items) = inbox.take().await else { panic!("no letters") };
            assert_eq!(ids(&items), ["1", "2"]);
            assert_eq!(inbox.put(item(3)), Err(Refused::Full), "taken, but not handled");
            inbox.done(1, bytes);
            assert_eq!(inbox.put(item(3)), Ok(()));
            assert_eq!(inbox.waiting(), (2, 2 * bytes));
        }
        assert_eq!(Inbox::new(16, 1).put(item(1)), Ok(()), "a single one of any size");
    }

    /// T15: limits can change while the component runs.
    #[test]
    fn t15_bounds_change_at_run_time() {
        let inbox = Inbox::new(1, 1 << 20);
        inbox.put(item(1)).unwrap();
        assert_eq!(inbox.put(item(2)), Err(Refused::Full));
        inbox.set_bounds(8, 1 << 20);
        assert_eq!(inbox.put(item(2)), Ok(()));
    }

    #[actix_rt::test]
    async fn senders_see_a_component_that_does_not_keep_up() {
        let inbox = Inbox::new(8, 1 << 20);
        (0..4).for_each(|id| inbox.put(item(id)).unwrap());
        assert!(!inbox.is_congested());
        inbox.put(item(4)).unwrap();
        assert!(inbox.is_congested());
        inbox.done(2, 0);
        assert!(inbox.is_congested());
        inbox.done(1, 0);
        assert!(!inbox.is_congested());
        inbox.brake().await;
    }

    #[actix_rt::test]
    async fn a_notification_of_the_server_keeps_its_order_and_always_fits() {
        let inbox = Inbox::new(1, 1);
        inbox.put(item(1)).unwrap();
        assert!(inbox.push_notification(InboxItem::Configured(Arc::default())));
        assert!(matches!(inbox.take().await, InboxItem::StanzaBatch(_)));
        inbox.done(1, item(1).bytes());
        inbox.put(item(2)).unwrap();
        assert!(matches!(inbox.take().await, InboxItem::Configured(_)));
        assert!(matches!(inbox.take().await, InboxItem::StanzaBatch(_)));
    }

    #[actix_rt::test]
    async fn a_closed_inbox_gives_back_all_in_order() {
        let inbox = Inbox::new(8, 1 << 20);
        (0..3).for_each(|id| inbox.put(item(id)).unwrap());
        let InboxItem::StanzaBatch(mut taken) = inbox.take().await else { panic!("no letters") };
        taken.pop_front();
        inbox.put(item(3)).unwrap();
        let mut back = VecDeque::new();
        inbox.close(taken, |item| back.push_back(item));
        assert_eq!(ids(&back), ["1", "2", "3"]);
        assert_eq!(inbox.put(item(4)), Err(Refused::Ending));
        assert!(!inbox.push_notification(InboxItem::Configured(Arc::default())));
    }
}
