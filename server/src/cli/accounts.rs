//! Access to the accounts of a node that is not running, for the commands.

use anyhow::{Context, bail, ensure};
use ring::rand::{SecureRandom, SystemRandom};

use althing_base::config::{Backend, Config, Sources};
use althing_base::runtime::clock;
use althing_cluster::durable::create_private;
use althing_cluster::node_id::NodeId;
use althing_engine::auth::sources::MANAGED_ELSEWHERE;
use althing_node::admin::account_address;
use althing_node::admin::users::{UserDetails, describe};
use althing_node::database::{Database, ensure_unused};
use althing_node::identity::{Identity, ensure_alone};
use althing_proto::jid::BareJid;
use althing_proto::sasl::Credentials;
use althing_storage::{
    Account, CreateAccount, DeleteAccount, EmbeddedOptions, ListAccounts, ListDisabled, MeasureAccount,
    PurgedSender, SetCredentials, SetDisabled, Storage, StorageError, Usage,
};

use super::node_user::as_node_user;

/// Number of accounts that are read at once.
const PAGE: usize = 500;

/// The accounts in a store that no node has open.
pub(super) struct Accounts {
    storage: Storage,
    /// `None` unless the store is PostgreSQL.
    database: Option<Database>,
    domains: Vec<String>,
    sources: Sources,
    iterations: u32,
}

impl Accounts {
    /// Opens the store of `config`. A database also needs [`connect`](Self::connect).
    ///
    /// # Errors
    ///
    /// A running node has the store open, or the store reports an error.
    pub(super) fn open(config: &Config) -> anyhow::Result<Self> {
        if config.storage.backend == Backend::Memory {
            bail!("storage.backend is \"memory\": its accounts live in the running node only");
        }
        ensure_alone(&config.node.data_dir)?;
        let options = EmbeddedOptions {
            engine: config.storage.engine.into(),
            cache_bytes: config.storage.cache_bytes(),
            ..EmbeddedOptions::default()
        };
        let dir = &config.node.data_dir;
        // The threads of the store are started here, so all its files belong to that user.
        let opened = as_node_user(dir, || {
            let Some(postgres) = config.storage.postgres() else {
                ensure_unused(dir)?;
                return Ok((Storage::open_embedded(dir, options)?, None));
            };
            create_private(dir)
                .with_context(|| format!("node.data_dir: {} cannot be made", dir.display()))?;
            let node = NodeId::new(Identity::load_or_create(config)?.node_id);
            let database = Database::of_single(config, postgres, node)?;
            Ok((Storage::postgres(database.engine(), None), Some(database)))
        });
        let (storage, database) = opened.map_err(|error| match error.downcast_ref::<StorageError>() {
            Some(StorageError::Locked { .. }) => error.context(
                "a running node has the store open, but does not answer on its admin socket; stop it first",
            ),
            _ => error,
        })?;
        Ok(Accounts {
            storage,
            database,
            domains: config.xmpp.domains.clone(),
            sources: config.sources.clone(),
            iterations: config.auth.scram_iterations,
        })
    }

    /// Connects to the database, if the store is one.
    ///
    /// # Errors
    ///
    /// The database is away, or belongs to another server.
    pub(super) async fn connect(self) -> anyhow::Result<Self> {
        if let Some(database) = &self.database {
            let connected = Box::pin(database.connect_single()).await;
            connected
                .with_context(|| format!("the node does not run, and {} cannot be used", database.name()))?;
        }
        Ok(self)
    }

    /// The store itself.
    pub(super) fn storage(&self) -> &Storage {
        &self.storage
    }

    /// Parses the address of an account on a domain of this server.
    ///
    /// # Errors
    ///
    /// The address is not valid. The error says why.
    pub(super) fn check(&self, jid: &str) -> anyhow::Result<BareJid> {
        account_address(jid, &self.domains)
    }

    /// As [`Accounts::check`], for an account whose password this server keeps.
    fn check_local(&self, jid: &str) -> anyhow::Result<BareJid> {
        let user = self.check(jid)?;
        ensure!(!self.sources.has(user.domain().as_str()), MANAGED_ELSEWHERE);
        Ok(user)
    }

    /// Creates an account. Returns `false` if it exists, and does not change it then.
    pub(super) async fn add(&self, jid: &str, password: &str) -> anyhow::Result<bool> {
        let (user, credentials) = (self.check_local(jid)?, self.credentials(password)?);
        let account = Account { credentials, created: clock::now() };
        Ok(self.storage.run(CreateAccount { user: user.clone(), account }).await?)
    }

    /// Sets the password. Returns `false` if the account does not exist.
    pub(super) async fn set_password(&self, jid: &str, password: &str) -> anyhow::Result<bool> {
        let (user, credentials) = (self.check_local(jid)?, self.credentials(password)?);
        Ok(self.storage.run(SetCredentials { user: user.clone(), credentials }).await?)
    }

    /// Deletes the account and all its data. Returns `false` if the account does not exist.
    pub(super) async fn delete(&self, jid: &str) -> anyhow::Result<bool> {
        Ok(self.storage.run(DeleteAccount { user: self.check(jid)?.clone() }).await?)
    }

    /// Disables the account or enables it again. Returns `false` if the account does not exist.
    pub(super) async fn set_disabled(&self, jid: &str, disabled: bool) -> anyhow::Result<bool> {
        let since = disabled.then(clock::now);
        Ok(self.storage.run(SetDisabled { user: self.check(jid)?.clone(), since }).await?)
    }

    /// One step of the removal of a sender's pending messages, see [`Storage::purge_sender`].
    pub(super) async fn purge_sender(
        &self,
        domain: &str,
        sender: &BareJid,
        after: Option<BareJid>,
    ) -> anyhow::Result<PurgedSender> {
        Ok(self.storage.purge_sender(domain, sender, after).await?)
    }

    /// Returns how much data the store has for the account. Empty if the account does not exist.
    pub(super) async fn usage(&self, jid: &str) -> anyhow::Result<Vec<Usage>> {
        Ok(self.storage.ask(MeasureAccount { user: self.check(jid)? }).await?)
    }

    /// Describes those of the accounts that exist.
    pub(super) async fn details(&self, jids: &[String]) -> anyhow::Result<Vec<UserDetails>> {
        let users = jids.iter().map(|jid| self.check(jid)).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(describe(&self.storage, users, |_| 0).await?)
    }

    /// Calls `each` for all accounts of all domains, or only for disabled ones.
    pub(super) async fn list(
        &self,
        disabled: bool,
        mut each: impl FnMut(&BareJid) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for domain in &self.domains {
            let mut after: Option<BareJid> = None;
            loop {
                let storage = &self.storage;
                let page = match disabled {
                    true => {
                        storage
                            .list(ListDisabled { list: ListAccounts::of(domain, after.as_ref(), PAGE) })
                            .await?
                    }
                    false => storage.list(ListAccounts::of(domain, after.as_ref(), PAGE)).await?,
                };
                for user in &page {
                    each(user)?;
                }
                if page.len() < PAGE {
                    break;
                }
                after = page.into_iter().next_back();
            }
        }
        Ok(())
    }

    /// Writes all changes to the disk and closes the store.
    pub(super) async fn close(self) -> anyhow::Result<()> {
        Ok(self.storage.close().await?)
    }

    /// Derives the keys of a password. PBKDF2 blocks the thread for some milliseconds, but nothing else runs on it.
    fn credentials(&self, password: &str) -> anyhow::Result<Credentials> {
        let mut salt = [0_u8; 16];
        SystemRandom::new().fill(&mut salt).ok().context("the system gives no random bytes")?;
        Credentials::derive(password, self.iterations, salt).context("the password cannot be used")
    }
}

#[cfg(test)]
mod tests {
    use althing_storage::GetAccount;

    use super::*;

    fn config(dir: &std::path::Path) -> Config {
        let mut config = Config::default();
        config.node.data_dir = dir.to_owned();
        config.auth.scram_iterations = 4096;
        config
    }

    /// Runs `work` on a new store, then opens the store again and returns its accounts.
    fn listed_after<F: Future<Output = ()>>(work: impl FnOnce(Accounts) -> F) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        actix_rt::System::new().block_on(async {
            work(Accounts::open(&config).unwrap()).await;
            let accounts = Accounts::open(&config).unwrap();
            let mut listed = Vec::new();
            let each = |jid: &BareJid| {
                listed.push(jid.to_string());
                Ok(())
            };
            accounts.list(false, each).await.unwrap();
            accounts.close().await.unwrap();
            listed
        })
    }

    #[test]
    fn accounts_are_made_once_and_deleted() {
        let listed = listed_after(|accounts| async move {
            assert!(accounts.add("Alice@localhost", "a").await.unwrap());
            assert!(!accounts.add("alice@localhost", "b").await.unwrap());
            assert!(accounts.add("bob@localhost", "b").await.unwrap());
            assert!(accounts.add("carol@localhost", "c").await.unwrap());
            assert!(accounts.delete("bob@localhost").await.unwrap());
            assert!(!accounts.delete("bob@localhost").await.unwrap());
            accounts.close().await.unwrap();
        });
        assert_eq!(listed, ["alice@localhost", "carol@localhost"]);
    }

    #[test]
    fn a_password_is_set_for_existing_accounts_only() {
        listed_after(|accounts| async move {
            accounts.add("alice@localhost", "old").await.unwrap();
            assert!(accounts.set_password("alice@localhost", "new").await.unwrap());
            assert!(!accounts.set_password("bob@localhost", "new").await.unwrap());
            let alice = accounts.check("alice@localhost").unwrap();
            let account = accounts.storage.ask(GetAccount { user: alice.clone() }).await.unwrap().unwrap();
            assert!(
                account.credentials.verify_password("new") && !account.credentials.verify_password("old")
            );
            accounts.close().await.unwrap();
        });
    }

    #[test]
    fn only_users_of_own_domains_are_taken() {
        listed_after(|accounts| async move {
            for (jid, reason) in [
                ("alice@elsewhere", "is not a domain of this server"),
                ("localhost", "names no user"),
                ("alice@localhost/phone", "has a resource"),
                ("@", "is not an address"),
            ] {
                let error = accounts.check(jid).unwrap_err().to_string();
                assert!(error.contains(reason), "{error}");
            }
            assert!(accounts.add("alice@localhost", "").await.is_err());
            accounts.close().await.unwrap();
        });
    }

    #[test]
    fn a_store_in_use_is_refused_in_words() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        actix_rt::System::new().block_on(async {
            let accounts = Accounts::open(&config).unwrap();
            let error = Accounts::open(&config).err().unwrap();
            assert!(error.to_string().contains("a running node has the store open"), "{error}");
            accounts.close().await.unwrap();
        });
    }
}
