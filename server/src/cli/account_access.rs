//! Access to the accounts, through the running node or in the store of a single server that is not running.

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};

use althing_admin::control::client::RequestFailed;
use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::remote::RemoteServer;
use althing_admin::control::users::{UserDetails, creation, if_account_exists};
use althing_admin::control::{AdminClient, account_address};
use althing_admin::operations::users::{
    ClearedHolds, DeleteUser, GetUsage, PurgePendingMessages, PurgedMessages, PutUser, StoredData, UserChange,
};
use althing_base::config::Config;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;

use super::accounts::Accounts;
use super::connection::Connection;
use super::console::Format;
use super::{ConfigFile, ServerOption};

/// The options that say where the accounts are.
#[derive(Debug, Args)]
pub(super) struct AccountOptions {
    #[command(flatten)]
    config: ConfigFile,
    #[command(flatten)]
    server: ServerOption,
}

impl AccountOptions {
    pub(super) fn config_file(&self) -> &std::path::Path {
        &self.config.path
    }
}

/// Arguments that name an account, and the form of the output.
#[derive(Debug, Args)]
pub(super) struct AccountQuery {
    #[command(flatten)]
    pub(super) config: AccountOptions,
    /// Address of the account: user@domain
    pub(super) jid: String,
    #[command(flatten)]
    pub(super) format: Format,
}

/// How the accounts are accessed.
pub(super) enum AccountSource {
    /// Through the running node.
    Node(AdminClient),
    /// In the store, because the node is not running.
    Store(Box<Accounts>),
}

/// Open access to the accounts.
pub(super) struct AccountAccess {
    pub(super) source: AccountSource,
    domains: Vec<String>,
}

impl AccountAccess {
    /// Opens the access that `options` name. With `--server`, no store is ever opened.
    ///
    /// # Errors
    /// See [`AccountAccess::by`]. It also fails if the configuration is invalid.
    pub(super) async fn open(options: &AccountOptions) -> anyhow::Result<Self> {
        let file = &options.config.path;
        let Some(name) = options.server.name() else { return Self::by(&Config::load(file)?).await };
        let config = Config::load_for_command(file)?;
        let node = RemoteServer::new(name, &config)?.connect().await?;
        Ok(Self::through(AccountSource::Node(node.client), &config).await)
    }

    /// Whether a running node responds.
    pub(super) fn is_running(&self) -> bool {
        matches!(self.source, AccountSource::Node(_))
    }

    /// The server knows the domains that were added at run time. If it does not respond, those of the configuration apply.
    async fn through(mut source: AccountSource, config: &Config) -> Self {
        let domains = match &mut source {
            AccountSource::Store(accounts) => accounts.config.xmpp.domains.clone(),
            AccountSource::Node(node) => match node.ask(&Request::ImportSettings).await {
                Ok(Answer::ImportSettings(settings)) => settings.domains,
                _ => config.xmpp.domains.clone(),
            },
        };
        AccountAccess { source, domains }
    }

    /// Connects to the node, if it is running. Otherwise this opens its store, but only that of a single server: in a cluster,
    /// changes to one copy would be lost, or the copies would differ.
    ///
    /// # Errors
    /// The node belongs to a cluster and is not running. See also [`Accounts::open`].
    pub(super) async fn by(config: &Config) -> anyhow::Result<Self> {
        let source = match AdminClient::connect(&config.node.data_dir).await? {
            Some(client) => AccountSource::Node(client),
            None if config.cluster.enabled => bail!(
                "{} is not running, and its accounts are stored in the cluster: start it, or use the \
                 configuration of a node that is running on this machine",
                config.node.name
            ),
            None => AccountSource::Store(Box::new(Accounts::open(config).await?)),
        };
        Ok(Self::through(source, config).await)
    }

    /// Uses an open connection, for a command that checks no addresses.
    pub(super) fn of_node(node: AdminClient) -> Self {
        AccountAccess { source: AccountSource::Node(node), domains: Vec::new() }
    }

    /// Parses the address of an account on a domain of this server.
    ///
    /// # Errors
    /// The address is not valid. The error says why.
    pub(super) fn check(&self, jid: &str) -> anyhow::Result<BareJid> {
        account_address(jid, &self.domains)
    }

    /// Sends a request of the admin socket.
    pub(super) async fn ask(&mut self, request: Request) -> anyhow::Result<Answer> {
        match &mut self.source {
            AccountSource::Node(node) => node.ask(&request).await,
            AccountSource::Store(accounts) => accounts.admin.ask(request).await,
        }
    }

    /// Writes all changes to the disk and closes the store, if it is open.
    pub(super) async fn close(self) -> anyhow::Result<()> {
        match self.source {
            AccountSource::Store(accounts) => accounts.close().await,
            AccountSource::Node(_) => Ok(()),
        }
    }
}

impl Connection {
    /// Creates an account. Returns `false` if it exists, and does not change it then.
    pub(super) fn add(&mut self, jid: &str, password: Secret) -> anyhow::Result<bool> {
        Ok(self.run_request::<PutUser>(creation(jid, &password))?.created)
    }

    /// Sets the password. Returns `None` if the account does not exist.
    pub(super) fn set_password(
        &mut self,
        jid: &str,
        password: &Secret,
        keep_sessions: bool,
    ) -> anyhow::Result<Option<UserChange>> {
        let mut input = json!({"user": jid, "password": password.expose(), "only": "change"});
        // A node of 0.9.0 rejects this field.
        if keep_sessions {
            input["keep_sessions"] = true.into();
        }
        self.change_user(input)
    }

    /// Deletes the account and all its data. Returns `false` if the account does not exist.
    pub(super) fn delete(&mut self, jid: &str) -> anyhow::Result<bool> {
        match self.run(&DeleteUser { user: jid.to_owned() }) {
            Err(error) if error.downcast_ref().is_some_and(RequestFailed::is_timeout) => bail!(
                "the deletion of {jid} is continuing in the background; `althing user show {jid}` shows what is left"
            ),
            deletion => Ok(deletion?.changed),
        }
    }

    /// Disables the account and ends its sessions. Returns `false` if the account does not exist.
    pub(super) fn disable(&mut self, jid: &str) -> anyhow::Result<bool> {
        Ok(self.change_user(json!({"user": jid, "disabled": true, "only": "change"}))?.is_some())
    }

    /// Enables the account. Returns `None` if it does not exist.
    pub(super) fn enable(&mut self, jid: &str) -> anyhow::Result<Option<ClearedHolds>> {
        let change = self.change_user(json!({"user": jid, "disabled": false, "only": "change"}))?;
        Ok(change.map(|change| change.holds))
    }

    /// Sends `input` as a [`PutUser`]. Returns `None` if the account does not exist.
    fn change_user(&mut self, input: Value) -> anyhow::Result<Option<UserChange>> {
        if_account_exists(self.run_request::<PutUser>(Request::operation::<PutUser>(input)))
    }

    /// Removes the pending messages of a sender from all accounts. Calls `on_step` with the totals so far, and returns them.
    pub(super) fn purge_sender(
        &mut self,
        sender: &BareJid,
        mut on_step: impl FnMut(&PurgedMessages),
    ) -> anyhow::Result<PurgedMessages> {
        let mut all = PurgedMessages { messages: 0, users: 0, next: None };
        for domain in self.access.domains.clone() {
            loop {
                let after = all.next.take();
                let step = self.run(&PurgePendingMessages {
                    domain: domain.clone(),
                    sender: sender.to_string(),
                    after,
                })?;
                all.messages += step.messages;
                all.users += step.users;
                all.next = step.next;
                if all.next.is_none() {
                    break;
                }
                on_step(&all);
            }
        }
        Ok(all)
    }

    /// Returns how much data the store has for the account. Empty if the account does not exist.
    pub(super) fn usage(&mut self, jid: &str) -> anyhow::Result<Vec<StoredData>> {
        let usage = if_account_exists(self.run(&GetUsage { user: jid.to_owned() }))?;
        Ok(usage.map(|usage| usage.items).unwrap_or_default())
    }

    /// Describes those of the accounts that exist. There are at most as many addresses as one answer has accounts.
    pub(super) fn details(&mut self, jids: &[String]) -> anyhow::Result<Vec<UserDetails>> {
        let request = Request::UserDetails { jids: jids.to_vec() };
        expect_answer!(Answer::UserDetails { users } = self.ask(request)?);
        Ok(users)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use althing_admin::control::{AdminSocket, NodeAdmin, status};
    use althing_admin::operations::users::ListUsers;
    use althing_cluster::supervisor::Supervisor;

    use super::*;

    fn config(dir: &std::path::Path) -> Config {
        let mut config = Config::default();
        config.node.data_dir = dir.to_owned();
        config.auth.scram_iterations = 4096;
        config
    }

    fn listed(access: &mut Connection) -> Vec<String> {
        access.list(&ListUsers::default()).unwrap().into_iter().map(|item| item.user).collect()
    }

    #[test]
    fn a_running_node_is_asked_and_else_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let mut socket = None;
        // The socket is served by the runtime of the connection.
        let opening = Box::pin(async {
            let context = althing_node::testing::context();
            context.configure(|config| config.auth.scram_iterations = 4096);
            let context = Arc::new(context);
            let backend = NodeAdmin::new(Arc::clone(&context), status::single(&context), None);
            socket = Some(AdminSocket::open(dir.path(), Arc::new(backend), &Supervisor::default()).unwrap());
            AccountAccess::by(&config).await
        });
        Connection::with(opening, |access| {
            assert!(access.add("alice@localhost", Secret::new("a")).unwrap());
            assert!(!access.add("alice@localhost", Secret::new("a")).unwrap());
            assert!(
                access.set_password("alice@localhost", &Secret::new("b"), false).unwrap().unwrap().changed
            );
            assert_eq!(listed(access), ["alice@localhost"]);
            assert_eq!(access.usage("alice@localhost").unwrap()[0].data, "accounts");
            assert_eq!(access.usage("bob@localhost").unwrap(), []);
            assert!(access.disable("alice@localhost").unwrap());
            assert!(!access.disable("bob@localhost").unwrap());
            assert!(access.enable("bob@localhost").unwrap().is_none());
            assert!(access.delete("alice@localhost").unwrap());
            let error = access.add("alice@elsewhere", Secret::new("a")).unwrap_err();
            assert!(error.to_string().contains("is not a domain of this server"), "{error}");
            Ok(())
        })
        .unwrap();
        drop(socket);

        Connection::with(Box::pin(AccountAccess::by(&config)), |access| {
            assert_eq!(access.usage("bob@localhost").unwrap(), []);
            assert!(!access.disable("bob@localhost").unwrap());
            assert!(access.usage("bob@elsewhere").is_err());
            assert!(access.add("bob@localhost", Secret::new("b")).unwrap());
            assert!(access.disable("bob@localhost").unwrap());
            assert_eq!(access.enable("bob@localhost").unwrap().unwrap().cleared_holds, ["operator"]);
            assert_eq!(listed(access), ["bob@localhost"]);
            assert_eq!(access.usage("bob@localhost").unwrap()[0].data, "accounts");
            assert!(access.delete("bob@localhost").unwrap());
            assert!(!access.delete("bob@localhost").unwrap());
            Ok(())
        })
        .unwrap();
    }

    #[test]
    fn the_store_of_a_cluster_is_not_opened_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        config.cluster.enabled = true;
        actix_rt::System::new().block_on(async {
            let error = AccountAccess::by(&config).await.err().unwrap().to_string();
            assert!(error.contains("node-0 is not running"), "{error}");
        });
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
