//! Applies a change to a person. All checks come first, so a refused change alters nothing, apart from a deactivation.

use althing_engine::auth::holds;
use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::auth::sign_on::{refuses_passwords, state_of, update};
use althing_engine::auth::sources::oidc::account_named;
use althing_proto::jid::BareJid;
use althing_services::memberships;
use althing_services::sign_on::{have_ids_agreed, is_claimable, set_groups, set_name};
use althing_storage::{
    BindAccount, GetDeactivation, GetImportState, GroupNews, GroupReport, Hold, Identity, ImportState,
    Person, Provisioning, ReportGroups, SetProvisioning, SummarizeAccounts, Suspension, SuspensionReason,
};

use super::accounts::{Account, People};
use super::groups::too_many_groups;
use super::{ChangePerson, ProvisionedPerson, check_aliases};
use crate::operations::prelude::*;
use crate::operations::users::permit;
use crate::operations::values::check_text;

/// Whether a request has created the account that it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Created,
    Existing,
}

impl People<'_> {
    /// The account with this name, which is created if necessary.
    pub(super) async fn provide(&self, name: &str) -> Result<(Account, Origin), Error> {
        let call = self.call;
        let domain = &self.source.domain;
        let user = account_named(&self.source, name).ok_or_else(|| {
            Error::invalid(format!(
                "the user name is not an account of {domain}: check the provider's mapping, and name_pattern"
            ))
        })?;
        call.name_target(&user);
        call.provide(&user).await?;
        if let Some(account) = self.load(Some(user.clone())).await? {
            return Ok((account, Origin::Existing));
        }
        if !is_claimable(call.node, &user) {
            return Err(Error::conflict(format!(
                "{user} is reserved: run `althing directory adopt {user}` if it is meant for this person"
            )));
        }
        let _permit = Box::pin(permit(call, &user)).await?;
        self.open_binding(&user, None).await?;
        tracing::info!(jid = %user, "account provisioned by {}", call.caller.role);
        Ok((self.reload(user).await?, Origin::Created))
    }

    /// Lets the account wait for its person's first login.
    async fn open_binding(&self, user: &BareJid, existing: Option<Identity>) -> Result<(), Error> {
        let node = self.call.node;
        let person = Person::placeholder(user);
        node.storage
            .run(BindAccount { user: user.clone(), person, existing, is_open: true, now: node.now() })
            .await?;
        Ok(())
    }

    /// Whether nobody has had access to an unlinked account, as if a directory has just created it for a new employee.
    async fn is_unused(&self, account: &Account) -> Result<bool, Error> {
        let node = self.call.node;
        let user = &account.user;
        let queries = (
            SummarizeAccounts { users: vec![user.clone()] },
            GetImportState { owner: user.clone(), is_room: false },
        );
        let (mut summaries, origin) = node.storage.ask(queries).await?;
        Ok(summaries.pop().flatten().is_some_and(|summary| summary.last_login.is_none())
            && origin != ImportState::Imported
            && account.access.account.credentials.is_empty()
            && !account.has_token_holder
            && node.routes.locate_account(user).is_empty())
    }

    async fn need_reach(&self, account: &Account) -> Result<(), Error> {
        let node = self.call.node;
        let user = &account.user;
        self.call.name_target(user);
        if !allows(node, user, Ability::SingleSignOn) {
            return Err(Error::conflict(format!(
                "{user} is a local account or a bot, so nothing was changed. To end its access, run `althing user disable {user}`"
            )));
        }
        let groups = state_of(node, user).await?.and_then(|state| state.grant).map(|grant| grant.groups);
        match privilege_of(node, user, &groups.unwrap_or_default()) {
            Some(_) => self.call.caller.need(Scope::UsersProvision),
            None => Ok(()),
        }
    }

    async fn deactivate(&self, user: &BareJid) -> Result<(), Error> {
        let ended = holds::set(self.call.node, user, Hold::Scim).await?;
        self.call.name_change("disabled");
        self.call.name_target(format_args!("hold:{}", Hold::Scim.name()));
        let role = &self.call.caller.role;
        tracing::info!(jid = %user, "account deactivated by {role}");
        if ended.is_some_and(|ended| ended.unanswered > 0) {
            return Err(Error::unavailable(format!(
                "{user} is disabled, but a node with its sessions did not respond: retry"
            )));
        }
        Ok(())
    }

    async fn reactivate(&self, user: &BareJid) -> Result<(), Error> {
        // The account may now be meant for a successor, so the leaver's refresh token must not lift its suspension.
        update(self.call.node, user, &mut |state| match &mut state.binding.suspension {
            Some(Suspension { reason: reason @ SuspensionReason::Unconfirmed, .. }) => {
                *reason = SuspensionReason::LoginDue;
                true
            }
            _ => false,
        })
        .await?;
        holds::clear(self.call.node, user, &[Hold::Scim]).await?;
        self.call.name_change("enabled");
        self.call.name_target(format_args!("hold:{}", Hold::Scim.name()));
        let role = &self.call.caller.role;
        tracing::info!(jid = %user, "account reactivated by {role}");
        Ok(())
    }

    async fn check_external_id(
        &self,
        account: &Account,
        new: Option<&String>,
        origin: Origin,
    ) -> Result<(), Error> {
        let old = account.provisioning.external_id.as_ref();
        if new == old {
            return Ok(());
        }

        if account.is_deactivated() && old.is_some() {
            return Err(account.leaver_error());
        }
        // The id decides who gets the account at the first login, and whose groups the provider later sends to it.
        let is_own_id = account.person().is_some_and(|person| new == Some(&person.id));
        if origin == Origin::Existing && !is_own_id {
            self.call.caller.need(Scope::UsersProvision)?;
        }

        if self.has_other_id(account, new).await? {
            let user = &account.user;
            return Err(Error::conflict(format!(
                "{user} belongs to a person with another id: delete the account, or run `althing directory adopt {user}` to hand it over"
            )));
        }
        Ok(())
    }

    /// Keeps a leaver out of an unlinked account that the provider has matched with a successor by name. Such an account cannot be
    /// suspended, so a reactivation revives its old password, and only the id shows that the person is the same.
    async fn check_unlinked_return(
        &self,
        account: &Account,
        new_id: Option<&String>,
        activates: bool,
    ) -> Result<(), Error> {
        let node = self.call.node;
        let user = &account.user;
        if account.binding.is_some() || refuses_passwords(node, user) {
            return Ok(());
        }

        let old_id = account.provisioning.external_id.as_ref();
        let may_be_successor = if new_id != old_id {
            // A provider may send the reactivation first, and the successor's id in its next request.
            node.storage.ask(GetDeactivation { user: user.clone() }).await?.is_some()
        } else if activates && account.is_deactivated() {
            // Until the ids have agreed, they may be nicknames, which namesakes share.
            old_id.is_none() || !have_ids_agreed(node, &self.source).await?
        } else {
            false
        };
        if !may_be_successor || self.is_unused(account).await? {
            return Ok(());
        }

        if !account.is_deactivated() {
            self.deactivate(user).await?;
            Box::pin(memberships::update_user(node, user)).await?;
        }
        Err(account.leaver_error())
    }

    async fn store_provisioning(&self, account: &Account, new: Provisioning) -> Result<(), Error> {
        let node = self.call.node;
        let user = &account.user;
        let is_first = new.is_known() && account.provisioning == Provisioning::default();
        if new != account.provisioning
            && !node.storage.run(SetProvisioning { user: user.clone(), provisioning: Box::new(new) }).await?
        {
            return Err(Error::conflict("another person has this user name or external id"));
        }
        if is_first {
            node.storage
                .run(ReportGroups { user: user.clone(), news: Box::new(GroupNews::NothingProvisioned) })
                .await?;
        }
        Ok(())
    }

    pub(super) async fn change(
        &self,
        account: Account,
        origin: Origin,
        change: ChangePerson,
    ) -> Result<ProvisionedPerson, Error> {
        let call = self.call;
        let user = &account.user;
        let old = &account.provisioning;
        self.need_reach(&account).await?;

        let mut new = Provisioning {
            user_name: if change.removed {
                None
            } else {
                change.user_name.clone().or_else(|| old.user_name.clone())
            },
            external_id: change
                .external_id
                .clone()
                .or_else(|| old.external_id.clone())
                .filter(|id| !id.is_empty()),
            is_removed: change.removed,
            logged_in_as: None,
        };

        let are_aliases_valid = check_aliases(change.user_name.as_deref(), change.external_id.as_deref());
        let may_have_second =
            account.person().is_none() || account.holds.has(Hold::Provider) || old.logged_in_as.is_some();
        let mut second = None;
        if may_have_second {
            let searched = if are_aliases_valid.is_ok() { &new } else { old };
            second = Box::pin(self.find_second_account(old, searched)).await?.filter(|it| it.user != *user);
        }
        if let Some(second) = &second {
            self.need_reach(second).await?;
            new.logged_in_as = second.person().cloned();
        }
        let accounts = Vec::from_iter([&account].into_iter().chain(&second));

        // This comes first, so that no mistake in the rest of the request keeps a leaver in.
        let is_leaving = change.removed || change.active == Some(false);
        if is_leaving {
            for account in &accounts {
                self.deactivate(&account.user).await?;
            }
        }

        let changes_hold = is_leaving || (change.active == Some(true) && account.is_deactivated());
        let name = if changes_hold { change.user_name.as_ref().or(old.user_name.as_ref()) } else { None };
        let renamed = Box::pin(self.find_directory_account(&account, name)).await?;
        if let Some(renamed) = &renamed {
            self.need_reach(renamed).await?;
            if is_leaving {
                self.deactivate(&renamed.user).await?;
            }
        }

        are_aliases_valid?;
        change.name.as_deref().map_or(Ok(()), check_text)?;
        self.check_external_id(&account, new.external_id.as_ref(), origin).await?;
        // These would send the groups that the provider later gives to one person to the account of another.
        let has_new_name = new.user_name.is_some() && new.user_name != old.user_name;
        let named = new.user_name.as_ref().and_then(|name| account_named(&self.source, name));
        if (has_new_name && named.as_ref() != Some(user))
            || (second.is_some() && new.logged_in_as != old.logged_in_as)
        {
            call.caller.need(Scope::UsersProvision)?;
        }
        if change.active == Some(true) && accounts.iter().any(|account| account.is_deactivated()) {
            call.caller.need(Scope::UsersProvision)?;
        }
        if let Some(groups) = &change.groups {
            call.caller.need(Scope::UsersProvision)?;
            if !GroupReport::Listed(groups.iter().cloned().collect()).fits() {
                return Err(too_many_groups(user));
            }
        }
        if !is_leaving || account.is_deactivated() {
            let activates = change.active == Some(true) && !is_leaving;
            Box::pin(self.check_unlinked_return(&account, new.external_id.as_ref(), activates)).await?;
        }

        // There is nothing to protect with a password, which its person may not even be allowed to use.
        let opens_binding = account.binding.is_none()
            && new.is_known()
            && !is_leaving
            && (!account.is_deactivated() || change.active == Some(true))
            && is_claimable(call.node, user)
            && self.is_unused(&account).await?
            && call.caller.need(Scope::UsersProvision).is_ok();
        self.store_provisioning(&account, new).await?;
        if opens_binding {
            self.open_binding(user, Some(account.access.identity)).await?;
        }

        for account in &accounts {
            // An earlier release leaves the mark behind when an operator enables the account.
            let is_marked = account.binding.as_ref().is_some_and(|binding| binding.deactivated.is_some());
            let returns =
                change.active == Some(true) && !is_leaving && (account.is_deactivated() || is_marked);
            if returns {
                self.reactivate(&account.user).await?;
            }
            if let Some(groups) = &change.groups {
                Box::pin(set_groups(call.node, &account.user, groups)).await?;
            } else if is_leaving || returns || opens_binding {
                Box::pin(memberships::update_user(call.node, &account.user)).await?;
            }
        }
        if !is_leaving && let Some(renamed) = renamed {
            self.reactivate(&renamed.user).await?;
        }

        // An administrator's profile follows at the next login.
        if let Some(name) = &change.name
            && call.account_to_change(user.as_str()).await.is_ok()
        {
            Box::pin(set_name(call.node, user, name)).await?;
        }
        Ok(self.reload(user.clone()).await?.describe())
    }
}
