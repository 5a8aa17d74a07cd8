//! Rules that hold for each operation of the table.

use std::collections::BTreeSet;

use serde_json::Value;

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

#[actix_rt::test]
async fn only_the_scope_all_changes_an_administrator_or_acts_as_one() {
    let operations = operations();
    operations.node.configure(|config| config.xmpp.admins = vec!["ann@example.org".to_owned()]);
    let others: Vec<_> = Scope::ALL.iter().copied().filter(|scope| *scope != Scope::All).collect();
    let acts_on_ann = |entry: &&Entry| {
        let example: Value = serde_json::from_str(entry.spec.example).unwrap();
        entry.spec.method != Method::Get
            && [&example["user"], &example["from"]].contains(&&"ann@example.org".into())
    };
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
