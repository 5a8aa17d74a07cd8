//! Conformance tests for disabled accounts.

use althing_proto::time::Timestamp;

use super::super::{AccountStatus, Storage};
use super::{account, jid, with_users};
use crate::{
    CreateAccount, DeleteAccount, GetAccount, GetAccountStatus, GetPrivate, ListAccounts, ListDisabled,
    Login, PutPrivate, SetCredentials, SetDisabled,
};

pub(crate) async fn who_is_disabled_keeps_everything(storage: Storage) {
    let (storage, juliet) = (&storage, jid("juliet@example.com"));
    assert_eq!(storage.ask(GetAccountStatus { user: juliet.clone() }).await, Ok(None));
    assert_eq!(
        storage.run(SetDisabled { user: juliet.clone(), since: Some(Timestamp::from_millis(5)) }).await,
        Ok(false)
    );
    with_users(storage).await;
    storage
        .run(PutPrivate {
            user: juliet.clone(),
            namespace: "urn:a".to_owned(),
            key: "k".to_owned(),
            value: b"v".to_vec(),
        })
        .await
        .unwrap();
    let standing = |disabled: Option<u64>| {
        Ok(Some(AccountStatus { account: account(0), disabled: disabled.map(Timestamp::from_millis) }))
    };
    assert_eq!(storage.ask(GetAccountStatus { user: juliet.clone() }).await, standing(None));

    assert_eq!(
        storage.run(SetDisabled { user: juliet.clone(), since: Some(Timestamp::from_millis(5)) }).await,
        Ok(true)
    );
    assert_eq!(storage.ask(GetAccountStatus { user: juliet.clone() }).await, standing(Some(5)));
    assert_eq!(storage.ask(GetAccount { user: juliet.clone() }).await, Ok(Some(account(0))));
    assert!(
        !storage.ask(Login { user: juliet.clone(), documents: Vec::new() }).await.unwrap().account,
        "no session begins"
    );
    assert_eq!(
        storage
            .ask(GetPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
            .await,
        Ok(Some(b"v".to_vec()))
    );
    let romeo = jid("romeo@example.com");
    assert_eq!(storage.ask(GetAccountStatus { user: romeo.clone() }).await.unwrap().unwrap().disabled, None);
    assert_eq!(
        storage.run(SetCredentials { user: juliet.clone(), credentials: account(7).credentials }).await,
        Ok(true)
    );
    assert_eq!(
        storage.ask(GetAccountStatus { user: juliet.clone() }).await.unwrap().unwrap().disabled,
        Some(Timestamp::from_millis(5))
    );

    for _ in 0..2 {
        assert_eq!(storage.run(SetDisabled { user: juliet.clone(), since: None }).await, Ok(true));
        assert_eq!(
            storage.ask(GetAccountStatus { user: juliet.clone() }).await.unwrap().unwrap().disabled,
            None
        );
    }
    assert!(storage.ask(Login { user: juliet.clone(), documents: Vec::new() }).await.unwrap().account);

    // The next owner of the name is not disabled.
    storage.run(SetDisabled { user: juliet.clone(), since: Some(Timestamp::from_millis(6)) }).await.unwrap();
    assert_eq!(storage.run(DeleteAccount { user: juliet.clone() }).await, Ok(true));
    assert_eq!(
        storage
            .list(ListDisabled {
                list: ListAccounts { domain: "example.com".to_owned(), after: None, limit: 9 }
            })
            .await,
        Ok(vec![])
    );
    assert_eq!(storage.run(CreateAccount { user: juliet.clone(), account: account(0) }).await, Ok(true));
    assert_eq!(storage.ask(GetAccountStatus { user: juliet.clone() }).await, standing(None));
}

pub(crate) async fn disabled_users_are_listed_in_pages(storage: Storage) {
    let names: Vec<_> = (0..12).map(|number| jid(&format!("user{number:02}@example.com"))).collect();
    for (number, name) in names.iter().enumerate() {
        storage.run(CreateAccount { user: name.clone(), account: account(0) }).await.unwrap();
        if number % 2 == 0 {
            storage
                .run(SetDisabled { user: name.clone(), since: Some(Timestamp::from_millis(1)) })
                .await
                .unwrap();
        }
    }
    let other = jid("a@example.community");
    storage.run(CreateAccount { user: other.clone(), account: account(0) }).await.unwrap();
    storage.run(SetDisabled { user: other.clone(), since: Some(Timestamp::from_millis(1)) }).await.unwrap();
    let mut found = Vec::new();
    loop {
        let page = storage
            .list(ListDisabled {
                list: ListAccounts {
                    domain: "example.com".to_owned(),
                    after: found.last().cloned(),
                    limit: 4,
                },
            })
            .await
            .unwrap();
        if page.is_empty() {
            break;
        }
        assert!(page.len() <= 4);
        found.extend(page);
    }
    assert_eq!(found, names.iter().step_by(2).cloned().collect::<Vec<_>>());
    assert_eq!(
        storage
            .list(ListAccounts { domain: "example.com".to_owned(), after: None, limit: 99 })
            .await
            .unwrap()
            .len(),
        12
    );
}
