//! Answers the requests of the admin socket on a running node.

use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use althing_check::setup::{CheckedSlot, UploadCheck};
use althing_cluster::routes::Route;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, FullJid};
use althing_services::backup::source::BackupSources;
use althing_upload::{FileRestore, test_slot};

use super::gate::Gate;
use super::members::Members;
use super::protocol::{Answer, Request, RouteReport, SESSIONS, SessionReport};
use super::status::StatusSource;
use super::{adapters, operator};
use crate::operations::{self, OPERATOR_NAME, Operations};
use crate::reload::Reloader;

/// The size of a test file in bytes.
const CHECKED_BYTES: u64 = 1_024;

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
    pub(super) context: Arc<NodeContext>,
    pub(super) operations: Operations,
    pub(super) reloader: Option<Arc<Reloader>>,
    pub(super) backups: BackupSources,
    pub(super) restored_file: FileRestore,
}

impl NodeAdmin {
    /// Creates a backend for `context`. `status` returns the status of the cluster, and `reloader` reads the configuration again.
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

    pub(crate) fn perform(&self, request: Request) -> BoxFuture<'_, anyhow::Result<Answer>> {
        Box::pin(async move {
            let mut gate = Gate::new(self);
            let answer = Box::pin(adapters::answer(&mut gate, request)).await;
            gate.finish(answer.as_ref().err()).await;
            answer
        })
    }

    /// Handles a request from the user of this process, for a single server that is not running.
    ///
    /// # Errors
    /// The request has failed.
    pub async fn answer_offline(&self, request: Request) -> anyhow::Result<Answer> {
        static NAME: tokio::sync::OnceCell<String> = tokio::sync::OnceCell::const_new();
        OPERATOR_NAME.scope(NAME.get_or_init(operator::own_name).await.clone(), self.perform(request)).await
    }

    /// Slots for test files of a domain.
    pub(super) async fn upload_check(&self, domain: String) -> UploadCheck {
        let slot = async |size| {
            let slot = test_slot(&self.context, &domain, size).await?;
            Ok(CheckedSlot { size, put: slot.put, authorization: slot.authorization, get: slot.get })
        };
        let small: Result<_, String> = slot(CHECKED_BYTES).await;
        let large: Result<_, String> = match &small {
            // The file would go to a bucket, and count towards the limit of the user.
            Ok(small) if small.authorization.is_some() => {
                let size = self.context.config().settings_of(&domain).upload_max_file_bytes;
                slot(size).await
            }
            _ => Err(String::new()),
        };
        let problem = small.as_ref().err().cloned();
        UploadCheck { domain: domain.clone(), small: small.ok(), large: large.ok(), problem }
    }

    pub(super) fn account(&self, jid: &str) -> anyhow::Result<BareJid> {
        account_address(jid, &self.context.config().xmpp.domains)
    }

    pub(super) fn route(&self, jid: &str) -> anyhow::Result<RouteReport> {
        let parsed =
            althing_proto::jid::parse(jid).with_context(|| format!("\"{jid}\" is not an address"))?;
        let routes = &self.context.routes;
        let status = (self.operations.status)();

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
            let failed = |error: anyhow::Error| Answer::Failed { reason: format!("{error:#}") };
            self.perform(request).map(move |answer| answer.unwrap_or_else(failed)).boxed()
        }
    );

    fn abandon_backup(&self, id: u64) {
        self.backups.end(&self.context, id);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use althing_engine::auth::check_password;
    use althing_proto::sasl::{Credentials, Secret};
    use althing_proto::stream::{AccountRestriction, PasswordVerdict};
    use althing_storage::{CreateAccount, GetAccount};

    use super::*;
    use crate::control::status;
    use crate::control::users::{creation, deletion, if_account_exists};
    use crate::operations::users::{ListUsers, PutUser};
    use crate::operations::values::Limit;

    fn admin() -> (Arc<NodeContext>, NodeAdmin) {
        let context = Arc::new(crate::testing::context());
        context.configure(|config| config.auth.scram_iterations = 4096);
        let admin = NodeAdmin::new(Arc::clone(&context), status::single(&context), None);
        (context, admin)
    }

    fn add(jid: &str) -> Request {
        creation(jid, &Secret::new("secret"))
    }

    async fn output(admin: &NodeAdmin, request: Request) -> Value {
        match admin.answer(request).await {
            Answer::Operation { output } => output,
            other => panic!("{other:?}"),
        }
    }

    /// Sets one field of an account. Returns whether the account exists.
    async fn change(admin: &NodeAdmin, jid: &str, field: &str, value: Value) -> bool {
        let request = Request::operation::<PutUser>(json!({"user": jid, field: value, "only": "change"}));
        if_account_exists(admin.perform(request).await).unwrap().is_some()
    }

    /// The addresses on one page, and whether more follow.
    async fn listed(admin: &NodeAdmin, input: Value) -> (Vec<String>, bool) {
        let page = output(admin, Request::operation::<ListUsers>(input)).await;
        let users =
            page["items"].as_array().unwrap().iter().map(|item| item["user"].as_str().unwrap().to_owned());
        (users.collect(), !page["next"].is_null())
    }

    #[tokio::test]
    async fn accounts_are_made_changed_and_deleted() {
        let (context, admin) = admin();
        assert_eq!(output(&admin, add("Alice@localhost")).await["created"], true);
        assert_eq!(output(&admin, add("alice@localhost")).await["created"], false);

        assert!(!change(&admin, "bob@localhost", "password", "new".into()).await);
        assert!(change(&admin, "alice@localhost", "password", "new".into()).await);
        let alice = admin.account("alice@localhost").unwrap();
        let account = context.storage.ask(GetAccount { user: alice.clone() }).await.unwrap().unwrap();
        assert!(account.credentials.verify_password("new"));
        assert_eq!(listed(&admin, json!({})).await, (vec!["alice@localhost".to_owned()], false));

        assert_eq!(output(&admin, deletion("alice@localhost")).await["changed"], true);
        assert_eq!(output(&admin, deletion("alice@localhost")).await["changed"], false);
    }

    #[actix_rt::test]
    async fn an_account_is_disabled_and_enabled() {
        let (context, admin) = admin();
        assert!(!change(&admin, "alice@localhost", "disabled", true.into()).await);
        for jid in ["alice@localhost", "bob@localhost"] {
            admin.answer(add(jid)).await;
        }

        assert!(change(&admin, "alice@localhost", "disabled", true.into()).await);
        let disabled = listed(&admin, json!({"disabled": true})).await;
        assert_eq!(disabled, (vec!["alice@localhost".to_owned()], false));
        assert_eq!(listed(&admin, json!({})).await.0.len(), 2);
        let alice = admin.account("alice@localhost").unwrap();
        let right = check_password(&context, &alice, Secret::new("secret")).await.verdict;
        assert_eq!(right, PasswordVerdict::Barred(AccountRestriction::Disabled));
        let wrong = check_password(&context, &alice, Secret::new("x")).await.verdict;
        assert_eq!(wrong, PasswordVerdict::Wrong);

        assert!(change(&admin, "alice@localhost", "disabled", false.into()).await);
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
        let empty = creation("a@localhost", &Secret::new(""));
        assert!(matches!(admin.answer(empty).await, Answer::Failed { .. }));
    }

    #[tokio::test]
    async fn pages_follow_one_another() {
        let (context, admin) = admin();
        let credentials = Credentials::derive("x", 4096, [1; 16]).unwrap();
        let size = Limit::default().0;
        let names: Vec<String> = (0..=size).map(|i| format!("user-{i:04}@localhost")).collect();
        for name in &names {
            let account =
                althing_storage::Account { credentials: credentials.clone(), created: context.now() };
            context.storage.run(CreateAccount { user: admin.account(name).unwrap(), account }).await.unwrap();
        }
        let (first, more) = listed(&admin, json!({})).await;
        assert_eq!((first.as_slice(), more), (&names[..size], true));
        let (second, more) = listed(&admin, json!({"after": first.last()})).await;
        assert_eq!((second.as_slice(), more), (&names[size..], false));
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
