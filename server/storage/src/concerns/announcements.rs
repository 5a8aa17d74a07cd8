//! The addresses on other servers that see a session as available. If the session is lost with its node, they get its
//! unavailable presence from these rows.

use std::collections::BTreeMap;

use althing_cluster::routes::BindIndex;
use althing_proto::jid::{FullJid, Jid};
use althing_proto::stream::server::Pair;
use bytes::Bytes;

use super::outbox::{self, OutboundRow, OutboxLimits};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, LockScope, RowContent};
use crate::outcomes::Withdrawal;

/// `Q` full JID NUL first bind: the [`Announcement`]. The rows outlive a deleted account, as its sessions may.
const ANNOUNCEMENTS: Keyspace =
    Keyspace::of_nobody(b'Q', RowContent::Data).locked_by(LockScope::Fields(1)).left_out().with_sessions();
/// `Y` full JID NUL first bind: the receivers. They have a row of their own, so that a listing does not read them.
const RECEIVERS: Keyspace =
    Keyspace::of_nobody(b'Y', RowContent::Data).locked_by(LockScope::Fields(1)).left_out().with_sessions();
pub(crate) const ROWS: &[Keyspace] = &[ANNOUNCEMENTS, RECEIVERS];

/// Maximum size of the addresses of one session's receivers, in bytes.
pub const MAX_RECEIVER_BYTES: usize = 256 << 10;

/// Maximum number of rows in the answer to [`ListAnnouncements`].
pub const LISTED_ANNOUNCEMENTS: usize = 500;

/// A session that has sent available presence to another server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The address of the session.
    pub jid: FullJid,
    /// The bind with which the session first wrote the row. It identifies the session, also after a move.
    pub first_bind: BindIndex,
    /// The bind with which the session last wrote the row.
    pub bind: BindIndex,
}

impl Announcement {
    fn key(&self, kind: &Keyspace) -> Vec<u8> {
        [prefix(kind, &self.jid).as_slice(), &self.first_bind.0.to_be_bytes()].concat()
    }
}

fn prefix(kind: &Keyspace, jid: &FullJid) -> Vec<u8> {
    [&[kind.kind()], jid.stored().as_bytes(), &[0]].concat()
}

/// Replaces the receivers of a session. Returns whether an earlier session with this address has left a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAnnouncement {
    /// The session.
    pub session: Announcement,
    /// The receivers, with at most [`MAX_RECEIVER_BYTES`]. Without any, the rows are deleted.
    pub receivers: Vec<Jid>,
}

impl Apply for RecordAnnouncement {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        within("value", self.receivers.iter().map(|jid| jid.as_str().len()).sum(), MAX_RECEIVER_BYTES)
    }

    fn needed_space(&self) -> SpaceLevel {
        if self.receivers.is_empty() { SpaceLevel::Nothing } else { SpaceLevel::Routes }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = self.session.key(&ANNOUNCEMENTS);
        let receivers_key = self.session.key(&RECEIVERS);
        let first = rows.keys(&prefix(&ANNOUNCEMENTS, &self.session.jid), 1)?;
        let has_predecessor = first.iter().any(|other| *other < key);
        if self.receivers.is_empty() {
            rows.remove(key);
            rows.remove(receivers_key);
        } else {
            rows.put(key, &self.session)?;
            rows.put(receivers_key, &self.receivers)?;
        }
        Ok(has_predecessor)
    }
}

/// Deletes the rows of a session and puts its unavailable presence into the outboxes of its receivers, so that it is
/// sent once, whichever node fails. The outcome is empty if the rows are gone already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawAnnouncement {
    /// The session.
    pub session: Announcement,
    /// The unavailable presence, without `to`.
    pub xml: Bytes,
    /// The current time.
    pub now: Timestamp,
    /// The capacity of each outbox.
    pub limits: OutboxLimits,
}

impl Apply for WithdrawAnnouncement {
    type Outcome = Vec<Withdrawal>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Withdrawal>, Refusal> {
        let receivers_key = self.session.key(&RECEIVERS);
        let receivers: Vec<Jid> = rows.read(&receivers_key)?.unwrap_or_default();
        rows.remove(receivers_key);
        rows.remove(self.session.key(&ANNOUNCEMENTS));
        let from = Jid::from(self.session.jid);
        let mut by_pair: BTreeMap<Pair, Vec<Jid>> = BTreeMap::new();
        for receiver in receivers {
            by_pair.entry(Pair::of(&from, &receiver)).or_default().push(receiver);
        }
        let mut withdrawals = Vec::new();
        for (pair, to) in by_pair {
            let row = OutboundRow { from: from.clone(), to, stamp: self.now, xml: self.xml.clone() };
            let number = outbox::append(rows, &pair, &row, self.limits)?;
            withdrawals.push(Withdrawal { pair, number });
        }
        Ok(withdrawals)
    }
}

/// Up to [`LISTED_ANNOUNCEMENTS`] sessions that have a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAnnouncements {
    /// Selects the sessions with this address. `None` selects all.
    pub of: Option<FullJid>,
    /// The last session of the previous answer.
    pub after: Option<Announcement>,
}

impl Lookup for ListAnnouncements {
    type Answer = Vec<Announcement>;

    fn read(&self, rows: &Rows) -> Result<Vec<Announcement>, Fault> {
        let selected =
            self.of.as_ref().map_or_else(|| vec![ANNOUNCEMENTS.kind()], |jid| prefix(&ANNOUNCEMENTS, jid));
        let after = self.after.as_ref().map(|after| after.key(&ANNOUNCEMENTS));
        rows.scan(&selected, after.as_deref(), LISTED_ANNOUNCEMENTS, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Query, Storage};

    fn session(jid: &str, bind: u64) -> Announcement {
        Announcement { jid: FullJid::new(jid).unwrap(), first_bind: BindIndex(bind), bind: BindIndex(bind) }
    }

    fn record(session: &Announcement, receivers: &[&str]) -> RecordAnnouncement {
        let receivers = receivers.iter().map(|jid| Jid::new(jid).unwrap()).collect();
        RecordAnnouncement { session: session.clone(), receivers }
    }

    on_every_backend!(a_session_is_withdrawn_once_and_its_successor_stays,);

    async fn a_session_is_withdrawn_once_and_its_successor_stays(storage: Storage) {
        let old = session("a@b/r", 1);
        let new = session("a@b/r", 2);
        let other = session("a@b/rr", 3);
        assert!(!storage.run(record(&old, &["c@d", "e@d", "room@f/nick"])).await.unwrap());
        assert!(!storage.run(record(&other, &["c@d"])).await.unwrap());
        assert!(storage.run(record(&new, &["c@d"])).await.unwrap());
        let withdraw = WithdrawAnnouncement {
            session: old,
            xml: Bytes::from_static(b"<presence/>"),
            now: Timestamp::from_millis(1),
            limits: OutboxLimits { rows: 9, bytes: 9_999, rows_per_sender: 9 },
        };
        let appended = storage.run(withdraw.clone()).await.unwrap();
        let domains: Vec<_> =
            appended.iter().map(|row| (row.pair.remote().as_str(), row.number.is_some())).collect();
        assert_eq!(domains, [("d", true), ("f", true)]);
        assert!(storage.run(withdraw).await.unwrap().is_empty());
        assert!(!storage.run(record(&other, &[])).await.unwrap());
        assert_eq!(storage.ask(ListAnnouncements { of: None, after: None }).await.unwrap(), [new]);
    }

    #[test]
    fn golden_bytes() {
        let change = Command::RecordAnnouncement(record(&session("a@b/r", 1), &["c@d"]));
        assert_golden!(Command, [("00fa056140622f7201010103634064", change)]);
        let list = Query::ListAnnouncements(ListAnnouncements { of: None, after: None });
        assert_golden!(Query, [("00fa0000", list)]);
    }
}
