//! Fuzzes the stream from another server with any elements in any order. It must not panic, pass on no stanza without TLS and an
//! authenticated pair, and return no actions after the end.
#![no_main]

use althing_proto::jid::DomainRef;
use althing_proto::stream::management::Count;
use althing_proto::stream::server::Pair;
use althing_proto::stream::server::incoming::{
    IncomingAction, IncomingInput, IncomingLimits, IncomingMachine, Policy, Received,
};
use althing_proto::xml::limits::Limits;
use libfuzzer_sys::fuzz_target;

/// Phrases that a server sends. The fuzzer generates the bytes between them.
const PHRASES: [&str; 16] = [
    "<stream:stream from='b.example' to='a.example' version='1.0' xmlns='jabber:server' \
     xmlns:db='jabber:server:dialback' xmlns:stream='http://etherx.jabber.org/streams'>",
    "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>",
    "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='EXTERNAL'>",
    "</auth>",
    "<response xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/>",
    "<db:result to='a.example' from='",
    "'>key</db:result>",
    "<db:verify to='a.example' from='b.example' id='",
    "<enable xmlns='urn:xmpp:sm:3'/>",
    "<r xmlns='urn:xmpp:sm:3'/>",
    "<message to='y@a.example' from='",
    "<iq from='x@b.example' to='",
    "b.example",
    "c.example",
    "'/>",
    "</stream:stream>",
];

/// The first byte of the input, whose bits are the facts.
struct Facts(u8);

impl Policy for Facts {
    fn serves(&self, local: &DomainRef) -> bool {
        local.as_str() == "a.example"
    }
    fn permits(&self, remote: &DomainRef) -> bool {
        !self.serves(remote)
    }
    fn is_certified(&self, remote: &DomainRef) -> bool {
        self.0 & 1 != 0 && remote.as_str() == "b.example"
    }
    fn accepts_dialback(&self, _: Option<&DomainRef>) -> bool {
        self.0 & 2 != 0
    }
    fn dialback_secret(&self) -> Option<[u8; 32]> {
        (self.0 & 4 != 0).then_some([7; 32])
    }
}

fuzz_target!(|data: &[u8]| {
    let [facts, rest @ ..] = data else { return };
    let limits = IncomingLimits { before: Limits::BEFORE_LOGIN, after: Limits::AFTER_LOGIN };
    let mut machine = IncomingMachine::new(limits, [1; 32]);
    let (mut rest, mut is_encrypted, mut is_closed) = (rest, false, false);
    let (mut claimed, mut proven) = (Vec::new(), Vec::new());
    while let [kind, length, tail @ ..] = rest {
        rest = tail;
        let input = match (PHRASES.get(usize::from(kind % 24)), kind % 24) {
            (Some(phrase), _) => IncomingInput::Bytes(phrase.as_bytes()),
            (None, 16) => IncomingInput::Encrypted,
            (None, 17) => IncomingInput::Handled(Count(u32::from(*length))),
            (None, 18) => match claimed.pop() {
                Some(pair) => IncomingInput::Verified(pair, Ok(length % 2 == 0)),
                None => IncomingInput::Reconfigured,
            },
            (None, 19) if *length == 0 => IncomingInput::Shutdown,
            (None, _) => {
                let text;
                (text, rest) = tail.split_at_checked(usize::from(*length)).unwrap_or((tail, &[]));
                IncomingInput::Bytes(text)
            }
        };
        is_encrypted |= matches!(input, IncomingInput::Encrypted);
        let mut actions = Vec::new();
        machine.handle(input, &Facts(*facts), &mut actions);
        for action in actions {
            assert!(!is_closed, "{action:?} after the end");
            match action {
                IncomingAction::Verify { pair, .. } => claimed.push(pair),
                IncomingAction::Authenticated(pair, _) => proven.push(pair),
                IncomingAction::Received(Received::Stanza(stanza)) => {
                    let pair = stanza.to().zip(stanza.from()).map(|(to, from)| Pair::of(to, from));
                    assert!(is_encrypted && pair.is_some_and(|pair| proven.contains(&pair)));
                }
                IncomingAction::Close => is_closed = true,
                _ => {}
            }
        }
    }
    drop(machine.closing_bytes(Count(0)));
});
