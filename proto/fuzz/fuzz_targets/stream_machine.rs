//! Fuzzes the stream machine with arbitrary inputs in any order, including answers that it has not requested. It must
//! not panic, return no actions after the end, and send only as much as the inputs can explain.
#![no_main]

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use althing_proto::jid::{DomainPart, FullJid};
use althing_proto::ns;
use althing_proto::sasl::token::IssuedToken;
use althing_proto::sasl::{Credentials, Mechanism, SaslCondition, TlsInfo};
use althing_proto::stream::error::StreamCondition;
use althing_proto::stream::management::Count;
use althing_proto::stream::{
    AccountRestriction, Action, BindError, CredentialsReply, Framing, InlineBinding, Input, PasswordVerdict,
    ResumeError, Resumption, StreamConfig, StreamMachine, TokenGrant, Transport,
};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_proto::xml::limits::Limits;
use libfuzzer_sys::fuzz_target;

/// Phrases that a client sends during the login. The fuzzer generates the bytes between them.
const PHRASES: [&str; 20] = [
    "<?xml version='1.0'?><stream:stream to='example.com' version='1.0' xmlns='jabber:client' \
     xmlns:stream='http://etherx.jabber.org/streams'>",
    "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>",
    "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AGp1bGlldABwdw==</auth>",
    "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='SCRAM-SHA-1'>",
    "biwsbj1qdWxpZXQscj1j</auth>",
    "<response xmlns='urn:ietf:params:xml:ns:xmpp-sasl'>",
    "</response>",
    "<abort xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/>",
    "<iq type='set' id='1'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>",
    "<iq type='get' id='r'><query xmlns='jabber:iq:register'/></iq>",
    "<message to='romeo@example.net'/>",
    "</stream:stream>",
    "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='PLAIN'><initial-response>AGp1bGlldABwdw==</initial-response>",
    "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='SCRAM-SHA-1'><initial-response>biwsbj1qdWxpZXQscj1j</initial-response>",
    "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='HT-SHA-256-NONE'><fast xmlns='urn:xmpp:fast:0' count='1'/>\
     <initial-response>agAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA==</initial-response>",
    "<user-agent id='1'/><request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>",
    "<resume xmlns='urn:xmpp:sm:3' previd='a' h='0'/>",
    "<bind xmlns='urn:xmpp:bind:0'><tag>t</tag><enable xmlns='urn:xmpp:sm:3'/></bind>",
    "</authenticate>",
    "<response xmlns='urn:xmpp:sasl:2'>",
];

/// Maximum number of bytes that the server sends for one input, in addition to [`PER_BYTE`]: a header, features and an error.
const PER_INPUT: usize = 4096;
/// Maximum number of bytes that the server sends per byte from the client. The worst case is a short second bind, which
/// is refused.
const PER_BYTE: usize = 64;

static CREDENTIALS: LazyLock<Credentials> =
    LazyLock::new(|| Credentials::derive("pw", 4096, [3; 16]).expect("a good password"));

fn config() -> StreamConfig {
    StreamConfig {
        domains: DomainPart::new("example.com").map(|domain| vec![domain.into_owned()]).unwrap_or_default(),
        starttls: true,
        allow_plaintext: true,
        mechanisms: Mechanism::ALL.to_vec(),
        missing_keys: Vec::new(),
        anonymous: Vec::new(),
        sources: Vec::new(),
        sasl2: true,
        token_domains: DomainPart::new("example.com")
            .map(|domain| vec![domain.into_owned()])
            .unwrap_or_default(),
        sasl1_downgrade_protection: false,
        registration: true,
        invitations: true,
        limits_before: Limits::BEFORE_LOGIN,
        limits_after: Limits::AFTER_LOGIN,
        idle: Some(Duration::from_secs(180)),
        login_timeout: Duration::from_secs(30),
        registration_timeout: Duration::from_secs(600),
        max_auth_failures: 3,
        features_after_login: Vec::new(),
        decoy_secret: [7; 32],
        scram_iterations: 4096,
    }
}

/// The input for the number `kind`. `text` can be used as bytes from the client.
fn input(kind: u8, text: &[u8]) -> Input<'_> {
    let tls = || TlsInfo { exporter: Some(vec![1; 32]), server_end_point: None };
    let jid = || FullJid::new("juliet@example.com/r").ok();
    match kind % 28 {
        0 => Input::TlsEstablished(tls()),
        1 => Input::Credentials(CredentialsReply::Found {
            credentials: Box::new(CREDENTIALS.clone()),
            bar: None,
        }),
        2 => Input::Credentials(CredentialsReply::Unknown),
        3 => Input::Credentials(CredentialsReply::Unavailable),
        4 => Input::PasswordChecked(PasswordVerdict::Right),
        5 => Input::PasswordChecked(PasswordVerdict::Wrong),
        6 => Input::PasswordChecked(PasswordVerdict::Barred(AccountRestriction::Disabled)),
        7 => FullJid::new("juliet@example.com/r").map_or(Input::Timer, |jid| Input::Bound(Ok(jid))),
        8 => Input::Bound(Err(BindError::Conflict)),
        9 => Input::PreLoginReply(Element::bare("iq", ns::CLIENT)),
        10 => Input::Timer,
        11 if text.len() > 8 => Input::PeerClosed,
        12 if text.len() > 8 => Input::Fail(StreamCondition::SystemShutdown.into()),
        13 if text.len() > 8 => Input::End,
        14 => Input::TokenChecked(Ok(TokenGrant { responder: vec![1; 32], token: None })),
        15 => Input::TokenChecked(Err(SaslCondition::CredentialsExpired)),
        16 => Input::TokenIssued(Some(IssuedToken::new(&[5; 32], Timestamp::from_millis(0)))),
        17 => Input::BoundInline(
            jid().map(|jid| InlineBinding { jid, results: Vec::new() }).ok_or(BindError::BadRequest),
        ),
        18 => Input::BoundInline(Err(BindError::Unavailable)),
        19 => Input::Resumed(
            jid().map(|jid| Resumption { jid, handled: Count(1) }).ok_or(ResumeError::Unavailable),
        ),
        20 => Input::Resumed(Err(ResumeError::Unknown { handled: None })),
        21 => Input::ProofReleased,
        22 => Input::Throttled,
        _ => Input::Bytes(text),
    }
}

fuzz_target!(|data: &[u8]| {
    let transport = match data.first() {
        Some(first) if first % 4 == 2 => Transport::WebSocket(Some(TlsInfo::default())),
        Some(first) if first % 2 == 1 => {
            Transport::DirectTls(TlsInfo { exporter: Some(vec![1; 32]), ..TlsInfo::default() })
        }
        _ => Transport::Plain,
    };
    let mut machine = StreamMachine::new(Arc::new(config()), transport, [42; 32], Timestamp::from_millis(0));
    let mut rest = data.get(1..).unwrap_or_default();
    let (mut now, mut allowed, mut sent, mut closed) = (0, 0, 0, false);
    while let [kind, length, tail @ ..] = rest {
        let phrase = PHRASES.get(usize::from(*kind) % 32);
        let (text, tail) = match phrase {
            Some(phrase) => (phrase.as_bytes(), tail),
            None => tail.split_at_checked(usize::from(*length)).unwrap_or((tail, &[])),
        };
        rest = tail;
        now += u64::from(*length) * 10;
        allowed += PER_INPUT + PER_BYTE * text.len();
        let mut actions = Vec::new();
        let input = if phrase.is_some() { Input::Bytes(text) } else { input(*kind, text) };
        machine.handle(input, Timestamp::from_millis(now), &mut actions);
        for action in actions {
            assert!(!closed, "{action:?} after the end");
            match action {
                Action::Send(bytes) => {
                    sent += bytes.len();
                    // The headers of frames are not text.
                    assert!(machine.framing() == Framing::WebSocket || std::str::from_utf8(&bytes).is_ok());
                }
                Action::Close => closed = true,
                _ => {}
            }
        }
        assert!(sent <= allowed, "{sent} bytes sent, {allowed} accounted for");
        assert_eq!(closed, machine.is_ended());
        assert!(!closed || machine.deadline().is_none());
    }
});
