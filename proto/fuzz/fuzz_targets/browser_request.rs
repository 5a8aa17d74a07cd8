//! Fuzzes the parsers for requests of browsers: forms, cookies and origins of the console, `Accept-Language` of invitations,
//! `Accept-Encoding` of the web chat, and `Range` of downloads. The input serves as each of them.
#![no_main]

#[path = "../../../server/net/src/web/accept_encoding.rs"]
mod accept_encoding;
#[path = "../../../server/modules/src/invitations/language.rs"]
#[expect(dead_code, reason = "no page is rendered")]
mod language;
#[path = "../../../server/modules/src/upload/range.rs"]
mod range;
#[path = "../../../server/console/src/syntax.rs"]
mod syntax;
#[path = "../../../server/modules/src/invitations/texts.rs"]
#[expect(dead_code, reason = "no page is rendered")]
mod texts;

use hyper::header::{ACCEPT_ENCODING, COOKIE, HOST, HeaderMap, HeaderValue, ORIGIN};
use language::Language;
use libfuzzer_sys::fuzz_target;
use range::RequestedRange;
use syntax::{COOKIE_NAME, Fields, SECURE_COOKIE_NAME};

/// Any value passes a redirection unchanged, and adds no field.
fn check_form(data: &[u8]) {
    let form = Fields::parse(data);
    let user = form.get("user");
    let location = syntax::url(&syntax::url("/console", &[("user", user)]), &[("done", "yes")]);
    assert!(location.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#'));
    let query = Fields::parse(location.strip_prefix("/console?").unwrap().as_bytes());
    assert_eq!([query.all("user"), query.all("done")], [[user], ["yes"]]);
}

/// Other cookies never replace the secure one, and hide it only if they have its name.
fn check_cookies(others: &HeaderValue, text: &str) {
    let secret = |lines: &[&[u8]]| {
        let headers = lines.iter().map(|line| (COOKIE, HeaderValue::from_bytes(line).unwrap())).collect();
        syntax::secret(&headers).map(str::to_owned)
    };
    if let Some(found) = secret(&[others.as_bytes()]) {
        assert!(!found.contains(';') && text.contains(&format!("{COOKIE_NAME}={found}")));
    }
    let own = format!("{SECURE_COOKIE_NAME}=own");
    let lines = [others.as_bytes(), own.as_bytes()];
    for found in [secret(&lines), secret(&[&lines.join(&b"; "[..])])] {
        match found {
            Some(found) => assert_eq!(found, "own"),
            None => assert!(text.contains(SECURE_COOKIE_NAME)),
        }
    }
}

fn check_origin(origin: HeaderValue, text: &str) {
    let mut headers =
        HeaderMap::from_iter([(HOST, HeaderValue::from_static("example.org")), (ORIGIN, origin)]);
    if syntax::is_same_origin(&headers, None) {
        assert!(text.strip_suffix("://example.org").is_some_and(|scheme| !scheme.contains("://")));
    }
    headers.insert("sec-fetch-site", HeaderValue::from_static("same-site"));
    assert!(!syntax::is_same_origin(&headers, None));
}

/// Stands in for the list that the build script of `althing-modules` writes.
const CATALOGUES: &[(&str, &str)] = &[("de", "{}"), ("fr", "{}")];

fn check_language(text: &str) {
    let language = Language::preferred([text].into_iter());
    assert!(language == Language::ENGLISH || text.to_ascii_lowercase().contains(language.tag()));
    // No weight is above 1, and 0 means "not acceptable".
    assert_eq!(Language::preferred(["fr", text].into_iter()).tag(), "fr");
    assert_eq!(Language::preferred(["fr;q=0", text].into_iter()), language);
}

fn check_encoding(value: HeaderValue, text: &str) {
    if accept_encoding::accepts_gzip(&HeaderMap::from_iter([(ACCEPT_ENCODING, value)])) {
        assert!(text.to_ascii_lowercase().contains("gzip") || text.contains('*'));
    }
}

fn check_range(text: &str) {
    for size in [0, 1, 1_000, u64::MAX] {
        if let RequestedRange::Part { first, last } = RequestedRange::read(Some(text), size) {
            assert!(first <= last && last < size);
        }
    }
}

fuzz_target!(|data: &[u8]| {
    check_form(data);
    let (Ok(value), text) = (HeaderValue::from_bytes(data), String::from_utf8_lossy(data)) else { return };
    check_cookies(&value, &text);
    check_encoding(value.clone(), &text);
    check_origin(value, &text);
    check_language(&text);
    check_range(&text);
});
