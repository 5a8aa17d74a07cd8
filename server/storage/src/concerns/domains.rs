//! Domains that were added while the server runs. Each node keeps all of them in memory.

use althing_cluster::disk::SpaceLevel;
use serde::{Deserialize, Serialize};

use crate::StorageError;
use crate::concern::{Apply, Fault, Lookup, ReadRows, Refusal, Rows, Tx, decode, within};
use crate::keyspace::{Holds, Keyspace};

/// A backtick and the name: the [`StoredDomain`].
const DOMAINS: Keyspace = Keyspace::of_nobody(b'`', Holds::Data);
pub(crate) const ROWS: &[Keyspace] = &[DOMAINS];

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
        let (mut stored, mut others) = (None, Vec::new());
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

    on_every_backend!(of_two_changes_at_the_same_time_one_is_made);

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
        let answer = Answer::ListStoredDomains(vec![domain("a", "r")]);
        assert_golden!(Answer, [("023a010161017202706102756100010700", answer)]);
    }
}
