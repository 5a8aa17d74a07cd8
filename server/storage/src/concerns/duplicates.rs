//! Messages whose id is derived from their content (XEP-0359), so that an earlier message can have the same id.

use althing_proto::stanza_id::StanzaId;

use super::archive::find_archived;
use super::inbox::find_waiting;
use super::messages::{StoreMessage, text_key};
use super::shares::{InboxShares, StoreOfflineMessage};
use super::streams::{Handled, StoreStreamMessage, stream_key};
use crate::concern::prelude::*;
use crate::keyspace::Keyspace;
use crate::outcomes::OwnerOutcome;

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Makes the store keep a message even if an earlier one has its id.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repetition {
    /// The id that the message gets in this case.
    pub id: StanzaId,
    /// When the server first received this stanza, which a resumed stream may have resent.
    pub first_attempt: Timestamp,
}

/// As [`StoreMessage`], but appends [`OwnerOutcome::Repeated`] to the outcome if an earlier message has the id. A retry of this
/// command finds its own timestamp in the rows, and so has the same outcome as the first attempt.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreDeduplicated {
    pub(crate) message: StoreMessage,
    /// See [`StoreStreamMessage::handled`].
    pub(crate) handled: Option<Handled>,
    /// See [`StoreOfflineMessage::shares`].
    pub(crate) shares: Option<InboxShares>,
    pub(crate) repetition: Option<Repetition>,
}

impl Apply for StoreDeduplicated {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        self.message.check()
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.handled.iter().map(|handled| stream_key(&handled.key.jid)));
        self.message.wants(keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreDeduplicated { mut message, handled, shares, repetition } = self;
        let first_attempt = repetition.map_or(message.stamp, |repetition| repetition.first_attempt);
        let is_repeated = is_stored_before(rows, &message, first_attempt)?;
        if let Some(repetition) = repetition.filter(|_| is_repeated) {
            message.id = repetition.id;
        }
        let mut outcomes = match (shares, handled) {
            (Some(shares), handled) => StoreOfflineMessage { message, handled, shares }.apply(rows),
            (None, Some(handled)) => StoreStreamMessage { message, handled }.apply(rows),
            (None, None) => message.apply(rows),
        }?;
        outcomes.extend(is_repeated.then_some(OwnerOutcome::Repeated));
        Ok(outcomes)
    }
}

/// Whether an owner has a message with the same id that is older than `time`.
fn is_stored_before(rows: &Tx<'_, '_>, message: &StoreMessage, time: Timestamp) -> Result<bool, Fault> {
    if rows.get(&text_key(message.id))?.is_none() {
        return Ok(false);
    }
    for owner in &message.owners {
        if find_waiting(rows, &owner.owner, message.id)?.is_some_and(|(_, row)| row.stamp < time)
            || find_archived(rows, &owner.owner, message.id)?.is_some_and(|(_, row)| row.stamp < time)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::messages::{id, message};
    use crate::conformance::{on_every_backend, with_users};
    use crate::outcomes::OwnerOutcome::{At, Repeated};
    use crate::tagged::assert_golden;
    use crate::{Command, Storage};

    on_every_backend!(a_retry_is_no_duplicate_and_a_repetition_is_stored_once);

    fn sent_at(millis: u64, repetition: Option<Repetition>) -> StoreDeduplicated {
        let message = StoreMessage { stamp: Timestamp::from_millis(millis), ..message(1, 0) };
        StoreDeduplicated { message, handled: None, shares: None, repetition }
    }

    fn repetition(millis: u64) -> Option<Repetition> {
        Some(Repetition { id: id(millis), first_attempt: Timestamp::from_millis(millis) })
    }

    async fn a_retry_is_no_duplicate_and_a_repetition_is_stored_once(storage: Storage) {
        with_users(&storage).await;
        for (what, change, outcome) in [
            ("the first attempt", sent_at(5, repetition(5)), vec![At(1), At(1)]),
            ("a retry", sent_at(5, None), vec![At(1), At(1)]),
            ("a resend on a resumed stream", sent_at(6, repetition(5)), vec![At(1), At(1)]),
            ("a duplicate", sent_at(7, None), vec![At(1), At(1), Repeated]),
            ("a repetition", sent_at(8, repetition(8)), vec![At(2), At(2), Repeated]),
            ("its retry", sent_at(8, repetition(8)), vec![At(2), At(2), Repeated]),
        ] {
            assert_eq!(storage.run(change).await, Ok(outcome), "{what}");
        }
    }

    #[test]
    fn golden_bytes() {
        let stamp = Timestamp::from_millis(5);
        let message = StoreMessage { id: id(1), stamp, xml: "x".into(), owners: Vec::new(), name: None };
        let command = Command::from(StoreDeduplicated { message, ..sent_at(5, repetition(4)) });
        assert_golden!(Command, [(format!("0514{}0501780000000001{}04", id(1), id(4)), command)]);
    }
}
