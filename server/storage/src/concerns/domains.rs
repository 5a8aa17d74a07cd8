//! Domains that were added while the server runs. Each node keeps all of them in memory.

use super::domain_settings::settings_key;
use super::events::{EVENT_LOG_KEY, EventLog};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// A backtick and the name: the [`StoredDomain`].
const DOMAINS: Keyspace = Keyspace::of_nobody(b'`', RowContent::Data);
/// 0x1d `i` name: the name of an isolated domain. 0x1d `e` address: its [event cutoff](GetEventCutoffs).
const BOUNDARIES: Keyspace = Keyspace::of_nobody(0x1d, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[DOMAINS, BOUNDARIES];

const ISOLATED: &[u8] = &[BOUNDARIES.kind(), b'i'];
const CUTOFFS: &[u8] = &[BOUNDARIES.kind(), b'e'];

/// Maximum number of stored domains.
pub const MAX_DOMAINS: usize = 500;
/// Maximum size of all addresses in a stored domain, in bytes. All domains fit into one answer.
const MAX_DOMAIN_BYTES: usize = 4_096;

fn domain_key(name: &str) -> Vec<u8> {
    [&[DOMAINS.kind()], name.as_bytes()].concat()
}

/// A domain with its settings. All addresses are in their prepared form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredDomain {
    /// The domain.
    pub name: String,
    /// The address of its rooms.
    pub rooms: String,
    /// The address of its publish-subscribe service.
    pub pubsub: String,
    /// The address of its upload service.
    pub upload: String,
    /// The accounts that administer it.
    pub admins: Vec<String>,
    /// Days after which its archived messages are deleted, 0 for never. `None`: as on the whole server.
    pub retention_days: Option<u32>,
    /// Whether it is no longer served. The row stays to describe the data that is kept.
    pub is_removed: bool,
}

impl StoredDomain {
    fn addresses(&self) -> [&String; 4] {
        [&self.name, &self.rooms, &self.pubsub, &self.upload]
    }
}

/// Creates, replaces or deletes a domain. Returns `false` if the stored one is not `old`, if another domain has one of the new
/// addresses, or if there are [`MAX_DOMAINS`] others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapDomain {
    /// The domain.
    pub name: String,
    /// The row that the caller has read.
    pub old: Option<StoredDomain>,
    /// The row that takes its place.
    pub new: Option<StoredDomain>,
}

impl Apply for SwapDomain {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        let texts = self.new.iter().flat_map(|new| new.addresses().into_iter().chain(&new.admins));
        within("domain", texts.map(String::len).sum(), MAX_DOMAIN_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let mut stored = None;
        let mut others = Vec::new();
        for (key, value) in rows.rows(&[DOMAINS.kind()])? {
            let domain: StoredDomain = decode(&key, &value)?;
            if domain.name == self.name {
                stored = Some(domain);
            } else {
                others.push(domain);
            }
        }

        // The change may be a repetition.
        if stored == self.new {
            return Ok(true);
        }
        if stored != self.old {
            return Ok(false);
        }

        let Some(new) = &self.new else {
            rows.remove(domain_key(&self.name));
            return Ok(true);
        };

        let mut taken = others.iter().flat_map(StoredDomain::addresses);
        if others.len() >= MAX_DOMAINS || taken.any(|address| new.addresses().contains(&address)) {
            return Ok(false);
        }
        rows.put(domain_key(&self.name), new)?;
        Ok(true)
    }
}

/// A [`SwapDomain`] that also sets the domain's isolation. A deleted domain loses its settings, and gets [event cutoffs](GetEventCutoffs).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDomain {
    /// The change of the other settings.
    pub swap: SwapDomain,
    /// Whether the domain is isolated afterwards. `None` keeps the setting.
    pub is_isolated: Option<bool>,
}

impl Apply for ChangeDomain {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        Apply::check(&self.swap)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let SwapDomain { name, old, new } = self.swap.clone();
        if !Apply::apply(self.swap, rows)? {
            return Ok(false);
        }
        let key = [ISOLATED, name.as_bytes()].concat();
        if new.is_none() || self.is_isolated == Some(false) {
            rows.take(key)?;
        } else if self.is_isolated == Some(true) {
            rows.put(key, &name)?;
        }
        if let (Some(deleted), None) = (old, new) {
            rows.take(settings_key(&name))?;
            record_cutoffs(rows, &deleted)?;
        }
        Ok(true)
    }
}

/// Also deletes the cutoffs whose events have expired, so that they do not accumulate.
fn record_cutoffs(rows: &mut Tx<'_, '_>, deleted: &StoredDomain) -> Result<(), Fault> {
    let log = rows.read::<EventLog>(EVENT_LOG_KEY)?.unwrap_or_default();
    for (key, value) in rows.rows(CUTOFFS)? {
        if log.main.oldest.is_none() || decode::<u64>(&key, &value)? <= log.main.expired {
            rows.remove(key);
        }
    }
    if log.main.oldest.is_some() {
        for address in [&deleted.name, &deleted.rooms] {
            rows.put([CUTOFFS, address.as_bytes()].concat(), &log.last)?;
        }
    }
    Ok(())
}

/// For each domain or room service, the number of the last event before its deletion, or 0. Events up to that one belong to a
/// previous owner of the address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetEventCutoffs {
    /// The addresses.
    pub addresses: Vec<String>,
}

impl Lookup for GetEventCutoffs {
    type Answer = Vec<u64>;

    fn read(&self, rows: &Rows) -> Result<Vec<u64>, Fault> {
        let keys = self.addresses.iter().map(|address| [CUTOFFS, address.as_bytes()].concat());
        keys.map(|key| rows.read::<u64>(&key).map(Option::unwrap_or_default)).collect()
    }
}

/// The names of the stored domains that are isolated, sorted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListIsolatedDomains;

impl Lookup for ListIsolatedDomains {
    type Answer = Vec<String>;

    fn read(&self, rows: &Rows) -> Result<Vec<String>, Fault> {
        rows.scan(ISOLATED, None, usize::MAX, |key, value| decode(&key, &value))
    }
}

/// All stored domains, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStoredDomains;

impl Lookup for ListStoredDomains {
    type Answer = Vec<StoredDomain>;

    fn read(&self, rows: &Rows) -> Result<Vec<StoredDomain>, Fault> {
        rows.scan(&[DOMAINS.kind()], None, usize::MAX, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Storage};

    on_every_backend!(of_two_changes_at_the_same_time_one_is_made, isolation_ends_with_the_domain);

    fn domain(name: &str, rooms: &str) -> StoredDomain {
        StoredDomain {
            name: name.to_owned(),
            rooms: rooms.to_owned(),
            pubsub: format!("p{name}"),
            upload: format!("u{name}"),
            admins: Vec::new(),
            retention_days: Some(7),
            is_removed: false,
        }
    }

    fn swap(name: &str, old: Option<&str>, new: Option<&str>) -> SwapDomain {
        let with_rooms = |rooms| domain(name, rooms);
        SwapDomain { name: name.to_owned(), old: old.map(with_rooms), new: new.map(with_rooms) }
    }

    async fn of_two_changes_at_the_same_time_one_is_made(storage: Storage) {
        for (change, is_made) in [
            (swap("a", None, Some("r")), true),
            (swap("a", None, Some("r")), true),
            (swap("a", None, Some("s")), false),
            (swap("b", None, Some("r")), false),
            (swap("r", None, Some("s")), false),
            (swap("b", None, Some("s")), true),
            (swap("a", Some("r"), Some("t")), true),
            (swap("a", Some("r"), None), false),
            (swap("b", Some("s"), None), true),
        ] {
            assert_eq!(storage.run(change.clone()).await, Ok(is_made), "{change:?}");
        }
        assert_eq!(storage.ask(ListStoredDomains).await.unwrap(), [domain("a", "t")]);
    }

    async fn isolation_ends_with_the_domain(storage: Storage) {
        for (swap, is_isolated, count) in [
            (swap("a", None, Some("r")), Some(true), 1),
            (swap("a", None, Some("s")), Some(false), 1),
            (swap("a", Some("r"), Some("s")), None, 1),
            (swap("a", Some("s"), None), None, 0),
        ] {
            storage.run(ChangeDomain { swap, is_isolated }).await.unwrap();
            assert_eq!(storage.ask(ListIsolatedDomains).await.unwrap().len(), count);
        }
    }

    #[tokio::test]
    async fn the_number_of_domains_is_limited() {
        let storage = Storage::memory();
        for number in 0..=MAX_DOMAINS {
            let change = swap(&number.to_string(), None, Some(&format!("r{number}")));
            assert_eq!(storage.run(change).await, Ok(number < MAX_DOMAINS));
        }
        assert_eq!(storage.run(swap("0", Some("r0"), Some("s"))).await, Ok(true));
    }

    #[test]
    fn golden_bytes() {
        let commands: [(&str, Command); 1] =
            [("023a016100010161017202706102756100010700", swap("a", None, Some("r")).into())];
        assert_golden!(Command, commands);
        let change = ChangeDomain { swap: swap("a", None, None), is_isolated: Some(true) };
        assert_golden!(Command, [("023b016100000101", Command::from(change))]);
        let answer = Answer::ListStoredDomains(vec![domain("a", "r")]);
        assert_golden!(Answer, [("023a010161017202706102756100010700", answer)]);
    }
}
