//! PURE: splits a change that only collects the changes of many accounts into one for each account.
//!
//! Such a change needs hundreds of slots. Another node would nearly always hold one of them, and all later changes of these accounts
//! would wait behind it.

use std::collections::BTreeMap;

use althing_proto::jid::BareJid;

use crate::{
    AcknowledgeAndSettle, AcknowledgeEarlyMessages, AcknowledgeMessages, ChangeStreams, Command, NoteLogins,
    NoteLogouts, Reply, StorageError,
};

/// For each part, the indexes that its elements have in the whole change.
#[derive(Debug, Default)]
pub(super) struct Parts(Vec<Vec<u32>>);

/// The parts of a change; at least one.
pub(super) fn split(command: Command) -> (Vec<Command>, Parts) {
    match command {
        Command::AcknowledgeMessages(AcknowledgeMessages { messages }) => {
            by_account(messages, |ack| ack.user.clone(), |messages| AcknowledgeMessages { messages }.into())
        }
        Command::AcknowledgeEarlyMessages(AcknowledgeEarlyMessages { messages }) => by_account(
            messages,
            |ack| ack.user.clone(),
            |messages| AcknowledgeEarlyMessages { messages }.into(),
        ),
        Command::AcknowledgeAndSettle(AcknowledgeAndSettle { acks }) => {
            by_account(acks, |ack| ack.message.user.clone(), |acks| AcknowledgeAndSettle { acks }.into())
        }
        Command::ChangeStreams(ChangeStreams { changes }) => by_account(
            changes,
            |change| change.key().jid.to_bare(),
            |changes| ChangeStreams { changes }.into(),
        ),
        Command::NoteLogins(NoteLogins { logins }) => {
            by_account(logins, |(user, _)| user.clone(), |logins| NoteLogins { logins }.into())
        }
        Command::NoteLogouts(NoteLogouts { logouts }) => {
            by_account(logouts, |logout| logout.user.clone(), |logouts| NoteLogouts { logouts }.into())
        }
        other => (vec![other], Parts::default()),
    }
}

fn by_account<T>(
    elements: Vec<T>,
    account: impl Fn(&T) -> BareJid,
    command: impl Fn(Vec<T>) -> Command,
) -> (Vec<Command>, Parts) {
    if elements.len() < 2 {
        return (vec![command(elements)], Parts::default());
    }
    let mut accounts = BTreeMap::<BareJid, (Vec<u32>, Vec<T>)>::new();
    for (index, element) in (0..).zip(elements) {
        let (indexes, elements) = accounts.entry(account(&element)).or_default();
        indexes.push(index);
        elements.push(element);
    }
    let (commands, indexes) =
        accounts.into_values().map(|(indexes, elements)| (command(elements), indexes)).unzip();
    (commands, Parts(indexes))
}

impl Parts {
    /// The result of the whole change. It is unknown if only some parts were made.
    pub(super) fn join(&self, mut results: Vec<Result<Reply, StorageError>>) -> Result<Reply, StorageError> {
        if self.0.len() < 2 {
            return results.pop().unwrap_or(Err(StorageError::Unknown));
        }

        let mut whole = None;
        for (indexes, result) in self.0.iter().zip(results) {
            let result = result.map(|reply| match reply {
                Reply::Indexes(own) => Reply::Indexes(
                    own.iter().filter_map(|index| indexes.get(*index as usize)).copied().collect(),
                ),
                other => other,
            });

            whole = Some(match (whole, result) {
                (None, first) => first,
                (Some(Ok(Reply::Count(sum))), Ok(Reply::Count(count))) => Ok(Reply::Count(sum + count)),
                (Some(Ok(Reply::Indexes(mut all))), Ok(Reply::Indexes(more))) => {
                    all.extend(more);
                    all.sort_unstable();
                    Ok(Reply::Indexes(all))
                }
                (Some(before), result) if before == result => result,
                _ => Err(StorageError::Unknown),
            });
        }
        whole.unwrap_or(Err(StorageError::Unknown))
    }
}
