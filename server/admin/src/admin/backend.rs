//! Answers the requests of the admin socket on a running node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;

use althing_cluster::routes::Route;
use althing_engine::auth::devices;
use althing_engine::auth::sources::explain_login;
use althing_engine::core::context::NodeContext;
use althing_modules::upload::{FileRestore, copy_restored, read_for_backup, test_slot};
use althing_proto::jid::{BareJid, FullJid};
use althing_storage::RestoreRows;

use super::members::{self, Members};
use super::protocol::{
    Answer, CheckedSlot, Request, RouteReport, SESSIONS, SESSIONS_IN_PAGE, SessionReport, UNKNOWN_REQUEST,
    UploadCheck,
};
use super::status::StatusSource;
use super::{restore, rooms, sessions, statistics, users};
use crate::Reloader;
use crate::backup::file::PIECE_BYTES;
use crate::backup::source::BackupSources;
use crate::operations::sessions::{Announce, EndSessions, ListSessions};
use crate::operations::users::{PurgePendingMessages, PutUser};
use crate::operations::values::{Limit, Password};
use crate::operations::{self, Caller, Operations, audit};
use crate::telemetry::LogFilter;

/// The size of a test file in bytes.
const CHECKED_BYTES: u64 = 1_024;

/// How long the answer waits for the deletion of an account. It is less than the timeout of the admin socket.
const DELETION_TIMEOUT: Duration = Duration::from_secs(28);

/// Answers the requests of the admin socket.
#[async_trait]
pub trait AdminBackend: Send + Sync {
    /// Answers one request. A failure is an answer too.
    async fn answer(&self, request: Request) -> Answer;

    /// Called when the connection that began the backup `id` has ended.
    fn abandon_backup(&self, id: u64);
}

/// Parses the address of an account. Its domain must be one of `domains`.
///
/// # Errors
/// The address is not valid. The error says why.
pub fn account_address(jid: &str, domains: &[String]) -> anyhow::Result<BareJid> {
    Ok(operations::parse_account(jid, domains)?)
}

/// The backend of a running node.
pub struct NodeAdmin {
    context: Arc<NodeContext>,
    pub(super) operations: Operations,
    reloader: Option<Arc<Reloader>>,
    backups: BackupSources,
    restored_file: FileRestore,
}

impl NodeAdmin {
    /// Creates a backend for `context`. `status` returns the status of the cluster, and `reloader` reads the configuration again.
    #[must_use]
    pub fn new(context: Arc<NodeContext>, status: StatusSource, reloader: Option<Arc<Reloader>>) -> Self {
        NodeAdmin {
            operations: Operations { node: Arc::clone(&context), status, members: Members::default() },
            context,
            reloader,
            backups: BackupSources::default(),
            restored_file: FileRestore::default(),
        }
    }

    /// Lets the backend change the members of the cluster, and drain the node.
    #[must_use]
    pub fn with_members(self, members: Members) -> Self {
        NodeAdmin { operations: Operations { members, ..self.operations }, ..self }
    }

    pub(super) async fn perform(&self, request: Request) -> anyhow::Result<Answer> {
        Ok(match request {
            Request::ClusterStatus => Answer::ClusterStatus(Box::new((self.operations.status)())),
            Request::RemoveMember { id } => members::remove(&self.operations, id).await?,
            Request::SetReplicas { replicas } => members::set_replicas(&self.operations, replicas).await?,
            Request::Drain => members::drain(&self.operations).await?,
            Request::ClusterRecover { confirmed } => {
                Box::pin(self.operations.members.recover(confirmed)).await?
            }
            Request::ClusterInit => {
                let single =
                    "this node runs as a single server: restart it with cluster.enabled = true first";
                self.operations.members.cluster.as_ref().context(single)?.init().await?;
                tracing::info!("cluster founded by an operator");
                Answer::Done { changed: true }
            }
            Request::DatabaseTakeOver { force } => {
                let what = "the database to forget the sessions of its former owner";
                match self.operations.members.database()?.take_over(&self.context, force).await? {
                    Some(changed) => Answer::Done { changed },
                    None => Answer::Progress { waiting_for: Some(what.to_owned()) },
                }
            }
            Request::DatabaseCheck => {
                Answer::Database(Box::new(self.operations.members.database()?.report().await?))
            }
            Request::Reload => {
                let reloader =
                    self.reloader.as_ref().context("nobody knows where the configuration came from")?;
                Answer::Reloaded(reloader.reload()?)
            }
            Request::Route { jid } => Answer::Route(self.route(&jid)?),
            Request::UserAdd { jid, password } => users::add(&self.operations, jid, password).await?,
            Request::UserSetPassword { jid, password } => {
                let put = PutUser { user: jid, password: Some(Password(password)), ..PutUser::default() };
                users::change(&self.operations, put).await?
            }
            Request::UserDelete { jid } => {
                let deleted = timeout(DELETION_TIMEOUT, users::delete(&self.operations, jid.clone())).await;
                deleted.ok().with_context(|| {
                    format!("the deletion of {jid} takes longer and goes on; `althing user show {jid}` shows what is left")
                })??
            }
            Request::UserSetDisabled { jid, disabled } => {
                let put = PutUser { user: jid, disabled: Some(disabled), ..PutUser::default() };
                users::change(&self.operations, put).await?
            }
            Request::PurgeSender { sender, domain, after } => {
                let (sender, after) = (sender.to_string(), after.map(|after| after.to_string()));
                users::purge(&self.operations, PurgePendingMessages { domain, sender, after }).await?
            }
            Request::BackupBegin { id } => {
                let head = self.backups.begin(&self.context, id).await?;
                tracing::info!("backup begun by an operator");
                Answer::BackupBegun { head }
            }
            Request::BackupRows { id } => {
                let rows = self.backups.next(&self.context, id).await?;
                Answer::BackupRows { rows: rows.unwrap_or_default() }
            }
            Request::BackupFile { file, from } => {
                let range = from..file.size.min(from.saturating_add(PIECE_BYTES));
                match read_for_backup(&self.context, file.id, range).await? {
                    Ok(bytes) => Answer::BackupFile { bytes },
                    Err(absence) => Answer::BackupFileAbsent { absence },
                }
            }
            Request::BackupFinish => {
                crate::backup::last::record(&self.context).await?;
                Answer::Done { changed: true }
            }
            Request::RestoreBegin { id, head } => restore::begin(&self.context, id, &head).await?,
            Request::RestoreFile { file, from, bytes } => {
                self.restored_file.write(&self.context, file, from, &bytes).await?;
                Answer::Done { changed: true }
            }
            Request::RestoreCopies { file } => {
                Answer::Done { changed: copy_restored(&self.context, file).await? }
            }
            Request::RestoreRows { id, rows } => {
                restore::step(&self.context, RestoreRows { id, rows }).await?
            }
            Request::RestoreFinish { id } => {
                self.restored_file.abandon();
                restore::finish(&self.context, id).await?
            }
            Request::UserList { after, disabled } => users::list(&self.operations, after, disabled).await?,
            Request::SessionList { user, domain, after } => {
                let list = ListSessions { domain, user, after, limit: Limit(SESSIONS_IN_PAGE) };
                sessions::list(&self.operations, list).await?
            }
            Request::SessionKick { jid, reason } => {
                sessions::reach(&self.operations, EndSessions::at(&jid, reason)).await?
            }
            Request::RoomList { after } => rooms::list(&self.operations, after).await?,
            Request::RoomShow { room } => rooms::show(&self.operations, room).await?,
            Request::RoomChange { room, change } => rooms::change(&self.operations, room, change).await?,
            Request::UserUsage { jid } => users::usage(&self.operations, jid).await?,
            Request::Announce { text, user, domain } => {
                sessions::reach(&self.operations, Announce { text, domain, user }).await?
            }
            Request::Invitations { invitations } => {
                let answer = Box::pin(super::invitations::perform(&self.operations, invitations)).await?;
                Answer::Invitations { invitations: Box::new(answer) }
            }
            Request::UserDetails { jids } => {
                let users = jids.iter().map(|jid| self.account(jid)).collect::<anyhow::Result<Vec<_>>>()?;
                let sessions = |user: &BareJid| self.context.routes.locate_account(user).len();
                Answer::UserDetails {
                    users: super::users::describe(&self.context.storage, users, sessions).await?,
                }
            }
            Request::UserDevices { jid } => Answer::UserDevices {
                list: Box::pin(devices::list(&self.context, &self.account(&jid)?)).await?,
            },
            Request::RevokeDevices { jid, device } => users::revoke(&self.operations, jid, device).await?,
            Request::Group { action } => {
                Answer::Group { result: Box::pin(super::groups::answer(&self.operations, action)).await? }
            }
            Request::Ban { action } => {
                Answer::Ban { result: Box::pin(super::bans::answer(&self.operations, action)).await? }
            }
            Request::Statistics => statistics::of_nodes(&self.operations).await?,
            Request::TopAccounts => statistics::top_accounts(&self.operations).await?,
            Request::Certificates => Answer::Certificates(super::certificates::report(&self.context).await),
            Request::RenewCertificates { name } => {
                Answer::Certificates(super::certificates::renew(&self.context, name.as_deref()).await?)
            }
            Request::Servers { domain } => {
                Answer::Servers(Box::pin(super::servers::report(&self.operations, domain)).await?)
            }
            Request::DomainCheck { domain, from, part } => {
                let check = super::domain_check::run(&self.context, &domain, from.as_deref(), part);
                Answer::DomainCheck { steps: Box::pin(check).await? }
            }
            Request::CheckLogin { jid, password } => {
                let user = self.account(&jid)?;
                Answer::LoginCheck { steps: Box::pin(explain_login(&self.context, &user, password)).await? }
            }
            Request::Setup => Answer::Setup(Box::new(super::setup::describe(&self.context))),
            Request::UploadCheck => {
                let domains = self.context.config().xmpp.domains.clone();
                let checks = domains.into_iter().map(|domain| self.upload_check(domain));
                Answer::UploadChecks { domains: join_all(checks).await }
            }
            Request::ImportSettings => {
                Answer::ImportSettings(Box::new(super::moving::ImportSettings::of(&self.context.config())))
            }
            Request::Import { command } => Box::pin(super::moving::import(&self.context, &command)).await?,
            Request::StoreQuery { query } => super::moving::read(&self.context, &query).await?,
            Request::Operation { name, input } => {
                let entry = operations::entries().find(|entry| entry.spec.name == name);
                let entry = entry.with_context(|| format!("{UNKNOWN_REQUEST}: {name}"))?;
                let performed = (entry.perform)(&self.operations, &Caller::operator(), input.0).await?;
                Answer::Operation { output: serde_json::from_slice(&performed.json)? }
            }
            Request::LogFilter { filter } => {
                let log = self.reloader.as_ref().context("the log is not this node's own")?.log();
                if let Some(filter) = filter {
                    log.set(LogFilter::parse(&filter)?);
                    tracing::info!(filter, "log filter changed by an operator");
                }
                Answer::LogFilter { filter: log.text() }
            }
        })
    }

    /// Slots for test files of a domain.
    async fn upload_check(&self, domain: String) -> UploadCheck {
        let slot = async |size| {
            let slot = test_slot(&self.context, &domain, size).await?;
            Ok(CheckedSlot { size, put: slot.put, authorization: slot.authorization, get: slot.get })
        };
        let small: Result<_, String> = slot(CHECKED_BYTES).await;
        let large: Result<_, String> = match &small {
            // The file would go to a bucket, and count towards the limit of the user.
            Ok(small) if small.authorization.is_some() => {
                slot(self.context.config().upload.max_file_bytes).await
            }
            _ => Err(String::new()),
        };
        let problem = small.as_ref().err().cloned();
        UploadCheck { domain: domain.clone(), small: small.ok(), large: large.ok(), problem }
    }

    fn account(&self, jid: &str) -> anyhow::Result<BareJid> {
        account_address(jid, &self.context.config().xmpp.domains)
    }

    fn route(&self, jid: &str) -> anyhow::Result<RouteReport> {
        let parsed =
            althing_proto::jid::parse(jid).with_context(|| format!("\"{jid}\" is not an address"))?;
        let (routes, status) = (&self.context.routes, (self.operations.status)());
        let mut found: Vec<SessionReport> = Vec::new();
        let mut total = 0;
        let mut see = |jid: &FullJid, route: &Route| {
            total += 1;
            if found.len() < SESSIONS {
                found.push(session_report(jid, route));
            }
        };
        match parsed.try_as_full() {
            Ok(full) => {
                if let Some(route) = routes.locate(&full.to_owned()) {
                    see(&full.to_owned(), &route);
                }
            }
            Err(bare) => routes.visit_account(&bare.to_owned(), &mut see),
        }
        let left_off = total - found.len();
        for session in &mut found {
            session.node = status.name_of(&session.node_id).map(str::to_owned);
        }
        Ok(RouteReport {
            jid: parsed.to_string(),
            seen_by: status.node.name,
            // Read after the sessions: if two answers in a row have the same index, the second one shows all sessions up to this
            // index.
            applied: routes.shown(),
            sessions: found,
            left_off,
        })
    }
}

/// The entry of the audit log for a request that is no operation, and changes or copies data.
fn audited_action(request: &Request) -> Option<audit::Action> {
    let operation = match request {
        Request::DatabaseTakeOver { .. } => "take_over_database",
        Request::Reload => "reload",
        Request::BackupBegin { .. } => "backup",
        Request::RestoreFinish { .. } => "restore",
        Request::Import { .. } => "import",
        Request::RenewCertificates { .. } => "renew_certificates",
        Request::LogFilter { filter: Some(_) } => "set_log_filter",
        _ => return None,
    };
    // An import has many requests.
    let is_pending = matches!(request, Request::Import { .. });
    Some(audit::Action { operation, targets: Vec::new(), is_pending, is_forced: false })
}

fn session_report(jid: &FullJid, route: &Route) -> SessionReport {
    SessionReport {
        jid: jid.to_string(),
        node_id: route.node.to_string(),
        node: None,
        incarnation: route.incarnation.0,
        bind: route.index.0,
        log_index: route.index.log_index(),
        priority: route.priority,
        resumable_until: route.resumable_until,
    }
}

impl AdminBackend for NodeAdmin {
    althing_engine::async_method!(
        fn answer<'a>(&'a self, request: Request) -> Answer {
            self.answer_request(request)
        }
    );

    fn abandon_backup(&self, id: u64) {
        self.backups.end(&self.context, id);
    }
}

impl NodeAdmin {
    fn answer_request(&self, request: Request) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let action = audited_action(&request);
            let answer = self.perform(request).await;
            if let Some(action) = action.filter(|_| answer.is_ok()) {
                audit::record(&self.context, &Caller::operator(), action).await;
            }
            answer.unwrap_or_else(|error| Answer::Failed { reason: format!("{error:#}") })
        })
    }
}

#[cfg(test)]
mod tests {
    use althing_engine::auth::check_password;
    use althing_proto::sasl::{Credentials, Secret};
    use althing_proto::stream::{AccountRestriction, PasswordVerdict};
    use althing_storage::{CreateAccount, GetAccount};

    use super::*;
    use crate::admin::protocol::USERS;
    use crate::admin::status;

    fn admin() -> (Arc<NodeContext>, NodeAdmin) {
        let context = Arc::new(crate::testing::context());
        context.configure(|config| config.auth.scram_iterations = 4096);
        let admin = NodeAdmin::new(Arc::clone(&context), status::single(&context), None);
        (context, admin)
    }

    fn add(jid: &str) -> Request {
        Request::UserAdd { jid: jid.into(), password: Secret::new("secret") }
    }

    async fn listed(admin: &NodeAdmin, after: Option<&str>) -> (Vec<String>, bool) {
        match admin.answer(Request::UserList { after: after.map(str::to_owned), disabled: false }).await {
            Answer::Users { users, more } => (users, more),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn accounts_are_made_changed_and_deleted() {
        let (context, admin) = admin();
        assert_eq!(admin.answer(add("Alice@localhost")).await, Answer::Done { changed: true });
        assert_eq!(admin.answer(add("alice@localhost")).await, Answer::Done { changed: false });
        let set = |jid: &str| Request::UserSetPassword { jid: jid.into(), password: Secret::new("new") };
        assert_eq!(admin.answer(set("bob@localhost")).await, Answer::Done { changed: false });
        assert_eq!(admin.answer(set("alice@localhost")).await, Answer::Done { changed: true });
        let alice = admin.account("alice@localhost").unwrap();
        let account = context.storage.ask(GetAccount { user: alice.clone() }).await.unwrap().unwrap();
        assert!(account.credentials.verify_password("new"));
        assert_eq!(listed(&admin, None).await, (vec!["alice@localhost".to_owned()], false));
        let delete = || Request::UserDelete { jid: "alice@localhost".into() };
        assert_eq!(admin.answer(delete()).await, Answer::Done { changed: true });
        assert_eq!(admin.answer(delete()).await, Answer::Done { changed: false });
    }

    #[actix_rt::test]
    async fn an_account_is_disabled_and_enabled() {
        let (context, admin) = admin();
        let set = |jid: &str, disabled| Request::UserSetDisabled { jid: jid.into(), disabled };
        assert_eq!(admin.answer(set("alice@localhost", true)).await, Answer::Done { changed: false });
        for jid in ["alice@localhost", "bob@localhost"] {
            admin.answer(add(jid)).await;
        }
        assert_eq!(admin.answer(set("alice@localhost", true)).await, Answer::Done { changed: true });
        let disabled = Request::UserList { after: None, disabled: true };
        let expected = Answer::Users { users: vec!["alice@localhost".to_owned()], more: false };
        assert_eq!(admin.answer(disabled).await, expected);
        assert_eq!(listed(&admin, None).await.0.len(), 2);
        let alice = admin.account("alice@localhost").unwrap();
        let right = check_password(&context, &alice, Secret::new("secret")).await.verdict;
        assert_eq!(right, PasswordVerdict::Barred(AccountRestriction::Disabled));
        let wrong = check_password(&context, &alice, Secret::new("x")).await.verdict;
        assert_eq!(wrong, PasswordVerdict::Wrong);
        assert_eq!(admin.answer(set("alice@localhost", false)).await, Answer::Done { changed: true });
        let right = check_password(&context, &alice, Secret::new("secret")).await.verdict;
        assert_eq!(right, PasswordVerdict::Right);
    }

    #[tokio::test]
    async fn what_cannot_be_done_is_answered_in_words() {
        let (_, admin) = admin();
        for (jid, why) in [
            ("alice@elsewhere", "is not a domain of this server"),
            ("localhost", "names no user"),
            ("alice@localhost/phone", "has a resource"),
            ("@", "is not an address"),
        ] {
            match admin.answer(add(jid)).await {
                Answer::Failed { reason } => assert!(reason.contains(why), "{reason}"),
                other => panic!("{other:?}"),
            }
        }
        let empty = Request::UserAdd { jid: "a@localhost".into(), password: Secret::new("") };
        assert!(matches!(admin.answer(empty).await, Answer::Failed { .. }));
    }

    #[tokio::test]
    async fn pages_follow_one_another() {
        let (context, admin) = admin();
        let credentials = Credentials::derive("x", 4096, [1; 16]).unwrap();
        let names: Vec<String> = (0..USERS + 1).map(|i| format!("user-{i:04}@localhost")).collect();
        for name in &names {
            let account =
                althing_storage::Account { credentials: credentials.clone(), created: context.now() };
            context.storage.run(CreateAccount { user: admin.account(name).unwrap(), account }).await.unwrap();
        }
        let (first, more) = listed(&admin, None).await;
        assert_eq!((first.as_slice(), more), (&names[..USERS], true));
        let (second, more) = listed(&admin, first.last().map(String::as_str)).await;
        assert_eq!((second.as_slice(), more), (&names[USERS..], false));
    }

    #[tokio::test]
    async fn routes_are_shown_with_node_and_epoch() {
        let (context, admin) = admin();
        let phone = FullJid::new("alice@localhost/phone").unwrap();
        let bound = context.routes.bind(&phone).await.unwrap();
        context.routes.bind(&FullJid::new("alice@localhost/desk").unwrap()).await.unwrap();
        context.routes.set_priority(&phone, bound.index, Some(5)).await.unwrap();
        let report = admin.route("alice@localhost").unwrap();
        assert_eq!(report.sessions.len(), 2);
        assert_eq!((report.left_off, report.seen_by.as_str()), (0, "node-0"));
        let first = &report.sessions[0];
        assert_eq!((first.jid.as_str(), first.priority), ("alice@localhost/phone", Some(5)));
        assert_eq!((first.bind, first.log_index), (bound.index.0, bound.index.log_index()));
        assert_eq!(first.node.as_deref(), Some("node-0"));
        assert_eq!(admin.route("alice@localhost/desk").unwrap().sessions.len(), 1);
        assert!(admin.route("bob@localhost").unwrap().sessions.is_empty());
    }
}
