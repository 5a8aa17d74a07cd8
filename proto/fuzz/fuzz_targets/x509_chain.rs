//! Fuzzes the certificate verifier. The input serves as a server's chain, a pinned certificate and a CA. No altered or flawed chain
//! may be accepted.
#![no_main]

#[path = "../../../server/x509/tests/mutations/properties.rs"]
mod properties;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|chain: &[u8]| properties::check(chain));
