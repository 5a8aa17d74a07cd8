//! Tests of the push index.

use bytes::Bytes;

use super::*;
use crate::conformance::{account, jid, on_every_backend};
use crate::tagged::assert_golden;
use crate::{
    ApplyLifeCycle, Command, CommitRoom, CreateAccount, DeleteAccount, DeletePrivate, GetRoomHead, LifeCycle,
    PutPrivate, Query, RoomChange, RoomHead, Storage,
};

on_every_backend!(the_index_tracks_followers_and_registrations);

const ROOM: &str = "r@c";

async fn commit(storage: &Storage, room: &str, mut changes: Vec<RoomChange>) {
    changes.push(RoomChange::Settings(Some(Bytes::from("{}"))));
    let based_on = storage.ask(GetRoomHead { room: jid(room) }).await.unwrap().map(|head| head.revision);
    let commit = CommitRoom { room: jid(room), based_on, head: Some(RoomHead::default()), changes };
    assert_eq!(storage.run(commit).await, Ok(true));
}

fn join(user: &str, nick: &str) -> Vec<RoomChange> {
    vec![
        RoomChange::Follower(jid(user), Some(nick.to_owned())),
        RoomChange::Affiliation {
            user: jid(user),
            value: Some(Bytes::from("member")),
            outlasts_account: false,
        },
    ]
}

async fn register(storage: &Storage, user: &str, key: &str) {
    let (namespace, key) = (PUSH_REGISTRATIONS.to_owned(), key.to_owned());
    storage.run(PutPrivate { user: jid(user), namespace, key, value: vec![1] }).await.unwrap();
}

/// The nicknames in the index.
async fn listed(storage: &Storage, room: &str) -> Option<String> {
    let page =
        storage.ask(ReadPushIndex(ListRoomFollowers { room: jid(room), after: None })).await.unwrap()?;
    Some(page.rows.into_iter().map(|follower| follower.nick).collect())
}

async fn the_index_tracks_followers_and_registrations(storage: Storage) {
    for user in ["a@d", "b@d", "z@d"] {
        storage.run(CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
    }
    let crowd = (0..STEP_FOLLOWERS).flat_map(|number| join(&format!("m{number}@d"), "m"));
    commit(&storage, ROOM, crowd.chain(join("a@d", "a")).chain(join("z@d", "z")).collect()).await;
    register(&storage, "z@d", "1").await;
    assert_eq!(storage.run(BuildPushIndex { room: jid(ROOM) }).await, Ok(false));
    assert_eq!(listed(&storage, ROOM).await, None);

    // The first step has already passed these two.
    register(&storage, "a@d", "1").await;
    register(&storage, "b@d", "1").await;
    commit(&storage, ROOM, join("b@d", "b")).await;
    assert_eq!(storage.run(BuildPushIndex { room: jid(ROOM) }).await, Ok(true));
    assert_eq!(listed(&storage, ROOM).await.unwrap(), "abz");

    commit(&storage, ROOM, join("b@d", "B")).await;
    register(&storage, "a@d", "2").await;
    for (key, left) in [("1", "aBz"), ("2", "Bz")] {
        let (namespace, key) = (PUSH_REGISTRATIONS.to_owned(), key.to_owned());
        storage.run(DeletePrivate { user: jid("a@d"), namespace, key }).await.unwrap();
        assert_eq!(listed(&storage, ROOM).await.unwrap(), left);
    }

    commit(&storage, ROOM, vec![RoomChange::Follower(jid("a@d"), None)]).await;
    register(&storage, "a@d", "1").await;
    storage.run(ApplyLifeCycle { user: jid("b@d"), change: LifeCycle::CredentialsRevoked }).await.unwrap();
    storage.run(DeleteAccount { user: jid("z@d") }).await.unwrap();
    assert_eq!(listed(&storage, ROOM).await.unwrap(), "");
}

#[tokio::test]
async fn rooms_beyond_the_limit_always_list_a_user() {
    let storage = Storage::memory();
    for number in 0..=MAX_LINKS {
        let room = format!("r{number}@c");
        commit(&storage, &room, join("a@d", "a")).await;
        assert_eq!(storage.run(BuildPushIndex { room: jid(&room) }).await, Ok(true));
        assert_eq!(listed(&storage, &room).await.unwrap().is_empty(), number < MAX_LINKS);
    }
}

#[test]
fn golden_bytes() {
    assert_golden!(Command, [("04d803724063", Command::from(BuildPushIndex { room: jid(ROOM) }))]);
    let query = ReadPushIndex(ListRoomFollowers { room: jid(ROOM), after: None });
    assert_golden!(Query, [("04d80372406300", Query::from(query))]);
}
