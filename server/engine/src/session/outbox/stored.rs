//! The stored messages that are on their way to the client, and their acknowledgement in the store when it has them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashSet;
use tokio::time::Instant;

use althing_base::rules::queues::client_queue::Entry;
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::DeviceId;

use super::arrivals::Arrivals;
use super::carbon_copies::{CarbonCopies, CopyState};
use super::{Full, Outbox, Piece};
use crate::core::context::NodeContext;
use crate::core::why::Reason;
use crate::session::transfer::handover::UnacknowledgedStanza;

/// Acknowledges messages of one session in the store.
pub struct Acknowledger {
    /// The node.
    pub node: Arc<NodeContext>,
    /// The account.
    pub user: BareJid,
    /// The device of the session, if messages are pending for each device.
    pub device: Option<DeviceId>,
    /// The resource of the session.
    pub resource: String,
}

impl fmt::Debug for Acknowledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acknowledger").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The form in which a stanza brings a stored message to the client.
#[derive(Debug, Clone, Copy)]
pub(super) enum StoredAs {
    /// The message itself, which is pending until the client has it.
    Pending(StanzaId),
    /// A carbon copy. Its arrival does not end the delivery to other devices.
    Copy(StanzaId),
}

impl StoredAs {
    /// `None` if the stanza has no stored message.
    pub(super) fn of(stanza: &UnacknowledgedStanza) -> Option<Self> {
        stanza.pending_id.map(StoredAs::Pending).or(stanza.known.map(StoredAs::Copy))
    }
}

/// The stored messages that are on their way to the client.
#[derive(Debug, Default)]
pub(super) struct StoredInFlight {
    pub(super) acknowledger: RefCell<Option<Acknowledger>>,
    /// Messages that the client has not received yet.
    unreceived: RefCell<HashSet<StanzaId>>,
    /// Messages in the writer's buffer, each with the position of its end.
    writing: RefCell<VecDeque<(usize, StoredAs)>>,
    copies: RefCell<CarbonCopies>,
    pub(super) written: Cell<usize>,
    /// Boxed, because many sessions never get a message.
    pub(super) arrivals: RefCell<Option<Box<Arrivals>>>,
}

impl StoredInFlight {
    /// Called before the writer's buffer is filled. If it has no bytes, the messages of the previous buffer were written or
    /// discarded.
    pub(super) fn begin_buffer(&self, bytes: usize) {
        if bytes == 0 {
            self.writing.borrow_mut().clear();
            self.written.set(0);
        }
    }

    /// Records that the writer's buffer contains a stanza, which ends at `end`.
    pub(super) fn add_to_buffer(&self, stored: Option<StoredAs>, end: usize) {
        if let Some(stored) = stored {
            self.writing.borrow_mut().push_back((end, stored));
        }
    }

    /// Records that `count` more bytes of the buffer were written.
    pub(super) fn written(&self, count: usize) {
        let written = self.written.get() + count;
        self.written.set(written);
        while let Some(stored) = self.take_written(written) {
            self.arrived(Some(stored), Reason::Written);
        }
    }

    /// Removes the next message that was completely written.
    fn take_written(&self, written: usize) -> Option<StoredAs> {
        let mut writing = self.writing.borrow_mut();
        let (end, stored) = writing.front().copied()?;
        (end <= written).then(|| {
            writing.pop_front();
            stored
        })
    }

    /// Records that the client has received a stanza. `reason` says whether it has acknowledged that.
    pub(super) fn arrived(&self, stored: Option<StoredAs>, reason: Reason) {
        if let Some(StoredAs::Pending(id) | StoredAs::Copy(id)) = stored
            && let Some(arrivals) = &mut *self.arrivals.borrow_mut()
        {
            arrivals.record(id, reason);
        }

        let id = match stored {
            None => return,
            Some(StoredAs::Pending(id)) => id,
            Some(StoredAs::Copy(id)) => {
                self.copies.borrow_mut().mark_received(id);
                if !self.unreceived.borrow().contains(&id) {
                    return;
                }
                id
            }
        };
        let Some(acknowledger) = &*self.acknowledger.borrow() else { return };
        self.unreceived.borrow_mut().remove(&id);
        acknowledger.mark_received_through(id);
    }
}

impl Outbox {
    /// Appends a message that is pending in the store under `id`.
    ///
    /// # Errors
    /// [`Full`].
    pub(crate) fn push_stored(
        &self,
        entry: Entry<'_>,
        bytes: Bytes,
        id: StanzaId,
        acknowledger: impl FnOnce() -> Acknowledger,
    ) -> Result<bool, Full> {
        self.stored.acknowledger.borrow_mut().get_or_insert_with(acknowledger);
        let length = self.framing.length(&bytes);
        let since = Some(Instant::now());
        let stanza =
            UnacknowledgedStanza { bytes, elsewhere: None, known: None, pending_id: Some(id), since };
        let pushed = self.append(entry, Piece::Stanza(stanza), length)?;
        self.stored.unreceived.borrow_mut().insert(id);
        Ok(pushed)
    }

    /// Appends the carbon copy of a message that the account has received and that is stored under `id`.
    ///
    /// # Errors
    /// [`Full`].
    pub(crate) fn push_copy(&self, entry: Entry<'_>, bytes: Bytes, id: StanzaId) -> Result<bool, Full> {
        let pushed = self.push_stanza(entry, bytes, (None, Some(id)))?;
        self.stored.copies.borrow_mut().add(id, Instant::now());
        Ok(pushed)
    }

    /// Lets the carbon copy of a pending message count as the message: it leaves the store when the client has the copy. Returns
    /// `false` if there is no copy, so the message itself has to be sent.
    pub(crate) fn substitute_copy(&self, id: StanzaId, acknowledger: impl FnOnce() -> Acknowledger) -> bool {
        let Some(state) = self.stored.copies.borrow().state(id) else { return false };
        self.stored.acknowledger.borrow_mut().get_or_insert_with(acknowledger);
        match state {
            CopyState::Received => self.stored.arrived(Some(StoredAs::Pending(id)), Reason::Acknowledged),
            CopyState::Sent => self.stored.unreceived.borrow_mut().extend([id]),
        }
        true
    }

    /// Whether [`substitute_copy`](Self::substitute_copy) would succeed.
    pub(crate) fn has_copy(&self, id: StanzaId) -> bool {
        self.stored.copies.borrow().state(id).is_some()
    }

    /// Notes the messages that the client has received from an earlier actor, themselves or as copies, the oldest first.
    pub(crate) fn add_received(&self, ids: &[StanzaId]) {
        let mut copies = self.stored.copies.borrow_mut();
        let now = Instant::now();
        for id in ids {
            copies.add(*id, now);
            copies.mark_received(*id);
        }
    }

    /// Whether the client has received a carbon copy of this message.
    pub(crate) fn has_received_copy(&self, id: StanzaId) -> bool {
        self.stored.copies.borrow().state(id) == Some(CopyState::Received)
    }

    /// The messages of which the client has received carbon copies, the oldest first.
    pub(crate) fn received_copies(&self) -> Vec<StanzaId> {
        self.stored.copies.borrow().received().collect()
    }

    /// Takes over the stanzas of an interrupted stream. Some of them may be pending in the store.
    pub(super) fn add_stored(&self, stanzas: &[UnacknowledgedStanza]) {
        for stored in stanzas.iter().filter_map(StoredAs::of) {
            match stored {
                StoredAs::Pending(id) => self.stored.unreceived.borrow_mut().extend([id]),
                StoredAs::Copy(id) => self.stored.copies.borrow_mut().add(id, Instant::now()),
            }
        }
    }

    /// Sets the [`Acknowledger`] for the stored messages of a resumed stream.
    pub(crate) fn set_acknowledger(&self, acknowledger: Acknowledger) {
        self.stored.acknowledger.borrow_mut().get_or_insert(acknowledger);
    }

    /// Whether the outbox may have had stored messages.
    pub(crate) fn had_stored_messages(&self) -> bool {
        self.stored.acknowledger.borrow().is_some()
    }

    /// Whether there are stored messages that the client has not received yet.
    pub(crate) fn has_unreceived(&self) -> bool {
        !self.stored.unreceived.borrow().is_empty()
    }

    /// Whether `id` is one of them.
    pub(crate) fn is_unreceived(&self, id: StanzaId) -> bool {
        self.stored.unreceived.borrow().contains(&id)
    }

    /// Removes stored messages that are not being written yet, when the session ends. Other sessions get them.
    pub(crate) fn release_waiting(&self) {
        if self.has_unreceived() {
            self.extract_stanzas(|stanza| stanza.pending_id.is_some());
        }
    }
}
