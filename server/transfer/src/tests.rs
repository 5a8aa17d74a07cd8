//! Imports into a store in memory, and exports from it.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use althing_base::config::Config;
use althing_base::runtime::clock;
use althing_moving::readers::Options;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Credentials;
use althing_storage::{
    Account, Answer, Command, CreateAccount, GetAccount, Imported, Query, Storage, StorageError,
};

use super::export::pages::write_page;
use super::report::Kind;
use super::server::LocalStore;
use super::*;

const BEN: &str = "<query xmlns='jabber:iq:roster'><item jid='ben@example.net' subscription='both'/></query>";

/// A stopped server that accepts imports.
struct Writable(LocalStore);

impl Server for Writable {
    fn settings(&mut self) -> anyhow::Result<ImportSettings> {
        self.0.settings()
    }

    fn ask(&mut self, query: Query) -> anyhow::Result<Answer> {
        self.0.ask(query)
    }

    fn import(&mut self, batch: Command) -> anyhow::Result<Vec<Imported>> {
        let LocalStore { storage, runtime, .. } = &self.0;
        Ok(match batch {
            Command::UpdateImport(batch) => runtime.block_on(storage.run(batch))?,
            Command::ExtendedImport(batch) => runtime.block_on(storage.run(batch))?,
            _ => panic!("the change is not an import"),
        })
    }
}

struct Fixture {
    storage: Storage,
    config: Config,
    runtime: Runtime,
}

impl Fixture {
    fn new() -> Self {
        let mut config = Config::default();
        (config.auth.scram_iterations, config.archive.retention_days) = (4096, 0);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Fixture { storage: Storage::memory(), config, runtime }
    }

    fn with(xml: &str) -> Self {
        let server = Fixture::new();
        let report = server.import(xml);
        assert!(!report.is_broken() && !report.leaves_data_behind(), "{}", report.text());
        server
    }

    fn store(&self) -> Store {
        let (settings, runtime) = (ImportSettings::of(&self.config), self.runtime.handle().clone());
        let server = Writable(LocalStore { storage: self.storage.clone(), settings, runtime });
        Store::new(Box::new(server), Observer::default()).unwrap()
    }

    fn import_with(&self, xml: &str, options: ImportOptions) -> anyhow::Result<Report> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, xml)?;
        let Finished { report, outcome } = import(self.store(), file.path(), Options::default(), &options)?;
        outcome.map(|()| report)
    }

    fn import(&self, xml: &str) -> Report {
        self.import_with(xml, ImportOptions::default()).unwrap()
    }

    /// Exports Ann and all rooms.
    fn export(&self) -> anyhow::Result<String> {
        let (selection, mut xml) =
            (Selection { user: Some(user("ann")), rooms: true, ..Selection::default() }, Vec::new());
        export(self.store(), &selection, Destination::Stream(&mut xml))?;
        Ok(String::from_utf8(xml)?)
    }

    /// A page with only one stage.
    fn page(&self, name: &str, after: Option<&str>) -> anyhow::Result<PersonalPage> {
        write_page(&mut self.store(), b"secret", &user(name), after, Duration::ZERO)
    }

    fn has_password(&self, name: &str, password: &str) -> bool {
        let account = self.store().ask(GetAccount { user: user(name) }).unwrap();
        account.is_some_and(|account| account.credentials.verify_password(password))
    }

    fn create_ann(&self) {
        let credentials = Credentials::derive("local", 4096, [1; 16]).unwrap();
        let account = Account { credentials, created: althing_proto::time::Timestamp::from_millis(1) };
        self.runtime.block_on(self.storage.run(CreateAccount { user: user("ann"), account })).unwrap();
    }

    fn delete_ann(&self) {
        assert!(self.runtime.block_on(self.storage.delete_account(&user("ann"), clock::now())).unwrap());
    }
}

fn user(name: &str) -> BareJid {
    BareJid::new(&format!("{name}@localhost")).unwrap()
}

/// A source with Ann, who has `data`, and Cy. `rest` follows their host.
fn source(data: &str, rest: &str) -> String {
    format!(
        "<server-data xmlns='urn:xmpp:pie:0'><host jid='localhost'><user name='ann' password='old'>{data}</user>\
         <user name='cy' password='old'/></host>{rest}</server-data>"
    )
}

fn message(from: &str, kind: &str, text: &str) -> String {
    format!("<message xmlns='jabber:client' from='{from}' type='{kind}'><body>{text}</body></message>")
}

fn archive(from: &str, kind: &str, count: usize) -> String {
    let results = (0..count).map(|n| {
        format!(
            "<result xmlns='urn:xmpp:mam:2' id='{kind}{n}' author='ann@localhost'><forwarded xmlns='urn:xmpp:forward:0'>\
             <delay xmlns='urn:xmpp:delay' stamp='2020-01-01T00:00:00Z'/>{}</forwarded></result>",
            message(from, kind, &format!("{kind} {n}"))
        )
    });
    format!("<archive xmlns='urn:xmpp:pie:0#mam'>{}</archive>", results.collect::<String>())
}

/// A source with `count` messages in each of Ann's inbox, her archive and a room.
fn full_source(count: usize) -> String {
    let waiting: String =
        (0..count).map(|n| message("ben@example.net", "chat", &format!("waiting {n}"))).collect();
    let data = format!(
        "{BEN}<vCard xmlns='vcard-temp'><FN>Zoë &amp; Ann</FN></vCard><offline-messages>{waiting}</offline-messages>{}",
        archive("ben@example.net", "chat", count)
    );
    let room = format!(
        "<room xmlns='urn:althing:export:0' jid='team@conference.localhost'><x xmlns='jabber:x:data' type='submit'/>\
         <query xmlns='http://jabber.org/protocol/muc#admin'><item jid='ann@localhost' affiliation='owner'/></query>\
         {}</room>",
        archive("team@conference.localhost/Ann", "groupchat", count)
    );
    source(&data, &room)
}

#[track_caller]
fn assert_fails<T>(result: anyhow::Result<T>, reason: &str) {
    let error = format!("{:#}", result.err().unwrap());
    assert!(error.contains(reason), "{error}");
}

#[test]
fn an_export_is_imported_without_loss() {
    let exported = Fixture::with(&full_source(2)).export().unwrap();
    for text in ["Zoë &amp; Ann", ">waiting 1<", ">chat 1<", ">groupchat 1<", "jabber:iq:roster"] {
        assert!(exported.contains(text), "{text}: {exported}");
    }
    let second = Fixture::with(&exported);
    assert!(second.has_password("ann", "old"));
    // A room that moves without its secrets gets new occupant ids.
    let account = |xml: &str| xml.split("<room").next().unwrap().to_owned();
    let again = second.export().unwrap();
    assert_eq!(account(&again), account(&exported));
    assert_eq!(again.matches(">groupchat ").count(), 2);
}

#[test]
fn a_repeated_import_adds_only_what_is_new() {
    let server = Fixture::with(&full_source(2));
    let before = server.export().unwrap();
    server.import(&full_source(2));
    assert_eq!(server.export().unwrap(), before);
    server.import(&full_source(3).replace("'old'", "'new'"));
    assert_eq!(server.export().unwrap().matches("<body>").count(), 9);
    assert!(server.has_password("ann", "new"));
}

#[test]
fn a_dry_run_counts_but_stores_nothing() {
    let (server, options) = (Fixture::new(), ImportOptions { dry_run: true, ..ImportOptions::default() });
    assert_eq!(server.import_with(&full_source(2), options).unwrap().total(Kind::ArchivedMessages), 2);
    assert_fails(server.export(), "ann@localhost has no account");
}

#[test]
fn an_existing_account_needs_a_merge_and_keeps_its_password() {
    let (server, xml) = (Fixture::new(), source(BEN, ""));
    server.create_ann();
    let report = server.import(&xml);
    assert!(report.leaves_data_behind() && report.text().contains("--merge"), "{}", report.text());
    assert!(!server.export().unwrap().contains("ben@example.net"));
    server.import_with(&xml, ImportOptions { merge: true, ..ImportOptions::default() }).unwrap();
    assert!(server.export().unwrap().contains("ben@example.net") && server.has_password("ann", "local"));
}

#[test]
fn a_deleted_account_returns_only_if_it_is_named() {
    let xml = source("", "");
    let server = Fixture::with(&xml);
    server.delete_ann();
    server.import(&xml);
    assert!(!server.has_password("ann", "old"));
    server.import_with(&xml, ImportOptions { only: vec![user("ann")], ..ImportOptions::default() }).unwrap();
    assert!(server.has_password("ann", "old"));
}

#[test]
fn bad_input_is_reported_and_the_rest_is_imported() {
    let server = Fixture::new();
    let foreign = source("", "").replace("localhost", "example.net");
    for (xml, reason) in [("", "is empty"), ("hello", "no known format"), (&foreign, "nothing in")] {
        assert_fails(server.import_with(xml, ImportOptions::default()), reason);
    }
    assert!(server.import(&source(&BEN.replace("ben@", "@"), "")).is_broken());
    assert!(server.has_password("ann", "old") && server.has_password("cy", "old"));
}

#[test]
fn an_expired_message_stops_the_import_unless_it_may_be_skipped() {
    let (mut server, xml) = (Fixture::new(), full_source(1));
    server.config.archive.retention_days = 1;
    assert_fails(server.import_with(&xml, ImportOptions::default()), "--skip-expired");
    assert!(!server.has_password("ann", "old"));
    server.import_with(&xml, ImportOptions { skip_expired: true, ..ImportOptions::default() }).unwrap();
    assert!(server.has_password("ann", "old") && !server.export().unwrap().contains(">chat 0<"));
}

#[test]
fn the_pages_add_up_to_the_personal_export_wherever_they_end() {
    let count = althing_storage::MAX_PAGE + 1;
    let (server, parent) = (Fixture::with(&full_source(count)), tempfile::tempdir().unwrap());
    let PersonalPage { mut xml, mut next } = server.page("ann", None).unwrap();
    while let Some(after) = next {
        let page = server.page("ann", Some(&after)).unwrap();
        xml += &page.xml;
        next = page.next;
    }
    let (folder, selection) =
        (parent.path().join("ann"), Selection { user: Some(user("ann")), ..Selection::default() });
    export(server.store(), &selection, Destination::PersonalFolder(&folder)).unwrap();
    assert_eq!(xml, std::fs::read_to_string(folder.join("data.xml")).unwrap());
    assert_eq!(xml.matches("<body>").count(), 3 * count);
    assert!(!xml.contains("scram-credentials"));
}

#[test]
fn a_cursor_works_only_for_its_account() {
    let server = Fixture::with(&source("", ""));
    let cursor = server.page("ann", None).unwrap().next.unwrap();
    let error = |name: &str, after: &str| server.page(name, Some(after)).err().unwrap();
    assert!(error("cy", &cursor).is::<InvalidCursor>());
    assert!(error("ann", &cursor[4..]).is::<InvalidCursor>() && error("ann", "").is::<InvalidCursor>());
    server.delete_ann();
    assert!(matches!(error("ann", &cursor).downcast_ref(), Some(StorageError::UnknownUser { .. })));
    server.create_ann();
    assert!(error("ann", &cursor).is::<InvalidCursor>());
}
