//! PURE: the names of a repository's folders and objects. They reveal neither an address nor the id of an uploaded file.

use std::fmt;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use althing_proto::time::Timestamp;
use althing_storage::{DiskFile, UploadId};

/// The number of folders among which the uploaded files are divided, so that a listing takes seconds.
pub(super) const FILE_SHARDS: u8 = 16;

/// The size of all parts of an uploaded file but the last.
pub(super) const FILE_PART_BYTES: u64 = if cfg!(test) { 1 << 10 } else { 4 << 20 };

/// The first frame of a part of an uploaded file. It ties the content to the name.
pub(super) fn file_part_label(file: DiskFile, part: u64) -> Vec<u8> {
    [&file.id[..], &file.size.to_be_bytes(), &part.to_be_bytes()].concat()
}

/// The first half of a SHA-256 digest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Hash([u8; 16]);

impl Hash {
    pub(super) fn of(bytes: &[u8]) -> Self {
        Hash(digest(&SHA256, bytes).as_ref().first_chunk().copied().unwrap_or_default())
    }

    /// The name of an uploaded file. Its id is a secret, because it is all that a download needs.
    pub(super) fn of_file(id: UploadId) -> Self {
        Hash::of(&[b"althing file ", &id[..]].concat())
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok().map(Hash)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, out)
    }
}

impl From<Hash> for String {
    fn from(hash: Hash) -> String {
        hash.to_string()
    }
}

impl TryFrom<String> for Hash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Hash::parse(&text).ok_or("invalid hash")
    }
}

/// A time without separators: `20270131T030000.000Z`.
fn compact(time: Timestamp) -> String {
    time.to_xep0082().replace(['-', ':'], "")
}

fn parse_compact(text: &str) -> Option<Timestamp> {
    let date = format!("{}-{}-{}", text.get(..4)?, text.get(4..6)?, text.get(6..8)?);
    Timestamp::from_xep0082(&format!("{date}{}:{}:{}", text.get(8..11)?, text.get(11..13)?, text.get(13..)?))
}

/// The folder of a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ChainName {
    pub(super) began: Timestamp,
    /// A random number for each store. A restored store gets a new one.
    pub(super) server: u64,
    /// Counts the chains of the store, and so orders them even if a clock was wrong.
    pub(super) number: u64,
}

impl ChainName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let ["chain", began, server, number] = text.split('-').collect::<Vec<_>>()[..] else { return None };
        let server = u64::from_str_radix(server, 16).ok()?;
        let name = ChainName { began: parse_compact(began)?, server, number: number.parse().ok()? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ChainName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "chain-{}-{:016x}-{}", compact(self.began), self.server, self.number)
    }
}

/// The content of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// The description of the chain.
    Start,
    /// A segment of the base.
    Rows,
    /// The size of the complete base.
    Summary,
    /// A list of uploaded files.
    Files,
    /// Changes that are restored only together with a later point.
    Changes,
    /// The header of a backup, and the last changes up to its time.
    Point,
}

impl Kind {
    const ALL: [Kind; 6] = [Kind::Start, Kind::Rows, Kind::Summary, Kind::Files, Kind::Changes, Kind::Point];

    fn name(self) -> &'static str {
        match self {
            Kind::Start => "start",
            Kind::Rows => "rows",
            Kind::Summary => "summary",
            Kind::Files => "files",
            Kind::Changes => "changes",
            Kind::Point => "point",
        }
    }
}

/// The name of an entry. A listing of these shows which points of a chain are whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Zero for the start, and otherwise one more than the predecessor's.
    pub(super) number: u64,
    pub(super) time: Timestamp,
    pub(super) kind: Kind,
    pub(super) size: u64,
    pub(super) hash: Hash,
    /// The hash of the predecessor; zero for the start.
    pub(super) previous: Hash,
}

impl Entry {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (stem, kind) = text.rsplit_once('.')?;
        let [number, time, size, hash, previous] = stem.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let entry = Entry {
            number: number.parse().ok()?,
            time: parse_compact(time)?,
            kind: Kind::ALL.into_iter().find(|known| known.name() == kind)?,
            size: size.parse().ok()?,
            hash: Hash::parse(hash)?,
            previous: Hash::parse(previous)?,
        };
        (entry.to_string() == text).then_some(entry)
    }

    /// The path of the object in the repository.
    pub(super) fn path(&self, chain: ChainName) -> String {
        format!("{chain}/{self}")
    }

    /// The line that the object has before its content. It ties the hash to the rest of the path.
    pub(super) fn label(&self, chain: ChainName) -> String {
        format!("{chain} {} {} {} {}\n", self.number, compact(self.time), self.kind.name(), self.previous)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entry { number, time, kind, size, hash, previous } = self;
        write!(out, "{number:08}-{}-{size}-{hash}-{previous}.{}", compact(*time), kind.name())
    }
}

/// The folder with the uploaded files of one server, for one set of recipients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileFolder {
    pub(super) server: u64,
    pub(super) recipients: Hash,
}

impl FileFolder {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let ["files", server, recipients] = text.split('-').collect::<Vec<_>>()[..] else { return None };
        let folder = FileFolder {
            server: u64::from_str_radix(server, 16).ok()?,
            recipients: Hash::parse(recipients)?,
        };
        (folder.to_string() == text).then_some(folder)
    }

    pub(super) fn shard(self, shard: u8) -> String {
        format!("{self}/{shard:x}")
    }

    /// The path of one part of a file. Part 0 is written last and deleted first, so its object means that the file is complete.
    pub(super) fn path(self, file: Hash, part: u64) -> String {
        let shard = self.shard(file.0[0] >> 4);
        if part == 0 { format!("{shard}/{file}") } else { format!("{shard}/{file}.{part}") }
    }
}

impl fmt::Display for FileFolder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "files-{:016x}-{}", self.server, self.recipients)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_have_their_documented_form() {
        let began = Timestamp::from_xep0082("2027-01-31T03:00:00.123Z").unwrap();
        let chain = ChainName { began, server: 1, number: 2 };
        let entry = Entry {
            number: 7,
            time: began,
            kind: Kind::Point,
            size: 9,
            hash: Hash::of(b""),
            previous: Hash::default(),
        };
        assert_eq!(
            entry.path(chain),
            "chain-20270131T030000.123Z-0000000000000001-2/\
             00000007-20270131T030000.123Z-9-e3b0c44298fc1c149afbf4c8996fb924-00000000000000000000000000000000.point"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_name_is_parsed_only_as_it_is_written(
            millis in 0..4_000_000_000_000_u64,
            numbers in any::<[u64; 2]>(),
            kind in 0..Kind::ALL.len(),
            place in any::<prop::sample::Index>(),
            stray in any::<char>(),
        ) {
            let time = Timestamp::from_millis(millis);
            let hash = Hash::of(&numbers[0].to_be_bytes());
            let entry = Entry { number: numbers[0], time, kind: Kind::ALL[kind], size: numbers[1], hash, previous: hash };
            let chain = ChainName { began: time, server: numbers[0], number: numbers[1] };
            let files = FileFolder { server: numbers[0], recipients: hash };
            let changed = |mut text: String| {
                text.insert(place.index(text.len()), stray);
                text
            };
            prop_assert_eq!(Entry::parse(&entry.to_string()), Some(entry));
            prop_assert_eq!(ChainName::parse(&chain.to_string()), Some(chain));
            prop_assert_eq!(FileFolder::parse(&files.to_string()), Some(files));
            prop_assert_ne!(Entry::parse(&changed(entry.to_string())), Some(entry));
            prop_assert_ne!(ChainName::parse(&changed(chain.to_string())), Some(chain));
            prop_assert_eq!(FileFolder::parse(&changed(files.to_string())), None);
        }
    }
}
