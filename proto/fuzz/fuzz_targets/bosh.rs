//! Fuzzes a BOSH session. Each line of the input is a request, or an event if it has one byte. Each request must get exactly one
//! answer, which is well-formed.
#![no_main]

use std::collections::BTreeSet;
use std::time::Duration;

use althing_proto::bosh::{Head, Session};
use althing_proto::time::Timestamp;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::own;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let first = lines.next().unwrap_or_default();
    let Ok(head) = Head::read(first) else { return };
    let (mut now, limits) = (Timestamp::from_millis(0), Limits::BEFORE_LOGIN);
    let Ok(mut session) = Session::new("s", Duration::from_secs(60), (0, head, first), limits, now) else {
        return;
    };
    let mut open = BTreeSet::from([0_usize]);
    for (number, line) in (1..).zip(lines.chain([&b"t"[..]; 4])) {
        match line {
            b"t" => now = now.after(Duration::from_secs(25)),
            b"b" => session.set_bound(),
            b"l" => session.lose_stream(),
            b"w" => _ = session.write(b"<message xmlns='jabber:client'/>\0"),
            b"e" => _ = session.write(b"<stream:error/>\0\0"),
            b"a" => open.pop_first().iter().for_each(|requester| session.abandon(requester, now)),
            request => {
                open.insert(number);
                session.receive(number, request, limits, now);
            }
        }
        for (requester, answer) in session.advance(now) {
            assert!(open.remove(&requester));
            own::read(&answer.body).unwrap();
        }
        session.read(usize::MAX);
        assert!(open.len() <= 4);
    }
    assert!(open.is_empty());
});
