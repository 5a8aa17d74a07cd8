//! Fuzzes the records of a Raft log's segments. The parser must not panic, and accepts only what the writer would write.
#![no_main]

// The file is private to its crate, and needs nothing else of it.
#[path = "../../../cluster/src/raft/log_store/record.rs"]
mod record;

use libfuzzer_sys::fuzz_target;
use record::{Record, checksum};

fuzz_target!(|data: &[u8]| {
    // Random bytes hardly ever have the right checksum, so they also serve as the body of a record that has it.
    let checked = [&(data.len() as u32).to_be_bytes(), data].concat();
    let framed = [&checksum(1, &checked), &checked[..]].concat();
    for bytes in [data, &framed] {
        if let Some((record, size)) = Record::parse(1, bytes) {
            let mut written = Vec::new();
            record.write(1, &mut written);
            assert_eq!(written, bytes[..size]);
            assert_eq!(Record::parse(1, &bytes[..size - 1]), None);
        }
    }
});
