//! Sample commands for tests, and generators of random ones.

use althing_proto::jid::Jid;
use althing_proto::privacy::{Connected, Item, Kinds, PrivacyChange, SessionKey, Subject};
use althing_proto::roster::{Direction, RosterChange, SubscriptionEvent, SubscriptionKind};
use althing_proto::time::Timestamp;
use proptest::prelude::*;

use crate::concerns::messages::tests as messages;
use crate::conformance::messages::message;
use crate::conformance::{account, jid, named};
use crate::*;

pub(super) fn create(user: &str) -> Command {
    Command::CreateAccount(CreateAccount { user: jid(user), account: account(1) })
}

pub(super) fn delete(user: &str) -> Command {
    Command::DeleteAccount(DeleteAccount { user: jid(user) })
}

pub(super) fn put(user: &str, key: usize, size: usize) -> Command {
    let namespace = "urn:a".to_owned();
    let key = format!("k{key}");
    Command::PutPrivate(PutPrivate { user: jid(user), namespace, key, value: vec![7; size] })
}

pub(super) fn put_within(user: &str, key: usize, size: usize) -> Command {
    let Command::PutPrivate(row) = put(user, key, size) else { panic!("a put") };
    Command::PutPrivateWithQuota(PutPrivateWithQuota { row, bound: RowQuota { rows: 3, bytes: 250 } })
}

pub(super) fn part(user: &str, upload: u64, part: u32) -> Command {
    let document = "d".to_owned();
    let bytes = vec![9; 1_000].into();
    Command::PutPart(PutPart { user: jid(user), document, upload, part, bytes })
}

pub(super) fn seal_document(user: &str, upload: u64, parts: u32, word: &str) -> Command {
    let words = vec![Word { field: 1, text: word.to_owned() }, Word { field: 2, text: "same".to_owned() }];
    let document = "d".to_owned();
    let last = "last".into();
    let note = "note".into();
    let shown = "shown".into();
    let user = jid(user);
    Command::SealDocument(SealDocument { user, document, upload, parts, last, note, words, shown })
}

pub(super) fn left(user: &str, at: u64) -> Command {
    let logout = Logout { user: jid(user), at: Timestamp::from_millis(at), presence: "<p/>".into() };
    Command::NoteLogouts(NoteLogouts { logouts: vec![logout] })
}

pub(super) fn roster(user: &str, contact: &str, change: RosterChange) -> Command {
    let owner = jid(user);
    let contact = jid(contact);
    let limits = RosterLimits { items: 9, requests: 2 };
    Command::ChangeRoster(ChangeRoster { owner, contact, change, limits })
}

/// A message for one or two owners. It waits in the inbox of the last one.
pub(super) fn keep(number: u64, owners: &[&str]) -> Command {
    let mut message = message(number, 300);
    message.owners.drain(..2 - owners.len());
    for (kept, owner) in message.owners.iter_mut().zip(owners) {
        kept.owner = jid(owner);
    }
    Command::StoreMessage(message)
}

/// Generates random changes of privacy lists. Some of them exceed the limits.
pub(super) fn any_privacy_change() -> impl Strategy<Value = PrivacyChange> {
    let peer =
        || prop::sample::select(vec!["x@example.net", "y@example.net/r", "example.org", "z@example.net"]);
    let peers = |least| prop::collection::vec(peer().prop_map(|text| Jid::new(text).unwrap()), least..4);
    let name = || prop::sample::select(vec!["one", "two", "three"]).prop_map(str::to_owned);
    let maybe = || prop::option::of(name());
    let sessions = || {
        (1..4_u64, prop::collection::vec(1..4_u64, 0..2)).prop_map(|(own, others)| {
            let key = |bind| SessionKey { start: 0, bind };
            Connected { own: key(own), others: others.into_iter().map(key).collect(), latest: 3 }
        })
    };
    let rule = (peer(), any::<bool>(), any::<bool>(), any::<bool>()).prop_map(|(peer, any, allow, all)| {
        let subject = if any { Subject::Any } else { Subject::Jid(Jid::new(peer).unwrap()) };
        Item { order: 0, subject, allow, kinds: if all { Kinds::ALL } else { Kinds::MESSAGE } }
    });
    let rules = prop::collection::vec(rule, 1..5).prop_map(|mut rules| {
        (0..).zip(&mut rules).for_each(|(order, rule)| rule.order = order);
        rules
    });

    prop_oneof![
        4 => peers(1).prop_map(PrivacyChange::Block),
        2 => peers(0).prop_map(PrivacyChange::Unblock),
        4 => (name(), rules).prop_map(|(name, rules)| PrivacyChange::SetList { name, rules }),
        2 => (name(), sessions()).prop_map(|(name, sessions)| PrivacyChange::RemoveList { name, sessions }),
        2 => (maybe(), sessions()).prop_map(|(name, sessions)| PrivacyChange::SetDefault { name, sessions }),
        2 => (maybe(), sessions()).prop_map(|(name, sessions)| PrivacyChange::SetActive { name, sessions }),
    ]
}

pub(super) fn any_command() -> impl Strategy<Value = Command> {
    let user = || prop::sample::select(vec!["a@example.com", "b@example.com", "c@example.org"]);
    let contact = prop::sample::select(vec!["a@example.com", "x@example.net", "y@example.net"]);
    let subscription = |direction, kind| {
        RosterChange::Subscription(SubscriptionEvent { direction, kind, request: Some(b"<p/>".to_vec()) })
    };
    let change = prop::sample::select(vec![
        named("N"),
        RosterChange::Remove,
        subscription(Direction::Inbound, SubscriptionKind::Subscribe),
        subscription(Direction::Outbound, SubscriptionKind::Subscribed),
    ]);

    prop_oneof![
        15 => messages::any_command(&["a@example.com", "b@example.com", "c@example.org"]),
        3 => user().prop_flat_map(crate::concerns::streams::tests::any_command),
        2 => user().prop_map(create),
        1 => user().prop_map(delete),
        1 => (user(), any::<u8>()).prop_map(|(user, seed)| {
            let credentials = account(seed).credentials;
            Command::SetCredentials(SetCredentials { user: jid(user), credentials })
        }),
        2 => (user(), prop::option::of(0..9_u64)).prop_map(|(user, since)| {
            let since = since.map(Timestamp::from_millis);
            Command::SetDisabled(SetDisabled { user: jid(user), since })
        }),
        6 => (user(), contact, change).prop_map(|(user, contact, change)| roster(user, contact, change)),
        6 => (user(), 0..40_usize, 0..60_000_usize).prop_map(|(user, key, size)| put(user, key, size)),
        2 => (user(), 0..6_usize, 0..200_usize).prop_map(|(user, key, size)| put_within(user, key, size)),
        3 => (user(), 1..3_u64, 0..3_u32).prop_map(|(user, upload, number)| part(user, upload, number)),
        2 => (user(), 1..3_u64, 0..3_u32, prop::sample::select(vec!["x", "y"]))
            .prop_map(|(user, upload, parts, word)| seal_document(user, upload, parts, word)),
        1 => (user(), 0..9_u64).prop_map(|(user, at)| left(user, at)),
        6 => (user(), any_privacy_change()).prop_map(|(user, change)| {
            let limits = PrivacyLimits { entries: 3, entry_bytes: 60, lists: 2, items: 3 };
            Command::ChangePrivacy(ChangePrivacy { owner: jid(user), change, limits })
        }),
        1 => (user(), 0..40_usize).prop_map(|(user, key)| {
            let user = jid(user);
            let namespace = "urn:a".to_owned();
            Command::DeletePrivate(DeletePrivate { user, namespace, key: format!("k{key}") })
        }),
    ]
}
