//! Fuzzes the walk through XML files. Arbitrary bytes must not make it panic, and it must reach their end.
#![no_main]

use althing_proto::foreign::document::Document;
use libfuzzer_sys::fuzz_target;

fn walk(document: &mut Document<&[u8]>) {
    while let Some(entered) = document.enter().transpose() {
        match entered.map(|element| element.name().len() % 3) {
            Ok(0) => drop(document.skip()),
            Ok(1) => walk(document),
            Ok(_) => drop(document.complete()),
            Err(_) => {}
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let mut document = Document::new(data);
    walk(&mut document);
    assert_eq!(document.offset(), data.len() as u64);
});
