//! Fuzzes the parser of STUN responses. It must not panic, and must refuse a message whose end is missing.
#![no_main]

use althing_proto::stun::Response;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if Response::parse(bytes).is_ok() {
        assert!(Response::parse(&bytes[..bytes.len() - 1]).is_err());
    }
});
