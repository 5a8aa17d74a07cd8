//! Fuzzes the parser of SQL dumps. Arbitrary bytes must not make it panic, and the result must not depend on the size of the buffer.
#![no_main]

use std::io::BufReader;

use althing_proto::foreign::Damage;
use althing_proto::foreign::sql::{Dialect, Dump, Item, decode_bytea};
use libfuzzer_sys::fuzz_target;

fn read(data: &[u8], dialect: Dialect, buffer_bytes: usize) -> Result<Vec<Item>, Damage> {
    let mut dump = Dump::new(BufReader::with_capacity(buffer_bytes, data), dialect);
    std::iter::from_fn(|| dump.next_item().transpose()).collect()
}

fuzz_target!(|data: &[u8]| {
    std::hint::black_box((Dialect::of(data), decode_bytea(data)));
    for dialect in [Dialect::Mysql, Dialect::Postgres, Dialect::Hsqldb] {
        assert_eq!(read(data, dialect, 1), read(data, dialect, 4_096));
    }
});
