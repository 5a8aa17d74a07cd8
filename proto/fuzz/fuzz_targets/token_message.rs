//! Any bytes as the message of HT-SHA-256 and as the name of a device: no panic, and a name is one short line.

#![no_main]

use althing_proto::sasl::token::{TokenMechanism, parse};
use althing_proto::sasl::user_agent::{MAX_NAME_CHARS, UserAgent};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(message) = parse(TokenMechanism::Unbound, None, data) {
        assert_eq!(message.username.len() + 33, data.len());
    }
    let text = String::from_utf8_lossy(data);
    if let Some(agent) = UserAgent::new(&text, &text, &text) {
        assert!(agent.device.chars().count() <= MAX_NAME_CHARS && !agent.device.contains(char::is_control));
    }
});
