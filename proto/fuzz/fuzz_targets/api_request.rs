//! Fuzzes the parsers of the HTTP API. The input serves as path, query, body, credentials, cursor and time. Each parser must read
//! again what a client or the server writes.
#![no_main]

#[path = "../../../server/storage/src/concerns/events/cursor.rs"]
mod cursor;
#[path = "../../../server/modules/src/inbox/position.rs"]
mod position;
#[path = "../../../server/admin/src/operations/keys/secret.rs"]
mod secret;
#[path = "../../../server/admin/src/api/syntax.rs"]
mod syntax;

use std::fmt::{Debug, Display};
use std::str::FromStr;

use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use libfuzzer_sys::fuzz_target;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use secret::Fingerprint;
use serde_json::Value;
use syntax::CommandPath;

fn check_path(text: &str) {
    let is_user = |name: &str| {
        let path = format!("users/{name}");
        syntax::matches_path(&["users", "{user}"], &Vec::from_iter(path.split('/')))
    };
    assert_eq!(is_user(text), !text.is_empty() && !text.contains('/'));
    assert_eq!(syntax::decode(&utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()).unwrap(), text);
    // The last version counts, and does not change the command.
    let expected = CommandPath::parse(text).map(|path| CommandPath { version: Some(7), ..path });
    assert_eq!(CommandPath::parse(&format!("/v1/{text}/v7")), expected);
}

/// A query means what it means to a library, which replaces invalid UTF-8 instead of refusing it.
fn check_query(text: &str) {
    let expected: Vec<_> = form_urlencoded::parse(text.as_bytes()).into_owned().collect();
    match syntax::query_pairs(Some(text)) {
        Ok(pairs) => assert_eq!(pairs, expected),
        Err(_) => assert!(expected.iter().any(|(name, value)| format!("{name}{value}").contains('\u{fffd}'))),
    }
}

/// The conversion to integers changes no value.
fn check_body(data: &[u8]) {
    fn is_same(sent: &Value, read: &Value) -> bool {
        match sent {
            Value::Object(fields) => fields.iter().all(|(name, value)| is_same(value, &read[name])),
            _ if sent.is_f64() => sent.as_f64() == read.as_f64(),
            _ => sent == read,
        }
    }
    let Ok(sent) = syntax::body_fields(data).map(Value::Object) else { return };
    let mut read = sent.clone();
    syntax::make_integers(&mut read);
    assert!(is_same(&sent, &read), "{sent} {read}");
}

fn check_credentials(text: &str) {
    let (bearer, basic) = (syntax::credentials(text, "Bearer"), syntax::basic_key(text));
    assert!(bearer.is_none() || basic.is_none());
    // A key has only one text.
    let bytes = [0; secret::KEY_BYTES];
    let key = secret::text(&bytes);
    if let Some(sent) = bearer.or(basic.as_deref()) {
        assert_eq!(Fingerprint::parse(sent) == Some(Fingerprint::of(&bytes)), sent == key);
    }
    // The name of the user does not matter.
    let login = BASE64_STANDARD.encode(format!("{text}:{key}"));
    assert_eq!(syntax::basic_key(&format!("basic {login}")), Some(key));
}

fn check_cursor<T: FromStr + Display + Debug + PartialEq>(text: &str) {
    if let Ok(cursor) = text.parse::<T>() {
        assert_eq!(cursor.to_string().parse().ok(), Some(cursor));
    }
}

fuzz_target!(|data: &[u8]| {
    check_body(data);
    let Ok(text) = str::from_utf8(data) else { return };
    check_path(text);
    check_query(text);
    check_credentials(text);
    check_cursor::<cursor::EventCursor>(text);
    check_cursor::<position::Position>(text);
    check_cursor::<StanzaId>(text);
    if let Some(time) = Timestamp::from_xep0082(text) {
        // A time zone can lead beyond the last time that has a text in UTC.
        let last = Timestamp::from_xep0082("9999-12-31T23:59:59.999Z").unwrap();
        assert_eq!(Timestamp::from_xep0082(&time.to_xep0082()), Some(time.min(last)));
    }
});
