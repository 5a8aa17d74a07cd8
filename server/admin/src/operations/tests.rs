//! Rules that hold for each operation of the table.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use althing_proto::jid::BareJid;
use althing_storage::{BindAccount, GetSignOn, Person, ProviderGrant, SwapSignOn};

use super::*;
use crate::control::status;

/// The operations of a node in memory with the domains `example.org` and `example.net`.
pub(crate) fn operations() -> Arc<Operations> {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| {
        config.auth.scram_iterations = 4096;
        config.xmpp.domains = vec!["example.org".to_owned(), "example.net".to_owned()];
    });
    Operations { status: status::single(&node), node, members: Members::default() }.publish()
}

pub(crate) fn key(scopes: &[Scope], domains: &[&str]) -> Caller {
    let domains = domains.iter().map(|domain| (*domain).to_owned()).collect();
    Caller {
        role: Role::Key { id: 1 },
        name: "test".to_owned(),
        scopes: scopes.to_vec(),
        domains,
        console_key: None,
    }
}

/// Calls the example of an operation, which must be refused. Returns the reason.
async fn refusal(operations: &Operations, entry: &Entry, caller: &Caller) -> String {
    let example: Value = serde_json::from_str(entry.spec.example).unwrap();
    match (entry.perform)(operations, caller, example).await {
        Err(Error { kind: ErrorKind::Forbidden, detail }) => detail,
        other => panic!("{}: {other:?}", entry.spec.name),
    }
}

#[actix_rt::test]
async fn a_key_without_the_scope_is_refused_and_told_which() {
    let operations = operations();
    for entry in entries() {
        let is_other = |scope: &Scope| ![entry.spec.scope, Scope::All].contains(scope);
        let others: Vec<_> = Scope::ALL.iter().copied().filter(is_other).collect();
        let reason = refusal(&operations, entry, &key(&others, &[])).await;
        assert!(reason.contains(entry.spec.scope.name()), "{}: {reason}", entry.spec.name);
    }
}

#[actix_rt::test]
async fn a_key_of_another_domain_is_refused() {
    let operations = operations();
    for entry in entries() {
        refusal(&operations, entry, &key(&[Scope::All], &["example.net"])).await;
    }
}

fn acts_on_ann(entry: &&Entry) -> bool {
    let example: Value = serde_json::from_str(entry.spec.example).unwrap();
    entry.spec.method != Method::Get
        && entry.spec.scope != Scope::All
        && [&example["user"], &example["from"]].contains(&&"ann@example.org".into())
}

#[actix_rt::test]
async fn only_the_scope_all_changes_an_administrator_or_acts_as_one() {
    let operations = operations();
    operations.node.configure(|config| config.xmpp.admins = vec!["ann@example.org".to_owned()]);
    let others: Vec<_> = Scope::ALL.iter().copied().filter(|scope| *scope != Scope::All).collect();
    let mut tested = 0;
    for entry in entries().filter(acts_on_ann) {
        for caller in [key(&others, &[]), key(&[Scope::All], &["example.org"])] {
            let reason = refusal(&operations, entry, &caller).await;
            assert!(reason.contains("xmpp.admins"), "{}: {reason}", entry.spec.name);
        }
        tested += 1;
    }
    assert!(tested >= 10, "{tested}");
}

const ROLES: [&str; 4] = ["administrator", "help_desk", "moderator", "auditor"];

fn grant_roles(operations: &Operations, tables: &Value) {
    operations.node.configure(|config| {
        config.console.roles = serde_json::from_value(tables.clone()).unwrap();
    });
}

/// The caller that the console would pass to an operation.
fn holder(operations: &Operations, user: &str, entry: &Entry) -> Caller {
    let roles = Roles::of_account(&operations.node, &BareJid::new(user).unwrap(), &[]).unwrap();
    roles.restrict(Caller::administrator(user.to_owned()), entry.spec.name)
}

/// Membership of a room or a group gives no control of an account.
fn controls_ann(entry: &&Entry) -> bool {
    acts_on_ann(entry) && !["/v1/rooms/", "/v1/groups/"].iter().any(|path| entry.spec.path.starts_with(path))
}

#[test]
fn roles_list_only_operations_that_exist_and_grant_no_further_access() {
    let rows = roles::IN_DOMAINS.iter().chain(roles::ON_SERVER);
    let names = rows.flat_map(|(_, names)| names.split(' '));
    for name in names.filter(|name| !["clear_holds", "disable_user", "ban_from_room"].contains(name)) {
        let scope = entries().find(|entry| entry.spec.name == name).expect(name).spec.scope;
        assert!(
            ![Scope::All, Scope::UsersLogin, Scope::MessagesRead, Scope::MessagesSend].contains(&scope),
            "{name}"
        );
    }
}

#[actix_rt::test]
async fn no_role_reaches_another_domain_even_beside_a_role_that_reads_it() {
    let (operations, kim) = (operations(), "kim@example.net");
    for role in ROLES {
        let own = json!({"role": role, "accounts": [kim]});
        grant_roles(&operations, &json!([own]));
        for entry in entries() {
            refusal(&operations, entry, &holder(&operations, kim, entry)).await;
        }
        grant_roles(&operations, &json!([own, {"role": "auditor", "accounts": [kim], "domains": ["*"]}]));
        for entry in entries().filter(|entry| {
            entry.spec.method != Method::Get && entry.spec.scope != Scope::All
                || entry.spec.scope == Scope::All
        }) {
            refusal(&operations, entry, &holder(&operations, kim, entry)).await;
        }
    }
}

#[actix_rt::test]
async fn no_role_controls_an_administrator_another_holder_or_itself() {
    let (operations, ann, kim) = (operations(), "ann@example.org", "kim@example.org");
    for role in ROLES {
        let domain = if role == "administrator" { "example.org" } else { "*" };
        for (admins, accounts) in
            [(vec![ann.to_owned()], vec![kim]), (vec![], vec![kim, ann]), (vec![], vec![ann])]
        {
            operations.node.configure(|config| config.xmpp.admins.clone_from(&admins));
            grant_roles(&operations, &json!([{"role": role, "accounts": accounts, "domains": [domain]}]));
            for entry in entries().filter(|entry| controls_ann(entry) || entry.spec.scope == Scope::All) {
                refusal(&operations, entry, &holder(&operations, accounts[0], entry)).await;
            }
        }
    }
}

#[actix_rt::test]
async fn only_the_scope_all_controls_a_role_holder() {
    let (operations, user) = (operations(), BareJid::new("ann@example.org").unwrap());
    let (storage, now) = (&operations.node.storage, operations.node.now());
    let provider = json!([{"domain": "example.org", "issuer": "http://localhost", "client_id": "a", "client_secret_file": "a"}]);
    operations
        .node
        .configure(|config| config.sources.oidc = serde_json::from_value(provider.clone()).unwrap());
    storage
        .run(BindAccount {
            user: user.clone(),
            person: Person::default(),
            existing: None,
            is_open: false,
            now,
        })
        .await
        .unwrap();
    let mut state = storage.ask(GetSignOn { user: user.clone() }).await.unwrap().unwrap();
    let groups = vec!["audit".to_owned()];
    state.grant = Some(ProviderGrant {
        refresh_token: None,
        attempted: now,
        unconfirmed_since: None,
        reminded: None,
        groups,
    });
    assert!(storage.run(SwapSignOn { user, state }).await.unwrap());
    let others: Vec<_> = Scope::ALL.iter().copied().filter(|scope| *scope != Scope::All).collect();
    // A member of a group has an account, so nobody can be invited to its name.
    for (table, skipped) in [
        (json!([{"role": "auditor", "accounts": ["ann@example.org"]}]), ""),
        (json!([{"role": "auditor", "groups": ["audit"]}]), "create_invitation"),
    ] {
        grant_roles(&operations, &table);
        for entry in entries().filter(controls_ann).filter(|entry| entry.spec.name != skipped) {
            for caller in [key(&others, &[]), key(&[Scope::All], &["example.org"])] {
                refusal(&operations, entry, &caller).await;
            }
        }
    }
}

#[actix_rt::test]
async fn unknown_fields_are_refused() {
    let operations = operations();
    for entry in entries() {
        let mut example: Value = serde_json::from_str(entry.spec.example).unwrap();
        example["colour"] = "red".into();
        let error = (entry.perform)(&operations, &Caller::operator(), example).await.unwrap_err();
        assert!(error.kind == ErrorKind::Malformed && error.detail.contains("colour"), "{error}");
    }
}

#[test]
fn names_and_routes_are_unique() {
    let names: BTreeSet<_> = entries().map(|entry| entry.spec.name).collect();
    let routes: BTreeSet<_> = entries().map(|entry| (entry.spec.method.name(), entry.spec.path)).collect();
    assert_eq!([names.len(), routes.len()], [entries().count(); 2]);
}
