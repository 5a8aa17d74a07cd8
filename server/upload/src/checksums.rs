//! The checksums of a file: a CRC-32 for each block, so that a range can be verified without reading the whole file.
//!
//! They are stored in a second file, as big-endian numbers. The last number is the CRC-32 of the others, which tells damaged
//! checksums from a damaged upload. So that file needs no flush.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;

use crc32fast::Hasher;

/// The number of bytes that one checksum covers.
pub(super) const BLOCK_BYTES: usize = 16 << 10;

const CHECKSUM_BYTES: usize = size_of::<u32>();

/// PURE: computes the checksums of a file that arrives in pieces of any size.
#[derive(Debug, Default)]
pub(super) struct Checksums {
    encoded: Vec<u8>,
    block: Hasher,
    block_bytes: usize,
}

impl Checksums {
    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (in_block, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.block_bytes));
            self.block.update(in_block);
            self.block_bytes += in_block.len();
            if self.block_bytes == BLOCK_BYTES {
                self.end_block();
            }
            bytes = rest;
        }
    }

    fn end_block(&mut self) {
        self.encoded.extend(std::mem::take(&mut self.block).finalize().to_be_bytes());
        self.block_bytes = 0;
    }

    /// The content of the file with the checksums.
    pub(super) fn encode(mut self) -> Vec<u8> {
        if self.block_bytes > 0 {
            self.end_block();
        }
        self.encoded.extend(crc32fast::hash(&self.encoded).to_be_bytes());
        self.encoded
    }
}

/// PURE: whether `encoded` is a complete and undamaged result of [`Checksums::encode`] for a file that is not empty.
pub(super) fn is_intact(encoded: &[u8]) -> bool {
    // The CRC-32 of nothing is 0, so four zeros would pass.
    encoded.split_last_chunk().is_some_and(|(checksums, last)| {
        !checksums.is_empty() && crc32fast::hash(checksums) == u32::from_be_bytes(*last)
    })
}

/// Whether `blocks`, which begin with the block `first`, have the checksums in `stored`.
///
/// # Errors
/// An error of the file system.
pub(super) fn verify(stored: &File, first: u64, blocks: &[u8]) -> io::Result<bool> {
    let mut expected = vec![0; blocks.len().div_ceil(BLOCK_BYTES) * CHECKSUM_BYTES];
    match stored.read_exact_at(&mut expected, first * CHECKSUM_BYTES as u64) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    }
    let mut pairs = blocks.chunks(BLOCK_BYTES).zip(expected.chunks(CHECKSUM_BYTES));
    Ok(pairs.all(|(block, expected)| crc32fast::hash(block).to_be_bytes() == expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksums_do_not_depend_on_the_pieces_and_notice_their_own_damage() {
        let content: Vec<u8> = (0..3 * BLOCK_BYTES + 5).map(|position| (position % 251) as u8).collect();
        let encode = |piece_bytes| {
            let mut checksums = Checksums::default();
            content.chunks(piece_bytes).for_each(|piece| checksums.update(piece));
            checksums.encode()
        };
        let encoded = encode(content.len());
        assert_eq!(encoded.len(), 5 * CHECKSUM_BYTES);
        assert!([1, 1_000, BLOCK_BYTES, BLOCK_BYTES + 1].into_iter().all(|size| encode(size) == encoded));

        assert!(is_intact(&encoded));
        for position in 0..encoded.len() {
            let mut flipped = encoded.clone();
            flipped[position] ^= 1;
            assert!(
                !is_intact(&flipped) && !is_intact(&encoded[..position]) && !is_intact(&vec![0; position])
            );
        }
    }
}
