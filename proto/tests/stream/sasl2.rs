//! Logins by SASL2 (XEP-0388), with Bind 2 (XEP-0386), resumption (XEP-0198 §9) and tokens (XEP-0484).

use althing_proto::sasl::{Hash, Mechanism, TlsInfo};
use althing_proto::stream::management::Count;
use althing_proto::stream::{BindError, ResumeError, StreamConfig, Transport};

use crate::common::sasl2::{AGENT, BIND2, PLAIN_JULIET, REQUEST_TOKEN, RESUME, authenticate, token_message};
use crate::common::{AUTH_PLAIN, BIND, HEADER, Shell, TOKEN_SECRET, config, sasl2_config, tls};

fn opened() -> Shell {
    let mut shell = Shell::new(sasl2_config(), Transport::DirectTls(tls()));
    shell.feed(HEADER);
    shell
}

fn plain(children: &[&str]) -> String {
    authenticate("PLAIN", PLAIN_JULIET, &children.concat())
}

fn features(config: StreamConfig, transport: Transport) -> String {
    Shell::new(config, transport).feed(HEADER)
}

#[test]
fn the_offer_follows_the_connection_and_the_settings() {
    let secure = |config| features(config, Transport::DirectTls(tls()));
    assert!(secure(sasl2_config()).contains("HT-SHA-256-EXPR"));
    assert!(!secure(config()).contains("urn:xmpp:sasl:2"));
    assert!(!features(sasl2_config(), Transport::Plain).contains("urn:xmpp:sasl:2"));
    let sent = secure(StreamConfig { token_domains: Vec::new(), ..sasl2_config() });
    assert!(sent.contains("urn:xmpp:bind:0") && !sent.contains("urn:xmpp:fast:0"));
    for sent in [
        features(sasl2_config(), Transport::DirectTls(TlsInfo::default())),
        secure(StreamConfig { mechanisms: vec![Mechanism::ScramSha1], ..sasl2_config() }),
    ] {
        assert!(
            sent.contains("HT-SHA-256-NONE") && !sent.contains("-EXPR") && !sent.contains("-ENDP"),
            "{sent}"
        );
    }
}

#[test]
fn no_login_without_tls_or_with_a_withheld_mechanism() {
    let token = authenticate("HT-SHA-256-NONE", &token_message(&TOKEN_SECRET), AGENT);
    for request in [plain(&[BIND2]), token] {
        let mut shell = Shell::new(sasl2_config(), Transport::Plain);
        assert!(shell.feed(format!("{HEADER}{request}")).contains("<encryption-required"));
        assert!(shell.told.is_empty());
    }
    let missing_keys = vec![(config().domains.remove(0), Hash::Sha256)];
    let mut shell = Shell::new(StreamConfig { missing_keys, ..sasl2_config() }, Transport::DirectTls(tls()));
    let scram = authenticate("SCRAM-SHA-256", b"n,,n=juliet,r=c", "");
    let sent = shell.feed(format!("{HEADER}{scram}"));
    assert!(!sent.contains("SCRAM-SHA-256") && sent.contains("<invalid-mechanism"), "{sent}");

    // The header names an account that has these keys. The request waits for the offer.
    let missing_keys = vec![(config().domains.remove(0), Hash::Sha256)];
    let mut shell = Shell::new(StreamConfig { missing_keys, ..sasl2_config() }, Transport::DirectTls(tls()));
    let header = HEADER.replace(" to=", " from='juliet@example.com' to=");
    assert!(shell.feed(format!("{header}{scram}")).contains("<challenge xmlns='urn:xmpp:sasl:2'>"));
}

#[test]
fn a_failed_login_has_no_effect_on_the_next() {
    let mut shell = opened();
    let wrong = authenticate("PLAIN", b"\0juliet\0wrong", &[AGENT, REQUEST_TOKEN, RESUME, BIND2].concat());
    assert!(shell.feed(wrong).starts_with("<failure xmlns='urn:xmpp:sasl:2'>"));
    assert_eq!(shell.feed(AUTH_PLAIN), "<success xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/>");
    assert!(shell.told.is_empty());
    assert_eq!(shell.outcomes, ["PLAIN: not-authorized", "PLAIN: success"]);
}

#[test]
fn a_resumed_stream_gets_no_bind_and_no_features() {
    let mut shell = opened();
    let sent = shell.feed(plain(&[AGENT, REQUEST_TOKEN, RESUME, BIND2]));
    assert!(
        sent.contains(">juliet@example.com/orchard<")
            && sent.contains("<token ")
            && sent.contains("<resumed ")
    );
    assert!(sent.ends_with("</success>") && shell.machine.is_established(), "{sent}");
    assert_eq!(shell.told, ["issue HT-SHA-256-NONE", "resume old from 3"]);
}

#[test]
fn a_failed_resumption_is_followed_by_either_bind() {
    let mut shell = opened();
    shell.resume_error = Some(ResumeError::Unknown { handled: Some(Count(9)) });
    let sent = shell.feed(plain(&[RESUME, BIND2]));
    assert!(
        sent.starts_with("<success") && sent.contains("h='9'") && sent.contains("</failed><bound "),
        "{sent}"
    );

    let mut shell = opened();
    shell.resume_error = Some(ResumeError::Unsupported);
    let sent = shell.feed(plain(&[RESUME]));
    assert!(
        sent.contains(">juliet@example.com<") && sent.contains("</failed></success><stream:features"),
        "{sent}"
    );
    assert!(shell.feed(BIND).contains("juliet@example.com/balcony"));
}

/// A client keeps its token and its stream after a stream error, and tries again.
#[test]
fn temporary_trouble_ends_the_stream_without_a_result() {
    let mut shell = opened();
    shell.resume_error = Some(ResumeError::Unavailable);
    assert!(shell.feed(plain(&[RESUME, BIND2])).starts_with("<stream:error><resource-constraint"));
    assert_eq!(shell.told, ["resume old from 3"]);

    let mut shell = opened();
    shell.bind_error = Some(BindError::Unavailable);
    assert!(shell.feed(plain(&[BIND2]) + "<presence/>").starts_with("<stream:error><resource-constraint"));
    assert!(shell.ended && shell.told.len() == 1);
}

#[test]
fn the_attributes_of_fast_are_read_or_refused() {
    let login = |fast: &str| {
        let mut shell = opened();
        let children = format!("{AGENT}<fast xmlns='urn:xmpp:fast:0' {fast}/>{REQUEST_TOKEN}");
        shell.feed(authenticate("HT-SHA-256-NONE", &token_message(&TOKEN_SECRET), &children));
        shell
    };
    let shell = login("count='7' invalidate='1'");
    assert_eq!(
        shell.told,
        ["token FastRequest { count: Some(7), invalidate: true, request: Some(Unbound) }"]
    );
    assert_eq!(shell.outcomes, ["HT-SHA-256-NONE: success"]);
    for bad in ["count='-1'", "count='4294967296'", "count=''", "invalidate='yes'"] {
        assert_eq!(login(bad).outcomes, ["HT-SHA-256-NONE: malformed-request"], "{bad}");
    }
}
