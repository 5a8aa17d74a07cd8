//! Documents: data of a user that is too large for one row, such as vCards, and the directory of words by which users
//! are found.
//!
//! A document is written in parts, because each entry of the log has a limited size. The last part replaces the old
//! document, so a reader gets either the old or the new one completely.

use std::hash::{BuildHasher as _, RandomState};

use althing_proto::jid::Jid;
use bytes::Bytes;

use crate::concern::prelude::*;
use crate::concern::{Tree, within};
use crate::keyspace::{Keyspace, RowContent};

/// `d` user length(name, u16) name 0: the [`DocumentRow`]. `d` user length(name, u16) name 1 upload (u64) part (u32):
/// the bytes of a part.
const DOCUMENTS: Keyspace = Keyspace::of_users(b'd', RowContent::Data);
/// `w` domain NUL field word NUL local-part: what the directory shows of a user. The word has no NUL, since XML has
/// none.
const WORDS: Keyspace = Keyspace::of_users_with_more(b'w', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[DOCUMENTS, WORDS];

/// Maximum size of the content of a document, in bytes.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 20;
/// Maximum size of a document's name, of its note, and of a word of the directory, in bytes.
pub const MAX_NOTE_BYTES: usize = 1 << 10;
/// Maximum number of words by which the directory finds a document.
pub const MAX_WORDS: usize = 16;
/// Maximum size of what the directory shows of a document, in bytes.
pub(crate) const MAX_SHOWN_BYTES: usize = 2 << 10;

/// Maximum size of a part in bytes. The change with its addresses stays below 64 KiB, the usual size of a log entry.
pub(crate) const PART_BYTES: usize = 48 << 10;

/// Maximum number of entries in an answer of the directory. The largest ones still fit into a frame between nodes.
const FOUND: usize = 1_000;

/// The description of a document, without its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentHead {
    /// Counts the versions of the document, from 1.
    pub revision: u64,
    /// A note about the content, for the module that stores the document.
    pub note: Bytes,
}

/// A document as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// Revision and note.
    pub head: DocumentHead,
    /// The content.
    pub content: Bytes,
}

/// A document to be stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewDocument {
    /// The content; at most [`MAX_DOCUMENT_BYTES`].
    pub content: Bytes,
    /// A note that can be read without the content; at most [`MAX_NOTE_BYTES`].
    pub note: Bytes,
    /// The words by which the directory finds the user, each in a field that the module numbers; at most [`MAX_WORDS`].
    /// A user has one entry per word. If several documents have the same word, the entry is that of the document that
    /// was stored last.
    pub words: Vec<Word>,
    /// What a search in the directory returns for the user; at most [`MAX_SHOWN_BYTES`].
    pub shown: Bytes,
}

/// A word of the directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Word {
    /// The field of the word.
    pub field: u8,
    /// The word. It is compared byte by byte.
    pub text: String,
}

/// The row that names the current parts of a document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DocumentRow {
    /// The number of versions.
    revision: u64,
    /// The upload that the parts belong to.
    upload: u64,
    /// The module's note.
    note: Bytes,
    /// The words of the directory. They are deleted with the document.
    words: Vec<Word>,
}

fn name_key(user: &BareJid, name: &str, behind: u8) -> Vec<u8> {
    let mut key = DOCUMENTS.of(user);
    key.extend_from_slice(&u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes());
    key.extend_from_slice(name.as_bytes());
    key.push(behind);
    key
}

/// The key of the [`DocumentRow`]. Without its last byte it is the prefix of all rows of the document.
fn document_key(user: &BareJid, name: &str) -> Vec<u8> {
    name_key(user, name, 0)
}

/// The prefix of the keys of all parts.
fn parts_key(user: &BareJid, name: &str) -> Vec<u8> {
    name_key(user, name, 1)
}

fn part_key(user: &BareJid, name: &str, upload: u64, part: u32) -> Vec<u8> {
    let mut key = parts_key(user, name);
    key.extend_from_slice(&upload.to_be_bytes());
    key.extend_from_slice(&part.to_be_bytes());
    key
}

/// The upload in the key of a part.
fn upload_of_part(key: &[u8]) -> Option<u64> {
    let upload = key.get(key.len().checked_sub(12)?..key.len() - 4)?;
    upload.try_into().ok().map(u64::from_be_bytes)
}

/// Whether the key belongs to a [`DocumentRow`] of `user`, not to a part.
fn is_document(user: &BareJid, key: &[u8]) -> bool {
    let start = DOCUMENTS.of(user).len();
    let name = key.get(start..start + 2).and_then(|length| length.try_into().ok()).map(u16::from_be_bytes);
    name.is_some_and(|name| key.len() == start + 2 + usize::from(name) + 1)
}

/// The prefix of all entries of a word; with `begins`, also of longer words that begin with it.
fn words_key(domain: &str, word: &Word, begins: bool) -> Vec<u8> {
    let mut key = WORDS.of_domain(domain);
    key.push(word.field);
    key.extend_from_slice(word.text.as_bytes());
    if !begins {
        key.push(0);
    }
    key
}

fn word_key(user: &BareJid, word: &Word) -> Vec<u8> {
    let mut key = words_key(user.domain().as_str(), word, false);
    key.extend_from_slice(user.node().map(|node| node.stored()).unwrap_or_default().as_bytes());
    key
}

fn user_of_word(key: &[u8]) -> Option<BareJid> {
    let mut parts = key.get(1..)?.split(|byte| *byte == 0);
    let domain = parts.next()?;
    let _word = parts.next()?;
    let node = parts.next()?;
    let domain = std::str::from_utf8(domain).ok()?;
    let node = std::str::from_utf8(node).ok()?;
    Jid::from_stored(&format!("{node}@{domain}")).ok()?.try_into().ok()
}

/// Writes a part of a document, except the last one. The first part cancels all other uploads of the document, so there
/// is at most one besides the current parts. Returns `false` if another upload has cancelled this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutPart {
    /// The owner of the document.
    pub user: BareJid,
    /// Its name.
    pub document: String,
    /// A random number that identifies the upload.
    pub upload: u64,
    /// The number of the part, from 0.
    pub part: u32,
    /// The part.
    pub bytes: Bytes,
}

impl Apply for PutPart {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        rows.need_account(&self.user)?;
        let address = (&self.user, self.document.as_str());
        if self.part == 0 {
            cancel_others(rows, address, self.upload)?;
        }
        Ok(put_part(rows, address, self.upload, self.part, self.bytes)?)
    }
}

/// Writes a part. Returns `false` if the part before it is missing, because the upload was cancelled.
pub(crate) fn put_part(
    rows: &mut Tx<'_, '_>,
    (user, document): (&BareJid, &str),
    upload: u64,
    part: u32,
    bytes: Bytes,
) -> Result<bool, Fault> {
    if part > 0 && rows.get(&part_key(user, document, upload, part - 1))?.is_none() {
        return Ok(false);
    }
    rows.put_bytes(part_key(user, document, upload, part), bytes);
    Ok(true)
}

/// Deletes the parts of incomplete uploads, except those of the upload `but`.
fn cancel_others(rows: &mut Tx<'_, '_>, (user, document): (&BareJid, &str), but: u64) -> Result<(), Fault> {
    let head: Option<DocumentRow> = rows.read(&document_key(user, document))?;
    drop_parts(rows, user, document, &[Some(but), head.map(|head| head.upload)])
}

/// Deletes the parts of this upload, unless it is complete.
pub(crate) fn cancel_upload(
    rows: &mut Tx<'_, '_>,
    (user, document): (&BareJid, &str),
    upload: u64,
) -> Result<(), Fault> {
    let head: Option<DocumentRow> = rows.read(&document_key(user, document))?;
    if head.is_none_or(|head| head.upload != upload) {
        let prefix = [parts_key(user, document).as_slice(), &upload.to_be_bytes()].concat();
        rows.keys(&prefix, usize::MAX)?.into_iter().for_each(|key| rows.remove(key));
    }
    Ok(())
}

/// Writes the last part, and replaces the old document by the upload. Returns the revision; `None` if another upload
/// has cancelled this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealDocument {
    /// The owner of the document.
    pub user: BareJid,
    /// Its name.
    pub document: String,
    /// The upload.
    pub upload: u64,
    /// The number of earlier parts.
    pub parts: u32,
    /// The last part.
    pub last: Bytes,
    /// The module's note.
    pub note: Bytes,
    /// The words by which the directory finds the user.
    pub words: Vec<Word>,
    /// What a search in the directory returns for the user.
    pub shown: Bytes,
}

impl Apply for SealDocument {
    type Outcome = Option<u64>;

    fn check(&self) -> Result<(), StorageError> {
        within("name", self.document.len(), MAX_NOTE_BYTES)?;
        within("note", self.note.len(), MAX_NOTE_BYTES)?;
        within("list of words", self.words.len(), MAX_WORDS)?;
        self.words.iter().try_for_each(|word| within("word", word.text.len(), MAX_NOTE_BYTES))?;
        within("entry", self.shown.len(), MAX_SHOWN_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        rows.need_account(&self.user)?;
        Ok(seal(rows, self)?)
    }
}

/// As [`SealDocument`], but also returns `None` if the document has changed since the caller has read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceDocument {
    /// The new document.
    pub seal: SealDocument,
    /// The revision that the caller has read; 0 if there was no document.
    pub seen: u64,
}

impl Apply for ReplaceDocument {
    type Outcome = Option<u64>;

    fn check(&self) -> Result<(), StorageError> {
        Apply::check(&self.seal)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        let SealDocument { user, document, upload, .. } = &self.seal;
        let head: Option<DocumentRow> = rows.read(&document_key(user, document))?;
        if head.map_or(0, |head| head.revision) != self.seen {
            cancel_upload(rows, (user, document), *upload)?;
            return Ok(None);
        }
        Apply::apply(self.seal, rows)
    }
}

/// See [`SealDocument`].
pub(crate) fn seal(rows: &mut Tx<'_, '_>, document: SealDocument) -> Result<Option<u64>, Fault> {
    let SealDocument { user, document, upload, parts, last, note, words, shown } = document;
    if parts > 0 && rows.get(&part_key(&user, &document, upload, parts - 1))?.is_none() {
        return Ok(None);
    }
    let key = document_key(&user, &document);
    let before: Option<DocumentRow> = rows.read(&key)?;
    drop_parts(rows, &user, &document, &[Some(upload)])?;
    rows.put_bytes(part_key(&user, &document, upload, parts), last);
    let (revision, old) = before.map_or((0, Vec::new()), |before| (before.revision, before.words));
    for word in old.iter().filter(|word| !words.contains(word)) {
        rows.remove(word_key(&user, word));
    }
    for word in &words {
        rows.put_bytes(word_key(&user, word), shown.clone());
    }
    let revision = revision + 1;
    rows.put(key, &DocumentRow { revision, upload, note, words })?;
    Ok(Some(revision))
}

/// Deletes the parts of all uploads except those in `but`.
fn drop_parts(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    document: &str,
    but: &[Option<u64>],
) -> Result<(), Fault> {
    for key in rows.keys(&parts_key(user, document), usize::MAX)? {
        if !but.contains(&upload_of_part(&key)) {
            rows.remove(key);
        }
    }
    Ok(())
}

/// Whether the user has a document with this name.
pub(crate) fn has_document(rows: &impl ReadRows, user: &BareJid, name: &str) -> Result<bool, Fault> {
    Ok(rows.get(&document_key(user, name))?.is_some())
}

/// Deletes a document that has no words in the directory.
pub(crate) fn delete_document(rows: &mut Tx<'_, '_>, user: &BareJid, name: &str) -> Result<(), Fault> {
    drop_parts(rows, user, name, &[])?;
    rows.remove(document_key(user, name));
    Ok(())
}

/// Deletes the directory entries of a user whose account is deleted.
pub(crate) fn leave_directory(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<(), Fault> {
    for key in rows.keys(&DOCUMENTS.of(user), usize::MAX)? {
        if is_document(user, &key)
            && let Some(head) = rows.read::<DocumentRow>(&key)?
        {
            head.words.iter().for_each(|word| rows.remove(word_key(user, word)));
        }
    }
    Ok(())
}

/// The document with this name, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadDocument {
    /// The owner of the document.
    pub user: BareJid,
    /// Its name.
    pub document: String,
}

impl Lookup for LoadDocument {
    type Answer = Option<Document>;

    fn read(&self, rows: &Rows) -> Result<Option<Document>, Fault> {
        let key = document_key(&self.user, &self.document);
        let prefix = key.get(..key.len().saturating_sub(1)).unwrap_or_default();
        // A single scan reads head and parts as of the same moment. The head is the first row.
        let mut rows = rows.scan(prefix, None, usize::MAX, |key, value| Ok((key, value)))?.into_iter();
        let Some((_, head)) = rows.next().filter(|(first, _)| *first == key) else { return Ok(None) };
        let head: DocumentRow = decode(&key, &head)?;
        let parts = rows.filter(|(key, _)| upload_of_part(key) == Some(head.upload));
        let content = parts.fold(Vec::new(), |mut content, (_, part)| {
            content.extend_from_slice(&part);
            content
        });
        let head = DocumentHead { revision: head.revision, note: head.note };
        Ok(Some(Document { head, content: content.into() }))
    }
}

/// The description of a document, without its content.
pub(crate) fn document_head(rows: &Tree, user: &BareJid, name: &str) -> Result<Option<DocumentHead>, Fault> {
    let head: Option<DocumentRow> = rows.read(&document_key(user, name))?;
    Ok(head.map(|head| DocumentHead { revision: head.revision, note: head.note }))
}

/// The users with this word in their documents, and what the directory shows of them, sorted by word.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchDirectory {
    /// The domain of the users.
    pub domain: String,
    /// The word.
    pub word: Word,
    /// Whether longer words that begin with `word` match too.
    pub begins: bool,
    /// Maximum number of entries.
    pub limit: u64,
}

impl Lookup for SearchDirectory {
    type Answer = Vec<(BareJid, Bytes)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(FOUND);
        rows.scan(&words_key(&self.domain, &self.word, self.begins), None, limit, |key, shown| {
            let user = user_of_word(&key).ok_or_else(|| {
                Fault::Row(format!("the row {:?} names nobody", String::from_utf8_lossy(&key)))
            })?;
            Ok((user, shown))
        })
    }
}

/// A number for an upload. std seeds each `RandomState` randomly, so two uploads get the same number only by chance.
pub(crate) fn new_upload() -> u64 {
    RandomState::new().hash_one(0_u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jid(text: &str) -> BareJid {
        BareJid::new(text).unwrap()
    }

    #[test]
    fn rows_of_documents_are_told_apart() {
        let romeo = jid("romeo@example.net");
        let head = document_key(&romeo, "a");
        let part = part_key(&romeo, "a", 7, 1);
        assert!(is_document(&romeo, &head) && !is_document(&romeo, &part));
        assert!(head < part && part.starts_with(&parts_key(&romeo, "a")));
        assert_eq!(upload_of_part(&part), Some(7));
        assert!(!document_key(&romeo, "ab").starts_with(&head[..head.len() - 1]));
    }

    #[test]
    fn words_name_their_user() {
        let romeo = jid("romeo@example.net");
        let word = |text: &str| Word { field: 1, text: text.to_owned() };
        let key = word_key(&romeo, &word("montague"));
        assert_eq!(user_of_word(&key), Some(romeo));
        assert!(key.starts_with(&words_key("example.net", &word("mont"), true)));
        assert!(!key.starts_with(&words_key("example.net", &word("mont"), false)));
        assert!(!key.starts_with(&words_key("example", &word("mont"), true)));
    }
}
