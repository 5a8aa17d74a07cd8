//! People's names for administrators. They come from the search directory, whose entries are small, unlike vCards with photos.
//! The directory is kept whether or not XEP-0055 is enabled, and has no entry for a private vCard.

use althing_proto::jid::BareJid;
use althing_storage::{SearchDirectory, Storage, StorageError, Word};

use super::{
    ACCOUNTS_AT_ONCE, ANY_NAME, CANDIDATES, Condition, DirectoryEntry, MAX_TEXT, candidates, comparable,
    decode_entry, matches, words_of,
};
use crate::truncate_to_bytes;

/// The number of the directory's field that has the local part.
const USER_FIELD: u8 = 1;
/// Maximum number of words of a search that are looked up. The others are only compared.
const MAX_LOOKUPS: usize = 4;

/// The names in a user's profile. All are empty if there is no profile.
#[derive(Debug, Default)]
pub struct PersonName(DirectoryEntry);

impl PersonName {
    /// The given and the family name, or else the nickname.
    pub fn to_text(&self) -> Option<String> {
        let full = format!("{} {}", self.0.first, self.0.last);
        [full.trim(), self.0.nick.trim()].into_iter().find(|name| !name.is_empty()).map(str::to_owned)
    }
}

/// Returns the names of `users`, in the same order.
///
/// # Errors
/// The error of the store.
pub async fn read_names(storage: &Storage, users: &[BareJid]) -> Result<Vec<PersonName>, StorageError> {
    let mut names = Vec::with_capacity(users.len());
    for users in users.chunks(ACCOUNTS_AT_ONCE) {
        let lookups = users.iter().map(|user| {
            let local = truncate_to_bytes(user.node().map_or("", |node| node.as_str()), MAX_TEXT);
            SearchDirectory {
                domain: user.domain().as_str().to_owned(),
                word: Word { field: USER_FIELD, text: local.to_owned() },
                begins: false,
                limit: 1,
            }
        });
        let lookups: Vec<_> = lookups.collect();
        for (user, rows) in users.iter().zip(storage.ask(lookups).await?) {
            // Very long local parts can share their word.
            let own = rows.iter().find(|(owner, _)| owner == user);
            names.push(PersonName(own.and_then(|(_, shown)| decode_entry(user, shown)).unwrap_or_default()));
        }
    }
    Ok(names)
}

/// A search for people. Each of its words must begin a word of the person's names or local part, ignoring case and accents.
#[derive(Debug)]
pub struct NameSearch(Condition);

impl NameSearch {
    /// The search for the words of `text`.
    pub fn new(text: &str) -> Self {
        NameSearch(Condition { field: ANY_NAME.number, text: comparable(text), is_prefix: true })
    }

    /// Whether the search finds this person.
    pub fn matches(&self, user: &BareJid, name: &PersonName) -> bool {
        matches(user, &name.0, std::slice::from_ref(&self.0))
    }

    /// Returns the matching users who have a profile, unsorted and some repeatedly. `None` if each word is so common that the
    /// directory cannot list its users: the caller must then compare the names of all accounts.
    ///
    /// # Errors
    /// The error of the store.
    pub async fn find(&self, storage: &Storage, domain: &str) -> Result<Option<Vec<BareJid>>, StorageError> {
        let lookups = words_of(&self.0.text).into_iter().take(MAX_LOOKUPS).map(|text| SearchDirectory {
            domain: domain.to_owned(),
            word: Word { field: ANY_NAME.number, text },
            begins: true,
            limit: CANDIDATES,
        });
        let lookups: Vec<_> = lookups.collect();
        if lookups.is_empty() {
            return Ok(Some(Vec::new()));
        }

        let rarest = storage.ask(lookups).await?.into_iter().min_by_key(Vec::len).unwrap_or_default();
        if rarest.len() as u64 >= CANDIDATES {
            return Ok(None);
        }

        let mut entries = Vec::with_capacity(rarest.len());
        for (user, shown) in rarest {
            let entry = decode_entry(&user, &shown).unwrap_or_default();
            entries.push((user, entry));
        }
        // These include the profiles that an earlier release has stored without their words.
        let others = candidates(storage, domain, &self.0).await?;
        entries.extend(others.into_iter().filter_map(|(user, entry)| Some((user, entry?))));
        entries.retain(|(user, entry)| matches(user, entry, std::slice::from_ref(&self.0)));
        Ok(Some(entries.into_iter().map(|(user, _)| user).collect()))
    }
}
