//! Promise 34: each job that deletes runs in every doubtful situation, and in one without doubt.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use prometheus::Registry;
use tempfile::TempDir;
use tokio::time::{self, sleep, timeout};

use althing_admin::operations::ad_hoc::REGISTRY;
use althing_base::config::Config;
use althing_base::metrics::NodeMetrics;
use althing_base::runtime::clock::offset_of;
use althing_base::runtime::workers::Workers;
use althing_cluster::lease::Lease;
use althing_cluster::link::Links;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::LocalRoutes;
use althing_engine::assembly::NodeParts;
use althing_engine::core::context::NodeContext;
use althing_engine::core::housekeeping::DELETING_JOBS;
use althing_modules::rooms::operator;
use althing_modules::{pubsub, rooms};
use althing_proto::entropy::Entropy;
use althing_proto::jid::BareJid;
use althing_proto::pubsub::{NodeConfig, NodeOptions};
use althing_proto::sasl::anonymous;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_services::backup::{self, awaited};
use althing_services::{events, rollback_copies};
use althing_storage as store;
use althing_storage::{EmbeddedOptions, Storage};
use althing_upload as upload;

use super::{Node, expire_rows, remove_guests};
use crate::tasks::NodeExecutor;

const DAY: Duration = Duration::from_hours(24);
/// The age of the data by the node's clock. It is beyond all limits.
const AGE: Duration = Duration::from_hours(100 * 24);
/// Longer than the interval of any job.
const ONE_ROUND: Duration = Duration::from_mins(11);
const TEST_TIMEOUT: Duration = Duration::from_mins(2);
const ROLLBACK_COPY: &str = "before-rollback-20300131T131500Z";
const FILE: store::UploadId = [0xab; 16];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Situation {
    /// The data looks old only because the clock has jumped ahead.
    JumpedClock,
    /// A new store finds the upload directory and the backups of a lost one.
    EmptyStore,
    WaitingRestore,
    /// The control.
    NoDoubt,
}

/// A job, and something that it deletes.
struct Case {
    job: &'static str,
    start: fn(Node) -> LocalBoxFuture<'static, ()>,
    data: Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Data {
    ArchivedMessage,
    AuditEvent,
    BackupChain,
    BackupFile,
    Guest,
    HalfDeletedAccount,
    IdempotencyKey,
    Invitation,
    PendingMessage,
    PubsubItem,
    RemovedPlugin,
    Report,
    RollbackCopy,
    RoomMessage,
    UploadedFile,
}

macro_rules! cases {
    ($($job:literal, $start:path, $data:ident;)*) => {
        &[$(Case { job: $job, start: |node| $start(node).boxed_local(), data: Data::$data },)*]
    };
}

const CASES: &[Case] = cases! {
    "account_deletions", expire_rows, HalfDeletedAccount;
    "anonymous_accounts", remove_guests, Guest;
    "backup", backup::schedule::run, BackupFile;
    "continuous_backup", backup::continuous::run, BackupChain;
    "event_log", events::run, AuditEvent;
    "idempotency_keys", expire_rows, IdempotencyKey;
    "invitation_expiry", expire_rows, Invitation;
    "message_expiry", expire_rows, ArchivedMessage;
    "message_expiry", expire_rows, PendingMessage;
    "plugin_values", althing_plugins::purge_values, RemovedPlugin;
    "pubsub_expiry", pubsub::expiry::run, PubsubItem;
    "report_expiry", expire_rows, Report;
    "rollback_copies", rollback_copies::run, RollbackCopy;
    "rooms", rooms::supervise, RoomMessage;
    "upload_expiry", upload::run, UploadedFile;
};

/// Promise 34.
#[test]
fn each_deleting_job_has_a_case() {
    let mut jobs = Vec::from_iter(CASES.iter().map(|case| case.job));
    jobs.dedup();
    assert_eq!(jobs, DELETING_JOBS);
}

/// Promise 34.
#[actix_rt::test]
async fn no_job_deletes_on_a_doubt() {
    use Situation::{EmptyStore, JumpedClock, NoDoubt, WaitingRestore};

    let mut failures = Vec::new();
    for case in CASES {
        for situation in [JumpedClock, EmptyStore, WaitingRestore, NoDoubt] {
            let site = Box::pin(Site::with(case)).await;
            assert!(site.has(case.data).await, "{:?} was not stored", case.data);

            Box::pin(site.run(case, situation)).await;
            // These deletions were ordered by an operator, and do not depend on the time.
            let is_ordered = matches!(case.data, Data::HalfDeletedAccount | Data::RemovedPlugin);
            let must_go = situation == NoDoubt || (situation == JumpedClock && is_ordered);
            if site.has(case.data).await == must_go {
                let outcome = if must_go { "kept" } else { "deleted" };
                failures.push(format!("{} has {outcome} {:?} in {situation:?}", case.job, case.data));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

fn jid(text: &str) -> BareJid {
    BareJid::new(text).unwrap()
}

fn ann() -> BareJid {
    jid("ann@localhost")
}

fn guest() -> BareJid {
    jid(&format!("{}@localhost", anonymous::name(&mut Entropy::from_seed([1; 32]))))
}

fn room() -> BareJid {
    jid("team@conference.localhost")
}

fn message_id() -> StanzaId {
    StanzaId::derived(b"test", &[b"message"])
}

fn ago(age: Duration) -> Timestamp {
    let time = (SystemTime::now() - age).duration_since(SystemTime::UNIX_EPOCH).unwrap();
    Timestamp::from_millis(0).after(time)
}

/// A store, and the folders that can outlive it.
struct Site {
    storage: Storage,
    folder: TempDir,
}

impl Site {
    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn file(&self) -> PathBuf {
        self.path("uploads").join("ab".repeat(16))
    }

    /// Starts a process, without any of its jobs.
    async fn node(&self, storage: &Storage, data: Data) -> Node {
        let mut config = Config::default();
        config.node.data_dir = self.folder.path().to_owned();
        config.storage.reserve_mib = 1;
        config.archive.retention_days = 10;
        config.events.audit_retention_days = 10;
        config.backup.destination = Some(self.path("backups"));
        config.backup.continuous = data == Data::BackupChain;
        // Without a period to cover, each chain replaces the previous one.
        config.backup.keep = if data == Data::BackupChain { 0 } else { 1 };

        let node_id = NodeId::new(1);
        let executor = NodeExecutor::new(None);
        let parts = NodeParts {
            config,
            node_id,
            storage: storage.clone(),
            routes: Arc::new(LocalRoutes::new(node_id, Incarnation(1))),
            lease: Lease::always(),
            links: Arc::new(Links::alone(node_id, Incarnation(1), executor.clone())),
            runtime: tokio::runtime::Handle::current(),
            metrics: NodeMetrics::register(&Registry::new(), "test").unwrap(),
            decoy_secret: [7; 32],
            tls: None,
            modules: REGISTRY,
        };
        let mut node = NodeContext::new(parts).unwrap();
        althing_admin::add_state(&mut node).unwrap();
        node.workers.get_or_init(|| Workers::new([actix_rt::Arbiter::current()]));
        let secret = storage.run(store::MakeStreamSecret(node.random().unwrap())).await.unwrap();
        node.stream_secret.set(secret).unwrap();

        let node = Arc::new(node);
        executor.set_node(&node);
        node
    }

    async fn run(&self, case: &Case, situation: Situation) {
        let storage = match situation {
            Situation::EmptyStore => new_store(self.path("new"), case.data),
            _ => self.storage.clone(),
        };
        let node = self.node(&storage, case.data).await;
        match situation {
            Situation::JumpedClock => node.expiry_clock.set(offset_of(ago(AGE))),
            Situation::WaitingRestore => awaited::set_stage(&node, awaited::Stage::Waiting),
            Situation::EmptyStore | Situation::NoDoubt => {}
        }

        // An unused server would wait for its restore, and so never reach an expiry.
        if case.data == Data::BackupChain && situation == Situation::EmptyStore {
            node.has_account(&ann()).await;
        }

        // A new chain needs no request, because the last one was written with another setting.
        if case.data == Data::BackupFile {
            storage.run(store::ChangeBackupHistory::Request).await.unwrap();
        }
        if is_backup(case.data) && situation != Situation::WaitingRestore {
            return back_up(&node, case).await;
        }

        // The event log has ten rounds a second.
        let duration = if case.data == Data::AuditEvent { Duration::from_secs(5) } else { ONE_ROUND };
        time::pause();
        timeout(duration, (case.start)(node)).await.unwrap_err();
        time::resume();
    }

    /// A site with the data of `case`, which is due for deletion.
    async fn with(case: &Case) -> Site {
        let folder = tempfile::tempdir().unwrap();
        let site = Site { storage: new_store(folder.path().join("store"), case.data), folder };
        let node = site.node(&site.storage, case.data).await;
        node.has_account(&ann()).await;

        let storage = &site.storage;
        match case.data {
            Data::ArchivedMessage | Data::PendingMessage | Data::IdempotencyKey => store_message(&node).await,
            Data::AuditEvent => record_event(storage).await,
            Data::BackupChain => {
                // An expiry follows each base, and must find nothing to delete yet.
                node.configure(|config| config.backup.keep = 7);

                // A changed setting begins a new chain.
                for has_files in [true, false] {
                    node.configure(|config| config.backup.files = has_files);
                    back_up(&node, case).await;
                }
            }
            Data::BackupFile => {
                storage.run(store::ChangeBackupHistory::Request).await.unwrap();
                back_up(&node, case).await;
            }
            Data::Guest => {
                let model = storage.ask(store::GetAccount { user: ann() }).await.unwrap().unwrap();
                let account = store::Account { created: ago(AGE), ..model };
                storage.run(store::CreateAccount { user: guest(), account }).await.unwrap();
            }
            Data::HalfDeletedAccount => {
                storage.run(store::BeginDeletion { user: ann(), now: ago(AGE) }).await.unwrap();
            }
            Data::Invitation => create_invitation(storage).await,
            Data::PubsubItem => publish_item(storage).await,
            Data::RemovedPlugin => remove_plugin(storage).await,
            Data::Report => file_report(storage).await,
            Data::RollbackCopy => {
                fs::create_dir(site.path(ROLLBACK_COPY)).unwrap();
                rollback_copies::set_expiry(&site.path(ROLLBACK_COPY), ago(AGE)).unwrap();
            }
            Data::RoomMessage => store_room_message(&node).await,
            Data::UploadedFile => site.upload_file().await,
        }

        if is_backup(case.data) {
            let backups = fs::read_dir(site.path("backups")).unwrap().map(|entry| entry.unwrap().path());
            let first = backups.filter(|path| !path.to_string_lossy().contains("files-")).min().unwrap();
            std::os::unix::fs::symlink(first, site.path("first backup")).unwrap();
        }
        site
    }

    async fn upload_file(&self) {
        fs::create_dir_all(self.path("uploads")).unwrap();
        fs::File::create(self.file()).unwrap().set_modified(SystemTime::now() - AGE - DAY).unwrap();

        let upload = upload::imported_file("a.txt", None, 0, ago(AGE + DAY), Some(ago(DAY)));
        let record = store::RecordUpload { owner: ann(), id: FILE, upload, limit_bytes: None, slot: None };
        assert!(self.storage.run(record).await.unwrap());
    }

    async fn has(&self, data: Data) -> bool {
        let storage = &self.storage;
        match data {
            Data::ArchivedMessage => {
                let query = store::ArchiveQuery { limit: 1, ..store::ArchiveQuery::default() };
                let page = storage.ask(store::ReadArchive { user: ann(), query }).await.unwrap().unwrap();
                !page.messages.is_empty()
            }
            Data::AuditEvent => storage.ask(store::GetEventLog).await.unwrap().audit.bytes > 0,
            Data::BackupChain | Data::BackupFile => self.path("first backup").exists(),
            Data::Guest => storage.ask(store::GetAccount { user: guest() }).await.unwrap().is_some(),
            Data::HalfDeletedAccount => !storage.ask(store::ListDeletions).await.unwrap().is_empty(),
            Data::IdempotencyKey => {
                storage.ask(store::GetSend { name: message_id() }).await.unwrap().is_some()
            }
            Data::Invitation => storage.ask(store::GetInvitation { hash: [1; 32] }).await.unwrap().is_some(),
            Data::PendingMessage => {
                storage.ask(store::GetInboxSummary { user: ann() }).await.unwrap().messages > 0
            }
            Data::PubsubItem => {
                let query = store::GetPubsubNode { owner: ann(), node: "news".to_owned() };
                storage.ask(query).await.unwrap().unwrap().items > 0
            }
            Data::RemovedPlugin => !storage.ask(store::ListRemovedPlugins).await.unwrap().is_empty(),
            Data::Report => !storage.ask(store::ReadReports { after: 0 }).await.unwrap().rows.is_empty(),
            Data::RollbackCopy => self.path(ROLLBACK_COPY).exists(),
            Data::RoomMessage => {
                !storage.ask(store::GetRoomHead { room: room() }).await.unwrap().unwrap().messages.is_empty()
            }
            Data::UploadedFile => self.file().exists(),
        }
    }
}

async fn file_report(storage: &Storage) {
    let report = store::AbuseReport {
        at: ago(AGE),
        domain: ann().domain().to_string(),
        reporter: store::Reporter::Rule { name: "spam".to_owned(), to: ann().into() },
        about: guest().into(),
        reason: "rule".to_owned(),
        text: "buy now".to_owned(),
        stanzas: Vec::new(),
    };
    storage.run(store::FileReport { report, limit: 1 }).await.unwrap();
}

fn is_backup(data: Data) -> bool {
    matches!(data, Data::BackupChain | Data::BackupFile)
}

/// A store in memory has no backups.
fn new_store(folder: PathBuf, data: Data) -> Storage {
    if !is_backup(data) {
        return Storage::memory();
    }
    fs::create_dir_all(&folder).unwrap();
    let options =
        EmbeddedOptions { cache_bytes: 1 << 20, readers: 1, reserve_bytes: 0, ..EmbeddedOptions::default() };
    Storage::open_embedded(&folder, options).unwrap()
}

/// Runs the job until it has completed a backup. Older files are deleted before that is recorded, and chains before a base begins.
async fn back_up(node: &Node, case: &Case) {
    let completed = async || {
        let history = node.storage.ask(store::GetBackupHistory).await.unwrap();
        history.scheduled().filter(|run| run.ended.is_some() && run.error.is_none()).count()
    };
    let before = completed().await;
    let waiting = async {
        while completed().await == before {
            sleep(Duration::from_millis(10)).await;
        }
    };

    tokio::select! {
        () = (case.start)(Arc::clone(node)) => unreachable!("jobs never return"),
        result = timeout(TEST_TIMEOUT, waiting) => result.expect("a backup is completed"),
    }
}

async fn store_message(node: &Node) {
    let offline = &node.config().offline.clone();
    let inbox = store::InboxDelivery {
        sessions: Vec::new(),
        expires: offline.expires(ago(AGE)),
        quota: offline.quota(),
        each_device: false,
    };
    let owner = store::MessageOwner {
        owner: ann(),
        peer: jid("ben@localhost").into(),
        outgoing: false,
        archive: Some(store::ArchiveDefault::Always),
        inbox: Some(inbox),
    };
    let id = message_id();
    let message = store::StoreMessage {
        name: None,
        id,
        stamp: ago(AGE),
        xml: "<message/>".into(),
        owners: vec![owner],
    };
    let key = store::SendKey { name: id, content: id };
    node.storage.store_message_once(key, message, store::InboxShares::UNLIMITED).await.unwrap();
}

async fn record_event(storage: &Storage) {
    let switch =
        store::SwitchEvents { enable: store::EventKinds::ALL, disable: store::EventKinds::default() };
    storage.run(switch).await.unwrap();
    let action = store::AuditedAction {
        operation: "put_user".to_owned(),
        role: "operator".to_owned(),
        caller: "root".to_owned(),
        node: "test".to_owned(),
        targets: Vec::new(),
    };
    storage.run(store::RecordAction { action, time: ago(AGE), cause: None }).await.unwrap();

    let keys = storage.ask(store::FindNewEvents).await.unwrap().keys;
    storage.run(store::NumberEvents { keys, now: ago(AGE), random: 1, origin: 0 }).await.unwrap();
}

async fn create_invitation(storage: &Storage) {
    let invitation = store::Invitation {
        hash: [1; 32],
        purpose: store::InvitationPurpose::Account,
        domain: jid("localhost"),
        creator: None,
        contact: None,
        user: None,
        groups: Vec::new(),
        created: ago(AGE),
        expires: ago(AGE - DAY),
        used_by: None,
    };
    storage
        .run(store::CreateInvitation { invitation: Box::new(invitation), limit: None })
        .await
        .unwrap()
        .unwrap();
}

async fn publish_item(storage: &Storage) {
    let node = store::PutPubsubNode {
        owner: ann(),
        node: "news".to_owned(),
        seen: None,
        config: NodeConfig::of_account(),
        affiliations: Vec::new(),
        creator: None,
        limit: u32::MAX,
        most_items: u32::MAX,
    };
    let options = NodeOptions { item_expire_s: Some(DAY.as_secs()), ..NodeOptions::default() };
    assert!(storage.run(store::ConfigureNode { node, options }).await.unwrap());

    let item = store::PubsubItem {
        id: "old".to_owned(),
        publisher: ann().into(),
        stamp: ago(AGE),
        payload: Bytes::new(),
        document_bytes: 0,
        number: 0,
    };
    let publish = store::PublishItem {
        owner: ann(),
        node: "news".to_owned(),
        seen: 1,
        item,
        upload: None,
        limit: u64::MAX,
        most_items: u32::MAX,
    };
    storage.change_items(store::PubsubChange::Publish(publish)).await.unwrap();
}

async fn remove_plugin(storage: &Storage) {
    let version = store::PluginVersion {
        source: String::new(),
        description: String::new(),
        settings: std::collections::BTreeMap::new(),
        secret_names: Vec::new(),
        domains: Vec::new(),
        installed: ago(AGE),
    };
    let name = "greeter".to_owned();
    let head = store::PluginHead {
        id: 7,
        name: name.clone(),
        revision: 1,
        is_enabled: true,
        version: 1,
        previous: None,
    };
    let added = Some(Box::new((version, store::PluginSecrets::default())));
    assert!(storage.run(store::SwapPlugin { expected: None, head, added, key: None }).await.unwrap());

    assert!(storage.run(store::RemovePlugin { name }).await.unwrap());
}

async fn store_room_message(node: &Node) {
    let create = operator::Change::Create { owner: ann(), options: Vec::new() };
    Box::pin(operator::change(node, &room(), &create, "a test")).await.unwrap();

    let mut head = node.storage.ask(store::GetRoomHead { room: room() }).await.unwrap().unwrap();
    let based_on = Some(head.revision);
    let archived = store::ArchivedMessage {
        id: store::RoomMessage::id_for(head.messages.end, b"test"),
        stamp: ago(AGE),
        xml: "<message xmlns='jabber:client' type='groupchat'><body>old</body></message>".into(),
        retracted: false,
    };
    head.revision += 1;
    head.messages.end += 1;
    head.oldest_message = Some(archived.stamp);

    let message =
        store::RoomMessage { archived, author: Some(ann()), nick: "ann".to_owned(), is_history: true };
    let changes = vec![store::RoomChange::Message(message)];
    assert!(
        node.storage
            .run(store::CommitRoom { room: room(), based_on, head: Some(head), changes })
            .await
            .unwrap()
    );
}
