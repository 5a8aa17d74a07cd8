//! Fuzzes the stream to another server with any answers in any order. It must not panic, authenticate nothing without TLS, and
//! return no actions after the end.
#![no_main]

use althing_proto::jid::Jid;
use althing_proto::stream::server::Pair;
use althing_proto::stream::server::outgoing::{OutgoingAction, OutgoingInput, OutgoingMachine, Purpose};
use libfuzzer_sys::fuzz_target;

/// Phrases that a server answers with. The fuzzer generates the bytes between them.
const PHRASES: [&str; 16] = [
    "<stream:stream id='1' version='1.0' xmlns='jabber:server' xmlns:db='jabber:server:dialback' \
     xmlns:stream='http://etherx.jabber.org/streams'>",
    "<stream:features>",
    "</stream:features>",
    "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>",
    "<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>",
    "<mechanisms xmlns='urn:ietf:params:xml:ns:xmpp-sasl'><mechanism>EXTERNAL</mechanism></mechanisms>",
    "<success xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/>",
    "<failure xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/>",
    "<sm xmlns='urn:xmpp:sm:3'/><limits xmlns='urn:xmpp:stream-limits:0'><max-bytes>",
    "</max-bytes></limits>",
    "<enabled xmlns='urn:xmpp:sm:3'/>",
    "<r xmlns='urn:xmpp:sm:3'/><a xmlns='urn:xmpp:sm:3' h='",
    "<db:result from='b.example' to='a.example' type='valid'/>",
    "<db:verify from='b.example' to='a.example' id='1' type='",
    "'/>",
    "</stream:stream>",
];

fuzz_target!(|data: &[u8]| {
    let (Ok(local), Ok(remote), [mode, rest @ ..]) = (Jid::new("a.example"), Jid::new("b.example"), data)
    else {
        return;
    };
    let purpose = match mode % 4 {
        0 => Purpose::Verify { stream_id: "1".into(), key: "key".into() },
        kind => Purpose::Send { secret: (kind > 1).then_some([7; 32]), use_external: true },
    };
    let mut machine = OutgoingMachine::new(Pair::of(&local, &remote), purpose);
    let (mut rest, mut is_encrypted, mut is_closed) = (rest, false, false);
    while let [kind, length, tail @ ..] = rest {
        rest = tail;
        let input = match (PHRASES.get(usize::from(kind % 24)), kind % 24) {
            (Some(phrase), _) => OutgoingInput::Bytes(phrase.as_bytes()),
            (None, 16) => OutgoingInput::Connected,
            (None, 17) => OutgoingInput::TlsEstablished,
            (None, 18) if *length == 0 => OutgoingInput::PeerClosed,
            (None, 19) if *length == 0 => OutgoingInput::End(None),
            (None, _) => {
                let text;
                (text, rest) = tail.split_at_checked(usize::from(*length)).unwrap_or((tail, &[]));
                OutgoingInput::Bytes(text)
            }
        };
        is_encrypted |= matches!(input, OutgoingInput::TlsEstablished);
        let mut actions = Vec::new();
        machine.handle(input, &mut actions);
        for action in actions {
            assert!(!is_closed, "{action:?} after the end");
            match action {
                OutgoingAction::Established(_) | OutgoingAction::Verified(_) => assert!(is_encrypted),
                OutgoingAction::Close(_) => is_closed = true,
                _ => {}
            }
        }
    }
});
