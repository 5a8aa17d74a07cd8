//! Registrations that await approval. The account is created and disabled in one change, so nobody can log in between.

use super::accounts::{CreateAccount, SetDisabled};
use super::invitations::{InvitationOutcome, RegisterInvitee};
use crate::concern::prelude::*;
use crate::keyspace::Keyspace;

pub(crate) const ROWS: &[Keyspace] = &[];

/// As [`CreateAccount`], but the new account is disabled. An existing one stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateDisabledAccount(pub CreateAccount);

impl Apply for CreateDisabledAccount {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let disable = SetDisabled { user: self.0.user.clone(), since: Some(self.0.account.created) };
        Ok(self.0.apply(rows)? && disable.apply(rows)?)
    }
}

/// As [`RegisterInvitee`], but the new account is disabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterDisabledInvitee(pub RegisterInvitee);

impl Apply for RegisterDisabledInvitee {
    type Outcome = InvitationOutcome;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<InvitationOutcome, Refusal> {
        let disable = SetDisabled { user: self.0.user.clone(), since: Some(self.0.account.created) };
        let outcome = self.0.apply(rows)?;
        if outcome.is_ok() {
            disable.apply(rows)?;
        }
        Ok(outcome)
    }
}
