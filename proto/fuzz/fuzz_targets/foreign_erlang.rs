//! Fuzzes the parser of ejabberd's dump. Arbitrary bytes must not make it panic, and must not cost the record after them.
#![no_main]

use althing_proto::foreign::erlang::{self, Term};
use althing_proto::foreign::records::Records;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let file = [data, b"\n{}.\n"].concat();
    let records = Records::new(&file[..], erlang::ROW_START, 1).flatten();
    let terms: Vec<_> = records.map(|record| erlang::parse(&record)).collect();
    terms.iter().flatten().flatten().flat_map(Term::parts).for_each(|part| drop(part.to_element()));
    assert_eq!(terms.last(), Some(&Ok(Some(Term::Tuple(Vec::new())))));
});
