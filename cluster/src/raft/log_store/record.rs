//! PURE: the records of a segment file. All numbers are big-endian.
//!
//! | part     | content                                                                                              |
//! |----------|------------------------------------------------------------------------------------------------------|
//! | checksum | CRC-32 of the segment's number (u64), the length and the body                                        |
//! | length   | of the body (u32)                                                                                    |
//! | body     | 1, index (u64), the entry                                                                            |
//! | or       | 2, count, first index, index after the last one (u64 each), three values after their lengths (u32)   |
//!
//! After a power failure, the end of a file may show blocks of a deleted one. The segment's number makes them invalid.

use std::ops::Range;

const ENTRY: u8 = 1;
const FLUSH: u8 = 2;
const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = 8;

/// A record. Entries and values are far below 4 GiB, since they were encoded with a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record<'a> {
    /// Replaces an earlier entry with this index.
    Entry { index: u64, bytes: &'a [u8] },
    /// Ends a write, with the number of flushes so far, the indices that the log has now, and its single values.
    Flush { count: u64, entries: Range<u64>, values: [&'a [u8]; 3] },
}

impl<'a> Record<'a> {
    /// Appends the record to `out`.
    pub(super) fn write(&self, segment: u64, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; HEADER_BYTES]);
        match self {
            Record::Entry { index, bytes } => {
                out.push(ENTRY);
                out.extend(index.to_be_bytes());
                out.extend_from_slice(bytes);
            }
            Record::Flush { count, entries, values } => {
                out.push(FLUSH);
                for number in [*count, entries.start, entries.end] {
                    out.extend(number.to_be_bytes());
                }
                for value in values {
                    out.extend((value.len() as u32).to_be_bytes());
                    out.extend_from_slice(value);
                }
            }
        }

        let record = &mut out[start..];
        let length = (record.len() - HEADER_BYTES) as u32;
        record[CHECKSUM_BYTES..HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
        let checksum = checksum(segment, &record[CHECKSUM_BYTES..]);
        record[..CHECKSUM_BYTES].copy_from_slice(&checksum);
    }

    /// The record at the start of `bytes`, and its size; `None` if it is incomplete or damaged.
    pub(super) fn parse(segment: u64, bytes: &'a [u8]) -> Option<(Self, usize)> {
        let mut rest = bytes;
        let expected = take::<CHECKSUM_BYTES>(&mut rest)?;
        let mut body = take_with_length(&mut rest)?;
        let size = bytes.len() - rest.len();
        if checksum(segment, &bytes[CHECKSUM_BYTES..size]) != expected {
            return None;
        }
        let [kind] = take(&mut body)?;
        let mut number = || take(&mut body).map(u64::from_be_bytes);
        match kind {
            ENTRY => Some((Record::Entry { index: number()?, bytes: body }, size)),
            FLUSH => {
                let count = number()?;
                let entries = number()?..number()?;
                let mut value = || take_with_length(&mut body);
                let values = [value()?, value()?, value()?];
                body.is_empty().then_some((Record::Flush { count, entries, values }, size))
            }
            _ => None,
        }
    }
}

/// The first bytes of a record that continues with `rest`.
pub(super) fn checksum(segment: u64, rest: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&segment.to_be_bytes());
    hasher.update(rest);
    hasher.finalize().to_be_bytes()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_with_length<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(take(bytes)?) as usize;
    bytes.split_off(..length)
}
