//! The status that the event log has last reported for each account.

use super::events::{self, EventKind, Fact, PresenceStatus};
use crate::MAX_PAGE;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `0xb8` user: the [`PresenceStatus`], unless it is offline.
const REPORTED: Keyspace = Keyspace::of_users(0xb8, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[REPORTED];

/// Writes an event for each account whose status differs from the last reported one. Does nothing while the kind is off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportPresence(pub Vec<(BareJid, PresenceStatus)>);

impl Apply for ReportPresence {
    type Outcome = ();

    fn check(&self) -> Result<(), StorageError> {
        within("list of owners", self.0.len(), MAX_PAGE)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.0.iter().map(|(user, _)| REPORTED.of(user)));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        if !events::is_on(rows, EventKind::AccountPresence)? {
            return Ok(());
        }
        for (user, status) in self.0 {
            let key = REPORTED.of(&user);
            if rows.read::<PresenceStatus>(&key)?.unwrap_or_default() == status || !rows.has_account(&user)? {
                continue;
            }
            match status {
                PresenceStatus::Offline => rows.remove(key),
                _ => rows.put(key, &status)?,
            }
            events::record(rows, || Fact::AccountPresence { user, status })?;
        }
        Ok(())
    }
}

/// The last reported status of each of these accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetReportedPresence(pub Vec<BareJid>);

impl Lookup for GetReportedPresence {
    type Answer = Vec<PresenceStatus>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of owners", self.0.len(), MAX_PAGE)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        self.0
            .iter()
            .map(|user| Ok(rows.read::<PresenceStatus>(&REPORTED.of(user))?.unwrap_or_default()))
            .collect()
    }
}

/// A page of the accounts that were last reported as connected or sleeping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListReportedOnline {
    /// The last account of the previous page.
    pub after: Option<BareJid>,
}

impl Lookup for ListReportedOnline {
    type Answer = Page<BareJid>;

    fn read(&self, rows: &Rows) -> Result<Page<BareJid>, Fault> {
        let after = self.after.as_ref().map(|user| REPORTED.of(user));
        Page::read(u64::MAX, MAX_PAGE, |limit| {
            rows.scan(&[REPORTED.kind()], after.as_deref(), limit, |key, _| REPORTED.user(&key))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Command, CreateAccount, EventKinds, FindNewEvents, Storage, SwitchEvents};

    on_every_backend!(only_changes_are_reported_and_only_on_request);

    async fn only_changes_are_reported_and_only_on_request(storage: Storage) {
        let report = |status| ReportPresence(vec![(jid("j@d"), status), (jid("nobody@d"), status)]);
        let enable = |enable| SwitchEvents { enable, disable: EventKinds::default() };
        let online = async || storage.ask(ListReportedOnline { after: None }).await.unwrap().rows;
        storage.run(CreateAccount { user: jid("j@d"), account: account(1) }).await.unwrap();
        storage.run(enable(EventKinds::ALL)).await.unwrap();
        storage.run(report(PresenceStatus::Connected)).await.unwrap();
        assert!(online().await.is_empty());
        storage.run(enable(EventKind::AccountPresence.into())).await.unwrap();
        for _ in 0..2 {
            storage.run(report(PresenceStatus::Sleeping)).await.unwrap();
        }
        assert_eq!(online().await, [jid("j@d")]);
        assert_eq!(storage.ask(FindNewEvents).await.unwrap().keys.len(), 1);
        storage.run(report(PresenceStatus::Offline)).await.unwrap();
        assert!(online().await.is_empty());
    }

    #[test]
    fn golden_bytes() {
        let report = ReportPresence(vec![(jid("j@d"), PresenceStatus::Connected)]);
        assert_golden!(Command, [("03a201036a406402", Command::from(report))]);
    }
}
