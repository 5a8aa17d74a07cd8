//! Tests of imports: the order of archives, repetitions, and keys.

use std::collections::BTreeSet;

use althing_proto::sasl::ScramKeys;

use super::*;
use crate::conformance::messages::{JULIET, archived, id, ids, keep};
use crate::conformance::{jid, on_every_backend, with_users};
use crate::tagged::assert_golden;
use crate::{
    AccountId, ArchiveQuery, Command, DeleteAccount, EntryLink, GetArchiveEnds, GetLastNumber, GetRosterItem,
    LinkAccount, LoadUngroupedRoster, Query, ReadArchive, Storage, SweepMessages, SweepRules,
};

on_every_backend!(
    imported_messages_come_before_the_others_in_every_page,
    a_deleted_account_stays_deleted_and_leaves_no_missing_keys,
    a_later_import_follows_only_the_changes_of_its_own_source,
    an_account_of_another_directory_entry_takes_no_data,
);

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

async fn import(storage: &Storage, user: &str, data: impl IntoIterator<Item = ImportData>) -> Vec<Imported> {
    let entries = data.into_iter().map(|data| ImportEntry { owner: jid(user), data }).collect();
    storage.run(Import { entries }).await.unwrap()
}

fn account(merges: bool, recreates: bool) -> ImportData {
    ImportData::Account { now: at(1), merges, recreates }
}

fn old(name: &str, millis: u64) -> ImportData {
    let (id, with, xml) = (StanzaId::named(name), jid("a@b").into(), Bytes::from_static(b"<message/>"));
    ImportData::Archived { id, stamp: at(millis), position: 0, with, outgoing: false, xml }
}

async fn imported_messages_come_before_the_others_in_every_page(storage: Storage) {
    use Imported::{Added, Conflict, Known};
    with_users(&storage).await;
    keep(&storage, 1..=2).await;
    assert_eq!(import(&storage, JULIET, [account(false, false), old("b", 0)]).await, [Conflict, Conflict]);
    assert_eq!(import(&storage, JULIET, [account(true, false), old("c", 5)]).await, [Known, Added]);
    keep(&storage, [3]).await;
    assert_eq!(
        import(&storage, JULIET, [old("a", 0), old("b", 0), old("c", 5)]).await,
        [Added, Added, Known]
    );
    let user = jid(JULIET);
    assert_eq!(storage.ask(GetLastNumber { user: user.clone() }).await.unwrap(), 3);

    let names = ["a", "b", "c"].map(StanzaId::named);
    let all = [names.map(|id| id.in_archive_of(&user)).to_vec(), ids(1..=3)].concat();
    let asked = [names.to_vec(), ids(1..=3)].concat();
    let page = async |query| {
        let page = storage.ask(ReadArchive { user: user.clone(), query }).await.unwrap().unwrap();
        (page.messages.iter().map(|message| message.id).collect::<Vec<_>>(), page.complete)
    };
    for (index, id) in asked.into_iter().enumerate() {
        let two = ArchiveQuery { limit: 2, ..ArchiveQuery::default() };
        let after = page(ArchiveQuery { after: vec![id], ..two.clone() }).await;
        assert_eq!(after, (all[index + 1..(index + 3).min(6)].to_vec(), index >= 3));
        let before = page(ArchiveQuery { before: vec![id], backwards: true, ..two }).await;
        assert_eq!(before, (all[index.saturating_sub(2)..index].to_vec(), index <= 2));
    }
    let by_time = ArchiveQuery { start: Some(at(5)), end: Some(at(5)), limit: 9, ..ArchiveQuery::default() };
    assert_eq!(page(by_time).await.0.first(), Some(&all[2]));
    let ends = storage.ask(GetArchiveEnds { user: user.clone() }).await.unwrap().unwrap();
    assert_eq!((ends.first.0, ends.last.0), (all[0], id(3)));

    let rules = SweepRules { now: at(0), archive_before: Some(at(1)), archive_bytes: None };
    assert_eq!(storage.run(SweepMessages { user, rules, limit: 9 }).await.unwrap().archive, 2);
    assert_eq!(BTreeSet::from_iter(archived(&storage, JULIET).await), all[2..].iter().copied().collect());
}

async fn a_deleted_account_stays_deleted_and_leaves_no_missing_keys(storage: Storage) {
    let sha1 = ScramKeys { iterations: 1, salt: vec![1], stored_key: vec![2; 20], server_key: vec![3; 20] };
    let keys = ImportData::Keys(Box::new(Credentials { sha1, ..Credentials::default() }));
    let missing =
        async || storage.ask(GetMissingKeys { domains: vec!["b".into(), "c".into()] }).await.unwrap();
    assert_eq!(import(&storage, "a@b", [account(false, false), keys.clone()]).await, [Imported::Added; 2]);
    assert_eq!(missing().await, [[false, true, true], [false; 3]]);
    assert!(storage.run(DeleteAccount { user: jid("a@b") }).await.unwrap());
    assert_eq!(missing().await, [[false; 3]; 2]);
    assert_eq!(import(&storage, "a@b", [account(true, false), keys.clone()]).await, [Imported::Conflict; 2]);
    assert_eq!(import(&storage, "a@b", [account(false, true), keys]).await, [Imported::Added; 2]);
}

async fn a_later_import_follows_only_the_changes_of_its_own_source(storage: Storage) {
    use Imported::{Added, Known};
    let update = async |source, action| {
        let updates = vec![ImportUpdate { owner: jid("a@b"), action }];
        storage.run(UpdateImport { source, updates }).await.unwrap()[0]
    };
    let named = |name: &str| RosterItem { name: Some(name.to_owned()), ..RosterItem::new(jid("c@d")) };
    let put = |name| ImportAction::Put(ImportData::Contact(named(name)));
    let remove = || ImportAction::Remove(ImportPlace::Contact(jid("c@d")));
    let stored =
        async || storage.ask(GetRosterItem { owner: jid("a@b"), contact: jid("c@d") }).await.unwrap();
    let marks = async || {
        storage.list(ListImportMarks { owner: jid("a@b"), is_room: false, after: None }).await.unwrap()
    };
    assert_eq!(update(1, ImportAction::Put(account(false, false))).await, Added);
    assert_eq!([update(1, put("first")).await, update(1, put("first")).await], [Added, Known]);
    assert_eq!([update(2, put("other")).await, update(2, remove()).await], [Known, Known]);
    assert_eq!(update(1, put("second")).await, Added);
    assert_eq!((stored().await, marks().await.len()), (Some(named("second")), 1));
    assert_eq!([update(1, remove()).await, update(1, remove()).await], [Added, Known]);
    assert_eq!((stored().await, marks().await.len()), (None, 0));
}

#[test]
fn golden_bytes_of_updates() {
    let actions = [
        ImportAction::Put(ImportData::Blocked(jid("c").into())),
        ImportAction::Remove(ImportPlace::DefaultList),
        ImportAction::Mark { place: ImportPlace::Archive { limits: 2 }, digest: 3, is_room: true },
    ];
    let updates = actions.map(|action| ImportUpdate { owner: jid("a@b"), action }).into();
    let command = Command::UpdateImport(UpdateImport { source: 7, updates });
    assert_golden!(Command, [("024e0703036140620006016303614062010403614062020e020301", command)]);
    let marks = Query::ListImportMarks(ListImportMarks { owner: jid("a@b"), is_room: true, after: None });
    assert_golden!(Query, [("024e036140620100", marks)]);
}

#[test]
fn golden_bytes() {
    let entries = [account(true, false), ImportData::Blocked(jid("c").into())];
    let entries = entries.map(|data| ImportEntry { owner: jid("a@b"), data }).into();
    assert_golden!(Command, [("015402036140620001010003614062060163", Command::Import(Import { entries }))]);
    let state = Query::GetImportState(GetImportState { owner: jid("a@b"), is_room: true });
    assert_golden!(Query, [("01540361406201", state)]);
}

fn linked_account(entry: u8) -> ExtendedImport {
    let link = Some(EntryLink { entry: vec![entry], ..EntryLink::default() });
    let identity = ImportedIdentity { id: Some(AccountId(7)), link };
    let action = ExtendedAction::Account { now: at(1), merges: true, recreates: false, identity };
    let updates = vec![ImportUpdate { owner: jid("j@d"), action: ImportAction::Extended(action) }];
    ExtendedImport { import: UpdateImport { source: 1, updates } }
}

async fn an_account_of_another_directory_entry_takes_no_data(storage: Storage) {
    storage.run(LinkAccount { user: jid("j@d"), entry: vec![2], replaces: false, now: at(1) }).await.unwrap();
    assert_eq!(storage.run(linked_account(3)).await.unwrap(), [Imported::Conflict]);
    assert_eq!(import(&storage, "j@d", [old("a", 0)]).await, [Imported::Conflict]);
    assert_eq!(storage.run(linked_account(2)).await.unwrap(), [Imported::Known]);
    assert_eq!(import(&storage, "j@d", [old("a", 0)]).await, [Imported::Added]);
}

#[test]
fn extended_steps_have_a_command_of_their_own() {
    assert!(Command::from(linked_account(2).import).check().is_err());
    assert_golden!(
        Command,
        [("03160101036a406405000101000107010102000000", Command::ExtendedImport(linked_account(2)))]
    );
    assert_golden!(
        Query,
        [("0316036a4064", Query::LoadUngroupedRoster(LoadUngroupedRoster { owner: jid("j@d") }))]
    );
}
