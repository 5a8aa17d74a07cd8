//! Conformance tests for the deletion of accounts.

use althing_proto::jid::BareJid;
use althing_proto::roster::{Direction, Subscription, SubscriptionKind};
use althing_proto::time::Timestamp;
use futures_util::future::join_all;

use super::super::{RosterLimits, RosterUpdates, Storage};
use super::messages::{JULIET, ROMEO, message};
use super::{account, jid, stanza, with_users};
use crate::{
    ArchiveQuery, BeginDeletion, ChangeRoster, ContinueDeletion, CreateAccount, DeleteAccount, GetAccount,
    GetInboxSummary, GetRosterItem, GetRosterUpdates, LoadRoster, MeasureAccount, OwnerOutcome, ReadArchive,
    SetDisabled,
};

/// The next owner of the name must not see the presence of the contacts of the deleted account. There are more contacts
/// than one batch of the embedded store changes.
pub(crate) async fn deletion_ends_the_subscriptions_with_others(storage: Storage) {
    ends_subscriptions(&storage, async |user| storage.run(DeleteAccount { user }).await).await;
}

/// The same in steps.
pub(crate) async fn deletion_in_steps_ends_the_subscriptions_with_others(storage: Storage) {
    ends_subscriptions(&storage, async |user| storage.delete_account(&user, Timestamp::from_millis(9)).await)
        .await;
}

async fn ends_subscriptions(
    storage: &Storage,
    delete: impl AsyncFnOnce(BareJid) -> Result<bool, crate::StorageError>,
) {
    use Direction::{Inbound, Outbound};
    use SubscriptionKind::{Subscribe, Subscribed};
    with_users(storage).await;
    let (juliet, romeo) = (jid("juliet@example.com"), jid("romeo@example.com"));
    let both = [(Outbound, Subscribe), (Inbound, Subscribed), (Inbound, Subscribe), (Outbound, Subscribed)];
    let limits = RosterLimits { items: 1_000, requests: 5 };
    let knows = async |owner: &BareJid, contact: &BareJid, steps: &[(Direction, SubscriptionKind)]| {
        for (direction, kind) in steps {
            let step = stanza(*direction, *kind);
            storage
                .run(ChangeRoster { owner: owner.clone(), contact: contact.clone(), change: step, limits })
                .await
                .unwrap()
                .unwrap();
        }
    };
    let contacts: Vec<BareJid> =
        (0..super::sized(210, 450)).map(|number| jid(&format!("c{number}@example.com"))).collect();
    // Concurrently, because each change waits for the disk.
    join_all(contacts.iter().map(async |contact| {
        storage.run(CreateAccount { user: contact.clone(), account: account(1) }).await.unwrap();
        knows(&juliet, contact, &both).await;
        knows(contact, &juliet, &both).await;
        knows(contact, &romeo, &both).await;
    }))
    .await;
    // An unanswered subscription request, and a contact on another server.
    knows(&juliet, &romeo, &both[..1]).await;
    knows(&romeo, &juliet, &both[2..3]).await;
    knows(&juliet, &jid("far@example.net"), &both).await;
    let before = storage.ask(LoadRoster { owner: contacts[0].clone() }).await.unwrap().version;

    assert_eq!(delete(juliet.clone()).await, Ok(true));
    assert_eq!(storage.run(CreateAccount { user: juliet.clone(), account: account(7) }).await, Ok(true));
    for contact in &contacts {
        let item = storage
            .ask(GetRosterItem { owner: contact.clone(), contact: juliet.clone() })
            .await
            .unwrap()
            .unwrap();
        assert_eq!((item.subscription, item.listed), (Subscription::None, true), "{contact}");
        let other = storage
            .ask(GetRosterItem { owner: contact.clone(), contact: romeo.clone() })
            .await
            .unwrap()
            .unwrap();
        assert_eq!(other.subscription, Subscription::Both, "{contact}");
    }
    assert_eq!(storage.ask(GetRosterItem { owner: romeo.clone(), contact: juliet.clone() }).await, Ok(None));
    // Clients that log in later learn of the change.
    let RosterUpdates::Changes { version, changes } = storage
        .ask(GetRosterUpdates { owner: contacts[0].clone(), version: before, most: 10 })
        .await
        .unwrap()
    else {
        panic!("the whole roster");
    };
    let changed: Vec<_> = changes.iter().map(|change| (&change.contact, change.version)).collect();
    assert_eq!(changed, [(&juliet, version)]);
}

/// Other changes run between the steps, and a deletion that is interrupted after any of them is completed.
pub(crate) async fn a_large_account_is_deleted_in_steps(storage: Storage) {
    with_users(&storage).await;
    let (juliet, now) = (jid(JULIET), Timestamp::from_millis(9));
    let stored = join_all((1..=700).map(|number| storage.store_message(message(number, 0)))).await;
    assert!(stored.iter().all(Result::is_ok));
    let step = async || storage.run(ContinueDeletion { user: juliet.clone() }).await.unwrap();
    let waiting = async || storage.ask(GetInboxSummary { user: juliet.clone() }).await.unwrap().messages;
    assert!(!step().await, "no deletion has begun");
    assert_eq!(waiting().await, 700);

    assert_eq!(storage.run(BeginDeletion { user: juliet.clone(), now }).await, Ok(true));
    assert!(step().await);
    assert_eq!(waiting().await, 500);
    let refused = storage.store_message(message(701, 0)).await.unwrap();
    assert_eq!(refused, [OwnerOutcome::At(701), OwnerOutcome::Refused]);
    assert_eq!(storage.run(SetDisabled { user: juliet.clone(), since: None }).await, Ok(false));
    assert_eq!(storage.run(CreateAccount { user: juliet.clone(), account: account(7) }).await, Ok(false));

    assert_eq!(storage.finish_deletions().await, Ok(vec![juliet.clone()]));
    assert_eq!(storage.ask(MeasureAccount { user: juliet.clone() }).await, Ok(Vec::new()));
    assert_eq!(storage.finish_deletions().await, Ok(Vec::new()));
    assert_eq!(storage.delete_account(&juliet, now).await, Ok(false));
    let query = ArchiveQuery { limit: 1, ..ArchiveQuery::default() };
    let page = storage.ask(ReadArchive { user: jid(ROMEO), query }).await.unwrap().unwrap();
    assert_eq!((page.count, page.messages.len()), (Some(701), 1), "the other owner keeps the texts");

    assert_eq!(storage.run(CreateAccount { user: juliet.clone(), account: account(7) }).await, Ok(true));
    assert!(!step().await);
    assert!(storage.ask(GetAccount { user: juliet }).await.unwrap().is_some(), "a late step does nothing");
}
