//! Tests of the client's decisions. `tests/integration/python/test_sso_protocol.py` tests its requests.

use std::collections::BTreeMap;

use hyper::StatusCode;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use althing_base::config::OidcSource;

use super::metadata::{GOOGLE, Metadata};
use super::response::{self, Cause, Doubts};
use super::{Attempt, Claims, RefusalCause, account_named, claims, is_same_name};

const ISSUER: &str = "https://id.example.org";
const UUID: &str = "f81d4fae-7dec-11d0-a765-00a0c91e6bf6";

fn object(value: Value) -> Claims {
    serde_json::from_value(value).unwrap()
}

fn merged(usual: Value, overrides: Value) -> Value {
    Value::Object(object(usual).into_iter().chain(object(overrides)).collect())
}

fn config(settings: Value) -> OidcSource {
    let usual = json!({"domain": "example.org", "issuer": ISSUER, "client_id": "chat", "client_secret_file": "secret"});
    serde_json::from_value(merged(usual, settings)).unwrap()
}

fn document(members: Value) -> Vec<u8> {
    let usual = json!({
        "issuer": ISSUER,
        "authorization_endpoint": "https://id.example.org/login?policy=staff",
        "token_endpoint": "https://id.example.org/token",
    });
    merged(usual, members).to_string().into_bytes()
}

fn login_query(issuer: &str, scopes: &[&str]) -> BTreeMap<String, String> {
    let metadata =
        Metadata::parse(&document(json!({"issuer": issuer, "scopes_supported": scopes})), issuer).unwrap();
    let attempt = json!({"state": "s", "nonce": "n", "verifier": "v", "redirect_uri": "r", "issuer": issuer});
    let attempt: Attempt = serde_json::from_value(attempt).unwrap();
    let url = metadata.login_url(&config(json!({"issuer": issuer})), &attempt);
    form_urlencoded::parse(url.split_once('?').unwrap().1.as_bytes()).into_owned().collect()
}

/// The account, or an empty text after a refusal.
fn user(settings: Value, found: Value) -> String {
    claims::user(&config(settings), &object(found)).map(|user| user.to_string()).unwrap_or_default()
}

#[test]
fn each_provider_is_asked_for_a_refresh_token_in_its_own_way() {
    let google = login_query(GOOGLE, &["openid", "email", "profile"]);
    assert_eq!(google["scope"], "openid profile email");
    assert_eq!([&google["access_type"], &google["prompt"]], ["offline", "consent"]);
    let entra = login_query("https://login.microsoftonline.com/tenant/v2.0", &["offline_access"]);
    assert_eq!(entra["scope"], "openid offline_access");
    assert!(!entra.contains_key("prompt"));
    let usual = login_query(ISSUER, &["offline_access"]);
    assert_eq!([&usual["policy"], &usual["prompt"]], ["staff", "consent"]);
}

#[test]
fn an_https_provider_cannot_name_a_plain_endpoint() {
    for name in ["authorization_endpoint", "token_endpoint", "userinfo_endpoint"] {
        let parsed = Metadata::parse(&document(json!({name: "http://id.example.org/"})), ISSUER);
        assert!(parsed.is_err_and(|step| step.text.contains(name)));
    }
}

#[test]
fn google_accounts_need_the_hosted_domain() {
    let passes = |settings, found| {
        claims::check_required(&config(merged(json!({"issuer": GOOGLE}), settings)), &object(found), None)
            .is_ok()
    };
    assert!(passes(json!({}), json!({"hd": "example.org"})));
    assert!(!passes(json!({}), json!({"email": "kai@example.org"})));
    assert!(!passes(json!({}), json!({"hd": "corp.example"})));
    assert!(passes(json!({"name_pattern": "{user}@Corp.example"}), json!({"hd": "corp.example"})));
    assert!(passes(json!({"required_claims": {"hd": "corp.example"}}), json!({"hd": "corp.example"})));
    let several = || json!({"mail_domains": ["Example.de"]});
    assert!(passes(several(), json!({"hd": "example.org"})));
    assert!(passes(several(), json!({"hd": "example.de"})));
    assert!(!passes(several(), json!({"hd": "corp.example"})));
    assert!(!passes(several(), json!({"email": "kai@example.de"})));
}

#[test]
fn namesakes_in_several_mail_domains_can_be_told_apart() {
    let source = config(json!({"name_pattern": "{user}@example.com", "mail_domains": ["example.de"]}));
    for name in ["ann@example.com", "Ann@Example.DE"] {
        assert_eq!(account_named(&source, name).unwrap().as_str(), "ann@example.org", "{name}");
    }
    for name in ["ann", "ann@example.org", "ann@sub.example.de", "ann@example.de@example.com"] {
        assert_eq!(account_named(&source, name), None, "{name}");
    }
    assert!(is_same_name(&source, "ann@example.de", "Ann@Example.DE"));
    assert!(!is_same_name(&source, "ann@example.de", "ann@example.com"));
    assert!(!is_same_name(&source, "ann@example.de", "ben@example.de"));

    let source = config(json!({"mail_domains": ["example.de"]}));
    assert!(is_same_name(&source, "ann", "ann@example.org"));
    assert!(!is_same_name(&source, "ann", "ann@example.de"));
}

#[test]
fn generated_ids_do_not_become_account_names() {
    for sub in
        [UUID, "108234567890123456789", "42", "00u1abcd2EFGH3ijk4x7", "auth0|5f7c8e", "kXbQzTrw", "user_2abc"]
    {
        assert_eq!(user(json!({}), json!({"sub": sub, "preferred_username": UUID})), "", "{sub}");
    }
    assert_eq!(user(json!({}), json!({"sub": "Mary.Major2"})), "mary.major2@example.org");
    assert_eq!(user(json!({"user_claim": "sub"}), json!({"sub": 42})), "42@example.org");
}

#[test]
fn an_address_must_be_verified_and_fit_the_pattern() {
    let pattern = || json!({"name_pattern": "{user}@corp.example"});
    assert_eq!(user(pattern(), json!({"email": "kai@corp.example"})), "kai@example.org");
    assert_eq!(user(pattern(), json!({"email": "kai@example.org", "sub": "kai"})), "");
    let unverified = || json!({"email": "kai@example.org", "email_verified": false, "preferred_username": "Kai@example.org"});
    assert_eq!(user(json!({}), unverified()), "");
    assert_eq!(user(json!({"user_claim": "email"}), unverified()), "");
    assert_eq!(user(json!({"user_claim": "preferred_username"}), unverified()), "kai@example.org");
}

#[test]
fn groups_are_a_list_or_a_string_at_any_depth() {
    let groups = |claim: &str, found, is_complete| {
        claims::groups(&config(json!({"groups_claim": claim})), &object(found), is_complete)
            .map(|all| all.join(","))
    };
    assert_eq!(groups("groups", json!({"groups": "a b"}), true).unwrap(), "a b");
    assert_eq!(
        groups("https://example.org/g", json!({"https://example.org/g": ["a", 7]}), true).unwrap(),
        "a,7"
    );
    assert_eq!(
        groups("access.chat.app.roles", json!({"access": {"chat.app": {"roles": ["a"]}}}), true).unwrap(),
        "a"
    );
    assert_eq!(groups("roles", json!({"roles": {"a": {}, "b": false}}), true).unwrap(), "a");
    assert_eq!(groups("groups", json!({}), true).unwrap(), "");
    assert_eq!(groups("groups", json!({}), false), None);
    assert_eq!(groups("groups", json!({"_claim_names": {"groups": "src1"}}), true).unwrap(), "");
}

#[test]
fn token_errors_blame_a_person_only_if_the_provider_does() {
    for (status, body, expected) in [
        (400, r#"{"error": "invalid_grant"}"#, Cause::Grant),
        (400, r#"{"error": "invalid_request"}"#, Cause::Grant),
        (400, r#"{"error": "invalid_client"}"#, Cause::Client),
        (401, r#"{"error": "access_denied"}"#, Cause::Client),
        (400, "", Cause::GrantOrClient),
        (403, "<html>", Cause::Outage),
        (429, "", Cause::Outage),
        (500, r#"{"error": "invalid_grant"}"#, Cause::Unknown),
        (504, "", Cause::Unknown),
        (200, "<html>", Cause::Unknown),
    ] {
        let parsed = response::parse(StatusCode::from_u16(status).unwrap(), body.as_bytes(), &[]);
        assert_eq!(parsed.err().map(|failure| failure.cause), Some(expected), "{status} {body}");
    }
}

#[test]
fn only_codes_decide_the_cause_of_a_refusal() {
    for (members, listed, expected) in [
        (json!({"error_codes": [70043]}), "AADSTS50173", RefusalCause::Expired),
        (json!({"error_codes": [70043, 50057]}), "AADSTS50173", RefusalCause::Other),
        (json!({"error_description": "AADSTS70043"}), "AADSTS50173", RefusalCause::Other),
        (json!({"error_codes": [50173]}), "AADSTS50173", RefusalCause::Revoked),
        (json!({"error_codes": [501731]}), "AADSTS50173", RefusalCause::Other),
        (json!({"error_codes": [70008]}), "aadsts70008", RefusalCause::Revoked),
        (json!({}), "invalid_grant", RefusalCause::Revoked),
    ] {
        let body = merged(json!({"error": "invalid_grant"}), members).to_string();
        let failure = response::parse(StatusCode::BAD_REQUEST, body.as_bytes(), &[]).err().unwrap();
        assert_eq!(failure.codes.cause(&[listed.to_owned()]), expected, "{body}");
    }
}

#[test]
fn an_empty_error_is_a_refusal_only_if_the_secret_has_worked_since() {
    let mut doubts = Doubts::default();
    doubts.record_success("colleague");
    assert_eq!(doubts.record_failure("leaver"), Cause::Client);
    assert_eq!(doubts.record_failure("leaver"), Cause::Client);
    doubts.record_success("colleague");
    assert_eq!(doubts.record_failure("leaver"), Cause::Grant);
    assert_eq!(doubts.record_failure("colleague"), Cause::Client);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(9207), ..ProptestConfig::default() })]

    #[test]
    fn only_one_name_leads_to_an_account(name in "(o|'|27|\\\\|\\\\27|\u{ff3c}27|\u{ff07}){1,4}") {
        if let Some(user) = account_named(&config(json!({})), &name) {
            prop_assert_eq!(user.as_str().replace("\\27", "'"), format!("{name}@example.org"));
        }
    }

    #[test]
    fn an_error_is_one_short_line_without_secrets(status in 200..600_u16, text in "(?s).{0,300}") {
        let body = json!({"error_description": format!("{text}s3cret")}).to_string();
        let parsed = response::parse(StatusCode::from_u16(status).unwrap(), body.as_bytes(), &["s3cret"]);
        let shown = parsed.err().unwrap().step().text;
        prop_assert!(shown.chars().count() < 300 && !shown.contains(char::is_control) && !shown.contains("s3cret"));
    }
}
