//! Tests of the permanent encoding of changes, queries and answers. Nodes must be able to read logs of an older release
//! and messages of nodes with another release. Most other concerns test theirs beside their code.

#![allow(clippy::unwrap_used, reason = "all of this is test code")]

#[path = "../../src/golden.rs"]
mod golden;
mod messages;

use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::{
    Connected, Entry, Item, Kinds, List, ListHead, Lists, PrivacyChange, SessionKey, Subject,
};
use althing_proto::roster::{
    Direction, RosterChange, RosterItem, Subscription, SubscriptionEvent, SubscriptionKind,
};
use althing_proto::sasl::{Credentials, ScramKeys};
use althing_proto::time::Timestamp;
use bytes::Bytes;

use althing_storage::*;
use golden::assert_golden;

#[test]
fn file_lists_and_server_blocks_have_golden_bytes() {
    let commands: [(&str, Command); 2] = [
        ("03ca1e", RecordUploadExpiry { days: 30 }.into()),
        ("03cc016101", SetServerBlock { domain: "a".to_owned(), is_blocked: true }.into()),
    ];
    assert_golden!(Command, commands);
    let queries: [(&str, Query); 3] = [
        ("03ca", GetLongestUploadExpiry.into()),
        ("03cb0005", ListUploadOwners { after: None, limit: 5 }.into()),
        ("03cc", ListServerBlocks.into()),
    ];
    assert_golden!(Query, queries);
    let owners = Page { rows: vec![([1; 16], BareJid::new("j@d").unwrap())], more: false };
    let answers = [
        ("03ca1e", Answer::GetLongestUploadExpiry(30)),
        ("03cb0101010101010101010101010101010101036a406400", Answer::ListUploadOwners(owners)),
        ("03cc010161", Answer::ListServerBlocks(vec!["a".to_owned()])),
    ];
    assert_golden!(Answer, answers);
}

fn samples() -> Vec<(&'static str, Command)> {
    let user = BareJid::new("j@d").unwrap();
    let keys = |byte: u8| ScramKeys {
        iterations: 4096,
        salt: vec![byte],
        stored_key: vec![byte + 1],
        server_key: vec![byte + 2],
    };
    let credentials = Credentials { sha1: keys(1), sha256: keys(4), sha512: keys(7) };
    let account = Account { credentials: credentials.clone(), created: Timestamp::from_millis(5) };
    let limits = RosterLimits { items: 9, requests: 8 };
    let roster = |change| ChangeRoster { owner: user.clone(), contact: user.clone(), change, limits };
    let event = SubscriptionEvent {
        direction: Direction::Inbound,
        kind: SubscriptionKind::Subscribed,
        request: Some(b"x".to_vec()),
    };
    let (namespace, key) = ("n".to_owned(), "k".to_owned());
    let mut samples = vec![
        (
            "0001036a4064fb0010010101020103fb0010010401050106fb001001070108010905",
            Command::CreateAccount(CreateAccount { user: user.clone(), account }),
        ),
        (
            "0002036a4064fb0010010101020103fb0010010401050106fb0010010701080109",
            Command::SetCredentials(SetCredentials { user: user.clone(), credentials }),
        ),
        (
            "0028036a40640105",
            Command::SetDisabled(SetDisabled { user: user.clone(), since: Some(Timestamp::from_millis(5)) }),
        ),
        ("0028036a406400", Command::SetDisabled(SetDisabled { user: user.clone(), since: None })),
        ("0003036a4064", Command::DeleteAccount(DeleteAccount { user: user.clone() })),
        (
            "0029036a406405",
            Command::BeginDeletion(BeginDeletion { user: user.clone(), now: Timestamp::from_millis(5) }),
        ),
        ("002a036a4064", Command::ContinueDeletion(ContinueDeletion { user: user.clone() })),
        (
            "0004036a4064036a40640001017202016101620908",
            Command::ChangeRoster(roster(RosterChange::Set {
                name: Some("r".to_owned()),
                groups: vec!["a".to_owned(), "b".to_owned()],
            })),
        ),
        ("0004036a4064036a4064010908", Command::ChangeRoster(roster(RosterChange::Remove))),
        (
            "0004036a4064036a40640201010101780908",
            Command::ChangeRoster(roster(RosterChange::Subscription(event))),
        ),
        (
            "0005036a4064016e016b0176",
            Command::PutPrivate(PutPrivate {
                user: user.clone(),
                namespace: namespace.clone(),
                key: key.clone(),
                value: b"v".to_vec(),
            }),
        ),
        (
            "0014036a4064016e016b01760907",
            Command::PutPrivateWithQuota(PutPrivateWithQuota {
                row: PutPrivate {
                    user: user.clone(),
                    namespace: namespace.clone(),
                    key: key.clone(),
                    value: b"v".to_vec(),
                },
                bound: RowQuota { rows: 9, bytes: 7 },
            }),
        ),
        (
            "0015036a4064016e070302776f",
            Command::PutPart(PutPart {
                user: user.clone(),
                document: namespace.clone(),
                upload: 7,
                part: 3,
                bytes: Bytes::from_static(b"wo"),
            }),
        ),
        (
            "0016036a4064016e0703017801790102017702737a",
            Command::SealDocument(SealDocument {
                user: user.clone(),
                document: namespace.clone(),
                upload: 7,
                parts: 3,
                last: Bytes::from_static(b"x"),
                note: Bytes::from_static(b"y"),
                words: vec![Word { field: 2, text: "w".to_owned() }],
                shown: Bytes::from_static(b"sz"),
            }),
        ),
        (
            "001701036a406405043c702f3e",
            Command::NoteLogouts(NoteLogouts {
                logouts: vec![Logout {
                    user: user.clone(),
                    at: Timestamp::from_millis(5),
                    presence: Bytes::from_static(b"<p/>"),
                }],
            }),
        ),
        (
            "0006036a4064016e016b",
            Command::DeletePrivate(DeletePrivate { user: user.clone(), namespace, key }),
        ),
    ];
    samples.extend(privacy_samples(&user));
    samples
}

fn privacy_samples(user: &BareJid) -> impl Iterator<Item = (&'static str, Command)> {
    let jid = || Jid::new("b@c/r").unwrap();
    let limits = PrivacyLimits { entries: 9, entry_bytes: 300, lists: 8, items: 7 };
    let key = |bind| SessionKey { start: 1, bind };
    let sessions = || Connected { own: key(2), others: vec![key(3)], latest: 300 };
    let rule = |order, subject, kinds| Item { order, subject, allow: order == 1, kinds };
    let rules = vec![
        rule(1, Subject::Any, Kinds::ALL),
        rule(300, Subject::Jid(jid()), Kinds::MESSAGE),
        rule(2, Subject::Group("g".to_owned()), Kinds::IQ.or(Kinds::PRESENCE_IN)),
        rule(3, Subject::Subscription(Subscription::Both), Kinds::PRESENCE_OUT),
    ];
    let name = || "n".to_owned();
    let user = user.clone();
    [
        ("001e036a40640001056240632f7209fb2c010807", PrivacyChange::Block(vec![jid()])),
        ("001e036a4064010009fb2c010807", PrivacyChange::Unblock(Vec::new())),
        (
            "001e036a406402016e040100011ffb2c0101056240632f720001020201670006030303000809fb2c010807",
            PrivacyChange::SetList { name: name(), rules },
        ),
        (
            "001e036a406403016e0102010103fb2c0109fb2c010807",
            PrivacyChange::RemoveList { name: name(), sessions: sessions() },
        ),
        (
            "001e036a40640401016e0102010103fb2c0109fb2c010807",
            PrivacyChange::SetDefault { name: Some(name()), sessions: sessions() },
        ),
        (
            "001e036a406405000102010103fb2c0109fb2c010807",
            PrivacyChange::SetActive { name: None, sessions: sessions() },
        ),
    ]
    .into_iter()
    .map(move |(golden, change)| {
        (golden, Command::ChangePrivacy(ChangePrivacy { owner: user.clone(), change, limits }))
    })
}

/// Nodes must be able to read the commands of other releases, in messages and in logs.
#[test]
fn golden_bytes_of_changes() {
    assert_golden!(Command, samples());
}

fn jid() -> BareJid {
    BareJid::new("j@d").unwrap()
}

#[test]
fn golden_bytes_of_queries() {
    let (namespace, key) = (|| "n".to_owned(), || "k".to_owned());
    let list = ListAccounts { domain: "d".to_owned(), after: Some(jid()), limit: 3 };
    let rows = ListPrivate { user: jid(), namespace: namespace(), after: Some(key()), limit: 300 };
    let row = GetPrivate { user: jid(), namespace: namespace(), key: key() };
    let privacy = |which| Query::LoadPrivacy(LoadPrivacy { owner: jid(), which });
    let samples = [
        ("0001036a4064", Query::GetAccount(GetAccount { user: jid() })),
        ("0028036a4064", Query::GetAccountStatus(GetAccountStatus { user: jid() })),
        ("0029016401036a406403", Query::ListDisabled(ListDisabled { list: list.clone() })),
        ("0002016401036a406403", Query::ListAccounts(list)),
        ("0003036a4064", Query::LoadRoster(LoadRoster { owner: jid() })),
        ("0004036a4064036a4064", Query::GetRosterItem(GetRosterItem { owner: jid(), contact: jid() })),
        ("0005036a4064016e016b", Query::GetPrivate(row)),
        ("0006036a4064016e01016bfb2c01", Query::ListPrivate(rows)),
        ("0007036a40640907", Query::GetRosterUpdates(GetRosterUpdates { owner: jid(), version: 9, most: 7 })),
        ("0014036a4064016e", Query::LoadDocument(LoadDocument { user: jid(), document: namespace() })),
        ("0015016402016b0109", {
            let word = Word { field: 2, text: key() };
            Query::SearchDirectory(SearchDirectory { domain: "d".to_owned(), word, begins: true, limit: 9 })
        }),
        ("0016036a4064", Query::GetLogout(GetLogout { user: jid() })),
        ("0017036a406401016e", Query::Login(Login { user: jid(), documents: vec![namespace()] })),
        ("001e036a406400", privacy(WhichList::None)),
        ("001e036a406401", privacy(WhichList::Default)),
        ("001e036a406402fb2c01", privacy(WhichList::Applied(300))),
        ("001e036a406403016e", privacy(WhichList::Named(namespace()))),
        ("001f036a4064036a4064", Query::CheckPeer(CheckPeer { owner: jid(), peer: jid().into() })),
    ];
    assert_golden!(Query, samples);
}

#[test]
fn golden_bytes_of_answers() {
    let keys = |byte| ScramKeys { iterations: 1, salt: vec![byte], stored_key: vec![2], server_key: vec![3] };
    let credentials = Credentials { sha1: keys(1), sha256: keys(4), sha512: keys(7) };
    let account = Account { credentials, created: Timestamp::from_millis(5) };
    let item = RosterItem::new(jid());
    let roster = Roster { version: 9, items: vec![item.clone()] };
    let gone = ItemChange { version: 9, contact: jid(), item: None };
    let updates = RosterUpdates::Changes { version: 10, changes: vec![gone] };
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    let head = DocumentHead { revision: 7, note: bytes("n") };
    let document = Document { head: head.clone(), content: bytes("c") };
    let logout = Logout { user: jid(), at: Timestamp::from_millis(5), presence: bytes("p") };
    let list = List {
        number: 2,
        entries: vec![Entry { jid: jid().into(), order: Some(7) }],
        items: vec![Item { order: 9, subject: Subject::Any, allow: false, kinds: Kinds::ALL }],
    };
    let list_head = ListHead { number: 2, name: "n".to_owned(), changed: 8, entries: 5, bytes: 3 };
    let lists = Lists { version: 9, default: Some(2), heads: vec![list_head], list: Some(list) };
    let login = LoginData {
        account: true,
        roster: roster.clone(),
        documents: vec![None, Some(head)],
        privacy: lists.clone(),
        archive: None,
    };
    let judged = PeerPolicy { item: None, denied: Kinds::MESSAGE.or(Kinds::PRESENCE_OUT) };
    let standing = AccountStatus { account: account.clone(), disabled: Some(Timestamp::from_millis(9)) };
    let samples = [
        ("00140107016e0163", Answer::LoadDocument(Some(document))),
        ("001501036a40640173", Answer::SearchDirectory(vec![(jid(), bytes("s"))])),
        ("001601036a4064050170", Answer::GetLogout(Some(logout))),
        (
            "0017010901036a40640000000000000102000107016e0901020102016e080503010201036a40640107010900001f00",
            Answer::Login(login),
        ),
        ("000100", Answer::GetAccount(None)),
        ("002a01036a4064", Answer::ListDeletions(vec![jid()])),
        ("00010101010101020103010104010201030101070102010305", Answer::GetAccount(Some(account))),
        ("002801010101010201030101040102010301010701020103050109", Answer::GetAccountStatus(Some(standing))),
        ("002901036a406401", Answer::ListDisabled(Page { rows: vec![jid()], more: true })),
        ("000201036a406401", Answer::ListAccounts(Page { rows: vec![jid()], more: true })),
        ("00030901036a406400000000000001", Answer::LoadRoster(roster)),
        ("000401036a406400000000000001", Answer::GetRosterItem(Some(item))),
        ("0005010176", Answer::GetPrivate(Some(b"v".to_vec()))),
        ("000601016b017600", {
            Answer::ListPrivate(Page { rows: vec![("k".to_owned(), b"v".to_vec())], more: false })
        }),
        ("0007000a0109036a406400", Answer::GetRosterUpdates(updates)),
        ("001e0901020102016e080503010201036a40640107010900001f", Answer::LoadPrivacy(lists)),
        ("001f0009", Answer::CheckPeer(judged)),
    ];
    assert_golden!(Answer, samples);
}
