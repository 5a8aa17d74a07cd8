//! Tests of holds.
//!
//! Promise 29.

use super::Hold::{Directory, Operator, Scim};
use super::*;
use crate::conformance::{account, jid};
use crate::tagged::assert_golden;
use crate::test_backends::on_every_backend;
use crate::{
    BindAccount, Command, CreateAccount, GetAccess, GetBindings, GetEntryLink, ImportProvisioned, MarkLeaver,
    Person, Provisioned, Query, SetPersonActive, Storage,
};

const ANN: &str = "ann@example.com";
const BEN: &str = "ben@example.com";

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

async fn bind(storage: &Storage, user: &str) {
    let person = Person { issuer: "i".to_owned(), id: user.to_owned() };
    storage
        .run(BindAccount { user: jid(user), person, existing: None, is_open: false, now: at(1) })
        .await
        .unwrap();
}

async fn holds_of(storage: &Storage, user: &str) -> Vec<Hold> {
    let disabled = storage.ask(GetAccess { user: jid(user) }).await.unwrap().unwrap().disabled;
    let link = storage.ask(GetEntryLink { user: jid(user) }).await.unwrap();
    let binding = storage.ask(GetBindings { user: jid(user) }).await.unwrap().oidc;
    let deactivated = storage.ask(GetDeactivation { user: jid(user) }).await.unwrap();
    let holds = Holds::of(disabled, link.as_ref(), binding.as_ref(), deactivated);
    assert_eq!(holds.is_disabling(), disabled.is_some());
    holds.iter().map(|(hold, _)| hold).collect()
}

async fn set(storage: &Storage, user: &str, hold: Hold, since: Option<Timestamp>) {
    storage.run(SetHolds { user: jid(user), holds: vec![hold], since }).await.unwrap();
}

fn entry_returns(user: &str) -> LinkEntry {
    LinkEntry(LinkAccount { user: jid(user), entry: Vec::new(), replaces: false, now: at(1) })
}

/// All changes have the same time, which is the hardest case.
async fn each_source_changes_only_its_own_hold(storage: Storage) {
    bind(&storage, ANN).await;
    storage.run(CreateAccount { user: jid(BEN), account: account(1) }).await.unwrap();
    // A Gray code visits all eight sets of holds. In each, every hold is toggled and toggled back.
    let toggles = [0, 1, 0, 2, 0, 1, 0, 2].map(|step: usize| [0, 0, 1, 1, 2, 2, step]).concat();
    for user in [ANN, BEN] {
        let mut is_set = [false; 3];
        for &index in &toggles {
            is_set[index] ^= true;
            match Hold::DISABLING[index] {
                Directory if !is_set[index] => assert!(storage.run(entry_returns(user)).await.unwrap()),
                hold => set(&storage, user, hold, is_set[index].then(|| at(5))).await,
            }
            let expected = Hold::DISABLING.into_iter().filter(|hold| is_set[*hold as usize]);
            assert_eq!(holds_of(&storage, user).await, Vec::from_iter(expected), "{user}");
        }
    }
}

async fn rows_of_earlier_releases_have_their_holds(storage: Storage) {
    bind(&storage, ANN).await;
    storage.run(MarkLeaver { user: jid(ANN), now: at(2) }).await.unwrap();
    storage.run(SetPersonActive { user: jid(ANN), is_active: false, now: at(3) }).await.unwrap();
    assert_eq!(holds_of(&storage, ANN).await, [Directory, Scim]);
    storage.run(entry_returns(ANN)).await.unwrap();
    assert_eq!(holds_of(&storage, ANN).await, [Scim]);

    storage.run(SetDisabled { user: jid(ANN), since: Some(at(4)) }).await.unwrap();
    assert_eq!(holds_of(&storage, ANN).await, [Operator, Scim]);

    // The mark that this leaves behind must not return as a hold.
    storage.run(SetDisabled { user: jid(ANN), since: None }).await.unwrap();
    assert_eq!(holds_of(&storage, ANN).await, []);
    set(&storage, ANN, Operator, Some(at(5))).await;
    assert_eq!(holds_of(&storage, ANN).await, [Operator]);
}

async fn a_reactivation_is_remembered_until_the_next_change(storage: Storage) {
    storage.run(CreateAccount { user: jid(BEN), account: account(1) }).await.unwrap();
    set(&storage, BEN, Scim, Some(at(2))).await;
    set(&storage, BEN, Scim, None).await;
    assert_eq!(holds_of(&storage, BEN).await, []);
    assert_eq!(storage.ask(GetDeactivation { user: jid(BEN) }).await.unwrap(), Some(at(2)));
    set(&storage, BEN, Operator, Some(at(3))).await;
    assert_eq!(holds_of(&storage, BEN).await, [Operator]);

    // An administrator has decided that the person is the same.
    set(&storage, BEN, Scim, Some(at(4))).await;
    storage.run(SetHolds { user: jid(BEN), holds: Hold::DISABLING.to_vec(), since: None }).await.unwrap();
    assert_eq!(storage.ask(GetDeactivation { user: jid(BEN) }).await.unwrap(), None);
}

on_every_backend!(
    each_source_changes_only_its_own_hold,
    rows_of_earlier_releases_have_their_holds,
    a_reactivation_is_remembered_until_the_next_change
);

#[test]
fn golden_bytes() {
    let user = || jid("j@d");
    let state = Box::new(Provisioned { deactivated: Some(at(5)), groups: None });
    let commands: [(&str, Command); 3] = [
        (
            "0528036a40640200020105",
            SetHolds { user: user(), holds: vec![Operator, Scim], since: Some(at(5)) }.into(),
        ),
        ("0529036a4064000001", entry_returns("j@d").into()),
        ("052a036a4064010500", ImportProvisioned { user: user(), state }.into()),
    ];
    assert_golden!(Command, commands);
    assert_golden!(Query, [("0528036a4064", Query::from(GetDeactivation { user: user() }))]);
}
