//! The account of a bot. The plug-in records the account's time of creation, so it owns that account, also after a restore, but not
//! a later one with the same address. It loses the account if a person gets it while no version has the bot.

use std::sync::Arc;

use bytes::Bytes;
use tracing::info;

use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::auth::{self, life_cycle, sign_on};
use althing_engine::core::context::NodeContext;
use althing_modules::pubsub::profile::PublishError;
use althing_modules::rooms::operator::RoomError;
use althing_modules::{AccountLimitError, permit_account};
use althing_proto::jid::BareJid;
use althing_proto::sasl::Credentials;
use althing_proto::time::Timestamp;
use althing_services::directory::copy_name;
use althing_storage::{
    Account, CreateAccount, GetAccountStatus, GetPluginValue, LifeCycle, PluginHead, SetCredentials,
    StorageError, SwapPluginValue, ValueOwner,
};

use super::{Declaration, declarations, rooms};
use crate::manifest::Description;
use crate::registry;

/// The state of the account at a bot's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BotAccountState {
    Missing,
    /// The plug-in does not own the account, which was created at this time.
    Foreign(Timestamp),
    Disabled,
    Active,
}

fn record_key(user: &BareJid) -> String {
    format!("bot {user}")
}

fn record_of(created: Timestamp) -> Bytes {
    created.as_millis().to_string().into()
}

pub(super) async fn account_state(
    node: &NodeContext,
    plugin: u64,
    user: &BareJid,
) -> Result<BotAccountState, StorageError> {
    let record = GetPluginValue { owner: ValueOwner { plugin, user: None }, key: record_key(user) };
    Ok(match node.storage.ask((GetAccountStatus { user: user.clone() }, record)).await? {
        (None, _) => BotAccountState::Missing,
        (Some(status), record) if record != Some(record_of(status.account.created)) => {
            BotAccountState::Foreign(status.account.created)
        }
        (Some(status), _) if status.disabled.is_some() => BotAccountState::Disabled,
        (Some(_), _) => BotAccountState::Active,
    })
}

/// Why the bots of a plug-in cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum BotError {
    /// The plug-in or the request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The state of the server does not permit it.
    #[error("{0}")]
    Conflict(String),
    /// The store has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The effect of an operator's change of a plug-in on the accounts of its bots.
pub struct BotChange<'a> {
    node: &'a Arc<NodeContext>,
    head: &'a PluginHead,
    before: Vec<BareJid>,
    after: Vec<Declaration<'a>>,
    adopted: &'a [BareJid],
    /// The accounts of former bots that have been given to people, and that the plug-in still has a record of.
    reassigned: Vec<BareJid>,
}

impl<'a> BotChange<'a> {
    /// The removal of a plug-in.
    pub fn removal(node: &'a Arc<NodeContext>, head: &'a PluginHead) -> Self {
        let installed = registry::installed(node);
        let current = installed.0.iter().filter(|plugin| plugin.head.id == head.id);
        let before = current.flat_map(|plugin| declarations(&plugin.description)).map(|bot| bot.user.clone());
        let before = before.collect();
        BotChange { node, head, before, after: Vec::new(), adopted: &[], reassigned: Vec::new() }
    }

    /// Checks a version before it replaces `current`. The plug-in is limited to `domains`, and gets the existing accounts in `adopted`.
    ///
    /// # Errors
    /// [`BotError`].
    pub async fn check(
        node: &'a Arc<NodeContext>,
        head: &'a PluginHead,
        current: Option<&Description>,
        description: &'a Description,
        domains: &[String],
        adopted: &'a [BareJid],
    ) -> Result<Self, BotError> {
        let before = current.into_iter().flat_map(declarations).map(|bot| bot.user.clone()).collect();
        let after = declarations(description).collect();
        let mut change = BotChange { node, head, before, after, adopted, reassigned: Vec::new() };
        if let Some(user) = adopted.iter().find(|user| !change.keeps(user)) {
            return Err(BotError::Invalid(format!(
                "{user} cannot be adopted, because the plug-in has no such bot"
            )));
        }

        for Declaration { user, .. } in &change.after {
            change.check_address(user, domains)?;
            match account_state(node, head.id, user).await? {
                BotAccountState::Missing => drop(permit_account(node, user).await.map_err(limit_error)?),
                BotAccountState::Foreign(_) => change.check_adoption(user).await?,
                BotAccountState::Disabled | BotAccountState::Active if change.is_reassigned(user).await? => {
                    change.check_adoption(user).await?;
                    change.reassigned.push((*user).clone());
                }
                BotAccountState::Disabled | BotAccountState::Active => {}
            }
        }

        Ok(change)
    }

    /// Whether the account of a returning bot has been enabled or has got a credential since the bot was dropped.
    async fn is_reassigned(&self, user: &BareJid) -> Result<bool, StorageError> {
        if self.before.contains(user) {
            return Ok(false);
        }
        let status = self.node.storage.ask(GetAccountStatus { user: user.clone() }).await?;
        Ok(status.is_some_and(|it| it.disabled.is_none() || !it.account.credentials.is_empty())
            || sign_on::state_of(self.node, user).await?.is_some())
    }

    fn keeps(&self, user: &BareJid) -> bool {
        self.after.iter().any(|bot| bot.user == user)
    }

    fn check_address(&self, user: &BareJid, domains: &[String]) -> Result<(), BotError> {
        let node = self.node;
        let domain = user.domain().as_str();
        let problem = if !node.serves(domain) {
            "is not in a domain of this server"
        } else if !domains.is_empty() && !domains.iter().any(|own| own == domain) {
            "is not in one of the plug-in's domains"
        } else if !allows(node, user, Ability::CreateByName) {
            "has a name that is reserved for anonymous logins"
        } else if privilege_of(node, user, &[]).is_some() {
            "has the address of an administrator or of a reader of abuse reports"
        } else if self.after.iter().filter(|bot| bot.user == user).count() > 1 {
            "is registered twice"
        } else {
            let installed = registry::installed(node);
            let mut others = installed.0.iter().filter(|other| other.head.id != self.head.id);
            let owner = others.find(|other| declarations(&other.description).any(|bot| bot.user == user));
            return owner.map_or(Ok(()), |owner| {
                let name = &owner.head.name;
                Err(BotError::Conflict(format!(
                    "the plug-in {name} already runs the bot {user}: remove it first"
                )))
            });
        };
        Err(BotError::Invalid(format!("the bot {user} {problem}")))
    }

    async fn check_adoption(&self, user: &BareJid) -> Result<(), BotError> {
        if sign_on::state_of(self.node, user).await?.is_some() {
            let text = format!(
                "{user} belongs to a person through single sign-on: choose another address for the bot"
            );
            return Err(BotError::Conflict(text));
        }
        if self.adopted.contains(user) { Ok(()) } else { Err(needs_adoption(user)) }
    }

    /// Makes the changes that must precede storing the version, because a retry would no longer see the old one. Returns the
    /// accounts that it has disabled.
    ///
    /// # Errors
    /// The error of the store. The operator's request can be retried.
    pub async fn prepare(&self) -> Result<Vec<BareJid>, StorageError> {
        // Without its record, the bot stays offline until the adoption is complete.
        for user in &self.reassigned {
            self.record(user, None).await?;
        }
        let mut disabled = Vec::new();
        // The data stays. A directory could otherwise let a person with this name in, who would read the bot's conversations.
        for user in self.before.iter().filter(|user| !self.keeps(user)) {
            if account_state(self.node, self.head.id, user).await? == BotAccountState::Active {
                auth::disable_account(self.node, user).await?;
                info!(jid = %user, plugin = self.head.name, "account disabled, because its bot was removed");
                disabled.push(user.clone());
            }
        }
        Ok(disabled)
    }

    /// Ends the room memberships of the bots, before their plug-in is removed. A member without keys would keep its groups from
    /// encrypting.
    ///
    /// # Errors
    /// The store or a room does not answer. The operator's request can be retried.
    pub async fn end_memberships(&self) -> Result<(), RoomError> {
        for user in &self.before {
            if matches!(
                account_state(self.node, self.head.id, user).await?,
                BotAccountState::Active | BotAccountState::Disabled
            ) {
                rooms::leave_all(self.node, user).await?;
            }
        }
        Ok(())
    }

    /// Enables the accounts that [`Self::prepare`] has disabled, after the store has refused the version.
    ///
    /// # Errors
    /// The error of the store.
    pub async fn cancel(&self, disabled: &[BareJid]) -> Result<(), StorageError> {
        // A concurrent change may also have dropped the bot.
        for user in disabled.iter().filter(|user| allows(self.node, user, Ability::RunByPlugin)) {
            auth::enable_account(self.node, user).await?;
        }
        Ok(())
    }

    /// Sets up the accounts, once all nodes have loaded the change. After an error, the operator's request can be retried.
    ///
    /// # Errors
    /// [`BotError`].
    pub async fn apply(self) -> Result<(), BotError> {
        let node = self.node;
        for Declaration { user, name, .. } in &self.after {
            match account_state(node, self.head.id, user).await? {
                BotAccountState::Missing => self.create(user).await?,
                BotAccountState::Foreign(created) if self.adopted.contains(user) => {
                    self.adopt(user, created).await?
                }
                BotAccountState::Foreign(_) => return Err(needs_adoption(user)),
                // An update does not undo an operator's decision to disable the account.
                BotAccountState::Disabled if !self.before.contains(user) => {
                    auth::enable_account(node, user).await?;
                }
                BotAccountState::Disabled | BotAccountState::Active => {}
            }
            let Some(name) = name else { continue };
            copy_name(node, user, name).await.map_err(|error| match error {
                PublishError::Storage(error) => error.into(),
                error => {
                    BotError::Conflict(format!("the name of the bot {user} cannot be published: {error}"))
                }
            })?;
        }
        Ok(())
    }

    async fn record(&self, user: &BareJid, created: Option<Timestamp>) -> Result<(), StorageError> {
        let owner = ValueOwner { plugin: self.head.id, user: None };
        let value = created.map(record_of);
        let change = SwapPluginValue { owner, key: record_key(user), expected: None, value, quota: u64::MAX };
        self.node.storage.run(change).await.map(drop)
    }

    async fn create(&self, user: &BareJid) -> Result<(), BotError> {
        let node = self.node;
        let created = self.node.now();
        let _permit = permit_account(node, user).await.map_err(limit_error)?;
        // First, so that a crash leaves no account without an owner.
        self.record(user, Some(created)).await?;
        let account = Account { credentials: Credentials::default(), created };
        if !node.storage.run(CreateAccount { user: user.clone(), account }).await? {
            return Err(needs_adoption(user));
        }
        info!(jid = %user, plugin = self.head.name, "account created for a bot");
        Ok(())
    }

    async fn adopt(&self, user: &BareJid, created: Timestamp) -> Result<(), StorageError> {
        let node = self.node;
        // Removing the password does not end the reset link of an account that has none.
        life_cycle::apply(node, user, LifeCycle::CredentialsRevoked).await?;
        node.storage.run(SetCredentials { user: user.clone(), credentials: Credentials::default() }).await?;
        life_cycle::announce(node, user, LifeCycle::PasswordReset, None).await?;
        // These messages were for the previous holder, and may have been answered long ago.
        node.storage.purge_inbox(user, None, Vec::new()).await?;
        auth::enable_account(node, user).await?;
        self.record(user, Some(created)).await?;
        info!(jid = %user, plugin = self.head.name, "account adopted by a bot");
        Ok(())
    }
}

fn needs_adoption(user: &BareJid) -> BotError {
    BotError::Conflict(format!(
        "the account {user} exists: choose another address for the bot, or hand the account and its messages to the plug-in with `althing plugin add FILE --adopt {user}`"
    ))
}

fn limit_error(error: AccountLimitError) -> BotError {
    match error {
        AccountLimitError::Storage(error) => error.into(),
        error => BotError::Conflict(format!("the bot needs an account, but {error}")),
    }
}
