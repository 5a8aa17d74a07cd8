//! The large objects of HSQLDB, in which Openfire keeps PEP items. A column of the type CLOB has only a number. The schema
//! `SYSTEM_LOBS` of the script says which blocks of the `.lobs` file have its text, in UTF-16.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use althing_proto::foreign::RECORD_BYTES;

use super::output::Outcome;

/// The schema whose rows go to [`Lobs::add_row`].
pub(super) const SCHEMA: &str = "system_lobs";
/// Maximum number of its rows, because they are in memory. Most objects have two.
const MAX_ROWS: usize = 4_000_000;
const DEFAULT_BLOCK_BYTES: u64 = 32 << 10;

/// Consecutive blocks of the file.
struct Extent {
    first: u64,
    count: u64,
}

pub(super) struct Lobs {
    path: PathBuf,
    pub(super) block_bytes: u64,
    /// The number of UTF-16 units in each object.
    lengths: BTreeMap<u64, u64>,
    /// By object, and then by position in it.
    extents: BTreeMap<(u64, u64), Extent>,
}

fn number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

impl Lobs {
    pub(super) fn of_script(script: &Path) -> Self {
        Lobs {
            path: script.with_extension("lobs"),
            block_bytes: DEFAULT_BLOCK_BYTES,
            lengths: BTreeMap::new(),
            extents: BTreeMap::new(),
        }
    }

    pub(super) fn add_row(&mut self, table: &str, values: &[Option<Vec<u8>>]) -> Outcome {
        if self.lengths.len() + self.extents.len() >= MAX_ROWS {
            return Err(format!("SYSTEM_LOBS has more than {MAX_ROWS} rows").into());
        }
        let numbers: Option<Vec<u64>> = values.iter().map(|value| number(value.as_deref()?)).collect();
        match (table, numbers.as_deref()) {
            // The free space.
            ("blocks", _) => {}
            ("lob_ids", Some(&[id, length, ..])) => drop(self.lengths.insert(id, length)),
            ("lobs", Some(&[first, count, position, id])) => {
                self.extents.insert((id, position), Extent { first, count });
            }
            _ => return Err("its large objects are compressed, encrypted or corrupt".into()),
        }
        Ok(())
    }

    /// The text of the object with the number `id`, in UTF-8.
    pub(super) fn read(&self, id: &[u8]) -> Result<Vec<u8>, String> {
        let found = number(id).and_then(|id| self.lengths.get_key_value(&id));
        let (&id, &length) = found.ok_or("the number of a large object is unknown")?;
        if length > RECORD_BYTES as u64 {
            return Err(format!("a large object has more than {} MiB", RECORD_BYTES >> 20));
        }
        let problem = |cause: &str| {
            format!("{} {cause}. Stop the old server, and copy the whole folder", self.path.display())
        };
        let bytes =
            self.read_bytes(id, 2 * length).map_err(|error| problem(&format!("cannot be read: {error}")))?;
        if (bytes.len() as u64) < 2 * length {
            return Err(problem("is truncated"));
        }
        let units = bytes.as_chunks::<2>().0.iter().copied().map(u16::from_be_bytes);
        let mut text = Vec::with_capacity(bytes.len() / 2);
        for character in char::decode_utf16(units) {
            match character {
                Ok(character) => text.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
                // Half a surrogate pair stays invalid, so that the reader reports the row.
                Err(_) => text.push(0xFF),
            }
        }
        Ok(text)
    }

    fn read_bytes(&self, id: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(&self.path)?;
        let mut bytes = Vec::new();
        for (_, extent) in self.extents.range((id, 0)..=(id, u64::MAX)) {
            file.seek(SeekFrom::Start(extent.first.saturating_mul(self.block_bytes)))?;
            let wanted = extent.count.saturating_mul(self.block_bytes).min(length - bytes.len() as u64);
            if (file.by_ref().take(wanted).read_to_end(&mut bytes)? as u64) < wanted {
                break;
            }
        }
        Ok(bytes)
    }
}
