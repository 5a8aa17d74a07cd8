//! Fuzzes the parser of Prosody's files. Arbitrary bytes must not make it panic, and must not cost the record after them.
#![no_main]

use althing_proto::foreign::lua::{self, Value};
use althing_proto::foreign::records::Records;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let file = [data, b"\nitem(true);\n"].concat();
    let records = Records::new(&file[..], lua::ITEM_START, 1).flatten();
    let values: Vec<_> = records.flat_map(|record| lua::parse(&record)).collect();
    values.iter().flatten().for_each(|value| drop(value.to_element()));
    assert_eq!(values.last(), Some(&Ok(Value::Flag(true))));
});
