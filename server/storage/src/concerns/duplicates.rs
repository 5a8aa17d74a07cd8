//! Messages whose id is derived from their content (XEP-0359), so that an earlier message can have the same id.

use althing_proto::stanza_id::StanzaId;

use super::accounts::Account;
use super::archive::find_archived;
use super::inbox::find_waiting;
use super::messages::{StoreMessage, text_key};
use super::shares::{InboxShares, StoreOfflineMessage};
use super::streams::{Handled, StoreStreamMessage, stream_key};
use crate::concern::prelude::*;
use crate::keyspace::{ACCOUNTS, Keyspace};
use crate::outcomes::OwnerOutcome;

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// The facts by which the store tells a duplicate from a retry or a repetition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deduplication {
    /// When the server first received this stanza. Rows from then on are its own, so a retry is no duplicate.
    pub first_attempt: Timestamp,
    /// Whether the sender may be resending the earlier message.
    pub may_be_resend: bool,
}

impl Deduplication {
    /// The id that replaces `id` if the message is a [repetition](Recurrence::Repetition).
    pub fn repetition_id(self, id: StanzaId) -> StanzaId {
        let bits = u128::from_be_bytes(*id.as_bytes()) ^ u128::from(self.first_attempt.as_millis());
        StanzaId::from_bytes(bits.to_be_bytes())
    }
}

/// How a message relates to an earlier one with the same id. It is encoded as the number of
/// [`OwnerOutcome::Repeated`] after the outcomes of the owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recurrence {
    /// There is no earlier message.
    None = 0,
    /// It is the same message, and is not stored again.
    Duplicate = 1,
    /// It is a new message, and is stored under [another id](Deduplication::repetition_id).
    Repetition = 2,
}

impl Recurrence {
    /// Removes the report from the outcome of a [`StoreDeduplicated`].
    pub fn take_from(outcomes: &mut Vec<OwnerOutcome>) -> Self {
        match std::iter::from_fn(|| outcomes.pop_if(|last| *last == OwnerOutcome::Repeated)).count() {
            0 => Recurrence::None,
            1 => Recurrence::Duplicate,
            _ => Recurrence::Repetition,
        }
    }
}

/// As [`StoreMessage`], but the outcome also reports the message's [`Recurrence`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreDeduplicated {
    pub(crate) message: StoreMessage,
    /// See [`StoreStreamMessage::handled`].
    pub(crate) handled: Option<Handled>,
    /// See [`StoreOfflineMessage::shares`].
    pub(crate) shares: Option<InboxShares>,
    pub(crate) deduplication: Deduplication,
}

impl Apply for StoreDeduplicated {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        self.message.check()
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.handled.iter().map(|handled| stream_key(&handled.key.jid).to_vec()));
        self.message.wants(keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreDeduplicated { mut message, handled, shares, deduplication } = self;
        let recurrence = find_recurrence(rows, &message, deduplication)?;
        if recurrence == Recurrence::Repetition {
            message.id = deduplication.repetition_id(message.id);
        }
        let mut outcomes = match (shares, handled) {
            (Some(shares), handled) => StoreOfflineMessage { message, handled, shares }.apply(rows),
            (None, Some(handled)) => StoreStreamMessage { message, handled }.apply(rows),
            (None, None) => message.apply(rows),
        }?;
        outcomes.extend(std::iter::repeat_n(OwnerOutcome::Repeated, recurrence as usize));
        Ok(outcomes)
    }
}

fn find_recurrence(
    rows: &Tx<'_, '_>,
    message: &StoreMessage,
    deduplication: Deduplication,
) -> Result<Recurrence, Fault> {
    let Some(earlier) = stored_at(rows, message)?.filter(|stamp| *stamp < deduplication.first_attempt) else {
        return Ok(Recurrence::None);
    };
    let mut is_resend = deduplication.may_be_resend;
    for owner in &message.owners {
        // The other party's archive outlives a deleted account, and its name can have a new owner.
        is_resend &= rows
            .read::<Account>(&ACCOUNTS.of(&owner.owner))?
            .is_none_or(|account| account.created <= earlier);
    }
    Ok(if is_resend { Recurrence::Duplicate } else { Recurrence::Repetition })
}

/// The earliest timestamp that an owner has for a message with the same id.
fn stored_at(rows: &Tx<'_, '_>, message: &StoreMessage) -> Result<Option<Timestamp>, Fault> {
    if !rows.has(&text_key(message.id))? {
        return Ok(None);
    }
    let mut stamps = Vec::new();
    for owner in &message.owners {
        stamps.extend(find_waiting(rows, &owner.owner, message.id)?.map(|(_, row)| row.stamp));
        stamps.extend(find_archived(rows, &owner.owner, message.id)?.map(|(_, row)| row.stamp));
    }
    Ok(stamps.into_iter().min())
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

    fn sent_at(millis: u64, may_be_resend: bool) -> StoreDeduplicated {
        let stamp = Timestamp::from_millis(millis);
        let deduplication = Deduplication { first_attempt: stamp, may_be_resend };
        StoreDeduplicated {
            message: StoreMessage { stamp, ..message(1, 0) },
            handled: None,
            shares: None,
            deduplication,
        }
    }

    async fn a_retry_is_no_duplicate_and_a_repetition_is_stored_once(storage: Storage) {
        with_users(&storage).await;
        for (what, change, outcome) in [
            ("the first attempt", sent_at(500, true), vec![At(1), At(1)]),
            ("a retry", sent_at(500, true), vec![At(1), At(1)]),
            ("a retry late in a session", sent_at(500, false), vec![At(1), At(1)]),
            ("a duplicate", sent_at(600, true), vec![At(1), At(1), Repeated]),
            ("a repetition", sent_at(700, false), vec![At(2), At(2), Repeated, Repeated]),
            ("its retry", sent_at(700, false), vec![At(2), At(2), Repeated, Repeated]),
        ] {
            assert_eq!(storage.run(change).await, Ok(outcome), "{what}");
        }
    }

    #[test]
    fn golden_bytes() {
        let stamp = Timestamp::from_millis(5);
        let message = StoreMessage { id: id(1), stamp, xml: "x".into(), owners: Vec::new(), name: None };
        let command = Command::from(StoreDeduplicated { message, ..sent_at(4, true) });
        assert_golden!(Command, [(format!("0514{}050178000000000401", id(1)), command)]);
    }
}
