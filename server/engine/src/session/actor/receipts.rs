//! Messages for which the client owes a receipt (`modules/receipts.rs`).

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use minidom::Element;
use tokio::time::Instant;

use althing_base::rules::queues::client_queue::Entry;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::time::Timestamp;

use super::Session;
use crate::core::effect::{Effect, Receipt, SessionChange};
use crate::routing::messages::inbox::Reader;
use crate::session::outbox::Full;

/// How often a session checks for late receipts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Session {
    /// Writes a message that stays in the store until the client sends a receipt for it.
    pub(crate) fn push_for_receipt(
        &mut self,
        entry: Entry<'_>,
        stanza: &Stanza,
        bytes: Bytes,
        id: StanzaId,
    ) -> Result<bool, Full> {
        let name = stanza.id().map(|name| self.node.seen_keys.hash_one(name));
        if self.receipts.sent(id, name, self.node.now()) == Err(TooMany) {
            self.give_up("too many receipts are outstanding");
            return Ok(false);
        }
        self.receipt_check.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);
        self.outbox.push(entry, bytes)
    }

    /// Processes a receipt: the client has the message. A receipt for an unknown message has no effect.
    pub(crate) fn take_receipt(&mut self, receipt: &Receipt) {
        let id = match receipt {
            Receipt::Id(id) => Some(*id),
            Receipt::Name(name) => {
                name.parse().ok().or_else(|| self.receipts.named(self.node.seen_keys.hash_one(name.as_str())))
            }
        };
        if let Some(id) = id {
            self.receipts.received(id);
            self.outbox.record_receipt(id);
            self.acknowledge_out_of_order(id);
        }
    }

    /// R8: processes a receipt in the form of older clients, an IQ of type `crs`, which RFC 6120 does not define. Returns all
    /// other elements.
    pub(crate) fn legacy_receipt(&mut self, element: Element) -> Option<Element> {
        let is_one = element.is("iq", ns::CLIENT)
            && element.attr("type") == Some("crs")
            && element.children().next().is_none();
        if !is_one || !self.node.config().receipts.legacy_crs {
            return Some(element);
        }
        // Without an id it has no effect and no answer.
        if let Some(name) = element.attr("id").filter(|name| !name.is_empty()) {
            self.take_receipt(&Receipt::Name(name.to_owned()));
        }
        None
    }

    fn give_up(&mut self, text: &str) {
        self.close_stream(StreamError::new(StreamCondition::ConnectionTimeout, text));
    }

    /// Resends the messages whose receipts are late.
    pub(super) fn check_receipts(&mut self) {
        if self.check_over() {
            return;
        }

        self.receipt_check = (!self.receipts.is_empty()).then(|| Instant::now() + CHECK_INTERVAL);
        if !self.node.lease.holds() || self.receipts.is_empty() {
            return;
        }
        if !self.outbox.is_open() {
            self.receipts.restart_time_limits(self.node.now());
            return;
        }

        let config = self.node.config();
        let repeat = config.receipts.repeat();
        let validity = config.receipts.validity();
        match self.receipts.due(self.node.now(), repeat, validity) {
            Due::TooOld => self.give_up("a receipt is overdue"),
            Due::Again(ids) if !ids.is_empty() => {
                // Those that are gone get a receipt below, which is not the client's. The others are written anew.
                self.outbox.forget_arrivals(&ids);
                let reader = Reader::new(&self.node, &self.state);
                actix_rt::spawn(async move {
                    // If the store does not answer, a later check tries again.
                    let Ok((messages, gone)) = reader.again(&ids).await else { return };
                    reader.show(messages).await;
                    let gone = gone.into_iter().map(|id| SessionChange::Receipt(Receipt::Id(id)));
                    reader.return_effects(gone.map(Effect::Session).collect()).await;
                });
            }
            Due::Again(_) => {}
        }
    }
}

/// Maximum number of receipts that a client may owe. If it owes more, its session ends.
const MAX_OWED: usize = 1_024;

/// The messages without a receipt, in the order in which they were sent.
#[derive(Debug, Default)]
pub(crate) struct PendingReceipts {
    next: u64,
    messages: BTreeMap<u64, Message>,
    by_id: HashMap<StanzaId, u64>,
    /// Whether the client has sent any receipt.
    given: bool,
}

#[derive(Debug)]
struct Message {
    id: StanzaId,
    /// The hash of the `id` attribute that the sender has chosen. Older clients use it in receipts.
    name: Option<u64>,
    first: Timestamp,
    last: Timestamp,
}

/// What has to be done about missing receipts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Due {
    /// Send these messages again, oldest first.
    Again(Vec<StanzaId>),
    /// End the session: a receipt is missing for too long.
    TooOld,
}

/// The client owes too many receipts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooMany;

impl PendingReceipts {
    /// Records that a message is sent to the client. If it is sent again, the time of the first attempt remains.
    ///
    /// # Errors
    /// [`TooMany`].
    pub(crate) fn sent(&mut self, id: StanzaId, name: Option<u64>, now: Timestamp) -> Result<(), TooMany> {
        if self.by_id.contains_key(&id) {
            return Ok(());
        }
        if self.messages.len() >= MAX_OWED {
            return Err(TooMany);
        }
        self.by_id.insert(id, self.next);
        self.messages.insert(self.next, Message { id, name, first: now, last: now });
        self.next += 1;
        Ok(())
    }

    /// Records a receipt. Returns whether the client owed it.
    pub(crate) fn received(&mut self, id: StanzaId) -> bool {
        self.given = true;
        let number = self.by_id.remove(&id);
        number.is_some_and(|number| self.messages.remove(&number).is_some())
    }

    /// The oldest message of that name for which a receipt is owed.
    pub(crate) fn named(&self, name: u64) -> Option<StanzaId> {
        self.messages.values().find(|message| message.name == Some(name)).map(|message| message.id)
    }

    /// Whether the client has ever sent a receipt. If so, an acknowledgement may still be on its way to the store.
    pub(crate) fn has_given(&self) -> bool {
        self.given
    }

    /// Whether the client owes no receipt.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Restarts the time limits of all messages at `now`: nothing is sent to a client without a connection (R4).
    pub(crate) fn restart_time_limits(&mut self, now: Timestamp) {
        for message in self.messages.values_mut() {
            message.first = now;
            message.last = now;
        }
    }

    /// Returns what has to be done at `now`. A message is sent again after `repeat`. If it was first sent `validity` ago, its
    /// receipt is too late.
    pub(crate) fn due(&mut self, now: Timestamp, repeat: Duration, validity: Duration) -> Due {
        if self.messages.values().any(|message| message.first.after(validity) <= now) {
            return Due::TooOld;
        }
        let mut again = Vec::new();
        for message in self.messages.values_mut().filter(|message| message.last.after(repeat) <= now) {
            message.last = now;
            again.push(message.id);
        }
        Due::Again(again)
    }
}

#[cfg(test)]
mod receipts_tests {
    use super::*;

    const RESEND_INTERVAL: Duration = Duration::from_secs(3);
    const MAX_AGE: Duration = Duration::from_secs(10);

    fn id(number: u8) -> StanzaId {
        StanzaId::from_bytes([number; 16])
    }

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1_000)
    }

    /// R2, R3, R6: messages without a receipt are sent again after their time, in order of creation. The others are not.
    #[test]
    fn r2_r3_r6_it_is_sent_again_by_age_and_in_order_until_the_receipt() {
        let mut owed = PendingReceipts::default();
        for (number, second) in [(9, 0), (2, 0), (7, 1)] {
            owed.sent(id(number), None, at(second)).unwrap();
        }
        assert_eq!(owed.due(at(2), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![]));
        assert_eq!(owed.due(at(3), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![id(9), id(2)]));
        assert_eq!(owed.due(at(4), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![id(7)]));
        assert!(owed.received(id(2)) && !owed.received(id(2)), "the second receipt does nothing");
        assert_eq!(owed.due(at(7), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![id(9), id(7)]));
        assert!(owed.received(id(9)) && owed.received(id(7)) && owed.is_empty());
        assert_eq!(owed.due(at(100), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![]));
    }

    /// R4: the time limit counts from the first attempt.
    #[test]
    fn r4_one_that_is_owed_for_too_long_ends_the_session() {
        let mut owed = PendingReceipts::default();
        owed.sent(id(1), None, at(0)).unwrap();
        for second in [3, 6, 9] {
            assert_eq!(owed.due(at(second), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![id(1)]));
            owed.sent(id(1), None, at(second)).unwrap();
        }
        assert_eq!(owed.due(at(10), RESEND_INTERVAL, MAX_AGE), Due::TooOld);
    }

    /// R4: the time limit applies only while the device is connected.
    #[test]
    fn r4_nothing_grows_older_while_the_client_is_away() {
        let mut owed = PendingReceipts::default();
        owed.sent(id(1), None, at(0)).unwrap();
        (1..300).for_each(|second| owed.restart_time_limits(at(second)));
        assert_eq!(owed.due(at(301), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![]));
        assert_eq!(owed.due(at(302), RESEND_INTERVAL, MAX_AGE), Due::Again(vec![id(1)]));
        assert_eq!(owed.due(at(309), RESEND_INTERVAL, MAX_AGE), Due::TooOld);
    }

    #[test]
    fn what_is_owed_is_bounded_and_found_by_name() {
        let mut owed = PendingReceipts::default();
        for number in 0..MAX_OWED {
            let id = StanzaId::derived(b"", &[&number.to_be_bytes()]);
            owed.sent(id, Some(number as u64 / 2), at(0)).unwrap();
        }
        assert_eq!(owed.sent(id(1), None, at(0)), Err(TooMany));
        assert_eq!(owed.named(1), Some(StanzaId::derived(b"", &[&2_usize.to_be_bytes()])), "the oldest");
        assert_eq!(owed.named(MAX_OWED as u64), None);
    }
}
