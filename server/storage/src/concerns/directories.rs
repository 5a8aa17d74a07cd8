//! Directories (LDAP): the entry to which each account belongs, and the state of the synchronization of each domain.

mod passwords;

use althing_proto::sasl::Credentials;

use super::accounts::{Account, CreateAccount, DISABLED, ListAccounts, SetDisabled};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

pub use passwords::{DirectoryPassword, GetDirectoryPasswords, NotePasswordTime};

/// `4` user: the [`EntryLink`].
pub(super) const LINKS: Keyspace = Keyspace::of_users(b'4', RowContent::Data);
/// `:` domain NUL 0: the [`DirectoryState`]. `:` domain NUL 1 name: the name of a roster group that the directory has filled.
const DIRECTORIES: Keyspace = Keyspace::of_nobody(b':', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[LINKS, DIRECTORIES, passwords::PASSWORDS];

/// Maximum length of the id of an entry, in bytes.
pub const MAX_ENTRY_ID_BYTES: usize = 256;
/// Maximum size of the texts in one [`DirectoryChange`], in bytes.
const MAX_CHANGE_BYTES: usize = 32 << 10;
/// Maximum number of links on a page.
const LINKS_PER_PAGE: usize = 1_000;

fn state_key(domain: &str) -> Vec<u8> {
    [DIRECTORIES.of_domain(domain).as_slice(), &[0]].concat()
}

fn group_key(domain: &str, name: &str) -> Vec<u8> {
    [DIRECTORIES.of_domain(domain).as_slice(), &[1], name.as_bytes()].concat()
}

/// The relation of an account to the entry of its user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryLink {
    /// The id of the entry; empty if none is known.
    pub entry: Vec<u8>,
    /// The time at which the user was found to have left. The account's time of disabling equals it unless an operator has
    /// disabled the account.
    pub left: Option<Timestamp>,
    /// The state of the entry that the profile was copied from.
    pub profile: CopiedProfile,
}

impl EntryLink {
    /// Whether the entry with this id is not that of the account. An account whose user has left before any entry was known
    /// belongs to none.
    pub fn excludes(&self, entry: &[u8]) -> bool {
        !entry.is_empty() && self.entry != entry && (!self.entry.is_empty() || self.left.is_some())
    }

    /// Whether [`LinkAccount`] with this id would change nothing.
    pub fn is_current(&self, entry: &[u8]) -> bool {
        self.left.is_none() && (entry.is_empty() || self.entry == entry)
    }
}

/// Digests of the values of an entry that were copied into a profile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedProfile {
    /// Of the attributes that change with the entry; 0 if it has none.
    pub version: u64,
    /// Of each value, in an order that never changes; 0 for a missing one.
    pub values: Vec<u64>,
}

/// Records that the directory has an active entry for a user. Creates a missing account, without keys, and enables one that
/// [`MarkLeaver`] has disabled. Returns `false`, and does nothing, if the account belongs to another entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkAccount {
    /// The user.
    pub user: BareJid,
    /// The id of the entry; empty if the directory shows none.
    pub entry: Vec<u8>,
    /// Whether the entry also gets an account that belongs to another one.
    pub replaces: bool,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for LinkAccount {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.entry.len(), MAX_ENTRY_ID_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let LinkAccount { user, entry, replaces, now } = self;
        let mut link: EntryLink = rows.read(&LINKS.of(&user))?.unwrap_or_default();
        if link.excludes(&entry) && !replaces {
            return Ok(false);
        }

        // A new holder of the name does not have the rights of the earlier one until the next round.
        let state_key = state_key(user.domain().as_str());
        if !rows.has_account(&user)?
            && let Some(mut state) = rows.read::<DirectoryState>(&state_key)?
            && state.admins.contains(&user)
        {
            state.admins.retain(|admin| *admin != user);
            rows.put(state_key, &state)?;
        }

        let account = Account { credentials: Credentials::default(), created: now };
        CreateAccount { user: user.clone(), account }.apply(rows)?;
        let left = link.left.take();
        if left.is_some() && rows.read::<Timestamp>(&DISABLED.of(&user))? == left {
            SetDisabled { user: user.clone(), since: None }.apply(rows)?;
        }

        if !entry.is_empty() {
            link.entry = entry;
        }
        rows.put(LINKS.of(&user), &link)?;
        Ok(true)
    }
}

/// Records that the entry of a user is gone or locked, and disables the account. Returns whether it was enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkLeaver {
    /// The user.
    pub user: BareJid,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for MarkLeaver {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let MarkLeaver { user, now } = self;
        if !rows.has_account(&user)? {
            return Ok(false);
        }
        let link: EntryLink = rows.read(&LINKS.of(&user))?.unwrap_or_default();
        let is_enabled = rows.get(&DISABLED.of(&user))?.is_none();
        if is_enabled || link.left.is_none() {
            rows.put(LINKS.of(&user), &EntryLink { left: Some(now), ..link })?;
        }
        Ok(is_enabled && SetDisabled { user, since: Some(now) }.apply(rows)?)
    }
}

/// Records what was copied into the profile of a linked account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteCopiedProfile {
    /// The user.
    pub user: BareJid,
    /// The digests.
    pub profile: CopiedProfile,
}

impl Apply for NoteCopiedProfile {
    type Outcome = ();

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let key = LINKS.of(&self.user);
        let Some(link) = rows.read::<EntryLink>(&key)? else { return Ok(()) };
        Ok(rows.put(key, &EntryLink { profile: self.profile, ..link })?)
    }
}

/// The link of an account, if it has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetEntryLink {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetEntryLink {
    type Answer = Option<EntryLink>;

    fn read(&self, rows: &Rows) -> Result<Option<EntryLink>, Fault> {
        rows.read(&LINKS.of(&self.user))
    }
}

/// The links of the accounts of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntryLinks {
    /// The range of users.
    pub list: ListAccounts,
}

impl Lookup for ListEntryLinks {
    type Answer = Page<(BareJid, EntryLink)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = LINKS.of_domain(&self.list.domain);
        let after = self.list.after.as_ref().map(|user| LINKS.of(user));
        Page::read(self.list.limit, LINKS_PER_PAGE, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((LINKS.user(&key)?, decode(&key, &value)?))
            })
        })
    }
}

impl Paginate for ListEntryLinks {
    type Row = (BareJid, EntryLink);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListEntryLinks { list: self.list.after(last.map(|(user, _)| user), limit) }
    }

    fn limit(&self) -> u64 {
        self.list.limit
    }
}

/// The state of the synchronization of a domain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryState {
    /// The number of the last request for a round.
    pub requested: u32,
    /// The number of the last request for a forced round.
    pub forced: u32,
    /// The members of the group of administrators.
    pub admins: Vec<BareJid>,
    /// The result of the last round.
    pub report: Option<SyncReport>,
    /// The end of the last round without a failure.
    pub last_success: Option<Timestamp>,
}

/// The result of a round of synchronization.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReport {
    /// The number of the last request before the round began.
    pub request: u32,
    /// The end of the round.
    pub ended: Timestamp,
    /// Its counts.
    pub counts: SyncCounts,
    /// The first of its problems, for the operator.
    pub problems: Vec<String>,
    /// The reason why it has ended early, for the operator.
    pub failure: Option<String>,
}

/// The counts of a round of synchronization.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncCounts {
    /// Active users of the directory.
    pub users: u32,
    /// Accounts that were created, or whose users have returned.
    pub joined: u32,
    /// Accounts that were disabled.
    pub left: u32,
    /// Profiles that have changed.
    pub profiles: u32,
    /// Members that were added to groups and rooms, or removed.
    pub memberships: u32,
    /// Entries, photos and members that were skipped.
    pub problems: u32,
}

/// A change of the state of a domain's synchronization.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryChange {
    /// Requests a round.
    Request {
        /// Whether the round is forced.
        is_forced: bool,
    },
    /// Replaces the administrators.
    Admins(Vec<BareJid>),
    /// Records whether a roster group has members from the directory.
    Group {
        /// The name of the group.
        name: String,
        /// `false` deletes the record.
        is_filled: bool,
    },
    /// Records the result of a round.
    Report(Box<SyncReport>),
}

/// Changes the state of a domain's synchronization. Returns the number of the last request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDirectory {
    /// The domain.
    pub domain: String,
    /// The change.
    pub change: DirectoryChange,
}

impl Apply for ChangeDirectory {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        let size = match &self.change {
            DirectoryChange::Request { .. } => 0,
            DirectoryChange::Admins(admins) => admins.iter().map(|admin| admin.as_str().len()).sum(),
            DirectoryChange::Group { name, .. } => name.len(),
            DirectoryChange::Report(report) => {
                report.problems.iter().chain(&report.failure).map(String::len).sum()
            }
        };
        within("value", size, MAX_CHANGE_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        let key = state_key(&self.domain);
        let mut state: DirectoryState = rows.read(&key)?.unwrap_or_default();
        match self.change {
            DirectoryChange::Request { is_forced } => {
                state.requested = state.requested.saturating_add(1);
                if is_forced {
                    state.forced = state.requested;
                }
            }
            DirectoryChange::Admins(admins) => state.admins = admins,
            DirectoryChange::Group { name, is_filled: true } => {
                rows.put(group_key(&self.domain, &name), &name)?;
            }
            DirectoryChange::Group { name, is_filled: false } => rows.remove(group_key(&self.domain, &name)),
            DirectoryChange::Report(report) => {
                if report.failure.is_none() {
                    state.last_success = Some(report.ended);
                }
                state.report = Some(*report);
            }
        }
        rows.put(key, &state)?;
        Ok(state.requested)
    }
}

/// The state of the synchronization of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDirectoryState {
    /// The domain.
    pub domain: String,
}

impl Lookup for GetDirectoryState {
    type Answer = Box<DirectoryState>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Ok(Box::new(rows.read(&state_key(&self.domain))?.unwrap_or_default()))
    }
}

/// The names of the roster groups that have members from the directory of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDirectoryGroups {
    /// The domain.
    pub domain: String,
}

impl Lookup for ListDirectoryGroups {
    type Answer = Vec<String>;

    fn read(&self, rows: &Rows) -> Result<Vec<String>, Fault> {
        rows.scan(&group_key(&self.domain, ""), None, usize::MAX, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, DeleteAccount, GetAccountStatus, Query, Storage};

    on_every_backend!(an_account_follows_its_entry_but_an_operator_prevails);

    fn link(entry: u8, replaces: bool) -> LinkAccount {
        LinkAccount { user: jid("j@d"), entry: vec![entry], replaces, now: Timestamp::from_millis(1) }
    }

    fn leave(at: u64) -> MarkLeaver {
        MarkLeaver { user: jid("j@d"), now: Timestamp::from_millis(at) }
    }

    async fn is_disabled(storage: &Storage) -> bool {
        storage.ask(GetAccountStatus { user: jid("j@d") }).await.unwrap().unwrap().disabled.is_some()
    }

    async fn an_account_follows_its_entry_but_an_operator_prevails(storage: Storage) {
        assert_eq!(storage.run(link(1, false)).await, Ok(true));
        assert_eq!(storage.run(leave(2)).await, Ok(true));
        assert_eq!(storage.run(leave(3)).await, Ok(false));
        assert_eq!(storage.run(link(2, false)).await, Ok(false));
        assert!(is_disabled(&storage).await);
        assert_eq!(storage.run(link(2, true)).await, Ok(true));
        assert!(!is_disabled(&storage).await);

        storage.run(leave(4)).await.unwrap();
        storage.run(SetDisabled { user: jid("j@d"), since: Some(Timestamp::from_millis(5)) }).await.unwrap();
        assert_eq!(storage.run(link(2, false)).await, Ok(true));
        assert!(is_disabled(&storage).await);

        storage.run(DeleteAccount { user: jid("j@d") }).await.unwrap();
        assert_eq!(storage.run(link(3, false)).await, Ok(true));
        let links = storage.list(ListEntryLinks { list: ListAccounts::of("d", None, 9) }).await.unwrap();
        assert_eq!(links, [(jid("j@d"), EntryLink { entry: vec![3], ..EntryLink::default() })]);
    }

    #[test]
    fn golden_bytes() {
        let user = jid("j@d");
        let now = Timestamp::from_millis(7);
        let profile = CopiedProfile { version: 1, values: vec![2] };
        let counts = SyncCounts { users: 1, joined: 2, left: 3, profiles: 4, memberships: 5, problems: 6 };
        let report = SyncReport { request: 9, ended: now, counts, problems: vec!["p".into()], failure: None };
        let change = |change| Command::from(ChangeDirectory { domain: "d".to_owned(), change });
        let commands: [(&str, Command); 7] = [
            ("0212036a406401050101", link(5, true).into()),
            ("0213036a406407", leave(7).into()),
            ("0214036a4064010102", NoteCopiedProfile { user: user.clone(), profile: profile.clone() }.into()),
            ("021501640001", change(DirectoryChange::Request { is_forced: true })),
            ("021501640101036a4064", change(DirectoryChange::Admins(vec![user.clone()]))),
            ("0215016402016701", change(DirectoryChange::Group { name: "g".to_owned(), is_filled: true })),
            ("0215016403090701020304050601017000", change(DirectoryChange::Report(Box::new(report)))),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Query, [("0212036a4064", Query::from(GetEntryLink { user: user.clone() }))]);
        let state = DirectoryState { requested: 2, forced: 1, admins: vec![user], ..Default::default() };
        let link = EntryLink { entry: vec![5], left: Some(now), profile };
        let answers = [
            ("02120101050107010102", Answer::GetEntryLink(Some(link))),
            ("0214020101036a40640000", Answer::GetDirectoryState(Box::new(state))),
        ];
        assert_golden!(Answer, answers);
    }
}
