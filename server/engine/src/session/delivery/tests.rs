//! Single orders of events. The model in `session/tests` tries random ones.

use althing_proto::time::Timestamp;

use super::*;

const SESSION: BindIndex = BindIndex(7);

/// A connected, available session that is the only one of its account.
struct Alone(FullJid);

impl Surroundings for Alone {
    fn session(&self) -> (&FullJid, BindIndex) {
        (&self.0, SESSION)
    }
    fn is_connected(&self) -> bool {
        true
    }
    fn can_send(&self) -> bool {
        true
    }
    fn has_inbox(&self) -> bool {
        true
    }
    fn takes_pending(&self) -> bool {
        true
    }
    fn wants_carbons(&self) -> bool {
        false
    }
    fn is_any_live(&self, sessions: &[BindIndex]) -> bool {
        sessions.contains(&SESSION)
    }
    fn is_preferred_for(&self, _: &Stanza) -> bool {
        true
    }
    fn has_copy(&self, _: StanzaId) -> bool {
        false
    }
    fn is_unreceived(&self, _: StanzaId) -> bool {
        false
    }
}

fn pending(around: &Alone, number: u64) -> Entry {
    Entry {
        account: around.0.to_bare(),
        number: Some(number),
        id: StanzaId::named(&number.to_string()),
        stamp: Timestamp::from_millis(0),
        way: CopyDirection::Received,
        message: None,
        owed: vec![SESSION],
        is_pending: true,
    }
}

/// Polls until nothing is left, against a store whose passes find `inbox`. Returns the ids of the messages that were handled.
fn drain(delivery: &mut Delivery, around: &Alone, now: Instant, mut inbox: Vec<Entry>) -> Vec<StanzaId> {
    let mut handled = Vec::new();
    while let Some(action) = delivery.poll(around, now) {
        match action {
            Action::Read(Read::Page(_)) => {
                let page = ReadResult::Page { messages: std::mem::take(&mut inbox), next: None };
                delivery.on_read(page, around, now);
            }
            Action::Discard(id) => handled.push(id),
            Action::Respond(_) => {}
            other => panic!("unexpected {other:?}"),
        }
    }
    handled
}

#[test]
fn the_store_decides_on_a_notification_that_arrives_after_a_pass() {
    let around = Alone("alice@example.org/phone".parse().unwrap());
    for is_claimed_elsewhere in [true, false] {
        let (mut delivery, now) = (Delivery::default(), Instant::now());
        delivery.start(5, &around);
        delivery.on_available();
        delivery.on_reachable();
        assert_eq!(drain(&mut delivery, &around, now, Vec::new()), []);

        let message = pending(&around, 3);
        delivery.notify(Arc::new(message.clone()), &around, now).unwrap();
        let inbox = if is_claimed_elsewhere { Vec::new() } else { vec![message] };
        let expected: Vec<_> = inbox.iter().map(|entry| entry.id).collect();
        assert_eq!(drain(&mut delivery, &around, now + REORDER_TIME, inbox), expected);
    }
}

#[test]
fn a_failed_check_for_lost_notifications_is_retried() {
    let (around, now) = (Alone(FullJid::new("a@b/c").unwrap()), Instant::now());
    let mut delivery = Delivery::default();
    delivery.start(0, &around);
    delivery.recheck_at(now);
    for time in [now, now + STORE_RETRY_DELAY] {
        assert_eq!(delivery.deadline(), Some(time));
        assert!(matches!(delivery.poll(&around, time), Some(Action::Read(Read::Mailbox { .. }))));
        delivery.on_read(ReadResult::Failed, &around, time);
        assert!(delivery.poll(&around, time).is_none());
    }
}
