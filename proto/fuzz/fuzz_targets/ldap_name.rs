//! Fuzzes the normal form of distinguished names (RFC 4514). It is stable, the same for all spellings of a value, and keeps the
//! parts of a name apart.
#![no_main]

#[path = "../../../server/services/src/directory/dn.rs"]
mod dn;

use dn::normalize;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let normal = normalize(text);
    assert_eq!(normalize(&normal), normal);
    assert_eq!(normalize(&text.to_ascii_uppercase()), normal);

    let in_hex: String = text.bytes().map(|byte| format!("\\{byte:02x}")).collect();
    let escaped =
        ['\\', ',', '+', '='].iter().fold(text.to_owned(), |text, c| text.replace(*c, &format!("\\{c}")));
    let name = normalize(&format!("cn={escaped},dc=example"));
    assert_eq!(normalize(&format!("CN = {in_hex} , DC=Example")), name);
    assert_ne!(normalize(&format!("cn={escaped}\\,dc\\=example")), name);
});
