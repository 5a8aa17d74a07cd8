//! Push registrations, the credentials that they depend on, and their removal.

use althing_cluster::wire::{self, WireError};
use althing_proto::sasl::DeviceId;
use futures_util::future::BoxFuture;

use super::{LedgerRow, PUSH_REGISTRATIONS, PushLedger, PushServiceId, SettlePushes};
use crate::concern::prelude::*;
use crate::concerns::accounts::DISABLED;
use crate::concerns::private::namespace_key;
use crate::concerns::rooms::push_index::update_push_indexes;
use crate::{DeletePrivate, GetApiKey, LifeCycle, ListPrivate, Storage};

/// The credentials of the session that made a registration. Revoking either ends the registration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushOrigin {
    /// The device, if it has a token (XEP-0484).
    pub device: Option<DeviceId>,
    /// The id of the API key that issued the session's login token.
    pub key: Option<u64>,
}

/// The value of a private row in [`PUSH_REGISTRATIONS`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PushRegistration {
    /// The resource that has registered.
    pub resource: Option<String>,
    /// The publish options (XEP-0357 §6) as XML. Empty if there are none.
    pub options: Vec<u8>,
    /// Empty in a row of an earlier release.
    pub origin: PushOrigin,
}

impl PushRegistration {
    /// Encodes the row. The origin is appended unless it is empty.
    ///
    /// # Errors
    /// The row is too large.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        let mut row = wire::encode(&(&self.resource, &self.options))?;
        if self.origin != PushOrigin::default() {
            row.extend(wire::encode(&self.origin)?);
        }
        Ok(row)
    }

    /// As [`encode`](Self::encode), followed by the time of the registration.
    ///
    /// # Errors
    /// The row is too large.
    pub fn encode_with_time(&self, time: Timestamp) -> Result<Vec<u8>, WireError> {
        wire::encode(&(&self.resource, &self.options, &self.origin, time))
    }

    /// Decodes a row of this or an older release.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn decode(row: &[u8]) -> Result<Self, WireError> {
        Ok(Self::decode_with_time(row)?.0)
    }

    /// As [`decode`](Self::decode), with the time of the registration if the row has it.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn decode_with_time(row: &[u8]) -> Result<(Self, Option<Timestamp>), WireError> {
        let ((resource, options), rest) = wire::decode_first(row)?;
        let (origin, rest) =
            if rest.is_empty() { (PushOrigin::default(), rest) } else { wire::decode_first(rest)? };
        let time = (!rest.is_empty()).then(|| wire::decode(rest)).transpose()?;
        Ok((PushRegistration { resource, options, origin }, time))
    }
}

/// Selects registrations of an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushSelection {
    /// All of them.
    All,
    /// The one with this id.
    One(PushServiceId),
    /// Those that depend on one of these API keys.
    OfKeys(Vec<u64>),
    /// Those of one device.
    OfDevice(DeviceId),
    /// Those of all devices and API keys.
    OfTokens {
        /// A device whose registrations stay.
        except: Option<DeviceId>,
    },
}

impl PushSelection {
    /// The registrations that the commit of `change` removes.
    pub fn revoked_by(change: LifeCycle) -> Option<Self> {
        match change {
            LifeCycle::PasswordReset | LifeCycle::CredentialsRevoked => Some(PushSelection::All),
            LifeCycle::DeviceRevoked(device) => Some(PushSelection::OfDevice(device)),
            // Only the push module knows the device that has changed the password, whose registrations stay.
            LifeCycle::PasswordChanged => None,
            // Each notification checks the account and its domain.
            LifeCycle::Disabled | LifeCycle::Enabled | LifeCycle::DomainRemoved => None,
            // The account is disabled until its rows are gone.
            LifeCycle::Deleted | LifeCycle::Erased => None,
        }
    }

    /// A damaged row has no origin, and causes no notifications either.
    fn contains(&self, id: PushServiceId, row: &[u8]) -> bool {
        match (self, PushRegistration::decode(row)) {
            (PushSelection::All, _) => true,
            (PushSelection::One(wanted), _) => *wanted == id,
            (_, Err(_)) => false,
            (PushSelection::OfKeys(keys), Ok(it)) => it.origin.key.is_some_and(|key| keys.contains(&key)),
            (PushSelection::OfDevice(device), Ok(it)) => it.origin.device == Some(*device),
            (PushSelection::OfTokens { except }, Ok(it)) => {
                it.origin.key.is_some() || it.origin.device.is_some_and(|device| Some(device) != *except)
            }
        }
    }
}

/// Removes the registrations that `change` revokes, and their pending notifications.
pub(crate) fn revoke_registrations(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    change: LifeCycle,
) -> Result<(), Fault> {
    let Some(selection) = PushSelection::revoked_by(change) else { return Ok(()) };
    let prefix = namespace_key(user, PUSH_REGISTRATIONS);
    let mut removed = Vec::new();
    for (key, row) in rows.rows(&prefix)? {
        let id = PushServiceId::of(user, &String::from_utf8_lossy(&key[prefix.len()..]));
        if selection.contains(id, &row) {
            removed.push(id);
            rows.remove(key);
            update_push_indexes(rows, user, false)?;
        }
    }
    let Some(mut row) = LedgerRow::read(rows, user)? else { return Ok(()) };
    row.ledger.services.retain(|record| !removed.contains(&record.service));
    row.write(rows, user)
}

impl Storage {
    /// Removes registrations and their pending notifications, and returns their number. It can be retried after an error.
    pub fn remove_push_registrations<'a>(
        &'a self,
        user: &'a BareJid,
        selection: PushSelection,
    ) -> BoxFuture<'a, Result<u32, StorageError>> {
        Box::pin(async move {
            let mut removed = 0;
            for (key, row) in self.list(ListPrivate::of(user, PUSH_REGISTRATIONS, usize::MAX)).await? {
                if selection.contains(PushServiceId::of(user, &key), &row) {
                    let namespace = PUSH_REGISTRATIONS.to_owned();
                    removed +=
                        u32::from(self.run(DeletePrivate { user: user.clone(), namespace, key }).await?);
                }
            }
            if removed > 0 {
                self.run(SettlePushes { user: user.clone(), results: Vec::new() }).await?;
            }
            Ok(removed)
        })
    }
}

/// The ledger of an account together with everything that blocks its notifications, so that checking access needs no extra query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPushStatus {
    /// The account.
    pub user: BareJid,
    /// The API keys that its registrations depend on.
    pub keys: Vec<u64>,
}

/// The response to [`GetPushStatus`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushStatus {
    /// The ledger.
    pub ledger: Option<PushLedger>,
    /// Whether the account is disabled or is being deleted.
    pub is_disabled: bool,
    /// The requested keys that have been revoked.
    pub revoked_keys: Vec<u64>,
}

impl Lookup for GetPushStatus {
    type Answer = PushStatus;

    fn read(&self, rows: &Rows) -> Result<PushStatus, Fault> {
        let mut revoked_keys = Vec::new();
        for &id in &self.keys {
            let key = GetApiKey { id }.read(rows)?;
            revoked_keys.extend(key.is_none().then_some(id));
        }
        let is_disabled = rows.get(&DISABLED.key(&self.user))?.is_some();
        Ok(PushStatus { ledger: LedgerRow::query(rows, &self.user)?, is_disabled, revoked_keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::jid;
    use crate::tagged::assert_golden;
    use crate::{Answer, Query};

    #[test]
    fn a_row_without_an_origin_has_the_encoding_of_older_releases() {
        let old = PushRegistration {
            resource: Some("r".to_owned()),
            options: vec![9],
            ..PushRegistration::default()
        };
        let origin = PushOrigin { device: Some(DeviceId([2; 8])), key: Some(7) };
        let new = PushRegistration { origin, ..old.clone() };
        let old_row = vec![1, 1, b'r', 1, 9];
        let new_row = [old_row.clone(), vec![1], vec![2; 8], vec![1, 7]].concat();
        for (registration, row) in [(old, old_row), (new, new_row)] {
            assert_eq!(registration.encode().unwrap(), row);
            assert_eq!(PushRegistration::decode(&row).unwrap(), registration);
            let time = Timestamp::from_millis(5);
            let timed = registration.encode_with_time(time).unwrap();
            assert!(timed.starts_with(&row));
            assert_eq!(PushRegistration::decode_with_time(&timed).unwrap(), (registration, Some(time)));
        }
    }

    #[test]
    fn golden_bytes() {
        let query = GetPushStatus { user: jid("j@d"), keys: vec![7] };
        assert_golden!(Query, [("0192036a40640107", Query::GetPushStatus(query))]);
        let status = PushStatus { ledger: None, is_disabled: true, revoked_keys: vec![7] };
        assert_golden!(Answer, [("019200010107", Answer::GetPushStatus(status))]);
    }
}
