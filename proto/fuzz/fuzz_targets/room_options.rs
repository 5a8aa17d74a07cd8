//! Fuzzes the translation of ejabberd's room options, given as lines of `name=value`. Writing back a room's description changes
//! nothing, and the description has no password.
#![no_main]

use althing_proto::room_options::{ejabberd_defaults, from_ejabberd, to_ejabberd};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let options: Vec<_> = text.lines().filter_map(|line| line.split_once('=')).collect();
    for problem in ejabberd_defaults(&options).problems {
        assert!(problem.to_string().contains(&problem.option));
    }

    let fields = from_ejabberd(options).fields;
    let described =
        to_ejabberd(&fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect());
    assert!(!described.contains_key("password"));
    let again = from_ejabberd(described.iter().map(|(name, value)| (*name, value.as_str()))).fields;
    for (name, value) in fields.iter().filter(|(name, _)| !["roomsecret", "maxusers"].contains(*name)) {
        assert_eq!(again.get(name), Some(value), "{name}");
    }
});
