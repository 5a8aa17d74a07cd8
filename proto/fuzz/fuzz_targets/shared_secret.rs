//! Fuzzes the reader of shared secrets in `keys_file`. A secret is the file's only word, and never a bare Ed25519 public key.
#![no_main]

#[path = "../../../server/sources/src/shared_secret.rs"]
mod shared_secret;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use data_encoding::HEXLOWER;
use libfuzzer_sys::fuzz_target;
use shared_secret::read_key;

fuzz_target!(|file: &[u8]| {
    if let Some(key) = read_key(file) {
        assert_eq!(key["k"], URL_SAFE_NO_PAD.encode(file.trim_ascii()));
        assert!(!file.trim_ascii().iter().any(u8::is_ascii_whitespace));
    }
    if let Some(key) = file.first_chunk::<32>() {
        for text in [HEXLOWER.encode(key), STANDARD.encode(key), URL_SAFE_NO_PAD.encode(key)] {
            assert_eq!(read_key(text.as_bytes()), None, "{text}");
        }
    }
});
