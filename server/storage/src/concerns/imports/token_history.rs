//! The last deletion of an account, and the facts that tell its old tokens from new ones. The rows outlast the account, so they have
//! only hashes of the address and of the person.

use althing_proto::stanza_id::StanzaId;

use super::OWNERS;
use crate::Person;
use crate::concern::prelude::*;
use crate::concern::within;

/// Maximum number of names that are listed or forgotten in one request.
const NAMES_PER_REQUEST: usize = 200;

pub(crate) fn name_of(user: &BareJid) -> StanzaId {
    StanzaId::derived(b"tokens", &[user.stored().as_bytes()])
}

/// The key of the current [`TokenHistory`]. The last byte keeps it apart from those of erasures, which a restore's preview collects by
/// their length.
pub(crate) fn key(name: StanzaId) -> Vec<u8> {
    [&[OWNERS.kind()], name.as_bytes().as_slice(), b"t"].concat()
}

/// The common prefix of each [`deletion_key`] in the domain of `address`.
fn domain_prefix(address: &BareJid) -> Vec<u8> {
    let hash = StanzaId::derived(b"deleted names", &[address.domain().stored().as_bytes()]);
    [&[OWNERS.kind()], hash.as_bytes().as_slice()].concat()
}

/// The key of a copy of the history as of the last deletion. These rows also list the deleted names of a domain.
fn deletion_key(domain: &BareJid, name: StanzaId) -> Vec<u8> {
    [domain_prefix(domain).as_slice(), name.as_bytes().as_slice()].concat()
}

/// The hash of the name whose history the row with this key may hold. The marks of imported rooms have keys of the same form.
pub(crate) fn name_in(key: &[u8]) -> Option<StanzaId> {
    if !OWNERS.has(key) {
        return None;
    }
    let (first, rest) = key[1..].split_first_chunk()?;
    let name = if rest == b"t" { *first } else { rest.try_into().ok()? };
    Some(StanzaId::from_bytes(name))
}

/// The history of an address: its logins with the tokens of an issuer, and its last deletion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenHistory {
    /// The longest time that a token without a time of issue had left at a login.
    pub lifetime_ms: u64,
    /// The latest time of issue that was still in the future at a login, because the issuer's clock is ahead.
    pub future_issue_ms: u64,
    /// The last deletion of the account.
    pub deletion: Option<PastDeletion>,
}

/// The deletion of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastDeletion {
    /// When the account was deleted.
    pub time: Timestamp,
    /// A hash of the person to whom the account was bound.
    pub holder: Option<StanzaId>,
}

impl PastDeletion {
    /// The deletion of an account that was bound to `holder`.
    pub fn new(time: Timestamp, holder: Option<&Person>) -> Self {
        PastDeletion { time, holder: holder.map(digest) }
    }

    /// Whether the account belonged to `person`. `None` if it was bound to nobody.
    pub fn was_of(&self, person: &Person) -> Option<bool> {
        self.holder.map(|holder| holder == digest(person))
    }
}

fn digest(person: &Person) -> StanzaId {
    StanzaId::derived(b"token holder", &[person.issuer.as_bytes(), person.id.as_bytes()])
}

/// Raises the times in a [`TokenHistory`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteTokenLogin {
    /// The account.
    pub user: BareJid,
    /// See [`TokenHistory::lifetime_ms`].
    pub lifetime_ms: u64,
    /// See [`TokenHistory::future_issue_ms`].
    pub future_issue_ms: u64,
}

impl Apply for NoteTokenLogin {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let key = key(name_of(&self.user));
        let mut history: TokenHistory = rows.read(&key)?.unwrap_or_default();
        history.lifetime_ms = history.lifetime_ms.max(self.lifetime_ms);
        history.future_issue_ms = history.future_issue_ms.max(self.future_issue_ms);
        Ok(rows.put(key, &history)?)
    }
}

/// Sets [`TokenHistory::deletion`] while a node cannot read [`SetPastDeletion`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDeletion {
    /// The account.
    pub user: BareJid,
    /// Its deletion.
    pub deletion: PastDeletion,
}

impl Apply for RecordDeletion {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let key = key(name_of(&self.user));
        let mut history: TokenHistory = rows.read(&key)?.unwrap_or_default();
        history.deletion = Some(self.deletion);
        Ok(rows.put(key, &history)?)
    }
}

/// Records the last deletion of an account, or forgets all about its name. Returns whether a deletion was recorded before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPastDeletion {
    /// The account.
    pub user: BareJid,
    /// `None` forgets the name.
    pub deletion: Option<PastDeletion>,
}

impl Apply for SetPastDeletion {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let name = name_of(&self.user);
        let before: TokenHistory = rows.read(&key(name))?.unwrap_or_default();
        if self.deletion.is_some() {
            let history = TokenHistory { deletion: self.deletion, ..before };
            rows.put(key(name), &history)?;
            rows.put(deletion_key(&self.user, name), &history)?;
        } else {
            rows.take(key(name))?;
            rows.take(deletion_key(&self.user, name))?;
        }
        Ok(before.deletion.is_some())
    }
}

/// Forgets names that [`ListDeletedNames`] has returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetDeletions {
    /// Their domain.
    pub domain: BareJid,
    /// Their hashes.
    pub names: Vec<StanzaId>,
}

impl Apply for ForgetDeletions {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.names.len(), NAMES_PER_REQUEST)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        for name in self.names {
            rows.take(key(name))?;
            rows.take(deletion_key(&self.domain, name))?;
        }
        Ok(())
    }
}

/// The hashes of some names for which [`SetPastDeletion`] has recorded a deletion. Empty only if the domain has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDeletedNames {
    /// The domain.
    pub domain: BareJid,
}

impl Lookup for ListDeletedNames {
    type Answer = Vec<StanzaId>;

    fn read(&self, rows: &Rows) -> Result<Vec<StanzaId>, Fault> {
        rows.scan(&domain_prefix(&self.domain), None, NAMES_PER_REQUEST, |key, _| {
            let name = key.last_chunk().copied().map(StanzaId::from_bytes);
            name.ok_or_else(|| Fault::Row("the row of a deleted name has no hash".to_owned()))
        })
    }
}

/// The history of an address without the logins since its last deletion, if [`SetPastDeletion`] has recorded that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetHistoryAtDeletion {
    /// The address.
    pub user: BareJid,
}

impl Lookup for GetHistoryAtDeletion {
    type Answer = Option<TokenHistory>;

    fn read(&self, rows: &Rows) -> Result<Option<TokenHistory>, Fault> {
        rows.read(&deletion_key(&self.user, name_of(&self.user)))
    }
}

/// The history of an address, which is empty if nothing was recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetTokenHistory {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetTokenHistory {
    type Answer = TokenHistory;

    fn read(&self, rows: &Rows) -> Result<TokenHistory, Fault> {
        Ok(rows.read(&key(name_of(&self.user)))?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Command, ListPastRestores, Query, Storage};

    on_every_backend!(a_domain_forgets_only_its_own_names);

    async fn a_domain_forgets_only_its_own_names(storage: Storage) {
        let deletion = Some(PastDeletion::new(Timestamp::from_millis(5), None));
        for user in ["a@d", "b@d", "a@e"] {
            assert_eq!(storage.run(SetPastDeletion { user: jid(user), deletion }).await, Ok(false));
        }

        let names = storage.ask(ListDeletedNames { domain: jid("d") }).await.unwrap();
        assert_eq!(names.len(), 2);
        storage.run(ForgetDeletions { domain: jid("d"), names }).await.unwrap();

        assert_eq!(storage.ask(ListDeletedNames { domain: jid("d") }).await, Ok(Vec::new()));
        for (user, expected) in [("a@d", None), ("b@d", None), ("a@e", deletion)] {
            assert_eq!(storage.ask(GetTokenHistory { user: jid(user) }).await.unwrap().deletion, expected);
        }
    }

    #[test]
    fn the_key_is_that_of_earlier_releases() {
        let user = jid("j@d");
        assert_eq!(key(name_of(&user)), [super::super::owner_key("tokens", &user).as_slice(), b"t"].concat());
    }

    #[test]
    fn the_encoding_is_stable() {
        let user = || BareJid::new("j@d").unwrap();
        let deletion = PastDeletion { time: Timestamp::from_millis(5), holder: None };
        let commands: [(&str, Command); 4] = [
            ("05f0036a40640708", NoteTokenLogin { user: user(), lifetime_ms: 7, future_issue_ms: 8 }.into()),
            ("05f1036a40640500", RecordDeletion { user: user(), deletion }.into()),
            ("05f2036a4064010500", SetPastDeletion { user: user(), deletion: Some(deletion) }.into()),
            ("05f3016400", ForgetDeletions { domain: jid("d"), names: Vec::new() }.into()),
        ];
        assert_golden!(Command, commands);

        let queries: [(&str, Query); 4] = [
            ("05f0036a4064", GetTokenHistory { user: user() }.into()),
            ("05f1036a4064", GetHistoryAtDeletion { user: user() }.into()),
            ("05f20164", ListDeletedNames { domain: jid("d") }.into()),
            ("05dc", ListPastRestores.into()),
        ];
        assert_golden!(Query, queries);
    }
}
