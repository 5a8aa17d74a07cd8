//! One call of an operation: the node, the caller, and the addresses on which the caller may act.

use std::fmt::Display;
use std::sync::Arc;

use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::auth::{sign_on, sources};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::new_accounts::Lookup;
use althing_proto::jid::{BareJid, DomainPart};
use althing_storage::{GetAccount, StorageError};

use super::audit::Record;
use super::{Caller, Error, Method, Operations, Role, Scope, parse_account, parse_address, parse_domain};

/// One call of an operation.
pub struct Call<'a> {
    /// The node.
    pub node: &'a Arc<NodeContext>,
    /// The cluster and its status.
    pub operations: &'a Operations,
    /// The caller and its rights.
    pub caller: &'a Caller,
    pub(super) method: Method,
    pub(super) audit: Record,
}

impl Call<'_> {
    /// Names something that the operation changes, for the audit log. It must be neither a secret nor a user's text, even if
    /// the call fails. The accounts, rooms and domains that the other methods check are named already.
    pub(crate) fn name_target(&self, target: impl Display) {
        self.audit.name_target(&target);
    }

    /// Says what the operation changes, for the audit log, if its name leaves that open: `disabled`, `affiliation=admin`. The
    /// rules of [`name_target`](Self::name_target) apply.
    pub(crate) fn name_change(&self, change: impl Display) {
        self.audit.name_change(&change);
    }

    /// Replaces the changes named so far by those of `changes` that are paired with `true`.
    pub(super) fn set_changes(&self, changes: &[(&str, bool)]) {
        self.audit.clear_changes();
        for (change, _) in changes.iter().filter(|(_, applies)| *applies) {
            self.name_change(change);
        }
    }

    /// Parses the address of an account that the operation reads, changes or acts as. The account need not exist.
    ///
    /// # Errors
    /// It is not such an address, or the caller may not act on it.
    pub fn account(&self, text: &str) -> Result<BareJid, Error> {
        self.need_domain_of(text)?;
        let user = parse_account(text, &self.node.config().xmpp.domains)?;
        self.need_account(&user)?;
        self.protect_role(&user, &[])?;
        Ok(user)
    }

    /// As [`account`](Self::account), for an operation that changes the account or acts as it.
    pub(super) async fn account_to_change(&self, text: &str) -> Result<BareJid, Error> {
        let user = self.account(text)?;
        self.protect_group_role(&user).await?;
        Ok(user)
    }

    /// Refuses to give a credential to the account of a bot, or to a blocked one.
    pub(super) fn need_person(&self, user: &BareJid) -> Result<(), Error> {
        if allows(self.node, user, Ability::LogIn) {
            return Ok(());
        }
        let reason = match self.node.config().blocks_account(user) {
            true => "is in auth.blocked_accounts",
            false => "is the bot of a plug-in",
        };
        Err(Error::conflict(format!("{user} {reason}, so nobody can log in to it")))
    }

    /// Protects an account whose role comes from its groups at the provider, which only the store knows.
    pub(super) async fn protect_group_role(&self, user: &BareJid) -> Result<(), Error> {
        if self.may_act_on_role_holders() {
            return Ok(());
        }
        let grant = Box::pin(sign_on::state_of(self.node, user)).await?.and_then(|state| state.grant);
        grant.map_or(Ok(()), |grant| self.protect_role(user, &grant.groups))
    }

    /// Control of an account includes its console roles. Being a contact or a member gives no control, so this is not a part of
    /// [`need_account`](Self::need_account).
    pub(super) fn protect_role(&self, user: &BareJid, groups: &[String]) -> Result<(), Error> {
        if self.may_act_on_role_holders()
            || !privilege_of(self.node, user, groups).is_some_and(|privilege| privilege.has_role)
        {
            return Ok(());
        }
        let error = self.caller.refusal("with the scope all that is not limited to domains");
        Err(Error::new(error.kind, format!("{user} has a console role: {error}")))
    }

    fn may_act_on_role_holders(&self) -> bool {
        self.is_harmless() || self.caller.need(Scope::All).is_ok()
    }

    /// Whether the call cannot use an account's privilege. Administrators use gateways too, so `privileges` limits a component to
    /// what needs none of their rights.
    fn is_harmless(&self) -> bool {
        self.method == Method::Get || matches!(self.caller.role, Role::Component { .. })
    }

    /// Checks that the caller may act on an account of this server that the operation has found by other means.
    ///
    /// # Errors
    /// It may not.
    pub(crate) fn need_account(&self, user: &BareJid) -> Result<(), Error> {
        self.caller.need_domain(user.domain().as_str())?;
        self.name_target(user);
        if self.is_harmless() {
            return Ok(());
        }
        let Some(privilege) = privilege_of(self.node, user, &[]) else { return Ok(()) };
        // Control of an administrator's address gives full access through ad-hoc commands.
        if privilege.administers_server {
            let explain = |error: Error| Error::new(error.kind, format!("{user} is in xmpp.admins: {error}"));
            self.caller.need(Scope::All).map_err(explain)?;
        }
        if privilege.reads_reports && self.caller.need(Scope::All).is_err() {
            return Err(reports_error(self.caller, user, "the scope all that is not limited to domains"));
        }
        if privilege.administers_domain && !self.caller.scopes.contains(&Scope::All) {
            let detail =
                format!("{user} administers its domain: {}", self.caller.refusal("with the scope all"));
            return Err(Error::new(super::ErrorKind::Forbidden, detail));
        }
        Ok(())
    }

    /// As [`account`](Self::account), for an operation that reads the account's messages.
    ///
    /// # Errors
    /// Also if the account receives abuse reports of a domain that the caller may not act on.
    pub(crate) fn archive_owner(&self, text: &str) -> Result<BareJid, Error> {
        let user = self.account(text)?;
        let has_all_domains = self.node.config().xmpp.domains.iter().all(|it| self.caller.has_domain(it));
        // Administrators have received the reports from before `contact.abuse` was set.
        if !has_all_domains
            && privilege_of(self.node, &user, &[]).is_some_and(|it| it.reads_reports || it.administers_server)
        {
            return Err(reports_error(self.caller, &user, "access to all domains"));
        }
        Ok(user)
    }

    /// Creates the account of a user who has never logged in, if the source of accounts of the domain knows the user.
    ///
    /// # Errors
    /// The source does not answer.
    pub async fn provide(&self, user: &BareJid) -> Result<(), Error> {
        if user.node().is_none() || !self.caller.has_domain(user.domain().as_str()) {
            return Ok(());
        }
        match Box::pin(sources::provide(self.node, user)).await {
            Lookup::Unavailable => Err(Error::unavailable(sources::NO_ANSWER)),
            Lookup::Exists | Lookup::Missing | Lookup::Unchecked => Ok(()),
        }
    }

    /// Checks that an account exists, after [`provide`](Self::provide), for queries that would find nothing otherwise.
    ///
    /// # Errors
    /// It does not, or the store has failed.
    pub(crate) async fn need_existing(&self, user: &BareJid) -> Result<(), Error> {
        self.provide(user).await?;
        match self.node.storage.ask(GetAccount { user: user.clone() }).await? {
            Some(_) => Ok(()),
            None => Err(StorageError::UnknownUser { user: user.clone() }.into()),
        }
    }

    /// Parses one of `xmpp.domains`.
    ///
    /// # Errors
    /// It is not one of them, or the caller may not act on it.
    pub fn domain(&self, text: &str) -> Result<DomainPart, Error> {
        self.need_domain_of(text)?;
        parse_domain(text, &self.node.config().xmpp.domains)
            .inspect(|domain| self.name_target(domain.as_str()))
    }

    /// The domains that a list covers, in the order of `xmpp.domains`: the one that is asked for, or all of the caller.
    ///
    /// # Errors
    /// As [`domain`](Self::domain).
    pub fn domains(&self, only: Option<&str>) -> Result<Vec<String>, Error> {
        if let Some(only) = only {
            return Ok(vec![self.domain(only)?.as_str().to_owned()]);
        }
        let config = self.node.config();
        Ok(config.xmpp.domains.iter().filter(|domain| self.caller.has_domain(domain)).cloned().collect())
    }

    /// Parses the address of a chat room of this server. The room need not exist.
    ///
    /// # Errors
    /// It is not such an address, or the caller may not act on the domain to which its service belongs.
    pub fn room(&self, text: &str) -> Result<BareJid, Error> {
        let room = parse_address(text)?;
        let config = self.node.config();
        let is_bare = room.node().is_some() && room.resource().is_none();
        let host = if is_bare { config.rooms_host(room.domain().as_str()) } else { None };
        let Some(host) = host else {
            let detail = format!(
                "\"{text}\" is not a room of this server; `althing domain list` shows where rooms are"
            );
            return Err(Error::invalid(detail));
        };

        self.caller.need_domain(host)?;
        self.name_target(&room);
        Ok(room.into_bare())
    }

    /// Comes before other checks, whose errors name all domains of the server.
    fn need_domain_of(&self, text: &str) -> Result<(), Error> {
        match self.caller.domains.is_empty() {
            true => Ok(()),
            false => self.caller.need_domain(parse_address(text)?.domain().as_str()),
        }
    }
}

fn reports_error(caller: &Caller, user: &BareJid, needed: &str) -> Error {
    let refusal = caller.refusal(&format!("with {needed}"));
    let detail = format!("{user} can read the abuse reports of all domains: {refusal}");
    Error::new(super::ErrorKind::Forbidden, detail)
}
