//! Banned IP addresses and networks. Each node keeps all of them in memory.

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `(` network: the [`Ban`].
const BANS: Keyspace = Keyspace::of_nobody(b'(', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[BANS];

/// Maximum number of bans.
pub const MAX_BANS: usize = 1_000;
/// Maximum length of the reason for a ban, in bytes.
pub const MAX_BAN_REASON_BYTES: usize = 200;
/// Maximum length of a network as text, in bytes.
const MAX_NETWORK_BYTES: usize = 64;

fn ban_key(network: &str) -> Vec<u8> {
    [&[BANS.kind()], network.as_bytes()].concat()
}

/// The ban of an address or network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// The address or network, in its canonical text form.
    pub network: String,
    /// When the ban was made.
    pub since: Timestamp,
    /// When it ends; `None` if it stays until it is removed.
    pub until: Option<Timestamp>,
    /// A note for operators; at most [`MAX_BAN_REASON_BYTES`].
    pub reason: Option<String>,
}

impl Ban {
    /// Whether the ban has not ended yet.
    pub fn is_active(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

/// Stores a ban, in place of an older one of the same network. Returns `false` if there are [`MAX_BANS`] that have not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutBan {
    /// The ban.
    pub ban: Ban,
}

impl Apply for PutBan {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.ban.network.len(), MAX_NETWORK_BYTES)?;
        within("note", self.ban.reason.as_ref().map_or(0, String::len), MAX_BAN_REASON_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let mut others = 0;
        for (key, value) in rows.rows(&[BANS.kind()])? {
            let old: Ban = decode(&key, &value)?;
            if !old.is_active(self.ban.since) {
                rows.remove(key);
            } else if old.network != self.ban.network {
                others += 1;
            }
        }
        if others >= MAX_BANS {
            return Ok(false);
        }
        rows.put(ban_key(&self.ban.network), &self.ban)?;
        Ok(true)
    }
}

/// Removes a ban. Returns `false` if there is none of exactly this network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveBan {
    /// The address or network, in its canonical text form.
    pub network: String,
}

impl Apply for RemoveBan {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        Ok(rows.take(ban_key(&self.network))?)
    }
}

/// All bans, sorted by their text. Those that have ended stay until the next [`PutBan`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListBans;

impl Lookup for ListBans {
    type Answer = Vec<Ban>;

    fn read(&self, rows: &Rows) -> Result<Vec<Ban>, Fault> {
        rows.scan(&[BANS.kind()], None, usize::MAX, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Storage};

    on_every_backend!(bans_are_replaced_and_removed_and_end);

    fn ban(network: &str, since: u64, until: Option<u64>) -> Ban {
        let since = Timestamp::from_millis(since);
        let until = until.map(Timestamp::from_millis);
        Ban { network: network.to_owned(), since, until, reason: None }
    }

    async fn bans_are_replaced_and_removed_and_end(storage: Storage) {
        for ban in [ban("a", 1, Some(5)), ban("b", 2, Some(4)), ban("b", 3, None), ban("c", 5, None)] {
            assert_eq!(storage.run(PutBan { ban }).await, Ok(true));
        }
        assert_eq!(storage.ask(ListBans).await.unwrap(), [ban("b", 3, None), ban("c", 5, None)]);
        for expected in [true, false] {
            assert_eq!(storage.run(RemoveBan { network: "b".to_owned() }).await, Ok(expected));
        }
    }

    #[tokio::test]
    async fn the_number_of_bans_is_limited() {
        let storage = Storage::memory();
        for number in 0..=MAX_BANS {
            let put = PutBan { ban: ban(&number.to_string(), 1, Some(9)) };
            assert_eq!(storage.run(put).await, Ok(number < MAX_BANS));
        }
        assert_eq!(storage.run(PutBan { ban: ban("0", 2, None) }).await, Ok(true));
        assert_eq!(storage.run(PutBan { ban: ban("new", 9, None) }).await, Ok(true));
    }

    #[test]
    fn golden_bytes() {
        let commands: [(&str, Command); 2] = [
            ("014a016101010500", PutBan { ban: ban("a", 1, Some(5)) }.into()),
            ("014b0161", RemoveBan { network: "a".to_owned() }.into()),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Answer, [("014a010161010000", Answer::ListBans(vec![ban("a", 1, None)]))]);
    }
}
