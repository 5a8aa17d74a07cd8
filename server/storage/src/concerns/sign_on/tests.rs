//! Tests of bindings and their credentials.

use althing_proto::sasl::{DeviceId, UserAgent};

use super::*;
use crate::conformance::messages::{JULIET, ROMEO};
use crate::conformance::{account, jid, with_users};
use crate::tagged::assert_golden;
use crate::test_backends::on_every_backend;
use crate::{
    Access, Answer, Command, GetAccess, GrantToken, Query, RecordTokenLogin, Reply, RevokeDevices, Storage,
    Token,
};

const ANN: &str = "ann@example.com";
const NOW: Timestamp = Timestamp::from_millis(5);
const LATER: Timestamp = Timestamp::from_millis(9);

fn person(id: &str) -> Person {
    Person { issuer: "i".to_owned(), id: id.to_owned() }
}

fn bind(user: &str, id: &str) -> BindAccount {
    BindAccount { user: jid(user), person: person(id), existing: None, is_open: false, now: NOW }
}

fn agent(id: DeviceId) -> UserAgent {
    UserAgent { id, software: "s".to_owned(), device: "d".to_owned() }
}

fn password(number: u8) -> DevicePassword {
    let agent = agent(DeviceId::of_password([number; 4]));
    DevicePassword { agent, credentials: Credentials::default(), created: NOW }
}

fn provider_grant() -> ProviderGrant {
    let (refresh_token, groups) = (Some("r".to_owned()), vec!["g".to_owned()]);
    ProviderGrant { refresh_token, attempted: NOW, unconfirmed_since: None, reminded: Some(LATER), groups }
}

async fn access(storage: &Storage, user: &str) -> Access {
    *storage.ask(GetAccess { user: jid(user) }).await.unwrap().unwrap()
}

async fn with_ann(storage: &Storage) -> Identity {
    assert_eq!(storage.run(bind(ANN, "1")).await, Ok(BindOutcome::Bound(jid(ANN))));
    access(storage, ANN).await.identity
}

async fn find(storage: &Storage, id: &str) -> Option<BareJid> {
    storage.ask(FindPerson { domain: "example.com".to_owned(), person: person(id) }).await.unwrap()
}

async fn add_password(storage: &Storage, identity: Identity, number: u8) -> bool {
    let password = Box::new(password(number));
    storage.run(AddDevicePassword { user: jid(ANN), identity, password }).await.unwrap()
}

async fn grant_token(storage: &Storage, basis: TokenBasis, seed: u8) -> bool {
    let token = Token { secret: [seed; 32], mechanism: "M".to_owned(), expires: LATER, count: 0 };
    let (user, agent) = (jid(ANN), agent(DeviceId([1; 8])));
    storage.run(GrantToken { user, agent, stamp: basis.stamp(), token, now: NOW }).await.unwrap()
}

async fn use_token(storage: &Storage, seed: u8) -> bool {
    let (user, agent, secret) = (jid(ANN), agent(DeviceId([1; 8])), [seed; 32]);
    let login =
        RecordTokenLogin { user, agent, secret, count: None, invalidate: false, next: None, now: NOW };
    storage.run(login).await.unwrap()
}

async fn revoke(storage: &Storage, device: Option<DeviceId>) -> u32 {
    storage.run(RevokeDevices { user: jid(ANN), device, now: NOW }).await.unwrap()
}

on_every_backend!(
    an_account_belongs_to_one_person,
    a_stale_state_is_not_stored,
    provisioning_enables_only_what_it_has_disabled,
    a_token_ends_with_its_credential,
    a_ticket_logs_in_once,
);

async fn an_account_belongs_to_one_person(storage: Storage) {
    use BindOutcome::{Bound, Taken, Unlinked};
    with_users(&storage).await;
    with_ann(&storage).await;
    assert_eq!(storage.run(bind("renamed@example.com", "1")).await, Ok(Bound(jid(ANN))));
    assert_eq!(storage.run(bind(ANN, "2")).await, Ok(Taken));
    assert_eq!(storage.delete_account(&jid(ANN), NOW).await, Ok(true));
    assert_eq!(find(&storage, "1").await, None);

    assert_eq!(storage.run(BindAccount { is_open: true, ..bind(ANN, "2") }).await, Ok(Bound(jid(ANN))));
    assert_eq!(storage.run(bind(ANN, "3")).await, Ok(Bound(jid(ANN))));
    assert_eq!((find(&storage, "2").await, find(&storage, "3").await), (None, Some(jid(ANN))));

    let identity = access(&storage, ROMEO).await.identity;
    let revoked = Identity { generation: 99, ..identity };
    for (existing, outcome) in
        [(None, Unlinked), (Some(revoked), Unlinked), (Some(identity), Bound(jid(ROMEO)))]
    {
        assert_eq!(storage.run(BindAccount { existing, ..bind(ROMEO, "4") }).await, Ok(outcome));
    }
    assert_eq!(access(&storage, ROMEO).await.account, account(1));

    for (id, is_done) in
        [(Some("1"), true), (Some("1"), true), (Some("2"), false), (None, true), (Some("2"), true)]
    {
        assert_eq!(
            storage.run(SetTokenHolder { user: jid(JULIET), person: id.map(person) }).await,
            Ok(is_done)
        );
    }
    assert_eq!(storage.ask(GetTokenHolder { user: jid(JULIET) }).await, Ok(Some(person("2"))));
}

async fn a_stale_state_is_not_stored(storage: Storage) {
    with_ann(&storage).await;
    let mut state = storage.ask(GetSignOn { user: jid(ANN) }).await.unwrap().unwrap();
    state.grant = Some(provider_grant());
    for is_stored in [true, false] {
        assert_eq!(storage.run(SwapSignOn { user: jid(ANN), state: state.clone() }).await, Ok(is_stored));
    }
    assert_eq!(storage.ask(GetSignOn { user: jid(ANN) }).await.unwrap().unwrap().grant, state.grant);
    let list = ListAccounts { domain: "example.com".to_owned(), after: None, limit: 9 };
    let (user, listed) = storage.list(ListSignOns { list }).await.unwrap().remove(0);
    assert_eq!((user, listed.grant.unwrap().refresh_token), (jid(ANN), Some(String::new())));
}

async fn provisioning_enables_only_what_it_has_disabled(storage: Storage) {
    with_ann(&storage).await;
    let set = |is_active| SetPersonActive { user: jid(ANN), is_active, now: NOW };
    for (is_active, is_changed) in [(false, true), (false, false), (true, true), (false, true)] {
        assert_eq!(storage.run(set(is_active)).await, Ok(is_changed));
        assert_eq!(access(&storage, ANN).await.disabled.is_none(), is_active);
    }
    storage.run(SetDisabled { user: jid(ANN), since: Some(LATER) }).await.unwrap();
    for is_active in [true, false, true] {
        assert_eq!(storage.run(set(is_active)).await, Ok(false));
    }
    assert_eq!(access(&storage, ANN).await.disabled, Some(LATER));
}

async fn a_token_ends_with_its_credential(storage: Storage) {
    let (storage, phone) = (&storage, password(0).agent.id);
    let identity = with_ann(storage).await;
    let limit = u8::try_from(MAX_DEVICE_PASSWORDS).unwrap();
    for number in 0..=limit {
        assert_eq!(add_password(storage, identity, number).await, number < limit);
    }
    let (of_phone, of_ticket) = (TokenBasis::DevicePassword(phone), TokenBasis::Ticket(identity.generation));
    assert!(grant_token(storage, of_ticket, 1).await && use_token(storage, 1).await);
    assert!(grant_token(storage, of_phone, 2).await);
    assert!(!use_token(storage, 1).await, "a token does not pass to another credential");
    assert!(use_token(storage, 2).await);

    assert_eq!(revoke(storage, Some(phone)).await, 1);
    assert!(!use_token(storage, 2).await && !grant_token(storage, of_phone, 3).await);
    assert_eq!(revoke(storage, None).await, u32::from(limit) - 1);
    assert!(!grant_token(storage, of_ticket, 4).await && !add_password(storage, identity, 0).await);
    assert_eq!(storage.ask(ListDevicePasswords { user: jid(ANN) }).await, Ok(Vec::new()));
}

async fn a_ticket_logs_in_once(storage: Storage) {
    let identity = with_ann(&storage).await;
    let add = |seed: u8| AddLoginTicket { user: jid(ANN), identity, hash: [seed; 32], expires: LATER };
    let spend = |seed: u8, now| UseLoginTicket { user: jid(ANN), hash: [seed; 32], now };
    // The last one displaces the first.
    for seed in 0..=10 {
        assert_eq!(storage.run(add(seed)).await, Ok(true));
    }
    for (seed, now, is_valid) in [(0, NOW, false), (1, NOW, true), (1, NOW, false), (2, LATER, false)] {
        assert_eq!(storage.run(spend(seed, now)).await, Ok(is_valid));
    }
    revoke(&storage, None).await;
    assert_eq!((storage.run(spend(3, NOW)).await, storage.run(add(0)).await), (Ok(false), Ok(false)));
}

#[test]
fn the_stamps_of_credentials_stay_as_they_are() {
    for (basis, stamp) in [
        (TokenBasis::DevicePassword(DeviceId(*b"12345678")), b"\0device\x0012345678"),
        (TokenBasis::Ticket(1), b"\0ticket\0\0\0\0\0\0\0\0\x01"),
        (TokenBasis::Directory(*b"abcdefgh"), b"\0source\0abcdefgh"),
    ] {
        assert_eq!((&basis.stamp().0, TokenBasis::of(basis.stamp())), (stamp, basis));
    }
}

#[test]
fn golden_bytes() {
    let hex = |text: &str| -> &'static str {
        let text = text.replace("STATE", "07PERSON00010501090200016e0101017205000109010167");
        let text = text.replace("PASSWORD", &format!("d00000000101010101730164{}05", "00".repeat(12)));
        text.replace("HASH", &"02".repeat(32))
            .replace("PERSON", "01690131")
            .replace("USER", "036a4064")
            .leak()
    };
    let (user, hash) = (|| jid("j@d"), [2; 32]);
    let identity = Identity { generation: 3, ..Identity::default() };
    let binding = Binding {
        revision: 7,
        person: person("1"),
        last_login: Some(NOW),
        suspension: Some(Suspension { since: LATER, reason: SuspensionReason::LoginDue }),
        name: "n".to_owned(),
        ..Binding::default()
    };
    let state = SignOn { binding, grant: Some(provider_grant()) };
    let commands: [(&str, Command); 7] = [
        (
            hex("044cUSERPERSON0100030005"),
            BindAccount { existing: Some(identity), ..bind("j@d", "1") }.into(),
        ),
        (hex("044dUSERSTATE"), SwapSignOn { user: user(), state: Box::new(state.clone()) }.into()),
        (hex("044eUSER0105"), SetPersonActive { user: user(), is_active: true, now: NOW }.into()),
        (hex("044fUSER01PERSON"), SetTokenHolder { user: user(), person: Some(person("1")) }.into()),
        (
            hex("0450USER0003PASSWORD"),
            AddDevicePassword { user: user(), identity, password: Box::new(password(1)) }.into(),
        ),
        (hex("0451USER0003HASH09"), AddLoginTicket { user: user(), identity, hash, expires: LATER }.into()),
        (hex("0452USERHASH05"), UseLoginTicket { user: user(), hash, now: NOW }.into()),
    ];
    assert_golden!(Command, commands);
    let list = ListAccounts { domain: "d".to_owned(), after: None, limit: 9 };
    let queries: [(&str, Query); 5] = [
        (hex("044cUSER"), GetSignOn { user: user() }.into()),
        (hex("044d0164PERSON"), FindPerson { domain: "d".to_owned(), person: person("1") }.into()),
        (hex("044e01640009"), ListSignOns { list }.into()),
        (hex("044fUSER"), GetTokenHolder { user: user() }.into()),
        (hex("0450USER"), ListDevicePasswords { user: user() }.into()),
    ];
    assert_golden!(Query, queries);
    let answers = [
        ("044c01STATE", Answer::GetSignOn(Some(Box::new(state.clone())))),
        ("044d01USER", Answer::FindPerson(Some(user()))),
        ("044e01USERSTATE00", Answer::ListSignOns(Page { rows: vec![(user(), state)], more: false })),
        ("044f01PERSON", Answer::GetTokenHolder(Some(person("1")))),
        ("045001PASSWORD", Answer::ListDevicePasswords(vec![password(1)])),
    ];
    assert_golden!(Answer, answers.map(|(text, answer)| (hex(text), answer)));
    let outcomes = [
        ("005a0500USER", BindOutcome::Bound(user())),
        ("005a0101", BindOutcome::Unlinked),
        ("005a0102", BindOutcome::Taken),
    ];
    assert_golden!(Reply, outcomes.map(|(text, outcome)| (hex(text), crate::Outcome::into_reply(outcome))));
}

#[test]
fn golden_bytes_of_provisioning() {
    let user = || jid("j@d");
    let provisioning = Provisioning {
        user_name: Some("n".to_owned()),
        external_id: None,
        is_removed: true,
        logged_in_as: Some(person("1")),
    };
    let bindings =
        Box::new(Bindings { oidc: None, jwt: Some(person("1")), provisioning: Some(provisioning.clone()) });
    let commands: [(&str, Command); 3] = [
        (
            "0460036a406401016e00010101690131",
            SetProvisioning { user: user(), provisioning: Box::new(provisioning) }.into(),
        ),
        ("0461036a40640105", ReleaseAccount { user: user(), opens_binding: true, now: NOW }.into()),
        ("0462036a40640001016901310101016e00010101690131", ImportBindings { user: user(), bindings }.into()),
    ];
    assert_golden!(Command, commands);
    let queries: [(&str, Query); 2] = [
        ("0460036a4064", GetBindings { user: user() }.into()),
        ("046101640009", ListBoundAccounts { list: ListAccounts::of("d", None, 9) }.into()),
    ];
    assert_golden!(Query, queries);
}
