//! Fuzzes the parsers of the SOCKS5 handshake. They must not panic, and must come to an end within 257 bytes.
#![no_main]

use althing_proto::socks5::{Parsed, parse_greeting, parse_request};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(Parsed::Missing(more)) = parse_greeting(bytes) {
        assert!(more > 0 && bytes.len() + more <= 257);
    }
    match parse_request(bytes) {
        Ok(Parsed::Missing(more)) => assert!(more > 0 && bytes.len() + more <= 47),
        Ok(Parsed::Complete(request)) => assert_eq!(request.reply[3..], bytes[3..47]),
        Err(_) => {}
    }
});
