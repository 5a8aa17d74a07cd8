//! Conformance tests for private data of modules.

use super::super::{MAX_KEY_BYTES, MAX_VALUE_BYTES, RowQuota, Storage, StorageError};
use super::{jid, with_users};
use crate::{DeletePrivate, GetPrivate, ListPrivate, PutPrivate, PutPrivateWithQuota};

pub(crate) async fn private_rows_are_apart(storage: Storage) {
    with_users(&storage).await;
    let (juliet, romeo) = (jid("juliet@example.com"), jid("romeo@example.com"));
    let storage = &storage;
    for (user, namespace, key) in
        [(&juliet, "urn:a", "k"), (&juliet, "urn:a", "l"), (&juliet, "urn:ab", "k"), (&romeo, "urn:a", "k")]
    {
        assert_eq!(
            storage
                .ask(GetPrivate { user: user.clone(), namespace: namespace.to_owned(), key: key.to_owned() })
                .await,
            Ok(None)
        );
        storage
            .run(PutPrivate {
                user: user.clone(),
                namespace: namespace.to_owned(),
                key: key.to_owned(),
                value: format!("{user} {namespace} {key}").into_bytes(),
            })
            .await
            .unwrap();
    }
    let value = storage
        .ask(GetPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
        .await
        .unwrap();
    assert_eq!(value.as_deref(), Some(&b"juliet@example.com urn:a k"[..]));
    storage
        .run(PutPrivate {
            user: juliet.clone(),
            namespace: "urn:a".to_owned(),
            key: "k".to_owned(),
            value: Vec::new(),
        })
        .await
        .unwrap();
    assert_eq!(
        storage
            .ask(GetPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
            .await,
        Ok(Some(Vec::new())),
        "an empty value is a value"
    );

    assert_eq!(
        storage
            .run(DeletePrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
            .await,
        Ok(true)
    );
    assert_eq!(
        storage
            .run(DeletePrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
            .await,
        Ok(false)
    );
    let keys = |rows: Vec<(String, Vec<u8>)>| rows.into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    assert_eq!(
        keys(
            storage
                .list(ListPrivate {
                    user: juliet.clone(),
                    namespace: "urn:a".to_owned(),
                    after: None,
                    limit: 10
                })
                .await
                .unwrap()
        ),
        ["l"]
    );
    assert_eq!(
        keys(
            storage
                .list(ListPrivate {
                    user: juliet.clone(),
                    namespace: "urn:ab".to_owned(),
                    after: None,
                    limit: 10
                })
                .await
                .unwrap()
        ),
        ["k"]
    );
    assert_eq!(
        keys(
            storage
                .list(ListPrivate {
                    user: romeo.clone(),
                    namespace: "urn:a".to_owned(),
                    after: None,
                    limit: 10
                })
                .await
                .unwrap()
        ),
        ["k"]
    );
}

pub(crate) async fn private_rows_are_listed_in_pages(storage: Storage) {
    with_users(&storage).await;
    let juliet = jid("juliet@example.com");
    let expected: Vec<_> = (0..7_u8).map(|number| (format!("key{number}"), vec![number])).collect();
    for (key, value) in expected.iter().rev() {
        storage
            .run(PutPrivate {
                user: juliet.clone(),
                namespace: "urn:a".to_owned(),
                key: key.to_owned(),
                value: value.clone(),
            })
            .await
            .unwrap();
    }
    let mut found: Vec<(String, Vec<u8>)> = Vec::new();
    loop {
        let after = found.last().map(|(key, _)| key.clone());
        let page = storage
            .list(ListPrivate {
                user: juliet.clone(),
                namespace: "urn:a".to_owned(),
                after: after.as_deref().map(str::to_owned),
                limit: 3,
            })
            .await
            .unwrap();
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    assert_eq!(found, expected);
}

pub(crate) async fn private_rows_are_bounded(storage: Storage) {
    with_users(&storage).await;
    let juliet = jid("juliet@example.com");
    storage
        .run(PutPrivate {
            user: juliet.clone(),
            namespace: "urn:a".to_owned(),
            key: "k".to_owned(),
            value: vec![1; MAX_VALUE_BYTES],
        })
        .await
        .unwrap();
    let refused = storage
        .run(PutPrivate {
            user: juliet.clone(),
            namespace: "urn:a".to_owned(),
            key: "k".to_owned(),
            value: vec![2; MAX_VALUE_BYTES + 1],
        })
        .await;
    assert!(matches!(refused, Err(StorageError::TooLarge { what: "value", .. })), "{refused:?}");
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    for (namespace, key) in [(long.as_str(), "k"), ("urn:a", long.as_str())] {
        let refused = storage
            .run(PutPrivate {
                user: juliet.clone(),
                namespace: namespace.to_owned(),
                key: key.to_owned(),
                value: Vec::new(),
            })
            .await;
        assert!(matches!(refused, Err(StorageError::TooLarge { .. })), "{refused:?}");
    }
    let kept = storage
        .ask(GetPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
        .await
        .unwrap()
        .unwrap();
    assert!(kept.len() == MAX_VALUE_BYTES && kept[0] == 1);
}

pub(crate) async fn private_rows_stay_within_a_bound(storage: Storage) {
    with_users(&storage).await;
    let juliet = jid("juliet@example.com");
    let bound = RowQuota { rows: 2, bytes: 20 };
    let put = async |key: &str, size| {
        storage
            .run(PutPrivateWithQuota {
                row: PutPrivate {
                    user: juliet.clone(),
                    namespace: "urn:a".to_owned(),
                    key: key.to_owned(),
                    value: vec![7; size],
                },
                bound,
            })
            .await
    };
    storage
        .run(PutPrivate {
            user: juliet.clone(),
            namespace: "urn:ab".to_owned(),
            key: "another".to_owned(),
            value: vec![1; 90],
        })
        .await
        .unwrap();
    assert_eq!(put("k1", 8).await, Ok(()));
    assert_eq!(put("k2", 9).await, Err(StorageError::Full { what: "bytes", limit: 20 }));
    assert_eq!(put("k2", 8).await, Ok(()));
    assert_eq!(put("k3", 0).await, Err(StorageError::Full { what: "rows", limit: 2 }));
    assert_eq!(put("k1", 9).await, Err(StorageError::Full { what: "bytes", limit: 20 }));
    assert_eq!(put("k1", 7).await, Ok(()), "what shrinks is always allowed");
    let kept = storage
        .list(ListPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), after: None, limit: 10 })
        .await
        .unwrap();
    assert_eq!(kept, [("k1".to_owned(), vec![7; 7]), ("k2".to_owned(), vec![7; 8])]);
    // Concurrent writers cannot exceed the limit together.
    storage
        .run(DeletePrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k1".to_owned() })
        .await
        .unwrap();
    let puts = (0..9).map(|number| {
        let (storage, juliet) = (storage.clone(), juliet.clone());
        tokio::spawn(async move {
            storage
                .run(PutPrivateWithQuota {
                    row: PutPrivate {
                        user: juliet.clone(),
                        namespace: "urn:a".to_owned(),
                        key: format!("n{number}"),
                        value: vec![],
                    },
                    bound,
                })
                .await
                .is_ok()
        })
    });
    let mut done = 0;
    for put in puts.collect::<Vec<_>>() {
        done += u32::from(put.await.unwrap());
    }
    assert_eq!(done, 1);
}
