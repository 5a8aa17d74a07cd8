//! PURE: the file format of a backup.
//!
//! The file begins with [`MAGIC`] and its layout (big-endian u32). Frames follow, each with a length (big-endian u32) and
//! content. The first frame is the [`Header`] as JSON. The others contain rows, in the format of a snapshot of the store. An empty
//! frame ends the list. In layout 2, a list of frames with uploaded files follows, see [`FilePiece`]. The file ends with the number
//! of rows (big-endian u64) and the SHA-256 of everything before it. Only one frame is in memory at a time.

use std::io;
use std::io::{ErrorKind, Read, Write};

use bytes::Bytes;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};

use althing_base::config::Host;
use althing_engine::core::context::NodeContext;
use althing_storage::DiskFile;
use althing_storage::embedded::backup::{PART_BYTES, split_rows};

use super::settings::Settings;

/// The first bytes of each backup.
pub(crate) const MAGIC: &[u8] = b"althing backup\n";
/// The layout without uploaded files, which all releases read.
const ROWS_ONLY: u32 = 1;
/// The layout with uploaded files, and the latest one.
pub(crate) const VERSION: u32 = 2;
/// Maximum size of a piece of an uploaded file, in bytes.
pub const PIECE_BYTES: u64 = 1 << 20;
/// Maximum length of a frame, in bytes.
const FRAME_BYTES: usize = 4 << 20;

/// The part of a backup's header that nodes and commands exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// When the backup was begun (XEP-0082).
    pub made: String,
    /// The release that made the backup.
    pub release: String,
    /// The node that made the backup.
    pub node: String,
    /// `xmpp.domains` of this node. Added domains are among the rows.
    pub domains: Vec<String>,
    /// `xmpp.admins` of this node, for `althing init --restore`. Empty before 0.5.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub admins: Vec<String>,
    /// `xmpp.hosts` of this node. Empty before 0.6.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<Host>,
    /// Why the backup was made. `None` before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<Trigger>,
    /// The version of the row format.
    pub format: u32,
    /// The last change of the store group that the backup contains. `None` for a single server.
    pub index: Option<u64>,
}

/// The whole header of a backup.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// Where and when the backup was made.
    #[serde(flatten)]
    pub head: Head,
    /// The settings that a recovery keeps. `None` before 0.8.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
}

impl Header {
    /// The header of a backup that `node` begins now, without a trigger and an index.
    pub fn of(node: &NodeContext) -> Header {
        let config = node.config();
        let head = Head {
            made: node.now().to_xep0082(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            node: config.node.name.clone(),
            domains: config.configured_domains().to_vec(),
            admins: config.xmpp.admins.clone(),
            hosts: config.xmpp.hosts.clone(),
            trigger: None,
            format: node.storage.engine.backup_format(),
            index: None,
        };
        Header { head, settings: Settings::of(&config) }
    }
}

impl From<Head> for Header {
    fn from(head: Head) -> Self {
        Header { head, settings: None }
    }
}

/// The reason for a backup. It decides which older backups it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    /// The first backup that the server makes after a scheduled time.
    Schedule,
    /// An additional one that an operator has requested from the server.
    Request,
    /// `althing backup FILE`.
    Command,
}

/// The size of a complete backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Number of rows.
    pub rows: u64,
    /// Number of accounts.
    pub accounts: u64,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Number of complete uploaded files.
    pub files: u64,
}

/// A piece of an uploaded file. Its frame has the id of the file, its size and the position (big-endian u64), and the bytes.
///
/// The pieces of a file follow each other in order. A file that ends early does not belong to the backup: it was deleted, or its
/// node failed, while it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePiece {
    /// The file.
    pub file: DiskFile,
    /// The position of the first byte.
    pub from: u64,
    /// The bytes.
    pub bytes: Bytes,
}

impl FilePiece {
    /// The position after the last byte.
    fn end(&self) -> u64 {
        self.from.saturating_add(self.bytes.len() as u64)
    }

    /// Whether it completes its file.
    pub fn is_last(&self) -> bool {
        self.end() == self.file.size
    }

    /// `None` if the frame is no piece of its file.
    fn read(frame: &Bytes) -> Option<Self> {
        let (id, rest) = frame.split_first_chunk()?;
        let (size, rest) = rest.split_first_chunk()?;
        let (from, bytes) = rest.split_first_chunk()?;
        let file = DiskFile { id: *id, size: u64::from_be_bytes(*size) };
        let piece = FilePiece { file, from: u64::from_be_bytes(*from), bytes: frame.slice_ref(bytes) };
        (piece.end() <= file.size && bytes.len() as u64 <= PIECE_BYTES).then_some(piece)
    }
}

/// The reason why a file is not a valid backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("this is not an Althing backup: its header is missing")]
    Foreign,
    /// A later release made the backup.
    #[error(
        "this backup has the layout {found}, and this release ({release}) reads up to {VERSION}: restore it with the release that \
         made it, or a later one", release = env!("CARGO_PKG_VERSION")
    )]
    Newer {
        /// The version of its format.
        found: u32,
    },
    /// The file is incomplete.
    #[error(
        "this backup is truncated at byte {at}: it was not written or copied completely; use another one, or \
         copy it again"
    )]
    Short {
        /// The position where the file ends.
        at: u64,
    },
    /// The content has changed since the backup was made.
    #[error("this backup is damaged before byte {at}: {what}; use another one, or copy it again")]
    Damaged {
        /// The position up to which the file was read.
        at: u64,
        /// What is wrong.
        what: String,
    },
    /// The file cannot be read.
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// A backup that is being written.
pub struct Writer<W> {
    out: W,
    hash: Context,
    totals: Totals,
    /// Whether the list of uploaded files is still to begin.
    awaits_files: bool,
}

impl<W: Write> Writer<W> {
    /// Writes the header. If `has_files`, uploaded files follow the rows.
    ///
    /// # Errors
    /// Errors of `out`, and [`ErrorKind::InvalidInput`] if the header is too long for a reader.
    pub fn begin(out: W, header: &Header, has_files: bool) -> io::Result<Self> {
        let header = serde_json::to_vec(header)?;
        if header.len() > FRAME_BYTES {
            let why = format!("the settings need more than the {} MiB of its header", FRAME_BYTES >> 20);
            return Err(io::Error::new(ErrorKind::InvalidInput, why));
        }
        let layout = if has_files { VERSION } else { ROWS_ONLY };
        let mut writer =
            Writer { out, hash: Context::new(&SHA256), totals: Totals::default(), awaits_files: has_files };
        writer.write(MAGIC)?;
        writer.write(&layout.to_be_bytes())?;
        writer.frame(&header)?;
        Ok(writer)
    }

    /// The destination, from which the caller may take the bytes that were written so far.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.out
    }

    /// Writes rows.
    ///
    /// # Errors
    /// Errors of `out`, and [`ErrorKind::InvalidData`] if the bytes are not rows.
    pub fn rows(&mut self, rows: &[u8]) -> io::Result<()> {
        let split = split_rows(&Bytes::copy_from_slice(rows), PART_BYTES)
            .map_err(|why| io::Error::new(ErrorKind::InvalidData, why))?;
        self.totals.rows += split.rows;
        self.totals.accounts += split.accounts;
        self.frame(rows)
    }

    /// Writes a piece of an uploaded file. Only in a backup that has files, and after the last rows.
    ///
    /// # Errors
    /// Errors of `out`.
    pub fn piece(&mut self, piece: &FilePiece) -> io::Result<()> {
        self.end_rows()?;
        self.totals.files += u64::from(piece.is_last());
        let size = piece.file.size.to_be_bytes();
        let from = piece.from.to_be_bytes();
        self.frame(&[&piece.file.id[..], &size[..], &from[..], &piece.bytes[..]].concat())
    }

    fn end_rows(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.awaits_files) { self.frame(&[]) } else { Ok(()) }
    }

    /// The size of what was written so far.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Writes the end of the file.
    ///
    /// # Errors
    /// Errors of `out`.
    pub fn finish(mut self) -> io::Result<(W, Totals)> {
        self.end_rows()?;
        self.frame(&[])?;
        let rows = self.totals.rows.to_be_bytes();
        self.write(&rows)?;
        self.out.write_all(self.hash.finish().as_ref())?;
        self.totals.bytes += SHA256_OUTPUT_LEN as u64;
        self.out.flush()?;
        Ok((self.out, self.totals))
    }

    fn frame(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.write(&length.to_be_bytes())?;
        self.write(bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.totals.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

/// A backup that is being read.
pub struct Reader<R> {
    input: R,
    hash: Context,
    header: Header,
    totals: Totals,
    has_files: bool,
    section: Section,
    /// The last piece of a file that is not complete.
    previous: Option<FilePiece>,
}

/// What a reader reads next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Rows,
    Files,
    End,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn open(mut input: R) -> Result<Self, BackupError> {
        let mut magic = Vec::new();
        input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic != MAGIC {
            return Err(BackupError::Foreign);
        }
        let mut hash = Context::new(&SHA256);
        hash.update(MAGIC);
        let header = Header::default();
        let totals = Totals { bytes: MAGIC.len() as u64, ..Totals::default() };
        let mut reader =
            Reader { input, hash, header, totals, has_files: false, section: Section::Rows, previous: None };
        let found = u32::from_be_bytes(reader.array()?);
        if !(ROWS_ONLY..=VERSION).contains(&found) {
            return Err(BackupError::Newer { found });
        }
        reader.has_files = found != ROWS_ONLY;
        let header = reader.frame()?.unwrap_or_default();
        reader.header = serde_json::from_slice(&header)
            .map_err(|error| reader.damaged(format!("its header cannot be read ({error})")))?;
        Ok(reader)
    }

    /// The header.
    pub fn head(&self) -> &Head {
        &self.header.head
    }

    /// The header with the settings.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Whether the backup was made with the uploaded files, of which there may be none.
    pub fn has_files(&self) -> bool {
        self.has_files
    }

    /// The size of what was read so far.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Reads the next rows, in parts that the store accepts in one command. Returns `None` after the last row. Then
    /// [`Reader::next_piece`] reads the rest.
    ///
    /// # Errors
    /// See [`BackupError`]. The rows that were read before may be damaged too.
    pub fn next_rows(&mut self) -> Result<Option<Vec<Bytes>>, BackupError> {
        self.next_parts(PART_BYTES)
    }

    /// As [`Reader::next_rows`], in parts of at most `part_bytes`.
    pub fn next_parts(&mut self, part_bytes: usize) -> Result<Option<Vec<Bytes>>, BackupError> {
        if self.section != Section::Rows {
            return Ok(None);
        }
        if let Some(rows) = self.frame()? {
            let split = split_rows(&rows, part_bytes).map_err(|what| self.damaged(what))?;
            self.totals.rows += split.rows;
            self.totals.accounts += split.accounts;
            return Ok(Some(split.parts));
        }
        self.section = Section::Files;
        if !self.has_files {
            self.read_end()?;
        }
        Ok(None)
    }

    /// Reads the next piece of an uploaded file, and skips rows before it. Returns `None` at the end, if the checksum is right.
    ///
    /// # Errors
    /// See [`Reader::next_rows`].
    pub fn next_piece(&mut self) -> Result<Option<FilePiece>, BackupError> {
        while self.next_rows()?.is_some() {}
        if self.section == Section::End {
            return Ok(None);
        }
        let Some(frame) = self.frame()? else { return self.read_end().map(|()| None) };
        let previous = self.previous.take();
        let follows = |piece: &FilePiece| {
            piece.from == 0
                || previous.is_some_and(|last| last.file == piece.file && last.end() == piece.from)
        };
        let piece = FilePiece::read(&frame).filter(follows);
        let piece =
            piece.ok_or_else(|| self.damaged("a piece of an uploaded file is out of place".to_owned()))?;
        match piece.is_last() {
            true => self.totals.files += 1,
            false => self.previous = Some(piece.clone()),
        }
        Ok(Some(piece))
    }

    fn read_end(&mut self) -> Result<(), BackupError> {
        let rows = u64::from_be_bytes(self.array()?);
        let expected = self.hash.clone().finish();
        let found: [u8; SHA256_OUTPUT_LEN] = self.array()?;
        if expected.as_ref() != found || rows != self.totals.rows {
            return Err(self.damaged("its checksum does not match".to_owned()));
        }
        if self.input.read(&mut [0])? > 0 {
            return Err(self.damaged("it has trailing data".to_owned()));
        }
        self.section = Section::End;
        Ok(())
    }

    /// Reads the whole file to check it, and returns its header and size.
    ///
    /// # Errors
    /// See [`Reader::next_rows`].
    pub fn check(mut self) -> Result<(Head, Totals), BackupError> {
        while self.next_piece()?.is_some() {}
        Ok((self.header.head, self.totals))
    }

    fn frame(&mut self) -> Result<Option<Bytes>, BackupError> {
        let length = u32::from_be_bytes(self.array()?) as usize;
        if length > FRAME_BYTES {
            return Err(self.damaged(format!("a part of it claims to have {length} bytes")));
        }
        let mut bytes = vec![0; length];
        self.fill(&mut bytes)?;
        Ok((length > 0).then(|| bytes.into()))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => BackupError::Short { at: self.totals.bytes },
            _ => error.into(),
        })?;
        self.hash.update(bytes);
        self.totals.bytes += bytes.len() as u64;
        Ok(())
    }

    fn damaged(&self, what: String) -> BackupError {
        BackupError::Damaged { at: self.totals.bytes, what }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The row of an account, in the format of a snapshot.
    const ROW: &[u8] = b"\0\0\0\x05ad\0j\0\0\0\0\x01v";

    fn head() -> Head {
        Head {
            made: "2026-11-27T01:00:00Z".to_owned(),
            release: "0.1.0".to_owned(),
            node: "node-0".to_owned(),
            domains: vec!["d".to_owned()],
            admins: Vec::new(),
            hosts: Vec::new(),
            trigger: None,
            format: 1,
            index: Some(9),
        }
    }

    fn backup() -> Vec<u8> {
        let mut writer = Writer::begin(Vec::new(), &head().into(), false).unwrap();
        writer.rows(ROW).unwrap();
        let (bytes, totals) = writer.finish().unwrap();
        assert_eq!(totals, Totals { rows: 1, accounts: 1, bytes: bytes.len() as u64, files: 0 });
        bytes
    }

    fn wrong(bytes: &[u8]) -> Option<String> {
        Reader::open(bytes).and_then(Reader::check).err().map(|error| error.to_string())
    }

    #[test]
    fn what_was_written_is_read() {
        let bytes = backup();
        let mut reader = Reader::open(&bytes[..]).unwrap();
        assert_eq!(reader.head(), &head());
        assert_eq!(reader.next_rows().unwrap(), Some(vec![Bytes::from_static(ROW)]));
        assert_eq!(reader.next_rows().unwrap(), None);
        assert_eq!(
            reader.check().unwrap().1,
            Totals { rows: 1, accounts: 1, bytes: bytes.len() as u64, files: 0 }
        );
    }

    #[test]
    fn settings_are_optional_and_earlier_releases_ignore_them() {
        assert_eq!(Reader::open(&backup()[..]).unwrap().header(), &Header::from(head()));
        let mut config = althing_base::config::Config::default();
        config.federation.allow = vec!["partner.test".to_owned()];
        let header = Header { head: head(), settings: Settings::of(&config) };
        let (bytes, _) = Writer::begin(Vec::new(), &header, false).unwrap().finish().unwrap();
        assert_eq!(Reader::open(&bytes[..]).unwrap().header(), &header);
        assert_eq!(serde_json::from_slice::<Head>(&serde_json::to_vec(&header).unwrap()).unwrap(), head());
    }

    #[test]
    fn a_piece_that_does_not_fit_its_file_is_refused() {
        for pieces in [
            vec![piece(1, 4, 2, b"cd")],
            vec![piece(1, 4, 0, b"a"), piece(1, 4, 2, b"cd")],
            vec![piece(1, 4, 0, b"ab"), piece(2, 4, 2, b"cd")],
            vec![piece(1, 1, 0, b"ab")],
        ] {
            assert!(wrong(&with_files(&pieces)).unwrap().contains("out of place"), "{pieces:?}");
        }
    }

    fn piece(id: u8, size: u64, from: u64, bytes: &[u8]) -> FilePiece {
        FilePiece { file: DiskFile { id: [id; 16], size }, from, bytes: Bytes::copy_from_slice(bytes) }
    }

    fn with_files(pieces: &[FilePiece]) -> Vec<u8> {
        let mut writer = Writer::begin(Vec::new(), &head().into(), true).unwrap();
        writer.rows(ROW).unwrap();
        pieces.iter().for_each(|piece| writer.piece(piece).unwrap());
        writer.finish().unwrap().0
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn files_come_back_and_only_complete_ones_count(
            files in vec((vec(vec(any::<u8>(), 1..9), 1..4), any::<bool>()), 0..5),
        ) {
            let mut pieces = Vec::new();
            for (id, (parts, is_cut)) in (0..).zip(&files) {
                let size = parts.concat().len() as u64 + u64::from(*is_cut);
                let mut from = 0;
                for part in parts {
                    pieces.push(piece(id, size, from, part));
                    from += part.len() as u64;
                }
            }
            let bytes = with_files(&pieces);
            let mut reader = Reader::open(&bytes[..]).unwrap();
            let read: Vec<_> = std::iter::from_fn(|| reader.next_piece().unwrap()).collect();
            prop_assert_eq!(read, pieces);
            let complete = files.iter().filter(|(_, is_cut)| !is_cut).count() as u64;
            prop_assert_eq!(reader.totals(), Totals { rows: 1, accounts: 1, bytes: bytes.len() as u64, files: complete });
        }

        #[test]
        fn no_frame_is_a_piece_beyond_its_file(frame in vec(prop_oneof![Just(0), Just(255), any::<u8>()], 0..48)) {
            let piece = FilePiece::read(&frame.into());
            prop_assert!(piece.is_none_or(|piece| piece.from <= piece.file.size));
        }
    }

    #[test]
    fn each_damage_is_found_wherever_it_is() {
        assert_damage_is_found(&backup());
        assert_damage_is_found(&with_files(&[
            piece(1, 4, 0, b"ab"),
            piece(1, 4, 2, b"cd"),
            piece(2, 0, 0, b""),
        ]));
    }

    fn assert_damage_is_found(bytes: &[u8]) {
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1;
            assert!(wrong(&damaged).is_some(), "byte {at}");
            assert!(wrong(&bytes[..at]).is_some(), "cut at {at}");
        }
        assert_eq!(wrong(bytes), None);
        assert!(wrong(&[bytes, b"x"].concat()).unwrap().contains("it has trailing data"));
    }

    #[test]
    fn others_and_later_ones_are_refused_in_words() {
        let bytes = backup();
        assert!(wrong(b"PK\x03\x04").unwrap().contains("not an Althing backup"));
        let mut newer = bytes.clone();
        newer[MAGIC.len() + 3] = 3;
        assert!(wrong(&newer).unwrap().contains("has the layout 3, and this release"));
        assert!(wrong(&bytes[..60]).unwrap().contains("not written or copied completely"));
        let mut writer = Writer::begin(Vec::new(), &head().into(), false).unwrap();
        let later = b"\0\0\0\x01\xf0\0\0\0\0";
        assert!(
            writer
                .rows(later)
                .unwrap_err()
                .to_string()
                .contains("a type (0xf0) that this release does not know")
        );
    }
}
