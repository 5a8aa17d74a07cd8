//! Any bytes as the message of OAUTHBEARER: the parser does not panic, and a token stays within its limit.

#![no_main]

use althing_proto::sasl::oauth::{BearerMessage, MAX_TOKEN_BYTES, parse, unverified_claims};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let framed = [b"n,,\x01auth=Bearer ", data, b"\x01\x01"].concat();
    for message in [data, framed.as_slice()] {
        if let Ok(BearerMessage { token: Some(token), .. }) = parse(message) {
            assert!(token.expose().len() <= MAX_TOKEN_BYTES);
            drop(unverified_claims(token.expose()));
        }
    }
});
