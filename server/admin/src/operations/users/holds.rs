//! Shows who refuses an account and whether it is linked to a person, and clears holds.

use tracing::info;

use althing_engine::auth::holds::{self, Standing};
use althing_engine::auth::policy::{self, Ability};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{Hold, Holds};

use super::bindings::describe_suspension;
use super::no_account;
use crate::operations::prelude::*;

/// One reason why an account cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserHold {
    /// The hold's source: `operator`, `directory` or `scim`, which disable the account, or `provider`, which suspends it.
    pub hold: String,
    /// When it was set.
    pub since: Time,
    /// The cause, for display.
    pub cause: String,
}

impl UserHold {
    /// Whether this hold is the provider's.
    pub fn is_suspension(&self) -> bool {
        self.hold == Hold::Provider.name()
    }

    /// Whether this hold is the directory's or SCIM's, which only an administrator may clear.
    pub fn is_from_source(&self) -> bool {
        !self.is_from_operator() && !self.is_suspension()
    }

    /// Whether this hold is the operator's.
    pub fn is_from_operator(&self) -> bool {
        self.hold == Hold::Operator.name()
    }
}

/// Whether an account belongs to a person at the provider of its domain. It is `waiting` for its first login there after it was
/// provisioned or adopted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum LinkState {
    Linked,
    Waiting,
    Unlinked,
}

impl LinkState {
    /// The word in the API and in tables.
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Linked => "linked",
            LinkState::Waiting => "waiting",
            LinkState::Unlinked => "unlinked",
        }
    }

    /// A phrase for display.
    pub fn describe(self) -> &'static str {
        match self {
            LinkState::Waiting => "waiting for the first login",
            LinkState::Linked | LinkState::Unlinked => self.name(),
        }
    }

    /// `None` if the account cannot use single sign-on.
    pub(super) fn of(node: &NodeContext, user: &BareJid, state: &Standing) -> Option<Self> {
        policy::allows(node, user, Ability::SingleSignOn).then_some(match &state.bindings.oidc {
            None => LinkState::Unlinked,
            Some(binding) if binding.is_open => LinkState::Waiting,
            Some(_) => LinkState::Linked,
        })
    }
}

/// PURE: the holds of an account with their causes.
pub(super) fn describe(state: &Standing) -> Vec<UserHold> {
    let suspension = state.bindings.oidc.as_ref().and_then(|binding| binding.suspension);
    let described = state.holds.iter().map(|(hold, since)| {
        let cause = match (hold, suspension) {
            (Hold::Provider, Some(suspension)) => describe_suspension(suspension.reason),
            _ => cause_of(hold),
        };
        UserHold { hold: hold.name().to_owned(), since: Time(since), cause: cause.to_owned() }
    });
    described.collect()
}

fn cause_of(hold: Hold) -> &'static str {
    match hold {
        Hold::Operator => "disabled on this server",
        Hold::Directory => "missing or disabled in the LDAP directory",
        Hold::Scim => "deactivated or deleted by SCIM provisioning",
        Hold::Provider => "suspended by single sign-on",
    }
}

/// The action that makes a hold's source clear it.
fn fix_for(hold: Hold) -> &'static str {
    match hold {
        Hold::Operator => "enable the account again",
        Hold::Directory => "restore the person's entry in the directory",
        Hold::Scim => "activate the person at the identity provider",
        Hold::Provider => "the person must log in at the identity provider",
    }
}

/// The holds that enabling an account has cleared, and those that remain.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClearedHolds {
    /// The holds that `disabled: false` has cleared: `operator`, `directory` or `scim`. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cleared_holds: Vec<String>,
    /// The holds that remain after `disabled: false`: `provider` if the account is suspended. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remaining_holds: Vec<String>,
    /// Why the enabled account may still be refused, for display. Omitted if there is no such reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ClearedHolds {
    /// Names the cleared holds. `None` unless one is a source's, because "enabled" says all about the operator's.
    pub fn summary(&self) -> Option<String> {
        let has_source = self.cleared_holds.iter().any(|hold| hold != Hold::Operator.name());
        has_source.then(|| format!("cleared holds: {}", self.cleared_holds.join(", ")))
    }
}

/// Clears the operator's hold, and for an administrator also the directory's and SCIM's. `before` are the account's holds.
///
/// # Errors
/// A conflict if the account stays disabled. The operator's hold is cleared even then.
pub(super) async fn enable(
    call: &Call<'_>,
    user: &BareJid,
    before: Holds,
    is_administrator: bool,
) -> Result<ClearedHolds, Error> {
    let mut remaining = before;
    if before.is_disabling() {
        let may_clear_all = is_administrator || call.caller.need(Scope::UsersProvision).is_ok();
        let clearable: &[Hold] = if may_clear_all { &Hold::DISABLING } else { &[Hold::Operator] };
        remaining = holds::clear(call.node, user, clearable).await?.ok_or_else(|| no_account(user))?;
    }
    let cleared = Hold::DISABLING.into_iter().filter(|hold| before.has(*hold) && !remaining.has(*hold));
    let cleared: Vec<_> = cleared.collect();

    let mut warnings = Vec::new();
    for hold in cleared.iter().copied().filter(|hold| *hold != Hold::Operator) {
        call.name_target(format_args!("hold:{}", hold.name()));
        warnings.push(format!(
            "the {} hold will be set again if the person is still {}: {}",
            hold.name(),
            cause_of(hold),
            fix_for(hold)
        ));
    }

    if remaining.is_disabling() {
        let has_cleared = cleared.contains(&Hold::Operator);
        if has_cleared {
            // The record of a failed call would otherwise hide this change.
            call.name_target(format_args!("hold:{}", Hold::Operator.name()));
        }
        return Err(still_disabled(user, remaining, has_cleared));
    }
    if !cleared.is_empty() {
        info!(jid = %user, "account enabled by {}", call.caller.role);
    }
    if remaining.has(Hold::Provider) {
        warnings.push(format!("the account is still suspended: {}", fix_for(Hold::Provider)));
    }

    Ok(ClearedHolds {
        cleared_holds: cleared.iter().map(|hold| hold.name().to_owned()).collect(),
        remaining_holds: remaining.iter().map(|(hold, _)| hold.name().to_owned()).collect(),
        warnings,
    })
}

fn still_disabled(user: &BareJid, remaining: Holds, has_cleared: bool) -> Error {
    let disabling = || Hold::DISABLING.into_iter().filter(|hold| remaining.has(*hold));
    let causes: Vec<_> = disabling().map(cause_of).collect();
    let fixes: Vec<_> = disabling().map(fix_for).collect();
    let done = if has_cleared { "the operator's hold was cleared, but " } else { "" };
    Error::conflict(format!(
        "{done}{user} stays disabled, because the person is {}: {}, or ask an administrator to run `althing user enable {user}`",
        causes.join(", and "),
        fixes.join(" and "),
    ))
}
