//! Describes the person to whom an account is bound.

use althing_storage::{Binding, Person, SuspensionReason};

use super::LinkState;
use crate::operations::prelude::*;

/// A person at an identity provider.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BoundPerson {
    /// The provider.
    pub issuer: String,
    /// The person's id there.
    pub id: String,
}

/// The single sign-on state of an account.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct UserBinding {
    /// Null if the next person to log in with the account's name gets it.
    pub person: Option<BoundPerson>,
    /// The last login at the provider.
    pub last_login: Option<Time>,
    /// When the account was suspended. The next login at the provider ends a suspension.
    pub suspended: Option<Time>,
    /// The reason for the suspension, for display.
    pub suspension_reason: Option<String>,
    /// When provisioning deactivated the person.
    pub deactivated: Option<Time>,
}

impl From<Person> for BoundPerson {
    fn from(Person { issuer, id }: Person) -> Self {
        BoundPerson { issuer, id }
    }
}

pub(super) fn describe_suspension(reason: SuspensionReason) -> &'static str {
    match reason {
        SuspensionReason::Refused => "the provider has refused the person",
        SuspensionReason::Unconfirmed => "the provider has not confirmed the person",
        SuspensionReason::LoginDue => "a login at the provider is due",
    }
}

impl From<Binding> for UserBinding {
    fn from(binding: Binding) -> Self {
        let reason = binding.suspension.map(|suspension| describe_suspension(suspension.reason));
        UserBinding {
            person: (!binding.is_open).then(|| binding.person.into()),
            last_login: if binding.is_open { None } else { binding.last_login.map(Time) },
            suspended: binding.suspension.map(|suspension| Time(suspension.since)),
            suspension_reason: reason.map(str::to_owned),
            deactivated: binding.deactivated.map(Time),
        }
    }
}

/// What ties an account to a person.
#[derive(Default)]
pub(crate) struct Identity<'a> {
    pub(crate) link: Option<LinkState>,
    pub(crate) external_id: Option<&'a str>,
    pub(crate) sign_on: Option<&'a UserBinding>,
    pub(crate) token_holder: Option<&'a BoundPerson>,
}

impl Identity<'_> {
    /// The link, SCIM's id and the bindings, as labels and texts.
    pub(crate) fn facts(&self) -> Vec<(&'static str, String)> {
        let name = |person: &BoundPerson| format!("{} at {}", person.id, person.issuer);
        let time = |time: Option<Time>| time.map(|time| time.0.to_xep0082());
        let next_holder = match self.external_id {
            Some(_) => "the person whom SCIM has provisioned, at their first login",
            None => "the next person to log in with this name",
        };

        let mut facts = vec![
            ("Link", self.link.map(|link| link.describe().to_owned())),
            ("SCIM id", self.external_id.map(str::to_owned)),
            ("Token holder", self.token_holder.map(name)),
        ];
        if let Some(binding) = self.sign_on {
            let suspension = time(binding.suspended).zip(binding.suspension_reason.as_ref());
            facts.extend([
                ("Bound to", Some(binding.person.as_ref().map_or_else(|| next_holder.to_owned(), name))),
                ("Provider login", time(binding.last_login)),
                ("Suspended", suspension.map(|(since, reason)| format!("{since}: {reason}"))),
                ("Deactivated", time(binding.deactivated)),
            ]);
        }
        facts.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
    }

    /// Whether SCIM has the id with which the account's person has logged in.
    pub(crate) fn is_identified(&self) -> bool {
        let person = self.sign_on.and_then(|binding| binding.person.as_ref());
        person.is_some_and(|person| self.external_id == Some(person.id.as_str()))
    }
}
