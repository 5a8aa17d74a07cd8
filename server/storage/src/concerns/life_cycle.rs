//! Applies the [`LifeCycle`] of an account to all kinds of rows, in the commit of the change that causes it.
//!
//! A change only notes what has happened to the account. Changes since [`IMPLIED_SINCE`] always run under the life cycle. Older ones
//! are also in logs from before it existed, and must replay without it. So they get it only inside [`WithLifeCycle`], in which
//! [`Storage`](crate::Storage) wraps them.

use super::accounts::{end_relation, update_generation};
use super::events::{decode_change, encode_change};
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};
use crate::reply::Reply;
use crate::{Command, LifeCycle, MessageChange, MessageOwner, StoreMessage, keyspaces};

pub(crate) const ROWS: &[Keyspace] = &[];

/// The protocol version from which changes run under the life cycle without a wrapper. It is part of the log's format.
const IMPLIED_SINCE: u16 = 8;

fn apply_change(rows: &mut Tx<'_, '_>, user: &BareJid, change: LifeCycle) -> Result<(), Fault> {
    if !rows.has_account(user)? {
        return Ok(());
    }
    update_generation(rows, user, change)?;
    remove_revoked_rows(rows, user, change)
}

/// Removes the rows that give access until `change`.
pub(super) fn remove_revoked_rows(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    change: LifeCycle,
) -> Result<(), Fault> {
    super::push::revoke_registrations(rows, user, change)?;
    for kind in
        keyspaces().filter(|kind| matches!(kind.content, RowContent::AccessUntil(ends) if ends(change)))
    {
        for key in rows.keys(&kind.of(user), usize::MAX)? {
            end_relation(rows, user, &key)?;
            rows.remove(key);
        }
    }
    Ok(())
}

/// Applies a change that has no command of its own, such as [`LifeCycle::DomainRemoved`]. Does nothing without an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyLifeCycle {
    /// The user.
    pub user: BareJid,
    /// The change.
    pub change: LifeCycle,
}

impl Apply for ApplyLifeCycle {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        rows.has_life_cycle = true;
        Ok(apply_change(rows, &self.user, self.change)?)
    }
}

/// A command under the rules of the life cycle: new accounts get ids, revocations reach all rows, and disabled accounts keep
/// their messages. Pubsub changes and outbox rows are numbered per bucket (`counters.rs`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithLifeCycle {
    #[serde(serialize_with = "encode_change", deserialize_with = "decode_change")]
    change: Box<Command>,
}

impl WithLifeCycle {
    pub(crate) fn new(command: Command) -> Self {
        WithLifeCycle { change: Box::new(command) }
    }
}

impl Apply for WithLifeCycle {
    type Outcome = Reply;

    fn check(&self) -> Result<(), StorageError> {
        Command::check(&self.change)
    }

    fn needed_space(&self) -> SpaceLevel {
        Command::needed_space(&self.change)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(Command::wants(&self.change));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
        self.change.apply_with_life_cycle(rows)
    }
}

impl Command {
    /// Makes the change, under the life cycle if it implies that.
    pub(crate) fn apply_to(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
        if self.implies_life_cycle() { self.apply_with_life_cycle(rows) } else { self.apply_bare(rows) }
    }

    fn apply_with_life_cycle(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
        rows.has_life_cycle = true;
        let reply = self.apply_bare(rows)?;
        for (user, change) in std::mem::take(&mut rows.noted) {
            apply_change(rows, &user, change)?;
        }
        Ok(reply)
    }

    /// The command inside [`WithLifeCycle`] and [`CausedChange`](crate::CausedChange). A backend that treats some types of
    /// commands specially must match on this.
    pub fn innermost(&self) -> &Command {
        match self {
            Command::WithLifeCycle(wrapper) => wrapper.change.innermost(),
            Command::CausedChange(wrapper) => wrapper.change.innermost(),
            command => command,
        }
    }

    /// The first protocol version that knows the command, including the change that it wraps.
    pub(crate) fn required_version(&self) -> u16 {
        self.since().max(self.innermost().since())
    }

    /// Whether the command runs under the life cycle without [`WithLifeCycle`].
    pub(crate) fn implies_life_cycle(&self) -> bool {
        self.since() >= IMPLIED_SINCE
    }

    /// Whether [`WithLifeCycle`] can alter the effect of the command.
    pub(crate) fn needs_life_cycle_wrapper(&self) -> bool {
        let is_for_absent =
            |message: &StoreMessage| message.owners.iter().any(MessageOwner::is_absent_recipient);
        match self {
            Command::CreateAccount(_)
            | Command::CreateDisabledAccount(_)
            | Command::RegisterInvitee(_)
            | Command::RegisterDisabledInvitee(_)
            | Command::LinkAccount(_)
            | Command::MarkLeaver(_)
            | Command::Import(_)
            | Command::UpdateImport(_)
            | Command::ExtendedImport(_)
            | Command::SetDisabled(_)
            | Command::SetCredentials(_)
            | Command::UseResetLink(_)
            | Command::RevokeDevices(_)
            | Command::BeginDeletion(_)
            | Command::ContinueDeletion(_)
            | Command::DeleteAccount(_) => true,
            Command::StoreMessage(message) => is_for_absent(message),
            Command::StoreStreamMessage(change) => is_for_absent(&change.message),
            Command::StoreOfflineMessage(change) => is_for_absent(&change.message),
            Command::StoreReceipt(change) => is_for_absent(&change.message),
            Command::StoreMessageOnce(change) => {
                matches!(change.change, MessageChange::Outbound(_)) || is_for_absent(change.message())
            }
            Command::ChangeItems(_)
            | Command::StoreOutbound(_)
            | Command::CommitRoomAndSend(_)
            | Command::WithdrawAnnouncement(_) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::*;
    use crate::conformance::messages::{JULIET, ROMEO, message};
    use crate::conformance::{account, jid};
    use crate::tagged::assert_golden;
    use crate::test_backends::run;
    use crate::{
        AccessGrant, AccountId, Answer, CreateAccount, Denial, GetAccess, GetAccountIds, OwnerOutcome, Query,
        SetDisabled, Storage,
    };

    async fn check_old_credential(storage: &Storage) -> Result<(), Denial> {
        storage.ask(GetAccess { user: jid(JULIET) }).await.unwrap().unwrap().check(&AccessGrant::default())
    }

    #[tokio::test]
    async fn commands_of_earlier_releases_keep_their_effect() {
        let storage = Storage::memory();
        for user in [JULIET, ROMEO] {
            run(&storage.backend, CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
        }
        assert_eq!(check_old_credential(&storage).await, Ok(()));
        let since = Some(Timestamp::from_millis(5));
        run(&storage.backend, SetDisabled { user: jid(JULIET), since }).await.unwrap();
        assert_eq!(check_old_credential(&storage).await, Err(Denial::Disabled));
        assert_eq!(run(&storage.backend, message(1, 0)).await.unwrap()[1], OwnerOutcome::Refused);

        // After the upgrade.
        assert_eq!(storage.store_message(message(2, 0)).await.unwrap()[1], OwnerOutcome::At(1));
        storage.run(SetDisabled { user: jid(JULIET), since: None }).await.unwrap();
        assert_eq!(check_old_credential(&storage).await, Err(Denial::Revoked));
        assert_eq!(storage.ask(GetAccountIds { users: vec![jid(JULIET)] }).await, Ok(vec![AccountId(0)]));
    }

    #[test]
    fn golden_bytes() {
        let change = Command::from(SetDisabled { user: jid("j@d"), since: None });
        let commands = [
            ("002b070028036a406400", Command::from(WithLifeCycle::new(change))),
            (
                "002c036a406408",
                Command::from(ApplyLifeCycle { user: jid("j@d"), change: LifeCycle::DomainRemoved }),
            ),
        ];
        assert_golden!(Command, commands);
        let queries = [
            ("002b036a4064", Query::from(GetAccess { user: jid("j@d") })),
            ("002c01036a4064", Query::from(GetAccountIds { users: vec![jid("j@d")] })),
        ];
        assert_golden!(Query, queries);
        assert_golden!(Answer, [("002c0107", Answer::GetAccountIds(vec![AccountId(7)]))]);
    }
}
