//! Records the policy's answers, from the configuration to the verdict.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use althing_base::config::OidcSource;
use althing_proto::jid::FullJid;

use super::Ability::*;
use super::*;
use crate::testing::context;

const GUEST: &str = "anonymous-0123456789abcdef0123456789abcdef";

/// The columns of [`ANSWERS`]. Each domain is named after its sources.
const DOMAINS: [&str; 8] = ["local", "ldap", "http", "jwt", "oidc", "ldap.oidc", "http.oidc", "jwt.oidc"];

/// For a person, a guest and a bot: `x` for each of [`DOMAINS`] in which the account has the ability.
#[rustfmt::skip]
const ANSWERS: &[(Ability, [&str; 3])] = &[
    //                      person      guest       bot
    (LogIn,               ["xxxxxxxx", "xxxxxxxx", "........"]),
    (OwnPassword,         ["x.......", "........", "........"]),
    (SourceLogin,         [".xxx.xxx", ".xxx.xxx", "........"]),
    (DirectorySync,       [".x...x..", "........", "........"]),
    (SingleSignOn,        ["....xxxx", "........", "........"]),
    (ProviderCredentials, ["....xxxx", "....xxxx", "....xxxx"]),
    (CreateByName,        ["xxxxxxxx", "........", "xxxxxxxx"]),
    (Persist,             ["xxxxxxxx", "........", "xxxxxxxx"]),
    (ManageAccount,       ["xxxxxxxx", "........", "xxxxxxxx"]),
    (UseConsole,          ["xxxxxxxx", "xxxxxxxx", "........"]),
    (Federate,            ["xxxxxxxx", "........", "xxxxxxxx"]),
    (Invite,              ["xxxxxxxx", "........", "xxxxxxxx"]),
    (CreateRooms,         ["xxxxxxxx", "........", "xxxxxxxx"]),
    (TransferFiles,       ["xxxxxxxx", "........", "xxxxxxxx"]),
    (Search,              ["xxxxxxxx", "........", "xxxxxxxx"]),
    (AskBots,             ["xxxxxxxx", "xxxxxxxx", "........"]),
    (RunByPlugin,         ["........", "........", "xxxxxxxx"]),
];

fn address(name: &str, domain: &str) -> BareJid {
    BareJid::new(&format!("{name}@{domain}")).unwrap()
}

/// The source of `domain`, with the other `settings` that its type requires.
fn source<T: DeserializeOwned>(domain: &str, mut settings: Value) -> T {
    settings["domain"] = domain.into();
    serde_json::from_value(settings).unwrap()
}

fn provider(domain: &str) -> OidcSource {
    source(domain, json!({ "issuer": "", "client_id": "", "client_secret_file": "" }))
}

/// A node with all of [`DOMAINS`]. Each has the bot `bot`, and has `spare` in `sources.local_accounts`.
fn node_with_sources() -> NodeContext {
    let node = context();
    let with = |label: &'static str| DOMAINS.into_iter().filter(move |domain| domain.contains(label));
    node.configure(|config| {
        config.sources.ldap =
            with("ldap").map(|domain| source(domain, json!({ "servers": [], "base": "" }))).collect();
        config.sources.http = with("http").map(|domain| source(domain, json!({ "url": "" }))).collect();
        config.sources.jwt =
            with("jwt").map(|domain| source(domain, json!({ "issuer": "", "audience": "" }))).collect();
        config.sources.oidc = with("oidc").map(provider).collect();
        config.sources.local_accounts = DOMAINS.map(|domain| format!("spare@{domain}")).into();
    });
    let sessions = DOMAINS.map(|domain| FullJid::new(&format!("bot@{domain}/bot")).unwrap());
    bots::replace(&node, sessions.into_iter());
    node
}

#[tokio::test]
async fn each_kind_of_account_has_the_recorded_abilities() {
    let node = node_with_sources();
    for &(ability, expected) in ANSWERS {
        let answers = |name: &str| {
            let mark = |domain: &str| if allows(&node, &address(name, domain), ability) { 'x' } else { '.' };
            String::from_iter(DOMAINS.map(mark))
        };
        assert_eq!(["ann", GUEST, "bot"].map(answers), expected, "{ability:?}");
        assert_eq!(
            answers("spare"),
            expected[0][..1].repeat(DOMAINS.len()),
            "{ability:?} of a local account"
        );
    }
}

#[tokio::test]
async fn a_session_has_the_abilities_of_its_account() {
    let node = node_with_sources();
    let has = |session: &str, ability| allows(&node, &Jid::new(session).unwrap(), ability);
    assert!(has("spare@ldap/desk", OwnPassword));
    assert!(!has("ann@ldap/desk", OwnPassword));
    assert!(has("bot@ldap/desk", RunByPlugin));
}

#[tokio::test]
async fn each_setting_that_grants_something_is_a_privilege() {
    let node = context();
    node.configure(|config| {
        config.xmpp.admins = vec!["root@localhost".to_owned()];
        config.contact.abuse = vec!["xmpp:abuse@localhost".to_owned()];
        config.sources.oidc = vec![provider("localhost")];
        let grant = json!({ "role": "auditor", "accounts": ["desk@localhost"], "groups": ["audit"] });
        config.console.roles = vec![serde_json::from_value(grant).unwrap()];
    });
    node.state::<DirectoryAdmins>().set(vec![address("chief", "localhost")]);
    let of = |name: &str, group: &str| privilege_of(&node, &address(name, "localhost"), &[group.to_owned()]);
    let none = Privilege::default();
    assert_eq!(of("ann", "staff"), None);
    assert_eq!(of("ann", "audit"), Some(Privilege { has_role: true, ..none }));
    assert_eq!(of("desk", "staff"), Some(Privilege { has_role: true, ..none }));
    assert_eq!(of("abuse", "staff"), Some(Privilege { reads_reports: true, ..none }));
    assert_eq!(of("chief", "staff"), Some(Privilege { administers_server: true, ..none }));
    assert_eq!(of("root", "audit"), Some(Privilege { administers_server: true, has_role: true, ..none }));
}
